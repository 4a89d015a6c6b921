//! Deadlines, and the random numbers that spread them.

use beachdb_base::Nanos;

/// SplitMix64 (Steele, Lea, Flood 2014): one addition and a mix; equal seeds give equal timeouts.
#[derive(Clone, Debug)]
pub(super) struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Mixes `salt` into the state.
    pub fn stir(&mut self, salt: u64) {
        self.0 ^= salt.rotate_left(32);
        self.next();
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// A replica's deadlines.
#[derive(Debug)]
pub(super) struct Timers {
    pub random: Random,
    /// The time of the last step. It never decreases.
    now: Option<Nanos>,
    /// When a replica that does not lead starts its next election.
    pub election: Nanos,
    /// When a leader sends its next heartbeat.
    pub heartbeat: Nanos,
    /// The heartbeats that were late by more than their interval.
    pub late_heartbeats: u64,
    /// When a leader was last heard (stickiness).
    pub leader_heard: Option<Nanos>,
}

impl Timers {
    pub fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            now: None,
            election: Nanos::ZERO,
            heartbeat: Nanos::MAX,
            late_heartbeats: 0,
            leader_heard: None,
        }
    }

    /// Whether a step has been seen.
    pub const fn started(&self) -> bool {
        self.now.is_some()
    }

    /// The time of the last step.
    pub fn now(&self) -> Nanos {
        self.now.unwrap_or(Nanos::ZERO)
    }

    /// The time of a step: the given one, or the last one if that is later.
    pub fn observe(&mut self, now: Nanos) -> Nanos {
        let now = self.now.map_or(now, |last| last.max(now));
        self.now = Some(now);
        now
    }

    /// Sets the election deadline at random, between one and two timeouts from now (§5.2).
    pub fn arm_election(&mut self, now: Nanos, timeout_ns: u64) {
        let spread = self.random.next() % timeout_ns.max(1);
        self.election = now.plus(timeout_ns).plus(spread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timeouts_spread_over_one_to_two_and_depend_on_the_seed_alone() {
        let draw = |seed| {
            let mut timers = Timers::new(seed);
            (0..200)
                .map(|_| {
                    timers.arm_election(Nanos(5), 1000);
                    timers.election.0 - 5
                })
                .collect::<Vec<_>>()
        };
        let timeouts = draw(7);
        assert!(timeouts.iter().all(|t| (1000..2000).contains(t)), "{timeouts:?}");
        assert!(timeouts.iter().any(|t| *t < 1200) && timeouts.iter().any(|t| *t > 1800));
        assert_eq!(timeouts, draw(7));
        assert_ne!(timeouts, draw(8));
    }

    #[test]
    fn the_random_numbers_are_those_of_splitmix64() {
        let mut random = Random::new(1_234_567);
        let drawn = [random.next(), random.next(), random.next()];
        let published = [6457827717110365317, 3203168211198807973, 9817491932198370423];
        assert_eq!(drawn, published);
    }

    #[test]
    fn the_same_seed_stirred_at_another_time_gives_other_numbers() {
        let stirred = |salt| {
            let mut random = Random::new(u64::MAX);
            random.stir(salt);
            random.next()
        };
        assert_ne!(stirred(1), stirred(2));
    }

    #[test]
    fn time_never_runs_backwards() {
        let mut timers = Timers::new(1);
        assert_eq!(timers.observe(Nanos(9)), Nanos(9));
        assert_eq!(timers.observe(Nanos(4)), Nanos(9));
    }
}
