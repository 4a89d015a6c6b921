//! Time for measuring, and timers finer than epoll's millisecond.
//!
//! The load generator is outside the deterministic library, so it reads the machine's clock
//! directly. Only this file of the package does so.
#![expect(clippy::disallowed_methods, reason = "a load generator measures real time")]

#[cfg(any(test, not(target_os = "linux")))]
mod timeout;
#[cfg(target_os = "linux")]
mod timerfd;

#[cfg(not(target_os = "linux"))]
pub use timeout::Timer;
#[cfg(target_os = "linux")]
pub use timerfd::Timer;

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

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
    let used = nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    Duration::from(used.expect("Linux and macOS have this clock")).as_nanos() as u64
}
