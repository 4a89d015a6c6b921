//! Tests of the engine on the simulated world. `Db` has its own beside it.

mod changes;
mod compaction;
mod compaction_faults;
mod core;
mod counts;
mod covered;
mod dense;
mod estimate;
mod figures;
mod history;
mod lazy;
mod levels;
mod manifests;
mod open_crash;
mod opening;
mod owned_keys;
mod ranges;
mod reclaim;
mod rows;
mod snapshot;
mod txns;
mod usage;
mod versions;

use super::*;
use crate::manifest::edit::{self, VersionEdit};
use crate::manifest::state::State;
use crate::manifest::version::Version;
use crate::manifest::{Change, Manifest};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::limits::MAX_FROZEN_MEMTABLES;
use beachdb_base::txn::Change as TxnChange;
use beachdb_base::{InternalOp, KeyVersion, Nanos};
use beachdb_env::sim::{self, FailKind, FailOn, FailPoint, OpKind, SimHandles};
use beachdb_env::{Completion, Env, Lane};
use beachdb_sstable::TableCache;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An engine whose jobs run when the test says so.
struct Rig {
    env: Env,
    sim: SimHandles,
    engine: Engine,
    options: EngineOptions,
    next_index: u64,
}

/// Nothing is compacted unless a test asks for it.
fn options() -> EngineOptions {
    let compaction = CompactionOptions { automatic: false, ..CompactionOptions::default() };
    EngineOptions { memtable_bytes: 256 << 10, compaction, ..EngineOptions::new("db/engine") }
}

/// Levels and sstables so small that a few hundred writes fill all of them.
fn tiny() -> CompactionOptions {
    CompactionOptions {
        automatic: true,
        table_bytes: 2 << 10,
        base_bytes: 4,
        l0_tables: 2,
        min_age: 50,
    }
}

/// What the manifest says of an sstable with one entry. There need not be a file.
fn sstable_meta(
    level: u8,
    number: u64,
    smallest_key: &[u8],
    largest_key: &[u8],
) -> edit::TableMeta {
    edit::TableMeta {
        level,
        number,
        bytes: 1,
        entries: 1,
        deletes: 0,
        smallest_seq: 1,
        largest_seq: 1,
        smallest_key: smallest_key.to_vec(),
        largest_key: largest_key.to_vec(),
        cleared_to: 0,
    }
}

impl Rig {
    fn live(&self) -> &Arc<Version> {
        self.engine.cx.versions.current()
    }

    fn durable(&self) -> &Arc<State> {
        self.engine.cx.versions.durable()
    }

    fn new(seed: u64) -> Self {
        Self::with(seed, options())
    }

    fn with(seed: u64, options: EngineOptions) -> Self {
        let (env, sim) = sim::env(seed);
        let mut engine = Engine::open(&env, options.clone()).unwrap();
        engine.write_dense_tables(true);
        engine.write_sections(true);
        Self { env, sim, engine, options, next_index: 1 }
    }

    fn write(&mut self, ops: &[(&str, Option<&str>)]) -> Applied {
        let mut batch = WriteBatch::new();
        for (key, value) in ops {
            match value {
                Some(value) => batch.put(key.as_bytes(), value.as_bytes()).unwrap(),
                None => batch.delete(key.as_bytes()).unwrap(),
            }
        }
        self.apply(&batch)
    }

    fn delete_range(&mut self, start: &str, end: &str) -> u64 {
        let mut batch = WriteBatch::new();
        batch.delete_range(start.as_bytes(), end.as_bytes()).unwrap();
        self.apply(&batch).last_seq.0
    }

    /// As the next log entry.
    fn apply(&mut self, batch: &WriteBatch) -> Applied {
        let index = LogIndex(self.next_index);
        self.next_index += 1;
        self.engine.apply(index, Term(1), Some(BatchRef::parse(batch.as_bytes()).unwrap()), &[])
    }

    /// Takes the results of the jobs that have run.
    fn completions(&self) -> Vec<Completion> {
        let mut done = Vec::new();
        self.env.jobs.poll(&mut done);
        done
    }

    /// Advances the clock, and lets the engine see it.
    fn pass_time(&mut self, ns: u64) {
        self.sim.clock.advance(ns);
        self.engine.tick(self.env.clock.now());
    }

    /// Runs all jobs, also those that their completions start.
    fn settle(&mut self) -> Vec<LogIndex> {
        let mut flushed = Vec::new();
        while let Some(more) = self.run_one_round() {
            flushed.extend(more);
        }
        flushed
    }

    /// Runs the jobs that were submitted, but not those that their completions start. `None`: there
    /// was no job.
    fn run_one_round(&mut self) -> Option<Vec<LogIndex>> {
        self.sim.jobs.run_all();
        let done = self.completions();
        let any = !done.is_empty();
        let mut flushed = Vec::new();
        for completion in done {
            if let JobOutcome::Flushed { index, .. } = self.engine.job_done(completion).unwrap() {
                flushed.push(index);
            }
        }
        any.then_some(flushed)
    }

    fn flush(&mut self) -> Vec<LogIndex> {
        assert!(self.engine.start_flush());
        self.settle()
    }

    fn try_get(&self, key: &str, seq: Option<u64>) -> Result<Option<String>, EngineError> {
        let found = self.engine.get(key.as_bytes(), seq.map(SequenceNumber))?.run()?;
        Ok(found.map(|(_, value)| String::from_utf8(value.to_vec()).unwrap()))
    }

    fn get(&self, key: &str) -> Option<String> {
        self.try_get(key, None).unwrap()
    }

    fn scan(&self, options: ScanOptions) -> Vec<(String, String)> {
        let mut options = options;
        let mut all = Vec::new();
        loop {
            let slice = self.engine.scan(&options).unwrap().run().unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            all.extend(slice.entries.iter().map(|e| (text(&e.key), text(&e.value))));
            match slice.resume {
                Some(resume) => {
                    assert!(resume > options.start, "a slice moves on");
                    options.start = resume;
                    options.seq = Some(slice.seq);
                }
                None => return all,
            }
        }
    }

    /// What a new process finds.
    fn reopen(&mut self) -> Result<(), EngineError> {
        self.sim.jobs.abandon();
        self.engine = Engine::open(&self.env, self.options.clone())?;
        // As after an upgrade, a directory then has sstables of several formats.
        let is_odd = self.engine.applied().0.0 % 2 == 1;
        self.engine.write_dense_tables(is_odd);
        self.engine.write_sections(self.engine.applied().0.0 % 4 == 1);
        self.next_index = self.engine.applied().0.0 + 1;
        Ok(())
    }
}

/// The next `op` on a path that contains `path` fails.
pub(crate) fn fail_once(disk: &sim::SimDisk, op: OpKind, path: &str, error: FailKind) {
    let on = FailOn::Matching { op: Some(op), path: path.into(), nth: 0 };
    disk.fail(FailPoint { on, error, forever: false });
}

/// Every `op` on a path that contains `path` fails.
pub(crate) fn fail_always(disk: &sim::SimDisk, op: OpKind, path: &str, error: FailKind) {
    let on = FailOn::Matching { op: Some(op), path: path.into(), nth: 0 };
    disk.fail(FailPoint { on, error, forever: true });
}

/// The length of a manifest without the zeros at its end.
pub(crate) fn used_bytes(disk: &sim::SimDisk, path: &str) -> u64 {
    use beachdb_wal::segment::{SegmentReader, scan};
    let file = beachdb_env::Disk::open(disk, path.as_ref(), beachdb_env::OpenMode::Read).unwrap();
    let mut reader = SegmentReader::open(file, None).unwrap();
    let end = scan(&mut reader, &mut |_| Ok(())).unwrap().end;
    assert!(reader.rest_is_zero().unwrap());
    end
}
