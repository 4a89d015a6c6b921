//! [`Claims`]: keeps a member that has lost its disk from serving a second cluster.
//!
//! kubeadm's first member lists only itself, so its flags cannot distinguish a lost disk from a
//! first start. The other members can: they keep dialing it, and each such call is a *claim*.
//!
//! | The claimed node | Effect |
//! |---|---|
//! | is blank | It never founds a cluster, and waits to be replaced |
//! | has founded a cluster without data, and is its only voter | It stops serving |
//! | belongs to any other cluster | It logs a warning |
//!
//! The same member may return on a disk image from before its cluster grew. It then leads alone,
//! under the cluster's own uid. It stops serving when [another leader](second_leader) and one more
//! member reach it.
//!
//! A node claims the members of its Raft membership. They have answered a handshake, so the address
//! in a mistyped `member add` is never claimed. A restored cluster also claims the initial voters
//! that it invites. If such a node already serves, the claim names member 0. It then stops only a
//! cluster that this process has founded recently.
//!
//! The same limit holds for an address that is only in the roster, because a `member update` may be
//! mistyped. An address in the membership is *proven*: the member has answered there.

use super::removals::Removals;
use crate::NodeState;
use crate::identity::Claim;
use crate::replica::Replica;
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::{ClusterUid, Membership, Nanos, NodeId, ReplicaId};

/// The shortest time between two warnings.
const WARNING_NS: u64 = 60_000_000_000;

/// Handles claims, and limits the rate of their warnings.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    next_warning: Nanos,
}

/// Whether a call to `node` at `address` is a claim.
pub(crate) fn is_claim(replica: &Replica, node: NodeId, address: &str) -> bool {
    let Some(member) = replica.raft().membership().member(node) else { return false };
    replica.is_member()
        && !replica.state().is_out_of_service()
        && replica.rows().roster().peer_address(member) == address
}

impl Claims {
    /// The cluster `by` has called this node as its `member`.
    pub fn claimed(&mut self, cx: &mut Context, member: NodeId, by: ClusterUid) {
        let is_own = by == cx.replica.cluster_uid() && !cx.replica.is_blank();
        if is_own || cx.replica.is_stopping() || beachdb_base::planted!(IgnoresClaims) {
            return;
        }

        let claim = Claim { member, by };
        if cx.replica.claimed(cx.now, claim) {
            yield_to(cx, claim);
        } else if !cx.replica.is_blank() && self.next_warning <= cx.now {
            self.next_warning = cx.now.plus(WARNING_NS);
            warn_of(claim);
        }
    }
}

/// Another node claims to lead the cluster in which this node is the only voter.
pub(crate) fn second_leader(cx: &mut Context, removals: &Removals, from: ReplicaId) {
    // The sender may be the one with old data. But a real leader had the vote of a third node,
    // which also has this node as a member.
    let (me, uid) = (cx.replica.id(), cx.replica.cluster_uid());
    let has_witness =
        cx.replica.peers().linked().values().any(|peer| {
            peer.replica != from && peer.cluster == uid && peer.known == me.incarnation
        });
    if !has_witness || removals.has_removed(from) {
        return;
    }

    let claim = Claim { member: me.node, by: uid };
    if cx.replica.lifecycle_mut().forked(claim) {
        yield_to(cx, claim);
    }
}

fn warn_of(Claim { member, by }: Claim) {
    if member == NodeId::ZERO {
        log::warn!(
            "cluster: a restored cluster with the same name waits for this node, which serves \
             another one; to join it, restart this node on an empty directory uid={by}"
        );
    } else {
        log::warn!(
            "cluster: another cluster with the same name has this node as a member, and may \
             serve clients too; if that cluster is obsolete, stop its nodes uid={by} member={member}"
        );
    }
}

/// A claim has changed the state of this node.
fn yield_to(cx: &mut Context, claim: Claim) {
    if cx.replica.state() == NodeState::Conflict {
        let reason = barrier::reason(&cx.replica).unwrap_or_default();
        log::error!("cluster: stopped serving because of a conflict reason={reason:?}");
    } else {
        log::warn!(
            "cluster: an existing cluster has this node as a member, so it founds no new one \
             uid={} what_helps={:?}",
            claim.by,
            barrier::replacement(&cx.replica, claim)
        );
        // The log begins like that of any node that joins.
        cx.replica.log_mut().bootstrap(Membership::new());
    }
}

impl Feature for Claims {}
