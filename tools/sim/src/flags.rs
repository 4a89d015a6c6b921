//! [`Flags`]: the command line of a simulated node. Only the operator of [`super::lifecycle`]
//! changes it.

use super::hooks::SimNode;
use super::slot::CLUSTER;
use beachdb_node::Bootstrap;

/// How long a blank node listens for claims before it founds a cluster, as in the server.
pub const LISTEN_NS: u64 = 1_500_000_000;

/// The settings that decide which cluster a node belongs to.
#[derive(Clone, Debug)]
pub struct Flags {
    /// `--cluster-id`.
    pub cluster_name: &'static str,
    /// `--advertise-peer`.
    pub peer_address: String,
    /// `--initial-cluster` or `--join`. If it is `None`, the world chooses.
    pub bootstrap: Option<Bootstrap>,
    /// `--name`, which only `beachd etcd` has.
    pub member_name: Option<String>,
    /// The hash of the data that the node has imported as its seed.
    pub seed_hash: Option<u64>,
}

/// An address on the machine of this slot.
#[must_use]
pub fn peer_address(slot: usize, port: u64) -> String {
    format!("n{}:{port}", slot + 1)
}

impl Flags {
    /// The flags with which a slot begins.
    #[must_use]
    pub fn new(slot: usize) -> Self {
        let peer_address = peer_address(slot, 1);
        Self {
            cluster_name: CLUSTER,
            peer_address,
            bootstrap: None,
            member_name: None,
            seed_hash: None,
        }
    }

    /// Whether `--initial-cluster` has this address.
    #[must_use]
    pub fn lists(&self, address: &str) -> bool {
        let Some(Bootstrap::Initial(list)) = &self.bootstrap else { return false };
        list.values().any(|listed| listed == address)
    }

    /// Prepares an opened node for its first step, as the server does.
    pub fn apply(&self, node: &mut SimNode) {
        if matches!(self.bootstrap, Some(Bootstrap::Initial(_))) {
            node.listen_for_claims(LISTEN_NS);
        }
        if let Some(hash) = self.seed_hash {
            node.set_seed_hash(hash);
        }
        node.watch_health(true);
        if let Some(name) = &self.member_name {
            node.set_name(name.clone());
        }
    }
}
