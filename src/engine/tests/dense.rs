//! Large values and long histories: what reads cost with dense sstables, and what they leave in
//! the cache.

use super::*;
use beachdb_base::change::ChangesOf;

fn key(n: u64) -> String {
    format!("pods/{:08x}", (n % 1_000).wrapping_mul(2_654_435_761) % (1 << 32))
}

/// `writes` values of 1,000 bytes for 1,000 keys, with their history, in several sstables.
fn with_history(writes: u64, cache_bytes: u64) -> Rig {
    let compaction = CompactionOptions { table_bytes: 1 << 20, ..options().compaction };
    let memtable_bytes = 64 << 20;
    let mut rig =
        Rig::with(1, EngineOptions { memtable_bytes, cache_bytes, compaction, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    for n in 0..writes {
        rig.write(&[(&key(n), Some(&format!("{n:01000}")))]);
    }
    rig.rewrite_all();
    rig
}

impl Rig {
    pub(super) fn rewrite_all(&mut self) {
        self.engine.compact(b"", None);
        self.work_off();
    }

    pub(super) fn work_off(&mut self) {
        self.engine.tick(Nanos::ZERO);
        while self.engine.needs_flush() && self.engine.start_flush()
            || self.engine.start_compaction()
        {
            self.settle();
        }
    }

    /// The blocks that `work` asks for.
    pub(super) fn blocks_of(&self, work: impl FnOnce()) -> u64 {
        let asked = || {
            let cache = self.engine.cx.dir.cache.blocks().stats();
            cache.hits + cache.misses
        };
        let before = asked();
        work();
        asked() - before
    }

    fn formats(&self) -> Vec<u8> {
        self.live().tables().map(|live| live.open().unwrap().format_version()).collect()
    }
}

#[test]
#[ignore = "long"]
fn catch_up_reads_blocks_in_proportion_to_its_changes() {
    let rig = with_history(10_000, 0);
    let mut from = SequenceNumber(1);
    let blocks = rig.blocks_of(|| {
        while from <= rig.engine.last_seq() {
            let through = SequenceNumber::MAX;
            let of = ChangesOf { start: b"pods/", end: None, from, through, max_bytes: 10_000 };
            let found = rig.engine.changes(&of).unwrap().run().unwrap();
            let seqs = found.changes.iter().map(|change| change.seq.0);
            assert!(seqs.eq(from.0..=found.through.0), "{from} to {}", found.through);
            from = found.through.next();
        }
    });
    // A data block and a value block for each change, and for the one that does not fit.
    assert!(blocks < 25_000, "{blocks}");
}

#[test]
fn list_of_keys_reads_no_values() {
    let rig = with_history(10_000, 0);
    for reverse in [false, true] {
        let options = ScanOptions { keys_only: true, reverse, ..ScanOptions::default() };
        let keys = || rig.engine.scan(&options).unwrap().run().unwrap().entries.len();

        let values = rig.live().tables().map(|live| live.open().unwrap());
        let values: u64 = values.map(|table| table.dense().unwrap().value_blocks).sum();
        let blocks = rig.blocks_of(|| assert_eq!(keys(), 1_000));
        assert!(blocks < values / 10, "{blocks} of {values}, reverse: {reverse}");
    }
}

#[test]
fn compaction_rewrites_old_formats() {
    let mut rig = Rig::new(1);
    rig.engine.write_dense_tables(false);
    rig.write(&[("a", Some(&"v".repeat(300)))]);
    for (is_dense, format) in [(false, 1), (true, 4)] {
        rig.engine.write_dense_tables(is_dense);
        rig.rewrite_all();
        assert_eq!(rig.formats(), [format]);
        assert_eq!(rig.get("a").unwrap().len(), 300);
    }
}

/// A queue whose 10,000 entries were deleted, and the sequence number of the last delete.
fn drained_queue() -> (Rig, SequenceNumber) {
    let compaction = CompactionOptions::default();
    let mut rig = Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, compaction, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    (0..10_000).for_each(|n| _ = rig.write(&[(&format!("q/{n:05}"), None)]));
    let last = rig.engine.last_seq();
    rig.write(&[("q/head", Some("next"))]);
    (rig, last)
}

/// The entries that the first slice of a read of the head looks at.
fn cost_of_head(rig: &Rig) -> usize {
    let options = ScanOptions { start: b"q/".into(), limit: 1, ..ScanOptions::default() };
    rig.engine.scan(&options).unwrap().run().unwrap().looked
}

#[test]
fn rising_floor_removes_the_tombstones_of_a_queue() {
    let (mut rig, last) = drained_queue();
    // The history still needs them, so reads change nothing.
    (0..5).for_each(|_| assert!(cost_of_head(&rig) > 4_000));
    rig.work_off();
    assert!(!rig.engine.has_tables());
    rig.engine.keep_history(Some(last.next()));
    rig.work_off();
    assert!(cost_of_head(&rig) < 20);
}

/// The entry that raises the floor also deletes the rows of old time marks.
#[test]
fn deleted_row_does_not_keep_the_tombstones_of_a_queue() {
    let (mut rig, last) = drained_queue();
    rig.engine.apply(LogIndex(rig.next_index), Term(1), None, &[InternalOp::delete(b"row")]);
    rig.engine.keep_history(Some(last.next()));
    rig.work_off();
    assert!(cost_of_head(&rig) < 20);
}

#[test]
fn reads_remove_the_tombstones_of_a_queue() {
    let (mut rig, last) = drained_queue();
    // The floor does not pass this one.
    rig.write(&[("z", None)]);
    rig.engine.keep_history(Some(last.next()));
    let costs = [(); 4].map(|()| {
        rig.work_off();
        cost_of_head(&rig)
    });
    assert!(costs[1] > 4_000 && costs[3] < 20, "{costs:?}");
    assert_eq!(rig.get("q/head").as_deref(), Some("next"));
}

#[test]
fn count_matches_a_model_with_hot_keys() {
    let options = EngineOptions { memtable_bytes: 64 << 20, cache_bytes: 64 << 10, ..options() };
    let mut rig = Rig::with(1, options);
    rig.engine.keep_history(Some(SequenceNumber(1)));
    let mut live = std::collections::BTreeSet::new();
    let mut states = Vec::new();
    for n in 1..=30_000u64 {
        // The versions of three keys fill whole blocks and leaves.
        let id = if n % 2 == 0 { n % 3 * 1_000 } else { n * 7_919 % 12_007 };
        let key = format!("{}/a-long-common-part/{id}", id % 500);
        let value = (n % 7 != 0).then_some("v");
        rig.write(&[(&key, value)]);
        _ = if value.is_some() { live.insert(key) } else { live.remove(&key) };
        match n {
            8_000 => rig.rewrite_all(),
            16_000 => _ = rig.flush(),
            18_000 => rig.engine.freeze(),
            _ if n % 2_500 == 0 => states.push((rig.engine.last_seq(), live.len())),
            _ => {}
        }
    }
    for ((seq, expected), cached) in states.into_iter().zip([0, 256, 5_000].into_iter().cycle()) {
        let keys = rig.count(ScanOptions { seq: Some(seq), cached, ..ScanOptions::default() });
        assert_eq!(keys, expected, "at {seq}");
    }
}

#[test]
fn long_keys_leave_the_index_small() {
    let mut rig = Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, ..options() });
    for n in 0..2_000 {
        rig.write(&[(&format!("{n:04000}"), Some(&"v".repeat(50)))]);
    }
    rig.rewrite_all();
    let blocks = rig.blocks_of(|| assert_eq!(rig.scan(ScanOptions::default()).len(), 2_000));
    assert!((1..100).contains(&blocks), "{blocks} blocks have a key of 4 KB in the index");
}

#[test]
fn compaction_of_level_0_opens_only_the_indexes_that_fit() {
    // With one entry in each block, the indexes have all keys.
    let compaction = CompactionOptions { automatic: false, ..options().compaction };
    let memtable_bytes = 64 << 20;
    let mut rig = Rig::with(
        1,
        EngineOptions { memtable_bytes, cache_bytes: 0, block_bytes: 64, compaction, ..options() },
    );
    for table in 0..5 {
        let mut batch = WriteBatch::new();
        (0..50_000).for_each(|n| batch.put(format!("{n:0100}{table}").as_bytes(), b"").unwrap());
        rig.apply(&batch);
        rig.flush();
    }
    rig.write(&[("last", Some(""))]);
    rig.flush();

    rig.engine.compact(b"", None);
    assert!(rig.engine.start_compaction());
    rig.run_one_round();
    rig.run_one_round();
    assert!((2..5).contains(&rig.live().level(0).len()), "{}", rig.live().level(0).len());
    rig.work_off();
    assert_eq!(rig.live().tables().map(|table| table.meta.entries).sum::<u64>(), 250_001);
}
