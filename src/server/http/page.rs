//! The pages, and the bytes of an answer.

use super::Pages;
use super::request::{self, Persists, Refusal, Request};
use crate::observation::metrics::CONTENT_TYPE;
use beachdb_etcd::http_framing::write_head;
use beachdb_etcd::{Probe, ReadFailures};
use beachdb_page::files;
use http::StatusCode;
use std::time::{Duration, UNIX_EPOCH};

const INDEX: &str = "beachd\n\n/healthz\n/readyz\n/status\n/metrics\n";
const TEXT: &str = "text/plain; charset=utf-8";
const EVENTS: &str = "text/event-stream";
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
    /// Events follow these bytes.
    pub streams: bool,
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
        Ok(request) => {
            let Request { method, len, persists, .. } = request;
            let page = route(&request, pages);
            let has_next = !input[len..].trim_ascii_start().is_empty();
            let streams = page.content_type == EVENTS && method == "GET";
            let closes = match persists {
                Persists::No => true,
                Persists::Default => streams || !has_next,
                Persists::Asked => streams,
            };
            let bytes = page.encode(date.as_deref(), closes, method == "HEAD");
            Some(Answer { bytes, request_len: len, closes, streams })
        }
        Err(Refusal { status, why, is_head }) => {
            let bytes = Page::text(status, why + "\n").encode(date.as_deref(), true, is_head);
            Some(Answer { bytes, request_len: input.len(), closes: true, streams: false })
        }
    }
}

/// A page with its status.
pub struct Page {
    status: u16,
    content_type: &'static str,
    body: String,
    /// Whether it is a part of the page for browsers.
    is_for_browser: bool,
}

impl Page {
    pub fn text(status: u16, body: impl Into<String>) -> Self {
        Self { status, content_type: TEXT, body: body.into(), is_for_browser: false }
    }

    fn of_type(content_type: &'static str, body: String) -> Self {
        Self { content_type, ..Self::text(200, body) }
    }

    pub fn encode(&self, date: Option<&str>, closes: bool, head_only: bool) -> Vec<u8> {
        let reason = StatusCode::from_u16(self.status).ok().and_then(|s| s.canonical_reason());
        // Only the reply to OPTIONS has no content.
        let is_options = self.status == 200 && self.body.is_empty();
        let length = (self.content_type != EVENTS).then(|| self.body.len().to_string());
        let for_browser = |value| if self.is_for_browser { value } else { "" };
        let fields = [
            ("Date", date.unwrap_or_default()),
            ("Content-Type", self.content_type),
            ("Content-Length", length.as_deref().unwrap_or_default()),
            ("Content-Security-Policy", for_browser(files::POLICY)),
            ("X-Content-Type-Options", for_browser("nosniff")),
            ("Allow", if self.status == 405 || is_options { METHODS } else { "" }),
            ("Cache-Control", "no-store"),
            // nginx would otherwise collect the events in its buffer.
            ("X-Accel-Buffering", if self.content_type == EVENTS { "no" } else { "" }),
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

fn route(request: &Request<'_>, pages: &dyn Pages) -> Page {
    let Request { method, target, .. } = *request;
    // The path of `http://HOST?x` is empty, which is that of `http://HOST/`.
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let path = if path.is_empty() { "/" } else { path };
    // `/readyz` is the port's own page, unless the query excludes one of etcd's checks.
    let is_own = path == "/readyz" && !query.split('&').any(|pair| pair.starts_with("exclude="));
    let probe = Probe::parse(path, query).filter(|_| !is_own);
    match (method, path) {
        ("OPTIONS", "*" | "/" | "/healthz" | "/readyz" | "/status" | "/metrics") => {
            Page::text(200, "")
        }
        ("OPTIONS", _) if probe.is_some() => Page::text(200, ""),
        ("GET" | "HEAD", _) if let Some(probe) = probe => probe_page(probe, pages),
        ("GET" | "HEAD", "/status" | "/metrics")
            if request.is_browser
                && let Some(refusal) = refuse_foreign_host(request, pages) =>
        {
            refusal
        }
        ("GET" | "HEAD" | "OPTIONS", _) => {
            browser_page(request, path, pages).unwrap_or_else(|| page(path, pages))
        }
        _ if OTHER_METHODS.contains(&method) => {
            Page::text(405, "this port only answers GET and HEAD\n")
        }
        _ => Page::text(501, "no such method; this port answers GET and HEAD\n"),
    }
}

/// This port replies in the turn of the request, so it cannot wait for a read. The loop that
/// replies also serves the serializable reads, and a node that is ready serves linearizable ones.
fn probe_page(probe: Probe, pages: &dyn Pages) -> Page {
    let reads = ReadFailures { serializable: None, linearizable: pages.ready().err() };
    let (passes, body) = probe.answer(pages.condition(), &reads);
    Page { status: if passes { 200 } else { 503 }, ..Page::of_type(probe.content_type(), body) }
}

/// Another site could read a page under its own name, if it let this name resolve to the node's
/// address.
fn refuse_foreign_host(request: &Request<'_>, pages: &dyn Pages) -> Option<Page> {
    let name = beachdb_etcd::host_name(request.host)?;
    let why = "open this page under an IP address, localhost, or a name in --advertise or \
        --allow-hosts\n";
    (!pages.is_own_name(name)).then(|| Page::text(421, why))
}

/// The page, its files, and its events.
fn browser_page(request: &Request<'_>, path: &str, pages: &dyn Pages) -> Option<Page> {
    let (content_type, body) = match path {
        "/" if request.accepts_html => (files::HTML, files::INDEX),
        // The browser reconnects after this many milliseconds.
        "/events" => (EVENTS, "retry: 1000\n\n"),
        _ => files::file(path)?,
    };
    if let Some(refusal) = refuse_foreign_host(request, pages) {
        return Some(refusal);
    }
    Some(Page { is_for_browser: true, ..Page::of_type(content_type, body.into()) })
}

fn page(path: &str, pages: &dyn Pages) -> Page {
    match path {
        "/" => Page::text(200, INDEX),
        "/healthz" => Page::text(200, "ok\n"),
        "/readyz" => match pages.ready() {
            Ok(()) => Page::text(200, "ready\n"),
            Err(why) => Page::text(503, format!("not ready: {why}\n")),
        },
        "/status" => Page::of_type("application/json", pages.status() + "\n"),
        "/metrics" => Page::of_type(CONTENT_TYPE, pages.metrics()),
        _ => Page::text(404, "no such page; there are /healthz /readyz /status /metrics\n"),
    }
}
