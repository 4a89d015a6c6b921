//! Decides whether a group of writes proceeds, waits, or is refused for lack of memory or disk.

use super::{Failure, Lead, Outcome, WAIT, Waiting, needs_no_space};
use crate::db::{DbError, Effect, Inner};
use crate::{MAX_WRITE_STALL_NS, Pressure, StallReason};
use std::sync::atomic::Ordering;

/// How long all puts together wait during one shortage of space. This also delays deletes.
const SPACE_WAIT_NS: u64 = 5_000_000_000;

impl Lead<'_> {
    /// Measures the free space if that is due, and retries the work that waited for space.
    pub(super) fn poll_space(&self, bytes: u64) {
        let inner = self.inner;
        let (is_measured, low) = {
            let mut space = inner.space();
            (space.measure_if_due(&inner.env, bytes), space.low())
        };
        if !is_measured {
            return;
        }
        self.check_directory();
        if inner.directory().refusal().is_some() {
            return;
        }

        // Retry the leftover batches here, because a caller that waits for space does not write.
        // Their flush may free space. Write them first, because a running flush could use the last
        // free space.
        drop(self.write_what_was_left(&mut self.log(), Effect::NotApplied));
        inner.engine_mut().set_short_of_space(low.is_some());
        if low.is_some() {
            let mut engine = inner.engine_mut();
            if !engine.is_flushing() && !engine.is_flushed() {
                engine.start_flush();
            }
        } else {
            self.log().writer.retry_maintenance();
        }
    }

    pub(super) fn check_directory(&self) {
        let log = self.log();
        self.inner.directory().check(&*self.inner.env.disk, log.newest_segment());
    }

    /// Gives the running jobs some time to end a shortage of space. A compaction takes space before
    /// it frees more, and a put should not fail because of that.
    fn wait_for_space(&self) -> Result<(), DbError> {
        let Inner { env, commit, .. } = self.inner;
        while self.inner.space_shortage().is_some()
            && env.jobs.outstanding() > 0
            && commit.space_wait_ns.load(Ordering::Relaxed) < SPACE_WAIT_NS
        {
            let begun = env.clock.now();
            env.jobs.wait(WAIT);
            self.pump()?;
            let waited_ns = env.clock.now().since(begun);
            commit.space_wait_ns.fetch_add(waited_ns, Ordering::Relaxed);
            self.inner.engine().note_stall(StallReason::Space, waited_ns);
        }
        Ok(())
    }

    /// There is no space: only deletes stay in the group, and may use the log's reserve.
    fn keep_deletes(
        &self,
        reason: &str,
        group: &mut Vec<Waiting>,
        outcomes: &mut Vec<(u64, Outcome)>,
    ) {
        let refused = Failure::NoSpace(reason.to_owned(), Effect::NotApplied);
        let others = group.extract_if(.., |waiting| !needs_no_space(&waiting.batch));
        outcomes.extend(others.map(|waiting| (waiting.ticket, refused.outcome())));
        if !group.is_empty() {
            self.log().writer.use_reserve();
        }
    }

    /// Waits while the memtables are full; refuses what needs space while there is none. Returns
    /// the pressure on writers.
    pub(super) fn admit(
        &self,
        group: &mut Vec<Waiting>,
        outcomes: &mut Vec<(u64, Outcome)>,
    ) -> Result<Pressure, Failure> {
        let bytes = group.iter().map(|waiting| waiting.batch.len() as u64).sum();
        self.poll_space(bytes);
        let inner = self.inner;
        if let Some(reason) = inner.directory().refusal() {
            return Err(Failure::NoSpace(reason, Effect::NotApplied));
        }
        let mut begun = None;
        let mut has_waited = false;
        let pressure = loop {
            let (is_blocked, pressure) = inner.pressure();
            if !is_blocked {
                break pressure;
            }
            self.pump().map_err(Failure::of_pump)?;
            let (working, compacting) = {
                let engine = inner.engine();
                (engine.is_working(), engine.is_compacting())
            };
            if working || (compacting && inner.is_stalled()) {
                let before = inner.env.clock.now();
                if before.since(*begun.get_or_insert(before)) > MAX_WRITE_STALL_NS {
                    return Err(Failure::Busy);
                }
                let reason = inner.stall_reason();
                inner.env.jobs.wait(WAIT);
                inner.engine().note_stall(reason, inner.env.clock.now().since(before));
                continue;
            }
            let reason = inner.engine().read_only_reason().map(str::to_owned);
            match reason {
                Some(_) if !inner.is_stalled() => break pressure,
                Some(_) if !std::mem::replace(&mut has_waited, true) => {
                    self.wait_for_space().map_err(Failure::of_pump)?;
                }
                Some(reason) => return Err(Failure::NoSpace(reason, Effect::NotApplied)),
                None if inner.is_stalled() => {
                    let first = "memtables are full and flushes have stopped".into();
                    return Err(Failure::Stopped(first, Effect::NotApplied));
                }
                None => {}
            }
        };
        if inner.space_shortage().is_none() {
            inner.commit.space_wait_ns.store(0, Ordering::Relaxed);
            return Ok(pressure);
        }

        // Work that frees space continues even if nothing is written. Deletes need not wait for it.
        self.pump().map_err(Failure::of_pump)?;
        if !has_waited && !group.iter().any(|waiting| needs_no_space(&waiting.batch)) {
            self.wait_for_space().map_err(Failure::of_pump)?;
        }
        match inner.space_shortage() {
            Some(reason) => self.keep_deletes(&reason, group, outcomes),
            None => inner.commit.space_wait_ns.store(0, Ordering::Relaxed),
        }
        Ok(pressure)
    }

    /// Ends a shortage as soon as the database's own jobs have freed space.
    pub(super) fn use_freed_space(&self, may_have_removed_files: bool) {
        let inner = self.inner;
        if inner.space_shortage().is_none() || inner.check_open().is_err() {
            return;
        }
        let mut space = inner.space();
        let before = space.free_bytes();
        space.measure(&inner.env);
        let has_grown = space.free_bytes() > before;
        drop(space);

        // A failed flush frees its own output, which is no reason to repeat it.
        if has_grown && may_have_removed_files {
            inner.engine_mut().retry_now();
        }
    }
}
