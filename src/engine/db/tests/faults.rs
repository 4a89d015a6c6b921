//! Failing operations, full disks, damaged and missing files.

use super::*;
use crate::EngineError;
use beachdb_env::Lane;
use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind};
use beachdb_wal::WalError;

/// Writes, flushes, and reads on a disk that fails; every answer must be right or an error. Returns
/// what must be there, and what may be there besides.
fn survive(env: &Env, context: &str) -> (Map, Vec<Map>) {
    let mut sure = Map::new();
    // Every state that a write of unknown effect could have made.
    let mut possible: Vec<Map> = vec![Map::new()];
    for life in 0..2_u8 {
        let Ok(db) = Db::open("db", options(env)) else { continue };
        for i in 0..12_u8 {
            let key = [i % 5];
            let value = [life, i];
            match db.write(
                batch(&[(&key, Some(&value)), (b"all", Some(&value))]),
                WriteOptions::default(),
            ) {
                Ok(_) => {
                    for state in &mut possible {
                        state.insert(key.to_vec(), value.to_vec());
                        state.insert(b"all".to_vec(), value.to_vec());
                    }
                    possible.dedup();
                }
                Err(e) if e.effect() == Effect::NotApplied => {}
                Err(_) => {
                    let with: Vec<Map> = possible
                        .iter()
                        .cloned()
                        .map(|mut state| {
                            state.insert(key.to_vec(), value.to_vec());
                            state.insert(b"all".to_vec(), value.to_vec());
                            state
                        })
                        .collect();
                    possible.extend(with);
                }
            }
            if i == 6 {
                drop(db.flush());
            }
            if let Ok(found) = contents(&db) {
                assert!(possible.contains(&found), "{context}: life {life}, write {i}: {found:?}");
            }
            if let Ok(found) = db.get(b"all") {
                let found = found.map(|v| v.to_vec());
                assert!(
                    possible.iter().any(|state| state.get(&b"all"[..]).cloned() == found),
                    "{context}: life {life}, write {i}: {found:?}"
                );
            }
        }
        drop(db.close());
    }
    if let [only] = &possible[..] {
        sure.clone_from(only);
    }
    (sure, possible)
}

#[test]
#[ignore = "long"]
fn a_failure_at_every_change_once_or_for_ever_never_gives_a_wrong_answer() {
    for error in [FailKind::Eio, FailKind::Enospc, FailKind::ShortWrite] {
        let (env, sim) = sim::env(1);
        survive(&env, "no failure");
        let changes = sim.disk.op_count();
        for at in 0..changes {
            for forever in [false, true] {
                let context = format!("{error:?} at change {at} of {changes}, forever {forever}");
                let (env, sim) = sim::env(1);
                sim.disk.fail(FailPoint { on: FailOn::Change(at), error, forever });
                let (sure, possible) = survive(&env, &context);
                sim.disk.clear_faults();
                sim.jobs.run_all();
                sim.jobs.abandon();
                for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                    sim.disk.crash(kind);
                    sim.disk.restart();
                    let db =
                        Db::open("db", options(&env)).unwrap_or_else(|e| panic!("{context}: {e}"));
                    let found = contents(&db).unwrap();
                    assert!(
                        possible.contains(&found),
                        "{context}: {found:?} is not in {possible:?}"
                    );
                    if possible.len() == 1 {
                        assert_eq!(found, sure, "{context}");
                    }
                }
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn a_failed_read_at_every_place_once_or_for_ever_never_gives_a_wrong_answer() {
    for op in [OpKind::Read, OpKind::Open, OpKind::List, OpKind::Stat] {
        for nth in 0..40 {
            for forever in [false, true] {
                let context = format!("{op:?} number {nth}, forever {forever}");
                let (env, sim) = sim::env(1);
                let on = FailOn::Matching { op: Some(op), path: String::new(), nth };
                sim.disk.fail(FailPoint { on, error: FailKind::Eio, forever });
                let (_, possible) = survive(&env, &context);
                sim.disk.clear_faults();
                sim.jobs.run_all();
                sim.jobs.abandon();
                sim.disk.crash(CrashKind::PowerLoss);
                sim.disk.restart();
                let db = Db::open("db", options(&env)).unwrap_or_else(|e| panic!("{context}: {e}"));
                let found = contents(&db).unwrap();
                assert!(possible.contains(&found), "{context}: {found:?} is not in {possible:?}");
            }
        }
    }
}

/// Guarantee: R10
/// Guarantee (Db): R10
#[test]
fn a_failed_read_is_an_error_of_that_read_only() {
    let rig = Rig::new(1);
    // Without a cache every read meets the disk.
    let db = Db::open("uncached", DbOptions { cache_bytes: 0, ..options(&rig.env) }).unwrap();
    db.put(b"a", b"1").unwrap();
    db.put(b"b", b"2").unwrap();
    db.flush().unwrap();
    let read = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
    for _ in 0..2 {
        rig.sim.disk.fail(FailPoint { on: read.clone(), error: FailKind::Eio, forever: false });
        assert!(matches!(db.get(b"a"), Err(DbError::Engine(EngineError::Table(_)))));
        assert_eq!(db.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        rig.sim.disk.fail(FailPoint { on: read.clone(), error: FailKind::Eio, forever: false });
        let mut iter = db.iter();
        assert!(iter.next().unwrap().is_err());
        assert!(iter.next().is_none(), "an iterator ends at an error");
        iter.seek(b"a");
        assert_eq!(iter.count(), 2, "and goes on when told to");
    }
    db.put(b"c", b"3").unwrap();
}

/// Guarantee: C2
/// Guarantee (Db): C2
#[test]
fn a_failed_sync_stops_all_writes_and_says_so() {
    for path in [".wal", ".sst", ".manifest"] {
        let mut rig = Rig::new(1);
        rig.db().put(b"a", b"1").unwrap();
        rig.sim.disk.fail_next_sync(path);
        let first = rig.db().put(b"b", b"2").and_then(|_| rig.db().flush()).unwrap_err();
        let second = rig.db().put(b"c", b"3").unwrap_err();
        assert!(
            matches!(second, DbError::Stopped { effect: Effect::NotApplied, .. }),
            "{first}; {second}"
        );
        assert!(second.to_string().contains(path), "{second}");
        // A client can learn the reason without a write.
        assert!(rig.db().read_only_reason().is_some_and(|why| why.contains(path)), "{path}");
        assert_eq!(rig.db().get(b"a").unwrap().as_deref(), Some(&b"1"[..]), "reads go on");
        assert_eq!(rig.db().get(b"c").unwrap(), None);
        assert!(rig.db().flush().is_err());
        rig.crash(CrashKind::PowerLoss);
        rig.open().unwrap();
        let found = contents(rig.db()).unwrap();
        assert_eq!(found.get(&b"a"[..]).map(Vec::as_slice), Some(&b"1"[..]));
        assert!(!found.contains_key(&b"c"[..]));
    }
}

const LONG_VALUE: &[u8] = &[1; 40_000];

/// The next open has an sstable to write, with [`LONG_VALUE`] at the key `a`.
fn killed_before_a_flush() -> Rig {
    let mut rig = Rig::new(1);
    rig.db().put(b"a", LONG_VALUE).unwrap();
    rig.crash(CrashKind::Process);
    rig
}

/// A database whose flush fails at the open serves reads and refuses writes.
#[test]
fn an_open_whose_flush_fails_serves_reads() {
    let mut rig = killed_before_a_flush();
    rig.sim.disk.fail_next_sync(".sst");
    rig.open().unwrap();
    assert_eq!(rig.db().get(b"a").unwrap().as_deref(), Some(LONG_VALUE));
    let refused = rig.db().put(b"b", b"2").unwrap_err();
    assert!(matches!(refused, DbError::Stopped { effect: Effect::NotApplied, .. }), "{refused}");
    rig.crash(CrashKind::PowerLoss);
    rig.open().unwrap();
    assert_eq!(contents(rig.db()).unwrap().len(), 1);
    rig.db().put(b"b", b"2").unwrap();
}

/// An open does not wait for a flush that hangs on the disk.
#[test]
fn an_open_does_not_wait_for_a_disk_that_hangs() {
    let mut rig = killed_before_a_flush();
    rig.sim.jobs.hold(Lane::Flush, true);
    rig.open().unwrap();
    assert!(rig.sim.jobs.queued(Lane::Flush) > 0, "it hangs");
    assert_eq!(rig.db().get(b"a").unwrap().as_deref(), Some(LONG_VALUE));
    rig.sim.jobs.hold(Lane::Flush, false);
    rig.db().flush().unwrap();
    assert_eq!(contents(rig.db()).unwrap().len(), 1);
}

/// A close does not wait for a job that hangs on the disk. It keeps the helper threads, because
/// their last handle waits for them.
#[test]
fn a_close_does_not_wait_for_a_disk_that_hangs() {
    let (env, sim) = sim::env(1);
    let db = Db::open("db", options(&env)).unwrap();
    let threads = Arc::downgrade(&env.jobs);
    drop(env);
    sim.jobs.hold(Lane::Flush, true);
    db.put(b"a", LONG_VALUE).unwrap();
    db.put(b"b", LONG_VALUE).unwrap();
    assert!(sim.jobs.queued(Lane::Flush) > 0, "it hangs");
    db.close().unwrap();
    assert!(threads.upgrade().is_some(), "they are not waited for");
}

/// A database whose log is larger than its memtable opens for reads, even if the flushes fail or
/// hang.
#[test]
fn an_open_of_a_long_log_serves_reads_when_its_flushes_fail_or_hang() {
    for hangs in [false, true] {
        let (env, sim) = sim::env(1);
        let large = DbOptions { memtable_bytes: 64 << 20, ..options(&env) };
        let db = Db::open("db", large).unwrap();
        for i in 0..20_u8 {
            db.put(&[i], LONG_VALUE).unwrap();
        }
        db.close().unwrap();
        if hangs {
            sim.jobs.hold(Lane::Flush, true);
        } else {
            sim.disk.fail_next_sync(".sst");
        }
        let db = Db::open("db", options(&env)).unwrap();
        assert_eq!(db.iter().count(), 20);
        let refused = db.put(b"more", b"1").unwrap_err();
        assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
        assert_eq!(matches!(refused, DbError::Stopped { .. }), !hangs, "{refused}");
        sim.jobs.hold(Lane::Flush, false);
        db.close().unwrap();
        let db = Db::open("db", options(&env)).unwrap();
        db.put(b"more", b"1").unwrap();
        assert_eq!(db.iter().count(), 21);
    }
}

/// Guarantee: C2
#[test]
fn a_failed_sync_of_a_compaction_stops_flushes_too_and_loses_nothing() {
    let mut rig = Rig::new(1);
    rig.sim.jobs.hold(Lane::Compact, true);
    rig.db().put(b"a", b"1").unwrap();
    rig.db().flush().unwrap();
    // More than a memtable, so that the second sstable comes by itself, and behind it what is in
    // the log only.
    rig.db().put(b"a", &[2; 70_000]).unwrap();
    rig.db().put(b"b", b"3").unwrap();
    for _ in 0..10 {
        rig.sim.jobs.run_all();
        rig.db().tick().unwrap();
    }
    let expected = contents(rig.db()).unwrap();
    let flushed = rig.db().inner.engine().flushed_applied();
    fail_once(&rig.sim.disk, OpKind::SyncDir, "engine", FailKind::Eio);
    assert!(rig.sim.jobs.run_lane(Lane::Compact), "a compaction was due");
    for _ in 0..3 {
        rig.db().flush().unwrap_err();
        rig.sim.jobs.run_all();
        rig.db().tick().unwrap();
    }
    assert_eq!(rig.db().inner.engine().flushed_applied(), flushed, "nothing was installed");
    rig.sim.jobs.hold(Lane::Compact, false);
    rig.crash(CrashKind::PowerLoss);
    rig.open().unwrap();
    assert_eq!(contents(rig.db()).unwrap(), expected);
}

/// Guarantee: F1
/// Guarantee (Db): F1
#[test]
fn a_full_disk_makes_it_read_only_and_space_brings_it_back() {
    let rig = Rig::new(1);
    let db = rig.db();
    let value = [5; 1_000];
    let unsynced = WriteOptions { sync: false };
    for i in 0..20_u8 {
        db.put(&[i], &value).unwrap();
    }
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
    let error = db.flush().unwrap_err();
    assert!(matches!(&error, DbError::NoSpace { .. }), "{error}");
    assert!(db.read_only_reason().unwrap().contains("full"));
    assert!(rig.files("db/engine", ".sst").is_empty(), "the partial table is removed");
    let refused = db.put(b"x", &value).unwrap_err();
    assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
    assert_eq!(db.iter().count(), 20, "reads go on");
    // Space comes back; a second later the next call notices.
    rig.sim.disk.set_capacity(None);
    rig.sim.clock.advance(1_100_000_000);
    db.write(batch(&[(b"x", Some(&value))]), unsynced).unwrap();
    assert_eq!(db.read_only_reason(), None);
    db.flush().unwrap();
    assert_eq!(db.iter().count(), 21);
    assert!(!rig.files("db/engine", ".sst").is_empty());
}

/// A compaction that needs a flush returns an error if there is no space, and runs when there is.
#[test]
fn a_compaction_that_waits_for_a_flush_without_space_says_so() {
    let rig = Rig::new(1);
    let db = rig.db();
    db.put(b"a", &[5; 1_000]).unwrap();
    db.flush().unwrap();
    db.put(b"b", &[5; 1_000]).unwrap();
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
    db.inner.engine_mut().compact(b"", None);
    let error = db.inner.wait_for_compaction().unwrap_err();
    assert!(matches!(&error, DbError::NoSpace { .. }), "{error}");
    assert_eq!(error.effect(), Effect::NotApplied);
    // It is done when there is space.
    rig.sim.disk.set_capacity(None);
    rig.sim.clock.advance(1_100_000_000);
    db.inner.wait_for_compaction().unwrap();
    assert_eq!(db.iter().count(), 2);
}

/// Guarantee: F1
/// Guarantee (Db): F1, W5
#[test]
fn a_full_log_refuses_writes_until_there_is_space_and_loses_nothing() {
    let mut rig = Rig::new(2);
    let value = [5; 3_000];
    let mut acknowledged = Map::new();
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes() + (40 << 10)));
    let mut unknown = None;
    for i in 0..60_u8 {
        match rig.db().put(&[i], &value) {
            Ok(_) => {
                acknowledged.insert(vec![i], value.to_vec());
            }
            Err(e) if e.effect() == Effect::Unknown => {
                assert_eq!(unknown, None, "only the first one is unknown: {e}");
                unknown = Some(i);
            }
            Err(e) => assert!(matches!(e, DbError::NoSpace { .. }), "{e}"),
        }
    }
    assert!(rig.db().read_only_reason().is_some());
    assert_eq!(contents(rig.db()).unwrap(), acknowledged);
    rig.sim.disk.set_capacity(None);
    rig.sim.clock.advance(1_100_000_000);
    rig.db().put(b"back", b"v").unwrap();
    acknowledged.insert(b"back".to_vec(), b"v".to_vec());
    if let Some(i) = unknown {
        // It was in the log's next group, and is now written before what came later.
        acknowledged.insert(vec![i], value.to_vec());
    }
    assert_eq!(contents(rig.db()).unwrap(), acknowledged);
    assert_eq!(rig.db().read_only_reason(), None);
    rig.open().unwrap();
    assert_eq!(contents(rig.db()).unwrap(), acknowledged);
}

/// A full log retries its last write when there is space, even without new writes.
#[test]
fn a_full_log_is_written_when_there_is_space_also_when_nobody_writes() {
    let rig = Rig::new(2);
    let db = rig.db();
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
    let error = db.put(b"a", LONG_VALUE).unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    for (capacity, is_full) in [(Some(rig.sim.disk.used_bytes()), true), (None, false)] {
        rig.sim.disk.set_capacity(capacity);
        rig.sim.clock.advance(1_100_000_000);
        db.tick().unwrap();
        assert_eq!(db.read_only_reason().is_some(), is_full);
    }
    assert_eq!(db.get(b"a").unwrap().as_deref(), Some(LONG_VALUE));
}

/// A full log retries a delete even while only the reserve is free, because the delete may free
/// space.
#[test]
fn a_delete_that_a_full_log_left_is_written_also_while_only_the_reserve_is_free() {
    let (env, sim) = sim::env(2);
    let with_reserve = DbOptions { reserve_bytes: Some(1 << 20), ..options(&env) };
    let db = Db::open("db", with_reserve).unwrap();
    let key = [7; 8_000];
    db.put(&key, b"1").unwrap();
    sim.disk.set_capacity(Some(sim.disk.used_bytes()));
    assert_eq!(db.delete(&key).unwrap_err().effect(), Effect::Unknown);
    sim.disk.set_capacity(Some(sim.disk.used_bytes() + (512 << 10)));
    sim.clock.advance(1_100_000_000);
    db.tick().unwrap();
    assert_eq!(db.get(&key).unwrap(), None);
    assert!(db.read_only_reason().unwrap().contains("reserve"));
    for _ in 0..3 {
        sim.jobs.run_all();
        db.tick().unwrap();
    }
    assert!(db.inner.engine().is_flushed(), "the flush that makes space takes it along");
}

/// Guarantee: F1
#[test]
fn it_opens_on_a_full_disk_for_reading_and_recovers() {
    let mut rig = Rig::new(3);
    for i in 0..20_u8 {
        rig.db().put(&[i], &[1; 500]).unwrap();
    }
    rig.db().flush().unwrap();
    rig.db.take().unwrap().close().unwrap();
    fail_always(&rig.sim.disk, OpKind::Create, "engine", FailKind::Enospc);
    rig.open().unwrap();
    assert_eq!(rig.db().iter().count(), 20);
    assert!(rig.db().put(b"x", b"v").is_err());
    rig.sim.disk.clear_faults();
    rig.sim.clock.advance(1_100_000_000);
    rig.db().put(b"x", b"v").unwrap();
    rig.db().flush().unwrap();
    rig.open().unwrap();
    assert_eq!(rig.db().iter().count(), 21);
}

/// A database that opens without space for a manifest releases no log until it has written one. The
/// end of the old manifest may not be durable.
/// Guarantee: F3
#[test]
fn what_opens_on_a_full_disk_releases_no_log_before_it_has_a_manifest() {
    let mut rig = Rig::new(3);
    rig.db().put(b"a", b"1").unwrap();
    rig.db().flush().unwrap();
    rig.db.take().unwrap().close().unwrap();
    fail_always(&rig.sim.disk, OpKind::Create, "engine", FailKind::Enospc);
    // The log makes spares, and looks behind each for what can be released.
    let with_spares = DbOptions { preallocate: true, ..options(&rig.env) };
    rig.db = Some(Db::open("db", with_spares).unwrap());
    rig.db().delete(b"a").unwrap();
    rig.sim.jobs.run_all();
    rig.db().tick().unwrap();
    assert_eq!(rig.db().stats().log_segments, 2);
    rig.sim.disk.clear_faults();
    rig.db().flush().unwrap();
    assert_eq!(rig.db().stats().log_segments, 1);
}

/// A closed database with an sstable, a manifest, and a log with records.
fn closed() -> Rig {
    let mut rig = Rig::new(7);
    for i in 0..30_u8 {
        rig.db().put(&[i], &[i; 50]).unwrap();
    }
    rig.db().flush().unwrap();
    for i in 30..40_u8 {
        rig.db().put(&[i], &[i; 50]).unwrap();
    }
    rig.db.take().unwrap().close().unwrap();
    rig
}

/// Guarantee: C4
/// Guarantee (Db): C4
#[test]
fn a_flipped_byte_in_any_file_is_never_a_wrong_answer() {
    let rig = closed();
    let expected: Map = (0..40_u8).map(|i| (vec![i], vec![i; 50])).collect();
    let mut files = vec!["db/engine/CURRENT".to_owned()];
    for (dir, suffix) in [("db/engine", ".manifest"), ("db/engine", ".sst"), ("db/wal", ".wal")] {
        let found = rig.files(dir, suffix);
        assert!(!found.is_empty(), "{suffix}");
        files.extend(found);
    }
    for path in files {
        let len = match path.ends_with(".manifest") {
            true => crate::tests::used_bytes(&rig.sim.disk, &path),
            false => rig.sim.disk.read_file(&path).unwrap().len() as u64,
        };
        let mut refused = 0;
        let step = (len / 400).max(1);
        for offset in (0..len).step_by(step as usize) {
            let disk = rig.sim.disk.fork(offset);
            disk.flip(&path, offset, 0x10);
            let env = Env { disk: Arc::new(disk), ..rig.env.clone() };
            let result = Db::open("db", options(&env)).and_then(|db| contents(&db));
            rig.sim.jobs.abandon();
            match result {
                Ok(found) => assert_eq!(found, expected, "{path} at {offset}"),
                Err(e) => {
                    let text = e.to_string();
                    let name = path.rsplit('/').next().unwrap();
                    assert!(
                        text.contains(name) || text.contains("log"),
                        "{path} at {offset}: {text}"
                    );
                    refused += 1;
                }
            }
        }
        assert!(refused > 0, "{path}: no flip was noticed");
    }
}

/// The error of an open on a copy of the disk, after `change`.
fn open_changed(rig: &Rig, change: &dyn Fn(&sim::SimDisk)) -> DbError {
    let disk = rig.sim.disk.fork(1);
    change(&disk);
    let env = Env { disk: Arc::new(disk), ..rig.env.clone() };
    Db::open("db", options(&env)).unwrap_err()
}

/// Guarantee (Db): C6
#[test]
fn a_missing_a_replaced_and_a_shortened_table_are_fatal_and_named() {
    let rig = closed();
    let sstable = rig.files("db/engine", ".sst").pop().unwrap();
    let open = |change: &dyn Fn(&sim::SimDisk)| {
        let error = open_changed(&rig, change);
        assert!(error.to_string().contains(&sstable), "{error}");
        error
    };
    let missing = open(&|disk| beachdb_env::Disk::remove(disk, Path::new(&sstable)).unwrap());
    assert!(matches!(missing, DbError::Engine(EngineError::MissingTable { .. })));
    let short = open(&|disk| {
        let bytes = disk.read_file(&sstable).unwrap();
        disk.write_file(&sstable, &bytes[..bytes.len() - 1]);
    });
    assert!(matches!(short, DbError::Engine(EngineError::WrongTable { what: "its length", .. })));
}

/// Guarantee (Db): C10
#[test]
fn a_lost_current_and_newer_formats_are_named() {
    let rig = closed();
    let current = "db/engine/CURRENT";
    let manifest = rig.files("db/engine", ".manifest").pop().unwrap();
    let open = |change: &dyn Fn(&sim::SimDisk)| open_changed(&rig, change);
    let lost = open(&|disk| beachdb_env::Disk::remove(disk, Path::new(current)).unwrap());
    assert!(matches!(lost, DbError::Engine(EngineError::CurrentMissing { .. })), "{lost}");
    let newer = open(&|disk| disk.write_file(current, b"beachdb current 2\nsomething else\n"));
    assert!(matches!(newer, DbError::Engine(EngineError::Unsupported { found: 2, .. })), "{newer}");
    let garbage = open(&|disk| disk.write_file(current, b"\x00\x01garbage"));
    assert!(
        matches!(garbage, DbError::Engine(EngineError::Corrupt { offset: 0, .. })),
        "{garbage}"
    );
    let dangling = open(&|disk| beachdb_env::Disk::remove(disk, Path::new(&manifest)).unwrap());
    assert!(dangling.to_string().contains(current), "{dangling}");
    let foreign = open(&|disk| {
        let wal = rig.files("db/wal", ".wal").pop().unwrap();
        disk.write_file(&manifest, &disk.read_file(wal).unwrap());
    });
    assert!(
        matches!(foreign, DbError::Engine(EngineError::Manifest(WalError::WrongKind { .. }))),
        "{foreign}"
    );
}

#[test]
fn a_missing_log_segment_with_all_unflushed_writes_is_noticed() {
    let mut rig = closed();
    let oldest = rig.files("db/wal", ".wal");
    // So large a memtable that nothing is flushed.
    let large = DbOptions { memtable_bytes: 64 << 20, ..options(&rig.env) };
    Db::open("db", large).unwrap().close().unwrap();
    for path in oldest {
        beachdb_env::Disk::remove(&rig.sim.disk, Path::new(&path)).unwrap();
    }
    for _ in 0..2 {
        let error = rig.open().unwrap_err();
        assert!(matches!(error, DbError::BadLogRecord { .. }), "{error}");
    }
}

#[test]
fn leftovers_of_unfinished_work_are_removed_and_foreign_files_stay() {
    let mut rig = closed();
    let orphans = [
        "db/engine/00000000000000ff.sst",
        "db/engine/00000000000000fe.manifest",
        "db/engine/00000000000000fd.manifest.tmp",
        "db/engine/CURRENT.tmp",
    ];
    // Numbers that would be the last ones, if they were ours.
    let foreign = [
        "db/engine/notes.txt",
        "db/engine/ffffffffffffffff.sst",
        "db/engine/00000001ffffffff.manifest",
        "db/engine/7fffffffffffffff.sst.tmp",
    ];
    for path in orphans.iter().chain(&foreign) {
        rig.sim.disk.write_file(path, b"left over");
    }
    rig.open().unwrap();
    for path in orphans {
        assert_eq!(rig.sim.disk.read_file(path), None, "{path}");
    }
    for path in foreign {
        assert!(rig.sim.disk.read_file(path).is_some(), "{path}");
    }
    rig.db().put(b"new", b"v").unwrap();
    rig.db().flush().unwrap();
    let sstables = rig.files("db/engine", ".sst");
    let newest = sstables.iter().rfind(|path| !foreign.contains(&path.as_str())).unwrap();
    assert!(
        newest.as_str() > "db/engine/00000000000000ff.sst",
        "numbers are never reused: {newest}"
    );
}
