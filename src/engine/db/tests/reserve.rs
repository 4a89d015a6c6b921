//! The reserve: a database that filled its disk opens, reads, deletes, and compacts itself free.

use super::*;

const VALUE: [u8; 2_000] = [7; 2_000];

/// The proportions of the defaults: a reserve of about 500 KiB, and one in the log's directory.
fn with_reserve(env: &Env) -> DbOptions {
    let compaction = CompactionOptions {
        table_bytes: 256 << 10,
        base_bytes: 1 << 20,
        l0_tables: 4,
        ..options(env).compaction
    };
    let memtable_bytes = 256 << 10;
    let segment_bytes = 32 << 10;
    let small = DbOptions { memtable_bytes, segment_bytes, compaction, ..options(env) };
    DbOptions { preallocate: true, reserve_bytes: None, ..small }
}

fn key(i: u32) -> [u8; 4] {
    i.to_be_bytes()
}

/// Puts these keys until there is no space; the first that was not taken.
fn fill(sim: &SimHandles, db: &Db, keys: std::ops::RangeFrom<u32>) -> u32 {
    for i in keys.take(100_000) {
        sim.jobs.run_all();
        match db.put(&key(i), &VALUE) {
            Ok(_) => {}
            Err(e) => {
                assert!(matches!(e, DbError::NoSpace { effect: Effect::NotApplied, .. }), "{e}");
                return i;
            }
        }
    }
    panic!("the disk has no end");
}

/// Time passes, and nobody does anything but calling [`Db::tick`], until puts are taken again.
fn wait_for_space(sim: &SimHandles, db: &Db) {
    for _ in 0..300 {
        sim.clock.advance(1_100_000_000);
        for _ in 0..20 {
            sim.jobs.run_all();
            db.tick().unwrap();
        }
        if db.read_only_reason().is_none() {
            return;
        }
    }
    panic!("{:?}: {:#?}", db.read_only_reason(), db.stats());
}

/// Guarantee: F2
#[test]
#[ignore = "long"]
fn a_database_that_filled_its_disk_opens_and_deletes_its_way_out() {
    for by_range in [false, true] {
        let (env, sim) = sim::env(1);
        let mut db = Db::open("db", with_reserve(&env)).unwrap();
        sim.disk.set_capacity(Some(8 << 20));
        let mut n = fill(&sim, &db, 0..);
        assert!(n > 2_000, "{n} keys on 8 MiB");
        assert!(db.read_only_reason().unwrap().contains("reserve"));
        for kind in [CrashKind::Process, CrashKind::PowerLoss] {
            sim.disk.crash(kind);
            sim.jobs.abandon();
            drop(db);
            sim.jobs.abandon();
            sim.disk.restart();
            db = Db::open("db", with_reserve(&env)).unwrap();
            assert_eq!(db.iter().count(), n as usize);
            // Opening it made some space.
            n = fill(&sim, &db, n..);
        }
        let kept = |i: u32| i.is_multiple_of(50);
        if by_range {
            for i in (0..n).step_by(50) {
                db.delete_range(&key(i + 1), &key(i + 50)).unwrap();
            }
        } else {
            for i in (0..n).filter(|i| !kept(*i)) {
                db.delete(&key(i)).unwrap();
                sim.jobs.run_all();
            }
        }
        wait_for_space(&sim, &db);
        db.put(&key(1), &VALUE).unwrap();
        let found: Vec<_> = db.iter().map(|entry| entry.unwrap().key).collect();
        let expected = (0..n).filter(|i| kept(*i) || *i == 1).map(|i| key(i).to_vec());
        assert_eq!(found, expected.collect::<Vec<_>>());
        assert!(fill(&sim, &db, 0..) > n / 2, "most of the space is back");
    }
}

/// Guarantee: F3
/// Guarantee (Db): F3, F6
#[test]
fn released_snapshot_frees_a_full_disk() {
    let (env, sim) = sim::env(1);
    let db = Db::open("db", with_reserve(&env)).unwrap();
    sim.disk.set_capacity(Some(4 << 20));
    let snapshot = db.snapshot();
    let is_full = |i: u32| {
        sim.jobs.run_all();
        db.put(&key(i % 2), &VALUE).is_err()
    };
    assert!((0..10_000).any(is_full));
    drop(snapshot);
    wait_for_space(&sim, &db);
    assert!(fill(&sim, &db, 0..) > 1_000, "most of the space is back");
}

/// Guarantee: F2
/// Guarantee (Db): F2
#[test]
fn a_disk_that_others_filled_to_the_last_block_is_opened_and_read_and_takes_deletes() {
    let (env, sim) = sim::env(2);
    let mut db = Db::open("db", with_reserve(&env)).unwrap();
    for i in 0..200 {
        db.put(&key(i), &VALUE).unwrap();
    }
    sim.jobs.run_all();
    db.tick().unwrap();
    let has_reserve = || sim.disk.read_file("db/wal/reserve").is_some();
    assert!(has_reserve());
    db.close().unwrap();
    sim.disk.set_capacity(Some(sim.disk.used_bytes()));
    db = Db::open("db", with_reserve(&env)).unwrap();
    assert_eq!(db.iter().count(), 200);
    // What that gave back is gone as well.
    sim.disk.set_capacity(Some(sim.disk.used_bytes()));
    sim.clock.advance(1_100_000_000);
    let refused = db.put(b"more", &VALUE).unwrap_err();
    assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
    for i in 0..100 {
        db.delete(&key(i)).unwrap();
    }
    assert_eq!(db.iter().count(), 100);
    sim.disk.set_capacity(None);
    wait_for_space(&sim, &db);
    db.put(b"more", &VALUE).unwrap();
    sim.jobs.run_all();
    db.tick().unwrap();
    assert!(has_reserve(), "for the next time");
    assert_eq!(db.iter().count(), 101);
}

/// Guarantee: F2
#[test]
fn writers_of_one_group_are_refused_one_by_one_when_there_is_no_space() {
    let (env, sim) = sim::env(3);
    let db = Db::open("db", with_reserve(&env)).unwrap();
    db.put(b"a", b"1").unwrap();
    sim.disk.set_capacity(Some(sim.disk.used_bytes() + (300 << 10)));
    sim.clock.advance(1_100_000_000);
    // Both wait until this one steps down, so that they are one group.
    let lead = db.inner.lead();
    std::thread::scope(|scope| {
        let put = scope.spawn(|| db.put(b"b", b"2"));
        let delete = scope.spawn(|| db.delete(b"a"));
        while db.inner.commit.waiting() < 2 {
            std::thread::yield_now();
        }
        drop(lead);
        assert!(matches!(put.join().unwrap(), Err(DbError::NoSpace { .. })));
        delete.join().unwrap().unwrap();
    });
    assert_eq!(db.iter().count(), 0);
}
