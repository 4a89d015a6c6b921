// The server processes. Each node has its own network namespace and its own tmpfs.

package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"../../tools/rig"
	"golang.org/x/sys/unix"
)

type node struct {
	rig.Server
	id    int
	hook  hook
	disk  disk
	links map[int]*link // by the id of the receiver
	admin etcdClient    // for requests that are not part of the light load
}

var nodes []*node
var cluster rig.Cluster

func (n *node) bootIDFile() string { return fmt.Sprint("/run/boot_id", n.id) }

// peers returns the other nodes, beginning with the next id.
func (n *node) peers() []*node {
	var peers []*node
	peers = append(peers, nodes[n.id:]...)
	return append(peers, nodes[:n.id-1]...)
}

// endpoints returns the client addresses of all nodes, beginning with this one.
func endpoints(first *node) []string {
	addrs := []string{first.ClientAddr}
	for _, peer := range first.peers() {
		addrs = append(addrs, peer.ClientAddr)
	}
	return addrs
}

func startCluster(h hook) {
	must(unix.Mount("none", "/run", "tmpfs", 0, ""))
	for id := 1; id <= *nodeCount; id++ {
		n := &node{id: id, hook: h, links: map[int]*link{}}
		n.disk.mount(fmt.Sprint("/run/disk", id))
		n.Server = rig.Server{
			Name:          fmt.Sprint(id),
			DataDir:       n.disk.dir + "/data",
			LogFile:       fmt.Sprintf("%s/node%d.log", *logDir, id),
			ClientAddr:    fmt.Sprintf("10.78.%d.2:2379", id),
			PeerAddr:      fmt.Sprintf("10.77.0.%d:2380", id),
			ProbeAddr:     fmt.Sprintf("10.78.%d.2:2381", id),
			HasOwnSession: true,
		}
		n.shiftClocks(0, 0)
		shell("cat /proc/sys/kernel/random/uuid > %s", n.bootIDFile())
		nodes, cluster = append(nodes, n), append(cluster, &n.Server)
	}
	buildNetwork(h)

	for _, n := range nodes {
		n.start()
	}
	for _, n := range nodes {
		n.admin = dial(n)
		n.awaitReady()
	}
}

func (n *node) command() []string {
	if !isEtcd() {
		command := append([]string{*programs + "/beachd", "--insecure"}, beachdTLSFlags()...)
		return append(command, cluster.BeachdFlags(&n.Server)...)
	}
	scheme := "http"
	if usesTLS() {
		scheme = "https"
	}
	command := append([]string{*etcdProgram}, etcdTLSFlags()...)
	return append(command, cluster.EtcdFlags(&n.Server, scheme, scheme)...)
}

func (n *node) start() {
	// With its own boot id, the node appears to the doctor as a separate machine.
	const withBootID = `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`
	args := []string{"netns", "exec", fmt.Sprint("n", n.id), "sh", "-c", withBootID, n.bootIDFile()}
	if n.hook == clockHook {
		args = append(args, "env", "LD_PRELOAD="+*clockLibrary, "CLOCK_FILE="+n.clockFile())
	}
	must(n.Start(exec.Command("ip", append(args, n.command()...)...), func() {
		if n.hook == diskHook {
			interceptCalls(n.disk.calls(), n.disk.delay)
		}
	}))
}

func (n *node) awaitReady() {
	retry(fmt.Sprint("read from node ", n.id), func() error { return n.admin.get("ready") })
}

func (n *node) hasExited() bool { return n.Signal(unix.Signal(0)) != nil }

func (n *node) freeze(frozen bool) {
	if frozen {
		n.Signal(unix.SIGSTOP)
	} else {
		n.Signal(unix.SIGCONT)
	}
}

// findLeader returns the leader with the highest term.
func findLeader() (leader *node, term uint64) {
	retry("find the leader", func() error {
		for _, n := range nodes {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			status, err := n.admin.Status(ctx, n.ClientAddr)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId && status.RaftTerm > term {
				leader, term = n, status.RaftTerm
			}
		}
		if leader == nil {
			return errors.New("no node leads")
		}
		return nil
	})
	return leader, term
}
