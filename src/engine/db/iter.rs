//! Pinned snapshots, cursors, and iterators.

use super::{DbError, Inner};
use crate::ScanEntry;
use crate::read::walk::{StepEnd, Walk};
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX, prefix_end};
use beachdb_base::limits::MAX_SNAPSHOTS;
use beachdb_base::{KeyVersion, SequenceNumber};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The state of the database at one sequence number. Later writes, flushes, and compactions do not
/// change what it returns. Drop it to release its resources.
pub struct Snapshot {
    inner: Arc<Inner>,
    seq: SequenceNumber,
    /// Whether `seq` is pinned; `false` if too many snapshots were open.
    pinned: bool,
}

impl Snapshot {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        let pinned = inner.may_pin();
        let seq = if pinned { inner.engine_mut().snapshot() } else { inner.engine().last_seq() };
        Self { inner: Arc::clone(inner), seq, pinned }
    }

    fn check(&self) -> Result<(), DbError> {
        if self.pinned { self.inner.check_open() } else { Err(DbError::TooManySnapshots) }
    }

    /// The snapshot's sequence number: it contains exactly the writes up to this one.
    #[must_use]
    pub const fn seq(&self) -> SequenceNumber {
        self.seq
    }

    /// The value of `key` in this snapshot.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, DbError> {
        self.check()?;
        Ok(self.inner.get(key, Some(self.seq))?.map(|(_, value)| value))
    }

    /// All entries of this snapshot.
    #[must_use]
    pub fn iter(&self) -> DbIter {
        self.scan(b"", None)
    }

    /// The entries from `start` up to but excluding `end` (`None` = to the last key).
    #[must_use]
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> DbIter {
        self.again().into_scan(start, end)
    }

    /// The entries whose keys begin with `prefix`.
    #[must_use]
    pub fn scan_prefix(&self, prefix: &[u8]) -> DbIter {
        self.scan(prefix, prefix_end(prefix).as_deref())
    }

    /// A cursor over the entries from `start` up to but excluding `end` (`None` = to the last key).
    #[must_use]
    pub fn cursor(&self, start: &[u8], end: Option<&[u8]>) -> DbCursor {
        self.again().into_cursor(start, end)
    }

    /// Another snapshot of the same state.
    fn again(&self) -> Self {
        let pinned = self.pinned && self.inner.may_pin();
        if pinned {
            self.inner.engine_mut().pin(self.seq);
        }
        Self { inner: Arc::clone(&self.inner), seq: self.seq, pinned }
    }

    pub(super) fn into_scan(self, start: &[u8], end: Option<&[u8]>) -> DbIter {
        let cursor = self.into_cursor(start, end);
        let (front, back) = (Bound::Unbounded, Bound::Unbounded);
        DbIter { cursor, front, back, backward: false, keys_only: false, place: Place::Nowhere }
    }

    pub(super) fn into_cursor(self, start: &[u8], end: Option<&[u8]>) -> DbCursor {
        // A snapshot that cannot be read pins nothing.
        let end = if self.pinned { end } else { Some(&[][..]) };
        let walk = self.inner.engine().walk(start, end, self.seq);
        DbCursor { snapshot: self, walk, reached: StepEnd::End }
    }
}

impl Inner {
    /// Reserves a snapshot slot. Returns `false` if all are in use.
    fn may_pin(&self) -> bool {
        let free = self.snapshots.fetch_add(1, Ordering::Relaxed) < MAX_SNAPSHOTS;
        if !free {
            self.snapshots.fetch_sub(1, Ordering::Relaxed);
        }
        free
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if self.pinned {
            self.inner.engine_mut().release_snapshot(self.seq);
            self.inner.snapshots.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Snapshot").field(&self.seq).finish()
    }
}

/// A position among the entries of one snapshot, within bounds. It moves forward and backward, one
/// entry at a time, and lends the key and the value of the present entry. A move copies and
/// allocates nothing.
///
/// A new cursor has no position: seek first. The cursor has no position again after it moves past
/// either end of its bounds, and after an error. It pins its snapshot and the files that it reads,
/// so writes, flushes, and compactions neither disturb it nor wait for it.
///
/// One move skips all deleted keys on its way, however many there are. Compaction removes deleted
/// keys automatically, and soonest where there are many. [`DbCursor::set_max_steps`] limits the
/// moves that could still meet millions of them.
pub struct DbCursor {
    // Dropped before the snapshot that it reads.
    walk: Walk,
    reached: StepEnd,
    snapshot: Snapshot,
}

impl DbCursor {
    /// The sequence number of the snapshot that is read.
    #[must_use]
    pub const fn seq(&self) -> SequenceNumber {
        self.snapshot.seq
    }

    /// Limits each later move to `keys` keys that are deleted or newer than the snapshot. A move
    /// that reaches the limit returns [`DbError::Incomplete`], and the cursor has no position.
    /// [`DbCursor::go_on`] continues the move. By default there is no limit.
    pub fn set_max_steps(&mut self, keys: usize) {
        self.walk.most_steps = keys.max(1);
    }

    /// Continues the last move if it returned [`DbError::Incomplete`]. Otherwise it does nothing.
    pub fn go_on(&mut self) -> Result<(), DbError> {
        if self.reached != StepEnd::Limit {
            return Ok(());
        }
        self.ready()?;
        let reached = self.walk.go_on()?;
        self.settle(reached)
    }

    /// Moves to the first entry.
    pub fn first(&mut self) -> Result<(), DbError> {
        self.seek(b"")
    }

    /// Moves to the last entry.
    pub fn last(&mut self) -> Result<(), DbError> {
        self.seek_before(None)
    }

    /// Moves to the first entry at or after `key`.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), DbError> {
        self.ready()?;
        self.walk.prepare_seek(&self.snapshot.inner.engine(), key);
        let reached = self.walk.run()?;
        self.settle(reached)
    }

    /// Moves to the last entry at or before `key`.
    pub fn seek_for_prev(&mut self, key: &[u8]) -> Result<(), DbError> {
        // The first key after `key`.
        let mut end = key.to_vec();
        end.push(0);
        self.seek_before(Some(&end))
    }

    fn seek_before(&mut self, end: Option<&[u8]>) -> Result<(), DbError> {
        self.ready()?;
        self.walk.prepare_seek_before(&self.snapshot.inner.engine(), end);
        let reached = self.walk.run()?;
        self.settle(reached)
    }

    /// Moves to the next entry. Does nothing without a position.
    #[expect(clippy::should_implement_trait, reason = "a cursor with a position, not an Iterator")]
    #[inline]
    pub fn next(&mut self) -> Result<(), DbError> {
        self.step(false)
    }

    /// Moves to the previous entry. Does nothing without a position.
    #[inline]
    pub fn prev(&mut self) -> Result<(), DbError> {
        self.step(true)
    }

    #[inline]
    fn step(&mut self, back: bool) -> Result<(), DbError> {
        if !self.valid() {
            return Ok(());
        }
        self.reached = StepEnd::End;
        self.snapshot.inner.check_open()?;
        if self.walk.back == back {
            let reached = self.walk.step()?;
            return self.settle(reached);
        }
        let mut here = self.walk.visible.key().to_vec();
        if back {
            return self.seek_before(Some(&here));
        }
        here.push(0);
        self.seek(&here)
    }

    fn ready(&mut self) -> Result<(), DbError> {
        self.reached = StepEnd::End;
        self.snapshot.check()?;
        self.snapshot.inner.pump_if_due();
        Ok(())
    }

    #[inline]
    fn settle(&mut self, mut reached: StepEnd) -> Result<(), DbError> {
        while reached == StepEnd::Renew {
            self.ready()?;
            self.walk.renew(&self.snapshot.inner.engine());
            reached = self.walk.run()?;
        }
        self.reached = reached;
        if self.snapshot.inner.may_have_internal_rows && self.key().starts_with(RESERVED_KEY_PREFIX)
        {
            return self.pass_internal_rows();
        }
        if reached == StepEnd::Limit { Err(DbError::Incomplete) } else { Ok(()) }
    }

    #[cold]
    fn pass_internal_rows(&mut self) -> Result<(), DbError> {
        if self.walk.back {
            self.seek_before(Some(RESERVED_KEY_PREFIX))
        } else {
            self.seek(RESERVED_KEY_END)
        }
    }

    /// Whether the cursor is at an entry.
    #[must_use]
    #[inline]
    pub const fn valid(&self) -> bool {
        matches!(self.reached, StepEnd::Entry)
    }

    /// The key of the present entry; empty without a position.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        if self.valid() { self.walk.visible.key() } else { &[] }
    }

    /// The value of the present entry; empty without a position.
    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        if self.valid() { self.walk.visible.value() } else { &[] }
    }

    /// The value of the present entry as owned bytes, like that of [`Db::get`](super::Db::get).
    #[must_use]
    pub fn value_bytes(&self) -> Bytes {
        if self.valid() { self.walk.visible.value_bytes() } else { Bytes::new() }
    }

    /// The sequence number that wrote the present entry; 0 without a position.
    #[must_use]
    pub fn entry_seq(&self) -> SequenceNumber {
        if self.valid() { self.walk.visible.seq() } else { SequenceNumber::ZERO }
    }
}

impl std::fmt::Debug for DbCursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DbCursor")
            .field("seq", &self.seq())
            .field("key", &self.key().escape_ascii().to_string())
            .finish_non_exhaustive()
    }
}

/// An [`Iterator`] over a range, by ascending key. [`rev`](Iterator::rev) and
/// [`backward`](DbIter::backward) reverse it. Each entry is a copy. Use a [`DbCursor`] to avoid the
/// copies or to move back and forth.
///
/// The iterator ends after an error; [`DbIter::seek`] starts it again.
#[derive(Debug)]
pub struct DbIter {
    cursor: DbCursor,
    /// The bounds of the remaining entries. The end that has the cursor is `Unbounded`.
    front: Bound<Vec<u8>>,
    back: Bound<Vec<u8>>,
    /// Whether the front has the greatest key.
    backward: bool,
    keys_only: bool,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Nowhere,
    /// At the entry that this end has returned last.
    At(End),
    Finished,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Front,
    Back,
}

impl DbIter {
    /// The sequence number of the snapshot that is read.
    #[must_use]
    pub const fn seq(&self) -> SequenceNumber {
        self.cursor.seq()
    }

    /// Continues at the first entry at or after `key` (backward: at the last one at or before it).
    /// The bounds of the range do not change, and `next_back` restarts at the far end.
    pub fn seek(&mut self, key: &[u8]) {
        self.restart(Bound::Included(key.to_vec()));
    }

    /// Iterates by descending key, from the end of the range. Unlike with
    /// [`rev`](Iterator::rev), you can still call [`seek`](DbIter::seek).
    #[must_use]
    pub fn backward(mut self) -> Self {
        self.backward = true;
        let sought = match std::mem::replace(&mut self.front, Bound::Unbounded) {
            Bound::Included(key) => Bound::Included(key),
            Bound::Excluded(_) | Bound::Unbounded => Bound::Unbounded,
        };
        self.restart(sought);
        self
    }

    /// Returns only keys from now on; the values are empty.
    #[must_use]
    pub const fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    fn restart(&mut self, front: Bound<Vec<u8>>) {
        self.front = front;
        self.back = Bound::Unbounded;
        self.place = Place::Nowhere;
    }

    #[inline]
    fn take_from(&mut self, end: End) -> Option<Result<ScanEntry, DbError>> {
        let descends = self.backward == (end == End::Front);
        let moved = match self.place {
            Place::Finished => return None,
            Place::At(at) if at == end => self.cursor.step(descends),
            Place::At(_) | Place::Nowhere => self.move_to(end, descends),
        };
        let is_at_entry = self.cursor.valid() && !self.has_met_other_end(end, descends);
        self.place = if is_at_entry { Place::At(end) } else { Place::Finished };
        match moved {
            Ok(()) => is_at_entry.then(|| Ok(self.entry())),
            Err(error) => Some(Err(error)),
        }
    }

    /// Seeks to the next entry of `end`. If the cursor leaves the other end, it saves that bound.
    fn move_to(&mut self, end: End, descends: bool) -> Result<(), DbError> {
        let (own, other) = match end {
            End::Front => (&mut self.front, &mut self.back),
            End::Back => (&mut self.back, &mut self.front),
        };
        let cursor = &mut self.cursor;
        if self.place != Place::Nowhere {
            *other = Bound::Excluded(cursor.key().to_vec());
        }
        match (std::mem::replace(own, Bound::Unbounded), descends) {
            (Bound::Unbounded, false) => cursor.first(),
            (Bound::Unbounded, true) => cursor.last(),
            (Bound::Included(key), false) => cursor.seek(&key),
            (Bound::Included(key), true) => cursor.seek_for_prev(&key),
            (Bound::Excluded(key), false) => cursor.seek(&[&key, &[0][..]].concat()),
            (Bound::Excluded(key), true) => cursor.seek_before(Some(&key)),
        }
    }

    #[inline]
    fn has_met_other_end(&self, end: End, descends: bool) -> bool {
        let is_beyond = |limit: &[u8]| {
            if descends { self.cursor.key() < limit } else { self.cursor.key() > limit }
        };
        match if end == End::Front { &self.back } else { &self.front } {
            Bound::Unbounded => false,
            Bound::Included(limit) => is_beyond(limit),
            Bound::Excluded(limit) => self.cursor.key() == limit || is_beyond(limit),
        }
    }

    fn entry(&self) -> ScanEntry {
        let cursor = &self.cursor;
        let value = if self.keys_only { Bytes::new() } else { cursor.value_bytes() };
        let KeyVersion { version, created, modified: seq, lease } = cursor.walk.visible.version();
        let key = cursor.key().to_vec();
        let is_of_txn = cursor.walk.visible.is_of_txn();
        ScanEntry { key, seq, value, version, created, lease, is_of_txn }
    }
}

impl Iterator for DbIter {
    type Item = Result<ScanEntry, DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take_from(End::Front)
    }
}

impl DoubleEndedIterator for DbIter {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take_from(End::Back)
    }
}
