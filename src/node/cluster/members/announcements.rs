//! [`Announcements`]: publishes the name and the peer address from a member's flags in the roster.
//!
//! A follower repeats its request to the leader until it has applied the change. It publishes only
//! once after each start, so it never undoes a `member update` that prepares its next start.

use crate::requests::context::Context;
use crate::requests::writes::forwarding;
use beachdb_base::ReplicaId;
use beachdb_base::access::{AccessEntry, RosterChange, RosterStep};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_raft::message::Proposal;
use std::mem::discriminant;

/// The names and addresses that are not in the roster yet.
#[derive(Debug, Default)]
pub(crate) struct Announcements {
    is_published: bool,
    /// The requests of followers to this leader: at most one name and one address of each.
    requested: Vec<RosterChange>,
}

impl Announcements {
    /// Takes a PROPOSE without a number, which may have the sender's name or address. Returns
    /// whether a request waits.
    pub(super) fn take_request(
        &mut self,
        cx: &Context,
        member: ReplicaId,
        proposal: &Proposal,
    ) -> bool {
        if !cx.replica.leads() || cx.replica.raft().membership().replica(member).is_none() {
            return false;
        }
        for batch in proposal.batches.iter().filter_map(|payload| BatchRef::parse(payload).ok()) {
            if let Some(Op::Access(change)) = batch.internal()
                && let Ok(AccessEntry::Roster(RosterChange { step, .. })) =
                    AccessEntry::decode(change.0)
                && matches!(step, RosterStep::Name(_) | RosterStep::Address(_))
            {
                self.requested.retain(|it| {
                    it.member != member || discriminant(&it.step) != discriminant(&step)
                });
                self.requested.push(RosterChange { member, step });
            }
        }
        !self.requested.is_empty()
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        !self.requested.is_empty() || self.is_due(cx)
    }

    /// Whether this node has to compare its flags with the roster.
    fn is_due(&self, cx: &Context) -> bool {
        !self.is_published && cx.replica.has_caught_up() && cx.replica.is_member()
    }

    /// The roster may have changed.
    pub(super) fn note_published(&mut self, cx: &Context) {
        if self.is_due(cx) {
            self.is_published = Self::own_changes(cx).is_empty();
        }
    }

    /// Sends a follower's changes to the leader. Returns the changes that a leader proposes.
    pub(super) fn round(&mut self, cx: &mut Context) -> Vec<RosterChange> {
        self.note_published(cx);
        let mut changes = if self.is_due(cx) { Self::own_changes(cx) } else { Vec::new() };
        let requested = std::mem::take(&mut self.requested);
        if !cx.replica.leads() {
            for change in changes {
                forwarding::request_entry(cx, change.to_batch());
            }
            return Vec::new();
        }
        changes.extend(requested);
        changes
    }

    fn own_changes(cx: &Context) -> Vec<RosterChange> {
        let (member, rows) = (cx.replica.id(), cx.replica.rows());
        let mut steps = Vec::new();
        if let Some(name) = &cx.replica.config().name
            && rows.roster().get(member).is_none_or(|entry| entry.name != *name)
        {
            steps.push(RosterStep::Name(name.clone()));
        }

        let address = &cx.replica.config().peer_address;
        let own = cx.replica.raft().membership().replica(member);
        if own.is_some_and(|own| rows.roster().peer_address(own) != address)
            && RosterChange::is_valid_name(address)
            && !cx.replica.config().keeps_address
        {
            steps.push(RosterStep::Address(address.clone()));
        }
        steps.into_iter().map(|step| RosterChange { member, step }).collect()
    }
}
