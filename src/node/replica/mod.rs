//! [`Replica`]: this node's copy of the cluster's log and state. It owns Raft, the log, the state machine, and all that keeps them
//! alike on every node: apply, snapshots, log retention, the space on the disk, and what is known
//! of the other nodes.
//!
//! It knows no client. What clients wait for is reported as [`ReplicaEvent`]s and [`Applied`]
//! entries, and whoever steps the replica passes them on at once.

use self::raft::fetch::{Durable, Fetches};
use self::raft::outbox::Outbox;
use self::raft::peers::Peers;
use self::raft::quorum_path::QuorumPath;
use crate::config::Tuning;
use crate::replica::state_machine::StateMachine;
use crate::types::FatalError;
use crate::{Identity, NodeConfig, Parts, SnapshotStatus, Tally};
use apply::Applied;
use apply::change_buffer::ChangeBuffer;
use apply::conditions::Conditions;
use apply::history::History;
use apply::lease_clock::LeaseClock;
use apply::split::Splitting;
use apply::txns::Txns;
use apply::user_changes::UserChanges;
use beachdb_base::limits::SEGMENTS_AT_OPEN;
use beachdb_base::recorder::TraceRing;
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, ReplicaId, SequenceNumber, Term};
use beachdb_env::Env;
use beachdb_raft::message::Body;
use beachdb_raft::{Action, Entry, Event, LogStore, ProposeError, Raft, ReadId, Start};
use disk::read_faults::ReadFaults;
use disk::space::Space;
use jobs::OwnedJobs;
use neighbors::Neighbors;
use rate_limited_events::RateLimitedEvents;
use rows::Replicated;
use rows::session_shares::SharesProposal;
use snapshots::log_retention::LogRetention;
use snapshots::receive::Receiver;
use snapshots::send::Sender;
use std::collections::VecDeque;

/// Trace events kept in memory; the oldest is overwritten.
const TRACE_EVENTS: usize = 4_096;

pub mod apply;
pub mod disk;
pub mod engine_machine;
pub mod jobs;
pub mod neighbors;
pub mod pace;
pub mod raft;
pub mod rate_limited_events;
pub mod rows;
pub mod snapshots;
pub mod state_machine;

/// From start to stop.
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

/// What Raft decided about requests of clients.
#[derive(Debug)]
pub(crate) enum ReplicaEvent {
    /// The offered writes are in the log, from `first` on.
    Proposed { first: LogIndex, term: Term },
    /// The answer to a read index: the entry to wait for, or `None` without a leader.
    ReadIndex { read: ReadId, index: Option<LogIndex> },
    /// The leader has begun to transfer its leadership.
    TransferStarted,
    /// This node no longer leads in `term`. Its log had these entries after the last applied one,
    /// as far as they were in memory.
    Deposed { term: Term, entries: Vec<Entry> },
    /// The role, the term, or the leader changed.
    RoleChanged { leads: bool },
}

/// See the module.
pub(crate) struct Replica<L, S> {
    pub config: NodeConfig,
    pub identity: Identity,
    /// The cluster that this node belongs to; none while the node is blank.
    pub cluster_uid: ClusterUid,
    pub env: Env,
    pub jobs: OwnedJobs,
    pub phase: Phase,
    pub raft: Raft,
    /// A buffer that is used again.
    pub raft_effects: Vec<Action>,
    /// Events for Raft, in order. Empty between two events of the node.
    pub raft_next: VecDeque<Event>,
    /// Why Raft did not take the last proposal or transfer. The caller takes it at once.
    pub refusal: Option<ProposeError>,
    /// Reports for the owner of the requests. Empty between two events of the node.
    pub events: VecDeque<ReplicaEvent>,
    /// Entries that were applied and not answered yet. Empty between two events of the node.
    pub applied_entries: Vec<Applied>,
    pub log: L,
    pub machine: S,
    pub replicated: Replicated,
    pub apply: apply::Progress,
    pub conditions: Conditions,
    pub txns: Txns,
    pub split: Splitting,
    pub neighbors: Neighbors,
    pub history: History,
    /// When this node may propose shares of the sessions.
    pub(crate) shares_proposal: SharesProposal,
    pub lease_clock: LeaseClock,
    /// The rounds of renewals in the entries that were just applied. Empty between two events of
    /// the node.
    pub applied_rounds: Vec<u64>,
    pub recent_changes: ChangeBuffer,
    pub outbox: Outbox,
    pub durable: Durable,
    pub fetches: Fetches,
    pub sender: Sender,
    pub receiver: Receiver,
    pub retention: LogRetention,
    /// The log is kept for followers only, up to this entry.
    pub log_kept_to: Option<LogIndex>,
    pub peers: Peers,
    pub user_changes: UserChanges,
    pub space: Space,
    pub read_faults: ReadFaults,
    pub quorum_path: QuorumPath,
    pub trace: TraceRing,
    pub rate_limited: RateLimitedEvents,
    pub tally: Tally,
    /// The leader and its term, as last logged.
    pub logged_leader: Option<(ReplicaId, Term)>,
    /// When this node last became the leader.
    pub leads_since: Nanos,
    /// Raft found an impossible state: the process must stop.
    pub broken: Option<FatalError>,
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// A follower. If it is the only voter, it campaigns at its first step.
    pub fn new(config: NodeConfig, env: Env, has_data_dir: bool, parts: Parts<L, S>) -> Self {
        let Parts {
            identity,
            mut log,
            hard_state,
            memberships,
            users_changed,
            cluster,
            machine,
            ..
        } = parts;
        let mut replicated = parts.replicated;
        let id = identity.replica();
        let applied = machine.applied().0;
        if let Some(membership) = memberships.iter().rfind(|(index, _)| *index <= applied) {
            replicated.bootstrap(membership.clone());
        }
        // What the state machine has on the disk is committed, even if the log has no record of it.
        log.applied_to(applied);
        let committed = log.committed();
        let start =
            Start { hard_state, applied: applied.max(committed.unwrap_or_default()), memberships };
        let raft = Raft::new(&config.raft_config(id), start, &log);
        // The log reserves no space before the free space is known.
        log.allow_spares(Some(0));
        let data_dir = has_data_dir.then(|| disk::data_dir::DataDir::open(&*env.disk, &config.dir));
        let most_segments = config.log_tail_entries + SEGMENTS_AT_OPEN as u64;
        let has_many_segments = log.stats().segments > most_segments;
        let mut replica = Self {
            identity,
            cluster_uid: cluster,
            jobs: OwnedJobs::new(env.jobs.clone()),
            env,
            phase: Phase::Running,
            raft,
            raft_effects: Vec::new(),
            raft_next: VecDeque::new(),
            refusal: None,
            events: VecDeque::new(),
            applied_entries: Vec::new(),
            replicated,
            apply: apply::Progress::new(applied, committed, has_many_segments),
            conditions: Conditions::default(),
            txns: Txns::default(),
            split: Splitting::default(),
            neighbors: Neighbors::default(),
            history: History::default(),
            shares_proposal: SharesProposal::default(),
            lease_clock: LeaseClock::default(),
            applied_rounds: Vec::new(),
            recent_changes: ChangeBuffer::new(config.change_buffer_bytes),
            outbox: Outbox::default(),
            durable: Durable::new(log.last().0),
            fetches: Fetches::default(),
            sender: Sender::new(config.snapshot_rate),
            receiver: Receiver::default(),
            retention: LogRetention::default(),
            log_kept_to: None,
            peers: Peers::default(),
            user_changes: UserChanges::new(users_changed),
            space: Space::new(config.reserve_bytes, data_dir),
            read_faults: ReadFaults::default(),
            quorum_path: QuorumPath::default(),
            trace: TraceRing::new(TRACE_EVENTS),
            rate_limited: RateLimitedEvents::default(),
            tally: Tally::default(),
            logged_leader: None,
            leads_since: Nanos::ZERO,
            broken: None,
            log,
            machine,
            config,
        };
        replica.begin_history();
        replica
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Whether the node is about to stop, or may have to.
    pub(crate) fn is_stopping(&self) -> bool {
        self.phase != Phase::Running || self.space.data_dir.is_in_doubt()
    }

    /// Whether reads are served, here, and writes, here or by the leader it knows: it has applied
    /// everything that was committed when it came up, and is not about to be replaced by a
    /// snapshot.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        !self.is_stopping()
            && self.has_caught_up()
            && self.raft.leader().is_some()
            && !self.receiver.is_installing()
            && self.stuck().is_none()
            && !self.apply_stands_still_on_ranges()
    }

    /// Which life of which node it is.
    #[must_use]
    pub(crate) const fn id(&self) -> ReplicaId {
        self.identity.replica()
    }

    /// The membership in force at what is durable without the log, and the entry that set it: what
    /// a snapshot carries.
    #[must_use]
    pub(crate) fn durable_membership(&self) -> Option<&(LogIndex, Membership)> {
        self.replicated.members_at(self.machine.durable_applied().0)
    }

    /// Whether another node should lead, if one can.
    pub(crate) fn serves_badly(&self) -> bool {
        self.lacks_space() || self.stuck().is_some() || self.apply_stands_still_on_ranges()
    }

    /// Whether a request to campaign is dropped here, because another node should lead.
    pub(crate) fn refuses_lead(&self, body: &Body) -> bool {
        matches!(body, Body::TransferNow) && self.serves_badly()
    }

    /// Reads below this sequence number are refused.
    pub(crate) fn oldest_readable_seq(&self) -> SequenceNumber {
        // The present state is readable, even if this replica has dropped the last change.
        let floor = self.replicated.local_floor().unwrap_or_default().min(self.machine.last_seq());
        self.machine.oldest_readable_seq().max(self.replicated.history_from()).max(floor)
    }

    /// The state at `at`. A transaction may read snapshots from `oldest` on.
    pub(crate) const fn state_at(
        &self,
        at: SequenceNumber,
        oldest: SequenceNumber,
    ) -> apply::txn_facts::Before<'_, S> {
        apply::txn_facts::Before {
            machine: &self.machine,
            leases: self.replicated.leases(),
            at,
            oldest,
        }
    }

    /// The first sequence number whose changes a client may ask for.
    pub(crate) fn first_change(&self) -> SequenceNumber {
        let gone = self.machine.oldest_readable_seq().max(self.replicated.history_from());
        self.replicated.local_floor().unwrap_or_default().max(gone.next())
    }

    /// The state, or the node, is new: it keeps the history that the cluster wants, and there are
    /// no recent changes yet.
    pub(crate) fn begin_history(&mut self) {
        let (floor, last) = (self.replicated.local_floor(), self.machine.last_seq());
        self.machine.keep_history(floor);
        self.recent_changes = ChangeBuffer::new(self.config.change_buffer_bytes);
        if floor.is_some() {
            self.recent_changes.reset(last);
        }
        self.history.begin(last);
    }

    pub(crate) fn snapshot_status(&self, now: Nanos) -> SnapshotStatus {
        SnapshotStatus {
            sending: self.sender.status(now),
            waiting: self.sender.waiting(now),
            rate_limit: self.sender.bytes_per_s(),
            receiving: self.receiver.progress(now),
            installing: self.receiver.is_installing(),
            refused_reason: self.receiver.refusal().map(str::to_owned),
            sent: self.sender.counters,
            received: self.receiver.counters,
        }
    }

    /// Changes what may change while the node runs.
    pub(crate) fn tune(&mut self, now: Nanos, tuning: Tuning) {
        self.config.idle_timeout_ms = tuning.idle_timeout_ms;
        self.config.snapshot_rate = tuning.snapshot_rate;
        self.config.history_ns = tuning.history_ns;
        self.config.request_memory = tuning.request_memory;
        self.config.memtable_bytes = tuning.memtable_bytes;
        self.machine.set_memtable_bytes(tuning.memtable_bytes);
        self.config.reserve_bytes = tuning.reserve_bytes;
        self.space.set_reserve(tuning.reserve_bytes);
        self.sender.set_rate(now, tuning.snapshot_rate);
        if self.config.cache_bytes != tuning.cache_bytes {
            self.config.cache_bytes = tuning.cache_bytes;
            self.machine.set_cache_bytes(tuning.cache_bytes);
        }
    }
}
