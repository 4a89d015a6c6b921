//! The real environment: the file system, the clock, the operating system's random numbers, and
//! background threads.
//!
//! - [`OsDisk`]: `open`, `pread`, `pwrite`, `fdatasync`, `fsync` of directories, `flock`.
//! - [`OsJobs`]: one thread per [`Lane`](super::Lane), started with its first job.
//! - [`OsClock`]: `CLOCK_BOOTTIME`, relative to the creation of the value. [`OsRandom`]: seeded by
//!   the kernel.
//!
//! Architecture invariant: this module is the only place in the library with `std::fs`,
//! `Instant::now`, threads, and random devices. `tests/layering.rs` and `clippy.toml` enforce it.

#![expect(clippy::disallowed_methods, reason = "this is the module that touches the real world")]

mod allocator;
mod backlog;
mod disk;
mod held_dir;
#[cfg(feature = "full")]
mod home;
#[cfg(target_os = "linux")]
mod in_place;
mod jobs;
mod kept_locks;
mod lane_limit;
mod name_lookup;
mod owner;
pub mod platform;
mod private_log;
#[cfg(feature = "full")]
mod random;
pub mod special_files;
mod timer;
#[cfg(target_os = "linux")]
mod turns;
mod usage;

pub use allocator::{CachingAllocator, keep_heap_small, release_large_blocks, trim_heap};
pub use backlog::deepen_backlog;
pub use disk::OsDisk;
#[cfg(feature = "full")]
pub use home::{expand_home, path_parser};
pub use jobs::OsJobs;
pub use kept_locks::KeptLocks;
pub use lane_limit::LaneLimit;
pub use name_lookup::use_builtin_name_lookup;
pub use owner::keep_owner_of;
pub use private_log::PrivateLog;
#[cfg(feature = "full")]
pub use random::OsRandom;
#[cfg(target_os = "linux")]
pub use turns::take_turns;
pub use usage::{Usage, UsedMemory, boot_id, usage, used_memory, virtual_bytes, wall_clock};

use super::{Clock, Env};
use beachdb_base::Nanos;
use nix::sys::signal::{SIGXFSZ, SigHandler, signal};
use nix::time::ClockId;
use std::sync::Arc;

/// A clock that never decreases and also counts while the machine is suspended. Linux's
/// `CLOCK_MONOTONIC`, and with it `Instant`, stops during a suspension. A node would then treat an
/// old message as recent. On macOS, `CLOCK_MONOTONIC` continues.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// Nanoseconds since this value was created, which keeps numbers in traces small. The time in which
/// the machine was suspended counts.
#[derive(Clone, Copy, Debug)]
pub struct OsClock {
    origin: Nanos,
}

impl OsClock {
    /// A clock that starts at zero. Times of different clocks must not be compared.
    #[must_use]
    pub fn new() -> Self {
        Self { origin: read_clock() }
    }
}

impl Default for OsClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for OsClock {
    fn now(&self) -> Nanos {
        Nanos(read_clock().since(self.origin))
    }

    fn wall_ms(&self) -> Option<u64> {
        u64::try_from(wall_clock().as_millis()).ok()
    }

    fn pause(&self, ns: u64) {
        // The job of another region may need this job's turn urgently.
        if !lane_limit::has_waiting_jobs() {
            std::thread::sleep(std::time::Duration::from_nanos(ns));
        }
    }
}

fn read_clock() -> Nanos {
    let time = CLOCK.now().expect("the system has a monotonic clock");
    // 2^64 ns are 584 years.
    Nanos(time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64)
}

/// Blocks the calling thread. Used by the blocking client's back-off and by tools; the event loop
/// never sleeps.
pub fn pause(duration: std::time::Duration) {
    std::thread::sleep(duration);
}

/// Makes a write beyond the largest file size of this process (`ulimit -f`) return an error.
/// Without this the signal ends the process without a message.
pub fn ignore_file_size_signal() {
    // SAFETY: no handler of ours runs.
    unsafe { signal(SIGXFSZ, SigHandler::SigIgn) }.ok();
}

/// Runs `work` in its own thread and waits at most `time` for the result, because `work` may block
/// permanently. Returns `None` if it took longer or panicked. If no thread can be created, it runs
/// in the calling thread without a time limit.
pub fn within<T: Send + 'static>(
    time: std::time::Duration,
    work: impl FnOnce() -> T + Clone + Send + 'static,
) -> Option<T> {
    let (send, receive) = std::sync::mpsc::channel();
    let there = work.clone();
    // An error means that the caller has stopped waiting.
    let there = move || drop(send.send(there()));
    if std::thread::Builder::new().name("may-block".into()).spawn(there).is_err() {
        return Some(work());
    }
    receive.recv_timeout(time).ok()
}

/// Calls `last` and aborts the process after `time`, unless the returned value is dropped earlier.
/// For work that may block permanently and cannot run in another thread.
#[must_use]
pub fn abort_after(
    time: std::time::Duration,
    last: impl FnOnce() + Send + 'static,
) -> std::sync::mpsc::Sender<()> {
    use std::sync::mpsc::{RecvTimeoutError, channel};
    let (done, is_done) = channel::<()>();
    let watch = move || {
        if is_done.recv_timeout(time) == Err(RecvTimeoutError::Timeout) {
            last();
            std::process::abort();
        }
    };
    // If no thread can be created, there is no time limit.
    drop(std::thread::Builder::new().name("abort-after".into()).spawn(watch));
    done
}

/// Runs `work` in a new thread with this name. Nothing waits for the thread.
pub fn spawn(name: String, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    Thread::start(name, work).map(drop)
}

/// A thread whose end can be awaited.
#[derive(Debug)]
pub struct Thread(std::thread::JoinHandle<()>);

impl Thread {
    /// Runs `work` in a new thread with this name.
    pub fn start(name: String, work: impl FnOnce() + Send + 'static) -> std::io::Result<Self> {
        std::thread::Builder::new().name(name).spawn(work).map(Self)
    }

    /// Waits for its end. The panic hook has reported any panic.
    pub fn join(self) {
        drop(self.0.join());
    }
}

/// The cores that this process may use.
#[must_use]
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The real environment without a wake-up callback, for the embedded `Db`, tools, and tests.
#[must_use]
pub fn env() -> Env {
    env_with_wake(Arc::new(|| {}))
}

/// The real environment. A background thread calls `wake` after each completion.
#[must_use]
pub fn env_with_wake(wake: Arc<dyn Fn() + Send + Sync>) -> Env {
    let clock: Arc<dyn Clock> = Arc::new(OsClock::new());
    Env {
        clock: Arc::clone(&clock),
        disk: Arc::new(OsDisk::new()),
        jobs: Arc::new(OsJobs::new(clock, wake)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_never_goes_back() {
        let clock = OsClock::new();
        let mut last = clock.now();
        for _ in 0..1000 {
            let now = clock.now();
            assert!(now >= last);
            last = now;
        }
    }

    #[test]
    fn nobody_waits_longer_than_he_wants_to() {
        use std::time::Duration;
        assert_eq!(within(Duration::from_secs(30), || 7), Some(7));
        assert_eq!(within(Duration::from_millis(5), || pause(Duration::from_secs(5))), None);
    }
}
