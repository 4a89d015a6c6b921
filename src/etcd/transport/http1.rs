//! [`Http1`]: etcd's JSON over HTTP/1.1, one request after the other.
//!
//! A request's body is passed to its call as it arrives, because the requests of a watch may be a
//! stream. Each message of a response stream is one chunk, because some clients parse every chunk
//! alone. Only a message that is sent in pieces spans several chunks. A request may also turn the
//! connection into a [`WebSocket`].

use super::Transport;
use super::websocket::{Handshake, WebSocket, write_close};
use crate::SendBuffer;
use crate::http_connection::{
    Connection, Content, Head, Invalid, Response, Rules, Syntax, TEXT, write_head,
};
use crate::route::route;
use crate::{CallId, Calls, Codec, NodePort, Opening, Refusal};
use beachdb_base::Nanos;
use beachdb_base::limits::CONNECTION_OUTPUT_SOFT_BYTES;
use bytes::BytesMut;

/// The limit of a head also applies to later requests that wait for a response.
const RULES: Rules =
    Rules { syntax: Syntax::Lenient, max_line_bytes: usize::MAX, max_head_bytes: 16 << 10 };

const BAD_REQUEST: Refusal =
    Refusal { status: (400, "Bad Request"), body: "This is not a valid request of HTTP/1.1.\n" };
const LARGE_HEAD: Refusal = Refusal {
    status: (431, "Request Header Fields Too Large"),
    body: "The head of the request is too long.\n",
};
const NEEDS_HTTP2: Refusal =
    Refusal { status: (505, "HTTP Version Not Supported"), body: "gRPC needs HTTP/2.\n" };

/// The state of one HTTP/1.1 connection, which has at most one open call.
#[derive(Debug)]
pub(super) struct Http1 {
    connection: Connection,
    /// The call of the last request.
    call: CallId,
    /// The content type of its response.
    content_type: &'static str,
    /// Output that belongs to no call: `100 Continue`, or a refusal.
    own: Vec<u8>,
    /// The input has been searched, and more bytes or the end of a response are needed.
    is_stuck: bool,
    /// The call waits until the output is below its limit.
    waits_to_write: bool,
    /// The frames of the last call, after a handshake.
    websocket: Option<WebSocket>,
}

impl crate::Head for Head<'_> {
    fn method(&self) -> &str {
        self.method
    }

    fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    fn query(&self) -> &str {
        self.target.split_once('?').map_or("", |(_, query)| query)
    }

    fn header(&self, name: &str) -> Option<&str> {
        // A value that is not UTF-8 must not look like a missing header.
        self.values(name).next().map(|value| std::str::from_utf8(value).unwrap_or("?").trim())
    }
}

impl From<Invalid> for Refusal {
    fn from(invalid: Invalid) -> Self {
        if invalid == Invalid::LargeHead { LARGE_HEAD } else { BAD_REQUEST }
    }
}

/// Routes a request, and appends the interim response that its client waits for.
fn accept(
    head: &Head<'_>,
    node: &dyn NodePort,
    out: &mut Vec<u8>,
) -> Result<(Opening, Option<WebSocket>), Refusal> {
    let handshake = Handshake::of(head);
    let opening = match &handshake {
        Some(handshake) => route(handshake, node)?,
        None => route(head, node)?,
    };
    if opening.codec == Codec::Grpc {
        return Err(NEEDS_HTTP2);
    }
    let websocket = handshake.map(|handshake| handshake.accept(out)).transpose()?;
    if head.expects_continue() {
        write_head(out, (100, "Continue"), []);
    }
    Ok((opening, websocket))
}

impl Http1 {
    pub fn new() -> Self {
        Self {
            connection: Connection::new(&RULES),
            call: CallId::default(),
            content_type: "",
            own: Vec::new(),
            is_stuck: false,
            waits_to_write: false,
            websocket: None,
        }
    }

    /// Takes the next part of a request. Returns `Ok(false)` if it has not arrived yet.
    fn step(
        &mut self,
        now: Nanos,
        calls: &mut Calls,
        node: &dyn NodePort,
    ) -> Result<bool, Refusal> {
        let Self { connection, own, .. } = self;
        if let Some(websocket) = &mut self.websocket {
            let step = websocket.step(&mut connection.input, (calls, self.call), own);
            return Ok(step.unwrap_or_else(|code| {
                write_close(code, own);
                calls.close(self.call);
                connection.end_response();
                false
            }));
        }

        let head = connection.read_head(|head| (head.is_1_1, accept(head, node, own)))?;
        let Some((is_1_1, accepted)) = head else {
            return Ok(connection.read_body(|data, is_end| calls.receive(self.call, data, is_end))?);
        };
        let (opening, websocket) = accepted?;
        if !is_1_1 || websocket.is_some() {
            connection.close();
        }
        self.websocket = websocket;
        self.content_type = opening.content_type();
        self.call = calls.open(now, opening);
        Ok(true)
    }

    /// Ends the connection. The client learns the reason, unless a response has begun.
    fn refuse(&mut self, Refusal { status, body }: Refusal) {
        self.connection.close();
        if self.connection.owes_head() {
            let response = Response { status, content_type: TEXT, fields: &[] };
            self.connection.respond(&response, Content::Whole(body.as_bytes()), &mut self.own);
        }
        self.connection.end_response();
    }

    /// Appends one part of a stream. An empty part ends the stream.
    fn send_part(&mut self, part: &[u8], out: &mut Vec<u8>) {
        if self.connection.owes_head() {
            let response =
                Response { status: (200, "OK"), content_type: "application/json", fields: &[] };
            self.connection.respond(&response, Content::Parts, out);
        }
        self.connection.send_part(part, out);
    }
}

impl Transport for Http1 {
    fn feed(&mut self, bytes: &[u8]) {
        self.is_stuck &= bytes.is_empty();
        self.connection.input.extend_from_slice(bytes);
    }

    fn receive(&mut self, now: Nanos, calls: &mut Calls, node: &dyn NodePort) {
        if std::mem::take(&mut self.waits_to_write) {
            calls.note_sent(self.call);
        }
        while !self.is_stuck && !self.is_finished() {
            match self.step(now, calls, node) {
                Ok(has_moved) => self.is_stuck = !has_moved,
                Err(refusal) => {
                    self.refuse(refusal);
                    calls.close(self.call);
                }
            }
        }
        if self.connection.input.is_empty() {
            self.connection.input = BytesMut::new();
        }
    }

    fn send(&mut self, calls: &mut Calls, output: &mut SendBuffer) {
        output.append(|out| {
            out.append(&mut self.own);
            while let Some((_, next)) = calls.take_output() {
                match next {
                    // Nothing follows the frame that closes a WebSocket.
                    _ if self.websocket.is_some() && self.connection.is_finished() => {}
                    _ if let Some(websocket) = &mut self.websocket => {
                        if !websocket.send(&next, out) {
                            self.waits_to_write = true;
                            continue;
                        }
                    }
                    crate::Output::Message(bytes) => {
                        self.send_part(&bytes.joined(), out);
                        self.waits_to_write = true;
                        continue;
                    }
                    crate::Output::End(_) => self.send_part(&[], out),
                    crate::Output::Whole(status, body) => {
                        let response =
                            Response { status, content_type: self.content_type, fields: &[] };
                        self.connection.respond(&response, Content::Whole(&body), out);
                    }
                }
                calls.close(self.call);
                self.connection.end_response();
                self.is_stuck = false;
                self.waits_to_write = false;
            }
        });
        if output.len() < CONNECTION_OUTPUT_SOFT_BYTES && std::mem::take(&mut self.waits_to_write) {
            calls.note_sent(self.call);
        }
    }

    fn close(&mut self) {
        self.connection.close();
    }

    fn is_runnable(&self) -> bool {
        !self.is_finished() && (!self.is_stuck || self.waits_to_write)
    }

    fn wants_bytes(&self) -> bool {
        !self.is_finished() && !self.connection.is_input_full()
    }

    fn is_finished(&self) -> bool {
        self.connection.is_finished()
    }

    fn input_bytes(&self) -> usize {
        self.connection.input.len()
    }
}
