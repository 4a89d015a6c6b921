//! What a failed call means for the caller.

use beachdb_base::address::AddressError;
use beachdb_base::batch::BatchError;
use beachdb_base::conditions::FailedCondition;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::time::Duration;

/// Why a call failed. [`ClientError::effect`] says what happened to the data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The request cannot be made: a key, value, or batch breaks the limits. Nothing was sent.
    #[error("invalid request: {0}")]
    Invalid(#[from] BatchError),
    /// None of the endpoints is an address. Nothing was sent.
    #[error("endpoint {endpoint:?}: {why}")]
    BadEndpoint {
        /// The first one.
        endpoint: String,
        /// Its fault.
        why: AddressError,
    },
    /// No endpoint took the request before the deadline. It was never sent completely, so it was
    /// not applied.
    #[error("cannot reach the server: {cause}")]
    NotSent {
        /// The error of each attempt, in order.
        cause: String,
    },
    /// The server answered with an error.
    #[error("{endpoint}: {reply}")]
    Refused {
        /// Who answered.
        endpoint: String,
        /// Its answer; the effect is never [`Effect::Unknown`] here.
        reply: ErrorReply,
    },
    /// A write was sent and its outcome is not known: it may have been applied, or may still be. It
    /// was not sent again. Read before writing again.
    #[error("outcome unknown, the write may or may not have been applied: {endpoint}: {cause}")]
    Unknown {
        /// Who got the write.
        endpoint: String,
        /// Why there is no answer.
        cause: String,
        /// The error code, if the server itself reported the outcome as unknown.
        code: Option<ErrorCode>,
    },
    /// A read got no answer before the deadline.
    #[error("no answer: {endpoint}: {cause}")]
    NoAnswer {
        /// The endpoint that was asked last.
        endpoint: String,
        /// Why there is no answer.
        cause: String,
    },
    /// The server's bytes are not this protocol. The outcome of a write is unknown if it was sent.
    #[error("{endpoint} does not speak this protocol: {cause}")]
    Protocol {
        /// Who answered.
        endpoint: String,
        /// What was wrong with its bytes.
        cause: String,
        /// What this means for the data.
        effect: Effect,
    },
    /// The key of a lock or of a candidate no longer exists. Nothing was written.
    #[error(
        "the key {key} is lost, because its lease has ended or another client has changed it; nothing was written. Request the lock again"
    )]
    Lost {
        /// The key, as text with escapes.
        key: String,
    },
    /// Other clients kept changing what a [closure](crate::run) had read. Nothing was written.
    #[error(
        "the transaction conflicted with other writes, and the timeout left no time for a retry; nothing was written"
    )]
    Conflict,
    /// The keys of a [mirror](crate::mirror) exceed its limit.
    #[error(
        "the prefix has more than the mirror's limit of {max_bytes} bytes; raise max_bytes in its options"
    )]
    MirrorFull {
        /// The limit.
        max_bytes: usize,
    },
    /// The node has not reported the end of a batch, although every supported version does.
    #[error("the node is too old to report the ends of batches; upgrade it")]
    OldNode,
}

impl ClientError {
    /// The condition that prevented the write, if any, with the current state of its key.
    #[must_use]
    pub fn failed_condition(&self) -> Option<FailedCondition> {
        match self {
            Self::Refused { reply, .. } => reply.condition.as_ref().map(|at| at.failed),
            _ => None,
        }
    }

    /// What happened to the data: [`Effect::None`] for reads, else whether the write was applied.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::Invalid(_)
            | Self::BadEndpoint { .. }
            | Self::NotSent { .. }
            | Self::Lost { .. }
            | Self::Conflict => Effect::NotApplied,
            Self::Refused { reply, .. } => reply.effect,
            Self::Unknown { .. } => Effect::Unknown,
            Self::NoAnswer { .. } | Self::MirrorFull { .. } | Self::OldNode => Effect::None,
            Self::Protocol { effect, .. } => *effect,
        }
    }

    /// The server's code, when it gave one. These pages spell it as the protocol does:
    /// `SNAPSHOT_TOO_OLD` is [`ErrorCode::SnapshotTooOld`].
    #[must_use]
    pub const fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { reply, .. } => Some(reply.code),
            Self::Unknown { code, .. } => *code,
            _ => None,
        }
    }

    /// How long the server asks to wait before the next try; zero when it does not say.
    #[must_use]
    pub const fn retry_after(&self) -> Duration {
        match self {
            Self::Refused { reply, .. } => Duration::from_millis(reply.retry_after_ms as u64),
            _ => Duration::ZERO,
        }
    }

    /// Whether a retry may succeed, and cannot apply anything twice.
    #[must_use]
    pub const fn safe_to_retry(&self) -> bool {
        match self {
            Self::NotSent { .. } | Self::NoAnswer { .. } | Self::Conflict => true,
            Self::Refused { reply, .. } => reply.safe_to_retry(),
            Self::Invalid(_)
            | Self::BadEndpoint { .. }
            | Self::Unknown { .. }
            | Self::Lost { .. }
            | Self::MirrorFull { .. }
            | Self::OldNode
            | Self::Protocol { .. } => false,
        }
    }
}
