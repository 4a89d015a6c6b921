//! L3: the LSM engine. Batches go into a memtable; full memtables become sstables; reads merge
//! both.
//!
//! ```text
//!  apply ─▶ active memtable ─freeze─▶ frozen memtables ─flush─▶ level 0 ─compaction─▶ levels 1-6
//!                  │                         │                     │                      │
//!  get, scan ◀─────┴────── newest first ─────┴─────────────────────┴──────────────────────┘
//! ```
//!
//! | file | what |
//! |---|---|
//! | `changes` | every change of a range since a sequence number |
//! | `conditions` | what the conditions of a batch are judged by, when it may block |
//! | [`memtable`] | every version since the last freeze, sorted, in memory |
//! | [`edit`] | version edits and the state they add up to: bytes ↔ types |
//! | [`manifest`] | edits on the disk, `CURRENT` |
//! | `state` | what edits add up to |
//! | [`version`] | the set of live sstables, by levels |
//! | `flush` | how a frozen memtable becomes an installed sstable |
//! | [`compaction`] | merging sstables into deeper levels, and the pressure on writers |
//! | `gc` | which versions may go: the one rule of flush and compaction |
//! | `history` | which versions stay readable although newer ones exist |
//! | `superseded` | how large the history is |
//! | `level_iter` | the sstables of a level as one source |
//! | `lookups` | counts how gets went |
//! | `merge`, `run`, `visible` | what a reader sees of all sources, forwards and backwards |
//! | `options` | how it is laid out |
//! | `read_ahead` | versions that a job finds before a transaction needs them |
//! | `estimate` | how large a read would be |
//! | `reads` | gets, scans, and pins |
//! | `scan`, `walk` | that in bounded slices, and key by key |
//! | [`range_delete`] | range deletes: what they hide, and when they are forgotten |
//! | `recovery` | opening a directory |
//! | [`snapshot`] | sending the sstables to another replica, installing those of another |
//! | `scrub` | checks every block, while it is in use |
//! | [`checkpoint`] | a copy of what is flushed, by hard links |
//! | [`db`] | [`Db`]: the engine as a library, with its own log |
//!
//! [`Engine`] is single-threaded and deterministic. It blocks only in [`Engine::open`] and reads no
//! clock. Its disk work is done by jobs, and the owner passes their completions to
//! [`Engine::job_done`]. It has no log: the owner replays one from [`Engine::flushed_applied`] on,
//! and releases it up to [`Engine::releasable`]. The daemon replays the Raft log; [`Db`] has its
//! own log.
//!
//! Invariants:
//! - `flushed_applied <= applied`, and `oldest_readable_seq <= last_seq`; none of them ever
//!   decreases.
//! - Sequence numbers are assigned at apply, one per operation or transaction, in log order, and
//!   depend on nothing else.
//! - Only rows under the reserved prefix can have several versions with one sequence number
//!   ([`Engine::number_keys_only`]). Each of them is in a different memtable or sstable.
//! - All data in sstables is older than all data in frozen memtables, which is older than all data
//!   in the active memtable. Sstables are ordered as [`version`] describes. So the first version
//!   found is the newest.
//! - A read at a sequence number returns exactly the versions at or before it, or `SnapshotTooOld`.
//! - `apply` never refuses an entry; [`Engine::write_room`] tells the owner when to stop accepting
//!   writes.

mod bulk;
mod changes;
pub mod checkpoint;
pub mod compaction;
mod conditions;
pub mod db;
pub mod edit;
pub mod error;
mod estimate;
mod flush;
mod gc;
mod history;
mod level_iter;
mod lookups;
pub mod manifest;
pub mod memtable;
mod merge;
mod options;
pub mod range_delete;
mod read_ahead;
mod reads;
mod recovery;
mod run;
mod scan;
mod scrub;
pub mod snapshot;
mod state;
mod stats;
mod superseded;
#[cfg(test)]
mod tests;
pub mod version;
mod visible;
mod walk;

/// Ids, batches, and conditions, which calls of this crate take.
pub use beachdb_base as base;
pub use bulk::BulkLoad;
pub use changes::{ChangesJob, ChangesRead};
pub use compaction::{
    CompactionOptions, MAX_WRITE_STALL_NS, Pressure, RunningCompaction, StallReason,
};
pub use db::{
    Db, DbCursor, DbError, DbIter, DbOptions, DbStats, Effect, ReadOnlyDb, ReadOnlyIter, Snapshot,
    WriteOptions,
};
pub use error::EngineError;
pub use estimate::ReadExtent;
pub use lookups::LookupStats;
pub use options::EngineOptions;
pub use read_ahead::{AheadKey, ReadAhead, TableVersions};
pub use reads::{Get, GetJob, GetVersioned, VersionedValue};
pub use scan::{Count, CountJob, CountSlice, Scan, ScanEntry, ScanJob, ScanOptions, ScanSlice};
pub use scrub::{Scrub, ScrubReport};
pub use snapshot::{FileSnapshot, InstallFault, SnapshotFiles};
pub use stats::{EngineStats, FrozenSize, LevelStats, StallStats, Work};
pub use superseded::HistorySample;

use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::internal_key::ValueKind;
use beachdb_base::limits::MAX_FROZEN_MEMTABLES;
use beachdb_base::txn::{Change as TxnChange, DeletedRange};
use beachdb_base::{InternalOp, KeyVersion, LogIndex, Nanos, SequenceNumber, Term};
use beachdb_env::{Completion, Env, JobId, JobOutput, Lane};
use beachdb_sstable::TableCache;
use beachdb_wal::WalError;
use bytes::Bytes;
use compaction::Compaction;
use edit::{State, VersionEdit};
use flush::{Built, Flush, Frozen, InstallJob, Installed};
use lookups::Lookups;
use manifest::{Change, Manifest};
use memtable::Memtable;
use range_delete::RangeDeletes;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use version::Version;

/// How long a flush waits for a retry after the disk was full.
const RETRY_NS: u64 = 1_000_000_000;

/// The sequence numbers that were assigned to a batch. An empty batch has `last_seq` =
/// `first_seq` - 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The sequence number of the first operation.
    pub first_seq: SequenceNumber,
    /// The sequence number of the last operation.
    pub last_seq: SequenceNumber,
}

/// Whether the engine can accept more writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteRoom {
    /// Yes.
    Ok,
    /// No: [`MAX_FROZEN_MEMTABLES`] memtables wait for their flush and the active one is full, or
    /// compaction is far behind ([`Engine::pressure`]). Apply would still work, but memory use or
    /// the cost of reads would grow.
    Stalled,
}

/// The result of a completed job.
pub enum JobOutcome {
    /// The job does not belong to the engine. The completion is returned unchanged.
    NotMine(Completion),
    /// The owner has nothing to do.
    Nothing,
    /// A flush is durable: the log up to this entry is no longer needed.
    Flushed {
        /// Its index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The new sstable and its bytes; `None` when there was nothing but no-ops to flush.
        table: Option<(u64, u64)>,
    },
    /// A snapshot was installed durably and replaced all data of the engine.
    SnapshotInstalled {
        /// The last entry in it.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The rows under the reserved prefix, by ascending key.
        rows: InternalRows,
    },
    /// A snapshot was not installed; the engine did not change.
    SnapshotFailed {
        /// The reason, as text.
        reason: String,
    },
}

/// Rows under [`RESERVED_KEY_PREFIX`](beachdb_base::batch::RESERVED_KEY_PREFIX): keys, prefix
/// included, and values.
pub type InternalRows = Vec<(Vec<u8>, Bytes)>;

/// What the engine's jobs return.
enum EngineOutput {
    Built(Result<Built, EngineError>),
    Installed(Box<Installed>),
    Compacted(Result<compaction::Compacted, compaction::Fault>),
    Surveyed(Result<compaction::Survey, compaction::Fault>),
    Snapshot(snapshot::Step),
    /// Unused memory or files were released.
    Dropped,
}

impl EngineOutput {
    /// The failure after which nothing may be installed, if it is one.
    fn final_error(&self) -> Option<&EngineError> {
        match self {
            Self::Built(Err(e)) | Self::Compacted(Err(compaction::Fault::Output(e))) => {
                Some(e).filter(|e| !e.may_build_again())
            }
            Self::Installed(done) => done.result.as_ref().err().filter(|e| !e.is_disk_full()),
            Self::Snapshot(step) => step.final_error(),
            Self::Built(Ok(_)) | Self::Compacted(_) | Self::Surveyed(_) | Self::Dropped => None,
        }
    }
}

/// The first final failure of any job. Every job checks it before it writes the manifest, because
/// the owner may not have processed the failure yet.
#[derive(Clone, Default)]
struct FirstFailure(Arc<OnceLock<String>>);

impl FirstFailure {
    fn note(&self, output: &EngineOutput) {
        if let Some(error) = output.final_error() {
            self.0.get_or_init(|| error.to_string());
        }
    }

    fn check(&self) -> Result<(), EngineError> {
        match self.0.get() {
            Some(first) => Err(WalError::Poisoned { first: first.clone() }.into()),
            None => Ok(()),
        }
    }
}

/// An LSM tree: its memtables, its live sstables, and the progress of its background work.
pub struct Engine {
    env: Env,
    options: EngineOptions,
    /// The memtable that receives the applied entries.
    active: Memtable,
    /// The memtables that wait for their flush, oldest first. Each contains whole entries.
    frozen: VecDeque<Frozen>,
    /// The live sstables. They are exactly those of `durable`.
    version: Arc<Version>,
    sstables: Arc<TableCache>,
    /// The last applied entry. It is never before `durable.applied`.
    applied: (LogIndex, Term),
    /// The last assigned sequence number. It is never below `durable.last_seq`.
    last_seq: SequenceNumber,
    /// Whether internal operations and rows take sequence numbers.
    numbers_rows: bool,
    /// The state in the manifest. It changes only after an edit is synced.
    durable: Arc<State>,
    /// The lowest unused file number. It is never below `durable.next_file`.
    next_file: u64,
    /// The pinned snapshots: for each sequence number, the count of its pins, which is at least 1.
    snapshots: BTreeMap<SequenceNumber, usize>,
    /// A flush or a compaction of this process may have dropped versions that are hidden at this
    /// sequence number, or lower ones.
    dropped_at: SequenceNumber,
    /// The history floor: every version from here on is kept. `None`: no history.
    history: Option<SequenceNumber>,
    /// The horizon before the floor last rose, until the next tick has seen it.
    released_after: Option<SequenceNumber>,
    writes_dense: bool,
    /// The last edit kept all range deletes above this number, because there was a history. `None`:
    /// it kept none for that reason.
    range_deletes_kept_above: Option<SequenceNumber>,
    /// `None` while a job writes it, so only one edit is written at a time.
    manifest: Option<Manifest>,
    /// Whether a manifest that this process created is durable. The end of the previous manifest
    /// may exist only in the page cache.
    has_manifest: bool,
    /// Unreferenced files that an open on a full disk did not remove, because a power loss could
    /// make them necessary again.
    orphans: Vec<PathBuf>,
    flush: Flush,
    compaction: Compaction,
    /// The snapshot that is being installed. Meanwhile no entry is applied, and no flush or
    /// compaction starts.
    incoming: Option<snapshot::Incoming>,
    holds: snapshot::SnapshotRetention,
    /// The reason to refuse writes, such as a full disk.
    read_only: Option<String>,
    counters: stats::Counters,
    lookups: Arc<Lookups>,
    read_ahead: read_ahead::KeptVersions,
    /// The live range deletes of the memtables and the manifest.
    range_deletes: Arc<RangeDeletes>,
    last_frozen: FrozenSize,
    first_failure: FirstFailure,
}

impl Engine {
    /// The last entry applied.
    #[must_use]
    pub const fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// The last entry whose effects are in sstables. The owner replays the log from the next entry
    /// on.
    #[must_use]
    pub fn flushed_applied(&self) -> (LogIndex, Term) {
        self.durable.applied
    }

    /// The owner may release the log up to this entry. It is [`Engine::flushed_applied`], or 0
    /// after an open on a full disk, while a power loss could still revert the manifest.
    #[must_use]
    pub fn releasable(&self) -> LogIndex {
        if self.has_manifest { self.durable.applied.0 } else { LogIndex::ZERO }
    }

    /// The last sequence number assigned.
    #[must_use]
    pub const fn last_seq(&self) -> SequenceNumber {
        self.last_seq
    }

    /// The oldest sequence number that can be read.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.durable.oldest_readable
    }

    /// Applies log entry `index`. This changes only memory, never refuses an entry, and does not
    /// check conditions; the owner has checked them. The user's batch is applied first. `None`
    /// means that the entry changes no user data: it is a duplicate write, or a condition failed.
    /// The changed rows under the reserved prefix follow. Each operation gets the next sequence
    /// number, but see [`Engine::number_keys_only`]. Returns the sequence numbers of the batch.
    /// Entries must come in log order; an entry that was applied before is an error of the owner
    /// and stops the process.
    pub fn apply(
        &mut self,
        index: LogIndex,
        term: Term,
        user: Option<BatchRef<'_>>,
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_entry(index);
        let first_seq = self.last_seq.next();
        for op in user.iter().flat_map(BatchRef::ops) {
            self.last_seq = self.last_seq.next();
            match op {
                _ if beachdb_base::planted!(TornBatch)
                    && self.last_seq > first_seq
                    && self.active_is_full() => {}
                Op::Put { key, value } => {
                    self.counters.user_bytes += (key.len() + value.len()) as u64;
                    self.active.insert(key, self.last_seq, ValueKind::Put, value);
                }
                Op::Delete { key } => {
                    self.counters.user_bytes += key.len() as u64;
                    self.active.insert(key, self.last_seq, ValueKind::Delete, &[]);
                }
                Op::DeleteRange { start, end } => self.delete_range(start, end),
                Op::Txn(_) => panic!("the owner applies the changes of a transaction"),
                // The changes of these operations are in `internal`.
                Op::NoOp
                | Op::Register
                | Op::Membership(_)
                | Op::Access(_)
                | Op::Floor(_)
                | Op::Lease(_)
                | Op::Keys(_) => self.last_seq.0 -= u64::from(!self.numbers_rows),
            }
        }
        let applied = Applied { first_seq, last_seq: self.last_seq };
        for op in internal {
            self.last_seq.0 += u64::from(self.numbers_rows);
            self.set_row(op);
        }
        self.applied = (index, term);
        self.last_seq.0 += u64::from(beachdb_base::planted!(SequenceGap) && self.active_is_full());
        applied
    }

    /// Applies log entry `index`, which contains a transaction: like [`Engine::apply`], but all
    /// changes have the same sequence number, those of rows included. An entry without changes and
    /// rows gets none. The returned numbers are those of `changes`.
    pub fn apply_txn(
        &mut self,
        index: LogIndex,
        term: Term,
        changes: &[(Vec<u8>, TxnChange)],
        internal: &[InternalOp],
    ) -> Applied {
        self.apply_txn_with_ranges(index, term, changes, &[], internal)
    }

    /// Like [`Engine::apply_txn`], with range deletes under the same sequence number.
    pub fn apply_txn_with_ranges(
        &mut self,
        index: LogIndex,
        term: Term,
        changes: &[(Vec<u8>, TxnChange)],
        ranges: &[DeletedRange],
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_entry(index);
        self.applied = (index, term);
        self.change_together(changes, ranges, internal)
    }

    /// Makes further changes under the next sequence number, as [`Engine::apply_txn`] does. This is
    /// a part of applying the last entry, and must follow it directly, so that a flush contains all
    /// of the entry or nothing of it.
    pub fn continue_entry(
        &mut self,
        changes: &[(Vec<u8>, TxnChange)],
        internal: &[InternalOp],
    ) -> Applied {
        self.change_together(changes, &[], internal)
    }

    /// Makes all changes under one sequence number.
    fn change_together(
        &mut self,
        changes: &[(Vec<u8>, TxnChange)],
        ranges: &[DeletedRange],
        internal: &[InternalOp],
    ) -> Applied {
        let before = self.last_seq;
        let seq = before.next();
        let changes_keys = !changes.is_empty() || !ranges.is_empty();
        let numbers_rows = self.numbers_rows || beachdb_base::planted!(RowTakesRevision);
        if changes_keys || numbers_rows && !internal.is_empty() {
            self.last_seq = seq;
        }
        let mut stored = Vec::new();
        for ((key, change), position) in changes.iter().zip(changes::positions(changes, ranges)) {
            self.counters.user_bytes += key.len() as u64;
            stored.clear();
            match change {
                TxnChange::Put { value, before, lease } => {
                    self.counters.user_bytes += value.len() as u64;
                    KeyVersion::next(*before, seq, *lease).encode(position, &mut stored);
                    self.active.insert_parts(key, seq, ValueKind::Versioned, &stored, value);
                }
                TxnChange::Delete => {
                    beachdb_base::key_version::encode_position(position, &mut stored);
                    self.active.insert(key, seq, ValueKind::Delete, &stored);
                }
            }
        }
        for range in ranges {
            self.counters.user_bytes += range.start.len() as u64;
            self.delete_range(&range.start, &range.end);
        }
        internal.iter().for_each(|op| self.set_row(op));
        Applied { first_seq: seq, last_seq: if changes_keys { seq } else { before } }
    }

    fn begin_entry(&mut self, index: LogIndex) {
        assert!(
            index > self.applied.0,
            "entry {index} is applied out of order, after entry {}",
            self.applied.0
        );
        assert!(self.incoming.is_none(), "entry {index} is applied while a snapshot is installed");
        if self.active_is_full() {
            self.freeze();
        }
    }

    /// Changes a row under the reserved prefix, with the last sequence number.
    fn set_row(&mut self, op: &InternalOp) {
        let (kind, value) = match op.value() {
            Some(value) => (ValueKind::Put, &value[..]),
            None => (ValueKind::Delete, &[][..]),
        };
        self.active.replace(op.key(), self.last_seq, kind, value);
    }

    /// From now on, only changes of keys take sequence numbers. A row under the reserved prefix
    /// carries the last one, and replaces an earlier version with the same number.
    ///
    /// This mode is not on the disk. The owner sets it again after [`Engine::open`].
    pub const fn number_keys_only(&mut self) {
        self.numbers_rows = false;
    }

    /// Skips the sequence numbers up to `last`. This is a part of applying the last entry, and must
    /// follow it directly.
    pub fn skip_seqs(&mut self, last: SequenceNumber) {
        assert!(
            last >= self.last_seq,
            "sequence number {last} is below the current one, {}",
            self.last_seq
        );
        self.last_seq = last;
    }

    /// Whether the engine can accept more writes.
    #[must_use]
    pub fn write_room(&self) -> WriteRoom {
        self.room_at(self.pressure())
    }

    /// The same at a [pressure](Engine::pressure) that the caller has already measured.
    fn room_at(&self, pressure: Pressure) -> WriteRoom {
        if self.memtables_are_full() || pressure.is_full() {
            WriteRoom::Stalled
        } else {
            WriteRoom::Ok
        }
    }

    /// Whether [`MAX_FROZEN_MEMTABLES`] memtables wait for their flush and the active one is full.
    #[must_use]
    pub fn memtables_are_full(&self) -> bool {
        self.frozen.len() >= MAX_FROZEN_MEMTABLES && self.active_is_full()
    }

    /// Why writes should be refused, if the disk was full at the last flush.
    #[must_use]
    pub fn read_only_reason(&self) -> Option<&str> {
        self.read_only.as_deref()
    }

    fn submit(&self, lane: Lane, work: impl FnOnce() -> EngineOutput + Send + 'static) -> JobId {
        let first_failure = self.first_failure.clone();
        let work = move || {
            let output = work();
            first_failure.note(&output);
            Box::new(output) as JobOutput
        };
        self.env.jobs.submit(lane, Box::new(work))
    }

    /// Changes the size at which a memtable is flushed.
    pub const fn set_memtable_bytes(&mut self, bytes: usize) {
        self.options.memtable_bytes = bytes;
    }

    /// Changes the capacity of the block cache, in the background.
    pub fn set_cache_bytes(&self, bytes: u64) {
        let blocks = Arc::clone(self.sstables.blocks());
        self.submit(Lane::Maintenance, move || {
            blocks.resize(bytes);
            EngineOutput::Dropped
        });
    }

    /// Processes a completed job.
    ///
    /// # Errors
    /// An sstable or the manifest could not be written or synced, and the cause is not a full disk.
    /// The engine no longer flushes, compacts, or installs, and the process should stop. Reads
    /// still work.
    pub fn job_done(&mut self, completion: Completion) -> Result<JobOutcome, EngineError> {
        self.take(completion).inspect_err(|_| self.fail())
    }

    /// Stops all installs, including those that wait in the manifest's lane ([`FirstFailure`]). If
    /// the sync of a directory fails, the system reports the error only once, and the next sync may
    /// succeed although data was lost.
    fn fail(&mut self) {
        self.cancel_compaction();
        self.flush = Flush::Failed;
        self.compaction.stage = compaction::Stage::Failed;
    }

    fn take(&mut self, completion: Completion) -> Result<JobOutcome, EngineError> {
        let Completion { id, lane, output, submitted_at, started_at, finished_at } = completion;
        let not_mine = |output: JobOutput| {
            let completion = Completion { id, lane, output, submitted_at, started_at, finished_at };
            Ok(JobOutcome::NotMine(completion))
        };
        let output = match output.downcast::<EngineOutput>() {
            Ok(output) => *output,
            Err(output) => return not_mine(output),
        };
        if matches!(self.flush, Flush::Failed) {
            return Ok(JobOutcome::Nothing);
        }
        let outcome = match output {
            EngineOutput::Dropped => JobOutcome::Nothing,
            EngineOutput::Snapshot(step) => match self.install_step(id, step)? {
                Ok(outcome) => outcome,
                Err(step) => return not_mine(Box::new(EngineOutput::Snapshot(step))),
            },
            output => match self.flush_step(id, output, (started_at, finished_at))? {
                Ok(outcome) => outcome,
                Err(output) => {
                    match self.compaction_step(id, output, (started_at, finished_at))? {
                        Ok(outcome) => outcome,
                        Err(output) => return not_mine(Box::new(output)),
                    }
                }
            },
        };
        self.has_manifest |= self.manifest.as_ref().is_some_and(|m| m.number().is_some());
        // The job may have returned the manifest, and may have retired sstables.
        self.go_on();
        self.sweep();
        self.debug_check();
        Ok(outcome)
    }

    /// Asserts the invariants between memory and the manifest.
    fn debug_check(&self) {
        debug_assert!(self.durable.applied.0 <= self.applied.0);
        debug_assert!(self.durable.last_seq <= self.last_seq);
        debug_assert!(self.durable.next_file <= self.next_file);
        debug_assert_eq!(self.durable.tables.len(), self.version.len());
    }

    /// Whether an edit may be written: no job has the manifest, and no earlier edit waits for disk
    /// space.
    const fn manifest_is_free(&self) -> bool {
        self.manifest.is_some()
            && !matches!(self.flush, Flush::Waiting { then: Some(_), .. })
            && !self.compaction.holds_manifest()
    }

    /// Submits the next edit that waits for the manifest. The edit of a flush is first, because it
    /// frees memory and log segments.
    fn go_on(&mut self) {
        self.install_flush();
        self.install_compaction();
        self.go_on_installing();
        self.forget_range_deletes();
    }

    /// The new oldest readable sequence number of an edit that drops `dropped` versions that are
    /// hidden at `horizon`; `None` if it does not change.
    fn readable_after(&self, dropped: u64, horizon: SequenceNumber) -> Option<SequenceNumber> {
        let rises = dropped > 0 && horizon > self.durable.oldest_readable;
        (rises && !beachdb_base::planted!(OldestReadableNotRaised)).then_some(horizon)
    }

    /// The change that `edit` makes to what the manifest says.
    fn change_of(&mut self, edit: VersionEdit) -> Change {
        self.try_change_of(edit).expect("the engine's own edits fit its state")
    }

    fn try_change_of(&mut self, mut edit: VersionEdit) -> Result<Change, String> {
        let rotate_number = self.next_file;
        self.next_file += 1;
        edit.next_file = Some(self.next_file);
        self.settle_range_deletes(&mut edit);
        let mut state = State::clone(&self.durable);
        state.apply(&edit)?;
        self.range_deletes_kept_above = self.history.map(|_| self.horizon(state.last_seq));
        let state = Arc::new(state);
        Ok(Change { edit, state, rotate_number })
    }

    /// Assigns a new number to the manifest that a retried change may create.
    fn renumber(&mut self, change: &mut Change) {
        change.rotate_number = self.next_file;
        self.next_file += 1;
        Arc::make_mut(&mut change.state).next_file = self.next_file;
    }

    /// Submits the job that makes a change durable. The job owns the manifest until it is done.
    fn submit_change(&mut self, change: &Change) -> JobId {
        let manifest = self.manifest.take().expect("one installation at a time");
        let change = change.clone();
        let rotate_bytes = self.options.manifest_rotate_bytes;
        let first_failure = self.first_failure.clone();
        let work = InstallJob { manifest, change, rotate_bytes, first_failure };
        self.submit(Lane::Manifest, move || EngineOutput::Installed(Box::new(work.run())))
    }

    /// Retries what a full disk stopped, one second later, and removes unused files. Call it
    /// regularly.
    pub fn tick(&mut self, now: Nanos) {
        self.sweep();
        self.tick_compaction(now);
        match &self.flush {
            Flush::Waiting { until, .. } if *until <= now => self.retry_now(),
            _ => {}
        }
    }

    /// The next time at which [`Engine::tick`] has something to do.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Nanos> {
        if self.incoming.is_some() {
            return None;
        }
        let flush = match &self.flush {
            Flush::Waiting { until, .. } => Some(*until),
            _ => None,
        };
        flush.into_iter().chain(self.compaction_wakeup()).min()
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine")
            .field("dir", &self.options.dir)
            .field("applied", &self.applied)
            .field("last_seq", &self.last_seq)
            .field("durable", &self.durable)
            .finish_non_exhaustive()
    }
}
