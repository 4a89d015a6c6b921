//! Compacts a range whose tombstones cost readers more than the compaction would.
//!
//! A queue is the usual cause: each read of its head passes over all deleted entries. The
//! [policy](super::policy) sees only sstables that consist mostly of tombstones. It sees neither
//! the memtables, nor a small range with many of them.
//!
//! So scans report the tombstones that they pass over, and that no reader needs any more. Like
//! LevelDB's count of seeks, the reports add up to a credit for each range. The range is compacted
//! when its credit covers the sstables that this would rewrite.
//!
//! Invariant: each compaction uses up its credit. So these compactions take about as much time as
//! readers have lost before, even if they cannot remove the tombstones.

use super::Shape;
use crate::context::Context;
use crate::manifest::edit::MAX_LEVELS;
use crate::memtable::MemIter;
use beachdb_base::SequenceNumber;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A slice that passes over fewer tombstones reports nothing.
const MIN_REPORTED: usize = 128;
/// A range is not compacted for fewer tombstones.
const MIN_CREDIT: u64 = 8_192;
/// A compaction merges about this many bytes in the time that a scan needs for one tombstone.
const BYTES_PER_TOMBSTONE: u64 = 64;
/// The most ranges with a credit. A further one replaces the one with the least.
const MAX_RANGES: usize = 8;

#[derive(Debug)]
struct Credit {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    tombstones: u64,
    /// Whether it has grown since it was last compared with the cost.
    is_new: bool,
}

impl Credit {
    /// The horizon has risen from `before`. If it has passed all tombstones of the active memtable,
    /// they count as read once. The first reader of a quiet queue then need not pay for them.
    fn released(cx: &Context, before: SequenceNumber) -> Option<Self> {
        let active = cx.memtables.active();
        if active.last_delete() <= before || active.last_delete() > cx.horizon() {
            return None;
        }

        let mut keys = MemIter::new(active);
        keys.seek_to_first();
        let start = keys.entry().map(|entry| entry.key.to_vec()).unwrap_or_default();
        keys.seek_to_last();
        let end = keys.entry().map(|entry| [entry.key, b"\0"].concat());
        Some(Self { start, end, tombstones: active.deletes() as u64, is_new: true })
    }

    /// Whether the credit covers the sstables that a compaction of its range would rewrite.
    fn pays(&self, cx: &Context, Shape { levels, base, .. }: &Shape) -> bool {
        if self.tombstones < MIN_CREDIT {
            return false;
        }

        // The memtable is flushed, and level 0 is merged with the whole base level.
        let whole = levels[0].bytes + levels[usize::from(*base)].bytes;
        let deeper =
            (base + 1..MAX_LEVELS).flat_map(|level| cx.versions.current().level(level).iter());
        let inside = deeper.filter(|sstable| sstable.overlaps(&self.start, self.end.as_deref()));
        let cost = whole + inside.map(|sstable| sstable.meta.bytes).sum::<u64>();
        self.tombstones.saturating_mul(BYTES_PER_TOMBSTONE) >= cost
    }

    fn meets(&self, other: &Self) -> bool {
        let reaches = |a: &Self, b: &Self| a.end.as_ref().is_none_or(|end| *end >= b.start);
        reaches(self, other) && reaches(other, self)
    }

    fn join(self, other: Self) -> Self {
        Self {
            start: self.start.min(other.start),
            end: self.end.zip(other.end).map(|(a, b)| a.max(b)),
            tombstones: self.tombstones + other.tombstones,
            is_new: true,
        }
    }
}

/// The ranges in which scans have met garbage. Scans on any thread add to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Garbage(Arc<Mutex<Vec<Credit>>>);

impl Garbage {
    /// Where a scan that begins now reports; `None` if compactions are not automatic.
    pub fn sink(&self, cx: &Context) -> Option<GarbageSink> {
        let is_automatic = cx.options.compaction.automatic;
        is_automatic.then(|| GarbageSink { garbage: self.clone(), horizon: cx.horizon() })
    }

    /// Uses up a credit that has grown enough, and returns its range. `released` is the earlier
    /// horizon, if the history floor has just changed.
    pub fn take_due(
        &self,
        cx: &Context,
        shape: &Shape,
        released: Option<SequenceNumber>,
    ) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
        let is_due =
            |credit: &mut Credit| std::mem::take(&mut credit.is_new) && credit.pays(cx, shape);
        let Credit { start, end, tombstones, .. } =
            match released.and_then(|before| Credit::released(cx, before)) {
                Some(credit) if credit.pays(cx, shape) => credit,
                _ => self.lock().extract_if(.., is_due).next()?,
            };

        log::info!("compaction: deleted keys slow down reads of a range tombstones={tombstones}");
        Some((start, end))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Credit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(crate) struct GarbageSink {
    garbage: Garbage,
    /// A compaction could remove the tombstones up to this sequence number.
    pub horizon: SequenceNumber,
}

impl GarbageSink {
    /// Reports that a scan has skipped this many tombstones in `start..end`.
    pub fn report(&self, start: &[u8], end: Option<&[u8]>, tombstones: usize) {
        if tombstones < MIN_REPORTED {
            return;
        }
        let end = end.map(<[u8]>::to_vec);
        let new =
            Credit { start: start.to_vec(), end, tombstones: tombstones as u64, is_new: true };
        let mut credits = self.garbage.lock();
        let met: Vec<_> = credits.extract_if(.., |credit| credit.meets(&new)).collect();
        credits.sort_by_key(|credit| std::cmp::Reverse(credit.tombstones));
        credits.truncate(MAX_RANGES - 1);
        credits.push(met.into_iter().fold(new, Credit::join));
    }
}
