//! [`RemovalOnSignal`]: removes a temporary file if a signal ends the program.

use std::ffi::{CString, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, Ordering};

const CAUGHT: [i32; 5] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT, libc::SIGXFSZ];

/// The file to remove. The strings are never freed, because a handler may be running.
static PATH: AtomicPtr<c_char> = AtomicPtr::new(std::ptr::null_mut());

/// The installed signal handlers. Only one value exists at a time. Dropping it restores the former
/// actions.
pub(crate) struct RemovalOnSignal {
    before: [(i32, libc::sighandler_t); CAUGHT.len()],
}

impl RemovalOnSignal {
    /// A signal that is ignored, as under `nohup`, remains ignored.
    pub fn of(path: &Path) -> Self {
        let path = CString::new(path.as_os_str().as_bytes()).expect("a file has this name");
        PATH.store(path.into_raw(), Ordering::Release);
        let catch = |signal| {
            let handler: extern "C" fn(i32) = remove_and_end;
            // SAFETY: the handler makes only calls that are safe in a handler.
            unsafe {
                let before = libc::signal(signal, handler as libc::sighandler_t);
                if before != libc::SIG_DFL {
                    libc::signal(signal, before);
                }
                (signal, before)
            }
        };
        Self { before: CAUGHT.map(catch) }
    }
}

impl Drop for RemovalOnSignal {
    fn drop(&mut self) {
        for (signal, before) in self.before {
            // SAFETY: the system has returned this action for this signal.
            unsafe { libc::signal(signal, before) };
        }
    }
}

/// The signal still ends the program, so that a shell stops its script after Ctrl-C.
extern "C" fn remove_and_end(signal: i32) {
    // SAFETY: `PATH` was set before the handler was installed, and its string is never freed.
    unsafe {
        libc::unlink(PATH.load(Ordering::Acquire));
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}
