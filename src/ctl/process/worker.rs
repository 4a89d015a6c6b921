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

use super::{handlers, system};
use beachdb_env::os;
use nix::sys::signal::{SIGINT, SIGTERM, SigHandler, kill};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, fork};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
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
    child: Option<(Pid, UnixStream)>,
    /// The action for SIGINT that the program was started with.
    on_interrupt: SigHandler,
}

impl<F: FnMut(&str)> Worker<F> {
    /// From now on, SIGINT does not end this process.
    pub fn new(execute: F) -> Self {
        let on_interrupt = handlers::set(SIGINT, SigHandler::Handler(note_interrupt));
        Self { execute, child: None, on_interrupt }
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

    #[expect(unsafe_code, reason = "fork has no safe form")]
    fn fork(&mut self) -> io::Result<(Pid, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        // The child would print the buffer again.
        io::stdout().flush()?;

        // SAFETY: this process has one thread, so the child inherits no lock that is held.
        match unsafe { fork() }? {
            ForkResult::Child => {
                drop(ours);
                std::process::exit(self.serve(theirs).map_or(1, |()| 0))
            }
            ForkResult::Parent { child } => Ok((child, ours)),
        }
    }

    /// The life of the child.
    fn serve(&mut self, mut socket: UnixStream) -> io::Result<()> {
        let reader = BufReader::new(socket.try_clone()?);
        let (sender, lines) = mpsc::channel();
        os::spawn("prompt".into(), move || {
            reader.lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
            // The prompt has ended, perhaps during a command.
            kill(Pid::this(), SIGTERM).ok();
        })?;

        for line in lines {
            handlers::set(SIGINT, self.on_interrupt);
            (self.execute)(&line);
            handlers::set(SIGINT, SigHandler::SigIgn);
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
fn end(pid: Pid, socket: UnixStream) -> ExitStatus {
    drop(socket);
    system::wait(pid, WaitPidFlag::empty()).unwrap_or_default()
}
