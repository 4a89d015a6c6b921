//! Carries the pulses, which are the only messages that may use a link in both directions.
//!
//! If a firewall blocks a node's peer port, only the links that this node has dialed still work.
//! Through them, it learns that the other members serve.

use super::dial_state::{Dial, Purpose};
use super::{Happened, Kind, Peers};
use beachdb_base::ReplicaId;
use beachdb_node::{OutgoingPulse, TcpQuality};
use beachdb_proto::Pulse;
use beachdb_proto::peer::Lane;

impl Peers {
    /// Queues a pulse on the links that are up.
    pub fn send_pulse(&mut self, &OutgoingPulse { to, pulse, needs_return_path }: &OutgoingPulse) {
        let is_route = |token: &usize| {
            let partner = self.pulse_partner(*token);
            partner.is_some_and(|(it, is_dialed)| it == to && (is_dialed || needs_return_path))
        };
        let routes: Vec<usize> = self.sockets.keys().copied().filter(is_route).collect();

        for token in routes {
            self.queue_on(token, |link| link.send_pulse(&pulse));
        }
    }

    /// Measures the link to a member, if it is up. Call it once for each pulse.
    pub fn measure(&mut self, to: ReplicaId) -> Option<TcpQuality> {
        let peer = self.peers.get_mut(&to.node)?;
        let token = peer.slot(Lane::Raft).dial.token()?;
        let socket = self.sockets.get(&token).filter(|socket| socket.link.is_up())?;
        peer.tcp_meter.measure(token, socket.stream.socket())
    }

    pub(super) fn take_pulse(&mut self, token: usize, pulse: Pulse) {
        if let Some((from, is_returned)) = self.pulse_partner(token) {
            self.happened.push(Happened::Pulse { from, pulse, is_returned });
        }
    }

    /// The other end of a link that can carry pulses, and whether this node has dialed it.
    fn pulse_partner(&self, token: usize) -> Option<(ReplicaId, bool)> {
        match &self.sockets.get(&token)?.kind {
            Kind::Accepted { from: Some(hello), .. } if hello.lane == Lane::Raft => {
                Some((hello.replica, false))
            }
            Kind::Dialed { purpose: Purpose::Lane(node, Lane::Raft), .. } => {
                let slot = self.peers.get(node)?.slot(Lane::Raft);
                let is_up = slot.dial == Dial::Open(token) && slot.facts.is_some();
                is_up.then_some((slot.replica?, true))
            }
            _ => None,
        }
    }
}
