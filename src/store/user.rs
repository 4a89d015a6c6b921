//! [`Users`]: the users, their permissions, and whether the cluster requires authentication.
//!
//! Each user has one row, and one more row exists while authentication is required.
//! `proto-spec/batch.md` has the layouts, in *Rows under the reserved prefix*. The
//! [`roles`] have their own rows.
//!
//! Invariants:
//! - The state in memory is a function of the rows, and the rows change when their entry is
//!   applied. So all replicas agree, and a snapshot or checkpoint carries the users.
//! - While the cluster requires authentication there is an admin, and an admin has a token or a
//!   certificate.
//! - A certificate's name belongs to one user.
//! - A connection loses its login if its user gets a new token, or is deleted and added again
//!   ([`Known::since`]).

use crate::apply::split_index;
use crate::features::{
    FEATURE_BCRYPT, FEATURE_LOGIN_TOKENS, FEATURE_ROLES, FEATURE_ROSTER, FEATURE_UNICODE_NAMES,
    FEATURE_USERS,
};
use crate::session::RowError;
use crate::user::roles::{Permissions, ROLE_ROWS, Roles};
pub use crate::user::tokens::TokenLimit;
use crate::user::tokens::Tokens;
use beachdb_base::NodeId;
use beachdb_base::access::{
    ADMIN_ROLE, AccessChange, AccessEntry, AccessRefusal, COMMON_NAME, Rights, RoleChange,
    RoleStep, SERVER_USER, TokenHash, TokenUse, USER_ROWS, User, Verifier, common_name_mark,
};
use beachdb_base::limits::{MAX_GRANTS, MAX_USERS};
use beachdb_base::region::KeyRange;
use beachdb_base::{InternalOp, LogIndex};
use beachdb_proto::documents::{
    GrantStatus, PermissionStatus, RoleStatus, UserStatus, UsersStatus,
};
use beachdb_proto::text::escaped;
use beachdb_proto::{ListedUser, UserList};
use bytes::Bytes;
pub use logins::Logins;
use std::collections::BTreeMap;
use std::sync::LazyLock;

mod logins;
pub mod roles;
mod tokens;

/// The byte after [`RESERVED_KEY_PREFIX`](beachdb_base::batch::RESERVED_KEY_PREFIX) in the key of
/// the row that turns on authentication.
pub const REQUIRED_ROW: u8 = b'a';
const ON: &[u8] = &[1];

/// A user, as stored in the rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Known {
    /// Its name, credentials, and rights.
    pub user: User,
    /// The entry that last changed the user's token or certificate.
    pub since: LogIndex,
}

/// The user of the server's own requests. No stored user can have its name.
static SERVER: LazyLock<Known> = LazyLock::new(|| {
    let name = "the server".to_owned();
    let user = User { name, admin: true, token: None, certificate: None, grants: BTreeMap::new() };
    Known { user, since: LogIndex(SERVER_USER) }
});

/// The users and their roles, and whether clients must log in.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Users {
    by_name: BTreeMap<String, Known>,
    /// Names of certificates, and of the users who have them.
    certificates: BTreeMap<String, String>,
    /// The name of each user, by [`Known::since`].
    names: BTreeMap<LogIndex, String>,
    required: bool,
    roles: Roles,
    tokens: Tokens,
}

impl Users {
    /// Takes one row of this module; `name` is its key without the prefix.
    pub fn take_row(&mut self, key: &[u8], name: &[u8], value: &Bytes) -> Result<(), RowError> {
        if let [ROLE_ROWS, removal @ ..] = name {
            return self.roles.take_row(key, removal, value);
        }
        if name == [REQUIRED_ROW] {
            self.required = true;
            let sound = &value[..] == ON;
            return sound.then_some(()).ok_or_else(|| RowError::new(key, "01 is meant"));
        }
        let (index, encoded) = split_index(key, value)?;
        match AccessEntry::decode(encoded).map_err(|e| RowError::new(key, e.to_string()))? {
            AccessEntry::Change(AccessChange::Add(user)) if user.name.as_bytes() == &name[1..] => {
                self.keep(Known { user, since: index });
                Ok(())
            }
            AccessEntry::TokenUse(token) if tokens::row(&token.user, token.hash) == name => {
                self.tokens.keep(index, &token);
                Ok(())
            }
            other => Err(RowError::new(key, format!("{other}: not the user of this key"))),
        }
    }

    /// Applies the change in the entry at `index`, and adds the changed rows to `rows`.
    pub fn change(
        &mut self,
        index: LogIndex,
        change: AccessChange,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), AccessRefusal> {
        if self.required && self.removes_last_admin(&change) {
            return Err(AccessRefusal::LastAdmin);
        }
        let name = change.user().to_owned();
        let mut known = self.by_name.get(&name).cloned();
        match change {
            AccessChange::Require(on) => {
                if on && self.admins() == 0 {
                    return Err(AccessRefusal::NoAdmin);
                }
                if on != self.required {
                    let row = &[REQUIRED_ROW];
                    rows.push(if on { InternalOp::put(row, ON) } else { InternalOp::delete(row) });
                }
                if self.required && !on {
                    self.by_name.keys().for_each(|name| self.tokens.end_all(name, rows));
                }
                self.required = on;
                return Ok(());
            }
            AccessChange::Add(user) => {
                let taken =
                    user.certificate.as_ref().is_some_and(|c| self.certificates.contains_key(c));
                match known {
                    Some(_) => return Err(AccessRefusal::UserExists),
                    None if self.by_name.len() >= MAX_USERS => {
                        return Err(AccessRefusal::TooManyUsers);
                    }
                    None if taken => return Err(AccessRefusal::CertificateTaken),
                    None => known = Some(Known { user, since: index }),
                }
            }
            AccessChange::RequireFor(_) if self.required => return Ok(()),
            AccessChange::RequireFor(_) => {
                return match known.ok_or(AccessRefusal::NoUser)?.user {
                    User { admin: false, .. } => Err(AccessRefusal::RoleNotAssigned),
                    User { token: None, .. } => Err(AccessRefusal::NoToken),
                    _ => self.change(index, AccessChange::Require(true), rows),
                };
            }
            AccessChange::Role(change) => return self.change_role(&change, rows),
            // These are not about users. The caller applies them.
            AccessChange::Session(_) | AccessChange::Alarm { .. } => return Ok(()),
            AccessChange::Delete(_) => {
                let Known { user, since } = known.take().ok_or(AccessRefusal::NoUser)?;
                self.by_name.remove(&name);
                self.forget_id(since, &name);
                self.tokens.end_all(&name, rows);
                self.roles.forget_user(&name, rows);
                if let Some(certificate) = &user.certificate {
                    self.certificates.remove(certificate);
                }
            }
            AccessChange::Grant { prefix, rights, .. } => {
                let Known { user, .. } = known.as_mut().ok_or(AccessRefusal::NoUser)?;
                if rights == Rights::default() {
                    user.grants.remove(&prefix);
                } else {
                    user.grants.insert(prefix, rights);
                }
                if user.grants.len() > MAX_GRANTS {
                    return Err(AccessRefusal::TooManyGrants);
                }
            }
            AccessChange::Token { token, .. } => {
                let known = known.as_mut().ok_or(AccessRefusal::NoUser)?;
                known.user.token = Some(token);
                self.forget_id(known.since, &name);
                self.tokens.end_all(&name, rows);
                known.since = index;
            }
        }
        match known {
            None => rows.push(InternalOp::delete(&row(&name))),
            Some(known) => self.store(known, rows),
        }
        Ok(())
    }

    /// Applies the creation or the use of a login token.
    pub fn use_token(
        &mut self,
        index: LogIndex,
        token: TokenUse,
        limit: TokenLimit,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), AccessRefusal> {
        let known = self.get(&token.user).filter(|known| known.since.0 == token.user_id);
        let known = known.ok_or(AccessRefusal::NoUser)?;
        let fast = known.user.token.filter(|old| old.slow_salt().is_none());
        if let Some(fast) = fast.filter(|_| token.rehashed.is_some()) {
            let mut known = known.clone();
            known.user.token = token.rehashed;
            self.store(known, rows);
            self.tokens.keep_replaced(index, &token, fast, rows);
        }
        self.tokens.record(index, token, limit, rows);
        Ok(())
    }

    /// The users with [`ADMIN_ROLE`] are the admins.
    fn change_role(
        &mut self,
        change: &RoleChange,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), AccessRefusal> {
        let known = self.by_name.get(change.user()).cloned();
        match (&change.step, known) {
            (RoleStep::Assign(_) | RoleStep::Unassign(_), None) => {
                return Err(AccessRefusal::NoUser);
            }
            _ if change.role != ADMIN_ROLE => self.roles.change(change, rows)?,
            (RoleStep::Assign(_), Some(known)) => self.set_admin(known, true, rows),
            (RoleStep::Unassign(_), Some(known)) if known.user.admin => {
                self.set_admin(known, false, rows)
            }
            (RoleStep::Unassign(_), Some(_)) => return Err(AccessRefusal::RoleNotAssigned),
            (RoleStep::Delete, _) => {
                self.roles.change(change, rows)?;
                let admins: Vec<Known> =
                    self.all().filter(|known| known.user.admin).cloned().collect();
                admins.into_iter().for_each(|known| self.set_admin(known, false, rows));
            }
            _ => self.roles.change(change, rows)?,
        }
        Ok(())
    }

    /// Whether there is an admin, and none would be left after this change.
    pub fn removes_last_admin(&self, change: &AccessChange) -> bool {
        let is_last =
            |name: &str| self.get(name).is_some_and(|known| known.user.admin) && self.admins() == 1;
        match change {
            AccessChange::Delete(name) => is_last(name),
            AccessChange::Role(RoleChange { role, step }) if role == ADMIN_ROLE => match step {
                RoleStep::Unassign(name) => is_last(name),
                RoleStep::Delete => self.admins() > 0,
                _ => false,
            },
            _ => false,
        }
    }

    fn set_admin(&mut self, mut known: Known, admin: bool, rows: &mut Vec<InternalOp>) {
        known.user.admin = admin;
        self.store(known, rows);
    }

    fn forget_id(&mut self, since: LogIndex, name: &str) {
        // In a further region, an inherited user and a new one may have the same index.
        if self.names.get(&since).is_some_and(|own| own == name) {
            self.names.remove(&since);
        }
    }

    /// Deletes all roles and login tokens. The admins stay.
    pub fn clear_roles(&mut self, rows: &mut Vec<InternalOp>) {
        self.by_name.keys().for_each(|name| self.tokens.end_all(name, rows));
        self.roles.clear(rows);
    }

    fn store(&mut self, known: Known, rows: &mut Vec<InternalOp>) {
        let encoded = AccessChange::Add(known.user.clone()).encode();
        let value = [&known.since.0.to_be_bytes(), &encoded[..]].concat();
        rows.push(InternalOp::put(&row(&known.user.name), value));
        self.keep(known);
    }

    fn keep(&mut self, known: Known) {
        let name = known.user.name.clone();
        if let Some(certificate) = known.user.certificate.clone() {
            self.certificates.insert(certificate, name.clone());
        }
        self.names.insert(known.since, name.clone());
        self.by_name.insert(name, known);
    }

    fn admins(&self) -> usize {
        self.by_name.values().filter(|known| known.user.admin).count()
    }

    /// What to do if no admin can log in at a node that requires logins.
    pub fn lockout_advice(&self, accepts_certificates: bool) -> Option<&'static str> {
        if self.admins() == 0 {
            return Some(
                "no admin exists: restart the nodes with --auth off and a local --listen address, \
                 and run beachctl user add NAME --admin",
            );
        }
        let has_token = self.all().any(|known| known.user.admin && known.user.token.is_some());
        if has_token || accepts_certificates {
            return None;
        }
        Some(
            "every admin logs in with a certificate, and this node accepts none: start it with \
             --tls-cert, --tls-key, and --tls-client-ca, or with --auth off and a local --listen \
             address",
        )
    }

    /// Whether the cluster requires authentication.
    pub const fn required(&self) -> bool {
        self.required
    }

    /// Whether a node with this setting requires authentication.
    pub const fn are_required_with(&self, logins: Logins) -> bool {
        match logins {
            Logins::Cluster => self.required,
            Logins::Required => true,
            Logins::Off => false,
        }
    }

    /// The roles of etcd's API.
    pub const fn roles(&self) -> &Roles {
        &self.roles
    }

    /// All of them, by name.
    pub fn all(&self) -> impl Iterator<Item = &Known> {
        self.by_name.values()
    }

    /// The user with this name.
    pub fn get(&self, name: &str) -> Option<&Known> {
        self.by_name.get(name)
    }

    /// Whether a user of this name exists, and may write the key.
    pub fn may_write(&self, name: &str, key: &[u8]) -> bool {
        let Some(Known { user, .. }) = self.get(name) else { return false };
        user.admin || self.roles.may(user, Rights { read: false, write: true }, key)
    }

    /// The user with this id; `None` after a deletion or a new password.
    pub fn of_id(&self, id: u64) -> Option<&Known> {
        if id == SERVER_USER { Some(&SERVER) } else { self.get(self.names.get(&LogIndex(id))?) }
    }

    /// The user of a login token, and the time of its recorded use.
    pub fn of_token(&self, hash: TokenHash, limit: TokenLimit) -> Option<(&Known, u64)> {
        let (name, used_s) = self.tokens.get_for_use(hash, limit)?;
        Some((self.get(name)?, used_s))
    }

    /// Whether a user has had over half of the tokens that [`TokenLimit::Few`] allows.
    pub const fn has_many_tokens(&self) -> bool {
        self.tokens.has_many()
    }

    /// The user with this name and token. A wrong name takes as long as a wrong token.
    pub fn log_in(&self, name: &str, token: &[u8]) -> Option<&Known> {
        let fits = self.verifier(name).fits(token);
        self.by_name.get(name).filter(|_| fits)
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    pub fn verifier(&self, name: &str) -> Verifier {
        self.by_name.get(name).and_then(|known| known.user.token).unwrap_or(Verifier::NOBODY)
    }

    /// The user of a certificate with these names. The first DNS name that is assigned to a user
    /// counts. Otherwise the common name counts, if its user has the [`common_name_mark`].
    pub fn of_certificate(&self, names: &[String]) -> Option<&Known> {
        if let Some(name) = names.iter().find_map(|name| self.certificates.get(name)) {
            return self.get(name);
        }
        let known = self.of_common_name(names)?;
        let is_marked = *known.user.certificate.as_ref()? == common_name_mark(&known.user.name);
        is_marked.then_some(known)
    }

    /// The user whose name is the common name among these names of a certificate.
    pub fn of_common_name(&self, names: &[String]) -> Option<&Known> {
        self.get(names.iter().find_map(|name| name.strip_prefix(COMMON_NAME))?)
    }

    /// All users and roles.
    pub fn list(&self) -> UserList {
        let users = self.all().map(|Known { user, .. }| ListedUser {
            name: user.name.clone(),
            admin: user.admin,
            has_token: user.token.is_some(),
            certificate: user.certificate.clone(),
            grants: user.grants.clone(),
            roles: self.roles().of_user(&user.name).map(|(name, _)| name.clone()).collect(),
        });
        let roles = self.roles().all().map(|(name, permissions)| {
            let granted = permissions.granted().clone().into_iter();
            let ranges = granted.map(|((start, end), rights)| (KeyRange { start, end }, rights));
            (name.clone(), ranges.collect())
        });
        UserList { required: self.required(), users: users.collect(), roles: roles.collect() }
    }

    /// The reply to USERS.
    pub fn status(&self, node: NodeId, required_here: bool) -> UsersStatus {
        let roles = self.roles();
        let grant = |(prefix, &Rights { read, write }): (&Vec<u8>, &Rights)| GrantStatus {
            prefix: escaped(prefix),
            read,
            write,
        };
        let role = |(name, permissions): (&String, &Permissions)| {
            let permissions =
                permissions.granted().iter().map(|((start, end), &Rights { read, write })| {
                    PermissionStatus { start: escaped(start), end: escaped(end), read, write }
                });
            RoleStatus { name: name.clone(), permissions: permissions.collect() }
        };
        let user = |Known { user, .. }: &Known| UserStatus {
            name: user.name.clone(),
            admin: user.admin,
            token: user.token.is_some(),
            token_id: user.token.filter(|it| it.slow_salt().is_none()).map(|it| it.id()),
            works_in_etcd: Some(user.can_log_in_to_etcd()),
            certificate: user.certificate.clone(),
            grants: user.grants.iter().map(grant).collect(),
            roles: roles.of_user(&user.name).map(|(name, _)| name.clone()).collect(),
        };
        UsersStatus {
            schema: 1,
            node: node.0,
            required: self.required(),
            required_here,
            users: self.all().map(user).collect(),
            roles: roles.all().map(role).collect(),
        }
    }
}

/// The features that every member needs to apply a change.
pub fn features_of(entry: &AccessEntry) -> u64 {
    let names: [&str; 2] = match entry {
        AccessEntry::Change(AccessChange::Add(user)) => {
            [&user.name, user.certificate.as_deref().unwrap_or_default()]
        }
        AccessEntry::Change(change @ AccessChange::Role(role)) => [change.user(), &role.role],
        AccessEntry::Change(change) => [change.user(), ""],
        AccessEntry::TokenUse(used) => [&used.user, ""],
        AccessEntry::Roster(_) => ["", ""],
    };
    let is_ascii = names.into_iter().flat_map(str::bytes).all(|byte| byte.is_ascii_graphic());
    features_of_kind(entry) | if is_ascii { 0 } else { FEATURE_UNICODE_NAMES }
}

fn features_of_kind(entry: &AccessEntry) -> u64 {
    let change = match entry {
        AccessEntry::Change(change) => change,
        AccessEntry::TokenUse(_) => return FEATURE_USERS | FEATURE_LOGIN_TOKENS,
        AccessEntry::Roster(_) => return FEATURE_USERS | FEATURE_ROSTER,
    };
    match change {
        AccessChange::Role(_) | AccessChange::RequireFor(_) | AccessChange::Alarm { .. } => {
            FEATURE_USERS | FEATURE_ROLES
        }
        AccessChange::Add(User { token: Some(token), .. }) | AccessChange::Token { token, .. }
            if token.slow_salt().is_some() =>
        {
            FEATURE_USERS | FEATURE_LOGIN_TOKENS | token.bcrypt().map_or(0, |_| FEATURE_BCRYPT)
        }
        _ => FEATURE_USERS,
    }
}

fn row(user: &str) -> Vec<u8> {
    [&[USER_ROWS], user.as_bytes()].concat()
}
