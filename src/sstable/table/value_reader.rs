//! [`ValueReader`]: reads the value blocks of an open sstable.

use super::{Table, read_stored};
use crate::block::Block;
use crate::cache::Fetch;
use crate::error::{Fault, TableError};
use crate::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, Compression, FILE_HEADER_BYTES,
    MAX_DATA_BYTES,
};
use crate::read_ahead::ReadAhead;
use crate::values::Reference;
use bytes::Bytes;
use std::ops::Range;

/// Two reads are near each other if the gap between them is at most this many blocks.
const NEAR_BLOCKS: u64 = 3;

/// A reader reads ahead from this score on. A near read adds 1, up to twice this number, and any
/// other read subtracts 2. Scattered reads thus rarely read more than their blocks.
const WALK_SCORE: u8 = 3;

/// A reader does not keep a longer value. A merge has a reader for each of its sstables, so their
/// values would add up.
const MAX_KEPT_BYTES: usize = 256 << 10;

/// A length that most blocks of `raw_len` bytes do not exceed after their compression.
fn likely_len(table: &Table, raw_len: u64) -> u64 {
    let properties = table.properties();
    let raw_bytes = properties.raw_key_bytes.saturating_add(properties.raw_value_bytes);
    if table.compression() == Compression::None || raw_bytes == 0 {
        return raw_len;
    }
    let average =
        u128::from(raw_len) * u128::from(table.footer().data_end()) / u128::from(raw_bytes);
    (average + average / 4).min(raw_len.into()) as u64
}

/// Fetches the value blocks of one sstable, and keeps the last one.
#[derive(Default)]
pub(crate) struct ValueReader {
    /// The offset of the last block, and its payload.
    last: Option<(u64, Block)>,
    /// The end of the last block that was read from the disk.
    pub read_to: u64,
    /// The bytes that were read from the disk.
    walked: usize,
    /// See [`WALK_SCORE`].
    score: u8,
    ahead: ReadAhead,
}

impl ValueReader {
    /// The block that [`ValueReader::fetch`] has returned last.
    pub fn block(&self) -> &Block {
        &self.last.as_ref().expect("a value block was fetched").1
    }

    /// Frees the last block if the iterator has just left a very large value in it.
    #[inline]
    pub fn leave(&mut self, value: Range<usize>) {
        if value.len() > MAX_KEPT_BYTES {
            self.last = None;
            self.ahead = ReadAhead::default();
        }
    }

    /// The block of `reference`: the last one, a cached one, or one from the disk.
    ///
    /// A long scan adds nothing to the cache. Its values would displace all keys, and the system's
    /// cache has them anyway.
    pub fn fetch(
        &mut self,
        table: &Table,
        reference: Reference,
        fetch: Fetch,
    ) -> Result<&Block, TableError> {
        if self.last.as_ref().is_some_and(|(offset, _)| *offset == reference.block) {
            return Ok(self.block());
        }
        let cache = table.cache.as_deref();
        let (number, offset) = (table.number(), reference.cache_offset());
        let block = match cache.and_then(|cache| cache.get(number, offset, fetch)) {
            Some(block) => block,
            None if fetch == Fetch::MemoryOnly => return Err(TableError::NotInMemory),
            None => {
                let block = self.read(table, reference)?;
                let is_long = fetch == Fetch::Scan && ReadAhead::is_long_after(self.walked);
                if let Some(cache) = cache.filter(|_| !is_long) {
                    cache.insert(number, offset, &block, fetch, true);
                }
                block
            }
        };
        Ok(&self.last.insert((reference.block, block)).1)
    }

    /// Reads the block of `reference` from the disk, whatever the cache has.
    pub fn read(&mut self, table: &Table, reference: Reference) -> Result<Block, TableError> {
        // Drop the last block, so that the next read can reuse its memory.
        self.last = None;
        let file = &**table.file();
        let offset = reference.block;
        let end = table.footer().data_end();
        let available = end.saturating_sub(offset).checked_sub(BLOCK_HEADER_BYTES as u64);
        let Some(available) = available.filter(|_| offset >= FILE_HEADER_BYTES as u64) else {
            let expected = format!("a block between {FILE_HEADER_BYTES} and {end}");
            let fault = Fault::new(offset, BlockType::Values.name(), expected, "a reference to it");
            return Err(fault.in_file(file.path()));
        };
        // Only the block's header has its length, so the first read may be too long or too short.
        let longest = reference.longest_block(table.properties().block_bytes, table.compression());
        let most = BlockHandle { offset, len: longest.min(available).min(MAX_DATA_BYTES as u64) };
        let likely = BlockHandle { offset, len: likely_len(table, most.len) };
        let gap = offset.checked_sub(self.read_to);
        self.score = match gap.filter(|gap| *gap <= NEAR_BLOCKS * likely.len) {
            Some(_) => (self.score + 1).min(2 * WALK_SCORE),
            None => self.score.saturating_sub(2),
        };
        let is_walk = self.score >= WALK_SCORE;
        if !is_walk {
            self.ahead.begin();
        }
        let mut read = |handle: BlockHandle| -> Result<(Bytes, usize), TableError> {
            if is_walk || self.ahead.has(handle) {
                Ok(self.ahead.read(file, handle, end)?)
            } else {
                Ok((read_stored(file, handle)?, handle.len as usize))
            }
        };
        let (mut stored, mut part_of) = read(likely)?;
        let header = stored.first_chunk().expect("the read has a header");
        let len = u64::from(format::BlockHeader::decode(header).len).min(most.len);
        if len > likely.len {
            (stored, part_of) = read(BlockHandle { offset, len })?;
        }
        stored.truncate(BLOCK_HEADER_BYTES + len as usize);
        let handle = BlockHandle { offset, len };
        let (payload, part_of) = table.unpack(BlockType::Values, handle, stored, part_of)?;
        self.read_to = offset + BLOCK_HEADER_BYTES as u64 + len;
        self.walked += BLOCK_HEADER_BYTES + len as usize;
        Ok(Block::of_values(payload, offset + BLOCK_HEADER_BYTES as u64).part_of(part_of))
    }
}
