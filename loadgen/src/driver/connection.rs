//! One connection: its slots, each with at most one request in flight, and the bytes that wait on
//! either side.

use super::socket::Socket;
use crate::follow::Course;
use crate::stats::ErrorKind;
use crate::target::{Protocol, Transport};
use crate::workload::{Op, OpKind, Workload};
use beachdb_client::ClientTls;
use mio::net::TcpStream;
use mio::{Interest, Poll, Token};
use std::collections::VecDeque;
use std::io;

/// How long to wait after BUSY if the server did not name a time.
const BUSY_PAUSE_NS: u64 = 1_000_000;

/// Most requests in flight on one connection.
pub const MAX_SLOTS: usize = 1 << 16;

/// A slot for one request in flight.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    /// 0 = free.
    pub(super) id: u64,
    pub(super) start: u64,
    pub(super) sent: u64,
    /// When the operation was first sent; a read-modify-write is sent twice.
    pub(super) begun: u64,
    pub(super) op: Op,
    /// The write of a read-modify-write follows the reply.
    pub(super) write_follows: bool,
}

impl Slot {
    /// The kind of error if there is no reply in time. The outcome of a write is then unknown.
    pub(super) const fn unanswered(&self) -> ErrorKind {
        if matches!(self.op.kind, OpKind::Get | OpKind::Scan) || self.write_follows {
            ErrorKind::Deadline
        } else {
            ErrorKind::Unknown
        }
    }
}

const FREE: Slot = Slot {
    id: 0,
    start: 0,
    sent: 0,
    begun: 0,
    op: Op { kind: OpKind::Put, key: 0, missing: false },
    write_follows: false,
};

/// A connection to a server, with its requests in flight and its buffers.
pub(super) struct Connection<P: Protocol> {
    pub(super) course: Course,
    pub(super) stream: Option<Socket>,
    pub(super) connected: bool,
    /// In this run, it has broken at least once.
    pub(super) has_broken: bool,
    /// In this run, an operation has succeeded on it.
    pub(super) was_served: bool,
    /// Time of the last attempt to open it.
    pub(super) opened: u64,
    pub(super) transport: P::Transport,
    /// How many bytes of the transport's output are sent.
    pub(super) written: usize,
    /// The beginning of a reply whose rest has not arrived.
    pub(super) tail: Vec<u8>,
    pub(super) slots: Vec<Slot>,
    pub(super) free: Vec<u16>,
    /// The connection is in the driver's queue of ready connections.
    pub(super) is_ready: bool,
    /// Slots in the order they were sent, for protocols that answer in order.
    pub(super) order: VecDeque<u16>,
    pub(super) serial: u64,
    /// Sends nothing before this time: after BUSY, or until it is opened again.
    pub(super) paused_until: u64,
    /// The node is not the leader: the address of the leader that it named, and the pause that it
    /// advised, in ms.
    pub(super) leaving: Option<(Option<String>, u32)>,
}

impl<P: Protocol> Connection<P> {
    /// Connection number `i` of the driver.
    pub(super) fn new(course: Course, pipeline: usize, i: usize) -> Self {
        let pipeline = pipeline.clamp(1, MAX_SLOTS);
        Self {
            transport: Transport::open(course.endpoint, false),
            course,
            stream: None,
            connected: false,
            has_broken: false,
            was_served: false,
            opened: 0,
            written: 0,
            tail: Vec::new(),
            slots: vec![FREE; pipeline],
            free: (0..pipeline).rev().map(|i| i as u16).collect(),
            is_ready: false,
            order: VecDeque::new(),
            serial: (i as u64) << 32,
            paused_until: 0,
            leaving: None,
        }
    }

    /// Whether requests may be sent on it now, if a slot is free.
    pub(super) const fn takes_more(&self, now: u64) -> bool {
        self.connected && self.paused_until <= now && self.leaving.is_none()
    }

    /// Continues with a new socket to its endpoint, and queues the protocol's first requests.
    pub(super) fn attach(
        &mut self,
        mut tcp: TcpStream,
        protocol: &P,
        tls: Option<&ClientTls>,
        poll: &Poll,
        i: usize,
    ) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        poll.registry().register(&mut tcp, Token(i), Interest::READABLE | Interest::WRITABLE)?;
        self.stream = Some(Socket::new(tcp, self.course.endpoint, tls)?);

        // The buffered bytes belong to the previous socket.
        self.transport = Transport::open(self.course.endpoint, tls.is_some());
        self.written = 0;
        self.tail.clear();
        protocol.greet(self.course.approach(), &mut self.transport);
        Ok(())
    }

    /// Puts one request into the output buffer. There must be a free slot.
    pub(super) fn send(
        &mut self,
        protocol: &mut P,
        workload: &mut Workload,
        op: Op,
        start: u64,
        now: u64,
    ) {
        let index = self.free.pop().expect("the caller checked that a slot is free");
        let write_follows = op.kind == OpKind::ReadModifyWrite;
        let id =
            self.occupy(index, Slot { id: 0, start, sent: now, begun: now, op, write_follows });
        protocol.encode(&op, id, workload, &mut self.transport);
    }

    /// The second half of a read-modify-write, whose slot was just released. Returns the id of its
    /// request.
    pub(super) fn write_back(
        &mut self,
        protocol: &mut P,
        workload: &mut Workload,
        slot: &Slot,
        now: u64,
    ) -> u64 {
        let index = self.free.pop().expect("its own slot is free");
        let id = self.occupy(index, Slot { sent: now, write_follows: false, ..*slot });
        protocol.encode_write_back(&slot.op, id, workload, &mut self.transport);
        id
    }

    /// Retries the request of `slot`, which was sent on this or another connection. There must be a
    /// free slot.
    pub(super) fn send_again(&mut self, protocol: &mut P, slot: &Slot, now: u64) {
        let index = self.free.pop().expect("the caller checked that a slot is free");
        let id = self.occupy(index, Slot { sent: now, ..*slot });
        protocol.encode_again(slot.id, id, &mut self.transport);
    }

    /// Handles a refused request: the connection may have to pause, or to move to another node.
    pub(super) fn refused(
        &mut self,
        kind: ErrorKind,
        retry_ms: u32,
        leader: Option<String>,
        now: u64,
    ) {
        match kind {
            ErrorKind::Busy => {
                let pause = u64::from(retry_ms) * 1_000_000;
                self.paused_until = now + pause.max(BUSY_PAUSE_NS);
            }
            ErrorKind::NotLeader => {
                self.leaving.get_or_insert((leader, retry_ms));
            }
            _ => {}
        }
    }

    /// Fills a slot and gives its request an id.
    fn occupy(&mut self, index: u16, slot: Slot) -> u64 {
        self.serial += 1;
        let id = self.serial << 16 | u64::from(index);
        self.slots[usize::from(index)] = Slot { id, ..slot };
        if P::IN_ORDER {
            self.order.push_back(index);
        }
        id
    }

    /// Frees the slot that a reply answers.
    pub(super) fn release(&mut self, id: u64) -> Result<Slot, String> {
        let index = match self.order.pop_front() {
            Some(index) => index,
            None => id as u16,
        };
        match self.slots.get_mut(usize::from(index)) {
            Some(slot) if slot.id != 0 && (id == 0 || slot.id == id) => {
                self.free.push(index);
                Ok(std::mem::replace(slot, FREE))
            }
            _ => Err(format!("the server replied to request id {id}, which is not in flight")),
        }
    }

    /// Frees all slots. Returns the requests that were in flight.
    pub(super) fn take_all(&mut self) -> Vec<Slot> {
        let mut taken = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate().filter(|(_, slot)| slot.id != 0) {
            taken.push(std::mem::replace(slot, FREE));
            self.free.push(index as u16);
        }
        self.order.clear();
        taken
    }
}
