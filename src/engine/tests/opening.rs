//! What an open makes of the files that it finds, and of a disk that has no space for it.

use super::*;
use crate::manifest::recovery::is_engine_file;
use beachdb_env::sim::{FailKind, OpKind};

/// With an sstable and a manifest.
fn flushed() -> Rig {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1"))]);
    rig.flush();
    rig
}

fn current(rig: &Rig) -> Option<u64> {
    manifest::read_current(&*rig.env.disk, &rig.options.dir).unwrap()
}

/// The first operation of this kind on a new manifest fails, and all after it.
fn fail_new_manifest(sim: &SimHandles, op: OpKind, error: FailKind) {
    fail_always(&sim.disk, op, ".manifest.tmp", error);
}

#[test]
fn it_removes_what_only_it_can_have_left_and_goes_on_behind_its_numbers() {
    let mut rig = flushed();
    let ours = [
        "00000000000000ff.sst",
        "00000000000000fe.manifest",
        "00000000000000fd.sst.tmp",
        "CURRENT.tmp",
    ];
    // Names that only look like its own, and a number that it would not get to.
    let others = ["notes.txt", "notes.tmp", "00000000000001FF.sst", "ffffffffffffffff.sst"];
    for name in ours.iter().chain(&others) {
        rig.sim.disk.write_file(rig.options.dir.join(name), b"left over");
    }
    rig.reopen().unwrap();
    let is_there = |name: &str| rig.sim.disk.read_file(rig.options.dir.join(name)).is_some();
    for name in ours {
        assert!(!is_there(name), "{name} stays");
    }
    for name in others {
        assert!(is_there(name), "{name} is gone");
    }
    assert_eq!((current(&rig), rig.engine.cx.versions.next_file()), (Some(0x100), 0x101));
}

#[test]
fn its_own_files_are_known_by_their_names() {
    for (name, is_ours) in [
        ("CURRENT", true),
        ("CURRENT.tmp", true),
        ("00000000000000ff.sst", true),
        ("00000000000000ff.manifest.tmp", true),
        ("00000000000000ff.wal", false),
        ("LOCK", false),
        ("notes.tmp", false),
    ] {
        assert_eq!(is_engine_file(name), is_ours, "{name}");
    }
}

#[test]
fn tables_without_a_current_are_not_taken_for_a_new_directory() {
    let mut rig = flushed();
    rig.env.disk.remove(&rig.options.dir.join(manifest::CURRENT)).unwrap();
    let error = rig.reopen().unwrap_err();
    assert!(matches!(error, EngineError::CurrentMissing { .. }), "{error}");
}

#[test]
fn what_is_there_opens_on_a_full_disk_and_has_its_manifest_when_there_is_space() {
    let mut rig = flushed();
    let before = current(&rig);
    fail_new_manifest(&rig.sim, OpKind::Create, FailKind::Enospc);
    rig.reopen().unwrap();
    assert!(rig.engine.read_only_reason().is_some());
    rig.engine.compact(b"", None);
    assert!(!rig.engine.start_compaction(), "it could not be installed");
    rig.sim.disk.clear_faults();
    rig.engine.tick(rig.env.clock.now());
    rig.settle();
    // Although nobody wrote anything.
    assert!(current(&rig) > before);
    assert_eq!(rig.engine.read_only_reason(), None);
}

/// Unfinished files that an open on a full disk must keep are removed after the next manifest is
/// durable.
/// Guarantee: F3
#[test]
fn what_an_open_on_a_full_disk_had_to_leave_goes_when_there_is_a_manifest() {
    let mut rig = flushed();
    // With a second manifest nobody knows which of them a power loss would leave.
    for name in ["00000000000000aa.sst", "00000000000000ab.sst.tmp", "00000000000000ac.manifest"] {
        rig.sim.disk.write_file(rig.options.dir.join(name), b"left over");
    }
    let files = |rig: &Rig| rig.env.disk.list(&rig.options.dir).unwrap();
    let before = files(&rig);
    fail_new_manifest(&rig.sim, OpKind::Create, FailKind::Enospc);
    rig.reopen().unwrap();
    assert_eq!(files(&rig), before);
    rig.sim.disk.clear_faults();
    rig.engine.tick(rig.env.clock.now());
    rig.settle();
    let after = files(&rig);
    assert_eq!(after.len(), 3, "a table, a manifest, and CURRENT: {after:?}");
}

/// A database that opens on a full disk writes its manifest before any sstable. Covered sstables
/// can then be removed without a flush.
/// Guarantee: X3
#[test]
fn what_opens_on_a_full_disk_has_its_manifest_before_there_is_space_for_a_table() {
    let mut rig = flushed();
    rig.delete_range("", "");
    rig.flush();
    fail_new_manifest(&rig.sim, OpKind::Create, FailKind::Enospc);
    rig.reopen().unwrap();
    rig.write(&[("b", Some("2"))]);
    rig.sim.disk.clear_faults();
    fail_always(&rig.sim.disk, OpKind::Create, ".sst", FailKind::Enospc);
    rig.engine.tick(rig.env.clock.now());
    rig.settle();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert_eq!(rig.sstable_files(), [""; 0]);
}

#[test]
fn without_a_manifest_nothing_else_opens_and_for_no_other_reason() {
    let (env, sim) = sim::env(1);
    fail_new_manifest(&sim, OpKind::Create, FailKind::Enospc);
    let error = Engine::open(&env, options()).unwrap_err();
    assert!(error.is_disk_full(), "a new directory: {error}");
    let mut rig = flushed();
    fail_new_manifest(&rig.sim, OpKind::Sync, FailKind::Eio);
    let error = rig.reopen().unwrap_err();
    assert!(!error.is_disk_full(), "{error}");
}

#[test]
fn who_opens_it_to_look_changes_nothing_whatever_is_applied() {
    let rig = flushed();
    let changes = rig.sim.disk.op_count();
    let mut looked_at = Engine::open_read_only(&rig.env, rig.options.clone()).unwrap();
    assert!(looked_at.read_only_reason().is_some());
    let mut batch = WriteBatch::new();
    batch.put(b"b", b"2").unwrap();
    let batch = BatchRef::parse(batch.as_bytes()).unwrap();
    looked_at.apply(LogIndex(2), Term(1), Some(batch), &[]);
    looked_at.freeze();
    assert!(!looked_at.needs_flush() && !looked_at.start_flush());
    assert_eq!((rig.sim.jobs.run_all(), rig.sim.disk.op_count()), (0, changes));
}
