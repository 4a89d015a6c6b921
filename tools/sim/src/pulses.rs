//! Carries the pulses by which members compare their health. They have the losses and delays of
//! other messages, and never use a return path.

use super::slot::Item;
use super::world::{Core, What};
use beachdb_node::internal::OutgoingPulse;

const PULSE_BYTES: u64 = 104;

impl Core {
    pub(super) fn send_pulses(&mut self, slot: usize) {
        let Some(node) = self.slots[slot].host.node_mut() else { return };
        let (from, cluster) = (node.replica(), node.cluster());

        for OutgoingPulse { to, pulse, .. } in node.take_pulses() {
            let is_receiver = |peer: &usize| {
                self.slots[*peer]
                    .node()
                    .is_some_and(|it| it.replica() == to && it.cluster() == cluster)
            };
            let Some(peer) = self.layout.peers(slot).find(is_receiver) else { continue };

            let (here, there) = (self.layout.machine(slot), self.layout.machine(peer));
            for at in self.net.route(self.now, here, there, PULSE_BYTES).into_iter().flatten() {
                let item = Box::new(Item::Pulse { from, pulse: Box::new(pulse) });
                self.at(at, What::Give { slot: peer, item });
            }
        }
    }
}
