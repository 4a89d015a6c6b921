//! [`Sizes`]: derives all sizes of a node from its memory and its volume.
//!
//! Each size is a share of one of these two, up to its default for a large machine. A size that the
//! operator has set stays as it is.
//!
//! Invariants:
//! - From [`LEAST_MEMORY`] on, the derived sizes [fit](Sizes::memory_bytes) in the memory together.
//!   That includes the files, if the volume is in memory.
//! - The reserve holds a segment, a flush, and the rewrite of an sstable.
//! - No size affects what the apply step decides, so the members of a cluster may differ.

use beachdb_base::limits::{
    DEFAULT_CACHE_BYTES, DEFAULT_MEMTABLE_BYTES, DEFAULT_SEGMENT_BYTES, LEAST_REQUEST_MEMORY_BYTES,
    MAX_FROZEN_MEMTABLES, MAX_GROUP_BYTES, MAX_REQUEST_MEMORY_BYTES,
};
use beachdb_base::units::show_bytes;
use beachdb_env::{Disk, memory_limit};
use std::fmt;
use std::path::Path;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// With less memory, a node starts, but the smallest sizes no longer fit together.
pub(crate) const LEAST_MEMORY: u64 = 128 * MIB;
/// The program, its threads, and the buffers of a compaction.
const PROGRAM_BYTES: u64 = 16 * MIB;
/// Indexes and filters may use this much, even if the cache is smaller.
const INDEX_BYTES: u64 = 16 * MIB;
/// The results of searches for old changes take half of the buffer of changes, up to this size.
const SEARCH_BYTES: u64 = 16 * MIB;
/// A cluster of three has a window for each of two links, and one for the log's recent entries.
const WINDOWS: u64 = 3;

/// What the machine gives to a node. `None` is unknown, and counts as large.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Resources {
    pub memory: Option<u64>,
    /// The size of the data directory's file system.
    pub volume: Option<u64>,
    /// The same for the Raft log, if it has its own directory.
    pub log_volume: Option<u64>,
    /// The data directory is on a tmpfs, so its files count as memory.
    pub is_volume_in_memory: bool,
}

impl Resources {
    /// Asks the system. The directories need not exist yet.
    pub fn measure(disk: &dyn Disk, data_dir: &Path, log_dir: Option<&Path>) -> Self {
        let existing = |dir: &Path| {
            let dir = dir.ancestors().find(|dir| disk.exists(dir).unwrap_or(false));
            dir.unwrap_or(Path::new(".")).to_owned()
        };
        let size = |dir| disk.total_bytes(&existing(dir)).ok()?.filter(|bytes| *bytes > 0);
        Self {
            memory: memory_limit(disk),
            volume: size(data_dir),
            log_volume: log_dir.and_then(size),
            is_volume_in_memory: disk.is_in_memory(&existing(data_dir)),
        }
    }
}

/// The sizes that the operator has set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chosen {
    pub memtable: Option<u64>,
    pub cache: Option<u64>,
    pub requests: Option<u64>,
    pub segment: Option<u64>,
}

/// The sizes of a node in bytes, for all its regions together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Sizes {
    pub resources: Resources,
    pub memtable: u64,
    pub cache: u64,
    pub requests: u64,
    /// The recent changes, for watches.
    pub changes: u64,
    /// The entries in flight to one follower.
    pub window: u64,
    pub table: u64,
    /// The largest target size of the level into which level 0 is compacted.
    pub base_level: u64,
    /// The largest log segment, and so the largest spare.
    pub segment: u64,
    /// This much log forces a flush.
    pub unflushed_log: u64,
    /// The log that is kept for a follower that lags.
    pub held_log: u64,
    /// The writes that wait for their commit.
    pub uncommitted: u64,
    /// The most that the files may take, if the memory is smaller than the volume.
    pub capacity: Option<u64>,
    /// The data is removed with the node, so it needs no reserve for a restart.
    pub is_temporary: bool,
}

/// One of `parts` equal parts, in whole MiB.
fn share(whole: u64, parts: u64, least: u64, most: u64) -> u64 {
    (whole / parts / MIB * MIB).clamp(least, most)
}

impl Sizes {
    pub fn derive(resources: Resources, chosen: Chosen) -> Self {
        let volume = resources.volume.unwrap_or(u64::MAX);
        let (Some(memory), true) = (resources.memory, resources.is_volume_in_memory) else {
            return Self::fit(resources, resources.memory, volume, chosen);
        };

        // The files get half of the memory, and whatever the process cannot use of the other half.
        let half = volume.min(memory / 2);
        let process = Some(memory - half);
        let unused =
            memory.saturating_sub(Self::fit(resources, process, volume, chosen).process_bytes());
        let capacity = unused.max(half).min(volume);
        let sizes = Self::fit(resources, process, capacity, chosen);
        Self { capacity: Some(capacity).filter(|bytes| *bytes < volume), ..sizes }
    }

    fn fit(resources: Resources, memory: Option<u64>, volume: u64, chosen: Chosen) -> Self {
        // A cached block saves a job on another thread, even if the kernel has cached it too.
        let cache = memory.map_or(DEFAULT_CACHE_BYTES, |memory| {
            share(memory, 16, share(memory, 8, 4 * MIB, DEFAULT_CACHE_BYTES), GIB)
        });
        let memory = memory.unwrap_or(u64::MAX);
        let after = |bytes| memory.saturating_sub(bytes);
        // The fixed costs leave a small node less than half.
        let shared = if memory < 640 * MIB { after(48 * MIB) } else { memory };
        let requests = share(shared, 2, LEAST_REQUEST_MEMORY_BYTES, MAX_REQUEST_MEMORY_BYTES);
        let requests = chosen.requests.unwrap_or(requests);

        // The levels are sized for the flushes that feed them.
        let memtable = share(memory.min(volume), 32, MIB, DEFAULT_MEMTABLE_BYTES as u64);
        let flushed = memtable.max(chosen.memtable.unwrap_or(0));
        let log_volume = volume.min(resources.log_volume.unwrap_or(u64::MAX));
        let segment = share(log_volume, 32, 2 * MIB, DEFAULT_SEGMENT_BYTES);
        Self {
            resources,
            memtable: chosen.memtable.unwrap_or(memtable),
            cache: chosen.cache.unwrap_or(cache),
            requests,
            // The most is about half a minute of changes at the highest rates of Kubernetes.
            changes: share(after(64 * MIB), 8, 4 * MIB, 256 * MIB).min(requests / 4),
            window: share(memory, 64, MIB, 8 * MIB),
            table: share(volume, 32, MIB, 64 * MIB).min(2 * flushed),
            base_level: GIB.min(16 * flushed),
            segment: chosen.segment.unwrap_or(segment),
            unflushed_log: share(log_volume, 16, 2 * MIB, 512 * MIB),
            held_log: share(log_volume, 8, 4 * MIB, GIB),
            uncommitted: share(log_volume, 16, 2 * MIB, 64 * MIB),
            capacity: None,
            is_temporary: false,
        }
    }

    /// The size of the volume, as far as the node may use it.
    fn volume(&self) -> u64 {
        self.capacity.or(self.resources.volume).unwrap_or(u64::MAX)
    }

    /// The free space that a restart may need, for regions with this `segment` and `memtable`. Each
    /// needs space for a memtable, and for either a segment or the largest group and its sstable.
    /// A quarter of a small volume is enough, because the leader refuses a large write that does
    /// not fit.
    pub fn reserve(&self, regions: u64, segment: u64, memtable: u64) -> u64 {
        if self.is_temporary {
            return 0;
        }
        let usual = regions * (segment.max(2 * MAX_GROUP_BYTES as u64) + memtable);
        let least = regions * (segment + memtable) + 2 * self.table;
        usual.min(least.max(self.volume() / 4))
    }

    pub const fn memtables_bytes(&self) -> u64 {
        self.memtable * (1 + MAX_FROZEN_MEMTABLES as u64)
    }

    fn process_bytes(&self) -> u64 {
        let changes = self.changes + SEARCH_BYTES.min(self.changes / 2);
        let buffers = self.cache.max(INDEX_BYTES) + changes + WINDOWS * self.window;
        PROGRAM_BYTES + self.memtables_bytes() + self.requests + buffers
    }

    /// The memory that the files may take.
    fn file_bytes(&self) -> u64 {
        if self.resources.is_volume_in_memory { self.volume() } else { 0 }
    }

    /// The memory that the node may use, apart from very large requests, connections, and
    /// replicated tables.
    pub fn memory_bytes(&self) -> u64 {
        self.process_bytes().saturating_add(self.file_bytes())
    }

    /// The memory that is left for the process.
    pub fn process_limit(&self) -> Option<u64> {
        Some(self.resources.memory?.saturating_sub(self.file_bytes()))
    }

    /// The sizes that `check-config` prints, by their names there.
    pub fn named(&self) -> [(&'static str, u64); 7] {
        [
            ("memtable-size", self.memtable),
            ("cache", self.cache),
            ("request-memory", self.requests),
            ("recent-changes", self.changes),
            ("link-window", self.window),
            ("segment-size", self.segment),
            ("reserve", self.reserve(1, self.segment, self.memtable)),
        ]
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_mib = |bytes: u64| show_bytes(bytes / MIB * MIB);
        let show = |bytes: Option<u64>| bytes.map_or_else(|| "unknown".to_owned(), in_mib);
        let Resources { memory, volume, .. } = self.resources;
        write!(f, "memory={} volume={}", show(memory), show(self.capacity.or(volume)))?;
        self.named()
            .iter()
            .try_for_each(|(name, bytes)| write!(f, " {name}={}", show_bytes(*bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::limits::{LOG_RESERVE_BYTES, RequestMemory};
    use beachdb_node::NodeConfig;
    use proptest::prelude::*;

    fn derive(memory: u64, volume: u64, is_volume_in_memory: bool) -> Sizes {
        let (memory, volume) = (Some(memory), Some(volume));
        let resources = Resources { memory, volume, log_volume: None, is_volume_in_memory };
        Sizes::derive(resources, Chosen::default())
    }

    /// Sizes from `least` to a million times as much, with as many small ones as large ones.
    fn from(least: u64) -> impl Strategy<Value = u64> {
        (least..2 * least, 0..20_u32).prop_map(|(bytes, doublings)| bytes << doublings)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4_096,
            rng_seed: proptest::test_runner::RngSeed::Fixed(89),
            ..ProptestConfig::default()
        })]

        #[test]
        fn sizes_fit_the_memory(memory in from(LEAST_MEMORY), volume in from(64 * MIB)) {
            let sizes = derive(memory, volume, false);
            prop_assert!(sizes.memory_bytes() <= memory, "{sizes:?}");
            prop_assert!(RequestMemory::of(sizes.requests).result_bytes > 0);

            let in_memory = derive(2 * memory, volume, true);
            prop_assert!(in_memory.memory_bytes() <= 2 * memory, "{in_memory:?}");
            prop_assert!(in_memory.volume() >= volume.min(memory));
        }

        /// Guarantee: F2, F3
        #[test]
        fn sizes_fit_the_volume(memory in from(32 * MIB), volume in from(64 * MIB)) {
            let sizes = derive(memory, volume, false);
            let Sizes { segment, memtable, table, .. } = sizes;
            let reserve = sizes.reserve(1, segment, memtable);

            // The node limits its sstables to half of the reserve.
            prop_assert!(segment + memtable <= reserve && table.min(reserve / 2) + memtable <= reserve);
            prop_assert!(2 * sizes.uncommitted.min(MAX_GROUP_BYTES as u64) <= reserve);

            // The log has a current segment and two spares.
            let log = sizes.unflushed_log + sizes.held_log + 3 * segment + LOG_RESERVE_BYTES;
            prop_assert!(reserve + log <= volume / 3 * 2, "{sizes:?}");
        }
    }

    #[test]
    fn large_machine_has_the_defaults_of_a_node() {
        let node = NodeConfig::new("", "", beachdb_base::NodeId(1), 1);
        for sizes in
            [derive(8 * GIB, 8 * GIB, false), Sizes::derive(<_>::default(), <_>::default())]
        {
            let Sizes { memtable, segment, .. } = sizes;
            assert_eq!((memtable, segment), (node.memtable_bytes as u64, node.segment_bytes));
            assert_eq!(sizes.reserve(1, segment, memtable), node.reserve_bytes);
            assert_eq!(RequestMemory::of(sizes.requests), node.request_memory);
            assert_eq!(sizes.table, node.compaction.table_bytes);
            assert_eq!(sizes.base_level, node.compaction.base_bytes);
            assert_eq!(sizes.unflushed_log, node.log_bytes_before_flush);
            assert_eq!(sizes.held_log, node.max_held_log_bytes);
            assert_eq!(sizes.window, node.raft.max_inflight_bytes as u64);
            assert_eq!(sizes.uncommitted, node.raft.max_uncommitted_bytes as u64);
        }
    }

    #[test]
    fn chosen_sizes_win() {
        let [memtable, cache, requests, segment] = [GIB, 0, 3 * GIB, 99 * MIB].map(Some);
        let resources = derive(LEAST_MEMORY, 64 * MIB, true).resources;
        let sizes = Sizes::derive(resources, Chosen { memtable, cache, requests, segment });
        let found = [sizes.memtable, sizes.cache, sizes.requests, sizes.segment];
        assert_eq!(found.map(Some), [memtable, cache, requests, segment]);
    }
}
