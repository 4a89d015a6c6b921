//! Leases, locks, and elections of the Rust client and of `beachctl`, against real nodes.

mod beachctl;
mod client;
mod cost;
mod locks;
pub mod proxy;

use crate::client_of;
use beachdb_client::Client;
use std::time::Duration;

/// For a lease that must not expire, even on a busy machine.
const LONG: Duration = Duration::from_secs(60);
/// For a lease whose expiry a test waits for.
const SHORT: Duration = Duration::from_secs(3);

fn client(endpoint: &str) -> Client {
    client_of(&[endpoint.to_owned()])
}
