//! The events that a node receives, the actions that it returns, and the feature bits of nodes.

use beachdb_base::Term;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::{ClusterUid, LogIndex, Member, Membership, Nanos, NodeId, RegionId, ReplicaId};
use beachdb_env::Completion;
use beachdb_proto::peer::LEASE_SHIFT;
use beachdb_proto::{Opcode, Pulse, Reply, Survey};
use beachdb_raft::{Message, Trace};
use beachdb_store::apply::EntryOutcome;
use beachdb_store::features::LOG_FEATURES;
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

/// What happens to a node, apart from the [commands](crate::Node::submit) of clients. One turn of
/// the loop is any number of events and then [`Event::EndOfTurn`].
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Event {
    /// The client of a connection has proved to have a certificate with these names, which are in
    /// lower case. Comes before its requests.
    Certificate { conn: u64, names: Vec<String> },
    /// A connection is closed, so its requests need no answer. Its proposed writes continue.
    ConnectionClosed { conn: u64 },
    /// A watch is answered now, as if its time to wait had ended. Ignored for any other request.
    EndWait(Origin),
    /// A job of this node finished.
    JobDone(Completion),
    /// A message from another replica arrived. One that is not for this very replica is dropped and
    /// counted, and so is one from another cluster. The sender has named its `cluster` on the
    /// connection. As far as the driver knows, the message reached this machine `after` that time,
    /// which is not later than now.
    Peer { message: Message, cluster: ClusterUid, after: Nanos },
    /// The connection to this replica broke, so messages in flight may be lost.
    PeerUnreachable(ReplicaId),
    /// The connection for snapshot chunks to this replica broke, so chunks in flight may be lost.
    BulkLinkLost(ReplicaId),
    /// A part of a large message from this replica has arrived.
    PartArrived(ReplicaId),
    /// A connection to this replica is up, so messages to it may arrive from now on. The event is
    /// repeated when the replica reports different facts.
    PeerUp(PeerFacts),
    /// A member that has begun its log sends the initial members of the cluster.
    Begin { from: ReplicaId, cluster: ClusterUid, members: Membership },
    /// The result of [`Action::Introduce`]: the node that answered, with the addresses that it
    /// advertises. An error explains to the operator why the node cannot be added. The event is
    /// dropped if it is no longer needed.
    Introduced { token: u64, result: Result<Member, String> },
    /// Time has passed. The node needs a tick at [`Node::next_wakeup`](crate::Node::next_wakeup),
    /// and accepts one at any time.
    Tick,
    /// All events of this turn have arrived. The node proposes the turn's writes as one group,
    /// starts the log's job, and serves the turn's reads.
    EndOfTurn,
    /// Refuse new requests, finish the admitted ones, close the log, then [`Action::Drained`].
    Drain,
}

/// Bits 0 to 35, which 0.6.0 announces. A node talks only to peers that have all of them. 0.6.0
/// checks each bit, so none may be dropped or reused.
pub(crate) const BASELINE_FEATURES: u64 = (1 << 36) - 1;
/// All features of this software, as announced in the HELLO between nodes.
pub const FEATURES: u64 = BASELINE_FEATURES | LOG_FEATURES;
const _: () = assert!(
    LOG_FEATURES & !BASELINE_FEATURES == 0,
    "before a leader uses a later feature, it must check that every member has announced it"
);
const _: () = assert!(FEATURES >> LEASE_SHIFT == 0, "a feature's bit is a part of that number");

/// The facts that a peer reported about itself when a connection to it came up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerFacts {
    /// The peer's node number and incarnation.
    pub replica: ReplicaId,
    /// The cluster that it belongs to; none if it belongs to no cluster yet.
    pub cluster: ClusterUid,
    /// Whether the node was blank: an empty log, term 0, no members known. It had not voted or
    /// acknowledged anything.
    pub blank: bool,
    /// The incarnation that the peer's membership has for *this* node's number; 0: the number is
    /// not a member there.
    pub known: u64,
    /// Its features, as in [`NodeConfig::features`](crate::NodeConfig::features).
    pub features: u64,
    /// Where its peers reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
}

/// What the driver must do, in order.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Send the reply to a request. `path` shows where its time went up to now.
    Reply { origin: Origin, opcode: Opcode, reply: Reply, path: Breakdown },
    /// An operator wants to add this node. Connect to the address, do the handshake, and report the
    /// node's identity by [`Event::Introduced`] with the same token. One introduction runs at a
    /// time, and the driver gives up by itself after a while. The node at the address must have the
    /// number `node`.
    Introduce { token: u64, node: NodeId, address: String },
    /// Carry this to the replica it is addressed to. It may be lost, and need not stay in order.
    Send(Message),
    /// This node belongs to a cluster from now on. This happens once in a directory's life. Peers
    /// must learn of it before any later message, and peers of another cluster are ignored from now
    /// on.
    Belongs(ClusterUid),
    /// Send the initial members to this blank replica, before any later message. They become
    /// [`Event::Begin`] there.
    Begin { to: ReplicaId, cluster: ClusterUid, members: Membership },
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
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Observed {
    /// A step of the algorithm.
    Raft(Trace),
    /// An entry was applied.
    Applied { index: LogIndex, term: Term, payload: Bytes, outcome: EntryOutcome },
    /// A snapshot that ends with this entry replaced the state.
    Installed { index: LogIndex, term: Term },
    /// The log has released its entries up to this one.
    Released { index: LogIndex },
}

/// The purpose of a single handshake with a node that is no member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// The cluster wants to add the node.
    Invitation(crate::handshake::Call),
    /// The node asks this question, and needs the [reply](crate::Node::surveyed).
    Survey(Survey),
}

/// A pulse that the driver sends on its link to a member.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPulse {
    /// The member.
    pub to: ReplicaId,
    /// The pulse.
    pub pulse: Pulse,
    /// That link may be broken, so the driver also uses the one that the member has dialed.
    pub needs_return_path: bool,
}

/// What the kernel has measured on the link to a member. It does not depend on any event loop.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpQuality {
    /// The smoothed round trip.
    pub round_trip_us: u64,
    /// The share of the recent segments that had to be sent again.
    pub loss_percent: u64,
    /// The loss rate outside bursts, because a burst causes its own losses.
    pub baseline_loss_percent: u64,
    /// Like `loss_percent`, but it also counts losses that are too few to prove a bad link.
    pub suspected_loss_percent: u64,
}

/// A summary that changes whenever the members, their addresses, or the node's state change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MembersStamp {
    /// The entry of the newest membership. A new leader may replace it with another one.
    pub(crate) membership: (LogIndex, Option<Term>),
    /// The last entry or snapshot that may have changed the roster.
    pub(crate) roster: LogIndex,
    pub(crate) state: crate::NodeState,
}

/// The `what` of a fatal error after replicas have contradicted each other.
pub(crate) const RAFT: &str = "raft";

/// The `what` of a fatal error after the node has lost its files.
pub(crate) const DATA_DIR: &str = "the data directory is lost";

/// Why the process must stop.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub struct FatalError {
    /// The part that failed.
    pub what: &'static str,
    /// The cause.
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl FatalError {
    pub(crate) fn new(
        what: &'static str,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self { what, source: Box::new(source) }
    }

    /// Whether replicas contradict each other. A restart does not help then.
    #[must_use]
    pub fn is_disagreement(&self) -> bool {
        self.what == RAFT
    }

    /// Whether the files of the node are gone or inaccessible.
    #[must_use]
    pub fn is_lost_data_dir(&self) -> bool {
        self.what == DATA_DIR
    }
}
