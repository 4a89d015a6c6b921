//! [`Inquiry`]: keeps separately restored members from serving separate clusters.
//!
//! A node that is restored without a list of members knows no other node from its flags. However,
//! its backup has the old members. If the node has the address of one of them, it asks the others
//! whether they are *rivals* before it serves. A rival runs a cluster with the same name, in which
//! the asking node is no member.
//!
//! | The asked node | Result |
//! |---|---|
//! | is down, is blank, or belongs to the old cluster | The asking node serves |
//! | is a rival | The asking node is in conflict |
//! | is asking too | The one with the higher number is in conflict |
//!
//! Invariant: an inquiry never stops a node that serves.

use crate::Action;
use crate::replica::Replica;
use crate::replica::rows::Replicated;
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::{Member, Nanos, NodeId, ReplicaId};

/// The token of an inquiry's handshakes. Those of other probes begin at 1.
pub(crate) const TOKEN: u64 = 0;
/// How long the node waits for a machine that does not answer.
const PATIENCE_NS: u64 = 1_500_000_000;

/// The questions of a newly restored node.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    unasked: Vec<(NodeId, String)>,
    unanswered: usize,
    deadline: Nanos,
}

/// The old members that a node restored at `address` asks. A node at any other address asks none,
/// so a rehearsal of a restore never calls the real cluster.
pub(crate) fn old_members(rows: &Replicated, address: &str) -> Vec<(NodeId, String)> {
    let Some((_, members)) = rows.members() else { return Vec::new() };
    let place = |member: &Member| (member.replica.node, rows.roster().peer_address(member).into());
    let (own, others): (Vec<_>, Vec<_>) =
        members.members().map(place).partition(|(_, at)| at == address);
    if own.is_empty() || address.is_empty() { Vec::new() } else { others }
}

/// Whether this node belongs to a cluster that has its majority.
pub(crate) fn has_running_cluster(replica: &Replica) -> bool {
    let has_majority = replica.is_alone()
        || replica.raft().leader().is_some()
        || replica.lifecycle().sends_clients_away();
    replica.is_member() && has_majority && !replica.state().is_out_of_service()
}

/// Answers the inquiry of `asker`. Returns whether this node is its rival.
pub(crate) fn answer(cx: &mut Context, asker: ReplicaId, address: &str) -> bool {
    let me = cx.replica.id();
    if asker == me || beachdb_base::planted!(IgnoresInquiries) {
        return false;
    }

    // This node may have asked before the other one started, so it cannot wait for its own answer.
    if cx.replica.lifecycle().is_inquiring() && asker < me {
        yield_to(cx, asker.node);
        return false;
    }

    // The old cluster still has the asking node, even if the restore has changed its number.
    let is_asker = |member: &Member| {
        member.replica.node == asker.node
            || cx.replica.rows().roster().peer_address(member) == address
    };
    let mut members = cx.replica.raft().membership().members();
    let is_old_cluster = members.any(|member| member.replica != me && is_asker(member));
    if is_old_cluster || !has_running_cluster(&cx.replica) {
        return false;
    }

    // Restored data must not yield to a cluster that may be empty.
    if cx.replica.lifecycle().was_founded_empty() {
        log::warn!(
            "cluster: a restored node with the same cluster name has this address in its backup, \
             and serves clients too; stop the cluster that is obsolete at={address}"
        );
        return false;
    }
    true
}

/// Ends an inquiry that has found this rival.
pub(crate) fn yield_to(cx: &mut Context, rival: NodeId) {
    if cx.replica.lifecycle().is_inquiring() {
        cx.replica.lifecycle_mut().end_inquiry(Some(rival));
        let reason = barrier::reason(&cx.replica).unwrap_or_default();
        log::error!("cluster: not serving because of a conflict reason={reason:?}");
    }
}

impl Inquiry {
    pub fn new(unasked: Vec<(NodeId, String)>) -> Self {
        Self { unasked, ..Self::default() }
    }

    /// One of the handshakes has ended.
    pub const fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }
}

impl Feature for Inquiry {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if !cx.replica.lifecycle().is_inquiring() {
            return None;
        }
        Some(if self.unanswered == 0 { Nanos::ZERO } else { self.deadline })
    }

    fn tick(&mut self, cx: &mut Context) {
        if !cx.replica.lifecycle().is_inquiring() {
            return;
        }

        for (node, address) in self.unasked.drain(..) {
            cx.out.push(Action::Introduce { token: TOKEN, node, address }.into());
            self.unanswered += 1;
            self.deadline = cx.now.plus(PATIENCE_NS);
        }

        if self.unanswered == 0 || self.deadline <= cx.now {
            cx.replica.lifecycle_mut().end_inquiry(None);
        }
    }
}
