//! Leases, locks, and elections of the Rust client and of `beachctl`, against real nodes.

mod beachctl;
mod client;
mod cost;
mod locks;
pub mod proxy;

use beachdb_client::{Client, ClientOptions};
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
