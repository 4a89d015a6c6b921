//! [`SoleVoter`]: the entry since which this node has been the only voter.
//!
//! An old disk image can change an address or a learner without any other node. So the index of its
//! newest membership does not show that it has missed a promotion. The last change of the voters
//! does. The file `ALONE` keeps that index after the log has released the entry.
//!
//! Invariant: the result is never too low, because that could stop the real cluster. Without the
//! file, it may be too high.

use super::disk::note::{self, Note};
use beachdb_base::LogIndex;
use beachdb_raft::Raft;
use serde::{Deserialize, Serialize};

/// This incarnation was the only voter in all applied memberships from `since` to `through`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SoleVoter {
    incarnation: u64,
    since: u64,
    through: u64,
}

impl Note for SoleVoter {
    const NAME: &str = note::ALONE;
}

impl SoleVoter {
    /// The last change of the voters up to `index`, if it has left only this node.
    pub fn since(&self, raft: &Raft, index: LogIndex) -> Option<LogIndex> {
        let alone_at = |index| {
            let (set_at, members) = raft.membership_at(index)?;
            members.voters().eq([raft.id()]).then_some(*set_at)
        };
        let mut first = alone_at(index)?;
        while first > LogIndex::ZERO
            && let Some(earlier) = alone_at(first.prev())
        {
            first = earlier;
        }

        // The record must overlap the log, because other voters may have existed in a gap.
        let overlaps = (self.since..=self.through).contains(&first.0);
        if overlaps && self.incarnation == raft.id().incarnation {
            return Some(LogIndex(self.since));
        }
        Some(first)
    }

    /// The membership in the entry `applied` was applied. Returns whether the record has changed.
    pub fn follow(&mut self, raft: &Raft, applied: LogIndex) -> bool {
        let Some(since) = self.since(raft, applied) else { return false };

        // The log always keeps the index of its newest membership, and a replay adds nothing.
        let incarnation = raft.id().incarnation;
        if since == applied || self.incarnation == incarnation && applied.0 <= self.through {
            return false;
        }
        *self = Self { incarnation, since: since.0, through: applied.0 };
        true
    }
}
