//! [`Host`]: what a connection needs from the server during its turn.

use beachdb_base::Nanos;
use beachdb_etcd::NodePort;
use beachdb_proto::{ErrorCode, Request};
use std::ops::Range;

/// The server behind a connection of any protocol. The event loop's `Dispatcher` implements it.
/// etcd's API uses only its [`NodePort`].
pub trait Host: NodePort {
    /// Whether this turn has time for requests. If not, the connection only keeps the new bytes.
    fn has_time(&self) -> bool;
    /// Takes a well-formed request. `time` runs from its arrival to its deadline.
    fn submit_request(
        &mut self,
        id: u64,
        request: Request<'_>,
        wants_details: bool,
        time: Range<Nanos>,
        bytes: usize,
    ) -> Receipt;
    /// Whether this new gRPC connection waits until the node serves, instead of being refused.
    fn holds_connection(&mut self) -> bool;
}

/// The immediate outcome of a request. Its reply still arrives at the end of the turn, or later.
pub struct Receipt {
    pub refusal: Option<ErrorCode>,
    /// The decision about an AUTH; `None` for other requests.
    pub login: Option<LoginStep>,
}

/// What the server does with an AUTH that arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginStep {
    /// The node checks it now.
    Check,
    /// The node checks it later, and the next requests of the connection wait for the reply.
    Delay,
    /// Too many logins wait. It gets `BUSY`, and the node does not see it.
    Refuse,
}
