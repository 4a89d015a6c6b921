//! What goes into a node and what comes out.

use beachdb_base::breakdown::Breakdown;
use beachdb_base::conditions::FailedCondition;
use beachdb_base::{
    ClusterUid, LogIndex, Member, Membership, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber,
    Term,
};
use beachdb_env::Completion;
use beachdb_proto::peer::LEASE_SHIFT;
use beachdb_proto::{self as proto, ErrorCode, ErrorReply, Opcode, Request, Response};
use beachdb_raft::{Message, Trace};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// Where a request came from; it comes back with the reply. Connection numbers are the server's and
/// never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Origin {
    /// The connection.
    pub conn: u64,
    /// The request's id on it.
    pub request_id: u64,
}

impl Origin {
    /// Every request of a connection.
    pub(crate) const fn all_of(conn: u64) -> RangeInclusive<Self> {
        RangeInclusive::new(Self { conn, request_id: 0 }, Self { conn, request_id: u64::MAX })
    }
}

/// What happens to a node. One turn of the loop is any number of events and then
/// [`Event::EndOfTurn`].
pub enum Event<'a> {
    /// A request arrived. It is answered by exactly one [`Action::Reply`], in this step or a later
    /// one, unless its connection closes first.
    Request {
        /// The client that receives the reply.
        origin: Origin,
        /// What is asked; what is kept of it is copied.
        request: Request<'a>,
        /// When the client gives up.
        deadline: Nanos,
        /// When its last byte arrived.
        received_at: Nanos,
        /// Its frame's length.
        bytes: usize,
    },
    /// The client of a connection has proved to have a certificate with these names. Comes before
    /// its requests.
    Certificate {
        /// The connection.
        conn: u64,
        /// In lower case.
        names: Vec<String>,
    },
    /// A connection is gone: its requests need no answer. Its proposed writes go on.
    ConnectionClosed {
        /// The connection.
        conn: u64,
    },
    /// A watch is answered now, as if its time to wait had ended. Ignored for any other request.
    EndWait(Origin),
    /// A job of this node finished.
    JobDone(Completion),
    /// A message from another replica arrived. One that is not for this very replica is dropped and
    /// counted, and so is one from another cluster.
    Peer {
        /// The message.
        message: Message,
        /// The cluster that its sender said it belongs to, on the connection that it came on.
        cluster: ClusterUid,
        /// It arrived at this machine after this time, as far as the driver knows: not later than
        /// now.
        after: Nanos,
    },
    /// The connection to this replica broke: what was on its way may be lost.
    PeerUnreachable(ReplicaId),
    /// The connection for pieces of snapshots to this replica broke: those on their way may be
    /// lost.
    BulkLinkLost(ReplicaId),
    /// A part of a large message from this replica has arrived.
    PartArrived(ReplicaId),
    /// A connection to this replica is up: from now on messages to it may arrive. Also when it says
    /// something else of itself than before.
    PeerUp(PeerFacts),
    /// A member that has begun its log says who the first members of the cluster are; see
    /// `node::formation`.
    Begin {
        /// The sender.
        from: ReplicaId,
        /// Of which cluster.
        cluster: ClusterUid,
        /// The first members.
        members: Membership,
    },
    /// The operator wants something of the cluster. Answered like a request, by one
    /// [`Action::Reply`] with opcode
    /// [`Opcode::Admin`]: [`Response::Written`] when it is done, or an error that says what became of it.
    Admin {
        /// The client that receives the reply.
        origin: Origin,
        /// What is wanted.
        command: Admin,
        /// When the operator gives up.
        deadline: Nanos,
    },
    /// The result of [`Action::Introduce`]. Dropped if it is no longer needed.
    Introduced {
        /// The effect's.
        token: u64,
        /// Who answered at the address, with the addresses that it advertises; or why it cannot be
        /// added, for people.
        result: Result<Member, String>,
    },
    /// Time passed; wanted at [`Node::next_wakeup`](crate::Node::next_wakeup), harmless at any
    /// time.
    Tick,
    /// All events of this turn are in: propose its writes as one group, start the log's job, serve
    /// its reads.
    EndOfTurn,
    /// Refuse new requests, finish the admitted ones, close the log, then [`Action::Drained`].
    Drain,
}

/// The feature of nodes that apply entries of kind REGISTER.
pub const FEATURE_SESSIONS: u64 = 1;
/// The feature of nodes that judge the conditions of a batch at apply.
pub const FEATURE_CONDITIONS: u64 = 2;
/// The feature of nodes that apply range deletes.
pub const FEATURE_RANGE_DELETES: u64 = 4;
/// The feature of nodes that know the pressure in the reply to APPEND.
pub const FEATURE_PRESSURE: u64 = 8;
/// The feature of nodes that apply changes of users, and ask who a client is.
pub const FEATURE_USERS: u64 = 16;
/// The feature of nodes that leave out sequence numbers where `beachd recover` or `restore` made a
/// new cluster.
pub const FEATURE_SEQ_STEP: u64 = 32;
/// The feature of nodes that apply transactions.
pub const FEATURE_TXNS: u64 = 64;
/// The feature of nodes that apply changes of the history floor.
pub const FEATURE_HISTORY: u64 = 128;
/// The feature of nodes that apply entries about leases, and transactions that use leases.
pub const FEATURE_LEASES: u64 = 256;
/// The feature of nodes that accept the writes of other nodes while they lead.
pub const FEATURE_PROPOSE: u64 = 512;
/// The feature of nodes that apply KEYS entries, and run several regions.
pub const FEATURE_REGIONS: u64 = 1_024;
/// The feature of nodes that apply changes of roles and alarms, and accept changes of users from
/// other nodes while they lead.
pub const FEATURE_ROLES: u64 = 2_048;
/// The feature of nodes that give users equal shares of the sessions.
pub const FEATURE_SESSION_SHARES: u64 = 4_096;

/// The features that entries of the log may need: who lacks one cannot be a member.
pub const LOG_FEATURES: u64 = FEATURE_SESSIONS
    | FEATURE_CONDITIONS
    | FEATURE_RANGE_DELETES
    | FEATURE_USERS
    | FEATURE_SEQ_STEP
    | FEATURE_TXNS
    | FEATURE_HISTORY
    | FEATURE_LEASES
    | FEATURE_REGIONS
    | FEATURE_ROLES
    | FEATURE_SESSION_SHARES;
/// All that this software can do; what HELLO says between nodes.
pub const FEATURES: u64 = LOG_FEATURES | FEATURE_PRESSURE | FEATURE_PROPOSE;
const _: () = assert!(FEATURES >> LEASE_SHIFT == 0, "a feature's bit is a part of that number");

/// What a peer said of itself when a connection to it came up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerFacts {
    /// Which life of which node it is.
    pub replica: ReplicaId,
    /// The cluster that it belongs to; none: no one yet.
    pub cluster: ClusterUid,
    /// Whether the node was blank: an empty log, term 0, no members known. It had not voted or
    /// acknowledged anything.
    pub blank: bool,
    /// The incarnation by which its membership knows *this* node's number; 0: it is no member
    /// there.
    pub known: u64,
    /// What it can do: as in [`NodeConfig::features`](crate::NodeConfig::features).
    pub features: u64,
    /// Where its peers reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
}

/// What an operator may want of the cluster. The leader does it; another node refuses with
/// `NOT_LEADER`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admin {
    /// A new replica that gets the log and does not vote. Its node number must not be a member's.
    AddLearner(Member),
    /// This learner votes from now on; refused while it has not caught up.
    Promote(NodeId),
    /// Out with this member, the leader included.
    Remove(NodeId),
    /// Another voter leads: this one, or (`None`) the one that has most of the log.
    Transfer(Option<NodeId>),
}

/// What the driver must do, in order.
#[derive(Debug)]
pub enum Action {
    /// Send this reply.
    Reply {
        /// To whom.
        origin: Origin,
        /// The request's opcode.
        opcode: Opcode,
        /// The reply.
        response: Response,
        /// Where its time went up to now.
        path: Breakdown,
    },
    /// An operator wants to add this node: connect to the address, shake hands, and tell who is
    /// there by [`Event::Introduced`] with the same token. One at a time; the driver gives up by
    /// itself after a while.
    Introduce {
        /// Comes back.
        token: u64,
        /// The number that the node at the address must have.
        node: NodeId,
        /// `HOST:PORT` for peers, as the operator said it.
        address: String,
    },
    /// Carry this to the replica it is addressed to. It may be lost, and need not stay in order.
    Send(Message),
    /// This node belongs to a cluster from now on; once in a directory's life. Peers must hear of
    /// it before they are sent anything that follows, and those of another cluster are not heard
    /// any more.
    Belongs(ClusterUid),
    /// Tell this blank replica who the first members are ([`Event::Begin`] there), before anything
    /// that follows.
    Begin {
        /// To whom.
        to: ReplicaId,
        /// Of which cluster.
        cluster: ClusterUid,
        /// The first members.
        members: Membership,
    },
    /// Run the replica in this region's [directory](crate::region_dir), unless it runs already or
    /// was removed.
    StartRegion(RegionId),
    /// This replica was removed from its region. Drain the node, drop it, and [delete its
    /// files](crate::clear_removed).
    Removed,
    /// What happened inside, for checkers; only with
    /// [`NodeConfig::observe`](crate::NodeConfig::observe).
    Observed(Observed),
    /// Stop the process at once, without another reply: durability can no longer be promised. The
    /// node ignores all further events.
    Fatal(FatalError),
    /// The drain is complete and the log is closed: the process may exit 0. The node ignores all
    /// further events.
    Drained,
}

/// What a checker sees of the inside of a node.
#[derive(Clone, PartialEq, Debug)]
pub enum Observed {
    /// A step of the algorithm.
    Raft(Trace),
    /// An entry was applied.
    Applied {
        /// Its index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// Its batch.
        payload: Bytes,
        /// What applying it came to.
        outcome: EntryOutcome,
    },
    /// A snapshot replaced the state.
    Installed {
        /// The last entry in it.
        index: LogIndex,
        /// Its term.
        term: Term,
    },
    /// The log gave up its entries up to this one.
    Released {
        /// The last one that is gone.
        index: LogIndex,
    },
}

/// What applying an entry came to. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryOutcome {
    /// Its operations were applied under these sequence numbers.
    Written {
        /// Of the first operation.
        first_seq: SequenceNumber,
        /// Of the last one.
        last_seq: SequenceNumber,
    },
    /// A condition did not hold: its operations were not applied.
    ConditionFailed(FailedCondition),
    /// A retry of a write that its session remembers; nothing was applied again.
    Duplicate {
        /// The entry that applied it.
        index: LogIndex,
    },
    /// Nothing was applied, by the rules of sessions, users, transactions, or leases.
    Refused(ErrorCode),
    /// A session began.
    Registered {
        /// Its id: the entry's index.
        client_id: u64,
        /// The session that had to make room for it.
        evicted: Option<u64>,
    },
}

/// The part that says what must never happen between replicas.
pub(crate) const RAFT: &str = "raft";

/// The part that a node without its files names.
pub(crate) const DATA_DIR: &str = "the data directory is lost";

/// Why the process must stop.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub struct FatalError {
    /// The part that failed.
    pub what: &'static str,
    /// How.
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl FatalError {
    pub(crate) fn new(
        what: &'static str,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self { what, source: Box::new(source) }
    }

    /// Whether replicas contradict each other: then no start again helps.
    #[must_use]
    pub fn is_disagreement(&self) -> bool {
        self.what == RAFT
    }

    /// Whether the files of the node are gone, or out of its reach.
    #[must_use]
    pub fn is_lost_data_dir(&self) -> bool {
        self.what == DATA_DIR
    }
}

/// An error reply.
pub(crate) fn error_reply(
    code: ErrorCode,
    effect: proto::Effect,
    message: impl Into<String>,
) -> Response {
    Response::Error(ErrorReply::new(code, effect, message))
}
