//! [`Signals`]: the signals that would end this program, as events that its main thread waits for.

use super::handlers::Handlers;
use super::system;
use nix::poll::PollFlags;
use nix::sys::signal::{
    SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SigHandler, Signal,
};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::time::Duration;

const CAUGHT: [Signal; 7] = [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGCHLD];

/// The end that is read, and the end that handlers write the number of their signal to. They stay
/// open, because a handler may be running.
static EVENTS: OnceLock<(UnixStream, UnixStream)> = OnceLock::new();

/// The installed signal handlers. Only one value exists at a time. Dropping it restores the former
/// actions.
pub(crate) struct Signals {
    events: &'static UnixStream,
    _handlers: Handlers,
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

        let keeps = |signal, before| matches!(before, SigHandler::SigIgn) && signal != SIGCHLD;
        Ok(Self { events, _handlers: Handlers::install(&CAUGHT, on_signal, keeps) })
    }

    /// Waits at most `time` for a signal. It returns `None` earlier after [`wake`], or when a child
    /// has changed its state.
    pub fn wait(&self, time: Duration) -> Option<Signal> {
        system::poll(self.events, PollFlags::POLLIN, time);
        let mut signal = [0];
        (&*self.events).read_exact(&mut signal).ok()?;
        Signal::try_from(i32::from(signal[0])).ok().filter(|signal| *signal != SIGCHLD)
    }
}

/// Ends the present or the next [`Signals::wait`].
pub(crate) fn wake() {
    on_signal(SIGCHLD as i32);
}

extern "C" fn on_signal(signal: i32) {
    if let Some((_, writer)) = EVENTS.get() {
        // It fails only if thousands of events wait already.
        drop((&*writer).write(&[signal as u8]));
    }
}
