//! Builds an sstable from entries in order.
//!
//! Memory: three write chunks, the index (one key per data block), and 8 bytes per user key for
//! the filter. A sequence index needs 16 bytes for each entry that it covers. The file is
//! written front to back in chunks of [`WRITE_CHUNK_BYTES`], never rewritten.
//!
//! Value blocks are written as they fill. Data blocks wait until they fill a chunk, so that a walk
//! over the keys reads long runs of the file.

use super::block::BlockWriter;
use super::dense::DenseProperties;
use super::error::TableError;
use super::filter::{BloomPolicy, FilterPolicy};
use super::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, COMPRESSION_NONE, Compression, Footer,
    Properties,
};
use super::section::{Section, SectionWriter};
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

/// The parts that only a dense sstable has.
struct Dense {
    values: ValueWriter,
    sequences: SequenceWriter,
    /// What the last entry with a reference stores.
    stored: Vec<u8>,
    /// The section whose entries refer to the open value block.
    value_section: Section,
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
    present: SectionWriter,
    past: SectionWriter,
    /// Whether superseded versions go to `past`.
    has_sections: bool,
    dense: Option<Dense>,
    last_trailer: u64,
    last_value_block: Option<u64>,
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
        let BuildOptions { block_bytes, restart_interval, compression, .. } = options;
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
            options,
            out: format::file_header().to_vec(),
            written: 0,
            present: SectionWriter::new(block_bytes, restart_interval, compression),
            past: SectionWriter::new(block_bytes, restart_interval, compression),
            has_sections: false,
            dense: None,
            last_trailer: 0,
            last_value_block: None,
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
        let dense =
            Some(Dense { values, sequences, stored: Vec::new(), value_section: Section::Present });
        Self { dense, ..Self::new(file, options) }
    }

    /// Like [`TableBuilder::dense`], but superseded versions get separate blocks (format
    /// version 4).
    #[doc(hidden)]
    #[must_use]
    pub fn with_sections(
        file: Arc<dyn File>,
        options: BuildOptions,
        indexed_from: SequenceNumber,
    ) -> Self {
        Self { has_sections: true, ..Self::dense(file, options, indexed_from) }
    }

    /// Where the last entry is: the number of its data block, and the offset of its value block if
    /// it has one. In format version 4, the data block is that of the key's newest version.
    #[must_use]
    pub const fn last_blocks(&self) -> (u64, Option<u64>) {
        (self.present.finished().len() as u64, self.last_value_block)
    }

    /// The bytes that [`TableBuilder::data_bytes`] counts, and that are not written yet.
    #[must_use]
    pub const fn buffered_bytes(&self) -> u64 {
        (self.out.len() + self.present.buffered_bytes() + self.past.buffered_bytes()) as u64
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

        // 1. Choose the section.
        let is_new_key = self.properties.entries == 0 || user_key != self.present.last_key();
        let section =
            if is_new_key || !self.has_sections { Section::Present } else { Section::Past };
        if is_new_key {
            self.hashes.push(key_hash(user_key));
            self.properties.user_keys += 1;
        }

        // 2. Make room for the value, or for a reference to it.
        let header = header_len(trailer, value);
        let is_large = |dense: &Dense| dense.values.takes(value.len() - header);
        let is_separated = kind != ValueKind::Delete && self.dense.as_ref().is_some_and(is_large);
        let referred_len = if is_separated { value.len() } else { 0 };
        let stored_len = if is_separated { header + MAX_REFERENCE_BYTES } else { value.len() };
        self.make_room(section, user_key, stored_len, referred_len)?;

        // 3. Write the entry. A value block belongs to one section.
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        let mut entry = value;
        self.last_value_block = None;
        if let Some(Dense { values, sequences, stored, value_section }) = &mut self.dense {
            sequences.add(trailer >> 8, section, writer.finished().len() as u32);
            if is_separated {
                if std::mem::replace(value_section, section) != section {
                    values.finish(&mut self.out, self.written);
                }
                let reference = values.add(&mut self.out, self.written, value);
                stored.clear();
                stored.extend_from_slice(&value[..header]);
                reference.encode(stored);
                self.last_value_block = Some(reference.block);
                entry = stored;
            }
        }
        writer.add(user_key, trailer, entry, referred_len);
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
            let last = (self.present.last_key(), self.last_trailer);
            if entry == 0 || internal_key::compare(last, (user_key, trailer)) == Ordering::Less {
                return Ok(kind);
            }
            TableError::OutOfOrder {
                path: path(),
                entry,
                key: user_key.to_vec(),
                trailer,
                previous_key: self.present.last_key().to_vec(),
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
        if properties.entries == 0 {
            properties.smallest_key = user_key.to_vec();
            properties.smallest_trailer = trailer;
        }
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
        section: Section,
        user_key: &[u8],
        stored_len: usize,
        referred_len: usize,
    ) -> Result<(), TableError> {
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        let has_ended = writer.make_room(user_key, stored_len, referred_len);
        if has_ended && writer.buffered_bytes() >= WRITE_CHUNK_BYTES {
            self.place_run(section);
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

    /// Ends the open data block of a section, and moves its blocks to the output.
    fn place_run(&mut self, section: Section) {
        self.end_value_block();
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        writer.end_block(None);
        self.properties.data_bytes += writer.buffered_bytes() as u64;
        writer.place(&mut self.out, self.written);
    }

    /// Every index entry is a restart point, so that the whole search is binary.
    fn append_index(&mut self) -> BlockHandle {
        let mut index = BlockWriter::new(1);
        let (mut block, mut value) = (Vec::new(), Vec::new());
        for data in self.present.finished().iter().chain(self.past.finished()) {
            value.clear();
            data.handle.encode(&mut value);
            if data.referred_bytes > 0 || self.has_sections {
                varint::put_u64(&mut value, data.referred_bytes as u64);
            }
            if self.has_sections {
                varint::put_u64(&mut value, data.puts);
            }
            index.add(&mut block, &[], &data.separator.0, data.separator.1, &value);
        }

        index.finish(&mut block, Compression::None, &mut value);
        self.append_block(BlockType::Index, &block[BLOCK_HEADER_BYTES..])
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

        self.place_run(Section::Present);
        self.place_run(Section::Past);
        let [present, past] = [&self.present, &self.past].map(|it| it.finished().len() as u64);
        self.properties.data_blocks = present + past;
        let block_bytes = self.options.block_bytes;
        let dense = self.dense.take().map(|Dense { values, sequences, .. }| DenseProperties {
            value_blocks: values.blocks,
            value_bytes: values.bytes,
            sequences: sequences.finish(&mut self.out, self.written, block_bytes, present as u32),
            past_blocks: self.has_sections.then_some(past),
        });

        let filter_payload = self.options.filter.build(&self.hashes);
        self.hashes = Vec::new();
        let filter_id = self.options.filter.id();
        let filter = if filter_id == 0 {
            BlockHandle::default()
        } else {
            self.append_block(BlockType::Filter, &filter_payload)
        };
        let index = self.append_index();

        self.properties.largest_key = self.present.last_key().to_vec();
        self.properties.largest_trailer = self.last_trailer;
        let mut payload = Vec::new();
        let unknown = dense.as_ref().map(DenseProperties::encode).unwrap_or_default();
        Properties { unknown, ..self.properties.clone() }.encode(&mut payload);
        let properties = self.append_block(BlockType::Properties, &payload);
        let compression_id = self.options.compression as u8;
        let has_versioned = self.has_versioned;
        let footer = Footer { index, filter, properties, filter_id, compression_id, has_versioned };
        let version = dense.map_or(footer.format_version(), |dense| dense.format_version());
        self.out.extend_from_slice(&footer.encode_as(version, self.data_bytes()));
        self.write_out()?;
        if !beachdb_base::planted!(TableNotSynced) {
            self.file.sync_data()?;
        }
        Ok(TableSummary { bytes: self.written, properties: self.properties })
    }
}
