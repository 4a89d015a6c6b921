//! Closes a database, in an order that lets the process die at any step.

use super::{CLOSE_WAITS, WAIT};
use crate::db::{DbError, Inner, upkeep};
use beachdb_env::Timer;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// After this many of its [`CLOSE_WAITS`], a close cancels even the first compaction.
const COMPACTION_WAITS: usize = 500;

impl Inner {
    /// In a forked process: releases this process's part of the lock, which belongs to the parent.
    /// Returns whether this is a forked process.
    fn leave_lock_to_parent(&self) -> bool {
        let mut lock = self.lock.lock().expect("nobody panics while taking the lock guard");
        lock.take_if(|lock| lock.is_inherited()).is_some()
    }

    /// See [`Db::close`](crate::Db::close). A second call does nothing. So does a call in a forked
    /// process, because log and lock belong to the parent, which continues to use them.
    pub(in crate::db) fn close(self: &Arc<Self>, timer: Option<Timer>) -> Result<(), DbError> {
        if self.closed.load(Ordering::Acquire) {
            return Ok(());
        }
        if self.leave_lock_to_parent() {
            self.closed.store(true, Ordering::Release);
            // The parent's threads do not exist here, and their locks remain locked. Dropping an
            // sstable or the jobs could therefore wait permanently.
            std::mem::forget((Arc::clone(self), timer));
            return Ok(());
        }
        drop(timer);
        let lead = self.lead();

        // 1. Sync the log first, so that the program may be killed during the rest. Step 4 reports
        //    a failure.
        lead.check_directory();
        let is_in_place = self.directory().refusal().is_none();
        let is_synced = lead.log().writer.sync_blocking().is_ok();

        // 2. Do the work that is due, because the next process may be just as brief.
        let may_work = is_synced && is_in_place && self.commit.refusal().is_none();
        let mut result = if may_work { upkeep::catch_up(self, &lead) } else { Ok(()) };

        // 3. Start nothing new, and let the running jobs end. Only the first compaction since the
        //    open may finish, because brief processes would otherwise never complete a long one.
        let (compactions, _) = self.engine().cx.counters.last_compaction();
        let cancel_at = if may_work && compactions == 0 { COMPACTION_WAITS } else { 0 };
        self.closed.store(true, Ordering::Release);
        for waits in 0..CLOSE_WAITS {
            if self.env.jobs.outstanding() == 0 {
                break;
            }
            if waits >= cancel_at {
                self.engine_mut().compaction.cancel();
            }
            self.env.jobs.wait(WAIT);
            lead.check_directory();
            if self.directory().lost().is_none() {
                result = result.and(lead.take_completions());
            } else {
                // Their next steps would remove files at a path that is no longer ours.
                self.env.jobs.poll(&mut Vec::new());
            }
        }

        // 4. Close the log, unless its path may now belong to another database.
        lead.check_directory();
        let is_in_place = self.directory().refusal().is_none();
        let mut log = lead.log();
        let closed = if is_in_place { log.writer.close_blocking() } else { log.writer.check() };
        // The next open would not use the spare segments, so their space is freed now.
        if is_in_place && let Some(job) = log.writer.shed_spares() {
            drop(job.run());
        }
        drop(log);
        let guard = self.lock.lock().expect("nobody panics while taking the lock guard").take();
        if self.env.jobs.outstanding() > 0 {
            // A job on a hung disk may still write, so the directory must stay locked while this
            // process runs.
            log::error!("db: a job is still running after a minute, the directory stays locked");
            std::mem::forget(guard);
            // The last handle on the jobs waits for them when it is dropped.
            std::mem::forget(Arc::clone(&self.env.jobs));
        }
        result.and(closed.map_err(DbError::from))
    }
}
