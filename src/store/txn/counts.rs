//! Counts the keys that a large transaction deletes, and chooses between tombstones and a range
//! delete for each range.
//!
//! A count keeps no keys, so its memory does not depend on the range. The ranges get tombstones in
//! the order of their operations, as long as the total stays within the limits. Only then are their
//! keys read. Tombstones are preferred, because few range deletes can be live.
//!
//! Invariant: the choice depends only on the counts, so all nodes choose alike.

use crate::kv::{Lookup, VersionedSlice};
use crate::txn::{Answer, Attempt, Missing, Question, RangeSize, key_slice};
use beachdb_base::limits::MAX_BATCH_BYTES;

/// The most bytes of keys that get tombstones. The rest of [`MAX_BATCH_BYTES`] is left for
/// compares and kept values.
const TOMBSTONE_BYTES: usize = MAX_BATCH_BYTES / 3 * 2;

/// The start and the end of a range.
pub(super) type Bounds = (Vec<u8>, Vec<u8>);

/// The part of a range that was counted so far.
#[derive(Clone, Debug)]
pub(super) struct Count {
    /// The key at which to continue; `None` if the range is complete.
    next: Option<Vec<u8>>,
    size: RangeSize,
}

impl Count {
    fn with(mut self, slice: VersionedSlice, behind: Option<Vec<u8>>) -> Self {
        let bytes = slice.entries.iter().map(|entry| entry.key.len()).sum();
        self.size.add(RangeSize { keys: slice.entries.len(), bytes });
        self.next = slice.resume.or(behind);
        self
    }
}

/// The counting of one attempt.
#[derive(Default)]
pub(super) struct Counting {
    /// The total of the ranges that get tombstones.
    tombstones: RangeSize,
    /// Whether an earlier count or compare is missing, so that `tombstones` may be too small.
    pub has_gaps: bool,
}

impl Attempt<'_> {
    /// See [`State::count_if_many`](beachdb_base::txn::State::count_if_many).
    pub(super) fn count_range(&mut self, start: &[u8], end: &[u8]) -> Result<Option<u64>, Missing> {
        let size = self.count(start, end);
        self.counting.has_gaps |= size.is_none();
        let size = size.filter(|_| !self.counting.has_gaps).ok_or(Missing)?;
        let mut total = self.counting.tombstones;
        total.add(size);
        if size.keys == 0 {
            return Ok(Some(0));
        }
        if total.keys <= self.before.max_tombstones && total.bytes <= TOMBSTONE_BYTES {
            self.counting.tombstones = total;
            return Ok(None);
        }
        // The bounds must fit in one reply to a watch, too.
        self.size.bytes += start.len() + end.len();
        Ok(Some(size.keys as u64))
    }

    /// Counts one more slice of the range. Returns its size if the range is complete.
    pub(super) fn count(&mut self, start: &[u8], end: &[u8]) -> Option<RangeSize> {
        let size = self.count_slice(start, end);
        if size.is_none() {
            self.unfinished.push(Question::Count((start.to_vec(), end.to_vec())));
        }
        size
    }

    fn count_slice(&mut self, start: &[u8], end: &[u8]) -> Option<RangeSize> {
        let bounds = (start.to_vec(), end.to_vec());
        let known = self.facts.counts.get(&bounds).cloned();
        let count = known
            .unwrap_or_else(|| Count { next: Some(start.to_vec()), size: RangeSize::default() });
        let Some(next) = &count.next else { return Some(count.size) };
        if !self.may_read() {
            return None;
        }
        let (range, behind) = key_slice(next, end, self.before.at);
        match self.slice(&range) {
            Lookup::Ready(slice) => {
                let count = count.with(slice, behind);
                let size = count.next.is_none().then_some(count.size);
                self.advanced.push(Answer::Count(bounds, count));
                return size;
            }
            Lookup::Disk(read) => {
                let read = move || Ok(Answer::Count(bounds, count.with(read()?, behind)));
                self.reads.push(Box::new(read));
            }
        }
        None
    }
}
