//! The statistics of the engine.

use super::LookupStats;
use super::compaction::{Reason, RunningCompaction, Shape, StallReason};
use super::context::Context;
use crate::manifest::edit::{MAX_LEVELS, TableMeta};
use beachdb_sstable::{CacheStats, TableCacheStats};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of recent flushes and compactions that the statistics list.
const HISTORY: usize = 32;

/// Counted since the start.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The totals of flushes and compactions, and their history. The other fields are unused.
    pub totals: EngineStats,
    flush_ns: u64,
    /// The build time of the flush that is installed next.
    last_flush_ns: u64,
    /// The bytes that were read, written, and moved for each level.
    levels: [LevelStats; MAX_LEVELS as usize],
    /// Nanoseconds for which writers were delayed, by [`StallReason`]. A writer adds its delay when
    /// it resumes.
    stalls: [AtomicU64; 5],
}

/// Milliseconds for which writes were delayed, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct StallStats {
    /// Memtables that waited for their flush.
    pub memtables_ms: u64,
    /// Too many sstables in level 0.
    pub level0_ms: u64,
    /// Too much to compact further down.
    pub debt_ms: u64,
    /// A full disk.
    pub space_ms: u64,
    /// Flush and compaction of other replicas, without which there is no majority.
    pub followers_ms: u64,
}

/// A flush or a compaction that was installed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Work {
    /// Why it was compacted; `None` for a flush.
    pub reason: Option<Reason>,
    /// Whether the sstables were moved to another level without being rewritten.
    pub moved: bool,
    /// Whether the sstables were dropped without being read, because range deletes hid all of their
    /// entries.
    pub dropped: bool,
    /// The input level, or 0 for a flush.
    pub level: u8,
    /// The output level.
    pub output: u8,
    /// Input sstables (a flush: 0).
    pub inputs: u64,
    /// Output sstables.
    pub outputs: u64,
    /// Bytes of the sstables that were read.
    pub read_bytes: u64,
    /// Bytes of the sstables that were written.
    pub written_bytes: u64,
    /// Bytes of the sstables that were moved.
    pub moved_bytes: u64,
    /// Versions that were left out because no reader can want them.
    pub versions_dropped: u64,
    /// Tombstones that were left out because they hid nothing any more.
    pub tombstones_dropped: u64,
    /// Milliseconds that it took, without the manifest.
    pub ms: u64,
}

impl Counters {
    pub fn last_compaction(&self) -> (u64, Option<&Work>) {
        (self.totals.compactions, self.totals.history.last().filter(|work| work.reason.is_some()))
    }

    pub fn note_stall(&self, reason: StallReason, ns: u64) {
        self.stalls[reason as usize].fetch_add(ns, Ordering::Relaxed);
    }

    /// The job of a flush has ended after `ns` nanoseconds.
    pub const fn note_build(&mut self, ns: u64) {
        self.flush_ns += ns;
        self.last_flush_ns = ns;
    }

    /// A compaction was installed.
    pub fn note(&mut self, work: Work) {
        let level = &mut self.levels[usize::from(work.output)];
        level.read_bytes += work.read_bytes;
        level.written_bytes += work.written_bytes;
        level.moved_bytes += work.moved_bytes;
        if work.moved {
            self.totals.tables_moved += work.inputs;
        } else if work.dropped {
            self.totals.tables_dropped += work.inputs;
        } else {
            self.totals.compactions += 1;
        }
        self.totals.versions_dropped += work.versions_dropped;
        self.totals.tombstones_dropped += work.tombstones_dropped;
        self.remember(work);
    }

    /// The sstable of a flush was installed.
    pub fn note_flush(&mut self, sstable: &TableMeta) {
        self.totals.flushes += 1;
        self.totals.flushed_bytes += sstable.bytes;
        self.levels[0].written_bytes += sstable.bytes;
        let ms = self.last_flush_ns / 1_000_000;
        self.remember(Work { outputs: 1, written_bytes: sstable.bytes, ms, ..Work::default() });
    }

    fn remember(&mut self, work: Work) {
        if self.totals.history.len() >= HISTORY {
            self.totals.history.remove(0);
        }
        self.totals.history.push(work);
    }
}

/// One level, for [`EngineStats`].
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize)]
pub struct LevelStats {
    /// Its number.
    pub level: u8,
    /// Sstables in it.
    pub tables: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Versions in them.
    pub entries: u64,
    /// Tombstones among them.
    pub tombstones: u64,
    /// The bytes that it should have; 0 for level 0 and for a level that should be empty.
    pub target_bytes: u64,
    /// The level must be compacted if this is 1 or more.
    pub score: f64,
    /// Bytes that compactions into it read, since the start.
    pub read_bytes: u64,
    /// Bytes that compactions into it wrote; for level 0, flushes.
    pub written_bytes: u64,
    /// Bytes of the sstables that were moved into it.
    pub moved_bytes: u64,
}

/// The engine's numbers at one moment; `STATS` shows it as JSON. Sizes in bytes.
#[derive(Clone, PartialEq, Debug, Default, serde::Serialize)]
pub struct EngineStats {
    /// Index of the last log entry applied.
    pub applied_index: u64,
    /// Its term.
    pub applied_term: u64,
    /// Index of the last log entry whose effects are in sstables.
    pub flushed_index: u64,
    /// The last sequence number.
    pub last_seq: u64,
    /// The oldest sequence number that can be read.
    pub oldest_readable_seq: u64,
    /// Versions in the active memtable.
    pub memtable_entries: u64,
    /// All memory of the active memtable.
    pub memtable_bytes: u64,
    /// Frozen memtables waiting for their flush.
    pub frozen_memtables: u64,
    /// All memory of the frozen memtables.
    pub frozen_bytes: u64,
    /// Memtables that are flushed but still in use by readers.
    pub held_memtables: u64,
    /// All memory of those.
    pub held_memtable_bytes: u64,
    /// Live sstables.
    pub tables: u64,
    /// Bytes of live sstables.
    pub table_bytes: u64,
    /// Versions in live sstables, tombstones included.
    pub table_entries: u64,
    /// Tombstones in live sstables.
    pub table_tombstones: u64,
    /// The block cache.
    pub cache: CacheStats,
    /// Sstables that are open.
    pub open_tables: TableCacheStats,
    /// Range deletes that are live: in a memtable, or needed by an sstable.
    pub range_deletes: u64,
    /// Of these, those in the manifest.
    pub flushed_range_deletes: u64,
    /// Pinned snapshots.
    pub snapshots: u64,
    /// The oldest pinned snapshot.
    pub oldest_snapshot: Option<u64>,
    /// Flushes since the start.
    pub flushes: u64,
    /// Sstable bytes they wrote.
    pub flushed_bytes: u64,
    /// Milliseconds they took to build.
    pub flush_ms: u64,
    /// Versions that they left out because no reader could want them.
    pub versions_dropped: u64,
    /// The state of the flush: `idle`, `building`, `waiting for the manifest`, `installing`,
    /// `waiting for space`, or `failed`.
    pub flush_state: &'static str,
    /// Snapshots pinned to be sent to other replicas.
    pub file_snapshots: u64,
    /// The last log entry in the oldest of them.
    pub oldest_file_snapshot: Option<u64>,
    /// Bytes of the sstables that they hold.
    pub file_snapshot_bytes: u64,
    /// Sstables that are replaced and not yet removed: a snapshot or a read holds them.
    pub obsolete_tables: u64,
    /// Their bytes.
    pub obsolete_bytes: u64,
    /// Snapshots of other replicas installed since the start.
    pub installs: u64,
    /// Snapshots that were refused or did not fit on the disk.
    pub installs_failed: u64,
    /// What the install of a snapshot does: `idle`, `checking`, `waiting for a flush`,
    /// `installing`, or `failed`.
    pub install_state: &'static str,
    /// All levels, including empty ones.
    pub levels: Vec<LevelStats>,
    /// What compaction does: `idle`, `waiting for a pause` of the writers, `running`,
    /// `waiting for the manifest`, `installing`, `waiting for space`, or `failed`.
    pub compaction_state: &'static str,
    /// The running compaction.
    pub compaction: Option<RunningCompaction>,
    /// Whether a requested compaction is not finished.
    pub compaction_asked_for: bool,
    /// Compactions since the start, without those that moved or dropped sstables as they were.
    pub compactions: u64,
    /// Sstables that were moved to another level as they were.
    pub tables_moved: u64,
    /// Sstables that were dropped without being read, because range deletes hid all of their
    /// entries.
    pub tables_dropped: u64,
    /// About how many bytes compactions still have to read and write.
    pub compaction_debt_bytes: u64,
    /// Tombstones that compactions left out because they hid nothing any more.
    pub tombstones_dropped: u64,
    /// Sstables that are excluded from compaction because they cannot be read: number and reason.
    pub unreadable_tables: Vec<(u64, String)>,
    /// How much writers are slowed down, from 0 (not at all) to 1 (writes are refused).
    pub write_pressure: f64,
    /// How long writes were delayed for this reason since the start.
    pub stalls: StallStats,
    /// Gets that had to search sstables, and the effect of the bloom filters.
    pub lookups: LookupStats,
    /// Key and value bytes that were written since the start, or replayed.
    pub user_bytes: u64,
    /// Write amplification: sstable bytes that flushes and compactions have written since the
    /// start, over the user's bytes. The log adds 1, and data in memtables is not included yet.
    /// `None` before the first write.
    pub write_amp: Option<f64>,
    /// Read amplification of gets: the average number of sstables that a get searches, with one
    /// block each. `None` before the first get.
    pub read_amp: Option<f64>,
    /// Read amplification of scans: the number of sorted runs that a scan merges in addition to the
    /// memtables. These are the sstables of level 0 and each deeper level with data.
    pub sorted_runs: u64,
    /// Space amplification: the size of all sstables over the size of the deepest level with data,
    /// which is about the size of the live data, including data that pinned snapshots keep there.
    /// `None` while all sstables are in level 0, because the size of the live data is then unknown.
    pub space_amp: Option<f64>,
    /// The last flushes and compactions, oldest first.
    pub history: Vec<Work>,
    /// Why writes are refused, if they are.
    pub read_only: Option<String>,
}

/// The size of a memtable when it was frozen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FrozenSize {
    /// Versions in it.
    pub entries: u64,
    /// All of its memory.
    pub bytes: u64,
}

impl EngineStats {
    /// The numbers of the shared parts. The background work adds its own.
    pub(super) fn of(cx: &Context, shape: &Shape, lookups: LookupStats) -> Self {
        let Context { counters, versions, .. } = cx;
        let levels: Vec<_> = (0..MAX_LEVELS).map(|level| level_stats(cx, shape, level)).collect();
        let ms = |reason| counters.stalls[reason as usize].load(Ordering::Relaxed) / 1_000_000;
        let mut stats = Self {
            flushed_index: versions.durable().applied.0.0,
            oldest_readable_seq: versions.durable().oldest_readable.0,
            tables: versions.current().len() as u64,
            table_bytes: versions.current().bytes(),
            table_entries: levels.iter().map(|level| level.entries).sum(),
            table_tombstones: levels.iter().map(|level| level.tombstones).sum(),
            cache: cx.dir.cache.blocks().stats(),
            open_tables: cx.dir.cache.stats(),
            range_deletes: cx.range_deletes.all().len() as u64,
            flushed_range_deletes: versions.durable().all_range_deletes().count() as u64,
            flush_ms: counters.flush_ns / 1_000_000,
            levels,
            stalls: StallStats {
                memtables_ms: ms(StallReason::Memtables),
                level0_ms: ms(StallReason::Level0),
                debt_ms: ms(StallReason::Debt),
                space_ms: ms(StallReason::Space),
                followers_ms: ms(StallReason::Followers),
            },
            lookups,
            read_amp: (lookups.found + lookups.missing > 0).then(|| lookups.tables_read()),
            read_only: cx.read_only.clone(),
            ..counters.totals.clone()
        };
        cx.memtables.report(&mut stats);
        cx.history.report(&mut stats);
        cx.unused.report(&mut stats);

        // The amplifications follow from the numbers above.
        let written: u64 = stats.levels.iter().map(|level| level.written_bytes).sum();
        stats.write_amp = (stats.user_bytes > 0).then(|| written as f64 / stats.user_bytes as f64);
        let on_disk = stats.table_bytes + stats.obsolete_bytes;
        let mut below_0 = stats.levels[1..].iter().filter(|level| level.tables > 0);
        stats.sorted_runs = stats.levels[0].tables + below_0.clone().count() as u64;
        stats.space_amp = below_0.next_back().map(|deepest| on_disk as f64 / deepest.bytes as f64);
        stats
    }
}

fn level_stats(cx: &Context, shape: &Shape, level: u8) -> LevelStats {
    let shape = &shape.levels[usize::from(level)];
    let mut stats = LevelStats {
        level,
        tables: shape.tables as u64,
        bytes: shape.bytes,
        target_bytes: shape.target,
        score: shape.score,
        ..cx.counters.levels[usize::from(level)]
    };

    for sstable in cx.versions.current().level(level).iter() {
        stats.entries += sstable.meta.entries;
        stats.tombstones += sstable.meta.deletes;
    }
    stats
}
