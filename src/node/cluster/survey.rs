//! Answers SURVEY, the one question about the cluster that a node belongs to.
//!
//! | Who asks | What it needs to know |
//! |---|---|
//! | `beachctl init` | Whether every node is free |
//! | A start with `--force-new-cluster` | Whether the old members still run |
//! | A restored node, in its [inquiry](super::inquiry) | Whether this node is its rival |
//! | A blank node with a [list](super::listed) | The uid of the cluster |
//!
//! Invariant: a question never stops a node that serves.

use super::Cluster;
use super::inquiry::{self, Inquiry};
use crate::NodeState;
use crate::replica::lineage::{self, Kinship};
use crate::replica::{Phase, Replica};
use crate::requests::context::Context;
use beachdb_base::{ClusterUid, Member, NodeId, ReplicaId};
use beachdb_proto::{Asker, Survey, SurveyReply};

/// How the cluster of this node relates to the data of the node that asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    /// It still has one of the members in that data.
    Source,
    /// It was restored or recovered from the same data.
    Descendant,
    Unrelated,
    /// The question names no data.
    Unknown,
}

fn replicas(members: &[(u64, u64)]) -> Vec<ReplicaId> {
    members
        .iter()
        .map(|&(node, incarnation)| ReplicaId { node: NodeId(node), incarnation })
        .collect()
}

fn relation(
    replica: &Replica,
    inquiry: &Inquiry,
    survey: &Survey,
    has_other_token: bool,
) -> Relation {
    // The mark names one member, which the other backup may lack. So the restored node also
    // compares all members of its own backup.
    let source = replicas(&survey.source);
    let kinship = lineage::of_cluster(replica.cluster_uid(), &source)
        .max(lineage::of_members(&replicas(inquiry.source()), &source));
    let needed = if has_other_token { Kinship::ByReplica } else { Kinship::ByNumber };

    if source.is_empty() {
        Relation::Unknown
    } else if kinship >= needed {
        Relation::Descendant
    } else if source.iter().any(|it| replica.raft().membership().replica(*it).is_some()) {
        Relation::Source
    } else {
        Relation::Unrelated
    }
}

/// The node's part of the reply.
pub(crate) fn answer(
    cx: &mut Context,
    cluster: &mut Cluster,
    survey: &Survey,
    has_other_token: bool,
) -> SurveyReply {
    // This comes first, because a node that inquires itself may yield to the asker.
    let relation = relation(&cx.replica, &cluster.inquiry, survey, has_other_token);
    let is_rival = survey.asker.as_ref().map(|asker| is_rival(cx, asker, relation));
    let is_related = matches!(relation, Relation::Source | Relation::Descendant);

    // Both clusters serve the same data, so this side reports it too.
    if let Some(Asker { serving_uid: Some(uid), cluster: name, address, .. }) = &survey.asker
        && is_related
        && *uid != cx.replica.cluster_uid().0
        && *name == cx.replica.identity().cluster_id
        && has_running_cluster(&cx.replica)
        && cx.replica.lifecycle().barrier().is_none()
    {
        inquiry::report_rival(cx, &mut cluster.rivals, address, ClusterUid(*uid));
    }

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
        is_listening: waits && !cluster.formation.has_listened(cx.now),
        has_leader: has_running_cluster(replica),
        voters: replica.raft().membership().voters().map(|voter| voter.node.0).collect(),
        awaited: replica.rows().roster().awaited().map(|(node, _)| node.0).collect(),
        requires_login: replica.requires_login(),
        has_certificate_logins: false,
        is_rival,
        is_related: (relation != Relation::Unknown).then_some(is_related),
        token: None,
    }
}

/// Whether this node belongs to a cluster that has its majority.
pub(crate) fn has_running_cluster(replica: &Replica) -> bool {
    let has_majority = replica.is_alone()
        || replica.raft().leader().is_some()
        || replica.lifecycle().sends_clients_away();
    replica.is_member() && has_majority && !replica.state().is_out_of_service()
}

fn is_rival(cx: &mut Context, asker: &Asker, relation: Relation) -> bool {
    let (me, address) = (cx.replica.id(), &asker.address);
    let other = ReplicaId { node: NodeId(asker.node), incarnation: asker.incarnation };
    let has_other_name = asker.cluster != cx.replica.identity().cluster_id;
    if other == me || has_other_name || beachdb_base::planted!(IgnoresInquiries) {
        return false;
    }

    if matches!(relation, Relation::Source | Relation::Unrelated) {
        return false;
    }

    // This node may have asked before the other one started, so it cannot wait for its own answer.
    // An asker that already serves never yields.
    if cx.replica.lifecycle().is_inquiring() && (other < me || asker.serving_uid.is_some()) {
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
