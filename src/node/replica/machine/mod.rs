//! The state machine: the state to which the log is applied, and from which reads are served.
//! [`EngineMachine`](crate::EngineMachine) is the real one, and
//! the unit tests have its model in a `BTreeMap`.
//!
//! Each trait is one job of the machine. All calls run on the event loop and never block. Work that
//! needs the disk becomes a job.
//!
//! # Snapshots between replicas
//! ```text
//!  leader    file_snapshot ─▶ SnapshotSource: meta; pinned until it is dropped
//!              └─▶ read(offset, len), as jobs in Lane::Replica
//!  follower  begin_install(meta) ─▶ SnapshotSink
//!              └─▶ write(offset, data), as jobs in Lane::Maintenance, one after the other
//!              └─▶ install(sink) ─ jobs ─▶ MachineOutcome::Installed | InstallFailed
//! ```
//! A snapshot is the *durable* state of the machine. It ends at [`Progress::durable_applied`],
//! and never forces a flush. It is immutable, and stays readable while its source is held, even
//! across applies, flushes, and installs.
//!
//! An install replaces everything in one step: a crash at any moment leaves the old state or the
//! new one (pitfall 25). While an install is in flight, the owner applies nothing, and begins no
//! other install. `proto-spec/snapshot.md` has the layout.

use beachdb_base::batch::{BatchRef, Tombstones};
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::region::KeyRange;
use beachdb_base::usage::{KeyCounts, Space, UsageCursor, UsagePage};
use beachdb_base::{InternalOp, LogIndex, Membership, Nanos, SequenceNumber, Term, txn};
use beachdb_engine::checkpoint::{CheckpointWork, Origin, PinnedTables};
use beachdb_engine::{
    AheadKey, Applied, CountSlice, EngineStats, FrozenSize, Pressure, ReadExtent, Scrub,
    StallReason, VersionedValue, WriteRoom,
};
use beachdb_env::Completion;
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;

pub mod engine;
mod types;

pub use types::*;

/// Gets a key at a sequence number. Blocks on the disk.
pub(crate) type FrozenReader =
    Box<dyn Fn(&[u8], SequenceNumber) -> Result<Option<VersionedValue>, ReadFault> + Send>;

/// A whole state machine.
pub trait Machine:
    Any + Send + Capacity + Scanner + Prefetcher + Writer + Transfer + Files + Tunable + Inspect
{
}

/// How far the machine has applied the log, and which states it can read.
pub trait Progress {
    /// The last applied entry; (0, 0) before the first.
    fn applied(&self) -> (LogIndex, Term);
    /// The last entry that a restart would find applied without the log.
    fn durable_applied(&self) -> (LogIndex, Term);
    /// The log may be released up to here: [`Progress::durable_applied`], unless a power loss
    /// might take that back.
    fn releasable(&self) -> LogIndex;
    /// The last sequence number given out.
    fn last_seq(&self) -> SequenceNumber;
    /// Reads below this sequence number are refused: some of their versions may be gone.
    fn oldest_readable_seq(&self) -> SequenceNumber;
}

/// Whether the machine can take more changes.
pub trait Capacity {
    /// Whether more may be applied now.
    fn room(&self) -> WriteRoom;
    /// How much writers should be slowed down, because of pending flushes and compactions.
    fn pressure(&self) -> Pressure;
    /// Records for the statistics that writes were stalled for `ns` nanoseconds.
    fn note_stall(&self, reason: StallReason, ns: u64);
    /// Why writes should wait for disk space; `None` when they need not.
    fn read_only_reason(&self) -> Option<&str>;
    /// How much of [`MAX_RANGE_DELETES`](beachdb_base::limits::MAX_RANGE_DELETES) the live range
    /// deletes use.
    fn range_deletes(&self) -> usize;
    /// Whether [`Writer::apply_plan`] accepts range deletes. If not, a transaction can only
    /// delete a limited number of keys.
    fn shares_range_deletes(&self) -> bool;
}

/// Reads of single keys.
pub trait Reader: Progress {
    /// Reads a key as of `at` (`None` = now).
    fn get(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
    ) -> Result<Lookup<Option<Versioned>>, ReadFault>;
    /// Reads the newest version of a key, without its value.
    fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault>;
    /// The same as [`Reader::get`], with the version of the key. Without `with_value`, the
    /// value may be left out.
    fn get_versioned(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        with_value: bool,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
    /// The same, for callers that need only the first `most` bytes of the value: the rest may be
    /// left out.
    fn get_value_start(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        most: usize,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
    /// Like [`Reader::get_versioned`], for a value that a later change has replaced.
    fn get_superseded(
        &self,
        key: &[u8],
        at: SequenceNumber,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
    /// Lets the job of [`Scanner::changes`] read the previous value of each changed key.
    fn frozen_reader(&self) -> Option<FrozenReader>;
}

/// Reads of ranges and of changes.
pub trait Scanner: Reader {
    /// Reads a bounded slice of a range.
    fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault>;
    /// The same, with the version of each key.
    fn scan_versioned(&self, range: &SliceRange<'_>) -> Result<Lookup<VersionedSlice>, ReadFault>;
    /// Counts the keys of a bounded slice, which may exceed the limits of `range`.
    fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault>;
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
    /// About how many bytes a read would touch, if a machine can tell without the disk.
    fn estimate_read(&self, extent: ReadExtent<'_>, at: SequenceNumber) -> usize;
}

/// Lookups of the keys that entries need, before they are applied.
pub trait Prefetcher {
    /// Whether a lookup can need the disk.
    fn may_read_disk(&self) -> bool;
    /// The job that looks up keys which are needed soon; `None` if there is nothing to read. Its
    /// output goes to [`Prefetcher::keep_read_ahead`]. It reports no errors, because the later
    /// lookups do.
    fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<beachdb_engine::ReadAhead>;
    /// Takes the output of such a job.
    fn keep_read_ahead(&mut self, found: beachdb_engine::TableVersions);
}

/// Which old versions the machine keeps.
pub trait Retention: Progress {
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
    /// [`Background::maintain`].
    fn keep_history(&mut self, floor: Option<SequenceNumber>);
    /// Frees all versions of the keys outside `range`, which are deleted and never read again.
    /// After an open or an install the owner calls this again.
    fn keep_only(&mut self, range: &KeyRange);
    /// Starts to compact the sstables that have keys of `lost`.
    fn free(&mut self, lost: &KeyRange);
    /// The job that estimates the lowest floor at which the history has at most `budget_bytes`;
    /// `None` if it is known to be smaller.
    fn sample_history(&self, budget_bytes: u64) -> Option<DiskRead<SequenceNumber>>;
}

/// The changes of committed entries.
pub trait Writer: Retention + Background {
    /// Applies the next entry: `index` is one more than [`Progress::applied`]'s. The call never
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
    /// Like [`Writer::apply`], but the small ranges of the batch get these tombstones.
    fn apply_with_tombstones(
        &mut self,
        index: LogIndex,
        term: Term,
        user: BatchRef<'_>,
        tombstones: &Tombstones,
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
    /// Like [`Writer::apply_txn`], for all changes of a plan.
    fn apply_plan(
        &mut self,
        index: LogIndex,
        term: Term,
        plan: &txn::Plan,
        internal: &[InternalOp],
    ) -> Applied;
    /// Deletes ascending keys under the next sequence number, as a part of applying the last entry:
    /// nothing comes between the calls.
    fn continue_entry(&mut self, deleted: &[Bytes], internal: &[InternalOp]);
    /// Leaves out the sequence numbers up to `last`, as a part of applying the last entry: nothing
    /// comes between the two calls.
    fn skip_seqs(&mut self, last: SequenceNumber);
    /// From now on, only changes of keys take sequence numbers. A row carries the last one. After
    /// an open or an install, the owner calls this again.
    fn number_keys_only(&mut self);
    /// From now on, the version of a plain put is its sequence number. The owner repeats this call
    /// like the previous one.
    fn version_puts(&mut self);
}

/// Snapshots for other replicas, and from them.
pub trait Transfer {
    /// Pins the durable state, to be sent to another replica; `None` if there is none, or if its
    /// description would be too large for any replica (the machine logs it). `membership` is the
    /// one in force at [`Progress::durable_applied`], with the index of the entry that set it.
    fn file_snapshot(
        &mut self,
        membership: (LogIndex, Membership),
    ) -> Option<Box<dyn SnapshotSource>>;
    /// Bytes that such a snapshot has now.
    fn snapshot_bytes(&self) -> u64;
    /// The job that builds a snapshot up to the entry `through` without writing to the disk. `None`
    /// unless the machine was frozen at this entry, and has not flushed it.
    fn unflushed_snapshot(
        &self,
        through: LogIndex,
        membership: (LogIndex, Membership),
    ) -> Option<DiskRead<Box<dyn SnapshotSource>>>;
    /// Prepares to receive the snapshot that `meta` describes. Refuses it, with a reason for
    /// people, if it is not newer than the applied state (pitfall 24), or if its description is not
    /// valid.
    fn begin_install(&mut self, meta: &Arc<SnapshotMeta>) -> Result<Box<dyn SnapshotSink>, String>;
    /// Installs a snapshot whose stream is complete and whose last write is done. The whole
    /// snapshot is checked first, and a damaged one changes nothing. The result is
    /// [`MachineOutcome::Installed`] or [`MachineOutcome::InstallFailed`].
    fn install(&mut self, sink: Box<dyn SnapshotSink>);
}

/// An operator's work on the machine's files.
pub trait Files {
    /// The work that makes a checkpoint of what is durable, in `dir`; `None`: this machine has no
    /// files.
    fn checkpoint(&mut self, dir: PathBuf, origin: Origin) -> Option<CheckpointWork>;
    /// Pins the durable sstables, from which a split creates its child; `None`: this machine has no
    /// files.
    fn pin_tables(&self) -> Option<PinnedTables>;
    /// Starts a background compaction of the applied data in a range of keys. An empty end is past
    /// the last key. `false`: this machine has no files.
    fn compact(&mut self, start: &[u8], end: &[u8]) -> bool;
    /// The work that checks every block of what is durable, and of the log in this directory;
    /// `None`: this machine has no files.
    fn scrub(&mut self, log: PathBuf) -> Option<Scrub>;
    /// The numbers of the live sstables. Each has a file.
    fn tables(&self) -> Vec<u64>;
}

/// Flushes and compactions.
pub trait Background {
    /// Freezes what is applied, so that flushes from here on bring
    /// [`Progress::durable_applied`] at least to it.
    fn freeze(&mut self);
    /// Called every turn and every tick: starts a flush when the memtable is large or
    /// `log_is_large`, and retries what failed for lack of space.
    fn maintain(&mut self, now: Nanos, log_is_large: bool);
    /// Takes a completion.
    fn job_done(&mut self, done: Completion) -> Result<MachineOutcome, MachineError>;
    /// The next memtable that was frozen since the last call, oldest first; `None` if there is no
    /// other.
    fn take_frozen(&mut self) -> Option<FrozenSize>;
    /// The last compaction that was installed, once; `None` if it was already returned, or there
    /// are none.
    fn take_compacted(&mut self) -> Option<Compacted>;
}

/// The settings that change while the machine runs.
pub trait Tunable {
    /// Changes the memory for what is read from the disk, in the background.
    fn set_cache_bytes(&mut self, bytes: u64);
    /// Changes the size at which applied changes are flushed.
    fn set_memtable_bytes(&mut self, bytes: usize);
    /// Changes the number of files that may stay open for reads.
    fn set_max_open_tables(&mut self, most: usize);
    /// Chooses the format of new sstables. The owner calls it before [`Background::maintain`].
    fn write_dense_tables(&mut self, is_dense: bool);
    /// Compresses the dense sstables from now on.
    fn compress_dense_tables(&mut self);
    /// Chooses whether dense sstables separate their superseded versions.
    fn write_sections(&mut self, has_sections: bool);
    /// Reports after each measurement whether writes are refused for lack of disk space.
    fn set_short_of_space(&mut self, is_short: bool);
}

/// What the machine reports about itself.
pub trait Inspect {
    /// The present rows under the reserved prefix, by ascending key, without the attachments of
    /// leases. Blocks on the disk, so it is called only at open.
    fn internal_rows(&self) -> Result<Vec<(Vec<u8>, Bytes)>, ReadFault>;
    /// Bytes of memory that hold data.
    fn memory_bytes(&self) -> u64;
    /// For STATS: a JSON object.
    fn stats(&self) -> serde_json::Value;
    /// The engine's numbers, for metrics; `None` if this machine has no engine.
    fn engine_stats(&self) -> Option<EngineStats>;
    /// The estimated live data, history, and garbage.
    fn space(&self) -> Space;
    /// The estimated keys, and their changes since the start.
    fn key_counts(&self) -> KeyCounts;
    /// The job that measures the first keys of a range without reserved keys.
    fn usage(&self, from: UsageCursor, end: Option<Vec<u8>>) -> DiskRead<UsagePage>;
}
