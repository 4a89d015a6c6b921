//! The listener of the peer port, and the reply to HELLO. Both sides log the reason of a refusal.
//!
//! The node's [`handshake`] decides about a HELLO. This module only adds the
//! [connection limits](super::limits). The field `known` of the reply has the sender's incarnation
//! in the membership, so both sides can log a changed disk.

use super::{Happened, Kind, Peers, known_incarnation};
use crate::net::tls_config::PeerTls;
use crate::net::transport::Transport;
use crate::peers::link::PeerLink;
use beachdb_base::Nanos;
use beachdb_env::net::Stream;
use beachdb_node::Node;
use beachdb_node::handshake::{self, Verdict};
use beachdb_proto::peer::{Lane, PeerHello};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, SurveyReply};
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
        self.evict_unidentified(now);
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
        self.queue_on(token, |link| match reply {
            Ok(reply) => link.answer_survey(now, &reply),
            Err(why) => {
                link.refuse(now, ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, why))
            }
        });
    }

    /// Answers HELLO.
    pub(super) fn judge(&mut self, now: Nanos, token: usize, hello: PeerHello, local: &Node) {
        // The node learns why it was called, even if the link is refused.
        let receiver = local.receiver(now, self.has_derived_number);
        let Verdict { report, answer } = handshake::judge(&self.me, &receiver, &hello);
        if let Some(report) = report {
            let (address, cluster) = (hello.peer_address.clone(), hello.cluster_uid);
            self.happened.push(Happened::Called { report, address, cluster });
        }

        // Only a node of this cluster gets as far as this refusal.
        if answer.as_ref().is_err_and(|error| error.code == ErrorCode::WrongNode) {
            self.misdialed_by(&hello);
        }

        let known = known_incarnation(local, hello.replica.node);
        let answer = answer.and_then(|()| {
            self.supersede(now, token, &hello);
            self.check_connections(now, &hello.replica, local)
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
        socket.link.welcome(now, handshake::welcome(&self.me, receiver.is_blank, known));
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
