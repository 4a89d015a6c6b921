//! [`Store`]: a real engine and a real log on a simulated disk, whose jobs a lesson runs.
//!
//! It joins the two as [`beachdb_engine::Db`] does, but it can stop between any two steps.

use super::picture::{ENGINE_DIR, LOG_DIR, Picture};
use crate::replay::Recording;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{LogIndex, Nanos, SequenceNumber, Term};
use beachdb_engine::{CompactionOptions, Engine, EngineOptions};
use beachdb_env::sim::{self, CrashKind, SimHandles};
use beachdb_wal::{self as wal, LogKind, RecordKind, Writer};
use serde_json::json;

/// An engine with its log, and the recording of what they do.
pub struct Store {
    pub sim: SimHandles,
    pub engine: Engine,
    pub log: Writer,
    /// Whether the pictures include the log.
    pub draws_log: bool,
    recording: Recording,
}

impl Store {
    pub fn new(title: &str) -> Self {
        let (_, sim) = sim::env(1);
        let mut engine = open_engine(&sim);
        let log = open_log(&sim, &mut engine);
        Self { sim, engine, log, draws_log: false, recording: Recording::new(title.to_owned()) }
    }

    /// Appends a put to the log's buffer, or a delete if there is no value.
    pub fn append(&mut self, key: &str, value: Option<&str>) -> WriteBatch {
        let mut batch = WriteBatch::new();
        match value {
            Some(value) => batch.put(key.as_bytes(), value.as_bytes()).expect("a small put"),
            None => batch.delete(key.as_bytes()).expect("a small delete"),
        }

        let index = self.engine.applied().0.next();
        self.log.append(RecordKind::Data, index.0, 0, batch.as_bytes());
        batch
    }

    /// Syncs the log.
    pub fn sync(&mut self) {
        self.log.sync_blocking().expect("the disk works");
    }

    /// Applies the batch that was appended last.
    pub fn apply(&mut self, batch: &WriteBatch) {
        let index = self.engine.applied().0.next();
        apply(&mut self.engine, index, batch.as_bytes());
    }

    /// Writes each key with its value, in a batch of its own.
    pub fn put(&mut self, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            self.write(key, Some(value));
        }
    }

    pub fn delete(&mut self, key: &str) {
        self.write(key, None);
    }

    fn write(&mut self, key: &str, value: Option<&str>) {
        let batch = self.append(key, value);
        self.sync();
        self.apply(&batch);
    }

    /// The value of `key` at a snapshot, or else its present value.
    pub fn get(&self, key: &str, snapshot: Option<SequenceNumber>) -> Option<String> {
        let get = self.engine.get(key.as_bytes(), snapshot).expect("the snapshot is pinned");
        let (_, value) = get.run().expect("the disk works")?;
        Some(value.escape_ascii().to_string())
    }

    /// Runs the waiting jobs, but not those that their results start. Returns whether any has run.
    pub fn run_jobs(&mut self) -> bool {
        let jobs = self.sim.jobs.run_all();
        let mut completions = Vec::new();
        self.sim.env().jobs.poll(&mut completions);

        for completion in completions {
            self.engine.job_done(completion).expect("the disk works");
        }
        jobs > 0
    }

    /// Runs jobs until none is left.
    pub fn settle(&mut self) {
        while self.run_jobs() {}
    }

    /// Turns the memtable into an sstable of level 0.
    pub fn flush(&mut self) {
        assert!(self.engine.start_flush());
        self.settle();
    }

    /// Moves all data to the bottom level.
    pub fn compact_all(&mut self) {
        self.engine.compact(b"", None);
        self.flush();
        while self.engine.start_compaction() {
            self.settle();
        }
    }

    /// Cuts the power, and opens the engine again. [`Store::replay_log`] must follow.
    pub fn lose_power(&mut self) {
        self.sim.jobs.abandon();
        self.sim.disk.crash(CrashKind::PowerLoss);
        self.sim.disk.restart();
        self.engine = open_engine(&self.sim);
    }

    pub fn replay_log(&mut self) {
        self.log = open_log(&self.sim, &mut self.engine);
    }

    pub fn picture(&self) -> Picture {
        Picture::of(&self.sim.disk, &self.engine, self.draws_log)
    }

    /// Ends a step with the present state, in which the versions of `keys` are highlighted.
    pub fn say(&mut self, keys: &[&str], caption: impl Into<String>) {
        let mut picture = self.picture();
        picture.highlight(keys);
        self.show(&picture, caption);
    }

    /// Ends a step with a picture to which the lesson has added its marks.
    pub fn show(&mut self, picture: &Picture, caption: impl Into<String>) {
        let node = json!({"node": 1, "state": "up", "storage": picture});
        self.recording.frame(Nanos::ZERO, vec![node], Some(caption.into()));
    }

    pub fn finish(self) -> Recording {
        self.recording
    }
}

/// Opens an engine whose blocks and sstables are so small that every key fits on the screen.
fn open_engine(sim: &SimHandles) -> Engine {
    let compaction = CompactionOptions { table_bytes: 200, l0_tables: 2, ..Default::default() };
    let options = EngineOptions { block_bytes: 72, compaction, ..EngineOptions::new(ENGINE_DIR) };
    Engine::open(&sim.env(), options).expect("a simulated disk opens")
}

/// Opens the log, and applies the records that are not in sstables.
fn open_log(sim: &SimHandles, engine: &mut Engine) -> Writer {
    let options = wal::Options { preallocate: false, ..wal::Options::new(LogKind::Wal, LOG_DIR) };
    let opened = wal::open(&sim.env().disk, options, &mut |record| {
        if LogIndex(record.index) > engine.flushed_applied().0 {
            apply(engine, LogIndex(record.index), record.payload);
        }
        Ok(())
    });
    opened.expect("a simulated disk opens").0
}

fn apply(engine: &mut Engine, index: LogIndex, batch: &[u8]) {
    let batch = BatchRef::parse(batch).expect("the log has valid batches");
    let applied = engine.apply(index, Term::ZERO, Some(batch), &[]);
    assert_eq!(applied.last_seq.0, index.0, "the pictures use one number for both");
}
