//! Carries the pulses by which members compare their health, and the notices of removal. They have
//! the losses and delays of other messages, and never use a return path.

use super::slot::Item;
use super::world::{Core, What};
use beachdb_base::{ClusterUid, ReplicaId};
use beachdb_node::internal::OutgoingPulse;
use beachdb_node::internal::handshake::may_meet;

const FRAME_BYTES: u64 = 104;

impl Core {
    pub(super) fn send_pulses_and_notices(&mut self, slot: usize) {
        let Some(node) = self.slots[slot].host.node_mut() else { return };
        let (from, cluster) = (node.replica(), node.cluster());
        let (pulses, notices) = (node.take_pulses(), node.take_notices());

        for OutgoingPulse { to, pulse, .. } in pulses {
            self.carry(slot, cluster, to, || Item::Pulse { from, pulse: Box::new(pulse) });
        }
        for (to, notice) in notices {
            let item = || Item::Notice { from, cluster, notice: Box::new(notice.clone()) };
            self.carry(slot, cluster, to, item);
        }
    }

    fn carry(&mut self, slot: usize, cluster: ClusterUid, to: ReplicaId, item: impl Fn() -> Item) {
        let is_receiver = |peer: &usize| {
            self.slots[*peer].node().is_some_and(|it| {
                it.replica() == to && may_meet((cluster, false), (it.cluster(), it.is_blank()))
            })
        };
        let Some(peer) = self.layout.peers(slot).find(is_receiver) else { return };

        let (here, there) = (self.layout.machine(slot), self.layout.machine(peer));
        for at in self.net.route(self.now, here, there, FRAME_BYTES).into_iter().flatten() {
            self.at(at, What::Give { slot: peer, item: Box::new(item()) });
        }
    }
}
