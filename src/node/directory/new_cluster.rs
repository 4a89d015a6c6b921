//! The members and the entries with which a cluster of one begins.

pub(super) use crate::cluster::formation::voter;
use crate::replica::disk::first_entries::payload;
use beachdb_base::access::{RosterChange, RosterStep};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_STORED_INDEX, RECOVERED_TERM_STEP};
use beachdb_base::region::KeysChange;
use beachdb_base::{LogIndex, Member, Membership, NodeId, ReplicaId, Term};
use bytes::Bytes;

/// The cluster of this member alone.
pub(super) fn only(member: &Member) -> Membership {
    let mut members = Membership::new();
    members.insert(member.clone());
    members
}

/// Whether a log can hold one more entry after `index`, in the first term of a new cluster.
pub(super) const fn can_follow(index: LogIndex, term: Term) -> bool {
    index.0 < MAX_STORED_INDEX && term.0 <= MAX_STORED_INDEX - RECOVERED_TERM_STEP
}

/// The entry that makes the cluster wait for the node at this address.
pub(super) fn initial_voter(node: NodeId, address: &str) -> Bytes {
    let member = ReplicaId { node, incarnation: 0 };
    let step = RosterStep::PlanInitialVoter(address.to_owned());
    payload(RosterChange { member, step }.to_batch())
}

/// The entry that deletes the keys from `end` on, because another region has them.
pub(super) fn shrink(end: Vec<u8>) -> Bytes {
    payload(WriteBatch::keys(&KeysChange::Shrink(end)))
}
