//! [`Engine`]: the public methods, and the order in which the parts work.
//!
//! ```text
//!  Engine ─▶ Reads   Flush   Compaction   Incoming   Outgoing      none of them calls another
//!              └───────┴─────────┬───────────┴──────────┘
//!             Context: MemtableList, VersionSet, History, LiveRangeDeletes, UnusedFiles, Jobs
//! ```
//!
//! The rules between the parts are in this file:
//! - During the install of a snapshot, no entry is applied, and no other work starts or is retried.
//! - If several edits wait for the manifest, that of the flush is first.
//! - A final failure of one part stops all parts.

use crate::compaction::Compaction;
use crate::context::Context;
use crate::flush::Flush;
use crate::jobs::{Output, Written};
use crate::manifest::recovery;
use crate::read::walk::Walk;
use crate::read::{Reads, read_internal_rows};
use crate::read::{changes, estimate, scan};
use crate::space::owned_keys::OwnedKeys;
use crate::space::usage::UsageJob;
use crate::transfer::checkpoint::{CheckpointWork, Origin, PinnedTables};
use crate::transfer::snapshot::{Incoming, Outgoing, UnflushedSnapshot};
use crate::{
    AheadKey, Applied, ChangesRead, EngineError, EngineOptions, EngineStats, FileSnapshot,
    FrozenSize, Get, GetVersioned, HistorySample, InternalRows, JobOutcome, LiveKeys, Pressure,
    ReadAhead, ReadExtent, Scan, ScanOptions, Scrub, SnapshotFiles, StallReason, TableVersions,
    Work, WriteState,
};
use beachdb_base::batch::{BatchRef, RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::change::ChangesOf;
use beachdb_base::limits::MAX_RANGE_DELETES;
use beachdb_base::region::KeyRange;
use beachdb_base::txn::{Change as TxnChange, DeletedRange};
use beachdb_base::usage::{Space, UsageCursor};
use beachdb_base::{InternalOp, LogIndex, Nanos, SequenceNumber, Term};
use beachdb_env::{Completion, Env};
use beachdb_sstable::Wanted;
use beachdb_wal::LogKind;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;

/// An LSM tree: its memtables, its live sstables, and the progress of its background work.
pub struct Engine {
    pub(crate) cx: Context,
    reads: Reads,
    flush: Flush,
    pub(crate) compaction: Compaction,
    incoming: Incoming,
    outgoing: Outgoing,
}

/// # Opening and settings
impl Engine {
    /// Opens the engine in `options.dir`, creating it when there is none. Blocks. The owner holds
    /// the directory's lock.
    ///
    /// # Errors
    /// [`EngineError::MissingTable`], [`EngineError::WrongTable`], [`EngineError::CurrentMissing`],
    /// [`EngineError::Corrupt`], [`EngineError::Unsupported`], or an I/O error: nothing was
    /// changed, or only what the next open repeats.
    pub fn open(env: &Env, options: EngineOptions) -> Result<Self, EngineError> {
        let cx = recovery::open(env, options)?;
        let is_full = !cx.versions.has_manifest();
        Ok(Self::new(cx, if is_full { Flush::waiting(env.clock.now()) } else { Flush::default() }))
    }

    /// Opens the engine in `options.dir` for reading only. It never changes the directory, even if
    /// entries are applied. Blocks.
    ///
    /// # Errors
    /// Those of [`Engine::open`] about what is in the directory.
    pub fn open_read_only(env: &Env, options: EngineOptions) -> Result<Self, EngineError> {
        Ok(Self::new(recovery::open_read_only(env, options)?, Flush::FAILED))
    }

    fn new(cx: Context, flush: Flush) -> Self {
        let (reads, incoming, outgoing) = Default::default();
        Self { compaction: Compaction::new(&cx), cx, reads, flush, incoming, outgoing }
    }

    /// Changes the size at which a memtable is flushed.
    pub const fn set_memtable_bytes(&mut self, bytes: usize) {
        self.cx.memtables.max_bytes = bytes;
    }

    /// Changes the capacity of the block cache, in the background.
    pub fn set_cache_bytes(&self, bytes: u64) {
        let blocks = Arc::clone(self.cx.dir.cache.blocks());
        self.cx.jobs.release(move || blocks.resize(bytes));
    }

    /// Changes the largest number of sstables that are open at the same time.
    pub fn set_max_open_tables(&self, most: usize) {
        self.cx.dir.cache.set_max_open(most);
    }

    /// Chooses whether new sstables are dense (format version 3), which older releases cannot read.
    /// This setting is not on the disk, and is off at first.
    pub const fn write_dense_tables(&mut self, is_dense: bool) {
        self.cx.writes_dense = is_dense;
    }

    /// Compresses new dense sstables, whatever the options say. Every release that reads them also
    /// reads LZ4, so this prevents no snapshot or downgrade.
    pub const fn compress_dense_tables(&mut self) {
        self.cx.compresses_dense = true;
    }

    /// Chooses whether new dense sstables separate their superseded versions (format version 4).
    pub const fn write_sections(&mut self, has_sections: bool) {
        self.cx.writes_sections = has_sections;
    }

    /// From now on, only changes of keys take sequence numbers. A row under the reserved prefix
    /// carries the last one, and replaces an earlier version with the same number.
    ///
    /// This mode is not on the disk. The owner sets it again after [`Engine::open`].
    pub const fn number_keys_only(&mut self) {
        self.cx.memtables.numbers_rows = false;
    }

    /// From now on, the [version](beachdb_base::KeyVersion::plain) of a plain put is its sequence
    /// number. The owner sets this mode again after [`Engine::open`].
    pub const fn version_puts(&mut self) {
        self.cx.memtables.versions_puts = true;
    }
}

/// # Writes
impl Engine {
    /// The last entry applied.
    #[must_use]
    pub const fn applied(&self) -> (LogIndex, Term) {
        self.cx.memtables.applied()
    }

    /// The last sequence number assigned.
    #[must_use]
    pub const fn last_seq(&self) -> SequenceNumber {
        self.cx.memtables.last_seq()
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
        self.begin_entry(index, term);
        self.cx.memtables.apply(&mut self.cx.range_deletes, user, &[], internal)
    }

    /// Like [`Engine::apply`], but the owner has looked up the keys of the small ranges.
    /// Their tombstones share the sequence number of their operation.
    pub fn apply_with_tombstones(
        &mut self,
        index: LogIndex,
        term: Term,
        user: BatchRef<'_>,
        tombstones: &beachdb_base::batch::Tombstones,
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_entry(index, term);
        self.cx.memtables.apply(&mut self.cx.range_deletes, Some(user), tombstones, internal)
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
        self.begin_entry(index, term);
        self.cx.memtables.apply_together(&mut self.cx.range_deletes, changes, ranges, internal)
    }

    /// Deletes these keys, which ascend, under the next sequence number, as [`Engine::apply_txn`]
    /// does. This is a part of applying the last entry, and must follow it directly, so that a
    /// flush contains all of the entry or nothing of it.
    pub fn continue_entry(&mut self, deleted: &[Bytes], internal: &[InternalOp]) {
        self.cx.memtables.delete_together(deleted, internal);
    }

    fn begin_entry(&mut self, index: LogIndex, term: Term) {
        assert!(!self.is_installing(), "entry {index} is applied while a snapshot is installed");
        self.cx.memtables.begin_entry(index, term, self.cx.versions.durable());
    }

    /// Skips the sequence numbers up to `last`. This is a part of applying the last entry, and must
    /// follow it directly.
    pub fn skip_seqs(&mut self, last: SequenceNumber) {
        self.cx.memtables.skip_seqs(last);
    }

    /// Whether the engine can accept more writes.
    #[must_use]
    pub fn write_state(&self) -> WriteState {
        if self.is_stalled_at(self.pressure()) { WriteState::Stalled } else { WriteState::Ok }
    }

    /// Whether writes must wait, at a [pressure](Engine::pressure) that the caller has measured.
    pub(crate) fn is_stalled_at(&self, pressure: Pressure) -> bool {
        self.cx.memtables.are_full() || pressure.is_full()
    }

    /// How much writers should be slowed down.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        // Data whose compaction waits must not delay writers permanently.
        let backlog = (!self.compaction_waits()).then_some(self.compaction.picker.backlog());
        Pressure::of(self.cx.memtables.fill(), backlog, &self.cx.options.compaction)
    }

    /// Why writes should be refused, if the disk was full at the last flush.
    #[must_use]
    pub fn read_only_reason(&self) -> Option<&str> {
        self.cx.read_only.as_deref()
    }

    /// How much of [`MAX_RANGE_DELETES`] the live range deletes use, in memory and in the manifest.
    #[must_use]
    pub fn range_deletes(&self) -> usize {
        self.cx.range_deletes.all().cost()
    }

    /// Refuses a batch that would exceed the limit on live range deletes. `coming` counts the range
    /// deletes that were admitted but are not applied yet.
    ///
    /// # Errors
    /// [`EngineError::TooManyRangeDeletes`]: it may be tried again when compaction has applied
    /// some.
    pub fn check_range_deletes(
        &self,
        batch: &BatchRef<'_>,
        coming: usize,
    ) -> Result<(), EngineError> {
        let live = self.range_deletes() + coming;
        if batch.has_range_deletes() && live + batch.range_deletes() > MAX_RANGE_DELETES {
            return Err(EngineError::TooManyRangeDeletes { live });
        }
        Ok(())
    }
}

/// # Reads
impl Engine {
    /// The newest version of `key` at `seq` (`None` = the last sequence number). Never blocks.
    /// Returns a job if the memtables, the filters of open sstables, and the block cache cannot
    /// answer.
    pub fn get(&self, key: &[u8], seq: Option<SequenceNumber>) -> Result<Get, EngineError> {
        Ok(self.reads.find(&self.cx, key, seq, Wanted::Value, Bytes::copy_from_slice)?.into())
    }

    /// Like [`Engine::get`], but also returns the key's version. At most `most` bytes of a value in
    /// a memtable are copied. A value in an sstable is returned whole, unless `most` is 0.
    pub fn get_versioned(
        &self,
        key: &[u8],
        seq: Option<SequenceNumber>,
        most: usize,
    ) -> Result<GetVersioned, EngineError> {
        if beachdb_base::planted!(ReadAheadIgnoresWrites)
            && most == 0
            && let Some(found) =
                self.reads.read_ahead.get(self.cx.versions.current(), key, SequenceNumber::MAX)
        {
            return Ok(GetVersioned::Ready(found.map(|version| (version, Bytes::new()))));
        }

        let wanted = if most == 0 { Wanted::Version } else { Wanted::Value };
        let copy = |value: &[u8]| Bytes::copy_from_slice(&value[..value.len().min(most)]);
        self.reads.find(&self.cx, key, seq, wanted, copy)
    }

    /// The newest version of `key` now, for callers that want the sequence number that wrote it. A
    /// value in a memtable is left out.
    pub fn get_seq(&self, key: &[u8]) -> Result<Get, EngineError> {
        Ok(self.reads.find(&self.cx, key, None, Wanted::Value, |_| Bytes::new())?.into())
    }

    /// The version of `key` at `seq`, which a later change has replaced. The cache hardly ever has
    /// such a value, so the job also searches the filters and indexes.
    pub fn get_superseded(
        &self,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<GetVersioned, EngineError> {
        self.reads.find_superseded(&self.cx, key, seq)
    }

    /// Returns a function that reads a key at a sequence number. That number must precede all
    /// writes in the active memtable. The function blocks on the disk.
    pub fn frozen_reader(
        &self,
    ) -> impl Fn(&[u8], SequenceNumber) -> Result<Option<crate::VersionedValue>, EngineError>
    + Send
    + use<> {
        self.reads.frozen_reader(&self.cx)
    }

    /// Reads one slice of a scan from the memtables and, if the options allow it, the block cache.
    /// Never blocks. Returns a job for the rest of the slice.
    pub fn scan(&self, options: &ScanOptions) -> Result<Scan, EngineError> {
        self.reads.prepare_scan(&self.cx, options)?.scan(self.cx.memtables.active())
    }

    /// Like [`Engine::scan`], but it only counts the keys. A slice may exceed the options' limits.
    pub fn count(&self, options: &ScanOptions) -> Result<scan::Count, EngineError> {
        self.reads.prepare_scan(&self.cx, options)?.count(&self.cx, &self.reads.counted)
    }

    /// The job that measures the first keys of a range, which must have no reserved keys.
    #[must_use]
    pub fn usage(&self, from: UsageCursor, end: Option<Vec<u8>>) -> UsageJob {
        UsageJob::new(&self.cx, from, end)
    }

    /// Creates a walk over the keys in `start..end` at `seq`, which must be pinned. Prepare a seek
    /// before using it.
    pub fn walk(&self, start: &[u8], end: Option<&[u8]>, seq: SequenceNumber) -> Walk {
        Walk::new(&self.cx, start, end, seq, self.reads.garbage.sink(&self.cx))
    }

    /// The changes of a range. Never blocks. Returns a job if sstables or frozen memtables may hold
    /// some of them.
    ///
    /// # Errors
    /// [`EngineError::SnapshotTooOld`]: the history does not reach back to the first sequence
    /// number ([`Engine::keep_history`]).
    pub fn changes(&self, of: &ChangesOf<'_>) -> Result<ChangesRead, EngineError> {
        changes::read(&self.cx, of)
    }

    /// The bytes of the values in `extent` at `seq`, plus [`ReadExtent::ENTRY_BYTES`] for each key.
    #[must_use]
    pub fn estimate_read(&self, extent: ReadExtent<'_>, seq: SequenceNumber) -> usize {
        estimate::read(&self.cx, extent, seq)
    }

    /// The job that looks up those of `keys` that no memtable has; `None` if there are none.
    #[must_use]
    pub fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<ReadAhead> {
        ReadAhead::new(&self.cx, &self.reads.lookups, keys)
    }

    /// Keeps the result of such a job for the next lookups.
    pub fn keep_read_ahead(&mut self, found: TableVersions) {
        self.reads.read_ahead.keep(found);
    }

    /// The current rows under the reserved prefix, by ascending key, without lease attachments.
    /// Blocks on the disk, so call it before the owner's event loop starts.
    pub fn internal_rows(&self) -> Result<InternalRows, EngineError> {
        self.each_internal_row().collect()
    }

    /// The same rows one by one. Only a few thousand of them are in memory at a time. An error is
    /// the last item.
    pub fn each_internal_row(&self) -> impl Iterator<Item = Result<(Vec<u8>, Bytes), EngineError>> {
        let Context { memtables, versions, .. } = &self.cx;
        let frozen = memtables.frozen().iter().map(|frozen| Arc::clone(&frozen.memtable)).collect();
        read_internal_rows(memtables.active(), frozen, versions.current(), self.last_seq())
    }

    /// Whether an sstable may hold rows under the reserved prefix, judging by its key range.
    #[must_use]
    pub fn may_have_internal_rows(&self) -> bool {
        let mut sstables = self.cx.versions.current().tables();
        sstables.any(|t| t.overlaps(RESERVED_KEY_PREFIX, Some(RESERVED_KEY_END)))
    }
}

/// # Read snapshots and history
impl Engine {
    /// The oldest sequence number that can be read.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.cx.versions.durable().oldest_readable
    }

    /// Pins the present state: what a read at the returned sequence number sees stays readable
    /// until [`Engine::release_snapshot`]. Pins are counted, and forgotten at a restart.
    pub fn snapshot(&mut self) -> SequenceNumber {
        let last = self.last_seq();
        let seq = if beachdb_base::planted!(TornScan) { last.prev() } else { last };
        self.cx.history.pin(seq);
        seq
    }

    /// Pins the state at `seq`, as [`Engine::snapshot`] pins the present one. Returns `false` if a
    /// part of it may be gone: only a sequence number that was assigned recently can still be
    /// pinned.
    pub fn snapshot_at(&mut self, seq: SequenceNumber) -> bool {
        if seq > self.last_seq() || !self.cx.history.is_whole_at(seq, self.cx.versions.durable()) {
            return false;
        }
        self.cx.history.pin(seq);
        true
    }

    /// Pins `seq`, which is pinned already, once more.
    pub fn pin(&mut self, seq: SequenceNumber) {
        debug_assert!(self.cx.history.is_pinned(seq), "{seq} is not pinned");
        self.cx.history.pin(seq);
    }

    /// Gives back one pin of `seq`.
    pub fn release_snapshot(&mut self, seq: SequenceNumber) {
        let was_last = self.cx.history.unpin(seq);

        // Each scan ends here, and the search for a compaction visits all sstables. So the search
        // starts only if this pin has held back the horizon.
        if was_last && (self.oldest_readable_seq()..self.cx.compaction_horizon()).contains(&seq) {
            self.compaction.picker.look_again();
            self.forget_range_deletes();
        }
    }

    /// The floor; `None`: no history.
    #[must_use]
    pub const fn history_floor(&self) -> Option<SequenceNumber> {
        self.cx.history.floor()
    }

    /// Keeps every version from `floor` on, and for each key the newest one before it. `None`: no
    /// history.
    ///
    /// After [`Engine::open`] and after the install of a snapshot, the owner sets the floor again
    /// before it starts a flush or a compaction.
    ///
    /// The first floor must be above every sequence number that was assigned before this call,
    /// because a running flush may drop older versions. So it is at least the number of the log
    /// entry that introduces it. Later floors are never lower.
    pub fn keep_history(&mut self, floor: Option<SequenceNumber>) {
        if floor == self.history_floor() {
            return;
        }
        if self.history_floor().is_none() {
            // An earlier process may have kept any range delete for its history.
            self.cx.range_deletes.keep_above(Some(SequenceNumber::ZERO));
        }

        let horizon = self.cx.compaction_horizon();
        self.cx.history.set_floor(floor, self.cx.horizon());
        if self.cx.compaction_horizon() > horizon {
            self.compaction.picker.look_again();
        }
        self.forget_range_deletes();
    }

    /// Lets compactions drop all versions of the keys outside `range`, once the applied entries are
    /// flushed. The owner must have deleted these keys, and never reads them again, not even at a
    /// pin. After [`Engine::open`] and after the install of a snapshot, it calls this again.
    pub fn keep_only(&mut self, range: &KeyRange) {
        self.cx.owned = OwnedKeys { range: range.clone(), since: self.cx.memtables.applied().0 };
        self.compaction.picker.look_again();
    }

    /// The job that finds the floor for a history of `budget_bytes`; `None` if all sstables
    /// together are smaller.
    #[must_use]
    pub fn sample_history(&self, budget_bytes: u64) -> Option<HistorySample> {
        HistorySample::new(&self.cx, budget_bytes)
    }
}

/// # Flushes and compactions
impl Engine {
    /// The last entry whose effects are in sstables. The owner replays the log from the next entry
    /// on.
    #[must_use]
    pub fn flushed_applied(&self) -> (LogIndex, Term) {
        self.cx.versions.durable().applied
    }

    /// The last entry that is in sstables or in a frozen memtable.
    #[must_use]
    pub fn frozen_index(&self) -> LogIndex {
        self.cx.memtables.frozen().back().map_or(self.flushed_applied().0, |it| it.applied.0)
    }

    /// The owner may release the log up to this entry. It is [`Engine::flushed_applied`], or 0
    /// after an open on a full disk, while a power loss could still revert the manifest.
    #[must_use]
    pub fn releasable(&self) -> LogIndex {
        if self.cx.versions.has_manifest() { self.flushed_applied().0 } else { LogIndex::ZERO }
    }

    /// Whether a flush should be started: a memtable is frozen, or the active one is full.
    #[must_use]
    pub(crate) fn needs_flush(&self) -> bool {
        !self.is_installing() && self.flush.is_due(&self.cx)
    }

    /// Whether a flush is under way, waiting for space included.
    #[must_use]
    pub(crate) const fn is_flushing(&self) -> bool {
        !self.flush.is_idle() && !self.flush.has_failed()
    }

    /// Whether a job of a flush is under way.
    #[must_use]
    pub const fn is_working(&self) -> bool {
        self.flush.is_working(&self.cx)
    }

    /// Whether everything applied is in sstables.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.flushed_applied() == self.applied()
            && self.cx.memtables.frozen().is_empty()
            && self.cx.memtables.active().is_empty()
    }

    /// Freezes the active memtable, so that the flushes from here on hold everything applied so
    /// far. No-op when nothing was applied since the last freeze.
    pub fn freeze(&mut self) {
        self.cx.memtables.freeze(self.cx.versions.durable());
    }

    /// Starts the flush of the oldest frozen memtable; freezes the active one first when there is
    /// none. Returns whether a flush was started. No-op while one is under way, while a snapshot is
    /// installed, or when there is nothing to flush.
    pub fn start_flush(&mut self) -> bool {
        self.flush.is_idle() && !self.is_installing() && self.flush.start(&mut self.cx)
    }

    /// Starts the next compaction, if there is something to compact and none is under way. Returns
    /// whether one was started.
    pub fn start_compaction(&mut self) -> bool {
        let started = !self.is_installing() && self.compaction.start(&mut self.cx);
        if started && self.compaction.is_built() {
            self.submit_edits();
        }
        started
    }

    /// Requests the compaction of all applied data in `start..end` (`None` = to the last key) down
    /// to the bottom level, which is rewritten. The compaction starts after the owner has flushed
    /// that data. [`Engine::is_compacting_range`] returns whether it is still running. A request
    /// during another one is merged with it: both ranges are compacted from the start.
    pub fn compact(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.freeze();
        self.compaction.picker.request(&self.cx, start, end);

        // The caller may have just freed space, or raised the history floor.
        if !self.is_installing() && !self.compaction.holds_manifest() {
            self.compaction.retry(&mut self.cx);
        }
    }

    /// Whether a job of a compaction is under way.
    #[must_use]
    pub const fn is_compacting(&self) -> bool {
        self.compaction.is_working()
    }

    /// Whether a compaction that was asked for is not done.
    #[must_use]
    pub(crate) const fn is_compacting_range(&self) -> bool {
        self.compaction.picker.is_manual()
    }

    /// Whether a full disk or a failure has stopped compactions.
    #[must_use]
    pub(crate) const fn compaction_waits(&self) -> bool {
        self.compaction.is_stopped()
    }

    /// Reports whether the owner refuses writes for lack of disk space. The owner calls it after
    /// each measurement. While space is short, sstables are rewritten without their hidden
    /// versions, even if no compaction is due.
    pub const fn set_short_of_space(&mut self, is_short: bool) {
        self.compaction.picker.set_short_of_space(is_short);
    }

    /// Whether no sequence number was used for a while. Renewals of leases may use none.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.compaction.picker.is_quiet(&self.cx)
    }
}

/// # Snapshots, checkpoints, and checks
impl Engine {
    /// Pins the flushed state, to be sent to another replica. Returns `None` if nothing was flushed
    /// yet. Never forces a flush.
    pub fn file_snapshot(&mut self) -> Option<FileSnapshot> {
        self.outgoing.pin(self.cx.versions.durable(), self.cx.versions.current())
    }

    /// The job that builds a snapshot up to the entry `through` without a flush; `None` unless a
    /// frozen memtable ends with this entry.
    #[must_use]
    pub fn unflushed_snapshot(&self, through: LogIndex) -> Option<UnflushedSnapshot> {
        UnflushedSnapshot::new(&self.cx, self.outgoing.clone(), through)
    }

    /// Pins the state without the active memtable, to read the current version of each key.
    #[must_use]
    pub fn live_keys(&self) -> LiveKeys {
        LiveKeys::new(&self.cx)
    }

    /// Bytes of a snapshot that is taken now.
    #[must_use]
    pub fn snapshot_bytes(&self) -> u64 {
        self.cx.versions.current().bytes()
    }

    /// Prepares the install of the snapshot at `applied` that `body` describes, with a stream of
    /// `bytes` bytes.
    ///
    /// # Errors
    /// The reason as text: the description is not valid, or it is not newer than the applied
    /// entries (pitfall 24).
    pub fn begin_install(
        &mut self,
        applied: (LogIndex, Term),
        bytes: u64,
        body: &[u8],
    ) -> Result<SnapshotFiles, String> {
        SnapshotFiles::new(&mut self.cx, applied, bytes, body)
    }

    /// Installs a received snapshot: answered by [`JobOutcome::SnapshotInstalled`] or
    /// [`JobOutcome::SnapshotFailed`]. Its last write must be done. Until then the owner applies
    /// nothing.
    pub fn install(&mut self, files: SnapshotFiles) {
        // The snapshot replaces the inputs of a running compaction.
        self.compaction.cancel();
        self.incoming.start(&self.cx, files);
    }

    /// Whether an install is in flight: nothing may be applied then.
    #[must_use]
    pub const fn is_installing(&self) -> bool {
        self.incoming.is_installing()
    }

    /// The last entry of the installed snapshot, if nothing was flushed after it. The log may
    /// legitimately end before this entry.
    #[must_use]
    pub fn installed_from_snapshot(&self) -> Option<(LogIndex, Term)> {
        self.cx.versions.durable().installed
    }

    /// Prepares a checkpoint of all flushed data in `dir`.
    #[must_use]
    pub fn checkpoint(&self, dir: PathBuf, origin: Option<Origin>) -> CheckpointWork {
        CheckpointWork::new(&self.cx, &dir, origin)
    }

    /// Pins the sstables of the last flush.
    #[must_use]
    pub fn pin_tables(&self) -> PinnedTables {
        PinnedTables::new(&self.cx)
    }

    /// Prepares a verification of the manifest, the sstables, and the log. `log` gives the log's
    /// kind and directory.
    #[must_use]
    pub fn scrub(&self, log: Option<(LogKind, PathBuf)>) -> Scrub {
        Scrub::of_engine(&self.cx, log)
    }

    /// Opens every sstable once, and checks that it matches the manifest and that its index,
    /// filter, and properties are valid. Data blocks are not read. Blocks on the disk. For callers
    /// that must not continue with a damaged sstable.
    ///
    /// # Errors
    /// The error of the first sstable that fails the check.
    pub fn check_tables(&self) -> Result<(), EngineError> {
        self.cx.versions.current().tables().try_for_each(|sstable| sstable.open().map(drop))
    }
}

/// # Jobs and timers
impl Engine {
    /// Processes a completed job.
    ///
    /// # Errors
    /// An sstable or the manifest could not be written or synced, and the cause is not a full disk.
    /// The engine no longer flushes, compacts, or installs, and the process should stop. Reads
    /// still work.
    pub fn job_done(&mut self, completion: Completion) -> Result<JobOutcome, EngineError> {
        self.route(completion).inspect_err(|_| {
            self.flush = Flush::FAILED;
            self.compaction.fail();
        })
    }

    /// Passes the result of a job to the part that waits for it.
    fn route(&mut self, completion: Completion) -> Result<JobOutcome, EngineError> {
        let Completion { started_at, finished_at: now, .. } = completion;
        let output = match self.cx.jobs.output_of(completion) {
            Ok(output) => output,
            Err(completion) => return Ok(JobOutcome::NotMine(completion)),
        };
        if self.flush.has_failed() {
            return Ok(JobOutcome::Nothing);
        }

        let (cx, ns) = (&mut self.cx, now.since(started_at));
        let mut outcome = JobOutcome::Nothing;
        match output {
            Output::Built(result) => self.flush.built(cx, result, ns, now)?,
            Output::Compacted(result) => self.compaction.compacted(cx, result, ns, now)?,
            Output::Measured(result) => self.compaction.measured(cx, result, now)?,
            Output::Staged(result) => outcome = self.incoming.staged(result)?,
            Output::Written(done) => outcome = self.manifest_written(done, now)?,
            Output::Sampled(tables) => {
                self.compaction.picker.census.add_samples(tables, now);
                self.compaction.picker.look_again();
            }
            Output::Released => {}
        }

        // The job may have returned the manifest, and may have retired sstables.
        self.submit_edits();
        self.cx.unused.sweep(&self.cx.dir, &self.cx.versions, &self.cx.jobs);
        self.cx.debug_check();
        Ok(outcome)
    }

    /// Passes the result of a write to the one part that has had the manifest.
    fn manifest_written(&mut self, done: Written, now: Nanos) -> Result<JobOutcome, EngineError> {
        let cx = &mut self.cx;
        if self.flush.is_installing() {
            let outcome = self.flush.written(cx, done, now)?;
            if self.flush.is_idle() {
                self.compaction.picker.version_changed(cx);
            }
            return Ok(outcome);
        }
        if self.compaction.is_installing() {
            let is_durable = self.compaction.written(cx, done, now)?;
            if is_durable && self.flush.retry_at().is_none() {
                cx.read_only = None;
            }
            return Ok(JobOutcome::Nothing);
        }

        let outcome = self.incoming.written(cx, done)?;
        if matches!(outcome, JobOutcome::SnapshotInstalled { .. }) {
            // The sstables of unfinished work must never be added to the new state.
            self.flush.discard(cx);
            self.compaction.discard(cx);
        }
        Ok(outcome)
    }

    /// Submits the next edit that waits for the manifest. The edit of a flush is first, because it
    /// frees memory and log segments.
    fn submit_edits(&mut self) {
        self.flush.install(&mut self.cx);
        if self.compaction.is_built() && self.cx.versions.is_free() && !self.is_installing() {
            self.compaction.install(&mut self.cx);
        }
        if !self.flush.is_building() {
            self.incoming.write_manifest(&mut self.cx);
        }
        self.forget_range_deletes();
    }

    /// Writes an edit that forgets range deletes which were only kept for the history or for a pin
    /// in it, unless the manifest is in use. Without this edit they would count towards the limit
    /// until the next flush.
    pub(crate) fn forget_range_deletes(&mut self) {
        let Context { versions, range_deletes, history, .. } = &self.cx;
        let is_idle = self.flush.is_idle() && !self.is_installing();
        let may_write = is_idle && versions.has_manifest() && versions.is_free();
        if may_write && range_deletes.may_forget(versions.durable(), history) {
            self.flush.write_empty_edit(&mut self.cx);
        }
    }

    /// Gives every background policy one turn, and starts the work that is due. Each owner calls it
    /// regularly, even while idle. With `log_is_large`, the owner requests a flush so that it can
    /// release its log. Returns whether a flush has started.
    pub fn maintain(&mut self, now: Nanos, log_is_large: bool) -> bool {
        // These come first, because they may freeze the memtable or request a compaction.
        self.tick(now);
        self.observe(now);

        let for_the_log = log_is_large && !self.is_flushing() && !self.is_flushed();
        let has_started = (self.needs_flush() || for_the_log) && self.start_flush();
        self.start_compaction();
        has_started
    }

    /// Retries what a full disk stopped, one second later, and removes unused files. Call it
    /// regularly.
    pub fn tick(&mut self, now: Nanos) {
        self.cx.unused.sweep(&self.cx.dir, &self.cx.versions, &self.cx.jobs);
        self.cx.unused.shrink(now, &self.cx.dir, &self.cx.jobs);
        self.compaction.picker.tick(self.last_seq(), now);
        let released = self.cx.history.take_released();
        if self.is_installing() {
            return;
        }

        let picker = &self.compaction.picker;
        if picker.may_collect(&self.cx)
            && let Some((start, end)) =
                self.reads.garbage.take_due(&self.cx, picker.shape(), released)
        {
            self.compact(&start, end.as_deref());
        }

        if self.compaction.retry_at().is_some_and(|at| at <= now) {
            self.compaction.retry(&mut self.cx);
        }
        if self.flush.retry_at().is_some_and(|at| at <= now) {
            self.retry_now();
        }
    }

    /// Continues the census, and measures the requests to which a compaction yields.
    pub fn observe(&mut self, now: Nanos) {
        if self.is_installing() {
            return;
        }
        let is_quiet = self.is_quiet();
        self.compaction.picker.census.tick(&mut self.cx, now, is_quiet);

        if self.is_compacting()
            && self.compaction.traffic.is_due(now)
            && self.compaction.picker.may_collect(&self.cx)
            && self.pressure().bytes_per_s().is_none()
        {
            let lookups = self.reads.lookups.stats();
            let has_debt = self.compaction.picker.shape().debt > 0;
            let (reads, writes) = (lookups.found + lookups.missing, self.last_seq().0);
            self.compaction.traffic.measure(now, reads, writes, has_debt);
        }
    }

    /// Immediately retries the work that a full disk stopped. Does nothing during a snapshot
    /// install, which may make that work unnecessary.
    pub(crate) fn retry_now(&mut self) {
        if self.is_installing() {
            return;
        }
        if self.compaction.holds_manifest() {
            self.compaction.retry(&mut self.cx);
        }
        self.flush.retry(&mut self.cx);
    }

    /// The next time at which [`Engine::tick`] has something to do.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Nanos> {
        if self.is_installing() {
            return None;
        }
        let retries = self.flush.retry_at().into_iter().chain(self.compaction.retry_at());
        retries.chain(self.compaction.picker.next_wakeup(&self.cx)).min()
    }
}

/// # Statistics
impl Engine {
    /// The current statistics.
    #[must_use]
    pub fn stats(&self) -> EngineStats {
        let shape = self.compaction.picker.shape();
        let mut stats = EngineStats::of(&self.cx, shape, self.reads.lookups.stats());
        stats.write_pressure = self.pressure().value();
        stats.flush_state = self.flush.state_name();
        self.compaction.report(&self.cx, &mut stats);
        self.incoming.report(&mut stats);
        self.outgoing.report(&mut stats);
        stats
    }

    /// The estimated live data, history, and garbage.
    #[must_use]
    pub fn space(&self) -> Space {
        self.compaction.picker.census.space(&self.cx)
    }

    /// The estimated keys, and their changes since the start. It reads nothing.
    #[must_use]
    pub fn key_counts(&self) -> beachdb_base::usage::KeyCounts {
        self.cx.memtables.key_counts(self.compaction.picker.census.keys(&self.cx))
    }

    /// The number of non-empty memtables frozen since the start, and the size of the last one. The
    /// owner detects a freeze by polling this, so the engine needs no unbounded event list.
    #[must_use]
    pub const fn freezes(&self) -> (u64, FrozenSize) {
        self.cx.memtables.freezes()
    }

    /// How many compactions were installed since the start, and the last one, if nothing else was
    /// installed since.
    #[must_use]
    pub fn last_compaction(&self) -> (u64, Option<&Work>) {
        self.cx.counters.last_compaction()
    }

    /// Records that writes were delayed for `ns` nanoseconds. The owner delays them, and calls
    /// this.
    pub fn note_stall(&self, reason: StallReason, ns: u64) {
        self.cx.counters.note_stall(reason, ns);
    }

    /// All memory of the memtables, frozen ones included.
    #[must_use]
    pub fn memtable_bytes(&self) -> u64 {
        self.cx.memtables.active().memory_bytes() as u64 + self.cx.memtables.frozen_bytes()
    }

    /// Whether there are any sstables.
    #[must_use]
    pub fn has_tables(&self) -> bool {
        !self.cx.versions.current().is_empty()
    }

    /// The numbers of the live sstables: each has a file.
    #[must_use]
    pub fn table_numbers(&self) -> Vec<u64> {
        self.cx.versions.current().tables().map(|sstable| sstable.meta.number).collect()
    }

    /// The active memtable, and then the frozen ones, newest first. The lessons draw them.
    pub fn memtables(&self) -> impl Iterator<Item = &crate::memtable::Memtable> {
        let frozen = self.cx.memtables.frozen().iter().rev().map(|frozen| &*frozen.memtable);
        std::iter::once(self.cx.memtables.active()).chain(frozen)
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine")
            .field("dir", &self.cx.options.dir)
            .field("applied", &self.applied())
            .field("last_seq", &self.last_seq())
            .field("durable", self.cx.versions.durable())
            .finish_non_exhaustive()
    }
}
