//! The logins of etcd's API: the [`Account`] of a call, and the [`TokenUse`] that replicates a
//! login token.
//!
//! Layout: `proto-spec/admin-and-users.md`, *Login tokens*.

use super::{AccessError, FIXED_BYTES, FLAG_ON, FLAG_TOKEN, VERSION, Verifier, array, bad, name};
use crate::limits::MAX_USER_NAME_BYTES;
use crate::reader::Reader;
#[cfg(feature = "full")]
use ring::digest;

pub(super) const TOKEN_USE: u8 = 12;
/// Marks the common name among the names of a certificate. The other names are in lower case.
pub const COMMON_NAME: &str = "CN=";
/// The user id of the server's own requests, which have the rights of an admin.
pub const SERVER_USER: u64 = u64::MAX;
/// A use of a login token is recorded if the recorded one is this old.
pub const TOKEN_USE_STEP_S: u64 = 600;
/// A login token expires this long after its recorded use, so it outlasts its last use by an hour.
pub const TOKEN_IDLE_S: u64 = 3_600 + TOKEN_USE_STEP_S;

/// How long the rows keep a replaced fast verifier. Earlier versions *sealed* tokens with it, and
/// all replicas must remove its row at the same entry.
pub const SEALED_TOKEN_S: u64 = 3_600;

/// The [certificate name](super::User::certificate) of a user who is identified only by a
/// certificate's common name. It matches no DNS name, because it contains `=`.
#[must_use]
pub fn common_name_mark(user: &str) -> String {
    let mut mark = String::from("cn=");
    for character in user.chars() {
        // A stored name is unique and in lower case, but `App` and `app` are different users.
        if character.is_ascii_uppercase() || character == '^' {
            mark.push('^');
        }
        mark.push(character.to_ascii_lowercase());
    }
    mark
}

/// The SHA-256 of a login token. It does not reveal the token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TokenHash(pub [u8; 32]);

#[cfg(feature = "full")]
impl TokenHash {
    /// Hashes a token.
    #[must_use]
    pub fn of(token: &str) -> Self {
        let hash = digest::digest(&digest::SHA256, token.as_bytes());
        Self(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// What identifies a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccountKey<'a> {
    /// The certificate of the connection.
    Certificate,
    /// The user's name.
    Name(&'a str),
    /// A login token.
    Token(TokenHash),
}

/// A user, as a node knows it now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The index of the entry that added the user or last changed the password.
    pub id: u64,
    /// The user's name.
    pub name: String,
    /// Whether the user may do everything.
    pub is_admin: bool,
    /// The verifier of the password; [`Verifier::NOBODY`] if there is none.
    pub verifier: Verifier,
    /// The recorded use of the token that identified the user, in seconds since 1970.
    pub used_s: Option<u64>,
}

/// The creation or a later use of a login token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenUse {
    /// The name of the token's user.
    pub user: String,
    /// The [id](Account::id) of that user. The change is refused if the user has another one.
    pub user_id: u64,
    /// The token.
    pub hash: TokenHash,
    /// The time, in seconds since 1970.
    pub used_s: u64,
    /// Whether this change creates the token.
    pub is_new: bool,
    /// A slow verifier of the same password. It replaces a fast one, and ends no token.
    pub rehashed: Option<Verifier>,
}

impl TokenUse {
    /// Its bytes, which [`AccessEntry::decode`](super::AccessEntry::decode) reads.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.is_new) | self.rehashed.map_or(0, |_| FLAG_TOKEN);
        let name_len = u8::try_from(self.user.len()).unwrap_or(u8::MAX);
        let mut out = vec![VERSION, TOKEN_USE, flags, name_len, 0, 0, 0, 0];
        out.extend(self.user.bytes());
        if let Some(Verifier { salt, hash }) = self.rehashed {
            out.extend(salt.iter().chain(&hash));
        }
        out.extend([self.user_id, self.used_s].map(u64::to_be_bytes).as_flattened());
        out.extend(self.hash.0);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        let r = &mut Reader::new(bytes);
        let fixed: [u8; FIXED_BYTES] = array(r, "header")?;
        let [_, _, flags @ 0..=3, name_len, 0, 0, 0, 0] = fixed else {
            return Err(bad("flags", "0 to 3, and 0 in the reserved bytes", fixed[2].into()));
        };
        if !(1..=MAX_USER_NAME_BYTES).contains(&name_len.into()) {
            return Err(bad("name length", "1 to 64", name_len.into()));
        }
        let token = Self {
            user: name(r, name_len.into(), "name")?,
            rehashed: match flags & FLAG_TOKEN {
                0 => None,
                _ => Some(Verifier { salt: array(r, "token")?, hash: array(r, "token")? }),
            },
            user_id: u64::from_be_bytes(array(r, "user id")?),
            used_s: u64::from_be_bytes(array(r, "time")?),
            hash: TokenHash(array(r, "hash")?),
            is_new: flags & FLAG_ON != 0,
        };
        match r.remaining() {
            0 => Ok(token),
            extra => Err(bad("length", "nothing after the end", extra)),
        }
    }
}
