//! `beach-bench`: the usual workloads on an embedded engine, with one calling thread.
//!
//! Each workload, what it starts from, and one of its operations:
//! - `fillseq` `fillrandom`, from an empty directory: put, each key once, in order or shuffled, no
//!   sync.
//! - `fillsync`, from an empty directory: put with a sync; a hundredth of `--num`.
//! - `fillbatchsync`, from an empty directory: a batch of 100 puts with one sync; counted as 100
//!   puts, timed as one.
//! - `overwrite`, from existing data: put of a random existing key, no sync.
//! - `readrandom` `readmissing`, from existing data: get of a random existing key, or of its
//!   missing neighbour.
//! - `readseq`, from existing data: one key of a full scan; timed in groups of 1,000 keys.
//! - `seekrandom`, from existing data: scan of 100 keys from a random one.
//! - `deleterandom`, from existing data: delete of a random key, no sync.
//! - `reopen`, from existing data, closed: open and get one key.
//! - `filteronly`, from nothing: the part of `readmissing` that BeachDB's bloom filter takes: hash
//!   a missing key and check one filter.
//!
//! "Existing data" is the data of the workload before. If there is none, all keys are written in
//! shuffled order and settled first, without being measured. Results are checked: a read with a
//! wrong result fails the run.
//!
//! After every workload that writes, the engine is settled ([`Engine::settle`]). This does not
//! count in `ops_s` and the latencies, but in all costs. The workloads that follow read sstables.
//!
//! - `write_amp`: bytes the process wrote to storage (`/proc/self/io`, log, its zero-filled
//!   segments, and sstables together) per byte of keys and values written. `table_write_amp`: the
//!   part that flushes and compactions wrote, as the engine counts it.
//! - `read_amp`: bytes read through system calls, cached by the kernel or not, per byte of keys and
//!   values returned.
//! - `space_amp`: bytes in the directory per byte of live keys and values.
//! - `cpu_us`: processor time of all threads for one operation, this program's own included (about
//!   0.1 µs).
//! - `raw_*`: append + fdatasync of as many bytes in the same directory, before and after the
//!   workload: the cost of a sync at that time.
//!
//! ```text
//!   run ──▶ Bench (the workloads) ──▶ Engine ◀── Beachdb | loadgen/engines: RocksDB, fjall, redb
//!            └▶ Order (which key)  └▶ process (/proc)
//! ```

mod bench;
pub mod engine;
pub mod order;
pub mod process;

pub use bench::run;
pub use engine::{Beachdb, Compression, Engine, EngineOptions, Pairs};

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A workload of the embedded benchmark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum BenchWorkload {
    /// Put every key once, in order
    FillSeq,
    /// Put every key once, in random order
    FillRandom,
    /// Put random existing keys
    Overwrite,
    /// Put a hundredth of the keys, each with a sync
    FillSync,
    /// Put every key once, in batches of 100 with one sync each
    FillBatchSync,
    /// Get random existing keys
    ReadRandom,
    /// Get random keys that do not exist
    ReadMissing,
    /// Scan all keys in order
    ReadSeq,
    /// Scan 100 keys, starting at a random key
    SeekRandom,
    /// Delete random keys
    DeleteRandom,
    /// Open the existing database and get one key
    Reopen,
    /// Check missing keys against a bloom filter only: the lower bound for readmissing
    FilterOnly,
}

impl BenchWorkload {
    /// The name in reports.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    const fn starts_empty(self) -> bool {
        matches!(self, Self::FillSeq | Self::FillRandom | Self::FillSync | Self::FillBatchSync)
    }

    const fn writes(self) -> bool {
        self.starts_empty() || matches!(self, Self::Overwrite | Self::DeleteRandom)
    }

    const fn needs_keys(self) -> bool {
        !self.starts_empty() && !matches!(self, Self::FilterOnly)
    }
}

/// How the directory is left at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Leave {
    /// Closed and removed.
    Nothing,
    /// Closed and kept.
    Closed,
    /// Synced, not closed: the caller must end the process with [`process::exit_at_once`].
    Open,
}

/// Settings of the embedded benchmark.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BenchOptions {
    /// Workloads to run, in order.
    pub workloads: Vec<BenchWorkload>,
    /// Number of keys.
    pub num: u64,
    /// Operations of the read workloads; `None` = `num`.
    pub reads: Option<u64>,
    /// Operations of `overwrite` and `deleterandom`; `None` = `num`.
    pub writes: Option<u64>,
    /// Bytes in a key.
    pub key_size: usize,
    /// Bytes in a value.
    pub value_size: usize,
    /// Directory of the database; it must be empty or missing, unless `existing`.
    pub dir: PathBuf,
    /// Seed of all choices.
    pub seed: u64,
    /// The engine's settings.
    pub engine: EngineOptions,
    /// The directory holds all keys, from an earlier run with the same `num` and sizes.
    pub existing: bool,
    /// Whether writes are settled.
    pub settle: bool,
    /// How the directory is left.
    pub leave: Leave,
}

/// The result of one workload, one JSON object each.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BenchResult {
    /// The engine's name.
    pub engine: String,
    /// The workload.
    pub workload: BenchWorkload,
    /// Operations.
    pub ops: u64,
    /// Operations per second, without settling.
    pub ops_s: f64,
    /// Median latency.
    pub p50_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// 99.9th percentile.
    pub p999_us: f64,
    /// Longest latency; for a fill, the longest pause.
    pub max_us: f64,
    /// Processor time for one operation, settling included.
    pub cpu_us: f64,
    /// How long settling took.
    pub settle_ms: f64,
    /// Bytes written to storage per byte of keys and values written.
    pub write_amp: Option<f64>,
    /// The part of `write_amp` that flushes and compactions wrote.
    pub table_write_amp: Option<f64>,
    /// Bytes read through system calls per byte of keys and values returned.
    pub read_amp: Option<f64>,
    /// Bytes in the directory per byte of live keys and values.
    pub space_amp: Option<f64>,
    /// Bytes in the directory at the end.
    pub disk_bytes: u64,
    /// Resident memory at the end.
    pub rss_bytes: u64,
    /// Highest resident memory during the workload.
    pub peak_rss_bytes: u64,
    /// Append + fdatasync on a zero-filled file; only for workloads that sync.
    pub raw_zero_filled_ops_s: Option<f64>,
    /// The same on a growing file.
    pub raw_growing_ops_s: Option<f64>,
}

impl BenchResult {
    /// The line above the lines of [`BenchResult::to_text`].
    #[must_use]
    pub fn text_header() -> String {
        format!(
            "{:<14}{:>10}{:>12}{:>9}{:>9}{:>10}{:>8}{:>8}{:>8}{:>8}{:>10}{:>9}{:>9}",
            "workload",
            "ops",
            "ops/s",
            "p50 us",
            "p99 us",
            "max us",
            "cpu us",
            "w-amp",
            "r-amp",
            "s-amp",
            "disk MiB",
            "rss MiB",
            "peak MiB"
        )
    }

    /// One line of a table.
    #[must_use]
    pub fn to_text(&self) -> String {
        let amp = |a: Option<f64>| a.map_or_else(|| "-".into(), |a| format!("{a:.2}"));
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        format!(
            "{:<14}{:>10}{:>12.0}{:>9.1}{:>9.1}{:>10.1}{:>8.2}{:>8}{:>8}{:>8}{:>10.1}{:>9.1}{:>9.1}",
            self.workload.name(),
            self.ops,
            self.ops_s,
            self.p50_us,
            self.p99_us,
            self.max_us,
            self.cpu_us,
            amp(self.write_amp),
            amp(self.read_amp),
            amp(self.space_amp),
            mib(self.disk_bytes),
            mib(self.rss_bytes),
            mib(self.peak_rss_bytes)
        )
    }

    /// One JSON object on one line.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers and names are valid JSON")
    }
}
