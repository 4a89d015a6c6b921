//! [`Rounds`]: the renewals of this node's clients, from admission to the reply.
//!
//! ```text
//!  LEASE_RENEW ─▶ next ─▶ a numbered round ─▶ the leader's next entry ─▶ applied here ─▶ replies
//!                                 ▲                      │
//!                                 └─ again after a while, or to a new leader
//! ```
//!
//! The requests that arrive during a round form the next one. That begins when the newest round is
//! answered or due to be sent again. So on a slow link, a renewal does not wait for two whole
//! rounds. A round may be in several entries, because a renewal only prolongs a lease. So a client
//! does not notice a change of leaders.
//!
//! Each entry costs a sync on every member, so the leader may delay a round unless it is
//! [urgent](Urgency). Further rounds follow a delayed one, and share its entry.
//!
//! Invariants:
//! - A round also renews the leases of all earlier rounds in flight.
//! - A renewal is acknowledged only after an entry with its round or a later one is applied. A
//!   leader that fails earlier may lose the renewal.
//! - The reply describes the state at its sequence number: a lease that it reports as alive exists
//!   there.

use super::{check_owners, lease_info};
use crate::replica::apply::Applied;
use crate::replica::apply::lease_clock::{RENEWAL_PAUSE_NS, Urgency};
use crate::requests::context::Context;
use crate::requests::leadership;
use crate::requests::table::{State, Ticket};
use crate::requests::writes::forwarding;
use beachdb_base::batch::WriteBatch;
use beachdb_base::hash::key_hash;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::limits::MAX_REQUEST_LEASES;
use beachdb_base::trace::Stage;
use beachdb_base::{LeaseId, Nanos, Term};
use beachdb_proto::{Effect, LeaseInfo, LeaseReply, Refusal, Response};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// Most leases in flight. The rounds of several nodes fit in one entry.
const ROUND_LEASES: usize = 3 * MAX_REQUEST_LEASES;
/// A renewal gets `NOT_LEADER` after this many election timeouts without a leader, or without a
/// leader that renews, so that its client can try another node in time.
const LEADERLESS_TIMEOUTS: u64 = 2;
/// The same limit while the leader commits other rounds of renewals.
const LATE_TIMEOUTS: u64 = 3;

/// A node that cannot send its round yet, as just after an election, tries this often in each
/// heartbeat's time.
const TRIES_PER_HEARTBEAT: u64 = 4;

/// A node sends this many rounds while the leader delays its entry.
const ROUNDS_PER_PAUSE: u64 = 5;

const LATE_MESSAGE: &str =
    "the deadline passed before the renewal was committed, so the lease may not be renewed; retry";

/// One request.
#[derive(Debug)]
struct Renewal {
    ticket: Ticket,
    ids: Vec<LeaseId>,
    urgency: Urgency,
    /// The leases that a round has left out, because the user had no right to them.
    denied: BTreeSet<LeaseId>,
}

#[derive(Debug, Default)]
struct Round {
    number: u64,
    requests: Vec<Renewal>,
    /// The urgency with which it was last sent.
    urgency: Urgency,
    /// The round is sent again at this time, or when a different term has a leader.
    repeat: (Nanos, Term),
    /// When the round was first sent in that term.
    passed_at: Nanos,
    /// The leader has renewed other leases meanwhile, so this round may only be late.
    may_be_late: bool,
}

/// The renewals that wait for a round, and the rounds in flight.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    next: VecDeque<Renewal>,
    /// When these requests may follow a round that the leader delays.
    follow_at: Option<Nanos>,
    /// The oldest is first, and only the newest is sent.
    in_flight: Vec<Round>,
    /// Rounds since the node started.
    begun: u64,
    /// Since when renewals wait without a leader.
    leaderless_since: Option<Nanos>,
}

impl Rounds {
    fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.next.is_empty()
    }

    fn take_all(&mut self) -> Vec<Renewal> {
        let requests = self.in_flight.drain(..).flat_map(|round| round.requests);
        requests.chain(self.next.drain(..)).collect()
    }

    /// Whether the waiting requests may begin a round. It overlaps others only if all requests
    /// fit, because a large one could otherwise starve.
    fn may_begin(&self) -> bool {
        let all = self.in_flight.iter().flat_map(|round| &round.requests).chain(&self.next);
        let all_fit = all.map(|request| request.ids.len()).sum::<usize>() <= ROUND_LEASES;
        !self.next.is_empty() && (self.in_flight.is_empty() || all_fit)
    }

    /// Begins a round. Its number must be unique even across restarts, so it is a hash that
    /// includes the node's seed.
    fn begin(&mut self, seed: [u64; 3]) {
        // Large requests of one client must not keep the small ones of others out of the round.
        self.next.make_contiguous().sort_by_key(|request| request.ids.len());
        let mut requests = Vec::new();
        let mut leases = 0;
        while let Some(request) =
            self.next.pop_front_if(|next| leases + next.ids.len() <= ROUND_LEASES)
        {
            leases += request.ids.len();
            requests.push(request);
        }

        self.begun += 1;
        let number =
            key_hash([seed[0], seed[1], seed[2], self.begun].map(u64::to_be_bytes).as_flattened());
        self.in_flight.push(Round { number, requests, ..Round::default() });
    }

    /// The newest round's number, and the leases of all rounds in flight. Those of waiting requests
    /// are added if they fit, so that they do not expire during a slow round.
    fn renewals(&mut self, cx: &Context) -> Renewals {
        let number = self.in_flight.last().expect("it has begun").number;
        let leases = cx.replica.rows().leases();
        let in_flight = self.in_flight.iter_mut().flat_map(|round| &mut round.requests);
        let mut ids = Vec::new();
        for Renewal { ticket, ids: requested, denied, .. } in in_flight.chain(&mut self.next) {
            if ids.len() + requested.len() > ROUND_LEASES {
                break;
            }
            // This node may have applied grants, or changes of users, since the admission.
            let user = cx.lease_user(ticket.caller());
            for &id in requested.iter().filter(|id| **id != LeaseId::ZERO) {
                if leases.get(id).is_none_or(|lease| lease.is_open_to(user)) {
                    ids.push(id);
                } else {
                    denied.insert(id);
                }
            }
        }

        ids.sort_unstable();
        ids.dedup();
        Renewals { rounds: vec![number], ids }
    }

    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        ids: Vec<LeaseId>,
    ) -> Result<(), Refusal> {
        check_owners(cx, ticket, &ids)?;
        if cx.replica.leads()
            && !cx.replica.has_space_for_renewals()
            && let Some(reason) = cx.replica.read_only_reason()
        {
            // The rest of the space is reserved for deletes. The leases still do not end.
            let renewals = Renewals { rounds: Vec::new(), ids };
            cx.replica.take_renewals(cx.now, &renewals, Urgency::MayWait);
            return Err(cx.refuse_no_space(Effect::None, reason));
        }
        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        ticket.set_state(State::Unconfirmed(Stage::Queue));
        ticket.late_message.set(Some(LATE_MESSAGE.into()));
        let has_short_deadline = ticket.deadline.since(cx.now) < 3 * RENEWAL_PAUSE_NS;
        let urgency = if has_short_deadline { Urgency::Urgent } else { Urgency::MayWait };
        self.next.push_back(Renewal { ticket, ids, urgency, denied: BTreeSet::new() });

        // Do not wait for the reply to a delayed round. Many rounds in flight indicate a slow disk
        // or link, however, and more would only add to its load.
        if let Some(newest) = self.in_flight.last()
            && newest.urgency == Urgency::MayWait
        {
            if urgency == Urgency::Urgent {
                self.follow_at = Some(cx.now);
            } else if self.in_flight.len() as u64 <= ROUNDS_PER_PAUSE {
                let at = newest.passed_at.plus(RENEWAL_PAUSE_NS / ROUNDS_PER_PAUSE);
                self.follow_at.get_or_insert(at);
            }
        }
        Ok(())
    }

    /// The urgency of the rounds in flight. They are urgent if a request does not fit in them.
    fn urgency(&self) -> Urgency {
        if !self.next.is_empty() {
            return Urgency::Urgent;
        }
        let requests = self.in_flight.iter().flat_map(|round| &round.requests);
        requests.map(|request| request.urgency).max().unwrap_or_default()
    }

    /// When a round is passed to the leader.
    pub fn due_at(&self, cx: &Context) -> Option<Nanos> {
        if self.is_idle() {
            return None;
        }
        if cx.replica.raft().leader().is_none() {
            let patience_ns = LEADERLESS_TIMEOUTS * cx.replica.config().raft.election_timeout_ns;
            return Some(
                self.leaderless_since.map_or(Nanos::ZERO, |since| since.plus(patience_ns)),
            );
        }
        match self.in_flight.last() {
            Some(Round { repeat: (at, term), .. }) if *term == cx.replica.raft().term() => {
                Some(self.follow_at.unwrap_or(Nanos::MAX).min(*at))
            }
            // A leader collects while its last entry is in flight.
            None if cx.replica.leads() => cx.replica.next_lease_entry(),
            _ => Some(Nanos::ZERO),
        }
    }

    /// Passes the round to the leader, if that is due.
    pub fn end_turn(&mut self, cx: &mut Context) {
        if self.is_idle() || cx.replica.raft().leader().is_some() {
            self.leaderless_since = None;
        }
        if self.due_at(cx).is_some_and(|due| due <= cx.now) {
            self.pass_round(cx);
        }
    }

    fn pass_round(&mut self, cx: &mut Context) {
        if cx.replica.raft().leader().is_none() {
            if self.leaderless_since.replace(cx.now).is_some() {
                self.refuse_renewals(cx);
            }
            return;
        }

        self.follow_at = None;
        if self.may_begin() {
            self.begin([cx.replica.config().seed, cx.replica.id().incarnation, cx.now.0]);
        }
        let term = cx.replica.raft().term();
        let urgency = self.urgency();
        for round in &mut self.in_flight {
            round.urgency = urgency;
            if round.repeat.1 != term {
                round.passed_at = cx.now;
            }
            round.repeat = (cx.now.plus(cx.replica.config().raft.election_timeout_ns / 2), term);
        }

        if !cx.replica.leads() {
            return self.send_round(cx);
        }
        cx.replica.take_renewals(cx.now, &self.renewals(cx), urgency);
        if beachdb_base::planted!(RenewalAckedEarly) {
            self.answer(cx, self.in_flight.len());
        }
    }

    /// Sends the round to the leader, which passes it to
    /// [`Replica::take_renewals`](crate::replica::Replica::take_renewals).
    fn send_round(&mut self, cx: &mut Context) {
        let round = self.in_flight.first().expect("it has begun");
        let timeouts = if round.may_be_late { LATE_TIMEOUTS } else { LEADERLESS_TIMEOUTS };
        let timeout_ns = cx.replica.config().raft.election_timeout_ns;
        // Even with a short timeout, the leader may delay a round for a whole pause.
        let patience_ns = timeouts * timeout_ns.max(RENEWAL_PAUSE_NS);
        if !leadership::may_reach_leader(cx) || cx.now.since(round.passed_at) >= patience_ns {
            return self.refuse_renewals(cx);
        }

        let now_ms = round.urgency.to_time();
        let renewals = self.renewals(cx);
        let entry = WriteBatch::lease(&LeaseChange::Clock { now_ms, renewals });
        if !forwarding::request_entry(cx, entry)
            && let Some(round) = self.in_flight.last_mut()
        {
            round.repeat.0 =
                cx.now.plus(cx.replica.config().raft.heartbeat_ns / TRIES_PER_HEARTBEAT);
        }
    }

    /// Sends all clients to another node.
    fn refuse_renewals(&mut self, cx: &mut Context) {
        self.leaderless_since = None;
        for Renewal { ticket, .. } in self.take_all() {
            cx.finish(&ticket, cx.no_leader(ticket.opcode));
        }
    }

    /// Answers the requests of the oldest `count` rounds from the present state.
    fn answer(&mut self, cx: &mut Context, count: usize) {
        let rounds = self.in_flight.drain(..count);
        for Renewal { ticket, ids, denied, .. } in rounds.flat_map(|round| round.requests) {
            let user = cx.lease_user(ticket.caller());
            let renewed = |id| match cx.replica.rows().leases().owned(id, user) {
                Ok(lease) if !denied.contains(&id) => lease_info(cx, id, lease),
                _ => LeaseInfo { id, ..LeaseInfo::default() },
            };
            let seq = cx.replica.machine().last_seq();
            let leases = ids.into_iter().map(renewed).collect();
            let reply = LeaseReply { seq, leases, ..LeaseReply::default() };
            cx.finish(&ticket, Response::Leases(reply));
        }
    }

    pub fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        if entry.rounds.is_empty() {
            return;
        }

        self.in_flight.iter_mut().for_each(|round| round.may_be_late = true);
        if let Some(at) = self.in_flight.iter().rposition(|it| entry.rounds.contains(&it.number)) {
            self.answer(cx, at + 1);
        }
    }

    pub fn drop_cancelled(&mut self) {
        let is_wanted = |renewal: &Renewal| !renewal.ticket.is_cancelled();
        self.next.retain(is_wanted);
        self.in_flight.iter_mut().for_each(|round| round.requests.retain(is_wanted));
        // A round without clients would keep leases alive whose holders have given up.
        self.in_flight.retain(|round| !round.requests.is_empty());
    }
}
