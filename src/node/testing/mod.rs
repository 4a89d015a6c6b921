//! Simulated nodes and clusters for the tests, the simulator, and the lessons, and a state machine
//! in a map.

mod cluster;
pub mod driver;
mod host;
pub mod map_machine;
mod map_snapshot;
pub mod txn_model;

pub use driver::SimDriver;
pub use map_machine::MapMachine;

/// What the simulator and the lessons need. These names may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use super::cluster::{Links, SimCluster};
    pub use super::host::{Driver, Host, SimNode, handshake, newest_leader};
}
