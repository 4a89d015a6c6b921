//! [`Socket`]: the state of one end of a connection.

use super::Poller;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::net::{Event, TcpCounters};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

/// Linux's shortest time until a lost segment is sent again.
pub const FIRST_RETRY_NS: u64 = 200_000_000;
/// A socket remembers this much of the beginning of its input.
const FIRST_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Connecting,
    Open,
    Failed(ErrorKind),
}

/// A part of the stream that has not arrived yet.
#[derive(Debug)]
pub struct Segment {
    /// The end of the stream has no bytes.
    pub bytes: Vec<u8>,
    /// `None` while it is lost.
    pub arrives_at: Option<Nanos>,
}

#[derive(Debug)]
pub struct Socket {
    pub host: usize,
    /// The loop that gets its events.
    pub region: RegionId,
    pub state: State,
    pub peer_address: SocketAddr,
    /// The other end, after the first part of the handshake.
    pub peer: Option<u64>,
    pub is_dialed: bool,
    pub token: Option<usize>,
    /// The size of each of its two buffers.
    pub capacity: usize,

    pub received: VecDeque<u8>,
    /// The end of the stream follows the received bytes.
    pub has_ended: bool,
    /// The first bytes that its program has read.
    pub first_bytes: Vec<u8>,

    pub segments: VecDeque<Segment>,
    pub segment_bytes: usize,
    /// A write has found no room, so the next room is an edge.
    pub wants_room: bool,
    /// The first segment waits for room at the other end.
    pub is_stalled: bool,
    pub is_shut: bool,
    /// Its program has closed it, and it only sends its last segments.
    pub is_orphan: bool,
    /// When its segments are looked at next.
    pub timer_at: Option<Nanos>,
    pub retry_ns: u64,
    pub counters: TcpCounters,
}

impl Socket {
    pub fn new((host, region): Poller, peer_address: SocketAddr, capacity: usize) -> Self {
        Self {
            host,
            region,
            state: State::Open,
            peer_address,
            peer: None,
            is_dialed: false,
            token: None,
            capacity,
            received: VecDeque::new(),
            has_ended: false,
            first_bytes: Vec::new(),
            segments: VecDeque::new(),
            segment_bytes: 0,
            wants_room: false,
            is_stalled: false,
            is_shut: false,
            is_orphan: false,
            timer_at: None,
            retry_ns: FIRST_RETRY_NS,
            counters: TcpCounters::default(),
        }
    }

    /// The event that reports its present state, if it is registered. As with epoll, each event has
    /// the whole state.
    pub fn event(&self) -> Option<Event> {
        let has_failed = matches!(self.state, State::Failed(_));
        Some(Event {
            token: self.token?,
            is_readable: !self.received.is_empty() || self.has_ended,
            is_writable: has_failed || self.state == State::Open && self.room() > 0,
            is_closed: self.has_ended || has_failed,
            is_urgent: false,
        })
    }

    /// How many more bytes it takes for sending.
    pub const fn room(&self) -> usize {
        self.capacity.saturating_sub(self.segment_bytes)
    }

    /// Copies received bytes, which stay in the socket.
    pub fn peek(&self, to: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() && !self.has_ended {
            return Err(match self.state {
                State::Failed(kind) => kind.into(),
                State::Connecting | State::Open => ErrorKind::WouldBlock.into(),
            });
        }

        let mut copied = 0;
        let (front, back) = self.received.as_slices();
        for part in [front, back] {
            let len = part.len().min(to.len() - copied);
            to[copied..copied + len].copy_from_slice(&part[..len]);
            copied += len;
        }
        Ok(copied)
    }

    pub fn receive(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let len = self.peek(to)?;
        self.received.drain(..len);
        self.first_bytes.extend(&to[..len.min(FIRST_BYTES - self.first_bytes.len())]);
        Ok(len)
    }

    /// Drops the unsent bytes. The received ones stay readable.
    pub fn fail(&mut self, kind: ErrorKind) {
        self.state = State::Failed(kind);
        self.segments.clear();
        self.segment_bytes = 0;
    }
}
