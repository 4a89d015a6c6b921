//! The values of a run with `--check`. Every byte of a value follows from the number of the run and
//! the number of the write, and no two values are equal.
//!
//! ```text
//! OFFSET SIZE DESCRIPTION          big-endian
//!      0    8 number of the run
//!      8    3 bytes of the whole value
//!     11    5 number of the write in its run, from 1
//!     16    … random bytes, generated from those above
//! ```

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

const NUMBER_BITS: u32 = 40;
/// Number of bytes to compare at a time.
const PIECE_BYTES: usize = 64;
const _: () = assert!(beachdb_base::limits::MAX_VALUE_BYTES < 1 << (64 - NUMBER_BITS));

/// Identifies the value of one write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The number of the run.
    pub run: u64,
    /// The number of the write in its run, from 1.
    pub number: u64,
}

impl Stamp {
    /// Its length at the front of a value.
    pub const BYTES: usize = 16;

    /// The stamp of a value, if the value is long enough to have one.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let (run, rest) = value.split_first_chunk()?;
        let second = u64::from_be_bytes(*rest.first_chunk()?);
        Some(Self { run: u64::from_be_bytes(*run), number: second & ((1 << NUMBER_BITS) - 1) })
    }

    /// Fills a value of at least [`Stamp::BYTES`].
    pub fn write(self, value: &mut [u8]) {
        let second = self.second(value.len());
        value[..8].copy_from_slice(&self.run.to_be_bytes());
        value[8..Self::BYTES].copy_from_slice(&second.to_be_bytes());
        self.rest(second).fill_bytes(&mut value[Self::BYTES..]);
    }

    /// Checks that a value with this stamp is the one that was written. The error names the
    /// difference.
    pub fn check(self, value: &[u8]) -> Result<(), String> {
        let second = u64::from_be_bytes(*value[8..].first_chunk().expect("it has a stamp"));
        if second != self.second(value.len()) {
            return Err(format!("it has {} of {} bytes", value.len(), second >> NUMBER_BITS));
        }
        let mut rest = self.rest(second);
        for (i, found) in value[Self::BYTES..].chunks(PIECE_BYTES).enumerate() {
            let mut written = [0; PIECE_BYTES];
            rest.fill_bytes(&mut written[..found.len()]);
            if let Some(at) =
                found.iter().zip(written).position(|(found, written)| *found != written)
            {
                let (at, written) = (at + Self::BYTES + i * PIECE_BYTES, written[at]);
                return Err(format!("byte {at} is {:02x}, not {written:02x}", value[at]));
            }
        }
        Ok(())
    }

    const fn second(self, bytes: usize) -> u64 {
        (bytes as u64) << NUMBER_BITS | self.number
    }

    fn rest(self, second: u64) -> Xoshiro256PlusPlus {
        Xoshiro256PlusPlus::seed_from_u64(self.run ^ second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_of_a_value_counts_and_so_does_its_length() {
        for bytes in [16, 17, 79, 80, 81, 300] {
            let stamp = Stamp { run: 77, number: 5 };
            let mut value = vec![0; bytes];
            stamp.write(&mut value);
            assert_eq!((Stamp::of(&value), stamp.check(&value)), (Some(stamp), Ok(())));
            for at in 0..bytes {
                value[at] ^= 4;
                let found = Stamp::of(&value).unwrap();
                assert!(found != stamp || found.check(&value).is_err(), "byte {at} of {bytes}");
                value[at] ^= 4;
            }
            value.push(0);
            assert!(stamp.check(&value).is_err());
            assert_eq!(bytes > 16, stamp.check(&value[..16]).is_err());
        }
        assert_eq!(Stamp::of(&[0; 15]), None);
    }
}
