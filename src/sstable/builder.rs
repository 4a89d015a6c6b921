//! Builds an sstable from entries in order.
//!
//! Memory: two write chunks, the index (one key per data block), and 8 bytes per distinct user key
//! for the filter. A sequence index needs 16 bytes for each entry that it covers. The file is
//! written front to back in chunks of [`WRITE_CHUNK_BYTES`], never rewritten.
//!
//! Value blocks are written as they fill. Data blocks wait until they fill a chunk, so that a walk
//! over the keys reads long runs of the file.

use super::block::{BlockWriter, REFERENCE_BIT, common_prefix};
use super::dense::DenseProperties;
use super::error::TableError;
use super::filter::{BloomPolicy, FilterPolicy};
use super::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, COMPRESSION_NONE, Compression,
    FORMAT_VERSION_DENSE, Footer, Properties, SEPARATOR_TRAILER,
};
use super::sequences::SequenceWriter;
use super::values::{MAX_REFERENCE_BYTES, ValueWriter};
use beachdb_base::hash::key_hash;
use beachdb_base::internal_key::{self, ValueKind};
use beachdb_base::key_version::header_len;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_base::{KeyVersion, SequenceNumber, varint};
use beachdb_env::File;
use std::cmp::Ordering;
use std::sync::Arc;

/// How much is collected before it is written.
pub const WRITE_CHUNK_BYTES: usize = 1 << 20;
/// Default payload size of data blocks.
pub const DEFAULT_BLOCK_BYTES: usize = 4096;
/// Default number of entries between restart points.
pub const DEFAULT_RESTART_INTERVAL: usize = 16;
/// Bounds of [`BuildOptions::block_bytes`].
pub const BLOCK_BYTES_RANGE: std::ops::RangeInclusive<usize> = 64..=1 << 20;

/// A data block ends after it refers to the values of this many blocks. That bounds the work of
/// those who check or sample one data block.
const MAX_REFERRED_BLOCKS: usize = 256;
/// A value of more than this many blocks has a data block of its own. The index then shows its
/// size, and does not attribute it to the neighbors.
const HUGE_VALUE_BLOCKS: usize = 16;

/// How an sstable is built. Readers need none of it.
#[derive(Clone, Debug)]
pub struct BuildOptions {
    /// Payload size at which a data block is ended, 64 bytes … 1 MiB. Only a block with a single
    /// entry is larger.
    pub block_bytes: usize,
    /// Entries between restart points, 1 or more.
    pub restart_interval: usize,
    /// The filter.
    pub filter: Arc<dyn FilterPolicy>,
    /// How data blocks are stored.
    pub compression: Compression,
}

impl Default for BuildOptions {
    fn default() -> Self {
        Self {
            block_bytes: DEFAULT_BLOCK_BYTES,
            restart_interval: DEFAULT_RESTART_INTERVAL,
            filter: Arc::new(BloomPolicy::default()),
            compression: Compression::None,
        }
    }
}

/// What was built.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableSummary {
    /// The length of the file.
    pub bytes: u64,
    /// What the file says about itself: counts, key range, sequence numbers.
    pub properties: Properties,
}

/// A finished data block whose place in the file is not known yet.
struct Waiting {
    separator: (Vec<u8>, u64),
    /// Its end in the run.
    end: usize,
    compression: u8,
    referred_bytes: usize,
}

/// The parts that only a dense sstable has.
struct Dense {
    values: ValueWriter,
    sequences: SequenceWriter,
    /// What the last entry with a reference stores.
    stored: Vec<u8>,
}

/// Builds one sstable into an empty file.
///
/// After an error the builder is poisoned and the file is rubbish: remove it.
/// [`TableBuilder::finish`] makes the file's *bytes* durable; its directory entry is the caller's
/// (pitfall 37).
pub struct TableBuilder {
    file: Arc<dyn File>,
    options: BuildOptions,
    /// Bytes not yet written; the first of them belongs at `written`.
    out: Vec<u8>,
    written: u64,
    /// The data blocks that follow `out`: those of `waiting`, and then the open one.
    run: Vec<u8>,
    waiting: Vec<Waiting>,
    data: BlockWriter,
    /// The bytes of the values to which the open data block refers.
    referred_bytes: usize,
    dense: Option<Dense>,
    scratch: Vec<u8>,
    index: BlockWriter,
    index_out: Vec<u8>,
    last_key: Vec<u8>,
    last_trailer: u64,
    last_value_block: Option<u64>,
    last_is_huge: bool,
    hashes: Vec<u64>,
    properties: Properties,
    has_versioned: bool,
    poisoned: bool,
}

impl TableBuilder {
    /// A builder that writes into `file`, which is empty.
    ///
    /// # Panics
    /// When an option is out of its bounds.
    #[must_use]
    pub fn new(file: Arc<dyn File>, options: BuildOptions) -> Self {
        let BuildOptions { block_bytes, restart_interval, .. } = options;
        assert!(BLOCK_BYTES_RANGE.contains(&block_bytes), "block_bytes {block_bytes}");
        assert!(restart_interval > 0, "restart_interval 0");
        let properties = Properties {
            block_bytes: block_bytes as u64,
            restart_interval: restart_interval as u64,
            smallest_seq: u64::MAX,
            ..Properties::default()
        };
        Self {
            file,
            data: BlockWriter::new(restart_interval),
            // Every index entry is a restart point, so that the whole search is binary.
            index: BlockWriter::new(1),
            options,
            out: format::file_header().to_vec(),
            written: 0,
            scratch: Vec::new(),
            index_out: Vec::new(),
            run: Vec::new(),
            waiting: Vec::new(),
            referred_bytes: 0,
            dense: None,
            last_key: Vec::new(),
            last_trailer: 0,
            last_value_block: None,
            last_is_huge: false,
            hashes: Vec::new(),
            properties,
            has_versioned: false,
            poisoned: false,
        }
    }

    /// A builder of a dense sstable (format version 3). Its sequence index covers the numbers from
    /// `indexed_from` on.
    ///
    /// # Panics
    /// When an option is out of its bounds.
    #[must_use]
    pub fn dense(file: Arc<dyn File>, options: BuildOptions, indexed_from: SequenceNumber) -> Self {
        let values = ValueWriter::new(options.block_bytes, options.compression);
        let sequences = SequenceWriter::new(indexed_from.0);
        let dense = Some(Dense { values, sequences, stored: Vec::new() });
        Self { dense, ..Self::new(file, options) }
    }

    /// Where the last entry is: the number of its data block, and the offset of its value block if
    /// it has one.
    #[must_use]
    pub const fn last_blocks(&self) -> (u64, Option<u64>) {
        (self.properties.data_blocks, self.last_value_block)
    }

    /// The bytes that [`TableBuilder::data_bytes`] counts, and that are not written yet.
    #[must_use]
    pub const fn buffered_bytes(&self) -> u64 {
        (self.out.len() + self.run.len()) as u64
    }

    /// Entries so far.
    #[must_use]
    pub const fn entries(&self) -> u64 {
        self.properties.entries
    }

    /// The length of the file if no more data came, without filter, index, properties, and footer.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.written + self.buffered_bytes()
    }

    /// Adds an entry; keys strictly increase in the order of [`internal_key::compare`].
    ///
    /// # Panics
    /// When a tombstone has a value, or the header of a [`KeyVersion`] is not valid.
    pub fn add(&mut self, user_key: &[u8], trailer: u64, value: &[u8]) -> Result<(), TableError> {
        let kind = self.check(user_key, trailer, value)?;
        assert!(
            kind != ValueKind::Delete || beachdb_base::key_version::is_position(value),
            "a tombstone has no value"
        );
        let header = header_len(trailer, value);
        let is_large = |dense: &Dense| dense.values.takes(value.len() - header);
        let is_separated = kind != ValueKind::Delete && self.dense.as_ref().is_some_and(is_large);
        let stored_len = if is_separated { header + MAX_REFERENCE_BYTES } else { value.len() };
        let is_huge = is_separated && value.len() > HUGE_VALUE_BLOCKS * self.options.block_bytes;
        let is_alone = std::mem::replace(&mut self.last_is_huge, is_huge) || is_huge;
        self.make_room(user_key, stored_len, is_alone)?;
        let first = self.properties.entries == 0;
        if first || user_key != self.last_key {
            self.hashes.push(key_hash(user_key));
            self.properties.user_keys += 1;
        }
        if first {
            self.properties.smallest_key = user_key.to_vec();
            self.properties.smallest_trailer = trailer;
        }
        let mut entry = (trailer, value);
        self.last_value_block = None;
        if let Some(Dense { values, sequences, stored }) = &mut self.dense {
            sequences.add(trailer >> 8, self.properties.data_blocks as u32);
            if is_separated {
                stored.clear();
                stored.extend_from_slice(&value[..header]);
                let reference = values.add(&mut self.out, self.written, value);
                reference.encode(stored);
                self.last_value_block = Some(reference.block);
                self.referred_bytes += value.len();
                entry = (trailer | REFERENCE_BIT, stored);
            }
        }
        self.data.add(&mut self.run, &self.last_key, user_key, entry.0, entry.1);
        self.last_key.clear();
        self.last_key.extend_from_slice(user_key);
        self.last_trailer = trailer;
        self.count(user_key, trailer, kind, value);
        Ok(())
    }

    /// Refuses what must not be in an sstable.
    fn check(
        &mut self,
        user_key: &[u8],
        trailer: u64,
        value: &[u8],
    ) -> Result<ValueKind, TableError> {
        let path = || self.file.path().to_path_buf();
        let entry = self.properties.entries;
        if self.poisoned {
            return Err(TableError::Poisoned { path: path() });
        }
        let key_len = user_key.len();
        let value_len = value.len() - header_len(trailer, value);
        let error = if key_len > MAX_KEY_BYTES || value_len > MAX_VALUE_BYTES {
            TableError::EntryTooLarge { path: path(), entry, key_len, value_len }
        } else if let Some((_, kind)) = internal_key::unpack_trailer(trailer) {
            let last = (&self.last_key[..], self.last_trailer);
            if entry == 0 || internal_key::compare(last, (user_key, trailer)) == Ordering::Less {
                return Ok(kind);
            }
            TableError::OutOfOrder {
                path: path(),
                entry,
                key: user_key.to_vec(),
                trailer,
                previous_key: self.last_key.clone(),
                previous_trailer: self.last_trailer,
            }
        } else {
            TableError::UnknownKind { path: path(), entry, trailer }
        };
        self.poisoned = true;
        Err(error)
    }

    fn count(&mut self, user_key: &[u8], trailer: u64, kind: ValueKind, value: &[u8]) {
        let properties = &mut self.properties;
        properties.entries += 1;
        match kind {
            ValueKind::Put => properties.puts += 1,
            ValueKind::Versioned => {
                assert!(KeyVersion::decode(trailer, value).is_some(), "a header that is not valid");
                properties.puts += 1;
                self.has_versioned = true;
            }
            ValueKind::Delete => properties.deletes += 1,
        }
        properties.raw_key_bytes += user_key.len() as u64;
        properties.raw_value_bytes += value.len() as u64;
        let seq = trailer >> 8;
        properties.smallest_seq = properties.smallest_seq.min(seq);
        properties.largest_seq = properties.largest_seq.max(seq);
    }

    /// Ends the open data block unless the next entry fits, and writes a full chunk.
    fn make_room(
        &mut self,
        user_key: &[u8],
        stored_len: usize,
        begins_block: bool,
    ) -> Result<(), TableError> {
        let block_bytes = self.options.block_bytes;
        let worst = BlockWriter::entry_bytes_max(user_key, stored_len);
        let is_full = begins_block
            || self.data.payload_bytes(&self.run) + worst > block_bytes
            || self.referred_bytes >= MAX_REFERRED_BLOCKS * block_bytes;
        if is_full && !self.data.is_empty() {
            self.end_data_block(Some(user_key));
            if self.run.len() >= WRITE_CHUNK_BYTES {
                self.place_run();
            }
        }
        if self.out.len() < WRITE_CHUNK_BYTES {
            return Ok(());
        }
        self.end_value_block();
        self.write_out()
    }

    fn end_value_block(&mut self) {
        if let Some(dense) = &mut self.dense {
            dense.values.finish(&mut self.out, self.written);
        }
    }

    /// Ends the open data block, and chooses its separator: at or after its last key, before the
    /// next block's first. Between different user keys that is the shortest prefix of the *next*
    /// key that is above the last one, before all of its versions; otherwise (or at the end) the
    /// last key itself.
    fn end_data_block(&mut self, next_key: Option<&[u8]>) {
        let compression =
            self.data.finish(&mut self.run, self.options.compression, &mut self.scratch);
        let last = &self.last_key[..];
        let (key, trailer) = match next_key {
            Some(next) if next != last => (&next[..=common_prefix(last, next)], SEPARATOR_TRAILER),
            _ => (last, self.last_trailer),
        };
        self.waiting.push(Waiting {
            separator: (key.to_vec(), trailer),
            end: self.run.len(),
            compression,
            referred_bytes: std::mem::take(&mut self.referred_bytes),
        });
        self.properties.data_blocks += 1;
    }

    /// Moves the data blocks to the output, and adds them to the index. None of them is open.
    fn place_run(&mut self) {
        self.end_value_block();
        let base = self.written + self.out.len() as u64;
        let mut start = 0;
        let mut value = Vec::new();
        for Waiting { separator, end, compression, referred_bytes } in self.waiting.drain(..) {
            let offset = base + start as u64;
            format::seal_block(&mut self.run[start..end], BlockType::Data, compression, offset);
            value.clear();
            BlockHandle { offset, len: (end - start - BLOCK_HEADER_BYTES) as u64 }
                .encode(&mut value);
            if referred_bytes > 0 {
                varint::put_u64(&mut value, referred_bytes as u64);
            }
            self.index.add(&mut self.index_out, &[], &separator.0, separator.1, &value);
            start = end;
        }
        self.properties.data_bytes += self.run.len() as u64;
        if self.out.is_empty() {
            std::mem::swap(&mut self.out, &mut self.run);
        } else {
            self.out.append(&mut self.run);
        }
    }

    fn write_out(&mut self) -> Result<(), TableError> {
        let len = self.out.len() as u64;
        let written = self.file.write_at(self.written, &self.out);
        if let Err(error) = written.and_then(|()| self.file.write_behind(self.written, len)) {
            self.poisoned = true;
            return Err(error.into());
        }
        self.written += len;
        self.out.clear();
        Ok(())
    }

    /// Appends a block with this payload behind what is there.
    fn append_block(&mut self, block_type: BlockType, payload: &[u8]) -> BlockHandle {
        let offset = self.data_bytes();
        let start = self.out.len();
        self.out.resize(start + BLOCK_HEADER_BYTES, 0);
        self.out.extend_from_slice(payload);
        format::seal_block(&mut self.out[start..], block_type, COMPRESSION_NONE, offset);
        BlockHandle { offset, len: payload.len() as u64 }
    }

    /// Writes what is left, and syncs the file.
    pub fn finish(mut self) -> Result<TableSummary, TableError> {
        let path = || self.file.path().to_path_buf();
        if self.poisoned {
            return Err(TableError::Poisoned { path: path() });
        }
        if self.properties.entries == 0 {
            return Err(TableError::Empty { path: path() });
        }
        self.end_data_block(None);
        self.place_run();
        let dense = self.dense.take().map(|Dense { values, sequences, .. }| DenseProperties {
            value_blocks: values.blocks,
            value_bytes: values.bytes,
            sequences: sequences.finish(&mut self.out, self.written, self.options.block_bytes),
        });
        let filter_payload = self.options.filter.build(&self.hashes);
        self.hashes = Vec::new();
        let filter_id = self.options.filter.id();
        let filter = if filter_id == 0 {
            BlockHandle::default()
        } else {
            self.append_block(BlockType::Filter, &filter_payload)
        };
        let mut index_out = std::mem::take(&mut self.index_out);
        self.index.finish(&mut index_out, Compression::None, &mut self.scratch);
        let index = self.append_block(BlockType::Index, &index_out[BLOCK_HEADER_BYTES..]);
        self.properties.largest_key = self.last_key.clone();
        self.properties.largest_trailer = self.last_trailer;
        let mut payload = Vec::new();
        let unknown = dense.as_ref().map(DenseProperties::encode).unwrap_or_default();
        Properties { unknown, ..self.properties.clone() }.encode(&mut payload);
        let properties = self.append_block(BlockType::Properties, &payload);
        let compression_id = self.options.compression as u8;
        let has_versioned = self.has_versioned;
        let footer = Footer { index, filter, properties, filter_id, compression_id, has_versioned };
        let version = dense.map_or(footer.format_version(), |_| FORMAT_VERSION_DENSE);
        self.out.extend_from_slice(&footer.encode_as(version, self.data_bytes()));
        self.write_out()?;
        if !beachdb_base::planted!(TableNotSynced) {
            self.file.sync_data()?;
        }
        Ok(TableSummary { bytes: self.written, properties: self.properties })
    }
}
