//! Time for measuring, and timers finer than epoll's millisecond.
//!
//! The load generator is outside the deterministic library, so it reads the machine's clock
//! directly. Only this file of the package does so.
#![expect(clippy::disallowed_methods, reason = "a load generator measures real time")]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Nanoseconds since the first call in this process. Monotonic; costs about 25 ns.
#[must_use]
pub fn now() -> u64 {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    ORIGIN.get_or_init(Instant::now).elapsed().as_nanos() as u64
}

/// Seconds since 1970, for reports.
#[must_use]
pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

/// Nanoseconds since 1970, a different number for each run.
#[must_use]
pub fn unix_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as u64)
}

/// Seconds since 1970 at the moment `at` of [`now`].
#[must_use]
pub fn unix_seconds_at(at: u64) -> f64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |d| d.as_secs_f64());
    since_1970 - now().saturating_sub(at) as f64 / 1e9
}

/// Nanoseconds of CPU that the calling thread has used.
#[must_use]
pub fn thread_cpu() -> u64 {
    let mut used = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `used` is a valid timespec for the call to fill in. Every Linux has this clock, so
    // the call does not fail.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut used) };
    used.tv_sec as u64 * 1_000_000_000 + used.tv_nsec as u64
}

/// A one-shot timer as a file descriptor (`timerfd`). epoll's own timeout counts whole
/// milliseconds, which an open loop at 10,000 requests/s would report as the server's latency.
#[derive(Debug)]
pub struct Timer {
    fd: OwnedFd,
}

impl Timer {
    /// A timer that is not armed. Also sets the thread's timer slack to 1 ns (the default is 50
    /// µs).
    pub fn new() -> io::Result<Self> {
        // SAFETY: timerfd_create takes two integers and returns a new descriptor or -1; no memory
        // is shared.
        let fd = unsafe {
            libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC)
        };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: PR_SET_TIMERSLACK takes one integer and touches only the calling thread's slack.
        // Its failure only makes the timer less exact, so the result does not matter.
        unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1_u64) };
        // SAFETY: `fd` was just created, is valid, and has no other owner.
        Ok(Self { fd: unsafe { OwnedFd::from_raw_fd(fd) } })
    }

    /// Fires once, `ns` nanoseconds from now (at least 1).
    pub fn arm(&self, ns: u64) -> io::Result<()> {
        let ns = ns.max(1);
        let spec = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec {
                tv_sec: (ns / 1_000_000_000) as libc::time_t,
                tv_nsec: (ns % 1_000_000_000) as libc::c_long,
            },
        };
        // SAFETY: the descriptor is ours and open; `spec` is a valid itimerspec that outlives the
        // call, and a null old value is allowed.
        let result = unsafe {
            libc::timerfd_settime(self.fd.as_raw_fd(), 0, &raw const spec, std::ptr::null_mut())
        };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}
