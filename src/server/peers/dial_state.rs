//! Why a connection is dialed, and how far the dialing is.

use beachdb_base::{Nanos, NodeId};
use beachdb_proto::peer::Lane;

/// What a connection is dialed for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// To send messages to a node.
    Lane(NodeId, Lane),
    /// To find out who is there.
    Introduction(u64),
}

/// The state of dialing on one lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dial {
    /// Not dialed, and not about to be.
    Idle,
    /// The next attempt is at this time.
    Waiting(Nanos),
    /// A name is being resolved, until this time at most.
    Resolving(Nanos),
    /// A connection is up, or is being opened.
    Open(usize),
}

impl Dial {
    /// The token of the connection, if there is one.
    pub const fn token(self) -> Option<usize> {
        if let Self::Open(token) = self { Some(token) } else { None }
    }
}
