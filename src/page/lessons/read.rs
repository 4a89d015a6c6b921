//! The lesson that follows reads through the memtable, the filters, and the levels.

use super::picture::{Container, Mark, Picture, Sstable};
use super::store::Store;
use crate::replay::Recording;
use Outcome::{FalsePositive, Filtered, Found, NotInMemtable, OutOfRange};
use beachdb_base::SequenceNumber;
use beachdb_engine::ScanOptions;
use beachdb_sstable::{Fetch, Probe, Wanted};

/// The result of searching one memtable or sstable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    NotInMemtable,
    OutOfRange,
    Filtered,
    FalsePositive,
    Found,
}

pub fn record(title: &str) -> Recording {
    let mut store = Store::new(title);
    fill(&mut store);
    assert_eq!(store.picture().levels(), [0, 0, 6, 6].map(Some));
    store.say(&[], "A get searches from the newest data to the oldest, and stops at the first version of its key. A small database uses only levels 0 and 6. The levels between them fill as it grows.");

    let picture = get(&store, "crab", &[Found]);
    store.show(&picture, "A get of crab finds it in the memtable. Two sstables have older versions, but the get does not search them.");

    let path = [NotInMemtable, Filtered, Filtered, OutOfRange, Found];
    let picture = trace(&store, "seal", &path[..1]);
    store.show(&picture, "A get of seal finds nothing in the memtable. Level 0 is next. Its sstables overlap, and seal is in the key range of both.");

    let picture = trace(&store, "seal", &path[..3]);
    store.show(&picture, "Each sstable has a Bloom filter in memory, which answers either no or maybe. Both filters answer no, so the get skips both sstables without reading a block.");

    let picture = get(&store, "seal", &path);
    store.show(&picture, "The sstables of a deeper level do not overlap, so only one can have seal. Its filter answers maybe, and its index names the block. The whole get reads one block.");

    let picture = get(&store, "gull", &[NotInMemtable, Found]);
    assert_eq!(store.get("gull", None), None);
    store.show(&picture, "A get of gull finds a tombstone in level 0, and stops there. The key is deleted, although level 6 still has its old value.");

    let picture = get(&store, "dune", &[NotInMemtable, Filtered, Filtered, Filtered, OutOfRange]);
    store.show(&picture, "The key dune was never written. It is in the key range of three sstables, but all three filters answer no. This miss reads no block.");

    let key = false_positive(&picture);
    let picture =
        get(&store, &key, &[NotInMemtable, Filtered, Filtered, FalsePositive, OutOfRange]);
    store.show(&picture, format!("The key {key} was never written either, but other keys have set all of its bits in one filter. This false positive costs one block. At 10 bits per key, the chance is about 1 %."));

    let picture = scan(&store);
    store.show(&picture, "A scan cannot use the filters. It merges the memtable and the sstables in key order, returns the newest version of each key, and skips deleted keys.");
    store.finish()
}

/// Writes level 6, two sstables of level 0, and the memtable.
fn fill(store: &mut Store) {
    store.put(&[("clam", "shut"), ("crab", "red"), ("eel", "long"), ("gull", "white")]);
    store.put(&[("kelp", "green"), ("orca", "big"), ("ray", "flat"), ("reef", "pink")]);
    store.put(&[("sand", "dry"), ("seal", "gray"), ("tern", "swift"), ("wave", "low")]);
    store.compact_all();

    store.put(&[("crab", "blue"), ("kelp", "brown"), ("wave", "high")]);
    store.flush();

    store.put(&[("clam", "open"), ("tide", "out")]);
    store.delete("gull");
    store.flush();

    store.put(&[("crab", "gold"), ("sand", "wet")]);
}

/// Finds a missing key that passes the filter of the third sstable, and no other.
fn false_positive(picture: &Picture) -> String {
    let passes_only_third = |key: &String| {
        let probe = Probe::of(key.as_bytes());
        let answers = picture.sstables.iter().map(|sstable| sstable.table.may_contain(&probe));
        answers.eq([false, false, true, false])
    };
    (1..1_000_000).map(|n| format!("dune{n}")).find(passes_only_third).expect("filters are small")
}

/// Runs a get on the engine, and draws its path. The engine's own counters must confirm the path.
fn get(store: &Store, key: &str, path: &[Outcome]) -> Picture {
    let before = store.engine.stats().lookups;
    let value = store.get(key, None);
    let after = store.engine.stats().lookups;

    let found = after.found - before.found;
    let filtered = after.filtered - before.filtered;
    let false_positives = after.false_positives - before.false_positives;
    let sstables_with = |outcome| path[1..].iter().filter(|it| **it == outcome).count() as u64;
    assert_eq!([found, false_positives], [Found, FalsePositive].map(sstables_with), "{key}");
    // Before a get waits for the disk, it also asks the filters of the older sstables.
    assert!(filtered >= sstables_with(Filtered), "{key}");

    let mut picture = trace(store, key, path);
    let value = value.as_deref().unwrap_or("not found");
    let blocks = found + false_positives;
    picture.result = Some(format!("get {key} → {value} · blocks read: {blocks}"));
    picture
}

/// Searches the memtable and then one sstable after the other, and asserts the outcomes in `path`.
fn trace(store: &Store, key: &str, path: &[Outcome]) -> Picture {
    let mut picture = store.picture();
    let mut outcomes = vec![search_memtable(&mut picture.memtables[0], key)];
    for sstable in &mut picture.sstables[..path.len() - 1] {
        outcomes.push(search_sstable(sstable, key, store.engine.last_seq()));
    }

    assert_eq!(outcomes, path, "{key}");
    picture.result = Some(format!("get {key} …"));
    picture
}

fn search_memtable(memtable: &mut Container, key: &str) -> Outcome {
    let Some(version) = memtable.versions().find(|version| version.key == key) else {
        memtable.note = Some("Not here".to_owned());
        return NotInMemtable;
    };

    version.mark = Some(Mark::Highlighted);
    memtable.note = Some("Found".to_owned());
    Found
}

fn search_sstable(sstable: &mut Sstable, key: &str, seq: SequenceNumber) -> Outcome {
    let Sstable { table, contents, .. } = sstable;
    let key = key.as_bytes();

    let properties = table.properties();
    if key < &properties.smallest_key[..] || key > &properties.largest_key[..] {
        contents.note = Some("Outside its key range".to_owned());
        return OutOfRange;
    }

    let mut probe = Probe::of(key);
    if !table.may_contain(&probe) {
        contents.note = Some("Filter: no".to_owned());
        return Filtered;
    }

    let steps = format!("Filter: maybe → index: block {}", table.block_of(key, seq));
    let found = table.get(key, seq, &mut probe, Fetch::Once, Wanted::Value);
    let Some((found_seq, ..)) = found.expect("the block is valid") else {
        contents.note = Some(format!("{steps} → not here"));
        return FalsePositive;
    };

    let version = contents.versions().find(|version| version.seq == found_seq.0);
    version.expect("the picture has all versions").mark = Some(Mark::Highlighted);
    contents.note = Some(format!("{steps} → found"));
    Found
}

/// Scans all keys, and highlights the versions that the engine returns.
fn scan(store: &Store) -> Picture {
    let scan = store.engine.scan(&ScanOptions::default()).expect("the present is readable");
    let slice = scan.run().expect("the disk works");
    assert!(slice.resume.is_none());

    let mut picture = store.picture();
    for version in picture.versions() {
        if slice.entries.iter().any(|entry| entry.seq.0 == version.seq) {
            version.mark = Some(Mark::Highlighted);
        }
    }

    let keys = slice.entries.iter().map(|entry| entry.key.escape_ascii().to_string());
    picture.result = Some(format!("scan → {}", keys.collect::<Vec<_>>().join(", ")));
    picture
}
