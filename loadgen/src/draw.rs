//! Chooses keys: the distributions that depend only on random numbers and the number of keys.
//!
//! The skewed distributions and their constants are those of YCSB, so that results are comparable:
//! zipfian with theta 0.99, scrambled over 10^10 ranks that are hashed to the keys, and a hot spot
//! of 20 % of the keys with 80 % of the operations.

use beachdb_base::hash::key_hash;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt};

/// The skew of the zipfian distributions.
const ZIPFIAN_THETA: f64 = 0.99;
/// Number of ranks in the scrambled zipfian distribution. It is much larger than the number of
/// keys, so that each key has some ranks.
const SCRAMBLED_RANKS: u64 = 10_000_000_000;
/// `zeta(SCRAMBLED_RANKS)`, which takes minutes to compute.
const SCRAMBLED_ZETA: f64 = 26.469_028_201_783_02;
const HOT_KEYS_PERCENT: u64 = 20;
const HOT_OPS_PERCENT: u64 = 80;

/// Zipf-distributed ranks by the method of Gray et al., "Quickly Generating Billion-Record
/// Synthetic Databases" (SIGMOD 1994), the one YCSB uses.
#[derive(Debug)]
pub struct Zipfian {
    ranks: u64,
    alpha: f64,
    zeta_n: f64,
    eta: f64,
    /// Below this (times zeta) the rank is 1.
    second: f64,
}

impl Zipfian {
    /// A distribution over this many ranks. The time is proportional to their number.
    #[must_use]
    pub fn new(ranks: u64) -> Self {
        Self::with_zeta(ranks, zeta(ranks))
    }

    /// A distribution with enough ranks for [`scrambled`] to reach every key.
    #[must_use]
    pub fn for_scrambling() -> Self {
        Self::with_zeta(SCRAMBLED_RANKS, SCRAMBLED_ZETA)
    }

    fn with_zeta(ranks: u64, zeta_n: f64) -> Self {
        let rest = 1.0 - ZIPFIAN_THETA;
        let eta = (1.0 - (2.0 / ranks as f64).powf(rest)) / (1.0 - zeta(2) / zeta_n);
        let second = 1.0 + 0.5_f64.powf(ZIPFIAN_THETA);
        Self { ranks, alpha: 1.0 / rest, zeta_n, eta, second }
    }

    /// The next random rank. Rank 0 is the most frequent.
    pub fn draw(&self, rng: &mut Xoshiro256PlusPlus) -> u64 {
        let unit: f64 = rng.random();
        let uz = unit * self.zeta_n;
        if uz < 1.0 {
            return 0;
        }
        if uz < self.second {
            return 1.min(self.ranks - 1);
        }
        let rank = self.ranks as f64 * (self.eta * unit - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.ranks - 1)
    }
}

fn zeta(n: u64) -> f64 {
    (1..=n).map(|i| 1.0 / (i as f64).powf(ZIPFIAN_THETA)).sum()
}

/// The key for a rank. Frequent keys are scattered over all `keys` keys.
#[must_use]
pub fn scrambled(rank: u64, keys: u64) -> u64 {
    key_hash(&rank.to_be_bytes()) % keys
}

/// A random key, which is usually in the hot spot: the first keys.
pub fn hotspot(keys: u64, rng: &mut Xoshiro256PlusPlus) -> u64 {
    let hot = (keys * HOT_KEYS_PERCENT / 100).max(1);
    if hot == keys || rng.next_u64() % 100 < HOT_OPS_PERCENT {
        rng.random_range(0..hot)
    } else {
        rng.random_range(hot..keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    const DRAWS: u32 = 400_000;

    /// How often each of `keys` keys is drawn.
    fn counts(keys: u64, mut draw: impl FnMut(&mut Xoshiro256PlusPlus) -> u64) -> Vec<f64> {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut counts = vec![0.0; keys as usize];
        for _ in 0..DRAWS {
            counts[draw(&mut rng) as usize] += 1.0;
        }
        counts
    }

    #[test]
    fn zipfian_ranks_are_as_frequent_as_the_law_says() {
        let zipfian = Zipfian::new(1000);
        let counts = counts(1000, |rng| zipfian.draw(rng));
        let expected = |from: usize, to: usize| -> f64 {
            (from..to).map(|i| ((i + 1) as f64).powf(-ZIPFIAN_THETA)).sum::<f64>() / zeta(1000)
        };
        // Gray's method is exact for the first two ranks and approximate for the others.
        for (from, to, tolerance) in
            [(0, 1, 0.02), (1, 2, 0.03), (2, 10, 0.15), (10, 100, 0.1), (100, 1000, 0.1)]
        {
            let share = counts[from..to].iter().sum::<f64>() / f64::from(DRAWS);
            let off = share / expected(from, to) - 1.0;
            assert!(off.abs() < tolerance, "ranks {from}..{to}: {share}, {off:+.3} off");
        }
    }

    #[test]
    fn scrambled_zipfian_has_the_skew_of_ycsb_and_reaches_every_key() {
        let zipfian = Zipfian::for_scrambling();
        let counts = counts(1000, |rng| scrambled(zipfian.draw(rng), 1000));
        assert!(counts.iter().all(|count| *count > 0.0));
        let mut by_count: Vec<(f64, usize)> =
            counts.iter().enumerate().map(|(key, count)| (*count, key)).collect();
        by_count.sort_by(|a, b| b.0.total_cmp(&a.0));
        let most = by_count[0].0 / f64::from(DRAWS);
        assert!((most - 1.0 / SCRAMBLED_ZETA).abs() < 0.003, "{most}");
        let popular: Vec<usize> = by_count[..10].iter().map(|(_, key)| *key).collect();
        let halves = popular.iter().filter(|key| **key < 500).count();
        assert!((1..=9).contains(&halves), "they lie anywhere: {popular:?}");
    }

    #[test]
    fn the_hot_spot_gets_its_share_and_is_uniform_inside() {
        let counts = counts(100, |rng| hotspot(100, rng));
        let hot = counts[..20].iter().sum::<f64>() / f64::from(DRAWS);
        assert!((hot - 0.8).abs() < 0.005, "{hot}");
        // Chi-squared with 19 and 79 degrees of freedom: above these once in a thousand.
        for (part, limit) in [(&counts[..20], 43.8), (&counts[20..], 123.6)] {
            let mean = part.iter().sum::<f64>() / part.len() as f64;
            let chi: f64 = part.iter().map(|c| (c - mean).powi(2) / mean).sum();
            assert!(chi < limit, "{chi}");
        }
    }

    #[test]
    fn one_key_is_enough_for_all_of_them() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        for _ in 0..100 {
            assert_eq!((Zipfian::new(1).draw(&mut rng), hotspot(1, &mut rng)), (0, 0));
        }
    }
}
