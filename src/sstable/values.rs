//! Value blocks: the large values of a dense sstable, apart from their keys.
//!
//! ```text
//!  data block    │ key, trailer, header, reference │ key, trailer, small value │ …
//!                                          ▼
//!  value block   │ header, value │ header, value │ …
//! ```
//!
//! A count or a list of keys reads only data blocks. A reference names the offset of its block, so
//! value blocks need no index and no memory. Layout: `proto-spec/sstable.md`, *Value blocks*.
//!
//! Invariants:
//! - Values are in the order of their entries, without gaps.
//! - A value block is larger than [`block_limit`] only if it holds a single value.
//! - A value block has everything that the entry would store, including the header of a versioned
//!   put. The entry repeats this header, so that a lookup of a version needs no value block.

use super::block::Block;
use super::error::Fault;
use super::format::{self, BLOCK_HEADER_BYTES, BlockType, Compression, MAX_DATA_BYTES};
use beachdb_base::internal_key::ValueKind;
use beachdb_base::key_version::header_len;
use beachdb_base::varint;
use std::ops::Range;

/// A value goes to a value block if it is longer than this fraction of the block size. Smaller
/// values would not repay the second block that a get has to read.
const SEPARATED_SHARE: usize = 16;
/// The longest payload of a value block with several values. Watches and gets need scattered
/// values, so the blocks are short, unless they are compressed.
const fn block_limit(block_bytes: u64, compression: Compression) -> u64 {
    if matches!(compression, Compression::None) { block_bytes / 4 } else { block_bytes }
}

pub(super) const MAX_REFERENCE_BYTES: usize = 18;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reference {
    /// The offset of the value block in the file.
    pub block: u64,
    /// The position of the value in the uncompressed payload.
    pub start: u32,
    pub len: u32,
}

impl Reference {
    pub fn encode(self, out: &mut Vec<u8>) {
        for number in [self.block, self.start.into(), self.len.into()] {
            varint::put_u64(out, number);
        }
    }

    /// The reference of an entry of `block` that stores the bytes at `stored`.
    pub fn of(block: &Block, stored: Range<usize>, trailer: u64) -> Result<Self, Fault> {
        let bytes = block.bytes(stored.clone());
        let decoded = Self::decode(&bytes[header_len(trailer, bytes)..]);
        decoded.filter(|_| trailer as u8 != ValueKind::Delete as u8).ok_or_else(|| {
            block.fault(stored.start, "the reference of a put to a value block", "other bytes")
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (block, a) = varint::get_u64(bytes)?;
        let (start, b) = varint::get_u32(&bytes[a..])?;
        let (len, c) = varint::get_u32(&bytes[a + b..])?;
        let fits = u64::from(start) + u64::from(len) <= MAX_DATA_BYTES as u64;
        (a + b + c == bytes.len() && fits).then_some(Self { block, start, len })
    }

    pub const fn range(self) -> Range<usize> {
        self.start as usize..self.start as usize + self.len as usize
    }

    /// The longest payload that its block can have.
    pub fn longest_block(self, block_bytes: u64, compression: Compression) -> u64 {
        let limit = block_limit(block_bytes, compression);
        limit.max(self.range().end as u64)
    }

    /// Where the cache has the value block. A damaged reference thus never finds a data block.
    pub const fn cache_offset(self) -> u64 {
        self.block | 1 << 63
    }

    /// Checks that `values` has the value, and that the value begins with the entry's header.
    pub fn check(self, values: &Block, trailer: u64, header: &[u8]) -> Result<(), Fault> {
        let fault = |expected: String, found: String| {
            Err(Fault::new(self.block, BlockType::Values.name(), expected, found))
        };
        if self.range().end > values.payload_bytes() {
            let found = format!("{} bytes", values.payload_bytes());
            return fault(format!("a value at {:?}", self.range()), found);
        }
        let stored = values.bytes(self.range());
        if stored[..header_len(trailer, stored)] != *header {
            return fault(format!("the entry's header at {}", self.start), "other bytes".into());
        }
        Ok(())
    }
}

pub(super) struct ValueWriter {
    block_bytes: usize,
    compression: Compression,
    /// Where the header of the open block begins in the output buffer.
    open: Option<usize>,
    scratch: Vec<u8>,
    /// The finished blocks, and their bytes with headers.
    pub blocks: u64,
    pub bytes: u64,
}

impl ValueWriter {
    pub const fn new(block_bytes: usize, compression: Compression) -> Self {
        Self { block_bytes, compression, open: None, scratch: Vec::new(), blocks: 0, bytes: 0 }
    }

    /// Whether a value of this length belongs into a value block.
    pub const fn takes(&self, len: usize) -> bool {
        len > self.block_bytes / SEPARATED_SHARE
    }

    /// Appends a value. The first byte of `out` has the offset `base` in the file.
    pub fn add(&mut self, out: &mut Vec<u8>, base: u64, stored: &[u8]) -> Reference {
        let filled = |start| out.len() - start - BLOCK_HEADER_BYTES;
        let limit = block_limit(self.block_bytes as u64, self.compression) as usize;
        if self.open.is_some_and(|start| filled(start) + stored.len() > limit) {
            self.finish(out, base);
        }
        let header = *self.open.get_or_insert_with(|| {
            out.resize(out.len() + BLOCK_HEADER_BYTES, 0);
            out.len() - BLOCK_HEADER_BYTES
        });
        let start = (out.len() - header - BLOCK_HEADER_BYTES) as u32;
        out.extend_from_slice(stored);
        Reference { block: base + header as u64, start, len: stored.len() as u32 }
    }

    pub fn finish(&mut self, out: &mut Vec<u8>, base: u64) {
        let Some(start) = self.open.take() else { return };
        let stored = format::compress_block(out, start, self.compression, &mut self.scratch);
        format::seal_block(&mut out[start..], BlockType::Values, stored, base + start as u64);
        self.blocks += 1;
        self.bytes += (out.len() - start) as u64;
    }
}
