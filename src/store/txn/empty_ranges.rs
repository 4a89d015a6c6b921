//! [`EmptyRanges`]: the ranges in which the slices of one transaction have found no key.
//!
//! Deleted keys count towards no limit of a transaction. Without this record, each of many
//! overlapping compares would pass all of them again.

use crate::txn::counts::Bounds;
use std::collections::BTreeMap;

/// The start of each range, by its exclusive end. No two ranges overlap or touch.
#[derive(Debug, Default)]
pub(super) struct EmptyRanges(BTreeMap<Vec<u8>, Vec<u8>>);

impl EmptyRanges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a range, and merges it with those that it touches.
    pub fn add(&mut self, (mut start, mut end): Bounds) {
        while let Some((other_end, other_start)) = self.0.range(start.clone()..).next()
            && *other_start <= end
        {
            let other_end = other_end.clone();
            start = start.min(other_start.clone());
            self.0.remove(&other_end);
            end = end.max(other_end);
        }
        self.0.insert(end, start);
    }

    /// The first key from `next` on that may exist; `None` if an empty range reaches `end`. An
    /// empty `end` is after the last key.
    pub fn skip(&self, next: Vec<u8>, end: &[u8]) -> Option<Vec<u8>> {
        match self.0.range::<Vec<u8>, _>(&next..).next() {
            Some((after, start)) if *start <= next => {
                (end.is_empty() || after.as_slice() < end).then(|| after.clone())
            }
            _ => Some(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_ranges_merge_and_exclude_their_ends() {
        let mut empty = EmptyRanges::default();
        for (start, end) in [(2, 3), (4, 6), (7, 8), (3, 5)] {
            empty.add((vec![start], vec![end]));
        }
        let found = [1, 2, 5, 6, 7, 9].map(|key| empty.skip(vec![key], b"").unwrap()[0]);
        assert_eq!(found, [1, 6, 6, 6, 8, 9]);
        assert_eq!(empty.skip(vec![2], &[6]), None);
    }
}
