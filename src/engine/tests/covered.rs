//! Sstables of which range deletes hide everything go by an edit, and range deletes that newer ones
//! cover are forgotten.

use super::compaction::tiny_rig;
use super::*;
use crate::compaction::policy::MAX_COVERED_TABLES;
use beachdb_env::sim::{FailKind, OpKind};

const KEYS: usize = 1_000;
const VALUE: &str = "a value of some length";

/// `KEYS` keys in many sstables, all of them compacted.
fn filled(seed: u64) -> Rig {
    let mut rig = tiny_rig(seed);
    // Two sstables that overlap, so that they are merged into many.
    write(&mut rig, (0..KEYS).step_by(2), VALUE);
    write(&mut rig, (1..KEYS).step_by(2), VALUE);
    rig.compact_all();
    assert!(rig.live().len() > 10);
    rig
}

fn write(rig: &mut Rig, keys: impl IntoIterator<Item = usize>, value: &str) {
    let keys: Vec<_> = keys.into_iter().map(|i| format!("key{i:05}")).collect();
    for keys in keys.chunks(500) {
        let ops: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(value))).collect();
        rig.write(&ops);
    }
    rig.flush();
}

/// No sstable can be opened, read, or written from now on.
fn break_sstables(rig: &Rig) {
    for op in [OpKind::Open, OpKind::Create, OpKind::Read, OpKind::Write, OpKind::Stat] {
        fail_always(&rig.sim.disk, op, ".sst", FailKind::Eio);
    }
}

/// Guarantee: X3
#[test]
fn tables_that_range_deletes_cover_go_without_a_read_or_a_write() {
    let mut rig = filled(1);
    let before = rig.engine.stats();
    // Only both together cover the sstable between them.
    rig.delete_range("", "key00500");
    rig.delete_range("key00500", "");
    rig.flush();
    break_sstables(&rig);
    rig.compact_all();
    let stats = rig.engine.stats();
    assert_eq!((stats.tables, stats.tables_dropped), (0, before.tables), "{:#?}", stats.history);
    assert_eq!(stats.compactions, before.compactions);
    assert_eq!(stats.range_deletes, 0, "nobody needs them any more");
    assert_eq!(rig.sstable_files(), [""; 0], "the space is back");
    rig.reopen().unwrap();
    assert_eq!((rig.scan(ScanOptions::default()).len(), rig.engine.stats().tables), (0, 0));
}

/// One edit removes a limited number of covered sstables, so that it needs little space and little
/// time.
#[test]
fn an_edit_takes_a_few_covered_tables_away() {
    let mut rig = tiny_rig(8);
    let value = VALUE.repeat(10);
    write(&mut rig, (0..KEYS).step_by(2), &value);
    write(&mut rig, (1..KEYS).step_by(2), &value);
    rig.compact_all();
    rig.delete_range("", "");
    rig.flush();
    let mut most = 0;
    while rig.engine.start_compaction() {
        let before = rig.live().len();
        rig.settle();
        most = most.max(before - rig.live().len());
    }
    assert_eq!((most, rig.live().len()), (MAX_COVERED_TABLES, 0));
}

/// Guarantee: X3
#[test]
fn only_what_is_covered_and_older_goes_so() {
    let mut rig = filled(2);
    rig.delete_range("key00100", "key00900");
    // These are newer, in sstables that the range covers too.
    write(&mut rig, 300..310, "new");
    let expected: Vec<_> = (0..KEYS)
        .filter(|i| !(100..900).contains(i) || (300..310).contains(i))
        .map(|i| {
            (format!("key{i:05}"), if (300..310).contains(&i) { "new" } else { VALUE }.to_owned())
        })
        .collect();
    for _ in 0..200 {
        assert_eq!(rig.scan(ScanOptions::default()), expected);
        if !rig.engine.start_compaction() {
            break;
        }
        rig.settle();
    }
    let stats = rig.engine.stats();
    assert!(stats.tables_dropped > 8, "{:#?}", stats.history);
    assert_eq!((stats.range_deletes, stats.table_entries), (0, expected.len() as u64));
}

/// Guarantee: X3
#[test]
fn a_snapshot_keeps_covered_tables_and_reads_below_are_refused_once_they_are_gone() {
    let mut rig = filled(3);
    let pinned = rig.engine.snapshot();
    let Scan::NeedsDisk(begun) = rig.engine.scan(&ScanOptions::default()).unwrap() else {
        panic!()
    };
    let sent = rig.engine.file_snapshot().unwrap();
    rig.delete_range("", "");
    rig.flush();
    rig.compact_all();
    assert_eq!(rig.engine.stats().tables_dropped, 0);
    let at = ScanOptions { seq: Some(pinned), ..ScanOptions::default() };
    assert_eq!(rig.scan(at.clone()).len(), KEYS);
    rig.engine.release_snapshot(pinned);
    rig.compact_all();
    assert_eq!(rig.engine.stats().tables, 0);
    // Of the state on the disk, and so before any file was removed.
    assert!(rig.durable().oldest_readable > pinned);
    let too_old =
        |rig: &Rig| matches!(rig.engine.scan(&at), Err(EngineError::SnapshotTooOld { .. }));
    assert!(too_old(&rig));
    // A read that had begun and a replica that is being sent the sstables still have their files.
    assert!(!begun.run().unwrap().entries.is_empty());
    let mut replica = tiny_rig(4);
    let mut files =
        replica.engine.begin_install(sent.applied(), sent.bytes(), sent.body()).unwrap();
    files.write(0, sent.read(0, sent.bytes() as usize).run().unwrap().0).run().unwrap();
    replica.engine.install(files);
    replica.settle();
    assert_eq!(replica.scan(ScanOptions::default()).len(), KEYS);
    drop(sent);
    rig.engine.tick(rig.env.clock.now());
    rig.settle();
    assert_eq!(rig.sstable_files(), [""; 0]);
    rig.reopen().unwrap();
    assert!(too_old(&rig));
}

/// Guarantee: X3
#[test]
fn a_damaged_table_can_be_got_rid_of_by_deleting_its_range() {
    let mut rig = filled(5);
    let number = rig.live().tables().next().unwrap().meta.number;
    rig.sim.disk.flip(rig.options.dir.join(manifest::table_file_name(number)), 100, 1);
    rig.reopen().unwrap();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert_eq!(rig.engine.stats().unreadable_tables.len(), 1);
    rig.delete_range("", "");
    rig.flush();
    rig.compact_all();
    assert_eq!((rig.engine.stats().tables, rig.engine.stats().unreadable_tables), (0, vec![]));
}

/// Guarantee: X3
#[test]
fn a_range_delete_brings_space_back_on_a_disk_that_has_none_for_a_compaction() {
    let mut rig = filled(6);
    // Each sstable keeps live keys. Dropping an sstable without any would need no space.
    for first in 0..3 {
        write(&mut rig, (first..KEYS).step_by(4), "w");
    }
    // A manifest may still grow by a block.
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes() + 4_096));
    while rig.engine.start_compaction() {
        rig.settle();
    }
    assert!(rig.engine.compaction_waits());
    rig.delete_range("", "");
    rig.flush();
    // No time has passed.
    assert!(rig.engine.start_compaction());
    rig.compact_all();
    assert_eq!((rig.engine.stats().tables, rig.sstable_files().len()), (0, 0));
}

/// Guarantee: X2
#[test]
fn a_range_delete_that_newer_ones_cover_is_forgotten_unless_a_snapshot_is_between() {
    let mut rig = Rig::new(7);
    rig.write(&[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]);
    rig.flush();
    for _ in 0..5 {
        rig.delete_range("a", "c");
    }
    rig.flush();
    assert_eq!(rig.engine.range_deletes(), 1, "the last of them is enough");
    let pinned = rig.engine.snapshot();
    rig.delete_range("a", "b");
    rig.delete_range("b", "z");
    rig.flush();
    assert_eq!(rig.engine.range_deletes(), 3);
    let at_pin = |rig: &Rig| ["a", "c"].map(|key| rig.try_get(key, Some(pinned.0)));
    assert!(matches!(at_pin(&rig), [Ok(None), Ok(Some(_))]));
    rig.engine.release_snapshot(pinned);
    rig.write(&[("d", Some("1"))]);
    rig.flush();
    assert_eq!(rig.engine.range_deletes(), 2, "both together cover the first");
    // Not a wrong answer: without the first, "a" would be there.
    assert!(matches!(at_pin(&rig), [Err(EngineError::SnapshotTooOld { .. }), Err(_)]));
    rig.reopen().unwrap();
    assert!(matches!(at_pin(&rig), [Err(EngineError::SnapshotTooOld { .. }), Err(_)]));
    assert_eq!(rig.scan(ScanOptions::default()), [("d".to_owned(), "1".to_owned())]);
}
