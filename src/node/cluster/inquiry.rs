//! [`Inquiry`]: keeps separately restored members from serving separate clusters.
//!
//! A node that is restored without a list of members knows no other node from its flags. However,
//! its backup has the old members. If the node has the address of one of them, it asks the others
//! whether they are *rivals* before it serves. A rival runs a cluster with the same name, in which
//! the asking node is no member. The question is a [survey](super::survey).
//!
//! | The asked node | Result |
//! |---|---|
//! | is down, is blank, or belongs to the old cluster | The asking node serves |
//! | is a rival | The asking node is in conflict |
//! | is asking too | The one with the higher number is in conflict |
//!
//! An old member that was unreachable may be a rival too. So the node repeats its question while
//! its cluster is new, and logs an error for each rival.
//!
//! Invariant: an inquiry never stops a node that serves, because its clients may have written.

use crate::Action;
use crate::replica::rows::Replicated;
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_base::{Member, Nanos, NodeId};

/// The token of an inquiry's handshakes. Those of other probes begin at 1.
pub(crate) const TOKEN: u64 = 0;
/// How long the node waits for a machine that does not answer.
const PATIENCE_NS: u64 = 1_500_000_000;
/// The pause between the rounds of a node that serves.
const REPEAT_MS: u64 = 10_000;

/// The questions of a newly restored node.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    /// The old members that have not joined this cluster.
    absent: Vec<(NodeId, String)>,
    /// The rounds of questions so far, and the time of the last one.
    rounds: u64,
    asked_at: Nanos,
    unanswered: usize,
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

/// The old member at `address` has answered as a rival.
pub(crate) fn found_rival(cx: &mut Context, rival: NodeId, address: &str) {
    if cx.replica.lifecycle().is_inquiring() {
        yield_to(cx, rival);
    } else if !cx.replica.state().is_out_of_service() {
        log::error!(
            "cluster: an old member runs another cluster with the same name, and both accept \
             writes; stop the nodes of one cluster, but keep their data, which may have new writes \
             node={rival} at={address}"
        );
    }
}

/// The inquiry ends in a conflict.
pub(super) fn yield_to(cx: &mut Context, rival: NodeId) {
    cx.replica.lifecycle_mut().end_inquiry(Some(rival));
    let reason = barrier::reason(&cx.replica).unwrap_or_default();
    log::error!("cluster: not serving because of a conflict reason={reason:?}");
}

impl Inquiry {
    pub fn new(absent: Vec<(NodeId, String)>) -> Self {
        Self { absent, ..Self::default() }
    }

    pub fn asks(&self, address: &str) -> bool {
        self.absent.iter().any(|(_, at)| at == address)
    }

    fn ask(&mut self, cx: &mut Context) {
        self.rounds += 1;
        self.asked_at = cx.now;
        self.unanswered = self.absent.len();
        for (node, address) in self.absent.iter().cloned() {
            cx.out.push(Action::Introduce { token: TOKEN, node, address }.into());
        }
    }

    fn ask_again(&mut self, cx: &mut Context) {
        if self.rounds * REPEAT_MS > NEW_CLUSTER_MS || cx.replica.state().is_out_of_service() {
            self.absent.clear();
        }
        for member in cx.replica.raft().membership().members() {
            let address = cx.replica.rows().roster().peer_address(member);
            self.absent.retain(|(_, at)| at != address);
        }
        self.ask(cx);
    }

    /// One of the handshakes has ended.
    pub const fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }
}

impl Feature for Inquiry {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.absent.is_empty() {
            None
        } else if !cx.replica.lifecycle().is_inquiring() {
            Some(self.asked_at.plus(Nanos::from_millis(REPEAT_MS).0))
        } else if self.unanswered == 0 {
            Some(Nanos::ZERO)
        } else {
            Some(self.asked_at.plus(PATIENCE_NS))
        }
    }

    fn tick(&mut self, cx: &mut Context) {
        if self.next_wakeup(cx).is_none_or(|at| cx.now < at) {
            return;
        }

        if !cx.replica.lifecycle().is_inquiring() {
            self.ask_again(cx);
        } else if self.rounds == 0 {
            self.ask(cx);
        } else {
            cx.replica.lifecycle_mut().end_inquiry(None);
        }
    }
}
