//! Builds an sstable: an immutable file of entries, sorted by key.
//!
//! ```text
//!  header │ data block │ data block │ … │ filter │ index │ properties │ footer
//! ```
//!
//! [`TableBuilder::add`] packs entries into *data blocks* of a few KiB. [`TableBuilder::finish`]
//! appends the parts that let a reader find a key without a scan. The *filter* rules out most
//! absent keys, the *index* maps a key to its data block, and the *footer* locates both.
//!
//! An entry has a user key, a value, and a *trailer*, which packs its sequence number and kind.
//! Two optional features can be skipped on a first reading:
//! - A *dense* sstable stores large values in separate *value blocks*, so that more keys fit in a
//!   data block. It also has a *sequence index*, which finds entries by sequence number.
//! - With *sections*, the newest version of each key (the present) and its older versions (the
//!   past) are in separate data blocks.
//!
//! The file is written front to back in chunks of `WRITE_CHUNK_BYTES`, and never rewritten. The
//! builder keeps three chunks in memory, plus the index (one key per data block) and 8 bytes per
//! user key for the filter. A sequence index needs 16 bytes for each entry that it covers.
//!
//! Value blocks are written as they fill. Data blocks wait until they fill a chunk, so that a walk
//! over the keys reads long runs of the file.

use super::block::BlockWriter;
use super::dense::DenseProperties;
use super::error::TableError;
use super::filter::{self, DEFAULT_BITS_PER_KEY, FILTER_BLOOM, FILTER_NONE};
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

/// The builder buffers this many bytes before it writes to the file.
pub(crate) const WRITE_CHUNK_BYTES: usize = 1 << 20;
/// One call writes at most this much. Linux fills the page cache in pieces as large as a write, and
/// lets no other thread onto the core meanwhile.
const WRITE_CALL_BYTES: usize = 128 << 10;
pub(crate) const DEFAULT_BLOCK_BYTES: usize = 4096;
pub(crate) const DEFAULT_RESTART_INTERVAL: usize = 16;
/// Bounds of [`BuildOptions::block_bytes`].
pub const BLOCK_BYTES_RANGE: std::ops::RangeInclusive<usize> = 64..=1 << 20;

/// How an sstable is built. Readers need none of it.
#[derive(Clone, Debug)]
pub struct BuildOptions {
    /// Payload size at which a data block is ended, 64 bytes … 1 MiB. Only a block with a single
    /// entry is larger, or one whose keys have a long common beginning.
    pub block_bytes: usize,
    /// Entries between restart points, 1 or more. A restart point stores its key in full; other
    /// entries omit the prefix that they share with the previous key.
    pub restart_interval: usize,
    /// Bits per key of the bloom filter, at most [`filter::MAX_BITS_PER_KEY`]; 0 = no filter.
    pub bits_per_key: u32,
    /// How data blocks are stored.
    pub compression: Compression,
}

impl Default for BuildOptions {
    fn default() -> Self {
        Self {
            block_bytes: DEFAULT_BLOCK_BYTES,
            restart_interval: DEFAULT_RESTART_INTERVAL,
            bits_per_key: DEFAULT_BITS_PER_KEY,
            compression: Compression::None,
        }
    }
}

/// The size and properties of a finished sstable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableSummary {
    /// The length of the file.
    pub bytes: u64,
    /// The properties stored in the file: counts, key range, and sequence numbers.
    pub properties: Properties,
}

struct Dense {
    values: ValueWriter,
    sequences: SequenceWriter,
    /// A buffer for the bytes that replace a large value in its entry: its header and a reference.
    stored: Vec<u8>,
    /// The section whose entries refer to the open value block.
    value_section: Section,
}

/// Builds one sstable into an empty file.
///
/// After an error the builder is poisoned, and the caller must remove the incomplete file.
/// [`TableBuilder::finish`] makes the file's *bytes* durable. The caller must sync its directory
/// (pitfall 37).
pub struct TableBuilder {
    file: Arc<dyn File>,
    options: BuildOptions,
    /// Bytes not yet written; the first of them belongs at `written`.
    out: Vec<u8>,
    written: u64,
    /// The data blocks for the newest version of each key, or for all versions without sections.
    present: SectionWriter,
    /// The data blocks for superseded versions.
    past: SectionWriter,
    has_sections: bool,
    dense: Option<Dense>,
    last_trailer: u64,
    /// The hash of each distinct user key, for the filter.
    key_hashes: Vec<u64>,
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
            key_hashes: Vec::new(),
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
    #[must_use]
    pub fn with_sections(
        file: Arc<dyn File>,
        options: BuildOptions,
        indexed_from: SequenceNumber,
    ) -> Self {
        Self { has_sections: true, ..Self::dense(file, options, indexed_from) }
    }

    /// The bytes that [`TableBuilder::data_bytes`] counts, and that are not written yet.
    #[must_use]
    pub const fn buffered_bytes(&self) -> u64 {
        (self.out.len() + self.present.buffered_bytes() + self.past.buffered_bytes()) as u64
    }

    /// The bytes of the keys in the index so far.
    #[must_use]
    pub const fn index_key_bytes(&self) -> u64 {
        (self.present.separator_bytes() + self.past.separator_bytes()) as u64
    }

    /// The size of the file so far, including buffered data. It excludes the filter, the index, the
    /// properties, and the footer.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.written + self.buffered_bytes()
    }

    /// Adds an entry; keys strictly increase in the order of [`internal_key::compare`].
    ///
    /// # Panics
    /// When a tombstone has a value, or the header of a [`KeyVersion`] is not valid.
    pub fn add(&mut self, user_key: &[u8], trailer: u64, value: &[u8]) -> Result<(), TableError> {
        let kind = self.check_entry(user_key, trailer, value)?;
        assert!(
            kind != ValueKind::Delete || beachdb_base::key_version::is_position(value),
            "a tombstone has no value"
        );

        // 1. Choose the section. The versions of a key arrive newest first, so the first one
        //    belongs to the present. The filter needs each key only once.
        let is_new_key = self.properties.entries == 0 || user_key != self.present.last_key();
        let section =
            if is_new_key || !self.has_sections { Section::Present } else { Section::Past };
        if is_new_key {
            self.key_hashes.push(key_hash(user_key));
            self.properties.user_keys += 1;
        }

        // 2. End the open block unless the value, or a reference to it, fits.
        let header = header_len(trailer, value);
        let is_separated = match &self.dense {
            Some(dense) => kind != ValueKind::Delete && dense.values.takes(value.len() - header),
            None => false,
        };
        let referred_len = if is_separated { value.len() } else { 0 };
        let stored_len = if is_separated { header + MAX_REFERENCE_BYTES } else { value.len() };
        self.end_full_block(section, user_key, stored_len, referred_len)?;

        // 3. In a dense sstable, index the sequence number, and replace a large value by a
        //    reference into a value block. A value block belongs to only one section.
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        let mut entry = value;
        if let Some(Dense { values, sequences, stored, value_section }) = &mut self.dense {
            sequences.add(trailer >> 8, section, writer.finished().len() as u32);
            if is_separated {
                if *value_section != section {
                    *value_section = section;
                    values.finish(&mut self.out, self.written);
                }
                let reference = values.add(&mut self.out, self.written, value);
                stored.clear();
                stored.extend_from_slice(&value[..header]);
                reference.encode(stored);
                entry = stored;
            }
        }

        // 4. Add the entry to the open data block.
        writer.add(user_key, trailer, entry, referred_len);
        self.last_trailer = trailer;
        self.properties.count(user_key, trailer, value.len());
        if kind == ValueKind::Versioned {
            assert!(KeyVersion::decode(trailer, value).is_some(), "a header that is not valid");
            self.has_versioned = true;
        }
        Ok(())
    }

    /// Returns the entry's kind. An entry that is too large, out of order, or of an unknown kind is
    /// an error and poisons the builder.
    fn check_entry(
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
        let reason = if key_len > MAX_KEY_BYTES || value_len > MAX_VALUE_BYTES {
            format!(
                "has a key of {key_len} and a value of {value_len} bytes, the limits are \
                 {MAX_KEY_BYTES} and {MAX_VALUE_BYTES}"
            )
        } else if let Some((_, kind)) = internal_key::unpack_trailer(trailer) {
            let last = (self.present.last_key(), self.last_trailer);
            if entry == 0 || internal_key::compare(last, (user_key, trailer)) == Ordering::Less {
                return Ok(kind);
            }
            let (last_len, last_trailer) = (last.0.len(), last.1);
            format!(
                "is out of order: a key of {key_len} bytes @ {trailer:#x} after one of {last_len} \
                 bytes @ {last_trailer:#x}"
            )
        } else {
            format!("has a trailer of unknown kind: {trailer:#x}")
        };

        self.poisoned = true;
        Err(TableError::BadEntry { path: path(), entry, reason })
    }

    /// Ends the open data block unless the next entry fits, and writes a full chunk.
    fn end_full_block(
        &mut self,
        section: Section,
        user_key: &[u8],
        stored_len: usize,
        referred_len: usize,
    ) -> Result<(), TableError> {
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        let has_ended = writer.end_full_block(user_key, stored_len, referred_len);
        if has_ended && writer.buffered_bytes() >= WRITE_CHUNK_BYTES {
            self.append_data_blocks(section);
        }

        // Write the output once it fills a chunk. An open value block is part of the output, and
        // needs its checksum first.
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
    fn append_data_blocks(&mut self, section: Section) {
        self.end_value_block();
        let writer = if section == Section::Past { &mut self.past } else { &mut self.present };
        writer.end_block(None);
        self.properties.data_bytes += writer.buffered_bytes() as u64;
        writer.place(&mut self.out, self.written);
    }

    /// Appends the index, which has one entry per data block. The entry's key separates that block
    /// from the next, and its value locates the block.
    fn append_index(&mut self) -> BlockHandle {
        // Every entry is a restart point, so that a lookup needs only a binary search.
        let mut index = BlockWriter::new(1);
        let mut block = Vec::new();
        let mut value = Vec::new();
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

    /// Writes the buffered output to the file, without a sync.
    fn write_out(&mut self) -> Result<(), TableError> {
        let len = self.out.len() as u64;
        let mut pieces = self.out.chunks(WRITE_CALL_BYTES).zip((0..).step_by(WRITE_CALL_BYTES));
        let written =
            pieces.try_for_each(|(piece, at)| self.file.write_at(self.written + at, piece));
        if let Err(error) = written.and_then(|()| self.file.write_behind(self.written, len)) {
            self.poisoned = true;
            return Err(error.into());
        }

        self.written += len;
        self.out.clear();
        Ok(())
    }

    /// Appends an uncompressed block to the output, and returns its location in the file.
    fn append_block(&mut self, block_type: BlockType, payload: &[u8]) -> BlockHandle {
        let offset = self.data_bytes();
        debug_assert_eq!(offset, self.written + self.out.len() as u64, "data blocks come first");

        let start = self.out.len();
        self.out.resize(start + BLOCK_HEADER_BYTES, 0);
        self.out.extend_from_slice(payload);
        format::seal_block(&mut self.out[start..], block_type, COMPRESSION_NONE, offset);
        BlockHandle { offset, len: payload.len() as u64 }
    }

    /// Writes the remaining data, the filter, the index, the properties, and the footer. Then it
    /// syncs the file.
    pub fn finish(mut self) -> Result<TableSummary, TableError> {
        let path = || self.file.path().to_path_buf();
        if self.poisoned {
            return Err(TableError::Poisoned { path: path() });
        }
        if self.properties.entries == 0 {
            return Err(TableError::Empty { path: path() });
        }

        // 1. Append the remaining data blocks.
        self.append_data_blocks(Section::Present);
        self.append_data_blocks(Section::Past);
        let present = self.present.finished().len() as u64;
        let past = self.past.finished().len() as u64;
        self.properties.data_blocks = present + past;

        // 2. Append the sequence index of a dense sstable.
        let block_bytes = self.options.block_bytes;
        let mut dense = None;
        if let Some(Dense { values, sequences, .. }) = self.dense.take() {
            let sequences =
                sequences.finish(&mut self.out, self.written, block_bytes, present as u32);
            dense = Some(DenseProperties {
                value_blocks: values.blocks,
                value_bytes: values.bytes,
                sequences,
                past_blocks: if self.has_sections { Some(past) } else { None },
            });
        }

        // 3. Append the filter and the index. Both can be built only after the last key.
        debug_assert_eq!(self.key_hashes.len() as u64, self.properties.user_keys);
        let (filter_id, filter) = match self.options.bits_per_key {
            0 => (FILTER_NONE, BlockHandle::default()),
            bits => {
                let payload = filter::build(bits, &std::mem::take(&mut self.key_hashes));
                (FILTER_BLOOM, self.append_block(BlockType::Filter, &payload))
            }
        };
        let index = self.append_index();

        // 4. Append the properties. Those of a dense sstable are encoded as extra fields.
        self.properties.largest_key = self.present.last_key().to_vec();
        self.properties.largest_trailer = self.last_trailer;
        let mut payload = Vec::new();
        let unknown = match &dense {
            Some(dense) => dense.encode(),
            None => Vec::new(),
        };
        Properties { unknown, ..self.properties.clone() }.encode(&mut payload);
        let properties = self.append_block(BlockType::Properties, &payload);

        // 5. Append the footer. A reader finds it at the end of the file, and locates the other
        //    parts through it.
        let compression_id = self.options.compression as u8;
        let version = match dense {
            Some(_) if self.has_sections => format::FORMAT_VERSION_SECTIONS,
            Some(_) => format::FORMAT_VERSION_DENSE,
            None if self.has_versioned => format::FORMAT_VERSION_VERSIONED,
            None => format::FORMAT_VERSION,
        };
        let footer = Footer { index, filter, properties, filter_id, compression_id, version };
        self.out.extend_from_slice(&footer.encode(self.data_bytes()));

        // 6. Make the file durable. Only then may the caller drop its other copy of these entries.
        self.write_out()?;
        if !beachdb_base::planted!(TableNotSynced) {
            self.file.sync_data()?;
        }
        Ok(TableSummary { bytes: self.written, properties: self.properties })
    }
}
