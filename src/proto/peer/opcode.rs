//! [`PeerOpcode`]: the kinds of frames between nodes, and the names of all opcodes.

use crate::{CONNECTION_OPCODE, Opcode, REPLY_BIT};
use beachdb_base::raft_message::Body;

/// The first opcode of peers; those below are clients'.
pub(crate) const FIRST_PEER_OPCODE: u8 = 0x40;

opcodes! {
    /// What a peer frame is. Its byte is the frame's opcode; the replies to HELLO and PING have
    /// [`REPLY_BIT`] added.
    #[expect(missing_docs, reason = "`PeerFrame` and `Body` describe the frames")]
    PeerOpcode {
        Hello = 0x40 "HELLO";
        PreVote = 0x41 "PRE_VOTE";
        PreVoteReply = 0x42 "PRE_VOTE_REPLY";
        Vote = 0x43 "VOTE";
        VoteReply = 0x44 "VOTE_REPLY";
        Append = 0x45 "APPEND";
        AppendReply = 0x46 "APPEND_REPLY";
        ReadIndex = 0x47 "READ_INDEX";
        ReadIndexReply = 0x48 "READ_INDEX_REPLY";
        Snapshot = 0x49 "SNAPSHOT";
        SnapshotReply = 0x4a "SNAPSHOT_REPLY";
        TransferNow = 0x4b "TRANSFER_NOW";
        Begin = 0x4c "BEGIN";
        Ping = 0x4d "PING";
        Cluster = 0x4e "CLUSTER";
        Propose = 0x4f "PROPOSE";
        ProposeReply = 0x50 "PROPOSE_REPLY";
    }
}

impl PeerOpcode {
    /// The opcode for a frame's byte without [`REPLY_BIT`]; `None` for one this version does not
    /// know.
    #[must_use]
    pub fn from_u8(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte.checked_sub(FIRST_PEER_OPCODE)?)).copied()
    }

    /// What a frame with this opcode byte is, and whether it is a reply: HELLO and PING have one of
    /// their own.
    #[must_use]
    pub fn of_frame(byte: u8) -> Option<(Self, bool)> {
        let opcode = Self::from_u8(byte & !REPLY_BIT)?;
        let reply = byte & REPLY_BIT != 0;
        (!reply || matches!(opcode, Self::Hello | Self::Ping)).then_some((opcode, reply))
    }

    pub(super) const fn of_message(body: &Body) -> Self {
        match body {
            Body::PreVote { .. } => Self::PreVote,
            Body::PreVoteReply { .. } => Self::PreVoteReply,
            Body::Vote { .. } => Self::Vote,
            Body::VoteReply { .. } => Self::VoteReply,
            Body::Append(_) => Self::Append,
            Body::AppendReply(_) => Self::AppendReply,
            Body::ReadIndex { .. } => Self::ReadIndex,
            Body::ReadIndexReply { .. } => Self::ReadIndexReply,
            Body::Snapshot(_) => Self::Snapshot,
            Body::SnapshotReply(_) => Self::SnapshotReply,
            Body::TransferNow => Self::TransferNow,
            Body::Propose(_) => Self::Propose,
            Body::ProposeReply(_) => Self::ProposeReply,
        }
    }

    /// The name of a frame with it.
    #[must_use]
    pub(crate) const fn frame_name(self, reply: bool) -> &'static str {
        match (self, reply) {
            (Self::Hello, true) => "HELLO reply",
            (Self::Ping, true) => "PING reply",
            _ => self.name(),
        }
    }

    /// Whether its frames carry a term.
    #[must_use]
    pub const fn has_term(self) -> bool {
        !matches!(self, Self::Hello | Self::Begin | Self::Ping | Self::Cluster)
    }
}

/// What an opcode's byte is called, `GET request`, `GET reply`, or `peer APPEND`.
#[must_use]
pub(crate) fn opcode_name(byte: u8) -> String {
    if let Some((opcode, reply)) = PeerOpcode::of_frame(byte) {
        return format!("peer {}", opcode.frame_name(reply));
    }
    let kind = if byte & REPLY_BIT == 0 { "request" } else { "reply" };
    match (byte, Opcode::from_u8(byte & !REPLY_BIT)) {
        (_, Some(opcode)) => format!("{} {kind}", opcode.name()),
        (b, None) if b == CONNECTION_OPCODE | REPLY_BIT => "connection error".to_owned(),
        (b, None) => format!("unknown opcode {b:#04x} ({kind})"),
    }
}
