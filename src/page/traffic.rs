//! [`Traffic`]: the rates and latencies of a node's requests in the last ten minutes.
//!
//! A node records them even without a viewer, so that the page shows what happened before it was
//! opened. No timer is needed: an interval ends at the first reply or report after it.

use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::txn::OpResult;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{ErrorCode, Opcode, Response};
use serde_json::{Value, json};
use std::collections::VecDeque;

const INTERVAL_NS: u64 = 2_000_000_000;
/// The intervals of ten minutes.
pub(crate) const INTERVALS: usize = 300;
/// Latencies have four buckets for each doubling, up to a minute.
const BUCKETS: usize = 4 * 36;

/// The replies of the interval that has not ended yet.
#[derive(Debug)]
struct Interval {
    end: Nanos,
    reads: u64,
    writes: u64,
    errors: u64,
    latencies: [u32; BUCKETS],
    /// The sums of the writes' times in each stage.
    stages_ns: [u64; Stage::ALL.len() - 1],
    /// The most revisions by which a reply to a watch was behind its node.
    watch_lag: u64,
}

impl Default for Interval {
    fn default() -> Self {
        Self {
            end: Nanos::ZERO,
            reads: 0,
            writes: 0,
            errors: 0,
            latencies: [0; BUCKETS],
            stages_ns: Default::default(),
            watch_lag: 0,
        }
    }
}

impl Interval {
    fn add_latency(&mut self, ns: u64) {
        let doubling = (ns | 4).ilog2();
        let bucket = 4 * doubling as usize + ((ns >> (doubling - 2)) & 3) as usize;
        self.latencies[bucket.min(BUCKETS - 1)] += 1;
    }

    /// The end of the bucket with this percentile, in microseconds; 0 without replies.
    fn percentile_us(&self, percent: u64) -> u64 {
        let wanted = ((self.reads + self.writes) * percent).div_ceil(100);
        let mut seen = 0;
        let bucket = self.latencies.iter().position(|count| {
            seen += u64::from(*count);
            seen >= wanted.max(1)
        });
        bucket.map_or(0, |n| ((5 + n as u64 % 4) << (n / 4 - 2)).div_ceil(1_000))
    }
}

/// The requests of one node.
#[derive(Debug, Default)]
pub struct Traffic {
    open: Interval,
    /// The intervals that have ended: their end in milliseconds, the numbers of reads, writes, and
    /// errors, and p50 and p99 in microseconds. An interval without replies may be missing.
    samples: VecDeque<[u64; 6]>,
    /// The mean time in each stage, of the last interval with writes.
    stages_ns: Vec<(&'static str, u64)>,
    /// Of the last interval.
    watch_lag: u64,
}

impl Traffic {
    /// Counts a reply. `last_seq` returns the node's last sequence number.
    pub fn answered(
        &mut self,
        now: Nanos,
        (opcode, response): (Opcode, &Response),
        path: &Breakdown,
        last_seq: impl FnOnce() -> SequenceNumber,
    ) {
        if now >= self.open.end {
            self.end_interval(now);
        }
        let open = &mut self.open;
        let is_write = match (opcode, response) {
            (_, Response::Changes { changes, .. }) => {
                let lag = last_seq().0.saturating_sub(changes.through.0);
                return open.watch_lag = open.watch_lag.max(lag);
            }
            (_, Response::Error(error)) if error.code != ErrorCode::ConditionFailed => {
                return open.errors += 1;
            }
            (_, Response::Txn(txn)) => {
                txn.ops.iter().any(|op| !matches!(op, OpResult::Read { .. }))
            }
            (Opcode::Get | Opcode::MultiGet | Opcode::Scan | Opcode::Txn, _) => false,
            (Opcode::Put | Opcode::Delete | Opcode::Write, _) => true,
            _ => return,
        };
        open.add_latency(path.total());
        if is_write {
            open.writes += 1;
            open.stages_ns.iter_mut().zip(path.stages()).for_each(|(sum, (_, ns))| *sum += ns);
        } else {
            open.reads += 1;
        }
    }

    #[cold]
    fn end_interval(&mut self, now: Nanos) {
        let end = Nanos((now.0 / INTERVAL_NS + 1) * INTERVAL_NS);
        let last = std::mem::replace(&mut self.open, Interval { end, ..Interval::default() });
        self.watch_lag = if now.since(last.end) < INTERVAL_NS { last.watch_lag } else { 0 };
        if last.writes > 0 {
            let means = last.stages_ns.map(|sum| sum / last.writes);
            self.stages_ns = Stage::ALL.map(Stage::name).into_iter().zip(means).collect();
        }
        if self.samples.len() == INTERVALS {
            self.samples.pop_front();
        }
        if last.reads + last.writes + last.errors > 0 {
            let [p50, p99] = [50, 99].map(|percent| last.percentile_us(percent));
            let end_ms = last.end.0 / 1_000_000;
            self.samples.push_back([end_ms, last.reads, last.writes, last.errors, p50, p99]);
        }
    }

    /// The part of a frame, with at most `intervals` of the last intervals.
    pub fn frame(&mut self, now: Nanos, intervals: usize) -> Value {
        if now >= self.open.end {
            self.end_interval(now);
        }
        let samples = self.samples.range(self.samples.len().saturating_sub(intervals)..);
        json!({
            "interval_ms": INTERVAL_NS / 1_000_000,
            "end_ms": (self.open.end.0 - INTERVAL_NS) / 1_000_000,
            "samples": samples.collect::<Vec<_>>(),
            "stages_ns": self.stages_ns,
            "watch_lag": self.watch_lag,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::LogIndex;

    fn put(traffic: &mut Traffic, at_ms: u64, sync_ns: u64) {
        let mut path = Breakdown::begun(Nanos::ZERO, 0);
        path.until(Stage::Sync, Nanos(sync_ns));
        let seq = SequenceNumber(1);
        let written = Response::Written { index: LogIndex(1), first_seq: seq, last_seq: seq };
        traffic.answered(Nanos::from_millis(at_ms), (Opcode::Put, &written), &path, || seq);
    }

    #[test]
    fn interval_has_percentiles_and_mean_stages() {
        let mut traffic = Traffic::default();
        (1..=100).for_each(|ms| put(&mut traffic, 500, ms * 1_000_000));
        assert_eq!(traffic.frame(Nanos::from_millis(1_999), INTERVALS)["samples"], json!([]));
        let frame = traffic.frame(Nanos::from_millis(9_000), INTERVALS);
        assert_eq!(frame["samples"], json!([[2_000, 0, 100, 0, 50_332, 100_664]]));
        assert_eq!(frame["stages_ns"][3], json!(["sync", 50_500_000]));
        assert_eq!(frame["end_ms"], 8_000);
    }

    #[test]
    fn samples_are_bounded_and_take_any_latency() {
        let mut traffic = Traffic::default();
        (0..400).for_each(|n| put(&mut traffic, n * 2_000, [0, 1 << 50][n as usize % 2]));
        let frame = traffic.frame(Nanos::from_millis(800_000), usize::MAX);
        assert_eq!(frame["samples"].as_array().map(Vec::len), Some(INTERVALS));
    }
}
