//! The purpose of a call, which HELLO states in four of its feature bits.
//!
//! - A *claim* calls a member of the sender's cluster. It reaches the node even if the handshake is
//!   refused, because that node may have founded a second cluster after it lost its disk.
//!   It is *unproven* if the member has a new address, and has not answered there yet.
//! - An *invitation* calls a node that is to be added. A restored cluster sets both bits for its
//!   initial voters, because kubeadm's first member would otherwise found a cluster. A voter that
//!   serves another cluster answers as a rival.
//! - An *inquiry* comes from a restored node that looks for a rival. The answer is always a
//!   refusal, so no link arises between two clusters.
//!
//! Under etcd's flags, the number of a new node is only the hash of its address. A member that has
//! moved keeps its old number. So while such a node is blank, it takes a claim for any number, and
//! adopts the number in an invitation.

use super::{Happened, Peers, Standing, dialing};
use beachdb_base::{Nanos, NodeId};
use beachdb_node::NodeState;
use beachdb_proto::peer::PeerHello;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// The refusal by a rival. No other handshake ends with this code.
pub(super) const RIVAL: ErrorCode = ErrorCode::ConditionFailed;
pub(super) const UNPROVEN: u64 = 1 << 44;
pub(super) const INQUIRY: u64 = 1 << 45;
pub(super) const CLAIM: u64 = 1 << 46;
pub(super) const INVITATION: u64 = 1 << 47;
/// Each running member dials a missing one within this time.
pub const LISTEN_NS: u64 = dialing::MAX_REDIAL_NS * 3 / 2;

fn rival() -> ErrorReply {
    ErrorReply::new(RIVAL, Effect::NotApplied, "this node already runs a cluster with this name")
}

impl Peers {
    /// This node's number is the hash of its address.
    pub const fn set_derived_number(&mut self) {
        self.has_derived_number = true;
    }

    /// Sends the node's answer to a [`Happened::Inquiry`].
    pub fn answer_inquiry(&mut self, now: Nanos, token: usize, is_rival: bool) {
        let message = "this node is no rival of the restored one";
        let no_rival = ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, message);
        self.refuse(now, token, if is_rival { rival() } else { no_rival });
    }

    /// Reports a claim or an offered number. Refuses an invitation to a node that founds a cluster.
    pub(super) fn take_purpose(
        &mut self,
        hello: &PeerHello,
        standing: &dyn Standing,
    ) -> Result<(), ErrorReply> {
        if hello.cluster != self.me.cluster {
            return Ok(());
        }
        let me = self.me.replica.node;
        let (is_claim, by) = (hello.features & CLAIM != 0, hello.cluster_uid);

        // An older version invites a planned member without the bit, and without a number.
        if hello.features & INVITATION == 0 && hello.wanted != NodeId::ZERO {
            let may_be_mistyped = hello.features & UNPROVEN != 0 && standing.is_established();
            if is_claim && !may_be_mistyped && (hello.wanted == me || self.has_derived_number) {
                self.happened.push(Happened::Claimed { member: hello.wanted, by });
            }
            return Ok(());
        }
        if standing.state() == NodeState::Blank {
            if is_claim {
                self.happened.push(Happened::Claimed { member: me, by });
                return Ok(());
            }
            let message = format!(
                "node {me} is about to found a cluster of its own; to add it, start it on an empty \
                 directory with --join, or with --initial-cluster-state existing"
            );
            return Err(ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, message));
        }
        if is_claim && standing.has_members() {
            self.happened.push(Happened::Claimed { member: NodeId::ZERO, by });
            if standing.has_serving_cluster() && by != self.me.cluster_uid {
                return Err(rival());
            }
        }
        if self.has_derived_number && ![NodeId::ZERO, me].contains(&hello.wanted) {
            self.happened.push(Happened::Offered(hello.wanted));
        }
        Ok(())
    }
}
