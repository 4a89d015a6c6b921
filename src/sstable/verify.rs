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
    self, BLOCK_HEADER_BYTES, BlockHandle, BlockHeader, BlockType, Contents, FILE_HEADER_BYTES,
    FOOTER_BYTES, Properties, TypeByte, VERSION_AT,
};
use super::read_ahead::ReadAhead;
use super::table::Table;
use beachdb_base::internal_key::{self, ValueKind};
use beachdb_env::File;
use bytes::Bytes;
use dense::DenseCheck;
use sections::SectionCheck;
use std::cmp::Ordering;

/// What the entries that were read so far add up to.
struct Totals {
    properties: Properties,
    /// The last entry of the section.
    last: Option<(Vec<u8>, u64)>,
    /// The last entry of the present, once the past has begun.
    last_of_present: Option<(Vec<u8>, u64)>,
    has_versioned: bool,
}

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
pub struct Verification {
    seen: Totals,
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
        let claimed = table.properties();
        let seen = Totals {
            properties: Properties {
                block_bytes: claimed.block_bytes,
                restart_interval: claimed.restart_interval,
                unknown: claimed.unknown.clone(),
                smallest_seq: u64::MAX,
                ..Properties::default()
            },
            last: None,
            last_of_present: None,
            has_versioned: false,
        };
        let expected_offset = FILE_HEADER_BYTES as u64;
        let separator = None;
        let ahead = ReadAhead::default();
        Self {
            seen,
            next_block: 0,
            expected_offset,
            separator,
            ahead,
            dense: DenseCheck::default(),
            sections: SectionCheck::default(),
        }
    }

    /// The keys and the offsets of the past start over.
    fn begin_past(&mut self) {
        self.seen.last_of_present = self.seen.last.take();
        self.expected_offset = FILE_HEADER_BYTES as u64;
        self.separator = None;
        self.sections = SectionCheck::default();
        self.dense.rewind();
    }

    /// The bytes of the file that it has checked, including the file header.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        FILE_HEADER_BYTES as u64 + self.seen.properties.data_bytes + self.dense.value_bytes()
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
            check_block_at(self, table)?;
            self.next_block += 1;
        }
        let claimed = std::mem::replace(self, Self::new(table));
        // The open has checked that the three kinds of blocks fill the data area.
        let data_end = table.dense().map_or(claimed.expected_offset, |_| table.footer().data_end());
        verify_totals(table, claimed.seen, data_end)?;
        claimed.dense.finish(table).map(|()| true)
    }
}

/// Checks data block `next_block`.
fn check_block_at(verification: &mut Verification, table: &Table) -> Result<(), TableError> {
    let Verification { seen, next_block, expected_offset, separator, ahead, dense, sections } =
        verification;
    let i = *next_block;
    let (key, trailer, handle) = table.index_entry(i);
    let in_file = |fault: Fault| fault.in_file(table.file().path());
    let has_gaps = table.dense().is_some_and(|it| it.value_blocks > 0 || it.past_blocks > Some(0));
    if handle.offset < *expected_offset || handle.offset > *expected_offset && !has_gaps {
        let expected = expected_offset.to_string();
        let found = handle.offset.to_string();
        return Err(in_file(table.index.block().fault(
            0,
            &format!("block {i} at {expected}"),
            found,
        )));
    }
    *expected_offset = handle.end().expect("checked by index_entry");
    let block = table.read_data_block(handle, Fetch::Once, Some(ahead))?;
    verify_block(table, block.clone(), separator.as_ref(), seen).map_err(in_file)?;
    sections.check_block(table, i, block.clone())?;
    dense.check_block(table, i, block)?;
    seen.properties.data_bytes += handle.len + BLOCK_HEADER_BYTES as u64;
    if let Some((last, last_trailer)) = &seen.last
        && internal_key::compare((last, *last_trailer), (key, trailer)) == Ordering::Greater
    {
        let found = shown(key, trailer);
        let expected = format!("separator {i} not below the last key of its block");
        return Err(in_file(table.index.block().fault(0, &expected, found)));
    }
    *separator = Some((key.to_vec(), trailer));
    Ok(())
}

fn shown(key: &[u8], trailer: u64) -> String {
    format!("a key of {} bytes @ {trailer:#x}", key.len())
}

/// Checks that the entries are in order and after the previous block's separator. Also checks the
/// restart points, and that the filter contains each key.
fn verify_block(
    table: &Table,
    block: Block,
    separator: Option<&(Vec<u8>, u64)>,
    seen: &mut Totals,
) -> Result<(), Fault> {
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
        if !seen.last.as_ref().is_none_or(after) {
            return Err(fault("a key above the previous key"));
        }
        if !separator.is_none_or(after) {
            return Err(fault("a key above the separator of the previous block"));
        }
        if interval == 0 || in_block.is_multiple_of(interval) {
            let blocks = cursor.block();
            if restarts >= blocks.restarts() || blocks.restart(restarts) != cursor.pos() {
                return Err(fault("a restart point at this entry"));
            }
            restarts += 1;
        } else {
            let previous = seen.last.as_ref().map_or(&[][..], |(key, _)| key);
            let shared = cursor.block().entry_at(cursor.pos())?.shared;
            if shared != super::block::common_prefix(previous, key) {
                return Err(fault("the whole common prefix to be shared"));
            }
        }
        if !table.may_contain(&Probe::of(key)) {
            return Err(fault("a key that the filter contains"));
        }
        let (seq, kind) = check_entry(cursor.block(), &cursor.value_range(), trailer)?;
        if kind == ValueKind::Delete && !beachdb_base::key_version::is_position(cursor.value()) {
            return Err(fault("a tombstone without a value"));
        }
        let value_len = match cursor.is_reference() {
            true => table.reference(cursor.block(), cursor.value_range(), trailer)?.len as usize,
            false => cursor.value().len(),
        };
        seen.count(key, trailer, seq.0, kind, value_len);
        in_block += 1;
    }
    if restarts != cursor.block().restarts() {
        let expected = format!("{restarts} restart points");
        let found = cursor.block().restarts().to_string();
        return Err(cursor.block().fault(cursor.block().entries_end(), &expected, found));
    }
    Ok(())
}

impl Totals {
    fn count(&mut self, key: &[u8], trailer: u64, seq: u64, kind: ValueKind, value_len: usize) {
        let p = &mut self.properties;
        p.entries += 1;
        match kind {
            ValueKind::Put => p.puts += 1,
            ValueKind::Versioned => {
                p.puts += 1;
                self.has_versioned = true;
            }
            ValueKind::Delete => p.deletes += 1,
        }
        p.raw_key_bytes += key.len() as u64;
        p.raw_value_bytes += value_len as u64;
        p.smallest_seq = p.smallest_seq.min(seq);
        p.largest_seq = p.largest_seq.max(seq);
        let is_past = self.last_of_present.is_some();
        match &mut self.last {
            None if is_past => self.last = Some((key.to_vec(), trailer)),
            None => {
                p.user_keys = 1;
                p.smallest_key = key.to_vec();
                p.smallest_trailer = trailer;
                self.last = Some((key.to_vec(), trailer));
            }
            Some((last, last_trailer)) => {
                p.user_keys += u64::from(!is_past && last != key);
                last.clear();
                last.extend_from_slice(key);
                *last_trailer = trailer;
            }
        }
    }
}

/// Checks that the blocks fill the data area, and that the properties match the entries.
fn verify_totals(table: &Table, seen: Totals, data_end: u64) -> Result<(), TableError> {
    let in_file = |fault: Fault| fault.in_file(table.file().path());
    if data_end != table.footer().data_end() {
        let expected = format!("data blocks up to {}", table.footer().data_end());
        return Err(in_file(table.index.block().fault(0, &expected, format!("up to {data_end}"))));
    }
    if table.dense().is_none() && seen.has_versioned != table.footer().has_versioned {
        let version = table.footer().format_version();
        let expected = if seen.has_versioned { "2, because of versioned puts" } else { "1" };
        let at = table.bytes() - (FOOTER_BYTES - VERSION_AT) as u64;
        return Err(in_file(Fault::new(at, "format version", expected, version.to_string())));
    }
    let mut found = seen.properties;
    found.data_blocks = table.data_blocks() as u64;
    let lasts = seen.last.into_iter().chain(seen.last_of_present);
    let last = lasts.max_by(|a, b| internal_key::compare((&a.0, a.1), (&b.0, b.1)));
    (found.largest_key, found.largest_trailer) = last.unwrap_or_default();
    if &found != table.properties() {
        let offset = table.footer().properties.offset + BLOCK_HEADER_BYTES as u64;
        let shown = |p: &Properties| {
            let smallest_key = Vec::new();
            let largest_key = Vec::new();
            format!("{:?}", Properties { smallest_key, largest_key, ..p.clone() })
        };
        let expected = shown(&found);
        let found = shown(table.properties());
        return Err(in_file(Fault::new(
            offset,
            BlockType::Properties.name(),
            format!(
                "properties that match the entries (first and last key are not shown): {expected}"
            ),
            found,
        )));
    }
    Ok(())
}

/// A block found by [`walk`], with a good checksum.
#[derive(Clone, Debug)]
pub struct WalkedBlock {
    /// What it holds. [`BlockType::Data`] stands for all [`Contents`] of the data area.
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
        let (block_type, byte): (_, TypeByte) =
            match (BlockType::from_u8(header.block_type), Contents::from_u8(header.block_type)) {
                (Some(block_type), _) => (block_type, block_type.into()),
                (None, Some(contents)) => (BlockType::Data, contents.into()),
                (None, None) => {
                    let found = format!("{}", header.block_type);
                    let expected = "a block type of 1 … 6";
                    return Ok(Some(Fault::new(offset + 4, "block", expected, found)));
                }
            };
        let handle = BlockHandle { offset, len: u64::from(header.len) };
        let end = offset + BLOCK_HEADER_BYTES as u64 + handle.len;
        if end > bytes {
            let expected = format!("a length of at most {}", bytes - offset);
            let found = format!("{}", header.len);
            return Ok(Some(Fault::new(offset + 8, block_type.name(), expected, found)));
        }
        let mut block = vec![0; handle.len as usize + BLOCK_HEADER_BYTES];
        file.read_exact_at(offset, &mut block)?;
        if let Err(fault) = format::check(&block, byte, handle) {
            return Ok(Some(fault));
        }
        let payload = Bytes::from(block).slice(BLOCK_HEADER_BYTES..);
        if !visit(WalkedBlock { block_type, handle, payload }) {
            return Ok(None);
        }
        offset = end;
    }
    Ok(Some(Fault::new(offset, "file", "a block or the footer", "the end of the file")))
}
