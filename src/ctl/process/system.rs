//! Waits for a descriptor or for a child process.

use nix::poll::{PollFd, PollFlags, PollTimeout};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::Pid;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

/// Waits for `events`, for at most `time` rounded up to milliseconds. The result is empty after the
/// timeout or a signal. It allocates no memory, so a child may call it after a fork.
pub(crate) fn poll(file: impl AsFd, events: PollFlags, time: Duration) -> PollFlags {
    let timeout = PollTimeout::try_from(time.as_nanos().div_ceil(1_000_000));
    let mut files = [PollFd::new(file.as_fd(), events)];
    nix::poll::poll(&mut files, timeout.unwrap_or(PollTimeout::MAX)).ok();
    files[0].revents().unwrap_or(PollFlags::empty())
}

/// Waits for a child, and returns its status if that has changed.
#[expect(unsafe_code, reason = "nix loses the status of a child that a real-time signal has ended")]
pub(super) fn wait(child: Pid, flags: WaitPidFlag) -> Option<ExitStatus> {
    let mut status = 0;
    // SAFETY: `status` is valid for the call to write to.
    let changed = unsafe { nix::libc::waitpid(child.as_raw(), &raw mut status, flags.bits()) };
    if changed > 0 { Some(ExitStatus::from_raw(status)) } else { None }
}
