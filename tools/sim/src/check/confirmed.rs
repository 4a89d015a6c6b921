//! [`Confirmed`]: whether a read was confirmed by a leader that knew that it was still the leader.
//!
//! A leader may answer when a majority of the voters, itself included, has answered an append *of
//! its term* that was sent after the read arrived (section 6.4 of the thesis). What was sent after
//! the arrival is answered after it, so it is enough to record when each voter last answered in
//! which term. The check does not rely on the clocks of nodes, or on the rounds that raft reports.
//! It finds an unconfirmed read even if there was no write that would make it visible.
//!
//! With leases a leader may answer without, except after it told a successor to take over in the
//! same term (pitfall 34). A read during which the membership changed is not judged, nor one at a
//! node that has yet to hear of the newest membership: its leader counts by that one.

use super::model::Model;
use crate::hooks::{Step, Verdict, Violation};
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use beachdb_node::Origin;
use beachdb_raft::Message;
use beachdb_raft::message::Body;
use std::collections::BTreeMap;

/// Requests whose arrival is remembered; those of lost connections are dropped gradually.
const MAX_REMEMBERED: usize = 20_000;

/// Answers that are remembered, by term: about a hundred terms of seven replicas.
const MAX_ANSWERS: usize = 1_000;

/// The memberships that a leader may use to count a majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Known {
    /// How many were ever set.
    changes: usize,
    /// The entry of the newest one that no other leader has overwritten.
    newest: LogIndex,
}

impl Known {
    /// Of all that were ever set, by entry.
    #[must_use]
    pub fn of(memberships: &BTreeMap<(LogIndex, Term), Membership>, model: &Model) -> Self {
        let stands = |entry: &&(LogIndex, Term)| {
            model.term_at(entry.0).is_none_or(|(committed, _)| committed == entry.1)
        };
        let newest = memberships.keys().rev().find(stands);
        Self { changes: memberships.len(), newest: newest.map_or(LogIndex::ZERO, |entry| entry.0) }
    }
}

/// Checks that a leader confirmed each read while it was still the leader.
#[derive(Debug, Default)]
pub struct Confirmed {
    /// When each request arrived, and what was known then.
    arrived: BTreeMap<(u64, Origin), (Nanos, Known)>,
    /// When each replica last answered an append of a term.
    answered: BTreeMap<(Term, ReplicaId), Nanos>,
    /// When the leader of a term told a successor to take over.
    handed_over: BTreeMap<Term, Nanos>,
}

impl Confirmed {
    /// A read arrives at a loop. `from` begins with the loop's `LoopId::life`.
    pub fn begin(&mut self, now: Nanos, from: (u64, Origin), known: Known) {
        self.arrived.insert(from, (now, known));
        if self.arrived.len() > MAX_REMEMBERED {
            self.arrived.pop_first();
        }
    }

    /// A message leaves.
    pub fn message(&mut self, now: Nanos, message: &Message) {
        match message.body {
            // A reply with round 0 confirms nothing.
            Body::AppendReply(ref reply) if reply.round > 0 => {
                self.answered.insert((message.term, message.from), now);
                if self.answered.len() > MAX_ANSWERS {
                    self.answered.pop_first();
                }
            }
            Body::TransferNow => {
                self.handed_over.entry(message.term).or_insert(now);
            }
            _ => {}
        }
    }

    /// A read is answered in `step`.
    pub fn check(
        &mut self,
        step: &Step<'_>,
        origin: Origin,
        leaders: &BTreeMap<Term, ReplicaId>,
        known: Known,
    ) -> Verdict {
        let Some((arrived, before)) = self.arrived.remove(&(step.life, origin)) else {
            return Ok(());
        };
        let (raft, lease) = (step.node.raft(), step.node.config().raft.lease_drift_ppm.is_some());
        let is_newest = raft.membership_index() == known.newest;
        if before != known || !is_newest || known.newest > step.node.applied() {
            return Ok(());
        }
        let voters: Vec<ReplicaId> = raft.membership().voters().collect();
        let answered = |term: Term, v: ReplicaId| self.answered.get(&(term, v)).copied();
        // A leader that removes itself leads on without counting itself.
        for (term, leader) in leaders.iter().rev().take(8) {
            let confirms = |v: &&ReplicaId| {
                *v == leader || answered(*term, **v).is_some_and(|at| at >= arrived)
            };
            if voters.iter().filter(confirms).count() * 2 > voters.len() {
                return Ok(());
            }
        }
        let over = self.handed_over.get(&raft.term()).is_some_and(|at| *at <= arrived);
        if lease && !over {
            return Ok(());
        }
        let term = raft.term();
        let answers: Vec<_> = voters.iter().map(|v| (v, answered(term, *v))).collect();
        let what = format!(
            "{} ({}, term {}) answered a read that arrived at {arrived} without confirmation; the voters last answered an append at {answers:?}",
            step.replica,
            raft.role().name(),
            term
        );
        Err(Violation::new("reads-are-confirmed", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A membership that another leader has overwritten is not the newest one.
    #[test]
    fn a_membership_that_another_leader_overwrote_is_not_the_newest() {
        let entries = [(LogIndex(5), Term(1)), (LogIndex(9), Term(1))];
        let memberships = BTreeMap::from(entries.map(|entry| (entry, Membership::new())));
        let mut model = Model::default();
        assert_eq!(Known::of(&memberships, &model).newest, LogIndex(9), "it may be committed yet");
        let other = model.commit(ReplicaId::default(), Term(2), LogIndex(9), Term(2), None);
        assert_eq!(other, Ok(()));
        assert_eq!(Known::of(&memberships, &model).newest, LogIndex(5));
    }
}
