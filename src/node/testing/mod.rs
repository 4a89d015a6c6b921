//! Simulated nodes and clusters for the tests, the simulator, and the lessons.

mod cluster;
mod driver;
mod host;
#[cfg(test)]
pub(crate) mod map_machine;
#[cfg(test)]
mod map_snapshot;
#[cfg(test)]
pub(crate) mod txn_model;
mod txn_source;

pub use cluster::{Links, SimCluster};
pub use driver::Driver;
pub use host::{Host, handshake, newest_leader};
#[cfg(test)]
pub(crate) use map_machine::MapMachine;
pub use txn_source::TxnSource;
