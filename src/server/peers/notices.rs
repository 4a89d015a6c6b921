//! Carries the notices of removal. A replaced member gets its notice on the link that it dialed.

use super::{Happened, Kind, Peers};
use beachdb_base::ReplicaId;
use beachdb_proto::Notice;

impl Peers {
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
}
