//! [`Window`]: limits the time that the uncommitted entries need to commit.
//!
//! A lease renewal is a log entry, so it waits for all entries before it. On a slow link, a burst
//! of writes would delay it until the lease has ended. So each node has at most as many bytes in
//! flight as it has committed in the last half of an election timeout, the *horizon*. The other
//! writes wait [outside the log](super::beyond_window), where renewals pass them.
//!
//! The nodes share the cluster's rate, so their windows add up to one horizon. After a pause, a
//! window begins small and doubles with each round trip. On a short route, it soon holds nothing
//! back. On a long route, each round trip is expensive. The *stretch* is the network time of a
//! commit in units of 10 ms, at most 16. It changes the window in two ways:
//!
//! - It begins larger.
//! - The writes in flight measure the link. If they commit barely later than a tiny write would,
//!   the link is fast, and the window grows at once to what that rate carries in a horizon.
//!
//! A rate limiter lets a short burst pass at full speed, so the measurement may be too high. The
//! window therefore grows by at most the stretch in one step.

use crate::requests::context::Context;
use beachdb_base::{LogIndex, Nanos};
use std::collections::VecDeque;

/// With fewer bytes in flight, the next write is admitted, whatever its size.
const MIN_BYTES: usize = 16 << 10;
/// On a long route, the minimum is this size times the stretch, if that exceeds [`MIN_BYTES`].
const STRETCHED_BYTES: usize = 4 << 10;
/// The stretch is the route of a commit in these units, up to [`MAX_STRETCH`].
const STRETCH_NS: u64 = 10_000_000;
const MAX_STRETCH: u64 = 16;
/// The horizon lasts for at least this many syncs and round trips, because a slow disk or a long
/// route needs a large window.
const HORIZON_COMMITS: u64 = 4;
/// The commits within the horizon are summed in about this many buckets.
const BUCKETS: u64 = 8;

/// Writes that were sent together, and are not committed.
#[derive(Debug)]
struct Group {
    last: LogIndex,
    bytes: usize,
    sent_at: Nanos,
    /// The bytes in flight up to its end, and when the first of them was sent.
    flight: (usize, Nanos),
}

/// The commits of a short time.
#[derive(Debug)]
struct Bucket {
    start: Nanos,
    bytes: usize,
    /// The largest window that one of them has measured.
    measured: usize,
}

/// The bytes that this node has in the uncommitted log, and those that it has recently committed.
#[derive(Debug, Default)]
pub(super) struct Window {
    groups: VecDeque<Group>,
    /// The sum of the groups.
    in_flight: usize,
    buckets: VecDeque<Bucket>,
    /// The sum of the buckets, or the largest measured window if that is more.
    size: usize,
    stretch: usize,
}

impl Window {
    /// Whether a write of `bytes` may follow `ahead` bytes that have no place in the log yet.
    pub fn admits(&self, ahead: usize, bytes: usize) -> bool {
        let in_flight = self.in_flight + ahead;
        in_flight < MIN_BYTES.max(self.stretch * STRETCHED_BYTES)
            || in_flight < self.size / 2
            || in_flight + bytes <= self.size
    }

    /// A group of writes ends at `last` in the leader's log. It has left this node at `sent_at`.
    pub fn add(&mut self, last: LogIndex, bytes: usize, sent_at: Nanos) {
        self.in_flight += bytes;
        let first_at = self.groups.front().map_or(sent_at, |first| first.sent_at);
        self.groups.push_back(Group { last, bytes, sent_at, flight: (self.in_flight, first_at) });
    }

    /// Takes the present commit index and time.
    pub fn follow(&mut self, cx: &Context) {
        self.stretch = stretch(cx.commit_route_ns);
        if self.in_flight == 0 && self.size == 0 {
            return;
        }
        let sync_ns = cx.replica.tally().sync_ns(cx.now).max(cx.quorum_sync_ns);
        let least_ns = cx.replica.config().raft.election_timeout_ns / 2;
        let horizon_ns =
            least_ns.max(sync_ns.saturating_add(cx.route_ns).saturating_mul(HORIZON_COMMITS));
        self.advance(cx.now, cx.replica.raft().commit(), horizon_ns, cx.commit_route_ns);
    }

    /// `route_ns` is the time that a tiny write spends in the network.
    fn advance(&mut self, now: Nanos, commit: LogIndex, horizon_ns: u64, route_ns: u64) {
        while let Some(group) = self.groups.pop_front_if(|group| group.last <= commit) {
            let Group { bytes, flight: (flight_bytes, first_at), .. } = group;
            self.in_flight -= bytes;

            let transfer_ns = now.since(first_at).saturating_sub(route_ns).max(1);
            let growth = (horizon_ns / transfer_ns).min(self.stretch as u64);
            let measured = flight_bytes * growth as usize;
            match self.buckets.back_mut() {
                Some(last) if now.since(last.start) < horizon_ns / BUCKETS => {
                    last.bytes += bytes;
                    last.measured = last.measured.max(measured);
                }
                _ => self.buckets.push_back(Bucket { start: now, bytes, measured }),
            }
        }

        while self.buckets.pop_front_if(|first| now.since(first.start) > horizon_ns).is_some() {}
        let committed = self.buckets.iter().map(|bucket| bucket.bytes).sum();
        self.size = self.buckets.iter().map(|bucket| bucket.measured).fold(committed, usize::max);
    }
}

/// The network time of a commit in units of [`STRETCH_NS`]. It is 0 on a short route.
fn stretch(route_ns: u64) -> usize {
    (route_ns / STRETCH_NS).min(MAX_STRETCH) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `count` writes to an idle link for ten seconds. Returns when each write was added to
    /// the log and when it is committed, in ms.
    fn offer(
        bytes_per_ms: usize,
        round_trip_ms: u64,
        write_bytes: usize,
        count: usize,
    ) -> Vec<(u64, u64)> {
        let route_ns = Nanos::from_millis(round_trip_ms).0;
        let mut window = Window { stretch: stretch(route_ns), ..Window::default() };
        let mut times = Vec::<(u64, u64)>::new();
        let mut busy_until = 0;
        for ms in 0..10_000 {
            let now = Nanos::from_millis(ms);
            let commit = times.partition_point(|(_, at)| *at <= ms);
            window.advance(now, LogIndex(commit as u64), 500_000_000, route_ns);
            while times.len() < count && window.admits(0, write_bytes) {
                busy_until = ms.max(busy_until) + (write_bytes / bytes_per_ms) as u64;
                times.push((ms, busy_until + round_trip_ms));
                window.add(LogIndex(times.len() as u64), write_bytes, now);
            }
        }
        times
    }

    /// Offers writes without end to a link. Returns the bytes that it has carried in ten seconds,
    /// and the longest time in ms that a write has spent in the log.
    fn saturate(bytes_per_ms: usize, round_trip_ms: u64, write_bytes: usize) -> (usize, u64) {
        let times = offer(bytes_per_ms, round_trip_ms, write_bytes, usize::MAX);
        let longest = times.iter().map(|(added, committed)| committed - added).max().unwrap();
        (times.partition_point(|(_, at)| *at < 10_000) * write_bytes, longest)
    }

    #[test]
    fn burst_on_a_long_link_takes_two_round_trips() {
        for round_trip_ms in [100, 200, 300] {
            let (_, last_ms) = offer(10_000, round_trip_ms, 10_000, 40)[39];
            assert!(last_ms < 2 * round_trip_ms + 50, "{round_trip_ms} {last_ms}");
        }
    }

    #[test]
    fn link_that_is_long_and_thin_gets_no_long_queue() {
        for bytes_per_ms in [125, 250, 1_000, 10_000] {
            let (carried, longest_ms) = saturate(bytes_per_ms, 200, 10_000);
            assert!(carried > 9_000 * bytes_per_ms && longest_ms < 800, "{carried} {longest_ms}");
        }
    }

    #[test]
    fn window_fills_a_link_with_half_a_second() {
        for (bytes_per_ms, round_trip_ms) in [(1_000, 1), (10_000, 1), (1_000, 150)] {
            let (carried, longest_ms) = saturate(bytes_per_ms, round_trip_ms, 10_000);
            assert!(
                carried > 9_000 * bytes_per_ms && longest_ms < 550 + round_trip_ms,
                "{carried} {longest_ms}"
            );
        }
    }

    #[test]
    fn large_writes_travel_one_at_a_time() {
        assert_eq!(saturate(1_000, 1, 1_000_000), (9_000_000, 1_001));
    }
}
