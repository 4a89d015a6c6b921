//! What to compact next: leveled compaction, in which each level passes its excess to a deeper one.
//!
//! Each flush adds an sstable to level 0. These sstables may overlap, so a read may have to search
//! all of them. Within each of the levels 1 to 6, sstables do not overlap. A compaction merges
//! sstables into a deeper level and drops obsolete versions. That speeds up reads and frees space,
//! but it writes the data again. The policy decides when this is worth the cost. It does no I/O.
//!
//! # Targets, from the bottom
//! The target size of level 6 is its actual size. Each level above has a tenth of the target below
//! it, up to the first level whose target is at most [`CompactionOptions::base_bytes`]. That is the
//! *base level*. Level 0 is compacted into it, and the levels in between are empty.
//!
//! So a small database uses only levels 0 and 6. At any size, about 90 % of the data is in the
//! bottom level. At most about a tenth is obsolete, apart from what pinned snapshots keep.
//!
//! ```text
//!   bottom 800 MiB     0 ──────────────────────────▶ 6
//!   bottom   5 GiB     0 ─────────────────▶ 5 (512 MiB) ▶ 6
//!   bottom 100 GiB     0 ────────▶ 4 (1 GiB) ▶ 5 (10 GiB) ▶ 6
//! ```
//!
//! A compaction of level 0 reads and writes the whole base level, because the sstables of level 0
//! contain keys from the whole range. The base level then passes its excess on, which is cheaper
//! for each byte if the excess is large. So level 0 waits until it is as large as all other levels,
//! but never for more than three times [`CompactionOptions::l0_tables`].
//!
//! Frequent flushes, as for backups, can leave a level 0 with less than a tenth of the data that it
//! overlaps. It is then compacted into the empty level above the base level. That level may in turn
//! hold a tenth of the one below it.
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
//! 6. Level 0 with two or more sstables, while the database is idle and the other levels are not
//!    larger. Reads then search one sstable instead of several.
//! 7. Small sstables that are adjacent in a level: they are merged in place (`small_tables`).
//!
//! A compaction of level 0 takes its oldest sstables, at most `MAX_L0_TABLES` times the number
//! that triggers it. A backlog of hundreds of sstables is therefore compacted in bounded steps.
//!
//! # Short of space
//! When the disk has no space for a pick, the free space limits the next picks. Rewrites that drop
//! data come first, then whatever fits from the levels that are due. If level 0 overlaps too much
//! of the base level, it is compacted into the empty level above the base level. That needs only as
//! much space as level 0. Each output overlaps only a few sstables below, so it can later be
//! compacted on its own.
//!
//! If the inputs of every compaction exceed the free space, the engine measures the live data of
//! each sstable. It then rewrites only this data (`reclaim`).
//!
//! Sstables that overlap with no sstable of the next level are *moved* with an edit, and without
//! I/O. Sstables in which range deletes hide all entries from all readers are *dropped* in the same
//! way. This comes before all other picks, and needs almost no space.
//!
//! The policy is deterministic: the same [`View`] yields the same pick.

mod small_tables;

use super::super::range_delete::RangeDeletes;
use crate::manifest::edit::MAX_LEVELS;
use crate::manifest::version::{LiveTable, Tables, Version};
use crate::space::owned_keys::OwnedKeys;
use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The ratio of a level's target size to that of the level above.
pub const FAN_OUT: u64 = 10;
pub const BOTTOM: u8 = MAX_LEVELS - 1;
/// The most data, in sstables, that an output may overlap in the level below its own. More overlap
/// would make the output's own compaction too large.
pub(crate) const MAX_GRANDPARENT_TABLES: u64 = 10;
/// The most level-0 sstables in one compaction, as a multiple of [`CompactionOptions::l0_tables`].
pub(crate) const MAX_L0_TABLES: usize = 4;
/// The most sstables that one edit drops because range deletes hide all their entries. On a full
/// disk, the edit must fit into the space that the manifest already has. Also, the event loop
/// searches all sstables for each dropped one.
pub(crate) const MAX_COVERED_TABLES: usize = 64;
/// An sstable above the bottom level is picked if at least one in this many entries is a tombstone.
const TOMBSTONE_SHARE: u64 = 2;
/// The same in the bottom level, where it is rewritten.
const BOTTOM_TOMBSTONE_SHARE: u64 = 5;
/// The same in the bottom level once the sstable is old.
const OLD_BOTTOM_TOMBSTONE_SHARE: u64 = 32;

/// The sizes that control compaction. Tests use small ones, so that little data fills all levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionOptions {
    /// Whether compaction starts automatically. Manual compaction works with either value.
    pub automatic: bool,
    /// The size at which an output sstable is finished and the next one begins.
    pub table_bytes: u64,
    /// The largest target size of the base level.
    pub base_bytes: u64,
    /// The number of sstables at which level 0 is compacted. If the other levels are larger than
    /// level 0, the compaction waits for up to three times this number.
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
    /// The level is above its target, or has many small sstables.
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
    /// A user requested the compaction.
    Manual,
}

#[derive(Clone, Debug)]
pub(crate) struct Pick {
    pub reason: Reason,
    /// The level of `upper`.
    pub level: u8,
    /// The level of `lower` and of the output; `level` itself for a rewrite.
    pub output: u8,
    /// The inputs from `level`. For level 0, these are its oldest sstables, listed newest first.
    /// For a merge from another level, they are neighbours.
    pub upper: Vec<Arc<LiveTable>>,
    /// All sstables of `output` that share keys with `upper`, by key; none for a rewrite.
    pub lower: Vec<Arc<LiveTable>>,
    /// Whether `upper` moves to `output` without being rewritten.
    pub moves: bool,
    /// Whether `upper` is dropped without any output.
    pub drops: bool,
}

impl Pick {
    /// The merge of these sstables of `level` into the same level.
    pub const fn in_place(reason: Reason, level: u8, upper: Vec<Arc<LiveTable>>) -> Self {
        Self { reason, level, output: level, upper, lower: Vec::new(), moves: false, drops: false }
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Arc<LiveTable>> {
        self.upper.iter().chain(&self.lower)
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.inputs().map(|t| t.meta.bytes).sum()
    }

    /// Whether a manifest edit is enough, so that no sstable is read or written.
    #[must_use]
    pub(crate) const fn is_edit(&self) -> bool {
        self.moves || self.drops
    }
}

/// The engine state from which the policy picks.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub version: &'a Version,
    pub shape: &'a Shape,
    pub options: &'a CompactionOptions,
    /// Versions that are hidden at this sequence number may be dropped.
    pub horizon: SequenceNumber,
    /// The last sequence number in an sstable.
    pub last_seq: SequenceNumber,
    pub range_deletes: &'a RangeDeletes,
    /// Sstables that cannot be read, by number: they are left alone.
    pub avoided: &'a BTreeMap<u64, super::Avoided>,
    /// Most bytes that a compaction may write; `None` = the disk has space for all of them.
    pub budget: Option<u64>,
    /// Whether the database has had no writes recently.
    pub quiet: bool,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct LevelShape {
    pub tables: usize,
    pub bytes: u64,
    /// The target size in bytes, or 0 if the level should be empty. Level 0 does not use it.
    pub target: u64,
    /// The level must be compacted if this is 1 or more.
    pub score: f64,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Shape {
    pub levels: [LevelShape; MAX_LEVELS as usize],
    /// Where level 0 is compacted into.
    pub base: u8,
    /// An estimate of the bytes that compactions must read and write until every score is below 1.
    pub debt: u64,
    /// Versions in all sstables.
    pub entries: u64,
}

impl Shape {
    pub(crate) fn of(version: &Version, options: &CompactionOptions) -> Self {
        let mut shape = Self::default();
        for (number, level) in (0u8..).zip(&mut shape.levels) {
            let sstables = version.level(number);
            level.tables = sstables.len();
            level.bytes = total_bytes(sstables);
            shape.entries += sstables.iter().map(|t| t.meta.entries).sum::<u64>();
        }

        // Derive the targets from the bottom up, until one is small enough for the base level.
        let levels = &mut shape.levels;
        let mut target = levels[usize::from(BOTTOM)].bytes.max(1);
        let mut base = BOTTOM;
        levels[usize::from(BOTTOM)].target = target;
        while target > options.base_bytes && base > 1 {
            target /= FAN_OUT;
            base -= 1;
            levels[usize::from(base)].target = target;
        }

        // A level above the base may still hold data. Level 0 must not bypass it, or newer versions
        // would end up below older ones.
        let first_nonempty = (1..base).find(|&level| levels[usize::from(level)].bytes > 0);
        shape.base = first_nonempty.unwrap_or(base);
        debug_assert!((1..=BOTTOM).contains(&shape.base));
        for level in usize::from(shape.base)..usize::from(base) {
            levels[level].target = levels[level + 1].bytes / FAN_OUT;
        }

        // Score each level. A score of 1 or more makes its compaction due.
        let deeper_bytes = bytes_below_level_0(levels);
        for (number, level) in (0u8..).zip(levels.iter_mut()) {
            level.score = match (number, level.target) {
                (0, _) => level_0_score(level, deeper_bytes, options),
                (BOTTOM, _) => 0.0,
                // A level that should be empty is drained with high priority.
                (_, 0) if level.bytes > 0 => {
                    100.0 + level.bytes as f64 / options.base_bytes.max(1) as f64
                }
                (_, 0) => 0.0,
                (_, target) => level.bytes as f64 / target as f64,
            };
        }

        shape.debt = debt(&shape);
        shape
    }
}

/// The score of level 0. It depends mainly on the number of sstables, because each slows reads.
fn level_0_score(level: &LevelShape, deeper_bytes: u64, options: &CompactionOptions) -> f64 {
    // Wait for as many sstables as would match the other levels in size, within bounds.
    let min_trigger = options.l0_tables.max(1) as f64;
    let to_match = deeper_bytes as f64 * level.tables as f64 / level.bytes.max(1) as f64;
    let trigger = to_match.clamp(min_trigger, 3.0 * min_trigger);
    let by_count = level.tables as f64 / trigger;

    // Size counts only from two sstables on, because moving a single one often gains nothing.
    let by_bytes = level.bytes as f64 / options.base_bytes.max(1) as f64;
    if level.tables > 1 { by_count.max(by_bytes) } else { by_count }
}

fn bytes_below_level_0(levels: &[LevelShape]) -> u64 {
    levels[1..].iter().map(|level| level.bytes).sum()
}

pub(super) fn total_bytes(sstables: &[Arc<LiveTable>]) -> u64 {
    sstables.iter().map(|sstable| sstable.meta.bytes).sum()
}

/// Estimates the bytes that all due compactions read and write, including the compactions that they
/// make due in deeper levels.
pub(super) fn debt(shape: &Shape) -> u64 {
    let mut debt = 0;
    // The bytes that compactions above push into the next level.
    let mut carried = 0;

    // Level 0 is merged with the base level.
    let level_0 = &shape.levels[0];
    if level_0.score >= 1.0 {
        let overlap = shape.levels[usize::from(shape.base)].bytes.min(level_0.bytes * FAN_OUT);
        carried = level_0.bytes;
        debt = level_0.bytes.saturating_add(overlap);
    }

    // Each deeper level passes on the bytes that exceed its target.
    for level in 1..BOTTOM {
        let current = &shape.levels[usize::from(level)];
        let next = &shape.levels[usize::from(level) + 1];
        let bytes = current.bytes + if level >= shape.base { carried } else { 0 };
        let excess = bytes.saturating_sub(current.target);
        if excess == 0 || bytes == 0 {
            if level >= shape.base {
                carried = 0;
            }
            continue;
        }

        // Each excess byte is merged with its share of the next level.
        let overlap = (next.bytes / bytes.max(1)).min(FAN_OUT);
        debt = debt.saturating_add(excess.saturating_mul(1 + overlap));
        if level >= shape.base {
            carried = excess;
        }
    }
    debt
}

impl View<'_> {
    /// The next compaction, or `None` if none is due.
    pub(crate) fn pick(&self) -> Option<Pick> {
        let for_space = || {
            self.pick_for_tombstones()
                .or_else(|| self.pick_for_released_versions())
                .or_else(|| self.pick_for_range_deletes())
        };

        // When disk space is short, prefer the compactions that free some.
        if self.budget.is_some() {
            return for_space().or_else(|| self.pick_by_score());
        }
        self.pick_by_score()
            .or_else(for_space)
            .or_else(|| self.for_readers())
            .or_else(|| small_tables::pick(self))
    }

    /// Picks from the level with the highest score of 1 or more.
    fn pick_by_score(&self) -> Option<Pick> {
        let score = |level: &u8| self.shape.levels[usize::from(*level)].score;
        let mut due: Vec<u8> = (0..BOTTOM).filter(|level| score(level) >= 1.0).collect();
        due.sort_by(|a, b| score(b).total_cmp(&score(a)));

        // An unreadable sstable or a lack of space can block a level. Then try the next one.
        due.into_iter().find_map(|level| match level {
            0 => self.due_level_0(),
            level => self.least_overlap(level),
        })
    }

    pub(super) fn is_avoided(&self, sstable: &LiveTable) -> bool {
        self.avoided.contains_key(&sstable.meta.number)
    }

    fn overlapping(&self, level: u8, from: &[u8], to: &[u8]) -> &[Arc<LiveTable>] {
        debug_assert!(level > 0, "level 0 is not sorted by key");
        let sstables = self.version.level(level);
        let rest = &sstables[sstables.partition_point(|t| t.meta.largest_key.as_slice() < from)..];
        &rest[..rest.partition_point(|t| t.meta.smallest_key.as_slice() <= to)]
    }

    fn below(&self, sstable: &LiveTable, level: u8) -> &[Arc<LiveTable>] {
        self.overlapping(level, &sstable.meta.smallest_key, &sstable.meta.largest_key)
    }

    /// Picks the oldest sstables of level 0 for a compaction into the base level.
    pub(super) fn level_0(&self, reason: Reason, may_move: bool) -> Option<Pick> {
        // Stop at the first unreadable sstable, because newer versions must not end up below it.
        let max_tables = MAX_L0_TABLES * self.options.l0_tables.max(1);
        let oldest_first = self.version.level(0).iter().rev().take(max_tables);
        let mut upper: Vec<_> = oldest_first.take_while(|t| !self.is_avoided(t)).cloned().collect();
        upper.reverse();

        // Add all sstables of the base level in their key range, so that the outputs overlap none.
        let from = upper.iter().map(|t| &t.meta.smallest_key).min()?;
        let to = upper.iter().map(|t| &t.meta.largest_key).max()?;
        let output = self.shape.base;
        let lower = self.overlapping(output, from, to);
        if lower.iter().any(|t| self.is_avoided(t)) {
            return None;
        }

        // No merge is needed if the sstables overlap neither each other nor the base level.
        let mut by_key: Vec<_> = upper.iter().map(|t| &t.meta).collect();
        by_key.sort_by(|a, b| a.smallest_key.cmp(&b.smallest_key));
        let disjoint = by_key.windows(2).all(|pair| pair[0].largest_key < pair[1].smallest_key);
        let fits = upper.iter().all(|t| self.may_move(t, output));
        let clear_of_base = upper.iter().all(|t| self.below(t, output).is_empty());
        let moves = may_move && disjoint && clear_of_base && fits;

        let lower = if moves { Vec::new() } else { lower.to_vec() };
        let pick = Pick { reason, level: 0, output, upper, lower, moves, drops: false };
        if self.fits_budget(&pick) { Some(pick) } else { self.level_0_above(pick) }
    }

    /// Like [`View::level_0`], but it rewrites no large level for a small level 0.
    fn due_level_0(&self) -> Option<Pick> {
        let pick = self.level_0(Reason::Score, true)?;
        let worthwhile_bytes = (FAN_OUT * total_bytes(&pick.upper)).max(self.options.table_bytes);
        if total_bytes(&pick.lower) > worthwhile_bytes && pick.output > 1 {
            return self.level_0_above(pick);
        }
        Some(pick)
    }

    /// Replaces `pick`, which would write too much. Compacts as many of its oldest sstables as
    /// fit into the empty level above the base level.
    fn level_0_above(&self, pick: Pick) -> Option<Pick> {
        debug_assert_eq!(pick.level, 0);
        if pick.output <= 1 {
            return None;
        }
        let output = pick.output - 1;
        debug_assert!(
            self.version.level(output).is_empty(),
            "the base level is the first that is full"
        );

        let mut bytes = 0;
        let mut count = 0;
        for sstable in pick.upper.iter().rev() {
            bytes += sstable.meta.bytes;
            if self.budget.is_some_and(|budget| bytes > budget) {
                break;
            }
            count += 1;
        }
        if count == 0 {
            return None;
        }

        let upper = pick.upper[pick.upper.len() - count..].to_vec();
        Some(Pick { output, upper, lower: Vec::new(), moves: false, ..pick })
    }

    /// Whether the disk has space for the outputs of `pick`.
    pub(super) fn fits_budget(&self, pick: &Pick) -> bool {
        pick.moves || self.budget.is_none_or(|budget| pick.bytes() <= budget)
    }

    /// Picks the sstables that are cheapest to push down from a level that exceeds its target.
    fn least_overlap(&self, level: u8) -> Option<Pick> {
        debug_assert!((1..BOTTOM).contains(&level));
        let shape = &self.shape.levels[usize::from(level)];
        let excess = shape.bytes.saturating_sub(shape.target).max(1);
        let upper = self.version.level(level);

        let mut best: Option<(u64, usize)> = None;
        let mut movable = Vec::new();
        let mut movable_bytes = 0;
        for (at, sstable) in upper.iter().enumerate().filter(|(_, t)| !self.is_avoided(t)) {
            let below = self.below(sstable, level + 1);

            // An sstable that overlaps nothing moves for free. Collect enough to remove the excess.
            if below.is_empty() && self.may_move(sstable, level + 1) {
                if movable_bytes < excess {
                    movable_bytes += sstable.meta.bytes;
                    movable.push(Arc::clone(sstable));
                }
                continue;
            }

            // Consider a merge only if nothing can move, and if its inputs are readable and fit.
            if !movable.is_empty() || below.iter().any(|t| self.is_avoided(t)) {
                continue;
            }
            let overlap = total_bytes(below);
            if self.budget.is_some_and(|budget| overlap + sstable.meta.bytes > budget) {
                continue;
            }

            // The cost is the bytes rewritten in the next level for each KiB that is pushed down.
            let cost = overlap.saturating_mul(1_024) / sstable.meta.bytes.max(1);
            if best.is_none_or(|(least, _)| cost < least) {
                best = Some((cost, at));
            }
        }

        if !movable.is_empty() {
            let pick = Pick::in_place(Reason::Score, level, movable);
            return Some(Pick { output: level + 1, moves: true, ..pick });
        }
        let (_, at) = best?;
        Some(self.down(level, at, Reason::Score))
    }

    /// Picks sstable `at` of `level` (1 to 5) for a compaction into the next level.
    pub(super) fn down(&self, level: u8, at: usize, reason: Reason) -> Pick {
        debug_assert!((1..BOTTOM).contains(&level));
        let sstables = self.version.level(level);
        let meta = &sstables[at].meta;
        let below = self.below(&sstables[at], level + 1);

        // Include the following sstables for as long as they add no input from the next level.
        let mut end = at + 1;
        let mut bytes = meta.bytes;
        while let Some(next) = sstables.get(end)
            && !below.is_empty()
            && !self.is_avoided(next)
            && bytes + next.meta.bytes <= 4 * self.options.table_bytes
            && self.budget.is_none()
        {
            // Check the gap between the sstables too, because the output will span it.
            let all = self.overlapping(level + 1, &meta.smallest_key, &next.meta.largest_key);
            if all.len() > below.len() {
                break;
            }
            bytes += next.meta.bytes;
            end += 1;
        }

        let moves = below.is_empty() && self.may_move(&sstables[at], level + 1);
        let pick = Pick::in_place(reason, level, sstables[at..end].to_vec());
        Pick { output: level + 1, lower: below.to_vec(), moves, ..pick }
    }

    /// Rewrites sstable `at` of the bottom level.
    pub(super) fn rewrite(&self, level: u8, at: usize, reason: Reason) -> Pick {
        Pick::in_place(reason, level, vec![Arc::clone(&self.version.level(level)[at])])
    }

    /// Whether the sstable may move to `output`: it must not overlap too much of the level below.
    fn may_move(&self, sstable: &LiveTable, output: u8) -> bool {
        if output >= BOTTOM {
            return true;
        }
        let overlap = total_bytes(self.below(sstable, output + 1));
        overlap <= MAX_GRANDPARENT_TABLES * self.options.table_bytes.max(sstable.meta.bytes)
    }

    /// Picks the sstable with the largest share of tombstones, among those with many or old ones.
    fn pick_for_tombstones(&self) -> Option<Pick> {
        let age = self.options.min_age.max(self.shape.entries);
        let mut best: Option<(u64, Reason, u8, usize)> = None;
        for level in 0..=BOTTOM {
            for (at, sstable) in self.version.level(level).iter().enumerate() {
                let meta = &sstable.meta;
                // Tombstones above the horizon must stay, because readers may need older versions.
                if meta.deletes == 0
                    || meta.largest_seq > self.horizon.0
                    || self.is_avoided(sstable)
                {
                    continue;
                }

                let old = self.last_seq.0.saturating_sub(meta.largest_seq) >= age;
                let has_one_in = |share: u64| meta.deletes.saturating_mul(share) >= meta.entries;
                let reason = match level {
                    BOTTOM if has_one_in(BOTTOM_TOMBSTONE_SHARE) => Reason::Tombstones,
                    BOTTOM if old && has_one_in(OLD_BOTTOM_TOMBSTONE_SHARE) => Reason::Age,
                    BOTTOM => continue,
                    _ if has_one_in(TOMBSTONE_SHARE) => Reason::Tombstones,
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

        // A move would keep the tombstones, so an sstable that reaches the bottom is rewritten. A
        // move from `down` has only one sstable, so its rewrite spans no sstable of the next level.
        Some(Pick { moves: pick.moves && pick.output < BOTTOM, ..pick })
    }

    /// Picks a bottom-level sstable that kept many versions for snapshots that are now released. In
    /// other levels, ordinary compactions drop such versions.
    fn pick_for_released_versions(&self) -> Option<Pick> {
        for (at, sstable) in self.version.level(BOTTOM).iter().enumerate() {
            if !sstable.meta.has_outlived_snapshots(self.horizon.0) || self.is_avoided(sstable) {
                continue;
            }
            let pick = self.rewrite(BOTTOM, at, Reason::Released);
            if self.fits_budget(&pick) {
                return Some(pick);
            }
        }
        None
    }

    /// The next sstables, all of one level, in which range deletes hide all entries from all
    /// readers, or that have only foreign keys. They need not be readable.
    pub(super) fn covered(&self, owned: Option<&OwnedKeys>) -> Option<Pick> {
        if self.range_deletes.is_empty() && owned.is_none() {
            return None;
        }

        let is_covered = |t: &&Arc<LiveTable>| {
            self.range_deletes.hide_all_of(&t.meta, self.horizon.0)
                || owned.is_some_and(|owned| owned.has_none_of(&t.meta))
        };
        for level in 0..MAX_LEVELS {
            let sstables = self.version.level(level).iter().filter(is_covered);
            let upper: Vec<_> = sstables.take(MAX_COVERED_TABLES).cloned().collect();
            if !upper.is_empty() {
                return Some(Pick {
                    drops: true,
                    ..Pick::in_place(Reason::RangeDelete, level, upper)
                });
            }
        }
        None
    }

    /// Picks an sstable in which a range delete may hide entries from all readers, deepest first.
    fn pick_for_range_deletes(&self) -> Option<Pick> {
        if self.range_deletes.is_empty() {
            return None;
        }

        let wants_clearing =
            |sstable: &LiveTable| self.range_deletes.wants_clearing(&sstable.meta, self.horizon.0);
        for level in (0..=BOTTOM).rev() {
            let sstables = self.version.level(level);
            let found = sstables.iter().enumerate().find(|(at, sstable)| {
                !self.is_avoided(sstable)
                    && wants_clearing(sstable)
                    && self.can_go_down(level, *at)
                    && self.fits(level, *at, Reason::RangeDelete)
            });
            let Some((at, _)) = found else { continue };

            // A move would keep the hidden entries, so the sstable is always rewritten.
            return self.merge_of(level, at, Reason::RangeDelete);
        }
        None
    }

    /// Level 0, if the database is idle and the compaction costs no more than it would later.
    pub(super) fn for_readers(&self) -> Option<Pick> {
        if !self.quiet || self.version.level(0).len() < 2 {
            return None;
        }

        if bytes_below_level_0(&self.shape.levels) > self.shape.levels[0].bytes {
            return None;
        }
        self.level_0(Reason::Quiet, true)
    }

    /// The compaction that rewrites sstable `at` of `level`, instead of moving it.
    fn merge_of(&self, level: u8, at: usize, reason: Reason) -> Option<Pick> {
        match level {
            0 => self.level_0(reason, false),
            BOTTOM => Some(self.rewrite(level, at, reason)),
            _ => Some(Pick { moves: false, ..self.down(level, at, reason) }),
        }
    }

    /// Whether the disk has enough space to rewrite this sstable.
    fn fits(&self, level: u8, at: usize, reason: Reason) -> bool {
        self.budget.is_none()
            || self.merge_of(level, at, reason).is_some_and(|pick| self.fits_budget(&pick))
    }

    /// The readable sstables that may hide versions in the inputs of `pick`, as runs sorted by key.
    pub(super) fn newer_than(&self, pick: &Pick) -> Vec<Tables> {
        let from = pick.inputs().map(|t| &t.meta.smallest_key).min().expect("a pick has sstables");
        let to = pick.inputs().map(|t| &t.meta.largest_key).max().expect("a pick has sstables");
        let may_hide = |sstable: &&Arc<LiveTable>| {
            let meta = &sstable.meta;
            meta.smallest_key <= *to
                && *from <= meta.largest_key
                && meta.smallest_seq <= self.horizon.0
                && !self.is_avoided(sstable)
        };

        // Newer versions are in the newer sstables of level 0, and in the levels above the pick.
        let newest_input = pick.upper[0].meta.number;
        let top = self.version.level(0).iter().take_while(|t| t.meta.number != newest_input);
        let top = top.filter(may_hide).map(|sstable| Tables::from([Arc::clone(sstable)]));
        let run = |level| self.version.level(level).iter().filter(may_hide).cloned().collect();
        top.chain((1..pick.level).map(run)).filter(|run| !run.is_empty()).collect()
    }

    /// Whether sstable `at` of `level` can be compacted without an unreadable sstable in the way.
    pub(super) fn can_go_down(&self, level: u8, at: usize) -> bool {
        match level {
            0 => self.level_0(Reason::Score, true).is_some_and(|pick| {
                let sstable = &self.version.level(0)[at];
                pick.upper.iter().any(|t| t.meta.number == sstable.meta.number)
            }),
            BOTTOM => true,
            _ => {
                let below = self.below(&self.version.level(level)[at], level + 1);
                !below.iter().any(|t| self.is_avoided(t))
            }
        }
    }
}
