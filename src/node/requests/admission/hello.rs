//! HELLO: whether a client speaks this node's protocol, and expects its cluster.

use crate::replica::Replica;
use crate::{Bootstrap, Identity};
use beachdb_base::{ClusterUid, Nanos, RegionId};
use beachdb_proto as proto;
use beachdb_proto::{ClusterIdentity, ErrorCode, HelloReply, HelloRequest, Refusal, Response};

pub(crate) fn reply(
    replica: &Replica,
    now: Nanos,
    hello: &HelloRequest<'_>,
) -> Result<Response, Refusal> {
    if hello.choose_version().is_none() {
        let min = hello.min_version;
        let max = hello.max_version;
        let ours = proto::PROTOCOL_VERSION;
        let message = format!(
            "the client supports protocol versions {min} to {max}, but this server uses version {ours}"
        );
        return Err(Refusal::new(ErrorCode::BadVersion, proto::Effect::None, message));
    }
    check_cluster(replica, now, hello.cluster)?;

    let Identity { node_id, cluster_id, .. } = &replica.identity();
    let mut reply = HelloReply::with_limits(*node_id, cluster_id, replica.config().idle_timeout_ms);
    // A cluster that was formed without a uid must not look like a node that waits to join.
    if !replica.cluster_uid().is_none() || replica.is_blank() {
        let members = replica.raft().membership().members().map(|member| member.replica);
        ClusterIdentity::new(replica.cluster_uid(), members).add_to(&mut reply);
    }

    let own = replica.rows().regions().own();
    let joins_region = replica.config().root.is_some()
        || replica.config().bootstrap == Bootstrap::Join && RegionId::in_name(cluster_id).is_some();
    Ok(Response::Hello(match replica.regions().knows_own() {
        true if own.epoch > 0 || replica.regions().is_beside_others() => reply.in_region(own.id),
        false if joins_region || replica.rows().regions().id().is_some() => {
            reply.in_region(RegionId::ZERO)
        }
        _ => reply,
    }))
}

/// Refuses a client that expects another cluster. It names one by `NAME`, `UID`, or `NAME/UID`.
fn check_cluster(replica: &Replica, now: Nanos, expected: &str) -> Result<(), Refusal> {
    let name = &replica.identity().cluster_id;
    let uid = cluster_uid(replica);
    let after_name = expected.strip_prefix(name).and_then(|rest| rest.strip_prefix('/'));
    let expected_uid =
        Some(after_name.unwrap_or(expected)).filter(|text| ClusterUid::is_spelled(text));
    if expected.is_empty()
        || expected == name
        || expects_first_region(replica, expected)
        || uid.as_deref().is_some_and(|uid| expected_uid == Some(uid))
    {
        return Ok(());
    }
    // A new replica of a further region cannot know the name of region 1 yet.
    let is_new_region = replica.config().root.is_some() && !replica.regions().knows_own();
    if is_new_region || expected_uid.is_some() && uid.is_none() && replica.is_blank() {
        // After `BUSY`, the client tries its next endpoint.
        let message = "turn: this node does not belong to a cluster yet; ask another node";
        return Err(Refusal::new(ErrorCode::Busy, proto::Effect::None, message));
    }
    let uid =
        uid.filter(|_| expected_uid.is_some()).map_or_else(String::new, |uid| format!("/{uid}"));
    let expected = expected.escape_debug();
    let newness = replica.peers().newness(now);
    let message =
        format!("this is cluster {name}{uid}, but the client expects {expected}{newness}");
    Err(Refusal::new(ErrorCode::WrongCluster, proto::Effect::None, message))
}

/// Whether a client names region 1, which stands for the whole cluster, at the port of another
/// region.
fn expects_first_region(replica: &Replica, expected: &str) -> bool {
    let regions = replica.rows().regions();
    let name = regions.own().id.first_name(&replica.identity().cluster_id);
    let uid = regions.first_uid();
    let has_uid = || [uid.to_string(), format!("{name}/{uid}")].contains(&expected.to_owned());
    expected == name || !uid.is_none() && has_uid()
}

pub(crate) fn cluster_uid(replica: &Replica) -> Option<String> {
    Some(replica.cluster_uid())
        .filter(|cluster| !cluster.is_none())
        .map(|cluster| cluster.to_string())
}
