//! Checks the sections of an sstable of format version 4 against each other and against the index.

use crate::block::{Block, Cursor};
use crate::cache::Fetch;
use crate::error::{Fault, TableError};
use crate::section::Section;
use crate::table::{BEFORE_ALL_VERSIONS, Table};
use beachdb_base::internal_key::ValueKind;

#[derive(Default)]
pub(super) struct SectionCheck {
    /// The last key of the section.
    last_key: Option<Vec<u8>>,
    /// The block of the present that was searched last, with its number.
    present: Option<(usize, Block)>,
}

impl SectionCheck {
    /// Checks data block `i`, whose entries are valid and sorted.
    pub fn check_block(&mut self, table: &Table, i: usize, block: Block) -> Result<(), TableError> {
        let Some(indexed_puts) = table.index.puts(i..i + 1) else { return Ok(()) };
        let in_file = |fault: Fault| fault.in_file(table.file().path());
        let is_past = i >= table.present_blocks();

        let mut puts = 0;
        let mut cursor = Cursor::new(block);
        while cursor.advance().map_err(in_file)? {
            let (key, trailer) = cursor.key();
            let fault =
                |expected, found| in_file(cursor.block().fault(cursor.pos(), expected, found));
            let is_new_key = self.last_key.as_deref() != Some(key);
            if !is_past && !is_new_key {
                return Err(fault("one version of each key in the present", "a second one"));
            }
            if is_past && is_new_key && self.newest(table, key)? <= Some(trailer) {
                return Err(fault("a newer version in the present", "none"));
            }
            key.clone_into(self.last_key.get_or_insert_default());
            puts += u64::from(trailer as u8 != ValueKind::Delete as u8);
        }

        if puts != indexed_puts {
            let expected = format!("{puts} puts for block {i}");
            return Err(in_file(table.index.block().fault(0, &expected, indexed_puts.to_string())));
        }
        Ok(())
    }

    /// The trailer of `key` in the present.
    fn newest(&mut self, table: &Table, key: &[u8]) -> Result<Option<u64>, TableError> {
        let i = table.index.before(Section::Present, key, BEFORE_ALL_VERSIONS);
        if i == table.present_blocks() {
            return Ok(None);
        }
        let block = match self.present.take() {
            Some((number, block)) if number == i => block,
            _ => table.read_data_block(table.index.handle(i), Fetch::Once, None)?,
        };

        let found = self.present.insert((i, block)).1.find(key, BEFORE_ALL_VERSIONS);
        Ok(found.map_err(|fault| fault.in_file(table.file().path()))?.map(|entry| entry.trailer))
    }
}
