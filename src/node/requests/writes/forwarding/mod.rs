//! [`Forwarding`]: the writes of a node that does not lead. The node sends them to the leader, and answers each one when it has
//! applied the entry itself. [`proposals`](crate::requests::writes::proposals) is the leader's side.
//!
//! ```text
//!  turn ─▶ waiting ── PROPOSE ──▶ sent ── reply with an index ──▶ placed ── its entry is applied ──▶ answered
//!             ▲                    │                                │  ▲
//!             ├── not appended ────┤                                │  └── writes that this node proposed while it led
//!             └────────────────────┴─ a later term's entry is ──────┘
//!                                     applied first
//! ```
//!
//! Invariants:
//! - A write returns to `waiting` only if it is certain that its last proposal will never be
//!   applied. So it is applied at most once.
//! - `placed`, `sent`, `waiting`, and the turn are in the order of admission. At most one proposal
//!   has no reply, and nothing is proposed in a term before the writes of earlier terms are
//!   decided. So the writes of a connection are applied in order.
//! - Every write keeps its place in the queue of [`admission`](crate::requests::admission), which
//!   bounds the memory.
//! - A write in `waiting` is refused as not applied after [`PATIENCE_TIMEOUTS`] without progress,
//!   so that its client can use another node. The other writes wait until their deadlines.

use crate::Action;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::{Admission, Arrival, Ticket};
use crate::requests::drain::PATIENCE_TIMEOUTS;
use crate::requests::txns::Txns;
use crate::requests::writes::{Answer, not_leader};
use beachdb_base::batch::{BATCH_HEADER_BYTES, kind};
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_proto as proto;
use beachdb_proto::Opcode;
use beachdb_raft::{Entry, LogStore, Role};
use bytes::Bytes;
use sent::Sent;
use std::collections::{BTreeSet, VecDeque};

mod exchange;
mod sent;

/// A write that may have to be proposed (again).
pub(crate) struct Pending {
    pub ticket: Ticket,
    pub batch: Bytes,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Forwarding {
    /// The connections whose clients have asked for `NOT_LEADER` instead.
    redirected: BTreeSet<u64>,
    /// In no log.
    waiting: VecDeque<Pending>,
    /// The proposal without a reply.
    sent: Option<Sent>,
    /// In the log of the leader of `term`, by index.
    placed: VecDeque<(LogIndex, Pending)>,
    /// The term of `sent` and `placed`.
    term: Term,
    /// The run and the number of the last proposal; the number is 0 before the first one.
    last: (u64, u64),
    /// The leader wants no proposal before this time, or before this entry is applied here.
    paused_until: (Nanos, LogIndex),
    /// Since when `waiting` has made no progress.
    waits_since: Nanos,
}

/// Whether a node that does not lead can forward writes.
#[derive(Clone, Copy)]
enum Path {
    /// To this leader.
    Open(ReplicaId),
    /// Not now, but writes may wait until this time.
    Blocked(Nanos),
    /// Clients must use another node.
    Closed,
}

impl Forwarding {
    /// The client of a connection wants `NOT_LEADER` from a node that does not lead, or no longer
    /// does.
    pub fn redirect(&mut self, conn: u64, wanted: bool) {
        if wanted {
            self.redirected.insert(conn);
        } else {
            self.redirected.remove(&conn);
        }
    }

    fn takes(&self, conn: u64, opcode: Opcode) -> bool {
        opcode != Opcode::Admin && !self.redirected.contains(&conn)
    }

    /// Whether there are no writes at all.
    pub fn is_idle(&self) -> bool {
        !self.has_undecided() && self.waiting.is_empty()
    }

    /// Whether a write may be in a leader's log.
    pub fn has_undecided(&self) -> bool {
        self.sent.is_some() || !self.placed.is_empty()
    }

    /// The role, the term, or the leader changed.
    pub const fn leader_changed(&mut self, now: Nanos) {
        self.paused_until = (Nanos::ZERO, LogIndex::ZERO);
        self.waits_since = now;
    }

    /// These committed entries are about to be applied.
    pub fn will_apply(&mut self, entries: &[Entry]) {
        let Some(sent) = &mut self.sent else { return };
        let is_placed = |index| self.placed.binary_search_by_key(&index, |(at, _)| *at).is_ok();
        for entry in entries.iter().filter(|entry| entry.term == self.term) {
            if sent.may_be_at(entry.index) && !is_placed(entry.index) {
                sent.compare(entry);
            }
        }
    }

    /// An entry was applied. `leader` is where clients reach the leader.
    pub fn applied(
        &mut self,
        now: Nanos,
        answer: &Answer,
        leader: &str,
        (admission, txns): (&mut Admission, &mut Txns),
        out: &mut Vec<Action>,
    ) {
        let (index, term) = answer.at;
        let is_at_first = self.placed.front().is_some_and(|(at, _)| *at == index);
        let takes_any = beachdb_base::planted!(OrphanTakesAnyEntry) && !self.placed.is_empty();
        if term != self.term && !takes_any {
            // A log that has a later entry of the term also has the first one.
            if term > self.term || is_at_first {
                self.term_is_over(now, leader, admission, out);
            }
        } else if let Some((_, mut write)) = self.placed.pop_front_if(|_| is_at_first) {
            write.ticket.path.until(Stage::Commit, now);
            answer.send(now, write.ticket, (admission, txns), out);
        } else if let Some(sent) = &mut self.sent {
            sent.applied(answer);
        }
    }

    /// A snapshot took the place of the entries up to `index`, which is of `term`.
    pub fn installed(
        &mut self,
        now: Nanos,
        (index, term): (LogIndex, Term),
        leader: &str,
        admission: &mut Admission,
        out: &mut Vec<Action>,
    ) {
        while let Some((_, write)) = self.placed.pop_front_if(|(at, _)| *at <= index) {
            let why = "this node received a snapshot in place of the log entry of the write";
            unknown(now, write.ticket, (why, leader), admission, out);
        }
        if let Some(sent) = &mut self.sent {
            sent.skipped_to(index);
        }
        if term > self.term && self.has_undecided() {
            self.term_is_over(now, leader, admission, out);
        }
    }

    /// No more entries of `self.term` will be applied: the undecided writes wait for the next
    /// leader, if it is certain that they were not applied.
    fn term_is_over(
        &mut self,
        now: Nanos,
        leader: &str,
        admission: &mut Admission,
        out: &mut Vec<Action>,
    ) {
        let mut again: Vec<Pending> = self.placed.drain(..).map(|(_, write)| write).collect();
        if let Some(sent) = self.sent.take() {
            // The entries of `sent` follow those of `placed`.
            let doubts = if again.is_empty() { sent.doubts() } else { Vec::new() };
            let mut writes = sent.writes.into_iter();
            for (may_be_applied, Pending { ticket, .. }) in doubts.into_iter().zip(&mut writes) {
                if may_be_applied {
                    let why = "the leader changed, and its reply to this node was lost";
                    unknown(now, ticket, (why, leader), admission, out);
                } else {
                    let message = "the leader changed, and the write was not applied; it is not proposed again, because a later one may have been applied";
                    let refused = not_leader(proto::Effect::NotApplied, leader, message);
                    admission.end(now, &ticket, refused, out);
                }
            }
            again.extend(writes);
        }
        self.waits_since = now;
        self.wait_again(again, admission);
    }

    /// These writes are in no log, and were admitted before all that wait.
    fn wait_again(&mut self, writes: Vec<Pending>, admission: &mut Admission) {
        for write in writes.into_iter().rev() {
            if admission.is_open(&write.ticket) {
                self.waiting.push_front(write);
            } else {
                admission.forget(&write.ticket);
            }
        }
    }

    /// Takes out the writes that are in no log.
    pub fn take_waiting(&mut self) -> Vec<Ticket> {
        self.waiting.drain(..).map(|write| write.ticket).collect()
    }

    /// Takes out all other writes.
    pub fn take_undecided(&mut self) -> Vec<Ticket> {
        let sent = self.sent.take().into_iter().flat_map(|sent| sent.writes);
        self.placed.drain(..).map(|(_, write)| write).chain(sent).map(|w| w.ticket).collect()
    }
}

/// Answers a write whose outcome this node cannot learn.
fn unknown(
    now: Nanos,
    mut ticket: Ticket,
    (why, leader): (&str, &str),
    admission: &mut Admission,
    out: &mut Vec<Action>,
) {
    ticket.path.until(Stage::Commit, now);
    let message = format!("{why}, so the write may or may not have been applied");
    admission.end(now, &ticket, not_leader(proto::Effect::Unknown, leader, message), out);
}

impl Requests {
    fn path<L: LogStore, S: StateMachine>(&self, replica: &Replica<L, S>) -> Path {
        // The answer comes from this node's own apply.
        let cannot_apply = replica.is_read_only() || replica.serves_badly();
        if cannot_apply || replica.is_stopping() || !replica.is_member() {
            return Path::Closed;
        }
        let Some(leader) = replica.raft.leader() else {
            let until = self.moving.lost_at().map(|at| at.plus(patience_ns(replica)));
            return until.map_or(Path::Closed, Path::Blocked);
        };
        // With an entry of the leader's term, this node has applied all earlier changes of users,
        // and decided all earlier writes.
        let is_in_term = replica.machine.applied().1 == replica.raft.term()
            || beachdb_base::planted!(ProposesAgainEarly);
        let is_current = is_in_term && replica.has_caught_up() && replica.knows_users();
        match replica.knows_proposals(leader) {
            Some(false) => Path::Closed,
            Some(true) if is_current => Path::Open(leader),
            _ => Path::Blocked(Nanos::MAX),
        }
    }

    /// When the waiting writes are refused, if nothing changes.
    fn refuses_at<L: LogStore, S: StateMachine>(&self, replica: &Replica<L, S>) -> Nanos {
        let stalled_at = self.forwarding.waits_since.plus(patience_ns(replica));
        match self.path(replica) {
            Path::Open(_) => stalled_at,
            Path::Blocked(until) => until.min(stalled_at),
            Path::Closed => Nanos::ZERO,
        }
    }

    /// Whether this node, which does not lead, admits a write in order to forward it.
    pub(crate) fn forwards<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
    ) -> bool {
        self.forwarding.takes(arrival.origin.conn, arrival.opcode)
            && self.may_reach_leader(replica, now)
    }

    /// Whether it is worth waiting until this node, which does not lead, can propose something.
    pub(crate) fn may_reach_leader<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
    ) -> bool {
        match self.path(replica) {
            Path::Open(_) => true,
            Path::Blocked(until) => now < until,
            Path::Closed => false,
        }
    }

    /// This node no longer leads in `term`. Its log had these entries after the last applied one.
    pub(crate) fn deposed(&mut self, term: Term, entries: &[Entry]) {
        let takes = |ticket: &Ticket| self.forwarding.takes(ticket.origin.conn, ticket.opcode);
        let placed = self.writes.take_proposed(entries, takes);
        // A leader proposes no write while those of an earlier term are undecided.
        if !placed.is_empty() {
            self.forwarding.term = term;
            self.forwarding.placed.extend(placed);
        }
    }

    /// The end of a turn. A node that does not lead takes the turn's writes, and sends what it can.
    /// A leader puts the waiting writes before the turn's.
    pub(super) fn forward_turn<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if replica.phase == Phase::Closing {
            return;
        }
        let is_early = beachdb_base::planted!(ProposesAgainEarly);
        if is_early && self.forwarding.has_undecided() && self.forwarding.term < replica.raft.term()
        {
            self.forwarding.term_is_over(now, "", &mut self.admission, out);
        }
        self.ask_for_reply(replica, now, out);
        if replica.raft.role() == Role::Leader {
            if !self.forwarding.waiting.is_empty() && !self.holds_writes(replica) {
                self.writes.put_first(self.forwarding.waiting.drain(..));
            }
            return;
        }
        if self.moving.is_on() {
            return;
        }
        if self.writes.has_turn() && replica.phase == Phase::Running {
            self.take_turn(replica, now, out);
        }
        if self.forwarding.waiting.is_empty() {
            return;
        }
        if self.refuses_at(replica) <= now {
            self.refuse_waiting(replica, now, out);
        } else if let Some((leader, at)) = self.next_proposal(replica)
            && at <= now
        {
            self.send_proposal(replica, now, leader, out);
        }
    }

    fn take_turn<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if self.forwarding.waiting.is_empty() && self.forwarding.sent.is_none() {
            self.forwarding.waits_since = now.max(self.forwarding.waits_since);
        }
        for write in self.writes.take_pending() {
            let Ticket { origin, opcode, .. } = write.ticket;
            let is_like_write = match write.batch.get(BATCH_HEADER_BYTES) {
                Some(&kind::FLOOR) => true,
                Some(&kind::ACCESS) => replica.may_forward_user_changes(),
                _ => false,
            };
            if self
                .forwarding
                .takes(origin.conn, if is_like_write { Opcode::Write } else { opcode })
            {
                self.forwarding.waiting.push_back(write);
            } else {
                self.admission.end(now, &write.ticket, replica.no_leader(opcode), out);
            }
        }
    }

    /// To which leader the next proposal goes, and when; `None`: it waits for an event.
    fn next_proposal<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<(ReplicaId, Nanos)> {
        let Path::Open(leader) = self.path(replica) else { return None };
        let (at, index) = self.forwarding.paused_until;
        let is_free = self.forwarding.sent.is_none() && index <= replica.machine.applied().0;
        is_free.then_some((leader, at))
    }

    fn refuse_waiting<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let is_silent = |leader: &ReplicaId| {
            self.forwarding.sent.is_some() || replica.knows_proposals(*leader).is_none()
        };
        let silent = replica.raft.leader().filter(is_silent);
        for ticket in self.forwarding.take_waiting() {
            let refused = match replica.phase {
                Phase::Running => self.refuse_unanswered(replica, ticket.opcode, silent),
                _ => replica.refuse_stopping(ticket.opcode),
            };
            self.admission.end(now, &ticket, refused, out);
        }
    }

    /// When [`Requests::forward_turn`] has something to do, without another event.
    pub(crate) fn forwarding_due_at<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<Nanos> {
        if self.forwarding.is_idle() || replica.phase == Phase::Closing {
            return None;
        }
        let ask_at = self.forwarding.sent.as_ref().map(|sent| sent.ask_at);
        let waiting_at = if self.forwarding.waiting.is_empty() || self.holds_writes(replica) {
            None
        } else if replica.raft.role() == Role::Leader {
            Some(Nanos::ZERO)
        } else {
            let send_at = self.next_proposal(replica).map_or(Nanos::MAX, |(_, at)| at);
            Some(send_at.min(self.refuses_at(replica)))
        };
        ask_at.into_iter().chain(waiting_at).min()
    }

    /// Answers the writes whose deadline has passed, and returns the earliest deadline of the
    /// others.
    pub(crate) fn expire_forwarded<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) -> Nanos {
        let is_late = |write: &Pending| write.ticket.deadline <= now;
        for write in std::mem::take(&mut self.forwarding.waiting) {
            if is_late(&write) {
                self.expired_in_queue(replica, now, &write.ticket, out);
                self.admission.finish(&write.ticket);
            } else {
                self.forwarding.waiting.push_back(write);
            }
        }
        let (Forwarding { waiting, sent, placed, .. }, admission) =
            (&mut self.forwarding, &mut self.admission);
        let mut earliest = waiting.iter().map(|write| write.ticket.deadline).min();
        let unanswered = sent.iter_mut().flat_map(|sent| &mut sent.writes);
        for Pending { ticket, .. } in placed.iter_mut().map(|(_, write)| write).chain(unanswered) {
            if ticket.deadline > now {
                earliest = Some(earliest.map_or(ticket.deadline, |at| at.min(ticket.deadline)));
            } else if admission.is_open(ticket) {
                admission.counters.expired_after_propose += 1;
                let effect = if beachdb_base::planted!(ExpiredSaysNotApplied) {
                    proto::Effect::NotApplied
                } else {
                    proto::Effect::Unknown
                };
                ticket.path.until(Stage::Commit, now);
                admission.reply(now, ticket, ticket.expired(now, effect), out);
            }
        }
        placed.retain(|(_, write)| {
            if is_late(write) {
                admission.finish(&write.ticket);
            }
            !is_late(write)
        });
        // The reply names writes by their positions, so they leave together.
        if let Some(sent) = sent.take_if(|sent| sent.writes.iter().all(is_late)) {
            sent.writes.iter().for_each(|write| admission.finish(&write.ticket));
        }
        earliest.unwrap_or(Nanos::MAX)
    }
}

const fn patience_ns<L, S>(replica: &Replica<L, S>) -> u64 {
    PATIENCE_TIMEOUTS * replica.config.raft.election_timeout_ns
}
