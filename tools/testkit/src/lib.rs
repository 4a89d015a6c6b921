//! Starts real daemons and clusters for all tests and tools.
//!
//! - [`Daemon`] is one `beachd` process. The other two types are built on it.
//! - [`Beachd`] is a single node that keeps its directory and its port across restarts.
//! - [`cluster::Cluster`] is several such nodes.
//!
//! Every daemon has its own directory and ports, and is killed when it is dropped. So tests run
//! side by side, and a failed test leaves no process behind.
//!
//! [`cgroup`], [`preload`], [`small_disk`], and [`strace`] inject faults. If the machine cannot do
//! that, the test calls [`skip()`] or [`or_skip`].
#![expect(clippy::disallowed_methods, reason = "tests use the file system, clocks, and threads")]

#[cfg(feature = "certificates")]
pub mod certificates;
pub mod cgroup;
pub mod cluster;
mod ctl;
mod daemon;
mod files;
mod http;
pub mod log_line;
pub mod pages;
pub mod ports;
pub mod preload;
mod program;
mod skip;
pub mod small_disk;
pub mod strace;
mod wire;

pub use ctl::{Beachd, Ran, beachctl};
pub use daemon::{
    Daemon, assert_log_shape, command, command_of, place_settings, ready_field, refused,
};
pub use files::{copy_dir, files};
pub use http::{http_get, metric, try_http_get};
pub use program::{beachctl_program, beachd_program, program, signal};
pub use skip::{Ability, Lack, has_program, is_root, or_skip, skip};
pub use wire::{Reply, Wire, batch_of, batch_ref, frame_of, netcat, read_some, seal};

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for anything. It is generous, because machines stall, and an election or a
/// restart waits for several syncs in a row.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `done`; panics with `what` after a long time.
#[track_caller]
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !done() {
        assert!(begin.elapsed() < PATIENCE, "{what} does not happen");
        thread::sleep(Duration::from_millis(20));
    }
}

/// A number that this process has not used before.
fn unique() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
