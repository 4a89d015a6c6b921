//! [`Rounds`]: the renewals of this node's clients, from admission to the reply.
//!
//! ```text
//!  LEASE_RENEW ─▶ next ─▶ the round, with a number ─▶ the leader's next entry ─▶ applied here ─▶ replies
//!                                 ▲                        │
//!                                 └─ again after a while, or to a new leader
//! ```
//!
//! One round is in flight at a time, and what arrives meanwhile is the next one. A round may be in
//! several entries, because a renewal only prolongs a lease. So a change of leaders is not visible
//! to a client.
//!
//! Invariants:
//! - A renewal is acknowledged only after an entry with its round is applied. A leader that fails
//!   earlier may lose the renewal.
//! - The reply describes the state at its sequence number: a lease that it reports as alive exists
//!   there.

use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, Ticket};
use crate::{Action, FEATURE_LEASES};
use beachdb_base::batch::WriteBatch;
use beachdb_base::hash::key_hash;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::limits::MAX_REQUEST_LEASES;
use beachdb_base::{LeaseId, Nanos, Term};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, LeaseInfo, LeaseReply, Response};
use beachdb_raft::{LogStore, Role};
use std::collections::VecDeque;

/// Most leases in a round. An entry has room for the rounds of several nodes.
const ROUND_LEASES: usize = 3 * MAX_REQUEST_LEASES;
/// A renewal gets `NOT_LEADER` after this many election timeouts without a leader, or without a
/// leader that renews, so that its client can try another node in time.
const LEADERLESS_TIMEOUTS: u64 = 2;

/// A node that cannot send its round yet, as just after an election, tries this often in each
/// heartbeat's time.
const TRIES_PER_HEARTBEAT: u64 = 4;

/// One request.
#[derive(Debug)]
struct Renewal {
    ticket: Ticket,
    ids: Vec<LeaseId>,
}

#[derive(Debug)]
struct Round {
    /// The number of the round, and all leases of its requests.
    renewals: Renewals,
    requests: Vec<Renewal>,
    /// It is passed on again at this time, or when another term than this one has a leader.
    repeat: (Nanos, Term),
    /// When it was first passed on in that term.
    passed_at: Nanos,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    next: VecDeque<Renewal>,
    round: Option<Round>,
    /// Rounds since the node started.
    begun: u64,
    /// Since when renewals wait without a leader.
    leaderless_since: Option<Nanos>,
}

impl Rounds {
    fn is_idle(&self) -> bool {
        self.round.is_none() && self.next.is_empty()
    }

    fn take_all(&mut self) -> Vec<Renewal> {
        let requests = self.round.take().into_iter().flat_map(|round| round.requests);
        requests.chain(self.next.drain(..)).collect()
    }

    /// Begins a round. No other one may have the same number, not even after a restart, so it is a
    /// hash that includes the node's seed.
    fn begin(&mut self, seed: [u64; 3]) {
        self.begun += 1;
        let number =
            key_hash([seed[0], seed[1], seed[2], self.begun].map(u64::to_be_bytes).as_flattened());
        // Large requests of one client must not keep the small ones of others out of the round.
        self.next.make_contiguous().sort_by_key(|request| request.ids.len());
        let (mut requests, mut ids) = (Vec::new(), Vec::new());
        while let Some(request) =
            self.next.pop_front_if(|next| ids.len() + next.ids.len() <= ROUND_LEASES)
        {
            ids.extend(request.ids.iter().filter(|id| **id != LeaseId::ZERO));
            requests.push(request);
        }
        ids.sort_unstable();
        ids.dedup();
        let renewals = Renewals { rounds: vec![number], ids };
        self.round = Some(Round {
            renewals,
            requests,
            repeat: (Nanos::ZERO, Term::ZERO),
            passed_at: Nanos::ZERO,
        });
    }
}

impl Requests {
    pub(super) fn admit_renewal<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        ids: Vec<LeaseId>,
    ) -> Result<(), Response> {
        self.check_lease_owners(replica, arrival, &ids)?;
        if replica.raft.role() == Role::Leader
            && let Some(reason) = replica.read_only_reason()
        {
            // Renewals would use up the space that is reserved for deletes.
            self.admission.counters.no_space += 1;
            return Err(Response::Error(ErrorReply {
                retry_after_ms: crate::replica::disk::space::RETRY_AFTER_MS,
                ..ErrorReply::new(ErrorCode::NoSpace, Effect::None, reason)
            }));
        }
        self.check_feature(replica, "leases", FEATURE_LEASES).map_err(|mut refused| {
            if let Response::Error(error) = &mut refused {
                error.effect = Effect::None;
            }
            refused
        })?;
        let ticket = self.admission.admit(now, arrival)?;
        self.rounds.next.push_back(Renewal { ticket, ids });
        Ok(())
    }

    /// When [`Requests::tend_leases`] has something to do without any event.
    pub(crate) fn leases_due_at<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<Nanos> {
        let rounds = self.round_due_at(replica);
        [replica.lease_entry_due(), rounds].into_iter().flatten().min()
    }

    fn round_due_at<L: LogStore, S: StateMachine>(&self, replica: &Replica<L, S>) -> Option<Nanos> {
        let rounds = &self.rounds;
        if rounds.is_idle() {
            return None;
        }
        if replica.raft.leader().is_none() {
            let patience_ns = LEADERLESS_TIMEOUTS * replica.config.raft.election_timeout_ns;
            return Some(
                rounds.leaderless_since.map_or(Nanos::ZERO, |since| since.plus(patience_ns)),
            );
        }
        match &rounds.round {
            Some(Round { repeat: (at, term), .. }) if *term == replica.raft.term() => Some(*at),
            // A leader collects until its next entry.
            None if replica.raft.role() == Role::Leader => replica.next_lease_entry(),
            _ => Some(Nanos::ZERO),
        }
    }

    /// Passes the round to the leader, and on a leader proposes the entry that is due. The caller
    /// kicks the log.
    pub(crate) fn tend_leases<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if self.rounds.is_idle() || replica.raft.leader().is_some() {
            self.rounds.leaderless_since = None;
        }
        if self.round_due_at(replica).is_some_and(|due| due <= now) {
            self.pass_round(replica, now, out);
        }
        replica.tend_leases(now, out);
        self.take_events(replica, now);
    }

    fn pass_round<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if replica.raft.leader().is_none() {
            if self.rounds.leaderless_since.replace(now).is_some() {
                self.refuse_renewals(replica, now, out);
            }
            return;
        }
        if self.rounds.round.is_none() {
            self.rounds.begin([replica.config.seed, replica.id().incarnation, now.0]);
        }
        let round = self.rounds.round.as_mut().expect("it has begun");
        if round.repeat.1 != replica.raft.term() {
            round.passed_at = now;
        }
        round.repeat = (now.plus(replica.config.raft.election_timeout_ns / 2), replica.raft.term());
        if replica.raft.role() != Role::Leader {
            return self.send_round(replica, now, out);
        }
        replica.take_renewals(&round.renewals);
        if beachdb_base::planted!(RenewalAckedEarly) {
            replica.applied_rounds.extend(&round.renewals.rounds);
            self.answer_renewals(replica, now, out);
        }
    }

    /// Sends the round to the leader, which passes it to [`Replica::take_renewals`].
    fn send_round<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let round = self.rounds.round.as_ref().expect("it has begun");
        let patience_ns = LEADERLESS_TIMEOUTS * replica.config.raft.election_timeout_ns;
        if !self.may_reach_leader(replica, now) || now.since(round.passed_at) >= patience_ns {
            return self.refuse_renewals(replica, now, out);
        }
        // This node may have applied grants, or changes of users, since it admitted the requests.
        let mut ids = Vec::new();
        for Renewal { ticket, ids: wanted } in &round.requests {
            let user = self.lease_user(replica, ticket.origin.conn);
            let leases = replica.replicated.leases();
            let is_open =
                |id: &&LeaseId| leases.get(**id).is_none_or(|lease| lease.is_open_to(user));
            ids.extend(wanted.iter().filter(|id| **id != LeaseId::ZERO).filter(is_open));
        }
        ids.sort_unstable();
        ids.dedup();
        let renewals = Renewals { rounds: round.renewals.rounds.clone(), ids };
        let wish = WriteBatch::lease(&LeaseChange::Clock { now_ms: 0, renewals });
        if !self.send_wish(replica, wish, out)
            && let Some(round) = &mut self.rounds.round
        {
            round.repeat.0 = now.plus(replica.config.raft.heartbeat_ns / TRIES_PER_HEARTBEAT);
        }
    }

    /// Sends all clients to another node.
    fn refuse_renewals<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.rounds.leaderless_since = None;
        for Renewal { ticket, .. } in self.rounds.take_all() {
            self.admission.end(now, &ticket, replica.no_leader(ticket.opcode), out);
        }
    }

    /// Answers the round if it was in one of the entries that were just applied.
    pub(crate) fn answer_renewals<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let is_applied =
            |round: &mut Round| replica.applied_rounds.contains(&round.renewals.rounds[0]);
        let round = self.rounds.round.take_if(is_applied);
        replica.applied_rounds.clear();
        for Renewal { ticket, ids } in round.into_iter().flat_map(|round| round.requests) {
            let user = self.lease_user(replica, ticket.origin.conn);
            let renewed = |id| match replica.replicated.leases().owned(id, user) {
                Ok(lease) => replica.lease_info(now, id, lease),
                Err(_) => LeaseInfo { id, ..LeaseInfo::default() },
            };
            let (seq, leases) =
                (replica.machine.last_seq(), ids.into_iter().map(renewed).collect());
            let reply = LeaseReply { seq, leases, ..LeaseReply::default() };
            self.admission.end(now, &ticket, Response::Leases(reply), out);
        }
    }

    /// Answers the renewals whose deadline passed, and returns the earliest deadline of the others.
    pub(crate) fn expire_renewals(&mut self, now: Nanos, out: &mut Vec<Action>) -> Nanos {
        let mut earliest = Nanos::MAX;
        let mut waits = |Renewal { ticket, .. }: &Renewal| {
            if ticket.deadline > now {
                earliest = earliest.min(ticket.deadline);
                return true;
            }
            let message = "the deadline passed before the renewal was committed, so the lease may not be renewed; retry";
            self.admission.end(
                now,
                ticket,
                ticket.refusal(ErrorCode::DeadlineExceeded, message),
                out,
            );
            false
        };
        self.rounds.next.retain(&mut waits);
        if let Some(round) = &mut self.rounds.round {
            round.requests.retain(waits);
        }
        // A round without clients would keep leases alive whose holders have given up.
        self.rounds.round.take_if(|round| round.requests.is_empty());
        earliest
    }
}
