//! [`Frame`]: everything that the page draws at one moment. `web/frame.js` has the same types.

use beachdb_base::{LogIndex, Nanos};
use beachdb_doctor::Finding;
use beachdb_engine::Work;
use beachdb_engine::memtable::Memtable;
use beachdb_node::Node;
use beachdb_raft::LogView;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A frame has the terms of the last entries, up to this many terms.
const MAX_TERMS: usize = 16;

/// A cluster at one moment.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Frame {
    /// Milliseconds since 1970, or since the start of a simulated run.
    pub at_ms: f64,
    /// The node that has composed the frame; `None` in a replay.
    pub via: Option<u64>,
    /// The name of the cluster.
    pub cluster: String,
    /// Its uid, which distinguishes clusters of one name. A replay has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_uid: Option<String>,
    /// The results of [`node`] or [`absent`], by number.
    pub nodes: Vec<Value>,
    /// What is wrong, the worst first.
    pub findings: Vec<Finding>,
    /// How much a restore from the archive would lose, if the leader knows an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// Recent events. A replay has each one in one frame only.
    pub events: Vec<Event>,
    /// In a replay: the messages since the previous frame.
    pub messages: Vec<Messages>,
    /// All regions, if there are several.
    pub regions: Vec<Value>,
    /// In a lesson: the sentence for this step.
    pub caption: Option<String>,
}

/// A change of role, or a fault.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Event {
    /// On the clock of [`Frame::at_ms`].
    pub at_ms: f64,
    /// One sentence without a full stop.
    pub text: String,
    /// In a live frame: a name that is the same in all frames, unlike `at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

/// Messages of one kind on one link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Messages {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// Such as `vote` or `append`.
    pub kind: &'static str,
    /// Whether the network has lost them.
    pub lost: bool,
}

/// A time in the unit of frames, to the microsecond.
#[must_use]
pub fn millis(at: Nanos) -> f64 {
    (at.0 / 1_000) as f64 / 1e3
}

/// A node whose state is unknown. `state` is the reason, such as `down`.
#[must_use]
pub fn absent(number: u64, state: &str) -> Value {
    json!({"node": number, "state": state})
}

/// A running node, without its links and requests.
#[must_use]
pub fn node(node: &Node, now: Nanos) -> Value {
    let (status, engine) = (node.status(now), node.engine_stats());
    let member = node.raft().membership().member(node.replica().node);
    let engine = {
        let levels = engine.levels.iter().map(|level| [level.tables, level.bytes]);
        let is_merge = |work: &&Work| work.inputs > 1 && !work.moved && !work.dropped;
        // The statistics count reserved memory, which even an empty memtable has.
        let mut data_bytes = node.engine().memtables().map(Memtable::payload_bytes);
        let active_bytes = data_bytes.next();
        let frozen_bytes: usize = data_bytes.sum();
        json!({
            "memtable_bytes": active_bytes,
            "memtable_limit": node.config().memtable_bytes,
            "frozen": [engine.frozen_memtables, frozen_bytes],
            "levels": levels.collect::<Vec<_>>(),
            "space": node.used_space().kinds(),
            "flush_state": engine.flush_state,
            "flushes": engine.flushes,
            "compaction": engine.compaction,
            "compactions": engine.compactions,
            "last_merge": engine.history.iter().rfind(is_merge),
            "amplification": [engine.write_amp, engine.read_amp, engine.space_amp],
            "cache": {
                "bytes": engine.cache.bytes + engine.cache.charged,
                "capacity": engine.cache.capacity,
                "hits": engine.cache.hits,
                "misses": engine.cache.misses,
            },
        })
    };
    json!({
        "node": node.replica().node.0,
        "state": "up",
        "lifecycle": node.state().name(),
        "raft": {
            "role": status.role,
            "member": member.map(|member| member.role.name()),
            "term": status.term,
            "leader": node.raft().leader().map(|leader| leader.node.0),
            "commit": status.commit,
            "applied": status.applied,
            "first": node.log().first_index().0,
            "last": node.log().last().0.0,
            "terms": terms(node.log()),
            "gets_snapshot": status.snapshots.receiving.is_some() || status.snapshots.installing,
        },
        "disk_free_bytes": status.disk_free_bytes,
        "leases": node.lease_count(),
        "engine": engine,
    })
}

/// The first index and the term of each run of entries with one term, the oldest first.
fn terms(log: &impl LogView) -> Vec<[u64; 2]> {
    let first = log.first_index().0;
    let term_at = |index| log.term(LogIndex(index)).map_or(0, |term| term.0);
    let mut runs = Vec::new();
    let mut last = log.last().0.0;
    while last >= first && runs.len() < MAX_TERMS {
        // Terms never decrease, so a binary search finds the start of the run.
        let term = term_at(last);
        let mut start = first;
        while start < last {
            let middle = start.midpoint(last);
            if term_at(middle) < term { start = middle + 1 } else { last = middle }
        }
        runs.push([start, term]);
        last = start - 1;
    }
    runs.reverse();
    runs
}
