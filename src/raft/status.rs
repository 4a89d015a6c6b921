//! [`RaftStatus`]: a replica's state for STATUS, tests, and checkers.

use super::progress::ProgressState;
use super::{Raft, Role};
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};

/// A copy of a replica's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftStatus {
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Whom it voted for in this term.
    pub vote: Option<ReplicaId>,
    /// The leader, when it knows one.
    pub leader: Option<ReplicaId>,
    /// The commit index.
    pub commit: LogIndex,
    /// The end of its log.
    pub last: (LogIndex, Term),
    /// Its log is durable up to here.
    pub durable: LogIndex,
    /// The entry that set the membership in force.
    pub membership_index: LogIndex,
    /// Since when the disk has completed nothing, while a [`Persist`](super::Persist) waits for it.
    pub stalled_since: Option<Nanos>,
    /// To whom leadership is being handed over.
    pub transfer: Option<ReplicaId>,
    /// A leader's followers.
    pub followers: Vec<FollowerStatus>,
}

/// What a leader knows of one follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerStatus {
    /// The follower.
    pub replica: ReplicaId,
    /// Whether it votes.
    pub voter: bool,
    /// The state of its replication.
    pub state: ProgressState,
    /// Its log equals the leader's up to here, durably.
    pub matched: LogIndex,
    /// What will be sent next.
    pub next: LogIndex,
    /// Appends in flight.
    pub in_flight: usize,
    /// How long it needs to make an append durable: the latency of the last one, or the age of the
    /// oldest unacknowledged one if that is greater.
    pub append_ns: u64,
    /// Whether it answered within an election timeout.
    pub recent: bool,
    /// A learner that may be promoted.
    pub caught_up: bool,
}

impl Raft {
    /// The status.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let now = self.timers.now();
        let timeout = self.settings.election_timeout_ns;
        let followers = self.lead.followers.iter().map(|(replica, p)| FollowerStatus {
            replica: *replica,
            voter: self.memberships.is_voter(*replica),
            state: p.state,
            matched: p.matched,
            next: p.next,
            in_flight: p.window.messages(),
            append_ns: p.append_ns(now),
            recent: p.is_recent(now, timeout),
            caught_up: p.catch_up.caught_up(now, timeout),
        });
        RaftStatus {
            role: self.role,
            term: self.term(),
            vote: self.hard_state.vote,
            leader: self.leader,
            commit: self.commit,
            last: self.last,
            durable: self.durable,
            membership_index: self.membership_index(),
            stalled_since: self.persisting.stalled_since(),
            transfer: self.lead.transfer.map(|t| t.to),
            followers: followers.collect(),
        }
    }

    /// When this replica last heard from a leader.
    #[must_use]
    pub const fn leader_heard(&self) -> Option<Nanos> {
        self.timers.leader_heard
    }

    /// Payload bytes that this leader appended and that are not committed yet.
    #[must_use]
    pub const fn uncommitted_bytes(&self) -> usize {
        self.lead.uncommitted.bytes()
    }
}
