//! [`RosterChange`]: a change of the *roster*. The roster has the members' names, and the changes
//! of the membership that the leader still has to make.
//!
//! Layout: `proto-spec/batch.md`, *Roster*.

use super::{AccessError, FIXED_BYTES, Secret, VERSION, array, bad, short, text};
#[cfg(feature = "full")]
use crate::address::Address;
use crate::batch::WriteBatch;
use crate::limits::MAX_ADDRESS_BYTES;
use crate::reader::Reader;
use crate::{NodeId, ReplicaId};
use std::fmt;

pub(super) const ROSTER: u8 = 13;

/// A change of one member's entry in the roster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RosterChange {
    /// The member. The incarnation of a planned member is 0.
    pub member: ReplicaId,
    /// What changes.
    pub step: RosterStep,
}

/// What happens to an entry of the roster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RosterStep {
    /// The leader adds the node at this peer address as a learner, as soon as it responds.
    PlanLearner(String),
    /// The same, but the leader also promotes the node after it has caught up.
    PlanVoter(String),
    /// Like `PlanVoter`, but a restore plans it. The cluster accepts writes only after a
    /// majority of its initial voters has joined.
    PlanInitialVoter(String),
    /// The member has this name.
    Name(String),
    /// The member has this peer address.
    Address(String),
    /// The leader promotes this learner.
    Promote,
    /// The leader removes this member. A planned member is forgotten.
    Remove,
    /// The last `Promote` or `Remove` is canceled, unless the leader has already made it.
    Withdraw,
}

impl RosterChange {
    /// The node number that follows from a peer address. A node and the leader can both compute it
    /// before they have met.
    #[cfg(feature = "full")]
    #[must_use]
    pub fn node_at(address: &Address<'_>) -> NodeId {
        NodeId(u64::from(crate::checksum::crc32c(address.normal().as_bytes())).max(1))
    }

    /// Whether a member may have this name.
    #[must_use]
    pub fn is_valid_name(name: &str) -> bool {
        (1..=MAX_ADDRESS_BYTES).contains(&name.len())
            && name.bytes().all(|it| it.is_ascii_graphic())
    }

    /// The entry of the log that makes this change.
    #[must_use]
    pub fn to_batch(&self) -> WriteBatch {
        WriteBatch::access(Secret(&self.encode()))
    }

    /// Its bytes, which [`AccessEntry::decode`](super::AccessEntry::decode) reads.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (step, text) = match &self.step {
            RosterStep::PlanLearner(address) => (1, &address[..]),
            RosterStep::PlanVoter(address) => (2, &address[..]),
            RosterStep::Name(name) => (3, &name[..]),
            RosterStep::Address(address) => (4, &address[..]),
            RosterStep::Promote => (5, ""),
            RosterStep::Remove => (6, ""),
            RosterStep::Withdraw => (7, ""),
            RosterStep::PlanInitialVoter(address) => (8, &address[..]),
        };
        let [high, low] = short(text.len());
        let mut out = vec![VERSION, ROSTER, step, 0, high, low, 0, 0];
        let ReplicaId { node, incarnation } = self.member;
        out.extend([node.0, incarnation].map(u64::to_be_bytes).as_flattened());
        out.extend(text.bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        let r = &mut Reader::new(bytes);
        let fixed: [u8; FIXED_BYTES] = array(r, "header")?;
        let [_, _, step, 0, high, low, 0, 0] = fixed else {
            return Err(bad("reserved bytes", "0", 1));
        };
        let node = NodeId(u64::from_be_bytes(array(r, "node")?));
        let incarnation = u64::from_be_bytes(array(r, "incarnation")?);
        let len = usize::from(u16::from_be_bytes([high, low]));
        let step = match (step, len) {
            (1, 1..=MAX_ADDRESS_BYTES) => RosterStep::PlanLearner(text(r, len, "address")?),
            (2, 1..=MAX_ADDRESS_BYTES) => RosterStep::PlanVoter(text(r, len, "address")?),
            (3, 1..=MAX_ADDRESS_BYTES) => RosterStep::Name(text(r, len, "name")?),
            (4, 1..=MAX_ADDRESS_BYTES) => RosterStep::Address(text(r, len, "address")?),
            (5, 0) => RosterStep::Promote,
            (6, 0) => RosterStep::Remove,
            (7, 0) => RosterStep::Withdraw,
            (8, 1..=MAX_ADDRESS_BYTES) => RosterStep::PlanInitialVoter(text(r, len, "address")?),
            (1..=8, _) => return Err(bad("length of the text", "1 to 260, or 0 without one", len)),
            _ => return Err(bad("step", "1 to 8", step.into())),
        };
        match (node, r.remaining()) {
            (NodeId::ZERO, _) => Err(bad("node", "1 or more", 0)),
            (_, 0) => Ok(Self { member: ReplicaId { node, incarnation }, step }),
            (_, extra) => Err(bad("length", "nothing after the end", extra)),
        }
    }
}

impl fmt::Display for RosterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.member.node;
        match &self.step {
            RosterStep::PlanLearner(address) => write!(f, "plan learner {node} at {address}"),
            RosterStep::PlanVoter(address) => write!(f, "plan voter {node} at {address}"),
            RosterStep::PlanInitialVoter(address) => {
                write!(f, "plan initial voter {node} at {address}")
            }
            RosterStep::Name(name) => write!(f, "node {node} has the name {name}"),
            RosterStep::Address(address) => write!(f, "node {node} has the address {address}"),
            RosterStep::Promote => write!(f, "promote node {node}"),
            RosterStep::Remove => write!(f, "remove node {node}"),
            RosterStep::Withdraw => write!(f, "cancel the last change of node {node}"),
        }
    }
}
