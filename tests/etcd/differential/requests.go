package main

import (
	"bytes"
	"fmt"
	"math"
	"math/rand"
	"strings"

	"go.etcd.io/etcd/auth/authpb"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

const rootPassword = "sand"

var (
	commonKeys = []string{"a", "a\x00", "a/1", "a/2", "a0", "b", "b/1", "c", "d", "\x00", "\xff", "\xff\xff"}
	extremes   = []int64{-1, -2, math.MinInt64, math.MaxInt64, math.MaxInt64 - 1, 1 << 31, 1 << 32, 1 << 55, 1 << 56}
)

// A generator makes requests that fit the state of the database. Most of their fields are empty.
type generator struct {
	*rand.Rand
	revision, floor int64
	leases          []int64                            // the latest grants, which may have ended
	granted         *pb.AuthRoleGrantPermissionRequest // the latest permission
}

func pick[T any](g *generator, choices ...T) T { return choices[g.Intn(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.Intn(n) == 0 }

// rarely returns the value once in n calls, and otherwise the default of its type.
func rarely[T any](g *generator, n int, value T) (result T) {
	if g.oneIn(n) {
		return value
	}
	return result
}

func (g *generator) key() []byte {
	if g.oneIn(300) {
		long := strings.Repeat("k", maxKeyBytes)
		return []byte(pick(g, "", "", long, long+"k", reservedPrefix+"x", "\x00beach", "m/064"))
	}
	return []byte(pick(g, commonKeys...))
}

// span returns a key and a range end. The range may be empty or reversed.
func (g *generator) span() (key, end []byte) {
	switch key = g.key(); g.Intn(10) {
	case 0:
		return key, []byte{0}
	case 1:
		return key, g.key()
	case 2, 3:
		if end = g.key(); bytes.Compare(key, end) > 0 {
			return end, key
		}
	}
	return key, end
}

func (g *generator) value() []byte {
	if g.oneIn(500) {
		return bytes.Repeat([]byte{byte(g.Intn(256))}, pick(g, 300, 5_000, 70_000))
	}
	return []byte(pick(g, "", "0", "1", "10", "2", "\x00", "\xff", "späť"))
}

func (g *generator) number() int64 {
	if g.oneIn(6) {
		return pick(g, extremes...)
	}
	return g.Int63n(5)
}

func (g *generator) someRevision() int64 {
	return pick(g, g.number(), g.floor-1+g.Int63n(3), g.revision-1+g.Int63n(4), g.revision-g.Int63n(20), g.revision-g.Int63n(20))
}

func (g *generator) lease() int64 {
	if len(g.leases) == 0 || g.oneIn(8) {
		return g.number()
	}
	return pick(g, g.leases...)
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	key, end := g.span()
	bound := func() int64 { return rarely(g, 14, g.someRevision()) }
	return &pb.RangeRequest{
		Key: key, RangeEnd: end, Limit: rarely(g, 3, g.number()), Revision: rarely(g, 5, g.someRevision()),
		// etcd 3.5.16 crashes on an unknown sort target, so none is sent.
		SortOrder:    rarely(g, 4, pick[pb.RangeRequest_SortOrder](g, 1, 2)),
		SortTarget:   rarely(g, 3, pb.RangeRequest_SortTarget(g.Intn(5))),
		Serializable: g.oneIn(6), KeysOnly: g.oneIn(6), CountOnly: g.oneIn(10),
		MinModRevision: bound(), MaxModRevision: bound(), MinCreateRevision: bound(), MaxCreateRevision: bound(),
	}
}

func (g *generator) putRequest() *pb.PutRequest {
	put := &pb.PutRequest{Key: g.key(), PrevKv: g.oneIn(4), IgnoreValue: g.oneIn(15), IgnoreLease: g.oneIn(15)}
	if !put.IgnoreValue || g.oneIn(10) {
		put.Value = g.value()
	}
	if !put.IgnoreLease || g.oneIn(3) {
		put.Lease = rarely(g, 4, g.lease())
	}
	return put
}

func (g *generator) deleteRequest() *pb.DeleteRangeRequest {
	key, end := g.span()
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.oneIn(3)}
}

func (g *generator) compare() *pb.Compare {
	key, end := g.span()
	c := &pb.Compare{Key: key, RangeEnd: end, Result: pb.Compare_CompareResult(g.Intn(4)), Target: pb.Compare_CompareTarget(g.Intn(5))}
	operand := c.Target
	if g.oneIn(20) { // an operand of another target, or none
		operand = pb.Compare_CompareTarget(g.Intn(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: g.number()}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: g.someRevision()}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.someRevision()}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: g.lease()}
	}
	return c
}

func putOp(put *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

func (g *generator) operations(depth int) (ops []*pb.RequestOp) {
	for count := g.Intn(4); count > 0; count-- {
		op := &pb.RequestOp{}
		switch kind := g.Intn(400); {
		case kind < 160:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: g.rangeRequest()}
		case kind < 310:
			op = putOp(g.putRequest())
		case kind < 360 || depth == 3:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deleteRequest()}
		case kind < 399:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txnRequest(depth + 1)}
		}
		ops = append(ops, op)
	}
	return ops
}

func (g *generator) txnRequest(depth int) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: g.operations(depth), Failure: rarely(g, 2, g.operations(depth))}
	for count := g.Intn(3); count > 0; count-- {
		txn.Compare = append(txn.Compare, g.compare())
	}
	if g.oneIn(400) { // near the limit on operations
		branch := pick(g, &txn.Success, &txn.Failure)
		for size := 124 + g.Intn(6); len(*branch) < size; {
			*branch = append(*branch, putOp(&pb.PutRequest{Key: []byte(fmt.Sprintf("m/%03d", len(*branch))), PrevKv: true}))
		}
	}
	return txn
}

func (g *generator) watchRequest() *pb.WatchCreateRequest {
	key, end := g.span()
	// etcd refuses a negative start only in its newer releases, which BeachDB follows.
	start := rarely(g, 2, g.someRevision())
	if start < 0 {
		start = 0
	}
	return &pb.WatchCreateRequest{
		Key: key, RangeEnd: end, StartRevision: start, WatchId: rarely(g, 4, g.number()),
		ProgressNotify: g.oneIn(4), PrevKv: g.oneIn(2), Fragment: g.oneIn(4),
		Filters: rarely(g, 3, pick(g, [][]pb.WatchCreateRequest_FilterType{{0}, {1}, {0, 1}, {1, 1}, {7}}...)),
	}
}

func rangeCall(request *pb.RangeRequest) call {
	return call{"KV/Range", "kv/range", request, &pb.RangeResponse{}}
}

func putCall(request *pb.PutRequest) call {
	return call{"KV/Put", "kv/put", request, &pb.PutResponse{}}
}

func grantCall(id, ttl int64) call {
	return call{"Lease/LeaseGrant", "lease/grant", &pb.LeaseGrantRequest{ID: id, TTL: ttl}, &pb.LeaseGrantResponse{}}
}

func revokeCall(id int64) call {
	return call{"Lease/LeaseRevoke", "lease/revoke", &pb.LeaseRevokeRequest{ID: id}, &pb.LeaseRevokeResponse{}}
}

func loginCall(name, password string) call {
	return call{"Auth/Authenticate", "auth/authenticate", &pb.AuthenticateRequest{Name: name, Password: password}, &pb.AuthenticateResponse{}}
}

func roleCall(role string) call {
	return call{"Auth/RoleGet", "auth/role/get", &pb.AuthRoleGetRequest{Role: role}, &pb.AuthRoleGetResponse{}}
}

func revokePermissionCall(role string, permission *authpb.Permission) call {
	request := &pb.AuthRoleRevokePermissionRequest{Role: role, Key: permission.Key, RangeEnd: permission.RangeEnd}
	return call{"Auth/RoleRevokePermission", "auth/role/revoke", request, &pb.AuthEnableResponse{}}
}

func (g *generator) compactCall() call {
	request := &pb.CompactionRequest{Revision: g.someRevision(), Physical: g.oneIn(4)}
	return call{"KV/Compact", "kv/compaction", request, &pb.CompactionResponse{}}
}

func (g *generator) kvCall() call {
	switch kind := g.Intn(100); {
	case kind < 45:
		return rangeCall(g.rangeRequest())
	case kind < 68:
		return putCall(g.putRequest())
	case kind < 73:
		return call{"KV/DeleteRange", "kv/deleterange", g.deleteRequest(), &pb.DeleteRangeResponse{}}
	}
	return call{"KV/Txn", "kv/txn", g.txnRequest(0), &pb.TxnResponse{}}
}

// leaseCall grants only leases that outlast the round.
func (g *generator) leaseCall() call {
	prefix := pick(g, "lease/", "kv/lease/")
	switch g.Intn(8) {
	case 0, 1:
		return grantCall(rarely(g, 3, g.number()), pick[int64](g, 7_200, 86_400, 1<<32, 9e9, 9e9+1, math.MaxInt64))
	case 2:
		return revokeCall(g.lease())
	case 3, 4:
		return call{"Lease/LeaseKeepAlive", "lease/keepalive", &pb.LeaseKeepAliveRequest{ID: g.lease()}, &pb.LeaseKeepAliveResponse{}}
	case 5:
		return call{"Lease/LeaseLeases", prefix + "leases", &pb.LeaseLeasesRequest{}, &pb.LeaseLeasesResponse{}}
	}
	request := &pb.LeaseTimeToLiveRequest{ID: g.lease(), Keys: g.oneIn(2)}
	return call{"Lease/LeaseTimeToLive", prefix + "timetolive", request, &pb.LeaseTimeToLiveResponse{}}
}

// authCall leaves root a known password, because the test itself must be able to log in.
func (g *generator) authCall() call {
	user := pick(g, "root", "root", "ann", "ann", "bob", "bob", pick(g, "", "eve"))
	role := pick(g, "r", "r", "s", "s", "t", pick(g, "", "u", "root"))
	if user == "root" && g.oneIn(2) {
		role = "root"
	}
	// etcd replaces the hash with that of the password.
	password, hash, options := rootPassword, "", rarely(g, 2, &authpb.UserAddOptions{})
	if user != "root" && g.oneIn(6) {
		password, hash, options = pick(g, "shell", "späť"), rarely(g, 3, "not a hash"), rarely(g, 2, &authpb.UserAddOptions{NoPassword: true})
	}
	key, end := g.span()
	if g.granted != nil && g.oneIn(4) {
		role, key, end = g.granted.Name, g.granted.Perm.Key, g.granted.Perm.RangeEnd
	}
	avoidSecondSpelling(key, &end)
	permission := &authpb.Permission{PermType: pick[authpb.Permission_Type](g, 0, 1, 2, 2), Key: key, RangeEnd: end}
	revoke := revokePermissionCall(role, permission)
	if g.oneIn(20) {
		permission = nil
	}
	empty := &pb.AuthEnableRequest{}
	done := &pb.AuthEnableResponse{} // It has only a header.
	often := []call{
		loginCall(user, password),
		{"Auth/AuthEnable", "auth/enable", empty, done},
		{"Auth/UserAdd", "auth/user/add", &userRequest{user, password, options, hash}, done},
		{"Auth/UserGrantRole", "auth/user/grant", &pb.AuthUserGrantRoleRequest{User: user, Role: role}, done},
		{"Auth/RoleAdd", "auth/role/add", &pb.AuthRoleAddRequest{Name: role}, done},
		{"Auth/RoleGrantPermission", "auth/role/grant", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}, done},
		revoke,
		{"Auth/UserRevokeRole", "auth/user/revoke", &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}, done},
		{"Auth/UserGet", "auth/user/get", &pb.AuthUserGetRequest{Name: user}, &pb.AuthUserGetResponse{}},
		roleCall(role),
	}
	if !g.oneIn(7) {
		return pick(g, often...)
	}
	return pick(g,
		call{"Auth/AuthDisable", "auth/disable", empty, done},
		call{"Auth/AuthStatus", "auth/status", empty, &authStatusResponse{}},
		call{"Auth/UserList", "auth/user/list", empty, &pb.AuthUserListResponse{}},
		call{"Auth/RoleList", "auth/role/list", empty, &pb.AuthRoleListResponse{}},
		call{"Auth/UserChangePassword", "auth/user/changepw", &passwordRequest{user, password, hash}, done},
		call{"Auth/UserDelete", "auth/user/delete", &pb.AuthUserDeleteRequest{Name: user}, done},
		call{"Auth/RoleDelete", "auth/role/delete", &pb.AuthRoleDeleteRequest{Role: role}, done},
	)
}
