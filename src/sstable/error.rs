//! What can go wrong with an sstable, classified by what the caller must do.

use beachdb_env::IoError;
use std::path::{Path, PathBuf};

/// One damaged place in a file: where, what was expected there, and what was found.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} at offset {offset}: expected {expected}, found {found}")]
pub struct Fault {
    /// Offset in the file.
    pub offset: u64,
    /// The part of the file: `footer`, `data block`, …
    pub what: &'static str,
    /// What a valid file has there.
    pub expected: String,
    /// What this file has there.
    pub found: String,
}

impl Fault {
    pub(super) fn new(
        offset: u64,
        what: &'static str,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self { offset, what, expected: expected.into(), found: found.into() }
    }

    /// The fault as an error of the file at `path`.
    #[must_use]
    pub fn in_file(self, path: &Path) -> TableError {
        TableError::Corrupt { path: path.to_path_buf(), fault: Box::new(self) }
    }
}

/// Why an sstable cannot be built or read.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The disk failed. A failed read is an error of that one request; a full disk may be retried
    /// with a new file once there is space; a failed sync must stop the process.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The file is not an sstable at all.
    #[error(
        "{}: not an sstable: expected the magic \"BEACHSST\" at offset 0, found {found}; check the path (for logs use \
         wal_dump, for manifests manifest_dump)",
        path.display()
    )]
    NotATable {
        /// The file.
        path: PathBuf,
        /// Its first bytes, as text with escapes.
        found: String,
    },
    /// The file was written by a version of the program that this one cannot read.
    #[error(
        "{}: unknown {what} {found} at offset {offset}, this program reads {supported}; use the version of beachdb \
         that wrote the file, or a newer one",
        path.display()
    )]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// Where the id is.
        offset: u64,
        /// What the id names.
        what: &'static str,
        /// The id.
        found: u8,
        /// What is known.
        supported: &'static str,
    },
    /// The file is damaged.
    #[error(
        "{}: corrupt {fault}; inspect the file with sst_dump; on a member of a cluster, run beachctl doctor, and use no \
         backup; only without other members, restore a backup or a checkpoint",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where and how.
        fault: Box<Fault>,
    },
    /// The builder was given an entry that is too large, out of order, or of an unknown kind.
    #[error("{}: entry {entry} {reason}", path.display())]
    BadEntry {
        /// The file being built.
        path: PathBuf,
        /// Number of the refused entry, from 0.
        entry: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// A read that may not touch the disk ([`Fetch::MemoryOnly`](super::Fetch::MemoryOnly)) would
    /// have to: repeat it in a job. Not a failure.
    #[error("a block of the sstable is not in memory, and this read may not touch the disk")]
    NotInMemory,
    /// The builder was finished without an entry: an sstable holds at least one.
    #[error("{}: an sstable needs at least one entry", path.display())]
    Empty {
        /// The file being built.
        path: PathBuf,
    },
    /// A builder whose earlier write failed was used again.
    #[error("{}: an earlier write failed; remove the file, and build it again", path.display())]
    Poisoned {
        /// The file being built.
        path: PathBuf,
    },
}

impl TableError {
    /// The file that it is about.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Io(error) => Some(&error.path),
            Self::NotATable { path, .. }
            | Self::Unsupported { path, .. }
            | Self::Corrupt { path, .. }
            | Self::BadEntry { path, .. }
            | Self::Empty { path }
            | Self::Poisoned { path } => Some(path),
            Self::NotInMemory => None,
        }
    }

    /// The read may be repeated where it may touch the disk.
    #[must_use]
    pub const fn needs_disk(&self) -> bool {
        matches!(self, Self::NotInMemory)
    }

    /// The file is damaged (and not merely unreadable now, foreign, or newer).
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt { .. })
    }

    /// The damaged place, when the file is damaged.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Corrupt { fault, .. } => Some(fault),
            _ => None,
        }
    }
}
