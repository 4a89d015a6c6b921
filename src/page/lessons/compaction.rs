//! The lesson in which compactions drop old versions and tombstones.

use super::store::Store;
use crate::replay::Recording;
use beachdb_base::SequenceNumber;

pub fn record(title: &str) -> Recording {
    let mut store = Store::new(title);

    let snapshot = fill(&mut store);
    merge(&mut store, snapshot);
    release(&mut store, snapshot);
    store.finish()
}

/// Writes three sstables. Returns a snapshot that is older than the last of them.
fn fill(store: &mut Store) -> SequenceNumber {
    store.put(&[("crab", "red"), ("eel", "long"), ("gull", "white"), ("seal", "gray")]);
    store.compact_all();
    store.say(&[], "Level 6, the bottom level, has one sstable with four keys. An sstable never changes, so only a compaction can free its space.");

    store.put(&[("crab", "blue"), ("kelp", "green")]);
    store.delete("eel");
    store.flush();
    store.say(&["crab", "eel"], "A client overwrites crab, adds kelp, and deletes eel. A flush writes these changes to level 0. The old versions remain, so even the delete uses more space.");

    let snapshot = store.engine.snapshot();
    store.put(&[("crab", "gold")]);
    store.delete("gull");
    store.flush();
    assert_eq!(snapshot.0, 7);
    store.say(&["crab", "gull"], "A reader pins revision 7. The client then overwrites crab again, and deletes gull. Three live keys now need nine versions.");
    snapshot
}

fn merge(store: &mut Store, snapshot: SequenceNumber) {
    assert!(store.engine.start_compaction());
    let mut picture = store.picture();
    let running = store.engine.stats().compaction.expect("a compaction has started");
    assert_eq!(running.inputs, picture.sstables.len() as u64);
    for sstable in &mut picture.sstables {
        sstable.contents.note = Some("Input of the compaction".to_owned());
    }
    store.show(&picture, "Level 0 has reached its limit, which is two sstables here and four by default. The policy picks both, and the sstable of level 6 that overlaps them.");

    store.run_jobs();
    let mut picture = store.picture();
    assert_eq!(picture.mark_dropped(), ["crab@1", "eel@2", "eel@7"]);
    store.show(&picture, "A job merges the inputs into a new file. It drops crab@1 and eel@2, which no reader can see. It also drops the tombstone eel@7, because no deeper level can have a version to hide.");

    let [crab, gull] = ["crab", "gull"].map(|key| store.get(key, Some(snapshot)).expect("a value"));
    picture.result = Some(format!("at revision 7: get crab → {crab} · get gull → {gull}"));
    picture.highlight(&["crab", "gull"]);
    store.show(&picture, "The job keeps crab@5 and gull@3, because the reader still reads them. It must then keep the tombstone gull@9 too, or gull would reappear for all other readers.");

    store.run_jobs();
    assert_eq!(store.picture().levels(), [None, None, None, Some(6)]);
    store.say(&[], "One synced edit of the manifest removes the three inputs and adds the output. After a crash, the database has either the old sstables or the new one, and never a mixture.");
}

fn release(store: &mut Store, snapshot: SequenceNumber) {
    store.settle();
    assert_eq!(store.picture().levels(), [Some(6)]);
    store.say(&[], "The engine deletes the input files as soon as no read uses them. Six of the nine versions are left.");

    store.engine.release_snapshot(snapshot);
    assert!(store.engine.start_compaction() && store.run_jobs());
    let mut picture = store.picture();
    assert_eq!(picture.mark_dropped(), ["crab@5", "gull@3", "gull@9"]);
    store.show(&picture, "The reader releases its revision, so the policy picks the sstable again. This compaction drops crab@5, gull@3, and the last tombstone.");

    store.settle();
    let stats = store.engine.stats();
    assert_eq!((stats.table_entries, stats.table_tombstones), (3, 0));
    store.say(&["seal"], "Each live key now has one version, and a get searches one sstable. The cost is write amplification: seal never changed, but both compactions wrote it again.");
}
