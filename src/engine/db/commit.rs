//! The write path of [`Db`](super::Db): group commit without a thread of its own.
//!
//! A writer puts its batch into the queue. If there is no leader, it becomes the leader. It takes
//! the whole queue as one group, writes and syncs it, applies it, stores the outcome of each batch,
//! and steps down. The other writers sleep until their outcome is stored or there is no leader. So
//! the next group collects during the sync of the present one.
//!
//! Only the leader may use the log and process completed jobs; other callers become the leader for
//! a moment to do so. Each write lets such a caller go first once. Otherwise a thread that writes
//! without pause would become the leader again before any other thread wakes up.
//!
//! The keys of a group's conditions are read before the group is logged. So a failed read, or one
//! range delete too many, is an error of only one batch. Whether a condition holds is decided when
//! its batch is applied, from these reads and the earlier batches' writes ([`KnownKeys`]). A batch
//! with a failed condition remains in the log, and fails again at the replay. It does not fill the
//! memtable, so the log also requests a flush when it has grown by [`LOG_MEMTABLES`] since the last
//! one.
//!
//! If the disk is full, the group stays in the log writer and is written when there is space again.
//! Its writers have received `Unknown`. Its batches are applied when they are durable, before any
//! later ones.

mod admission;
mod close;

use super::{DbError, Effect, Inner, LogMarker, is_worth_a_flush};
use crate::{Applied, EngineError, JobOutcome, Pressure};
use beachdb_base::batch::BatchRef;
use beachdb_base::conditions::{KnownKeys, first_failed};
use beachdb_base::limits::MAX_GROUP_BYTES;
use beachdb_base::{LogIndex, Term};
use beachdb_env::{Completion, Disk, JobOutput, Lane};
use beachdb_wal::{self as wal, AppendId, MaintenanceDone, RecordKind, WalError};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// How long a stalled caller waits for a completion before it looks again.
pub(super) const WAIT: Duration = Duration::from_millis(100);
const BUSY_RETRY: Duration = Duration::from_millis(100);
/// Shorter delays are added up and served later, because timers are not precise enough.
const DELAY_NS_MIN: u64 = 1_000_000;
/// The longest delay of one group. A longer delay is spread over several groups.
const DELAY_NS_MAX: u64 = 10_000_000;
/// The limit on the accumulated delay, so that one large batch does not slow later ones for long.
const OWED_NS_MAX: u64 = 200_000_000;
/// How often an open, close, or drop waits for running jobs before it continues without them.
pub(super) const CLOSE_WAITS: usize = 600;
/// How much the log may grow between two flushes, in multiples of the memtable size.
const LOG_MEMTABLES: u64 = 4;

/// The queue of writers.
#[derive(Default)]
pub(super) struct Commit {
    state: Mutex<State>,
    changed: Condvar,
    /// The delay that the groups so far have earned and not waited for. Only the leader uses it.
    owed_ns: AtomicU64,
    /// How long leaders have waited during the present shortage of space.
    space_wait_ns: AtomicU64,
}

#[derive(Default)]
struct State {
    leading: bool,
    /// The number of sleeping threads. A wake-up costs a system call even if no thread sleeps.
    sleepers: usize,
    /// The number of callers that wait to lead but have no batch in the queue. Another leader
    /// cannot do their work for them.
    claims: usize,
    queue: VecDeque<Waiting>,
    next_ticket: u64,
    outcomes: BTreeMap<u64, Outcome>,
    /// The first fatal failure.
    stopped: Option<String>,
    /// Why the log could not be written, while a group waits for space.
    log_full: Option<String>,
}

impl State {
    /// Fails after a fatal failure. `effect` is what that means for the caller.
    fn check_running(&self, effect: Effect) -> Result<(), DbError> {
        match &self.stopped {
            Some(first) => Err(DbError::Stopped { first: first.clone(), effect }),
            None => Ok(()),
        }
    }
}

struct Waiting {
    ticket: u64,
    batch: Vec<u8>,
    sync: bool,
}

type Outcome = Result<Applied, DbError>;

#[derive(Clone, Debug)]
enum Failure {
    NoSpace(String, Effect),
    /// Not applied.
    Busy,
    Stopped(String, Effect),
}

impl Failure {
    /// The failure of a group that was not logged because [`Lead::pump`] failed.
    fn of_pump(error: DbError) -> Self {
        match error {
            DbError::NoSpace { reason, .. } => Self::NoSpace(reason, Effect::NotApplied),
            other => Self::Stopped(other.to_string(), Effect::NotApplied),
        }
    }

    fn into_error(self) -> DbError {
        match self {
            Self::NoSpace(reason, effect) => DbError::NoSpace { reason, effect },
            Self::Busy => DbError::Busy { retry_after: BUSY_RETRY },
            Self::Stopped(first, effect) => DbError::Stopped { first, effect },
        }
    }

    fn outcome(&self) -> Outcome {
        Err(self.clone().into_error())
    }

    fn outcomes(&self, group: &[Waiting]) -> Vec<(u64, Outcome)> {
        group.iter().map(|waiting| (waiting.ticket, self.outcome())).collect()
    }
}

impl Commit {
    /// `stopped`: the first fatal failure, if there was one already.
    pub(super) fn new(stopped: Option<String>) -> Self {
        Self { state: Mutex::new(State { stopped, ..State::default() }), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a thread panicked while it changed the write queue")
    }

    fn wait<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        state.sleepers += 1;
        let mut state =
            self.changed.wait(state).expect("a thread panicked while it changed the write queue");
        state.sleepers -= 1;
        state
    }

    /// Why no writes are taken, if the database has stopped, or the log has no space.
    pub(super) fn refusal(&self) -> Option<String> {
        let state = self.lock();
        state.stopped.clone().or_else(|| state.log_full.clone())
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        let state = self.lock();
        state.queue.len() + state.claims
    }
}

/// The log, and the batches that are being written to it.
pub(super) struct Log {
    pub writer: wal::Writer,
    marker: LogMarker,
    next_index: LogIndex,
    /// Appended and not known to be written, oldest first.
    in_log: VecDeque<InLog>,
    /// The keys that the conditions of these batches check. It is empty if `in_log` is.
    known: KnownKeys,
    /// Bytes of records since the last flush.
    unflushed_bytes: u64,
}

struct InLog {
    id: AppendId,
    index: LogIndex,
    batch: Vec<u8>,
    /// `None` when its writer got an answer already.
    ticket: Option<u64>,
}

impl Log {
    pub(super) fn new(writer: wal::Writer, marker: LogMarker, next_index: LogIndex) -> Self {
        let unflushed_bytes = writer.live_bytes();
        let in_log = VecDeque::new();
        let known = KnownKeys::default();
        Self { writer, marker, next_index, in_log, known, unflushed_bytes }
    }

    /// The file that is written to.
    fn newest_segment(&self) -> &Path {
        self.writer.segment_files().last().expect("a log has a segment").1
    }

    fn append(&mut self, waiting: Waiting) {
        let index = self.next_index;
        self.next_index = index.next();
        self.unflushed_bytes += wal::record_bytes(waiting.batch.len()) as u64;
        let id = self.writer.append(RecordKind::Data, index.0, 0, &waiting.batch);
        let Waiting { batch, ticket, .. } = waiting;
        self.in_log.push_back(InLog { id, index, batch, ticket: Some(ticket) });
    }

    /// Writes everything that was appended. Returns the last written append, and the error that
    /// stopped it, if any.
    fn write_out(&mut self, disk: &dyn Disk, sync: bool) -> (AppendId, Option<WalError>) {
        let mut written = AppendId(0);
        loop {
            let job =
                if sync { self.writer.next_group() } else { self.writer.next_group_unsynced() };
            let Some(job) = job else { return (written, self.writer.check().err()) };
            match self.writer.group_done(job.run()) {
                Ok(id) => {
                    written = id;
                    self.marker.advance(disk, self.writer.written_to().segment());
                }
                Err(e) => return (written, Some(e)),
            }
        }
    }
}

/// The right to write the log and to process completions. Dropping it lets another thread lead.
pub(super) struct Lead<'a> {
    inner: &'a Inner,
}

impl Drop for Lead<'_> {
    fn drop(&mut self) {
        // Not `lock()`: this may run while a panic unwinds.
        let Ok(mut state) = self.inner.commit.state.lock() else { return };
        state.leading = false;
        if state.sleepers > 0 {
            self.inner.commit.changed.notify_all();
        }
    }
}

impl Inner {
    pub(super) fn lead(&self) -> Lead<'_> {
        let mut state = self.commit.lock();
        state.claims += 1;
        while state.leading {
            state = self.commit.wait(state);
        }
        state.claims -= 1;
        state.leading = true;
        Lead { inner: self }
    }

    /// Processes completed jobs if there is no leader. For readers; an error is kept for the next
    /// writer.
    pub(super) fn pump_if_due(&self) {
        if !self.env.jobs.has_completions() {
            return;
        }
        let mut state = self.commit.lock();
        // The database was closed in the meantime and must not write: another process may have
        // opened the directory.
        if state.leading || self.closed.load(Ordering::Acquire) {
            return;
        }
        state.leading = true;
        drop(state);
        Lead { inner: self }.pump_or_log();
    }

    /// Writes one validated batch.
    pub(super) fn write(&self, batch: Vec<u8>, sync: bool) -> Result<Applied, DbError> {
        let mut state = self.commit.lock();
        self.check_open()?;
        state.check_running(Effect::NotApplied)?;
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.queue.push_back(Waiting { ticket, batch, sync });
        let mut gives_way = true;
        loop {
            if let Some(outcome) = state.outcomes.remove(&ticket) {
                return outcome;
            }
            if state.leading || (state.claims > 0 && std::mem::take(&mut gives_way)) {
                state = self.commit.wait(state);
                continue;
            }
            state.leading = true;
            let group = take_group(&mut state.queue);
            let stopped = state.stopped.clone();
            drop(state);
            let lead = Lead { inner: self };
            let mut outcomes = match stopped {
                Some(first) => Failure::Stopped(first, Effect::NotApplied).outcomes(&group),
                None => lead.commit(group),
            };
            let own = outcomes.iter().position(|(of, _)| *of == ticket);
            let own = own.map(|at| outcomes.swap_remove(at).1);
            if !outcomes.is_empty() {
                self.commit.lock().outcomes.extend(outcomes);
            }
            drop(lead);
            // The leader's own outcome bypasses the shared map. With one writer, every write takes
            // this path.
            if let Some(outcome) = own {
                return outcome;
            }
            state = self.commit.lock();
        }
    }

    /// See [`Db::sync`](super::Db::sync).
    pub(super) fn sync(&self) -> Result<(), DbError> {
        let effect = Effect::Unknown;
        let lead = self.lead();
        self.check_open()?;
        self.commit.lock().check_running(effect)?;
        lead.check_directory();
        if let Some(reason) = self.directory().refusal() {
            return Err(DbError::NoSpace { reason, effect });
        }

        let mut log = lead.log();
        lead.write_what_was_left(&mut log, effect).map_err(Failure::into_error)?;
        match log.write_out(&*self.env.disk, true) {
            (_, None) => Ok(()),
            // No batch waits for space, so the next write may well succeed.
            (_, Some(full @ WalError::DiskFull { .. })) => {
                Err(DbError::NoSpace { reason: full.to_string(), effect })
            }
            (_, Some(error)) => Err(lead.failed(&error, effect).into_error()),
        }
    }

    /// Waits until all frozen memtables are in sstables, or wait for disk space. The wait is
    /// limited in case the disk hangs.
    ///
    /// # Errors
    /// The failure that stopped the database. Reads still work.
    pub(super) fn wait_for_flushes(&self) -> Result<(), DbError> {
        for _ in 0..CLOSE_WAITS {
            self.lead().pump()?;
            if !self.engine().is_working() {
                break;
            }
            self.env.jobs.wait(WAIT);
        }
        Ok(())
    }

    pub(super) fn flush(&self) -> Result<(), DbError> {
        self.check_open()?;
        let target = {
            let lead = self.lead();
            lead.pump()?;
            let mut engine = self.engine_mut();
            engine.freeze();
            engine.retry_now();
            engine.applied().0
        };
        loop {
            self.lead().pump()?;
            let (flushed, working, full) = {
                let engine = self.engine();
                let full = engine.read_only_reason().map(str::to_owned);
                (engine.flushed_applied().0, engine.is_working(), full)
            };
            self.commit.lock().check_running(Effect::NotApplied)?;
            if flushed >= target {
                return Ok(());
            }
            if let (false, Some(reason)) = (working, full) {
                return Err(DbError::NoSpace { reason, effect: Effect::NotApplied });
            }
            self.env.jobs.wait(WAIT);
        }
    }

    /// Waits until the requested compaction is done. Fails if the compaction, or the flush before
    /// it, has to wait for disk space.
    pub(super) fn wait_for_compaction(&self) -> Result<(), DbError> {
        loop {
            self.lead().pump()?;
            let (asked_for, busy, waits) = {
                let engine = self.engine();
                let busy = engine.is_compacting() || engine.is_working();
                let waits = engine.compaction_waits() || engine.read_only_reason().is_some();
                (engine.is_compacting_range(), busy, waits)
            };
            if !asked_for {
                return Ok(());
            }
            self.commit.lock().check_running(Effect::NotApplied)?;
            self.check_open()?;
            if waits && !busy {
                let reason =
                    "no sstable can be written at the moment, and the compaction will be retried"
                        .into();
                return Err(DbError::NoSpace { reason, effect: Effect::NotApplied });
            }
            self.env.jobs.wait(WAIT);
        }
    }
}

/// The front of the queue, as much as fits one log group.
fn take_group(queue: &mut VecDeque<Waiting>) -> Vec<Waiting> {
    let mut bytes = 0;
    let mut group = Vec::with_capacity(queue.len());
    while let Some(next) = queue.front() {
        bytes += wal::record_bytes(next.batch.len());
        if !group.is_empty() && bytes > MAX_GROUP_BYTES / 2 {
            break;
        }
        group.extend(queue.pop_front());
    }
    group
}

impl Lead<'_> {
    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.inner.log.lock().expect("a thread panicked while it wrote the log")
    }

    /// Writes, syncs, and applies a group, and whatever waited for space before it.
    fn commit(&self, mut group: Vec<Waiting>) -> Vec<(u64, Outcome)> {
        let mut outcomes = Vec::new();
        let admitted = self.admit(&mut group, &mut outcomes);
        if let Err(failure) = admitted.and_then(|pressure| self.slow_down(&group, pressure)) {
            outcomes.extend(failure.outcomes(&group));
            return outcomes;
        }
        if group.is_empty() {
            return outcomes;
        }
        let sync = group.iter().any(|w| w.sync);
        let mut log = self.log();
        // The batches that a full disk left in the log must be written before any later ones.
        if !log.in_log.is_empty() && group.iter().all(|w| needs_no_space(&w.batch)) {
            log.writer.use_reserve();
        }
        if let Err(failure) = self.write_what_was_left(&mut log, Effect::NotApplied) {
            outcomes.extend(failure.outcomes(&group));
            return outcomes;
        }
        let mut range_deletes = 0;
        let mut crowded = false;
        for waiting in group {
            let batch = BatchRef::of_valid(&waiting.batch);
            let taken = match batch.has_range_deletes() {
                true => self.inner.engine().check_range_deletes(&batch, range_deletes),
                false => Ok(()),
            };
            crowded |= taken.is_err();
            match taken.and_then(|()| self.look_up(&mut log.known, &batch)) {
                Ok(()) => {
                    range_deletes += batch.range_deletes();
                    log.append(waiting);
                }
                Err(e) => outcomes.push((waiting.ticket, Err(e.into()))),
            }
        }
        let (written, error) = log.write_out(&*self.inner.env.disk, sync);
        self.apply(&mut log, written, &mut outcomes);
        if let Some(error) = error {
            let failure = self.failed(&error, Effect::Unknown);
            let left = log.in_log.iter_mut().filter_map(|b| b.ticket.take());
            outcomes.extend(left.map(|ticket| (ticket, failure.outcome())));
        }
        let job = log.writer.maintenance();
        drop(log);
        self.submit_maintenance(job);
        // Dropping a pinned snapshot may have freed capacity for range deletes, without a
        // completion.
        if let Err(e) = if crowded { self.pump() } else { self.take_completions() } {
            // The group is durable and applied; the next writer receives the error.
            log::error!("db: background work failed error={:?}", e.to_string());
        }
        outcomes
    }

    /// Writes and applies the batches that a full disk left in the log. Their writers have already
    /// received an error. `effect` is what a failure means for the caller.
    fn write_what_was_left(&self, log: &mut Log, effect: Effect) -> Result<(), Failure> {
        if log.in_log.is_empty() {
            return Ok(());
        }
        let (written, error) = log.write_out(&*self.inner.env.disk, true);
        // No writer waits for these.
        self.apply(log, written, &mut Vec::new());
        if let Some(error) = error {
            return Err(self.failed(&error, effect));
        }
        self.inner.commit.lock().log_full = None;
        Ok(())
    }

    /// Delays the group according to the write pressure. The leader processes completed jobs while
    /// it waits.
    fn slow_down(&self, group: &[Waiting], pressure: Pressure) -> Result<(), Failure> {
        let inner = self.inner;
        let owed_ns = &inner.commit.owed_ns;
        if pressure.bytes_per_s().is_none() {
            owed_ns.store(0, Ordering::Relaxed);
            return Ok(());
        }
        let bytes: usize = group.iter().map(|w| w.batch.len()).sum();
        let more = pressure.ns_for(bytes as u64);
        let owed = owed_ns.load(Ordering::Relaxed).saturating_add(more).min(OWED_NS_MAX);
        owed_ns.store(owed, Ordering::Relaxed);
        if owed < DELAY_NS_MIN {
            return Ok(());
        }
        let begun = inner.env.clock.now();
        let until = begun.plus(owed.min(DELAY_NS_MAX));
        let mut now = begun;
        while now < until && inner.env.jobs.outstanding() > 0 {
            if inner.env.jobs.wait(Duration::from_nanos(until.since(now))) {
                self.pump().map_err(Failure::of_pump)?;
            }
            now = inner.env.clock.now();
        }
        inner.engine().note_stall(pressure.reason(), now.since(begun));
        owed_ns.store(owed.saturating_sub(now.since(begun)), Ordering::Relaxed);
        Ok(())
    }

    /// Looks up the keys of the batch's conditions. They are read as of the last applied batch,
    /// which is the last one logged before this group.
    fn look_up(&self, known: &mut KnownKeys, batch: &BatchRef<'_>) -> Result<(), EngineError> {
        for condition in batch.conditions() {
            if known.get(condition.key).is_none() {
                // The reads run without the engine's lock.
                let get = self.inner.engine().get_seq(condition.key)?;
                known.insert(condition.key.to_vec(), get.run()?.map(|(seq, _)| seq));
            }
        }
        Ok(())
    }

    /// Applies what the log has up to `written`, and adds the outcomes.
    fn apply(&self, log: &mut Log, written: AppendId, outcomes: &mut Vec<(u64, Outcome)>) {
        let mut engine = self.inner.engine_mut();
        if self.inner.defers_compaction {
            engine.cx.options.compaction.automatic = true;
        }
        while let Some(next) = log.in_log.front()
            && next.id <= written
        {
            let batch = BatchRef::of_valid(&next.batch);
            let known = &log.known;
            let Ok(failed) = first_failed(&batch, |key| {
                Ok::<_, Infallible>(known.get(key).expect("looked up before it was logged"))
            });
            let user = failed.is_none().then_some(batch);
            let applied = engine.apply(next.index, Term::ZERO, user, &[]);
            let outcome = match failed {
                None => {
                    log.known.applied(&batch, applied.first_seq);
                    Ok(applied)
                }
                Some(failed) => Err(DbError::ConditionFailed(failed)),
            };
            outcomes.extend(next.ticket.map(|ticket| (ticket, outcome)));
            log.in_log.pop_front();
        }
        if log.in_log.is_empty() {
            log.known.clear();
        }
        let log_is_large = log.unflushed_bytes
            > LOG_MEMTABLES.saturating_mul(engine.cx.memtables.max_bytes as u64);
        if engine.needs_flush() || (log_is_large && !engine.is_flushed()) {
            engine.start_flush();
        }
    }

    fn failed(&self, error: &WalError, effect: Effect) -> Failure {
        let mut state = self.inner.commit.lock();
        let text = error.to_string();
        if matches!(error, WalError::DiskFull { .. }) {
            state.log_full = Some(text.clone());
            return Failure::NoSpace(text, effect);
        }
        let first = state.stopped.get_or_insert(text).clone();
        Failure::Stopped(first, effect)
    }

    /// Processes completed jobs, and retries or starts the work that is due.
    pub(super) fn pump(&self) -> Result<(), DbError> {
        let inner = self.inner;
        // Jobs find their files by path, so even a brief delay could damage a new database there.
        self.check_directory();
        if let Some(reason) = inner.directory().lost() {
            return Err(DbError::NoSpace { reason, effect: Effect::NotApplied });
        }
        self.take_completions()?;
        self.poll_space(0);

        // Without writers the memtable never fills, and the log would keep its deleted values.
        let mut engine = inner.engine_mut();
        let is_idle = engine.is_quiet() && engine.cx.options.compaction.automatic;
        let log_is_large = is_idle && is_worth_a_flush(&engine);
        engine.maintain(inner.env.clock.now(), log_is_large);
        drop(engine);

        if inner.engine().is_quiet() {
            let job = self.log().writer.shed_spares();
            self.submit_maintenance(job);
        }
        Ok(())
    }

    /// Like [`Lead::pump`], for callers that cannot return its error. The next writer receives it.
    pub(super) fn pump_or_log(&self) {
        match self.pump() {
            // A lost directory was logged when it was noticed.
            Ok(()) | Err(DbError::NoSpace { .. }) => {}
            Err(e) => log::error!("db: background work failed error={:?}", e.to_string()),
        }
    }

    /// Releases the log segments whose batches are all in sstables.
    pub(super) fn release_log(&self) {
        let through = self.inner.engine().releasable();
        let job = self.log().writer.release_below(through.next().0);
        self.submit_maintenance(job);
    }

    fn submit_maintenance(&self, job: Option<wal::MaintenanceJob>) {
        if let Some(job) = job {
            let work = move || Box::new(job.run()) as JobOutput;
            self.inner.env.jobs.submit(Lane::Maintenance, Box::new(work));
        }
    }

    fn take_completions(&self) -> Result<(), DbError> {
        if !self.inner.env.jobs.has_completions() {
            return Ok(());
        }
        let mut completions = Vec::new();
        self.inner.env.jobs.poll(&mut completions);
        let may_have_removed_files = completions.iter().any(|it| it.lane == Lane::Maintenance);
        let mut first_error = Ok(());
        for completion in completions {
            let result = self.take_completion(completion);
            if let Err(e) = &result {
                let mut state = self.inner.commit.lock();
                state.stopped.get_or_insert_with(|| e.to_string());
            }
            first_error = first_error.and(result);
        }
        self.use_freed_space(may_have_removed_files);
        if !self.inner.closed.load(Ordering::Acquire) {
            self.inner.engine_mut().start_compaction();
        }
        first_error
    }

    fn take_completion(&self, completion: Completion) -> Result<(), DbError> {
        let outcome = self.inner.engine_mut().job_done(completion)?;
        match outcome {
            // An embedded database installs no snapshots.
            JobOutcome::Nothing
            | JobOutcome::SnapshotInstalled { .. }
            | JobOutcome::SnapshotFailed { .. } => {}
            JobOutcome::Flushed { index, .. } => {
                let mut log = self.log();
                log.unflushed_bytes = 0;
                let job = log.writer.release_below(index.next().0);
                drop(log);
                self.submit_maintenance(job);
            }
            JobOutcome::NotMine(completion) => {
                let Ok(done) = completion.output.downcast::<MaintenanceDone>() else {
                    log::error!("db: a completed job has no owner lane={}", completion.lane.name());
                    return Ok(());
                };
                let mut log = self.log();

                // After a failure, a spare is missing, or a segment is released later. The log
                // continues, unless a sync failed.
                if let Err(e) = log.writer.maintenance_done(*done) {
                    log::warn!("log: segment maintenance failed error={:?}", e.to_string());
                    return Ok(log.writer.check()?);
                }
                drop(log);

                // A flush that finished during a log release could not start its own release.
                self.release_log();

                // If the database is in use, the next segment is prepared now, so that no write has
                // to wait for it.
                if !self.inner.closed.load(Ordering::Acquire) && !self.inner.engine().is_quiet() {
                    let job = self.log().writer.maintenance();
                    self.submit_maintenance(job);
                }
            }
        }
        Ok(())
    }
}

fn needs_no_space(batch: &[u8]) -> bool {
    BatchRef::of_valid(batch).needs_no_space()
}
