//! The histogram and the rounding that all latency measurements share.

use hdrhistogram::Histogram;

/// Longest latency that can be recorded. Longer ones are recorded as this.
const MAX_LATENCY_NS: u64 = 120_000_000_000;

/// An empty latency histogram in nanoseconds, three significant digits.
#[must_use]
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_LATENCY_NS, 3).expect("constant bounds are valid")
}

/// Nanoseconds as microseconds with one decimal.
pub fn round_us(ns: f64) -> f64 {
    (ns / 100.0).round() / 10.0
}
