//! How a new cluster of several nodes begins, and what a node that does not belong to one waits
//! for.
//!
//! ```text
//!  lowest number of --initial-cluster, blank          the others of the list, blank
//!    dials all ── every one linked and blank? ──no──▶ waits, and says for whom
//!                        │yes
//!          M0 := identities and addresses from the handshakes
//!          uid := the number drawn at start
//!          log.bootstrap(M0), a new Raft from it
//!                        └── Begin(uid, M0) ────────▶ holds me as a voter? log.bootstrap(M0), a new Raft from it
//!                                                      └── Begin(uid, M0) to whoever is linked and still blank
//!
//!  waits to be added ◀── the first APPEND, SNAPSHOT, or vote of a cluster that counts it: uid := that cluster's
//! ```
//!
//! A node is *blank* while its log is empty, its term is 0, and it knows of no members. It has not
//! voted or acknowledged anything, so it may join the cluster of any initial members.
//!
//! # Invariants
//! - Only a blank node begins, and only with members that hold this very replica (node and
//!   incarnation) as a voter. So a node whose disk was wiped never takes the place of the one it
//!   was.
//! - Only the node with the lowest number in the list forms the cluster, and only if *every* other
//!   one is linked and blank. So a node that finds an existing cluster never forms a second one.
//! - A node that has joined the cluster sends its initial members to each linked member that is
//!   blank, *before* anything else on that link. So the order in which nodes start, and crashes in
//!   between, do not matter.
//! - The initial members precede everything else in the log of a node, and are durable before its
//!   first vote. So is the uid of its cluster, however the node came to it: the uid is durable
//!   before the node acknowledges anything.
//! - A node belongs to one cluster for as long as it has its log. What comes from another one,
//!   whatever its name, is dropped. Only a node that is still blank when it starts again belongs to
//!   none.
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

use crate::cluster::Cluster;
use crate::replica::raft::peers::names;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::types::PeerFacts;
use crate::{Action, Bootstrap, LinkStatus};
use beachdb_base::recorder::TraceEvent;
use beachdb_base::{
    ClusterUid, LogIndex, Member, MemberRole, Membership, Nanos, NodeId, ReplicaId,
};
use beachdb_raft as raft;
use beachdb_raft::{HardState, LogStore, Raft};
use std::fmt::Write;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Formation {
    /// The last reason not to form that was logged.
    said: String,
}

fn names_and_addresses(members: &Membership) -> String {
    let name = |m: &Member| format!("{}@{}", m.replica, m.peer_address);
    members.members().map(name).collect::<Vec<_>>().join(",")
}

impl Cluster {
    /// A link to this replica is up.
    pub(crate) fn peer_up<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        facts: PeerFacts,
        out: &mut Vec<Action>,
    ) {
        let blank = facts.blank;
        let other = facts.replica;
        replica.peers.features.insert(other, facts.features);
        if replica.peers.linked.insert(other.node, facts).is_none() {
            replica.trace.record(now, TraceEvent::PeerUp { node: other.node.0 });
        }
        let (members, linked) = (replica.raft.membership(), &replica.peers.linked);
        replica.peers.features.retain(|of, _| {
            members.replica(*of).is_some() || linked.get(&of.node).is_some_and(|f| f.replica == *of)
        });
        if blank {
            replica.tell_to_begin(other, out);
        }
        self.try_to_form(replica, requests, now, out);
    }

    /// A member that has begun says with whom.
    pub(crate) fn asked_to_begin<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        from: ReplicaId,
        cluster: ClusterUid,
        members: Membership,
        out: &mut Vec<Action>,
    ) {
        if !replica.cluster_uid.is_none() && replica.cluster_uid != cluster {
            log::warn!(
                "cluster: ignored the initial members of another cluster from={from} uid={cluster} own_uid={}",
                replica.cluster_uid
            );
        } else if !replica.is_blank() || replica.phase != Phase::Running {
            log::debug!("cluster: ignored the initial members, they are already known from={from}");
        } else if let Err(error) = members.check() {
            log::warn!(
                "cluster: ignored an invalid list of initial members from={from} error={:?}",
                error.to_string()
            );
        } else if !members.is_voter(replica.id()) {
            let (me, names) = (replica.id(), names(&members));
            log::warn!(
                "cluster: ignored a list of initial members without this node from={from} node={me} members={names}"
            );
        } else {
            self.begin(
                replica,
                requests,
                now,
                cluster,
                members,
                &format!("received the initial members from {from}"),
                out,
            );
        }
    }

    /// Forms the cluster, if this node has to do that and every other node is connected.
    fn try_to_form<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let Bootstrap::Initial(list) = &replica.config.bootstrap else { return };
        let me = replica.id();
        let forms = list.keys().next() == Some(&me.node) && !replica.identity.joining;
        if !forms || !replica.is_blank() || replica.phase != Phase::Running {
            return;
        }
        let others = list.keys().filter(|node| **node != me.node);
        let Some(facts) =
            others.map(|node| replica.peers.linked.get(node)).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        // One that is blank and has a cluster's uid has heard from that cluster: it has begun
        // without us, and will tell us.
        let is_new = |facts: &&PeerFacts| facts.blank && facts.cluster.is_none();
        let all_new = replica.cluster_uid.is_none() && facts.iter().all(is_new);
        if !all_new && !beachdb_base::planted!(FormsBesideOthers) {
            self.say_why_not(replica);
            return;
        }
        let mut members = Membership::new();
        let voter = |replica, peer: &str, client: &str| Member {
            replica,
            role: MemberRole::Voter,
            peer_address: peer.to_owned(),
            client_address: client.to_owned(),
        };
        members.insert(voter(me, &replica.config.peer_address, &replica.config.client_address));
        for facts in facts {
            members.insert(voter(facts.replica, &facts.peer_address, &facts.client_address));
        }
        match members.check() {
            Ok(()) => {
                let (cluster, why) =
                    (replica.config.new_cluster, "every node of --initial-cluster is connected");
                self.begin(replica, requests, now, cluster, members, why, out);
            }
            Err(error) => log::error!("cluster: cannot be formed error={:?}", error.to_string()),
        }
    }

    fn say_why_not<L: LogStore, S: StateMachine>(&mut self, replica: &mut Replica<L, S>) {
        let reason = self.waits_to_belong(replica).unwrap_or_default();
        if self.formation.said != reason {
            log::warn!("cluster: not formed by this node reason={reason:?}");
            self.formation.said = reason;
        }
    }

    /// Begins as one of these first members.
    pub(crate) fn begin<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        cluster: ClusterUid,
        members: Membership,
        why: &str,
        out: &mut Vec<Action>,
    ) {
        // Nodes that were started on the wrong directories get here, too.
        log::warn!(
            "cluster: formed a new cluster without data, use --join and --advertise-peer instead of --initial-cluster from now on name={:?} \
             uid={cluster} dir={:?} reason={why:?} members={}",
            replica.identity.cluster_id,
            replica.config.dir,
            names_and_addresses(&members)
        );
        replica.peers.formed_at = Some(now);
        replica.belong(cluster, out);
        replica.log.bootstrap(members.clone());
        replica.replicated.begin(members.clone());
        let start = raft::Start {
            hard_state: HardState::default(),
            applied: LogIndex::ZERO,
            memberships: vec![(LogIndex::ZERO, members)],
        };
        replica.raft = Raft::new(&replica.config.raft_config(replica.id()), start, &replica.log);
        let blank = replica.peers.linked.values().filter(|f| f.blank).map(|f| f.replica);
        for to in blank.collect::<Vec<_>>() {
            replica.tell_to_begin(to, out);
        }
        replica.compare_list();
        requests.step_raft(replica, now, raft::Event::Tick, out);
        replica.kick_log(now);
    }

    /// What a node without members waits for, and what to do about it; `None` when it knows its
    /// members.
    pub(crate) fn waits_to_belong<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<String> {
        if !replica.raft.membership().is_empty() {
            return None;
        }
        let me = replica.id();
        let linked = replica.peers.linked.values();
        if let Some(facts) = linked.clone().find(|f| f.known != 0 && f.known != me.incarnation) {
            return Some(format!(
                "the cluster knows node {} with incarnation {:016x}, but this directory has incarnation {:016x}. If the data of the node \
                 is in another directory than {}, start it with that --data-dir. If its disk is new or was wiped, run beachctl member \
                 replace {}",
                me.node,
                facts.known,
                me.incarnation,
                replica.config.dir.display(),
                me.node
            ));
        }
        let peer_address = &replica.config.peer_address;
        let add = format!("beachctl member add {}={peer_address}", me.node);
        if let Some(facts) = linked.clone().find(|f| !f.blank) {
            return Some(format!(
                "node {} at {} already belongs to a cluster, and this node is not a member of it: add it there with {add}",
                facts.replica.node, facts.peer_address
            ));
        }
        let cluster = &replica.identity.cluster_id;
        let list = match &replica.config.bootstrap {
            Bootstrap::Initial(list) if !replica.identity.joining => list,
            Bootstrap::Join => {
                return Some(format!("waiting to be added to cluster {cluster}: run {add}"));
            }
            _ if replica.identity.joining => {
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
                    .filter(|(node, _)| !replica.peers.linked.contains_key(node));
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
    fn why_no_leader<L: LogStore, S: StateMachine>(&self, replica: &Replica<L, S>) -> String {
        let me = replica.id();
        let members = replica.raft.membership();
        let voters = members.voter_count();
        let reached = |m: &&Member| {
            let linked = replica.peers.linked.get(&m.replica.node);
            m.replica == me || linked.is_some_and(|facts| facts.replica == m.replica)
        };
        let needed = voters / 2 + 1;
        let (here, missing): (Vec<&Member>, Vec<&Member>) =
            members.members().filter(|m| m.role == MemberRole::Voter).partition(reached);
        // A member that was down when it was removed never learns of that, but a majority of the
        // others knows.
        let others = here.iter().chain(&missing).filter(|m| m.replica != me).count();
        let denies = |m: &&&Member| {
            let linked = replica.peers.linked.get(&m.replica.node);
            m.replica != me && linked.is_some_and(|f| !f.blank && f.known != me.incarnation)
        };
        if here.iter().filter(denies).count() > others / 2 {
            return format!(
                "this node is no longer a member of its cluster: it was removed, or replaced by a node with another disk. Stop it. To add \
                 it again, run beachd rejoin --data-dir {}",
                replica.config.dir.display()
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
            let (comma, node) = (if n == 0 { "" } else { "," }, m.replica.node);
            write!(text, "{comma} node {node} at {}", m.peer_address).expect("a String takes it");
        }
        text + &self.why_not_reached(missing.iter().map(|m| m.replica.node))
    }

    /// Why the leader does not hear this node, which hears it; empty while it is reached, or may be
    /// in a moment.
    fn why_leader_not_reached<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> String {
        let leader = replica.raft.leader().map(|leader| leader.node);
        let leader = leader.filter(|node| !replica.peers.linked.contains_key(node));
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

    /// What the driver met when it tried to reach these nodes: they may run, and refuse this one.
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

    pub(crate) fn not_ready_reason<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> Option<String> {
        match replica.phase {
            Phase::Draining | Phase::Closing => {
                return Some("shutting down".to_owned());
            }
            Phase::Stopped => return Some("stopped".to_owned()),
            Phase::Running => {}
        }
        if let Some(lost) = replica.space.data_dir.lost() {
            return Some(lost.to_owned());
        }
        if replica.raft.leader().is_none() {
            return Some(
                self.waits_to_belong(replica).unwrap_or_else(|| self.why_no_leader(replica)),
            );
        }
        if let Some(reason) = replica.stuck() {
            return Some(reason.to_owned());
        }
        if replica.apply_stands_still_on_ranges() {
            return Some(
                "log entries are not applied until compaction catches up with range deletes".into(),
            );
        }
        if replica.receiver.is_installing() {
            return Some("installing a snapshot".to_owned());
        }
        let replay = replica.replay_status();
        let applied = replica.machine.applied().0;
        match replay.to_index {
            _ if replay.done => None,
            None => {
                let why = self.why_leader_not_reached(replica);
                Some(format!("waiting for the commit index of the leader{why}"))
            }
            Some(to) => Some(format!(
                "replaying the log: at entry {applied} of {to}, started at {}",
                replay.from_index
            )),
        }
    }
}
