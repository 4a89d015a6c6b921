//! [`Roles`]: the last changes of a node's role, so that the page shows an election even if it is
//! shorter than the time between two frames.

use crate::frame::{Event, millis};
use beachdb_base::{Nanos, NodeId, Term};
use beachdb_raft::{Raft, Role};
use std::collections::VecDeque;

const MAX_EVENTS: usize = 16;

/// The role of a node, its term, and the leader that it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing(Role, Term, Option<NodeId>);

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
    last: Option<Standing>,
    events: VecDeque<Event>,
}

impl Roles {
    /// Notes the standing of a node. Returns the event if it has changed.
    pub fn note(&mut self, now: Nanos, node: u64, standing: Standing) -> Option<&Event> {
        if self.last.replace(standing) == Some(standing) {
            return None;
        }
        let text = standing.sentence(node)?;
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(Event { at_ms: millis(now), text });
        self.events.back()
    }

    /// The oldest comes first.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter()
    }
}
