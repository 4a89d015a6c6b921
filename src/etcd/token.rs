//! The token that Authenticate returns: a password that is encrypted for one hour.
//!
//! ```text
//! base64 of:  expiry in seconds since 1970 (8, big-endian) | name | space | password, masked
//! ```
//!
//! The mask depends on the user's verifier, which every node has, and on the expiry and the name. A
//! token that was changed yields a wrong password. A signature with the verifier would be simpler,
//! but anyone who reads a backup could then make tokens. A backup together with any token, even an
//! expired one, yields the password.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use beachdb_base::access::Verifier;
use beachdb_base::limits::{MAX_TOKEN_BYTES, MAX_USER_NAME_BYTES};

/// How long a connection can log in with a token.
const LIFETIME_S: u64 = 3_600;
/// A password that never matches, because valid passwords are UTF-8.
const NO_PASSWORD: &[u8] = b"\xff";

/// The node's inputs for creating and checking the tokens of one user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seal {
    /// The verifier of the user's password.
    pub verifier: Verifier,
    /// The present time, in seconds since 1970.
    pub unix_s: u64,
    /// Random bits for the verifier of a new password.
    pub salt: [u64; 2],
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
        let is_valid = (1..=MAX_USER_NAME_BYTES).contains(&user.len())
            && user.iter().all(u8::is_ascii_graphic)
            && (1..=MAX_TOKEN_BYTES).contains(&password.len());
        let user = String::from_utf8(user.to_vec()).ok().filter(|_| is_valid)?;
        Some(Self { user, password: password.to_vec() })
    }

    /// Whether the credentials come from a [`LoginToken`] that did not contain the user's password.
    pub fn is_forged(&self) -> bool {
        self.password == NO_PASSWORD
    }

    fn masked(mut self, seal: &Seal, expiry_s: u64) -> Self {
        let context = [b"etcd token", &expiry_s.to_be_bytes()[..], self.user.as_bytes()].concat();
        seal.verifier.mask(&context, &mut self.password);
        self
    }
}

/// A user's name and masked password, with the time at which the token expires.
pub(crate) struct LoginToken {
    expiry_s: u64,
    masked: Credentials,
}

impl LoginToken {
    /// The node must have accepted the credentials, so that a mask only ever hides one password.
    pub fn new(credentials: Credentials, seal: &Seal) -> Self {
        let expiry_s = seal.unix_s + LIFETIME_S;
        Self { expiry_s, masked: credentials.masked(seal, expiry_s) }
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

    /// Decrypts the credentials; `None` if the token has expired. A wrong password is replaced by
    /// [`NO_PASSWORD`]. A truncated token decrypts to a prefix of the password, and the reply must
    /// not reveal anything about this prefix.
    pub fn open(self, seal: &Seal) -> Option<Credentials> {
        let mut credentials = self.masked.masked(seal, self.expiry_s);
        if !seal.verifier.fits(&credentials.password) {
            credentials.password = NO_PASSWORD.to_vec();
        }
        (seal.unix_s < self.expiry_s).then_some(credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::access::Token;

    fn issued() -> (String, Credentials, Seal) {
        let password = Token::new(|| 0x0123_4567_89ab_cdef);
        let seal = Seal { verifier: Verifier::new(&password, || 7), unix_s: 1_000, salt: [0; 2] };
        let credentials = Credentials::new(b"app", password.reveal().as_bytes()).unwrap();
        (LoginToken::new(credentials.clone(), &seal).text(), credentials, seal)
    }

    fn open(text: &str, seal: Seal) -> Option<Credentials> {
        LoginToken::parse(text)?.open(&seal)
    }

    #[test]
    fn token_hides_the_password_and_expires() {
        let (text, credentials, seal) = issued();
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        assert!(!bytes.windows(8).any(|part| part == &credentials.password[..8]));
        assert!(open(&text, Seal { unix_s: 4_599, ..seal }) == Some(credentials));
        assert!(open(&text, Seal { unix_s: 4_600, ..seal }).is_none());
    }

    #[test]
    fn changed_token_has_no_valid_password() {
        let (text, _, seal) = issued();
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let opened = open(&URL_SAFE_NO_PAD.encode(changed), seal);
            assert!(opened.is_none_or(|opened| opened.password == NO_PASSWORD), "bit {bit}");
        }
        for len in 0..bytes.len() {
            let opened = open(&URL_SAFE_NO_PAD.encode(&bytes[..len]), seal);
            assert!(opened.is_none_or(|opened| opened.password == NO_PASSWORD), "{len} bytes");
        }
    }
}
