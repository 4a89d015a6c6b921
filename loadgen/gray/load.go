// The light load that runs during a fault.
//
// Each node has one pinned client, which knows only this node, as with kubeadm. Each node also has
// two spread clients, which know all nodes and open their streams at this one. Every client has a
// watch and a lease. All clients together send 60 puts of 1 KiB and 60 linearizable gets a second.

package main

import (
	"fmt"
	"math/rand"
	"sync/atomic"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
)

const (
	// All pinned clients write this key, so it changes as long as any node accepts writes.
	watchedKey = "watched"
	valueBytes = 1024
	// The puts per second of all pinned clients together, and of all spread clients together.
	pinnedRate, spreadRate = 30.0, 30.0
)

// A user is a client with its key, its watch, and its lease.
type user struct {
	client
	key       string
	perSecond float64
	events    timeline
	lease     clientv3.LeaseID
	gaveUp    atomic.Bool // The library no longer renews the lease.

	puts, gets history
}

func newPinnedUser(n *node) *user {
	u := &user{client: dial(n), key: watchedKey, perSecond: pinnedRate / float64(len(nodes))}
	u.prepare(n, 10)
	return u
}

func newSpreadUser(n *node, ttlSeconds int64) *user {
	u := &user{key: fmt.Sprint("key", n.id, "-", ttlSeconds), perSecond: spreadRate / float64(2*len(nodes))}
	if usesNativeClient() {
		u.client = dialNative(n)
		u.prepare(n, ttlSeconds)
		return u
	}

	// The client learns of the other nodes only after its streams are open.
	c := dial(n)
	u.client = c
	u.prepare(n, ttlSeconds)
	c.SetEndpoints(endpoints(n)...)
	return u
}

func (u *user) prepare(n *node, ttlSeconds int64) {
	retry("create a key", func() error { return u.put(u.key, "new") })
	u.lease = n.admin.grantLease(ttlSeconds)
	u.keepAlive(u.lease, func() { u.gaveUp.Store(true) })
	u.watch(watchedKey, u.events.mark)
}

// send paces puts and gets until the end, and then waits for their replies.
func (u *user) send(puts, gets *recorder, isOver func() bool) {
	var tasks rig.Tasks
	put := func() error { return u.put(u.key, randomValue(valueBytes)) }
	get := func() error { return u.get(u.key) }
	tasks.Start(func() { u.pace(puts, isOver, func() error { return u.puts.record(put) }) })
	tasks.Start(func() { u.pace(gets, isOver, func() error { return u.gets.record(get) }) })
	tasks.Wait()
}

// pace sends requests at random intervals. Only a blocking client waits for each reply.
func (u *user) pace(r *recorder, isOver func() bool, request func() error) {
	var inFlight rig.Tasks
	for !isOver() {
		inFlight.Start(func() { r.measure(request) })
		time.Sleep(time.Duration((0.5 + rand.Float64()) / u.perSecond * float64(time.Second)))
		if u.isBlocking() {
			inFlight.Wait()
		}
	}
	inFlight.Wait()
}

// The users of a group are reported together.
type group struct {
	users      []*user
	puts, gets *recorder
}

type groupFigures struct {
	Put            requestFigures `json:"put"`
	Get            requestFigures `json:"get"`
	Leases         int            `json:"leases"`
	LostLeases     int            `json:"lost_leases"`
	WatchSilenceMs int64          `json:"watch_silence_ms"`
}

func (g *group) run(measured period, isOver func() bool) {
	g.puts, g.gets = newRecorder(measured), newRecorder(measured)
	rig.Parallel(len(g.users), func(i int) { g.users[i].send(g.puts, g.gets, isOver) })
}

func (g *group) figures(measured period, leader *node) groupFigures {
	figures := groupFigures{Put: g.puts.figures(), Get: g.gets.figures(), Leases: len(g.users)}
	for _, u := range g.users {
		if u.gaveUp.Load() || leader.admin.hasExpired(u.lease) {
			figures.LostLeases++
		}
		if silence := u.events.longestGap(measured).Milliseconds(); silence > figures.WatchSilenceMs {
			figures.WatchSilenceMs = silence
		}
	}
	return figures
}
