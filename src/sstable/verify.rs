//! Checks every claim an sstable makes, and walks the blocks of one that is damaged.
//!
//! Errors appear in logs and on pages without access control, so they contain no keys. `sst_dump`
//! shows the data at an offset.

mod dense;
mod sections;

use super::block::{Block, Cursor, check_entry};
use super::cache::Fetch;
use super::error::{Fault, TableError};
use super::filter::Probe;
use super::format::{
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockHeader, BlockType, FILE_HEADER_BYTES, FOOTER_BYTES,
    Properties, VERSION_AT,
};
use super::read_ahead::ReadAhead;
use super::table::{Table, read_stored};
use beachdb_base::internal_key::{self, ValueKind};
use beachdb_env::File;
use bytes::Bytes;
use dense::DenseCheck;
use sections::SectionCheck;
use std::cmp::Ordering;

impl Table {
    /// Reads every block from the disk, whatever the cache has, and checks everything the file
    /// claims: checksums, order, separators, counts, filter.
    pub fn verify(&self) -> Result<(), TableError> {
        let mut verification = Verification::new(self);
        while !verification.step(self, u64::MAX)? {}
        Ok(())
    }
}

/// A [`Table::verify`] in steps, for a lane with other work. All steps must use the same sstable.
#[derive(Default)]
pub struct Verification {
    /// What the entries that were read so far add up to.
    seen: Properties,
    has_versioned: bool,
    /// The last entry of the section.
    last: Option<(Vec<u8>, u64)>,
    /// The last entry of the present, once the past has begun.
    last_of_present: Option<(Vec<u8>, u64)>,
    next_block: usize,
    /// The end of the last data block.
    expected_offset: u64,
    separator: Option<(Vec<u8>, u64)>,
    ahead: ReadAhead,
    dense: DenseCheck,
    sections: SectionCheck,
}

impl Verification {
    /// Before the first block of `table`.
    #[must_use]
    pub fn new(table: &Table) -> Self {
        let Properties { block_bytes, restart_interval, ref unknown, .. } = *table.properties();
        let unknown = unknown.clone();
        let seen = Properties { block_bytes, restart_interval, unknown, ..Properties::default() };
        Self { seen, expected_offset: FILE_HEADER_BYTES as u64, ..Self::default() }
    }

    /// The keys and the offsets of the past start over.
    fn begin_past(&mut self) {
        self.last_of_present = self.last.take();
        self.expected_offset = FILE_HEADER_BYTES as u64;
        self.separator = None;
        self.sections = SectionCheck::default();
        self.dense.reader = Default::default();
    }

    /// The bytes of the file that it has checked, including the file header.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        FILE_HEADER_BYTES as u64 + self.seen.data_bytes + self.dense.value_bytes
    }

    /// Checks about `max_bytes` of further blocks, and at least one. After the last block, it
    /// checks the sstable's totals and returns true.
    ///
    /// # Errors
    /// The first fault, or a failed read. Then the verification is over.
    pub fn step(&mut self, table: &Table, max_bytes: u64) -> Result<bool, TableError> {
        let start = self.offset();
        while self.next_block < table.data_blocks() {
            if self.offset() - start >= max_bytes {
                return Ok(false);
            }
            if self.next_block == table.present_blocks() {
                self.begin_past();
            }
            self.check_block(table)?;
            self.next_block += 1;
        }
        self.check_totals(table)?;
        std::mem::take(&mut self.dense).finish(table).map(|()| true)
    }

    fn check_block(&mut self, table: &Table) -> Result<(), TableError> {
        let i = self.next_block;
        let index_fault = |expected: String, found: String| {
            Err(table.index.block().fault(0, &expected, found).in_file(table.file().path()))
        };
        let (key, trailer, handle) = table.index_entry(i);
        let has_gaps =
            table.dense().is_some_and(|it| it.value_blocks > 0 || it.past_blocks > Some(0));
        let expected = self.expected_offset;
        if handle.offset < expected || handle.offset > expected && !has_gaps {
            return index_fault(format!("block {i} at {expected}"), handle.offset.to_string());
        }
        self.expected_offset = handle.end().expect("checked by index_entry");

        let block = table.read_data_block(handle, Fetch::Once, Some(&mut self.ahead))?;
        self.check_entries(table, block.clone()).map_err(|it| it.in_file(table.file().path()))?;
        self.sections.check_block(table, i, block.clone())?;
        self.dense.check_block(table, i, block)?;
        self.seen.data_bytes += handle.len + BLOCK_HEADER_BYTES as u64;

        if let Some((last, last_trailer)) = &self.last
            && internal_key::compare((last, *last_trailer), (key, trailer)) == Ordering::Greater
        {
            let expected = format!("separator {i} not below the last key of its block");
            return index_fault(expected, shown(key, trailer));
        }
        self.separator = Some((key.to_vec(), trailer));
        Ok(())
    }

    /// Checks that the entries are in order and after the previous block's separator. Also checks
    /// the restart points, and that the filter contains each key.
    fn check_entries(&mut self, table: &Table, block: Block) -> Result<(), Fault> {
        let interval = table.properties().restart_interval;
        let mut cursor = Cursor::new(block);
        let mut in_block = 0u64;
        let mut restarts = 0;
        while cursor.advance()? {
            let (key, trailer) = cursor.key();
            let fault =
                |expected: &str| cursor.block().fault(cursor.pos(), expected, shown(key, trailer));
            let after = |before: &(Vec<u8>, u64)| {
                internal_key::compare((&before.0, before.1), (key, trailer)) == Ordering::Less
            };
            if !self.last.as_ref().is_none_or(after) {
                return Err(fault("a key above the previous key"));
            }
            if !self.separator.as_ref().is_none_or(after) {
                return Err(fault("a key above the separator of the previous block"));
            }
            if interval == 0 || in_block.is_multiple_of(interval) {
                let blocks = cursor.block();
                if restarts >= blocks.restarts() || blocks.restart(restarts) != cursor.pos() {
                    return Err(fault("a restart point at this entry"));
                }
                restarts += 1;
            } else {
                let previous = self.last.as_ref().map_or(&[][..], |(key, _)| key);
                let shared = cursor.block().entry_at(cursor.pos())?.shared;
                if shared != super::block::common_prefix(previous, key) {
                    return Err(fault("the whole common prefix to be shared"));
                }
            }
            if !table.may_contain(&Probe::of(key)) {
                return Err(fault("a key that the filter contains"));
            }
            let (_, kind) = check_entry(cursor.block(), &cursor.value_range(), trailer)?;
            if kind == ValueKind::Delete && !beachdb_base::key_version::is_position(cursor.value())
            {
                return Err(fault("a tombstone without a value"));
            }
            let value_len = match cursor.is_reference() {
                true => {
                    table.reference(cursor.block(), cursor.value_range(), trailer)?.len as usize
                }
                false => cursor.value().len(),
            };
            let is_new_key = self.last.as_ref().is_none_or(|(last, _)| last != key);
            self.seen.user_keys += u64::from(is_new_key && self.last_of_present.is_none());
            self.seen.count(key, trailer, value_len);
            self.has_versioned |= kind == ValueKind::Versioned;
            let last = self.last.get_or_insert_default();
            key.clone_into(&mut last.0);
            last.1 = trailer;
            in_block += 1;
        }
        if restarts != cursor.block().restarts() {
            let expected = format!("{restarts} restart points");
            let found = cursor.block().restarts().to_string();
            return Err(cursor.block().fault(cursor.block().entries_end(), &expected, found));
        }
        Ok(())
    }

    /// Checks that the blocks fill the data area, and that the properties match the entries.
    fn check_totals(&mut self, table: &Table) -> Result<(), TableError> {
        let in_file = |fault: Fault| Err(fault.in_file(table.file().path()));
        let footer = table.footer();

        // Opening a dense sstable checks that its three kinds of blocks fill the data area.
        if table.dense().is_none() {
            if self.expected_offset != footer.data_end() {
                let expected = format!("data blocks up to {}", footer.data_end());
                let found = format!("up to {}", self.expected_offset);
                return in_file(table.index.block().fault(0, &expected, found));
            }
            if self.has_versioned != (footer.version == format::FORMAT_VERSION_VERSIONED) {
                let expected =
                    if self.has_versioned { "2, because of versioned puts" } else { "1" };
                let at = table.bytes() - (FOOTER_BYTES - VERSION_AT) as u64;
                return in_file(Fault::new(
                    at,
                    "format version",
                    expected,
                    footer.version.to_string(),
                ));
            }
        }

        self.seen.data_blocks = table.data_blocks() as u64;
        let lasts = self.last.take().into_iter().chain(self.last_of_present.take());
        let last = lasts.max_by(|a, b| internal_key::compare((&a.0, a.1), (&b.0, b.1)));
        (self.seen.largest_key, self.seen.largest_trailer) = last.unwrap_or_default();
        if self.seen == *table.properties() {
            return Ok(());
        }
        let [seen, found] = [&self.seen, table.properties()].map(|all| {
            format!("{:?}", Properties { smallest_key: vec![], largest_key: vec![], ..all.clone() })
        });
        let expected =
            format!("properties that match the entries (first and last key are not shown): {seen}");
        let offset = footer.properties.offset + BLOCK_HEADER_BYTES as u64;
        in_file(Fault::new(offset, BlockType::Properties.name(), expected, found))
    }
}

fn shown(key: &[u8], trailer: u64) -> String {
    format!("a key of {} bytes @ {trailer:#x}", key.len())
}

/// A block found by [`walk`], with a good checksum.
#[derive(Clone, Debug)]
pub struct WalkedBlock {
    /// What it holds.
    pub block_type: BlockType,
    /// Where it is.
    pub handle: BlockHandle,
    /// Its payload.
    pub payload: Bytes,
}

/// Reads the blocks of a file from the front, trusting neither footer nor index, until the footer's
/// place, the first fault, or `visit` says `false`. For `sst_dump` on damaged files: block headers
/// carry their length for this.
pub fn walk(
    file: &dyn File,
    visit: &mut dyn FnMut(WalkedBlock) -> bool,
) -> Result<Option<Fault>, TableError> {
    let bytes = file.len()?;
    let mut offset = FILE_HEADER_BYTES as u64;
    while offset + (BLOCK_HEADER_BYTES as u64) <= bytes {
        if offset + FOOTER_BYTES as u64 == bytes {
            return Ok(None);
        }
        let mut header_bytes = [0; BLOCK_HEADER_BYTES];
        file.read_exact_at(offset, &mut header_bytes)?;
        let header = BlockHeader::decode(&header_bytes);
        let Some(block_type) = BlockType::from_u8(header.block_type) else {
            let found = header.block_type.to_string();
            return Ok(Some(Fault::new(offset + 4, "block", "a block type of 1 … 6", found)));
        };
        let handle = BlockHandle { offset, len: u64::from(header.len) };
        let end = offset + BLOCK_HEADER_BYTES as u64 + handle.len;
        if end > bytes {
            let expected = format!("a length of at most {}", bytes - offset);
            let found = format!("{}", header.len);
            return Ok(Some(Fault::new(offset + 8, block_type.name(), expected, found)));
        }
        let block = read_stored(file, handle)?;
        if let Err(fault) = format::check(&block, block_type, handle) {
            return Ok(Some(fault));
        }
        let payload = block.slice(BLOCK_HEADER_BYTES..);
        if !visit(WalkedBlock { block_type, handle, payload }) {
            return Ok(None);
        }
        offset = end;
    }
    Ok(Some(Fault::new(offset, "file", "a block or the footer", "the end of the file")))
}
