//! The errors of a [`Db`](super::Db), and what each means for a write.

use crate::EngineError;
use crate::transfer::checkpoint::CheckpointError;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::BatchError;
use beachdb_base::conditions::FailedCondition;
use beachdb_base::limits::MAX_SNAPSHOTS;
use beachdb_env::IoError;
use beachdb_wal::{LogPos, WalError};
use std::path::PathBuf;
use std::time::Duration;

/// Whether a write that returned an error was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The write was not applied and will not be applied later. It is safe to retry.
    NotApplied,
    /// The write may be in the log. It may be applied now, after a restart, or never, but only as a
    /// whole.
    Unknown,
}

impl std::fmt::Display for Effect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NotApplied => "nothing was applied",
            Self::Unknown => "the write may have been applied",
        })
    }
}

/// A failed operation on a [`Db`](super::Db).
#[derive(Debug, thiserror::Error)]
pub enum DbError {
    /// The batch is empty or too large, or contains a reserved key. It was not applied.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The database is open in another process, or in another `Db` of this process. In this process
    /// it stays locked until that `Db` is dropped, even if the directory was removed and created
    /// again.
    #[error("{}: the database is already open, in this process or another one; close it there first", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The directory belongs to a node of a cluster, and contains files that an embedded database
    /// cannot use. Nothing was changed.
    #[error(
        "{}: this is the data directory of a beachd node, and only beachd can open it; to embed its data, make a \
         checkpoint (beachctl checkpoint DIR) and open the checkpoint", path.display()
    )]
    NodeDirectory {
        /// The directory.
        path: PathBuf,
    },
    /// An operation of the file system failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// A read failed, or the sstables or the manifest are damaged.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log cannot be opened or written.
    #[error("log: {0}")]
    Log(#[from] WalError),
    /// A record of the log is intact but not valid at its place. Nothing was changed.
    #[error(
        "log at {pos}: {what}; inspect the log with wal_dump, and restore the directory from a backup or a checkpoint; \
         if segments are missing, Db::open_accepting_loss keeps the remaining data"
    )]
    BadLogRecord {
        /// Where it is.
        pos: LogPos,
        /// What is wrong with the record.
        what: String,
    },
    /// The checkpoint failed. The database did not change.
    #[error("checkpoint: {0}")]
    Checkpoint(#[from] CheckpointError),
    /// The disk is full, the directory is gone, or no sstable can be written. Reads continue, and
    /// writes are accepted again when the cause is gone.
    #[error(
        "{reason}; {effect}; reads continue, deletes may still work, and other writes are accepted again when the cause is gone"
    )]
    NoSpace {
        /// Why writes are refused.
        reason: String,
        /// What happened to the write.
        effect: Effect,
    },
    /// Flush and compaction are far behind the writers. Nothing was written; retry later. Reads
    /// continue.
    #[error(
        "writes are stalled until flush and compaction catch up; nothing was written; retry in {} ms", retry_after.as_millis()
    )]
    Busy {
        /// How long to wait before a retry.
        retry_after: Duration,
    },
    /// An earlier write or sync failed, and the database accepts no more writes. Reads continue.
    /// Reopen the database to recover.
    #[error(
        "the database accepts no writes after a failed write or sync; {effect}; reopen it to recover; the failure: {first}"
    )]
    Stopped {
        /// The first failure.
        first: String,
        /// What happened to the write.
        effect: Effect,
    },
    /// A condition of the batch does not hold. Nothing was applied.
    #[error(
        "{0}; nothing was applied; read the key again, and retry with its current sequence number"
    )]
    ConditionFailed(FailedCondition),
    /// [`MAX_SNAPSHOTS`] snapshots are open, including those of iterators and cursors. This one
    /// returns no data; create it again after others are dropped.
    #[error(
        "{MAX_SNAPSHOTS} snapshots, iterators, and cursors are open, which is the limit; drop some, and retry"
    )]
    TooManySnapshots,
    /// The cursor reached its limit of keys for one move without finding an entry.
    /// [`DbCursor::go_on`](super::DbCursor::go_on) continues the move.
    #[error(
        "the cursor reached its limit and found only deleted keys; continue with go_on, or raise the limit"
    )]
    Incomplete,
    /// The database was closed.
    #[error("the database is closed")]
    Closed,
}

impl DbError {
    /// Whether the write that returned this error was applied.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::NoSpace { effect, .. } | Self::Stopped { effect, .. } => *effect,
            Self::Log(_) => Effect::Unknown,
            _ => Effect::NotApplied,
        }
    }

    /// The failed condition and the present sequence number of its key, if the error is
    /// [`DbError::ConditionFailed`].
    #[must_use]
    pub const fn failed_condition(&self) -> Option<FailedCondition> {
        match self {
            Self::ConditionFailed(failed) => Some(*failed),
            _ => None,
        }
    }

    /// The oldest sequence number that can be read, if the read's sequence number was too old.
    #[must_use]
    pub const fn snapshot_too_old(&self) -> Option<SequenceNumber> {
        match self {
            Self::Engine(EngineError::SnapshotTooOld { oldest_readable, .. }) => {
                Some(*oldest_readable)
            }
            _ => None,
        }
    }
}
