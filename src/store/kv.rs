//! [`Machine`]: the state to which the log is applied, and from which reads are served.
//!
//! It is the [`Engine`], whose methods the node calls directly. This module adds only what the node
//! needs in another form: every read returns a [`Lookup`], and a snapshot carries Raft's
//! description. All calls run on the event loop and never block.
//!
//! # Snapshots between replicas
//! ```text
//!  leader    file_snapshot ─▶ SnapshotSource: meta; pinned until it is dropped
//!              └─▶ read(offset, len), as jobs in Lane::Replica
//!  follower  begin_install(meta) ─▶ SnapshotSink
//!              └─▶ write(offset, data), as jobs in Lane::Maintenance, one after the other
//!              └─▶ install(sink) ─ jobs ─▶ JobOutcome::SnapshotInstalled | SnapshotFailed
//! ```
//! A snapshot is the *durable* state of the machine. It ends at [`Engine::flushed_applied`],
//! and never forces a flush. It is immutable, and stays readable while its source is held, even
//! across applies, flushes, and installs.
//!
//! An install replaces everything in one step: a crash at any moment leaves the old state or the
//! new one (pitfall 25). While an install is in flight, the owner applies nothing, and begins no
//! other install. `proto-spec/snapshot.md` has the layout.

use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::recorder::{TraceEvent, TraceRing};
use beachdb_base::{LogIndex, Membership, Nanos, SequenceNumber};
use beachdb_engine::{
    ChangesRead, Count, CountSlice, Engine, FrozenSize, Get, GetVersioned, Scan, ScanOptions,
    ScanSlice, VersionedValue,
};
use beachdb_raft::message::SnapshotMeta;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

mod lookup;
pub mod small_ranges;
mod snapshot;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::kv::lookup::*;
pub use crate::kv::snapshot::{SnapshotSink, SnapshotSource};

/// The engine as the node's state machine.
pub struct Machine {
    engine: Engine,
    flush_started_at: Nanos,
    /// The numbers of freezes and compactions that are traced.
    traced: (u64, u64),
    /// The snapshot whose install is in flight.
    installing: Option<Arc<SnapshotMeta>>,
}

impl Deref for Machine {
    type Target = Engine;

    fn deref(&self) -> &Engine {
        &self.engine
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }
}

/// Reads.
impl Machine {
    /// Reads a key as of `at` (`None` = now).
    #[inline]
    pub fn get(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
    ) -> Result<Lookup<Option<Versioned>>, ReadFault> {
        Ok(match self.engine.get(key, at)? {
            Get::Found { seq, value } => Lookup::Ready(Some((seq, value))),
            Get::Missing => Lookup::Ready(None),
            Get::NeedsDisk(job) => Lookup::Disk(Box::new(|| Ok(job.run()?))),
        })
    }

    /// The same, with the version of the key. After its first `most` bytes, the value may be left
    /// out.
    pub fn get_versioned(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        most: usize,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        Ok(match self.engine.get_versioned(key, at, most)? {
            GetVersioned::Ready(found) => Lookup::Ready(found),
            GetVersioned::NeedsDisk(job) => Lookup::Disk(Box::new(|| Ok(job.run_versioned()?))),
        })
    }

    /// The sequence number that wrote the newest version of a key. The value is left out.
    pub fn get_seq(&self, key: &[u8]) -> Result<Get, ReadFault> {
        Ok(self.engine.get_versioned(key, None, 0)?.into())
    }

    /// Reads a value that a later change has replaced.
    pub fn get_superseded(
        &self,
        key: &[u8],
        at: SequenceNumber,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        Ok(match self.engine.get_superseded(key, at)? {
            GetVersioned::Ready(found) => Lookup::Ready(found),
            GetVersioned::NeedsDisk(job) => Lookup::Disk(Box::new(|| Ok(job.run_superseded()?))),
        })
    }

    /// Reads a bounded slice of a range.
    pub fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault> {
        self.slice(range)
    }

    /// The same, with the version of each key.
    pub fn scan_versioned(
        &self,
        range: &SliceRange<'_>,
    ) -> Result<Lookup<VersionedSlice>, ReadFault> {
        self.slice(range)
    }

    fn slice<T: From<ScanSlice>>(&self, range: &SliceRange<'_>) -> Result<Lookup<T>, ReadFault> {
        Ok(match self.engine.scan(&scan_options(range))? {
            Scan::Done(slice) => Lookup::Ready(slice.into()),
            Scan::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?.into()))),
        })
    }

    /// Counts the keys of a bounded slice, which may exceed the limits of `range`.
    pub fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault> {
        Ok(match self.engine.count(&scan_options(range))? {
            Count::Done(slice) => Lookup::Ready(slice),
            Count::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?))),
        })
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
    pub fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault> {
        Ok(match self.engine.changes(of)? {
            ChangesRead::Ready(changes) => Lookup::Ready(changes),
            ChangesRead::NeedsDisk(job) => Lookup::Disk(Box::new(move || Ok(job.run()?))),
        })
    }
}

/// Flushes and snapshots.
impl Machine {
    /// Wraps an open engine.
    #[must_use]
    pub fn new(engine: Engine) -> Self {
        let traced = (engine.freezes().0, engine.last_compaction().0);
        Self { engine, flush_started_at: Nanos::ZERO, traced, installing: None }
    }

    /// Called every turn and every tick: starts a flush when the memtable is large or
    /// `log_is_large`, and retries what failed for lack of space.
    pub fn maintain(&mut self, now: Nanos, log_is_large: bool) {
        if self.engine.maintain(now, log_is_large) {
            self.flush_started_at = now;
        }
    }

    /// When the last flush began.
    pub const fn flush_started_at(&self) -> Nanos {
        self.flush_started_at
    }

    /// Records the last freeze and the last compaction, if they are new.
    pub fn trace(&mut self, now: Nanos, trace: &mut TraceRing) {
        let (freezes, FrozenSize { entries, bytes }) = self.engine.freezes();
        let (compactions, work) = self.engine.last_compaction();
        if freezes != self.traced.0 {
            trace.record(now, TraceEvent::MemtableFrozen { entries, bytes });
        }
        if let Some(work) = work.filter(|_| compactions != self.traced.1) {
            let (level, ns) = (work.output.into(), work.ms.saturating_mul(1_000_000));
            trace.record(now, TraceEvent::Compaction { level, bytes: work.read_bytes, ns });
        }
        self.traced = (freezes, compactions);
    }

    /// Pins the durable state, to be sent to another replica; `None` if there is none, or if its
    /// description would be too large for any replica (the machine logs it). `membership` is the
    /// one in force at [`Engine::flushed_applied`], with the index of the entry that set it.
    pub fn file_snapshot(&mut self, membership: (LogIndex, Membership)) -> Option<SnapshotSource> {
        Some(SnapshotSource::new(self.engine.file_snapshot()?, membership))
    }

    /// Prepares to receive the snapshot that `meta` describes. Refuses it, with a reason for
    /// people, if it is not newer than the applied state (pitfall 24), or if its description is not
    /// valid.
    pub fn begin_install(&mut self, meta: &Arc<SnapshotMeta>) -> Result<SnapshotSink, String> {
        let files = self.engine.begin_install((meta.index, meta.term), meta.bytes, &meta.body)?;
        Ok(SnapshotSink { meta: Arc::clone(meta), files })
    }

    /// Installs a snapshot whose stream is complete and whose last write is done. The whole
    /// snapshot is checked first, and a damaged one changes nothing.
    pub fn install(&mut self, SnapshotSink { meta, files }: SnapshotSink) {
        self.installing = Some(meta);
        self.engine.install(files.condensing_rows(crate::session::condense));
    }

    /// The install has ended. Returns the membership in its description.
    pub fn end_install(&mut self) -> (LogIndex, Membership) {
        self.installing.take().expect("an install was asked for").membership.clone()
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
