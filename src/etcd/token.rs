//! The tokens that Authenticate returns.
//!
//! A token is 256 random bits, and the cluster stores its hash.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use beachdb_base::access::SlowSalt;
use beachdb_base::limits::{MAX_TOKEN_BYTES, MAX_USER_NAME_BYTES};

/// The server's inputs for a new token or a new password.
#[derive(Clone, Copy, Default)]
pub struct LoginInputs {
    /// The unpredictable bits of a new token.
    pub token_bits: [u64; 4],
    /// The random bits of a new salt.
    pub salt_bits: [u64; 2],
}

impl LoginInputs {
    pub(crate) fn token(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.token_bits.map(u64::to_be_bytes).as_flattened())
    }

    /// The salt for a new password. With bcrypt, the password also works after a move back to etcd.
    /// bcrypt cannot distinguish all passwords that have a zero byte or more than 72 bytes, so
    /// these get Argon2id.
    pub(crate) fn slow_salt(&self, password: &[u8]) -> SlowSalt {
        let random = u128::from(self.salt_bits[0]) << 64 | u128::from(self.salt_bits[1]);
        let fits = password.len() <= SlowSalt::BCRYPT_PASSWORD_BYTES && !password.contains(&0);
        if fits { SlowSalt::for_bcrypt(random) } else { SlowSalt::new(random) }
    }
}

/// A user's name and password. Neither has been checked by the node.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub user: String,
    pub password: Vec<u8>,
}

impl Credentials {
    /// Returns `None` if the name or the password is invalid.
    pub fn new(user: &[u8], password: &[u8]) -> Option<Self> {
        let user = str::from_utf8(user).ok()?;
        let is_valid = (1..=MAX_USER_NAME_BYTES).contains(&user.len())
            && !user.contains(char::is_control)
            && (1..=MAX_TOKEN_BYTES).contains(&password.len());
        is_valid.then(|| Self { user: user.to_owned(), password: password.to_vec() })
    }
}
