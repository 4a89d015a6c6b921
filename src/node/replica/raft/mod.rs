//! Raft's events in, its effects carried out.

use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica, ReplicaEvent};
use crate::types::{Action, FatalError, Observed, RAFT};
use beachdb_base::limits::SLOW_SYNC_NS;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::trace::Stage;
use beachdb_base::trace::StageStats;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_raft as raft;
use beachdb_raft::message::Body;
use beachdb_raft::{DurableGroup, Entry, LogStore, Role};

pub mod fetch;
pub mod outbox;
pub mod peers;
pub mod quorum_path;

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// One event for Raft, and its effects. The caller starts the log's job.
    pub(crate) fn step_raft(&mut self, now: Nanos, event: raft::Event, out: &mut Vec<Action>) {
        self.raft_next.push_back(event);
        self.run_raft(now, out);
    }

    /// Passes events to Raft until there are no more. A log that is being closed takes nothing, so
    /// Raft then sees nothing more.
    pub(crate) fn run_raft(&mut self, now: Nanos, out: &mut Vec<Action>) {
        while let Some(event) = self.raft_next.pop_front() {
            if self.phase == Phase::Closing {
                self.raft_next.clear();
                return;
            }
            self.quorum_path.tells(&event);
            self.raft.trust_leases(self.leases_are_kept());
            self.raft.log_is_full(self.space.log_is_full());
            let mut effects = std::mem::take(&mut self.raft_effects);
            self.raft.step(now, event, &self.log, &mut effects);
            for effect in effects.drain(..) {
                self.carry_out(now, effect, out);
            }
            self.raft_effects = effects;
        }
    }

    fn carry_out(&mut self, now: Nanos, effect: raft::Action, out: &mut Vec<Action>) {
        match effect {
            raft::Action::Persist(persist) => {
                self.durable.submitted(&persist);
                self.user_changes.logged(&persist.entries);
                self.read_ahead_txns(&persist.entries);
                self.read_ahead(&persist);
                let hard_state = persist.hard_state.map(|_| persist.io);
                self.log.submit(persist);
                if let Some(io) = hard_state {
                    self.hard_state_submitted(io);
                }
            }
            raft::Action::Send { mut message, after } => {
                if let Body::AppendReply(reply) = &mut message.body
                    && self.knows_pressure(message.to)
                {
                    reply.pressure = self.machine.pressure().to_byte();
                }
                let made_in = match message.body {
                    Body::PreVote { .. } | Body::PreVoteReply { .. } => self.raft.term(),
                    _ => message.term,
                };
                self.outbox.send(message, after, made_in, out);
            }
            raft::Action::Proposed { first, term } => {
                self.events.push_back(ReplicaEvent::Proposed { first, term });
            }
            raft::Action::ProposeRefused(refusal) => self.refusal = Some(refusal),
            // Its end is looked for after every event.
            raft::Action::TransferStarted { .. } => {
                self.events.push_back(ReplicaEvent::TransferStarted);
            }
            raft::Action::Apply { through } => {
                self.apply.committed(now, through);
                if self.raft.role() == Role::Leader {
                    self.quorum_path.committed(now, through, self.machine.applied().0);
                    self.find_replay_target(through);
                }
            }
            raft::Action::ReadReady { read, index } => {
                self.events.push_back(ReplicaEvent::ReadIndex { read, index: Some(index) });
            }
            raft::Action::ReadRefused { read } => {
                self.events.push_back(ReplicaEvent::ReadIndex { read, index: None });
            }
            raft::Action::RoleChange { role, term, leader, reason } => {
                log::info!("raft: role changed role={} term={term} reason={reason:?}", role.name());
                self.report_unapplied();
                self.log_leader(role, term, leader);
                self.role_changed(now, role, term, leader);
            }
            raft::Action::Fetch { to, session, lo, hi, max_bytes } => {
                self.fetch((to, session), (lo, hi), max_bytes);
            }
            raft::Action::SnapshotNeeded { to, session } => self.snapshot_needed(now, to, session),
            raft::Action::SnapshotOver { to } => self.snapshot_over(now, to),
            raft::Action::LogLost { follower, acknowledged } => log::error!(
                "raft: a node lost log entries that it had acknowledged, and receives them again; its disk loses writes, or was restored \
                 to an earlier state, and its votes may be lost as well: run beachd rejoin there, then beachctl member replace node={} \
                 acknowledged={acknowledged}",
                follower.node
            ),
            raft::Action::SnapshotAck { from, reply } => self.snapshot_acked(now, from, reply),
            raft::Action::SnapshotChunk { from, chunk } => self.snapshot_chunk(now, from, chunk),
            raft::Action::Trace(trace) => out.push(Action::Observed(Observed::Raft(trace))),
            raft::Action::Fatal { reason } => {
                let what = std::io::Error::other(reason);
                self.broken.get_or_insert_with(|| FatalError::new(RAFT, what));
            }
        }
    }

    /// If this node has led until now, reports the entries that it has not applied. The next
    /// leader's entries may replace them in the same step.
    fn report_unapplied(&mut self) {
        let Some((_, term)) = self.logged_leader.filter(|(leader, _)| *leader == self.id()) else {
            return;
        };
        let (mut next, last) = (self.machine.applied().0.next(), self.log.last().0);
        let mut entries: Vec<Entry> = Vec::new();
        while next <= last
            && let Some(more) = self.log.entries(next, last, usize::MAX)
        {
            next = LogIndex(next.0 + more.len() as u64);
            entries.extend(more);
        }
        self.events.push_back(ReplicaEvent::Deposed { term, entries });
    }

    /// One line in the log for each change of the leader.
    fn log_leader(&mut self, role: Role, term: Term, leader: Option<ReplicaId>) {
        let now = leader.map(|leader| (leader, term));
        if now == self.logged_leader {
            return;
        }
        self.logged_leader = now;
        let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.node.to_string());
        let (node, role) = (self.identity.node_id, role.name());
        log::info!("leadership: leader={leader} term={term} node={node} role={role}");
    }

    fn role_changed(&mut self, now: Nanos, role: Role, term: Term, leader: Option<ReplicaId>) {
        let leader = leader.map_or(0, |leader| leader.node.0);
        self.trace.record(now, TraceEvent::RoleChange { term: term.0, role: role.name(), leader });
        self.tally.elections += u64::from(role == Role::Candidate);
        let leads = role == Role::Leader;
        if leads {
            self.receiver.abandon();
            self.leads_since = now;
            self.user_changes.leads(self.log.last().0);
        } else {
            self.sender.clear();
            self.quorum_path.clear();
        }
        self.events.push_back(ReplicaEvent::RoleChanged { leads });
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// While the log has no space the writes that were let in are deletes, and what may have to
    /// come before them.
    pub(crate) fn use_reserve_for_deletes(&mut self) {
        if self.space.log_is_full() {
            self.log.use_reserve();
            self.space.retry_log_now();
        }
    }

    /// Starts the log's job, unless the disk is full and the next try is not due.
    pub(crate) fn kick_log(&mut self, now: Nanos) {
        if self.space.may_kick_log(now) {
            self.log.kick();
        }
    }

    /// A log group is durable. The next group starts before anything else is done with this one.
    pub(crate) fn group_durable(
        &mut self,
        now: Nanos,
        group: &DurableGroup,
        stages: &mut StageStats,
        out: &mut Vec<Action>,
    ) {
        self.space.log_has_space(group.through, group.bytes);
        self.log.kick();
        let sync_ns = group.finished_at.since(group.started_at);
        stages.span(Stage::Append, group.submitted_at, group.started_at);
        stages.record(Stage::Sync, sync_ns);
        stages.span(Stage::Commit, group.finished_at, now);
        let (records, bytes) = (group.records, group.bytes);
        self.tally.synced(now, sync_ns, bytes);
        let ns = group.finished_at.since(group.submitted_at);
        if ns >= SLOW_SYNC_NS && self.rate_limited.syncs.stands_out(now, ns) {
            self.trace.record(now, TraceEvent::LogSync { records, bytes, ns });
        }
        self.quorum_path.synced(group.started_at, group.finished_at);
        if let Some(io) = group.through {
            self.durable.persisted(io);
            self.outbox.persisted(io, self.raft.term(), out);
            self.step_raft(now, raft::Event::Persisted(io), out);
        }
        self.log.kick();
        self.note_read_only(now);
    }
}
