// The mode saturation: the rate of a server with ten times the clients that saturate it.

package main

import (
	"fmt"
	"log"
	"math"
	"sync/atomic"
	"time"

	"../../tools/rig"
)

const (
	overloadFactor = 10
	// The fewest clients that reach this share of the best rate saturate the server.
	saturatedShare = 0.9
)

// A call is one request of one of several clients.
type call func(r *resource, client, clients int) error

func saturation() {
	pods := newResource("pods", *objects, objectBytes)
	fill(*workers, pods)
	settle(afterWrites)

	// The lists are first, because the updates leave each server with a different history.
	pods.overload("lists", 1, 8, func(r *resource, _, _ int) error { return r.list(0) })

	// Each client needs an object of its own.
	pods.overload("update_pods", 16, *objects/overloadFactor, func(r *resource, i, clients int) error {
		r.update(i, clients, time.Now())
		return nil
	})
	report("update_pods", "failed_writes", float64(failedWrites.Load()))
}

// overload doubles the clients from fewest to most to find the saturation, and then exceeds it.
func (r *resource) overload(phase string, fewest, most int, request call) {
	rates, best := map[int]float64{}, 0.0
	for clients := fewest; clients <= most; clients *= 2 {
		rates[clients] = r.rate(clients, *seconds, request)
		best = math.Max(best, rates[clients])
		report(phase, fmt.Sprintf("per_s_with_%d", clients), rates[clients])
	}
	saturating := fewest
	for rates[saturating] < saturatedShare*best {
		saturating *= 2
	}

	// Each request now takes ten times as long, so this step gets more time.
	overloaded := r.rate(overloadFactor*saturating, 2**seconds, request)
	report(phase, "saturating_clients", float64(saturating))
	report(phase, "tenfold_per_s", overloaded)
	report(phase, "tenfold_percent_of_best", 100*overloaded/best)
}

// rate returns the successful requests per second. Each client has its own connection and one
// request in flight. The time ends with the last reply, so a starved client lowers the rate.
func (r *resource) rate(clients int, seconds float64, request call) float64 {
	views := make([]*resource, clients)
	rig.Parallel(clients, func(i int) {
		views[i] = r.through(connect())
		views[i].storeRevision() // This completes the handshake.
	})
	defer rig.Parallel(clients, func(i int) { views[i].client.Close() })
	settle(afterReads)

	var completed, failed atomic.Int64
	start := time.Now()
	rig.Parallel(clients, func(i int) {
		for time.Since(start).Seconds() < seconds {
			if err := request(views[i], i, clients); err == nil {
				completed.Add(1)
			} else if failed.Add(1) == 1 {
				log.Printf("the first failure with %d clients: %v", clients, err)
			}
		}
	})
	return float64(completed.Load()) / time.Since(start).Seconds()
}
