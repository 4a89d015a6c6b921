//! [`LaneLimit`]: a bound on the jobs of one lane that run at the same time in a process with
//! several event loops.

use crate::{Completion, Job, JobId, Jobs, Lane};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

/// The jobs of this process that wait under a limit.
static WAITING: AtomicUsize = AtomicUsize::new(0);

pub(super) fn has_waiting_jobs() -> bool {
    WAITING.load(Ordering::Relaxed) > 0
}

/// A limit on the jobs of one lane that run at the same time. Jobs start in the order in which they
/// began to wait.
#[derive(Debug)]
pub struct LaneLimit {
    lane: Lane,
    /// The next ticket, and the first ticket that may not run yet.
    tickets: Mutex<(u64, u64)>,
    ended: Condvar,
}

impl LaneLimit {
    /// Lets `most` jobs of `lane` run at once.
    #[must_use]
    pub fn new(lane: Lane, most: usize) -> Arc<Self> {
        let tickets = Mutex::new((0, most.max(1) as u64));
        Arc::new(Self { lane, tickets, ended: Condvar::new() })
    }

    /// The same jobs under this limit.
    #[must_use]
    pub fn apply(self: &Arc<Self>, jobs: Arc<dyn Jobs>) -> Arc<dyn Jobs> {
        Arc::new(Limited { limit: Arc::clone(self), jobs })
    }

    fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let lock = || self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let mut tickets = lock();
        let mine = tickets.0;
        tickets.0 += 1;
        WAITING.fetch_add(1, Ordering::Relaxed);
        drop(self.ended.wait_while(tickets, |(_, first_waiting)| mine >= *first_waiting));
        WAITING.fetch_sub(1, Ordering::Relaxed);

        // The jobs of other lanes must not wait forever for one that has panicked.
        let output = catch_unwind(AssertUnwindSafe(work));
        lock().1 += 1;
        self.ended.notify_all();
        output.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

struct Limited {
    limit: Arc<LaneLimit>,
    jobs: Arc<dyn Jobs>,
}

impl Jobs for Limited {
    fn submit(&self, lane: Lane, job: Job) -> JobId {
        if lane != self.limit.lane {
            return self.jobs.submit(lane, job);
        }
        let limit = Arc::clone(&self.limit);
        self.jobs.submit(lane, Box::new(move || limit.run(job)))
    }

    fn poll(&self, out: &mut Vec<Completion>) {
        self.jobs.poll(out);
    }

    fn wait(&self, timeout: Duration) -> bool {
        self.jobs.wait(timeout)
    }

    fn has_completions(&self) -> bool {
        self.jobs.has_completions()
    }

    fn outstanding(&self) -> usize {
        self.jobs.outstanding()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    #[test]
    fn lane_limit_bounds_the_jobs_of_all_loops() {
        let limit = LaneLimit::new(Lane::Compact, 2);
        let running = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let loops: Vec<_> = (0..6).map(|_| limit.apply(crate::os::env().jobs)).collect();
        for jobs in &loops {
            let running = Arc::clone(&running);
            let most = Arc::clone(&most);
            let job = move || {
                most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
                crate::os::pause(Duration::from_millis(20));
                Box::new(running.fetch_sub(1, SeqCst)) as _
            };
            jobs.submit(Lane::Compact, Box::new(job));
        }
        assert!(loops.iter().all(|jobs| jobs.wait(Duration::from_secs(30))));
        assert!((1..=2).contains(&most.load(SeqCst)));
    }
}
