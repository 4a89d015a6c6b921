//! Merging sources into one run of internal keys, forwards or backwards.
//!
//! [`Merge`] keeps its sources in the order of their current keys. A source is a memtable, a copied
//! run of one, an sstable, or all sstables of a level below 0; each is already in internal-key
//! order. Beside the number of each source stands the [`Head`] of its key, so that most comparisons
//! look at that list alone. The source that has moved is put where it belongs from the front on:
//! one comparison for as long as it stays at the top, and none when it is the only one. In an LSM
//! tree nearly all entries are in one or two sources, so that it seldom goes far; a heap was
//! measured to be slower from two sources to six.
//!
//! Backwards is the reverse of internal-key order: keys descend, and of each key the oldest version
//! comes first.
//!
//! Several sources may have a row under the reserved prefix with the same sequence number. The
//! sources are therefore listed newest first, and their order decides between such versions.

use super::edit::MAX_LEVELS;
use super::error::EngineError;
use super::level_iter::LevelIter;
use super::memtable::{MemIter, Memtable};
use super::run::RunIter;
use super::version::{Tables, Version};
use beachdb_base::internal_key::{self, Head, head};
use beachdb_base::key_version::header_len;
use beachdb_sstable::{Fetch, TableIter, Wanted};
use bytes::Bytes;
use std::cmp::Ordering;
use std::sync::Arc;

/// One sorted input.
pub enum Source<'a> {
    /// The active memtable, borrowed.
    Active(MemIter<&'a Memtable>),
    /// A frozen memtable.
    Frozen(MemIter<Arc<Memtable>>),
    /// A copied part of the active memtable.
    Run(RunIter),
    /// An sstable.
    Table(TableIter),
    /// Sstables of a level below 0.
    Level(LevelIter),
}

impl Source<'_> {
    #[inline(always)]
    fn current(&self) -> Option<(&[u8], u64)> {
        match self {
            Self::Level(iter) => iter.current().map(TableIter::key),
            Self::Table(iter) => iter.valid().then(|| iter.key()),
            memory => memory.current_in_memory(),
        }
    }

    /// Of the user key here.
    #[inline(always)]
    fn head(&self) -> Option<Head> {
        match self {
            Self::Level(iter) => iter.current().map(TableIter::head),
            Self::Table(iter) => iter.valid().then(|| iter.head()),
            memory => memory.current_in_memory().map(|(key, _)| head(key)),
        }
    }

    fn current_in_memory(&self) -> Option<(&[u8], u64)> {
        match self {
            Self::Active(iter) => iter.entry().map(|e| (e.key, e.trailer)),
            Self::Frozen(iter) => iter.entry().map(|e| (e.key, e.trailer)),
            Self::Run(iter) => iter.entry().map(|e| (e.key, e.trailer)),
            Self::Table(_) | Self::Level(_) => None,
        }
    }

    /// The iterator of the sstable here; `None` for a source in memory.
    #[inline]
    const fn table(&self) -> Option<&TableIter> {
        match self {
            Self::Table(iter) => Some(iter),
            Self::Level(iter) => iter.current(),
            Self::Active(_) | Self::Frozen(_) | Self::Run(_) => None,
        }
    }

    #[inline]
    const fn table_mut(&mut self) -> Option<&mut TableIter> {
        match self {
            Self::Table(iter) => Some(iter),
            Self::Level(iter) => iter.current_mut(),
            Self::Active(_) | Self::Frozen(_) | Self::Run(_) => None,
        }
    }

    /// The value here; there is an entry.
    #[inline]
    fn value_slice(&self) -> &[u8] {
        match self {
            Self::Active(iter) => iter.entry().map_or(&[], |e| e.value),
            Self::Frozen(iter) => iter.entry().map_or(&[], |e| e.value),
            Self::Run(iter) => iter.entry().map_or(&[], |e| e.value),
            Self::Table(iter) => iter.value(),
            Self::Level(iter) => iter.current().map_or(&[], TableIter::value),
        }
    }

    /// The same, to keep.
    fn value(&self) -> Bytes {
        match self {
            Self::Table(iter) => iter.value_bytes(),
            Self::Level(iter) => iter.current().map(TableIter::value_bytes).unwrap_or_default(),
            memory => Bytes::copy_from_slice(memory.value_slice()),
        }
    }

    /// No version in it is newer than this.
    fn newest_seq(&self) -> u64 {
        // A source in memory may hold anything.
        self.table().map_or(u64::MAX, |iter| iter.table().properties().largest_seq)
    }

    fn seek(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek(key, trailer),
            Self::Frozen(iter) => iter.seek(key, trailer),
            Self::Run(iter) => iter.seek(key, trailer),
            Self::Table(iter) => iter.seek(key, trailer)?,
            Self::Level(iter) => iter.seek(key, trailer)?,
        }
        Ok(())
    }

    fn seek_for_prev(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek_for_prev(key, trailer),
            Self::Frozen(iter) => iter.seek_for_prev(key, trailer),
            Self::Run(iter) => iter.seek_for_prev(key, trailer),
            Self::Table(iter) => iter.seek_for_prev(key, trailer)?,
            Self::Level(iter) => iter.seek_for_prev(key, trailer)?,
        }
        Ok(())
    }

    fn seek_to_last(&mut self) -> Result<(), EngineError> {
        match self {
            Self::Active(iter) => iter.seek_to_last(),
            Self::Frozen(iter) => iter.seek_to_last(),
            Self::Run(iter) => iter.seek_to_last(),
            Self::Table(iter) => iter.seek_to_last()?,
            Self::Level(iter) => iter.seek_to_last()?,
        }
        Ok(())
    }

    /// Goes on from an entry.
    #[inline]
    fn step(&mut self, back: bool) -> Result<(), EngineError> {
        match (self, back) {
            (Self::Active(iter), false) => iter.next(),
            (Self::Frozen(iter), false) => iter.next(),
            (Self::Run(iter), false) => iter.next(),
            (Self::Table(iter), false) => iter.next()?,
            (Self::Level(iter), false) => iter.next()?,
            (Self::Active(iter), true) => iter.prev(),
            (Self::Frozen(iter), true) => iter.prev(),
            (Self::Run(iter), true) => iter.prev(),
            (Self::Table(iter), true) => iter.prev()?,
            (Self::Level(iter), true) => iter.prev()?,
        }
        Ok(())
    }
}

/// The sources with all versions in the sstables, newest first. They add no block to the cache.
pub fn table_sources(version: &Version) -> impl Iterator<Item = Source<'static>> {
    let top = version.level(0).iter().map(|sstable| Tables::from([Arc::clone(sstable)]));
    let runs = top.chain((1..MAX_LEVELS).map(|level| Arc::clone(version.level(level))));
    runs.filter(|run| !run.is_empty()).map(|run| {
        let all = 0..run.len();
        Source::Level(LevelIter::new(run, all, Fetch::Once))
    })
}

/// A source that is at an entry.
#[derive(Clone, Copy)]
struct Place {
    /// Of its key.
    head: Head,
    source: usize,
}

/// An iterator that merges sorted sources in the order of internal keys.
pub struct Merge<'a> {
    sources: Vec<Source<'a>>,
    /// Those that are at an entry, in order.
    order: Vec<Place>,
    back: bool,
}

impl<'a> Merge<'a> {
    /// A merge of `sources`, which are listed newest first, at no position: seek first.
    #[must_use]
    pub const fn new(sources: Vec<Source<'a>>) -> Self {
        Self { sources, order: Vec::new(), back: false }
    }

    /// Moves to the first entry at or after (`key`, `trailer`), forwards from there.
    pub fn seek(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        self.start(false, |source| source.seek(key, trailer))
    }

    /// Moves to the last entry at or before (`key`, `trailer`), backwards from there.
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        self.start(true, |source| source.seek_for_prev(key, trailer))
    }

    /// Moves to the last entry, backwards from there.
    pub fn seek_to_last(&mut self) -> Result<(), EngineError> {
        self.start(true, Source::seek_to_last)
    }

    fn start(
        &mut self,
        back: bool,
        mut seek: impl FnMut(&mut Source<'a>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.order.clear();
        self.back = back;
        // Sstables come first: one that is not in memory ends a seek before the memtables are read.
        for (i, source) in self.sources.iter_mut().enumerate().rev() {
            seek(source)?;
            if let Some(head) = source.head() {
                self.order.push(Place { head, source: i });
            }
        }
        self.sort();
        Ok(())
    }

    /// Puts all in order. They are few, and this is done once a seek.
    fn sort(&mut self) {
        for from in (0..self.order.len().saturating_sub(1)).rev() {
            self.put_in_order(from);
        }
    }

    /// Puts the source at `from` where it belongs among those behind it, which are in order.
    #[inline]
    fn put_in_order(&mut self, from: usize) {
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

    /// Forwards: goes on to the first entry at or after (`key`, `trailer`), which is not behind;
    /// seeks only the sources that are.
    pub fn seek_forward(&mut self, key: &[u8], trailer: u64) -> Result<(), EngineError> {
        debug_assert!(!self.back);
        while let Some(current) = self.key()
            && internal_key::compare(current, (key, trailer)) == Ordering::Less
        {
            self.sources[self.order[0].source].seek(key, trailer)?;
            self.settle_top();
        }
        Ok(())
    }

    /// Moves to the next entry in its direction. Does nothing at the end.
    #[inline]
    pub fn next(&mut self) -> Result<(), EngineError> {
        if let Some(top) = self.order.first() {
            self.sources[top.source].step(self.back)?;
            self.settle_top();
        }
        Ok(())
    }

    /// Forwards: moves the source at the top past its versions of the present key. Other sources
    /// may have more of them.
    #[inline]
    pub fn pass_versions(&mut self) -> Result<(), EngineError> {
        debug_assert!(!self.back);
        let Some(top) = self.order.first() else { return Ok(()) };
        match &mut self.sources[top.source] {
            Source::Active(iter) => iter.next_key(),
            Source::Frozen(iter) => iter.next_key(),
            // A run has one version of each key.
            Source::Run(iter) => iter.next(),
            Source::Table(iter) => iter.next_key()?,
            Source::Level(iter) => iter.next_key()?,
        }
        self.settle_top();
        Ok(())
    }

    /// The internal key here, `None` at the end.
    #[must_use]
    #[inline]
    pub fn key(&self) -> Option<(&[u8], u64)> {
        self.order.first().and_then(|top| self.sources[top.source].current())
    }

    /// Of the user key here; there is one.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Head {
        self.order.first().map_or(0, |top| top.head)
    }

    /// Reads the value here if it is in a value block. After an error, seek again.
    #[inline]
    pub fn load_value(&mut self) -> Result<(), EngineError> {
        let Some(Err(error)) = self.top_table().map(TableIter::load_value) else { return Ok(()) };
        self.order.clear();
        Err(error.into())
    }

    /// See [`TableIter::heat`].
    pub fn heat(&mut self) -> Option<Wanted> {
        self.top_table()?.heat()
    }

    #[inline]
    fn top_table(&mut self) -> Option<&mut TableIter> {
        self.sources[self.order.first()?.source].table_mut()
    }

    /// The header of a versioned put here. The value need not be loaded.
    #[must_use]
    #[inline]
    pub fn header(&self) -> &[u8] {
        let Some(top) = self.order.first() else { return &[] };
        let source = &self.sources[top.source];
        if let Some(iter) = source.table() {
            return iter.header();
        }
        let stored = source.value_slice();
        &stored[..source.current().map_or(0, |(_, trailer)| header_len(trailer, stored))]
    }

    /// The length of the value here, which need not be loaded.
    #[must_use]
    #[inline]
    pub fn value_len(&self) -> usize {
        let Some(top) = self.order.first() else { return 0 };
        let source = &self.sources[top.source];
        source.table().map_or_else(|| source.value_slice().len(), TableIter::value_len)
    }

    /// The [loaded](Merge::load_value) value here, to keep; empty at the end.
    #[must_use]
    pub fn value(&self) -> Bytes {
        self.order.first().map_or_else(Bytes::new, |top| self.sources[top.source].value())
    }

    /// The [loaded](Merge::load_value) value here; empty at the end.
    #[must_use]
    #[inline]
    pub fn value_slice(&self) -> &[u8] {
        self.order.first().map_or(&[], |top| self.sources[top.source].value_slice())
    }

    /// Every version in the sstable at the top is older than `seq`, so that all of them can be
    /// passed over where a range delete of that number covers them.
    #[must_use]
    pub fn top_is_older(&self, seq: u64) -> bool {
        self.order.first().is_some_and(|top| self.sources[top.source].newest_seq() < seq)
    }

    /// Moves only the sstable at the top, over `start..end`: forwards to its first entry at or
    /// after `end` (`None`: there is none), backwards to its last one before `start`. Of a level
    /// only the present sstable is passed over: what [`Merge::top_is_older`] says is about that
    /// one.
    pub fn pass_top(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), EngineError> {
        let Some(top) = self.order.first() else { return Ok(()) };
        match (&mut self.sources[top.source], self.back) {
            (Source::Level(iter), false) => iter.pass(end)?,
            (Source::Level(iter), true) => iter.pass_back(start)?,
            (source, false) => match end {
                Some(end) => source.seek(end, u64::MAX)?,
                None => {
                    self.end_top();
                    return Ok(());
                }
            },
            (source, true) => source.seek_for_prev(start, u64::MAX)?,
        }
        self.settle_top();
        Ok(())
    }

    /// Whether the position is the first entry of a block with newest versions.
    #[inline]
    pub fn begins_block(&self) -> bool {
        let table = self.order.first().and_then(|top| self.sources[top.source].table());
        table.is_some_and(TableIter::begins_block)
    }

    /// From there, passes over the blocks below `end` that no other source overlaps. Returns the
    /// number of their live keys. If it is 0, the position is unchanged.
    pub fn skip_blocks(&mut self, end: Option<&[u8]>) -> Result<u64, EngineError> {
        debug_assert!(!self.back && self.begins_block());
        let next = self.order.get(1).and_then(|next| self.sources[next.source].current());
        let end = next.map(|(key, _)| key).into_iter().chain(end).min().map(<[u8]>::to_vec);

        let keys = match &mut self.sources[self.order[0].source] {
            Source::Table(iter) => iter.skip_blocks(end.as_deref())?,
            Source::Level(iter) => iter.skip_blocks(end.as_deref())?,
            _ => unreachable!("only sstables have blocks"),
        };
        self.settle_top();
        Ok(keys)
    }

    /// The source at the top has nothing more.
    fn end_top(&mut self) {
        self.order.remove(0);
    }

    /// Takes another run of the active memtable in the place of source `number`. Seek it with
    /// [`Merge::continue_at`].
    pub fn replace(&mut self, number: usize, source: Source<'a>) {
        self.sources[number] = source;
    }

    /// Source `number` goes to where (`key`, `trailer`) is, in the direction of the others, which
    /// stay.
    pub fn continue_at(
        &mut self,
        number: usize,
        key: &[u8],
        trailer: u64,
    ) -> Result<(), EngineError> {
        let source = &mut self.sources[number];
        if self.back {
            source.seek_for_prev(key, trailer)?
        } else {
            source.seek(key, trailer)?
        }
        self.order.retain(|other| other.source != number);
        if let Some(head) = self.sources[number].head() {
            self.order.push(Place { head, source: number });
        }
        self.sort();
        Ok(())
    }

    /// The source at the top has moved.
    #[inline]
    fn settle_top(&mut self) {
        let top = &mut self.order[0];
        let Some(head) = self.sources[top.source].head() else {
            self.end_top();
            return;
        };
        top.head = head;
        self.put_in_order(0);
    }

    /// Whether `a` comes before `b`.
    #[inline]
    fn less(&self, a: Place, b: Place) -> bool {
        if a.head == b.head { self.less_in_full(a, b) } else { (a.head < b.head) != self.back }
    }

    fn less_in_full(&self, a: Place, b: Place) -> bool {
        let current = |place: Place| self.sources[place.source].current();
        match (current(a), current(b)) {
            (Some((key_a, trailer_a)), Some((key_b, trailer_b))) => {
                let order = internal_key::compare((key_a, trailer_a >> 8), (key_b, trailer_b >> 8));
                let order = order.then(a.source.cmp(&b.source));
                order == if self.back { Ordering::Greater } else { Ordering::Less }
            }
            (a, b) => a.is_some() && b.is_none(),
        }
    }
}
