//! Creates and checks [`Verifier`]s, with HMAC-SHA-256.

use super::{BcryptHash, HASH_BYTES, SALT_BYTES, SlowSalt, Token, Verifier};
use ring::hmac;

impl SlowSalt {
    /// The verifier of a password that was stretched with this salt.
    #[must_use]
    pub fn verifier(self, stretched: &[u8]) -> Verifier {
        match self {
            Self::Argon2(salt) => Verifier::salted(salt, stretched),
            Self::Bcrypt(cost, salt) => {
                let hash = std::array::from_fn(|at| stretched.get(at).copied().unwrap_or(0));
                BcryptHash { cost, salt, hash }.into()
            }
        }
    }
}

impl Verifier {
    /// Creates the verifier of `token`, with a new salt.
    pub fn new(token: &Token, random: impl FnMut() -> u64) -> Self {
        Self::of_password(token.0.as_bytes(), random)
    }

    /// The same for a token that a person has chosen, and that may have any bytes.
    pub fn of_password(password: &[u8], mut random: impl FnMut() -> u64) -> Self {
        let mut salt = [0; SALT_BYTES];
        salt.as_chunks_mut().0.fill_with(|| random().to_be_bytes());
        Self::salted(salt, password)
    }

    /// A number that tells this verifier from others, and reveals nothing about its token.
    #[must_use]
    pub fn id(&self) -> u32 {
        crate::hash::key_hash(&self.salt) as u32
    }

    fn salted(salt: [u8; SALT_BYTES], token: &[u8]) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salt), token);
        let mut hash = [0; HASH_BYTES];
        hash.copy_from_slice(tag.as_ref());
        Self { salt, hash }
    }

    /// Whether `token` matches. The time of the check does not depend on how many bytes are
    /// correct.
    #[must_use]
    pub fn fits(&self, token: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.salt);
        match self.bcrypt() {
            Some(stored) => hmac::verify(&key, token, hmac::sign(&key, &stored.hash).as_ref()),
            None => hmac::verify(&key, token, &self.hash),
        }
        .is_ok()
    }
}
