//! Black-box tests of the real `beachd`, alone and in clusters: one program, so that they are
//! compiled and linked once.
//!
//! Each test has its own processes, directories, and ports.
//! `cargo test --test black_box -- failover::` runs those of one file. The quick tier omits this
//! program, and has its own tests in `tests/main_paths`.
#![allow(
    clippy::disallowed_methods,
    reason = "black-box tests use the file system, clocks, and threads"
)]

mod addresses;
mod archive;
mod audit;
mod backlog;
mod bad_data;
mod bad_input;
mod beachctl;
mod catch_up;
mod certs;
mod checkpoint;
mod client;
mod clusters_apart;
mod connections;
mod counter;
mod daemon;
mod demo;
mod disk_limits;
mod door;
mod embedded;
mod etcd;
mod explained;
mod export;
mod failover;
mod fair_shares;
mod full_disk;
mod health;
mod history;
mod http_requests;
mod kill;
mod leases;
mod lifecycle;
mod lost_directory;
mod metrics;
mod modes;
mod monitor;
mod netcat;
mod overload;
mod page;
mod random_bytes;
mod ranges;
mod regions;
mod released;
mod sessions;
mod settings;
mod signals;
mod slow_disks;
mod small_machines;
#[cfg(target_os = "linux")]
mod socket_queues;
mod stale_reads;
mod start_memory;
mod strangers;
mod syscalls;
mod unicode;
mod users;

use beachdb_client::{Client, ClientOptions};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A client whose requests outlast an election, which waits for several syncs in a row.
fn client_of(endpoints: &[String]) -> Client {
    let options =
        ClientOptions { timeout: Duration::from_secs(20), ..ClientOptions::new(endpoints) };
    Client::with_options(options).expect("a node answers")
}

/// Waits until no other test runs that needs much of the machine, and keeps those away until the
/// result is dropped.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}
