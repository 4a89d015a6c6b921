//! [`Samples`]: the last few measurements of a duration, one for each pulse.

use std::collections::VecDeque;

/// At most `N` durations in ns. Each figure is 0 without any.
#[derive(Debug, Default)]
pub(super) struct Samples<const N: usize>(VecDeque<u64>);

impl<const N: usize> Samples<N> {
    pub fn push(&mut self, ns: u64) {
        if self.0.len() == N {
            self.0.pop_front();
        }
        self.0.push_back(ns);
    }

    pub fn min(&self) -> u64 {
        self.0.iter().copied().min().unwrap_or(0)
    }

    pub fn max(&self) -> u64 {
        self.0.iter().copied().max().unwrap_or(0)
    }

    pub fn mean(&self) -> u64 {
        self.0.iter().sum::<u64>() / self.0.len().max(1) as u64
    }

    /// Missing samples count as 0, so one outlier after a start does not decide.
    pub fn median(&self) -> u64 {
        let mut sorted = Vec::from(self.0.clone());
        sorted.resize(N, 0);
        *sorted.select_nth_unstable(N / 2).1
    }
}
