//! [`Http1`]: etcd's JSON over HTTP/1.1, one request after the other.
//!
//! A request's body has a length or chunks, and is passed on as it arrives, because the requests of
//! a watch may be a stream. Each message of a response stream is one chunk, because some clients
//! parse every chunk alone. Only a message that is sent in pieces spans several chunks. A request
//! may also turn the connection into a [`WebSocket`].

use super::Transport;
use super::websocket::{Handshake, WebSocket, write_close};
use crate::SendBuffer;
use crate::http_framing::{Body, Head, Syntax, field_space, write_chunk, write_head};
use crate::route::route;
use crate::{CallId, Calls, Codec, NodePort, Refusal};
use beachdb_base::Nanos;
use beachdb_base::limits::CONNECTION_OUTPUT_SOFT_BYTES;
use bytes::{Buf, BytesMut};

/// The most bytes of a request's head, of a chunk's size line, and of later requests that wait for
/// a response.
const MAX_HEAD_BYTES: usize = 16 << 10;

const BAD_REQUEST: Refusal =
    Refusal { status: (400, "Bad Request"), body: "This is not a valid request of HTTP/1.1.\n" };
const LARGE_HEAD: Refusal = Refusal {
    status: (431, "Request Header Fields Too Large"),
    body: "The head of the request is too long.\n",
};
const NEEDS_HTTP2: Refusal =
    Refusal { status: (505, "HTTP Version Not Supported"), body: "gRPC needs HTTP/2.\n" };

/// The part of a request that is expected next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Reading {
    #[default]
    Head,
    Body(Body),
    /// Nothing: the request is complete.
    Done,
}

/// How far the response is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Writing {
    /// There is no request, or its response is complete.
    #[default]
    Done,
    Head,
    Stream,
}

/// The state of one HTTP/1.1 connection, which has at most one open call.
#[derive(Debug, Default)]
pub(super) struct Http1 {
    input: BytesMut,
    /// The call of the last request.
    call: CallId,
    /// The content type of its response.
    content_type: &'static str,
    reading: Reading,
    writing: Writing,
    /// Output that belongs to no call: `100 Continue`, or a refusal.
    own: Vec<u8>,
    /// The client uses HTTP/1.0, which has no chunks.
    is_old: bool,
    /// The connection ends after this response.
    is_last: bool,
    /// `input` has been searched, and more bytes or the end of a response are needed.
    is_stuck: bool,
    /// The call waits until the output is below its limit.
    waits_to_write: bool,
    /// The frames of the last call, after a handshake.
    websocket: Option<WebSocket>,
}

impl crate::Head for Head<'_, '_> {
    fn method(&self) -> &str {
        self.method()
    }

    fn path(&self) -> &str {
        self.target().split('?').next().unwrap_or_default()
    }

    fn query(&self) -> &str {
        self.target().split_once('?').map_or("", |(_, query)| query)
    }

    fn header(&self, name: &str) -> Option<&str> {
        // A value that is not UTF-8 must not look like a missing header.
        self.values(name).next().map(|value| std::str::from_utf8(value).unwrap_or("?").trim())
    }
}

/// Whether the first header with this name has this value.
fn has_header(head: &impl crate::Head, name: &str, value: &str) -> bool {
    head.header(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
}

impl Http1 {
    /// Takes the next part of a request. Returns `Ok(false)` if it has not arrived yet.
    fn step(
        &mut self,
        now: Nanos,
        calls: &mut Calls,
        node: &dyn NodePort,
    ) -> Result<bool, Refusal> {
        if let Some(websocket) = &mut self.websocket {
            let step = websocket.step(&mut self.input, (calls, self.call), &mut self.own);
            return Ok(step.unwrap_or_else(|code| {
                write_close(code, &mut self.own);
                calls.close(self.call);
                self.writing = Writing::Done;
                false
            }));
        }
        match &mut self.reading {
            Reading::Done if self.writing == Writing::Done && !self.is_last => {
                self.reading = Reading::Head;
            }
            Reading::Done => return Ok(false),
            Reading::Head => return self.take_head(now, calls, node),
            Reading::Body(body) => {
                let Some(part) = body.next(&self.input).map_err(|_| BAD_REQUEST)? else {
                    return self.wait_for_input();
                };
                if !part.data.is_empty() || body.is_complete() {
                    calls.receive(self.call, part.data, body.is_complete());
                }
                self.input.advance(part.used);
                if body.is_complete() {
                    self.reading = Reading::Done;
                }
            }
        }
        Ok(true)
    }

    fn wait_for_input(&self) -> Result<bool, Refusal> {
        if self.input.len() < MAX_HEAD_BYTES { Ok(false) } else { Err(LARGE_HEAD) }
    }

    fn take_head(
        &mut self,
        now: Nanos,
        calls: &mut Calls,
        node: &dyn NodePort,
    ) -> Result<bool, Refusal> {
        let mut fields = field_space();
        let mut head = Head::new(&mut fields);
        let Some(used) = head.parse(&self.input).map_err(|_| BAD_REQUEST)? else {
            return self.wait_for_input();
        };
        let body = head.body(Syntax::Lenient).map_err(|_| BAD_REQUEST)?;
        let handshake = Handshake::of(&head);
        let opening = match &handshake {
            Some(handshake) => route(handshake, node)?,
            None => route(&head, node)?,
        };
        if opening.codec == Codec::Grpc {
            return Err(NEEDS_HTTP2);
        }
        self.websocket = handshake.map(|handshake| handshake.accept(&mut self.own)).transpose()?;
        self.is_last |= self.websocket.is_some();
        self.is_old = !head.is_1_1();
        self.is_last |= self.is_old || has_header(&head, "connection", "close");
        if has_header(&head, "expect", "100-continue") && !self.is_old {
            write_head(&mut self.own, (100, "Continue"), &[]);
        }
        self.input.advance(used);
        self.content_type = opening.content_type();
        self.call = calls.open(now, opening);
        self.reading = Reading::Body(body);
        self.writing = Writing::Head;
        Ok(true)
    }

    /// Appends the head of a response. `framing` is the field that delimits its body.
    fn head(&self, status: (u16, &str), kind: &str, framing: (&str, &str), out: &mut Vec<u8>) {
        let close = if self.is_last { "close" } else { "" };
        write_head(out, status, &[("Content-Type", kind), framing, ("Connection", close)]);
    }

    fn whole(&self, status: (u16, &str), content_type: &str, body: &[u8], out: &mut Vec<u8>) {
        self.head(status, content_type, ("Content-Length", &body.len().to_string()), out);
        out.extend_from_slice(body);
    }

    /// Appends one chunk of a stream. An empty chunk ends the stream.
    fn chunk(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        if std::mem::replace(&mut self.writing, Writing::Stream) == Writing::Head {
            let coding = if self.is_old { "" } else { "chunked" };
            self.head((200, "OK"), "application/json", ("Transfer-Encoding", coding), out);
        }
        if self.is_old { out.extend_from_slice(bytes) } else { write_chunk(out, bytes) }
    }
}

impl Transport for Http1 {
    fn feed(&mut self, bytes: &[u8]) {
        self.is_stuck &= bytes.is_empty();
        self.input.extend_from_slice(bytes);
    }

    fn receive(&mut self, now: Nanos, calls: &mut Calls, node: &dyn NodePort) {
        if std::mem::take(&mut self.waits_to_write) {
            calls.note_sent(self.call);
        }
        while !self.is_stuck && !self.is_finished() {
            match self.step(now, calls, node) {
                Ok(has_moved) => self.is_stuck = !has_moved,
                Err(Refusal { status, body }) => {
                    // The start of the next request cannot be found after an error.
                    self.is_last = true;
                    if self.reading == Reading::Head || self.writing == Writing::Head {
                        let mut own = std::mem::take(&mut self.own);
                        self.whole(status, "text/plain; charset=utf-8", body.as_bytes(), &mut own);
                        self.own = own;
                    }
                    calls.close(self.call);
                    self.reading = Reading::Done;
                    self.writing = Writing::Done;
                }
            }
        }
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    fn send(&mut self, calls: &mut Calls, output: &mut SendBuffer) {
        output.append(|out| {
            out.append(&mut self.own);
            while let Some((_, next)) = calls.take_output() {
                match next {
                    // Nothing follows the frame that closes a WebSocket.
                    _ if self.websocket.is_some() && self.writing == Writing::Done => {}
                    _ if let Some(websocket) = &mut self.websocket => {
                        if !websocket.send(&next, out) {
                            self.waits_to_write = true;
                            continue;
                        }
                    }
                    crate::Output::Message(bytes) => {
                        self.chunk(&bytes.joined(), out);
                        self.waits_to_write = true;
                        continue;
                    }
                    crate::Output::End(_) => self.chunk(&[], out),
                    crate::Output::Whole(status, body) => {
                        self.whole(status, self.content_type, &body, out)
                    }
                }
                calls.close(self.call);
                self.writing = Writing::Done;
                self.is_stuck = false;
                self.waits_to_write = false;
            }
        });
        if output.len() < CONNECTION_OUTPUT_SOFT_BYTES && std::mem::take(&mut self.waits_to_write) {
            calls.note_sent(self.call);
        }
    }

    fn close(&mut self) {
        self.is_last = true;
    }

    fn is_runnable(&self) -> bool {
        !self.is_finished() && (!self.is_stuck || self.waits_to_write)
    }

    fn wants_bytes(&self) -> bool {
        !self.is_finished() && self.input.len() < MAX_HEAD_BYTES
    }

    fn is_finished(&self) -> bool {
        self.is_last && self.writing == Writing::Done
    }

    fn input_bytes(&self) -> usize {
        self.input.len()
    }

    fn blocked_bytes(&self) -> usize {
        0
    }
}
