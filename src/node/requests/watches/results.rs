//! [`SearchResults`]: the results of the last searches of the sstables. A client with a short
//! deadline repeats its request, and is answered from here. So is a client whose changes need
//! several replies.
//!
//! Invariants:
//! - A result has all changes of its range from `from` up to `through`. They are committed, so they
//!   never become wrong.
//! - The results are bounded in number, bytes, and time. Only the last one may exceed the bytes
//!   alone.

use super::linked::LinkedChanges;
use super::ranges::KeyRange;
use beachdb_base::change::{Change, Changes};
use beachdb_base::{Nanos, SequenceNumber};
use std::collections::VecDeque;

/// Most results.
const MAX_RESULTS: usize = 64;
/// Most bytes of all results.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// How long a result is kept.
const KEPT_NS: u64 = 60_000_000_000;

#[derive(Debug)]
struct SearchResult {
    range: KeyRange,
    from: SequenceNumber,
    found: LinkedChanges,
    bytes: usize,
    found_at: Nanos,
}

/// The results of the last searches.
#[derive(Debug, Default)]
pub(super) struct SearchResults {
    /// Oldest first.
    results: VecDeque<SearchResult>,
    bytes: usize,
}

impl SearchResults {
    /// Adds a result, and drops old ones until all fit in `max_bytes`.
    pub fn add(
        &mut self,
        now: Nanos,
        range: KeyRange,
        from: SequenceNumber,
        found: LinkedChanges,
        max_bytes: usize,
    ) {
        let bytes = found.bytes();
        self.bytes += bytes;
        self.results.push_back(SearchResult { range, from, found, bytes, found_at: now });
        while self.results.len() > MAX_RESULTS || (self.bytes > max_bytes && self.results.len() > 1)
        {
            self.forget_first();
        }
    }

    pub fn forget_old(&mut self, now: Nanos) {
        while self.results.front().is_some_and(|first| now.since(first.found_at) >= KEPT_NS) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        let first = self.results.pop_front();
        self.bytes -= first.map_or(0, |first| first.bytes);
    }

    /// The changes of a range from a sequence number on, as many as fit; `None`: no result has
    /// them.
    pub fn read(
        &self,
        range: &KeyRange,
        from: SequenceNumber,
        max_bytes: usize,
    ) -> Option<LinkedChanges> {
        let has_it = |result: &&SearchResult| {
            result.range == *range && (result.from..=result.found.changes.through).contains(&from)
        };
        let found = &self.results.iter().rev().find(has_it)?.found;
        let Changes { changes, through } = &found.changes;
        let first = changes.partition_point(|change| change.seq < from);
        let mut bytes = 0;
        let mut end = first;
        // The changes of one sequence number stay together.
        for same in changes[first..].chunk_by(|a, b| a.seq == b.seq) {
            bytes += same.iter().map(Change::size).sum::<usize>();
            if bytes > max_bytes && end > first {
                break;
            }
            end += same.len();
        }
        let through = changes.get(end).map_or(*through, |next| next.seq.prev());
        Some(LinkedChanges {
            changes: Changes { changes: changes[first..end].to_vec(), through },
            previous: found.previous.iter().take(end).skip(first).cloned().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::change::ChangeKind;

    fn range(start: &str) -> KeyRange {
        KeyRange { start: start.as_bytes().into(), end: None }
    }

    /// Deletes with these sequence numbers, of keys with so many bytes.
    fn changes(seqs: &[u64], key_bytes: usize, through: u64) -> LinkedChanges {
        let key = bytes::Bytes::from(vec![b'k'; key_bytes]);
        let delete = |seq: &u64| Change {
            seq: SequenceNumber(*seq),
            key: key.clone(),
            kind: ChangeKind::Delete,
        };
        Changes { changes: seqs.iter().map(delete).collect(), through: SequenceNumber(through) }
            .into()
    }

    fn read(found: &SearchResults, start: &str, from: u64, max: usize) -> Option<(Vec<u64>, u64)> {
        let Changes { changes, through } =
            found.read(&range(start), SequenceNumber(from), max)?.changes;
        Some((changes.iter().map(|change| change.seq.0).collect(), through.0))
    }

    #[test]
    fn found_changes_answer_questions_of_the_same_range_until_they_end() {
        let mut found = SearchResults::default();
        found.add(
            Nanos(0),
            range("a"),
            SequenceNumber(5),
            changes(&[6, 8, 8, 9], 1, 20),
            MAX_BYTES,
        );
        assert_eq!(read(&found, "a", 5, 1), Some((vec![6], 7)));
        assert_eq!(read(&found, "a", 8, 1), Some((vec![8, 8], 8)), "a number is never split");
        assert_eq!(read(&found, "a", 7, 1 << 20), Some((vec![8, 8, 9], 20)));
        assert_eq!(read(&found, "a", 20, 1), Some((vec![], 20)));
        assert_eq!(read(&found, "a", 21, 1), None);
        assert_eq!(read(&found, "a", 4, 1), None);
        assert_eq!(read(&found, "b", 5, 1), None);
        found.forget_old(Nanos(KEPT_NS - 1));
        assert!(read(&found, "a", 5, 1).is_some());
        found.forget_old(Nanos(KEPT_NS));
        assert_eq!((read(&found, "a", 5, 1), found.bytes), (None, 0));
    }

    #[test]
    fn found_changes_are_bounded() {
        let mut found = SearchResults::default();
        for n in 0..100 {
            found.add(
                Nanos(0),
                range(&n.to_string()),
                SequenceNumber(1),
                changes(&[1], 1, 1),
                MAX_BYTES,
            );
        }
        assert_eq!(found.results.len(), MAX_RESULTS);
        let large = || changes(&[1], MAX_BYTES * 2 / 3, 1);
        found.add(Nanos(0), range("a"), SequenceNumber(1), large(), MAX_BYTES);
        found.add(Nanos(0), range("b"), SequenceNumber(1), large(), MAX_BYTES);
        assert!(found.bytes <= MAX_BYTES && found.results.len() == 1);
        found.add(
            Nanos(0),
            range("c"),
            SequenceNumber(1),
            changes(&[1], 2 * MAX_BYTES, 1),
            MAX_BYTES,
        );
        assert!(read(&found, "c", 1, 1).is_some(), "a transaction of any size has an answer");
    }
}
