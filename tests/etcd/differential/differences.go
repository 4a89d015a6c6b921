package main

// This file has every difference that the test allows. docs/etcd.md lists them for users.

import (
	"bytes"
	"net/http"
	"sort"
	"strings"

	"github.com/golang/protobuf/proto"
	"go.etcd.io/etcd/auth/authpb"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/mvcc/mvccpb"
	"google.golang.org/grpc/codes"
)

const (
	maxKeyBytes           = 8 << 10
	maxPermissionKeyBytes = 256
	maxTxnOps             = 128
	reservedPrefix        = "\x00beach\x00"
)

// An allowedRefusal describes requests that only beachd may refuse. etcd does not get such a
// request if beachd has refused it with this text.
type allowedRefusal struct {
	name, text string
	applies    func(request proto.Message) bool
}

var allowedRefusals = []allowedRefusal{
	// The engine's keys have a limit.
	{"long key", "the limit is", func(request proto.Message) bool {
		return anyKey(request, func(key, end []byte) bool { return len(key) > maxKeyBytes || len(end) > maxKeyBytes })
	}},
	// Every node keeps all permissions in memory, so their keys have a lower limit.
	{"long key of a permission", "length of a key", func(request proto.Message) bool {
		isLong := func(key, end []byte) bool {
			return len(key) > maxPermissionKeyBytes || len(end) > maxPermissionKeyBytes
		}
		switch request := request.(type) {
		case *pb.AuthRoleGrantPermissionRequest:
			return request.Perm != nil && isLong(request.Perm.Key, request.Perm.RangeEnd)
		case *pb.AuthRoleRevokePermissionRequest:
			return isLong(request.Key, request.RangeEnd)
		}
		return false
	}},
	// BeachDB keeps its users, leases, and members under this prefix.
	{"reserved prefix", "reserved", func(request proto.Message) bool {
		return anyKey(request, func(key, end []byte) bool {
			return bytes.HasPrefix(key, []byte(reservedPrefix)) || bytes.HasPrefix(end, []byte(reservedPrefix))
		})
	}},
	// etcd means to refuse these too, but its check misses open ranges and some nested transactions.
	{"key changed twice", "duplicate key", func(request proto.Message) bool {
		txn, is := request.(*pb.TxnRequest)
		return is && (changesKeyTwice(txn.Success) || changesKeyTwice(txn.Failure))
	}},
	// BeachDB counts the operations before it decodes them, so this fault is reported before others.
	{"too many operations", "too many operations", func(request proto.Message) bool {
		txn, is := request.(*pb.TxnRequest)
		return is && hasTooManyOps(txn, maxTxnOps)
	}},
}

// allowedRefusalOf returns the difference that explains a refusal. Without an answer, it returns
// any difference that applies to the request.
func allowedRefusalOf(request proto.Message, actual *answer) *allowedRefusal {
	for i, allowed := range allowedRefusals {
		if (actual == nil || !actual.ok() && strings.Contains(actual.message, allowed.text)) && allowed.applies(request) {
			return &allowedRefusals[i]
		}
	}
	return nil
}

// A differentRight describes requests for which the two servers need different rights. Only root
// sends them.
type differentRight struct {
	name    string
	applies func(r *round, part proto.Message, user string) bool
}

// One more difference is the lost right: BeachDB ends a watch whose user may no longer read its
// keys, and etcd continues it. The test closes its watches before it changes rights.
// Another one is a watch without an end, for which etcd 3.5.16 checks only the first key.
var differentRights = []differentRight{
	// In etcd, anyone can keep another user's lock alive, or revoke a lease that has no keys yet.
	{"lease of another user", func(r *round, part proto.Message, user string) bool {
		isForeign := func(id int64) bool { return r.owners[id] != "" && r.owners[id] != user }
		switch part := part.(type) {
		case *pb.PutRequest:
			return isForeign(part.Lease)
		case interface{ GetID() int64 }:
			return isForeign(part.GetID())
		}
		_, isList := part.(*pb.LeaseLeasesRequest)
		return isList
	}},
	// A user could otherwise take the id of another user's lease that has just ended.
	{"chosen lease id", func(_ *round, part proto.Message, _ string) bool {
		grant, is := part.(*pb.LeaseGrantRequest)
		return is && grant.ID != 0
	}},
	// A lease needs an owner.
	{"lease without a login", func(r *round, part proto.Message, user string) bool {
		_, namesLease := part.(interface{ GetID() int64 })
		return namesLease && !r.isLoggedIn[user]
	}},
	// A user who cannot attach a key needs no lease, and could only use up those of the others.
	{"lease without a right to write", func(r *round, part proto.Message, user string) bool {
		_, namesLease := part.(interface{ GetID() int64 })
		return namesLease && len(r.writable(user)) == 0
	}},
	// BeachDB asks who owns a lease. etcd asks whether the user may write all of its keys.
	{"lease with a key of another user", func(r *round, part proto.Message, user string) bool {
		switch part := part.(type) {
		case *pb.PutRequest:
			return part.Lease != 0 && !r.mayWriteKeysOf(part.Lease, user)
		case *pb.LeaseRevokeRequest:
			return !r.mayWriteKeysOf(part.ID, user)
		}
		return false
	}},
	// An empty range reveals and changes nothing, so BeachDB checks no right for it.
	{"empty range", func(_ *round, part proto.Message, _ string) bool { return anyKey(part, isEmptyRange) }},
	// BeachDB refuses a call without a login before it decodes the request, to bound its memory.
	// etcd first checks the form of a request, and accepts an empty transaction.
	{"malformed request without a login", func(r *round, part proto.Message, user string) bool {
		return !r.isLoggedIn[user] && isMalformed(part)
	}},
	// etcd 3.5.16 checks no rights in a nested transaction, and none for the lease or the previous
	// value of a put in a transaction. BeachDB does not copy these holes.
	{"unchecked part of a transaction", func(_ *round, part proto.Message, _ string) bool {
		if txn, is := part.(*pb.TxnRequest); is {
			for _, op := range bothBranches(txn) {
				if put := op.GetRequestPut(); op.GetRequestTxn() != nil || put.GetPrevKv() || put.GetLease() != 0 {
					return true
				}
			}
		}
		return false
	}},
}

// askWithNewestRights returns etcd's answer, with the rights that etcd 3.7.1 requires for a call.
// In etcd 3.5.16, anyone may compact, and only an admin may ask whether logins are required.
func (r *round) askWithNewestRights(c call, via route) answer {
	etcd := r.reference.nodes[0]
	if r.hasAuth && via.user != "root" && !*isControl {
		switch c.method {
		case "Auth/AuthStatus":
			totals.add("difference: AuthStatus needs no login", 1)
			via.user = "root"
		case "KV/Compact":
			forAdmins := call{"Auth/UserList", "auth/user/list", &pb.AuthUserListRequest{}, &pb.AuthUserListResponse{}}
			if refusal := r.reference.ask(etcd, forAdmins, via); !refusal.ok() {
				totals.add("difference: Compact needs an admin", 1)
				return refusal
			}
		}
	}
	return r.reference.ask(etcd, c, via)
}

func (r *round) askEtcdAsRoot(c call) proto.Message {
	return r.reference.ask(r.reference.nodes[0], c, route{user: r.admin()}).response
}

// writable asks etcd for the ranges that a user may write.
func (r *round) writable(user string) (ranges []*authpb.Permission) {
	get := call{"Auth/UserGet", "", &pb.AuthUserGetRequest{Name: user}, &pb.AuthUserGetResponse{}}
	found, _ := r.askEtcdAsRoot(get).(*pb.AuthUserGetResponse)
	for _, name := range found.GetRoles() {
		role, _ := r.askEtcdAsRoot(roleCall(name)).(*pb.AuthRoleGetResponse)
		for _, permission := range role.GetPerm() {
			if permission.PermType != authpb.READ && !isEmptyRange(permission.Key, permission.RangeEnd) {
				ranges = append(ranges, permission)
			}
		}
	}
	return ranges
}

func (r *round) mayWriteKeysOf(lease int64, user string) bool {
	get := call{"Lease/LeaseTimeToLive", "", &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}, &pb.LeaseTimeToLiveResponse{}}
	found, _ := r.askEtcdAsRoot(get).(*pb.LeaseTimeToLiveResponse)
	for _, key := range found.GetKeys() {
		isCovered := false
		for _, permission := range r.writable(user) {
			isCovered = isCovered || changes(&pb.DeleteRangeRequest{Key: permission.Key, RangeEnd: permission.RangeEnd}, key)
		}
		if !isCovered {
			return false
		}
	}
	return true
}

func isMalformed(part proto.Message) bool {
	switch part := part.(type) {
	case nil:
		return true
	case *pb.AuthUserGetRequest:
		return part.Name == ""
	case *pb.PutRequest:
		if part.IgnoreValue && len(part.Value) > 0 || part.IgnoreLease && part.Lease != 0 {
			return true
		}
	case *pb.TxnRequest:
		count := len(part.Compare) + len(bothBranches(part))
		return count == 0 || count > maxTxnOps || changesKeyTwice(part.Success) || changesKeyTwice(part.Failure)
	}
	return anyKey(part, func(key, _ []byte) bool { return len(key) == 0 })
}

func isEmptyRange(key, end []byte) bool {
	return len(end) > 0 && string(end) != "\x00" && bytes.Compare(key, end) >= 0
}

// comparableUser returns the user as whom both servers must give the same answer.
func (r *round) comparableUser(c call, user string) string {
	for _, difference := range differentRights {
		visit(c.request, func(part proto.Message) {
			if r.hasAuth && user != "root" && difference.applies(r, part, user) {
				totals.add("difference: "+difference.name, 1)
				user = "root"
			}
		})
	}
	return user
}

// avoidFirstCompaction changes a compaction at revision 0 or 1, which drops nothing. BeachDB does
// not record it, so it accepts a repetition and still reads at revision -1 in a transaction.
func (r *round) avoidFirstCompaction(c call) {
	if request, is := c.request.(*pb.CompactionRequest); is && r.floor < 2 && 0 <= request.Revision && request.Revision < 2 {
		totals.add("difference: compaction that drops nothing", 1)
		request.Revision = 2
	}
}

// avoidSecondSpelling changes the permission for [key, key+"\x00") to one for the key alone. BeachDB
// stores the keys of a permission, and not how they were written.
func avoidSecondSpelling(key []byte, end *[]byte) {
	if string(*end) == string(key)+"\x00" {
		totals.add("difference: two spellings of a permission", 1)
		*end = nil
	}
}

// avoidSecondGrant revokes a permission before it is granted again, if an earlier one has the same
// first key. etcd would keep both the old and the new rights, and BeachDB replaces them.
func (r *round) avoidSecondGrant(c call) {
	grant, is := c.request.(*pb.AuthRoleGrantPermissionRequest)
	if !is || grant.Perm == nil {
		return
	}
	found, _ := r.askEtcdAsRoot(roleCall(grant.Name)).(*pb.AuthRoleGetResponse)
	hasEarlier := false
	for _, old := range found.GetPerm() {
		if bytes.Equal(old.Key, grant.Perm.Key) {
			if hasEarlier && bytes.Equal(old.RangeEnd, grant.Perm.RangeEnd) {
				totals.add("difference: second grant", 1)
				r.compare(revokePermissionCall(grant.Name, old), r.rootRoute())
			}
			hasEarlier = true
		}
	}
}

// hideMissingPassword replaces a refusal that tells a stranger that a user exists.
func hideMissingPassword(a answer) answer {
	if !strings.HasSuffix(a.message, "password was given for no password user") {
		return a
	}
	totals.add("difference: login of a user without a password", 1)
	a.code, a.message = codes.InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"
	if a.httpStatus != 0 {
		a.httpStatus = http.StatusBadRequest
	}
	return a
}

// forReference returns the request with which etcd must give the subject's answer.
func forReference(c call, actual answer) call {
	// Lease ids: each server chooses its own, so etcd is asked for the subject's.
	if grant, is := c.request.(*pb.LeaseGrantRequest); is && grant.ID == 0 && actual.ok() {
		return grantCall(actual.response.(*pb.LeaseGrantResponse).ID, grant.TTL)
	}
	// Sort without an order: etcd sorts only the first `limit` + 1 keys, and BeachDB sorts all.
	original := encode(c.request)
	c.request = emptyLike(c.request)
	check(proto.Unmarshal(original, c.request))
	visit(c.request, func(part proto.Message) {
		if read, is := part.(*pb.RangeRequest); is && read.SortTarget != pb.RangeRequest_KEY && read.SortOrder == pb.RangeRequest_NONE && read.Limit > 0 {
			read.SortOrder = pb.RangeRequest_ASCEND
		}
	})
	return c
}

type hasHeader interface{ GetHeader() *pb.ResponseHeader }

func (m *authStatusResponse) GetHeader() *pb.ResponseHeader { return m.Header }

// normalize removes the parts of a response that may differ.
func normalize(request, response proto.Message) {
	if response == nil {
		return
	}
	// Ids and terms belong to one cluster.
	if header := response.(hasHeader).GetHeader(); header != nil {
		*header = pb.ResponseHeader{Revision: header.Revision}
	}
	switch response := response.(type) {
	case *pb.AuthenticateResponse: // Tokens are random.
		response.Token = ""
	case *authStatusResponse: // BeachDB's tokens depend on no such counter, so it stores none.
		response.AuthRevision = 0
	case *pb.AuthRoleGetResponse: // The order of permissions with the same first key is unspecified.
		sort.SliceStable(response.Perm, func(i, j int) bool {
			a, b := response.Perm[i], response.Perm[j]
			return bytes.Equal(a.Key, b.Key) && bytes.Compare(a.RangeEnd, b.RangeEnd) < 0
		})
	case *pb.LeaseLeasesResponse: // The order is unspecified.
		sort.Slice(response.Leases, func(i, j int) bool { return response.Leases[i].ID < response.Leases[j].ID })
	case *pb.LeaseTimeToLiveResponse: // The order is unspecified, and time passes.
		sort.Slice(response.Keys, func(i, j int) bool { return bytes.Compare(response.Keys[i], response.Keys[j]) < 0 })
		if age := response.GrantedTTL - response.TTL; response.TTL > 0 && 0 <= age && age < 3_600 {
			response.TTL = response.GrantedTTL
		}
	case *pb.RangeResponse:
		if read, is := request.(*pb.RangeRequest); is {
			hideTies(read, response)
		}
	case *pb.TxnResponse:
		txn, _ := request.(*pb.TxnRequest)
		ops := txn.GetFailure()
		if response.Succeeded {
			ops = txn.GetSuccess()
		}
		for i, result := range response.Responses {
			if i < len(ops) {
				normalize(operation(ops[i]), resultOf(result))
			}
		}
	}
}

// hideTies keeps only the sorted field. etcd's sort is stable only for up to 12 keys, so the order
// of equal keys is unspecified in larger ranges.
func hideTies(request *pb.RangeRequest, response *pb.RangeResponse) {
	if request.SortTarget == pb.RangeRequest_KEY || response.Count <= 12 {
		return
	}
	for i, kv := range response.Kvs {
		response.Kvs[i] = map[pb.RangeRequest_SortTarget]*mvccpb.KeyValue{
			pb.RangeRequest_VERSION: {Version: kv.Version},
			pb.RangeRequest_CREATE:  {CreateRevision: kv.CreateRevision},
			pb.RangeRequest_MOD:     {ModRevision: kv.ModRevision},
			pb.RangeRequest_VALUE:   {Value: kv.Value},
		}[request.SortTarget]
	}
}
