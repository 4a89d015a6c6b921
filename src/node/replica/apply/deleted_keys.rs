//! [`DeletedKeys`]: the keys that transactions have deleted with range deletes, for metrics.
//!
//! The engine counts tombstones, but it does not know how many keys a range had.

use crate::replica::core::Core;
use beachdb_base::LogIndex;
use beachdb_base::txn::{Change, Plan};
use beachdb_base::usage::KeyCounts;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct DeletedKeys {
    total: u64,
    /// The keys by entry. After its flush, the engine's samples show that they are gone.
    recent: VecDeque<(LogIndex, u64)>,
}

impl DeletedKeys {
    /// A transaction with range deletes was applied.
    pub fn add(&mut self, core: &Core, plan: &Plan) {
        let tombstones = plan.changes.iter().filter(|(_, change)| *change == Change::Delete);
        let all: u64 = plan.summary.deleted.iter().sum();
        let keys = all.saturating_sub(tombstones.count() as u64);
        self.total += keys;

        let flushed = core.machine.flushed_applied().0;
        self.recent.retain(|(index, _)| *index > flushed);
        self.recent.push_back((core.machine.applied().0, keys));
    }

    /// The engine's counts, with these keys.
    pub fn key_counts(&self, core: &Core) -> KeyCounts {
        let flushed = core.machine.flushed_applied().0;
        let unflushed = self.recent.iter().filter(|(index, _)| *index > flushed);
        let mut counts = core.machine.key_counts();
        counts.keys = counts.keys.saturating_sub(unflushed.map(|(_, keys)| keys).sum());
        counts.deletes += self.total;
        counts
    }
}
