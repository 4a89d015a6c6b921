//! Causes that errors carry only in their text. No other file of this crate matches such text.

use beachdb_base::access::AccessRefusal;
use beachdb_client::{ClientError, ErrorCode, ErrorReply};

/// Whether a change was refused because its user does not exist.
pub fn is_unknown_user(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::BadRequest) && error.to_string().contains("no user")
}

/// Whether a new user was refused because its name exists.
pub fn is_known_user(error: &ClientError) -> bool {
    let expected = AccessRefusal::UserExists.to_string();
    error.code() == Some(ErrorCode::BadRequest) && error.to_string().contains(&expected)
}

/// The reason of `BUSY`. `proto-spec/errors.md` defines it as the first word of the message.
pub fn busy_reason(reply: &ErrorReply) -> Option<&str> {
    match reply.message.split_once(": ") {
        Some((reason, _)) if reply.code == ErrorCode::Busy => Some(reason),
        _ => None,
    }
}

/// Whether the cause of [`ClientError::NotSent`] is a TLS error. Only those use these words.
pub fn is_tls_failure(cause: &str) -> bool {
    cause.contains("the other side")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_those_that_the_protocol_fixes() {
        assert_eq!(AccessRefusal::NoUser.to_string(), "there is no user with this name");
    }
}
