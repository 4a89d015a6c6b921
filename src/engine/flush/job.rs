//! The job of a flush, as a pure function: it writes a memtable to an sstable.
//!
//! Versions of a key that no reader can want any more are left out ([`Keep`]). Tombstones stay: a
//! flush does not know what older sstables hold.

use crate::context::Context;
use crate::edit::TableMeta;
use crate::error::EngineError;
use crate::gc::{Keep, Verdict};
use crate::manifest::remove_or_warn;
use crate::memtable::{MemIter, Memtable};
use crate::memtables::Frozen;
use crate::options::TableFormat;
use crate::range_delete::RangeDeletes;
use crate::table_dir::TableDir;
use crate::version::LiveTable;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::ValueKind;
use beachdb_env::{File, OpenMode};
use beachdb_sstable::{TableBuilder, TableSummary};
use std::path::Path;
use std::sync::Arc;

/// Share of versions, one of so many, that stay for pinned snapshots only, from which on an sstable
/// is marked for it.
const KEPT_SHARE: u64 = 10;
/// So many entries before its turn the memory of one is asked for: they lie in the order in which
/// they were written, and each would be waited for.
const PREFETCHED: usize = 8;

/// The input of an sstable build.
pub(crate) struct BuildJob {
    pub dir: TableDir,
    pub number: u64,
    pub memtable: Arc<Memtable>,
    /// Those live when the flush began, all of the memtable's among them.
    pub deletes: Arc<RangeDeletes>,
    pub horizon: SequenceNumber,
    pub row_horizon: SequenceNumber,
    pub format: TableFormat,
}

/// An sstable that is on the disk and in no manifest yet.
#[derive(Default)]
pub(crate) struct Built {
    /// `None`: everything was left out.
    pub sstable: Option<Arc<LiveTable>>,
    /// Versions left out.
    pub dropped: u64,
}

impl BuildJob {
    /// The build of a frozen memtable as the sstable `number`.
    pub fn new(cx: &Context, frozen: &Frozen, number: u64) -> Self {
        let horizon = cx.history.horizon(frozen.last_seq, cx.versions.durable());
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

    /// Builds, syncs, and opens the sstable. Leaves no file behind when it may be built again.
    pub fn run(self) -> Result<Built, EngineError> {
        let path = self.dir.file(self.number);
        let built = self.build(&path);
        if built.as_ref().is_err_and(EngineError::may_build_again) {
            remove_or_warn(&*self.dir.disk, &path);
        }
        built
    }

    /// Writes and syncs the sstable, unless no version remains. Also returns the number of versions
    /// that were left out.
    pub fn write(&self, file: Arc<dyn File>) -> Result<(Option<TableMeta>, u64), EngineError> {
        let mut builder = self.format.builder(file);
        let dropped = add_visible(self, &mut builder)?;
        if dropped == self.memtable.len() as u64 {
            return Ok((None, dropped));
        }
        let summary = builder.finish()?;
        Ok((Some(meta_of(self.number, &summary, &self.deletes, self.horizon)), dropped))
    }

    fn build(&self, path: &Path) -> Result<Built, EngineError> {
        let (meta, dropped) = self.write(self.dir.disk.open(path, OpenMode::CreateNew)?)?;
        let Some(meta) = meta else {
            remove_or_warn(&*self.dir.disk, path);
            return Ok(Built { sstable: None, dropped });
        };
        // The contents and the name must both be durable before an edit names the sstable.
        if !beachdb_base::planted!(TableDirNotSynced) {
            self.dir.disk.sync_dir(&self.dir.path)?;
        }
        let sstable = self.dir.sstable(&meta);
        // What cannot be read back is not installed.
        sstable.open()?;
        Ok(Built { sstable: Some(sstable), dropped })
    }
}

/// Adds what a reader at or above `horizon` can see; returns how many versions were left out.
fn add_visible(job: &BuildJob, builder: &mut TableBuilder) -> Result<u64, EngineError> {
    let BuildJob { memtable, horizon, .. } = job;
    let mut dropped = 0;
    let mut keep = Keep::new(*horizon, job.row_horizon, &job.deletes);
    let mut iter = MemIter::new(Arc::clone(memtable));
    iter.seek_to_first();
    let mut ahead = MemIter::new(Arc::clone(memtable));
    ahead.seek_to_first();
    (0..PREFETCHED).for_each(|_| ahead.next());
    while let Some(entry) = iter.entry() {
        ahead.prefetch();
        ahead.next();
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

/// What the manifest says about a new sstable of level 0, from which all was left out that no
/// reader at or above `horizon` can see.
pub(crate) fn meta_of(
    number: u64,
    summary: &TableSummary,
    deletes: &RangeDeletes,
    horizon: SequenceNumber,
) -> TableMeta {
    let p = &summary.properties;
    let mut meta = TableMeta {
        level: 0,
        number,
        bytes: summary.bytes,
        entries: p.entries,
        deletes: p.deletes,
        smallest_seq: p.smallest_seq,
        largest_seq: p.largest_seq,
        smallest_key: p.smallest_key.clone(),
        largest_key: p.largest_key.clone(),
        cleared_to: 0,
    };
    let kept = p.entries - p.user_keys;
    meta.cleared_to = if kept > 0 && kept * KEPT_SHARE >= p.entries {
        // That is below its newest version: the mark of `TableMeta::has_outlived_snapshots`. (No
        // version is older than 1.)
        horizon.0.max(1)
    } else {
        deletes.cleared_to(&meta, horizon.0)
    };
    meta
}
