//! The path of a write: turn → one group → durable → committed → applied → *Written*.
//!
//! # When leadership is lost
//! A write that was proposed waits on after a change of leaders, as an *orphan*: the next leader
//! may still commit its entry. It is answered when its index is applied. If that is its own entry
//! (same term), the reply is *Written*. If it is another one, the write will never be applied
//! (`NOT_LEADER`, not applied: two different entries are never committed at one index). Before that
//! the outcome is open: if the deadline passes, or a snapshot replaces the entries, the effect is
//! unknown.
//!
//! Only the writes of operators, and of clients that asked to be redirected, become orphans. All
//! others move to [`forwarding`](crate::requests::writes::forwarding), which proposes them again through
//! the next leader.

use crate::replica::raft::quorum_path::QuorumPath;
use crate::replica::rows::Outcome;
use crate::replica::rows::sessions::KeptTxn;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::admission::{Admission, Arrival, BusyReason, Ticket};
use crate::requests::txns::Txns;
use crate::requests::writes::forwarding::Pending;
use crate::requests::writes::throttle::STALL_RETRY_MS_MIN;
use crate::types::error_reply;
use crate::{Action, FEATURE_RANGE_DELETES, NodeConfig};
use beachdb_base::batch::BatchRef;
use beachdb_base::limits::MAX_RANGE_DELETES;
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_engine::WriteRoom;
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Response};
use beachdb_raft as raft;
use beachdb_raft::{Entry, LogStore, ProposeError, Role};
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

pub mod forwarding;
pub mod proposals;
pub mod throttle;
pub mod trim;

/// Passed deadlines are noticed this late at most, so that looking for them costs nothing.
const EXPIRY_SCAN_NS: u64 = 5_000_000;

/// Writes admitted and not yet applied.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// The writes of this turn, with the position of their batch among the bytes of all since the
    /// start. The throttle may hold tens of thousands, of which a few are proposed in each turn of
    /// the loop: the later ones are neither moved nor counted again.
    pub turn: VecDeque<(Ticket, Range<usize>)>,
    /// The batches of this turn, one after the other: one allocation for the whole group, which the
    /// log's entries then share.
    turn_bytes: BytesMut,
    /// The place of the first of `turn_bytes`.
    turn_start: usize,
    /// Just given to raft, which has not answered yet.
    offered: Vec<Ticket>,
    /// In the log, by index, of the term in which this node leads; not yet applied.
    proposed: VecDeque<(LogIndex, Ticket)>,
    /// The term of `proposed`.
    term: Term,
    /// Proposed in older terms; not yet decided.
    orphans: BTreeMap<(LogIndex, Term), Ticket>,
}

/// What became of an entry, for who waits for it.
#[derive(Clone)]
pub(crate) struct Answer {
    pub at: (LogIndex, Term),
    pub outcome: Outcome,
    pub txn: Option<KeptTxn>,
}

impl Answer {
    /// Answers the write whose entry this is. The caller then calls [`Requests::answer_txns`].
    pub fn send(
        &self,
        now: Nanos,
        ticket: Ticket,
        (admission, txns): (&mut Admission, &mut Txns),
        out: &mut Vec<Action>,
    ) {
        match self.outcome {
            Outcome::Written(outcome) | Outcome::Duplicate(outcome)
                if ticket.txn.is_some() && outcome.failed.is_none() =>
            {
                txns.applied(ticket, outcome, self.txn.clone());
            }
            other => admission.end(now, &ticket, other.response(), out),
        }
    }
}

impl Writes {
    /// Adds an admitted write to this turn's group. The batch is copied, once.
    pub fn add(&mut self, ticket: Ticket, batch: BatchRef<'_>) {
        let start = self.turn_start + self.turn_bytes.len();
        self.turn_bytes.extend_from_slice(batch.as_bytes());
        self.turn.push_back((ticket, start..start + batch.as_bytes().len()));
    }

    /// Adds a request to what raft is about to be given, in the order of the entries.
    pub fn offer(&mut self, ticket: Ticket) {
        self.offered.push(ticket);
    }

    /// Takes out all writes of this turn.
    pub fn take_turn(&mut self) -> Vec<Ticket> {
        self.turn_bytes.clear();
        self.turn.drain(..).map(|(ticket, _)| ticket).collect()
    }

    /// Takes out all writes of this turn, with their batches.
    pub fn take_pending(&mut self) -> impl Iterator<Item = Pending> {
        let start = self.turn_start;
        let bytes = self.split_turn_bytes(self.turn.len());
        self.turn.drain(..).map(move |(ticket, place)| Pending {
            ticket,
            batch: bytes.slice(place.start - start..place.end - start),
        })
    }

    /// Puts writes before those of this turn.
    pub fn put_first(&mut self, earlier: impl IntoIterator<Item = Pending>) {
        let later: Vec<Pending> = self.take_pending().collect();
        for Pending { ticket, batch } in earlier.into_iter().chain(later) {
            self.add(ticket, BatchRef::of_valid(&batch));
        }
    }

    /// Takes out the proposed writes that are `wanted`, with their batches from `entries`, which
    /// are consecutive.
    pub fn take_proposed(
        &mut self,
        entries: &[Entry],
        wanted: impl Fn(&Ticket) -> bool,
    ) -> Vec<(LogIndex, Pending)> {
        let batch_at = |index: LogIndex| {
            let place = index.0.checked_sub(entries.first()?.index.0)?;
            entries.get(place as usize).map(|entry| entry.payload.clone())
        };
        let mut taken = Vec::new();
        for (index, ticket) in std::mem::take(&mut self.proposed) {
            match batch_at(index).filter(|_| wanted(&ticket)) {
                Some(batch) => taken.push((index, Pending { ticket, batch })),
                None => self.proposed.push_back((index, ticket)),
            }
        }
        taken
    }

    /// Takes out the writes of this turn whose deadline has passed.
    pub fn take_late(&mut self, now: Nanos) -> Vec<Ticket> {
        let mut turn = Vec::from(std::mem::take(&mut self.turn));
        let late = turn.extract_if(.., |(ticket, _)| ticket.deadline <= now);
        let late = late.map(|(ticket, _)| ticket).collect();
        self.turn = turn.into();
        if self.turn.is_empty() {
            self.turn_bytes.clear();
        }
        late
    }

    /// Whether writes of this turn, or held ones, wait to be proposed.
    pub fn has_turn(&self) -> bool {
        !self.turn.is_empty()
    }

    /// Their bytes, about: those that expired count until the last one is gone.
    pub fn waiting_bytes(&self) -> usize {
        self.turn_bytes.len()
    }

    /// The bytes of each, in order.
    pub fn turn_sizes(&self) -> impl Iterator<Item = usize> {
        self.turn.iter().map(|(_, range)| range.len())
    }

    /// Takes the bytes of the first `count` writes of this turn out.
    fn split_turn_bytes(&mut self, count: usize) -> Bytes {
        if count == self.turn.len() {
            let bytes = self.turn_bytes.split().freeze();
            self.turn_start += bytes.len();
            // The next turn is about as large: its memory does not grow write by write.
            self.turn_bytes.reserve(bytes.len());
            return bytes;
        }
        let end = self.turn[count].1.start;
        let bytes = self.turn_bytes.split_to(end - self.turn_start).freeze();
        self.turn_start = end;
        // The log shares this memory now, so a write that does not fit behind the others copies
        // them all: not one after the other.
        let (left, room) = (self.turn_bytes.len(), self.turn_bytes.capacity());
        if room - left < left / 2 {
            self.turn_bytes.reserve(left);
        }
        bytes
    }

    /// Raft accepted the offered writes; the first is at `first`.
    pub fn proposed(&mut self, first: LogIndex, term: Term) {
        self.orphan(term);
        let mut index = first;
        for ticket in self.offered.drain(..) {
            self.proposed.push_back((index, ticket));
            index = index.next();
        }
    }

    /// This node does not lead in the term of what it proposed (any more).
    pub fn orphan(&mut self, term: Term) {
        if term != self.term {
            self.leadership_lost();
            self.term = term;
        }
    }

    /// This node does not lead any more, perhaps in the same term.
    pub fn leadership_lost(&mut self) {
        let waiting = self.proposed.drain(..);
        self.orphans.extend(waiting.map(|(index, ticket)| ((index, self.term), ticket)));
    }

    /// An entry was applied; whoever waits for something at its index is answered: `leader` is
    /// where clients reach who leads, if another node does.
    pub fn applied(
        &mut self,
        now: Nanos,
        answer: Answer,
        (leader, quorum): (&str, &mut QuorumPath),
        (admission, txns): (&mut Admission, &mut Txns),
        out: &mut Vec<Action>,
    ) {
        let (index, term) = answer.at;
        if let Some((_, mut ticket)) = self.proposed.pop_front_if(|(at, _)| *at == index) {
            quorum.attribute(index, &mut ticket.path, &mut admission.stages);
            ticket.path.until(Stage::Apply, now);
            if term == self.term {
                answer.send(now, ticket, (admission, txns), out);
            } else {
                admission.end(now, &ticket, superseded(&ticket, leader), out);
            }
        }
        while let Some(orphan) = self.orphans.first_entry().filter(|o| o.key().0 <= index) {
            let ((_, proposed_in), mut ticket) = orphan.remove_entry();
            ticket.path.until(Stage::Commit, now);
            let ours = proposed_in == term || beachdb_base::planted!(OrphanTakesAnyEntry);
            if ours {
                answer.send(now, ticket, (admission, txns), out);
            } else {
                admission.end(now, &ticket, superseded(&ticket, leader), out);
            }
        }
    }

    /// A snapshot of everything up to `index` took the place of the entries: what became of ours
    /// cannot be known.
    pub fn installed(
        &mut self,
        now: Nanos,
        index: LogIndex,
        leader: &str,
        admission: &mut Admission,
        out: &mut Vec<Action>,
    ) {
        let mut gone: Vec<Ticket> = Vec::new();
        while let Some((_, ticket)) = self.proposed.pop_front_if(|(at, _)| *at <= index) {
            gone.push(ticket);
        }
        gone.extend(self.orphans.extract_if(.., |(at, _), _| *at <= index).map(|(_, t)| t));
        for mut ticket in gone {
            ticket.path.until(Stage::Commit, now);
            let message = "leadership was lost, and a snapshot replaced the log entry of the write, which may or may not have been applied";
            let unknown = proto::Effect::lost(ticket.opcode);
            let response = not_leader(unknown, leader, message);
            admission.end(now, &ticket, response, out);
        }
    }

    /// Takes out all writes whose effect is not decided, and will not be here.
    pub fn take_undecided(&mut self) -> Vec<Ticket> {
        let proposed = self.proposed.drain(..).map(|(_, ticket)| ticket);
        proposed.chain(std::mem::take(&mut self.orphans).into_values()).collect()
    }

    /// The writes whose effect is not decided, each with its place in the log; none when this node
    /// does not lead any more.
    pub fn undecided(&self) -> impl Iterator<Item = (Option<LogIndex>, &Ticket)> {
        let proposed = self.proposed.iter().map(|(index, ticket)| (Some(*index), ticket));
        proposed.chain(self.orphans.values().map(|ticket| (None, ticket)))
    }

    /// Orphans whose deadline has passed leave: their entries may never come.
    pub fn drop_expired_orphans(&mut self, now: Nanos, admission: &mut Admission) {
        for (_, ticket) in self.orphans.extract_if(.., |_, ticket| ticket.deadline <= now) {
            admission.finish(&ticket);
        }
    }
}

/// Another entry is applied where this write was proposed: it never will be.
fn superseded(ticket: &Ticket, leader: &str) -> Response {
    let message = "leadership was lost before the write was committed, and another log entry replaced it; the write was not applied";
    not_leader(proto::Effect::refused(ticket.opcode), leader, message)
}

pub(super) fn not_leader(
    effect: proto::Effect,
    leader: &str,
    message: impl Into<String>,
) -> Response {
    Response::Error(ErrorReply {
        leader: leader.to_owned(),
        ..ErrorReply::new(ErrorCode::NotLeader, effect, message)
    })
}

impl Requests {
    /// What raft's refusal means to the one who asked.
    pub(crate) fn propose_refused<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        opcode: Opcode,
        refusal: &ProposeError,
    ) -> Response {
        let effect = proto::Effect::refused(opcode);
        match refusal {
            ProposeError::NotLeader { .. } => replica.no_leader(opcode),
            ProposeError::UnknownMember
            | ProposeError::AlreadyMember(_)
            | ProposeError::Impossible(_) => {
                error_reply(ErrorCode::BadRequest, effect, refusal.to_string())
            }
            ProposeError::Transferring { .. }
            | ProposeError::TooManyUncommitted { .. }
            | ProposeError::ChangeInFlight { .. }
            | ProposeError::NoCommitInTerm
            | ProposeError::NotCaughtUp { .. }
            | ProposeError::NoMajorityLeft { .. } => self.admission.busy(
                effect,
                BusyReason::Turn,
                crate::replica::raft::peers::NO_LEADER_RETRY_MS,
                refusal.to_string(),
            ),
        }
    }

    /// Whether a write may be admitted at all.
    pub(crate) fn check_writable<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        batch: &BatchRef<'_>,
    ) -> Result<(), Response> {
        let opcode = arrival.opcode;
        if replica.raft.role() != Role::Leader
            && !self.waits_for_leader(replica, opcode)
            // A stalled follower would answer BUSY, after which clients stay, although the leader
            // has room.
            && (replica.machine.room() != WriteRoom::Ok || !self.forwards(replica, now, arrival))
        {
            return Err(replica.no_leader(opcode));
        }
        self.check_uncommitted(replica, arrival.user, batch, 0)?;
        self.check_space_for(replica, batch)?;
        self.check_pace(replica, now, arrival, batch.as_bytes().len())
    }

    /// Range deletes need software that knows them on every member, and the live ones are bounded:
    /// apply cannot refuse.
    pub(crate) fn check_range_deletes<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        batch: &BatchRef<'_>,
    ) -> Result<(), Response> {
        if !batch.has_range_deletes() {
            return Ok(());
        }
        self.check_feature(replica, "range deletes", FEATURE_RANGE_DELETES)?;
        let live = replica.machine.range_deletes()
            + self.admission.range_deletes()
            + self.proposals.range_deletes();
        let added = batch.range_deletes();
        if live + added <= MAX_RANGE_DELETES {
            return Ok(());
        }
        let message = format!(
            "pending range deletes count as {live}, this write would add {added}, and the limit is \
             {MAX_RANGE_DELETES}; long keys count more than once"
        );
        Err(self.admission.busy(
            proto::Effect::NotApplied,
            BusyReason::Stall,
            STALL_RETRY_MS_MIN,
            message,
        ))
    }

    /// What waits for its commit is bounded (raft would refuse the whole turn). `ahead`: bytes that
    /// are proposed together with the batch, and are not in this turn.
    pub(super) fn check_uncommitted<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        user: UserId,
        batch: &BatchRef<'_>,
        ahead: usize,
    ) -> Result<(), Response> {
        let waiting = replica.raft.uncommitted_bytes() + self.writes.turn_bytes.len() + ahead;
        let NodeConfig { raft, request_memory, .. } = &replica.config;
        let max = raft.max_uncommitted_bytes.min(request_memory.uncommitted_bytes);
        let max = self.admission.part_of(max, user);
        if waiting == 0 || waiting + batch.as_bytes().len() <= max {
            return Ok(());
        }
        let message = format!("{waiting} bytes wait to be committed, and the limit is {max}");
        Err(self.admission.busy(proto::Effect::NotApplied, BusyReason::Commit, 0, message))
    }

    pub(super) fn check_space_for<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        batch: &BatchRef<'_>,
    ) -> Result<(), Response> {
        let reason = replica.read_only_reason().filter(|_| !batch.needs_no_space());
        let reason = reason.or_else(|| replica.replicated.alarms().reason(batch));
        let Some(message) = reason else { return Ok(()) };
        self.admission.counters.no_space += 1;
        Err(Response::Error(ErrorReply {
            retry_after_ms: crate::replica::disk::space::RETRY_AFTER_MS,
            ..ErrorReply::new(ErrorCode::NoSpace, proto::Effect::NotApplied, message)
        }))
    }

    /// Proposes the writes of this turn as one group, without those whose deadline passed. While
    /// leadership moves they wait (`drain`) or it is not known who may write (`access`), and as
    /// long as `throttle` holds them. The caller kicks the log.
    pub(crate) fn propose_turn<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.release_held(replica, now);
        if replica.raft.role() != Role::Leader || !self.forwarding.is_idle() {
            self.forward_turn(replica, now, out);
        }
        if self.writes.turn.is_empty() {
            return;
        }
        if self.holds_writes(replica) {
            if !self.moving.is_on() && replica.space.log_is_full() {
                // What is in the log must be applied first. Its next try is soon enough.
                replica.log.use_reserve();
            }
            return self.expire_turn(replica, now, out);
        }
        if replica.phase != Phase::Running {
            return self.refuse_turn(replica, now, out);
        }
        let open = self.let_in(replica, now);
        self.propose_first(replica, now, open, out);
        if self.writes.has_turn() && self.admission.earliest_deadline() <= now {
            self.expire_turn(replica, now, out);
            if !self.writes.has_turn() {
                self.release_held(replica, now);
            }
        }
    }

    /// Proposes the first `count` writes of this turn.
    fn propose_first<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        count: usize,
        out: &mut Vec<Action>,
    ) {
        if count == 0 {
            return;
        }
        let start = self.writes.turn_start;
        let bytes = self.writes.split_turn_bytes(count);
        let mut turn = std::mem::take(&mut self.writes.turn);
        let mut payloads: Vec<Bytes> = Vec::with_capacity(count);
        for (mut ticket, place) in turn.drain(..count) {
            let batch = bytes.slice(place.start - start..place.end - start);
            if ticket.deadline <= now {
                self.expired_in_queue(replica, now, &ticket, out);
                self.admission.finish(&ticket);
            } else if let Err(refused) = self
                .check_space_again(replica, &batch)
                .and_then(|()| self.check_write_again(replica, now, &ticket, &batch))
            {
                self.admission.end(now, &ticket, refused, out);
            } else {
                self.admission.stages.span(Stage::Queue, ticket.admitted_at, now);
                ticket.path.until(Stage::Queue, now);
                payloads.push(batch);
                self.writes.offered.push(ticket);
            }
        }
        self.writes.turn = turn;
        if payloads.is_empty() {
            return;
        }
        // They stay in memory, and what was refused or came too late is not to stay with them.
        if payloads.iter().map(Bytes::len).sum::<usize>() < bytes.len() / 2 {
            payloads.iter_mut().for_each(|payload| *payload = Bytes::copy_from_slice(payload));
        }
        replica.use_reserve_for_deletes();
        replica.tally.proposals += payloads.len() as u64;
        self.step_raft(replica, now, raft::Event::Propose(payloads), out);
        self.refuse_offered(replica, now, out);
    }

    /// The log index of the next write, if no other entry comes before it.
    pub(crate) fn next_place<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> LogIndex {
        LogIndex(replica.log.last().0.0 + self.writes.offered.len() as u64 + 1)
    }

    /// Answers what was offered to raft and not taken.
    pub(crate) fn refuse_offered<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let refusal = replica.refusal.take().unwrap_or(ProposeError::NotLeader { leader: None });
        if self.writes.offered.is_empty() {
            return;
        }
        for ticket in std::mem::take(&mut self.writes.offered) {
            let refused = self.propose_refused(replica, ticket.opcode, &refusal);
            self.admission.end(now, &ticket, refused, out);
        }
    }

    /// The log may have found the disk full after this turn's writes were admitted, or an alarm may
    /// have been raised.
    fn check_space_again<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        batch: &[u8],
    ) -> Result<(), Response> {
        if !replica.space.log_is_full() && !replica.replicated.alarms().is_raised() {
            return Ok(());
        }
        self.check_space_for(
            replica,
            &BatchRef::parse(batch).expect("it was validated at admission"),
        )
    }

    /// Answers a request that expired before anything was done for it.
    pub(crate) fn expired_in_queue<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: &Ticket,
        out: &mut Vec<Action>,
    ) {
        if self.admission.is_open(ticket) {
            self.admission.counters.expired_in_queue += 1;
            replica.rate_limited.expired.note(now.since(ticket.deadline));
            replica.rate_limited.tell(now, &mut replica.trace);
            let effect = proto::Effect::refused(ticket.opcode);
            self.admission.reply(now, ticket, ticket.expired(now, effect), out);
        }
    }

    /// Whether writes wait until the node knows the leader, the users' rights, or the outcomes of
    /// earlier writes.
    pub(crate) fn holds_writes<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> bool {
        let leads = replica.raft.role() == Role::Leader;
        let is_sure = || {
            replica.knows_users()
                && replica.is_member()
                && !self.proposals.awaits_user_change(replica)
        };
        // A write of an earlier term may have to be proposed again, before the later ones of its
        // connection.
        self.moving.is_on() || leads && (!is_sure() || self.forwarding.has_undecided())
    }

    /// Proposes all writes that wait, also those that are held: the node is about to stop.
    pub(crate) fn propose_all<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.release_held(replica, now);
        self.forward_turn(replica, now, out);
        if !self.holds_writes(replica) {
            self.propose_first(replica, now, self.writes.turn.len(), out);
        }
    }

    /// When unanswered requests should be looked at for passed deadlines.
    pub(crate) fn next_expiry_scan(&self) -> Nanos {
        self.admission.earliest_deadline().max(self.last_expiry_scan.plus(EXPIRY_SCAN_NS))
    }
}
