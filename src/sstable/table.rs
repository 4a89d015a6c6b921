//! Opens an sstable and reads from it.
//!
//! Index, filter, and properties are read once, checked, and held in memory; data blocks are taken
//! from the block cache, or read when they are needed, by positional reads, so that one [`Table`]
//! serves many threads.

pub(crate) mod value_reader;

use super::block::{Block, Cursor, check_entry};
use super::cache::{BlockCache, Charge, Fetch};
use super::dense::DenseProperties;
use super::error::{Fault, TableError};
use super::filter::{BloomFilter, FILTER_BLOOM, FILTER_NONE, Probe};
use super::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockType, Compression, FILE_HEADER_BYTES, FOOTER_BYTES,
    FORMAT_VERSION, FORMAT_VERSION_DENSE, Footer, FooterError, MAGIC, MIN_FILE_BYTES, Properties,
    VERSION_AT, file_header,
};
use super::index::Index;
use super::key_block;
use super::read_ahead::ReadAhead;
use super::section::Section;
use super::values::Reference;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::{self, ValueKind};
use beachdb_base::key_version::header_len;
use beachdb_env::File;
use bytes::{Buf, Bytes};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use value_reader::ValueReader;

const MAX_PREFETCH_BYTES: u64 = 64 << 10;

/// Blocks that are read together to warm the cache. So many of the usual size fit into one read of
/// a [`ReadAhead`].
const NEIGHBORS: usize = 15;
/// A smaller sstable is warm soon anyway.
const MIN_BLOCKS_FOR_NEIGHBORS: usize = 128;

/// Called with the user key, trailer, and value of an entry.
pub(crate) type EntryVisitor<'a> = dyn FnMut(&[u8], u64, &[u8]) + 'a;

/// What a lookup needs of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// All that is stored.
    Value,
    /// Only what [`KeyVersion::decode`](beachdb_base::KeyVersion::decode) needs. The value after it
    /// may be missing.
    Version,
}

/// An open sstable. Immutable; share it by `Arc`.
pub struct Table {
    file: Arc<dyn File>,
    number: u64,
    bytes: u64,
    footer: Footer,
    pub(super) index: Index,
    filter: Option<BloomFilter>,
    properties: Properties,
    dense: Option<DenseProperties>,
    cache: Option<Arc<BlockCache>>,
    /// Counts the sstable's memory against the cache's capacity while it is open.
    _charge: Option<Charge>,
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("number", &self.number).field("file", &self.file).finish()
    }
}

impl Table {
    /// Opens the sstable in `file`. `number` is the engine's name for it; it is not in the file.
    ///
    /// Reads and checks everything but the data blocks. Memory: the index and the filter, about 2 %
    /// of the file.
    pub fn open(file: Arc<dyn File>, number: u64) -> Result<Self, TableError> {
        Self::open_with(file, number, None)
    }

    /// Like [`Table::open`], with a block cache. `number` must be unique within that cache.
    pub fn open_with(
        file: Arc<dyn File>,
        number: u64,
        cache: Option<Arc<BlockCache>>,
    ) -> Result<Self, TableError> {
        let bytes = file.len()?;
        let footer @ Footer { version, .. } = read_footer(&*file, bytes)?;
        let fault = |fault: Fault| fault.in_file(file.path());
        let payload_at = |handle: BlockHandle| handle.offset + BLOCK_HEADER_BYTES as u64;

        let payload = read_block(&*file, BlockType::Properties, footer.properties)?;
        let at = payload_at(footer.properties);
        let mut properties = Properties::decode(&payload, at).map_err(fault)?;
        let dense = (version >= FORMAT_VERSION_DENSE)
            .then(|| DenseProperties::take(&mut properties, version, at, footer.data_end()));
        let dense = dense.transpose().map_err(fault)?;
        let payload = read_block(&*file, BlockType::Index, footer.index)?;
        let block =
            Block::new(payload, payload_at(footer.index), BlockType::Index).map_err(fault)?;
        if block.restarts() as u64 != properties.data_blocks {
            let expected = format!("{} entries, as in the properties", properties.data_blocks);
            let found = format!("{}", block.restarts());
            return Err(fault(block.fault(block.entries_end(), &expected, found)));
        }
        let index = Index::new(block, footer.data_end(), dense.as_ref()).map_err(fault)?;
        let filter = match footer.filter_id {
            FILTER_NONE => None,
            FILTER_BLOOM => {
                let payload = read_block(&*file, BlockType::Filter, footer.filter)?;
                Some(BloomFilter::open(payload, payload_at(footer.filter)).map_err(fault)?)
            }
            _ => {
                return Err(TableError::Unsupported {
                    path: file.path().to_path_buf(),
                    offset: bytes - FOOTER_BYTES as u64 + 49,
                    what: "filter",
                    found: footer.filter_id,
                    supported: "0 (none) and 1 (bloom)",
                });
            }
        };
        let _charge = None;
        let mut table =
            Self { file, number, bytes, footer, index, filter, properties, dense, cache, _charge };
        let memory = table.memory_bytes() as u64;
        table._charge = table.cache.as_ref().map(|cache| cache.charge(memory));
        Ok(table)
    }

    /// Bytes of memory that it holds while it is open: index, filter, properties.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let filter = self.filter.as_ref().map_or(0, |filter| filter.memory_bytes());
        let keys = self.properties.smallest_key.len() + self.properties.largest_key.len();
        let sequences =
            self.dense.as_ref().map_or(0, |dense| size_of_val(dense.sequences.blocks()));
        self.index.memory_bytes() + filter + keys + sequences + size_of::<Self>()
    }

    /// Its format version.
    #[must_use]
    pub const fn format_version(&self) -> u8 {
        self.footer.version
    }

    /// Its value blocks and its sequence index; `None` before format version 3.
    #[must_use]
    pub const fn dense(&self) -> Option<&DenseProperties> {
        self.dense.as_ref()
    }

    /// How its data blocks are stored.
    #[must_use]
    pub fn compression(&self) -> Compression {
        // `read_footer` has rejected unknown ids.
        Compression::from_u8(self.footer.compression_id).unwrap_or_default()
    }

    /// The engine's name for the sstable.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// The length of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The properties stored in the file.
    #[must_use]
    pub const fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Where its parts are.
    #[must_use]
    pub const fn footer(&self) -> &Footer {
        &self.footer
    }

    /// The file.
    #[must_use]
    pub fn file(&self) -> &Arc<dyn File> {
        &self.file
    }

    /// The filter, if it has one.
    #[must_use]
    pub fn filter(&self) -> Option<&BloomFilter> {
        self.filter.as_ref()
    }

    /// Data blocks.
    #[must_use]
    pub const fn data_blocks(&self) -> usize {
        self.index.len()
    }

    /// Returns `false` if the filter rules out every version of this key. It does no I/O.
    #[must_use]
    pub fn may_contain(&self, key: &Probe) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.may_contain(key))
    }

    /// Like [`Table::may_contain`], but counts a rejection in `key`.
    pub fn admits(&self, key: &mut Probe) -> bool {
        let admits = self.may_contain(key);
        key.filtered += u32::from(!admits);
        admits
    }

    /// The newest version of `user_key` at or below `seq`, tombstones included. `probe` is made of
    /// that key, once for a lookup in many sstables. Reads one data block, perhaps with its
    /// neighbors, and one value block. A superseded version may need a second data block. A value
    /// above a quarter of its block shares its memory. With [`Fetch::Scan`], the value block is not
    /// cached.
    ///
    /// # Errors
    /// With [`Fetch::MemoryOnly`] also [`TableError::NotInMemory`], when a block would have to be
    /// read.
    pub fn get(
        &self,
        user_key: &[u8],
        seq: SequenceNumber,
        probe: &mut Probe,
        fetch: Fetch,
        wanted: Wanted,
    ) -> Result<Option<(SequenceNumber, ValueKind, Bytes)>, TableError> {
        if !self.admits(probe) {
            return Ok(None);
        }
        let mut found = self.get_in(Section::Present, user_key, seq, fetch, wanted)?;
        if found.is_none() && seq.0 < self.properties.largest_seq {
            found = self.get_in(Section::Past, user_key, seq, fetch, wanted)?;
        }
        probe.in_vain += u32::from(found.is_none());
        Ok(found)
    }

    fn get_in(
        &self,
        section: Section,
        user_key: &[u8],
        seq: SequenceNumber,
        fetch: Fetch,
        wanted: Wanted,
    ) -> Result<Option<(SequenceNumber, ValueKind, Bytes)>, TableError> {
        let trailer = seek_trailer(seq);
        let i = self.index.before(section, user_key, trailer);
        if i == self.index.blocks(section).end {
            return Ok(None);
        }
        let look = |block: &Block| -> Result<_, Fault> {
            let Some(entry) = block.find(user_key, trailer)? else { return Ok(None) };
            let (seq, kind) = check_entry(block, &entry.value, entry.trailer)?;
            let mut stored = entry.value;
            let mut reference = None;
            if entry.is_reference {
                reference = Some(self.reference(block, stored.clone(), entry.trailer)?);
                stored.end = stored.start + header_len(entry.trailer, block.bytes(stored.clone()));
            }
            Ok(Some((seq, kind, block.value(stored), reference)))
        };
        let handle = self.index.handle(i);
        let cached = self.cache.as_ref().and_then(|cache| {
            let in_key_block = match wanted {
                // A miss counts once, with the data block.
                Wanted::Version => {
                    let offset = key_block::cache_offset(handle);
                    cache.with(self.number, offset, Fetch::MemoryOnly, look)
                }
                Wanted::Value => None,
            };
            in_key_block.or_else(|| cache.with(self.number, handle.offset, fetch, look))
        });
        let found = match cached {
            Some(found) => found,
            None if fetch == Fetch::MemoryOnly => return Err(TableError::NotInMemory),
            None if wanted == Wanted::Version => look(&self.read_for_versions(handle, fetch)?),
            None => match self.read_with_neighbors(i, fetch) {
                Some(block) => look(&block),
                None => look(&self.read_data_block(handle, fetch, None)?),
            },
        };
        let in_file = |fault: Fault| fault.in_file(self.file.path());
        let Some((seq, kind, mut stored, reference)) = found.map_err(in_file)? else {
            return Ok(None);
        };
        if let Some(reference) = reference.filter(|_| wanted == Wanted::Value) {
            let fetch = if fetch == Fetch::Scan { Fetch::Once } else { fetch };
            let mut reader = ValueReader::default();
            let values = reader.fetch(self, reference, fetch)?;
            reference
                .check(values, internal_key::pack_trailer(seq, kind), &stored)
                .map_err(in_file)?;
            stored = values.value(reference.range());
        }
        Ok(Some((seq, kind, stored)))
    }

    /// The reference of an entry of `block` that stores the bytes at `stored`.
    pub(super) fn reference(
        &self,
        block: &Block,
        stored: Range<usize>,
        trailer: u64,
    ) -> Result<Reference, Fault> {
        if self.dense.is_none() {
            let found = "a reference, which needs format version 3";
            return Err(block.fault(stored.start, "a value", found));
        }
        Reference::of(block, stored, trailer)
    }

    /// Reads data block `i` with its neighbors, while the cache has free space for the whole
    /// sstable. After a start or a compaction, the cache is then warm after far fewer misses. The
    /// neighbors are cached like the blocks of a scan.
    ///
    /// `None` means that the caller reads the block alone, so that a damaged neighbor fails no
    /// lookup.
    #[cold]
    fn read_with_neighbors(&self, i: usize, fetch: Fetch) -> Option<Block> {
        let present = self.present_blocks();
        let is_wanted = fetch == Fetch::Point && i < present && present >= MIN_BLOCKS_FOR_NEIGHBORS;
        self.cache.as_ref().filter(|cache| is_wanted && cache.has_free_bytes(self.bytes))?;
        let first = i - i % NEIGHBORS;
        let group = first..present.min(first + NEIGHBORS);
        let last = self.index.handle(group.end - 1);
        let end = last.offset + last.len + BLOCK_HEADER_BYTES as u64;
        let mut ahead = ReadAhead::of(end.checked_sub(self.index.handle(first).offset)?)?;
        let mut wanted = None;
        for n in group {
            let fetch = if n == i { fetch } else { Fetch::Scan };
            let Ok(block) = self.read_data_block(self.index.handle(n), fetch, Some(&mut ahead))
            else {
                break;
            };
            wanted = wanted.or((n == i).then_some(block));
        }
        wanted
    }

    /// Reads a data block from the disk, and caches its key block if it has one.
    #[cold]
    fn read_for_versions(&self, handle: BlockHandle, fetch: Fetch) -> Result<Block, TableError> {
        let block = self.read_data_block(handle, Fetch::Once, None)?;
        let Some(cache) = &self.cache else { return Ok(block) };
        let (offset, block) = match key_block::of(&block) {
            Some(keys) => (key_block::cache_offset(handle), keys),
            None => (handle.offset, block),
        };
        cache.insert(self.number, offset, &block, fetch, true);
        Ok(block)
    }

    /// Starts to read the block in which [`Table::get`] would look, without waiting for the disk.
    /// Of a block with a large value, only the beginning is read.
    pub fn prefetch(&self, user_key: &[u8], seq: SequenceNumber) {
        let i = self.block_of(user_key, seq);
        if i < self.present_blocks() {
            let handle = self.index.handle(i);
            let len = handle.len + BLOCK_HEADER_BYTES as u64;
            self.file.read_soon(handle.offset, len.min(MAX_PREFETCH_BYTES));
        }
    }

    /// The data block in which [`Table::get`] would look first. For a key after all others, it is
    /// the number of the blocks that have newest versions.
    #[must_use]
    pub fn block_of(&self, user_key: &[u8], seq: SequenceNumber) -> usize {
        self.index.before(Section::Present, user_key, seek_trailer(seq))
    }

    /// The number of data blocks before those that have only superseded versions.
    #[must_use]
    pub const fn present_blocks(&self) -> usize {
        self.index.blocks(Section::Present).end
    }

    /// The data blocks of the present and of the past that may have keys in `start..end`.
    #[must_use]
    pub fn blocks_of(&self, start: &[u8], end: Option<&[u8]>) -> [Range<usize>; 2] {
        [Section::Present, Section::Past].map(|section| {
            let block_of = |key| self.index.before(section, key, BEFORE_ALL_VERSIONS);
            let after = end.map_or(usize::MAX, |end| block_of(end) + 1);
            block_of(start)..after.min(self.index.blocks(section).end)
        })
    }

    /// The bytes of those of these data blocks that exist, and of the values to which they refer.
    #[must_use]
    pub fn stored_bytes(&self, blocks: Range<usize>) -> usize {
        let total = |blocks| self.index.total_bytes(blocks);
        total(blocks.end).saturating_sub(total(blocks.start)) as usize
    }

    /// The key and trailer of the entry that covers this fraction of the entries' bytes. Entries at
    /// equal distances thus represent equal shares of the file. Reads one data block.
    pub fn sample(&self, part: u64, of: u64) -> Result<(Vec<u8>, u64), TableError> {
        let scale = |bytes: u64, part: u64, of: u64| {
            (u128::from(bytes) * u128::from(part.min(of)) / u128::from(of.max(1))) as u64
        };
        let at = scale(self.index.total_bytes(self.data_blocks()), part, of);
        let mut block = 0;
        let mut last = self.data_blocks() - 1;
        while block < last {
            let middle = block.midpoint(last);
            if self.index.total_bytes(middle + 1) <= at {
                block = middle + 1
            } else {
                last = middle
            }
        }
        let fault = |fault: Fault| fault.in_file(self.file.path());
        let data = self.fetch_data_block(self.index.handle(block), Fetch::Once, None)?;
        let mut cursor = Cursor::new(data.clone());
        let mut ends = Vec::new();
        let mut bytes = 0;
        while cursor.advance().map_err(fault)? {
            bytes += cursor.range().len() as u64;
            if cursor.is_reference() {
                let reference = self.reference(&data, cursor.value_range(), cursor.key().1);
                bytes += u64::from(reference.map_err(fault)?.len);
            }
            ends.push(bytes);
        }
        let into_block = at.saturating_sub(self.index.total_bytes(block));
        let at = scale(bytes, into_block, self.stored_bytes(block..block + 1) as u64);
        cursor.reset(data);
        for _ in 0..=ends.partition_point(|end| *end <= at) {
            cursor.advance().map_err(fault)?;
        }
        Ok((cursor.key().0.to_vec(), cursor.key().1))
    }

    /// The separator of data block `i`, which exists (at or after its last key, before the next
    /// block's first), and its handle, which lies in the data area.
    ///
    /// # Panics
    /// When there is no such block.
    #[must_use]
    pub fn index_entry(&self, i: usize) -> (&[u8], u64, BlockHandle) {
        let (key, trailer) = self.index.separator(i);
        (key, trailer, self.index.handle(i))
    }

    /// Shows the entries of data block `i` (user key, trailer, value) in order. For dumps of
    /// sstables of which some blocks are damaged; readers use [`Self::iter`].
    pub fn for_each_in_block(
        &self,
        i: usize,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<(), TableError> {
        let fault = |fault: Fault| fault.in_file(self.file.path());
        let mut cursor =
            Cursor::new(self.fetch_data_block(self.index.handle(i), Fetch::Once, None)?);
        let mut reader = ValueReader::default();
        while cursor.advance().map_err(fault)? {
            let (key, trailer) = cursor.key();
            if cursor.is_reference() {
                let stored = self.load(&cursor, &mut reader, Fetch::Once)?;
                visit(key, trailer, reader.block().bytes(stored));
            } else {
                visit(key, trailer, cursor.value());
            }
        }
        Ok(())
    }

    /// Fetches the value to which the entry at `cursor` refers. Returns its part of the reader's
    /// block.
    pub(super) fn load(
        &self,
        cursor: &Cursor,
        reader: &mut ValueReader,
        fetch: Fetch,
    ) -> Result<Range<usize>, TableError> {
        let fault = |fault: Fault| fault.in_file(self.file.path());
        let (trailer, stored) = (cursor.key().1, cursor.value());
        let reference =
            self.reference(cursor.block(), cursor.value_range(), trailer).map_err(fault)?;
        let values = reader.fetch(self, reference, fetch)?;
        reference.check(values, trailer, &stored[..header_len(trailer, stored)]).map_err(fault)?;
        Ok(reference.range())
    }

    /// The one place where data blocks are fetched: from the cache, or from the disk and then into
    /// the cache. Scans pass `ahead` to read several blocks at once.
    #[inline]
    pub(super) fn fetch_data_block(
        &self,
        handle: BlockHandle,
        fetch: Fetch,
        ahead: Option<&mut ReadAhead>,
    ) -> Result<Block, TableError> {
        let cached = self.cache.as_ref().and_then(|c| c.get(self.number, handle.offset, fetch));
        match cached {
            Some(block) => Ok(block),
            None if fetch == Fetch::MemoryOnly => Err(TableError::NotInMemory),
            None => self.read_data_block(handle, fetch, ahead),
        }
    }

    /// Reads a data block from the disk, whatever the cache has.
    #[cold]
    pub(super) fn read_data_block(
        &self,
        handle: BlockHandle,
        fetch: Fetch,
        mut ahead: Option<&mut ReadAhead>,
    ) -> Result<Block, TableError> {
        let in_file = |fault: Fault| fault.in_file(self.file.path());
        let (read, part_of) = match &mut ahead {
            Some(ahead) => ahead.read(&*self.file, handle, self.footer.data_end())?,
            None => (read_stored(&*self.file, handle)?, 0),
        };
        let (payload, part_of) = self.unpack(BlockType::Data, handle, read, part_of)?;
        let offset = handle.offset + BLOCK_HEADER_BYTES as u64;
        let block = Block::new(payload, offset, BlockType::Data).map_err(in_file)?.part_of(part_of);
        if let Some(cache) = &self.cache {
            // A long scan must not evict other blocks.
            let may_evict = !ahead.is_some_and(|ahead| ahead.is_long());
            cache.insert(self.number, handle.offset, &block, fetch, may_evict);
        }
        Ok(block)
    }

    /// Checks and decompresses a block of the data area, which is a part of `part_of` bytes of
    /// memory. Returns its payload, and the memory that the payload keeps alive.
    pub(super) fn unpack(
        &self,
        block_type: BlockType,
        handle: BlockHandle,
        mut payload: Bytes,
        part_of: usize,
    ) -> Result<(Bytes, usize), TableError> {
        let what = block_type.name();
        let in_file = |fault: Fault| Fault { what, ..fault }.in_file(self.file.path());
        let stored = format::check(&payload, block_type, handle).map_err(in_file)?;
        // Advance in place, because a slice would allocate a reference count.
        payload.advance(BLOCK_HEADER_BYTES);
        if stored == Compression::None {
            let part_of = part_of.max(payload.len());
            return Ok((payload, part_of));
        }
        if self.compression() != stored {
            let expected = "compression 0, as in the footer";
            return Err(in_file(Fault::new(handle.offset + 5, what, expected, stored.name())));
        }
        let payload = format::decompress(&payload, handle.offset).map_err(in_file)?;
        let part_of = payload.len();
        Ok((payload.into(), part_of))
    }
}

/// No entry has a trailer at or above that of a separator. A search below it therefore finds a key
/// that equals a separator in the next block, and a miss in that block is a miss.
pub(super) const BEFORE_ALL_VERSIONS: u64 = u64::MAX - 1;

/// The trailer with which a lookup at `seq` searches the index.
#[inline]
fn seek_trailer(seq: SequenceNumber) -> u64 {
    internal_key::seek_trailer(seq).min(BEFORE_ALL_VERSIONS)
}

/// Reads and checks the file header and the footer of a file of `bytes` bytes.
fn read_footer(file: &dyn File, bytes: u64) -> Result<Footer, TableError> {
    let path = || file.path().to_path_buf();
    let mut header = [0; FILE_HEADER_BYTES];
    let got = file.read_at(0, &mut header)?;
    let mut tail = [0; FOOTER_BYTES];
    if bytes >= FOOTER_BYTES as u64 {
        file.read_exact_at(bytes - FOOTER_BYTES as u64, &mut tail)?;
    }
    if header[..8] != MAGIC && tail[56..] != MAGIC {
        let found = if got == 0 {
            "an empty file".to_owned()
        } else {
            format!("\"{}\"", header[..got.min(8)].escape_ascii())
        };
        return Err(TableError::NotATable { path: path(), found });
    }
    let version = |offset, found| TableError::Unsupported {
        path: path(),
        offset,
        what: "format version",
        found,
        supported: "versions 1 to 4",
    };
    let end = bytes.saturating_sub(FOOTER_BYTES as u64);
    // A newer format would have a different footer. If the footer is valid, an unknown version in
    // the header is therefore damage.
    let has_footer = bytes >= MIN_FILE_BYTES && Footer::decode(&tail, end).is_ok();
    if header[..8] == MAGIC && got > 8 && header[8] != FORMAT_VERSION && !has_footer {
        return Err(version(8, header[8]));
    }
    let fault = |fault: Fault| Err(fault.in_file(file.path()));
    if header != file_header() {
        let found = format!("\"{}\"", header[..got].escape_ascii());
        let expected = format!("\"{}\"", file_header().escape_ascii());
        return fault(Fault::new(0, "file header", expected, found));
    }
    if bytes < MIN_FILE_BYTES {
        let expected = format!("at least {MIN_FILE_BYTES} bytes");
        return fault(Fault::new(bytes, "file", expected, "its end"));
    }
    let offset = bytes - FOOTER_BYTES as u64;
    let footer = match Footer::decode(&tail, offset) {
        Ok(footer) => footer,
        Err(FooterError::Version(found)) => return Err(version(offset + VERSION_AT as u64, found)),
        Err(FooterError::Fault(found)) => return fault(found),
    };
    if Compression::from_u8(footer.compression_id).is_none() {
        return Err(TableError::Unsupported {
            path: path(),
            offset: offset + 50,
            what: "compression",
            found: footer.compression_id,
            supported: "0 (none) and 1 (lz4)",
        });
    }
    Ok(footer)
}

/// Reads and checks one block that is never compressed, whose handle lies inside the file, and
/// returns its payload.
fn read_block(file: &dyn File, of: BlockType, handle: BlockHandle) -> Result<Bytes, TableError> {
    let stored = read_stored(file, handle)?;
    format::check(&stored, of, handle).map_err(|fault| fault.in_file(file.path()))?;
    Ok(stored.slice(BLOCK_HEADER_BYTES..))
}

/// Reads one block whose handle lies inside the file, with its header.
pub(super) fn read_stored(file: &dyn File, handle: BlockHandle) -> Result<Bytes, TableError> {
    let mut block = vec![0; handle.len as usize + BLOCK_HEADER_BYTES];
    file.read_exact_at(handle.offset, &mut block)?;
    Ok(block.into())
}
