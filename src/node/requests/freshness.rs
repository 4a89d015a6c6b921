//! [`Freshness`]: the age of the state that a stale read sees. The age is the time since this node
//! last knew that it had applied everything that its leader had committed.
//!
//! A follower receives the leader's commit index with every append and heartbeat. Once it has
//! applied that far, it counts as up to date at the moment of that notice. This requires that the
//! leader knew what was committed, so the entry at that index must be of the leader's own term. A
//! leader was up to date when it sent the last round that a majority has confirmed. A lone voter is
//! always up to date.
//!
//! ```text
//!   notice (100, at 5 s), applied 100           ─► at 9 s the age is 4 s
//!   notices (100), (130), (170)…, applied 110   ─► the age of the oldest one that is reached
//! ```
//!
//! Invariant: the state holds everything that the leader knew to be committed when the age began.
//! The age begins before the notice arrived, when the driver last found the socket empty
//! ([`Event::Peer`](crate::Event::Peer)). It ends when the reply is made. So it includes a pause of
//! this process, the time between two polls, and the time of the read.
//!
//! # After a restart
//! The state is that of the last flush until the log is replayed, and may be empty. A stale read is
//! refused until the node has applied what its log recorded as committed.
//! Without such a record, or if no client's write is applied by then, the read is refused until the
//! node has received a leader's commit index and applied that far.
//!
//! # What it does not do
//! The age does not include the notice's time in the network. It also ignores the commits of
//! another leader that this node has not heard of. A leader that is cut off together with this node
//! keeps the age small for an election timeout, until it notices that it has no majority.

use crate::replica::Replica;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_proto::response::Staleness;
use beachdb_raft::LogView;

/// A leader's commit index, and when this node received it at the earliest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitNotice {
    pub term: Term,
    pub commit: LogIndex,
    pub at: Nanos,
}

/// The state that a stale read sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StaleView {
    applied_index: LogIndex,
    /// The last time at which the state was known to be complete.
    fresh_at: Option<Nanos>,
}

impl StaleView {
    /// The staleness in a reply that is made at `now`.
    pub fn staleness(self, now: Nanos) -> Staleness {
        let now = if beachdb_base::planted!(StaleReadsLookNew) { Nanos::ZERO } else { now };
        Staleness { applied_index: self.applied_index, age_ms: age_ms(self.fresh_at, now) }
    }
}

fn age_ms(fresh_at: Option<Nanos>, now: Nanos) -> Option<u64> {
    fresh_at.map(|at| now.since(at) / 1_000_000)
}

/// When the state was last known to be complete.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The oldest notice that was not reached when it arrived, and the newest notice. Either may be
    /// missing.
    waiting: Option<CommitNotice>,
    newest: Option<CommitNotice>,
    /// The last time at which the state is known to have been complete.
    at: Option<Nanos>,
}

impl Freshness {
    fn notice(&mut self, notice: CommitNotice) {
        self.newest = Some(notice);
        // The commit index of a deposed leader may never be reached.
        if self.waiting.is_none_or(|waiting| waiting.term < notice.term) {
            self.waiting = Some(notice);
        }
    }

    /// Takes the notices that the `applied` index has reached. `term` returns the term of an entry,
    /// if the log still has it.
    fn reach(&mut self, applied: LogIndex, term: impl Fn(LogIndex) -> Option<Term>) {
        let is_applied = |notice: &CommitNotice| notice.commit <= applied;
        let is_reached =
            |notice: &CommitNotice| is_applied(notice) && term(notice.commit) == Some(notice.term);
        if let Some(notice) = [self.newest, self.waiting].into_iter().flatten().find(is_reached) {
            self.fresh(notice.at);
            self.waiting = self.newest.take_if(|newest| newest.at > notice.at);
        }
        // An applied notice that was not reached never will be. Its entry is of an earlier term, or
        // has left the log after a flush or a snapshot.
        self.waiting = self.waiting.filter(|notice| !is_applied(notice));
    }

    /// The time since the state was last known to be complete.
    pub fn age_ms(&self, now: Nanos) -> Option<u64> {
        age_ms(self.at, now)
    }

    fn fresh(&mut self, at: Nanos) {
        self.at = self.at.max(Some(at));
    }

    /// Takes a notice of the leader, which arrived no earlier than `notice.at`.
    pub fn leader_committed(&mut self, replica: &Replica, now: Nanos, notice: CommitNotice) {
        self.notice(notice);
        self.update(replica, now);
    }

    /// Advances the time at which the state was complete, as far as the applied index allows.
    pub fn update(&mut self, replica: &Replica, now: Nanos) {
        let applied = replica.machine().applied().0;
        if replica.leads() {
            let confirmed = replica.raft().confirmed_at(now);
            if let Some(at) = confirmed.filter(|_| applied >= replica.raft().commit()) {
                self.fresh(at);
            }
            return;
        }
        self.reach(applied, |index| replica.log().term(index));
    }

    /// The view of a stale read that is served now.
    pub fn view(&mut self, replica: &Replica, now: Nanos) -> StaleView {
        self.update(replica, now);
        StaleView { applied_index: replica.machine().applied().0, fresh_at: self.at }
    }

    /// Whether this node follows, and may not have applied yet what was committed an election
    /// timeout ago, as of the last [update](Self::update).
    pub fn lags(&self, replica: &Replica, now: Nanos) -> bool {
        let timeout = replica.config().raft.election_timeout_ns;
        let is_fresh = self.at.is_some_and(|at| now.since(at) < timeout);
        !replica.leads() && !is_fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(term: u64, commit: u64, at: u64) -> CommitNotice {
        CommitNotice { term: Term(term), commit: LogIndex(commit), at: Nanos(at) }
    }

    #[test]
    fn a_state_that_runs_behind_is_as_fresh_as_the_oldest_word_it_has_reached() {
        let mut freshness = Freshness::default();
        let look = |freshness: &mut Freshness, applied: u64| {
            freshness.reach(LogIndex(applied), |_| Some(Term(1)));
            freshness.at.map(|at| at.0)
        };
        assert_eq!(look(&mut freshness, 0), None, "nothing was heard");
        freshness.notice(notice(1, 10, 100));
        assert_eq!(look(&mut freshness, 5), None);
        for n in 1..=50 {
            freshness.notice(notice(1, 10 + n, 100 + n));
        }
        assert_eq!(look(&mut freshness, 10), Some(100), "the first word, not the last");
        assert_eq!(look(&mut freshness, 59), Some(100));
        assert_eq!(look(&mut freshness, 60), Some(150), "the newest");
        freshness.notice(notice(1, 60, 300));
        assert_eq!(look(&mut freshness, 60), Some(300), "an idle leader's heartbeat");
    }

    #[test]
    fn what_a_deposed_leader_said_is_not_waited_for() {
        let mut freshness = Freshness::default();
        freshness.notice(notice(1, 90, 100));
        freshness.notice(notice(2, 20, 200));
        freshness.notice(notice(2, 30, 300));
        freshness.reach(LogIndex(20), |_| Some(Term(2)));
        assert_eq!(freshness.at, Some(Nanos(200)));
    }

    /// A follower skips a freshness report whose entry is not in its log, or is of another term,
    /// and uses the next one.
    #[test]
    fn what_no_entry_can_tell_any_more_is_not_waited_for() {
        for first in [None, Some(Term(1))] {
            let mut freshness = Freshness::default();
            let term = |index: LogIndex| (index.0 > 10).then_some(Term(2)).or(first);
            freshness.notice(notice(2, 10, 100));
            freshness.reach(LogIndex(50), term);
            freshness.notice(notice(2, 60, 200));
            freshness.notice(notice(2, 70, 300));
            freshness.reach(LogIndex(60), term);
            assert_eq!(freshness.at, Some(Nanos(200)), "{first:?}");
        }
    }
}
