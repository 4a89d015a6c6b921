//! [`Merge`]: an iterator that combines sorted sources into one sorted stream of versions.
//!
//! Scans and compactions need the entries of many memtables and sstables in one order. Each
//! [`Source`] is already sorted by *internal key*: by ascending user key, and newest version first.
//! The next entry of the merge is therefore the smallest of the sources' current entries. The
//! source that holds it is the *top*.
//!
//! ```text
//!  memtable   a@9        c@8                  (key@sequence number)
//!  sstable         a@4        c@2  d@5
//!  merge      a@9  a@4   c@8  c@2  d@5
//! ```
//!
//! The merge yields every version, including tombstones. Its caller decides which ones matter. A
//! backward merge reverses the order: keys descend, and a key's oldest version comes first.
//!
//! The sources are kept in a list, sorted by their current keys. The list caches each key's
//! [`Head`], so most comparisons do not touch the sources. After the top advances, it sinks to its
//! new place. That costs one comparison if it stays on top, and none if it is the only source. It
//! seldom sinks far, because nearly all entries of an LSM tree are in one or two sources. A heap
//! measured slower with two to six sources.
//!
//! Several sources may have a row under the reserved prefix with the same sequence number. The
//! sources are therefore listed newest first, and their order decides between such versions.

use crate::error::EngineError;
use crate::manifest::edit::MAX_LEVELS;
use crate::manifest::version::{Tables, Version};
use crate::memtable::{EntryRef, MemIter, Memtable};
use crate::read::level_iter::LevelIter;
use crate::read::run::Run;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::{self, Head, head};
use beachdb_base::key_version::header_len;
use beachdb_sstable::{Fetch, TableIter};
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

#[expect(clippy::large_enum_variant, reason = "a box would cost each step an indirection")]
pub enum Source<'a> {
    /// The active memtable, borrowed.
    Active(MemIter<&'a Memtable>),
    /// A frozen memtable.
    Frozen(MemIter<Arc<Memtable>>),
    /// A copied part of the active memtable.
    Run(Run),
    /// Sorted sstables that do not overlap: one of level 0, or those of a deeper level.
    Level(LevelIter),
}

impl Source<'static> {
    /// Reads sstables that are sorted by key and do not overlap. It adds no block to the cache.
    pub fn once(run: impl Into<Tables>) -> Self {
        let run = run.into();
        let all = 0..run.len();
        Self::Level(LevelIter::new(run, all, Fetch::Once, None))
    }

    /// Reads one of [`Version::runs`] for a reader at `seq`. A seek opens the sstables.
    pub fn for_reader(run: (Tables, Range<usize>), fetch: Fetch, seq: SequenceNumber) -> Self {
        Self::Level(LevelIter::new(run.0, run.1, fetch, Some(seq)))
    }
}

impl Source<'_> {
    /// The current user key and its trailer, which packs the sequence number and the kind.
    #[inline(always)]
    fn current(&self) -> Option<(&[u8], u64)> {
        match self {
            Self::Level(iter) => iter.current().map(TableIter::key),
            memory => memory.entry_in_memory().map(|entry| (entry.key, entry.trailer)),
        }
    }

    #[inline(always)]
    fn head(&self) -> Option<Head> {
        match self {
            Self::Level(iter) => iter.current().map(TableIter::head),
            memory => memory.entry_in_memory().map(|entry| head(entry.key)),
        }
    }

    fn entry_in_memory(&self) -> Option<EntryRef<'_>> {
        match self {
            Self::Active(iter) => iter.entry(),
            Self::Frozen(iter) => iter.entry(),
            Self::Run(run) => run.entry(),
            Self::Level(_) => None,
        }
    }

    /// The iterator of the current sstable, or `None` for a source in memory.
    #[inline]
    const fn table(&self) -> Option<&TableIter> {
        match self {
            Self::Level(iter) => iter.current(),
            Self::Active(_) | Self::Frozen(_) | Self::Run(_) => None,
        }
    }

    /// The current value. The source must be at an entry.
    #[inline]
    fn value_slice(&self) -> &[u8] {
        match self {
            Self::Level(iter) => iter.current().map_or(&[], TableIter::value),
            memory => memory.entry_in_memory().map_or(&[], |entry| entry.value),
        }
    }

    fn seek(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek(key, trailer),
            Self::Frozen(iter) => iter.seek(key, trailer),
            Self::Run(iter) => iter.seek(key, trailer),
            Self::Level(iter) => iter.seek(key, trailer)?,
        }
        Ok(())
    }

    fn seek_for_prev(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek_for_prev(key, trailer),
            Self::Frozen(iter) => iter.seek_for_prev(key, trailer),
            Self::Run(iter) => iter.seek_for_prev(key, trailer),
            Self::Level(iter) => iter.seek_for_prev(key, trailer)?,
        }
        Ok(())
    }

    fn seek_to_last(&mut self) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek_to_last(),
            Self::Frozen(iter) => iter.seek_to_last(),
            Self::Run(iter) => iter.seek_to_last(),
            Self::Level(iter) => iter.seek_to_last()?,
        }
        Ok(())
    }

    /// Moves by one entry. The source must be at an entry.
    #[inline]
    fn step(&mut self, reverse: bool) -> Result<(), EngineError> {
        match (self, reverse) {
            (Self::Active(iter), false) => iter.next(),
            (Self::Frozen(iter), false) => iter.next(),
            (Self::Run(iter), false) => iter.next(),
            (Self::Level(iter), false) => iter.next()?,
            (Self::Active(iter), true) => iter.prev(),
            (Self::Frozen(iter), true) => iter.prev(),
            (Self::Run(iter), true) => iter.prev(),
            (Self::Level(iter), true) => iter.prev()?,
        }
        Ok(())
    }
}

/// The sources with all versions in the sstables, newest first. They add no block to the cache.
pub fn table_sources(version: &Version) -> impl Iterator<Item = Source<'static>> {
    // The sstables of level 0 may overlap, so each is a source. A deeper level is one sorted run.
    let deeper = (1..MAX_LEVELS).map(|level| Arc::clone(version.level(level)));
    let runs = version.level(0).chunks(1).map(Tables::from).chain(deeper);
    runs.filter(|run| !run.is_empty()).map(Source::once)
}

/// A source that is at an entry.
#[derive(Clone, Copy)]
struct Slot {
    head: Head,
    source: usize,
}

/// An iterator that merges sorted sources in the order of internal keys.
pub struct Merge<'a> {
    /// After one is replaced, seek, or call [`Merge::continue_at`].
    pub(super) sources: Vec<Source<'a>>,
    /// The sources that are at an entry, in merge order. The first is the top.
    order: Vec<Slot>,
    reverse: bool,
}

impl<'a> Merge<'a> {
    /// Creates a merge of `sources`, which are listed newest first. Seek before reading from it.
    #[must_use]
    pub const fn new(sources: Vec<Source<'a>>) -> Self {
        Self { sources, order: Vec::new(), reverse: false }
    }

    /// Moves to the first entry at or after (`key`, `trailer`), forwards from there.
    pub fn seek(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        self.start(false, |source| source.seek(key, trailer))
    }

    /// Moves to the last entry at or before (`key`, `trailer`), backwards from there.
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        self.start(true, |source| source.seek_for_prev(key, trailer))
    }

    pub fn seek_to_last(&mut self) -> Result<(), EngineError> {
        self.start(true, Source::seek_to_last)
    }

    /// Sets the direction, and positions every source with `seek`.
    fn start(
        &mut self,
        reverse: bool,
        mut seek: impl FnMut(&mut Source<'a>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.order.clear();
        self.reverse = reverse;

        // Seek the oldest sources first. If an sstable is not in memory, the seek then fails before
        // it spends time on the memtables.
        for (i, source) in self.sources.iter_mut().enumerate().rev() {
            seek(source)?;
            if let Some(head) = source.head() {
                self.order.push(Slot { head, source: i });
            }
        }

        self.sort();
        Ok(())
    }

    /// Sorts `order` by insertion. That is fast enough for a few sources, once per seek.
    fn sort(&mut self) {
        for from in (0..self.order.len().saturating_sub(1)).rev() {
            self.sink(from);
        }
    }

    /// Sinks the source at `from` to its place among the following ones, which must be sorted.
    #[inline]
    fn sink(&mut self, from: usize) {
        let moved = self.order[from];
        let mut at = from;
        while let Some(&next) = self.order.get(at + 1)
            && self.less(next, moved)
        {
            self.order[at] = next;
            at += 1;
        }
        self.order[at] = moved;
    }

    /// Advances a forward merge to the first entry at or after (`key`, `trailer`). The target must
    /// not precede the current entry. Only the sources that are before the target seek.
    pub(crate) fn seek_forward(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        debug_assert!(!self.reverse);
        while let Some(current) = self.key()
            && internal_key::compare(current, (key, trailer)) == Ordering::Less
        {
            self.sources[self.order[0].source].seek(key, trailer)?;
            self.reorder_top();
        }
        Ok(())
    }

    /// Moves to the next entry in its direction. Does nothing at the end.
    #[inline]
    pub fn next(&mut self) -> Result<(), EngineError> {
        if let Some(top) = self.order.first() {
            self.sources[top.source].step(self.reverse)?;
            self.reorder_top();
        }
        Ok(())
    }

    /// Forwards: moves the source at the top past its versions of the present key. Other sources
    /// may have more of them.
    #[inline]
    pub(crate) fn pass_versions(&mut self) -> Result<(), EngineError> {
        debug_assert!(!self.reverse);
        let Some(top) = self.order.first() else { return Ok(()) };
        match &mut self.sources[top.source] {
            Source::Active(iter) => iter.next_key(),
            Source::Frozen(iter) => iter.next_key(),
            // A run has one version of each key.
            Source::Run(iter) => iter.next(),
            Source::Level(iter) => iter.next_key()?,
        }
        self.reorder_top();
        Ok(())
    }

    /// The current internal key, or `None` at the end.
    #[must_use]
    #[inline]
    pub fn key(&self) -> Option<(&[u8], u64)> {
        self.top()?.current()
    }

    /// The head of the current user key. The merge must be at an entry.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Head {
        self.order.first().map_or(0, |top| top.head)
    }

    /// Reads the current value if it is in a value block. After an error, seek again.
    #[inline]
    pub fn load_value(&mut self) -> Result<(), EngineError> {
        let Some(top) = self.order.first() else { return Ok(()) };
        if let Source::Level(level) = &mut self.sources[top.source]
            && let Some(iter) = level.current_mut()
            && let Err(error) = iter.load_value()
        {
            self.order.clear();
            return Err(error.into());
        }
        Ok(())
    }

    #[inline]
    fn top(&self) -> Option<&Source<'a>> {
        Some(&self.sources[self.order.first()?.source])
    }

    /// The header of the current entry, if it is a versioned put. The value need not be loaded.
    #[must_use]
    #[inline]
    pub fn header(&self) -> &[u8] {
        let Some(source) = self.top() else { return &[] };
        if let Some(iter) = source.table() {
            return iter.header();
        }

        // In memory, the header is a prefix of the stored value.
        let Some(entry) = source.entry_in_memory() else { return &[] };
        &entry.value[..header_len(entry.trailer, entry.value)]
    }

    /// The length of the current value, which need not be loaded.
    #[must_use]
    #[inline]
    pub fn value_len(&self) -> usize {
        match self.top().and_then(Source::table) {
            Some(iter) => iter.value_len(),
            None => self.value_slice().len(),
        }
    }

    /// The current [loaded](Merge::load_value) value as owned bytes. It is empty at the end.
    #[must_use]
    pub fn value(&self) -> Bytes {
        match self.top().and_then(Source::table) {
            Some(iter) => iter.value_bytes(),
            None => Bytes::copy_from_slice(self.value_slice()),
        }
    }

    /// The current [loaded](Merge::load_value) value. It is empty at the end.
    #[must_use]
    #[inline]
    pub(crate) fn value_slice(&self) -> &[u8] {
        let Some(source) = self.top() else { return &[] };
        source.value_slice()
    }

    /// Whether every version in the top sstable is older than `seq`. If so, a range delete at `seq`
    /// hides all of the sstable's entries in its range, and they can be skipped.
    #[must_use]
    pub(crate) fn top_is_older(&self, seq: u64) -> bool {
        let Some(iter) = self.top().and_then(Source::table) else { return false };
        iter.table().properties().largest_seq < seq
    }

    /// Skips `start..end` in the top sstable only. Forwards, it moves to the first entry at or
    /// after `end`, where `None` means past the last key. Backwards, it moves to the last entry
    /// before `start`.
    ///
    /// A level skips no further than its current sstable, because [`Merge::top_is_older`] checks
    /// only that one.
    pub(crate) fn pass_top(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), EngineError> {
        match self.reverse {
            false => self.top_level().pass(end)?,
            true => self.top_level().pass_back(start)?,
        }
        self.reorder_top();
        Ok(())
    }

    fn top_level(&mut self) -> &mut LevelIter {
        match &mut self.sources[self.order[0].source] {
            Source::Level(iter) => iter,
            _ => unreachable!("the top is an sstable"),
        }
    }

    /// Whether the position is the first entry of a block with newest versions.
    #[inline]
    pub fn begins_block(&self) -> bool {
        self.top().and_then(Source::table).is_some_and(TableIter::begins_block)
    }

    /// From the start of a block, skips the blocks before `end` that no other source overlaps.
    /// Returns the number of their live keys. If it is 0, the position is unchanged.
    pub fn skip_blocks(&mut self, end: Option<&[u8]>) -> Result<u64, EngineError> {
        debug_assert!(!self.reverse && self.begins_block());

        // Stop at the second source's key, because its entries may hide or add keys from there on.
        let second = self.order.get(1).and_then(|second| self.sources[second.source].current());
        let end = match (second, end) {
            (Some((key, _)), Some(end)) => Some(key.min(end)),
            (Some((key, _)), None) => Some(key),
            (None, end) => end,
        };
        let end = end.map(<[u8]>::to_vec);

        let keys = self.top_level().skip_blocks(end.as_deref())?;
        self.reorder_top();
        Ok(keys)
    }

    /// Seeks source `number` to (`key`, `trailer`) in the merge's direction. The other sources do
    /// not move.
    pub(crate) fn continue_at(
        &mut self,
        number: usize,
        key: &[u8],
        trailer: u64,
    ) -> Result<(), EngineError> {
        let source = &mut self.sources[number];
        if self.reverse {
            source.seek_for_prev(key, trailer)?
        } else {
            source.seek(key, trailer)?
        }

        // The source may have been exhausted before the seek, or may be exhausted now.
        self.order.retain(|other| other.source != number);
        if let Some(head) = self.sources[number].head() {
            self.order.push(Slot { head, source: number });
        }
        self.sort();
        Ok(())
    }

    /// Restores the order after the top source has moved.
    #[inline]
    fn reorder_top(&mut self) {
        let top = &mut self.order[0];
        let Some(head) = self.sources[top.source].head() else {
            self.order.remove(0);
            return;
        };
        top.head = head;
        self.sink(0);
    }

    /// Whether `a` comes before `b` in the merge's direction.
    #[inline]
    fn less(&self, a: Slot, b: Slot) -> bool {
        debug_assert_ne!(a.source, b.source, "a source is listed only once");
        if a.head == b.head {
            return self.less_in_full(a, b);
        }
        (a.head < b.head) != self.reverse
    }

    /// Compares the whole internal keys of two sources whose heads are equal.
    fn less_in_full(&self, a: Slot, b: Slot) -> bool {
        let current = |slot: Slot| self.sources[slot.source].current();
        match (current(a), current(b)) {
            (Some((key_a, trailer_a)), Some((key_b, trailer_b))) => {
                // Shift the kind out of the trailers. If the sequence numbers are equal too, the
                // newer source sorts first.
                let order = internal_key::compare((key_a, trailer_a >> 8), (key_b, trailer_b >> 8));
                let order = order.then(a.source.cmp(&b.source));
                order == if self.reverse { Ordering::Greater } else { Ordering::Less }
            }
            (a, b) => a.is_some() && b.is_none(),
        }
    }
}
