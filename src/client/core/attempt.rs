//! The terms of one attempt: what it is about, how it can fail, and the pause before the next one.

use beachdb_base::backoff::Backoff;
use beachdb_proto::{ErrorCode, ErrorReply, Request};
use std::io::{self, ErrorKind};
use std::time::Duration;

/// The pauses between the attempts of one call.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), LAST_BACKOFF);
pub(crate) const LAST_BACKOFF: Duration = Duration::from_millis(200);

/// Why there is no reply.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum WireError {
    /// No machine has accepted or refused the connection in time.
    #[error("{0}")]
    Unreachable(String),
    /// A program has accepted the connection, but does not reply in time.
    #[error("{0}")]
    Silent(String),
    /// Any other I/O error.
    #[error("{0}")]
    Io(String),
    /// The server closed the connection with this error. The number is the id of the request that
    /// caused it, or 0.
    #[error("{0}")]
    Closed(ErrorReply, u64),
    /// The bytes are not frames.
    #[error("not this protocol: {0}")]
    Protocol(String),
}

impl WireError {
    pub fn of_connect(error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::TimedOut => Self::Unreachable(format!("connect: {error}")),
            _ => Self::Io(format!("connect: {error}")),
        }
    }
}

/// How an exchange has failed.
#[derive(Debug)]
pub(crate) struct Unanswered {
    pub cause: WireError,
    /// The request's id, if the server may have received all of its frame.
    pub sent_as: Option<u64>,
    /// The connection had no other request in flight.
    pub was_alone: bool,
}

impl Unanswered {
    pub const fn unsent(cause: WireError) -> Self {
        Self { cause, sent_as: None, was_alone: false }
    }

    /// What the failure means for the request.
    pub fn into_attempt(self) -> AttemptError {
        let Some(id) = self.sent_as else { return AttemptError::NotSent(self.cause.to_string()) };
        let (reply, about) = match self.cause {
            WireError::Unreachable(cause) | WireError::Silent(cause) | WireError::Io(cause) => {
                return AttemptError::Lost(cause);
            }
            WireError::Protocol(cause) => return AttemptError::Protocol(cause),
            WireError::Closed(reply, about) => (reply, about),
        };

        let is_refused = match reply.code {
            // The server first answers every request that it has accepted.
            ErrorCode::ShuttingDown | ErrorCode::IdleTimeout => true,
            // The server was waiting for a frame, but may have accepted earlier ones.
            ErrorCode::TooManyConnections | ErrorCode::SlowFrame if self.was_alone => true,
            _ => about == id,
        };
        if is_refused {
            AttemptError::Refused(reply)
        } else {
            AttemptError::Lost(reply.to_string())
        }
    }
}

/// How one attempt ended without an answer.
#[derive(Clone, Debug)]
pub(crate) enum AttemptError {
    /// The server cannot have taken the request.
    NotSent(String),
    /// No connection was made, and a node has refused HELLO or AUTH with `BUSY`.
    Busy(String),
    /// The server may have taken the request.
    Lost(String),
    /// The server refused it and closes the connection.
    Refused(ErrorReply),
    /// The server does not speak the protocol.
    Protocol(String),
}

/// What the next request is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// Only a node of the client's cluster may answer the request.
    Cluster,
    /// A node that waits to join a cluster may also answer it.
    Node,
}

impl Subject {
    pub const fn of(request: &Request<'_>) -> Self {
        match request {
            Request::Hello(_)
            | Request::Ping
            | Request::Status
            | Request::Stats
            | Request::Members
            | Request::Regions
            | Request::Trace(_)
            | Request::Monitor(_) => Self::Node,
            _ => Self::Cluster,
        }
    }
}
