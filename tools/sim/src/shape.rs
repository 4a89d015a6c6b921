//! What kind of world a seed makes: timings, limits, latencies, and which faults there are.
//! Everything a run needs to know before it begins follows from [`RunOptions`] alone.

use super::net::Quality;
use beachdb_base::limits::{
    DEFAULT_CACHE_BYTES, DEFAULT_CHANGE_BUFFER_BYTES, DEFAULT_HISTORY_NS, DEFAULT_MEMTABLE_BYTES,
};
use beachdb_engine::CompactionOptions;
use beachdb_env::sim::SimRandom;
use beachdb_node::NodeConfig;

/// Most nodes of a simulated cluster.
pub const MAX_NODES: usize = 7;

/// The most tombstones of a large transaction. It is so low that most use range deletes.
pub(crate) const MAX_TOMBSTONES: usize = 1;

const MS: u64 = 1_000_000;
/// Longest run in which nodes are recovered: all that matters happens while clusters form.
const RECOVERS_MINUTES: f64 = 0.3;

/// How the cluster of a run is formed.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    Default,
    clap::ValueEnum,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Begin {
    /// All nodes start together, with the list of members
    #[default]
    Given,
    /// Like given, but some nodes start late, and more faults strike while the cluster forms
    Forms,
    /// Like forms, but an operator also runs beachd recover on one or two nodes; the run is short
    /// and has no clients
    Recovers,
    /// One or three members that split and move regions, with faults aimed at the splits; 0.07
    /// minutes are enough
    Regions,
    /// An operator founds, changes, restores, and recovers clusters, and makes mistakes; 0.25
    /// minutes are enough
    Operator,
}

impl Begin {
    /// Whether the run has one Raft group, and its history has every write of every client.
    pub(crate) const fn has_one_history(self) -> bool {
        matches!(self, Self::Given | Self::Forms)
    }

    /// Whether it is the one that is not said.
    #[must_use]
    pub fn is_given(&self) -> bool {
        *self == Self::Given
    }
}

/// What the user chose.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunOptions {
    /// The seed.
    pub seed: u64,
    /// Nodes, 1 to 7.
    pub nodes: usize,
    /// Virtual minutes with faults. The end of a run (liveness, convergence) takes additional time.
    pub minutes: f64,
    /// How the cluster begins.
    #[serde(default, skip_serializing_if = "Begin::is_given")]
    pub begin: Begin,
}

impl RunOptions {
    /// A cluster whose nodes start together.
    #[must_use]
    pub const fn given(seed: u64, nodes: usize, minutes: f64) -> Self {
        Self { seed, nodes, minutes, begin: Begin::Given }
    }

    pub(crate) const fn machines(&self) -> usize {
        match self.begin {
            Begin::Regions => super::regions::MACHINES,
            _ => self.nodes,
        }
    }

    /// Virtual time until faults stop.
    #[must_use]
    pub fn duration_ns(&self) -> u64 {
        let minutes = match self.begin {
            Begin::Recovers => self.minutes.min(RECOVERS_MINUTES),
            Begin::Given | Begin::Forms | Begin::Regions | Begin::Operator => self.minutes,
        };
        (minutes * 60e9) as u64
    }
}

/// The timings and limits that follow from a run's seed.
#[derive(Clone, PartialEq, Debug)]
pub struct Shape {
    /// The shortest election timeout.
    pub election_timeout_ns: u64,
    /// The heartbeat's interval.
    pub heartbeat_ns: u64,
    /// The links.
    pub quality: Quality,
    /// Latency between clients and nodes.
    pub client_delay: (u64, u64),
    /// Time of one job of the log: write and sync.
    pub log_delay: (u64, u64),
    /// Time of any other job.
    pub job_delay: (u64, u64),
    /// Time of a turn of the loop.
    pub turn_cost: (u64, u64),
    /// Limits of the nodes, tiny, so that the rare things happen all the time.
    pub memtable_bytes: usize,
    /// As in `NodeConfig`.
    pub segment_bytes: u64,
    /// As in `NodeConfig`.
    pub log_bytes_before_flush: u64,
    /// As in `NodeConfig`.
    pub log_tail_entries: u64,
    /// As in `NodeConfig`.
    pub snapshot_chunk_bytes: usize,
    /// Most appends in flight to one follower.
    pub max_inflight_messages: usize,
    /// Most payload bytes in one append.
    pub max_append_bytes: usize,
    /// Each clock's rate: at most this much off, in millionths.
    pub clock_drift_ppm: u64,
    /// Whether reads may use a lease.
    pub lease: bool,
    /// Sessions at once; few, so that they are evicted.
    pub max_sessions: usize,
    /// As in `raft::Config`.
    pub max_uncommitted_bytes: usize,
    /// Levels and tables of a few keys each, so that there is always something to compact.
    pub compaction: CompactionOptions,
    /// Capacity of the block cache. With none, whatever is in tables only is read from the disk
    /// each time.
    pub cache_bytes: u64,
    /// How long the history is. `None`: no client reads it, and it is as short as possible.
    pub history_ns: Option<u64>,
    /// As in `NodeConfig`. With few bytes, watches search the tables all the time, and the searches
    /// stop at their limit.
    pub change_buffer_bytes: usize,
    /// As in `NodeConfig`.
    pub snapshot_rate: Option<u64>,
    /// As in `NodeConfig`, unless the default holds.
    pub max_held_log_bytes: Option<u64>,
}

/// One of the values, at random.
pub fn pick<T: Copy>(random: &mut SimRandom, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}

impl Shape {
    /// The shape of a seed.
    #[must_use]
    pub fn of(random: &mut SimRandom) -> Self {
        let election = pick(random, &[500, 1_000, 1_000, 2_000]) * MS;
        let delay_max = pick(random, &[MS / 2, 2 * MS, 5 * MS, 30 * MS]);
        let rough = random.chance(1, 2);
        let odds =
            |random: &mut SimRandom, on: bool, max: u64| if on { random.below(max) } else { 0 };
        let lossy = rough && random.chance(1, 2);
        let copying = rough && random.chance(1, 2);
        let stalling = rough && random.chance(1, 2);
        let quality = Quality {
            loss_ppm: odds(random, lossy, 50_000),
            duplicate_ppm: odds(random, copying, 50_000),
            slow_ppm: odds(random, stalling, 20_000),
            delay_min: delay_max / 10,
            delay_max,
            delay_slow: election + random.below(election),
            reorder: random.chance(1, 2),
            bandwidth: 0,
        };
        let log_max = pick(random, &[MS / 10, MS, 5 * MS]);
        let mut shape = Self {
            election_timeout_ns: election,
            heartbeat_ns: election / pick(random, &[4, 5, 8]),
            quality,
            client_delay: (MS / 20, pick(random, &[MS / 2, 3 * MS])),
            log_delay: (log_max / 10, log_max),
            job_delay: (MS / 10, pick(random, &[MS, 10 * MS, 100 * MS])),
            turn_cost: (5_000, pick(random, &[20_000, 100_000, MS])),
            memtable_bytes: pick(random, &[32 << 10, 64 << 10, 256 << 10]),
            segment_bytes: pick(random, &[8 << 10, 16 << 10, 64 << 10]),
            log_bytes_before_flush: pick(random, &[32 << 10, 64 << 10, 256 << 10]),
            log_tail_entries: pick(random, &[0, 10, 100, 1_000]),
            snapshot_chunk_bytes: pick(random, &[1 << 10, 4 << 10, 64 << 10]),
            max_inflight_messages: pick(random, &[1, 2, 4, 16]),
            max_append_bytes: pick(random, &[256, 4 << 10, 64 << 10]),
            clock_drift_ppm: pick(random, &[0, 100, 10_000, 50_000]),
            lease: random.chance(1, 4),
            max_sessions: pick(random, &[3, 4, 8]),
            max_uncommitted_bytes: pick(random, &[4 << 10, 64 << 10, 64 << 20]),
            compaction: CompactionOptions {
                automatic: true,
                table_bytes: pick(random, &[256, 1 << 10, 64 << 10]),
                base_bytes: pick(random, &[512, 4 << 10, 64 << 10]),
                l0_tables: pick(random, &[1, 2, 4]),
                min_age: pick(random, &[10, 500, 1 << 20]),
            },
            cache_bytes: pick(random, &[0, DEFAULT_CACHE_BYTES]),
            history_ns: None,
            change_buffer_bytes: DEFAULT_CHANGE_BUFFER_BYTES,
            snapshot_rate: None,
            max_held_log_bytes: None,
        };
        if random.chance(1, 8) {
            shape.quality.bandwidth = crate::world::SCARCE_BANDWIDTH;
        }
        if random.chance(2, 3) {
            shape.history_ns = Some(pick(random, &[0, 20_000 * MS, DEFAULT_HISTORY_NS]));
            shape.change_buffer_bytes = pick(random, &[512, 8 << 10, DEFAULT_CHANGE_BUFFER_BYTES]);
        }
        shape.snapshot_rate = pick(random, &[None, Some(256 << 10), Some(1 << 20), Some(4 << 20)]);
        shape
    }

    /// The free space below which a node refuses puts.
    pub(crate) const fn reserve_bytes(&self) -> u64 {
        2 * self.segment_bytes + self.memtable_bytes as u64
    }

    /// Gives a node the tiny limits, and makes it report what the rules need.
    pub(crate) fn shrink(&self, config: &mut NodeConfig) {
        // A node with little memory flushes at other entries than its peers, and forgets changes
        // sooner. Below 32 KiB, one entry fills a memtable. Each entry then takes a block of the
        // disk, so that a small disk cannot even hold the live data.
        let divisor = if config.memtable_bytes < DEFAULT_MEMTABLE_BYTES / 4 { 2 } else { 1 };
        config.memtable_bytes = self.memtable_bytes;
        if self.memtable_bytes / divisor >= 32 << 10 {
            config.memtable_bytes /= divisor;
        }
        config.compaction = self.compaction;
        config.cache_bytes = self.cache_bytes.min(config.cache_bytes);
        config.segment_bytes = self.segment_bytes;
        config.log_bytes_before_flush = self.log_bytes_before_flush;
        config.log_tail_entries = self.log_tail_entries;
        config.snapshot_chunk_bytes = self.snapshot_chunk_bytes;
        config.reserve_bytes = self.reserve_bytes();
        config.raft.max_inflight_messages = self.max_inflight_messages;
        config.raft.max_append_bytes = self.max_append_bytes;
        config.raft.max_uncommitted_bytes = self.max_uncommitted_bytes;
        config.max_sessions = self.max_sessions;
        config.change_buffer_bytes = self.change_buffer_bytes / divisor;
        config.history_ns = self.history_ns.unwrap_or(0);
        config.snapshot_rate = self.snapshot_rate;
        config.max_held_log_bytes = self.max_held_log_bytes.unwrap_or(config.max_held_log_bytes);
        // A node may assume twice what a clock is off: one is fast, the other slow.
        if let Some(drift_ppm) = &mut config.raft.lease_drift_ppm {
            *drift_ppm = 2 * self.clock_drift_ppm as u32 + 1_000;
        }
        config.observe = true;
    }
}

/// The shape that a seed draws.
pub(crate) fn shape_of(options: &RunOptions) -> Shape {
    let random = &mut SimRandom::new(options.seed).fork();
    let mut shape = Shape::of(random);
    match options.begin {
        Begin::Operator => super::lifecycle::adjust(&mut shape),
        Begin::Regions => super::regions::adjust(&mut shape, random),
        Begin::Given | Begin::Forms | Begin::Recovers => {}
    }
    shape
}

/// A number in the range, both ends included.
pub fn between(random: &mut SimRandom, (low, high): (u64, u64)) -> u64 {
    low + random.below(high.saturating_sub(low) + 1)
}
