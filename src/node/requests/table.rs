//! [`Table`]: every request from its arrival to its reply.
//!
//! A request is one [`Slot`]. Each queue or task that has the request holds a [`Ticket`], which is
//! a counted reference to the slot. The slot's memory stays reserved until the last ticket is
//! dropped, so a write that was answered at its deadline counts until its entry is applied.
//!
//! A request gets its reply in one of two ways, both in [`Context`](super::context::Context). Its
//! holder calls `finish` with the reply, or the node calls `cancel`, which refuses it according to
//! its [`State`]. The holders then drop the cancelled tickets.
//!
//! Invariants, which [`Table::check`] asserts:
//! - A request is answered exactly once, unless its connection closes first.
//! - An open request has a holder besides the table.

use super::admission::Reservation;
use super::admission::access::Caller;
use super::admission::fair_queue::{Requester, UserId};
use super::freshness::StaleView;
use crate::Origin;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_proto::{Command, Effect, ErrorCode, Opcode, Operation, Refusal};
use beachdb_store::txn::decoded::DecodedTxn;
use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// The shortest time between two rounds of expiry. After each one, the holders search their queues
/// for cancelled tickets.
const EXPIRY_PAUSE_NS: u64 = 5_000_000;
/// A connection's larger queue is freed when it becomes empty.
const SPARE_REQUESTS: usize = 256;
/// The timers of ended requests are removed in bulk, when there are at least so many timers.
const MIN_TIMERS: usize = 64;

/// A counted reference to a request. It keeps the request's memory reserved. A function that does
/// not keep the request borrows the ticket as `&Slot`.
pub(crate) type Ticket = Rc<Slot>;

/// How far a request has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// It has had no effect, and needs no other node. It waits in this stage.
    Local(Stage),
    /// It has had no effect, and needs the leader: a write that is in no log, a read without its
    /// read index, or a renewal.
    Unconfirmed(Stage),
    /// A write in the log of this leader.
    Proposed(LogIndex),
    /// A write that may be in the log of another leader.
    Undecided,
    /// A transaction that has changed something. Its reads remain.
    Applied,
    /// An operator's command that continues without its client.
    Started,
}

/// One request.
pub(crate) struct Slot {
    pub origin: Origin,
    pub user: UserId,
    pub opcode: Opcode,
    pub deadline: Nanos,
    pub received_at: Nanos,
    pub admitted_at: Nanos,
    /// Its size on the wire.
    pub bytes: usize,
    /// See [`Command::wants_details`].
    pub wants_details: bool,
    /// Set at its admission.
    reservation: OnceCell<Reservation>,
    txn: OnceCell<Arc<DecodedTxn>>,
    /// The time that it has spent in each stage so far.
    pub path: RefCell<Breakdown>,
    /// The state that a stale read sees. The reply reports its age.
    pub stale: Cell<Option<StaleView>>,
    /// A watch has no changes up to this number. At its deadline, it replies with the number
    /// instead of an error.
    pub progress: Cell<Option<SequenceNumber>>,
    /// Replaces the usual message at the deadline.
    pub late_message: Cell<Option<Cow<'static, str>>>,
    state: Cell<State>,
    status: Cell<Status>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    /// It is not admitted yet.
    New,
    Open,
    /// Its connection has closed. A write still continues until its deadline.
    Abandoned,
    Cancelled,
    Finished,
}

impl std::fmt::Debug for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} of {:?} in the state {:?}", self.opcode, self.origin, self.state())
    }
}

impl Slot {
    /// A command that has arrived on this connection.
    #[inline]
    pub fn of_command(now: Nanos, conn: u64, user: UserId, command: &Command<'_>) -> Self {
        let Command { id, mut deadline, received_at, bytes, .. } = *command;
        // The client of a watch waits for a change first, and then for the answer.
        if let Operation::Watch(watch) = &command.operation {
            deadline = deadline.plus(watch.wait_ns());
        }
        let origin = Origin { conn, request_id: id };
        let mut slot =
            Self::new(now, origin, user, command.operation.opcode(), received_at..deadline, bytes);
        slot.wants_details = command.wants_details;
        slot
    }

    /// `lifetime` runs from its arrival to its deadline.
    #[inline]
    pub fn new(
        now: Nanos,
        origin: Origin,
        user: UserId,
        opcode: Opcode,
        lifetime: Range<Nanos>,
        bytes: usize,
    ) -> Self {
        let mut path = Breakdown::begun(lifetime.start, bytes);
        path.until(Stage::Parse, now);
        Self {
            origin,
            user,
            opcode,
            deadline: lifetime.end,
            received_at: lifetime.start,
            admitted_at: now,
            bytes,
            wants_details: false,
            reservation: OnceCell::new(),
            txn: OnceCell::new(),
            path: RefCell::new(path),
            stale: Cell::new(None),
            progress: Cell::new(None),
            late_message: Cell::new(None),
            state: Cell::new(State::Local(Stage::Queue)),
            status: Cell::new(Status::New),
        }
    }

    pub fn is_admitted(&self) -> bool {
        self.reservation.get().is_some()
    }

    pub fn reservation(&self) -> &Reservation {
        self.reservation.get().expect("the request is admitted")
    }

    /// A transaction with changes, without the values of its puts.
    pub fn txn(&self) -> Option<&Arc<DecodedTxn>> {
        self.txn.get()
    }

    pub fn set_txn(&self, txn: Arc<DecodedTxn>) {
        assert!(self.txn.set(txn).is_ok(), "a request has one transaction");
    }

    pub const fn state(&self) -> State {
        self.state.get()
    }

    pub fn set_state(&self, state: State) {
        self.state.set(state);
    }

    /// A write is about to enter a log.
    pub fn propose(&self, state: State) {
        assert!(!self.is_cancelled(), "the reply has already reported the write as not applied");
        self.state.set(state);
    }

    /// What a client may assume about the request, if it is refused now.
    pub const fn effect(&self) -> Effect {
        match self.state() {
            State::Local(_) | State::Unconfirmed(_) => Effect::refused(self.opcode),
            State::Proposed(_) | State::Undecided | State::Started => Effect::lost(self.opcode),
            State::Applied => Effect::Applied,
        }
    }

    /// An error, with the request's present effect.
    pub fn refusal(&self, code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal::new(code, self.effect(), message)
    }

    /// The refusal of a request whose files cannot be read.
    pub fn read_error(&self, error: impl ToString) -> Refusal {
        self.refusal(ErrorCode::ReadError, error.to_string())
    }

    /// Whether a client waits for the reply.
    pub fn is_open(&self) -> bool {
        self.status.get() == Status::Open
    }

    pub fn is_cancelled(&self) -> bool {
        self.status.get() == Status::Cancelled
    }

    /// Attributes the time since the previous stage to `stage`.
    #[inline]
    pub fn spent(&self, stage: Stage, until: Nanos) {
        self.path.borrow_mut().until(stage, until);
    }

    pub const fn caller(&self) -> Caller {
        Caller { conn: self.origin.conn, user: self.user }
    }

    /// Its place in a fair queue.
    pub fn requester(&self) -> Requester {
        (self.user, self.reservation().size().unwrap_or_default(), self.origin.conn)
    }
}

/// The deadline of a request, which may have ended.
#[derive(Debug)]
struct Timer {
    deadline: Nanos,
    /// Counts the admissions.
    number: u64,
    slot: Weak<Slot>,
}

/// The earliest timer is the greatest, so that it is on top of the heap.
impl Ord for Timer {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.deadline, other.number).cmp(&(self.deadline, self.number))
    }
}

impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Timer {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Timer {}

impl Timer {
    /// Its request, if that may still be cancelled.
    fn ticket(&self) -> Option<Ticket> {
        self.slot.upgrade().filter(|it| matches!(it.status.get(), Status::Open | Status::Abandoned))
    }
}

/// The open requests of one connection, by ascending id. Clients count their ids upwards, and most
/// replies leave in order, so both ends are tried first.
type Queue = VecDeque<Ticket>;

/// The requests, by connection and by deadline.
#[derive(Debug, Default)]
pub(crate) struct Table {
    /// No queue here is empty.
    connections: BTreeMap<u64, Queue>,
    /// Empty queues for the next connections. There are at most [`SPARE_REQUESTS`] of them.
    spare: Vec<Queue>,
    timers: BinaryHeap<Timer>,
    /// The number of timers after the last removal in bulk.
    live_timers: usize,
    last_expiry: Nanos,
    admitted: u64,
    /// The requests that were answered, or whose connection has closed.
    closed: u64,
}

impl Table {
    /// Adds a request. Returns `false` if its connection already waits for one with this id.
    pub fn insert(&mut self, ticket: &Ticket, reservation: Reservation) -> bool {
        let Origin { conn, request_id } = ticket.origin;
        let spare = || self.spare.pop().unwrap_or_default();
        let queue = self.connections.entry(conn).or_insert_with(spare);
        if queue.back().is_none_or(|last| last.origin.request_id < request_id) {
            queue.push_back(Rc::clone(ticket));
        } else if let Err(at) = find(queue, request_id) {
            queue.insert(at, Rc::clone(ticket));
        } else {
            reservation.skip();
            return false;
        }
        assert!(ticket.reservation.set(reservation).is_ok(), "a request is admitted once");
        ticket.status.set(Status::Open);

        if self.timers.len() >= 2 * self.live_timers + MIN_TIMERS {
            self.timers.retain(|timer| timer.slot.strong_count() > 0);
            self.live_timers = self.timers.len();
        }
        self.admitted += 1;
        let slot = Rc::downgrade(ticket);
        self.timers.push(Timer { deadline: ticket.deadline, number: self.admitted, slot });
        true
    }

    /// A request has its reply. Returns whether a client waits for it.
    pub fn finish(&mut self, slot: &Slot) -> bool {
        !slot.is_cancelled() && self.close(slot, Status::Finished)
    }

    /// A request is given up. Returns whether a client waits for the refusal.
    pub fn cancel(&mut self, slot: &Slot) -> bool {
        self.close(slot, Status::Cancelled)
    }

    fn close(&mut self, slot: &Slot, status: Status) -> bool {
        let before = slot.status.replace(status);
        assert!(before != Status::Finished, "a request ends only once");
        if before != Status::Open {
            // A request that was not admitted is not in the table.
            return before == Status::New;
        }

        let Origin { conn, request_id } = slot.origin;
        let queue = self.connections.get_mut(&conn).expect("an open request is in the table");
        match find(queue, request_id).expect("an open request is in the table") {
            0 => queue.pop_front(),
            at => queue.remove(at),
        };
        if queue.is_empty() {
            let queue = std::mem::take(queue);
            self.connections.remove(&conn);
            if queue.capacity() <= SPARE_REQUESTS && self.spare.len() < SPARE_REQUESTS {
                self.spare.push(queue);
            }
        }
        self.closed += 1;
        true
    }

    /// The requests of a closed connection need no reply. Returns their number.
    pub fn abandon(&mut self, conn: u64) -> usize {
        let queue = self.connections.remove(&conn).unwrap_or_default();
        for slot in &queue {
            slot.status.set(Status::Abandoned);
            if matches!(slot.state(), State::Local(_)) {
                slot.reservation().skip();
            }
        }
        self.closed += queue.len() as u64;
        queue.len()
    }

    /// When [`Table::take_late`] is due.
    pub fn next_expiry(&self) -> Nanos {
        let first = self.timers.peek().map_or(Nanos::MAX, |timer| timer.deadline);
        first.max(self.last_expiry.plus(EXPIRY_PAUSE_NS))
    }

    /// Takes out the requests whose deadline has passed, the earliest first. Some may already be
    /// cancelled.
    pub fn take_late(&mut self, now: Nanos) -> Vec<Ticket> {
        self.last_expiry = now;
        let mut late = Vec::new();
        while let Some(timer) = self.timers.peek()
            && (timer.deadline <= now || timer.slot.strong_count() == 0)
        {
            late.extend(timer.slot.upgrade().filter(|it| it.status.get() != Status::Finished));
            self.timers.pop();
        }

        self.live_timers = self.live_timers.min(self.timers.len());
        self.timers.shrink_to(4 * self.timers.len() + MIN_TIMERS);
        late
    }

    /// The requests that `is_meant` selects, in the order of their admission.
    pub fn select(&self, is_meant: impl Fn(&Slot) -> bool) -> Vec<Ticket> {
        let numbered = |timer: &Timer| Some((timer.number, timer.ticket()?));
        let found = self.timers.iter().filter_map(numbered).filter(|(_, it)| is_meant(it));
        found.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Whether a connection, with one more request, has at most half of an equal share of `total`.
    pub fn is_light(&self, conn: u64, total: usize) -> bool {
        let own = self.connections.get(&conn).map_or(0, Queue::len);
        2 * (own + 1) * self.connections.len() <= total
    }

    /// Whether a client waits for any reply.
    pub fn anybody_waits(&self) -> bool {
        !self.connections.is_empty()
    }

    /// The number of requests and watches that were admitted since the start.
    pub const fn admitted(&self) -> u64 {
        self.admitted
    }

    /// Checks the invariants between two events.
    pub fn check(&self) -> Result<(), String> {
        let open = || self.connections.values().flatten();
        if let Some(lost) = open().find(|slot| Rc::strong_count(slot) == 1) {
            return Err(format!("nothing works for the open request {lost:?}"));
        }
        let (admitted, known) = (self.admitted, self.closed + open().count() as u64);
        if admitted != known {
            return Err(format!("{admitted} requests were admitted, but {known} are known"));
        }
        Ok(())
    }
}

/// The position of `id`, or the position where it belongs.
fn find(queue: &Queue, id: u64) -> Result<usize, usize> {
    match queue.front() {
        Some(first) if first.origin.request_id == id => Ok(0),
        _ => queue.binary_search_by_key(&id, |slot| slot.origin.request_id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::admission::{Admission, Claim};

    struct Rig {
        admission: Admission,
        table: Table,
    }

    impl Rig {
        fn new() -> Self {
            Self { admission: Admission::new(10_000, Default::default()), table: Table::default() }
        }

        fn admit(&mut self, conn: u64, request_id: u64, deadline_ms: u64) -> Option<Ticket> {
            let deadline = Nanos::from_millis(deadline_ms);
            let (origin, user) = (Origin { conn, request_id }, UserId::default());
            let ticket =
                Rc::new(Slot::new(Nanos(0), origin, user, Opcode::Put, Nanos(0)..deadline, 256));
            let claim = Claim::of(&ticket);
            let reserved = self.admission.reserve(Nanos(0), &ticket, claim, |_| false).unwrap();
            self.table.insert(&ticket, reserved).then_some(ticket)
        }
    }

    #[test]
    fn pitfall_52_a_request_id_in_flight_is_refused_until_it_is_answered() {
        let mut rig = Rig::new();
        let first = rig.admit(1, 7, 10).unwrap();
        let _others = [rig.admit(2, 7, 10).unwrap(), rig.admit(1, 3, 10).unwrap()];
        assert!(rig.admit(1, 7, 10).is_none() && rig.admit(1, 3, 10).is_none());
        assert!(rig.table.cancel(&first));
        let again = rig.admit(1, 7, 10).unwrap();
        assert!(!rig.table.finish(&first), "it is never answered in the name of the second");
        assert!(rig.table.finish(&again));
    }

    #[test]
    fn a_closed_connections_requests_are_not_answered_but_expire() {
        let mut rig = Rig::new();
        let tickets = [(1, 1), (1, 2), (2, 1)].map(|(conn, id)| rig.admit(conn, id, 10).unwrap());
        assert_eq!(rig.table.abandon(1), 2);
        assert!(!rig.table.finish(&tickets[0]) && rig.table.finish(&tickets[2]));
        assert!(!rig.table.anybody_waits());
        let late = rig.table.take_late(Nanos::from_millis(10));
        assert!(late.len() == 1 && Rc::ptr_eq(&late[0], &tickets[1]));
    }

    #[test]
    fn memory_returns_with_the_last_ticket() {
        let mut rig = Rig::new();
        let ticket = rig.admit(1, 1, 10).unwrap();
        let in_log = Rc::clone(&ticket);
        rig.table.cancel(&ticket);
        drop(ticket);
        assert!(rig.admission.reserved_bytes() > 0);
        drop(in_log);
        assert_eq!((rig.admission.reserved_bytes(), rig.table.check()), (0, Ok(())));
    }

    #[test]
    fn timers_of_ended_requests_do_not_pile_up() {
        let mut rig = Rig::new();
        let _slow = rig.admit(1, 0, 20).unwrap();
        for id in 1..10_000 {
            let ticket = rig.admit(1, id, 30).unwrap();
            rig.table.finish(&ticket);
        }
        assert!(rig.table.timers.len() <= 2 + MIN_TIMERS);
        assert_eq!(rig.table.next_expiry(), Nanos::from_millis(20));
    }

    #[test]
    fn a_request_without_a_holder_is_found() {
        let mut rig = Rig::new();
        drop(rig.admit(1, 1, 10));
        assert!(rig.table.check().unwrap_err().contains("nothing works for"));
    }

    #[test]
    #[should_panic(expected = "a request ends only once")]
    fn a_second_reply_is_a_bug() {
        let mut rig = Rig::new();
        let ticket = rig.admit(1, 1, 10).unwrap();
        rig.table.finish(&ticket);
        rig.table.finish(&ticket);
    }
}
