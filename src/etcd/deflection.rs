//! [`Deflections`]: passes gRPC calls from a node that is cut off to the client's other nodes.
//!
//! Such a node may be the last survivor, so it must keep its connections. It refuses a call that
//! needs a leader with `REFUSED_STREAM` instead. gRPC repeats that call once, at its next node.
//!
//! A client that knows no other node repeats the call here, and a second refusal would fail it. So
//! the repeated call waits for a leader, as it does in etcd.
//!
//! A node that sends its clients away also refuses unfinished calls with `REFUSED_STREAM`.
//!
//! Invariant: a call is refused only before it has changed anything.

use crate::route::Method;
use crate::{Code, Status};
use beachdb_base::Nanos;
use std::borrow::Cow;
use std::collections::VecDeque;

/// The status for which the transport resets the stream.
pub const DEFLECTED: Status =
    Status { code: Code::Unavailable, message: Cow::Borrowed("beachdb: this node is unhealthy") };

/// What the health of a node means for its calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Availability {
    /// Nothing is wrong with its health.
    #[default]
    Normal,
    /// It is unhealthy, but no other member seems to serve.
    Unhealthy,
    /// It hears no majority.
    CutOff,
    /// It sends its clients away.
    Closed,
}

/// A repeated call arrives within this time.
const REPEAT_NS: u64 = 100_000_000;
/// Most refusals that are remembered. Further calls wait.
const MAX_REMEMBERED: usize = 1_024;

/// Whether etcd's clients open this stream again after it has ended.
pub(crate) const fn is_resumable(method: Method) -> bool {
    matches!(method, Method::Watch | Method::LeaseKeepAlive)
}

/// Whether a call changes nothing before its first request that needs a leader.
pub(crate) const fn is_deflectable(method: Method) -> bool {
    use Method::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Range, Txn};
    matches!(method, Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
}

/// The recent refusals of one connection, each with its method and the checksum of its body.
#[derive(Debug, Default)]
pub(crate) struct Deflections(VecDeque<(Nanos, Method, u32)>);

impl Deflections {
    /// Returns whether this call is refused.
    pub fn deflects(&mut self, now: Nanos, method: Method, checksum: u32) -> bool {
        while self.0.pop_front_if(|(at, ..)| now.since(*at) > REPEAT_NS).is_some() {}

        if let Some(first) = self.0.iter().position(|(_, m, c)| (*m, *c) == (method, checksum)) {
            self.0.remove(first);
            return false;
        }
        if self.0.len() == MAX_REMEMBERED {
            return false;
        }
        self.0.push_back((now, method, checksum));
        true
    }
}
