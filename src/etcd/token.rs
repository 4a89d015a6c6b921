//! The tokens that Authenticate returns.
//!
//! A token is 256 random bits, and the cluster stores its hash. While a member runs a version that
//! cannot store it, the token is [sealed](SealedToken) instead, which every version accepts:
//!
//! ```text
//! base64 of:  expiry in seconds since 1970 (8, big-endian) | name | space | password, masked
//! ```
//!
//! The mask depends on the user's verifier, which every node has, and on the expiry and the name. A
//! token that was changed yields a wrong password. A signature with the verifier would be simpler,
//! but anyone who reads a backup could then make tokens. A backup together with any token, even an
//! expired one, yields the password.

use crate::{Codec, Head};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use beachdb_base::access::{SEALED_TOKEN_S, SlowSalt, Verifier};
use beachdb_base::limits::{MAX_TOKEN_BYTES, MAX_USER_NAME_BYTES};

/// No valid token is as long as this.
const MAX_TEXT_BYTES: usize = 512;

/// The server's inputs for a new token or a new password.
#[derive(Clone, Copy, Default)]
pub struct LoginInputs {
    /// Whether every member can store login tokens and slow hashes.
    pub has_login_tokens: bool,
    /// Whether every member can check a password with bcrypt.
    pub has_bcrypt: bool,
    /// The unpredictable bits of a new token.
    pub token_bits: [u64; 4],
    /// The random bits of a new salt.
    pub salt_bits: [u64; 2],
}

impl LoginInputs {
    pub(crate) fn token(&self) -> String {
        // The dot distinguishes it from a sealed token.
        format!(
            "b.{}",
            URL_SAFE_NO_PAD.encode(self.token_bits.map(u64::to_be_bytes).as_flattened())
        )
    }

    /// The salt for a new password. With bcrypt, the password also works after a move back to etcd.
    /// bcrypt cannot distinguish all passwords that have a zero byte or more than 72 bytes, so
    /// these get Argon2id.
    pub(crate) fn slow_salt(&self, password: &[u8]) -> SlowSalt {
        let random = u128::from(self.salt_bits[0]) << 64 | u128::from(self.salt_bits[1]);
        let fits = password.len() <= SlowSalt::BCRYPT_PASSWORD_BYTES && !password.contains(&0);
        if self.has_bcrypt && fits { SlowSalt::for_bcrypt(random) } else { SlowSalt::new(random) }
    }
}

/// The token of a request. In JSON, the prefix `Grpc-Metadata-` marks the metadata of the call.
pub(crate) fn in_head(head: &impl Head, codec: Codec) -> Option<String> {
    let names: &[&str] = match codec {
        Codec::Grpc => &["token", "authorization"],
        Codec::Json => {
            &["grpc-metadata-token", "token", "authorization", "grpc-metadata-authorization"]
        }
    };
    let text = names.iter().find_map(|name| head.header(name).filter(|text| !text.is_empty()))?;
    let bearer = text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let token = bearer.map_or(text, |(_, token)| token);
    Some(token.get(..MAX_TEXT_BYTES).unwrap_or(token).to_owned())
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

    fn masked(mut self, verifier: &Verifier, expiry_s: u64) -> Self {
        let context = [b"etcd token", &expiry_s.to_be_bytes()[..], self.user.as_bytes()].concat();
        verifier.mask(&context, &mut self.password);
        self
    }
}

/// A user's name and masked password, with the time at which the token expires.
pub(crate) struct SealedToken {
    expiry_s: u64,
    masked: Credentials,
}

impl SealedToken {
    /// The node must have accepted the credentials, so that a mask only ever hides one password.
    pub fn new(credentials: Credentials, verifier: &Verifier, unix_s: u64) -> Self {
        let expiry_s = unix_s + SEALED_TOKEN_S;
        Self { expiry_s, masked: credentials.masked(verifier, expiry_s) }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (expiry, rest) = bytes.split_first_chunk()?;
        let space = rest.iter().position(|byte| *byte == b' ')?;
        let masked = Credentials::new(&rest[..space], &rest[space + 1..])?;
        Some(Self { expiry_s: u64::from_be_bytes(*expiry), masked })
    }

    pub fn text(&self) -> String {
        let Credentials { user, password } = &self.masked;
        let parts = [&self.expiry_s.to_be_bytes()[..], user.as_bytes(), b" ", password];
        URL_SAFE_NO_PAD.encode(parts.concat())
    }

    pub fn user(&self) -> &str {
        &self.masked.user
    }

    /// Whether the token has not expired, and contains the password of this verifier.
    pub fn verify(self, verifier: &Verifier, unix_s: u64) -> bool {
        // A bcrypt verifier fits its own hash, which anyone can copy from a snapshot.
        unix_s < self.expiry_s
            && verifier.bcrypt().is_none()
            && verifier.fits(&self.masked.masked(verifier, self.expiry_s).password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: &[u8] = b"sand and shells";

    fn verifier() -> Verifier {
        Verifier::of_password(PASSWORD, || 7)
    }

    fn issued() -> Vec<u8> {
        let credentials = Credentials::new(b"app", PASSWORD).unwrap();
        URL_SAFE_NO_PAD.decode(SealedToken::new(credentials, &verifier(), 1_000).text()).unwrap()
    }

    fn is_valid(bytes: &[u8], unix_s: u64) -> bool {
        let token = SealedToken::parse(&URL_SAFE_NO_PAD.encode(bytes));
        token.is_some_and(|token| token.verify(&verifier(), unix_s))
    }

    #[test]
    fn bcrypt_hash_is_no_password() {
        let stored = beachdb_base::access::BcryptHash { cost: 4, salt: [1; 16], hash: [2; 23] };
        let credentials = Credentials::new(b"root", &stored.hash).unwrap();
        let token = SealedToken::new(credentials, &stored.into(), 1_000);
        assert!(!token.verify(&stored.into(), 1_000));
    }

    #[test]
    fn sealed_token_hides_the_password_and_expires() {
        let bytes = issued();
        assert!(!bytes.windows(8).any(|part| part == &PASSWORD[..8]));
        assert!(is_valid(&bytes, 4_599));
        assert!(!is_valid(&bytes, 4_600));
    }

    #[test]
    fn changed_token_is_invalid() {
        let bytes = issued();
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_valid(&changed, 1_000), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|len| !is_valid(&bytes[..len], 1_000)));
    }
}
