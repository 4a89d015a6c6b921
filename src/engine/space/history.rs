//! History: the versions that stay readable although newer ones exist.
//!
//! ```text
//!  versions of a key   90  70  50  30  10    floor 60: the horizon of flush and compaction is 59
//!                      └─ stay ─┘  └ go ─┘   for reads at 60 and above, and changes from 60 on
//! ```
//!
//! The owner sets the *floor*, and raises it as time passes. Flushes and compactions may drop only
//! what is hidden just below the floor ([`History::horizon`]). A tombstone at the floor therefore
//! stays, and so does the value before it.
//!
//! The floor is not on the disk. The owner may learn a floor after a restart that is lower than the
//! last one before it. So every edit that drops a change raises the oldest readable sequence
//! number, and `Engine::changes` refuses what is not above that.
//!
//! Invariants:
//! - A read at the floor or above finds its versions without a pin, and `Engine::changes` finds
//!   every change from the floor on.
//! - A range delete at the floor or above is live, even if no sstable needs it any more.
//! - Flushes and compactions keep every version that a reader at a *pin* can see. Without a floor,
//!   only pins keep old versions.

use crate::EngineStats;
use crate::manifest::state::State;
use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;

/// The sequence numbers that readers may still ask for.
#[derive(Default)]
pub(crate) struct History {
    /// The read snapshots: for each sequence number, the count of its pins, which is at least 1.
    pins: BTreeMap<SequenceNumber, usize>,
    floor: Option<SequenceNumber>,
    /// A flush or a compaction of this process may have dropped versions that are hidden at this
    /// sequence number, or lower ones.
    dropped_at: SequenceNumber,
    /// The horizon before the floor last rose, until the next tick has seen it.
    released_after: Option<SequenceNumber>,
}

impl History {
    /// Every version from here on is kept. `None`: no history.
    pub const fn floor(&self) -> Option<SequenceNumber> {
        self.floor
    }

    /// Changes the floor. `horizon` is that of the memtables before this change.
    pub fn set_floor(&mut self, floor: Option<SequenceNumber>, horizon: SequenceNumber) {
        debug_assert!(
            floor.is_none_or(|floor| floor > self.dropped_at),
            "history from {floor:?} on is not complete: versions up to {} may be gone",
            self.dropped_at
        );
        self.floor = floor;
        self.released_after.get_or_insert(horizon);
    }

    /// The earlier horizon, if the floor has changed since the last call.
    pub const fn take_released(&mut self) -> Option<SequenceNumber> {
        self.released_after.take()
    }

    pub fn pin(&mut self, seq: SequenceNumber) {
        *self.pins.entry(seq).or_insert(0) += 1;
    }

    pub fn is_pinned(&self, seq: SequenceNumber) -> bool {
        self.pins.contains_key(&seq)
    }

    /// Removes one pin of `seq`, and returns whether it was the last one.
    pub fn unpin(&mut self, seq: SequenceNumber) -> bool {
        match self.pins.get_mut(&seq) {
            Some(1) => return self.pins.remove(&seq).is_some(),
            Some(count) => *count -= 1,
            None => debug_assert!(false, "snapshot {seq} is released but was not pinned"),
        }
        false
    }

    /// Lets a job drop the versions that are hidden at `horizon`. Call it before the job starts, so
    /// that no reader pins such a version in the meantime.
    pub fn allow_drops(&mut self, horizon: SequenceNumber) {
        self.dropped_at = self.dropped_at.max(horizon);
    }

    /// Whether no job can have dropped a version that a reader at `seq` sees.
    pub fn is_whole_at(&self, seq: SequenceNumber, durable: &State) -> bool {
        seq >= self.dropped_at.max(durable.oldest_readable)
    }

    /// The oldest pinned sequence number that is still readable: versions from there on stay.
    pub fn oldest_pin(&self, durable: &State) -> Option<SequenceNumber> {
        self.pins.range(durable.oldest_readable..).next().map(|(seq, _)| *seq)
    }

    /// The oldest sequence number that a reader may still need: the smallest of `last`, the oldest
    /// pin, and the number before the floor.
    pub fn horizon(&self, last: SequenceNumber, durable: &State) -> SequenceNumber {
        let pinned = self.oldest_pin(durable).unwrap_or(last).min(last);
        let Some(floor) = self.floor else { return pinned };
        pinned.min(if beachdb_base::planted!(HorizonIsFloor) { floor } else { floor.prev() })
    }

    pub fn report(&self, stats: &mut EngineStats) {
        stats.snapshots = self.pins.values().map(|&n| n as u64).sum();
        stats.oldest_snapshot = self.pins.keys().next().map(|seq| seq.0);
    }
}
