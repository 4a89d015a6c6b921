//! [`Step`]: one call of the replica, and the [`Consequences`] that it returns.

use crate::{Action, FatalError};
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_raft::{Entry, Event, ProposeError, ReadId};
use std::collections::VecDeque;

/// The place of proposed entries in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    /// The other entries follow this one without a gap.
    pub first: LogIndex,
    pub term: Term,
}

/// Raft's answer to the event of a step. Only an accepted proposal has a placement.
pub(crate) type RaftAnswer = Result<Option<Placement>, ProposeError>;

/// The role, the term, or the leader changed.
#[derive(Debug)]
pub(crate) struct RoleChange {
    pub leads: bool,
    /// The term in which this node led until now, and its unapplied entries that were in memory.
    /// The next leader's entries may replace them in the same step.
    pub deposed: Option<(Term, Vec<Entry>)>,
}

/// What a step of Raft means for the requests of clients.
#[must_use = "requests wait for these: pass them to `Requests::follow`"]
#[derive(Debug)]
pub(crate) struct Consequences {
    pub answer: RaftAnswer,
    /// The answer to each read index: the entry to wait for, or `None` without a leader.
    pub reads: Vec<(ReadId, Option<LogIndex>)>,
    /// The leader has begun to transfer its leadership.
    pub began_transfer: bool,
    /// Oldest first.
    pub role_changes: Vec<RoleChange>,
    /// The first error after which the node must stop.
    pub fatal: Option<FatalError>,
}

/// The time and the outputs of one call of the replica.
pub(crate) struct Step<'a> {
    pub now: Nanos,
    pub out: &'a mut Vec<Action>,
    pub consequences: Consequences,
    /// Events that parts have for Raft. Raft receives all of them before the call returns.
    for_raft: VecDeque<Event>,
}

impl<'a> Step<'a> {
    pub const fn new(now: Nanos, out: &'a mut Vec<Action>) -> Self {
        let consequences = Consequences {
            answer: Ok(None),
            reads: Vec::new(),
            began_transfer: false,
            role_changes: Vec::new(),
            fatal: None,
        };
        Self { now, out, consequences, for_raft: VecDeque::new() }
    }

    /// Queues an event. Raft may be in the middle of another one.
    pub fn tell_raft(&mut self, event: Event) {
        self.for_raft.push_back(event);
    }

    pub fn next_for_raft(&mut self) -> Option<Event> {
        self.for_raft.pop_front()
    }

    pub fn fail(&mut self, fatal: FatalError) {
        self.consequences.fatal.get_or_insert(fatal);
    }
}
