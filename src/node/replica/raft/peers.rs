//! [`Peers`]: what this node knows of the other nodes: their addresses and their features.

use crate::replica::core::Core;
use crate::types::PeerFacts;
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_base::{Member, Membership, Nanos, NodeId, ReplicaId};
use beachdb_proto::peer::LEASE_SHIFT;
use beachdb_raft::Raft;
use std::collections::BTreeMap;

/// The retry delay for a client that found no leader: about the duration of an election.
pub(crate) const NO_LEADER_RETRY_MS: u32 = 100;

/// The links to other nodes, and the features of their software.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The nodes that are reached now, by node number.
    linked: BTreeMap<NodeId, PeerFacts>,
    /// When this process has formed the cluster with them.
    formed_at: Option<Nanos>,
}

impl Peers {
    /// Where clients reach another node: the address that it sent when it was linked, else the one
    /// in the membership.
    pub fn client_address<'a>(&'a self, members: &'a Membership, node: NodeId) -> Option<&'a str> {
        let linked = self.linked.get(&node).map(|facts| facts.client_address.as_str());
        let stated = members.member(node).map(|m| m.client_address.as_str());
        [linked, stated].into_iter().flatten().find(|address| !address.is_empty())
    }

    /// Where clients reach the leader; empty if this node leads, or the address is not known.
    pub fn leader_address<'a>(&'a self, raft: &'a Raft) -> &'a str {
        let other = raft.leader().filter(|leader| *leader != raft.id());
        other.and_then(|leader| self.client_address(raft.membership(), leader.node)).unwrap_or("")
    }

    /// The nodes that are linked now, by node number.
    pub const fn linked(&self) -> &BTreeMap<NodeId, PeerFacts> {
        &self.linked
    }

    /// A link is up. Returns whether the node had none before.
    pub fn up(&mut self, facts: PeerFacts) -> bool {
        self.linked.insert(facts.replica.node, facts).is_none()
    }

    pub fn down(&mut self, replica: ReplicaId) {
        if self.linked.get(&replica.node).is_some_and(|facts| facts.replica == replica) {
            self.linked.remove(&replica.node);
        }
    }

    /// This process has formed the cluster.
    pub const fn formed(&mut self, now: Nanos) {
        self.formed_at = Some(now);
    }

    /// Whether this node has a link to a replica now.
    pub fn is_linked(&self, replica: ReplicaId) -> bool {
        self.linked.get(&replica.node).is_some_and(|facts| facts.replica == replica)
    }

    /// Whether every other member is linked, and stays loyal to this leader for the whole read
    /// lease. After a link is lost, the next process at its end may have a different setting.
    pub fn keep_read_leases(&self, core: &Core) -> bool {
        let lasts_ms = core.config.raft.election_timeout_ns.div_ceil(1_000_000);
        let keeps = |member: &Member| {
            let linked = self.linked.get(&member.replica.node);
            let linked = linked.filter(|facts| facts.replica == member.replica);
            member.replica == core.id()
                || linked.is_some_and(|facts| (facts.features >> LEASE_SHIFT) >= lasts_ms)
        };
        core.config.raft.lease_drift_ppm.is_some() && core.raft.membership().members().all(keeps)
    }

    /// The milliseconds since this process has formed its cluster with other nodes; `None` if it
    /// has not.
    pub fn formed_ms(&self, now: Nanos) -> Option<u64> {
        self.formed_at.map(|at| now.since(at) / 1_000_000)
    }

    /// The end of a refusal whose cause may be that the nodes were started on empty directories;
    /// empty unless the cluster is new.
    pub fn newness(&self, now: Nanos) -> String {
        match self.formed_ms(now).filter(|ms| *ms < NEW_CLUSTER_MS) {
            Some(ms) => {
                format!("; this cluster was formed {} s ago on empty data directories", ms / 1_000)
            }
            None => String::new(),
        }
    }
}
