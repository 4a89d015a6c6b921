//! Compaction when things go wrong: crashes, full disks, failing operations, and damaged sstables.

use super::compaction::tiny_rig;
use super::*;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind};

const ROUNDS: u64 = 9;
/// In this round everything is deleted first, as one range: all sstables go by an edit.
const CLEARING_ROUND: u32 = 5;

/// Flushes and compacts; the first error ends it. Each round is one log entry and one flush.
fn workload(rig: &mut Rig) -> Result<(), EngineError> {
    for round in 0..ROUNDS as u32 {
        let ops: Vec<_> = (0..60)
            .map(|i| {
                let value = (i % 4 != round % 4).then(|| format!("{round}-{i}"));
                (format!("key{:03}", (i * 7 + round * 11) % 90), value)
            })
            .collect();
        let mut batch = WriteBatch::new();
        if round == CLEARING_ROUND {
            batch.delete_range(b"", b"").unwrap();
        }
        for (key, value) in &ops {
            match value {
                Some(value) => batch.put(key.as_bytes(), value.as_bytes()).unwrap(),
                None => batch.delete(key.as_bytes()).unwrap(),
            }
        }
        rig.apply(&batch);
        rig.engine.start_flush();
        drive(rig)?;
        for _ in 0..6 {
            if !rig.engine.start_compaction() {
                break;
            }
            drive(rig)?;
        }
    }
    Ok(())
}

/// Like `settle`, and hands errors on. A second passes when something waits.
fn drive(rig: &mut Rig) -> Result<(), EngineError> {
    for _ in 0..4 {
        rig.outcomes()?;
        let Some(at) = rig.engine.next_wakeup() else { return Ok(()) };
        rig.sim.clock.advance_to(at);
        rig.engine.tick(at);
    }
    Ok(())
}

/// Crashes, and brings the disk back. Returns how many rounds were flushed.
fn crash(rig: &Rig, kind: CrashKind) -> u64 {
    rig.sim.jobs.abandon();
    rig.sim.disk.crash(kind);
    rig.sim.disk.restart();
    rig.engine.flushed_applied().0.0
}

/// What a new process finds is a state that some flush left: the first `n` rounds, for an `n` of at
/// least `flushed`.
fn check(rig: &mut Rig, flushed: u64, context: &str) {
    rig.sim.disk.clear_faults();
    rig.reopen().unwrap_or_else(|e| panic!("{context}: {e}\n{:#?}", rig.sim.disk.trace()));
    let rounds = rig.engine.applied().0.0;
    assert!(rounds >= flushed, "{context}: {rounds} rounds, {flushed} were flushed");
    let found = rig.scan(ScanOptions::default());
    // The same rounds without a fault and without compaction.
    let mut model = std::collections::BTreeMap::new();
    for round in 0..rounds as u32 {
        if round == CLEARING_ROUND {
            model.clear();
        }
        for i in 0..60 {
            let key = format!("key{:03}", (i * 7 + round * 11) % 90);
            if i % 4 == round % 4 {
                model.remove(&key);
            } else {
                model.insert(key, format!("{round}-{i}"));
            }
        }
    }
    let expected: Vec<_> = model.into_iter().collect();
    assert_eq!(found, expected, "{context}: after {rounds} rounds");
    let sstables = rig.engine.stats().tables;
    assert_eq!(rig.sstable_files().len() as u64, sstables, "{context}: orphans are removed");
    rig.compact_all();
    assert_eq!(rig.scan(ScanOptions::default()), expected, "{context}: and compacted");
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_every_change_of_flush_and_compaction_leaves_the_inputs_or_the_outputs() {
    let mut whole = tiny_rig(1);
    let start = whole.sim.disk.op_count();
    workload(&mut whole).unwrap();
    let stats = whole.engine.stats();
    assert!(stats.compactions > 2 && stats.tables_moved > 0, "{stats:#?}");
    assert!(stats.tables_dropped > 0, "{stats:#?}");
    let changes = start..whole.sim.disk.op_count();
    assert!(changes.clone().count() > 80);
    for at in changes {
        for kind in [CrashKind::Process, CrashKind::PowerLoss] {
            let context = format!("change {at}, {kind:?}");
            let mut rig = tiny_rig(1);
            rig.sim.disk.crash_at(at);
            let error = workload(&mut rig).err();
            assert!(rig.sim.disk.is_down(), "{context}: {error:?}");
            let flushed = crash(&rig, kind);
            check(&mut rig, flushed, &context);
        }
    }
}

/// The end of a manifest that a new process reads may be in the page cache only: what was live
/// before it stays until a new manifest is durable.
/// Guarantee: F3
#[test]
fn an_open_on_a_full_disk_removes_nothing_that_a_power_loss_would_ask_for() {
    let mut whole = tiny_rig(1);
    let start = whole.sim.disk.op_count();
    workload(&mut whole).unwrap();
    let mut read_only = 0;
    for at in start..whole.sim.disk.op_count() {
        let mut rig = tiny_rig(1);
        rig.sim.disk.crash_at(at);
        let error = workload(&mut rig).err();
        assert!(rig.sim.disk.is_down(), "change {at}: {error:?}");
        let flushed = crash(&rig, CrashKind::Process);
        rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
        rig.reopen().unwrap_or_else(|e| panic!("change {at}, on a full disk: {e}"));
        read_only += u64::from(rig.engine.read_only_reason().is_some());
        rig.sim.disk.crash(CrashKind::PowerLoss);
        rig.sim.disk.restart();
        rig.sim.disk.set_capacity(None);
        check(&mut rig, flushed, &format!("change {at}"));
    }
    assert!(read_only > 20, "{read_only} opens found no space for a manifest");
}

#[test]
#[ignore = "long"]
fn a_full_disk_and_a_failing_one_at_every_change_once_and_for_ever_cost_no_data() {
    let mut whole = tiny_rig(1);
    let start = whole.sim.disk.op_count();
    workload(&mut whole).unwrap();
    let changes = start..whole.sim.disk.op_count();
    for error in [FailKind::Enospc, FailKind::Eio, FailKind::ShortWrite] {
        for at in changes.clone() {
            for forever in [false, true] {
                let context = format!("{error:?} at change {at}, forever {forever}");
                let mut rig = tiny_rig(1);
                rig.sim.disk.fail(FailPoint { on: FailOn::Change(at), error, forever });
                let ended = workload(&mut rig);
                if error == FailKind::Enospc && ended.is_ok() && !forever {
                    // It went on by itself.
                    assert_eq!(rig.engine.flushed_applied().0.0, ROUNDS, "{context}");
                    assert_eq!(rig.engine.read_only_reason(), None, "{context}");
                }
                let flushed = crash(&rig, CrashKind::PowerLoss);
                check(&mut rig, flushed, &context);
            }
        }
    }
}

/// Two sstables with the same two keys.
fn with_two_sstables() -> Rig {
    let mut rig = tiny_rig(1);
    for value in ["1", "2"] {
        rig.write(&[("a", Some(value)), ("b", Some(value))]);
        rig.flush();
    }
    rig
}

/// With two sstables that are to be compacted and a memtable that is to be flushed: both jobs are
/// submitted, and neither has run.
fn compacting_and_flushing() -> Rig {
    let mut rig = with_two_sstables();
    rig.write(&[("c", Some("3"))]);
    assert!(rig.engine.start_compaction() && rig.engine.start_flush());
    rig
}

/// Passes the results of the jobs to the engine, and returns whether each one was an error.
fn take_failures(rig: &mut Rig) -> Vec<bool> {
    rig.completions().into_iter().map(|done| rig.engine.job_done(done).is_err()).collect()
}

/// A failed sync of the directory stops all flushes and compactions, because the system reports the
/// error only once.
/// Guarantee: C2
#[test]
fn after_a_failed_sync_nothing_else_that_is_under_way_is_installed() {
    for (first, second) in [(Lane::Compact, Lane::Flush), (Lane::Flush, Lane::Compact)] {
        let mut rig = compacting_and_flushing();
        fail_once(&rig.sim.disk, OpKind::SyncDir, "engine", FailKind::Eio);
        assert!(rig.sim.jobs.run_lane(first) && rig.sim.jobs.run_lane(second));
        assert_eq!(take_failures(&mut rig), [true, false], "{first:?} is told, {second:?} is not");
        let before = Arc::clone(rig.durable());
        rig.engine.retry_now();
        assert!(!rig.engine.start_flush() && !rig.engine.start_compaction());
        rig.settle();
        assert_eq!(*rig.durable(), before);
        let stats = rig.engine.stats();
        assert_eq!((stats.flush_state, stats.compaction_state), ("failed", "failed"));
        assert_eq!((stats.tables, stats.obsolete_tables), (2, 0));
        assert_eq!(rig.get("c").as_deref(), Some("3"), "reads go on");
    }
}

/// An edit that waits for the manifest is not written after a failed sync.
#[test]
fn after_a_failed_sync_an_edit_that_waits_for_the_manifest_is_not_written() {
    // Whether the engine hears of the failure before the manifest's job runs.
    for told in [false, true] {
        let mut rig = compacting_and_flushing();
        assert!(rig.sim.jobs.run_lane(Lane::Flush));
        assert_eq!(take_failures(&mut rig), [false]);
        assert_eq!(rig.sim.jobs.queued(Lane::Manifest), 1);
        fail_once(&rig.sim.disk, OpKind::SyncDir, "engine", FailKind::Eio);
        assert!(rig.sim.jobs.run_lane(Lane::Compact));
        if told {
            assert_eq!(take_failures(&mut rig), [true]);
        }
        let changes = rig.sim.disk.op_count();
        assert!(rig.sim.jobs.run_lane(Lane::Manifest));
        assert_eq!(rig.sim.disk.op_count(), changes, "told {told}");
        take_failures(&mut rig);
        assert_eq!(rig.engine.stats().flush_state, "failed");
        assert_eq!(rig.get("c").as_deref(), Some("3"), "reads go on");
        rig.reopen().unwrap();
        assert_eq!(rig.engine.applied().0, LogIndex(2), "the log has the rest");
    }
}

#[test]
#[ignore = "long"]
fn a_failed_read_at_every_place_destroys_nothing() {
    for op in [OpKind::Read, OpKind::Open, OpKind::Stat] {
        for nth in 0..200 {
            for forever in [false, true] {
                let context = format!("{op:?} number {nth}, forever {forever}");
                let mut rig = tiny_rig(1);
                let on = FailOn::Matching { op: Some(op), path: ".sst".into(), nth };
                rig.sim.disk.fail(FailPoint { on, error: FailKind::Eio, forever });
                drop(workload(&mut rig));
                let flushed = crash(&rig, CrashKind::PowerLoss);
                check(&mut rig, flushed, &context);
            }
        }
    }
}

#[test]
fn a_damaged_input_is_left_alone_and_named_and_the_rest_goes_on() {
    let mut rig = tiny_rig(1);
    let range = |from: u32| -> Vec<(String, String)> {
        (from..from + 200).map(|i| (format!("key{i:05}"), format!("v{i}"))).collect()
    };
    let write = |rig: &mut Rig, from| {
        let ops = range(from);
        let ops: Vec<_> = ops.iter().map(|(k, v)| (k.as_str(), Some(v.as_str()))).collect();
        rig.write(&ops);
        rig.flush();
    };
    write(&mut rig, 0);
    write(&mut rig, 1_000);
    rig.compact_all();
    let bad = rig.live().tables().find(|t| t.meta.smallest_key < b"key00500".to_vec());
    let number = bad.unwrap().meta.number;
    let path = rig.options.dir.join(manifest::table_file_name(number));
    rig.sim.disk.flip(&path, 100, 1);
    let damaged = rig.sim.disk.read_file(&path).unwrap();
    // A new process, with nothing of it in memory.
    rig.reopen().unwrap();
    for _ in 0..4 {
        write(&mut rig, 0);
        write(&mut rig, 1_100);
        rig.compact_all();
    }
    let stats = rig.engine.stats();
    let named: Vec<u64> = stats.unreadable_tables.iter().map(|(number, _)| *number).collect();
    assert_eq!(named, [number], "{:?}", stats.unreadable_tables);
    assert!(stats.unreadable_tables[0].1.contains("corrupt"), "{:?}", stats.unreadable_tables);
    assert_eq!(rig.sim.disk.read_file(&path).unwrap(), damaged, "nothing was destroyed");
    assert!(rig.live().tables().any(|t| t.meta.number == number));
    assert_eq!(rig.get("key01250").as_deref(), Some("v1250"));
    assert!(stats.write_pressure < 1.0, "writers are not held up for what cannot be done");
}

/// Sstables that cannot be compacted do not stop writes, even while another compaction runs.
#[test]
fn writers_are_not_held_up_for_what_cannot_be_compacted_while_something_else_is() {
    let compaction = CompactionOptions { base_bytes: 1 << 20, ..tiny() };
    let mut rig = Rig::with(1, EngineOptions { compaction, block_bytes: 256, ..options() });
    let value = "v".repeat(200);
    let write = |rig: &mut Rig, keys: [&str; 2]| {
        rig.write(&keys.map(|key| (key, Some(value.as_str()))));
        rig.flush();
        rig.compact_all();
    };
    for keys in [["a", "b"], ["a", "b"], ["x", "y"], ["x", "y"]] {
        write(&mut rig, keys);
    }
    let below: Vec<u64> = rig.live().level(6).iter().map(|t| t.meta.number).collect();
    assert_eq!(below.len(), 2);
    // A compaction does not read the value blocks of the versions that it drops.
    let (.., keys) = rig.live().level(6)[0].open().unwrap().index_entry(0);
    rig.sim.disk.flip(rig.options.dir.join(manifest::table_file_name(below[0])), keys.offset, 1);
    rig.reopen().unwrap();
    for _ in 0..20 {
        write(&mut rig, ["a", "y"]);
    }
    assert_eq!(rig.live().level(0).len(), 20);
    rig.engine.compact(b"", None);
    assert!(rig.engine.start_compaction(), "the other one is written anew");
    assert_eq!(rig.engine.write_state(), WriteState::Ok);
}

#[test]
fn a_manifest_that_meets_a_full_disk_is_written_with_the_same_edit_before_any_other() {
    let mut rig = tiny_rig(1);
    for round in 0..2 {
        rig.write(&[("a", Some("1")), ("b", Some(if round == 0 { "x" } else { "y" }))]);
        rig.flush();
    }
    assert!(rig.engine.start_compaction());
    fail_always(&rig.sim.disk, OpKind::Write, ".manifest", FailKind::Enospc);
    rig.settle();
    assert_eq!(rig.engine.stats().compaction_state, "waiting for space");
    assert!(rig.engine.read_only_reason().is_some());
    // A flush is built meanwhile, and waits.
    rig.write(&[("c", Some("3"))]);
    rig.flush();
    assert_eq!(rig.engine.stats().flush_state, "waiting for the manifest");
    assert!(!rig.engine.is_working(), "the owner does not wait for what waits for space");
    rig.sim.disk.clear_faults();
    rig.pass_time(RETRY_NS);
    rig.settle();
    assert!(rig.engine.is_flushed() && rig.engine.read_only_reason().is_none());
    let pairs = rig.scan(ScanOptions::default());
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()), pairs);
    assert_eq!(pairs.len(), 3);
}

#[test]
fn a_compaction_that_cannot_create_or_read_back_its_output_is_tried_again() {
    for op in [OpKind::Create, OpKind::Open, OpKind::Read] {
        let mut rig = with_two_sstables();
        let output = manifest::table_file_name(rig.engine.cx.versions.next_file());
        fail_once(&rig.sim.disk, op, &output, FailKind::Eio);
        assert!(rig.engine.start_compaction());
        rig.settle();
        assert_eq!(rig.engine.stats().compaction_state, "waiting for space", "{op:?}");
        assert_eq!(rig.sstable_files().len(), 2, "{op:?}: nothing is left of it");
        rig.pass_time(RETRY_NS);
        rig.compact_all();
        rig.settle();
        assert_eq!((rig.engine.stats().tables, rig.sstable_files().len()), (1, 1), "{op:?}");
    }
}

/// A compaction that fails without space uses up no file numbers, because its retries share them.
#[test]
fn compactions_that_find_no_space_use_up_no_file_numbers() {
    let mut rig = tiny_rig(1);
    for value in ["1", "2"] {
        rig.write(&[(value, Some(value)), ("b", Some(value))]);
        rig.flush();
    }
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
    assert!(rig.engine.start_compaction());
    let before = rig.engine.cx.versions.next_file();
    for _ in 0..3 {
        rig.settle();
        while rig.engine.start_compaction() {
            rig.settle();
        }
        rig.pass_time(100 * RETRY_NS);
        assert!(rig.engine.start_compaction(), "it tries again");
    }
    assert_eq!(rig.engine.cx.versions.next_file(), before);
}

/// Two keys, in one sstable.
fn compacted() -> Rig {
    let mut rig = with_two_sstables();
    rig.compact_all();
    rig
}

/// A compaction that was asked for goes on, to its end.
fn assert_range_is_compacted(rig: &mut Rig, before: &[String]) {
    rig.compact_all();
    assert!(!rig.engine.is_compacting_range());
    assert_ne!(rig.sstable_files(), before, "it was written anew");
}

/// A manual compaction retries sstables that it could not write at first.
#[test]
fn a_compaction_that_was_asked_for_leaves_out_nothing_that_could_not_be_written_at_first() {
    let mut rig = compacted();
    let before = rig.sstable_files();
    fail_once(&rig.sim.disk, OpKind::Create, ".sst", FailKind::Eio);
    rig.engine.compact(b"", None);
    assert!(rig.engine.start_compaction());
    rig.settle();
    assert_eq!(
        (rig.engine.stats().compaction_state, rig.sstable_files()),
        ("waiting for space", before.clone())
    );
    rig.pass_time(RETRY_NS);
    assert_range_is_compacted(&mut rig, &before);
}

/// A manual compaction returns to sstables that the install of a snapshot has interrupted, even if
/// that install fails.
#[test]
fn a_compaction_that_was_asked_for_leaves_out_nothing_when_a_snapshot_is_not_installed() {
    let mut rig = compacted();
    let before = rig.sstable_files();
    let mut leader = tiny_rig(2);
    for _ in 0..3 {
        leader.write(&[("a", Some("3")), ("b", Some("3"))]);
    }
    leader.flush();
    let sent = leader.engine.file_snapshot().unwrap();
    let files = rig.engine.begin_install(sent.applied(), sent.bytes(), sent.body()).unwrap();
    rig.engine.compact(b"", None);
    assert!(rig.engine.start_compaction());
    // Nothing of it has come.
    rig.engine.install(files);
    rig.settle();
    assert_eq!(rig.sstable_files(), before);
    assert_range_is_compacted(&mut rig, &before);
}

/// Gives all keys the same value, or deletes them, in one entry.
fn write_each(rig: &mut Rig, keys: impl Iterator<Item = String>, value: Option<&str>) {
    let keys: Vec<_> = keys.collect();
    rig.write(&keys.iter().map(|key| (key.as_str(), value)).collect::<Vec<_>>());
}

pub(super) fn flush_all(rig: &mut Rig) {
    rig.engine.freeze();
    while rig.engine.start_flush() {
        rig.settle();
    }
}

/// Guarantee: F3
#[test]
fn a_nearly_full_disk_is_compacted_in_small_steps_until_deleted_space_is_back() {
    let compaction = CompactionOptions { table_bytes: 8 << 10, base_bytes: 1 << 20, ..tiny() };
    let mut rig = Rig::with(
        1,
        EngineOptions { compaction, memtable_bytes: 32 << 10, block_bytes: 256, ..options() },
    );
    let value = "v".repeat(200);
    for first in (0..1_000).step_by(100) {
        write_each(&mut rig, (first..first + 100).map(|i| format!("key{i:05}")), Some(&value));
        flush_all(&mut rig);
    }
    rig.compact_all();
    let bytes = |rig: &Rig| rig.live().tables().map(|t| t.meta.bytes).sum::<u64>();
    let before = bytes(&rig);
    let used = rig.sim.disk.used_bytes();
    assert!(before > 200_000, "{before}");
    // Everybody else takes all but a quarter of what a compaction of everything needs.
    rig.sim.disk.set_capacity(Some(used + (100 << 10)));
    write_each(&mut rig, (0..1_000).filter(|i| i % 10 != 0).map(|i| format!("key{i:05}")), None);
    flush_all(&mut rig);
    wait_out(&mut rig);
    let after = bytes(&rig);
    let stats = rig.engine.stats();
    assert!(after < before / 5, "{before} bytes of tables became {after}: {:#?}", stats.history);
    assert_eq!(stats.compaction_state, "idle");
    let found = rig.scan(ScanOptions::default());
    assert_eq!(found.len(), 100);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()), found);
}

/// As above, with space for about half an sstable.
/// Guarantee: F3
#[test]
fn a_table_that_is_larger_than_the_free_space_is_compacted_when_most_of_it_is_deleted() {
    let compaction = CompactionOptions { table_bytes: 128 << 10, base_bytes: 1 << 20, ..tiny() };
    let mut rig = Rig::with(
        1,
        EngineOptions { compaction, memtable_bytes: 1 << 20, block_bytes: 256, ..options() },
    );
    let value = "v".repeat(200);
    for odd in [0, 1] {
        write_each(&mut rig, (0..1_000).map(|i| format!("key{:05}", 2 * i + odd)), Some(&value));
        flush_all(&mut rig);
    }
    rig.compact_all();
    let bytes = |rig: &Rig| rig.live().bytes();
    let before = bytes(&rig);
    let largest = rig.live().tables().map(|t| t.meta.bytes).max();
    assert!(before > 400_000 && rig.live().len() > 2);
    write_each(&mut rig, (0..2_000).filter(|i| i % 10 != 0).map(|i| format!("key{i:05}")), None);
    flush_all(&mut rig);
    let tombstones = bytes(&rig) - before;
    // Space for the tombstones to go down a level (a few files, of whole blocks), and not for an
    // sstable.
    let space = tombstones + (28 << 10);
    assert!(largest > Some(space + space / 2), "{largest:?} {space}");
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes() + space));
    wait_out(&mut rig);
    let after = bytes(&rig);
    let stats = rig.engine.stats();
    assert!(after < before / 5, "{before} bytes of tables became {after}: {:#?}", stats.history);
    let found = rig.scan(ScanOptions::default());
    assert_eq!(found.len(), 200);
    rig.reopen().unwrap();
    assert_eq!(rig.scan(ScanOptions::default()), found);
}

/// Time passes until there is nothing to compact.
pub(super) fn wait_out(rig: &mut Rig) {
    for _ in 0..400 {
        rig.settle();
        if let Some(at) = rig.engine.next_wakeup() {
            rig.sim.clock.advance_to(at);
            rig.engine.tick(at);
        }
        if !rig.engine.start_compaction() && rig.engine.next_wakeup().is_none() {
            break;
        }
    }
    rig.settle();
}

/// Guarantee: F3
#[test]
fn a_disk_without_space_for_any_compaction_makes_it_wait_and_not_spin() {
    let mut rig = tiny_rig(1);
    workload(&mut rig).unwrap();
    // Each sstable keeps live keys. Dropping an sstable without any would need no space.
    for first in 0..3 {
        write_each(&mut rig, (first..40).step_by(3).map(|i| format!("key{i:03}")), Some("w"));
        rig.engine.start_flush();
        rig.settle();
    }
    // Not even the sstables that are dropped make space.
    rig.sim.disk.set_capacity(Some(0));
    let mut started = 0;
    while rig.engine.start_compaction() {
        started += 1;
        assert!(started < 50, "it does not come to an end");
        rig.settle();
        if rig.engine.compaction_waits() {
            break;
        }
    }
    assert_eq!(rig.engine.stats().compaction_state, "waiting for space", "after {started}");
    rig.sim.disk.set_capacity(None);
    rig.pass_time(100 * RETRY_NS);
    rig.compact_all();
    assert_eq!(rig.engine.stats().compaction_state, "idle");
    assert_eq!(rig.get("key001").as_deref(), Some("w"));
}
