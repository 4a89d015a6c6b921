//! [`UserChanges`]: which log entries change users, and when one was last applied.

use beachdb_base::access::changes_users;
use beachdb_base::{LogIndex, Nanos};
use beachdb_raft::Entry;

/// The changes of users in the log and in the state.
#[derive(Debug, Default)]
pub(crate) struct UserChanges {
    /// No log entry after this one changes users.
    last: LogIndex,
    /// No request is judged before this entry is applied.
    known_from: LogIndex,
    /// When users last changed here, or a write last named a session that did not exist yet.
    /// Requests that were admitted earlier are judged again.
    applied_at: Nanos,
}

impl UserChanges {
    /// `last`: no log entry after this one changes users.
    pub const fn new(last: LogIndex) -> Self {
        Self { last, known_from: last, applied_at: Nanos::ZERO }
    }

    /// The log gets these entries.
    pub fn logged(&mut self, entries: &[Entry]) {
        // Older entries in their place are gone and will not be applied.
        if let Some(first) = entries.first() {
            self.known_from = self.known_from.min(first.index);
        }
        let last = entries.iter().rfind(|entry| changes_users(&entry.payload));
        self.last = last.map_or(self.last, |entry| entry.index);
    }

    /// This node leads, and its log ends at `last`: the log may hold changes that another leader
    /// has acknowledged.
    pub fn leads(&mut self, last: LogIndex) {
        self.known_from = self.last.min(last);
    }

    /// Requests that were admitted up to now must be judged again.
    pub const fn applied(&mut self, now: Nanos) {
        self.applied_at = now;
    }

    /// No entry after this one changes users, in a log that ends at `log_end`.
    pub fn last(&self, log_end: LogIndex) -> LogIndex {
        self.last.min(log_end)
    }

    pub const fn known_from(&self) -> LogIndex {
        self.known_from
    }

    pub const fn applied_at(&self) -> Nanos {
        self.applied_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::Term;
    use beachdb_base::batch::WriteBatch;

    #[test]
    fn a_change_of_users_that_another_leader_overwrote_is_not_waited_for() {
        let mut changes = UserChanges::new(LogIndex(10));
        let mut log = |index| {
            let payload = WriteBatch::no_op().as_bytes().to_vec().into();
            changes.logged(&[Entry { index: LogIndex(index), term: Term(2), payload }]);
            changes.known_from
        };
        assert_eq!([log(8), log(9), log(10)], [LogIndex(8); 3]);
    }
}
