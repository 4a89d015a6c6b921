//! [`OsJobs`]: a queue and a thread for each [`Lane`].
//!
//! ```text
//! submit ──► queue of the lane ──► its thread runs the job ──► completions ──► wake() ──► poll
//! ```
//!
//! Invariants:
//! - The jobs of a lane run one at a time, in the order of submission. An
//!   [unordered](Lane::is_unordered) lane runs a few at once.
//! - A lane never waits for another.
//! - Unless a job panics, every submitted job runs, even if the `OsJobs` is dropped first.
//! - After a job has panicked, no further job begins. The process is aborted, unless the lanes are
//!   [unwinding](OsJobs::unwinding).
//!
//! The queues are unbounded, because each submitter has its own limit. One log group and one flush
//! run at a time, and parked reads are limited by their number and the size of their results.

use super::timer::OsTimer;
use crate::{Clock, Completion, Job, JobId, Jobs, Lane, Timer, TimerWork};
use beachdb_base::Nanos;
use std::collections::VecDeque;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

const fn threads_of(lane: Lane) -> usize {
    match lane {
        // Two name lookups, and one password hash.
        Lane::Names => 3,
        _ if lane.is_unordered() => 2,
        _ => 1,
    }
}

/// Helper threads.
pub struct OsJobs {
    shared: Arc<Shared>,
    lanes: [Arc<LaneQueue>; Lane::ALL.len()],
    next_id: AtomicU64,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// What the threads share with their owner.
struct Shared {
    clock: Arc<dyn Clock>,
    wake: Arc<dyn Fn() + Send + Sync>,
    finished: Mutex<Vec<Completion>>,
    finished_changed: Condvar,
    /// Callers that wait for `finished`, which is locked when this changes. A wake-up costs a
    /// system call even if no caller waits.
    waiting: AtomicUsize,
    /// Length of `finished`, to be read without the mutex.
    ready: AtomicUsize,
    /// Submitted and not yet polled.
    outstanding: AtomicUsize,
    /// Whether a failure unwinds the owner's thread, instead of aborting the process.
    unwinds: bool,
    failure: OnceLock<String>,
}

#[derive(Default)]
struct LaneQueue {
    state: Mutex<LaneState>,
    changed: Condvar,
}

#[derive(Default)]
struct LaneState {
    queue: VecDeque<Queued>,
    /// Threads that sleep until there is a job.
    sleeping: usize,
    started: bool,
    closing: bool,
}

struct Queued {
    id: JobId,
    job: Job,
    submitted_at: Nanos,
}

/// The guarded values stay consistent at every step, so a panic elsewhere is no reason to fail
/// here.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OsJobs {
    /// Lanes without threads yet; `wake` is called by a helper thread after each completion and
    /// must not block.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self::with(clock, wake, false)
    }

    /// Lanes that never abort the process. If a job panics or a thread cannot start, the owner's
    /// next `poll` or `wait` unwinds, with the reason as a `String`.
    #[must_use]
    pub fn unwinding(clock: Arc<dyn Clock>, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self::with(clock, wake, true)
    }

    fn with(clock: Arc<dyn Clock>, wake: Arc<dyn Fn() + Send + Sync>, unwinds: bool) -> Self {
        Self {
            shared: Arc::new(Shared {
                clock,
                wake,
                finished: Mutex::new(Vec::new()),
                finished_changed: Condvar::new(),
                waiting: AtomicUsize::new(0),
                ready: AtomicUsize::new(0),
                outstanding: AtomicUsize::new(0),
                unwinds,
                failure: OnceLock::new(),
            }),
            lanes: std::array::from_fn(|_| Arc::default()),
            next_id: AtomicU64::new(1),
            threads: Mutex::new(Vec::new()),
        }
    }

    fn start(&self, lane: Lane) {
        let count = threads_of(lane);
        for n in 0..count {
            let queue = Arc::clone(&self.lanes[lane as usize]);
            let shared = Arc::clone(&self.shared);
            let name = if count == 1 {
                format!("lane-{}", lane.name())
            } else {
                format!("lane-{}-{n}", lane.name())
            };
            let run = move || run_lane(lane, &queue, &shared);
            match std::thread::Builder::new().name(name).spawn(run) {
                Ok(thread) => lock(&self.threads).push(thread),
                // Without its lanes the owner can neither write nor stop cleanly.
                Err(e) => {
                    let why = format!("cannot start the thread of lane {}: {e}", lane.name());
                    return self.shared.fail(why);
                }
            }
        }
    }

    /// Runs all queued jobs, and waits for the end of the threads.
    pub fn close(&self) {
        for lane in &self.lanes {
            lock(&lane.state).closing = true;
            lane.changed.notify_all();
        }
        let threads = std::mem::take(&mut *lock(&self.threads));
        for thread in threads {
            // A lane's thread catches the panics of its jobs.
            if thread.join().is_err() {
                eprintln!("beachdb: a background thread panicked");
            }
        }
    }
}

/// Runs the jobs of a lane until its queue is empty and closing.
fn run_lane(lane: Lane, queue: &LaneQueue, shared: &Shared) {
    // Writes wait for the log lane, so only that lane gets short time slices.
    #[cfg(target_os = "linux")]
    super::take_turns(lane == Lane::Log);
    while let Some(Queued { id, job, submitted_at }) = queue.next()
        && shared.failure.get().is_none()
    {
        let started_at = shared.clock.now();
        // A job works on data that others will trust. If it panicked, nothing after it may run (the
        // panic hook has printed the message and the place).
        let Ok(output) = catch_unwind(AssertUnwindSafe(job)) else {
            return shared.fail(format!("a job of lane {} panicked", lane.name()));
        };
        let finished_at = shared.clock.now();
        shared.finish(Completion { id, lane, output, submitted_at, started_at, finished_at });
    }
}

impl LaneQueue {
    /// The next job; `None` when the lane is closed and empty.
    fn next(&self) -> Option<Queued> {
        let mut state = lock(&self.state);
        loop {
            if let Some(job) = state.queue.pop_front() {
                return Some(job);
            }
            if state.closing {
                return None;
            }
            state.sleeping += 1;
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.sleeping -= 1;
        }
    }
}

impl Shared {
    /// Ends the work of all lanes.
    fn fail(&self, why: String) {
        if !self.unwinds {
            // Not `eprintln`, which panics if standard error is closed; the panic might end only
            // this thread.
            drop(writeln!(std::io::stderr(), "beachdb: {why}; the process stops"));
            std::process::abort();
        }

        // Under the lock, so that a caller of `wait` either sees the failure or is woken.
        let finished = lock(&self.finished);
        self.failure.get_or_init(|| why);
        drop(finished);
        self.finished_changed.notify_all();
        (self.wake)();
    }

    fn unwind_after_failure(&self) {
        if let Some(why) = self.failure.get() {
            resume_unwind(Box::new(why.clone()));
        }
    }

    fn finish(&self, completion: Completion) {
        let mut finished = lock(&self.finished);
        finished.push(completion);
        self.ready.store(finished.len(), Ordering::Release);
        let is_awaited = self.waiting.load(Ordering::Relaxed) > 0;
        drop(finished);
        if is_awaited {
            self.finished_changed.notify_all();
        }
        (self.wake)();
    }
}

impl Jobs for OsJobs {
    fn submit(&self, lane: Lane, job: Job) -> JobId {
        let id = JobId(self.next_id.fetch_add(1, Ordering::Relaxed));
        self.shared.outstanding.fetch_add(1, Ordering::Relaxed);
        let queue = &self.lanes[lane as usize];
        let submitted_at = self.shared.clock.now();
        let mut state = lock(&queue.state);
        state.queue.push_back(Queued { id, job, submitted_at });
        let start = !std::mem::replace(&mut state.started, true);
        let is_awaited = state.sleeping > 0;
        drop(state);
        if start {
            self.start(lane);
        }
        if is_awaited {
            queue.changed.notify_one();
        }
        id
    }

    fn poll(&self, out: &mut Vec<Completion>) {
        if !self.has_completions() {
            return;
        }
        self.shared.unwind_after_failure();
        let mut finished = lock(&self.shared.finished);
        self.shared.outstanding.fetch_sub(finished.len(), Ordering::Relaxed);
        out.append(&mut finished);
        self.shared.ready.store(0, Ordering::Release);
    }

    fn wait(&self, timeout: Duration) -> bool {
        let Shared { finished, finished_changed, waiting, failure, .. } = &*self.shared;
        let is_pending = |finished: &mut Vec<Completion>| {
            finished.is_empty() && self.outstanding() > 0 && failure.get().is_none()
        };
        let finished = lock(finished);
        waiting.fetch_add(1, Ordering::Relaxed);
        let waited = finished_changed.wait_timeout_while(finished, timeout, is_pending);
        let (finished, _) = waited.unwrap_or_else(PoisonError::into_inner);
        waiting.fetch_sub(1, Ordering::Relaxed);
        self.shared.unwind_after_failure();
        !finished.is_empty()
    }

    fn start_timer(&self, pause: Duration, work: TimerWork) -> Option<Timer> {
        match OsTimer::start(pause, work) {
            Ok(timer) => Some(Box::new(timer)),
            Err(e) => {
                log::error!("jobs: cannot start a timer thread error={:?}", e.to_string());
                None
            }
        }
    }

    fn has_completions(&self) -> bool {
        self.shared.ready.load(Ordering::Acquire) > 0 || self.shared.failure.get().is_some()
    }

    fn outstanding(&self) -> usize {
        self.shared.outstanding.load(Ordering::Relaxed)
    }
}

impl Drop for OsJobs {
    /// Runs all queued jobs and joins the threads; completions that were not polled are dropped.
    fn drop(&mut self) {
        self.close();
    }
}

impl std::fmt::Debug for OsJobs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OsJobs").field("outstanding", &self.outstanding()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::OsClock;
    use std::sync::mpsc;

    #[test]
    fn panic_of_a_job_unwinds_the_owner_and_ends_the_lanes() {
        let jobs = OsJobs::unwinding(Arc::new(OsClock::new()), Arc::new(|| {}));
        let (ran, has_run) = mpsc::channel();
        jobs.submit(Lane::Log, Box::new(|| panic!("on purpose")));
        let why = catch_unwind(AssertUnwindSafe(|| jobs.wait(Duration::MAX))).unwrap_err();
        assert_eq!(why.downcast_ref::<String>().unwrap(), "a job of lane log panicked");
        assert!(jobs.has_completions());
        assert!(catch_unwind(AssertUnwindSafe(|| jobs.poll(&mut Vec::new()))).is_err());

        jobs.submit(Lane::Compact, Box::new(move || Box::new(ran.send(()))));
        jobs.close();
        assert!(has_run.try_recv().is_err());
    }

    fn jobs(wake: Arc<dyn Fn() + Send + Sync>) -> OsJobs {
        OsJobs::new(Arc::new(OsClock::new()), wake)
    }

    const LONG: Duration = Duration::from_secs(20);

    #[test]
    fn jobs_of_a_lane_run_in_order_and_each_completion_wakes() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&wakes);
        let jobs = jobs(Arc::new(move || {
            counter.fetch_add(1, Ordering::SeqCst);
        }));
        let ids: Vec<JobId> =
            (0..100_u64).map(|n| jobs.submit(Lane::Log, Box::new(move || Box::new(n)))).collect();
        let mut done = Vec::new();
        while done.len() < 100 {
            assert!(jobs.wait(LONG));
            jobs.poll(&mut done);
        }
        for (n, completion) in done.into_iter().enumerate() {
            assert_eq!(completion.id, ids[n]);
            assert_eq!(completion.lane, Lane::Log);
            assert!(completion.submitted_at <= completion.started_at);
            assert!(completion.started_at <= completion.finished_at);
            assert_eq!(completion.output.downcast::<u64>().ok().map(|v| *v), Some(n as u64));
        }
        assert_eq!(jobs.outstanding(), 0);
        assert!(!jobs.wait(LONG), "nothing is outstanding: returns at once");
        drop(jobs);
        assert_eq!(wakes.load(Ordering::SeqCst), 100);
    }

    #[test]
    fn a_blocked_lane_delays_no_other_lane() {
        let jobs = jobs(Arc::new(|| {}));
        let (release, blocked) = mpsc::channel::<()>();
        jobs.submit(Lane::Compact, Box::new(move || Box::new(blocked.recv())));
        for lane in Lane::ALL {
            if lane == Lane::Compact {
                continue;
            }
            let id = jobs.submit(lane, Box::new(|| Box::new(())));
            assert!(jobs.wait(LONG));
            let mut done = Vec::new();
            jobs.poll(&mut done);
            assert_eq!(done.iter().map(|c| c.id).collect::<Vec<_>>(), [id]);
        }
        assert_eq!(jobs.outstanding(), 1);
        assert!(!jobs.wait(Duration::from_millis(5)), "the blocked one is not done");
        release.send(()).expect("the job waits");
        assert!(jobs.wait(LONG));
    }

    #[test]
    fn hash_passes_two_hung_lookups() {
        let jobs = jobs(Arc::new(|| {}));
        let _releases = [(); 2].map(|()| {
            let (release, blocked) = mpsc::channel::<()>();
            jobs.submit(Lane::Names, Box::new(move || Box::new(blocked.recv())));
            release
        });
        jobs.submit(Lane::Names, Box::new(|| Box::new(())));
        assert!(jobs.wait(LONG));
    }

    #[test]
    fn dropping_runs_out_the_queues() {
        let ran = Arc::new(AtomicUsize::new(0));
        let jobs = jobs(Arc::new(|| {}));
        for lane in Lane::ALL {
            for _ in 0..50 {
                let ran = Arc::clone(&ran);
                jobs.submit(lane, Box::new(move || Box::new(ran.fetch_add(1, Ordering::SeqCst))));
            }
        }
        drop(jobs);
        assert_eq!(ran.load(Ordering::SeqCst), 50 * Lane::ALL.len());
    }

    /// Not a test of its own: the process that `a_panicking_job_stops_the_process` watches.
    #[test]
    #[ignore = "started by a_panicking_job_stops_the_process"]
    fn panic_in_a_job() {
        let jobs = jobs(Arc::new(|| {}));
        jobs.submit(Lane::Log, Box::new(|| panic!("the job's own message")));
        jobs.wait(LONG);
    }

    #[test]
    fn a_panicking_job_stops_the_process() {
        let output = std::process::Command::new(std::env::current_exe().expect("this test binary"))
            .args(["--exact", "os::jobs::tests::panic_in_a_job", "--ignored", "--nocapture"])
            .output()
            .expect("start this binary");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success());
        assert_eq!(output.status.code(), None, "ended by SIGABRT: {text}");
        assert!(text.contains("the job's own message"), "{text}");
        assert!(text.contains("a job of lane log panicked; the process stops"), "{text}");
    }

    /// A job that panics ends the process, even if stderr is closed.
    #[test]
    fn a_panicking_job_stops_the_process_also_when_nobody_reads_why() {
        let mut child = std::process::Command::new(std::env::current_exe().expect("this binary"))
            .args(["--exact", "os::jobs::tests::panic_in_a_job", "--ignored", "--nocapture"])
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .expect("start this binary");
        drop(child.stderr.take());
        assert_eq!(child.wait().expect("it ends").code(), None, "ended by SIGABRT");
    }
}
