//! Sstables are opened when they are read, and what the cache has is answered on the loop.

use super::compaction::tiny_rig;
use super::*;
use beachdb_env::Disk;
use beachdb_env::sim::{FailKind, OpKind, SimRandom};
use beachdb_sstable::{Compression, Fetch, Probe};
use std::collections::BTreeMap;

impl Rig {
    /// `count` sstables in level 0, each with a key of its own and with "all".
    fn with_sstables(seed: u64, count: u64, options: &EngineOptions) -> Self {
        let (env, sim) = sim::env(seed);
        let engine = Engine::open(&env, options.clone()).unwrap();
        let mut rig = Self { env, sim, engine, options: options.clone(), next_index: 1 };
        for i in 0..count {
            let value = format!("value of {i}");
            rig.write(&[(&format!("key{i:04}"), Some(&value)), ("all", Some(&value))]);
            rig.flush();
        }
        rig
    }

    fn reopen_with(&mut self, options: &EngineOptions) -> Result<(), EngineError> {
        self.sim.jobs.abandon();
        self.engine = Engine::open(&self.env, options.clone())?;
        Ok(())
    }

    fn sstable_paths(&self) -> Vec<std::path::PathBuf> {
        let dir = &self.engine.cx.options.dir;
        let numbers = self.durable().tables.keys();
        numbers.map(|&number| dir.join(manifest::table_file_name(number))).collect()
    }
}

/// Guarantee: C6
#[test]
fn an_open_reads_no_table_and_a_get_opens_what_it_needs_in_a_job() {
    let options = options();
    let mut rig = Rig::with_sstables(1, 20, &options);
    // A read of any sstable fails from here on.
    fail_always(&rig.sim.disk, OpKind::Read, ".sst", FailKind::Eio);
    rig.reopen_with(&options).unwrap();
    assert_eq!(rig.engine.stats().open_tables.opened, 0);
    assert!(matches!(rig.engine.get(b"zzz", None).unwrap(), Get::Missing), "in no range");
    assert!(rig.try_get("key0019", None).is_err(), "an error of this read");
    rig.sim.disk.clear_faults();

    let Get::NeedsDisk(job) = rig.engine.get(b"key0019", None).unwrap() else {
        panic!("a table is opened on the loop")
    };
    assert_eq!(job.run().unwrap().unwrap().1, "value of 19");
    assert_eq!(rig.engine.stats().open_tables.opened, 1);
    let Get::Found { value, .. } = rig.engine.get(b"key0019", None).unwrap() else {
        panic!("its block is in the cache")
    };
    assert_eq!(value, "value of 19");
    let stats = rig.engine.stats();
    assert!(stats.cache.hits == 1 && stats.cache.misses == 1 && stats.cache.inserted == 1);
    assert!(stats.cache.charged > 0, "index and filter count");
}

#[test]
fn a_newer_table_that_is_not_in_memory_is_asked_before_an_older_one_that_is() {
    let options = options();
    let mut rig = Rig::with_sstables(1, 3, &options);
    rig.reopen_with(&options).unwrap();
    // The oldest sstable is open, with its block in the cache.
    let oldest = rig.live().tables().last().unwrap().clone();
    let mut probe = Probe::of(b"all");
    let seq = rig.engine.last_seq();
    oldest
        .open()
        .unwrap()
        .get(b"all", seq, &mut probe, Fetch::Point, beachdb_sstable::Wanted::Value)
        .unwrap()
        .unwrap();
    assert!(
        oldest
            .get_in_memory(b"all", seq, &mut probe, beachdb_sstable::Wanted::Value)
            .unwrap()
            .is_some()
    );
    assert_eq!(rig.get("all").as_deref(), Some("value of 2"));
}

#[test]
fn a_scan_reads_what_is_cached_and_a_job_goes_on_from_there() {
    let mut rig = Rig::new(1);
    let value = "v".repeat(400);
    for i in 0..100 {
        rig.write(&[(&format!("k{i:03}"), Some(&value))]);
    }
    rig.flush();
    // Its block has ten keys or so.
    rig.get("k000");
    let options = |cached| ScanOptions { cached, ..ScanOptions::default() };
    fail_always(&rig.sim.disk, OpKind::Read, ".sst", FailKind::Eio);
    let Scan::NeedsDisk(job) = rig.engine.scan(&options(1_000)).unwrap() else {
        panic!("most blocks are not cached")
    };
    rig.sim.disk.clear_faults();
    let slice = job.run().unwrap();
    assert_eq!((slice.entries.len(), &slice.resume), (100, &None));
    for cached in [0, 1, 99, 100] {
        let scan = rig.engine.scan(&options(cached)).unwrap();
        assert_eq!(matches!(scan, Scan::Done(_)), cached == 100, "{cached}");
        let found = scan.run().unwrap();
        assert_eq!((&found.entries, found.resume), (&slice.entries, None), "{cached}");
    }
    // Tombstones take as long as entries, and count as much for the loop.
    for i in 0..99 {
        rig.write(&[(&format!("k{i:03}"), None)]);
    }
    rig.flush();
    rig.scan(ScanOptions::default());
    let Scan::Done(slice) = rig.engine.scan(&options(1_000)).unwrap() else {
        panic!("all is cached")
    };
    assert!(slice.entries.len() == 1 && slice.looked >= 100, "{}", slice.looked);
}

#[test]
fn a_scan_finds_the_same_wherever_a_job_takes_over() {
    let mut rig = tiny_rig(1);
    let mut random = SimRandom::new(1);
    let mut model = BTreeMap::<String, String>::new();
    let any_key = |random: &mut SimRandom| format!("k{:03}", random.below(200));
    for round in 0..6 {
        let gone = any_key(&mut random)..any_key(&mut random);
        if !gone.is_empty() {
            rig.delete_range(&gone.start, &gone.end);
            model.retain(|key, _| !gone.contains(key));
        }
        for _ in 0..150 {
            let key = any_key(&mut random);
            let value = random.chance(3, 4).then(|| round.to_string().repeat(50));
            rig.write(&[(&key, value.as_deref())]);
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
        }
        // In the end some are in deeper levels, in level 0, in a frozen memtable, and in the active
        // one.
        match round {
            0..3 => {
                rig.flush();
                rig.compact_all();
            }
            3 => drop(rig.flush()),
            4 => rig.engine.freeze(),
            _ => {}
        }
    }
    let mut slices = 0;
    let mut from_memory = 0;
    for case in 0..500 {
        rig.live().tables().for_each(|sstable| sstable.forget_blocks());
        let start = any_key(&mut random).into();
        let end = Some(any_key(&mut random).into());
        rig.scan(ScanOptions { start, end, ..ScanOptions::default() });
        let start = any_key(&mut random);
        let mut options = ScanOptions {
            start: start.clone().into(),
            limit: 1 + random.below(30) as usize,
            reverse: random.chance(1, 2),
            cached: random.below(50) as usize,
            ..ScanOptions::default()
        };
        let mut found = Vec::new();
        loop {
            let scan = rig.engine.scan(&options).unwrap();
            slices += 1;
            from_memory += usize::from(matches!(scan, Scan::Done(_)));
            let slice = scan.run().unwrap();
            found.extend(slice.entries.into_iter().map(|e| (e.key, e.value.to_vec())));
            let Some(resume) = slice.resume else { break };
            options.go_on(resume);
        }
        if options.reverse {
            found.reverse();
        }
        let expected = model.range(start..).map(|(k, v)| (k.clone().into(), v.clone().into()));
        assert_eq!(found, expected.collect::<Vec<(Vec<u8>, Vec<u8>)>>(), "case {case}");
    }
    assert!((1..slices).contains(&from_memory), "{from_memory} of {slices}");
}

/// Guarantee: C6
#[test]
fn a_missing_table_or_one_of_another_length_is_fatal_at_open() {
    let options = options();
    let mut rig = Rig::with_sstables(1, 4, &options);
    for (i, path) in rig.sstable_paths().into_iter().enumerate() {
        let whole = rig.sim.disk.read_file(&path).unwrap();
        rig.sim.disk.remove(&path).unwrap();
        let error = rig.reopen_with(&options).unwrap_err();
        assert!(matches!(error, EngineError::MissingTable { .. }), "{error}");
        assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
        for bytes in [&whole[..whole.len() - 1], &[&whole[..], b"x"].concat(), &[]] {
            rig.sim.disk.write_file(&path, bytes);
            let error = rig.reopen_with(&options).unwrap_err();
            assert!(matches!(error, EngineError::WrongTable { .. }), "table {i}: {error}");
        }
        rig.sim.disk.write_file(&path, &whole);
    }
    rig.reopen_with(&options).unwrap();
    rig.engine.check_tables().unwrap();
}

/// Guarantee: C6
#[test]
fn other_damage_is_an_error_of_the_reads_that_meet_it() {
    let options = options();
    let mut rig = Rig::with_sstables(1, 2, &options);
    let paths = rig.sstable_paths();
    let whole = rig.sim.disk.read_file(&paths[0]).unwrap();
    for at in 0..whole.len() {
        let mut bad = whole.clone();
        bad[at] ^= 0x10;
        rig.sim.disk.write_file(&paths[0], &bad);
        rig.reopen_with(&options).unwrap();
        match rig.try_get("key0000", None) {
            Err(error) => assert!(error.to_string().contains("offset"), "byte {at}: {error}"),
            Ok(_) => panic!("byte {at} is read over"),
        }
        assert_eq!(rig.get("key0001").as_deref(), Some("value of 1"), "the other table");
        assert_eq!(rig.get("all").as_deref(), Some("value of 1"), "hides the damaged one");
    }
    // An sstable in the place of another one of the same length.
    let other = rig.sim.disk.read_file(&paths[1]).unwrap();
    assert_eq!(other.len(), whole.len());
    rig.sim.disk.write_file(&paths[0], &other);
    rig.reopen_with(&options).unwrap();
    let error = rig.try_get("key0000", None).unwrap_err();
    assert!(matches!(error, EngineError::WrongTable { .. }), "{error}");
    assert!(rig.engine.check_tables().is_err());
}

#[test]
fn more_tables_than_may_be_open_are_read_all_the_same() {
    let options = EngineOptions { max_open_tables: 4, ..options() };
    let mut rig = Rig::with_sstables(1, 40, &options);
    rig.reopen_with(&options).unwrap();
    for round in 0..2 {
        for i in 0..40 {
            let value = format!("value of {i}");
            assert_eq!(rig.get(&format!("key{i:04}")), Some(value), "round {round}");
            assert!(rig.engine.stats().open_tables.open <= 4);
        }
        // A scan holds all that it reads.
        assert_eq!(rig.scan(ScanOptions::default()).len(), 41);
    }
    rig.get("key0000");
    let stats = rig.engine.stats().open_tables;
    assert!(stats.open <= 4 && stats.closed >= 70, "{stats:?}");
}

/// An sstable has no filter with 0 bits per key, and at most 64 bits per key with any other
/// setting.
#[test]
fn no_bits_for_a_key_are_no_filter_and_too_many_are_cut() {
    for (bits_per_key, bits) in [(0, None), (64, Some(64)), (u32::MAX, Some(64))] {
        let options = EngineOptions { bits_per_key, ..options() };
        let mut rig = Rig::with_sstables(1, 1, &options);
        let sstable = rig.live().tables().next().unwrap().open().unwrap();
        let found = sstable.filter().map(|filter| filter.summary());
        assert_eq!(found.map(|found| found.bits / found.keys), bits, "{bits_per_key}");
        rig.reopen_with(&options).unwrap();
        assert_eq!((rig.get("key0000").as_deref(), rig.get("key")), (Some("value of 0"), None));
    }
}

#[test]
fn tables_of_both_compressions_are_read_side_by_side() {
    let lz4 = EngineOptions { compression: Compression::Lz4, ..options() };
    let mut rig = Rig::with_sstables(1, 1, &options());
    rig.reopen_with(&lz4).unwrap();
    let text = "the same words again and again ".repeat(20);
    for i in 0..50 {
        rig.write(&[(&format!("long{i:03}"), Some(&text))]);
    }
    rig.flush();
    let newest = rig.live().tables().next().unwrap().open().unwrap();
    assert_eq!(newest.compression(), Compression::Lz4);
    assert!(newest.bytes() < 10_000, "{} bytes of 31,000", newest.bytes());
    rig.reopen_with(&options()).unwrap();
    assert_eq!(rig.get("long007"), Some(text));
    assert_eq!(rig.get("key0000").as_deref(), Some("value of 0"));
    assert_eq!(rig.scan(ScanOptions::default()).len(), 52);
}
