//! The memtable: every version of every key since the last freeze, sorted, in memory.
//!
//! The entries are stored in an arena, and indexed by a B+ tree of 32-bit locations (see
//! `tree.rs`). A memtable has one writer. Readers borrow the active memtable from the engine, and
//! share a frozen one across threads as `Arc<Memtable>`.
//!
//! Invariants:
//! - Entries are in internal-key order: user key ascending, newest version first. Nothing is
//!   removed. Only a row under the reserved prefix can be replaced.
//! - A tombstone is an entry like any other: a lookup that finds one stops there.
//! - [`Memtable::memory_bytes`] counts all reserved memory: arena chunks, tree nodes, and the
//!   vectors that hold them.
//!
//! Range deletes are kept in a separate list until the flush. They count towards the memtable's
//! size, but its lookups ignore them. `RangeDeletes` decides
//! what they hide.
//!
//! It does not decide when it is full, which versions are visible, or where sstables go: the engine
//! does.
//!
//! # Why this structure
//!
//! Scans and read snapshots need order at all times, so a log with a hash index is not enough. A
//! skiplist follows a pointer for each comparison, and memory latency bounds the speed. The tree
//! instead loads all cache lines of a node at once, before the binary search needs them (`touch` in
//! `tree.rs`). Its inline prefixes skip what the keys of a node have in common, because keys such
//! as `user:000…` would otherwise all compare as equal.
//!
//! `cargo run --release -p beach-loadgen --example memtable_bench` measures inserts, gets, scans,
//! and memory.
mod arena;
pub(crate) mod list;
mod tree;

use crate::manifest::edit::RangeDelete;
use crate::range_delete::RangeDeletes;
use arena::Arena;
pub use arena::EntryRef;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::{ValueKind, pack_trailer, seek_trailer, unpack_trailer};
use std::ops::Deref;
use std::sync::Arc;
use tree::{Cursor, Tree};

/// A sorted set of key versions in memory.
#[derive(Default)]
pub struct Memtable {
    arena: Arena,
    tree: Tree,
    payload_bytes: usize,
    deletes: usize,
    last_delete: SequenceNumber,
    smallest_seq: SequenceNumber,
    range_deletes: Vec<Arc<RangeDelete>>,
    range_delete_bytes: usize,
    /// How many more keys exist because of its entries. Its writer keeps this estimate.
    pub(crate) added_keys: i64,
}

impl Memtable {
    /// An empty memtable, which has allocated nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one version. Each (key, seq) is added at most once; a tombstone has an empty value, and
    /// that of a [`Versioned`](ValueKind::Versioned) one begins with its header.
    pub fn insert(&mut self, key: &[u8], seq: SequenceNumber, kind: ValueKind, value: &[u8]) {
        self.insert_parts(key, seq, kind, b"", value);
    }

    /// The same, with the header apart from the value.
    #[inline]
    pub(crate) fn insert_parts(
        &mut self,
        key: &[u8],
        seq: SequenceNumber,
        kind: ValueKind,
        header: &[u8],
        value: &[u8],
    ) {
        if self.is_empty() || seq < self.smallest_seq {
            self.smallest_seq = seq;
        }
        let trailer = pack_trailer(seq, kind);
        let loc = self.arena.push(key, trailer, header, value);
        self.tree.insert(&self.arena, key, trailer, loc);
        self.payload_bytes += key.len() + header.len() + value.len();
        if kind == ValueKind::Delete {
            self.deletes += 1;
            // Rows have no history, so the floor need not pass their tombstones.
            if !key.starts_with(RESERVED_KEY_PREFIX) {
                self.last_delete = seq;
            }
        }
    }

    /// Like [`Memtable::insert`], but it replaces a version of `key` with the same sequence number.
    /// Only [`Memtable::since`] still returns the replaced version.
    pub(crate) fn replace(
        &mut self,
        key: &[u8],
        seq: SequenceNumber,
        kind: ValueKind,
        value: &[u8],
    ) {
        let cursor = self.tree.seek(&self.arena, key, seek_trailer(seq));
        let same = self.entry(cursor).filter(|old| old.key == key && old.trailer >> 8 == seq.0);
        let Some(old) = same else { return self.insert(key, seq, kind, value) };
        let was_delete = old.trailer as u8 == ValueKind::Delete as u8;
        self.payload_bytes = self.payload_bytes - old.value.len() + value.len();
        self.deletes =
            self.deletes - usize::from(was_delete) + usize::from(kind == ValueKind::Delete);
        let loc = self.arena.push(key, pack_trailer(seq, kind), b"", value);
        self.tree.replace(cursor, loc);
    }

    /// The bytes of each key with its newest value. They are 0 if the key is deleted: here, in one
    /// of the `later` memtables, or by one of `deletes` up to `at`.
    pub(crate) fn live_sizes(
        &self,
        later: &[&Self],
        deletes: &RangeDeletes,
        at: SequenceNumber,
    ) -> impl Iterator<Item = usize> {
        let is_delete = |entry: EntryRef<'_>| entry.trailer as u8 == ValueKind::Delete as u8;
        let mut iter = MemIter::new(self);
        iter.seek_to_first();
        std::iter::from_fn(move || {
            let entry = iter.entry()?;
            let is_deleted = is_delete(entry)
                || deletes.covering(entry.key, at).0 > entry.trailer >> 8
                || later.iter().any(|it| it.newest(entry.key, at).is_some_and(is_delete));
            let bytes = if is_deleted { 0 } else { entry.key.len() + entry.value.len() };
            iter.next_key();
            Some(bytes)
        })
    }

    /// Adds all changes of the memtable that has followed this one.
    pub(crate) fn absorb(&mut self, next: &Self) {
        for entry in next.since(SequenceNumber::ZERO) {
            let (seq, kind) = unpack_trailer(entry.trailer).expect("a memtable has valid trailers");
            if !entry.key.starts_with(RESERVED_KEY_PREFIX) {
                self.insert(entry.key, seq, kind, entry.value);
            } else if next.newest(entry.key, seq) == Some(entry) {
                // `since` also returns the replaced versions of a row, and may return them last.
                self.replace(entry.key, seq, kind, entry.value);
            }
        }
        next.range_deletes.iter().for_each(|delete| self.delete_range(Arc::clone(delete)));
        self.added_keys += next.added_keys;
    }

    /// Keeps a range delete for the flush.
    pub fn delete_range(&mut self, delete: Arc<RangeDelete>) {
        self.range_delete_bytes +=
            size_of::<RangeDelete>() + delete.start.capacity() + delete.end.capacity();
        self.range_deletes.push(delete);
    }

    /// The range deletes that were applied while it was the active one, oldest first.
    #[must_use]
    pub fn range_deletes(&self) -> &[Arc<RangeDelete>] {
        &self.range_deletes
    }

    /// The newest version of `key` at or before `seq`, which may be a tombstone.
    #[must_use]
    pub fn newest(&self, key: &[u8], seq: SequenceNumber) -> Option<EntryRef<'_>> {
        // A reader of the past, such as a watch that lags, need not search the newer memtables.
        if seq < self.smallest_seq {
            return None;
        }
        let cursor = self.tree.seek(&self.arena, key, seek_trailer(seq));
        self.entry(cursor).filter(|e| e.key == key)
    }

    /// The versions with `seq` and later sequence numbers, in the order in which they were
    /// inserted. Sequence numbers must have ascended.
    pub fn since(&self, seq: SequenceNumber) -> impl Iterator<Item = EntryRef<'_>> {
        self.arena.since(seq.0)
    }

    /// Whether the largest batch might not fit, so that the memtable must be frozen first.
    #[must_use]
    pub fn is_at_capacity(&self) -> bool {
        self.arena.is_at_capacity()
    }

    /// Versions in it, tombstones included.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.tree.entries()
    }

    /// Whether it has no entries; it may have range deletes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Tombstones in it.
    #[must_use]
    pub const fn deletes(&self) -> usize {
        self.deletes
    }

    /// The sequence number of its last tombstone of a user's key; 0 without one.
    pub(crate) const fn last_delete(&self) -> SequenceNumber {
        self.last_delete
    }

    /// Key and value bytes in it.
    #[must_use]
    pub const fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// All memory it has reserved.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.arena.memory_bytes()
            + self.tree.memory_bytes()
            + self.range_delete_bytes
            + self.range_deletes.capacity() * size_of::<Arc<RangeDelete>>()
    }

    fn entry(&self, cursor: Cursor) -> Option<EntryRef<'_>> {
        self.tree.loc(cursor).map(|loc| self.arena.entry(loc))
    }
}

impl std::fmt::Debug for Memtable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Memtable")
            .field("entries", &self.len())
            .field("memory_bytes", &self.memory_bytes())
            .finish()
    }
}

/// Walks a memtable in internal-key order, both ways; over `&Memtable` or `Arc<Memtable>`. Starts
/// at no position: seek first.
#[derive(Debug)]
pub struct MemIter<M> {
    memtable: M,
    cursor: Cursor,
}

impl<M: Deref<Target = Memtable>> MemIter<M> {
    /// An iterator over `memtable`, at the end.
    pub const fn new(memtable: M) -> Self {
        Self { memtable, cursor: Cursor::END }
    }

    /// Moves to the first entry.
    pub fn seek_to_first(&mut self) {
        self.cursor = self.memtable.tree.first();
    }

    /// Moves to the first entry at or after (`key`, `trailer`).
    pub fn seek(&mut self, key: &[u8], trailer: u64) {
        self.cursor = self.memtable.tree.seek(&self.memtable.arena, key, trailer);
    }

    /// Moves to the last entry.
    pub fn seek_to_last(&mut self) {
        self.cursor = self.memtable.tree.last();
    }

    /// Moves to the last entry at or before (`key`, `trailer`).
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) {
        self.cursor = self.memtable.tree.seek_for_prev(&self.memtable.arena, key, trailer);
    }

    /// Moves to the previous entry; from the first one to no position. No-op when there is none.
    pub fn prev(&mut self) {
        if self.cursor != Cursor::END {
            self.cursor = self.memtable.tree.prev(self.cursor);
        }
    }

    /// Moves to the next entry. Does nothing at the end.
    pub fn next(&mut self) {
        if self.cursor != Cursor::END {
            self.cursor = self.memtable.tree.next(self.cursor);
        }
    }

    /// Moves past the older versions of the present key. Does nothing at the end.
    pub(crate) fn next_key(&mut self) {
        if self.cursor != Cursor::END {
            self.cursor = self.memtable.tree.next_key(&self.memtable.arena, self.cursor);
        }
    }

    /// The current entry, or `None` at the end.
    #[must_use]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.memtable.entry(self.cursor)
    }

    /// Prefetches the current entry into the CPU cache.
    pub fn prefetch(&self) {
        if let Some(loc) = self.memtable.tree.loc(self.cursor) {
            self.memtable.arena.prefetch(loc);
        }
    }
}

impl<'a> MemIter<&'a Memtable> {
    /// The current entry, which stays valid for as long as the memtable is borrowed.
    #[must_use]
    pub(crate) fn entry_ref(&self) -> Option<EntryRef<'a>> {
        let memtable: &'a Memtable = self.memtable;
        memtable.entry(self.cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cmp::Reverse;
    use std::collections::BTreeMap;

    type Model = BTreeMap<(Vec<u8>, Reverse<u64>), (ValueKind, Vec<u8>)>;

    fn check_against(memtable: &Memtable, model: &Model, probes: &[(Vec<u8>, u64)]) {
        let mut iter = MemIter::new(memtable);
        iter.seek_to_first();
        for ((key, Reverse(seq)), (kind, value)) in model {
            let entry = iter.entry().expect("as many entries as the model");
            assert_eq!((entry.key, entry.value), (&key[..], &value[..]));
            assert_eq!(entry.trailer, pack_trailer(SequenceNumber(*seq), *kind));
            iter.next();
        }
        assert_eq!(iter.entry(), None);
        assert_eq!(memtable.len(), model.len());
        iter.seek_to_last();
        for ((key, Reverse(seq)), _) in model.iter().rev() {
            let entry = iter.entry().expect("as many entries as the model");
            assert_eq!((entry.key, entry.trailer >> 8), (&key[..], *seq));
            iter.prev();
        }
        assert_eq!(iter.entry(), None);
        for (key, seq) in probes {
            let from = (key.clone(), Reverse(*seq));
            let expected = model.range(from..).next();
            iter.seek(key, seek_trailer(SequenceNumber(*seq)));
            assert_eq!(
                iter.entry().map(|e| e.key),
                expected.map(|((k, _), _)| &k[..]),
                "{key:?}@{seq}"
            );
            iter.seek_for_prev(key, pack_trailer(SequenceNumber(*seq), ValueKind::Put));
            let before = model.range(..=(key.clone(), Reverse(*seq))).next_back();
            assert_eq!(
                iter.entry().map(|e| (e.key, e.trailer >> 8)),
                before.map(|((k, Reverse(s)), _)| (&k[..], *s)),
                "{key:?}@{seq}"
            );
            let visible = expected.filter(|((k, _), _)| k == key);
            let want = visible.map(|((_, Reverse(seq)), (kind, value))| EntryRef {
                key,
                trailer: pack_trailer(SequenceNumber(*seq), *kind),
                value,
            });
            assert_eq!(memtable.newest(key, SequenceNumber(*seq)), want, "{key:?}@{seq}");
        }
    }

    fn fill(keys: impl Iterator<Item = Vec<u8>>) -> (Memtable, Model) {
        let mut memtable = Memtable::new();
        let mut model = Model::new();
        for (i, key) in keys.enumerate() {
            let seq = i as u64 + 1;
            let kind = if i % 7 == 3 { ValueKind::Delete } else { ValueKind::Put };
            let value = if kind == ValueKind::Put { vec![i as u8; i % 40] } else { Vec::new() };
            memtable.insert(&key, SequenceNumber(seq), kind, &value);
            model.insert((key, Reverse(seq)), (kind, value));
        }
        (memtable, model)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

        /// Few distinct bytes and lengths around the prefix size make ties, prefixes of each other,
        /// and zero padding frequent.
        #[test]
        fn behaves_like_an_ordered_map_of_versions(
            stem in prop::collection::vec(0u8..2, 0..20),
            tails in prop::collection::vec(prop::collection::vec(0u8..3, 0..12), 1..2_000),
            probes in prop::collection::vec((prop::collection::vec(0u8..3, 1..24), 0u64..2_200), 0..50),
        ) {
            let key = |tail: &Vec<u8>| {
                let mut key = stem.clone();
                key.extend_from_slice(tail);
                if key.is_empty() { key.push(0) }
                key
            };
            let (memtable, model) = fill(tails.iter().map(key));
            let mut probes = probes;
            probes.extend(tails.iter().take(100).map(|t| (key(t), 1_000)));
            check_against(&memtable, &model, &probes);
        }
    }

    #[test]
    #[ignore = "long"]
    fn large_tables_in_every_insertion_order() {
        let n = 30_000u64;
        type Order = fn(u64) -> u64;
        let orders: [(&str, Order); 4] = [
            ("ascending", |i| i),
            ("descending", |i| 30_000 - i),
            ("scattered", |i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20),
            ("hot keys", |i| i % 3),
        ];
        for (name, order) in orders {
            for stem in ["", "a-common-prefix-of-all-keys:"] {
                let (memtable, model) =
                    fill((0..n).map(|i| format!("{stem}{:016x}", order(i)).into_bytes()));
                let probes: Vec<_> = (0..n)
                    .step_by(501)
                    .map(|i| (format!("{stem}{:016x}", order(i)).into_bytes(), i))
                    .chain([(b"0".to_vec(), n), (b"b".to_vec(), n), (b"\xff".to_vec(), n)])
                    .collect();
                check_against(&memtable, &model, &probes);
                assert!(memtable.memory_bytes() > memtable.payload_bytes(), "{name}");
            }
        }
    }

    #[test]
    fn keys_of_other_families_arrive_at_any_time() {
        let key = |i: u64| {
            let scattered = i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 44;
            match i {
                0 | 9_000 => format!("a{i}"),
                15_000 => "user:".to_string(),
                20_000.. if i.is_multiple_of(3) => format!("zone:0000:{scattered:08}"),
                _ => format!("user:0000:{scattered:08}"),
            }
        };
        let (memtable, model) = fill((0..30_000).map(|i| key(i).into_bytes()));
        let others = ["", "b", "user", "user:0000", "user:0000:", "user:1", "zone:0", "zz"];
        let probes = (0..30_000).step_by(97).map(key).chain(others.map(String::from));
        let probes: Vec<_> = probes.map(|key| (key.into_bytes(), 30_000)).collect();
        check_against(&memtable, &model, &probes);
    }

    #[test]
    fn keys_that_shrink_the_common_prefix_step_by_step() {
        let keys = (0..200usize).rev().flat_map(|shared| {
            (0..40u8).map(move |i| {
                let mut key = vec![b'p'; shared + 1];
                key.push(i);
                key
            })
        });
        let (memtable, model) = fill(keys);
        check_against(
            &memtable,
            &model,
            &[(vec![b'p'; 100], 9_999), (b"q".to_vec(), 1), (b"a".to_vec(), 1)],
        );
    }

    #[test]
    fn absorb_keeps_the_last_version_of_a_replaced_row() {
        let (row, seq) = ([RESERVED_KEY_PREFIX, b"row"].concat(), SequenceNumber(1));
        let (mut memtable, mut next) = (Memtable::new(), Memtable::new());
        memtable.replace(&row, seq, ValueKind::Put, b"first");
        next.replace(&row, seq, ValueKind::Put, &[0; 100_000]);
        next.replace(&row, seq, ValueKind::Put, b"last");
        memtable.absorb(&next);
        assert_eq!(memtable.newest(&row, seq).map(|entry| entry.value.len()), Some(4));
        assert_eq!(memtable.len(), 1);
    }
}
