//! What the server needs beyond the released API.

pub use crate::cluster::{comparison::ReplicasStatus, rivals::RivalStatus};
pub use crate::directory::import::import_members;
pub use crate::directory::jump::jump_warnings;
pub use crate::directory::lockout::lockout_advice;
pub use crate::directory::restore::restore_checkpoint_at;
pub use crate::directory::seed::Seed;
pub use crate::identity::{ETCD_BLOCKER, has_data_besides};
pub use crate::replica::apply::history_cuts::{CutReason, CutStatus};
pub use crate::replica::{descent, handshake};

use crate::{Action, Origin};
use beachdb_base::ReplicaId;
use beachdb_base::breakdown::Breakdown;
use beachdb_proto::Opcode;
use beachdb_proto::internal::{Pulse, Reply, Survey};

/// What the driver must do, in order.
#[derive(Debug)]
#[allow(missing_docs, reason = "the fields are those of `Action::Reply`")]
pub enum Output {
    Reply {
        origin: Origin,
        opcode: Opcode,
        reply: Reply,
        path: Breakdown,
    },
    /// It is never [`Action::Reply`].
    Other(Action),
}

impl From<Action> for Output {
    #[inline]
    fn from(action: Action) -> Self {
        match action {
            Action::Reply { origin, opcode, response, path } => {
                Self::Reply { origin, opcode, reply: response.into(), path }
            }
            other => Self::Other(other),
        }
    }
}

/// The purpose of a single handshake with a node that is no member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// The cluster wants to add the node.
    Invitation(handshake::Call),
    /// The node asks this question, and needs the [reply](crate::Node::surveyed).
    Survey(Survey),
}

/// A pulse that the driver sends on its link to a member.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPulse {
    /// The member.
    pub to: ReplicaId,
    /// The pulse.
    pub pulse: Pulse,
    /// That link may be broken, so the driver also uses the one that the member has dialed.
    pub needs_return_path: bool,
}

/// What the kernel has measured on the link to a member. It does not depend on any event loop.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpQuality {
    /// The smoothed round trip.
    pub round_trip_us: u64,
    /// The share of the recent segments that had to be sent again.
    pub loss_percent: u64,
    /// The loss rate outside bursts, because a burst causes its own losses.
    pub baseline_loss_percent: u64,
    /// Like `loss_percent`, but it also counts losses that are too few to prove a bad link.
    pub suspected_loss_percent: u64,
}

/// The identity in a data directory, even if a recovery was interrupted there. Blocks.
pub fn stored_identity(
    disk: &dyn beachdb_env::Disk,
    dir: &std::path::Path,
) -> Option<crate::Identity> {
    use crate::identity::{IdentityFile, NAME};
    let file = IdentityFile::read(disk, &dir.join(NAME)).ok()?;
    (!file.removed && !file.restoring).then_some(file.identity)
}

/// A summary that changes whenever the members, their addresses, or the node's state change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MembersStamp {
    /// The entry of the newest membership. A new leader may replace it with another one.
    pub(crate) membership: (beachdb_base::LogIndex, Option<beachdb_base::Term>),
    /// The last entry or snapshot that may have changed the roster.
    pub(crate) roster: beachdb_base::LogIndex,
    pub(crate) state: crate::NodeState,
}
