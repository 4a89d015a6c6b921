//! A request's bytes as RFC 9112 frames them: request line, fields, and content.
//!
//! | what comes | answer |
//! |---|---|
//! | HTTP/1.1 without exactly one `Host`, or any request with two | 400 |
//! | a request line over `MAX_HTTP_LINE_BYTES` | 414 |
//! | more than [`MAX_HTTP_REQUEST_BYTES`] before the end of the fields, or more than 64 fields | 431 |
//! | a target of another scheme than `http` | 421 |
//! | a transfer coding other than `chunked` | 501 |
//! | another version than 1.0 and 1.1 | 505 |
//! | two lengths, or bytes that are no request | 400 |
//!
//! Content means nothing here. It is passed over, so that the next request is found after it. A
//! client that waits for `100 Continue`, or that sends more than fits in
//! [`MAX_HTTP_REQUEST_BYTES`], is answered at once instead, and the connection is closed after
//! that.

use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use httparse::{EMPTY_HEADER, Error, Header, Status};

/// Longest request line on the HTTP port; a longer one is answered 414.
pub(crate) const MAX_HTTP_LINE_BYTES: usize = 8 << 10;

const MAX_FIELDS: usize = 64;

/// A request that can be answered.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'a> {
    pub method: &'a str,
    /// The path and the query; `*` only of OPTIONS, and of CONNECT whatever it wants.
    pub target: &'a str,
    /// The bytes that it took, with its content.
    pub len: usize,
    /// Whether another request may follow on the connection.
    pub persists: Persists,
}

/// What the client wants to do with the connection after the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persists {
    /// Close it; or the server must, because the end of the request is not known.
    No,
    /// HTTP/1.1 without a word about it.
    Unsaid,
    /// `Connection: keep-alive`.
    Asked,
}

/// Why a request is not answered with a page. The connection is closed after that.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    pub status: u16,
    pub why: String,
    /// The answer to HEAD has no content.
    pub is_head: bool,
}

/// The first request in `input`, or `None` while it is not complete.
pub fn parse(input: &[u8]) -> Option<Result<Request<'_>, Refusal>> {
    let mut fields = [EMPTY_HEADER; MAX_FIELDS];
    let mut head = httparse::Request::new(&mut fields);
    let parsed = head.parse(input);
    let refused = |status, why: String| {
        let is_head = head.method == Some("HEAD");
        Some(Err(Refusal { status, why, is_head }))
    };
    // Empty lines before the request do not count.
    let line = input.trim_ascii_start();
    let line = line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len());
    if line > MAX_HTTP_LINE_BYTES {
        return refused(414, format!("the request line is over {MAX_HTTP_LINE_BYTES} bytes"));
    }
    let is_full = input.len() > MAX_HTTP_REQUEST_BYTES;
    let fields_end = match parsed {
        Ok(Status::Complete(end)) => end,
        Ok(Status::Partial) if !is_full => return None,
        Ok(Status::Partial) | Err(Error::TooManyHeaders) => {
            let most = MAX_HTTP_REQUEST_BYTES;
            let why = format!("the request is over {most} bytes or has over {MAX_FIELDS} fields");
            return refused(431, why);
        }
        Err(Error::Version) => {
            return refused(505, "this port speaks HTTP/1.1 and HTTP/1.0".into());
        }
        Err(e) => return refused(400, format!("not an HTTP/1.1 request: {e}")),
    };
    let (method, target) = (head.method.unwrap_or_default(), head.path.unwrap_or_default());
    let is_1_1 = head.version == Some(1);
    let fields = &*head.headers;
    let checked = || {
        check_host(fields, is_1_1)?;
        let (target, content) = (path_of(method, target)?, Content::of(fields, is_1_1)?);
        Ok((target, content, content.end(&input[fields_end..])?))
    };
    let (target, content, content_end) = match checked() {
        Ok(checked) => checked,
        Err::<_, Wrong>((status, why)) => return refused(status, why.into()),
    };
    let waits = is_1_1 && has_member(fields, "expect", "100-continue");
    let never_fits = content.least().saturating_add(fields_end) > MAX_HTTP_REQUEST_BYTES;
    let (len, persists) = match content_end {
        Some(end) => (fields_end + end, persists(fields, is_1_1)),
        None if waits || is_full || never_fits => (input.len(), Persists::No),
        None => return None,
    };
    Some(Ok(Request { method, target, len, persists }))
}

type Wrong = (u16, &'static str);

fn values<'a>(fields: &'a [Header<'_>], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    fields.iter().filter(move |field| field.name.eq_ignore_ascii_case(name)).map(|f| f.value)
}

/// Whether a field that is a list has this member.
fn has_member(fields: &[Header<'_>], name: &str, member: &str) -> bool {
    values(fields, name)
        .flat_map(|value| value.split(|byte| *byte == b','))
        .any(|one| one.trim_ascii().eq_ignore_ascii_case(member.as_bytes()))
}

fn persists(fields: &[Header<'_>], is_1_1: bool) -> Persists {
    if has_member(fields, "connection", "close") {
        Persists::No
    } else if has_member(fields, "connection", "keep-alive") {
        Persists::Asked
    } else if is_1_1 {
        Persists::Unsaid
    } else {
        Persists::No
    }
}

fn check_host(fields: &[Header<'_>], is_1_1: bool) -> Result<(), Wrong> {
    let mut hosts = values(fields, "host");
    match (hosts.next(), hosts.next()) {
        (Some(_), Some(_)) => Err((400, "the request has more than one Host header")),
        (None, _) if is_1_1 => Err((400, "an HTTP/1.1 request needs a Host header")),
        (Some(host), None) if !is_authority(host) => {
            Err((400, "the Host header is not HOST or HOST:PORT"))
        }
        _ => Ok(()),
    }
}

/// Whether these may be a host and a port. It is not looked at further: the port serves the same
/// pages under every name.
fn is_authority(host: &[u8]) -> bool {
    host.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte))
}

/// The path and query of a target in any of its four forms.
fn path_of<'a>(method: &str, target: &'a str) -> Result<&'a str, Wrong> {
    if target.starts_with('/') || method == "CONNECT" || (method == "OPTIONS" && target == "*") {
        return Ok(target);
    }
    let Some((scheme, rest)) = target.split_once("://") else {
        return Err((400, "the target is neither a path nor a URI"));
    };
    if !scheme.eq_ignore_ascii_case("http") {
        return Err((421, "this port serves URIs that begin with http://"));
    }
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    if host.is_empty() || !is_authority(host.as_bytes()) {
        return Err((400, "the URI has no valid host"));
    }
    Ok(if path.is_empty() { "/" } else { path })
}

/// How the end of the content is found.
#[derive(Clone, Copy)]
enum Content {
    Length(usize),
    Chunked,
}

impl Content {
    fn of(fields: &[Header<'_>], is_1_1: bool) -> Result<Self, Wrong> {
        let mut codings = values(fields, "transfer-encoding");
        let mut lengths = values(fields, "content-length");
        match (codings.next(), lengths.next()) {
            (None, None) => Ok(Self::Length(0)),
            (None, Some(length)) if lengths.next().is_none() => {
                let is_number = !length.is_empty() && length.iter().all(u8::is_ascii_digit);
                let length = std::str::from_utf8(length).ok().filter(|_| is_number);
                // A number too large for memory is a length, too.
                let length = length.map(|length| length.parse().unwrap_or(usize::MAX));
                length.map(Self::Length).ok_or((400, "the Content-Length is not a number"))
            }
            (Some(coding), None) if is_1_1 && codings.next().is_none() => {
                let is_chunked = coding.trim_ascii().eq_ignore_ascii_case(b"chunked");
                let unknown = (501, "the only supported transfer coding is chunked");
                if is_chunked { Ok(Self::Chunked) } else { Err(unknown) }
            }
            _ => Err((400, "the length of the request body is ambiguous")),
        }
    }

    /// It has no fewer bytes.
    const fn least(self) -> usize {
        match self {
            Self::Length(length) => length,
            Self::Chunked => 0,
        }
    }

    /// Where it ends in what follows the fields; `None`: not there yet.
    fn end(self, input: &[u8]) -> Result<Option<usize>, Wrong> {
        if let Self::Length(length) = self {
            return Ok(Some(length).filter(|length| *length <= input.len()));
        }
        const WRONG: Wrong = (400, "the request body is not chunked as its header says");
        let mut at = 0;
        while let Some(rest) = input.get(at..) {
            let (data, size) = match httparse::parse_chunk_size(rest) {
                Ok(Status::Complete(found)) => found,
                Ok(Status::Partial) => break,
                Err(_) => return Err(WRONG),
            };
            // The parser takes a line without a digit for the last chunk, and a line feed for a
            // part of the extensions. A proxy may find the end of the request elsewhere.
            let line = &rest[..data];
            let feeds = line.iter().filter(|byte| **byte == b'\n').count();
            if !line[0].is_ascii_hexdigit() || feeds != 1 {
                return Err(WRONG);
            }
            at += data;
            if size == 0 {
                let mut trailers = [EMPTY_HEADER; MAX_FIELDS];
                return match httparse::parse_headers(&input[at..], &mut trailers) {
                    Ok(Status::Complete((len, _))) => Ok(Some(at + len)),
                    Ok(Status::Partial) => Ok(None),
                    Err(_) => Err(WRONG),
                };
            }
            at = usize::try_from(size).map_or(usize::MAX, |size| at.saturating_add(size));
            match input.get(at..).unwrap_or_default() {
                [] | [b'\r'] => break,
                [b'\r', b'\n', ..] => at += 2,
                _ => return Err(WRONG),
            }
        }
        Ok(None)
    }
}
