//! Saves what remains of an incomplete log, for
//! [`Db::open_accepting_loss`](super::Db::open_accepting_loss).
//!
//! Invariant: the result is a state that the database once had. No batch after a lost one is
//! applied. After a crash, the log is either still refused or completely replaced.

use super::log_marker::{LogMarker, segment_ids};
use super::replay::{replay_one, wait_for_flush, wait_while_full};
use super::{DbError, DbOptions, ENGINE_DIR, Effect, LOG_DIR, commit, read_only};
use crate::Engine;
use beachdb_env::{Env, OpenMode};
use beachdb_wal::segment::SegmentReader;
use beachdb_wal::{LogKind, RecordKind};
use std::path::Path;

/// Does nothing if the log is intact. Otherwise `engine` has all remaining batches in its sstables
/// afterwards, and the database has no log.
pub(super) fn run(
    env: &Env,
    path: &Path,
    options: &DbOptions,
    engine: &mut Engine,
) -> Result<(), DbError> {
    let loss = match read_only::open_once(env, path, options) {
        Ok(_) => return Ok(()),
        Err(DbError::Log(e)) if e.is_corruption() => e.to_string(),
        Err(e @ DbError::BadLogRecord { .. }) => e.to_string(),
        Err(e) => return Err(e),
    };

    // 1. Make the remaining batches independent of the log.
    let dir = path.join(LOG_DIR);
    let mut waits = commit::CLOSE_WAITS;
    for id in segment_ids(&*env.disk, &dir)? {
        replay_remains(env, &dir.join(LogKind::Wal.file_name(id)), engine, &mut waits)?;
    }
    while !engine.is_flushed() && wait_for_flush(env, engine, &mut waits)? {}
    if !engine.is_flushed() || engine.releasable() < engine.applied().0 {
        let cause = engine.read_only_reason().unwrap_or("the disk hangs");
        let reason = format!("cannot save the rest of the log: {cause}");
        return Err(DbError::NoSpace { reason, effect: Effect::NotApplied });
    }

    // 2. Move the log aside, because it may have the only copy of batches after a gap. Each open
    //    takes a file number, so the name is new.
    if env.disk.exists(&dir)? {
        let name = format!("damaged-{LOG_DIR}-{}", engine.cx.versions.durable().next_file);
        env.disk.rename(&dir, &path.join(name))?;
    }
    env.disk.sync_dir(path)?;

    // 3. Only now may an ordinary open succeed.
    LogMarker::read(&*env.disk, &path.join(ENGINE_DIR))?.remove(&*env.disk)?;
    log::warn!("db: accepted a loss dir={path:?} last_seq={} loss={loss:?}", engine.last_seq());
    Ok(())
}

/// Applies the valid batches of `segment` that continue the engine's state without a gap.
fn replay_remains(
    env: &Env,
    segment: &Path,
    engine: &mut Engine,
    waits: &mut usize,
) -> Result<(), DbError> {
    let file = env.disk.open(segment, OpenMode::Read)?;
    let mut reader = match SegmentReader::open(file, Some(LogKind::Wal)) {
        Err(e) if e.is_corruption() => return Ok(()),
        opened => opened?,
    };
    while let Ok(record) = reader.next_record()? {
        if record.kind == RecordKind::Data && record.index == engine.applied().0.next().0 {
            replay_one(engine, &record)?;
            wait_while_full(env, engine, waits)?;
        }
    }
    Ok(())
}
