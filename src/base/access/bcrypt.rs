//! [`BcryptHash`]: a password as etcd stores it. A [`Verifier`] keeps all of its parts, so that the
//! password also works after a move back to etcd.
//!
//! Layout: `proto-spec/admin-and-users.md`, *Login tokens*.

use super::{SALT_BYTES, VERIFIER_BYTES, Verifier};
use std::ops::RangeInclusive;

/// The first bytes of such a verifier.
const MARK: &[u8] = b"bcrypt";

/// The parts of a bcrypt hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BcryptHash {
    /// The logarithm of the number of rounds, within [`BcryptHash::COSTS`].
    pub cost: u8,
    /// The salt.
    pub salt: [u8; SALT_BYTES],
    /// The output of bcrypt, without its last byte.
    pub hash: [u8; 23],
}

impl BcryptHash {
    /// The costs that bcrypt permits.
    pub const COSTS: RangeInclusive<u8> = 4..=31;
}

impl From<BcryptHash> for Verifier {
    fn from(BcryptHash { cost, salt, hash }: BcryptHash) -> Self {
        let mut bytes = [MARK, &[cost], &salt, &hash].concat();
        bytes.resize(VERIFIER_BYTES, 0);
        let (salt, hash) = bytes.split_first_chunk().expect("a verifier begins with a salt");
        Self { salt: *salt, hash: hash.try_into().expect("the rest of a verifier is a hash") }
    }
}

impl Verifier {
    /// The hash from which this verifier was made; `None` for any other verifier.
    #[must_use]
    pub fn bcrypt(&self) -> Option<BcryptHash> {
        let bytes = [self.salt.strip_prefix(MARK)?, &self.hash].concat();
        let (&cost, rest) = bytes.split_first()?;
        let (&salt, rest) = rest.split_first_chunk()?;
        let (&hash, rest) = rest.split_first_chunk()?;
        let is_valid = BcryptHash::COSTS.contains(&cost) && rest == [0, 0];
        is_valid.then_some(BcryptHash { cost, salt, hash })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::SlowSalt;

    #[test]
    fn verifier_keeps_the_hash() {
        let stored = BcryptHash { cost: 10, salt: [1; 16], hash: [2; 23] };
        let verifier = Verifier::from(stored);
        assert!(verifier.bcrypt() == Some(stored));
        assert_eq!(verifier.slow_salt(), Some(SlowSalt::Bcrypt(10, [1; 16])));
        assert!(verifier.fits(&[2; 23]) && !verifier.fits(&[3; 23]) && !verifier.fits(&[]));
        assert!(Verifier::NOBODY.bcrypt().is_none());
    }
}
