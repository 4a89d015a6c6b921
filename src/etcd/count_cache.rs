//! [`CountCache`]: the number of remaining keys of each recent paged list. Each page reports this
//! number, and counting again would make a list quadratic.

use beachdb_base::SequenceNumber;
use std::collections::VecDeque;

/// The number of paged lists whose counts are cached.
const CACHED_COUNTS: usize = 16;

/// A single key, or the start and the end of a range. An empty end means that the range has no end.
pub(crate) type Keys = (Vec<u8>, Option<Vec<u8>>);

#[derive(Default)]
pub(crate) struct CountCache(VecDeque<(Keys, SequenceNumber, u64)>);

impl CountCache {
    /// The memory of its keys.
    pub fn bytes(&self) -> usize {
        let bytes = |(start, end): &Keys| start.len() + end.as_ref().map_or(0, Vec::len);
        self.0.iter().map(|(keys, ..)| bytes(keys)).sum()
    }

    pub fn take(&mut self, keys: &Keys, snapshot: SequenceNumber) -> Option<u64> {
        let at = self.0.iter().position(|known| known.0 == *keys && known.1 == snapshot)?;
        self.0.remove(at).map(|(.., count)| count)
    }

    pub fn add(&mut self, keys: Keys, snapshot: SequenceNumber, count: u64) {
        self.0.truncate(CACHED_COUNTS - 1);
        self.0.push_front((keys, snapshot, count));
    }
}
