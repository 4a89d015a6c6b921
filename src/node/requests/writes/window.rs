//! [`Window`]: limits the time that the uncommitted entries need to commit.
//!
//! A lease renewal is a log entry, so it waits for all entries before it. On a slow link, a burst
//! of writes would delay it until the lease has ended. So each node has at most as many bytes in
//! flight as it has committed in the last half of an election timeout, the *horizon*. The other
//! writes wait [outside the log](super::held), where renewals pass them.
//!
//! The nodes share the cluster's rate, so their windows add up to one horizon. On a fast network,
//! a window doubles with each round trip, and soon holds nothing back.

use crate::requests::context::Context;
use beachdb_base::{LogIndex, Nanos};
use std::collections::VecDeque;

/// With fewer bytes in flight, the next write is admitted, whatever its size.
const MIN_BYTES: usize = 16 << 10;
/// The horizon lasts for at least this many syncs and round trips, because a slow disk or a long
/// route needs a large window.
const HORIZON_COMMITS: u64 = 4;
/// The commits within the horizon are summed in about this many buckets.
const BUCKETS: u64 = 8;

/// The bytes that this node has in the uncommitted log, and those that it has recently committed.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The last index and the bytes of each uncommitted group, and their sum.
    groups: VecDeque<(LogIndex, usize)>,
    in_flight: usize,
    /// The start and the bytes of each bucket, and their sum.
    buckets: VecDeque<(Nanos, usize)>,
    committed: usize,
}

impl Window {
    /// Whether a write of `bytes` may follow `ahead` bytes that have no place in the log yet.
    pub const fn admits(&self, ahead: usize, bytes: usize) -> bool {
        let in_flight = self.in_flight + ahead;
        in_flight < MIN_BYTES
            || in_flight < self.committed / 2
            || in_flight + bytes <= self.committed
    }

    /// A group of writes ends at `last` in the leader's log.
    pub fn add(&mut self, last: LogIndex, bytes: usize) {
        self.groups.push_back((last, bytes));
        self.in_flight += bytes;
    }

    /// Takes the present commit index and time.
    pub fn follow(&mut self, cx: &Context) {
        if self.in_flight == 0 && self.committed == 0 {
            return;
        }
        let sync_ns = cx.replica.tally().sync_ns(cx.now).max(cx.quorum_sync_ns);
        let least_ns = cx.replica.config().raft.election_timeout_ns / 2;
        let horizon_ns =
            least_ns.max(sync_ns.saturating_add(cx.route_ns).saturating_mul(HORIZON_COMMITS));
        self.advance(cx.now, cx.replica.raft().commit(), horizon_ns);
    }

    fn advance(&mut self, now: Nanos, commit: LogIndex, horizon_ns: u64) {
        while let Some((_, bytes)) = self.groups.pop_front_if(|(last, _)| *last <= commit) {
            self.in_flight -= bytes;
            self.committed += bytes;
            match self.buckets.back_mut() {
                Some((start, sum)) if now.since(*start) < horizon_ns / BUCKETS => *sum += bytes,
                _ => self.buckets.push_back((now, bytes)),
            }
        }

        while let Some((_, bytes)) =
            self.buckets.pop_front_if(|(at, _)| now.since(*at) > horizon_ns)
        {
            self.committed -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers writes without end to a link. Returns the bytes that it has carried in ten seconds,
    /// and the longest time in ms that a write has spent in the log.
    fn saturate(bytes_per_ms: usize, round_trip_ms: u64, write_bytes: usize) -> (usize, u64) {
        let mut window = Window::default();
        let mut commit_times = Vec::new();
        let (mut busy_until, mut longest, mut commit) = (0, 0, 0);
        for ms in 0..10_000 {
            commit = commit_times.partition_point(|at| *at <= ms);
            window.advance(Nanos::from_millis(ms), LogIndex(commit as u64), 500_000_000);
            while window.admits(0, write_bytes) {
                busy_until = ms.max(busy_until) + (write_bytes / bytes_per_ms) as u64;
                commit_times.push(busy_until + round_trip_ms);
                longest = longest.max(busy_until + round_trip_ms - ms);
                window.add(LogIndex(commit_times.len() as u64), write_bytes);
            }
        }
        (commit * write_bytes, longest)
    }

    #[test]
    fn window_fills_a_link_with_half_a_second() {
        for (bytes_per_ms, round_trip_ms) in [(1_000, 1), (10_000, 1), (1_000, 150)] {
            let (carried, longest_ms) = saturate(bytes_per_ms, round_trip_ms, 10_000);
            assert!(carried > 9_000 * bytes_per_ms && longest_ms < 550, "{carried} {longest_ms}");
        }
    }

    #[test]
    fn large_writes_travel_one_at_a_time() {
        assert_eq!(saturate(1_000, 1, 1_000_000), (9_000_000, 1_001));
    }
}
