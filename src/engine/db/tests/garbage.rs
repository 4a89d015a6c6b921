//! Garbage disappears without a call of [`Db::compact`], and the defaults fit a small disk.

use super::*;
use beachdb_env::Lane;
use std::ops::Range;

const VALUE: [u8; 10_000] = [7; 10_000];
const MIB: u64 = 1 << 20;

/// The defaults, divided by 64.
fn scaled(env: &Env) -> DbOptions {
    let compaction = CompactionOptions { table_bytes: MIB, ..CompactionOptions::default() };
    DbOptions { memtable_bytes: 1 << 20, segment_bytes: 64 << 10, compaction, ..defaults(env) }
}

fn defaults(env: &Env) -> DbOptions {
    DbOptions { env: Some(env.clone()), ..DbOptions::default() }
}

fn set(db: &Db, keys: Range<u32>, value: Option<&[u8]>) {
    for key in keys.map(u32::to_be_bytes) {
        db.write(batch(&[(&key, value)]), WriteOptions { sync: false }).unwrap();
    }
}

/// Three ways to turn all values into garbage.
const REMOVALS: [fn(&Db, u32); 3] = [
    |db, keys| set(db, 0..keys, None),
    |db, keys| set(db, 0..keys, Some(b"small")),
    |db, keys| assert!(db.delete_range(&[0; 4], &keys.to_be_bytes()).is_ok()),
];

/// Guarantee (Db): F3
#[test]
fn idle_database_frees_its_garbage() {
    for (way, remove) in REMOVALS.iter().enumerate() {
        // The values are only in the log, partly there, or nearly all in sstables.
        for (keys, rest_s) in [(70, 0), (280, 0), (320, 0), (320, 15)] {
            let (env, sim) = sim::env(1);
            let db = Db::open("db", scaled(&env)).unwrap();
            set(&db, 0..keys, Some(&VALUE));
            idle(&sim, &db, rest_s);
            remove(&db, keys);
            idle(&sim, &db, 15);
            let used = sim.disk.used_bytes();
            assert!(used < MIB / 2, "way {way}, {keys} keys, {rest_s} s: {used} bytes");
        }
    }
}

/// Guarantee (Db): R7
#[test]
fn garbage_stays_only_while_a_snapshot_needs_it() {
    for (way, remove) in REMOVALS.iter().enumerate() {
        let (env, sim) = sim::env(2);
        let db = Db::open("db", scaled(&env)).unwrap();
        set(&db, 0..350, Some(&VALUE));
        let snapshot = db.snapshot();
        remove(&db, 350);
        idle(&sim, &db, 15);
        assert_eq!(
            snapshot.iter().filter(|it| it.as_ref().unwrap().value == VALUE[..]).count(),
            350
        );

        drop(snapshot);
        idle(&sim, &db, 15);
        assert!(sim.disk.used_bytes() < MIB / 2, "way {way}: {}", sim.disk.used_bytes());
    }
}

#[test]
fn real_database_needs_no_tick() {
    let dir = tempfile::tempdir().unwrap();
    let env = os::env();
    let db = Db::open(dir.path(), scaled(&env)).unwrap();
    set(&db, 0..300, Some(&VALUE));
    db.flush().unwrap();
    set(&db, 0..300, None);

    let is_empty = |_| {
        os::pause(Duration::from_millis(100));
        let files = env.disk.list(&dir.path().join(ENGINE_DIR)).unwrap();
        !files.iter().any(|file| file.name.ends_with(".sst"))
    };
    assert!((0..1_200).any(is_empty), "{:#?}", db.stats());

    let inner = Arc::downgrade(&db.inner);
    db.close().unwrap();
    assert!(inner.upgrade().is_none(), "the timer has ended");
}

#[test]
fn brief_runs_accumulate_no_garbage() {
    for is_killed in [false, true] {
        let mut rig = Rig::new(3);
        rig.db = None;
        for run in 0..30 {
            rig.db = Some(Db::open("db", scaled(&rig.env)).unwrap());
            set(rig.db(), 0..50, Some(&VALUE));
            if is_killed {
                rig.crash(CrashKind::Process);
            }
            rig.db = None;
            let used = rig.sim.disk.used_bytes();
            assert!(used < 2 * MIB, "killed {is_killed}, run {run}: {used} bytes");
        }
    }
}

#[test]
fn brief_run_frees_what_it_deletes() {
    for (way, remove) in REMOVALS.iter().enumerate() {
        let (env, sim) = sim::env(4);
        set(&Db::open("db", scaled(&env)).unwrap(), 0..400, Some(&VALUE));
        remove(&Db::open("db", scaled(&env)).unwrap(), 400);
        assert!(sim.disk.used_bytes() < MIB / 2, "way {way}: {}", sim.disk.used_bytes());
    }
}

#[test]
fn close_finishes_a_slow_compaction_only_if_it_is_the_first() {
    for is_first in [true, false] {
        let (env, sim) = sim::env(9);
        let db = Db::open("db", scaled(&env)).unwrap();
        let write_tables = || {
            for _ in 0..2 {
                set(&db, 0..50, Some(&VALUE));
                db.flush().unwrap();
            }
        };
        if !is_first {
            write_tables();
            db.compact(None, None).unwrap();
        }

        // The compaction waits in its lane behind a job of four seconds.
        sim.jobs.run_all();
        sim.jobs.hold(Lane::Compact, true);
        let clock = sim.clock.clone();
        let slow = move || {
            clock.advance(4_000_000_000);
            Box::new(()) as beachdb_env::JobOutput
        };
        env.jobs.submit(Lane::Compact, Box::new(slow));
        write_tables();
        write_tables();
        assert!(db.inner.engine().is_compacting());
        sim.jobs.hold(Lane::Compact, false);

        let (inner, before) = (Arc::clone(&db.inner), db.stats().engine.compactions);
        db.close().unwrap();
        assert_eq!(inner.engine().stats().compactions - before, u64::from(is_first));
    }
}

#[test]
fn checkpoint_keeps_its_tables_until_the_first_write() {
    let (env, sim) = sim::env(8);
    let db = Db::open("db", scaled(&env)).unwrap();
    set(&db, 0..50, Some(&VALUE));
    let snapshot = db.snapshot();
    set(&db, 0..50, None);
    db.checkpoint("copy").unwrap();
    drop((snapshot, db));

    idle(&sim, &Db::open("copy", scaled(&env)).unwrap(), 15);
    assert!(checkpoint::read(&*env.disk, Path::new("copy")).unwrap().0.bytes > 500_000);

    let copy = Db::open("copy", scaled(&env)).unwrap();
    set(&copy, 0..1, None);
    idle(&sim, &copy, 15);
    assert!(!copy.inner.engine().has_tables());
}

#[test]
fn reads_of_a_queue_get_its_deleted_keys_compacted() {
    for remove in [REMOVALS[0], REMOVALS[2]] {
        for read in [DbCursor::first, DbCursor::last] {
            let (env, sim) = sim::env(5);
            let db = Db::open("db", defaults(&env)).unwrap();
            let is_short = || {
                let mut cursor = db.cursor(b"", None);
                cursor.set_max_steps(10);
                read(&mut cursor).is_ok()
            };
            set(&db, 0..1_000, Some(b"job"));
            remove(&db, 1_000);
            idle(&sim, &db, 3);
            assert!(!is_short(), "no reader has paid for a compaction yet");

            (0..10).for_each(|_| read(&mut db.cursor(b"", None)).unwrap());
            idle(&sim, &db, 1);
            assert!(is_short());
        }
    }
}

/// Guarantee (Db): F1, F3, F6
#[test]
fn small_disk_is_filled_and_emptied_with_the_defaults() {
    let (env, sim) = sim::env(6);
    sim.disk.set_capacity(Some(8 * MIB));
    for remove in [REMOVALS[0], REMOVALS[2]] {
        let db = Db::open("db", defaults(&env)).unwrap();
        let keys = (0..1_000_u32).find(|key| db.put(&key.to_be_bytes(), &VALUE).is_err()).unwrap();
        assert!(keys > 600, "{keys} values fit");
        assert_eq!(db.iter().count(), keys as usize);
        remove(&db, keys);
        idle(&sim, &db, 15);
        assert!(sim.disk.used_bytes() < MIB, "{}", sim.disk.used_bytes());
    }

    // Overwrites are never refused while the live data takes a third of the disk.
    let db = Db::open("db", defaults(&env)).unwrap();
    for key in (0..3_000).map(|n| n * 97 % 280) {
        set(&db, key..key + 1, Some(&VALUE));
    }
}

#[test]
fn puts_wait_only_once_in_each_shortage() {
    let (env, sim) = sim::env(10);
    let db = Db::open("db", scaled(&env)).unwrap();
    sim.jobs.hold(Lane::Compact, true);
    env.jobs.submit(Lane::Compact, Box::new(|| Box::new(())));
    let seconds_until_refused = |_| {
        let begun = env.clock.now();
        assert!(matches!(db.put(b"k", b"v"), Err(DbError::NoSpace { .. })));
        env.clock.now().since(begun) / 1_000_000_000
    };

    for _ in 0..2 {
        sim.disk.set_capacity(Some(sim.disk.used_bytes() + MIB));
        idle(&sim, &db, 2);
        assert_eq!([0; 3].map(seconds_until_refused), [5, 0, 0]);

        sim.disk.set_capacity(None);
        idle(&sim, &db, 2);
        db.put(b"k", b"v").unwrap();
    }
    sim.jobs.hold(Lane::Compact, false);
}

#[test]
fn sizes_follow_the_disk_unless_they_are_given() {
    let (env, sim) = sim::env(7);
    env.disk.create_dir_all(Path::new("db")).unwrap();
    let mib = |disk_mib: u64, options: DbOptions| {
        sim.disk.set_capacity(Some(sim.disk.used_bytes() + disk_mib * MIB));
        let sizes = Sizes::fit(&options, &*env.disk, Path::new("db"));
        [sizes.memtable, sizes.table, sizes.segment, sizes.reserve].map(|bytes| bytes / MIB)
    };
    assert_eq!(mib(2_048, defaults(&env)), [64, 64, 4, 132]);
    assert_eq!(mib(128, defaults(&env)), [4, 4, 1, 16]);
    assert_eq!(
        mib(128, DbOptions { memtable_bytes: 200 << 20, ..defaults(&env) }),
        [200, 4, 1, 64]
    );
    assert_eq!(mib(128, DbOptions { reserve_bytes: Some(99 * MIB), ..defaults(&env) })[3], 99);
}
