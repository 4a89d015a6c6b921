//! What to compact next: [`CompactionPolicy`], and its only implementation, [`Leveled`].
//!
//! # Targets, from the bottom
//! Level 6 is as large as it is. Each level above has a target of a tenth of the one below, up to
//! the first whose target is at most [`CompactionOptions::base_bytes`]: that is the *base level*,
//! into which level 0 is compacted, and the levels between 0 and it are empty. So a small database
//! has levels 0 and 6 only, about 90 % of all data is in the bottom level at any size, and what is
//! not live is at most about a tenth, beside what pinned snapshots keep.
//!
//! ```text
//!   bottom 800 MiB     0 ──────────────────────────▶ 6
//!   bottom   5 GiB     0 ─────────────────▶ 5 (512 MiB) ▶ 6
//!   bottom 100 GiB     0 ────────▶ 4 (1 GiB) ▶ 5 (10 GiB) ▶ 6
//! ```
//!
//! A compaction of level 0 reads and writes the whole base level, because the sstables of level 0
//! contain keys from the whole range. So level 0 waits until it is as large as the base level, but
//! never for more than twice [`CompactionOptions::l0_tables`]. 10 M random puts are then written 3
//! times instead of 4.
//!
//! # What is picked, in this order
//! 1. The level with the highest *score* of 1 or more. The score is the level's size over its
//!    target; for level 0 it is the number of sstables over the number that it waits for. Within a
//!    level, the sstable that overlaps least with the next level, relative to its size, is picked.
//! 2. An sstable with many tombstones, wherever it is; in the bottom level it is rewritten in
//!    place.
//! 3. An sstable with any tombstone, after as many sequence numbers as there are versions in all
//!    sstables have passed since its newest version. So every tombstone reaches the bottom level
//!    and is removed there, at a bounded cost and without a clock.
//! 4. An sstable of the bottom level in which pinned snapshots kept a tenth of the versions or
//!    more, once they are gone: it is rewritten in place.
//! 5. An sstable in which a range delete at or below the horizon may hide something, so that the
//!    range delete can be forgotten.
//! 6. Level 0 with two or more sstables, while the database is idle and the next level is not much
//!    larger. Reads then search one sstable instead of several.
//!
//! A compaction of level 0 takes its oldest sstables, at most [`MAX_L0_TABLES`] times the number
//! that starts one: a directory with hundreds of them is worked off in bounded steps.
//!
//! # Short of space
//! When the disk has no room for what is picked, picks are bounded by the room there is: rewrites
//! that drop something first, then what fits of the levels that are due. A compaction of level 0
//! that does not fit, because it overlaps with too much below, goes into the level above, when that
//! is empty: it costs only the room of level 0, and its outputs end where a few sstables below end,
//! so that each can go down on its own.
//!
//! If the inputs of every compaction exceed the free space, the engine measures the live data of
//! each sstable. It then rewrites only this data (`reclaim`).
//!
//! Sstables that overlap with no sstable of the next level are *moved* with an edit, and without
//! I/O. Sstables in which range deletes hide all entries from all readers are *dropped* in the same
//! way. This comes before all other picks, and needs almost no space.
//!
//! A policy is a function of what it is shown: the same sstables, the same pick.

use super::super::edit::MAX_LEVELS;
use super::super::range_delete::RangeDeletes;
use super::super::version::{LiveTable, Tables, Version};
use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Each level's target over that of the one above.
pub const FAN_OUT: u64 = 10;
/// The level at the bottom.
pub const BOTTOM: u8 = MAX_LEVELS - 1;
/// An sstable of the next level but one may not be overlapped by more than this many sstables'
/// worth, or the compaction of the output would become too large later.
pub const MAX_GRANDPARENT_TABLES: u64 = 10;
/// Most sstables of level 0 in one compaction, in units of those that start one.
pub const MAX_L0_TABLES: usize = 4;
/// Most sstables that one edit takes away because range deletes hide all of them. On a disk that is
/// full to the last block the edit has to fit behind the others in the manifest's, and the loop
/// looks for each of them among all sstables.
pub const MAX_COVERED_TABLES: usize = 64;
/// Share of tombstones, one of so many, at which an sstable above the bottom is picked for them.
const TOMBSTONE_SHARE: u64 = 2;
/// The same in the bottom level, where it is rewritten.
const BOTTOM_TOMBSTONE_SHARE: u64 = 5;
/// The same in the bottom level once the sstable is old.
const OLD_BOTTOM_TOMBSTONE_SHARE: u64 = 32;

/// Sizes. The defaults are for use; tests take small ones, so that all levels come about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionOptions {
    /// Whether compaction starts automatically. Manual compaction works with either value.
    pub automatic: bool,
    /// The size at which an output sstable is finished and the next one begins.
    pub table_bytes: u64,
    /// The largest target size of the base level.
    pub base_bytes: u64,
    /// The number of sstables at which level 0 is compacted. If the base level is larger than they
    /// are, it is twice this number.
    pub l0_tables: usize,
    /// The smallest number of sequence numbers after which an sstable counts as old.
    pub min_age: u64,
}

impl Default for CompactionOptions {
    fn default() -> Self {
        Self {
            automatic: true,
            table_bytes: 64 << 20,
            base_bytes: 1 << 30,
            l0_tables: 4,
            min_age: 1 << 20,
        }
    }
}

/// Why a compaction was picked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The level is above its target.
    Score,
    /// Many tombstones.
    Tombstones,
    /// Old tombstones.
    Age,
    /// Versions that no pinned snapshot and no history needs any more.
    Released,
    /// A range delete may hide something in it.
    RangeDelete,
    /// The database is idle, and reads have to search several sstables of level 0.
    Quiet,
    /// It was asked for.
    Manual,
}

/// A compaction to do.
#[derive(Clone, Debug)]
pub struct Pick {
    /// Why.
    pub reason: Reason,
    /// The level of `upper`.
    pub level: u8,
    /// The level of `lower` and of the output; `level` itself for a rewrite.
    pub output: u8,
    /// Sstables of `level`: all of level 0 that are at or before the newest of them, newest first;
    /// neighbours otherwise.
    pub upper: Vec<Arc<LiveTable>>,
    /// All sstables of `output` that share keys with `upper`, by key; none for a rewrite.
    pub lower: Vec<Arc<LiveTable>>,
    /// Whether `upper` can go to `output` as it is.
    pub moves: bool,
    /// Whether `upper` goes, and nothing comes of it.
    pub drops: bool,
}

impl Pick {
    /// All sstables that it takes.
    pub fn inputs(&self) -> impl Iterator<Item = &Arc<LiveTable>> {
        self.upper.iter().chain(&self.lower)
    }

    /// Their bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.inputs().map(|t| t.meta.bytes).sum()
    }

    /// Whether an edit is all that it takes: no sstable is read or written.
    #[must_use]
    pub const fn is_edit(&self) -> bool {
        self.moves || self.drops
    }
}

/// What a policy is shown.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The sstables.
    pub version: &'a Version,
    /// Their sizes and targets.
    pub shape: &'a Shape,
    /// The sizes wanted.
    pub options: &'a CompactionOptions,
    /// What is hidden at this sequence number may go.
    pub horizon: SequenceNumber,
    /// The last sequence number in an sstable.
    pub last_seq: SequenceNumber,
    /// The range deletes that are live.
    pub range_deletes: &'a RangeDeletes,
    /// Sstables that cannot be read, by number: they are left alone.
    pub avoided: &'a BTreeMap<u64, super::Avoided>,
    /// Most bytes that a compaction may write; `None` = the disk has room for all of them.
    pub room: Option<u64>,
    /// Nobody has written for a while.
    pub quiet: bool,
    /// How often in a row the room was not enough.
    pub tries: u32,
}

/// Decides what is compacted next.
pub trait CompactionPolicy: Send + Sync + fmt::Debug {
    /// Sizes, targets, scores, and debt of `version`.
    fn shape(&self, version: &Version, options: &CompactionOptions) -> Shape;
    /// The next compaction; `None` when all is well.
    fn pick(&self, view: &View<'_>) -> Option<Pick>;
}

/// One level as a policy sees it.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct LevelShape {
    /// Sstables.
    pub tables: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Their bytes when all is well; 0 = the level should be empty. Meaningless for level 0.
    pub target: u64,
    /// The level must be compacted if this is 1 or more.
    pub score: f64,
}

/// All levels as a policy sees them.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Shape {
    /// By level.
    pub levels: [LevelShape; MAX_LEVELS as usize],
    /// Where level 0 is compacted into.
    pub base: u8,
    /// Bytes that compactions have yet to read and write, about, until every score is below 1.
    pub debt: u64,
    /// Versions in all sstables.
    pub entries: u64,
}

/// Leveled compaction: each level has a target size, and passes its excess to a deeper level.
#[derive(Clone, Copy, Debug, Default)]
pub struct Leveled;

impl CompactionPolicy for Leveled {
    fn shape(&self, version: &Version, options: &CompactionOptions) -> Shape {
        let mut shape = Shape::default();
        for (level, of) in (0u8..).zip(&mut shape.levels) {
            let sstables = version.level(level);
            of.tables = sstables.len();
            of.bytes = sstables.iter().map(|t| t.meta.bytes).sum();
            shape.entries += sstables.iter().map(|t| t.meta.entries).sum::<u64>();
        }
        let levels = &mut shape.levels;
        let mut target = levels[usize::from(BOTTOM)].bytes.max(1);
        let mut base = BOTTOM;
        levels[usize::from(BOTTOM)].target = target;
        while target > options.base_bytes && base > 1 {
            target /= FAN_OUT;
            base -= 1;
            levels[usize::from(base)].target = target;
        }
        // What is above it still has to come down, and nothing may pass it: versions must stay in
        // order.
        let first_full = (1..base).find(|&level| levels[usize::from(level)].bytes > 0);
        shape.base = first_full.unwrap_or(base);
        let below = levels[usize::from(shape.base)].bytes;
        for (level, of) in (0u8..).zip(levels.iter_mut()) {
            of.score = match (level, of.target) {
                (0, _) => {
                    let by_bytes = of.bytes as f64 / options.base_bytes.max(1) as f64;
                    let least = options.l0_tables.max(1) as f64;
                    let as_large = below as f64 * of.tables as f64 / of.bytes.max(1) as f64;
                    let by_sstables = of.tables as f64 / as_large.clamp(least, 2.0 * least);
                    // Few large sstables wait until there are two: one alone is often moved for
                    // nothing.
                    if of.tables > 1 { by_sstables.max(by_bytes) } else { by_sstables }
                }
                (BOTTOM, _) => 0.0,
                (_, 0) if of.bytes > 0 => {
                    100.0 + of.bytes as f64 / options.base_bytes.max(1) as f64
                }
                (_, 0) => 0.0,
                (_, target) => of.bytes as f64 / target as f64,
            };
        }
        shape.debt = debt(&shape);
        shape
    }

    fn pick(&self, view: &View<'_>) -> Option<Pick> {
        if view.room.is_some() {
            return view
                .tombstones()
                .or_else(|| view.released())
                .or_else(|| view.clearing())
                .or_else(|| self.pick_by_score(view));
        }
        self.pick_by_score(view)
            .or_else(|| view.tombstones())
            .or_else(|| view.released())
            .or_else(|| view.clearing())
            .or_else(|| view.for_readers())
    }
}

impl Leveled {
    #[allow(clippy::unused_self, reason = "a part of the policy")]
    fn pick_by_score(&self, view: &View<'_>) -> Option<Pick> {
        let mut levels: Vec<u8> =
            (0..BOTTOM).filter(|&l| view.shape.levels[usize::from(l)].score >= 1.0).collect();
        let score = |level: &u8| view.shape.levels[usize::from(*level)].score;
        levels.sort_by(|a, b| score(b).total_cmp(&score(a)));
        levels.into_iter().find_map(|level| match level {
            0 => view.level_0(Reason::Score, true),
            level => view.least_overlap(level),
        })
    }
}

/// What every compaction that is due reads and writes, and what those read and write that it makes
/// due.
pub(super) fn debt(shape: &Shape) -> u64 {
    let mut debt = 0;
    let mut carried = 0;
    let top = &shape.levels[0];
    if top.score >= 1.0 {
        carried = top.bytes;
        debt = top
            .bytes
            .saturating_add(shape.levels[usize::from(shape.base)].bytes.min(top.bytes * FAN_OUT));
    }
    for level in 1..BOTTOM {
        let of = &shape.levels[usize::from(level)];
        let next = &shape.levels[usize::from(level) + 1];
        let bytes = of.bytes + if level >= shape.base { carried } else { 0 };
        let excess = bytes.saturating_sub(of.target);
        if excess == 0 || bytes == 0 {
            if level >= shape.base {
                carried = 0;
            }
            continue;
        }
        let overlap = (next.bytes / bytes.max(1)).min(FAN_OUT);
        debt = debt.saturating_add(excess.saturating_mul(1 + overlap));
        if level >= shape.base {
            carried = excess;
        }
    }
    debt
}

impl View<'_> {
    pub(super) fn is_avoided(&self, sstable: &LiveTable) -> bool {
        self.avoided.contains_key(&sstable.meta.number)
    }

    /// The sstables of `level` (below 0) that share keys with `from..=to`.
    fn sharing(&self, level: u8, from: &[u8], to: &[u8]) -> Range<usize> {
        let sstables = self.version.level(level);
        let start = sstables.partition_point(|t| t.meta.largest_key.as_slice() < from);
        let len = sstables[start..].partition_point(|t| t.meta.smallest_key.as_slice() <= to);
        start..start + len
    }

    /// The oldest of level 0, up to the first sstable that cannot be read: a newer one may not pass
    /// it.
    pub(super) fn level_0(&self, reason: Reason, may_move: bool) -> Option<Pick> {
        let most = MAX_L0_TABLES * self.options.l0_tables.max(1);
        let oldest_first = self.version.level(0).iter().rev().take(most);
        let mut upper: Vec<_> = oldest_first.take_while(|t| !self.is_avoided(t)).cloned().collect();
        upper.reverse();
        let from = upper.iter().map(|t| &t.meta.smallest_key).min()?;
        let to = upper.iter().map(|t| &t.meta.largest_key).max()?;
        let output = self.shape.base;
        let range = self.sharing(output, from, to);
        let lower = self.version.level(output)[range].to_vec();
        if lower.iter().any(|t| self.is_avoided(t)) {
            return None;
        }
        let mut by_key: Vec<_> = upper.iter().map(|t| &t.meta).collect();
        by_key.sort_by(|a, b| a.smallest_key.cmp(&b.smallest_key));
        let disjoint = by_key.windows(2).all(|pair| pair[0].largest_key < pair[1].smallest_key);
        let fits = upper.iter().all(|t| self.may_move(t, output));
        let alone = upper
            .iter()
            .all(|t| self.sharing(output, &t.meta.smallest_key, &t.meta.largest_key).is_empty());
        let moves = may_move && disjoint && alone && fits;
        let lower = if moves { Vec::new() } else { lower };
        let pick = Pick { reason, level: 0, output, upper, lower, moves, drops: false };
        if self.has_room(&pick) { Some(pick) } else { self.level_0_above(pick) }
    }

    /// Instead of `pick`, which the disk has no room for: as many of the oldest sstables as there
    /// is room for, into the empty level above.
    fn level_0_above(&self, pick: Pick) -> Option<Pick> {
        let output = pick.output.checked_sub(1).filter(|&level| level > 0)?;
        debug_assert!(
            self.version.level(output).is_empty(),
            "the base level is the first that is full"
        );
        let mut bytes = 0;
        let fit = pick.upper.iter().rev().take_while(|t| {
            bytes += t.meta.bytes;
            self.room.is_none_or(|room| bytes <= room)
        });
        let fit = fit.count();
        let upper = pick.upper[pick.upper.len() - fit..].to_vec();
        let none = upper.is_empty();
        let pick = Pick { output, upper, lower: Vec::new(), moves: false, ..pick };
        (!none).then_some(pick)
    }

    /// Whether the disk has room for what it writes.
    pub(super) fn has_room(&self, pick: &Pick) -> bool {
        pick.moves || self.room.is_none_or(|room| pick.bytes() <= room)
    }

    /// Of a level above its target, the sstables whose compaction into the next one costs least for
    /// what it brings.
    fn least_overlap(&self, level: u8) -> Option<Pick> {
        let of = &self.shape.levels[usize::from(level)];
        let excess = of.bytes.saturating_sub(of.target).max(1);
        let upper = self.version.level(level);
        let lower = self.version.level(level + 1);
        let mut best: Option<(u64, usize)> = None;
        let mut free = Vec::new();
        let mut free_bytes = 0;
        for (at, sstable) in upper.iter().enumerate().filter(|(_, t)| !self.is_avoided(t)) {
            let below =
                self.sharing(level + 1, &sstable.meta.smallest_key, &sstable.meta.largest_key);
            if below.is_empty() && self.may_move(sstable, level + 1) {
                if free_bytes < excess {
                    free_bytes += sstable.meta.bytes;
                    free.push(Arc::clone(sstable));
                }
                continue;
            }
            if !free.is_empty() || lower[below.clone()].iter().any(|t| self.is_avoided(t)) {
                continue;
            }
            let overlap: u64 = lower[below].iter().map(|t| t.meta.bytes).sum();
            if self.room.is_some_and(|room| overlap + sstable.meta.bytes > room) {
                continue;
            }
            let cost = overlap.saturating_mul(1_024) / sstable.meta.bytes.max(1);
            if best.is_none_or(|(least, _)| cost < least) {
                best = Some((cost, at));
            }
        }
        if !free.is_empty() {
            let reason = Reason::Score;
            let output = level + 1;
            return Some(Pick {
                reason,
                level,
                output,
                upper: free,
                lower: Vec::new(),
                moves: true,
                drops: false,
            });
        }
        best.map(|(_, at)| self.down(level, at, Reason::Score))
    }

    /// Sstable `at` of `level` (1 to 5) into the next level, with neighbours that cost nothing
    /// more.
    pub(super) fn down(&self, level: u8, at: usize, reason: Reason) -> Pick {
        let sstables = self.version.level(level);
        let meta = &sstables[at].meta;
        let below = self.sharing(level + 1, &meta.smallest_key, &meta.largest_key);
        let mut end = at + 1;
        let mut bytes = meta.bytes;
        while let Some(next) = sstables.get(end)
            && !below.is_empty()
            && !self.is_avoided(next)
            && bytes + next.meta.bytes <= 4 * self.options.table_bytes
            && self.room.is_none()
        {
            // Also of the keys between the two: the output will span them.
            let all = self.sharing(level + 1, &meta.smallest_key, &next.meta.largest_key);
            if all != below {
                break;
            }
            bytes += next.meta.bytes;
            end += 1;
        }
        let moves = below.is_empty() && self.may_move(&sstables[at], level + 1);
        Pick {
            reason,
            level,
            output: level + 1,
            upper: sstables[at..end].to_vec(),
            lower: self.version.level(level + 1)[below].to_vec(),
            moves,
            drops: false,
        }
    }

    /// Rewrites sstable `at` of the bottom level.
    pub(super) fn rewrite(&self, level: u8, at: usize, reason: Reason) -> Pick {
        let upper = vec![Arc::clone(&self.version.level(level)[at])];
        Pick { reason, level, output: level, upper, lower: Vec::new(), moves: false, drops: false }
    }

    /// Whether the sstable would not overlap with too much below `output`.
    fn may_move(&self, sstable: &LiveTable, output: u8) -> bool {
        if output >= BOTTOM {
            return true;
        }
        let range = self.sharing(output + 1, &sstable.meta.smallest_key, &sstable.meta.largest_key);
        let overlap: u64 = self.version.level(output + 1)[range].iter().map(|t| t.meta.bytes).sum();
        overlap <= MAX_GRANDPARENT_TABLES * self.options.table_bytes.max(sstable.meta.bytes)
    }

    /// The sstable with the most to gain from losing its tombstones.
    fn tombstones(&self) -> Option<Pick> {
        let age = self.options.min_age.max(self.shape.entries);
        let mut best: Option<(u64, Reason, u8, usize)> = None;
        for level in 0..=BOTTOM {
            for (at, sstable) in self.version.level(level).iter().enumerate() {
                let meta = &sstable.meta;
                // What a reader may still see past them keeps them alive.
                if meta.deletes == 0
                    || meta.largest_seq > self.horizon.0
                    || self.is_avoided(sstable)
                {
                    continue;
                }
                let old = self.last_seq.0.saturating_sub(meta.largest_seq) >= age;
                let is = |share: u64| meta.deletes.saturating_mul(share) >= meta.entries;
                let reason = match level {
                    BOTTOM if is(BOTTOM_TOMBSTONE_SHARE) => Reason::Tombstones,
                    BOTTOM if old && is(OLD_BOTTOM_TOMBSTONE_SHARE) => Reason::Age,
                    BOTTOM => continue,
                    _ if is(TOMBSTONE_SHARE) => Reason::Tombstones,
                    _ if old => Reason::Age,
                    _ => continue,
                };
                let share = meta.deletes.saturating_mul(1_000) / meta.entries;
                if best.is_none_or(|(most, ..)| share > most)
                    && self.can_go_down(level, at)
                    && self.fits(level, at, reason)
                {
                    best = Some((share, reason, level, at));
                }
            }
        }
        let (_, reason, level, at) = best?;
        let pick = match level {
            0 => self.level_0(reason, self.shape.base < BOTTOM)?,
            BOTTOM => self.rewrite(level, at, reason),
            _ => self.down(level, at, reason),
        };
        // At the bottom they vanish, if the sstable is rewritten. (`down` has one sstable then:
        // nothing lies between.)
        Some(Pick { moves: pick.moves && pick.output < BOTTOM, ..pick })
    }

    /// An sstable of the bottom level with many versions that stayed for pinned snapshots, of which
    /// none is left. Above it they go on their way down.
    fn released(&self) -> Option<Pick> {
        let sstables = self.version.level(BOTTOM).iter().enumerate();
        let outlived = sstables.filter(|(_, sstable)| {
            sstable.meta.has_outlived_snapshots(self.horizon.0) && !self.is_avoided(sstable)
        });
        let mut picks = outlived.map(|(at, _)| self.rewrite(BOTTOM, at, Reason::Released));
        picks.find(|pick| self.has_room(pick))
    }

    /// The next sstables, all of one level, in which range deletes hide all entries from all
    /// readers. They need not be readable.
    pub(super) fn covered(&self) -> Option<Pick> {
        if self.range_deletes.is_empty() {
            return None;
        }
        let is_covered =
            |t: &&Arc<LiveTable>| self.range_deletes.hide_all_of(&t.meta, self.horizon.0);
        (0..MAX_LEVELS).find_map(|level| {
            let sstables = self.version.level(level).iter().filter(is_covered);
            let upper: Vec<_> = sstables.take(MAX_COVERED_TABLES).cloned().collect();
            let reason = Reason::RangeDelete;
            let lower = Vec::new();
            let pick =
                Pick { reason, level, output: level, upper, lower, moves: false, drops: true };
            (!pick.upper.is_empty()).then_some(pick)
        })
    }

    /// An sstable in which a range delete may hide entries that no reader can see.
    fn clearing(&self) -> Option<Pick> {
        if self.range_deletes.is_empty() {
            return None;
        }
        let wants =
            |sstable: &LiveTable| self.range_deletes.wants_clearing(&sstable.meta, self.horizon.0);
        for level in (0..=BOTTOM).rev() {
            let sstables = self.version.level(level);
            let found = sstables.iter().enumerate().find(|(at, sstable)| {
                !self.is_avoided(sstable)
                    && wants(sstable)
                    && self.can_go_down(level, *at)
                    && self.fits(level, *at, Reason::RangeDelete)
            });
            let Some((at, _)) = found else { continue };
            let reason = Reason::RangeDelete;
            return match level {
                0 => self.level_0(reason, false),
                BOTTOM => Some(self.rewrite(level, at, reason)),
                _ => Some(Pick { moves: false, ..self.down(level, at, reason) }),
            };
        }
        None
    }

    /// Level 0, if the database is idle and the compaction costs no more than it would later.
    pub(super) fn for_readers(&self) -> Option<Pick> {
        if !self.quiet || self.version.level(0).len() < 2 {
            return None;
        }
        let pick = self.level_0(Reason::Quiet, true)?;
        let bytes =
            |sstables: &[Arc<LiveTable>]| sstables.iter().map(|t| t.meta.bytes).sum::<u64>();
        (bytes(&pick.lower) <= FAN_OUT * bytes(&pick.upper)).then_some(pick)
    }

    /// Whether the disk has enough space to rewrite this sstable.
    fn fits(&self, level: u8, at: usize, reason: Reason) -> bool {
        if self.room.is_none() {
            return true;
        }
        let pick = match level {
            0 => return self.level_0(reason, false).is_some(),
            BOTTOM => self.rewrite(level, at, reason),
            _ => Pick { moves: false, ..self.down(level, at, reason) },
        };
        self.has_room(&pick)
    }

    /// The readable sstables that may hide versions in the inputs of `pick`, as runs sorted by key.
    pub(super) fn newer_than(&self, pick: &Pick) -> Vec<Tables> {
        let from = pick.inputs().map(|t| &t.meta.smallest_key).min().expect("a pick has tables");
        let to = pick.inputs().map(|t| &t.meta.largest_key).max().expect("a pick has tables");
        let may_hide = |sstable: &&Arc<LiveTable>| {
            let meta = &sstable.meta;
            meta.smallest_key <= *to
                && *from <= meta.largest_key
                && meta.smallest_seq <= self.horizon.0
                && !self.is_avoided(sstable)
        };
        let newest_input = pick.upper[0].meta.number;
        let top = self.version.level(0).iter().take_while(|t| t.meta.number != newest_input);
        let top = top.filter(may_hide).map(|sstable| Tables::from([Arc::clone(sstable)]));
        let run = |level| self.version.level(level).iter().filter(may_hide).cloned().collect();
        top.chain((1..pick.level).map(run)).filter(|run| !run.is_empty()).collect()
    }

    /// Whether nothing that cannot be read is in the way.
    pub(super) fn can_go_down(&self, level: u8, at: usize) -> bool {
        match level {
            0 => self.level_0(Reason::Score, true).is_some_and(|pick| {
                let sstable = &self.version.level(0)[at];
                pick.upper.iter().any(|t| t.meta.number == sstable.meta.number)
            }),
            BOTTOM => true,
            _ => {
                let meta = &self.version.level(level)[at].meta;
                let range = self.sharing(level + 1, &meta.smallest_key, &meta.largest_key);
                !self.version.level(level + 1)[range].iter().any(|t| self.is_avoided(t))
            }
        }
    }
}
