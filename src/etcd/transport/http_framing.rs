//! HTTP/1.1 framing (RFC 9112) for the HTTP port and for etcd's JSON gateway. It finds where the
//! head and the body of a request end, and it encodes the head and the chunks of a response.
//!
//! ```text
//!  Head::parse ─▶ Head::body ─▶ Body::next, until Body::is_complete ─▶ the next request
//! ```
//!
//! Invariants:
//! - This module buffers nothing. The caller keeps the bytes, and limits how many it waits for.
//! - A request with two lengths is refused, because a proxy may have used the other one.
//!
//! Each port has its own size limits, and maps a [`FramingError`] to its own reply.

use httparse::{EMPTY_HEADER, Header, Status};
use std::io::Write;

/// The most fields in the head of a request.
pub const MAX_FIELDS: usize = 64;

/// Space for the fields of one [`Head`].
pub const fn field_space<'b>() -> [Header<'b>; MAX_FIELDS] {
    [EMPTY_HEADER; MAX_FIELDS]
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
pub enum FramingError {
    /// `Content-Length` is malformed.
    #[error("the Content-Length is not a number")]
    BadLength,
    /// The head has two lengths, or a coding that HTTP/1.0 lacks.
    #[error("the length of the request body is ambiguous")]
    AmbiguousLength,
    /// `Transfer-Encoding` is not `chunked`.
    #[error("the only supported transfer coding is chunked")]
    UnknownCoding,
    /// A chunk or a trailer is malformed.
    #[error("the request body is not chunked as its header says")]
    BadChunk,
}

/// The request line and the fields of a request.
pub struct Head<'h, 'b>(httparse::Request<'h, 'b>);

impl<'h, 'b> Head<'h, 'b> {
    /// An empty head that keeps its fields in this [space](field_space).
    pub fn new(fields: &'h mut [Header<'b>]) -> Self {
        Self(httparse::Request::new(fields))
    }

    /// Returns the length of the head that begins `input`, or `None` while it is incomplete.
    pub fn parse(&mut self, input: &'b [u8]) -> Result<Option<usize>, httparse::Error> {
        self.0.parse(input).map(complete)
    }

    /// The method. It is known even if a later part of the head is invalid.
    pub fn method(&self) -> &'b str {
        self.0.method.unwrap_or_default()
    }

    /// The target as the client has sent it, with any query.
    pub fn target(&self) -> &'b str {
        self.0.path.unwrap_or_default()
    }

    /// Whether the version is HTTP/1.1. The only other version is HTTP/1.0.
    pub fn is_1_1(&self) -> bool {
        self.0.version == Some(1)
    }

    /// The values of all fields with this name.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &'b [u8]> {
        let fields = self.0.headers.iter();
        fields.filter(move |field| field.name.eq_ignore_ascii_case(name)).map(|field| field.value)
    }

    /// Returns the decoder for the body that follows this head.
    pub fn body(&self, syntax: Syntax) -> Result<Body, FramingError> {
        let is_lenient = syntax == Syntax::Lenient;
        let mut codings = self.values("transfer-encoding");
        let mut lengths = self.values("content-length");
        let state = match (codings.next(), lengths.next()) {
            (None, None) => State::Data { left: 0, is_chunk: false },
            (None, Some(length)) if lengths.next().is_none() => {
                let left = parse_length(length, syntax).ok_or(FramingError::BadLength)?;
                State::Data { left, is_chunk: false }
            }
            (Some(coding), None) if codings.next().is_none() && (self.is_1_1() || is_lenient) => {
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

fn complete<T>(status: Status<T>) -> Option<T> {
    match status {
        Status::Complete(parsed) => Some(parsed),
        Status::Partial => None,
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
pub struct Part<'a> {
    /// The number of input bytes that the step consumed.
    pub used: usize,
    /// The content among those bytes. It is empty if they only delimit chunks.
    pub data: &'a [u8],
}

/// Decodes the body of one request as it arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Body {
    state: State,
    syntax: Syntax,
}

impl Body {
    /// Whether the last part has been decoded.
    pub fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    /// The number of bytes that `Content-Length` still promises. It is 0 for a chunked body.
    pub const fn announced_bytes(&self) -> u64 {
        match self.state {
            State::Data { left, is_chunk: false } => left,
            _ => 0,
        }
    }

    /// Decodes the part that begins `input`. Returns `None` if that part has not arrived yet, or if
    /// the body is complete.
    pub fn next<'a>(&mut self, input: &'a [u8]) -> Result<Option<Part<'a>>, FramingError> {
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
        let Some((used, left)) = complete(parsed) else { return Ok(None) };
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
            Syntax::Strict => match httparse::parse_headers(input, &mut field_space()) {
                Ok(parsed) => Ok(complete(parsed).map(|(used, _)| (used, State::Complete))),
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
pub fn write_head(out: &mut Vec<u8>, (status, reason): (u16, &str), fields: &[(&str, &str)]) {
    write!(out, "HTTP/1.1 {status} {reason}\r\n").expect("a vector takes all bytes");
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        out.extend([name, ": ", value, "\r\n"].into_iter().flat_map(str::bytes));
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends one chunk of a response. An empty chunk ends the response.
pub fn write_chunk(out: &mut Vec<u8>, data: &[u8]) {
    write!(out, "{:x}\r\n", data.len()).expect("a vector takes all bytes");
    out.extend_from_slice(data);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::FramingError::{AmbiguousLength, BadChunk, BadLength, UnknownCoding};
    use super::*;

    const CHUNKED: &str = "1.1\r\nTransfer-Encoding: chunked";

    /// The content of a request whose body arrives byte by byte. The body must end with `input`.
    fn decode(head: &str, input: &str, syntax: Syntax) -> Result<String, FramingError> {
        let text = format!("POST / HTTP/{head}\r\n\r\n");
        let mut fields = field_space();
        let mut head = Head::new(&mut fields);
        assert_eq!(head.parse(text.as_bytes()), Ok(Some(text.len())));
        let mut body = head.body(syntax)?;
        let mut content = Vec::new();
        let mut at = 0;
        for end in 0..=input.len() {
            while let Some(part) = body.next(&input.as_bytes()[at..end])? {
                content.extend_from_slice(part.data);
                at += part.used;
            }
            assert_eq!(body.is_complete(), end == input.len(), "{:?}", &input[..end]);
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
