//! The notice of 0.3.0, which is a PROPOSE without a number.

use crate::requests::context::Context;
use crate::requests::writes::forwarding;
use beachdb_base::{Membership, ReplicaId, Term};
use beachdb_proto::internal::Notice;
use beachdb_raft::message::Proposal;

/// The *run* in the notice of a leader. A follower sends 0.
const FROM_LEADER: u64 = 1;

/// The notice in a PROPOSE without a number, if it is one.
pub(crate) fn notice_in(term: Term, proposal: &Proposal) -> Option<Notice> {
    let [entry] = &proposal.batches[..] else { return None };
    Some(Notice {
        term,
        applied: proposal.applied,
        removed_at: None,
        is_from_leader: proposal.run == FROM_LEADER,
        members: Some(Membership::from_entry(entry)?.ok()?),
    })
}

/// Sends a notice to an older node.
pub(super) fn send(cx: &mut Context, to: ReplicaId, notice: &Notice) {
    // A single notice removes that node. So send one only for a recorded removal, or if a cluster
    // of several voters has a leader.
    let raft = cx.replica.raft();
    let has_support = raft.membership().voter_count() > 1 && raft.leader().is_some();
    if notice.removed_at.is_none() && !has_support {
        return;
    }

    let run = if notice.is_from_leader { FROM_LEADER } else { 0 };
    let batches = vec![raft.membership().to_entry()];
    forwarding::send(cx, (to, notice.term), (run, 0), batches);
}
