//! [`SectionIter`]: walks one section of an sstable, block by block.
//!
//! [`TableIter`](crate::TableIter) documents the methods that both types have.

use super::block::{Block, Cursor, check_entry};
use super::cache::Fetch;
use super::error::{Fault, TableError};
use super::read_ahead::ReadAhead;
use super::section::Section;
use super::table::Table;
use super::table::value_reader::ValueReader;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// After this many steps since a seek, the iterator assumes a scan and prefetches the next block.
const WALK_STEPS: u32 = 8;

/// A position in a section, or none. Holds one data block, on a longer walk the next one as well
/// if the cache has it, and one key buffer.
///
/// The iterator becomes invalid past either end and after an error. Seek again to use it.
pub(super) struct SectionIter {
    pub table: Arc<Table>,
    section: Section,
    blocks: Range<usize>,
    fetch: Fetch,
    /// The data block of the position.
    block: usize,
    /// Its buffers stay when there is no position.
    cursor: Option<Cursor>,
    pub valid: bool,
    /// Steps forwards since the last seek.
    steps: u32,
    ahead: Ahead,
    read_ahead: ReadAhead,
    /// Whether a value block is fetched only by [`SectionIter::load_value`].
    pub is_lazy: bool,
    pub value_fetch: Fetch,
    values: ValueReader,
    /// The range of the entry's value in the current value block, once a reference is loaded.
    loaded: Option<Range<usize>>,
}

/// What is known of the block after the one of the position.
enum Ahead {
    Unknown,
    /// The block is cached, and is prefetched line by line while the current one is read.
    Cached(Block),
    NotCached,
}

impl SectionIter {
    pub(super) fn new(table: Arc<Table>, section: Section, fetch: Fetch) -> Self {
        Self {
            blocks: table.index.blocks(section),
            table,
            section,
            fetch,
            block: 0,
            cursor: None,
            valid: false,
            steps: 0,
            ahead: Ahead::Unknown,
            read_ahead: ReadAhead::default(),
            is_lazy: false,
            value_fetch: fetch,
            values: ValueReader::default(),
            loaded: None,
        }
    }

    /// An iterator over the past, with the same options.
    pub fn of_past(&self) -> Self {
        let past = Self::new(Arc::clone(&self.table), Section::Past, self.fetch);
        Self { is_lazy: self.is_lazy, value_fetch: self.value_fetch, ..past }
    }

    #[inline]
    pub fn is_at(&self, user_key: &[u8]) -> bool {
        self.valid && self.key().0 == user_key
    }

    pub fn skip_blocks(&mut self, end: Option<&[u8]>) -> Result<u64, TableError> {
        debug_assert_eq!(self.cursor().pos(), 0);
        let index = &self.table.index;
        let after = end.map_or(self.blocks.end, |end| index.before(self.section, end, u64::MAX));
        let Some(puts @ 1..) = index.puts(self.block..after.max(self.block)) else { return Ok(0) };
        self.first_of(after)?;
        Ok(puts)
    }

    pub fn seek_to_first(&mut self) -> Result<(), TableError> {
        self.read_ahead.begin();
        self.first_of(self.blocks.start)
    }

    pub fn seek_to_last(&mut self) -> Result<(), TableError> {
        self.last_before(self.blocks.end)
    }

    pub fn seek(&mut self, user_key: &[u8], trailer: u64) -> Result<(), TableError> {
        self.steps = 0;
        self.read_ahead.begin();
        self.go_to(user_key, trailer)
    }

    fn go_to(&mut self, user_key: &[u8], trailer: u64) -> Result<(), TableError> {
        // All earlier blocks sort before the target, and all later blocks after it.
        let i = self.table.index.before(self.section, user_key, trailer);
        if !self.open(i)? {
            return Ok(());
        }
        if self.within(|cursor| cursor.seek(user_key, trailer))? {
            self.settle()
        } else {
            self.first_of(i + 1)
        }
    }

    pub fn seek_for_prev(&mut self, user_key: &[u8], trailer: u64) -> Result<(), TableError> {
        let i = self.table.index.before(self.section, user_key, trailer);
        if !self.open(i)? {
            return self.last_before(i);
        }
        // The separator before this block may lie below its first entry.
        if self.within(|cursor| cursor.seek_for_prev(user_key, trailer))? {
            self.settle()
        } else {
            self.last_before(i)
        }
    }

    #[inline]
    pub fn next(&mut self) -> Result<(), TableError> {
        assert!(self.valid, "next is called on a valid iterator");
        if !self.within(Cursor::advance)? {
            return self.first_of(self.block + 1);
        }
        self.look_ahead();
        self.settle()
    }

    #[inline]
    pub fn next_key(&mut self) -> Result<(), TableError> {
        assert!(self.valid, "next_key is called on a valid iterator");
        if self.within(Cursor::advance_key)? {
            self.look_ahead();
            return self.settle();
        }
        self.next_key_after_block()
    }

    fn next_key_after_block(&mut self) -> Result<(), TableError> {
        // A block that ends within the versions of a key has this key as its separator.
        let table = Arc::clone(&self.table);
        let next = self.block + 1;
        let (key, _) = table.index.separator(self.block);
        if key != self.key().0 || next == self.blocks.end {
            return self.first_of(next);
        }
        if table.index.separator(next).0 == key {
            return self.go_to(key, 0);
        }
        self.first_of(next)?;
        if self.key().0 == key { self.next_key() } else { Ok(()) }
    }

    pub fn first_in_block(&mut self, i: usize, seqs: &Range<u64>) -> Result<(), TableError> {
        if self.open(i)? { self.advance_in_block(seqs) } else { Ok(()) }
    }

    pub fn next_in_block(&mut self, seqs: &Range<u64>) -> Result<(), TableError> {
        assert!(self.valid, "next_in_block is called on a valid iterator");
        self.advance_in_block(seqs)
    }

    fn advance_in_block(&mut self, seqs: &Range<u64>) -> Result<(), TableError> {
        self.valid = false;
        if self.within(|cursor| cursor.advance_to(seqs))? { self.settle() } else { Ok(()) }
    }

    /// Prefetches the part of the next block that corresponds to the position in this one.
    #[inline]
    fn look_ahead(&mut self) {
        match &self.ahead {
            Ahead::Cached(next) => {
                let here = self.cursor.as_ref().expect("a block is open").range();
                next.will_walk(here);
            }
            Ahead::NotCached => {}
            Ahead::Unknown if self.steps < WALK_STEPS => self.steps += 1,
            Ahead::Unknown => self.find_ahead(),
        }
    }

    fn find_ahead(&mut self) {
        let next = self.block + 1;
        let cached = (next < self.blocks.end && self.fetch != Fetch::Once)
            .then(|| self.table.index.handle(next))
            .map(|handle| self.table.fetch_data_block(handle, Fetch::MemoryOnly, None));
        self.ahead = match cached {
            Some(Ok(block)) => {
                block.will_begin();
                Ahead::Cached(block)
            }
            // The reader that reaches the block gets the error.
            Some(Err(_)) | None => Ahead::NotCached,
        };
    }

    pub fn prev(&mut self) -> Result<(), TableError> {
        assert!(self.valid, "prev is called on a valid iterator");
        if self.within(Cursor::back)? { self.settle() } else { self.last_before(self.block) }
    }

    #[inline]
    pub fn key(&self) -> (&[u8], u64) {
        self.cursor().key()
    }

    #[inline]
    pub fn load_value(&mut self) -> Result<(), TableError> {
        if self.cursor().is_reference() && self.loaded.is_none() { self.load() } else { Ok(()) }
    }

    fn load(&mut self) -> Result<(), TableError> {
        let cursor = self.cursor.as_ref().expect("a block is open");
        let loaded = self.table.load(cursor, &mut self.values, self.value_fetch);
        self.valid = loaded.is_ok();
        self.loaded = Some(loaded?);
        Ok(())
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        match self.cursor() {
            at if at.is_reference() => self.values.block().bytes(self.loaded()),
            at => at.value(),
        }
    }

    pub fn value_bytes(&self) -> Bytes {
        match self.cursor() {
            at if at.is_reference() => self.values.block().value(self.loaded()),
            at => at.value_bytes(),
        }
    }

    fn loaded(&self) -> Range<usize> {
        self.loaded.clone().expect("the value was loaded")
    }

    #[inline]
    pub fn cursor(&self) -> &Cursor {
        assert!(self.valid, "the iterator is valid");
        self.cursor.as_ref().expect("a valid iterator has a cursor")
    }

    /// Moves to the first entry of block `i`, or to no position when there is no such block.
    fn first_of(&mut self, i: usize) -> Result<(), TableError> {
        if !self.open(i)? {
            return Ok(());
        }
        let stepped = self.within(Cursor::advance)?;
        debug_assert!(stepped, "a block has at least one entry");
        (beachdb_base::planted!(BlockEdgeSkipped) && i > 0)
            .then(|| self.within(Cursor::advance))
            .transpose()?;
        self.settle()
    }

    /// Moves to the last entry before block `i`, or to no position when there is none.
    fn last_before(&mut self, i: usize) -> Result<(), TableError> {
        self.valid = false;
        if i == self.blocks.start {
            return Ok(());
        }
        self.open(i - 1)?;
        self.within(|cursor| cursor.last().map(|()| true))?;
        beachdb_base::planted!(BlockEdgeSkipped).then(|| self.within(Cursor::back)).transpose()?;
        self.settle()
    }

    /// Puts the cursor before the first entry of block `i`, at no position yet; `false` when there
    /// is no such block.
    fn open(&mut self, i: usize) -> Result<bool, TableError> {
        self.valid = false;
        if i >= self.blocks.end {
            return Ok(false);
        }
        // A short seek mostly stays in its block.
        if let Some(cursor) = self.cursor.as_mut().filter(|_| i == self.block) {
            cursor.forget(0);
            return Ok(true);
        }
        let walks = self.cursor.is_some() && i == self.block + 1;
        let block = match std::mem::replace(&mut self.ahead, Ahead::Unknown) {
            Ahead::Cached(block) if walks => block,
            _ => {
                let handle = self.table.index.handle(i);
                let ahead = &mut self.read_ahead;
                self.table.fetch_data_block(handle, self.fetch, walks.then_some(ahead))?
            }
        };
        self.block = i;
        match &mut self.cursor {
            Some(cursor) => cursor.reset(block),
            none => *none = Some(Cursor::new(block)),
        }
        Ok(true)
    }

    /// Moves within the block that is open.
    #[inline]
    fn within(
        &mut self,
        step: impl FnOnce(&mut Cursor) -> Result<bool, Fault>,
    ) -> Result<bool, TableError> {
        if let Some(value) = self.loaded.take() {
            self.values.leave(value);
        }
        let cursor = self.cursor.as_mut().expect("a block is open");
        step(cursor).map_err(|fault| {
            self.valid = false;
            fault.in_file(self.table.file().path())
        })
    }

    /// Validates the cursor's entry, and makes it the iterator's position.
    #[inline]
    fn settle(&mut self) -> Result<(), TableError> {
        let cursor = self.cursor.as_ref().expect("a block is open");
        let checked = check_entry(cursor.block(), &cursor.value_range(), cursor.key().1);
        self.valid = checked.is_ok();
        checked.map_err(|fault| fault.in_file(self.table.file().path()))?;
        if self.is_lazy || !cursor.is_reference() { Ok(()) } else { self.load() }
    }
}
