//! Range deletes in a running engine: what apply, flushes, and compactions do with them.

use super::super::edit::{TableMeta, VersionEdit};
use super::super::version::Version;
use super::super::{Engine, EngineError};
use super::{RangeDelete, RangeDeletes};
use crate::edit::MAX_LEVELS;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::BatchRef;
use beachdb_base::limits::MAX_RANGE_DELETES;
use std::collections::BTreeSet;
use std::sync::Arc;

impl RangeDelete {
    /// `None` = past the last key.
    fn end(&self) -> Option<&[u8]> {
        Some(self.end.as_slice()).filter(|end| !end.is_empty())
    }

    /// Whether the sstable may hold a version that this hides, for all that is known without
    /// reading it.
    #[must_use]
    pub fn may_hide_in(&self, sstable: &TableMeta) -> bool {
        sstable.smallest_seq < self.seq
            && sstable.cleared_to < self.seq
            && sstable.overlaps(&self.start, self.end())
    }

    /// Whether an sstable of this version, of those not `removed`, may hold a version that this
    /// hides.
    fn is_needed_by(&self, version: &Version, removed: &[(u8, u64)]) -> bool {
        let stays = |level, sstable: &TableMeta| {
            self.may_hide_in(sstable) && !removed.contains(&(level, sstable.number))
        };
        let top = version.level(0).iter().any(|sstable| stays(0, &sstable.meta));
        top || (1..MAX_LEVELS).any(|level| {
            let range = version.overlapping(level, &self.start, self.end());
            version.level(level)[range].iter().any(|sstable| stays(level, &sstable.meta))
        })
    }
}

impl RangeDeletes {
    /// What to write into the meta of an sstable from which everything was left out that those up
    /// to `horizon` hide: 0 when none of them could have hidden anything in it, else up to where
    /// that is true of all. That is at least its newest version, so that nothing counts as kept for
    /// a snapshot, unless one that is newer than `horizon` still has something to hide in it.
    #[must_use]
    pub fn cleared_to(&self, sstable: &TableMeta, horizon: u64) -> u64 {
        let uncleared = TableMeta { cleared_to: 0, ..sstable.clone() };
        let mut hiding = self.iter().filter(|delete| delete.may_hide_in(&uncleared));
        if hiding.next().is_none_or(|first| first.seq > horizon) {
            return 0;
        }
        let next = hiding.find(|delete| delete.seq > horizon);
        if next.is_some_and(|next| next.seq <= sstable.largest_seq) {
            horizon
        } else {
            horizon.max(sstable.largest_seq)
        }
    }

    /// Whether one up to `horizon` may hide something in this sstable, so that it is worth to be
    /// rewritten.
    #[must_use]
    pub fn wants_clearing(&self, sstable: &TableMeta, horizon: u64) -> bool {
        let from = sstable.smallest_seq.max(sstable.cleared_to) + 1;
        from <= horizon
            && self
                .between(SequenceNumber(from), SequenceNumber(horizon))
                .any(|delete| delete.may_hide_in(sstable))
    }

    /// Whether those up to `horizon` hide all that is in this sstable from whoever reads at or
    /// after it. Without reading the sstable, so a few times it says no where the answer is yes.
    #[must_use]
    pub fn hide_all_of(&self, sstable: &TableMeta, horizon: u64) -> bool {
        let Some(first) = self.fragments_through(&sstable.smallest_key).checked_sub(1) else {
            return false;
        };
        // All before this key is covered.
        let mut key = sstable.smallest_key.as_slice();
        for fragment in &self.fragments[first..] {
            let covers = &*fragment.start <= key && fragment.is_below_end(key);
            if !covers || fragment.newest_at(horizon) <= sstable.largest_seq {
                return false;
            }
            match fragment.end.as_deref() {
                Some(end) if end <= sstable.largest_key.as_slice() => key = end,
                _ => return true,
            }
        }
        false
    }

    /// Those up to `horizon` that nobody misses who reads at or after it: newer ones up to there
    /// cover all their keys.
    pub(super) fn superseded(&self, horizon: u64) -> BTreeSet<u64> {
        let mut superseded: BTreeSet<u64> =
            self.all.range(..=(horizon, usize::MAX)).map(|((seq, _), _)| *seq).collect();
        for fragment in &self.fragments {
            superseded.remove(&fragment.newest_at(horizon));
        }
        superseded
    }
}

impl Engine {
    /// Applies one, under the last sequence number.
    pub(crate) fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        let start = start.to_vec();
        let end = end.to_vec();
        let delete = Arc::new(RangeDelete { seq: self.last_seq.0, start, end });
        self.active.delete_range(Arc::clone(&delete));
        Arc::make_mut(&mut self.range_deletes).insert(delete);
    }

    /// What the range deletes that are live, in memory and in the manifest, count of
    /// [`MAX_RANGE_DELETES`].
    #[must_use]
    pub fn range_deletes(&self) -> usize {
        self.range_deletes.cost()
    }

    /// Refuses a batch with more range deletes than may be live at once, with `coming` that were
    /// let in and are not applied.
    ///
    /// # Errors
    /// [`EngineError::TooManyRangeDeletes`]: it may be tried again when compaction has applied
    /// some.
    pub fn check_range_deletes(
        &self,
        batch: &BatchRef<'_>,
        coming: usize,
    ) -> Result<(), EngineError> {
        let live = self.range_deletes() + coming;
        if batch.has_range_deletes() && live + batch.range_deletes() > MAX_RANGE_DELETES {
            return Err(EngineError::TooManyRangeDeletes { live });
        }
        Ok(())
    }

    /// Whether the active memtable holds so many that it should be flushed for their sake: only
    /// flushed ones can be forgotten.
    pub(crate) fn active_is_full_of_range_deletes(&self) -> bool {
        self.active.range_deletes().len() >= MAX_RANGE_DELETES / 4
    }

    /// Whether there will soon be no room for more, and a flush may make some.
    pub(crate) fn range_deletes_want_a_flush(&self) -> bool {
        let may_go = |first: &Arc<RangeDelete>| {
            self.history_floor().is_none() || first.seq <= self.horizon(self.last_seq).0
        };
        self.active.range_deletes().first().is_some_and(may_go)
            && self.range_deletes.cost() >= MAX_RANGE_DELETES / 4 * 3
    }

    /// Completes an edit, of a flush or a compaction: of the range deletes that it brings only
    /// those stay that an sstable still needs, and those of the manifest that none needs any more
    /// are forgotten. So are those that newer ones cover, where only reads below the horizon would
    /// tell the difference: the edit ends these.
    ///
    /// With a history, those above the horizon stay in any case. The others may be changes that a
    /// reader below the horizon would miss, so the edit ends such reads.
    pub(crate) fn settle_range_deletes(&self, edit: &mut VersionEdit) {
        if edit.range_deletes.is_empty() && self.durable.range_deletes.is_empty() {
            return;
        }
        let added = &edit.added;
        let removed = &edit.removed;
        let is_needed = |delete: &RangeDelete| {
            !beachdb_base::planted!(RangeDeleteForgottenEarly)
                && (added.iter().any(|sstable| delete.may_hide_in(sstable))
                    || delete.is_needed_by(&self.version, removed))
        };
        let last = edit.last_seq.unwrap_or(self.durable.last_seq);
        let horizon = self.horizon(last);
        let superseded = self.range_deletes.superseded(horizon.0);
        let mut ends_reads = false;
        let has_history = self.history_floor().is_some();
        let mut stays = |delete: &RangeDelete| {
            if has_history && delete.seq > horizon.0 {
                return true;
            }
            let seq = SequenceNumber(delete.seq);
            let is_needed = self.range_deletes.between(seq, seq).any(|same| is_needed(same));
            let stays = is_needed && !superseded.contains(&delete.seq);
            ends_reads |= !stays && (is_needed || has_history);
            stays
        };
        edit.range_deletes.retain(&mut stays);
        let durable = self.durable.range_deletes.values();
        let forgotten: Vec<_> = durable.filter(|d| !stays(d)).map(|d| d.seq).collect();
        edit.forgotten.extend(forgotten);
        if ends_reads && horizon > self.durable.oldest_readable {
            edit.oldest_readable = edit.oldest_readable.max(Some(horizon));
        }
    }

    /// An edit is durable: those that it left out or forgot are gone.
    pub(crate) fn range_deletes_settled(&mut self) {
        if self.range_deletes.is_empty() {
            return;
        }
        let durable = &self.durable;
        let gone = |seq| seq <= durable.last_seq.0 && !durable.range_deletes.contains_key(&seq);
        if self.range_deletes.iter().any(|delete| gone(delete.seq)) {
            Arc::make_mut(&mut self.range_deletes).forget(gone);
        }
    }

    /// All that counts is what the manifest says: at open, and when a snapshot is installed.
    pub(crate) fn load_range_deletes(&mut self) {
        self.range_deletes = Arc::new(RangeDeletes::new(self.durable.all_range_deletes()));
        // The node that sent a snapshot may have kept any of them for its own readers.
        self.range_deletes_kept_above = self.history_floor().map(|_| SequenceNumber::ZERO);
    }
}
