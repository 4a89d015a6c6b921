//! [`Connection`]: the server's side of HTTP/1.1 (RFC 9112), without a socket. The HTTP port,
//! etcd's JSON gateway, and the demo use it, each with its own [`Rules`] and routes.
//!
//! ```text
//!  input ─▶ read_head ─▶ the caller's route ─┬─▶ read_body, until it ends ─┬─▶ the next request
//!                                            └─▶ respond, and send_part ───┘
//! ```
//!
//! Invariants:
//! - One request is open at a time. Its response may begin or end before its body has arrived.
//! - A body is passed on as it arrives. Only a head or a chunk's line waits, up to a limit.
//! - A request with two lengths is refused, because a proxy may have used the other one.
//! - An [`Invalid`] request is the last one, because the start of the next one cannot be found.
//!
//! The caller writes the reply to an invalid request, and enforces the timeouts.

use bytes::{Buf, BytesMut};
use httparse::{EMPTY_HEADER, Header, Status};
use std::io::Write;

/// The most fields in the head of a request.
pub const MAX_FIELDS: usize = 64;
/// The content type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// The limits of a port.
#[derive(Debug)]
pub struct Rules {
    /// The forms of bodies that it accepts.
    pub syntax: Syntax,
    /// The longest request line.
    pub max_line_bytes: usize,
    /// A head, or a line of a chunked body, must end within this many bytes.
    pub max_head_bytes: usize,
}

/// How closely a port follows RFC 9112.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    /// The HTTP port refuses every body whose end a proxy could find elsewhere.
    Strict,
    /// The gateway also accepts a sign before a length, chunks in HTTP/1.0, every chunk size that
    /// `httparse` accepts, and any lines as trailers. It checks the line end after a chunk only
    /// when both bytes have arrived.
    Lenient,
}

/// The reason why the end of a body cannot be found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum FramingError {
    #[error("the Content-Length is not a number")]
    BadLength,
    /// The head has two lengths, or a coding that HTTP/1.0 lacks.
    #[error("the length of the request body is ambiguous")]
    AmbiguousLength,
    #[error("the only supported transfer coding is chunked")]
    UnknownCoding,
    #[error("the request body is not chunked as its header says")]
    BadChunk,
}

/// The reason why a request cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invalid {
    /// It exceeds [`Rules::max_line_bytes`].
    LongLine,
    /// It exceeds [`Rules::max_head_bytes`].
    LargeHead,
    /// Its head is malformed.
    Head(httparse::Error),
    /// Its body is malformed.
    Body(FramingError),
}

/// The head of a response.
pub struct Response<'a> {
    /// The code and its reason.
    pub status: (u16, &'a str),
    /// The media type of the content.
    pub content_type: &'a str,
    /// Further fields. One with an empty value is left out.
    pub fields: &'a [(&'a str, &'a str)],
}

/// The content of a response, and the way in which the client finds its end.
pub enum Content<'a> {
    /// These bytes, with their length.
    Whole(&'a [u8]),
    /// The parts of [`Connection::send_part`]. They are chunks, except in HTTP/1.0.
    Parts,
    /// These bytes, and all that the caller sends until it closes the connection.
    UntilClose(&'a [u8]),
}

/// How far the response is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writing {
    /// There is no request, or its response is complete.
    Done,
    Head,
    Parts,
}

/// One connection of a client.
#[derive(Debug)]
pub struct Connection {
    rules: &'static Rules,
    /// The received bytes that have not been read yet. The caller appends to them.
    pub input: BytesMut,
    /// The rest of the last request, unless that request is complete.
    body: Option<Body>,
    /// The bytes that have been read of the last request.
    read_bytes: usize,
    writing: Writing,
    /// The last request uses HTTP/1.1, which has chunks.
    is_1_1: bool,
    /// Its method is HEAD, so its response has no content.
    is_head: bool,
    /// The connection ends after its response.
    is_last: bool,
}

impl Connection {
    /// A connection that waits for its first request.
    pub fn new(rules: &'static Rules) -> Self {
        Self {
            rules,
            input: BytesMut::new(),
            body: None,
            read_bytes: 0,
            writing: Writing::Done,
            is_1_1: false,
            is_head: false,
            is_last: false,
        }
    }

    /// Passes the head of the next request to `route`, and returns its result. Returns `None` if
    /// that head has not arrived yet, or if the last request is still open.
    pub fn read_head<T>(
        &mut self,
        route: impl FnOnce(&Head<'_>) -> T,
    ) -> Result<Option<T>, Invalid> {
        if self.body.is_some() || self.writing != Writing::Done || self.is_last {
            return Ok(None);
        }
        let routed = self.parse_head(route);
        if !matches!(routed, Ok(None)) {
            self.writing = Writing::Head;
        }
        routed.inspect_err(|_| self.close())
    }

    fn parse_head<T>(&mut self, route: impl FnOnce(&Head<'_>) -> T) -> Result<Option<T>, Invalid> {
        let mut fields = [EMPTY_HEADER; MAX_FIELDS];
        let mut request = httparse::Request::new(&mut fields);
        let parsed = request.parse(&self.input);
        // The method is known even if a later part of the head is invalid.
        self.is_head = request.method == Some("HEAD");

        // Empty lines before the request do not count.
        let line = self.input.trim_ascii_start();
        let line_bytes = line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len());
        if line_bytes > self.rules.max_line_bytes {
            return Err(Invalid::LongLine);
        }
        let Status::Complete(len) = parsed.map_err(Invalid::Head)? else {
            return self.check_waiting_input().map(|()| None);
        };

        let head = Head {
            method: request.method.unwrap_or_default(),
            target: request.path.unwrap_or_default(),
            is_1_1: request.version == Some(1),
            fields: request.headers,
        };
        self.body = Some(head.body(self.rules.syntax).map_err(Invalid::Body)?);
        self.is_1_1 = head.is_1_1;
        self.is_last = head.has_member("connection", "close")
            || !head.is_1_1 && !head.has_member("connection", "keep-alive");
        let routed = route(&head);
        self.input.advance(len);
        self.read_bytes = len;
        Ok(Some(routed))
    }

    /// Passes the arrived parts of the body to `receive`, each with whether it is the last one.
    /// Returns whether it has reached the end of the body in this call.
    pub fn read_body(&mut self, receive: impl FnMut(&[u8], bool)) -> Result<bool, Invalid> {
        self.parse_body(receive).inspect_err(|_| self.close())
    }

    fn parse_body(&mut self, mut receive: impl FnMut(&[u8], bool)) -> Result<bool, Invalid> {
        let Some(body) = &mut self.body else { return Ok(false) };
        while !body.is_complete() {
            let Some(Part { used, data }) = body.next(&self.input).map_err(Invalid::Body)? else {
                return self.check_waiting_input().map(|()| false);
            };
            if !data.is_empty() || body.is_complete() {
                receive(data, body.is_complete());
            }
            self.input.advance(used);
            self.read_bytes = self.read_bytes.saturating_add(used);
        }
        self.body = None;
        Ok(true)
    }

    fn check_waiting_input(&self) -> Result<(), Invalid> {
        if self.is_input_full() { Err(Invalid::LargeHead) } else { Ok(()) }
    }

    /// Whether the input has reached its limit.
    pub fn is_input_full(&self) -> bool {
        self.input.len() >= self.rules.max_head_bytes
    }

    /// The least size of a request whose body is incomplete.
    pub fn min_request_bytes(&self) -> u64 {
        let announced = self.body.map_or(0, |body| body.announced_bytes());
        announced.saturating_add((self.read_bytes + self.input.len()) as u64)
    }

    /// Appends the head of the response and its first content to `out`.
    pub fn respond(&mut self, response: &Response<'_>, content: Content<'_>, out: &mut Vec<u8>) {
        let length;
        self.writing = Writing::Done;
        let (framing, bytes) = match content {
            Content::Whole(bytes) => {
                length = bytes.len().to_string();
                (("Content-Length", length.as_str()), bytes)
            }
            Content::Parts => {
                self.writing = Writing::Parts;
                self.is_last |= !self.is_1_1;
                (("Transfer-Encoding", if self.is_1_1 { "chunked" } else { "" }), &[][..])
            }
            Content::UntilClose(bytes) => {
                self.close();
                (("Content-Length", ""), bytes)
            }
        };

        let first = [("Content-Type", response.content_type), framing];
        let last = [("Connection", if self.is_last { "close" } else { "" })];
        write_head(out, response.status, first.iter().chain(response.fields).chain(&last));
        if !self.is_head {
            out.extend_from_slice(bytes);
        }
    }

    /// Appends one of the [`Content::Parts`] to `out`. The last part must be empty, and
    /// [`Connection::end_response`] follows it.
    pub fn send_part(&self, part: &[u8], out: &mut Vec<u8>) {
        if self.is_1_1 {
            write!(out, "{:x}\r\n", part.len()).expect("a vector takes all bytes");
            out.extend_from_slice(part);
            out.extend_from_slice(b"\r\n");
        } else {
            out.extend_from_slice(part);
        }
    }

    /// Sends nothing more for the last request.
    pub fn end_response(&mut self) {
        self.writing = Writing::Done;
    }

    /// Whether the response to the last request has not begun.
    pub fn owes_head(&self) -> bool {
        self.writing == Writing::Head
    }

    /// Reads no further request.
    pub fn close(&mut self) {
        self.is_last = true;
    }

    /// Whether the connection ends after the present response.
    pub const fn is_last(&self) -> bool {
        self.is_last
    }

    /// Whether the last response is complete.
    pub fn is_finished(&self) -> bool {
        self.is_last && self.writing == Writing::Done
    }
}

/// The request line and the fields of a request.
pub struct Head<'b> {
    /// The method, such as `GET`.
    pub method: &'b str,
    /// The target as the client has sent it, with any query.
    pub target: &'b str,
    /// Whether the version is HTTP/1.1. The only other version is HTTP/1.0.
    pub is_1_1: bool,
    fields: &'b [Header<'b>],
}

impl<'b> Head<'b> {
    /// The values of all fields with this name.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &'b [u8]> {
        let fields = self.fields.iter();
        fields.filter(move |field| field.name.eq_ignore_ascii_case(name)).map(|field| field.value)
    }

    /// Whether a field that is a list has this member.
    pub fn has_member(&self, name: &str, member: &str) -> bool {
        self.values(name)
            .flat_map(|value| value.split(|byte| *byte == b','))
            .any(|one| one.trim_ascii().eq_ignore_ascii_case(member.as_bytes()))
    }

    /// Whether the client waits for `100 Continue` before it sends the body.
    pub fn expects_continue(&self) -> bool {
        self.is_1_1 && self.has_member("expect", "100-continue")
    }

    /// Returns the decoder for the body that follows this head.
    fn body(&self, syntax: Syntax) -> Result<Body, FramingError> {
        let is_lenient = syntax == Syntax::Lenient;
        let mut codings = self.values("transfer-encoding");
        let mut lengths = self.values("content-length");
        let state = match (codings.next(), lengths.next()) {
            (None, None) => State::Data { left: 0, is_chunk: false },
            (None, Some(length)) if lengths.next().is_none() => {
                let left = parse_length(length, syntax).ok_or(FramingError::BadLength)?;
                State::Data { left, is_chunk: false }
            }
            (Some(coding), None) if codings.next().is_none() && (self.is_1_1 || is_lenient) => {
                if !coding.trim_ascii().eq_ignore_ascii_case(b"chunked") {
                    return Err(FramingError::UnknownCoding);
                }
                State::ChunkSize
            }
            _ => return Err(FramingError::AmbiguousLength),
        };
        Ok(Body { state, syntax })
    }
}

fn parse_length(value: &[u8], syntax: Syntax) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?;
    match syntax {
        Syntax::Lenient => text.trim().parse().ok(),
        Syntax::Strict => {
            let is_number = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
            // A number that overflows is a valid length, of a body that never ends.
            is_number.then(|| text.parse().unwrap_or(u64::MAX))
        }
    }
}

/// The part of a body that is expected next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// This many bytes of the body, or of a chunk.
    Data {
        left: u64,
        is_chunk: bool,
    },
    /// The line end after a chunk.
    ChunkEnd,
    ChunkSize,
    /// The lines after the last chunk.
    Trailers,
    Complete,
}

/// The result of one step of a [`Body`].
struct Part<'a> {
    /// The number of input bytes that the step consumed.
    used: usize,
    /// The content among those bytes. It is empty if they only delimit chunks.
    data: &'a [u8],
}

/// Decodes the body of one request as it arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Body {
    state: State,
    syntax: Syntax,
}

impl Body {
    /// Whether the last part has been decoded.
    fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    /// The number of bytes that `Content-Length` still promises. It is 0 for a chunked body.
    const fn announced_bytes(&self) -> u64 {
        match self.state {
            State::Data { left, is_chunk: false } => left,
            _ => 0,
        }
    }

    /// Decodes the part that begins `input`. Returns `None` if that part has not arrived yet, or if
    /// the body is complete.
    fn next<'a>(&mut self, input: &'a [u8]) -> Result<Option<Part<'a>>, FramingError> {
        let mut data: &[u8] = &[];
        let step = match self.state {
            State::Complete => None,
            State::Data { left: 0, is_chunk: true } => Some((0, State::ChunkEnd)),
            State::Data { left: 0, is_chunk: false } => Some((0, State::Complete)),
            State::Data { .. } if input.is_empty() => None,
            State::Data { left, is_chunk } => {
                data = &input[..input.len().min(usize::try_from(left).unwrap_or(usize::MAX))];
                Some((data.len(), State::Data { left: left - data.len() as u64, is_chunk }))
            }
            State::ChunkEnd => match input {
                [] | [b'\r'] => None,
                [_] if self.syntax == Syntax::Lenient => None,
                [b'\r', b'\n', ..] => Some((2, State::ChunkSize)),
                _ => return Err(FramingError::BadChunk),
            },
            State::ChunkSize => self.chunk_size(input)?,
            State::Trailers => self.trailers(input)?,
        };
        let Some((used, state)) = step else { return Ok(None) };
        self.state = state;
        Ok(Some(Part { used, data }))
    }

    fn chunk_size(&self, input: &[u8]) -> Result<Option<(usize, State)>, FramingError> {
        let parsed = httparse::parse_chunk_size(input).map_err(|_| FramingError::BadChunk)?;
        let Status::Complete((used, left)) = parsed else { return Ok(None) };
        // `httparse` takes a line without a digit for the last chunk, and a line feed for a part of
        // the extensions. A proxy may end such a request elsewhere.
        let is_ambiguous = !input[0].is_ascii_hexdigit() || input[..used - 1].contains(&b'\n');
        if is_ambiguous && self.syntax == Syntax::Strict {
            return Err(FramingError::BadChunk);
        }
        let next = if left == 0 { State::Trailers } else { State::Data { left, is_chunk: true } };
        Ok(Some((used, next)))
    }

    fn trailers(&self, input: &[u8]) -> Result<Option<(usize, State)>, FramingError> {
        match self.syntax {
            Syntax::Strict => match httparse::parse_headers(input, &mut [EMPTY_HEADER; MAX_FIELDS])
            {
                Ok(Status::Complete((used, _))) => Ok(Some((used, State::Complete))),
                Ok(Status::Partial) => Ok(None),
                Err(_) => Err(FramingError::BadChunk),
            },
            Syntax::Lenient => {
                let line = input.windows(2).position(|end| end == b"\r\n");
                Ok(line.map(|len| (len + 2, if len == 0 { State::Complete } else { self.state })))
            }
        }
    }
}

/// Appends the head of a response. A field with an empty value is left out.
pub(super) fn write_head<'a>(
    out: &mut Vec<u8>,
    (status, reason): (u16, &str),
    fields: impl IntoIterator<Item = &'a (&'a str, &'a str)>,
) {
    write!(out, "HTTP/1.1 {status} {reason}\r\n").expect("a vector takes all bytes");
    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
        out.extend([name, ": ", value, "\r\n"].into_iter().flat_map(str::bytes));
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::FramingError::{AmbiguousLength, BadChunk, BadLength, UnknownCoding};
    use super::*;

    const CHUNKED: &str = "1.1\r\nTransfer-Encoding: chunked";

    /// The content of a request whose body arrives byte by byte. The body must end with `input`.
    fn decode(head: &str, input: &str, syntax: Syntax) -> Result<String, FramingError> {
        const STRICT: Rules =
            Rules { syntax: Syntax::Strict, max_line_bytes: 100, max_head_bytes: 100 };
        const LENIENT: Rules = Rules { syntax: Syntax::Lenient, ..STRICT };
        let of_body = |invalid| match invalid {
            Invalid::Body(error) => error,
            other => panic!("{other:?}"),
        };
        let mut connection =
            Connection::new(if syntax == Syntax::Strict { &STRICT } else { &LENIENT });
        connection.input.extend(format!("POST / HTTP/{head}\r\n\r\n").bytes());
        assert_eq!(connection.read_head(|_| ()).map_err(of_body)?, Some(()));
        assert!(connection.input.is_empty());

        let mut content = Vec::new();
        for end in 0..=input.len() {
            connection.input.extend(input.as_bytes()[..end].last());
            let read = connection.read_body(|data, _| content.extend_from_slice(data));
            assert_eq!(read.map_err(of_body)?, end == input.len(), "{:?}", &input[..end]);
        }
        Ok(String::from_utf8(content).unwrap())
    }

    #[test]
    fn body_in_both_syntaxes() {
        for (head, input, expected) in [
            ("1.1", "", Ok("")),
            ("1.0\r\nContent-Length: 3", "abc", Ok("abc")),
            (CHUNKED, "2;x=y\r\nab\r\n1\r\nc\r\n0\r\nTrailer: x\r\n\r\n", Ok("abc")),
            (CHUNKED, "1\r\nabc", Err(BadChunk)),
            (CHUNKED, "x\r\n", Err(BadChunk)),
            ("1.1\r\nContent-Length: 1, 1", "", Err(BadLength)),
            ("1.1\r\nContent-Length: 1\r\nContent-Length: 1", "", Err(AmbiguousLength)),
            ("1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked", "", Err(AmbiguousLength)),
            ("1.1\r\nTransfer-Encoding: gzip", "", Err(UnknownCoding)),
        ] {
            for syntax in [Syntax::Strict, Syntax::Lenient] {
                let expected = expected.map(String::from);
                assert_eq!(decode(head, input, syntax), expected, "{head:?} {input:?} {syntax:?}");
            }
        }
    }

    #[test]
    fn body_only_in_lenient_syntax() {
        for (head, input, error) in [
            ("1.1\r\nContent-Length: +1", "a", BadLength),
            ("1.0\r\nTransfer-Encoding: chunked", "1\r\na\r\n0\r\n\r\n", AmbiguousLength),
            (CHUNKED, "1\r\na\r\n\r\n\r\n", BadChunk),
            (CHUNKED, "1;\n\r\na\r\n0\r\n\r\n", BadChunk),
            (CHUNKED, "1\r\na\r\n0\r\nnot a field\r\n\r\n", BadChunk),
        ] {
            assert_eq!(decode(head, input, Syntax::Lenient), Ok("a".into()), "{head:?} {input:?}");
            assert_eq!(decode(head, input, Syntax::Strict), Err(error), "{head:?} {input:?}");
        }
    }
}
