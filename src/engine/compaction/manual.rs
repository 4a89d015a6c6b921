//! Manual compaction: all data of a range moves down to the bottom level, level by level. Versions
//! that no reader needs are removed.
//!
//! Invariants:
//! - The compaction begins after all entries applied before the request are flushed. It takes only
//!   older sstables, so later writes do not prolong it.
//! - Only one runs at a time. A second request is merged into the first.
//! - Automatic compactions get every other turn, so that writers do not stall.

use super::policy::{BOTTOM, Pick, Reason, View};
use crate::manifest::version::LiveTable;
use crate::manifest::version_set::VersionSet;
use beachdb_base::LogIndex;
use std::sync::Arc;

pub(super) struct Manual {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// The entries up to this index must be flushed first.
    after: LogIndex,
    /// The first file number that is newer than the request. It is known after the flush.
    first_number: Option<u64>,
    level: u8,
    /// Keys of `level` before this one are done.
    cursor: Vec<u8>,
}

impl Manual {
    /// A request for the entries up to `after`. It includes the range of an `earlier` request.
    pub fn new(start: &[u8], end: Option<&[u8]>, after: LogIndex, earlier: Option<Self>) -> Self {
        let mut start = start.to_vec();
        let mut end = end.map(<[u8]>::to_vec);
        if let Some(other) = earlier {
            start = start.min(other.start);
            end = end.zip(other.end).map(|(a, b)| a.max(b));
        }
        Self { cursor: start.clone(), start, end, after, first_number: None, level: 0 }
    }

    /// The first file number that is younger than the request; `None` until its data is flushed.
    pub fn begin(&mut self, versions: &mut VersionSet) -> Option<u64> {
        if versions.durable().applied.0 < self.after {
            return None;
        }
        Some(*self.first_number.get_or_insert_with(|| versions.discard_spare_numbers()))
    }

    /// Resumes at `first`, because the pick that begins there was not done. Level 0 has no
    /// position to resume at. A compaction that was requested meanwhile is kept.
    pub fn return_to(&mut self, first: &[u8]) {
        if self.level > 0 {
            self.cursor = first.max(&self.start).to_vec();
        }
    }

    /// The next step of the manual compaction. Level by level, the data of the range moves down. In
    /// the last level that contains data, the sstables that were there before are rewritten.
    pub fn next_pick(&mut self, view: &View<'_>, first_number: u64) -> Option<Pick> {
        let bottom = (1..=BOTTOM).rev().find(|&l| !view.version.level(l).is_empty());
        loop {
            let level = self.level;
            if level == 0 {
                let old = |t: &Arc<LiveTable>| {
                    t.meta.number < first_number
                        && t.meta.overlaps(&self.start, self.end.as_deref())
                };
                // The pick takes the oldest sstables first, even those outside the range.
                if view.version.level(0).iter().any(old)
                    && let Some(pick) = view.level_0(Reason::Manual, true)
                {
                    return Some(pick);
                }
                self.level = 1;
                continue;
            }

            if bottom.is_none_or(|bottom| level > bottom) {
                log::info!("compaction: the requested range is compacted");
                return None;
            }
            let range = view.version.overlapping(level, &self.cursor, self.end.as_deref());
            let Some(at) = range.clone().next() else {
                self.level += 1;
                self.cursor.clone_from(&self.start);
                continue;
            };

            let meta = &view.version.level(level)[at].meta;
            self.cursor.clone_from(&meta.largest_key);
            self.cursor.push(0);
            if view.avoided.contains_key(&meta.number) {
                continue;
            }

            let pick = if Some(level) == bottom {
                (meta.number < first_number).then(|| view.rewrite(level, at, Reason::Manual))
            } else {
                view.can_go_down(level, at).then(|| view.down(level, at, Reason::Manual))
            };
            if let Some(pick) = pick {
                if let Some(last) = pick.upper.last() {
                    self.cursor.clone_from(&last.meta.largest_key);
                    self.cursor.push(0);
                }
                return Some(pick);
            }
        }
    }
}
