//! [`Lanes`]: the jobs of one loop. A job does its I/O at one time, and is reported at a later one.

use beachdb_env::sim::SimJobs;
use beachdb_env::{Completion, Job, JobId, Jobs, Lane};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

pub struct Lanes {
    jobs: SimJobs,
    finished: Mutex<Finished>,
}

#[derive(Default)]
struct Finished {
    unreported: BTreeMap<JobId, Completion>,
    reported: Vec<Completion>,
}

impl Lanes {
    pub fn new(jobs: SimJobs) -> Self {
        Self { jobs, finished: Mutex::default() }
    }

    fn finished(&self) -> MutexGuard<'_, Finished> {
        self.finished.lock().expect("a panic ends the run")
    }

    pub fn queued(&self, lane: Lane) -> usize {
        self.jobs.queued(lane)
    }

    /// Runs the next job of a lane. The loop sees its result only after [`Lanes::report`].
    pub fn run(&self, lane: Lane) -> JobId {
        assert!(self.jobs.run_lane(lane), "each planned job is queued");
        let finished = &mut *self.finished();
        self.jobs.poll(&mut finished.reported);
        let done = finished.reported.pop().expect("it has just run");
        finished.unreported.entry(done.id).or_insert(done).id
    }

    pub fn report(&self, job: JobId) {
        let finished = &mut *self.finished();
        finished.reported.extend(finished.unreported.remove(&job));
    }

    /// Drops all jobs and results.
    pub fn abandon(&self) {
        let finished = std::mem::take(&mut *self.finished());
        drop(finished);
        self.jobs.abandon();
    }
}

impl Jobs for Lanes {
    fn submit(&self, lane: Lane, job: Job) -> JobId {
        self.jobs.submit(lane, job)
    }

    fn poll(&self, out: &mut Vec<Completion>) {
        out.append(&mut self.finished().reported);
        self.jobs.poll(out);
    }

    /// Only a start waits. Its jobs then run and are reported at once.
    fn wait(&self, timeout: Duration) -> bool {
        self.jobs.wait(timeout)
    }

    fn has_completions(&self) -> bool {
        !self.finished().reported.is_empty() || self.jobs.has_completions()
    }

    fn outstanding(&self) -> usize {
        let finished = self.finished();
        self.jobs.outstanding() + finished.unreported.len() + finished.reported.len()
    }
}
