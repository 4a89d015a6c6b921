//! Slow disks and hung ones (pitfall 20). A sync that takes long is no reason to change the leader
//! where all disks are like that; one that never ends is one, if another node can lead.
//!
//! A disk *hangs* when it has completed nothing for an election timeout, although something waits
//! for it. The time counts from the last completion, because a write that arrives during a sync
//! waits for two.
//!
//! - A leader whose disk hangs steps down if a majority of the voters, itself not counted, makes
//!   appends durable in less than a quarter of that time.
//! - A follower whose disk hangs neither campaigns nor grants a pre-vote, because its vote would
//!   not become durable.
//!
//! So a leader notices a hung disk after one election timeout, or after four times as long as the
//! appends of the others take. Where the others are as slow, or a majority of them cannot be
//! reached, it leads on: reads need no disk.
//!
//! A log without space looks the same from here, but time does not help. The driver says when that
//! is so ([`Raft::log_is_full`]), and such a leader steps down whatever the others do.

use super::progress::{Progress, ProgressState};
use super::{Raft, quorum};
use beachdb_base::{Nanos, ReplicaId};

/// A leader's disk hangs when it is slower by this factor than those of a majority. A sync of its
/// log may have to wait for others: of a new segment, and of its directory.
const SLOWER_BY: u64 = 4;

impl Raft {
    /// Whether the log finds no space on the disk. As long as the driver does not say, it does.
    pub const fn log_is_full(&mut self, full: bool) {
        self.log_full = full;
    }

    /// Whether the disk has completed nothing for an election timeout.
    pub(super) fn disk_hangs(&self, now: Nanos) -> bool {
        self.stalled_ns(now) > self.settings.election_timeout_ns
            && !beachdb_base::planted!(LeadsWithHungDisk)
    }

    /// For how long something has waited for the disk that completes nothing.
    fn stalled_ns(&self, now: Nanos) -> u64 {
        self.persisting.stalled_since().map_or(0, |since| now.since(since))
    }

    /// Whether this leader's disk hangs, and a majority can elect and serve without it.
    pub(super) fn disk_costs_the_lead(&self, now: Nanos) -> bool {
        if !self.disk_hangs(now) {
            return false;
        }
        let others = self.other_voters();
        let able = others.iter().filter(|voter| self.has_a_better_disk(**voter, now)).count();
        let majority = quorum::majority(self.memberships.voters().len());
        self.log_full || able >= majority || beachdb_base::planted!(SlowDisksDepose)
    }

    /// Whether a voter answers, and makes appends durable in much less time than this leader's disk
    /// has done nothing for. One that waits for a snapshot takes no appends.
    pub(super) fn has_a_better_disk(&self, voter: ReplicaId, now: Nanos) -> bool {
        let is_able = |progress: &Progress| {
            let append_ns = progress.append_ns(now).saturating_mul(SLOWER_BY);
            progress.state != ProgressState::Snapshot
                && progress.is_recent(now, self.settings.election_timeout_ns)
                && append_ns < self.stalled_ns(now)
        };
        self.lead.followers.get(&voter).is_some_and(is_able)
    }
}
