//! The handshake in which a leader asks the node at an address for its identity, before it adds
//! that node. The rules are those of [`handshake`].

use super::links::{hello_of, me};
use super::slot::Item;
use super::world::{Core, What, World};
use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};
use beachdb_node::internal::ProbeKind;
use beachdb_node::internal::handshake::{self, Call};
use beachdb_node::testing::internal::handshake as describe;
use beachdb_proto::internal::Asker;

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

    /// The slot of the node that reads the HELLO.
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
        Ok(to.number)
    }

    fn inquire(&mut self, introduction: &Introduction, slot: usize, asker: &Asker) {
        let asked = &mut self.slots[slot];
        let now = asked.clock.local(self.now);
        let reply = asked.host.node_mut().map(|node| node.survey(now, Some(asker)));
        if reply.is_some_and(|reply| reply.is_rival == Some(true)) {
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
            let result = self.identify(introduction);
            self.core.give(slot, Item::Introduced { token, result });
        }
    }

    fn identify(&mut self, introduction: &Introduction) -> Result<Member, String> {
        let slot = self.core.reach(introduction)?;
        let (from, to) = (&self.core.slots[introduction.slot], &self.core.slots[slot]);
        let (leader, node) = from.node().zip(to.node()).ok_or("the connection was refused")?;
        let has_same_name = from.flags.cluster_name == to.flags.cluster_name;

        let ProbeKind::Invitation(call) =
            leader.probe_kind(introduction.token, &introduction.address)
        else {
            if has_same_name {
                self.observer.inquired(&from.view(), &to.view());
            }
            self.core.inquire(introduction, slot, &handshake::asker(&me(leader)));
            return Err("an inquiry makes no member".into());
        };
        if has_same_name && call == Call::InvitationWithClaim && !node.is_blank() {
            let planned = ReplicaId { incarnation: 0, ..to.replica };
            self.observer.dialed(&to.view(), leader.cluster(), &voter(planned));
        }

        // Both frames describe their senders before the HELLO has any effect.
        let (inviter, is_blank) = (me(leader), leader.is_blank());
        let hello = hello_of(leader, introduction.node, call);
        let known = describe(node, inviter.replica.node).known;
        let welcome = handshake::welcome(&me(node), node.is_blank(), known);
        let answer = self.core.judge(slot, &hello, (node.is_blank(), node.list_check()));
        self.core.plan_turn(slot);

        if let Err(refusal) = answer {
            if refusal.code == handshake::RIVAL {
                self.core.report_rival(introduction);
            }
            return Err(refusal.message);
        }
        let dialed = (introduction.node, introduction.address.as_str());
        let facts = handshake::take_welcome(&inviter, is_blank, dialed, welcome)?;
        handshake::newcomer(&inviter, introduction.node, facts)
    }
}

fn voter(replica: ReplicaId) -> Member {
    let (peer_address, client_address) = (String::new(), String::new());
    Member { replica, role: MemberRole::Voter, peer_address, client_address }
}
