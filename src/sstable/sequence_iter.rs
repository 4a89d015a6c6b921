//! [`SequenceIter`]: reads the sequence index of an sstable.

use super::error::{Fault, TableError};
use super::format::{BLOCK_HEADER_BYTES, BlockType};
use super::sequences::take;
use super::table::{Table, read_stored};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct Pairs {
    payload: Bytes,
    at: usize,
    offset: u64,
    seq: u64,
}

impl Pairs {
    /// Reads sequence block `i` of a dense sstable from the disk.
    pub fn read(table: &Table, i: usize) -> Result<Self, TableError> {
        let (seq, handle) = table.dense().expect("it has an index").sequences.blocks[i];
        let stored = read_stored(&**table.file(), handle)?;
        let (payload, _) = table.unpack(BlockType::Sequences, handle, stored, 0)?;
        Ok(Self { payload, at: 0, offset: handle.offset + BLOCK_HEADER_BYTES as u64, seq })
    }

    /// The next sequence number, and a data block that has it.
    #[inline]
    pub fn next(&mut self, table: &Table) -> Result<Option<(u64, usize)>, TableError> {
        let mut rest = &self.payload[self.at..];
        if rest.is_empty() {
            return Ok(None);
        }
        // The first pair has the number that the directory names.
        let step = take(&mut rest).filter(|step| self.at > 0 || *step == 0);
        let seq = step.and_then(|step| self.seq.checked_add(step));
        let block = take(&mut rest).filter(|block| *block < table.data_blocks() as u64);
        let Some((seq, block)) = seq.zip(block) else {
            return Err(self.fault(table, "a sequence number and a data block"));
        };
        self.at = self.payload.len() - rest.len();
        self.seq = seq;
        Ok(Some((seq, block as usize)))
    }

    #[cold]
    pub fn fault(&self, table: &Table, expected: &str) -> TableError {
        let offset = self.offset + self.at as u64;
        Fault::new(offset, BlockType::Sequences.name(), expected, "other bytes")
            .in_file(table.file().path())
    }
}

/// Walks the sequence index of an sstable by ascending number. Blocks on the disk.
pub struct SequenceIter {
    table: Arc<Table>,
    seqs: Range<u64>,
    blocks: Range<usize>,
    /// The sequence blocks that were not read yet.
    unread: Range<usize>,
    pairs: Option<Pairs>,
}

impl SequenceIter {
    /// The pairs with one of these sequence numbers and one of these data blocks. `None` if the
    /// sstable has no index that covers the numbers.
    #[must_use]
    pub fn new(table: &Arc<Table>, seqs: Range<u64>, blocks: Range<usize>) -> Option<Self> {
        let first = seqs.start.max(table.properties().smallest_seq);
        let index = &table.dense().filter(|dense| dense.sequences.from <= first)?.sequences;
        let end = index.blocks.partition_point(|(first, _)| *first < seqs.end);
        let unread = index.block_of(first)..end;
        Some(Self { table: Arc::clone(table), seqs, blocks, unread, pairs: None })
    }

    /// The number of sequence blocks that the rest of the walk reads.
    #[must_use]
    pub fn unread_blocks(&self) -> usize {
        self.unread.len()
    }

    /// The next sequence number, and a data block that has it.
    pub fn next_pair(&mut self) -> Result<Option<(u64, usize)>, TableError> {
        loop {
            while let Some(pairs) = &mut self.pairs
                && let Some((seq, block)) = pairs.next(&self.table)?
            {
                if self.seqs.contains(&seq) && self.blocks.contains(&block) {
                    return Ok(Some((seq, block)));
                }
            }
            let Some(i) = self.unread.next() else { return Ok(None) };
            self.pairs = Some(Pairs::read(&self.table, i)?);
        }
    }
}
