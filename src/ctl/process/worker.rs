//! [`Worker`]: the process that runs the commands of the prompt, and keeps its connection.
//!
//! ```text
//!  the prompt ── a line ──▶ the worker ── one byte, when the command has ended ──▶ the prompt
//! ```
//!
//! Ctrl-C ends the worker as it would end the same command in a shell, wherever that command
//! waits. The prompt only notes the signal, and starts a new worker for the next line.
//!
//! Invariants:
//! - The prompt has one thread and no connection, so a fork of it is a complete program.
//! - A worker does not outlive its prompt.

use beachdb_env::os;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Whether Ctrl-C was pressed since the last call. A command such as `lock` catches the signal, so
/// the worker's status does not show it.
pub(crate) fn take_interrupt() -> bool {
    IS_INTERRUPTED.swap(false, Ordering::Relaxed)
}

extern "C" fn note_interrupt(_: i32) {
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Runs lines in a child process, which it starts when it is needed.
pub(crate) struct Worker<F> {
    /// Called only in the child.
    execute: F,
    child: Option<(libc::pid_t, UnixStream)>,
    /// The action for SIGINT that the program was started with.
    on_interrupt: libc::sighandler_t,
}

impl<F: FnMut(&str)> Worker<F> {
    /// From now on, SIGINT does not end this process.
    pub fn new(execute: F) -> Self {
        let handler: extern "C" fn(i32) = note_interrupt;
        Self { execute, child: None, on_interrupt: set_interrupt(handler as libc::sighandler_t) }
    }

    /// Runs a line, which has no line end. Returns the status of the child if that has ended.
    pub fn run(&mut self, line: &str) -> io::Result<Option<ExitStatus>> {
        let (pid, mut socket) = match self.child.take() {
            Some(child) => child,
            None => self.fork()?,
        };
        if writeln!(socket, "{line}").and_then(|()| socket.read_exact(&mut [0])).is_err() {
            return Ok(Some(end(pid, socket)));
        }
        self.child = Some((pid, socket));
        Ok(None)
    }

    fn fork(&mut self) -> io::Result<(libc::pid_t, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        // The child would print the buffer again.
        io::stdout().flush()?;
        // SAFETY: this process has one thread, so the child inherits no lock that is held.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                drop(ours);
                std::process::exit(self.serve(theirs).map_or(1, |()| 0))
            }
            pid => Ok((pid, ours)),
        }
    }

    /// The life of the child.
    fn serve(&mut self, mut socket: UnixStream) -> io::Result<()> {
        let reader = BufReader::new(socket.try_clone()?);
        let (sender, lines) = mpsc::channel();
        os::spawn("prompt".into(), move || {
            reader.lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
            // The prompt has ended, perhaps during a command.
            // SAFETY: these calls take no pointers.
            unsafe { libc::kill(libc::getpid(), libc::SIGTERM) };
        })?;
        for line in lines {
            set_interrupt(self.on_interrupt);
            (self.execute)(&line);
            set_interrupt(libc::SIG_IGN);
            io::stdout().flush()?;
            socket.write_all(&[0])?;
        }
        Ok(())
    }
}

impl<F> Drop for Worker<F> {
    fn drop(&mut self) {
        if let Some((pid, socket)) = self.child.take() {
            end(pid, socket);
        }
    }
}

/// Ends a child, unless it has ended already, and waits for it.
fn end(pid: libc::pid_t, socket: UnixStream) -> ExitStatus {
    drop(socket);
    let mut status = 0;
    // SAFETY: `status` is valid for the call to write to.
    unsafe { libc::waitpid(pid, &raw mut status, 0) };
    ExitStatus::from_raw(status)
}

/// Sets the action for SIGINT, and returns the former one.
fn set_interrupt(action: libc::sighandler_t) -> libc::sighandler_t {
    // SAFETY: the action is `SIG_IGN`, a handler that only stores to an atomic, or one that the
    // system has returned for this signal.
    unsafe { libc::signal(libc::SIGINT, action) }
}
