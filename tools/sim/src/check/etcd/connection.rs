//! [`Connection`]: the real [`Calls`] of one connection. It does the job of the server's HTTP/2
//! transport.

use super::locks::changes_queue;
use super::tenants::puts_tenant_key;
use super::unfit;
use crate::check::history::History;
use crate::check::model::WriteId;
use crate::check::users::millis;
use crate::hooks::{ClientPort, Violation};
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_etcd::messages::Message;
use beachdb_etcd::{Backend, CallId, Calls, Head, LoginInputs, NodeView, Output, route};
use beachdb_node::Origin;
use beachdb_proto::{Request, Response};
use std::collections::BTreeMap;

/// The flag for compression, and the length of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// One client's connection through the layer `etcd`.
pub struct Connection {
    /// Its number in the world.
    pub conn: u64,
    /// Without logins, all calls have an admin's rights.
    has_logins: bool,
    calls: Calls,
    /// The calls that may send nothing more until the client has taken their responses.
    full: Vec<CallId>,
    /// The pieces of the messages that are not complete yet.
    pieces: BTreeMap<CallId, Vec<u8>>,
}

/// The head of a gRPC request.
struct GrpcHead {
    path: String,
    timeout: Option<String>,
    token: Option<String>,
}

impl Head for GrpcHead {
    fn method(&self) -> &str {
        "POST"
    }

    fn path(&self) -> &str {
        &self.path
    }

    fn header(&self, name: &str) -> Option<&str> {
        match name {
            "content-type" => Some("application/grpc"),
            "grpc-timeout" => self.timeout.as_deref(),
            "token" => self.token.as_deref(),
            _ => None,
        }
    }
}

/// The node behind a connection.
struct Node<'a> {
    port: &'a mut dyn ClientPort,
    conn: u64,
    view: NodeView,
    has_logins: bool,
    history: &'a mut History,
    /// The passwords to stretch, with the ids of their replies.
    passwords: Vec<(u64, Vec<u8>)>,
}

impl Backend for Node<'_> {
    fn view(&self) -> NodeView {
        self.view
    }

    fn request(&mut self, id: u64, request: Request<'_>, deadline: Nanos, _bytes: usize) {
        if let Request::Txn(batch) = &request
            && batch.txn().is_some_and(|txn| changes_queue(&txn) || puts_tenant_key(&txn))
        {
            self.history.sent(WriteId::of(*batch));
        }
        let deadline_ms = 1 + deadline.since(self.port.now()) / millis(1);
        self.port.send(self.conn, id, &request, deadline_ms as u32);
    }

    fn include_previous(&mut self, request_id: u64) {
        self.port.include_previous(Origin { conn: self.conn, request_id });
    }

    fn end_wait(&mut self, request_id: u64) {
        self.port.end_wait(Origin { conn: self.conn, request_id });
    }

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        self.port.account(self.conn, key)
    }

    fn act_as(&mut self, user: u64) {
        if self.has_logins {
            self.port.act_as(self.conn, user);
        }
    }

    fn unix_s(&self) -> u64 {
        self.port.now().0 / millis(1_000)
    }

    /// The simulated nodes have all features, and a connection has one login at a time.
    fn login_inputs(&mut self) -> LoginInputs {
        let unique = [self.conn, self.port.now().0];
        LoginInputs {
            has_login_tokens: true,
            token_bits: [unique[0], unique[1], 0, 0],
            salt_bits: unique,
        }
    }

    /// The simulator has no time for a slow hash, so the password is its own hash.
    fn stretch(&mut self, id: u64, password: &[u8], _salt: SlowSalt) {
        self.passwords.push((id, password.to_vec()));
    }
}

impl Connection {
    pub fn new(conn: u64) -> Self {
        Self {
            conn,
            has_logins: false,
            calls: Calls::default(),
            full: Vec::new(),
            pieces: BTreeMap::new(),
        }
    }

    /// A connection whose calls have the rights of their tokens.
    pub fn with_logins(conn: u64, port: &mut dyn ClientPort) -> Self {
        port.act_as(conn, 0);
        Self { has_logins: true, ..Self::new(conn) }
    }

    /// Begins a call of a method such as `KV/Put`. A method of another package needs its path.
    pub fn open(&mut self, now: Nanos, method: &str, timeout_ms: Option<u64>) -> CallId {
        self.open_as(now, method, timeout_ms, None)
    }

    /// Begins a call with a login token.
    pub fn open_as(
        &mut self,
        now: Nanos,
        method: &str,
        timeout_ms: Option<u64>,
        token: Option<&str>,
    ) -> CallId {
        let timeout = timeout_ms.map(|ms| format!("{ms}m"));
        let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
        let head = GrpcHead {
            path: format!("{package}{method}"),
            timeout,
            token: token.map(str::to_owned),
        };
        self.calls.open(now, route(&head, |_| true).expect("a call of the API"))
    }

    pub fn send(&mut self, call: CallId, message: &impl Message, is_last: bool) {
        self.send_encoded(call, &encode(message), is_last);
    }

    pub fn send_encoded(&mut self, call: CallId, bytes: &[u8], is_last: bool) {
        let framed = [&[0][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat();
        self.calls.receive(call, &framed, is_last);
    }

    pub fn reply(&mut self, request_id: u64, response: &Response) {
        self.calls.reply(request_id, response);
    }

    /// Time has passed, and the client has taken all responses.
    pub fn tick(&mut self) {
        self.calls.tick();
        self.make_room();
    }

    fn make_room(&mut self) {
        self.full.drain(..).for_each(|call| self.calls.has_room(call));
    }

    /// Adds a piece to the message of a call. Returns the message if it is complete.
    fn complete(&mut self, call: CallId, piece: &[u8]) -> Option<Output> {
        let message = self.pieces.entry(call).or_default();
        message.extend(piece);
        let length = u32::from_be_bytes(message.get(1..PREFIX_BYTES)?.try_into().ok()?);
        let is_complete = message.len() >= PREFIX_BYTES + length as usize;
        is_complete.then(|| Output::Message(std::mem::take(message).into()))
    }

    /// Runs the calls until all of them wait, and returns their outputs; `None`: the node's process
    /// has ended.
    pub fn run(
        &mut self,
        port: &mut dyn ClientPort,
        is_slow: bool,
        history: &mut History,
    ) -> Option<Vec<(CallId, Output)>> {
        let (now, mut view) = (port.now(), port.view(self.conn)?);
        view.requires_login &= self.has_logins;
        let mut node = Node {
            port,
            conn: self.conn,
            view,
            has_logins: self.has_logins,
            history,
            passwords: Vec::new(),
        };
        let mut outputs = Vec::new();
        while self.calls.is_runnable() {
            self.calls.run(now, &mut node);
            for (id, password) in node.passwords.drain(..) {
                self.calls.reply(
                    id,
                    &Response::Value {
                        seq: SequenceNumber::ZERO,
                        applied: SequenceNumber::ZERO,
                        value: password.into(),
                    },
                );
            }
            while let Some((call, output)) = self.calls.take_output() {
                if let Output::Message(piece) = output {
                    self.full.push(call);
                    outputs.extend(
                        self.complete(call, &piece.joined()).map(|message| (call, message)),
                    );
                } else {
                    self.calls.close(call);
                    self.pieces.remove(&call);
                    outputs.push((call, output));
                }
            }
            if !is_slow {
                self.make_room();
            }
        }
        Some(outputs)
    }
}

/// A request without gRPC's prefix.
pub fn encode(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

/// The response in an [`Output::Message`].
pub fn decode<M: Message>(bytes: &[u8]) -> Result<M, Violation> {
    M::decode(bytes.get(PREFIX_BYTES..).unwrap_or_default()).map_err(|error| unfit(&error))
}
