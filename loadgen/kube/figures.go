// The output of figures, and the percentiles of latencies.

package main

import (
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"time"
)

// report prints one figure as a line for scripts/bench/kube_table.py.
func report(phase, name string, value float64) {
	fmt.Printf("%s\t%s\t%g\n", phase, name, value)
}

// reportError records that the server could not complete a phase.
func reportError(phase string, err error) {
	fmt.Printf("%s\terror\t%s\n", phase, strings.Join(strings.Fields(err.Error()), " "))
}

func ms(d time.Duration) float64 { return d.Seconds() * 1e3 }
func us(d time.Duration) float64 { return d.Seconds() * 1e6 }

// raise sets peak to value if that is larger.
func raise(peak *atomic.Int64, value int64) {
	for old := peak.Load(); value > old && !peak.CompareAndSwap(old, value); old = peak.Load() {
	}
}

// A histogram collects latencies from many goroutines, with an error of at most 1 %.
type histogram struct {
	counts  [buckets]atomic.Int64 // Bucket i counts latencies from e^(i/100) ns.
	longest atomic.Int64
}

const buckets = 4400 // They cover every time.Duration.

func (h *histogram) add(latency time.Duration) {
	h.counts[int(100*math.Log(math.Max(1, float64(latency))))].Add(1)
	raise(&h.longest, int64(latency))
}

// A summary has the number of latencies, and their percentiles in ms.
type summary struct{ count, p50, p99, max float64 }

// take summarizes the latencies since the previous call.
func (h *histogram) take() summary {
	var upTo [buckets]float64
	var count float64
	for i := range upTo {
		count += float64(h.counts[i].Swap(0))
		upTo[i] = count
	}
	longest := ms(time.Duration(h.longest.Swap(0)))
	percentile := func(share float64) float64 {
		i := 0
		for upTo[i] < share*count {
			i++
		}
		return math.Min(longest, math.Exp(float64(i+1)/100)/1e6)
	}
	return summary{count, percentile(0.5), percentile(0.99), longest}
}

func (s summary) report(phase, name string) {
	if s.count > 0 {
		report(phase, name+"_p50_ms", s.p50)
		report(phase, name+"_p99_ms", s.p99)
		report(phase, name+"_max_ms", s.max)
	}
}
