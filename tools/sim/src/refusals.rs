//! Refused connections, from which a node concludes that the process of a peer has died.
//!
//! The conclusion is right after the death of a process. It is wrong if a firewall rejects the
//! connections to a live leader. A machine without power refuses nothing.

use super::slot::Item;
use super::world::{CLOSE_DELAY_NS, Core, What};
use beachdb_base::Nanos;

/// One refusal in this many is late, so that it may follow the next election.
const LATE_ONE_IN: u64 = 8;

/// A connection from `slot` to `peer` that is about to be refused.
pub(super) struct Refusal {
    slot: usize,
    life: u64,
    peer: usize,
    /// When the firewall stops rejecting connections; `None`: the peer has died.
    firewall_until: Option<Nanos>,
}

impl Core {
    /// The process of `peer` has died, and its machine refuses connections.
    pub(super) fn refuse_connections(&mut self, peer: usize) {
        for slot in self.layout.peers(peer) {
            let (here, there) = (self.layout.machine(slot), self.layout.machine(peer));
            if !self.net.is_blocked(here, there) && !self.net.is_blocked(there, here) {
                self.plan_refusal(slot, peer, None);
            }
        }
    }

    /// A firewall rejects the connections from the slots in `set` to the leader, which notices only
    /// silence. With `heard`, the leader's messages still arrive.
    pub(super) fn reject_connections(&mut self, set: u64, heard: bool, ms: u64) {
        let Some(leader) = self.leader() else { return };
        let until = self.now.plus(Nanos::from_millis(ms).0);
        let mut links = Vec::new();
        for slot in (0..self.slots.len()).filter(|slot| *slot != leader && set >> slot & 1 == 1) {
            links.push((slot, leader));
            if !heard {
                links.push((leader, slot));
            }
            self.plan_refusal(slot, leader, Some(until));
        }
        self.block(links, ms);
    }

    fn plan_refusal(&mut self, slot: usize, peer: usize, firewall_until: Option<Nanos>) {
        let is_late = self.random.chance(1, LATE_ONE_IN);
        let longest = if is_late { self.shape.election_timeout_ns } else { CLOSE_DELAY_NS };
        let delay = self.random.below(longest);
        let refusal = Refusal { slot, life: self.slots[slot].life, peer, firewall_until };
        self.after(delay, What::Refusal(refusal));
    }

    /// The node sees the refusal, unless its cause has ended.
    pub(super) fn refusal_arrives(&mut self, refusal: &Refusal) {
        let Refusal { slot, life, peer, firewall_until } = *refusal;
        let refuses = match firewall_until {
            Some(until) => self.now < until && !self.calm,
            None => !self.slots[peer].is_up(),
        };
        if refuses && self.is(slot, life) {
            self.reset_link(slot, peer);
            self.give(slot, Item::Died(self.slots[peer].replica));
        }
    }
}
