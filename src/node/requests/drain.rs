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

use crate::Action;
use crate::replica::disk::data_dir::State;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::types::error_reply;
use beachdb_base::{Nanos, NodeId, Term};
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, Opcode};
use beachdb_raft as raft;
use beachdb_raft::{LogStore, Role};

/// Election timeouts that requests wait for a leader that answers. An election takes two at most,
/// unless votes are split.
pub(crate) const PATIENCE_TIMEOUTS: u64 = 3;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Moving {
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

impl Moving {
    /// Whether leadership moves.
    pub const fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// When this node last lost sight of a leader.
    pub const fn lost_at(&self) -> Option<Nanos> {
        self.lost_at
    }

    /// When it is given up at the latest.
    pub const fn until(&self) -> Option<Nanos> {
        self.until
    }
}

impl Requests {
    /// Nothing is proposed any more, and after the handover nothing is applied.
    pub(crate) fn answer_writes_in_doubt<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        for ticket in self.forwarding.take_waiting().into_iter().chain(self.writes.take_turn()) {
            let refused = replica.refuse_in_doubt(ticket.opcode);
            self.admission.end(now, &ticket, refused, out);
        }
        if !matches!(replica.space.data_dir.state, State::Lost { hands_over: false, .. }) {
            return;
        }
        for ticket in
            self.writes.take_undecided().into_iter().chain(self.forwarding.take_undecided())
        {
            let message = format!(
                "this node has lost its data directory, and the write may or may not have been applied: {}",
                replica.space.data_dir.lost().unwrap_or_default()
            );
            let unknown = proto::Effect::lost(ticket.opcode);
            let response = error_reply(ErrorCode::Internal, unknown, message);
            self.admission.end(now, &ticket, response, out);
        }
    }

    /// Answers the reads of a member that wait for a leader: after the handover it hears none.
    pub(crate) fn answer_reads_in_doubt<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let is_out = matches!(replica.space.data_dir.state, State::Lost { hands_over: false, .. });
        if !is_out || replica.confirms_reads_alone() {
            return;
        }
        for ticket in self.reads.take_waiting() {
            let refused = replica.refuse_in_doubt(ticket.opcode);
            self.admission.end(now, &ticket, refused, out);
        }
    }

    /// Asks the other voters to lead, one after the other, until one does or all were asked.
    pub(crate) fn go_on_handing_over<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if !replica.space.data_dir.hands_over() {
            return;
        }
        self.look_who_leads(replica, now);
        if !self.moving.is_on() {
            self.give_away(replica, now, out);
        }
        if !self.moving.is_on()
            && let State::Lost { hands_over, .. } = &mut replica.space.data_dir.state
        {
            *hands_over = false;
            log::warn!("directory: this node no longer takes part in its cluster");
        }
    }

    /// Raft has begun to give leadership away, or lost sight of the leader.
    pub(crate) fn leadership_moves<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) {
        let raft = &replica.config.raft;
        self.moving.until = Some(now.plus(raft.election_timeout_ns).plus(raft.heartbeat_ns));
    }

    /// Whether this node is about to stop and has not handed over leadership yet. The driver
    /// accepts clients until then, because other nodes still send them here.
    #[must_use]
    pub(crate) fn is_handing_over<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
    ) -> bool {
        replica.phase == Phase::Draining && self.moving.is_on()
    }

    /// Goes on with a move of leadership and with the drain; called after every event.
    pub(crate) fn drain<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.look_who_leads(replica, now);
        if replica.phase == Phase::Draining && !self.moving.is_on() {
            self.give_away(replica, now, out);
            if !self.moving.is_on() && !self.admission.anybody_waits() {
                replica.phase = Phase::Closing;
                replica.log.close();
                replica.log.kick();
            }
        }
        if replica.phase == Phase::Closing && replica.space.log_is_full() {
            // Without its final watermark the log opens as after a crash.
            replica.phase = Phase::Stopped;
            out.push(Action::Drained);
        }
    }

    fn look_who_leads<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) {
        let known = replica.raft.leader().is_some();
        if !known && self.moving.known {
            self.moving.lost_at = Some(now);
            if !self.moving.is_on() {
                self.leadership_moves(replica, now);
            }
        }
        self.moving.known = known;
        let Some(until) = self.moving.until else { return };
        let decided = match replica.raft.role() {
            Role::Leader => replica.raft.status().transfer.is_none(),
            // A removed node never learns of the next leader.
            _ => known || !replica.is_member(),
        };
        if decided || now >= until {
            self.moving.until = None;
        }
    }

    /// Asks the next of the other voters to lead, if this node does.
    fn give_away<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if replica.raft.role() != Role::Leader {
            return;
        }
        let term = replica.raft.term();
        if self.moving.asked.0 != term {
            self.moving.asked = (term, Vec::new());
        }
        let Some(next) = replica.next_successor(&self.moving.asked.1) else { return };
        self.moving.asked.1.push(next);
        self.step_raft(replica, now, raft::Event::Transfer(Some(next)), out);
        if let Some(refusal) = replica.refusal.take() {
            log::info!(
                "drain: cannot transfer leadership to={next} reason={:?}",
                refusal.to_string()
            );
        }
        replica.kick_log(now);
    }

    /// Whether reads wait until the leader is known: no node could confirm an index now.
    pub(crate) fn reads_wait<L: LogStore, S: StateMachine>(&self, replica: &Replica<L, S>) -> bool {
        self.moving.is_on()
            && replica.raft.role() != Role::Leader
            && replica.raft.leader().is_none()
    }

    /// Whether a request that arrives now waits until it is known who leads.
    pub(crate) fn waits_for_leader<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        opcode: Opcode,
    ) -> bool {
        let waits = matches!(replica.phase, Phase::Running | Phase::Draining);
        waits && self.moving.is_on() && opcode.is_write() && opcode != Opcode::Admin
    }

    /// Answers the writes that waited for a leader on a node that is about to stop and does not
    /// lead any more.
    pub(crate) fn refuse_turn<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        for ticket in self.writes.take_turn() {
            let refused = replica.refuse_stopping(ticket.opcode);
            self.admission.end(now, &ticket, refused, out);
        }
    }

    /// Answers those of the waiting writes whose deadline has passed.
    pub(crate) fn expire_turn<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        for ticket in self.writes.take_late(now) {
            self.expired_in_queue(replica, now, &ticket, out);
            self.admission.finish(&ticket);
        }
    }
}
