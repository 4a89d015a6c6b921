package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"

	"google.golang.org/grpc"
)

// A node is one server process, with the connections to it.
type node struct {
	address, log string
	command      []string
	process      *exec.Cmd
	grpc         *grpc.ClientConn
	http         *http.Client
}

// A cluster is one side of the comparison.
type cluster struct {
	nodes  []*node
	tokens map[string]string // the latest token of each user
}

var portsTried atomic.Int64

// freeAddress stays below the ports of outgoing connections, which could take a port before its
// server does.
func freeAddress() string {
	for {
		address := fmt.Sprint("127.0.0.1:", 20_000+(int64(os.Getpid())*997+portsTried.Add(1))%12_000)
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return address
		}
	}
}

func newCluster(nodes ...*node) *cluster {
	for _, n := range nodes {
		n.start()
	}
	return &cluster{nodes, map[string]string{"forger": "forged.1"}}
}

func startEtcd(directory string) *cluster {
	client, peer := freeAddress(), "http://"+freeAddress()
	return newCluster(&node{address: client, log: directory + ".log", command: []string{
		*etcdPath, "--data-dir=" + directory, "--bcrypt-cost=4", "--auth-token-ttl=86400", "--log-level=error",
		"--listen-client-urls=http://" + client, "--advertise-client-urls=http://" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=default=" + peer,
	}})
}

// startBeachd uses a small memtable, so that requests also read sstables.
func startBeachd(directory string) *cluster {
	var nodes []*node
	var members []string
	for id := 1; id <= 3; id++ {
		client, peer, data := freeAddress(), freeAddress(), fmt.Sprint(directory, id)
		members = append(members, fmt.Sprint(id, "=", peer))
		nodes = append(nodes, &node{address: client, log: data + ".log", command: []string{
			*beachdPath, fmt.Sprint("--node-id=", id), "--data-dir=" + data, "--listen=" + client, "--peer-listen=" + peer,
			"--http=off", "--segment-size=4MiB", "--memtable-size=1MiB",
		}})
	}
	for _, n := range nodes {
		n.command = append(n.command, "--initial-cluster="+strings.Join(members, ","))
	}
	return newCluster(nodes...)
}

func (n *node) start() {
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	check(err)
	defer log.Close()
	n.process = exec.Command(n.command[0], n.command[1:]...)
	n.process.Env = []string{"GOMAXPROCS=1", "GOGC=400"} // etcd then needs less processor time.
	n.process.Stdout, n.process.Stderr = log, log
	n.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(n.process.Start())
	n.connect()
}

func (n *node) stop(signal syscall.Signal) {
	n.grpc.Close()
	n.http.CloseIdleConnections()
	n.process.Process.Signal(signal)
	n.process.Wait()
}

func (c *cluster) stop() {
	for _, n := range c.nodes {
		n.stop(syscall.SIGKILL)
	}
}
