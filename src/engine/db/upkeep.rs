//! Gives the engine's [policies](crate::Engine::maintain) their turns, as a node's event loop does.
//!
//! - While the database is open, a timer of the environment takes the turns. A simulated
//!   environment has no timer, so only the program's calls do.
//! - A program may end before any background work does. So the close *catches up*. If the last
//!   process did not close the database, the open catches up instead.

use super::commit::{Lead, WAIT};
use super::{DbError, Inner};
use crate::Engine;
use beachdb_base::Nanos;
use beachdb_env::Timer;
use std::sync::Arc;
use std::time::Duration;

/// The time between two turns while there are writes or jobs, and while there are none.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// Catching up starts no further work after this time.
const CATCH_UP_NS: u64 = 3_000_000_000;

pub(super) fn start_timer(inner: &Arc<Inner>) -> Option<Timer> {
    let db = Arc::clone(inner);
    let turn = move || {
        db.lead().pump_or_log();
        let is_idle = db.env.jobs.outstanding() == 0 && db.engine().is_quiet();
        if is_idle { IDLE_PAUSE } else { BUSY_PAUSE }
    };
    inner.env.jobs.start_timer(BUSY_PAUSE, Box::new(turn))
}

/// Runs the flushes and compactions that are due, and collects garbage. A job may still be running
/// when the time is over.
pub(super) fn catch_up(inner: &Inner, lead: &Lead<'_>) -> Result<(), DbError> {
    let deadline = inner.env.clock.now().plus(CATCH_UP_NS);

    // The census continues only while it finds work, so a large and tidy database closes quickly.
    let mut measured = Vec::new();
    while finish_jobs(inner, lead, deadline)? {
        let sstables = inner.engine().table_numbers();
        if sstables == measured {
            break;
        }
        measured = sstables;

        let mut engine = inner.engine_mut();
        let Engine { cx, compaction, .. } = &mut *engine;
        compaction.picker.census.sample_now(cx);
        drop(engine);
        if !finish_jobs(inner, lead, deadline)? {
            break;
        }
        let Engine { cx, compaction, .. } = &mut *inner.engine_mut();
        compaction.picker.census.compare_all(cx);
    }
    Ok(())
}

/// Takes turns until no job is left. Returns `false` if the deadline came first.
fn finish_jobs(inner: &Inner, lead: &Lead<'_>, deadline: Nanos) -> Result<bool, DbError> {
    while inner.env.clock.now() < deadline {
        lead.pump()?;
        if inner.env.jobs.outstanding() == 0 {
            return Ok(true);
        }
        inner.env.jobs.wait(WAIT);
    }
    Ok(false)
}
