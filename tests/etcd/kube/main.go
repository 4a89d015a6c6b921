// Command kube replays the calls of kube-apiserver against three new members, and checks every answer. scripts/compat/etcd-kube.sh runs it.
//
//	kube [-load 8s] [-etcd] PROGRAM DIRECTORY
//
// Concurrent workers record their answers. The acknowledged writes, in the order of their revisions, then give a model of the database at every
// revision. Each read, transaction, and watch must agree with this model. Only the revision at which a lease ends is taken from a watch.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"../../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

const (
	pods, events  = "/registry/pods/", "/registry/events/"
	compactionKey = "compact_rev_key"

	// kube-apiserver uses 5 minutes, 1 hour, and 1 minute.
	compactionInterval, leaseTTL, leaseReuse = 500 * time.Millisecond, 2 * time.Second, 500 * time.Millisecond
	// The longest time for everything but the load.
	patience = 60 * time.Second
)

// The load continues until each of these has occurred, so that no check is left out.
var loadKinds = []string{
	"get", "count", "list", "later page", "create", "create conflict", "update", "update conflict", "delete", "delete conflict",
	"compactor", "compactor conflict", "compaction", "compacted read", "event with a lease", "end of a lease", "watch event", "progress_notify",
}

// A group runs workers until it is stopped.
type group struct {
	rig.Tasks
	stop chan struct{}
}

func (g *group) repeat(pause time.Duration, step func()) {
	g.Start(func() {
		for {
			select {
			case <-g.stop:
				return
			case <-time.After(pause):
				step()
			}
		}
	})
}

// changePods returns the step of a worker that creates, updates, and deletes. Its revisions are often outdated, which causes conflicts.
func changePods(s store, worker int) func() {
	dice, known, steps := rand.New(rand.NewSource(int64(worker))), map[string]int64{}, 0
	return func() {
		// All workers prefer the low numbers.
		key := fmt.Sprintf("%s%c/pod-%d", pods, 'a'+dice.Intn(3), dice.Intn(1+dice.Intn(100)))
		if dice.Intn(2) == 0 {
			current, _ := s.get(key)
			known[key] = current.mod
		}
		padding := dice.Intn(2_000)
		if steps++; steps%100 == 0 {
			padding = 300_000
		}
		kind, w := "update", write{key: key, value: fmt.Sprintf("k8s\x00%d.%d %s", worker, steps, strings.Repeat("\xff", padding))}
		if known[key] == 0 {
			kind = "create"
		} else if dice.Intn(4) == 0 {
			kind, w = "delete", write{key: key, isDelete: true}
		}
		result, err := s.writeIf(kind, w, pb.Compare_MOD, known[key])
		must(kind, err)
		known[key] = result.current.mod
		if result.succeeded && !w.isDelete {
			known[key] = result.revision
		}
	}
}

// createEvents returns the step of a worker whose keys share leases. It stores the time before each grant in grants.
func createEvents(s store, grants *sync.Map) func() {
	var lease, steps int64
	var granted time.Time
	return func() {
		if time.Since(granted) > leaseReuse {
			granted = time.Now()
			answer, err := s.client.Grant(context.Background(), int64(leaseTTL.Seconds()))
			must("grant", err)
			require(answer.TTL == int64(leaseTTL.Seconds()), "grant: the TTL is %d", answer.TTL)
			lease = int64(answer.ID)
			grants.Store(lease, granted)
		}
		steps++
		w := write{key: fmt.Sprintf("%sa/event-%d", events, steps), value: fmt.Sprint(steps), lease: lease}
		if _, err := s.writeIf("event with a lease", w, pb.Compare_MOD, 0); err != rpctypes.ErrLeaseNotFound || time.Since(granted) < leaseTTL {
			must("event with a lease", err)
		}
	}
}

// recordExpiry returns a function that adds the end of a lease to the history when a watch reports its first key.
func recordExpiry(c *cluster, grants *sync.Map) func(event) {
	return func(e event) {
		if granted, isFirst := grants.LoadAndDelete(e.before.lease); isFirst {
			age := time.Since(granted.(time.Time))
			require(age >= leaseTTL, "lease %d has ended after %v", e.before.lease, age)
			c.addWrite(write{revision: e.after.mod, lease: e.before.lease})
			c.note("end of a lease", 1)
		}
	}
}

// compactor returns the step of a compactor. The one that advances the version of compactionKey compacts to the revision of its previous step.
func compactor(s store, caches []*cache) func() {
	var version, revision int64
	return func() {
		// Five minutes of history are enough for every watch. Half a second may not be.
		for _, c := range caches {
			if position := c.position.Load(); !c.isIdle && position < revision {
				revision = position
			}
		}
		result, err := s.writeIf("compactor", write{key: compactionKey, value: strconv.FormatInt(revision, 10)}, pb.Compare_VERSION, version)
		must("compactor", err)
		if !result.succeeded {
			version = result.current.version
		} else if version++; revision > 1 {
			s.compact(revision)
		}
		revision = result.revision
	}
}

// checkStatus returns whether kube-apiserver would send progress_request to these servers. Older versions of etcd let the answer overtake events.
func checkStatus(s store) (hasProgress bool) {
	members := map[uint64]bool{}
	var status *clientv3.StatusResponse
	for _, endpoint := range s.endpoints {
		s.connect(endpoint).get("/registry/health")
		var err error
		status, err = s.client.Status(context.Background(), endpoint)
		must("status", err)
		require(status.DbSize > 0 && status.RaftTerm > 0 && status.RaftIndex > 0 && len(status.Errors) == 0, "status of %s: %+v", endpoint, status)
		members[status.Header.MemberId] = true
		s.note("status", 1)
	}
	require(len(members) == len(s.endpoints) && members[status.Leader], "status: the members are %v, and the leader is %d", members, status.Leader)
	var major, minor, patch int
	_, err := fmt.Sscanf(status.Version, "%d.%d.%d", &major, &minor, &patch)
	must("version", err)
	hasProgress = major == 3 && (minor > 5 || minor == 5 && patch >= 13 || minor == 4 && patch >= 31)
	fmt.Printf("%d servers report version %s; progress_request is used: %t\n", len(members), status.Version, hasProgress)
	return hasProgress
}

// checkLimitsOfHistory asks one server for the revisions at both ends of its history.
func checkLimitsOfHistory(s store) {
	compacted := s.compactionDone.Load()
	all := query{key: "/", end: "0", revision: compacted}
	s.read("list", all)
	all.revision--
	s.read("list", all)
	s.watchCompacted()
	s.compact(compacted)
	all.revision = s.answered.Load() + 1_000_000
	_, err := s.client.Do(context.Background(), all.op())
	require(err == rpctypes.ErrFutureRev, "a read of a future revision returned %v", err)
	s.note("future read", 1)
}

// startMembers returns when all members are ready. They die with this program.
func startMembers(program, directory string, isEtcd bool) rig.Cluster {
	members := rig.NewCluster(3, directory+"/data/", directory+"/member")
	probe := rig.BeachdProbe
	for _, s := range members {
		flags := members.BeachdFlags(s)
		if isEtcd {
			flags = append(members.EtcdFlags(s, "http", "http"), "--experimental-watch-progress-notify-interval=5s")
			probe = rig.EtcdProbe
		}
		must("start", s.Start(exec.Command(program, flags...), nil))
	}
	for _, s := range members {
		must("start", s.AwaitReady(probe, patience))
	}
	return members
}

func main() {
	duration := flag.Duration("load", 8*time.Second, "the shortest time of the load")
	isEtcd := flag.Bool("etcd", false, "the program is etcd")
	flag.Parse()
	log.SetFlags(0)
	require(flag.NArg() == 2, "usage: kube [-load 8s] [-etcd] PROGRAM DIRECTORY")
	members := startMembers(flag.Arg(0), flag.Arg(1), *isEtcd)
	c := &cluster{history: history{counts: map[string]int{}}, endpoints: members.Endpoints()}
	var phase atomic.Value
	begin := func(what string) { phase.Store(what) }
	begin("the start")
	time.AfterFunc(*duration+patience, func() { log.Fatalf("FAILED: timed out while waiting for %s", phase.Load()) })
	s := c.connect(c.endpoints...)
	hasProgress, kinds := checkStatus(s), loadKinds
	if hasProgress {
		kinds = append(kinds, "progress_request")
	}
	require(s.countObjects("/") == 0, "the cluster is not empty")

	// Each cache has a stream of its own, and each server has at least one.
	caches := []*cache{
		{prefix: events, requestsProgress: hasProgress},
		{prefix: pods, requestsProgress: hasProgress},
		{prefix: pods, requestsProgress: hasProgress, relistAfter: 300 * time.Millisecond},
		{prefix: pods + "b/", requestsProgress: hasProgress, relistAfter: time.Second},
		{prefix: "/registry/secrets/", requestsProgress: hasProgress, isIdle: true},
		{prefix: "/registry/minions/", isIdle: true},
	}
	var watchers group
	var grants sync.Map
	for i, cache := range caches {
		cache, own := cache, c.connect(c.endpoints[i%len(c.endpoints)])
		watchers.Start(func() { cache.run(own, recordExpiry(c, &grants)) })
	}

	load := group{stop: make(chan struct{})}
	for worker := 0; worker < 8; worker++ {
		load.repeat(time.Millisecond, changePods(s, worker))
	}
	load.repeat(10*time.Millisecond, createEvents(s, &grants))
	load.repeat(compactionInterval, compactor(s, caches))
	load.repeat(compactionInterval*3/2, compactor(c.connect(c.endpoints...), caches))
	load.repeat(20*time.Millisecond, func() { s.countObjects(pods); s.countObjects(events) })
	load.repeat(50*time.Millisecond, func() { s.list(pods, 1+rand.Int63n(60), 0); s.list(events, 50, 0) })
	load.repeat(0, func() { s.list(pods, 5, compactionInterval/5) }) // slow enough for a compaction to end it
	time.Sleep(*duration)
	for _, kind := range kinds {
		for begin("an answer of the kind " + kind); c.count(kind) == 0; {
			time.Sleep(50 * time.Millisecond)
		}
	}
	begin("the end of the load")
	close(load.stop)
	load.Wait()
	for begin("the end of all leases"); s.countObjects(events) > 0; {
		time.Sleep(50 * time.Millisecond)
	}

	begin("the last event of each watch")
	for i, cache := range caches {
		result, err := s.writeIf("create", write{key: fmt.Sprint(cache.prefix, "last-", i), value: "last"}, pb.Compare_MOD, 0)
		must("create", err)
		cache.last.raise(result.revision)
	}
	watchers.Wait()
	begin("the reads at the limits of the history")
	for _, endpoint := range c.endpoints {
		own := c.connect(endpoint)
		own.list("/", 100, 0)
		checkLimitsOfHistory(own)
	}

	begin("the checks")
	failures := c.verify()
	require(len(failures) > 0 || c.count("watch with planted faults") > 0, "no watch was long enough to plant faults in it")
	for _, kind := range append(kinds, "watch", "watch with planted faults", "compacted watch", "repeated compaction", "future read", "status") {
		fmt.Printf("%8d %s\n", c.count(kind), kind)
	}
	for i := 0; i < len(failures) && i < 10; i++ {
		fmt.Println("FAILED:", failures[i])
	}
	fmt.Printf("kube: %d of %d answers differ from the model\n", len(failures), len(c.checks))
	if len(failures) > 0 {
		os.Exit(1)
	}
}
