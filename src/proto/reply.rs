//! [`Reply`]: the node's answer to a command.

use super::Description;
use crate::{Effect, ErrorCode, ErrorReply, Response};
use beachdb_base::access::AccessRefusal;
use beachdb_base::change::Change;

#[derive(Debug)]
pub enum Reply {
    /// It is never [`Response::Error`].
    Done(Response),
    /// The answer to [`Operation::Describe`](super::Operation::Describe).
    Described(Box<Description>),
    Refused(Refusal),
}

/// Why a command has failed, and whether it was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub error: ErrorReply,
    pub cause: Option<Cause>,
}

/// Distinguishes the refusals that share a code, if a caller treats them differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// `BAD_REQUEST` for a change of users or roles.
    Access(AccessRefusal),
    /// `BUSY`, because a queue or the share of watches is full.
    QueueFull,
}

impl Refusal {
    pub fn new(code: ErrorCode, effect: Effect, message: impl Into<String>) -> Self {
        ErrorReply::new(code, effect, message).into()
    }
}

impl From<ErrorReply> for Refusal {
    fn from(error: ErrorReply) -> Self {
        Self { error, cause: None }
    }
}

impl From<AccessRefusal> for Refusal {
    fn from(refusal: AccessRefusal) -> Self {
        let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, refusal.to_string());
        Self { error, cause: Some(Cause::Access(refusal)) }
    }
}

impl Reply {
    /// The code of a refusal.
    #[must_use]
    #[inline]
    pub const fn code(&self) -> Option<ErrorCode> {
        if let Self::Refused(refusal) = self { Some(refusal.error.code) } else { None }
    }

    /// Converts the reply to a [request](super::Command::of_request) of BeachDB's own protocol.
    #[must_use]
    #[inline]
    pub fn into_response(self) -> Response {
        match self {
            Self::Done(response) => response,
            Self::Refused(refusal) => Response::Error(refusal.error),
            Self::Described(_) => unreachable!("no request asks for a description"),
        }
    }
}

/// The bytes of the keys and values in the answer to a read.
#[must_use]
#[inline]
pub fn found_bytes(response: &Response) -> usize {
    match response {
        Response::Value { value, .. } => value.len(),
        Response::Values(reply) => {
            reply.values.iter().flatten().map(|(_, value)| value.len()).sum()
        }
        Response::Scan(page) => {
            page.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
        }
        Response::Changes { changes, .. } => changes.changes.iter().map(Change::size).sum(),
        Response::Txn(result) => result.entry_bytes(),
        Response::Leases(reply) => reply.bytes(),
        Response::Stale { answer, .. } | Response::Detailed { answer, .. } => found_bytes(answer),
        _ => 0,
    }
}

impl From<Response> for Reply {
    #[inline]
    fn from(response: Response) -> Self {
        match response {
            Response::Error(error) => Self::Refused(error.into()),
            response => Self::Done(response),
        }
    }
}

impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The message of `NOT_LEADER` begins with these words if the node knows a leader. They distinguish
/// a leader that advertises no address from an election.
pub const KNOWN_LEADER: &str = "the leader is node";

/// The address in a `NOT_LEADER` reply, which may be empty, or `None` if the node knows no leader.
#[must_use]
pub fn named_leader(reply: &ErrorReply) -> Option<&str> {
    let knows_leader = !reply.leader.is_empty() || reply.message.starts_with(KNOWN_LEADER);
    knows_leader.then_some(&reply.leader)
}
