//! [`LocalClock`]: the monotonic clock of one machine.

use beachdb_base::Nanos;

/// The node's own clock: `local = origin + (virtual - since) * rate`.
#[derive(Clone, Copy, Debug)]
pub struct LocalClock {
    since: Nanos,
    origin: Nanos,
    /// How fast it runs, in millionths.
    rate_ppm: u64,
}

impl LocalClock {
    const UNIT: u128 = 1_000_000;

    /// One that shows `origin` at `now`.
    #[must_use]
    pub const fn new(now: Nanos, origin: Nanos, rate_ppm: u64) -> Self {
        Self { since: now, origin, rate_ppm }
    }

    /// What it shows at virtual time `now`.
    #[must_use]
    pub fn local(&self, now: Nanos) -> Nanos {
        let passed = u128::from(now.since(self.since)) * u128::from(self.rate_ppm) / Self::UNIT;
        self.origin.plus(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// The first virtual time at which it shows at least `local`.
    #[must_use]
    pub fn when(&self, local: Nanos) -> Nanos {
        let wanted = u128::from(local.since(self.origin)) * Self::UNIT;
        let passed = wanted.div_ceil(u128::from(self.rate_ppm));
        self.since.plus(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// How fast it runs, in millionths.
    #[must_use]
    pub const fn rate_ppm(&self) -> u64 {
        self.rate_ppm
    }

    /// Another rate from `now` on.
    pub fn set_rate(&mut self, now: Nanos, rate_ppm: u64) {
        *self = Self { since: now, origin: self.local(now), rate_ppm };
    }

    /// A jump forward.
    pub fn jump(&mut self, ns: u64) {
        self.origin = self.origin.plus(ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_of_any_rate_reaches_a_time_exactly_when_it_says() {
        for rate in [900_000, 999_999, 1_000_000, 1_000_001, 1_100_000] {
            let mut clock = LocalClock::new(Nanos(5_000), Nanos(77), rate);
            for ahead in [1, 10, 12_345, 1_000_000_007] {
                let local = Nanos(77 + ahead);
                let when = clock.when(local);
                assert!(clock.local(when) >= local, "{rate} {ahead}");
                assert!(clock.local(Nanos(when.0 - 1)) < local, "{rate} {ahead}");
            }
            let now = Nanos(9_999_999);
            let before = clock.local(now);
            clock.set_rate(now, 1_000_000);
            assert_eq!(clock.local(now), before);
            clock.jump(50);
            assert_eq!(clock.local(now), before.plus(50));
        }
    }
}
