//! [`Formation`]: forms a new cluster of several nodes, and explains why a node is not ready.
//!
//! ```text
//!  the blank node with the lowest number in --initial-cluster
//!    dials all ── is every one linked and blank? ──no──▶ waits, and reports for which nodes
//!                        │yes
//!          M0 := identities and addresses from the handshakes
//!          uid := the number drawn at start
//!          log.bootstrap(M0), a new Raft from it
//!                        └── Begin(uid, M0) ──▶ each other blank node that is a voter in M0
//!                                                 log.bootstrap(M0), a new Raft from it
//!                                                 └── Begin(uid, M0) to each linked blank member
//!
//!  a node that waits to be added
//!    the first APPEND, SNAPSHOT, or vote of a cluster that counts it ──▶ uid := that cluster's
//! ```
//!
//! A node is *blank* while its log is empty, its term is 0, and it knows of no members. It has not
//! voted or acknowledged anything, so it may join the cluster of any initial members.
//!
//! # Invariants
//! - Only a blank node begins its log, and only if the members include this replica (node and
//!   incarnation) as a voter. So a node whose disk was wiped never replaces its earlier
//!   incarnation.
//! - Only the node with the lowest number in the list forms the cluster, and only if *every* other
//!   one is linked and blank. So a node that finds an existing cluster never forms a second one.
//! - A node that has joined the cluster sends its initial members to each linked member that is
//!   blank, *before* anything else on that link. So the order in which nodes start, and crashes in
//!   between, do not matter.
//! - The initial members precede everything else in the log of a node, and are durable before its
//!   first vote. The uid of its cluster is durable before the node acknowledges anything, however
//!   the node has learned it.
//! - A node belongs to one cluster for as long as it has its log. It drops the messages of any
//!   other cluster, even one with the same name. Only a node that is still blank when it restarts
//!   belongs to none.
//!
//! # What it does not do
//! It does not add nodes to an existing cluster: that is a change of the membership
//! ([`members`](crate::cluster::members)). If two nodes were started with *different* lists, the
//! handshake (`server::peers`) detects it and refuses the connection. The same holds for a node
//! that waits to be added and one that is to form a cluster: the former is never reached, so no
//! cluster is formed with it.
//!
//! It does not protect the uid against a power loss of the node that forms, because Begin leaves
//! before that node's first group is durable. The node may then form the same members again, under
//! another uid. A member that has begun with the first uid is refused, and has to be replaced.
//! There are never two majorities.

use crate::replica::apply::has_too_many_range_deletes;
use crate::replica::machine::MachineState;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::checksum;

use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::types::PeerFacts;
use crate::{Action, Bootstrap, LinkStatus};
use beachdb_base::{ClusterUid, LogIndex, Member, MemberRole, Membership, NodeId, ReplicaId};
use beachdb_raft as raft;
use beachdb_raft::LogStore;
use std::fmt::Write;

/// The state of a node that may have to form or join a cluster.
#[derive(Debug, Default)]
pub(crate) struct Formation {
    /// The last reason not to form the cluster that was logged.
    logged_reason: String,
    /// The links to other nodes, as the driver last reported them.
    links: Vec<LinkStatus>,
}

fn names_and_addresses(members: &Membership) -> String {
    let name = |m: &Member| format!("{}@{}", m.replica, m.peer_address);
    members.members().map(name).collect::<Vec<_>>().join(",")
}

impl Formation {
    pub fn links(&self) -> &[LinkStatus] {
        &self.links
    }

    pub fn set_links(&mut self, links: Vec<LinkStatus>) {
        self.links = links;
    }

    /// A link to this replica is up.
    pub fn peer_up(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        facts: PeerFacts,
    ) {
        let blank = facts.blank;
        let other = facts.replica;
        cx.replica.peer_up(cx.now, facts);
        if blank {
            send_begin(cx, other);
        }
        self.try_to_form(cx, requests);
    }

    /// Handles the initial members that another member has sent.
    pub fn asked_to_begin(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        from: ReplicaId,
        cluster: ClusterUid,
        members: Membership,
    ) {
        if !cx.replica.cluster_uid().is_none() && cx.replica.cluster_uid() != cluster {
            log::warn!(
                "cluster: ignored the initial members of another cluster from={from} uid={cluster} own_uid={}",
                cx.replica.cluster_uid()
            );
        } else if !cx.replica.is_blank() || cx.replica.phase() != Phase::Running {
            log::debug!("cluster: ignored the initial members, they are already known from={from}");
        } else if let Err(error) = members.check() {
            log::warn!(
                "cluster: ignored an invalid list of initial members from={from} error={:?}",
                error.to_string()
            );
        } else if !members.is_voter(cx.replica.id()) {
            let me = cx.replica.id();
            let names = names(&members);
            log::warn!(
                "cluster: ignored a list of initial members without this node from={from} node={me} members={names}"
            );
        } else {
            self.begin(
                cx,
                requests,
                cluster,
                members,
                &format!("received the initial members from {from}"),
            );
        }
    }

    /// Forms the cluster, if this node has to do that and every other node is connected.
    fn try_to_form(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        let Bootstrap::Initial(list) = &cx.replica.config().bootstrap else { return };
        let me = cx.replica.id();
        let forms = list.keys().next() == Some(&me.node) && !cx.replica.identity().joining;
        if !forms || !cx.replica.is_blank() || cx.replica.phase() != Phase::Running {
            return;
        }
        let others = list.keys().filter(|node| **node != me.node);
        let Some(facts) =
            others.map(|node| cx.replica.peers().linked().get(node)).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        // A blank node with a cluster's uid has heard from that cluster. The cluster has formed
        // without this node, and will send its members.
        let is_new = |facts: &&PeerFacts| facts.blank && facts.cluster.is_none();
        let all_new = cx.replica.cluster_uid().is_none() && facts.iter().all(is_new);
        if !all_new && !beachdb_base::planted!(FormsBesideOthers) {
            self.log_why_not_formed(cx);
            return;
        }
        let mut members = Membership::new();
        let voter = |replica, peer: &str, client: &str| Member {
            replica,
            role: MemberRole::Voter,
            peer_address: peer.to_owned(),
            client_address: client.to_owned(),
        };
        members.insert(voter(
            me,
            &cx.replica.config().peer_address,
            &cx.replica.config().client_address,
        ));
        for facts in facts {
            members.insert(voter(facts.replica, &facts.peer_address, &facts.client_address));
        }
        match members.check() {
            Ok(()) => {
                let (cluster, why) = (
                    cx.replica.config().new_cluster,
                    "every node of --initial-cluster is connected",
                );
                self.begin(cx, requests, cluster, members, why);
            }
            Err(error) => log::error!("cluster: cannot be formed error={:?}", error.to_string()),
        }
    }

    fn log_why_not_formed(&mut self, cx: &mut Context<impl LogStore, impl StateMachine>) {
        let reason = self.waits_to_belong(cx).unwrap_or_default();
        if self.logged_reason != reason {
            log::warn!("cluster: not formed by this node reason={reason:?}");
            self.logged_reason = reason;
        }
    }

    /// Begins the log with these initial members.
    fn begin(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        cluster: ClusterUid,
        members: Membership,
        why: &str,
    ) {
        // A node that was started on the wrong directory also gets here.
        log::warn!(
            "cluster: formed a new cluster without data, use --join and --advertise-peer instead of --initial-cluster from now on name={:?} \
             uid={cluster} dir={:?} reason={why:?} members={}",
            cx.replica.identity().cluster_id,
            cx.replica.config().dir,
            names_and_addresses(&members)
        );
        cx.replica.begin_cluster(cx.now, cluster, members, &mut cx.out);
        let blank = cx.replica.peers().linked().values().filter(|f| f.blank).map(|f| f.replica);
        for to in blank.collect::<Vec<_>>() {
            send_begin(cx, to);
        }
        compare_list(&cx.replica);
        requests.tell_raft(cx, raft::Event::Tick);
        cx.replica.kick_log(cx.now);
    }

    /// What a node without members waits for, and what to do about it; `None` when it knows its
    /// members.
    pub fn waits_to_belong(
        &self,
        cx: &Context<impl LogStore, impl StateMachine>,
    ) -> Option<String> {
        if !cx.replica.raft().membership().is_empty() {
            return None;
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
            Bootstrap::Initial(list) if !cx.replica.identity().joining => list,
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
    fn why_no_leader(&self, cx: &Context<impl LogStore, impl StateMachine>) -> String {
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
        // A member that was down when it was removed never learns of that, but a majority of the
        // others knows.
        let others = here.iter().chain(&missing).filter(|m| m.replica != me).count();
        let denies = |m: &&&Member| {
            let linked = cx.replica.peers().linked().get(&m.replica.node);
            m.replica != me && linked.is_some_and(|f| !f.blank && f.known != me.incarnation)
        };
        if here.iter().filter(denies).count() > others / 2 {
            return format!(
                "this node is no longer a member of its cluster: it was removed, or replaced by a node with another disk. Stop it. To add \
                 it again, run beachd rejoin --data-dir {}",
                cx.replica.config().dir.display()
            );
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
    fn why_leader_not_reached(&self, cx: &Context<impl LogStore, impl StateMachine>) -> String {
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

    pub fn not_ready_reason(
        &self,
        cx: &Context<impl LogStore, impl StateMachine>,
    ) -> Option<String> {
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
            _ if replay.done => cx.replica.awaits_majority().then(|| cx.replica.why_no_majority()),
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

impl<L, S> Feature<L, S> for Formation {}

/// The nodes to connect to, with their addresses: the other members, or those of
/// `--initial-cluster` while no members are known.
pub(crate) fn wants_links(
    replica: &Replica<impl LogStore, impl MachineState>,
) -> impl Iterator<Item = (NodeId, &str)> {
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

/// A checksum of the node numbers in `--initial-cluster`, while this node is blank and may form the
/// cluster from that list. Otherwise it is 0.
pub(crate) fn list_check(replica: &Replica<impl LogStore, impl MachineState>) -> u32 {
    match &replica.config().bootstrap {
        Bootstrap::Initial(list) if replica.is_blank() && !replica.identity().joining => {
            let numbers: Vec<u8> = list.keys().flat_map(|node| node.0.to_be_bytes()).collect();
            checksum::crc32c(&numbers).max(1)
        }
        _ => 0,
    }
}

/// Logs that `--initial-cluster` is ignored, if it differs from the members in the directory.
pub(crate) fn compare_list(replica: &Replica<impl LogStore, impl MachineState>) {
    let (Bootstrap::Initial(list), members) =
        (&replica.config().bootstrap, replica.raft().membership())
    else {
        return;
    };
    let differs = !members.members().map(|m| m.replica.node).eq(list.keys().copied());
    if !members.is_empty() && differs {
        log::info!(
            "cluster: ignoring --initial-cluster, this directory already belongs to a cluster members={}",
            names(members)
        );
    }
}

/// The initial members, if they are still known and this replica is one of them. A replica that
/// `recover` has turned into a new cluster is not. They are sent even if the start of the log is
/// gone, because no entry names them.
fn first_members(replica: &Replica<impl LogStore, impl MachineState>) -> Option<&Membership> {
    let (set_at, members) = replica.raft().membership_at(LogIndex::ZERO)?;
    let mine = members.is_voter(replica.id()) || beachdb_base::planted!(BeginByRecovered);
    (*set_at == LogIndex::ZERO && mine).then_some(members)
}

/// Sends the initial members to a blank replica, if it is one of them and is still a member.
fn send_begin(cx: &mut Context<impl LogStore, impl MachineState>, to: ReplicaId) {
    let belongs = beachdb_base::planted!(BeginByRecovered)
        || cx.replica.raft().membership().replica(to).is_some();
    let first = first_members(&cx.replica).filter(|members| belongs && members.is_voter(to));
    if let Some(members) = first.cloned() {
        cx.out.push(Action::Begin { to, cluster: cx.replica.cluster_uid(), members });
    }
}

fn names(members: &Membership) -> String {
    let names: Vec<String> = members.members().map(|m| m.replica.to_string()).collect();
    names.join(",")
}
