//! Answers SURVEY, the one question about the cluster that a node belongs to.
//!
//! | Who asks | What it needs to know |
//! |---|---|
//! | `beachctl init` | Whether every node is free |
//! | A start with `--force-new-cluster` | Whether the old members still run |
//! | A restored node, in its [inquiry](super::inquiry) | Whether this node is its rival |
//!
//! Invariant: a question never stops a node that serves.

use super::formation::Formation;
use super::inquiry;
use crate::NodeState;
use crate::replica::{Phase, Replica};
use crate::requests::context::Context;
use beachdb_base::{Member, NodeId, ReplicaId};
use beachdb_proto::internal::{Asker, SurveyReply};

/// The node's part of the reply. Only an inquiry has an `asker`.
pub(crate) fn answer(
    cx: &mut Context,
    formation: &mut Formation,
    asker: Option<&Asker>,
) -> SurveyReply {
    // This comes first, because a node that inquires itself may yield to the asker.
    let is_rival = asker.map(|asker| is_rival(cx, asker));

    // A node is free until a cluster has called it in any way.
    let replica = &cx.replica;
    let is_called = replica.lifecycle().claim().is_some()
        || !replica.cluster_uid().is_none()
        || replica.peers().linked().values().any(|facts| !facts.blank);
    let waits = replica.state() == NodeState::Joining && replica.phase() == Phase::Running;

    SurveyReply {
        node: replica.id().node.0,
        cluster: replica.identity().cluster_id.clone(),
        uid: replica.cluster_uid().0,
        state: replica.state().name().to_owned(),
        is_free: waits && replica.is_blank() && !is_called,
        is_listening: waits && !formation.has_listened(cx.now),
        has_leader: has_running_cluster(replica),
        voters: replica.raft().membership().voters().map(|voter| voter.node.0).collect(),
        awaited: replica.rows().roster().awaited().map(|(node, _)| node.0).collect(),
        requires_login: replica.requires_login(),
        has_certificate_logins: false,
        is_rival,
    }
}

/// Whether this node belongs to a cluster that has its majority.
pub(crate) fn has_running_cluster(replica: &Replica) -> bool {
    let has_majority = replica.is_alone()
        || replica.raft().leader().is_some()
        || replica.lifecycle().sends_clients_away();
    replica.is_member() && has_majority && !replica.state().is_out_of_service()
}

fn is_rival(cx: &mut Context, asker: &Asker) -> bool {
    let (me, address) = (cx.replica.id(), &asker.address);
    let other = ReplicaId { node: NodeId(asker.node), incarnation: asker.incarnation };
    let has_other_name = asker.cluster != cx.replica.identity().cluster_id;
    if other == me || has_other_name || beachdb_base::planted!(IgnoresInquiries) {
        return false;
    }

    // This node may have asked before the other one started, so it cannot wait for its own answer.
    if cx.replica.lifecycle().is_inquiring() && other < me {
        inquiry::yield_to(cx, other.node);
        return false;
    }

    // The old cluster still has the asking node, even if the restore has changed its number.
    let is_asker = |member: &Member| {
        member.replica.node == other.node
            || cx.replica.rows().roster().peer_address(member) == address
    };
    let mut members = cx.replica.raft().membership().members();
    let is_old_cluster = members.any(|member| member.replica != me && is_asker(member));
    if is_old_cluster || !has_running_cluster(&cx.replica) {
        return false;
    }

    // Restored data must not yield to a cluster that may be empty.
    if cx.replica.lifecycle().was_founded_empty() {
        log::warn!(
            "cluster: a restored node with the same cluster name has this address in its backup, \
             and serves clients too; stop the cluster that is obsolete at={address}"
        );
        return false;
    }
    true
}
