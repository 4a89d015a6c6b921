//! [`Proposals`]: the leader's side of writes through followers.
//! [`forwarding`](crate::requests::writes::forwarding) is the side of the *origin*, the node with
//! the client.
//!
//! The leader decides a proposal in the event in which it arrives. Each batch is appended, refused
//! with an error for its client, or left to the origin, which proposes it again later. So no write
//! of another node waits here.
//!
//! Invariants:
//! - Only proposals of the term in which this node leads are appended, and of each run only
//!   ascending numbers. A repeated number gets the first reply again. So each batch is appended at
//!   most once, and never after an entry of a later term.
//! - The reply leaves before the entries.
//! - The origin has checked the rights of the writers. Its check counts only if it had applied
//!   every change of users in this log, and the entries that began the session and the leases of
//!   the write.
//! - A batch passes the same [`checks`] as a local write. The limits of the leader's queue also
//!   bound the batches that are appended and not applied.
//!
//! A proposal with the number 0 is a request for an entry that only a leader makes: renewals of
//! leases, or the first history floor. It has no reply, and its origin repeats it until it has
//! applied such an entry.

use super::checks::{self, Backlog, whole_ms};
use super::throttle::Throttle;
use super::unshare_if_sparse;
use crate::Origin;
use crate::replica::Replica;
use crate::replica::apply::Applied;
use crate::replica::apply::lease_clock::Urgency;
use crate::replica::step::Placement;
use crate::requests::Slot;
use crate::requests::admission::BusyReason;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::context::Context;
use beachdb_base::access::{AccessEntry, changes_users};
use beachdb_base::batch::{BatchError, BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::TxnRef;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_proto::peer::MAX_REFUSALS;
use beachdb_proto::{Effect, ErrorCode, Opcode, Refusal};
use beachdb_raft::message::{Body, Proposal, ProposalReply, Refusal as BatchRefusal};
use beachdb_raft::{LogView, Message};
use beachdb_store::apply::Outcome;
use beachdb_store::txn::decoded::DecodedTxn;
use bytes::Bytes;
use grants::RecentGrants;
use run::{Order, Run};
use std::collections::{BTreeMap, VecDeque};

mod grants;
pub mod run;

/// Most runs in a term; each restart of a member may add one. A run is never forgotten, because a
/// late copy of one of its proposals would look new. The writes of further runs get `NOT_LEADER`.
const MAX_RUNS: usize = 16_384;
/// A run that was silent for this many election timeouts loses its last reply when its node begins
/// another run.
const REPLY_KEPT_TIMEOUTS: u64 = 10;
/// An origin tries this often in each heartbeat's time while the leader holds writes.
const TRIES_PER_HEARTBEAT: u64 = 4;

/// The proposals that other nodes have sent in this leader's term.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// The last term in which this node has led since it started.
    term: Option<Term>,
    /// The last proposals of each origin and run in that term.
    runs: BTreeMap<(ReplicaId, u64), Run>,
    /// The appended batches that are not applied, by the last index of each proposal.
    unapplied: VecDeque<(LogIndex, Load)>,
    /// Their sum, and those of the proposal that is being decided.
    load: Load,
    grants: RecentGrants,
    /// The last index of the last proposal in `term` that changes users.
    last_user_change: LogIndex,
}

/// The sums over some batches.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    batches: usize,
    bytes: usize,
    pub range_deletes: usize,
    pub grants: usize,
}

impl Load {
    fn add(&mut self, batch: &BatchRef<'_>) {
        self.batches += 1;
        self.bytes += batch.as_bytes().len();
        self.range_deletes += batch.range_deletes();
        self.grants += usize::from(matches!(batch.lease(), Some(LeaseChange::Grant { .. })));
    }

    const fn remove(&mut self, part: Self) {
        self.batches -= part.batches;
        self.bytes -= part.bytes;
        self.range_deletes -= part.range_deletes;
        self.grants -= part.grants;
    }
}

/// What the leader does with a proposal.
#[derive(Default)]
pub(crate) struct Decision {
    to: ReplicaId,
    term: Term,
    reply: ProposalReply,
    /// Whether the reply is kept for a repetition of the proposal.
    is_new: bool,
    /// The number of batches in the proposal.
    proposed: usize,
    /// The batches to append, and their sums.
    payloads: Vec<Bytes>,
    load: Load,
    changes_users: bool,
}

impl Decision {
    /// The batches that the caller proposes to Raft, if there are any.
    pub fn take_payloads(&mut self) -> Option<Vec<Bytes>> {
        Some(std::mem::take(&mut self.payloads)).filter(|payloads| !payloads.is_empty())
    }
}

/// The state of the leader's own writes.
pub(super) struct LocalWrites<'a> {
    pub throttle: &'a mut Throttle,
    pub unproposed_bytes: usize,
    pub are_paused: bool,
}

impl Proposals {
    /// This node leads in `term` from now on.
    pub fn leads(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), ..Self::default() };
        }
    }

    /// An entry was applied.
    pub fn applied(&mut self, entry: &Applied) {
        while let Some((_, load)) = self.unapplied.pop_front_if(|(last, _)| *last <= entry.index) {
            self.load.remove(load);
        }
        if let Outcome::Granted { id, .. } = entry.outcome {
            self.grants.add(entry.index, id);
        }
    }

    /// The batches that are appended and not applied.
    pub(super) const fn load(&self) -> Load {
        self.load
    }

    /// Whether this node leads, and has not applied a forwarded change of users yet. Its origin may
    /// already have replied to the client.
    pub fn awaits_user_change(&self, replica: &Replica) -> bool {
        replica.leads() && replica.machine().applied().0 < self.last_user_change
    }

    /// Begins a run, whose node has probably restarted.
    fn begin_run(&mut self, cx: &Context, from: ReplicaId, run: u64) {
        let kept_ns = REPLY_KEPT_TIMEOUTS * cx.replica.config().raft.election_timeout_ns;
        for (_, old) in self.runs.iter_mut().filter(|((origin, _), _)| origin.node == from.node) {
            old.forget_if_silent(cx.now, kept_ns);
        }
        self.runs.insert((from, run), Run::default());
    }

    /// Decides a proposal for the leader of `term`. `None`: it gets no reply.
    pub(super) fn decide(
        &mut self,
        cx: &mut Context,
        local: LocalWrites<'_>,
        (from, term): (ReplicaId, Term),
        proposal: &Proposal,
    ) -> Option<Decision> {
        let takes_any = beachdb_base::planted!(ProposalOfOldTerm) && self.term.is_some();
        // After a restart this node does not know what it has appended in the term.
        if self.term != Some(term) && !takes_any {
            return None;
        }
        if proposal.number == 0 {
            self.take_entry_requests(cx, from, proposal);
            return None;
        }
        let reply = undecided(proposal.run, proposal.number);
        let proposed = proposal.batches.len();
        let mut decision = Decision { to: from, term, reply, proposed, ..Decision::default() };

        if !self.runs.contains_key(&(from, proposal.run)) {
            cx.replica.raft().membership().replica(from)?;
            if self.runs.len() >= MAX_RUNS {
                let why = "the leader has seen too many restarts of nodes in its term";
                decision.reply = refuse_all(proposal, why);
                return Some(decision);
            }
            self.begin_run(cx, from, proposal.run);
        }

        match self.runs[&(from, proposal.run)].order(proposal) {
            Order::Next => self.decide_new(cx, local, proposal, &mut decision),
            Order::Gap => decision.is_new = true,
            Order::Past(reply) => decision.reply = reply?,
        }
        Some(decision)
    }

    /// Sends the reply. `placement`: where Raft has appended the batches of the decision.
    pub fn reply(&mut self, cx: &mut Context, decision: Decision, placement: Option<Placement>) {
        let Decision { to, term, mut reply, load, .. } = decision;
        if let Some(Placement { first, .. }) = placement {
            let last = LogIndex(first.0 + load.batches as u64 - 1);
            reply.first = first;
            cx.replica.tally_mut().counts.proposals += load.batches as u64;
            self.unapplied.push_back((last, load));
            if decision.changes_users {
                self.last_user_change = last;
            }
        } else if load.batches > 0 {
            self.load.remove(load);
            reply = ProposalReply { pause_ms: pause_ms(cx), ..undecided(reply.run, reply.number) };
        }
        if decision.is_new
            && let Some(run) = self.runs.get_mut(&(to, reply.run))
        {
            run.remember(cx.now, reply.clone(), decision.proposed);
        }
        let message = Message { from: cx.replica.id(), to, term, body: Body::ProposeReply(reply) };
        cx.replica.io.send_now(message, &mut cx.out);
    }

    /// Passes the batches of a proposal without a number to the modules that make such entries.
    fn take_entry_requests(&self, cx: &mut Context, from: ReplicaId, proposal: &Proposal) {
        let is_judged = proposal.applied >= cx.replica.last_user_change()
            && (proposal.requires_login || !cx.replica.requires_login());
        let is_member = cx.replica.raft().membership().replica(from).is_some();
        if !cx.replica.leads() || !is_member || !is_judged {
            return;
        }
        for batch in proposal.batches.iter().filter_map(|payload| BatchRef::parse(payload).ok()) {
            if let Some(Op::Floor(_)) = batch.internal() {
                cx.replica.await_history();
            } else if let Some(LeaseChange::Clock { now_ms, renewals }) = batch.lease() {
                let is_unknown = cx.replica.requires_login()
                    && self.grants.after(proposal.applied, renewals.ids.clone()).is_some();
                if !is_unknown {
                    cx.replica.take_renewals(cx.now, &renewals, Urgency::from_time(now_ms));
                }
            }
        }
    }

    /// An entry that the origin had not applied, and that decides who may write `batch` at `place`.
    fn unknown_owner(
        &self,
        cx: &Context,
        applied: LogIndex,
        batch: &BatchRef<'_>,
        txn: Option<&TxnRef<'_>>,
        place: LogIndex,
    ) -> Option<LogIndex> {
        if !cx.replica.requires_login() {
            return None;
        }
        // Apply refuses a session that no earlier entry has begun.
        let session = cx.replica.session_begins_at(batch.client_id());
        if applied < session && session < place {
            return Some(session.min(cx.replica.log().last().0));
        }
        self.grants.after(applied, txn?.outline.leases())
    }

    fn decide_new(
        &mut self,
        cx: &mut Context,
        mut local: LocalWrites<'_>,
        proposal: &Proposal,
        decision: &mut Decision,
    ) {
        decision.is_new = true;
        let replica = &cx.replica;
        let is_member = replica.raft().membership().replica(decision.to).is_some();
        // An origin that lacks entries of this log may get a snapshot, which would hide the
        // outcomes from it.
        let needed = replica.last_user_change().max(replica.log().first_index().prev());
        if !replica.leads() || replica.is_stopping() || !is_member || local.are_paused {
            decision.reply.pause_ms = pause_ms(cx);
        } else if proposal.applied < needed {
            decision.reply.wait_for = needed;
        } else if replica.requires_login() && !proposal.requires_login {
            let why = "the leader requires authentication, and this node does not";
            decision.reply = refuse_all(proposal, why);
        } else {
            self.admit_batches(cx, &mut local, proposal, decision);
            let held_ns = local.throttle.held_ns(&cx.replica, cx.now, local.unproposed_bytes);
            decision.reply.pause_ms = whole_ms(held_ns);
        }
    }

    /// Accepts or refuses the first batches of a proposal. The origin proposes the rest again.
    fn admit_batches(
        &mut self,
        cx: &mut Context,
        local: &mut LocalWrites<'_>,
        proposal: &Proposal,
        decision: &mut Decision,
    ) {
        let Decision { to, reply, payloads, load, .. } = decision;
        // All clients of the origin count as one connection, with a number that no driver reaches.
        let conn = !to.node.0;
        let mut txns = Vec::new();
        for payload in &proposal.batches {
            let parsed = BatchRef::parse(payload).map_err(super::invalid);
            let txn = parsed.as_ref().ok().and_then(BatchRef::txn_ref);
            let place = LogIndex(cx.replica.log().last().0.0 + 1 + load.batches as u64);
            if let Ok(batch) = &parsed
                && let Some(index) =
                    self.unknown_owner(cx, proposal.applied, batch, txn.as_ref(), place)
            {
                reply.wait_for = index;
                break;
            }
            match parsed.and_then(|batch| {
                self.check(cx, local, conn, &batch, txn.as_ref(), load.bytes).map(|()| batch)
            }) {
                Ok(batch) => {
                    checks::count(cx, conn, &batch);
                    local.throttle.charge(cx, payload.len());
                    self.load.add(&batch);
                    load.add(&batch);
                    decision.changes_users |= changes_users(payload);
                    if let Some(txn) = txn {
                        txns.push((place, payloads.len(), DecodedTxn::within(&batch, txn)));
                    }
                    payloads.push(payload.clone());
                }
                Err(refused) => reply.refusals.push(refusal(reply.decided, refused)),
            }
            reply.decided += 1;
            if reply.refusals.len() == MAX_REFUSALS {
                break;
            }
        }
        unshare_if_sparse(payloads, proposal.batches.iter().map(Bytes::len).sum());

        // This comes last, so that a small transaction does not keep a large message in memory.
        for (place, position, txn) in txns {
            cx.replica.apply.decoded_txns_mut().keep(place, &payloads[position], &txn);
        }
    }

    /// Checks one batch. A local write has passed the first two checks when it was queued and
    /// decoded.
    fn check(
        &self,
        cx: &mut Context,
        local: &LocalWrites<'_>,
        conn: u64,
        batch: &BatchRef<'_>,
        txn: Option<&TxnRef<'_>>,
        proposal_bytes: usize,
    ) -> Result<(), Refusal> {
        let bytes = batch.as_bytes().len();
        let config = cx.replica.config();
        let Load { batches, bytes: queued, .. } = self.load;
        let is_large = batches > 0 && queued + bytes > config.request_memory.queued_bytes;
        if batches >= config.max_queued_requests || is_large {
            let message = format!(
                "{batches} writes of other nodes with {queued} bytes wait for the leader to apply them"
            );
            return Err(cx.admission.busy(Effect::NotApplied, BusyReason::Queue, 0, message));
        }
        validate(batch, txn, config.max_txn_ops).map_err(super::invalid)?;
        // Only the origin knows the user and the deadline.
        let (origin, lifetime) = (Origin { conn, request_id: 0 }, cx.now..Nanos::MAX);
        let slot = Slot::new(cx.now, origin, UserId::default(), Opcode::Write, lifetime, bytes);
        let backlog = Backlog {
            throttle: local.throttle,
            unproposed_bytes: local.unproposed_bytes,
            proposal_bytes,
            forwarded: self.load,
        };
        checks::check(cx, &backlog, &slot, slot.opcode, batch, txn.map(|txn| &txn.outline))
    }
}

fn refusal(batch: u32, Refusal { error, .. }: Refusal) -> BatchRefusal {
    let (status, retry_after_ms) = (error.code.status(), error.retry_after_ms);
    BatchRefusal { batch, status, retry_after_ms, message: error.message }
}

/// The reply that leaves all batches to the origin.
fn undecided(run: u64, number: u64) -> ProposalReply {
    ProposalReply { run, number, ..ProposalReply::default() }
}

/// The reply that sends the clients of the origin to the leader.
fn refuse_all(proposal: &Proposal, why: &str) -> ProposalReply {
    let message = format!("{why}; send the write to the leader");
    let refused = Refusal::new(ErrorCode::NotLeader, Effect::NotApplied, message);
    let decided = proposal.batches.len().min(MAX_REFUSALS) as u32;
    let refusals = (0..decided).map(|batch| refusal(batch, refused.clone())).collect();
    ProposalReply { decided, refusals, ..undecided(proposal.run, proposal.number) }
}

/// Refuses a batch that no client's request could produce.
fn validate(
    batch: &BatchRef<'_>,
    txn: Option<&TxnRef<'_>>,
    max_txn_ops: usize,
) -> Result<(), BatchError> {
    match batch.internal() {
        Some(Op::Register | Op::Floor(_)) => Ok(()),
        Some(Op::Access(change)) if AccessEntry::decode(change.0).is_ok() => Ok(()),
        Some(Op::Lease(_)) if !matches!(batch.lease(), Some(LeaseChange::Clock { .. })) => Ok(()),
        _ if let Some(txn) = txn => txn.check(batch.is_large_txn(), max_txn_ops),
        _ => batch.check_user(),
    }
}

/// How long an origin waits while the leader takes no writes.
fn pause_ms(cx: &Context) -> u32 {
    whole_ms(cx.replica.config().raft.heartbeat_ns / TRIES_PER_HEARTBEAT)
}
