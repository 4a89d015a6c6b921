//! [`Signals`]: the signals that would end this program, as events that its main thread waits for.

use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::time::Duration;

const CAUGHT: [i32; 7] = [
    libc::SIGINT,
    libc::SIGTERM,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGCHLD,
];

/// The end that is read, and the end that handlers write the number of their signal to. They stay
/// open, because a handler may be running.
static EVENTS: OnceLock<(UnixStream, UnixStream)> = OnceLock::new();

/// The installed signal handlers. Only one value exists at a time. Dropping it restores the former
/// actions.
pub(crate) struct Signals {
    events: &'static UnixStream,
    before: Vec<(i32, libc::sighandler_t)>,
}

impl Signals {
    /// A signal that is ignored, as under `nohup`, remains ignored.
    pub fn catch() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let events = &EVENTS.get_or_init(|| (reader, writer)).0;
        // An earlier command of the prompt may have left events.
        while (&*events).read(&mut [0; 64]).is_ok_and(|read| read > 0) {}
        let catch = |signal| {
            let handler: extern "C" fn(i32) = on_signal;
            // SAFETY: the handler makes one system call, and reads what no longer changes.
            unsafe {
                let before = libc::signal(signal, handler as libc::sighandler_t);
                if before == libc::SIG_IGN && signal != libc::SIGCHLD {
                    libc::signal(signal, before);
                }
                (signal, before)
            }
        };
        Ok(Self { events, before: CAUGHT.into_iter().map(catch).collect() })
    }

    /// Waits at most `time` for a signal. It returns `None` earlier after [`wake`], or when a child
    /// has changed its state.
    pub fn wait(&self, time: Duration) -> Option<i32> {
        let mut ready =
            libc::pollfd { fd: self.events.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: it is given one valid pollfd.
        unsafe { libc::poll(&raw mut ready, 1, poll_timeout(time)) };
        let mut signal = [0];
        (&*self.events).read_exact(&mut signal).ok()?;
        Some(signal[0].into()).filter(|signal| *signal != libc::SIGCHLD)
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        for (signal, before) in &self.before {
            // SAFETY: the system has returned this action for this signal.
            unsafe { libc::signal(*signal, *before) };
        }
    }
}

/// Ends the present or the next [`Signals::wait`].
pub(crate) fn wake() {
    on_signal(libc::SIGCHLD);
}

/// `time` in the milliseconds of `poll`, rounded up.
pub(super) fn poll_timeout(time: Duration) -> i32 {
    i32::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX)
}

extern "C" fn on_signal(signal: i32) {
    if let Some((_, writer)) = EVENTS.get() {
        // It fails only if thousands of events wait already.
        drop((&*writer).write(&[signal as u8]));
    }
}
