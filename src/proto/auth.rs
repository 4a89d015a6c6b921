//! The body of AUTH: a user name and the token that proves it.
//! Its fields: `layout/client.rs`.

use super::body::Fault;
use beachdb_base::access::Secret;
use beachdb_base::limits::{MAX_TOKEN_BYTES, MAX_USER_NAME_BYTES};
use byteorder::{BigEndian, ByteOrder};

const FIXED_BYTES: usize = 8;

/// A request to log in with a user name and a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthRequest<'a> {
    /// The user's name.
    pub user: &'a str,
    /// His token.
    pub token: Secret<'a>,
}

impl<'a> AuthRequest<'a> {
    pub(super) fn decode(body: &'a [u8]) -> Result<Self, Fault> {
        let Some((fixed, rest)) = body.split_first_chunk::<FIXED_BYTES>() else {
            return Err(("body length", 0, "at least 8", body.len()));
        };
        let len = |at: usize| usize::from(BigEndian::read_u16(&fixed[at..at + 2]));
        let user_len = len(0);
        let token_len = len(2);
        if !(1..=MAX_USER_NAME_BYTES).contains(&user_len) {
            return Err(("name length", 0, "1 to 64", user_len));
        }
        if !(1..=MAX_TOKEN_BYTES).contains(&token_len) {
            return Err(("token length", 2, "1 to 256", token_len));
        }
        if let Some(at) = fixed[4..].iter().position(|byte| *byte != 0) {
            return Err(("reserved", 4 + at, "0", fixed[4 + at].into()));
        }
        if rest.len() != user_len + token_len {
            return Err(("text bytes", FIXED_BYTES, "the two lengths added", rest.len()));
        }
        let (user, token) = rest.split_at(user_len);
        let user = std::str::from_utf8(user)
            .map_err(|e| ("name", FIXED_BYTES, "UTF-8", e.valid_up_to()))?;
        if let Some(at) = user.find(char::is_control) {
            let expected = "text without control characters";
            return Err(("name", FIXED_BYTES + at, expected, rest[at].into()));
        }
        Ok(Self { user, token: Secret(token) })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.user.len() as u16).to_be_bytes());
        out.extend_from_slice(&(self.token.0.len() as u16).to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(self.user.as_bytes());
        out.extend_from_slice(self.token.0);
    }
}
