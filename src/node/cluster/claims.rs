//! [`Claims`]: keeps a member that has lost its disk from serving a second cluster.
//!
//! kubeadm's first member lists only itself, so its flags cannot distinguish a lost disk from a
//! first start. The other members can: they keep dialing it, and each such call is a *claim*.
//!
//! | The claimed node | Effect |
//! |---|---|
//! | is blank | It never founds a cluster, and waits to be replaced |
//! | has founded a cluster without data, and is its only voter | It stops serving |
//! | belongs to any other cluster | It logs a warning, and reports a [rival](super::rivals) |
//!
//! The same member may return on a disk image from before its cluster grew. It then leads alone,
//! under the cluster's own uid. It stops serving when a member refuses it as [`outdated`].
//!
//! A node claims the members of its Raft membership. They have answered a handshake, so the address
//! in a mistyped `member add` is never claimed. A restored cluster also claims the initial voters
//! that it invites. If such a node already serves, the claim names member 0. It then stops only a
//! cluster that this process has founded recently.
//!
//! The same limit holds for an address that is only in the roster, because a `member update` may be
//! mistyped. An address in the membership is *proven*: the member has answered there.

use super::rivals::Rivals;
use crate::NodeState;
use crate::identity::Claim;
use crate::replica::Replica;
use crate::requests::barrier;
use crate::requests::context::Context;
use beachdb_base::{LogIndex, Membership, Nanos, NodeId, ReplicaId};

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

    // The unapplied entries may contain the member's name. A claim without that name could stop a
    // node of an unrelated cluster.
    let is_replaying =
        !replica.has_caught_up() && replica.machine().applied().0 < replica.raft().commit();
    replica.is_member()
        && !is_replaying
        && !replica.state().is_out_of_service()
        && replica.rows().roster().peer_address(member) == address
}

impl Claims {
    /// A cluster has called this node as its member. The claim `is_named` if it has the node's
    /// name. The caller's peer `address` is empty if it is unknown.
    pub fn claimed(
        &mut self,
        cx: &mut Context,
        rivals: &mut Rivals,
        claim: Claim,
        is_named: bool,
        address: &str,
    ) {
        let is_own = claim.by == cx.replica.cluster_uid() && !cx.replica.is_blank();
        if is_own || cx.replica.is_stopping() || beachdb_base::planted!(IgnoresClaims) {
            return;
        }

        if cx.replica.claimed(cx.now, claim, is_named) {
            return yield_to(cx, claim);
        }
        if cx.replica.is_blank() {
            return;
        }
        rivals.note(cx.now, address, claim.by);
        if self.next_warning <= cx.now {
            self.next_warning = cx.now.plus(WARNING_NS);
            warn_of(claim);
        }
    }
}

/// Another node leads the cluster in which this node is the only voter. Either may have old data.
pub(crate) fn second_leader(cx: &Context, rivals: &mut Rivals, from: ReplicaId) {
    let Some(facts) = cx.replica.peers().linked().get(&from.node) else { return };
    if rivals.note(cx.now, &facts.peer_address, facts.cluster) {
        log::error!(
            "cluster: another node leads this cluster too, one of the two runs on an old copy of \
             its data node={from}"
        );
    }
}

/// A member has committed a membership after the entry `since`, in which this node votes.
pub(crate) fn outdated(cx: &mut Context, since: LogIndex) {
    // This node may have added that membership itself while its HELLO was in transit.
    if cx.replica.alone_since() != Some(since) {
        return;
    }

    let claim = Claim { member: cx.replica.id().node, by: cx.replica.cluster_uid() };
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
            "cluster: an existing cluster has this node as a member, so it forms no new one \
             uid={} what_helps={:?}",
            claim.by,
            barrier::replacement(&cx.replica, claim)
        );
        // The log begins like that of any node that joins.
        cx.replica.log_mut().bootstrap(Membership::new());
    }
}
