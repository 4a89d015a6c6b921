//! Sends and receives the frames that the page needs.

use super::Peers;
use beachdb_base::NodeId;
use beachdb_proto::peer::{Lane, ReportFrame};

impl Peers {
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
