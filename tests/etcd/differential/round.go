package main

import (
	"fmt"
	"math"
	"math/rand"
	"os"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// A round compares two new clusters.
type round struct {
	generator
	seed               int64
	sent               int
	reference, subject *cluster
	hasAuth, hasFailed bool
	isCurrent          map[*node]bool // whether a node is known to have applied every write
	term               uint64         // the subject's Raft term after the latest start
	watches            *watchPair
	owners             map[int64]string // the user who requested each lease
	isLoggedIn         map[string]bool  // whether the latest token of a user is valid
}

// A route says how a request reaches the subject. The reference gets the same user and protocol.
type route struct {
	node   *node
	user   string
	isJSON bool
}

// endOfRound is the value of the panic that ends a round early.
type endOfRound struct{}

var allKeys = rangeCall(&pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})

func runRound(seed int64, isOver func() bool) {
	directory, err := os.MkdirTemp(*dataRoot, fmt.Sprint("seed-", seed, "-"))
	check(err)
	r := &round{generator: generator{Rand: rand.New(rand.NewSource(seed)), revision: 1}, seed: seed, owners: map[int64]string{}, isLoggedIn: map[string]bool{}}
	r.reference = startEtcd(directory + "/reference")
	if *isControl {
		r.subject = startEtcd(directory + "/control")
	} else {
		r.subject = startBeachd(directory + "/beachd")
	}
	defer func() {
		r.closeWatches()
		r.reference.stop()
		r.subject.stop()
		if !r.hasFailed {
			os.RemoveAll(directory)
		}
		if cause := recover(); cause != nil && cause != (endOfRound{}) {
			panic(cause)
		}
	}()
	r.awaitRead(r.reference, r.reference.nodes[0])
	r.awaitSubject()

	// A new cluster has special cases, so some rounds begin with a watch or a compaction.
	usesAuth, restartAt, expiryAt := seed%3 == 0, r.Intn(roundRequests), r.Intn(roundRequests)
	for r.sent < roundRequests && !isOver() {
		switch kind := r.Intn(1000); {
		case r.sent >= restartAt:
			restartAt = math.MaxInt
			r.restart()
		case r.sent >= expiryAt:
			expiryAt = math.MaxInt
			r.expireLease()
		case kind < 8 || r.sent < 4 && kind < 400:
			r.stepWatches()
		case kind < 11 || r.sent < 4 && kind < 700:
			r.compareEvents() // etcd reads an event's previous value only when it sends the event.
			r.compare(r.compactCall(), r.someRoute())
		case kind < 70:
			r.compare(r.leaseCall(), r.someRoute())
		case kind < 220 && usesAuth && r.sent%1_000 < 600: // The pauses let watches last.
			r.compareEvents()
			r.closeWatches() // See "lost right" in differences.go.
			r.compare(r.authCall(), r.someRoute())
		default:
			r.compare(r.kvCall(), r.someRoute())
		}
	}
	r.compareEvents()
	r.compareKeys()
}

func (r *round) someRoute() route {
	via := route{node: pick(&r.generator, r.subject.nodes...), isJSON: r.oneIn(10)}
	if r.hasAuth || r.oneIn(50) {
		via.user = pick(&r.generator, "root", "root", "root", "ann", "ann", "bob", pick(&r.generator, "", "forger"))
	}
	return via
}

func (r *round) rootRoute() route {
	return route{node: pick(&r.generator, r.subject.nodes...), user: r.admin()}
}

func (r *round) admin() string {
	if r.hasAuth {
		return "root"
	}
	return ""
}

func (r *round) count(name string) {
	r.sent++
	totals.add("requests", 1)
	totals.add(name, 1)
}

// fail reports a difference. A busy machine can cause a timeout or an election. The outcome of the
// call is then unknown, so the round is abandoned instead.
func (r *round) fail(request string, expected, actual any) {
	for _, side := range []any{expected, actual} {
		a, _ := side.(answer)
		if a.code == codes.Unavailable && (strings.Contains(a.message, "timed out") || r.subjectTerm() != r.term) {
			r.abandon(fmt.Sprintf("%.300s returned %v", request, a))
		}
	}
	r.hasFailed = true
	totals.add("failures", 1)
	fmt.Printf("DIFFERENT with --seed %d, request %d, revision %d\n  request: %.3000s\n  etcd:    %.3000s\n  subject: %.3000s\n",
		r.seed, r.sent, r.revision, request, fmt.Sprint(expected), fmt.Sprint(actual))
}

func (r *round) abandon(cause string) {
	fmt.Printf("The round with seed %d is abandoned, because %s.\n", r.seed, cause)
	totals.add("rounds abandoned", 1)
	panic(endOfRound{})
}

func (c *cluster) ask(n *node, request call, via route) answer {
	if via.isJSON {
		return n.callJSON(request, c.tokens[via.user], nil)
	}
	return n.callGRPC(request, c.tokens[via.user])
}

// compare sends a request to both sides, and returns etcd's answer.
func (r *round) compare(c call, via route) answer {
	if mayBeStale(c) {
		r.catchUp(via.node)
	}
	r.avoidFirstCompaction(c)
	r.avoidSecondGrant(c)
	via.user = r.comparableUser(c, via.user)
	if *isControl {
		if allowedRefusalOf(c.request, nil) != nil {
			return answer{} // Some of these requests crash etcd.
		}
		c = forReference(c, answer{})
	}
	actual := r.subject.ask(via.node, c, via)
	if allowed := allowedRefusalOf(c.request, &actual); allowed != nil {
		totals.add("difference: "+allowed.name, 1)
		return actual
	}
	expected := r.askWithNewestRights(forReference(c, actual), via)
	if !*isControl {
		expected = hideMissingPassword(expected)
	}
	if expected.ok() {
		r.count(c.method)
	} else {
		r.count(c.method + " refused")
	}
	if login, is := c.request.(*pb.AuthenticateRequest); is && expected.ok() && actual.ok() {
		r.reference.tokens[login.Name] = expected.response.(*pb.AuthenticateResponse).Token
		r.subject.tokens[login.Name] = actual.response.(*pb.AuthenticateResponse).Token
	}
	normalize(c.request, expected.response)
	normalize(c.request, actual.response)
	isEqual := expected.equals(actual)
	if !isEqual {
		r.fail(fmt.Sprintf("%s {%v} as %q, JSON: %t", c.method, c.request, via.user, via.isJSON), expected, actual)
	}
	if expected.ok() {
		r.follow(c, via, expected)
	}
	if !isEqual && c.response != allKeys.response {
		r.compareKeys()
	}
	return expected
}

// compareKeys ends the round if the databases have diverged.
func (r *round) compareKeys() {
	if !r.awaitRead(r.reference, r.reference.nodes[0], allKeys).equals(r.awaitRead(r.subject, r.subject.nodes[0], allKeys)) {
		r.compare(allKeys, r.rootRoute())
		panic(endOfRound{})
	}
}

// follow notes the effects of a successful call.
func (r *round) follow(c call, via route, a answer) {
	revision := a.response.(hasHeader).GetHeader().GetRevision()
	isWrite := revision > r.revision
	if isWrite {
		r.revision = revision
	}
	switch request := c.request.(type) {
	case *pb.CompactionRequest:
		r.floor, isWrite = request.Revision, true
	case *pb.AuthenticateRequest:
		r.isLoggedIn[request.Name] = true
	case *passwordRequest:
		r.isLoggedIn[request.Name] = false
	case *pb.AuthUserDeleteRequest:
		r.isLoggedIn[request.Name] = false
		for id, owner := range r.owners {
			if owner == request.Name {
				r.owners[id] = "root" // A new user of the same name does not inherit it.
			}
		}
	case *pb.AuthRoleGrantPermissionRequest:
		r.granted = request
	case *pb.LeaseRevokeRequest:
		isWrite = true
	case *pb.LeaseGrantRequest:
		id := a.response.(*pb.LeaseGrantResponse).ID
		r.owners[id], isWrite = "", true
		if r.hasAuth {
			r.owners[id] = via.user
		}
		if r.leases = append(r.leases, id); len(r.leases) > 4 {
			oldest := r.leases[0]
			r.leases = r.leases[1:]
			defer r.compare(revokeCall(oldest), r.rootRoute())
		}
	}
	if isWrite {
		r.isCurrent = map[*node]bool{via.node: true}
	}
	if _, isChange := c.response.(*pb.AuthEnableResponse); isChange {
		r.followAuthChange(c, via)
	}
}

// followAuthChange keeps root logged in, and waits until every node knows the new rights.
func (r *round) followAuthChange(c call, via route) {
	switch c.method {
	case "Auth/AuthEnable":
		r.hasAuth = true
	case "Auth/AuthDisable":
		r.hasAuth, r.isLoggedIn = false, map[string]bool{}
	}
	if r.hasAuth && !r.isLoggedIn["root"] {
		r.compare(loginCall("root", rootPassword), route{node: via.node})
	}
	r.isCurrent = map[*node]bool{}
	for _, n := range r.subject.nodes {
		r.catchUp(n)
	}
}

// mayBeStale is true if etcd answers the call from the state of one node.
func mayBeStale(c call) bool {
	switch request := c.request.(type) {
	case *pb.RangeRequest:
		return request.Serializable
	case *pb.TxnRequest:
		for _, op := range bothBranches(request) {
			if !op.GetRequestRange().GetSerializable() {
				return false
			}
		}
		return true
	}
	return strings.HasPrefix(c.method, "Lease/") && c.path != "lease/grant" && c.path != "lease/revoke"
}

// catchUp is a barrier: after a linearizable read, a node has applied every acknowledged write.
func (r *round) catchUp(n *node) {
	if !r.isCurrent[n] {
		r.awaitRead(r.subject, n)
		r.isCurrent[n] = true
	}
}

// await polls until the condition holds. It ends the round if a server is stuck.
func (r *round) await(what string, attempt func() (last any, holds bool)) {
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		last, holds := attempt()
		if holds {
			return
		}
		if time.Since(start) > patience {
			r.fail("waiting for "+what, "", last)
			panic(endOfRound{})
		}
	}
}

// awaitRead repeats a read, by default that of an absent key, until the node answers it.
func (r *round) awaitRead(c *cluster, n *node, read ...call) (a answer) {
	read = append(read, rangeCall(&pb.RangeRequest{Key: []byte("barrier")}))
	r.await("a read at "+n.LogFile, func() (any, bool) {
		a = n.callGRPC(read[0], c.tokens[r.admin()])
		return a, a.ok()
	})
	if read[0] == allKeys {
		normalize(allKeys.request, a.response)
	}
	return a
}

func (r *round) subjectTerm() uint64 {
	return r.awaitRead(r.subject, r.subject.nodes[0]).response.(hasHeader).GetHeader().RaftTerm
}

func (r *round) awaitSubject() {
	r.isCurrent = map[*node]bool{}
	for _, n := range r.subject.nodes {
		r.catchUp(n)
	}
	r.term = r.subjectTerm()
}

// restart stops or kills one node or all nodes of the subject.
func (r *round) restart() {
	r.compareEvents()
	r.closeWatches()
	nodes, signal := r.subject.nodes, pick(&r.generator, syscall.SIGTERM, syscall.SIGKILL)
	if r.oneIn(2) {
		nodes = []*node{pick(&r.generator, nodes...)}
	}
	if *isControl && r.hasAuth {
		return // etcd would forget its tokens.
	}
	for _, n := range nodes {
		n.stop(signal)
	}
	for _, n := range nodes {
		n.start()
	}
	r.awaitSubject()
	r.compareKeys()
	totals.add("restarts", 1)
}

// expireLease attaches keys to a short lease, and waits until both sides have deleted them.
func (r *round) expireLease() {
	start := time.Now()
	grant := grantCall(0, pick[int64](&r.generator, math.MinInt64, -1, 0, 1, 2))
	lease, isGranted := r.compare(grant, r.rootRoute()).response.(*pb.LeaseGrantResponse)
	if !isGranted {
		return
	}
	r.leases = r.leases[:len(r.leases)-1]

	// One transaction attaches all keys. On a slow machine, the lease may have expired before it.
	txn := &pb.TxnRequest{}
	for _, index := range r.Perm(len(commonKeys))[:1+r.Intn(4)] {
		txn.Success = append(txn.Success, putOp(&pb.PutRequest{Key: []byte(commonKeys[index]), Lease: lease.ID}))
	}
	attach, via := call{"KV/Txn", "kv/txn", txn, &pb.TxnResponse{}}, r.rootRoute()
	actual, expected := r.subject.ask(via.node, attach, via), r.reference.ask(r.reference.nodes[0], attach, via)
	if (!actual.ok() || !expected.ok()) && time.Since(start).Seconds() >= float64(lease.TTL) {
		r.abandon("a lease expired before its use")
	}
	attached := rangeCall(&pb.RangeRequest{Key: txn.Success[0].GetRequestPut().Key})
	for _, c := range []*cluster{r.subject, r.reference} {
		r.await("the expiry of a lease", func() (any, bool) {
			a := r.awaitRead(c, c.nodes[0], attached)
			return a, a.response.(*pb.RangeResponse).Count == 0
		})
	}
	r.isCurrent = map[*node]bool{}
	r.compare(revokeCall(lease.ID), via)
	r.compare(allKeys, via)
	totals.add("lease expiries", 1)
}
