//! [`MixedTokens`]: the members whose token differs from that of this node.
//!
//! A node may join with any `--initial-cluster-token`. If the founder then loses its disk, it would
//! ignore this node's claims, and found a second cluster. So a claim for such a member states that
//! the tokens are mixed, and the names decide instead.

use crate::replica::Replica;
use crate::replica::disk::note::{self, Note};
use beachdb_base::NodeId;
use beachdb_base::limits::MAX_MEMBERS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MixedTokens {
    nodes: BTreeSet<u64>,
    /// The file needs the cluster's uid, which a node learns only when it joins.
    #[serde(skip)]
    is_unrecorded: bool,
}

impl Note for MixedTokens {
    const NAME: &str = note::MIXED;
}

impl MixedTokens {
    /// Reads the file. Blocks.
    pub fn open(replica: &Replica) -> Self {
        note::read(replica).unwrap_or_default()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node.0)
    }

    /// This node has accepted a peer, and both have a token.
    pub fn compared(&mut self, replica: &Replica, node: NodeId, differs: bool) {
        // A joining node does not know its members yet, so non-members are dropped only when the
        // list is full.
        if self.nodes.len() > MAX_MEMBERS {
            self.nodes.retain(|it| replica.raft().membership().member(NodeId(*it)).is_some());
        }
        self.is_unrecorded |=
            if differs { self.nodes.insert(node.0) } else { self.nodes.remove(&node.0) };
        self.record(replica);
    }

    /// Writes the file if it is outdated, and the node has a cluster.
    pub fn record(&mut self, replica: &Replica) {
        if self.is_unrecorded && !replica.is_blank() && !replica.is_stopping() {
            note::write_later(replica, self.clone());
            self.is_unrecorded = false;
        }
    }
}
