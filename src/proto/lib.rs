//! L2: encodes and decodes the client protocol and the protocol between nodes. It has no I/O, no
//! clock, and no state.
//!
//! The node takes the calls of all protocols in one form:
//!
//! ```text
//!  frame or text line ─▶ Request ─┐                           ┌─▶ Response ─▶ frame or text
//!                                 ├─▶ Command ─▶ node ─▶ Reply ┤
//!  a call of etcd's API ──────────┘                           └─▶ etcd's response or status
//! ```
//!
//! Normative: `proto-spec/client.md`, `proto-spec/peer.md`, and `proto-spec/errors.md`; worked
//! frames: `proto-spec/vectors/`.
//!
//! Invariants:
//! - A decoder never panics, never allocates, and never reads past the length it checked. Requests
//!   borrow from the receive buffer; replies are slices of it ([`bytes::Bytes`]).
//! - Every frame has exactly one encoding: reserved bits and padding are zero and checked. The
//!   exception is [`frame::FLAG_NO_CRC`], which the receiver must allow.
//! - A PUT, DELETE, or WRITE body *is* the batch that the log will hold ([`beachdb_base::batch`]).
//!
//! What it does not do: decide whether a request is admitted, correlate replies with requests, or
//! keep snapshots.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

/// An enum of opcodes, each with its byte and its name in docs and messages. The bytes are
/// consecutive.
macro_rules! opcodes {
    ($(#[$doc:meta])* $type:ident { $($(#[$what:meta])* $name:ident = $byte:literal $text:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum $type { $($(#[$what])* $name = $byte,)+ }

        impl $type {
            /// All of them, by number.
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$name),+];

            /// The byte in a frame.
            #[must_use]
            pub const fn byte(self) -> u8 {
                self as u8
            }

            /// The name in docs and messages.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }
        }
    };
}

pub mod auth;
pub mod body;
#[allow(missing_docs, reason = "most fields are those of the requests")]
mod command;
#[allow(missing_docs, reason = "most fields are those of the documents")]
mod description;
pub mod documents;
pub mod error;
pub mod explain;
pub mod frame;
mod identity;
pub mod inline;
mod layout;
pub mod lease;
pub mod monitor;
pub mod multi_get;
pub mod peer;
pub mod regions;
#[allow(missing_docs, reason = "most fields are those of the responses")]
mod reply;
pub mod request;
pub mod response;
pub mod text;
pub mod trace;
mod watch;

pub use auth::AuthRequest;
pub use body::BodyError;
pub use command::{Command, History, Operation, TxnCommand, WatchCommand};
pub use description::{Description, ListedUser, Subject, Summary, UserList};
pub use error::{ConditionFailed, Effect, ErrorCode, ErrorReply};
pub use frame::{Decoded, FrameError, FrameHeader};
pub use identity::{ClusterIdentity, DescentMark};
pub use inline::hint::ScanHint;
pub use lease::{LeaseIds, LeaseInfo, LeaseReply, LeaseRequest};
pub use monitor::MonitorRequest;
pub use multi_get::{KeyList, MultiGetReply, MultiGetRequest};
pub use peer::notice::Notice;
pub use peer::pulse::{Digest, FreeSpace, Mark, Pulse, Strain};
pub use peer::survey::{Asker, Founding, Survey, SurveyReply};
pub use regions::{RegionRequest, RegionsReply};
pub use reply::{Cause, KNOWN_LEADER, Refusal, Reply, found_bytes, named_leader};
pub use request::{
    AdminRequest, ClientFilter, HelloRequest, Request, RequestError, ScanRange, ScanRequest,
};
pub use response::{
    HelloReply, Registered, Response, ResponseError, ScanEntry, ScanReply, Staleness,
};
pub use trace::TraceRequest;

/// The protocol version this code speaks.
pub const PROTOCOL_VERSION: u8 = 1;
/// Set in the opcode of every reply.
pub const REPLY_BIT: u8 = 0x80;
/// The opcode of a reply that answers no request in particular: the connection is about to be
/// closed, and the error says why. Its request id is 0.
pub const CONNECTION_OPCODE: u8 = 0;

opcodes! {
    /// What a request asks for. Its byte is the frame's opcode; the reply has [`REPLY_BIT`] added.
    Opcode {
        /// Agree on a version; learn limits, node, and cluster.
        Hello = 1 "HELLO";
        /// Is the connection alive?
        Ping = 2 "PING";
        /// Read one key.
        Get = 3 "GET";
        /// Set one key.
        Put = 4 "PUT";
        /// Delete one key.
        Delete = 5 "DELETE";
        /// Apply a batch atomically.
        Write = 6 "WRITE";
        /// Read a range or prefix in pages.
        Scan = 7 "SCAN";
        /// The node's state as JSON.
        Status = 8 "STATUS";
        /// Read the engine's statistics as JSON.
        Stats = 9 "STATS";
        /// Begin a session for exactly-once writes.
        Register = 10 "REGISTER";
        /// List the cluster's members as JSON.
        Members = 11 "MEMBERS";
        /// Change the cluster's members or its leader.
        Admin = 12 "ADMIN";
        /// Read several keys at one moment.
        MultiGet = 13 "MULTI_GET";
        /// Say who one is.
        Auth = 14 "AUTH";
        /// Read the node's diagnostic records.
        Trace = 15 "TRACE";
        /// Sample the requests of other clients.
        Monitor = 16 "MONITOR";
        /// The users and their permissions, as JSON.
        Users = 17 "USERS";
        /// Compare keys, and execute one of two lists of operations atomically.
        Txn = 18 "TXN";
        /// Read the changes of a range, or wait for them.
        Watch = 19 "WATCH";
        /// Begin a lease.
        LeaseGrant = 20 "LEASE_GRANT";
        /// End a lease, and delete its keys.
        LeaseRevoke = 21 "LEASE_REVOKE";
        /// Give leases their whole time to live again.
        LeaseRenew = 22 "LEASE_RENEW";
        /// Read one lease, and its keys.
        LeaseGet = 23 "LEASE_GET";
        /// Read all leases in pages.
        LeaseList = 24 "LEASE_LIST";
        /// The regions that the node knows, as JSON.
        Regions = 25 "REGIONS";
    }
}

impl Opcode {
    const LAST: Self = Self::ALL[Self::ALL.len() - 1];

    /// The opcode for a request's byte; `None` for one this version does not know (replies
    /// included).
    #[must_use]
    pub const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1.. if byte <= Self::LAST.byte() => Some(Self::ALL[byte as usize - 1]),
            _ => None,
        }
    }

    /// Whether its reply is a JSON document. One such reply costs the server as much as many gets.
    #[must_use]
    pub const fn is_document(self) -> bool {
        matches!(self, Self::Status | Self::Stats | Self::Members | Self::Users | Self::Trace)
    }

    /// Whether it goes through the log, so that its failure has an [`Effect`] to report. Clients do
    /// not send such a request again after a lost reply.
    #[must_use]
    pub const fn is_write(self) -> bool {
        match self {
            Self::Put
            | Self::Delete
            | Self::Write
            | Self::Register
            | Self::Admin
            | Self::Txn
            | Self::LeaseGrant
            | Self::LeaseRevoke => true,
            // A renewal is safe to repeat, because it only extends the lease.
            Self::LeaseRenew | Self::LeaseGet | Self::LeaseList => false,
            Self::Hello
            | Self::Ping
            | Self::Get
            | Self::Scan
            | Self::Status
            | Self::Stats
            | Self::Members
            | Self::MultiGet
            | Self::Auth
            | Self::Trace
            | Self::Monitor
            | Self::Users
            | Self::Regions
            | Self::Watch => false,
        }
    }
}

/// What kind of bytes a client sent, judged at the start of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wire {
    /// No byte yet.
    Empty,
    /// A binary frame ([`frame`]).
    Binary,
    /// A text command ([`inline`]), perhaps not yet complete: look for `\n`, up to
    /// [`beachdb_base::limits::MAX_INLINE_BYTES`].
    Inline,
    /// A TLS handshake. Answer with [`Wire::refusal`] and close.
    Tls,
    /// An HTTP request line. Answer with [`Wire::refusal`] and close.
    Http,
    /// Neither. Answer with [`Wire::refusal`] and close.
    Unknown,
}

/// Classifies the first bytes of a message. A text line can be distinguished from HTTP only when it
/// is complete, so ask again with the whole line. Until then it is [`Wire::Inline`].
#[must_use]
pub fn classify(input: &[u8]) -> Wire {
    match input.first() {
        None => Wire::Empty,
        Some(0x00) => Wire::Binary,
        Some(0x16) => Wire::Tls,
        Some(b' '..=b'~' | b'\t' | b'\r' | b'\n') => {
            // A request line is short; an inline command line may be long, so look at its end only.
            let line = input.iter().position(|&b| b == b'\n').map(|n| input[..n].trim_ascii_end());
            match line {
                Some(line) if is_http_request_line(line) => Wire::Http,
                _ => Wire::Inline,
            }
        }
        Some(_) => Wire::Unknown,
    }
}

fn is_http_request_line(line: &[u8]) -> bool {
    const VERSIONS: [&[u8]; 3] = [b" HTTP/1.0", b" HTTP/1.1", b" HTTP/2.0"];
    let Some(head) = VERSIONS.iter().find_map(|v| line.strip_suffix(*v)) else {
        return false;
    };
    // METHOD SP target. A browser sends any token as a method, in the case that the page has
    // chosen. "PUT k HTTP/1.1" has the same shape as an inline PUT, so the target must look like
    // one ("/…", "*", "http://…").
    let mut parts = head.splitn(2, |&b| b == b' ');
    let method = parts.next().unwrap_or_default();
    let target = parts.next().unwrap_or_default();
    !method.is_empty()
        && method.iter().all(u8::is_ascii_graphic)
        && (target.starts_with(b"/") || target == b"*" || target.starts_with(b"http"))
        && !target.contains(&b' ')
}

impl Wire {
    /// The error to send before closing the connection, in the protocol that the client used.
    /// Returns `None` if the protocol is accepted.
    #[must_use]
    pub fn refusal(self) -> Option<Vec<u8>> {
        const HELP: &str = "This is BeachDB's client port. It speaks binary frames (proto-spec/client.md) and text \
                            lines: try PING or HELP in netcat. HTTP (/healthz /readyz /status) has a port of its own, \
                            7402 by default.\n";
        match self {
            Self::Empty | Self::Binary | Self::Inline => None,
            // A fatal alert, protocol_version (RFC 8446 §6.2): TLS clients print it.
            Self::Tls => Some(vec![0x15, 0x03, 0x01, 0x00, 0x02, 0x02, 0x46]),
            Self::Http => Some(
                format!(
                    "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\
                     Connection: close\r\n\r\n{HELP}",
                    HELP.len()
                )
                .into_bytes(),
            ),
            Self::Unknown => Some(format!("ERR WRONG_PROTOCOL {HELP}").into_bytes()),
        }
    }
}

#[cfg(test)]
mod tests;
