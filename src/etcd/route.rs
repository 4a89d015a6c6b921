//! [`route`]: maps an HTTP request to a call, or refuses it.
//!
//! A web page must not reach a database on the machine that runs the browser. Browsers send
//! `Origin` with every POST, so such requests are refused. A page can also make its own name
//! resolve to this machine. Without TLS and logins, a JSON request must therefore name the server
//! in a way that no page controls.

use crate::deflection::Retry;
use crate::method::Method;
use crate::{AuditEvent, Code, Codec, NodePort, Probe};
use beachdb_base::address::Address;
use beachdb_base::limits::{DEFAULT_DEADLINE_MS, MAX_DEADLINE_MS};
use beachdb_proto::ErrorCode;

const NO_JSON: Refusal =
    Refusal { status: (404, "Not Found"), body: "The JSON calls are turned off. Use gRPC.\n" };
const WRONG_HOST: Refusal = Refusal {
    status: (421, "Misdirected Request"),
    body: "The Host header is not among the hosts that this server allows.\n",
};
const FOREIGN_HOST: AuditEvent = AuditEvent::refusal("foreign_host", ErrorCode::PermissionDenied);

/// No valid token is as long as this.
const MAX_TOKEN_TEXT_BYTES: usize = 512;

/// The prefixes of JSON paths.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The head of an HTTP request.
pub trait Head {
    /// Its method, such as `POST`.
    fn method(&self) -> &str;
    /// Its path, without the query.
    fn path(&self) -> &str;
    /// Its query; empty if there is none.
    fn query(&self) -> &str {
        ""
    }
    /// The value of a header, whose name is given in lower case. `host` is also HTTP/2's authority.
    fn header(&self, name: &str) -> Option<&str>;
}

/// Whether a browser may have sent the request with these headers. A web page can change some of
/// them, but it cannot remove them all. Common probes and scrapers send none of them.
pub fn is_browser<'a>(header: impl Fn(&'static str) -> Option<&'a [u8]>) -> bool {
    let signs = ["accept-language", "origin", "referer", "sec-fetch-site"];
    signs.into_iter().any(|name| header(name).is_some())
        || header("user-agent").is_some_and(|agent| agent.starts_with(b"Mozilla/"))
}

/// The parameters of a new call, from the head of its HTTP request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Opening {
    pub(crate) method: Method,
    pub(crate) codec: Codec,
    pub(crate) timeout_ns: u64,
    /// The timeout that the client has sent, without a default or a maximum.
    pub(crate) limit_ns: Option<u64>,
    pub(crate) token: Option<String>,
    /// The client wants an error instead of a wait while there is no leader.
    pub(crate) needs_leader: bool,
    pub(crate) retry: Retry,
}

impl Opening {
    /// The same call from a peer that may not be the library in its user agent.
    #[must_use]
    pub fn of_unknown_peer(self) -> Self {
        Self { retry: Retry::Unknown, ..self }
    }

    /// The content type of the response.
    #[must_use]
    pub fn content_type(&self) -> &'static str {
        match (self.method, self.codec) {
            (Method::HttpHealth(probe), _) => probe.content_type(),
            (Method::Metrics, _) => "text/plain; version=0.0.4; charset=utf-8",
            (_, Codec::Grpc) => "application/grpc",
            (_, Codec::Json) => "application/json",
        }
    }
}

/// The response to an HTTP request that is not a valid call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The status of the response, and its text.
    pub status: (u16, &'static str),
    /// Its body, as plain text.
    pub body: &'static str,
}

/// Whether an HTTP request with this target belongs to the API.
#[must_use]
pub fn is_etcd_path(target: &str) -> bool {
    let path = target.split('?').next().unwrap_or_default();
    matches!(path, "/version" | "/health" | "/metrics" | "/livez" | "/readyz")
        || ["/livez/", "/readyz/"].iter().any(|prefix| path.starts_with(prefix))
        || PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// The call that a request makes, if the server allows it.
pub fn route(head: &impl Head, node: &dyn NodePort) -> Result<Opening, Refusal> {
    let refuse = |status, body| Err(Refusal { status, body });
    if head.header("origin").is_some() {
        node.audit(AuditEvent::refusal("foreign_origin", ErrorCode::PermissionDenied));
        return refuse(
            Code::PermissionDenied.http(),
            "Web pages may not use this database: the request has an Origin header.\n",
        );
    }
    let is_grpc =
        head.header("content-type").is_some_and(|kind| kind.starts_with("application/grpc"));
    let codec = if is_grpc { Codec::Grpc } else { Codec::Json };
    let (method, http_method) = match head.path() {
        path if is_grpc => (Method::find(codec, path), "POST"),
        "/version" => (Method::Version, "GET"),
        "/metrics" => (Method::Metrics, "GET"),
        path if let Some(probe) = Probe::parse(path, head.query()) => {
            (Method::HttpHealth(probe), "GET")
        }
        path => match PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix)) {
            Some(rest) => (Method::find(codec, rest), "POST"),
            None => (Method::Unknown, "POST"),
        },
    };
    if method == Method::Unknown && !is_grpc {
        return refuse(Code::NotFound.http(), "Not Found\n");
    }
    if head.method() != http_method {
        return refuse((405, "Method Not Allowed"), "Method Not Allowed\n");
    }
    let name = || head.header("host").and_then(host_name);
    let header = |name| head.header(name).map(str::as_bytes);
    let is_private = http_method == "POST" || (method == Method::Metrics && is_browser(header));
    let needs_login = method != Method::Metrics;
    let is_protected = || node.uses_tls() || needs_login && node.view().requires_login;
    if !is_grpc && is_private && name().is_some_and(|it| !is_protected() && !node.is_own_name(it)) {
        node.audit(FOREIGN_HOST);
        return refuse(
            (421, "Misdirected Request"),
            "Without TLS or logins, the Host header must be an IP address, localhost, or a name in --advertise or --allow-hosts.\n",
        );
    }
    if !is_grpc {
        check_json(head, node)?;
    }
    let timeout_ns = head.header("grpc-timeout").and_then(parse_timeout);
    let token = token_of(head, codec);
    let needs_leader = head.header(if is_grpc { "hasleader" } else { "grpc-metadata-hasleader" });
    Ok(Opening {
        method,
        codec,
        limit_ns: timeout_ns,
        timeout_ns: timeout_ns
            .unwrap_or(DEFAULT_DEADLINE_MS * 1_000_000)
            .min(MAX_DEADLINE_MS * 1_000_000),
        token,
        needs_leader: needs_leader == Some("true"),
        retry: if is_grpc { retry_of(head, method) } else { Retry::Unknown },
    })
}

/// Applies the operator's settings to a request that is not gRPC.
fn check_json(head: &impl Head, node: &dyn NodePort) -> Result<(), Refusal> {
    let settings = &node.api().settings;
    if settings.refuses_json && head.path().starts_with("/v3") {
        return Err(NO_JSON);
    }

    let host = head.header("host").unwrap_or_default();
    let host = Address::parse(host).map_or(host, |address| address.host);
    let allows = |allowed: &String| allowed == "*" || allowed.eq_ignore_ascii_case(host);
    if node.uses_tls() || settings.json_hosts.is_empty() || settings.json_hosts.iter().any(allows) {
        return Ok(());
    }
    node.audit(FOREIGN_HOST);
    Err(WRONG_HOST)
}

/// The name in a Host header; `None` for an IP address and for `localhost`.
#[must_use]
pub fn host_name(host: &str) -> Option<&str> {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    let is_address =
        host.starts_with('[') || name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    (!is_address && !name.eq_ignore_ascii_case("localhost")).then_some(name)
}

fn parse_timeout(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit_ns = match unit {
        "H" => 3_600_000_000_000,
        "M" => 60_000_000_000,
        "S" => 1_000_000_000,
        "m" => 1_000_000,
        "u" => 1_000,
        "n" => 1,
        _ => return None,
    };
    Some(number.parse::<u64>().ok()?.saturating_mul(unit_ns))
}

/// What the client of this gRPC call does after `REFUSED_STREAM`.
fn retry_of(head: &impl Head, method: Method) -> Retry {
    // The library appends its name to that of the application.
    let library = head.header("user-agent").and_then(|names| names.rsplit(' ').next());
    if !library.is_some_and(|name| name.starts_with("grpc-go/")) {
        return Retry::Unknown;
    }

    let is_etcd_client = head.header("client-api-version").is_some();
    match method {
        Method::Range | Method::Watch | Method::LeaseKeepAlive if is_etcd_client => Retry::Often,
        Method::Range | Method::RangeStream => Retry::Once,
        Method::Put | Method::DeleteRange | Method::Txn => Retry::Once,
        Method::LeaseGrant | Method::LeaseRevoke => Retry::Once,
        // Another call may change something before its first request that needs a leader.
        _ => Retry::Unknown,
    }
}

/// The token of a request. In JSON, the prefix `Grpc-Metadata-` marks the metadata of the call.
fn token_of(head: &impl Head, codec: Codec) -> Option<String> {
    let names: &[&str] = match codec {
        Codec::Grpc => &["token", "authorization"],
        Codec::Json => {
            &["grpc-metadata-token", "token", "authorization", "grpc-metadata-authorization"]
        }
    };
    let text = names.iter().find_map(|name| head.header(name).filter(|text| !text.is_empty()))?;
    let bearer = text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let token = bearer.map_or(text, |(_, token)| token);
    Some(token.get(..MAX_TOKEN_TEXT_BYTES).unwrap_or(token).to_owned())
}
