//! The end of a run, and the send times of an open loop. The send times are fixed before the run
//! and do not depend on the server.
//!
//! Constant arrivals have equal intervals. Poisson arrivals have exponentially distributed
//! intervals, like requests of many independent users. They arrive in bursts, which cause longer
//! queues at the same mean rate.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::ops::Range;

/// How requests of an open loop are spread over time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Arrivals {
    /// Equal intervals
    Constant,
    /// Random intervals with the same mean rate, like requests from many independent users
    Poisson,
}

/// The send times of one run, in nanoseconds since its beginning.
#[derive(Debug)]
pub struct Schedule {
    arrivals: Arrivals,
    /// Mean interval.
    spacing: f64,
    count: u64,
    next: f64,
    rng: Xoshiro256PlusPlus,
}

impl Schedule {
    /// A schedule of `rate` operations per second. The first one is due immediately.
    #[must_use]
    pub fn new(rate: f64, arrivals: Arrivals, seed: u64) -> Self {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self { arrivals, spacing: 1e9 / rate, count: 0, next: 0.0, rng }
    }

    /// When the next request is due.
    #[must_use]
    pub const fn next(&self) -> u64 {
        self.next as u64
    }

    /// Moves on to the request after it.
    pub fn advance(&mut self) {
        self.count += 1;
        self.next = match self.arrivals {
            // Multiply instead of adding, so that rounding errors do not accumulate.
            Arrivals::Constant => self.count as f64 * self.spacing,
            Arrivals::Poisson => {
                let unit: f64 = self.rng.random();
                self.next - (1.0 - unit).ln() * self.spacing
            }
        };
    }
}

/// When a run ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// After each key was written once (preload). Failed writes are retried.
    Written {
        /// Keys 0 … keys - 1.
        keys: u64,
    },
    /// After the warm-up and the measured time.
    Elapsed {
        /// Length of the warm-up, which is not measured.
        warmup_ns: u64,
        /// Length of the measured time.
        measure_ns: u64,
    },
}

impl Until {
    /// The measured time of a run that begins at `begin`. A run without a fixed end is measured
    /// from its beginning.
    #[must_use]
    pub const fn window(self, begin: u64) -> Range<u64> {
        match self {
            Self::Written { .. } => begin..u64::MAX,
            Self::Elapsed { warmup_ns, measure_ns } => {
                let measured = begin + warmup_ns;
                measured..measured + measure_ns
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mean and standard deviation of the distances.
    fn distances(arrivals: Arrivals) -> (f64, f64) {
        let mut schedule = Schedule::new(1000.0, arrivals, 1);
        let n = 100_000;
        let mut last = 0;
        let mut sum = 0.0;
        let mut squares = 0.0;
        for _ in 0..n {
            schedule.advance();
            let distance = (schedule.next() - last) as f64 / 1e6;
            last = schedule.next();
            sum += distance;
            squares += distance * distance;
        }
        let mean = sum / f64::from(n);
        (mean, (squares / f64::from(n) - mean * mean).max(0.0).sqrt())
    }

    #[test]
    fn both_keep_the_rate_and_only_poisson_varies_as_much_as_its_mean() {
        let (mean, deviation) = distances(Arrivals::Constant);
        assert!((mean - 1.0).abs() < 1e-9 && deviation < 1e-3, "{mean} {deviation}");
        let (mean, deviation) = distances(Arrivals::Poisson);
        assert!((mean - 1.0).abs() < 0.02 && (deviation - 1.0).abs() < 0.03, "{mean} {deviation}");
    }
}
