//! [`route`]: maps an HTTP request to a call, or refuses it.
//!
//! A web page must not reach a database on the machine that runs the browser. Browsers send
//! `Origin` with every POST, so such requests are refused. A page can also make its own name
//! resolve to this machine. Without TLS and logins, a JSON request must therefore name the server
//! in a way that no page controls.

use crate::deflection::Retry;
use crate::{Code, Codec, NodePort, Probe};
use beachdb_base::address::Address;
use beachdb_base::limits::{DEFAULT_DEADLINE_MS, MAX_DEADLINE_MS};

macro_rules! methods {
    ($($name:ident $grpc:literal $($json:literal)|*;)*) => {
        /// A call of the API.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Method {
            $($name,)*
            /// `GET /version`.
            Version,
            /// `GET` of `/health`, `/livez`, or `/readyz`.
            HttpHealth(Probe),
            /// `GET /metrics`.
            Metrics,
            Unknown,
        }

        impl Method {
            fn find(codec: Codec, path: &str) -> Self {
                match (codec, path) {
                    $((Codec::Grpc, $grpc) $(| (Codec::Json, $json))* => Self::$name,)*
                    _ => Self::Unknown,
                }
            }

            /// Its position in this table, and its path; `None` unless it is a method of gRPC.
            pub const fn grpc(self) -> Option<(usize, &'static str)> {
                enum Position { $($name,)* }
                match self {
                    $(Self::$name => Some((Position::$name as usize, $grpc)),)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    Range "/etcdserverpb.KV/Range" "kv/range";
    RangeStream "/etcdserverpb.KV/RangeStream";
    Put "/etcdserverpb.KV/Put" "kv/put";
    DeleteRange "/etcdserverpb.KV/DeleteRange" "kv/deleterange";
    Txn "/etcdserverpb.KV/Txn" "kv/txn";
    Compact "/etcdserverpb.KV/Compact" "kv/compaction";
    Watch "/etcdserverpb.Watch/Watch" "watch";
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" "lease/grant";
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" | "kv/lease/revoke";
    LeaseKeepAlive "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive";
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" | "kv/lease/timetolive";
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" "lease/leases" | "kv/lease/leases";
    MemberList "/etcdserverpb.Cluster/MemberList" "cluster/member/list";
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" "cluster/member/add";
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove";
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" "cluster/member/update";
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote";
    Status "/etcdserverpb.Maintenance/Status" "maintenance/status";
    Alarm "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm";
    Defragment "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment";
    Hash "/etcdserverpb.Maintenance/Hash" "maintenance/hash";
    HashKv "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv";
    Snapshot "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot";
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership";
    Authenticate "/etcdserverpb.Auth/Authenticate" "auth/authenticate";
    AuthStatus "/etcdserverpb.Auth/AuthStatus" "auth/status";
    AuthEnable "/etcdserverpb.Auth/AuthEnable" "auth/enable";
    AuthDisable "/etcdserverpb.Auth/AuthDisable" "auth/disable";
    UserAdd "/etcdserverpb.Auth/UserAdd" "auth/user/add";
    UserGet "/etcdserverpb.Auth/UserGet" "auth/user/get";
    UserList "/etcdserverpb.Auth/UserList" "auth/user/list";
    UserDelete "/etcdserverpb.Auth/UserDelete" "auth/user/delete";
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw";
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant";
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke";
    RoleAdd "/etcdserverpb.Auth/RoleAdd" "auth/role/add";
    RoleGet "/etcdserverpb.Auth/RoleGet" "auth/role/get";
    RoleList "/etcdserverpb.Auth/RoleList" "auth/role/list";
    RoleDelete "/etcdserverpb.Auth/RoleDelete" "auth/role/delete";
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant";
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke";
    Lock "/v3lockpb.Lock/Lock" "lock/lock";
    Unlock "/v3lockpb.Lock/Unlock" "lock/unlock";
    Campaign "/v3electionpb.Election/Campaign" "election/campaign";
    Proclaim "/v3electionpb.Election/Proclaim" "election/proclaim";
    Leader "/v3electionpb.Election/Leader" "election/leader";
    Observe "/v3electionpb.Election/Observe" "election/observe";
    Resign "/v3electionpb.Election/Resign" "election/resign";
    Health "/grpc.health.v1.Health/Check";
    HealthWatch "/grpc.health.v1.Health/Watch";
}

const NO_JSON: Refusal =
    Refusal { status: (404, "Not Found"), body: "The JSON calls are turned off. Use gRPC.\n" };
const WRONG_HOST: Refusal = Refusal {
    status: (421, "Misdirected Request"),
    body: "The Host header is not among the hosts that this server allows.\n",
};

/// The prefixes of JSON paths.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

impl Method {
    pub const fn is_stream(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Snapshot | Self::Observe)
            || matches!(self, Self::RangeStream | Self::HealthWatch)
    }

    /// Whether its request may contain values.
    pub const fn has_values(self) -> bool {
        matches!(self, Self::Put | Self::Txn | Self::Campaign | Self::Proclaim)
    }

    /// Whether the call may wait without a time limit. RangeStream does not, because it is a Range
    /// whose response has several messages.
    pub const fn is_long(self) -> bool {
        self.is_endless() || matches!(self, Self::Snapshot | Self::Defragment)
    }

    /// Whether the call may never end by itself.
    pub const fn is_endless(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Observe | Self::HealthWatch)
            || matches!(self, Self::Lock | Self::Campaign)
    }

    /// Whether it is a stream that its client keeps open, or begins again.
    pub const fn is_long_stream(self) -> bool {
        self.is_stream() && self.is_long()
    }
}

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
    /// The form of its bodies.
    pub codec: Codec,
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
        return refuse(
            (421, "Misdirected Request"),
            "Without TLS or logins, the Host header must be an IP address, localhost, or a name in --advertise or --allow-hosts.\n",
        );
    }
    if !is_grpc {
        check_json(head, node)?;
    }
    let timeout_ns = head.header("grpc-timeout").and_then(parse_timeout);
    let token = crate::token::in_head(head, codec);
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
        retry: if is_grpc { Retry::of_grpc(head, method) } else { Retry::Unknown },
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
