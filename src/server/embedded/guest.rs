//! [`Guest`]: the state that the threads of an embedded node share.
//!
//! It tracks every thread and lane, so that it can join them. [`Guest::stop`] replaces SIGTERM,
//! and [`Guest::fail`] replaces an abort of the process.

use super::Addresses;
use crate::ServerError;
use beachdb_env::net::Waker;
use beachdb_env::os::{KeptLocks, OsClock, OsDisk, OsJobs, Thread};
use beachdb_env::{Clock, Env};
use std::io::{self, PipeReader, PipeWriter, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Guest {
    pub disk: Arc<OsDisk>,
    locks: KeptLocks,
    /// The flag of [`Process`](crate::daemon::regions::Process).
    pub is_stopping: Arc<AtomicBool>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    progress: Progress,
    /// One pipe for each loop, which owns the reader. A byte in the pipe stops that loop.
    stop_pipes: Vec<(Weak<PipeReader>, PipeWriter)>,
    threads: Vec<Thread>,
    lanes: Vec<Weak<OsJobs>>,
}

/// How far the node has come.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// `None` until the data directory is open.
    pub addresses: Option<Addresses>,
    pub was_ready: bool,
    pub is_asked_to_stop: bool,
    /// Nothing of the node remains, except for the thread that reports this.
    pub has_ended: bool,
    pub failure: Option<Arc<ServerError>>,
}

impl Progress {
    /// Whether the node will never serve again.
    pub const fn is_over(&self) -> bool {
        self.has_ended || self.failure.is_some()
    }
}

impl Guest {
    /// Its new files are private, as those of `beachd` are.
    pub fn new(data_dir: &std::path::Path) -> Self {
        let locks = KeptLocks::default();
        let disk = OsDisk::private_like(&data_dir.join("IDENTITY")).keeping_locks(&locks);
        Self { disk: Arc::new(disk), locks, ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn report(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.state().progress);
        self.changed.notify_all();
    }

    /// Waits until `is_enough` returns true or `timeout` passes, and returns the progress.
    pub fn wait(&self, timeout: Duration, is_enough: impl Fn(&Progress) -> bool) -> Progress {
        let waited =
            self.changed.wait_timeout_while(self.state(), timeout, |it| !is_enough(&it.progress));
        waited.unwrap_or_else(PoisonError::into_inner).0.progress.clone()
    }

    /// Drains all loops.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.report(|progress| progress.is_asked_to_stop = true);
        for (reader, mut writer) in self.state().stop_pipes.drain(..) {
            // A write without a reader would raise SIGPIPE.
            if let Some(_open) = reader.upgrade() {
                // If this fails, the drop of the writer wakes the loop.
                drop(writer.write_all(&[0]));
            }
        }
    }

    /// Keeps the first error, and drains the other loops.
    pub fn fail(&self, error: ServerError) {
        log::error!("server: the node ends error={:?}", error.to_string());
        self.report(|progress| _ = progress.failure.get_or_insert(error.into()));
        self.stop();
    }

    /// Registers a loop's stop pipe. If a stop was already requested, it signals the pipe at once.
    pub fn add_stop_pipe(&self, reader: &Arc<PipeReader>, writer: PipeWriter) {
        let mut state = self.state();
        state.stop_pipes.retain(|(reader, _)| reader.strong_count() > 0);
        state.stop_pipes.push((Arc::downgrade(reader), writer));
        if state.progress.is_asked_to_stop {
            drop(state);
            self.stop();
        }
    }

    /// A clock and new lanes.
    pub fn env(&self, wake: Waker) -> Env {
        let clock: Arc<dyn Clock> = Arc::new(OsClock::new());
        let jobs = Arc::new(OsJobs::unwinding(Arc::clone(&clock), wake));
        let mut state = self.state();
        state.lanes.retain(|lanes| lanes.strong_count() > 0);
        state.lanes.push(Arc::downgrade(&jobs));
        Env { clock, disk: self.disk.clone(), jobs }
    }

    /// Runs `work` in this thread. Its error or panic ends the node.
    pub fn run(&self, work: impl FnOnce() -> Result<(), ServerError>) {
        let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let owned = panic.downcast_ref::<String>().map(String::as_str);
            let why = owned.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            Err(ServerError::Ended {
                error: Box::new(io::Error::other(format!("panic: {why}")).into()),
                advice: "this is like a crash; start the node again to recover".to_owned(),
            })
        });
        result.unwrap_or_else(|error| self.fail(error));
    }

    /// Runs `work` in a new thread, which [`Guest::finish`] awaits.
    pub fn spawn(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let guest = Arc::clone(self);
        let thread = Thread::start(name, move || {
            guest.run(|| {
                work();
                Ok(())
            });
        })?;
        self.state().threads.push(thread);
        Ok(())
    }

    /// Waits for all other threads, and only then unlocks the directories.
    pub fn finish(&self) {
        // A thread may start further ones, so the state is unlocked during each wait.
        let next_thread = || self.state().threads.pop();
        while let Some(thread) = next_thread() {
            thread.join();
        }
        let lanes = std::mem::take(&mut self.state().lanes);
        lanes.iter().filter_map(Weak::upgrade).for_each(|lanes| lanes.close());
        self.locks.release();
    }
}
