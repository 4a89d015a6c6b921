//! [`Roster`]: the members' names, and the changes of the membership that wait for the leader.
//!
//! etcd's API adds a member before it runs, and accepts changes at any node. Raft needs the
//! member's incarnation, and accepts changes only at the leader. The roster bridges this gap: any
//! node writes the request here, and the leader carries it out.
//!
//! ```text
//!  plan ─▶ planned ─ a MEMBERSHIP with its address ─▶ learner ─ promoted ─▶ voter
//!             └─ remove ─▶ no entry ◀─ a MEMBERSHIP without it ─┴─────────────┘
//! ```
//!
//! `proto-spec/batch.md` has the layouts, in *Roster*.
//!
//! Invariants:
//! - An entry belongs to one incarnation, so a late request never affects a node's successor.
//! - A change never depends on the current members. A node that joins does not know the first
//!   members while it replays the log, and would get a different result.

use crate::apply::row_name;
use crate::session::RowError;
use beachdb_base::access::{RosterChange, RosterStep};
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{InternalOp, Member, Membership, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The byte after the reserved prefix in the keys of these rows.
pub const ROSTER_ROWS: u8 = b'p';
const ROW_VERSION: u8 = 1;
/// The incarnation of a planned member.
const PLANNED: u64 = 0;
/// It suffices for all members, and for as many planned ones.
const MAX_ENTRIES: usize = 2 * MAX_MEMBERS;

/// A change that the leader still has to make.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pending {
    /// Add the node.
    Learner = 1,
    /// Add the node if it is planned, and promote it.
    Voter = 2,
    /// A client has asked for its promotion.
    Promote = 3,
    /// A client has asked for its removal.
    Remove = 4,
    /// The same as `Voter`, but the node counts in [`Roster::awaits_majority`].
    Initial = 5,
}

impl Pending {
    /// The word in MEMBERS.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Voter => "voter",
            Self::Promote => "promote",
            Self::Remove => "remove",
            Self::Initial => "initial",
        }
    }
}

/// A member or a planned member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RosterEntry {
    /// The member's incarnation; 0 until it has joined.
    pub incarnation: u64,
    /// The change that waits for the leader.
    pub pending: Option<Pending>,
    /// Empty until the member has announced it.
    pub name: String,
    /// For a member, it replaces the peer address in the membership unless it is empty.
    pub address: String,
}

/// Why a change of the roster has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum RosterRefusal {
    #[error("a member with this peer address was already added")]
    Exists,
    #[error("no such member waits to join")]
    NotPlanned,
    #[error("too many members wait to join; remove some")]
    TooMany,
}

/// The entries, by node number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster(BTreeMap<NodeId, RosterEntry>);

impl RosterEntry {
    /// Whether the member has yet to join.
    pub const fn is_planned(&self) -> bool {
        self.incarnation == PLANNED
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = vec![ROW_VERSION, self.pending.map_or(0, |pending| pending as u8)];
        value.extend(self.incarnation.to_be_bytes());
        value.extend(format!("{} {}", self.name, self.address).bytes());
        value
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let ([ROW_VERSION, pending, incarnation @ ..], text) = value.split_first_chunk::<10>()?
        else {
            return None;
        };
        let (name, address) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        let all =
            [Pending::Learner, Pending::Voter, Pending::Promote, Pending::Remove, Pending::Initial];
        Some(Self {
            incarnation: u64::from_be_bytes(*incarnation),
            pending: match pending {
                0 => None,
                _ => Some(all.into_iter().find(|known| *known as u8 == *pending)?),
            },
            name: name.to_owned(),
            address: address.to_owned(),
        })
    }
}

impl Roster {
    /// Takes one row; `node` is the rest of its key.
    pub fn take_row(&mut self, key: &[u8], node: &[u8], value: &[u8]) -> Result<(), RowError> {
        let row = node.try_into().ok().zip(RosterEntry::decode(value));
        let (node, entry) = row.ok_or_else(|| RowError::new(key, "not version 1 of the roster"))?;
        self.0.insert(NodeId(u64::from_be_bytes(node)), entry);
        Ok(())
    }

    /// All entries, by ascending number.
    pub fn entries(&self) -> impl Iterator<Item = (NodeId, &RosterEntry)> {
        self.0.iter().map(|(node, entry)| (*node, entry))
    }

    /// The entry of exactly this incarnation.
    pub fn get(&self, member: ReplicaId) -> Option<&RosterEntry> {
        self.0.get(&member.node).filter(|entry| entry.incarnation == member.incarnation)
    }

    /// Where other nodes reach a member.
    pub fn peer_address<'a>(&'a self, member: &'a Member) -> &'a str {
        let moved = self.get(member.replica).filter(|entry| !entry.address.is_empty());
        moved.map_or(&member.peer_address, |entry| &entry.address)
    }

    /// The initial voters of a restored cluster that do not vote yet.
    pub fn awaited(&self) -> impl Iterator<Item = (NodeId, &RosterEntry)> {
        self.entries().filter(|(_, entry)| entry.pending == Some(Pending::Initial))
    }

    /// Whether the awaited nodes could be a majority of their own. They may still run on their old
    /// data, and clients would then write to two clusters.
    pub fn awaits_majority(&self, members: &Membership) -> bool {
        !self.0.is_empty() && self.awaited().count() >= members.voter_count().max(1)
    }

    /// Applies a change, and adds its row to `rows`.
    pub fn change(
        &mut self,
        RosterChange { member, step }: RosterChange,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), RosterRefusal> {
        let known = self.get(member).cloned();
        let is_planned = member.incarnation == PLANNED;
        let plan = match step {
            RosterStep::PlanLearner(_) => Some(Pending::Learner),
            RosterStep::PlanVoter(_) => Some(Pending::Voter),
            RosterStep::PlanInitialVoter(_) => Some(Pending::Initial),
            _ => None,
        };
        match (plan.is_some(), is_planned, &known) {
            (true, false, _) | (true, true, Some(_)) => return Err(RosterRefusal::Exists),
            (false, true, None) => return Err(RosterRefusal::NotPlanned),
            (.., None) if self.0.len() >= MAX_ENTRIES => return Err(RosterRefusal::TooMany),
            _ => {}
        }
        let mut entry = known
            .unwrap_or(RosterEntry { incarnation: member.incarnation, ..RosterEntry::default() });
        match step {
            RosterStep::PlanLearner(address)
            | RosterStep::PlanVoter(address)
            | RosterStep::PlanInitialVoter(address) => {
                entry.pending = plan;
                entry.address = address;
            }
            RosterStep::Name(name) => entry.name = name,
            RosterStep::Address(address) => entry.address = address,
            RosterStep::Remove if is_planned => {
                self.remove(member.node, rows);
                return Ok(());
            }
            RosterStep::Remove => entry.pending = Some(Pending::Remove),
            RosterStep::Promote => _ = entry.pending.get_or_insert(Pending::Promote),
            RosterStep::Withdraw => {
                entry.pending.take_if(|it| matches!(it, Pending::Promote | Pending::Remove));
            }
        }
        self.store(member.node, entry, rows);
        Ok(())
    }

    /// A MEMBERSHIP is applied. It completes the changes that it has made.
    pub fn follow(&mut self, members: &Membership, rows: &mut Vec<InternalOp>) {
        let mut after = BTreeMap::new();
        for (node, mut entry) in self.0.clone() {
            let mut replica = ReplicaId { node, incarnation: entry.incarnation };
            if entry.is_planned() {
                // The node may have another number than the planned one.
                let at_address =
                    members.members().find(|it| self.peer_address(it) == entry.address);
                // An operator may have added an initial voter at another address.
                let by_number =
                    members.member(node).filter(|_| entry.pending == Some(Pending::Initial));
                let Some(added) = at_address.or(by_number) else {
                    after.entry(node).or_insert(entry);
                    continue;
                };
                replica = added.replica;
                entry.incarnation = replica.incarnation;
                entry.address.clear();
                entry.pending.take_if(|it| *it == Pending::Learner);
            }
            if members.is_voter(replica) {
                entry.pending.take_if(|it| *it != Pending::Remove);
            }
            if members.replica(replica).is_some() {
                after.insert(replica.node, entry);
            }
        }
        self.replace(after, rows);
    }

    /// A new cluster or region begins, which has other members.
    pub fn clear(&mut self, rows: &mut Vec<InternalOp>) {
        self.replace(BTreeMap::new(), rows);
    }

    /// Writes each row at most once.
    fn replace(&mut self, after: BTreeMap<NodeId, RosterEntry>, rows: &mut Vec<InternalOp>) {
        let gone: Vec<NodeId> =
            self.0.keys().filter(|it| !after.contains_key(it)).copied().collect();
        gone.into_iter().for_each(|node| self.remove(node, rows));
        for (node, entry) in after {
            if self.0.get(&node) != Some(&entry) {
                self.store(node, entry, rows);
            }
        }
    }

    fn store(&mut self, node: NodeId, entry: RosterEntry, rows: &mut Vec<InternalOp>) {
        rows.push(InternalOp::put(&row_name(ROSTER_ROWS, node.0), entry.encode()));
        self.0.insert(node, entry);
    }

    fn remove(&mut self, node: NodeId, rows: &mut Vec<InternalOp>) {
        rows.push(InternalOp::delete(&row_name(ROSTER_ROWS, node.0)));
        self.0.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::MemberRole;

    fn replica(node: u64, incarnation: u64) -> ReplicaId {
        ReplicaId { node: NodeId(node), incarnation }
    }

    fn only(replica: ReplicaId, role: MemberRole) -> Membership {
        let mut members = Membership::new();
        let peer_address = "b:1".into();
        members.insert(Member { replica, role, peer_address, client_address: String::new() });
        members
    }

    /// The roster that a restart would find.
    fn reread(rows: &[InternalOp]) -> Roster {
        let last: BTreeMap<_, _> = rows.iter().map(|row| (row.key(), row.value())).collect();
        let mut roster = Roster::default();
        for (key, value) in last.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            roster.take_row(key, &key[key.len() - 8..], value).unwrap();
        }
        roster
    }

    #[test]
    fn planned_voter_gets_its_own_number() {
        let (mut roster, mut rows) = (Roster::default(), Vec::new());
        let plan =
            RosterChange { member: replica(9, 0), step: RosterStep::PlanVoter("b:1".into()) };
        roster.change(plan.clone(), &mut rows).unwrap();
        assert_eq!(roster.change(plan, &mut rows), Err(RosterRefusal::Exists));
        for (role, pending) in
            [(MemberRole::Learner, Some(Pending::Voter)), (MemberRole::Voter, None)]
        {
            roster.follow(&only(replica(3, 7), role), &mut rows);
            let entry = RosterEntry { incarnation: 7, pending, ..RosterEntry::default() };
            assert_eq!(roster.0, [(NodeId(3), entry)].into());
            assert_eq!(reread(&rows), roster);
        }
    }

    #[test]
    fn old_address_of_a_moved_member_can_be_planned() {
        let (mut roster, mut rows) = (Roster::default(), Vec::new());
        for (member, step) in [
            (replica(3, 7), RosterStep::Address("c:1".into())),
            (replica(9, 0), RosterStep::PlanVoter("b:1".into())),
        ] {
            roster.change(RosterChange { member, step }, &mut rows).unwrap();
        }
        let before = roster.clone();
        roster.follow(&only(replica(3, 7), MemberRole::Voter), &mut rows);
        assert_eq!(roster, before);
    }

    #[test]
    fn only_initial_voters_are_awaited() {
        let (mut roster, mut rows) = (Roster::default(), Vec::new());
        let alone = only(replica(1, 7), MemberRole::Voter);
        for (node, step, awaits) in [
            (2, RosterStep::PlanVoter("c:1".into()), false),
            (3, RosterStep::PlanInitialVoter("d:1".into()), true),
            (3, RosterStep::Remove, false),
        ] {
            roster.change(RosterChange { member: replica(node, 0), step }, &mut rows).unwrap();
            assert_eq!(reread(&rows).awaits_majority(&alone), awaits);
        }
    }

    #[test]
    fn initial_voter_may_join_elsewhere() {
        let (mut roster, mut rows) = (Roster::default(), Vec::new());
        let step = RosterStep::PlanInitialVoter("typo:1".into());
        roster.change(RosterChange { member: replica(3, 0), step }, &mut rows).unwrap();
        roster.follow(&only(replica(3, 7), MemberRole::Voter), &mut rows);
        let entry = RosterEntry { incarnation: 7, ..RosterEntry::default() };
        assert_eq!(reread(&rows).0, [(NodeId(3), entry)].into());
    }

    #[test]
    fn late_removal_spares_the_successor() {
        let (mut roster, mut rows) = (Roster::default(), Vec::new());
        let remove = RosterChange { member: replica(3, 7), step: RosterStep::Remove };
        roster.change(remove, &mut rows).unwrap();
        assert_eq!(roster.get(replica(3, 8)), None);
        roster.follow(&only(replica(3, 8), MemberRole::Learner), &mut rows);
        assert_eq!([reread(&rows), roster], [Roster::default(), Roster::default()]);
    }
}
