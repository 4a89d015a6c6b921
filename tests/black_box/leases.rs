//! Leases, locks, and elections of the Rust client and of `beachctl`, against real nodes.
#![allow(clippy::disallowed_methods, reason = "black-box tests start programs and keep time")]

#[path = "../../../tests/common/mod.rs"]
mod black_box;
#[path = "../common/mod.rs"]
mod common;

mod beachctl;
mod client;
mod cost;
mod locks;
mod proxy;

use beachdb_client::{Client, ClientOptions};
use black_box::cluster::Cluster;
use std::time::Duration;

/// For a lease that must not expire, even on a busy machine.
const LONG: Duration = Duration::from_secs(60);
/// For a lease whose expiry a test waits for.
const SHORT: Duration = Duration::from_secs(3);

fn client_of(endpoints: &[String]) -> Client {
    let mut options = ClientOptions::new(endpoints);
    options.timeout = Duration::from_secs(20);
    Client::with_options(options).expect("a node")
}

fn client(endpoint: &str) -> Client {
    client_of(&[endpoint.to_owned()])
}

fn cluster(nodes: u64) -> Cluster {
    black_box::PROGRAM.get_or_init(|| common::beachd_program().into());
    Cluster::start(nodes)
}
