//! [`Members`]: an operator's commands that change the members or the leader.
//!
//! A change of the membership is a log entry, and is answered when it is applied. A transfer is
//! answered when another node is known to lead, or when this node stops waiting. It succeeds if the
//! new leader is the requested node, or if the operator named none. After a failure, the effect is
//! unknown: the request to the successor may still arrive and make it campaign. If the operator
//! named no node, the leader asks the voters in turn, because the first one may be unable to lead,
//! for example without space.
//!
//! Raft's refusals become these replies, all with the effect *not applied*:
//!
//! - `NOT_LEADER`: this node does not lead.
//! - `BUSY`, with a time to retry: a transfer or a change is in flight, nothing of this term is
//!   committed, the learner lags, too much is uncommitted, or no majority would be left.
//! - `BAD_REQUEST`: the member is unknown or exists already, or the change is impossible.
//!
//! An operator adds a node by its address. Only the node knows its incarnation and its client
//! address, so the driver asks it first:
//!
//! ```text
//! ADMIN add(2, "b:7401") ─► Action::Introduce ─► the server's handshake ─► Event::Introduced
//!                        ─► entry ─► applied ─► reply
//!
//! no Event::Introduced before the deadline ─► not applied
//! ```
//!
//! The driver asks even if the number belongs to a silent member, and the refusal comes afterwards.
//! So `beachctl member replace` learns whether the new incarnation can be added before it removes
//! the old one.

use crate::replica::Phase;
use crate::replica::machine::MachineState;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::access;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::leadership::next_successor;
use crate::requests::writes::propose_refused;
use crate::types::error_reply;
use crate::{Action, Admin};
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{Member, MemberRole, Nanos, NodeId, ReplicaId};
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Response};
use beachdb_raft as raft;
use beachdb_raft::Raft;
use beachdb_raft::{Change, LogStore, Role};

/// A transfer of leadership that is in progress.
#[derive(Debug)]
struct Handover {
    ticket: Ticket,
    /// The node that is to lead; `None`: any other.
    to: Option<NodeId>,
    /// The nodes that were asked.
    asked: Vec<NodeId>,
}

/// A node that the driver asks for its identity, so that it can be added.
#[derive(Debug)]
struct Introduction {
    ticket: Ticket,
    token: u64,
    node: NodeId,
    address: String,
}

/// The changes of members and of the leader for which operators wait.
#[derive(Debug, Default)]
pub(crate) struct Members {
    handover: Option<Handover>,
    introduction: Option<Introduction>,
    /// The number of introductions so far, from which each gets its token.
    introductions: u64,
}

impl Members {
    /// An operator's command.
    pub fn admin(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        arrival: &Arrival,
        command: Admin,
    ) {
        let admitted = self
            .check_admin(cx, requests, &command)
            .and_then(|()| cx.admission.admit(cx.now, arrival));
        let ticket = match admitted {
            Ok(ticket) => ticket,
            Err(refused) => {
                return cx.reply_unadmitted(arrival, refused);
            }
        };
        match command {
            Admin::Transfer(to) => self.transfer(cx, requests, ticket, to),
            Admin::AddLearner(member) => {
                requests.propose_command(
                    cx,
                    ticket,
                    raft::Event::ProposeChange(Change::AddLearner(member)),
                );
            }
            Admin::Promote(node) => self.change_member(cx, requests, ticket, node, Change::Promote),
            Admin::Remove(node) => self.change_member(cx, requests, ticket, node, Change::Remove),
        }
        cx.replica.kick_log(cx.now);
    }

    /// Makes the driver ask the node at `address` for its identity.
    pub fn introduce(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        arrival: &Arrival,
        node: NodeId,
        address: &str,
    ) -> Result<(), Response> {
        let not_applied = proto::Effect::NotApplied;
        if cx.replica.raft().role() != Role::Leader {
            return Err(cx.no_leader(arrival.opcode));
        }
        let members = cx.replica.raft().membership();
        let is_member = members.member(node).is_some();
        if is_member && hears(cx.replica.raft(), node) {
            // A handshake would close the link on which the member receives the log, because it
            // keeps one link to each node.
            let message =
                format!("node {node} is already a member, and it responds; remove it first");
            return Err(error_reply(ErrorCode::BadRequest, not_applied, message));
        }
        if !is_member && members.members().count() >= MAX_MEMBERS {
            let message =
                format!("the cluster already has {MAX_MEMBERS} members, which is the maximum");
            return Err(error_reply(ErrorCode::BadRequest, not_applied, message));
        }
        if let Some(other) = &self.introduction {
            let message = format!(
                "another node is being added, node {} at {}; retry",
                other.node, other.address
            );
            return Err(cx.admission.busy(
                not_applied,
                BusyReason::Turn,
                crate::replica::raft::peers::NO_LEADER_RETRY_MS,
                message,
            ));
        }
        let ticket = cx.admission.admit(cx.now, arrival)?;
        self.introductions += 1;
        let token = self.introductions;
        let address = address.to_owned();
        cx.out.push(Action::Introduce { token, node, address: address.clone() });
        self.introduction = Some(Introduction { ticket, token, node, address });
        Ok(())
    }

    /// The driver has asked the node, or could not.
    pub fn introduced(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        token: u64,
        result: Result<Member, String>,
    ) {
        let Some(asked) = self.introduction.take_if(|asked| asked.token == token) else { return };
        let Introduction { ticket, node, address, .. } = asked;
        let found = result.and_then(|member| match member.replica.node {
            found if found != node => Err(format!("this address belongs to node {found}")),
            _ => match member.check() {
                Ok(()) => Ok(Member { role: MemberRole::Learner, ..member }),
                Err(e) => Err(e.to_string()),
            },
        });
        match found {
            Ok(member) if cx.admission.is_open(&ticket) => {
                match check_admin_again(cx, requests, &ticket) {
                    Ok(()) => {
                        requests.propose_command(
                            cx,
                            ticket,
                            raft::Event::ProposeChange(Change::AddLearner(member)),
                        );
                    }
                    Err(refused) => cx.end(&ticket, refused),
                }
            }
            // The operator no longer waits.
            Ok(_) => cx.admission.finish(&ticket),
            Err(why) => {
                let is_member = cx.replica.raft().membership().member(node).is_some();
                let also = if is_member { "; it is already a member" } else { "" };
                let message = format!("node {node} at {address} cannot be added: {why}{also}");
                let refused = ticket.refusal(ErrorCode::BadRequest, message);
                cx.end(&ticket, refused);
            }
        }
    }

    /// The server is shutting down: no node is added any more.
    pub fn cancel_introduction(&mut self, cx: &mut Context<impl LogStore, impl StateMachine>) {
        if let Some(Introduction { ticket, .. }) = self.introduction.take() {
            let refused = ticket.refusal(ErrorCode::ShuttingDown, "the server is shutting down");
            cx.end(&ticket, refused);
        }
    }

    fn check_admin(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        command: &Admin,
    ) -> Result<(), Response> {
        let not_applied = proto::Effect::NotApplied;
        if cx.replica.phase() != Phase::Running {
            let message = "the server is shutting down";
            return Err(error_reply(ErrorCode::ShuttingDown, not_applied, message));
        }
        if cx.replica.raft().role() != Role::Leader {
            return Err(cx.no_leader(Opcode::Admin));
        }
        check_forwarded_users(cx, requests)?;
        if matches!(command, Admin::Transfer(_)) && self.handover.is_some() {
            let message = "a leadership transfer is already in progress".to_owned();
            return Err(cx.admission.busy(
                not_applied,
                BusyReason::Turn,
                crate::replica::raft::peers::NO_LEADER_RETRY_MS,
                message,
            ));
        }
        Ok(())
    }

    fn change_member(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        ticket: Ticket,
        node: NodeId,
        change: impl FnOnce(ReplicaId) -> Change,
    ) {
        match cx.replica.raft().membership().member(node).map(|member| member.replica) {
            Some(member) => {
                requests.propose_command(cx, ticket, raft::Event::ProposeChange(change(member)))
            }
            None => {
                let message = format!("node {node} is not a member of the cluster");
                let refused = ticket.refusal(ErrorCode::BadRequest, message);
                cx.end(&ticket, refused);
            }
        }
    }

    fn transfer(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        ticket: Ticket,
        to: Option<NodeId>,
    ) {
        match requests.step_raft(cx, raft::Event::Transfer(to)) {
            Err(refusal) => {
                let refused = propose_refused(cx, Opcode::Admin, &refusal);
                cx.end(&ticket, refused);
            }
            Ok(_) => {
                let asked =
                    cx.replica.raft().status().transfer.map(|to| to.node).into_iter().collect();
                self.handover = Some(Handover { ticket, to, asked });
            }
        }
    }

    /// Asks the next voter, if any node may lead and the last one did not take over.
    fn ask_next_successor(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        let Some(Handover { ticket, to: None, asked }) = &self.handover else { return };
        let is_over = cx.replica.raft().role() == Role::Leader
            && cx.replica.raft().status().transfer.is_none();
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
    pub fn check_handover(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        self.ask_next_successor(cx, requests);
        let Some(Handover { ticket, to, .. }) = &self.handover else { return };
        let leads = cx.replica.raft().role() == Role::Leader;
        let other = cx.replica.raft().leader().filter(|_| !leads);
        let response = if let Some((other, to)) = other.zip(*to).filter(|(o, to)| o.node != *to) {
            // The request to the chosen successor may still arrive.
            let node = other.node;
            Response::Error(ErrorReply {
                leader: cx.replica.client_address(node).unwrap_or("").to_owned(),
                ..ErrorReply::new(
                    ErrorCode::NotLeader,
                    proto::Effect::Unknown,
                    format!(
                        "node {node} became the leader instead of node {to}: ask node {node} to transfer leadership"
                    ),
                )
            })
        } else if other.is_some() {
            let index = cx.replica.machine().applied().0;
            let seq = cx.replica.machine().last_seq();
            Response::Written { index, first_seq: seq, last_seq: seq }
        } else if leads && cx.replica.raft().status().transfer.is_none() {
            let message = "the leadership transfer timed out. This node still leads, but the transfer may yet complete. A node with a full disk, \
                 or one that has stopped applying entries, declines leadership: run beachctl doctor";
            error_reply(ErrorCode::DeadlineExceeded, proto::Effect::Unknown, message)
        } else if ticket.deadline <= cx.now {
            ticket.expired(cx.now, proto::Effect::Unknown)
        } else {
            return;
        };
        let Some(Handover { ticket, .. }) = self.handover.take() else { return };
        cx.end(&ticket, response);
    }
}

impl<L: LogStore, S: MachineState> Feature<L, S> for Members {
    /// Answers an operator whose deadline passed while a node was asked; returns the deadline of
    /// one who waits.
    fn expire(&mut self, cx: &mut Context<L, S>) -> Nanos {
        let late = self.introduction.take_if(|asked| asked.ticket.deadline <= cx.now);
        if let Some(Introduction { ticket, node, address, .. }) = late {
            let message = format!("node {node} at {address} did not answer in time");
            let refused = ticket.refusal(ErrorCode::DeadlineExceeded, message);
            cx.end(&ticket, refused);
        }
        // `check_handover` answers a transfer.
        let handover = self.handover.iter().map(|handover| &handover.ticket);
        let waiting = self.introduction.iter().map(|asked| &asked.ticket).chain(handover);
        waiting.map(|ticket| ticket.deadline).fold(Nanos::MAX, Nanos::min)
    }
}

/// Authorizes an admin's command again after it has waited for another node or for a job.
pub(super) fn check_admin_again(
    cx: &mut Context<impl LogStore, impl MachineState>,
    requests: &Requests,
    ticket: &Ticket,
) -> Result<(), Response> {
    check_forwarded_users(cx, requests)?;
    access::check_admin_again(cx, ticket)
}

/// Refuses an admin's command while another node may have acknowledged a change of users that this
/// leader has not applied.
fn check_forwarded_users(
    cx: &mut Context<impl LogStore, impl MachineState>,
    requests: &Requests,
) -> Result<(), Response> {
    match requests.writes().awaits_user_change(cx) {
        true => Err(access::users_unknown(cx, Opcode::Admin)),
        false => Ok(()),
    }
}

/// Whether `node` is this leader, or a member that it has heard recently.
fn hears(raft: &Raft, node: NodeId) -> bool {
    let heard = |f: &raft::FollowerStatus| f.replica.node == node && f.recent;
    node == raft.id().node || raft.status().followers.iter().any(heard)
}
