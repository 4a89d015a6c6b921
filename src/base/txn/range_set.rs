//! [`RangeSet`]: a union of key ranges, such as those that the deletes of a transaction have named.
//!
//! ```text
//!  earlier deletes      [c ── f)      k
//!  this delete       [a ───────────────────── z)
//!  its parts         [a c)    [f ─── k) [k\0 z)
//! ```
//!
//! The parts of all deletes are disjoint. So each key is counted once, and watches see it once,
//! although a range delete does not list its keys.

use crate::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX, prefix_end};
use crate::limits::MAX_KEY_BYTES;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Ranges that neither overlap nor touch, as start and end. An empty end is after the last key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RangeSet(pub(super) BTreeMap<Vec<u8>, Vec<u8>>);

impl RangeSet {
    /// Whether it has no range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The end of the range that contains `key`, if there is one.
    #[must_use]
    pub fn end_around(&self, key: &[u8]) -> Option<&[u8]> {
        let (_, end) =
            self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (end.is_empty() || key < &end[..]).then_some(end)
    }

    /// Adds a range, and returns its parts that were not covered, in order.
    pub(super) fn add(&mut self, start: &[u8], end: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let is_inside = |key: &[u8]| end.is_empty() || key < end;
        let before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(start)));
        let after = self.0.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
        let mut parts = Vec::new();
        // The first key that may still be uncovered.
        let mut next = Some(start);
        for (from, to) in before.rev().take(1).chain(after).take_while(|(from, _)| is_inside(from))
        {
            let Some(at) = next else { break };
            if at < from.as_slice() {
                parts.push((at.to_vec(), from.clone()));
            }
            next = (!to.is_empty()).then(|| at.max(to));
        }
        parts.extend(next.filter(|at| is_inside(at)).map(|at| (at.to_vec(), end.to_vec())));
        if is_inside(start) {
            self.join(start.to_vec(), end.to_vec());
        }
        parts
    }

    /// Replaces the ranges that a new one touches with their union, so that no later delete visits
    /// each of them again.
    pub fn join(&mut self, mut start: Vec<u8>, mut end: Vec<u8>) {
        loop {
            let up_to = if end.is_empty() { Bound::Unbounded } else { Bound::Included(&end[..]) };
            let from = match self.0.range::<[u8], _>((Bound::Unbounded, up_to)).next_back() {
                Some((from, to)) if to.is_empty() || *to >= start => from.clone(),
                _ => break,
            };
            let to = self.0.remove(&from).expect("it was just found");
            start = start.min(from);
            end = if to.is_empty() || end.is_empty() { Vec::new() } else { end.max(to) };
        }
        self.0.insert(start, end);
    }

    /// Adds a key, and returns whether it was not covered.
    pub(super) fn add_key(&mut self, key: &[u8]) -> bool {
        self.add(key, &next_key(key)).first().is_some_and(|(start, _)| start == key)
    }
}

/// The first key after `key` that a client can write; empty if there is none. So it is a valid
/// bound of a range delete.
fn next_key(key: &[u8]) -> Vec<u8> {
    match [key, b"\0"].concat() {
        next if next.len() > MAX_KEY_BYTES => prefix_end(key).unwrap_or_default(),
        next if next == RESERVED_KEY_PREFIX => RESERVED_KEY_END.to_vec(),
        next => next,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(covered: &mut RangeSet, start: &str, end: &str) -> String {
        let parts = covered.add(start.as_bytes(), end.as_bytes());
        parts.iter().map(|(a, b)| format!("[{}..{})", a.escape_ascii(), b.escape_ascii())).collect()
    }

    #[test]
    fn covered_parts_are_disjoint() {
        let mut covered = RangeSet::default();
        assert_eq!(add(&mut covered, "c", "f"), "[c..f)");
        assert_eq!([b"k", b"k", b"c"].map(|key| covered.add_key(key)), [true, false, false]);
        assert_eq!(add(&mut covered, "d", "e"), "");
        assert_eq!(add(&mut covered, "a", "z"), "[a..c)[f..k)[k\\x00..z)");
        assert_eq!(add(&mut covered, "", ""), "[..a)[z..)");
        assert_eq!(add(&mut covered, "zz", ""), "");
    }

    #[test]
    fn covered_bounds_are_valid_keys() {
        assert_eq!(next_key(&[7; MAX_KEY_BYTES]), [&[7; MAX_KEY_BYTES - 1][..], &[8]].concat());
        assert_eq!(next_key(&[0xff; MAX_KEY_BYTES]), b"");
        assert_eq!(next_key(b"\0beach"), RESERVED_KEY_END);
    }

    #[test]
    fn joined_ranges_exclude_their_ends() {
        let mut set = RangeSet::default();
        for (start, end) in [(2, 3), (4, 6), (7, 8), (3, 5)] {
            set.join(vec![start], vec![end]);
        }
        let ends = [1, 2, 5, 6, 7, 9].map(|key| set.end_around(&[key]).map(|end| end[0]));
        assert_eq!(ends, [None, Some(6), Some(6), None, Some(8), None]);
    }

    #[test]
    fn covered_ranges_are_joined() {
        let mut covered = RangeSet::default();
        (b'b'..b'y').for_each(|key| assert!(covered.add_key(&[key])));
        add(&mut covered, "a", "z");
        assert_eq!(covered.0, [(b"a".to_vec(), b"z".to_vec())].into());
    }
}
