package main

import (
	"net/http"
	"os/exec"
	"syscall"

	"../../../tools/rig"
	"google.golang.org/grpc"
)

// A node is one server process, with the connections to it.
type node struct {
	*rig.Server
	program string
	flags   []string
	grpc    *grpc.ClientConn
	http    *http.Client
}

// A cluster is one side of the comparison.
type cluster struct {
	nodes  []*node
	tokens map[string]string // the latest token of each user
}

func startCluster(program, directory string, size int, flags func(rig.Cluster, *rig.Server) []string) *cluster {
	members := rig.NewCluster(size, directory, directory)
	c := &cluster{tokens: map[string]string{"forger": "forged.1"}}
	for _, s := range members {
		n := &node{Server: s, program: program, flags: flags(members, s)}
		n.start()
		c.nodes = append(c.nodes, n)
	}
	return c
}

func startEtcd(directory string) *cluster {
	return startCluster(*etcdPath, directory, 1, func(c rig.Cluster, s *rig.Server) []string {
		return append(c.EtcdFlags(s, "http", "http"), "--bcrypt-cost=4", "--auth-token-ttl=86400", "--log-level=error")
	})
}

// startBeachd uses a small memtable, so that requests also read sstables.
func startBeachd(directory string) *cluster {
	return startCluster(*beachdPath, directory, 3, func(c rig.Cluster, s *rig.Server) []string {
		return append(c.BeachdFlags(s), "--segment-size=4MiB", "--memtable-size=1MiB")
	})
}

func (n *node) start() {
	command := exec.Command(n.program, n.flags...)
	command.Env = []string{"GOMAXPROCS=1", "GOGC=400"} // etcd then needs less processor time.
	check(n.Start(command, nil))
	n.connect()
}

func (n *node) stop(signal syscall.Signal) {
	n.grpc.Close()
	n.http.CloseIdleConnections()
	n.Stop(signal)
}

func (c *cluster) stop() {
	for _, n := range c.nodes {
		n.stop(syscall.SIGKILL)
	}
}
