//! Checks the value blocks and the sequence index of a dense sstable against its entries.

use crate::block::{Block, Cursor};
use crate::error::{Fault, TableError};
use crate::format::{BLOCK_HEADER_BYTES, BlockType};
use crate::sequence_iter::Pairs;
use crate::table::Table;
use crate::table::value_reader::ValueReader;
use crate::values::Reference;
use beachdb_base::hash::key_hash;
use beachdb_base::key_version::header_len;

/// What the data blocks that were checked so far say about the other blocks.
#[derive(Default)]
pub(super) struct DenseCheck {
    pub reader: ValueReader,
    /// The last reference, and its block.
    last: Option<(Reference, Block)>,
    value_blocks: u64,
    pub value_bytes: u64,
    /// The sum of the hashes of the pairs that the sequence index must have.
    pairs: u64,
}

fn hash(seq: u64, block: usize) -> u64 {
    key_hash((u128::from(seq) << 64 | block as u128).to_be_bytes().as_slice())
}

impl DenseCheck {
    /// Reads the values of data block `i`, whose entries are valid.
    pub fn check_block(&mut self, table: &Table, i: usize, block: Block) -> Result<(), TableError> {
        let Some(dense) = table.dense() else { return Ok(()) };
        let in_file = |fault: Fault| fault.in_file(table.file().path());
        let mut bytes = table.index.handle(i).len as usize + BLOCK_HEADER_BYTES;
        let mut seqs = Vec::new();
        let mut cursor = Cursor::new(block);
        while cursor.advance().map_err(in_file)? {
            let (trailer, stored) = (cursor.key().1, cursor.value());
            seqs.extend(Some(trailer >> 8).filter(|seq| *seq >= dense.sequences.from()));
            if cursor.is_reference() {
                let reference = table.reference(cursor.block(), cursor.value_range(), trailer);
                let reference = reference.map_err(in_file)?;
                let values = self.step_to(table, reference)?;
                let header = &stored[..header_len(trailer, stored)];
                reference.check(values, trailer, header).map_err(in_file)?;
                bytes += reference.len as usize;
            }
        }
        if bytes != table.stored_bytes(i..i + 1) {
            let expected = format!("{bytes} bytes for block {i} and its values");
            let found = table.stored_bytes(i..i + 1).to_string();
            return Err(in_file(table.index.block().fault(0, &expected, found)));
        }
        seqs.sort_unstable();
        seqs.dedup();
        self.pairs = seqs.into_iter().fold(self.pairs, |sum, seq| sum.wrapping_add(hash(seq, i)));
        Ok(())
    }

    /// The block of a reference, which must follow the last one without a gap.
    fn step_to(&mut self, table: &Table, next: Reference) -> Result<&Block, TableError> {
        let misplaced = || {
            let expected = "the value that follows the previous one";
            let found = format!("a reference to {:?}", next.range());
            Fault::new(next.block, BlockType::Values.name(), expected, found)
                .in_file(table.file().path())
        };
        let values = match self.last.take() {
            Some((last, values)) if last.block == next.block => {
                (last.range().end == next.range().start).then_some(values).ok_or_else(misplaced)?
            }
            last => {
                if !is_used_up(last) || next.start > 0 || next.block < self.reader.read_to {
                    return Err(misplaced());
                }
                let values = self.reader.read(table, next)?;
                self.value_blocks += 1;
                self.value_bytes += self.reader.read_to - next.block;
                values
            }
        };
        // A reader's first read of the block must cover it, whichever value it wants.
        if values.payload_bytes() as u64
            > next.longest_block(table.properties().block_bytes, table.compression())
        {
            return Err(misplaced());
        }
        Ok(&self.last.insert((next, values)).1)
    }

    /// After the last data block: checks the totals, and reads the sequence index.
    pub fn finish(self, table: &Table) -> Result<(), TableError> {
        let Some(dense) = table.dense() else { return Ok(()) };
        let fault = |expected: String, found: String| {
            let offset = table.footer().properties.offset + BLOCK_HEADER_BYTES as u64;
            let fault = Fault::new(offset, BlockType::Properties.name(), expected, found);
            Err(fault.in_file(table.file().path()))
        };
        let shown = |blocks, bytes| format!("{blocks} full value blocks of {bytes} bytes");
        let found = (dense.value_blocks, dense.value_bytes);
        if (self.value_blocks, self.value_bytes) != found || !is_used_up(self.last) {
            return fault(shown(self.value_blocks, self.value_bytes), shown(found.0, found.1));
        }
        let mut last = None;
        let mut sum = 0_u64;
        for i in 0..dense.sequences.blocks().len() {
            let mut pairs = Pairs::read(table, i)?;
            while let Some((seq, block)) = pairs.next(table)? {
                if last.replace((seq, block)) >= Some((seq, block)) {
                    return Err(pairs.fault(table, "a pair above the previous one"));
                }
                sum = sum.wrapping_add(hash(seq, block));
            }
        }
        if sum != self.pairs {
            return fault("a sequence index of the entries".into(), "one of other entries".into());
        }
        Ok(())
    }
}

/// Whether the last reference has reached the end of its block.
fn is_used_up(last: Option<(Reference, Block)>) -> bool {
    last.is_none_or(|(last, values)| last.range().end == values.payload_bytes())
}
