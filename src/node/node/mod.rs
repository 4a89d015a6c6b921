//! [`Node`]: routes each event to its owner, and its consequences to the others.

use crate::cluster::Cluster;
use crate::cluster::claims;
use crate::cluster::formation;
use crate::identity::IdentityFile;
use crate::replica::Stored;
use crate::replica::apply::Applier;
use crate::replica::jobs::JobOwner;
use crate::replica::rows::Replicated;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::admission::{access, hello, regions};
use crate::requests::barrier;
use crate::requests::context::Context;
use crate::requests::leadership;
use crate::types::FEATURE_LOGIN_TOKENS;
use crate::types::{Event, FatalError, error_reply};
use crate::{
    Action, CertificateExpiry, ConditionStats, Figures, Identity, LinkStatus, MembersStatus,
    Neighbors, NodeConfig, RegionVersion, Stats, Status, Tuning, status,
};
use crate::{IdentityError, NodeState};
use beachdb_base::access::{Account, AccountKey, RosterChange, Verifier};
use beachdb_base::backup::BackupRead;
use beachdb_base::recorder::TraceRing;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::trace::StageStats;
use beachdb_base::{
    ClusterUid, LogIndex, Membership, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber,
};
use beachdb_env::{Completion, Env, LockGuard};
use beachdb_proto as proto;
use beachdb_proto::{AdminRequest, ErrorCode, Request, Response};
use beachdb_raft as raft;
use beachdb_raft::Entry;
use beachdb_raft::message::Body;
use beachdb_raft::{HardState, LogStore, Message, Raft, Role};

mod lost_directory;
mod report;

/// With at most this many requests in the queue, the event loop polls for a short time for the
/// completion of their log group. With more, it sleeps.
const FEW_REQUESTS: u64 = 4;

/// A replica, and the features that serve its clients and operators.
pub struct Node<L, S> {
    pub(crate) cx: Context<L, S>,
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
    /// This is the last field, so that it is dropped after every handle on the jobs. The last
    /// handle waits for the helper threads. No other process may open the directory while they may
    /// change files.
    _lock: Option<Box<dyn LockGuard>>,
}

/// The parts from which a node is built. [`Node::open`] builds one from a data directory.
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
    /// The cluster to which the log belongs.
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

/// Events.
impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// A node from its parts. It is a follower, and campaigns at its first step if it is the only
    /// voter. It replays its log as far as it knows what is committed.
    pub fn from_parts(config: NodeConfig, env: Env, mut parts: Parts<L, S>) -> Self {
        let lock = parts.lock.take();
        let recovery = std::mem::take(&mut parts.recovery);
        Self {
            cx: Context::new(Replica::new(config, env, lock.is_some(), parts)),
            requests: Requests::default(),
            cluster: Cluster::default(),
            opened_at: None,
            recovery,
            wall_ms: None,
            settings: serde_json::Value::Null,
            certificates: CertificateExpiry::new(),
            _lock: lock,
        }
    }

    /// Makes large transactions use range deletes above this number of keys, so that tests reach
    /// them with little data. Call it before the first step, with the same number on every node.
    pub const fn limit_tombstones(&mut self, most: usize) {
        self.cx.replica.limit_tombstones(most);
    }

    /// Reports that the process of `peer` has died: its connections have ended, and a new one was
    /// refused. If it is the leader, an [`Event::Tick`] is due at once, and begins an election. A
    /// wrong report is safe.
    pub fn peer_died(&mut self, now: Nanos, peer: ReplicaId) {
        self.cx.replica.peer_died(now, peer);
    }

    /// Makes a blank node wait this long before it forms a cluster from
    /// [`Bootstrap::Initial`](crate::Bootstrap::Initial). The members of an existing cluster must
    /// dial it within this time. Call it before the first step.
    pub const fn listen_for_claims(&mut self, ns: u64) {
        self.cluster.formation_mut().listen_for(ns);
    }

    /// Whether a call to `node` at `address` is a claim: this cluster has that member there. The
    /// driver passes a claim to the [called node](Node::claimed).
    #[must_use]
    pub fn claims(&self, node: NodeId, address: &str) -> bool {
        claims::is_claim(&self.cx.replica, node, address)
    }

    /// Reports that the cluster `by`, which has this cluster's name, has called this node as its
    /// `member`. A claim counts even if the driver refuses the connection.
    pub fn claimed(&mut self, now: Nanos, member: NodeId, by: ClusterUid) {
        self.cx.now = now;
        self.cluster.claims_mut().claimed(&mut self.cx, member, by);
    }

    /// Gives the data directory of a blank node another number, and stops the node. The driver then
    /// opens the directory again. Blocks.
    ///
    /// # Panics
    /// If the node is not blank.
    #[doc(hidden)]
    pub fn renumber(&mut self, node_id: NodeId) -> Result<(), IdentityError> {
        assert!(self.is_blank(), "other nodes rely on the number of a member");
        self.cx.replica.set_phase(Phase::Stopped);
        let identity = Identity { node_id, joining: true, ..self.identity().clone() };
        IdentityFile::settled(identity).write(&*self.cx.replica.env().disk, &self.config().dir)
    }

    /// Handles one event, and appends its actions to `out`.
    pub fn step(&mut self, now: Nanos, event: Event<'_>, out: &mut Vec<Action>) {
        if self.cx.replica.phase() == Phase::Stopped {
            return;
        }
        debug_assert!(self.cx.out.is_empty());
        let first = out.len();
        self.cx.now = now;
        std::mem::swap(&mut self.cx.out, out);
        if self.cx.replica.space().data_dir().is_in_doubt() {
            lost_directory::step(self, event);
        } else {
            self.opened_at.get_or_insert(now);
            self.cx.replica.apply_mut().end_measuring(now, &mut self.cx.admission.stages);
            let result = self.route(event);
            self.end_event(result, first);
        }
        std::mem::swap(&mut self.cx.out, out);
    }

    fn route(&mut self, event: Event<'_>) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;
        match event {
            Event::Request { origin, request, deadline, received_at, bytes } => {
                let user = cx.user_id(origin.conn);
                let opcode = request.opcode();
                self.request(
                    &Arrival { origin, user, opcode, deadline, received_at, bytes },
                    request,
                );
            }
            Event::Certificate { conn, names } => cx.access.certificate(conn, names),
            Event::ConnectionClosed { conn } => self.connection_closed(conn),
            Event::EndWait(origin) => {
                if !requests.watches_mut().end_wait(cx.now, origin) {
                    requests.reads_mut().end_wait(origin);
                }
            }
            Event::JobDone(done) => return self.job_done(done),
            Event::Peer { message, cluster, after } => self.peer(message, cluster, after),
            Event::PeerUp(facts) => cluster.peer_up(cx, requests, facts),
            Event::Begin { from, cluster: uid, members } => {
                cluster.formation_mut().asked_to_begin(cx, requests, from, uid, members)
            }
            Event::PeerUnreachable(peer) => {
                cx.replica.peer_down(cx.now, peer);
                requests.tell_raft(cx, raft::Event::PeerUnreachable(peer));
                cluster.formation_mut().try_to_form(cx, requests);
            }
            Event::PartArrived(peer) => requests.tell_raft(cx, raft::Event::PartArrived(peer)),
            Event::BulkLinkLost(peer) => {
                let consequences = cx.replica.bulk_link_lost(cx.now, peer, &mut cx.out);
                requests.follow(cx, consequences);
            }
            Event::Admin { origin, command, deadline } => {
                let arrival = Arrival::of_command(cx.now, origin, deadline);
                if let Err(refused) = cluster.command(cx, requests, &arrival, command) {
                    cx.reply_unadmitted(&arrival, refused);
                }
            }
            Event::Introduced { token, result } => {
                cluster.members_mut().introduced(cx, requests, token, result)
            }
            Event::Tick => return self.run_timers(),
            Event::EndOfTurn => return self.end_of_turn(),
            Event::Drain => self.begin_drain(),
        }
        Ok(())
    }

    /// Any event may change the leader, answer the last request of a drain, or be fatal. `first` is
    /// the position of the event's first action.
    fn end_event(&mut self, result: Result<(), FatalError>, first: usize) {
        let Self { cx, requests, cluster, .. } = self;
        cluster.transfers_mut().check_handover(cx, requests);
        if cx.replica.lifecycle().barrier().is_some() {
            requests.refuse_waiting(cx);
        }
        match cx.take_fatal().map_or(result, Err) {
            Ok(()) => requests.drain(cx),
            Err(fatal) => cx.replica.fail(cx.now, fatal, &mut cx.out),
        }
        if !cx.replica.rows().regions().range().is_whole() {
            regions::complete_moved(cx, first);
        }
    }

    /// The latest time at which the node needs [`Event::Tick`]. A time in the past means now.
    /// `None`: the node only waits for events.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Nanos> {
        let Self { cx, requests, cluster, .. } = self;
        let times = match cx.replica.phase() {
            Phase::Stopped => return None,
            _ if cx.replica.space().data_dir().is_in_doubt() => lost_directory::wakeups(self),
            phase => [
                cx.replica.next_wakeup(),
                requests.next_wakeup(cx),
                cluster.next_wakeup(cx),
                cx.leadership.until().filter(|_| phase != Phase::Closing),
            ],
        };
        let earliest =
            times.into_iter().flatten().fold(cx.admission.next_expiry_scan(), Nanos::min);
        Some(earliest).filter(|at| *at != Nanos::MAX)
    }

    /// [`Event::Tick`].
    fn run_timers(&mut self) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;

        // 1. Raft comes first, because all later steps depend on the role.
        let consequences = cx.replica.tick_raft(cx.now, &mut cx.out);
        requests.follow(cx, consequences);

        // 2. A leader that serves badly offers leadership before it proposes anything more. Raft
        //    refuses the replica's own entries during a transfer, and they are due again later.
        cluster.offers_mut().offer_lead(cx, requests);
        let consequences = cx.replica.tick_parts(cx.now, &mut cx.out);
        requests.follow(cx, consequences);

        // 3. Late requests are answered before any work is spent on them.
        self.expire();
        self.cx.freshness.update(&self.cx.replica, self.cx.now);

        // 4. Apply repeats a failed read, so that the features see the newest state.
        if self.cx.replica.phase() != Phase::Closing
            && let Some(entries) = self.cx.replica.apply_mut().retry(self.cx.now)
        {
            self.apply(&entries)?;
        }
        self.cluster.tick(&mut self.cx);
        self.requests.tick(&mut self.cx);

        // 5. The state machine's own work comes last, because the features may have released
        //    pinned states that held back a compaction.
        self.apply_committed()
    }

    /// [`Event::EndOfTurn`]: the driver has passed on all events that were ready.
    fn end_of_turn(&mut self) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;

        // 1. All entries of the turn are proposed before the log's job starts, so that they share
        //    one sync. A split follows the clients' writes, because it checks them.
        requests.propose_turn(cx);
        cluster.end_turn(cx, requests);
        requests.flush_turn(cx);
        cx.admission.turn(cx.now);
        cx.admission.overload.record(cx.now, cx.replica.trace_mut());

        // 2. While the disk syncs, the committed entries are applied. Reads wait for them.
        self.apply_committed()?;

        // 3. The reads of the turn share one read index. Those that need the disk are submitted
        //    last, in the order of their fair queue.
        self.requests.serve(&mut self.cx);
        self.requests.reads_mut().submit_queued(&mut self.cx);
        Ok(())
    }

    /// Answers the requests whose deadline has passed.
    fn expire(&mut self) {
        let Self { cx, requests, cluster, .. } = self;
        if cx.admission.next_expiry_scan() <= cx.now {
            let earliest = requests.expire(cx).min(cluster.expire(cx));
            cx.admission.expiry_scanned(cx.now, earliest);
        }
    }

    /// Applies a slice of the committed entries.
    fn apply_committed(&mut self) -> Result<(), FatalError> {
        let entries = self.cx.replica.next_slice(self.cx.now, &mut self.cx.out);
        entries.map_or(Ok(()), |entries| self.apply(&entries))
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), FatalError> {
        self.requests.apply(&mut self.cx, entries, |cx, entry| self.cluster.applied(cx, entry))
    }

    /// Passes the completion of a job to its owner.
    fn job_done(&mut self, done: Completion) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;
        match cx.replica.jobs().done(done.id) {
            None => match cx.replica.storage_job_done(
                cx.now,
                done,
                &mut cx.admission.stages,
                &mut cx.out,
            )? {
                Stored::Flushed(consequences) => {
                    requests.follow(cx, consequences);
                    cluster.maintenance_mut().advance(cx);
                }
                Stored::Installed { at, membership } => requests.installed(cx, at, membership),
                Stored::Other(consequences) => requests.follow(cx, consequences),
            },
            Some(owner) if Applier::owns(owner) => {
                if let Some(entries) =
                    cx.replica.apply_job_done(cx.now, owner, done, &mut cx.out)?
                {
                    self.apply(&entries)?;
                }
            }
            // After the other jobs, there is nothing new to apply.
            Some(owner) => {
                let unowned = self
                    .serving_job_done(owner, done)
                    .and_then(|done| self.cluster.job_done(&mut self.cx, owner, done));
                assert!(unowned.is_none(), "the owner of a job is in no list of features");
                return Ok(());
            }
        }
        self.apply_committed()
    }

    /// Takes the completion of a job that serves a follower or a client. Returns any other one.
    fn serving_job_done(&mut self, owner: JobOwner, done: Completion) -> Option<Completion> {
        let Self { cx, requests, .. } = self;
        match cx.replica.job_done(cx.now, owner, done, &mut cx.out) {
            Ok(consequences) => {
                requests.follow(cx, consequences);
                None
            }
            Err(done) => requests.job_done(cx, owner, done),
        }
    }

    fn request(&mut self, arrival: &Arrival, request: Request<'_>) {
        let conn = arrival.origin.conn;
        let cx = &mut self.cx;
        if let Err(denied) = access::check(cx, arrival.caller(), &request) {
            return cx.reply_unadmitted(arrival, denied);
        }
        let now = cx.now;
        let response = match request {
            Request::Auth(auth) => access::log_in(cx, conn, &auth),
            Request::Hello(hello) => {
                self.requests.writes_mut().forwarding_mut().redirect(conn, hello.redirect);
                hello::reply(&cx.replica, now, &hello)
            }
            Request::Users => {
                let replica = &cx.replica;
                let users =
                    replica.rows().users().status(replica.id().node, replica.requires_login());
                Response::Users(status::json(&users))
            }
            Request::Regions => regions::reply(cx, conn),
            Request::Ping => Response::Pong,
            Request::Status => Response::Status(status::json(&self.with_state(self.status(now)))),
            Request::Stats => Response::Stats(status::json(&self.stats(now))),
            Request::Members => Response::Members(report::members_document(&self.cx.replica)),
            // The driver knows the connections, and answers these before they reach the node.
            Request::Trace(_)
            | Request::Monitor(_)
            | Request::Admin(AdminRequest::Disconnect(_)) => {
                let message = "this server keeps no record of requests";
                error_reply(ErrorCode::BadRequest, proto::Effect::None, message)
            }
            _ if barrier::refuses(&cx.replica, &request) => {
                barrier::refusal(cx, proto::Effect::refused(arrival.opcode))
            }
            _ if cx.replica.phase() != Phase::Running
                && !leadership::waits_for_leader(cx, arrival.opcode) =>
            {
                cx.refuse_stopping(arrival.opcode)
            }
            Request::Get { key, .. } if let Some(read) = BackupRead::of_key(key) => {
                match self.cluster.backups_mut().admit(cx, arrival, read) {
                    Ok(()) => return,
                    Err(refused) => refused,
                }
            }
            Request::Admin(command) => {
                if let Err(refused) =
                    self.cluster.admin_request(cx, &mut self.requests, arrival, command)
                {
                    cx.reply_unadmitted(arrival, refused);
                }
                return;
            }
            _ => match self.requests.admit(cx, arrival, request) {
                Ok(()) => return,
                Err(refused) => refused,
            },
        };
        let cx = &mut self.cx;
        if matches!(&response, Response::Error(error) if error.code == ErrorCode::Busy) {
            let queued = cx.admission.queue().requests;
            cx.admission.overload.refused(now, queued, cx.replica.trace_mut());
        }
        cx.reply_unadmitted(arrival, response);
    }

    /// Handles a message from another node. It has arrived no earlier than `after`.
    fn peer(&mut self, message: Message, cluster: ClusterUid, after: Nanos) {
        let Self { cx, requests, .. } = self;
        if !cx.replica.accepts(cluster, &message, &mut cx.out) {
            return;
        }
        let Message { from, term, .. } = message;
        let mut leaders_commit = None;
        match &message.body {
            Body::Propose(proposal) if proposal.number == 0 && message.check().is_ok() => {
                self.cluster.take_unnumbered(cx, from, term, proposal);
                return requests.forwarded_message(cx, message);
            }
            Body::Propose(_) | Body::ProposeReply(_) => {
                return requests.forwarded_message(cx, message);
            }
            Body::Append(append) => {
                // A heartbeat for another place in this log does not show where the replay ends.
                let shows_end =
                    !append.entries.is_empty() || append.prev.0 == cx.replica.log().last().0;
                leaders_commit = Some((append.commit, shows_end));
            }
            Body::AppendReply(reply) => {
                requests.writes_mut().throttle_mut().follower_reported(
                    cx,
                    from,
                    term,
                    reply.pressure,
                );
            }
            _ => {}
        }
        requests.tell_raft(cx, raft::Event::Message(message));
        // Only now is it known whether the sender is the leader of the present term.
        if let Some((commit, shows_end)) = leaders_commit
            && term == cx.replica.raft().term()
        {
            cx.freshness.leader_committed(&cx.replica, cx.now, after.min(cx.now), term, commit);
            if shows_end {
                cx.replica.find_replay_target(commit);
            }
        }
    }

    fn connection_closed(&mut self, conn: u64) {
        let Self { cx, requests, cluster, .. } = self;
        cx.access.closed(conn);
        cx.routers.remove(&conn);
        cx.admission.connection_closed(conn);
        requests.connection_closed(cx, conn);
        cluster.connection_closed(cx, conn);
    }

    /// The server is to stop.
    fn begin_drain(&mut self) {
        let Self { cx, requests, cluster, .. } = self;
        if cx.replica.phase() != Phase::Running {
            return;
        }
        // The writes of this turn are already admitted. Raft replicates them before it transfers
        // leadership.
        requests.propose_last_turn(cx);
        cx.replica.set_phase(Phase::Draining);
        cluster.members_mut().cancel_introduction(cx);
    }
}

/// What the driver asks and reports between events.
impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// Whether the node serves reads, and serves or forwards writes. It has then applied everything
    /// that was committed when it started, and no snapshot is about to replace its state.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.cx.replica.is_ready()
    }

    /// The node's relation to its cluster.
    #[must_use]
    pub fn state(&self) -> NodeState {
        self.cx.replica.state()
    }

    /// The document of STATUS, which has the fields of [`Status`] and the [state](Node::state).
    #[doc(hidden)]
    #[must_use]
    pub fn with_state(&self, status: Status) -> impl serde::Serialize + use<L, S> {
        report::StatusDocument { status, state: self.state().name() }
    }

    /// Whether the node has not caught up with a leader since it started. If its own state serves
    /// stale reads, this ends after three election timeouts.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        let Context { replica, now, .. } = &self.cx;
        let patience_ns = leadership::patience_ns(replica.config());
        let is_new = || self.opened_at.is_none_or(|at| now.since(at) < patience_ns);
        !replica.has_caught_up()
            && !replica.state().is_out_of_service()
            && (is_new() || replica.lacks_replay().is_some())
    }

    /// Whether the node refuses all writes that need space. Reads and deletes still work.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.cx.replica.is_read_only()
    }

    /// The node's number and incarnation.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        self.cx.replica.id()
    }

    /// Whether this node has promised nothing yet: an empty log, term 0, and no members known.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.cx.replica.is_blank()
    }

    /// The nodes to connect to, with their addresses: the other members, or those of
    /// `--initial-cluster` while no members are known.
    pub fn wants_links(&self) -> impl Iterator<Item = (NodeId, &str)> {
        formation::wants_links(&self.cx.replica)
    }

    /// A checksum of the node numbers in `--initial-cluster`, while this node is blank and may form
    /// the cluster from that list. Otherwise it is 0.
    #[must_use]
    pub fn list_check(&self) -> u32 {
        formation::list_check(&self.cx.replica)
    }

    /// Where clients reach a node, if its address is known.
    #[must_use]
    pub fn client_address(&self, node: NodeId) -> Option<&str> {
        self.cx.replica.client_address(node)
    }

    /// The members of the cluster.
    #[must_use]
    pub fn members(&self) -> MembersStatus {
        report::members(&self.cx.replica)
    }

    /// The membership at the last durable state of the machine, and the entry that set it: a
    /// snapshot carries it.
    #[must_use]
    pub fn durable_membership(&self) -> Option<&(LogIndex, Membership)> {
        self.cx.replica.durable_membership()
    }

    /// Refuses a request that the client of this connection may not send. The node does so itself;
    /// a driver asks about requests that it answers without the node.
    ///
    /// # Errors
    /// The reply that refuses the request.
    pub fn check_access(&mut self, conn: u64, request: &Request<'_>) -> Result<(), Response> {
        let caller = access::Caller { conn, user: self.cx.user_id(conn) };
        access::check(&mut self.cx, caller, request)
    }

    /// The next requests of this connection belong to the user with this [id](Account::id). The id
    /// 0 means no login. The driver has checked the login. Earlier requests keep their users.
    pub fn act_as(&mut self, conn: u64, user: u64) {
        self.cx.access.act_as(conn, UserId(user));
    }

    /// Looks up a user for a call of etcd's API on this connection.
    #[must_use]
    pub fn account(&self, conn: u64, key: AccountKey<'_>) -> Option<Account> {
        let users = self.cx.replica.rows().users();
        let (known, used_s) = match key {
            AccountKey::Certificate => (self.cx.access.certified(conn, users)?, None),
            AccountKey::Name(name) => (users.get(name)?, None),
            AccountKey::Token(hash) => users.of_token(hash).map(|(known, at)| (known, Some(at)))?,
        };
        Some(Account {
            id: known.since.0,
            name: known.user.name.clone(),
            is_admin: known.user.admin,
            verifier: known.user.token.unwrap_or(Verifier::NOBODY),
            replaced: users.replaced_verifier(&known.user.name),
            used_s,
        })
    }

    /// Whether every member is known to support login tokens and slow password hashes.
    #[must_use]
    pub fn has_login_tokens(&self) -> bool {
        self.cx.replica.lacks(FEATURE_LOGIN_TOKENS).is_none()
    }

    /// The name of the last user of a connection, if it has a login.
    #[must_use]
    pub fn user_of(&self, conn: u64) -> Option<&str> {
        self.cx.user_of(self.cx.access.last_caller(conn)).map(|user| &user.name[..])
    }

    /// Whether the client of this connection must log in before it may ask for anything.
    #[must_use]
    pub fn is_stranger(&self, conn: u64) -> bool {
        access::is_unauthenticated(&self.cx, conn)
    }

    /// Whether the client of this connection has the rights of an admin.
    #[must_use]
    pub fn is_admin(&self, conn: u64) -> bool {
        self.cx.lease_user(self.cx.access.last_caller(conn)).is_none()
    }

    /// Whether this node is about to stop and has not transferred its leadership yet. The driver
    /// accepts clients until then, because other nodes still redirect them here.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        self.cx.replica.phase() == Phase::Draining && self.cx.leadership.is_moving()
    }

    /// Stage times of requests. The server adds
    /// [`Stage::Respond`](beachdb_base::trace::Stage::Respond).
    #[must_use]
    pub const fn stages_mut(&mut self) -> &mut StageStats {
        &mut self.cx.admission.stages
    }

    /// The result of a read is not sent, because the driver has no room for it: its client receives
    /// `BUSY`.
    pub fn read_refused(&mut self, opcode: proto::Opcode) {
        self.cx.admission.read_refused(opcode);
    }

    /// Reports that the driver ran so late that the process or the machine must have paused.
    pub fn note_stand_still(&mut self, now: Nanos) {
        self.cx.replica.tally_mut().note_stand_still(now);
    }

    /// Changes the settings that may change while the node runs.
    pub fn tune(&mut self, now: Nanos, tuning: Tuning) {
        self.cx.replica.tune(now, tuning);
        self.cx.admission.set_max_bytes(tuning.request_memory.queued_bytes);
    }

    /// Changes the number of sstables that may be open at the same time.
    pub fn set_max_open_tables(&mut self, most: usize) {
        crate::replica::machine::Files::set_max_open_tables(self.cx.replica.machine_mut(), most);
    }

    /// The next request, from this origin, is a watch that needs the previous values of its keys.
    ///
    /// Its reply then begins with the last put before the watch's first sequence number, for each
    /// changed key that had a value. If these puts are too large or gone, or if a range was
    /// deleted, the reply is `REPLY_TOO_LARGE`. The caller then repeats the watch without them.
    pub fn include_previous(&mut self, origin: crate::Origin) {
        self.requests.watches_mut().include_previous(origin);
    }

    /// This node's region with its addresses; `None` while the replica is too new to know it.
    #[must_use]
    pub fn region(&self) -> Option<Region> {
        self.cx.replica.regions().own()
    }

    /// All regions that this node knows.
    #[must_use]
    pub fn region_map(&self) -> RegionMap {
        self.cx.replica.regions().map()
    }

    /// Changes whenever [`Node::region`] has news for the other regions of the process; `None` if
    /// it has nothing for them. It is cheap.
    #[must_use]
    pub fn region_version(&self) -> Option<RegionVersion> {
        self.cx.replica.regions().version()
    }

    /// The number of the region whose state this node has.
    #[must_use]
    pub const fn region_id(&self) -> RegionId {
        self.cx.replica.rows().regions().own().id
    }

    /// Whether part of the key space belongs to other regions.
    #[must_use]
    pub fn has_other_regions(&self) -> bool {
        !self.cx.replica.rows().regions().range().is_whole()
    }

    /// Whether a client has raised an alarm, so that puts are refused.
    #[must_use]
    pub fn has_alarm(&self) -> bool {
        self.cx.replica.rows().alarms().is_raised()
    }

    /// Gives this node a name, which it publishes in the roster while it is a member. The name has
    /// 1 to 260 bytes of printable ASCII without spaces.
    pub fn set_name(&mut self, name: String) {
        assert!(RosterChange::is_valid_name(&name), "{name:?} is not a valid name");
        self.cluster.members_mut().announcements_mut().set_name(name);
    }

    /// Keeps the node from publishing its peer address, because the driver has only guessed it.
    #[doc(hidden)]
    pub const fn keep_published_address(&mut self) {
        self.cluster.members_mut().announcements_mut().keep_address();
    }

    /// Takes what the driver knows about the regions of its process.
    pub fn set_neighbors(&mut self, neighbors: Neighbors) {
        *self.cx.replica.neighbors_mut() = neighbors;
    }

    /// The node's present numbers.
    #[must_use]
    pub fn figures(&self, now: Nanos) -> Figures<'_> {
        report::figures(self, now)
    }

    /// The number of the log group for which at most four requests wait. `None`: no group is in
    /// flight, more requests wait, or there are other members.
    ///
    /// The driver may busy-wait for this group, because a thread's sleep and wakeup cost as much as
    /// a fast disk's sync. With other members, a write waits for the network anyway, and
    /// busy-waiting slows down members that share cores.
    #[must_use]
    pub fn few_wait_for_log(&self) -> Option<u64> {
        let alone = self.cx.replica.raft().membership().members().nth(1).is_none();
        self.cx
            .replica
            .log()
            .in_flight()
            .filter(|_| alone && self.cx.admission.queue().requests <= FEW_REQUESTS)
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.cx.replica.raft().role()
    }

    /// The cluster that it belongs to; none while it waits to form one or to be added.
    #[must_use]
    pub const fn cluster(&self) -> ClusterUid {
        self.cx.replica.cluster_uid()
    }

    /// The node's identity.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        self.cx.replica.identity()
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.cx.replica.machine().applied().0
    }

    /// The last sequence number given out.
    #[must_use]
    pub fn last_seq(&self) -> SequenceNumber {
        self.cx.replica.machine().last_seq()
    }

    /// Reads below this sequence number are refused.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.cx.replica.oldest_readable_seq()
    }

    /// Where the history begins; `None` before the first watch, transaction, or lease.
    #[must_use]
    pub const fn history_floor(&self) -> Option<SequenceNumber> {
        self.cx.replica.rows().floor()
    }

    /// Whether only changes of keys take sequence numbers.
    #[must_use]
    pub const fn numbers_keys_only(&self) -> bool {
        self.cx.replica.rows().numbers_keys_only()
    }

    /// Whether clients must log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.cx.replica.requires_login()
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    #[must_use]
    pub fn verifier(&self, user: &str) -> Verifier {
        self.cx.replica.rows().users().verifier(user)
    }

    /// Counters of the batches with conditions.
    #[must_use]
    pub const fn condition_stats(&self) -> ConditionStats {
        self.cx.replica.apply().conditions().stats()
    }

    /// The last trace events.
    #[must_use]
    pub const fn trace(&self) -> &TraceRing {
        self.cx.replica.trace()
    }

    /// The same, for the driver's own events.
    #[must_use]
    pub const fn trace_mut(&mut self) -> &mut TraceRing {
        self.cx.replica.trace_mut()
    }

    /// Raft's state, for checkers and STATUS.
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        self.cx.replica.raft()
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> &L {
        self.cx.replica.log()
    }

    /// The state machine.
    #[must_use]
    pub const fn machine(&self) -> &S {
        self.cx.replica.machine()
    }

    /// The settings of the node.
    #[must_use]
    pub const fn config(&self) -> &NodeConfig {
        self.cx.replica.config()
    }

    /// The node's state.
    #[must_use]
    pub fn status(&self, now: Nanos) -> Status {
        report::status(self, now)
    }

    /// Sets the links to other nodes and the wall clock that STATUS shows. Only the driver knows
    /// them.
    pub fn set_links(&mut self, links: Vec<LinkStatus>, wall_ms: u64) {
        self.cluster.formation_mut().readiness_mut().set_links(links);
        self.wall_ms = Some(wall_ms);
    }

    /// Sets the settings that STATUS shows. They must contain no secret, because every client may
    /// ask.
    pub fn set_settings(&mut self, settings: serde_json::Value) {
        self.settings = settings;
    }

    /// Sets the expiry of the driver's certificates, for STATUS and [`Figures`].
    pub fn set_certificates(&mut self, certificates: CertificateExpiry) {
        self.certificates = certificates;
    }

    /// Figures of the engine and the node.
    #[must_use]
    pub fn stats(&self, now: Nanos) -> Stats {
        report::stats(self, now)
    }
}
