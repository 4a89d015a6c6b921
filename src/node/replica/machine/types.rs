//! The arguments and results of the state machine's calls.

use beachdb_base::{LogIndex, Membership, SequenceNumber, Term, txn};
use beachdb_env::Completion;
use beachdb_proto::ScanEntry;
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::any::Any;
use std::io;
use std::sync::Arc;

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
    /// The answer. Blocks on the disk, so the event loop must not call this.
    pub(crate) fn wait(self) -> Result<T, ReadFault> {
        match self {
            Self::Ready(found) => Ok(found),
            Self::Disk(read) => read(),
        }
    }

    /// Converts the answer, now or at the end of the job.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Lookup<U> {
        match self {
            Self::Ready(found) => Lookup::Ready(convert(found)),
            Self::Disk(read) => Lookup::Disk(Box::new(move || read().map(convert))),
        }
    }
}

/// A read that blocks on the disk.
pub(crate) type DiskRead<T> = Box<dyn FnOnce() -> Result<T, ReadFault> + Send>;

/// The sequence number that wrote the value of a key, `None` if it has no value; or the read that
/// will find it.
pub enum SeqLookup {
    /// Found in memory.
    Ready(Option<SequenceNumber>),
    /// On the disk.
    Disk(Box<dyn SeqRead>),
}

/// A read of one key's version, for a job.
pub trait SeqRead: Send {
    /// Starts the read without waiting for the disk, so that the disk can serve several reads at
    /// the same time.
    fn prefetch(&self) {}
    /// Reads. Blocks on the disk.
    fn run(self: Box<Self>) -> Result<Option<SequenceNumber>, ReadFault>;
}

impl SeqRead for DiskRead<Option<Versioned>> {
    fn run(self: Box<Self>) -> Result<Option<SequenceNumber>, ReadFault> {
        Ok((*self)()?.map(|(seq, _)| seq))
    }
}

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
    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(|e| e.key.len() + e.value.len()).sum()
    }
}

/// A pinned snapshot, to be sent. Dropping it unpins.
pub trait SnapshotSource: Send {
    /// What it is.
    fn meta(&self) -> &Arc<SnapshotMeta>;
    /// The job that reads at most `len` bytes of the stream from `offset`, fewer only at its end.
    /// Jobs may run in any order, even after the source was dropped.
    fn read(&self, offset: u64, len: usize) -> SnapshotRead;
    /// The job that checks these bytes of the stream for damage, with everything that can only be
    /// checked together with them. A machine without files has nothing to check.
    fn check(&self, _offset: u64, _len: usize) -> SnapshotCheck {
        Box::new(|| Ok(()))
    }
}

/// A read of a snapshot's stream, for [`Lane::Replica`](beachdb_env::Lane::Replica): the bytes and
/// their CRC32C. An error concerns this read; it names the file and the offset.
pub(crate) type SnapshotRead = Box<dyn FnOnce() -> io::Result<(Bytes, u32)> + Send>;

/// See [`SnapshotSource::check`]. For [`Lane::Read`](beachdb_env::Lane::Read): no request waits for
/// it.
pub(crate) type SnapshotCheck = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Receives a snapshot's stream. The written bytes have no effect before the install.
/// Dropping the sink abandons the snapshot, and the machine then removes them.
pub trait SnapshotSink: Send {
    /// The description of the snapshot.
    fn meta(&self) -> &Arc<SnapshotMeta>;
    /// How much of the stream has been given to [`SnapshotSink::write`].
    fn written(&self) -> u64;
    /// The job that writes the next piece of the stream. `offset` must be
    /// [`SnapshotSink::written`], and `data` must end within the stream; otherwise the job fails.
    /// The owner submits it to [`Lane::Maintenance`](beachdb_env::Lane::Maintenance) at once. After
    /// a failure, the sink cannot be used.
    fn write(&mut self, offset: u64, data: Bytes) -> SinkJob;
    /// For the machine that made it.
    fn into_any(self: Box<Self>) -> Box<dyn Any>;
}

/// See [`SnapshotSink::write`].
pub(crate) type SinkJob = Box<dyn FnOnce() -> Result<(), SinkFault> + Send>;

/// A piece of a snapshot could not be written.
#[derive(Debug, thiserror::Error)]
pub enum SinkFault {
    /// There is no space, a write failed, or the data does not match the description. The transfer
    /// cannot continue, and the machine is unchanged. The text is for people.
    #[error("{0}")]
    Refused(String),
    /// A sync failed (pitfall 19): stop the process.
    #[error(transparent)]
    Fatal(#[from] MachineError),
}

/// A compaction that was installed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compacted {
    /// The level that it wrote to.
    pub level: u64,
    /// Bytes of the sstables that it read.
    pub bytes: u64,
    /// Nanoseconds, without the manifest.
    pub ns: u64,
}

/// Why a read has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadFault {
    /// The snapshot's versions may be gone.
    #[error("sequence number {at} is below the oldest readable one, {oldest}")]
    SnapshotTooOld {
        /// What was asked for.
        at: SequenceNumber,
        /// What can be read.
        oldest: SequenceNumber,
    },
    /// The disk failed or is damaged: which file, where, and how.
    #[error("{0}")]
    Failed(String),
}

/// What a completion meant to the state machine.
pub enum MachineOutcome {
    /// It belongs to another component.
    NotMine(Completion),
    /// Housekeeping.
    Nothing,
    /// Everything up to this entry is durable without the log.
    Flushed {
        /// The entry.
        index: LogIndex,
        /// The new sstable's number and bytes, if there is one.
        table: Option<(u64, u64)>,
        /// Nanoseconds from the start of the flush.
        ns: u64,
    },
    /// A snapshot is durably installed: the machine holds its state, and nothing of the earlier
    /// one.
    Installed {
        /// The last entry in it.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The membership in force there, as its description said.
        membership: (LogIndex, Membership),
        /// The rows under the reserved prefix, by ascending key. The outcomes of a session may be
        /// condensed into one row.
        rows: Vec<(Vec<u8>, Bytes)>,
    },
    /// A snapshot was not installed, and everything is as it was before.
    InstallFailed {
        /// Why, for people: which file, where, and how.
        reason: String,
    },
}

/// The state machine cannot continue, so the process must stop. The cause is corruption, or a
/// failed sync of an sstable or the manifest.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct MachineError(#[from] pub Box<dyn std::error::Error + Send + Sync>);
