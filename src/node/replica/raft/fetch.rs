//! Reads old entries for followers. [`raft::Action::Fetch`] becomes a job in
//! [`Lane::Replica`], and its result becomes a [`raft::Event::Fetched`].
//!
//! The log can read back only durable entries. It does not distinguish entries that have left
//! memory from those that are not durable yet. So [`Durable`] tracks the persists, and a job never
//! asks for more.
//!
//! Unreadable entries are released, if the state machine has them durably. Raft then asks for a
//! snapshot, which contains them.

use crate::replica::core::Core;
use crate::replica::jobs::{self, Done};
use crate::replica::snapshots::log_retention::LogRetention;
use crate::replica::snapshots::send::Sender;
use crate::replica::step::Step;
use beachdb_base::{LogIndex, ReplicaId};
use beachdb_env::Lane;
use beachdb_raft as raft;
use beachdb_raft::{Entry, IoId, LogView, Persist, Role};
use beachdb_raft_log::RaftLogError;
use std::collections::VecDeque;

/// The end of the durable part of the present log.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    to: LogIndex,
    /// The persists in flight, each with the last entry of the log after it.
    pending: VecDeque<(IoId, LogIndex)>,
}

impl Durable {
    /// A log that ends at `last`, all of it durable.
    pub const fn new(last: LogIndex) -> Self {
        Self { to: last, pending: VecDeque::new() }
    }

    /// All entries up to this one are durable.
    pub const fn to(&self) -> LogIndex {
        self.to
    }

    /// This is about to be submitted.
    pub fn submitted(&mut self, persist: &Persist) {
        if let Some(from) = persist.truncate_from {
            self.cut(from.prev());
        }
        if let Some(last) = persist.entries.last() {
            self.pending.push_back((persist.io, last.index));
        }
    }

    /// The log was truncated after `last`.
    fn cut(&mut self, last: LogIndex) {
        self.to = self.to.min(last);
        for (_, end) in &mut self.pending {
            *end = (*end).min(last);
        }
    }

    /// All persists up to `io` are durable.
    pub fn persisted(&mut self, io: IoId) {
        while let Some((_, end)) = self.pending.pop_front_if(|(id, _)| *id <= io) {
            self.to = self.to.max(end);
        }
    }

    /// The log restarts after `baseline`: reads that are still running no longer count.
    pub fn reset(&mut self, baseline: LogIndex) {
        self.pending.clear();
        self.to = baseline;
    }
}

/// A fetch in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetch {
    to: ReplicaId,
    session: u64,
    lo: LogIndex,
}

/// Raft wants these entries for a follower.
pub(crate) fn begin(
    core: &mut Core,
    step: &mut Step<'_>,
    durable: &Durable,
    (to, session): (ReplicaId, u64),
    (lo, hi): (LogIndex, LogIndex),
    max_bytes: usize,
) {
    let end = hi.min(durable.to());
    if lo < core.log.first_index() || end < lo {
        let entries = core.log.entries(lo, hi, max_bytes);
        step.tell_raft(raft::Event::Fetched { to, session, entries });
        return;
    }
    let read = core.log.read_job(lo, end, max_bytes);
    let fetch = Fetch { to, session, lo };
    jobs::spawn(&core.env, Lane::Replica, move |read| Done::Fetched(fetch, read), read);
}

/// The job of a fetch is done.
pub(crate) fn end(
    core: &mut Core,
    step: &mut Step<'_>,
    sender: &mut Sender,
    Fetch { to, session, lo }: Fetch,
    read: Result<Vec<Entry>, RaftLogError>,
) {
    let error = read.as_ref().err().map(ToString::to_string);
    step.tell_raft(raft::Event::Fetched { to, session, entries: read.ok() });
    let Some(error) = error else { return };

    // Unless the entries were released normally, a snapshot must replace them. Raft asks again at
    // every heartbeat, until a snapshot contains `lo`.
    if lo < core.log.first_index() || core.raft.role() != Role::Leader {
        return;
    }
    if lo <= core.machine.releasable() {
        log::warn!(
            "log: cannot read entries for a follower, sending a snapshot instead from={lo} to={to} error={error:?}"
        );
        LogRetention::release_through(core, step, lo);
    } else {
        log::warn!(
            "log: cannot read entries for a follower, making a snapshot first from={lo} to={to} error={error:?}"
        );
        if lo <= core.machine.applied().0 {
            sender.wants_flush = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::Term;

    fn persist(
        io: u64,
        truncate_from: Option<u64>,
        entries: std::ops::RangeInclusive<u64>,
    ) -> Persist {
        let entry = |n| Entry { index: LogIndex(n), term: Term(1), payload: bytes::Bytes::new() };
        Persist {
            io: IoId(io),
            hard_state: None,
            truncate_from: truncate_from.map(LogIndex),
            entries: entries.map(entry).collect(),
        }
    }

    #[test]
    fn what_is_durable_grows_with_syncs_and_shrinks_with_truncations_before_theirs() {
        let mut durable = Durable::new(LogIndex(3));
        durable.submitted(&persist(1, None, 4..=6));
        durable.submitted(&persist(2, None, 7..=9));
        assert_eq!(durable.to(), LogIndex(3));
        durable.persisted(IoId(1));
        assert_eq!(durable.to(), LogIndex(6));
        durable.submitted(&persist(3, Some(5), 5..=7));
        assert_eq!(durable.to(), LogIndex(4), "5 and 6 are others now");
        durable.persisted(IoId(2));
        assert_eq!(durable.to(), LogIndex(4), "7 to 9 were cut before they were through");
        durable.persisted(IoId(3));
        assert_eq!(durable.to(), LogIndex(7));
        durable.submitted(&persist(4, None, 8..=8));
        durable.reset(LogIndex(20));
        durable.persisted(IoId(4));
        assert_eq!(durable.to(), LogIndex(20));
    }
}
