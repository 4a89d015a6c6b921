//! [`RecentGrants`]: the leases that the leader has applied last. An origin checks the owner of a
//! lease only if it knows the lease, so the leader must know which leases the origin has not
//! applied yet.

use beachdb_base::{LeaseId, LogIndex};
use std::collections::VecDeque;

/// Most grants that are kept. An origin that is further behind has to catch up.
const MAX_GRANTS: usize = 4_096;

/// The last applied grants of leases, with their log indices.
#[derive(Debug, Default)]
pub(crate) struct RecentGrants {
    /// In the order of the log.
    grants: VecDeque<(LogIndex, LeaseId)>,
    /// The last grant that is no longer kept.
    forgotten: LogIndex,
}

impl RecentGrants {
    /// The entry at `index` has granted a lease.
    pub fn add(&mut self, index: LogIndex, id: LeaseId) {
        if self.grants.len() == MAX_GRANTS {
            self.forgotten = self.grants.pop_front().map_or(self.forgotten, |(index, _)| index);
        }
        self.grants.push_back((index, id));
    }

    /// The last entry after `applied` that may have granted one of these leases.
    pub fn after(&self, applied: LogIndex, mut ids: Vec<LeaseId>) -> Option<LogIndex> {
        ids.sort_unstable();
        let mut later = self.grants.iter().rev().take_while(|(index, _)| *index > applied);
        let found = later.find(|(_, id)| ids.binary_search(id).is_ok()).map(|(index, _)| *index);
        found.or((!ids.is_empty() && self.forgotten > applied).then_some(self.forgotten))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_or_a_forgotten_grant_is_waited_for() {
        let mut grants = RecentGrants::default();
        let last = MAX_GRANTS as u64 + 10;
        (1..=last).for_each(|n| grants.add(LogIndex(n), LeaseId(n)));
        let after = |applied, ids: &[u64]| {
            grants
                .after(LogIndex(applied), ids.iter().map(|id| LeaseId(*id)).collect())
                .map(|index| index.0)
        };
        assert_eq!(after(20, &[30, 5, 25]), Some(30));
        assert_eq!(after(30, &[30, 5, 25]), None);
        assert_eq!(after(9, &[1]), Some(10));
        assert_eq!((after(10, &[1]), after(0, &[])), (None, None));
    }
}
