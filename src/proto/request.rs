//! Request bodies, encoded and decoded by hand. Their fields: `layout/client.rs`; worked hex:
//! `proto-spec/client.md`.

use super::auth::AuthRequest;
use super::body::{BodyError, MAX_BOUND_BYTES, RequestReader, bad, put_u16s, put_u32s, put_u64s};
use super::error::{Effect, ErrorCode, ErrorReply};
use super::frame::{self, EncodeTooLarge, FrameHeader};
use super::lease::LeaseRequest;
use super::monitor::MonitorRequest;
use super::multi_get::{MultiGetRequest, check_key};
use super::peer::opcode::PeerOpcode;
use super::regions::RegionRequest;
use super::trace::TraceRequest;
use super::{Opcode, PROTOCOL_VERSION, watch};
use beachdb_base::access::Secret;
use beachdb_base::archive::ArchiveRead;
use beachdb_base::backup::BackupRead;
use beachdb_base::batch::{BatchError, BatchRef, Op, prefix_end};
use beachdb_base::limits::{
    MAX_ACCESS_CHANGE_BYTES, MAX_ADDRESS_BYTES, MAX_CHECKPOINT_PATH_BYTES, MAX_KEY_BYTES,
    MAX_SCAN_BYTES, MAX_SCAN_ENTRIES,
};
use beachdb_base::query::Query;
use beachdb_base::{NodeId, SequenceNumber};

/// Longest client name or cluster id in a HELLO.
pub const MAX_NAME_BYTES: usize = 255;

const SCAN_KEYS_ONLY: u16 = 0x0001;
const SCAN_PREFIX: u16 = 0x0002;
const SCAN_REVERSE: u16 = 0x0004;
const SCAN_KNOWN_FLAGS: u16 = SCAN_KEYS_ONLY | SCAN_PREFIX | SCAN_REVERSE;
const SCAN_FIXED_BYTES: usize = 24;
const HELLO_FIXED_BYTES: usize = 8;
const ADMIN_FIXED_BYTES: usize = 16;
const ADMIN_ADD: u8 = 1;
const ADMIN_PROMOTE: u8 = 2;
const ADMIN_REMOVE: u8 = 3;
const ADMIN_TRANSFER: u8 = 4;
const ADMIN_CHECKPOINT: u8 = 5;
const ADMIN_VERIFY: u8 = 6;
const ADMIN_COMPACT: u8 = 7;
const ADMIN_ACCESS: u8 = 8;
const ADMIN_TRIM_HISTORY: u8 = 9;
const ADMIN_DISCONNECT: u8 = 10;
const BY_ADDRESS: u64 = 1;
const BY_USER: u64 = 2;

/// A decoded request; keys and batches borrow from the receive buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    /// Agree on a version; learn limits, node, and cluster.
    Hello(HelloRequest<'a>),
    /// Is the connection alive?
    Ping,
    /// Read one key.
    Get {
        /// The key, 1 ..= `MAX_KEY_BYTES` bytes.
        key: &'a [u8],
        /// Read as of this sequence number; 0 = now.
        snapshot: SequenceNumber,
    },
    /// Apply a batch. The body is the batch, and it has passed [`BatchRef::check_user`].
    Write {
        /// `Put`, `Delete`, or `Write`; the first two hold exactly one such operation.
        opcode: Opcode,
        /// The batch.
        batch: BatchRef<'a>,
    },
    /// Apply a transaction, the only operation of this batch. The node checks [what it may
    /// contain](beachdb_base::txn::Txn::check_user).
    Txn(BatchRef<'a>),
    /// Read a page of a range or prefix.
    Scan(ScanRequest<'a>),
    /// The node's state as JSON.
    Status,
    /// Read the engine's statistics as JSON.
    Stats,
    /// GET with the STALE flag, which accepts this node's applied state.
    StaleGet {
        /// As in [`Request::Get`].
        key: &'a [u8],
        /// As in [`Request::Get`].
        snapshot: SequenceNumber,
    },
    /// SCAN with flag STALE.
    StaleScan(ScanRequest<'a>),
    /// Read several keys at one sequence number.
    MultiGet(MultiGetRequest<'a>),
    /// MULTI_GET with flag STALE.
    StaleMultiGet(MultiGetRequest<'a>),
    /// TXN with flag STALE. The transaction must have no changes.
    StaleTxn(BatchRef<'a>),
    /// Begin a session.
    Register,
    /// List the cluster's members as JSON.
    Members,
    /// The regions that the node knows, as JSON. From now on, this connection gets `MOVED` for the
    /// keys of other regions.
    Regions,
    /// Change the cluster's members or its leader.
    Admin(AdminRequest<'a>),
    /// Log in: later requests on this connection are made as this user.
    Auth(AuthRequest<'a>),
    /// The users and their permissions, as JSON.
    Users,
    /// Read the node's diagnostic records.
    Trace(TraceRequest),
    /// Read the requests of other clients since the last MONITOR.
    Monitor(MonitorRequest<'a>),
    /// Begin, renew, end, or read leases.
    Lease(LeaseRequest<'a>),
    /// Read the changes of a range in the order of their sequence numbers. If there are none, wait
    /// for some.
    Watch {
        /// The first sequence number that the client has not seen. 0 = the one after the last that
        /// the node has applied when the request arrives. Such a request waits, too.
        from: SequenceNumber,
        /// How long to wait for a change; 0 = reply at once, also to a request from 0. The deadline
        /// of the request is later by this time.
        wait_ms: u32,
        /// Most bytes of changes wanted; 0 = as many as the server returns. The changes of one
        /// sequence number may exceed it.
        max_bytes: u32,
        /// The first key; empty = the first of all.
        start: &'a [u8],
        /// The first key past the range, after `start`; empty = there is none.
        end: &'a [u8],
    },
}

/// The body of ADMIN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdminRequest<'a> {
    /// The node at this address becomes a member that does not vote yet.
    Add {
        /// Its number, not 0.
        node: NodeId,
        /// Where its peers reach it, `HOST:PORT`: 1 ..= [`MAX_ADDRESS_BYTES`] bytes of printable
        /// ASCII without spaces.
        peer_address: &'a str,
    },
    /// This member votes from now on.
    Promote(NodeId),
    /// This member is removed from the cluster.
    Remove(NodeId),
    /// Another voter leads: this one, or (`None`, 0 on the wire) the one that has most of the log.
    Transfer(Option<NodeId>),
    /// The node that is asked, leader or not, makes a checkpoint of its data.
    Checkpoint {
        /// The new directory, on the node's machine: absolute, or relative to its data directory.
        /// 1 ..= [`MAX_CHECKPOINT_PATH_BYTES`] bytes of UTF-8 without control characters.
        dir: &'a str,
    },
    /// The node that is asked, leader or not, begins to check every block of its files.
    Verify {
        /// Bytes a second that it reads at most; 0: no bound.
        rate: u64,
    },
    /// The node that is asked, leader or not, begins to compact what it has of a range of keys,
    /// down to the last level.
    Compact {
        /// The first key, at most [`MAX_KEY_BYTES`]; empty: the first of all.
        start: &'a [u8],
        /// The first key past them, after `start`; empty: there is none.
        end: &'a [u8],
    },
    /// A change of users or their permissions: the bytes of an
    /// [`AccessChange`](beachdb_base::access::AccessChange), which the node decodes. 1 ..=
    /// [`MAX_ACCESS_CHANGE_BYTES`].
    Access(Secret<'a>),
    /// The history starts at this sequence number, not 0: no node can be asked for an older
    /// snapshot or change from now on.
    TrimHistory(SequenceNumber),
    /// The node that is asked closes these client connections, except the one of this request.
    Disconnect(ClientFilter<'a>),
    /// A step of a split or of a move.
    Region(RegionRequest<'a>),
}

/// Selects client connections. Each text is 1 ..= [`MAX_ADDRESS_BYTES`] bytes of printable ASCII
/// without spaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientFilter<'a> {
    /// The one from `IP:PORT`, or all from `IP`.
    Address(&'a str),
    /// Those of the user with this name.
    User(&'a str),
}

/// The body of HELLO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HelloRequest<'a> {
    /// Lowest protocol version the client speaks.
    pub min_version: u8,
    /// Highest protocol version the client speaks.
    pub max_version: u8,
    /// What the client calls itself, for logs.
    pub name: &'a str,
    /// The cluster the client expects: `NAME`, `UID`, or `NAME/UID`; empty = any. Another one is
    /// refused with `WRONG_CLUSTER`.
    pub cluster: &'a str,
    /// A node that does not lead is to refuse the writes of this connection with `NOT_LEADER`, and
    /// not to forward them.
    pub redirect: bool,
}

impl HelloRequest<'_> {
    /// The version to speak with this client, `None` when there is none in common (`BAD_VERSION`).
    #[must_use]
    pub const fn choose_version(&self) -> Option<u8> {
        if self.min_version <= PROTOCOL_VERSION && PROTOCOL_VERSION <= self.max_version {
            Some(PROTOCOL_VERSION)
        } else {
            None
        }
    }
}

/// Which keys a scan covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanRange<'a> {
    /// `start ..` up to and without `end`; an empty `start` is the first key, an empty `end` is
    /// past the last.
    Range {
        /// The first key.
        start: &'a [u8],
        /// The first key that is not in the range; empty = no end.
        end: &'a [u8],
    },
    /// Every key that begins with these bytes; empty = every key.
    Prefix(&'a [u8]),
}

/// The body of SCAN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanRequest<'a> {
    /// Which keys.
    pub range: ScanRange<'a>,
    /// The resume key from the previous page. A forward scan continues at this key, and a reverse
    /// scan continues below it. If it is empty, a forward scan begins at the start of the range,
    /// and a reverse scan at its end.
    pub resume: &'a [u8],
    /// Read as of this sequence number; 0 = now, and the reply names the snapshot for the next
    /// pages.
    pub snapshot: SequenceNumber,
    /// Most entries wanted in this page; 0 = as many as the server gives.
    pub limit: u32,
    /// Most key and value bytes wanted in this page; 0 = as many as the server gives. One entry may
    /// exceed it.
    pub max_bytes: u32,
    /// Leave the values out.
    pub keys_only: bool,
    /// By descending key, from the end of the range.
    pub reverse: bool,
}

impl<'a> ScanRequest<'a> {
    /// All of `range`, now, as large a page as the server gives.
    #[must_use]
    pub const fn new(range: ScanRange<'a>) -> Self {
        Self {
            range,
            resume: b"",
            snapshot: SequenceNumber::ZERO,
            limit: 0,
            max_bytes: 0,
            keys_only: false,
            reverse: false,
        }
    }

    /// The lowest key to look at: the start of the range, or the resume key of a forward scan,
    /// whichever is later.
    #[must_use]
    pub fn first_key(&self) -> &'a [u8] {
        let start = match self.range {
            ScanRange::Range { start, .. } => start,
            ScanRange::Prefix(prefix) => prefix,
        };
        if self.reverse { start } else { start.max(self.resume) }
    }

    /// The exclusive upper bound of this page, `None` when there is none: the end of the range, or
    /// the resume key of a reverse scan, whichever is lower.
    #[must_use]
    pub fn end_key(&self) -> Option<Vec<u8>> {
        let end = match self.range {
            ScanRange::Range { end: b"", .. } => None,
            ScanRange::Range { end, .. } => Some(end.to_vec()),
            ScanRange::Prefix(prefix) => prefix_end(prefix),
        };
        if !self.reverse || self.resume.is_empty() {
            return end;
        }
        let resume = self.resume.to_vec();
        Some(end.map_or(resume.clone(), |end| end.min(resume)))
    }

    /// Entries in this page at most, after the server's own limit.
    #[must_use]
    pub fn effective_limit(&self) -> usize {
        match self.limit as usize {
            0 => MAX_SCAN_ENTRIES,
            n => n.min(MAX_SCAN_ENTRIES),
        }
    }

    /// Key and value bytes in this page at most, after the server's own limit.
    #[must_use]
    pub fn effective_max_bytes(&self) -> usize {
        match self.max_bytes as usize {
            0 => MAX_SCAN_BYTES,
            n => n.min(MAX_SCAN_BYTES),
        }
    }
}

/// Why a frame's body is not a request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum RequestError {
    /// An opcode this version does not know.
    #[error(
        "unknown request opcode {opcode:#04x}, known are 0x01 (HELLO) to {:#04x} ({})",
        Opcode::LAST.byte(),
        Opcode::LAST.name()
    )]
    UnknownOpcode { opcode: u8 },
    /// A frame of a peer.
    #[error(
        "opcode {opcode:#04x} is a frame between nodes (proto-spec/peer.md), but this port is for clients; nodes connect to \
         --peer-listen, port 7401 by default"
    )]
    PeerFrame { opcode: u8 },
    /// The body's bytes are not what the opcode asks for.
    #[error("{}: {source}", opcode.name())]
    Body { opcode: Opcode, source: BodyError },
    /// A flag that this opcode cannot have.
    #[error(
        "{}: flags {found:#06x}, but bit 1 (STALE) is for GET, MULTI_GET, SCAN, and TXN, and bit 2 (EXPLAIN) for these and PUT, \
         DELETE, and WRITE; bit 3 (DETAILS) is for GET and WATCH",
        opcode.name()
    )]
    Flags { opcode: Opcode, found: u16 },
    /// The body is not a batch that a client may send.
    #[error("{}: {source}", opcode.name())]
    Batch { opcode: Opcode, source: BatchError },
    /// A GET of an empty, too long, or reserved key.
    #[error("{}: {source}", opcode.name())]
    Key { opcode: Opcode, source: BatchError },
}

/// A [`RequestError`] without its opcode.
pub(super) enum Fault {
    Body(BodyError),
    Batch(BatchError),
    Key(BatchError),
}

impl From<BodyError> for Fault {
    fn from(error: BodyError) -> Self {
        Self::Body(error)
    }
}

impl RequestError {
    /// The error's code in the reply.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownOpcode { .. } => ErrorCode::UnknownOpcode,
            Self::PeerFrame { .. } => ErrorCode::WrongPort,
            Self::Body { .. } | Self::Flags { .. } => ErrorCode::BadRequest,
            Self::Batch { source, .. } | Self::Key { source, .. } => ErrorCode::of_batch(source),
        }
    }

    /// The reply to send with the request's opcode and id. The connection stays open.
    #[must_use]
    pub fn reply(&self) -> ErrorReply {
        let effect = match self {
            Self::UnknownOpcode { .. } | Self::PeerFrame { .. } => Effect::NotApplied,
            Self::Body { opcode, .. }
            | Self::Flags { opcode, .. }
            | Self::Batch { opcode, .. }
            | Self::Key { opcode, .. } => Effect::refused(*opcode),
        };
        ErrorReply::new(self.code(), effect, self.to_string())
    }
}

impl<'a> Request<'a> {
    /// Its opcode.
    #[must_use]
    pub const fn opcode(&self) -> Opcode {
        match self {
            Self::Hello(_) => Opcode::Hello,
            Self::Ping => Opcode::Ping,
            Self::Get { .. } | Self::StaleGet { .. } => Opcode::Get,
            Self::Write { opcode, .. } => *opcode,
            Self::Txn(_) | Self::StaleTxn(_) => Opcode::Txn,
            Self::Scan(_) | Self::StaleScan(_) => Opcode::Scan,
            Self::MultiGet(_) | Self::StaleMultiGet(_) => Opcode::MultiGet,
            Self::Status => Opcode::Status,
            Self::Stats => Opcode::Stats,
            Self::Register => Opcode::Register,
            Self::Members => Opcode::Members,
            Self::Regions => Opcode::Regions,
            Self::Admin(_) => Opcode::Admin,
            Self::Auth(_) => Opcode::Auth,
            Self::Users => Opcode::Users,
            Self::Trace(_) => Opcode::Trace,
            Self::Monitor(_) => Opcode::Monitor,
            Self::Watch { .. } => Opcode::Watch,
            Self::Lease(lease) => lease.opcode(),
        }
    }

    pub(crate) const fn is_stale(&self) -> bool {
        matches!(
            self,
            Self::StaleGet { .. } | Self::StaleScan(_) | Self::StaleMultiGet(_) | Self::StaleTxn(_)
        )
    }

    /// Whether it may have [`frame::FLAG_EXPLAIN`]: it reads or writes keys.
    #[must_use]
    pub const fn may_be_explained(&self) -> bool {
        matches!(
            self.opcode(),
            Opcode::Get
                | Opcode::MultiGet
                | Opcode::Scan
                | Opcode::Put
                | Opcode::Delete
                | Opcode::Write
                | Opcode::Txn
        )
    }

    /// Whether it may have [`frame::FLAG_DETAILS`].
    #[must_use]
    pub const fn has_details(&self) -> bool {
        matches!(self.opcode(), Opcode::Get | Opcode::Watch)
    }

    /// Decodes the body of a frame: as [`Request::decode`], and the flags that only some requests
    /// may have.
    pub fn decode_frame(header: &FrameHeader, body: &'a [u8]) -> Result<Self, RequestError> {
        let request = Self::decode(header.opcode, body)?;
        if header.flags & frame::FLAG_EXPLAIN != 0 && !request.may_be_explained()
            || header.flags & frame::FLAG_DETAILS != 0 && !request.has_details()
        {
            return Err(RequestError::Flags { opcode: request.opcode(), found: header.flags });
        }
        match request {
            _ if header.flags & frame::FLAG_STALE == 0 => Ok(request),
            Self::Get { key, snapshot } => Ok(Self::StaleGet { key, snapshot }),
            Self::Scan(scan) => Ok(Self::StaleScan(scan)),
            Self::MultiGet(keys) => Ok(Self::StaleMultiGet(keys)),
            Self::Txn(batch) => Ok(Self::StaleTxn(batch)),
            other => Err(RequestError::Flags { opcode: other.opcode(), found: header.flags }),
        }
    }

    /// Decodes the body of a frame with this opcode byte and no flag that changes its meaning.
    /// Borrows from `body`; copies and allocates nothing unless there is an error to describe.
    pub fn decode(opcode: u8, body: &'a [u8]) -> Result<Self, RequestError> {
        let opcode = match Opcode::from_u8(opcode) {
            Some(known) => known,
            None if PeerOpcode::from_u8(opcode).is_some() => {
                return Err(RequestError::PeerFrame { opcode });
            }
            None => return Err(RequestError::UnknownOpcode { opcode }),
        };
        Self::decode_body(opcode, &RequestReader { body }).map_err(|fault| match fault {
            Fault::Body(source) => RequestError::Body { opcode, source },
            Fault::Batch(source) => RequestError::Batch { opcode, source },
            Fault::Key(source) => RequestError::Key { opcode, source },
        })
    }

    fn decode_body(opcode: Opcode, r: &RequestReader<'a>) -> Result<Self, Fault> {
        let empty = |request| r.len_is(0, "0").map(|()| request);
        Ok(match opcode {
            Opcode::Put | Opcode::Delete | Opcode::Write => decode_write(opcode, r.body)?,
            Opcode::Txn => decode_txn(r.body)?,
            Opcode::Get => decode_get(r)?,
            Opcode::Scan => Self::Scan(decode_scan(r)?),
            Opcode::MultiGet => Self::MultiGet(MultiGetRequest::decode(r)?),
            Opcode::Hello => Self::Hello(decode_hello(r)?),
            Opcode::Ping => empty(Self::Ping)?,
            Opcode::Status => empty(Self::Status)?,
            Opcode::Stats => empty(Self::Stats)?,
            Opcode::Register => empty(Self::Register)?,
            Opcode::Members => empty(Self::Members)?,
            Opcode::Regions => empty(Self::Regions)?,
            Opcode::Users => empty(Self::Users)?,
            Opcode::Admin => Self::Admin(decode_admin(r)?),
            Opcode::Auth => Self::Auth(AuthRequest::decode(r)?),
            Opcode::Trace => Self::Trace(TraceRequest::decode(r)?),
            Opcode::Monitor => Self::Monitor(MonitorRequest::decode(r)?),
            Opcode::Watch => watch::decode_request(r)?,
            Opcode::LeaseGrant
            | Opcode::LeaseRevoke
            | Opcode::LeaseRenew
            | Opcode::LeaseGet
            | Opcode::LeaseList => Self::Lease(LeaseRequest::decode(opcode, r)?),
        })
    }

    /// Appends the request as a frame to `out`. `deadline_ms` 0 asks for the server's default. The
    /// caller keeps the lengths within the limits (the decoder at the other end checks them). Only
    /// the frame size is checked here.
    pub fn encode(
        &self,
        out: &mut Vec<u8>,
        request_id: u64,
        deadline_ms: u32,
    ) -> Result<(), EncodeTooLarge> {
        self.encode_with_flags(out, request_id, deadline_ms, 0)
    }

    /// As [`Request::encode`], with frame flags such as [`frame::FLAG_NO_CRC`].
    pub fn encode_with_flags(
        &self,
        out: &mut Vec<u8>,
        request_id: u64,
        deadline_ms: u32,
        flags: u16,
    ) -> Result<(), EncodeTooLarge> {
        let flags = if self.is_stale() { flags | frame::FLAG_STALE } else { flags };
        let open = frame::begin(out, self.opcode().byte(), flags, request_id, deadline_ms);
        match self {
            Self::Ping
            | Self::Status
            | Self::Stats
            | Self::Register
            | Self::Members
            | Self::Regions
            | Self::Users => {}
            Self::Auth(auth) => auth.encode(out),
            Self::Admin(admin) => encode_admin(out, admin),
            Self::Trace(what) => what.encode(out),
            Self::Monitor(wanted) => wanted.encode(out),
            Self::Lease(lease) => lease.encode(out),
            Self::Watch { from, wait_ms, max_bytes, start, end } => {
                put_u64s(out, [from.0]);
                put_u32s(out, [*wait_ms, *max_bytes]);
                put_u16s(out, [0, start.len() as u16, end.len() as u16, 0]);
                out.extend_from_slice(start);
                out.extend_from_slice(end);
            }
            Self::Get { key, snapshot } | Self::StaleGet { key, snapshot } => {
                out.extend_from_slice(&snapshot.0.to_be_bytes());
                out.extend_from_slice(key);
            }
            Self::Write { batch, .. } | Self::Txn(batch) | Self::StaleTxn(batch) => {
                out.extend_from_slice(batch.as_bytes())
            }
            Self::Hello(hello) => encode_hello(out, hello),
            Self::Scan(scan) | Self::StaleScan(scan) => encode_scan(out, scan),
            Self::MultiGet(keys) | Self::StaleMultiGet(keys) => keys.encode(out),
        }
        open.finish(out)
    }
}

fn decode_write(opcode: Opcode, body: &[u8]) -> Result<Request<'_>, Fault> {
    let batch = BatchRef::parse(body).map_err(Fault::Batch)?;
    batch.check_user().map_err(Fault::Batch)?;
    if opcode != Opcode::Write {
        let mut ops = batch.ops();
        let right_kind = matches!(
            (opcode, ops.next()),
            (Opcode::Put, Some(Op::Put { .. })) | (Opcode::Delete, Some(Op::Delete { .. }))
        );
        if batch.len() != 1 || !right_kind {
            let expected = "exactly one, of the kind that the opcode names (use WRITE for others)";
            return Err(bad("operations in the batch", 4, expected, batch.len()).into());
        }
    }
    Ok(Request::Write { opcode, batch })
}

fn decode_txn(body: &[u8]) -> Result<Request<'_>, Fault> {
    let batch = BatchRef::parse(body).map_err(Fault::Batch)?;
    if !batch.is_txn() {
        let expected = "exactly one, a transaction (use WRITE for others)";
        return Err(bad("operations in the batch", 4, expected, batch.len()).into());
    }
    Ok(Request::Txn(batch))
}

fn decode_get<'a>(r: &RequestReader<'a>) -> Result<Request<'a>, Fault> {
    r.len_at_least(8, "a snapshot (8 bytes) and a key")?;
    let snapshot = r.snapshot("snapshot")?;
    let key = &r.body[8..];
    match check_key(key) {
        Err(source) if !is_request(key) => Err(Fault::Key(source)),
        _ => Ok(Request::Get { key, snapshot }),
    }
}

/// Whether a reserved key stands for a request of its own.
fn is_request(key: &[u8]) -> bool {
    BackupRead::of_key(key).is_some()
        || ArchiveRead::of_key(key).is_some()
        || Query::of_key(key).is_some()
}

fn decode_hello<'a>(r: &RequestReader<'a>) -> Result<HelloRequest<'a>, BodyError> {
    r.len_at_least(HELLO_FIXED_BYTES, "at least 8 bytes")?;
    let name_len = r.len16(2, "name length", ..=MAX_NAME_BYTES, "at most 255")?;
    let cluster_len = r.len16(4, "cluster length", ..=MAX_NAME_BYTES, "at most 255")?;
    let flags = r.len16(6, "flags", 0..=1, "0 or 1")?;
    let texts_len = r.body.len() - HELLO_FIXED_BYTES;
    if texts_len != name_len + cluster_len {
        return Err(bad("text bytes", 8, "the two lengths added", texts_len));
    }
    Ok(HelloRequest {
        min_version: r.body[0],
        max_version: r.body[1],
        name: r.text(8, name_len, "name")?,
        cluster: r.text(8 + name_len, cluster_len, "cluster")?,
        redirect: flags == 1,
    })
}

fn encode_hello(out: &mut Vec<u8>, hello: &HelloRequest<'_>) {
    out.extend_from_slice(&[hello.min_version, hello.max_version]);
    put_u16s(out, [hello.name.len() as u16, hello.cluster.len() as u16, hello.redirect.into()]);
    out.extend_from_slice(hello.name.as_bytes());
    out.extend_from_slice(hello.cluster.as_bytes());
}

fn decode_scan<'a>(r: &RequestReader<'a>) -> Result<ScanRequest<'a>, BodyError> {
    r.len_at_least(SCAN_FIXED_BYTES, "at least 24 bytes")?;
    let snapshot = r.snapshot("snapshot")?;
    let flags = r.u16(16);
    if flags & !SCAN_KNOWN_FLAGS != 0 {
        return Err(bad("flags", 16, "bits 0 (keys only), 1 (prefix), and 2 (reverse)", flags));
    }
    let prefix = flags & SCAN_PREFIX != 0;
    let start_len = r.len16(18, "start length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let end_len = r.len16(20, "end length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let resume_len = r.len16(22, "resume length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let rest = &r.body[SCAN_FIXED_BYTES..];
    if prefix && end_len != 0 {
        return Err(bad("end length", 20, "0 with the prefix flag", end_len));
    }
    if rest.len() != start_len + end_len + resume_len {
        return Err(bad("key bytes", 24, "the three lengths added", rest.len()));
    }
    let (start, rest) = rest.split_at(start_len);
    let (end, resume) = rest.split_at(end_len);
    Ok(ScanRequest {
        range: if prefix { ScanRange::Prefix(start) } else { ScanRange::Range { start, end } },
        resume,
        snapshot,
        limit: r.u32(8),
        max_bytes: r.u32(12),
        keys_only: flags & SCAN_KEYS_ONLY != 0,
        reverse: flags & SCAN_REVERSE != 0,
    })
}

fn encode_scan(out: &mut Vec<u8>, scan: &ScanRequest<'_>) {
    let (start, end, prefix) = match scan.range {
        ScanRange::Range { start, end } => (start, end, 0),
        ScanRange::Prefix(prefix) => (prefix, &b""[..], SCAN_PREFIX),
    };
    let flag = |on, flag| if on { flag } else { 0 };
    let flags = prefix | flag(scan.keys_only, SCAN_KEYS_ONLY) | flag(scan.reverse, SCAN_REVERSE);
    put_u64s(out, [scan.snapshot.0]);
    put_u32s(out, [scan.limit, scan.max_bytes]);
    put_u16s(out, [flags, start.len() as u16, end.len() as u16, scan.resume.len() as u16]);
    out.extend_from_slice(start);
    out.extend_from_slice(end);
    out.extend_from_slice(scan.resume);
}

fn decode_admin<'a>(r: &RequestReader<'a>) -> Result<AdminRequest<'a>, BodyError> {
    r.len_at_least(ADMIN_FIXED_BYTES, "at least 16 bytes")?;
    let kind = r.body[0];
    r.reserved(1..6)?;
    let (lengths, expected) = match kind {
        ADMIN_ADD | ADMIN_DISCONNECT => (1..=MAX_ADDRESS_BYTES, "1 to 260"),
        ADMIN_COMPACT => (0..=2 * MAX_KEY_BYTES, "at most two keys of 8192 bytes"),
        ADMIN_CHECKPOINT => (1..=MAX_CHECKPOINT_PATH_BYTES, "1 to 1024"),
        ADMIN_ACCESS => (1..=MAX_ACCESS_CHANGE_BYTES, "the bytes of a change of users"),
        ADMIN_PROMOTE | ADMIN_REMOVE | ADMIN_TRANSFER | ADMIN_VERIFY | ADMIN_TRIM_HISTORY => (
            0..=0,
            "0, only an added node has an address, a checkpoint a path, and a compaction keys",
        ),
        _ => (0..=usize::MAX, "any"),
    };
    let len = r.len16(6, "address length", lengths, expected)?;
    let content = &r.body[ADMIN_FIXED_BYTES..];
    if content.len() != len {
        return Err(bad("address bytes", 16, "as many as the length says", content.len()));
    }

    let number = r.u64(8);
    if let Some(request) = RegionRequest::decode(kind, number, content)? {
        return Ok(AdminRequest::Region(request));
    }
    let node = NodeId(number);
    let text = |field| r.line(ADMIN_FIXED_BYTES, len, field);
    let address = || match content.iter().position(|byte| !byte.is_ascii_graphic()) {
        None => text("address"),
        Some(at) => Err(bad("address", 16 + at, "printable ASCII without spaces", content[at])),
    };
    match (kind, number) {
        (ADMIN_ADD | ADMIN_PROMOTE | ADMIN_REMOVE, 0) => Err(bad("node", 8, "not 0", 0)),
        (ADMIN_ADD, _) => Ok(AdminRequest::Add { node, peer_address: address()? }),
        (ADMIN_PROMOTE, _) => Ok(AdminRequest::Promote(node)),
        (ADMIN_REMOVE, _) => Ok(AdminRequest::Remove(node)),
        (ADMIN_TRANSFER, _) => Ok(AdminRequest::Transfer((number != 0).then_some(node))),
        (ADMIN_CHECKPOINT, 0) => Ok(AdminRequest::Checkpoint { dir: text("path")? }),
        (ADMIN_CHECKPOINT, _) => {
            let expected = "0, because the node that receives the request makes the checkpoint";
            Err(bad("node", 8, expected, 1))
        }
        (ADMIN_VERIFY, rate) => Ok(AdminRequest::Verify { rate }),
        (ADMIN_COMPACT, start_len) => decode_compact(content, start_len),
        (ADMIN_ACCESS, 0) => Ok(AdminRequest::Access(Secret(content))),
        (ADMIN_ACCESS, _) => Err(bad("node", 8, "0, because users belong to the whole cluster", 1)),
        (ADMIN_TRIM_HISTORY, 1..) if number <= SequenceNumber::MAX.0 => {
            Ok(AdminRequest::TrimHistory(SequenceNumber(number)))
        }
        (ADMIN_TRIM_HISTORY, _) => Err(bad("sequence number", 8, "from 1 to 2^56 - 1", number)),
        (ADMIN_DISCONNECT, BY_ADDRESS) => {
            Ok(AdminRequest::Disconnect(ClientFilter::Address(address()?)))
        }
        (ADMIN_DISCONNECT, BY_USER) => {
            Ok(AdminRequest::Disconnect(ClientFilter::User(text("user")?)))
        }
        (ADMIN_DISCONNECT, _) => Err(bad("filter", 8, "1 (address) or 2 (user)", number)),
        _ => {
            let expected = "1 (add), 2 (promote), 3 (remove), 4 (transfer), 5 (checkpoint), 6 (verify), 7 (compact), 8 (users), 9 (trim history), 10 (disconnect), or 11 to 16 (regions)";
            Err(bad("kind", 0, expected, kind))
        }
    }
}

fn decode_compact(keys: &[u8], start_len: u64) -> Result<AdminRequest<'_>, BodyError> {
    let split = usize::try_from(start_len).ok().and_then(|len| keys.split_at_checked(len));
    let Some((start, end)) = split else {
        let expected = "the length of START, at most that of both keys";
        return Err(bad("length of START", 8, expected, start_len.min(1 << 32)));
    };
    if let Some(key) = [start, end].into_iter().find(|key| key.len() > MAX_KEY_BYTES) {
        return Err(bad("key", ADMIN_FIXED_BYTES, "a key of at most 8192 bytes", key.len()));
    }
    if !end.is_empty() && end <= start {
        return Err(bad("END", ADMIN_FIXED_BYTES + start.len(), "a key after START", end.len()));
    }
    Ok(AdminRequest::Compact { start, end })
}

fn encode_admin(out: &mut Vec<u8>, admin: &AdminRequest<'_>) {
    let (kind, number, content): (u8, u64, &[u8]) = match *admin {
        AdminRequest::Region(request) => return request.encode(out),
        AdminRequest::Compact { start, end } => {
            (ADMIN_COMPACT, start.len() as u64, &[start, end].concat())
        }
        AdminRequest::Access(Secret(change)) => (ADMIN_ACCESS, 0, change),
        AdminRequest::Add { node, peer_address } => (ADMIN_ADD, node.0, peer_address.as_bytes()),
        AdminRequest::Promote(node) => (ADMIN_PROMOTE, node.0, b""),
        AdminRequest::Remove(node) => (ADMIN_REMOVE, node.0, b""),
        AdminRequest::Transfer(to) => (ADMIN_TRANSFER, to.unwrap_or(NodeId::ZERO).0, b""),
        AdminRequest::Checkpoint { dir } => (ADMIN_CHECKPOINT, 0, dir.as_bytes()),
        AdminRequest::Verify { rate } => (ADMIN_VERIFY, rate, b""),
        AdminRequest::TrimHistory(floor) => (ADMIN_TRIM_HISTORY, floor.0, b""),
        AdminRequest::Disconnect(filter) => match filter {
            ClientFilter::Address(address) => (ADMIN_DISCONNECT, BY_ADDRESS, address.as_bytes()),
            ClientFilter::User(name) => (ADMIN_DISCONNECT, BY_USER, name.as_bytes()),
        },
    };
    put_admin(out, kind, number, content);
}

pub(super) fn put_admin(out: &mut Vec<u8>, kind: u8, number: u64, content: &[u8]) {
    put_u16s(out, [u16::from(kind) << 8, 0, 0, content.len() as u16]);
    put_u64s(out, [number]);
    out.extend_from_slice(content);
}
