//! [`Account`]: the keys that a user may use, by the user's own grants and by those of the user's
//! roles.

use beachdb_base::access::{Rights, User};
use beachdb_base::backup::BackupRead;
use beachdb_base::batch::prefix_end;
use beachdb_store::user::roles::{Permissions, Roles, ends_within};
use std::borrow::Cow;

/// A user with the cluster's roles. Its checks ignore whether the user is an admin.
#[derive(Clone, Copy)]
pub(super) struct Account<'a> {
    pub user: &'a User,
    pub roles: &'a Roles,
    /// The request comes through etcd's API.
    pub uses_etcd_api: bool,
}

const fn includes(rights: Rights, right: Rights) -> bool {
    rights.read && right.read || rights.write && right.write
}

impl<'a> Account<'a> {
    pub fn name(self) -> &'a str {
        &self.user.name
    }

    pub fn may_write_anything(self) -> bool {
        let write = Rights { read: false, write: true };
        self.prefixes(write).next().is_some()
            || self.permissions().any(|role| !role.ranges(true).is_empty())
    }

    /// The right to download backups is a grant on exactly the reserved key of their first request.
    /// A backup has all keys, so the user must also be allowed to read them.
    pub fn may_back_up(self) -> bool {
        let read = Rights { read: true, write: false };
        let key = BackupRead::Begin.key();
        self.prefixes(read).any(|prefix| prefix == key) && self.may_range(read, b"", b"")
    }

    pub fn may(self, right: Rights, key: &[u8]) -> bool {
        self.roles.may(self.user, right, key)
    }

    /// Whether the grants and roles together cover all keys from `start` up to and without `end`
    /// (empty: to the last one).
    pub fn may_range(self, right: Rights, start: &[u8], end: &[u8]) -> bool {
        let mut covered: Option<Vec<u8>> = None;
        // Each step passes the end of a permission, so the loop ends.
        loop {
            let from = covered.as_deref().unwrap_or(start);
            let grants = self.prefixes(right).filter(|prefix| from.starts_with(prefix));
            let grants = grants.map(|prefix| Cow::Owned(prefix_end(prefix).unwrap_or_default()));
            let roles = self.permissions().filter_map(|role| role.end_around(right.write, from));
            let ends = grants.chain(roles.map(Cow::Borrowed));
            match ends.reduce(|a, b| if ends_within(&a, &b) { b } else { a }) {
                None => return false,
                Some(last) if ends_within(end, &last) => return true,
                Some(last) => covered = Some(last.into_owned()),
            }
        }
    }

    fn prefixes(self, right: Rights) -> impl Iterator<Item = &'a [u8]> {
        self.user
            .grants
            .iter()
            .filter(move |(_, rights)| includes(**rights, right))
            .map(|(prefix, _)| &prefix[..])
    }

    fn permissions(self) -> impl Iterator<Item = &'a Permissions> {
        self.roles.of_user(&self.user.name).map(|(_, permissions)| permissions)
    }
}
