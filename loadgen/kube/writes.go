// The phases of writes: saturating and paced.

package main

import (
	"math/rand"
	"os"
	"sync/atomic"
	"time"

	"../../tools/rig"
)

// measureWrites reports the cost of the writes that work makes to these resources. The CPU time
// and the written bytes include the background work that follows.
func measureWrites(phase string, resources []*resource, work func()) {
	cpuBefore, bytesBefore := serverCPU(), procNumber("io", "write_bytes")
	stopsBefore, clientBefore, start := stopCount.Load(), cpuOf(os.Getpid()), time.Now()
	work()
	took := time.Since(start)
	for _, r := range resources {
		r.drain()
	}
	drained, clientCPU := time.Since(start), cpuOf(os.Getpid())-clientBefore
	settle(afterWrites)

	writes, events := writeTimes.take(), eventTimes.take()
	bytes := procNumber("io", "write_bytes") - bytesBefore
	report(phase, "writes_per_s", writes.count/took.Seconds())
	report(phase, "failed_writes", float64(failedWrites.Swap(0)))
	report(phase, "client_cpu_us_per_write", us(clientCPU)/writes.count)
	if stopCount.Load() == stopsBefore { // A stopped member's CPU and disk counters are lost.
		report(phase, "cpu_us_per_write", us(serverCPU()-cpuBefore)/writes.count)
		report(phase, "disk_kib_per_write", bytes/1024/writes.count)
	}
	writes.report(phase, "write")
	if events.count > 0 {
		report(phase, "events_per_s", events.count/drained.Seconds())
		events.report(phase, "event")
		report(phase, "watchers_behind_ms", float64((drained - took).Milliseconds()))
	}
}

// create writes each object of the resources once, as fast as the server permits.
func create(phase string, resources ...*resource) {
	measureWrites(phase, resources, func() { fill(*workers, resources...) })
}

func fill(workers int, resources ...*resource) {
	rig.Parallel(workers, func(worker int) {
		for _, r := range resources {
			for i := worker; i < len(r.revisions); i += workers {
				r.put(i, time.Now())
			}
		}
	})
}

// saturate makes a fixed number of updates, so that all servers have the same history afterwards.
func (r *resource) saturate(phase string, count int) {
	measureWrites(phase, []*resource{r}, func() {
		rig.Parallel(*workers, func(worker int) {
			for i := worker; i < count; i += *workers {
				r.update(worker, *workers, time.Now())
			}
		})
	})
}

// pace calls write at a total rate per second, until isOver accepts the planned time of a write.
// A late write keeps its planned time, so its latency includes the delay.
func pace(rate float64, workers int, isOver func(time.Time) bool, write func(int, time.Time)) {
	period := time.Duration(float64(workers) / rate * float64(time.Second))
	start := time.Now()
	rig.Parallel(workers, func(worker int) {
		planned := start.Add(time.Duration(rand.Int63n(int64(period))))
		for ; !isOver(planned); planned = planned.Add(period) {
			time.Sleep(time.Until(planned))
			write(worker, planned)
		}
	})
}

// paced makes the writes of 5,000 nodes, which update 500 leases and 100 pods per second. It lasts
// for -seconds, and until during has returned.
func (c cluster) paced(phase string, during func()) {
	const writers = 10
	measureWrites(phase, []*resource{c.leases, c.pods}, func() {
		var isDone atomic.Bool
		start := time.Now()
		isOver := func(planned time.Time) bool {
			return isDone.Load() && planned.Sub(start).Seconds() >= *seconds
		}
		load := func(r *resource, rate float64) {
			pace(rate, writers, isOver, func(i int, at time.Time) { r.update(i, writers, at) })
		}
		together(
			func() { load(c.leases, 500) },
			func() { load(c.pods, 100) },
			func() { during(); isDone.Store(true) },
		)
	})
}
