// The watchers of a crowd. They count wrong events, so that a run still has all of its figures.

package main

import (
	"context"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

type crowdWatchers struct {
	watched  *resource
	all      []watcher
	repeated atomic.Int64 // Events whose revision does not rise.
	partial  atomic.Int64 // Updates without their previous value.
	canceled atomic.Int64 // Watches that the client library did not resume by itself.
}

// startWatchers connects all clients at once. Each one knows one member, as with kubeadm.
func startWatchers(c *members, watched *resource) *crowdWatchers {
	ws := &crowdWatchers{watched: watched, all: make([]watcher, *crowdSize)}
	revision := watched.storeRevision()
	for i := range ws.all {
		w, m := &ws.all[i], c.all[i%len(c.all)]
		w.revision.Store(revision)
		go func() { ws.follow(w, c.connect(context.Background(), m)) }()
	}
	return ws
}

func (ws *crowdWatchers) follow(w *watcher, client *clientv3.Client) {
	// kube-apiserver also waits a second before it watches again.
	for ; ; time.Sleep(time.Second) {
		for response := range ws.watched.watch(context.Background(), client, w.revision.Load()+1) {
			for _, event := range response.Events {
				if event.Kv.ModRevision <= w.revision.Load() {
					ws.repeated.Add(1)
					continue
				}
				if event.IsModify() && event.PrevKv == nil {
					ws.partial.Add(1)
				}
				w.accept(event, event.PrevKv != nil)
			}
		}
		ws.canceled.Add(1)
	}
}

// await makes a change, and waits up to -patience until each watcher has its event. It returns the
// number of watchers that do not.
func (ws *crowdWatchers) await() (unserved int) {
	start := time.Now()
	ws.watched.put(markerObject, start)
	for i := range ws.all {
		for ws.all[i].revision.Load() < ws.watched.revisions[markerObject] {
			if time.Since(start) > *patience {
				unserved++
				break
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
	return unserved
}

// lost returns the number of events that have not arrived. No write may be in flight.
func (ws *crowdWatchers) lost() (count int64) {
	ws.await()
	for i := range ws.all {
		count += ws.watched.written.Load() - ws.all[i].count.Load()
	}
	return count
}
