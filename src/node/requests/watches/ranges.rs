//! [`Ranges`]: finds the ranges that contain a key among thousands, so that a write costs little
//! while many clients wait.
//!
//! ```text
//!  sorted by start, in blocks:   [a–c, a–z, b–d] up to z │ [f–g, h–k] up to k │ [m–∞] up to ∞
//!  who contains `i`?              z > i: look            │ k > i: look        │ m > i: the end
//! ```
//!
//! A single key is a range of its own, and has a map of its own, because most clients wait for
//! single keys.
//!
//! Invariants:
//! - The ranges are sorted by start and owner, also from block to block. No block is empty or has
//!   more than [`BLOCK`] ranges.
//! - The end of a block is the largest end of its ranges.

use crate::Origin;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Most ranges of a block. With 10,000 ranges, there are about as many blocks as ranges in each.
const BLOCK: usize = 128;

/// Keys from `start` up to and without `end`; `None`: to the last key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyRange {
    pub start: Box<[u8]>,
    pub end: Option<Box<[u8]>>,
}

impl KeyRange {
    /// The only key in it, if there can be no other.
    pub fn single_key(&self) -> Option<&[u8]> {
        let key = self.end.as_ref()?.strip_suffix(b"\0")?;
        (*key == *self.start).then_some(key)
    }
}

/// Whether a range that ends at `end` has keys from `start` on.
fn reaches(end: Option<&[u8]>, start: &[u8]) -> bool {
    end.is_none_or(|end| end > start)
}

#[derive(Debug)]
struct Block {
    ranges: Vec<(KeyRange, Origin)>,
    end: Option<Box<[u8]>>,
}

impl Block {
    fn of(ranges: Vec<(KeyRange, Origin)>) -> Self {
        let mut block = Self { ranges, end: None };
        block.find_end();
        block
    }

    fn find_end(&mut self) {
        let ends = self.ranges.iter().map(|(range, _)| range.end.as_deref());
        // `None` is the largest end, but the smallest `Option`.
        let last = ends.max_by(|a, b| (a.is_none(), a).cmp(&(b.is_none(), b)));
        self.end = last.flatten().map(Box::from);
    }

    fn first(&self) -> (&[u8], Origin) {
        let (range, owner) = &self.ranges[0];
        (&range.start, *owner)
    }
}

/// An index of the watched keys and ranges, each with the watch that owns it.
#[derive(Debug, Default)]
pub(crate) struct Ranges {
    keys: BTreeMap<Box<[u8]>, BTreeSet<Origin>>,
    blocks: Vec<Block>,
}

impl Ranges {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.blocks.is_empty()
    }

    pub fn add(&mut self, range: &KeyRange, owner: Origin) {
        if let Some(key) = range.single_key() {
            match self.keys.get_mut(key) {
                Some(owners) => drop(owners.insert(owner)),
                None => drop(self.keys.insert(key.into(), BTreeSet::from([owner]))),
            }
            return;
        }
        let place = (&range.start[..], owner);
        let Some(at) = self.block_of(place) else {
            return self.blocks.push(Block::of(vec![(range.clone(), owner)]));
        };
        let block = &mut self.blocks[at];
        let within = block.ranges.partition_point(|(r, o)| (&r.start[..], *o) < place);
        block.ranges.insert(within, (range.clone(), owner));
        if block.ranges.len() > BLOCK {
            let rest = block.ranges.split_off(BLOCK / 2);
            block.find_end();
            self.blocks.insert(at + 1, Block::of(rest));
        } else if block.end.as_ref().is_some_and(|end| reaches(range.end.as_deref(), end)) {
            block.end.clone_from(&range.end);
        }
    }

    /// Removes a range that was added for this owner.
    pub fn remove(&mut self, range: &KeyRange, owner: Origin) {
        if let Some(key) = range.single_key() {
            let owners = self.keys.get_mut(key).expect("it was added");
            owners.remove(&owner);
            if owners.is_empty() {
                self.keys.remove(key);
            }
            return;
        }
        let place = (&range.start[..], owner);
        let at = self.block_of(place).expect("it was added");
        let block = &mut self.blocks[at];
        let within = block.ranges.binary_search_by(|(r, o)| (&r.start[..], *o).cmp(&place));
        block.ranges.remove(within.expect("it was added"));
        if block.ranges.is_empty() {
            self.blocks.remove(at);
        } else if block.end == range.end {
            block.find_end();
        }
    }

    /// The block to which a range belongs; `None` if there is none.
    fn block_of(&self, place: (&[u8], Origin)) -> Option<usize> {
        let after = self.blocks.partition_point(|block| block.first() <= place);
        (!self.blocks.is_empty()).then(|| after.saturating_sub(1))
    }

    /// Calls `found` for each owner of a range that contains this key.
    pub fn with_key(&self, key: &[u8], mut found: impl FnMut(Origin)) {
        if let Some(owners) = self.keys.get(key) {
            owners.iter().copied().for_each(&mut found);
        }
        self.overlapping(key, |start| start <= key, found);
    }

    /// Calls `found` for each owner of a range that shares keys with the one from `start` up to
    /// `end`; empty = to the last key.
    pub fn with_range(&self, start: &[u8], end: &[u8], mut found: impl FnMut(Origin)) {
        let is_before_end = |key: &[u8]| end.is_empty() || key < end;
        if is_before_end(start) {
            let from_start = (Bound::Included(start), Bound::Unbounded);
            let keys = self.keys.range::<[u8], _>(from_start);
            let keys = keys.take_while(|(key, _)| is_before_end(key));
            keys.flat_map(|(_, owners)| owners).copied().for_each(&mut found);
            self.overlapping(start, is_before_end, found);
        }
    }

    fn overlapping(
        &self,
        key: &[u8],
        begins_in_time: impl Fn(&[u8]) -> bool,
        mut found: impl FnMut(Origin),
    ) {
        let blocks = self.blocks.iter().take_while(|block| begins_in_time(block.first().0));
        for block in blocks.filter(|block| reaches(block.end.as_deref(), key)) {
            let ranges = block.ranges.iter().take_while(|(range, _)| begins_in_time(&range.start));
            ranges
                .filter(|(range, _)| reaches(range.end.as_deref(), key))
                .for_each(|(_, owner)| found(*owner));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn owner(request_id: u64) -> Origin {
        Origin { conn: 1, request_id }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(b'a'..=b'd', 1..4)
    }

    /// Single keys, ranges, and ranges without an end.
    fn range() -> impl Strategy<Value = KeyRange> {
        (key(), key(), 0..4_u8).prop_map(|(a, b, kind)| {
            let start = a.clone().min(b.clone());
            let end = a.max(b);
            let end = match kind {
                0 => None,
                1 => Some([&start[..], b"\0"].concat()),
                _ => Some([&end[..], b"a"].concat()),
            };
            KeyRange { start: start.into(), end: end.map(Into::into) }
        })
    }

    fn contains(range: &KeyRange, key: &[u8]) -> bool {
        *key >= *range.start && reaches(range.end.as_deref(), key)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn ranges_are_found_as_by_looking_at_each(
            ranges in proptest::collection::vec((range(), any::<bool>()), 1..600),
            keys in proptest::collection::vec((key(), key()), 40),
        ) {
            let mut index = Ranges::default();
            let all = || (0..).map(owner).zip(&ranges);
            all().for_each(|(owner, (range, _))| index.add(range, owner));
            all().filter(|(_, (_, goes))| *goes).for_each(|(owner, (range, _))| index.remove(range, owner));
            prop_assert!(index.blocks.iter().all(|b| (1..=BLOCK).contains(&b.ranges.len())));
            let model = |is_wanted: &dyn Fn(&KeyRange) -> bool| -> Vec<Origin> {
                all().filter(|(_, (range, goes))| !goes && is_wanted(range)).map(|(o, _)| o).collect()
            };
            for (a, b) in keys {
                let mut with_key = vec![];
                let mut with_range = vec![];
                let mut to_the_end = vec![];
                index.with_key(&a, |owner| with_key.push(owner));
                index.with_range(&a, &b, |owner| with_range.push(owner));
                index.with_range(&a, b"", |owner| to_the_end.push(owner));
                for found in [&mut with_key, &mut with_range, &mut to_the_end] {
                    found.sort();
                }
                prop_assert_eq!(with_key, model(&|range| contains(range, &a)));
                let reaches_a = |range: &KeyRange| reaches(range.end.as_deref(), &a);
                prop_assert_eq!(with_range, model(&|r| a < b && *r.start < *b && reaches_a(r)));
                prop_assert_eq!(to_the_end, model(&reaches_a));
            }
            all().filter(|(_, (_, goes))| !goes).for_each(|(owner, (range, _))| index.remove(range, owner));
            prop_assert!(index.blocks.is_empty() && index.keys.is_empty());
        }
    }
}
