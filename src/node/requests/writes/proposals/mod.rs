//! [`Proposals`]: the leader's side of writes through followers. [`forwarding`](crate::requests::writes::forwarding) is the side of the *origin*,
//! the node with the client.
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
//! - A batch passes the checks of a write that arrives here: space, uncommitted bytes, pace, range
//!   deletes, and features. The appended batches that this node has not applied have the limits of
//!   its queue.
//!
//! A proposal with the number 0 is a *wish* for an entry that only a leader makes: renewals of
//! leases, or the first history floor. It has no reply, and its origin repeats it until it has
//! applied such an entry.

use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::admission::session_pace::Beginner;
use crate::requests::admission::{Arrival, BusyReason};
use crate::types::error_reply;
use crate::{
    Action, FEATURE_CONDITIONS, FEATURE_HISTORY, FEATURE_LEASES, FEATURE_SESSIONS, FEATURE_TXNS,
    Origin,
};
use beachdb_base::access::{AccessChange, changes_users};
use beachdb_base::batch::{BatchError, BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_proto as proto;
use beachdb_proto::peer::MAX_REFUSALS;
use beachdb_proto::{ErrorCode, Opcode, Response};
use beachdb_raft as raft;
use beachdb_raft::message::{Body, Proposal, ProposalReply, Refusal};
use beachdb_raft::{LogStore, Message, Role};
use bytes::Bytes;
use grants::RecentGrants;
use std::collections::{BTreeMap, VecDeque};

mod grants;

/// Most runs in a term; each restart of a member may add one. A run is never forgotten, because a
/// late copy of one of its proposals would look new. The writes of further runs get `NOT_LEADER`.
const MAX_RUNS: usize = 16_384;
/// A run that was silent for this many election timeouts loses its last reply when its node begins
/// another run.
const REPLY_KEPT_TIMEOUTS: u64 = 10;
/// An origin tries this often in each heartbeat's time while the leader holds writes.
const TRIES_PER_HEARTBEAT: u64 = 4;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// The last term in which this node has led since it started.
    term: Option<Term>,
    /// The last proposal of each origin and run in that term.
    runs: BTreeMap<(ReplicaId, u64), Decided>,
    /// The appended batches that are not applied, by the last index of each proposal.
    unapplied: VecDeque<(LogIndex, Load)>,
    /// Their sum, and those of the proposal that is being decided.
    load: Load,
    pub grants: RecentGrants,
    /// The last index of the last proposal in `term` that changes users.
    last_user_change: LogIndex,
}

#[derive(Debug)]
struct Decided {
    number: u64,
    at: Nanos,
    reply: Option<ProposalReply>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    batches: usize,
    bytes: usize,
    range_deletes: usize,
    grants: usize,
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

impl Proposals {
    /// This node leads in `term` from now on.
    pub fn leads(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), ..Self::default() };
        }
    }

    /// The entries up to `index` are applied.
    pub fn applied(&mut self, index: LogIndex) {
        while let Some((_, load)) = self.unapplied.pop_front_if(|(last, _)| *last <= index) {
            self.load.remove(load);
        }
    }

    /// Whether this node leads, and has not applied a forwarded change of users yet. Its origin may
    /// already have replied to the client.
    pub fn awaits_user_change<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> bool {
        replica.raft.role() == Role::Leader && replica.machine.applied().0 < self.last_user_change
    }

    /// The grants of leases among the appended batches that are not applied.
    pub const fn unapplied_grants(&self) -> usize {
        self.load.grants
    }

    /// Range deletes of the appended batches that are not applied.
    pub const fn range_deletes(&self) -> usize {
        self.load.range_deletes
    }

    fn remember(&mut self, now: Nanos, from: ReplicaId, reply: ProposalReply, kept_ns: u64) {
        let (run, number) = (reply.run, reply.number);
        let decided = Decided { number, at: now, reply: Some(reply) };
        if self.runs.insert((from, run), decided).is_none() {
            let of_node = self.runs.iter_mut().filter(|((origin, _), _)| origin.node == from.node);
            for (_, old) in of_node.filter(|(_, old)| now.since(old.at) > kept_ns) {
                old.reply = None;
            }
        }
    }
}

impl Requests {
    /// Another node proposes writes to the leader of `term`.
    pub(crate) fn proposal_arrived<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        (from, term): (ReplicaId, Term),
        proposal: &Proposal,
        out: &mut Vec<Action>,
    ) {
        let takes_any = beachdb_base::planted!(ProposalOfOldTerm) && self.proposals.term.is_some();
        // After a restart this node does not know what it has appended in the term.
        if self.proposals.term != Some(term) && !takes_any {
            return;
        }
        if proposal.number == 0 {
            return self.take_wishes(replica, from, proposal);
        }
        let first = out.len();
        let is_full = self.proposals.runs.len() >= MAX_RUNS;
        let reply = match self.proposals.runs.get(&(from, proposal.run)) {
            Some(last) if last.number > proposal.number => None,
            Some(last) if last.number == proposal.number => last.reply.clone(),
            None if replica.raft.membership().replica(from).is_none() => None,
            None if is_full => Some(refuse_all(
                proposal,
                "the leader has seen too many restarts of nodes in its term",
            )),
            _ => {
                let reply = self.decide(replica, now, from, proposal, out);
                let kept_ns = REPLY_KEPT_TIMEOUTS * replica.config.raft.election_timeout_ns;
                self.proposals.remember(now, from, reply.clone(), kept_ns);
                Some(reply)
            }
        };
        let Some(reply) = reply else { return };
        let message =
            Message { from: replica.id(), to: from, term, body: Body::ProposeReply(reply) };
        replica.outbox.send(message, None, term, out);
        out[first..].rotate_right(1);
    }

    /// Passes the batches of a proposal without a number to the modules that make such entries.
    fn take_wishes<L: LogStore, S: StateMachine>(
        &self,
        replica: &mut Replica<L, S>,
        from: ReplicaId,
        proposal: &Proposal,
    ) {
        let is_judged = proposal.applied >= users_changed(replica)
            && (proposal.requires_login || !replica.requires_login());
        let is_member = replica.raft.membership().replica(from).is_some();
        if replica.raft.role() != Role::Leader || !is_member || !is_judged {
            return;
        }
        for batch in proposal.batches.iter().filter_map(|payload| BatchRef::parse(payload).ok()) {
            if let Some(Op::Floor(_)) = batch.internal() {
                if replica.lacks(FEATURE_HISTORY).is_none() {
                    replica.await_history();
                }
            } else if let Some(LeaseChange::Clock { renewals, .. }) = batch.lease() {
                let is_unknown = replica.requires_login()
                    && self
                        .proposals
                        .grants
                        .after(proposal.applied, renewals.ids.clone())
                        .is_some();
                if !is_unknown && replica.lacks(FEATURE_LEASES).is_none() {
                    replica.take_renewals(&renewals);
                }
            }
        }
    }

    /// An entry that the origin had not applied, and that decides who may write `batch` at `place`.
    fn unknown_owner<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        applied: LogIndex,
        batch: &BatchRef<'_>,
        place: LogIndex,
    ) -> Option<LogIndex> {
        if !replica.requires_login() {
            return None;
        }
        // Apply refuses a session that no earlier entry has begun.
        let session = replica.replicated.session_begins_at(batch.client_id());
        if applied < session && session < place {
            return Some(session.min(replica.log.last().0));
        }
        self.proposals.grants.after(applied, batch.txn()?.leases())
    }

    /// Appends or refuses the first batches of a new proposal.
    fn decide<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        from: ReplicaId,
        proposal: &Proposal,
        out: &mut Vec<Action>,
    ) -> ProposalReply {
        let mut reply = undecided(proposal);
        let pause_ms = whole_ms(replica.config.raft.heartbeat_ns / TRIES_PER_HEARTBEAT);
        let leads = replica.raft.role() == Role::Leader && !replica.is_stopping();
        let is_member = replica.raft.membership().replica(from).is_some();
        if !leads || !is_member || self.holds_writes(replica) {
            return ProposalReply { pause_ms, ..reply };
        }
        // An origin that lacks entries of this log may get a snapshot, which would hide the
        // outcomes from it.
        let needed = users_changed(replica).max(replica.log.first_index().prev());
        if proposal.applied < needed {
            return ProposalReply { wait_for: needed, ..reply };
        }
        if replica.requires_login() && !proposal.requires_login {
            return refuse_all(
                proposal,
                "the leader requires authentication, and this node does not",
            );
        }
        let (payloads, load) = self.admit_batches(replica, now, from, proposal, &mut reply);
        reply.pause_ms = whole_ms(self.held_ns(replica, now));
        if payloads.is_empty() {
            return reply;
        }
        reply.first = replica.log.last().0.next();
        replica.use_reserve_for_deletes();
        let has_user_change = payloads.iter().any(|payload| changes_users(payload));
        self.step_raft(replica, now, raft::Event::Propose(payloads), out);
        let last = replica.log.last().0;
        if replica.refusal.take().is_some() || last < reply.first {
            self.proposals.load.remove(load);
            return ProposalReply { pause_ms, ..undecided(proposal) };
        }
        replica.tally.proposals += load.batches as u64;
        self.proposals.unapplied.push_back((last, load));
        if has_user_change {
            self.proposals.last_user_change = last;
        }
        reply
    }

    /// Returns the batches that are to be appended, and notes the others in `reply`.
    fn admit_batches<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        from: ReplicaId,
        proposal: &Proposal,
        reply: &mut ProposalReply,
    ) -> (Vec<Bytes>, Load) {
        let (mut payloads, mut load) = (Vec::new(), Load::default());
        for payload in &proposal.batches {
            let parsed = BatchRef::parse(payload).map_err(|error| invalid(&error));
            let place = LogIndex(self.next_place(replica).0 + load.batches as u64);
            if let Ok(batch) = &parsed
                && let Some(index) = self.unknown_owner(replica, proposal.applied, batch, place)
            {
                reply.wait_for = index;
                break;
            }
            let checked = parsed.and_then(|batch| {
                self.check_proposed(replica, now, from, &batch, load.bytes).map(|()| batch)
            });
            match checked {
                Ok(batch) => {
                    self.charge_pace(replica, now, payload.len());
                    self.proposals.load.add(&batch);
                    load.add(&batch);
                    payloads.push(payload.clone());
                }
                Err(refused) => reply.refusals.push(refusal(reply.decided, refused)),
            }
            reply.decided += 1;
            if reply.refusals.len() == MAX_REFUSALS {
                break;
            }
        }
        // They stay in memory, and the rest of the message is not to stay with them.
        if load.bytes < proposal.batches.iter().map(Bytes::len).sum::<usize>() / 2 {
            payloads.iter_mut().for_each(|payload| *payload = Bytes::copy_from_slice(payload));
        }
        (payloads, load)
    }

    /// The admission policy for one batch. `ahead`: the bytes that are appended with it.
    fn check_proposed<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        from: ReplicaId,
        batch: &BatchRef<'_>,
        ahead: usize,
    ) -> Result<(), Response> {
        let bytes = batch.as_bytes().len();
        let (load, config) = (self.proposals.load, &replica.config);
        let is_large = load.batches > 0 && load.bytes + bytes > config.request_memory.queued_bytes;
        if load.batches >= config.max_queued_requests || is_large {
            let Load { batches, bytes, .. } = load;
            let message = format!(
                "{batches} writes of other nodes with {bytes} bytes wait for the leader to apply them"
            );
            return Err(self.admission.busy(
                proto::Effect::NotApplied,
                BusyReason::Queue,
                0,
                message,
            ));
        }
        // Only the origin knows the user.
        let user = UserId::default();
        self.check_uncommitted(replica, user, batch, ahead)?;
        self.check_space_for(replica, batch)?;
        // All clients of the origin count as one connection, with a number that no driver reaches.
        let origin = Origin { conn: !from.node.0, request_id: 0 };
        let arrival = Arrival {
            origin,
            user,
            opcode: Opcode::Write,
            deadline: Nanos::MAX,
            received_at: now,
            bytes,
        };
        self.check_pace(replica, now, &arrival, bytes)?;
        self.check_kind(replica, now, origin.conn, batch)
    }

    /// Refuses a batch that no client's request leads to, or that a member could not apply.
    fn check_kind<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        conn: u64,
        batch: &BatchRef<'_>,
    ) -> Result<(), Response> {
        match batch.internal() {
            Some(Op::Register) => {
                return self.check_register(replica, now, Beginner::Connection(conn));
            }
            Some(Op::Access(change)) => match AccessChange::decode(change.0) {
                Ok(AccessChange::Session(user)) => {
                    return self.check_register(replica, now, Beginner::User(&user));
                }
                Ok(change) => return self.check_access_features(replica, &change),
                Err(_) => {}
            },
            Some(Op::Lease(_)) if !matches!(batch.lease(), Some(LeaseChange::Clock { .. })) => {
                if let Some(LeaseChange::Grant { owner, .. }) = batch.lease() {
                    self.check_lease_share(replica, owner.as_deref())?;
                }
                return self.check_feature(replica, "leases", FEATURE_LEASES);
            }
            Some(Op::Floor(_)) => return self.check_feature(replica, "histories", FEATURE_HISTORY),
            _ => {}
        }
        if let Some(txn) = batch.txn() {
            txn.check_user(replica.config.max_txn_ops).map_err(|error| invalid(&error))?;
            self.check_feature(replica, "transactions", FEATURE_TXNS)?;
            // The first transaction begins the history.
            self.check_feature(replica, "transactions", FEATURE_HISTORY)?;
            if txn.uses_leases() {
                self.check_feature(replica, "leases", FEATURE_LEASES)?;
            }
            return Ok(());
        }
        batch.check_user().map_err(|error| invalid(&error))?;
        if batch.has_conditions() {
            self.check_feature(replica, "conditions", FEATURE_CONDITIONS)?;
        }
        self.check_range_deletes(replica, batch)
    }

    /// The limit on new sessions holds for the whole cluster.
    fn check_register<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        who: Beginner<'_>,
    ) -> Result<(), Response> {
        self.check_feature(replica, "sessions", FEATURE_SESSIONS)?;
        if let Err(wait_ns) = self.admission.session_pace.check(now, who) {
            let message =
                "too many sessions were registered recently; use one session for many writes";
            let not_applied = proto::Effect::NotApplied;
            return Err(self.admission.busy(
                not_applied,
                BusyReason::Turn,
                whole_ms(wait_ns),
                message,
            ));
        }
        self.admission.session_pace.begin(now, who);
        Ok(())
    }
}

/// No entry of the log after this one changes users.
fn users_changed<L: LogStore, S>(replica: &Replica<L, S>) -> LogIndex {
    replica.user_changes.last.min(replica.log.last().0)
}

fn whole_ms(ns: u64) -> u32 {
    u32::try_from(ns.div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

fn invalid(error: &BatchError) -> Response {
    error_reply(ErrorCode::of_batch(error), proto::Effect::NotApplied, error.to_string())
}

fn refusal(batch: u32, refused: Response) -> Refusal {
    let Response::Error(error) = refused else { unreachable!("a check refuses with an error") };
    let (status, retry_after_ms) = (error.code.status(), error.retry_after_ms);
    Refusal { batch, status, retry_after_ms, message: error.message }
}

/// The reply that leaves all batches to the origin.
fn undecided(proposal: &Proposal) -> ProposalReply {
    ProposalReply { run: proposal.run, number: proposal.number, ..ProposalReply::default() }
}

/// The reply that sends the clients of the origin to the leader.
fn refuse_all(proposal: &Proposal, why: &str) -> ProposalReply {
    let message = format!("{why}; send the write to the leader");
    let refused = error_reply(ErrorCode::NotLeader, proto::Effect::NotApplied, message);
    let decided = proposal.batches.len().min(MAX_REFUSALS) as u32;
    let refusals = (0..decided).map(|batch| refusal(batch, refused.clone())).collect();
    ProposalReply { decided, refusals, ..undecided(proposal) }
}
