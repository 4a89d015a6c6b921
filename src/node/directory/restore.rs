//! [`restore`]: turns a checkpoint into the data directory of a new cluster of one.
//!
//! [`target`](super::target) has the steps that all restores share.
//!
//! Invariants:
//! - Nothing is created before every block of the checkpoint was checked, and the checkpoint is
//!   only read. It may be in the page cache only, if it was just copied here. So hard-linked
//!   sstables are synced, too.
//! - The cluster gets a new name.
//! - The checkpoint has the replicated state. User data and sessions stay as they were. The first
//!   entry of the new log replaces the row of the members.
//!
//! The output is in `server::restore`.

use super::import::rewind;
use super::target::{Target, check_limits};
use crate::IdentityError;
use beachdb_base::region::Region;
use beachdb_base::timeline::{Choice, Moment};
use beachdb_base::{ClusterUid, LogIndex, MembershipError, NodeId, SequenceNumber};
use beachdb_engine::checkpoint::{CheckpointError, Description, ENGINE_DIR, Origin, Transfer};
use beachdb_engine::manifest::table_file_name;
use beachdb_engine::{EngineError, Scrub, ScrubReport, checkpoint};
use beachdb_env::{Env, IoError, OpenMode};
use beachdb_raft_log::RaftLogError;
use beachdb_wal as wal;
use beachdb_wal::{LogKind, WalError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The log's directory in an embedded database.
const DB_LOG_DIR: &str = "wal";

/// Why a checkpoint was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A file or directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The source is not a complete checkpoint. Nothing was changed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// Blocks of it are damaged. Nothing was changed.
    #[error("{}: {} files are damaged: {}. Nothing was changed; use another checkpoint", dir.display(), report.damaged, report.faults.join("; "))]
    Damaged {
        /// The checkpoint.
        dir: PathBuf,
        /// What was found.
        report: Box<ScrubReport>,
    },
    /// The checkpoint is from an embedded database.
    #[error(
        "{}: this is a checkpoint of an embedded database, not of a node; open it with beachdb_engine::Db", dir.display()
    )]
    Embedded {
        /// The checkpoint.
        dir: PathBuf,
    },
    /// The checkpoint was opened as an embedded database, and changed.
    #[error(
        "{}: this checkpoint was opened as an embedded database and changed, and a node cannot read the log of these changes. Use \
         another checkpoint, or move {} away to restore without them", dir.display(), dir.join(DB_LOG_DIR).display()
    )]
    Written {
        /// The checkpoint.
        dir: PathBuf,
    },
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
    /// There is something in the target.
    #[error(
        "{}: the directory is not empty ({entry}), and a restore overwrites nothing; choose another --data-dir, or start \
         beachd without `restore` to use the existing data", dir.display()
    )]
    NotEmpty {
        /// The target.
        dir: PathBuf,
        /// Something that is in it.
        entry: String,
    },
    /// Another process works in the target.
    #[error("{}: another process holds this lock: stop the beachd that runs on this directory first", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The new name or number is not valid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The new name equals that of the checkpoint's cluster.
    #[error(
        "--cluster-id {name}: the checkpoint is from a cluster with this name; the new cluster needs a name of its own, so that \
         the two are not confused"
    )]
    SameName {
        /// The name.
        name: String,
    },
    /// An address that a membership cannot contain.
    #[error(transparent)]
    Address(#[from] MembershipError),
    /// Index or term are at the end of what a log can hold.
    #[error("{}: the checkpoint ends at entry {index} of term {term}, and no higher entry or term is possible", dir.display())]
    Exhausted {
        /// The checkpoint.
        dir: PathBuf,
        /// Its last entry.
        index: u64,
        /// Its term.
        term: u64,
    },
    /// The new log could not be written. The next run starts over.
    #[error("raft log: {0}; fix this, then run the command again")]
    Log(#[from] RaftLogError),
}

impl RestoreError {
    /// The file or directory `from` cannot be restored.
    #[must_use]
    pub fn of_source(from: &Path, why: impl ToString) -> Self {
        let source = io::Error::new(io::ErrorKind::InvalidData, why.to_string());
        Self::Io(IoError { op: "restore", path: from.into(), offset: None, source })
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
        let why = "--keep-revision is only for a snapshot of etcd, because the cluster may have \
                   used later revisions since this backup";
        if self.keeps_revision { Err(RestoreError::of_source(from, why)) } else { Ok(()) }
    }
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

/// The result of a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The description of the checkpoint.
    pub description: Description,
    /// By whom the checkpoint was made.
    pub origin: Origin,
    /// The region whose keys it has.
    pub region: Region,
    /// What was read to check it.
    pub report: ScrubReport,
    /// The number of sstables that are hard links.
    pub linked: u64,
    /// Bytes of sstables that were copied.
    pub copied_bytes: u64,
}

/// Creates a data directory from a checkpoint, for a new cluster of one. Blocks.
///
/// If the keys are rewound, `choice` gets their revision.
///
/// # Errors
/// Either nothing was changed, or the target contains an incomplete restore. No node starts from
/// it, and the next run starts over.
pub fn restore(
    env: &Env,
    plan: &RestorePlan,
    options: &RestoreOptions,
    choice: &mut Option<Choice>,
) -> Result<Restored, RestoreError> {
    options.check_for_backup(&plan.from)?;
    let disk = &*env.disk;
    // All checks come before the first write, so that a refusal changes nothing.
    Target::check(disk, plan)?;
    let (description, state) = checkpoint::read(disk, &plan.from)?;
    let Some(origin) = description.origin.clone() else {
        return Err(RestoreError::Embedded { dir: plan.from.clone() });
    };
    if origin.cluster_id == plan.cluster_id {
        return Err(RestoreError::SameName { name: origin.cluster_id });
    }
    check_limits(&plan.from, description.applied)?;
    check_unwritten(env, &plan.from, description.applied.0)?;
    let tables = plan.from.join(ENGINE_DIR);
    let scrub = Scrub::of_dir(Arc::clone(&env.disk), tables.clone());
    let report = scrub.map_err(CheckpointError::from)?.run();
    if report.damaged > 0 {
        let report = Box::new(report);
        return Err(RestoreError::Damaged { dir: plan.from.clone(), report });
    }

    let target = Target::begin(env, plan)?;
    let engine = target.engine_dir();
    if let Some(at) = options.moment() {
        let region = target.complete(|target| {
            let state = rewind(env, &plan.from, &tables, engine, at, choice)?;
            target.finish(&state, origin.members.clone(), options)
        })?;
        return Ok(Restored { description, origin, region, report, linked: 0, copied_bytes: 0 });
    }
    // The sstables are synced before the manifest names them.
    let mut transfer = Transfer::new(Arc::clone(&env.disk), tables, engine.clone(), &state);
    while !transfer.step()? {}
    for number in state.tables.keys() {
        let table = disk.open(&engine.join(table_file_name(*number)), OpenMode::Read)?;
        table.sync_data().map_err(RestoreError::NotSynced)?;
    }
    let region = target.finish(&state, origin.members.clone(), options)?;
    let (linked, copied_bytes) = transfer.counts();
    Ok(Restored { description, origin, region, report, linked, copied_bytes })
}

/// Refuses a checkpoint that has later writes in the log of an embedded database. Writes that were
/// flushed would show in its manifest.
fn check_unwritten(env: &Env, dir: &Path, applied: LogIndex) -> Result<(), RestoreError> {
    let log = dir.join(DB_LOG_DIR);
    if !env.disk.exists(&log)? {
        return Ok(());
    }
    let options = wal::Options::new(LogKind::Wal, log);
    let options = wal::Options { needed_from: applied.next().0, ..options };
    let found = wal::read(&env.disk, &options, &mut |_| Ok(()))?;
    if found.next_index > applied.next().0 {
        return Err(RestoreError::Written { dir: dir.to_path_buf() });
    }
    Ok(())
}
