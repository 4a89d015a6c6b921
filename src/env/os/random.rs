//! [`OsRandom`]: random numbers that the operating system has seeded.

use crate::Random;
use rand::Rng;
use rand::rngs::StdRng;
use std::fmt;

/// Random numbers from a generator that the operating system seeded.
pub struct OsRandom {
    generator: StdRng,
}

impl OsRandom {
    /// Seeds a generator from the operating system.
    #[must_use]
    pub fn new() -> Self {
        Self { generator: rand::make_rng() }
    }
}

impl Default for OsRandom {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for OsRandom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OsRandom")
    }
}

impl Random for OsRandom {
    fn next_u64(&mut self) -> u64 {
        self.generator.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_generators_differ() {
        let mut a = OsRandom::new();
        let mut b = OsRandom::new();
        assert_ne!((a.next_u64(), a.next_u64()), (b.next_u64(), b.next_u64()));
    }
}
