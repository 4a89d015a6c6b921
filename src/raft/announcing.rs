//! Announcements: how a follower learns of a commit when no further entry is ready for it.
//!
//! Every append carries the commit index. If the leader has no entry to send, it sends an
//! *announcement*: an append without entries, whose round is [`NO_ROUND`]. Its reply would confirm
//! no read and acknowledge nothing new, so a follower that accepts it does not reply.
//!
//! If a client writes back to back, the next entry follows soon and carries the commit index. The
//! leader therefore holds the announcement briefly, under two conditions:
//!
//! - The last entry has arrived shortly after the commit before it.
//! - The follower is *idle*: it has reported that no client waits for its state, and it has not
//!   asked the leader for anything since.
//!
//! Invariant: safety never depends on an announcement. A wrong guess delays a follower's state by
//! one hold, and the next heartbeat replaces a lost announcement.

use super::Raft;
use super::context::Context;
use beachdb_base::{Nanos, ReplicaId};

/// Real rounds begin at 1.
pub(super) const NO_ROUND: u64 = 0;
/// A hold lasts the heartbeat interval divided by this. By default, a hold takes 2 ms.
const HOLDS_PER_HEARTBEAT: u64 = 50;

/// Whether a leader's entries follow each other closely.
#[derive(Debug, Default)]
pub(super) struct Cadence {
    committed_at: Option<Nanos>,
    is_back_to_back: bool,
}

impl Cadence {
    pub const fn committed(&mut self, now: Nanos) {
        self.committed_at = Some(now);
    }

    pub fn appended(&mut self, now: Nanos, heartbeat_ns: u64) {
        let hold_ns = heartbeat_ns / HOLDS_PER_HEARTBEAT;
        self.is_back_to_back = self.committed_at.is_some_and(|at| now.since(at) <= hold_ns);
    }
}

impl Raft {
    /// Records whether a follower is idle. A held announcement for a follower that is no longer
    /// idle leaves in the next step.
    pub fn set_idle(&mut self, follower: ReplicaId, is_idle: bool) {
        if let Some(progress) = self.lead.followers.get_mut(&follower) {
            progress.is_idle = is_idle;
            if !is_idle && progress.held_until.is_some() {
                progress.held_until = Some(Nanos::ZERO);
            }
        }
    }

    /// Sends the new commit index to a follower, unless the next entry will probably carry it.
    /// Returns the end of the hold if nothing was sent. `held_until` is the result of the last
    /// step.
    pub(super) fn announce(
        &mut self,
        to: ReplicaId,
        held_until: Option<Nanos>,
        ctx: &mut Context<'_>,
    ) -> Option<Nanos> {
        let is_idle = self.lead.followers.get(&to).is_some_and(|progress| progress.is_idle);
        let hold_ns = self.settings.heartbeat_ns / HOLDS_PER_HEARTBEAT;
        let until = held_until.unwrap_or(ctx.now.plus(hold_ns));
        if is_idle && self.lead.cadence.is_back_to_back && ctx.now < until {
            return Some(until);
        }

        self.send_empty_append(to, NO_ROUND, ctx);
        None
    }

    /// When the next held announcement is due.
    pub(super) fn next_announcement(&self) -> Nanos {
        let held = self.lead.followers.values().filter_map(|progress| progress.held_until);
        held.min().unwrap_or(Nanos::MAX)
    }
}
