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

mod archiver;
#[cfg(feature = "certificates")]
pub mod certificates;
pub mod cgroup;
pub mod cluster;
mod ctl;
mod daemon;
mod files;
pub mod gateway;
pub mod help;
mod http;
pub mod log_line;
pub mod pages;
mod ports;
pub mod preload;
mod program;
mod requests;
mod skip;
pub mod small_disk;
pub mod strace;
mod wait;
mod wire;

pub use archiver::Archiver;
pub use ctl::{Beachd, Ran, beachctl, beachd};
pub use daemon::{
    Daemon, assert_log_shape, command, command_of, place_settings, ready_field, refused,
};
pub use files::{copy_dir, files};
pub use http::{http_get, metric, try_http_get};
pub use ports::{raise_open_file_limit, reserve_address, reserve_address_on, reserve_for_regions};
pub use program::{beachctl_program, beachd_program, program, signal};
pub use requests::{admin, client};
pub use skip::{Ability, Lack, has_program, is_root, or_skip, skip};
pub use wait::{PATIENCE, happens_within, let_time_pass, wait_for, wait_until};
pub use wire::{Reply, Wire, batch_of, batch_ref, frame_of, netcat, read_some, seal};

/// A number that this process has not used before.
fn unique() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
