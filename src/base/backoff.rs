//! Exponential back-off: the delay before a retry doubles after each failure, up to a limit.

use std::time::Duration;

/// The state of one series of attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    first_ns: u64,
    max_ns: u64,
    failures: u32,
}

impl Backoff {
    /// A series whose delays grow from `first` to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self::from_nanos(first.as_nanos() as u64, max.as_nanos() as u64)
    }

    /// The same as [`Backoff::new`], in nanoseconds.
    #[must_use]
    pub const fn from_nanos(first_ns: u64, max_ns: u64) -> Self {
        assert!(first_ns <= max_ns, "the first delay exceeds the limit");
        Self { first_ns, max_ns, failures: 0 }
    }

    /// A series whose last delay is `factor` times its first one.
    #[must_use]
    pub const fn up_to_factor(first_ns: u64, factor: u64) -> Self {
        Self::from_nanos(first_ns, first_ns.saturating_mul(factor))
    }

    /// The failures since the last success.
    #[must_use]
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// The delay after a failure that follows `earlier` other failures.
    #[must_use]
    pub fn delay_ns(&self, earlier: u32) -> u64 {
        self.first_ns.saturating_mul(2_u64.saturating_pow(earlier)).min(self.max_ns)
    }

    /// Records a failure, and returns the delay before the next attempt.
    pub fn next_ns(&mut self) -> u64 {
        let delay = self.delay_ns(self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Returns between half and all of [`Backoff::next_ns`], so that callers who failed together
    /// retry at different times. `random` is any 64 random bits.
    pub fn next_jittered_ns(&mut self, random: u64) -> u64 {
        let half = self.next_ns() / 2;
        half + random % (half + 1)
    }

    /// Records a success.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_begin_again_after_a_success() {
        let mut backoff = Backoff::from_nanos(50, 300);
        assert_eq!([(); 5].map(|()| backoff.next_ns()), [50, 100, 200, 300, 300]);
        assert_eq!(backoff.delay_ns(u32::MAX), 300);

        backoff.reset();
        assert_eq!(backoff.next_ns(), 50);
    }

    #[test]
    fn jitter_covers_the_upper_half_of_the_delay() {
        let delays = [0, 1, 2, 3].map(|random| Backoff::from_nanos(4, 4).next_jittered_ns(random));
        assert_eq!(delays, [2, 3, 4, 2]);
    }
}
