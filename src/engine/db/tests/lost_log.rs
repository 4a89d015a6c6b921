//! A log that was cut or removed is refused, and a complete one never is.

use super::*;
use beachdb_env::Disk;
use beachdb_env::sim::SimDisk;

const KEYS: u8 = 100;
const FLUSHED: u8 = 20;

fn short_segments(env: &Env) -> DbOptions {
    DbOptions {
        memtable_bytes: 8 << 20,
        segment_bytes: 16 << 10,
        preallocate: true,
        ..options(env)
    }
}

fn first_keys(count: u8) -> Map {
    (0..count).map(|key| (vec![key], vec![key; 500])).collect()
}

/// A database whose unflushed keys fill several segments, after a close or a crash.
fn written(crash: Option<CrashKind>) -> Rig {
    let (env, sim) = sim::env(1);
    let mut rig = Rig { db: Some(Db::open("db", short_segments(&env)).unwrap()), env, sim };
    for (key, value) in first_keys(KEYS) {
        if key == [FLUSHED] {
            rig.db().flush().unwrap();
        }
        rig.db().put(&key, &value).unwrap();
    }
    match crash {
        Some(kind) => rig.crash(kind),
        None => rig.db.take().unwrap().close().unwrap(),
    }
    rig
}

fn remove(disk: &SimDisk, files: &[String]) {
    files.iter().for_each(|file| disk.remove(Path::new(file)).unwrap());
}

fn cut(disk: &SimDisk, file: &str, len: usize) {
    disk.write_file(file, &disk.read_file(file).unwrap()[..len]);
}

/// Guarantee (Db): B5, B8, C3, C8
#[test]
fn incomplete_log_is_refused_until_the_loss_is_accepted() {
    type Damage = fn(&SimDisk, &[String]);
    // Each with the number of keys that remain. A segment has 27 of them.
    let damages: [(Damage, u8); 8] = [
        (|disk, _| disk.rename(Path::new("db/wal"), Path::new("away")).unwrap(), FLUSHED),
        (remove, FLUSHED),
        (|disk, files| remove(disk, &files[..1]), FLUSHED),
        (|disk, files| remove(disk, &files[1..2]), 27),
        (|disk, files| remove(disk, &files[3..]), 81),
        (|disk, files| cut(disk, &files[3], 0), 81),
        (|disk, files| cut(disk, &files[3], 1_000), 82),
        (|disk, files| cut(disk, &files[1], 1_000), 28),
    ];
    for crash in [None, Some(CrashKind::Process)] {
        for (number, (damage, remaining)) in damages.iter().enumerate() {
            let context = format!("{crash:?}, damage {number}");
            let rig = written(crash);
            let options = || short_segments(&rig.env);
            damage(&rig.sim.disk, &rig.files("db/wal", ".wal"));

            let changes = rig.sim.disk.op_count();
            Db::open_read_only("db", options()).expect_err(&context);
            assert_eq!(rig.sim.disk.op_count(), changes, "{context}");
            for _ in 0..2 {
                Db::open("db", options()).expect_err(&context);
            }

            let db = Db::open_accepting_loss("db", options()).expect(&context);
            assert_eq!(db.last_seq().0, u64::from(*remaining), "{context}");
            db.put(&[*remaining], &[*remaining; 500]).unwrap();
            drop(db);
            let db = Db::open("db", options()).expect(&context);
            assert!(contents(&db).unwrap() == first_keys(remaining + 1), "{context}");

            assert_eq!(db.verify(None).damaged, 0, "{context}");
            remove(&rig.sim.disk, &rig.files("db/wal", ".wal"));
            assert!(db.verify(None).faults[0].contains("Db::open_accepting_loss"), "{context}");
        }
    }
}

/// Guarantee (Db): C8
#[test]
fn removed_log_is_refused_after_a_power_loss() {
    for seed in 0..10 {
        let mut rig = Rig::new(seed);
        rig.db().put(b"k", b"v").unwrap();
        rig.crash(CrashKind::PowerLoss);
        remove(&rig.sim.disk, &rig.files("db/wal", ".wal"));
        assert!(rig.open().is_err(), "seed {seed}");
    }
}

/// Guarantee (Db): C5
#[test]
fn damage_to_the_last_write_before_a_crash_removes_only_that_write() {
    let mut rig = written(Some(CrashKind::Process));
    let newest = rig.files("db/wal", ".wal").pop().unwrap();
    let last = rig.sim.disk.read_file(&newest).unwrap().iter().rposition(|byte| *byte != 0);
    rig.sim.disk.flip(&newest, last.unwrap() as u64, 1);
    rig.open().unwrap();
    assert!(rig.db().recovery().cut.is_some());
    assert!(contents(rig.db()).unwrap() == first_keys(KEYS - 1));
}

#[test]
fn crash_while_a_loss_is_accepted_loses_nothing_more() {
    for change in 1.. {
        let mut rig = written(None);
        cut(&rig.sim.disk, &rig.files("db/wal", ".wal")[3], 1_000);
        rig.sim.disk.crash_at(rig.sim.disk.op_count() + change);
        rig.db = Db::open_accepting_loss("db", short_segments(&rig.env)).ok();
        let was_interrupted = rig.sim.disk.is_down();
        rig.crash(CrashKind::PowerLoss);

        let db = Db::open_accepting_loss("db", short_segments(&rig.env)).unwrap();
        assert!(contents(&db).unwrap() == first_keys(82), "change {change}");
        if !was_interrupted {
            return assert!(change > 10);
        }
    }
}

#[test]
fn copy_in_two_passes_opens() {
    let rig = written(None);
    let options = || short_segments(&rig.env);
    let disk = &rig.sim.disk;
    let copy = || {
        for dir in ["db/engine", "db/wal"] {
            disk.create_dir_all(&Path::new("copy").join(dir)).unwrap();
            for file in rig.files(dir, "") {
                disk.write_file(format!("copy/{file}"), &disk.read_file(&file).unwrap());
            }
        }
    };
    copy();
    let db = Db::open("db", options()).unwrap();
    for (key, value) in first_keys(200) {
        db.put(&key, &value).unwrap();
        if key == [190] {
            db.flush().unwrap();
        }
    }
    db.close().unwrap();
    copy();

    assert_eq!(Db::open_read_only("copy/db", options()).unwrap().iter().count(), 200);
    assert!(contents(&Db::open("copy/db", options()).unwrap()).unwrap() == first_keys(200));
    assert_eq!(rig.files("copy/db/engine", "").iter().filter(|it| it.contains("WAL-")).count(), 1);
}

#[test]
fn checkpoint_needs_a_log_only_after_a_write() {
    let rig = Rig::new(1);
    rig.db().put(b"k", b"v").unwrap();
    rig.db().checkpoint("copy").unwrap();
    let Rig { env, db, .. } = rig;
    drop(db);
    let open = || Db::open("copy", options(&env));
    let move_log = |to| env.disk.rename(Path::new("copy/wal"), Path::new(to)).unwrap();

    assert!(open().unwrap().get(b"k").unwrap().is_some());
    move_log("after-read");
    open().unwrap().put(b"k", b"w").unwrap();
    move_log("after-write");
    assert!(matches!(open(), Err(DbError::Log(_))));
}
