//! [`Connection`]: the real [`Calls`] of one connection. It does the job of the server's HTTP/2
//! transport.

use super::locks::changes_queue;
use super::unfit;
use crate::check::history::History;
use crate::check::model::WriteId;
use crate::check::users::millis;
use crate::hooks::{ClientPort, Violation};
use beachdb_base::Nanos;
use beachdb_etcd::messages::Message;
use beachdb_etcd::{Backend, CallId, Calls, Head, NodeView, Output, route};
use beachdb_node::Origin;
use beachdb_proto::{Request, Response};
use std::collections::BTreeMap;

/// The flag for compression, and the length of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// One client's connection through the layer `etcd`.
pub struct Connection {
    /// Its number in the world.
    pub conn: u64,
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
            _ => None,
        }
    }
}

/// The node behind a connection.
struct Node<'a> {
    port: &'a mut dyn ClientPort,
    conn: u64,
    view: NodeView,
    history: &'a mut History,
}

impl Backend for Node<'_> {
    fn view(&self) -> NodeView {
        self.view
    }

    fn request(&mut self, id: u64, request: Request<'_>, deadline: Nanos, _bytes: usize) {
        if let Request::Txn(batch) = &request
            && batch.txn().is_some_and(|txn| changes_queue(&txn))
        {
            self.history.sent(WriteId::of(*batch));
        }
        let deadline_ms = 1 + deadline.since(self.port.now()) / millis(1);
        self.port.send(self.conn, id, &request, deadline_ms as u32);
    }

    fn end_wait(&mut self, request_id: u64) {
        self.port.end_wait(Origin { conn: self.conn, request_id });
    }
}

impl Connection {
    pub fn new(conn: u64) -> Self {
        Self { conn, calls: Calls::default(), full: Vec::new(), pieces: BTreeMap::new() }
    }

    /// Begins a call of a method such as `KV/Put`. A method of another package needs its path.
    pub fn open(&mut self, now: Nanos, method: &str, timeout_ms: Option<u64>) -> CallId {
        let timeout = timeout_ms.map(|ms| format!("{ms}m"));
        let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
        let head = GrpcHead { path: format!("{package}{method}"), timeout };
        self.calls.open(now, route(&head, |_| true).expect("a call of the API"))
    }

    pub fn send(&mut self, call: CallId, message: &impl Message, is_last: bool) {
        let bytes = message.encode_to_vec();
        let framed = [&[0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat();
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
        let (now, view) = (port.now(), port.view(self.conn)?);
        let mut node = Node { port, conn: self.conn, view, history };
        let mut outputs = Vec::new();
        while self.calls.is_runnable() {
            self.calls.run(now, &mut node);
            while let Some((call, output)) = self.calls.take_output() {
                if let Output::Message(piece) = output {
                    self.full.push(call);
                    outputs.extend(self.complete(call, &piece).map(|message| (call, message)));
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

/// The response in an [`Output::Message`].
pub fn decode<M: Message>(bytes: &[u8]) -> Result<M, Violation> {
    M::decode(bytes.get(PREFIX_BYTES..).unwrap_or_default()).map_err(|error| unfit(&error))
}
