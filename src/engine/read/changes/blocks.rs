//! Finds and reads the data blocks that have the next changes of a range.
//!
//! ```text
//!  sequence index of sstable 7:   41 ▸ block 3   44 ▸ block 0   52 ▸ block 3 │ …
//!  sequence index of sstable 9:   42 ▸ block 8   43 ▸ block 8                │ 60 ▸ block 1
//!                                 └────── about as many as fill the answer ───┘
//!  read: blocks 0 and 3 of sstable 7, and block 8 of sstable 9. The answer ends before 60.
//! ```

use super::smallest::Smallest;
use crate::error::EngineError;
use crate::manifest::version::LiveTable;
use beachdb_base::SequenceNumber;
use beachdb_base::limits::{CHANGE_BYTES, MAX_BATCH_BYTES};
use beachdb_sstable::{Fetch, SequenceIter, Table};
use std::collections::BinaryHeap;
use std::sync::Arc;

/// The data blocks with the smallest sequence numbers, about as many as fill an answer.
struct Candidates {
    /// A sequence number, the sstable and the block that have it, and the size of its change.
    heap: BinaryHeap<(u64, usize, usize, usize)>,
    bytes: usize,
    smallest: u64,
}

impl Candidates {
    /// Adds a block, and ends the answer before the numbers that no longer fit. The smallest number
    /// always stays.
    fn add(&mut self, new @ (seq, .., bytes): (u64, usize, usize, usize), found: &mut Smallest) {
        self.heap.push(new);
        self.bytes += bytes;
        self.smallest = self.smallest.min(seq);
        while let Some(&(largest, .., bytes)) = self.heap.peek()
            && largest > self.smallest
            && (self.bytes - bytes >= found.max_bytes || !found.wants(largest))
        {
            found.end_before(SequenceNumber(largest));
            self.bytes -= bytes;
            self.heap.pop();
        }
    }
}

/// Adds the next changes of the sstables to `found`. The sstables must be sorted by their smallest
/// sequence number. Only one is in use at a time, so the limit on open sstables holds.
pub(super) fn search(sstables: &[Arc<LiveTable>], found: &mut Smallest) -> Result<(), EngineError> {
    // 1. Choose the blocks.
    let mut candidates = Candidates { heap: BinaryHeap::new(), bytes: 0, smallest: u64::MAX };
    for (at, live) in sstables.iter().enumerate() {
        if !found.wants(live.meta.smallest_seq) {
            break;
        }
        let sstable = live.open()?;
        let [present, past] = sstable.blocks_of(found.first_key(), found.end.as_deref());
        let pairs = SequenceIter::new(&sstable, found.wanted(), present.start..past.end);
        // A range with fewer blocks than the index is cheaper to read whole.
        let Some(mut pairs) = pairs.filter(|it| it.unread_blocks() < present.len() + past.len())
        else {
            read(&sstable, present.chain(past), found)?;
            continue;
        };
        let bytes = average_change_bytes(&sstable);
        while let Some((seq, block)) = pairs.next_pair()?.filter(|(seq, _)| found.wants(*seq)) {
            if present.contains(&block) || past.contains(&block) {
                candidates.add((seq, at, block, bytes), found);
            }
        }
    }
    // 2. Read each block once, in the order of its file.
    let mut blocks: Vec<_> = candidates.heap.iter().map(|(_, at, i, _)| (*at, *i)).collect();
    blocks.sort_unstable();
    blocks.dedup();
    for same in blocks.chunk_by(|a, b| a.0 == b.0) {
        read(&sstables[same[0].0].open()?, same.iter().map(|(_, block)| *block), found)?;
    }
    Ok(())
}

fn average_change_bytes(sstable: &Table) -> usize {
    let properties = sstable.properties();
    let raw_bytes = properties.raw_key_bytes.saturating_add(properties.raw_value_bytes);
    CHANGE_BYTES + (raw_bytes / properties.entries).min(MAX_BATCH_BYTES as u64) as usize
}

fn read(
    sstable: &Arc<Table>,
    blocks: impl IntoIterator<Item = usize>,
    found: &mut Smallest,
) -> Result<(), EngineError> {
    let mut iter = sstable.iter_with(Fetch::Scan).lazy().without_caching_values();
    for block in blocks {
        iter.first_in_block(block, &found.wanted())?;
        while iter.valid() {
            let (key, trailer) = iter.key();
            if found.takes(key, trailer) {
                iter.load_value()?;
                found.add(iter.key().0, trailer, iter.value());
            }
            iter.next_in_block(&found.wanted())?;
        }
    }
    Ok(())
}
