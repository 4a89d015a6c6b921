//! [`Sampler`]: picks versions in sstables, and finds the changes that have superseded them.

use crate::error::EngineError;
use crate::manifest::version::{LiveTable, Version};
use crate::range_delete::RangeDeletes;
use crate::read::merge::{Merge, Source, table_sources};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::ValueKind;
use std::sync::Arc;

/// A section gets at most one sample for this many bytes.
const MIN_SAMPLE_BYTES: u64 = 1_024;

#[derive(Debug)]
pub(crate) struct Sample {
    pub key: Vec<u8>,
    pub seq: u64,
    /// The change that superseded the version; `None` if it is live. A tombstone ends itself.
    pub end: Option<SequenceNumber>,
    pub is_tombstone: bool,
    /// Its sstable has a newer version of the key.
    pub is_past: bool,
}

pub(crate) struct Sampler<'a> {
    pub version: &'a Version,
    pub deletes: &'a RangeDeletes,
}

impl Sampler<'_> {
    /// Takes at most `most` samples of each section, with the bytes that each represents. The
    /// current versions thus get their own samples, even if most of the sstable is superseded.
    pub fn sections(
        &self,
        sstable: &LiveTable,
        most: u64,
    ) -> Result<Vec<(Sample, u64)>, EngineError> {
        let (table, bytes) = (sstable.open()?, sstable.meta.bytes);
        let [present, all] = [table.present_blocks(), table.data_blocks()]
            .map(|end| table.stored_bytes(0..end) as u128);
        let border = (u128::from(bytes) * present / all.max(1)) as u64;

        let mut parts = Vec::new();
        for (start, len, is_past) in [(0, border, false), (border, bytes - border, true)] {
            let count = len.div_ceil(MIN_SAMPLE_BYTES).min(most);
            for n in 0..count {
                let [from, to] = [n, n + 1].map(|n| start + len * n / count);
                parts.push((from, to, is_past));
            }
        }
        let samples =
            self.samples(sstable, parts.iter().map(|(from, to, _)| from.midpoint(*to)))?;
        let weigh = |(sample, (from, to, is_past))| (Sample { is_past, ..sample }, to - from);
        Ok(samples.into_iter().zip(parts).map(weigh).collect())
    }

    /// The versions that account for the bytes at these offsets. Blocks on the disk.
    pub fn samples(
        &self,
        sstable: &LiveTable,
        offsets: impl Iterator<Item = u64>,
    ) -> Result<Vec<Sample>, EngineError> {
        // 1. Pick the versions. Only a put of a user's key can be ended by a later version.
        let table = sstable.open()?;
        let (mut samples, mut puts) = (Vec::new(), Vec::new());
        for offset in offsets {
            let (key, trailer) = table.sample(offset, sstable.meta.bytes)?;
            let seq = trailer >> 8;
            let is_tombstone = trailer as u8 == ValueKind::Delete as u8;
            let end = if key.starts_with(RESERVED_KEY_PREFIX) {
                None
            } else if is_tombstone {
                Some(SequenceNumber(seq))
            } else {
                puts.push(samples.len());
                first_end(self.deletes, &key, seq, None)
            };
            samples.push(Sample { key, seq, end, is_tombstone, is_past: false });
        }

        // 2. Search one sorted run at a time, because the indexes of all may not fit into memory.
        for source in table_sources(self.version) {
            let mut run = Merge::new(vec![source]);
            for &put in &puts {
                let Sample { key, seq, end, .. } = &mut samples[put];
                run.seek_for_prev(key, (*seq + 1) << 8)?;
                let next = run.key().filter(|(found, _)| found == key);
                *end =
                    next.map(|(_, next)| SequenceNumber(next >> 8)).into_iter().chain(*end).min();
            }
        }
        Ok(samples)
    }
}

/// Counts the reserved keys that have a value in an sstable. They are too small for samples, and
/// may be as many as all other keys. Blocks on the disk.
pub(crate) fn reserved_puts(sstable: &Arc<LiveTable>) -> Result<u64, EngineError> {
    let first = sstable.meta.smallest_key.as_slice();
    if first > RESERVED_KEY_PREFIX && !first.starts_with(RESERVED_KEY_PREFIX) {
        return Ok(0);
    }

    let mut keys = Merge::new(vec![Source::once([Arc::clone(sstable)])]);
    keys.seek(RESERVED_KEY_PREFIX, u64::MAX)?;
    let mut puts = 0;
    while let Some((_, trailer)) =
        keys.key().filter(|(key, _)| key.starts_with(RESERVED_KEY_PREFIX))
    {
        puts += u64::from(trailer as u8 != ValueKind::Delete as u8);
        keys.pass_versions()?;
    }
    Ok(puts)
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
