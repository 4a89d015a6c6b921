//! The figures that explain the engine, against what the tests count themselves.

use super::*;

/// Three sstables of level 0 over the same range, each with every third key.
fn three_sstables() -> Rig {
    let mut rig = Rig::new(1);
    for sstable in 0..3 {
        let keys: Vec<_> = (0..300).map(|i| format!("key{:04}", 3 * i + sstable)).collect();
        let first = [("a", Some("0")), ("z", Some("0"))].into_iter();
        let ops: Vec<_> = first.chain(keys.iter().map(|key| (&**key, Some("value")))).collect();
        rig.write(&ops);
        rig.flush();
    }
    rig
}

#[test]
fn each_get_is_counted_with_the_tables_that_filters_spared_it_whether_it_needed_the_disk_or_not() {
    let rig = three_sstables();
    let mut before = rig.engine.stats().lookups;
    assert_eq!(before, LookupStats::default());
    // The first round opens sstables and reads blocks in jobs, the second one finds all in memory.
    for round in 0..2 {
        let missing = (0..500).filter(|i| rig.get(&format!("key{i:04}x")).is_none()).count();
        assert_eq!(missing, 500);
        let stats = rig.engine.stats().lookups;
        assert_eq!((stats.found, stats.missing), (before.found, before.missing + 500));
        let filtered = stats.filtered - before.filtered;
        let passed = stats.false_positives - before.false_positives;
        assert_eq!(filtered + passed, 3 * 500, "round {round}: each asks three tables");
        assert!(passed < 50, "round {round}: {passed} false positives in 1,500");
        before = stats;
    }
    // The newest sstable has it: it is the first that is asked.
    assert!(rig.get("key0002").is_some());
    let stats = rig.engine.stats();
    assert_eq!(stats.lookups, LookupStats { found: before.found + 1, ..before });
    let read = stats.lookups.found + stats.lookups.false_positives;
    assert_eq!(stats.read_amp, Some(read as f64 / 1001.0));
}

#[test]
fn a_get_that_goes_to_the_disk_takes_along_no_open_table_whose_filter_says_no() {
    let mut rig = three_sstables();
    // All sstables are open, and no block is in memory.
    rig.options.cache_bytes = 0;
    rig.reopen().unwrap();
    rig.engine.check_tables().unwrap();
    // The newest sstable has these, and is asked first.
    for i in 0..100 {
        assert!(rig.get(&format!("key{:04}", 3 * i + 2)).is_some());
    }
    let stats = rig.engine.stats().lookups;
    assert!(stats.found == 100 && (180..=200).contains(&stats.filtered), "{stats:?}");
}

#[test]
fn what_memtables_answer_is_no_lookup_in_tables() {
    let mut rig = three_sstables();
    rig.write(&[("key0002", None), ("new", Some("1"))]);
    assert_eq!((rig.get("key0002"), rig.get("new").as_deref()), (None, Some("1")));
    assert_eq!(rig.engine.stats().lookups, LookupStats::default());
    assert_eq!(rig.engine.stats().read_amp, None);
}

#[test]
fn amplification_is_what_was_written_read_and_kept_for_what_users_wrote() {
    let mut rig = Rig::new(1);
    assert_eq!((rig.engine.stats().write_amp, rig.engine.stats().space_amp), (None, None));
    let mut written = 0;
    for round in 0..4 {
        let keys: Vec<_> = (0..400).map(|i| format!("key{i:04}")).collect();
        let value = format!("{round}").repeat(100);
        rig.write(&keys.iter().map(|key| (&**key, Some(&*value))).collect::<Vec<_>>());
        rig.flush();
        written += 400 * (7 + 100);
        let stats = rig.engine.stats();
        assert_eq!((stats.user_bytes, stats.sorted_runs), (written, round + 1));
        assert_eq!(stats.write_amp, Some(stats.table_bytes as f64 / written as f64));
        assert_eq!(stats.space_amp, None, "all is in level 0");
    }
    let flushed = rig.engine.stats().table_bytes;
    rig.engine.compact(b"", None);
    while rig.engine.start_compaction() {
        rig.settle();
    }
    let stats = rig.engine.stats();
    let merged = stats.levels[6].written_bytes;
    assert!(merged > 400 * 107 && merged < flushed / 3, "{merged} of {flushed}");
    assert_eq!(stats.write_amp, Some((flushed + merged) as f64 / written as f64));
    assert_eq!((stats.sorted_runs, stats.space_amp), (1, Some(1.0)));

    // Half of it again: half as much is there twice.
    let keys: Vec<_> = (0..200).map(|i| format!("key{i:04}")).collect();
    let value = "5".repeat(100);
    rig.write(&keys.iter().map(|key| (&**key, Some(&*value))).collect::<Vec<_>>());
    rig.flush();
    let amp = rig.engine.stats().space_amp.unwrap();
    assert!((1.4..1.7).contains(&amp), "{amp}");
}
