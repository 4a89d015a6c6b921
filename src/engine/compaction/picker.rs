//! [`Picker`]: selects the next task of the compaction lane, and learns from failed ones.
//!
//! The sources of tasks take turns: sstables that range deletes cover, rewrites that free space, a
//! requested range, the [policy](super::policy), and the garbage that the census has found. The
//! picker submits no compaction and writes no edit.

use super::manual::Manual;
use super::policy::{MAX_GRANDPARENT_TABLES, View};
use super::reclaim::{Reclaim, Task};
use super::{Fault, Measurement, Pick, Reason, Shape, pressure};
use crate::context::Context;
use crate::manifest::parse_table_file_name;
use crate::space::census::Census;
use crate::{EngineError, EngineStats, RETRY_NS};
use beachdb_base::backoff::Backoff;
use beachdb_base::{Nanos, SequenceNumber};
use std::collections::BTreeMap;

/// How long an sstable is excluded from compaction after a read error that is not damage.
const AVOID_NS: u64 = 60_000_000_000;
/// How long no entry must be applied until the database counts as idle.
const QUIET_NS: u64 = 1_000_000_000;
/// The least disk space that a file takes.
const BLOCK_BYTES: u64 = 4_096;

#[derive(Clone, Debug)]
pub struct Avoided {
    /// The end of the exclusion; `None` = the next open.
    until: Option<Nanos>,
    pub why: String,
}

/// The state that the choice of the next compaction depends on.
pub(crate) struct Picker {
    shape: Shape,
    /// The sstables that are excluded from compaction, by file number.
    avoided: BTreeMap<u64, Avoided>,
    manual: Option<Manual>,
    manual_was_last: bool,
    /// There was nothing to pick, and nothing has changed since.
    pub(super) settled: bool,
    /// The retry delay, which grows while the disk stays full.
    backoff: Backoff,
    /// The most bytes that the next compaction may write, after the previous one found no space.
    budget: Option<u64>,
    /// The owner refuses writes for lack of space.
    is_short: bool,
    reclaim: Reclaim,
    pub census: Census,
    reclaim_was_last: bool,
    writers: Writers,
    /// The sstables of level 0 and the debt that do not delay writers: they existed at the start,
    /// or could not be compacted. Neither part exceeds its value in `shape`.
    exempt: (usize, u64),
}

/// Whether the database is being written to, as observed at each tick.
#[derive(Clone, Copy, Default)]
struct Writers {
    last_seq: SequenceNumber,
    /// When `last_seq` was first seen.
    since: Nanos,
    quiet: bool,
}

impl Picker {
    pub fn new(cx: &Context) -> Self {
        let shape = Shape::of(cx.versions.current(), &cx.options.compaction);
        Self {
            exempt: pressure::excess(&shape, &cx.options.compaction),
            shape,
            avoided: BTreeMap::new(),
            manual: None,
            manual_was_last: false,
            settled: false,
            backoff: Backoff::from_nanos(RETRY_NS, 64 * RETRY_NS),
            budget: None,
            is_short: false,
            reclaim: Reclaim::default(),
            census: Census::default(),
            reclaim_was_last: false,
            writers: Writers::default(),
        }
    }

    /// Whether a requested compaction is not done.
    pub const fn is_manual(&self) -> bool {
        self.manual.is_some()
    }

    /// Whether a range may be compacted only to speed up its readers.
    pub const fn may_collect(&self, cx: &Context) -> bool {
        cx.options.compaction.automatic && !self.is_manual() && !self.is_short
    }

    pub const fn shape(&self) -> &Shape {
        &self.shape
    }

    /// The sstables of level 0 and the debt that delay writers.
    pub const fn backlog(&self) -> (usize, u64) {
        (self.shape.levels[0].tables - self.exempt.0, self.shape.debt - self.exempt.1)
    }

    /// Requests a new search for work, because more versions may have become garbage.
    pub const fn look_again(&mut self) {
        self.settled = false;
    }

    /// The free space may have grown.
    pub const fn retry_with_new_space(&mut self) {
        self.reclaim.budget = None;
        self.settled = false;
    }

    pub const fn set_short_of_space(&mut self, is_short: bool) {
        self.is_short = is_short;
        if is_short {
            self.retry_with_new_space();
        }
    }

    pub fn request(&mut self, cx: &Context, start: &[u8], end: Option<&[u8]>) {
        self.manual = Some(Manual::new(start, end, cx.memtables.applied().0, self.manual.take()));
        self.settled = false;
    }

    /// Measures the levels again after an edit.
    pub fn version_changed(&mut self, cx: &Context) {
        self.shape = Shape::of(cx.versions.current(), &cx.options.compaction);
        self.settled = false;

        let excess = pressure::excess(&self.shape, &cx.options.compaction);
        self.exempt = (self.exempt.0.min(excess.0), self.exempt.1.min(excess.1));
    }

    /// A snapshot has replaced all sstables. Its debt does not delay writers.
    pub fn version_replaced(&mut self, cx: &Context) {
        self.version_changed(cx);
        self.exempt = pressure::excess(&self.shape, &cx.options.compaction);
        self.manual = None;
        self.avoided.clear();
        self.reclaim = Reclaim::default();
    }

    pub fn view<'a>(&'a self, cx: &'a Context) -> View<'a> {
        View {
            version: cx.versions.current(),
            shape: &self.shape,
            options: &cx.options.compaction,
            horizon: cx.compaction_horizon(),
            last_seq: cx.versions.durable().last_seq,
            range_deletes: cx.range_deletes.all(),
            avoided: &self.avoided,
            budget: self.budget,
            quiet: self.is_quiet(cx),
        }
    }

    /// The next task. `waits`: compactions that need space for their inputs wait for space.
    pub(super) fn next_task(&mut self, cx: &mut Context, waits: bool) -> Option<Task> {
        // Covered sstables are dropped without being read.
        if self.may_compact(cx)
            && let Some(pick) = self.view(cx).covered(cx.durably_owned())
        {
            return Some(Task::Compact(pick));
        }

        // While writes are refused, freeing space has every other turn. Otherwise it comes last.
        let was_last = std::mem::take(&mut self.reclaim_was_last);
        let is_first = self.is_short && !was_last;
        if is_first && let Some(task) = self.pick_reclaim(cx) {
            return Some(task);
        }
        if !waits && let Some(pick) = self.pick(cx) {
            return Some(Task::Compact(pick));
        }
        if !waits && self.budget.is_none() && cx.read_only.is_none() && self.may_collect(cx) {
            return self.reclaim.by_census(&self.view(cx), &self.census);
        }
        if is_first { None } else { self.pick_reclaim(cx) }
    }

    /// Records that there is no task. Returns whether the free space has limited the search.
    pub const fn settle(&mut self) -> bool {
        self.settled = true;
        self.budget.take().is_some()
    }

    const fn may_compact(&self, cx: &Context) -> bool {
        cx.options.compaction.automatic || self.is_manual()
    }

    fn pick_reclaim(&mut self, cx: &Context) -> Option<Task> {
        let lacks_space = self.is_short || self.budget.is_some();
        if !lacks_space || !self.may_compact(cx) || beachdb_base::planted!(NeedsRoomForGarbage) {
            return None;
        }

        let mut reclaim = std::mem::take(&mut self.reclaim);
        let task = reclaim.next_task(&self.view(cx));
        self.reclaim = reclaim;
        self.reclaim_was_last = task.is_some();
        task
    }

    fn pick(&mut self, cx: &mut Context) -> Option<Pick> {
        // A manual compaction may take hours. Automatic compactions get every other turn, so that
        // level 0 does not fill up meanwhile.
        if std::mem::take(&mut self.manual_was_last)
            && let Some(pick) = self.pick_due(cx)
        {
            return Some(pick);
        }

        // A manual compaction waits until the disk has space for it.
        if self.budget.is_none()
            && let Some(pick) = self.pick_manual(cx)
        {
            self.manual_was_last = true;
            return Some(pick);
        }
        self.pick_due(cx)
    }

    /// The next step of the requested compaction. The request ends when it has no further step.
    fn pick_manual(&mut self, cx: &mut Context) -> Option<Pick> {
        let first_number = self.manual.as_mut()?.begin(&mut cx.versions)?;
        let mut manual = self.manual.take()?;
        let pick = manual.next_pick(&self.view(cx), first_number)?;
        self.manual = Some(manual);
        Some(pick)
    }

    /// The automatic compactions.
    fn pick_due(&mut self, cx: &Context) -> Option<Pick> {
        if cx.options.compaction.automatic
            && let Some(pick) = self.view(cx).pick()
        {
            return Some(pick);
        }

        // The remaining debt cannot be compacted, so it must not delay writers.
        self.exempt = pressure::excess(&self.shape, &cx.options.compaction);
        None
    }

    /// The space that must remain free in addition to a compaction's outputs; smaller if space is
    /// short. A small rewrite that frees space may take half of what is left.
    pub fn headroom_bytes(&self, cx: &Context, live_bytes: Option<u64>) -> u64 {
        let table_bytes = cx.options.compaction.table_bytes.max(1);
        match (live_bytes, self.budget) {
            // No flush can use the last block, and the manifest has its own space for the edit.
            (Some(..=BLOCK_BYTES), _) if cx.read_only.is_some() => 0,
            (Some(_), None) if !self.is_short && cx.read_only.is_none() => table_bytes,
            (Some(live_bytes), _) => live_bytes.min(table_bytes / 16).max(BLOCK_BYTES),
            (None, Some(_)) => table_bytes / 16,
            (None, None) => table_bytes,
        }
    }

    /// The most bytes of the next deeper level that one output may overlap.
    pub fn most_overlap(&self, table_bytes: u64) -> u64 {
        self.budget.map_or(MAX_GRANDPARENT_TABLES * table_bytes, |budget| (budget / 4).max(1))
    }

    /// A measurement of `sstable` has ended, possibly without a usable result.
    pub fn measured(&mut self, sstable: u64, measurement: Option<Measurement>) {
        // Measurements need not end while writes continue, so the next pick finds a new budget.
        self.budget = None;
        if let Some(measurement) = measurement {
            self.reclaim.measurements.insert(sstable, measurement);
        }
    }

    /// A job has written its sstables, so the disk has space.
    pub const fn built(&mut self) {
        self.backoff.reset();
        self.budget = None;
    }

    /// The edit of `pick` is durable.
    pub fn installed(&mut self, cx: &Context, pick: &Pick) {
        self.reclaim.budget = None;
        self.version_changed(cx);
        if !pick.moves {
            self.avoided.retain(|number, _| pick.inputs().all(|t| t.meta.number != *number));
        }
    }

    /// A rewrite of `live_bytes` has failed. Only smaller ones are tried until more space is free.
    pub fn limit_rewrites(&mut self, cx: &Context, live_bytes: u64, fault: &Fault) {
        let budget = match fault {
            Fault::NoSpace { free, .. } => {
                let headroom = self.headroom_bytes(cx, Some(free / 2));
                free.saturating_sub(headroom).min(live_bytes - 1)
            }
            Fault::Output(_) => 0,
            Fault::Input(_) | Fault::Cancelled => return,
        };
        self.reclaim.budget = Some(budget);
    }

    /// Rewinds a manual compaction to the sstables of `pick`, which was not completed.
    pub fn not_done(&mut self, pick: &Pick) {
        if pick.reason == Reason::Manual
            && let Some(manual) = &mut self.manual
        {
            let first = pick.upper.iter().map(|t| &t.meta.smallest_key).min();
            manual.return_to(first.expect("a pick has sstables"));
        }
    }

    /// A job needed more space than is free. Returns the time of the next attempt, or `None` if a
    /// smaller compaction can be tried at once.
    pub fn lacked_space(
        &mut self,
        cx: &Context,
        needed: u64,
        free: u64,
        now: Nanos,
    ) -> Option<Nanos> {
        if self.budget.take().is_some() {
            // The disk has filled up since the pick.
            return Some(self.wait_for_space(now));
        }

        log::info!(
            "compaction: not enough disk space, looking for a smaller one bytes={needed} free_bytes={free}"
        );
        self.budget = Some(free.saturating_sub(cx.options.compaction.table_bytes / 16));
        self.settled = false;
        None
    }

    /// The disk has no space for any compaction. Returns the time of the next attempt.
    pub fn wait_for_space(&mut self, now: Nanos) -> Nanos {
        let delay = self.backoff.next_ns();
        let retry_ms = delay / 1_000_000;
        log::warn!(
            "compaction: not enough disk space for any useful compaction retry_ms={retry_ms}"
        );
        now.plus(delay)
    }

    /// An output could not be written. Returns the time of the next attempt.
    pub fn output_failed(&mut self, error: &EngineError, now: Nanos) -> Nanos {
        let delay = self.backoff.next_ns();
        let retry_ms = delay / 1_000_000;
        log::warn!(
            "compaction: failed and will be retried, no data was lost, its output is removed \
             retry_ms={retry_ms} error={:?}",
            error.to_string()
        );
        now.plus(delay)
    }

    /// Excludes an unreadable input from compaction, so that it stays in its level.
    pub fn input_failed(&mut self, cx: &Context, pick: &Pick, error: &EngineError, now: Nanos) {
        let until = (!error.is_corruption()).then(|| now.plus(AVOID_NS));
        let named =
            error.path().and_then(|path| parse_table_file_name(path.file_name()?.to_str()?));
        let numbers = match named {
            // It may be one of the newer sstables that a rewrite reads.
            Some(number) if cx.versions.durable().tables.contains_key(&number) => vec![number],
            // The inputs contradict each other.
            _ => pick.inputs().map(|t| t.meta.number).collect(),
        };

        log::error!(
            "compaction: failed and changed nothing, its input sstables are not compacted for now, verify the database \
             and restore it from a checkpoint, or run beachctl doctor for a member of a cluster tables={} \
             left_alone={:?} level={} into={} error={:?}",
            numbers.len(),
            if until.is_some() { "for a minute" } else { "until the next start" },
            pick.level,
            pick.output,
            error.to_string()
        );
        for number in numbers {
            self.avoided.insert(number, Avoided { until, why: error.to_string() });
        }
        self.settled = false;
    }

    pub fn exclude(&mut self, pick: &Pick, why: &str) {
        for sstable in pick.inputs() {
            self.avoided.insert(sstable.meta.number, Avoided { until: None, why: why.to_owned() });
        }
    }

    /// Ends expired exclusions, and checks whether a write was applied since the last tick.
    pub fn tick(&mut self, last_seq: SequenceNumber, now: Nanos) {
        let expired = |_: &u64, avoided: &mut Avoided| avoided.until.is_some_and(|at| at <= now);
        if self.avoided.extract_if(.., expired).count() > 0 {
            self.settled = false;
        }

        let writers = &mut self.writers;
        if writers.last_seq != last_seq {
            *writers = Writers { last_seq, since: now, quiet: false };
        } else if !writers.quiet && now.since(writers.since) >= QUIET_NS {
            writers.quiet = true;
            self.settled = false;
        }
    }

    pub fn is_quiet(&self, cx: &Context) -> bool {
        self.writers.quiet && self.writers.last_seq == cx.memtables.last_seq()
    }

    /// The next time at which idleness is checked.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.is_quiet(cx) { None } else { Some(self.writers.since.plus(QUIET_NS)) }
    }

    /// Whether a compaction would start if the writers paused.
    pub fn waits_for_pause(&self, cx: &Context) -> bool {
        let is_busy = self.settled && cx.options.compaction.automatic && !self.is_quiet(cx);
        is_busy && View { quiet: true, ..self.view(cx) }.for_readers().is_some()
    }

    pub fn report(&self, stats: &mut EngineStats) {
        stats.compaction_asked_for = self.is_manual();
        stats.compaction_debt_bytes = self.shape.debt;
        stats.unreadable_tables = self.avoided.iter().map(|(n, a)| (*n, a.why.clone())).collect();
    }
}
