//! [`Budget`]: each region's equal share of the memory, log space, and file descriptors.
//!
//! The shares of memory change whenever a region starts or ends. A log keeps the segment size that
//! it started with.

use crate::config::{Config, RESERVED_DESCRIPTORS, settings};
use beachdb_base::limits::{
    MAX_HOSTED_REGIONS, MAX_OPEN_TABLES, MAX_REQUEST_MEMORY_BYTES, MIN_REQUEST_MEMORY_BYTES,
    RequestMemory,
};
use beachdb_base::units::show_bytes;
use beachdb_node::NodeConfig;

/// One region's share of the configured memory and log space.
#[derive(Clone, Copy)]
pub(crate) struct Budget<'a> {
    config: &'a Config,
    regions: u64,
}

impl<'a> Budget<'a> {
    /// For a process with this many regions.
    pub fn new(config: &'a Config, regions: usize) -> Self {
        Self { config, regions: regions.max(1) as u64 }
    }

    /// Sets the settings of one region that can change at run time.
    pub fn set_live_settings(self, node: &mut NodeConfig) {
        let Self { config, regions } = self;
        let idle_timeout = config.get(&settings::IDLE_TIMEOUT);
        let memtable_bytes = self.memtable_bytes();
        // Regions rarely send snapshots at the same time, so each may use the whole rate.
        node.snapshot_rate = Some(config.get(&settings::SNAPSHOT_RATE)).filter(|rate| *rate > 0);
        node.idle_timeout_ms = u32::try_from(idle_timeout.as_millis()).unwrap_or(u32::MAX);
        node.cache_bytes = config.get(&settings::CACHE) / regions;
        node.history_ns = crate::nanos(config.get(&settings::HISTORY));
        node.memtable_bytes = usize::try_from(memtable_bytes).unwrap_or(usize::MAX);
        node.request_memory = self.request_memory();
        node.reserve_bytes = config.sizes.reserve(regions, self.segment_bytes(), memtable_bytes);
        node.change_buffer_bytes = (config.sizes.changes / regions) as usize;
        node.expects_archive = config.get(&settings::EXPECT_ARCHIVE);
        node.is_standby = config.get(&settings::STANDBY);
    }

    pub fn request_memory(self) -> RequestMemory {
        let whole = self.config.get(&settings::REQUEST_MEMORY);
        let least = MIN_REQUEST_MEMORY_BYTES.min(whole);
        RequestMemory::of((whole / self.regions).clamp(least, MAX_REQUEST_MEMORY_BYTES))
    }

    /// The memory that connections may always take, in a process that may use `process_bytes`.
    pub fn connection_bytes(self, process_bytes: u64) -> usize {
        usize::try_from(process_bytes / 8 / self.regions).unwrap_or(usize::MAX)
    }

    /// Sets the sizes that stay as they are while the node runs.
    pub fn set_fixed_sizes(self, node: &mut NodeConfig) {
        let sizes = &self.config.sizes;
        node.segment_bytes = self.segment_bytes();
        node.compaction.table_bytes = sizes.table;
        node.compaction.base_bytes = sizes.base_level;
        node.log_bytes_before_flush = sizes.unflushed_log;
        node.max_held_log_bytes = sizes.held_log;
        node.raft.max_inflight_bytes = sizes.window as usize;
        node.raft.max_uncommitted_bytes = sizes.uncommitted as usize;
    }

    fn memtable_bytes(self) -> u64 {
        (self.config.get(&settings::MEMTABLE_SIZE) / self.regions).max(settings::MIN_MEMTABLE_BYTES)
    }

    pub fn segment_bytes(self) -> u64 {
        let whole = self.config.get(&settings::SEGMENT_SIZE);
        match self.regions {
            1 => whole,
            // In whole MiB.
            regions => ((whole / regions) >> 20 << 20).max(settings::MIN_SEGMENT_BYTES),
        }
    }

    /// The configured number of connections, or fewer if the descriptors do not suffice for them,
    /// the log segments, and the sstables. Regions share the descriptors.
    pub fn connections(self, descriptors: u64) -> usize {
        if let Some(line) = self.descriptor_warning(descriptors) {
            log::warn!("{line}");
        }
        self.most_connections(descriptors).min(self.config.get(&settings::MAX_CONNECTIONS))
    }

    fn most_connections(self, descriptors: u64) -> usize {
        let descriptors = descriptors / self.regions;
        let reserved = RESERVED_DESCRIPTORS.min(descriptors / 4);
        usize::try_from(descriptors - reserved).unwrap_or(usize::MAX).max(1)
    }

    /// The warning for an open-file limit that does not allow all connections.
    pub fn descriptor_warning(self, descriptors: u64) -> Option<String> {
        let wanted = self.config.get(&settings::MAX_CONNECTIONS);
        let (most, files) = (self.most_connections(descriptors), descriptors / self.regions);
        (most < wanted).then(|| {
            format!(
                "start: the limit of open files is too low for --max-connections, raise `ulimit -n` or lower --max-connections \
                 files={files} room_for={most} wanted={wanted}"
            )
        })
    }

    /// The number of sstables that a region may keep open. They get all descriptors that its
    /// connections cannot need.
    pub fn open_tables(self, descriptors: u64, connections: usize) -> usize {
        let descriptors = descriptors / self.regions;
        let spare = descriptors.saturating_sub(RESERVED_DESCRIPTORS + connections as u64);
        MAX_OPEN_TABLES.saturating_add(usize::try_from(spare).unwrap_or(usize::MAX))
    }

    /// Why the process cannot take one more region.
    pub fn shortage(self) -> Option<String> {
        let regions = self.regions + 1;
        if regions > MAX_HOSTED_REGIONS as u64 {
            return Some(format!(
                "it has {MAX_HOSTED_REGIONS} regions, which is the limit; move one to another node"
            ));
        }
        let needs = [
            (&settings::MEMTABLE_SIZE, settings::MIN_MEMTABLE_BYTES),
            (&settings::REQUEST_MEMORY, MIN_REQUEST_MEMORY_BYTES),
        ];
        let (key, least) =
            needs.into_iter().find(|(key, least)| self.config.get(key) < regions * least)?;
        let name = key.setting.name;
        let needed = show_bytes(regions * least);
        Some(format!(
            "{regions} regions need --{name} {needed} or more; raise it, and restart the node"
        ))
    }
}
