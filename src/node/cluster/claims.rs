//! [`Claims`]: keeps a member that has lost its disk from serving a second cluster.
//!
//! kubeadm's first member lists only itself, so its flags cannot distinguish a lost disk from a
//! first start. The other members can: they keep dialing it, and each such call is a *claim*.
//!
//! | The claimed node | Effect |
//! |---|---|
//! | is blank | It never founds a cluster, and waits to be replaced |
//! | has founded a cluster without data, and is its only voter | It stops serving |
//! | belongs to any other cluster | It logs a warning |
//!
//! Invariants:
//! - A node claims only members of its Raft membership. They have answered a handshake, so the
//!   address in a mistyped `member add` is never claimed.
//! - The first two effects begin at once, and a job then records them in IDENTITY. If the job
//!   fails, the next claim repeats it.

use crate::identity::{Claim, IdentityFile, Origin};
use crate::replica::Replica;
use crate::replica::jobs::JobOwner;
use crate::replica::machine::MachineState;
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::{IdentityError, NodeState};
use beachdb_base::{ClusterUid, Membership, Nanos, NodeId};
use beachdb_env::{Completion, Lane};
use beachdb_raft::LogStore;

/// The shortest time between two warnings.
const WARNING_NS: u64 = 60_000_000_000;

/// The record of a claim on its way to the disk.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The new IDENTITY, until it is durable.
    unwritten: Option<IdentityFile>,
    is_writing: bool,
    next_warning: Nanos,
}

/// Whether a call to `node` at `address` is a claim.
pub(crate) fn is_claim(
    replica: &Replica<impl LogStore, impl MachineState>,
    node: NodeId,
    address: &str,
) -> bool {
    let Some(member) = replica.raft().membership().member(node) else { return false };
    replica.is_member()
        && !replica.state().is_out_of_service()
        && replica.rows().roster().peer_address(member) == address
}

impl Claims {
    /// The cluster `by` has called this node as its `member`.
    pub fn claimed(
        &mut self,
        cx: &mut Context<impl LogStore, impl MachineState>,
        member: NodeId,
        by: ClusterUid,
    ) {
        let is_own = by == cx.replica.cluster_uid() && !cx.replica.is_blank();
        if is_own || cx.replica.is_stopping() || beachdb_base::planted!(IgnoresClaims) {
            return;
        }

        let claim = Claim { member, by };
        let (state, is_only_voter) = (cx.replica.state(), cx.replica.is_alone());
        if cx.replica.lifecycle_mut().claimed(claim, state, is_only_voter) {
            self.unwritten = Some(yield_to(cx, claim));
        } else if !cx.replica.is_blank() && self.next_warning <= cx.now {
            self.next_warning = cx.now.plus(WARNING_NS);
            log::warn!(
                "cluster: another cluster with the same name has this node as a member, and may \
                 serve clients too; stop its nodes if it is obsolete uid={by} member={member}"
            );
        }

        if !self.is_writing
            && let Some(file) = self.unwritten.clone()
        {
            self.is_writing = true;
            let disk = cx.replica.env().disk.clone();
            let dir = cx.replica.config().dir.clone();
            let job = Box::new(move || Box::new(file.write(&*disk, &dir)) as _);
            cx.replica.jobs().submit(JobOwner::of::<Self>(), Lane::Maintenance, job);
        }
    }
}

/// Logs the new state, and returns the IDENTITY that keeps it across a restart.
fn yield_to(cx: &mut Context<impl LogStore, impl MachineState>, claim: Claim) -> IdentityFile {
    let mut file = IdentityFile::settled(cx.replica.identity().clone());
    if cx.replica.state() == NodeState::Conflict {
        let reason = barrier::reason(&cx.replica).unwrap_or_default();
        log::error!("cluster: stopped serving because of a conflict reason={reason:?}");
        file.origin = Some(Origin::Claimed(claim));
    } else {
        log::warn!(
            "cluster: an existing cluster has this node as a member, so it founds no new one \
             uid={} what_helps={:?}",
            claim.by,
            barrier::replacement(&cx.replica, claim)
        );
        // The log begins like that of any node that joins.
        cx.replica.log_mut().bootstrap(Membership::new());
        file.identity.joining = true;
    }
    file
}

impl<L, S> Feature<L, S> for Claims {
    fn job_done(&mut self, _cx: &mut Context<L, S>, done: Completion) {
        self.is_writing = false;
        match *done.output.downcast::<Result<(), IdentityError>>().expect("the job's output") {
            Ok(()) => self.unwritten = None,
            Err(error) => log::error!(
                "cluster: cannot record a claim, so a restart forgets it error={:?}",
                error.to_string()
            ),
        }
    }
}
