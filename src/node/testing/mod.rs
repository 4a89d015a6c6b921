//! Simulated nodes and clusters for the tests, the simulator, and the lessons.

mod cluster;
mod driver;
mod host;
#[cfg(test)]
mod script;
#[cfg(test)]
mod test_cluster;
#[cfg(test)]
pub(crate) mod txn_model;
mod txn_source;

pub use cluster::{Links, SimCluster};
pub use driver::Driver;
pub use host::{Host, handshake, newest_leader};
#[cfg(test)]
pub(crate) use test_cluster::{Cluster, client::Admin};
pub use txn_source::TxnSource;
