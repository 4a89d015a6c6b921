// The faults. scripts/bench/gray_table.py has the targets of each one.

package main

import (
	"context"
	"fmt"
	"time"

	"../../tools/rig"
	"golang.org/x/sys/unix"
)

type fault struct {
	name string
	hook hook
	// inject causes the fault. If the fault can be repaired, inject does so at the incident's end.
	inject func(incident)
}

// An incident is the place and the time of a fault.
type incident struct {
	period
	sick *node
	peer *node // the leader, if the sick node is a follower
}

// These faults treat all nodes alike.
var clusterFaults = []fault{
	{"healthy", noHook, func(incident) {}},
	{"disks-of-all-stutter", diskHook, stutterAllDisks},
	{"rolling-restart", noHook, restartAll},
}

// These faults affect the leader or one follower.
var nodeFaults = []fault{
	{"disk-slow", diskHook, func(i incident) { i.hold(i.sick.disk.syncsAreSlow.Store) }},
	{"disk-syncs-hang", diskHook, func(i incident) { i.hold(i.sick.disk.syncsHang.Store) }},
	{"disk-all-hangs", diskHook, func(i incident) { i.hold(i.sick.disk.allHangs.Store) }},
	{"disk-stutters", diskHook, func(i incident) { i.pulse(3000*ms, 2000*ms, i.sick.disk.syncsHang.Store) }},
	{"nearly-full", noHook, fillDisk(50 << 20)},
	{"full", noHook, fillDisk(0)},

	{"throttled", noHook, func(i incident) { i.pulse(400*ms, 100*ms, i.sick.freeze) }},
	{"frozen", noHook, func(i incident) { i.hold(i.sick.freeze) }},
	{"killed", noHook, func(i incident) { must(i.sick.Signal(unix.SIGKILL)) }},

	{"one-link-cut", linkHook, cutOneLink},
	{"port-blocked", noHook, blockPeerPort},
	{"deaf", linkHook, func(i incident) { i.holdShapes(cut, shape{}) }},
	{"mute", linkHook, func(i incident) { i.holdShapes(shape{}, cut) }},
	{"isolated", linkHook, bothWays(cut)},
	{"blackholed", linkHook, cutPeersAndClients},
	{"loss-5", linkHook, bothWays(shape{lossPercent: 5})},
	{"loss-20", linkHook, bothWays(shape{lossPercent: 20})},
	{"far", linkHook, bothWays(shape{delay: 75 * ms})},
	{"link-400k", linkHook, bothWays(shape{bitsPerSecond: 400e3})},
	{"link-1m", linkHook, bothWays(shape{bitsPerSecond: 1e6})},
	{"link-10m-burst", linkHook, sendBurst},

	{"wall-clock", clockHook, swingWallClock},
	{"boot-clock", clockHook, func(i incident) { i.sick.shiftClocks(0, time.Minute) }},
}

// These faults are single events, whose effects may end long before the incident does.
var isBrief = map[string]bool{"link-10m-burst": true, "boot-clock": true}

func (i incident) awaitEnd() { time.Sleep(time.Until(i.end)) }

func (i incident) hold(set func(bool)) {
	set(true)
	i.awaitEnd()
	set(false)
}

func (i incident) pulse(on, off time.Duration, set func(bool)) {
	for time.Until(i.end) > on {
		set(true)
		time.Sleep(on)
		set(false)
		time.Sleep(off)
	}
}

func (i incident) holdShapes(incoming, outgoing shape) {
	i.sick.shapeLinks(incoming, outgoing)
	i.repairLinksAtEnd()
}

func (i incident) repairLinksAtEnd() {
	i.awaitEnd()
	i.sick.shapeLinks(shape{}, shape{})
}

func bothWays(s shape) func(incident) {
	return func(i incident) { i.holdShapes(s, s) }
}

func fillDisk(free int64) func(incident) {
	return func(i incident) {
		i.sick.disk.fill(free)
		i.awaitEnd()
		must(i.sick.disk.resize(diskBytes))
	}
}

func stutterAllDisks(i incident) {
	i.pulse(4*time.Second, 3*time.Second, func(hang bool) {
		for _, n := range nodes {
			n.disk.syncsHang.Store(hang)
		}
	})
}

func restartAll(i incident) {
	for _, n := range append([]*node{i.sick}, i.sick.peers()...) {
		n.Stop(unix.SIGTERM)
		n.start()
		n.awaitReady()
		time.Sleep(3 * time.Second)
	}
}

func cutOneLink(i incident) {
	i.sick.shapeLinkTo(i.peer, cut)
	i.peer.shapeLinkTo(i.sick, cut)
	i.repairLinksAtEnd()
}

// blockPeerPort drops the packets for the peer port. Outgoing connections still work.
func blockPeerPort(i incident) {
	const rules = "table ip fault { chain in { type filter hook input priority 0; tcp dport 2380 drop; }; }"
	shell("ip netns exec n%d nft '%s'", i.sick.id, rules)
	i.awaitEnd()
	shell("ip netns exec n%d nft delete table ip fault", i.sick.id)
}

func cutPeersAndClients(i incident) {
	shell("ip -n n%d route add blackhole 10.78.%[1]d.1", i.sick.id)
	i.holdShapes(cut, cut)
	shell("ip -n n%d route del blackhole 10.78.%[1]d.1", i.sick.id)
}

// sendBurst writes 12 MiB at once through a node with slow links. These puts are not measured.
func sendBurst(i incident) {
	// One value is enough. Generating it holds the lock of math/rand, which all links need.
	value := randomValue(1 << 20)
	slow := shape{bitsPerSecond: 10e6}
	i.sick.shapeLinks(slow, slow)

	ctx, cancel := context.WithDeadline(context.Background(), i.end)
	defer cancel()
	rig.Parallel(12, func(k int) { i.sick.admin.Put(ctx, fmt.Sprint("large", k), value) })
	i.repairLinksAtEnd()
}

func swingWallClock(i incident) {
	i.sick.shiftClocks(time.Hour, 0)
	time.Sleep(5 * time.Second)
	i.sick.shiftClocks(-time.Hour, 0)
	i.awaitEnd()
	i.sick.shiftClocks(0, 0)
}
