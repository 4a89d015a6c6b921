//! The arguments and results of the state machine's reads.

use beachdb_base::{SequenceNumber, txn};
use beachdb_engine::{EngineError, ScanSlice};
use beachdb_proto::ScanEntry;
use bytes::Bytes;

/// A value and the operation that wrote it.
pub type Versioned = (SequenceNumber, Bytes);

/// The answer, or the job that will find it.
pub enum Lookup<T> {
    /// Found in memory.
    Ready(T),
    /// On the disk: a job for [`Lane::Read`](beachdb_env::Lane::Read), over a pinned version.
    Disk(DiskRead<T>),
}

impl<T: 'static> Lookup<T> {
    /// A job that reports the fault, for callers that handle only the faults of jobs.
    pub(crate) fn failing(fault: ReadFault) -> Self {
        Self::Disk(Box::new(|| Err(fault)))
    }

    /// The answer. Blocks on the disk, so the event loop must not call this.
    pub fn wait(self) -> Result<T, ReadFault> {
        match self {
            Self::Ready(found) => Ok(found),
            Self::Disk(read) => read(),
        }
    }

    /// Converts the answer, now or at the end of the job.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Lookup<U> {
        match self {
            Self::Ready(found) => Lookup::Ready(convert(found)),
            Self::Disk(read) => Lookup::Disk(Box::new(move || read().map(convert))),
        }
    }
}

/// A read that blocks on the disk.
pub type DiskRead<T> = Box<dyn FnOnce() -> Result<T, ReadFault> + Send>;

/// What to read of a range, at most.
#[derive(Clone, Copy, Debug)]
pub struct SliceRange<'a> {
    /// The first key; empty = the first of all.
    pub start: &'a [u8],
    /// The first key past the range; `None` = no end.
    pub end: Option<&'a [u8]>,
    /// Most entries.
    pub limit: usize,
    /// Stop after the entry that reaches this many key and value bytes.
    pub max_bytes: usize,
    /// Leave the values out.
    pub keys_only: bool,
    /// By descending key, from the end of the range.
    pub reverse: bool,
    /// As of this sequence number.
    pub at: SequenceNumber,
    /// Most entries that are examined without a job, if some of them may be on the disk.
    pub cached: usize,
}

/// A part of a range, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Slice {
    /// What was found; may be empty though there is more.
    pub entries: Vec<ScanEntry>,
    /// Where to continue: the next slice's start, or its end in reverse; `None` = the range is
    /// exhausted.
    pub resume: Option<Vec<u8>>,
    /// The cost of the read, in entries that were examined.
    pub looked: usize,
}

/// A part of a range, with the version of each key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VersionedSlice {
    /// As in [`Slice`].
    pub entries: Vec<txn::Entry>,
    /// As in [`Slice`].
    pub resume: Option<Vec<u8>>,
    /// Whether a transaction has written one of the entries, as far as the machine records that.
    pub has_txn_keys: bool,
}

impl Slice {
    /// Key and value bytes in it.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(|e| e.key.len() + e.value.len()).sum()
    }
}

/// Why a read has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the message describes the fields")]
pub enum ReadFault {
    /// The snapshot's versions may be gone.
    #[error("sequence number {at} is below the oldest readable one, {oldest}")]
    SnapshotTooOld { at: SequenceNumber, oldest: SequenceNumber },
    /// The disk failed or is damaged: which file, where, and how.
    #[error("{0}")]
    Failed(String),
}

impl From<EngineError> for ReadFault {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::SnapshotTooOld { seq, oldest_readable } => {
                Self::SnapshotTooOld { at: seq, oldest: oldest_readable }
            }
            other => Self::Failed(other.to_string()),
        }
    }
}

impl From<ScanSlice> for VersionedSlice {
    fn from(slice: ScanSlice) -> Self {
        let has_txn_keys = slice.entries.iter().any(|entry| entry.is_of_txn);
        let entries = slice.entries.into_iter().map(|entry| txn::Entry {
            key: Bytes::from(entry.key),
            value: entry.value,
            version: entry.version,
            created: entry.created,
            modified: entry.seq,
            lease: entry.lease,
        });
        Self { entries: entries.collect(), resume: slice.resume, has_txn_keys }
    }
}

impl From<ScanSlice> for Slice {
    fn from(slice: ScanSlice) -> Self {
        let entries = slice.entries.into_iter().map(|entry| ScanEntry {
            key: Bytes::from(entry.key),
            seq: entry.seq,
            value: entry.value,
        });
        Self { entries: entries.collect(), resume: slice.resume, looked: slice.looked }
    }
}
