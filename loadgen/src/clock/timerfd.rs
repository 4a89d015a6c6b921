//! The timer for epoll.

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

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

    /// Makes the timer end a poll, with an event for `token`.
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut SourceFd(&self.fd.as_raw_fd()), token, Interest::READABLE)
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

    /// The timeout of the next poll. It stays `wait_ns`, because the timer has its own event.
    pub const fn limit_wait(&mut self, _now: u64, wait_ns: u64) -> u64 {
        wait_ns
    }
}
