//! Replays the log of a [`Db`](super::Db) into its engine.

use super::{DbError, commit};
use crate::{Engine, EngineError};
use beachdb_base::Term;
use beachdb_base::batch::BatchRef;
use beachdb_base::conditions::first_failed;
use beachdb_env::Env;
use beachdb_wal::{self as wal, LogPos, RecordKind, RecoveryReport};

/// Opens the log and applies the records that are not in sstables yet. If a flush fails during a
/// long replay, the error is returned too, and the rest of the data is in memory.
pub(super) fn replay(
    env: &Env,
    options: wal::Options,
    engine: &mut Engine,
) -> Result<(wal::Writer, RecoveryReport, Option<EngineError>), DbError> {
    let mut fault = None;
    let mut failure = None;
    let mut waits = commit::CLOSE_WAITS;
    let needed_from = engine.releasable().next().0;
    let (writer, report) =
        wal::open(&env.disk, wal::Options { needed_from, ..options }, &mut |record| {
            if fault.is_none() {
                fault = replay_one(engine, &record).err();
                if let Err(e) = wait_while_full(env, engine, &mut waits) {
                    failure = Some(e);
                }
            }
            Ok(())
        })?;
    if let Some(fault) = fault {
        return Err(fault);
    }
    let due = engine.applied().0.next().0;
    let next = writer.next_index();
    if next > due {
        let pos = LogPos::new(writer.segment_files().map(|(id, ..)| id).min().unwrap_or(0), 0);
        let what =
            format!("the log begins at batch {next}, expected batch {due}; segments are missing");
        return Err(DbError::BadLogRecord { pos, what });
    }
    Ok((writer, report, failure))
}

pub(super) fn replay_one(engine: &mut Engine, record: &wal::Record<'_>) -> Result<(), DbError> {
    let bad = |what| DbError::BadLogRecord { pos: record.pos, what };
    if record.kind != RecordKind::Data {
        let kind = record.kind;
        return Err(bad(format!(
            "unexpected record kind {kind:?} in the log of an embedded database"
        )));
    }
    let index = beachdb_base::LogIndex(record.index);
    if index <= engine.flushed_applied().0 {
        return Ok(());
    }
    let expected = engine.applied().0.next();
    if index != expected {
        return Err(bad(format!("found batch {index}, expected batch {expected}")));
    }
    let batch = BatchRef::parse(record.payload).map_err(|e| bad(format!("batch {index}: {e}")))?;
    // The result is the same as at the write, because the state is the one at the same position of
    // the log.
    let failed =
        first_failed(&batch, |key| engine.get_seq(key)?.run().map(|found| Some(found?.0)))?;
    engine.apply(index, Term::ZERO, failed.is_none().then_some(batch), &[]);
    Ok(())
}

/// Waits for flushes while the memtables are full, so that replaying a long log needs no more
/// memory than writing it did. On a full disk, after an error, and after `waits` waits without
/// progress, the replay continues in memory.
pub(super) fn wait_while_full(
    env: &Env,
    engine: &mut Engine,
    waits: &mut usize,
) -> Result<(), EngineError> {
    while engine.cx.memtables.are_full() && wait_for_flush(env, engine, waits)? {}
    Ok(())
}

/// Starts a flush unless one is running, and waits once. Returns `false` if waiting cannot help.
pub(super) fn wait_for_flush(
    env: &Env,
    engine: &mut Engine,
    waits: &mut usize,
) -> Result<bool, EngineError> {
    engine.start_flush();
    if *waits == 0 || !engine.is_working() {
        return Ok(false);
    }
    *waits = if env.jobs.wait(commit::WAIT) { commit::CLOSE_WAITS } else { *waits - 1 };
    let mut completions = Vec::new();
    env.jobs.poll(&mut completions);
    for completion in completions {
        engine.job_done(completion)?;
    }
    Ok(true)
}
