//! [`AccessEntry`]: the contents of a log entry about users, or of one of their rows.

use super::login::TOKEN_USE;
use super::roster::ROSTER;
use super::{AccessChange, AccessError, RosterChange, TokenUse, VERSION};
use std::fmt;

/// The contents of an [`Op::Access`](crate::batch::Op::Access).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AccessEntry {
    /// A change of users, roles, or alarms.
    Change(AccessChange),
    /// A login token of etcd's API was created or used.
    TokenUse(TokenUse),
    /// A change of the roster.
    Roster(RosterChange),
}

impl AccessEntry {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Change(change) => change.encode(),
            Self::TokenUse(token) => token.encode(),
            Self::Roster(change) => change.encode(),
        }
    }

    /// From its bytes.
    ///
    /// # Errors
    /// A field is not valid, or bytes follow the end.
    pub fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        match bytes {
            [VERSION, TOKEN_USE, ..] => TokenUse::decode(bytes).map(Self::TokenUse),
            [VERSION, ROSTER, ..] => RosterChange::decode(bytes).map(Self::Roster),
            _ => AccessChange::decode(bytes).map(Self::Change),
        }
    }

    /// The user that it is about; empty if there is none.
    #[must_use]
    pub fn user(&self) -> &str {
        match self {
            Self::Change(change) => change.user(),
            Self::TokenUse(token) => &token.user,
            Self::Roster(_) => "",
        }
    }

    /// Whether a [`Verifier`](super::Verifier) follows the user's name.
    #[must_use]
    pub const fn has_verifier(&self) -> bool {
        match self {
            Self::Change(change) => change.has_verifier(),
            Self::TokenUse(token) => token.rehashed.is_some(),
            Self::Roster(_) => false,
        }
    }
}

impl fmt::Display for AccessEntry {
    /// In one line, without secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Change(change) => change.fmt(f),
            Self::Roster(change) => change.fmt(f),
            Self::TokenUse(TokenUse { user, used_s, .. }) => {
                write!(f, "a login of {user} is used at {used_s}")
            }
        }
    }
}
