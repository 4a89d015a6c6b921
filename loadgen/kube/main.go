// Command kube starts a server or cluster with etcd's API, and measures it under the calls of kube-apiserver.
// scripts/bench/kube.sh builds and runs it, and explains its modes.
//
// Lost, repeated, or reordered events, a missing prev_kv, and wrong counts end the program with
// exit code 1. The mode crowd reports its wrong events as figures instead.
package main

import (
	"context"
	"flag"
	"log"
	"syscall"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
)

var (
	serverKind  = flag.String("server", "beachd", "the flags that the program takes: beachd or etcd")
	memberCount = flag.Int("members", 1, "members of the cluster")
	logs        = flag.String("logs", ".", "directory for the members' logs")
	cgroupDirs  = flag.String("cgroups", "", "the members' cgroups, separated by spaces")
	certs       = flag.String("certs", "", "use mutual TLS, with this directory from scripts/certs.sh")
	dir         = flag.String("dir", "", "parent of the members' data directories")
	cgroupFile  = flag.String("cgroup-usage", "", "file with the memory use of the server's cgroup")
	patience    = flag.Duration("patience", 3*time.Minute, "longest wait for a reply or an event")
	stopsGently = flag.Bool("stops-gently", false, "end the members with SIGTERM, so that they can write a profile")

	objects  = flag.Int("objects", 0, "objects of 4 KiB")
	isJSON   = flag.Bool("json", false, "write pods in JSON instead of random bytes")
	nodes    = flag.Int("nodes", 5000, "node leases of 500 bytes")
	workers  = flag.Int("workers", 64, "requests in flight in a saturating phase")
	watchers = flag.Int("watchers", 2, "API servers, each with one watch for each resource")
	seconds  = flag.Float64("seconds", 3, "length of each phase of paced writes or random gets")

	phases      = flag.String("phases", "*", "compare: patterns of the phases to run")
	updates     = flag.Float64("updates", 0.5, "compare, small: pod updates for each object")
	watchedPuts = flag.Int("watched-puts", 2000, "compare: puts that the many watchers receive")
	interval    = flag.Duration("interval", 5*time.Minute, "sustained: time between compactions")
	intervals   = flag.Int("intervals", 6, "sustained: number of intervals")
	pause       = flag.Duration("pause", 30*time.Second, "sustained: final pause of the watchers, or 0")
	crowdSize   = flag.Int("crowd", 2000, "crowd: watching clients")
	lists       = flag.Int("lists", 50, "crowd: lists of all objects after each restart")
)

var modes = map[string]func(){
	smallPutsMode: runSmallPuts,
	"compare":     compare,
	"sustained":   sustained,
	"large":       large,
	"crowd":       runCrowd,
	"saturation":  saturation,
	"small":       small,
}

// The client addresses of the members.
var endpoints []string

func main() {
	flag.Parse()
	mode := modes[flag.Arg(0)]
	if mode == nil || flag.NArg() < 2 || *dir == "" {
		log.Fatal("usage: kube -dir DIR [FLAG…] compare|sustained|large|crowd|saturation|small PROGRAM [FLAG…]")
	}
	if *objects < 1000 || *nodes < 100 {
		log.Fatal("there must be at least 1,000 objects and 100 nodes")
	}
	if *workers < 1 || *workers > *objects/2 || *workers > *nodes {
		log.Fatal("there must be a worker, and a node and two objects for each worker")
	}
	fillStock()

	// The child of a crowd gets the addresses of its parent's members, instead of a program.
	if flag.Arg(0) == smallPutsMode {
		endpoints = flag.Args()[1:]
	} else {
		startCluster(flag.Args()[1:])
		go sampleMemory()
	}
	mode()
	signal := syscall.SIGKILL
	if *stopsGently {
		signal = syscall.SIGTERM
	}
	for _, p := range processes {
		p.stop(signal)
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect() *clientv3.Client { return rig.Connect(endpoints, *certs) }

// limited returns the context of one request.
func limited() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), *patience)
}

// together runs the jobs at the same time, and waits for all of them.
func together(jobs ...func()) { rig.Parallel(len(jobs), func(i int) { jobs[i]() }) }
