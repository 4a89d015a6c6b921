//! [`Replay`]: applies the entries of an archive to an engine on the disk.
//!
//! It judges and applies each entry as a node does, but it blocks on the disk. The engine flushes
//! and compacts in the background, so the memory does not grow with the number of entries.

use super::dry_run::{DryRunError, judge_blocking};
use super::judge::not_a_batch;
use crate::apply::judge::EntryState;
use crate::apply::{Judged, Replicated};
use crate::kv::Machine;
use crate::kv::small_ranges::{CostlyRanges, SmallRanges};
use beachdb_base::batch::BatchRef;
use beachdb_base::limits::{MAX_APPLIED_RANGE_DELETES, MAX_SESSIONS, MAX_TXN_RANGE_KEYS};
use beachdb_engine::{Engine, EngineOptions, WriteState};
use beachdb_env::Env;
use beachdb_raft::Entry;
use std::path::PathBuf;
use std::time::Duration;

const MEMTABLE_BYTES: usize = 12 << 20;
/// Entries wait while a second memtable is full, although the engine would take several more.
const MOST_MEMTABLE_BYTES: u64 = 2 * MEMTABLE_BYTES as u64;
const CACHE_BYTES: u64 = 8 << 20;
/// The engine gets a turn after this many entries, even if it could take more.
const ENTRIES_PER_TURN: u64 = 256;
/// Any time will do, because a wait ends with the next completion.
const WAIT: Duration = Duration::from_secs(1);

/// The limits on which verdicts depend. Only simulated clusters have other ones than the default.
#[derive(Clone, Copy, Debug)]
pub struct ReplayLimits {
    /// See [`MAX_SESSIONS`].
    pub max_sessions: usize,
    /// See [`EntryState::max_tombstones`].
    pub max_tombstones: usize,
}

impl Default for ReplayLimits {
    fn default() -> Self {
        Self { max_sessions: MAX_SESSIONS, max_tombstones: MAX_TXN_RANGE_KEYS }
    }
}

/// An engine that takes entries. No other code may use the jobs of its environment meanwhile.
pub struct Replay {
    machine: Machine,
    rows: Replicated,
    max_tombstones: usize,
    small_ranges: SmallRanges,
    /// It is the last field, because a dropped engine may start jobs.
    background: Background,
}

/// Waits for all jobs when it is dropped, so that their files can be removed.
struct Background(Env);

impl Drop for Background {
    fn drop(&mut self) {
        while self.0.jobs.outstanding() > 0 {
            self.0.jobs.wait(WAIT);
            self.0.jobs.poll(&mut Vec::new());
        }
    }
}

impl Replay {
    /// Begins at the state of the sstables in `dir`.
    pub fn open(env: &Env, dir: PathBuf, limits: ReplayLimits) -> Result<Self, DryRunError> {
        let sizes = EngineOptions::new(dir);
        let options =
            EngineOptions { memtable_bytes: MEMTABLE_BYTES, cache_bytes: CACHE_BYTES, ..sizes };
        let engine = Engine::open(env, options)?;
        let rows = Replicated::of_engine(limits.max_sessions, &engine)?;

        let mut machine = Machine::new(engine);
        machine.keep_history(rows.floor());
        machine.compress_dense_tables();
        Ok(Self {
            machine,
            rows,
            max_tombstones: limits.max_tombstones,
            small_ranges: SmallRanges::default(),
            background: Background(env.clone()),
        })
    }

    /// The keys after the last entry. The state just before that entry is readable, too.
    pub const fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The rows after the last entry.
    pub const fn rows(&self) -> &Replicated {
        &self.rows
    }

    /// Applies the next entry.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), DryRunError> {
        let (index, term) = self.machine.applied();
        if entry.index != index.next() || entry.term < term {
            let Entry { index: next, term: of, .. } = entry;
            return Err(format!(
                "entry {next} of term {of} cannot follow entry {index} of term {term}"
            )
            .into());
        }

        // The engine works before the entry, so no flush drops a version that the entry replaces.
        if index.0.is_multiple_of(ENTRIES_PER_TURN) {
            self.turn()?;
        }
        while self.is_stalled() && self.wait()? {}

        let batch = BatchRef::parse(&entry.payload).map_err(|e| not_a_batch(entry, &e))?;
        let judged = self.judge(entry, &batch)?;
        self.rows.apply(&mut self.machine, (entry.index, entry.term), batch, &judged)?;
        Ok(())
    }

    fn judge(&mut self, entry: &Entry, batch: &BatchRef<'_>) -> Result<Judged, DryRunError> {
        let Self { machine, rows, max_tombstones, small_ranges, .. } = self;
        let state = EntryState { machine, rows, recent: None, max_tombstones: *max_tombstones };
        let judged = judge_blocking(state, entry, batch)?;
        if !batch.wants_tombstones()
            || !matches!(judged, Judged::Apply)
            || !rows.takes(entry.index, batch)
        {
            return Ok(judged);
        }

        let tombstones = loop {
            match small_ranges.tombstones(machine, batch, &mut CostlyRanges::default()) {
                Ok(tombstones) => break tombstones,
                Err(read) => small_ranges.add(read()),
            }
        };
        Ok(Judged::Tombstones(tombstones))
    }

    fn has_too_many_range_deletes(&self) -> bool {
        self.machine.range_deletes() > MAX_APPLIED_RANGE_DELETES
    }

    fn is_stalled(&self) -> bool {
        self.machine.write_state() != WriteState::Ok
            || self.machine.memtable_bytes() > MOST_MEMTABLE_BYTES
            || self.has_too_many_range_deletes()
    }

    /// Passes the finished jobs to the engine.
    fn take_completions(&mut self) -> Result<(), DryRunError> {
        let mut completions = Vec::new();
        self.background.0.jobs.poll(&mut completions);
        for completion in completions {
            self.machine.job_done(completion)?;
        }
        self.machine.read_only_reason().map_or(Ok(()), |reason| Err(reason.into()))
    }

    /// Lets the engine start the work that is due.
    fn turn(&mut self) -> Result<(), DryRunError> {
        self.take_completions()?;

        // A compaction can drop a range delete only after the history has passed it.
        if self.has_too_many_range_deletes() {
            let after_last = self.machine.last_seq().next();
            self.rows.shorten_history(&mut self.machine, after_last);
        }
        self.machine.write_dense_tables(self.rows.numbers_keys_only());
        self.machine.write_sections(self.rows.timeline().since().is_some());
        self.machine.maintain(self.background.0.clock.now(), false);
        Ok(())
    }

    /// Starts the work that is due, and waits for a job. Returns `false` if there is none.
    fn wait(&mut self) -> Result<bool, DryRunError> {
        self.turn()?;
        let jobs = &self.background.0.jobs;
        Ok(jobs.wait(WAIT) || jobs.outstanding() > 0)
    }

    /// Makes all entries durable in the engine's sstables.
    pub fn finish(mut self) -> Result<(), DryRunError> {
        self.machine.freeze();
        while !self.machine.is_flushed() && self.wait()? {}
        if !self.machine.is_flushed() {
            return Err("the engine has stopped before its last flush".into());
        }

        // A compaction that has begun would otherwise leave its files behind.
        while self.background.0.jobs.outstanding() > 0 {
            self.background.0.jobs.wait(WAIT);
            self.take_completions()?;
        }
        Ok(())
    }
}
