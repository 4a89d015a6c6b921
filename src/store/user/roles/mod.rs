//! [`Roles`]: the roles of etcd's API, their permissions, and the users who have them.
//!
//! Each role, permission, and assignment is one row, whose key contains the change that removes it.
//! `proto-spec/batch.md` has the layout.
//!
//! Invariants:
//! - Permissions and assignments belong to a role that exists. The rows of the roles come first in
//!   the order of keys.
//! - Assignments of [`ADMIN_ROLE`](beachdb_base::access::ADMIN_ROLE) are stored in the rows of the
//!   users, not here.

use crate::session::RowError;
use beachdb_base::InternalOp;
use beachdb_base::access::{AccessChange, AccessRefusal, Rights, RoleChange, RoleStep, User};
use beachdb_base::limits::{MAX_PERMISSIONS, MAX_ROLES, MAX_USER_ROLES};
use beachdb_base::region::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

mod permissions;

pub use crate::user::roles::permissions::{Permissions, ends_within};

/// The byte after the reserved prefix in the keys of these rows.
pub const ROLE_ROWS: u8 = b'o';
/// The offset of the flags in a change.
const FLAGS_AT: usize = 2;

/// The permissions of each role, and the roles of each user.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roles {
    by_name: BTreeMap<String, Permissions>,
    /// The number of permissions of all roles.
    permissions: usize,
    /// No set is empty.
    by_user: BTreeMap<String, BTreeSet<String>>,
}

impl Roles {
    /// Takes one row; `removal` is the rest of its key.
    pub fn take_row(&mut self, key: &[u8], removal: &[u8], value: &[u8]) -> Result<(), RowError> {
        let mut addition = removal.to_vec();
        match (addition.get_mut(FLAGS_AT), value) {
            (Some(flags @ 0), [added @ 1..=u8::MAX]) => *flags = *added,
            _ => {
                return Err(RowError::new(
                    key,
                    "expected the flags 0 in the key, and other flags as the value",
                ));
            }
        }
        match AccessChange::decode(&addition).map_err(|e| RowError::new(key, e.to_string()))? {
            AccessChange::Role(change) => {
                self.change(&change, &mut Vec::new()).map_err(|e| RowError::new(key, e.to_string()))
            }
            other => Err(RowError::new(key, format!("{other}: not a change of roles"))),
        }
    }

    /// Applies a change, and adds its rows to `rows`. The caller has checked that its user exists.
    pub fn change(
        &mut self,
        change: &RoleChange,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), AccessRefusal> {
        let RoleChange { role, step } = change;
        let roles = self.by_name.len();
        match (step, self.by_name.get_mut(role)) {
            (RoleStep::Add, Some(_)) => return Err(AccessRefusal::RoleExists),
            (RoleStep::Add, None) if roles >= MAX_ROLES => return Err(AccessRefusal::TooManyRoles),
            (RoleStep::Add, None) => {
                drop(self.by_name.insert(role.clone(), Permissions::default()))
            }
            (RoleStep::Unassign(user), _) => {
                if !self.unassign(user, role) {
                    return Err(AccessRefusal::RoleNotAssigned);
                }
            }
            (_, None) => return Err(AccessRefusal::NoRole),
            (RoleStep::Delete, Some(_)) => self.delete(role, rows),
            (RoleStep::Permit(KeyRange { start, end }, rights), Some(permissions)) => {
                let range = (start.clone(), end.clone());
                match (permissions.granted().contains_key(&range), *rights != Rights::default()) {
                    (false, false) => return Err(AccessRefusal::NoPermission),
                    (false, true) if self.permissions >= MAX_PERMISSIONS => {
                        return Err(AccessRefusal::TooManyPermissions);
                    }
                    (false, true) => self.permissions += 1,
                    (true, false) => self.permissions -= 1,
                    (true, true) => {}
                }
                permissions.set(range, *rights);
            }
            (RoleStep::Assign(user), Some(_)) => {
                let own = self.by_user.entry(user.clone()).or_default();
                if own.len() >= MAX_USER_ROLES && !own.contains(role) {
                    return Err(AccessRefusal::TooManyUserRoles);
                }
                own.insert(role.clone());
            }
        }
        rows.push(row(role, step.clone()));
        Ok(())
    }

    /// `false`: the user does not have the role.
    fn unassign(&mut self, user: &str, role: &str) -> bool {
        let Some(own) = self.by_user.get_mut(user) else { return false };
        let had_it = own.remove(role);
        if own.is_empty() {
            self.by_user.remove(user);
        }
        had_it
    }

    /// Deletes a role with its permissions and assignments. The caller deletes the role's own row.
    fn delete(&mut self, role: &str, rows: &mut Vec<InternalOp>) {
        for (start, end) in self.by_name.remove(role).unwrap_or_default().granted().keys().cloned()
        {
            self.permissions -= 1;
            rows.push(row(role, RoleStep::Permit(KeyRange { start, end }, Rights::default())));
        }
        self.by_user.retain(|user, own| {
            rows.extend(own.remove(role).then(|| row(role, RoleStep::Unassign(user.clone()))));
            !own.is_empty()
        });
    }

    /// A user is deleted. A later user with the same name must not have these roles.
    pub fn forget_user(&mut self, user: &str, rows: &mut Vec<InternalOp>) {
        let own = self.by_user.remove(user).unwrap_or_default();
        rows.extend(own.iter().map(|role| row(role, RoleStep::Unassign(user.to_owned()))));
    }

    /// Deletes all roles.
    pub fn clear(&mut self, rows: &mut Vec<InternalOp>) {
        while let Some(role) = self.by_name.keys().next().cloned() {
            self.delete(&role, rows);
            rows.push(row(&role, RoleStep::Delete));
        }
    }

    /// All roles, by name.
    pub fn all(&self) -> impl Iterator<Item = (&String, &Permissions)> {
        self.by_name.iter()
    }

    /// Whether the grants or the roles of a user give it a right to a key. It may also be an admin.
    pub fn may(&self, user: &User, right: Rights, key: &[u8]) -> bool {
        let is_granted = |rights: &Rights| rights.read && right.read || rights.write && right.write;
        user.grants.iter().any(|(prefix, rights)| is_granted(rights) && key.starts_with(prefix))
            || self.of_user(&user.name).any(|(_, role)| role.end_around(right.write, key).is_some())
    }

    /// The roles of a user, by name.
    pub fn of_user(&self, user: &str) -> impl Iterator<Item = (&String, &Permissions)> + use<'_> {
        self.by_user
            .get(user)
            .into_iter()
            .flatten()
            .filter_map(|role| self.by_name.get_key_value(role))
    }
}

/// The put or delete of the row for this step.
fn row(role: &str, step: RoleStep) -> InternalOp {
    let mut change = RoleChange { role: role.to_owned(), step }.encode();
    let flags = std::mem::take(&mut change[FLAGS_AT]);
    let name = [&[ROLE_ROWS][..], &change].concat();
    if flags == 0 { InternalOp::delete(&name) } else { InternalOp::put(&name, vec![flags]) }
}
