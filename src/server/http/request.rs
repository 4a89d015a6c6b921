//! Checks a request to the HTTP port.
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

use super::page::Page;
use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use beachdb_etcd::http_connection::{FramingError, Head, Invalid, MAX_FIELDS, Rules, Syntax};
use httparse::Error;

/// Longest request line on the HTTP port; a longer one is answered 414.
pub(crate) const MAX_HTTP_LINE_BYTES: usize = 8 << 10;

pub const RULES: Rules = Rules {
    syntax: Syntax::Strict,
    max_line_bytes: MAX_HTTP_LINE_BYTES,
    max_head_bytes: MAX_HTTP_REQUEST_BYTES,
};

/// The reply to a request that cannot be read.
pub fn refusal(invalid: Invalid) -> Page {
    let (status, why) = match invalid {
        Invalid::LongLine => (414, format!("the request line is over {MAX_HTTP_LINE_BYTES} bytes")),
        Invalid::LargeHead | Invalid::Head(Error::TooManyHeaders) => {
            let most = MAX_HTTP_REQUEST_BYTES;
            (431, format!("the request is over {most} bytes or has over {MAX_FIELDS} fields"))
        }
        Invalid::Head(Error::Version) => (505, "this port speaks HTTP/1.1 and HTTP/1.0".into()),
        Invalid::Head(error) => (400, format!("not an HTTP/1.1 request: {error}")),
        Invalid::Body(error @ FramingError::UnknownCoding) => (501, error.to_string()),
        Invalid::Body(error) => (400, error.to_string()),
    };
    Page::text(status, why + "\n")
}

pub fn check_host(head: &Head<'_>) -> Result<(), Page> {
    let mut hosts = head.values("host");
    let why = match (hosts.next(), hosts.next()) {
        (Some(_), Some(_)) => "the request has more than one Host header\n",
        (None, _) if head.is_1_1 => "an HTTP/1.1 request needs a Host header\n",
        (Some(host), None) if !is_authority(host) => "the Host header is not HOST or HOST:PORT\n",
        _ => return Ok(()),
    };
    Err(Page::text(400, why))
}

/// Whether these bytes can be a host and a port. Only the page for browsers checks the name itself.
fn is_authority(host: &[u8]) -> bool {
    host.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte))
}

/// The path and query of a target in any of its four forms. The result may be `*` for OPTIONS, and
/// anything for CONNECT.
pub fn path_of<'a>(&Head { method, target, .. }: &Head<'a>) -> Result<&'a str, Page> {
    if target.starts_with('/') || method == "CONNECT" || (method == "OPTIONS" && target == "*") {
        return Ok(target);
    }
    let Some((scheme, rest)) = target.split_once("://") else {
        return Err(Page::text(400, "the target is neither a path nor a URI\n"));
    };
    if !scheme.eq_ignore_ascii_case("http") {
        return Err(Page::text(421, "this port serves URIs that begin with http://\n"));
    }
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    if host.is_empty() || !is_authority(host.as_bytes()) {
        return Err(Page::text(400, "the URI has no valid host\n"));
    }
    Ok(if path.is_empty() { "/" } else { path })
}
