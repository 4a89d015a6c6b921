//! [`Placement`]: moves the leadership to the best connected voter.
//!
//! Raft keeps any leader that reaches a majority, even if it is far away or has lost a link. So the
//! leader compares its own pulse with those of the voters. A voter is *better* in three cases:
//!
//! 1. It reaches more voters.
//! 2. It reaches as many, and is much closer to a majority. This case does not apply to a leader
//!    that an operator has chosen.
//! 3. The leader is a tie-breaker, which leads only while no other voter can. This does not apply
//!    to a chosen leader either. This move needs no repeated measurement, and does not wait for
//!    [`REST_NS`]. It cannot cause a cycle, because a tie-breaker is never better than another
//!    voter.
//!
//! Invariants:
//! - The cluster makes at most one move of the first two kinds in [`REST_NS`]. The old leader
//!   announces this time.
//! - The successor has caught up, and its disk is healthy.
//! - A follower reports its worst recent distance, so it does not look better because of one good
//!   moment under a load or a packet loss that all nodes share.
//! - A former leader keeps reporting the distance that it had while it led. Otherwise, a load that
//!   saturates the links of any leader would move the leadership in a circle.

use super::contact::Contact;
use super::{PULSES_PER_TIMEOUT, timeout_ns};
use crate::requests::Requests;
use crate::requests::context::Context;
use beachdb_base::backoff::Backoff;
use beachdb_base::{LogIndex, Nanos, NodeId, ReplicaId, Term};
use beachdb_proto::Pulse;
use beachdb_raft::{Event, FollowerStatus, ProgressState};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The shortest time between two moves.
const REST_NS: u64 = 60_000_000_000;
/// How long a former leader reports its distance from before the move.
const MEMORY_NS: u64 = 60 * REST_NS;
/// The pauses after failed attempts. They grow because each attempt delays writes.
const RETRY: Backoff = Backoff::from_nanos(6_000_000_000, REST_NS);
/// An attempt lasts for this many election timeouts, because a slow link must first deliver its
/// queued messages.
const ATTEMPT_TIMEOUTS: u64 = 3;
/// A move needs this much evidence: a better voter at all pulses of two election timeouts.
const EVIDENCE: u64 = 2 * PULSES_PER_TIMEOUT;
/// A voter's pulse counts for this many election timeouts, because a bad link delays it.
const PULSE_TIMEOUTS: u64 = 2;
/// A distance below this fraction of the election timeout is no reason for a move.
const MARGINS_PER_TIMEOUT: u64 = 20;

#[derive(Clone, Copy, Debug)]
struct Attempt {
    term: Term,
    at: Nanos,
    to: NodeId,
    /// The distance of this node at that time.
    distance_ns: u64,
}

/// The evidence for a move, and the limits on moves.
#[derive(Debug, Default)]
pub(super) struct Placement {
    is_allowed: bool,
    /// It rises while some voter is better than this leader, and otherwise falls.
    evidence: u64,
    /// The commit index at the last review. A successor must have it.
    commit: LogIndex,
    /// This node's last attempt, and the number of attempts in its term.
    attempt: Option<Attempt>,
    attempts: u32,
    /// This node's last attempt that has succeeded.
    last_move: Option<Attempt>,
    /// The earliest time of the next move, as the other members report it.
    others_rest: Nanos,
    chosen_term: Term,
}

impl Placement {
    pub const fn allow(&mut self, is_allowed: bool) {
        self.is_allowed = is_allowed;
    }

    pub fn note_choice(&mut self, term: Term) {
        self.chosen_term = self.chosen_term.max(term);
    }

    pub fn take(&mut self, now: Nanos, pulse: &Pulse) {
        self.others_rest = self.others_rest.max(now.plus(pulse.rest_ns.min(REST_NS)));
        self.note_choice(pulse.chosen_term);
    }

    /// Completes this node's pulse. The pulse announces only the cooldown after this node's own
    /// move. If nodes repeated each other's cooldowns, these would never end.
    pub fn describe(&self, cx: &Context, pulse: &mut Pulse) {
        pulse.may_lead &= self.is_allowed;
        pulse.rest_ns = self.own_rest().since(cx.now);
        pulse.chosen_term = self.chosen_term;

        if let Some(Attempt { at, distance_ns, .. }) = self.last_move
            && cx.now.since(at) < MEMORY_NS
            && !cx.replica.leads()
        {
            pulse.distance_ns = pulse.distance_ns.max(distance_ns);
        }
    }

    fn own_rest(&self) -> Nanos {
        self.last_move.map_or(Nanos::ZERO, |it| it.at.plus(REST_NS))
    }

    /// Begins a move if it is due. `own` is this node's pulse.
    pub fn review(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        own: &Pulse,
        contacts: &BTreeMap<ReplicaId, Contact>,
    ) {
        let (now, term) = (cx.now, cx.replica.raft().term());
        let commit = std::mem::replace(&mut self.commit, cx.replica.raft().commit());
        if cx.replica.raft().leader().is_some()
            && let Some(attempt) = self.attempt.take_if(|it| it.term != term)
        {
            // If this node was elected again, nothing has moved.
            if !cx.replica.leads() {
                self.last_move = Some(attempt);
            }
            self.attempts = 0;
        }

        // Only a leader has followers.
        let age_ns = PULSE_TIMEOUTS * timeout_ns(cx);
        let mut better = Vec::new();
        for follower in cx.replica.raft().status().followers {
            if let Some(pulse) =
                contacts.get(&follower.replica).and_then(|it| it.pulse(now, age_ns))
                && follower.voter
                && self.is_better(cx, follower.replica, pulse, own)
            {
                better.push((follower, pulse));
            }
        }
        if better.is_empty() {
            self.evidence = self.evidence.saturating_sub(1);
            return;
        }

        // A distance is already an average, so it adds twice the evidence. A lost link must last
        // longer, because the other node may only be restarting.
        let is_distant = better.iter().any(|(_, pulse)| pulse.reach == own.reach);
        self.evidence = EVIDENCE.min(self.evidence + 1 + u64::from(is_distant));
        let is_due = self.evidence == EVIDENCE && now >= self.own_rest().max(self.others_rest);
        if !(is_due || self.leads_as_tie_breaker(cx)) || !self.may_move(cx) {
            return;
        }

        better.retain(|(follower, pulse)| can_succeed(cx, follower, pulse, commit));
        let best = better.iter().min_by_key(|(_, pulse)| (Reverse(pulse.reach), pulse.distance_ns));
        let Some((follower, pulse)) = best else { return };
        let to = follower.replica.node;
        log::warn!(
            "leadership: moving to a better connected node to={to} reaches={} own_reaches={} \
             distance_ms={} own_distance_ms={}",
            pulse.reach,
            own.reach,
            pulse.distance_ns / 1_000_000,
            own.distance_ns / 1_000_000
        );
        self.attempt = Some(Attempt { term, at: now, to, distance_ns: own.distance_ns });
        self.attempts = self.attempts.saturating_add(1);
        requests.tell_raft(cx, Event::Transfer(Some(to)));
    }

    /// Raft gives up a transfer after one election timeout. This begins it again before any write
    /// is proposed, if the successor still responds.
    pub fn prolong(&self, cx: &mut Context, requests: &mut Requests) {
        let Some(Attempt { term, at, to, .. }) = self.attempt else { return };
        if cx.now.since(at) >= ATTEMPT_TIMEOUTS * timeout_ns(cx) || cx.replica.is_stopping() {
            return;
        }

        let raft = cx.replica.raft().status();
        let is_alive = raft.followers.iter().any(|it| it.replica.node == to && it.recent);
        if raft.term == term && raft.transfer.is_none() && is_alive {
            requests.tell_raft(cx, Event::Transfer(Some(to)));
        }
    }

    fn leads_as_tie_breaker(&self, cx: &Context) -> bool {
        let raft = cx.replica.raft();
        raft.is_tie_breaker(raft.id()) && self.chosen_term != raft.term()
    }

    fn is_better(&self, cx: &Context, replica: ReplicaId, voter: &Pulse, own: &Pulse) -> bool {
        let raft = cx.replica.raft();
        if raft.is_tie_breaker(replica) {
            return false;
        }
        if self.leads_as_tie_breaker(cx) {
            return voter.reach as usize > raft.membership().voters().count() / 2;
        }

        if voter.reach != own.reach {
            return voter.reach > own.reach;
        }
        let margin_ns = timeout_ns(cx) / MARGINS_PER_TIMEOUT;
        let is_closer = voter.distance_ns < own.distance_ns.saturating_sub(margin_ns) / 2;
        is_closer && self.chosen_term != cx.replica.raft().term()
    }

    fn may_move(&self, cx: &Context) -> bool {
        let retry_at = match self.attempt {
            Some(Attempt { at, .. }) => at.plus(RETRY.delay_ns(self.attempts - 1)),
            None => Nanos::ZERO,
        };
        self.is_allowed
            && cx.replica.is_ready()
            && !cx.leadership.is_moving()
            && cx.now >= retry_at
            && !beachdb_base::planted!(LeaderIgnoresLinks)
    }
}

/// Whether a voter can take over within the time of a transfer, and then write as fast as the rest.
fn can_succeed(cx: &Context, follower: &FollowerStatus, pulse: &Pulse, commit: LogIndex) -> bool {
    let has_caught_up =
        follower.recent && follower.state == ProgressState::Replicate && follower.matched >= commit;
    let heartbeat_ns = cx.replica.config().raft.heartbeat_ns;
    let has_healthy_disk = pulse.sync_ns <= heartbeat_ns.max(cx.quorum_sync_ns.saturating_mul(2));
    pulse.may_lead && has_caught_up && has_healthy_disk
}
