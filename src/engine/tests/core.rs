//! Apply, get, scan, flush, snapshots, reopening.

use super::*;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_env::sim::{FailKind, OpKind};
use std::path::PathBuf;

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect()
}

#[test]
fn reads_merge_memtables_and_tables_newest_first() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", Some("1")), ("c", Some("1")), ("d", Some("1"))]);
    assert_eq!(rig.flush(), [LogIndex(1)]);
    rig.write(&[("b", Some("2")), ("c", None)]);
    rig.flush();
    rig.write(&[("d", None), ("e", Some("3"))]);
    rig.engine.freeze();
    rig.write(&[("a", Some("4"))]);
    let expected = pairs(&[("a", "4"), ("b", "2"), ("e", "3")]);
    assert_eq!(rig.scan(ScanOptions::default()), expected);
    assert_eq!(rig.get("a").as_deref(), Some("4"));
    assert_eq!(rig.get("b").as_deref(), Some("2"));
    for gone in ["c", "d", "x"] {
        assert_eq!(rig.get(gone), None, "{gone}");
    }
    assert_eq!(rig.engine.stats().tables, 2);
    rig.flush();
    rig.flush();
    assert!(rig.engine.is_flushed());
    assert_eq!(rig.scan(ScanOptions::default()), expected);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()), expected);
    assert_eq!(rig.engine.applied(), (LogIndex(4), Term(1)));
    assert_eq!(rig.engine.last_seq(), SequenceNumber(9));
}

/// Guarantee: W3
#[test]
fn sequence_numbers_count_operations_and_reads_carry_them() {
    let mut rig = Rig::new(1);
    let first = rig.write(&[("a", Some("1")), ("b", Some("2"))]);
    assert_eq!((first.first_seq.0, first.last_seq.0), (1, 2));
    let no_op = WriteBatch::no_op();
    let applied = rig.engine.apply(
        LogIndex(2),
        Term(2),
        Some(BatchRef::parse(no_op.as_bytes()).unwrap()),
        &[],
    );
    assert_eq!(applied.first_seq, SequenceNumber(3));
    let Get::Found { seq, .. } = rig.engine.get(b"b", None).unwrap() else { panic!("in memory") };
    assert_eq!(seq, SequenceNumber(2));
    rig.flush();
    let Get::NeedsDisk(job) = rig.engine.get(b"b", None).unwrap() else { panic!("in a table") };
    assert_eq!(job.run().unwrap().unwrap().0, SequenceNumber(2));
}

/// A condition reads the sequence number of its key without a copy of the value, which may have 8
/// MiB.
#[test]
fn what_a_condition_asks_for_copies_no_value() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", Some("2"))]);
    let Get::Found { seq, value } = rig.engine.get_seq(b"b").unwrap() else { panic!("in memory") };
    assert_eq!((seq, value.len()), (SequenceNumber(2), 0));
}

#[test]
fn the_filters_answer_missing_without_the_disk() {
    let mut rig = Rig::new(1);
    let keys: Vec<String> = (0..2_000).map(|i| format!("key{i:06}")).collect();
    for key in &keys {
        rig.write(&[(key, Some("v"))]);
    }
    rig.flush();
    let asked = (0..2_000).filter(|i| {
        let missing = format!("key{i:06}x");
        matches!(rig.engine.get(missing.as_bytes(), None).unwrap(), Get::NeedsDisk(_))
    });
    let asked = asked.count();
    assert!(asked < 100, "{asked} of 2000 missing keys went to the disk");
    assert!(matches!(rig.engine.get(b"zzz", None).unwrap(), Get::Missing), "out of range");
}

/// Guarantee: R7
#[test]
fn a_snapshot_keeps_what_it_sees_through_overwrites_and_flushes() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("old")), ("gone", Some("x"))]);
    let pinned = rig.engine.snapshot();
    rig.write(&[("k", Some("new")), ("gone", None), ("later", Some("y"))]);
    rig.flush();
    let at = Some(pinned.0);
    assert_eq!(rig.try_get("k", at).unwrap().as_deref(), Some("old"));
    assert_eq!(rig.try_get("gone", at).unwrap().as_deref(), Some("x"));
    assert_eq!(rig.try_get("later", at).unwrap(), None);
    let options = ScanOptions { seq: Some(pinned), ..ScanOptions::default() };
    assert_eq!(rig.scan(options), pairs(&[("gone", "x"), ("k", "old")]));
    assert_eq!(rig.engine.stats().versions_dropped, 0);
    assert_eq!(rig.engine.stats().oldest_snapshot, Some(pinned.0));
    rig.engine.release_snapshot(pinned);
    assert_eq!(rig.engine.stats().snapshots, 0);
}

/// Guarantee: R6
#[test]
fn a_flush_that_drops_versions_raises_the_oldest_readable_sequence_number_durably() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("1"))]);
    rig.write(&[("k", Some("2"))]);
    rig.write(&[("other", Some("3"))]);
    assert_eq!(rig.try_get("k", Some(1)).unwrap().as_deref(), Some("1"));
    rig.flush();
    assert_eq!(rig.engine.stats().versions_dropped, 1);
    for _ in 0..2 {
        assert_eq!(rig.engine.oldest_readable_seq(), SequenceNumber(3));
        assert!(matches!(
            rig.try_get("k", Some(2)),
            Err(EngineError::SnapshotTooOld {
                seq: SequenceNumber(2),
                oldest_readable: SequenceNumber(3)
            })
        ));
        assert_eq!(rig.try_get("k", Some(3)).unwrap().as_deref(), Some("2"));
        rig.reopen().unwrap();
    }
    assert!(matches!(rig.try_get("k", Some(99)), Err(EngineError::SnapshotInFuture { .. })));
}

/// Guarantee: F2
#[test]
fn a_flush_without_space_includes_later_deletes() {
    let mut rig = Rig::new(1);
    rig.write(&[("old", Some("1"))]);
    rig.flush();
    let mut random = beachdb_env::sim::SimRandom::new(1);
    let value = String::from_iter((0..40_000).map(|_| char::from(random.below(128) as u8)));
    rig.write(&[("a", Some(&value)), ("b", Some(&value)), ("c", Some("1"))]);
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes() + 20_000));
    assert_eq!(rig.flush(), []);

    // One delete is frozen by itself, and the others are in the active memtable.
    rig.write(&[("a", None)]);
    rig.engine.freeze();
    rig.delete_range("old", "p");
    rig.write(&[("b", None)]);

    // The job of a reader delays this, but only while it exists.
    let reader = rig.engine.sample_history(0);
    rig.pass_time(RETRY_NS);
    assert_eq!(rig.settle(), []);
    drop(reader);
    rig.pass_time(RETRY_NS);
    assert_eq!(rig.settle(), [LogIndex(5)]);
    assert_eq!(rig.engine.read_only_reason(), None);

    rig.sim.disk.set_capacity(None);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()), pairs(&[("c", "1")]));
}

#[test]
fn a_flush_without_space_includes_later_puts_only_if_they_are_deleted() {
    type Writes = fn(&mut Rig);
    let cases: [(Writes, u64); 7] = [
        (|rig| _ = rig.write(&[("c", None)]), 1),
        (|rig| _ = rig.write(&[("b", None)]), 3),
        (|rig| _ = rig.delete_range("c", "d"), 1),
        (|rig| _ = rig.delete_range("b", "c"), 3),
        (
            |rig| {
                rig.engine.freeze();
                rig.write(&[("b", None)]);
            },
            3,
        ),
        (
            |rig| {
                rig.engine.freeze();
                rig.delete_range("b", "c");
                rig.write(&[("b", None), ("c", Some(&"v".repeat(10_000)))]);
            },
            1,
        ),
        (
            |rig| {
                rig.delete_range("b", "c");
                rig.write(&[(&"b".repeat(2_000), Some(""))]);
            },
            1,
        ),
    ];
    for (number, (later_writes, flushed)) in cases.into_iter().enumerate() {
        let (mut rig, value) = (Rig::new(1), "v".repeat(10_000));
        rig.write(&[("a", Some(&value))]);
        rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
        assert_eq!(rig.flush(), []);
        rig.write(&[("b", Some(&value))]);
        later_writes(&mut rig);
        rig.sim.disk.set_capacity(None);
        rig.pass_time(RETRY_NS);
        assert_eq!(rig.settle()[0], LogIndex(flushed), "case {number}");
    }
}

#[test]
fn a_flush_that_drops_nothing_leaves_old_snapshots_readable() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1"))]);
    rig.write(&[("b", Some("2"))]);
    rig.flush();
    assert_eq!(rig.engine.oldest_readable_seq(), SequenceNumber(0));
    assert_eq!(rig.try_get("b", Some(1)).unwrap(), None);
    assert_eq!(rig.try_get("a", Some(1)).unwrap().as_deref(), Some("1"));
}

#[test]
fn writes_during_a_flush_do_not_move_its_horizon() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("1"))]);
    rig.write(&[("k", Some("2"))]);
    rig.engine.freeze();
    rig.write(&[("k", Some("3"))]);
    let pinned = rig.engine.snapshot();
    assert!(rig.engine.start_flush());
    rig.write(&[("k", Some("4"))]);
    rig.settle();
    assert_eq!(rig.engine.oldest_readable_seq(), SequenceNumber(2));
    assert_eq!(rig.try_get("k", Some(2)).unwrap().as_deref(), Some("2"));
    assert_eq!(rig.try_get("k", Some(pinned.0)).unwrap().as_deref(), Some("3"));
    assert_eq!(rig.get("k").as_deref(), Some("4"));
}

#[test]
fn scan_slices_are_bounded_and_resume_without_gaps() {
    let mut rig = Rig::new(1);
    let n = SCAN_SLICE_STEPS + 500;
    for chunk in 0..4 {
        for i in (chunk..n).step_by(4) {
            rig.write(&[(&format!("k{i:06}"), Some(&format!("{i}")))]);
        }
        if chunk < 2 {
            rig.flush();
        }
        if chunk == 2 {
            rig.engine.freeze();
        }
    }
    let all: Vec<_> = (0..n).map(|i| (format!("k{i:06}"), format!("{i}"))).collect();
    for limit in [1, 7, 1_000, usize::MAX] {
        for max_bytes in [1, 100, usize::MAX] {
            if limit.min(max_bytes) < 7 && n > 200 {
                continue;
            }
            let options = ScanOptions { limit, max_bytes, ..ScanOptions::default() };
            assert_eq!(rig.scan(options), all, "limit {limit}, {max_bytes} bytes");
        }
    }
    let range = ScanOptions {
        start: b"k000100".to_vec(),
        end: Some(b"k000110".to_vec()),
        limit: 3,
        ..ScanOptions::default()
    };
    assert_eq!(rig.scan(range), all[100..110]);
    let keys = ScanOptions { keys_only: true, ..ScanOptions::default() };
    assert!(rig.scan(keys).iter().all(|(_, value)| value.is_empty()));
    let empty =
        ScanOptions { start: b"b".to_vec(), end: Some(b"a".to_vec()), ..ScanOptions::default() };
    assert_eq!(rig.scan(empty), []);
}

/// Guarantee: R9
#[test]
fn a_scan_over_tombstones_and_a_hot_key_moves_on_in_bounded_slices() {
    let mut rig = Rig::new(1);
    for i in 0..6_000 {
        let key = format!("dead{i:06}");
        rig.write(&[(&key, Some("x"))]);
        rig.write(&[(&key, None), ("hot", Some(&i.to_string()))]);
    }
    rig.write(&[("last", Some("z"))]);
    let expected = pairs(&[("hot", "5999"), ("last", "z")]);
    assert_eq!(rig.scan(ScanOptions::default()), expected);
    let Scan::Done(slice) = rig.engine.scan(&ScanOptions::default()).unwrap() else { panic!() };
    assert!(
        slice.entries.is_empty() && slice.resume.is_some(),
        "only tombstones in the first slice"
    );
    rig.flush();
    assert_eq!(rig.scan(ScanOptions::default()), expected);
}

/// Guarantee: R9
#[test]
fn a_slice_over_keys_that_are_newer_than_its_reader_is_bounded_both_ways() {
    let mut rig = Rig::new(1);
    rig.write(&[("k", Some("old"))]);
    let seq = Some(rig.engine.snapshot());
    for i in 0..3 * SCAN_SLICE_STEPS {
        rig.write(&[(&format!("{}{i:06}", if i % 2 == 0 { "a" } else { "z" }), Some("new"))]);
    }
    for reverse in [false, true] {
        let mut options = ScanOptions { reverse, seq, ..ScanOptions::default() };
        let mut slices = 0;
        let mut found = Vec::new();
        loop {
            let Scan::Done(slice) = rig.engine.scan(&options).unwrap() else { panic!("no table") };
            slices += 1;
            found.extend(slice.entries.into_iter().map(|e| e.key));
            let Some(resume) = slice.resume else { break };
            options.go_on(resume);
        }
        assert_eq!(found, [b"k"]);
        assert!(slices >= 3, "{slices} slices, reverse: {reverse}");
    }
}

#[test]
fn a_scan_job_is_not_disturbed_by_writes_and_flushes_after_it_started() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", Some("1"))]);
    rig.flush();
    rig.write(&[("c", Some("2"))]);
    rig.engine.freeze();
    rig.write(&[("d", Some("3"))]);
    let Scan::NeedsDisk(job) = rig.engine.scan(&ScanOptions::default()).unwrap() else {
        panic!("tables overlap")
    };
    rig.write(&[("a", None), ("d", Some("4")), ("e", Some("4"))]);
    rig.flush();
    rig.flush();
    let slice = job.run().unwrap();
    let keys: Vec<_> = slice.entries.iter().map(|e| (&e.key[..], &e.value[..])).collect();
    assert_eq!(keys, [(&b"a"[..], &b"1"[..]), (b"b", b"1"), (b"c", b"2"), (b"d", b"3")]);
}

#[test]
fn full_memtables_freeze_by_themselves_and_write_room_says_when_to_stop() {
    let mut rig = Rig::new(1);
    let value = "v".repeat(1_000);
    let mut i = 0;
    while rig.engine.write_state() == WriteState::Ok {
        rig.write(&[(&format!("{i:08}"), Some(&value))]);
        i += 1;
        assert!(i < 10_000, "never stalls");
    }
    assert!(rig.engine.needs_flush());
    assert_eq!(rig.engine.stats().frozen_memtables as usize, MAX_FROZEN_MEMTABLES);
    assert!(
        rig.engine.stats().frozen_bytes as usize >= MAX_FROZEN_MEMTABLES * options().memtable_bytes
    );
    rig.flush();
    assert_eq!(rig.engine.write_state(), WriteState::Ok);
    while rig.engine.needs_flush() {
        rig.flush();
    }
    assert_eq!(rig.scan(ScanOptions::default()).len(), i);
    assert_eq!(rig.engine.stats().tables as usize, MAX_FROZEN_MEMTABLES + 1);
}

#[test]
fn no_ops_alone_are_flushed_without_a_table() {
    let mut rig = Rig::new(1);
    let no_op = WriteBatch::no_op();
    rig.engine.apply(LogIndex(5), Term(3), Some(BatchRef::parse(no_op.as_bytes()).unwrap()), &[]);
    assert_eq!(rig.flush(), [LogIndex(5)]);
    assert_eq!((rig.engine.stats().tables, rig.engine.stats().flushes), (0, 0));
    assert!(!rig.engine.start_flush(), "nothing more");
    rig.reopen().unwrap();
    assert_eq!(rig.engine.flushed_applied(), (LogIndex(5), Term(3)));
    assert_eq!(rig.engine.last_seq(), SequenceNumber(1));
}

#[test]
fn the_manifest_is_rotated_when_large_and_at_every_open() {
    let mut rig = Rig::new(1);
    rig.engine.cx.options.manifest_rotate_bytes = 2_000;
    let manifests = |rig: &Rig| {
        let files = rig.env.disk.list(std::path::Path::new("db/engine")).unwrap();
        files.into_iter().filter(|f| f.name.ends_with(".manifest")).collect::<Vec<_>>()
    };
    let mut names = std::collections::BTreeSet::new();
    for i in 0..20 {
        rig.write(&[(&format!("{i}"), Some("v"))]);
        rig.flush();
        let found = manifests(&rig);
        assert_eq!(found.len(), 1, "{found:?}");
        let used = used_bytes(&rig.sim.disk, &format!("db/engine/{}", found[0].name));
        assert!(names.len() < 10 && used < 8_000, "rotated, not grown: {found:?}");
        names.insert(found[0].name.clone());
    }
    assert!(names.len() > 1, "never rotated");
    rig.reopen().unwrap();
    assert!(!names.contains(&manifests(&rig)[0].name));
    assert_eq!(rig.scan(ScanOptions::default()).len(), 20);
}

/// Nearly a thousand sstables of level 3 with the longest keys: more than a record of a manifest
/// holds.
fn large_state() -> State {
    let key = |i: u64, end: u8| {
        format!("{i:08}{}{end}", "k".repeat(beachdb_base::limits::MAX_KEY_BYTES - 9)).into_bytes()
    };
    let sstable = |number| edit::TableMeta {
        smallest_seq: number,
        largest_seq: number,
        ..sstable_meta(3, number, &key(number, 0), &key(number, 1))
    };
    let edit = VersionEdit {
        applied: Some((LogIndex(9), Term(2))),
        last_seq: Some(SequenceNumber(5_000)),
        next_file: Some(5_000),
        installed: Some((LogIndex(9), Term(2))),
        added: (1..1_000).map(sstable).collect(),
        ..VersionEdit::default()
    };
    let mut state = State::default();
    state.apply(&edit).unwrap();
    state
}

/// It is in manifest 7.
fn with_large_state() -> (Env, PathBuf, State, Manifest) {
    let (env, _sim) = sim::env(1);
    let dir = options().dir;
    env.disk.create_dir_all(&dir).unwrap();
    let state = large_state();
    let mut manifest = Manifest::new(Arc::clone(&env.disk), dir.clone());
    manifest.rotate(7, &state).unwrap();
    (env, dir, state, manifest)
}

/// A state that is larger than a record is written as several edits.
#[test]
fn a_state_that_is_larger_than_a_record_is_written_as_several_edits() {
    let (env, dir, mut state, mut manifest) = with_large_state();
    let path = dir.join(beachdb_wal::LogKind::Manifest.file_name(7));
    let found = || manifest::replay(&*env.disk, &path, Some(7), &mut |_, _| {}).unwrap();
    assert_eq!(found().state, state);
    // What is appended goes on behind all of them.
    let edit = VersionEdit { removed: vec![(3, 4)], ..VersionEdit::default() };
    state.apply(&edit).unwrap();
    let change = Change { edit, state: Arc::new(state.clone()), rotate_number: 8 };
    manifest.install(&change, u64::MAX).unwrap();
    let found = found();
    assert_eq!((found.state, found.torn_tail), (state, None));
}

/// An edit that is larger than a record starts a new manifest, because only a full state can take
/// several records.
#[test]
fn an_edit_that_is_larger_than_a_record_makes_a_new_manifest() {
    let (env, dir, mut state, mut manifest) = with_large_state();
    let edit = VersionEdit {
        removed: state.tables.keys().map(|number| (3, *number)).collect(),
        added: state.level(3).map(|t| edit::TableMeta { level: 4, ..t.clone() }).collect(),
        ..VersionEdit::default()
    };
    state.apply(&edit).unwrap();
    let change = Change { edit, state: Arc::new(state), rotate_number: 8 };
    manifest.install(&change, u64::MAX).unwrap();
    assert_eq!(manifest::read_current(&*env.disk, &dir).unwrap(), Some(8));
    let path = dir.join(beachdb_wal::LogKind::Manifest.file_name(8));
    let found = manifest::replay(&*env.disk, &path, Some(8), &mut |_, _| {}).unwrap();
    assert_eq!(found.state, *change.state);
}

#[test]
fn completions_of_others_come_back() {
    let mut rig = Rig::new(1);
    rig.env.jobs.submit(Lane::Log, Box::new(|| Box::new(41_u32)));
    rig.sim.jobs.run_all();
    let outcome = rig.engine.job_done(rig.completions().pop().unwrap()).unwrap();
    let JobOutcome::NotMine(completion) = outcome else { panic!("it is not the engine's") };
    assert_eq!(*completion.output.downcast::<u32>().unwrap(), 41);
}

#[test]
fn an_installation_that_met_a_full_disk_is_repeated_without_building_the_table_again() {
    for (op, path) in
        [(OpKind::Write, ".manifest"), (OpKind::Write, ".sst"), (OpKind::Create, ".sst")]
    {
        let mut rig = Rig::new(1);
        rig.write(&[("a", Some("1"))]);
        fail_once(&rig.sim.disk, op, path, FailKind::Enospc);
        assert!(rig.flush().is_empty(), "{op:?} {path}");
        assert!(rig.engine.read_only_reason().is_some());
        assert_eq!(rig.get("a").as_deref(), Some("1"), "the memtable stays");
        rig.engine.tick(rig.env.clock.now());
        assert!(rig.settle().is_empty(), "not before its time");
        let at = rig.engine.next_wakeup().unwrap();
        rig.sim.clock.advance_to(at);
        rig.engine.tick(at);
        assert_eq!(rig.settle(), [LogIndex(1)], "{op:?} {path}");
        assert_eq!(rig.engine.read_only_reason(), None);
        assert_eq!(rig.engine.stats().tables, 1);
        let files = rig.env.disk.list(std::path::Path::new("db/engine")).unwrap();
        assert_eq!(files.iter().filter(|f| f.name.ends_with(".sst")).count(), 1, "{files:?}");
        rig.reopen().unwrap();
        assert_eq!(rig.get("a").as_deref(), Some("1"));
    }
}

/// A flush is retried if its sstable cannot be created or read back.
#[test]
fn a_table_that_cannot_be_created_or_read_back_is_built_again() {
    for op in [OpKind::Create, OpKind::Open, OpKind::Read] {
        let mut rig = Rig::new(1);
        rig.write(&[("a", Some("1"))]);
        fail_once(&rig.sim.disk, op, ".sst", FailKind::Eio);
        assert!(rig.flush().is_empty(), "{op:?}");
        assert!(rig.engine.read_only_reason().unwrap().contains("no sstable can be built"));
        rig.pass_time(RETRY_NS);
        assert_eq!(rig.settle(), [LogIndex(1)], "{op:?}");
        assert_eq!((rig.engine.read_only_reason(), rig.sstable_files().len()), (None, 1), "{op:?}");
    }
}

#[test]
fn a_rotation_without_space_goes_on_in_the_old_manifest() {
    let mut rig = Rig::new(1);
    rig.engine.cx.options.manifest_rotate_bytes = 1;
    fail_always(&rig.sim.disk, OpKind::Create, ".manifest.tmp", FailKind::Enospc);
    for i in 0..3 {
        rig.write(&[(&format!("{i}"), Some("v"))]);
        rig.flush();
        assert_eq!(rig.engine.read_only_reason(), None);
    }
    rig.sim.disk.clear_faults();
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()).len(), 3);
}
