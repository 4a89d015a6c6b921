//! [`Responder`]: reads the requests of one connection, and routes each to its page.
//!
//! No page uses a request body. The body is skipped, so that the next request can be found. If the
//! client waits for `100 Continue`, or if the request exceeds [`MAX_HTTP_REQUEST_BYTES`], the port
//! replies at once and closes the connection.

use super::Pages;
use super::request::{RULES, check_host, path_of, refusal};
use crate::observation::metrics::CONTENT_TYPE;
use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use beachdb_etcd::http_connection::{Connection, Content, Head, Invalid, Response, TEXT};
use beachdb_etcd::{Probe, ReadFailures};
use beachdb_page::files;
use http::StatusCode;
use std::time::{Duration, UNIX_EPOCH};

const INDEX: &str = "beachd\n\n/healthz\n/readyz\n/status\n/metrics\n";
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
    /// Events follow these bytes.
    pub streams: bool,
    /// It refuses a request that is addressed to another server.
    pub is_foreign_host: bool,
}

/// The HTTP state of one connection, without its socket.
#[derive(Debug)]
pub struct Responder {
    pub connection: Connection,
    /// The request whose body is being skipped.
    open: Option<OpenRequest>,
}

#[derive(Debug)]
struct OpenRequest {
    /// It is chosen when the head arrives, because no page depends on a body.
    page: Page,
    is_get: bool,
    asks_keep_alive: bool,
    expects_continue: bool,
}

impl Responder {
    pub fn new() -> Self {
        Self { connection: Connection::new(&RULES), open: None }
    }

    /// The answer to the next request, or `None` while that is not complete.
    pub fn answer(&mut self, pages: &dyn Pages, may_stream: bool) -> Option<Answer> {
        let (page, streams) = match self.read(pages).transpose()? {
            Ok(OpenRequest { page, is_get, .. }) => {
                let streams = is_get && page.content_type == EVENTS;
                (page, streams)
            }
            Err(refusal) => {
                self.connection.close();
                (refusal, false)
            }
        };
        if streams && !may_stream {
            return Some(self.refuse());
        }

        let wall_s = pages.wall_s().filter(|seconds| *seconds < END_OF_DATES_S);
        let date = wall_s.map(|s| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(s)));
        let bytes = self.encode(&page, &date.unwrap_or_default());
        Some(Answer { bytes, streams, is_foreign_host: page.status == 421 })
    }

    /// Answers that there are too many connections, whatever is asked.
    pub fn refuse(&mut self) -> Answer {
        self.connection.close();
        let page = Page::text(503, "too many HTTP connections; try again\n");
        Answer { bytes: self.encode(&page, ""), streams: false, is_foreign_host: false }
    }

    /// Returns the next request when it can be answered, or the refusal of an invalid one.
    fn read(&mut self, pages: &dyn Pages) -> Result<Option<OpenRequest>, Page> {
        let connection = &mut self.connection;
        let open = |head: &Head<'_>| {
            check_host(head)?;
            Ok(OpenRequest {
                page: route(head, path_of(head)?, pages),
                is_get: head.method == "GET",
                asks_keep_alive: head.has_member("connection", "keep-alive"),
                expects_continue: head.expects_continue(),
            })
        };
        if let Some(opened) = connection.read_head(open).map_err(refusal)? {
            self.open = Some(opened?);
        }
        let Some(request) = &self.open else { return Ok(None) };

        let is_complete = match connection.read_body(|_, _| ()) {
            Err(Invalid::LargeHead) => false,
            read => read.map_err(refusal)?,
        };
        let may_fit = connection.min_request_bytes() <= MAX_HTTP_REQUEST_BYTES as u64;
        if !is_complete && may_fit && !request.expects_continue {
            return Ok(None);
        }

        // HTTP/1.1 would keep the connection by default, but scripts and small probes read a page
        // up to the end of the stream.
        let has_next = !connection.input.trim_ascii_start().is_empty();
        let is_wanted = request.asks_keep_alive || has_next;
        if !is_complete || !is_wanted {
            connection.close();
        }
        Ok(self.open.take())
    }

    fn encode(&mut self, page: &Page, date: &str) -> Vec<u8> {
        let Page { status, content_type, ref body, is_for_browser } = *page;
        let reason = StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
        let is_events = content_type == EVENTS;
        let content = if is_events { Content::UntilClose } else { Content::Whole };
        if is_events {
            self.connection.close();
        }

        // Only the reply to OPTIONS has no content.
        let is_options = status == 200 && body.is_empty();
        let for_browser = |value| if is_for_browser { value } else { "" };
        let fields = &[
            ("Date", date),
            ("Content-Security-Policy", for_browser(files::POLICY)),
            ("X-Content-Type-Options", for_browser("nosniff")),
            ("Allow", if status == 405 || is_options { METHODS } else { "" }),
            ("Cache-Control", "no-store"),
            // nginx would otherwise collect the events in its buffer.
            ("X-Accel-Buffering", if is_events { "no" } else { "" }),
            ("Connection", if self.connection.is_last() { "" } else { "keep-alive" }),
        ];
        let response =
            Response { status: (status, reason.unwrap_or_default()), content_type, fields };
        let mut bytes = Vec::new();
        self.connection.respond(&response, content(body.as_bytes()), &mut bytes);
        bytes
    }
}

/// A page with its status.
#[derive(Debug)]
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
}

fn route(head: &Head<'_>, target: &str, pages: &dyn Pages) -> Page {
    let method = head.method;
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
            if beachdb_etcd::is_browser(|name| head.values(name).next())
                && let Some(refusal) = refuse_foreign_host(head, pages) =>
        {
            refusal
        }
        ("GET" | "HEAD" | "OPTIONS", _) => {
            browser_page(head, path, pages).unwrap_or_else(|| page(path, pages))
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
fn refuse_foreign_host(head: &Head<'_>, pages: &dyn Pages) -> Option<Page> {
    let host = str::from_utf8(head.values("host").next()?).ok()?;
    let name = beachdb_etcd::host_name(host)?;
    let why = "open this page under an IP address, localhost, or a name in --advertise or \
        --allow-hosts\n";
    (!pages.is_own_name(name)).then(|| Page::text(421, why))
}

/// The page, its files, and its events.
fn browser_page(head: &Head<'_>, path: &str, pages: &dyn Pages) -> Option<Page> {
    let (content_type, body) = match path {
        "/" if head.has_member("accept", "text/html") => (files::HTML, files::INDEX),
        // The browser reconnects after this many milliseconds.
        "/events" => (EVENTS, "retry: 1000\n\n"),
        _ => files::file(path)?,
    };
    if let Some(refusal) = refuse_foreign_host(head, pages) {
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
