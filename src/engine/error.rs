//! The errors of the engine, classified by what the caller must do.

use beachdb_base::SequenceNumber;
use beachdb_base::limits::MAX_RANGE_DELETES;
use beachdb_env::IoError;
use beachdb_sstable::TableError;
use beachdb_wal::WalError;
use std::path::{Path, PathBuf};

/// What to do about a damaged file. A member that is restored from a backup would forget its votes
/// and acknowledgements.
const ADVICE: &str = "on a member of a cluster, run beachctl doctor, and use no backup; only without \
    other members, restore a backup or a checkpoint";

/// A failed engine operation. An error of a read concerns only that request. After an error of
/// [`Engine::job_done`](super::Engine::job_done) or [`Engine::open`](super::Engine::open) the
/// process must stop.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// An operation of the file system failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// An sstable cannot be built or read.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The manifest cannot be written or read.
    #[error("manifest: {0}")]
    Manifest(#[from] WalError),
    /// A read at a sequence number whose versions may have been removed. Nothing was read; take a
    /// new snapshot.
    #[error(
        "revision {seq} is too old: versions before {oldest_readable} may be gone; read a newer one"
    )]
    SnapshotTooOld {
        /// The sequence number asked for.
        seq: SequenceNumber,
        /// The oldest that can be read.
        oldest_readable: SequenceNumber,
    },
    /// A read at a sequence number that is not assigned yet. Its result could still change.
    #[error("revision {seq} is in the future: the last sequence number is {last_seq}")]
    SnapshotInFuture {
        /// The sequence number asked for.
        seq: SequenceNumber,
        /// The last one assigned.
        last_seq: SequenceNumber,
    },
    /// The batch would exceed the limit of live range deletes. Nothing was applied; retry after
    /// compaction has applied some.
    #[error(
        "{live} range deletes are live, and those of this batch would exceed the limit of {MAX_RANGE_DELETES}; nothing was applied; \
         retry after flushes and compactions have applied some of them"
    )]
    TooManyRangeDeletes {
        /// How many are live.
        live: usize,
    },
    /// An sstable that the manifest lists is missing. Nothing was changed.
    #[error(
        "{}: the sstable is missing, but the manifest lists it; {ADVICE}", path.display()
    )]
    MissingTable {
        /// Where it should be.
        path: PathBuf,
    },
    /// An sstable differs from its description in the manifest. Nothing was changed.
    #[error(
        "{}: {what} is {found}, but {expected} in the manifest; the file was replaced or truncated; {ADVICE}", path.display()
    )]
    WrongTable {
        /// The sstable.
        path: PathBuf,
        /// What differs.
        what: &'static str,
        /// In the manifest.
        expected: String,
        /// In the file.
        found: String,
    },
    /// The directory contains sstables, but no `CURRENT` file. Nothing was changed.
    #[error(
        "{}: the file is missing, but the directory contains sstables ({example}, …); if the file was lost, create it \
         again with the name of the newest manifest (see proto-spec/manifest.md); otherwise the directory does not \
         belong to BeachDB", path.display()
    )]
    CurrentMissing {
        /// Where `CURRENT` should be.
        path: PathBuf,
        /// One of the sstables.
        example: String,
    },
    /// The file is damaged. Nothing was changed.
    #[error(
        "{}: corrupt at offset {offset}: expected {expected}, found {found}; inspect the file with manifest_dump; {ADVICE}", path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What a valid file has there.
        expected: String,
        /// What this one has.
        found: String,
    },
    /// A newer version wrote the file. Nothing was changed.
    #[error(
        "{}: unknown {what} {found} at offset {offset}, this program reads {supported}; use the version of beachdb \
         that wrote it, or a newer one", path.display()
    )]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// The field that holds the number.
        what: &'static str,
        /// The number.
        found: u64,
        /// The values that this release supports.
        supported: &'static str,
    },
}

impl EngineError {
    pub(super) fn corrupt(
        path: &Path,
        offset: u64,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        let expected = expected.into();
        let found = found.into();
        Self::Corrupt { path: path.to_path_buf(), offset, expected, found }
    }

    /// The failed operation of the file system, if that is the cause.
    #[must_use]
    pub const fn io(&self) -> Option<&IoError> {
        match self {
            Self::Io(e) | Self::Table(TableError::Io(e)) | Self::Manifest(WalError::Io(e)) => {
                Some(e)
            }
            Self::Manifest(WalError::DiskFull { source }) => Some(source),
            _ => None,
        }
    }

    /// The file that the error concerns, if there is one.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Table(error) => error.path(),
            Self::MissingTable { path }
            | Self::WrongTable { path, .. }
            | Self::CurrentMissing { path, .. }
            | Self::Corrupt { path, .. }
            | Self::Unsupported { path, .. } => Some(path),
            other => other.io().map(|error| error.path.as_path()),
        }
    }

    /// Whether data on the disk is damaged or missing.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. }
            | Self::MissingTable { .. }
            | Self::WrongTable { .. }
            | Self::CurrentMissing { .. } => true,
            Self::Table(error) => error.is_corruption(),
            Self::Manifest(error) => error.is_corruption(),
            Self::Io(_)
            | Self::SnapshotTooOld { .. }
            | Self::SnapshotInFuture { .. }
            | Self::TooManyRangeDeletes { .. }
            | Self::Unsupported { .. } => false,
        }
    }

    /// Whether the disk was full, but not during a sync: free space and retry. A failed sync is
    /// never retried (pitfall 19), whatever its reason.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.io().is_some_and(|e| e.is_disk_full() && !matches!(e.op, "fdatasync" | "fsync"))
    }

    /// Whether an sstable may be built again: it did not fit on the disk, or could not be created
    /// or read back, and its file is removed. After any other failed write, and after a failed
    /// sync, it must not be built again.
    pub(super) fn may_build_again(&self) -> bool {
        let is_harmless = |e: &IoError| matches!(e.op, "open" | "read" | "stat");
        self.is_disk_full() || (self.io().is_some_and(is_harmless) && !self.is_simulated_crash())
    }

    /// Whether the simulated machine crashed; always `false` on a real disk.
    #[must_use]
    pub fn is_simulated_crash(&self) -> bool {
        self.io().is_some_and(IoError::is_simulated_crash)
    }
}
