//! The life cycle of a range delete, from apply until the engine can forget it.
//!
//! A range delete removes no data when it is applied. It is one record that hides all older
//! versions in its key range, and reads check it for as long as it is *live*.
//!
//! 1. Apply adds it to the active memtable and to [`LiveRangeDeletes`].
//! 2. The flush of that memtable stores it in the manifest, if it is still needed.
//! 3. Once it is at or below the [horizon](crate::compaction::gc), flushes and compactions drop the
//!    versions that it hides. They record this in the new sstable's [`TableMeta::cleared_to`].
//! 4. When no sstable can hold a version that it hides, a manifest edit *forgets* it. That
//!    happens sooner if newer range deletes cover all of it, and later if the history needs it.
//!
//! Forgetting a range delete too early would bring deleted keys back. The checks here use only the
//! metadata of sstables, and keep the range delete when in doubt.

use super::{RangeDelete, RangeDeletes};
use crate::manifest::edit::{MAX_LEVELS, TableMeta, VersionEdit};
use crate::manifest::state::State;
use crate::manifest::version::Version;
use crate::manifest::version_set::VersionSet;
use crate::space::history::History;
use beachdb_base::SequenceNumber;
use std::collections::BTreeSet;
use std::sync::Arc;

impl RangeDelete {
    /// The exclusive end of the range, or `None` if the range has no upper bound.
    pub(crate) fn end(&self) -> Option<&[u8]> {
        if self.end.is_empty() { None } else { Some(&self.end) }
    }

    /// Whether the sstable may hold a version that this range delete hides, judging by its
    /// metadata.
    #[must_use]
    pub(crate) fn may_hide_in(&self, sstable: &TableMeta) -> bool {
        sstable.smallest_seq < self.seq
            && sstable.cleared_to < self.seq
            && sstable.overlaps(&self.start, self.end())
    }

    /// Whether this range delete may hide something in an sstable of `version` that is not among
    /// the `removed` (level, number) pairs.
    fn is_needed_by(&self, version: &Version, removed: &[(u8, u64)]) -> bool {
        let needs_delete = |level, sstable: &TableMeta| {
            self.may_hide_in(sstable) && !removed.contains(&(level, sstable.number))
        };

        // Level 0 is not sorted by key, so check all its sstables.
        if version.level(0).iter().any(|sstable| needs_delete(0, &sstable.meta)) {
            return true;
        }

        // In deeper levels, check only the sstables that overlap the range.
        (1..MAX_LEVELS).any(|level| {
            let range = version.overlapping(level, &self.start, self.end());
            version.level(level)[range].iter().any(|sstable| needs_delete(level, &sstable.meta))
        })
    }
}

impl RangeDeletes {
    /// Computes [`TableMeta::cleared_to`] for a new sstable, which was written without the versions
    /// that range deletes up to `horizon` hide.
    ///
    /// Returns 0 if the sstable's bounds already rule out all these range deletes. Otherwise,
    /// returns a sequence number up to which no range delete hides anything in the sstable.
    #[must_use]
    pub fn cleared_to(&self, sstable: &TableMeta, horizon: u64) -> u64 {
        // Find the range deletes that the sstable's bounds do not rule out, oldest first.
        let uncleared = TableMeta { cleared_to: 0, ..sstable.clone() };
        let mut hiding = self.iter().filter(|delete| delete.may_hide_in(&uncleared));
        let Some(oldest) = hiding.next() else { return 0 };
        if oldest.seq > horizon {
            return 0;
        }

        // A value below the newest version would mark the sstable as holding versions for a
        // snapshot. Avoid that, unless a range delete in between may still hide something.
        let next = hiding.find(|delete| delete.seq > horizon);
        if next.is_some_and(|next| next.seq <= sstable.largest_seq) {
            horizon
        } else {
            horizon.max(sstable.largest_seq)
        }
    }

    /// Whether a range delete up to `horizon` may hide something in the sstable, which makes the
    /// sstable worth rewriting.
    #[must_use]
    pub(crate) fn wants_clearing(&self, sstable: &TableMeta, horizon: u64) -> bool {
        let from = sstable.smallest_seq.max(sstable.cleared_to) + 1;
        if from > horizon {
            return false;
        }
        self.between(SequenceNumber(from), SequenceNumber(horizon))
            .any(|delete| delete.may_hide_in(sstable))
    }

    /// Whether the range deletes up to `horizon` hide the whole sstable from readers at or after
    /// `horizon`. It uses only metadata, so it can return false for an sstable that is all hidden.
    #[must_use]
    pub(crate) fn hide_all_of(&self, sstable: &TableMeta, horizon: u64) -> bool {
        let Some(first) = self.fragments_through(&sstable.smallest_key).checked_sub(1) else {
            return false;
        };

        // Walk the fragments across the sstable's key range. They must leave no gap, and each must
        // be newer than the whole sstable. All keys before `key` are known to be covered.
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

    /// The sequence numbers of the range deletes whose keys are all covered by newer ones up to
    /// `horizon`. No reader at or after `horizon` needs them.
    pub(super) fn superseded(&self, horizon: u64) -> BTreeSet<u64> {
        // Start with all of them, and remove each one that is the newest for some fragment.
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

    /// Records that the manifest keeps the range deletes above `horizon` for the history.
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
        if horizon <= kept_above {
            return false;
        }

        let released = kept_above.next().0..=horizon.0;
        durable.range_deletes.range(released).next().is_some()
    }

    /// Completes the edit of a flush or a compaction by deciding which range deletes stay live.
    ///
    /// A range delete stays if an sstable still needs it, unless newer range deletes cover it.
    /// Reads below the horizon could miss such a covered one, so the edit raises `oldest_readable`.
    ///
    /// With a history, all range deletes above the horizon stay. Each of the others is a change
    /// that a reader below the horizon could miss, so dropping it also raises `oldest_readable`.
    pub fn settle(&self, edit: &mut VersionEdit, versions: &VersionSet, history: &History) {
        let durable = versions.durable();
        if edit.range_deletes.is_empty() && durable.range_deletes.is_empty() {
            return;
        }

        // Judge by the sstables that are live after the edit.
        let is_needed = |delete: &RangeDelete| {
            !beachdb_base::planted!(RangeDeleteForgottenEarly)
                && (edit.added.iter().any(|sstable| delete.may_hide_in(sstable))
                    || delete.is_needed_by(versions.current(), &edit.removed))
        };
        let last = edit.last_seq.unwrap_or(durable.last_seq);
        let horizon = history.horizon(last, durable);
        let superseded = self.all.superseded(horizon.0);

        let mut breaks_old_reads = false;
        let has_history = history.floor().is_some();
        let mut stays = |delete: &RangeDelete| {
            if has_history && delete.seq > horizon.0 {
                return true;
            }

            // The range deletes of a transaction share a sequence number, and stay together.
            let seq = SequenceNumber(delete.seq);
            let is_needed = self.all.between(seq, seq).any(|same| is_needed(same));
            let stays = is_needed && !superseded.contains(&delete.seq);
            if !stays && (is_needed || has_history) {
                breaks_old_reads = true;
            }
            stays
        };

        // Filter the edit's new range deletes, and then those that the manifest already has.
        edit.range_deletes.retain(&mut stays);
        for delete in durable.range_deletes.values() {
            if !stays(delete) {
                edit.forgotten.push(delete.seq);
            }
        }

        if breaks_old_reads && horizon > durable.oldest_readable {
            edit.oldest_readable = edit.oldest_readable.max(Some(horizon));
        }
    }

    /// Removes the range deletes that an edit left out or forgot. Call it once the edit is durable.
    pub fn settled(&mut self, durable: &State) {
        // A range delete above the flushed sequence number is still in a memtable, and stays.
        let gone = |seq| seq <= durable.last_seq.0 && !durable.range_deletes.contains_key(&seq);

        // Check first, because `make_mut` copies the set if a reader or a job shares it.
        if self.all.iter().any(|delete| gone(delete.seq)) {
            Arc::make_mut(&mut self.all).forget(gone);
        }
    }
}
