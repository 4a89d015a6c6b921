//! What the exit code says about a request: whether it was answered, not served, or perhaps
//! applied.
//!
//! Invariant: the code and the `effect` in `--json` errors agree. Code 4 is the effect `unknown` or
//! `applied`, every other code is `none` or `not_applied`.

use beachdb_client::{ClientError, Effect};
use beachdb_proto::ErrorCode;
use std::process::ExitCode;

/// The overview in `beachctl --help`.
pub const TABLE: &str = "\
Exit codes:
  0  success
  1  negative result, such as a key that does not exist; or the request was refused
  2  usage error
  3  no node served the request, and nothing was written
  4  the outcome is unknown: the write may have been applied";

/// The exit codes in the help of one command. `meaning` is what code 1 means there, besides its
/// meaning for all commands.
#[must_use]
pub fn codes(meaning: &str) -> String {
    let own = if meaning.is_empty() { String::new() } else { format!("{meaning}, or ") };
    format!(
        "\
Exit codes:
  0  success
  1  {own}the request was refused, or a local file cannot be used
  2  usage error
  3  no node served the request, and nothing was written: retry
  4  the outcome is unknown, and the write may have been applied: read before you write again"
    )
}

/// How a command ended that did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Exit {
    /// A node answered, and the answer is no; or something on this machine failed.
    Refused = 1,
    Usage = 2,
    /// No node served the request. Nothing was written.
    NotServed = 3,
    /// A write may have been applied.
    Unknown = 4,
}

impl Exit {
    /// Of a failed call.
    #[must_use]
    pub const fn of(error: &ClientError) -> Self {
        if matches!(error.effect(), Effect::Unknown | Effect::Applied) {
            return Self::Unknown;
        }
        match error {
            ClientError::Invalid(_) | ClientError::Lost { .. } => Self::Refused,
            ClientError::Refused { reply, .. } if is_answer(reply.code) => Self::Refused,
            _ => Self::NotServed,
        }
    }
}

/// Whether a node that can serve requests judged this one. Other codes are about the node, its
/// state, or the connection.
const fn is_answer(code: ErrorCode) -> bool {
    use ErrorCode as E;
    matches!(
        code,
        E::AuthFailed
            | E::UnknownOpcode
            | E::BadRequest
            | E::CrossRegion
            | E::DuplicateRequestId
            | E::FrameTooLarge
            | E::KeyTooLarge
            | E::ValueTooLarge
            | E::BatchTooLarge
            | E::ReplyTooLarge
            | E::ReservedKey
            | E::WrongCluster
            | E::UnknownSession
            | E::SessionStale
            | E::SessionWindowFull
            | E::ConditionFailed
            | E::Unauthenticated
            | E::PermissionDenied
            | E::SnapshotTooOld
            | E::SnapshotTooNew
            | E::LeaseNotFound
            | E::LeaseExists
            | E::LeaseLimit
            | E::KeyNotFound
    )
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_proto::ErrorReply;

    /// The table of `proto-spec/errors.md` has these effects for each code.
    #[test]
    fn exit_codes_agree_with_effects() {
        for code in ErrorCode::ALL {
            for effect in code.write_effects().iter().copied().chain([Effect::None]) {
                let reply = ErrorReply::new(*code, effect, "scripted");
                let exit = Exit::of(&ClientError::Refused { endpoint: String::new(), reply });
                let may_be_applied = matches!(effect, Effect::Unknown | Effect::Applied);
                assert_eq!(exit == Exit::Unknown, may_be_applied, "{code:?} {effect:?}");
                // What may succeed later is no answer.
                assert!(!code.retryable() || exit >= Exit::NotServed, "{code:?}");
            }
        }
    }
}
