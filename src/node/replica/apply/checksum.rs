//! [`Checksum`]: a running sum over the applied entries, by which members
//! [compare](crate::cluster::comparison) their replicas, and an archiver recognizes their log.
//!
//! The sum covers the entries after its *origin*. It is not part of the replicated state, so a
//! snapshot or a lost file starts a new sum at a later origin. Sums with different origins cannot
//! be compared, until one of them [adopts](Checksum::adopt) the other.
//!
//! Invariant: replicas that have applied the same entries have the same sum for the same origin.

use beachdb_base::archive::Fingerprint;
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_proto::{Digest, Mark};
use beachdb_raft::Entry;
use std::collections::VecDeque;

/// Members apply entries at different times. So all of them keep the marks at multiples of this.
const INTERVAL: u64 = 64;
const MAX_MARKS: usize = 1_024;

/// The sum, and its recent values.
#[derive(Debug, Default)]
pub(crate) struct Checksum {
    origin: LogIndex,
    newest: Mark,
    /// Oldest first.
    marks: VecDeque<Mark>,
}

impl Checksum {
    /// Begins after the entry `applied`.
    pub const fn new(applied: LogIndex, revision: SequenceNumber) -> Self {
        Self::resumed(applied, Mark { index: applied, revision, sum: 0 })
    }

    /// Continues a sum of an earlier process. The replay of the log may end before `newest`.
    pub const fn resumed(origin: LogIndex, newest: Mark) -> Self {
        Self { origin, newest, marks: VecDeque::new() }
    }

    /// Adds the next entry, after which the state has this revision.
    pub fn add(&mut self, entry: &Entry, revision: SequenceNumber) {
        let index = entry.index;
        if index <= self.newest.index {
            return;
        }

        let mut fingerprint = Fingerprint { origin: self.origin, sum: self.newest.sum };
        fingerprint.add(index, &entry.payload);
        self.newest = Mark { index, revision, sum: fingerprint.sum };
        if index.0.is_multiple_of(INTERVAL) {
            if self.marks.len() == MAX_MARKS {
                self.marks.pop_front();
            }
            self.marks.push_back(self.newest);
        }
    }

    pub fn digest(&self) -> Digest {
        let kept = self.marks.back().copied().unwrap_or(self.newest);
        Digest { origin: self.origin, marks: [kept, self.newest] }
    }

    pub const fn origin(&self) -> LogIndex {
        self.origin
    }

    /// The mark at this entry, if it is still known.
    pub fn mark_at(&self, index: LogIndex) -> Option<Mark> {
        if index == self.newest.index {
            return Some(self.newest);
        }
        let position = self.marks.binary_search_by_key(&index, |mark| mark.index).ok()?;
        Some(self.marks[position])
    }

    /// Continues the sum of another replica, which exceeds this one by `offset`.
    pub fn adopt(&mut self, origin: LogIndex, offset: u64) {
        self.origin = origin;
        for mark in self.marks.iter_mut().chain([&mut self.newest]) {
            mark.sum = mark.sum.wrapping_add(offset);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::Term;

    fn apply(checksum: &mut Checksum, first: u64, payloads: &'static str) -> u64 {
        for (index, payload) in (first..).zip(payloads.split(' ')) {
            let entry = Entry { index: LogIndex(index), term: Term(1), payload: payload.into() };
            checksum.add(&entry, SequenceNumber(index));
        }
        checksum.newest.sum
    }

    fn after(index: u64) -> Checksum {
        Checksum::new(LogIndex(index), SequenceNumber(index))
    }

    #[test]
    fn sum_depends_on_contents_and_order() {
        let [plain, changed, swapped] =
            ["a b c", "a x c", "b a c"].map(|payloads| apply(&mut after(0), 1, payloads));
        assert!(plain != changed && plain != swapped);
    }

    #[test]
    fn sum_survives_a_replay_and_an_adoption() {
        let mut whole = after(61);
        apply(&mut whole, 62, "a b");
        let mut restarted = Checksum::resumed(whole.origin, whole.newest);
        let mut installed = after(63);
        installed.adopt(whole.origin, whole.newest.sum);

        let sum = apply(&mut whole, 64, "c d");
        assert_eq!(apply(&mut restarted, 62, "a b c d"), sum);
        assert_eq!(apply(&mut installed, 64, "c d"), sum);
        assert_eq!(installed.digest(), whole.digest());
        assert_eq!(whole.mark_at(LogIndex(64)), Some(whole.digest().marks[0]));
    }
}
