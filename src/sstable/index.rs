//! The index of an open sstable, laid out for few cache misses.
//!
//! ```text
//!  index block: "user1" | "user2" | … separators and restart points, as in the file; for ties
//!  prefixes:    8 bytes of each separator after the common prefix of all, as numbers
//!               [16] ─▶ [16][16]… ─▶ [16][16][16][16]…
//!               a search reads one node of each level; the last level has one number a block
//!  handles:     offset, length, place in the index block
//! ```
//!
//! A binary search over 30,000 separators takes fifteen steps, each with two cache misses (restart
//! point and key). Here a search reads one node of two cache lines on each of four levels. Full
//! separators are compared only if the prefixes are equal.
//!
//! Memory: up to 43 bytes a data block beside the index block itself. An sstable of 64 MiB has
//! 16,000 blocks of 4 KiB: one level of index stays below a megabyte, which is why the format needs
//! no second one.

use super::block::{Block, common_prefix};
use super::dense::DenseProperties;
use super::error::Fault;
use super::format::{BLOCK_HEADER_BYTES, BlockHandle, FILE_HEADER_BYTES};
use super::section::Section;
use beachdb_base::{internal_key, varint};
use std::cmp::Ordering;
use std::ops::Range;

/// Numbers in a node: two cache lines.
const FANOUT: usize = 16;

#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Node([u64; FANOUT]);

impl Node {
    /// Counts the numbers below `prefix`. Comparing all of them loads both cache lines at once, and
    /// avoids mispredicted branches.
    #[inline]
    fn below(&self, prefix: u64) -> usize {
        self.0.iter().map(|&p| usize::from(p < prefix)).sum()
    }
}

#[derive(Clone, Copy, Debug)]
struct Place {
    offset: u64,
    len: u32,
    /// The position of the entry in the index block.
    at: u32,
}

/// The index of an open sstable, which maps a key to its data block.
#[derive(Debug)]
pub(super) struct Index {
    block: Block,
    places: Box<[Place]>,
    /// For each data block, the bytes of it, of all earlier ones, and of the values to which they
    /// refer. Empty if the data blocks are contiguous.
    totals: Box<[u64]>,
    /// The puts before each data block, and then those of all blocks. Empty before format 4.
    puts: Box<[u64]>,
    trees: [Tree; 2],
}

/// The prefixes of the separators of one section.
#[derive(Debug)]
struct Tree {
    blocks: Range<usize>,
    /// The common prefix of all separators.
    common: Vec<u8>,
    /// The root first; the last level has the prefixes of all separators, filled up with the
    /// largest number.
    levels: Vec<Box<[Node]>>,
}

/// Up to eight bytes as a number that sorts like them. Shorter keys are filled up with zeros.
#[inline]
fn number(bytes: &[u8]) -> u64 {
    if let Some(chunk) = bytes.first_chunk::<8>() {
        return u64::from_be_bytes(*chunk);
    }
    let mut padded = [0; 8];
    padded[..bytes.len()].copy_from_slice(bytes);
    u64::from_be_bytes(padded)
}

/// The value of an index entry: the handle of a data block, the bytes of the values to which the
/// block refers, and its puts.
fn decode_value(bytes: &[u8], has_sections: bool) -> Option<(BlockHandle, u32, u32)> {
    let (offset, a) = varint::get_u64(bytes)?;
    let (len, b) = varint::get_u64(&bytes[a..])?;
    let (handle, rest) = (BlockHandle { offset, len }, &bytes[a + b..]);
    if rest.is_empty() && !has_sections {
        return Some((handle, 0, 0));
    }

    let (referred, c) = varint::get_u32(rest)?;
    let (puts, d) = if has_sections { varint::get_u32(&rest[c..])? } else { (0, 0) };
    (c + d == rest.len() && (has_sections || referred > 0)).then_some((handle, referred, puts))
}

impl Tree {
    fn new(index: &Block, blocks: Range<usize>) -> Result<Self, Fault> {
        let separators = blocks.clone().map(|i| Ok(index.restart_entry(i)?.suffix));
        let separators = separators.collect::<Result<Vec<_>, Fault>>()?;
        let common = separators.iter().copied().reduce(|a, b| &a[..common_prefix(a, b)]);
        let common = common.unwrap_or_default().to_vec();

        let mut prefixes: Vec<_> =
            separators.iter().map(|it| number(&it[common.len()..])).collect();
        let mut levels: Vec<Box<[Node]>> = Vec::new();
        while levels.first().is_none_or(|nodes| nodes.len() > 1) {
            let nodes = prefixes.chunks(FANOUT).map(|chunk| {
                let mut node = [u64::MAX; FANOUT];
                node[..chunk.len()].copy_from_slice(chunk);
                Node(node)
            });
            levels.insert(0, nodes.collect());
            prefixes = levels[0].iter().map(|node| node.0[FANOUT - 1]).collect();
        }
        Ok(Self { blocks, common, levels })
    }

    fn prefix(&self, block: usize) -> u64 {
        let i = block - self.blocks.start;
        let last = self.levels.last().expect("there is a level");
        last[i / FANOUT].0[i % FANOUT]
    }

    fn memory_bytes(&self) -> usize {
        self.levels.iter().map(|level| size_of_val(&**level)).sum::<usize>() + self.common.len()
    }
}

impl Index {
    /// Takes an index block whose data blocks end at `data_end`. Every entry is decoded.
    pub(super) fn new(
        block: Block,
        data_end: u64,
        dense: Option<&DenseProperties>,
    ) -> Result<Self, Fault> {
        let has_values = dense.is_some_and(|dense| dense.value_blocks > 0);
        let past_blocks = dense.and_then(|dense| dense.past_blocks);
        let has_sections = past_blocks.is_some();

        let mut places = Vec::with_capacity(block.restarts());
        let mut totals = Vec::new();
        let mut puts = if has_sections { vec![0] } else { Vec::new() };
        for i in 0..block.restarts() {
            let entry = block.restart_entry(i)?;
            let bytes = block.bytes(entry.value.clone());
            let decoded = decode_value(bytes, has_sections).filter(|(h, referred, _)| {
                let is_inside = h.offset >= FILE_HEADER_BYTES as u64
                    && h.end().is_some_and(|end| end <= data_end);
                is_inside && u32::try_from(h.len).is_ok() && (has_values || *referred == 0)
            });
            let Some((BlockHandle { offset, len }, referred, own_puts)) = decoded else {
                let expected = "the handle of a data block";
                return Err(block.fault(entry.value.start, expected, format!("{bytes:02x?}")));
            };

            places.push(Place { offset, len: len as u32, at: block.restart(i) as u32 });
            if has_values || has_sections {
                let own = len + BLOCK_HEADER_BYTES as u64 + u64::from(referred);
                totals.push(own.saturating_add(totals.last().copied().unwrap_or(0)));
            }
            if has_sections {
                puts.push(puts[i] + u64::from(own_puts));
            }
        }

        let present = places.len() - past_blocks.unwrap_or(0) as usize;
        let trees = [Tree::new(&block, 0..present)?, Tree::new(&block, present..places.len())?];
        Ok(Self { block, places: places.into(), totals: totals.into(), puts: puts.into(), trees })
    }

    #[inline]
    pub(super) const fn blocks(&self, section: Section) -> Range<usize> {
        let Range { start, end } = self.trees[section as usize].blocks;
        start..end
    }

    /// The puts in these data blocks; `None` if the format does not count them.
    pub(super) fn puts(&self, blocks: Range<usize>) -> Option<u64> {
        Some(self.puts.get(blocks.end)? - self.puts[blocks.start])
    }

    pub(super) const fn len(&self) -> usize {
        self.places.len()
    }

    /// The index block, for error messages.
    pub(super) const fn block(&self) -> &Block {
        &self.block
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let trees: usize = self.trees.iter().map(Tree::memory_bytes).sum();
        let sums = size_of_val(&*self.totals) + size_of_val(&*self.puts);
        self.block.payload_bytes() + size_of_val(&*self.places) + sums + trees
    }

    /// The bytes of the first `blocks` data blocks, and of the values to which they refer.
    pub(super) fn total_bytes(&self, blocks: usize) -> u64 {
        let Some(last) = blocks.min(self.len()).checked_sub(1) else { return 0 };
        let contiguous = || self.handle(last).end().unwrap_or(0) - FILE_HEADER_BYTES as u64;
        self.totals.get(last).copied().unwrap_or_else(contiguous)
    }

    /// The handle of data block `i`, which exists; it lies inside the data area.
    #[inline]
    pub(super) fn handle(&self, i: usize) -> BlockHandle {
        let place = &self.places[i];
        BlockHandle { offset: place.offset, len: u64::from(place.len) }
    }

    /// The separator of data block `i`, which exists.
    pub(super) fn separator(&self, i: usize) -> (&[u8], u64) {
        // Decoded before, when the index was opened.
        self.block
            .entry_at(self.places[i].at as usize)
            .map_or((&[], 0), |entry| (entry.suffix, entry.trailer))
    }

    /// The first block of a section whose separator is not before (user key, trailer), or the end
    /// of the section.
    #[inline]
    pub(super) fn before(&self, section: Section, user_key: &[u8], trailer: u64) -> usize {
        let tree = &self.trees[section as usize];
        let Range { start, end } = tree.blocks;
        let Some(rest) = user_key.strip_prefix(&tree.common[..]) else {
            return if user_key < &tree.common[..] { start } else { end };
        };
        let prefix = number(rest);
        let mut at = 0;
        for level in &tree.levels {
            let Some(node) = level.get(at) else { return end };
            at = at * FANOUT + node.below(prefix);
        }
        at += start;

        let is_before = |i: usize| {
            internal_key::compare(self.separator(i), (user_key, trailer)) == Ordering::Less
        };
        if at >= end || tree.prefix(at) != prefix || !is_before(at) {
            return at.min(end);
        }
        // Several separators may share this prefix. The one at `at` is before the key, so search
        // those after it.
        let mut low = at + 1;
        let mut high = end;
        while low < high {
            let middle = low + (high - low) / 2;
            if tree.prefix(middle) == prefix && is_before(middle) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
