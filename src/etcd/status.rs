//! [`Status`]: how a call ends.
//!
//! Clients compare the whole message of an error, so the messages match etcd's exactly.

use beachdb_base::access::AccessRefusal;
use beachdb_base::batch::BatchError;
use beachdb_proto::{Cause, Refusal};
use beachdb_proto::{Effect, ErrorCode};
use std::borrow::Cow;

/// The status codes of gRPC that are used here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "gRPC defines the codes")]
pub enum Code {
    Ok = 0,
    /// An error of a lock or an election.
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    /// Another node, or a later attempt, may succeed.
    Unavailable = 14,
    /// The client must log in again.
    Unauthenticated = 16,
}

impl Code {
    /// The status of an HTTP response with this error, and its text.
    #[must_use]
    pub const fn http(self) -> (u16, &'static str) {
        match self {
            Self::Ok => (200, "OK"),
            Self::InvalidArgument | Self::FailedPrecondition | Self::OutOfRange => {
                (400, "Bad Request")
            }
            Self::Unauthenticated => (401, "Unauthorized"),
            Self::PermissionDenied => (403, "Forbidden"),
            Self::NotFound => (404, "Not Found"),
            Self::ResourceExhausted => (429, "Too Many Requests"),
            Self::Unknown | Self::Internal => (500, "Internal Server Error"),
            Self::Unimplemented => (501, "Not Implemented"),
            Self::Unavailable => (503, "Service Unavailable"),
            Self::DeadlineExceeded => (504, "Gateway Timeout"),
        }
    }
}

/// The outcome of a call: a gRPC code and a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// Its code.
    pub code: Code,
    /// Its message; empty for success.
    pub message: Cow<'static, str>,
}

macro_rules! errors {
    ($($name:ident $code:ident $message:literal)*) => {
        impl Status {$(
            #[doc = concat!("etcd's error \"", $message, "\".")]
            pub const $name: Self = Self { code: Code::$code, message: Cow::Borrowed(concat!("etcdserver: ", $message)) };
        )*}
    };
}

errors! {
    MEMBER_EXISTS FailedPrecondition "member ID already exist"
    PEER_URLS_EXIST FailedPrecondition "Peer URLs already exists"
    TOO_FEW_MEMBERS FailedPrecondition "re-configuration failed due to not enough started members"
    BAD_MEMBER_URLS InvalidArgument "given member URLs are invalid"
    MEMBER_NOT_FOUND NotFound "member not found"
    NOT_A_LEARNER FailedPrecondition "can only promote a learner member"
    LEARNER_NOT_READY FailedPrecondition "can only promote a learner member which is in sync with leader"
    UNHEALTHY Unavailable "unhealthy cluster"
    EMPTY_KEY InvalidArgument "key is not provided"
    KEY_NOT_FOUND InvalidArgument "key not found"
    VALUE_PROVIDED InvalidArgument "value is provided"
    LEASE_PROVIDED InvalidArgument "lease is provided"
    DUPLICATE_KEY InvalidArgument "duplicate key given in txn request"
    TOO_MANY_OPS InvalidArgument "too many operations in txn request"
    TOO_LARGE InvalidArgument "request is too large"
    BAD_SORT InvalidArgument "invalid sort option"
    AUTH_FAILED InvalidArgument "authentication failed, invalid user ID or password"
    NO_USER InvalidArgument "user name is empty"
    NO_ROLE_NAME InvalidArgument "role name is empty"
    NO_PERMISSION InvalidArgument "permission not given"
    BAD_AUTH_CHANGE InvalidArgument "invalid auth management"
    LEASE_NOT_FOUND NotFound "requested lease not found"
    PERMISSION_DENIED PermissionDenied "permission denied"
    TOO_MANY_REQUESTS ResourceExhausted "too many requests"
    NO_SPACE ResourceExhausted "mvcc: database space exceeded"
    AUTH_NOT_ENABLED FailedPrecondition "authentication is not enabled"
    LEASE_EXISTS FailedPrecondition "lease already exists"
    NO_ROOT_USER FailedPrecondition "root user does not exist"
    NO_ROOT_ROLE FailedPrecondition "root user does not have root role"
    USER_EXISTS FailedPrecondition "user name already exists"
    USER_NOT_FOUND FailedPrecondition "user name not found"
    ROLE_EXISTS FailedPrecondition "role name already exists"
    ROLE_NOT_FOUND FailedPrecondition "role name not found"
    ROLE_NOT_GRANTED FailedPrecondition "role is not granted to the user"
    PERMISSION_NOT_GRANTED FailedPrecondition "permission is not granted to the role"
    NOT_LEADER FailedPrecondition "not leader"
    COMPACTED OutOfRange "mvcc: required revision has been compacted"
    FUTURE_REVISION OutOfRange "mvcc: required revision is a future revision"
    TTL_TOO_LARGE OutOfRange "too large lease TTL"
    NO_LEADER Unavailable "no leader"
    STOPPED Unavailable "server stopped"
    TIMED_OUT Unavailable "request timed out"
    LEADER_FAILED Unavailable "request timed out, possibly due to previous leader failure"
    BAD_TOKEN Unauthenticated "invalid auth token"
}

impl Status {
    /// Success.
    pub const OK: Self = Self { code: Code::Ok, message: Cow::Borrowed("") };

    /// An error that etcd does not have.
    pub(crate) fn own(code: Code, message: impl std::fmt::Display) -> Self {
        Self { code, message: format!("beachdb: {message}").into() }
    }

    /// The error for a second pass over a revision that does not match the first one.
    pub(crate) fn reads_differ() -> Self {
        Self::own(Code::Internal, "two reads of one revision differ")
    }

    /// Whether a read has failed only because the node is busy.
    pub(crate) fn is_overload(&self) -> bool {
        [Self::TOO_MANY_REQUESTS, Self::TIMED_OUT].contains(self)
    }

    /// The message, encoded for the trailer `grpc-message`.
    #[must_use]
    pub fn percent_encoded(&self) -> String {
        let encoded = |byte: u8| match byte {
            b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        self.message.bytes().map(encoded).collect()
    }
}

impl From<BatchError> for Status {
    fn from(error: BatchError) -> Self {
        match error {
            BatchError::EmptyKey => Self::EMPTY_KEY,
            BatchError::DuplicateKey => Self::DUPLICATE_KEY,
            BatchError::TooManyTxnOps { .. } | BatchError::TooManyTxnReads { .. } => {
                Self::TOO_MANY_OPS
            }
            BatchError::ValueTooLarge { .. } | BatchError::TooLarge { .. } => Self::TOO_LARGE,
            other => Self::own(Code::InvalidArgument, other),
        }
    }
}

impl From<AccessRefusal> for Status {
    fn from(refusal: AccessRefusal) -> Self {
        match refusal {
            AccessRefusal::UserExists => Self::USER_EXISTS,
            AccessRefusal::NoUser => Self::USER_NOT_FOUND,
            AccessRefusal::LastAdmin => Self::BAD_AUTH_CHANGE,
            AccessRefusal::RoleExists => Self::ROLE_EXISTS,
            AccessRefusal::NoRole => Self::ROLE_NOT_FOUND,
            AccessRefusal::RoleNotAssigned => Self::ROLE_NOT_GRANTED,
            AccessRefusal::NoPermission => Self::PERMISSION_NOT_GRANTED,
            other => Self::own(Code::InvalidArgument, other),
        }
    }
}

impl From<Refusal> for Status {
    fn from(Refusal { error, cause }: Refusal) -> Self {
        match error.code {
            // A client may take every other error to mean that nothing was applied.
            _ if error.effect == Effect::Applied => Self::own(Code::Internal, error.message),
            ErrorCode::NotLeader if error.effect == Effect::Unknown => Self::LEADER_FAILED,
            ErrorCode::NotLeader => Self::NO_LEADER,
            ErrorCode::DeadlineExceeded => Self::TIMED_OUT,
            ErrorCode::ShuttingDown => Self::STOPPED,
            // The client continues on another node.
            ErrorCode::ReadError => Self::own(Code::Unavailable, error.message),
            ErrorCode::Busy => Self::TOO_MANY_REQUESTS,
            ErrorCode::NoSpace => Self::NO_SPACE,
            ErrorCode::Unauthenticated => Self::NO_USER,
            ErrorCode::AuthFailed => Self::AUTH_FAILED,
            ErrorCode::PermissionDenied => Self::PERMISSION_DENIED,
            ErrorCode::SnapshotTooOld => Self::COMPACTED,
            ErrorCode::SnapshotTooNew => Self::FUTURE_REVISION,
            ErrorCode::LeaseNotFound => Self::LEASE_NOT_FOUND,
            ErrorCode::LeaseExists => Self::LEASE_EXISTS,
            ErrorCode::KeyNotFound => Self::KEY_NOT_FOUND,
            ErrorCode::BatchTooLarge | ErrorCode::LeaseLimit | ErrorCode::ReplyTooLarge => {
                Self::own(Code::ResourceExhausted, error.message)
            }
            _ if let Some(Cause::Access(refusal)) = cause => refusal.into(),
            ErrorCode::BadRequest
            | ErrorCode::ReservedKey
            | ErrorCode::KeyTooLarge
            | ErrorCode::ValueTooLarge => Self::own(Code::InvalidArgument, error.message),
            ErrorCode::Moved | ErrorCode::CrossRegion => Self::own(
                Code::FailedPrecondition,
                format!(
                    "only the keys of region 1 are available through the etcd API: {}",
                    error.message
                ),
            ),
            _ => Self::own(Code::Internal, error.message),
        }
    }
}
