//! [`DryRun`]: applies log entries to the state of a stopped node, only in memory.
//!
//! It reaches the same state as the `Applier`, but it blocks on the disk. A split
//! creates no child, and a small range gets no tombstones.

use super::judge::{EntryState, Judge, not_a_batch};
use super::{Judged, Outcome, Replicated};
use crate::kv::{Machine, ReadFault};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::limits::MAX_TXN_RANGE_KEYS;
use beachdb_base::txn::Change;
use beachdb_engine::{Engine, EngineOptions};
use beachdb_env::Env;
use beachdb_raft::Entry;
use std::path::PathBuf;

/// The engine cannot be read, or an entry is invalid.
pub type DryRunError = Box<dyn std::error::Error + Send + Sync>;

/// How an entry has put a key. Only a transaction continues the key's versions, or sets a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PutKind {
    /// By a batch.
    Plain,
    /// By a transaction.
    Txn,
}

/// The state of a stopped node, with the entries that were applied in memory.
pub struct DryRun {
    machine: Machine,
    rows: Replicated,
}

impl DryRun {
    /// Begins at the engine's last flush.
    pub fn open(env: &Env, engine_dir: PathBuf, max_sessions: usize) -> Result<Self, DryRunError> {
        let engine = Engine::open_read_only(env, EngineOptions::new(engine_dir))?;
        let rows = Replicated::of_engine(max_sessions, &engine)?;

        let mut machine = Machine::new(engine);
        machine.keep_history(rows.floor());
        Ok(Self { machine, rows })
    }

    /// The keys after the last entry.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The rows after the last entry.
    pub fn into_rows(self) -> Replicated {
        self.rows
    }

    /// Applies the next entry, and calls `on_put` for each key that it puts.
    pub fn apply(
        &mut self,
        entry: &Entry,
        mut on_put: impl FnMut(&[u8], PutKind),
    ) -> Result<(), DryRunError> {
        let batch = BatchRef::parse(&entry.payload).map_err(|e| not_a_batch(entry, &e))?;
        let (machine, rows) = (&self.machine, &self.rows);
        let state = EntryState { machine, rows, recent: None, max_tombstones: MAX_TXN_RANGE_KEYS };
        let judged = judge_blocking(state, entry, &batch)?;
        let outcome =
            self.rows.apply(&mut self.machine, (entry.index, entry.term), batch, &judged)?;

        match (outcome, judged) {
            (Outcome::Written(_), Judged::Apply) => {
                for op in batch.ops() {
                    if let Op::Put { key, .. } = op {
                        on_put(key, PutKind::Plain);
                    }
                }
            }
            (Outcome::Written(_), Judged::Txn { verdict: Ok(decision), .. }) => {
                for (key, change) in &decision.plan.changes {
                    if matches!(change, Change::Put { .. }) {
                        on_put(key, PutKind::Txn);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Judges an entry, and does the reads that this needs.
pub(super) fn judge_blocking(
    state: EntryState<'_>,
    entry: &Entry,
    batch: &BatchRef<'_>,
) -> Result<Judged, ReadFault> {
    let mut judge = Judge::default();
    loop {
        // Only a planted bug reads the clock.
        match judge.judge(state, entry, batch, || 0) {
            Ok(judged) => return Ok(judged),
            Err(read) => judge.add_answers(read()?),
        }
    }
}
