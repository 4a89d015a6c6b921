//! The messages of [`Forwarding`](super::Forwarding): a proposal, the question about its reply, and
//! the reply.
//!
//! The batches of a proposal are sent once. If no reply arrives, the node sends the number alone.
//! The leader repeats its reply, or promises that it will never append this proposal.

use super::sent::Sent;
use super::{Path, unknown};
use crate::Action;
use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use beachdb_base::batch::WriteBatch;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, ReplicaId, Term};
use beachdb_proto as proto;
use beachdb_proto::peer::MAX_PROPOSED_BATCHES;
use beachdb_proto::{ErrorCode, ErrorReply, Response};
use beachdb_raft::message::{Body, Proposal, ProposalReply, Refusal};
use beachdb_raft::{LogStore, Message};
use bytes::Bytes;

/// Heartbeats without a reply after which the leader is asked for it.
const ASK_AFTER_HEARTBEATS: u64 = 2;

impl Requests {
    /// A PROPOSE or its reply has arrived.
    pub(crate) fn forwarded_message<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        message: Message,
        out: &mut Vec<Action>,
    ) {
        if message.check().is_err() {
            return;
        }
        let sender = (message.from, message.term);
        match message.body {
            Body::Propose(proposal) => self.proposal_arrived(replica, now, sender, &proposal, out),
            Body::ProposeReply(reply) => self.proposal_answered(replica, now, sender, reply, out),
            _ => {}
        }
    }

    /// Sends the first waiting writes to the leader of the present term.
    pub(super) fn send_proposal<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        leader: ReplicaId,
        out: &mut Vec<Action>,
    ) {
        let (mut writes, mut bytes) = (Vec::new(), 0);
        while writes.len() < MAX_PROPOSED_BATCHES
            && bytes < replica.config.raft.max_append_bytes.max(1)
            && let Some(mut write) = self.forwarding.waiting.pop_front()
        {
            let ticket = &mut write.ticket;
            if ticket.deadline <= now {
                self.expired_in_queue(replica, now, ticket, out);
                self.admission.finish(ticket);
            } else if let Err(refused) = self.check_write_again(replica, now, ticket, &write.batch)
            {
                self.admission.end(now, ticket, refused, out);
            } else {
                ticket.path.until(Stage::Queue, now);
                bytes += write.batch.len();
                writes.push(write);
            }
        }
        if writes.is_empty() {
            return;
        }
        let forwarding = &mut self.forwarding;
        forwarding.term = replica.raft.term();
        forwarding.last = match forwarding.last {
            // The seed is new at every start.
            (_, 0) => (replica.config.seed ^ now.0.rotate_left(32), 1),
            (run, number) => (run, number + 1),
        };
        let (last, applied) = (replica.log.last(), replica.machine.applied());
        let after = if last.1 == forwarding.term { last.0 } else { applied.0 };
        let batches = writes.iter().map(|write| write.batch.clone()).collect();
        forwarding.sent = Some(Sent::new(leader, writes, after, ask_at(replica, now)));
        send(replica, (leader, forwarding.term), forwarding.last, batches, out);
    }

    /// Asks the leader for an entry that only a leader makes. There is no reply, so the caller
    /// repeats the wish until such an entry is applied. Returns whether it was sent.
    pub(crate) fn send_wish<L: LogStore, S: StateMachine>(
        &self,
        replica: &mut Replica<L, S>,
        wish: WriteBatch,
        out: &mut Vec<Action>,
    ) -> bool {
        let Path::Open(leader) = self.path(replica) else { return false };
        send(replica, (leader, replica.raft.term()), (0, 0), vec![wish.into_bytes().into()], out);
        true
    }

    /// Asks the leader for the reply to the last proposal, if it is overdue.
    pub(super) fn ask_for_reply<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let forwarding = &mut self.forwarding;
        let Some(sent) = forwarding.sent.as_mut().filter(|sent| sent.ask_at <= now) else { return };
        sent.ask_at = ask_at(replica, now);
        if replica.knows_proposals(sent.leader) == Some(true) {
            send(replica, (sent.leader, forwarding.term), forwarding.last, Vec::new(), out);
        }
    }

    /// The leader of `term` has replied to a proposal. It may no longer lead.
    fn proposal_answered<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        (from, term): (ReplicaId, Term),
        reply: ProposalReply,
        out: &mut Vec<Action>,
    ) {
        let forwarding = &mut self.forwarding;
        let is_awaited = term == forwarding.term && (reply.run, reply.number) == forwarding.last;
        let Some(mut sent) = forwarding.sent.take_if(|sent| is_awaited && sent.leader == from)
        else {
            return;
        };
        let mut writes = std::mem::take(&mut sent.writes);
        let later = writes.split_off(writes.len().min(reply.decided as usize));
        let resumes_at = now.plus(Nanos::from_millis(reply.pause_ms.into()).0);
        if term == replica.raft.term() {
            forwarding.paused_until = (resumes_at, reply.wait_for);
        }
        if !writes.is_empty() {
            forwarding.waits_since = resumes_at;
        }
        let leader = replica.peers.leader_address(&replica.raft);
        let (mut refusals, mut next) = (reply.refusals.into_iter().peekable(), reply.first);
        for (position, mut write) in (0..).zip(writes) {
            if let Some(refusal) = refusals.next_if(|refusal| refusal.batch == position) {
                self.admission.end(now, &write.ticket, refused(refusal, leader), out);
                continue;
            }
            let index = next;
            next = next.next();
            if index > replica.machine.applied().0 {
                forwarding.placed.push_back((index, write));
            } else if let Some(answer) = sent.take_outcome(index) {
                write.ticket.path.until(Stage::Commit, now);
                answer.send(now, write.ticket, (&mut self.admission, &mut self.txns), out);
            } else {
                let why = "the leader's reply arrived after this node had passed the log entry of the write";
                unknown(now, write.ticket, (why, leader), &mut self.admission, out);
            }
        }
        forwarding.wait_again(later, &mut self.admission);
        self.answer_txns(replica, now, out);
    }
}

fn ask_at<L, S>(replica: &Replica<L, S>, now: Nanos) -> Nanos {
    now.plus(ASK_AFTER_HEARTBEATS * replica.config.raft.heartbeat_ns)
}

fn send<L: LogStore, S: StateMachine>(
    replica: &mut Replica<L, S>,
    (to, term): (ReplicaId, Term),
    (run, number): (u64, u64),
    batches: Vec<Bytes>,
    out: &mut Vec<Action>,
) {
    let (applied, requires_login) = (replica.machine.applied().0, replica.requires_login());
    let body = Body::Propose(Proposal { run, number, applied, requires_login, batches });
    replica.outbox.send(Message { from: replica.id(), to, term, body }, None, term, out);
}

/// Converts the leader's refusal into a reply to the client.
fn refused(refusal: Refusal, leader: &str) -> Response {
    let code = ErrorCode::from_u32(refusal.status).unwrap_or(ErrorCode::Internal);
    Response::Error(ErrorReply {
        retry_after_ms: refusal.retry_after_ms,
        leader: if code == ErrorCode::NotLeader { leader.to_owned() } else { String::new() },
        ..ErrorReply::new(code, proto::Effect::NotApplied, refusal.message)
    })
}
