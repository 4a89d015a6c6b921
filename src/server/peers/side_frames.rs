//! Carries the frames besides Raft's messages: pulses, notices of removal, and the page's reports.
//!
//! Pulses and notices may use a link in both directions. If a firewall blocks a node's peer port,
//! only the links that this node has dialed still work. Through their pulses, it learns that the
//! other members serve. A replaced member also gets its notice on the link that it dialed.

use super::dialing::{Dial, Purpose};
use super::{Happened, Kind, Peers};
use beachdb_base::{NodeId, ReplicaId};
use beachdb_node::{OutgoingPulse, TcpQuality};
use beachdb_proto::peer::{Lane, ReportFrame};
use beachdb_proto::{Notice, Pulse};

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

    /// Queues a notice if a link to this exact replica is up.
    pub fn send_notice(&mut self, to: ReplicaId, notice: &Notice) {
        if let Some(token) = self.link_to(to) {
            self.queue_on(token, |link| link.send_notice(notice));
        }
    }

    pub(super) fn take_notice(&mut self, token: usize, notice: Notice) {
        let sender = match self.sockets.get(&token).map(|socket| &socket.kind) {
            Some(Kind::Accepted { from: Some(hello), .. }) => {
                Some((hello.replica, hello.cluster_uid))
            }
            _ => {
                let facts = self.slot_of(token).and_then(|slot| slot.facts.as_ref());
                facts.map(|facts| (facts.replica, facts.cluster))
            }
        };
        if let Some((from, cluster)) = sender {
            self.happened.push(Happened::Notice { from, cluster, notice });
        }
    }

    /// Whether [`Peers::take_reports`] has anything.
    pub fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// The frames that have arrived: for each member, its last report and its last request.
    pub fn take_reports(&mut self) -> impl Iterator<Item = (NodeId, ReportFrame)> + use<> {
        std::mem::take(&mut self.reports).into_iter().map(|((from, _), frame)| (from, frame))
    }

    /// The nodes that have a link, and that know these frames.
    pub fn reporters(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied().filter(|node| self.report_link(*node).is_some())
    }

    /// Queues a frame, unless the link is down or full.
    pub fn send_report(&mut self, to: NodeId, frame: &ReportFrame) {
        if let Some(token) = self.report_link(to) {
            self.queue_on(token, |link| link.send_report(frame));
        }
    }

    fn report_link(&self, node: NodeId) -> Option<usize> {
        self.link_to(self.peers.get(&node)?.slot(Lane::Raft).facts.as_ref()?.replica)
    }
}
