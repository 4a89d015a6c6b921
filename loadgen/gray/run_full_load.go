// The full-load scenario: a healthy cluster on busy cores, which must not look sick.

package main

import (
	"fmt"
	"log"
	"os/exec"
	"time"

	"../../tools/rig"
	"golang.org/x/sys/unix"
)

const (
	busyLoops          = 2
	workersPerNode     = 32
	compactionInterval = 10 * time.Second
)

type fullLoadFigures struct {
	Put         requestFigures `json:"put"`
	Get         requestFigures `json:"get"`
	TermChanges uint64         `json:"term_changes"`
	SentAway    int            `json:"sent_away"`
}

func runFullLoad() fullLoadFigures {
	leader, firstTerm := findLeader()
	sentAwayBefore := countSentAway()
	for i := 0; i < busyLoops; i++ {
		loop := exec.Command("sh", "-c", "while :; do :; done")
		loop.SysProcAttr = &unix.SysProcAttr{Setsid: true}
		must(loop.Start())
		defer loop.Process.Kill()
	}

	measured := periodFrom(time.Now(), *seconds)
	puts, gets := newRecorder(measured), newRecorder(measured)
	go compactRegularly(leader.admin)
	rig.Parallel(workersPerNode*len(nodes), func(worker int) {
		c := nodes[worker%len(nodes)].admin
		key, value := fmt.Sprint("key", worker), randomValue(256)
		for time.Now().Before(measured.end) {
			puts.measure(func() error { return c.put(key, value) })
			gets.measure(func() error { return c.get(key) })
		}
	})

	_, lastTerm := findLeader()
	return fullLoadFigures{puts.figures(), gets.figures(), lastTerm - firstTerm, countSentAway() - sentAwayBefore}
}

// compactRegularly bounds the history, because the disks are in memory and etcd has a quota.
func compactRegularly(c etcdClient) {
	for range time.Tick(compactionInterval) {
		ctx, cancel := requestContext()
		reply, err := c.Get(ctx, "key")
		if err == nil {
			_, err = c.Compact(ctx, reply.Header.Revision)
		}
		cancel()
		if err != nil {
			log.Print("cannot compact: ", err)
		}
	}
}
