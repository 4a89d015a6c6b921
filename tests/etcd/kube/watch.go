package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

// A cache lists a prefix and then watches it, as kube-apiserver does for each resource.
type cache struct {
	prefix string
	// After this time, it cancels the watch and lists again; 0 for never.
	relistAfter time.Duration
	// Whether it sends progress_request, as kube-apiserver does for a consistent read from its cache.
	requestsProgress bool
	// No key of the prefix changes before the end. The watch must survive compactions beyond its last event.
	isIdle bool
	// It has received all events up to this revision.
	position maximum
	// It ends at this revision; 0 until the load has ended.
	last maximum
}

func (c *cache) isFinished() bool {
	return c.last.Load() != 0 && c.position.Load() >= c.last.Load()
}

func (c *cache) run(s store, onEvent func(event)) {
	for !c.isFinished() {
		listed := s.list(c.prefix, 100, 0)
		require(listed != 0, "the list of %s was compacted", c.prefix)
		c.position.raise(listed)
		responses := c.watch(s, listed, onEvent)
		s.addCheck("watch", func(m *model) error {
			expected := m.eventsAfter(c.prefix, listed)
			if err := compareEvents(responses, expected); err != nil {
				return fmt.Errorf("%s after revision %d: %w", c.prefix, listed, err)
			}
			wasPlanted, err := checkPlanted(responses, expected)
			if wasPlanted {
				s.note("watch with planted faults", 1)
			}
			return err
		})
	}
}

func (c *cache) watch(s store, listed int64, onEvent func(event)) (responses []clientv3.WatchResponse) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	channel := s.client.Watch(ctx, c.prefix, clientv3.WithPrefix(), clientv3.WithRev(listed+1), clientv3.WithPrevKV(), clientv3.WithProgressNotify())
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	var wanted int64 // the revision for which a consistent read waits
	for began := time.Now(); !c.isFinished() && (c.relistAfter == 0 || time.Since(began) < c.relistAfter); {
		select {
		case response, isOpen := <-channel:
			require(isOpen, "the watch of %s has ended", c.prefix)
			must("watch of "+c.prefix, response.Err())
			responses = append(responses, response)
			for _, e := range response.Events {
				onEvent(eventOf(e))
				c.position.raise(e.Kv.ModRevision)
			}
			s.note("watch event", len(response.Events))
			if response.IsProgressNotify() {
				c.position.raise(response.Header.Revision)
				if !c.requestsProgress {
					s.note("progress_notify", 1)
				}
			}
		case <-ticker.C:
			if !c.requestsProgress {
				continue
			}
			if c.position.Load() >= wanted {
				if wanted != 0 && c.isIdle {
					s.note("progress_request", 1)
				}
				_, wanted = s.get(c.prefix)
			}
			must("progress_request", s.client.RequestProgress(ctx))
		}
	}
	return responses
}

func eventOf(e *clientv3.Event) event {
	return event{e.Type == mvccpb.DELETE, objectOf(e.PrevKv), objectOf(e.Kv)}
}

// compareEvents checks that the responses have the first of the expected events, each once and in order.
func compareEvents(responses []clientv3.WatchResponse, expected []event) error {
	var position int64
	for _, response := range responses {
		for _, e := range response.Events {
			if len(expected) == 0 {
				return fmt.Errorf("event %v; expected none", eventOf(e))
			}
			if eventOf(e) != expected[0] {
				return fmt.Errorf("event %v; expected %v", eventOf(e), expected[0])
			}
			position, expected = e.Kv.ModRevision, expected[1:]
		}
		if len(response.Events) == 0 {
			if response.Header.Revision < position {
				return fmt.Errorf("progress to revision %d after revision %d", response.Header.Revision, position)
			}
			position = response.Header.Revision
		}
		// A response must not split a revision, and progress must not overtake an event.
		if len(expected) > 0 && expected[0].after.mod <= position {
			return fmt.Errorf("the watch has reached revision %d without the event %v", position, expected[0])
		}
	}
	return nil
}

// watchCompacted checks the answer after which kube-apiserver lists again.
func (s store) watchCompacted() {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	compacted := s.compactionDone.Load()
	response := <-s.client.Watch(ctx, pods, clientv3.WithPrefix(), clientv3.WithRev(compacted-1), clientv3.WithPrevKV())
	require(response.Err() == rpctypes.ErrCompacted && response.CompactRevision == compacted,
		"a watch before the compaction to %d: error %v, compact_revision %d", compacted, response.Err(), response.CompactRevision)
	s.note("compacted watch", 1)
}
