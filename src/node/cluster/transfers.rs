//! [`Transfers`]: an operator's command that transfers the leadership.
//!
//! A transfer is answered when another node is known to lead, or when this node stops waiting. It
//! succeeds if the new leader is the requested node, or if the operator named none. After a
//! failure, the effect is unknown: the request to the successor may still arrive and make it
//! campaign. If the operator named no node, the leader asks the voters in turn, because the first
//! one may be unable to lead, for example without space.

use super::commands;
use super::commands::{busy, check_leader};
use crate::replica::Phase;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::leadership::next_successor;
use crate::requests::table::{State, Ticket};
use crate::requests::writes::propose_refused;
use beachdb_base::{NodeId, Term};
use beachdb_proto::{self as proto, ErrorCode, Opcode, Refusal, Reply};
use beachdb_raft::{self as raft};
use std::rc::Rc;

/// A transfer of leadership that is in progress.
#[derive(Debug)]
struct Handover {
    ticket: Ticket,
    /// The node that is to lead; `None`: any other.
    to: Option<NodeId>,
    /// The nodes that were asked.
    asked: Vec<NodeId>,
}

/// The transfer for which an operator waits.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    handover: Option<Handover>,
    chosen_term: Term,
}

impl Transfers {
    /// The term that the last successful transfer has begun.
    pub const fn chosen_term(&self) -> Term {
        self.chosen_term
    }

    /// Begins a transfer to this voter, or to any other one.
    pub fn begin(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        ticket: &Ticket,
        to: Option<NodeId>,
    ) -> Result<(), Refusal> {
        check_leader(cx, requests)?;
        if self.handover.is_some() {
            return Err(busy(cx, "a leadership transfer is already in progress"));
        }

        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        match requests.step_raft(cx, raft::Event::Transfer(to)) {
            Err(refusal) => {
                let refused = propose_refused(cx, Opcode::Admin, &refusal);
                cx.finish(&ticket, refused);
            }
            Ok(_) => {
                ticket.set_state(State::Started);
                let asked =
                    cx.replica.raft().status().transfer.map(|to| to.node).into_iter().collect();
                self.handover = Some(Handover { ticket, to, asked });
            }
        }
        cx.replica.kick_log(cx.now);
        Ok(())
    }

    /// Asks the next voter, if any node may lead and the last one did not take over.
    fn ask_next_successor(&mut self, cx: &mut Context, requests: &mut Requests) {
        let Some(Handover { ticket, to: None, asked }) = &self.handover else { return };
        let is_over = cx.replica.leads() && cx.replica.raft().status().transfer.is_none();
        // A leader that is about to stop asks them all anyway.
        if !is_over || cx.replica.phase() != Phase::Running || ticket.deadline <= cx.now {
            return;
        }
        let Some(next) = next_successor(cx.replica.raft(), asked) else { return };
        if let Some(handover) = &mut self.handover {
            handover.asked.push(next);
        }
        requests.tell_raft(cx, raft::Event::Transfer(Some(next)));
        cx.replica.kick_log(cx.now);
    }

    /// Answers a transfer that has ended. Called after every event.
    pub fn check_handover(&mut self, cx: &mut Context, requests: &mut Requests) {
        self.ask_next_successor(cx, requests);
        let Some(Handover { ticket, to, .. }) = &self.handover else { return };
        let leads = cx.replica.leads();
        let other = cx.replica.raft().leader().filter(|_| !leads);
        let response = if let Some((other, to)) = other.zip(*to).filter(|(o, to)| o.node != *to) {
            // The request to the chosen successor may still arrive.
            let node = other.node;
            let message = format!(
                "node {node} became the leader instead of node {to}: ask node {node} to transfer leadership"
            );
            cx.not_leader(proto::Effect::Unknown, message).into()
        } else if other.is_some() {
            self.chosen_term = cx.replica.raft().term();
            Reply::Done(commands::done(cx))
        } else if leads && cx.replica.raft().status().transfer.is_none() {
            let message = "the leadership transfer timed out. This node still leads, but the transfer may yet complete. A node with a full disk, \
                 or one that has stopped applying entries, declines leadership: run beachctl doctor";
            Refusal::new(ErrorCode::DeadlineExceeded, proto::Effect::Unknown, message).into()
        } else {
            if cx.cancel_if_late(ticket) {
                self.handover = None;
            }
            return;
        };
        let Some(Handover { ticket, .. }) = self.handover.take() else { return };
        cx.finish(&ticket, response);
    }
}
