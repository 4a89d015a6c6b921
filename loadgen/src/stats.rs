//! The results of a run: latencies by operation and errors by kind, for each second and for the
//! whole window.
//!
//! A latency counts if the operation *began* inside the window (in an open loop: was due inside
//! it). So a slow operation that ends later is not lost. Throughput counts the operations that
//! *ended* inside the window. Errors never enter a latency histogram.

use crate::hlog::IntervalLog;
use crate::latency::{histogram, round_us};
use crate::timeline::{Second, Timeline};
use crate::workload::OpKind;
use hdrhistogram::Histogram;
use serde::Serialize;
use std::ops::Range;

/// Why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ErrorKind {
    /// The server's queue or its disk was full; nothing was applied.
    Busy,
    /// The deadline passed, on the client or on the server.
    Deadline,
    /// The node is not the leader, or is shutting down.
    NotLeader,
    /// The outcome of a write is unknown: there was no reply in time, or the server reported it as
    /// unknown.
    Unknown,
    /// The connection broke with the request in flight.
    Conn,
    /// The reply was malformed, or did not match the request.
    Proto,
    /// Any other refusal by the server.
    Refused,
}

/// Errors by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Errors {
    /// [`ErrorKind::Busy`]
    pub busy: u64,
    /// [`ErrorKind::Deadline`]
    pub deadline: u64,
    /// [`ErrorKind::NotLeader`]
    pub not_leader: u64,
    /// [`ErrorKind::Unknown`]
    pub unknown: u64,
    /// [`ErrorKind::Conn`]
    pub conn: u64,
    /// [`ErrorKind::Proto`]
    pub proto: u64,
    /// [`ErrorKind::Refused`]
    pub refused: u64,
}

impl Errors {
    fn slot(&mut self, kind: ErrorKind) -> &mut u64 {
        match kind {
            ErrorKind::Busy => &mut self.busy,
            ErrorKind::Deadline => &mut self.deadline,
            ErrorKind::NotLeader => &mut self.not_leader,
            ErrorKind::Unknown => &mut self.unknown,
            ErrorKind::Conn => &mut self.conn,
            ErrorKind::Proto => &mut self.proto,
            ErrorKind::Refused => &mut self.refused,
        }
    }

    /// The sum of all kinds.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.busy
            + self.deadline
            + self.not_leader
            + self.unknown
            + self.conn
            + self.proto
            + self.refused
    }
}

/// Collects the results of one run.
#[derive(Debug)]
pub struct Recorder {
    window: Range<u64>,
    by_kind: Vec<Histogram<u64>>,
    service: Vec<Histogram<u64>>,
    pacing: Histogram<u64>,
    second: Histogram<u64>,
    timeline: Timeline,
    intervals: Option<IntervalLog>,
    errors: Errors,
    errors_this_second: u64,
    unsent: u64,
    not_found: u64,
    completed: u64,
    first_error: Option<String>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            window: 0..u64::MAX,
            by_kind: OpKind::ALL.iter().map(|_| histogram()).collect(),
            service: OpKind::ALL.iter().map(|_| histogram()).collect(),
            pacing: histogram(),
            second: histogram(),
            timeline: Timeline::default(),
            intervals: None,
            errors: Errors::default(),
            errors_this_second: 0,
            unsent: 0,
            not_found: 0,
            completed: 0,
            first_error: None,
        }
    }
}

impl Recorder {
    /// From now on, only operations that begin in `window` count.
    pub fn set_window(&mut self, window: Range<u64>) {
        self.window = window;
    }

    /// Shortens the window: the run ended early at this time.
    pub fn end_window(&mut self, at: u64) {
        self.window.end = at.clamp(self.window.start, self.window.end);
    }

    /// Also keeps the latencies of each second, to write an `.hlog`.
    pub fn keep_intervals(&mut self) {
        self.intervals = Some(IntervalLog::default());
    }

    /// The latencies of each second, if they are kept.
    #[must_use]
    pub const fn intervals(&self) -> Option<&IntervalLog> {
        self.intervals.as_ref()
    }

    /// The seconds of the window.
    #[must_use]
    pub fn timeline(&self) -> Vec<Second> {
        self.timeline.seconds(self.whole_window_ns())
    }

    /// How long no operation succeeded in the window: the sum of all such periods of a second or
    /// more.
    #[must_use]
    pub fn silent_ns(&self) -> u64 {
        self.timeline.silent_ns(self.whole_window_ns())
    }

    /// The length of the window; `None` if it has no end.
    fn whole_window_ns(&self) -> Option<u64> {
        (self.window.end != u64::MAX).then(|| self.window_ns())
    }

    /// When the window begins, by [`crate::clock::now`].
    #[must_use]
    pub const fn window_start(&self) -> u64 {
        self.window.start
    }

    /// The window in nanoseconds.
    #[must_use]
    pub const fn window_ns(&self) -> u64 {
        self.window.end.saturating_sub(self.window.start)
    }

    /// Records a successful operation.
    pub fn success(&mut self, kind: OpKind, start: u64, end: u64, found: bool) {
        let ns = end.saturating_sub(start).max(1);
        self.second.saturating_record(ns);
        if self.window.contains(&end) {
            self.completed += 1;
            self.timeline.success(end - self.window.start, ns);
        }
        if self.window.contains(&start) {
            self.by_kind[kind as usize].saturating_record(ns);
            self.not_found += u64::from(!found);
            if let Some(intervals) = &mut self.intervals {
                intervals.record(kind, end.saturating_sub(self.window.start), ns);
            }
        }
    }

    /// Records the service time of an operation in an open loop, measured from the actual send
    /// time. `start` is the scheduled send time.
    pub fn service_time(&mut self, kind: OpKind, start: u64, ns: u64) {
        if self.window.contains(&start) {
            self.service[kind as usize].saturating_record(ns.max(1));
        }
    }

    /// Records that the load generator sent a request of an open loop `ns` nanoseconds late, for
    /// reasons other than the server. `start` is the scheduled send time.
    pub fn pacing_error(&mut self, start: u64, ns: u64) {
        if self.window.contains(&start) {
            self.pacing.saturating_record(ns.max(1));
        }
    }

    /// Records a failed operation. `detail` is called only for the first one.
    pub fn error(&mut self, kind: ErrorKind, start: u64, detail: impl FnOnce() -> String) {
        self.errors_this_second += 1;
        if self.window.contains(&start) {
            *self.errors.slot(kind) += 1;
            self.timeline.error(start - self.window.start);
        }
        if self.first_error.is_none() {
            self.first_error = Some(format!("{kind:?}: {}", detail()));
        }
    }

    /// Records an error for a request of an open loop that was due at `start` and was never sent.
    pub fn never_sent(&mut self, start: u64) {
        self.unsent += u64::from(self.window.contains(&start));
        self.error(ErrorKind::Deadline, start, || "the request was due, but was never sent".into());
    }

    /// The latencies of one kind of operation.
    #[must_use]
    pub fn latencies(&self, kind: OpKind) -> &Histogram<u64> {
        &self.by_kind[kind as usize]
    }

    /// The latencies of all kinds together.
    #[must_use]
    pub fn all_latencies(&self) -> Histogram<u64> {
        let mut all = histogram();
        for latencies in &self.by_kind {
            all.add(latencies).expect("histograms of the same bounds");
        }
        all
    }

    /// How long the load generator itself delayed requests of an open loop.
    #[must_use]
    pub const fn pacing_errors(&self) -> &Histogram<u64> {
        &self.pacing
    }

    /// The service times of one kind of operation. Empty in a closed loop, where they equal the
    /// latencies.
    #[must_use]
    pub fn service_times(&self, kind: OpKind) -> &Histogram<u64> {
        &self.service[kind as usize]
    }

    /// Successful operations per second of the window, by when they ended.
    #[must_use]
    pub fn throughput(&self) -> f64 {
        self.completed as f64 * 1e9 / self.window_ns().max(1) as f64
    }

    /// Successful operations that began in the window.
    #[must_use]
    pub fn successes(&self) -> u64 {
        self.by_kind.iter().map(Histogram::len).sum()
    }

    /// Errors in the window.
    #[must_use]
    pub const fn errors(&self) -> &Errors {
        &self.errors
    }

    /// Number of errors for requests that were never sent.
    #[must_use]
    pub const fn unsent(&self) -> u64 {
        self.unsent
    }

    /// Number of reads in the window that did not find their key. They count as successes.
    #[must_use]
    pub const fn not_found(&self) -> u64 {
        self.not_found
    }

    /// The first error.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }

    /// The progress line for the last `ns` nanoseconds. Resets the counts for the next line.
    pub fn take_progress(&mut self, ns: u64) -> String {
        let rate = self.second.len() as f64 * 1e9 / ns.max(1) as f64;
        let us = |q| self.second.value_at_quantile(q) as f64 / 1e3;
        let line = format!(
            "{rate:>10.0} op/s   p50 {:>8.0} us   p99 {:>8.0} us   errors {}",
            us(0.5),
            us(0.99),
            self.errors_this_second
        );
        self.second.reset();
        self.errors_this_second = 0;
        line
    }
}

/// The percentiles of one kind of operation, as in the JSON report.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Percentiles {
    /// Successful operations.
    pub count: u64,
    /// Mean latency.
    pub mean_us: f64,
    /// Median.
    pub p50_us: f64,
    /// 90th percentile.
    pub p90_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// 99.9th percentile.
    pub p999_us: f64,
    /// 99.99th percentile.
    pub p9999_us: f64,
    /// Largest.
    pub max_us: f64,
}

impl Percentiles {
    /// Of a histogram in nanoseconds; all zero when it is empty.
    #[must_use]
    pub fn of(h: &Histogram<u64>) -> Self {
        let us = |q| round_us(h.value_at_quantile(q) as f64);
        Self {
            count: h.len(),
            mean_us: round_us(h.mean()),
            p50_us: us(0.5),
            p90_us: us(0.9),
            p99_us: us(0.99),
            p999_us: us(0.999),
            p9999_us: us(0.9999),
            max_us: round_us(h.max() as f64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_begins_in_the_window_counts() {
        let mut r = Recorder::default();
        r.set_window(100..200);
        r.success(OpKind::Put, 99, 150, true);
        r.success(OpKind::Put, 100, 5_000, true);
        r.success(OpKind::Get, 199, 300, false);
        r.success(OpKind::Get, 200, 201, true);
        r.error(ErrorKind::Busy, 150, || "full".into());
        r.error(ErrorKind::Busy, 250, || unreachable!("only the first is kept"));
        assert_eq!(r.successes(), 2);
        assert_eq!(r.throughput(), 1e9 / 100.0, "only the first one ended in the window");
        assert_eq!(r.latencies(OpKind::Put).max(), 4_900 | 3);
        assert_eq!((r.not_found(), r.errors().busy, r.errors().total()), (1, 1, 1));
        assert_eq!(r.first_error(), Some("Busy: full"));
    }

    #[test]
    fn errors_are_not_latencies() {
        let mut r = Recorder::default();
        r.error(ErrorKind::Conn, 1, || "reset".into());
        assert_eq!(r.successes(), 0);
        assert_eq!(Percentiles::of(r.latencies(OpKind::Put)).count, 0);
        assert!(r.take_progress(1_000_000_000).ends_with("errors 1"));
        assert!(r.take_progress(1_000_000_000).ends_with("errors 0"));
    }
}
