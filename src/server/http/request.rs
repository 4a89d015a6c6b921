//! Checks a request to the HTTP port, and finds its end.
//!
//! | Request | Status |
//! |---|---|
//! | HTTP/1.1 without exactly one `Host`, or any request with two | 400 |
//! | A request line over `MAX_HTTP_LINE_BYTES` | 414 |
//! | A head over [`MAX_HTTP_REQUEST_BYTES`], or with more than 64 fields | 431 |
//! | A target with a scheme other than `http` | 421 |
//! | A transfer coding other than `chunked` | 501 |
//! | A version other than 1.0 and 1.1 | 505 |
//! | Two lengths, or bytes that are not a request | 400 |
//!
//! No page uses a request body. The body is skipped, so that the next request can be found. If the
//! client waits for `100 Continue`, or if the request exceeds [`MAX_HTTP_REQUEST_BYTES`], the port
//! replies at once and closes the connection.

use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use beachdb_etcd::http_framing::{Body, FramingError, Head, MAX_FIELDS, Syntax, field_space};
use httparse::Error;

/// Longest request line on the HTTP port; a longer one is answered 414.
pub(crate) const MAX_HTTP_LINE_BYTES: usize = 8 << 10;

/// A request that can be answered.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'a> {
    pub method: &'a str,
    /// The path and the query. It may be `*` for OPTIONS, and anything for CONNECT.
    pub target: &'a str,
    /// The bytes that it took, with its content.
    pub len: usize,
    /// Whether another request may follow on the connection.
    pub persists: Persists,
    /// The `Host` header; empty if there is none.
    pub host: &'a str,
    /// Whether the `Accept` header names HTML, as that of a browser does.
    pub accepts_html: bool,
    /// Whether a web page may have caused it.
    pub is_browser: bool,
}

/// What the client wants to do with the connection after the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persists {
    /// The connection closes, because the client asks for that or the end of the request is
    /// unknown.
    No,
    /// The request is HTTP/1.1, and names neither `close` nor `keep-alive`.
    Default,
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
    let mut fields = field_space();
    let mut head = Head::new(&mut fields);
    let request = parse_with(&mut head, input).transpose()?;
    Some(request.map_err(|(status, why)| Refusal { status, why, is_head: head.method() == "HEAD" }))
}

/// The status of a refusal, and its reason.
type Invalid = (u16, String);

fn parse_with<'a>(
    head: &mut Head<'_, 'a>,
    input: &'a [u8],
) -> Result<Option<Request<'a>>, Invalid> {
    let parsed = head.parse(input);
    // Empty lines before the request do not count.
    let line = input.trim_ascii_start();
    if line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len()) > MAX_HTTP_LINE_BYTES {
        return Err((414, format!("the request line is over {MAX_HTTP_LINE_BYTES} bytes")));
    }
    let most = MAX_HTTP_REQUEST_BYTES;
    let is_full = input.len() > most;
    let head_len = match parsed {
        Ok(Some(len)) => len,
        Ok(None) if !is_full => return Ok(None),
        Ok(None) | Err(Error::TooManyHeaders) => {
            let why = format!("the request is over {most} bytes or has over {MAX_FIELDS} fields");
            return Err((431, why));
        }
        Err(Error::Version) => return Err((505, "this port speaks HTTP/1.1 and HTTP/1.0".into())),
        Err(e) => return Err((400, format!("not an HTTP/1.1 request: {e}"))),
    };
    check_host(head).map_err(|why| (400, why.into()))?;
    let method = head.method();
    let target = path_of(method, head.target())?;
    let body = head.body(Syntax::Strict).map_err(invalid_body)?;
    let expects_100 = head.is_1_1() && has_member(head, "expect", "100-continue");
    let never_fits = body.announced_bytes().saturating_add(head_len as u64) > most as u64;
    let (len, persists) = match body_len(body, &input[head_len..]).map_err(invalid_body)? {
        Some(body_len) => (head_len + body_len, persists(head)),
        None if expects_100 || is_full || never_fits => (input.len(), Persists::No),
        None => return Ok(None),
    };
    let host = head.values("host").find_map(|host| str::from_utf8(host).ok()).unwrap_or_default();
    let accepts_html = has_member(head, "accept", "text/html");
    let is_browser = beachdb_etcd::is_browser(|name| head.values(name).next());
    Ok(Some(Request { method, target, len, persists, host, accepts_html, is_browser }))
}

/// The length of the body that begins `input`, or `None` while it is incomplete.
fn body_len(mut body: Body, input: &[u8]) -> Result<Option<usize>, FramingError> {
    let mut len = 0;
    while let Some(part) = body.next(&input[len..])? {
        len += part.used;
    }
    Ok(body.is_complete().then_some(len))
}

fn invalid_body(error: FramingError) -> Invalid {
    (if error == FramingError::UnknownCoding { 501 } else { 400 }, error.to_string())
}

/// Whether a field that is a list has this member.
fn has_member(head: &Head<'_, '_>, name: &str, member: &str) -> bool {
    head.values(name)
        .flat_map(|value| value.split(|byte| *byte == b','))
        .any(|one| one.trim_ascii().eq_ignore_ascii_case(member.as_bytes()))
}

fn persists(head: &Head<'_, '_>) -> Persists {
    if has_member(head, "connection", "close") {
        Persists::No
    } else if has_member(head, "connection", "keep-alive") {
        Persists::Asked
    } else if head.is_1_1() {
        Persists::Default
    } else {
        Persists::No
    }
}

fn check_host(head: &Head<'_, '_>) -> Result<(), &'static str> {
    let mut hosts = head.values("host");
    match (hosts.next(), hosts.next()) {
        (Some(_), Some(_)) => Err("the request has more than one Host header"),
        (None, _) if head.is_1_1() => Err("an HTTP/1.1 request needs a Host header"),
        (Some(host), None) if !is_authority(host) => {
            Err("the Host header is not HOST or HOST:PORT")
        }
        _ => Ok(()),
    }
}

/// Whether these bytes can be a host and a port. Only the page for browsers checks the name itself.
fn is_authority(host: &[u8]) -> bool {
    host.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte))
}

/// The path and query of a target in any of its four forms.
fn path_of<'a>(method: &str, target: &'a str) -> Result<&'a str, Invalid> {
    if target.starts_with('/') || method == "CONNECT" || (method == "OPTIONS" && target == "*") {
        return Ok(target);
    }
    let Some((scheme, rest)) = target.split_once("://") else {
        return Err((400, "the target is neither a path nor a URI".into()));
    };
    if !scheme.eq_ignore_ascii_case("http") {
        return Err((421, "this port serves URIs that begin with http://".into()));
    }
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    if host.is_empty() || !is_authority(host.as_bytes()) {
        return Err((400, "the URI has no valid host".into()));
    }
    Ok(if path.is_empty() { "/" } else { path })
}
