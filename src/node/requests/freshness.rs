//! How old the state is that a stale read sees: the time since this node last knew that it had
//! applied everything that its leader had committed.
//!
//! A follower hears the leader's commit index with every append and heartbeat. It was up to date at
//! that moment if it has applied that far now, and if the leader knew what is committed: the entry
//! at that index is of the leader's own term. A leader was up to date when it sent the last round
//! that a majority has confirmed; a lone voter always is.
//!
//! ```text
//!   heard (100, 5 s) ─► applied 100 ─► at 9 s the age is 4 s        heard (100), (130), (170)…, applied 110 ─► the age of the
//!                                                                   oldest one that is reached
//! ```
//!
//! Invariant: the state holds everything that was committed, as far as the leader of that moment
//! knew, when the age began. The age counts from a moment when the word had not arrived yet: the
//! driver's last look at the socket that found nothing more ([`Event::Peer`](crate::Event::Peer)),
//! to when the answer is made. So a pause of this process is in the age, and so are the time
//! between two looks and the time that the read takes.
//!
//! # After a restart
//! The state is that of the last flush until the log is replayed, and may be empty. A stale read is
//! refused until the node has applied what its log [recorded](LogStore::committed) as committed.
//! Without such a record, or if nothing of a client is applied by then, it is refused until a
//! leader has said how far the log is committed and that is applied.
//!
//! What it does not do: the word's way through the network is not in the age. It says nothing of
//! what another leader has committed that this node has not heard of: a leader that is cut off
//! together with this node keeps the age small until it finds that it has no majority, an election
//! timeout later.

use crate::replica::Replica;
use crate::replica::apply::ReplayLack;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::BusyReason;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_proto as proto;
use beachdb_proto::response::Staleness;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Response};
use beachdb_raft::{LogStore, Role};

/// What a leader said.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Told {
    pub term: Term,
    pub commit: LogIndex,
    pub at: Nanos,
}

/// The state that a stale read sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    applied_index: LogIndex,
    /// The last time at which the state was known to be complete.
    fresh_at: Option<Nanos>,
}

impl Seen {
    /// What an answer says of it that is made now.
    pub fn staleness(self, now: Nanos) -> Staleness {
        let now = if beachdb_base::planted!(StaleReadsLookNew) { Nanos::ZERO } else { now };
        Staleness { applied_index: self.applied_index, age_ms: age_ms(self.fresh_at, now) }
    }
}

fn age_ms(fresh_at: Option<Nanos>, now: Nanos) -> Option<u64> {
    fresh_at.map(|at| now.since(at) / 1_000_000)
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The oldest word that was not reached when it came, and the newest one. One of both may be
    /// missing.
    waiting: Option<Told>,
    newest: Option<Told>,
    /// The last time at which the state is known to have been complete.
    at: Option<Nanos>,
}

impl Freshness {
    fn told(&mut self, told: Told) {
        self.newest = Some(told);
        // What a deposed leader said may never be reached.
        if self.waiting.is_none_or(|waiting| waiting.term < told.term) {
            self.waiting = Some(told);
        }
    }

    /// What is reached by now: `applied`; `term` is that of an entry, as far as the log has it.
    fn look(&mut self, applied: LogIndex, term: impl Fn(LogIndex) -> Option<Term>) {
        let is_applied = |told: &Told| told.commit <= applied;
        let is_reached = |told: &Told| is_applied(told) && term(told.commit) == Some(told.term);
        if let Some(told) = [self.newest, self.waiting].into_iter().flatten().find(is_reached) {
            self.fresh(told.at);
            self.waiting = self.newest.take_if(|newest| newest.at > told.at);
        }
        // Of an earlier term, or gone from the log behind a flush or a snapshot: that entry will
        // never tell.
        self.waiting = self.waiting.filter(|told| !is_applied(told));
    }

    /// How long ago that was.
    pub fn age_ms(&self, now: Nanos) -> Option<u64> {
        age_ms(self.at, now)
    }

    fn fresh(&mut self, at: Nanos) {
        self.at = self.at.max(Some(at));
    }
}

impl Requests {
    /// The answer to a stale read until then.
    pub(crate) fn refuse_stale<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        opcode: Opcode,
        lack: ReplayLack,
    ) -> Response {
        let effect = proto::Effect::refused(opcode);
        match lack {
            ReplayLack::Entries(to) => {
                let applied = replica.machine.applied().0;
                let message = format!(
                    "this node has restarted and replayed its log up to entry {applied}; it serves stale reads when it has reached entry {to}"
                );
                self.admission.busy(effect, BusyReason::Turn, 0, message)
            }
            ReplayLack::Leader => {
                let message = "this node has not heard from a leader since it started, so it does not know which log entries are \
                    committed. A stale read could miss all writes. Start a majority of the nodes, or use another node";
                Response::Error(ErrorReply {
                    retry_after_ms: NO_LEADER_RETRY_MS,
                    ..ErrorReply::new(ErrorCode::NotLeader, effect, message)
                })
            }
        }
    }

    /// The leader of `term` has committed up to `commit`; its word arrived not before `after`.
    pub(crate) fn leader_said<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        after: Nanos,
        term: Term,
        commit: LogIndex,
    ) {
        self.freshness.told(Told { term, commit, at: after });
        self.look_for_freshness(replica, now);
    }

    /// Looks whether what was heard is reached by now.
    pub(crate) fn look_for_freshness<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) {
        let applied = replica.machine.applied().0;
        if replica.raft.role() == Role::Leader {
            let confirmed = replica.raft.confirmed_at(now);
            if let Some(at) = confirmed.filter(|_| applied >= replica.raft.commit()) {
                self.freshness.fresh(at);
            }
            return;
        }
        self.freshness.look(applied, |index| replica.log.term(index));
    }

    /// What a stale read sees that is served now.
    pub(crate) fn seen<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) -> Seen {
        self.look_for_freshness(replica, now);
        Seen { applied_index: replica.machine.applied().0, fresh_at: self.freshness.at }
    }

    /// Whether this node follows, and may not have applied yet what was committed an election
    /// timeout ago.
    pub(crate) fn lags<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) -> bool {
        self.look_for_freshness(replica, now);
        let timeout = replica.config.raft.election_timeout_ns;
        let is_fresh = self.freshness.at.is_some_and(|at| now.since(at) < timeout);
        replica.raft.role() != Role::Leader && !is_fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(term: u64, commit: u64, at: u64) -> Told {
        Told { term: Term(term), commit: LogIndex(commit), at: Nanos(at) }
    }

    #[test]
    fn a_state_that_runs_behind_is_as_fresh_as_the_oldest_word_it_has_reached() {
        let mut freshness = Freshness::default();
        let look = |freshness: &mut Freshness, applied: u64| {
            freshness.look(LogIndex(applied), |_| Some(Term(1)));
            freshness.at.map(|at| at.0)
        };
        assert_eq!(look(&mut freshness, 0), None, "nothing was heard");
        freshness.told(told(1, 10, 100));
        assert_eq!(look(&mut freshness, 5), None);
        for n in 1..=50 {
            freshness.told(told(1, 10 + n, 100 + n));
        }
        assert_eq!(look(&mut freshness, 10), Some(100), "the first word, not the last");
        assert_eq!(look(&mut freshness, 59), Some(100));
        assert_eq!(look(&mut freshness, 60), Some(150), "the newest");
        freshness.told(told(1, 60, 300));
        assert_eq!(look(&mut freshness, 60), Some(300), "an idle leader's heartbeat");
    }

    #[test]
    fn what_a_deposed_leader_said_is_not_waited_for() {
        let mut freshness = Freshness::default();
        freshness.told(told(1, 90, 100));
        freshness.told(told(2, 20, 200));
        freshness.told(told(2, 30, 300));
        freshness.look(LogIndex(20), |_| Some(Term(2)));
        assert_eq!(freshness.at, Some(Nanos(200)));
    }

    /// A follower skips a freshness report whose entry is not in its log, or is of another term,
    /// and uses the next one.
    #[test]
    fn what_no_entry_can_tell_any_more_is_not_waited_for() {
        for first in [None, Some(Term(1))] {
            let mut freshness = Freshness::default();
            let term = |index: LogIndex| Some(Term(2)).filter(|_| index.0 > 10).or(first);
            freshness.told(told(2, 10, 100));
            freshness.look(LogIndex(50), term);
            freshness.told(told(2, 60, 200));
            freshness.told(told(2, 70, 300));
            freshness.look(LogIndex(60), term);
            assert_eq!(freshness.at, Some(Nanos(200)), "{first:?}");
        }
    }
}
