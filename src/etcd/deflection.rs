//! [`Deflections`]: passes gRPC calls from a node that is cut off to the client's other nodes.
//!
//! Such a node may be the last survivor, so it must keep its connections. It refuses a call that
//! needs a leader with `REFUSED_STREAM` instead. gRPC repeats that call once, at its next node.
//!
//! A client that knows no other node repeats the call here, and a second refusal would fail it. So
//! the repeated call waits for a leader, as it does in etcd.
//!
//! Nothing marks a repeated call, so a new read of a popular key looks like one. But etcd's Go client
//! also repeats a failed read itself, up to 100 times. Its read therefore waits only for
//! [`READ_WAIT_NS`], and is then refused again.
//!
//! A node that sends its clients away also refuses unfinished calls with `REFUSED_STREAM`.
//!
//! Invariant: a call is refused only before it has changed anything, and only if its client is known
//! to [retry](Retry).

use crate::call::Call;
use crate::route::Method;
use crate::{Code, Head, Status};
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
/// How long a read of etcd's Go client waits if it looks repeated.
const READ_WAIT_NS: u64 = 300_000_000;
/// gRPC sends a shorter timeout in microseconds.
const PRECISE_TIMEOUT_NS: u64 = 100_000_000_000;
/// Most refusals that are remembered. Further calls wait.
const MAX_REMEMBERED: usize = 1_024;

/// What a client does after `REFUSED_STREAM`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Retry {
    /// The call may fail, as it does in gRPC's C library.
    Unknown,
    Once,
    /// The call is a read of etcd's Go client. `timeout_ns` is its timeout, if that is precise.
    Often {
        timeout_ns: Option<u64>,
    },
}

impl Retry {
    pub fn of_grpc(head: &impl Head, method: Method, timeout_ns: Option<u64>) -> Self {
        // The library appends its name to that of the application.
        let library = head.header("user-agent").and_then(|names| names.rsplit(' ').next());
        if !library.is_some_and(|it| it.starts_with("grpc-go/") || it.starts_with("grpc-java")) {
            return Self::Unknown;
        }
        if method != Method::Range || head.header("client-api-version").is_none() {
            return Self::Once;
        }
        Self::Often { timeout_ns: timeout_ns.filter(|ns| *ns < PRECISE_TIMEOUT_NS) }
    }
}

/// Whether etcd's clients open this stream again after it has ended.
pub(crate) const fn is_resumable(method: Method) -> bool {
    matches!(method, Method::Watch | Method::LeaseKeepAlive)
}

/// Whether a call changes nothing before its first request that needs a leader.
pub(crate) const fn is_deflectable(method: Method) -> bool {
    use Method::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Range, Txn};
    matches!(method, Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
}

/// Refuses a read that looked repeated, unless the node reaches its majority soon.
pub(crate) async fn wait_briefly(call: &Call) -> Result<(), Status> {
    let until = call.now().plus(READ_WAIT_NS);
    while call.shared().availability == Availability::CutOff {
        if call.now() >= until {
            return Err(DEFLECTED);
        }
        call.sleep().await;
    }
    Ok(())
}

/// One arrival of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub at: Nanos,
    pub method: Method,
    /// The checksum of its body.
    pub checksum: u32,
    pub retry: Retry,
}

impl Attempt {
    fn may_repeat(&self, refused: &Self) -> bool {
        // A repeated call keeps its deadline, so its timeout has shrunk by the time in between.
        if let Retry::Often { timeout_ns: Some(left) } = self.retry
            && let Retry::Often { timeout_ns: Some(before) } = refused.retry
            && left + self.at.since(refused.at) / 2 >= before
        {
            return false;
        }
        (self.method, self.checksum) == (refused.method, refused.checksum)
    }
}

/// The recent refusals of one connection.
#[derive(Debug, Default)]
pub(crate) struct Deflections(VecDeque<Attempt>);

impl Deflections {
    /// Returns whether this call is refused.
    pub fn deflects(&mut self, attempt: Attempt) -> bool {
        while self.0.pop_front_if(|refused| attempt.at.since(refused.at) > REPEAT_NS).is_some() {}

        if let Some(first) = self.0.iter().position(|refused| attempt.may_repeat(refused)) {
            self.0.remove(first);
            return false;
        }
        if self.0.len() == MAX_REMEMBERED {
            return false;
        }
        self.0.push_back(attempt);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_read_with_a_later_deadline_is_no_repetition() {
        let read = |at_ms: u64, timeout_ms: u64| Attempt {
            at: Nanos::from_millis(at_ms),
            method: Method::Range,
            checksum: 7,
            retry: Retry::Often { timeout_ns: Some(Nanos::from_millis(timeout_ms).0) },
        };
        let mut deflections = Deflections::default();
        let reads = [read(0, 1_000), read(10, 1_000), read(12, 998)];
        assert_eq!(reads.map(|it| deflections.deflects(it)), [true, true, false]);
    }
}
