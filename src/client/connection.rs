//! One TCP connection, which sends and receives frames. Its owner handles retries.
//!
//! Invariant: after any error the connection is dropped by its owner; a stream in an unknown state
//! is never reused.

use super::ClientOptions;
use super::socket::Socket;
use beachdb_base::access::Secret;
use beachdb_base::change::ChangeKind;
use beachdb_base::txn::{OpResult, TxnResult};
use beachdb_base::{ClusterUid, Nanos, NodeId, RegionId, ReplicaId};
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use beachdb_proto::documents::Members;
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FrameHeader};
use beachdb_proto::internal::ClusterIdentity;
use beachdb_proto::{
    AuthRequest, CONNECTION_OPCODE, ErrorCode, ErrorReply, HelloReply, HelloRequest,
    PROTOCOL_VERSION, REPLY_BIT, Request, Response,
};
use bytes::{Buf, Bytes, BytesMut};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long the client waits past the deadline, because the server's own timeout reply reports the
/// write's effect.
const GRACE: Duration = Duration::from_millis(250);
const READ_CHUNK: usize = 16 << 10;
/// A connection unused for longer is checked for a close before a request is sent on it.
const CHECK_AFTER: Duration = Duration::from_millis(50);

/// Why there is no reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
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

/// A connection that has completed HELLO.
#[derive(Debug)]
pub(super) struct Connection {
    socket: Socket,
    /// The clock of its client, to which all deadlines refer.
    clock: OsClock,
    input: BytesMut,
    next_id: u64,
    last_used: Nanos,
    /// Whether requests that allow the EXPLAIN flag are sent with it.
    pub explains: bool,
    /// The node is expected to accept a write, because it leads or forwards.
    pub takes_writes: bool,
    pub hello: HelloReply,
    /// `None` if the server does not reveal it.
    identity: Option<ClusterIdentity>,
    region: RegionId,
    is_logged_in: bool,
}

impl Connection {
    /// Connects to one address of `endpoint`, and sends HELLO.
    pub fn open(
        endpoint: &str,
        address: SocketAddr,
        options: &ClientOptions,
        redirect: bool,
        clock: &OsClock,
        deadline: Nanos,
    ) -> Result<Self, Broken> {
        let time = || left(clock, deadline).min(options.connect_timeout);
        let connected = TcpStream::connect_timeout(&address, time().max(Duration::from_millis(1)));
        let stream = connected.map_err(|e| match e.kind() {
            ErrorKind::TimedOut => Broken::Unreachable(format!("connect: {e}")),
            _ => Broken::Io(format!("connect: {e}")),
        })?;
        stream.set_nodelay(true).map_err(|e| Broken::Io(format!("TCP_NODELAY: {e}")))?;
        let limit = with_grace(clock.now().plus(time().as_nanos() as u64).min(deadline));
        let timeout = left(clock, limit);
        let socket = Socket::open(stream, endpoint, options.tls.as_ref(), clock, limit)
            .map_err(|e| describe("", &e, timeout))?;

        let mut connection = Self {
            socket,
            clock: *clock,
            input: BytesMut::new(),
            next_id: 1,
            last_used: clock.now(),
            explains: false,
            takes_writes: !redirect,
            hello: HelloReply::with_limits(NodeId::ZERO, "", 0),
            identity: None,
            region: RegionId::FIRST,
            is_logged_in: false,
        };
        let hello = HelloRequest {
            min_version: PROTOCOL_VERSION,
            max_version: PROTOCOL_VERSION,
            name: &options.name,
            cluster: &options.cluster,
            redirect,
        };
        connection.hello = match connection.ask_hello(hello, deadline) {
            // A server that does not know the flag always redirects.
            Err(Broken::Closed(reply, _))
                if hello.redirect && reply.code == ErrorCode::BadRequest =>
            {
                connection.ask_hello(HelloRequest { redirect: false, ..hello }, deadline)?
            }
            greeted => greeted?,
        };

        connection.region = connection.hello.region().unwrap_or(RegionId::FIRST);
        connection.identity = ClusterIdentity::take_from(&mut connection.hello);
        if connection.identity.is_none() && predates_identity(&connection.hello) {
            connection.log_in(options, deadline)?;
            connection.identity = connection.members(deadline)?.as_ref().and_then(identity_in);
        }
        Ok(connection)
    }

    /// The region and the cluster of the node, if it has revealed them.
    pub fn cluster(&self) -> Option<(RegionId, &ClusterIdentity)> {
        if self.is_blank() {
            return None;
        }
        Some((self.region, self.identity.as_ref()?))
    }

    /// Whether the node was still waiting to join a cluster when it answered HELLO.
    pub fn is_blank(&self) -> bool {
        !self.region.is_valid() || self.identity.as_ref().is_some_and(|found| found.uid.is_none())
    }

    /// Asks for the members. Returns `None` if the node refuses.
    pub fn members(&mut self, deadline: Nanos) -> Result<Option<Members>, Broken> {
        let id = self.ask(&Request::Members, deadline)?;
        match self.receive(deadline)? {
            (about, Response::Members(json)) if about == id => Ok(serde_json::from_str(&json).ok()),
            (about, Response::Error(_)) if about == id => Ok(None),
            (_, other) => Err(Broken::Protocol(format!("unexpected reply to MEMBERS: {other:?}"))),
        }
    }

    fn ask_hello(
        &mut self,
        hello: HelloRequest<'_>,
        deadline: Nanos,
    ) -> Result<HelloReply, Broken> {
        let id = self.ask(&Request::Hello(hello), deadline)?;
        match self.receive(deadline)? {
            (about, Response::Hello(reply)) if about == id => Ok(reply),
            (_, Response::Error(reply)) => Err(Broken::Closed(reply, id)),
            (_, other) => Err(Broken::Protocol(format!("unexpected reply to HELLO: {other:?}"))),
        }
    }

    /// Sends the login of `options`, if there is one and it was not sent before.
    pub fn log_in(&mut self, options: &ClientOptions, deadline: Nanos) -> Result<(), Broken> {
        let Some(login) = &options.login else { return Ok(()) };
        if std::mem::replace(&mut self.is_logged_in, true) {
            return Ok(());
        }
        let token = Secret(login.token.reveal().as_bytes());
        let id = self.ask(&Request::Auth(AuthRequest { user: &login.user, token }), deadline)?;
        match self.receive(deadline)? {
            (about, Response::LoggedIn) if about == id => Ok(()),
            (_, Response::Error(reply)) => Err(Broken::Closed(reply, id)),
            (_, other) => Err(Broken::Protocol(format!("unexpected reply to AUTH: {other:?}"))),
        }
    }

    /// Sends one request, and returns its id.
    pub fn ask(&mut self, request: &Request<'_>, deadline: Nanos) -> Result<u64, Broken> {
        let mut out = Vec::new();
        let id = self.encode(&mut out, request, deadline)?;
        self.send(&out, deadline)?;
        Ok(id)
    }

    /// Appends a request to `out` and returns its id. The deadline on the wire is what is left of
    /// `deadline`.
    pub fn encode(
        &mut self,
        out: &mut Vec<u8>,
        request: &Request<'_>,
        deadline: Nanos,
    ) -> Result<u64, Broken> {
        let id = self.next_id;
        let ms = left(&self.clock, deadline).as_millis().clamp(1, u128::from(u32::MAX)) as u32;
        let explain = self.explains && request.may_be_explained();
        let flags = if explain { frame::FLAG_EXPLAIN } else { 0 };
        request.encode_with_flags(out, id, ms, flags).map_err(|e| Broken::Io(e.to_string()))?;
        self.next_id += 1;
        Ok(id)
    }

    /// Hands all of `bytes` to the kernel. On an error the last frame in them was not handed over
    /// completely, so the server cannot have taken it.
    pub fn send(&mut self, bytes: &[u8], deadline: Nanos) -> Result<(), Broken> {
        self.last_used = self.clock.now();
        let limit = with_grace(deadline);
        let timeout = Duration::from_nanos(limit.since(self.last_used));
        self.socket.send(bytes, &self.clock, limit).map_err(|e| describe("send: ", &e, timeout))
    }

    /// The next reply, and the id of the request that it answers.
    pub fn receive(&mut self, deadline: Nanos) -> Result<(u64, Response), Broken> {
        self.receive_by(deadline, deadline)
    }

    /// Receives a reply that must begin by `until`, and end by `deadline`. Each arrival of bytes
    /// extends `until`, so only a silent node is abandoned early.
    pub fn receive_by(
        &mut self,
        mut until: Nanos,
        deadline: Nanos,
    ) -> Result<(u64, Response), Broken> {
        let patience_ns = until.since(self.last_used);
        loop {
            let need = match frame::decode(&self.input, CrcPolicy::Required) {
                Err(e) => return Err(Broken::Protocol(e.to_string())),
                Ok(Decoded::Frame { header, consumed, .. }) => {
                    let body = self.take_body(consumed);
                    return Ok((header.request_id, decode_reply(&header, &body)?));
                }
                Ok(Decoded::Incomplete { need }) => need,
            };
            self.fill(need, until)?;
            if until < deadline {
                until = self.clock.now().plus(patience_ns).min(deadline);
            }
        }
    }

    /// Removes a frame of `bytes` bytes from the buffer, and returns its body. The body gets its
    /// own allocation, so a value that the caller keeps does not pin other frames, and the buffer
    /// stays small.
    fn take_body(&mut self, bytes: usize) -> Bytes {
        if bytes < READ_CHUNK {
            let body = Bytes::copy_from_slice(&self.input[frame::HEADER_BYTES..bytes]);
            self.input.advance(bytes);
            return body;
        }
        let mut frame = std::mem::take(&mut self.input);
        self.input.extend_from_slice(&frame[bytes..]);
        frame.truncate(bytes);
        frame.advance(frame::HEADER_BYTES);
        frame.freeze()
    }

    /// Whether a whole frame is in the buffer already.
    pub fn has_frame(&self) -> bool {
        !matches!(frame::decode(&self.input, CrcPolicy::Required), Ok(Decoded::Incomplete { .. }))
    }

    fn fill(&mut self, need: usize, deadline: Nanos) -> Result<(), Broken> {
        let limit = with_grace(deadline);
        // The timeout is zero if the caller is late. A reply that has already arrived is still
        // read.
        let timeout = left(&self.clock, limit);
        let old = self.input.len();
        self.input.resize(need.max(old + READ_CHUNK), 0);
        let read = self.socket.read(&mut self.input[old..], timeout);
        let got = *read.as_ref().unwrap_or(&0);
        self.input.truncate(old + got);
        match read {
            Ok(0) if old == 0 => Err(Broken::Io("the server closed the connection".into())),
            Ok(0) => {
                Err(Broken::Io("the server closed the connection in the middle of a frame".into()))
            }
            Ok(_) => Ok(()),
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(()),
            Err(e) if e.kind() == ErrorKind::WouldBlock && timeout.is_zero() => {
                Err(Broken::Silent("the deadline passed before the reply arrived".into()))
            }
            Err(e) => Err(describe("receive: ", &e, timeout)),
        }
    }

    /// Whether the server has closed an idle connection. Nothing is in flight, so any byte is an
    /// error frame.
    pub fn is_stale(&self) -> bool {
        if self.clock.now().since(self.last_used) < CHECK_AFTER.as_nanos() as u64 {
            return false;
        }
        !self.input.is_empty() || !self.socket.is_quiet()
    }
}

/// Decodes a reply; an error about the connection is [`Broken::Closed`].
fn decode_reply(header: &FrameHeader, body: &Bytes) -> Result<Response, Broken> {
    let response = Response::decode(header, body).map_err(|e| Broken::Protocol(e.to_string()))?;
    match response {
        Response::Error(reply) if header.opcode == CONNECTION_OPCODE | REPLY_BIT => {
            Err(Broken::Closed(reply, header.request_id))
        }
        mut other => {
            separate(&mut other, body.len());
            Ok(other)
        }
    }
}

/// Copies the small parts out of a reply of `bytes` bytes, so that keeping one value does not pin
/// the whole page.
fn separate(response: &mut Response, bytes: usize) {
    let own = |part: &mut Bytes| {
        if part.len() <= bytes / 4 {
            *part = Bytes::copy_from_slice(part);
        }
    };
    match response {
        Response::Scan(page) => {
            for entry in &mut page.entries {
                own(&mut entry.key);
                own(&mut entry.value);
            }
        }
        Response::Values(reply) => {
            for (_, value) in reply.values.iter_mut().flatten() {
                own(value);
            }
        }
        Response::Txn(result) => separate_result(result, &own),
        Response::Changes { changes, .. } => {
            for change in &mut changes.changes {
                own(&mut change.key);
                match &mut change.kind {
                    ChangeKind::Put { value: bytes, .. }
                    | ChangeKind::DeleteRange { end: bytes } => own(bytes),
                    ChangeKind::Delete => {}
                }
            }
        }
        Response::Stale { answer, .. } => separate(answer, bytes),
        _ => {}
    }
}

fn separate_result(result: &mut TxnResult, own: &impl Fn(&mut Bytes)) {
    for op in &mut result.ops {
        match op {
            OpResult::Read { entries, .. } => {
                for entry in entries {
                    own(&mut entry.key);
                    own(&mut entry.value);
                }
            }
            OpResult::Txn(inner) => separate_result(inner, own),
            OpResult::Put | OpResult::Deleted { .. } => {}
        }
    }
}

/// What is left until `deadline`.
pub(super) fn left(clock: &OsClock, deadline: Nanos) -> Duration {
    Duration::from_nanos(deadline.since(clock.now()))
}

/// The moment at which the client stops waiting for a request with this deadline.
pub(super) const fn with_grace(deadline: Nanos) -> Nanos {
    deadline.plus(GRACE.as_nanos() as u64)
}

fn describe(step: &str, e: &std::io::Error, timeout: Duration) -> Broken {
    match e.kind() {
        ErrorKind::TimedOut if e.get_ref().is_some() => Broken::Silent(format!("{step}{e}")),
        // What a blocking socket with a timeout reports.
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            Broken::Silent(format!("{step}timed out after {} ms", timeout.as_millis()))
        }
        _ => Broken::Io(format!("{step}{e}")),
    }
}

/// Whether the server is older than 0.5, and so reveals its identity only in MEMBERS.
fn predates_identity(hello: &HelloReply) -> bool {
    let minor = hello.server.strip_prefix("beachd 0.").and_then(|rest| rest.split('.').next());
    matches!(minor, Some("1" | "2" | "3" | "4"))
}

fn identity_in(document: &Members) -> Option<ClusterIdentity> {
    let number = |hex: &str| u64::from_str_radix(hex, 16).ok();
    let uid = match &document.cluster_uid {
        Some(uid) => ClusterUid(number(uid)?),
        None if document.members.is_empty() => ClusterUid::NONE,
        None => return None,
    };
    let members = document.members.iter().filter_map(|member| {
        Some(ReplicaId { node: NodeId(member.node), incarnation: number(&member.incarnation)? })
    });
    Some(ClusterIdentity::new(uid, members))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the server is a thread")]
mod tests {
    use super::*;
    use beachdb_proto::Effect;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// The flag of each HELLO that a client sends until its connection is open.
    fn greetings(follow_leader: bool, knows_flag: bool) -> Vec<bool> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let mut flags = Vec::new();
            let mut length = [0; 4];
            while stream.read_exact(&mut length).is_ok() {
                let mut bytes = length.to_vec();
                bytes.resize(u32::from_be_bytes(length) as usize, 0);
                stream.read_exact(&mut bytes[4..]).unwrap();
                let Ok(Decoded::Frame { header, body, .. }) =
                    frame::decode(&bytes, CrcPolicy::Required)
                else {
                    panic!("not a frame")
                };
                let Ok(Request::Hello(hello)) = Request::decode_frame(&header, body) else {
                    panic!("not HELLO")
                };
                flags.push(hello.redirect);
                let response = match hello.redirect && !knows_flag {
                    true => Response::Error(ErrorReply::new(
                        ErrorCode::BadRequest,
                        Effect::None,
                        "reserved",
                    )),
                    false => Response::Hello(HelloReply::with_limits(NodeId(1), "test", 0)),
                };
                let mut out = Vec::new();
                response.encode(&mut out, header.opcode, header.request_id);
                stream.write_all(&out).unwrap();
            }
            flags
        });
        let options = ClientOptions { follow_leader, ..ClientOptions::new([endpoint]) };
        drop(crate::Client::with_options(options).unwrap());
        server.join().unwrap()
    }

    #[test]
    fn hello_asks_for_redirects_unless_the_server_does_not_know_the_flag() {
        assert_eq!(greetings(true, true), [true]);
        assert_eq!(greetings(true, false), [true, false]);
        assert_eq!(greetings(false, true), [false]);
    }
}
