//! System calls that the standard library does not have. Mounts and the loss of power are Linux's.

use nix::sys::signal::{self, SaFlags, SigAction, SigHandler, SigSet, Signal};
use nix::unistd::Pid;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(target_os = "linux")]
pub use linux::{cut, detach, end_with_parent, own_namespace};
#[cfg(not(target_os = "linux"))]
pub use others::{cut, detach, end_with_parent, own_namespace};

static STOP: AtomicBool = AtomicBool::new(false);

extern "C" fn stop(_signal: libc::c_int) {
    STOP.store(true, Ordering::Relaxed);
}

/// From here on the first Ctrl-C or SIGTERM only asks to stop, see `is_asked_to_stop`; the second
/// one ends the process.
pub fn stop_when_asked() {
    let flags = SaFlags::SA_RESTART | SaFlags::SA_RESETHAND;
    let action = SigAction::new(SigHandler::Handler(stop), flags, SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        // SAFETY: the handler does nothing but store a flag.
        unsafe { signal::sigaction(signal, &action) }.expect("the signal can have a handler");
    }
}

/// Whether a signal has asked this process to stop.
pub fn is_asked_to_stop() -> bool {
    STOP.load(Ordering::Relaxed)
}

/// `kill -9` of this process. Other threads may still run for a moment.
pub fn kill_this_process() {
    signal::kill(Pid::this(), Signal::SIGKILL).ok();
}

#[cfg(target_os = "linux")]
mod linux {
    use super::{Path, Signal, io};
    use nix::errno::Errno;
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use nix::sched::{CloneFlags, unshare};
    use std::fs::File;
    use std::os::fd::AsRawFd;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    /// `EXT4_IOC_SHUTDOWN`, which is `XFS_IOC_GOINGDOWN`.
    const SHUTDOWN: u32 = 0x8004_587d;
    /// Its argument: at once, without a flush of the journal.
    const WITHOUT_LOG_FLUSH: u32 = 2;

    /// Takes the power from the file system of `dir`: what was not synced is gone, and every call
    /// that wants the disk fails. No harm when it has none any more.
    pub fn cut(dir: &Path) -> io::Result<()> {
        let dir = match File::open(dir) {
            // So answers an XFS without power.
            Err(e) if e.raw_os_error() == Some(libc::EIO) => return Ok(()),
            other => other?,
        };
        let how = WITHOUT_LOG_FLUSH;
        // SAFETY: the descriptor is open, and the call reads the four bytes of `how`.
        Errno::result(unsafe { libc::ioctl(dir.as_raw_fd(), SHUTDOWN as _, &raw const how) })?;
        Ok(())
    }

    /// From here on this thread, and what it starts, sees mounts of its own.
    pub fn own_namespace() -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        Ok(mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?)
    }

    /// Unmounts what is mounted at `at`; `lazily`: the kernel removes it after its last use.
    pub fn detach(at: &Path, lazily: bool) -> io::Result<()> {
        let flags = if lazily { MntFlags::MNT_DETACH } else { MntFlags::empty() };
        Ok(umount2(at, flags)?)
    }

    /// The kernel kills what `command` starts when the thread that starts it ends.
    pub fn end_with_parent(command: &mut Command) {
        let ask = || Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?);
        // SAFETY: between fork and exec it makes one system call and touches no memory but its own
        // stack.
        unsafe { command.pre_exec(ask) };
    }
}

#[cfg(not(target_os = "linux"))]
mod others {
    use super::{Path, io};
    use std::process::Command;

    /// Not here.
    pub fn cut(_: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Not here.
    pub fn own_namespace() -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Not here.
    pub fn detach(_: &Path, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Not here: a child may outlive a parent that was killed.
    pub const fn end_with_parent(_: &mut Command) {}
}
