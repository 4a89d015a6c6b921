//! Carries the pulses, which are the only messages that may use a link in both directions.
//!
//! If a firewall blocks a node's peer port, only the links that this node has dialed still work.
//! Through them, it learns that the other members serve.

use super::dialing::{Dial, Purpose};
use super::{Happened, Kind, Peers};
use beachdb_base::ReplicaId;
use beachdb_node::{OutgoingPulse, TcpQuality};
use beachdb_proto::peer::Lane;
use beachdb_proto::{
    FEATURE_DIGESTS, FEATURE_IDLE, FEATURE_PULSES, FEATURE_ROOM, FEATURE_STRAIN, FEATURE_TIMEOUTS,
    Pulse,
};

impl Peers {
    /// Queues a pulse on the links that are up.
    pub fn send_pulse(&mut self, &OutgoingPulse { to, pulse, needs_return_path }: &OutgoingPulse) {
        let route = |token: &usize| {
            let (partner, features, is_dialed) = self.pulse_partner(*token)?;
            (partner == to && (is_dialed || needs_return_path)).then_some((*token, features))
        };
        let routes: Vec<(usize, u64)> = self.sockets.keys().filter_map(route).collect();

        for (token, features) in routes {
            let digest = pulse.digest.filter(|_| features & FEATURE_DIGESTS != 0);
            let strain = pulse.strain.filter(|_| features & FEATURE_STRAIN != 0);
            let election_timeout_ns =
                pulse.election_timeout_ns.filter(|_| features & FEATURE_TIMEOUTS != 0);
            let room = pulse.room.filter(|_| features & FEATURE_ROOM != 0);
            let is_idle = pulse.is_idle && features & FEATURE_IDLE != 0;
            if let Some(socket) = self.sockets.get_mut(&token) {
                socket.link.send_pulse(&Pulse {
                    is_idle,
                    digest,
                    strain,
                    election_timeout_ns,
                    room,
                    ..pulse
                });
                self.mark_dirty(token);
            }
        }
    }

    /// Measures the link to a member, if it is up. Call it once for each pulse.
    pub fn measure(&mut self, to: ReplicaId) -> Option<TcpQuality> {
        let peer = self.peers.get_mut(&to.node)?;
        let Dial::Open(token) = peer.slot(Lane::Raft).dial else { return None };
        let socket = self.sockets.get(&token).filter(|socket| socket.link.is_up())?;
        peer.tcp_meter.measure(token, socket.stream.socket())
    }

    pub(super) fn take_pulse(&mut self, token: usize, pulse: Pulse) {
        if let Some((from, _, is_returned)) = self.pulse_partner(token) {
            self.happened.push(Happened::Pulse { from, pulse, is_returned });
        }
    }

    /// The other end of a link that can carry pulses, its features, and whether this node has
    /// dialed it.
    fn pulse_partner(&self, token: usize) -> Option<(ReplicaId, u64, bool)> {
        let (partner, features, is_dialed) = match &self.sockets.get(&token)?.kind {
            Kind::Accepted { from: Some(hello), .. } if hello.lane == Lane::Raft => {
                (hello.replica, hello.features, false)
            }
            Kind::Dialed { purpose: Purpose::Lane(node, Lane::Raft), .. } => {
                let slot = self.peers.get(node)?.slot(Lane::Raft);
                if slot.dial != Dial::Open(token) {
                    return None;
                }
                (slot.replica?, slot.facts.as_ref()?.features, true)
            }
            _ => return None,
        };
        (features & FEATURE_PULSES != 0).then_some((partner, features, is_dialed))
    }
}
