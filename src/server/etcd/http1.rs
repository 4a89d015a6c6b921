//! [`Http1`]: etcd's JSON over HTTP/1.1, one request after the other.
//!
//! A request's body has a length or chunks, and is passed on as it arrives, because the requests of
//! a watch may be a stream. Each message of a response stream is one chunk: some clients parse
//! every chunk alone.

use super::{Host, Transport};
use crate::output::Output;
use beachdb_base::Nanos;
use beachdb_base::limits::CONNECTION_OUTPUT_SOFT_BYTES;
use beachdb_etcd::{self as etcd, CallId, Calls, Codec, Head, Refusal};
use bytes::{Buf, BytesMut};

/// Most bytes of the head of a request, of a chunk's head, and of later requests that wait for a
/// response.
const MAX_HEAD_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 64;

const BAD_REQUEST: Refusal =
    Refusal { status: (400, "Bad Request"), body: "This is not a valid request of HTTP/1.1.\n" };
const LARGE_HEAD: Refusal = Refusal {
    status: (431, "Request Header Fields Too Large"),
    body: "The head of the request is too long.\n",
};
const NEEDS_HTTP2: Refusal =
    Refusal { status: (505, "HTTP Version Not Supported"), body: "gRPC needs HTTP/2.\n" };

/// What comes next of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Reading {
    #[default]
    Head,
    /// So many bytes of the body, or of a chunk.
    Data {
        left: u64,
        is_chunk: bool,
    },
    /// The line end after a chunk.
    ChunkEnd,
    ChunkHead,
    /// The lines after the last chunk.
    Trailers,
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

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Http1 {
    input: BytesMut,
    /// The call of the last request.
    call: CallId,
    reading: Reading,
    writing: Writing,
    /// Bytes for the client that are of no call.
    own: Vec<u8>,
    /// The client of HTTP/1.0 knows no chunks.
    is_old: bool,
    /// The connection ends after this response.
    is_last: bool,
    /// `input` has been searched, and more bytes or the end of a response are needed.
    is_stuck: bool,
    /// The call waits until the output has room.
    waits_for_room: bool,
}

impl Head for Parsed<'_, '_> {
    fn method(&self) -> &str {
        self.0.method.unwrap_or_default()
    }

    fn path(&self) -> &str {
        self.0.path.and_then(|target| target.split('?').next()).unwrap_or_default()
    }

    fn query(&self) -> &str {
        self.0.path.and_then(|target| target.split_once('?')).map_or("", |(_, query)| query)
    }

    fn header(&self, name: &str) -> Option<&str> {
        let header = self.0.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        // A value that is no text must not pass for a missing header.
        Some(std::str::from_utf8(header.value).unwrap_or("?").trim())
    }
}

struct Parsed<'h, 'b>(httparse::Request<'h, 'b>);

impl Parsed<'_, '_> {
    fn says(&self, name: &str, value: &str) -> bool {
        self.header(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    /// How the body is framed. A head that says so twice is refused, because a proxy may have read
    /// it in the other way.
    fn body(&self) -> Option<Reading> {
        let frames = |name: &str| {
            ["content-length", "transfer-encoding"]
                .iter()
                .any(|known| name.eq_ignore_ascii_case(known))
        };
        match (
            self.0.headers.iter().filter(|header| frames(header.name)).count(),
            self.header("content-length"),
        ) {
            (0, _) => Some(Reading::Data { left: 0, is_chunk: false }),
            (1, Some(length)) => {
                length.parse().ok().map(|left| Reading::Data { left, is_chunk: false })
            }
            (1, None) => self.says("transfer-encoding", "chunked").then_some(Reading::ChunkHead),
            _ => None,
        }
    }
}

impl Http1 {
    /// Takes the next part of a request. `Ok(false)`: it has not arrived yet.
    fn step(&mut self, now: Nanos, calls: &mut Calls, host: &dyn Host) -> Result<bool, Refusal> {
        let line = |input: &[u8]| input.windows(2).position(|end| end == b"\r\n");
        let (used, next) = match self.reading {
            Reading::Done if self.writing == Writing::Done && !self.is_last => (0, Reading::Head),
            Reading::Done => return Ok(false),
            Reading::Head => return self.take_head(now, calls, host),
            Reading::Data { left: 0, is_chunk: true } => (0, Reading::ChunkEnd),
            Reading::Data { left: 0, is_chunk: false } => (0, Reading::Done),
            Reading::Data { .. } if self.input.is_empty() => return Ok(false),
            Reading::Data { left, is_chunk } => {
                let len = self.input.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                calls.receive(self.call, &self.input[..len], false);
                (len, Reading::Data { left: left - len as u64, is_chunk })
            }
            Reading::ChunkEnd if self.input.len() < 2 => return Ok(false),
            Reading::ChunkEnd if self.input.starts_with(b"\r\n") => (2, Reading::ChunkHead),
            Reading::ChunkEnd => return Err(BAD_REQUEST),
            Reading::ChunkHead => {
                match httparse::parse_chunk_size(&self.input).map_err(|_| BAD_REQUEST)? {
                    httparse::Status::Partial => return self.wait_for_line(),
                    httparse::Status::Complete((used, 0)) => (used, Reading::Trailers),
                    httparse::Status::Complete((used, left)) => {
                        (used, Reading::Data { left, is_chunk: true })
                    }
                }
            }
            Reading::Trailers => match line(&self.input) {
                None => return self.wait_for_line(),
                Some(0) => (2, Reading::Done),
                Some(len) => (len + 2, Reading::Trailers),
            },
        };
        self.input.advance(used);
        self.reading = next;
        if next == Reading::Done {
            calls.receive(self.call, &[], true);
        }
        Ok(true)
    }

    fn wait_for_line(&self) -> Result<bool, Refusal> {
        if self.input.len() < MAX_HEAD_BYTES { Ok(false) } else { Err(LARGE_HEAD) }
    }

    fn take_head(
        &mut self,
        now: Nanos,
        calls: &mut Calls,
        host: &dyn Host,
    ) -> Result<bool, Refusal> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = Parsed(httparse::Request::new(&mut headers));
        let httparse::Status::Complete(used) =
            head.0.parse(&self.input).map_err(|_| BAD_REQUEST)?
        else {
            return self.wait_for_line();
        };
        let body = head.body().ok_or(BAD_REQUEST)?;
        let opening = etcd::route(&head, |name| host.accepts_name(name))?;
        if opening.codec == Codec::Grpc {
            return Err(NEEDS_HTTP2);
        }
        self.is_old = head.0.version == Some(0);
        self.is_last |= self.is_old || head.says("connection", "close");
        if head.says("expect", "100-continue") && !self.is_old {
            self.own.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        self.input.advance(used);
        (self.call, self.reading, self.writing) = (calls.open(now, opening), body, Writing::Head);
        Ok(true)
    }

    fn head(&self, (status, text): (u16, &str), content_type: &str, framing: &str) -> String {
        let close = if self.is_last { "Connection: close\r\n" } else { "" };
        format!("HTTP/1.1 {status} {text}\r\nContent-Type: {content_type}\r\n{framing}{close}\r\n")
    }

    fn whole(&self, status: (u16, &str), content_type: &str, body: &[u8], out: &mut Vec<u8>) {
        out.extend(
            self.head(status, content_type, &format!("Content-Length: {}\r\n", body.len())).bytes(),
        );
        out.extend_from_slice(body);
    }

    /// Appends one chunk of a stream. An empty one ends it.
    fn chunk(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        if std::mem::replace(&mut self.writing, Writing::Stream) == Writing::Head {
            let framing = if self.is_old { "" } else { "Transfer-Encoding: chunked\r\n" };
            out.extend(self.head((200, "OK"), "application/json", framing).bytes());
        }
        let (before, after) = if self.is_old {
            (String::new(), "")
        } else {
            (format!("{:x}\r\n", bytes.len()), "\r\n")
        };
        for part in [before.as_bytes(), bytes, after.as_bytes()] {
            out.extend_from_slice(part);
        }
    }
}

impl Transport for Http1 {
    fn feed(&mut self, bytes: &[u8]) {
        self.is_stuck &= bytes.is_empty();
        self.input.extend_from_slice(bytes);
    }

    fn receive(&mut self, now: Nanos, calls: &mut Calls, host: &dyn Host) {
        if std::mem::take(&mut self.waits_for_room) {
            calls.has_room(self.call);
        }
        while !self.is_stuck && !self.is_finished() {
            match self.step(now, calls, host) {
                Ok(has_moved) => self.is_stuck = !has_moved,
                Err(Refusal { status, body }) => {
                    // Where the next request begins is not known.
                    self.is_last = true;
                    if self.reading == Reading::Head || self.writing == Writing::Head {
                        let mut own = std::mem::take(&mut self.own);
                        self.whole(status, "text/plain; charset=utf-8", body.as_bytes(), &mut own);
                        self.own = own;
                    }
                    calls.close(self.call);
                    (self.reading, self.writing) = (Reading::Done, Writing::Done);
                }
            }
        }
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    fn send(&mut self, calls: &mut Calls, output: &mut Output) {
        output.append(|out| {
            out.append(&mut self.own);
            while let Some((_, next)) = calls.take_output() {
                match next {
                    etcd::Output::Message(bytes) => {
                        self.chunk(&bytes, out);
                        self.waits_for_room = true;
                        continue;
                    }
                    etcd::Output::End(_) => self.chunk(&[], out),
                    etcd::Output::Whole(status, body) => {
                        self.whole(status, "application/json", &body, out)
                    }
                }
                calls.close(self.call);
                (self.writing, self.is_stuck, self.waits_for_room) = (Writing::Done, false, false);
            }
        });
        if output.len() < CONNECTION_OUTPUT_SOFT_BYTES && std::mem::take(&mut self.waits_for_room) {
            calls.has_room(self.call);
        }
    }

    fn close(&mut self) {
        self.is_last = true;
    }

    fn is_runnable(&self) -> bool {
        !self.is_finished() && (!self.is_stuck || self.waits_for_room)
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
