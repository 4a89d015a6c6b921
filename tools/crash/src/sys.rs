//! System calls that the standard library does not have. Mounts and the loss of power are Linux's.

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
    let handler: extern "C" fn(libc::c_int) = stop;
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: all zeros is a valid `sigaction`, and the handler does nothing but store a flag.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_RESTART | libc::SA_RESETHAND;
            libc::sigaction(signal, &raw const action, std::ptr::null_mut());
        }
    }
}

/// Whether a signal has asked this process to stop.
pub fn is_asked_to_stop() -> bool {
    STOP.load(Ordering::Relaxed)
}

/// `kill -9` of this process. Other threads may still run for a moment.
pub fn kill_this_process() {
    // SAFETY: both take no pointers.
    unsafe { libc::kill(libc::getpid(), libc::SIGKILL) };
}

#[cfg(target_os = "linux")]
mod linux {
    use super::{Path, io};
    use std::ffi::CString;
    use std::fs::File;
    use std::os::fd::AsRawFd;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    /// `EXT4_IOC_SHUTDOWN`, which is `XFS_IOC_GOINGDOWN`.
    const SHUTDOWN: u32 = 0x8004_587d;
    /// Its argument: at once, without a flush of the journal.
    const WITHOUT_LOG_FLUSH: u32 = 2;

    fn outcome(done: libc::c_int) -> io::Result<()> {
        if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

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
        outcome(unsafe { libc::ioctl(dir.as_raw_fd(), SHUTDOWN as _, &raw const how) })
    }

    /// From here on this thread, and what it starts, sees mounts of its own.
    pub fn own_namespace() -> io::Result<()> {
        // SAFETY: it takes no pointer.
        outcome(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
        let (null, private) = (std::ptr::null(), libc::MS_REC | libc::MS_PRIVATE);
        // SAFETY: the call reads a constant string, and with these flags nothing else.
        outcome(unsafe { libc::mount(null, c"/".as_ptr(), null, private, null.cast()) })
    }

    /// Unmounts what is mounted at `at`; `lazily`: the kernel removes it after its last use.
    pub fn detach(at: &Path, lazily: bool) -> io::Result<()> {
        let at = CString::new(at.as_os_str().as_bytes())?;
        let flags = if lazily { libc::MNT_DETACH } else { 0 };
        // SAFETY: the call reads a string that ends in NUL and outlives it.
        outcome(unsafe { libc::umount2(at.as_ptr(), flags) })
    }

    /// The kernel kills what `command` starts when the thread that starts it ends.
    pub fn end_with_parent(command: &mut Command) {
        let ask = || {
            // SAFETY: with this option it takes no pointer.
            outcome(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) })
        };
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
