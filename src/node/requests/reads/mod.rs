//! [`Reads`]: the path of a read. It is turn → read index → applied that far → memory or the
//! [`disk`] → reply.
//!
//! The path is the same in every role, but a follower's Raft asks the leader for the read index. If
//! the leader does not answer within an election timeout, or stops leading, the round's reads wait
//! for the [next leader](next_leader).
//!
//! The reads that arrive during a round of read index form the next round. It begins after the
//! reply, or after a short pause if the leader is far away.
//!
//! A read of one key or one lease is answered at once if it is in memory. Longer reads continue as
//! [tasks]: see [`gets`], [`scans`], [`txns`], and [`listings`].
//!
//! A turn has one or more *passes*, each of which is a call of `Requests::serve`.
//! A pass answers about [`READ_TURN_BYTES`]. Reads that have to wait for a later one, for memory,
//! or for the disk are in [`FairQueue`]s, so large reads delay neither another user's reads nor
//! [small](size) reads.
//!
//! A stale read skips the read index and the wait for it. It sees the applied state, and its reply
//! reports the [age](crate::requests::freshness) of that state. After a restart, it is refused
//! until the node has applied everything that it knows to be committed.

use super::admission::fair_queue::FairQueue;
use super::admission::{Claim, access, regions};
use super::context::Context;
use super::leases::{LeaseQuery, listings};
use super::table::{Slot, State, Ticket};
use super::{barrier, gates, leadership, tasks, txns};
use crate::{Action, Origin};
use beachdb_base::limits::READ_TURN_BYTES;
use beachdb_base::memory::allocated_bytes;
use beachdb_base::trace::Stage;
use beachdb_base::txn::TxnResult;
use beachdb_base::{LogIndex, Nanos, ReplicaId, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, MultiGetRequest, Refusal, Reply, Response};
use beachdb_proto::{ScanRequest, found_bytes};
use beachdb_raft::ReadId;
use beachdb_store::kv::ReadFault;
use beachdb_store::txn::decoded::DecodedTxn;
use next_leader::NextLeader;
use scans::ScanPlan;
use size::ReadSize;
use snapshot::{PagePins, Pin};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

pub mod disk;
mod gets;
mod next_leader;
pub mod pager;
pub mod pinned_snapshots;
mod scans;
pub mod size;
pub mod snapshot;

/// Most rounds in flight.
const MAX_ROUNDS: usize = 32;

/// The operation of a read.
#[derive(Debug)]
pub(crate) enum ReadWork {
    Get {
        key: Box<[u8]>,
        snapshot: SequenceNumber,
    },
    MultiGet {
        keys: Vec<Box<[u8]>>,
        snapshot: SequenceNumber,
    },
    Scan(Box<ScanPlan>),
    /// A transaction without changes.
    Txn(Arc<DecodedTxn>),
    /// Only the last sequence number.
    LastSeq,
    Leases(LeaseQuery),
}

impl ReadWork {
    pub fn multi_get(request: &MultiGetRequest<'_>) -> Self {
        let keys = request.keys().map(Box::from).collect();
        Self::MultiGet { keys, snapshot: request.snapshot }
    }

    pub fn scan(request: &ScanRequest<'_>) -> Self {
        Self::Scan(Box::new(ScanPlan::new(request)))
    }

    /// The memory of a read whose request has `request_bytes`.
    fn memory_bytes(&self, request_bytes: usize) -> usize {
        match self {
            Self::MultiGet { keys, .. } => {
                keys.iter().map(|key| size_of_val(key) + allocated_bytes(key)).sum()
            }
            Self::Txn(txn) => txn.bytes,
            // A scan of a prefix also holds the end of the prefix.
            Self::Scan(_) => 2 * request_bytes,
            Self::Get { .. } | Self::LastSeq | Self::Leases(_) => request_bytes,
        }
    }
}

#[derive(Debug)]
struct Read {
    ticket: Ticket,
    work: ReadWork,
    is_stale: bool,
}

/// A round of read index.
#[derive(Debug)]
struct Round {
    id: ReadId,
    /// The leader when the round began, if one was known.
    leader: Option<ReplicaId>,
    begun_at: Nanos,
    answer: Answer,
    reads: Vec<Read>,
}

#[derive(Clone, Copy, Debug)]
enum Answer {
    Waiting,
    Index(LogIndex),
    NotLeader,
}

/// The reads that are admitted and not executed yet.
#[derive(Default)]
pub(crate) struct Reads {
    /// The reads that have arrived since the last round began.
    next_round: Vec<Read>,
    /// The stale reads of this turn.
    stale: Vec<Read>,
    /// The rounds in flight, oldest first.
    rounds: VecDeque<Round>,
    last_round: u64,
    /// The reads of `next_round` had a leader that did not answer.
    next_leader: NextLeader,
    /// The reads that wait for a turn with bytes left, or for memory.
    backlog: FairQueue<Read>,
    /// Bytes of the values in the replies of this turn.
    turn_bytes: usize,
}

impl Reads {
    #[inline]
    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        work: ReadWork,
        is_stale: bool,
    ) -> Result<(), Refusal> {
        let estimate = || ReadSize::of_work(cx.replica.machine(), &work);
        let size = cx.admission.has_many_large_reads().then(estimate);
        let claim = Claim { bytes: work.memory_bytes(ticket.bytes), size, ..Claim::default() };
        cx.admit_with(ticket, claim)?;
        let read = Read { ticket: Rc::clone(ticket), work, is_stale };

        if is_stale {
            self.stale.push(read);
            return Ok(());
        }
        if self.next_round.is_empty() && self.rounds.is_empty() {
            self.next_leader.clear();
        }
        read.ticket.set_state(State::Unconfirmed(Stage::Queue));
        self.next_round.push(read);
        Ok(())
    }

    /// Lets a read of leases skip the read index, if it arrived in this turn. The public `Request`
    /// has no stale flag for leases.
    pub fn end_wait(&mut self, origin: Origin) {
        let is_meant = |read: &mut Read| {
            read.ticket.origin == origin && matches!(read.work, ReadWork::Leases(_))
        };
        if let Some(read) = self.next_round.pop_if(is_meant) {
            read.ticket.set_state(State::Local(Stage::Queue));
            self.stale.push(Read { is_stale: true, ..read });
        }
    }

    /// Serves the stale reads and the decided rounds. Returns the next round, if one begins. The
    /// caller asks Raft for its read index.
    pub(super) fn begin_pass(&mut self, cx: &mut Context) -> Option<ReadId> {
        self.turn_bytes = 0;
        self.serve_stale(cx);
        self.finish_rounds(cx);
        if !self.needs_round(cx) || !self.next_leader.may_ask(cx) {
            return None;
        }

        self.last_round += 1;
        let id = ReadId(self.last_round);
        let reads = std::mem::take(&mut self.next_round);
        begin_stage(&reads, Stage::Queue, cx.now, Stage::Replicate);
        let leader = cx.replica.raft().leader();
        let round = Round { id, leader, begun_at: cx.now, answer: Answer::Waiting, reads };
        self.rounds.push_back(round);
        Some(id)
    }

    /// When the next round may begin; `None` if no read needs one, or too many are in flight.
    fn next_round_at(&self, cx: &Context) -> Option<Nanos> {
        if self.next_round.is_empty() || self.rounds.len() == MAX_ROUNDS {
            return None;
        }
        let pause_ns = cx.replica.config().raft.pipeline_pause_ns();
        Some(self.rounds.back().map_or(Nanos::ZERO, |newest| newest.begun_at.plus(pause_ns)))
    }

    fn needs_round(&self, cx: &Context) -> bool {
        self.next_round_at(cx).is_some_and(|at| at <= cx.now)
    }

    /// Raft's answer to a round: the index to wait for, or that this node does not lead.
    pub fn ready(&mut self, now: Nanos, id: ReadId, index: Option<LogIndex>) {
        // An index also serves the reads of earlier rounds, whose replies may be lost.
        for round in &mut self.rounds {
            let is_earlier = round.id.0 < id.0 || beachdb_base::planted!(IndexServesLaterReads);
            let is_meant = round.id == id || is_earlier && index.is_some();
            if is_meant && !matches!(round.answer, Answer::Index(_)) {
                round.answer = index.map_or(Answer::NotLeader, Answer::Index);
                begin_stage(&round.reads, Stage::Replicate, now, Stage::Apply);
            }
        }
    }

    /// Serves the new round if Raft has answered at once, and then the deferred reads while the
    /// turn has bytes left. So a thousand pipelined gets of large values take many turns. Between
    /// them, the driver sends replies, closes slow readers, and receives messages from other nodes.
    pub(super) fn end_pass(&mut self, cx: &mut Context) {
        self.finish_rounds(cx);
        while self.turn_bytes < READ_TURN_BYTES
            && let Some(read) = self.backlog.pop_within(cx)
        {
            let requester = read.ticket.requester();
            let bytes = self.serve(cx, read);
            self.backlog.charge(requester, bytes);
        }
    }

    /// Serves the stale reads, which need no read index.
    fn serve_stale(&mut self, cx: &mut Context) {
        let lack = cx.replica.lacks_replay();
        for read in std::mem::take(&mut self.stale) {
            match lack {
                None => self.serve_or_defer(cx, read),
                Some(lack) => {
                    let refused = cx.refuse_stale(read.ticket.opcode, lack);
                    cx.finish(&read.ticket, refused);
                }
            }
        }
    }

    /// Serves or defers the reads of the decided rounds, in order.
    fn finish_rounds(&mut self, cx: &mut Context) {
        let applied = cx.replica.machine().applied().0;
        let is_enough = beachdb_base::planted!(ReadBeforeApplied) || reads_what_is_applied(cx);
        let decided = |round: &mut Round| match round.answer {
            Answer::Waiting => false,
            Answer::Index(index) => index <= applied || is_enough,
            Answer::NotLeader => true,
        };
        while let Some(round) = self.rounds.pop_front_if(decided) {
            self.finish_round(cx, round);
        }
    }

    fn finish_round(&mut self, cx: &mut Context, Round { leader, answer, mut reads, .. }: Round) {
        let is_refused = matches!(answer, Answer::NotLeader);
        if is_refused && (leadership::reads_wait(cx) || self.next_leader.asks_again(cx, leader)) {
            begin_stage(&reads, Stage::Replicate, cx.now, Stage::Queue);
            reads.append(&mut self.next_round);
            self.next_round = reads;
            return;
        }
        if !is_refused {
            self.next_leader.clear();
        }

        for read in reads.drain(..) {
            read.ticket.spent(Stage::Apply, cx.now);
            if cx.cancel_if_late(&read.ticket) {
                continue;
            }
            if is_refused {
                cx.finish(&read.ticket, cx.refuse_unanswered(read.ticket.opcode, leader));
            } else {
                read.ticket.set_state(State::Local(Stage::Queue));
                self.serve_or_defer(cx, read);
            }
        }
        if self.next_round.capacity() == 0 {
            self.next_round = reads;
        }
    }

    /// Serves a read now, unless the turn has no bytes left, other reads wait, or memory is short.
    #[inline]
    fn serve_or_defer(&mut self, cx: &mut Context, read: Read) {
        let ticket = &read.ticket;
        if self.turn_bytes < READ_TURN_BYTES && self.backlog.is_empty() && cx.has_memory_for(ticket)
        {
            self.serve(cx, read);
        } else {
            ticket.reservation().classify(|| ReadSize::of_work(cx.replica.machine(), &read.work));
            self.backlog.push(ticket.requester(), read);
        }
    }

    /// Serves a read from what is applied now. Returns the bytes of the values that it has sent.
    fn serve(&mut self, cx: &mut Context, Read { ticket, work, is_stale }: Read) -> usize {
        ticket.spent(Stage::Queue, cx.now);
        if cx.cancel_if_late(&ticket) || !ticket.is_open() {
            return 0;
        }
        if is_stale {
            ticket.stale.set(Some(cx.freshness.view(&cx.replica, cx.now)));
        }

        let first = cx.out.len();
        if let Err(refusal) = execute(cx, &ticket, work) {
            cx.finish(&ticket, refusal);
        }
        let bytes = cx.out[first..].iter().map(value_bytes).sum();
        self.turn_bytes += bytes;
        bytes
    }

    /// Whether a turn would find something to do without any event.
    pub fn has_runnable(&self, cx: &Context) -> bool {
        self.backlog.has_next_within(cx)
            || !self.stale.is_empty()
            || gates::has_runnable(cx)
            || cx.disk.has_runnable(cx)
            || self.needs_round(cx)
                && !leadership::reads_wait(cx)
                && self.next_leader.ask_at().is_none()
    }

    /// When a turn has work without another event. A time in the past means now.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.has_runnable(cx) {
            return Some(Nanos::ZERO);
        }
        let next_try = match (self.next_round_at(cx), self.next_leader.ask_at()) {
            (Some(at), Some(ask_at)) => Some(at.max(ask_at)),
            (Some(at), None) if at > cx.now => Some(at),
            _ => None,
        };
        next_try.into_iter().chain(cx.page_pins.next_expiry()).min()
    }

    pub fn drop_cancelled(&mut self, cx: &mut Context) {
        let is_wanted = |read: &Read| !read.ticket.is_cancelled();
        self.next_round.retain(is_wanted);
        self.backlog.retain(is_wanted);
        self.rounds.iter_mut().for_each(|round| round.reads.retain(is_wanted));

        tasks::drop_unwanted(cx);
        gates::drop_ended(cx);
        disk::drop_ended(cx);
    }
}

/// Releases the pins of reads whose next page has not come. A pin keeps old versions, so a lack of
/// space ends all pins that no read uses now. Their reads continue while the history has them.
pub(super) fn expire_pins(cx: &mut Context) {
    let PagePins { scans, txns } = &mut cx.page_pins;
    let space = &mut cx.replica.space;
    let until = |needs_space| if needs_space { Nanos::MAX } else { cx.now };
    let mut expired = scans.expire(until(space.take_scan_release()));
    expired.extend(txns.expire(until(space.is_low_for_long() || space.log_is_full())));
    expired.into_iter().for_each(|seq| Pin::Own(seq).release(cx));
}

/// The time until `now` belongs to the stage `ended`. The reads then wait in the stage `next`.
fn begin_stage(reads: &[Read], ended: Stage, now: Nanos, next: Stage) {
    for Read { ticket, .. } in reads {
        ticket.spent(ended, now);
        ticket.set_state(State::Unconfirmed(next));
    }
}

/// Answers a read, or starts its task. The caller sends the refusal, if there is one.
#[inline]
fn execute(cx: &mut Context, ticket: &Ticket, work: ReadWork) -> Result<(), Refusal> {
    // A multi-get chooses its state at its gate, and is checked there.
    if !matches!(work, ReadWork::MultiGet { .. }) {
        check_again(cx, ticket, &work)?;
    }
    match work {
        ReadWork::Get { key, snapshot } => gets::get(cx, ticket, &key, snapshot)?,
        ReadWork::MultiGet { .. } => {
            tasks::serve(cx, Rc::clone(ticket), async |ticket| gets::multi_get(ticket, work).await);
        }
        ReadWork::Scan(plan) => {
            tasks::serve(cx, Rc::clone(ticket), async |ticket| scans::scan(ticket, plan).await);
        }
        ReadWork::Txn(txn) => txns::read(cx, ticket, txn)?,
        ReadWork::LastSeq => {
            let seq = cx.replica.machine().last_seq();
            cx.finish(ticket, Response::Txn(TxnResult { seq, succeeded: true, ops: Vec::new() }));
        }
        ReadWork::Leases(query) => listings::read(cx, ticket, query)?,
    }
    Ok(())
}

/// The rights, the node's state, and its region may have changed since the admission.
fn check_again(cx: &mut Context, ticket: &Slot, work: &ReadWork) -> Result<(), Refusal> {
    access::check_read_again(cx, ticket, work)?;
    barrier::check_read(cx, ticket.opcode, work, ticket.stale.get().is_some())?;
    regions::check_read_region(cx, ticket, work)
}

/// The bytes of the values that an action carries.
pub(super) fn value_bytes(action: &Action) -> usize {
    let Action::Reply { reply: Reply::Done(response), .. } = action else { return 0 };
    found_bytes(response)
}

/// The reply to a read that has failed. The node remembers a fault of the disk.
pub(crate) fn failed(cx: &mut Context, ticket: &Slot, fault: &ReadFault) -> Refusal {
    if let ReadFault::Failed(what) = fault {
        cx.replica.read_faults_mut().met(cx.now, what);
    }
    unreadable(ticket, fault_code(fault), fault)
}

const fn fault_code(fault: &ReadFault) -> ErrorCode {
    match fault {
        ReadFault::SnapshotTooOld { .. } => ErrorCode::SnapshotTooOld,
        ReadFault::Failed(_) => ErrorCode::ReadError,
    }
}

/// The reply to a request whose result cannot be read.
pub(super) fn unreadable(ticket: &Slot, code: ErrorCode, why: impl std::fmt::Display) -> Refusal {
    let applied = match ticket.effect() {
        Effect::Applied => "the transaction was applied, but its result cannot be read: ",
        _ => "",
    };
    ticket.refusal(code, format!("{applied}{why}"))
}

/// A lone node whose directory is in doubt applies nothing more. Its state has every acknowledged
/// write, so reads do not wait for the other committed entries.
fn reads_what_is_applied(cx: &Context) -> bool {
    cx.replica.space.data_dir.is_in_doubt() && cx.replica.confirms_reads_alone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_proto::Opcode;

    #[test]
    fn old_snapshot_is_not_reported_as_a_disk_fault() {
        let origin = Origin { conn: 1, request_id: 1 };
        let lifetime = Nanos(0)..Nanos::MAX;
        let ticket = Slot::new(Nanos(0), origin, Default::default(), Opcode::Txn, lifetime, 0);

        let [at, oldest] = [3, 5].map(SequenceNumber);
        let found = [State::Applied, State::Local(Stage::Queue)].map(|state| {
            ticket.set_state(state);
            let code = fault_code(&ReadFault::SnapshotTooOld { at, oldest });
            let error = unreadable(&ticket, code, "too old").error;
            (error.code, error.effect)
        });
        let code = ErrorCode::SnapshotTooOld;
        assert_eq!(found, [(code, Effect::Applied), (code, Effect::NotApplied)]);
    }
}
