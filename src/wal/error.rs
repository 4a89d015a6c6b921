//! The errors of a log. Each message says what to do next.

use super::format::{LogPos, RECORD_HEADER_BYTES};
use beachdb_base::limits::MAX_RECORD_BYTES;
use beachdb_env::IoError;
use std::path::{Path, PathBuf};

/// A failed log operation.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An operation of the file system failed. After [`super::open`]: nothing was lost; retry when
    /// the cause is gone.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The disk is full, and nothing is lost: the group is pending again. Free space, then take the
    /// next group.
    #[error(
        "{source}; the records stay in memory, and the write can be retried when there is space"
    )]
    DiskFull {
        /// The refused operation.
        source: IoError,
    },
    /// An earlier write or sync failed, and the log accepts no more writes. Everything that was
    /// reported durable is durable; restart to recover.
    #[error(
        "the log accepts no writes after its first failure; restart to recover; the failure: {first}"
    )]
    Poisoned {
        /// The first failure.
        first: String,
    },
    /// Bytes that were durable have changed.
    #[error(
        "{}: corrupt at offset {offset}: expected {expected}, found {found}; {advice}", path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What should have been there.
        expected: String,
        /// What was there.
        found: String,
        /// What to do next.
        advice: &'static str,
    },
    /// The file is of another kind.
    #[error("{}: at offset 0: expected a {expected} file, found {found}", path.display())]
    WrongKind {
        /// The file.
        path: PathBuf,
        /// The kind that was wanted.
        expected: &'static str,
        /// What it is instead.
        found: String,
    },
    /// A newer version wrote the file.
    #[error(
        "{}: written in log format version {found}, this program reads {supported}; \
         start the version that wrote it", path.display()
    )]
    NewerVersion {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The version that this program reads.
        supported: u32,
    },
    /// A segment is missing between others.
    #[error(
        "{}: segment {missing:016x} is missing, but segment {needed_by:016x} continues it and older segments exist; \
         if this directory is a copy, copy it again into an empty directory; otherwise put the file back, or restore the directory from a backup; on a member of a cluster, run beachd rejoin instead", dir.display()
    )]
    MissingSegment {
        /// The log's directory.
        dir: PathBuf,
        /// The missing segment.
        missing: u64,
        /// The segment that continues it.
        needed_by: u64,
    },
    /// The owner refused a record during recovery.
    #[error("{}: record at offset {}: {reason}", path.display(), pos.offset())]
    Refused {
        /// The file.
        path: PathBuf,
        /// Where in it.
        pos: LogPos,
        /// The owner's reason.
        reason: String,
    },
}

/// What to do about damage in a log. A member of a cluster must not use a backup, because it would
/// forget votes and acknowledgements that it has sent since.
const ADVICE: &str = "synced data has changed; keep the file, inspect it with wal_dump, and restore the \
    directory from a backup; on a member of a cluster, run beachd rejoin instead";

impl WalError {
    /// The disk is full, nothing is lost, and the operation may be tried again.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::DiskFull { .. })
    }

    /// Data on disk is not what was written.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::MissingSegment { .. })
    }

    /// The simulated machine crashed.
    #[must_use]
    pub fn is_simulated_crash(&self) -> bool {
        matches!(self, Self::Io(e) | Self::DiskFull { source: e } if e.is_simulated_crash())
    }

    pub(super) fn corrupt(path: &Path, offset: u64, expected: String, found: String) -> Self {
        Self::Corrupt { path: path.to_path_buf(), offset, expected, found, advice: ADVICE }
    }
}

const _: () = assert!(MAX_RECORD_BYTES + RECORD_HEADER_BYTES < u32::MAX as usize);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RecordFault;
    use beachdb_env::SimulatedCrash;
    use std::io::{Error, ErrorKind};

    #[test]
    fn a_fault_says_what_should_be_there_and_what_is() {
        let faults = [
            (RecordFault::EndOfFile, "a record, found the end of the file"),
            (RecordFault::Zeros, "a record, found zeros"),
            (
                RecordFault::CutShort { need: 40, have: 9 },
                "a record of 40 bytes, found the end of the file after 9 bytes",
            ),
            (RecordFault::Marker { found: *b"GIF8" }, "the record marker 42524543, found 47494638"),
            (RecordFault::Kind { found: 9 }, "a record kind from 1 to 4, found kind 9"),
            (
                RecordFault::Reserved,
                "zeros in the reserved bytes and the padding, found something else",
            ),
            (
                RecordFault::Length { found: 9, max: 8 },
                "a payload of at most 8 bytes, found length 9",
            ),
            (
                RecordFault::Checksum { expected: 1, found: 0xab },
                "checksum 00000001, found 000000ab in the header",
            ),
            (
                RecordFault::Watermark { found: LogPos::new(2, 64) },
                "a watermark below its group, found watermark seg 2 @ 64",
            ),
        ];
        for (number, (fault, text)) in faults.into_iter().enumerate() {
            assert_eq!(fault.to_string(), format!("expected {text}"));
            // An undisturbed log ends with one of the first two.
            assert_eq!(fault.is_clean_end(), number < 2, "{text}");
        }
    }

    #[test]
    fn an_error_says_what_kind_of_trouble_it_is() {
        let io = |source| IoError { op: "write", path: "/log/a.wal".into(), offset: None, source };
        let crash = || io(Error::other(SimulatedCrash));
        let errors = [
            (WalError::Io(io(ErrorKind::NotFound.into())), ""),
            (WalError::Io(crash()), "crash"),
            (WalError::DiskFull { source: crash() }, "retryable crash"),
            (WalError::DiskFull { source: io(ErrorKind::StorageFull.into()) }, "retryable"),
            (
                WalError::corrupt(Path::new("a.wal"), 64, "a record".into(), "zeros".into()),
                "corruption",
            ),
            (
                WalError::MissingSegment { dir: "/log".into(), missing: 1, needed_by: 2 },
                "corruption",
            ),
            (WalError::Poisoned { first: "a failed sync".into() }, ""),
        ];
        for (error, expected) in errors {
            let kinds = [
                (error.is_retryable(), "retryable"),
                (error.is_corruption(), "corruption"),
                (error.is_simulated_crash(), "crash"),
            ];
            let found: Vec<_> = kinds.into_iter().filter(|(is, _)| *is).map(|(_, k)| k).collect();
            assert_eq!(found.join(" "), expected, "{error}");
        }
    }
}
