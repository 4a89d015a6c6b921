//! [`Readiness`]: explains why a node is not ready, and what to do about it.

use crate::replica::Phase;
use crate::replica::apply::has_too_many_range_deletes;
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::{Bootstrap, LinkStatus, NodeState};
use beachdb_base::{Member, MemberRole, NodeId};
use std::fmt::Write;

const LISTENING: &str =
    "listening for the members of an existing cluster before it founds a new one";

/// The facts for an explanation that only the driver knows.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// The links to other nodes, as the driver last reported them.
    links: Vec<LinkStatus>,
}

impl Readiness {
    pub fn links(&self) -> &[LinkStatus] {
        &self.links
    }

    pub fn set_links(&mut self, links: Vec<LinkStatus>) {
        self.links = links;
    }

    /// What a node without members waits for, and what to do about it; `None` when it knows its
    /// members.
    pub fn waits_to_belong(&self, cx: &Context) -> Option<String> {
        if !cx.replica.raft().membership().is_empty() {
            return None;
        }
        if cx.replica.state() == NodeState::Blank {
            return Some(LISTENING.to_owned());
        }
        if let Some(claim) = cx.replica.lifecycle().claim() {
            return Some(format!(
                "this node is member {} of an existing cluster, uid {}, but {} has no data. If its \
                 old data still exists, start it on that directory. Otherwise {}. To found a new \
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
            Bootstrap::Join => {
                return Some(format!("waiting to be added to cluster {cluster}: run {add}"));
            }
            _ if cx.replica.identity().joining => {
                return Some(format!("waiting to be added to cluster {cluster}: run {add}"));
            }
            _ => {
                return Some(format!(
                    "this directory was created for a cluster of several nodes, but the node never became a member of one. Start beachd \
                     with the original --initial-cluster, or add the node to cluster {cluster} with {add}"
                ));
            }
        };
        match list.first_key_value() {
            Some((first, address)) if *first != me.node => Some(format!(
                "waiting for node {first} at {address} to form the cluster: it has the lowest node id in --initial-cluster"
            )),
            _ => {
                let missing = list
                    .iter()
                    .filter(|(node, _)| **node != me.node)
                    .filter(|(node, _)| !cx.replica.peers().linked().contains_key(node));
                if missing.clone().next().is_none() {
                    return Some(LISTENING.to_owned());
                }
                let mut text =
                    "waiting for every node of --initial-cluster before the cluster is formed:"
                        .to_owned();
                for (n, (node, address)) in missing.clone().enumerate() {
                    let comma = if n == 0 { "" } else { "," };
                    write!(text, "{comma} node {node} at {address}").expect("a String takes it");
                }
                text.push_str(" not reached yet");
                Some(text + &self.why_not_reached(missing.map(|(node, _)| *node)))
            }
        }
    }

    /// Why there is no leader, as far as this node can tell.
    fn why_no_leader(&self, cx: &Context) -> String {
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

        // Older versions send no notice of a removal. Their handshakes suggest it, but they may
        // reflect an entry that is not committed.
        let others = here.iter().chain(&missing).filter(|m| m.replica != me).count();
        let denies = |m: &&&Member| {
            let linked = cx.replica.peers().linked().get(&m.replica.node);
            m.replica != me && linked.is_some_and(|f| !f.blank && f.known != me.incarnation)
        };
        if here.iter().filter(denies).count() > others / 2 {
            return barrier::removal_advice(&cx.replica);
        }
        if here.len() >= needed {
            return "no leader is elected yet".to_owned();
        }
        let mut text = format!(
            "no leader can be elected: {needed} of the {voters} voters are needed, but this node reaches only {}, including itself; start \
             or reconnect one of:",
            here.len()
        );
        for (n, m) in missing.iter().enumerate() {
            let comma = if n == 0 { "" } else { "," };
            let node = m.replica.node;
            write!(text, "{comma} node {node} at {}", m.peer_address).expect("a String takes it");
        }
        text + &self.why_not_reached(missing.iter().map(|m| m.replica.node))
    }

    /// Why this node cannot reach the leader from which it receives messages. The text is empty if
    /// the link is up, or has not failed yet.
    fn why_leader_not_reached(&self, cx: &Context) -> String {
        let leader = cx.replica.raft().leader().map(|leader| leader.node);
        let leader = leader.filter(|node| !cx.replica.peers().linked().contains_key(node));
        let is_to = |link: &&LinkStatus| {
            link.lane == "raft" && leader.is_some_and(|leader| leader.0 == link.node)
        };
        match self.links.iter().find(is_to) {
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
    fn why_not_reached(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        let mut text = String::new();
        for node in nodes {
            let link = self.links.iter().find(|link| link.node == node.0 && link.lane == "raft");
            if let Some(why) = link.and_then(|link| link.last_error.as_ref()) {
                write!(text, "; node {node}: {why}").expect("a String takes it");
            }
        }
        text
    }

    pub fn not_ready_reason(&self, cx: &Context) -> Option<String> {
        match cx.replica.phase() {
            Phase::Draining | Phase::Closing => {
                return Some("shutting down".to_owned());
            }
            Phase::Stopped => return Some("stopped".to_owned()),
            Phase::Running => {}
        }
        if let Some(lost) = cx.replica.space().data_dir().lost() {
            return Some(lost.to_owned());
        }
        if let Some(reason) = barrier::reason(&cx.replica) {
            return Some(reason);
        }
        if cx.replica.raft().leader().is_none() {
            return Some(self.waits_to_belong(cx).unwrap_or_else(|| self.why_no_leader(cx)));
        }
        if let Some(reason) = cx.replica.apply().stuck() {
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
            _ if replay.done => None,
            None => {
                let why = self.why_leader_not_reached(cx);
                Some(format!("waiting for the commit index of the leader{why}"))
            }
            Some(to) => Some(format!(
                "replaying the log: at entry {applied} of {to}, started at {}",
                replay.from_index
            )),
        }
    }
}
