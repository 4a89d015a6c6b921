//! STATS.

use super::QueueStatus;
use beachdb_base::trace::StageBuckets;
use beachdb_base::trace::StageSummary;
use beachdb_base::usage::LogStats;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The body of STATS. A node writes all figures of its engine, and readers take an [`Engine`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Stats<E = Engine> {
    pub schema: u32,
    pub engine: E,
    pub requests: Option<RequestCounters>,
    pub outcomes: BTreeMap<String, BTreeMap<String, u64>>,
    pub queue: QueueStatus,
    pub reads: ReadStats,
    pub sessions: SessionStats,
    pub leases: LeaseStats,
    pub conditions: ConditionStats,
    pub log: Option<LogStats>,
    pub tally: Option<Tally>,
    pub recent: Option<Recent>,
    /// By the name of the stage.
    pub stages: BTreeMap<String, StageHistogram>,
    pub events: Vec<Value>,
}

/// The figures of the engine that readers use.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Engine {
    pub memtable_bytes: Option<u64>,
    pub frozen_memtables: Option<u64>,
    pub frozen_bytes: Option<u64>,
    pub table_bytes: Option<u64>,
    pub cache: Option<Cache>,
    pub file_snapshots: Option<u64>,
    pub space: Option<beachdb_base::usage::Space>,
    pub obsolete_bytes: Option<u64>,
    pub levels: Vec<Level>,
    pub compaction_state: Option<String>,
    pub compaction: Option<Compaction>,
    pub compaction_asked_for: bool,
    pub compaction_debt_bytes: Option<u64>,
    /// The number and the error of each sstable. `None` does not mean that all are readable.
    pub unreadable_tables: Option<Vec<(u64, String)>>,
    pub write_pressure: Option<f64>,
    pub stalls: Option<Stalls>,
    pub lookups: Option<Lookups>,
    pub user_bytes: Option<u64>,
    pub write_amp: Option<f64>,
    pub read_amp: Option<f64>,
    pub sorted_runs: Option<u64>,
    pub space_amp: Option<f64>,
    pub history: Vec<Work>,
    pub read_only: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Cache {
    pub capacity: u64,
    pub bytes: u64,
    pub charged: u64,
    pub hits: u64,
    pub misses: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Level {
    pub level: u64,
    pub tables: u64,
    pub bytes: u64,
    pub target_bytes: u64,
    pub score: Option<f64>,
}

/// The compaction in progress.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Compaction {
    pub reason: Option<String>,
    pub level: u64,
    pub output: u64,
    pub inputs: u64,
    pub input_bytes: u64,
    pub merged_bytes: u64,
}

/// A finished flush or compaction.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Work {
    /// `None` for a flush.
    pub reason: Option<String>,
    pub moved: bool,
    pub dropped: bool,
    pub level: u64,
    pub output: u64,
    pub inputs: u64,
    pub outputs: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub ms: u64,
}

/// How long writes were delayed, by reason.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Stalls {
    pub memtables_ms: u64,
    pub level0_ms: u64,
    pub debt_ms: u64,
    pub space_ms: u64,
    pub followers_ms: u64,
    /// The reasons that later releases add.
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

impl Stalls {
    #[must_use]
    pub fn total_ms(&self) -> u64 {
        let known =
            [self.memtables_ms, self.level0_ms, self.debt_ms, self.space_ms, self.followers_ms];
        known.into_iter().chain(self.other.values().filter_map(Value::as_u64)).sum()
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Lookups {
    pub filtered: u64,
    pub false_positives: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Recent {
    pub leader_changes: u64,
    pub stood_still: u64,
    #[serde(default)]
    pub syncs: Vec<Option<LogSync>>,
    pub syncing_ms: Option<u64>,
}

/// One sync of the log, in STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct LogSync {
    pub ns: u64,
    pub bytes: u64,
    pub age_ms: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct StageHistogram {
    #[serde(flatten)]
    pub summary: Option<StageSummary>,
    pub buckets: StageBuckets,
}

/// Reads now, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ReadStats {
    pub on_disk: u64,
    pub scans: u64,
    pub wire_snapshots: u64,
    pub oldest_wire_snapshot: Option<u64>,
    pub watches: u64,
    pub delayed_watch_replies: u64,
}

/// Counters since start-up, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ConditionStats {
    pub judged: u64,
    pub failed: u64,
    pub lookups: u64,
    pub keys: u64,
    pub waits: u64,
}

/// Counts, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct LeaseStats {
    pub live: u64,
    pub max: u64,
    pub clock_ms: u64,
}

/// Counts, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SessionStats {
    pub open: u64,
    pub max: u64,
    pub outcomes: u64,
}

/// Counters since start-up, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct RequestCounters {
    #[serde(default)]
    pub admitted: u64,
    #[serde(default)]
    pub answered_ok: u64,
    /// Requests answered with an error, refusals included.
    #[serde(default)]
    pub answered_error: u64,
    /// Refused because a queue was full or writes stalled.
    pub busy: u64,
    pub busy_by_reason: BTreeMap<String, u64>,
    #[serde(default)]
    pub expired_at_admission: u64,
    /// Deadlines passed in the queue, before propose or before the read.
    #[serde(default)]
    pub expired_in_queue: u64,
    /// Deadlines passed after propose: the write's effect is unknown to its client.
    #[serde(default)]
    pub expired_after_propose: u64,
    #[serde(default)]
    pub no_space: u64,
    /// Requests whose connection was closed before the reply.
    #[serde(default)]
    pub abandoned: u64,
}

/// Counted since start-up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct Tally {
    /// Elections in which this node was a candidate.
    #[serde(default)]
    pub elections: u64,
    /// Leader changes that this node observed: to another node, or to the same one in a later term.
    #[serde(default)]
    pub leader_changes: u64,
    #[serde(default)]
    pub proposals: u64,
    #[serde(default)]
    pub log_written_bytes: u64,
    /// Times that the process or the machine paused for half a second or more.
    pub stood_still: u64,
}
