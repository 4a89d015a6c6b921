//! [`LevelIter`]: reads the sstables of a level deeper than 0 as one sorted source. They do not
//! overlap, so it reads them one after the other. A scan thus merges one source per level, instead
//! of one per sstable.

use crate::error::EngineError;
use crate::manifest::version::Tables;
use beachdb_base::SequenceNumber;
use beachdb_sstable::{Fetch, TableError, TableIter};
use std::ops::Range;

/// Walks sstables that are disjoint and sorted by key, in internal-key order, both ways.
///
/// After an error it is at no position; seek again to use it.
pub struct LevelIter {
    sstables: Tables,
    range: Range<usize>,
    at: usize,
    iter: Option<TableIter>,
    fetch: Fetch,
    reader_seq: Option<SequenceNumber>,
}

impl LevelIter {
    /// Creates an iterator over `sstables[range]`, which may omit the versions that are superseded
    /// at `seq`. It has no position until a seek.
    pub const fn new(
        sstables: Tables,
        range: Range<usize>,
        fetch: Fetch,
        seq: Option<SequenceNumber>,
    ) -> Self {
        Self { sstables, at: range.end, range, iter: None, fetch, reader_seq: seq }
    }

    /// See [`TableIter::skip_blocks`].
    pub fn skip_blocks(&mut self, end: Option<&[u8]>) -> Result<u64, EngineError> {
        let mut keys = 0;
        self.advance(false, |iter| iter.skip_blocks(end).map(|skipped| keys = skipped))?;
        Ok(keys)
    }

    /// Moves to the first entry at or after (`key`, `trailer`).
    pub fn seek(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        let sstables = &self.sstables[self.range.clone()];
        let before = sstables.partition_point(|t| t.meta.largest_key.as_slice() < key);
        self.open(self.range.start + before)?;
        self.advance(false, |iter| iter.seek(key, trailer))
    }

    /// Moves to the last entry at or before (`key`, `trailer`).
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        let sstables = &self.sstables[self.range.clone()];
        let through = sstables.partition_point(|t| t.meta.smallest_key.as_slice() <= key);
        let Some(at) = through.checked_sub(1) else {
            self.iter = None;
            return Ok(());
        };
        self.open(self.range.start + at)?;
        self.advance(true, |iter| iter.seek_for_prev(key, trailer))
    }

    pub fn seek_to_last(&mut self) -> Result<(), EngineError> {
        self.last_before(self.range.end)
    }

    /// Moves to the previous entry. Does nothing without a position.
    pub fn prev(&mut self) -> Result<(), EngineError> {
        self.advance(true, TableIter::prev)
    }

    /// Skips the keys before `end` (`None` = all keys), but only in the *current sstable*. The
    /// following sstables may hold newer versions.
    pub fn pass(&mut self, end: Option<&[u8]>) -> Result<(), EngineError> {
        let largest = self.sstables[self.at].meta.largest_key.as_slice();
        match end.filter(|end| largest >= *end) {
            Some(end) => self.seek(end, u64::MAX),
            None => self.first_of(self.at + 1),
        }
    }

    /// Skips backwards over the keys at or after `start`, but only in the *current sstable*.
    pub(crate) fn pass_back(&mut self, start: &[u8]) -> Result<(), EngineError> {
        if self.sstables[self.at].meta.smallest_key.as_slice() < start {
            self.seek_for_prev(start, u64::MAX)
        } else {
            self.last_before(self.at)
        }
    }

    /// Moves to the next entry. Does nothing at the end.
    #[inline]
    pub fn next(&mut self) -> Result<(), EngineError> {
        self.advance(false, TableIter::next)
    }

    /// Moves past the older versions of the present key. Does nothing at the end.
    #[inline]
    pub fn next_key(&mut self) -> Result<(), EngineError> {
        self.advance(false, TableIter::next_key)
    }

    /// Moves within the present sstable, and at its end into the next or the previous one.
    #[inline]
    fn advance(
        &mut self,
        back: bool,
        step: impl FnOnce(&mut TableIter) -> Result<(), TableError>,
    ) -> Result<(), EngineError> {
        let Some(iter) = &mut self.iter else { return Ok(()) };
        if let Err(e) = step(iter) {
            self.iter = None;
            return Err(e.into());
        }
        if iter.valid() {
            return Ok(());
        }

        if back { self.last_before(self.at) } else { self.first_of(self.at + 1) }
    }

    /// The current sstable's iterator, which is at an entry, or `None` at the end.
    #[must_use]
    #[inline]
    pub const fn current(&self) -> Option<&TableIter> {
        self.iter.as_ref()
    }

    /// The same, to load its value.
    #[inline]
    pub(crate) const fn current_mut(&mut self) -> Option<&mut TableIter> {
        self.iter.as_mut()
    }

    fn first_of(&mut self, at: usize) -> Result<(), EngineError> {
        self.open(at)?;
        self.advance(false, TableIter::seek_to_first)
    }

    fn last_before(&mut self, at: usize) -> Result<(), EngineError> {
        if at <= self.range.start {
            self.iter = None;
            return Ok(());
        }
        self.open(at - 1)?;
        self.advance(true, TableIter::seek_to_last)
    }

    /// Makes sstable `at` the current one, without a seek. Past the range, there is no current one.
    fn open(&mut self, at: usize) -> Result<(), EngineError> {
        let at = at.min(self.range.end);
        if at == self.range.end {
            self.iter = None;
        } else if at != self.at || self.iter.is_none() {
            self.iter = None;
            let iter = self.sstables[at].iter(self.fetch)?.lazy();
            self.iter = Some(match self.reader_seq {
                Some(seq) => iter.for_reader_at(seq),
                None => iter,
            });
        }
        self.at = at;
        Ok(())
    }
}
