//! [`Deflections`]: passes gRPC calls from a node that is cut off to the client's other nodes.
//!
//! Such a node may be the last survivor, so it must keep its connections. It refuses a call that
//! needs a leader with `REFUSED_STREAM` instead. gRPC repeats that call once, at its next node.
//!
//! A client that knows no other node repeats the call here, and a second refusal would fail it. So
//! the repeated call waits for a leader, as it does in etcd.
//!
//! Nothing marks a repeated call, so a new read of a popular key looks like one. Such a read is
//! refused again only if that is harmless:
//!
//! - The client has another node, because some refused calls have not come back. To make this
//!   visible, equal reads are refused in bursts, which a steady stream of new reads cannot match.
//! - The client is etcd's Go client, which repeats a failed read up to 100 times.
//!
//! A node that sends its clients away also refuses unfinished calls with `REFUSED_STREAM`.
//!
//! Invariant: a call is refused only before it has changed anything, and only if its client is
//! known to [retry](Retry). Only a connection that ends refuses the unstarted calls of any client.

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
/// The time between two bursts of refusals of equal reads.
const BURST_NS: u64 = 500_000_000;
/// A client has another node if this many calls have not come back within [`EVIDENCE_NS`]. A single
/// one may have been canceled.
const MOVED_CALLS: usize = 4;
const EVIDENCE_NS: u64 = 10_000_000_000;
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

/// Fails if the client should repeat this read at another node. It returns as soon as the node
/// reaches its majority.
pub(crate) async fn deflect_read(call: &Call, read: Attempt) -> Result<(), Status> {
    let refuse_at = call.shared().deflections.plan_read(read);
    while call.shared().availability == Availability::CutOff {
        let now = call.now();
        let is_due = refuse_at.is_some_and(|at| at <= now);
        // Canceled calls can look like moved ones. A client that retries by itself would then use
        // up its attempts.
        if is_due || read.retry == Retry::Once && call.shared().deflections.has_other_node(now) {
            let is_known = call.shared().deflections.remember(Attempt { at: now, ..read });
            return if is_known { Err(DEFLECTED) } else { Ok(()) };
        }

        let waited = now.since(read.at);
        match read.retry {
            Retry::Often { .. } if refuse_at.is_none() && waited >= READ_WAIT_NS => {
                return Err(DEFLECTED);
            }
            _ if waited >= 2 * BURST_NS => break,
            _ => call.sleep().await,
        }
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
pub(crate) struct Deflections {
    /// The refusals of the last [`REPEAT_NS`] after which no equal call has arrived.
    awaited: VecDeque<Attempt>,
    /// The refused reads of the last [`BURST_NS`].
    reads: VecDeque<Attempt>,
    /// The times of the last [`MOVED_CALLS`] refusals whose calls have not come back.
    moved: VecDeque<Nanos>,
}

impl Deflections {
    /// Returns whether this call is refused now.
    pub fn deflects(&mut self, attempt: Attempt) -> bool {
        !self.takes_repetition(attempt) && self.remember(attempt)
    }

    /// When a read is refused; `None` if it may have been refused before.
    fn plan_read(&mut self, read: Attempt) -> Option<Nanos> {
        // A new read may arrive before the repeated one, so all early reads are in doubt.
        self.takes_repetition(read);
        match self.reads.iter().rfind(|refused| read.may_repeat(refused)) {
            Some(last) if read.at.since(last.at) <= REPEAT_NS => None,
            Some(last) => Some(last.at.plus(BURST_NS)),
            None => Some(read.at),
        }
    }

    fn has_other_node(&mut self, now: Nanos) -> bool {
        self.expire(now);
        self.moved.len() == MOVED_CALLS
    }

    fn takes_repetition(&mut self, attempt: Attempt) -> bool {
        self.expire(attempt.at);
        let first = self.awaited.iter().position(|refused| attempt.may_repeat(refused));
        first.and_then(|at| self.awaited.remove(at)).is_some()
    }

    /// Records a refusal. Returns false if there is no room, so that the call must wait.
    fn remember(&mut self, refused: Attempt) -> bool {
        if self.awaited.len() == MAX_REMEMBERED {
            return false;
        }
        self.awaited.push_back(refused);
        if refused.method == Method::Range {
            if self.reads.len() == MAX_REMEMBERED {
                self.reads.pop_front();
            }
            self.reads.push_back(refused);
        }
        true
    }

    fn expire(&mut self, now: Nanos) {
        while let Some(moved) = self.awaited.pop_front_if(|it| now.since(it.at) > REPEAT_NS) {
            self.moved.truncate(MOVED_CALLS - 1);
            self.moved.push_front(moved.at);
        }
        self.moved.retain(|at| now.since(*at) <= EVIDENCE_NS);
        while self.reads.pop_front_if(|it| now.since(it.at) >= BURST_NS).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(at_ms: u64) -> Attempt {
        let at = Nanos::from_millis(at_ms);
        Attempt { at, method: Method::Range, checksum: 7, retry: Retry::Once }
    }

    #[test]
    fn equal_read_with_a_later_deadline_is_no_repetition() {
        let timed = |at_ms, timeout_ms| Attempt {
            retry: Retry::Often { timeout_ns: Some(Nanos::from_millis(timeout_ms).0) },
            ..read(at_ms)
        };
        assert!(!timed(10, 1_000).may_repeat(&timed(0, 1_000)));
        assert!(timed(10, 990).may_repeat(&timed(0, 1_000)));
    }

    #[test]
    fn burst_of_equal_reads_shows_whether_the_client_has_another_node() {
        for has_one_node in [true, false] {
            let mut deflections = Deflections::default();
            let mut plans = Vec::new();
            for ms in (0..=620).step_by(20) {
                plans.push(deflections.plan_read(read(ms)));
                let due = plans.iter().filter(|at| **at == Some(read(ms).at)).count();
                (0..due).for_each(|_| assert!(deflections.remember(read(ms))));
                if has_one_node {
                    (0..due).for_each(|_| assert_eq!(deflections.plan_read(read(ms + 1)), None));
                }
            }
            assert_eq!(deflections.has_other_node(read(620).at), !has_one_node);
            assert!(!deflections.has_other_node(read(620).at.plus(EVIDENCE_NS)));
        }
    }
}
