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

use super::family::{self, Family};
use super::guard::{Guard, kill_family};
use super::{handlers, system};
use crate::text::output::Failure;
use nix::sys::signal::{SigHandler, Signal, kill, killpg};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;
use std::time::{Duration, Instant};

/// How often [`Job::stop`] checks whether the group has ended.
const STOP_TICK: Duration = Duration::from_millis(10);

/// A running command. Dropping it kills all processes that remain in the group.
pub(crate) struct Job {
    /// Of the command, and of its group.
    pid: Pid,
    /// `Some` after the command was waited for.
    code: Option<u8>,
    /// The terminal, while the group has it.
    terminal: Option<File>,
    family: Family,
    guard: Guard,
}

/// The exit code that shells report for a process that this signal has ended.
pub(crate) const fn code_of_signal(signal: i32) -> u8 {
    128 + signal as u8
}

impl Job {
    /// Starts `words`, which may run for the time that `left` returns. Call it on the main thread:
    /// the command is killed when its thread ends.
    #[expect(unsafe_code, reason = "pre_exec has no safe form")]
    pub fn start(
        words: &[OsString],
        variables: &[(&str, String)],
        left: impl Fn() -> Duration,
    ) -> Result<Self, Failure> {
        let family = Family::new();
        let guard =
            Guard::start(family, left).map_err(|e| not_started("cannot start a process", &e))?;
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .envs(variables.iter().cloned())
            .envs([family.variable()])
            .process_group(0);

        let enroll = guard.enrollment();
        let prepare = move || {
            // The command ends with this program, even if the guard is killed, too.
            #[cfg(target_os = "linux")]
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            enroll()
        };
        // SAFETY: the function makes only system calls.
        unsafe { command.pre_exec(prepare) };

        match command.spawn() {
            Ok(child) => Ok(Self {
                pid: Pid::from_raw(child.id() as i32),
                code: None,
                terminal: None,
                family,
                guard,
            }),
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
        if self.code.is_some() {
            return self.code;
        }

        let status = system::wait(self.pid, WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED)?;
        if let Some(signal) = status.stopped_signal() {
            self.stopped_by(Signal::try_from(signal).ok()?);
        } else if let Some(signal) = status.signal() {
            self.code = Some(code_of_signal(signal));
        } else {
            self.code = status.code().map(|code| code as u8);
        }
        self.code
    }

    fn stopped_by(&mut self, signal: Signal) {
        // The group gets the terminal only if this program has it.
        if matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU)
            && self.terminal.is_none()
            && let Ok(terminal) = File::open("/dev/tty")
            && tcgetpgrp(&terminal) == Ok(getpgrp())
            && tcsetpgrp(&terminal, self.pid).is_ok()
        {
            self.terminal = Some(terminal);
        }

        // Ctrl-Z would leave the terminal to a stopped group, and the shell would not notice.
        if self.terminal.is_some() && signal != Signal::SIGSTOP {
            self.send(Signal::SIGCONT);
        }
    }

    /// Sends a signal to the group, and lets it run, so that a stopped process acts on the signal.
    pub fn signal(&self, signal: Signal) {
        self.send(signal);
        self.send(Signal::SIGCONT);
    }

    /// Whether a process of the group still runs. In a container, no process may collect zombies.
    pub fn has_group(&self) -> bool {
        let is_member = |process: &family::Process| process.group == self.pid;
        self.send(None) && family::processes().is_none_or(|all| all.iter().any(is_member))
    }

    /// Returns whether the group has a process.
    fn send(&self, signal: impl Into<Option<Signal>>) -> bool {
        killpg(self.pid, signal).is_ok()
    }

    /// Sends SIGTERM to the group and to its descendants. SIGKILL follows after `grace` or at the
    /// deadline, whichever is first.
    pub fn stop(mut self, grace: Duration) {
        let begun = Instant::now();
        let mut others = self.family.outside(self.pid);
        self.signal(Signal::SIGTERM);
        others.retain(|pid| kill(*pid, Signal::SIGTERM).is_ok());

        let grace = grace.min(self.guard.left());
        while begun.elapsed() + STOP_TICK < grace
            && (self.exit_code().is_none() || self.has_group() || !others.is_empty())
        {
            std::thread::sleep(STOP_TICK);
            if let Some(all) = family::processes() {
                others.retain(|pid| all.iter().any(|process| process.pid == *pid));
            }
        }

        // Their parents may have ended, so a search would no longer find all of them.
        others.retain(|pid| kill(*pid, Signal::SIGKILL).is_ok());
        kill_family(self.family, self.pid);
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.send(Signal::SIGKILL);
        if self.code.is_none() {
            // The command may have left its group.
            kill(self.pid, Signal::SIGKILL).ok();
            system::wait(self.pid, WaitPidFlag::empty());
        }

        if let Some(terminal) = &self.terminal {
            // SIGTTOU would stop this program, which is in the background.
            let before = handlers::set(Signal::SIGTTOU, SigHandler::SigIgn);
            tcsetpgrp(terminal, getpgrp()).ok();
            handlers::set(Signal::SIGTTOU, before);
        }
    }
}

/// A failure on this machine that prevents the start of the command.
pub(crate) fn not_started(what: &str, error: &io::Error) -> Failure {
    Failure::Failed(format!("{what}: {error}; the command was not started"))
}
