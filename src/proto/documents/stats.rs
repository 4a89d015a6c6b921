//! STATS.

use super::Log;
use beachdb_base::trace::StageBuckets;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The body of STATS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Stats {
    pub engine: Engine,
    pub requests: Option<RequestCounters>,
    /// The numbers of replies, by request and then by outcome.
    pub outcomes: BTreeMap<String, BTreeMap<String, u64>>,
    pub log: Option<Log>,
    pub tally: Option<Tally>,
    pub recent: Option<Recent>,
    /// By the name of the stage.
    pub stages: BTreeMap<String, StageHistogram>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Cache {
    pub capacity: u64,
    pub bytes: u64,
    pub charged: u64,
    pub hits: u64,
    pub misses: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Level {
    pub level: u64,
    pub tables: u64,
    pub bytes: u64,
    pub target_bytes: u64,
    pub score: Option<f64>,
}

/// The compaction in progress.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Lookups {
    pub filtered: u64,
    pub false_positives: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct RequestCounters {
    pub busy: u64,
    pub busy_by_reason: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Tally {
    pub stood_still: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Recent {
    pub leader_changes: u64,
    pub stood_still: u64,
    /// The newest comes first.
    #[serde(default)]
    pub syncs: Vec<Option<LogSync>>,
    pub syncing_ms: Option<u64>,
}

/// One sync of the log, in STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct LogSync {
    /// How long it took.
    pub ns: u64,
    /// How much it wrote.
    pub bytes: u64,
    /// The time since its end.
    pub age_ms: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct StageHistogram {
    pub buckets: StageBuckets,
}
