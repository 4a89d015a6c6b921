//! What the process asks of the kernel for itself.

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Why the last call to the kernel failed.
fn last_error() -> String {
    io::Error::last_os_error().to_string()
}

/// Raises the soft limit of open files to the hard one and returns what then holds: a connection is
/// a descriptor, and the soft limit of 1,024 that many systems hand out is a default for programs
/// that use `select`, not a decision.
pub fn raise_descriptor_limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid rlimit for the call to fill in.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        log::warn!("start: cannot read the limit of open files error={:?}", last_error());
        return 1_024;
    }
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        // SAFETY: `raised` is a valid rlimit for the call to read.
        if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0 {
            return raised.rlim_cur;
        }
        log::warn!("start: cannot raise the limit of open files error={:?}", last_error());
    }
    limit.rlim_cur
}

/// From now on accounts of this machine that are neither the process's own nor in its group cannot
/// read the files that it makes: they are no users of the database. What the group may do is as the
/// umask has it.
pub fn keep_files_from_others() {
    // SAFETY: the call takes no pointers and cannot fail.
    let mask = unsafe { libc::umask(0o077) };
    // SAFETY: the same.
    unsafe { libc::umask(mask | 0o007) };
}

/// From now on SIGTERM and SIGINT end this process even if it is the first one of a container,
/// where a signal without a handler has no effect. For the commands; the daemon drains.
pub fn end_by_signals() {
    if std::process::id() != 1 {
        return;
    }
    for signal in [SIGTERM, SIGINT] {
        let always = Arc::new(AtomicBool::new(true));
        // With the exit code by which shells tell of such an end. Without a handler the command
        // runs all the same.
        drop(flag::register_conditional_shutdown(signal, 128 + signal, always));
    }
}
