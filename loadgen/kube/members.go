// The members of a cluster that restarts, and the connections that they close.

package main

import (
	"context"
	"log"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

type member struct {
	*process
	stoppedTimes atomic.Int64
	sockets      sync.Map // The set of open *net.TCPConn, without those that a restart has ended.
}

type members struct {
	all         []*member
	closed      atomic.Int64 // Connections that have ended, but not through a restart.
	peakHeapKiB atomic.Int64 // Of any one member.
}

func newMembers() *members {
	c := &members{}
	for _, p := range processes {
		c.all = append(c.all, &member{process: p})
		go c.sampleMemory(p)
	}
	return c
}

func (c *members) sampleMemory(p *process) {
	for ; ; time.Sleep(20 * time.Millisecond) {
		raise(&c.peakHeapKiB, int64(p.number("status", "RssAnon")))
	}
}

// stop returns when the process has ended.
func (c *members) stop(m *member) {
	m.stop(syscall.SIGTERM)
	m.stoppedTimes.Add(1)
}

// start returns when the member is ready.
func (c *members) start(m *member) {
	m.launch()
	m.awaitReady()

	// A starting member closes gRPC connections, and a busy client may notice that only after the
	// restart. Drop these sockets now, so that c.closed does not count them.
	m.sockets.Range(func(socket, _ any) bool {
		if !isEstablished(socket.(*net.TCPConn)) {
			m.sockets.Delete(socket)
		}
		return true
	})
	m.markRunning()
}

func isEstablished(socket *net.TCPConn) bool {
	raw, err := socket.SyscallConn()
	must(err)
	var state uint8
	err = raw.Control(func(file uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(file), unix.IPPROTO_TCP, unix.TCP_INFO)
		must(err)
		state = info.State
	})
	return err == nil && state == unix.BPF_TCP_ESTABLISHED
}

// connect returns a client that knows only this member. Until ctx ends, c.closed counts each of its
// connections that ends, unless a restart has ended it. It does not matter which side closes the
// socket first, because a server can also end a connection with GOAWAY, with a TLS alert, or by
// never finishing the handshake.
func (c *members) connect(ctx context.Context, m *member) *clientv3.Client {
	dial := func(attempt context.Context, address string) (net.Conn, error) {
		stoppedTimes := m.stoppedTimes.Load()
		dialed, wasRestarting := time.Now(), m.isRestarting()
		socket, err := new(net.Dialer).DialContext(attempt, "tcp", address)
		if err != nil {
			return nil, err
		}
		m.sockets.Store(socket, nil)
		return &observedConn{Conn: socket, onClose: func() {
			isRestarting := m.isRestarting()
			if _, counts := m.sockets.LoadAndDelete(socket); !counts || isRestarting {
				return
			}
			// A busy client may notice the end of a process only after the restart.
			if ctx.Err() == nil && m.stoppedTimes.Load() == stoppedTimes {
				c.closed.Add(1)
				log.Printf("a connection to member %s ended after %v; it began during a restart: %t",
					m.Name, time.Since(dialed), wasRestarting)
			}
		}}, nil
	}
	return rig.Connect([]string{m.ClientAddr}, *certs, func(config *clientv3.Config) {
		config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
	})
}

type observedConn struct {
	net.Conn
	once    sync.Once
	onClose func()
}

func (c *observedConn) Close() error {
	c.once.Do(c.onClose)
	return c.Conn.Close()
}

func (m *member) isLeader() bool {
	client := connect()
	defer client.Close()
	ctx, cancel := limited()
	defer cancel()
	status, err := client.Status(ctx, m.ClientAddr)
	must(err)
	return status.Leader == status.Header.MemberId
}
