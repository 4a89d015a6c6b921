//! TRACE and MONITOR: single requests, and the clients that send them.

use super::Document;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of TRACE for the slow log.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct SlowLog {
    pub node: u64,
    /// `None` if the slow log is off.
    pub threshold_ms: Option<u64>,
    pub seen: u64,
    pub requests: Vec<ExplainedRequest>,
}

/// The body of TRACE for one request.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Explanation {
    pub node: u64,
    /// `None` if the node has no record of the request.
    pub request: Option<ExplainedRequest>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ExplainedRequest {
    pub opcode: String,
    pub client: Option<String>,
    pub user: Option<String>,
    pub request_bytes: u64,
    pub status: String,
    pub index: Option<u64>,
    pub ended_ms_ago: u64,
    pub total_ns: u64,
    /// By the name of the stage.
    pub stages_ns: BTreeMap<String, u64>,
    pub waited_for: String,
    pub more: Option<u64>,
}

/// The body of MONITOR.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Monitor {
    pub dropped: u64,
    pub requests: Vec<Document<MonitoredRequest>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct MonitoredRequest {
    pub connection: u64,
    pub client: Option<String>,
    pub user: Option<String>,
    pub request: String,
    pub outcome: String,
    pub us: u64,
    pub bytes: u64,
    /// In quotes, with escapes.
    pub key: Option<String>,
}

/// The body of TRACE for the clients.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Clients {
    pub node: u64,
    pub users: Vec<Load>,
    pub connections: Vec<Connection>,
    pub refused: Vec<Refusal>,
    /// The limits that clients have hit.
    #[serde(default)]
    pub limits: Vec<Refusal>,
}

/// The load of one connection, or of all connections of a user.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Load {
    pub user: Option<String>,
    pub connections: u64,
    pub in_flight: u64,
    pub memory_bytes: u64,
    pub requests_per_s: u64,
    pub received_bytes_per_s: u64,
    pub sent_bytes_per_s: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Connection {
    pub client: String,
    pub age_ms: u64,
    #[serde(flatten)]
    pub load: Load,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Refusal {
    pub user: Option<String>,
    pub cause: String,
    pub count: u64,
    pub last_ms_ago: u64,
    pub last_client: String,
}
