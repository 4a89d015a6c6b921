//! [`Sweep`]: the throughput and the latency at each rate of `--sweep`.

use crate::stats::Percentiles;
use serde::Serialize;
use std::fmt;

/// The run at one rate.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Step {
    /// Scheduled operations per second.
    pub rate: f64,
    /// Successful operations per second.
    pub throughput_ops_s: f64,
    /// Whether the results can be trusted.
    pub valid: bool,
    /// The reasons if they cannot.
    pub reasons: Vec<String>,
    /// Latency of all kinds of operations together.
    pub latency: Percentiles,
}

impl Step {
    pub(crate) fn power(&self) -> f64 {
        self.throughput_ops_s / self.latency.p99_us.max(0.1)
    }
}

/// All rates, ascending.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Sweep {
    /// The reference rate: the rates are tenths of it.
    pub top_ops_s: f64,
    /// The rate at the knee; `None`: the server could not sustain any rate.
    pub knee_ops_s: Option<f64>,
    /// One run each.
    pub steps: Vec<Step>,
}

impl fmt::Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}   all operations, us",
            "rate op/s", "done op/s", "p50", "p99", "p99.9", "max"
        )?;
        for step in &self.steps {
            let l = &step.latency;
            let note = match step.valid {
                _ if self.knee_ops_s == Some(step.rate) => "   <- knee: highest throughput / p99",
                true => "",
                false => "   not sustained",
            };
            writeln!(
                f,
                "{:>12}{:>12}{:>12.1}{:>12.1}{:>12.1}{:>12.1}{note}",
                step.rate, step.throughput_ops_s, l.p50_us, l.p99_us, l.p999_us, l.max_us
            )?;
        }
        Ok(())
    }
}
