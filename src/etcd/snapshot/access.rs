//! Users and roles in etcd's snapshots, in both directions.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `auth` | `authEnabled` | 1 if clients must log in |
//! | `authRoles` | the name | a [`StoredRole`] |
//! | `authUsers` | the name | a [`StoredUser`], whose password is a bcrypt hash |
//!
//! Invariant: these buckets take precedence over [`OwnLogins`]. A user's own login applies only
//! while its password in `authUsers` is the one that BeachDB wrote. A login that was changed or
//! deleted in etcd therefore never returns.

use super::own_logins::OwnLogins;
use crate::call::Call;
use crate::messages::{Permission, StoredRole, StoredUser, UserAddOptions};
use crate::{Status, login, roles};
use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use beachdb_base::access::{
    ADMIN_ROLE, AccessChange, BcryptHash, Rights, RoleChange, RoleStep, User, Verifier,
    common_name_mark,
};
use beachdb_base::batch::prefix_end;
use beachdb_base::limits::MAX_USER_NAME_BYTES;
use beachdb_base::region::KeyRange;
use beachdb_proto::UserList;
use prost::Message;
use std::collections::BTreeMap;

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
/// The characters of the salt in a hash.
const SALT_CHARS: usize = 22;
/// The password of a user without a bcrypt hash. No known input has this hash. An empty password
/// would hide changes, because etcd can store one, too.
const PLACEHOLDER: BcryptHash = BcryptHash { cost: 4, salt: [0; 16], hash: [0; 23] };

/// The contents of the buckets about users.
#[derive(Default)]
pub(super) struct StoredAccess {
    pub is_enabled: bool,
    /// Both by name.
    pub roles: Vec<StoredRole>,
    pub users: Vec<StoredUser>,
    pub own: OwnLogins,
    /// Whether etcd saved the file.
    pub is_from_etcd: bool,
}

/// Reads `$2a$COST$` with the salt and the hash.
fn parse_hash(text: &str) -> Option<BcryptHash> {
    let ["", "2a" | "2b" | "2y", cost, rest] = text.split('$').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (salt, hash) = rest.split_at_checked(SALT_CHARS)?;
    Some(BcryptHash {
        cost: cost.parse().ok().filter(|cost| BcryptHash::COSTS.contains(cost))?,
        salt: BASE64.decode(salt).ok()?.try_into().ok()?,
        hash: BASE64.decode(hash).ok()?.try_into().ok()?,
    })
}

fn show_hash(BcryptHash { cost, salt, hash }: BcryptHash) -> String {
    format!("$2a${cost:02}${}{}", BASE64.encode(salt), BASE64.encode(hash))
}

/// The hash that etcd gets as a user's password.
fn hash_for_etcd(user: &User) -> BcryptHash {
    user.token.and_then(|verifier| verifier.bcrypt()).unwrap_or(PLACEHOLDER)
}

fn without_rights(name: &str, token: Option<Verifier>, certificate: Option<String>) -> User {
    User { name: name.into(), admin: false, token, certificate, grants: [].into() }
}

impl StoredAccess {
    /// Its approximate memory.
    pub fn bytes(&self) -> usize {
        let users = self.users.iter().map(Message::encoded_len);
        let roles = self.roles.iter().map(Message::encoded_len);
        let own = self.own.records().map(|(key, value)| key.len() + value.len());
        users.chain(roles).chain(own).sum()
    }

    /// A user with its current login, and without rights.
    fn login_of(&self, stored: &StoredUser) -> Result<User, String> {
        let StoredUser { name, password, options, .. } = stored;
        let hash = parse_hash(password);
        if let Some(own) = self.own.users.get(name)
            && hash == Some(hash_for_etcd(own))
        {
            return Ok(without_rights(name, own.token, own.certificate.clone()));
        }
        if options.as_ref().is_some_and(|options| options.no_password) {
            return Ok(without_rights(name, None, Some(common_name_mark(name))));
        }

        let verifier = match hash {
            Some(hash) => hash.into(),
            None if password.is_empty() => Verifier::NOBODY,
            None => return Err(format!("user {name} has no bcrypt hash")),
        };
        Ok(without_rights(name, Some(verifier), None))
    }

    /// The changes that create these users and roles in an empty cluster.
    pub fn changes(self) -> Result<Vec<AccessChange>, String> {
        let of_role = |role: &str, step| AccessChange::Role(RoleChange { role: role.into(), step });
        let mut changes = Vec::new();
        for StoredRole { name, permissions } in &self.roles {
            changes.push(of_role(name, RoleStep::Add));
            // etcd may have several grants for one range, and some for ranges without keys.
            let mut merged = BTreeMap::<_, Rights>::new();
            for Permission { perm_type, key, range_end } in permissions {
                let granted = roles::RIGHTS.get(*perm_type as usize);
                let granted = granted.ok_or(format!("role {name} has an unknown permission"))?;
                if !roles::is_invalid(key, range_end) {
                    let KeyRange { start, end } = roles::range(key, range_end);
                    let rights = merged.entry((start, end)).or_default();
                    rights.read |= granted.read;
                    rights.write |= granted.write;
                }
            }
            changes.extend(merged.into_iter().map(|((start, end), rights)| {
                of_role(name, RoleStep::Permit(KeyRange { start, end }, rights))
            }));
        }

        for user @ StoredUser { name, roles, .. } in &self.users {
            changes.push(AccessChange::Add(self.login_of(user)?));
            let exists = |role: &&String| {
                *role == ADMIN_ROLE || self.roles.iter().any(|it| it.name == **role)
            };
            let assigned = roles.iter().filter(exists);
            changes.extend(assigned.map(|role| of_role(role, RoleStep::Assign(name.clone()))));
        }

        // After a move to etcd, the clients depend on etcd's setting.
        if self.is_enabled || self.own.is_required && !self.is_from_etcd {
            changes.push(AccessChange::Require(true));
        }
        Ok(changes)
    }

    /// The users and roles of this cluster. Only an admin may list them.
    pub async fn of_cluster(call: &Call) -> Result<Self, Status> {
        let UserList { users, roles, required } = crate::users::describe(call).await?;
        let mut roles: BTreeMap<String, Vec<Permission>> =
            roles.into_iter().map(|(name, role)| (name, roles::permissions(&role))).collect();
        let mut stored = Self::default();
        stored.own.is_required = required;
        // Logins stay on even if no user can log in to etcd. Otherwise, etcd serves every client.
        stored.is_enabled = required || call.view().requires_login;
        let mut locked_out = Vec::new();
        for user in users {
            let (account, _) = login::inputs(call, &user.name).await?;
            let verifier = account.map_or(Verifier::NOBODY, |account| account.verifier);
            let own =
                without_rights(&user.name, user.has_token.then_some(verifier), user.certificate);
            let hash = hash_for_etcd(&own);
            locked_out.extend((!own.can_log_in_to_etcd()).then(|| user.name.clone()));
            stored.own.users.insert(user.name.clone(), own);

            let mut own_roles = user.roles.clone();
            if user.admin {
                roles.entry(ADMIN_ROLE.into()).or_default();
                own_roles.push(ADMIN_ROLE.into());
            }
            if !user.grants.is_empty() {
                let role = role_for(&user.name, |name| roles.contains_key(name));
                roles
                    .insert(role.clone(), user.grants.into_iter().filter_map(permission).collect());
                own_roles.push(role);
            }
            own_roles.sort();

            stored.users.push(StoredUser {
                password: show_hash(hash),
                roles: own_roles,
                options: Some(UserAddOptions { no_password: !user.has_token }),
                name: user.name,
            });
        }
        if stored.is_enabled && !locked_out.is_empty() {
            log::warn!(
                "etcd: some users would be unable to log in to etcd; before a move back, run etcdctl user passwd for each of them users={:?}",
                locked_out.join(",")
            );
        }
        stored.users.sort_by(|a, b| a.name.cmp(&b.name));
        for (name, mut permissions) in roles {
            // etcd finds a permission by a binary search.
            permissions.sort_by(|a, b| a.key.cmp(&b.key));
            stored.roles.push(StoredRole { name, permissions });
        }
        Ok(stored)
    }
}

/// An unused name for the role that holds a user's own grants.
fn role_for(user: &str, is_used: impl Fn(&str) -> bool) -> String {
    let numbered = (2_u64..).map(|number| format!("user{number}:{user}"));
    let names = std::iter::once(format!("user:{user}")).chain(numbered);
    let mut names =
        names.map(|name| name[..name.floor_char_boundary(MAX_USER_NAME_BYTES)].to_owned());
    names.find(|name| !is_used(name)).expect("the names never end")
}

/// A user's rights on a prefix, as the permission of a role.
fn permission((start, rights): (Vec<u8>, Rights)) -> Option<Permission> {
    let end = prefix_end(&start).unwrap_or_default();
    roles::permission_on(KeyRange { start, end }, rights)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_for_grants_is_new_and_short() {
        assert_eq!(role_for("app", |name| name == "user:app"), "user2:app");
        assert_eq!(role_for(&"a".repeat(64), |_| false).len(), 64);
        assert_eq!(role_for(&"é".repeat(32), |_| false).len(), 63);
    }

    #[test]
    fn own_login_ends_with_any_change_in_etcd() {
        let verifier = Verifier::of_password(b"sand", || 7);
        let own = without_rights("app", Some(verifier), Some("app.example".into()));
        let mut access = StoredAccess::default();
        access.own.users.insert("app".into(), own.clone());
        let login = |password, no_password| {
            let options = Some(UserAddOptions { no_password });
            access.login_of(&StoredUser { name: "app".into(), password, roles: vec![], options })
        };
        let new = BcryptHash { cost: 10, salt: [1; 16], hash: [2; 23] };
        let app = |token, certificate| Ok(without_rights("app", token, certificate));

        assert_eq!(login(show_hash(PLACEHOLDER), false), Ok(own));
        assert_eq!(login(show_hash(new), false), app(Some(new.into()), None));
        assert_eq!(login(String::new(), false), app(Some(Verifier::NOBODY), None));
        assert_eq!(login(String::new(), true), app(None, Some("cn=app".into())));
        assert_eq!(access.changes(), Ok(vec![]), "a deleted user does not return");
    }

    #[test]
    fn hash_text_round_trips() {
        let hash = BcryptHash { cost: 4, salt: [0xfe; 16], hash: [7; 23] };
        let text = show_hash(hash);
        assert!(text.len() == 60 && text.starts_with("$2a$04$9t5"), "{text}");
        assert!(parse_hash(&text) == Some(hash));
        for bad in [&text[..59], &text.replace("$04$", "$32$"), &text.replace("2a", "2x"), "é"] {
            assert!(parse_hash(bad).is_none(), "{bad}");
        }
    }
}
