//! The body of AUTH: a user name and the token that proves it.
//! Its fields: `layout/client.rs`.

use super::body::{BodyError, RequestReader, bad, put_u16s};
use beachdb_base::access::Secret;
use beachdb_base::limits::{MAX_TOKEN_BYTES, MAX_USER_NAME_BYTES};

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
    pub(super) fn decode(r: &RequestReader<'a>) -> Result<Self, BodyError> {
        r.len_at_least(FIXED_BYTES, "at least 8")?;
        let user_len = r.len16(0, "name length", 1..=MAX_USER_NAME_BYTES, "1 to 64")?;
        let token_len = r.len16(2, "token length", 1..=MAX_TOKEN_BYTES, "1 to 256")?;
        r.reserved(4..FIXED_BYTES)?;
        let texts = &r.body[FIXED_BYTES..];
        if texts.len() != user_len + token_len {
            return Err(bad("text bytes", FIXED_BYTES, "the two lengths added", texts.len()));
        }
        Ok(Self { user: r.line(FIXED_BYTES, user_len, "name")?, token: Secret(&texts[user_len..]) })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u16s(out, [self.user.len() as u16, self.token.0.len() as u16, 0, 0]);
        out.extend_from_slice(self.user.as_bytes());
        out.extend_from_slice(self.token.0);
    }
}
