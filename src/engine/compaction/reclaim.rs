//! [`Reclaim`]: frees the space of hidden versions, even if the disk is nearly full.
//!
//! The [policy](super::policy) knows only the sizes of sstables. It needs space for all inputs of
//! a compaction, and does not know which of their versions are hidden. So the engine measures them:
//!
//! ```text
//!  read an sstable beside the newer ones ─┬─ nothing is live ──▶ an edit drops it
//!                                         ├─ a part is hidden ─▶ it is written without it
//!                                         └─ nearly all is live ▶ it stays
//! ```
//!
//! A rewrite needs space only for the live part of one sstable. An sstable of level 0 cannot be
//! rewritten in place, because its file number determines its age. The oldest sstables of level 0
//! move down instead.
//!
//! While there is enough space, the [census](crate::space::census) replaces these measurements.
//! Only a large gain is worth a rewrite.
//!
//! Invariants:
//! - A version that is hidden at a horizon is hidden at every later one. So a measurement stays
//!   valid while other sstables change, and never reports too little live data.
//! - A *round* measures each sstable once. The next round begins only after the horizon has risen,
//!   so a full database that receives no writes does not repeat its measurements.

use super::policy::{Pick, Reason, View};
use crate::manifest::version::LiveTable;
use crate::space::census::Census;
use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A rewrite must free at least one in this many bytes.
const GAIN_SHARE: u64 = 16;
/// The same while there is enough space: for an idle database, and for one with writers.
const IDLE_GAIN_SHARE: u64 = 4;
const BUSY_GAIN_SHARE: u64 = 2;
/// Such a rewrite must also free at least the size of a full sstable divided by this.
const TABLE_SHARE: u64 = 64;

/// The result of reading one sstable beside the newer ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub horizon: SequenceNumber,
    /// The estimated size of the sstable without its hidden versions; 0 only if all are hidden.
    pub live_bytes: u64,
}

pub(super) enum Task {
    /// A compaction that may write as much as it reads.
    Compact(Pick),
    /// The measurement of the pick's only sstable.
    Measure(Pick),
    /// A compaction that also omits what newer sstables hide, and writes about `live_bytes`.
    Rewrite { pick: Pick, live_bytes: u64 },
}

/// The measurements of the sstables, and the choice of the next task that frees space.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// By file number.
    pub measurements: BTreeMap<u64, Measurement>,
    /// The horizon at which the present round began.
    round: SequenceNumber,
    /// The most that a rewrite may write, after one has found no space. It is reset when the free
    /// space may have grown.
    pub budget: Option<u64>,
}

impl Reclaim {
    /// The next task; `None` if no space can be freed at this horizon within the budget.
    pub fn next_task(&mut self, view: &View<'_>) -> Option<Task> {
        if let Some(task) = self.in_place(view) {
            return Some(task);
        }
        // Level 0 waits for all of its measurements, so that one step takes many sstables.
        let due = self.due(view);
        if due.is_none_or(|sstable| sstable.meta.level > 0)
            && let Some(task) = self.level_0(view)
        {
            return Some(task);
        }
        let due = due.or_else(|| {
            self.begin_round(view);
            self.due(view)
        });
        due.map(|sstable| Task::Measure(alone(sstable)))
    }

    /// The task that frees the most garbage, if that is worth its writes.
    pub fn by_census(&self, view: &View<'_>, census: &Census) -> Option<Task> {
        let share = if view.quiet { IDLE_GAIN_SHARE } else { BUSY_GAIN_SHARE };
        let least = view.options.table_bytes.div_ceil(TABLE_SHARE);
        // The newer versions that hide the garbage may be in an unreadable sstable.
        if !view.avoided.is_empty() {
            return None;
        }

        let below = view.version.tables().filter(|sstable| sstable.meta.level > 0);
        let below = below.filter(|sstable| census.hidden_bytes(sstable, view.horizon) >= least);
        let picks = below.map(alone).chain(view.level_0(Reason::Released, false));
        let gains = picks.map(|pick| {
            (pick.inputs().map(|it| census.hidden_bytes(it, view.horizon)).sum::<u64>(), pick)
        });
        let worthwhile = gains.filter(|(gain, pick)| {
            *gain >= least.max(pick.bytes() / share) && self.fits(pick.bytes() - gain + 1)
        });

        // The samples may have missed a live version, so the output is never assumed to be empty.
        let (gain, pick) = worthwhile.max_by_key(|(gain, _)| *gain)?;
        Some(Task::Rewrite { live_bytes: pick.bytes() - gain + 1, pick })
    }

    fn begin_round(&mut self, view: &View<'_>) {
        self.round = view.horizon;
        let numbers = view.version.tables().map(|sstable| sstable.meta.number);
        self.measurements =
            numbers.filter_map(|n| Some((n, *self.measurements.get(&n)?))).collect();
    }

    /// The next sstable to measure in this round, newest first.
    fn due<'a>(&self, view: &View<'a>) -> Option<&'a Arc<LiveTable>> {
        let round = self.round.min(view.horizon);
        view.version.tables().find(|sstable| {
            sstable.meta.smallest_seq <= view.horizon.0
                && !view.is_avoided(sstable)
                && self.last_of(view, sstable).is_none_or(|it| it.horizon < round)
        })
    }

    /// The last measurement of an sstable, unless a new pin has lowered the horizon since then.
    fn last_of(&self, view: &View<'_>, sstable: &LiveTable) -> Option<&Measurement> {
        self.measurements.get(&sstable.meta.number).filter(|it| it.horizon <= view.horizon)
    }

    fn live_bytes(&self, view: &View<'_>, sstable: &LiveTable) -> u64 {
        self.last_of(view, sstable).map_or(sstable.meta.bytes, |it| it.live_bytes)
    }

    fn fits(&self, bytes: u64) -> bool {
        self.budget.is_none_or(|budget| bytes <= budget)
    }

    /// Drops an sstable, or rewrites it in its level: the one with the least live data.
    fn in_place(&self, view: &View<'_>) -> Option<Task> {
        let readable = view.version.tables().filter(|sstable| !view.is_avoided(sstable));
        let sized = readable.map(|sstable| (self.live_bytes(view, sstable), sstable));
        let worthwhile = sized.filter(|(live, sstable)| {
            *live == 0 || (sstable.meta.level > 0 && is_gain(sstable.meta.bytes, *live))
        });
        match worthwhile.min_by_key(|(live, _)| *live)? {
            (0, sstable) => Some(Task::Compact(Pick { drops: true, ..alone(sstable) })),
            (live_bytes, sstable) => {
                self.fits(live_bytes).then(|| Task::Rewrite { pick: alone(sstable), live_bytes })
            }
        }
    }

    /// Moves the oldest sstables of level 0 down, as many as fit the budget.
    fn level_0(&self, view: &View<'_>) -> Option<Task> {
        let live_of = |sstables: &[Arc<LiveTable>]| -> u64 {
            sstables.iter().map(|sstable| self.live_bytes(view, sstable)).sum()
        };
        let bytes = view.shape.levels[0].bytes;
        let live = live_of(view.version.level(0));
        // A few small sstables are not worth a rewrite of the level below.
        if !is_gain(bytes, live) || bytes - live < view.options.table_bytes / GAIN_SHARE {
            return None;
        }
        let mut pick = View { budget: None, ..*view }.level_0(Reason::Released, false)?;
        if pick.output > 1 && !self.fits(live_of(&pick.upper) + live_of(&pick.lower)) {
            // The level above the base level is empty.
            pick.output -= 1;
            pick.lower.clear();
        }
        while !pick.upper.is_empty() {
            let live_bytes = live_of(&pick.upper) + live_of(&pick.lower);
            if self.fits(live_bytes) {
                return Some(Task::Rewrite { pick, live_bytes });
            }
            pick.upper.remove(0);
        }
        None
    }
}

const fn is_gain(bytes: u64, live_bytes: u64) -> bool {
    (bytes - live_bytes) * GAIN_SHARE >= bytes
}

/// The pick of one sstable that stays in its level.
fn alone(sstable: &Arc<LiveTable>) -> Pick {
    Pick::in_place(Reason::Released, sstable.meta.level, vec![Arc::clone(sstable)])
}
