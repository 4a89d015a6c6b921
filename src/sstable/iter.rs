//! [`TableIter`]: walks an sstable forwards and backwards.
//!
//! It follows the present (the section with each key's newest version), and reads the past only
//! when it steps to a superseded version. A walk from key to key reads no block of the past.

use super::cache::Fetch;
use super::error::TableError;
use super::section::Section;
use super::section_iter::SectionIter;
use super::table::{BEFORE_ALL_VERSIONS, Table};
use super::values::Reference;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::Head;
use beachdb_base::key_version::header_len;
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// A position in an sstable, or none.
///
/// The iterator becomes invalid past either end and after an error. Seek again to use it.
pub struct TableIter {
    present: SectionIter,
    /// It is created at its first use.
    past: Option<Box<SectionIter>>,
    place: Place,
    /// The past of a key is visited only if its newest version has at least this sequence number.
    past_from: u64,
}

/// Which iterator has the position, and where the other one is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// `present` has the position, and `past` may be anywhere.
    Present,
    /// `present` has the position, and `past` is at its first entry after it.
    PresentBeforePast,
    /// `past` has the position, and `present` is at the newest version of the same key.
    Past,
    /// `past` has the position, and `present` may be anywhere.
    PastAlone,
}

/// The value of `past_from` in an sstable without a past.
const NEVER: u64 = u64::MAX;

impl Table {
    /// An iterator over all versions, without a position until a seek.
    #[must_use]
    pub fn iter(self: &Arc<Self>) -> TableIter {
        self.iter_with(Fetch::Scan)
    }

    /// Like [`Table::iter`], but `fetch` decides how the disk and the cache are used.
    #[must_use]
    pub fn iter_with(self: &Arc<Self>, fetch: Fetch) -> TableIter {
        let past_from = if self.index.blocks(Section::Past).is_empty() { NEVER } else { 0 };
        let present = SectionIter::new(Arc::clone(self), Section::Present, fetch);
        TableIter { present, past: None, place: Place::Present, past_from }
    }
}

impl TableIter {
    /// The same iterator, which reads a value block only for [`TableIter::load_value`].
    #[must_use]
    pub fn lazy(mut self) -> Self {
        debug_assert!(self.past.is_none(), "the past copies this option at its first use");
        self.present.is_lazy = true;
        self
    }

    /// The same iterator, which adds no value block to the cache.
    #[must_use]
    pub fn without_caching_values(mut self) -> Self {
        debug_assert!(self.past.is_none(), "the past copies this option at its first use");
        self.present.value_fetch = Fetch::Once;
        self
    }

    /// The same iterator, which may omit versions that are superseded at `seq`.
    #[must_use]
    pub fn for_reader_at(self, seq: SequenceNumber) -> Self {
        Self { past_from: self.past_from.max(seq.0.saturating_add(1)), ..self }
    }

    /// The sstable.
    #[must_use]
    pub const fn table(&self) -> &Arc<Table> {
        &self.present.table
    }

    /// Moves to the first entry.
    pub fn seek_to_first(&mut self) -> Result<(), TableError> {
        self.place = Place::Present;
        self.present.seek_to_first()
    }

    /// Moves to the last entry.
    pub fn seek_to_last(&mut self) -> Result<(), TableError> {
        self.place = Place::Present;
        self.present.seek_to_last()?;
        self.enter_past_backwards(0)
    }

    /// Moves to the first entry at or after (user key, trailer); see
    /// [`seek_trailer`](beachdb_base::internal_key::seek_trailer) for the trailer that a reader at
    /// a sequence number wants.
    pub fn seek(&mut self, user_key: &[u8], trailer: u64) -> Result<(), TableError> {
        self.place = Place::Present;
        if self.past_from == NEVER {
            return self.present.seek(user_key, trailer);
        }

        self.present.seek(user_key, BEFORE_ALL_VERSIONS)?;
        if self.present.is_at(user_key) && self.present.key().1 > trailer {
            return self.enter_past(trailer);
        }
        Ok(())
    }

    /// Moves to the last entry at or before (user key, trailer), in the order of
    /// [`compare`](beachdb_base::internal_key::compare): with trailer 0 that is the oldest version
    /// of the last key at or before `user_key`.
    pub fn seek_for_prev(&mut self, user_key: &[u8], trailer: u64) -> Result<(), TableError> {
        self.place = Place::Present;
        self.present.seek_for_prev(user_key, trailer)?;
        self.enter_past_backwards(if self.present.is_at(user_key) { trailer } else { 0 })
    }

    /// Steps to the next entry; at the end the iterator becomes invalid.
    ///
    /// # Panics
    /// When the iterator is not [valid](Self::valid).
    #[expect(clippy::should_implement_trait, reason = "a cursor with a position, not an Iterator")]
    #[inline]
    pub fn next(&mut self) -> Result<(), TableError> {
        if !self.is_in_past() {
            return self.enter_past(BEFORE_ALL_VERSIONS);
        }
        self.align()?;
        self.at_mut().next()?;
        self.leave_finished_key()
    }

    /// Steps past the older versions of the present key. Their number hardly matters: it reads at
    /// most two blocks of them, and otherwise seeks.
    ///
    /// # Panics
    /// When the iterator is not [valid](Self::valid).
    #[inline]
    pub fn next_key(&mut self) -> Result<(), TableError> {
        self.align()?;
        self.place = Place::Present;
        self.present.next_key()
    }

    /// Moves to the first entry of data block `i` that has one of these sequence numbers, or to no
    /// position if there is none. No other block is read.
    pub fn first_in_block(&mut self, i: usize, seqs: &Range<u64>) -> Result<(), TableError> {
        let is_past = self.table().index.blocks(Section::Past).contains(&i);
        self.place = if is_past { Place::PastAlone } else { Place::Present };
        self.at_mut().first_in_block(i, seqs)
    }

    /// Steps to the next such entry of the same block.
    ///
    /// # Panics
    /// When the iterator is not [valid](Self::valid).
    pub fn next_in_block(&mut self, seqs: &Range<u64>) -> Result<(), TableError> {
        self.place = if self.is_in_past() { Place::PastAlone } else { Place::Present };
        self.at_mut().next_in_block(seqs)
    }

    /// Steps to the entry before; at the first one the iterator becomes invalid.
    ///
    /// # Panics
    /// When the iterator is not [valid](Self::valid).
    pub fn prev(&mut self) -> Result<(), TableError> {
        if !self.is_in_past() {
            self.place = Place::Present;
            self.present.prev()?;
            return self.enter_past_backwards(0);
        }

        self.align()?;
        self.at_mut().prev()?;
        if !self.is_at_present_key() {
            self.place = Place::Present;
        }
        Ok(())
    }

    /// Whether the position is the first entry of a block of the present.
    #[must_use]
    #[inline]
    pub fn begins_block(&self) -> bool {
        !self.is_in_past() && self.present.cursor().pos() == 0
    }

    /// From there, passes over the blocks whose keys are all below `end`, without reading them.
    /// Returns the number of their keys whose newest version is a put. If it is 0, the position
    /// is unchanged.
    pub fn skip_blocks(&mut self, end: Option<&[u8]>) -> Result<u64, TableError> {
        self.place = Place::Present;
        self.present.skip_blocks(end)
    }

    /// Whether there is a position.
    #[must_use]
    #[inline]
    pub const fn valid(&self) -> bool {
        self.at().valid
    }

    /// User key and trailer at the position.
    ///
    /// # Panics
    /// When the iterator is not [valid](Self::valid); so do the methods below.
    #[must_use]
    #[inline]
    pub fn key(&self) -> (&[u8], u64) {
        self.at().key()
    }

    /// The head of the user key at the position.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Head {
        self.at().cursor().head()
    }

    /// The header of a versioned put at the position. It needs no value block.
    #[must_use]
    #[inline]
    pub fn header(&self) -> &[u8] {
        let stored = self.at().cursor().value();
        &stored[..header_len(self.key().1, stored)]
    }

    /// The length of [`TableIter::value`]. It needs no value block.
    #[must_use]
    #[inline]
    pub fn value_len(&self) -> usize {
        let at = self.at().cursor();
        if at.is_reference()
            && let Ok(reference) = Reference::of(at.block(), at.value_range(), at.key().1)
        {
            return reference.len as usize;
        }
        at.value().len()
    }

    /// The value at the position; empty for a tombstone.
    ///
    /// # Panics
    /// When a [lazy](TableIter::lazy) iterator has not loaded it; so does the next method.
    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.at().value()
    }

    /// The value at the position, sharing the block's memory.
    #[must_use]
    #[inline]
    pub fn value_bytes(&self) -> Bytes {
        self.at().value_bytes()
    }

    /// Makes [`TableIter::value`] available in a [lazy](TableIter::lazy) iterator.
    #[inline]
    pub fn load_value(&mut self) -> Result<(), TableError> {
        self.at_mut().load_value()
    }

    #[inline]
    const fn is_in_past(&self) -> bool {
        matches!(self.place, Place::Past | Place::PastAlone)
    }

    #[inline]
    const fn at(&self) -> &SectionIter {
        match &self.past {
            Some(past) if self.is_in_past() => past,
            _ => &self.present,
        }
    }

    #[inline]
    fn at_mut(&mut self) -> &mut SectionIter {
        if self.is_in_past() { self.both().1 } else { &mut self.present }
    }

    /// The iterators of the present and of the past.
    fn both(&mut self) -> (&mut SectionIter, &mut SectionIter) {
        let past = self.past.get_or_insert_with(|| Box::new(self.present.of_past()));
        (&mut self.present, past)
    }

    fn is_at_present_key(&self) -> bool {
        self.at().is_at(self.present.key().0)
    }

    #[inline]
    fn wants_past(&self) -> bool {
        self.present.valid && self.present.key().1 >> 8 >= self.past_from
    }

    /// Steps from the newest version of a key to its next one at or after `trailer`, or else to
    /// the next key.
    #[inline]
    fn enter_past(&mut self, trailer: u64) -> Result<(), TableError> {
        if !self.wants_past() {
            self.place = Place::Present;
            return self.present.next();
        }

        if std::mem::replace(&mut self.place, Place::Past) != Place::PresentBeforePast {
            let (present, past) = self.both();
            past.seek(present.key().0, trailer)?;
        }
        self.leave_finished_key()
    }

    /// Steps to the next key if the past has no further version of this one.
    fn leave_finished_key(&mut self) -> Result<(), TableError> {
        let past = Some(self.at()).filter(|past| past.valid);
        match past.map(|past| past.key().0.cmp(self.present.key().0)) {
            Some(Ordering::Equal) => Ok(()),
            Some(Ordering::Less) => Err(self.orphan()),
            Some(Ordering::Greater) | None => {
                self.place = Place::PresentBeforePast;
                self.present.next()
            }
        }
    }

    /// The error for a key of the past that the present lacks.
    #[cold]
    fn orphan(&mut self) -> TableError {
        self.at_mut().valid = false;
        let fault = self.table().index.block().fault(0, "a newest version of each key", "none");
        fault.in_file(self.table().file().path())
    }

    /// Moves from the newest version of a key to its last one at or before `trailer`.
    fn enter_past_backwards(&mut self, trailer: u64) -> Result<(), TableError> {
        if !self.wants_past() {
            return Ok(());
        }

        self.place = Place::Past;
        let (present, past) = self.both();
        past.seek_for_prev(present.key().0, trailer)?;
        if !self.is_at_present_key() {
            self.place = Place::Present;
        }
        Ok(())
    }

    /// After a move within one block of the past, brings the present to the same key.
    #[inline]
    fn align(&mut self) -> Result<(), TableError> {
        if self.place != Place::PastAlone {
            return Ok(());
        }

        self.place = Place::Present;
        let (present, past) = self.both();
        present.seek(past.key().0, BEFORE_ALL_VERSIONS)?;
        if !present.valid {
            return Err(self.orphan());
        }
        self.place = Place::Past;
        Ok(())
    }
}
