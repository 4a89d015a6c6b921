// The mode sustained: the lease updates of a large cluster, with periodic compactions.

package main

import (
	"fmt"
	"log"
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
	cpuBefore, start := serverCPU(), time.Now()
	for number := 1; ; number++ {
		<-ticks.C
		cpu, now := serverCPU(), time.Now()
		c.reportInterval(fmt.Sprint("interval_", number), now.Sub(start), cpu-cpuBefore)
		if number == *intervals {
			return
		}
		cpuBefore = cpu
		start = now

		current := c.pods.storeRevision()
		if err := c.compact(previous); err == rpctypes.ErrCompacted {
			log.Printf("the server had already dropped its history at revision %d", previous)
		} else {
			must(err)
		}
		previous = current
	}
}

func (c cluster) reportInterval(phase string, took, cpu time.Duration) {
	writes, events := writeTimes.take(), eventTimes.take()
	report(phase, "writes_per_s", writes.count/took.Seconds())
	report(phase, "failed_writes", float64(failedWrites.Swap(0)))
	report(phase, "cpu_cores", cpu.Seconds()/took.Seconds())
	writes.report(phase, "write")
	events.report(phase, "event")
	report(phase, "events_behind", float64(c.leases.backlog()))
	reportFootprint(phase)
}
