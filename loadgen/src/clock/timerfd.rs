//! The timer for epoll.

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// A one-shot timer as a file descriptor (`timerfd`). epoll's own timeout counts whole
/// milliseconds, which an open loop at 10,000 requests/s would report as the server's latency.
#[derive(Debug)]
pub struct Timer {
    fd: TimerFd,
}

impl Timer {
    /// A timer that is not armed. Also sets the thread's timer slack to 1 ns (the default is 50
    /// µs).
    pub fn new() -> io::Result<Self> {
        // A failure only makes the timer less exact.
        nix::sys::prctl::set_timerslack(1).ok();
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        Ok(Self { fd: TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)? })
    }

    /// Makes the timer end a poll, with an event for `token`.
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut SourceFd(&self.fd.as_fd().as_raw_fd()), token, Interest::READABLE)
    }

    /// Fires once, `ns` nanoseconds from now (at least 1).
    pub fn arm(&self, ns: u64) -> io::Result<()> {
        let once = Expiration::OneShot(Duration::from_nanos(ns.max(1)).into());
        Ok(self.fd.set(once, TimerSetTimeFlags::empty())?)
    }

    /// The timeout of the next poll. It stays `wait_ns`, because the timer has its own event.
    pub const fn limit_wait(&mut self, _now: u64, wait_ns: u64) -> u64 {
        wait_ns
    }
}
