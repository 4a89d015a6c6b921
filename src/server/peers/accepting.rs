//! The listener of the peer port, and the reply to HELLO. Both sides log the reason of a refusal.
//!
//! | The sender of HELLO | Reply |
//! |---|---|
//! | has no version in common with this node | `BAD_VERSION` |
//! | has a different cluster name, or the same name and a different uid | `WRONG_CLUSTER` |
//! | is about to form a cluster with a different `--initial-cluster` | `WRONG_CLUSTER` |
//! | is about to form a cluster, while this node waits to be added to one | `WRONG_CLUSTER` |
//! | wants to add this node, which is about to found a cluster | `WRONG_CLUSTER` |
//! | has this node's id | `DUPLICATE_NODE` |
//! | meant to dial a different node | `WRONG_NODE` |
//! | exceeds a [connection limit](super::places) | `TOO_MANY_CONNECTIONS` |
//!
//! Any other HELLO is accepted. The field `known` of the reply has the sender's incarnation in the
//! membership, so both sides can log a changed disk.
//!
//! A node that is not a member is accepted too, because a new node must talk to the members that
//! add it. Its messages reach Raft, which counts only members.

use super::claims::INQUIRY;
use super::clusters::may_meet;
use super::{Happened, Kind, Peers, Standing};
use crate::net::tls_config::PeerTls;
use crate::net::transport::Transport;
use crate::peers::link::PeerLink;
use beachdb_base::{Nanos, NodeId};
use beachdb_env::net::Stream;
use beachdb_proto::internal::SurveyReply;
use beachdb_proto::peer::{Lane, PEER_PROTOCOL_VERSION, PeerHello, PeerWelcome};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::net::SocketAddr;

/// Connections accepted in one turn.
const ACCEPTS_PER_TURN: usize = 64;
/// A connection is alive if bytes arrived within this time, because the dialing side sends a PING
/// every second.
const ALIVE_NS: u64 = 1_500_000_000;
/// A replica runs twice if its live connection is displaced from a different address this many
/// times in a row.
const DISPLACED: u64 = 3;

impl Peers {
    pub(super) fn accept(&mut self, now: Nanos) {
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listener.accept_due(now) {
                Ok(Some(accepted)) => self.admit(now, accepted.socket, accepted.from),
                Ok(None) => return,
                Err(e) => {
                    let error = e.to_string();
                    log_once!(warn, self, now, "peers: cannot accept connections error={error:?}");
                    return;
                }
            }
        }
    }

    fn admit(&mut self, now: Nanos, stream: Box<dyn Stream>, address: SocketAddr) {
        self.make_place_to_greet(now);
        let tls = match self.tls.as_ref().map(PeerTls::accept).transpose() {
            Ok(tls) => tls,
            Err(e) => {
                return log::error!(
                    "peers: cannot start TLS on a connection from={address} error={e:?}"
                );
            }
        };
        let stream = Transport::accepted(now, stream, tls);
        let link = PeerLink::accepted(now);
        self.counts.accepted += 1;
        match self.insert(now, stream, link, Kind::Accepted { address, from: None }) {
            Ok(token) => self.mark_dirty(token),
            Err(e) => {
                let error = e.to_string();
                log::warn!("peers: cannot register a connection from={address} error={error:?}");
            }
        }
    }

    /// Answers a [`Happened::Survey`].
    pub fn answer_survey(&mut self, now: Nanos, token: usize, reply: Result<SurveyReply, String>) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        match reply {
            Ok(reply) => socket.link.answer_survey(now, &reply),
            Err(why) => socket
                .link
                .refuse(now, ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, why)),
        }
        self.mark_dirty(token);
    }

    /// Answers HELLO.
    pub(super) fn judge(
        &mut self,
        now: Nanos,
        token: usize,
        hello: PeerHello,
        standing: &dyn Standing,
    ) {
        if hello.features & INQUIRY != 0 && hello.cluster == self.me.cluster {
            let (asker, address) = (hello.replica, hello.peer_address);
            return self.happened.push(Happened::Inquiry { token, asker, address });
        }

        let known = standing.known(hello.replica.node);
        let answer = self.take_purpose(&hello, standing).and_then(|()| {
            self.check_hello(&hello, standing)?;
            self.supersede(now, token, &hello);
            self.find_place(now, &hello.replica, standing)
        });
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let Kind::Accepted { address, from } = &mut socket.kind else { return };
        let at = address.ip();
        if let Err(error) = answer {
            let node = hello.replica;
            let reason = error.message.clone();
            self.refuse(now, token, error);
            return log_once!(
                warn,
                self,
                now,
                "peers: refused node={node} from={at} reason={reason:?}"
            );
        }
        *from = Some(hello.clone());
        let welcome = PeerWelcome {
            version: PEER_PROTOCOL_VERSION,
            features: self.me.features,
            replica: self.me.replica,
            blank: standing.is_blank(),
            known,
            cluster_uid: self.me.cluster_uid,
            cluster: self.me.cluster.clone(),
            peer_address: self.me.peer_address.clone(),
            client_address: self.me.client_address.clone(),
            software: super::dialing::software(),
        };
        socket.link.welcome(now, welcome);
        self.mark_dirty(token);
        let node = hello.replica;
        let lane = hello.lane.name();
        log::debug!("peers: accepted a connection node={node} from={at} lane={lane}");
        if known != 0 && known != hello.replica.incarnation {
            log_once!(
                warn,
                self,
                now,
                "peers: a node connected without its data, correct its --data-dir, or if its disk is new or was wiped, run beachctl \
                 member replace node={} from={at} incarnation={:016x} known={known:016x}",
                hello.replica.node,
                hello.replica.incarnation
            );
        }
        if hello.lane == Lane::Raft {
            self.dialed_by(now, &hello, known);
        }
    }

    fn check_hello(&self, hello: &PeerHello, standing: &dyn Standing) -> Result<(), ErrorReply> {
        let me = &self.me;
        let refused = |code, message| Err(ErrorReply::new(code, Effect::NotApplied, message));
        if hello.common_version().is_none() {
            let min = hello.min_version;
            let max = hello.max_version;
            return refused(
                ErrorCode::BadVersion,
                format!(
                    "the connecting node supports peer protocol versions {min} to {max}, but node {} uses version {PEER_PROTOCOL_VERSION}",
                    me.replica.node
                ),
            );
        }
        if hello.cluster != me.cluster {
            return refused(
                ErrorCode::WrongCluster,
                format!(
                    "node {} belongs to cluster {}, but the connecting node belongs to cluster {}: correct --cluster-id or the address",
                    me.replica.node, me.cluster, hello.cluster
                ),
            );
        }
        if hello.replica == me.replica {
            return refused(
                ErrorCode::DuplicateNode,
                format!(
                    "node {} connected to itself: correct the address of the other node",
                    me.replica.node
                ),
            );
        }
        if hello.replica.node == me.replica.node {
            return refused(
                ErrorCode::DuplicateNode,
                format!(
                    "two nodes have the node id {}: incarnations {:016x} and {:016x}; give one of them another --node-id",
                    me.replica.node, me.replica.incarnation, hello.replica.incarnation
                ),
            );
        }
        let here = (me.cluster_uid, self.blank);
        let there = (hello.cluster_uid, hello.blank);
        if !may_meet(here, there) {
            let message = self.other_cluster("the connecting node", hello.cluster_uid);
            return refused(ErrorCode::WrongCluster, message);
        }
        let list = standing.list();
        if hello.list != 0 && list != 0 && hello.list != list {
            let mut nodes = vec![me.replica.node];
            standing.each_wanted(&mut |node, _| nodes.push(node));
            nodes.sort_unstable();
            let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
            return refused(
                ErrorCode::WrongCluster,
                format!(
                    "node {} and the connecting node, node {}, were started with different nodes in --initial-cluster: here {}; give \
                     every node the same list. After etcdutl snapshot restore, all also need the same snapshot",
                    me.replica.node,
                    hello.replica.node,
                    nodes.join(", ")
                ),
            );
        }
        // This node may have discarded the data of the same cluster that the others are about to
        // form again, empty.
        if hello.list != 0 && list == 0 && self.blank {
            return refused(
                ErrorCode::WrongCluster,
                format!(
                    "node {0} does not form a new cluster with node {1}: it waits to be added to an existing cluster (--join), or gave up \
                     its data (beachd rejoin). To make a new cluster from what is left of a lost one, use beachd recover. If there was no \
                     cluster, start node {0} on an empty directory with --initial-cluster",
                    me.replica.node, hello.replica.node
                ),
            );
        }
        if hello.wanted.0 != 0 && hello.wanted != me.replica.node {
            return refused(
                ErrorCode::WrongNode,
                format!(
                    "this is node {}, but node {} was expected: correct the address of node {}",
                    me.replica.node, hello.wanted, hello.wanted
                ),
            );
        }
        Ok(())
    }

    /// Closes the replica's earlier connection on the same lane, which is normally dead. If live
    /// connections are repeatedly displaced from a different address, two processes run on copies
    /// of one data directory.
    fn supersede(&mut self, now: Nanos, token: usize, hello: &PeerHello) {
        let at = |address: &SocketAddr, stated: &str| format!("{} ({stated})", address.ip());
        let here = match self.sockets.get(&token).map(|socket| &socket.kind) {
            Some(Kind::Accepted { address, .. }) => at(address, &hello.peer_address),
            _ => return,
        };
        let mut older = Vec::new();
        let mut elsewhere = None;
        for (other, socket) in &self.sockets {
            if let Kind::Accepted { address, from: Some(from) } = &socket.kind
                && *other != token
                && (from.replica, from.lane) == (hello.replica, hello.lane)
            {
                older.push(*other);
                let there = at(address, &from.peer_address);
                let lives = now.since(socket.link.heard_at()) < ALIVE_NS;
                elsewhere = Some(there).filter(|there| lives && *there != here).or(elsewhere);
            }
        }
        for token in older {
            self.close(now, token, "the same node has connected again");
        }
        let Some(there) = elsewhere else { return };
        let Some(peer) = self.peers.get_mut(&hello.replica.node) else { return };
        if peer.displaced(now) >= DISPLACED {
            let one = (&here).min(&there);
            let other = (&here).max(&there);
            log_once!(
                warn,
                self,
                now,
                "peers: two processes run on copies of one data directory and vote as one node: stop one of them, and wipe its directory \
                 node={} one={one:?} other={other:?}",
                hello.replica
            );
        }
    }

    /// Forgets the node that dialed this connection.
    pub(super) fn forget_sender(&mut self, token: usize) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let Kind::Accepted { from, .. } = &mut socket.kind else { return };
        if let Some(PeerHello { replica, lane: Lane::Raft, .. }) = from.take() {
            self.dialed_no_more(replica);
        }
    }
}
