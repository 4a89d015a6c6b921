//! What a connection needs from the server during its turn.
//!
//! BeachDB's own protocols use only [`Intake`]. The HTTP transports use only [`Policy`], and the
//! calls of etcd's API use only [`NodePort`].

use super::etcd::{SharedDeflections, SharedValues};
use super::rules::ClientRules;
use beachdb_base::Nanos;
use beachdb_etcd::{Availability, NodeMemory, NodePort};
use beachdb_etcd::{Codec, Head, Opening, Refusal};
use beachdb_proto::{ErrorCode, Request};
use std::ops::Range;
use std::rc::Rc;

/// Takes the requests of a connection.
pub trait Intake {
    /// Whether this turn has time for requests. If not, the connection only keeps the new bytes.
    fn has_time(&self) -> bool;
    /// Whether the client must log in first. No large request is buffered for such a client.
    fn needs_login(&self) -> bool;
    /// Takes a well-formed request. `time` runs from its arrival to its deadline.
    fn take(&mut self, id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize) -> Receipt;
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

/// The immediate outcome of a request. Its reply still arrives at the end of the turn, or later.
pub struct Receipt {
    pub refusal: Option<ErrorCode>,
    /// The decision about an AUTH; `None` for other requests.
    pub login: Option<LoginStep>,
}

/// The server behind a connection of any protocol. Its own methods limit the use of etcd's API.
pub trait Host: Intake + NodePort {
    fn policy(&self) -> Policy<'_>;
    /// Whether this new gRPC connection waits until the node serves, instead of being refused.
    fn holds_connection(&mut self) -> bool;
    /// Counts the calls that were refused for lack of memory, and those that violated HTTP/2.
    fn count_refusals(&mut self, for_memory: u64, for_protocol: u64);
}

/// Checks the host name in a request without TLS.
pub trait HostNames {
    /// `needs_login`: logins protect the request, if they are on.
    fn accepts(&self, name: &str, needs_login: bool) -> bool;
}

/// Which calls of etcd's API a connection may begin now, and which memory they share.
pub struct Policy<'a> {
    pub rules: &'a ClientRules,
    pub uses_tls: bool,
    pub names: &'a dyn HostNames,
    pub availability: Availability,
    pub memory: Option<NodeMemory>,
    pub shared_values: Option<&'a Rc<SharedValues>>,
    pub deflections: Option<&'a SharedDeflections>,
}

impl Policy<'_> {
    /// The call that a request makes, if the server allows it.
    pub fn route(&self, head: &impl Head) -> Result<Opening, Refusal> {
        let accepts =
            |name: &str, needs_login| self.uses_tls || self.names.accepts(name, needs_login);
        let opening = beachdb_etcd::route(head, accepts)?;
        if opening.codec == Codec::Json {
            self.rules.check_json(head, self.uses_tls)?;
        }
        Ok(opening)
    }
}
