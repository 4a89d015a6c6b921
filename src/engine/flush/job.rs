//! The background job of a flush: it writes a frozen memtable to a new sstable.
//!
//! The memtable is already sorted, so the job copies it in one pass. It drops the versions that no
//! reader can see any more ([`Keep`]). Tombstones stay, because a flush does not know what older
//! sstables hold.
//!
//! The job has immutable inputs and changes no engine state, so it can run on another thread. Its
//! sstable becomes part of the database only when a manifest edit names it. A crash before that
//! leaves an unused file, which the next open removes.

use crate::compaction::gc::{Keep, Verdict};
use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::edit::TableMeta;
use crate::manifest::remove_or_warn;
use crate::manifest::version::LiveTable;
use crate::memtable::list::Frozen;
use crate::memtable::{MemIter, Memtable};
use crate::options::TableFormat;
use crate::range_delete::RangeDeletes;
use crate::space::table_dir::TableDir;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::ValueKind;
use beachdb_env::{File, OpenMode};
use beachdb_sstable::{TableBuilder, TableSummary};
use std::path::Path;
use std::sync::Arc;

/// If at least one in this many versions is kept only for pinned snapshots, the sstable is marked
/// for a later rewrite.
const KEPT_SHARE: u64 = 10;
/// How many entries ahead the flush prefetches memory. Entries are stored in write order and read
/// in key order, so each would otherwise miss the CPU cache.
const PREFETCH_DISTANCE: usize = 8;

pub(crate) struct BuildJob {
    pub dir: TableDir,
    pub number: u64,
    pub memtable: Arc<Memtable>,
    /// The range deletes that were live when the flush began, including all of the memtable's.
    pub deletes: Arc<RangeDeletes>,
    /// The oldest sequence number that a reader may still need.
    pub horizon: SequenceNumber,
    /// The same for internal rows.
    pub row_horizon: SequenceNumber,
    pub format: TableFormat,
}

/// An sstable that is on the disk and in no manifest yet.
#[derive(Default)]
pub(crate) struct Built {
    /// `None` if every version was dropped.
    pub sstable: Option<Arc<LiveTable>>,
    pub dropped: u64,
}

impl BuildJob {
    pub fn new(cx: &Context, frozen: &Frozen, number: u64) -> Self {
        let horizon = cx.history.horizon(frozen.last_seq, cx.versions.durable());
        debug_assert!(horizon <= frozen.last_seq);

        Self {
            dir: cx.dir.clone(),
            number,
            memtable: Arc::clone(&frozen.memtable),
            deletes: Arc::clone(cx.range_deletes.all()),
            horizon,
            row_horizon: cx.row_horizon(),
            format: cx.table_format(horizon),
        }
    }

    /// Builds, syncs, and opens the sstable. After an error that allows a retry, removes the file.
    pub fn run(self) -> Result<Built, EngineError> {
        let path = self.dir.file(self.number);
        let built = self.build(&path);
        if let Err(error) = &built
            && error.may_build_again()
        {
            remove_or_warn(&*self.dir.disk, &path);
        }
        built
    }

    /// Writes and syncs the sstable, unless no version remains. Also returns the number of versions
    /// that were left out.
    pub fn write(&self, file: Arc<dyn File>) -> Result<(Option<TableMeta>, u64), EngineError> {
        let mut builder = self.format.builder(file);
        let dropped = add_visible(self, &mut builder)?;
        debug_assert!(dropped <= self.memtable.len() as u64);
        if dropped == self.memtable.len() as u64 {
            return Ok((None, dropped));
        }

        let summary = builder.finish()?;
        let meta = meta_of(self.number, &summary, &self.deletes, self.horizon);
        Ok((Some(meta), dropped))
    }

    fn build(&self, path: &Path) -> Result<Built, EngineError> {
        let file = self.dir.disk.open(path, OpenMode::CreateNew)?;
        let (meta, dropped) = self.write(file)?;
        let Some(meta) = meta else {
            remove_or_warn(&*self.dir.disk, path);
            return Ok(Built { sstable: None, dropped });
        };

        // The contents and the name must both be durable before an edit names the sstable.
        if !beachdb_base::planted!(TableDirNotSynced) {
            self.dir.disk.sync_dir(&self.dir.path)?;
        }

        // Open the sstable now, so that an unreadable file never replaces the memtable.
        let sstable = self.dir.sstable(&meta);
        sstable.open()?;
        Ok(Built { sstable: Some(sstable), dropped })
    }
}

/// Adds the versions that a reader at or above the horizon can see. Returns the number of dropped
/// versions.
fn add_visible(job: &BuildJob, builder: &mut TableBuilder) -> Result<u64, EngineError> {
    let BuildJob { memtable, horizon, .. } = job;
    let mut dropped = 0;
    let mut keep = Keep::new(*horizon, job.row_horizon, &job.deletes);
    let mut iter = MemIter::new(Arc::clone(memtable));
    iter.seek_to_first();

    // A second iterator runs ahead, and loads the entries into the CPU cache.
    let mut ahead = MemIter::new(Arc::clone(memtable));
    ahead.seek_to_first();
    for _ in 0..PREFETCH_DISTANCE {
        ahead.next();
    }

    while let Some(entry) = iter.entry() {
        ahead.prefetch();
        ahead.next();

        // Assume that an older sstable holds the key, so that its tombstone is kept.
        match keep.judge(entry.key, entry.trailer, || true) {
            Verdict::Hidden | Verdict::Spent => dropped += 1,
            Verdict::Keep
                if beachdb_base::planted!(TombstonesDropped)
                    && entry.trailer & 0xff == ValueKind::Delete as u64 => {}
            Verdict::Keep => builder.add(entry.key, entry.trailer, entry.value)?,
        }
        iter.next();
    }
    Ok(dropped)
}

/// The manifest's description of a new sstable, at level 0. The sstable must hold only versions
/// that a reader at or above `horizon` can see.
pub(crate) fn meta_of(
    number: u64,
    summary: &TableSummary,
    deletes: &RangeDeletes,
    horizon: SequenceNumber,
) -> TableMeta {
    let properties = &summary.properties;
    let mut meta = TableMeta {
        level: 0,
        number,
        bytes: summary.bytes,
        entries: properties.entries,
        deletes: properties.deletes,
        smallest_seq: properties.smallest_seq,
        largest_seq: properties.largest_seq,
        smallest_key: properties.smallest_key.clone(),
        largest_key: properties.largest_key.clone(),
        cleared_to: 0,
    };

    // Every version but the newest of its key was kept for readers at older sequence numbers.
    let old_versions = properties.entries - properties.user_keys;
    meta.cleared_to = if old_versions > 0 && old_versions * KEPT_SHARE >= properties.entries {
        // A nonzero value below the newest version marks the sstable for
        // `TableMeta::has_outlived_snapshots`. Raising 0 to 1 is safe: no version is older than 1.
        horizon.0.max(1)
    } else {
        deletes.cleared_to(&meta, horizon.0)
    };
    meta
}
