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

use super::format::{self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, COMPRESSION_NONE};
use super::section::Section;
use beachdb_base::varint;

const MAX_PAIR_BYTES: usize = 15;

/// Marks the number of a block within the past, until the size of the present is known.
const IN_PAST: u32 = 1 << 31;

/// The directory of a sequence index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SequenceIndex {
    pub(super) from: u64,
    pub(super) blocks: Vec<(u64, BlockHandle)>,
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

pub(super) fn take(bytes: &mut &[u8]) -> Option<u64> {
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
            let block = &mut out[start..];
            format::seal_block(block, BlockType::Sequences, COMPRESSION_NONE, handle.offset);
            index.blocks.push((first, handle));
        }
        index
    }
}
