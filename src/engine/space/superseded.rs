//! [`HistorySample`]: estimates how far the history floor must rise to fit a budget of bytes.
//!
//! The size of the history is the bytes of the versions that only the history keeps. No write knows
//! what it supersedes, so a job samples the sstables at equal distances:
//!
//! ```text
//!  a sampled version ─▶ the change that ended it: the next version of its key, or a range delete
//!  the samples that ended last and fit the budget stay ─▶ the floor passes the others
//! ```
//!
//! The cost depends on the number of samples, not on the size of the database. The estimate needs
//! no stored state, so it survives restarts. A change counts after its flush; a range delete counts
//! immediately.
//!
//! After a failed flush, the job also measures the memtable of this flush. That memtable may fit on
//! the disk without its old versions.

use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::Version;
use crate::memtable::{MemIter, Memtable};
use crate::range_delete::RangeDeletes;
use crate::space::sampler::{Sampler, first_end};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use std::sync::Arc;

/// A budget is measured by this many samples.
const SAMPLES_PER_BUDGET: u64 = 256;
const MAX_SAMPLES: u64 = 4_096;
/// Bounds the memory for the keys of the samples.
const SAMPLES_AT_ONCE: usize = 256;
/// Closer samples would mostly find the same version again.
const MIN_STEP_BYTES: u64 = 128;

/// The job that measures the history.
#[derive(Debug)]
pub struct HistorySample {
    version: Arc<Version>,
    deletes: Arc<RangeDeletes>,
    /// The memtable that the disk has no space for.
    unflushed: Option<Arc<Memtable>>,
    budget_bytes: u64,
}

impl HistorySample {
    pub(crate) fn new(cx: &Context, budget_bytes: u64) -> Option<Self> {
        let unflushed = if cx.read_only.is_some() { cx.memtables.frozen().front() } else { None };
        if unflushed.is_none() && cx.versions.current().bytes() <= budget_bytes {
            return None;
        }
        Some(Self {
            version: Arc::clone(cx.versions.current()),
            deletes: Arc::clone(cx.range_deletes.all()),
            unflushed: unflushed.map(|frozen| Arc::clone(&frozen.memtable)),
            budget_bytes,
        })
    }

    /// The lowest floor at which the history fits the budget; 0 if all of it fits. Blocks on the
    /// disk.
    ///
    /// # Errors
    /// An sstable cannot be read.
    pub fn run(self) -> Result<SequenceNumber, EngineError> {
        let step = self.budget_bytes / SAMPLES_PER_BUDGET;
        let step = step.max(self.version.bytes() / MAX_SAMPLES).max(MIN_STEP_BYTES);
        let sampler = Sampler { version: &self.version, deletes: &self.deletes };
        let mut ends = Vec::new();
        let mut offset = step / 2;
        for sstable in self.version.tables() {
            while offset < sstable.meta.bytes {
                let offsets = (offset..sstable.meta.bytes).step_by(step as usize);
                let samples = sampler.samples(sstable, offsets.take(SAMPLES_AT_ONCE))?;
                offset += step * samples.len() as u64;
                ends.extend(samples.into_iter().filter_map(|sample| sample.end));
            }
            offset -= sstable.meta.bytes;
        }
        ends.sort_unstable();
        let excess = ends.iter().rev().nth((self.budget_bytes / step) as usize);
        // A change at the floor still has its previous version.
        let floor = excess.map_or(SequenceNumber::ZERO, |end| end.next());
        Ok(floor.max(self.unflushed_floor()))
    }

    /// The lowest floor at which the flush omits all superseded versions. They have no budget,
    /// because each of them may keep the flush from fitting.
    fn unflushed_floor(&self) -> SequenceNumber {
        let Some(memtable) = &self.unflushed else { return SequenceNumber::ZERO };

        // The versions of a key are adjacent, and the newest comes first.
        let mut floor = SequenceNumber::ZERO;
        let mut previous: Option<(&[u8], u64)> = None;
        let mut iter = MemIter::new(&**memtable);
        iter.seek_to_first();
        while let Some(entry) = iter.entry_ref() {
            let seq = entry.trailer >> 8;
            let next = previous.filter(|(key, _)| *key == entry.key).map(|(_, next)| next);
            if !entry.key.starts_with(RESERVED_KEY_PREFIX)
                && let Some(end) = first_end(&self.deletes, entry.key, seq, next)
            {
                floor = floor.max(end.next());
            }
            previous = Some((entry.key, seq));
            iter.next();
        }
        floor
    }
}
