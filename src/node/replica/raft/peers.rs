//! [`Peers`]: what this node knows of the other nodes, and the rules that follow from it: where the leader is, which features all
//! members support, and which messages come from this cluster.

use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::status::{MemberStatus, MembersStatus, ProgressStatus};
use crate::types::{FEATURE_PRESSURE, FEATURE_PROPOSE, FEATURE_SESSIONS, PeerFacts, error_reply};
use crate::{Action, Bootstrap, Identity};
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_base::{
    ClusterUid, LogIndex, Member, Membership, Nanos, NodeId, RegionId, ReplicaId, Term, checksum,
};
use beachdb_proto as proto;
use beachdb_proto::peer::LEASE_SHIFT;
use beachdb_proto::{ErrorCode, ErrorReply, HelloReply, HelloRequest, Opcode, Response};
use beachdb_raft as raft;
use beachdb_raft::message::Body;
use beachdb_raft::{LogStore, Message, Raft, RaftStatus};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Advice to a client that found no leader: about an election.
pub(crate) const NO_LEADER_RETRY_MS: u32 = 100;

/// Why a feature cannot be used. The last one is the strongest reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lack {
    /// This member has not been linked since this node started, so its features are not known.
    Unknown(ReplicaId),
    /// This member does not support the feature.
    Feature(ReplicaId),
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The nodes that are reached now, by node number.
    pub linked: BTreeMap<NodeId, PeerFacts>,
    /// The features of each replica when it was last linked, for members and those linked now.
    pub features: BTreeMap<ReplicaId, u64>,
    /// When this process has formed the cluster with them.
    pub formed_at: Option<Nanos>,
}

impl Peers {
    /// Where clients reach another node: the address that it sent when it was linked, else the one
    /// in the membership.
    pub fn client_address<'a>(&'a self, members: &'a Membership, node: NodeId) -> Option<&'a str> {
        let linked = self.linked.get(&node).map(|facts| facts.client_address.as_str());
        let stated = members.member(node).map(|m| m.client_address.as_str());
        [linked, stated].into_iter().flatten().find(|address| !address.is_empty())
    }

    /// Where clients reach the leader; empty if this node leads, or the address is not known.
    pub fn leader_address<'a>(&'a self, raft: &'a Raft) -> &'a str {
        let other = raft.leader().filter(|leader| *leader != raft.id());
        other.and_then(|leader| self.client_address(raft.membership(), leader.node)).unwrap_or("")
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Whether this leader hears the member of this number, or is it.
    pub(crate) fn hears(&self, node: NodeId) -> bool {
        let heard = |f: &raft::FollowerStatus| f.replica.node == node && f.recent;
        node == self.identity.node_id || self.raft.status().followers.iter().any(heard)
    }

    /// Whether this node belongs to its cluster, as far as it knows.
    pub(crate) fn is_member(&self) -> bool {
        self.raft.membership().replica(self.id()).is_some()
    }

    /// Of the other voters that this leader hears the one with most of the log, without those that
    /// were asked to lead.
    pub(crate) fn next_successor(&self, asked: &[NodeId]) -> Option<NodeId> {
        let status = self.raft.status();
        let left =
            |f: &&raft::FollowerStatus| f.voter && f.recent && !asked.contains(&f.replica.node);
        let next = status
            .followers
            .iter()
            .filter(left)
            .max_by_key(|f| (f.matched, Reverse(f.replica.node)));
        next.map(|f| f.replica.node)
    }

    /// The reply of a node that is about to stop: for a write the address of the leader, if another
    /// node leads and has one.
    pub(crate) fn refuse_stopping(&self, opcode: Opcode) -> Response {
        if opcode.is_write()
            && let Response::Error(error) = self.no_leader(opcode)
            && !error.leader.is_empty()
        {
            return Response::Error(error);
        }
        let message = "the server is shutting down";
        error_reply(ErrorCode::ShuttingDown, proto::Effect::refused(opcode), message)
    }

    /// Whether this node has promised nothing yet: an empty log, term 0, and no members known.
    #[must_use]
    pub(crate) fn is_blank(&self) -> bool {
        self.raft.term() == Term::ZERO
            && self.log.last() == (LogIndex::ZERO, Term::ZERO)
            && self.machine.applied().0 == LogIndex::ZERO
            && self.raft.membership().is_empty()
    }

    /// Whom this node should reach, with the addresses it knows: the other members, or while it
    /// knows of none those of `--initial-cluster`.
    pub(crate) fn wants_links(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let members = self.raft.membership();
        let list = match &self.config.bootstrap {
            Bootstrap::Initial(list) if members.is_empty() => Some(list),
            _ => None,
        };
        let me = self.identity.node_id;
        let members = members.members().map(|m| (m.replica.node, m.peer_address.as_str()));
        let list = list.into_iter().flatten().map(|(node, address)| (*node, address.as_str()));
        members.chain(list).filter(move |(node, _)| *node != me)
    }

    /// Where clients reach a node, if it has said so.
    #[must_use]
    pub(crate) fn client_address(&self, node: NodeId) -> Option<&str> {
        if node == self.identity.node_id {
            return Some(self.config.client_address.as_str()).filter(|a| !a.is_empty());
        }
        self.peers.client_address(self.raft.membership(), node)
    }

    /// The link is gone.
    pub(crate) fn peer_down(&mut self, replica: ReplicaId) {
        if self.peers.linked.get(&replica.node).is_some_and(|facts| facts.replica == replica) {
            self.peers.linked.remove(&replica.node);
        }
    }

    /// The initial members, while they are known here, and if this replica is one of them. A
    /// replica that `recover` made a cluster of its own is not. They are sent even if the log does
    /// not begin there any more, because no entry of it names them.
    fn first_members(&self) -> Option<&Membership> {
        let (set_at, members) = self.raft.membership_at(LogIndex::ZERO)?;
        let mine = members.is_voter(self.id()) || beachdb_base::planted!(BeginByRecovered);
        (*set_at == LogIndex::ZERO && mine).then_some(members)
    }

    /// Tells a blank replica that it is one of the first members, if it is, and still a member.
    pub(crate) fn tell_to_begin(&self, to: ReplicaId, out: &mut Vec<Action>) {
        let belongs = beachdb_base::planted!(BeginByRecovered)
            || self.raft.membership().replica(to).is_some();
        let first = self.first_members().filter(|members| belongs && members.is_voter(to));
        if let Some(members) = first {
            let (cluster, members) = (self.cluster_uid, members.clone());
            out.push(Action::Begin { to, cluster, members });
        }
    }

    /// This node belongs to a cluster from now on. The log says so durably before it says anything
    /// that follows.
    pub(crate) fn belong(&mut self, cluster: ClusterUid, out: &mut Vec<Action>) {
        if self.cluster_uid != cluster {
            self.cluster_uid = cluster;
            if !beachdb_base::planted!(ClusterNotPersisted) {
                self.log.set_cluster(cluster);
            }
            out.push(Action::Belongs(cluster));
        }
    }

    /// Whether a message comes from this node's cluster. A blank node belongs to the first one that
    /// counts it as a member: only such a one asks for a vote, or sends a log or a snapshot, to
    /// this very replica.
    pub(crate) fn is_of_this_cluster(
        &mut self,
        cluster: ClusterUid,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> bool {
        if self.cluster_uid == cluster || beachdb_base::planted!(HearsOtherClusters) {
            return true;
        }
        let counts_me = matches!(
            message.body,
            Body::Append(_) | Body::Snapshot(_) | Body::Vote { .. } | Body::PreVote { .. }
        );
        if !self.cluster_uid.is_none() || !self.is_blank() || !counts_me {
            return false;
        }
        let name = &self.identity.cluster_id;
        log::info!("cluster: joined name={name:?} uid={cluster} counted_by={}", message.from);
        self.belong(cluster, out);
        true
    }

    /// A check of the node numbers of `--initial-cluster`, while this node is blank and may form
    /// the cluster by it; else 0.
    #[must_use]
    pub(crate) fn list_check(&self) -> u32 {
        match &self.config.bootstrap {
            Bootstrap::Initial(list) if self.is_blank() && !self.identity.joining => {
                let numbers: Vec<u8> = list.keys().flat_map(|node| node.0.to_be_bytes()).collect();
                checksum::crc32c(&numbers).max(1)
            }
            _ => 0,
        }
    }

    /// Whether a replica knows the pressure in the reply to APPEND.
    pub(crate) fn knows_pressure(&self, replica: ReplicaId) -> bool {
        self.peers.features.get(&replica).is_some_and(|bits| bits & FEATURE_PRESSURE != 0)
    }

    /// Whether a replica knows PROPOSE; `None`: it is not linked. The process that is linked next
    /// may run another version.
    pub(crate) fn knows_proposals(&self, replica: ReplicaId) -> Option<bool> {
        self.has_feature(replica, FEATURE_PROPOSE)
    }

    /// Whether a node has a feature; `None` without a link to it.
    pub(crate) fn has_feature(&self, replica: ReplicaId, feature: u64) -> Option<bool> {
        let facts = self.peers.linked.get(&replica.node).filter(|facts| facts.replica == replica);
        facts.map(|facts| facts.features & feature != 0)
    }

    /// Whether every other member is linked, and keeps to this node for as long as its lease may
    /// last. With a link the process at its end may be gone, and the next one have another setting.
    pub(crate) fn leases_are_kept(&self) -> bool {
        let lasts_ms = self.config.raft.election_timeout_ns.div_ceil(1_000_000);
        let keeps = |member: &Member| {
            let linked = self.peers.linked.get(&member.replica.node);
            let linked = linked.filter(|facts| facts.replica == member.replica);
            member.replica == self.id()
                || linked.is_some_and(|facts| (facts.features >> LEASE_SHIFT) >= lasts_ms)
        };
        self.config.raft.lease_drift_ppm.is_some() && self.raft.membership().members().all(keeps)
    }

    /// Why the log cannot have entries that need this feature yet: only if *every* member, voter or
    /// learner, can apply them, whether it is up or not. Once such an entry was applied, this holds
    /// permanently: a member that cannot apply it stops there, and a node with older software is
    /// not added. So it is not checked again, and a member that is down when the leader restarts
    /// does not matter.
    pub(crate) fn lacks(&self, feature: u64) -> Option<Lack> {
        let is_used = match feature {
            FEATURE_SESSIONS => self.replicated.session_stats().open > 0,
            _ => self.replicated.features() & feature != 0,
        };
        if is_used {
            return None;
        }
        let members = self.raft.membership().members().map(|member| member.replica);
        let others = members.filter(|replica| *replica != self.id());
        let lack = others.map(|replica| match self.peers.features.get(&replica) {
            Some(features) if features & feature != 0 => None,
            Some(_) => Some(Lack::Feature(replica)),
            None => Some(Lack::Unknown(replica)),
        });
        lack.flatten().max()
    }

    /// A directory that belongs to a cluster does not look at the list any more.
    pub(crate) fn compare_list(&self) {
        let (Bootstrap::Initial(list), members) = (&self.config.bootstrap, self.raft.membership())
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

    /// The milliseconds since this process has formed its cluster with other nodes; `None` if it
    /// has not.
    pub(crate) fn formed_ms(&self, now: Nanos) -> Option<u64> {
        self.peers.formed_at.map(|at| now.since(at) / 1_000_000)
    }

    /// The end of a refusal whose cause may be that the nodes were started on empty directories;
    /// empty unless the cluster is new.
    pub(crate) fn newness(&self, now: Nanos) -> String {
        match self.formed_ms(now).filter(|ms| *ms < NEW_CLUSTER_MS) {
            Some(ms) => {
                format!("; this cluster was formed {} s ago on empty data directories", ms / 1_000)
            }
            None => String::new(),
        }
    }

    /// Whether a client names region 1, which stands for the whole cluster, at the port of another
    /// region.
    fn expects_first_region(&self, expected: &str) -> bool {
        let regions = self.replicated.regions();
        let (name, uid) =
            (regions.own().id.first_name(&self.identity.cluster_id), regions.first_uid());
        let has_uid = || [uid.to_string(), format!("{name}/{uid}")].contains(&expected.to_owned());
        expected == name || !uid.is_none() && has_uid()
    }

    /// Refuses a client that expects another cluster. It names one by `NAME`, `UID`, or `NAME/UID`.
    fn check_cluster(&self, now: Nanos, expected: &str) -> Result<(), Response> {
        let (name, uid) = (&self.identity.cluster_id, self.uid());
        let after_name = expected.strip_prefix(name).and_then(|rest| rest.strip_prefix('/'));
        let expected_uid =
            Some(after_name.unwrap_or(expected)).filter(|text| ClusterUid::is_spelled(text));
        if expected.is_empty()
            || expected == name
            || self.expects_first_region(expected)
            || uid.as_deref().is_some_and(|uid| expected_uid == Some(uid))
        {
            return Ok(());
        }
        // Nor can a new replica of a further region know the name of region 1.
        let is_new_region = self.config.root.is_some() && !self.knows_region();
        if is_new_region || expected_uid.is_some() && uid.is_none() && self.is_blank() {
            // After `BUSY`, the client tries its next endpoint.
            let message = "turn: this node does not belong to a cluster yet; ask another node";
            return Err(error_reply(ErrorCode::Busy, proto::Effect::None, message));
        }
        let uid = uid
            .filter(|_| expected_uid.is_some())
            .map_or_else(String::new, |uid| format!("/{uid}"));
        let (expected, newness) = (expected.escape_debug(), self.newness(now));
        let message =
            format!("this is cluster {name}{uid}, but the client expects {expected}{newness}");
        Err(error_reply(ErrorCode::WrongCluster, proto::Effect::None, message))
    }

    pub(crate) fn hello(&self, now: Nanos, hello: &HelloRequest<'_>) -> Response {
        let refused = |code, message| error_reply(code, proto::Effect::None, message);
        if hello.choose_version().is_none() {
            let (min, max, ours) = (hello.min_version, hello.max_version, proto::PROTOCOL_VERSION);
            let message = format!(
                "the client supports protocol versions {min} to {max}, but this server uses version {ours}"
            );
            return refused(ErrorCode::BadVersion, message);
        }
        if let Err(refusal) = self.check_cluster(now, hello.cluster) {
            return refusal;
        }
        let Identity { node_id, cluster_id, .. } = &self.identity;
        let reply = HelloReply::with_limits(*node_id, cluster_id, self.config.idle_timeout_ms);
        let own = self.replicated.regions().own();
        let joins_region = self.config.root.is_some()
            || self.config.bootstrap == Bootstrap::Join && RegionId::in_name(cluster_id).is_some();
        Response::Hello(match self.knows_region() {
            true if own.epoch > 0 || self.is_beside_others() => reply.in_region(own.id),
            false if joins_region || self.replicated.regions().id().is_some() => {
                reply.in_region(RegionId::ZERO)
            }
            _ => reply,
        })
    }

    /// Who belongs to the cluster.
    #[must_use]
    pub(crate) fn members(&self) -> MembersStatus {
        let raft = self.raft.status();
        MembersStatus {
            schema: 1,
            cluster: self.identity.cluster_id.clone(),
            cluster_uid: self.uid(),
            node: self.identity.node_id.0,
            leader: self.raft.leader().map(|id| id.node.0),
            term: self.raft.term().0,
            index: raft.membership_index.0,
            committed: raft.membership_index <= raft.commit,
            transfer_target: raft.transfer.map(|to| to.node.0),
            members: self.member_status(&raft),
        }
    }

    pub(crate) fn uid(&self) -> Option<String> {
        Some(self.cluster_uid)
            .filter(|cluster| !cluster.is_none())
            .map(|cluster| cluster.to_string())
    }

    pub(crate) fn member_status(&self, raft: &RaftStatus) -> Vec<MemberStatus> {
        let progress = |replica| {
            let follower = raft.followers.iter().find(|f| f.replica == replica)?;
            Some(ProgressStatus {
                state: follower.state.name(),
                matched: follower.matched.0,
                next: follower.next.0,
                in_flight: follower.in_flight as u64,
                caught_up: follower.caught_up,
                recent: follower.recent,
            })
        };
        let status = |member: &Member| MemberStatus {
            node: member.replica.node.0,
            incarnation: format!("{:016x}", member.replica.incarnation),
            role: member.role,
            peer_address: member.peer_address.clone(),
            // One that moved has said so itself.
            client_address: self
                .client_address(member.replica.node)
                .unwrap_or(&member.client_address)
                .to_owned(),
            progress: progress(member.replica),
        };
        self.raft.membership().members().map(status).collect()
    }

    pub(crate) fn no_leader(&self, opcode: Opcode) -> Response {
        let leader = self.raft.leader().filter(|leader| *leader != self.id());
        let address = self.peers.leader_address(&self.raft);
        let message = match leader {
            None => "no leader is elected yet".to_owned(),
            Some(ReplicaId { node, .. }) => {
                let at = if address.is_empty() { "" } else { " at " };
                format!("the leader is node {node}{at}{address}")
            }
        };
        Response::Error(ErrorReply {
            retry_after_ms: NO_LEADER_RETRY_MS,
            leader: address.to_owned(),
            ..ErrorReply::new(ErrorCode::NotLeader, proto::Effect::refused(opcode), message)
        })
    }
}

pub(crate) fn names(members: &Membership) -> String {
    let names: Vec<String> = members.members().map(|m| m.replica.to_string()).collect();
    names.join(",")
}
