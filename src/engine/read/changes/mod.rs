//! [`read`]: every change of a range since a sequence number, for watches and change
//! feeds.
//!
//! ```text
//!  from ──────────────────────────────────────────────▶ through       sequence numbers
//!  │ tables, then frozen memtables: a job              │ active memtable: at once
//!  └───────────────┬───────────────────────────────────┴──────┬─────
//!                  ▼                                          ▼
//!          [`Smallest`] keeps the smallest numbers that fit into the answer
//! ```
//!
//! A read that begins in the sstables stops before the active memtable, and the next read continues
//! there. So the active memtable is never copied for a job.
//!
//! | file | what |
//! |---|---|
//! | `smallest` | the bounded answer |
//! | `blocks` | which blocks of the sstables are read |
//! | here | which sources are read, in which order |
//!
//! Sstables are in key order, and the answer is in the order of sequence numbers. The sequence
//! index of a dense sstable names the blocks with the next changes, so a catch-up takes time in
//! proportion to its changes. In other sstables, a job reads every block of the range. It begins
//! with the oldest sstable, because the answer may be full before the newer ones have their turn.
//!
//! Invariants:
//! - A version is in one source only, and is one change. So is a range delete.
//! - The answer has all changes of its range up to [`Changes::through`]. What is missing was never
//!   written.
//! - Keys under [`RESERVED_KEY_PREFIX`] are never part of it.

mod blocks;
mod smallest;

use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::LiveTable;
use crate::memtable::Memtable;
#[cfg(doc)]
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::txn::{Change as TxnChange, DeletedRange};

use smallest::Smallest;
use std::sync::Arc;

/// The distance between the positions of a transaction's range deletes. It exceeds the number of
/// its changes.
const RANGE_POSITION_STEP: u32 = 1 << 20;

/// The [positions](beachdb_base::key_version::position) of the changes of a transaction.
///
/// A range delete stores no position. The k-th one of its sequence number, counted from 1, is at k
/// steps of [`RANGE_POSITION_STEP`]. The positions of the later changes include these steps.
pub(crate) fn positions(
    changes: &[(Vec<u8>, TxnChange)],
    ranges: &[DeletedRange],
) -> impl Iterator<Item = u32> {
    let is_sorted = ranges.is_empty() && changes.is_sorted_by_key(|(key, _)| key);
    (0..changes.len()).map(move |n| {
        let steps = ranges.partition_point(|range| range.follows <= n) as u32;
        if is_sorted { 0 } else { steps * RANGE_POSITION_STEP + steps + n as u32 }
    })
}

/// The changes of a range, or the work that finds them.
#[derive(Debug)]
pub enum ChangesRead {
    /// Answered from memory.
    Ready(Changes),
    /// Sstables or frozen memtables may have some.
    NeedsDisk(ChangesJob),
}

impl ChangesRead {
    /// The changes. Blocks on the disk if it has to.
    pub fn run(self) -> Result<Changes, EngineError> {
        match self {
            Self::Ready(changes) => Ok(changes),
            Self::NeedsDisk(job) => job.run(),
        }
    }
}

/// The search for changes: pure, over immutable inputs, for
/// [`Lane::Read`](beachdb_env::Lane::Read). It may read whole sstables, so the owner runs one at a
/// time, and other reads keep a thread.
#[derive(Debug)]
pub struct ChangesJob {
    found: Smallest,
    /// The sstable with the smallest sequence number first.
    sstables: Vec<Arc<LiveTable>>,
    /// Oldest first.
    frozen: Vec<Arc<Memtable>>,
}

impl ChangesJob {
    /// Reads the changes. Blocks on the disk. An error concerns this read only.
    pub fn run(mut self) -> Result<Changes, EngineError> {
        blocks::search(&self.sstables, &mut self.found)?;
        for memtable in &self.frozen {
            self.found.add_memtable(memtable, usize::MAX);
        }
        Ok(self.found.finish())
    }
}

/// The changes of a range, or the job that finds them. Never blocks.
pub(crate) fn read(cx: &Context, of: &ChangesOf<'_>) -> Result<ChangesRead, EngineError> {
    let durable = cx.versions.durable();
    let floor = cx.history.floor().unwrap_or_else(|| cx.memtables.last_seq().next());
    let oldest = floor.max(durable.oldest_readable.next());
    if of.from < oldest {
        return Err(EngineError::SnapshotTooOld { seq: of.from, oldest_readable: oldest });
    }

    let through = of.through.min(cx.memtables.last_seq());
    let mut found = Smallest::new(of, through);
    if through < of.from {
        return Ok(ChangesRead::Ready(found.finish()));
    }

    let has_some = |first: u64, last: u64| first <= through.0 && last >= of.from.0;
    let sstables = cx.versions.current().tables().filter(|sstable| {
        has_some(sstable.meta.smallest_seq, sstable.meta.largest_seq)
            && sstable.overlaps(of.start, of.end)
    });
    let mut sstables: Vec<_> = sstables.cloned().collect();
    let frozen = cx.memtables.frozen().iter();
    let frozen = frozen.filter(|f| !f.memtable.is_empty() && f.last_seq >= of.from);
    let frozen: Vec<_> = frozen.map(|f| Arc::clone(&f.memtable)).collect();

    let needs_job = !sstables.is_empty() || !frozen.is_empty();
    if needs_job {
        // The answer ends where the active memtable begins.
        found.end_before(cx.frozen_seq().next());
    } else {
        found.add_memtable(cx.memtables.active(), SCAN_SLICE_STEPS);
    }

    let mut last = (0, 0);
    for delete in cx.range_deletes.all().between(of.from, through) {
        let before = if last.0 == delete.seq { last.1 } else { 0 };
        last = (delete.seq, before + RANGE_POSITION_STEP);
        found.add_range_delete(delete, last.1);
    }

    if !needs_job {
        return Ok(ChangesRead::Ready(found.finish()));
    }
    sstables.sort_by_key(|sstable| sstable.meta.smallest_seq);
    Ok(ChangesRead::NeedsDisk(ChangesJob { found, sstables, frozen }))
}
