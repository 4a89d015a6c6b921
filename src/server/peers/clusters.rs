//! Checks the cluster of the other side. A name does not identify a cluster: two clusters that were
//! formed separately, or by `beachd recover`, may have the same name. Each cluster therefore also
//! has a uid (`proto-spec/peer.md`).
//!
//! - HELLO and its reply carry the uid. The link is refused with `WRONG_CLUSTER` unless the uids
//!   are equal, or one side is blank and has none.
//! - When this node forms or joins a cluster (`Action::Belongs`), it first sends CLUSTER on each
//!   dialed link. Links with nodes of a different cluster end.
//! - The uid is checked again for each CLUSTER and BEGIN on an accepted link, and for each PONG on
//!   a dialed link.
//!
//! Invariant: the node receives every message with the cluster uid that its sender last sent. The
//! node checks the uid again, because it may have joined a cluster a moment ago.

use super::{Happened, Kind, Peers};
use crate::peers::link::Class;
use beachdb_base::{ClusterUid, Nanos};
use beachdb_node::handshake::{check_dialed, check_dialer};
use beachdb_node::{Event, PeerFacts};
use beachdb_proto::peer::{PeerFrame, PeerPong};

impl Peers {
    /// This node has joined a cluster. Announces this to its peers, and closes the links with nodes
    /// of a different cluster.
    pub fn belongs(&mut self, now: Nanos, cluster: ClusterUid) {
        self.me.cluster_uid = cluster;
        let tokens: Vec<usize> = self.sockets.keys().copied().collect();
        for token in tokens {
            let Some(socket) = self.sockets.get(&token) else { continue };
            match &socket.kind {
                Kind::Accepted { from: Some(from), .. } => {
                    self.sender_belongs(now, token, from.cluster_uid);
                }
                Kind::Accepted { .. } => {}
                Kind::Dialed { .. } => {
                    let Some(slot) = self.slot_of(token) else { continue };
                    let is_up = slot.replica.is_some();
                    let of = slot.facts.as_ref().map(|facts| (facts.cluster, facts.blank));
                    if let Some(Err(why)) = of.map(|of| check_dialed(&self.me, false, of)) {
                        self.close(now, token, &why);
                    } else if is_up {
                        self.send_cluster(now, token);
                    }
                }
            }
        }
    }

    /// Sends this node's cluster uid on a dialed link, unless it was sent already. Returns false if
    /// the link has ended.
    pub(super) fn send_cluster(&mut self, now: Nanos, token: usize) -> bool {
        let cluster = self.me.cluster_uid;
        let Some(socket) = self.sockets.get_mut(&token) else { return false };
        let Kind::Dialed { sent_uid, .. } = &mut socket.kind else { return true };
        if std::mem::replace(sent_uid, cluster) == cluster {
            return true;
        }
        let frame = PeerFrame::Cluster(cluster);
        if socket.link.send(now, Class::Urgent, 64, &frame).is_err() {
            self.close(now, token, "the send queue is too full for the uid of the cluster");
            return false;
        }
        self.mark_dirty(token);
        true
    }

    /// Checks the dialing node's cluster, after either side has joined one. If the clusters differ,
    /// ends the link and returns false.
    pub(super) fn sender_belongs(&mut self, now: Nanos, token: usize, cluster: ClusterUid) -> bool {
        let Some(socket) = self.sockets.get_mut(&token) else { return false };
        let Kind::Accepted { from: Some(from), address } = &mut socket.kind else { return false };
        from.cluster_uid = cluster;
        let Err(error) = check_dialer(&self.me, self.blank, (cluster, from.blank)) else {
            return true;
        };
        let (who, at, reason) = (from.replica, address.ip(), error.message.clone());
        self.refuse(now, token, error);
        log_once!(warn, self, now, "peers: disconnected node={who} from={at} reason={reason:?}");
        false
    }

    /// Handles a PONG, which may carry new facts about the peer.
    pub(super) fn refreshed(&mut self, now: Nanos, token: usize, pong: PeerPong) {
        let Some(facts) = self.slot_of(token).and_then(|slot| slot.facts.as_mut()) else { return };
        let PeerPong { blank, known, cluster_uid: cluster } = pong;
        if (facts.blank, facts.known, facts.cluster) == (blank, known, cluster) {
            return;
        }
        *facts = PeerFacts { blank, known, cluster, ..facts.clone() };
        let facts = facts.clone();
        match check_dialed(&self.me, self.blank, (cluster, blank)) {
            Ok(()) => self.happened.push(Happened::Event(Event::PeerUp(facts))),
            Err(why) => self.close(now, token, &why),
        }
    }
}
