// The server processes. Each node has its own network namespace and its own tmpfs.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

type node struct {
	id      int
	hook    hook
	disk    disk
	links   map[int]*link // by the id of the receiver
	admin   etcdClient    // for requests that are not part of the light load
	process *os.Process
	exited  chan struct{}
}

var nodes []*node

func (n *node) clientAddr() string { return fmt.Sprintf("10.78.%d.2:2379", n.id) }
func (n *node) httpAddr() string   { return fmt.Sprintf("10.78.%d.2:2381", n.id) }
func (n *node) peerAddr() string   { return fmt.Sprintf("10.77.0.%d:2380", n.id) }
func (n *node) bootIDFile() string { return fmt.Sprint("/run/boot_id", n.id) }
func (n *node) logFile() string    { return fmt.Sprintf("%s/node%d.log", *logDir, n.id) }

// peers returns the other nodes, beginning with the next id.
func (n *node) peers() []*node {
	var peers []*node
	peers = append(peers, nodes[n.id:]...)
	return append(peers, nodes[:n.id-1]...)
}

// endpoints returns the client addresses of all nodes, beginning with this one.
func endpoints(first *node) []string {
	addrs := []string{first.clientAddr()}
	for _, peer := range first.peers() {
		addrs = append(addrs, peer.clientAddr())
	}
	return addrs
}

func startCluster(h hook) {
	must(unix.Mount("none", "/run", "tmpfs", 0, ""))
	for id := 1; id <= *nodeCount; id++ {
		n := &node{id: id, hook: h, links: map[int]*link{}}
		n.disk.mount(fmt.Sprint("/run/disk", id))
		n.shiftClocks(0, 0)
		shell("cat /proc/sys/kernel/random/uuid > %s", n.bootIDFile())
		nodes = append(nodes, n)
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

func initialCluster(scheme string) string {
	var members []string
	for _, n := range nodes {
		members = append(members, fmt.Sprintf("%d=%s%s", n.id, scheme, n.peerAddr()))
	}
	return strings.Join(members, ",")
}

func (n *node) beachdCommand() []string {
	return append([]string{
		*programs + "/beachd", "--node-id", fmt.Sprint(n.id), "--insecure",
		"--listen", n.clientAddr(), "--peer-listen", n.peerAddr(), "--http", n.httpAddr(),
		"--initial-cluster", initialCluster(""),
	}, beachdTLSFlags()...)
}

func (n *node) etcdCommand() []string {
	scheme := "http://"
	if usesTLS() {
		scheme = "https://"
	}
	clientURL, peerURL := scheme+n.clientAddr(), scheme+n.peerAddr()
	return append([]string{
		*etcdProgram, "--name", fmt.Sprint(n.id), "--listen-metrics-urls", "http://" + n.httpAddr(),
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--initial-cluster", initialCluster(scheme),
	}, etcdTLSFlags()...)
}

func (n *node) start() {
	// With its own boot id, the node appears to the doctor as a separate machine.
	const withBootID = `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`
	args := []string{"netns", "exec", fmt.Sprint("n", n.id), "sh", "-c", withBootID, n.bootIDFile()}
	if n.hook == clockHook {
		args = append(args, "env", "LD_PRELOAD="+*clockLibrary, "CLOCK_FILE="+n.clockFile())
	}
	if isEtcd() {
		args = append(args, n.etcdCommand()...)
	} else {
		args = append(args, n.beachdCommand()...)
	}

	output, err := os.OpenFile(n.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	must(err)
	defer output.Close()
	cmd := exec.Command("ip", append(args, "--data-dir", n.disk.dir+"/data")...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}

	started, exited := make(chan error), make(chan struct{})
	go func() {
		// The server inherits the filter of this thread, which no other goroutine may use.
		runtime.LockOSThread()
		if n.hook == diskHook {
			interceptCalls(n.disk.calls(), n.disk.delay)
		}
		started <- cmd.Start()
		cmd.Wait()
		close(exited)
	}()
	must(<-started)
	n.process, n.exited = cmd.Process, exited
}

func (n *node) awaitReady() {
	retry(fmt.Sprint("read from node ", n.id), func() error { return n.admin.get("ready") })
}

func (n *node) stop() {
	n.process.Signal(unix.SIGTERM)
	<-n.exited
}

func (n *node) hasExited() bool { return n.process.Signal(unix.Signal(0)) != nil }

func (n *node) freeze(frozen bool) {
	if frozen {
		n.process.Signal(unix.SIGSTOP)
	} else {
		n.process.Signal(unix.SIGCONT)
	}
}

// findLeader returns the leader with the highest term.
func findLeader() (leader *node, term uint64) {
	retry("find the leader", func() error {
		for _, n := range nodes {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			status, err := n.admin.Status(ctx, n.clientAddr())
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
