//! Checkpoints: what is in them, and what a crash or a failing disk at any operation leaves of
//! them.

use super::*;
use crate::transfer::checkpoint::{self, CheckpointError};
use beachdb_base::InternalOp;
use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind};

/// Three sstables and something in the log.
fn fill(db: &Db, seed: u64) -> Map {
    let mut map = Map::new();
    for i in 0..40_u8 {
        let key = [i % 17];
        let value = [i, seed as u8, 7];
        if i % 5 == 4 {
            db.delete(&key).unwrap();
            map.remove(&key[..]);
        } else {
            db.put(&key, &value).unwrap();
            map.insert(key.to_vec(), value.to_vec());
        }
        if i % 15 == 14 {
            db.flush().unwrap();
        }
    }
    map
}

fn checkpoint_contents(env: &Env, dir: &str) -> Map {
    let (description, state) = checkpoint::read(&*env.disk, Path::new(dir)).unwrap();
    assert_eq!(description.tables, state.tables.len() as u64);
    let db = Db::open(dir, options(env)).unwrap();
    let map = contents(&db).unwrap();
    assert_eq!(db.last_seq(), description.last_seq);
    db.close().unwrap();
    map
}

/// Whether a power loss now would leave it as it is.
fn is_durable(rig: &SimHandles, env: &Env, dir: &str, expected: &Map) -> bool {
    (0..10).all(|seed| {
        let disk = rig.disk.fork(seed);
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        let env = Env { disk: Arc::new(disk), ..env.clone() };
        let whole = checkpoint::read(&*env.disk, Path::new(dir)).is_ok();
        whole && checkpoint_contents(&env, dir) == *expected
    })
}

fn exists(env: &Env, path: &str) -> bool {
    env.disk.exists(Path::new(path)).unwrap()
}

/// Guarantee: B1
/// Guarantee (Db): B1
#[test]
fn a_checkpoint_holds_what_was_written_before_it_and_nothing_after() {
    let rig = Rig::new(1);
    let before = fill(rig.db(), 1);
    let made = rig.db().checkpoint("copies/one").unwrap();
    assert_eq!((made.linked, made.copied_bytes), (made.description.tables, 0));
    assert!(is_durable(&rig.sim, &rig.env, "copies/one", &before));
    rig.db().put(b"later", b"x").unwrap();
    rig.db().delete(&[1]).unwrap();
    rig.db().flush().unwrap();
    assert_eq!(checkpoint_contents(&rig.env, "copies/one"), before);
    // The copy may be changed as well; the original does not see it.
    let copy = Db::open("copies/one", options(&rig.env)).unwrap();
    copy.put(b"elsewhere", b"y").unwrap();
    copy.flush().unwrap();
    copy.close().unwrap();
    let mut after = before;
    after.insert(b"later".to_vec(), b"x".to_vec());
    after.remove(&[1][..]);
    assert_eq!(contents(rig.db()).unwrap(), after);
    assert!(!exists(&rig.env, "copies/one.tmp"));
}

/// Iterators over a node's checkpoint skip the node's internal rows.
/// Guarantee (Db): W10
#[test]
fn a_checkpoint_of_a_node_shows_what_its_users_wrote() {
    let rig = Rig::new(1);
    for key in [&b"\0"[..], b"a"] {
        rig.db().put(key, b"v").unwrap();
    }
    let index = rig.db().inner.engine().applied().0.next();
    let rows = [&b"members"[..], b"session"].map(|name| InternalOp::put(name, Bytes::new()));
    rig.db().inner.engine_mut().apply(index, Term(1), None, &rows);
    rig.db().checkpoint("one").unwrap();
    let copy = Db::open("one", options(&rig.env)).unwrap();
    let keys = |iter: DbIter| iter.map(|entry| entry.unwrap().key).collect::<Vec<_>>();
    assert_eq!(keys(copy.iter()), [&b"\0"[..], b"a"]);
    assert_eq!(keys(copy.iter().backward()), [&b"a"[..], b"\0"]);
    assert_eq!(keys(copy.scan(b"\0b", Some(b"\0c"))), [b""; 0]);
    assert_eq!(copy.inner.engine().internal_rows().unwrap().len(), 2, "they are there");
    let reader = Db::open_read_only("one", options(&rig.env)).unwrap();
    assert_eq!(reader.iter().count(), 2);
    assert_eq!(
        (copy.get(rows[0].key()).unwrap(), reader.get(rows[0].key()).unwrap()),
        (None, None)
    );
}

#[test]
fn an_empty_database_has_a_checkpoint_too() {
    let rig = Rig::new(1);
    rig.db().checkpoint("one").unwrap();
    assert_eq!(checkpoint_contents(&rig.env, "one"), Map::new());
}

/// Guarantee (Db): B1
#[test]
fn nothing_is_overwritten() {
    let rig = Rig::new(1);
    fill(rig.db(), 1);
    rig.sim.disk.write_file("there/precious", b"data");
    let error = rig.db().checkpoint("there").unwrap_err();
    assert!(matches!(error, DbError::Checkpoint(CheckpointError::Exists { .. })), "{error}");
    rig.sim.disk.write_file("other.tmp/precious", b"data");
    let error = rig.db().checkpoint("other").unwrap_err();
    assert!(matches!(error, DbError::Checkpoint(CheckpointError::NotOurs { .. })), "{error}");
    assert!(error.to_string().contains("precious"), "{error}");
    assert_eq!(rig.sim.disk.read_file("other.tmp/precious").as_deref(), Some(&b"data"[..]));
    rig.sim.disk.write_file("third.tmp/engine/0000000000000001.sst/x", b"data");
    rig.db().checkpoint("third").unwrap_err();
}

/// A checkpoint cannot be named `one.tmp`, because an unfinished checkpoint `one` has that name.
#[test]
fn no_checkpoint_has_the_name_of_an_unfinished_one() {
    let rig = Rig::new(1);
    let error = rig.db().checkpoint("one.tmp").unwrap_err();
    assert!(matches!(error, DbError::Checkpoint(CheckpointError::Temporary { .. })), "{error}");
    assert!(!exists(&rig.env, "one.tmp"));
}

/// A checkpoint among the files of a database is refused, even through a link, because an sstable
/// may need its name.
/// Guarantee: B1
#[test]
fn no_checkpoint_is_made_among_the_files_of_a_database() {
    let dir = tempfile::tempdir().unwrap();
    let at = |path: &str| dir.path().join(path);
    let db = Db::open(at("db"), DbOptions::default()).unwrap();
    let map = fill(&db, 1);
    db.flush().unwrap();
    std::os::unix::fs::symlink(at("db/engine"), at("link")).unwrap();
    for bad in ["db/engine/one", "db/engine/new/one", "db/wal/one", "link/one", "link/new/one"] {
        let error = db.checkpoint(at(bad)).unwrap_err();
        assert!(matches!(error, DbError::Checkpoint(CheckpointError::Inside { .. })), "{error}");
        assert!(!at(bad).exists() && !at("db/engine/new").exists());
    }
    // Where this leads is known only once a directory was made for it.
    let error = db.checkpoint(at("missing/../db/engine/one")).unwrap_err();
    assert!(matches!(error, DbError::Checkpoint(CheckpointError::NoName { .. })), "{error}");
    assert!(!at("missing").exists());
    db.checkpoint(at("db/one")).unwrap();
    let copy = Db::open(at("db/one"), DbOptions::default()).unwrap();
    assert_eq!(contents(&copy).unwrap(), map);
}

#[test]
fn a_slash_at_the_end_changes_nothing_and_no_name_is_none() {
    let rig = Rig::new(1);
    let map = fill(rig.db(), 1);
    rig.db().checkpoint("copies/one/").unwrap();
    assert_eq!(checkpoint_contents(&rig.env, "copies/one"), map);
    assert_eq!(rig.files("copies/one", "LOCK").len(), 1, "of the database that was opened there");
    for bad in ["", "/"] {
        rig.db().checkpoint(bad).unwrap_err();
    }
}

/// Guarantee: B1
#[test]
fn two_that_work_for_one_name_do_not_mix() {
    let rig = Rig::new(1);
    let map = fill(rig.db(), 1);
    rig.db().flush().unwrap();
    let first = rig.db().inner.engine().checkpoint("copies/one".into(), None);
    let second = rig.db().inner.engine().checkpoint("copies/one".into(), None);
    // One step is enough to hold the directory; the next ones give it its name.
    let held = rig.env.disk.lock(Path::new("copies/one.tmp/LOCK"));
    drop(held);
    rig.env.disk.create_dir_all(Path::new("copies/one.tmp")).unwrap();
    let held = rig.env.disk.lock(Path::new("copies/one.tmp/LOCK")).unwrap();
    let error = second.run().unwrap_err();
    assert!(matches!(error, CheckpointError::Busy { .. }), "{error}");
    drop(held);
    first.run().unwrap();
    assert_eq!(checkpoint_contents(&rig.env, "copies/one"), map);
}

#[test]
fn tables_are_copied_where_they_cannot_be_linked() {
    let rig = Rig::new(1);
    let map = fill(rig.db(), 1);
    fail_always(&rig.sim.disk, OpKind::Link, "", FailKind::Exdev);
    let made = rig.db().checkpoint("one").unwrap();
    assert_eq!((made.linked, made.copied_bytes), (0, made.description.bytes));
    assert!(is_durable(&rig.sim, &rig.env, "one", &map));
}

/// A checkpoint that must copy its sstables starts only if there is space for all of them.
/// Guarantee (Db): B9
#[test]
fn copies_need_space_for_all_tables() {
    let rig = Rig::new(1);
    let map = fill(rig.db(), 1);
    rig.db().flush().unwrap();
    fail_always(&rig.sim.disk, OpKind::Link, "", FailKind::Exdev);
    let work = rig.db().inner.engine().checkpoint("one".into(), None);
    let (_, bytes) = work.progress();
    let written = rig.sim.disk.tried(OpKind::Write);
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes() + bytes - 1));
    let Err(DbError::Checkpoint(error)) = rig.db().checkpoint("one") else { panic!("it fits") };
    let why = format!("{bytes} bytes are needed, and ");
    assert!(error.is_disk_full() && error.to_string().contains(&why), "{error}");
    assert_eq!(rig.sim.disk.tried(OpKind::Write), written, "nothing was copied");
    assert!(!exists(&rig.env, "one.tmp"));
    rig.sim.disk.set_capacity(None);
    rig.db().checkpoint("one").unwrap();
    assert_eq!(checkpoint_contents(&rig.env, "one"), map);
}

/// All changes of the disk that a checkpoint makes, by number.
fn changes_of_a_checkpoint(seed: u64) -> std::ops::Range<u64> {
    let rig = Rig::new(seed);
    fill(rig.db(), seed);
    let start = rig.sim.disk.op_count();
    rig.db().checkpoint("copies/one").unwrap();
    start..rig.sim.disk.op_count()
}

/// Guarantee: B1
/// Tier: CI
#[test]
fn a_crash_at_any_change_leaves_the_whole_checkpoint_or_none() {
    for seed in beachdb_env::sim::sweep(0..3) {
        let changes = changes_of_a_checkpoint(seed);
        assert!(changes.clone().count() > 20, "{changes:?}");
        for at in changes {
            for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                let context = format!("seed {seed}, change {at}, {kind:?}");
                let mut rig = Rig::new(seed);
                let map = fill(rig.db(), seed);
                rig.sim.disk.crash_at(at);
                let acknowledged = rig.db().checkpoint("copies/one").is_ok();
                rig.crash(kind);
                let there = exists(&rig.env, "copies/one");
                assert!(there || !acknowledged, "{context}: it was acknowledged");
                if there {
                    assert_eq!(checkpoint_contents(&rig.env, "copies/one"), map, "{context}");
                }
                rig.open().unwrap_or_else(|e| panic!("{context}: {e}"));
                assert_eq!(contents(rig.db()).unwrap(), map, "{context}");
                // What is left is in nobody's way.
                let name = if there { "copies/two" } else { "copies/one" };
                rig.db().checkpoint(name).unwrap_or_else(|e| panic!("{context}: {e}"));
                assert_eq!(checkpoint_contents(&rig.env, name), map, "{context}");
            }
        }
    }
}

/// Guarantee: B1
#[test]
fn a_failure_at_any_change_is_an_error_of_the_checkpoint_or_of_the_flush_before() {
    let changes = changes_of_a_checkpoint(1);
    for at in changes {
        for error in [FailKind::Eio, FailKind::Enospc] {
            for forever in [false, true] {
                let context = format!("{error:?} at change {at}, forever: {forever}");
                let mut rig = Rig::new(1);
                let map = fill(rig.db(), 1);
                rig.sim.disk.fail(FailPoint { on: FailOn::Change(at), error, forever });
                let result = rig.db().checkpoint("copies/one");
                rig.sim.disk.clear_faults();
                assert_eq!(contents(rig.db()).unwrap(), map, "{context}: reads go on");
                let there = exists(&rig.env, "copies/one");
                if there {
                    assert_eq!(checkpoint_contents(&rig.env, "copies/one"), map, "{context}");
                }
                match result {
                    Ok(_) => assert!(there, "{context}"),
                    Err(DbError::Checkpoint(_)) => {
                        let left = exists(&rig.env, "copies/one.tmp");
                        assert!(!left || forever, "{context}: what it made is removed");
                        rig.db().put(b"more", b"x").unwrap_or_else(|e| panic!("{context}: {e}"));
                        rig.db().delete(b"more").unwrap();
                    }
                    // The flush before it: what that means is told in `faults`.
                    Err(_) => rig.open().unwrap_or_else(|e| panic!("{context}: {e}")),
                }
                let name = if there { "copies/two" } else { "copies/one" };
                let again = rig.db().checkpoint(name);
                again.unwrap_or_else(|e| panic!("{context}: {e}"));
                assert_eq!(checkpoint_contents(&rig.env, name), map, "{context}");
            }
        }
    }
}

#[test]
fn files_that_are_not_of_one_checkpoint_are_refused() {
    let rig = Rig::new(1);
    fill(rig.db(), 1);
    rig.db().checkpoint("one").unwrap();
    rig.db().put(b"more", b"x").unwrap();
    rig.db().checkpoint("two").unwrap();
    let other = rig.sim.disk.read_file("two/CHECKPOINT").unwrap();
    rig.sim.disk.write_file("one/CHECKPOINT", &other);
    let error = checkpoint::read(&*rig.env.disk, Path::new("one")).unwrap_err();
    assert!(matches!(error, CheckpointError::Differs { .. }), "{error}");
    rig.env.disk.remove(Path::new("one/CHECKPOINT")).unwrap();
    let error = checkpoint::read(&*rig.env.disk, Path::new("one")).unwrap_err().to_string();
    assert!(error.contains("not a checkpoint"), "{error}");
}

/// Planted bugs of checkpoints are seen by the tests above.
#[cfg(beach_planted)]
#[test]
fn planted_bugs_of_checkpoints_are_caught() {
    use beachdb_base::planted::{Bug, select};
    for bug in [Bug::CheckpointDirNotSynced, Bug::CheckpointMissesFlush] {
        select(Some(bug));
        let seen = std::panic::catch_unwind(
            a_checkpoint_holds_what_was_written_before_it_and_nothing_after,
        );
        select(None);
        assert!(seen.is_err(), "{bug:?} is not caught");
    }
}
