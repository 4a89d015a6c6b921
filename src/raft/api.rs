//! The inputs and outputs of [`Raft`](super::Raft).

use super::message::{Message, SnapshotChunk, SnapshotReply};
use super::trace::Trace;
use super::{Entry, HardState, IoId, Persist, ReadId};
use beachdb_base::{LogIndex, Member, Membership, NodeId, ReplicaId, Term};
use bytes::Bytes;

/// How a replica behaves. [`Config::new`] has the defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// This replica.
    pub id: ReplicaId,
    /// Election timeouts are drawn from it.
    pub seed: u64,
    /// Its timing and windows.
    pub settings: Parameters,
    /// Whether [`Action::Trace`] is wanted.
    pub trace: bool,
}

/// Timing and windows of a replica. [`Parameters::default`] has the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parameters {
    /// A leader sends each follower a message at least this often.
    pub heartbeat_ns: u64,
    /// The shortest election timeout; each timeout is drawn between this and twice this. It is also
    /// the time limit for check-quorum, stickiness, and a transfer, and the shortest stall that
    /// counts as a hung disk (pitfall 20).
    pub election_timeout_ns: u64,
    /// Most appends in flight to one follower.
    pub max_inflight_messages: usize,
    /// Most payload bytes in flight to one follower.
    pub max_inflight_bytes: usize,
    /// Most payload bytes in one append (one entry may exceed it alone).
    pub max_append_bytes: usize,
    /// Most payload bytes above the commit index; [`crate::fits_uncommitted`] has the rule.
    pub max_uncommitted_bytes: usize,
    /// Enables read leases, which let a leader answer reads without a round. The value is the
    /// largest drift between two clocks, in parts per million. With `None`, the default, every read
    /// asks a quorum. See [`Raft::trust_leases`](super::Raft::trust_leases).
    pub lease_drift_ppm: Option<u32>,
}

/// The state that a replica recovers at startup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Start {
    /// The last hard state that was persisted.
    pub hard_state: HardState,
    /// Everything up to here was committed once. The state machine holds it, or the driver applies
    /// it without being told.
    pub applied: LogIndex,
    /// The memberships in force from the log's baseline on, each with the index of the entry that
    /// set it (0: the first one of the cluster), oldest first. Empty, or an empty membership: it
    /// waits to be added and never campaigns.
    pub memberships: Vec<(LogIndex, Membership)>,
}

/// What a replica is in its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It follows the leader.
    Follower,
    /// It asks whether it would win (pre-vote), in its old term.
    PreCandidate,
    /// It asks for votes, its own first.
    Candidate,
    /// It leads.
    Leader,
}

impl Role {
    /// The name in STATUS and traces.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// A change of the membership; one at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// A new replica that does not vote yet. Its node number must not be in the membership.
    AddLearner(Member),
    /// A learner that caught up votes from now on.
    Promote(ReplicaId),
    /// Removes a voter or a learner, which may be the leader.
    Remove(ReplicaId),
}

/// What happens to a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Event {
    /// Time passed; wanted at [`Raft::next_deadline`](super::Raft::next_deadline), harmless at any
    /// time.
    Tick,
    /// A message arrived.
    Message(Message),
    /// Append these payloads as one group. Answered in the same step by [`Action::Proposed`] or
    /// [`Action::ProposeRefused`].
    Propose(Vec<Bytes>),
    /// Change the membership. Answered like a propose of one entry.
    ProposeChange(Change),
    /// Hand leadership over, to this voter or (`None`) to the one that has most of the log.
    /// Answered by [`Action::TransferStarted`] or [`Action::ProposeRefused`]; proposals are refused
    /// until it ends, at most one election timeout later.
    Transfer(Option<NodeId>),
    /// Everything up to this id is durable.
    Persisted(IoId),
    /// The state machine has applied everything up to here.
    Applied(LogIndex),
    /// A linearizable read begins now (§8), on any role: a follower asks the leader. Answered, now
    /// or later, by [`Action::ReadReady`] or [`Action::ReadRefused`].
    Read(ReadId),
    /// The entries that an [`Action::Fetch`] asked for, beginning at its `lo`; `None` if they could
    /// not be read.
    Fetched { to: ReplicaId, session: u64, entries: Option<Vec<Entry>> },
    /// The connection to this replica broke: what was in flight may be lost.
    PeerUnreachable(ReplicaId),
    /// A part of a large message from this replica has arrived. Its heartbeats wait until the whole
    /// message has been sent. On a leader, it can also mean that this replica is receiving one.
    PartArrived(ReplicaId),
    /// The leader's driver has a snapshot chunk to send. It is dropped if its session has ended.
    SendChunk { to: ReplicaId, chunk: SnapshotChunk },
    /// The leader's driver has abandoned a snapshot transfer. Raft probes the follower again, and
    /// requests another snapshot if needed.
    SnapshotFailed { to: ReplicaId, session: u64 },
    /// The follower's driver replies to an [`Action::SnapshotChunk`]. Raft itself sends
    /// `Installed`, after [`Event::SnapshotInstalled`].
    ReplyToChunk { to: ReplicaId, reply: SnapshotReply },
    /// Follower's driver: the state machine now has the state of the snapshot, durably. The log was
    /// reset if it did not contain (index, term). The log view includes
    /// this. `reply` has the leader, and the message that reports the installation to it.
    SnapshotInstalled {
        index: LogIndex,
        term: Term,
        membership: (LogIndex, Membership),
        reply: Option<(ReplicaId, SnapshotReply)>,
    },
}

/// Why a proposal was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum ProposeError {
    /// Only the leader accepts proposals. `leader` names it, if it is known.
    #[error("this node does not lead")]
    NotLeader { leader: Option<ReplicaId> },
    #[error("leadership is being transferred to {to}")]
    Transferring { to: ReplicaId },
    #[error("{bytes} bytes are not committed yet, the limit is {max}")]
    TooManyUncommitted { bytes: usize, max: usize },
    /// One membership change at a time.
    #[error("the membership change at entry {index} is not committed yet")]
    ChangeInFlight { index: LogIndex },
    /// A membership change must wait until an entry of this term is committed (pitfall 29).
    #[error("no entry of this term is committed yet")]
    NoCommitInTerm,
    #[error("the learner is {behind} entries behind")]
    NotCaughtUp { behind: u64 },
    /// A removal that could not be committed, because no majority of the remaining voters answers.
    #[error(
        "the cluster would lose its quorum, because the leader can reach no majority of the remaining voters; \
         unreachable: node {}. Start these nodes, or remove them first",
        listed(.silent)
    )]
    NoMajorityLeft { silent: Vec<NodeId> },
    /// No such member, or another incarnation of it.
    #[error("no such member")]
    UnknownMember,
    #[error("node {0} is a member already; remove it first")]
    AlreadyMember(NodeId),
    /// The request is invalid, such as removing the last voter, or transferring leadership to the
    /// leader itself or to a learner.
    #[error("{0}")]
    Impossible(&'static str),
}

/// `3, 5`
fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// What the driver must do, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Make this durable and report it.
    Persist(Persist),
    /// Send this message once every write up to `after` is durable. Drop it if
    /// [`Raft::term`](super::Raft::term) has changed since the end of the step that produced it.
    Send { message: Message, after: Option<IoId> },
    /// The proposed payloads are in the log at `first`, `first + 1`, …, but are not committed yet.
    Proposed { first: LogIndex, term: Term },
    /// Nothing was appended.
    ProposeRefused(ProposeError),
    /// A leadership transfer has begun. It ends with an [`Action::RoleChange`]. If it fails, the
    /// leader accepts proposals again.
    TransferStarted { to: ReplicaId },
    /// Everything up to `through` is committed, and durable here: apply it.
    Apply { through: LogIndex },
    /// The read may be answered from any state that has applied `index`.
    ReadReady { read: ReadId, index: LogIndex },
    /// No leader could be asked, or it lost its leadership: nothing is known about the read.
    ReadRefused { read: ReadId },
    /// The role, the term, or the leader changed to these. `reason` is for people.
    RoleChange { role: Role, term: Term, leader: Option<ReplicaId>, reason: &'static str },
    /// Read the entries `lo..=hi` for this follower from the disk, with the bounds of
    /// [`LogView::entries`](super::LogView::entries). Return them as [`Event::Fetched`].
    Fetch { to: ReplicaId, session: u64, lo: LogIndex, hi: LogIndex, max_bytes: usize },
    /// This follower needs what the log no longer has: begin sending a snapshot (or go on with the
    /// one for it).
    SnapshotNeeded { to: ReplicaId, session: u64 },
    /// The transfer to this follower is over: it caught up, left, or leadership ended.
    SnapshotOver { to: ReplicaId },
    /// This follower has lost entries that it had acknowledged as durable, and receives them again.
    /// Its disk loses writes, or was restored to an earlier state.
    LogLost { follower: ReplicaId, acknowledged: LogIndex },
    /// A follower has replied to a snapshot chunk. This action is for the leader's driver.
    SnapshotAck { from: ReplicaId, reply: SnapshotReply },
    /// A piece of a snapshot from the current leader (follower's driver).
    SnapshotChunk { from: ReplicaId, chunk: SnapshotChunk },
    /// Something happened that must never happen (two leaders in one term, a conflict with a
    /// committed entry): stop the process. Nothing comes after it.
    Fatal { reason: String },
    /// What happened, for people and for checkers; only with [`Config::trace`].
    Trace(Trace),
}
