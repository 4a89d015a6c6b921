//! Compaction: sstables are merged into the next level, so that a read has to search few sstables,
//! and the space of old versions becomes free.
//!
//! 1. [`Engine::start_compaction`](crate::Engine::start_compaction) picks the inputs.
//! 2. A job in `Lane::Compact` merges them into new sstables, which it syncs and opens. A pick that
//!    only moves or drops sstables skips this step.
//! 3. When the manifest is free, a job in `Lane::Manifest` writes one edit. It removes the inputs,
//!    adds the outputs, and raises the oldest readable sequence number.
//! 4. The loop switches to the new version, and retires the inputs.
//! 5. Their files are removed after their last reader has ended (`unused_files`).
//!
//! | file | what |
//! |---|---|
//! | `policy` | what to compact next: levels, targets, scores, debt |
//! | `job` | the merge |
//! | `picker` | which task has the next turn, and what a failed one changes |
//! | `manual` | the compaction of a range on request |
//! | `garbage` | the compaction of a range whose tombstones slow down readers |
//! | `gap` | leaves out the sstables between the rows and the first written key |
//! | `policy/small_tables` | merges small sstables that overlap nothing |
//! | `reclaim` | what to rewrite, by the live data of each sstable |
//! | `yielding` | pauses a merge while requests need the processor |
//! | `pressure` | how much the backlog slows down writers |
//! | here | one compaction at a time: from its start to its install |
//!
//! Invariants:
//! - After a crash either the inputs or the outputs exist. Inputs are removed after the edit is
//!   durable, and an open removes outputs that no edit lists.
//! - Installs of flush and compaction never overlap, because there is one manifest, and only the
//!   job that holds it can write. If a full disk prevented an edit from becoming durable, the same
//!   edit is retried before any other.
//! - Replicated state does not change: sequence numbers remain the same. Only `oldest_readable_seq`
//!   increases, which each replica has for itself.
//! - An sstable that cannot be read remains in its level, together with every sstable that must not
//!   pass it. The log and the stats list it, and other compactions continue. A read error is
//!   retried after a minute, damage after the next open.
//! - If the disk has too little space for a compaction, a smaller one is selected (`policy`,
//!   `reclaim`). If none fits, compaction waits as it does after the disk has filled up.
//! - After a full disk, or if an output cannot be created or read back, the outputs are removed,
//!   and the compaction is retried after 1 s, 2 s, … 64 s. Any other failed write, and any failed
//!   sync of an output or of the manifest, is final.
//! - The install of another replica's snapshot replaces all sstables. A running compaction is then
//!   cancelled, and its outputs are not installed.

mod gap;
mod garbage;
pub(crate) mod gc;
mod job;
mod manual;
mod picker;
pub(crate) mod policy;
mod pressure;
mod reclaim;
mod yielding;

pub(crate) use garbage::{Garbage, GarbageSink};
pub(crate) use job::{CompactJob, Compacted, Fault, Progress};
pub(crate) use picker::Avoided;
pub use policy::{CompactionOptions, Reason};
pub(crate) use policy::{Pick, Shape};
pub use pressure::{MAX_WRITE_STALL_NS, Pressure, StallReason};
pub(crate) use reclaim::Measurement;

use crate::context::Context;
use crate::jobs::{Output, Written};
use crate::manifest::edit::VersionEdit;
use crate::{EngineError, EngineStats, RETRY_NS, Work};
use beachdb_base::Nanos;
use beachdb_env::Lane;
use picker::Picker;
use reclaim::Task;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use yielding::Traffic;

/// The indexes of a compaction's inputs may take as much memory as the cache, and at least this.
const MIN_INDEX_BYTES: u64 = 16 << 20;

/// The state of the current compaction, and the choice of the next. Only one runs at a time.
pub(crate) struct Compaction {
    stage: Stage,
    pub picker: Picker,
    pub traffic: Traffic,
}

enum Stage {
    Idle,
    Running(Box<Running>),
    /// Its sstables are complete, and its edit waits for the manifest.
    Built(Box<Compacted>),
    /// The manifest is being written.
    Installing(Box<Compacted>),
    /// The disk was full. At this time, the edit is retried, or else a new task is picked.
    Waiting(Nanos, Option<Box<Compacted>>),
    /// A sync or write failed, and the engine no longer compacts.
    Failed,
}

/// A compaction or a measurement whose job runs.
struct Running {
    pick: Pick,
    /// The file numbers for its sstables.
    numbers: Range<u64>,
    progress: CancelOnDrop,
    /// Cleared when a snapshot has replaced the inputs.
    wanted: bool,
    /// What a rewrite that frees space is expected to write.
    live_bytes: Option<u64>,
}

/// Cancels the compaction when dropped, so that dropping the engine does not wait for it.
struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancelled.store(true, Ordering::Relaxed);
    }
}

impl Compacted {
    /// Retires the outputs, which will not be installed. A moved sstable keeps its file.
    fn discard(self, cx: &mut Context) {
        if !self.pick.moves {
            cx.unused.retire(self.sstables);
        }
    }
}

impl Compaction {
    pub fn new(cx: &Context) -> Self {
        Self { stage: Stage::Idle, picker: Picker::new(cx), traffic: Traffic::default() }
    }

    pub const fn is_working(&self) -> bool {
        matches!(self.stage, Stage::Running(..) | Stage::Installing(..))
    }

    /// Whether a full disk or a failure has stopped compactions.
    pub const fn is_stopped(&self) -> bool {
        matches!(self.stage, Stage::Waiting(..) | Stage::Failed)
    }

    /// Whether the edit of a compaction waits for disk space.
    pub const fn holds_manifest(&self) -> bool {
        matches!(self.stage, Stage::Waiting(_, Some(_)))
    }

    /// The time of the next attempt, if the compaction waits for space.
    pub const fn retry_at(&self) -> Option<Nanos> {
        if let Stage::Waiting(until, _) = self.stage { Some(until) } else { None }
    }

    /// Starts the next task, if there is one and none is under way. Returns whether it did.
    pub fn start(&mut self, cx: &mut Context) -> bool {
        // A task that takes no space need not wait for it.
        let waits = matches!(self.stage, Stage::Waiting(_, None));
        let is_free = waits || matches!(self.stage, Stage::Idle);
        if self.picker.settled || !is_free || !cx.versions.has_manifest() {
            return false;
        }

        let Some(task) = self.picker.next_task(cx, waits) else {
            let lacks_space = self.picker.settle();
            if lacks_space && !waits {
                self.stage = Stage::Waiting(self.picker.wait_for_space(cx.clock.now()), None);
            }
            return false;
        };
        self.stage = self.begin(cx, task);
        true
    }

    /// Submits the job of `task`, if it needs one, and returns the task's first stage.
    fn begin(&self, cx: &mut Context, task: Task) -> Stage {
        let only_measures = matches!(task, Task::Measure(_));
        let (pick, live_bytes) = match task {
            Task::Compact(pick) | Task::Measure(pick) => (pick, None),
            Task::Rewrite { pick, live_bytes } => (pick, Some(live_bytes)),
        };

        // The pick and the job use the same horizon, because it decides which versions are dropped.
        let view = self.picker.view(cx);
        let horizon = view.horizon;
        let reads_newer = !pick.is_edit() && (only_measures || live_bytes.is_some());
        let newer = if reads_newer { view.newer_than(&pick) } else { Vec::new() };
        if !only_measures {
            cx.history.allow_drops(horizon);
        }

        // A move or a drop writes no sstable, so it is ready for its edit at once.
        if pick.is_edit() {
            let moved = pick.upper.iter().map(|t| Arc::new(t.moved_to(pick.output)));
            let sstables = if pick.moves { moved.collect() } else { Vec::new() };
            let entries = pick.upper.iter().map(|t| t.meta.entries);
            let hidden = if pick.drops { entries.sum() } else { 0 };
            let ready = Compacted { pick, sstables, horizon, hidden, spent: 0, ns: 0 };
            return Stage::Built(Box::new(ready));
        }

        // The job cannot ask the loop for file numbers, so they are reserved first. These suffice
        // even if outputs also end at the borders of grandparents.
        let table_bytes = cx.options.compaction.table_bytes.max(1);
        let most = 16 + 4 * (pick.bytes() / table_bytes + pick.inputs().count() as u64);
        let numbers = cx.versions.borrow_numbers(most);

        let progress = Arc::<Progress>::default();
        let work = CompactJob {
            dir: cx.dir.clone(),
            build: cx.table_format(horizon),
            pick: pick.clone(),
            version: Arc::clone(cx.versions.current()),
            horizon,
            row_horizon: cx.row_horizon(),
            deletes: Arc::clone(cx.range_deletes.all()),
            owned: cx.durably_owned().cloned(),
            numbers: numbers.clone(),
            table_bytes,
            index_bytes: cx.options.cache_bytes.max(MIN_INDEX_BYTES),
            headroom_bytes: self.picker.headroom_bytes(cx, live_bytes),
            output_bytes: live_bytes.unwrap_or_else(|| pick.bytes()),
            newer,
            most_overlap: self.picker.most_overlap(table_bytes),
            progress: Arc::clone(&progress),
            pacer: Some(self.traffic.pacer(&cx.clock)),
        };
        cx.jobs.submit(Lane::Compact, move || {
            if only_measures {
                Output::Measured(work.measure())
            } else {
                Output::Compacted(work.run())
            }
        });
        let progress = CancelOnDrop(progress);
        let running = Running { pick, numbers, progress, wanted: true, live_bytes };
        Stage::Running(Box::new(running))
    }

    pub const fn is_built(&self) -> bool {
        matches!(self.stage, Stage::Built(_))
    }

    pub const fn is_installing(&self) -> bool {
        matches!(self.stage, Stage::Installing(_))
    }

    /// Ends the running task, whose job has completed, and returns its unused file numbers.
    fn end_job(&mut self, cx: &mut Context) -> Running {
        let Stage::Running(running) = std::mem::replace(&mut self.stage, Stage::Idle) else {
            unreachable!("the compaction has a job")
        };
        let used = running.progress.0.numbers_used.load(Ordering::Relaxed);
        cx.versions.return_numbers(running.numbers.start + used..running.numbers.end);
        *running
    }

    /// Takes the result of a merge that has run for `ns` nanoseconds.
    pub fn compacted(
        &mut self,
        cx: &mut Context,
        result: Result<Compacted, Fault>,
        ns: u64,
        now: Nanos,
    ) -> Result<(), EngineError> {
        let running = self.end_job(cx);
        match result {
            Ok(done) if !running.wanted => cx.unused.retire(done.sstables),
            Ok(done) => {
                self.picker.built();
                self.stage = Stage::Built(Box::new(Compacted { ns, ..done }));
            }
            Err(fault) => self.failed(cx, &running, fault, now)?,
        }
        Ok(())
    }

    pub fn measured(
        &mut self,
        cx: &mut Context,
        result: Result<Measurement, Fault>,
        now: Nanos,
    ) -> Result<(), EngineError> {
        let running = self.end_job(cx);
        let usable = result.as_ref().ok().filter(|_| running.wanted);
        self.picker.measured(running.pick.upper[0].meta.number, usable.copied());
        match result {
            Ok(_) => Ok(()),
            Err(fault) => self.failed(cx, &running, fault, now),
        }
    }

    /// A failed task is retried, replaced by a smaller one, or its inputs are excluded.
    fn failed(
        &mut self,
        cx: &Context,
        running: &Running,
        fault: Fault,
        now: Nanos,
    ) -> Result<(), EngineError> {
        if let Some(live_bytes) = running.live_bytes {
            self.picker.limit_rewrites(cx, live_bytes, &fault);
            if matches!(fault, Fault::NoSpace { .. }) {
                return Ok(());
            }
        }
        if running.wanted && !matches!(fault, Fault::Input(_)) {
            self.picker.not_done(&running.pick);
        }

        match fault {
            Fault::Cancelled => {}
            Fault::Input(e) if !e.is_simulated_crash() => {
                self.picker.input_failed(cx, &running.pick, &e, now);
            }
            Fault::NoSpace { needed, free } => {
                if let Some(until) = self.picker.lacked_space(cx, needed, free, now) {
                    self.stage = Stage::Waiting(until, None);
                }
            }
            Fault::Output(e) if e.may_build_again() => {
                self.stage = Stage::Waiting(self.picker.output_failed(&e, now), None);
            }
            Fault::Input(e) | Fault::Output(e) => return Err(e),
        }
        Ok(())
    }

    /// Submits the edit of the compaction, which is built. The manifest must be free.
    pub fn install(&mut self, cx: &mut Context) {
        let Stage::Built(ready) = std::mem::replace(&mut self.stage, Stage::Idle) else {
            unreachable!("the compaction is built")
        };

        // Without a history, no reader needs the tombstones that hid nothing.
        let missed = ready.hidden + if cx.history.floor().is_some() { ready.spent } else { 0 };
        let edit = VersionEdit {
            added: ready.sstables.iter().map(|t| t.meta.clone()).collect(),
            removed: ready.pick.inputs().map(|t| (t.meta.level, t.meta.number)).collect(),
            oldest_readable: cx.versions.readable_after(missed, ready.horizon),
            ..VersionEdit::default()
        };

        match cx.write_edit(edit) {
            Ok(()) => self.stage = Stage::Installing(ready),
            Err(why) => {
                // The edit contradicts the state, because of a bug or an inconsistent level.
                // Discard the compaction, so that it cannot corrupt the tree.
                log::error!(
                    "compaction: not installed, its input sstables are not compacted until the next start reason={why:?}"
                );
                self.picker.exclude(&ready.pick, &why);
                ready.discard(cx);
            }
        }
    }

    /// Takes the result of the edit, and returns whether the edit is durable.
    pub fn written(
        &mut self,
        cx: &mut Context,
        done: Written,
        now: Nanos,
    ) -> Result<bool, EngineError> {
        let Stage::Installing(ready) = std::mem::replace(&mut self.stage, Stage::Idle) else {
            unreachable!("the compaction has the manifest")
        };
        match cx.finish_edit(done, &ready.sstables) {
            Ok(()) => {}
            Err(e) if e.is_disk_full() => {
                log::warn!(
                    "compaction: the disk is full, the manifest write will be retried retry_ms=1000 error={:?}",
                    e.to_string()
                );
                cx.read_only = Some(format!("the disk is full: {e}"));
                self.stage = Stage::Waiting(now.plus(RETRY_NS), Some(ready));
                return Ok(false);
            }
            Err(e) => return Err(e),
        }

        let Compacted { pick, sstables, hidden, spent, ns, .. } = *ready;
        let written = if pick.moves { 0 } else { sstables.iter().map(|t| t.meta.bytes).sum() };
        let work = Work {
            reason: Some(pick.reason),
            moved: pick.moves,
            dropped: pick.drops,
            level: pick.level,
            output: pick.output,
            inputs: pick.inputs().count() as u64,
            outputs: sstables.len() as u64,
            read_bytes: if pick.is_edit() { 0 } else { pick.bytes() },
            moved_bytes: if pick.moves { pick.bytes() } else { 0 },
            written_bytes: written,
            versions_dropped: hidden,
            tombstones_dropped: spent,
            ms: ns / 1_000_000,
        };
        cx.counters.note(work);
        self.picker.installed(cx, &pick);

        // Reads in progress keep the inputs, so these are only retired here. A moved sstable keeps
        // its file.
        if !pick.moves {
            cx.unused.retire(pick.upper.into_iter().chain(pick.lower));
        }
        Ok(true)
    }

    pub fn retry(&mut self, cx: &mut Context) {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Waiting(_, Some(ready)) => {
                cx.retry_edit();
                self.stage = Stage::Installing(ready);
            }
            Stage::Waiting(_, None) => self.picker.retry_with_new_space(),
            stage => self.stage = stage,
        }
    }

    pub fn cancel(&self) {
        if let Stage::Running(running) = &self.stage {
            running.progress.0.cancelled.store(true, Ordering::Relaxed);
        }
    }

    pub fn fail(&mut self) {
        self.cancel();
        self.stage = Stage::Failed;
    }

    /// All sstables were replaced by those of another replica. The results of compactions of the
    /// old sstables are discarded.
    pub fn discard(&mut self, cx: &mut Context) {
        self.picker.version_replaced(cx);
        self.cancel();

        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Running(mut running) => {
                running.wanted = false;
                self.stage = Stage::Running(running);
            }
            Stage::Built(ready) | Stage::Waiting(_, Some(ready)) => ready.discard(cx),
            Stage::Failed => self.stage = Stage::Failed,
            Stage::Idle | Stage::Installing(..) | Stage::Waiting(_, None) => {}
        }
    }

    pub fn report(&self, cx: &Context, stats: &mut EngineStats) {
        self.picker.report(stats);
        stats.compaction_state = match self.stage {
            Stage::Idle if self.picker.waits_for_pause(cx) => "waiting for a pause",
            Stage::Idle => "idle",
            Stage::Running(..) => "running",
            Stage::Built(_) => "waiting for the manifest",
            Stage::Installing(..) => "installing",
            Stage::Waiting(..) => "waiting for space",
            Stage::Failed => "failed",
        };

        let Stage::Running(running) = &self.stage else { return };
        let Running { pick, progress, .. } = &**running;
        stats.compaction = Some(RunningCompaction {
            reason: Some(pick.reason),
            level: pick.level,
            output: pick.output,
            inputs: pick.inputs().count() as u64,
            input_bytes: pick.bytes(),
            merged_bytes: progress.0.merged_bytes.load(Ordering::Relaxed),
        });
    }
}

/// The statistics of the running compaction.
#[derive(Clone, PartialEq, Debug, Default, serde::Serialize)]
pub struct RunningCompaction {
    /// Why the compaction was picked.
    pub reason: Option<Reason>,
    /// The input level.
    pub level: u8,
    /// The output level.
    pub output: u8,
    /// Input sstables.
    pub inputs: u64,
    /// Their bytes.
    pub input_bytes: u64,
    /// Key and value bytes that are merged.
    pub merged_bytes: u64,
}
