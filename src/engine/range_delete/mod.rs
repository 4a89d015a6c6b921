//! Range deletes: what they hide, and when they may be forgotten.
//!
//! A range delete (start, end, t) hides each version (k, q) with start <= k < end and q < t from
//! every reader at S >= t. It is one operation with one sequence number, and no sstable stores it.
//! The active memtable holds it until its flush, and the manifest holds it afterwards. Readers
//! consult [`RangeDeletes`], an index of all live range deletes.
//!
//! ```text
//!   applied:    [a ─────────── 9 ─────────── p)
//!                     [d ─ 7 ─ k)                 [s ─ 4 ─ x)
//!   fragments:  [a: 9][d: 7 9 ][k: 9        ][p: ][s: 4   ][x
//!   covering(f, at 8) = 7, covering(f, at 9) = 9, covering(b, at 8) = nothing
//! ```
//!
//! The range deletes of a large transaction share their sequence number with each other and with
//! its other changes. They are disjoint, and are kept and forgotten together.
//!
//! `live` describes the life cycle of a range delete.
//!
//! Invariants:
//! - Fragments are sorted and disjoint, the sequence numbers of each ascend, and none is empty.
//! - No fragment holds a key under [`RESERVED_KEY_PREFIX`]: internal rows are never hidden,
//!   whatever a user deletes.
//! - Without range deletes nothing is looked up.
//!
//! This module does not limit their number, and apply never refuses one. The owner first checks
//! [`RangeDeletes::cost`] against [`MAX_RANGE_DELETES`](beachdb_base::limits::MAX_RANGE_DELETES).

mod live;
#[cfg(test)]
mod tests;

pub use crate::manifest::edit::RangeDelete;
pub(crate) use live::LiveRangeDeletes;

use beachdb_base::SequenceNumber;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX, range_delete_cost};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A set of range deletes, indexed by the keys that they cover. Cheap to share; changed with
/// [`Arc::make_mut`], which copies it only when a reader holds it.
#[derive(Clone, Debug, Default)]
pub struct RangeDeletes {
    /// By sequence number, and then in the order of their insertion.
    all: BTreeMap<(u64, usize), Arc<RangeDelete>>,
    fragments: Vec<Fragment>,
    cost: usize,
}

/// A key, shared by the fragments that it bounds.
type Key = Arc<[u8]>;

/// A key range in which the same range deletes cover every key.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Fragment {
    start: Key,
    /// `None` = past the last key.
    end: Option<Key>,
    /// Ascending, not empty.
    seqs: Vec<u64>,
}

impl Fragment {
    fn is_below_end(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// The newest of its range deletes at or before `at`, 0 = none.
    fn newest_at(&self, at: u64) -> u64 {
        match self.seqs.last() {
            Some(last) if *last <= at => *last,
            _ => {
                let through = self.seqs.partition_point(|seq| *seq <= at);
                through.checked_sub(1).map_or(0, |i| self.seqs[i])
            }
        }
    }
}

/// The parts of `start..end` on either side of the reserved keys. An empty `end` is past the last
/// key.
fn parts(delete: &RangeDelete) -> impl Iterator<Item = (Key, Option<Key>)> {
    let start = delete.start.as_slice();
    let end = delete.end();
    let before = end.map_or(RESERVED_KEY_PREFIX, |end| end.min(RESERVED_KEY_PREFIX));
    let behind = start.max(RESERVED_KEY_END);
    let before = (start < before).then(|| (Key::from(start), Some(Key::from(before))));
    let reaches = end.is_none_or(|end| behind < end);
    let behind = reaches.then(|| (Key::from(behind), end.map(Key::from)));
    before.into_iter().chain(behind)
}

impl RangeDeletes {
    #[must_use]
    pub fn new<'a>(deletes: impl IntoIterator<Item = &'a RangeDelete>) -> Self {
        let mut out = Self::default();
        for delete in deletes {
            out.insert(Arc::new(delete.clone()));
        }
        out
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// How much of [`MAX_RANGE_DELETES`](beachdb_base::limits::MAX_RANGE_DELETES) they use.
    #[must_use]
    pub const fn cost(&self) -> usize {
        self.cost
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// All of them, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<RangeDelete>> {
        self.all.values()
    }

    /// Those with a sequence number from `first` up to and including `last`, oldest first.
    pub fn between(
        &self,
        first: SequenceNumber,
        last: SequenceNumber,
    ) -> impl Iterator<Item = &Arc<RangeDelete>> {
        self.all.range((first.0, 0)..=(last.0, usize::MAX)).map(|(_, delete)| delete)
    }

    /// Adds one, after those with the same sequence number.
    pub fn insert(&mut self, delete: Arc<RangeDelete>) {
        let same = self.all.range((delete.seq, 0)..=(delete.seq, usize::MAX)).next_back();
        let place = same.map_or(0, |((_, place), _)| place + 1);
        for (start, end) in
            parts(&delete).filter(|_| place == 0 || !beachdb_base::planted!(SharedRangeDeleteLost))
        {
            self.cover(start, end, delete.seq);
        }
        self.cost += range_delete_cost(&delete.start, &delete.end);
        self.all.insert((delete.seq, place), delete);
    }

    /// Removes the range deletes for whose sequence number `gone` returns true.
    pub fn forget(&mut self, gone: impl Fn(u64) -> bool) {
        let before = self.all.len();
        self.all.retain(|(seq, _), _| !gone(*seq));
        if self.all.len() == before {
            return;
        }
        self.cost = self.all.values().map(|d| range_delete_cost(&d.start, &d.end)).sum();
        for fragment in &mut self.fragments {
            fragment.seqs.retain(|seq| !gone(*seq));
        }
        self.fragments.retain(|fragment| !fragment.seqs.is_empty());
        self.fragments.dedup_by(|next, kept| {
            let joins = kept.end.as_ref() == Some(&next.start) && kept.seqs == next.seqs;
            if joins {
                kept.end = next.end.take();
            }
            joins
        });
    }

    /// The newest range delete at or before `at` that covers `key`; 0 = none. A version with a
    /// smaller sequence number is hidden from a reader at `at`.
    #[must_use]
    #[inline]
    pub fn covering(&self, key: &[u8], at: SequenceNumber) -> SequenceNumber {
        if self.fragments.is_empty() {
            return SequenceNumber::ZERO;
        }
        let at = if beachdb_base::planted!(RangeDeleteIgnoresSnapshot) {
            SequenceNumber::MAX
        } else {
            at
        };
        let i = self.fragments_through(key);
        let fragment = i.checked_sub(1).map(|i| &self.fragments[i]);
        let fragment = fragment.filter(|fragment| fragment.is_below_end(key));
        SequenceNumber(fragment.map_or(0, |fragment| fragment.newest_at(at.0)))
    }

    /// The oldest range delete after `seq` that covers `key`.
    pub(crate) fn first_after(&self, key: &[u8], seq: u64) -> Option<u64> {
        let fragment = &self.fragments[self.fragments_through(key).checked_sub(1)?];
        if !fragment.is_below_end(key) {
            return None;
        }
        fragment.seqs.get(fragment.seqs.partition_point(|other| *other <= seq)).copied()
    }

    fn fragments_through(&self, key: &[u8]) -> usize {
        self.fragments.partition_point(|fragment| &*fragment.start <= key)
    }

    /// Makes a fragment begin at `key` if one spans it.
    fn split(&mut self, key: &Key) {
        let i = self.fragments.partition_point(|fragment| fragment.start < *key);
        let Some(left) = i.checked_sub(1).map(|i| &mut self.fragments[i]) else { return };
        if left.is_below_end(key) {
            let right = Fragment {
                start: Arc::clone(key),
                end: left.end.replace(Arc::clone(key)),
                seqs: left.seqs.clone(),
            };
            self.fragments.insert(i, right);
        }
    }

    fn cover(&mut self, start: Key, end: Option<Key>, seq: u64) {
        let end = if beachdb_base::planted!(RangeDeleteTakesItsEnd) {
            end.map(|end| Key::from([&end, &b"\0"[..]].concat()))
        } else {
            end
        };
        self.split(&start);
        if let Some(end) = &end {
            self.split(end);
        }
        let from = self.fragments.partition_point(|fragment| fragment.start < start);
        let through = end.as_ref().map_or(self.fragments.len(), |end| {
            self.fragments.partition_point(|fragment| fragment.start < *end)
        });
        let mut covered = Vec::with_capacity(2 * (through - from) + 1);
        // The start of the part that is not covered yet.
        let mut at = Some(start);
        for mut fragment in self.fragments.drain(from..through) {
            if let Some(at) = at.filter(|at| *at < fragment.start) {
                let end = Some(Arc::clone(&fragment.start));
                covered.push(Fragment { start: at, end, seqs: vec![seq] });
            }
            at = fragment.end.clone();
            let place = fragment.seqs.partition_point(|other| *other < seq);
            fragment.seqs.insert(place, seq);
            covered.push(fragment);
        }
        if let Some(at) = at.filter(|at| end.as_ref().is_none_or(|end| at < end)) {
            covered.push(Fragment { start: at, end, seqs: vec![seq] });
        }
        self.fragments.splice(from..from, covered);
    }
}

/// Checks which versions the range deletes hide from one reader. Keys may come in any order, but
/// neighbouring keys are cheapest.
#[derive(Clone, Debug)]
pub struct Cover {
    deletes: Arc<RangeDeletes>,
    at: SequenceNumber,
    /// How many fragments begin at or before the key that was asked for last.
    place: usize,
}

impl Cover {
    #[must_use]
    pub const fn new(deletes: Arc<RangeDeletes>, at: SequenceNumber) -> Self {
        Self { deletes, at, place: 0 }
    }

    /// Whether a version of `key` with this sequence number is hidden.
    #[inline]
    pub fn hides(&mut self, key: &[u8], seq: SequenceNumber) -> bool {
        seq < self.covering(key)
    }

    /// The newest range delete that covers `key`, 0 = none.
    #[inline]
    pub fn covering(&mut self, key: &[u8]) -> SequenceNumber {
        if self.deletes.fragments.is_empty() {
            return SequenceNumber::ZERO;
        }
        self.newest_covering(key)
    }

    fn newest_covering(&mut self, key: &[u8]) -> SequenceNumber {
        let at = if beachdb_base::planted!(RangeDeleteIgnoresSnapshot) {
            SequenceNumber::MAX
        } else {
            self.at
        };
        SequenceNumber(self.fragment(key).map_or(0, |fragment| fragment.newest_at(at.0)))
    }

    /// The bounds of the fragment that contains `key`, or `None` if no range delete covers it.
    pub fn bounds(&mut self, key: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
        self.fragment(key).map(|fragment| (&*fragment.start, fragment.end.as_deref()))
    }

    /// The first key from `key` on that any range delete covers.
    pub(crate) fn next_covered<'a>(&'a mut self, key: &'a [u8]) -> Option<&'a [u8]> {
        if self.fragment(key).is_some() {
            return Some(key);
        }
        self.deletes.fragments.get(self.place).map(|next| &*next.start)
    }

    fn fragment(&mut self, key: &[u8]) -> Option<&Fragment> {
        let fragments = &self.deletes.fragments;
        let place = self.place;
        let here = (place == 0 || &*fragments[place - 1].start <= key)
            && fragments.get(place).is_none_or(|next| key < &*next.start);
        if !here {
            self.place = self.deletes.fragments_through(key);
        }
        let fragment = &fragments[self.place.checked_sub(1)?];
        fragment.is_below_end(key).then_some(fragment)
    }
}
