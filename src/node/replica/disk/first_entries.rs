//! [`FirstEntries`]: begins the history of a cluster in the log of a replica that is not running.

use super::region_dirs::append_entries;
use crate::identity::LOG_DIR;
use beachdb_base::batch::WriteBatch;
use beachdb_base::{ClusterUid, LogIndex, Membership, Term};
use beachdb_env::Env;
use beachdb_raft_log::{RaftLog, RaftLogError};
use bytes::Bytes;
use std::path::Path;

/// The entries with which `beachctl init`, a restore, a recovery, or a split begins a cluster.
pub(crate) struct FirstEntries {
    pub after: Prefix,
    pub cluster: ClusterUid,
    /// The index of the first entry, and the term of all.
    pub at: (LogIndex, Term),
    pub payloads: Vec<Bytes>,
    /// Every voter has the entries from its creation on, so they need no election to commit.
    pub are_committed: bool,
}

/// What precedes the first entries.
pub(crate) enum Prefix {
    /// Nothing: the log is new, and has these members.
    Empty(Membership),
    /// The entries that the log already has.
    Log,
    /// The engine's sstables, which must be durable. The log restarts after their last entry.
    Tables { applied: (LogIndex, Term), members: (LogIndex, Membership) },
}

impl FirstEntries {
    /// Writes the entries to the log of the data directory `dir`, durably. Blocks.
    pub fn write(self, env: &Env, dir: &Path, segment_bytes: u64) -> Result<(), RaftLogError> {
        let (mut log, _) = RaftLog::open(env, &dir.join(LOG_DIR), segment_bytes)?;
        match self.after {
            Prefix::Empty(members) => log.bootstrap(members),
            Prefix::Log => {}
            Prefix::Tables { applied, members } => log.reset(applied, members),
        }
        append_entries(&mut log, self.cluster, self.at, self.payloads);
        if self.are_committed {
            log.commit_all();
        }
        log.close_blocking()
    }
}

/// The payload of the entry with this batch.
pub(crate) fn payload(batch: WriteBatch) -> Bytes {
    batch.into_bytes().into()
}
