// The members of a cluster that restarts, and the connections that they close.
//
// kube.sh owns the processes. It reads "stop NUMBER" or "start NUMBER" from this program's file 3,
// and replies on the standard input with the member's process id.

package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

type member struct {
	number       int
	address      string
	pid          atomic.Value // A string, which is empty while the member restarts.
	stoppedTimes atomic.Int64
	sockets      sync.Map // The set of open *net.TCPConn, without those that a restart has ended.
}

func (m *member) isRestarting() bool { return m.pid.Load() == "" }

type members struct {
	all         []*member
	script      *os.File
	closed      atomic.Int64 // Connections that have ended, but not through a restart.
	peakHeapKiB atomic.Int64 // Of any one member.
}

func newMembers() *members {
	c := &members{script: os.NewFile(3, "the pipe to kube.sh")}
	for i, process := range strings.Fields(*pid) {
		m := &member{number: i + 1, address: endpoints()[i]}
		m.pid.Store(process)
		c.all = append(c.all, m)
		go c.sampleMemory(m)
	}
	return c
}

func (c *members) sampleMemory(m *member) {
	for ; ; time.Sleep(20 * time.Millisecond) {
		process := m.pid.Load().(string)
		if process == "" {
			continue
		}
		heap, err := processNumber(process, "status", "RssAnon")
		if err != nil && m.pid.Load() == process {
			log.Fatalf("member %d: %v", m.number, err)
		}
		raise(&c.peakHeapKiB, int64(heap))
	}
}

func (c *members) request(action string, m *member) (process string) {
	_, err := fmt.Fprintln(c.script, action, m.number)
	must(err)
	_, err = fmt.Scanln(&process)
	must(err)
	return process
}

// stop returns when the process has ended.
func (c *members) stop(m *member) {
	m.pid.Store("")
	c.request("stop", m)
	m.stoppedTimes.Add(1)
}

// start returns when the member is ready.
func (c *members) start(m *member) {
	process := c.request("start", m)

	// A starting member closes gRPC connections, and a busy client may notice that only after the
	// restart. Drop these sockets now, so that c.closed does not count them.
	m.sockets.Range(func(socket, _ any) bool {
		if !isEstablished(socket.(*net.TCPConn)) {
			m.sockets.Delete(socket)
		}
		return true
	})
	m.pid.Store(process)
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
				log.Printf("a connection to member %d ended after %v; it began during a restart: %t",
					m.number, time.Since(dialed), wasRestarting)
			}
		}}, nil
	}
	return rig.Connect([]string{m.address}, *certs, func(config *clientv3.Config) {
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
	status, err := client.Status(ctx, m.address)
	must(err)
	return status.Leader == status.Header.MemberId
}
