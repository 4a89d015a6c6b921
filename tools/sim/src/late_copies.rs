//! [`LateCopies`]: the network delivers a proposal once more, when its receiver leads again in a
//! later term.
//!
//! A leader forgets the proposals of its earlier terms, so only the term protects against such a
//! copy. Random delays are too short to span two elections. Where connections are simulated, no
//! message outlives its connection, and there are no such copies.

use super::slot::Item;
use super::world::Core;
use beachdb_base::{ClusterUid, NodeId};
use beachdb_raft::message::Body;
use beachdb_raft::{Message, Role};
use std::collections::BTreeMap;

/// The mark of such a copy.
pub const LATE_COPY: &str = "proposal delivered again in a later term";

/// Keeps proposals, so that they can arrive again in a later term.
#[derive(Debug, Default)]
pub struct LateCopies {
    /// The last proposal with writes, by receiver and sender.
    last: BTreeMap<(NodeId, NodeId), Message>,
}

impl LateCopies {
    /// A message is sent.
    pub fn sent(&mut self, message: &Message) {
        if matches!(&message.body, Body::Propose(proposal) if !proposal.batches.is_empty()) {
            self.last.insert((message.to.node, message.from.node), message.clone());
        }
    }
}

impl Core {
    /// Delivers the copies of earlier terms to a node that leads.
    pub(super) fn deliver_late_copies(&mut self, slot: usize) {
        let raft = self.slots[slot].node().map(|node| node.raft());
        let Some(raft) = raft.filter(|raft| raft.role() == Role::Leader) else { return };
        let (leader, term) = (raft.id().node, raft.term());
        let is_due =
            |_: &_, message: &mut Message| message.to.node == leader && message.term < term;
        let due: Vec<_> = self.late_copies.last.extract_if(.., is_due).collect();
        for (_, message) in due {
            *self.struck.entry(LATE_COPY).or_default() += 1;
            self.give(slot, Item::Peer { message: Box::new(message), cluster: ClusterUid::NONE });
        }
    }
}
