// The mode crowd: the members restart in turn, under many watchers, large lists, and small puts.

package main

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	"../../tools/rig"
)

const (
	changesPerSecond = 2 // Each watcher receives each change.

	// The objects of the watched resource.
	changingObject, markerObject = 0, 1
)

type crowd struct {
	members  *members
	pods     *resource
	watchers *crowdWatchers

	puts                  *smallPuts
	failedLists           atomic.Int64
	unservedWatchers      int
	termsOfLeaderRestarts uint64

	// Sums over the restarts. All but stopTime count from the launch of the new process.
	stopTime, readyTime, listTime, watchTime, servedTime time.Duration
}

func runCrowd() {
	const phase = "crowd"
	c := &crowd{members: newMembers(), pods: newResource("pods", *objects, objectBytes)}
	fill(*workers, c.pods)
	watched := newResource("services", 2, leaseBytes)

	firstTerm, start := c.term(), time.Now()
	c.watchers = startWatchers(c.members, watched)
	c.unservedWatchers = c.watchers.await()
	connectTime := time.Since(start)

	c.puts = startSmallPuts()
	var isDone atomic.Bool
	isOver := func(time.Time) bool { return isDone.Load() }
	change := func(_ int, planned time.Time) { watched.put(changingObject, planned) }
	together(
		func() { pace(changesPerSecond, 1, isOver, change) },
		func() {
			for _, m := range c.members.all {
				time.Sleep(time.Second)
				c.restart(m)
			}
			isDone.Store(true)
		},
	)
	c.puts.finish()

	report(phase, "lost_events", float64(c.watchers.lost()))
	report(phase, "repeated_events", float64(c.watchers.repeated.Load()))
	report(phase, "missing_prev_kv", float64(c.watchers.partial.Load()))
	report(phase, "closed_connections", float64(c.members.closed.Load()))
	report(phase, "leader_changes", float64(c.term()-firstTerm-c.termsOfLeaderRestarts))
	report(phase, "failed_lists", float64(c.failedLists.Load()))
	report(phase, "unserved_watchers", float64(c.unservedWatchers))
	restarts := float64(len(c.members.all))
	report(phase, "served_ms", ms(c.servedTime)/restarts)
	report(phase, "member_peak_heap_mib", float64(c.members.peakHeapKiB.Load())/1024)

	const details = "details"
	report(details, "first_connect_ms", ms(connectTime))
	report(details, "stop_ms", ms(c.stopTime)/restarts)
	report(details, "ready_ms", ms(c.readyTime)/restarts)
	report(details, "lists_served_ms", ms(c.listTime)/restarts)
	report(details, "watchers_served_ms", ms(c.watchTime)/restarts)
	report(details, "terms_of_leader_restarts", float64(c.termsOfLeaderRestarts))
	report(details, "canceled_watches", float64(c.watchers.canceled.Load()))
	report(details, "failed_writes", float64(failedWrites.Load()))
}

// term returns Raft's term. Unlike the leader's id, it also shows a leader that left and returned.
func (c *crowd) term() uint64 {
	response, err := c.pods.get("/registry/health")
	must(err)
	return response.Header.RaftTerm
}

func (c *crowd) restart(m *member) {
	wasLeader, termBefore := m.isLeader(), c.term()
	signaled := time.Now()
	c.members.stop(m)
	launched := time.Now()
	c.members.start(m)
	c.stopTime += launched.Sub(signaled)
	c.readyTime += time.Since(launched)

	// A ready member has a leader, so the restart explains no later election.
	if wasLeader {
		c.termsOfLeaderRestarts += c.term() - termBefore
	}

	c.puts.setInCrowd(true)
	together(
		func() {
			rig.Parallel(*lists, c.list)
			c.listTime += time.Since(launched)
		},
		func() {
			c.unservedWatchers += c.watchers.await()
			c.watchTime += time.Since(launched)
		},
	)
	c.puts.setInCrowd(false)
	c.servedTime += time.Since(launched)
}

// list reads all pods in one response, on a new connection. All members get an equal share of the
// lists, because the restarted one is hardly ever the leader.
func (c *crowd) list(i int) {
	ctx, cancel := context.WithCancel(context.Background())
	client := c.members.connect(ctx, c.members.all[i%len(c.members.all)])
	defer client.Close()
	defer cancel()
	if err := c.pods.through(client).list(0); err != nil && c.failedLists.Add(1) == 1 {
		log.Printf("the first failed list: %v", err)
	}
}
