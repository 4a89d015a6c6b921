//! [`LogRetention`]: the entries that the log keeps for followers and archivers after a flush.
//!
//! The log is released up to the last flush, except for these entries:
//! 1. A tail, for followers that lag a little. It is limited in entries and in bytes.
//! 2. The entries that a follower still lacks while the leader streams to it, or while its lag
//!    is within the tail's entry limit.
//! 3. The entries after a snapshot that is being sent or has arrived, until its follower has caught
//!    up.
//! 4. The entries that an [archiver](crate::replica::archivers) has not stored yet.
//!
//! The second and third kinds have a byte limit. It rises to the size of a snapshot while as many
//! bytes are free. With less, a follower that takes long to receive a large database would need one
//! snapshot after another. A follower that is too slow even for this limit gets a snapshot, so it
//! never fills the leader's disk.
//!
//! The entries for archivers have the same limit, but at most half of the free space for puts.
//! An archiver that needs more gets a gap, and takes a new base.
//!
//! While disk space is low and the log has several segments, the tail is kept only for followers
//! that answer and need it. If that lasts for several seconds, nothing is kept for any follower. A
//! log of one segment keeps its tail: a release would free nothing, and a full follower cannot take
//! a snapshot.
//!
//! An operator's compaction of all keys *purges* the log, because old entries contain overwritten
//! values. A purge removes the tail, but it waits for the entries that followers need. It waits
//! two minutes for those of an archiver.
//!
//! The node tries to release the log after every flush. A node that accepts no puts may have
//! nothing to flush. So it also tries when the lagging followers have caught up, when another node
//! becomes the leader, and every second while space is low.

use super::send::Sender;
use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::disk::space::Space;
use crate::replica::step::Step;
use crate::{Action, NodeConfig, Observed};
use beachdb_base::{LogIndex, Nanos, ReplicaId};
use beachdb_raft::{LogView, ProgressState};
use std::collections::BTreeMap;

/// Election timeouts for which the log is kept for a follower that makes no progress after its
/// snapshot. Its compaction may delay it.
const HOLD_TIMEOUTS: u64 = 60;
/// The tail has at most an eighth of the bytes that force a flush, within these bounds.
const TAIL_BYTES: (u64, u64) = (1 << 20, 64 << 20);
/// The time between two releases while entries are kept only for an archiver.
const ARCHIVE_REVIEW_NS: u64 = 1_000_000_000;
/// A working archiver needs less time for any entry, even for one that only advances a clock.
const PURGE_WAIT_NS: u64 = 120_000_000_000;

/// The log entries that are kept for followers and archivers.
#[derive(Debug, Default)]
pub(crate) struct LogRetention {
    /// For each follower with a new snapshot: the entries above this index, until this time.
    holds: BTreeMap<ReplicaId, (LogIndex, Nanos)>,
    /// Without these followers, the log would be released up to this entry.
    kept_to: Option<LogIndex>,
    /// The last entry of the latest purge.
    purge_to: LogIndex,
    /// The last entry of the oldest purge that waits for an archiver, and since when it waits.
    waiting_purge: Option<(LogIndex, Nanos)>,
    /// The time of the last release, if it has kept entries only for an archiver.
    kept_for_archive: Option<Nanos>,
}

impl LogRetention {
    /// Keeps the entries above `index` for `to`, which has received a snapshot.
    pub fn hold(&mut self, config: &NodeConfig, now: Nanos, to: ReplicaId, index: LogIndex) {
        self.holds.insert(to, (index, hold_until(config, now)));
    }

    /// Keeps the log for each follower with a new snapshot while it makes progress, until it has
    /// caught up.
    pub fn follow_progress(&mut self, core: &Core, now: Nanos) {
        if self.holds.is_empty() {
            return;
        }
        for follower in core.raft.status().followers {
            // The entries of a follower that is being streamed to are kept anyway.
            if follower.caught_up && follower.state == ProgressState::Replicate {
                self.end(follower.replica);
            } else {
                self.advance(follower.replica, follower.matched, hold_until(&core.config, now));
            }
        }
    }

    /// `to` has everything up to `index`. If that is progress, the later entries are kept `until`.
    pub fn advance(&mut self, to: ReplicaId, index: LogIndex, until: Nanos) {
        if let Some(held) = self.holds.get_mut(&to)
            && held.0 < index
        {
            *held = (index, until);
        }
    }

    /// `to` has caught up, so its hold expires now.
    pub fn end(&mut self, to: ReplicaId) {
        if let Some((_, until)) = self.holds.get_mut(&to) {
            *until = Nanos::ZERO;
        }
    }

    /// Ends the holds that have expired. Returns whether there were any.
    pub fn expire(&mut self, now: Nanos) -> bool {
        self.holds.extract_if(.., |_, (_, until)| *until <= now).count() > 0
    }

    /// The lowest index that is held.
    pub fn lowest(&self) -> Option<LogIndex> {
        self.holds.values().map(|(index, _)| *index).min()
    }

    /// When the next one ends.
    pub fn next_expiry(&self) -> Option<Nanos> {
        self.holds.values().map(|(_, until)| *until).min()
    }

    /// Begins to remove all present entries from the disk. This needs space for a new segment.
    pub fn purge(&mut self, core: &mut Core, space: &Space) {
        if space.is_read_only(core) {
            log::warn!(
                "log: disk space is short, so the compaction may leave old values in the log"
            );
        } else {
            self.purge_to = core.log.retire_segments();
        }
    }

    /// Whether a purge waits only for a flush.
    pub fn wants_flush(&self, core: &Core) -> bool {
        core.machine.flushed_applied().0 < self.purge_to
            && self.purge_to <= core.machine.applied().0
    }

    /// Whether the log still has flushed entries that a purge must remove.
    pub fn is_purging(&self, core: &Core) -> bool {
        core.phase == Phase::Running
            && core.log.first_index() <= self.purge_to.min(core.machine.releasable())
    }

    /// Whether the entries for an archiver should be reconsidered. It may have stored them, or the
    /// free space may have shrunk.
    pub fn reviews_archive(&self, now: Nanos) -> bool {
        self.kept_for_archive.is_some_and(|at| now.since(at) >= ARCHIVE_REVIEW_NS)
    }

    /// Releases the log as far as the module's rules allow. An archiver needs the entries after
    /// `archived`.
    pub fn release(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        space: &Space,
        sender: &Sender,
        archived: Option<LogIndex>,
    ) {
        let was_kept_for_archive = self.kept_for_archive.take().is_some();
        let flushed = if beachdb_base::planted!(ReleaseAboveFlushed) {
            core.machine.applied().0
        } else {
            core.machine.releasable()
        };
        let needs_space = space.is_short() && core.log.stats().segments > 1;
        if needs_space && space.is_low_for_long() {
            self.kept_to = None;
            return Self::release_through(core, step, flushed);
        }

        // Find the start of the tail.
        let by_entries = LogIndex(flushed.0.saturating_sub(core.config.log_tail_entries));
        let tail_bytes = (core.config.log_bytes_before_flush / 8).clamp(TAIL_BYTES.0, TAIL_BYTES.1);
        let by_bytes = core.log.index_before_bytes(flushed, tail_bytes);
        let mut to = by_entries.max(by_bytes).max(self.purge_to.min(flushed));
        let followers = core.raft.status().followers;
        if needs_space {
            let recent = followers.iter().filter(|follower| follower.recent);
            to = to.max(recent.map(|follower| follower.matched).fold(flushed, LogIndex::min));
        }

        // Keep more for the followers that need it. A silent one may only be restarting, so a few
        // large entries must not cost it an even larger snapshot.
        let waits_for_silent =
            !needs_space && core.log.live_bytes() <= core.machine.snapshot_bytes();
        let served = followers.iter().filter(|follower| {
            let lags_little = follower.matched >= by_entries.max(core.log.first_index().prev());
            if follower.recent {
                lags_little || follower.state == ProgressState::Replicate
            } else {
                lags_little && waits_for_silent
            }
        });
        let held = served
            .map(|follower| follower.matched)
            .chain(sender.lowest_source())
            .chain(self.lowest())
            .min();
        // A log that a stalled archiver has made long must not cost a follower its entries.
        let most_bytes = core.config.max_held_log_bytes;
        let is_within = |index, bytes| index >= core.log.index_before_bytes(flushed, bytes);
        let may_hold = |held| {
            self.may_hold_log(core, space) || (was_kept_for_archive && is_within(held, most_bytes))
        };
        let held = held.filter(|held| *held < to && may_hold(*held));
        self.kept_to = held.map(|_| to);
        let to = held.unwrap_or(to);

        // Keep more for an archiver, but never at the expense of writes.
        let archived = archived.map(|archived| self.limit_by_purge(step.now, archived));
        let free = space.space_for_puts(core).min(space.free_bytes().unwrap_or(u64::MAX));
        let archive_bytes = most_bytes.min(free / 2);
        let archived =
            archived.filter(|it| *it < to && !space.is_short() && is_within(*it, archive_bytes));
        self.kept_for_archive = archived.map(|_| step.now);
        Self::release_through(core, step, archived.unwrap_or(to));
    }

    /// The entry after which an archiver's entries are kept. A purge waits only for a limited time,
    /// because a dead archiver must not keep an erased value on the disk.
    fn limit_by_purge(&mut self, now: Nanos, archived: LogIndex) -> LogIndex {
        self.waiting_purge.take_if(|(to, _)| archived >= *to);
        if archived >= self.purge_to {
            return archived;
        }
        let (to, since) = *self.waiting_purge.get_or_insert((self.purge_to, now));
        if now.since(since) < PURGE_WAIT_NS { archived } else { to }
    }

    /// Whether the kept entries are no longer needed: all followers have them, or have a different
    /// leader.
    pub fn keeps_log_for_nobody(&self, core: &Core) -> bool {
        let Some(to) = self.kept_to else { return false };
        core.raft.leader().is_some()
            && !beachdb_base::planted!(KeepsLogForNobody)
            && core.raft.status().followers.iter().all(|follower| follower.matched >= to)
    }

    /// Whether the log is short enough to be kept for followers.
    fn may_hold_log(&self, core: &Core, space: &Space) -> bool {
        let live = core.log.live_bytes();
        let has_space = || space.free_bytes().is_some_and(|free| free >= live);
        live <= core.config.max_held_log_bytes
            || (live <= core.machine.snapshot_bytes() && has_space())
    }

    /// Releases the entries up to `to`, which the state machine holds durably.
    pub fn release_through(core: &mut Core, step: &mut Step<'_>, to: LogIndex) {
        let before = core.log.first_index();
        if to < before {
            return;
        }
        core.log.release_to(to);
        if core.config.observe && core.log.first_index() > before {
            let index = core.log.first_index().prev();
            step.out.push(Action::Observed(Observed::Released { index }));
        }
    }
}

const fn hold_until(config: &NodeConfig, now: Nanos) -> Nanos {
    now.plus(HOLD_TIMEOUTS * config.raft.election_timeout_ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;

    #[test]
    fn holds_end_when_their_time_has_passed() {
        let a = ReplicaId { node: NodeId(1), incarnation: 0 };
        let b = ReplicaId::default();
        let mut retention = LogRetention::default();
        retention.holds.insert(a, (LogIndex(5), Nanos(10)));
        retention.holds.insert(b, (LogIndex(3), Nanos(20)));
        assert_eq!(
            (retention.lowest(), retention.next_expiry()),
            (Some(LogIndex(3)), Some(Nanos(10)))
        );
        assert!(retention.expire(Nanos(10)) && !retention.expire(Nanos(11)));
        assert_eq!(
            (retention.lowest(), retention.next_expiry()),
            (Some(LogIndex(3)), Some(Nanos(20)))
        );
        retention.advance(a, LogIndex(9), Nanos(30));
        retention.advance(b, LogIndex(3), Nanos(30));
        assert_eq!(retention.next_expiry(), Some(Nanos(20)), "it has taken nothing since");
        retention.advance(b, LogIndex(4), Nanos(30));
        assert_eq!(
            (retention.lowest(), retention.next_expiry()),
            (Some(LogIndex(4)), Some(Nanos(30)))
        );
        // The end of a hold counts as an expiry, so a leader without new writes also releases its
        // log.
        retention.end(b);
        assert!(retention.expire(Nanos(21)));
        assert_eq!(retention.lowest(), None);
    }
}
