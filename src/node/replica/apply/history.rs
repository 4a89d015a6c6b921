//! [`History`]: how long old versions stay readable.
//!
//! The *floor* is a replicated sequence number
//! ([`Replicated::floor`](beachdb_store::apply::Replicated::floor)). Every node keeps all
//! versions from the floor on, and for each key the newest version before it. So a read at the
//! floor or above it works on every node, and a read below it fails on every node. The exception is
//! a stale transaction. It may read the state just before the floor, which shows the keys of a
//! range delete at the floor.
//!
//! ```text
//!  first entry of a new cluster ─────────────────────▶ apply: floor = 1
//!  writes ──▶ marks (time, sequence number) ──▶ a mark is older than `--history`
//!         ──▶ the leader proposes FLOOR ─────────────▶ apply: floor = number of the mark
//! ```
//!
//! With `--history auto`, the floor follows the marks of ten minutes ago, but only as far as the
//! [`Budget`] requires. It passes these marks if the history outgrows the free space.
//!
//! A cluster that an earlier version has created may have no floor yet. Its first transaction or
//! lease begins the history, and so does the FLOOR that the leader proposes for the first WATCH.
//!
//! Invariants:
//! - Without a floor, flushes and compactions drop versions as if this file did not exist.
//! - The floor never decreases, and is never above the last applied entry.
//! - Apply alone sets the floor. The clock only decides when the leader proposes it.
//! - Nothing is proposed if nothing was written since the last floor. A FLOOR entry itself does not
//!   count.
//!
//! If a new floor cannot help, a replica drops part of its own history
//! ([`History::shorten`]). It then refuses to read that part. This happens in three cases:
//! - Apply stops at a limit of live range deletes, and the floor that releases them is a later
//!   entry.
//! - The disk is full, and this node either is not the leader or cannot log a floor.
//! - The disk is full, and the floor has reached the last write. This write may be a large delete.
//!
//! A full disk shortens the history only as far as this frees space ([`Budget::useful_floor`]).
//!
//! [`Cuts`] records each floor that comes early, and each part that a replica drops by itself.
//!
//! Every node keeps marks, so a new leader continues where the old one stopped. After a restart the
//! marks begin again, and versions live longer by this.

use super::history_budget::{Budget, CROWDED_MEASURE_EVERY_NS};
use super::history_cuts::{CutReason, Cuts};
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{AUTO_HISTORY_NS, DEFAULT_HISTORY_NS, MAX_RANGE_DELETES};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::JobId;
use beachdb_proto::documents::HistoryCut;
use beachdb_store::kv::ReadFault;
use std::collections::VecDeque;

/// The floor rises at most this often within the time of the history.
const STEPS: u64 = 60;
/// The shortest time between two marks.
const MARK_NS_MIN: u64 = 10_000_000_000;
/// Most marks. There can be more than [`STEPS`] after the time of the history was changed.
const MAX_MARKS: usize = 256;
/// The shortest time between two proposals, unless the history is about to fill the disk.
const RETRY_NS: u64 = 1_000_000_000;
/// If the history has fewer sequence numbers, [`History::shorten`] keeps only the last second.
const SHORTEST: u64 = 1_024;

/// The times of past writes, from which the next floor follows.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// A watch waits for the history to begin.
    is_wanted: bool,
    /// The last sequence number that a client's write got.
    changed: SequenceNumber,
    /// The value of `changed` at the last check for a due floor.
    checked: SequenceNumber,
    /// Samples of `changed`, with their times. Both ascend, and all numbers are above the floor.
    marks: VecDeque<(Nanos, SequenceNumber)>,
    /// The time of the last mark that the floor has reached; `None` if this node does not know it.
    floor_at: Option<Nanos>,
    /// The last mark, even if it is no longer in `marks`.
    last_mark: Option<(Nanos, SequenceNumber)>,
    /// Nothing is proposed before this time.
    next_try: Nanos,
    /// This replica drops nothing more of its own history before this time.
    next_shortening: Nanos,
    /// The last sequence number when this replica last tried to drop a part of its history.
    shortened_at: SequenceNumber,
    budget: Budget,
    /// The size of the history while space is short.
    full_disk: Budget,
    /// Its size while it may exceed the free space.
    small_disk: Budget,
    cuts: Cuts,
}

/// For how long the history is kept at least, unless it is cut.
const fn kept_ns(core: &Core) -> u64 {
    match core.config.history_ns {
        AUTO_HISTORY_NS => DEFAULT_HISTORY_NS,
        ns => ns,
    }
}

impl History {
    /// A client's write was applied; `last` is its last sequence number.
    pub const fn changed(&mut self, last: SequenceNumber) {
        self.changed = last;
    }

    /// Starts over with a new state, whose last sequence number is `last`.
    pub fn begin(&mut self, last: SequenceNumber) {
        *self =
            Self { is_wanted: self.is_wanted, changed: last, cuts: self.cuts, ..Self::default() };
    }

    /// How often this process has cut the history.
    pub const fn cuts(&self) -> u64 {
        self.cuts.count()
    }

    /// The last cut, while the history is shorter because of it.
    pub fn last_cut(&self, core: &Core, now: Nanos) -> Option<HistoryCut> {
        self.cuts.status(now, kept_ns(core))
    }

    /// The age of the floor; `None` if this node has no mark from that time.
    pub fn length_ms(&self, now: Nanos) -> Option<u64> {
        self.floor_at.map(|at| now.since(at) / 1_000_000)
    }

    /// Notes the time of the last write, if a new mark is due, and forgets the marks that the floor
    /// has reached. `is_short`: as for [`History::due`].
    fn mark(&mut self, now: Nanos, keep_ns: u64, floor: SequenceNumber, is_short: bool) {
        let every_ns = if is_short { RETRY_NS } else { (keep_ns / STEPS).max(MARK_NS_MIN) };
        let is_due =
            self.last_mark.is_none_or(|(at, seq)| seq < self.changed && now.since(at) >= every_ns);
        if is_due {
            if self.marks.len() == MAX_MARKS {
                self.marks.pop_front();
            }
            self.marks.push_back((now, self.changed));
            self.last_mark = self.marks.back().copied();
        }
        while let Some((at, _)) = self.marks.pop_front_if(|(_, seq)| *seq <= floor) {
            self.floor_at = Some(at);
        }
    }

    /// The floor that is due. `is_short`: old versions hold up writes, so half of the history ends
    /// now.
    fn due(&self, now: Nanos, keep_ns: u64, is_short: bool) -> Option<SequenceNumber> {
        let old = self.marks.partition_point(|(at, _)| at.plus(keep_ns) <= now);
        let old = if is_short { old.max(self.marks.len().div_ceil(2)) } else { old };
        old.checked_sub(1).map(|last| self.marks[last].1)
    }

    /// The job `id` has measured the history.
    pub fn measured(&mut self, id: JobId, floor: &Result<SequenceNumber, ReadFault>) {
        for budget in [&mut self.budget, &mut self.full_disk, &mut self.small_disk] {
            budget.measured(id, floor);
        }
    }

    /// A watch waits for the first FLOOR.
    pub const fn request(&mut self) {
        self.is_wanted = true;
    }

    /// Whether the first FLOOR is to be proposed.
    fn is_awaited(&self, core: &Core) -> bool {
        self.is_wanted && core.replicated.floor().is_none()
    }

    /// Drops the older half of this replica's history, once in a while, but nothing from `limit`
    /// on.
    pub fn shorten(&mut self, core: &mut Core, now: Nanos, limit: SequenceNumber, why: CutReason) {
        let Some(floor) = core.replicated.local_floor() else { return };
        let last = core.machine.last_seq();
        if now < self.next_shortening || floor > last || floor >= limit {
            return;
        }
        self.next_shortening = now.plus(RETRY_NS);
        let half = (last.0 - floor.0) / 2;
        let mut to = SequenceNumber(floor.0 + half);
        // Watches need a moment to get the newest changes.
        let aged = std::mem::replace(&mut self.shortened_at, last);
        if half < SHORTEST {
            to = to.max(aged.next());
        }
        let to = to.min(limit);
        if to <= floor {
            return;
        }
        // A read from here on may be rounded down to the state just before.
        let to = core.replicated.timeline().whole_after(to.prev()).next();
        core.replicated.shorten_history(&mut core.machine, to);
        self.cuts.add(now, why, to);
    }

    /// Whether requests may have made a floor due. Fast writes can fill a small disk, or reach the
    /// limit of range deletes, before the next tick.
    pub fn may_be_due(&self, core: &Core) -> bool {
        self.is_awaited(core) || self.checked < self.changed
    }

    /// Returns the floor that this node is to propose now. If Raft refuses it, it is due again
    /// later.
    pub fn due_floor(&mut self, core: &mut Core, space: &Space, now: Nanos) -> Option<WriteBatch> {
        self.checked = self.changed;
        let is_auto = core.config.history_ns == AUTO_HISTORY_NS;
        let keep_ns = kept_ns(core);
        let floor = core.replicated.floor();

        // Old versions need disk space, and a range delete counts towards the limit until the floor
        // has passed it. The history may end early up to `early_limit`.
        let mut useful = SequenceNumber::ZERO;
        if floor.is_some() && space.drops_history(core) {
            useful = self.full_disk.useful_floor(core, now);
        }
        let has_many_deletes = core.machine.range_deletes() >= MAX_RANGE_DELETES / 2;
        let early_limit = if has_many_deletes { SequenceNumber::MAX } else { useful };
        let is_short = floor.is_some_and(|floor| floor < early_limit);
        if let Some(floor) = floor {
            self.mark(now, keep_ns, floor, is_short);
        }
        let leads = core.is_running_leader();
        let floor_helps = leads && !space.log_is_full() && floor < Some(self.changed);
        if !floor_helps {
            self.shorten(core, now, useful, CutReason::DiskSpace);
        }
        if !leads || space.log_is_full() || now < self.next_try {
            return None;
        }
        let mut pause_ns = RETRY_NS;
        let aged = self.due(now, keep_ns, false);
        let next = match floor {
            None => self.is_awaited(core).then_some(SequenceNumber::ZERO),
            Some(_) if is_short => self.due(now, keep_ns, true).map(|next| next.min(early_limit)),
            Some(floor) if is_auto => {
                let old = aged.map(|aged| aged.min(self.budget.floor(core, space, now)));
                // Apply raises no floor beyond the last write, so a higher one would stay due.
                let crowding = self.small_disk.floor_for_space(core, space, now);
                let crowding = crowding.min(Some(core.machine.last_seq()));
                if crowding > old {
                    pause_ns = CROWDED_MEASURE_EVERY_NS;
                }
                old.max(crowding).filter(|next| *next > floor)
            }
            Some(_) => aged,
        };
        let next = next?;
        self.next_try = now.plus(pause_ns);

        // An automatic history also keeps older versions while they fit in its budget.
        if floor.is_some() && (Some(next) > aged || (is_auto && is_short)) {
            let why = if has_many_deletes { CutReason::RangeDeletes } else { CutReason::DiskSpace };
            self.cuts.add(now, why, next);
        }

        // The apply step would round a number inside a batch down, and free too little.
        Some(WriteBatch::floor(core.replicated.timeline().whole_after(next)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn at(s: u64) -> Nanos {
        Nanos(s * S)
    }

    /// One write a second, and a floor whenever one is due.
    fn floors(keep_s: u64, writes_s: u64, end_s: u64) -> Vec<(u64, u64)> {
        let mut history = History::default();
        let mut floor = SequenceNumber(0);
        let mut floors = vec![];
        for s in 1..=end_s {
            if s <= writes_s {
                history.changed(SequenceNumber(s));
            }
            history.mark(at(s), keep_s * S, floor, false);
            assert!(history.marks.len() <= STEPS as usize + 2, "{}", history.marks.len());
            if let Some(next) = history.due(at(s), keep_s * S, false) {
                assert!(next > floor);
                floor = next;
                floors.push((s, next.0));
            }
        }
        floors
    }

    #[test]
    fn history_floor_follows_the_writes_after_its_time() {
        let floors = floors(600, 1_000, 3_000);
        for (s, floor) in &floors {
            assert!(floor + 600 <= *s, "what was readable {floor} {s}");
            assert!(floor + 600 + 12 >= *s || *floor == 1_000, "{floor} {s}");
        }
        assert_eq!(floors.last().unwrap().1, 1_000, "the last write is reached");
        assert!(floors.len() <= 102, "{}", floors.len());
    }

    #[test]
    fn history_floor_rests_while_nothing_is_written() {
        let floors = floors(0, 30, 10_000);
        assert!((2..=5).contains(&floors.len()), "{floors:?}");
    }

    #[test]
    fn history_ends_early_when_old_versions_hold_up_writes() {
        let mut history = History::default();
        let keep = 3_600 * S;
        for n in 1..=8 {
            history.changed(SequenceNumber(n));
            history.mark(at(n * 100), 600 * S, SequenceNumber(0), false);
        }
        assert_eq!((history.due(at(800), keep, false), history.length_ms(at(800))), (None, None));
        assert_eq!(history.due(at(800), keep, true), Some(SequenceNumber(4)));
        history.mark(at(801), 600 * S, SequenceNumber(7), false);
        assert_eq!(history.length_ms(at(801)), Some(101_000), "since 700 s");
        assert_eq!(history.due(at(801), keep, true), Some(SequenceNumber(8)));
        history.mark(at(802), 600 * S, SequenceNumber(8), false);
        assert_eq!(history.due(at(802), keep, true), None);
        history.changed(SequenceNumber(9));
        history.mark(at(803), 600 * S, SequenceNumber(8), true);
        assert_eq!(history.due(at(803), keep, true), Some(SequenceNumber(9)), "it does not wait");
    }
}
