//! [`QuorumPath`]: what a leader's writes waited for. For each advance of the commit index, it
//! records whose acknowledgement completed the quorum.
//!
//! ```text
//!  proposed ──► own log group: waits for the previous one ─► write + sync ─┐
//!     │                                                                    ├─► committed
//!     └───────► the other nodes: network, their logs, their syncs ─────────┘
//! ```
//!
//! Both paths run at the same time, and a write waits only for the later one. The event at which
//! Raft releases the entries shows which one that was:
//! - After a sync of this node's log, the time counts as *append* and *sync*. Entries are applied
//!   only when they are durable here, too.
//! - After a message from another node, all of the time counts as *replicate*.
//!
//! This module stores only times. Raft decides what is committed.

use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::{LogIndex, Nanos, NodeId};
use beachdb_raft as raft;
use std::collections::VecDeque;

/// Most advances of the commit index for which a leader records, until they are applied, which node
/// completed the quorum. Further ones are merged into the last.
const MAX_COMMIT_PATHS: usize = 256;

/// The event that Raft received when it released entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Last {
    /// The log's job ran from the first moment to the second.
    Disk(Nanos, Nanos),
    Peer(NodeId),
    #[default]
    Other,
}

/// One advance of the commit index.
#[derive(Clone, Copy, Debug)]
struct Commit {
    through: LogIndex,
    at: Nanos,
    last: Last,
    /// It is in the histogram.
    counted: bool,
}

/// The times of a leader's recent commits, and the event that completed each one.
#[derive(Debug, Default)]
pub(crate) struct QuorumPath {
    /// When the log's last job ran.
    synced: (Nanos, Nanos),
    last: Last,
    commits: VecDeque<Commit>,
}

impl QuorumPath {
    /// A log group is durable; raft receives this next.
    pub const fn synced(&mut self, started_at: Nanos, finished_at: Nanos) {
        self.synced = (started_at, finished_at);
    }

    /// Raft is about to receive this event.
    pub fn note_event(&mut self, event: &raft::Event) {
        self.last = match event {
            raft::Event::Persisted(_) => Last::Disk(self.synced.0, self.synced.1),
            raft::Event::Message(message) => Last::Peer(message.from.node),
            _ => Last::Other,
        };
    }

    /// As the leader: everything up to `through` is committed, and up to `applied` applied.
    pub fn committed(&mut self, now: Nanos, through: LogIndex, applied: LogIndex) {
        while self.commits.pop_front_if(|commit| commit.through <= applied).is_some() {}
        let commit = Commit { through, at: now, last: self.last, counted: false };
        if self.commits.len() == MAX_COMMIT_PATHS {
            self.commits.pop_back();
        }
        self.commits.push_back(commit);
    }

    /// Leadership is over.
    pub fn clear(&mut self) {
        self.commits.clear();
    }

    /// Divides the time from a write's proposal to its commit among the stages. The entry at
    /// `index` is being applied, and calls come in the order of the log.
    pub fn attribute(&mut self, index: LogIndex, path: &mut Breakdown, stages: &mut StageStats) {
        while self.commits.pop_front_if(|commit| commit.through < index).is_some() {}
        let Some(commit) = self.commits.front_mut() else { return };
        match commit.last {
            Last::Disk(started_at, finished_at) => {
                path.until(Stage::Append, started_at.min(commit.at));
                path.until(Stage::Sync, finished_at.min(commit.at));
            }
            Last::Peer(node) => {
                path.completed_by(node);
                path.until(Stage::Replicate, commit.at);
                if !commit.counted {
                    stages.record(Stage::Replicate, path.of(Stage::Replicate));
                }
            }
            Last::Other => {}
        }
        commit.counted = true;
        path.until(Stage::Commit, commit.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_raft::IoId;

    /// The stages of a write that was proposed at time 100, in entry `index`.
    fn path(quorum: &mut QuorumPath, index: u64) -> Vec<(Stage, u64)> {
        let mut path = Breakdown::begun(Nanos(100), 60);
        quorum.attribute(LogIndex(index), &mut path, &mut StageStats::default());
        path.stages().filter(|(_, ns)| *ns > 0).collect()
    }

    #[test]
    fn the_time_up_to_the_own_sync_is_split_at_the_start_of_its_job() {
        let mut quorum = QuorumPath::default();
        quorum.synced(Nanos(130), Nanos(230));
        quorum.note_event(&raft::Event::Persisted(IoId(1)));
        quorum.committed(Nanos(235), LogIndex(3), LogIndex(1));
        let expected = [(Stage::Append, 30), (Stage::Sync, 100), (Stage::Commit, 5)];
        assert_eq!(path(&mut quorum, 2), expected);
        assert_eq!(path(&mut quorum, 3), expected);
        assert_eq!(path(&mut quorum, 4), [], "committed by somebody else");
    }

    #[test]
    fn a_bounded_number_of_commits_is_remembered_while_nothing_is_applied() {
        let mut quorum = QuorumPath::default();
        for n in 1..=2 * MAX_COMMIT_PATHS as u64 {
            quorum.committed(Nanos(100 + n), LogIndex(n), LogIndex(0));
        }
        assert_eq!(quorum.commits.len(), MAX_COMMIT_PATHS);
        let last = 2 * MAX_COMMIT_PATHS as u64;
        assert_eq!(path(&mut quorum, last), [(Stage::Commit, last)]);
    }
}
