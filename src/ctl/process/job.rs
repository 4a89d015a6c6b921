//! [`Job`]: a command in a process group of its own.
//!
//! The group ends by a deadline, even if `beachctl` is killed or stopped.
//!
//! The group gets the terminal when the command first uses it. Until then, other programs of a
//! pipeline keep the terminal.
#![allow(
    clippy::disallowed_methods,
    reason = "a tool opens the terminal, times itself, and sleeps"
)]

use super::guard::Guard;
use crate::text::output::Failure;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

/// How often [`Job::stop`] looks whether the group has ended.
const STOP_TICK: Duration = Duration::from_millis(10);

/// A running command. Dropping it kills all processes that remain in the group.
pub(crate) struct Job {
    /// Of the command, and of its group.
    pid: libc::pid_t,
    /// `Some` after the command was waited for.
    code: Option<u8>,
    /// The terminal, while the group has it.
    terminal: Option<File>,
    guard: Guard,
}

/// The exit code that shells report for a process that this signal has ended.
pub(crate) const fn code_of_signal(signal: i32) -> u8 {
    128 + signal as u8
}

impl Job {
    /// Starts `words`, which may run for the time that `left` returns. Call it on the main thread:
    /// the command is killed when its thread ends.
    pub fn start(
        words: &[OsString],
        variables: &[(&str, String)],
        left: impl Fn() -> Duration,
    ) -> Result<Self, Failure> {
        let guard = Guard::start(left).map_err(|e| not_started("cannot start a process", &e))?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(variables.iter().cloned()).process_group(0);
        let enroll = guard.enrollment();
        // SAFETY: both functions make only system calls.
        unsafe { command.pre_exec(move || end_with_parent().and_then(|()| enroll())) };
        match command.spawn() {
            Ok(child) => {
                Ok(Self { pid: child.id() as libc::pid_t, code: None, terminal: None, guard })
            }
            Err(e) => {
                eprintln!("beachctl: cannot run {}: {e}", words[0].display());
                Err(Failure::Status(if e.kind() == ErrorKind::NotFound { 127 } else { 126 }))
            }
        }
    }

    /// Lets the group run for the time that `left` returns. Returns the time that it has, which is
    /// zero if an earlier deadline has passed.
    pub fn allow(&mut self, left: impl Fn() -> Duration) -> Duration {
        self.guard.extend(left);
        self.guard.left()
    }

    /// The exit code of the command, if it has ended.
    pub fn exit_code(&mut self) -> Option<u8> {
        let mut status = 0;
        let flags = libc::WNOHANG | libc::WUNTRACED;
        // SAFETY: `status` is valid, and the pid is that of a child that was not waited for.
        if self.code.is_none() && unsafe { libc::waitpid(self.pid, &raw mut status, flags) } > 0 {
            if libc::WIFSTOPPED(status) {
                self.stopped_by(libc::WSTOPSIG(status));
            } else if libc::WIFSIGNALED(status) {
                self.code = Some(code_of_signal(libc::WTERMSIG(status)));
            } else {
                self.code = Some(libc::WEXITSTATUS(status) as u8);
            }
        }
        self.code
    }

    fn stopped_by(&mut self, signal: i32) {
        if matches!(signal, libc::SIGTTIN | libc::SIGTTOU) && self.terminal.is_none() {
            // SAFETY: `getpgrp` has no arguments.
            let own = unsafe { libc::getpgrp() };
            self.terminal = File::open("/dev/tty").ok().filter(|tty| pass(tty, own, self.pid));
        }
        // Ctrl-Z would leave the terminal to a stopped group, and the shell would not notice.
        if self.terminal.is_some() && signal != libc::SIGSTOP {
            self.send(libc::SIGCONT);
        }
    }

    /// Sends a signal to the group, and lets it run, so that a stopped process acts on the signal.
    pub fn signal(&self, signal: i32) {
        self.send(signal);
        self.send(libc::SIGCONT);
    }

    /// Returns whether the group has a process.
    fn send(&self, signal: i32) -> bool {
        // SAFETY: the call takes no pointers.
        unsafe { libc::kill(-self.pid, signal) == 0 }
    }

    /// Sends SIGTERM to the group, and SIGKILL after `grace` or at the deadline, whichever is
    /// first.
    pub fn stop(mut self, grace: Duration) {
        self.signal(libc::SIGTERM);
        let begun = Instant::now();
        let grace = grace.min(self.guard.left());
        while begun.elapsed() + STOP_TICK < grace && (self.exit_code().is_none() || self.send(0)) {
            std::thread::sleep(STOP_TICK);
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.send(libc::SIGKILL);
        if self.code.is_none() {
            // SAFETY: the pid is that of a child that was not waited for. It may have left its
            // group.
            unsafe {
                libc::kill(self.pid, libc::SIGKILL);
                libc::waitpid(self.pid, std::ptr::null_mut(), 0);
            }
        }
        if let Some(terminal) = &self.terminal {
            // SAFETY: these calls take no pointers. Without ignoring SIGTTOU, this program would be
            // stopped in the background.
            unsafe {
                let before = libc::signal(libc::SIGTTOU, libc::SIG_IGN);
                libc::tcsetpgrp(terminal.as_raw_fd(), libc::getpgrp());
                libc::signal(libc::SIGTTOU, before);
            }
        }
    }
}

/// Passes the terminal to the group `to`, if the group `from` has it.
fn pass(terminal: &File, from: libc::pid_t, to: libc::pid_t) -> bool {
    let terminal = terminal.as_raw_fd();
    // SAFETY: these calls take no pointers.
    unsafe { libc::tcgetpgrp(terminal) == from && libc::tcsetpgrp(terminal, to) == 0 }
}

/// Makes the system kill this process when its parent ends, in case the guard is killed, too.
fn end_with_parent() -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    #[cfg(target_os = "linux")]
    if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

pub(crate) fn not_started(what: &str, error: &io::Error) -> Failure {
    Failure::Failed(format!("{what}: {error}; the command was not started"))
}
