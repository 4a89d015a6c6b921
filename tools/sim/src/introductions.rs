//! The handshake in which a leader asks the node at an address for its identity, before it adds
//! that node. The refusals are those of `server::peers`.

use super::links::{may_meet, standing};
use super::slot::Item;
use super::world::{Core, What, World};
use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};
use beachdb_node::NodeState;
use beachdb_node::internal::ProbeKind;

/// The longest time that a handshake takes, or that its failure takes.
const HANDSHAKE_NS: u64 = 100_000_000;

/// A handshake that is in progress.
pub(super) struct Introduction {
    slot: usize,
    life: u64,
    token: u64,
    /// The expected number; 0: any.
    node: NodeId,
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
        let delay = self.random.below(HANDSHAKE_NS);
        self.after(delay, What::Introduction(Introduction { slot, life, token, node, address }));
    }

    /// The slot of the node that reads the HELLO, if it has the same cluster name.
    fn reach(&self, introduction: &Introduction) -> Result<usize, &'static str> {
        let from = &self.slots[introduction.slot];
        let to = self.slots.iter().find(|s| s.flags.peer_address == introduction.address);
        let to = to.ok_or("no machine has this address")?;
        if to.node().is_none() {
            return Err("the connection was refused");
        }
        if self.net.is_blocked(from.number, to.number)
            || self.net.is_blocked(to.number, from.number)
        {
            return Err("the connection timed out");
        }
        if from.flags.cluster_name != to.flags.cluster_name {
            return Err("it belongs to a different cluster");
        }
        Ok(to.number)
    }

    fn inquire(&mut self, introduction: &Introduction, slot: usize) {
        let asker = self.slots[introduction.slot].replica;
        let address = self.slots[introduction.slot].flags.peer_address.clone();
        let is_rival =
            self.slots[slot].host.node_mut().is_some_and(|it| it.answer_inquiry(asker, &address));
        if is_rival {
            self.report_rival(introduction);
        }
        self.plan_turn(slot);
    }

    fn report_rival(&mut self, introduction: &Introduction) {
        let asker = &mut self.slots[introduction.slot];
        if let Some(node) = asker.host.node_mut() {
            node.found_rival(
                asker.clock.local(self.now),
                introduction.node,
                introduction.address.clone(),
            );
        }
    }
}

impl World {
    pub(super) fn finish_introduction(&mut self, introduction: &Introduction) {
        let Introduction { slot, life, token, .. } = *introduction;
        if self.core.is(slot, life) {
            let result = self.identify(introduction).map_err(str::to_owned);
            self.core.give(slot, Item::Introduced { token, result });
        }
    }

    fn identify(&mut self, introduction: &Introduction) -> Result<Member, &'static str> {
        let slot = self.core.reach(introduction)?;
        let (from, to) = (&self.core.slots[introduction.slot], &self.core.slots[slot]);
        let (leader, node) = from.node().zip(to.node()).ok_or("the connection was refused")?;
        let by = leader.cluster();

        let kind = leader.probe_kind(introduction.token, &introduction.address);
        if kind == ProbeKind::Inquiry {
            self.observer.inquired(&from.view(), &to.view());
            self.core.inquire(introduction, slot);
            return Err("an inquiry is always refused");
        }

        let is_invited = kind == ProbeKind::Claim;
        if !may_meet(standing(leader), standing(node)) {
            if is_invited {
                let planned = ReplicaId { incarnation: 0, ..to.replica };
                self.observer.dialed(&to.view(), by, &voter(planned));
                if node.has_serving_cluster() {
                    self.core.report_rival(introduction);
                }
                self.core.claim(slot, NodeId::ZERO, by);
                self.core.plan_turn(slot);
            }
            return Err("it belongs to a different cluster");
        }

        let may_found = node.state() == NodeState::Blank;
        let is_planned = introduction.node == NodeId::ZERO;
        if may_found && !is_invited {
            return Err("it is about to found a cluster");
        }
        let knows_leader = node.raft().membership().replica(leader.replica()).is_some();
        if !node.is_blank() && (is_planned || !knows_leader) {
            return Err("it has data");
        }

        let member = Member {
            replica: node.replica(),
            role: MemberRole::Learner,
            peer_address: node.config().peer_address.clone(),
            client_address: node.config().client_address.clone(),
        };
        if may_found {
            self.core.claim(slot, member.replica.node, by);
            self.core.plan_turn(slot);
        }
        Ok(member)
    }
}

fn voter(replica: ReplicaId) -> Member {
    let (peer_address, client_address) = (String::new(), String::new());
    Member { replica, role: MemberRole::Voter, peer_address, client_address }
}
