//! [`LoginClock`]: the time of day by which login tokens are dated and expire.
//!
//! A token works on every node, and a new token removes those that look idle at its time. One wrong
//! clock could therefore end all logins. So a node uses the median of the members' clocks, which it
//! learns from their reports.
//!
//! Invariants:
//! - A reported time advances with this node's monotonic clock, even while its member is down.
//! - Of two middle clocks, the earlier one counts, because a fast clock removes stored tokens.
//! - A node that knows no other clock ignores the jumps of its own.

use beachdb_base::{Nanos, NodeId};
use serde::Deserialize;
use std::collections::BTreeMap;

/// A member is asked again after this time.
const REFRESH_NS: u64 = 60_000_000_000;
/// The first pause before an unanswered request is repeated. It doubles with each request.
const RETRY_NS: u64 = 50_000_000;
/// A report that takes longer makes its clock look slow, so the member is asked again.
const MAX_DELAY_NS: u64 = 5_000_000_000;

/// A time of day in milliseconds since 1970, and the monotonic time at which it was read.
#[derive(Clone, Copy)]
struct Reading {
    wall_ms: u64,
    at: Nanos,
}

impl Reading {
    const fn wall_ms(self, now: Nanos) -> u64 {
        self.wall_ms.saturating_add(now.since(self.at) / 1_000_000)
    }
}

#[derive(Default)]
struct Member {
    reading: Option<Reading>,
    next_request: Nanos,
    /// The pause after the last request; 0 if it was answered.
    retry_ns: u64,
    /// The time of the oldest unanswered request.
    asked_at: Option<Nanos>,
}

/// The part of a report that contains the time.
#[derive(Deserialize)]
struct Report {
    status: ReportedStatus,
}

#[derive(Deserialize)]
struct ReportedStatus {
    wall_ms: u64,
}

/// The clocks of the members.
pub struct LoginClock {
    start: Reading,
    members: BTreeMap<NodeId, Member>,
}

impl LoginClock {
    pub const fn new(now: Nanos, wall_ms: u64) -> Self {
        Self { start: Reading { wall_ms, at: now }, members: BTreeMap::new() }
    }

    /// The time in seconds since 1970, if this node's own clock shows `wall_ms`.
    pub fn unix_s(&self, now: Nanos, wall_ms: u64) -> u64 {
        let readings = self.members.values().filter_map(|member| member.reading);
        let mut clocks: Vec<u64> = readings.map(|reading| reading.wall_ms(now)).collect();
        clocks.push(if clocks.is_empty() { self.start.wall_ms(now) } else { wall_ms });

        clocks.sort_unstable();
        clocks[(clocks.len() - 1) / 2] / 1_000
    }

    /// Whether the caller must ask this member for a report now.
    pub fn take_request(&mut self, now: Nanos, node: NodeId) -> bool {
        let member = self.members.entry(node).or_default();
        if now < member.next_request {
            return false;
        }
        member.asked_at.get_or_insert(now);
        member.retry_ns = (2 * member.retry_ns).clamp(RETRY_NS, REFRESH_NS);
        member.next_request = now.plus(member.retry_ns);
        true
    }

    /// Takes the time from a report, unless only the page has asked for it.
    pub fn receive(&mut self, now: Nanos, from: NodeId, json: &[u8]) {
        if let Some(member) = self.members.get_mut(&from)
            && let Some(asked_at) = member.asked_at
            && let Ok(Report { status }) = serde_json::from_slice(json)
        {
            let (reading, next_request) = if now.since(asked_at) > MAX_DELAY_NS {
                (member.reading, now)
            } else {
                (Some(Reading { wall_ms: status.wall_ms, at: now }), now.plus(REFRESH_NS))
            };
            *member = Member { reading, next_request, ..Member::default() };
        }
    }

    /// Forgets the clocks of former members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.members.retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time 5 s after the reports of `others`, on a node that has started at 100 s.
    fn time_s(own_s: u64, others: &[u64]) -> u64 {
        let mut clock = LoginClock::new(Nanos::ZERO, 100_000);
        for (node, s) in (1..).map(NodeId).zip(others) {
            assert!(clock.take_request(Nanos::ZERO, node));
            let report = serde_json::json!({"status": {"wall_ms": s * 1_000}});
            clock.receive(Nanos::ZERO, node, report.to_string().as_bytes());
            assert!(!clock.take_request(Nanos(REFRESH_NS - 1), node));
        }
        clock.unix_s(Nanos::from_millis(5_000), own_s * 1_000)
    }

    #[test]
    fn login_clock_ignores_a_late_report() {
        let mut clock = LoginClock::new(Nanos::ZERO, 100_000);
        assert!(clock.take_request(Nanos::ZERO, NodeId(2)));
        let now = Nanos::from_millis(900_000);
        clock.receive(now, NodeId(2), br#"{"status": {"wall_ms": 100000}}"#);
        assert_eq!(clock.unix_s(now, 1_000_000), 1_000);
        assert!(clock.take_request(now, NodeId(2)));
    }

    #[test]
    fn login_clock_ignores_one_wrong_clock() {
        for wrong in [0, 90_000] {
            assert_eq!(time_s(wrong, &[100, 100]), 105);
            assert_eq!(time_s(105, &[100, wrong]), 105);
            assert_eq!(time_s(wrong, &[]), 105);
        }
        assert_eq!([time_s(90_000, &[100]), time_s(105, &[90_000])], [105, 105]);
        assert_eq!(time_s(105, &[900, 900]), 905, "the majority decides");
    }
}
