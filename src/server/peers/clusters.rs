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
//!
//! `accepting` and `dialing` compare the names of clusters.

use super::{Happened, Kind, Me, Peers};
use crate::peers::link::Class;
use beachdb_base::{ClusterUid, Nanos};
use beachdb_node::{Event, PeerFacts};
use beachdb_proto::peer::{PeerFrame, PeerPong};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// Whether two nodes may exchange messages: they are in the same cluster, or one of them is blank
/// and in none. Each argument has a node's cluster uid, and whether the node is blank.
pub(super) fn may_meet(one: (ClusterUid, bool), other: (ClusterUid, bool)) -> bool {
    let is_free = |(cluster, blank): (ClusterUid, bool)| cluster.is_none() && blank;
    one.0 == other.0 || is_free(one) || is_free(other)
}

/// Formats a cluster uid for a message.
fn uid_in_words(cluster: ClusterUid) -> String {
    match cluster.is_none() {
        true => "created before clusters had a uid".to_owned(),
        false => format!("uid {cluster}"),
    }
}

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
                    if let Some(of) = of.filter(|of| !may_meet((cluster, false), *of)) {
                        let why = self.other_cluster("the other node", of.0);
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
            self.close(now, token, "no room to send the uid of the cluster");
            return false;
        }
        self.mark_dirty(token);
        true
    }

    /// Checks the dialing node's cluster, after either side has joined one. If the clusters differ,
    /// ends the link and returns false.
    pub(super) fn sender_belongs(&mut self, now: Nanos, token: usize, cluster: ClusterUid) -> bool {
        let me = (self.me.cluster_uid, self.blank);
        let Some(socket) = self.sockets.get_mut(&token) else { return false };
        let Kind::Accepted { from: Some(from), address } = &mut socket.kind else { return false };
        from.cluster_uid = cluster;
        if may_meet(me, (cluster, from.blank)) {
            return true;
        }
        let who = from.replica;
        let at = address.ip();
        let message = self.other_cluster("the connecting node", cluster);
        let reason = message.clone();
        let error = ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, message);
        self.refuse(now, token, error);
        log_once!(warn, self, now, "peers: disconnected node={who} from={at} reason={reason:?}");
        false
    }

    /// The message for a node of a different cluster with the same name: the reason for the
    /// refusal, and the remedy.
    pub(super) fn other_cluster(&self, who: &str, theirs: ClusterUid) -> String {
        let Me { replica, cluster, cluster_uid, .. } = &self.me;
        format!(
            "node {} belongs to cluster {cluster}, {}, but {who} belongs to another cluster with the same name, {}. They were formed \
             separately, or beachd recover made one of them from the data of the other. Correct the addresses, or move one of the nodes \
             to the other cluster: run beachd rejoin on it, which gives up its data, and add it there with beachctl member add",
            replica.node,
            uid_in_words(*cluster_uid),
            uid_in_words(theirs)
        )
    }

    /// Handles a PONG, which may carry new facts about the peer.
    pub(super) fn refreshed(&mut self, now: Nanos, token: usize, pong: PeerPong) {
        let here = (self.me.cluster_uid, self.blank);
        let Some(facts) = self.slot_of(token).and_then(|slot| slot.facts.as_mut()) else { return };
        let PeerPong { blank, known, cluster_uid: cluster } = pong;
        if (facts.blank, facts.known, facts.cluster) == (blank, known, cluster) {
            return;
        }
        *facts = PeerFacts { blank, known, cluster, ..facts.clone() };
        if may_meet(here, (cluster, blank)) {
            let facts = facts.clone();
            return self.happened.push(Happened::Event(Event::PeerUp(facts)));
        }
        let why = self.other_cluster("the other node", cluster);
        self.close(now, token, &why);
    }
}
