//! [`Trace`]: the events of a replica. The simulator's checkers read them.

use super::progress::{Progress, ProgressState};
use super::{IoId, Message, Role};
use beachdb_base::{LogIndex, MemberRole, Membership, ReplicaId, Term};

/// One thing that happened. A field `why` or `reason` explains it to people.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Trace {
    /// The role, the term, or the leader changed to these.
    Role { role: Role, term: Term, leader: Option<ReplicaId>, reason: &'static str },
    /// This replica decided on a vote or a pre-vote. `why` is empty if it was granted.
    Vote { candidate: ReplicaId, term: Term, pre: bool, granted: bool, why: &'static str },
    /// A message leaves as soon as the write `after` is durable.
    Sent { message: Message, after: Option<IoId> },
    /// A message is being handled.
    Received { message: Message },
    /// A message was dropped as malformed or misaddressed.
    Dropped { message: Message, why: &'static str },
    /// What a message claims is refused.
    Refused { from: ReplicaId, why: &'static str },
    /// The term of an entry here differs from the leader's.
    Conflict { index: LogIndex, ours: Term, theirs: Term },
    /// This entry and all later ones were dropped.
    Truncated { from: LogIndex },
    /// The commit index moved.
    Commit { index: LogIndex },
    /// The membership in the entry `index` is now in force.
    Membership {
        index: LogIndex,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
        why: &'static str,
    },
    /// The replication state of a follower changed.
    Progress {
        follower: ReplicaId,
        state: ProgressState,
        matched: LogIndex,
        next: LogIndex,
        why: &'static str,
    },
    /// A step of a leadership transfer. In the successor's own trace, `to` is the old leader.
    Transfer { to: ReplicaId, what: &'static str },
    /// A majority confirmed a round, which answered this many reads.
    Reads { round: u64, answered: usize },
    /// A snapshot replaced the log up to this entry.
    Installed { index: LogIndex, term: Term },
    /// A safety rule of Raft was violated.
    Fatal { reason: String },
}

impl Trace {
    pub(super) fn vote(from: ReplicaId, term: Term, pre: bool, no: Option<&'static str>) -> Self {
        Self::Vote { candidate: from, term, pre, granted: no.is_none(), why: no.unwrap_or("") }
    }

    pub(super) fn progress(follower: ReplicaId, progress: &Progress, why: &'static str) -> Self {
        let Progress { state, matched, next, .. } = *progress;
        Self::Progress { follower, state, matched, next, why }
    }

    pub(super) fn membership(index: LogIndex, membership: &Membership, why: &'static str) -> Self {
        let of = |role| membership.members().filter(move |m| m.role == role).map(|m| m.replica);
        let voters = of(MemberRole::Voter).collect();
        Self::Membership { index, voters, learners: of(MemberRole::Learner).collect(), why }
    }
}
