//! What STATUS and `/metrics` show of the other nodes.

use super::dial_state::Dial;
use super::dialing::Peer;
use super::{Kind, Peers, Socket, Standing};
use crate::observation::metrics::{Metric, Scrape, etcd, seconds};
use beachdb_base::{Nanos, NodeId};
use beachdb_proto::documents::LinkStatus;
use beachdb_proto::peer::Lane;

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
    pub fn metrics(&self, now: Nanos, standing: &dyn Standing, out: &mut Scrape) {
        let inbound = self.sockets.values().filter_map(Socket::dialer).count();
        let c = &self.counts;
        let figures = [
            (Metric::PeerInbound, inbound as u64),
            (Metric::PeerSent, c.sent),
            (Metric::PeerReceived, c.received),
            (Metric::PeerSentBytes, c.bytes_out),
            (Metric::PeerReceivedBytes, c.bytes_in),
            (Metric::PeerNoLink, c.dropped_no_link),
            (Metric::PeerFull, c.dropped_full),
            (Metric::PeerDials, c.dials),
            (Metric::PeerDialsFailed, c.dials_failed),
            (Metric::PeerAccepted, c.accepted),
            (Metric::PeerRefused, c.refused),
        ];
        for (metric, value) in figures {
            out.set(metric, value);
        }

        for (node, peer) in self.peers.iter().filter(|(node, _)| standing.known(**node) != 0) {
            let slots = Lane::ALL.into_iter().map(|lane| peer.slot(lane));
            let failures = slots.map(|it| it.dropped + it.dropped_no_link + it.dials_failed).sum();
            etcd::add_peer(out, *node, failures, &peer.round_trips, peer.bytes);
        }

        for link in self.status(now).iter().filter(|link| standing.known(NodeId(link.node)) != 0) {
            let lane = Lane::ALL.into_iter().find(|lane| lane.name() == link.lane);
            let labels = (link.node.into(), lane.expect("the name of a lane").name().into());
            out.of_both(Metric::LinkUp, labels, link.is_up().into());
            out.of_both(Metric::LinkQueued, labels, link.queued_bytes);
            out.of_both(Metric::LinkSlow, labels, link.slow.into());
            if let Some(us) = link.round_trip_us {
                out.of_both_real(Metric::LinkRoundTrip, labels, seconds(us * 1_000));
            }
        }
    }
}
