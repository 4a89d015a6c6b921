//! [`Roles`]: the last changes of a node's role, so that the page shows an election even if it is
//! shorter than the time between two frames.

use crate::frame::{Event, millis};
use beachdb_base::{Nanos, NodeId, Term};
use beachdb_raft::{Raft, Role};
use std::collections::VecDeque;

const MAX_CHANGES: usize = 32;

/// The role of a node, its term, and the leader that it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing(pub Role, pub Term, pub Option<NodeId>);

impl Standing {
    /// The present one. It is cheap.
    #[must_use]
    pub fn of(raft: &Raft) -> Self {
        Self(raft.role(), raft.term(), raft.leader().map(|leader| leader.node))
    }

    fn sentence(self, node: u64) -> Option<String> {
        let Self(role, Term(term), leader) = self;
        Some(match (role, leader) {
            (Role::Leader, _) => format!("Node {node} leads term {term}"),
            (Role::Candidate, _) => format!("Node {node} asks for votes in term {term}"),
            (Role::PreCandidate, _) => {
                format!("Node {node} hears no leader, and asks for pre-votes for term {}", term + 1)
            }
            (Role::Follower, leader) => {
                format!("Node {node} follows node {} in term {term}", leader?.0)
            }
        })
    }
}

/// The last changes of one node.
#[derive(Debug, Default)]
pub struct Roles {
    node: u64,
    /// The oldest comes first.
    changes: VecDeque<(Nanos, Standing)>,
}

impl Roles {
    /// Notes the standing of a node. Returns the event if it has changed.
    pub fn note(&mut self, now: Nanos, node: u64, standing: Standing) -> Option<Event> {
        if self.changes.back().is_some_and(|(_, last)| *last == standing) {
            return None;
        }
        if self.changes.len() == MAX_CHANGES {
            self.changes.pop_front();
        }
        self.node = node;
        self.changes.push_back((now, standing));
        self.event(now, standing)
    }

    /// The oldest comes first.
    pub fn events(&self) -> impl Iterator<Item = Event> {
        self.changes.iter().filter_map(|(at, standing)| self.event(*at, *standing))
    }

    fn event(&self, at: Nanos, standing: Standing) -> Option<Event> {
        Some(Event { at_ms: millis(at), text: standing.sentence(self.node)?, id: None })
    }

    /// The words for an election between two times. `None` if the node knew one leader throughout.
    /// A request that `has_succeeded` without a leader has not needed one.
    #[must_use]
    pub fn election(&self, from: Nanos, to: Nanos, has_succeeded: bool) -> Option<String> {
        let last_change = |time| self.changes.iter().rfind(|(at, _)| *at <= time);
        let (changed_at, Standing(_, Term(term), leader)) = *last_change(to)?;
        let Some(NodeId(leader)) = leader else {
            return (!has_succeeded)
                .then(|| "an election, because this node knew no leader".into());
        };

        // A follower that has only lost contact returns to the same leader.
        let earlier = self.changes.iter().rfind(|(at, it)| *at <= from && it.2.is_some());
        if changed_at <= from {
            None
        } else if earlier.is_some_and(|(_, it)| it.1 == Term(term)) {
            Some(format!("contact with the leader, node {leader}"))
        } else {
            Some(format!("the election of node {leader} in term {term}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_is_named_only_if_it_overlaps() {
        let follower = |term, leader| Standing(Role::Follower, Term(term), Some(NodeId(leader)));
        let lost = |term| Standing(Role::PreCandidate, Term(term), None);
        let mut roles = Roles::default();
        let changes = [follower(1, 2), lost(1), follower(2, 3), lost(2), follower(2, 3)];
        for (at, standing) in [0, 10, 20, 30, 40].into_iter().zip(changes) {
            roles.note(Nanos(at), 1, standing);
        }

        let election = |from, to| roles.election(Nanos(from), Nanos(to), false).unwrap_or_default();
        assert_eq!([election(1, 9), election(21, 29), election(41, 99)], ["", "", ""]);
        assert_eq!(election(5, 15), "an election, because this node knew no leader");
        assert_eq!(roles.election(Nanos(5), Nanos(15), true), None, "a stale read");
        assert_eq!(election(5, 25), "the election of node 3 in term 2");
        assert_eq!(election(35, 45), "contact with the leader, node 3");
    }
}
