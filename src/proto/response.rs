//! Reply bodies, encoded and decoded by hand. Their fields: `layout/client.rs`; worked hex:
//! `proto-spec/client.md`.

use super::body::{
    BodyError, MAX_BOUND_BYTES, Reader, bad, padding, put_padded, put_u16s, put_u32s, put_u64s,
};
use super::error::{ConditionFailed, Effect, ErrorCode, ErrorReply};
use super::frame::{self, FLAG_DETAILS, FLAG_EXPLAIN, FLAG_STALE, FrameHeader};
use super::lease::LeaseReply;
use super::multi_get::MultiGetReply;
use super::request::MAX_NAME_BYTES;
use super::{CONNECTION_OPCODE, Opcode, REPLY_BIT, watch};
use beachdb_base::batch::BatchError;
use beachdb_base::change::Changes;
use beachdb_base::conditions::FailedCondition;
use beachdb_base::limits::MAX_ADDRESS_BYTES;
use beachdb_base::region::Region;
use beachdb_base::txn::TxnResult;
use beachdb_base::{LogIndex, NodeId, RegionId, SequenceNumber};
use bytes::Bytes;

const SCAN_FIXED_BYTES: usize = 24;
const ENTRY_FIXED_BYTES: usize = 16;
const HELLO_FIXED_BYTES: usize = 64;
const ERROR_FIXED_BYTES: usize = 8;
const STALE_FIXED_BYTES: usize = 16;
const CONDITION_FAILED_BYTES: usize = 32;
/// The age of a state that was never known to be fresh.
const NEVER: u64 = u64::MAX;
const SCAN_KEYS_ONLY: u16 = 0x0001;

/// A reply; bytes in it are slices of the receive buffer, or of the memtable or block they come
/// from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// To HELLO.
    Hello(HelloReply),
    /// To PING.
    Pong,
    /// To GET: the key has a value.
    Value {
        /// The sequence number of the operation that set it.
        seq: SequenceNumber,
        /// The last operation applied when it was read (the snapshot, when one was named).
        applied: SequenceNumber,
        /// The value.
        value: Bytes,
    },
    /// To GET: the key has no value.
    NotFound {
        /// The last operation applied when it was read (the snapshot, when one was named).
        applied: SequenceNumber,
    },
    /// To PUT, DELETE, WRITE: committed, applied, and durable on a majority. To ADMIN: the command
    /// is done. A membership change returns its own log entry. A leadership transfer has none, and
    /// returns the last applied entry.
    Written {
        /// The log entry that holds the batch.
        index: LogIndex,
        /// The sequence number of its first operation.
        first_seq: SequenceNumber,
        /// The sequence number of its last operation.
        last_seq: SequenceNumber,
    },
    /// To SCAN.
    Scan(ScanReply),
    /// To MULTI_GET.
    Values(MultiGetReply),
    /// To GET, MULTI_GET, SCAN, and TXN with flag STALE: the answer, and how old it is.
    Stale {
        /// How old.
        staleness: Staleness,
        /// A `Value`, `NotFound`, `Values`, `Scan`, or `Txn`.
        answer: Box<Response>,
    },
    /// To GET and WATCH with flag DETAILS, if the answer has any.
    Detailed {
        /// The lease of a value, or the last sequence numbers of the changes' batches.
        details: Vec<u64>,
        /// A `Value` or `Changes`.
        answer: Box<Response>,
    },
    /// To STATUS: a JSON document.
    Status(String),
    /// To STATS: a JSON document.
    Stats(String),
    /// To MEMBERS: a JSON document.
    Members(String),
    /// To REGIONS: a JSON document, which [`RegionsReply`](crate::RegionsReply) reads.
    Regions(String),
    /// To AUTH: the name and the token are correct.
    LoggedIn,
    /// To USERS: a JSON document.
    Users(String),
    /// To TRACE: a document, of the kind that was asked for.
    Trace(Bytes),
    /// To MONITOR: a JSON document.
    Monitor(String),
    /// To REGISTER: the session has begun, durable on a majority.
    Registered(Registered),
    /// To TXN: as [`Response::Written`], with what the operations found.
    Txn(TxnResult),
    /// To WATCH. Without changes: there are none up to `changes.through`.
    Changes {
        /// The first sequence number that a WATCH can ask for.
        floor: SequenceNumber,
        /// The changes, and the sequence number up to which they are complete. The next request
        /// asks for the one after it.
        changes: Changes,
    },
    /// To LEASE_GRANT, LEASE_RENEW, LEASE_GET, and LEASE_LIST. LEASE_REVOKE gets
    /// [`Response::Written`].
    Leases(LeaseReply),
    /// To anything.
    Error(ErrorReply),
}

/// How old the state is that a read saw.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Staleness {
    /// Every log entry up to this one is applied.
    pub applied_index: LogIndex,
    /// Milliseconds since the node last knew that it had applied everything that its leader had
    /// committed; `None`: it has not known that since it started.
    pub age_ms: Option<u64>,
}

/// A session that has begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Registered {
    /// The id to write under: the index of the log entry.
    pub client_id: u64,
    /// The last operation applied when it began.
    pub applied: SequenceNumber,
    /// The most writes whose outcomes the client may wait for at once. A sequence this far above
    /// *acked below* is refused.
    pub window: u32,
}

/// What the server says about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HelloReply {
    /// The version to speak from here on.
    pub version: u8,
    /// The node that answers.
    pub node_id: NodeId,
    /// Largest frame, header included.
    pub max_frame_bytes: u32,
    /// Longest key.
    pub max_key_bytes: u32,
    /// Longest value.
    pub max_value_bytes: u32,
    /// Largest encoded batch.
    pub max_batch_bytes: u32,
    /// Most operations in a batch.
    pub max_batch_ops: u32,
    /// Most requests in flight on this connection; with more the server stops reading for a while.
    pub max_in_flight: u32,
    /// Most key and value bytes in a scan's page.
    pub max_scan_bytes: u32,
    /// The deadline of a request that names none.
    pub default_deadline_ms: u32,
    /// A longer deadline is cut to this.
    pub max_deadline_ms: u32,
    /// A connection silent for this long is closed; 0 = never.
    pub idle_timeout_ms: u32,
    /// A scan's snapshot not used for this long is released.
    pub snapshot_ttl_ms: u32,
    /// The cluster's id.
    pub cluster: String,
    /// The server's program and version, `beachd 0.1.0`. After a split, it also names the region:
    /// `beachd 0.1.0 region 2`.
    pub server: String,
}

impl HelloReply {
    /// The region that this port serves; `None` if the cluster was never split. It is 0 while a new
    /// replica does not know its region.
    #[must_use]
    pub fn region(&self) -> Option<RegionId> {
        self.server.rsplit_once(" region ")?.1.parse().ok().map(RegionId)
    }

    /// The same reply from a port that serves `region`.
    #[must_use]
    pub fn in_region(self, region: RegionId) -> Self {
        Self { server: format!("{} region {region}", self.server), ..self }
    }

    /// The limits compiled in; `idle_timeout_ms` is a setting of the server.
    #[must_use]
    pub fn with_limits(node_id: NodeId, cluster: &str, idle_timeout_ms: u32) -> Self {
        use beachdb_base::limits as l;
        Self {
            version: super::PROTOCOL_VERSION,
            node_id,
            max_frame_bytes: l::MAX_FRAME_BYTES as u32,
            max_key_bytes: l::MAX_KEY_BYTES as u32,
            max_value_bytes: l::MAX_VALUE_BYTES as u32,
            max_batch_bytes: l::MAX_BATCH_BYTES as u32,
            max_batch_ops: l::MAX_BATCH_OPS as u32,
            max_in_flight: l::MAX_CONNECTION_IN_FLIGHT as u32,
            max_scan_bytes: l::MAX_SCAN_BYTES as u32,
            default_deadline_ms: l::DEFAULT_DEADLINE_MS as u32,
            max_deadline_ms: l::MAX_DEADLINE_MS as u32,
            idle_timeout_ms,
            snapshot_ttl_ms: l::WIRE_SNAPSHOT_TTL_MS as u32,
            cluster: cluster.to_owned(),
            server: format!("beachd {}", beachdb_base::VERSION),
        }
    }
}

/// One page of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanReply {
    /// The sequence number the page was read at; name it in the request for the next page.
    pub snapshot: SequenceNumber,
    /// The last operation applied when the page was read.
    pub applied: SequenceNumber,
    /// The values were left out, as asked.
    pub keys_only: bool,
    /// The entries in ascending key order, or descending for a reverse scan.
    pub entries: Vec<ScanEntry>,
    /// Where the next page begins: at or after this key, or before it in a reverse scan. It is
    /// `None` if the range is exhausted.
    pub resume: Option<Vec<u8>>,
}

/// One key of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanEntry {
    /// The key.
    pub key: Bytes,
    /// The sequence number of the operation that set it.
    pub seq: SequenceNumber,
    /// The value; empty when only keys were asked for.
    pub value: Bytes,
}

/// Why a frame is not a reply to the request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("reply {opcode:#04x}: {source}")]
#[expect(missing_docs, reason = "the message describes the fields")]
pub struct ResponseError {
    pub opcode: u8,
    pub source: BodyError,
}

impl Response {
    /// Appends the reply as a frame to `out`. `opcode` is the request's byte (known or not), or
    /// [`CONNECTION_OPCODE`]. A reply that does not fit in a frame becomes an `INTERNAL` error, so
    /// that the client always gets an answer.
    pub fn encode(&self, out: &mut Vec<u8>, opcode: u8, request_id: u64) {
        let status = match self {
            Self::Error(error) => error.code.status(),
            _ => 0,
        };
        let open = frame::begin(out, opcode | REPLY_BIT, self.flags(), request_id, status);
        self.encode_body(out);
        if let Err(too_large) = open.finish(out) {
            let effect = match self {
                Self::Written { .. } | Self::Registered(_) | Self::Txn(_) => Effect::Applied,
                Self::Error(error) => error.effect,
                _ => Effect::None,
            };
            let message = format!("the reply does not fit: {too_large}");
            Self::Error(ErrorReply::new(ErrorCode::Internal, effect, message))
                .encode(out, opcode, request_id);
        }
    }

    fn flags(&self) -> u16 {
        match self {
            Self::Stale { answer, .. } => FLAG_STALE | answer.flags(),
            Self::Detailed { .. } => FLAG_DETAILS,
            _ => 0,
        }
    }

    /// The same answer with these details, unless there are none.
    #[must_use]
    pub fn with_details(self, details: Vec<u64>) -> Self {
        if details.is_empty() { self } else { Self::Detailed { details, answer: self.into() } }
    }

    /// The answer without its details.
    #[must_use]
    pub fn plain(&self) -> &Self {
        if let Self::Detailed { answer, .. } = self { answer } else { self }
    }

    /// Removes the details, even from a stale answer, and returns them.
    pub fn take_details(&mut self) -> Vec<u64> {
        match self {
            Self::Stale { answer, .. } => answer.take_details(),
            Self::Detailed { details, answer } => {
                let details = std::mem::take(details);
                *self = std::mem::replace(answer, Self::Pong);
                details
            }
            _ => Vec::new(),
        }
    }

    fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Pong | Self::LoggedIn => {}
            Self::Value { seq, applied, value } => {
                put_u64s(out, [seq.0, applied.0]);
                out.extend_from_slice(value);
            }
            Self::NotFound { applied } => put_u64s(out, [0, applied.0]),
            Self::Stale { staleness, answer } => {
                let age_ms = staleness.age_ms.unwrap_or(NEVER);
                put_u64s(out, [staleness.applied_index.0, age_ms]);
                answer.encode_body(out);
            }
            Self::Detailed { details, answer } => {
                put_u32s(out, [details.len() as u32, 0]);
                out.extend(details.iter().flat_map(|number| number.to_be_bytes()));
                answer.encode_body(out);
            }
            Self::Written { index, first_seq, last_seq } => {
                put_u64s(out, [index.0, first_seq.0, last_seq.0]);
            }
            Self::Registered(session) => {
                put_u64s(out, [session.client_id, session.applied.0]);
                put_u32s(out, [session.window, 0]);
            }
            Self::Scan(scan) => encode_scan(out, scan),
            Self::Values(values) => values.encode(out),
            Self::Txn(result) => result.encode(out),
            Self::Changes { floor, changes } => watch::encode_reply(out, *floor, changes),
            Self::Leases(leases) => leases.encode(out),
            Self::Hello(hello) => encode_hello(out, hello),
            Self::Status(json) | Self::Stats(json) | Self::Members(json) | Self::Users(json) => {
                out.extend_from_slice(json.as_bytes())
            }
            Self::Trace(document) => out.extend_from_slice(document),
            Self::Monitor(json) | Self::Regions(json) => out.extend_from_slice(json.as_bytes()),
            Self::Error(error) => {
                out.extend_from_slice(&error.retry_after_ms.to_be_bytes());
                out.extend_from_slice(&[error.effect as u8, 0]);
                let leader = error.wire_leader();
                out.extend_from_slice(&(leader.len() as u16).to_be_bytes());
                out.extend_from_slice(leader.as_bytes());
                if error.code == ErrorCode::ConditionFailed {
                    let at = error.condition.as_deref().copied().unwrap_or_default();
                    encode_condition_failed(out, at);
                }
                if error.code == ErrorCode::Moved {
                    let owner = error.owner.as_deref().map(Region::to_bytes).unwrap_or_default();
                    out.extend_from_slice(&(owner.len() as u16).to_be_bytes());
                    out.extend_from_slice(&owner);
                }
                out.extend_from_slice(error.wire_message().as_bytes());
            }
        }
    }

    /// Decodes a reply frame. Slices `body`, copies no value. A status this version does not know
    /// becomes [`ErrorCode::Internal`] with the number in the message, so that newer servers can be
    /// understood.
    pub fn decode(header: &FrameHeader, body: &Bytes) -> Result<Self, ResponseError> {
        Self::decode_body(header, body)
            .map_err(|source| ResponseError { opcode: header.opcode, source })
    }

    fn decode_body(header: &FrameHeader, body: &Bytes) -> Result<Self, BodyError> {
        let r = Reader { body };
        if header.flags & FLAG_EXPLAIN != 0 {
            return Err(bad("frame flags", 0, "no EXPLAIN in a reply", header.flags));
        }
        if header.flags & FLAG_STALE != 0 {
            return decode_stale(header, &r);
        }
        if header.flags & FLAG_DETAILS != 0 {
            return decode_detailed(header, &r);
        }
        if header.word != 0 {
            return decode_error(&r, header.word).map(Self::Error);
        }
        let opcode = match header.opcode & REPLY_BIT {
            0 => None,
            _ => Opcode::from_u8(header.opcode & !REPLY_BIT),
        };
        let document = || r.text(0, body.len(), "document").map(str::to_owned);
        match opcode {
            Some(Opcode::Ping) => r.len_is(0, "0").map(|()| Self::Pong),
            Some(Opcode::Auth) => r.len_is(0, "0").map(|()| Self::LoggedIn),
            Some(Opcode::Users) => document().map(Self::Users),
            Some(Opcode::Get) => decode_get(&r),
            Some(
                Opcode::Put | Opcode::Delete | Opcode::Write | Opcode::Admin | Opcode::LeaseRevoke,
            ) => decode_written(&r),
            Some(Opcode::Txn) => decode_txn(&r).map(Self::Txn),
            Some(Opcode::Watch) => {
                watch::decode_reply(&r).map(|(floor, changes)| Self::Changes { floor, changes })
            }
            Some(
                Opcode::LeaseGrant | Opcode::LeaseRenew | Opcode::LeaseGet | Opcode::LeaseList,
            ) => LeaseReply::decode(&r).map(Self::Leases),
            Some(Opcode::Scan) => decode_scan(&r).map(Self::Scan),
            Some(Opcode::MultiGet) => MultiGetReply::decode(&r).map(Self::Values),
            Some(Opcode::Hello) => decode_hello(&r).map(Self::Hello),
            Some(Opcode::Status) => document().map(Self::Status),
            Some(Opcode::Stats) => document().map(Self::Stats),
            Some(Opcode::Members) => document().map(Self::Members),
            Some(Opcode::Regions) => document().map(Self::Regions),
            Some(Opcode::Trace) => Ok(Self::Trace(body.clone())),
            Some(Opcode::Monitor) => document().map(Self::Monitor),
            Some(Opcode::Register) => decode_registered(&r).map(Self::Registered),
            None => Err(bad("opcode", 0, "a reply's", header.opcode)),
        }
    }
}

fn decode_stale(header: &FrameHeader, r: &Reader<'_>) -> Result<Response, BodyError> {
    let reads = [Opcode::Get, Opcode::MultiGet, Opcode::Scan, Opcode::Txn]
        .map(|opcode| opcode.byte() | REPLY_BIT);
    if header.word != 0 || !reads.contains(&header.opcode) {
        let expected = "flag STALE only on a reply to GET, MULTI_GET, SCAN, or TXN";
        return Err(bad("frame flags", 0, expected, header.flags));
    }
    r.len_at_least(STALE_FIXED_BYTES, "at least 16 more with flag STALE")?;
    let applied_index = LogIndex(r.u64(0));
    let age_ms = r.u64(8);
    let plain = FrameHeader { flags: header.flags & !FLAG_STALE, ..*header };
    let answer = Response::decode_body(&plain, &r.body.slice(STALE_FIXED_BYTES..));
    let answer = answer
        .map_err(|e| BodyError { offset: e.offset.saturating_add(STALE_FIXED_BYTES), ..e })?;
    let age_ms = (age_ms != NEVER).then_some(age_ms);
    Ok(Response::Stale { staleness: Staleness { applied_index, age_ms }, answer: Box::new(answer) })
}

fn decode_detailed(header: &FrameHeader, r: &Reader<'_>) -> Result<Response, BodyError> {
    let opcodes = [Opcode::Get, Opcode::Watch].map(|opcode| opcode.byte() | REPLY_BIT);
    if header.word != 0 || !opcodes.contains(&header.opcode) {
        let expected = "flag DETAILS only on a reply to GET or WATCH";
        return Err(bad("frame flags", 0, expected, header.flags));
    }
    r.len_at_least(8, "at least 8 more with flag DETAILS")?;
    let count = r.u32(0) as usize;
    if count == 0 || count >= r.body.len() / 8 || r.u32(4) != 0 {
        return Err(bad("details", 0, "the number of those in the body, and 0", r.u64(0)));
    }

    let end = 8 + 8 * count;
    let plain = FrameHeader { flags: header.flags & !FLAG_DETAILS, ..*header };
    let answer = Response::decode_body(&plain, &r.body.slice(end..))
        .map_err(|e| BodyError { offset: e.offset.saturating_add(end), ..e })?;
    Ok(answer.with_details((8..end).step_by(8).map(|at| r.u64(at)).collect()))
}

/// Encodes an error that answers no request in particular; the connection is closed after it.
pub fn encode_connection_error(out: &mut Vec<u8>, request_id: u64, error: &ErrorReply) {
    Response::Error(error.clone()).encode(out, CONNECTION_OPCODE, request_id);
}

fn encode_scan(out: &mut Vec<u8>, scan: &ScanReply) {
    let resume = scan.resume.as_deref().unwrap_or_default();
    put_u64s(out, [scan.snapshot.0, scan.applied.0]);
    put_u32s(out, [scan.entries.len() as u32]);
    put_u16s(out, [if scan.keys_only { SCAN_KEYS_ONLY } else { 0 }, resume.len() as u16]);
    put_padded(out, resume, resume.len());
    for entry in &scan.entries {
        put_u64s(out, [entry.seq.0]);
        put_u32s(out, [entry.key.len() as u32, entry.value.len() as u32]);
        out.extend_from_slice(&entry.key);
        put_padded(out, &entry.value, entry.key.len() + entry.value.len());
    }
}

fn encode_hello(out: &mut Vec<u8>, h: &HelloReply) {
    out.extend_from_slice(&[h.version, 0, 0, 0]);
    for word in [
        h.max_frame_bytes,
        h.max_key_bytes,
        h.max_value_bytes,
        h.max_batch_bytes,
        h.max_batch_ops,
        h.max_in_flight,
        h.max_scan_bytes,
        h.default_deadline_ms,
        h.max_deadline_ms,
        h.idle_timeout_ms,
        h.snapshot_ttl_ms,
    ] {
        out.extend_from_slice(&word.to_be_bytes());
    }
    put_u64s(out, [h.node_id.0]);
    put_u16s(out, [h.cluster.len() as u16, h.server.len() as u16, 0, 0]);
    out.extend_from_slice(h.cluster.as_bytes());
    out.extend_from_slice(h.server.as_bytes());
}

fn decode_get(r: &Reader<'_>) -> Result<Response, BodyError> {
    r.len_at_least(16, "at least 16")?;
    let seq = r.seq(0, "sequence")?;
    let applied = r.seq(8, "applied")?;
    if seq == SequenceNumber::ZERO {
        r.len_is(16, "16 when the key was not found")?;
        return Ok(Response::NotFound { applied });
    }
    Ok(Response::Value { seq, applied, value: r.body.slice(16..) })
}

fn decode_written(r: &Reader<'_>) -> Result<Response, BodyError> {
    r.len_is(24, "24")?;
    let first_seq = r.seq(8, "first sequence")?;
    let last_seq = r.seq(16, "last sequence")?;
    // A batch with only conditions has no operations, so its first sequence number is one more than
    // its last.
    if last_seq.next() < first_seq {
        return Err(bad("last sequence", 16, "at least one below the first", last_seq.0));
    }
    Ok(Response::Written { index: LogIndex(r.u64(0)), first_seq, last_seq })
}

fn decode_txn(r: &Reader<'_>) -> Result<TxnResult, BodyError> {
    let expected = "the result of a transaction";
    TxnResult::decode(r.body).map_err(|e| match e {
        BatchError::Truncated { offset } => bad("body length", 0, expected, offset),
        BatchError::TrailingBytes { extra } => {
            bad("body length", r.body.len() - extra, "nothing after the result", extra)
        }
        BatchError::TxnField { field, found, offset } => {
            bad(field, offset, "only known bits", found)
        }
        BatchError::UnknownKind { kind, offset } => {
            bad("result", offset, "that of an operation", kind)
        }
        BatchError::BadLength { offset } => bad("number", offset, "a canonical varint", 0),
        _ => bad("result", 0, expected, r.body.len()),
    })
}

fn decode_registered(r: &Reader<'_>) -> Result<Registered, BodyError> {
    r.len_is(24, "24")?;
    let client_id = r.u64(0);
    let applied = r.seq(8, "applied")?;
    if client_id == 0 {
        return Err(bad("client id", 0, "not 0", 0));
    }
    let window = r.len32(16, "window", 1.., "not 0")? as u32;
    r.zero(20, 4, "reserved")?;
    Ok(Registered { client_id, applied, window })
}

fn decode_error(r: &Reader<'_>, status: u32) -> Result<ErrorReply, BodyError> {
    r.len_at_least(ERROR_FIXED_BYTES, "at least 8")?;
    let Some(effect) = Effect::from_u8(r.body[4]) else {
        return Err(bad("effect", 4, "0 to 3", r.body[4]));
    };
    r.zero(5, 1, "reserved")?;
    let leader_len = r.len16(6, "leader's address length", ..=MAX_ADDRESS_BYTES, "at most 260")?;
    let mut message_at = ERROR_FIXED_BYTES + leader_len;
    r.len_at_least(message_at, "room for the leader's address")?;
    let address = &r.body[ERROR_FIXED_BYTES..message_at];
    if let Some(at) = address.iter().position(|byte| !byte.is_ascii_graphic()) {
        return Err(bad(
            "leader's address",
            ERROR_FIXED_BYTES + at,
            "printable ASCII",
            address[at],
        ));
    }
    let leader = r.text(ERROR_FIXED_BYTES, leader_len, "leader's address")?.to_owned();

    let code = ErrorCode::from_u32(status);
    let mut error = ErrorReply::new(code.unwrap_or(ErrorCode::Internal), effect, "");
    match code {
        Some(ErrorCode::ConditionFailed) => {
            error.condition = Some(Box::new(decode_condition_failed(r, message_at)?));
            message_at += CONDITION_FAILED_BYTES;
        }
        Some(ErrorCode::Moved) => (error.owner, message_at) = decode_owner(r, message_at)?,
        Some(_) => {}
        None => error.message = format!("status {status}, unknown to this client: "),
    }
    error.message += r.text(message_at, r.body.len() - message_at, "message")?;
    Ok(ErrorReply { retry_after_ms: r.u32(0), leader, ..error })
}

/// The region in `MOVED`, and where it ends.
fn decode_owner(r: &Reader<'_>, at: usize) -> Result<(Option<Box<Region>>, usize), BodyError> {
    r.len_at_least(at + 2, "room for the length of the owner")?;
    let end = at + 2 + usize::from(r.u16(at));
    r.len_at_least(end, "room for the owner")?;
    let record = Some(&r.body[at + 2..end]).filter(|record| !record.is_empty());
    let owner = record.map(Region::decode).transpose();
    let owner = owner.map_err(|_| bad("owner", at, "a region's record", r.u16(at)))?;
    Ok((owner.map(Box::new), end))
}

fn encode_condition_failed(out: &mut Vec<u8>, at: ConditionFailed) {
    let FailedCondition { condition, present } = at.failed;
    put_u64s(out, [at.index.0, at.applied.0, present.unwrap_or(SequenceNumber::ZERO).0]);
    put_u32s(out, [condition, 0]);
}

fn decode_condition_failed(r: &Reader<'_>, at: usize) -> Result<ConditionFailed, BodyError> {
    r.len_at_least(at + CONDITION_FAILED_BYTES, "room for the condition that failed")?;
    let applied = r.seq(at + 8, "applied")?;
    let present = r.seq(at + 16, "present sequence")?;
    r.zero(at + 28, 4, "reserved")?;
    let present = (present != SequenceNumber::ZERO).then_some(present);
    let failed = FailedCondition { condition: r.u32(at + 24), present };
    Ok(ConditionFailed { index: LogIndex(r.u64(at)), applied, failed })
}

fn decode_scan(r: &Reader<'_>) -> Result<ScanReply, BodyError> {
    r.len_at_least(SCAN_FIXED_BYTES, "at least 24")?;
    let snapshot = r.seq(0, "snapshot")?;
    let applied = r.seq(8, "applied")?;
    let flags = r.u16(20);
    if flags & !SCAN_KEYS_ONLY != 0 {
        return Err(bad("flags", 20, "bit 0 (keys only)", flags));
    }
    let resume_len = r.len16(22, "resume length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let mut at = SCAN_FIXED_BYTES + resume_len;
    r.len_at_least(at + padding(resume_len), "room for the resume key")?;
    r.zero(at, padding(resume_len), "padding")?;
    let resume = (resume_len > 0).then(|| r.body[SCAN_FIXED_BYTES..at].to_vec());
    at += padding(resume_len);
    // The count is checked against the bytes that are there before memory is reserved for it.
    let room = (r.body.len() - at) / ENTRY_FIXED_BYTES;
    let count = r.len32(16, "count", ..=room, "as many as the body holds")?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let (entry, next) = decode_entry(r, at)?;
        entries.push(entry);
        at = next;
    }
    r.len_is(at, "the entries and nothing after them")?;
    Ok(ScanReply { snapshot, applied, keys_only: flags & SCAN_KEYS_ONLY != 0, entries, resume })
}

fn decode_entry(r: &Reader<'_>, at: usize) -> Result<(ScanEntry, usize), BodyError> {
    r.len_at_least(at + ENTRY_FIXED_BYTES, "room for each entry")?;
    let seq = r.seq(at, "entry sequence")?;
    let key_len = r.u32(at + 8) as usize;
    let value_len = r.u32(at + 12) as usize;
    let key_at = at + ENTRY_FIXED_BYTES;
    let left = r.body.len() - key_at;
    let data = key_len.saturating_add(value_len);
    if data.saturating_add(padding(data)) > left {
        return Err(bad("entry length", at + 8, "within the body", data));
    }
    let value_at = key_at + key_len;
    let end = value_at + value_len;
    r.zero(end, padding(data), "padding")?;
    let entry =
        ScanEntry { key: r.body.slice(key_at..value_at), seq, value: r.body.slice(value_at..end) };
    Ok((entry, end + padding(data)))
}

fn decode_hello(r: &Reader<'_>) -> Result<HelloReply, BodyError> {
    r.len_at_least(HELLO_FIXED_BYTES, "at least 64")?;
    r.zero(1, 3, "reserved")?;
    r.zero(60, 4, "reserved")?;
    let cluster_len = usize::from(r.u16(56));
    let server_len = usize::from(r.u16(58));
    if cluster_len > MAX_NAME_BYTES || server_len > MAX_NAME_BYTES {
        return Err(bad("text length", 56, "at most 255", cluster_len.max(server_len)));
    }
    r.len_is(HELLO_FIXED_BYTES + cluster_len + server_len, "64 and the two texts")?;
    Ok(HelloReply {
        version: r.body[0],
        max_frame_bytes: r.u32(4),
        max_key_bytes: r.u32(8),
        max_value_bytes: r.u32(12),
        max_batch_bytes: r.u32(16),
        max_batch_ops: r.u32(20),
        max_in_flight: r.u32(24),
        max_scan_bytes: r.u32(28),
        default_deadline_ms: r.u32(32),
        max_deadline_ms: r.u32(36),
        idle_timeout_ms: r.u32(40),
        snapshot_ttl_ms: r.u32(44),
        node_id: NodeId(r.u64(48)),
        cluster: r.text(HELLO_FIXED_BYTES, cluster_len, "cluster")?.to_owned(),
        server: r.text(HELLO_FIXED_BYTES + cluster_len, server_len, "server")?.to_owned(),
    })
}
