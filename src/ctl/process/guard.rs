//! [`Guard`]: a process that kills the processes of a command if `beachctl` cannot.
//!
//! This happens if `beachctl` was killed or is stopped.
//!
//! ```text
//!  beachctl ── deadline, deadline, … ──┐
//!  the command, before its exec ── pid ┴─▶ pipe ─▶ guard ─┬─ the pipe is closed ───────┬─▶ SIGKILL
//!                                                         └─ the last deadline passes ─┘
//! ```
//!
//! The guard has a process group of its own and blocks all signals, so a signal to the group of
//! `beachctl` does not end it.

use super::family::Family;
use super::system;
use beachdb_base::Nanos;
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::PollFlags;
use nix::sys::signal::{SIGKILL, SIGSTOP, SigSet, kill, killpg};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, fork, setpgid};
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::sync::Arc;
use std::time::Duration;

/// Set in a message with a process group. Any other message is a deadline.
const GROUP: u64 = 1 << 63;
const MAX_SEARCHES: usize = 10;
/// The longest wait. The clock of a wait stops while the machine is suspended, and that of the
/// deadlines does not.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

/// The guard process and the pipe to it. Dropping it ends the guard, which then kills nothing.
pub(super) struct Guard {
    pid: Pid,
    pipe: Arc<PipeWriter>,
    clock: OsClock,
    deadline: Nanos,
}

impl Guard {
    /// Starts a guard whose deadline is after the time that `left` returns.
    #[expect(unsafe_code, reason = "fork has no safe form")]
    pub fn start(family: Family, left: impl Fn() -> Duration) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let clock = OsClock::new();
        let deadline = deadline(&clock, left);

        // SAFETY: the child never returns. It makes only system calls and allocations, and the C
        // library releases the allocator's locks in a fork.
        let ForkResult::Parent { child: pid } = unsafe { fork() }? else {
            drop(pipe);
            run(reader, family, clock, deadline);
            // SAFETY: the call takes no pointers. Unlike `exit`, it runs no code of the parent.
            unsafe { nix::libc::_exit(0) }
        };

        setpgid(pid, pid).ok();
        // A guard that does not read must not block this program.
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).ok();
        Ok(Self { pid, pipe: Arc::new(pipe), clock, deadline })
    }

    /// A function for a new child that leads a process group. It reports this group to the guard,
    /// and is safe between fork and exec.
    pub fn enrollment(&self) -> impl Fn() -> io::Result<()> + Send + Sync + 'static {
        let pipe = Arc::clone(&self.pipe);
        move || send(&pipe, GROUP | u64::from(std::process::id()))
    }

    /// Moves the deadline to after the time that `left` returns, unless it has passed.
    pub fn extend(&mut self, left: impl Fn() -> Duration) {
        let deadline = deadline(&self.clock, left);
        let is_later = deadline > self.deadline.plus(1_000_000);
        if is_later && !self.left().is_zero() && send(&self.pipe, deadline.0).is_ok() {
            self.deadline = deadline;
        }
    }

    /// The time until the guard kills the group.
    pub fn left(&self) -> Duration {
        Duration::from_nanos(self.deadline.since(self.clock.now()))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        kill(self.pid, SIGKILL).ok();
        system::wait(self.pid, WaitPidFlag::empty());
    }
}

/// A pipe does not split such a short message.
fn send(mut pipe: &PipeWriter, message: u64) -> io::Result<()> {
    pipe.write_all(&message.to_ne_bytes())
}

/// Reads the clock before it calls `left`, so that a pause in between makes the deadline earlier.
fn deadline(clock: &OsClock, left: impl Fn() -> Duration) -> Nanos {
    let now = clock.now();
    now.plus(left().as_nanos() as u64).min(Nanos(GROUP - 1))
}

/// The guard process.
fn run(mut pipe: PipeReader, family: Family, clock: OsClock, mut deadline: Nanos) {
    SigSet::all().thread_set_mask().ok();
    // Another name, so that it survives the end of all processes that are named beachctl.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_name(c"beach-guard").ok();

    let mut group = None;
    loop {
        let left = Duration::from_nanos(deadline.since(clock.now()));
        if left.is_zero() && group.is_some() {
            break;
        }
        let time = if group.is_some() { left.min(LONGEST_WAIT) } else { LONGEST_WAIT };
        if system::poll(&pipe, PollFlags::POLLIN, time).is_empty() {
            continue;
        }

        let mut message = [0; 8];
        if pipe.read_exact(&mut message).is_err() {
            break;
        }
        match u64::from_ne_bytes(message) {
            message if message & GROUP != 0 => group = Some((message & !GROUP) as i32),
            time => deadline = Nanos(time),
        }
    }

    if let Some(group) = group {
        kill_family(family, Pid::from_raw(group));
    }
}

/// Kills the process group of a command, and its descendants in other groups.
pub(super) fn kill_family(family: Family, group: Pid) {
    // Stop the group first. It then no longer runs, but its children keep their parent ids.
    killpg(group, SIGSTOP).ok();
    // A member may start a process before it is killed.
    for _ in 0..MAX_SEARCHES {
        let members = family.outside(group);
        if members.iter().filter(|pid| kill(**pid, SIGKILL).is_ok()).count() == 0 {
            break;
        }
    }
    killpg(group, SIGKILL).ok();
}
