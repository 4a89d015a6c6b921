//! [`Removals`]: how a member learns that it was removed.
//!
//! The leader sends no more entries to a member once it has appended its removal. So only a leader
//! finds its own removal in its log. Any other removed member keeps dialing its old peers, and
//! learns of it from them:
//!
//! - Each member sends a *notice* with its applied membership to the linked nodes of its cluster
//!   that are not members.
//! - A replaced member gets no notice, because its number belongs to its successor. It counts the
//!   voters whose handshakes name another incarnation.
//!
//! Invariant: a node's absence from one peer's membership never removes it. That peer may lag, or
//! run on a disk image from before the node was added. The node needs the committed removal of its
//! incarnation, or the same report from [most other voters](are_most_other_voters).

use crate::replica::apply::Applied;
use crate::replica::lifecycle::Removal;
use crate::replica::rows::Outcome;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::writes::forwarding;
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use beachdb_raft::Raft;
use beachdb_raft::message::Proposal;
use std::collections::BTreeMap;

/// The time between two notices to the same node.
const REPEAT_NS: u64 = 1_000_000_000;
/// The *run* in the notice of a leader. A follower sends 0.
const FROM_LEADER: u64 = 1;
/// No fact about a link is older than this, because a link ends after 3 s without a reply to PING.
const FACTS_AGE_NS: u64 = 5_000_000_000;

/// The notices that this node sends and receives.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// `None` while no linked node needs a notice.
    next_notice: Option<Nanos>,
    /// The last notice of each voter: when it arrived, and the sender's applied index.
    received: BTreeMap<ReplicaId, (Nanos, LogIndex)>,
}

impl Removals {
    /// The links or the members have changed.
    pub fn review(&mut self, cx: &Context) {
        if non_members(cx).next().is_some() {
            self.next_notice = Some(cx.now);
        }
    }

    fn send_notices(&mut self, cx: &mut Context) {
        let receivers: Vec<ReplicaId> = non_members(cx).collect();
        self.next_notice = (!receivers.is_empty()).then(|| cx.now.plus(REPEAT_NS));

        // The notice needs the newest membership of this term to be committed.
        let (applied, term) = cx.replica.machine().applied();
        if term != cx.replica.raft().term()
            || applied < cx.replica.membership_index()
            || !cx.replica.is_member()
        {
            return;
        }
        let members = cx.replica.raft().membership().to_entry();
        let run = if cx.replica.leads() { FROM_LEADER } else { 0 };
        for to in receivers {
            forwarding::send(cx, (to, term), (run, 0), vec![members.clone()]);
        }
    }

    /// Takes a PROPOSE without a number, which may be a notice.
    pub fn take_notice(
        &mut self,
        cx: &mut Context,
        from: ReplicaId,
        term: Term,
        notice: &Proposal,
    ) {
        let [entry] = &notice.batches[..] else { return };
        let Some(Ok(members)) = Membership::from_entry(entry) else { return };
        if members.replica(cx.replica.id()).is_some() {
            return;
        }

        // The sender must know the entry that has added this node. If this log lacks that entry,
        // only the present leader is certain to have it. A leader of a later term has all committed
        // entries.
        let raft = cx.replica.raft();
        let is_newer = notice.applied >= cx.replica.membership_index();
        let is_from_leader = notice.run == FROM_LEADER && term >= raft.term();
        let is_current = is_newer && (cx.replica.is_member() || is_from_leader)
            || is_from_leader && term > raft.term();
        if !is_current {
            return;
        }

        // This node's own leader has just replicated to it, so that leader has committed the removal.
        let is_own_leader = raft.leader() == Some(from) && term == raft.term();
        let at = if is_own_leader || beachdb_base::planted!(OneNoticeRemoves) {
            notice.applied
        } else if let Some(at) = self.count(cx, from, notice.applied) {
            at
        } else {
            return;
        };
        cx.replica.lifecycle_mut().removed(Removal { at, members: Some(members) });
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
}

/// The linked nodes that have data of this cluster, and are not members.
fn non_members(cx: &Context) -> impl Iterator<Item = ReplicaId> {
    let linked = cx.replica.peers().linked().values();
    let with_data =
        linked.filter(|facts| !facts.blank && facts.cluster == cx.replica.cluster_uid());
    let members = cx.replica.raft().membership();
    with_data.map(|facts| facts.replica).filter(|replica| members.replica(*replica).is_none())
}

/// Whether `reports` holds for most of the other voters. A single voter is never enough, even in a
/// cluster of two.
pub(crate) fn are_most_other_voters(raft: &Raft, reports: impl Fn(ReplicaId) -> bool) -> bool {
    let others = || raft.membership().voters().filter(|voter| *voter != raft.id());
    let count = others().filter(|voter| reports(*voter)).count();
    count >= 2 && 2 * count > others().count()
}

/// Whether most of the other voters have another incarnation under this node's number.
///
/// A majority of the voters has this node's committed membership, so one of these voters has a
/// later one. A leader adds the successor only after the removal is committed.
fn is_replaced(cx: &Context) -> bool {
    let (me, raft) = (cx.replica.id(), cx.replica.raft());
    if raft.leader().is_some()
        || !cx.replica.is_member()
        || cx.replica.membership_index() > raft.commit()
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

impl Feature for Removals {
    fn next_wakeup(&self, _cx: &Context) -> Option<Nanos> {
        self.next_notice
    }

    fn tick(&mut self, cx: &mut Context) {
        if self.next_notice.is_some_and(|at| at <= cx.now) {
            self.send_notices(cx);
        }
        if is_replaced(cx) {
            let removal = Removal { at: cx.replica.membership_index(), members: None };
            cx.replica.lifecycle_mut().removed(removal);
        }
    }

    fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        if matches!(entry.outcome, Outcome::Changed { index, .. } if index == cx.replica.membership_index())
        {
            self.review(cx);
        }
    }
}
