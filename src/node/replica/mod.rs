//! [`Replica`]: this node's copy of the cluster's log and state. It knows no client.
//!
//! ```text
//! raft/       Raft's writes and messages, old entries for followers, the other nodes
//! apply/      passes committed entries to the state machine: prefetch, history, splits
//! snapshots/  snapshots to and from other replicas, and what the log keeps for them
//! disk/       free space, the data directory, read errors
//! ```
//!
//! The state machine and its rows are in [`beachdb_store`].
//!
//! Each part owns its state and its methods, and receives the shared [`Core`] as a parameter. This
//! file passes events to the parts, and answers questions that concern several of them. Each call
//! that steps Raft returns its [`Consequences`].

use self::core::Core;
use self::raft::peers::Peers;
use self::raft::{RaftIo, fetch};
use crate::types::{FatalError, Observed, RAFT};
use crate::{Action, Identity, Logins, MembersStamp, NodeConfig, PeerFacts, Tally};
use apply::lease_clock::Urgency;
use apply::{Applied, Applier, ReplayLack, has_too_many_range_deletes};
use archivers::Archivers;
use beachdb_base::archive::Report;
use beachdb_base::batch::{BatchRef, FLAG_RANGE_DELETES, WriteBatch, with_tombstones};
use beachdb_base::lease::Renewals;
use beachdb_base::recorder::{TraceEvent, TraceRing};
use beachdb_base::timeline::TimelineView;
use beachdb_base::trace::StageStats;
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId, SequenceNumber};
use beachdb_base::{Term, usage};
use beachdb_engine::{JobOutcome, Pressure};
use beachdb_env::{Completion, Env, JobId};
use beachdb_proto::documents::{ArchiveStatus, HistoryCut, ReplayStatus};
use beachdb_raft::message::{Append, Body};
use beachdb_raft::{Action as RaftAction, Entry, Event, HardState, LogOutcome, LogView};
use beachdb_raft::{Message, ProposeError, Raft, Role, Start};
use beachdb_raft_log::{RaftLog, RaftLogRecovery};
use beachdb_store::apply::{Outcome, Replicated};
use beachdb_store::kv::Machine;
use beachdb_store::txn::Before;
use bytes::Bytes;
use disk::data_dir::DataDir;
use disk::read_faults::ReadFaults;
use disk::space::{LARGE_WRITE_BYTES, Space, is_put};
use jobs::Done;
use lifecycle::{Lifecycle, NodeState};
use neighbors::{Neighbors, RegionView};
use new_rules::NewRules;
use session_offset::SessionOffset;
use snapshots::log_retention::LogRetention;
use snapshots::receive::Receiver;
use snapshots::send::Sender;
use sole_voter::SoleVoter;
use step::{Consequences, Step};
use time_marks::TimeMarks;

pub mod apply;
mod archivers;
mod core;
pub mod disk;

pub mod handshake;
pub mod jobs;
pub mod lifecycle;
pub mod lineage;
pub mod neighbors;
pub(crate) mod new_rules;
pub mod pace;
pub mod raft;
pub mod session_offset;
pub mod snapshots;
mod sole_voter;
pub mod step;
mod time_marks;

/// Trace events kept in memory; the oldest is overwritten.
const TRACE_EVENTS: usize = 4_096;

/// The stage of a node's process, from start to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Running,
    /// Leadership is given to another voter. New requests are refused, and the admitted ones
    /// finish.
    Draining,
    /// The log writes its last watermark.
    Closing,
    /// Drained, or failed.
    Stopped,
}

/// The result of a job of the log or of the state machine.
#[must_use]
pub(crate) enum Stored {
    /// A snapshot has replaced the state. The caller answers the writes whose entries it has
    /// replaced, and then calls [`Replica::report_installed`].
    Installed {
        at: (LogIndex, Term),
        membership: (LogIndex, Membership),
    },
    Other(Consequences),
}

/// Raft, the log, the state machine, and the parts that keep them alike on every node.
pub(crate) struct Replica {
    core: Core,
    /// The allocation for Raft's actions. It is empty between steps.
    actions: Vec<RaftAction>,
    pub io: RaftIo,
    peers: Peers,
    pub apply: Applier,
    new_rules: NewRules,
    session_offset: SessionOffset,
    time_marks: TimeMarks,
    sole_voter: SoleVoter,
    /// The last entry or snapshot that may have changed the roster.
    roster_changed_at: LogIndex,
    pub sender: Sender,
    receiver: Receiver,
    retention: LogRetention,
    archivers: Archivers,
    pub space: Space,
    pub neighbors: Neighbors,
}

/// Events.
impl Replica {
    /// A follower, which campaigns at its first step if it is the only voter. The `machine` has
    /// applied a prefix of the log, and `replicated` has its rows under the reserved prefix.
    pub fn new(
        config: NodeConfig,
        env: Env,
        identity: Identity,
        (mut log, recovery): (RaftLog, RaftLogRecovery),
        mut machine: Machine,
        mut replicated: Replicated,
    ) -> Self {
        let RaftLogRecovery { hard_state, memberships, cluster, users_changed, .. } = recovery;
        if config.compresses_dense_tables {
            machine.compress_dense_tables();
        }
        let applied = machine.applied().0;
        if let Some(membership) = memberships.iter().rfind(|(index, _)| *index <= applied) {
            replicated.bootstrap(membership.clone());
        }
        // What the state machine has on the disk is committed, even if the log has no record of it.
        log.applied_to(applied);
        let committed = log.committed();
        let lifecycle = Lifecycle::new(&config.bootstrap, identity.joining, memberships.is_empty());
        let last_committed = applied.max(committed.unwrap_or_default());
        let start = Start { hard_state, applied: last_committed, memberships };
        let raft = Raft::new(&config.raft_config(identity.replica()), start, &log);
        // The log reserves no space before the free space is known.
        log.allow_spares(Some(0));
        let data_dir = DataDir::open(&*env.disk, &config.dir);
        let mut core = Core {
            config,
            identity,
            cluster_uid: cluster,
            env,
            phase: Phase::Running,
            lifecycle,
            raft,
            log,
            machine,
            replicated,
            read_faults: ReadFaults::default(),
            trace: TraceRing::new(TRACE_EVENTS),
            tally: Tally::default(),
        };
        core.follow_rows();
        if core.lifecycle.follows_log() {
            core.lifecycle.follow_log(core.raft.id(), core.raft.membership(), false);
        }
        Self {
            actions: Vec::new(),
            io: RaftIo::new(core.log.last().0),
            peers: Peers::default(),
            apply: Applier::new(&mut core, committed, users_changed),
            new_rules: NewRules::default(),
            session_offset: SessionOffset::default(),
            time_marks: TimeMarks::default(),
            sole_voter: SoleVoter::default(),
            roster_changed_at: applied,
            sender: Sender::new(core.config.snapshot_rate),
            receiver: Receiver::default(),
            retention: LogRetention::default(),
            archivers: Archivers::new(&core),
            space: Space::new(core.config.reserve_bytes, data_dir),
            neighbors: Neighbors::default(),
            core,
        }
    }

    /// Reads the record of the only voter from the data directory. Blocks.
    pub fn resume_voters(&mut self) {
        self.sole_voter = disk::note::read(self).unwrap_or_default();
    }

    /// Follows the applied membership. Returns the record of the only voter if it has changed.
    pub fn follow_voters(&mut self) -> Option<SoleVoter> {
        let (applied, _) = self.core.replicated.members()?;
        self.sole_voter.follow(&self.core.raft, *applied).then_some(self.sole_voter)
    }

    /// See [`Raft::request_address`].
    pub fn request_address(&mut self, member: ReplicaId, address: String) {
        self.core.raft.request_address(member, address);
    }

    /// Proposes the entry of the [new rules](new_rules), if one of these batches needs it.
    pub fn begin_rules<'a>(
        &mut self,
        now: Nanos,
        batches: impl Iterator<Item = &'a [u8]>,
        out: &mut Vec<Action>,
    ) -> Consequences {
        let mut step = Step::new(now, out);
        if let Some(entry) = self.new_rules.due_before(&self.core, batches)
            && self.propose_own(&mut step, entry)
        {
            self.new_rules.appended(&self.core);
        }
        step.consequences
    }

    /// Marks the batches whose small ranges are to get tombstones. A range delete frees space
    /// sooner and reads nothing, so a leader that is full or damaged marks none.
    pub fn mark_range_deletes(&mut self, batches: &mut [Bytes]) {
        for batch in batches.iter_mut().filter(|batch| batch[1] & FLAG_RANGE_DELETES != 0) {
            let is_marked = self.new_rules.have_begun(&self.core)
                && !self.is_read_only()
                && self.core.read_faults.last().is_none()
                && !self.apply.costly_ranges.take(&BatchRef::of_valid(batch))
                && !beachdb_base::planted!(SmallDeleteCostsHistory);
            *batch = with_tombstones(batch, is_marked);
        }
    }

    /// See [`SessionOffset::prepare`].
    pub fn prepare_sessions(&mut self, batches: &[Bytes]) -> Result<(), ProposeError> {
        self.session_offset.prepare(&mut self.core, batches)
    }

    /// Passes an event to Raft, and carries out its actions. The caller starts the log's job.
    pub fn step_raft(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) -> Consequences {
        let mut step = Step::new(now, out);
        self.run_raft(&mut step, Some(event));
        step.consequences
    }

    /// Passes `first` to Raft, and then the events that the parts have queued. A closing log takes
    /// no more writes, so Raft then gets no events.
    fn run_raft(&mut self, step: &mut Step<'_>, mut first: Option<Event>) {
        while self.core.phase != Phase::Closing
            && let Some(event) = first.take().or_else(|| step.next_for_raft())
        {
            self.core.raft.trust_leases(self.peers.keep_read_leases(&self.core));
            self.core.raft.log_is_full(self.space.log_is_full());
            if self.core.log.last().0 == LogIndex::ZERO {
                self.core.raft.begin_log_with(self.new_rules.first_entry());
            }
            self.io.quorum_path.note_event(&event);
            let mut actions = std::mem::take(&mut self.actions);
            self.core.raft.step(step.now, event, &self.core.log, &mut actions);
            for action in actions.drain(..) {
                self.carry_out(step, action);
            }
            debug_assert!(actions.is_empty());
            self.actions = actions;
        }
    }

    /// Ends a step whose parts may have queued events for Raft.
    fn finish(&mut self, mut step: Step<'_>) -> Consequences {
        self.run_raft(&mut step, None);
        step.consequences
    }

    fn carry_out(&mut self, step: &mut Step<'_>, action: RaftAction) {
        let Self { core, io, apply, sender, retention, .. } = self;
        match action {
            RaftAction::Persist(persist) => {
                apply.logged(core, &persist);
                apply.lease_clock.logged(step.now, &persist.entries);
                let hard_state = persist.hard_state.map(|_| persist.io);
                io.durable.submitted(&persist);
                core.log.submit(persist);
                if let Some(id) = hard_state {
                    self.space.hard_state_submitted(core, id);
                }
            }
            // A node in conflict still leads its own log, which must not reach its old learners.
            RaftAction::Send { .. } if core.lifecycle.state() == NodeState::Conflict => {}
            RaftAction::Send { mut message, after } => {
                if let Body::AppendReply(reply) = &mut message.body {
                    reply.pressure = self.space.pressure(core).to_byte();
                }
                io.send(core, step, message, after);
            }
            RaftAction::Proposed { first, term } => {
                step.consequences.answer = Ok(Some(step::Placement { first, term }));
            }
            RaftAction::ProposeRefused(refusal) => step.consequences.answer = Err(refusal),
            RaftAction::TransferStarted { .. } => step.consequences.began_transfer = true,
            RaftAction::Apply { through } => {
                apply.committed(through);
                if core.raft.role() == Role::Leader {
                    io.quorum_path.committed(step.now, through, core.machine.applied().0);
                    apply.find_replay_target(core, through);
                }
            }
            RaftAction::ReadReady { read, index } => {
                step.consequences.reads.push((read, Some(index)))
            }
            RaftAction::ReadRefused { read } => step.consequences.reads.push((read, None)),
            RaftAction::RoleChange { role, term, leader, reason } => {
                log::info!("raft: role changed role={} term={term} reason={reason:?}", role.name());
                let change = io.role_changed(core, step.now, (role, term, leader));
                if change.leads {
                    self.receiver.abandon();
                    apply.user_changes.leads(core.log.last().0);
                } else {
                    sender.clear();
                    apply.lease_clock.step_down(core, step.now);
                }
                step.consequences.role_changes.push(change);
            }
            RaftAction::Fetch { to, session, lo, hi, max_bytes } => {
                fetch::begin(core, step, &io.durable, (to, session), (lo, hi), max_bytes);
            }
            RaftAction::SnapshotNeeded { to, session } => sender.needed(core, step, to, session),
            RaftAction::SnapshotOver { to } => sender.over(core, step, retention, to),
            RaftAction::SnapshotAck { from, reply } => {
                sender.acked(core, step, retention, from, reply)
            }
            RaftAction::SnapshotChunk { from, chunk } => {
                self.receiver.chunk(core, step, &self.space, &apply.split, from, chunk);
            }
            RaftAction::LogLost { follower, acknowledged } => log::error!(
                "raft: a node lost log entries that it had acknowledged, and receives them again; \
                 its disk loses writes, or was restored to an earlier state, and its votes may be \
                 lost as well: run beachd rejoin there, then beachctl member replace node={} \
                 acknowledged={acknowledged}",
                follower.node
            ),
            RaftAction::Trace(trace) => step.out.push(Action::Observed(Observed::Raft(trace))),
            RaftAction::Fatal { reason } => {
                step.fail(FatalError::new(RAFT, std::io::Error::other(reason)))
            }
        }
    }

    /// Proposes an entry for which no client waits. Returns whether Raft has taken it.
    fn propose_own(&mut self, step: &mut Step<'_>, batch: WriteBatch) -> bool {
        self.use_log_reserve();
        self.run_raft(step, Some(Event::Propose(vec![batch.into_bytes().into()])));
        std::mem::replace(&mut step.consequences.answer, Ok(None)).is_ok()
    }

    /// The time at which a part has work without another event.
    pub fn next_wakeup(&self) -> Option<Nanos> {
        // A new part does not compile before it is named here.
        let Self {
            core,
            apply,
            sender,
            receiver,
            retention,
            space,
            actions: _,
            archivers: _,
            io: _,
            peers: _,
            new_rules: _,
            session_offset: _,
            time_marks: _,
            neighbors: _,
            sole_voter: _,
            roster_changed_at: _,
        } = self;
        let timeout = core.config.raft.election_timeout_ns;
        let is_open = core.phase != Phase::Closing;
        let times = [
            self.can_apply().then_some(Nanos::ZERO),
            is_open.then(|| core.raft.next_deadline()),
            apply.next_wakeup().filter(|_| is_open),
            apply.lease_clock.due_at(core, space),
            sender.next_deadline(timeout),
            receiver.next_deadline(timeout),
            retention.next_expiry(),
            Some(space.next_check(core.log.in_flight().is_some())),
        ];
        times.into_iter().flatten().min()
    }

    /// Raft's timers, and the check of the disk.
    pub fn tick_raft(&mut self, now: Nanos, out: &mut Vec<Action>) -> Consequences {
        self.apply.split.hasten_first_election(&mut self.core, now);
        let consequences = self.step_raft(now, Event::Tick, out);
        self.kick_log(now);
        self.space.tick(&mut self.core, now);
        consequences
    }

    /// The timers of snapshots, and the entries that a leader proposes by itself.
    pub fn tick_parts(&mut self, now: Nanos, out: &mut Vec<Action>) -> Consequences {
        let mut step = Step::new(now, out);
        self.sender.tick(&mut self.core, &mut step);
        // Transfers come first, because one that has failed no longer holds the log.
        self.retention.follow_progress(&self.core, now);
        self.archivers.tick(&self.core, now);
        if self.retention.expire(now)
            || self.retention.reviews_archive(now)
            || self.retention.keeps_log_for_nobody(&self.core)
            || self.retention.is_purging(&self.core)
        {
            self.release_log(&mut step);
        }
        self.run_raft(&mut step, None);
        self.propose_due_floor(&mut step);
        self.receiver.tick(&self.core, now);
        step.consequences
    }

    /// Proposes the entries that requests make due, and that cannot wait for a tick: lease
    /// renewals, new rules, and history floors. A time mark shares their sync.
    pub fn end_turn(&mut self, now: Nanos, out: &mut Vec<Action>) -> Consequences {
        let mut step = Step::new(now, out);
        if let Some(entry) = self.apply.lease_clock.take_due(&self.core, now, &self.space)
            && self.propose_own(&mut step, entry)
        {
            self.apply.lease_clock.proposed(now, self.core.log.last().0);
        }
        if let Some(entry) = self.new_rules.due(&self.core, now) {
            self.propose_own(&mut step, entry);
        }
        if self.apply.history.may_be_due(&self.core) {
            self.propose_due_floor(&mut step);
        }
        if let Some(entry) = self.time_marks.due(&self.core, &self.space, now)
            && self.lifecycle().barrier().is_none()
        {
            self.propose_own(&mut step, entry);
        }
        self.kick_log(now);
        let core = &mut self.core;
        core.tally.syncing(now, core.log.in_flight());
        core.tally.leader(now, core.raft.leader(), core.raft.term());
        step.consequences
    }

    fn propose_due_floor(&mut self, step: &mut Step<'_>) {
        let history = &mut self.apply.history;
        if let Some(entry) = history.due_floor(&mut self.core, &self.space, step.now) {
            self.propose_own(step, entry);
        }
    }

    /// Begins to remove all present entries of the log from the disk.
    pub fn purge_log(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if self.core.phase != Phase::Running {
            return;
        }
        self.retention.purge(&mut self.core, &self.space);
        self.release_log(&mut Step::new(now, out));
    }

    fn release_log(&mut self, step: &mut Step<'_>) {
        let archived = self.archivers.needed_after(&self.core, step.now);
        self.retention.release(&mut self.core, step, &self.space, &self.sender, archived);
    }

    /// Takes the completion of a job of the log or of the engine.
    pub fn storage_job_done(
        &mut self,
        now: Nanos,
        done: Completion,
        stages: &mut StageStats,
        out: &mut Vec<Action>,
    ) -> Result<Stored, FatalError> {
        let mut step = Step::new(now, out);
        match self.core.log.job_done(done).map_err(|e| FatalError::new("the log", e))? {
            LogOutcome::NotMine(done) => return self.machine_job_done(step, done),
            LogOutcome::Nothing => {}
            LogOutcome::Durable(group) => {
                // The next group starts first, so that the disk is never idle.
                self.space.log_has_space(group.through, group.bytes);
                self.core.log.kick();
                self.io.group_durable(&mut self.core, &mut step, &group, stages);
                self.run_raft(&mut step, group.through.map(Event::Persisted));
                self.core.log.kick();
                self.space.note_read_only(&mut self.core, now);
            }
            LogOutcome::DiskFull => {
                let has_caught_up = self.has_caught_up();
                self.space.log_disk_full(&mut self.core, now, has_caught_up);
            }
            LogOutcome::Closed => {
                self.set_phase(Phase::Stopped);
                step.out.push(Action::Drained);
            }
        }
        Ok(Stored::Other(step.consequences))
    }

    fn machine_job_done(
        &mut self,
        mut step: Step<'_>,
        done: Completion,
    ) -> Result<Stored, FatalError> {
        let core = &mut self.core;
        let ns = done.finished_at.since(core.machine.flush_started_at());
        let outcome = core.machine.job_done(done).map_err(|e| FatalError::new("the engine", e))?;
        core.machine.trace(step.now, &mut core.trace);
        match outcome {
            JobOutcome::NotMine(done) => unreachable!("job {:?} has no owner", done.id),
            JobOutcome::Nothing => {}
            JobOutcome::Flushed { index, table, .. } => {
                if let Some((table, bytes)) = table {
                    core.trace.record(step.now, TraceEvent::Flush { table, bytes, ns });
                    log::debug!(
                        "engine: flushed table={table} bytes={bytes} ms={}",
                        ns / 1_000_000
                    );
                }
                core.replicated.release_members(index);
                self.release_log(&mut step);
                self.apply.flushed();
                // The flush has made a new snapshot, for which a follower may wait.
                self.sender.wants_flush = false;
                self.sender.start_transfers(&mut self.core, &mut step);
            }
            JobOutcome::SnapshotInstalled { index, term, rows } => {
                let membership = core.machine.end_install();

                // 1. The machine has the snapshot durably. Only now may the log lose its entries.
                //    The next start completes this step if the node crashes before it.
                if core.log.installed((index, term), membership.clone()) {
                    self.io.durable.reset(index);
                }
                // 2. All state in memory follows the machine, before anything reads it again.
                let installed = core.replicated.installed(membership.clone(), &rows);
                installed.map_err(|e| FatalError::new("an installed snapshot", e))?;
                self.apply.installed(core, step.now, index);
                self.roster_changed_at = index;
                return Ok(Stored::Installed { at: (index, term), membership });
            }
            JobOutcome::SnapshotFailed { reason } => {
                core.machine.end_install();
                self.receiver.install_failed(&mut step, reason)
            }
        }
        Ok(Stored::Other(self.finish(step)))
    }

    /// The last step of an installation: Raft and the leader learn of it.
    pub fn report_installed(
        &mut self,
        now: Nanos,
        at: (LogIndex, Term),
        membership: (LogIndex, Membership),
        out: &mut Vec<Action>,
    ) -> Consequences {
        let mut step = Step::new(now, out);
        self.receiver.installed(&mut self.core, &mut step, at, membership);
        self.release_log(&mut step);
        self.run_raft(&mut step, None);
        self.run_raft(&mut step, Some(Event::Applied(at.0)));
        self.kick_log(now);
        step.consequences
    }

    /// Passes the result of a job to its part. The apply step may return the entries to apply next.
    pub fn job_done(
        &mut self,
        now: Nanos,
        id: JobId,
        done: Done,
        out: &mut Vec<Action>,
    ) -> Result<(Consequences, Option<Vec<Entry>>), FatalError> {
        let mut step = Step::new(now, out);
        let Self { core, apply, space, sender, receiver, .. } = self;
        match done {
            Done::Space(check) => space.checked(core, now, id, check),
            Done::Fetched(asked, read) => fetch::end(core, &mut step, sender, asked, read),
            Done::PieceRead(to, piece) => sender.piece_read(core, &mut step, id, to, piece),
            Done::PieceChecked(result) => sender.piece_checked(core, now, result),
            // The other jobs rely on the directory.
            _ if space.data_dir.is_in_doubt() => {}
            Done::PieceWritten(result) => {
                receiver.piece_written(core, &mut step, &apply.split, id, result);
            }
            Done::NoteWritten(result) => disk::note::report(result),
            Done::Apply(done) => {
                let entries = apply.job_done(core, &mut step, id, done)?;
                return Ok((step.consequences, entries));
            }
        }
        Ok((self.finish(step), None))
    }

    /// Lets the state machine do its own work, and returns the next entries to apply.
    pub fn next_slice(&mut self, now: Nanos, out: &mut Vec<Action>) -> Option<Vec<Entry>> {
        if self.core.phase == Phase::Closing {
            return None;
        }
        let needs_space = self.space.take_flush();
        if needs_space {
            self.release_log(&mut Step::new(now, out));
        }
        let dense = self.core.replicated.numbers_keys_only();
        self.core.machine.write_dense_tables(dense);
        self.core.machine.write_sections(self.core.replicated.timeline().since().is_some());
        let wants_flush =
            needs_space || self.sender.wants_flush || self.retention.wants_flush(&self.core);
        self.apply.maintain(&mut self.core, now, wants_flush);
        if !self.can_apply() {
            return None;
        }
        self.apply.next_slice(&mut self.core, self.io.durable.to())
    }

    /// Applies `entries` as far as possible. Those that were applied are returned even with an
    /// error, because their clients get a reply.
    pub fn apply_entries(
        &mut self,
        now: Nanos,
        entries: &[Entry],
    ) -> (Vec<Applied>, Result<(), FatalError>) {
        let mut applied = Vec::with_capacity(entries.len());
        let is_installing = self.receiver.is_installing();
        let result = self.apply.apply(&mut self.core, now, entries, is_installing, &mut applied);
        // Clients' writes never change the roster.
        let is_write = |entry: &Applied| matches!(entry.outcome, Outcome::Written(_));
        if let Some(entry) = applied.iter().rfind(|entry| !is_write(entry)) {
            self.roster_changed_at = entry.index;
        }
        (applied, result)
    }

    /// The replies to a slice are on their way. Raft and the log learn how far the state is.
    pub fn report_applied(&mut self, now: Nanos, out: &mut Vec<Action>) -> Consequences {
        self.core.machine.trace(now, &mut self.core.trace);
        let applied = self.core.machine.applied().0;
        self.core.log.applied_to(applied);
        self.apply.begin_measuring(now);
        self.step_raft(now, Event::Applied(applied), out)
    }

    /// The link that carries snapshots to `peer` broke.
    pub fn bulk_link_lost(
        &mut self,
        now: Nanos,
        peer: ReplicaId,
        out: &mut Vec<Action>,
    ) -> Consequences {
        let mut step = Step::new(now, out);
        self.sender.link_lost(&mut step, peer);
        self.finish(step)
    }

    /// The node cannot continue.
    pub fn fail(&mut self, now: Nanos, fatal: FatalError, out: &mut Vec<Action>) {
        self.space.fail(&mut self.core, now, fatal, out);
    }

    /// Changes what may change while the node runs.
    pub fn tune(&mut self, now: Nanos, config: NodeConfig) {
        self.apply.recent_changes.set_max_bytes(config.change_buffer_bytes);
        self.core.machine.set_memtable_bytes(config.memtable_bytes);
        self.space.set_reserve(config.reserve_bytes);
        self.sender.set_rate(now, config.snapshot_rate);
        if self.core.config.cache_bytes != config.cache_bytes {
            self.core.machine.set_cache_bytes(config.cache_bytes);
        }
        self.core.config = config;
    }
}

/// Changes that do not step Raft.
impl Replica {
    pub const fn set_phase(&mut self, phase: Phase) {
        self.core.phase = phase;
    }

    /// Starts the log's job, unless the disk is full and the next attempt is not due.
    pub fn kick_log(&mut self, now: Nanos) {
        if self.space.may_kick_log(now) {
            self.core.log.kick();
        }
    }

    /// Called before a proposal. While the log is full, only deletes are admitted, and the entries
    /// that they depend on.
    pub fn use_log_reserve(&mut self) {
        self.space.use_log_reserve(&mut self.core.log);
    }

    pub fn archiver_reports(&mut self, now: Nanos, report: Report) {
        self.archivers.report(&self.core, now, report);
    }

    /// A watch waits for the history to begin.
    pub fn await_history(&mut self) {
        self.apply.await_history(&self.core);
    }

    /// Takes renewals for the leader's next entry. A node that cannot write them only remembers
    /// them.
    pub fn take_renewals(&mut self, now: Nanos, renewals: &Renewals, urgency: Urgency) {
        if !self.leads() {
            return;
        }
        if self.has_space_for_renewals() {
            self.apply.lease_clock.take_renewals(now, renewals, urgency);
        } else {
            self.apply.lease_clock.keep_unlogged(&self.core, now, &renewals.ids);
        }
    }

    /// See [`Space::pressure`].
    pub fn pressure(&self) -> Pressure {
        self.space.pressure(&self.core)
    }

    /// See [`Space::has_space_for_renewals`].
    pub fn has_space_for_renewals(&self) -> bool {
        self.space.has_space_for_renewals(&self.core)
    }

    /// The leader has sent this commit index.
    pub fn find_replay_target(&mut self, commit: LogIndex) {
        self.apply.find_replay_target(&self.core, commit);
    }

    pub fn peer_up(&mut self, now: Nanos, facts: PeerFacts) {
        let node = facts.replica.node.0;
        self.apply.lease_clock.hasten_checkpoint();
        if self.peers.up(facts) {
            self.core.trace.record(now, TraceEvent::PeerUp { node });
        }
    }

    /// Another cluster has claimed this node. Returns whether its state changes.
    pub fn claimed(&mut self, now: Nanos, claim: crate::identity::Claim, is_named: bool) -> bool {
        let Core { lifecycle, raft, .. } = &mut self.core;
        lifecycle.claimed(now, claim, is_named, raft.id(), raft.membership())
    }

    /// Updates the node's state after the log or its replay may have advanced.
    pub fn follow_log(&mut self) {
        if self.core.lifecycle.follows_log() {
            let has_caught_up = self.has_caught_up();
            let Core { lifecycle, raft, .. } = &mut self.core;
            lifecycle.follow_log(raft.id(), raft.membership(), has_caught_up);
        }
    }

    /// IDENTITY has the node's state.
    pub fn state_recorded(&mut self) {
        self.core.lifecycle.recorded();
        self.core.follow_rows();
        self.follow_log();
    }

    pub fn peer_down(&mut self, now: Nanos, peer: ReplicaId) {
        self.peers.down(peer);
        self.core.trace.record(now, TraceEvent::PeerDown { node: peer.node.0 });
    }

    pub fn peer_died(&mut self, now: Nanos, peer: ReplicaId) {
        self.core.raft.peer_died(now, peer);
    }

    pub fn set_timeout_of(&mut self, peer: ReplicaId, timeout_ns: Option<u64>) {
        self.core.raft.set_timeout_of(peer, timeout_ns);
    }

    /// See [`Raft::set_idle`].
    pub fn set_idle(&mut self, follower: ReplicaId, is_idle: bool) {
        self.core.raft.set_idle(follower, is_idle);
    }

    /// This blank node becomes one of the first members of a new cluster.
    pub fn begin_cluster(
        &mut self,
        now: Nanos,
        cluster: ClusterUid,
        members: Membership,
        out: &mut Vec<Action>,
    ) {
        debug_assert!(self.is_blank());
        if members.voter_count() > 1 {
            self.peers.formed(now);
        }
        self.belong(cluster, out);
        let core = &mut self.core;
        core.lifecycle.founded(now);
        core.log.bootstrap(members.clone());
        core.replicated.begin(members.clone());
        let memberships = vec![(LogIndex::ZERO, members)];
        let start =
            Start { hard_state: HardState::default(), applied: LogIndex::ZERO, memberships };
        core.raft = Raft::new(&core.config.raft_config(core.id()), start, &core.log);
        core.follow_rows();
        self.follow_log();
    }

    /// This node is still blank after a restart, so it belongs to no cluster.
    pub const fn forget_cluster(&mut self) {
        self.core.cluster_uid = ClusterUid::NONE;
    }

    /// This node belongs to a cluster from now on. The log stores that durably before any later
    /// record.
    fn belong(&mut self, cluster: ClusterUid, out: &mut Vec<Action>) {
        if self.core.cluster_uid != cluster {
            self.core.cluster_uid = cluster;
            if !beachdb_base::planted!(ClusterNotPersisted) {
                self.core.log.set_cluster(cluster);
            }
            out.push(Action::Belongs(cluster));
        }
    }

    /// Whether a message comes from this node's cluster. A blank node joins the first cluster that
    /// counts it as a member. Only such a cluster sends a vote request, entries, or a snapshot to
    /// this replica.
    fn is_of_this_cluster(
        &mut self,
        cluster: ClusterUid,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> bool {
        if self.core.cluster_uid == cluster || beachdb_base::planted!(HearsOtherClusters) {
            return true;
        }
        let counts_me = matches!(
            message.body,
            Body::Append(_) | Body::Snapshot(_) | Body::Vote { .. } | Body::PreVote { .. }
        );
        if !self.core.cluster_uid.is_none() || !self.is_blank() || !counts_me {
            return false;
        }
        let name = &self.core.identity.cluster_id;
        log::info!("cluster: joined name={name:?} uid={cluster} counted_by={}", message.from);
        self.belong(cluster, out);
        true
    }

    /// Counts a message, and returns whether this replica takes it.
    pub fn accepts(
        &mut self,
        cluster: ClusterUid,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> bool {
        if message.to != self.id() || message.from == self.id() {
            self.io.outbox.counters.misaddressed += 1;
            return false;
        }
        // A blank node must not be added by mistake, and a conflict must not reach learners.
        let is_apart = matches!(self.state(), NodeState::Blank | NodeState::Conflict);
        if is_apart || !self.is_of_this_cluster(cluster, message, out) {
            self.io.outbox.counters.other_cluster += 1;
            return false;
        }
        self.io.outbox.counters.received += 1;
        match &message.body {
            Body::Append(append)
                if !append.entries.is_empty() && self.must_drop(message.term, append) =>
            {
                self.io.outbox.counters.dropped_no_room += 1;
                false
            }
            Body::TransferNow if self.serves_badly() => {
                log::warn!(
                    "leadership: declined, because this node would serve writes badly from={}",
                    message.from.node
                );
                false
            }
            _ => true,
        }
    }

    /// A follower's backpressure. It drops appends as if the network had lost them, so the leader
    /// waits and retries. Heartbeats pass, so the leader stays.
    ///
    /// This happens if apply cannot continue and the unapplied entries have reached their limit. It
    /// also happens to puts while the log must leave the last disk space to the engine, and to a
    /// large put that could not be flushed.
    fn must_drop(&mut self, term: Term, append: &Append) -> bool {
        if self.leads() {
            return false;
        }

        let entries = &append.entries;
        let is_stopped = self.apply.is_paused(&self.core, self.receiver.is_installing())
            || self.apply.split.is_waiting()
            || self.apply.stuck().is_some();
        let is_behind = is_stopped
            && self.core.log.stats().memory_bytes > self.core.config.request_memory.unapplied_bytes;
        let mut puts = |entry: &Entry| {
            let decoded = self.apply.decoded_txns_mut();
            let txn = decoded.look_ahead(entry);
            let batch = decoded.parse(entry.index, &entry.payload);
            batch.is_ok_and(|batch| is_put(&batch, txn.as_deref().map(|txn| &**txn)))
        };
        let lacks_space =
            self.space.log_must_not_grow() || self.space.cannot_log(&self.core, entries);
        if is_behind || lacks_space && entries.iter().any(&mut puts) {
            return true;
        }

        // A deposed leader must not make the node wait for space, and neither must an entry that
        // the log already has.
        let is_new = |entry: &Entry| {
            term >= self.core.raft.term()
                && entry.index > self.core.raft.commit()
                && self.core.log.term(entry.index) != Some(entry.term)
        };
        let is_large_put =
            |it: &&Entry| it.payload.len() >= LARGE_WRITE_BYTES && is_new(it) && puts(it);
        let Some(large) = entries.iter().find(is_large_put) else { return false };
        !self.space.await_space(&self.core, term, append, large)
    }
}

/// Questions that concern several parts.
impl Replica {
    pub fn leads(&self) -> bool {
        self.core.raft.role() == Role::Leader
    }

    pub const fn state(&self) -> NodeState {
        self.core.lifecycle.state()
    }

    /// `None` while the node catches up.
    pub fn members_stamp(&self) -> Option<MembersStamp> {
        if !self.has_caught_up() {
            return None;
        }
        let set_at = self.core.raft.membership_index();
        let membership = (set_at, self.core.log.term(set_at));
        Some(MembersStamp { membership, roster: self.roster_changed_at, state: self.state() })
    }

    /// Whether the node is about to stop, or may have to.
    pub fn is_stopping(&self) -> bool {
        self.core.phase != Phase::Running || self.space.data_dir.is_in_doubt()
    }

    /// Whether the node serves reads, and writes itself or through a known leader.
    pub fn is_ready(&self) -> bool {
        !self.is_stopping()
            && self.state() == NodeState::Serving
            && self.core.raft.leader().is_some()
            && !self.receiver.is_installing()
            && !self.cannot_apply()
    }

    /// Whether another node should lead, if one can. Raft itself handles a full log.
    pub fn serves_badly(&self) -> bool {
        self.is_read_only() && !self.space.log_is_full() || self.cannot_apply()
    }

    /// Whether this node could store and apply a put. A follower that is only short of space still
    /// stores the leader's entries.
    pub fn accepts_writes(&self) -> bool {
        if self.cannot_apply() {
            return false;
        }
        if !self.is_read_only() {
            return true;
        }
        !self.leads()
            && !self.space.log_is_full()
            && !self.space.log_must_not_grow()
            && !self.space.awaits_space_for_long()
            && !self.space.data_dir.is_in_doubt()
            && self.core.machine.read_only_reason().is_none()
    }

    fn cannot_apply(&self) -> bool {
        self.apply.stuck().is_some() || has_too_many_range_deletes(&self.core.machine)
    }

    fn can_apply(&self) -> bool {
        self.apply.can_apply(&self.core, self.receiver.is_installing())
    }

    /// Whether the replay is done.
    pub fn has_caught_up(&self) -> bool {
        self.apply.has_caught_up(&self.core)
    }

    pub fn replay_status(&self) -> ReplayStatus {
        self.apply.replay_status(&self.core)
    }

    /// Why the state is too old even for a stale read; `None` if it is not.
    pub fn lacks_replay(&self) -> Option<ReplayLack> {
        if self.is_before_own_addition() {
            return Some(ReplayLack::Addition);
        }
        if self.has_caught_up() {
            return None;
        }
        self.apply.lacks_replay(&self.core, self.regions().knows_own())
    }

    /// Whether this node replays a state from before it became a member. That state may precede the
    /// users and rights under which it was added.
    pub fn is_before_own_addition(&self) -> bool {
        self.core.machine.applied().0 > LogIndex::ZERO
            && !self.core.lifecycle.was_member()
            && !beachdb_base::planted!(NewMemberServesEarly)
    }

    /// Whether writes that need space are refused. Reads and deletes still work.
    pub fn is_read_only(&self) -> bool {
        self.space.is_read_only(&self.core)
    }

    pub fn read_only_reason(&self) -> Option<String> {
        self.space.read_only_reason(&self.core)
    }

    #[cfg(test)]
    pub(crate) const fn new_rules_mut(&mut self) -> &mut NewRules {
        &mut self.new_rules
    }

    /// See [`SessionOffset::is_blocked`].
    pub fn blocks_sessions(&self) -> bool {
        self.session_offset.is_blocked(&self.core)
    }

    /// See [`session_offset::begins_at`].
    pub fn session_begins_at(&self, id: u64) -> LogIndex {
        session_offset::begins_at(&self.core, id)
    }

    pub fn is_alone(&self) -> bool {
        self.core.is_alone()
    }

    /// The entry of the newest membership, if this node is its only voter.
    pub fn alone_since(&self) -> Option<LogIndex> {
        let is_only_voter = self.core.raft.membership().voters().eq([self.id()]);
        (is_only_voter && !beachdb_base::planted!(OldImageFollows))
            .then(|| self.core.raft.membership_index())
    }

    /// The entry that has last changed the voters, if this node is the only one.
    pub fn voters_since(&self) -> Option<LogIndex> {
        self.sole_voter.since(&self.core.raft, self.alone_since()?)
    }

    /// Whether a read needs no other node, and the state has every acknowledged write.
    pub fn confirms_reads_alone(&self) -> bool {
        self.is_alone() && self.leads() && self.has_caught_up()
    }

    /// When this node may propose its next entry about leases; `None` if it cannot now.
    pub fn next_lease_entry(&self) -> Option<Nanos> {
        self.apply.lease_clock.next_entry(&self.core)
    }

    pub fn requires_login(&self) -> bool {
        self.core.replicated.users().are_required_with(self.core.config.logins)
    }

    /// Whether this node has applied every change of users that may have been acknowledged before
    /// it started, or became the leader.
    pub fn knows_users(&self) -> bool {
        self.core.config.logins == Logins::Off
            || self.core.machine.applied().0 >= self.apply.user_changes.known_from()
    }

    /// No entry of the log after this one changes users.
    pub fn last_user_change(&self) -> LogIndex {
        self.apply.user_changes.last(self.core.log.last().0)
    }

    /// The membership at the last flush, and the entry that set it.
    pub fn durable_membership(&self) -> Option<&(LogIndex, Membership)> {
        self.core.durable_membership()
    }

    /// The state at `at`. A transaction may read older states from `oldest` on.
    pub const fn state_at(&self, at: SequenceNumber, oldest: SequenceNumber) -> Before<'_> {
        let Core { machine, replicated, config, .. } = &self.core;
        let (leases, max_tombstones) = (replicated.leases(), config.max_tombstones);
        Before { recent: None, machine, leases, at, oldest, max_tombstones }
    }

    /// Where clients reach the leader; empty if this node leads, or the address is not known.
    pub fn leader_address(&self) -> &str {
        self.peers.leader_address(&self.core.raft)
    }

    /// Reads below this sequence number are refused.
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        // The present state is readable, even if this replica has dropped the last change.
        let Core { machine, replicated, .. } = &self.core;
        let floor = replicated.local_floor().unwrap_or_default().min(machine.last_seq());
        machine.oldest_readable_seq().max(replicated.history_from()).max(floor)
    }

    /// The reply to a query of the timeline. It also dates the changes after the last mark.
    pub fn timeline(&self, seq: SequenceNumber, now: Nanos) -> TimelineView {
        let newest = self.time_marks.newest(&self.core, now);
        self.core.replicated.timeline().view(seq, self.oldest_readable_seq(), newest)
    }

    /// See [`History::last_cut`](apply::history::History::last_cut).
    pub fn history_cut(&self, now: Nanos) -> Option<HistoryCut> {
        self.apply.history.last_cut(&self.core, now)
    }

    /// See [`Archivers::status`].
    pub fn archive_status(&self, now: Nanos) -> Option<ArchiveStatus> {
        self.archivers.status(&self.core, now)
    }

    /// The estimated bytes of this replica's data, by kind.
    pub fn used_space(&self) -> usage::Space {
        let mut space = self.core.machine.space();
        space.log_bytes = self.core.log.stats().live_bytes;
        space
    }

    /// Whether the disk has space for a write of `bytes`, after the uncommitted ones.
    pub fn has_space_for(&self, bytes: usize) -> bool {
        self.space.has_space_for(&self.core, (bytes + self.core.raft.uncommitted_bytes()) as u64)
    }

    /// See [`Space::space_for_puts`].
    pub fn space_for_puts(&self) -> u64 {
        self.space.space_for_puts(&self.core)
    }

    pub fn key_counts(&self) -> usage::KeyCounts {
        self.apply.deleted_keys.key_counts(&self.core)
    }

    /// The first sequence number whose changes a client may ask for.
    pub fn first_change(&self) -> SequenceNumber {
        let gone = self.core.machine.oldest_readable_seq().max(self.core.replicated.history_from());
        self.core.replicated.local_floor().unwrap_or_default().max(gone.next())
    }

    /// Whether this node belongs to its cluster, as far as it knows.
    pub fn is_member(&self) -> bool {
        self.core.raft.membership().replica(self.id()).is_some()
    }

    /// Whether this node has promised nothing yet: an empty log, term 0, and no members known.
    pub fn is_blank(&self) -> bool {
        self.core.raft.term() == Term::ZERO
            && self.core.log.last() == (LogIndex::ZERO, Term::ZERO)
            && self.core.machine.applied().0 == LogIndex::ZERO
            && self.core.raft.membership().is_empty()
    }

    /// Where clients reach a node, if its address is known.
    pub fn client_address(&self, node: NodeId) -> Option<&str> {
        if node == self.core.identity.node_id {
            return Some(self.core.config.client_address.as_str()).filter(|a| !a.is_empty());
        }
        self.peers.client_address(self.core.raft.membership(), node)
    }
}

/// The parts.
impl Replica {
    pub const fn id(&self) -> ReplicaId {
        self.core.identity.replica()
    }

    #[cfg(test)]
    pub(crate) const fn parts_mut(&mut self) -> (&mut Core, &mut Sender, &mut Space) {
        (&mut self.core, &mut self.sender, &mut self.space)
    }

    pub const fn regions(&self) -> RegionView<'_> {
        RegionView(self)
    }

    pub const fn phase(&self) -> Phase {
        self.core.phase
    }

    pub const fn lifecycle(&self) -> &Lifecycle {
        &self.core.lifecycle
    }

    pub const fn lifecycle_mut(&mut self) -> &mut Lifecycle {
        &mut self.core.lifecycle
    }

    pub const fn cluster_uid(&self) -> ClusterUid {
        self.core.cluster_uid
    }

    pub const fn config(&self) -> &NodeConfig {
        &self.core.config
    }

    pub const fn identity(&self) -> &Identity {
        &self.core.identity
    }

    pub const fn env(&self) -> &Env {
        &self.core.env
    }

    pub const fn raft(&self) -> &Raft {
        &self.core.raft
    }

    pub const fn log(&self) -> &RaftLog {
        &self.core.log
    }

    pub const fn log_mut(&mut self) -> &mut RaftLog {
        &mut self.core.log
    }

    pub const fn machine(&self) -> &Machine {
        &self.core.machine
    }

    pub const fn machine_mut(&mut self) -> &mut Machine {
        &mut self.core.machine
    }

    /// The replicated state besides the users' keys: sessions, users, leases, regions, and the
    /// history floor.
    pub const fn rows(&self) -> &Replicated {
        &self.core.replicated
    }

    pub const fn read_faults(&self) -> &ReadFaults {
        &self.core.read_faults
    }

    pub const fn read_faults_mut(&mut self) -> &mut ReadFaults {
        &mut self.core.read_faults
    }

    pub const fn trace(&self) -> &TraceRing {
        &self.core.trace
    }

    pub const fn trace_mut(&mut self) -> &mut TraceRing {
        &mut self.core.trace
    }

    pub const fn tally(&self) -> &Tally {
        &self.core.tally
    }

    pub const fn tally_mut(&mut self) -> &mut Tally {
        &mut self.core.tally
    }

    pub const fn peers(&self) -> &Peers {
        &self.peers
    }

    pub const fn receiver(&self) -> &Receiver {
        &self.receiver
    }
}
