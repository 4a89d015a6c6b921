//! [`OwnLogins`]: the parts of BeachDB's logins that etcd cannot represent. A snapshot has them in
//! a bucket that etcd ignores.
//!
//! Layout: `proto-spec/backup.md`, *Logins in etcd's snapshots*.
//!
//! etcd copies this bucket into its own snapshots, where it can be outdated.
//! [`access`](super::access) decides which parts still apply.

use beachdb_base::access::{AccessChange, User};
use std::collections::BTreeMap;

pub(super) const BUCKET: &str = "beachdbLogins";
const HEAD: &[u8] = b"head";
const USER_PREFIX: &[u8] = b"user/";
const VERSION: u8 = 1;

/// The contents of [`BUCKET`].
#[derive(Default)]
pub(super) struct OwnLogins {
    /// Whether the cluster required logins.
    pub is_required: bool,
    /// Each user's verifier and certificate name. The rights are only in etcd's buckets.
    pub users: BTreeMap<String, User>,
}

impl OwnLogins {
    /// The keys and values, in ascending order.
    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let head = (HEAD.to_vec(), vec![VERSION, u8::from(self.is_required)]);
        let users = self.users.iter().map(|(name, user)| {
            ([USER_PREFIX, name.as_bytes()].concat(), AccessChange::Add(user.clone()).encode())
        });
        std::iter::once(head).chain(users)
    }

    /// Reads one record. An unknown one is an error, because skipping it could turn logins off.
    pub fn take_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        if let (HEAD, [VERSION, required @ (0 | 1)]) = (key, value) {
            self.is_required = *required == 1;
            return Ok(());
        }
        if let Ok(AccessChange::Add(user)) = AccessChange::decode(value)
            && key.strip_prefix(USER_PREFIX) == Some(user.name.as_bytes())
        {
            self.users.insert(user.name.clone(), user);
            return Ok(());
        }
        Err(format!(
            "the logins in the etcd backup do not have format version {VERSION}; restore it with the \
             version of BeachDB that saved it, or a later one"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_records_are_refused() {
        let mut logins = OwnLogins::default();
        assert!(logins.take_record(b"head", &[2, 1]).is_err());
        assert!(logins.take_record(b"user/app", &[1, 1]).is_err());
        assert_eq!(logins.take_record(b"head", &[1, 1]), Ok(()));
        assert!(logins.is_required);
    }
}
