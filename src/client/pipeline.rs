//! Many writes in flight on one connection.
//!
//! ```no_run
//! # use beachdb_base::batch::WriteBatch;
//! # use beachdb_client::Client;
//! # fn batches() -> Vec<WriteBatch> { Vec::new() }
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let mut pipeline = client.pipeline(64);
//! for batch in batches() {
//!     while pipeline.is_full() {
//!         let (ticket, outcome) = pipeline.wait().expect("something is in flight");
//!         println!("{ticket:?} {outcome:?}");
//!     }
//!     pipeline.submit(&batch)?;
//! }
//! while let Some((ticket, outcome)) = pipeline.wait() {
//!     println!("{ticket:?} {outcome:?}");
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! Invariants:
//! - Each submitted write gets exactly one outcome, and none is sent twice: a retry in here would
//!   overtake the later writes. A caller that wants a retry submits the write again, in the order
//!   that matters.
//! - When the connection breaks, every write in flight is [`ClientError::Unknown`], except those
//!   whose bytes were still in the pipeline's own buffer. If the server reports a shutdown or an
//!   idle timeout, each write is refused and not applied.
//! - The window bounds what is in flight, in requests and in bytes; a reply to a write is small, so
//!   a server that stops reading until its replies are taken cannot lock up with a client that only
//!   sends.

use crate::blocking::block_on;
use crate::core::attempt::{Subject, Unanswered, WireError};
use crate::core::deadline::Limits;
use crate::{Client, ClientError, Written};
use beachdb_base::Nanos;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_proto::named_leader;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Request, Response};
use std::collections::{BTreeMap, VecDeque};

/// Bytes in flight above which the pipeline is full.
pub(crate) const WINDOW_BYTES: usize = 8 << 20;
/// The buffer is sent automatically when it has this many bytes.
const FLUSH_BYTES: usize = 64 << 10;

/// Names a submitted write; counts up from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

#[derive(Debug)]
struct InFlight {
    ticket: Ticket,
    bytes: usize,
    deadline: Nanos,
}

/// Sends writes without waiting for each reply. [`Client::pipeline`] creates it. Dropping it with
/// writes in flight closes the connection: their outcomes are lost.
#[derive(Debug)]
pub struct Pipeline<'c> {
    client: &'c mut Client,
    window: usize,
    next: Ticket,
    /// By request id.
    in_flight: BTreeMap<u64, InFlight>,
    /// Ids above this one are still in `buffer`.
    sent_id: u64,
    bytes: usize,
    buffer: Vec<u8>,
    /// The node is not the leader, or is shutting down. The pipeline moves to another node after
    /// the writes in flight are answered.
    leaving: bool,
    done: VecDeque<(Ticket, Result<Written, ClientError>)>,
}

impl<'c> Pipeline<'c> {
    pub(super) fn new(client: &'c mut Client, window: usize) -> Self {
        Self {
            client,
            window: window.clamp(1, MAX_CONNECTION_IN_FLIGHT),
            next: Ticket(0),
            in_flight: BTreeMap::new(),
            sent_id: 0,
            bytes: 0,
            buffer: Vec::new(),
            leaving: false,
            done: VecDeque::new(),
        }
    }

    /// Whether [`Pipeline::wait`] should be called before the next [`Pipeline::submit`], even if
    /// writes are in flight: the connected node does not lead, or is shutting down, and the next
    /// write can then be sent to another node.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let most = if self.leaving { 1 } else { self.window };
        self.in_flight.len() >= most || self.bytes >= WINDOW_BYTES
    }

    /// Writes whose outcome has not been returned by [`Pipeline::wait`].
    #[must_use]
    pub fn len(&self) -> usize {
        self.in_flight.len() + self.done.len()
    }

    /// Whether every outcome has been returned.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Queues a write and returns its ticket. It is sent together with other queued writes, at the
    /// latest by [`Pipeline::wait`] or [`Pipeline::flush`]. Connects again when the connection was
    /// lost and nothing is in flight on it. On an error nothing was queued: this write was not
    /// applied. May be called on a full pipeline; it then goes over the window.
    pub fn submit(&mut self, batch: &WriteBatch) -> Result<Ticket, ClientError> {
        self.submit_until(batch, self.client.core.deadline())
    }

    pub(super) const fn client(&self) -> &Client {
        self.client
    }

    /// As [`Pipeline::submit`], with a deadline of its own.
    pub(super) fn submit_until(
        &mut self,
        batch: &WriteBatch,
        deadline: Nanos,
    ) -> Result<Ticket, ClientError> {
        let batch = BatchRef::parse(batch.as_bytes())?;
        batch.check_user()?;
        if self.in_flight.is_empty() {
            self.leave();
            self.client.core.drop_stale_connection(Subject::Cluster);
            // Request ids begin again with a new connection.
            self.sent_id = 0;
            if let Err(attempt) = block_on(self.client.core.find_writable_node(deadline)) {
                return Err(self.client.core.failure(attempt, Effect::NotApplied));
            }
        }
        let request = Request::Write { opcode: Opcode::Write, batch };
        let flags = self.client.core.flags_of(&request);

        let connection =
            self.client.core.connection.as_mut().expect("writes in flight have a connection");
        let old = self.buffer.len();
        let id = connection
            .wire
            .encode(&mut self.buffer, &request, flags, deadline)
            .map_err(|e| ClientError::NotSent { cause: e.to_string() })?;
        let ticket = self.take_ticket();
        let bytes = self.buffer.len() - old;
        self.bytes += bytes;
        self.in_flight.insert(id, InFlight { ticket, bytes, deadline });
        if self.buffer.len() >= FLUSH_BYTES {
            self.flush();
        }
        Ok(ticket)
    }

    /// The ticket of the next write, even if that write could not be submitted.
    pub(super) fn take_ticket(&mut self) -> Ticket {
        let ticket = self.next;
        self.next = Ticket(ticket.0 + 1);
        ticket
    }

    /// Sends the queued writes. A failure becomes the outcome of all writes in flight.
    pub fn flush(&mut self) {
        if self.buffer.is_empty() {
            return;
        }
        let last_id = self.in_flight.last_key_value().map_or(self.sent_id, |(id, _)| *id);
        // Skip deadlines that have passed, so that overdue writes do not shorten the time of the
        // others.
        let now = self.client.core.now();
        let mut deadlines = self.in_flight.values().map(|entry| entry.deadline);
        let deadline = deadlines.find(|at| *at > now).unwrap_or(now);
        let Some(connection) = self.client.core.connection.as_mut() else {
            return self.break_off(&WireError::Io("the connection is closed".into()));
        };
        let sent = connection.wire.send(&self.buffer, deadline);
        self.buffer.clear();
        match sent {
            Ok(()) => self.sent_id = last_id,
            Err(broken) => {
                // Some of these frames may have been sent. Only the last one is known to be
                // incomplete.
                self.sent_id = last_id.saturating_sub(1);
                self.break_off(&broken);
            }
        }
    }

    /// The outcome of some write, in the order of the replies; `None` when nothing is in flight.
    /// Blocks, at most until the deadline of the oldest write that is not overdue. An overdue write
    /// still gets its reply if that has arrived.
    pub fn wait(&mut self) -> Option<(Ticket, Result<Written, ClientError>)> {
        while self.done.is_empty() {
            let deadline = self.in_flight.first_key_value()?.1.deadline;
            self.flush();
            if self.done.is_empty() {
                self.receive(deadline);
            }
        }
        self.done.pop_front()
    }

    /// Like [`Pipeline::wait`], but it does not block, and uses only the replies that were already
    /// read.
    pub fn try_wait(&mut self) -> Option<(Ticket, Result<Written, ClientError>)> {
        while self.done.is_empty()
            && self.client.core.connection.as_ref().is_some_and(|c| c.wire.has_frame())
        {
            let deadline = self.in_flight.first_key_value()?.1.deadline;
            self.receive(deadline);
        }
        self.done.pop_front()
    }

    fn receive(&mut self, deadline: Nanos) {
        let Some(connection) = self.client.core.connection.as_mut() else {
            return self.break_off(&WireError::Io("the connection is closed".into()));
        };
        let (id, response) = match connection.wire.receive(Limits::at(deadline)) {
            Ok(reply) => reply,
            Err(broken) => return self.break_off(&broken),
        };
        let Some(entry) = self.in_flight.remove(&id) else {
            let cause = format!("received a reply to request {id}, which is not in flight");
            return self.break_off(&WireError::Protocol(cause));
        };
        self.bytes -= entry.bytes;
        let outcome = match response {
            Response::Written { index, first_seq, last_seq } => {
                self.client.core.answered(Subject::Cluster);
                Ok(Written { index, first_seq, last_seq })
            }
            Response::Error(reply) => {
                self.client.core.judge_first_cluster(Some(&reply));
                if !self.leaving {
                    self.leave_after(&reply);
                }
                Err(self.client.core.refused(reply))
            }
            other => {
                let endpoint = self.client.endpoint().to_owned();
                let cause = format!("unexpected reply to WRITE: {other:?}");
                Err(ClientError::Protocol { endpoint, cause, effect: Effect::Unknown })
            }
        };
        self.done.push_back((entry.ticket, outcome));
    }

    /// Gives everything in flight its outcome, in order, and drops the connection.
    fn break_off(&mut self, broken: &WireError) {
        self.client.core.connection = None;
        if !self.leaving && !matches!(broken, WireError::Protocol(_)) {
            self.client.core.route.rotate();
        }
        self.leaving = false;
        self.buffer.clear();
        self.bytes = 0;
        let sent_id = std::mem::take(&mut self.sent_id);
        for (id, entry) in std::mem::take(&mut self.in_flight) {
            let sent_as = (id <= sent_id).then_some(id);
            let attempt =
                Unanswered { cause: broken.clone(), sent_as, was_alone: false }.into_attempt();
            let error = self.client.core.failure(attempt, Effect::Unknown);
            self.done.push_back((entry.ticket, Err(error)));
        }
    }

    /// Decides after a refusal whether the next write is sent to another node.
    fn leave_after(&mut self, reply: &ErrorReply) {
        match reply.code {
            ErrorCode::NotLeader => self.client.core.route.redirected(named_leader(reply)),
            ErrorCode::ShuttingDown => self.client.core.route.shutting_down(),
            _ => return,
        }
        self.leaving = true;
    }

    /// Drops the connection to a node that does not lead, or stops, when nothing is in flight on
    /// it.
    fn leave(&mut self) {
        if self.leaving && self.in_flight.is_empty() {
            self.leaving = false;
            self.client.core.connection = None;
        }
    }
}

impl Drop for Pipeline<'_> {
    fn drop(&mut self) {
        if self.leaving || !self.in_flight.is_empty() {
            self.client.core.connection = None;
        }
    }
}
