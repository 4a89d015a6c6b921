// The scenarios with a fault under light load.

package main

import (
	"math/rand"
	"sync/atomic"
	"time"

	"../../tools/rig"
)

const (
	// The nodes get at least this long to notice a fault.
	earliestDiagnosis = 5 * time.Second
	// The diagnosis begins this long before the repair, because it may wait for a silent node.
	diagnosisTime = 10 * time.Second
)

type faultFigures struct {
	Spread       groupFigures    `json:"spread"`
	PinnedSick   groupFigures    `json:"pinned_sick"`
	PinnedOthers groupFigures    `json:"pinned_others"`
	OneEndpoint  recoveryFigures `json:"one_endpoint"`

	Began       time.Time     `json:"began"`
	TermChanges uint64        `json:"term_changes"`
	SentAway    int           `json:"sent_away"`
	SickNode    int           `json:"sick_node"`
	SickLeads   bool          `json:"sick_leads"` // after the repair
	SickExited  bool          `json:"sick_exited"`
	SickReadyz  int           `json:"sick_readyz"`
	Doctor      *doctorReport `json:"doctor,omitempty"`
	// The longest delay of a timer in this program shows whether the machine was overloaded.
	HarnessStallMs int64 `json:"harness_stall_ms"`
}

func runFault(f fault, sickRole string) faultFigures {
	var spread, pinnedSick, pinnedOthers group
	var oneEndpoint recovery
	pinned := map[*node]*user{}
	for _, n := range nodes {
		pinned[n] = newPinnedUser(n)
		oneEndpoint = append(oneEndpoint, &pinned[n].puts, &pinned[n].gets)
		spread.users = append(spread.users, newSpreadUser(n, 10), newSpreadUser(n, 5))
	}

	leader, firstTerm := findLeader()
	sick, peer := leader, leader.peers()[0]
	if sickRole == "follower" {
		sick, peer = peer, sick
	}
	pinnedSick.users = []*user{pinned[sick]}
	for _, n := range sick.peers() {
		pinnedOthers.users = append(pinnedOthers.users, pinned[n])
	}

	// A random warm-up varies the time between the last lease renewal and the fault.
	warmUp := time.Duration(3000+rand.Intn(3000)) * ms
	measured := periodFrom(time.Now().Add(warmUp), *seconds)
	figures := faultFigures{Began: measured.start, SickNode: sick.id}
	var tasks rig.Tasks
	var isOver atomic.Bool
	tasks.Start(func() { spread.run(measured, isOver.Load) })
	tasks.Start(func() { pinnedSick.run(measured, isOver.Load) })
	tasks.Start(func() { pinnedOthers.run(measured, isOver.Load) })
	time.Sleep(warmUp)

	sentAwayBefore := countSentAway()
	var repaired time.Time
	tasks.Start(func() {
		i := incident{measured, sick, peer}
		f.inject(i)
		i.awaitEnd()
		repaired = time.Now()
		oneEndpoint.await(repaired, sick)
		isOver.Store(true)
	})
	tasks.Start(func() { figures.HarnessStallMs = longestStall(measured.end).Milliseconds() })

	time.Sleep(earliestDiagnosis)
	if !isBrief[f.name] {
		time.Sleep(time.Until(measured.end) - diagnosisTime)
	}
	tasks.Start(func() { figures.SickReadyz = sick.probeReadiness() })
	figures.Doctor = runDoctor()
	tasks.Wait()

	leader, lastTerm := findLeader()
	figures.Spread = spread.figures(measured, leader)
	figures.PinnedSick = pinnedSick.figures(measured, leader)
	figures.PinnedOthers = pinnedOthers.figures(measured, leader)
	figures.OneEndpoint = oneEndpoint.figures(repaired)
	figures.TermChanges = lastTerm - firstTerm
	figures.SentAway = countSentAway() - sentAwayBefore
	figures.SickLeads = leader == sick
	figures.SickExited = sick.hasExited()
	return figures
}

func longestStall(end time.Time) (longest time.Duration) {
	for time.Now().Before(end) {
		due := time.Now().Add(100 * ms)
		time.Sleep(time.Until(due))
		if stall := time.Since(due); stall > longest {
			longest = stall
		}
	}
	return longest
}
