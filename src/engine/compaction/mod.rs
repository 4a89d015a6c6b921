//! Compaction: sstables are merged into the next level, so that a read has to search few sstables,
//! and the space of old versions becomes free.
//!
//! 1. [`Engine::start_compaction`] lets the policy pick the inputs.
//! 2. A job in `Lane::Compact` merges them into new sstables, which it syncs and opens. A pick that
//!    only moves or drops sstables skips this step.
//! 3. When the manifest is free, a job in `Lane::Manifest` writes one edit. It removes the inputs,
//!    adds the outputs, and raises the oldest readable sequence number.
//! 4. The loop switches to the new version, and retires the inputs.
//! 5. Their files are removed after their last reader has ended (`snapshot::SnapshotRetention`).
//!
//! | file | what |
//! |---|---|
//! | [`policy`] | what to compact next: levels, targets, scores, debt |
//! | `job` | the merge |
//! | `install` | what becomes of a merge that is done, or failed |
//! | `manual` | the compaction of a range that somebody asked for |
//! | `garbage` | the compaction of a range whose tombstones slow down readers |
//! | `warming` | caches the new blocks of keys that were read often |
//! | `reclaim` | what to rewrite on a nearly full disk, by the live data of each sstable |
//! | `pressure` | how much writers are slowed down by what waits to be done |
//! | here | one compaction at a time: where it is, and when the next one starts |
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
//! - If the disk has too little space for a compaction, a smaller one is selected ([`policy`],
//!   `reclaim`). If none fits, compaction waits as it does after the disk has filled up.
//! - After a full disk, or if an output cannot be created or read back, the outputs are removed,
//!   and the compaction is retried after 1 s, 2 s, … 64 s. Any other failed write, and any failed
//!   sync of an output or of the manifest, is final.
//! - The install of another replica's snapshot replaces all sstables. A running compaction is then
//!   cancelled, and its outputs are not installed.

mod garbage;
mod install;
mod job;
mod manual;
pub mod policy;
mod pressure;
mod reclaim;
mod warming;

pub(crate) use garbage::GarbageSink;
pub(crate) use job::{CompactJob, Compacted, Fault, Progress};
pub use policy::{CompactionOptions, CompactionPolicy, Leveled, Pick, Reason, Shape};
pub use pressure::{MAX_WRITE_STALL_NS, Pressure, StallReason};
pub(crate) use reclaim::Survey;

use super::version::{LiveTable, Version};
use super::{Change, Engine, EngineOutput, Flush, RETRY_NS};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::{JobId, Lane};
use manual::Manual;
use policy::View;
use reclaim::{Reclaim, Task};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How long an sstable is excluded from compaction after a read error that is not damage.
const AVOID_NS: u64 = 60_000_000_000;
/// How long no entry must be applied until the database counts as idle.
const QUIET_NS: u64 = 1_000_000_000;
/// How many file numbers are reserved at a time. A compaction may need many, but most need few.
const NUMBERS_AT_ONCE: u64 = 1_024;
/// The least disk space that a file takes.
const BLOCK_BYTES: u64 = 4_096;
/// How often the wait after a full disk is doubled at most.
const RETRY_DOUBLINGS: u32 = 6;

/// An sstable that is excluded from compaction.
#[derive(Clone, Debug)]
pub struct Avoided {
    /// The end of the exclusion; `None` = the next open.
    until: Option<Nanos>,
    /// The reason, as text.
    pub why: String,
}

/// The stage of the present compaction. Only one runs at a time.
pub(super) enum Stage {
    Idle,
    /// Its job runs. `wanted` is cleared when the sstables were replaced meanwhile.
    Running {
        job: JobId,
        pick: Box<Pick>,
        horizon: SequenceNumber,
        /// For its sstables.
        numbers: Range<u64>,
        progress: Arc<Progress>,
        wanted: bool,
        /// What a rewrite that frees space is expected to write.
        live_bytes: Option<u64>,
    },
    /// Its sstables are complete, and another job holds the manifest.
    Built(Box<Ready>),
    /// The manifest is being written.
    Installing {
        job: JobId,
        ready: Box<Ready>,
        change: Change,
    },
    /// The disk was full.
    Waiting {
        until: Nanos,
        then: Option<(Box<Ready>, Change)>,
    },
    /// A sync or write failed, and the engine no longer compacts.
    Failed,
}

/// A compaction that has only to be installed.
pub(super) struct Ready {
    pick: Pick,
    /// What comes instead of the inputs.
    sstables: Vec<Arc<LiveTable>>,
    horizon: SequenceNumber,
    hidden: u64,
    spent: u64,
    /// Nanoseconds that the job took.
    ns: u64,
}

/// The stage of the present compaction, and what the next pick needs to know.
pub(super) struct Compaction {
    policy: Box<dyn CompactionPolicy>,
    pub stage: Stage,
    /// The shape of the present version. `put_version` keeps it current.
    pub shape: Shape,
    /// The sstables that are excluded from compaction, by file number.
    pub avoided: BTreeMap<u64, Avoided>,
    manual: Option<Manual>,
    /// The last pick was one for `manual`.
    manual_was_last: bool,
    /// There was nothing to pick, and nothing has changed since.
    settled: bool,
    /// File numbers that the last compactions did not use.
    spare_numbers: Range<u64>,
    /// Full disks in a row.
    fulls: u32,
    /// What the next one may write, after the disk had no room for the one before.
    room: Option<u64>,
    /// The owner refuses writes for lack of space.
    is_short: bool,
    reclaim: Reclaim,
    /// The last task was one of `reclaim`.
    reclaim_was_last: bool,
    garbage: garbage::Garbage,
    writers: Writers,
    /// The sstables of level 0 and the debt that do not delay writers: they existed at the start,
    /// or could not be compacted. Neither part exceeds its value in `shape`.
    old: (usize, u64),
}

/// Whether the database is being written to, as observed at each tick.
#[derive(Clone, Copy, Default)]
struct Writers {
    last_seq: SequenceNumber,
    /// When `last_seq` was first seen.
    since: Nanos,
    /// It has been the last one for [`QUIET_NS`].
    quiet: bool,
}

impl Compaction {
    pub fn new(policy: Box<dyn CompactionPolicy>) -> Self {
        Self {
            policy,
            stage: Stage::Idle,
            shape: Shape::default(),
            avoided: BTreeMap::new(),
            manual: None,
            manual_was_last: false,
            settled: false,
            spare_numbers: 0..0,
            fulls: 0,
            room: None,
            is_short: false,
            reclaim: Reclaim::default(),
            reclaim_was_last: false,
            garbage: garbage::Garbage::default(),
            writers: Writers::default(),
            old: (0, 0),
        }
    }

    /// What there is of sstables in level 0 and debt, beyond what would be felt.
    fn felt(&self, options: &CompactionOptions) -> (usize, u64) {
        pressure::felt(&self.shape, options)
    }

    /// Whether an edit of a compaction met a full disk: no other may be written before it.
    pub const fn holds_manifest(&self) -> bool {
        matches!(self.stage, Stage::Waiting { then: Some(_), .. })
    }

    /// For the stats.
    const fn state_name(&self) -> &'static str {
        match self.stage {
            Stage::Idle => "idle",
            Stage::Running { .. } => "running",
            Stage::Built(_) => "waiting for the manifest",
            Stage::Installing { .. } => "installing",
            Stage::Waiting { .. } => "waiting for space",
            Stage::Failed => "failed",
        }
    }

    pub const fn is_manual(&self) -> bool {
        self.manual.is_some()
    }
}

impl Engine {
    /// Makes `version` the present one.
    pub(super) fn put_version(&mut self, version: Version) {
        self.version = Arc::new(version);
        self.compaction.shape =
            self.compaction.policy.shape(&self.version, &self.options.compaction);
        self.compaction.settled = false;
        let felt = self.compaction.felt(&self.options.compaction);
        let old = &mut self.compaction.old;
        *old = (old.0.min(felt.0), old.1.min(felt.1));
    }

    /// What waits to be compacted now was there before this process, came with a snapshot, or
    /// cannot be compacted: writers are not held up for it.
    pub(super) fn forgive_debt(&mut self) {
        self.compaction.old = self.compaction.felt(&self.options.compaction);
    }

    /// Something that kept versions alive is gone.
    pub(super) const fn look_for_compactions(&mut self) {
        self.compaction.settled = false;
    }

    /// Reports whether the owner refuses writes for lack of disk space. The owner calls it after
    /// each measurement. While space is short, sstables are rewritten without their hidden
    /// versions, even if no compaction is due.
    pub const fn set_short_of_space(&mut self, is_short: bool) {
        self.compaction.is_short = is_short;
        if is_short {
            self.compaction.reclaim.forget_room();
            self.look_for_compactions();
        }
    }

    /// Whether a job of a compaction is under way.
    #[must_use]
    pub const fn is_compacting(&self) -> bool {
        matches!(self.compaction.stage, Stage::Running { .. } | Stage::Installing { .. })
    }

    /// How much writers should be slowed down.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let active = self.active.memory_bytes() as f64 / self.options.memtable_bytes.max(1) as f64;
        let memtables = self.frozen.len() as f64 + active.min(1.0);
        // Data that cannot be compacted must not delay writers permanently. It is ignored, or its
        // compaction waits.
        let Compaction { shape, old, .. } = &self.compaction;
        let backlog = (shape.levels[0].tables - old.0, shape.debt - old.1);
        let backlog = (!self.compaction_waits()).then_some(backlog);
        Pressure::of_backlog(memtables, backlog, &self.options.compaction)
    }

    /// Starts the next compaction, if there is something to compact and none is under way. Returns
    /// whether one was started.
    pub fn start_compaction(&mut self) -> bool {
        // What takes no space need not wait for it.
        let waits = matches!(self.compaction.stage, Stage::Waiting { then: None, .. });
        let open = (waits || matches!(self.compaction.stage, Stage::Idle))
            && self.incoming.is_none()
            && !matches!(self.flush, Flush::Failed)
            && self.has_manifest;
        if !open || self.compaction.settled {
            return false;
        }
        // The pick and the job use the same horizon, because it decides which versions are dropped.
        let horizon = self.compaction_horizon();
        let Some(task) = self.next_task(horizon, waits) else {
            self.compaction.settled = true;
            if self.compaction.room.take().is_some() && !waits {
                self.wait_for_room(self.env.clock.now());
            }
            return false;
        };
        self.compaction.settled = false;
        let is_survey = matches!(task, Task::Survey(_));
        let (pick, live_bytes) = match task {
            Task::Compact(pick) | Task::Survey(pick) => (pick, None),
            Task::Rewrite { pick, live_bytes } => (pick, Some(live_bytes)),
        };
        // From now on no reader may pin a version that the job can drop.
        if !is_survey {
            self.dropped_at = self.dropped_at.max(horizon);
        }
        // A move or a drop writes no sstable, so it is ready for its edit at once.
        if pick.is_edit() {
            let sstables = pick.upper.iter().filter(|_| pick.moves);
            let sstables = sstables.map(|t| Arc::new(t.moved_to(pick.output))).collect();
            let dropped = pick.upper.iter().filter(|_| pick.drops);
            let hidden = dropped.map(|t| t.meta.entries).sum();
            let ready = Ready { pick, sstables, horizon, hidden, spent: 0, ns: 0 };
            self.compaction.stage = Stage::Built(Box::new(ready));
            self.go_on();
            return true;
        }
        let table_bytes = self.options.compaction.table_bytes.max(1);
        let most_overlap = match self.compaction.room {
            Some(room) => (room / 4).max(1),
            None => policy::MAX_GRANDPARENT_TABLES * table_bytes,
        };
        let reads_newer = is_survey || live_bytes.is_some();
        let newer = if reads_newer { self.view(horizon).newer_than(&pick) } else { Vec::new() };
        // The job cannot ask the loop for file numbers, so they are reserved first. These suffice
        // even if outputs also end at the borders of grandparents.
        let most = 16 + 4 * (pick.bytes() / table_bytes + pick.inputs().count() as u64);
        let numbers = self.take_numbers(most);
        let progress = Arc::<Progress>::default();
        let work = CompactJob {
            disk: Arc::clone(&self.env.disk),
            sstables: Arc::clone(&self.sstables),
            dir: self.options.dir.clone(),
            build: self.table_format(horizon),
            pick: pick.clone(),
            version: Arc::clone(&self.version),
            horizon,
            row_horizon: self.row_horizon(),
            deletes: Arc::clone(&self.range_deletes),
            numbers: numbers.clone(),
            table_bytes,
            spare_bytes: self.spare_bytes(live_bytes),
            output_bytes: live_bytes.unwrap_or_else(|| pick.bytes()),
            newer,
            most_overlap,
            progress: Arc::clone(&progress),
        };
        let job = self.submit(Lane::Compact, move || {
            if is_survey {
                EngineOutput::Surveyed(work.survey())
            } else {
                EngineOutput::Compacted(work.run())
            }
        });
        let pick = Box::new(pick);
        self.compaction.stage =
            Stage::Running { job, pick, horizon, numbers, progress, wanted: true, live_bytes };
        true
    }

    /// The next task. `waits`: compactions that need room for their inputs wait for space.
    fn next_task(&mut self, horizon: SequenceNumber, waits: bool) -> Option<Task> {
        if let Some(pick) = self.pick_covered(horizon) {
            return Some(Task::Compact(pick));
        }
        // While writes are refused, freeing space has every other turn. Otherwise it comes last.
        let was_last = std::mem::take(&mut self.compaction.reclaim_was_last);
        let is_first = self.compaction.is_short && !was_last;
        if is_first && let Some(task) = self.pick_reclaim(horizon) {
            return Some(task);
        }
        if !waits && let Some(pick) = self.pick(horizon) {
            return Some(Task::Compact(pick));
        }
        if is_first { None } else { self.pick_reclaim(horizon) }
    }

    fn pick_reclaim(&mut self, horizon: SequenceNumber) -> Option<Task> {
        let lacks_room = self.compaction.is_short || self.compaction.room.is_some();
        if !lacks_room || !self.may_compact() || beachdb_base::planted!(NeedsRoomForGarbage) {
            return None;
        }
        let mut reclaim = std::mem::take(&mut self.compaction.reclaim);
        let task = reclaim.next_task(&self.view(horizon));
        self.compaction.reclaim = reclaim;
        self.compaction.reclaim_was_last = task.is_some();
        task
    }

    const fn may_compact(&self) -> bool {
        self.options.compaction.automatic || self.compaction.is_manual()
    }

    /// Reserves at least this many unused file numbers.
    fn take_numbers(&mut self, most: u64) -> Range<u64> {
        let spare = std::mem::replace(&mut self.compaction.spare_numbers, 0..0);
        if spare.end - spare.start >= most {
            return spare;
        }
        let first = self.next_file;
        self.next_file += most.max(NUMBERS_AT_ONCE);
        first..self.next_file
    }

    /// What is hidden at this sequence number no reader can want. Sstables hold nothing above the
    /// durable last one.
    pub(super) fn compaction_horizon(&self) -> SequenceNumber {
        let last = self.durable.last_seq;
        if beachdb_base::planted!(CompactionIgnoresPins) { last } else { self.horizon(last) }
    }

    /// The space that must remain free in addition to a compaction's outputs; smaller if space is
    /// short. A small rewrite that frees space may take half of what is left.
    fn spare_bytes(&self, live_bytes: Option<u64>) -> u64 {
        let table_bytes = self.options.compaction.table_bytes.max(1);
        match (live_bytes, self.compaction.room) {
            // No flush can use the last block, and the manifest has its own room for the edit.
            (Some(..=BLOCK_BYTES), _) if self.read_only.is_some() => 0,
            (Some(live_bytes), _) => live_bytes.min(table_bytes / 16).max(BLOCK_BYTES),
            (None, Some(_)) => table_bytes / 16,
            (None, None) => table_bytes,
        }
    }

    /// There is no room on the disk for any compaction.
    fn wait_for_room(&mut self, now: Nanos) {
        let retry_ms = self.back_off(now);
        log::warn!(
            "compaction: not enough disk space for any useful compaction retry_ms={retry_ms}"
        );
    }

    /// No compaction that needs space begins for a while, each time for twice as long. Returns for
    /// how many milliseconds.
    fn back_off(&mut self, now: Nanos) -> u64 {
        let wait = RETRY_NS << self.compaction.fulls.min(RETRY_DOUBLINGS);
        self.compaction.fulls += 1;
        self.compaction.stage = Stage::Waiting { until: now.plus(wait), then: None };
        wait / 1_000_000
    }

    /// Sstables that go without being read, if there is to be any compaction.
    fn pick_covered(&self, horizon: SequenceNumber) -> Option<Pick> {
        self.may_compact().then(|| self.view(horizon).covered())?
    }

    fn pick(&mut self, horizon: SequenceNumber) -> Option<Pick> {
        // What was asked for may take hours. Level 0 must not fill up meanwhile: what is due has
        // every other turn.
        if std::mem::take(&mut self.compaction.manual_was_last)
            && let Some(pick) = self.pick_due(horizon)
        {
            return Some(pick);
        }
        // What was asked for waits until there is room for it.
        if self.compaction.room.is_none()
            && let Some(pick) = self.pick_manual(horizon)
        {
            self.compaction.manual_was_last = true;
            return Some(pick);
        }
        self.pick_due(horizon)
    }

    /// The automatic compactions.
    fn pick_due(&mut self, horizon: SequenceNumber) -> Option<Pick> {
        let automatic = self.options.compaction.automatic;
        let pick = automatic.then(|| self.compaction.policy.pick(&self.view(horizon))).flatten();
        if pick.is_none() {
            self.forgive_debt();
        }
        pick
    }

    pub(super) fn view(&self, horizon: SequenceNumber) -> View<'_> {
        View {
            version: &self.version,
            shape: &self.compaction.shape,
            options: &self.options.compaction,
            horizon,
            last_seq: self.durable.last_seq,
            range_deletes: &self.range_deletes,
            avoided: &self.compaction.avoided,
            room: self.compaction.room,
            tries: self.compaction.fulls,
            quiet: self.is_quiet(),
        }
    }

    /// For the stats.
    pub(super) fn compaction_state(&self) -> &'static str {
        let waits = matches!(self.compaction.stage, Stage::Idle)
            && self.compaction.settled
            && self.options.compaction.automatic
            && !self.is_quiet();
        let quiet = || View { quiet: true, ..self.view(self.compaction_horizon()) };
        let waits = waits && quiet().for_readers().is_some();
        if waits { "waiting for a pause" } else { self.compaction.state_name() }
    }

    /// Whether no sequence number was used for a while. Renewals of leases may use none.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        let Writers { last_seq, quiet, .. } = self.compaction.writers;
        quiet && last_seq == self.last_seq
    }

    /// Checks whether a write was applied since the last tick.
    fn watch_writers(&mut self, now: Nanos) {
        let writers = &mut self.compaction.writers;
        if writers.last_seq != self.last_seq {
            *writers = Writers { last_seq: self.last_seq, since: now, quiet: false };
        } else if !writers.quiet && now.since(writers.since) >= QUIET_NS {
            writers.quiet = true;
            self.compaction.settled = false;
        }
    }

    /// Why compactions wait, if they do: the disk is full.
    #[must_use]
    pub const fn compaction_waits(&self) -> bool {
        matches!(self.compaction.stage, Stage::Waiting { .. } | Stage::Failed)
    }

    /// Cancels the running compaction. It ends soon and leaves no files.
    pub fn cancel_compaction(&mut self) {
        if let Stage::Running { progress, .. } = &self.compaction.stage {
            progress.cancelled.store(true, Ordering::Relaxed);
        }
    }

    /// Retries compactions whose wait is over. See [`Engine::tick`].
    pub(super) fn tick_compaction(&mut self, now: Nanos) {
        let expired = |_: &u64, avoided: &mut Avoided| avoided.until.is_some_and(|at| at <= now);
        if self.compaction.avoided.extract_if(.., expired).count() > 0 {
            self.compaction.settled = false;
        }
        self.watch_writers(now);
        self.collect_garbage();
        match &self.compaction.stage {
            Stage::Waiting { until, .. } if *until <= now => self.retry_compaction(),
            _ => {}
        }
    }

    /// The next time at which a waiting compaction is retried, or idleness is checked.
    pub(super) fn compaction_wakeup(&self) -> Option<Nanos> {
        let look = (!self.is_quiet()).then(|| self.compaction.writers.since.plus(QUIET_NS));
        match &self.compaction.stage {
            Stage::Waiting { until, .. } => look.into_iter().chain([*until]).min(),
            _ => look,
        }
    }

    /// All sstables were replaced by those of another replica. The results of compactions of the
    /// old sstables are discarded.
    pub(super) fn forget_compaction(&mut self) {
        self.forgive_debt();
        self.compaction.manual = None;
        self.compaction.avoided.clear();
        self.compaction.reclaim = Reclaim::default();
        match std::mem::replace(&mut self.compaction.stage, Stage::Idle) {
            Stage::Running { job, pick, horizon, numbers, progress, live_bytes, .. } => {
                progress.cancelled.store(true, Ordering::Relaxed);
                self.compaction.stage = Stage::Running {
                    job,
                    pick,
                    horizon,
                    numbers,
                    progress,
                    wanted: false,
                    live_bytes,
                };
            }
            Stage::Built(ready) | Stage::Waiting { then: Some((ready, _)), .. } => {
                if !ready.pick.moves {
                    self.retire(ready.sstables);
                }
            }
            Stage::Failed => self.compaction.stage = Stage::Failed,
            Stage::Idle | Stage::Installing { .. } | Stage::Waiting { then: None, .. } => {}
        }
    }
}

/// For the stats: what runs now.
#[derive(Clone, PartialEq, Debug, Default, serde::Serialize)]
pub struct RunningCompaction {
    /// Why.
    pub reason: Option<Reason>,
    /// From this level …
    pub level: u8,
    /// … into this one.
    pub output: u8,
    /// Input sstables.
    pub inputs: u64,
    /// Their bytes.
    pub input_bytes: u64,
    /// Key and value bytes that are merged.
    pub merged_bytes: u64,
}

impl Compaction {
    /// What runs now.
    pub fn running(&self) -> Option<RunningCompaction> {
        let Stage::Running { pick, progress, .. } = &self.stage else { return None };
        Some(RunningCompaction {
            reason: Some(pick.reason),
            level: pick.level,
            output: pick.output,
            inputs: pick.inputs().count() as u64,
            input_bytes: pick.bytes(),
            merged_bytes: progress.merged_bytes.load(Ordering::Relaxed),
        })
    }
}
