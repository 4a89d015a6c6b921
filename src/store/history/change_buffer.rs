//! [`ChangeBuffer`]: the last changes that were applied. Most watches need only these.
//!
//! ```text
//!  apply ─▶ 41 put a │ 42 delete b │ 43 txn: put a, put c │ …     up to a limit in bytes;
//!           └ from                                     through ┘   the oldest are dropped first
//! ```
//!
//! The operations of batches are copied, and are decoded again for each reader. A reference to the
//! log's buffer would keep all its entries in memory, even those without changes. The copies are
//! kept in parts. Small batches share a part, so that a put needs no allocation. A large batch has
//! several parts, so that a reader begins near its first change. A transaction is kept as the
//! changes that it made.
//!
//! Most transactions change one key, which has often changed shortly before. The buffer then has
//! the version that the transaction compares, and the previous value that its watches report.
//! Neither needs the engine, even if the watch lags.
//!
//! Invariants:
//! - Only apply adds changes, in the order of their sequence numbers. So no reader sees a change
//!   that may be taken back.
//! - Every change of a client from `from` up to `through` is here. The sstables have older ones.
//! - It is empty after a restart and after a snapshot was installed. While there is no history it
//!   is not used.

use crate::history::change_buffer::last_changes::LastChanges;
use beachdb_base::batch::{BatchRef, Op, Tombstones, WriteBatch};
use beachdb_base::change::{Change, ChangeKind, Changes, ChangesOf};
use beachdb_base::hash::key_hash;
use beachdb_base::{KeyVersion, Nanos, SequenceNumber, txn};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::ops::ControlFlow;

mod last_changes;
#[cfg(test)]
mod tests;

/// A part ends when it has this many operations or bytes.
const PART_OPS: usize = 128;
const PART_BYTES: usize = 32 << 10;
/// The keys and values of transactions are copied into shared blocks, up to this size.
const SHARED_BYTES: usize = 1 << 10;
/// The memory overhead of an entry, including its slot in [`LastChanges`].
const ENTRY_BYTES: usize = 160;
/// This many bytes of the newest changes stay, even if they are old or no watch needs them.
const MIN_BYTES: usize = 4 << 20;
/// Further changes stay this long, once the node has had a watch.
const KEPT_NS: u64 = 60_000_000_000;
/// The most entries that one call drops because of their age.
const EXPIRED_PER_CALL: usize = 1_024;

/// A part, or the changes of a transaction.
#[derive(Debug)]
struct Entry {
    first: SequenceNumber,
    last: SequenceNumber,
    added_at: Nanos,
    bytes: usize,
    /// [`ChangeBuffer::added`] before this entry.
    position: u64,
    source: Source,
}

#[derive(Debug)]
enum Source {
    /// The i-th operation has the i-th sequence number.
    Batch(Bytes),
    /// All have the same sequence number.
    Txn(TxnChanges),
}

/// Most transactions have one change, which needs no allocation here.
#[derive(Debug)]
enum TxnChanges {
    /// `previous` is the last change of a key with the same hash, or 0 if that is unknown.
    One {
        change: Change,
        hash: u64,
        previous: SequenceNumber,
    },
    Many(Vec<Change>),
}

impl std::ops::Deref for TxnChanges {
    type Target = [Change];

    fn deref(&self) -> &[Change] {
        match self {
            Self::One { change, .. } => std::slice::from_ref(change),
            Self::Many(changes) => changes,
        }
    }
}

/// The most recent changes, in order, up to a limit in bytes.
#[derive(Debug, Default)]
pub struct ChangeBuffer {
    max_bytes: usize,
    /// Whether a watch has looked at the buffer. Until then, it has at most [`MIN_BYTES`].
    is_watched: bool,
    entries: VecDeque<Entry>,
    last_changes: LastChanges,
    /// The time of the last [`ChangeBuffer::expire`].
    now: Nanos,
    bytes: usize,
    /// The number of changes that were ever added to `entries`.
    added: u64,
    from: SequenceNumber,
    through: SequenceNumber,
    /// The part that is being filled, and the sequence number of its first operation. Readers do
    /// not see it yet.
    part: WriteBatch,
    part_from: SequenceNumber,
    /// The last sequence number of a batch that was added.
    last_of_batch: SequenceNumber,
    /// The last sequence number of a batch's delete of one key.
    last_plain_delete: SequenceNumber,
    /// The version of a plain put is its sequence number from this one on.
    versions_from: Option<SequenceNumber>,
    /// The unused rest of the last shared block.
    block: BytesMut,
}

impl ChangeBuffer {
    /// An empty one for at most `max_bytes` of changes.
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    /// The next change drops the excess.
    pub const fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// A watch needs the buffer, which may now use its whole capacity.
    pub const fn watched(&mut self) {
        self.is_watched = true;
    }

    /// Drops old changes, so that only a high rate of writes takes much memory.
    pub fn expire(&mut self, now: Nanos) {
        self.now = now;
        for _ in 0..EXPIRED_PER_CALL {
            if self.bytes <= MIN_BYTES || now.since(self.entries[0].added_at) < KEPT_NS {
                break;
            }
            self.drop_oldest();
        }

        // A burst of small changes must not keep its ring allocated.
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// The first sequence number whose changes are here.
    pub const fn from(&self) -> SequenceNumber {
        self.from
    }

    /// The last one.
    pub const fn through(&self) -> SequenceNumber {
        self.through
    }

    /// From this sequence number on, transactions have made all changes. A put with version 1 has
    /// then created its key, which an old put of a batch need not have done.
    pub fn only_txns_from(&self) -> SequenceNumber {
        self.from.max(self.last_of_batch.next())
    }

    /// From this sequence number on, every deleted key is known to have existed.
    pub fn only_real_deletes_from(&self) -> SequenceNumber {
        if self.from == SequenceNumber::ZERO {
            return SequenceNumber::MAX;
        }
        self.from.max(self.last_plain_delete.next())
    }

    /// The plain puts from `first` on have their sequence number as their version.
    pub fn version_puts(&mut self, first: SequenceNumber) {
        self.versions_from.get_or_insert(first);
    }

    /// Forgets everything up to `last`, the last sequence number that was given out.
    pub fn reset(&mut self, last: SequenceNumber) {
        *self = Self { from: last.next(), through: last, ..Self::new(self.max_bytes) };
    }

    /// A batch was applied, whose operations have the sequence numbers from `first` on. Readers see
    /// it after [`ChangeBuffer::advance`].
    pub fn add_batch(
        &mut self,
        first: SequenceNumber,
        batch: &BatchRef<'_>,
        tombstones: &Tombstones,
    ) {
        // A part must be a valid batch, and a batch has only a few range deletes.
        if first.0 != self.part_from.0 + self.part.len() as u64 || batch.has_range_deletes() {
            self.end_part();
            self.part_from = first;
        }
        let mut tombstones = tombstones.iter();
        for (seq, op) in (first.0..).map(SequenceNumber).zip(batch.ops()) {
            let added = match op {
                Op::Put { key, value } => self.part.put(key, value),
                Op::Delete { key } => {
                    self.last_plain_delete = seq;
                    self.part.delete(key)
                }
                Op::DeleteRange { start, end } => match tombstones.next() {
                    Some(Some(keys)) => {
                        self.add_deletes(seq, keys);
                        self.part_from = seq.next();
                        continue;
                    }
                    _ => self.part.delete_range(start, end),
                },
                _ => unreachable!("a user's batch has only these"),
            };
            added.expect("a part is smaller than the limits of a batch");
            if self.part.len() == PART_OPS || self.part.as_bytes().len() >= PART_BYTES {
                self.end_part();
            }
        }
    }

    /// A lease has ended, or a small range was deleted.
    pub fn add_deletes(&mut self, seq: SequenceNumber, keys: &[Bytes]) {
        self.end_part();
        if keys.is_empty() {
            return;
        }

        // A copy of many keys would need much memory, only to be dropped at once.
        if keys.iter().map(|key| size_of::<Change>() + key.len()).sum::<usize>() > self.limit() {
            while !self.entries.is_empty() {
                self.drop_oldest();
            }
            (self.from, self.through) = (seq.next(), seq);
            return;
        }
        self.add_txn(seq, keys.iter().map(|key| (key.to_vec(), txn::Change::Delete)), Vec::new());
    }

    fn limit(&self) -> usize {
        if self.is_watched { self.max_bytes } else { self.max_bytes.min(MIN_BYTES) }
    }

    fn end_part(&mut self) {
        if self.part.is_empty() {
            return;
        }
        let first = self.part_from;
        let bytes = self.part.as_bytes().len();
        self.part_from = SequenceNumber(first.0 + self.part.len() as u64);
        self.last_of_batch = self.part_from.prev();
        let source = Source::Batch(Bytes::copy_from_slice(self.part.as_bytes()));
        self.add(first, self.part_from.prev(), bytes, source);
        if bytes > 2 * PART_BYTES {
            self.part = WriteBatch::new();
        } else {
            self.part.clear();
        }
    }

    /// A transaction was applied.
    pub fn add_txn(
        &mut self,
        seq: SequenceNumber,
        changes: impl IntoIterator<Item = (Vec<u8>, txn::Change), IntoIter: ExactSizeIterator>,
        ranges: Vec<txn::DeletedRange>,
    ) {
        self.end_part();
        if ranges.is_empty() {
            self.last_changes.extend_run(seq);
        }

        let mut changes = changes.into_iter().map(|(key, change)| match change {
            txn::Change::Put { value, before, lease } => {
                Change::put(self.keep(key), KeyVersion::next(before, seq, lease), self.keep(value))
            }
            txn::Change::Delete => Change { seq, key: self.keep(key), kind: ChangeKind::Delete },
        });
        let changes = if changes.len() == 1 && ranges.is_empty() {
            let change = changes.next().expect("there is one");
            let hash = key_hash(&change.key);
            let previous = self.last_changes.set(hash).unwrap_or_default();
            TxnChanges::One { change, hash, previous }
        } else {
            let mut all = Vec::with_capacity(changes.len() + ranges.len());
            for (n, txn::DeletedRange { start, end, follows }) in ranges.into_iter().enumerate() {
                all.extend(changes.by_ref().take(follows + n - all.len()));
                let kind = ChangeKind::DeleteRange { end: end.into() };
                all.push(Change { seq, key: start.into(), kind });
            }
            all.extend(changes);

            // A search among many changes would be no faster than the engine.
            if !beachdb_base::planted!(BufferKeepsOldVersion) {
                all.iter().for_each(|it| self.last_changes.forget(key_hash(&it.key), seq));
            }
            TxnChanges::Many(all)
        };
        let bytes = changes.iter().map(Change::size).sum();
        self.add(seq, seq, bytes, Source::Txn(changes));
    }

    /// A small allocation that is freed now is reused while it is still in the processor's cache.
    fn keep(&mut self, bytes: Vec<u8>) -> Bytes {
        if bytes.len() > SHARED_BYTES {
            return bytes.into();
        }
        if self.block.capacity() < bytes.len() {
            self.block = BytesMut::with_capacity(PART_BYTES);
        }
        self.block.extend_from_slice(&bytes);
        self.block.split().freeze()
    }

    fn add(&mut self, first: SequenceNumber, last: SequenceNumber, bytes: usize, source: Source) {
        debug_assert!(first > self.through, "{first} after {}", self.through);
        self.through = last;
        self.bytes += ENTRY_BYTES + bytes;
        let position = self.added;
        self.added += match &source {
            Source::Batch(_) => last.0 - first.0 + 1,
            Source::Txn(changes) => changes.len() as u64,
        };
        self.entries.push_back(Entry { first, last, added_at: self.now, bytes, position, source });

        while self.bytes > self.limit() {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let oldest = self.entries.pop_front().expect("the buffer has bytes");
        self.bytes -= ENTRY_BYTES + oldest.bytes;
        self.from = oldest.last.next();
        if let Source::Txn(TxnChanges::One { hash, .. }) = oldest.source {
            self.last_changes.forget(hash, oldest.last);
        }
    }

    /// The version of `key` in the state at `at`. The outer `None` means that it is unknown here.
    pub fn version(&self, key: &[u8], at: SequenceNumber) -> Option<Option<KeyVersion>> {
        let modified = self.last_changes.get(key_hash(key), at)?;
        let (change, _) = self.only_change(modified, key)?;
        let ChangeKind::Put { version, created, lease, .. } = change.kind else {
            return Some(None);
        };
        Some(Some(KeyVersion { version, created, modified, lease }))
    }

    /// The change of `key` before the one at `seq`, if both are here.
    pub fn previous(&self, key: &[u8], seq: SequenceNumber) -> Option<&Change> {
        let (_, previous) = self.only_change(seq, key)?;
        Some(self.only_change(previous, key)?.0)
    }

    /// The change at `seq` with its `previous`, if that transaction has changed only `key`.
    fn only_change(&self, seq: SequenceNumber, key: &[u8]) -> Option<(&Change, SequenceNumber)> {
        if seq < self.from {
            return None;
        }
        let source = &self.entries_from(seq).next()?.source;
        let Source::Txn(TxnChanges::One { change, previous, .. }) = source else { return None };
        (change.seq == seq && change.key == key).then_some((change, *previous))
    }

    /// Everything up to `last` is applied.
    pub fn advance(&mut self, last: SequenceNumber) {
        self.end_part();
        self.through = last;
    }

    /// The changes of a range, from a sequence number that the buffer still has. `steps` limits how
    /// many changes are examined, and is reduced by that number. The last entry may exceed the
    /// limit.
    pub fn read(&self, of: &ChangesOf<'_>, steps: &mut usize) -> Changes {
        debug_assert!(of.from >= self.from, "{} is not here any more", of.from);
        let mut found = Changes::default();
        let mut bytes = 0;
        // Keeps the changes from `first` on, which have one sequence number, unless they are too
        // many.
        let mut keep = |changes: &mut Vec<Change>, first: usize| {
            bytes += changes[first..].iter().map(Change::size).sum::<usize>();
            let fits = first == 0 || first == changes.len() || bytes <= of.max_bytes;
            changes.truncate(if fits { changes.len() } else { first });
            fits
        };
        found.through = of.from.prev();
        for entry in self.entries_from(of.from) {
            if *steps == 0 {
                return found;
            }
            match &entry.source {
                Source::Batch(batch) => {
                    let mut seq = entry.first;
                    for op in BatchRef::of_valid(batch).ops() {
                        *steps = steps.saturating_sub(1);
                        let first = found.changes.len();
                        if seq >= of.from {
                            found.changes.extend(change(batch, self.plain_version(seq), op, of));
                        }
                        if !keep(&mut found.changes, first) {
                            return found;
                        }
                        found.through = found.through.max(seq);
                        seq = seq.next();
                    }
                }
                Source::Txn(changes) => {
                    *steps = steps.saturating_sub(changes.len());
                    let inside = changes.iter().filter_map(|change| match range_end(change) {
                        Some(_) => change.clone().within(of.start, of.end),
                        None => is_inside(&change.key, of).then(|| change.clone()),
                    });
                    let first = found.changes.len();
                    found.changes.extend(inside);
                    if !keep(&mut found.changes, first) {
                        return found;
                    }
                }
            }
            found.through = found.through.max(entry.last);
        }
        found.through = found.through.max(self.through);
        found
    }

    /// Whether a [read](Self::read) would pass many changes of other keys: more than `many` follow,
    /// and none of the first `sampled` is in the range.
    pub fn is_sparse(&self, of: &ChangesOf<'_>, many: u64, mut sampled: usize) -> bool {
        let first = self.entries_from(of.from).next();
        if first.is_none_or(|entry| self.added - entry.position <= many) {
            return false;
        }
        self.each_from(of.from, |_, key, _| {
            sampled -= usize::from(!is_inside(key, of));
            if sampled == 0 || is_inside(key, of) {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        sampled == 0
    }

    /// Calls `each` for the changes from a sequence number on, with their key, or with the bounds
    /// of a deleted range, until it breaks.
    pub fn each_from(
        &self,
        from: SequenceNumber,
        mut each: impl FnMut(SequenceNumber, &[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) {
        for entry in self.entries_from(from) {
            match &entry.source {
                Source::Batch(batch) => {
                    let mut seq = entry.first;
                    for op in BatchRef::of_valid(batch).ops() {
                        let flow = match op {
                            _ if seq < from => ControlFlow::Continue(()),
                            Op::Put { key, .. } | Op::Delete { key } => each(seq, key, None),
                            Op::DeleteRange { start, end } => each(seq, start, Some(end)),
                            _ => ControlFlow::Continue(()),
                        };
                        if flow.is_break() {
                            return;
                        }
                        seq = seq.next();
                    }
                }
                Source::Txn(changes) => {
                    for change in changes.iter() {
                        if each(entry.first, &change.key, range_end(change)).is_break() {
                            return;
                        }
                    }
                }
            }
        }
    }

    /// The version that a plain put at `seq` has set.
    fn plain_version(&self, seq: SequenceNumber) -> KeyVersion {
        match self.versions_from {
            Some(from) if from <= seq => KeyVersion::plain(seq),
            _ => KeyVersion::first(seq),
        }
    }

    fn entries_from(&self, from: SequenceNumber) -> impl Iterator<Item = &Entry> {
        // If each later sequence number has its own entry, no search is needed.
        let later = self.through.0.saturating_sub(from.0) as usize;
        let guess = self.entries.len().saturating_sub(later.saturating_add(1));
        let first = match self.entries.get(guess) {
            Some(entry) if (entry.first..=entry.last).contains(&from) => guess,
            _ => self.entries.partition_point(|entry| entry.last < from),
        };
        self.entries.range(first..)
    }
}

fn range_end(change: &Change) -> Option<&[u8]> {
    match &change.kind {
        ChangeKind::DeleteRange { end } => Some(end),
        ChangeKind::Put { .. } | ChangeKind::Delete => None,
    }
}

fn is_inside(key: &[u8], of: &ChangesOf<'_>) -> bool {
    key >= of.start && of.end.is_none_or(|end| key < end)
}

/// A key or value of a batch. A response copies short ones, but holds long ones until its client
/// reads them. A long one is therefore copied here if it would keep a much larger batch alive.
fn share(batch: &Bytes, bytes: &[u8]) -> Bytes {
    match (SHARED_BYTES..batch.len() / 2).contains(&bytes.len()) {
        true => Bytes::copy_from_slice(bytes),
        false => batch.slice_ref(bytes),
    }
}

/// The part of an operation that is in the range. A put at its place has `version`.
fn change(batch: &Bytes, version: KeyVersion, op: Op<'_>, of: &ChangesOf<'_>) -> Option<Change> {
    let seq = version.modified;
    match op {
        Op::Put { key, value } if is_inside(key, of) => {
            Some(Change::put(share(batch, key), version, share(batch, value)))
        }
        Op::Delete { key } if is_inside(key, of) => {
            Some(Change { seq, key: share(batch, key), kind: ChangeKind::Delete })
        }
        Op::DeleteRange { start, end } => {
            let kind = ChangeKind::DeleteRange { end: batch.slice_ref(end) };
            Change { seq, key: batch.slice_ref(start), kind }.within(of.start, of.end)
        }
        _ => None,
    }
}
