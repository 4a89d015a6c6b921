//! [`Users`]: the users, their permissions, and whether the cluster requires authentication.
//!
//! | row | key | value |
//! |---|---|---|
//! | a user | `\x00beach\x00u`, name | index of the entry that last changed the token or certificate (8), the user as in an *add* |
//! | authentication is required | `\x00beach\x00a` | `01`; no row: it is not |
//!
//! Normative: `proto-spec/batch.md`, *Rows under the reserved prefix*.
//!
//! Invariants:
//! - What is in memory is a function of the rows, and the rows change in the apply of the entry that says so: every replica comes to
//!   the same, and a snapshot or checkpoint carries them.
//! - The cluster cannot be locked out: while authentication is required there is an admin, and an admin has a token or a
//!   certificate.
//! - A certificate's name is that of one user.
//! - A connection that logged in before its user got another token, or was deleted and added again, has no longer that user
//!   ([`Known::since`]).

use crate::config::Logins;
use crate::replica::Replica;
use crate::replica::sessions::RowError;
use crate::replica::state_machine::StateMachine;
use crate::status::{GrantStatus, UserStatus, UsersStatus};
use beachdb_base::access::{AccessChange, Rights, USER_ROWS, User, Verifier};
use beachdb_base::limits::{MAX_GRANTS, MAX_USERS};
use beachdb_base::{InternalOp, LogIndex};
use beachdb_proto::text;
use beachdb_raft::LogStore;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The byte after [`RESERVED_KEY_PREFIX`](beachdb_base::batch::RESERVED_KEY_PREFIX) in the key of the row that turns on
/// authentication.
pub(crate) const REQUIRED_ROW: u8 = b'a';
const ON: &[u8] = &[1];

/// Why a change of users is not made. Nothing of it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum UserRefusal {
    #[error("a user with this name already exists")]
    Exists,
    #[error("there is no user with this name")]
    Unknown,
    #[error("another user already has this certificate name")]
    CertificateTaken,
    #[error("the cluster already has {MAX_USERS} users, which is the maximum")]
    TooMany,
    #[error("the user already has permissions on {MAX_GRANTS} prefixes, which is the maximum")]
    TooManyGrants,
    #[error(
        "this user is the last admin, and the cluster requires authentication: add another admin first"
    )]
    LastAdmin,
    #[error("no admin could log in: add one first")]
    NoAdmin,
}

/// A user, as stored in the rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Known {
    pub user: User,
    /// The entry that last changed the user's token or certificate.
    pub since: LogIndex,
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Users {
    by_name: BTreeMap<String, Known>,
    /// Names of certificates, and of the users who have them.
    certificates: BTreeMap<String, String>,
    required: bool,
}

impl Users {
    /// Takes one row of this module; `name` is its key without the prefix.
    pub fn take_row(&mut self, key: &[u8], name: &[u8], value: &Bytes) -> Result<(), RowError> {
        if name == [REQUIRED_ROW] {
            self.required = true;
            let sound = &value[..] == ON;
            return sound.then_some(()).ok_or_else(|| RowError::new(key, "01 is meant"));
        }
        let Some((index, encoded)) = value.split_first_chunk::<8>() else {
            return Err(RowError::new(
                key,
                format!("{} bytes, at least 8 are needed", value.len()),
            ));
        };
        match AccessChange::decode(encoded).map_err(|e| RowError::new(key, e.to_string()))? {
            AccessChange::Add(user) if user.name.as_bytes() == &name[1..] => {
                self.keep(Known { user, since: LogIndex(u64::from_be_bytes(*index)) });
                Ok(())
            }
            other => Err(RowError::new(key, format!("{other}: not the user of this key"))),
        }
    }

    /// Makes the change of the entry at `index`, and adds the rows that say so to `rows`.
    pub fn change(
        &mut self,
        index: LogIndex,
        change: AccessChange,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), UserRefusal> {
        let name = change.user().to_owned();
        let mut known = self.by_name.get(&name).cloned();
        match change {
            AccessChange::Require(on) => {
                if on && self.admins() == 0 {
                    return Err(UserRefusal::NoAdmin);
                }
                if on != self.required {
                    let row = &[REQUIRED_ROW];
                    rows.push(if on { InternalOp::put(row, ON) } else { InternalOp::delete(row) });
                }
                self.required = on;
                return Ok(());
            }
            AccessChange::Add(user) => {
                let taken =
                    user.certificate.as_ref().is_some_and(|c| self.certificates.contains_key(c));
                match known {
                    Some(_) => return Err(UserRefusal::Exists),
                    None if self.by_name.len() >= MAX_USERS => return Err(UserRefusal::TooMany),
                    None if taken => return Err(UserRefusal::CertificateTaken),
                    None => known = Some(Known { user, since: index }),
                }
            }
            // Not of the users: who applies entries takes it away before.
            AccessChange::Session(_) => return Ok(()),
            AccessChange::Delete(_) => {
                let Known { user, .. } = known.take().ok_or(UserRefusal::Unknown)?;
                if self.required && user.admin && self.admins() == 1 {
                    return Err(UserRefusal::LastAdmin);
                }
                self.by_name.remove(&name);
                if let Some(certificate) = &user.certificate {
                    self.certificates.remove(certificate);
                }
            }
            AccessChange::Grant { prefix, rights, .. } => {
                let Known { user, .. } = known.as_mut().ok_or(UserRefusal::Unknown)?;
                if rights == Rights::default() {
                    user.grants.remove(&prefix);
                } else {
                    user.grants.insert(prefix, rights);
                }
                if user.grants.len() > MAX_GRANTS {
                    return Err(UserRefusal::TooManyGrants);
                }
            }
            AccessChange::Token { token, .. } => {
                let known = known.as_mut().ok_or(UserRefusal::Unknown)?;
                (known.user.token, known.since) = (Some(token), index);
            }
        }
        let row = [&[USER_ROWS], name.as_bytes()].concat();
        match known {
            None => rows.push(InternalOp::delete(&row)),
            Some(known) => {
                let encoded = AccessChange::Add(known.user.clone()).encode();
                let value = [&known.since.0.to_be_bytes(), &encoded[..]].concat();
                rows.push(InternalOp::put(&row, value));
                self.keep(known);
            }
        }
        Ok(())
    }

    fn keep(&mut self, known: Known) {
        let name = known.user.name.clone();
        if let Some(certificate) = known.user.certificate.clone() {
            self.certificates.insert(certificate, name.clone());
        }
        self.by_name.insert(name, known);
    }

    fn admins(&self) -> usize {
        self.by_name.values().filter(|known| known.user.admin).count()
    }

    /// Whether the cluster requires authentication.
    pub const fn required(&self) -> bool {
        self.required
    }

    /// All of them, by name.
    pub fn all(&self) -> impl Iterator<Item = &Known> {
        self.by_name.values()
    }

    pub fn get(&self, name: &str) -> Option<&Known> {
        self.by_name.get(name)
    }

    /// The user with this token. It takes as long whether the name or the token is wrong.
    pub fn log_in(&self, name: &str, token: &[u8]) -> Option<&Known> {
        let fits = self.verifier(name).fits(token);
        self.by_name.get(name).filter(|_| fits)
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    pub fn verifier(&self, name: &str) -> Verifier {
        self.by_name.get(name).and_then(|known| known.user.token).unwrap_or(Verifier::NOBODY)
    }

    /// The user whom a certificate with these names belongs to; the first name that belongs to a user counts.
    pub fn of_certificate(&self, names: &[String]) -> Option<&Known> {
        let name = names.iter().find_map(|name| self.certificates.get(name))?;
        self.by_name.get(name)
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Whether this node has applied every change of users that may have been acknowledged before it started, or became leader.
    pub(crate) fn knows_users(&self) -> bool {
        self.config.logins == Logins::Off
            || self.machine.applied().0 >= self.user_changes.known_from
    }

    pub(crate) fn requires_login(&self) -> bool {
        match self.config.logins {
            Logins::Cluster => self.replicated.users().required(),
            Logins::Required => true,
            Logins::Off => false,
        }
    }

    /// USERS.
    pub(crate) fn users(&self) -> UsersStatus {
        let grant = |(prefix, rights): (&Vec<u8>, &Rights)| {
            let mut shown = Vec::new();
            text::escape_into(&mut shown, prefix);
            let prefix = String::from_utf8_lossy(&shown).into_owned();
            GrantStatus { prefix, read: rights.read, write: rights.write }
        };
        let user = |Known { user, .. }: &Known| UserStatus {
            name: user.name.clone(),
            admin: user.admin,
            token: user.token.is_some(),
            certificate: user.certificate.clone(),
            grants: user.grants.iter().map(grant).collect(),
        };
        UsersStatus {
            schema: 1,
            node: self.identity.node_id.0,
            required: self.replicated.users().required(),
            required_here: self.requires_login(),
            users: self.replicated.users().all().map(user).collect(),
        }
    }
}
