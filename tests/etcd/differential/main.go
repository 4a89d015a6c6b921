// Command differential sends the same random requests to etcd and to beachd, and compares the
// answers. scripts/compat/etcd-differential.sh runs it, and explains its options.
//
// A run consists of rounds. Each round has its own seed and new clusters. The reference is one etcd
// node that never stops, so neither the choice of a node nor a restart may change an answer.
//
//	cluster.go      starts and restarts servers
//	client.go       makes one call through gRPC or JSON
//	requests.go     generates the requests
//	messages.go     has the messages of etcd 3.5 that its Go packages of 3.4 lack
//	txn.go          walks through transactions
//	round.go        compares the answers, and follows the state
//	watch.go        does the same for watches
//	differences.go  lists the differences that are allowed
package main

import (
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"sort"
	"sync"
	"time"

	"../../../tools/rig"
)

const (
	roundRequests = 10_000
	patience      = 2 * time.Minute // A server that takes longer is considered stuck.
)

var (
	firstSeed   = flag.Int64("seed", 1, "seed of the first round")
	requests    = flag.Int("requests", math.MaxInt, "number of requests")
	seconds     = flag.Int("seconds", 0, "time after which the run ends")
	jobs        = flag.Int("jobs", 4, "number of concurrent rounds")
	maxFailures = flag.Int("failures", 1, "number of failures after which the run ends")
	isControl   = flag.Bool("control", false, "compare etcd with a second etcd")
	etcdPath    = flag.String("etcd", "etcd", "the reference")
	beachdPath  = flag.String("beachd", "beachd", "the program under test")
	dataRoot    = flag.String("data", os.TempDir(), "directory for data and logs")
)

// A tally counts what all rounds have done.
type tally struct {
	sync.Mutex
	counts map[string]int
}

var totals = tally{counts: map[string]int{}}

// add returns the new count.
func (t *tally) add(name string, count int) int {
	t.Lock()
	defer t.Unlock()
	t.counts[name] += count
	return t.counts[name]
}

func (t *tally) get(name string) int { return t.add(name, 0) }

func (t *tally) print() {
	var lines []string
	for name, count := range t.counts {
		lines = append(lines, fmt.Sprintf("%-60s %9d", name, count))
	}
	sort.Strings(lines)
	for _, line := range lines {
		fmt.Println(line)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	flag.Parse()
	if *seconds == 0 && *requests == math.MaxInt {
		*seconds = 60
	}
	debug.SetGCPercent(800)
	runtime.GOMAXPROCS(1)
	start := time.Now()
	isOver := func() bool {
		isLate := *seconds > 0 && time.Since(start).Seconds() > float64(*seconds)
		return isLate || totals.get("requests") >= *requests || totals.get("failures") >= *maxFailures
	}
	rig.Parallel(*jobs, func(int) {
		for !isOver() {
			runRound(*firstSeed+int64(totals.add("rounds", 1))-1, isOver)
		}
	})
	sent, failures := totals.get("requests"), totals.get("failures")
	totals.print()
	fmt.Printf("%d requests in %.0f s, %d failures\n", sent, time.Since(start).Seconds(), failures)
	if 2*totals.get("rounds abandoned") > totals.get("rounds") {
		log.Fatal("most rounds were abandoned")
	}
	if failures > 0 {
		os.Exit(1)
	}
}
