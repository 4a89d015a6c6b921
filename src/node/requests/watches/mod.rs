//! Watches: which changes does a range have from a sequence number on?
//!
//! ```text
//!  WATCH ─▶ ready ─┬─ older than the history ────────────────▶ SNAPSHOT_TOO_OLD
//!            ▲  ▲  ├─ older than the buffer ─▶ search of the tables ─▶ ready, with what was found
//!            │  │  ├─ changes in the buffer ─▶ perhaps a delay ─▶ reply
//!            │  │  └─ no change yet ─▶ waiting ─┬─ apply has one ──▶ ready
//!            │  │                               └─ its time ends ──▶ reply: "no change up to M"
//!            │  └ a turn looks at a bounded number of changes
//!            └ the first one of a cluster waits until there is a history
//! ```
//!
//! | file | what |
//! |---|---|
//! | `waiting`, `ranges` | the watches that wait for a change, by key and range |
//! | `pacing` | the watches whose reply is delayed, so that it carries more changes |
//! | `searches` | the watches that wait for a search, and which search is next |
//! | `search` | runs the searches |
//! | `found` | what the last searches have found |
//! | `leaving` | deadlines, closed connections, and the end of the node |
//! | `rights` | users that change while a watch waits |
//!
//! A watch has no queue: the reply says up to where it is complete, and the client asks again from
//! there, this node or another one. So a slow client costs nothing, and a reply without changes
//! cannot overtake a change.
//!
//! Invariants:
//! - `next` of a watch is the first sequence number whose changes it does not know. Everything
//!   before it is in no reply twice, and is never left out.
//! - Watches are counted apart from other requests
//!   ([`Admission`](crate::requests::admission::Admission)), because they may wait for minutes.
//!   They do not make others wait.
//! - Rights are judged again before every reply with changes, and soon after users have changed.
//! - A node that is about to stop answers at once. Its clients continue at another node.

use crate::Action;
use crate::FEATURE_HISTORY;
use crate::replica::state_machine::{Lookup, ReadFault, StateMachine};
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::admission::{Arrival, Ticket};
use crate::requests::reads::fault_code;
use crate::types::error_reply;
use beachdb_base::batch::WriteBatch;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::change::{Change, Changes, ChangesOf};
use beachdb_base::limits::{
    MAX_DEADLINE_MS, MAX_SCAN_BYTES, READ_TURN_BYTES, SCAN_SLICE_STEPS, SCAN_TURN_STEPS,
};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{self as proto, ErrorCode, Response};
use beachdb_raft::{LogStore, Role};
use found::Found;
use pacing::Pacing;
use ranges::KeyRange;
use searches::Searches;
use std::collections::BTreeSet;
use waiting::Waiting;

mod found;
mod leaving;
mod pacing;
mod ranges;
mod rights;
mod search;
mod searches;
mod waiting;

/// A client that wants to know of changes.
#[derive(Debug)]
struct Watch {
    ticket: Ticket,
    range: KeyRange,
    /// The first sequence number whose changes it does not know.
    next: SequenceNumber,
    /// Whether `next` was once in the history.
    has_begun: bool,
    was_delayed: bool,
    max_bytes: usize,
    received_at: Nanos,
    /// It is answered at this time, even without changes.
    until: Nanos,
}

impl Watch {
    /// It was waiting, has no changes before `next`, and is looked at from now on. The time that it
    /// waited is the client's.
    fn continued(mut self, now: Nanos, next: SequenceNumber) -> Self {
        self.next = self.next.max(next);
        self.ticket.path = Breakdown::begun(now, self.ticket.path.request_bytes());
        self
    }

    fn question(&self, through: SequenceNumber) -> ChangesOf<'_> {
        ChangesOf {
            start: &self.range.start,
            end: self.range.end.as_deref(),
            from: self.next,
            through,
            max_bytes: self.max_bytes,
        }
    }
}

impl Extend<Watch> for FairQueue<Watch> {
    fn extend<I: IntoIterator<Item = Watch>>(&mut self, watches: I) {
        watches.into_iter().for_each(|watch| self.push(watch.ticket.requester(), watch));
    }
}

/// Watches that were admitted and not answered.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    ready: FairQueue<Watch>,
    /// They need changes that only the tables have.
    searches: Searches,
    found: Found,
    waiting: Waiting,
    pacing: Pacing,
    /// Those that do not wait yet, and shall not wait for a change.
    impatient: BTreeSet<crate::Origin>,
    /// There is no history yet.
    early: Vec<Watch>,
    /// When the leader is next asked to begin the history.
    ask_at: Nanos,
    /// When users had last changed, as far as the waiting ones were judged by that.
    judged_at: Nanos,
    /// Those up to this one are judged; `None`: all, or none.
    judged_to: Option<crate::Origin>,
}

impl Watches {
    /// Those that wait for a change, or for the end of their delay.
    pub fn waiting(&self) -> usize {
        self.waiting.len() + self.pacing.len()
    }

    /// The number of replies that were delayed since the start.
    pub const fn delays(&self) -> u64 {
        self.pacing.delays
    }

    /// Whether a turn would find something to do without any event.
    pub fn has_runnable(&self) -> bool {
        !self.ready.is_empty() || self.judged_to.is_some() || self.waiting.is_behind()
    }

    /// Ends the time for which a watch waits.
    pub fn end_wait(&mut self, now: Nanos, origin: crate::Origin) {
        match self.waiting.take_now(now, origin).or_else(|| self.pacing.take(now, origin)) {
            Some(watch) => self.ready.extend([Watch { until: watch.received_at, ..watch }]),
            None => drop(self.impatient.insert(origin)),
        }
    }

    /// When the first one stops waiting.
    pub fn next_end(&self) -> Option<Nanos> {
        self.waiting.next_end().into_iter().chain(self.pacing.next_due()).min()
    }
}

impl Requests {
    /// Only the leader can begin the history, but other nodes can ask it to.
    fn may_begin_history<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        now: Nanos,
    ) -> bool {
        replica.raft.role() == Role::Leader || self.may_reach_leader(replica, now)
    }

    fn ask_for_history<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let is_due = replica.raft.role() != Role::Leader && self.watches.ask_at <= now;
        if is_due && self.send_wish(replica, WriteBatch::floor(SequenceNumber::ZERO), out) {
            self.watches.ask_at = now.plus(replica.config.raft.heartbeat_ns);
        }
    }

    /// Watches wait for the history to begin. On a follower, each heartbeat leads here.
    fn tend_early<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let has_begun = replica.replicated.floor().is_some();
        if has_begun || replica.is_stopping() || !self.may_begin_history(replica, now) {
            self.watches.ready.extend(self.watches.early.drain(..));
        } else {
            self.ask_for_history(replica, now, out);
        }
    }

    pub(crate) fn admit_watch<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        (from, wait_ms, max_bytes): (SequenceNumber, u32, u32),
        (start, end): (&[u8], &[u8]),
    ) -> Result<(), Response> {
        if let Some(lack) = replica.lacks_replay() {
            return Err(self.refuse_stale(replica, arrival.opcode, lack));
        }
        if replica.replicated.floor().is_none() {
            if !self.may_begin_history(replica, now) {
                return Err(replica.no_leader(arrival.opcode));
            }
            self.check_feature(replica, "watches", FEATURE_HISTORY)?;
            replica.await_history();
        }
        let wait_ns = u64::from(wait_ms).min(MAX_DEADLINE_MS) * 1_000_000;
        // The client waits for a change first, and then for the answer.
        let arrival = Arrival { deadline: arrival.deadline.plus(wait_ns), ..*arrival };
        let is_poll = wait_ms == 0 && from != SequenceNumber::ZERO;
        let ticket = self.admission.admit_watch(now, &arrival, is_poll)?;
        let max_bytes = match max_bytes as usize {
            0 => MAX_SCAN_BYTES,
            bytes => bytes.min(MAX_SCAN_BYTES),
        };
        let end = (!end.is_empty()).then(|| end.into());
        let range = KeyRange { start: start.into(), end };
        let received_at = arrival.received_at;
        let until = received_at.plus(wait_ns);
        // "From now on" means from its arrival on, even if there is no history yet.
        let has_begun = from == SequenceNumber::ZERO;
        let next = if has_begun { replica.machine.last_seq().next() } else { from };
        let watch = Watch {
            ticket,
            range,
            next,
            has_begun,
            was_delayed: false,
            max_bytes,
            received_at,
            until,
        };
        self.watches.ready.extend([watch]);
        Ok(())
    }

    /// Answers what can be answered, as far as the turn's share goes.
    pub(crate) fn serve_watches<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let watches = &mut self.watches;
        if beachdb_base::planted!(ProgressOvertakesChange) {
            let ended = watches.waiting.take_ended(now).into_iter();
            let last = replica.machine.last_seq().next();
            watches.ready.extend(ended.map(|watch| watch.continued(now, last)));
        }
        watches.ready.extend(watches.waiting.take_changed(now, &replica.recent_changes));
        let is_stopping = replica.is_stopping();
        if is_stopping {
            watches.ready.extend(watches.waiting.take_rest(now));
            watches.ready.extend(watches.searches.take_rest());
            watches.ready.extend(watches.pacing.take_rest());
        } else {
            watches.waiting.is_crowded = self.admission.has_many_watches();
            watches.ready.extend(watches.waiting.take_ended(now));
            watches.ready.extend(std::iter::from_fn(|| watches.pacing.take_due(now)));
        }
        watches.found.forget_old(now);
        if !watches.early.is_empty() {
            self.tend_early(replica, now, out);
        }
        self.judge_waiting(replica, now, out);
        let (mut steps, mut turn_bytes) = (SCAN_TURN_STEPS, 0);
        while steps > 0 && turn_bytes < READ_TURN_BYTES {
            let Some(watch) = self.watches.ready.pop() else { break };
            let (requester, first) = (watch.ticket.requester(), out.len());
            self.look_for_changes(replica, now, watch, &mut steps, out);
            let bytes = out[first..].iter().map(change_bytes).sum();
            self.watches.ready.charge(requester, bytes);
            turn_bytes += bytes;
        }
        if self.watches.ready.is_empty() {
            let Watches { impatient, searches, early, .. } = &mut self.watches;
            impatient.retain(|origin| {
                searches.has(origin) || early.iter().any(|watch| watch.ticket.origin == *origin)
            });
        }
        self.start_searches(replica, now, out);
    }

    /// Answers a watch, or finds out what it waits for.
    fn look_for_changes<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        mut watch: Watch,
        steps: &mut usize,
        out: &mut Vec<Action>,
    ) {
        *steps = steps.saturating_sub(1);
        if self.watches.impatient.remove(&watch.ticket.origin) {
            watch.until = watch.received_at;
        }
        let ticket = &watch.ticket;
        if !self.admission.is_open(ticket) {
            return self.admission.finish(ticket);
        }
        if ticket.deadline <= now {
            self.expired_in_queue(replica, now, ticket, out);
            return self.admission.finish(ticket);
        }
        if let Err(denied) = self.check_watch_again(replica, &watch) {
            return self.admission.end(now, ticket, denied, out);
        }
        let is_stopping = replica.is_stopping();
        if replica.replicated.floor().is_none() {
            let refused = match replica.phase {
                Phase::Running if !is_stopping && self.may_begin_history(replica, now) => {
                    self.ask_for_history(replica, now, out);
                    self.admission.expects_deadline(ticket.deadline);
                    return self.watches.early.push(watch);
                }
                Phase::Running => replica.no_leader(ticket.opcode),
                _ => replica.refuse_stopping(ticket.opcode),
            };
            return self.admission.end(now, ticket, refused, out);
        }
        let (first, last) = (replica.first_change(), replica.machine.last_seq());
        let is_recent = watch.next >= replica.recent_changes.from();
        if !is_recent {
            replica.recent_changes.grow();
        }
        if watch.next < first && !(watch.has_begun && is_recent) {
            let refused = too_old(ticket, watch.next, first);
            return self.admission.end(now, ticket, refused, out);
        }
        watch.has_begun = true;
        if watch.next > last {
            let has_waited = watch.until > watch.received_at && watch.until <= now;
            if has_waited && !is_stopping && replica.raft.leader().is_none() {
                // It may have been removed or cut off. Another node may know of changes.
                let refused = replica.no_leader(ticket.opcode);
                return self.admission.end(now, ticket, refused, out);
            }
            if is_stopping || watch.until <= now {
                // A later number may still get changes.
                let none = Changes { changes: Vec::new(), through: watch.next.prev().min(last) };
                return self.end_watch(replica, now, &watch, none, out);
            }
            return self.watches.waiting.add(watch);
        }
        if is_recent {
            let found = replica.recent_changes.read(&watch.question(last), steps);
            // A delay would add nothing to a reply that is full.
            let has_room = found.through >= last
                && found.changes.iter().map(Change::size).sum::<usize>() < watch.max_bytes;
            if let Some(newest) = found.changes.last().filter(|_| has_room && !is_stopping) {
                let Some(admitted) = self.watches.pacing.admit(now, watch, newest.seq) else {
                    return;
                };
                watch = admitted;
            }
            return self.changes_found(replica, now, watch, found, out);
        }
        if let Some(found) = self.watches.found.read(&watch.range, watch.next, watch.max_bytes) {
            return self.changes_found(replica, now, watch, found, out);
        }
        if is_stopping {
            // Another node can read them.
            let refused = replica.refuse_stopping(ticket.opcode);
            return self.admission.end(now, ticket, refused, out);
        }
        match replica.machine.changes(&watch.question(last)) {
            Ok(Lookup::Ready(found)) => {
                *steps = steps.saturating_sub(SCAN_SLICE_STEPS / 4);
                self.changes_found(replica, now, watch, found, out);
            }
            Ok(Lookup::Disk(_)) => {
                // While it waited for a change, no timer watched its deadline.
                self.admission.expects_deadline(ticket.deadline);
                self.watches.searches.add(watch);
            }
            Err(fault) => self.watch_failed(replica, now, &watch, &fault, out),
        }
    }

    /// Answers a watch with what was found. If that is nothing, it continues after it.
    fn changes_found<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        mut watch: Watch,
        found: Changes,
        out: &mut Vec<Action>,
    ) {
        if !found.changes.is_empty() {
            return self.end_watch(replica, now, &watch, found, out);
        }
        watch.next = watch.next.max(found.through.next());
        self.watches.ready.extend([watch]);
    }

    fn end_watch<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        watch: &Watch,
        changes: Changes,
        out: &mut Vec<Action>,
    ) {
        let response = Response::Changes { floor: replica.first_change(), changes };
        self.admission.end(now, &watch.ticket, response, out);
    }

    fn watch_failed<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        watch: &Watch,
        fault: &ReadFault,
        out: &mut Vec<Action>,
    ) {
        let refused = match fault {
            ReadFault::SnapshotTooOld { oldest, .. } => {
                too_old(&watch.ticket, watch.next, replica.first_change().max(*oldest))
            }
            ReadFault::Failed(what) => {
                replica.read_faults.met(now, what);
                watch.ticket.refusal(fault_code(fault), fault.to_string())
            }
        };
        self.admission.end(now, &watch.ticket, refused, out);
    }
}

fn too_old(ticket: &Ticket, from: SequenceNumber, first: SequenceNumber) -> Response {
    let message = format!(
        "the history begins at sequence number {first}, and changes from {from} on were requested. Read the keys again with SCAN, and \
         watch from the number after its snapshot"
    );
    error_reply(ErrorCode::SnapshotTooOld, proto::Effect::refused(ticket.opcode), message)
}

/// Bytes of the changes that an action carries.
fn change_bytes(action: &Action) -> usize {
    match action {
        Action::Reply { response: Response::Changes { changes, .. }, .. } => {
            changes.changes.iter().map(Change::size).sum()
        }
        _ => 0,
    }
}
