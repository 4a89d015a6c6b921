//! Bloom filters let a lookup skip an sstable that lacks its key, without reading a data block.
//!
//! A bloom filter is a bitmap. Adding a key sets a few bits, which its hash selects. A lookup
//! tests, or *probes*, the same bits. If one is clear, the key is certainly absent. If all are set,
//! the key may be present, or other keys may have set them: a *false positive*. With the default of
//! 10 bits per key, that happens for under 1 % of absent keys.
//!
//! A filter sees only the 64-bit [`key_hash`] of a user key. A lookup thus hashes its key once,
//! into a [`Probe`], and uses that for every sstable. The crate `bloomfilter` defines the bits.
//!
//! `proto-spec/sstable.md`, *Filter block*, specifies the layout and the probes. The crate accepts
//! any `Hash`, but a slice also hashes its native-endian length, which is not portable.
//! `HashedKey` therefore supplies only the 8 bytes of the hash.
//!
//! The crate builds the bitmap, but lookups read the block's bytes directly. The crate would copy
//! them, and hash the key again for every sstable. The test `the_crate_and_the_reader_agree`
//! compares the two.

use super::error::Fault;
use super::format::BlockType;
use beachdb_base::hash::key_hash;
use bloomfilter::Bloom;
use bloomfilter::reexports::siphasher::sip::SipHasher13;
use byteorder::{BigEndian, ByteOrder};
use bytes::Bytes;
use std::fmt;
use std::hash::{Hash, Hasher};

pub(crate) const FILTER_NONE: u8 = 0;
/// The id of [`BloomFilter`].
pub const FILTER_BLOOM: u8 = 1;
/// The seed of every bloom filter, two SipHash keys. The halves must differ: equal ones make
/// `h0 = h1` and quadruple the false positives (measured, 0.82 % to 3.3 %).
pub const BLOOM_SEED: [u8; 32] = *b"BeachDB bloom #0beachdb BLOOM #1";
pub(crate) const BLOOM_HEADER_BYTES: usize = 24;
/// The maximum number of probes per lookup. More are not worth their cost.
pub(crate) const MAX_PROBES: u32 = 30;
/// The maximum number of bits per key.
pub const MAX_BITS_PER_KEY: u32 = 64;
/// Default bits per key: under 1 % false positives with 7 probes.
pub(crate) const DEFAULT_BITS_PER_KEY: u32 = 10;

/// The hashes of a key, computed once per lookup. It also counts the filters' results, so that the
/// caller updates its statistics only once per lookup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Probe {
    /// Two SipHash values of the [`key_hash`], from which a bloom filter derives all bit positions.
    sips: [u64; 2],
    /// The number of sstables that were skipped because their filter ruled out the key.
    pub filtered: u32,
    /// The number of sstables that were searched without a result.
    pub in_vain: u32,
}

impl Probe {
    /// Hashes a user key.
    #[must_use]
    pub fn of(user_key: &[u8]) -> Self {
        Self::new(key_hash(user_key))
    }

    /// Creates a probe from the [`key_hash`] of a user key.
    #[must_use]
    pub fn new(hash: u64) -> Self {
        let (seed0, seed1) = BLOOM_SEED.split_at(16);
        let sip = |key: &[u8]| {
            let key = key.try_into().expect("half of 32 bytes");
            SipHasher13::new_with_key(key).hash(&hash.to_le_bytes())
        };
        Self { sips: [sip(seed0), sip(seed1)], filtered: 0, in_vain: 0 }
    }
}

/// The parameters and statistics of a filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FilterSummary {
    /// Its name.
    pub name: &'static str,
    /// Keys added.
    pub keys: u64,
    /// Probes per lookup.
    pub probes: u32,
    /// Bits in the bitmap.
    pub bits: u64,
    /// Bits that are set.
    pub bits_set: u64,
}

/// The name of a filter id.
#[must_use]
pub const fn name(id: u8) -> &'static str {
    match id {
        FILTER_NONE => "none",
        FILTER_BLOOM => "bloom",
        _ => "unknown",
    }
}

/// The number of probes with the fewest false positives: bits per key × ln 2, rounded. Integer
/// arithmetic gives the same result on every platform.
fn probes(bits_per_key: u32) -> u32 {
    ((bits_per_key * 69 + 50) / 100).clamp(1, MAX_PROBES)
}

/// Builds the payload of a filter block from the hashes of all distinct user keys.
///
/// # Panics
/// Unless `bits_per_key` is between 1 and [`MAX_BITS_PER_KEY`].
#[must_use]
pub fn build(bits_per_key: u32, hashes: &[u64]) -> Vec<u8> {
    assert!(
        (1..=MAX_BITS_PER_KEY).contains(&bits_per_key),
        "bits per key: 1 … {MAX_BITS_PER_KEY}, not {bits_per_key}"
    );

    // Round the bitmap up to whole 64-bit words, and set the bits of every key.
    let bits = (hashes.len() as u64 * u64::from(bits_per_key)).max(1);
    let bitmap_bytes = bits.div_ceil(64) as usize * 8;
    let mut bloom = bloom_from_bitmap(probes(bits_per_key), &vec![0; bitmap_bytes]);
    for &hash in hashes {
        bloom.set(&HashedKey(hash));
    }

    // Store the bitmap after our own header, in place of the crate's. Bytes 4..8 are reserved.
    let mut out = vec![0; BLOOM_HEADER_BYTES];
    BigEndian::write_u32(&mut out[..4], probes(bits_per_key));
    BigEndian::write_u64(&mut out[8..16], hashes.len() as u64);
    BigEndian::write_u64(&mut out[16..24], bitmap_bytes as u64);
    out.extend_from_slice(&bloom.as_slice()[CRATE_HEADER_BYTES..]);
    out
}

/// A key hash that feeds a hasher its 8 little-endian bytes and nothing else.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashedKey(pub u64);

impl Hash for HashedKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0.to_le_bytes());
    }
}

/// The crate's own header before its bitmap: version (1) | length (8, LE) | probes (4, LE) | seed
/// (32).
const CRATE_HEADER_BYTES: usize = 45;

/// Creates the crate's filter from a bitmap and an exact number of probes. Its usual constructor
/// would compute that number with floating point. `bitmap` must not be empty and `probes` must not
/// be 0, or the crate would divide by zero (pitfall 47).
fn bloom_from_bitmap(probes: u32, bitmap: &[u8]) -> Bloom<HashedKey> {
    assert!(!bitmap.is_empty() && probes > 0);

    let mut bytes = Vec::with_capacity(CRATE_HEADER_BYTES + bitmap.len());
    bytes.push(1);
    bytes.extend_from_slice(&(bitmap.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&probes.to_le_bytes());
    bytes.extend_from_slice(&BLOOM_SEED);
    bytes.extend_from_slice(bitmap);
    Bloom::from_bytes(bytes).expect("the header was made here")
}

/// Answers lookups from a bloom filter block.
pub struct BloomFilter {
    /// The payload, including its header. It shares the memory of the block that was read.
    payload: Bytes,
    probes: u32,
    bits: u64,
    /// `u64::MAX / bits`, which lets [`Self::bit_index`] multiply instead of divide.
    inverse: u64,
}

/// The largest prime below 2^64.
const LARGEST_PRIME: u64 = 0xffff_ffff_ffff_ffc5;

impl BloomFilter {
    /// Validates the header, so that no probe can fall outside the bitmap. The caller has already
    /// verified the block's checksum. The payload begins at `offset` in the file.
    pub fn open(payload: Bytes, offset: u64) -> Result<Self, Fault> {
        let fault = |at: u64, expected: String, found: String| {
            Err(Fault::new(offset + at, BlockType::Filter.name(), expected, found))
        };
        let Some((header, bitmap)) = payload.split_first_chunk::<BLOOM_HEADER_BYTES>() else {
            let found = format!("{}", payload.len());
            return fault(0, format!("at least {BLOOM_HEADER_BYTES} bytes"), found);
        };

        let probes = BigEndian::read_u32(&header[..4]);
        if !(1..=MAX_PROBES).contains(&probes) {
            return fault(0, format!("1 … {MAX_PROBES} probes"), format!("{probes}"));
        }
        if header[4..8] != [0; 4] {
            return fault(4, "reserved bytes 00000000".into(), format!("{:02x?}", &header[4..8]));
        }
        let len = BigEndian::read_u64(&header[16..24]);
        if len != bitmap.len() as u64 || len == 0 || len % 8 != 0 {
            let expected = format!("a bitmap of {} bytes, a multiple of 8 above 0", bitmap.len());
            return fault(16, expected, format!("{len}"));
        }

        let bits = 8 * len;
        Ok(Self { probes, bits, inverse: u64::MAX / bits, payload })
    }

    /// Returns `hash % self.bits`, without a division, which would cost more than the rest of a
    /// probe.
    fn bit_index(&self, hash: u64) -> u64 {
        // The estimated quotient is exact or one too small, so one subtraction corrects the result.
        let quotient = (u128::from(hash) * u128::from(self.inverse)) >> 64;
        let remainder = hash - quotient as u64 * self.bits;
        debug_assert!(remainder < 2 * self.bits);
        if remainder < self.bits { remainder } else { remainder - self.bits }
    }

    fn bitmap(&self) -> &[u8] {
        &self.payload[BLOOM_HEADER_BYTES..]
    }

    /// Returns `false` if the key was certainly not added, and `true` if it may have been.
    #[must_use]
    pub fn may_contain(&self, key: &Probe) -> bool {
        let bitmap = self.bitmap();
        let [h0, h1] = key.sips;

        for i in 0..self.probes {
            // Derive the hash of each probe from the same two hashes (double hashing).
            let hash = match i {
                0 => h0,
                1 => h1,
                _ => h0.wrapping_add(u64::from(i).wrapping_mul(h1)) % LARGEST_PRIME,
            };

            // Adding the key would have set this bit, so a clear bit proves that it is absent.
            let bit = self.bit_index(hash);
            if bitmap[(bit / 8) as usize] & (1 << (bit % 8)) == 0 {
                return false;
            }
        }

        // All bits are set, but other keys may have set them.
        true
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.payload.len()
    }

    /// Describes the filter for dumps and statistics.
    #[must_use]
    pub fn summary(&self) -> FilterSummary {
        FilterSummary {
            name: name(FILTER_BLOOM),
            keys: BigEndian::read_u64(&self.payload[8..16]),
            probes: self.probes,
            bits: self.bits,
            bits_set: self.bitmap().iter().map(|b| u64::from(b.count_ones())).sum(),
        }
    }
}

impl fmt::Debug for BloomFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_probes_are_reduced_by_the_prime() {
        // Random keys almost never have such large hashes. Probe 2 has the sum 2^64 - 5.
        let key = Probe { sips: [u64::MAX, u64::MAX - 1], ..Probe::new(0) };
        let bitmap: u64 = (1 << 63) | (1 << 62) | (1 << 54);
        let payload = [&[0; BLOOM_HEADER_BYTES][..], &bitmap.to_le_bytes()].concat().into();
        let reader = BloomFilter { payload, probes: 3, bits: 64, inverse: u64::MAX / 64 };
        assert!(reader.may_contain(&key), "the probes must test the bits 63, 62, and 54");
    }

    #[test]
    fn the_crate_and_the_reader_agree() {
        for (keys, bits_per_key) in [(1u64, 1), (3, 10), (1000, 10), (1000, 3), (777, 40)] {
            let hashes: Vec<u64> = (0..keys).map(|i| key_hash(&i.to_be_bytes())).collect();
            let payload = Bytes::from(build(bits_per_key, &hashes));
            let bloom = bloom_from_bitmap(probes(bits_per_key), &payload[BLOOM_HEADER_BYTES..]);
            let reader = BloomFilter::open(payload, 0).unwrap();
            for i in 0..3000u64 {
                let hash = key_hash(&i.to_be_bytes());
                let ours = reader.may_contain(&Probe::new(hash));
                assert_eq!(ours, bloom.check(&HashedKey(hash)), "{i} of {keys}");
                assert!(ours || i >= keys);
            }
        }
    }
}
