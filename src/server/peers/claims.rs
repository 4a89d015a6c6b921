//! The purpose of a call, which HELLO states in two of its feature bits.
//!
//! - A *claim* calls a member of the sender's cluster. It reaches the node even if the handshake is
//!   refused, because that node may have founded a second cluster after it lost its disk.
//! - An *invitation* calls a node that is to be added. A restored cluster sets both bits for its
//!   initial voters, because kubeadm's first member would otherwise found a cluster.
//!
//! Under etcd's flags, the number of a new node is only the hash of its address. A member that has
//! moved keeps its old number. So while such a node is blank, it takes a claim for any number, and
//! adopts the number in an invitation.

use super::{Happened, Peers, Standing, dialing};
use beachdb_base::NodeId;
use beachdb_node::NodeState;
use beachdb_proto::peer::PeerHello;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

pub(super) const CLAIM: u64 = 1 << 46;
pub(super) const INVITATION: u64 = 1 << 47;
/// Each running member dials a missing one within this time.
pub const LISTEN_NS: u64 = dialing::MAX_REDIAL_NS * 3 / 2;

impl Peers {
    /// This node's number is the hash of its address.
    pub const fn set_derived_number(&mut self) {
        self.has_derived_number = true;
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
            if is_claim && (hello.wanted == me || self.has_derived_number) {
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
        if is_claim && standing.state() == NodeState::Serving {
            // This node was never a member of that cluster, so the claim only causes a warning.
            self.happened.push(Happened::Claimed { member: NodeId::ZERO, by });
        }
        if self.has_derived_number && ![NodeId::ZERO, me].contains(&hello.wanted) {
            self.happened.push(Happened::Offered(hello.wanted));
        }
        Ok(())
    }
}
