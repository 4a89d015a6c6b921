//! The picture of a node's LSM tree that `stats` draws from its STATS.
//!
//! Each level is a box. Its width is the logarithm of the level's size. It is filled by the level's
//! score, and compaction starts at 1. Figures that an older node lacks are left out or shown as
//! `-`.

use beachdb_proto::documents::{Cache, Engine, Level, Lookups, Stalls, Stats, Work};
use beachdb_terminal::text::{columns, or_dash, size};
use std::fmt::Write;

/// Widest box, without its borders.
const WIDTH: usize = 30;
/// Flushes and compactions shown.
const HISTORY: usize = 8;

/// The figures of the engine, for people.
#[must_use]
pub fn picture(stats: &Stats) -> String {
    let engine = &stats.engine;
    let mut out = levels(engine);
    out.push('\n');
    let lines = [
        ("compaction", compaction(engine)),
        ("write amp", write_amp(engine)),
        ("read amp", read_amp(engine)),
        ("space amp", space_amp(engine)),
        ("contents", or_dash(engine.space.map(contents))),
        ("filters", or_dash(engine.lookups.as_ref().map(filters))),
        ("cache", or_dash(engine.cache.as_ref().map(cache))),
        ("writers", writers(stats)),
    ];
    for (name, line) in lines {
        writeln!(out, "{name:<11} {line}").expect("a string takes everything");
    }
    if !engine.history.is_empty() {
        out += &format!("\n{}", history(engine));
    }
    out
}

/// With two decimals.
fn ratio(ratio: Option<f64>) -> String {
    or_dash(ratio.map(|ratio| format!("{ratio:.2}")))
}

/// A size, or `-` for 0.
fn size_or_dash(bytes: u64) -> String {
    or_dash((bytes > 0).then(|| size(bytes)))
}

fn percent(part: u64, all: u64) -> String {
    format!("{:.1} %", 100.0 * part as f64 / all.max(1) as f64)
}

/// Memtables and levels, the newest data first.
fn levels(engine: &Engine) -> String {
    let is_used = |level: &&Level| level.tables > 0 || level.level == 0;
    let used: Vec<&Level> = engine.levels.iter().filter(is_used).collect();
    let in_memory =
        engine.memtable_bytes.zip(engine.frozen_bytes).map(|(active, frozen)| active + frozen);
    let sizes = used.iter().map(|level| level.bytes).chain(in_memory);
    let most = log2(sizes.max().unwrap_or(0));
    let width = |bytes: u64| match bytes {
        0 => 0,
        // Even, so that all have the same middle.
        _ => ((log2(bytes) / most * WIDTH as f64) as usize).max(2) / 2 * 2,
    };
    let head = ["", "", "SSTABLES", "BYTES", "TARGET", "SCORE"].map(str::to_owned).to_vec();

    let mut rows = vec![
        head,
        vec![
            "memtables".to_owned(),
            boxed(&"~".repeat(in_memory.map_or(0, width))),
            or_dash(engine.frozen_memtables.map(|frozen| frozen + 1)),
            or_dash(in_memory.map(size)),
            "-".to_owned(),
            "-".to_owned(),
        ],
    ];
    for level in used {
        let score = level.score.unwrap_or(0.0);
        let width = width(level.bytes);
        let full = ((width as f64 * score).round() as usize).min(width);

        rows.push(vec![
            format!("level {}", level.level),
            boxed(&("#".repeat(full) + &".".repeat(width - full))),
            level.tables.to_string(),
            size(level.bytes),
            size_or_dash(level.target_bytes),
            format!("{score:.2}"),
        ]);
    }
    columns(&rows, 2)
}

fn log2(bytes: u64) -> f64 {
    // From 1 KiB on: what is smaller is as good as nothing.
    (bytes as f64 / 1024.0 + 1.0).log2().max(1.0)
}

/// In the middle of a column.
fn boxed(inside: &str) -> String {
    format!("{:^width$}", format!("[{inside}]"), width = WIDTH + 2)
}

fn compaction(engine: &Engine) -> String {
    let state = or_dash(engine.compaction_state.as_ref());
    let debt = or_dash(engine.compaction_debt_bytes.map(size));
    let now = match &engine.compaction {
        None => state,
        Some(running) => {
            let bytes = running.input_bytes;
            // `merged_bytes` counts keys and values, which may exceed the compressed sstables.
            let done = running.merged_bytes.min(bytes);
            format!(
                "{state}: level {} to {} ({}), {} sstables, {}, {} merged",
                running.level,
                running.output,
                or_dash(running.reason.as_ref()).replace('_', " "),
                running.inputs,
                size(bytes),
                percent(done, bytes),
            )
        }
    };
    format!("{now}; debt {debt}")
}

fn write_amp(engine: &Engine) -> String {
    let users = or_dash(engine.user_bytes.map(size));
    format!(
        "{}: sstable bytes written for each byte from clients ({users}); the log adds one more",
        ratio(engine.write_amp)
    )
}

fn read_amp(engine: &Engine) -> String {
    let tables = ratio(engine.read_amp);
    let runs = or_dash(engine.sorted_runs);
    format!("{tables} sstables read per get, {runs} sorted runs merged per scan")
}

fn space_amp(engine: &Engine) -> String {
    format!(
        "{}: bytes on disk for each byte in the last level; {} in obsolete sstables",
        ratio(engine.space_amp),
        or_dash(engine.obsolete_bytes.map(size)),
    )
}

/// The estimated bytes of each kind of data.
pub(super) fn contents(space: beachdb_base::usage::Space) -> String {
    space.kinds().map(|(kind, bytes)| format!("{kind} {}", size(bytes))).join(", ")
}

fn filters(lookups: &Lookups) -> String {
    let Lookups { filtered, false_positives: passed, .. } = *lookups;
    format!(
        "{filtered} sstable reads avoided; {passed} false positives ({})",
        percent(passed, filtered + passed),
    )
}

fn cache(cache: &Cache) -> String {
    let Cache { hits, misses, .. } = *cache;
    format!(
        "{} hits in {} block reads; {} of blocks, {} of indexes and filters, capacity {}",
        percent(hits, hits + misses),
        hits + misses,
        size(cache.bytes),
        size(cache.charged),
        size(cache.capacity),
    )
}

fn writers(stats: &Stats) -> String {
    let engine = &stats.engine;
    let pressure = ratio(engine.write_pressure);
    let ms = |reason: fn(&Stalls) -> u64| or_dash(engine.stalls.as_ref().map(reason));
    let mut line = format!(
        "pressure {pressure}; delayed {} ms by memtables, {} ms by level 0, {} ms by debt, {} ms by disk space, {} ms by followers",
        ms(|stalls| stalls.memtables_ms),
        ms(|stalls| stalls.level0_ms),
        ms(|stalls| stalls.debt_ms),
        ms(|stalls| stalls.space_ms),
        ms(|stalls| stalls.followers_ms),
    );
    if let Some(busy) = stats.requests.as_ref().map(|requests| requests.busy) {
        write!(line, "; {busy} requests BUSY").expect("a string takes everything");
    }
    if let Some(reason) = &engine.read_only {
        write!(line, "; puts refused: {reason}").expect("a string takes everything");
    }
    line
}

/// The last flushes and compactions, the newest last.
fn history(engine: &Engine) -> String {
    let all = &engine.history;
    let head = ["LAST", "WHY", "SSTABLES", "READ", "WRITTEN", "MS"].map(str::to_owned).to_vec();
    let mut rows = vec![head];
    for work in &all[all.len().saturating_sub(HISTORY)..] {
        let Work { level, output, inputs, outputs, .. } = work;
        let (what, tables) = match work.reason {
            None => ("flush".to_owned(), format!("{outputs}")),
            _ if work.moved => (format!("move {level} > {output}"), format!("{inputs}")),
            _ if work.dropped => (format!("drop {level}"), format!("{inputs}")),
            _ => (format!("compaction {level} > {output}"), format!("{inputs} > {outputs}")),
        };
        rows.push(vec![
            what,
            or_dash(work.reason.as_ref()).replace('_', " "),
            tables,
            size_or_dash(work.read_bytes),
            size_or_dash(work.written_bytes),
            work.ms.to_string(),
        ]);
    }
    columns(&rows, 2)
}

#[cfg(test)]
mod tests {
    use super::picture;
    use beachdb_engine::compaction::Reason;
    use beachdb_engine::{
        EngineStats, LevelStats, LookupStats, RunningCompaction, StallStats, Work,
    };
    use beachdb_sstable::CacheStats;
    use serde_json::{Value, json};

    fn level(level: u8, tables: u64, bytes: u64, target_bytes: u64, score: f64) -> LevelStats {
        LevelStats { level, tables, bytes, target_bytes, score, ..LevelStats::default() }
    }

    fn work(
        reason: Option<Reason>,
        (level, output): (u8, u8),
        (inputs, outputs): (u64, u64),
    ) -> Work {
        let read_bytes = inputs * (60 << 20);
        let written_bytes = outputs * (64 << 20);
        Work {
            reason,
            moved: false,
            dropped: false,
            level,
            output,
            inputs,
            outputs,
            read_bytes,
            written_bytes,
            moved_bytes: 0,
            versions_dropped: 0,
            tombstones_dropped: 0,
            ms: 100 * (inputs + outputs),
        }
    }

    fn stats(engine: &EngineStats) -> Value {
        json!({"schema": 1, "engine": engine, "requests": {"busy": 17, "busy_by_reason": {}}})
    }

    /// As a busy node has them.
    fn busy() -> EngineStats {
        let moved = Work {
            moved: true,
            read_bytes: 0,
            written_bytes: 0,
            moved_bytes: 60 << 20,
            ms: 0,
            ..work(Some(Reason::Score), (4, 5), (1, 1))
        };
        let mut history = vec![work(None, (0, 0), (0, 1)); 9];
        history.extend([
            work(Some(Reason::Score), (0, 4), (5, 6)),
            moved,
            work(Some(Reason::RangeDelete), (6, 6), (2, 0)),
            work(None, (0, 0), (0, 1)),
        ]);
        EngineStats {
            memtable_bytes: 13 << 20,
            frozen_memtables: 1,
            frozen_bytes: 64 << 20,
            levels: vec![
                level(0, 6, 350 << 20, 0, 1.5),
                level(1, 0, 0, 0, 0.0),
                level(2, 0, 0, 0, 0.0),
                level(3, 0, 0, 0, 0.0),
                level(4, 4, 210 << 20, 300 << 20, 0.7),
                level(5, 44, 2_800 << 20, 3_000 << 20, 0.93),
                level(6, 470, 30_000 << 20, 30_000 << 20, 0.25),
            ],
            compaction_state: "running",
            compaction: Some(RunningCompaction {
                reason: Some(Reason::Score),
                level: 0,
                output: 4,
                inputs: 8,
                input_bytes: 500 << 20,
                merged_bytes: 185 << 20,
            }),
            compaction_debt_bytes: 1_300 << 20,
            write_pressure: 0.125,
            stalls: StallStats { level0_ms: 1_200, debt_ms: 75, ..StallStats::default() },
            lookups: LookupStats {
                found: 900_000,
                missing: 100_000,
                filtered: 2_000_000,
                false_positives: 16_000,
            },
            user_bytes: 40_000 << 20,
            write_amp: Some(6.314),
            read_amp: Some(0.916),
            sorted_runs: 9,
            space_amp: Some(1.112),
            obsolete_bytes: 60 << 20,
            cache: CacheStats {
                capacity: 1 << 30,
                bytes: 900 << 20,
                charged: 100 << 20,
                hits: 980,
                misses: 20,
                ..CacheStats::default()
            },
            history,
            ..EngineStats::default()
        }
    }

    /// Compares with a golden file; `BEACH_BLESS=1` rewrites it.
    #[expect(clippy::disallowed_methods, reason = "a test rewrites its golden file directly")]
    fn golden(name: &str, document: &Value) {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/beachctl")
            .join(name);
        let found = picture(&serde_json::from_value(document.clone()).unwrap());
        if std::env::var_os("BEACH_BLESS").is_some() {
            std::fs::write(&path, &found).unwrap();
        }
        let expected = std::fs::read_to_string(&path).unwrap();
        assert_eq!(found, expected, "{}", path.display());
    }

    #[test]
    fn a_busy_tree_a_new_one_and_that_of_an_older_node_are_drawn() {
        golden("stats_busy.txt", &stats(&busy()));
        let new = EngineStats {
            levels: (0..7).map(|l| level(l, 0, 0, 0, 0.0)).collect(),
            compaction_state: "idle",
            ..EngineStats::default()
        };
        golden("stats_new.txt", &stats(&new));
        let mut older =
            stats(&EngineStats { read_only: Some("the disk is full".into()), ..busy() });
        for added_since in
            ["stalls", "lookups", "user_bytes", "write_amp", "read_amp", "sorted_runs", "space_amp"]
        {
            older["engine"].as_object_mut().unwrap().remove(added_since).unwrap();
        }
        golden("stats_of_an_older_node.txt", &older);
    }
}
