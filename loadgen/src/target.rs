//! The protocols of the servers: BeachDB's frames and Redis' RESP. Like [`crate::etcd`], they
//! implement one trait, so that the same loop drives all sides of a comparison.

use crate::follow::Approach;
use crate::sessions::Sessions;
use crate::stats::ErrorKind;
use crate::workload::{Op, OpKind, Workload};
use beachdb_base::SequenceNumber;
use beachdb_base::access::Secret;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_client::Login;
use beachdb_proto::frame::{self, CrcPolicy, FrameHeader};
use beachdb_proto::{
    AuthRequest, CONNECTION_OPCODE, Effect, ErrorCode, ErrorReply, HelloRequest, Opcode,
    PROTOCOL_VERSION, REPLY_BIT, Request, Response,
};
use beachdb_proto::{ClusterIdentity, named_leader};
use beachdb_proto::{ScanRange, ScanRequest};
use bytes::Bytes;
use std::io::Write;
use std::net::SocketAddr;

/// The outcome of one request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The request succeeded. A read may not have found its key.
    Done {
        /// Whether a read found its key; true for writes.
        found: bool,
    },
    /// The request failed, or its outcome is unknown.
    Error {
        /// The kind of error in the report.
        kind: ErrorKind,
        /// When to retry; 0 if the server did not say.
        retry_after_ms: u32,
        /// The address of the leader, if the node follows one. It is empty if that leader
        /// advertises no address.
        leader: Option<String>,
        /// The error message of the server.
        message: String,
    },
}

/// The result of decoding one reply at the front of the input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decoded {
    /// More bytes are needed.
    Incomplete,
    /// Bytes that end no operation, such as a reply to [`Protocol::greet`].
    Other {
        /// Their number.
        consumed: usize,
    },
    /// The connection should move to another server after its open replies.
    Leave {
        /// The address of the leader, if it is known.
        leader: Option<String>,
    },
    /// The server closes the connection and sends no further replies.
    Goodbye {
        /// The reason that the server sent.
        reason: String,
    },
    /// One reply.
    Reply {
        /// Its length.
        consumed: usize,
        /// The id of its request; 0 = the oldest request in flight.
        id: u64,
        /// The outcome of the request.
        outcome: Outcome,
    },
}

/// A protocol's state for one connection.
pub trait Transport {
    /// The protocol's name in the TLS handshake, if the server needs one.
    const ALPN: Option<&'static str> = None;
    /// The state of a new connection to `endpoint`.
    fn open(endpoint: SocketAddr, has_tls: bool) -> Self;
    /// The bytes to send. The caller removes those that it has sent.
    fn output(&mut self) -> &mut Vec<u8>;
}

/// A protocol with self-contained requests needs only a buffer.
impl Transport for Vec<u8> {
    fn open(_endpoint: SocketAddr, _has_tls: bool) -> Self {
        Self::new()
    }

    fn output(&mut self) -> &mut Vec<u8> {
        self
    }
}

/// A request encoder and reply decoder, which all connections share.
pub trait Protocol {
    /// Its state for each connection.
    type Transport: Transport;
    /// Whether replies come in the order of the requests (and carry no id).
    const IN_ORDER: bool;
    /// Whether the server supports this kind of operation.
    fn supports(kind: OpKind) -> bool;
    /// The number of connections that these clients share.
    fn connections(&self, clients: usize) -> usize {
        clients
    }
    /// The endpoint that all connections try first, if the leader is known before the run.
    fn leader(&self) -> Option<SocketAddr> {
        None
    }
    /// Appends the first requests of every connection, if there are any.
    fn greet(&self, _approach: Approach, _out: &mut Self::Transport) {}
    /// Appends the request for `op` to `out`; for a read-modify-write, its read.
    fn encode(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Self::Transport);
    /// Appends the write of a read-modify-write.
    fn encode_write_back(
        &mut self,
        op: &Op,
        id: u64,
        workload: &mut Workload,
        out: &mut Self::Transport,
    ) {
        self.encode(&Op { kind: OpKind::Put, ..*op }, id, workload, out);
    }
    /// Whether the request with the id `id` has no outcome yet and can be retried without being
    /// applied twice.
    fn repeats(&self, _id: u64) -> bool {
        false
    }
    /// Appends a retry of such a request. Its id changes from `before` to `id`.
    fn encode_again(&mut self, before: u64, _id: u64, _out: &mut Self::Transport) {
        unreachable!("`repeats` did not return true for {before}");
    }
    /// Drops the state of the request with the id `id`, whose outcome is no longer needed.
    fn forget(&mut self, _id: u64) {}
    /// Decodes one reply. The driver repeats this until it is incomplete, even with an empty input.
    /// After an error the connection cannot be used any more.
    fn decode(&mut self, input: &[u8], transport: &mut Self::Transport) -> Result<Decoded, String>;
    /// Whether it cannot record another request, so that the run must end.
    fn is_full(&self) -> bool {
        false
    }
}

/// The ids of HELLO and of the login request. The ids of operations are above 65,535.
const HELLO_ID: u64 = 1;
const LOGIN_ID: u64 = 2;

/// BeachDB's binary frames (`proto-spec/client.md`).
#[derive(Debug)]
pub struct Beachd {
    deadline_ms: u32,
    batch: WriteBatch,
    /// Those of each region; empty if the workload needs none.
    sessions: Vec<Sessions>,
    login: Option<Login>,
    /// The uid in the last reply to HELLO, or empty.
    cluster: String,
}

impl Beachd {
    /// The protocol with this deadline for each request.
    #[must_use]
    pub fn new(deadline_ms: u32) -> Self {
        Self {
            deadline_ms,
            batch: WriteBatch::new(),
            sessions: Vec::new(),
            login: None,
            cluster: String::new(),
        }
    }

    /// Logs in on every connection.
    #[must_use]
    pub fn with_login(self, login: Option<Login>) -> Self {
        Self { login, ..self }
    }

    /// Uses these sessions for the writes of read-modify-writes in the next region.
    #[must_use]
    pub fn with_sessions(mut self, sessions: Sessions) -> Self {
        self.sessions.push(sessions);
        self
    }

    fn note_cluster(&mut self, header: &FrameHeader, body: &[u8]) {
        let reply = Response::decode(header, &Bytes::copy_from_slice(body));
        let Ok(Response::Hello(mut hello)) = reply else { return };
        self.cluster = match ClusterIdentity::take_from(&mut hello) {
            // After a split, a redirect can lead to another region, which has its own uid.
            Some(found) if !found.uid.is_none() && hello.region().is_none() => {
                found.uid.to_string()
            }
            _ => String::new(),
        };
    }

    /// Appends a PUT of `batch`.
    fn put(batch: &WriteBatch, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        let open = frame::begin(out, Opcode::Put.byte(), 0, id, deadline_ms);
        out.extend_from_slice(batch.as_bytes());
        open.finish(out).expect("a put within the limits fits in a frame");
    }
}

impl Protocol for Beachd {
    type Transport = Vec<u8>;
    const IN_ORDER: bool = false;

    fn supports(_kind: OpKind) -> bool {
        true
    }

    fn greet(&self, approach: Approach, out: &mut Vec<u8>) {
        let min_version = PROTOCOL_VERSION;
        let max_version = PROTOCOL_VERSION;
        Request::Hello(HelloRequest {
            min_version,
            max_version,
            name: "beach-loadgen",
            // Behind a tunnel, the leader's address may belong to a different database.
            cluster: if approach == Approach::Redirected { &self.cluster } else { "" },
            redirect: approach != Approach::Forwarding,
        })
        .encode(out, HELLO_ID, self.deadline_ms)
        .expect("a name fits in a frame");
        let Some(login) = &self.login else { return };
        let token = Secret(login.token.reveal().as_bytes());
        Request::Auth(AuthRequest { user: &login.user, token })
            .encode(out, LOGIN_ID, self.deadline_ms)
            .expect("a name and a token fit in a frame");
    }

    fn encode(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        let encoded = match op.kind {
            OpKind::Put => {
                let (key, value) = workload.key_value(op);
                self.batch.clear();
                self.batch.put(key, value).expect("the workload checked the sizes");
                return Self::put(&self.batch, id, self.deadline_ms, out);
            }
            OpKind::Update => {
                let (key, value) = workload.key_value(op);
                self.batch.clear();
                self.batch.require(key, Expect::Exists).expect("the workload checked the sizes");
                self.batch.put(key, value).expect("the workload checked the sizes");
                return Self::put(&self.batch, id, self.deadline_ms, out);
            }
            OpKind::Batch => {
                self.batch.clear();
                workload.batch(op, |key, value| {
                    self.batch.put(key, value).expect("the workload checked the sizes");
                });
                let open = frame::begin(out, Opcode::Write.byte(), 0, id, self.deadline_ms);
                out.extend_from_slice(self.batch.as_bytes());
                open.finish(out)
            }
            OpKind::Get | OpKind::ReadModifyWrite => {
                let get = Request::Get { key: workload.key(op), snapshot: SequenceNumber::ZERO };
                get.encode(out, id, self.deadline_ms)
            }
            OpKind::Scan => {
                let limit = workload.scan_length();
                let range = ScanRange::Range { start: workload.key(op), end: b"" };
                let scan = ScanRequest { limit, ..ScanRequest::new(range) };
                Request::Scan(scan).encode(out, id, self.deadline_ms)
            }
        };
        encoded.expect("keys, values, and scans within their limits fit in a frame");
    }

    fn encode_write_back(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        let (key, value) = workload.key_value(op);
        let mut batch = WriteBatch::new(); // a reused batch would keep the numbers of its session
        batch.put(key, value).expect("the workload checked the sizes");
        if let Some(sessions) = self.sessions.get_mut(workload.region_of(op.key)) {
            sessions.begin(id, &mut batch);
        }
        Self::put(&batch, id, self.deadline_ms, out);
    }

    fn repeats(&self, id: u64) -> bool {
        self.sessions.iter().any(|sessions| sessions.is_open(id))
    }

    fn encode_again(&mut self, before: u64, id: u64, out: &mut Vec<u8>) {
        let sessions = self.sessions.iter_mut().find(|sessions| sessions.is_open(before));
        let sessions = sessions.expect("only their writes are sent again");
        Self::put(sessions.again(before, id), id, self.deadline_ms, out);
    }

    fn forget(&mut self, id: u64) {
        for sessions in &mut self.sessions {
            sessions.end(id);
        }
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, String> {
        match frame::decode(input, CrcPolicy::OptionalOnLoopback).map_err(|e| e.to_string())? {
            frame::Decoded::Incomplete { .. } => Ok(Decoded::Incomplete),
            frame::Decoded::Frame { header, body, consumed } => {
                let id = header.request_id;
                if header.opcode == Opcode::Auth.byte() | REPLY_BIT {
                    return match beachd_outcome(&header, body)? {
                        Outcome::Done { .. } => Ok(Decoded::Other { consumed }),
                        Outcome::Error { message, .. } => Err(message),
                    };
                }
                if header.opcode == CONNECTION_OPCODE | REPLY_BIT {
                    return match beachd_outcome(&header, body)? {
                        Outcome::Error { message: reason, .. } => Ok(Decoded::Goodbye { reason }),
                        Outcome::Done { .. } => {
                            Err("the server sent a reply without a request".into())
                        }
                    };
                }
                // Any reply to HELLO is accepted. A server that refuses the flag always
                // redirects, and the ideal server answers every frame as a PUT.
                if id == HELLO_ID {
                    self.note_cluster(&header, body);
                    return Ok(Decoded::Other { consumed });
                }
                // After a retryable error only this attempt has ended.
                if !ErrorCode::from_u32(header.word).is_some_and(ErrorCode::retryable) {
                    self.forget(id);
                }
                Ok(Decoded::Reply { consumed, id, outcome: beachd_outcome(&header, body)? })
            }
        }
    }
}

/// The outcome in a reply frame. Common replies are recognized by their header and first bytes. All
/// others are decoded in full.
fn beachd_outcome(header: &FrameHeader, body: &[u8]) -> Result<Outcome, String> {
    const PUT_REPLY: u8 = Opcode::Put.byte() | REPLY_BIT;
    const GET_REPLY: u8 = Opcode::Get.byte() | REPLY_BIT;
    match (header.word, header.opcode, body.first_chunk::<8>()) {
        (0, PUT_REPLY, Some(_)) => return Ok(Outcome::Done { found: true }),
        (0, GET_REPLY, Some(seq)) => return Ok(Outcome::Done { found: *seq != [0; 8] }),
        _ => {}
    }
    let reply =
        Response::decode(header, &Bytes::copy_from_slice(body)).map_err(|e| e.to_string())?;
    match reply {
        Response::Written { .. } | Response::LoggedIn => Ok(Outcome::Done { found: true }),
        Response::Scan(scan) => Ok(Outcome::Done { found: !scan.entries.is_empty() }),
        Response::Error(error) => Ok(beachd_error(error)),
        other => Err(format!("the server sent a wrong kind of reply: {other:?}")),
    }
}

fn beachd_error(error: ErrorReply) -> Outcome {
    let kind = match error.code {
        ErrorCode::Busy | ErrorCode::NoSpace => ErrorKind::Busy,
        ErrorCode::NotLeader | ErrorCode::ShuttingDown => ErrorKind::NotLeader,
        _ if error.effect == Effect::Unknown => ErrorKind::Unknown,
        ErrorCode::DeadlineExceeded => ErrorKind::Deadline,
        _ => ErrorKind::Refused,
    };
    let message = format!("{}: {}", error.code.name(), error.message);
    let leader = named_leader(&error).map(str::to_owned);
    Outcome::Error { kind, retry_after_ms: error.retry_after_ms, leader, message }
}

/// Redis' RESP: `SET`, `GET`, and `MSET`.
#[derive(Debug)]
pub struct Redis;

impl Protocol for Redis {
    type Transport = Vec<u8>;
    const IN_ORDER: bool = true;

    fn supports(kind: OpKind) -> bool {
        kind != OpKind::Scan
    }

    fn encode(&mut self, op: &Op, _id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        match op.kind {
            OpKind::Put => {
                let (key, value) = workload.key_value(op);
                out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
                bulk_string(out, key);
                bulk_string(out, value);
            }
            OpKind::Update => {
                let (key, value) = workload.key_value(op);
                out.extend_from_slice(b"*4\r\n$3\r\nSET\r\n");
                bulk_string(out, key);
                bulk_string(out, value);
                bulk_string(out, b"XX");
            }
            OpKind::Batch => {
                let strings = 1 + 2 * workload.batch_keys();
                write!(out, "*{strings}\r\n$4\r\nMSET\r\n").expect("writing to memory");
                workload.batch(op, |key, value| {
                    bulk_string(out, key);
                    bulk_string(out, value);
                });
            }
            OpKind::Get | OpKind::ReadModifyWrite => {
                out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
                bulk_string(out, workload.key(op));
            }
            OpKind::Scan => unreachable!("`supports` returns false, and main checks it first"),
        }
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, String> {
        let Some(end) = input.windows(2).position(|w| w == b"\r\n") else {
            return if input.len() > 64 << 10 {
                Err("the server sent a RESP line of more than 64 KiB".into())
            } else {
                Ok(Decoded::Incomplete)
            };
        };
        let line = &input[..end];
        let after = end + 2;
        let text = || String::from_utf8_lossy(line).into_owned();
        let done =
            |consumed, found| Decoded::Reply { consumed, id: 0, outcome: Outcome::Done { found } };
        match line.first() {
            Some(b'+' | b':') => Ok(done(after, true)),
            Some(b'$') if line == b"$-1" => Ok(done(after, false)),
            Some(b'$') => {
                let len: usize = std::str::from_utf8(&line[1..])
                    .ok()
                    .and_then(|digits| digits.parse().ok())
                    .filter(|len| *len <= beachdb_base::limits::MAX_FRAME_BYTES)
                    .ok_or_else(|| {
                        format!("the server sent an invalid RESP string length: `{}`", text())
                    })?;
                let total = after + len + 2;
                Ok(if input.len() < total { Decoded::Incomplete } else { done(total, true) })
            }
            Some(b'-') => Ok(Decoded::Reply {
                consumed: after,
                id: 0,
                outcome: Outcome::Error {
                    kind: ErrorKind::Refused,
                    retry_after_ms: 0,
                    leader: None,
                    message: text(),
                },
            }),
            _ => Err(format!("expected a RESP reply, found `{}`", text())),
        }
    }
}

fn bulk_string(out: &mut Vec<u8>, bytes: &[u8]) {
    write!(out, "${}\r\n", bytes.len()).expect("writing to memory");
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Mix, WorkloadOptions};

    fn workload() -> Workload {
        Workload::new(WorkloadOptions {
            mix: Mix::Put,
            keys: 100,
            key_size: 8,
            value_size: 8,
            seed: 1,
            preloaded: false,
        })
        .unwrap()
    }

    #[test]
    fn redis_requests_are_resp() {
        let mut out = Vec::new();
        let put = Op { kind: OpKind::Put, key: 7, missing: false };
        Redis.encode(&put, 0, &mut workload(), &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nSET\r\n$8\r\nkey:0007\r\n$8\r\nkey:0007\r\n");
        out.clear();
        Redis.encode(&Op { kind: OpKind::Update, ..put }, 0, &mut workload(), &mut out);
        assert_eq!(out, b"*4\r\n$3\r\nSET\r\n$8\r\nkey:0007\r\n$8\r\nkey:0007\r\n$2\r\nXX\r\n");
        out.clear();
        Redis.encode(&Op { kind: OpKind::Get, ..put }, 0, &mut workload(), &mut out);
        assert_eq!(out, b"*2\r\n$3\r\nGET\r\n$8\r\nkey:0007\r\n");
        out.clear();
        Redis.encode(&Op { kind: OpKind::Batch, ..put }, 0, &mut workload(), &mut out);
        assert!(out.starts_with(b"*21\r\n$4\r\nMSET\r\n$8\r\nkey:0007\r\n$8\r\nkey:0007\r\n"));
        assert_eq!(out.iter().filter(|byte| **byte == b'$').count(), 21);
    }

    #[test]
    fn redis_replies_are_understood_at_every_cut() {
        let whole = b"+OK\r\n$5\r\nhello\r\n$-1\r\n-ERR no\r\n";
        let mut at = 0;
        let mut outcomes = Vec::new();
        while at < whole.len() {
            let mut end = at;
            loop {
                match Redis.decode(&whole[at..end], &mut Vec::new()).unwrap() {
                    Decoded::Incomplete => end += 1,
                    other @ (Decoded::Other { .. }
                    | Decoded::Leave { .. }
                    | Decoded::Goodbye { .. }) => {
                        panic!("Redis has no such reply: {other:?}")
                    }
                    Decoded::Reply { consumed, outcome, .. } => {
                        assert_eq!(consumed, end - at, "not before its last byte is there");
                        at = end;
                        outcomes.push(outcome);
                        break;
                    }
                }
            }
        }
        assert_eq!(outcomes[0], Outcome::Done { found: true });
        assert_eq!(outcomes[1], Outcome::Done { found: true });
        assert_eq!(outcomes[2], Outcome::Done { found: false });
        assert!(matches!(&outcomes[3], Outcome::Error { message, .. } if message == "-ERR no"));
    }

    #[test]
    fn garbage_is_an_error_not_a_panic() {
        assert!(Redis.decode(b"HTTP/1.1 400\r\n", &mut Vec::new()).is_err());
        assert!(Redis.decode(b"$99999999999999\r\n", &mut Vec::new()).is_err());
        assert!(Redis.decode(b"\r\n", &mut Vec::new()).is_err());
    }
}
