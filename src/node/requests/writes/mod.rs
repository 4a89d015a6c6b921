//! [`Writes`]: the path of a write. It is turn → one group → durable → committed → applied →
//! *Written*.
//!
//! # When leadership is lost
//! A proposed write keeps waiting after a change of leaders, as an *orphan*, because the next
//! leader may still commit its entry. It is answered when its index is applied. If the entry has
//! the same term, it is the write's own, and the reply is *Written*. Otherwise the reply is
//! `NOT_LEADER`, not applied, because two different entries are never committed at one index. If
//! the deadline passes first, or a snapshot replaces the entries, the effect is unknown.
//!
//! Only the writes of operators, and of clients that asked to be redirected, become orphans. All
//! others move to [`forwarding`], which proposes them again through the next leader.

use crate::replica::Phase;
use crate::replica::apply::Applied;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::replica::session_offset::begins_session;
use crate::replica::step::{Placement, RaftAnswer, RoleChange};
use crate::requests::admission::{Claim, access};
use crate::requests::context::Context;
use crate::requests::table::{Slot, State, Ticket};
use crate::requests::{barrier, leadership, txns};
use beachdb_base::txn::Txn;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_proto::documents::QueueStatus;
use beachdb_proto::{ErrorCode, Opcode, Refusal};
use beachdb_raft::message::{Proposal, ProposalReply};
use beachdb_raft::{Entry, LogView, ProposeError};
use beachdb_store::apply::Outcome;
use beyond_window::BeyondWindow;
use checks::Backlog;
use forwarding::Forwarding;
use proposals::{Decision, LocalWrites, Proposals};
use std::rc::Rc;
use throttle::Throttle;
use unproposed::Unproposed;
use window::Window;

use crate::requests::admission::fair_queue::UserId;
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch, with_tombstones};
use beachdb_base::limits::MAX_USERS;
use beachdb_base::trace::Stage;
use beachdb_engine::WriteState;
use beachdb_proto as proto;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

mod beyond_window;
mod checks;
pub mod commands;
pub mod forwarding;
pub mod proposals;
pub mod throttle;
mod unproposed;
mod window;

/// A write that may have to be proposed (again).
pub(crate) struct Pending {
    pub ticket: Ticket,
    pub batch: Bytes,
}

/// A write is expected at `index`. The apply step then need not decode its transaction.
fn share_txn(cx: &mut Context, index: LogIndex, ticket: &Slot, batch: &Bytes) {
    if let Some(txn) = ticket.txn() {
        cx.replica.apply.decoded_txns_mut().keep(index, batch, txn);
    }
}

/// The writes that are admitted and not applied yet.
#[derive(Default)]
pub(crate) struct Writes {
    beyond_window: BeyondWindow,
    pub is_paused_for_split: bool,
    window: Window,
    /// As of the last turn: the bytes that forwarding has yet to place in a log. It is `None` on
    /// the only voter, which needs no window.
    unplaced_bytes: Option<usize>,
    unproposed: Unproposed,
    pub throttle: Throttle,
    /// The bytes of the batches that each user has sent to this node since its start.
    pub written: BTreeMap<UserId, u64>,
    /// The writes that Raft is about to get, in order. It is empty between events.
    offered: Vec<Ticket>,
    offered_bytes: usize,
    /// The writes in the log of `term`, in which this node leads, by ascending index.
    proposed: VecDeque<(LogIndex, Ticket)>,
    term: Term,
    /// The undecided writes of terms in which this node no longer leads.
    orphans: BTreeMap<(LogIndex, Term), Ticket>,
    pub forwarding: Forwarding,
    pub proposals: Proposals,
}

impl Writes {
    /// Admits a write of this node's client, or refuses it.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        batch: BatchRef<'_>,
    ) -> Result<(), Refusal> {
        self.check(cx, ticket, &batch, None)?;
        let claim = Claim { range_deletes: batch.range_deletes(), ..Claim::of(ticket) };
        cx.admit_with(ticket, claim)?;
        checks::count(cx, ticket.origin.conn, &batch);
        self.add(ticket, batch);
        Ok(())
    }

    /// The same for an entry that this node has encoded.
    pub fn admit_own(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        entry: &WriteBatch,
    ) -> Result<(), Refusal> {
        self.admit(cx, ticket, BatchRef::parse(entry.as_bytes()).expect("a WriteBatch is valid"))
    }

    /// The checks of [`Writes::admit`], for a caller that has more of them. `txn` is the decoded
    /// transaction, if the batch has one.
    pub fn check(
        &self,
        cx: &mut Context,
        ticket: &Ticket,
        batch: &BatchRef<'_>,
        txn: Option<&Txn>,
    ) -> Result<(), Refusal> {
        let conn = ticket.origin.conn;
        let mut opcode = ticket.opcode;
        // This comes first, so that a client learns of the leader before any other refusal.
        if !cx.replica.leads() {
            opcode = forwarding::forwarded_as(cx, opcode, batch.as_bytes());
            // A stalled follower would answer BUSY, and clients would stay, although the leader
            // accepts writes.
            let forwards = || {
                cx.replica.machine().write_state() == WriteState::Ok
                    && self.forwarding.forwards(cx, conn, opcode)
            };
            if !leadership::waits_for_leader(cx, opcode) && !forwards() {
                return Err(cx.no_leader(opcode));
            }
        }
        let backlog = Backlog {
            throttle: &self.throttle,
            unproposed_bytes: self.waiting_bytes(),
            proposal_bytes: 0,
            forwarded: self.proposals.load(),
        };
        checks::check(cx, &backlog, ticket, opcode, batch, txn)?;
        access::check_session(cx, ticket.caller(), batch, cx.replica.log().last().0.next())
    }

    /// Adds a checked write to this turn, or holds it until it fits in the window.
    pub fn add(&mut self, ticket: &Ticket, batch: BatchRef<'_>) {
        let ticket = Rc::clone(ticket);
        ticket.set_state(State::Unconfirmed(Stage::Queue));
        *self.written.entry(ticket.user).or_default() += batch.as_bytes().len() as u64;
        if self.beyond_window.is_empty() && self.fits_window(batch.as_bytes().len()) {
            self.unproposed.add(ticket, batch);
        } else {
            self.beyond_window
                .push(Pending { ticket, batch: Bytes::copy_from_slice(batch.as_bytes()) });
        }
    }

    /// The batches that wait to be proposed.
    pub fn waiting_batches(&self) -> impl Iterator<Item = &[u8]> {
        self.unproposed
            .batches()
            .chain(self.beyond_window.batches())
            .chain(self.forwarding.waiting_batches())
    }

    /// The bytes of the writes that wait to be proposed.
    fn waiting_bytes(&self) -> usize {
        self.unproposed.bytes() + self.beyond_window.bytes()
    }

    fn fits_window(&self, bytes: usize) -> bool {
        self.unplaced_bytes.is_none_or(|it| self.window.admits(it + self.unproposed.bytes(), bytes))
    }

    fn next_fits_window(&self) -> bool {
        self.beyond_window.next_bytes().is_some_and(|bytes| self.fits_window(bytes))
    }

    fn measure_window(&mut self, cx: &Context) {
        self.window.follow(cx);
        self.unplaced_bytes = (!cx.replica.is_alone()).then(|| self.forwarding.unplaced_bytes());
    }

    /// Moves held writes to this turn. A node that stops or gives up forwarding takes all of them.
    fn release_into_window(&mut self, cx: &Context, is_stopping: bool) {
        self.measure_window(cx);
        if self.beyond_window.is_empty() {
            return;
        }

        let takes_all = is_stopping || self.forwarding.gives_up(cx);
        while (takes_all || self.next_fits_window())
            && let Some(Pending { ticket, batch }) = self.beyond_window.pop()
        {
            self.unproposed.add(ticket, BatchRef::of_valid(&batch));
        }
    }

    /// Whether writes wait until the node knows the leader, its own state, the users' rights, or
    /// the outcomes of earlier writes. They also wait shortly before a split, and until the first
    /// session can get its offset.
    pub fn are_paused(&self, cx: &Context) -> bool {
        let replica = &cx.replica;
        let is_sure = || {
            replica.has_caught_up()
                && replica.knows_users()
                && replica.is_member()
                && !self.proposals.awaits_user_change(replica)
                && !(replica.blocks_sessions() && self.unproposed.batches().any(begins_session))
        };
        // A write of an earlier term may have to be proposed again, before the later ones of its
        // connection.
        cx.leadership.is_moving()
            || self.is_paused_for_split
            || replica.leads() && (!is_sure() || self.forwarding.has_undecided())
    }

    /// Ends a turn. Returns the group that the caller proposes to Raft, and then reports with
    /// [`Writes::placed`].
    pub fn end_turn(&mut self, cx: &mut Context) -> Option<Vec<Bytes>> {
        self.throttle.release(cx);
        self.release_into_window(cx, cx.replica.phase() != Phase::Running);
        if !cx.replica.leads() || !self.forwarding.is_idle() {
            self.forward(cx);
        }
        if !self.unproposed.has_writes() {
            return None;
        }
        if self.are_paused(cx) {
            if !cx.leadership.is_moving() && cx.replica.space.log_is_full() {
                // The entries in the log must be applied first. The log's next attempt is soon
                // enough.
                cx.replica.log_mut().use_reserve();
            }
            return None;
        }
        if cx.replica.phase() != Phase::Running {
            for Pending { ticket, .. } in self.unproposed.take_pending() {
                cx.finish(&ticket, cx.refuse_stopping(ticket.opcode));
            }
            return None;
        }
        let count = self.throttle.let_in(cx, self.unproposed.sizes());
        self.offer_first(cx, count)
    }

    /// Like [`Writes::end_turn`], but without the throttle, because the node is about to stop.
    pub fn end_last_turn(&mut self, cx: &mut Context) -> Option<Vec<Bytes>> {
        self.throttle.release(cx);
        self.release_into_window(cx, true);
        self.forward(cx);
        if self.are_paused(cx) { None } else { self.offer_first(cx, self.unproposed.len()) }
    }

    fn forward(&mut self, cx: &mut Context) {
        let are_paused = self.are_paused(cx);
        self.forwarding.end_turn(cx, &mut self.unproposed, are_paused);
        self.measure_window(cx);
    }

    /// The group of the first `count` writes, without those that must be refused by now.
    fn offer_first(&mut self, cx: &mut Context, count: usize) -> Option<Vec<Bytes>> {
        debug_assert!(self.offered.is_empty());
        if count == 0 {
            return None;
        }
        let mut payloads = Vec::with_capacity(count);
        let (writes, shared_bytes) = self.unproposed.take_first(count);
        let first = cx.replica.log().last().0.next();
        for Pending { ticket, batch } in writes {
            let place = LogIndex(first.0 + payloads.len() as u64);
            if cx.cancel_if_late(&ticket) {
                continue;
            }
            if let Err(refused) = check_space_again(cx, &ticket, &batch, self.offered_bytes)
                .and_then(|()| barrier::check_write(cx, &batch))
                .and_then(|()| access::check_write_again(cx, &ticket, &batch, place))
            {
                cx.finish(&ticket, refused);
            } else {
                cx.admission.stages.span(Stage::Queue, ticket.admitted_at, cx.now);
                ticket.spent(Stage::Queue, cx.now);
                self.offered_bytes += batch.len();
                payloads.push(batch);
                self.offered.push(ticket);
            }
        }
        unshare_if_sparse(&mut payloads, shared_bytes);
        for ((index, ticket), batch) in (first.0..).zip(&self.offered).zip(&payloads) {
            share_txn(cx, LogIndex(index), ticket, batch);
        }
        cx.replica.tally_mut().counts.proposals += payloads.len() as u64;
        (!payloads.is_empty()).then_some(payloads)
    }

    /// The caller proposes one entry for this request, and then calls [`Writes::placed`].
    pub fn offer(&mut self, ticket: Ticket) {
        ticket.late_message.take();
        self.offered.push(ticket);
    }

    /// Raft's answer to the offered writes.
    pub fn placed(&mut self, cx: &mut Context, answer: RaftAnswer) {
        let bytes = std::mem::take(&mut self.offered_bytes);
        let refusal = match answer {
            Ok(Some(Placement { first, term })) => {
                if term != self.term {
                    self.orphan_proposed();
                    self.term = term;
                }
                if bytes > 0 && self.unplaced_bytes.is_some() {
                    let last = LogIndex(first.0 + self.offered.len() as u64 - 1);
                    self.window.add(last, bytes, cx.now);
                }
                for (index, ticket) in (first.0..).map(LogIndex).zip(self.offered.drain(..)) {
                    ticket.propose(State::Proposed(index));
                    self.proposed.push_back((index, ticket));
                }
                return;
            }
            // The log is closing.
            Ok(None) => ProposeError::NotLeader { leader: None },
            Err(refusal) => refusal,
        };
        for ticket in self.offered.drain(..) {
            let refused = propose_refused(cx, ticket.opcode, &refusal);
            cx.finish(&ticket, refused);
        }
    }

    /// The role, the term, or the leader changed.
    pub fn role_changed(&mut self, cx: &Context, change: RoleChange) {
        if let Some((term, entries)) = change.deposed {
            let placed = self.take_proposed(&entries);
            self.forwarding.take_over(term, placed);
        }
        self.forwarding.leader_changed(cx.now);
        self.throttle.forget_followers();
        self.window = Window::default();
        if change.leads {
            self.proposals.leads(cx.replica.raft().term());
        } else {
            self.orphan_proposed();
        }
    }

    /// Takes out the proposed writes that can be forwarded, with their batches from `entries`,
    /// which are consecutive.
    fn take_proposed(&mut self, entries: &[Entry]) -> Vec<(LogIndex, Pending)> {
        let batch_at = |index: LogIndex| {
            let place = index.0.checked_sub(entries.first()?.index.0)?;
            // The next leader decides on the mark itself.
            entries.get(place as usize).map(|entry| with_tombstones(&entry.payload, false))
        };
        let mut taken = Vec::new();
        self.proposed.retain(|(_, ticket)| !ticket.is_cancelled());
        for (index, ticket) in std::mem::take(&mut self.proposed) {
            ticket.set_state(State::Undecided);
            match batch_at(index)
                .filter(|_| self.forwarding.takes(ticket.origin.conn, ticket.opcode))
            {
                Some(batch) => taken.push((index, Pending { ticket, batch })),
                None => self.proposed.push_back((index, ticket)),
            }
        }
        taken
    }

    fn orphan_proposed(&mut self) {
        for (index, ticket) in self.proposed.drain(..).filter(|(_, it)| !it.is_cancelled()) {
            ticket.set_state(State::Undecided);
            self.orphans.insert((index, self.term), ticket);
        }
    }

    /// A snapshot has replaced the entries up to `at`, so the outcomes of their writes are unknown.
    pub fn installed(&mut self, cx: &mut Context, at: (LogIndex, Term)) {
        let proposed =
            std::iter::from_fn(|| self.proposed.pop_front_if(|(index, _)| *index <= at.0));
        let orphans = self.orphans.extract_if(.., |(index, _), _| *index <= at.0);
        for ticket in proposed.map(|(_, ticket)| ticket).chain(orphans.map(|(_, ticket)| ticket)) {
            ticket.spent(Stage::Commit, cx.now);
            let message = "leadership was lost, and a snapshot replaced the log entry of the write, \
                which may or may not have been applied";
            cx.finish(&ticket, cx.not_leader(ticket.effect(), message));
        }
        self.forwarding.installed(cx, at);
    }

    /// Decides another node's proposal. The caller proposes its payloads, and then calls
    /// [`Proposals::reply`].
    pub fn decide_proposal(
        &mut self,
        cx: &mut Context,
        sender: (ReplicaId, Term),
        proposal: &Proposal,
    ) -> Option<Decision> {
        let local = LocalWrites {
            are_paused: self.are_paused(cx),
            unproposed_bytes: self.waiting_bytes(),
            throttle: &mut self.throttle,
        };
        self.proposals.decide(cx, local, sender, proposal)
    }

    /// Takes a leader's reply.
    pub fn proposal_answered(
        &mut self,
        cx: &mut Context,
        sender: (ReplicaId, Term),
        reply: ProposalReply,
    ) {
        self.forwarding.proposal_answered(cx, &mut self.window, sender, reply);
    }

    /// The state of the queue, with the time for which a write that arrives at `now` would be held.
    pub fn queue_status(&self, cx: &Context, now: Nanos) -> QueueStatus {
        let queue = cx.admission.queue();
        let held_ms =
            checks::whole_ms(self.throttle.held_ns(&cx.replica, now, self.waiting_bytes()));
        QueueStatus { retry_after_ms: queue.retry_after_ms.max(held_ms), ..queue }
    }

    /// When a turn has work without another event. A time in the past means now.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.next_fits_window() {
            return Some(Nanos::ZERO);
        }
        if !self.unproposed.has_writes() && self.forwarding.is_idle() {
            return None;
        }
        let are_paused = self.are_paused(cx);
        let turn = (self.unproposed.has_writes() && !are_paused).then(|| self.throttle.due_at());
        turn.into_iter().chain(self.forwarding.due_at(cx, are_paused)).min()
    }

    pub fn drop_cancelled(&mut self, cx: &Context) {
        self.beyond_window.drop_cancelled();
        self.unproposed.drop_cancelled();
        self.forwarding.drop_cancelled();
        // The entry of an orphan may never be decided.
        self.orphans.retain(|_, ticket| !ticket.is_cancelled());
        // The other proposed writes hold memory in the log until they are applied.
        if cx.replica.state().is_out_of_service() || cx.replica.space.data_dir.has_left_cluster() {
            self.proposed.retain(|(_, ticket)| !ticket.is_cancelled());
        }
    }

    /// Answers the writes that were proposed at the entry's index.
    pub fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        self.proposals.applied(entry);
        if self.forwarding.has_undecided() {
            self.forwarding.applied(cx, entry);
        }
        if let Some((_, ticket)) = self.proposed.pop_front_if(|(at, _)| *at == entry.index) {
            let stages = &mut cx.admission.stages;
            cx.replica.io.quorum_path.attribute(entry.index, &mut ticket.path.borrow_mut(), stages);
            ticket.spent(Stage::Apply, cx.now);
            if entry.term == self.term {
                answer_write(cx, entry, ticket);
            } else {
                superseded(cx, &ticket);
            }
        }
        while let Some(orphan) = self.orphans.first_entry().filter(|o| o.key().0 <= entry.index) {
            let ((_, term), ticket) = orphan.remove_entry();
            ticket.spent(Stage::Commit, cx.now);
            if term == entry.term || beachdb_base::planted!(OrphanTakesAnyEntry) {
                answer_write(cx, entry, ticket);
            } else {
                superseded(cx, &ticket);
            }
        }
    }

    pub fn connection_closed(&mut self, cx: &Context, conn: u64) {
        self.forwarding.redirect(conn, false);
        self.beyond_window.connection_closed(conn);
        if self.written.len() > 2 * MAX_USERS {
            let users = cx.replica.rows().users();
            self.written.retain(|id, _| *id == UserId::default() || users.of_id(id.0).is_some());
        }
    }
}

/// Answers the write whose entry this is.
fn answer_write(cx: &mut Context, entry: &Applied, ticket: Ticket) {
    match entry.outcome {
        Outcome::Written(outcome) | Outcome::Duplicate(outcome)
            if ticket.txn().is_some() && outcome.failed.is_none() =>
        {
            txns::applied(cx, ticket, outcome, entry.txn.as_ref());
        }
        other => cx.finish(&ticket, other.reply()),
    }
}

/// Answers a write at whose index another entry was applied.
fn superseded(cx: &mut Context, ticket: &Slot) {
    ticket.set_state(State::Unconfirmed(Stage::Queue));
    let message = "leadership was lost before the write was committed, and another log entry \
        replaced it; the write was not applied";
    cx.finish(ticket, cx.not_leader(ticket.effect(), message));
}

/// The refusal of a batch that is malformed or exceeds a limit.
pub(super) fn invalid(error: BatchError) -> Refusal {
    Refusal::new(ErrorCode::of_batch(&error), proto::Effect::NotApplied, error.to_string())
}

/// Since the write was admitted, this node may have become the leader, its log may have become
/// full, or a client may have raised an alarm. `ahead` is the bytes that are proposed before it.
fn check_space_again(
    cx: &mut Context,
    ticket: &Slot,
    batch: &[u8],
    ahead: usize,
) -> Result<(), Refusal> {
    let is_full = cx.replica.space.log_is_full() || cx.replica.rows().alarms().is_raised();
    if !is_full && cx.member_space.shortage(cx.now, &cx.replica, ahead, batch.len()).is_none() {
        return Ok(());
    }
    let (batch, txn) = (BatchRef::of_valid(batch), ticket.txn().map(|txn| &***txn));
    if is_full {
        checks::check_space(cx, &batch, txn)?;
    }
    checks::check_space_of_majority(cx, &batch, txn, ahead)
}

/// The log keeps the payloads in memory. If they are less than half of the `shared_bytes` of their
/// allocation, they are copied, so that the refused writes can be freed.
fn unshare_if_sparse(payloads: &mut [Bytes], shared_bytes: usize) {
    if payloads.iter().map(Bytes::len).sum::<usize>() < shared_bytes / 2 {
        payloads.iter_mut().for_each(|payload| *payload = Bytes::copy_from_slice(payload));
    }
}

/// Converts Raft's refusal into a reply to the client.
pub(crate) fn propose_refused(cx: &mut Context, opcode: Opcode, refusal: &ProposeError) -> Refusal {
    let effect = proto::Effect::refused(opcode);
    match refusal {
        ProposeError::NotLeader { .. } => cx.no_leader(opcode),
        ProposeError::UnknownMember
        | ProposeError::AlreadyMember(_)
        | ProposeError::Impossible(_) => {
            Refusal::new(ErrorCode::BadRequest, effect, refusal.to_string())
        }
        ProposeError::Transferring { .. }
        | ProposeError::TooManyUncommitted { .. }
        | ProposeError::ChangeInFlight { .. }
        | ProposeError::NoCommitInTerm
        | ProposeError::NotCaughtUp { .. }
        | ProposeError::NoMajorityLeft { .. } => {
            cx.retry_later(effect, NO_LEADER_RETRY_MS, refusal)
        }
    }
}
