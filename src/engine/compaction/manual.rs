//! Manual compaction: all data of a range moves down to the bottom level, level by level. Versions
//! that no reader needs are removed.
//!
//! Invariants:
//! - It begins when what was applied before the request is flushed, and takes sstables that are
//!   older than it: what is written meanwhile does not make it longer.
//! - There is one at a time; a request that meets another one is joined to it.
//! - What is due by itself has every other turn, so that writers go on.

use super::policy::{BOTTOM, Pick};
use super::{Reason, Stage};
use crate::Engine;
use crate::version::LiveTable;
use beachdb_base::{LogIndex, SequenceNumber};
use std::sync::Arc;

/// A requested compaction of a range.
pub(super) struct Manual {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// What is applied up to here must be flushed first.
    after: LogIndex,
    /// Sstables from here on are younger than the request; known once the flush is done.
    first_number: Option<u64>,
    level: u8,
    /// Keys of `level` before this one are done.
    cursor: Vec<u8>,
}

impl Manual {
    /// Resumes at `first`, because the pick that begins there was not done. Level 0 has no
    /// position to resume at. A compaction that was requested meanwhile is kept.
    pub fn return_to(&mut self, first: &[u8]) {
        if self.level > 0 {
            self.cursor = first.max(&self.start).to_vec();
        }
    }
}

impl Engine {
    /// Requests the compaction of all applied data in `start..end` (`None` = to the last key) down
    /// to the bottom level, which is rewritten. The compaction starts after the owner has flushed
    /// that data. [`Engine::is_compacting_range`] returns whether it is still running. A request
    /// during another one is merged with it: both ranges are compacted from the start.
    pub fn compact(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.freeze();
        let mut start = start.to_vec();
        let mut end = end.map(<[u8]>::to_vec);
        if let Some(other) = self.compaction.manual.take() {
            start = start.min(other.start);
            end = end.zip(other.end).map(|(a, b)| a.max(b));
        }
        self.compaction.manual = Some(Manual {
            cursor: start.clone(),
            start,
            end,
            after: self.applied.0,
            first_number: None,
            level: 0,
        });
        // The caller may have just made room, or raised the history floor.
        if matches!(self.compaction.stage, Stage::Waiting { then: None, .. }) {
            self.retry_compaction();
        }
        self.compaction.settled = false;
    }

    /// Whether a compaction that was asked for is not done.
    #[must_use]
    pub const fn is_compacting_range(&self) -> bool {
        self.compaction.is_manual()
    }

    /// The next step of the manual compaction. Level by level, the data of the range moves down. In
    /// the last level that contains data, the sstables that were there before are rewritten.
    pub(super) fn pick_manual(&mut self, horizon: SequenceNumber) -> Option<Pick> {
        let mut manual = self.compaction.manual.take()?;
        if self.durable.applied.0 < manual.after {
            self.compaction.manual = Some(manual);
            return None;
        }
        if manual.first_number.is_none() {
            // So that all sstables from here on have numbers above those that are there.
            self.compaction.spare_numbers = 0..0;
        }
        let first_number = *manual.first_number.get_or_insert(self.next_file);
        let view = self.view(horizon);
        let bottom = (1..=BOTTOM).rev().find(|&l| !view.version.level(l).is_empty());
        loop {
            let level = manual.level;
            if level == 0 {
                let old = |t: &Arc<LiveTable>| {
                    t.meta.number < first_number
                        && t.meta.overlaps(&manual.start, manual.end.as_deref())
                };
                // It takes the oldest sstables first, be they in the range or not.
                if view.version.level(0).iter().any(old)
                    && let Some(pick) = view.level_0(Reason::Manual, true)
                {
                    self.compaction.manual = Some(manual);
                    return Some(pick);
                }
                manual.level = 1;
                continue;
            }
            if bottom.is_none_or(|bottom| level > bottom) {
                log::info!("compaction: the requested range is compacted");
                return None;
            }
            let range = view.version.overlapping(level, &manual.cursor, manual.end.as_deref());
            let Some(at) = range.clone().next() else {
                manual.level += 1;
                manual.cursor.clone_from(&manual.start);
                continue;
            };
            let meta = &view.version.level(level)[at].meta;
            manual.cursor.clone_from(&meta.largest_key);
            manual.cursor.push(0);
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
                    manual.cursor.clone_from(&last.meta.largest_key);
                    manual.cursor.push(0);
                }
                self.compaction.manual = Some(manual);
                return Some(pick);
            }
        }
    }
}
