// The mode compare: one round of all phases on one server.

package main

import (
	"log"
	"math"
	"path"
	"sort"
	"strings"

	"go.etcd.io/etcd/clientv3"
)

// A step is a phase that -phases can select, or one that always runs.
type step struct {
	name       string
	isOptional bool
	run        func(phase string)
}

func compare() {
	all := steps()
	isSelected := selection(all)
	for _, s := range all {
		if !s.isOptional || isSelected[s.name] {
			s.run(s.name)
		}
	}
}

// selection returns the names that -phases matches. Each pattern must match a name.
func selection(all []step) map[string]bool {
	var names []string
	for _, s := range all {
		names = append(names, s.name)
	}
	isSelected := map[string]bool{}
	for _, pattern := range strings.Fields(*phases) {
		isKnown := false
		for _, name := range names {
			if matches, _ := path.Match(pattern, name); matches {
				isSelected[name] = true
				isKnown = true
			}
		}
		if !isKnown {
			log.Fatalf("%s matches none of the phases: %s", pattern, strings.Join(names, " "))
		}
	}
	// The catch-up reads the events of these updates.
	isSelected["update_pods"] = isSelected["update_pods"] || isSelected["watch_catch_up"]
	return isSelected
}

func steps() []step {
	var (
		c        cluster
		created  int64 // The revision after the creates.
		peakHeap float64
	)
	optional := func(name string, run func(string)) step { return step{name, true, run} }
	footprint := func(name string) step {
		return step{name, false, func(string) {
			peakHeap = math.Max(peakHeap, reportFootprint(name))
		}}
	}
	read := func(name string, read func() error) step {
		return optional(name, func(string) { measureRead(name, read) })
	}
	paced := func(name string, during func()) step {
		return optional(name, func(string) { c.paced(name, during) })
	}
	podUpdates := int(*updates * float64(*objects))
	return []step{
		// This phase is first, so that the objects do not hide the memory of the watchers.
		optional("many_watchers", func(phase string) {
			manyWatchers(phase)
			peakHeap = reportFootprint(phase)
			settle(afterWrites)
		}),
		{"create", false, func(string) {
			c = createCluster()
			created = c.pods.storeRevision()
		}},
		footprint("after_create"),
		optional("watch_replay", func(phase string) { c.pods.replayCreates(phase) }),
		optional("update_leases", func(phase string) { c.leases.saturate(phase, 6**nodes) }),
		optional("update_pods", func(phase string) { c.pods.saturate(phase, podUpdates) }),
		paced("paced", func() {}),
		footprint("after_updates"),

		read("count_pods", func() error { return c.pods.count() }),
		read("count_leases", func() error { return c.leases.count() }),
		read("first_page_500", func() error { return c.pods.getAll(clientv3.WithLimit(500)) }),
		read("keys_only", func() error { return c.pods.getAll(clientv3.WithKeysOnly()) }),
		read("list_500", func() error { return c.pods.list(500) }),
		read("list_10000", func() error { return c.pods.list(10000) }),
		read("list_stream", func() error { return c.pods.listStream() }),
		read("list_unpaged_replica_sets", func() error { return c.replicaSets.list(0) }),
		optional("watch_catch_up", func(phase string) {
			count := c.pods.written.Load() - int64(len(c.pods.revisions))
			c.pods.catchUp(phase, created+1, c.pods.newestRevision(), count)
		}),
		paced("paced_with_list", func() { must(c.pods.list(10000)) }),
		footprint("after_reads"),

		optional("paced_with_compact", func(phase string) {
			revision := c.pods.storeRevision()
			c.paced(phase, func() {
				must(c.compact(revision, clientv3.WithCompactPhysical()))
				awaitRewrites()
			})
		}),
		footprint("after_compact"),
		paced("paced_with_defragment", func() { must(c.defragment()) }),
		footprint("after_defragment"),
		read("count_pods_at_end", func() error { return c.pods.count() }),
		{"whole_run", false, func(phase string) {
			report(phase, "peak_heap_mib", math.Max(peakHeap, takePeakHeapMiB()))
		}},
		optional(restartPhase, restartAfterKill),
	}
}

// replayCreates watches the first creates again. Their number has a limit, so the cost should not
// grow with the number of objects. No object may have been updated yet.
func (r *resource) replayCreates(phase string) {
	revisions := append([]int64(nil), r.revisions...)
	sort.Slice(revisions, func(a, b int) bool { return revisions[a] < revisions[b] })
	count := int64(math.Min(7000, float64(len(revisions)/2)))
	r.catchUp(phase, revisions[0], revisions[count-1], count)
}
