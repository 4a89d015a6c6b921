//! [`EngineMachine`]: the [`Engine`] as the node's state machine.

use super::{
    Background, Capacity, Compacted, Files, Inspect, Lookup, Machine, MachineError, MachineOutcome,
    Prefetcher, Progress, ReadFault, Reader, Retention, Scanner, SeqLookup, SeqRead, SinkFault,
    SinkJob, Slice, SliceRange, SnapshotCheck, SnapshotRead, SnapshotSink, SnapshotSource,
    Transfer, Tunable, Versioned, VersionedSlice, Writer,
};
use beachdb_base::batch::BatchRef;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::region::KeyRange;
use beachdb_base::txn;
use beachdb_base::usage::{KeyCounts, Space, UsageCursor, UsagePage};
use beachdb_base::{InternalOp, LogIndex, Membership, Nanos, SequenceNumber, Term};
use beachdb_engine::checkpoint::{CheckpointWork, Origin, PinnedTables};
use beachdb_engine::{
    AheadKey, Applied, ChangesRead, Count, CountSlice, Engine, EngineError, EngineStats,
    FileSnapshot, FrozenSize, Get, GetJob, GetVersioned, InstallFault, JobOutcome, Pressure, Scan,
    ScanOptions, ScanSlice, Scrub, SnapshotFiles, StallReason, VersionedValue, WriteRoom,
};
use beachdb_env::{Completion, IoError};
use beachdb_proto::ScanEntry;
use beachdb_raft::message::SnapshotMeta;
use beachdb_wal::LogKind;
use bytes::Bytes;
use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The engine as a state machine. It flushes when a memtable is full, or the log is large.
pub(crate) struct EngineMachine {
    engine: Engine,
    flush_started_at: Nanos,
    /// The number of freezes that were added to `frozen` so far.
    freezes_seen: u64,
    /// Not yet taken by the node.
    frozen: VecDeque<FrozenSize>,
    compactions_seen: u64,
    /// Not yet taken by the node.
    compacted: Option<Compacted>,
    /// The snapshot whose install is in flight.
    installing: Option<Arc<SnapshotMeta>>,
}

impl EngineMachine {
    /// Wraps an open engine.
    #[must_use]
    pub fn new(engine: Engine) -> Self {
        let freezes_seen = engine.freezes().0;
        let compactions_seen = engine.last_compaction().0;
        Self {
            engine,
            flush_started_at: Nanos::ZERO,
            freezes_seen,
            frozen: VecDeque::new(),
            compactions_seen,
            compacted: None,
            installing: None,
        }
    }

    /// Called after each operation that may freeze a memtable. An operation freezes at most one.
    fn note_freeze(&mut self) {
        let (freezes, last) = self.engine.freezes();
        if freezes != self.freezes_seen {
            self.freezes_seen = freezes;
            self.frozen.push_back(last);
        }
    }

    /// Called after each operation that may install a compaction. An operation installs at most
    /// one.
    fn note_compaction(&mut self) {
        let (compactions, last) = self.engine.last_compaction();
        if compactions != self.compactions_seen {
            self.compactions_seen = compactions;
            self.compacted = last.map(|work| Compacted {
                level: work.output.into(),
                bytes: work.read_bytes,
                ns: work.ms.saturating_mul(1_000_000),
            });
        }
    }

    fn slice<T: From<ScanSlice>>(&self, range: &SliceRange<'_>) -> Result<Lookup<T>, ReadFault> {
        Ok(match self.engine.scan(&scan_options(range))? {
            Scan::Done(slice) => Lookup::Ready(slice.into()),
            Scan::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?.into()))),
        })
    }

    /// The engine, for inspection.
    #[must_use]
    pub const fn engine(&self) -> &Engine {
        &self.engine
    }
}

fn scan_options(range: &SliceRange<'_>) -> ScanOptions {
    ScanOptions {
        start: range.start.to_vec(),
        end: range.end.map(<[u8]>::to_vec),
        limit: range.limit,
        max_bytes: range.max_bytes,
        keys_only: range.keys_only,
        reverse: range.reverse,
        seq: Some(range.at),
        cached: range.cached,
    }
}

impl Machine for EngineMachine {}

impl Progress for EngineMachine {
    fn applied(&self) -> (LogIndex, Term) {
        self.engine.applied()
    }

    fn durable_applied(&self) -> (LogIndex, Term) {
        self.engine.flushed_applied()
    }

    fn releasable(&self) -> LogIndex {
        self.engine.releasable()
    }

    fn last_seq(&self) -> SequenceNumber {
        self.engine.last_seq()
    }

    fn oldest_readable_seq(&self) -> SequenceNumber {
        self.engine.oldest_readable_seq()
    }
}

impl Capacity for EngineMachine {
    fn room(&self) -> WriteRoom {
        self.engine.write_room()
    }

    fn pressure(&self) -> Pressure {
        self.engine.pressure()
    }

    fn note_stall(&self, reason: StallReason, ns: u64) {
        self.engine.note_stall(reason, ns);
    }

    fn read_only_reason(&self) -> Option<&str> {
        self.engine.read_only_reason()
    }

    fn range_deletes(&self) -> usize {
        self.engine.range_deletes()
    }

    fn shares_range_deletes(&self) -> bool {
        true
    }
}

impl Reader for EngineMachine {
    fn get(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
    ) -> Result<Lookup<Option<Versioned>>, ReadFault> {
        Ok(self.engine.get(key, at)?.into())
    }

    fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault> {
        Ok(match self.engine.get_versioned(key, None, 0)?.into() {
            Get::Found { seq, .. } => SeqLookup::Ready(Some(seq)),
            Get::Missing => SeqLookup::Ready(None),
            Get::NeedsDisk(job) => SeqLookup::Disk(Box::new(EngineSeqRead(job))),
        })
    }

    fn get_versioned(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        with_value: bool,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        self.get_value_start(key, at, if with_value { usize::MAX } else { 0 })
    }

    fn get_value_start(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        most: usize,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        Ok(match self.engine.get_versioned(key, at, most)? {
            GetVersioned::Ready(found) => Lookup::Ready(found),
            GetVersioned::NeedsDisk(job) => {
                Lookup::Disk(Box::new(move || Ok(job.run_versioned()?)))
            }
        })
    }

    fn get_superseded(
        &self,
        key: &[u8],
        at: SequenceNumber,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        Ok(match self.engine.get_superseded(key, at)? {
            GetVersioned::Ready(found) => Lookup::Ready(found),
            GetVersioned::NeedsDisk(job) => {
                Lookup::Disk(Box::new(move || Ok(job.run_superseded()?)))
            }
        })
    }

    fn frozen_reader(&self) -> Option<super::FrozenReader> {
        let read = self.engine.frozen_reader();
        Some(Box::new(move |key, at| Ok(read(key, at)?)))
    }
}

impl Scanner for EngineMachine {
    fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault> {
        self.slice(range)
    }

    fn scan_versioned(&self, range: &SliceRange<'_>) -> Result<Lookup<VersionedSlice>, ReadFault> {
        self.slice(range)
    }

    fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault> {
        Ok(match self.engine.count(&scan_options(range))? {
            Count::Done(slice) => Lookup::Ready(slice),
            Count::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?))),
        })
    }

    fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault> {
        Ok(match self.engine.changes(of)? {
            ChangesRead::Ready(changes) => Lookup::Ready(changes),
            ChangesRead::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?))),
        })
    }

    fn estimate_read(&self, extent: beachdb_engine::ReadExtent<'_>, at: SequenceNumber) -> usize {
        self.engine.estimate_read(extent, at)
    }
}

impl Prefetcher for EngineMachine {
    fn may_read_disk(&self) -> bool {
        self.engine.has_tables()
    }

    fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<beachdb_engine::ReadAhead> {
        self.engine.read_ahead(keys)
    }

    fn keep_read_ahead(&mut self, found: beachdb_engine::TableVersions) {
        self.engine.keep_read_ahead(found);
    }
}

impl Retention for EngineMachine {
    fn snapshot(&mut self) -> SequenceNumber {
        self.engine.snapshot()
    }

    fn snapshot_at(&mut self, seq: SequenceNumber) -> bool {
        self.engine.snapshot_at(seq)
    }

    fn release_snapshot(&mut self, seq: SequenceNumber) {
        self.engine.release_snapshot(seq);
    }

    fn keep_history(&mut self, floor: Option<SequenceNumber>) {
        self.engine.keep_history(floor);
    }

    fn keep_only(&mut self, range: &KeyRange) {
        self.engine.keep_only(range);
    }

    fn free(&mut self, lost: &KeyRange) {
        self.compact(&lost.start, &lost.end);
    }

    fn sample_history(&self, budget_bytes: u64) -> Option<crate::DiskRead<SequenceNumber>> {
        let job = self.engine.sample_history(budget_bytes)?;
        Some(Box::new(move || Ok(job.run()?)))
    }
}

impl Writer for EngineMachine {
    fn apply(
        &mut self,
        index: LogIndex,
        term: Term,
        user: Option<BatchRef<'_>>,
        internal: &[InternalOp],
    ) -> Applied {
        let applied = self.engine.apply(index, term, user, internal);
        self.note_freeze();
        applied
    }

    fn apply_with_tombstones(
        &mut self,
        index: LogIndex,
        term: Term,
        user: BatchRef<'_>,
        tombstones: &beachdb_base::batch::Tombstones,
        internal: &[InternalOp],
    ) -> Applied {
        let applied = self.engine.apply_with_tombstones(index, term, user, tombstones, internal);
        self.note_freeze();
        applied
    }

    fn apply_txn(
        &mut self,
        index: LogIndex,
        term: Term,
        changes: &[(Vec<u8>, txn::Change)],
        internal: &[InternalOp],
    ) -> Applied {
        let applied = self.engine.apply_txn(index, term, changes, internal);
        self.note_freeze();
        applied
    }

    fn apply_plan(
        &mut self,
        index: LogIndex,
        term: Term,
        plan: &txn::Plan,
        internal: &[InternalOp],
    ) -> Applied {
        let txn::Plan { changes, ranges, .. } = plan;
        let applied = self.engine.apply_txn_with_ranges(index, term, changes, ranges, internal);
        self.note_freeze();
        applied
    }

    fn continue_entry(&mut self, deleted: &[Bytes], internal: &[InternalOp]) {
        self.engine.continue_entry(deleted, internal);
    }

    fn skip_seqs(&mut self, last: SequenceNumber) {
        self.engine.skip_seqs(last);
    }

    fn number_keys_only(&mut self) {
        self.engine.number_keys_only();
    }

    fn version_puts(&mut self) {
        self.engine.version_puts();
    }
}

impl Transfer for EngineMachine {
    fn file_snapshot(
        &mut self,
        membership: (LogIndex, Membership),
    ) -> Option<Box<dyn SnapshotSource>> {
        Some(EngineSource::boxed(self.engine.file_snapshot()?, membership))
    }

    fn unflushed_snapshot(
        &self,
        through: LogIndex,
        membership: (LogIndex, Membership),
    ) -> Option<crate::DiskRead<Box<dyn SnapshotSource>>> {
        let job = self.engine.unflushed_snapshot(through)?;
        Some(Box::new(move || Ok(EngineSource::boxed(job.run()?, membership))))
    }

    fn snapshot_bytes(&self) -> u64 {
        self.engine.snapshot_bytes()
    }

    fn begin_install(&mut self, meta: &Arc<SnapshotMeta>) -> Result<Box<dyn SnapshotSink>, String> {
        let files = self.engine.begin_install((meta.index, meta.term), meta.bytes, &meta.body)?;
        Ok(Box::new(EngineSink { meta: Arc::clone(meta), files }))
    }

    fn install(&mut self, sink: Box<dyn SnapshotSink>) {
        let sink = sink.into_any().downcast::<EngineSink>().expect("a sink that this machine made");
        let EngineSink { meta, files } = *sink;
        self.installing = Some(meta);
        self.engine.install(files.condensing_rows(crate::replica::rows::sessions::condense));
    }
}

impl Files for EngineMachine {
    fn checkpoint(&mut self, dir: PathBuf, origin: Origin) -> Option<CheckpointWork> {
        Some(self.engine.checkpoint(dir, Some(origin)))
    }

    fn pin_tables(&self) -> Option<PinnedTables> {
        Some(self.engine.pin_tables())
    }

    fn compact(&mut self, start: &[u8], end: &[u8]) -> bool {
        self.engine.compact(start, (!end.is_empty()).then_some(end));
        self.note_freeze();
        true
    }

    fn scrub(&mut self, log: PathBuf) -> Option<Scrub> {
        Some(self.engine.scrub(Some((LogKind::RaftLog, log))))
    }

    fn tables(&self) -> Vec<u64> {
        self.engine.table_numbers()
    }
}

impl Background for EngineMachine {
    fn freeze(&mut self) {
        self.engine.freeze();
        self.note_freeze();
    }

    fn maintain(&mut self, now: Nanos, log_is_large: bool) {
        self.note_freeze();
        if self.engine.maintain(now, log_is_large) {
            self.flush_started_at = now;
        }
        self.note_freeze();
    }

    fn job_done(&mut self, done: Completion) -> Result<MachineOutcome, MachineError> {
        let finished_at = done.finished_at;
        let outcome = self.engine.job_done(done).map_err(|e| MachineError(Box::new(e)))?;
        self.note_compaction();
        match outcome {
            JobOutcome::NotMine(done) => Ok(MachineOutcome::NotMine(done)),
            JobOutcome::Nothing => Ok(MachineOutcome::Nothing),
            JobOutcome::Flushed { index, table, .. } => Ok(MachineOutcome::Flushed {
                index,
                table,
                ns: finished_at.since(self.flush_started_at),
            }),
            JobOutcome::SnapshotInstalled { index, term, rows } => {
                let meta = self.installing.take().expect("an install was asked for");
                let membership = meta.membership.clone();
                Ok(MachineOutcome::Installed { index, term, membership, rows })
            }
            JobOutcome::SnapshotFailed { reason } => {
                self.installing = None;
                Ok(MachineOutcome::InstallFailed { reason })
            }
        }
    }

    fn take_frozen(&mut self) -> Option<FrozenSize> {
        self.frozen.pop_front()
    }

    fn take_compacted(&mut self) -> Option<Compacted> {
        self.compacted.take()
    }
}

impl Tunable for EngineMachine {
    fn set_cache_bytes(&mut self, bytes: u64) {
        self.engine.set_cache_bytes(bytes);
    }

    fn set_memtable_bytes(&mut self, bytes: usize) {
        self.engine.set_memtable_bytes(bytes);
    }

    fn set_max_open_tables(&mut self, most: usize) {
        self.engine.set_max_open_tables(most);
    }

    fn write_dense_tables(&mut self, is_dense: bool) {
        self.engine.write_dense_tables(is_dense);
    }

    fn compress_dense_tables(&mut self) {
        self.engine.compress_dense_tables();
    }

    fn write_sections(&mut self, has_sections: bool) {
        self.engine.write_sections(has_sections);
    }

    fn set_short_of_space(&mut self, is_short: bool) {
        self.engine.set_short_of_space(is_short);
    }
}

impl Inspect for EngineMachine {
    fn internal_rows(&self) -> Result<Vec<(Vec<u8>, Bytes)>, ReadFault> {
        Ok(self.engine.internal_rows()?)
    }

    fn memory_bytes(&self) -> u64 {
        self.engine.memtable_bytes()
    }

    fn stats(&self) -> serde_json::Value {
        serde_json::to_value(self.engine.stats()).expect("figures are JSON")
    }

    fn engine_stats(&self) -> Option<EngineStats> {
        Some(self.engine.stats())
    }

    fn space(&self) -> Space {
        self.engine.space()
    }

    fn key_counts(&self) -> KeyCounts {
        self.engine.key_counts()
    }

    fn usage(&self, from: UsageCursor, end: Option<Vec<u8>>) -> crate::DiskRead<UsagePage> {
        let job = self.engine.usage(from, end);
        Box::new(move || Ok(job.run()?))
    }
}

/// A get of the engine.
struct EngineSeqRead(GetJob);

impl SeqRead for EngineSeqRead {
    fn prefetch(&self) {
        self.0.prefetch();
    }

    fn run(self: Box<Self>) -> Result<Option<SequenceNumber>, ReadFault> {
        Ok(self.0.run()?.map(|(seq, _)| seq))
    }
}

/// The engine's pinned sstables.
struct EngineSource {
    meta: Arc<SnapshotMeta>,
    files: FileSnapshot,
}

impl EngineSource {
    fn boxed(files: FileSnapshot, membership: (LogIndex, Membership)) -> Box<dyn SnapshotSource> {
        let (index, term) = files.applied();
        let bytes = files.bytes();
        let body = files.body().clone();
        let meta = Arc::new(SnapshotMeta { index, term, membership, bytes, body });
        Box::new(Self { meta, files })
    }
}

impl SnapshotSource for EngineSource {
    fn meta(&self) -> &Arc<SnapshotMeta> {
        &self.meta
    }

    fn read(&self, offset: u64, len: usize) -> SnapshotRead {
        let job = self.files.read(offset, len);
        Box::new(move || job.run().map_err(as_io_error))
    }

    fn check(&self, offset: u64, len: usize) -> SnapshotCheck {
        let job = self.files.read(offset, len);
        Box::new(move || job.check().map_err(as_io_error))
    }
}

fn as_io_error(e: EngineError) -> io::Error {
    io::Error::new(e.io().map_or(io::ErrorKind::Other, IoError::kind), e)
}

/// The sstables of a snapshot that is being received.
struct EngineSink {
    meta: Arc<SnapshotMeta>,
    files: SnapshotFiles,
}

impl SnapshotSink for EngineSink {
    fn meta(&self) -> &Arc<SnapshotMeta> {
        &self.meta
    }

    fn written(&self) -> u64 {
        self.files.written()
    }

    fn write(&mut self, offset: u64, data: Bytes) -> SinkJob {
        let job = self.files.write(offset, data);
        Box::new(move || {
            job.run().map_err(|fault| match fault {
                InstallFault::Refused(reason) => SinkFault::Refused(reason),
                InstallFault::Fatal(error) => SinkFault::Fatal(MachineError(Box::new(error))),
            })
        })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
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

impl From<Get> for Lookup<Option<Versioned>> {
    fn from(get: Get) -> Self {
        match get {
            Get::Found { seq, value } => Self::Ready(Some((seq, value))),
            Get::Missing => Self::Ready(None),
            Get::NeedsDisk(job) => Self::Disk(Box::new(move || Ok(job.run()?))),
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
