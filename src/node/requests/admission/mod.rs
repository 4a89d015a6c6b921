//! [`Admission`]: the admission policy. It decides which requests are admitted.
//!
//! An overloaded server that accepts every request builds a queue so long that clients give up
//! before their replies arrive. Admission refuses the excess early with `BUSY`, which costs little.
//! An admitted request gets a [`Reservation`]. The request itself is in the [table](super::table);
//! the *queue* in this module only counts the reservations and their memory.
//!
//! - Users share the [`budget`] of requests, watches, and the results of long reads.
//! - The queue has a limit on the expected wait ([`service_rate`]).
//! - A large read waits until there is memory for its reply ([`reply_memory`]).
//! - Writes slow down while flush and compaction lag
//!   ([`throttle`](crate::requests::writes::throttle)).
//! - A user begins a limited number of sessions per second ([`session_pace`]).
//!
//! `docs/internals/overload.md` describes what a client observes.
//!
//! Invariants:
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
//! - Watches are not in the queue, because they wait for changes and not for the node. They have
//!   limits of their own, and neither their number nor their time affects other requests.

use crate::requests::Slot;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::reads::size::ReadSize;
use crate::{Origin, Outcomes};
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_base::limits::{RequestMemory, reserve_for_others, reserve_for_small};
use beachdb_base::trace::StageStats;
use beachdb_proto::documents::{QueueStatus, RequestCounters};
use beachdb_proto::{Cause, Effect, ErrorCode, ErrorReply, Opcode, Refusal};
use budget::{Budget, Holder, Part, Priority};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

pub mod access;
mod budget;
pub mod fair_queue;
pub mod hello;
mod overload_trace;
pub mod regions;
mod reply_memory;
pub mod service_rate;
pub mod session_pace;

use overload_trace::OverloadTrace;
use reply_memory::ReplyMemory;
use service_rate::{RETRY_AFTER_MS_MAX, ServiceRate, WINDOW_NS, Wait};
use session_pace::SessionPace;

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

// The indexes of the queues.
const GET_QUEUE: usize = 0;
const SCAN_QUEUE: usize = 1;
const WRITE_QUEUE: usize = 2;
const MEDIUM_READ_QUEUE: usize = 3;
const LARGE_READ_QUEUE: usize = 4;
/// The number of queues; see [`queue_of`].
const QUEUES: usize = 5;

/// Requests up to this size are small, so large ones cannot crowd them out.
const SMALL_REQUEST_BYTES: usize = 1 << 10;
/// What a watch takes in memory, in addition to three times its request.
const WATCH_BYTES: usize = 640;

/// What a request takes from the limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Claim {
    /// Its memory, in its decoded form.
    pub bytes: usize,
    /// The size of a read. It is needed while [`Admission::has_many_large_reads`].
    pub size: Option<ReadSize>,
    /// The number of range deletes in a write.
    pub range_deletes: usize,
    /// A watch that does not wait.
    pub is_poll: bool,
}

impl Claim {
    /// For a request that holds its bytes as they have arrived.
    pub fn of(ticket: &Slot) -> Self {
        Self { bytes: ticket.bytes, ..Self::default() }
    }
}

/// The sum of all reservations, and the speed at which they return.
#[derive(Debug, Default)]
struct Load {
    budget: Budget,
    range_deletes: usize,
    /// Grants of leases.
    grants: usize,
    rate: ServiceRate,
    /// The length and speed of each queue, indexed by [`queue_of`].
    waits: [Wait; QUEUES],
}

/// The share of the limits that one request holds. It returns when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    load: Rc<RefCell<Load>>,
    holder: Holder,
    opcode: Opcode,
    bytes: usize,
    /// The memory for its result, while it runs as a long read.
    result_bytes: Cell<Option<usize>>,
    range_deletes: usize,
    /// The size of a read that has had to wait.
    size: Cell<Option<ReadSize>>,
    is_served: Cell<bool>,
}

impl Reservation {
    pub const fn size(&self) -> Option<ReadSize> {
        self.size.get()
    }

    const fn queue(&self) -> usize {
        queue_of(self.opcode, self.size())
    }

    /// A read has to wait. Estimates its size, unless that is known, and moves it to the queue of
    /// this size.
    pub fn classify(&self, estimate: impl FnOnce() -> ReadSize) -> ReadSize {
        if let Some(size) = self.size() {
            return size;
        }

        let size = estimate();
        let from = self.queue();
        self.size.set(Some(size));
        let to = self.queue();

        let load = &mut *self.load.borrow_mut();
        load.waits[from].leave(self.holder);
        load.waits[to].enter(self.holder);
        size
    }

    /// Replaces the memory that is reserved for its result.
    pub fn reserve_result(&self, bytes: usize) {
        let budget = &mut self.load.borrow_mut().budget;
        if let Some(before) = self.result_bytes.replace(Some(bytes)) {
            budget.remove(Part::Results, self.holder, before);
        }
        budget.add(Part::Results, self.holder, bytes);
    }

    /// The request has cost almost nothing, so it does not count towards the service rate.
    pub fn skip(&self) {
        self.is_served.set(false);
    }

    /// The request was answered after it had waited for `ns`.
    pub fn answered(&self, now: Nanos, ns: u64) {
        if !is_privileged(self.opcode) && self.opcode != Opcode::Watch {
            self.load.borrow_mut().waits[self.queue()].answered(now, ns);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let load = &mut *self.load.borrow_mut();
        if self.opcode == Opcode::Watch {
            return load.budget.remove(Part::Watches, self.holder, self.bytes);
        }
        load.budget.remove(Part::Requests, self.holder, self.bytes);
        if let Some(bytes) = self.result_bytes.get() {
            load.budget.remove(Part::Results, self.holder, bytes);
        }

        let queue = self.queue();
        load.grants -= usize::from(self.opcode == Opcode::LeaseGrant);
        load.range_deletes -= self.range_deletes;
        load.waits[queue].leave(self.holder);
        if self.is_served.get() {
            load.rate.served(self.bytes);
            load.waits[queue].finished += 1;
        }
    }
}

/// The reason for a `BUSY` reply: what the request would have waited for. The message of the reply
/// begins with the name of the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BusyReason {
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
    Prerequisite,
    /// Clients have not read their earlier replies yet, so there is no memory for the result of a
    /// read.
    Output,
}

impl BusyReason {
    /// All of them, in order.
    pub const ALL: [Self; 6] =
        [Self::Queue, Self::Commit, Self::Pace, Self::Stall, Self::Prerequisite, Self::Output];

    /// Its name in answers and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Commit => "commit",
            Self::Pace => "pace",
            Self::Stall => "stall",
            Self::Prerequisite => "turn",
            Self::Output => "output",
        }
    }
}

/// From this number of waiting writes, lagging watches leave time for them.
const MANY_WRITES: usize = 16;

/// The queue of admitted requests: its limits, its load, and its counters.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    pub overload: OverloadTrace,
    /// Limits how many sessions a user may begin.
    pub session_pace: SessionPace,
    pub reply_memory: ReplyMemory,

    load: Rc<RefCell<Load>>,

    pub stages: StageStats,
    pub counters: RequestCounters,
    pub outcomes: Outcomes,
}

impl Admission {
    /// Changes the limits on memory.
    pub fn set_memory(&mut self, memory: &RequestMemory) {
        let budget = &mut self.load.borrow_mut().budget;
        budget.set_limits(budget.limit(Part::Requests).count, memory);
    }

    pub fn new(max_requests: usize, memory: RequestMemory) -> Self {
        let waits = std::array::from_fn(|queue| match queue {
            WRITE_QUEUE => Wait::new(STANDING_QUEUE_WRITES),
            _ => Wait::new(STANDING_QUEUE_REQUESTS),
        });
        let mut load = Load { waits, ..Load::default() };
        load.budget.set_limits(max_requests, &memory);

        let busy_by_reason = BusyReason::ALL.map(|reason| (reason.name().to_owned(), 0)).into();
        let counters = RequestCounters { busy_by_reason, ..RequestCounters::default() };
        Self { load: Rc::new(RefCell::new(load)), counters, ..Self::default() }
    }

    /// Reserves what a request needs, or returns its refusal. `is_light` tells whether its
    /// connection has a small share of so many requests.
    #[inline]
    pub fn reserve(
        &mut self,
        now: Nanos,
        ticket: &Slot,
        claim: Claim,
        is_light: impl FnOnce(usize) -> bool,
    ) -> Result<Reservation, Refusal> {
        let Slot { origin: Origin { conn, .. }, user, opcode, .. } = *ticket;
        let Claim { mut bytes, size, range_deletes, is_poll } = claim;
        self.check_deadline(now, ticket)?;

        let part = if opcode == Opcode::Watch { Part::Watches } else { Part::Requests };
        let holder = Holder::of(part, user, conn);
        let queue = queue_of(opcode, size);
        let checked = if part == Part::Watches {
            bytes = WATCH_BYTES + 3 * bytes;
            self.check_watch(holder, bytes, is_poll)
        } else {
            self.check_queue(now, ticket, holder, queue, bytes, is_light)
        };
        if let Err((ms, message)) = checked {
            return Err(self.busy(Effect::refused(opcode), BusyReason::Queue, ms, message));
        }

        let load = &mut *self.load.borrow_mut();
        load.budget.add(part, holder, bytes);
        if part == Part::Requests {
            load.grants += usize::from(opcode == Opcode::LeaseGrant);
            load.range_deletes += range_deletes;
            load.waits[queue].enter(holder);
        }
        Ok(Reservation {
            load: Rc::clone(&self.load),
            holder,
            opcode,
            bytes,
            result_bytes: Cell::new(None),
            range_deletes,
            size: Cell::new(size),
            is_served: Cell::new(true),
        })
    }

    /// Whether a long read of this user may reserve `bytes` for its result.
    pub fn has_result_memory(&self, user: UserId, size: ReadSize, bytes: usize) -> bool {
        let priority = if size == ReadSize::Small { Priority::Small } else { Priority::Large };
        let holder = Holder::of(Part::Results, user, 0);
        self.load.borrow().budget.fits(Part::Results, holder, priority, bytes)
    }

    /// Refuses a request whose deadline has already passed.
    fn check_deadline(&mut self, now: Nanos, ticket: &Slot) -> Result<(), Refusal> {
        if ticket.deadline > now {
            return Ok(());
        }

        self.counters.expired_at_admission += 1;
        let late_ms = now.since(ticket.deadline) / 1_000_000;
        let message =
            format!("the deadline passed before the node accepted the request ({late_ms} ms late)");
        Err(Refusal::new(ErrorCode::DeadlineExceeded, Effect::refused(ticket.opcode), message))
    }

    /// Whether a new read may be refused because it is not small.
    pub fn has_many_large_reads(&self) -> bool {
        let waits = &self.load.borrow().waits;
        waits[MEDIUM_READ_QUEUE].stands() || waits[LARGE_READ_QUEUE].stands()
    }

    /// Whether so many writes wait that other work should leave time for them.
    pub fn has_many_writes(&self) -> bool {
        self.load.borrow().waits[WRITE_QUEUE].queued >= MANY_WRITES
    }

    /// Whether watches use more than half of their limit, in number or in bytes.
    pub fn has_many_watches(&self) -> bool {
        let budget = &self.load.borrow().budget;
        let (total, limit) = (budget.total(Part::Watches), budget.limit(Part::Watches));
        total.count > limit.count / 2 || total.bytes > limit.bytes / 2
    }

    /// Refuses a watch that exceeds the share of its holder. The error is as in `check_queue`.
    fn check_watch(
        &self,
        holder: Holder,
        bytes: usize,
        is_poll: bool,
    ) -> Result<(), (u32, String)> {
        let budget = &self.load.borrow().budget;
        let priority = if is_poll { Priority::Poll } else { Priority::Small };
        if budget.fits(Part::Watches, holder, priority, bytes) {
            return Ok(());
        }

        let (total, own) = (budget.total(Part::Watches), budget.held(Part::Watches, holder));
        let whose = if matches!(holder, Holder::User(_)) { "user" } else { "connection" };
        let message = format!(
            "{} watches with {} bytes wait for changes, and {} of them belong to this {whose}; use \
             another node, or watch one range instead of several keys",
            total.count, total.bytes, own.count
        );
        Err((RETRY_AFTER_MS_MAX as u32, message))
    }

    /// Refuses a request if the queue is full, or if it would wait for too long. The error has
    /// the shortest time to retry in ms, and the reason.
    fn check_queue(
        &self,
        now: Nanos,
        ticket: &Slot,
        holder: Holder,
        queue: usize,
        bytes: usize,
        is_light: impl FnOnce(usize) -> bool,
    ) -> Result<(), (u32, String)> {
        let Slot { opcode, deadline, .. } = *ticket;
        let load = self.load.borrow();

        // 1. Check the budget.
        let priority = match bytes {
            _ if is_privileged(opcode) => Priority::Privileged,
            ..=SMALL_REQUEST_BYTES => Priority::Small,
            _ => Priority::Large,
        };
        if !load.budget.fits(Part::Requests, holder, priority, bytes) {
            // A request that exceeds the whole limit is admitted if it is alone. On a small node,
            // that is an ordinary size, so it may also pass a few small requests. The size of a
            // frame bounds it.
            let (total, limit) =
                (load.budget.total(Part::Requests), load.budget.limit(Part::Requests));
            let for_small = reserve_for_small(limit.bytes);
            let is_alone =
                total.count == 0 || bytes + for_small > limit.bytes && total.bytes < for_small;
            if !is_alone || total.count >= limit.count {
                let message =
                    format!("{} requests with {} bytes are queued", total.count, total.bytes);
                return Err((0, message));
            }
        }

        // 2. Estimate the wait in this request's queue, and the wait that its deadline allows.
        let windows = now.since(load.rate.window_start) / WINDOW_NS;
        let (queued_ns, quickest_ns) = load.waits[queue].expected_ns(windows);
        let wait_ns = queued_ns.max(quickest_ns);
        let max_wait_ns = (deadline.since(now) / 2).min(MAX_QUEUE_WAIT_MS * 1_000_000);

        // 3. Refuse the request if the queue is both long and too slow. A user or a connection with
        //    few requests has not caused the overload, and is still admitted.
        let queued = load.waits[queue].queued;
        if load.waits[queue].stands()
            && !is_privileged(opcode)
            && wait_ns > max_wait_ns
            && !load.waits[queue].is_light(holder, load.budget.holders(Part::Requests))
            && !is_light(queued)
        {
            let wait_ms = wait_ns / 1_000_000;
            let message =
                format!("{queued} requests are queued, and the expected wait is {wait_ms} ms");
            // The overall rate says little about a queue that is slower than the others.
            let half_ms = (queued_ns / 2_000_000).min(RETRY_AFTER_MS_MAX) as u32;
            return Err((half_ms, message));
        }
        Ok(())
    }

    /// The grants of leases that are admitted and not finished.
    pub fn grants(&self) -> usize {
        self.load.borrow().grants
    }

    /// How much of a limit on bytes this user may fill.
    pub fn part_of(&self, limit: usize, user: UserId) -> usize {
        let own = self.load.borrow().budget.held(Part::Requests, Holder::User(user));
        limit - reserve_for_others(own.bytes, limit)
    }

    /// The `BUSY` reply. Its time to retry follows from the measured service rate, and is at least
    /// `retry_after_ms_min`.
    pub fn busy(
        &mut self,
        effect: Effect,
        reason: BusyReason,
        retry_after_ms_min: u32,
        message: impl std::fmt::Display,
    ) -> Refusal {
        self.count_busy(reason);

        let message = format!("{}: {message}", reason.name());
        let error = ErrorReply {
            retry_after_ms: self.retry_after_ms().max(retry_after_ms_min),
            ..ErrorReply::new(ErrorCode::Busy, effect, message)
        };
        let cause = if reason == BusyReason::Queue { Some(Cause::QueueFull) } else { None };
        Refusal { error, cause }
    }

    /// The memory of all reservations.
    pub fn reserved_bytes(&self) -> usize {
        self.load.borrow().budget.reserved_bytes()
    }

    /// Watches without an answer, and their memory.
    #[cfg(test)]
    pub fn watches(&self) -> (usize, usize) {
        let total = self.load.borrow().budget.total(Part::Watches);
        (total.count, total.bytes)
    }

    /// Range deletes of the admitted writes that are not finished.
    pub fn range_deletes(&self) -> usize {
        self.load.borrow().range_deletes
    }

    /// Counts a reply. `refused` is its error, if any.
    pub fn count_reply(&mut self, opcode: Opcode, refused: Option<ErrorCode>) {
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
        self.count_busy(BusyReason::Output);
    }

    fn count_busy(&mut self, reason: BusyReason) {
        self.counters.busy += 1;
        *self.counters.busy_by_reason.get_mut(reason.name()).expect("all reasons are listed") += 1;
    }

    /// Measures the service rate; called every turn.
    pub fn turn(&mut self, now: Nanos) {
        let Load { waits, rate, budget, .. } = &mut *self.load.borrow_mut();
        waits.iter_mut().for_each(Wait::end_group);

        // The estimates change only at the end of a measurement window.
        if let Some(window_ns) = rate.turn(now, budget.total(Part::Requests).count > 0) {
            waits.iter_mut().for_each(|wait| wait.turn(now, window_ns));
        }
    }

    /// The time in which half of the queue will have been served, at the recent rate.
    pub fn retry_after_ms(&self) -> u32 {
        let load = self.load.borrow();
        let total = load.budget.total(Part::Requests);
        load.rate.retry_after_ms(total.count, total.bytes)
    }

    pub fn queue(&self) -> QueueStatus {
        let load = self.load.borrow();
        let (total, limit) = (load.budget.total(Part::Requests), load.budget.limit(Part::Requests));
        QueueStatus {
            requests: total.count as u64,
            bytes: total.bytes as u64,
            max_requests: limit.count as u64,
            max_bytes: limit.bytes as u64,
            served_per_s: load.rate.requests_per_s,
            retry_after_ms: self.retry_after_ms(),
        }
    }
}

/// Whether a request is [privileged](Priority::Privileged).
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
    use crate::requests::Slot;
    use beachdb_base::trace::Stage;

    fn limited(max_requests: usize, queued_bytes: usize) -> Admission {
        Admission::new(max_requests, RequestMemory { queued_bytes, ..RequestMemory::default() })
    }

    #[derive(Clone, Copy)]
    struct Arrival {
        origin: Origin,
        opcode: Opcode,
        deadline: Nanos,
        bytes: usize,
    }

    impl Arrival {
        fn slot(self, now: Nanos) -> Slot {
            let Self { origin, opcode, deadline, bytes } = self;
            Slot::new(now, origin, UserId::default(), opcode, Nanos(0)..deadline, bytes)
        }
    }

    fn arrival(conn: u64, request_id: u64) -> Arrival {
        Arrival {
            origin: Origin { conn, request_id },
            opcode: Opcode::Put,
            deadline: Nanos(1_000),
            bytes: 10,
        }
    }

    const MS: u64 = 1_000_000;

    const fn at(ms: u64) -> Nanos {
        Nanos(ms * MS)
    }

    /// A reservation that the test returns by hand, and when it was made.
    #[derive(Debug)]
    struct Ticket(RefCell<Option<Reservation>>, Nanos);

    impl Admission {
        fn admit(&mut self, now: Nanos, arrival: &Arrival) -> Result<&'static Ticket, Refusal> {
            let slot = arrival.slot(now);
            let reserved = self.reserve(now, &slot, Claim::of(&slot), |_| false)?;
            Ok(Box::leak(Box::new(Ticket(RefCell::new(Some(reserved)), now))))
        }
    }

    impl Ticket {
        fn reply(&self, now: Nanos) {
            self.0.borrow().as_ref().unwrap().answered(now, now.since(self.1));
        }

        fn finish(&self) {
            self.0.take();
        }

        fn skip(&self) {
            self.0.take().unwrap().skip();
        }
    }

    fn code(Refusal { error, .. }: Refusal) -> (ErrorCode, u32) {
        (error.code, error.retry_after_ms)
    }

    #[test]
    fn what_is_refused_at_the_door_waited_there_since_it_came() {
        let late = arrival(1, 7);
        let refused = limited(10, 1_000).admit(Nanos(3_000), &late).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::DeadlineExceeded);
        let path = late.slot(Nanos(3_000)).path.into_inner();
        assert_eq!((path.of(Stage::Parse), path.total(), path.request_bytes()), (3_000, 3_000, 10));
    }

    #[test]
    fn the_queue_is_bounded_in_requests_and_bytes_until_they_finish() {
        let mut admission = limited(3, 25);
        let first = admission.admit(Nanos(1), &arrival(1, 1)).unwrap();
        admission.admit(Nanos(1), &arrival(1, 2)).unwrap();
        assert_eq!(
            code(admission.admit(Nanos(1), &arrival(1, 3)).unwrap_err()).0,
            ErrorCode::Busy,
            "bytes"
        );
        first.finish();
        admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 3) }).unwrap();
        admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 4) }).unwrap();
        let refused =
            admission.admit(Nanos(1), &Arrival { bytes: 1, ..arrival(1, 5) }).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy, "requests");
        assert_eq!(admission.counters.busy, 2);
    }

    /// The queue keeps a reserve for admin requests and renewals after clients have filled it, and
    /// that reserve is limited too.
    #[test]
    fn an_operator_is_let_in_when_the_queue_is_full() {
        let limits = [(2, 1_000), (1_000, 20)];
        let cases =
            [Opcode::Admin, Opcode::LeaseRenew].map(|opcode| limits.map(|limit| (opcode, limit)));
        for (privileged, (max_requests, max_bytes)) in cases.into_iter().flatten() {
            let mut admission = limited(max_requests, max_bytes);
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
    fn what_nobody_waited_for_says_nothing_of_how_fast_others_are_served() {
        let get = |id: u64| Arrival { opcode: Opcode::Get, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = limited(100_000, 1 << 30);
        let tickets: Vec<_> =
            (0..5_000).map(|id| admission.admit(at(100), &get(id)).unwrap()).collect();
        admission.turn(at(100));
        tickets[..50].iter().for_each(|ticket| ticket.finish());
        admission.turn(at(150));
        tickets[50..100].iter().for_each(|ticket| ticket.finish());
        tickets[100..2_100].iter().for_each(|ticket| ticket.skip());
        admission.turn(at(200));
        // 2,900 are left, at 1 ms each.
        let refused = admission.admit(at(200), &get(5_000)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy);
    }

    #[test]
    fn what_a_standing_queue_cannot_serve_in_time_is_refused_before_anybody_has_waited_for_long() {
        let get = |id: u64| Arrival { opcode: Opcode::Get, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = limited(100_000, 1 << 30);
        let tickets: Vec<_> =
            (0..3_000).map(|id| admission.admit(at(100), &get(id)).unwrap()).collect();
        admission.turn(at(100));
        // 100 in 100 ms: the last ones have to wait for almost three seconds.
        tickets[..50].iter().for_each(|ticket| ticket.finish());
        admission.turn(at(150));
        tickets[50..100].iter().for_each(|ticket| ticket.finish());
        admission.admit(at(199), &get(5_000)).expect("nothing is known yet");
        admission.turn(at(200));
        let refused = admission.admit(at(200), &get(5_001)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy);
        let write = Arrival { opcode: Opcode::Put, ..get(5_002) };
        admission.admit(at(200), &write).expect("writes have a queue of their own");
        // 1,900 more: a second is enough for the rest.
        tickets[100..2_100].iter().for_each(|ticket| ticket.finish());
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
        let mut admission = limited(100_000, 1 << 30);
        let queued = STANDING_QUEUE_REQUESTS as u64;
        let tickets: Vec<_> =
            (0..=queued).map(|id| admission.admit(at(0), &get(id, 0, 9_000)).unwrap()).collect();
        // One is slow, one is quick: a burst.
        for (ticket, ms) in [(&tickets[0], 2_000), (&tickets[1], 2_001)] {
            ticket.reply(at(ms));
        }
        let quick = admission.admit(at(2_001), &get(7_000, 2_001, 9_000)).unwrap();
        quick.reply(at(2_002));
        admission.turn(at(2_100));
        let burst = admission.admit(at(2_100), &get(7_001, 2_100, 9_000)).unwrap();
        // All are slow: overload.
        burst.reply(at(2_900));
        admission.turn(at(2_900));
        let impatient = admission.admit(at(2_900), &get(7_002, 2_900, 1_500)).unwrap_err();
        assert_eq!(code(impatient).0, ErrorCode::Busy, "it might be too late");
        admission.admit(at(2_900), &get(7_003, 2_900, 1_700)).unwrap();
        let operator = Arrival { opcode: Opcode::Admin, ..get(7_008, 2_900, 700) };
        admission.admit(at(2_900), &operator).expect("an operator is let in");
        // Requests that expired count as waits, too.
        tickets[2].reply(at(3_000));
        admission.turn(at(3_000));
        let refused = admission.admit(at(3_000), &get(7_004, 3_000, 9_000)).unwrap_err();
        assert_eq!(code(refused).0, ErrorCode::Busy, "longer than anybody should wait");
        // Nothing is admitted, so nothing is measured, and the old measurement fades.
        let mut forgets = admission.load.borrow().waits.clone();
        (0..3).for_each(|_| forgets[0].turn(at(3_000), WINDOW_NS));
        assert!(forgets[0].quickest_ns < 500 * MS, "{forgets:?}");
        let write = Arrival { opcode: Opcode::Put, ..get(7_005, 3_000, 9_000) };
        admission.admit(at(3_000), &write).expect("writes wait for something else");
        // The slow requests have left, so nothing is refused, whatever was measured.
        for ticket in &tickets {
            ticket.finish();
        }
        admission.admit(at(3_001), &get(7_006, 3_001, 900)).unwrap();
        let counts: Vec<_> = BusyReason::ALL
            .map(|it| (it.name(), admission.counters.busy_by_reason[it.name()]))
            .into();
        assert_eq!((counts[0], admission.counters.busy), (("queue", 2), 2));
    }

    /// Gets and scans have separate queues, each with its own rate and its own wait.
    #[test]
    fn gets_do_not_wait_behind_scans_nor_do_scans_go_as_fast_as_gets() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = limited(100_000, 1 << 30);
        let scans: Vec<_> = (0..3_000)
            .map(|id| admission.admit(at(100), &ask(Opcode::Scan, id)).unwrap())
            .collect();
        admission.turn(at(100));
        scans[..100].iter().for_each(|scan| scan.finish());
        admission.turn(at(200));
        admission.admit(at(200), &ask(Opcode::Get, 3_000)).expect("it does not wait for scans");
        for id in 4_000..13_000 {
            let get = admission.admit(at(250), &ask(Opcode::Get, id)).unwrap();
            get.finish();
        }
        scans[100..150].iter().for_each(|scan| scan.finish());
        admission.turn(at(250));
        scans[150..200].iter().for_each(|scan| scan.finish());
        admission.turn(at(300));
        let refused = admission.admit(at(300), &ask(Opcode::Scan, 3_001)).unwrap_err();
        assert_eq!(code(refused), (ErrorCode::Busy, 1_400), "2,800 scans, one each ms");
    }

    /// A long scan page does not count as a queue, so the next page is admitted even if many writes
    /// are queued.
    #[test]
    fn a_scan_that_takes_long_by_itself_does_not_keep_the_next_one_out() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = limited(100_000, 1 << 30);
        for id in 0..=STANDING_QUEUE_WRITES as u64 {
            admission.admit(at(0), &ask(Opcode::Put, id)).unwrap();
        }
        let page = admission.admit(at(0), &ask(Opcode::Scan, 5_000)).unwrap();
        page.reply(at(1_500));
        page.finish();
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
            let mut admission = limited(100_000, 1 << 30);
            let slow = admission.admit(at(0), &get(0)).unwrap();
            admission.turn(at(window_begins));
            slow.reply(at(8_000));
            slow.finish();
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
    fn with_4000_puts() -> (Admission, Vec<&'static Ticket>) {
        let mut admission = limited(100_000, 1 << 30);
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
        puts[..750].iter().for_each(|put| put.finish());
        admission.turn(at(150));
        puts[750..1_500].iter().for_each(|put| put.finish());
        admission.turn(at(2_100));
        admission.admit(at(2_100), &patient_put(4_000)).expect("the next sync may be quick");
    }

    /// A small log group does not set the rate that the queue expects, because the next sync may
    /// take all waiting puts.
    #[test]
    fn a_small_log_group_is_not_taken_for_the_rate_of_those_that_follow() {
        let (mut admission, puts) = with_4000_puts();
        puts[..10].iter().for_each(|put| put.finish());
        admission.turn(at(200));
        admission.admit(at(200), &patient_put(4_000)).expect("all others are in the next group");
    }

    /// The duration of an admin request does not count as time in the queue.
    #[test]
    fn what_an_operator_waits_for_is_no_wait_in_the_queue() {
        let ask = |opcode, id| Arrival { opcode, deadline: at(60_000), ..arrival(1, id) };
        let mut admission = limited(100_000, 1 << 30);
        let checkpoint = admission.admit(at(0), &ask(Opcode::Admin, 5_000)).unwrap();
        checkpoint.reply(at(50_000));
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
