//! Frames between nodes: the handshake of a connection, and the messages of raft. Normative:
//! `proto-spec/peer.md`.
//!
//! ```text
//!  byte  0        4         5         6         8
//! row 0  length   version   opcode    flags            as a client's frame; 1; 40 to 50; 0
//! row 1  term                                          of raft's message; 0 in the others
//! row 2  0                  CRC32C                     never left out
//! body   …
//! ```
//!
//! The fields of the bodies: `layout/peer.rs`. A refusal has opcode 80 and the body of an error on
//! the client port; then the connection is closed.
//!
//! Messages name no sender or receiver, because a connection carries them one way, between the two
//! replicas of its handshake.
//!
//! # Invariants
//! - Payloads of entries are forwarded as the bytes they arrived in: [`encode`] copies each once,
//!   into the frame; [`decode`] slices the frame.
//! - The decoder never panics, and accepts exactly one encoding of each message. It checks each
//!   count against the input's length before it reserves memory.
//!
//! What it does not do: judge whether a message makes sense. Raft does that, with
//! [`Message::check`](beachdb_base::raft_message::Message::check).

mod decode;
mod encode;
pub(crate) mod notice;
pub(crate) mod opcode;
pub(crate) mod pulse;
mod report;
pub(crate) mod survey;

#[cfg(test)]
mod message_tests;
#[cfg(test)]
mod tests;

pub use decode::decode;
pub use encode::encode;
pub use opcode::PeerOpcode;
pub use report::ReportFrame;

use super::body::BodyError;
use super::error::{Effect, ErrorCode, ErrorReply};
use super::{PROTOCOL_VERSION, REPLY_BIT};
use beachdb_base::raft_message::Body;
use beachdb_base::{ClusterUid, Membership, MembershipError, NodeId, ReplicaId, Term};

/// The version of this protocol that this code speaks, and the oldest one.
pub const PEER_PROTOCOL_VERSION: u8 = 1;
/// Longest name of a cluster, and of a program with its version, in a handshake.
pub(crate) const MAX_PEER_TEXT_BYTES: usize = 255;
/// Most batches in one PROPOSE.
pub const MAX_PROPOSED_BATCHES: usize = 4_096;
/// Most refusals in one reply to PROPOSE.
pub const MAX_REFUSALS: usize = 256;
// `frame` knows one version.
const _: () = assert!(PEER_PROTOCOL_VERSION == PROTOCOL_VERSION);

/// The bit offset of a time in the features of HELLO: the milliseconds for which the sender stays
/// loyal to a leader that uses read leases.
pub const LEASE_SHIFT: u32 = 48;

/// Bytes of HELLO, and of its reply, before the texts.
pub(super) const HELLO_BYTES: usize = 56;
/// Bytes of the reply to PING.
const PONG_BYTES: usize = 24;
const APPEND_BYTES: usize = 48;
const ENTRY_BYTES: usize = 24;
const SNAPSHOT_BYTES: usize = 32;
const META_BYTES: usize = 40;
const PROPOSE_BYTES: usize = 32;
const PROPOSE_REPLY_BYTES: usize = 48;
const REFUSAL_BYTES: usize = 16;
pub(super) const FLAG_BLANK: u8 = 1;

/// What a connection is for: heartbeats never wait behind a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Lane {
    /// Everything but pieces of snapshots.
    Raft = 1,
    /// [`Body::Snapshot`] only.
    Bulk = 2,
}

impl Lane {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Raft, Self::Bulk];

    /// The lane for a byte.
    #[must_use]
    pub const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Raft),
            2 => Some(Self::Bulk),
            _ => None,
        }
    }

    /// `raft` or `bulk`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Bulk => "bulk",
        }
    }
}

/// HELLO: the identity of the connecting node, and the node that it expects to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerHello {
    /// The lowest version it speaks; not 0.
    pub min_version: u8,
    /// The highest version it speaks.
    pub max_version: u8,
    /// What the connection is for.
    pub lane: Lane,
    /// The optional features that the sender supports, one bit each. Bits that the receiver does
    /// not know are ignored.
    pub features: u64,
    /// The sender's identity. Its node number is not 0.
    pub replica: ReplicaId,
    /// The node that the sender expects to reach, or 0 for any node.
    pub wanted: NodeId,
    /// Its log is empty, its term 0, and it knows no membership.
    pub blank: bool,
    /// A checksum of the node numbers in `--initial-cluster`, while the sender is blank and is
    /// about to form a cluster. Otherwise it is 0.
    pub list: u32,
    /// The sender's cluster, or [`ClusterUid::NONE`] if it has none yet.
    pub cluster_uid: ClusterUid,
    /// The cluster's name: 1 to `MAX_PEER_TEXT_BYTES` printable ASCII characters without spaces.
    pub cluster: String,
    /// Where peers reach it, `HOST:PORT`; as in a [`Membership`].
    pub peer_address: String,
    /// Where clients reach it, `HOST:PORT`; as in a [`Membership`].
    pub client_address: String,
    /// Its program and version, `beachd 0.1.0`, for people: printable ASCII, at most
    /// `MAX_PEER_TEXT_BYTES`.
    pub software: String,
}

impl PeerHello {
    /// The version to speak with the sender: the highest one that both know.
    #[must_use]
    pub const fn common_version(&self) -> Option<u8> {
        if self.min_version <= PEER_PROTOCOL_VERSION && PEER_PROTOCOL_VERSION <= self.max_version {
            Some(PEER_PROTOCOL_VERSION)
        } else {
            None
        }
    }
}

/// The reply to HELLO: the identity of the node that was dialed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the other fields are those of `PeerHello`")]
pub struct PeerWelcome {
    /// The version to speak from here on; not 0.
    pub version: u8,
    pub features: u64,
    pub replica: ReplicaId,
    pub blank: bool,
    /// The incarnation under which its membership knows the node that dialed; 0 = it is no member
    /// there.
    pub known: u64,
    pub cluster_uid: ClusterUid,
    pub cluster: String,
    pub peer_address: String,
    pub client_address: String,
    pub software: String,
}

/// The reply to PING: what may have changed since HELLO.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[expect(missing_docs, reason = "the fields are those of `PeerWelcome`")]
pub struct PeerPong {
    pub blank: bool,
    pub known: u64,
    pub cluster_uid: ClusterUid,
}

/// A frame between nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerFrame {
    /// The first frame from the node that opened the connection.
    Hello(PeerHello),
    /// The answer to it.
    Welcome(PeerWelcome),
    /// A refusal, after which the connection is closed.
    Refused(ErrorReply),
    /// Is the connection alive?
    Ping,
    /// It is.
    Pong(PeerPong),
    /// To a blank node: this cluster begins with this membership.
    Begin(ClusterUid, Membership),
    /// Later frames on this connection belong to this cluster, which the sender has formed or
    /// joined since HELLO.
    Cluster(ClusterUid),
    /// A message of raft, with its term.
    Raft(Term, Body),
}

impl PeerFrame {
    /// The opcode's byte.
    #[must_use]
    pub const fn opcode(&self) -> u8 {
        match self {
            Self::Hello(_) => PeerOpcode::Hello.byte(),
            Self::Welcome(_) => PeerOpcode::Hello.byte() | REPLY_BIT,
            Self::Refused(_) => super::CONNECTION_OPCODE | REPLY_BIT,
            Self::Ping => PeerOpcode::Ping.byte(),
            Self::Pong(_) => PeerOpcode::Ping.byte() | REPLY_BIT,
            Self::Begin(..) => PeerOpcode::Begin.byte(),
            Self::Cluster(_) => PeerOpcode::Cluster.byte(),
            Self::Raft(_, message) => PeerOpcode::of_message(message).byte(),
        }
    }
}

/// Why a frame is not one of a peer. The connection is of no use afterwards: answer
/// [`PeerError::reply`], then close it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum PeerError {
    /// Its bytes are not one whole frame.
    #[error("expected one whole frame: its length field gives {length} bytes, found {found}")]
    Frame { found: usize, length: u32 },
    /// A client's frame.
    #[error(
        "{name} (opcode {opcode:#04x}) is a client frame, but this port is for other nodes (proto-spec/peer.md); clients connect to \
         --listen, port 7400 by default"
    )]
    ClientFrame { opcode: u8, name: String },
    /// An opcode this version does not know.
    #[error(
        "unknown peer opcode {opcode:#04x}, known are 0x40 (HELLO) to 0x50 (PROPOSE_REPLY), 0xc0, 0xcd, and 0x80 with a status"
    )]
    UnknownOpcode { opcode: u8 },
    /// A field of the header that should be 0.
    #[error("{name}: {field} at byte {offset} of the header: expected 0, found {found}")]
    Header { name: &'static str, field: &'static str, offset: usize, found: u64 },
    /// The body's bytes are not what the opcode asks for.
    #[error("{name}: {source}")]
    Body { name: &'static str, source: BodyError },
    /// A membership, or a member's address, is not sound.
    #[error("{name}: {source}")]
    Membership { name: &'static str, source: MembershipError },
}

impl PeerError {
    /// The error's code in the reply.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::ClientFrame { .. } => ErrorCode::WrongPort,
            _ => ErrorCode::BadFrame,
        }
    }

    /// The frame to send before closing: [`PeerFrame::Refused`].
    #[must_use]
    pub fn reply(&self) -> ErrorReply {
        ErrorReply::new(self.code(), Effect::NotApplied, self.to_string())
    }
}
