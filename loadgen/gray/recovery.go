// How clients with one endpoint return after a fault.

package main

import (
	"sync"
	"time"
)

// The load continues at most this long after a fault.
const longestRecovery = 30 * time.Second

// A history holds the outcomes of one client's puts, or of its gets.
type history struct {
	mu         sync.Mutex
	successes  []period
	failures   int
	lastFailed time.Time // when the newest failed request was sent
}

func (h *history) record(request func() error) error {
	sent := time.Now()
	err := request()

	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.successes = append(h.successes, period{sent, time.Now()})
		return nil
	}
	h.failures++
	if sent.After(h.lastFailed) {
		h.lastFailed = sent
	}
	return err
}

// returnTime returns the time from the repair to the first success that no failure follows.
func (h *history) returnTime(repaired time.Time) (took time.Duration, hasReturned bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, request := range h.successes {
		if request.end.After(repaired) && request.start.After(h.lastFailed) {
			return request.end.Sub(repaired), true
		}
	}
	return 0, false
}

// A recovery has the histories of all clients with one endpoint.
type recovery []*history

func (r recovery) returnTime(repaired time.Time) (longest time.Duration, haveReturned bool) {
	for _, h := range r {
		took, hasReturned := h.returnTime(repaired)
		if !hasReturned {
			return 0, false
		}
		if took > longest {
			longest = took
		}
	}
	return longest, true
}

// await returns when all clients have returned, or when they no longer can.
func (r recovery) await(repaired time.Time, sick *node) {
	// The requests from the time of the fault must end first, and a silent watch needs events.
	time.Sleep(time.Until(repaired.Add(requestTimeout)))

	for time.Since(repaired) < longestRecovery && !sick.hasExited() {
		if _, haveReturned := r.returnTime(repaired); haveReturned {
			return
		}
		time.Sleep(100 * ms)
	}
}

type recoveryFigures struct {
	Failed   int    `json:"failed"`              // during the fault and after it
	ReturnMs *int64 `json:"return_ms,omitempty"` // absent if a client has not returned
}

// figures may only be called after all requests have returned.
func (r recovery) figures(repaired time.Time) (figures recoveryFigures) {
	for _, h := range r {
		figures.Failed += h.failures
	}
	if took, haveReturned := r.returnTime(repaired); haveReturned {
		tookMs := took.Milliseconds()
		figures.ReturnMs = &tookMs
	}
	return figures
}
