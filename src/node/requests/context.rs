//! [`Context`]: the state with which every feature works, the beginning and the end of each
//! request, and the refusals that features share.

use crate::replica::Replica;
use crate::replica::apply::ReplayLack;
use crate::replica::disk::space;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::requests::admission::access::{Caller, ConnectionAuth};
use crate::requests::admission::fair_queue::{ReplyMemoryCheck, UserId};
use crate::requests::admission::regions::Routers;
use crate::requests::admission::{Admission, BusyReason, Claim};
use crate::requests::barrier;
use crate::requests::freshness::Freshness;
use crate::requests::gates::Gates;
use crate::requests::leadership::Leadership;
use crate::requests::member_space::MemberSpace;
use crate::requests::reads::disk::DiskReads;
use crate::requests::reads::size::ReadSize;
use crate::requests::reads::snapshot::PagePins;
use crate::requests::table::{Slot, State, Table, Ticket};
use crate::requests::tasks::Tasks;
use crate::{Action, FatalError, LinkStatus, NodeState, Origin};
use beachdb_base::access::{SERVER_USER, User};
use beachdb_base::change::Changes;
use beachdb_base::executor::TaskId;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_proto as proto;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Refusal, Reply, Response, found_bytes};
use std::fmt::Display;

/// Why the node gives up a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    Deadline,
    /// The node is at a [`barrier`].
    Barrier,
    /// The node sends its clients to a healthy one.
    Unhealthy,
    /// The data directory is in doubt.
    LostDirectory,
}

/// The time, the replica, the open requests, and the output. It holds no feature, so a feature that
/// receives it cannot reach another one.
pub(crate) struct Context {
    /// The time of the present event. Between events, it is that of the last one.
    pub now: Nanos,
    pub replica: Replica,
    pub admission: Admission,
    pub table: Table,
    pub tasks: Tasks,
    /// The tasks that are polled at the end of every turn.
    pub sleeping: Vec<TaskId>,
    /// The earliest time that was passed to [`Context::wake_at`].
    pub wakeup: Nanos,
    pub gates: Gates,
    pub disk: DiskReads,
    pub page_pins: PagePins,
    pub access: ConnectionAuth,
    pub routers: Routers,
    pub leadership: Leadership,
    pub freshness: Freshness,
    pub member_space: MemberSpace,
    /// A majority of the voters syncs its log within this time; 0 if that is unknown.
    pub quorum_sync_ns: u64,
    /// The round trip to the most distant member, without queues; 0 if that is unknown.
    pub route_ns: u64,
    /// The round trips that a write of this node needs: to the leader, and to a majority.
    pub commit_route_ns: u64,
    /// The links to other nodes, as the driver last reported them.
    pub links: Vec<LinkStatus>,
    /// During an event, the driver's list of actions. It is empty between events.
    pub out: Vec<Action>,
    /// At this turn's last search in [`Context::unservable`]: the node's state, whether its
    /// directory was in doubt, and whether it had left the cluster.
    searched: Option<(NodeState, bool, bool)>,
    /// The first error that stops the node at the end of this event.
    fatal: Option<FatalError>,
}

impl ReplyMemoryCheck for Context {
    /// A drain must not wait for slow readers, so a node that stops admits every read.
    #[inline]
    fn has_memory(&self, user: UserId, size: ReadSize, conn: Option<u64>) -> bool {
        self.admission.reply_memory.admits(&self.replica.config().request_memory, user, size, conn)
            || self.replica.is_stopping()
            || beachdb_base::planted!(OutputIsUnbounded)
    }
}

impl Context {
    pub fn new(replica: Replica) -> Self {
        let config = replica.config();
        let admission = Admission::new(config.max_queued_requests, config.request_memory);
        Self {
            now: Nanos::ZERO,
            admission,
            replica,
            table: Table::default(),
            tasks: Tasks::default(),
            sleeping: Vec::new(),
            wakeup: Nanos::ZERO,
            gates: Gates::default(),
            disk: DiskReads::default(),
            page_pins: PagePins::default(),
            access: ConnectionAuth::default(),
            routers: Routers::default(),
            leadership: Leadership::default(),
            freshness: Freshness::default(),
            member_space: MemberSpace::default(),
            quorum_sync_ns: 0,
            route_ns: 0,
            commit_route_ns: 0,
            links: Vec::new(),
            out: Vec::new(),
            searched: None,
            fatal: None,
        }
    }

    /// Asks for a turn at this time. The wakeup is valid only until the end of the next turn, so a
    /// task or a feature of the cluster asks again in each turn until that time.
    pub fn wake_at(&mut self, at: Nanos) {
        self.wakeup = self.wakeup.min(at);
    }

    /// Ends a turn's measurements.
    pub fn end_turn(&mut self) {
        self.admission.turn(self.now);
        self.searched = None;
    }

    /// The requests that the node can no longer serve, as `is_meant` selects them. This visits all
    /// requests, so it searches only once a turn, and when the node's state changes.
    pub fn unservable(&mut self, is_meant: impl Fn(&Slot) -> bool) -> Vec<Ticket> {
        let dir = &self.replica.space.data_dir;
        let state = (self.replica.state(), dir.is_in_doubt(), dir.has_left_cluster());
        if self.searched.replace(state) == Some(state) {
            return Vec::new();
        }
        self.table.select(is_meant)
    }

    /// Stops the node at the end of this event.
    pub fn fail(&mut self, fatal: FatalError) {
        self.fatal.get_or_insert(fatal);
    }

    pub const fn take_fatal(&mut self) -> Option<FatalError> {
        self.fatal.take()
    }

    /// Whether there is memory for a large reply to this request.
    #[inline]
    pub fn has_memory_for(&self, ticket: &Slot) -> bool {
        self.has_memory(ticket.user, ReadSize::Large, Some(ticket.origin.conn))
    }

    /// Admits a request that holds its bytes as they have arrived, or returns its refusal.
    pub fn admit(&mut self, ticket: &Ticket) -> Result<(), Refusal> {
        self.admit_with(ticket, Claim::of(ticket))
    }

    /// Admits any request. Its feature must then keep the ticket until it has replied.
    #[inline]
    pub fn admit_with(&mut self, ticket: &Ticket, claim: Claim) -> Result<(), Refusal> {
        let Origin { conn, request_id } = ticket.origin;
        let is_light = |queued| self.table.is_light(conn, queued);
        let reservation = self.admission.reserve(self.now, ticket, claim, is_light)?;

        // A client matches replies to requests by id, so it cannot use an id twice at a time.
        if !self.table.insert(ticket, reservation) {
            let message =
                format!("request id {request_id} is already in flight on this connection");
            return Err(ticket.refusal(ErrorCode::DuplicateRequestId, message));
        }
        self.admission.counters.admitted += 1;
        self.admission.stages.span(Stage::Parse, ticket.received_at, self.now);
        Ok(())
    }

    /// Answers a request, unless it was cancelled or its connection is closed.
    #[inline]
    pub fn finish(&mut self, ticket: &Slot, reply: impl Into<Reply>) {
        if self.table.finish(ticket) {
            self.send(ticket, reply.into());
        }
    }

    /// Counts a reply, and passes it to the driver.
    fn send(&mut self, ticket: &Slot, mut reply: Reply) {
        let Slot { origin, user, opcode, .. } = *ticket;
        let code = reply.code();
        self.admission.count_reply(opcode, code);
        if let Reply::Done(response) = &reply {
            self.admission.reply_memory.add(user, origin.conn, found_bytes(response));
        }
        if let Some(view) = ticket.stale.get()
            && let Reply::Done(answer) = reply
        {
            let staleness = view.staleness(self.now);
            reply = Reply::Done(Response::Stale { staleness, answer: Box::new(answer) });
        }

        // Time without a stage of its own was spent waiting in the queue.
        ticket.spent(Stage::Queue, self.now);
        let path = *ticket.path.borrow();
        if ticket.is_admitted() {
            self.admission.stages.record(Stage::Total, path.total());
            // Only successes and timeouts measure the queue. Other errors may not have waited.
            if matches!(code, None | Some(ErrorCode::DeadlineExceeded)) {
                ticket.reservation().answered(self.now, self.now.since(ticket.admitted_at));
            }
        }
        self.out.push(Action::Reply { origin, opcode, reply, path });
    }

    /// Gives up a request, and refuses it with the effect that its state implies. A watch with
    /// progress reports that instead at its deadline. The memory stays reserved until the holders
    /// drop their tickets.
    #[cold]
    pub fn cancel(&mut self, ticket: &Slot, cause: Cause) {
        let stage = match ticket.state() {
            State::Local(stage) => {
                ticket.reservation().skip();
                stage
            }
            State::Unconfirmed(stage) => stage,
            State::Proposed(index) if index <= self.replica.raft().commit() => Stage::Apply,
            State::Proposed(index) if index <= self.replica.io.durable.to() => Stage::Replicate,
            State::Proposed(_) => Stage::Sync,
            State::Undecided => Stage::Commit,
            State::Applied | State::Started => Stage::Queue,
        };
        if !self.table.cancel(ticket) {
            return;
        }
        ticket.spent(stage, self.now);

        let effect = ticket.effect();
        let reply = match cause {
            Cause::Deadline if let Some(through) = ticket.progress.get() => {
                let changes = Changes { changes: Vec::new(), through };
                Response::Changes { floor: self.replica.first_change(), changes }.into()
            }
            Cause::Deadline => self.refuse_late(ticket).into(),
            Cause::Barrier => barrier::refusal(self, effect).into(),
            Cause::Unhealthy => self.refuse_unhealthy(ticket.opcode).into(),
            Cause::LostDirectory if effect == Effect::Unknown => {
                let message = format!(
                    "this node has lost its data directory, and the write may or may not have been \
                     applied: {}",
                    self.replica.space.data_dir.doubt()
                );
                ticket.refusal(ErrorCode::Internal, message).into()
            }
            Cause::LostDirectory => self.refuse_in_doubt(ticket.opcode).into(),
        };
        self.send(ticket, reply);
    }

    /// Cancels a request if its deadline has passed. Returns whether it is cancelled.
    #[inline]
    pub fn cancel_if_late(&mut self, ticket: &Slot) -> bool {
        if ticket.deadline <= self.now {
            self.cancel(ticket, Cause::Deadline);
        }
        ticket.is_cancelled()
    }

    /// Counts a request whose deadline has passed, and returns its refusal.
    fn refuse_late(&mut self, ticket: &Slot) -> Refusal {
        if let Some(message) = ticket.late_message.take() {
            return ticket.refusal(ErrorCode::DeadlineExceeded, message);
        }

        let mut effect = ticket.effect();
        let message = match effect {
            Effect::Unknown => {
                self.admission.counters.expired_after_propose += 1;
                if beachdb_base::planted!(ExpiredSaysNotApplied) {
                    effect = Effect::NotApplied;
                }
                "the deadline passed before the write was committed; it may still be applied"
            }
            Effect::Applied => {
                "the transaction was applied, but the deadline passed before its result was read"
            }
            _ => {
                self.admission.counters.expired_in_queue += 1;
                let trace = self.replica.trace_mut();
                self.admission.overload.expired(self.now, ticket.deadline, trace);
                "the deadline passed while the request was queued"
            }
        };
        let late_ms = self.now.since(ticket.deadline) / 1_000_000;
        Refusal::new(ErrorCode::DeadlineExceeded, effect, format!("{message} ({late_ms} ms late)"))
    }

    /// The user of a request, if there is a login. The server's own requests have none.
    pub fn user_of(&self, caller: Caller) -> Option<&User> {
        self.access
            .user(caller, self.replica.rows().users())
            .filter(|_| caller.user.0 != SERVER_USER)
    }

    /// The user name that log lines show.
    pub fn logged_name(&self, caller: Caller) -> &str {
        self.user_of(caller).map_or("no login", |user| &user.name)
    }

    /// The user of a new command. `named` is as in `Command::user`.
    pub fn identify(&mut self, conn: u64, named: Option<u64>) -> UserId {
        let Some(user) = named else {
            return self.access.user_id(conn, self.replica.rows().users());
        };
        self.access.note_user(conn, UserId(user));
        UserId(user)
    }

    /// The name of the request's user, if it may use only its own leases. `None`: it may use all
    /// of them. A client that has lost its login gets a name that owns nothing.
    pub fn lease_user(&self, caller: Caller) -> Option<&str> {
        match self.access.user(caller, self.replica.rows().users()) {
            _ if !self.replica.requires_login() => None,
            Some(user) => (!user.admin).then_some(&user.name),
            None => Some(""),
        }
    }

    /// `NOT_LEADER`, with the leader's address if it is known.
    pub fn not_leader(&self, effect: Effect, message: impl Into<String>) -> Refusal {
        Refusal::from(ErrorReply {
            leader: self.replica.leader_address().to_owned(),
            ..ErrorReply::new(ErrorCode::NotLeader, effect, message)
        })
    }

    /// The answer to a request that needs the leader.
    pub fn no_leader(&self, opcode: Opcode) -> Refusal {
        let leader = self.replica.raft().leader().filter(|leader| *leader != self.replica.id());
        let address = self.replica.leader_address();
        let message = match leader {
            None => "no leader is elected yet".to_owned(),
            Some(ReplicaId { node, .. }) => {
                let at = if address.is_empty() { "" } else { " at " };
                format!("{} {node}{at}{address}", proto::KNOWN_LEADER)
            }
        };
        retry_elsewhere(Effect::refused(opcode), address, message)
    }

    /// The reply of a node that sends its clients away. It names a member that serves.
    #[cold]
    pub fn refuse_unhealthy(&self, opcode: Opcode) -> Refusal {
        let Some(unhealthy) = self.replica.lifecycle().unhealthy() else {
            return self.no_leader(opcode);
        };
        let address = unhealthy.serving.and_then(|node| self.replica.client_address(node));
        retry_elsewhere(Effect::refused(opcode), address.unwrap_or(""), unhealthy.to_string())
    }

    /// The reply of a node that is about to stop. A write gets the leader's address, if another
    /// node leads and its address is known.
    pub fn refuse_stopping(&self, opcode: Opcode) -> Refusal {
        if opcode.is_write()
            && let redirect = self.no_leader(opcode)
            && !redirect.error.leader.is_empty()
        {
            return redirect;
        }
        let message = "the server is shutting down";
        Refusal::new(ErrorCode::ShuttingDown, Effect::refused(opcode), message)
    }

    /// The answer to a request that needs the data directory, while that is in doubt.
    pub fn refuse_in_doubt(&self, opcode: Opcode) -> Refusal {
        let effect = Effect::refused(opcode);
        let why = self.replica.space.data_dir.doubt();
        let message = format!("this node has lost its data directory: {why}");
        if !opcode.is_write() {
            return Refusal::new(ErrorCode::ReadError, effect, message);
        }
        if self.replica.is_alone() {
            return Refusal::new(ErrorCode::Internal, effect, message);
        }
        ErrorReply { message, ..self.no_leader(opcode).error }.into()
    }

    /// `BUSY` for a request that lacks a [prerequisite](BusyReason::Prerequisite). The client
    /// retries after at least `ms`.
    pub fn retry_later(&mut self, effect: Effect, ms: u32, message: impl Display) -> Refusal {
        self.admission.busy(effect, BusyReason::Prerequisite, ms, message)
    }

    /// Counts and refuses a request that needs disk space.
    pub fn refuse_no_space(&mut self, effect: Effect, reason: String) -> Refusal {
        self.admission.counters.no_space += 1;
        let error = ErrorReply::new(ErrorCode::NoSpace, effect, reason);
        ErrorReply { retry_after_ms: space::RETRY_AFTER_MS, ..error }.into()
    }

    /// The reply to a request that the leader `asked` has not answered.
    pub fn refuse_unanswered(&self, opcode: Opcode, asked: Option<ReplicaId>) -> Refusal {
        match asked.filter(|asked| {
            self.replica.raft().leader() == Some(*asked) && *asked != self.replica.id()
        }) {
            None => self.no_leader(opcode),
            Some(asked) => {
                let message = format!(
                    "node {} is the leader, but does not answer this node; ask another node",
                    asked.node
                );
                retry_elsewhere(Effect::refused(opcode), "", message)
            }
        }
    }

    /// The answer to a stale read while the replay lacks entries.
    pub fn refuse_stale(&mut self, opcode: Opcode, lack: ReplayLack) -> Refusal {
        let effect = Effect::refused(opcode);
        match lack {
            ReplayLack::Entries(to) => {
                let applied = self.replica.machine().applied().0;
                let message = format!(
                    "this node has restarted and replayed its log up to entry {applied}; it serves stale reads when it has reached entry {to}"
                );
                self.retry_later(effect, 0, message)
            }
            ReplayLack::Addition => {
                let message = "this node is new, and has not applied the entry that added it yet; \
                    use another node";
                retry_elsewhere(effect, "", message)
            }
            ReplayLack::Leader => {
                let message = "this node has not heard from a leader since it started, so it does not know which log entries are \
                    committed. A stale read could miss all writes. Start a majority of the nodes, or use another node";
                retry_elsewhere(effect, "", message)
            }
        }
    }
}

/// Asks the client to retry soon: at `leader`, or at any other node if `leader` is empty.
pub(super) fn retry_elsewhere(effect: Effect, leader: &str, message: impl Into<String>) -> Refusal {
    let error = ErrorReply::new(ErrorCode::NotLeader, effect, message);
    ErrorReply { retry_after_ms: NO_LEADER_RETRY_MS, leader: leader.to_owned(), ..error }.into()
}
