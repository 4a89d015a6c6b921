//! [`Removals`]: how a member learns that it was removed.
//!
//! The leader sends no more entries to a member once it has appended its removal. So only a leader
//! finds its own removal in its log. Any other removed member keeps dialing its old peers, and
//! learns of it from them:
//!
//! - Each member sends a [`Notice`] to the linked nodes of its cluster that are not members.
//! - A replaced member is not dialed, because its number belongs to its successor. It gets the
//!   notice on its own connection. It also counts the handshakes that name another incarnation.
//!
//! Invariant: a node's absence from one peer's membership never removes it. That peer may lag, or
//! run on a disk image from before the node was added. The node needs the committed removal of its
//! incarnation, or the same report from [most other voters](are_most_other_voters).

use crate::NodeState;
use crate::replica::Replica;
use crate::replica::apply::Applied;
use crate::replica::disk::note;
use crate::replica::lifecycle::Removal;
use crate::requests::context::Context;
use beachdb_base::{LogIndex, Nanos, ReplicaId};
use beachdb_proto::Notice;
use beachdb_raft::Raft;
use beachdb_store::apply::Outcome;
use former_members::FormerMembers;
use std::collections::BTreeMap;

mod former_members;

/// The time between two notices to the same node.
const REPEAT_NS: u64 = 1_000_000_000;
/// No fact about a link is older than this, because a link ends after 3 s without a reply to PING.
const FACTS_AGE_NS: u64 = 5_000_000_000;

/// The notices that this node sends and receives.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    former: FormerMembers,
    /// `None` while no linked node needs a notice.
    next_notice: Option<Nanos>,
    /// The notices that the driver has yet to take.
    outgoing: Vec<(ReplicaId, Notice)>,
    /// The last notice of each voter: when it arrived, and the sender's applied index.
    received: BTreeMap<ReplicaId, (Nanos, LogIndex)>,
}

/// The sender's side.
impl Removals {
    /// Reads the former members from the data directory. Blocks.
    pub fn resume(&mut self, replica: &Replica) {
        self.former = FormerMembers::read(replica);
    }

    /// The links or the members have changed.
    pub fn review(&mut self, cx: &Context) {
        if non_members(cx).next().is_some() {
            self.next_notice = Some(cx.now);
        }
    }

    /// The replicas whose removal this node has applied.
    pub fn former(&self) -> Vec<ReplicaId> {
        self.former.replicas()
    }

    /// Sends the notices that are due.
    pub fn end_turn(&mut self, cx: &mut Context) {
        self.follow_members(cx);
        if self.next_notice.is_some_and(|at| at <= cx.now) {
            self.send_notices(cx);
        }
        cx.wake_at(self.next_notice.unwrap_or(Nanos::MAX));
    }

    /// Records the applied changes of the members, even as part of a snapshot.
    fn follow_members(&mut self, cx: &mut Context) {
        if let Some(record) = cx.replica.follow_voters() {
            note::write_later(&cx.replica, record);
        }

        let Some(applied) = cx.replica.rows().members() else { return };
        if self.former.follow(cx.replica.id(), applied) {
            note::write_later(&cx.replica, self.former.to_file());
        }
    }

    /// The notice for a replica of this cluster, unless it may be a member.
    fn notice_for(&self, replica: &Replica, to: ReplicaId) -> Option<Notice> {
        // The notice needs the newest membership of this term to be committed.
        let (applied, term) = replica.machine().applied();
        let members = replica.raft().membership();
        let is_settled =
            term == replica.raft().term() && applied >= replica.raft().membership_index();
        let has_say = replica.is_member() && replica.state() != NodeState::Conflict;
        if !is_settled || !has_say || members.replica(to).is_some() {
            return None;
        }

        Some(Notice {
            term,
            applied,
            removed_at: self.former.removed_at(to),
            is_from_leader: replica.leads(),
            members: Some(members.clone()),
        })
    }

    /// The notice for a replica whose number now belongs to another incarnation.
    pub fn notice_of_replacement(&self, replica: &Replica, to: ReplicaId) -> Option<Notice> {
        replica.raft().membership().member(to.node)?;
        Some(Notice { members: None, ..self.notice_for(replica, to)? })
    }

    pub fn take_outgoing(&mut self) -> Vec<(ReplicaId, Notice)> {
        std::mem::take(&mut self.outgoing)
    }

    fn send_notices(&mut self, cx: &mut Context) {
        let receivers: Vec<ReplicaId> = non_members(cx).collect();
        self.next_notice = (!receivers.is_empty()).then(|| cx.now.plus(REPEAT_NS));

        self.outgoing.clear();
        for to in receivers {
            let Some(notice) = self.notice_for(&cx.replica, to) else { continue };
            self.outgoing.push((to, notice));
        }
    }
}

/// The receiver's side.
impl Removals {
    /// Takes a notice from a node of this cluster.
    pub fn take_notice(&mut self, cx: &mut Context, from: ReplicaId, notice: Notice) {
        if !is_current(&cx.replica, &notice) {
            return;
        }

        let at = if proves_removal(&cx.replica, &notice) || beachdb_base::planted!(OneNoticeRemoves)
        {
            notice.applied
        } else if let Some(at) = self.count(cx, from, notice.applied) {
            at
        } else {
            return;
        };
        cx.replica.lifecycle_mut().removed(Removal { at, members: notice.members });
    }

    /// Counts a notice. If most other voters agree, returns an index that all of them have applied.
    fn count(&mut self, cx: &Context, from: ReplicaId, applied: LogIndex) -> Option<LogIndex> {
        // A voter repeats its notice for as long as it lacks this node.
        let raft = cx.replica.raft();
        self.received.insert(from, (cx.now, applied));
        self.received.retain(|sender, (arrived_at, _)| {
            raft.membership().is_voter(*sender) && cx.now.since(*arrived_at) < FACTS_AGE_NS
        });

        if !are_most_other_voters(raft, |voter| self.received.contains_key(&voter)) {
            return None;
        }
        self.received.values().map(|(_, applied)| *applied).min()
    }

    pub fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        let Outcome::Changed { index, .. } = entry.outcome else { return };
        self.follow_members(cx);
        if index == cx.replica.raft().membership_index() {
            self.review(cx);
        }
    }
}

/// The linked nodes that have data of this cluster, and are not members.
fn non_members(cx: &Context) -> impl Iterator<Item = ReplicaId> {
    let linked = cx.replica.peers().linked().values();
    let with_data =
        linked.filter(|facts| !facts.blank && facts.cluster == cx.replica.cluster_uid());
    let members = cx.replica.raft().membership();
    with_data.map(|facts| facts.replica).filter(|replica| members.replica(*replica).is_none())
}

/// Whether the sender's log is recent enough to contain the entry that added this node.
fn is_current(replica: &Replica, notice: &Notice) -> bool {
    if notice.members.as_ref().is_some_and(|members| members.replica(replica.id()).is_some()) {
        return false;
    }

    // If this log lacks that entry, only the present leader is certain to have it. A leader of a
    // later term has all committed entries.
    let own_term = replica.raft().term();
    let is_newer = notice.applied >= replica.raft().membership_index();
    let is_from_leader = notice.is_from_leader && notice.term >= own_term;
    is_newer && (replica.is_member() || is_from_leader) || is_from_leader && notice.term > own_term
}

/// Whether a notice shows the committed removal of this incarnation.
fn proves_removal(replica: &Replica, notice: &Notice) -> bool {
    // An old disk image may remember a removal after which this replica was added again.
    notice.removed_at.is_some_and(|removed_at| replica.raft().membership_index() <= removed_at)
}

/// Whether `reports` holds for most of the other voters. A single voter is never enough, even in a
/// cluster of two.
pub(crate) fn are_most_other_voters(raft: &Raft, reports: impl Fn(ReplicaId) -> bool) -> bool {
    let others = || raft.membership().voters().filter(|voter| *voter != raft.id());
    let count = others().filter(|voter| reports(*voter)).count();
    count >= 2 && 2 * count > others().count()
}

/// Notices that another incarnation has replaced this node.
pub(super) fn check_replacement(cx: &mut Context) {
    if is_replaced(cx) {
        let removal = Removal { at: cx.replica.raft().membership_index(), members: None };
        cx.replica.lifecycle_mut().removed(removal);
    }
}

/// Whether most of the other voters have another incarnation under this node's number.
///
/// A majority of the voters has this node's committed membership, so one of these voters has a
/// later one. A leader adds the successor only after the removal is committed.
fn is_replaced(cx: &Context) -> bool {
    let (me, raft) = (cx.replica.id(), cx.replica.raft());
    if raft.leader().is_some()
        || !cx.replica.is_member()
        || cx.replica.raft().membership_index() > raft.commit()
    {
        return false;
    }
    // Earlier facts may be from before this node was added.
    if cx.leadership.had_leader_within(cx.now, FACTS_AGE_NS) {
        return false;
    }

    are_most_other_voters(raft, |voter| {
        let facts = cx.replica.peers().linked().get(&voter.node);
        facts.is_some_and(|it| it.replica == voter && ![0, me.incarnation].contains(&it.known))
    })
}
