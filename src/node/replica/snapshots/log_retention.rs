//! What the log keeps.
//!
//! The log is released up to the last flush, less a tail of entries for followers that are a little
//! behind, less what a follower that is being streamed to does not have yet, and less what
//! followers will need behind a snapshot that is on its way, or has arrived, until they have caught
//! up. The latter two up to a byte limit, or as many bytes as another snapshot would have, while as
//! many again are free: if less were kept, who takes long for a large database would need the next
//! snapshot when one has come, for ever. A follower too slow for that gets a snapshot, but the
//! leader's disk never fills up for its sake.
//!
//! While disk space is low and the log has several segments, the tail is kept only for followers
//! that answer and need it. If that lasts for several seconds, nothing is kept for any follower. A
//! log of one segment keeps its tail: a release would free nothing, and a full follower cannot take
//! a snapshot.
//!
//! It is checked after every flush. A node that takes no puts may have nothing to flush, so it is
//! also checked when the followers for which entries were kept have caught up, when another node
//! becomes leader, and every second while space is low.

use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::{Action, Observed};
use beachdb_base::{LogIndex, Nanos, ReplicaId};
use beachdb_raft::{LogStore, ProgressState};
use std::collections::BTreeMap;

/// Log entries that followers with a new snapshot need: everything above an index, for a while.
#[derive(Debug, Default)]
pub(crate) struct LogRetention(BTreeMap<ReplicaId, (LogIndex, Nanos)>);

impl LogRetention {
    /// Keeps what is above `index` for `to`, until then.
    pub fn hold(&mut self, to: ReplicaId, index: LogIndex, until: Nanos) {
        self.0.insert(to, (index, until));
    }

    /// `to` has everything up to `index`: if that is news, what is above is kept until then.
    pub fn advance(&mut self, to: ReplicaId, index: LogIndex, until: Nanos) {
        if let Some(held) = self.0.get_mut(&to)
            && held.0 < index
        {
            *held = (index, until);
        }
    }

    /// `to` has caught up: what was kept for it expires now.
    pub fn end(&mut self, to: ReplicaId) {
        if let Some((_, until)) = self.0.get_mut(&to) {
            *until = Nanos::ZERO;
        }
    }

    /// Ends those whose time has passed; whether there were any.
    pub fn expire(&mut self, now: Nanos) -> bool {
        self.0.extract_if(.., |_, (_, until)| *until <= now).count() > 0
    }

    /// The lowest index that is held.
    pub fn lowest(&self) -> Option<LogIndex> {
        self.0.values().map(|(index, _)| *index).min()
    }

    /// When the next one ends.
    pub fn next_expiry(&self) -> Option<Nanos> {
        self.0.values().map(|(_, until)| *until).min()
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Gives up the log as far as the rules of the module allow.
    pub(crate) fn release_log(&mut self, out: &mut Vec<Action>) {
        let flushed = if beachdb_base::planted!(ReleaseAboveFlushed) {
            self.machine.applied().0
        } else {
            self.machine.releasable()
        };
        let needs_space = self.space.is_low() && self.log.stats().segments > 1;
        if needs_space && self.space.is_low_for_long() {
            self.log_kept_to = None;
            return self.release_through(flushed, out);
        }
        let mut to = LogIndex(flushed.0.saturating_sub(self.config.log_tail_entries));
        let followers = self.raft.status().followers;
        let recent = || followers.iter().filter(|follower| follower.recent);
        if needs_space {
            to = to.max(recent().map(|follower| follower.matched).fold(flushed, LogIndex::min));
        }
        let streaming = recent().filter(|follower| follower.state == ProgressState::Replicate);
        let held = streaming
            .map(|follower| follower.matched)
            .chain(self.sender.lowest_source())
            .chain(self.retention.lowest())
            .min();
        let held = held.filter(|held| *held < to && self.may_hold_log());
        self.log_kept_to = held.map(|_| to);
        self.release_through(held.unwrap_or(to), out);
    }

    /// Whether all followers have by now what the log was kept for, or get it from another leader.
    pub(crate) fn keeps_log_for_nobody(&self) -> bool {
        let Some(to) = self.log_kept_to else { return false };
        self.raft.leader().is_some()
            && !beachdb_base::planted!(KeepsLogForNobody)
            && self.raft.status().followers.iter().all(|follower| follower.matched >= to)
    }

    /// Whether the log is not too long to be kept for followers.
    fn may_hold_log(&self) -> bool {
        let live = self.log.live_bytes();
        let has_room = || self.space.free_bytes().is_some_and(|free| free >= live);
        live <= self.config.max_held_log_bytes
            || (live <= self.machine.snapshot_bytes() && has_room())
    }

    /// Gives up the entries up to `to`, which the state machine holds durably.
    pub(crate) fn release_through(&mut self, to: LogIndex, out: &mut Vec<Action>) {
        let before = self.log.first_index();
        if to < before {
            return;
        }
        self.log.release_to(to);
        if self.config.observe && self.log.first_index() > before {
            let index = self.log.first_index().prev();
            out.push(Action::Observed(Observed::Released { index }));
        }
    }

    /// Log bytes above the last flush.
    pub(crate) fn log_bytes_above_flush(&self) -> u64 {
        self.log.live_bytes().saturating_sub(self.apply.log_bytes_at_flush)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;

    #[test]
    fn holds_end_when_their_time_has_passed() {
        let (a, b) = (ReplicaId { node: NodeId(1), incarnation: 0 }, ReplicaId::default());
        let mut retention = LogRetention::default();
        retention.hold(a, LogIndex(5), Nanos(10));
        retention.hold(b, LogIndex(3), Nanos(20));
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
