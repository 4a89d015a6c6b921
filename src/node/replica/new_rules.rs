//! [`NewRules`]: the entries after which the apply step decides differently.
//!
//! All replicas must evict the same session, end the same login token, and give a key the same
//! version. So a new rule begins with a log entry, which the leader proposes when the old rule is
//! about to do harm. Every peer that passes the handshake supports the rules of this module.

use crate::replica::core::Core;
use beachdb_base::batch::{BATCH_HEADER_BYTES, BatchRef, FLAG_CONDITIONS, WriteBatch, kind};
use beachdb_base::lease::LeaseChange;
use beachdb_base::{Nanos, Term};
use beachdb_store::features::RULE_FEATURES;

/// The shortest time between two proposals.
const RETRY_NS: u64 = 1_000_000_000;

/// The leader's attempts to begin a rule.
#[derive(Debug, Default)]
pub(crate) struct NewRules {
    next_try: Nanos,
    /// The last term in which this node has appended the entry of [`RULE_FEATURES`].
    appended_in: Term,
    /// Makes a new cluster begin as one of an earlier release did.
    #[cfg(test)]
    pub old_first_entry: Option<fn() -> WriteBatch>,
    /// Makes plain writes keep the old rules, as under a leader of an earlier release.
    #[cfg(test)]
    pub keeps_old_rules: bool,
}

impl NewRules {
    /// The first entry of a new cluster.
    pub fn first_entry(&self) -> fn() -> WriteBatch {
        #[cfg(test)]
        if let Some(entry) = self.old_first_entry {
            return entry;
        }
        || WriteBatch::creation_with_rules(RULE_FEATURES)
    }

    /// Whether this leader's next entry comes after the one that begins [`RULE_FEATURES`].
    pub fn have_begun(&self, core: &Core) -> bool {
        core.replicated.features() & RULE_FEATURES == RULE_FEATURES
            || self.appended_in == core.raft.term()
    }

    /// The entry that begins [`RULE_FEATURES`], if it must precede one of these batches.
    pub fn due_before<'a>(
        &self,
        core: &Core,
        mut batches: impl Iterator<Item = &'a [u8]>,
    ) -> Option<WriteBatch> {
        if self.have_begun(core) || !core.is_running_leader() {
            return None;
        }
        #[cfg(test)]
        if self.keeps_old_rules {
            return None;
        }
        batches.any(needs_rules).then(|| WriteBatch::rules(RULE_FEATURES))
    }

    /// Raft has appended the entry of [`NewRules::due_before`].
    pub fn appended(&mut self, core: &Core) {
        self.appended_in = core.raft.term();
    }

    /// The entry that begins a rule, if this node is to propose it now.
    pub fn due(&mut self, core: &Core, now: Nanos) -> Option<WriteBatch> {
        if !core.is_running_leader() || now < self.next_try {
            return None;
        }

        let rows = &core.replicated;
        let entry = if rows.needs_session_shares() {
            WriteBatch::session_shares()
        } else if rows.needs_many_logins() {
            WriteBatch::many_logins()
        } else if needs_lease_rights(core) {
            WriteBatch::rules(RULE_FEATURES)
        } else {
            return None;
        };
        self.next_try = now.plus(RETRY_NS);
        Some(entry)
    }
}

/// Whether a lease may be open to the wrong users. The rules then begin early, because a node of
/// 0.6.0 cannot begin them until it has reached every member.
fn needs_lease_rights(core: &Core) -> bool {
    let rows = &core.replicated;
    rows.features() & RULE_FEATURES != RULE_FEATURES
        && rows.users().required()
        && rows.leases().next_due_ms().is_some()
}

/// Whether a batch is a plain write, or a user's revocation. It may not have been validated yet.
fn needs_rules(batch: &[u8]) -> bool {
    match batch.get(BATCH_HEADER_BYTES) {
        None => false,
        Some(_) if batch[1] & FLAG_CONDITIONS != 0 => true,
        Some(&(kind::PUT | kind::DELETE | kind::DELETE_RANGE)) => true,
        Some(&kind::LEASE) => BatchRef::parse(batch).is_ok_and(|batch| {
            matches!(batch.lease(), Some(LeaseChange::Revoke { user: Some(_), .. }))
        }),
        Some(_) => false,
    }
}
