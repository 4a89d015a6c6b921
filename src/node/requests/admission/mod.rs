//! [`Admission`]: the admission policy. It decides which requests are admitted, which ones wait,
//! and when each one is answered.
//!
//! An overloaded server that accepts every request builds a queue so long that clients give up
//! before their replies arrive. Admission refuses the excess early with `BUSY`, which costs little.
//! An admitted request gets a [`Ticket`]. The request itself waits elsewhere in the node; the
//! *queue* in this module only counts the tickets and their memory.
//!
//! - The queue has limits on requests, bytes, and the expected wait ([`service_rate`]).
//! - A user with many requests is refused before one with few ([`shares`]).
//! - Watches have a separate limit, which users share ([`watch_places`]).
//! - A large read waits until there is memory for its reply ([`reply_memory`]).
//! - Writes slow down while flush and compaction lag
//!   ([`throttle`](crate::requests::writes::throttle)).
//! - A user begins a limited number of sessions per second ([`session_pace`]).
//!
//! `docs/internals/overload.md` describes what a client observes.
//!
//! Invariants:
//! - Every admitted request has one [`Ticket`], is answered at most once, and leaves the queue
//!   exactly once ([`Admission::finish`], [`Admission::forget`]). A write whose deadline passes
//!   after it was proposed is answered before it leaves.
//! - The queue never holds more than the configured requests and bytes. Further requests get `BUSY`
//!   and a time to retry, which follows from the measured service rate. Operator requests and lease
//!   renewals may fill the queue to twice these limits.
//! - *No standing queue*: if a new request would wait for longer than half of its remaining time,
//!   it is refused immediately, because its client would no longer wait for the answer. Gets,
//!   scans, writes, medium reads, and large reads have separate queues. The expected wait is the
//!   longer one of two estimates:
//!   - The length of the queue, divided by the rate at which a long queue was served recently
//!     (Little's law). This estimate keeps the tail latency low under heavy overload.
//!   - The shortest recent response time, as in CoDel (Nichols and Jacobson, 2012). In a burst some
//!     requests wait, and under overload all of them do. A request whose deadline passed counts as
//!     a wait, too.
//!
//!   The measurements fade while nothing is answered, so requests are not refused permanently.
//!   Operator requests are never refused for their expected wait. Their time does not count for
//!   others, because a checkpoint may take minutes. The same holds for renewals, because overload
//!   must not end leases.
//! - No two unanswered requests of a connection have the same id, and none of a closed connection
//!   is answered.
//! - Watches are not in the queue, because they wait for changes and not for the node. They have
//!   limits of their own, and neither their number nor their time affects other requests.

use crate::Action;
use crate::replica::apply::decoded::DecodedTxn;
use crate::requests::admission::fair_queue::{Requester, UserId};
use crate::requests::reads::size::ReadSize;
use crate::{Origin, Outcomes};
use beachdb_base::Nanos;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_base::trace::{Stage, StageStats};
use beachdb_proto as proto;
use beachdb_proto::{Cause, Command, Refusal, Reply, found_bytes};
use beachdb_proto::{ErrorCode, ErrorReply, Opcode};
use std::sync::Arc;

pub mod access;
pub mod fair_queue;
pub mod hello;
mod overload_trace;
pub mod regions;
mod reply_memory;
pub mod service_rate;
pub mod session_pace;
pub mod shares;
mod unanswered;
mod watch_places;

use access::Caller;
use overload_trace::OverloadTrace;
use reply_memory::ReplyMemory;
use service_rate::{RETRY_AFTER_MS_MAX, ServiceRate, WINDOW_NS, Wait};
use session_pace::SessionPace;
use shares::Shares;
use unanswered::Unanswered;
use watch_places::{Holder, Places, WatchPlaces};

/// The longest expected wait with which a request is admitted while `STANDING_QUEUE_REQUESTS` of
/// its kind are queued. If the wait would be longer, or longer than half of the time to the
/// request's deadline, the request is refused with `BUSY` immediately.
const MAX_QUEUE_WAIT_MS: u64 = 1_000;
/// With fewer gets or scans than this in the queue, a long wait is not treated as overload. Its
/// cause may be a long scan or an election.
const STANDING_QUEUE_REQUESTS: usize = 1_024;
/// The same limit for writes: twice what one connection can have in flight, so that one client that
/// imports a file on a slow disk does not block others.
const STANDING_QUEUE_WRITES: usize = 2 * MAX_CONNECTION_IN_FLIGHT;

/// The shortest time between two scans for passed deadlines. A request may expire this much too
/// late, but the scans cost little.
const EXPIRY_SCAN_NS: u64 = 5_000_000;

// The indexes of the queues.
const GET_QUEUE: usize = 0;
const SCAN_QUEUE: usize = 1;
const WRITE_QUEUE: usize = 2;
const MEDIUM_READ_QUEUE: usize = 3;
const LARGE_READ_QUEUE: usize = 4;
/// The number of queues; see [`queue_of`].
const QUEUES: usize = 5;

/// Requests up to this size may use the reserve, so that large requests cannot crowd them out.
const SHORT_REQUEST_BYTES: usize = 1 << 10;
/// The reserve for short requests is the queue's byte limit divided by this number.
const SHORT_FRACTION: usize = 16;

/// One admitted request.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    /// Distinguishes this request from a later one that reuses its request id.
    number: u64,
    pub origin: Origin,
    pub user: UserId,
    pub opcode: Opcode,
    /// The memory that it holds.
    bytes: usize,
    /// The size of a read that has had to wait.
    size: Option<ReadSize>,
    pub deadline: Nanos,
    pub admitted_at: Nanos,
    /// The time that it has spent in each stage so far.
    pub path: Breakdown,
    /// The number of range deletes in a write.
    range_deletes: usize,
    /// A transaction with changes, without the values of its puts.
    pub txn: Option<Arc<DecodedTxn>>,
}

impl Ticket {
    /// The answer to a request whose deadline passed, with what is known about its effect.
    pub fn expired(&self, now: Nanos, effect: proto::Effect) -> Refusal {
        let late_ms = now.since(self.deadline) / 1_000_000;
        let message = match effect {
            proto::Effect::Unknown => {
                "the deadline passed before the write was committed; it may still be applied"
            }
            proto::Effect::Applied => {
                "the transaction was applied, but the deadline passed before its result was read"
            }
            _ => "the deadline passed while the request was queued",
        };
        Refusal::new(ErrorCode::DeadlineExceeded, effect, format!("{message} ({late_ms} ms late)"))
    }

    /// The request as it was admitted.
    pub const fn arrival(&self) -> Arrival {
        let Self { origin, user, opcode, deadline, admitted_at, bytes, .. } = *self;
        Arrival { origin, user, opcode, deadline, received_at: admitted_at, bytes }
    }

    pub const fn caller(&self) -> Caller {
        Caller { conn: self.origin.conn, user: self.user }
    }

    /// Its place in a fair queue.
    pub fn requester(&self) -> Requester {
        (self.user, self.size.unwrap_or_default(), self.origin.conn)
    }

    const fn queue(&self) -> usize {
        queue_of(self.opcode, self.size)
    }

    /// The error for a request that was admitted, but has had no effect.
    pub fn refusal(&self, code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal::new(code, proto::Effect::refused(self.opcode), message)
    }
}

/// The reason for a `BUSY` reply: what the request would have waited for. The message of the reply
/// begins with the name of the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BusyReason {
    /// The queue has reached its limit on requests or bytes.
    Queue,
    /// Too many bytes of writes wait for their commit.
    Commit,
    /// Flush and compaction slow down writes, and this one would wait too long.
    Pace,
    /// Writes are stopped by flush or compaction.
    Stall,
    /// The request must wait for one of these:
    ///
    /// - another checkpoint, check of all files, or change of members;
    /// - a member that this node has not heard from yet;
    /// - the limit on new sessions;
    /// - the sequence number that a stale read names, which is not applied here yet.
    Turn,
    /// Clients have not read their earlier replies yet, so there is no room for the result of a
    /// read.
    Output,
}

impl BusyReason {
    /// All of them, in order.
    pub const ALL: [Self; 6] =
        [Self::Queue, Self::Commit, Self::Pace, Self::Stall, Self::Turn, Self::Output];

    /// Its name in answers and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Commit => "commit",
            Self::Pace => "pace",
            Self::Stall => "stall",
            Self::Turn => "turn",
            Self::Output => "output",
        }
    }
}

/// Refusals with `BUSY`, by `BusyReason`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BusyCounts([u64; BusyReason::ALL.len()]);

impl BusyCounts {
    /// Each reason's name and count.
    pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        BusyReason::ALL.into_iter().map(|reason| (reason.name(), self.0[reason as usize]))
    }
}

impl serde::Serialize for BusyCounts {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.each())
    }
}

/// Counters since start-up, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct RequestCounters {
    /// Requests admitted.
    pub admitted: u64,
    /// Requests answered without an error.
    pub answered_ok: u64,
    /// Requests answered with an error, refusals included.
    pub answered_error: u64,
    /// Refused because a queue was full or writes stalled.
    pub busy: u64,
    /// The same by reason.
    pub busy_by_reason: BusyCounts,
    /// Deadlines passed before admission.
    pub expired_at_admission: u64,
    /// Deadlines passed in the queue, before propose or before the read.
    pub expired_in_queue: u64,
    /// Deadlines passed after propose: the write's effect is unknown to its client.
    pub expired_after_propose: u64,
    /// Refused because the disk is full.
    pub no_space: u64,
    /// Requests whose connection was closed before the reply.
    pub abandoned: u64,
}

/// The present state of the queue, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct QueueStatus {
    /// Requests admitted and not finished.
    pub requests: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Limit on requests.
    pub max_requests: u64,
    /// Limit on bytes.
    pub max_bytes: u64,
    /// Requests that were finished per second, recently.
    pub served_per_s: u64,
    /// What BUSY would advise now, in ms.
    pub retry_after_ms: u32,
}

/// The bytes that an admin command counts as in the queue.
const COMMAND_BYTES: usize = 256;

/// A request that arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub origin: Origin,
    pub user: UserId,
    pub opcode: Opcode,
    pub deadline: Nanos,
    pub received_at: Nanos,
    pub bytes: usize,
}

impl Arrival {
    pub const fn new(conn: u64, user: UserId, command: &Command<'_>) -> Self {
        let Command { id, deadline, received_at, bytes, .. } = *command;
        let origin = Origin { conn, request_id: id };
        Self { origin, user, opcode: command.operation.opcode(), deadline, received_at, bytes }
    }

    /// The arrival of an operator's command, which counts as a small write.
    pub const fn of_command(now: Nanos, origin: Origin, deadline: Nanos) -> Self {
        Self {
            origin,
            user: UserId(0),
            opcode: Opcode::Admin,
            deadline,
            received_at: now,
            bytes: COMMAND_BYTES,
        }
    }

    pub const fn caller(&self) -> Caller {
        Caller { conn: self.origin.conn, user: self.user }
    }

    /// The request's time from its arrival until `now`, by stage.
    fn path(&self, now: Nanos) -> Breakdown {
        let mut path = Breakdown::begun(self.received_at, self.bytes);
        path.until(Stage::Parse, now);
        path
    }
}

/// From this number of waiting writes, lagging watches leave time for them.
const MANY_WRITES: usize = 16;

/// The queue of admitted requests: its limits, its load, and its counters.
#[derive(Debug)]
pub(crate) struct Admission {
    pub overload: OverloadTrace,
    /// Limits how many sessions a user may begin.
    pub session_pace: SessionPace,
    pub reply_memory: ReplyMemory,

    // The limits, and the load that counts against them.
    max_requests: usize,
    max_bytes: usize,
    max_watch_bytes: usize,
    requests: usize,
    bytes: usize,
    shares: Shares,
    watches: WatchPlaces,
    /// Range deletes of the admitted writes that are not finished.
    range_deletes: usize,
    /// Lease grants that are admitted and not finished.
    grants: usize,

    // The requests whose clients wait for a reply.
    next_number: u64,
    unanswered: Unanswered,

    // The measurements from which waits are estimated.
    rate: ServiceRate,
    /// The length and speed of each queue, indexed by [`queue_of`].
    waits: [Wait; QUEUES],

    /// No unanswered request's deadline is before this.
    earliest_deadline: Nanos,
    last_expiry_scan: Nanos,

    pub stages: StageStats,
    pub counters: RequestCounters,
    pub outcomes: Outcomes,
}

impl Admission {
    /// Changes the limits on the bytes of all requests, and of all watches.
    pub fn set_memory(&mut self, memory: &beachdb_base::limits::RequestMemory) {
        self.max_bytes = memory.queued_bytes;
        self.max_watch_bytes = memory.watch_bytes();
        self.shares.set_max_bytes(memory.queued_bytes);
    }

    pub fn new(max_requests: usize, max_bytes: usize) -> Self {
        Self {
            overload: OverloadTrace::default(),
            last_expiry_scan: Nanos::ZERO,
            session_pace: SessionPace::default(),
            reply_memory: ReplyMemory::default(),
            max_requests,
            max_bytes,
            max_watch_bytes: max_bytes / 2,
            requests: 0,
            bytes: 0,
            shares: Shares::new(max_requests, max_bytes),
            watches: WatchPlaces::default(),
            range_deletes: 0,
            grants: 0,
            next_number: 0,
            unanswered: Unanswered::default(),
            rate: ServiceRate::default(),
            waits: std::array::from_fn(|queue| {
                if queue == WRITE_QUEUE {
                    Wait::new(STANDING_QUEUE_WRITES)
                } else {
                    Wait::new(STANDING_QUEUE_REQUESTS)
                }
            }),
            earliest_deadline: Nanos::MAX,
            stages: StageStats::default(),
            counters: RequestCounters::default(),
            outcomes: Outcomes::default(),
        }
    }

    /// Admits a request, or returns its refusal.
    pub fn admit(&mut self, now: Nanos, arrival: &Arrival) -> Result<Ticket, Refusal> {
        self.admit_decoded(now, arrival, arrival.bytes, None)
    }

    /// Admits a request that holds `bytes` of memory in its decoded form. A read needs a `size`
    /// while [`Admission::has_many_large_reads`].
    pub fn admit_decoded(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        bytes: usize,
        size: Option<ReadSize>,
    ) -> Result<Ticket, Refusal> {
        debug_assert_ne!(arrival.opcode, Opcode::Watch);

        // Every step that can refuse the request comes first, so a refusal has nothing to undo.
        self.check_deadline(now, arrival)?;
        let queue = queue_of(arrival.opcode, size);
        self.check_queue(now, arrival, queue, bytes)?;
        let ticket = self.new_ticket(now, arrival, bytes, size)?;

        // Count the request as load until `forget` subtracts it.
        self.requests += 1;
        self.grants += usize::from(arrival.opcode == Opcode::LeaseGrant);
        self.waits[queue].queued += 1;
        self.bytes += bytes;
        self.shares.add(arrival.user, queue, bytes);
        Ok(ticket)
    }

    /// Admits a watch, unless its holder has used up its [share](watch_places).
    pub fn admit_watch(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        is_poll: bool,
    ) -> Result<Ticket, Refusal> {
        self.check_deadline(now, arrival)?;

        let holder = Holder::of(arrival.user, arrival.origin.conn);
        let checked = self.watches.check(holder, arrival.bytes, is_poll, self.max_watches());
        let bytes = checked.map_err(|message| {
            self.busy(proto::Effect::None, BusyReason::Queue, RETRY_AFTER_MS_MAX as u32, message)
        })?;

        let ticket = self.new_ticket(now, arrival, bytes, None)?;
        self.watches.add(holder, bytes);
        Ok(ticket)
    }

    /// Refuses a request whose deadline has already passed.
    fn check_deadline(&mut self, now: Nanos, arrival: &Arrival) -> Result<(), Refusal> {
        if arrival.deadline > now {
            return Ok(());
        }

        self.counters.expired_at_admission += 1;
        let late_ms = now.since(arrival.deadline) / 1_000_000;
        let message =
            format!("the deadline passed before the node accepted the request ({late_ms} ms late)");
        Err(Refusal::new(
            ErrorCode::DeadlineExceeded,
            proto::Effect::refused(arrival.opcode),
            message,
        ))
    }

    /// Registers a request as unanswered, and returns its ticket.
    fn new_ticket(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        bytes: usize,
        size: Option<ReadSize>,
    ) -> Result<Ticket, Refusal> {
        let Arrival { origin, user, opcode, deadline, received_at, .. } = *arrival;
        let refused = proto::Effect::refused(opcode);

        // A client matches replies to requests by id, so it cannot use an id twice at a time.
        let number = self.next_number;
        if !self.unanswered.insert(origin, number) {
            let message =
                format!("request id {} is already in flight on this connection", origin.request_id);
            return Err(Refusal::new(ErrorCode::DuplicateRequestId, refused, message));
        }

        self.next_number += 1;
        self.expects_deadline(deadline);
        self.counters.admitted += 1;
        self.stages.span(Stage::Parse, received_at, now);

        Ok(Ticket {
            number,
            origin,
            user,
            opcode,
            bytes,
            size,
            deadline,
            admitted_at: now,
            path: arrival.path(now),
            range_deletes: 0,
            txn: None,
        })
    }

    /// A read has to wait. Estimates its size, unless that is known, and moves it to the queue of
    /// this size.
    pub fn classify(
        &mut self,
        ticket: &mut Ticket,
        estimate: impl FnOnce() -> ReadSize,
    ) -> ReadSize {
        if let Some(size) = ticket.size {
            return size;
        }

        let size = estimate();
        let from = ticket.queue();
        let to = queue_of(ticket.opcode, Some(size));
        ticket.size = Some(size);

        self.waits[from].queued -= 1;
        self.waits[to].queued += 1;
        self.shares.remove(ticket.user, from, ticket.bytes);
        self.shares.add(ticket.user, to, ticket.bytes);
        size
    }

    /// Whether a new read may be refused because it is not small.
    pub fn has_many_large_reads(&self) -> bool {
        self.waits[MEDIUM_READ_QUEUE].stands() || self.waits[LARGE_READ_QUEUE].stands()
    }

    /// Whether so many writes wait that other work should leave time for them.
    pub const fn has_many_writes(&self) -> bool {
        self.waits[WRITE_QUEUE].queued >= MANY_WRITES
    }

    const fn max_watches(&self) -> Places {
        Places { watches: self.max_requests, bytes: self.max_watch_bytes }
    }

    /// Whether watches use more than half of their limit, in number or in bytes.
    pub const fn has_many_watches(&self) -> bool {
        let total = self.watches.total();
        let limit = self.max_watches();
        total.watches > limit.watches / 2 || total.bytes > limit.bytes / 2
    }

    /// Refuses a request if the queue is full, or if it would wait for too long.
    fn check_queue(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        queue: usize,
        bytes: usize,
    ) -> Result<(), Refusal> {
        let Arrival { origin, user, opcode, deadline, .. } = *arrival;
        let refused = proto::Effect::refused(opcode);

        // 1. Check the fixed limits. They are doubled for a privileged request. A heavy user and a
        //    large request must each leave a reserve for others.
        let factor = if is_privileged(opcode) { 2 } else { 1 };
        let max_bytes = self.part_of(self.max_bytes, user);
        let reserved = if bytes > SHORT_REQUEST_BYTES { max_bytes / SHORT_FRACTION } else { 0 };
        let exceeds_requests = self.requests / factor >= self.part_of(self.max_requests, user);
        let exceeds_bytes = (self.bytes + bytes) / factor > max_bytes - reserved;
        // A request that exceeds the whole limit is admitted if it is alone. On a small node, that
        // is an ordinary size, so it may also pass a few short requests. The size of a frame bounds
        // it.
        let is_alone = self.requests == 0
            || bytes > max_bytes - reserved && self.bytes < reserved.min(bytes / SHORT_FRACTION);
        if exceeds_requests || (exceeds_bytes && !is_alone) {
            let message =
                format!("{} requests with {} bytes are queued", self.requests, self.bytes);
            return Err(self.busy(refused, BusyReason::Queue, 0, message));
        }

        // 2. Estimate the wait in this request's queue, and the wait that its deadline allows.
        let windows = now.since(self.rate.window_start) / WINDOW_NS;
        let (queued_ns, quickest_ns) = self.waits[queue].expected_ns(windows);
        let wait_ns = queued_ns.max(quickest_ns);
        let max_wait_ns = (deadline.since(now) / 2).min(MAX_QUEUE_WAIT_MS * 1_000_000);

        // 3. Refuse the request if the queue is both long and too slow. A user or a connection with
        //    few requests has not caused the overload, and is still admitted.
        let queued = self.waits[queue].queued;
        if self.waits[queue].stands()
            && !is_privileged(opcode)
            && wait_ns > max_wait_ns
            && !self.shares.is_light(user, queue, queued)
            && !self.unanswered.is_light(origin.conn, queued)
        {
            let wait_ms = wait_ns / 1_000_000;
            let message =
                format!("{queued} requests are queued, and the expected wait is {wait_ms} ms");
            // The overall rate says little about a queue that is slower than the others.
            let half_ms = (queued_ns / 2_000_000).min(RETRY_AFTER_MS_MAX) as u32;
            return Err(self.busy(refused, BusyReason::Queue, half_ms, message));
        }
        Ok(())
    }

    /// The grants of leases that are admitted and not finished.
    pub const fn grants(&self) -> usize {
        self.grants
    }

    /// How much of a limit this user may fill.
    pub fn part_of(&self, limit: usize, user: UserId) -> usize {
        self.shares.part_of(limit, user)
    }

    /// Admits a write with this number of range deletes.
    pub fn admit_write(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        range_deletes: usize,
    ) -> Result<Ticket, Refusal> {
        let ticket = self.admit(now, arrival)?;
        self.range_deletes += range_deletes;
        Ok(Ticket { range_deletes, ..ticket })
    }

    /// The `BUSY` reply. Its time to retry follows from the measured service rate, and is at least
    /// `retry_after_ms_min`.
    pub fn busy(
        &mut self,
        effect: proto::Effect,
        reason: BusyReason,
        retry_after_ms_min: u32,
        message: impl std::fmt::Display,
    ) -> Refusal {
        self.counters.busy += 1;
        self.counters.busy_by_reason.0[reason as usize] += 1;

        let message = format!("{}: {message}", reason.name());
        let error = ErrorReply {
            retry_after_ms: self.retry_after_ms().max(retry_after_ms_min),
            ..ErrorReply::new(ErrorCode::Busy, effect, message)
        };
        let cause = if reason == BusyReason::Queue { Some(Cause::QueueFull) } else { None };
        Refusal { error, cause }
    }

    /// Sends an answer to a request that was not admitted, or needs no admission.
    pub fn reply_unadmitted(
        &mut self,
        now: Nanos,
        arrival: &Arrival,
        reply: Reply,
        out: &mut Vec<Action>,
    ) {
        let origin = arrival.origin;
        let opcode = arrival.opcode;
        self.count_reply(opcode, reply.code());
        out.push(Action::Reply { origin, opcode, reply, path: arrival.path(now) });
    }

    /// Answers a request, unless it was answered before or its connection is closed.
    pub fn reply(&mut self, now: Nanos, ticket: &Ticket, reply: Reply, out: &mut Vec<Action>) {
        if !self.unanswered.remove(ticket.origin, ticket.number) {
            return;
        }
        self.count_reply(ticket.opcode, reply.code());
        if let Reply::Done(response) = &reply {
            self.reply_memory.add(ticket.user, ticket.origin.conn, found_bytes(response));
        }

        // Only successes and timeouts measure the queue. Other errors may return without waiting.
        let waited = matches!(reply.code(), None | Some(ErrorCode::DeadlineExceeded));
        if waited && !is_privileged(ticket.opcode) && ticket.opcode != Opcode::Watch {
            self.waits[ticket.queue()].answered(now, now.since(ticket.admitted_at));
        }

        let mut path = ticket.path;
        // Time without a stage of its own was spent waiting in the queue.
        path.until(Stage::Queue, now);
        self.stages.record(Stage::Total, path.total());

        let origin = ticket.origin;
        let opcode = ticket.opcode;
        out.push(Action::Reply { origin, opcode, reply, path });
    }

    /// Removes a request from the queue when its work is done, and counts it as served.
    pub fn finish(&mut self, ticket: &Ticket) {
        self.forget(ticket);
        if ticket.opcode != Opcode::Watch {
            self.rate.served(ticket.bytes);
            self.waits[ticket.queue()].finished += 1;
        }
    }

    /// Like [`Admission::finish`], for a request that cost almost nothing because its client no
    /// longer waited. It does not count towards the service rate.
    pub fn forget(&mut self, ticket: &Ticket) {
        if ticket.opcode == Opcode::Watch {
            return self.watches.remove(Holder::of(ticket.user, ticket.origin.conn), ticket.bytes);
        }

        debug_assert!(self.requests > 0 && self.bytes >= ticket.bytes, "a ticket leaves only once");
        self.requests -= 1;
        self.grants -= usize::from(ticket.opcode == Opcode::LeaseGrant);
        self.bytes -= ticket.bytes;
        self.shares.remove(ticket.user, ticket.queue(), ticket.bytes);
        self.range_deletes -= ticket.range_deletes;
        self.waits[ticket.queue()].queued -= 1;
    }

    /// Answers a request, and removes it from the queue.
    pub fn end(&mut self, now: Nanos, ticket: &Ticket, reply: Reply, out: &mut Vec<Action>) {
        self.reply(now, ticket, reply, out);
        self.finish(ticket);
    }

    /// Watches without an answer, and their memory.
    #[cfg(test)]
    pub const fn watches(&self) -> (usize, usize) {
        (self.watches.total().watches, self.watches.total().bytes)
    }

    /// Range deletes of the admitted writes that are not finished.
    pub const fn range_deletes(&self) -> usize {
        self.range_deletes
    }

    /// Whether a client waits for the reply.
    pub fn is_open(&self, ticket: &Ticket) -> bool {
        self.unanswered.contains(ticket.origin, ticket.number)
    }

    /// Whether a client waits for any reply.
    pub fn anybody_waits(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// The number of requests and watches that were admitted since the start.
    pub const fn admitted(&self) -> u64 {
        self.next_number
    }

    /// A connection is gone; its requests need no answer.
    pub fn connection_closed(&mut self, conn: u64) {
        self.counters.abandoned += self.unanswered.remove_connection(conn) as u64;
    }

    fn count_reply(&mut self, opcode: Opcode, refused: Option<ErrorCode>) {
        self.outcomes.count(opcode, refused);
        match refused {
            Some(_) => self.counters.answered_error += 1,
            None => self.counters.answered_ok += 1,
        }
    }

    /// A reply that was counted as a success was not sent: its client received `BUSY`.
    pub fn read_refused(&mut self, opcode: Opcode) {
        self.outcomes.became_busy(opcode);
        self.counters.answered_ok -= 1;
        self.counters.answered_error += 1;
        self.counters.busy += 1;
        self.counters.busy_by_reason.0[BusyReason::Output as usize] += 1;
    }

    /// No unanswered request's deadline is before this.
    pub fn earliest_deadline(&self) -> Nanos {
        self.earliest_deadline
    }

    /// Records the deadline of an unanswered request, so that the expiry scan runs in time.
    pub fn expects_deadline(&mut self, deadline: Nanos) {
        self.earliest_deadline = self.earliest_deadline.min(deadline);
    }

    /// When the unanswered requests are next checked for passed deadlines.
    pub fn next_expiry_scan(&self) -> Nanos {
        self.earliest_deadline.max(self.last_expiry_scan.plus(EXPIRY_SCAN_NS))
    }

    /// All unanswered requests were checked, and `earliest` is the first deadline that remains.
    pub const fn expiry_scanned(&mut self, now: Nanos, earliest: Nanos) {
        self.last_expiry_scan = now;
        self.earliest_deadline = earliest;
    }

    /// Measures the service rate; called every turn.
    pub fn turn(&mut self, now: Nanos) {
        for wait in &mut self.waits {
            wait.end_group();
        }

        // The estimates change only at the end of a measurement window.
        if let Some(window_ns) = self.rate.turn(now, self.requests > 0) {
            for wait in &mut self.waits {
                wait.turn(now, window_ns);
            }
        }
    }

    /// The time in which half of the queue will have been served, at the recent rate.
    pub fn retry_after_ms(&self) -> u32 {
        self.rate.retry_after_ms(self.requests, self.bytes)
    }

    pub fn queue(&self) -> QueueStatus {
        QueueStatus {
            requests: self.requests as u64,
            bytes: self.bytes as u64,
            max_requests: self.max_requests as u64,
            max_bytes: self.max_bytes as u64,
            served_per_s: self.rate.requests_per_s,
            retry_after_ms: self.retry_after_ms(),
        }
    }
}

/// Whether a request may exceed the limits. An operator may have to relieve the overload, and a
/// lease expires if its renewal is refused.
const fn is_privileged(opcode: Opcode) -> bool {
    matches!(opcode, Opcode::Admin | Opcode::LeaseRenew)
}

/// The queue in which a request waits. Gets are served before scans, writes wait for the log, and
/// small reads pass larger ones.
const fn queue_of(opcode: Opcode, size: Option<ReadSize>) -> usize {
    match (size, opcode) {
        (Some(ReadSize::Large), _) => LARGE_READ_QUEUE,
        (Some(ReadSize::Lookup | ReadSize::Medium), _) => MEDIUM_READ_QUEUE,
        (_, Opcode::Scan) => SCAN_QUEUE,
        _ if opcode.is_write() => WRITE_QUEUE,
        _ => GET_QUEUE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrival(conn: u64, request_id: u64) -> Arrival {
        Arrival {
            origin: Origin { conn, request_id },
            user: UserId::default(),
            opcode: Opcode::Put,
            deadline: Nanos(1_000),
            received_at: Nanos(0),
            bytes: 10,
        }
    }

    const MS: u64 = 1_000_000;

    const fn at(ms: u64) -> Nanos {
        Nanos(ms * MS)
    }

    const PONG: Reply = Reply::Done(proto::Response::Pong);

    fn code(Refusal { error, .. }: Refusal) -> (ErrorCode, u32) {
        (error.code, error.retry_after_ms)
    }

    #[test]
    fn pitfall_52_a_request_id_in_flight_is_refused_until_it_is_answered() {
        let mut admission = Admission::new(10, 1_000);
        let mut out = Vec::new();
        let first = admission.admit(Nanos(1), &arrival(1, 7)).unwrap();
        admission.admit(Nanos(1), &arrival(2, 7)).unwrap();
        let refused = admission.admit(Nanos(1), &arrival(1, 7)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::DuplicateRequestId);
        admission.reply(Nanos(2), &first, PONG, &mut out);
        let again = admission.admit(Nanos(2), &arrival(1, 7)).unwrap();
        admission.reply(Nanos(3), &first, PONG, &mut out);
        assert_eq!(out.len(), 1, "the first is answered once and never in the name of the second");
        admission.reply(Nanos(3), &again, PONG, &mut out);
        assert_eq!(out.len(), 2);
    }

    #[test]
    fn what_is_refused_at_the_door_waited_there_since_it_came() {
        let mut admission = Admission::new(10, 1_000);
        let mut out = Vec::new();
        let late = arrival(1, 7);
        let refused = admission.admit(Nanos(3_000), &late).unwrap_err();
        admission.reply_unadmitted(Nanos(3_000), &late, refused.into(), &mut out);
        let Action::Reply { path, .. } = &out[0] else { panic!("{out:?}") };
        assert_eq!((path.of(Stage::Parse), path.total(), path.request_bytes()), (3_000, 3_000, 10));
    }

    #[test]
    fn the_queue_is_bounded_in_requests_and_bytes_until_they_finish() {
        let mut admission = Admission::new(3, 25);
        let first = admission.admit(Nanos(1), &arrival(1, 1)).unwrap();
        admission.admit(Nanos(1), &arrival(1, 2)).unwrap();
        assert_eq!(
            code(admission.admit(Nanos(1), &arrival(1, 3)).unwrap_err()).0,
            ErrorCode::Busy,
            "bytes"
        );
        admission.finish(&first);
        admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 3) }).unwrap();
        admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 4) }).unwrap();
        let refused =
            admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 5) }).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy, "requests");
        assert_eq!(admission.counters.busy, 2);
    }

    /// The queue keeps room for admin requests and renewals after clients have filled it, and that
    /// room is limited too.
    #[test]
    fn an_operator_is_let_in_when_the_queue_is_full() {
        let limits = [(2, 1_000), (1_000, 20)];
        let cases =
            [Opcode::Admin, Opcode::LeaseRenew].map(|opcode| limits.map(|limit| (opcode, limit)));
        for (privileged, (max_requests, max_bytes)) in cases.into_iter().flatten() {
            let mut admission = Admission::new(max_requests, max_bytes);
            let mut fill = |opcode: Opcode| {
                let ask = |id| Arrival { opcode, ..arrival(opcode as u64, id) };
                let admitted = (0..2).all(|id| admission.admit(Nanos(1), &ask(id)).is_ok());
                let refused = admission.admit(Nanos(1), &ask(2)).unwrap_err();
                (admitted, code(refused).0)
            };
            assert_eq!(fill(Opcode::Put), (true, ErrorCode::Busy));
            assert_eq!(fill(privileged), (true, ErrorCode::Busy), "there is an end to it");
        }
    }

    #[test]
    fn a_closed_connections_requests_are_not_answered() {
        let mut admission = Admission::new(10, 1_000);
        let mut out = Vec::new();
        let mine = admission.admit(Nanos(1), &arrival(1, 1)).unwrap();
        let other = admission.admit(Nanos(1), &arrival(2, 1)).unwrap();
        admission.connection_closed(1);
        admission.reply(Nanos(1), &mine, PONG, &mut out);
        admission.reply(Nanos(1), &other, PONG, &mut out);
        assert_eq!(out.len(), 1);
        assert_eq!(admission.counters.abandoned, 1);
    }

    #[test]
    fn what_nobody_waited_for_says_nothing_of_how_fast_others_are_served() {
        let get = |id: u64| Arrival { opcode: Opcode::Get, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = Admission::new(100_000, 1 << 30);
        let tickets: Vec<_> =
            (0..5_000).map(|id| admission.admit(at(100), &get(id)).unwrap()).collect();
        admission.turn(at(100));
        tickets[..50].iter().for_each(|ticket| admission.finish(ticket));
        admission.turn(at(150));
        tickets[50..100].iter().for_each(|ticket| admission.finish(ticket));
        tickets[100..2_100].iter().for_each(|ticket| admission.forget(ticket));
        admission.turn(at(200));
        // 2,900 are left, at 1 ms each.
        let refused = admission.admit(at(200), &get(5_000)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy);
    }

    #[test]
    fn what_a_standing_queue_cannot_serve_in_time_is_refused_before_anybody_has_waited_for_long() {
        let get = |id: u64| Arrival { opcode: Opcode::Get, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = Admission::new(100_000, 1 << 30);
        let tickets: Vec<_> =
            (0..3_000).map(|id| admission.admit(at(100), &get(id)).unwrap()).collect();
        admission.turn(at(100));
        // 100 in 100 ms: the last ones have to wait for almost three seconds.
        tickets[..50].iter().for_each(|ticket| admission.finish(ticket));
        admission.turn(at(150));
        tickets[50..100].iter().for_each(|ticket| admission.finish(ticket));
        admission.admit(at(199), &get(5_000)).expect("nothing is known yet");
        admission.turn(at(200));
        let refused = admission.admit(at(200), &get(5_001)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy);
        let write = Arrival { opcode: Opcode::Put, ..get(5_002) };
        admission.admit(at(200), &write).expect("writes have a queue of their own");
        // 1,900 more: a second is enough for the rest.
        tickets[100..2_100].iter().for_each(|ticket| admission.finish(ticket));
        admission.admit(at(201), &get(5_003)).expect("they will be served in time");
        // In the next window the queue is short, so the served requests do not show the capacity.
        admission.turn(at(300));
        admission.admit(at(300), &get(5_004)).unwrap();
    }

    #[test]
    fn what_would_wait_too_long_in_a_standing_queue_is_refused_at_once() {
        let get = |id: u64, ms: u64, patience_ms: u64| Arrival {
            opcode: Opcode::Get,
            deadline: at(ms + patience_ms),
            ..arrival(1, id)
        };
        let mut admission = Admission::new(100_000, 1 << 30);
        let mut out = Vec::new();
        let queued = STANDING_QUEUE_REQUESTS as u64;
        let tickets: Vec<_> =
            (0..=queued).map(|id| admission.admit(at(0), &get(id, 0, 9_000)).unwrap()).collect();
        // One is slow, one is quick: a burst.
        for (ticket, ms) in [(&tickets[0], 2_000), (&tickets[1], 2_001)] {
            admission.reply(at(ms), ticket, PONG, &mut out);
        }
        let quick = admission.admit(at(2_001), &get(7_000, 2_001, 9_000)).unwrap();
        admission.reply(at(2_002), &quick, PONG, &mut out);
        admission.turn(at(2_100));
        let burst = admission.admit(at(2_100), &get(7_001, 2_100, 9_000)).unwrap();
        // All are slow: overload.
        admission.reply(at(2_900), &burst, PONG, &mut out);
        admission.turn(at(2_900));
        let impatient = admission.admit(at(2_900), &get(7_002, 2_900, 1_500)).unwrap_err();
        assert_eq!(code(impatient).0, ErrorCode::Busy, "it might be too late");
        admission.admit(at(2_900), &get(7_003, 2_900, 1_700)).unwrap();
        let operator = Arrival { opcode: Opcode::Admin, ..get(7_008, 2_900, 700) };
        admission.admit(at(2_900), &operator).expect("an operator is let in");
        // Requests that expired count as waits, too.
        let late = tickets[2].expired(at(3_000), proto::Effect::NotApplied);
        admission.reply(at(3_000), &tickets[2], late.into(), &mut out);
        admission.turn(at(3_000));
        let refused = admission.admit(at(3_000), &get(7_004, 3_000, 9_000)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy, "longer than anybody should wait");
        // Nothing is admitted, so nothing is measured, and the old measurement fades.
        let mut forgets = admission.waits;
        (0..3).for_each(|_| forgets[0].turn(at(3_000), WINDOW_NS));
        assert!(forgets[0].quickest_ns < 500 * MS, "{forgets:?}");
        let write = Arrival { opcode: Opcode::Put, ..get(7_005, 3_000, 9_000) };
        admission.admit(at(3_000), &write).expect("writes wait for something else");
        // The slow requests have left, so nothing is refused, whatever was measured.
        for ticket in &tickets {
            admission.finish(ticket);
        }
        admission.admit(at(3_001), &get(7_006, 3_001, 900)).unwrap();
        let counts: Vec<_> = admission.counters.busy_by_reason.each().collect();
        assert_eq!((counts[0], admission.counters.busy), (("queue", 2), 2));
    }

    /// Gets and scans have separate queues, each with its own rate and its own wait.
    #[test]
    fn gets_do_not_wait_behind_scans_nor_do_scans_go_as_fast_as_gets() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = Admission::new(100_000, 1 << 30);
        let scans: Vec<_> = (0..3_000)
            .map(|id| admission.admit(at(100), &ask(Opcode::Scan, id)).unwrap())
            .collect();
        admission.turn(at(100));
        scans[..100].iter().for_each(|scan| admission.finish(scan));
        admission.turn(at(200));
        admission.admit(at(200), &ask(Opcode::Get, 3_000)).expect("it does not wait for scans");
        for id in 4_000..13_000 {
            let get = admission.admit(at(250), &ask(Opcode::Get, id)).unwrap();
            admission.finish(&get);
        }
        scans[100..150].iter().for_each(|scan| admission.finish(scan));
        admission.turn(at(250));
        scans[150..200].iter().for_each(|scan| admission.finish(scan));
        admission.turn(at(300));
        let refused = admission.admit(at(300), &ask(Opcode::Scan, 3_001)).unwrap_err();
        assert_eq!(code(refused), (ErrorCode::Busy, 1_400), "2,800 scans, one each ms");
    }

    /// A long scan page does not count as a queue, so the next page is admitted even if many writes
    /// are queued.
    #[test]
    fn a_scan_that_takes_long_by_itself_does_not_keep_the_next_one_out() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = Admission::new(100_000, 1 << 30);
        for id in 0..=STANDING_QUEUE_WRITES as u64 {
            admission.admit(at(0), &ask(Opcode::Put, id)).unwrap();
        }
        let page = admission.admit(at(0), &ask(Opcode::Scan, 5_000)).unwrap();
        admission.reply(at(1_500), &page, PONG, &mut Vec::new());
        admission.finish(&page);
        admission.turn(at(1_500));
        admission.admit(at(1_500), &ask(Opcode::Scan, 5_001)).expect("no scan waits");
    }

    /// A slow request stops counting after one second, even if the loop has slept since.
    #[test]
    fn what_was_slow_is_forgotten_while_nothing_happens() {
        let get = |id| Arrival { opcode: Opcode::Get, deadline: at(60_000), ..arrival(1, id) };
        // The request ends the window in which it is answered, or the loop sleeps in the middle of
        // that window.
        for window_begins in [0, 7_950] {
            let mut admission = Admission::new(100_000, 1 << 30);
            let slow = admission.admit(at(0), &get(0)).unwrap();
            admission.turn(at(window_begins));
            admission.reply(at(8_000), &slow, PONG, &mut Vec::new());
            admission.finish(&slow);
            admission.turn(at(8_000));
            for id in 0..=STANDING_QUEUE_REQUESTS as u64 {
                admission.admit(at(9_000), &get(id)).expect("that was a second ago");
            }
            admission.turn(at(9_000));
            admission.admit(at(9_000), &get(5_000)).expect("nor is it remembered by the turn");
        }
    }

    fn patient_put(id: u64) -> Arrival {
        Arrival { deadline: at(60_000), ..arrival(1, id) }
    }

    /// This many requests are queued when a window begins, at 100 ms.
    fn with_4000_puts() -> (Admission, Vec<Ticket>) {
        let mut admission = Admission::new(100_000, 1 << 30);
        let admit = |id| admission.admit(at(100), &patient_put(id)).unwrap();
        let puts = (0..4_000).map(admit).collect();
        admission.turn(at(100));
        (admission, puts)
    }

    /// One slow sync does not set the rate that the queue expects, because the next sync may be
    /// fast.
    #[test]
    fn one_slow_sync_is_not_taken_for_the_rate_of_the_disk() {
        let (mut admission, puts) = with_4000_puts();
        // Two groups, so that the number of groups does not decide the result.
        puts[..750].iter().for_each(|put| admission.finish(put));
        admission.turn(at(150));
        puts[750..1_500].iter().for_each(|put| admission.finish(put));
        admission.turn(at(2_100));
        admission.admit(at(2_100), &patient_put(4_000)).expect("the next sync may be quick");
    }

    /// A small log group does not set the rate that the queue expects, because the next sync may
    /// take all waiting puts.
    #[test]
    fn a_small_log_group_is_not_taken_for_the_rate_of_those_that_follow() {
        let (mut admission, puts) = with_4000_puts();
        puts[..10].iter().for_each(|put| admission.finish(put));
        admission.turn(at(200));
        admission.admit(at(200), &patient_put(4_000)).expect("all others are in the next group");
    }

    /// The duration of an admin request does not count as time in the queue.
    #[test]
    fn what_an_operator_waits_for_is_no_wait_in_the_queue() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = Admission::new(100_000, 1 << 30);
        let checkpoint = admission.admit(at(0), &ask(Opcode::Admin, 5_000)).unwrap();
        let late = checkpoint.expired(at(50_000), proto::Effect::Unknown);
        admission.reply(at(50_000), &checkpoint, late.into(), &mut Vec::new());
        admission.turn(at(50_000));
        for id in 0..=STANDING_QUEUE_WRITES as u64 {
            admission.admit(at(50_000), &ask(Opcode::Put, id)).expect("nobody waits for it");
        }
    }

    #[test]
    fn the_retry_hint_follows_the_service_rate() {
        let mut rate = ServiceRate::default();
        assert_eq!(rate.retry_after_ms(1_000, 0), 100, "nothing measured");
        for _ in 0..1_000 {
            rate.served(100);
        }
        rate.turn(Nanos(WINDOW_NS), true);
        assert_eq!((rate.requests_per_s, rate.bytes_per_s), (10_000, 1_000_000));
        assert_eq!(rate.retry_after_ms(2_000, 0), 100);
        assert_eq!(rate.retry_after_ms(2_000, 4_000_000), 2_000, "bytes are what takes long");
        rate.turn(Nanos(2 * WINDOW_NS), true);
        assert_eq!(rate.requests_per_s, 7_500, "a window in which nothing was served");
        rate.turn(Nanos(3 * WINDOW_NS), false);
        assert_eq!(rate.requests_per_s, 7_500, "an idle window says nothing");
        rate.served(100);
        rate.turn(Nanos(33 * WINDOW_NS), true);
        assert_eq!(rate.requests_per_s, 7_500, "nor does one with a request every three seconds");
    }
}
