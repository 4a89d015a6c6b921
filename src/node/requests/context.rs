//! [`Context`]: the state with which every feature works, and the refusals that features share.

use crate::Action;
use crate::replica::Replica;
use crate::replica::apply::ReplayLack;
use crate::replica::disk::space;
use crate::replica::machine::Scanner;
use crate::replica::raft::peers::{Lack, NO_LEADER_RETRY_MS};
use crate::requests::admission::access::{Caller, ConnectionAuth};
use crate::requests::admission::fair_queue::{Room, UserId};
use crate::requests::admission::regions::Routers;
use crate::requests::admission::{Admission, Arrival, BusyReason, Ticket};
use crate::requests::freshness::Freshness;
use crate::requests::leadership::Leadership;
use crate::requests::reads::size::ReadSize;
use crate::requests::rooms::Rooms;
use crate::{FatalError, LinkStatus};
use beachdb_base::access::{SERVER_USER, User};
use beachdb_base::{Nanos, ReplicaId};
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode};
use beachdb_proto::{Refusal, Reply};

/// When a client should retry a request that needs a feature, while a member's features are
/// unknown.
const UNKNOWN_RETRY_MS: u32 = 500;

/// The time, the replica, admission, and the output. It holds no feature, so a feature that
/// receives it cannot reach another one.
pub(crate) struct Context {
    /// The time of the present event. Between events, it is that of the last one.
    pub now: Nanos,
    pub replica: Replica,
    pub admission: Admission,
    pub access: ConnectionAuth,
    pub routers: Routers,
    pub leadership: Leadership,
    pub freshness: Freshness,
    pub rooms: Rooms,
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
    /// The first error that stops the node at the end of this event.
    fatal: Option<FatalError>,
}

impl Room for Context {
    /// A drain must not wait for slow readers, so a node that stops admits every read.
    #[inline]
    fn has_room(&self, user: UserId, size: ReadSize, conn: Option<u64>) -> bool {
        self.admission.reply_memory.admits(&self.replica.config().request_memory, user, size, conn)
            || self.replica.is_stopping()
            || beachdb_base::planted!(OutputIsUnbounded)
    }
}

impl Context {
    pub fn new(replica: Replica) -> Self {
        let config = replica.config();
        let mut admission =
            Admission::new(config.max_queued_requests, config.request_memory.queued_bytes);
        admission.set_memory(&config.request_memory);
        Self {
            now: Nanos::ZERO,
            admission,
            replica,
            access: ConnectionAuth::default(),
            routers: Routers::default(),
            leadership: Leadership::default(),
            freshness: Freshness::default(),
            rooms: Rooms::default(),
            quorum_sync_ns: 0,
            route_ns: 0,
            commit_route_ns: 0,
            links: Vec::new(),
            out: Vec::new(),
            fatal: None,
        }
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
    pub fn has_room_for(&self, ticket: &Ticket) -> bool {
        self.has_room(ticket.user, ReadSize::Large, Some(ticket.origin.conn))
    }

    /// Whether a read must wait for memory. Its size is estimated only if memory is short.
    pub fn must_wait(
        &mut self,
        ticket: &mut Ticket,
        estimate: impl FnOnce(&dyn Scanner) -> ReadSize,
    ) -> bool {
        !self.has_room_for(ticket)
            && self.admission.classify(ticket, || estimate(self.replica.machine()))
                != ReadSize::Small
    }

    /// Answers a request, which then leaves the queue.
    pub fn end(&mut self, ticket: &Ticket, reply: impl Into<Reply>) {
        self.admission.end(self.now, ticket, reply.into(), &mut self.out);
    }

    /// Answers a request that keeps its place in the queue, because work for it continues.
    pub fn reply(&mut self, ticket: &Ticket, reply: impl Into<Reply>) {
        self.admission.reply(self.now, ticket, reply.into(), &mut self.out);
    }

    /// Answers a request that has no ticket.
    pub fn reply_unadmitted(&mut self, arrival: &Arrival, reply: impl Into<Reply>) {
        self.admission.reply_unadmitted(self.now, arrival, reply.into(), &mut self.out);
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
    pub fn not_leader(&self, effect: proto::Effect, message: impl Into<String>) -> Refusal {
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
        retry_elsewhere(proto::Effect::refused(opcode), address, message)
    }

    /// The reply of a node that sends its clients away. It names a member that serves.
    #[cold]
    pub fn refuse_unhealthy(&self, opcode: Opcode) -> Refusal {
        let Some(unhealthy) = self.replica.lifecycle().unhealthy() else {
            return self.no_leader(opcode);
        };
        let address = unhealthy.serving.and_then(|node| self.replica.client_address(node));
        retry_elsewhere(
            proto::Effect::refused(opcode),
            address.unwrap_or(""),
            unhealthy.to_string(),
        )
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
        Refusal::new(ErrorCode::ShuttingDown, proto::Effect::refused(opcode), message)
    }

    /// The answer to a request that needs the data directory, while that is in doubt.
    pub fn refuse_in_doubt(&self, opcode: Opcode) -> Refusal {
        let effect = proto::Effect::refused(opcode);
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

    /// Refuses a request that needs `feature`, unless every member is known to support it.
    pub fn check_feature(&mut self, what: &str, feature: u64) -> Result<(), Refusal> {
        let not_applied = proto::Effect::NotApplied;
        match self.replica.lacks(feature) {
            None => Ok(()),
            Some(Lack::Feature(old)) => {
                let message =
                    format!("node {old} runs a version that does not support {what}: upgrade it");
                Err(Refusal::new(ErrorCode::BadRequest, not_applied, message))
            }
            // The leader may have heard that member.
            Some(Lack::Unknown(_))
                if self
                    .replica
                    .raft()
                    .leader()
                    .is_some_and(|leader| leader != self.replica.id()) =>
            {
                Err(self.no_leader(proto::Opcode::Write))
            }
            Some(Lack::Unknown(member)) => {
                let message = format!(
                    "{what} are not available yet: every member must support them, but node {member} has not been reached since this \
                     node started. Start it, or run beachctl member remove {}",
                    member.node
                );
                Err(self.admission.busy(not_applied, BusyReason::Turn, UNKNOWN_RETRY_MS, message))
            }
        }
    }

    /// Like [`Self::expired_in_queue`], for a request that then leaves the queue.
    pub fn end_expired(&mut self, ticket: &Ticket) {
        self.expired_in_queue(ticket);
        self.admission.finish(ticket);
    }

    /// Counts and refuses a request that needs disk space.
    pub fn refuse_no_space(&mut self, effect: proto::Effect, reason: String) -> Refusal {
        self.admission.counters.no_space += 1;
        let error = ErrorReply::new(ErrorCode::NoSpace, effect, reason);
        ErrorReply { retry_after_ms: space::RETRY_AFTER_MS, ..error }.into()
    }

    /// Answers a request that expired before anything was done for it.
    pub fn expired_in_queue(&mut self, ticket: &Ticket) {
        if self.admission.is_open(ticket) {
            self.admission.counters.expired_in_queue += 1;
            self.admission.overload.expired(self.now, ticket.deadline, self.replica.trace_mut());
            let effect = proto::Effect::refused(ticket.opcode);
            self.reply(ticket, ticket.expired(self.now, effect));
        }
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
                retry_elsewhere(proto::Effect::refused(opcode), "", message)
            }
        }
    }

    /// The answer to a stale read while the replay lacks entries.
    pub fn refuse_stale(&mut self, opcode: Opcode, lack: ReplayLack) -> Refusal {
        let effect = proto::Effect::refused(opcode);
        match lack {
            ReplayLack::Entries(to) => {
                let applied = self.replica.machine().applied().0;
                let message = format!(
                    "this node has restarted and replayed its log up to entry {applied}; it serves stale reads when it has reached entry {to}"
                );
                self.admission.busy(effect, BusyReason::Turn, 0, message)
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
pub(super) fn retry_elsewhere(
    effect: proto::Effect,
    leader: &str,
    message: impl Into<String>,
) -> Refusal {
    let error = ErrorReply::new(ErrorCode::NotLeader, effect, message);
    ErrorReply { retry_after_ms: NO_LEADER_RETRY_MS, leader: leader.to_owned(), ..error }.into()
}
