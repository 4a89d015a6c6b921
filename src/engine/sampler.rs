//! [`Sampler`]: picks versions in sstables, and finds the changes that have superseded them.

use super::error::EngineError;
use super::merge::{Merge, table_sources};
use super::range_delete::RangeDeletes;
use super::version::{LiveTable, Version};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::ValueKind;

/// A section gets at most one sample for this many bytes.
const MIN_SAMPLE_BYTES: u64 = 1_024;

#[derive(Debug)]
pub(crate) struct Sample {
    pub key: Vec<u8>,
    pub seq: u64,
    /// The change that superseded the version; `None` if it is live. A tombstone ends itself.
    pub end: Option<SequenceNumber>,
    pub is_tombstone: bool,
}

pub(crate) struct Sampler<'a> {
    all: Merge<'static>,
    deletes: &'a RangeDeletes,
}

impl<'a> Sampler<'a> {
    pub fn new(version: &Version, deletes: &'a RangeDeletes) -> Self {
        Self { all: Merge::new(table_sources(version).collect()), deletes }
    }

    /// Takes at most `most` samples of each section, with the bytes that each represents. The
    /// current versions thus get their own samples, even if most of the sstable is superseded.
    pub fn sections(
        &mut self,
        sstable: &LiveTable,
        most: u64,
    ) -> Result<Vec<(Sample, u64)>, EngineError> {
        let (table, bytes) = (sstable.open()?, sstable.meta.bytes);
        let [present, all] = [table.present_blocks(), table.data_blocks()]
            .map(|end| table.stored_bytes(0..end) as u128);
        let border = (u128::from(bytes) * present / all.max(1)) as u64;

        let mut samples = Vec::new();
        for (start, len) in [(0, border), (border, bytes - border)] {
            let count = len.div_ceil(MIN_SAMPLE_BYTES).min(most);
            for n in 0..count {
                let [from, to] = [n, n + 1].map(|n| start + len * n / count);
                samples.push((self.sample(sstable, from.midpoint(to))?, to - from));
            }
        }
        Ok(samples)
    }

    /// The version that accounts for the byte at `offset`. Blocks on the disk.
    pub fn sample(&mut self, sstable: &LiveTable, offset: u64) -> Result<Sample, EngineError> {
        let (key, trailer) = sstable.open()?.sample(offset, sstable.meta.bytes)?;
        let seq = trailer >> 8;
        let is_tombstone = trailer as u8 == ValueKind::Delete as u8;

        let end = if key.starts_with(RESERVED_KEY_PREFIX) {
            None
        } else if is_tombstone {
            Some(SequenceNumber(seq))
        } else {
            self.all.seek_for_prev(&key, (seq + 1) << 8)?;
            let next = self.all.key().filter(|(found, _)| *found == key).map(|(_, next)| next >> 8);
            first_end(self.deletes, &key, seq, next)
        };
        Ok(Sample { key, seq, end, is_tombstone })
    }
}

/// The earliest of a key's `next` version and the range deletes that cover its version `seq`.
pub(crate) fn first_end(
    deletes: &RangeDeletes,
    key: &[u8],
    seq: u64,
    next: Option<u64>,
) -> Option<SequenceNumber> {
    deletes.first_after(key, seq).into_iter().chain(next).min().map(SequenceNumber)
}
