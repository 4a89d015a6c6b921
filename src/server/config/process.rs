//! The settings that the process requests from the kernel.

use crate::config::{Config, settings};
use beachdb_base::limits::MIN_REQUEST_MEMORY_BYTES;
use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use nix::sys::signal::{SIGPIPE, SIGXFSZ, SigSet};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

fn describe(error: nix::Error) -> String {
    io::Error::from(error).to_string()
}

/// The usual soft open-file limit.
const USUAL_DESCRIPTORS: u64 = 1_024;

/// The soft open-file limit.
pub fn descriptor_limit() -> u64 {
    getrlimit(RLIMIT_NOFILE).map_or(USUAL_DESCRIPTORS, |(soft, _)| soft)
}

/// Raises the soft open-file limit to the hard limit, and returns the resulting limit. Each
/// connection needs a descriptor. The common soft limit of 1,024 exists only for programs that use
/// `select`.
pub fn raise_descriptor_limit() -> u64 {
    let (soft, hard) = match getrlimit(RLIMIT_NOFILE) {
        Ok(limits) => limits,
        Err(e) => {
            log::warn!("start: cannot read the limit of open files error={:?}", describe(e));
            return USUAL_DESCRIPTORS;
        }
    };
    let highest = beachdb_env::os::platform::highest_open_file_limit(hard);
    if soft < highest {
        let Err(e) = setrlimit(RLIMIT_NOFILE, highest, hard) else { return highest };
        log::warn!("start: cannot raise the limit of open files error={:?}", describe(e));
    }
    soft
}

/// Trades some speed for memory on a small node. Call it before any thread starts.
pub fn fit_allocator(config: &Config) {
    if config.get(&settings::REQUEST_MEMORY) < MIN_REQUEST_MEMORY_BYTES {
        beachdb_env::os::keep_heap_small();
    }
}

/// Makes new files unreadable for all other accounts, because they are not users of the database.
/// Unix sockets and log files are meant for other programs, so only the original umask applies to
/// them.
pub fn keep_files_from_others() {
    beachdb_env::os::special_files::tighten_umask();
}

/// Lets the group read new files if it can read the data that `dir` already has. A backup job may
/// depend on that.
pub fn keep_modes_of(dir: &std::path::Path) {
    beachdb_env::os::special_files::share_with_group_like(&dir.join("IDENTITY"));
}

/// Keeps a closed socket or the file size limit from ending the process, if this thread or one that
/// it starts is the writer. The write returns an error instead. Other threads are not affected.
pub fn block_signals_of_failed_writes() {
    SigSet::from_iter([SIGPIPE, SIGXFSZ]).thread_block().expect("the signals are valid");
}

/// Makes SIGTERM and SIGINT end this process, even if it is the first process of a container, where
/// a signal without a handler has no effect. Only the commands use this, because the daemon drains
/// instead.
pub fn end_by_signals() {
    if std::process::id() != 1 {
        return;
    }
    for signal in [SIGTERM, SIGINT] {
        let always = Arc::new(AtomicBool::new(true));
        // The exit code is the one that shells use for a signal. If the handler cannot be
        // installed, the command still runs.
        drop(flag::register_conditional_shutdown(signal, 128 + signal, always));
    }
}
