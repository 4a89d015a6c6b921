//! The options and the errors that a restore and an import share.

use crate::IdentityError;
use beachdb_base::timeline::Moment;
use beachdb_base::{ClusterUid, MembershipError, NodeId, SequenceNumber};
use beachdb_engine::checkpoint::CheckpointError;
use beachdb_engine::{EngineError, ScrubReport};
use beachdb_env::IoError;
use beachdb_raft_log::RaftLogError;
use beachdb_wal::WalError;
use std::path::{Path, PathBuf};

/// The log's directory in an embedded database.
pub(super) const DB_LOG_DIR: &str = "wal";

/// Why a checkpoint was not restored.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum RestoreError {
    /// A file or directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{}: {why}", from.display())]
    Source { from: PathBuf, why: String },
    /// The source is not a complete checkpoint. Nothing was changed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// Blocks of it are damaged. Nothing was changed.
    #[error("{}: {} files are damaged: {}. Nothing was changed; use another checkpoint", dir.display(), report.damaged, report.faults.join("; "))]
    Damaged { dir: PathBuf, report: Box<ScrubReport> },
    #[error(
        "{}: this is a checkpoint of an embedded database, not of a node; open it with beachdb_engine::Db", dir.display()
    )]
    Embedded { dir: PathBuf },
    #[error(
        "{}: this checkpoint was opened as an embedded database and changed, and a node cannot read the log of these changes. Use \
         another checkpoint, or move {} away to restore without them", dir.display(), dir.join(DB_LOG_DIR).display()
    )]
    Written { dir: PathBuf },
    /// That log cannot be read.
    #[error(transparent)]
    DbLog(#[from] WalError),
    /// An sstable of the checkpoint cannot be made durable. The next run would still find it
    /// intact, in the page cache.
    #[error(
        "{0}; the checkpoint may have lost data because of this, even if it can still be read: \
         copy it here again first"
    )]
    NotSynced(IoError),
    #[error(
        "{}: the directory is not empty ({entry}), and a restore overwrites nothing; choose another --data-dir, or start \
         beachd without `restore` to use the existing data", dir.display()
    )]
    NotEmpty { dir: PathBuf, entry: String },
    /// The new name or number is not valid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "--cluster-id {name}: the checkpoint is from a cluster with this name; the new cluster needs a name of its own, so that \
         the two are not confused"
    )]
    SameName { name: String },
    /// An address that a membership cannot contain.
    #[error(transparent)]
    Address(#[from] MembershipError),
    #[error("{}: the checkpoint ends at entry {index} of term {term}, and no higher entry or term is possible", dir.display())]
    Exhausted { dir: PathBuf, index: u64, term: u64 },
    /// The new log could not be written. The next run starts over.
    #[error("raft log: {0}; fix this, then run the command again")]
    Log(#[from] RaftLogError),
}

impl RestoreError {
    /// The file or directory `from` cannot be restored.
    #[must_use]
    pub fn of_source(from: &Path, why: impl ToString) -> Self {
        Self::Source { from: from.into(), why: why.to_string() }
    }
}

impl From<EngineError> for RestoreError {
    fn from(error: EngineError) -> Self {
        Self::Checkpoint(error.into())
    }
}

/// How a restore differs from a plain copy of its source.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The keys are rewound to this sequence number. A number inside a batch is rounded down.
    pub at: Option<SequenceNumber>,
    /// Instead, the keys are rewound to this time, in milliseconds since 1970.
    pub at_unix_ms: Option<u64>,
    /// No sequence numbers are skipped. Only an [import](super::import::import) supports this.
    pub keeps_revision: bool,
    /// A snapshot of etcd needs no checksum.
    pub skips_hash_check: bool,
    /// This many further sequence numbers are skipped.
    pub bump_revision: u64,
    /// This many sequence numbers are skipped, instead of a jump to the revision clock.
    pub revision_jump: Option<u64>,
    /// The node adds these nodes when they respond at their peer addresses, and promotes them.
    pub planned_voters: Vec<(NodeId, String)>,
}

impl RestoreOptions {
    /// The point to which the keys are rewound.
    pub(super) fn moment(&self) -> Option<Moment> {
        self.at.map(Moment::Revision).or(self.at_unix_ms.map(Moment::Time))
    }

    /// Refuses the options that a backup or a checkpoint does not support.
    pub(super) fn check_for_backup(&self, from: &Path) -> Result<(), RestoreError> {
        let why = "--keep-revision is only for an etcd backup, because the cluster may have \
                   used later revisions since this backup";
        if self.keeps_revision { Err(RestoreError::of_source(from, why)) } else { Ok(()) }
    }
}

/// The keys to read from a backup or an archive.
#[derive(Clone, Copy, Debug)]
pub struct Export<'a> {
    /// The source, for messages.
    pub from: &'a Path,
    /// An empty directory for a copy of the data. The caller removes it.
    pub scratch: &'a Path,
    /// Only the keys that begin with this.
    pub prefix: &'a [u8],
    /// With `None`, the keys are the newest ones.
    pub moment: Option<Moment>,
}

/// What the new cluster is to be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestorePlan {
    /// The checkpoint.
    pub from: PathBuf,
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The new cluster's name.
    pub cluster_id: String,
    /// The node's number in it.
    pub node_id: NodeId,
    /// The node's incarnation, freshly drawn.
    pub incarnation: u64,
    /// The new cluster's uid, freshly drawn.
    pub cluster: ClusterUid,
    /// Where members will reach the node.
    pub peer_address: String,
    /// Where clients will reach the node.
    pub client_address: String,
    /// The region ends at this key, because another region has the keys from there on.
    pub range_end: Option<Vec<u8>>,
}
