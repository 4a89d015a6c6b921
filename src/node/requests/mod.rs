//! [`Requests`]: the requests of clients, from admission to the reply.
//!
//! ```text
//! admission/  who may do what, the limits, regions
//! table       the open requests, their states, and their deadlines
//! context     admits, finishes, and cancels a request
//! writes/     groups, the throttle, forwarding to the leader
//! reads/      read indices, gets, scans
//! txns/       the replies to transactions
//! watches/    changes from a sequence number on
//! leases/     renewals and listings
//! tasks       runs reads of several steps; gates bound their memory and their time
//! ```
//!
//! Each *feature* owns its state and its methods, and works with the [`Context`]. This file lists
//! the features, and has the steps that involve several of them. Only these steps drive Raft: a
//! feature returns what it needs from Raft, and [`Requests::follow`] passes on the consequences.

use crate::replica::Phase;
use crate::replica::apply::Applied;
use crate::replica::step::{Consequences, RaftAnswer};
use crate::types::{Action, FatalError, Observed};
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Membership, Nanos, Term};
use beachdb_proto::Opcode;
use beachdb_raft::message::Body;
use beachdb_raft::{Entry, Event, Message};
use bytes::Bytes;
use context::{Cause, Context};
use leases::renewals::Rounds;
use reads::Reads;
use table::{Slot, State, Ticket};
use watches::Watches;
use writes::Writes;

pub mod admission;
pub mod barrier;
pub mod context;
pub mod freshness;
pub mod gates;
pub mod leadership;
pub mod leases;
pub mod member_space;
pub mod reads;
pub mod table;
pub mod tasks;
pub mod txns;
pub mod watches;
pub mod writes;

/// The features that serve clients.
#[derive(Default)]
pub(crate) struct Requests {
    pub writes: Writes,
    pub reads: Reads,
    pub renewals: Rounds,
    pub watches: Watches,
}

impl Requests {
    /// Does the work that is due. The node calls it at least once a second.
    pub fn tick(&mut self, cx: &mut Context) {
        reads::expire_pins(cx);
        self.watches.serve(cx);
    }

    /// A connection is closed. The table drops the replies to its requests in any case.
    pub fn connection_closed(&mut self, cx: &Context, conn: u64) {
        self.writes.connection_closed(cx, conn);
        self.watches.connection_closed(conn);
    }

    /// Passes one event to Raft, and returns its answer. The caller starts the log's job.
    pub fn step_raft(&mut self, cx: &mut Context, event: Event) -> RaftAnswer {
        let mut consequences = cx.replica.step_raft(cx.now, event, &mut cx.out);
        let answer = std::mem::replace(&mut consequences.answer, Ok(None));
        self.follow(cx, consequences);
        answer
    }

    /// Passes an event to Raft that it cannot refuse.
    pub fn tell_raft(&mut self, cx: &mut Context, event: Event) {
        let consequences = cx.replica.step_raft(cx.now, event, &mut cx.out);
        self.follow(cx, consequences);
    }

    /// Passes the consequences of a step to the features that wait for them.
    pub fn follow(&mut self, cx: &mut Context, consequences: Consequences) {
        let Consequences { answer: _, reads, began_transfer, role_changes, fatal } = consequences;
        for (id, index) in reads {
            self.reads.ready(cx.now, id, index);
        }
        if began_transfer {
            cx.leadership.begin_move(cx.replica.config(), cx.now);
        }
        for change in role_changes {
            self.writes.role_changed(cx, change);
        }
        if let Some(fatal) = fatal {
            cx.fail(fatal);
        }
    }

    /// Proposes the writes of this turn as one group. The `is_last` turn precedes a drain.
    pub fn propose_turn(&mut self, cx: &mut Context, is_last: bool) {
        // The entry of the new rules must precede the waiting writes in the log.
        let waiting = self.writes.waiting_batches();
        let consequences = cx.replica.begin_rules(cx.now, waiting, &mut cx.out);
        self.follow(cx, consequences);

        let group = if is_last { self.writes.end_last_turn(cx) } else { self.writes.end_turn(cx) };
        if let Some(group) = group {
            let answer = self.propose_batches(cx, group);
            self.writes.placed(cx, answer);
        }
    }

    /// Proposes the entry of an operator's command. It is answered like a write.
    pub fn propose_command(&mut self, cx: &mut Context, ticket: Ticket, proposal: Event) {
        self.writes.offer(ticket);
        let answer = self.step_raft(cx, proposal);
        self.writes.placed(cx, answer);
        cx.replica.kick_log(cx.now);
    }

    fn propose_batches(&mut self, cx: &mut Context, mut batches: Vec<Bytes>) -> RaftAnswer {
        cx.replica.prepare_sessions(&batches)?;
        cx.replica.mark_range_deletes(&mut batches);
        cx.replica.use_log_reserve();
        self.step_raft(cx, Event::Propose(batches))
    }

    /// Passes this turn's renewals on, lets the replica propose its own entries, and starts the
    /// log's job.
    pub fn submit_log_group(&mut self, cx: &mut Context) {
        self.renewals.end_turn(cx);
        let consequences = cx.replica.end_turn(cx.now, &mut cx.out);
        self.follow(cx, consequences);
    }

    /// A PROPOSE or its reply has arrived.
    pub fn forwarded_message(&mut self, cx: &mut Context, message: Message) {
        if message.check().is_err() {
            return;
        }
        let sender = (message.from, message.term);
        match message.body {
            Body::Propose(proposal) => {
                cx.replica.set_idle(message.from, false);
                let batches = proposal.batches.iter().map(|batch| &batch[..]);
                let consequences = cx.replica.begin_rules(cx.now, batches, &mut cx.out);
                self.follow(cx, consequences);
                let first = cx.out.len();
                let Some(mut decision) = self.writes.decide_proposal(cx, sender, &proposal) else {
                    return;
                };
                let answer =
                    decision.take_payloads().map(|batches| self.propose_batches(cx, batches));
                self.writes.proposals.reply(cx, decision, answer.and_then(|answer| answer.ok()?));
                // The reply leaves before the entries, so that the origin recognizes them.
                cx.out[first..].rotate_right(1);
            }
            Body::ProposeReply(reply) => self.writes.proposal_answered(cx, sender, reply),
            _ => {}
        }
    }

    /// Applies `entries` as far as possible, and answers the requests that waited for them.
    /// `observer` gets each applied entry, too. Entries that a snapshot replaces are never
    /// reported, so state that must survive a snapshot belongs in the replica's rows.
    pub fn apply(
        &mut self,
        cx: &mut Context,
        entries: &[Entry],
        mut observer: impl FnMut(&mut Context, &Applied),
    ) -> Result<(), FatalError> {
        let first = cx.out.len();

        // 1. Change the state. Forwarding looks at the entries first, because it recognizes its
        //    writes by their bytes if the leader's reply is lost.
        self.writes.forwarding.will_apply(entries);
        let (applied, result) = cx.replica.apply_entries(cx.now, entries);

        // 2. Answer the writes, even if a later entry has failed. A transaction pins the states of
        //    its reads here, before a flush can drop them.
        for mut entry in applied {
            if let Some(payload) = entry.payload.take() {
                let Applied { index, term, outcome, .. } = entry;
                let outcome = outcome.observed();
                cx.out.push(Action::Observed(Observed::Applied { index, term, payload, outcome }));
            }
            self.writes.applied(cx, &entry);
            self.renewals.applied(cx, &entry);
            observer(cx, &entry);
        }
        result?;
        // No reply leaves before the whole slice is applied, so one reading of the clock is enough.
        if cx.out.len() > first {
            let applied_at = cx.replica.env().clock.now();
            for action in &mut cx.out[first..] {
                if let Action::Reply { path, .. } = action {
                    path.until(Stage::Apply, applied_at);
                }
            }
        }

        // 3. Raft learns of the new state, and may confirm reads that waited for it.
        let consequences = cx.replica.report_applied(cx.now, &mut cx.out);
        self.follow(cx, consequences);
        self.serve(cx);
        Ok(())
    }

    /// A snapshot has replaced the state of the replica.
    pub fn installed(
        &mut self,
        cx: &mut Context,
        at: (LogIndex, Term),
        membership: (LogIndex, Membership),
    ) {
        self.writes.installed(cx, at);
        let consequences = cx.replica.report_installed(cx.now, at, membership, &mut cx.out);
        self.follow(cx, consequences);
        self.serve(cx);
    }

    /// Serves a turn's share of the watches and the reads from the present state. It also runs
    /// after each applied slice, and each call has a new budget.
    pub fn serve(&mut self, cx: &mut Context) {
        self.watches.serve(cx);
        gates::begin_pass(cx);
        if let Some(round) = self.reads.begin_pass(cx) {
            self.tell_raft(cx, Event::Read(round));
        }
        self.reads.end_pass(cx);
        gates::run(cx);
    }

    /// Cancels the requests whose deadline has passed. Returns whether there were any.
    pub fn expire(&mut self, cx: &mut Context) -> bool {
        let late = cx.table.take_late(cx.now);
        if late.is_empty() {
            return false;
        }
        self.watches.end_waits(cx);
        cx.disk.skip_expired(cx.now);
        self.cancel(cx, late, Cause::Deadline);
        true
    }

    /// Cancels the requests that cannot finish, because the node is at a [`barrier`].
    #[cold]
    pub fn refuse_waiting(&mut self, cx: &mut Context) {
        let is_out = cx.replica.state().is_out_of_service();
        let refused = cx.unservable(|slot| match slot.state() {
            State::Unconfirmed(_) => is_out || slot.opcode == Opcode::LeaseRenew,
            State::Proposed(_) | State::Undecided => is_out,
            _ => false,
        });
        self.cancel(cx, refused, Cause::Barrier);
    }

    /// Cancels the waiting requests that clients can safely repeat at a healthy node.
    pub fn send_away(&mut self, cx: &mut Context) {
        let refused = cx.table.select(|slot| matches!(slot.state(), State::Unconfirmed(_)));
        self.cancel(cx, refused, Cause::Unhealthy);
    }

    fn cancel(&mut self, cx: &mut Context, tickets: Vec<Ticket>, cause: Cause) {
        if !tickets.is_empty() {
            tickets.into_iter().for_each(|ticket| cx.cancel(&ticket, cause));
            self.writes.drop_cancelled(cx);
            self.reads.drop_cancelled(cx);
            self.renewals.drop_cancelled();
            self.watches.drop_cancelled();
        }
    }

    /// Continues a move of leadership, and the drain. Called after every event.
    pub fn continue_drain(&mut self, cx: &mut Context) {
        cx.leadership.update(&cx.replica, cx.now);
        if cx.replica.phase() == Phase::Draining
            && !self.hands_over(cx)
            && !cx.table.anybody_waits()
        {
            cx.replica.set_phase(Phase::Closing);
            cx.replica.log_mut().close();
            cx.replica.log_mut().kick();
        }
        if cx.replica.phase() == Phase::Closing && cx.replica.space.log_is_full() {
            // Without its final watermark, the log opens as after a crash.
            cx.replica.set_phase(Phase::Stopped);
            cx.out.push(Action::Drained);
        }
    }

    /// The counterpart of [`Requests::continue_drain`] while the data directory is in doubt.
    pub fn drain_in_doubt(&mut self, cx: &mut Context) {
        if cx.replica.space.data_dir.hands_over() {
            cx.leadership.update(&cx.replica, cx.now);
            if !self.hands_over(cx) {
                cx.replica.space.data_dir.end_handover();
            }
        }

        // Nothing is proposed any more. After the handover, nothing is applied either, and the node
        // hears no leader that could confirm a read.
        let has_left = cx.replica.space.data_dir.has_left_cluster();
        let confirms_reads = !has_left || cx.replica.confirms_reads_alone();
        let is_write = |slot: &Slot| match slot.opcode {
            Opcode::Txn => slot.txn().is_some(),
            opcode => opcode.is_write(),
        };
        let refused = cx.unservable(|slot| match slot.state() {
            State::Unconfirmed(_) if is_write(slot) => true,
            State::Unconfirmed(_) => !confirms_reads && slot.opcode != Opcode::LeaseRenew,
            State::Proposed(_) | State::Undecided => has_left,
            _ => false,
        });
        self.cancel(cx, refused, Cause::LostDirectory);
    }

    /// When a feature has work without another event. The driver frees memory between turns, so
    /// this cannot be planned at the end of one.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        let Self { writes, reads, renewals, watches } = self;
        // Without the data directory, the node only serves what it has.
        if cx.replica.space.data_dir.is_in_doubt() {
            let is_runnable = watches.has_runnable(cx) || reads.has_runnable(cx);
            return if is_runnable { Some(Nanos::ZERO) } else { cx.page_pins.next_expiry() };
        }
        let times = [
            writes.next_wakeup(cx),
            reads.next_wakeup(cx),
            renewals.due_at(cx),
            watches.next_wakeup(cx),
        ];
        times.into_iter().flatten().min()
    }

    /// Asks the next voter to lead, unless leadership already moves. Returns whether it moves now.
    fn hands_over(&mut self, cx: &mut Context) -> bool {
        if !cx.leadership.is_moving()
            && let Some(next) = cx.leadership.next_to_ask(cx.replica.raft())
        {
            if let Err(refusal) = self.step_raft(cx, Event::Transfer(Some(next))) {
                log::info!(
                    "drain: cannot transfer leadership to={next} reason={:?}",
                    refusal.to_string()
                );
            }
            cx.replica.kick_log(cx.now);
        }
        cx.leadership.is_moving()
    }
}
