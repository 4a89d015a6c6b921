//! The handshake in which a leader asks the node at an address for its identity, before it adds
//! that node. The refusals are those of `server::peers`.

use super::links::{may_meet, standing};
use super::slot::Item;
use super::world::{Core, What};
use beachdb_base::{Member, MemberRole, NodeId};
use beachdb_node::NodeState;

/// The longest time that a handshake takes, or that its failure takes.
const HANDSHAKE_NS: u64 = 100_000_000;

/// A handshake that is in progress.
pub(super) struct Introduction {
    slot: usize,
    life: u64,
    token: u64,
    /// The roster has planned the member, so it must have no data.
    is_planned: bool,
    address: String,
}

impl Core {
    pub(super) fn begin_introduction(
        &mut self,
        slot: usize,
        token: u64,
        node: NodeId,
        address: String,
    ) {
        let life = self.slots[slot].life;
        let is_planned = node == NodeId::ZERO;
        let delay = self.random.below(HANDSHAKE_NS);
        self.after(
            delay,
            What::Introduction(Introduction { slot, life, token, is_planned, address }),
        );
    }

    pub(super) fn finish_introduction(&mut self, introduction: &Introduction) {
        let Introduction { slot, life, token, .. } = *introduction;
        if self.is(slot, life) {
            let result = self.identify(introduction).map_err(str::to_owned);
            self.give(slot, Item::Introduced { token, result });
        }
    }

    fn identify(&mut self, introduction: &Introduction) -> Result<Member, &'static str> {
        let from = &self.slots[introduction.slot];
        let to = self.slots.iter().find(|s| s.flags.peer_address == introduction.address);
        let to = to.ok_or("no machine has this address")?;
        let (Some(leader), Some(node)) = (from.node(), to.node()) else {
            return Err("the connection was refused");
        };
        if self.net.is_blocked(from.number, to.number)
            || self.net.is_blocked(to.number, from.number)
        {
            return Err("the connection timed out");
        }

        let has_same_name = from.flags.cluster_name == to.flags.cluster_name;
        if !has_same_name || !may_meet(standing(leader), standing(node)) {
            return Err("it belongs to a different cluster");
        }
        let may_found = node.state() == NodeState::Blank;
        let is_invited =
            introduction.is_planned && leader.claims(NodeId::ZERO, &introduction.address);
        if may_found && !is_invited {
            return Err("it is about to found a cluster");
        }
        let knows_leader = node.raft().membership().replica(leader.replica()).is_some();
        if !node.is_blank() && (introduction.is_planned || !knows_leader) {
            return Err("it has data");
        }

        let member = Member {
            replica: node.replica(),
            role: MemberRole::Learner,
            peer_address: node.config().peer_address.clone(),
            client_address: node.config().client_address.clone(),
        };
        if may_found {
            let slot = to.number;
            self.claim(slot, leader.cluster());
            self.plan_turn(slot);
        }
        Ok(member)
    }
}
