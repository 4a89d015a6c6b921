//! The sequence index of a dense sstable: which data blocks have which sequence numbers.
//!
//! ```text
//!  directory         first number 41 ─▶ │ 41: block 7 │ 42: block 0 │ 42: block 3 │ …
//!  (a property)      first number 90 ─▶ │ 90: block 3 │ 93: block 1 │ …      sequence blocks
//! ```
//!
//! A watch needs changes in the order of their numbers, but entries are in key order. With the
//! index, it reads only the data blocks that have its next changes. Layout:
//! `proto-spec/sstable.md`, *Sequence index*.
//!
//! Invariants:
//! - The index has one pair for each number from [`SequenceIndex::from`] on, and each data block
//!   with this number. Older numbers are left out, because no watch can ask for them.
//! - Pairs strictly ascend, also from block to block.

use super::error::{Fault, TableError};
use super::format::{self, BLOCK_HEADER_BYTES, BlockHandle, COMPRESSION_NONE, Contents};
use super::section::Section;
use super::table::{Table, read_stored};
use beachdb_base::varint;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The longest encoding of a pair.
const MAX_PAIR_BYTES: usize = 15;

/// Marks the number of a block within the past, until the size of the present is known.
const IN_PAST: u32 = 1 << 31;

/// The directory of a sequence index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SequenceIndex {
    from: u64,
    blocks: Vec<(u64, BlockHandle)>,
}

impl SequenceIndex {
    /// The smallest sequence number that the index covers.
    #[must_use]
    pub const fn from(&self) -> u64 {
        self.from
    }

    /// The first sequence number and the handle of each sequence block.
    #[must_use]
    pub fn blocks(&self) -> &[(u64, BlockHandle)] {
        &self.blocks
    }

    /// The bytes of the sequence blocks in the file, with their headers.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.blocks.iter().map(|(_, handle)| handle.len + BLOCK_HEADER_BYTES as u64).sum()
    }

    /// The first sequence block that may have `seq` or a later number.
    #[must_use]
    pub fn block_of(&self, seq: u64) -> usize {
        self.blocks.partition_point(|(first, _)| *first < seq).saturating_sub(1)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put_u64(&mut out, self.from);
        for (first, handle) in &self.blocks {
            varint::put_u64(&mut out, *first);
            varint::put_u64(&mut out, handle.len);
        }
        out
    }

    /// Reads a directory whose last block ends at `end`.
    pub(super) fn decode(mut bytes: &[u8], end: u64) -> Option<Self> {
        let from = take(&mut bytes)?;
        let mut blocks = Vec::new();
        while !bytes.is_empty() {
            let first = take(&mut bytes).filter(|first| *first >= from)?;
            let len = take(&mut bytes).filter(|len| *len > 0)?;
            blocks.push((first, BlockHandle { offset: 0, len }));
        }
        let mut offset = end;
        for (_, handle) in blocks.iter_mut().rev() {
            offset = offset.checked_sub(handle.len)?.checked_sub(BLOCK_HEADER_BYTES as u64)?;
            handle.offset = offset;
        }
        blocks.is_sorted_by_key(|(first, _)| *first).then_some(Self { from, blocks })
    }
}

fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (number, len) = varint::get_u64(bytes)?;
    *bytes = &bytes[len..];
    Some(number)
}

/// Collects the pairs of an sstable that is being built.
pub(super) struct SequenceWriter {
    from: u64,
    pairs: Vec<(u64, u32)>,
}

impl SequenceWriter {
    pub const fn new(from: u64) -> Self {
        Self { from, pairs: Vec::new() }
    }

    pub fn add(&mut self, seq: u64, section: Section, block: u32) {
        let block = if section == Section::Past { block | IN_PAST } else { block };
        if seq >= self.from && self.pairs.last() != Some(&(seq, block)) {
            self.pairs.push((seq, block));
        }
    }

    /// Appends the sequence blocks. The first byte of `out` has the offset `base` in the file.
    pub fn finish(
        mut self,
        out: &mut Vec<u8>,
        base: u64,
        block_bytes: usize,
        present_blocks: u32,
    ) -> SequenceIndex {
        for (_, block) in self.pairs.iter_mut().filter(|(_, block)| *block >= IN_PAST) {
            *block = *block - IN_PAST + present_blocks;
        }
        self.pairs.sort_unstable();
        self.pairs.dedup();
        let mut index = SequenceIndex { from: self.from, blocks: Vec::new() };
        let mut pairs = self.pairs.iter().peekable();
        while let Some(&&(first, _)) = pairs.peek() {
            let start = out.len();
            let payload = start + BLOCK_HEADER_BYTES;
            out.resize(payload, 0);
            let mut last = first;
            while out.len() - payload + MAX_PAIR_BYTES <= block_bytes
                && let Some(&(seq, block)) = pairs.next()
            {
                varint::put_u64(out, seq - last);
                varint::put_u64(out, block.into());
                last = seq;
            }
            let handle =
                BlockHandle { offset: base + start as u64, len: (out.len() - payload) as u64 };
            let contents = Contents::Sequences.into();
            format::seal(&mut out[start..], contents, COMPRESSION_NONE, handle.offset);
            index.blocks.push((first, handle));
        }
        index
    }
}

/// Reads the pairs of one sequence block.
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
        let (payload, _) = table.unpack(Contents::Sequences, handle, stored, 0)?;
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
        Fault::new(offset, Contents::Sequences.name(), expected, "other bytes")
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
