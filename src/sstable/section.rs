//! The sections of an sstable: sorted runs of data blocks.
//!
//! ```text
//!  versions   a@9  a@4  a@2  b@7  c@8  c@3
//!  present    a@9            b@7  c@8         the newest version of each key
//!  past            a@4  a@2            c@3    all others
//! ```
//!
//! A read of the latest state needs only the present, so the history takes no space in the cache.
//! Before format version 4, the present has all versions. Layout: `proto-spec/sstable.md`.

use super::block::{BlockWriter, REFERENCE_BIT, common_prefix};
use super::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, Compression, SEPARATOR_TRAILER,
};
use beachdb_base::internal_key::ValueKind;

/// A data block ends after it refers to the values of this many blocks. That bounds the cost of
/// checking or sampling one data block.
const MAX_REFERRED_BLOCKS: usize = 256;
/// A value of more than this many blocks has a data block of its own. The index then shows its
/// size, and does not attribute it to the neighbors.
const HUGE_VALUE_BLOCKS: usize = 16;

/// The index has a separator for each block, which is long if its neighboring keys share a long
/// prefix. If it would exceed this length, the block first grows to [`BYTES_PER_SEPARATOR_BYTE`]
/// times the separator's length.
const LONG_SEPARATOR_BYTES: usize = 128;
const BYTES_PER_SEPARATOR_BYTE: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Section {
    Present,
    Past,
}

#[derive(Default)]
pub(super) struct BlockSummary {
    pub separator: (Vec<u8>, u64),
    pub handle: BlockHandle,
    pub referred_bytes: usize,
    pub puts: u64,
}

#[derive(Default)]
pub(super) struct SectionWriter {
    block_bytes: usize,
    compression: Compression,
    /// The blocks whose place in the file is not known yet, and then the open block.
    run: Vec<u8>,
    /// The end of each finished block in `run`, and how it is stored.
    waiting: Vec<(usize, u8)>,
    finished: Vec<BlockSummary>,
    separator_bytes: usize,
    open: BlockSummary,
    writer: BlockWriter,
    scratch: Vec<u8>,
    last_key: Vec<u8>,
    last_trailer: u64,
    last_is_huge: bool,
}

impl SectionWriter {
    pub fn new(block_bytes: usize, restart_interval: usize, compression: Compression) -> Self {
        let writer = BlockWriter::new(restart_interval);
        Self { block_bytes, compression, writer, ..Self::default() }
    }

    pub const fn finished(&self) -> &[BlockSummary] {
        self.finished.as_slice()
    }

    pub const fn buffered_bytes(&self) -> usize {
        self.run.len()
    }

    pub const fn separator_bytes(&self) -> usize {
        self.separator_bytes
    }

    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Ends the open block unless the next entry fits, and returns whether it did. The entry stores
    /// `stored_len` bytes, and refers to a value of `referred_len` bytes.
    pub fn end_full_block(&mut self, key: &[u8], stored_len: usize, referred_len: usize) -> bool {
        let is_huge = referred_len > HUGE_VALUE_BLOCKS * self.block_bytes;
        let is_alone = std::mem::replace(&mut self.last_is_huge, is_huge) || is_huge;
        let worst = BlockWriter::entry_bytes_max(key, stored_len);
        let bytes = self.writer.payload_bytes(&self.run) + worst;
        let is_full = is_alone
            || (bytes > self.block_bytes && self.is_worth_separator(key, bytes))
            || self.open.referred_bytes >= MAX_REFERRED_BLOCKS * self.block_bytes;
        is_full && self.end_block(Some(key))
    }

    /// Whether a block of `bytes` may end before `key` without making the index too large.
    fn is_worth_separator(&self, key: &[u8], bytes: usize) -> bool {
        let separator = common_prefix(&self.last_key, key);
        separator <= LONG_SEPARATOR_BYTES || bytes > BYTES_PER_SEPARATOR_BYTE * separator
    }

    /// Adds an entry. If `referred_len` is not 0, `stored` ends with a reference.
    pub fn add(&mut self, key: &[u8], trailer: u64, stored: &[u8], referred_len: usize) {
        let flag = if referred_len > 0 { REFERENCE_BIT } else { 0 };
        self.writer.add(&mut self.run, &self.last_key, key, trailer | flag, stored);
        self.open.referred_bytes += referred_len;
        self.open.puts += u64::from(trailer as u8 != ValueKind::Delete as u8);

        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.last_trailer = trailer;
    }

    /// Ends the open block, and returns whether there was one.
    ///
    /// Its separator is at or after its last key, and before the next block's first key. Between
    /// different user keys, it is the shortest prefix of the next key that is above the last one.
    pub fn end_block(&mut self, next_key: Option<&[u8]>) -> bool {
        if self.writer.is_empty() {
            return false;
        }
        let compression = self.writer.finish(&mut self.run, self.compression, &mut self.scratch);
        self.waiting.push((self.run.len(), compression));

        let last = &self.last_key[..];
        let (key, trailer) = match next_key {
            Some(next) if next != last => (&next[..=common_prefix(last, next)], SEPARATOR_TRAILER),
            _ => (last, self.last_trailer),
        };
        self.separator_bytes += key.len();
        self.open.separator = (key.to_vec(), trailer);
        self.finished.push(std::mem::take(&mut self.open));
        true
    }

    /// Moves the waiting blocks to `out`, whose first byte has the offset `base` in the file.
    pub fn place(&mut self, out: &mut Vec<u8>, base: u64) {
        assert!(self.writer.is_empty(), "the open block has no end yet");
        let first = self.finished.len() - self.waiting.len();
        let mut start = 0;
        for (block, (end, stored)) in self.finished[first..].iter_mut().zip(self.waiting.drain(..))
        {
            let offset = base + (out.len() + start) as u64;
            format::seal_block(&mut self.run[start..end], BlockType::Data, stored, offset);
            block.handle = BlockHandle { offset, len: (end - start - BLOCK_HEADER_BYTES) as u64 };
            start = end;
        }

        if out.is_empty() {
            std::mem::swap(out, &mut self.run);
        } else {
            out.append(&mut self.run);
        }
    }
}
