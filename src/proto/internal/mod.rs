//! The typed interface between the node and its protocols. It is not part of the released API.
//!
//! ```text
//!  frame or text line ─▶ Request ─┐                           ┌─▶ Response ─▶ frame or text
//!                                 ├─▶ Command ─▶ node ─▶ Reply ┤
//!  a call of etcd's API ──────────┘                           └─▶ etcd's response or status
//! ```

#![allow(missing_docs, reason = "most fields are those of the released types")]

mod command;
mod description;
mod identity;
mod reply;

pub use crate::inline::hint::ScanHint;
pub use crate::peer::notice::{FEATURE_NOTICES, Notice};
pub use crate::peer::pulse::{
    Digest, FEATURE_DIGESTS, FEATURE_IDLE, FEATURE_PULSES, FEATURE_ROOM, FEATURE_STRAIN,
    FEATURE_TIMEOUTS, Mark, Pulse, Room, Strain,
};
pub use crate::peer::survey::{Asker, Founding, Survey, SurveyReply};
pub use command::{Command, History, Operation, TxnCommand, WatchCommand};
pub use description::{
    Description, ListedUser, MemberList, RosterLine, Subject, Summary, UserList,
};
pub use identity::{ClusterIdentity, DescentMark};
pub use reply::{Cause, Refusal, Reply, found_bytes};

/// The message of `NOT_LEADER` begins with these words if the node knows a leader. They distinguish
/// a leader that advertises no address from an election.
pub const KNOWN_LEADER: &str = "the leader is node";

/// The address in a `NOT_LEADER` reply, which may be empty, or `None` if the node knows no leader.
#[must_use]
pub fn named_leader(reply: &crate::ErrorReply) -> Option<&str> {
    let knows_leader = !reply.leader.is_empty() || reply.message.starts_with(KNOWN_LEADER);
    knows_leader.then_some(&reply.leader)
}
