//! [`OsTimer`]: a thread that repeats some work until its owner drops it.

use crate::TimerWork;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// A running timer. The drop waits for the present call of its work.
pub(super) struct OsTimer(Option<(Sender<()>, JoinHandle<()>)>);

impl OsTimer {
    pub fn start(mut pause: Duration, mut work: TimerWork) -> std::io::Result<Self> {
        let (alive, dropped) = channel();
        let thread = std::thread::Builder::new().name("timer".into()).spawn(move || {
            while dropped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = work();
            }
        })?;
        Ok(Self(Some((alive, thread))))
    }
}

impl Drop for OsTimer {
    fn drop(&mut self) {
        let Some((alive, thread)) = self.0.take() else { return };
        drop(alive);
        // The panic hook has already reported a panic of the work.
        drop(thread.join());
    }
}
