//! [`Guard`]: a process that kills the process group of a command if `beachctl` cannot.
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

use super::signals::poll_timeout;
use beachdb_base::Nanos;
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use std::io::{self, PipeWriter, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

/// Set in a message with a process group. Any other message is a deadline.
const GROUP: u64 = 1 << 63;
/// The longest wait. The clock of a wait stops while the machine is suspended, and that of the
/// deadlines does not.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

/// The guard process and the pipe to it. Dropping it ends the guard, which then kills nothing.
pub(super) struct Guard {
    pid: libc::pid_t,
    pipe: PipeWriter,
    clock: OsClock,
    deadline: Nanos,
}

impl Guard {
    /// Starts a guard whose deadline is after the time that `left` returns.
    pub fn start(left: impl Fn() -> Duration) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let clock = OsClock::new();
        let deadline = deadline(&clock, left);
        // SAFETY: the child makes only system calls, which need no lock that another thread could
        // hold, and it never returns.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                drop(pipe);
                run(reader.as_raw_fd(), clock, deadline)
            }
            pid => {
                // SAFETY: these calls take no pointers. A guard that does not read must not block
                // this program.
                unsafe {
                    libc::setpgid(pid, pid);
                    libc::fcntl(pipe.as_raw_fd(), libc::F_SETFL, libc::O_NONBLOCK);
                }
                Ok(Self { pid, pipe, clock, deadline })
            }
        }
    }

    /// A function for a new child that leads a process group. It reports this group to the guard,
    /// and is safe between fork and exec.
    pub fn enrollment(&self) -> impl Fn() -> io::Result<()> + Send + Sync + 'static {
        let pipe = self.pipe.as_raw_fd();
        move || {
            let message = (GROUP | u64::from(std::process::id())).to_ne_bytes();
            // SAFETY: it reads the bytes of `message`.
            match unsafe { libc::write(pipe, message.as_ptr().cast(), message.len()) } {
                -1 => Err(io::Error::last_os_error()),
                _ => Ok(()),
            }
        }
    }

    /// Moves the deadline to after the time that `left` returns, unless it has passed.
    pub fn extend(&mut self, left: impl Fn() -> Duration) {
        let deadline = deadline(&self.clock, left);
        let is_later = deadline > self.deadline.plus(1_000_000);
        if is_later && !self.left().is_zero() && self.pipe.write(&deadline.0.to_ne_bytes()).is_ok()
        {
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
        // SAFETY: the pid is that of a child that was not waited for, and no status is requested.
        unsafe {
            libc::kill(self.pid, libc::SIGKILL);
            libc::waitpid(self.pid, std::ptr::null_mut(), 0);
        }
    }
}

/// Reads the clock before it calls `left`, so that a pause in between makes the deadline earlier.
fn deadline(clock: &OsClock, left: impl Fn() -> Duration) -> Nanos {
    let now = clock.now();
    now.plus(left().as_nanos() as u64).min(Nanos(GROUP - 1))
}

/// The guard process.
fn run(pipe: RawFd, clock: OsClock, mut deadline: Nanos) -> ! {
    let mut all = MaybeUninit::uninit();
    // SAFETY: `sigfillset` initializes the set, and the name is a C string.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, all.as_ptr(), std::ptr::null_mut());
        // Another name, so that it survives the end of all processes that are named beachctl.
        #[cfg(target_os = "linux")]
        libc::prctl(libc::PR_SET_NAME, c"beach-guard".as_ptr());
    }
    let mut group = None;
    loop {
        let left = Duration::from_nanos(deadline.since(clock.now()));
        if left.is_zero() && group.is_some() {
            break;
        }
        let time = if group.is_some() { left.min(LONGEST_WAIT) } else { LONGEST_WAIT };
        let mut ready = libc::pollfd { fd: pipe, events: libc::POLLIN, revents: 0 };
        // SAFETY: it is given one valid pollfd.
        if unsafe { libc::poll(&raw mut ready, 1, poll_timeout(time)) } <= 0 {
            continue;
        }
        let mut message = [0; 8];
        // SAFETY: there is room for the bytes that it may write. A pipe does not split such a short
        // message.
        if unsafe { libc::read(pipe, message.as_mut_ptr().cast(), message.len()) } != 8 {
            break;
        }
        match u64::from_ne_bytes(message) {
            message if message & GROUP != 0 => group = Some((message & !GROUP) as libc::pid_t),
            time => deadline = Nanos(time),
        }
    }
    // SAFETY: these calls take no pointers.
    unsafe {
        if let Some(group) = group {
            libc::kill(-group, libc::SIGKILL);
        }
        libc::_exit(0)
    }
}
