//! What the API promises, without faults.

use super::*;
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX};
use beachdb_base::limits::{MAX_FROZEN_MEMTABLES, MAX_SNAPSHOTS};
use beachdb_env::{Clock, Lane};
use std::sync::Barrier;

const UNSYNCED: WriteOptions = WriteOptions { sync: false };

/// Guarantee (Db): W3, S9
#[test]
fn put_get_delete_batch_and_sequence_numbers() {
    let rig = Rig::new(1);
    let db = rig.db();
    assert_eq!(db.put(b"a", b"1").unwrap(), SequenceNumber(1));
    let applied = db
        .write(
            batch(&[(b"b", Some(b"2")), (b"a", None), (b"c", Some(b""))]),
            WriteOptions::default(),
        )
        .unwrap();
    assert_eq!((applied.first_seq.0, applied.last_seq.0), (2, 4));
    assert_eq!(db.get(b"a").unwrap(), None);
    assert_eq!(db.get_with_seq(b"b").unwrap().unwrap().0, SequenceNumber(2));
    assert_eq!(db.get(b"c").unwrap().as_deref(), Some(&b""[..]));
    assert_eq!(db.get_at(b"a", SequenceNumber(1)).unwrap().unwrap().1, &b"1"[..]);
    assert_eq!(db.delete(b"c").unwrap(), SequenceNumber(5));
    assert_eq!(db.last_seq(), SequenceNumber(5));
}

/// Guarantee (Db): W5, W10
#[test]
fn what_cannot_be_written_is_refused_and_not_applied() {
    let rig = Rig::new(1);
    let db = rig.db();
    let mut reserved = RESERVED_KEY_PREFIX.to_vec();
    reserved.push(b'x');
    assert!(matches!(db.put(&reserved, b"v"), Err(DbError::Batch(BatchError::ReservedKey))));
    assert!(matches!(db.put(b"", b"v"), Err(DbError::Batch(BatchError::EmptyKey))));
    let empty = db.write(WriteBatch::new(), WriteOptions::default()).unwrap_err();
    assert!(matches!(empty, DbError::Batch(BatchError::Empty)));
    assert_eq!(empty.effect(), Effect::NotApplied);
    assert_eq!(db.last_seq(), SequenceNumber(0));
}

#[test]
fn everything_is_there_after_close_and_open_and_after_drop_and_open() {
    let mut rig = Rig::new(2);
    let mut expected = Map::new();
    for round in 0..4 {
        for i in 0..50 {
            let key = format!("{round}/{i}");
            let value = format!("{i}");
            rig.db().put(key.as_bytes(), value.as_bytes()).unwrap();
            expected.insert(key.into(), value.into());
        }
        match round {
            0 => rig.db.take().unwrap().close().unwrap(),
            1 => drop(rig.db.take()),
            2 => rig.db().flush().unwrap(),
            _ => {}
        }
        rig.open().unwrap();
        assert_eq!(contents(rig.db()).unwrap(), expected, "round {round}");
        assert_eq!(rig.db().last_seq().0, expected.len() as u64);
    }
}

/// A read that ends after its database was closed starts no flush, because another process may use
/// the directory.
#[test]
fn a_reader_that_comes_behind_a_close_begins_nothing() {
    let mut rig = Rig::new(1);
    let inner = Arc::clone(&rig.db().inner);
    rig.db().put(b"a", b"1").unwrap();
    inner.engine_mut().freeze();
    rig.db.take().unwrap().close().unwrap();
    rig.env.jobs.submit(Lane::Read, Box::new(|| Box::new(())));
    rig.sim.jobs.run_all();
    inner.pump_if_due();
    assert!(!inner.engine().is_flushing());
}

/// A forked process that drops its copy of a database changes no file, and leaves the lock to its
/// parent.
#[test]
fn a_fork_that_drops_its_copy_leaves_the_database_as_it_is() {
    #[derive(Debug)]
    struct OfTheParent;
    impl LockGuard for OfTheParent {
        fn is_inherited(&self) -> bool {
            true
        }
    }
    let mut rig = Rig::new(1);
    rig.db().put(b"a", b"1").unwrap();
    let copy = rig.db.take().unwrap();
    *copy.inner.lock.lock().unwrap() = Some(Box::new(OfTheParent));
    let changes = rig.sim.disk.op_count();
    let inner = Arc::downgrade(&copy.inner);
    copy.close().unwrap();
    assert_eq!(rig.sim.disk.op_count(), changes, "{:#?}", rig.sim.disk.trace().last());
    let inner = inner.upgrade().expect("no table is dropped: the parent may have locked the cache");
    assert!(inner.lock.lock().unwrap().is_none(), "the child does not hold the lock");
}

/// Guarantee (Db): M12
#[test]
fn a_log_of_many_memtables_is_replayed_with_the_memory_of_a_few() {
    let (env, _sim) = sim::env(7);
    let large = DbOptions { memtable_bytes: 64 << 20, ..options(&env) };
    let db = Db::open("db", large.clone()).unwrap();
    let value = vec![b'v'; 8 << 10];
    for n in 0..200_u32 {
        db.put(&n.to_be_bytes(), &value).unwrap();
    }
    assert_eq!(db.stats().engine.flushes, 0, "everything is in the log");
    let before = contents(&db).unwrap();
    db.close().unwrap();

    let db = Db::open("db", options(&env)).unwrap();
    let stats = db.stats().engine;
    assert!(stats.flushes > 0, "opening flushes: {stats:?}");
    assert!(stats.frozen_memtables <= MAX_FROZEN_MEMTABLES as u64, "{stats:?}");
    assert_eq!(contents(&db).unwrap(), before);
    db.close().unwrap();

    let db = Db::open("db", large).unwrap();
    assert_eq!(contents(&db).unwrap(), before, "what opening flushed counts");
}

#[test]
fn what_a_long_log_held_is_flushed_by_the_open_and_what_a_short_one_held_is_not() {
    let (env, _sim) = sim::env(8);
    let options = DbOptions { memtable_bytes: 1 << 20, ..options(&env) };
    for (values, flushes) in [(10_u32, 0), (40, 1)] {
        let db = Db::open("db", options.clone()).unwrap();
        for n in 0..values {
            db.put(&n.to_be_bytes(), &[b'v'; 8 << 10]).unwrap();
        }
        db.close().unwrap();
        let db = Db::open("db", options.clone()).unwrap();
        // No job has run since: the open has waited.
        let stats = db.stats().engine;
        assert_eq!(
            (stats.flushes, stats.frozen_memtables, stats.memtable_entries == 0),
            (flushes, 0, flushes == 1),
            "{values}"
        );
        db.close().unwrap();
    }
}

/// An open flushes a log that has many segments, because each open begins a new one and reads all
/// of them.
#[test]
fn opens_for_one_small_write_each_do_not_pile_up_log_segments() {
    let (env, _sim) = sim::env(9);
    let options = DbOptions { memtable_bytes: 1 << 20, ..options(&env) };
    for n in 0..100_u32 {
        let db = Db::open("db", options.clone()).unwrap();
        assert_eq!(contents(&db).unwrap().len(), n as usize);
        assert!(db.stats().log_segments <= SEGMENTS_AT_OPEN as u64, "open {n}");
        db.put(&n.to_be_bytes(), b"v").unwrap();
        db.close().unwrap();
    }
}

/// Guarantee: C10
/// Guarantee (Db): C10
#[test]
fn a_second_open_of_the_same_directory_is_refused_until_the_first_is_closed() {
    let mut rig = Rig::new(1);
    let second = Db::open("db", options(&rig.env));
    assert!(matches!(second, Err(DbError::Locked { path }) if path == Path::new("db/LOCK")));
    rig.db().put(b"k", b"v").unwrap();
    let snapshot = rig.db().snapshot();
    let mut iter = rig.db().iter();
    rig.db.take().unwrap().close().unwrap();
    rig.open().unwrap();
    assert!(matches!(snapshot.get(b"k"), Err(DbError::Closed)), "the old one gave its lock away");
    assert!(matches!(iter.next(), Some(Err(DbError::Closed))));
    assert!(iter.next().is_none());
    assert_eq!(rig.db().get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
}

/// A database stays in the directory to which its path led at the open, even if a link in the path
/// changes.
#[test]
fn a_database_stays_where_its_path_led_when_it_was_opened() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let disk = os::env().disk;
    disk.create_dir_all(&at("one")).unwrap();
    std::os::unix::fs::symlink(at("one"), at("link")).unwrap();
    let db = Db::open(at("link"), DbOptions::default()).unwrap();
    let reader = Db::open_read_only(at("link"), DbOptions::default()).unwrap();
    disk.remove(&at("link")).unwrap();
    db.put(b"k", b"v").unwrap();
    db.flush().unwrap();
    reader.refresh().unwrap();
    assert_eq!(reader.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
    db.close().unwrap();
    let db = Db::open(at("one"), DbOptions::default()).unwrap();
    assert_eq!(db.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
}

/// Guarantee: R7
/// Guarantee (Db): R7
#[test]
fn an_iterator_shows_its_moment_while_writes_and_flushes_go_on() {
    let rig = Rig::new(3);
    let db = rig.db();
    for i in 0..3_000 {
        db.write(batch(&[(format!("k{i:05}").as_bytes(), Some(b"old"))]), UNSYNCED).unwrap();
    }
    let mut iter = db.iter();
    let mut seen = 0;
    for entry in iter.by_ref() {
        let entry = entry.unwrap();
        assert_eq!((entry.key, &entry.value[..]), (format!("k{seen:05}").into(), &b"old"[..]));
        if seen % 100 == 0 {
            let key = format!("k{:05}", seen + 50);
            db.write(batch(&[(key.as_bytes(), Some(b"new")), (b"zz", Some(b"new"))]), UNSYNCED)
                .unwrap();
            db.write(batch(&[(format!("k{seen:05}").as_bytes(), None)]), UNSYNCED).unwrap();
        }
        if seen % 700 == 0 {
            db.flush().unwrap();
        }
        seen += 1;
    }
    assert_eq!(seen, 3_000);
    iter.seek(b"k02999");
    assert_eq!(iter.by_ref().count(), 1, "and again, back, without the later keys");
    drop(iter);
    assert_eq!(db.stats().engine.snapshots, 0, "its pin is given back");
    assert_eq!(db.iter().count(), 3_000 - 30 + 1);
}

#[test]
fn seek_and_ranges() {
    let rig = Rig::new(1);
    let db = rig.db();
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        db.put(key.as_bytes(), b"v").unwrap();
    }
    db.flush().unwrap();
    db.delete(b"b/2").unwrap();
    let keys =
        |iter: DbIter| iter.map(|e| String::from_utf8(e.unwrap().key).unwrap()).collect::<Vec<_>>();
    assert_eq!(keys(db.scan(b"b/", Some(b"b0"))), ["b/1", "b/3"]);
    assert_eq!(keys(db.scan(b"b/2", None)), ["b/3", "c"]);
    assert_eq!(keys(db.scan(b"d", None)), [""; 0]);
    let snapshot = db.snapshot();
    let mut iter = snapshot.scan(b"", Some(b"c")).keys_only();
    assert!(iter.next().unwrap().unwrap().value.is_empty());
    iter.seek(b"b/3");
    assert_eq!(keys(iter), ["b/3"]);
}

#[test]
fn a_cursor_lends_what_it_stands_at_either_way_and_gives_large_values_away_without_a_copy() {
    let rig = Rig::new(1);
    let db = rig.db();
    let values = [vec![1_u8; 10], vec![2; 1_024], vec![3; 1_025]];
    for (key, value) in (b'a'..).zip(&values) {
        db.put(&[key], value).unwrap();
    }
    let seq = |i: usize| SequenceNumber(i as u64 + 1);
    let mut cursor = db.cursor(b"", None);
    cursor.first().unwrap();
    for (i, value) in values.iter().enumerate() {
        assert_eq!((cursor.value(), cursor.entry_seq()), (&value[..], seq(i)));
        cursor.next().unwrap();
    }
    cursor.last().unwrap();
    for (i, value) in values.iter().enumerate().rev() {
        assert_eq!((cursor.value(), cursor.entry_seq()), (&value[..], seq(i)));
        let one = cursor.value_bytes();
        let other = cursor.value_bytes();
        assert!(one == *value && other == *value);
        // It keeps a value above 1 KiB in a form that is shared.
        assert_eq!(one.as_ptr() == other.as_ptr(), i == 2, "{} bytes", value.len());
        cursor.prev().unwrap();
    }
    assert!(!cursor.valid());
}

/// Goes on until the move is done; returns how often it gave up.
fn patiently(cursor: &mut DbCursor, mut moved: Result<(), DbError>) -> usize {
    let mut times = 0;
    while matches!(moved, Err(DbError::Incomplete)) {
        assert!(!cursor.valid());
        times += 1;
        moved = cursor.go_on();
    }
    moved.unwrap();
    times
}

/// A cursor with a limit returns after a limited number of deleted keys, and can continue from
/// there (RocksDB #10300).
#[test]
fn a_cursor_with_a_limit_gives_up_among_deleted_and_newer_keys_and_goes_on_either_way() {
    let (env, _sim) = sim::env(1);
    // What is written after the flush stays in the active memtable.
    let large = DbOptions { memtable_bytes: 64 << 20, ..options(&env) };
    let db = Db::open("db", large).unwrap();
    let write = |keys: std::ops::Range<u32>, value: Option<&[u8]>| {
        let keys: Vec<_> = keys.map(u32::to_be_bytes).collect();
        let ops: Vec<_> = keys.iter().map(|key| (&key[..], value)).collect();
        db.write(batch(&ops), UNSYNCED).unwrap();
    };
    write(0..10_000, Some(b"v"));
    db.flush().unwrap();
    write(1..9_999, None);
    write(20_000..20_001, Some(b"v"));
    write(30_000..30_001, Some(b"v"));
    let mut cursor = db.cursor(b"", None);
    write(20_001..30_000, Some(b"newer"));
    cursor.set_max_steps(1_000);
    cursor.first().unwrap();
    for (key, gives_up) in [(9_999_u32, 9..12), (20_000, 0..1), (30_000, 1..12)] {
        let moved = cursor.next();
        let times = patiently(&mut cursor, moved);
        assert_eq!(cursor.key(), key.to_be_bytes());
        assert!(gives_up.contains(&times), "{times} times before {key}");
    }
    for (key, gives_up) in [(20_000_u32, 1..12), (9_999, 0..1), (0, 9..12)] {
        let moved = cursor.prev();
        let times = patiently(&mut cursor, moved);
        assert_eq!(cursor.key(), key.to_be_bytes());
        assert!(gives_up.contains(&times), "{times} times before {key}");
    }
    cursor.go_on().unwrap();
    assert_eq!(cursor.key(), 0_u32.to_be_bytes(), "there is nothing to go on with");
    cursor.set_max_steps(usize::MAX);
    cursor.next().unwrap();
    assert_eq!(cursor.key(), 9_999_u32.to_be_bytes());
}

/// Guarantee: R6
/// Guarantee (Db): R6
#[test]
fn old_sequence_numbers_get_snapshot_too_old_after_a_flush_and_pinned_ones_do_not() {
    let rig = Rig::new(1);
    let db = rig.db();
    db.put(b"k", b"1").unwrap();
    let pinned = db.snapshot();
    db.put(b"k", b"2").unwrap();
    db.put(b"k", b"3").unwrap();
    db.flush().unwrap();
    assert_eq!(pinned.get(b"k").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(db.get_at(b"k", SequenceNumber(2)).unwrap().unwrap().1, &b"2"[..]);
    drop(pinned);
    db.put(b"k", b"4").unwrap();
    db.put(b"k", b"5").unwrap();
    db.flush().unwrap();
    let error = db.get_at(b"k", SequenceNumber(4)).unwrap_err();
    assert_eq!(error.snapshot_too_old(), Some(SequenceNumber(5)));
    assert_eq!(db.oldest_readable_seq(), SequenceNumber(5));
}

#[test]
fn writers_wait_for_a_slow_flush_instead_of_filling_memory() {
    let rig = Rig::new(4);
    rig.sim.jobs.hold(Lane::Flush, true);
    let value = [7; 4_000];
    let mut most = 0;
    std::thread::scope(|scope| {
        // The lane is released from here when the writer has met the limit and time passes on the
        // virtual clock.
        scope.spawn(|| {
            while rig.sim.clock.now().0 == 0 {
                std::thread::yield_now();
            }
            rig.sim.jobs.hold(Lane::Flush, false);
        });
        for i in 0..400 {
            // A writer that has waited for a second is told so, and comes again.
            let write = || {
                let batch = batch(&[(format!("{i}").as_bytes(), Some(&value))]);
                rig.db().write(batch, UNSYNCED)
            };
            while let Err(e) = write() {
                assert!(matches!(e, DbError::Busy { .. }), "{e}");
                assert_eq!(e.effect(), Effect::NotApplied);
            }
            let stats = rig.db().stats().engine;
            most = most.max(stats.memtable_bytes + stats.frozen_bytes);
        }
    });
    assert_eq!(rig.db().iter().count(), 400);
    assert!(most < 6 * (64 << 10) * 2, "{most} bytes of memtables");
}

/// A writer waits no longer than the rate of the write pressure requires.
/// Guarantee: W11
/// Guarantee (Db): W11
#[test]
fn a_writer_is_slowed_down_to_the_rate_of_the_pressure_and_no_further() {
    let rig = Rig::new(4);
    rig.sim.jobs.hold(Lane::Flush, true);
    let pressure = || rig.db().stats().engine.write_pressure;
    let mut writes = 0_u64;
    while pressure() < 0.95 {
        let key = writes.to_be_bytes();
        rig.db().write(batch(&[(&key, Some(&[7; 100]))]), UNSYNCED).unwrap();
        writes += 1;
    }
    // From the second memtable to the fifth: 192 KiB at 8 MiB / s and more take less than 24 ms.
    let waited_ms = rig.sim.clock.now().0 / 1_000_000;
    assert!(writes > 500 && (2..24).contains(&waited_ms), "{waited_ms} ms for {writes} writes");
}

#[test]
fn the_time_that_writers_are_held_up_is_counted_by_reason() {
    let rig = Rig::new(4);
    rig.sim.jobs.hold(Lane::Flush, true);
    let value = [7; 4_000];
    let write = |i: u64| rig.db().write(batch(&[(&i.to_be_bytes(), Some(&value))]), UNSYNCED);
    let begun = rig.sim.clock.now();
    let refused = (0..1_000).find_map(|i| write(i).err()).expect("memory is bounded");
    assert!(matches!(refused, DbError::Busy { .. }), "{refused}");
    // Nothing but waiting takes time here.
    let waited_ms = rig.sim.clock.now().since(begun) / 1_000_000;
    let stalls = rig.db().stats().engine.stalls;
    assert!(waited_ms >= 1_000 && stalls.memtables_ms.abs_diff(waited_ms) <= 1, "{stalls:?}");
    assert_eq!((stalls.level0_ms, stalls.debt_ms, stalls.space_ms), (0, 0, 0));
}

#[test]
fn a_flush_releases_the_log() {
    let mut rig = Rig::new(5);
    let value = [1; 1_000];
    for i in 0..1_000 {
        rig.db().write(batch(&[(format!("{i}").as_bytes(), Some(&value))]), UNSYNCED).unwrap();
    }
    rig.db().flush().unwrap();
    rig.sim.jobs.run_all();
    rig.db().tick().unwrap();
    let stats = rig.db().stats();
    assert!(stats.log_bytes < 300_000, "{stats:?}");
    rig.open().unwrap();
    assert!(rig.db().recovery().records < 150, "only the newest segment: {}", rig.db().recovery());
    assert_eq!(rig.db().iter().count(), 1_000);
}

/// An idle database removes replaced sstables after their last reader has closed.
#[test]
fn an_idle_database_removes_replaced_tables_when_their_last_reader_is_gone() {
    let rig = Rig::new(6);
    let db = rig.db();
    let idle = || {
        for _ in 0..4 {
            rig.sim.clock.advance(1_100_000_000);
            db.tick().unwrap();
            rig.sim.jobs.run_all();
        }
    };
    db.write(batch(&[(b"a", Some(b"1")), (b"b", Some(b"2"))]), WriteOptions::default()).unwrap();
    db.flush().unwrap();
    let mut cursor = db.cursor(b"", None);
    cursor.first().unwrap();
    db.compact(None, None).unwrap();
    idle();
    assert_eq!(db.inner.engine().next_wakeup(), None, "nothing is due");
    assert_eq!(db.stats().engine.obsolete_tables, 1);
    drop(cursor);
    idle();
    assert_eq!(db.stats().engine.obsolete_tables, 0);
    assert_eq!(rig.files("db/engine", ".sst").len() as u64, db.stats().engine.tables);
}

/// A database works with the smallest and the largest value of each option.
#[test]
fn it_is_used_with_its_options_at_either_end() {
    for n in [0, 1, u64::MAX] {
        let (env, _sim) = sim::env(1);
        let extreme = DbOptions {
            memtable_bytes: n as usize,
            segment_bytes: n,
            block_bytes: n as usize,
            bits_per_key: n as u32,
            cache_bytes: n,
            max_open_tables: n as usize,
            reserve_bytes: None,
            ..options(&env)
        };
        let db = Db::open("db", extreme).unwrap();
        db.put(b"k", b"v").unwrap();
        db.flush().unwrap();
        assert_eq!(db.get(b"k").unwrap().as_deref(), Some(&b"v"[..]), "{n}");
    }
}

#[test]
fn one_snapshot_too_many_is_an_error_at_its_reads_until_another_one_goes() {
    let rig = Rig::new(1);
    let db = rig.db();
    db.put(b"k", b"v").unwrap();
    let mut held: Vec<Snapshot> = (1..MAX_SNAPSHOTS).map(|_| db.snapshot()).collect();
    let last = held[0].iter();
    let refused = db.snapshot();
    assert!(matches!(refused.get(b"k"), Err(DbError::TooManySnapshots)));
    assert!(matches!(refused.iter().next(), Some(Err(DbError::TooManySnapshots))));
    assert!(matches!(held[0].iter().next(), Some(Err(DbError::TooManySnapshots))));
    assert!(matches!(db.cursor(b"", None).first(), Err(DbError::TooManySnapshots)));
    assert_eq!(db.get(b"k").unwrap().as_deref(), Some(&b"v"[..]), "a get pins nothing");
    assert_eq!(db.stats().engine.snapshots, MAX_SNAPSHOTS as u64);
    assert_eq!(last.count(), 1);
    assert_eq!(db.iter().count(), 1, "there is a place");
    held.clear();
    assert!(refused.get(b"k").is_err(), "what it would have shown may be gone");
    drop(refused);
    assert_eq!(db.stats().engine.snapshots, 0);
}

#[test]
fn memtables_that_a_cursor_holds_after_their_flush_are_counted() {
    let rig = Rig::new(1);
    let db = rig.db();
    db.put(b"k", &[1; 10_000]).unwrap();
    db.inner.engine_mut().freeze();
    let cursor = db.cursor(b"", None);
    db.flush().unwrap();
    rig.sim.jobs.run_all();
    let stats = db.stats().engine;
    assert_eq!((stats.frozen_memtables, stats.held_memtables), (0, 1));
    assert!(stats.held_memtable_bytes >= 10_000, "{}", stats.held_memtable_bytes);
    drop(cursor);
    let stats = db.stats().engine;
    assert_eq!((stats.held_memtables, stats.held_memtable_bytes), (0, 0));
}

/// Real threads, real disk: concurrent writers share syncs, and every batch is whole for every
/// reader.
/// Guarantee: W2
/// Guarantee (Db): W2
#[test]
fn concurrent_writers_and_readers_see_whole_batches() {
    const WRITERS: u8 = 4;
    const ROUNDS: u32 = 150;
    let dir = tempfile::tempdir().unwrap();
    let options = || DbOptions {
        memtable_bytes: 128 << 10,
        segment_bytes: 256 << 10,
        preallocate: false,
        ..DbOptions::default()
    };
    let path = dir.path().join("db");
    let db = Db::open(&path, options()).unwrap();
    let start = Barrier::new(usize::from(WRITERS) + 1);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let db = &db;
            let start = &start;
            scope.spawn(move || {
                start.wait();
                for round in 0..ROUNDS {
                    let value = round.to_be_bytes();
                    let keys = [[writer, 0], [writer, 1], [writer, 2]];
                    let ops: Vec<_> = keys.iter().map(|k| (&k[..], Some(&value[..]))).collect();
                    let sync = round.is_multiple_of(3);
                    db.write(batch(&ops), WriteOptions { sync }).unwrap();
                    assert_eq!(db.get(&keys[1]).unwrap().as_deref(), Some(&value[..]));
                }
            });
        }
        start.wait();
        for round in 0..60 {
            let all = contents(&db).unwrap();
            for writer in 0..WRITERS {
                let get = |i: u8| all.get(&vec![writer, i]);
                assert!(get(0) == get(1) && get(1) == get(2), "torn batch: {all:?}");
            }
            if round % 20 == 10 {
                db.flush().unwrap();
            }
        }
    });
    let expected = contents(&db).unwrap();
    assert_eq!(expected.len(), 3 * usize::from(WRITERS));
    assert_eq!(db.last_seq().0, u64::from(WRITERS) * u64::from(ROUNDS) * 3);
    db.close().unwrap();
    let db = Db::open(&path, options()).unwrap();
    assert_eq!(contents(&db).unwrap(), expected);
}

/// A writer yields to a thread that already waits to lead, so that flushes and checkpoints get
/// their turn.
#[test]
fn who_writes_without_a_pause_lets_those_go_first_who_wait_to_lead() {
    let rig = Rig::new(1);
    let db = rig.db();
    let lead = db.inner.lead();
    std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            let _lead = db.inner.lead();
            db.last_seq()
        });
        while db.inner.commit.waiting() == 0 {
            std::thread::yield_now();
        }
        drop(lead);
        assert_eq!(db.put(b"k", b"v").unwrap(), SequenceNumber(1));
        assert_eq!(other.join().unwrap(), SequenceNumber(0), "the put came first");
    });
}

/// The `n`-th batch of as many range deletes as it takes, of which none covers another.
fn delete_ranges(n: u32) -> WriteBatch {
    let mut batch = WriteBatch::new();
    let mut at = 100 * n;
    while batch
        .delete_range(format!("k{at:08}").as_bytes(), format!("k{at:08}~").as_bytes())
        .is_ok()
    {
        at += 1;
    }
    batch
}

#[test]
fn writers_that_come_at_once_are_held_to_the_limit_of_range_deletes_too() {
    let rig = Rig::new(11);
    let db = rig.db();
    db.write(batch(&[(b"k", Some(b"v")), (b"l", Some(b"v"))]), WriteOptions::default()).unwrap();
    db.flush().unwrap();
    let held = db.snapshot();
    // Past whatever could be looked at before a batch has its turn.
    let mut refused = 0;
    for n in 0..200 {
        match db.inner.write(delete_ranges(n).into_bytes(), true) {
            Ok(_) => {}
            Err(DbError::Engine(EngineError::TooManyRangeDeletes { .. })) => refused += 1,
            Err(e) => panic!("{e}"),
        }
    }
    assert!(refused > 100, "{refused}");
    db.flush().unwrap();
    assert_eq!(held.iter().count(), 2);
}

/// Guarantee (Db): X2
#[test]
fn range_deletes_are_taken_again_when_what_held_the_old_ones_is_gone() {
    let rig = Rig::new(12);
    let db = rig.db();
    db.write(batch(&[(b"k", Some(b"v")), (b"l", Some(b"v"))]), WriteOptions::default()).unwrap();
    db.flush().unwrap();
    let held = db.snapshot();
    let mut n = 0;
    let mut write = || {
        n += 1;
        let result = db.write(delete_ranges(n), WriteOptions::default());
        rig.sim.jobs.run_all();
        result
    };
    while write().is_ok() {}
    for _ in 0..50 {
        assert!(matches!(write(), Err(DbError::Engine(EngineError::TooManyRangeDeletes { .. }))));
    }
    drop(held);
    assert!((0..50).any(|_| write().is_ok()), "refused for ever: {:#?}", db.stats());
}

/// Both ends of each iterator are taken in a random order.
#[test]
fn both_ends_of_an_iterator_meet_like_those_of_a_map() {
    type Entries<'a> = Box<dyn DoubleEndedIterator<Item = Result<crate::ScanEntry, DbError>> + 'a>;

    let rig = Rig::new(1);
    let mut model = Map::new();
    // The read-only iterator needs several slices for these values.
    for n in 0..40_u8 {
        let (key, value) = ([vec![n / 2], vec![0; usize::from(n % 2)]].concat(), vec![n; 100_000]);
        rig.db().put(&key, &value).unwrap();
        model.insert(key, value);
    }
    for key in [vec![3], vec![7, 0], vec![19, 0]] {
        rig.db().delete(&key).unwrap();
        model.remove(&key);
    }
    let reader = Db::open_read_only("db", options(&rig.env)).unwrap();

    let mut random = sim::SimRandom::new(91);
    for round in 0..40 {
        let (start, end) = (vec![random.below(5) as u8], vec![5 + random.below(20) as u8]);
        let mut keys = Vec::from_iter(model.range(start.clone()..end.clone()).map(|(key, _)| key));
        let (own, other) = (rig.db().scan(&start, Some(&end)), reader.scan(&start, Some(&end)));
        let mut iters: [Entries<'_>; 2] = if round % 2 == 0 {
            [Box::new(own), Box::new(other)]
        } else {
            keys.reverse();
            [Box::new(own.backward()), Box::new(other.backward())]
        };

        let (steps, mut keys) = (keys.len() + 3, keys.into_iter());
        for _ in 0..steps {
            let is_back = random.below(5) < round % 6;
            let expected = if is_back { keys.next_back() } else { keys.next() };
            for iter in &mut iters {
                let found = if is_back { iter.next_back() } else { iter.next() };
                assert_eq!(found.map(|entry| entry.unwrap().key).as_ref(), expected, "{round}");
            }
        }
    }

    let mut iter = rig.db().iter();
    iter.seek(&[18, 0]);
    assert!(iter.rev().map(|entry| entry.unwrap().key).eq([vec![19], vec![18, 0]]));
}
