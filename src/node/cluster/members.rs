//! Changes of the cluster that an operator asks for: members, and who leads.
//!
//! A change of the membership is an entry like any other and is answered when it is applied. A
//! transfer is answered when the node that was wanted is known to lead (any other one, if none was
//! named), when another one does, or when this one has stopped waiting for that. It may still
//! happen later: the word to the successor may be on its way, and makes it campaign when it
//! arrives. So the effect is unknown then. If none was named, the voters are asked one after the
//! other: the first one may be unable to lead, as without space.
//!
//! | refusal of raft | answer |
//! |---|---|
//! | does not lead | `NOT_LEADER`, not applied |
//! | transferring, change in flight, nothing of this term committed, learner behind, too much uncommitted, no majority left | `BUSY` with a hint, not applied |
//! | unknown member, is a member already, impossible | `BAD_REQUEST`, not applied |
//!
//! A node is added by its address. Which life of it is there, and where clients reach it, it says
//! itself, so the driver asks it first:
//!
//! ```text
//! ADMIN add(2, "b:7401") ─► Action::Introduce ─► (the server shakes hands) ─► Event::Introduced ─► entry ─► applied ─► reply
//!                                                   nothing of it came before the deadline: not applied
//! ```
//!
//! So it is with the number of a member that is silent, which is refused last.
//! `beachctl member replace` learns by that whether the new life of a node can be added, before it
//! removes the old one.

use crate::cluster::Cluster;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::types::error_reply;
use crate::{Action, Admin};
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{Member, MemberRole, Nanos, NodeId, ReplicaId};
use beachdb_proto as proto;
use beachdb_proto::{AdminRequest, ErrorCode, ErrorReply, Opcode, Response};
use beachdb_raft as raft;
use beachdb_raft::{Change, LogStore, Role};

/// A transfer of leadership on its way.
#[derive(Debug)]
pub(crate) struct Handover {
    pub ticket: Ticket,
    /// The node that is to lead; `None`: any other.
    to: Option<NodeId>,
    /// The nodes that were asked.
    asked: Vec<NodeId>,
}

/// A node that is asked who it is, so that it can be added.
#[derive(Debug)]
pub(crate) struct Introduction {
    pub ticket: Ticket,
    token: u64,
    node: NodeId,
    address: String,
}

impl Cluster {
    /// An operator's command.
    pub(crate) fn admin<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        arrival: &Arrival,
        command: Admin,
        out: &mut Vec<Action>,
    ) {
        let admitted = self
            .check_admin(replica, requests, &command)
            .and_then(|()| requests.admission.admit(now, arrival));
        let ticket = match admitted {
            Ok(ticket) => ticket,
            Err(refused) => {
                return requests.admission.reply_unadmitted(now, arrival, refused, out);
            }
        };
        match command {
            Admin::Transfer(to) => self.transfer(replica, requests, now, ticket, to, out),
            Admin::AddLearner(member) => {
                self.change(replica, requests, now, ticket, Change::AddLearner(member), out);
            }
            Admin::Promote(node) => {
                self.change_member(replica, requests, now, ticket, node, Change::Promote, out)
            }
            Admin::Remove(node) => {
                self.change_member(replica, requests, now, ticket, node, Change::Remove, out)
            }
        }
        replica.kick_log(now);
    }

    /// ADMIN arrived.
    pub(crate) fn admin_request<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        arrival: &Arrival,
        request: AdminRequest<'_>,
        out: &mut Vec<Action>,
    ) {
        let command = match request {
            AdminRequest::Add { node, peer_address } => {
                if let Err(refused) =
                    self.introduce(replica, requests, now, arrival, node, peer_address, out)
                {
                    requests.admission.reply_unadmitted(now, arrival, refused, out);
                }
                return;
            }
            AdminRequest::Access(change) => {
                if let Err(refused) = requests.change_users(replica, now, arrival, change) {
                    requests.admission.reply_unadmitted(now, arrival, refused, out);
                }
                return;
            }
            AdminRequest::Region(request) => {
                if let Err(refused) = self.region_request(replica, requests, now, arrival, request)
                {
                    requests.admission.reply_unadmitted(now, arrival, refused, out);
                }
                return;
            }
            AdminRequest::Promote(node) => Admin::Promote(node),
            AdminRequest::Remove(node) => Admin::Remove(node),
            AdminRequest::Transfer(to) => Admin::Transfer(to),
            AdminRequest::Checkpoint { dir } => {
                return self.checkpoint(replica, requests, now, arrival, dir, out);
            }
            AdminRequest::Verify { rate } => {
                return self.verify(replica, requests, now, arrival, rate, out);
            }
            AdminRequest::Compact { start, end } => {
                return self.compact(replica, requests, now, arrival, (start, end), out);
            }
            AdminRequest::Disconnect(_) => {
                unreachable!("the node refuses it, because only its driver has connections")
            }
            AdminRequest::TrimHistory(floor) => {
                if let Err(refused) = requests.trim_history(replica, now, arrival, floor) {
                    requests.admission.reply_unadmitted(now, arrival, refused, out);
                }
                return;
            }
        };
        self.admin(replica, requests, now, arrival, command, out);
    }

    /// Has the node at `address` asked who it is.
    fn introduce<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        arrival: &Arrival,
        node: NodeId,
        address: &str,
        out: &mut Vec<Action>,
    ) -> Result<(), Response> {
        let not_applied = proto::Effect::NotApplied;
        if replica.raft.role() != Role::Leader {
            return Err(replica.no_leader(arrival.opcode));
        }
        let members = replica.raft.membership();
        let is_member = members.member(node).is_some();
        if is_member && replica.hears(node) {
            // To ask it would end the connection on which it gets the log: it keeps one of each
            // node.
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
            return Err(requests.admission.busy(
                not_applied,
                BusyReason::Turn,
                crate::replica::raft::peers::NO_LEADER_RETRY_MS,
                message,
            ));
        }
        let ticket = requests.admission.admit(now, arrival)?;
        self.introductions += 1;
        let (token, address) = (self.introductions, address.to_owned());
        out.push(Action::Introduce { token, node, address: address.clone() });
        self.introduction = Some(Introduction { ticket, token, node, address });
        Ok(())
    }

    /// The driver has asked the node, or could not.
    pub(crate) fn introduced<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        token: u64,
        result: Result<Member, String>,
        out: &mut Vec<Action>,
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
            Ok(member) if requests.admission.is_open(&ticket) => match requests
                .check_admin_again(replica, &ticket)
            {
                Ok(()) => {
                    self.change(replica, requests, now, ticket, Change::AddLearner(member), out);
                    replica.kick_log(now);
                }
                Err(refused) => requests.admission.end(now, &ticket, refused, out),
            },
            // Whoever wanted it has gone.
            Ok(_) => requests.admission.finish(&ticket),
            Err(why) => {
                let is_member = replica.raft.membership().member(node).is_some();
                let also = if is_member { "; it is already a member" } else { "" };
                let message = format!("node {node} at {address} cannot be added: {why}{also}");
                let refused = ticket.refusal(ErrorCode::BadRequest, message);
                requests.admission.end(now, &ticket, refused, out);
            }
        }
    }

    /// The server is shutting down: no node is added any more.
    pub(crate) fn cancel_introduction(
        &mut self,
        requests: &mut Requests,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        if let Some(Introduction { ticket, .. }) = self.introduction.take() {
            let refused = ticket.refusal(ErrorCode::ShuttingDown, "the server is shutting down");
            requests.admission.end(now, &ticket, refused, out);
        }
    }

    /// Answers an operator whose deadline passed while a node was asked; returns the deadline of
    /// one who waits.
    pub(crate) fn expire_introduction(
        &mut self,
        requests: &mut Requests,
        now: Nanos,
        out: &mut Vec<Action>,
    ) -> Nanos {
        let late = self.introduction.take_if(|asked| asked.ticket.deadline <= now);
        if let Some(Introduction { ticket, node, address, .. }) = late {
            let message = format!("node {node} at {address} did not answer in time");
            let refused = ticket.refusal(ErrorCode::DeadlineExceeded, message);
            requests.admission.end(now, &ticket, refused, out);
        }
        self.introduction.as_ref().map_or(Nanos::MAX, |asked| asked.ticket.deadline)
    }

    fn check_admin<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        command: &Admin,
    ) -> Result<(), Response> {
        let not_applied = proto::Effect::NotApplied;
        if replica.phase != Phase::Running {
            let message = "the server is shutting down";
            return Err(error_reply(ErrorCode::ShuttingDown, not_applied, message));
        }
        if replica.raft.role() != Role::Leader {
            return Err(replica.no_leader(Opcode::Admin));
        }
        requests.check_forwarded_users(replica)?;
        if matches!(command, Admin::Transfer(_)) && self.handover.is_some() {
            let message = "a leadership transfer is already in progress".to_owned();
            return Err(requests.admission.busy(
                not_applied,
                BusyReason::Turn,
                crate::replica::raft::peers::NO_LEADER_RETRY_MS,
                message,
            ));
        }
        Ok(())
    }

    fn change_member<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        ticket: Ticket,
        node: NodeId,
        change: impl FnOnce(ReplicaId) -> Change,
        out: &mut Vec<Action>,
    ) {
        match replica.raft.membership().member(node).map(|member| member.replica) {
            Some(member) => self.change(replica, requests, now, ticket, change(member), out),
            None => {
                let message = format!("node {node} is not a member of the cluster");
                let refused = ticket.refusal(ErrorCode::BadRequest, message);
                requests.admission.end(now, &ticket, refused, out);
            }
        }
    }

    pub(crate) fn change<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        ticket: Ticket,
        change: Change,
        out: &mut Vec<Action>,
    ) {
        requests.writes.offer(ticket);
        requests.step_raft(replica, now, raft::Event::ProposeChange(change), out);
        requests.refuse_offered(replica, now, out);
    }

    fn transfer<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        ticket: Ticket,
        to: Option<NodeId>,
        out: &mut Vec<Action>,
    ) {
        replica.refusal = None;
        requests.step_raft(replica, now, raft::Event::Transfer(to), out);
        match replica.refusal.take() {
            Some(refusal) => {
                let refused = requests.propose_refused(replica, Opcode::Admin, &refusal);
                requests.admission.end(now, &ticket, refused, out);
            }
            None => {
                let asked = replica.raft.status().transfer.map(|to| to.node).into_iter().collect();
                self.handover = Some(Handover { ticket, to, asked });
            }
        }
    }

    /// If any node may lead, and the one that was asked did not take over: asks the next one.
    fn ask_next_successor<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let Some(Handover { ticket, to: None, asked }) = &self.handover else { return };
        let is_over =
            replica.raft.role() == Role::Leader && replica.raft.status().transfer.is_none();
        // A leader that is about to stop asks them all anyway.
        if !is_over || replica.phase != Phase::Running || ticket.deadline <= now {
            return;
        }
        let Some(next) = replica.next_successor(asked) else { return };
        if let Some(handover) = &mut self.handover {
            handover.asked.push(next);
        }
        requests.step_raft(replica, now, raft::Event::Transfer(Some(next)), out);
        replica.refusal = None;
        replica.kick_log(now);
    }

    /// Answers a transfer that has come to its end; called after every event.
    pub(crate) fn check_handover<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        self.ask_next_successor(replica, requests, now, out);
        let Some(Handover { ticket, to, .. }) = &self.handover else { return };
        let leads = replica.raft.role() == Role::Leader;
        let other = replica.raft.leader().filter(|_| !leads);
        let response = if let Some((other, to)) = other.zip(*to).filter(|(o, to)| o.node != *to) {
            // The word to the one that was wanted may still be on its way.
            let node = other.node;
            Response::Error(ErrorReply {
                leader: replica.client_address(node).unwrap_or("").to_owned(),
                ..ErrorReply::new(
                    ErrorCode::NotLeader,
                    proto::Effect::Unknown,
                    format!(
                        "node {node} became the leader instead of node {to}: ask node {node} to transfer leadership"
                    ),
                )
            })
        } else if other.is_some() {
            let (index, seq) = (replica.machine.applied().0, replica.machine.last_seq());
            Response::Written { index, first_seq: seq, last_seq: seq }
        } else if leads && replica.raft.status().transfer.is_none() {
            let message = "the leadership transfer timed out. This node still leads, but the transfer may yet complete. A node with a full disk, \
                 or one that has stopped applying entries, declines leadership: run beachctl doctor";
            error_reply(ErrorCode::DeadlineExceeded, proto::Effect::Unknown, message)
        } else if ticket.deadline <= now {
            ticket.expired(now, proto::Effect::Unknown)
        } else {
            return;
        };
        let Some(Handover { ticket, .. }) = self.handover.take() else { return };
        requests.admission.end(now, &ticket, response, out);
    }
}
