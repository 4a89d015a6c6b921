// The mode sustained: the lease updates of a large cluster, with periodic compactions.

package main

import (
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
)

// A kubelet renews its node's lease at this period.
const renewalPeriod = 10 * time.Second

func sustained() {
	if *interval <= 0 || *intervals < 1 {
		log.Fatal("-interval and -intervals must be positive")
	}
	c := createCluster()
	reportFootprint("after_create")

	var isOver atomic.Bool
	go func() {
		c.compactPeriodically()
		if *pause > 0 {
			c.pauseWatchers()
		}
		isOver.Store(true)
	}()
	c.leases.renewInTurn(func(time.Time) bool { return isOver.Load() })
	c.leases.drain()
}

// renewInTurn updates each object once in every renewal period.
func (r *resource) renewInTurn(isOver func(time.Time) bool) {
	// Each writer has 50 ms for a write before it delays its next one.
	writers := (len(r.revisions) + 199) / 200
	offsets := make([]int, writers)
	rate := float64(len(r.revisions)) / renewalPeriod.Seconds()
	pace(rate, writers, isOver, func(writer int, planned time.Time) {
		if writer+offsets[writer] >= len(r.revisions) {
			offsets[writer] = 0
		}
		r.put(writer+offsets[writer], planned)
		offsets[writer] += writers
	})
}

// compactPeriodically reports each interval at its end. It then compacts to the revision at the
// end of the previous interval, as kube-apiserver does.
func (c cluster) compactPeriodically() {
	previous := c.pods.storeRevision()
	ticks := time.NewTicker(*interval)
	defer ticks.Stop()
	start := readClocks()
	for number := 1; ; number++ {
		<-ticks.C
		start = c.reportInterval(fmt.Sprint("interval_", number), start)
		if number == *intervals {
			return
		}

		current := c.pods.storeRevision()
		if err := c.compact(previous); err == rpctypes.ErrCompacted {
			log.Printf("the server had already dropped its history at revision %d", previous)
		} else {
			must(err)
		}
		previous = current
	}
}

// pauseWatchers ends the watches of the leases, and resumes them later. A watch that is merely not
// read would not lag at the server, because etcd's client buffers its events without a limit.
func (c cluster) pauseWatchers() {
	start := readClocks()
	for _, w := range c.leases.watchers {
		w.stop()
	}
	time.Sleep(*pause)
	start = c.reportInterval("watchers_paused", start)

	for _, w := range c.leases.watchers {
		w.start(c.leases, w.revision.Load()+1)
	}
	// The watchers have caught up when they lack less than 100 ms of writes.
	for c.leases.backlog() > int64(*nodes/100) && time.Since(start.wall) < *patience {
		time.Sleep(10 * time.Millisecond)
	}
	report("watchers_resumed", "caught_up_s", time.Since(start.wall).Seconds())
	c.reportInterval("watchers_resumed", start)
}

// clocks has the time, and the CPU times of the server and the client.
type clocks struct {
	wall           time.Time
	server, client time.Duration
}

func readClocks() clocks { return clocks{time.Now(), serverCPU(), cpuOf(os.Getpid())} }

// reportInterval reports the time since start, and returns the start of the next interval.
func (c cluster) reportInterval(phase string, start clocks) clocks {
	end := readClocks()
	took, cpu := end.wall.Sub(start.wall), end.server-start.server
	writes, events := writeTimes.take(), eventTimes.take()
	report(phase, "writes_per_s", writes.count/took.Seconds())
	report(phase, "failed_writes", float64(failedWrites.Swap(0)))
	report(phase, "cpu_cores", cpu.Seconds()/took.Seconds())
	report(phase, "cpu_per_client_cpu", cpu.Seconds()/(end.client-start.client).Seconds())
	writes.report(phase, "write")
	events.report(phase, "event")
	report(phase, "events_behind", float64(c.leases.backlog()))
	reportFootprint(phase)
	return end
}
