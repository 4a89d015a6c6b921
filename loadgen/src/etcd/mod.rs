//! etcd's API as a [`Protocol`] of the driver. Each operation is one unary gRPC call.
//!
//! ```text
//!   Etcd ──▶ calls (messages) ──▶ Channel (HTTP/2) ──▶ rpc (one call)
//!     └─▶ members: finds the leader before the run
//! ```
//!
//! - Clients share connections, as gRPC's clients do.
//! - Connections go to the leader, unless they are spread. A follower forwards puts and asks the
//!   leader before it reads, and this extra hop would make a comparison unfair.
//! - Only a new connection asks for the leader. If the leader changes later, the former one
//!   forwards the requests.

mod calls;
mod channel;
mod members;
mod rpc;

use crate::clock;
use crate::driver::DriverOptions;
use crate::follow::Approach;
use crate::target::{Decoded, Outcome, Protocol};
use crate::workload::{Op, OpKind, Workload};
use beachdb_etcd::messages::StatusResponse;
use bytes::Bytes;
use channel::{Channel, Event};
use members::Members;
pub(crate) use members::{scan, unless_pending};
use rpc::{Failure, Method};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The client side of etcd's API.
#[derive(Debug)]
pub struct Etcd {
    connections: usize,
    timeout_ns: u64,
    /// `None` if the connections are spread over all endpoints.
    members: Option<Members>,
}

impl Etcd {
    /// Checks that an endpoint serves etcd's API, and finds the leader unless `spread` is set. An
    /// error is one line for the user.
    pub fn discover(
        options: &DriverOptions,
        connections: usize,
        spread: bool,
    ) -> Result<Self, String> {
        let members = if spread {
            members::reach_any(options)?;
            None
        } else {
            Some(Members::discover(options)?)
        };
        Ok(Self { connections, timeout_ns: options.timeout.as_nanos() as u64, members })
    }

    /// The leader's endpoint, if this response to Status comes from a follower.
    fn other_leader(&self, response: Result<Bytes, Failure>) -> Option<SocketAddr> {
        let status: StatusResponse = rpc::unframed(response.ok()?).ok()?;
        if status.header?.member_id == status.leader {
            return None;
        }
        self.members.as_ref()?.endpoint(status.leader)
    }
}

impl Protocol for Etcd {
    type Transport = Channel;
    const IN_ORDER: bool = false;

    fn supports(kind: OpKind) -> bool {
        kind != OpKind::Update
    }

    fn connections(&self, _clients: usize) -> usize {
        self.connections
    }

    fn leader(&self) -> Option<SocketAddr> {
        self.members.as_ref().map(Members::leader)
    }

    fn greet(&self, approach: Approach, out: &mut Channel) {
        if self.members.is_some() && approach != Approach::Forwarding {
            out.call(0, Method::Status, calls::status());
        }
    }

    fn encode(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Channel) {
        match op.kind {
            OpKind::Put => {
                let (key, value) = workload.key_value(op);
                out.call(id, Method::Put, calls::put(key, value));
            }
            OpKind::Get | OpKind::ReadModifyWrite => {
                out.call(id, Method::Range, calls::get(workload.key(op)));
            }
            OpKind::Scan => {
                let length = workload.scan_length();
                out.call(id, Method::Range, calls::scan(workload.key(op), b"", length));
            }
            OpKind::Batch => {
                // If a batch contains a key twice, the last value counts, as with other servers.
                let mut puts = BTreeMap::new();
                workload.batch(op, |key, value| {
                    puts.insert(key.to_vec(), value.to_vec());
                });
                out.call(id, Method::Txn, calls::batch(puts));
            }
            OpKind::Update => unreachable!("`supports` returns false, and main checks it first"),
        }
    }

    fn decode(&mut self, input: &[u8], channel: &mut Channel) -> Result<Decoded, String> {
        // HTTP/2 interleaves the responses, so the channel takes all bytes first.
        if !input.is_empty() {
            channel.receive(input);
            return Ok(Decoded::Other { consumed: input.len() });
        }

        let (call, mut response) = match channel.next_event() {
            Some(Event::Ended(call, response)) => (call, response),
            Some(Event::Draining) => return Ok(Decoded::Leave { leader: None }),
            Some(Event::Closed(reason)) => return Ok(Decoded::Goodbye { reason }),
            None => return Ok(Decoded::Incomplete),
        };
        if call.method == Method::Status {
            return Ok(match self.other_leader(response) {
                Some(leader) => Decoded::Leave { leader: Some(leader.to_string()) },
                None => Decoded::Other { consumed: 0 },
            });
        }

        // The server does not know the deadline.
        if clock::now() - call.sent > self.timeout_ns {
            response = Err(Failure::Timeout);
        }
        let found = |body| calls::has_found(call.method, body).map_err(Failure::Proto);
        let outcome = match response.and_then(found) {
            Ok(found) => Outcome::Done { found },
            Err(failure) => {
                let (kind, message) = failure.classify(call.method);
                Outcome::Error { kind, retry_after_ms: 0, leader: None, message }
            }
        };
        Ok(Decoded::Reply { consumed: 0, id: call.id, outcome })
    }
}
