//! What STATUS and `/metrics` show of the other nodes.

use super::dialing::{Dial, Peer};
use super::{Kind, Peers, Socket, known_incarnation};
use crate::observation::metrics::{Metric, Scrape, Value, etcd, seconds};
use beachdb_base::{Nanos, NodeId};
use beachdb_node::Node;
use beachdb_proto::documents::LinkStatus;
use beachdb_proto::peer::Lane;
use std::fmt::Display;

impl Peers {
    /// Every lane to every peer.
    pub fn status(&self, now: Nanos) -> Vec<LinkStatus> {
        let mut links = Vec::new();
        for (node, peer) in &self.peers {
            for lane in Lane::ALL {
                let slot = peer.slot(lane);
                let used = slot.sent > 0 || slot.dials_failed > 0 || slot.dial != Dial::Idle;
                if lane == Lane::Raft || used {
                    links.push(self.link_status(now, *node, peer, lane));
                }
            }
        }
        links
    }

    fn link_status(&self, now: Nanos, node: NodeId, peer: &Peer, lane: Lane) -> LinkStatus {
        let slot = peer.slot(lane);
        let socket = slot.dial.token().and_then(|token| self.sockets.get(&token));
        let state = match (slot.dial, socket) {
            (Dial::Open(_), Some(socket)) if slot.replica.is_some() && socket.link.is_up() => "up",
            (Dial::Open(_), Some(socket)) => match socket.kind {
                Kind::Dialed { connected: true, .. } => "greeting",
                _ => "connecting",
            },
            (Dial::Resolving(_), _) => "resolving",
            (Dial::Waiting(_), _) => "waiting",
            _ => "idle",
        };
        let up = socket.filter(|_| state == "up").map(|socket| &socket.link);
        let ms = |since: Nanos| now.since(since) / 1_000_000;
        LinkStatus {
            node: node.0,
            lane: lane.name().to_owned(),
            address: peer.address().to_owned(),
            state: state.to_owned(),
            incarnation: slot.replica.map(|replica| format!("{:016x}", replica.incarnation)),
            connected_ms: up.map(|link| ms(link.since())),
            last_heard_ms: up.map(|link| ms(link.heard_at())),
            round_trip_us: up.and_then(|link| link.round_trip_ns()).map(|ns| ns / 1_000),
            queued_bytes: up.map_or(0, |link| link.unsent() as u64),
            slow: up.is_some_and(|link| link.is_slow(now)),
            sent: slot.sent,
            dropped: slot.dropped,
            dials_failed: slot.dials_failed,
            last_error: slot.last_error.clone(),
            inbound: peer.inbound as u64,
        }
    }

    /// Adds the figures. Only links to members are listed, because other nodes choose their own
    /// ids and could create any number of series.
    pub fn metrics(&self, now: Nanos, local: &Node, out: &mut Scrape) {
        let inbound = self.sockets.values().filter_map(Socket::dialer).count();
        out.set(Metric::PeerInbound, inbound as u64);
        out.set(Metric::PeerSent, self.counts.sent);
        out.set(Metric::PeerReceived, self.counts.received);
        out.set(Metric::PeerSentBytes, self.counts.bytes_out);
        out.set(Metric::PeerReceivedBytes, self.counts.bytes_in);
        out.set(Metric::PeerNoLink, self.counts.dropped_no_link);
        out.set(Metric::PeerFull, self.counts.dropped_full);
        out.set(Metric::PeerDials, self.counts.dials);
        out.set(Metric::PeerDialsFailed, self.counts.dials_failed);
        out.set(Metric::PeerAccepted, self.counts.accepted);
        out.set(Metric::PeerRefused, self.counts.refused);

        for (node, peer) in
            self.peers.iter().filter(|(node, _)| known_incarnation(local, **node) != 0)
        {
            let slots = Lane::ALL.into_iter().map(|lane| peer.slot(lane));
            let failures = slots.map(|it| it.dropped + it.dropped_no_link + it.dials_failed).sum();
            etcd::add_peer(out, *node, failures, &peer.round_trips, peer.bytes);
        }

        for link in
            self.status(now).iter().filter(|link| known_incarnation(local, NodeId(link.node)) != 0)
        {
            let labels: &[&dyn Display] = &[&link.node, &link.lane];
            out.add(Metric::LinkUp, labels, Value::Whole(link.is_up().into()));
            out.add(Metric::LinkQueued, labels, Value::Whole(link.queued_bytes));
            out.add(Metric::LinkSlow, labels, Value::Whole(link.slow.into()));
            if let Some(us) = link.round_trip_us {
                out.add(Metric::LinkRoundTrip, labels, Value::Real(seconds(us * 1_000)));
            }
        }
    }
}
