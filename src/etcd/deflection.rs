//! [`Deflections`]: passes gRPC calls from a node that is cut off to the client's other nodes.
//!
//! Such a node may be the last survivor, so it must keep its connections. It refuses a call that
//! needs a leader with `REFUSED_STREAM` instead. Go's gRPC retries that call once, at its next
//! node.
//!
//! A client that knows no other node retries the call here, and a second refusal would fail it.
//! Nothing marks a retry, so every call that *may* be one waits for a leader, as it does in etcd.
//! A call is certainly no retry in two cases:
//!
//! - The node has refused no equal call within the time that etcd would have waited. A retry may
//!   use another connection, because a client can know a node under two addresses.
//! - Its timeout is longer than that of a retry could be. A retry keeps its deadline, and the node
//!   delays a refusal by [`HOLD_NS`]. The timeout of the retry is shorter by at least this time.
//!
//! etcd's Go client retries a failed read 100 times. Such a read is therefore refused even in
//! doubt, but only after a [wait](read_wait_ns) that makes these retries last long enough.
//!
//! Another client's read is refused in doubt only if the client [has another node](Departures).
//! Otherwise all reads of a popular key would stay here.
//!
//! A node that sends its clients away also refuses unfinished calls with `REFUSED_STREAM`.
//!
//! Invariant: a call is refused only before it has changed anything, and only if its client is
//! known to [retry](Retry). Only a connection that ends refuses the unstarted calls of any client.

use crate::method::Method;
use crate::{Code, Status};
use beachdb_base::Nanos;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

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
    CutOff {
        /// It hears no member with a lower number. Only one node of a minority refuses writes,
        /// because their retries may reach the others.
        is_first: bool,
    },
    /// It sends its clients away.
    Closed,
}

impl Availability {
    /// Whether the node hears no majority.
    #[must_use]
    pub const fn is_cut_off(self) -> bool {
        matches!(self, Self::CutOff { .. })
    }
}

/// A request waits this long for a leader at most, as in etcd.
pub(crate) const MAX_WAIT_NS: u64 = 7_000_000_000;
/// The node delays the refusal of a call with a timeout by this time. The delay must exceed the
/// time between a client's choice of a deadline and its call. It must also be short, or the
/// client's other calls advance its round robin back to this node.
const HOLD_NS: u64 = 2_000_000;
/// How long a refusal is remembered if the client also retries after a second refusal.
const SHORT_MEMORY_NS: u64 = 1_000_000_000;
/// The shortest wait of a read that may be a retry.
const MIN_READ_WAIT_NS: u64 = 300_000_000;
/// gRPC rounds a longer timeout to milliseconds.
const PRECISE_TIMEOUT_NS: u64 = 100_000_000_000;
/// A client has another node if this many of its calls have left within [`DEPARTED_NS`].
const DEPARTURES: usize = 4;
const DEPARTED_NS: u64 = 10_000_000_000;
/// Most refusals that are remembered. Further calls wait.
const MAX_REMEMBERED: usize = 65_536;

/// What a client does after `REFUSED_STREAM`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Retry {
    /// The call may fail, as it does in gRPC's C library, or behind a proxy.
    Unknown,
    /// gRPC retries the call once.
    Once,
    /// etcd's Go client also retries a failed read, and opens a failed stream again.
    Often,
}

/// One arrival of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub at: Nanos,
    pub method: Method,
    /// The checksum of its body.
    pub checksum: u32,
    pub retry: Retry,
    /// The timeout that its client has sent.
    pub timeout_ns: Option<u64>,
}

/// The path of a call's method, and the checksum of its body.
type Key = (Option<&'static str>, u32);

impl Attempt {
    fn key(&self) -> Key {
        (self.method.grpc().map(|(_, path)| path), self.checksum)
    }
}

/// The refused calls of one connection that have not returned to the node.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// A few recent refusals, each the first of its kind.
    observed: VecDeque<Attempt>,
    /// The times of the last [`DEPARTURES`] refusals after which no equal call has arrived.
    departed: VecDeque<Nanos>,
}

impl Departures {
    pub fn plan(&mut self, node: &mut Deflections, attempt: Attempt) -> Option<u64> {
        let now = attempt.at;
        while let Some(old) = self.observed.pop_front_if(|it| now.since(it.at) >= SHORT_MEMORY_NS) {
            if node.refusals.get(&old.key()).is_some_and(|refusals| !refusals.has_equal) {
                self.departed.truncate(DEPARTURES - 1);
                self.departed.push_front(old.at);
            }
        }

        let is_first = !node.refusals.contains_key(&attempt.key());
        let planned = node.plan(attempt);
        if planned.is_some() && is_first && self.observed.len() < DEPARTURES {
            self.observed.push_back(attempt);
        }

        let oldest = self.departed.get(DEPARTURES - 1);
        let has_other_node = oldest.is_some_and(|at| now.since(*at) <= DEPARTED_NS);
        planned.or((has_other_node && attempt.method == Method::Range).then_some(0))
    }
}

/// How long a read of etcd's Go client waits if it may be a retry. `span_ns` is its timeout, or
/// else the time for which equal reads have been refused. A client with only this node makes 100
/// attempts, and gRPC retries each one once. Together, they outlast its timeout, or last as long as
/// its attempts do in etcd.
fn read_wait_ns(span_ns: u64) -> u64 {
    (span_ns / 32).clamp(MIN_READ_WAIT_NS, MAX_WAIT_NS)
}

/// The refusals of equal calls whose retries may still arrive.
#[derive(Debug)]
struct Refusals {
    since: Nanos,
    until: Nanos,
    /// No retry of these calls has a longer timeout.
    longest_retry_ns: u64,
    /// An equal call has arrived since the first refusal.
    has_equal: bool,
}

/// The recent refusals of one connection, or of all connections of a node.
#[derive(Debug, Default)]
pub struct Deflections {
    refusals: BTreeMap<Key, Refusals>,
    expired_at: Nanos,
}

impl Deflections {
    /// Returns the time after which a call is refused, and remembers that refusal. With `None`, the
    /// call waits for a leader.
    pub fn plan(&mut self, attempt: Attempt) -> Option<u64> {
        let Attempt { at, method, retry, timeout_ns, .. } = attempt;
        self.expire(at);
        let precise_ns = timeout_ns.filter(|ns| *ns < PRECISE_TIMEOUT_NS);
        let key = attempt.key();
        if self.refusals.get(&key).is_some_and(|earlier| earlier.until < at) {
            self.refusals.remove(&key);
        }

        self.refusals.entry(key).and_modify(|earlier| earlier.has_equal = true);

        // The retry of a call without a precise timeout may have any long timeout, or none.
        let wait_ns = match self.refusals.get(&key) {
            Some(earlier) if precise_ns.unwrap_or(u64::MAX) <= earlier.longest_retry_ns => {
                if (retry, method) != (Retry::Often, Method::Range) {
                    return None;
                }
                read_wait_ns(timeout_ns.unwrap_or(at.since(earlier.since)))
            }
            None if self.refusals.len() == MAX_REMEMBERED => return None,
            _ if precise_ns.is_some() => HOLD_NS,
            _ => 0,
        };

        // If a retry takes longer than etcd's wait, the call would have failed there, too.
        let memory_ns = if retry == Retry::Often { SHORT_MEMORY_NS } else { MAX_WAIT_NS };
        let until = at.plus(wait_ns + memory_ns);
        let longest_retry_ns = precise_ns.map_or(u64::MAX, |ns| ns.saturating_sub(HOLD_NS));
        let all = Refusals { since: at, until, longest_retry_ns, has_equal: false };
        let all = self.refusals.entry(key).or_insert(all);
        all.until = all.until.max(until);
        all.longest_retry_ns = all.longest_retry_ns.max(longest_retry_ns);
        Some(wait_ns)
    }

    /// Frees the refusals whose retries can no longer arrive, at most once a second.
    pub(crate) fn expire(&mut self, now: Nanos) {
        if now.since(self.expired_at) >= SHORT_MEMORY_NS {
            self.expired_at = now;
            self.refusals.retain(|_, refusals| refusals.until >= now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn put(at_ms: u64, timeout_ms: Option<u64>) -> Attempt {
        let (at, timeout_ns) = (Nanos::from_millis(at_ms), timeout_ms.map(|ms| ms * MS));
        Attempt { at, method: Method::Put, checksum: 7, retry: Retry::Once, timeout_ns }
    }

    /// Guarantee: N15
    #[test]
    fn retry_is_never_refused_however_late_it_is() {
        for timeout_ms in [None, Some(5_000), Some(100_001)] {
            // The client may be far away, or only its retry may be delayed.
            for (late_ms, shorter_ms) in [(3, 2), (140, 140), (900, 2), (6_999, 4_000)] {
                let mut deflections = Deflections::default();
                assert!(deflections.plan(put(0, timeout_ms)).is_some());
                deflections.expire(Nanos::from_millis(late_ms));

                // An equal call that arrives first must not count as the retry.
                deflections.plan(put(late_ms, timeout_ms));
                let retry = put(late_ms, timeout_ms.map(|ms| ms - shorter_ms));
                assert_eq!(deflections.plan(retry), None, "{timeout_ms:?} {late_ms}");
            }
        }
    }

    #[test]
    fn equal_calls_with_their_own_deadlines_are_all_refused() {
        let mut deflections = Deflections::default();
        for at_ms in (0..20_000).step_by(50) {
            assert_eq!(deflections.plan(put(at_ms, Some(5_000))), Some(HOLD_NS));
        }
    }

    #[test]
    fn equal_reads_leave_only_after_other_calls_have_left() {
        for do_retries_return in [false, true] {
            let (mut node, mut connection) = (Deflections::default(), Departures::default());
            for checksum in 0..10 {
                let other = Attempt { checksum: 100 + checksum, ..put(0, None) };
                assert!(connection.plan(&mut node, other).is_some());
                if do_retries_return {
                    assert_eq!(node.plan(Attempt { at: Nanos::from_millis(900), ..other }), None);
                }
            }

            let mut second = |method| {
                let attempt = Attempt { method, ..put(2_000, None) };
                connection.plan(&mut node, attempt).and(connection.plan(&mut node, attempt))
            };
            assert_eq!(second(Method::Range).is_some(), !do_retries_return);
            assert_eq!(second(Method::Put), None);
        }
    }

    #[test]
    fn calls_wait_while_no_refusal_can_be_remembered() {
        let mut deflections = Deflections::default();
        let plans =
            (0..70_000).map(|checksum| deflections.plan(Attempt { checksum, ..put(0, None) }));
        assert_eq!(plans.flatten().count(), MAX_REMEMBERED);

        deflections.expire(Nanos(MAX_WAIT_NS + 1));
        assert!(deflections.refusals.is_empty());
    }

    #[test]
    fn retries_of_a_read_last_as_long_as_in_etcd() {
        for (timeout_ms, least_ms) in [(None, 600_000), (Some(60_000), 60_000)] {
            let (mut deflections, mut at_ms) = (Deflections::default(), 0);
            for _ in 0..200 {
                let left_ms = timeout_ms.map(|ms: u64| ms.saturating_sub(at_ms));
                let read = put(at_ms, left_ms);
                let read = Attempt { method: Method::Range, retry: Retry::Often, ..read };
                at_ms += deflections.plan(read).expect("a read is always refused") / MS;
            }
            assert!(at_ms >= least_ms, "{at_ms}");
        }
    }
}
