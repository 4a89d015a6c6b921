//! Throughput, errors, and latency for each second of the window.
//!
//! An operation belongs to the second in which it ended. So all seconds together contain the
//! operations that throughput counts.

use crate::latency::{histogram, round_us};
use hdrhistogram::Histogram;
use serde::Serialize;

const SECOND_NS: u64 = 1_000_000_000;

/// One second of the window.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct Second {
    /// Its number, from 0.
    pub second: u64,
    /// Successful operations of all kinds.
    pub ops: u64,
    /// Failed operations.
    pub errors: u64,
    /// Median latency. All latencies are 0 without operations.
    pub p50_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// Largest.
    pub max_us: f64,
}

/// Collects the seconds of a run.
#[derive(Debug)]
pub struct Timeline {
    past: Vec<Second>,
    present: Histogram<u64>,
    errors: u64,
    /// Time of the last success.
    last_success: u64,
    /// Sum of the silences before it.
    silent_ns: u64,
}

impl Default for Timeline {
    fn default() -> Self {
        Self { past: Vec::new(), present: histogram(), errors: 0, last_success: 0, silent_ns: 0 }
    }
}

/// The time between two successes, if it is a silence: a second or more. Otherwise 0.
const fn silence_ns(from: u64, to: u64) -> u64 {
    let ns = to.saturating_sub(from);
    if ns < SECOND_NS { 0 } else { ns }
}

impl Timeline {
    /// Records an operation that took `ns` and ended `at` nanoseconds after the beginning of the
    /// window.
    pub fn success(&mut self, at: u64, ns: u64) {
        self.go_on_to(at);
        self.present.saturating_record(ns);
        self.silent_ns += silence_ns(self.last_success, at);
        self.last_success = at;
    }

    /// Records an error `at` nanoseconds after the beginning of the window.
    pub fn error(&mut self, at: u64) {
        self.go_on_to(at);
        self.errors += 1;
    }

    fn go_on_to(&mut self, at: u64) {
        while at / SECOND_NS > self.past.len() as u64 {
            self.past.push(self.second());
            self.errors = 0;
            if !self.present.is_empty() {
                self.present.reset();
            }
        }
    }

    fn second(&self) -> Second {
        let us = |quantile| round_us(self.present.value_at_quantile(quantile) as f64);
        Second {
            second: self.past.len() as u64,
            ops: self.present.len(),
            errors: self.errors,
            p50_us: us(0.5),
            p99_us: us(0.99),
            max_us: round_us(self.present.max() as f64),
        }
    }

    /// How long no operation succeeded in a window of `ns`: the sum of all silences. Without an
    /// end, only up to the last success.
    #[must_use]
    pub fn silent_ns(&self, ns: Option<u64>) -> u64 {
        self.silent_ns + ns.map_or(0, |end| silence_ns(self.last_success, end))
    }

    /// All seconds of a window of `ns`. Without an end, the seconds up to the last one in which an
    /// operation ended.
    #[must_use]
    pub fn seconds(&self, ns: Option<u64>) -> Vec<Second> {
        let last = (!self.present.is_empty() || self.errors > 0).then(|| self.second());
        let mut seconds: Vec<Second> = self.past.iter().copied().chain(last).collect();
        let empty = |second| Second { second, ..Second::default() };
        seconds.extend((seconds.len() as u64..ns.unwrap_or(0).div_ceil(SECOND_NS)).map(empty));
        seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_in_which_nothing_ended_is_there_and_empty() {
        let mut timeline = Timeline::default();
        assert!(timeline.seconds(None).is_empty());
        timeline.success(10, 5_000);
        timeline.success(SECOND_NS - 1, 7_000);
        timeline.error(2 * SECOND_NS);
        timeline.success(2 * SECOND_NS + 1, 1_900_000_000);
        let seconds = timeline.seconds(None);
        let counts: Vec<_> = seconds.iter().map(|s| (s.second, s.ops, s.errors)).collect();
        assert_eq!(counts, [(0, 2, 0), (1, 0, 0), (2, 1, 1)]);
        assert_eq!((seconds[0].max_us, seconds[1].max_us), (7.0, 0.0));
        assert!(seconds[2].max_us > 1_890_000.0);
        let window = timeline.seconds(Some(4 * SECOND_NS + 1));
        assert_eq!(window[..3], seconds, "what ended last does not end the window");
        let rest: Vec<_> = window[3..].iter().map(|s| (s.second, s.ops, s.max_us)).collect();
        assert_eq!(rest, [(3, 0, 0.0), (4, 0, 0.0)]);
    }

    #[test]
    fn a_silence_is_as_long_as_it_was_whatever_the_clock_said() {
        let tenths = |n: u64| n * SECOND_NS / 10;
        let mut timeline = Timeline::default();
        assert_eq!(timeline.silent_ns(Some(tenths(30))), tenths(30));
        // One of 2.8 s, with a single empty second in the timeline.
        [1, 9, 11, 39, 45].into_iter().for_each(|at| timeline.success(tenths(at), 1));
        assert_eq!(timeline.seconds(None).iter().filter(|second| second.ops == 0).count(), 1);
        assert_eq!(timeline.silent_ns(None), tenths(28));
        assert_eq!(timeline.silent_ns(Some(tenths(54))), tenths(28));
        assert_eq!(timeline.silent_ns(Some(tenths(55))), tenths(28 + 10));
    }
}
