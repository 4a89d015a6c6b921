//! The calls of macOS.

use crate::net::TcpCounters;
use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// APFS derives the link count of a directory from its entries, even after its removal.
pub(crate) const REMOVED_DIR_HAS_NO_LINKS: bool = false;

/// `OPEN_MAX` of `<sys/syslimits.h>`, for a process that cannot read the kernel's settings.
const OPEN_MAX: u64 = 10_240;

/// Returns `None`. macOS does not count duplicate segments, so a late segment would count as lost.
pub fn tcp_counters(_socket: BorrowedFd<'_>) -> Option<TcpCounters> {
    None
}

/// Does nothing, so only the size of the send buffer limits the unsent bytes.
pub fn limit_unsent(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing. macOS has no cgroups, so no process is killed for the queues of its sockets.
pub fn limit_received(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, like [`limit_received`].
pub fn begin_with_queues(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Returns `None`, because macOS does not charge a process for these queues.
pub fn queued_bytes(_socket: BorrowedFd<'_>) -> Option<usize> {
    None
}

/// Checks the result of setting a socket's timeout. macOS refuses all options with `EINVAL` after a
/// reset. The next read or write cannot block then, and reports the real error.
pub fn check_timeout(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        other => other,
    }
}

/// The highest usable soft limit. The hard limit is usually infinite, but the kernel has its own.
pub fn highest_open_file_limit(hard_limit: u64) -> u64 {
    let kernel_limit = match sysctl(c"kern.maxfilesperproc") {
        Some(bytes) => u32::from_ne_bytes(bytes).into(),
        None => OPEN_MAX,
    };
    hard_limit.min(kernel_limit)
}

/// The path of an open file. It follows renames, but may no longer lead to the file.
pub(crate) fn last_path(file: BorrowedFd<'_>) -> Option<PathBuf> {
    // The wrapper in nix panics if the path is not UTF-8.
    let mut path = [0_u8; libc::PATH_MAX as usize];
    // SAFETY: the descriptor is open, and the kernel writes at most `PATH_MAX` bytes to `path`.
    if unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETPATH, path.as_mut_ptr()) } != 0 {
        return None;
    }
    Some(OsStr::from_bytes(CStr::from_bytes_until_nul(&path).ok()?.to_bytes()).into())
}

pub(crate) fn boot_id() -> Option<String> {
    let text: [u8; 64] = sysctl(c"kern.bootsessionuuid")?;
    Some(CStr::from_bytes_until_nul(&text).ok()?.to_str().ok()?.to_ascii_lowercase())
}

/// The virtual and the resident memory. The part that belongs to files is unknown, and counts as 0.
pub(crate) fn memory_bytes() -> Option<[u64; 3]> {
    // SAFETY: `proc_taskinfo` consists of integers.
    let mut task: libc::proc_taskinfo = unsafe { std::mem::zeroed() };
    let len = size_of_val(&task) as libc::c_int;
    // SAFETY: the kernel writes at most `len` bytes to `task`.
    let written = unsafe {
        libc::proc_pidinfo(libc::getpid(), libc::PROC_PIDTASKINFO, 0, (&raw mut task).cast(), len)
    };
    if written != len {
        return None;
    }
    Some([task.pti_virtual_size, task.pti_resident_size, 0])
}

/// Reads a setting of the kernel, and pads it with zeros.
fn sysctl<const N: usize>(name: &CStr) -> Option<[u8; N]> {
    let mut value = [0; N];
    let mut len = N;
    let unchanged = std::ptr::null_mut();
    // SAFETY: the name ends with NUL, and the kernel writes at most `len` bytes to `value`.
    let result = unsafe {
        libc::sysctlbyname(name.as_ptr(), value.as_mut_ptr().cast(), &raw mut len, unchanged, 0)
    };
    if result != 0 {
        return None;
    }
    Some(value)
}
