//! How requests wait out a change of leaders, and how a node stops: SIGTERM and SIGINT become
//! [`Event::Drain`](crate::Event::Drain).
//!
//! Leadership *moves* from when a leader begins to give it away, or a node loses sight of its
//! leader, until a leader is known, and for one election timeout (and the heartbeat at which raft
//! gives a transfer up) at most.
//!
//! ```text
//!             Drain                          nobody waits for an answer,
//!  RUNNING ───────────▶ DRAINING ──────────── and no move of leadership ────▶ CLOSING ──────▶ STOPPED
//!                       │      ▲                                          the log writes    Action::Drained
//!      leads, and there │      │ another one leads; or nobody took         its watermark
//!      are other voters ▼      │ it within an election timeout
//!                      (moving)
//!
//!  what arrives            RUNNING        moving                        DRAINING            CLOSING, STOPPED
//!  ─────────────────────   ────────────   ───────────────────────────   ─────────────────   ─────────────────
//!  write                   proposed, or   waits, then as in the state   NOT_LEADER with     the same, or
//!                          forwarded      that follows                  the leader, or      not looked at
//!                                                                       SHUTTING_DOWN
//!  read                    served         waits if nobody leads;        SHUTTING_DOWN       the same
//!                                         SHUTTING_DOWN when the
//!                                         node drains
//!  admitted before Drain                  answered as ever: a write by its entry, whoever commits it
//! ```
//!
//! # Invariants
//! - Leadership moves first (pitfall 53): the successor is asked before anything else is waited
//!   for, so the pause is as long as a requested election, and not as a timeout.
//! - Writes that were admitted before the drain are proposed before it, and the successor has them
//!   before it is asked to lead. They are answered when their entries are applied here, even after
//!   this node has stepped down (`writes`, *orphans*).
//! - While leadership moves a request is neither served nor refused: a write is then proposed here
//!   after all, or forwarded to the leader that is known by then, and a read is served. So a client
//!   meets one pause, as long as the election is, and does not have to guess when to come back.
//! - A leader that is being removed proposes nothing after its removal: the next leader would
//!   commit the entry, and this node would not learn of it.
//! - Every request that came before [`Action::Drained`] has been answered then, unless its client
//!   left; what comes later has no effect. The server's goodbye to its clients rests on this.
//! - Of a draining leader every voter that it hears is asked to lead, one after the other, until
//!   one does: the one with most of the log first. One that is asked may be unable to (it has no
//!   space), or just dead. So does a node that becomes leader while it drains.
//!
//! # What it does not do
//! Bound the drain as a whole: requests with long deadlines may keep it waiting. The server does
//! ([`drain-timeout`]).
//!
//! [`drain-timeout`]: beachdb_server

use crate::NodeConfig;
use crate::replica::machine::MachineState;
use crate::requests::context::Context;
use beachdb_base::ReplicaId;
use beachdb_raft::{FollowerStatus, Raft};
use std::cmp::Reverse;

use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use beachdb_base::{Nanos, NodeId, Term};
use beachdb_proto::Opcode;
use beachdb_raft::{LogStore, Role};

/// Election timeouts that requests wait for a leader that answers. An election takes two at most,
/// unless votes are split.
pub(crate) const PATIENCE_TIMEOUTS: u64 = 3;

/// Whether leadership moves, as far as this node can tell.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// Leadership is being transferred to another voter, or its holder is unknown, until then at
    /// most.
    until: Option<Nanos>,
    /// A leader was known after the last event.
    known: bool,
    /// When this node last lost sight of a leader; `None`: never since it started.
    lost_at: Option<Nanos>,
    /// The nodes that this node has asked to lead while it drains, and in which term.
    asked: (Term, Vec<NodeId>),
}

impl Leadership {
    pub const fn is_moving(&self) -> bool {
        self.until.is_some()
    }

    /// When the move is given up at the latest.
    pub const fn until(&self) -> Option<Nanos> {
        self.until
    }

    /// Raft has begun to transfer leadership, or has lost the leader.
    pub const fn begin_move(&mut self, config: &NodeConfig, now: Nanos) {
        self.until = Some(now.plus(config.raft.election_timeout_ns).plus(config.raft.heartbeat_ns));
    }

    /// Begins or ends a move, by what Raft knows of the leader now.
    pub fn update(&mut self, replica: &Replica<impl LogStore, impl MachineState>, now: Nanos) {
        let known = replica.raft().leader().is_some();
        if !known && self.known {
            self.lost_at = Some(now);
            if !self.is_moving() {
                self.begin_move(replica.config(), now);
            }
        }
        self.known = known;
        let Some(until) = self.until else { return };
        let decided = match replica.raft().role() {
            Role::Leader => replica.raft().status().transfer.is_none(),
            // A removed node never learns of the next leader.
            _ => known || !replica.is_member(),
        };
        if decided || now >= until {
            self.until = None;
        }
    }

    /// The next voter to ask, if this node leads and is about to stop. Each is asked once a term.
    pub fn next_to_ask(&mut self, raft: &Raft) -> Option<NodeId> {
        if raft.role() != Role::Leader {
            return None;
        }
        if self.asked.0 != raft.term() {
            self.asked = (raft.term(), Vec::new());
        }
        next_successor(raft, &self.asked.1).inspect(|next| self.asked.1.push(*next))
    }
}

/// The reachable voter with the longest log, apart from those that were asked to lead.
pub(crate) fn next_successor(raft: &Raft, asked: &[NodeId]) -> Option<NodeId> {
    let status = raft.status();
    let left = |f: &&FollowerStatus| f.voter && f.recent && !asked.contains(&f.replica.node);
    let next =
        status.followers.iter().filter(left).max_by_key(|f| (f.matched, Reverse(f.replica.node)));
    next.map(|f| f.replica.node)
}

/// Whether a node that does not lead can forward writes.
#[derive(Clone, Copy)]
pub(crate) enum Path {
    /// To this leader.
    Open(ReplicaId),
    /// Not now, but writes may wait until this time.
    Blocked(Nanos),
    /// Clients must use another node.
    Closed,
}

/// Whether reads wait until the leader is known: no node could confirm an index now.
pub(crate) fn reads_wait(cx: &Context<impl LogStore, impl MachineState>) -> bool {
    cx.leadership.is_moving()
        && cx.replica.raft().role() != Role::Leader
        && cx.replica.raft().leader().is_none()
}

/// Whether a request that arrives now waits until it is known who leads.
pub(crate) fn waits_for_leader(
    cx: &Context<impl LogStore, impl MachineState>,
    opcode: Opcode,
) -> bool {
    let waits = matches!(cx.replica.phase(), Phase::Running | Phase::Draining);
    waits && cx.leadership.is_moving() && opcode.is_write() && opcode != Opcode::Admin
}

/// Whether this node, which does not lead, can reach the leader with a proposal.
pub(crate) fn path(cx: &Context<impl LogStore, impl MachineState>) -> Path {
    // The answer comes from this node's own apply.
    let cannot_apply = cx.replica.is_read_only() || cx.replica.serves_badly();
    if cannot_apply || cx.replica.is_stopping() || !cx.replica.is_member() {
        return Path::Closed;
    }
    let Some(leader) = cx.replica.raft().leader() else {
        let until = cx.leadership.lost_at.map(|at| at.plus(patience_ns(cx.replica.config())));
        return until.map_or(Path::Closed, Path::Blocked);
    };
    // With an entry of the leader's term, this node has applied all earlier changes of users,
    // and decided all earlier writes.
    let is_in_term = cx.replica.machine().applied().1 == cx.replica.raft().term()
        || beachdb_base::planted!(ProposesAgainEarly);
    let is_current = is_in_term && cx.replica.has_caught_up() && cx.replica.knows_users();
    match cx.replica.peers().knows_proposals(leader) {
        Some(false) => Path::Closed,
        Some(true) if is_current => Path::Open(leader),
        _ => Path::Blocked(Nanos::MAX),
    }
}

/// Whether it is worth waiting until this node, which does not lead, can propose something.
pub(crate) fn may_reach_leader(cx: &Context<impl LogStore, impl MachineState>) -> bool {
    match path(cx) {
        Path::Open(_) => true,
        Path::Blocked(until) => cx.now < until,
        Path::Closed => false,
    }
}

/// How long requests wait for a leader that answers.
pub(crate) const fn patience_ns(config: &NodeConfig) -> u64 {
    PATIENCE_TIMEOUTS * config.raft.election_timeout_ns
}
