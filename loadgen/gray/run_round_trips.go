// The rtt scenarios: healthy nodes that are far apart.

package main

import (
	"fmt"
	"time"

	"../../tools/rig"
)

type roundTripFigures struct {
	// The median latency of each kind of request, divided by the round-trip time.
	RoundTrips         map[string]float64 `json:"round_trips"`
	Failed             int                `json:"failed"`
	FloodPutsPerSecond float64            `json:"flood_puts_per_s"`
}

func runRoundTrips(rtt time.Duration) map[string]roundTripFigures {
	leader, _ := findLeader()
	distant := shape{delay: rtt / 2}
	for _, n := range nodes {
		n.shapeLinks(distant, distant)
	}
	return map[string]roundTripFigures{
		"leader":   measureRoundTrips(leader.admin, rtt),
		"follower": measureRoundTrips(leader.peers()[0].admin, rtt),
	}
}

func measureRoundTrips(c client, rtt time.Duration) roundTripFigures {
	recorders := map[string]*recorder{}
	for _, kind := range []string{"single_put", "single_get", "paced_put", "paced_get", "flood_put"} {
		recorders[kind] = newRecorder(periodFrom(time.Now(), 3600))
	}

	// Single requests find the cluster idle.
	for i := 0; i < 7; i++ {
		time.Sleep(rtt + 7*ms)
		recorders["single_put"].measure(func() error { return c.put("key", randomValue(valueBytes)) })
		time.Sleep(rtt + 7*ms)
		recorders["single_get"].measure(func() error { return c.get("key") })
	}

	// Paced requests overlap, so they are slower if a node has only one round in flight.
	paced := user{client: c, key: "key", perSecond: 100}
	end := time.Now().Add(3 * time.Second)
	paced.send(recorders["paced_put"], recorders["paced_get"], func() bool { return time.Now().After(end) })

	// Many writers fill the replication window.
	flood, began := recorders["flood_put"], time.Now()
	rig.Parallel(256, func(writer int) {
		key, value := fmt.Sprint("key", writer), randomValue(4096)
		for i := 0; i < 40 && time.Since(began) < 6*time.Second; i++ {
			flood.measure(func() error { return c.put(key, value) })
		}
	})

	figures := roundTripFigures{
		RoundTrips:         map[string]float64{},
		FloodPutsPerSecond: float64(len(flood.latenciesMs)) / time.Since(began).Seconds(),
	}
	for kind, r := range recorders {
		requests := r.figures()
		figures.RoundTrips[kind] = requests.P50Ms / 1e3 / rtt.Seconds()
		figures.Failed += requests.Failed
	}
	return figures
}
