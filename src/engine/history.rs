//! History: the versions that stay readable although newer ones exist.
//!
//! ```text
//!  versions of a key   90  70  50  30  10    floor 60: the horizon of flush and compaction is 59
//!                      └─ stay ─┘  └ go ─┘   for reads at 60 and above, and changes from 60 on
//! ```
//!
//! The owner sets the *floor*, and raises it as time passes. Flushes and compactions may drop only
//! what is hidden just below the floor ([`Engine::horizon`]). A tombstone at the floor therefore
//! stays, and so does the value before it.
//!
//! The floor is not on the disk. The owner may learn a floor after a restart that is lower than the
//! last one before it. So every edit that drops a change raises the oldest readable sequence
//! number, and [`Engine::changes`] refuses what is not above that.
//!
//! Invariants:
//! - A read at the floor or above finds its versions without a pin, and [`Engine::changes`] finds
//!   every change from the floor on.
//! - A range delete at the floor or above is live, even if no sstable needs it any more.
//! - Without a floor, versions and range deletes are dropped as if this file did not exist.

use super::Engine;
use super::edit::VersionEdit;
use super::flush::Flush;
use beachdb_base::SequenceNumber;

impl Engine {
    /// Keeps every version from `floor` on, and for each key the newest one before it. `None`: no
    /// history.
    ///
    /// After [`Engine::open`] and after the install of a snapshot, the owner sets the floor again
    /// before it starts a flush or a compaction.
    ///
    /// The first floor must be above every sequence number that was assigned before this call,
    /// because a running flush may drop older versions. So it is at least the number of the log
    /// entry that introduces it. Later floors are never lower.
    pub fn keep_history(&mut self, floor: Option<SequenceNumber>) {
        if floor == self.history {
            return;
        }
        debug_assert!(
            floor.is_none_or(|floor| floor > self.dropped_at),
            "history from {floor:?} on is not complete: versions up to {} may be gone",
            self.dropped_at
        );
        let horizon = self.compaction_horizon();
        let in_memory = self.horizon(self.last_seq);
        if self.history.is_none() {
            // An earlier process may have kept any of them for its history.
            self.range_deletes_kept_above = Some(SequenceNumber::ZERO);
        }
        self.history = floor;
        if self.compaction_horizon() > horizon {
            self.look_for_compactions();
        }
        self.released_after = Some(self.released_after.unwrap_or(in_memory));
        self.forget_range_deletes();
    }

    /// Writes an edit that forgets range deletes which were only kept for the history or for a pin
    /// in it, unless the manifest is in use. Without this edit they would count towards the limit
    /// until the next flush.
    pub(super) fn forget_range_deletes(&mut self) {
        let may_write = self.may_forget_range_deletes()
            && self.has_manifest
            && self.incoming.is_none()
            && matches!(self.flush, Flush::Idle)
            && self.manifest_is_free();
        if may_write {
            let install = self.change_for(VersionEdit::default(), None, false);
            self.submit_install(install);
        }
    }

    /// Whether the manifest has range deletes that the last edit kept for readers, and that no
    /// reader needs any more.
    fn may_forget_range_deletes(&self) -> bool {
        let Some(kept_above) = self.range_deletes_kept_above else { return false };
        let last = self.durable.last_seq;
        // Without a history, no range delete is kept for readers.
        let horizon = if self.history.is_some() { self.horizon(last) } else { last };
        horizon > kept_above
            && self.durable.range_deletes.range(kept_above.next().0..=horizon.0).next().is_some()
    }

    /// The floor; `None`: no history.
    #[must_use]
    pub const fn history_floor(&self) -> Option<SequenceNumber> {
        self.history
    }

    /// Every change with this sequence number or a later one is still there.
    pub(super) fn oldest_change(&self) -> SequenceNumber {
        let floor = self.history.unwrap_or_else(|| self.last_seq.next());
        floor.max(self.oldest_readable_seq().next())
    }

    /// The horizon of the rows under the reserved prefix, which have no history.
    pub(super) fn row_horizon(&self) -> SequenceNumber {
        self.oldest_pin().unwrap_or(self.last_seq)
    }

    /// Nobody can ask for what is hidden at this sequence number: the smallest of `last`, the
    /// oldest pin, and the number before the floor.
    pub(super) fn horizon(&self, last: SequenceNumber) -> SequenceNumber {
        let before = |floor: SequenceNumber| {
            if beachdb_base::planted!(HorizonIsFloor) { floor } else { floor.prev() }
        };
        let needed = self.oldest_pin().into_iter().chain(self.history.map(before));
        needed.fold(last, SequenceNumber::min)
    }
}
