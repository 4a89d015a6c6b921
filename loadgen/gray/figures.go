// Records of requests and events, and the figures that summarize them.

package main

import (
	"sort"
	"sync"
	"time"
)

// A failure is late if its request was sent more than this long after the fault began.
const gracePeriod = 3 * time.Second

type period struct{ start, end time.Time }

func periodFrom(start time.Time, seconds int) period {
	return period{start, start.Add(time.Duration(seconds) * time.Second)}
}

// The percentiles describe the successful requests, and are absent if there are none.
type requestFigures struct {
	Sent       int            `json:"sent"`
	Failed     int            `json:"failed"`
	FailedLate int            `json:"failed_late"`
	Errors     map[string]int `json:"errors,omitempty"`
	P50Ms      float64        `json:"p50_ms,omitempty"`
	P99Ms      float64        `json:"p99_ms,omitempty"`
}

// A recorder measures the requests that are in flight at any time of its period.
type recorder struct {
	period
	mu          sync.Mutex
	counts      requestFigures
	latenciesMs []float64
}

func newRecorder(p period) *recorder {
	return &recorder{period: p, counts: requestFigures{Errors: map[string]int{}}}
}

func (r *recorder) measure(request func() error) {
	sent := time.Now()
	err := request()
	latency := time.Since(sent)
	if sent.Add(latency).Before(r.start) || sent.After(r.end) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.Sent++
	if err == nil {
		r.latenciesMs = append(r.latenciesMs, float64(latency.Microseconds())/1e3)
		return
	}
	r.counts.Failed++
	r.counts.Errors[err.Error()]++
	if sent.Sub(r.start) > gracePeriod {
		r.counts.FailedLate++
	}
}

// figures may only be called after all requests have returned.
func (r *recorder) figures() requestFigures {
	figures := r.counts
	if count := len(r.latenciesMs); count > 0 {
		sort.Float64s(r.latenciesMs)
		figures.P50Ms, figures.P99Ms = r.latenciesMs[count/2], r.latenciesMs[count*99/100]
	}
	return figures
}

// A timeline holds the times of events.
type timeline struct {
	mu     sync.Mutex
	events []time.Time
}

func (t *timeline) mark() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events = append(t.events, time.Now())
}

// longestGap returns the longest time without an event that begins in the period. It may end later.
func (t *timeline) longestGap(p period) (longest time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	previous := p.start
	for _, event := range append(t.events, time.Now()) {
		if event.Before(p.start) || previous.After(p.end) {
			continue
		}
		if gap := event.Sub(previous); gap > longest {
			longest = gap
		}
		previous = event
	}
	return longest
}
