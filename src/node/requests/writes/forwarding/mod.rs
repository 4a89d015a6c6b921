//! [`Forwarding`]: the writes of a node that does not lead. The node sends them to the leader, and
//! answers each one when it has applied the entry itself.
//! [`proposals`](crate::requests::writes::proposals) is the leader's side.
//!
//! ```text
//!  turn ─▶ waiting ── PROPOSE ─▶ sent ── reply with an index ─▶ placed ── applied ─▶ answered
//!             ▲                   │                              │  ▲
//!             ├── not appended ───┤                              │  └── writes that this node
//!             └───────────────────┴─ a later term's entry is ────┘      proposed while it led
//!                                    applied first
//! ```
//!
//! The batches of a proposal are sent once. If no reply arrives, the node sends the number alone.
//! The leader repeats its reply, or promises that it will never append this proposal.
//!
//! Invariants:
//! - A write returns to `waiting` only if it is certain that its last proposal will never be
//!   applied. So it is applied at most once.
//! - `placed`, `sent`, `waiting`, and the turn are in the order of admission. The leader appends no
//!   proposal [after a gap](super::proposals::run). Nothing is proposed in a term before the writes
//!   of earlier terms are decided. So the writes of a connection are applied in order.
//! - Every write keeps its place in the queue of [`admission`](crate::requests::admission), which
//!   bounds the memory.
//! - A write in `waiting` is refused as not applied after [a while](leadership::patience_ns)
//!   without progress, so that its client can use another node. The other writes wait until their
//!   deadlines.

use super::unproposed::Unproposed;
use super::{Pending, answer_write};
use crate::NodeConfig;
use crate::replica::Phase;
use crate::replica::apply::Applied;
use crate::requests::admission::access;
use crate::requests::context::Context;
use crate::requests::leadership::{self, Path};
use crate::requests::table::{Slot, State, Ticket};
use beachdb_base::batch::{BATCH_HEADER_BYTES, WriteBatch, kind};
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_proto as proto;
use beachdb_proto::peer::MAX_PROPOSED_BATCHES;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Refusal};
use beachdb_raft::message::{Body, Proposal, ProposalReply, Refusal as BatchRefusal};
use beachdb_raft::{Entry, LogView, Message};
use bytes::Bytes;
use sent::Sent;
use std::collections::{BTreeSet, VecDeque};

use super::proposals::run::{FOLLOWS, MAX_IN_FLIGHT};
use super::window::Window;

mod sent;

/// Heartbeats without a reply after which the leader is asked for it.
const ASK_AFTER_HEARTBEATS: u64 = 2;

/// The writes that this node sends to the leader.
#[derive(Default)]
pub(crate) struct Forwarding {
    /// The connections whose clients have asked for `NOT_LEADER` instead.
    redirected: BTreeSet<u64>,
    /// The writes that are in no log.
    waiting: VecDeque<Pending>,
    /// The proposals without a reply. Their numbers are consecutive.
    sent: VecDeque<Sent>,
    /// When the last proposal was sent.
    sent_at: Nanos,
    /// The writes in the log of the leader of `term`, by index.
    placed: VecDeque<(LogIndex, Pending)>,
    /// The term of `sent` and `placed`.
    term: Term,
    /// The run and the number of the last proposal; the number is 0 before the first one.
    last: (u64, u64),
    /// The leader accepts no proposal before this time, or before this entry is applied here.
    paused_until: (Nanos, LogIndex),
    /// Since when `waiting` has made no progress.
    waits_since: Nanos,
}

impl Forwarding {
    /// Sets whether the client of a connection gets `NOT_LEADER` instead of having its writes
    /// forwarded.
    pub fn redirect(&mut self, conn: u64, is_redirected: bool) {
        if is_redirected {
            self.redirected.insert(conn);
        } else {
            self.redirected.remove(&conn);
        }
    }

    pub fn takes(&self, conn: u64, opcode: Opcode) -> bool {
        opcode != Opcode::Admin && !self.redirected.contains(&conn)
    }

    /// Whether there are no writes at all.
    pub fn is_idle(&self) -> bool {
        !self.has_undecided() && self.waiting.is_empty()
    }

    /// The batches that are in no log.
    pub fn waiting_batches(&self) -> impl Iterator<Item = &[u8]> {
        self.waiting.iter().map(|write| &write.batch[..])
    }

    /// Whether a write may be in a leader's log.
    pub fn has_undecided(&self) -> bool {
        !self.sent.is_empty() || !self.placed.is_empty()
    }

    /// The role, the term, or the leader changed.
    pub const fn leader_changed(&mut self, now: Nanos) {
        self.paused_until = (Nanos::ZERO, LogIndex::ZERO);
        self.waits_since = now;
    }

    /// These committed entries are about to be applied.
    pub fn will_apply(&mut self, entries: &[Entry]) {
        let is_placed = |index| self.placed.binary_search_by_key(&index, |(at, _)| *at).is_ok();
        for sent in &mut self.sent {
            for entry in entries.iter().filter(|entry| entry.term == self.term) {
                if sent.may_be_at(entry.index) && !is_placed(entry.index) {
                    sent.compare(entry);
                }
            }
        }
    }

    /// An entry was applied.
    pub fn applied(&mut self, cx: &mut Context, answer: &Applied) {
        let Applied { index, term, .. } = *answer;
        let is_at_first = self.placed.front().is_some_and(|(at, _)| *at == index);
        let takes_any = beachdb_base::planted!(OrphanTakesAnyEntry) && !self.placed.is_empty();
        if term != self.term && !takes_any {
            // A log that has a later entry of the term also has the first one.
            if term > self.term || is_at_first {
                self.term_is_over(cx);
            }
        } else if let Some((_, write)) = self.placed.pop_front_if(|_| is_at_first) {
            write.ticket.spent(Stage::Commit, cx.now);
            answer_write(cx, answer, write.ticket);
        } else {
            self.sent.iter_mut().for_each(|sent| sent.applied(answer));
        }
    }

    /// A snapshot took the place of the entries up to `index`, which is of `term`.
    pub fn installed(&mut self, cx: &mut Context, (index, term): (LogIndex, Term)) {
        while let Some((_, write)) = self.placed.pop_front_if(|(at, _)| *at <= index) {
            let why = "this node received a snapshot in place of the log entry of the write";
            unknown(cx, write.ticket, why);
        }
        for sent in &mut self.sent {
            sent.skipped_to(index);
        }
        if term > self.term && self.has_undecided() {
            self.term_is_over(cx);
        }
    }

    /// No more entries of `self.term` will be applied: the undecided writes wait for the next
    /// leader, if it is certain that they were not applied.
    fn term_is_over(&mut self, cx: &mut Context) {
        let mut again: Vec<Pending> = self.placed.drain(..).map(|(_, write)| write).collect();

        // The entries of `sent` follow those of `placed`. Fail each write up to the last one that
        // may have been applied.
        let mut doubts = Vec::new();
        if again.is_empty() {
            doubts.extend(self.sent.iter().flat_map(Sent::doubts));
            doubts.truncate(doubts.iter().rposition(|doubt| *doubt).map_or(0, |last| last + 1));
        }
        let mut writes = self.sent.drain(..).flat_map(|sent| sent.writes);
        for (may_be_applied, Pending { ticket, .. }) in doubts.into_iter().zip(&mut writes) {
            if may_be_applied {
                let why = "the leader changed, and its reply to this node was lost";
                unknown(cx, ticket, why);
            } else {
                let message = "the leader changed, and the write was not applied; it is not proposed again, because a later one may have been applied";
                ticket.set_state(State::Unconfirmed(Stage::Queue));
                let refused = cx.not_leader(ticket.effect(), message);
                cx.finish(&ticket, refused);
            }
        }

        again.extend(writes);
        self.waits_since = cx.now;
        self.wait_again(again);
    }

    /// These writes are in no log, and were admitted before all that wait.
    fn wait_again(&mut self, writes: Vec<Pending>) {
        for write in writes.into_iter().rev() {
            if write.ticket.is_open() {
                write.ticket.set_state(State::Unconfirmed(Stage::Queue));
                self.waiting.push_front(write);
            } else {
                write.ticket.reservation().skip();
            }
        }
    }

    /// When the waiting writes are refused, if nothing changes.
    fn refuses_at(&self, cx: &Context) -> Nanos {
        let stalled_at = self.waits_since.plus(leadership::patience_ns(cx.replica.config()));
        match leadership::path(cx) {
            Path::Open(_) => stalled_at,
            Path::Blocked(until) => until.min(stalled_at),
            Path::Closed => Nanos::ZERO,
        }
    }

    /// Whether the writes have made no progress for so long that further ones are refused.
    pub fn gives_up(&self, cx: &Context) -> bool {
        let has_unplaced = !self.sent.is_empty() || !self.waiting.is_empty();
        has_unplaced && !cx.replica.leads() && self.refuses_at(cx) <= cx.now
    }

    /// Whether this node, which does not lead, admits a write in order to forward it.
    pub fn forwards(&self, cx: &Context, conn: u64, opcode: Opcode) -> bool {
        self.takes(conn, opcode) && leadership::may_reach_leader(cx)
    }

    /// The end of a turn. A node that does not lead takes the turn's writes, and sends what it can.
    /// A leader puts the waiting writes before the turn's.
    pub(super) fn end_turn(
        &mut self,
        cx: &mut Context,
        unproposed: &mut Unproposed,
        holds_writes: bool,
    ) {
        if cx.replica.phase() == Phase::Closing {
            return;
        }
        let is_early = beachdb_base::planted!(ProposesAgainEarly);
        if is_early && self.has_undecided() && self.term < cx.replica.raft().term() {
            self.term_is_over(cx);
        }
        self.ask_for_replies(cx);
        if cx.replica.leads() {
            if !self.waiting.is_empty() && !holds_writes {
                unproposed.put_first(self.waiting.drain(..));
            }
            return;
        }
        if cx.leadership.is_moving() {
            return;
        }
        if unproposed.has_writes() && cx.replica.phase() == Phase::Running {
            self.take_turn(cx, unproposed);
        }
        if self.waiting.is_empty() {
            return;
        }
        if self.refuses_at(cx) <= cx.now {
            self.refuse_waiting(cx);
        } else if let Some((leader, at)) = self.next_proposal(cx)
            && at <= cx.now
        {
            self.send_proposal(cx, leader);
        }
    }

    fn take_turn(&mut self, cx: &mut Context, unproposed: &mut Unproposed) {
        if self.waiting.is_empty() && self.sent.is_empty() {
            self.waits_since = cx.now.max(self.waits_since);
        }
        for write in unproposed.take_pending() {
            let Slot { origin, opcode, .. } = *write.ticket;
            if self.takes(origin.conn, forwarded_as(cx, opcode, &write.batch)) {
                self.waiting.push_back(write);
            } else {
                cx.finish(&write.ticket, cx.no_leader(opcode));
            }
        }
    }

    /// The receiver and the time of the next proposal; `None`: it waits for an event.
    fn next_proposal(&self, cx: &Context) -> Option<(ReplicaId, Nanos)> {
        let Path::Open(leader) = leadership::path(cx) else { return None };
        let (at, index) = self.paused_until;
        if index > cx.replica.machine().applied().0 {
            return None;
        }
        if self.sent.is_empty() {
            return Some((leader, at));
        }

        let is_linked = cx.replica.peers().is_linked(leader);
        if !is_linked || self.sent.len() == MAX_IN_FLIGHT || self.term != cx.replica.raft().term() {
            return None;
        }
        Some((leader, at.max(self.sent_at.plus(cx.replica.config().raft.pipeline_pause_ns()))))
    }

    /// The bytes of the writes that have no known place in a log.
    pub fn unplaced_bytes(&self) -> usize {
        let waiting = self.waiting.iter().map(|write| write.batch.len());
        waiting.chain(self.sent.iter().map(|sent| sent.bytes)).sum()
    }

    fn refuse_waiting(&mut self, cx: &mut Context) {
        let is_silent =
            |leader: &ReplicaId| !self.sent.is_empty() || !cx.replica.peers().is_linked(*leader);
        let silent = cx.replica.raft().leader().filter(is_silent);
        for Pending { ticket, .. } in std::mem::take(&mut self.waiting) {
            let refused = match cx.replica.phase() {
                Phase::Running => cx.refuse_unanswered(ticket.opcode, silent),
                _ => cx.refuse_stopping(ticket.opcode),
            };
            cx.finish(&ticket, refused);
        }
    }

    /// When [`Forwarding::end_turn`] has something to do, without another event.
    pub fn due_at(&self, cx: &Context, holds_writes: bool) -> Option<Nanos> {
        if self.is_idle() || cx.replica.phase() == Phase::Closing {
            return None;
        }
        let ask_at = self.sent.front().map(|sent| sent.ask_at);
        let waiting_at = if self.waiting.is_empty() || holds_writes {
            None
        } else if cx.replica.leads() {
            Some(Nanos::ZERO)
        } else {
            let send_at = self.next_proposal(cx).map_or(Nanos::MAX, |(_, at)| at);
            Some(send_at.min(self.refuses_at(cx)))
        };
        ask_at.into_iter().chain(waiting_at).min()
    }

    pub fn drop_cancelled(&mut self) {
        let is_cancelled = |write: &Pending| write.ticket.is_cancelled();
        self.waiting.retain(|write| !is_cancelled(write));
        self.placed.retain(|(_, write)| !is_cancelled(write));
        // The reply names writes by their positions, so they leave together.
        while self.sent.pop_front_if(|sent| sent.writes.iter().all(is_cancelled)).is_some() {}
    }

    /// Sends the first waiting writes to the leader of the present term.
    pub fn send_proposal(&mut self, cx: &mut Context, leader: ReplicaId) {
        let mut writes = Vec::new();
        let mut bytes = 0;
        while writes.len() < MAX_PROPOSED_BATCHES
            && bytes < cx.replica.config().raft.max_append_bytes.max(1)
            && let Some(write) = self.waiting.pop_front()
        {
            let ticket = &write.ticket;
            if cx.cancel_if_late(ticket) {
                continue;
            }
            let place = cx.replica.log().last().0.next();
            if let Err(refused) = access::check_write_again(cx, ticket, &write.batch, place) {
                cx.finish(ticket, refused);
            } else {
                ticket.spent(Stage::Queue, cx.now);
                ticket.propose(State::Undecided);
                bytes += write.batch.len();
                writes.push(write);
            }
        }
        if writes.is_empty() {
            return;
        }

        self.term = cx.replica.raft().term();
        self.last = match self.last {
            // The seed is new at every start.
            (_, 0) => (cx.replica.config().seed ^ cx.now.0.rotate_left(32), 1),
            (run, number) => (run, number + 1),
        };
        let last = cx.replica.log().last();
        let applied = cx.replica.machine().applied();
        let after = if last.1 == self.term { last.0 } else { applied.0 };
        let batches = writes.iter().map(|write| write.batch.clone()).collect();
        let number = if self.sent.is_empty() { self.last.1 } else { self.last.1 | FOLLOWS };
        let ask_at = ask_at(cx.replica.config(), cx.now);
        self.sent.push_back(Sent::new(leader, number, writes, after, cx.now, ask_at));
        self.sent_at = cx.now;
        send(cx, (leader, self.term), (self.last.0, number), batches);
    }

    /// Asks the leader for overdue replies, oldest first. Stops at the first one that is not due.
    fn ask_for_replies(&mut self, cx: &mut Context) {
        let now = cx.now;
        for sent in self.sent.iter_mut().take_while(|sent| sent.ask_at <= now) {
            sent.ask_at = ask_at(cx.replica.config(), now);
            if cx.replica.peers().is_linked(sent.leader) {
                send(cx, (sent.leader, self.term), (self.last.0, sent.number), Vec::new());
            }
        }
    }

    /// The leader of `term` has replied to a proposal. It may no longer lead.
    pub(super) fn proposal_answered(
        &mut self,
        cx: &mut Context,
        window: &mut Window,
        (from, term): (ReplicaId, Term),
        reply: ProposalReply,
    ) {
        let is_meant = |sent: &&mut Sent| sent.leader == from && sent.number == reply.number;
        if term == self.term
            && reply.run == self.last.0
            && let Some(sent) = self.sent.iter_mut().find(is_meant)
        {
            sent.reply = Some(reply);
        }

        while let Some(sent) = self.sent.pop_front_if(|sent| sent.reply.is_some()) {
            self.take_reply(cx, window, sent);
        }
    }

    /// Places, refuses, or requeues each write of the oldest proposal.
    fn take_reply(&mut self, cx: &mut Context, window: &mut Window, mut sent: Sent) {
        let reply = sent.reply.take().expect("the caller has checked it");
        let mut writes = std::mem::take(&mut sent.writes);
        let mut later = writes.split_off(writes.len().min(reply.decided as usize));
        if !later.is_empty() {
            // The leader appends none of the proposals that follow this one.
            later.extend(self.sent.drain(..).flat_map(|sent| sent.writes));
        }

        let resumes_at = cx.now.plus(Nanos::from_millis(reply.pause_ms.into()).0);
        if self.term == cx.replica.raft().term() {
            self.paused_until = (resumes_at, reply.wait_for);
            let appended = writes.len().saturating_sub(reply.refusals.len()) as u64;
            if appended > 0 {
                let bytes = writes.iter().map(|write| write.batch.len()).sum();
                window.add(LogIndex(reply.first.0 + appended - 1), bytes, sent.at);
            }
        }
        if !writes.is_empty() {
            self.waits_since = resumes_at;
        }

        let mut refusals = reply.refusals.into_iter().peekable();
        let mut next = reply.first;
        for (position, write) in (0..).zip(writes) {
            if let Some(refusal) = refusals.next_if(|refusal| refusal.batch == position) {
                cx.finish(&write.ticket, refused(refusal, cx.replica.leader_address()));
                continue;
            }
            let index = next;
            next = next.next();
            if index > cx.replica.machine().applied().0 {
                super::share_txn(cx, index, &write.ticket, &write.batch);
                self.placed.push_back((index, write));
            } else if let Some(answer) = sent.take_outcome(index) {
                write.ticket.spent(Stage::Commit, cx.now);
                answer_write(cx, &answer, write.ticket);
            } else {
                let why = "the leader's reply arrived after this node had passed the log entry of the write";
                unknown(cx, write.ticket, why);
            }
        }
        self.wait_again(later);
    }

    /// This node has led in `term`, and these writes are in its log.
    pub fn take_over(&mut self, term: Term, placed: Vec<(LogIndex, Pending)>) {
        // A leader proposes no write while those of an earlier term are undecided.
        if !placed.is_empty() {
            self.term = term;
            self.placed.extend(placed);
        }
    }
}

/// The opcode that decides whether a write is forwarded. Most commands of an admin are not, but
/// etcd's clients send history floors and changes of users to any node.
pub(super) fn forwarded_as(cx: &Context, opcode: Opcode, batch: &[u8]) -> Opcode {
    let reaches_leader =
        || cx.replica.raft().leader().is_some_and(|it| cx.replica.peers().is_linked(it));
    match batch.get(BATCH_HEADER_BYTES) {
        Some(&kind::FLOOR) => Opcode::Write,
        Some(&kind::ACCESS) if opcode == Opcode::Admin && reaches_leader() => Opcode::Write,
        _ => opcode,
    }
}

/// Asks the leader for an entry that only a leader makes. There is no reply, so the caller repeats
/// the request until such an entry is applied. Returns whether it was sent.
pub(crate) fn request_entry(cx: &mut Context, entry: WriteBatch) -> bool {
    let Path::Open(leader) = leadership::path(cx) else { return false };
    send(cx, (leader, cx.replica.raft().term()), (0, 0), vec![entry.into_bytes().into()]);
    true
}

/// Sends a PROPOSE.
pub(crate) fn send(
    cx: &mut Context,
    (to, term): (ReplicaId, Term),
    (run, number): (u64, u64),
    batches: Vec<Bytes>,
) {
    let applied = cx.replica.machine().applied().0;
    let requires_login = cx.replica.requires_login();
    let body = Body::Propose(Proposal { run, number, applied, requires_login, batches });
    let message = Message { from: cx.replica.id(), to, term, body };
    cx.replica.io.send_now(message, &mut cx.out);
}

const fn ask_at(config: &NodeConfig, now: Nanos) -> Nanos {
    now.plus(ASK_AFTER_HEARTBEATS * config.raft.heartbeat_ns)
}

/// Answers a write whose outcome this node cannot learn.
fn unknown(cx: &mut Context, ticket: Ticket, why: &str) {
    ticket.spent(Stage::Commit, cx.now);
    let message = format!("{why}, so the write may or may not have been applied");
    cx.finish(&ticket, cx.not_leader(ticket.effect(), message));
}

/// Converts the leader's refusal into a reply to the client.
fn refused(refusal: BatchRefusal, leader: &str) -> Refusal {
    let code = ErrorCode::from_u32(refusal.status).unwrap_or(ErrorCode::Internal);
    Refusal::from(ErrorReply {
        retry_after_ms: refusal.retry_after_ms,
        leader: if code == ErrorCode::NotLeader { leader.to_owned() } else { String::new() },
        ..ErrorReply::new(code, proto::Effect::NotApplied, refusal.message)
    })
}
