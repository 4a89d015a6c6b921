//! Explains why a node is not ready, and what to do about it.

use super::removals::are_most_other_voters;
use crate::replica::apply::has_too_many_range_deletes;
use crate::replica::{Phase, Replica};
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::{Bootstrap, LinkStatus, NodeState};
use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};
use std::fmt::Write;

const LISTENING: &str =
    "listening for the members of an existing cluster before it forms a new one";

/// What a node without members waits for, and what to do about it; `None` when it knows its
/// members.
pub(crate) fn waits_to_belong(cx: &Context) -> Option<String> {
    if !cx.replica.raft().membership().is_empty() {
        return None;
    }
    if cx.replica.state() == NodeState::Blank {
        return Some(LISTENING.to_owned());
    }
    if let Some(hash) = cx.replica.lifecycle().seed_hash() {
        return Some(waits_with_seed(cx, hash));
    }
    if let Some(claim) = cx.replica.lifecycle().claim() {
        return Some(format!(
            "this node is member {} of an existing cluster, uid {}, but {} has no data. If its \
             old data still exists, start it on that directory. Otherwise {}. To form a new \
             cluster instead, stop the old members, and start this node on an empty directory",
            claim.member,
            claim.by,
            cx.replica.config().dir.display(),
            barrier::replacement(&cx.replica, claim)
        ));
    }
    let me = cx.replica.id();
    let linked = cx.replica.peers().linked().values();
    if let Some(facts) = linked.clone().find(|f| f.known != 0 && f.known != me.incarnation) {
        return Some(format!(
            "the cluster knows node {} with incarnation {:016x}, but this directory has incarnation {:016x}. If the data of the node \
             is in another directory than {}, start it with that --data-dir. If its disk is new or was wiped, run beachctl member \
             replace {}",
            me.node,
            facts.known,
            me.incarnation,
            cx.replica.config().dir.display(),
            me.node
        ));
    }
    let peer_address = &cx.replica.config().peer_address;
    let add = format!("beachctl member add {}={peer_address}", me.node);
    if let Some(facts) = linked.clone().find(|f| !f.blank) {
        return Some(format!(
            "node {} at {} already belongs to a cluster, and this node is not a member of it: add it there with {add}",
            facts.replica.node, facts.peer_address
        ));
    }
    let cluster = &cx.replica.identity().cluster_id;
    let list = match &cx.replica.config().bootstrap {
        Bootstrap::Initial(list) if cx.replica.state() == NodeState::Forming => list,
        bootstrap if *bootstrap == Bootstrap::Join || cx.replica.identity().joining => {
            return Some(format!(
                "waiting to be added to cluster {cluster}: to create a new cluster, use beachctl \
                 init; to join an existing one, run {add}"
            ));
        }
        _ => {
            return Some(format!(
                "this directory was created for a cluster of several nodes, but the node never became a member of one. Start beachd \
                 with the original --initial-cluster, or add the node to cluster {cluster} with {add}"
            ));
        }
    };
    if let Some((first, address)) = list.first_key_value()
        && *first != me.node
    {
        return Some(format!(
            "waiting for node {first} at {address} to form the cluster: it has the lowest node id in --initial-cluster"
        ));
    }

    let is_missing = |node| node != me.node && !cx.replica.peers().linked().contains_key(&node);
    let listed = list.iter().map(|(node, address)| (*node, address.as_str()));
    let missing: Vec<_> = listed.filter(|(node, _)| is_missing(*node)).collect();
    if missing.is_empty() {
        return Some(LISTENING.to_owned());
    }
    Some(format!(
        "waiting for every node of --initial-cluster before the cluster is formed:{} not reached yet{}",
        names(&missing),
        why_not_reached(cx, &missing)
    ))
}

fn waits_with_seed(cx: &Context, hash: u64) -> String {
    let mut missing: Vec<_> = wants_links(&cx.replica).collect();
    missing.retain(|(node, _)| !cx.replica.peers().linked().contains_key(node));
    format!(
        "this node has imported data with the hash {hash:016x}, and waits for a majority of its \
         members with the same data. Restore the same etcd backup with the same member list on each \
         of them. To join a cluster that still runs, remove this member and add it again{}",
        why_not_reached(cx, &missing)
    )
}

/// Why there is no leader, as far as this node can tell.
fn why_no_leader(cx: &Context) -> String {
    let me = cx.replica.id();
    let members = cx.replica.raft().membership();
    let voters = members.voter_count();
    let reached = |m: &&Member| {
        let linked = cx.replica.peers().linked().get(&m.replica.node);
        m.replica == me || linked.is_some_and(|facts| facts.replica == m.replica)
    };
    let needed = voters / 2 + 1;
    let (here, missing): (Vec<&Member>, Vec<&Member>) =
        members.members().filter(|m| m.role == MemberRole::Voter).partition(reached);

    // The handshakes suggest a removal, but they may reflect an entry that is not committed.
    let denies = |voter: ReplicaId| {
        let linked = cx.replica.peers().linked().get(&voter.node);
        linked.is_some_and(|it| it.replica == voter && !it.blank && it.known != me.incarnation)
    };
    if are_most_other_voters(cx.replica.raft(), denies) {
        return barrier::removal_advice(&cx.replica);
    }
    // One voter may be wrong, and this node may then have the only current data.
    if let Some(voter) = members.voters().find(|voter| denies(*voter)) {
        return format!(
            "no leader is elected, and node {0} does not have this node as a member. Either this \
             node was removed, or node {0} runs on an old copy of its data. Start any other voters \
             that are down. Keep this node's data until you have compared it with that of node {0}",
            voter.node
        );
    }
    if here.len() >= needed {
        return "no leader is elected yet".to_owned();
    }
    let missing: Vec<_> = missing.iter().map(|m| (m.replica.node, &m.peer_address[..])).collect();
    format!(
        "no leader can be elected: {needed} of the {voters} voters are needed, but this node reaches only {}, including itself; start \
         or reconnect one of:{}{}",
        here.len(),
        names(&missing),
        why_not_reached(cx, &missing)
    )
}

/// The nodes with their addresses, each after a space.
fn names(nodes: &[(NodeId, &str)]) -> String {
    let name = |(node, address): &(NodeId, &str)| format!(" node {node} at {address}");
    nodes.iter().map(name).collect::<Vec<_>>().join(",")
}

/// Why this node cannot reach the leader from which it receives messages. The text is empty if
/// the link is up, or has not failed yet.
fn why_leader_not_reached(cx: &Context) -> String {
    let leader = cx.replica.raft().leader().map(|leader| leader.node);
    let leader = leader.filter(|node| !cx.replica.peers().linked().contains_key(node));
    let is_to = |link: &&LinkStatus| {
        link.lane == "raft" && leader.is_some_and(|leader| leader.0 == link.node)
    };
    match cx.links.iter().find(is_to) {
        Some(LinkStatus { node, address, .. }) if address.is_empty() => format!(
            "; node {node} is the leader, but does not advertise an address to other nodes: restart it with --advertise-peer HOST:PORT"
        ),
        Some(LinkStatus { node, address, last_error: Some(why), .. }) => format!(
            "; node {node} is the leader, but is not reached at {address}: {why}. If other nodes cannot reach it there, restart it \
             with another --peer-listen, or with --advertise-peer"
        ),
        _ => String::new(),
    }
}

/// The driver's errors from dialing these nodes. A node may be running and refuse this one.
fn why_not_reached(cx: &Context, nodes: &[(NodeId, &str)]) -> String {
    let mut text = String::new();
    for (node, _) in nodes {
        let link = cx.links.iter().find(|link| link.node == node.0 && link.lane == "raft");
        if let Some(why) = link.and_then(|link| link.last_error.as_ref()) {
            write!(text, "; node {node}: {why}").expect("a String takes it");
        }
    }
    text
}

pub(crate) fn not_ready_reason(cx: &Context) -> Option<String> {
    match cx.replica.phase() {
        Phase::Draining | Phase::Closing => {
            return Some("shutting down".to_owned());
        }
        Phase::Stopped => return Some("stopped".to_owned()),
        Phase::Running => {}
    }
    if let Some(lost) = cx.replica.space.data_dir.lost() {
        return Some(lost.to_owned());
    }
    if let Some(reason) = barrier::reason(&cx.replica) {
        return Some(reason);
    }
    let lifecycle = cx.replica.lifecycle();
    let unhealthy = lifecycle.unhealthy().map(|it| it.to_string());
    if cx.replica.raft().leader().is_none() {
        if lifecycle.sends_clients_away() {
            return unhealthy;
        }
        return Some(waits_to_belong(cx).unwrap_or_else(|| why_no_leader(cx)));
    }
    if let Some(reason) = cx.replica.apply.stuck() {
        return Some(reason.to_owned());
    }
    if has_too_many_range_deletes(cx.replica.machine()) {
        return Some(
            "log entries are not applied until compaction catches up with range deletes".into(),
        );
    }
    if cx.replica.receiver().is_installing() {
        return Some("installing a snapshot".to_owned());
    }
    let replay = cx.replica.replay_status();
    let applied = cx.replica.machine().applied().0;
    match replay.to_index {
        _ if replay.done => unhealthy,
        None => {
            let why = why_leader_not_reached(cx);
            Some(format!("waiting for the commit index of the leader{why}"))
        }
        Some(to) => Some(format!(
            "replaying the log: at entry {applied} of {to}, started at {}",
            replay.from_index
        )),
    }
}

/// The nodes to connect to, with their addresses: the other members, or those of
/// `--initial-cluster` while no members are known.
pub(crate) fn wants_links(replica: &Replica) -> impl Iterator<Item = (NodeId, &str)> {
    let members = replica.raft().membership();
    let list = match &replica.config().bootstrap {
        Bootstrap::Initial(list) if members.is_empty() => Some(list),
        _ => None,
    };
    let me = replica.identity().node_id;
    let members =
        members.members().map(|m| (m.replica.node, replica.rows().roster().peer_address(m)));
    let list = list.into_iter().flatten().map(|(node, address)| (*node, address.as_str()));
    members.chain(list).filter(move |(node, _)| *node != me)
}
