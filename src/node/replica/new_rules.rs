//! [`NewRules`]: the entries after which the apply step decides differently.
//!
//! All replicas must evict the same session, and end the same login token. So a new rule begins
//! with a log entry, which the leader proposes once all members support it. The entry prevents a
//! downgrade, so the leader waits until the old rule is about to do harm.

use crate::replica::core::Core;
use crate::replica::raft::peers::Peers;
use crate::types::{FEATURE_MANY_LOGINS, FEATURE_SESSION_SHARES};
use beachdb_base::Nanos;
use beachdb_base::batch::WriteBatch;

/// The shortest time between two proposals.
const RETRY_NS: u64 = 1_000_000_000;

/// The leader's attempts to begin a rule.
#[derive(Debug, Default)]
pub(crate) struct NewRules {
    next_try: Nanos,
}

impl NewRules {
    /// The entry that begins a rule, if this node is to propose it now.
    pub fn due(&mut self, core: &Core, peers: &Peers, now: Nanos) -> Option<WriteBatch> {
        if !core.is_running_leader() || now < self.next_try {
            return None;
        }

        let is_supported = |feature| peers.lacks(core, feature).is_none();
        let rows = &core.replicated;
        let entry = if rows.needs_session_shares() && is_supported(FEATURE_SESSION_SHARES) {
            WriteBatch::session_shares()
        } else if rows.needs_many_logins() && is_supported(FEATURE_MANY_LOGINS) {
            WriteBatch::many_logins()
        } else {
            return None;
        };
        self.next_try = now.plus(RETRY_NS);
        Some(entry)
    }
}
