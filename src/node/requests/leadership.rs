//! [`Leadership`]: how requests wait during a change of leaders, and while a node stops. SIGTERM
//! and SIGINT become [`Event::Drain`](crate::Event::Drain).
//!
//! A *move* of leadership begins when a leader starts a transfer, or when a node loses its leader.
//! It ends when a leader is known. It lasts at most one election timeout, plus the heartbeat at
//! which Raft abandons a transfer.
//!
//! ```text
//!           Drain              no client waits, and
//!  RUNNING ────────▶ DRAINING ── leadership does not move ──▶ CLOSING ────────▶ STOPPED
//!                    │      ▲                                 the log writes    Action::Drained
//!   leads, and there │      │ another node leads, or none     its watermark
//!   are other voters ▼      │ did within an election timeout
//!                   (moving)
//!
//!  state      a new write                              a new read
//!  ────────   ──────────────────────────────────────   ─────────────────────────────────
//!  RUNNING    is proposed or forwarded                 is served
//!  moving     waits, then as in the next state         waits if no node leads;
//!                                                      SHUTTING_DOWN if the node drains
//!  DRAINING   NOT_LEADER with the leader's address,    SHUTTING_DOWN
//!             or SHUTTING_DOWN
//!  CLOSING,   as in DRAINING, or is ignored            as in DRAINING
//!  STOPPED
//! ```
//!
//! A request that was admitted before the drain is answered as usual. A write is answered by its
//! entry, whichever leader commits it.
//!
//! # Invariants
//! - Leadership moves first (pitfall 53): the node asks a successor before it waits for anything
//!   else. So the pause lasts as long as a requested election, and not as long as a timeout.
//! - Writes that were admitted before the drain are proposed before it, and the successor has them
//!   before it is asked to lead. They are answered when their entries are applied here, even after
//!   this node has stepped down (`writes`, *orphans*).
//! - While leadership moves, a request is neither served nor refused. Afterwards, a write is
//!   proposed here or forwarded to the new leader, and a read is served. So a client sees one pause
//!   for the election, and does not have to guess when to retry.
//! - A leader that is being removed proposes nothing after its removal: the next leader would
//!   commit the entry, and this node would not learn of it.
//! - At [`Action::Drained`](crate::Action::Drained), every earlier request has been answered,
//!   unless its client has left. Later requests have no effect. The server's goodbye to its clients
//!   relies on this.
//! - A draining leader offers leadership to each reachable voter in turn, until one leads. The
//!   voter with the longest log comes first. A voter may be dead, or unable to lead because it has
//!   no space. A node that becomes the leader while it drains does the same.
//!
//! # What it does not do
//! It does not limit the time of the whole drain, which requests with long deadlines may prolong.
//! The server does, with its setting `drain-timeout`.

use crate::NodeConfig;
use crate::requests::context::Context;
use beachdb_base::{Nanos, NodeId, ReplicaId, Term};
use beachdb_raft::{FollowerStatus, ProgressState, Raft, Role};
use std::cmp::Reverse;

use crate::replica::{Phase, Replica};
use beachdb_proto::Opcode;

/// Election timeouts that requests wait for a leader that answers. An election takes two at most,
/// unless votes are split.
pub(crate) const PATIENCE_TIMEOUTS: u64 = 3;

/// Whether leadership moves, as far as this node can tell.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The latest end of the present move. During a move, leadership is being transferred, or the
    /// leader is unknown.
    until: Option<Nanos>,
    /// A leader was known after the last event.
    known: bool,
    /// When this node last lost its leader; `None`: never since it started.
    lost_at: Option<Nanos>,
    /// The nodes that this node has asked to lead while it drains, and in which term.
    asked: (Term, Vec<NodeId>),
}

impl Leadership {
    pub const fn is_moving(&self) -> bool {
        self.until.is_some()
    }

    /// Whether this node has known a leader within the last `ns`, as of the last event.
    pub fn had_leader_within(&self, now: Nanos, ns: u64) -> bool {
        self.known || self.lost_at.is_some_and(|at| now.since(at) < ns)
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
    pub fn update(&mut self, replica: &Replica, now: Nanos) {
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

/// The reachable voter with the longest log, apart from those that were asked to lead. A
/// tie-breaker comes after the voters that keep up.
pub(crate) fn next_successor(raft: &Raft, asked: &[NodeId]) -> Option<NodeId> {
    let status = raft.status();
    let left = |f: &&FollowerStatus| f.voter && f.recent && !asked.contains(&f.replica.node);
    let rank = |f: &&FollowerStatus| {
        let is_preferred = f.state == ProgressState::Replicate && !raft.is_tie_breaker(f.replica);
        (is_preferred, f.matched, Reverse(f.replica.node))
    };
    let next = status.followers.iter().filter(left).max_by_key(rank);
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
pub(crate) fn reads_wait(cx: &Context) -> bool {
    cx.leadership.is_moving() && !cx.replica.leads() && cx.replica.raft().leader().is_none()
}

/// Whether a request that arrives now waits until it is known who leads.
pub(crate) fn waits_for_leader(cx: &Context, opcode: Opcode) -> bool {
    let waits = matches!(cx.replica.phase(), Phase::Running | Phase::Draining);
    waits && cx.leadership.is_moving() && opcode.is_write() && opcode != Opcode::Admin
}

/// Whether this node, which does not lead, can reach the leader with a proposal.
pub(crate) fn path(cx: &Context) -> Path {
    // A forwarded write is answered by this node's own apply step.
    if !cx.replica.accepts_writes() || cx.replica.is_stopping() || !cx.replica.is_member() {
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
    match is_current && cx.replica.peers().is_linked(leader) {
        true => Path::Open(leader),
        false => Path::Blocked(Nanos::MAX),
    }
}

/// Whether it is worth waiting until this node, which does not lead, can propose something.
pub(crate) fn may_reach_leader(cx: &Context) -> bool {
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
