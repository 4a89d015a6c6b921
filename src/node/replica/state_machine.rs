//! [`StateMachine`]: the state to which the log is applied, and from which reads are served.
//! [`EngineMachine`](crate::EngineMachine) is the real one, and
//! [`MapMachine`](crate::testing::MapMachine) is its model in a `BTreeMap`.
//!
//! # Snapshots between replicas
//! ```text
//!  leader    file_snapshot ─▶ SnapshotSource: meta; pinned until it is dropped
//!              └─▶ read(offset, len), as jobs in Lane::Replica
//!  follower  begin_install(meta) ─▶ SnapshotSink
//!              └─▶ write(offset, data), as jobs in Lane::Maintenance, one after the other
//!              └─▶ install(sink) ─ jobs ─▶ MachineOutcome::Installed | InstallFailed
//! ```
//! A snapshot is the *durable* state of the machine. It ends at [`StateMachine::durable_applied`],
//! and never forces a flush. It is immutable, and stays readable while its source is held, even
//! across applies, flushes, and installs.
//!
//! An install replaces everything in one step: a crash at any moment leaves the old state or the
//! new one (pitfall 25). While an install is in flight, the owner applies nothing, and begins no
//! other install. `proto-spec/snapshot.md` has the layout.

use beachdb_base::batch::BatchRef;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::txn;
use beachdb_base::{InternalOp, LogIndex, Membership, Nanos, SequenceNumber, Term};
use beachdb_engine::checkpoint::{CheckpointWork, Origin, PinnedTables};
use beachdb_engine::{
    AheadKey, Applied, CountSlice, EngineStats, FrozenSize, Pressure, ReadExtent, Scrub,
    StallReason, VersionedValue, WriteRoom,
};
use beachdb_env::{Completion, Job, JobOutput};
use beachdb_proto::ScanEntry;
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::any::Any;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The state to which entries are applied, with its reads and flushes. All calls run on the event
/// loop and never block. Work that needs the disk becomes a job.
pub trait StateMachine {
    /// The last applied entry; (0, 0) before the first.
    fn applied(&self) -> (LogIndex, Term);
    /// The last entry that a restart would find applied without the log.
    fn durable_applied(&self) -> (LogIndex, Term);
    /// The log may be released up to here: [`StateMachine::durable_applied`], unless a power loss
    /// might take that back.
    fn releasable(&self) -> LogIndex {
        self.durable_applied().0
    }
    /// The last sequence number given out.
    fn last_seq(&self) -> SequenceNumber;
    /// Reads below this sequence number are refused: some of their versions may be gone.
    fn oldest_readable_seq(&self) -> SequenceNumber;

    /// Applies the next entry: `index` is one more than [`StateMachine::applied`]'s. The call never
    /// refuses, and never reads a clock. Every operation gets the next sequence number: first those
    /// of `user`, then the changes of rows under the reserved prefix. A duplicate or refused write
    /// has no `user`, and changes only the rows, if any. The result describes only `user`.
    fn apply(
        &mut self,
        index: LogIndex,
        term: Term,
        user: Option<BatchRef<'_>>,
        internal: &[InternalOp],
    ) -> Applied;
    /// Applies the next entry, which contains a transaction. Its changes and those of the rows get
    /// one sequence number, if there are any. The result describes only `changes`.
    fn apply_txn(
        &mut self,
        index: LogIndex,
        term: Term,
        changes: &[(Vec<u8>, txn::Change)],
        internal: &[InternalOp],
    ) -> Applied;
    /// Whether [`StateMachine::apply_plan`] accepts range deletes. If not, a transaction can only
    /// delete a limited number of keys.
    fn shares_range_deletes(&self) -> bool {
        false
    }
    /// Like [`StateMachine::apply_txn`], for all changes of a plan.
    fn apply_plan(
        &mut self,
        index: LogIndex,
        term: Term,
        plan: &txn::Plan,
        internal: &[InternalOp],
    ) -> Applied {
        assert!(
            plan.ranges.is_empty(),
            "entry {index} has range deletes for a machine without them"
        );
        self.apply_txn(index, term, &plan.changes, internal)
    }
    /// Makes further changes under the next sequence number, as a part of applying the last entry:
    /// nothing comes between the calls.
    fn continue_entry(
        &mut self,
        changes: &[(Vec<u8>, txn::Change)],
        internal: &[InternalOp],
    ) -> Applied;
    /// Leaves out the sequence numbers up to `last`, as a part of applying the last entry: nothing
    /// comes between the two calls.
    fn skip_seqs(&mut self, last: SequenceNumber);
    /// From now on, only changes of keys take sequence numbers. A row carries the last one. After
    /// an open or an install, the owner calls this again.
    fn number_keys_only(&mut self) {}
    /// The present rows under the reserved prefix, by ascending key, without the attachments of
    /// leases. Blocks on the disk, so it is called only at open.
    fn internal_rows(&self) -> Result<Vec<(Vec<u8>, Bytes)>, ReadFault>;

    /// How much of [`MAX_RANGE_DELETES`](beachdb_base::limits::MAX_RANGE_DELETES) the live range
    /// deletes use.
    fn range_deletes(&self) -> usize;

    /// Reads a key as of `at` (`None` = now).
    fn get(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
    ) -> Result<Lookup<Option<Versioned>>, ReadFault>;
    /// Reads the newest version of a key, without its value.
    fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault> {
        Ok(match self.get(key, None)? {
            Lookup::Ready(found) => SeqLookup::Ready(found.map(|(seq, _)| seq)),
            Lookup::Disk(read) => SeqLookup::Disk(Box::new(read)),
        })
    }
    /// Whether a lookup can need the disk.
    fn may_read_disk(&self) -> bool {
        true
    }
    /// The job that looks up keys which are needed soon; `None` if there is nothing to read. Its
    /// output goes to [`StateMachine::keep_read_ahead`]. It reports no errors, because the later
    /// lookups do.
    fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<Job> {
        let on_disk = keys.iter().filter_map(|ahead| match self.get_seq(&ahead.key) {
            Ok(SeqLookup::Disk(read)) => Some(read),
            _ => None,
        });
        let reads: Vec<_> = on_disk.collect();
        let is_needed = !reads.is_empty();
        let job: Job = Box::new(|| {
            reads.into_iter().for_each(|read| drop(read.run()));
            Box::new(())
        });
        is_needed.then_some(job)
    }
    /// Takes the output of such a job.
    fn keep_read_ahead(&mut self, _found: JobOutput) {}
    /// The same as [`StateMachine::get`], with the version of the key. Without `with_value`, the
    /// value may be left out.
    fn get_versioned(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        with_value: bool,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        self.get_value_start(key, at, if with_value { usize::MAX } else { 0 })
    }
    /// The same, for callers that need only the first `most` bytes of the value: the rest may be
    /// left out.
    fn get_value_start(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        most: usize,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
    /// Like [`StateMachine::get_versioned`], for a value that a later change has replaced.
    fn get_superseded(
        &self,
        key: &[u8],
        at: SequenceNumber,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        self.get_versioned(key, Some(at), true)
    }

    /// About how many bytes a read would touch, if a machine can tell without the disk.
    fn estimate_read(&self, _extent: ReadExtent<'_>, _at: SequenceNumber) -> usize {
        ReadExtent::ENTRY_BYTES
    }
    /// Reads a bounded slice of a range.
    fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault>;
    /// The same, with the version of each key.
    fn scan_versioned(&self, range: &SliceRange<'_>) -> Result<Lookup<VersionedSlice>, ReadFault>;
    /// Counts the keys of a bounded slice, which may exceed the limits of `range`.
    fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault> {
        let count = |slice: Slice| CountSlice { keys: slice.entries.len(), resume: slice.resume };
        Ok(self.scan(range)?.map(count))
    }

    /// Holds the present state readable under the returned sequence number until it is released as
    /// often as it was taken.
    fn snapshot(&mut self) -> SequenceNumber;
    /// Holds the state at `seq`, which may be older than the present one. `false`: a part of it may
    /// be gone.
    fn snapshot_at(&mut self, seq: SequenceNumber) -> bool;
    /// Ends one hold.
    fn release_snapshot(&mut self, seq: SequenceNumber);

    /// Keeps every version from `floor` on, and for each key the newest one before it. `None`, as
    /// at open: only what is held.
    ///
    /// The first floor is above every sequence number that was given out before this call. So it is
    /// at least the number of the entry that introduces it. Later floors are never lower. After an
    /// open or an install the owner sets the floor again before it calls
    /// [`StateMachine::maintain`].
    fn keep_history(&mut self, floor: Option<SequenceNumber>);
    /// The job that estimates the lowest floor at which the history has at most `budget_bytes`;
    /// `None` if it is known to be smaller.
    fn sample_history(&self, _budget_bytes: u64) -> Option<DiskRead<SequenceNumber>> {
        None
    }
    /// Reads every change of a range from a sequence number on. The answer never splits a sequence
    /// number. It may end before [`ChangesOf::through`], and the next question then begins after
    /// [`Changes::through`].
    ///
    /// The job may read whole sstables. The owner runs one such job at a time, so that other reads
    /// keep a thread.
    ///
    /// Fails with [`ReadFault::SnapshotTooOld`] if this machine does not have all changes from
    /// `of.from` on. It has those from `oldest` on. After a restart or an install, `oldest` can be
    /// above the floor until the entry with a later floor is applied.
    fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault>;

    /// Pins the durable state, to be sent to another replica; `None` if there is none, or if its
    /// description would be too large for any replica (the machine logs it). `membership` is the
    /// one in force at [`StateMachine::durable_applied`], with the index of the entry that set it.
    fn file_snapshot(
        &mut self,
        membership: (LogIndex, Membership),
    ) -> Option<Box<dyn SnapshotSource>>;
    /// Bytes that such a snapshot has now.
    fn snapshot_bytes(&self) -> u64 {
        0
    }
    /// Prepares to receive the snapshot that `meta` describes. Refuses it, with a reason for
    /// people, if it is not newer than the applied state (pitfall 24), or if its description is not
    /// valid.
    fn begin_install(&mut self, meta: &Arc<SnapshotMeta>) -> Result<Box<dyn SnapshotSink>, String>;
    /// Installs a snapshot whose stream is complete and whose last write is done. The whole
    /// snapshot is checked first, and a damaged one changes nothing. The result is
    /// [`MachineOutcome::Installed`] or [`MachineOutcome::InstallFailed`].
    fn install(&mut self, sink: Box<dyn SnapshotSink>);

    /// Freezes what is applied, so that flushes from here on bring
    /// [`StateMachine::durable_applied`] at least to it.
    fn freeze(&mut self);
    /// The work that makes a checkpoint of what is durable, in `dir`; `None`: this machine has no
    /// files.
    fn checkpoint(&mut self, dir: PathBuf, origin: Origin) -> Option<CheckpointWork>;
    /// Pins the durable sstables, from which a split creates its child; `None`: this machine has no
    /// files.
    fn pin_tables(&self) -> Option<PinnedTables> {
        None
    }
    /// Starts a background compaction of the applied data in a range of keys. An empty end is past
    /// the last key. `false`: this machine has no files.
    fn compact(&mut self, start: &[u8], end: &[u8]) -> bool;
    /// The work that checks every block of what is durable, and of the log in this directory;
    /// `None`: this machine has no files.
    fn scrub(&mut self, log: PathBuf) -> Option<Scrub>;

    /// The numbers of the live sstables. Each has a file.
    fn tables(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Changes the memory for what is read from the disk, in the background.
    fn set_cache_bytes(&mut self, bytes: u64);
    /// Changes the size at which applied changes are flushed.
    fn set_memtable_bytes(&mut self, _bytes: usize) {}
    /// Changes the number of files that may stay open for reads.
    fn set_max_open_tables(&mut self, _most: usize) {}

    /// Chooses the format of new sstables. The owner calls it before [`StateMachine::maintain`].
    fn write_dense_tables(&mut self, _is_dense: bool) {}

    /// Reports after each measurement whether writes are refused for lack of disk space.
    fn set_short_of_space(&mut self, _is_short: bool) {}
    /// Whether more may be applied now.
    fn room(&self) -> WriteRoom;
    /// How much writers should be slowed down, because of pending flushes and compactions.
    fn pressure(&self) -> Pressure;
    /// Records for the statistics that writes were stalled for `ns` nanoseconds.
    fn note_stall(&self, reason: StallReason, ns: u64);
    /// Why writes should wait for disk space; `None` when they need not.
    fn read_only_reason(&self) -> Option<&str>;
    /// Called every turn and every tick: starts a flush when the memtable is large or
    /// `log_is_large`, and retries what failed for lack of space.
    fn maintain(&mut self, now: Nanos, log_is_large: bool);
    /// The next memtable that was frozen since the last call, oldest first; `None` if there is no
    /// other.
    fn take_frozen(&mut self) -> Option<FrozenSize>;
    /// The last compaction that was installed, once; `None` if it was already returned, or there
    /// are none.
    fn take_compacted(&mut self) -> Option<Compacted> {
        None
    }
    /// Takes a completion.
    fn job_done(&mut self, done: Completion) -> Result<MachineOutcome, MachineError>;
    /// Bytes of memory that hold data.
    fn memory_bytes(&self) -> u64;
    /// For STATS: a JSON object.
    fn stats(&self) -> serde_json::Value;
    /// The engine's numbers, for metrics; `None` if this machine has no engine.
    fn engine_stats(&self) -> Option<EngineStats> {
        None
    }
}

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
    /// Converts the answer, now or at the end of the job.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Lookup<U> {
        match self {
            Self::Ready(found) => Lookup::Ready(convert(found)),
            Self::Disk(read) => Lookup::Disk(Box::new(move || read().map(convert))),
        }
    }
}

/// A read that blocks on the disk.
pub type DiskRead<T> = Box<dyn FnOnce() -> Result<T, ReadFault> + Send>;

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
pub type SnapshotRead = Box<dyn FnOnce() -> io::Result<(Bytes, u32)> + Send>;

/// See [`SnapshotSource::check`]. For [`Lane::Read`](beachdb_env::Lane::Read): no request waits for
/// it.
pub type SnapshotCheck = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Receives a snapshot's stream. The written bytes have no effect before [`StateMachine::install`].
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
pub type SinkJob = Box<dyn FnOnce() -> Result<(), SinkFault> + Send>;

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
        /// The rows under the reserved prefix, by ascending key.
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
