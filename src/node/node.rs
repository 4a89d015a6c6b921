//! [`Node`]: routes each event to its owner, and its consequences to the others.

use crate::cluster::Cluster;
use crate::cluster::split::SplitRequest;
use crate::replica::jobs::JobOwner;
use crate::replica::rows::Replicated;
use crate::replica::state_machine::{MachineOutcome, StateMachine};
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::status::EVENTS_SHOWN;
use crate::types::{Event, FatalError, error_reply};
use crate::{
    Action, CertificateExpiry, ConditionStats, Figures, Identity, LinkStatus, MembersStatus,
    MemoryStatus, Neighbors, NodeConfig, ReadStats, RegionVersion, Stats, Status, Tuning, status,
};
use beachdb_base::access::Verifier;
use beachdb_base::recorder::{TraceEvent, TraceRing};
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::{
    ClusterUid, LogIndex, Membership, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber,
};
use beachdb_engine::EngineStats;
use beachdb_env::{Completion, Env, LockGuard};
use beachdb_proto as proto;
use beachdb_proto::{AdminRequest, ErrorCode, Request, Response};
use beachdb_raft as raft;
use beachdb_raft::message::Body;
use beachdb_raft::{HardState, LogOutcome, LogStore, Message, Raft, Role};

/// With at most this many requests in the queue, the event loop polls for a short time for the
/// completion of their log group. With more, it sleeps.
const FEW_REQUESTS: u64 = 4;

/// See the module.
pub struct Node<L, S> {
    pub(crate) replica: Replica<L, S>,
    pub(crate) requests: Requests,
    pub(crate) cluster: Cluster,
    opened_at: Option<Nanos>,
    /// What recovery found, for STATUS.
    recovery: Vec<String>,
    /// The wall clock of the machine, as the driver last reported it. Only for STATUS, like the
    /// settings.
    wall_ms: Option<u64>,
    settings: serde_json::Value,
    certificates: CertificateExpiry,
    /// The last field, so that it is dropped after every handle on the jobs: the last of those
    /// waits for the helper threads. As long as these may change files, no other process may open
    /// the directory.
    _lock: Option<Box<dyn LockGuard>>,
}

/// What a node is built from; see [`Node::open`] for the real thing.
pub struct Parts<L, S> {
    /// The cluster's name, the node's number, and its incarnation.
    pub identity: Identity,
    /// The log.
    pub log: L,
    /// Its last persisted hard state.
    pub hard_state: HardState,
    /// The memberships from the log's baseline on; see [`raft::Start::memberships`].
    pub memberships: Vec<(LogIndex, Membership)>,
    /// No log entry after this one changes users.
    pub users_changed: LogIndex,
    /// The cluster that the log is of.
    pub cluster: ClusterUid,
    /// The state machine, which has applied a prefix of the log.
    pub machine: S,
    /// The machine's rows under the reserved prefix.
    pub replicated: Replicated,
    /// The lock of the data directory, where there is one.
    pub lock: Option<Box<dyn LockGuard>>,
    /// What recovery found, for STATUS: one line of text a part.
    pub recovery: Vec<String>,
}

impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// A node from its parts: a follower, which campaigns at its first step if it is the only
    /// voter, and replays its log if it knows what is committed.
    pub fn from_parts(config: NodeConfig, env: Env, mut parts: Parts<L, S>) -> Self {
        let (lock, recovery) = (parts.lock.take(), std::mem::take(&mut parts.recovery));
        let requests = Requests::new(&config);
        Self {
            replica: Replica::new(config, env, lock.is_some(), parts),
            requests,
            cluster: Cluster::default(),
            opened_at: None,
            recovery,
            wall_ms: None,
            settings: serde_json::Value::Null,
            certificates: CertificateExpiry::new(),
            _lock: lock,
        }
    }

    /// Passes the completion of a job to its owner.
    fn job_done(
        &mut self,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        let (replica, requests) = (&mut self.replica, &mut self.requests);
        match replica.jobs.done(done.id) {
            None => {
                if let Some(done) = self.log_done(now, done, out)? {
                    self.machine_done(now, done, out)?;
                }
            }
            Some(JobOwner::Replay) => {
                if let Some(entries) = replica.replay_done(done)? {
                    requests.apply_entries(replica, now, entries, out)?;
                }
            }
            Some(JobOwner::Conditions) => {
                if let Some(entries) = replica.lookup_done(now, done) {
                    requests.apply_entries(replica, now, entries, out)?;
                }
            }
            Some(JobOwner::Txns) => {
                if let Some(entries) = replica.txn_read_done(now, done) {
                    requests.apply_entries(replica, now, entries, out)?;
                }
            }
            Some(JobOwner::Split) => replica.child_created(now, done, out)?,
            Some(owner) => {
                self.other_job_done(now, owner, done, out);
                return Ok(());
            }
        }
        self.requests.apply_committed(&mut self.replica, now, out)
    }

    /// The completion of a job after which there is nothing to apply.
    pub(crate) fn other_job_done(
        &mut self,
        now: Nanos,
        owner: JobOwner,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let (replica, requests) = (&mut self.replica, &mut self.requests);
        match owner {
            JobOwner::Space => {
                replica.space_done(now, done);
            }
            JobOwner::Fetch => replica.fetch_done(now, done, out),
            JobOwner::SnapshotSender => replica.snapshot_read_done(now, done, out),
            JobOwner::SnapshotReceiver => replica.snapshot_write_done(now, done, out),
            JobOwner::Reads => requests.read_done(replica, now, done, out),
            JobOwner::TxnReplies => requests.txn_reply_read(replica, now, done, out),
            JobOwner::LeaseListings => requests.listing_read(replica, now, done, out),
            JobOwner::Watches => requests.changes_read(replica, now, done, out),
            JobOwner::Maintenance => {
                self.cluster.maintenance_done(replica, requests, now, done, out);
            }
            JobOwner::SplitCheck => self.cluster.split_job_done(replica, requests, now, done, out),
            JobOwner::Hosting => self.cluster.hosting_done(replica, requests, now, done, out),
            JobOwner::Replay | JobOwner::Conditions | JobOwner::Txns | JobOwner::Split => {}
        }
        self.requests.take_events(&mut self.replica, now);
    }

    /// Returns a completion that is not the log's.
    fn log_done(
        &mut self,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) -> Result<Option<Completion>, FatalError> {
        let replica = &mut self.replica;
        match replica.log.job_done(done).map_err(|e| FatalError::new("the log", e))? {
            LogOutcome::NotMine(done) => return Ok(Some(done)),
            LogOutcome::Nothing => {}
            LogOutcome::Durable(group) => {
                replica.group_durable(now, &group, &mut self.requests.admission.stages, out);
                self.requests.take_events(replica, now);
            }
            LogOutcome::DiskFull => replica.log_disk_full(now),
            LogOutcome::Closed => {
                replica.phase = Phase::Stopped;
                out.push(Action::Drained);
            }
        }
        Ok(None)
    }

    fn machine_done(
        &mut self,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        let (replica, requests) = (&mut self.replica, &mut self.requests);
        let outcome = replica.machine.job_done(done);
        let outcome = outcome.map_err(|e| FatalError::new("the engine", e))?;
        replica.trace_machine(now);
        match outcome {
            MachineOutcome::NotMine(done) => unreachable!("job {:?} has no owner", done.id),
            MachineOutcome::Nothing => {}
            MachineOutcome::Flushed { index, table, ns } => {
                replica.flushed(now, index, table, ns, out);
                self.cluster.tend_maintenance(replica, requests, now, out);
                replica.run_raft(now, out);
            }
            MachineOutcome::Installed { index, term, membership, rows } => {
                requests.installed(replica, now, (index, term), membership, &rows, out)?;
            }
            MachineOutcome::InstallFailed { reason } => replica.install_failed(now, reason, out),
        }
        self.requests.take_events(&mut self.replica, now);
        Ok(())
    }

    /// The driver knows the connections, and answers questions about them.
    fn not_here() -> Response {
        let message = "this server keeps no record of requests";
        error_reply(ErrorCode::BadRequest, proto::Effect::None, message)
    }

    /// Whether reads are served, here, and writes, here or by the leader: the node has applied
    /// everything that was committed when it started, and no snapshot is about to replace its
    /// state.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.replica.is_ready()
    }

    /// Whether the node refuses all writes that need space. Reads and deletes still work.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.replica.is_read_only()
    }

    /// The node's number and incarnation.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        self.replica.id()
    }

    /// Whether this node has promised nothing yet: an empty log, term 0, and no members known.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.replica.is_blank()
    }

    /// The nodes that this node should connect to, with their addresses: the other members, or
    /// while it knows of none those of `--initial-cluster`.
    pub fn wants_links(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.replica.wants_links()
    }

    /// A check of the node numbers of `--initial-cluster`, while this node is blank and may form
    /// the cluster by it; else 0.
    #[must_use]
    pub fn list_check(&self) -> u32 {
        self.replica.list_check()
    }

    /// Where clients reach a node, if its address is known.
    #[must_use]
    pub fn client_address(&self, node: NodeId) -> Option<&str> {
        self.replica.client_address(node)
    }

    /// The members of the cluster.
    #[must_use]
    pub fn members(&self) -> MembersStatus {
        self.replica.members()
    }

    /// The membership at the last durable state of the machine, and the entry that set it: a
    /// snapshot carries it.
    #[must_use]
    pub fn durable_membership(&self) -> Option<&(LogIndex, Membership)> {
        self.replica.durable_membership()
    }

    /// Refuses a request that the client of this connection may not send. The node does so itself;
    /// a driver asks about requests that it answers without the node.
    ///
    /// # Errors
    /// The answer.
    pub fn check_access(&mut self, conn: u64, request: &Request<'_>) -> Result<(), Response> {
        self.requests.check_access(&mut self.replica, conn, request)
    }

    /// The name of the user of a connection, if it has a login.
    #[must_use]
    pub fn user_of(&self, conn: u64) -> Option<&str> {
        self.requests.user_of(&self.replica, conn).map(|user| &user.name[..])
    }

    /// Whether the client of this connection must log in before it may ask for anything.
    #[must_use]
    pub fn is_stranger(&self, conn: u64) -> bool {
        self.requests.is_stranger(&self.replica, conn)
    }

    /// Whether the client of this connection has the rights of an admin.
    #[must_use]
    pub fn is_admin(&self, conn: u64) -> bool {
        self.requests.lease_user(&self.replica, conn).is_none()
    }

    /// Whether this node is about to stop and has not transferred its leadership yet. The driver
    /// accepts clients until then, because other nodes still redirect them here.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        self.requests.is_handing_over(&self.replica)
    }

    /// Stage times of requests. The server adds
    /// [`Stage::Respond`](beachdb_base::trace::Stage::Respond).
    #[must_use]
    pub const fn stages_mut(&mut self) -> &mut StageStats {
        &mut self.requests.admission.stages
    }

    /// The result of a read is not sent, because the driver has no room for it: its client receives
    /// `BUSY`.
    pub fn read_refused(&mut self, opcode: proto::Opcode) {
        self.requests.admission.read_refused(opcode);
    }

    /// The driver came so late that the process or the machine must have stood still.
    pub fn note_stand_still(&mut self, now: Nanos) {
        self.replica.tally.note_stand_still(now);
    }

    /// Changes what may change while the node runs.
    pub fn tune(&mut self, now: Nanos, tuning: Tuning) {
        self.replica.tune(now, tuning);
        self.requests.set_memory(tuning.request_memory);
    }

    /// This node's region with its addresses; `None` while the replica is too new to know it.
    #[must_use]
    pub fn region(&self) -> Option<Region> {
        self.replica.region()
    }

    /// All regions that this node knows.
    #[must_use]
    pub fn region_map(&self) -> RegionMap {
        self.replica.region_map()
    }

    /// Changes whenever [`Node::region`] has news for the other regions of the process; `None` if
    /// it has nothing for them. It is cheap.
    #[must_use]
    pub fn region_version(&self) -> Option<RegionVersion> {
        self.replica.region_version()
    }

    /// The number of the region whose state this node has.
    #[must_use]
    pub const fn region_id(&self) -> RegionId {
        self.replica.replicated.regions().own().id
    }

    /// Whether part of the key space belongs to other regions.
    #[must_use]
    pub fn has_other_regions(&self) -> bool {
        !self.replica.replicated.regions().range().is_whole()
    }

    /// Whether a client has raised an alarm, so that puts are refused.
    #[must_use]
    pub fn has_alarm(&self) -> bool {
        self.replica.replicated.alarms().is_raised()
    }

    /// Takes what the driver knows about the regions of its process.
    pub fn set_neighbors(&mut self, neighbors: Neighbors) {
        self.replica.neighbors = neighbors;
    }
}

impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// The server shall stop.
    fn begin_drain(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if self.replica.phase != Phase::Running {
            return;
        }
        // The writes of this turn are already admitted. Raft replicates what it has received before
        // the transfer.
        self.requests.propose_all(&mut self.replica, now, out);
        self.replica.phase = Phase::Draining;
        self.cluster.cancel_introduction(&mut self.requests, now, out);
    }

    /// The numbers now.
    #[must_use]
    pub fn figures(&self, now: Nanos) -> Figures<'_> {
        let write_pressure = self.requests.write_pressure(&self.replica).value();
        let engine = self.replica.machine.engine_stats();
        Figures {
            ready: self.replica.is_ready(),
            read_only: self.replica.read_only_reason().is_some() || self.has_alarm(),
            read_fault: self.replica.read_faults.last().is_some(),
            data_dir_lost: self.replica.space.data_dir.lost().is_some(),
            disk_free_bytes: self.replica.space.free_bytes(),
            certificates: &self.certificates,
            raft: self.replica.raft.status(),
            voters: self.replica.raft.membership().voters().count(),
            tally: self.replica.tally,
            applied: self.replica.machine.applied().0,
            last_seq: self.replica.machine.last_seq(),
            queue: self.requests.queue_status(&self.replica, now),
            requests: self.requests.admission.counters,
            outcomes: &self.requests.admission.outcomes,
            log: self.replica.log.stats(),
            snapshots: self.replica.snapshot_status(now),
            wire_snapshots: self.requests.reads.wire.len(),
            leases: self.replica.replicated.leases().stats().live,
            stages: &self.requests.admission.stages,
            engine: engine.map(|engine| EngineStats { write_pressure, ..engine }),
        }
    }

    /// One event in, its effects out.
    pub fn step(&mut self, now: Nanos, event: Event<'_>, out: &mut Vec<Action>) {
        if self.replica.phase == Phase::Stopped {
            return;
        }
        if self.replica.space.data_dir.is_in_doubt() {
            return self.step_in_doubt(now, event, out);
        }
        self.opened_at.get_or_insert(now);
        self.replica.apply.measure(now, &mut self.requests.admission.stages);
        let (mut outcome, first) = (Ok(()), out.len());
        match event {
            Event::Request { origin, request, deadline, received_at, bytes } => {
                let opcode = request.opcode();
                let user = self.requests.user_id(&self.replica, origin.conn);
                let arrival = Arrival { origin, user, opcode, deadline, received_at, bytes };
                self.request(now, arrival, request, out);
            }
            Event::Certificate { conn, names } => self.requests.auth.certificate(conn, names),
            Event::ConnectionClosed { conn } => {
                self.requests.auth.closed(conn);
                self.requests.routers.remove(&conn);
                self.requests.forwarding.redirect(conn, false);
                self.requests.admission.connection_closed(conn);
                self.requests.drop_watches(conn);
            }
            Event::EndWait(origin) => self.requests.watches.end_wait(now, origin),
            Event::JobDone(done) => outcome = self.job_done(now, done, out),
            Event::Peer { message, cluster, after } => {
                self.peer(now, message, cluster, after.min(now), out);
            }
            Event::PeerUp(facts) => {
                self.cluster.peer_up(&mut self.replica, &mut self.requests, now, facts, out)
            }
            Event::Begin { from, cluster, members } => {
                self.cluster.asked_to_begin(
                    &mut self.replica,
                    &mut self.requests,
                    now,
                    from,
                    cluster,
                    members,
                    out,
                );
            }
            Event::PeerUnreachable(peer) => {
                self.replica.peer_down(peer);
                self.replica.trace.record(now, TraceEvent::PeerDown { node: peer.node.0 });
                self.requests.step_raft(
                    &mut self.replica,
                    now,
                    raft::Event::PeerUnreachable(peer),
                    out,
                );
            }
            Event::PartArrived(peer) => {
                self.requests.step_raft(&mut self.replica, now, raft::Event::PartArrived(peer), out)
            }
            Event::BulkLinkLost(peer) => {
                self.replica.snapshot_link_lost(now, peer, out);
                self.requests.take_events(&mut self.replica, now);
            }
            Event::Admin { origin, command, deadline } => {
                let arrival = Arrival::of_command(now, origin, deadline);
                self.cluster.admin(
                    &mut self.replica,
                    &mut self.requests,
                    now,
                    &arrival,
                    command,
                    out,
                );
            }
            Event::Introduced { token, result } => self.cluster.introduced(
                &mut self.replica,
                &mut self.requests,
                now,
                token,
                result,
                out,
            ),
            Event::Tick => outcome = self.tick(now, out),
            Event::EndOfTurn => outcome = self.end_of_turn(now, out),
            Event::Drain => self.begin_drain(now, out),
        }
        self.cluster.check_handover(&mut self.replica, &mut self.requests, now, out);
        match self.replica.broken.take().map_or(outcome, Err) {
            Ok(()) => self.requests.drain(&mut self.replica, now, out),
            Err(fatal) => self.replica.fail(now, fatal, out),
        }
        if !self.replica.replicated.regions().range().is_whole() {
            self.requests.complete_moved(&self.replica, &mut out[first..]);
        }
    }

    /// When [`Event::Tick`] is wanted at the latest; a time in the past means: now. `None` when
    /// only events matter.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Nanos> {
        if self.replica.phase == Phase::Stopped {
            return None;
        }
        if self.replica.space.data_dir.is_in_doubt() {
            return self.next_wakeup_in_doubt();
        }
        let timeout = self.replica.config.raft.election_timeout_ns;
        let times = [
            self.requests.has_runnable_work(&self.replica).then_some(Nanos::ZERO),
            self.requests.turn_due_at(&self.replica),
            self.requests.forwarding_due_at(&self.replica),
            // While the log is being closed, raft receives no events.
            (self.replica.phase != Phase::Closing).then(|| self.replica.raft.next_deadline()),
            Some(self.requests.next_expiry_scan()),
            Some(self.replica.space.next_check(self.replica.log.in_flight().is_some())),
            self.cluster.maintenance.next_wakeup(),
            self.cluster.split.as_ref().map(SplitRequest::next_wakeup),
            self.replica.split.next_wakeup().filter(|_| self.replica.phase != Phase::Closing),
            self.requests.reads.wire.next_expiry(),
            self.requests.reads.next_try(),
            self.requests.watches.next_end(),
            self.requests.leases_due_at(&self.replica),
            self.replica.conditions.retry_at().filter(|_| self.replica.phase != Phase::Closing),
            self.replica.txns.retry_at().filter(|_| self.replica.phase != Phase::Closing),
            self.replica.sender.next_deadline(timeout),
            self.replica.receiver.next_deadline(timeout),
            self.replica.retention.next_expiry(),
            self.requests.moving.until().filter(|_| self.replica.phase != Phase::Closing),
        ];
        times.into_iter().flatten().min().filter(|t| *t != Nanos::MAX)
    }

    /// The number of the log group that at most `FEW_REQUESTS` requests wait for; `None` when none
    /// is in flight, many wait, or there are other members. The driver may wait for it awake:
    /// putting a thread to sleep and waking it costs as much as a fast disk's sync. Among several a
    /// write waits for the network anyway; and where they share two cores, waiting awake tripled
    /// what a lone client waited (p50 0.33 ms without, 1.03 ms with).
    #[must_use]
    pub fn few_wait_for_log(&self) -> Option<u64> {
        let alone = self.replica.raft.membership().members().nth(1).is_none();
        self.replica
            .log
            .in_flight()
            .filter(|_| alone && self.requests.admission.queue().requests <= FEW_REQUESTS)
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.replica.raft.role()
    }

    /// The cluster that it belongs to; none while it waits to form one or to be added.
    #[must_use]
    pub const fn cluster(&self) -> ClusterUid {
        self.replica.cluster_uid
    }

    /// Who it is.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.replica.identity
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.replica.machine.applied().0
    }

    /// The last sequence number given out.
    #[must_use]
    pub fn last_seq(&self) -> SequenceNumber {
        self.replica.machine.last_seq()
    }

    /// Reads below this sequence number are refused.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.replica.oldest_readable_seq()
    }

    /// Where the history begins; `None` before the first watch, transaction, or lease.
    #[must_use]
    pub const fn history_floor(&self) -> Option<SequenceNumber> {
        self.replica.replicated.floor()
    }

    /// Whether clients must log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.replica.requires_login()
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    #[must_use]
    pub fn verifier(&self, user: &str) -> Verifier {
        self.replica.replicated.users().verifier(user)
    }

    /// How many batches with conditions were judged, and by what.
    #[must_use]
    pub const fn condition_stats(&self) -> ConditionStats {
        self.replica.conditions.stats
    }

    /// The last trace events.
    #[must_use]
    pub const fn trace(&self) -> &TraceRing {
        &self.replica.trace
    }

    /// The same, for the driver's own events.
    #[must_use]
    pub const fn trace_mut(&mut self) -> &mut TraceRing {
        &mut self.replica.trace
    }

    /// The algorithm's state, to look at (checkers, STATUS).
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        &self.replica.raft
    }

    /// The log, to look at.
    #[must_use]
    pub const fn log(&self) -> &L {
        &self.replica.log
    }

    /// The state machine, to look at.
    #[must_use]
    pub const fn machine(&self) -> &S {
        &self.replica.machine
    }

    /// The settings of the node.
    #[must_use]
    pub const fn config(&self) -> &NodeConfig {
        &self.replica.config
    }

    pub(crate) fn request(
        &mut self,
        now: Nanos,
        arrival: Arrival,
        request: Request<'_>,
        out: &mut Vec<Action>,
    ) {
        if let Err(denied) =
            self.requests.check_access(&mut self.replica, arrival.origin.conn, &request)
        {
            return self.requests.admission.reply_unadmitted(now, &arrival, denied, out);
        }
        let direct = match request {
            Request::Auth(auth) => {
                Some(self.requests.log_in(&mut self.replica, now, arrival.origin.conn, &auth))
            }
            Request::Users => Some(Response::Users(status::json(&self.replica.users()))),
            Request::Hello(hello) => {
                self.requests.forwarding.redirect(arrival.origin.conn, hello.redirect);
                Some(self.replica.hello(now, &hello))
            }
            Request::Regions => Some(self.requests.regions(&self.replica, arrival.origin.conn)),
            Request::Ping => Some(Response::Pong),
            Request::Status => Some(Response::Status(status::json(&self.status(now)))),
            Request::Stats => Some(Response::Stats(status::json(&self.stats(now)))),
            Request::Members => Some(Response::Members(status::json(&self.replica.members()))),
            Request::Trace(_)
            | Request::Monitor(_)
            | Request::Admin(AdminRequest::Disconnect(_)) => Some(Self::not_here()),
            _ if self.replica.phase != Phase::Running
                && !self.requests.waits_for_leader(&self.replica, arrival.opcode) =>
            {
                Some(self.replica.refuse_stopping(arrival.opcode))
            }
            Request::Admin(wanted) => {
                return self.cluster.admin_request(
                    &mut self.replica,
                    &mut self.requests,
                    now,
                    &arrival,
                    wanted,
                    out,
                );
            }
            _ => None,
        };
        let refused = match direct {
            Some(response) => Err(response),
            None => self.requests.admit(&mut self.replica, now, &arrival, request),
        };
        if let Err(response) = refused {
            if matches!(&response, Response::Error(e) if e.code == ErrorCode::Busy) {
                self.replica.rate_limited.refused.note(self.requests.admission.queue().requests);
                self.replica.rate_limited.tell(now, &mut self.replica.trace);
            }
            self.requests.admission.reply_unadmitted(now, &arrival, response, out);
        }
    }

    fn end_of_turn(&mut self, now: Nanos, out: &mut Vec<Action>) -> Result<(), FatalError> {
        self.requests.propose_turn(&mut self.replica, now, out);
        self.cluster.tend_split(&mut self.replica, &mut self.requests, now, out);
        self.requests.tend_leases(&mut self.replica, now, out);
        if self.replica.wants_history() {
            self.replica.tend_history(now, out);
            self.requests.take_events(&mut self.replica, now);
        }
        self.replica.kick_log(now);
        self.replica.tally.syncing(now, self.replica.log.in_flight());
        self.requests.admission.turn(now);
        self.replica.rate_limited.tell(now, &mut self.replica.trace);
        self.replica.tally.leader(now, self.replica.raft.leader(), self.replica.raft.term());
        self.requests.apply_committed(&mut self.replica, now, out)?;
        self.requests.serve_watches(&mut self.replica, now, out);
        self.requests.serve_reads(&mut self.replica, now, out);
        self.requests.submit_queued_reads(&mut self.replica);
        Ok(())
    }

    fn tick(&mut self, now: Nanos, out: &mut Vec<Action>) -> Result<(), FatalError> {
        self.replica.hasten_first_election(now);
        self.requests.step_raft(&mut self.replica, now, raft::Event::Tick, out);
        self.replica.kick_log(now);
        self.replica.check_space(now);
        self.cluster.offer_lead(&mut self.replica, &mut self.requests, now, out);
        self.cluster.tend_maintenance(&mut self.replica, &mut self.requests, now, out);
        self.replica.tend_snapshots(now, out);
        self.replica.propose_session_shares(now, out);
        self.replica.tend_history(now, out);
        self.requests.take_events(&mut self.replica, now);
        self.replica.tend_receiver(now);
        self.expire(now, out);
        self.requests.look_for_freshness(&mut self.replica, now);
        self.replica.retry_lookup(now);
        if let Some(entries) = self.replica.retry_txn(now) {
            self.requests.apply_entries(&mut self.replica, now, entries, out)?;
        }
        let expired_by = if self.replica.space.take_scan_release() { Nanos::MAX } else { now };
        for seq in self.requests.reads.wire.expire(expired_by) {
            self.replica.machine.release_snapshot(seq);
        }
        self.requests.serve_watches(&mut self.replica, now, out);
        self.requests.apply_committed(&mut self.replica, now, out)
    }

    /// A message arrived.
    pub(crate) fn peer(
        &mut self,
        now: Nanos,
        message: Message,
        cluster: ClusterUid,
        after: Nanos,
        out: &mut Vec<Action>,
    ) {
        let me = self.replica.id();
        if message.to != me || message.from == me {
            self.replica.outbox.counters.misaddressed += 1;
            return;
        }
        if !self.replica.is_of_this_cluster(cluster, &message, out) {
            self.replica.outbox.counters.other_cluster += 1;
            return;
        }
        self.replica.outbox.counters.received += 1;
        if matches!(message.body, Body::Propose(_) | Body::ProposeReply(_)) {
            return self.requests.forwarded_message(&mut self.replica, now, message, out);
        }
        let mut said = None;
        if let Body::Append(append) = &message.body {
            if !append.entries.is_empty() && self.replica.takes_no_entries(&append.entries) {
                self.replica.outbox.counters.dropped_no_room += 1;
                return;
            }
            // A heartbeat that stands elsewhere than at this log's end says too little of where the
            // replay ends.
            let says_end = !append.entries.is_empty() || append.prev.0 == self.replica.log.last().0;
            said = Some((message.term, append.commit, says_end));
        }
        if let Body::AppendReply(reply) = &message.body {
            self.requests.follower_said(
                &mut self.replica,
                now,
                message.from,
                message.term,
                reply.pressure,
            );
        }
        if self.replica.refuses_lead(&message.body) {
            log::warn!(
                "leadership: declined, because this node would serve writes badly from={}",
                message.from.node
            );
            return;
        }
        self.requests.step_raft(&mut self.replica, now, raft::Event::Message(message), out);
        if let Some((term, commit, says_end)) = said
            && term == self.replica.raft.term()
        {
            self.requests.leader_said(&mut self.replica, now, after, term, commit);
            if says_end {
                self.replica.find_replay_target(commit);
            }
        }
    }

    /// The node's state.
    #[must_use]
    pub fn status(&self, now: Nanos) -> Status {
        let (queue, log, raft) = (
            self.requests.queue_status(&self.replica, now),
            self.replica.log.stats(),
            self.replica.raft.status(),
        );
        let memory = MemoryStatus {
            queue_bytes: queue.bytes,
            log_bytes: log.memory_bytes + log.pending_bytes,
            memtable_bytes: self.replica.machine.memory_bytes(),
        };
        Status {
            schema: 1,
            version: beachdb_base::VERSION,
            node: self.replica.identity.node_id.0,
            cluster: self.replica.identity.cluster_id.clone(),
            cluster_uid: self.replica.uid(),
            region: self.replica.region_number().map(|id| id.0),
            formed_ms: self.replica.formed_ms(now),
            incarnation: format!("{:016x}", self.replica.identity.incarnation),
            role: self.replica.raft.role().name(),
            term: self.replica.raft.term().0,
            leader: self.replica.raft.leader().map(|id| id.node.0),
            ready: self.replica.is_ready(),
            not_ready_reason: self.cluster.not_ready_reason(&self.replica),
            members: self.replica.member_status(&raft),
            transfer_target: raft.transfer.map(|to| to.node.0),
            snapshots: self.replica.snapshot_status(now),
            peers: self.replica.outbox.counters,
            links: self.cluster.links.clone(),
            commit: self.replica.raft.commit().0,
            applied: self.replica.machine.applied().0.0,
            age_ms: self.requests.freshness.age_ms(now),
            flushed: self.replica.machine.durable_applied().0.0,
            last_seq: self.replica.machine.last_seq().0,
            oldest_readable_seq: self.replica.oldest_readable_seq().0,
            history_floor: self.replica.replicated.floor().map(|floor| floor.0),
            history_ms: self.replica.history.length_ms(now),
            read_only: self.replica.read_only_reason(),
            alarms: self.replica.replicated.alarms().members(),
            disk_free_bytes: self.replica.space.free_bytes(),
            disk_total_bytes: self.replica.space.total_bytes(),
            data_dir_lost: self.replica.space.data_dir.lost().map(str::to_owned),
            uptime_ms: now.since(self.opened_at.unwrap_or(now)) / 1_000_000,
            wall_ms: self.wall_ms,
            boot_id: self.replica.config.boot_id.clone(),
            certificates_not_after_s: self.certificates.clone(),
            settings: self.settings.clone(),
            queue,
            log,
            memory,
            replay: self.replica.replay_status(),
            checkpoint: self.cluster.maintenance.checkpoint_status(),
            verify: self.cluster.maintenance.verify_status(),
            read_fault: self.replica.read_faults.last().map(str::to_owned),
            recovery: self.recovery.clone(),
            stages: self.requests.stages(),
        }
    }

    /// Says what STATUS is to show of the connections to other nodes and of the machine's clock,
    /// which the driver has.
    pub fn set_links(&mut self, links: Vec<LinkStatus>, wall_ms: u64) {
        self.cluster.links = links;
        self.wall_ms = Some(wall_ms);
    }

    /// Says what STATUS is to show of the settings: nothing that is secret, for every client may
    /// ask.
    pub fn set_settings(&mut self, settings: serde_json::Value) {
        self.settings = settings;
    }

    /// Says what STATUS and [`Figures`](crate::Figures) are to show of the certificates, which the
    /// driver has.
    pub fn set_certificates(&mut self, certificates: CertificateExpiry) {
        self.certificates = certificates;
    }

    /// Figures of the engine and the node.
    #[must_use]
    pub fn stats(&self, now: Nanos) -> Stats {
        let mut engine = self.replica.machine.stats();
        // Also for the followers, of which the engine knows nothing.
        engine["write_pressure"] = self.requests.write_pressure(&self.replica).value().into();
        Stats {
            schema: 1,
            engine,
            requests: self.requests.admission.counters,
            outcomes: self.requests.admission.outcomes.clone(),
            queue: self.requests.queue_status(&self.replica, now),
            reads: ReadStats {
                on_disk: self.requests.reads.parked() as u64,
                scans: self.requests.reads.scans() as u64,
                wire_snapshots: self.requests.reads.wire.len() as u64,
                oldest_wire_snapshot: self.requests.reads.wire.oldest().map(|seq| seq.0),
                watches: self.requests.watches.waiting() as u64,
                delayed_watch_replies: self.requests.watches.delays(),
            },
            sessions: self.replica.replicated.session_stats(),
            leases: self.replica.replicated.leases().stats(),
            conditions: self.replica.conditions.stats,
            log: self.replica.log.stats(),
            tally: self.replica.tally,
            recent: self.replica.tally.recent(now),
            stages: self.requests.stage_details(),
            events: self.replica.trace.last(EVENTS_SHOWN),
        }
    }

    /// Answers the requests whose deadline passed: a proposed write's effect is unknown, a read is
    /// given up.
    pub(crate) fn expire(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if now < self.requests.next_expiry_scan() {
            return;
        }
        self.requests.last_expiry_scan = now;
        let mut earliest = Nanos::MAX;
        let (durable, committed) = (self.replica.durable.to(), self.replica.raft.commit());
        for (index, ticket) in self.requests.writes.undecided() {
            if !self.requests.admission.is_open(ticket) {
                continue;
            }
            if ticket.deadline <= now {
                self.requests.admission.counters.expired_after_propose += 1;
                let effect = if beachdb_base::planted!(ExpiredSaysNotApplied) {
                    proto::Effect::NotApplied
                } else {
                    proto::Effect::Unknown
                };
                let response = ticket.expired(now, effect);
                let mut ticket = ticket.clone();
                let waits_for = match index {
                    Some(index) if index <= committed => Stage::Apply,
                    Some(index) if index <= durable => Stage::Replicate,
                    Some(_) => Stage::Sync,
                    None => Stage::Commit,
                };
                ticket.path.until(waits_for, now);
                self.requests.admission.reply(now, &ticket, response, out);
            } else {
                earliest = earliest.min(ticket.deadline);
            }
        }
        self.requests.writes.drop_expired_orphans(now, &mut self.requests.admission);
        if let Some(handover) = &self.cluster.handover {
            earliest = earliest.min(handover.ticket.deadline);
        }
        // Writes of a turn that is still open are looked at when it ends.
        let turn = self.requests.writes.turn.iter().map(|(ticket, _)| ticket.deadline);
        earliest = turn.fold(earliest, Nanos::min);
        earliest = earliest.min(self.requests.expire_forwarded(&mut self.replica, now, out));
        earliest = earliest.min(self.requests.expire_reads(&mut self.replica, now, out));
        earliest = earliest.min(self.requests.expire_txns(now, out));
        earliest = earliest.min(self.requests.expire_renewals(now, out));
        earliest = earliest.min(self.requests.expire_listings(now, out));
        earliest = earliest.min(self.requests.expire_watches(&mut self.replica, now, out));
        earliest = earliest.min(self.cluster.expire_introduction(&mut self.requests, now, out));
        earliest = earliest.min(self.cluster.expire_checkpoint(&mut self.requests, now, out));
        self.requests.admission.set_earliest_deadline(earliest);
    }
}
