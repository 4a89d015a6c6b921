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
//! Invariants:
//! - Only apply adds changes, in the order of their sequence numbers. So no reader sees a change
//!   that may be taken back.
//! - Every change of a client from `from` up to `through` is here. The sstables have older ones.
//! - It is empty after a restart and after a snapshot was installed. While there is no history it
//!   is not used.

use beachdb_base::batch::{BatchRef, Op, WriteBatch};
use beachdb_base::change::{Change, ChangeKind, Changes, ChangesOf};
use beachdb_base::{KeyVersion, SequenceNumber, txn};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// A part ends when it has this many operations or bytes.
const PART_OPS: usize = 128;
const PART_BYTES: usize = 32 << 10;
/// The keys and values of transactions are copied into shared blocks, up to this size.
const SHARED_BYTES: usize = 1 << 10;
/// What an entry counts in addition to its bytes.
const ENTRY_BYTES: usize = 96;
/// The limit until a watch has needed an older change. Watches that keep up need less.
const FIRST_LIMIT_BYTES: usize = 4 << 20;

/// A part, or the changes of a transaction.
#[derive(Debug)]
struct Entry {
    first: SequenceNumber,
    last: SequenceNumber,
    bytes: usize,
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
    One(Change),
    Many(Vec<Change>),
}

impl std::ops::Deref for TxnChanges {
    type Target = [Change];

    fn deref(&self) -> &[Change] {
        match self {
            Self::One(change) => std::slice::from_ref(change),
            Self::Many(changes) => changes,
        }
    }
}

/// The most recent changes, in order, up to a limit in bytes.
#[derive(Debug, Default)]
pub(crate) struct ChangeBuffer {
    max_bytes: usize,
    /// At most `max_bytes`.
    limit_bytes: usize,
    /// Whether a watch has looked at the buffer. Until then, it never grows.
    is_watched: bool,
    entries: VecDeque<Entry>,
    bytes: usize,
    from: SequenceNumber,
    through: SequenceNumber,
    /// The part that is being filled, and the sequence number of its first operation. Readers do
    /// not see it yet.
    part: WriteBatch,
    part_from: SequenceNumber,
    /// The last sequence number of a batch that was added.
    last_of_batch: SequenceNumber,
    /// The unused rest of the last shared block.
    block: BytesMut,
}

impl ChangeBuffer {
    /// An empty one for at most `max_bytes` of changes.
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, limit_bytes: max_bytes.min(FIRST_LIMIT_BYTES), ..Self::default() }
    }

    /// A watch needs the changes from `next` on. If they are gone, the buffer keeps as many as it
    /// may from now on.
    pub fn watched_from(&mut self, next: SequenceNumber) {
        self.is_watched = true;
        if next < self.from {
            self.limit_bytes = self.max_bytes;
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
    /// then created its key, whereas the put of a batch resets the version.
    pub fn only_txns_from(&self) -> SequenceNumber {
        self.from.max(self.last_of_batch.next())
    }

    /// Forgets everything up to `last`, the last sequence number that was given out.
    pub fn reset(&mut self, last: SequenceNumber) {
        *self = Self { from: last.next(), through: last, ..Self::new(self.max_bytes) };
    }

    /// A batch was applied, whose operations have the sequence numbers from `first` on. Readers see
    /// it after [`ChangeBuffer::advance`].
    pub fn add_batch(&mut self, first: SequenceNumber, batch: &BatchRef<'_>) {
        // A part must be a valid batch, and a batch has only a few range deletes.
        if first.0 != self.part_from.0 + self.part.len() as u64 || batch.has_range_deletes() {
            self.end_part();
            self.part_from = first;
        }
        for op in batch.ops() {
            let added = match op {
                Op::Put { key, value } => self.part.put(key, value),
                Op::Delete { key } => self.part.delete(key),
                Op::DeleteRange { start, end } => self.part.delete_range(start, end),
                _ => unreachable!("a user's batch has only these"),
            };
            added.expect("a part is smaller than the limits of a batch");
            if self.part.len() == PART_OPS || self.part.as_bytes().len() >= PART_BYTES {
                self.end_part();
            }
        }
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
        self.add(Entry { first, last: self.part_from.prev(), bytes, source });
        if bytes > 2 * PART_BYTES {
            self.part = WriteBatch::new();
        } else {
            self.part.clear();
        }
    }

    /// A transaction was applied, or a lease has ended.
    pub fn add_txn(
        &mut self,
        seq: SequenceNumber,
        changes: Vec<(Vec<u8>, txn::Change)>,
        ranges: Vec<txn::DeletedRange>,
    ) {
        self.end_part();
        let mut changes = changes.into_iter().map(|(key, change)| match change {
            txn::Change::Put { value, before, lease } => {
                Change::put(self.keep(key), KeyVersion::next(before, seq, lease), self.keep(value))
            }
            txn::Change::Delete => Change { seq, key: self.keep(key), kind: ChangeKind::Delete },
        });
        let changes = if changes.len() == 1 && ranges.is_empty() {
            TxnChanges::One(changes.next().expect("there is one"))
        } else {
            let mut all = Vec::with_capacity(changes.len() + ranges.len());
            for (n, txn::DeletedRange { start, end, follows }) in ranges.into_iter().enumerate() {
                all.extend(changes.by_ref().take(follows + n - all.len()));
                let kind = ChangeKind::DeleteRange { end: end.into() };
                all.push(Change { seq, key: start.into(), kind });
            }
            all.extend(changes);
            TxnChanges::Many(all)
        };
        let bytes = changes.iter().map(Change::size).sum();
        self.add(Entry { first: seq, last: seq, bytes, source: Source::Txn(changes) });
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

    fn add(&mut self, entry: Entry) {
        debug_assert!(entry.first > self.through, "{} after {}", entry.first, self.through);
        self.through = entry.last;
        if self.is_watched && entry.bytes > self.limit_bytes / 2 {
            // It would displace the changes that waiting watches have not seen yet.
            self.limit_bytes = self.max_bytes;
        }
        self.bytes += ENTRY_BYTES + entry.bytes;
        self.entries.push_back(entry);
        while self.bytes > self.limit_bytes
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= ENTRY_BYTES + oldest.bytes;
            self.from = oldest.last.next();
        }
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
                        found
                            .changes
                            .extend((seq >= of.from).then(|| change(batch, seq, op, of)).flatten());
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

    fn entries_from(&self, from: SequenceNumber) -> impl Iterator<Item = &Entry> {
        // Most readers want the newest ones.
        let newer = self.entries.iter().rev().take(4).take_while(|entry| entry.last >= from);
        let first = match newer.count() {
            4 => self.entries.partition_point(|entry| entry.last < from),
            newer => self.entries.len() - newer,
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

/// The part of an operation that is in the range.
fn change(batch: &Bytes, seq: SequenceNumber, op: Op<'_>, of: &ChangesOf<'_>) -> Option<Change> {
    match op {
        Op::Put { key, value } if is_inside(key, of) => {
            let version = KeyVersion::first(seq);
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

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::limits::DEFAULT_CHANGE_BUFFER_BYTES;

    fn add(buffer: &mut ChangeBuffer, first: u64, batch: &WriteBatch) {
        let batch = BatchRef::parse(batch.as_bytes()).unwrap();
        buffer.add_batch(SequenceNumber(first), &batch);
        buffer.advance(SequenceNumber(first + batch.len() as u64 - 1));
    }

    fn of<'a>(from: u64, start: &'a [u8], end: &'a [u8], max_bytes: usize) -> ChangesOf<'a> {
        let end = Some(end).filter(|end| !end.is_empty());
        let from = SequenceNumber(from);
        let through = SequenceNumber::MAX;
        ChangesOf { start, end, from, through, max_bytes }
    }

    fn seqs(found: &Changes) -> (Vec<u64>, u64) {
        (found.changes.iter().map(|change| change.seq.0).collect(), found.through.0)
    }

    /// 5: put a, 6: delete b, 7: delete range a to c, 9: a transaction puts a and c; 8 and 10
    /// changed nothing.
    fn filled() -> ChangeBuffer {
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(4));
        let mut batch = WriteBatch::new();
        batch.put(b"a", b"1").unwrap();
        batch.delete(b"b").unwrap();
        batch.delete_range(b"a", b"c").unwrap();
        add(&mut buffer, 5, &batch);
        buffer.advance(SequenceNumber(8));
        let put = |value: &[u8]| txn::Change::Put {
            value: value.to_vec(),
            before: None,
            lease: Default::default(),
        };
        let changes = [(b"a".to_vec(), put(b"2")), (b"c".to_vec(), put(b"3"))];
        buffer.add_txn(SequenceNumber(9), changes.into(), Vec::new());
        buffer.advance(SequenceNumber(10));
        buffer
    }

    #[test]
    fn change_buffer_answers_by_range_and_never_splits_a_number() {
        let buffer = filled();
        let most = 1 << 20;
        let read = |of: ChangesOf<'_>| seqs(&buffer.read(&of, &mut 1_000));
        assert_eq!(read(of(5, b"", b"", most)), (vec![5, 6, 7, 9, 9], 10));
        assert_eq!(read(of(6, b"b", b"c", most)), (vec![6, 7], 10));
        assert_eq!(read(of(8, b"b", b"c", most)), (vec![], 10), "no change up to 10");
        assert_eq!(read(of(5, b"", b"", 1)), (vec![5], 5));
        assert_eq!(read(of(7, b"", b"", 1)), (vec![7], 7), "the next ones do not fit");
        assert_eq!(read(of(9, b"", b"", 1)), (vec![9, 9], 10), "a large one is whole");
        assert_eq!(read(of(11, b"", b"", 1)), (vec![], 10));
        let cut = buffer.read(&of(7, b"b", b"bb", most), &mut 9).changes;
        let kind = ChangeKind::DeleteRange { end: Bytes::from_static(b"bb") };
        assert_eq!(cut, [Change { seq: SequenceNumber(7), key: "b".into(), kind }]);
    }

    #[test]
    fn change_buffer_is_read_in_steps() {
        let buffer = filled();
        let mut steps = 2;
        let found = buffer.read(&of(5, b"c", b"", 1 << 20), &mut steps);
        assert_eq!((seqs(&found), steps), ((vec![], 7), 0));
        let found = buffer.read(&of(8, b"c", b"", 1 << 20), &mut 2);
        assert_eq!(seqs(&found), (vec![9], 10));
    }

    #[test]
    fn change_buffer_is_bounded_and_says_from_where_it_is_complete() {
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(0));
        let value = vec![0; 1 << 20];
        for n in 1..=40 {
            if n == 7 {
                assert_eq!(buffer.from().0, 4, "it is small at first");
                buffer.watched_from(SequenceNumber(3));
            }
            let mut batch = WriteBatch::new();
            batch.put(b"k", &value).unwrap();
            add(&mut buffer, n, &batch);
            assert!(buffer.bytes <= DEFAULT_CHANGE_BUFFER_BYTES);
        }
        let from = buffer.from().0;
        assert_eq!((from, buffer.through().0), (10, 40));
        let found = buffer.read(&of(from, b"", b"", usize::MAX), &mut 1_000);
        assert_eq!(seqs(&found), ((from..=40).collect(), 40));
        let mut keys = 0;
        buffer.each_from(SequenceNumber(39), |_, _, _| {
            keys += 1;
            ControlFlow::Continue(())
        });
        assert_eq!(keys, 2);
    }

    #[test]
    fn large_changes_grow_only_a_watched_buffer() {
        let mut batch = WriteBatch::new();
        batch.put(b"k", &vec![0; 3 << 20]).unwrap();
        for (is_watched, from) in [(false, 3), (true, 1)] {
            let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
            buffer.reset(SequenceNumber(0));
            if is_watched {
                buffer.watched_from(SequenceNumber(1));
            }
            (1..=3).for_each(|n| add(&mut buffer, n, &batch));
            assert_eq!(buffer.from().0, from);
        }
    }

    #[test]
    fn small_batches_share_a_part_until_a_number_is_skipped() {
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(0));
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"v").unwrap();
        for seq in [1, 2, 3, 5, 6] {
            buffer.add_batch(SequenceNumber(seq), &BatchRef::parse(batch.as_bytes()).unwrap());
        }
        buffer.add_txn(SequenceNumber(7), vec![(b"k".to_vec(), txn::Change::Delete)], Vec::new());
        buffer.advance(SequenceNumber(8));
        assert_eq!(buffer.entries.len(), 3);
        let found = buffer.read(&of(2, b"", b"", 1 << 20), &mut 100);
        assert_eq!(seqs(&found), (vec![2, 3, 5, 6, 7], 8));
    }

    /// An entry shares the allocation of its turn or of its frame with others.
    #[test]
    fn change_buffer_keeps_no_memory_of_the_log() {
        let mut batch = WriteBatch::new();
        batch.put(b"lock", b"mine").unwrap();
        let turn = Bytes::from([batch.as_bytes(), &[0; 1 << 20]].concat());
        let payload = turn.slice(..batch.as_bytes().len());
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(0));
        buffer.add_batch(SequenceNumber(1), &BatchRef::parse(&payload).unwrap());
        drop(payload);
        assert!(turn.is_unique(), "the buffer holds the whole turn");
    }

    #[test]
    fn change_buffer_reads_a_large_batch_from_the_middle() {
        let mut batch = WriteBatch::new();
        (0..1_000).for_each(|n| batch.put(format!("k{n:04}").as_bytes(), b"v").unwrap());
        let mut buffer = ChangeBuffer::new(DEFAULT_CHANGE_BUFFER_BYTES);
        buffer.reset(SequenceNumber(0));
        add(&mut buffer, 1, &batch);
        let mut steps = 10_000;
        let found = buffer.read(&of(990, b"", b"", 1 << 20), &mut steps);
        assert_eq!(seqs(&found), ((990..=1_000).collect(), 1_000));
        assert_eq!(&*found.changes[0].key, b"k0989");
        assert!(10_000 - steps <= 2 * PART_OPS, "{steps}");
    }

    #[test]
    fn long_value_keeps_no_larger_batch_alive() {
        let batch = Bytes::from(vec![7; 1 << 20]);
        let shares = |len| share(&batch, &batch[..len]).as_ptr() == batch.as_ptr();
        assert_eq!([100, 2 << 10, 900 << 10].map(shares), [true, false, true]);
    }
}
