//! [`PeerCalls`]: what the nodes have heard from each other, as an observer of the wire sees it.
//!
//! A dial *permits* a node to stop serving. A frame that a node has read *obliges* it to stop. With
//! TLS the observer cannot read the frames, so those runs check only the permissions.

use super::clusters::Cluster;
use crate::hooks::Node;
use crate::sockets::{Tap, host_at};
use crate::world::{Deployment, Flags};
use beachdb_base::hash::key_hash;
use beachdb_base::{ClusterUid, LogIndex, ReplicaId};
use beachdb_node::NodeState;
use beachdb_node::handshake::HelloExtensions;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::peer::{self, PeerFrame};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The bits of HELLO that state the purpose of a call (`proto-spec/peer.md`).
const UNPROVEN: u64 = 1 << 44;
const CLAIM: u64 = 1 << 46;
const INVITATION: u64 = 1 << 47;

/// Why a node must not serve.
pub enum Obligation {
    /// A different cluster has called it as a member, or as a planned one.
    Claimed { by: ClusterUid, is_planned: bool },
    /// Its inquiry has reached a restored cluster that serves without it.
    FoundRival,
}

/// An open connection of a restored node that looks for a rival.
struct Inquiry {
    asker: ReplicaId,
    cluster: ClusterUid,
    address: String,
    cluster_name: String,
    source: Option<(ClusterUid, LogIndex)>,
    has_reached_rival: bool,
}

#[derive(Default)]
pub struct PeerCalls {
    /// The clusters that have dialed each address, because they expected a member there.
    expected: BTreeMap<String, BTreeSet<ClusterUid>>,
    inquiries: BTreeMap<u64, Inquiry>,
    /// The replicas that have inquired.
    askers: BTreeSet<ReplicaId>,
    /// The addresses that an inquiry has dialed.
    asked: BTreeSet<String>,
    /// The replicas whose inquiry was answered by a node with data.
    answered: BTreeSet<ReplicaId>,
}

/// The first frame of a stream, if it is complete and has no TLS.
fn first_frame(bytes: &[u8]) -> Option<Bytes> {
    let Ok(Decoded::Frame { consumed, .. }) = frame::decode(bytes, CrcPolicy::Required) else {
        return None;
    };
    Some(Bytes::copy_from_slice(&bytes[..consumed]))
}

impl PeerCalls {
    /// Whether a different cluster has expected a member at this node's address.
    pub fn has_expected(&self, node: &Node) -> bool {
        let clusters = self.expected.get(&node.config().peer_address);
        clusters.is_some_and(|all| all.iter().any(|cluster| *cluster != node.cluster()))
    }

    /// Whether an inquiry has connected this node with another one that has data.
    pub fn has_met_rival(&self, node: &Node) -> bool {
        self.answered.contains(&node.replica()) || self.asked.contains(&node.config().peer_address)
    }

    /// Takes a step of the process of `node`. While the network `is_quiet`, no answer is late.
    pub fn take(
        &mut self,
        node: &Node,
        cluster: &Cluster,
        flags: &Flags,
        deployment: Deployment,
        is_quiet: bool,
        tap: Tap,
    ) -> Option<Obligation> {
        match tap {
            Tap::Dialed { id, to } => {
                self.dialed(node, cluster, id, deployment.address_of(host_at(to.ip())?, to.port()));
                None
            }
            Tap::Answered { id, request } => {
                self.answered(node, cluster, id);
                claim_in(&request, node, flags)
            }
            Tap::Closed { id, answer } => {
                let inquiry = self.inquiries.remove(&id)?;
                let has_read =
                    is_quiet && inquiry.asker == node.replica() && first_frame(&answer).is_some();
                (inquiry.has_reached_rival && has_read).then_some(Obligation::FoundRival)
            }
        }
    }

    fn dialed(&mut self, node: &Node, cluster: &Cluster, id: u64, address: String) {
        if node.is_inquiring() {
            let inquiry = Inquiry {
                asker: node.replica(),
                cluster: node.cluster(),
                address: node.config().peer_address.clone(),
                cluster_name: node.identity().cluster_id.clone(),
                source: cluster.source(),
                has_reached_rival: false,
            };
            self.inquiries.insert(id, inquiry);
            self.askers.insert(node.replica());
            self.asked.insert(address);
            return;
        }

        // A slow lookup can delay a question until another answer has ended the inquiry.
        if self.askers.contains(&node.replica()) && node.state() == NodeState::Conflict {
            self.asked.insert(address.clone());
        }

        // A restored cluster also expects the members that it has only planned.
        let is_member = node.wants_links().any(|(_, wanted)| wanted == address);
        if is_member || !cluster.was_founded_empty() {
            self.expected.entry(address).or_default().insert(node.cluster());
        }
    }

    fn answered(&mut self, node: &Node, cluster: &Cluster, id: u64) {
        let Some(inquiry) = self.inquiries.get_mut(&id).filter(|_| !node.is_blank()) else {
            return;
        };
        if cluster.is_related() {
            self.answered.insert(inquiry.asker);
        }

        // The connection may open so late that the asker has added this node in the meantime.
        let members = node.raft().membership();
        inquiry.has_reached_rival = node.is_ready()
            && node.cluster() != inquiry.cluster
            && cluster.source() == inquiry.source
            && node.identity().cluster_id == inquiry.cluster_name
            && members.replica(node.replica()).is_some()
            && members.member(inquiry.asker.node).is_none()
            && node.wants_links().all(|(_, address)| address != inquiry.address);
    }
}

/// The claim in the first bytes that a node has read. Under etcd's flags, a blank node takes any
/// number as its own, and any other node accepts the number if the claim has its name.
fn claim_in(request: &[u8], node: &Node, flags: &Flags) -> Option<Obligation> {
    let (is_etcd, name) = (flags.is_etcd, flags.member_name());
    let Ok(PeerFrame::Hello(hello)) = peer::decode(first_frame(request)?) else { return None };
    let is_planned = hello.features & INVITATION != 0;
    let is_named = HelloExtensions::parse(&hello.software).name == Some(key_hash(name.as_bytes()));
    let is_meant = is_planned
        || is_etcd && (node.is_blank() || is_named)
        || hello.wanted == node.replica().node;
    let is_claim = hello.features & (CLAIM | UNPROVEN) == CLAIM
        && hello.cluster == node.identity().cluster_id
        && hello.cluster_uid != node.cluster();
    (is_claim && is_meant).then_some(Obligation::Claimed { by: hello.cluster_uid, is_planned })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::Verdict;
    use crate::lifecycle::Tools;
    use crate::lifecycle::tests::site_with;

    #[test]
    fn rival_has_a_different_cluster_that_does_not_list_the_asker() {
        let site = site_with(Tools::Native, 2).unwrap();
        let node = site.node(0).unwrap();
        let is_rival_of = |cluster, slot| {
            let inquiry = Inquiry {
                asker: ReplicaId::default(),
                cluster,
                address: site.address(slot),
                cluster_name: site.cluster_name.into(),
                source: None,
                has_reached_rival: false,
            };
            let mut calls = PeerCalls { inquiries: [(1, inquiry)].into(), ..PeerCalls::default() };
            calls.answered(node, &Cluster::default(), 1);
            calls.inquiries[&1].has_reached_rival
        };
        assert!(is_rival_of(ClusterUid(7), 2));
        assert!(!is_rival_of(ClusterUid(7), 1), "the old cluster lists the address");
        assert!(!is_rival_of(site.cluster, 2), "the asker has added the node since");
    }

    #[test]
    fn question_counts_even_if_its_sender_is_already_in_conflict() -> Verdict {
        let mut site = site_with(Tools::Kubeadm, 2)?;
        site.erase(0);
        site.world.cut_off(0, 3_000);
        site.start_again(0)?;
        site.wait("wiped-member-is-claimed", |site| site.state(0) == Some(NodeState::Conflict))?;

        let (sender, asked) = (site.node(0).unwrap(), site.members[1]);
        for has_inquired in [false, true] {
            let mut calls = PeerCalls::default();
            calls.askers.extend(has_inquired.then_some(sender.replica()));
            calls.dialed(sender, &Cluster::default(), 1, site.address(asked));
            assert_eq!(calls.has_met_rival(site.node(asked).unwrap()), has_inquired);
        }
        Ok(())
    }
}
