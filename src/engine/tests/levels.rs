//! Which sstables are asked for a key, and which for a range.

use super::*;
use crate::manifest::version::LiveTable;
use beachdb_sstable::BlockCache;
use std::path::Path;

/// Of sstables with these numbers, levels, and first and last keys. There are no files behind them.
fn version_of(sstables: &[(u64, u8, &str, &str)]) -> Version {
    let (env, _sim) = sim::env(1);
    let cache = TableCache::new(env.disk, BlockCache::new(0), 1);
    let sstables = sstables.iter().map(|&(number, level, smallest, largest)| {
        let meta = sstable_meta(level, number, smallest.as_bytes(), largest.as_bytes());
        Arc::new(LiveTable::new(&cache, Path::new("db"), &meta))
    });
    Version::new(sstables)
}

#[test]
fn a_key_is_looked_for_in_the_tables_around_it_newest_first() {
    let version = version_of(&[
        (1, 6, "a", "f"),
        (2, 6, "h", "m"),
        (3, 2, "c", "k"),
        (4, 0, "b", "h"),
        (5, 0, "d", "z"),
    ]);
    for (key, numbers) in [
        ("a", &[1_u64][..]),
        ("f", &[5, 4, 3, 1]),
        ("g", &[5, 4, 3]),
        ("h", &[5, 4, 3, 2]),
        ("m", &[5, 2]),
        ("z", &[5]),
        ("zz", &[]),
    ] {
        let found: Vec<u64> = version.around(key.as_bytes()).map(|t| t.meta.number).collect();
        assert_eq!(found, numbers, "{key}");
    }
}

#[test]
fn a_range_meets_the_tables_of_a_level_that_may_hold_a_key_of_it() {
    let version = version_of(&[(1, 3, "c", "e"), (2, 3, "g", "g"), (3, 3, "m", "p")]);
    for (start, end, sstables) in [
        ("", None, 0..3),
        ("e", None, 0..3),
        ("e\0", None, 1..3),
        ("g", Some("m"), 1..2),
        ("g", Some("m\0"), 1..3),
        ("h", Some("i"), 2..2),
        ("q", None, 3..3),
    ] {
        let found = version.overlapping(3, start.as_bytes(), end.map(str::as_bytes));
        assert_eq!(found, sstables, "{start:?}..{end:?}");
    }
}

#[test]
fn a_scan_beside_all_tables_is_answered_from_memory() {
    let mut rig = Rig::new(1);
    rig.write(&[("b", Some("1")), ("c", Some("1"))]);
    rig.flush();
    rig.write(&[("a", Some("2")), ("d", Some("2"))]);
    for (start, end, key) in [("a", "b", "a"), ("c\0", "e", "d")] {
        let end = Some(end.into());
        let options = ScanOptions { start: start.into(), end, ..ScanOptions::default() };
        let Scan::Done(slice) = rig.engine.scan(&options).unwrap() else {
            panic!("no table holds a key of {options:?}")
        };
        assert_eq!((slice.entries.len(), &slice.entries[0].key[..]), (1, key.as_bytes()));
    }
}

#[test]
fn small_flushes_of_ascending_keys_leave_few_tables() {
    // The second size puts the base level above the bottom.
    for base_bytes in [1 << 30, 1 << 20] {
        let compaction = CompactionOptions { base_bytes, ..CompactionOptions::default() };
        let mut rig = Rig::with(1, EngineOptions { compaction, ..options() });
        for n in 0..300 {
            let value = "v".repeat(if n < 4 { 1 << 20 } else { 100 });
            rig.write(&[(&format!("q/{n:03}"), Some(&value))]);
            rig.flush();
            while rig.engine.start_compaction() {
                rig.settle();
            }
            assert!(rig.live().len() < 25, "{} tables after {n} flushes", rig.live().len());
        }
        rig.reopen().unwrap();
        assert_eq!(rig.scan(ScanOptions::default()).len(), 300);
    }
}
