//! [`OwnedKeys`]: the keys that the owner of the engine may still read.
//!
//! A split gives a part of the keys to another region, and deletes them here. The history would
//! keep their versions, although no read can reach them. So compactions drop all keys outside the
//! range, whatever the floor and the pins say. Rows under the reserved prefix always stay.
//!
//! Invariant: a range counts only once the entry that set it is in an sstable. A restart before
//! that returns to the wider range, and may read its keys.

use crate::manifest::edit::TableMeta;
use crate::manifest::state::State;
use beachdb_base::LogIndex;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::region::KeyRange;

/// A range of keys, and the entry since which it holds. The default is all keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnedKeys {
    pub range: KeyRange,
    pub since: LogIndex,
}

impl OwnedKeys {
    /// Whether compactions may drop the other keys.
    pub fn is_durable(&self, durable: &State) -> bool {
        !self.range.is_whole() && self.since <= durable.applied.0
    }

    /// Whether no read can reach `key`.
    #[inline]
    pub fn is_foreign(&self, key: &[u8]) -> bool {
        !self.range.contains(key) && !key.starts_with(RESERVED_KEY_PREFIX)
    }

    pub fn has_none_of(&self, sstable: &TableMeta) -> bool {
        let end = Some(&self.range.end[..]).filter(|end| !end.is_empty());
        let may_have_rows = *sstable.largest_key >= *RESERVED_KEY_PREFIX
            && (*sstable.smallest_key <= *RESERVED_KEY_PREFIX
                || sstable.smallest_key.starts_with(RESERVED_KEY_PREFIX));
        !may_have_rows && !sstable.overlaps(&self.range.start, end)
    }
}
