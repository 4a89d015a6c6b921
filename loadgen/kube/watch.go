// The watches of kube-apiserver, and the checks of their events.

package main

import (
	"bytes"
	"context"
	"log"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

var eventTimes histogram

// The watches of the API servers end with this context.
var watchContext, endWatches = context.WithCancel(context.Background())

// A watcher checks the events of one watch. Their revisions must rise, so the count at a revision
// shows whether an event was lost.
type watcher struct {
	count    atomic.Int64
	revision atomic.Int64 // The revision of the last event, which count already includes.
	stop     func()       // It returns after the last event of the watch.
}

func (w *watcher) accept(event *clientv3.Event, wantsPrevKV bool) {
	kv := event.Kv
	if last := w.revision.Load(); kv.ModRevision <= last {
		log.Fatalf("%s: revision %d follows %d", kv.Key, kv.ModRevision, last)
	}
	if hasPrevKV := event.PrevKv != nil; hasPrevKV != (wantsPrevKV && event.IsModify()) {
		log.Fatalf("%s: version %d, has prev_kv: %v", kv.Key, kv.Version, hasPrevKV)
	}
	if old := event.PrevKv; old != nil && (!bytes.Equal(old.Key, kv.Key) ||
		old.Version != kv.Version-1 || len(old.Value) != len(kv.Value)) {
		log.Fatalf("%s: version %d follows version %d of %s", kv.Key, kv.Version, old.Version, old.Key)
	}
	w.count.Add(1)
	w.revision.Store(kv.ModRevision)
}

// expect waits for the event of a revision, which must be the last of count events.
func (w *watcher) expect(prefix string, revision, count int64) {
	seen, since := w.count.Load(), time.Now()
	for w.revision.Load() < revision && time.Since(since) < *patience {
		time.Sleep(time.Millisecond)
		if now := w.count.Load(); now != seen {
			seen, since = now, time.Now()
		}
	}
	if w.revision.Load() != revision || w.count.Load() != count {
		log.Fatalf("%s: a watcher has %d events up to revision %d, instead of %d up to %d",
			prefix, w.count.Load(), w.revision.Load(), count, revision)
	}
}

func (r *resource) watch(ctx context.Context, c *clientv3.Client, from int64) clientv3.WatchChan {
	return c.Watch(clientv3.WithRequireLeader(ctx), r.prefix, clientv3.WithPrefix(),
		clientv3.WithRev(from), clientv3.WithPrevKV(), clientv3.WithProgressNotify())
}

// watched adds the watch of each API server to a new resource. Each has its own connection.
func (r *resource) watched() *resource {
	for i := 0; i < *watchers; i++ {
		w := &watcher{}
		r.watchers = append(r.watchers, w)
		w.start(r, r.storeRevision()+1)
	}
	return r
}

func (w *watcher) start(r *resource, from int64) {
	ctx, cancel := context.WithCancel(watchContext)
	client, ended := connect(), make(chan struct{})
	w.stop = func() {
		cancel()
		<-ended
		client.Close()
	}
	responses := r.watch(ctx, client, from)
	go func() {
		w.follow(ctx, responses)
		close(ended)
	}()
}

func (w *watcher) follow(ctx context.Context, responses clientv3.WatchChan) {
	var notified, repeats int64
	for response := range responses {
		if ctx.Err() != nil {
			return
		}
		must(response.Err())
		if response.IsProgressNotify() {
			notified = response.Header.Revision
		}
		for _, event := range response.Events {
			// After a member's stop, Debian's client asks for the notified revision again
			// (docs/etcd.md). If this event is new, the count shows it as lost.
			if event.Kv.ModRevision == notified && repeats < stopCount.Load() {
				repeats++
				continue
			}
			eventTimes.add(ageOf(event.Kv.Value))
			w.accept(event, true)
		}
	}
	if ctx.Err() == nil {
		log.Fatal("a watch has ended")
	}
}

// drain waits until the watchers have the events of all writes. No write may be in flight.
func (r *resource) drain() {
	newest := r.newestRevision()
	for _, w := range r.watchers {
		w.expect(r.prefix, newest, r.written.Load())
	}
}

// backlog returns the number of acknowledged writes that the slowest watcher has not received.
func (r *resource) backlog() (most int64) {
	for _, w := range r.watchers {
		if missing := r.written.Load() - w.count.Load(); missing > most {
			most = missing
		}
	}
	return most
}

// catchUp measures a watch that starts in the past, as after a slow list or a lost connection.
// The resource must have count events from revision first to revision last.
func (r *resource) catchUp(phase string, first, last, count int64) {
	defer settle(afterReads)
	client := connect()
	defer client.Close()
	ctx, cancel := limited()
	defer cancel()
	var w watcher
	cpuBefore, start := serverCPU(), time.Now()
	for response := range r.watch(ctx, client, first) {
		must(response.Err())
		for _, event := range response.Events {
			if w.accept(event, true); event.Kv.ModRevision >= last {
				w.expect(r.prefix, last, count)
				report(phase, "events", float64(count))
				report(phase, "ms", ms(time.Since(start)))
				report(phase, "cpu_ms", ms(serverCPU()-cpuBefore))
				return
			}
		}
	}
	log.Fatalf("%s: only %d of %d events within %v", phase, w.count.Load(), count, *patience)
}
