//! Range deletes in a running engine: what apply, flushes, and compactions do with them.

use super::{RangeDelete, RangeDeletes};
use crate::edit::{MAX_LEVELS, State, TableMeta, VersionEdit};
use crate::history::History;
use crate::version::Version;
use crate::versions::Versions;
use beachdb_base::SequenceNumber;
use std::collections::BTreeSet;
use std::sync::Arc;

impl RangeDelete {
    /// `None` = past the last key.
    pub(crate) fn end(&self) -> Option<&[u8]> {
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

/// The live range deletes of the memtables and the manifest.
pub(crate) struct LiveRangeDeletes {
    all: Arc<RangeDeletes>,
    /// The last edit kept all range deletes above this number, because there was a history. `None`:
    /// it kept none for that reason.
    kept_above: Option<SequenceNumber>,
}

impl LiveRangeDeletes {
    /// The range deletes of a manifest or a snapshot. Its writer may have kept any of them for its
    /// own readers.
    pub fn new(durable: &State, has_history: bool) -> Self {
        let all = Arc::new(RangeDeletes::new(durable.all_range_deletes()));
        Self { all, kept_above: has_history.then_some(SequenceNumber::ZERO) }
    }

    pub const fn all(&self) -> &Arc<RangeDeletes> {
        &self.all
    }

    pub fn insert(&mut self, delete: Arc<RangeDelete>) {
        Arc::make_mut(&mut self.all).insert(delete);
    }

    /// Records that the manifest keeps those above `horizon` for the history.
    pub const fn keep_above(&mut self, horizon: Option<SequenceNumber>) {
        self.kept_above = horizon;
    }

    /// Whether the manifest has range deletes that the last edit kept for readers, and that no
    /// reader needs any more.
    pub fn may_forget(&self, durable: &State, history: &History) -> bool {
        let Some(kept_above) = self.kept_above else { return false };
        let last = durable.last_seq;
        // Without a history, no range delete is kept for readers.
        let horizon = if history.floor().is_some() { history.horizon(last, durable) } else { last };
        horizon > kept_above
            && durable.range_deletes.range(kept_above.next().0..=horizon.0).next().is_some()
    }

    /// Completes an edit, of a flush or a compaction: of the range deletes that it brings only
    /// those stay that an sstable still needs, and those of the manifest that none needs any more
    /// are forgotten. So are those that newer ones cover, where only reads below the horizon would
    /// tell the difference: the edit ends these.
    ///
    /// With a history, those above the horizon stay in any case. The others may be changes that a
    /// reader below the horizon would miss, so the edit ends such reads.
    pub fn settle(&self, edit: &mut VersionEdit, versions: &Versions, history: &History) {
        let durable = versions.durable();
        if edit.range_deletes.is_empty() && durable.range_deletes.is_empty() {
            return;
        }

        let is_needed = |delete: &RangeDelete| {
            !beachdb_base::planted!(RangeDeleteForgottenEarly)
                && (edit.added.iter().any(|sstable| delete.may_hide_in(sstable))
                    || delete.is_needed_by(versions.current(), &edit.removed))
        };
        let last = edit.last_seq.unwrap_or(durable.last_seq);
        let horizon = history.horizon(last, durable);
        let superseded = self.all.superseded(horizon.0);

        let mut ends_reads = false;
        let has_history = history.floor().is_some();
        let mut stays = |delete: &RangeDelete| {
            if has_history && delete.seq > horizon.0 {
                return true;
            }
            let seq = SequenceNumber(delete.seq);
            let is_needed = self.all.between(seq, seq).any(|same| is_needed(same));
            let stays = is_needed && !superseded.contains(&delete.seq);
            ends_reads |= !stays && (is_needed || has_history);
            stays
        };

        edit.range_deletes.retain(&mut stays);
        edit.forgotten.extend(durable.range_deletes.values().filter(|d| !stays(d)).map(|d| d.seq));
        if ends_reads && horizon > durable.oldest_readable {
            edit.oldest_readable = edit.oldest_readable.max(Some(horizon));
        }
    }

    /// An edit is durable: those that it left out or forgot are gone.
    pub fn settled(&mut self, durable: &State) {
        let gone = |seq| seq <= durable.last_seq.0 && !durable.range_deletes.contains_key(&seq);
        if self.all.iter().any(|delete| gone(delete.seq)) {
            Arc::make_mut(&mut self.all).forget(gone);
        }
    }
}
