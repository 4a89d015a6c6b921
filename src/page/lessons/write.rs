//! The lesson that follows a write from the log to an sstable.

use super::picture::Mark;
use super::store::Store;
use crate::replay::Recording;

pub fn record(title: &str) -> Recording {
    let mut store = Store::new(title);
    store.draws_log = true;

    write(&mut store);
    recover(&mut store);
    flush(&mut store);
    store.finish()
}

fn unsynced_records(store: &Store) -> usize {
    store.picture().versions().filter(|version| version.mark == Some(Mark::Unsynced)).count()
}

fn write(store: &mut Store) {
    store.put(&[("seal", "gray"), ("gull", "white"), ("kelp", "green")]);
    store.say(&[], "This database has received three puts. The log on the disk has them in the order of their arrival. The memtable in memory has them sorted by key.");

    let batch = store.append("crab", Some("red"));
    let group = store.log.next_group_unsynced().expect("a record is waiting");
    store.log.group_done(group.run()).expect("the disk works");
    assert_eq!(unsynced_records(store), 1);
    store.say(&[], "A client puts crab = red. The database first appends a record to the log. The record is only in the operating system's cache, so a power loss could still destroy it.");

    store.sync();
    assert_eq!((unsynced_records(store), store.get("crab", None)), (0, None));
    store.say(&["crab"], "The database syncs the log, and the record is durable. Concurrent writes would share this sync. Readers cannot see crab yet.");

    store.apply(&batch);
    assert_eq!(store.get("crab", None).as_deref(), Some("red"));
    store.say(&["crab"], "The engine inserts crab into the memtable, with sequence number 4. Readers now see it, and the client gets its reply.");

    store.put(&[("gull", "black")]);
    store.delete("kelp");
    store.say(&["gull", "kelp"], "Nothing is changed in place. A second put of gull adds a newer version. A delete of kelp adds a tombstone, which hides the older version.");
}

fn recover(store: &mut Store) {
    store.lose_power();
    assert_eq!(store.engine.stats().memtable_entries, 0);
    store.say(&[], "The machine loses power, and the engine restarts with an empty memtable. The log still has every acknowledged write.");

    store.replay_log();
    assert_eq!((store.engine.stats().memtable_entries, store.log.segments()), (6, 2));
    store.say(&["crab"], "Recovery replays the log, which rebuilds the memtable. It copies the last record to a new log segment, because no later record proves that it was synced.");
}

fn flush(store: &mut Store) {
    store.engine.freeze();
    store.put(&[("tern", "swift")]);
    store.say(&["tern"], "The engine freezes a memtable when it is full, by default at 64 MiB. This lesson freezes it early. A new memtable takes the next put, so writers do not wait.");

    assert!(store.engine.start_flush() && store.run_jobs());
    let mut picture = store.picture();
    assert_eq!(picture.mark_dropped(), ["gull@2", "kelp@3"]);
    picture.highlight(&["crab"]);
    store.show(&picture, "A background job flushes the frozen memtable to an sstable: sorted blocks, an index, and a Bloom filter. It drops the two hidden versions, and syncs the file.");

    store.settle();
    let picture = store.picture();
    assert_eq!((picture.levels(), picture.flushed_index), (vec![Some(0)], 6));
    store.say(&["crab"], "One synced edit of the manifest adds the sstable to level 0, and records that it covers the log through record 6. The engine then frees the frozen memtable.");

    let first_needed = store.engine.releasable().next();
    let release = store.log.release_below(first_needed.0).expect("a segment is flushed");
    store.log.maintenance_done(release.run()).expect("the disk works");
    assert_eq!(store.get("crab", None).as_deref(), Some("red"));
    store.say(&["crab"], "The database deletes the first log segment, because all of its records are flushed. Now crab is only in the sstable, and the next recovery would replay only tern.");
}
