//! [`SessionOffset`]: gives a cluster its random offset of session ids, before its first session.
//!
//! The id of a session follows from its log index. A client may outlive its cluster, and then reach
//! an empty one at the same address. Without an offset, it could share its id with a new session,
//! and the writes of one would count as retries of the other's.
//!
//! The entry is a MEMBERSHIP with the same members and a [`NewHistory`]. It follows no gap in the
//! terms, so it skips no revisions.
//!
//! Invariant: the entry precedes the first registration in the leader's log. So every replica that
//! applies the registration has the offset, even after a change of leaders.

use super::core::Core;
use beachdb_base::access::{AccessChange, AccessEntry};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::new_history::NewHistory;
use beachdb_base::{LogIndex, Term};
use beachdb_raft::{ProposeError, Role};
use bytes::Bytes;

/// The leader's proposal of the offset.
#[derive(Debug, Default)]
pub(crate) struct SessionOffset {
    /// The last term in which this node has appended the entry.
    proposed_in: Term,
}

impl SessionOffset {
    /// Whether this leader must decide on the offset before it proposes a registration.
    fn is_undecided(&self, core: &Core) -> bool {
        !core.replicated.has_session_numbering() && self.proposed_in != core.raft.term()
    }

    /// Whether registrations must wait at this leader. The rows must show what earlier leaders have
    /// done, and Raft allows only one uncommitted membership.
    pub fn is_blocked(&self, core: &Core) -> bool {
        self.is_undecided(core)
            && (core.machine.applied().1 != core.raft.term()
                || core.raft.membership_index() > core.raft.commit())
    }

    /// Makes Raft append the entry first, if `batches` begin the first session. The caller must
    /// propose them next, unless this fails.
    pub fn prepare(&mut self, core: &mut Core, batches: &[Bytes]) -> Result<(), ProposeError> {
        if !self.is_undecided(core) || !batches.iter().any(|batch| begins_session(batch)) {
            return Ok(());
        }
        // Local writes have waited for this. Another node sends a refused proposal again.
        if core.raft.role() == Role::Leader && self.is_blocked(core) {
            return Err(ProposeError::NoCommitInTerm);
        }

        // In the old numbering, the entry's rows would take revisions.
        if core.replicated.numbers_keys_only() {
            core.raft.request_history(history(core))?;
            self.proposed_in = core.raft.term();
        }
        Ok(())
    }
}

/// The offset follows from the cluster's random uid, so every member knows it in advance.
fn history(core: &Core) -> NewHistory {
    NewHistory::new(core.cluster_uid, None, 0)
}

/// The earliest entry that can begin a session, even if the offset is not applied yet.
pub(super) fn begins_at(core: &Core, id: u64) -> LogIndex {
    let index = core.replicated.session_begins_at(id);
    if core.replicated.has_session_numbering() {
        return index;
    }
    // The caller may not count the offset's own entry yet.
    index.0.checked_sub(history(core).session_offset() + 1).map_or(index, LogIndex)
}

/// Whether a valid batch registers a session.
pub(crate) fn begins_session(batch: &[u8]) -> bool {
    match BatchRef::of_valid(batch).internal() {
        Some(Op::Register) => true,
        Some(Op::Access(change)) => {
            matches!(
                AccessEntry::decode(change.0),
                Ok(AccessEntry::Change(AccessChange::Session(_)))
            )
        }
        _ => false,
    }
}
