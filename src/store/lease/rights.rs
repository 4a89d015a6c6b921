//! [`LeaseRights`]: the right to revoke a lease without an owner, or to attach keys to it.
//!
//! A lease has no owner if it comes from etcd, or was granted while logins were off. Its end
//! deletes its keys, so a user must have the right to write all of them, as in etcd. The apply step
//! checks this, because another user may attach a key at any time before the entry.
//!
//! Invariant: the result depends only on the replicated state. The users who are remembered here
//! would pass a new search of the keys.

use crate::txn::{Before, Step, TxnFacts};
use crate::user::Users;
use beachdb_base::LeaseId;
use beachdb_base::txn::Plan;
use std::collections::{BTreeMap, BTreeSet};

/// All results are forgotten if more leases have one.
const MAX_LEASES: usize = 4_096;

/// The users who are known to have the right to write all keys of a lease.
#[derive(Debug, Default)]
pub struct LeaseRights(BTreeMap<LeaseId, BTreeSet<Box<str>>>);

impl LeaseRights {
    /// The first of these leases that has no owner, and has a key that `user` may not write.
    pub fn first_foreign(
        &mut self,
        facts: &mut TxnFacts,
        before: &Before<'_>,
        (users, user): (&Users, &str),
        leases: impl Iterator<Item = LeaseId>,
    ) -> Step<Option<LeaseId>> {
        for id in leases {
            let is_ownerless = before.leases.get(id).is_some_and(|lease| lease.owner.is_none());
            if !is_ownerless || self.0.get(&id).is_some_and(|known| known.contains(user)) {
                continue;
            }
            if !facts.all_keys_pass(id, before, |key| users.may_write(user, key))? {
                return Ok(Some(id));
            }
            self.0.entry(id).or_default().insert(user.into());
        }
        Ok(None)
    }

    /// A transaction was applied. It may have attached keys that other users may not write.
    pub fn txn_applied(&mut self, users: &Users, plan: &Plan) {
        if self.0.is_empty() {
            return;
        }
        for (key, id) in plan.attached() {
            if let Some(known) = self.0.get_mut(&id) {
                known.retain(|user| users.may_write(user, key));
            }
        }
    }

    /// An entry was applied. `changes_users`: it may have taken a right away.
    pub fn entry_applied(&mut self, changes_users: bool) {
        if changes_users || self.0.len() > MAX_LEASES {
            self.0.clear();
        }
    }
}
