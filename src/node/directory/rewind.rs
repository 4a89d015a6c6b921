//! [`rewind`]: builds sstables with the keys of an earlier revision, and the rows of the last one.
//!
//! So users and sessions stay as they are, and a user who was deleted later stays deleted.

use super::import::add_leases;
use super::restore_plan::RestoreError;
use beachdb_base::SequenceNumber;
use beachdb_base::backup::LiveKey;
use beachdb_base::batch::{RESERVED_KEY_PREFIX, prefix_end};
use beachdb_base::limits::MAX_SESSIONS;
use beachdb_base::timeline::{Choice, Moment};
use beachdb_engine::manifest::State;
use beachdb_engine::{BulkLoad, Engine, EngineOptions, ScanOptions};
use beachdb_env::Env;
use beachdb_store::apply::Replicated;
use beachdb_store::lease::LEASE_ROWS;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Writes sstables to `dir` that have the keys of the engine in `source` at `moment`, and its last
/// rows. `from` names the source in errors, and `choice` gets the revision of the keys.
pub(super) fn rewind(
    env: &Env,
    from: &Path,
    source: &Path,
    dir: PathBuf,
    moment: Moment,
    choice: &mut Option<Choice>,
) -> Result<State, RestoreError> {
    let (engine, rows) = open_source(env, from, source)?;
    let chosen =
        choose(&engine, &rows, moment).map_err(|why| RestoreError::of_source(from, why))?;

    let mut load = BulkLoad::new(Arc::clone(&env.disk), EngineOptions::new(dir));
    each_key(&engine, choice.insert(chosen).seq, b"", |key| Ok(load.put_live(key)?))?;
    add_last_rows(load, from, (&engine, &rows), engine.last_seq())
}

/// Opens the engine in `dir` for reading, with its rows.
pub(super) fn open_source(
    env: &Env,
    from: &Path,
    dir: &Path,
) -> Result<(Engine, Replicated), RestoreError> {
    let engine = Engine::open_read_only(env, EngineOptions::new(dir))?;
    let rows = Replicated::of_engine(MAX_SESSIONS, &engine);
    Ok((engine, rows.map_err(|error| RestoreError::of_source(from, error))?))
}

/// The revision in the history of an engine that stands for `moment`.
pub(super) fn choose(engine: &Engine, rows: &Replicated, moment: Moment) -> Result<Choice, String> {
    let last = engine.last_seq();
    let floor = rows.floor().unwrap_or(last).max(rows.history_from());
    let oldest = floor.max(engine.oldest_readable_seq()).min(last);
    let choice = rows.timeline().view(moment.viewed_seq(), oldest, None).choose(moment)?;
    check_in_history(choice.seq, oldest..=last)?;
    Ok(choice)
}

pub(super) fn check_in_history(
    at: SequenceNumber,
    history: RangeInclusive<SequenceNumber>,
) -> Result<(), String> {
    if history.contains(&at) {
        return Ok(());
    }
    let (first, last) = history.into_inner();
    Err(format!("--at {at} is outside its history, which has the revisions {first} to {last}"))
}

/// Calls `visit` with each key that begins with `prefix` at the revision `at`, in order.
pub(super) fn each_key(
    engine: &Engine,
    at: SequenceNumber,
    prefix: &[u8],
    mut visit: impl FnMut(&LiveKey<'_>) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let (start, end) = (prefix.to_vec(), prefix_end(prefix));
    let mut options = ScanOptions { start, end, seq: Some(at), ..ScanOptions::default() };
    loop {
        let slice = engine.scan(&options)?.run()?;
        for entry in slice.entries.iter().filter(|it| !it.key.starts_with(RESERVED_KEY_PREFIX)) {
            visit(&entry.as_live())?;
        }
        let Some(resume) = slice.resume else { return Ok(()) };
        options.go_on(resume);
    }
}

/// Completes a load that has the keys. The rows are those of `newest`, and get the revision `last`.
pub(super) fn add_last_rows(
    mut load: BulkLoad,
    from: &Path,
    newest: (&Engine, &Replicated),
    last: SequenceNumber,
) -> Result<State, RestoreError> {
    let (engine, rows) = newest;
    add_leases(&mut load, from, rows.leases().without_attachments(), last)?;
    let lease_rows = [RESERVED_KEY_PREFIX, &[LEASE_ROWS]].concat();
    for row in engine.each_internal_row() {
        let (key, value) = row?;
        if !key.starts_with(&lease_rows) {
            load.put(&key, last, &value)?;
        }
    }
    Ok(load.finish(engine.applied(), last, last)?)
}
