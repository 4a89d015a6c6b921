//! Removes a temporary file if a signal ends the program.

use super::handlers::{self, Handlers};
use nix::sys::signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGXFSZ, SigHandler};
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::RwLock;

/// The file to remove. It changes only while no handler is installed.
static PATH: RwLock<Option<CString>> = RwLock::new(None);

/// Removes the file at a signal, until the result is dropped. Only one result exists at a time. A
/// signal that is ignored, as under `nohup`, remains ignored.
pub(crate) fn on_signal(path: &Path) -> Handlers {
    let path = CString::new(path.as_os_str().as_bytes()).expect("a file has this name");
    *PATH.write().expect("no holder panics") = Some(path);

    let keeps = |_, before| matches!(before, SigHandler::SigIgn);
    Handlers::install(&[SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGXFSZ], remove_and_end, keeps)
}

/// The signal still ends the program, so that a shell stops its script after Ctrl-C.
extern "C" fn remove_and_end(signal: i32) {
    if let Ok(Some(path)) = PATH.try_read().as_deref() {
        nix::unistd::unlink(path.as_c_str()).ok();
    }
    handlers::raise_again(signal);
}
