//! An election without the timeout, after the leader's process has died.
//!
//! The driver reports the death ([`Raft::peer_died`]). The follower then forgets its leader, and no
//! longer sticks to it: it grants pre-votes and votes. The survivors also take turns to ask for
//! pre-votes, a quarter of a heartbeat apart:
//!
//! ```text
//!  A ──died──ask─────────────────grant───────vote──▶
//!             ╲ refused:         ╱    ╲      ╱
//!  B ──────────it hears──died──ask────campaign─────▶ leads
//!              a leader
//! ```
//!
//! A voter keeps asking in its turn, because the others may learn of the death later, and because
//! only the one with the longest log may be able to win. The turns end with the dead leader's term,
//! or after two election timeouts. A split vote is left to the usual timeout.
//!
//! A [tie-breaker](super::tie_breakers) votes at once, too. But it takes its first turn only after
//! the timeouts of the others, or after each of them has asked with a log that is behind its own.
//!
//! # Invariants
//! - Safety does not depend on the report, which a firewall can cause for a live leader. The report
//!   changes only *when* a replica campaigns or votes.
//! - A replica with read leases ignores the report, because it has promised to wait for the
//!   timeout. The other replicas promise nothing, and a leader has no read lease while one of them
//!   is a member ([`Raft::trust_leases`]).
//! - No message carries the report. A voter without its own report sticks to the leader, so a
//!   minority cannot depose it.
//! - Any message from a leader cancels the report.

use super::context::Context;
use super::{Raft, Role};
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};

/// A turn is much longer than a round trip and a sync, so one election rarely overlaps the next.
const TURNS_PER_HEARTBEAT: u64 = 4;

/// The state of a follower whose leader has died, until it hears a leader again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failover {
    /// The leader that has died.
    leader: ReplicaId,
    /// The term that it led.
    term: Term,
    /// When this replica next asks for pre-votes.
    next_turn: Nanos,
    /// No turn begins at or after this time.
    until: Nanos,
    /// A bit for the rank of each survivor that has asked with a log that is behind.
    behind: u64,
}

impl Raft {
    /// Reports that the process of `peer` has died: its connections have ended, and a new one was
    /// refused. If it is the leader, an election begins without the timeout. The next
    /// [`Event::Tick`](super::Event::Tick) is then due at once.
    pub fn peer_died(&mut self, now: Nanos, peer: ReplicaId) {
        let keeps_leases = self.settings.lease_drift_ppm.is_some()
            && !beachdb_base::planted!(FailoverIgnoresLease);
        if keeps_leases || self.role != Role::Follower || self.leader != Some(peer) {
            return;
        }
        let now = self.timers.observe(now);
        let until = now.plus(self.settings.election_timeout_ns.saturating_mul(2));
        let mut failover =
            Failover { leader: peer, term: self.term(), next_turn: now, until, behind: 0 };
        let yields_ns = self.yields_for(self.id(), self.survivors(&failover)).unwrap_or(0);
        let rank_ns = self.rank(&failover, self.id()) * self.turn_ns();
        failover.next_turn = now.plus(yields_ns).plus(rank_ns);
        self.failover = Some(failover);
    }

    /// When the failover next needs a tick.
    pub(super) fn failover_deadline(&self) -> Nanos {
        match self.taking_turns() {
            Some(_) if self.leader.is_some() => Nanos::ZERO,
            Some(failover) => failover.next_turn,
            None => Nanos::MAX,
        }
    }

    /// Forgets a leader that has died, so that requests wait for the next one.
    pub(super) fn forget_dead_leader(&mut self, ctx: &mut Context<'_>) {
        if self.failover.is_some() && self.leader.is_some() {
            self.become_follower(self.term(), None, "the leader's process has died", ctx);
        }
    }

    /// Lets every other survivor have a turn before the next turn of this replica.
    pub(super) fn pass_turn(&mut self, now: Nanos) {
        let Some(failover) = self.taking_turns() else { return };
        let round_ns = self.survivors(&failover).count().max(1) as u64 * self.turn_ns();
        let next_turn = failover.next_turn.max(now.plus(round_ns));
        self.failover = Some(Failover { next_turn, ..failover });
    }

    /// `rival` cannot get this replica's vote. A tie-breaker stops waiting once no survivor can.
    pub(super) fn rival_is_behind(&mut self, rival: ReplicaId, now: Nanos) {
        let Some(mut failover) = self.taking_turns() else { return };
        if self.yields_for(self.id(), self.survivors(&failover)).is_none() {
            return;
        }

        let bit = |replica| 1_u64.unbounded_shl(self.rank(&failover, replica) as u32);
        let behind = failover.behind | bit(rival);
        if self.survivors(&failover).all(|it| it == self.id() || behind & bit(it) != 0) {
            failover.next_turn = failover.next_turn.min(now.plus(self.turn_ns()));
        }
        self.failover = Some(Failover { behind, ..failover });
    }

    /// Whether this replica's request for a pre-vote has crossed that of `rival`, and has priority.
    /// If both were granted, the two candidates would split the vote.
    pub(super) fn has_priority(&self, rival: ReplicaId, last: (LogIndex, Term)) -> bool {
        let crossed = self.role == Role::PreCandidate && !self.pre_votes.contains_key(&rival);
        let is_first = |failover| self.rank(&failover, self.id()) < self.rank(&failover, rival);
        crossed && last == self.last && self.taking_turns().is_some_and(is_first)
    }

    /// This replica has granted a pre-vote. It does not compete with that candidate for a round.
    pub(super) fn give_way(&mut self, ctx: &mut Context<'_>) {
        if self.role == Role::PreCandidate && self.taking_turns().is_some() {
            self.become_follower(self.term(), None, "it granted a pre-vote", ctx);
        }
        self.pass_turn(ctx.now);
    }

    /// The failover, while this replica has a turn left.
    fn taking_turns(&self) -> Option<Failover> {
        self.failover.filter(|f| f.term == self.term() && f.next_turn < f.until)
    }

    fn turn_ns(&self) -> u64 {
        (self.settings.heartbeat_ns / TURNS_PER_HEARTBEAT).max(1)
    }

    fn survivors(&self, failover: &Failover) -> impl Iterator<Item = ReplicaId> {
        let dead = failover.leader;
        self.memberships.voters().iter().copied().filter(move |voter| *voter != dead)
    }

    /// The number of turns before that of `replica`. The order rotates with the term, so that no
    /// node is always first. A replica that is not a voter is last.
    fn rank(&self, failover: &Failover, replica: ReplicaId) -> u64 {
        let count = self.survivors(failover).count() as u64;
        let position = self.survivors(failover).position(|voter| voter == replica);
        position.map_or(count, |position| (position as u64 + failover.term.0) % count)
    }
}
