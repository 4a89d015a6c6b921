//! Compaction: what it keeps, what it drops, and what it costs.

use super::*;
use crate::compaction::Reason;
use crate::compaction::policy::MAX_GRANDPARENT_TABLES;
use crate::manifest::edit::MAX_LEVELS;
use crate::manifest::version::LiveTable;
use beachdb_env::sim::SimRandom;
use std::collections::BTreeMap;

type Map = BTreeMap<String, String>;

pub(super) fn tiny_rig(seed: u64) -> Rig {
    Rig::with(seed, EngineOptions { compaction: tiny(), block_bytes: 256, ..options() })
}

impl Rig {
    /// Runs compactions until there is nothing to compact.
    pub(super) fn compact_all(&mut self) {
        for _ in 0..10_000 {
            self.settle();
            if !self.engine.start_compaction() {
                self.check_levels();
                return;
            }
        }
        panic!("compaction does not come to an end: {:#?}", self.engine.stats().history);
    }

    /// Deletes and sets what comes, in batches that fit.
    fn write_all(&mut self, ops: &[(String, Option<String>)]) {
        for ops in ops.chunks(500) {
            let ops: Vec<_> = ops.iter().map(|(k, v)| (k.as_str(), v.as_deref())).collect();
            self.write(&ops);
        }
    }

    fn level_sstables(&self) -> Vec<u64> {
        self.engine.stats().levels.iter().map(|l| l.tables).collect()
    }

    /// What the state checks when it is read, and that the version is that state.
    fn check_levels(&self) {
        let mut again = State::default();
        again.apply(&self.durable().to_edit()).unwrap();
        assert_eq!(again, **self.durable());
        let of = |level| {
            let mut numbers: Vec<u64> =
                self.live().level(level).iter().map(|t| t.meta.number).collect();
            numbers.sort_unstable();
            numbers
        };
        for level in 0..MAX_LEVELS {
            let mut said: Vec<u64> = self.durable().level(level).map(|t| t.number).collect();
            said.sort_unstable();
            assert_eq!(of(level), said, "level {level}");
        }
    }

    pub(super) fn sstable_files(&self) -> Vec<String> {
        let names = self.env.disk.list(&self.options.dir).unwrap().into_iter().map(|e| e.name);
        names.filter(|name| name.ends_with(".sst")).collect()
    }
}

fn puts(keys: impl IntoIterator<Item = u32>, value: &str) -> Vec<(String, Option<String>)> {
    keys.into_iter().map(|i| (format!("key{i:05}"), Some(format!("{value}-{i}")))).collect()
}

fn deletes(keys: impl IntoIterator<Item = u32>) -> Vec<(String, Option<String>)> {
    keys.into_iter().map(|i| (format!("key{i:05}"), None)).collect()
}

#[test]
fn what_is_compacted_reads_the_same_and_every_level_gets_its_turn() {
    for seed in beachdb_env::sim::sweep(0..6) {
        let mut rig = tiny_rig(seed);
        let mut random = SimRandom::new(seed);
        let mut model = Map::new();
        let mut pinned = Vec::<(SequenceNumber, Map)>::new();
        let mut levels_seen = [false; MAX_LEVELS as usize];
        for step in 0..220 {
            let context = format!("seed {seed}, step {step}");
            match random.below(20) {
                0..=9 => {
                    let first = random.below(900) as u32;
                    let stride = 1 + random.below(3) as u32;
                    let keys = (0..random.below(60) as u32).map(|i| (first + i * stride) % 1_000);
                    let ops = if random.chance(1, 3) {
                        deletes(keys)
                    } else {
                        puts(keys, &format!("{step}-{}", "x".repeat(random.below(80) as usize)))
                    };
                    for (key, value) in &ops {
                        match value {
                            Some(value) => model.insert(key.clone(), value.clone()),
                            None => model.remove(key),
                        };
                    }
                    rig.write_all(&ops);
                }
                10..=12 => {
                    rig.engine.start_flush();
                    rig.settle();
                }
                13..=15 => {
                    rig.engine.start_compaction();
                    if random.chance(1, 2) {
                        rig.settle();
                    }
                }
                16 => rig.compact_all(),
                17 if pinned.len() < 4 => pinned.push((rig.engine.snapshot(), model.clone())),
                18 if !pinned.is_empty() => {
                    let (seq, _) = pinned.swap_remove(random.below(pinned.len() as u64) as usize);
                    rig.engine.release_snapshot(seq);
                }
                _ if random.chance(1, 6) => {
                    rig.engine.freeze();
                    while rig.engine.start_flush() {
                        rig.settle();
                    }
                    pinned.clear();
                    rig.reopen().unwrap_or_else(|e| panic!("{context}: {e}"));
                }
                _ => rig.engine.compact(b"key00200", Some(b"key00700")),
            }
            for (level, sstables) in rig.level_sstables().into_iter().enumerate() {
                levels_seen[level] |= sstables > 0;
            }
            let expected: Vec<_> = model.clone().into_iter().collect();
            assert_eq!(rig.scan(ScanOptions::default()), expected, "{context}");
            for i in [0, 250, 500, 999] {
                let key = format!("key{i:05}");
                assert_eq!(rig.get(&key), model.get(&key).cloned(), "{context}: {key}");
            }
            for (seq, state) in &pinned {
                let options = ScanOptions { seq: Some(*seq), ..ScanOptions::default() };
                let expected: Vec<_> = state.clone().into_iter().collect();
                assert_eq!(rig.scan(options), expected, "{context}: at {seq}");
            }
        }
        rig.compact_all();
        assert!(levels_seen[1..].iter().filter(|seen| **seen).count() >= 5, "{levels_seen:?}");
    }
}

#[test]
fn tombstones_vanish_and_space_comes_back_without_being_asked_for() {
    let mut rig = tiny_rig(1);
    rig.write_all(&puts(0..3_000, &"v".repeat(50)));
    rig.flush();
    rig.compact_all();
    let full = rig.engine.stats();
    rig.write_all(&deletes(100..3_000));
    rig.flush();
    rig.compact_all();
    let stats = rig.engine.stats();
    assert_eq!(stats.table_tombstones, 0, "{:#?}", stats.levels);
    assert_eq!(stats.table_entries, 100);
    assert!(
        stats.table_bytes < full.table_bytes / 10,
        "{} {}",
        stats.table_bytes,
        full.table_bytes
    );
    rig.settle();
    let on_disk: u64 = rig.sstable_files().len() as u64;
    assert_eq!(on_disk, stats.tables, "the files are gone");
    assert_eq!(rig.scan(ScanOptions::default()).len(), 100);
}

#[test]
fn old_tombstones_get_to_the_bottom_however_few_they_are() {
    let mut rig = tiny_rig(1);
    rig.write_all(&puts(0..1_000, "old"));
    rig.flush();
    rig.compact_all();
    rig.write_all(&deletes([7, 500]));
    // Not enough tombstones in any sstable to be picked for their share.
    rig.write_all(&puts(0..60, "new"));
    rig.flush();
    for round in 0..40 {
        rig.write_all(&puts(2_000..2_100, &format!("later {round}")));
        rig.flush();
        rig.compact_all();
    }
    let stats = rig.engine.stats();
    assert_eq!(stats.table_tombstones, 0, "{:#?}", stats.levels);
    assert_eq!((rig.get("key00007"), rig.get("key00500")), (Some("new-7".into()), None));
}

#[test]
fn a_tombstone_stays_while_a_deeper_level_holds_its_key() {
    let mut rig = tiny_rig(1);
    for half in [0..1_000, 1_000..2_000] {
        rig.write_all(&puts(half, &"deep".repeat(10)));
        rig.flush();
    }
    rig.compact_all();
    let bottom = rig.engine.stats().levels.iter().rposition(|l| l.tables > 0).unwrap();
    assert_eq!(bottom, 6);
    rig.write_all(&deletes(0..2_000));
    rig.flush();
    // Step by step: at no moment may one of them come back.
    for _ in 0..2_000 {
        assert_eq!(rig.scan(ScanOptions::default()), [], "{:#?}", rig.engine.stats().levels);
        if !rig.engine.start_compaction() {
            break;
        }
        rig.settle();
    }
    assert_eq!(rig.engine.stats().table_entries, 0);
}

#[test]
fn what_a_snapshot_sees_survives_every_compaction_and_goes_when_it_is_released() {
    let mut rig = tiny_rig(1);
    rig.write_all(&puts(0..500, "old"));
    let pinned = rig.engine.snapshot();
    rig.write_all(&puts(0..400, "new"));
    rig.write_all(&deletes(400..500));
    rig.flush();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert!(!rig.engine.is_compacting_range());
    let at = ScanOptions { seq: Some(pinned), ..ScanOptions::default() };
    let old = rig.scan(at.clone());
    assert_eq!(old.len(), 500);
    assert!(old.iter().all(|(_, value)| value.starts_with("old")));
    assert_eq!(rig.engine.stats().table_entries, 1_000);
    // Later than the pin, and not pinned: gone as soon as something is dropped for the sake of
    // nobody.
    rig.engine.release_snapshot(pinned);
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert_eq!(rig.engine.stats().table_entries, 400);
    let error = rig.engine.scan(&at).unwrap_err();
    assert!(matches!(error, EngineError::SnapshotTooOld { .. }), "{error}");
    rig.reopen().unwrap();
    assert!(matches!(rig.engine.scan(&at), Err(EngineError::SnapshotTooOld { .. })));
}

/// Versions that were kept for a snapshot are removed after its release, or after a restart,
/// without new writes.
#[test]
fn the_space_of_what_a_snapshot_kept_comes_back_without_being_asked_for() {
    for restart in [false, true] {
        let mut rig = tiny_rig(1);
        rig.write_all(&puts(0..500, "0"));
        let pinned = rig.engine.snapshot();
        for round in 1..4 {
            rig.write_all(&puts(0..500, &format!("{round}")));
            rig.flush();
        }
        rig.engine.compact(b"", None);
        rig.compact_all();
        let held = rig.engine.stats();
        assert_eq!((held.table_entries, held.levels[6].entries), (2_000, 2_000));
        if restart {
            rig.reopen().unwrap();
        } else {
            rig.engine.release_snapshot(pinned);
        }
        rig.compact_all();
        let stats = rig.engine.stats();
        assert_eq!(stats.table_entries, 500, "restart {restart}: {:#?}", stats.history);
        assert_eq!(stats.history.last().unwrap().reason, Some(Reason::Released));
        let left = rig.scan(ScanOptions::default());
        assert!(left.len() == 500 && left.iter().all(|(_, value)| value.starts_with("3-")));
    }
}

/// An sstable that holds no versions for a snapshot is not rewritten after the snapshot's release.
#[test]
fn a_table_that_holds_nothing_for_a_snapshot_is_not_written_again_when_it_is_released() {
    // A range delete that the snapshot does not see has yet to be applied to it: then it is.
    for newer in [false, true] {
        let mut rig = tiny_rig(1);
        rig.write(&[("a", Some("1")), ("b", Some("1")), ("d", Some("1"))]);
        rig.flush();
        rig.delete_range("b", "c");
        let pinned = rig.engine.snapshot();
        if newer {
            rig.delete_range("d", "e");
        }
        rig.write(&[("c", Some("1"))]);
        rig.flush();
        rig.compact_all();
        let before = rig.engine.stats();
        assert_eq!((before.levels[6].tables, before.levels[6].entries), (1, 3));
        rig.engine.release_snapshot(pinned);
        rig.compact_all();
        let after = rig.engine.stats();
        let more = after.compactions - before.compactions;
        assert_eq!(more, u64::from(newer), "{:#?}", after.history);
        let d = if newer { None } else { Some("1") };
        assert_eq!((rig.get("d").as_deref(), rig.engine.range_deletes()), (d, 0));
    }
}

/// The release of a snapshot starts a search for compactions only if the snapshot kept old
/// versions.
#[test]
fn a_snapshot_that_held_nothing_back_has_nobody_look_for_compactions() {
    let compaction = CompactionOptions::default();
    let mut rig = Rig::with(1, EngineOptions { compaction, ..options() });
    let write = |rig: &mut Rig| {
        rig.write(&[("a", Some("1"))]);
        rig.flush();
    };
    // What it waits for is only said when it has looked.
    let looked = "waiting for a pause";
    let state = |rig: &Rig| rig.engine.stats().compaction_state;
    (0..2).for_each(|_| write(&mut rig));
    assert!(!rig.engine.start_compaction());
    let pinned = rig.engine.snapshot();
    rig.engine.release_snapshot(pinned);
    assert_eq!(state(&rig), looked);
    let pinned = rig.engine.snapshot();
    write(&mut rig);
    assert!(!rig.engine.start_compaction());
    assert_eq!(state(&rig), looked);
    rig.engine.release_snapshot(pinned);
    assert_eq!(state(&rig), "idle");
}

#[test]
fn a_read_that_has_begun_goes_on_over_compactions_and_its_files_stay() {
    let mut rig = tiny_rig(1);
    rig.write_all(&puts(0..300, "v"));
    rig.flush();
    let Scan::NeedsDisk(scan) = rig.engine.scan(&ScanOptions::default()).unwrap() else { panic!() };
    let Get::NeedsDisk(get) = rig.engine.get(b"key00007", None).unwrap() else { panic!() };
    let held = rig.sstable_files();
    rig.write_all(&puts(0..300, "w"));
    rig.flush();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert!(rig.engine.stats().obsolete_tables > 0);
    assert!(held.iter().all(|file| rig.sstable_files().contains(file)));
    assert_eq!(&get.run().unwrap().unwrap().1[..], b"v-7");
    let slice = scan.run().unwrap();
    assert!(slice.entries.len() == 300 && slice.entries[5].value == "v-5");
    rig.engine.tick(rig.env.clock.now());
    rig.settle();
    assert_eq!(rig.engine.stats().obsolete_tables, 0);
    assert_eq!(rig.sstable_files().len() as u64, rig.engine.stats().tables);
}

/// One sweep checks a limited number of replaced sstables, and the next one continues after them.
#[test]
fn a_sweep_looks_at_a_bounded_number_of_held_tables_and_the_next_one_at_others() {
    let mut rig = Rig::new(1);
    let sstable = |number| {
        let meta = sstable_meta(1, number, b"a", b"b");
        rig.engine.cx.dir.sstable(&meta)
    };
    let mut held: Vec<_> = (0..1_000).map(sstable).collect();
    rig.engine.cx.unused.retire(held.clone());
    held.truncate(900);
    let left = [(); 4].map(|()| {
        rig.engine.tick(rig.env.clock.now());
        rig.engine.stats().obsolete_tables
    });
    assert_eq!(left, [1_000, 1_000, 1_000, 900]);
}

#[test]
fn an_output_ends_where_it_would_overlap_with_too_much_of_the_level_below() {
    // With this base, level 0 is merged into level 5, above some thirty sstables of level 6.
    let compaction = CompactionOptions { base_bytes: 16 << 10, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, block_bytes: 256, ..options() });
    for half in 0..2 {
        rig.write_all(&puts((0..1_000).filter(|i| i % 2 == half), &"v".repeat(50)));
        rig.flush();
    }
    rig.compact_all();
    // Twenty keys, from the first to the last: by its size their output would be one sstable.
    for value in ["old", "new"].repeat(3) {
        rig.write_all(&puts((0..1_000).step_by(50), value));
        rig.flush();
    }
    rig.compact_all();
    let outputs = rig.live().level(5);
    let below = rig.live().level(6);
    assert_eq!(
        outputs.iter().map(|t| t.meta.entries).sum::<u64>(),
        20,
        "{:?}",
        rig.level_sstables()
    );
    let largest = below.iter().map(|t| t.meta.bytes).max().unwrap();
    // The sstable with the last key is not counted.
    let most = MAX_GRANDPARENT_TABLES * compaction.table_bytes + largest;
    for output in outputs.iter() {
        let meets = |t: &&Arc<LiveTable>| {
            t.meta.largest_key >= output.meta.smallest_key
                && t.meta.smallest_key <= output.meta.largest_key
        };
        let overlap: u64 = below.iter().filter(meets).map(|t| t.meta.bytes).sum();
        assert!(overlap <= most, "{overlap} of {most} bytes: {:?}", rig.level_sstables());
    }
    let all: u64 = below.iter().map(|t| t.meta.bytes).sum();
    assert!(all > 2 * most, "{all} bytes are below, {most} may be: nothing was tried");
}

#[test]
fn the_same_input_makes_the_same_bytes() {
    let sstables = |seed: u64| {
        // The seed decides in which order jobs of different lanes run, and nothing else.
        let mut rig = tiny_rig(seed);
        for round in 0..6 {
            rig.write_all(&puts((0..700).map(|i| i * (round + 1) % 997), &format!("{round}")));
            rig.write_all(&deletes(round * 50..round * 50 + 80));
            rig.flush();
            rig.compact_all();
        }
        let files = rig.durable().tables.values().map(|meta| {
            let path = rig.options.dir.join(manifest::table_file_name(meta.number));
            (meta.clone(), rig.sim.disk.read_file(path).unwrap())
        });
        files.collect::<Vec<_>>()
    };
    let first = sstables(1);
    assert!(first.len() > 5);
    assert!(first == sstables(2), "another seed, other bytes");
}

#[test]
fn keys_that_come_in_order_are_moved_and_never_written_again() {
    let mut rig = tiny_rig(1);
    for round in 0..12 {
        rig.write_all(&puts(round * 100..round * 100 + 100, "in order"));
        rig.flush();
        rig.compact_all();
    }
    let stats = rig.engine.stats();
    assert!(stats.tables_moved >= 10, "{stats:#?}");
    assert_eq!(stats.compactions, 0, "{:#?}", stats.history);
    assert_eq!(rig.scan(ScanOptions::default()).len(), 1_200);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()).len(), 1_200);
}

#[test]
fn a_range_that_is_asked_for_is_compacted_and_the_rest_is_not() {
    let mut rig = Rig::with(1, EngineOptions { block_bytes: 256, ..options() });
    rig.options.compaction.table_bytes = 4 << 10;
    rig.reopen().unwrap();
    rig.write_all(&puts(0..1_000, "1"));
    rig.flush();
    rig.engine.compact(b"", None);
    rig.compact_all();
    rig.write_all(&deletes(0..1_000));
    rig.flush();
    assert!(!rig.engine.start_compaction(), "it is not automatic here");
    let before = rig.engine.stats();
    assert_eq!((before.table_tombstones, before.table_entries), (1_000, 2_000));
    rig.engine.compact(b"key00300", Some(b"key00600"));
    assert!(rig.engine.is_compacting_range());
    rig.compact_all();
    assert!(!rig.engine.is_compacting_range());
    let after = rig.engine.stats();
    assert_eq!(after.table_entries, 0, "level 0 is one table: {:#?}", after.levels);
    rig.write_all(&puts(0..1_000, "2"));
    rig.engine.compact(b"key00300", Some(b"key00600"));
    rig.settle();
    assert!(!rig.engine.start_compaction(), "it waits for the flush");
    rig.flush();
    rig.compact_all();
    assert!(!rig.engine.is_compacting_range());
    assert_eq!(rig.scan(ScanOptions::default()).len(), 1_000);
}

/// A manual compaction includes a range that only the newest of many sstables in level 0 holds.
#[test]
fn a_range_that_only_the_newest_of_many_tables_holds_is_compacted_too() {
    let compaction = CompactionOptions { automatic: false, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, ..options() });
    for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i"] {
        rig.write(&[(key, Some("1"))]);
        rig.flush();
    }
    rig.engine.compact(b"i", None);
    rig.compact_all();
    assert_eq!(rig.level_sstables()[0], 0);
}

/// Manual and automatic compactions take turns, so writes continue during a manual compaction of
/// all sstables.
#[test]
fn writers_go_on_while_everything_is_compacted_that_was_asked_for() {
    let compaction = CompactionOptions { base_bytes: 1 << 20, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, block_bytes: 256, ..options() });
    for half in 0..2 {
        rig.write_all(&puts((0..1_000).filter(|i| i % 2 == half), &"v".repeat(50)));
        rig.flush();
    }
    rig.compact_all();
    assert!(rig.level_sstables()[6] > 20, "{:?}", rig.level_sstables());
    rig.engine.compact(b"", None);
    while rig.engine.start_compaction() {
        rig.settle();
        rig.write(&[("key00000", Some("w")), ("key00999", Some("w"))]);
        rig.flush();
        assert_eq!(rig.engine.write_state(), WriteState::Ok, "{:?}", rig.level_sstables());
    }
    assert!(!rig.engine.is_compacting_range());
}

#[test]
fn flush_and_compaction_share_the_manifest_whoever_is_first() {
    for seed in beachdb_env::sim::sweep(0..20) {
        let mut rig = tiny_rig(seed);
        let mut model = Map::new();
        for round in 0..15_u32 {
            let ops = puts((0..80).map(|i| (i * 7 + round * 13) % 300), &format!("{round}"));
            model.extend(ops.iter().map(|(k, v)| (k.clone(), v.clone().unwrap())));
            rig.write_all(&ops);
            rig.engine.freeze();
            // Both are under way at once; the seed decides which job ends first.
            rig.engine.start_flush();
            rig.engine.start_compaction();
            for _ in 0..3 {
                rig.sim.jobs.run_one();
                for completion in rig.completions() {
                    rig.engine.job_done(completion).unwrap();
                }
                rig.engine.start_compaction();
            }
        }
        while rig.engine.start_flush() || rig.engine.is_flushing() {
            rig.settle();
        }
        rig.compact_all();
        let expected: Vec<_> = model.into_iter().collect();
        assert_eq!(rig.scan(ScanOptions::default()), expected, "seed {seed}");
        rig.reopen().unwrap();
        assert_eq!(rig.scan(ScanOptions::default()), expected, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn a_write_costs_a_bounded_number_of_table_bytes() {
    let compaction =
        CompactionOptions { table_bytes: 16 << 10, base_bytes: 64 << 10, l0_tables: 4, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, block_bytes: 1_024, ..options() });
    let mut random = SimRandom::new(7);
    for _ in 0..150 {
        let keys: Vec<u32> = (0..150).map(|_| random.below(20_000) as u32).collect();
        rig.write_all(&puts(keys, &"v".repeat(90)));
        rig.flush();
        rig.compact_all();
    }
    let stats = rig.engine.stats();
    let written: u64 = stats.levels.iter().map(|l| l.written_bytes).sum();
    let amplification = written as f64 / stats.flushed_bytes as f64;
    println!(
        "{} levels, write amplification {amplification:.2}",
        stats.levels.iter().filter(|l| l.tables > 0).count()
    );
    // Three levels of fan-out 10 are due here; leveled compaction needs half of that for each when
    // keys are random.
    assert!((2.0..16.0).contains(&amplification), "{amplification:.2}: {:#?}", stats.levels);
    let live: u64 =
        rig.scan(ScanOptions::default()).iter().map(|(k, v)| (k.len() + v.len()) as u64).sum();
    let space = stats.table_bytes as f64 / live as f64;
    assert!(space < 1.45, "space amplification {space:.2}");
}

#[test]
fn what_comes_back_from_a_snapshot_of_another_replica_replaces_a_running_compaction() {
    let mut leader = tiny_rig(1);
    leader.write_all(&puts(0..900, "leader"));
    leader.flush();
    leader.compact_all();
    leader.write_all(&puts(100..200, "newer"));
    leader.flush();
    let sent = leader.engine.file_snapshot().unwrap();
    for held in [false, true] {
        let mut rig = tiny_rig(2);
        rig.write(&[("mine", Some("1"))]);
        rig.flush();
        rig.write(&[("mine", Some("2"))]);
        rig.flush();
        rig.sim.jobs.hold(Lane::Compact, held);
        assert!(rig.engine.start_compaction());
        let mut files =
            rig.engine.begin_install(sent.applied(), sent.bytes(), sent.body()).unwrap();
        let (bytes, _) = sent.read(0, sent.bytes() as usize).run().unwrap();
        files.write(0, bytes).run().unwrap();
        rig.engine.install(files);
        rig.settle();
        rig.sim.jobs.hold(Lane::Compact, false);
        rig.settle();
        assert_eq!(rig.engine.stats().installs, 1, "held {held}");
        assert_eq!(rig.scan(ScanOptions::default()), leader.scan(ScanOptions::default()));
        assert_eq!(rig.level_sstables(), leader.level_sstables(), "levels are kept");
        rig.engine.tick(rig.env.clock.now());
        rig.settle();
        assert_eq!(rig.sstable_files().len() as u64, rig.engine.stats().tables, "nothing is left");
        rig.compact_all();
        rig.reopen().unwrap();
        assert_eq!(rig.scan(ScanOptions::default()), leader.scan(ScanOptions::default()));
    }
}

/// A compaction of sstables on both sides of a deeper sstable includes that sstable, because its
/// output must not overlap it.
#[test]
fn tombstones_beside_a_gap_that_a_deeper_table_fills_are_compacted_with_it() {
    let mut rig = tiny_rig(1);
    for _ in 0..2 {
        rig.write(&[("m", Some("1")), ("n", Some("1"))]);
        rig.flush();
    }
    rig.compact_all();
    assert_eq!(rig.level_sstables(), [0, 0, 0, 0, 0, 0, 1]);
    rig.options.compaction.l0_tables = 100;
    rig.reopen().unwrap();
    rig.write(&[("a", Some("1")), ("b", None)]);
    rig.flush();
    rig.write(&[("y", None), ("z", Some("1"))]);
    rig.flush();
    rig.compact_all();
    let keys: Vec<_> = rig.scan(ScanOptions::default()).into_iter().map(|(k, _)| k).collect();
    assert_eq!(keys, ["a", "m", "n", "z"]);
    assert_eq!(rig.engine.stats().table_tombstones, 0);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()).len(), 4);
}

#[test]
fn a_pick_that_is_no_move_has_every_table_between_its_ends() {
    for seed in beachdb_env::sim::sweep(0..8) {
        let mut rig = tiny_rig(seed);
        let mut random = SimRandom::new(seed);
        for step in 0..150 {
            let first = random.below(1_000) as u32;
            let stride = 1 + random.below(40) as u32;
            let keys = (0..1 + random.below(30) as u32).map(|i| (first + i * stride) % 1_300);
            rig.write_all(&if random.chance(1, 2) { deletes(keys) } else { puts(keys, "v") });
            rig.flush();
            let mut view = rig.engine.compaction.picker.view(&rig.engine.cx);
            view.horizon = rig.engine.last_seq();
            if let Some(pick) = view.pick().filter(|pick| !pick.moves) {
                let from = pick.inputs().map(|t| &t.meta.smallest_key).min().unwrap();
                let to = pick.inputs().map(|t| &t.meta.largest_key).max().unwrap();
                for sstable in view.version.level(pick.output).iter() {
                    let meets =
                        *from <= sstable.meta.largest_key && sstable.meta.smallest_key <= *to;
                    let taken = pick.inputs().any(|t| t.meta.number == sstable.meta.number);
                    assert_eq!(meets, taken, "seed {seed}, step {step}: {pick:#?}");
                }
            }
            if random.chance(2, 3) {
                rig.engine.start_compaction();
                rig.settle();
            }
        }
    }
}

/// Directories of versions without compaction have nothing but level 0.
#[test]
fn a_directory_of_a_hundred_tables_in_level_0_takes_writes_at_once_and_is_worked_off_in_steps() {
    let mut rig = Rig::with(1, EngineOptions { block_bytes: 256, ..options() });
    for round in 0..100 {
        rig.write_all(&puts((0..20).map(|i| (i * 31 + round * 7) % 400), &format!("{round}")));
        rig.flush();
    }
    let expected = rig.scan(ScanOptions::default());
    rig.options.compaction = tiny();
    rig.reopen().unwrap();
    assert_eq!(rig.engine.stats().write_pressure, 0.0);
    assert_eq!(rig.engine.write_state(), WriteState::Ok);
    assert!(rig.engine.start_compaction());
    let running = rig.engine.stats().compaction.unwrap();
    assert!(running.inputs <= 8, "{running:?}");
    rig.compact_all();
    assert_eq!(rig.engine.stats().levels[0].tables, 0);
    assert_eq!(rig.scan(ScanOptions::default()), expected);
    assert_eq!(rig.engine.stats().write_pressure, 0.0);
}

#[test]
fn what_a_range_delete_hides_goes_and_internal_rows_stay() {
    let mut rig = tiny_rig(1);
    for half in [0..300, 300..600] {
        rig.write_all(&puts(half, "v"));
        rig.flush();
    }
    rig.compact_all();
    let seq = rig.engine.last_seq().0;
    let delete =
        crate::manifest::edit::RangeDelete { seq, start: Vec::new(), end: b"key00400".to_vec() };
    let cx = &mut rig.engine.cx;
    let mut state = State::clone(cx.versions.durable());
    state.range_deletes.insert(seq, delete);
    cx.range_deletes = range_delete::LiveRangeDeletes::new(&state, false);
    cx.versions.replace(Arc::new(state), cx.versions.current().with(&[], &[]));
    rig.engine.compaction.picker.look_again();
    rig.compact_all();
    assert_eq!(rig.scan(ScanOptions::default()).len(), 200);
    let cleared = |t: &Arc<LiveTable>| {
        t.meta.cleared_to == seq || t.meta.smallest_key >= b"key00400".to_vec()
    };
    assert!(rig.live().tables().all(cleared));
}

/// A node pins for the time of a job only, which holds its sstables anyway: the simulator cannot
/// see this one.
#[cfg(beach_planted)]
#[test]
fn a_planted_compaction_that_ignores_pins_is_caught() {
    use beachdb_base::planted::{Bug, select};
    select(Some(Bug::CompactionIgnoresPins));
    let seen = std::panic::catch_unwind(
        what_a_snapshot_sees_survives_every_compaction_and_goes_when_it_is_released,
    );
    select(None);
    assert!(seen.is_err(), "CompactionIgnoresPins is not caught");
}

#[test]
fn level_0_is_merged_when_nobody_writes_and_not_before() {
    let compaction = CompactionOptions::default();
    let mut rig = Rig::with(3, EngineOptions { compaction, ..options() });
    let tick = |rig: &mut Rig, ns| {
        rig.pass_time(ns);
        rig.compact_all();
        rig.level_sstables()[0]
    };
    for round in 0..3 {
        rig.write_all(&puts((0..600).filter(|i| i % 3 == round), "old"));
        rig.flush();
        assert_eq!(rig.engine.stats().compaction_state, "idle", "it has yet to look what is due");
        assert_eq!(tick(&mut rig, 900_000_000), u64::from(round) + 1, "somebody writes");
    }
    assert_eq!(rig.engine.stats().compaction_state, "waiting for a pause");
    assert!(!rig.engine.is_quiet());
    let wakeup = rig.engine.next_wakeup().expect("it wants to look again");
    let wait = wakeup.since(rig.env.clock.now());
    assert_eq!(tick(&mut rig, wait - 1), 3);
    assert_eq!(tick(&mut rig, 1), 0, "nobody does any more");
    assert_eq!(rig.engine.stats().history.last().unwrap().reason, Some(Reason::Quiet));
    assert_eq!((rig.engine.next_wakeup(), rig.engine.stats().compaction_state), (None, "idle"));
    assert_eq!(rig.get("key00007").as_deref(), Some("old-7"));

    // Little of level 0 over much below is not worth it.
    for _ in 0..2 {
        rig.write(&[("key00000", Some("a")), ("key00599", Some("b"))]);
        assert!(!rig.engine.is_quiet() && rig.engine.next_wakeup().is_some());
        rig.flush();
    }
    assert_eq!((tick(&mut rig, 1), tick(&mut rig, 2_000_000_000)), (2, 2));
    assert_eq!((rig.engine.next_wakeup(), rig.engine.stats().compaction_state), (None, "idle"));
}

#[test]
fn level_0_waits_until_it_is_as_large_as_what_it_is_merged_with_but_not_for_ever() {
    let mut rig =
        Rig::with(4, EngineOptions { compaction: CompactionOptions::default(), ..options() });
    let mut compacted_at = Vec::new();
    let mut round = 0;
    while compacted_at.len() < 5 {
        rig.write_all(&puts((0..300).map(|i| i * 100 + round), "value"));
        rig.flush();
        let sstables = rig.level_sstables()[0];
        rig.compact_all();
        if rig.level_sstables()[0] == 0 {
            compacted_at.push(sstables);
        }
        round += 1;
    }
    assert_eq!(compacted_at, [4, 4, 8, 12, 12]);
}

#[test]
fn small_level_0_rewrites_no_large_level() {
    let compaction = CompactionOptions { base_bytes: 1 << 30, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, ..options() });
    let mut write = |keys: Vec<_>| {
        rig.write_all(&puts(keys, &"v".repeat(50)));
        rig.flush();
        rig.compact_all();
        let bottom = rig.live().level(6).iter().map(|it| it.meta.number).collect::<Vec<_>>();
        (rig.level_sstables(), bottom)
    };
    write((0..4_000).step_by(2).collect());
    let (_, large) = write((1..4_000).step_by(2).collect());

    for n in 0..30 {
        let (levels, bottom) = write(vec![n, 3_999 - n]);
        assert!(levels[0] < 6 && bottom == large, "{n}: {levels:?}");
    }

    // The level above passes its data on once that is worth the cost.
    assert!((30..1_000).any(|n| write(vec![n, 3_999 - n]).1 != large));
}

/// A compaction uses few file numbers beyond those of its sstables, because the numbers are
/// limited.
#[test]
fn compactions_use_up_few_file_numbers() {
    let mut rig = tiny_rig(3);
    for round in 0..30 {
        rig.write_all(&puts((0..300).map(|i| (i * 7 + round * 13) % 900), &"v".repeat(30)));
        rig.flush();
        rig.compact_all();
    }
    let stats = rig.engine.stats();
    let edits = stats.flushes + stats.compactions + stats.tables_moved;
    let sstables: u64 =
        stats.levels.iter().map(|level| level.written_bytes).sum::<u64>() / (1 << 10);
    let most = 2 * (edits + sstables) + 1_024;
    assert!(stats.compactions > 30, "{stats:#?}");
    assert!(
        rig.engine.cx.versions.next_file() < most,
        "{} numbers, {edits} edits",
        rig.engine.cx.versions.next_file()
    );
}

/// Guarantee: B5
#[test]
fn a_check_that_takes_long_holds_no_more_than_the_table_that_it_reads() {
    let mut rig = tiny_rig(4);
    for round in 0..3 {
        rig.write_all(&puts((round..1_000).step_by(2), &"v".repeat(50)));
        rig.flush();
        rig.compact_all();
    }
    let before = rig.engine.stats().tables;
    let mut scrub = rig.engine.scrub(None);
    while scrub.report().tables < 2 {
        assert!(!scrub.step(100));
    }
    // In the middle of the third.
    assert!(!scrub.step(100));
    rig.engine.compact(b"", None);
    rig.compact_all();
    rig.settle();
    let live = rig.engine.stats().tables;
    let files = rig.sstable_files().len() as u64;
    assert!(files <= live + 1, "{files} files, {live} tables");
    let report = scrub.run();
    assert_eq!((report.damaged, &report.faults[..]), (0, &[][..]));
    assert_eq!((report.tables, report.replaced), (3, before - 3), "{report:?}");
}

#[test]
fn a_check_tells_a_table_that_was_just_replaced_from_one_that_is_missing() {
    let mut rig = Rig::new(1);
    for key in ["a", "b", "c"] {
        rig.write(&[(key, Some("1"))]);
        rig.flush();
    }
    let of_dir = Scrub::of_dir(Arc::clone(&rig.env.disk), rig.options.dir.clone()).unwrap();
    let report = of_dir.run();
    assert_eq!((report.tables, report.damaged), (3, 0), "{report:?}");
    let scrub = rig.engine.scrub(None);
    let sstables: Vec<_> = rig.live().tables().cloned().collect();
    for sstable in &sstables[..2] {
        let path = rig.options.dir.join(manifest::table_file_name(sstable.meta.number));
        rig.env.disk.remove(&path).unwrap();
    }
    // As when its last reader has gone, and its file with it.
    sstables[0].give_up();
    let report = scrub.run();
    assert_eq!((report.tables, report.replaced, report.damaged), (1, 1, 1), "{report:?}");
}

#[test]
fn the_cache_forgets_tables_that_are_gone() {
    let mut rig = tiny_rig(1);
    rig.write(&[("a", Some("1"))]);
    rig.flush();
    assert_eq!(rig.get("a").as_deref(), Some("1"));
    assert_eq!(rig.engine.stats().cache.blocks, 1);
    rig.engine.compact(b"", None);
    rig.compact_all();
    rig.settle();
    let stats = rig.engine.stats();
    assert_eq!((stats.compactions, stats.cache.blocks), (1, 0), "{:#?}", stats.history);
}
