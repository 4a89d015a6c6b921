//! [`Fault`]: what a cause costs this node's clients, compared with those of another follower.
//!
//! Packet loss and overload hit each node at different moments. So a node compares its present
//! state with the other follower's worst recent one, and the difference must be large.

use crate::replica::lifecycle::Cause;
use beachdb_proto::Strain;

/// A follower is clearly better if it is better by this factor.
const BETTER_BY: u64 = 4;
/// A link that loses this share of its packets keeps up only while the node has no clients.
const MAX_LOSS_PERCENT: u64 = 8;

/// A cause, with its measurement.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Requests wait for this many ns.
    Delay(Cause, u64),
    /// The link to the leader loses this percentage of its packets.
    Loss(u64),
    NoWrites,
}

impl Fault {
    pub const fn cause(self) -> Cause {
        match self {
            Self::Delay(cause, _) => cause,
            Self::Loss(_) => Cause::Lag,
            Self::NoWrites => Cause::NoWrites,
        }
    }

    /// Whether clients would clearly gain by moving to a follower that serves under this strain.
    pub const fn is_worse_than(self, other: Strain) -> bool {
        match self {
            Self::Delay(_, ns) => ns / BETTER_BY >= other.delay_ns,
            // A quiet link has few packets to count, so the factor alone is often reached by
            // chance.
            Self::Loss(percent) => {
                percent >= MAX_LOSS_PERCENT
                    && (percent - MAX_LOSS_PERCENT) / BETTER_BY >= other.loss_percent
            }
            Self::NoWrites => true,
        }
    }
}
