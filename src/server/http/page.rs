//! The pages, and the bytes of an answer.

use super::Pages;
use super::request::{self, Persists, Refusal, Request};
use crate::http_framing::write_head;
use crate::metrics::CONTENT_TYPE;
use http::StatusCode;
use std::time::{Duration, UNIX_EPOCH};

const INDEX: &str = "beachd\n\n/healthz\n/readyz\n/status\n/metrics\n";
const TEXT: &str = "text/plain; charset=utf-8";
const METHODS: &str = "GET, HEAD, OPTIONS";
/// Methods of RFC 9110 and RFC 5789 that no page here has.
const OTHER_METHODS: [&str; 6] = ["POST", "PUT", "DELETE", "CONNECT", "TRACE", "PATCH"];
/// The beginning of the year 10000, in seconds since 1970. An HTTP date has a four-digit year.
const END_OF_DATES_S: u64 = 253_402_300_800;

/// The answer to one request.
#[derive(Debug)]
pub struct Answer {
    pub bytes: Vec<u8>,
    /// The bytes of the request.
    pub request_len: usize,
    /// The connection is closed after that.
    pub closes: bool,
}

/// The answer to the first request in `input`, or `None` while that is not complete.
///
/// The connection stays open if the client asks for that, or has already sent its next request.
/// Otherwise it is closed, although HTTP/1.1 would keep it open: scripts and small probes read a
/// page up to the end of the stream.
pub fn answer(input: &[u8], pages: &dyn Pages) -> Option<Answer> {
    let wall_s = pages.wall_s().filter(|seconds| *seconds < END_OF_DATES_S);
    let date = wall_s.map(|s| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(s)));
    match request::parse(input)? {
        Ok(Request { method, target, len, persists }) => {
            let has_next = !input[len..].trim_ascii_start().is_empty();
            let closes = match persists {
                Persists::No => true,
                Persists::Default => !has_next,
                Persists::Asked => false,
            };
            let page = route(method, target, pages);
            let bytes = page.encode(date.as_deref(), closes, method == "HEAD");
            Some(Answer { bytes, request_len: len, closes })
        }
        Err(Refusal { status, why, is_head }) => {
            let bytes = Page::text(status, why + "\n").encode(date.as_deref(), true, is_head);
            Some(Answer { bytes, request_len: input.len(), closes: true })
        }
    }
}

/// A page with its status.
pub struct Page {
    status: u16,
    content_type: &'static str,
    body: String,
}

impl Page {
    pub fn text(status: u16, body: impl Into<String>) -> Self {
        Self { status, content_type: TEXT, body: body.into() }
    }

    pub fn encode(&self, date: Option<&str>, closes: bool, head_only: bool) -> Vec<u8> {
        let reason = StatusCode::from_u16(self.status).ok().and_then(|s| s.canonical_reason());
        // Only the reply to OPTIONS has no content.
        let is_options = self.status == 200 && self.body.is_empty();
        let fields = [
            ("Date", date.unwrap_or_default()),
            ("Content-Type", self.content_type),
            ("Content-Length", &self.body.len().to_string()),
            ("Allow", if self.status == 405 || is_options { METHODS } else { "" }),
            ("Cache-Control", "no-store"),
            ("Connection", if closes { "close" } else { "keep-alive" }),
        ];
        let mut bytes = Vec::new();
        write_head(&mut bytes, (self.status, reason.unwrap_or_default()), &fields);
        if !head_only {
            bytes.extend_from_slice(self.body.as_bytes());
        }
        bytes
    }
}

fn route(method: &str, target: &str, pages: &dyn Pages) -> Page {
    // The path of `http://HOST?x` is empty, which is that of `http://HOST/`.
    let path = target.split('?').next().filter(|path| !path.is_empty()).unwrap_or("/");
    match (method, path) {
        ("OPTIONS", "*" | "/" | "/healthz" | "/readyz" | "/status" | "/metrics") => {
            Page::text(200, "")
        }
        ("GET" | "HEAD" | "OPTIONS", _) => page(path, pages),
        _ if OTHER_METHODS.contains(&method) => {
            Page::text(405, "this port only answers GET and HEAD\n")
        }
        _ => Page::text(501, "no such method; this port answers GET and HEAD\n"),
    }
}

fn page(path: &str, pages: &dyn Pages) -> Page {
    match path {
        "/" => Page::text(200, INDEX),
        "/healthz" => Page::text(200, "ok\n"),
        "/readyz" => match pages.ready() {
            Ok(()) => Page::text(200, "ready\n"),
            Err(why) => Page::text(503, format!("not ready: {why}\n")),
        },
        "/status" => {
            Page { status: 200, content_type: "application/json", body: pages.status() + "\n" }
        }
        "/metrics" => Page { status: 200, content_type: CONTENT_TYPE, body: pages.metrics() },
        _ => Page::text(404, "no such page; there are /healthz /readyz /status /metrics\n"),
    }
}
