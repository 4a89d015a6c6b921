// Delay, loss, and rate limits between nodes.

package main

import (
	"math/rand"
	"os"
	"sync/atomic"
	"time"
)

// A link with a rate limit drops the packets that would wait longer than this.
const maxQueueTime = 200 * ms

// The zero shape is that of a perfect link.
type shape struct {
	delay         time.Duration
	lossPercent   int
	bitsPerSecond int64
}

var cut = shape{lossPercent: 100}

// A link is one direction between two nodes.
type link struct {
	shape     atomic.Pointer[shape]
	inFlight  chan packet
	busyUntil time.Time
}

type packet struct {
	arrival time.Time
	data    []byte
}

func newLink(receiver *os.File) *link {
	l := &link{inFlight: make(chan packet, 8192)}
	l.shape.Store(&shape{})
	go func() {
		for p := range l.inFlight {
			time.Sleep(time.Until(p.arrival))
			receiver.Write(p.data) // An error is a lost packet.
		}
	}()
	return l
}

func (l *link) send(data []byte) {
	s, now := l.shape.Load(), time.Now()
	if rand.Intn(100) < s.lossPercent || l.busyUntil.Sub(now) > maxQueueTime {
		return
	}

	if l.busyUntil.Before(now) {
		l.busyUntil = now
	}
	if s.bitsPerSecond > 0 {
		l.busyUntil = l.busyUntil.Add(time.Duration(int64(len(data)) * 8e9 / s.bitsPerSecond))
	}
	l.inFlight <- packet{l.busyUntil.Add(s.delay), append([]byte(nil), data...)}
}

func (n *node) shapeLinkTo(peer *node, s shape) { n.links[peer.id].shape.Store(&s) }

func (n *node) shapeLinks(incoming, outgoing shape) {
	for _, peer := range n.peers() {
		peer.shapeLinkTo(n, incoming)
		n.shapeLinkTo(peer, outgoing)
	}
}
