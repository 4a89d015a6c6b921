// Package rig starts servers and clients for the Go programs that test and measure beachd and etcd.
//
// This file imports only the standard library. scripts/compat/kube-storage.sh compiles it alone,
// because Kubernetes needs a newer version of etcd's packages than client.go does.
package rig

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A Server is one member of a cluster. It can start again after it has exited.
type Server struct {
	Name, DataDir, LogFile string // beachd needs a number as its name.
	ClientAddr, PeerAddr   string
	ProbeAddr              string // It serves the probes without TLS, and may be empty.
	HasOwnSession          bool

	process *os.Process
	exited  chan struct{}
}

// A Cluster lists the initial members.
type Cluster []*Server

// NewCluster plans members with free loopback addresses. Each member's data directory and log file
// begin with these prefixes, and continue with its number.
func NewCluster(size int, dataPrefix, logPrefix string) Cluster {
	var c Cluster
	for id := 1; id <= size; id++ {
		name := fmt.Sprint(id)
		c = append(c, &Server{
			Name: name, DataDir: dataPrefix + name, LogFile: logPrefix + name + ".log",
			ClientAddr: FreeAddress(), PeerAddr: FreeAddress(), ProbeAddr: FreeAddress(),
		})
	}
	return c
}

// Endpoints returns the client addresses.
func (c Cluster) Endpoints() []string {
	var addresses []string
	for _, s := range c {
		addresses = append(addresses, s.ClientAddr)
	}
	return addresses
}

func (c Cluster) peers(prefix string) string {
	var members []string
	for _, s := range c {
		members = append(members, s.Name+"="+prefix+s.PeerAddr)
	}
	return strings.Join(members, ",")
}

// BeachdFlags returns the flags that make beachd the member s.
func (c Cluster) BeachdFlags(s *Server) []string {
	probes := s.ProbeAddr
	if probes == "" {
		probes = "off"
	}
	return []string{
		"--node-id", s.Name, "--data-dir", s.DataDir, "--initial-cluster", c.peers(""),
		"--listen", s.ClientAddr, "--peer-listen", s.PeerAddr, "--http", probes,
	}
}

// EtcdFlags returns the flags that make etcd the member s. A scheme is http or https.
func (c Cluster) EtcdFlags(s *Server, clientScheme, peerScheme string) []string {
	client, peer := clientScheme+"://"+s.ClientAddr, peerScheme+"://"+s.PeerAddr
	flags := []string{
		"--name", s.Name, "--data-dir", s.DataDir, "--initial-cluster", c.peers(peerScheme + "://"),
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
	}
	if s.ProbeAddr != "" {
		flags = append(flags, "--listen-metrics-urls", "http://"+s.ProbeAddr)
	}
	return flags
}

// Start runs the command, and appends its output to the log. The server dies with this program.
// Unless prepare is nil, it runs first on the thread whose state the server inherits.
func (s *Server) Start(command *exec.Cmd, prepare func()) error {
	output, err := os.OpenFile(s.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer output.Close()
	command.Stdout, command.Stderr = output, output
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: s.HasOwnSession, Pdeathsig: syscall.SIGKILL}

	started, exited := make(chan error), make(chan struct{})
	go func() {
		// No other goroutine may use the prepared thread, and its exit would kill the server.
		runtime.LockOSThread()
		if prepare != nil {
			prepare()
		}
		started <- command.Start()
		command.Wait()
		close(exited)
	}()
	err = <-started
	s.process, s.exited = command.Process, exited
	return err
}

// The probes that succeed when a member can serve. Older versions of etcd have no /readyz.
const BeachdProbe, EtcdProbe = "/readyz", "/health"

// AwaitReady waits until the probe succeeds. It fails as soon as the server has exited.
func (s *Server) AwaitReady(probe string, patience time.Duration) error {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for start := time.Now(); time.Since(start) < patience; {
		if response, err := client.Get("http://" + s.ProbeAddr + probe); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-s.exited:
			return fmt.Errorf("member %s has exited; %s", s.Name, s.endOfLog())
		case <-time.After(5 * time.Millisecond):
		}
	}
	return fmt.Errorf("member %s is not ready after %v; %s", s.Name, patience, s.endOfLog())
}

func (s *Server) endOfLog() string {
	const shownLines = 15
	text, err := os.ReadFile(s.LogFile)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(lines) > shownLines {
		lines = lines[len(lines)-shownLines:]
	}
	return filepath.Base(s.LogFile) + " ends with:\n" + strings.Join(lines, "\n")
}

// Pid returns the process id of the last start.
func (s *Server) Pid() int { return s.process.Pid }

// Signal fails if the server has exited.
func (s *Server) Signal(signal syscall.Signal) error { return s.process.Signal(signal) }

// Exited returns a channel that closes when the server exits.
func (s *Server) Exited() <-chan struct{} { return s.exited }

// Stop sends the signal, and waits until the server has exited.
func (s *Server) Stop(signal syscall.Signal) {
	s.Signal(signal)
	<-s.exited
}

var portsTried atomic.Int64

// FreeAddress stays below the ports of outgoing connections, which could take a port before its
// server does.
func FreeAddress() string {
	for {
		address := fmt.Sprint("127.0.0.1:", 20_000+(int64(os.Getpid())*997+portsTried.Add(1))%12_000)
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return address
		}
	}
}
