//! A nearly full disk: sstables are rewritten with space for their live data only.

use super::compaction_faults::{flush_all, wait_out};
use super::*;

const TABLE_BYTES: u64 = 64 << 10;

/// An engine with a history, whose level 0 is due at `l0_tables`.
fn rig(l0_tables: usize) -> Rig {
    let compaction =
        CompactionOptions { table_bytes: TABLE_BYTES, l0_tables, ..CompactionOptions::default() };
    let mut rig = Rig::with(1, EngineOptions { compaction, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    rig
}

fn key(n: usize) -> String {
    format!("key{n:05}")
}

fn value(round: usize) -> String {
    format!("{round:01000}")
}

impl Rig {
    /// Flushes an sstable with the value of this round for each key.
    fn put_round(&mut self, round: usize, keys: impl Iterator<Item = usize>) {
        for n in keys {
            self.write(&[(&key(n), Some(&value(round)))]);
        }
        flush_all(self);
    }

    fn end_history(&mut self) {
        self.engine.keep_history(Some(self.engine.last_seq().next()));
    }

    fn leave_free(&self, bytes: u64) {
        self.sim.disk.set_capacity(Some(self.sim.disk.used_bytes() + bytes));
    }

    /// Runs all work of an engine whose owner is short of space. Returns the bytes of its sstables.
    fn reclaim(&mut self) -> u64 {
        self.engine.set_short_of_space(true);
        while self.engine.start_compaction() {
            self.settle();
        }
        self.live().bytes()
    }

    fn compact_everything(&mut self) {
        self.engine.compact(b"", None);
        wait_out(self);
        assert!(!self.engine.is_compacting_range());
    }
}

/// Guarantee: F3
#[test]
fn reclaim_needs_no_space_for_hidden_versions() {
    for (l0_tables, is_compacted) in [(4, false), (100, false), (4, true)] {
        let mut rig = rig(l0_tables);
        for round in 0..20 {
            // Each sstable keeps one key that is never overwritten.
            rig.put_round(round, (0..100).map(|n| n % 10).chain([100 + round]));
        }
        if is_compacted {
            rig.compact_everything();
        }
        let before = rig.scan(ScanOptions::default());
        rig.leave_free(48 << 10);
        assert!(rig.reclaim() > 2_000_000, "the history is kept");
        rig.end_history();
        let bytes = rig.reclaim();
        assert!(bytes < 40_000, "{bytes} bytes: {:#?}", rig.engine.stats().history);
        rig.reopen().unwrap();
        assert_eq!(rig.scan(ScanOptions::default()), before);
    }
}

/// The simulator found this with seed 21.
///
/// Guarantee: F3
#[test]
fn reclaim_takes_the_last_block_if_the_flush_is_stuck() {
    let mut rig = rig(4);
    rig.put_round(0, std::iter::repeat_n(0, 50));
    rig.compact_everything();
    rig.end_history();
    rig.leave_free(4_096);
    assert!(rig.reclaim() > 50_000, "the block is kept for a flush");
    for n in 1..10 {
        rig.write(&[(&key(n), Some(&value(1)))]);
    }
    rig.engine.freeze();
    rig.engine.start_flush();
    rig.settle();
    assert!(rig.engine.read_only_reason().is_some());
    let bytes = rig.reclaim();
    assert!(bytes < 15_000, "{bytes} bytes");
    assert_eq!(rig.get(&key(0)), Some(value(0)));
}

/// Another writer takes the last free block between a rewrite and its edit. In some of the rounds
/// the edit crosses the end of a block. The simulator found this with seed 172004000059.
///
/// Guarantee: F3
#[test]
fn reclaim_ends_although_the_disk_fills_before_its_edit() {
    for reopens in [false, true] {
        fill_the_disk_before_each_edit(reopens);
    }
}

fn fill_the_disk_before_each_edit(reopens: bool) {
    let mut rig = rig(100);
    for round in 0..10 {
        rig.sim.disk.set_capacity(None);
        // An edit contains the first and the last key of its sstable.
        let long_key = format!("{round:0600}");
        for _ in 0..50 {
            rig.write(&[(&long_key, Some(&value(round)))]);
        }
        flush_all(&mut rig);
        if reopens {
            rig.reopen().unwrap();
        }
        rig.end_history();
        let before = rig.live().bytes();
        rig.engine.set_short_of_space(true);
        while rig.engine.start_compaction() {
            rig.sim.disk.set_capacity(None);
            rig.run_one_round();
            rig.leave_free(0);
            rig.settle();
        }
        assert_eq!(rig.engine.read_only_reason(), None, "round {round}");
        assert!(rig.live().bytes() < before - 40_000, "round {round}");
    }
}

#[test]
fn reclaim_rewrites_one_table_at_a_time() {
    let mut rig = rig(4);
    rig.put_round(0, 0..1_000);
    rig.compact_everything();
    // The new values are live, and overlap with all sstables below. No compaction is due.
    rig.put_round(1, (0..1_000).step_by(4));
    rig.end_history();
    let before = (rig.live().bytes(), rig.scan(ScanOptions::default()));
    rig.leave_free(TABLE_BYTES + (16 << 10));
    assert!(!rig.engine.start_compaction(), "space is not short yet");
    let bytes = rig.reclaim();
    assert!(bytes < before.0 - 230_000, "{bytes} of {} bytes", before.0);
    assert_eq!(rig.scan(ScanOptions::default()), before.1);
}

#[test]
fn reclaim_keeps_what_snapshots_read() {
    let mut rig = rig(100);
    rig.put_round(0, 0..50);
    rig.put_round(1, 0..50);
    let pinned = rig.engine.snapshot();
    rig.put_round(2, 0..50);
    rig.end_history();
    rig.reclaim();
    assert_eq!(rig.live().len(), 2, "only the oldest table is hidden");
    assert_eq!(rig.try_get(&key(7), Some(pinned.0)).unwrap(), Some(value(1)));
    rig.engine.release_snapshot(pinned);
    rig.reclaim();
    assert_eq!(rig.live().len(), 1);
    assert!(rig.try_get(&key(7), Some(pinned.0)).is_err());
}

#[test]
fn reclaim_keeps_tombstones_above_older_values() {
    let mut rig = rig(100);
    rig.put_round(0, 0..100);
    rig.write(&[(&key(7), None)]);
    flush_all(&mut rig);
    rig.end_history();
    rig.reclaim();
    assert_eq!((rig.live().len(), rig.get(&key(7))), (2, None));
}

#[test]
fn reclaim_rests_if_all_is_live() {
    let mut rig = rig(4);
    rig.put_round(0, 0..500);
    rig.compact_everything();
    rig.end_history();
    rig.reclaim();
    rig.engine.set_short_of_space(true);
    assert!(!rig.engine.start_compaction());
}

#[test]
fn manual_compaction_needs_no_space_for_hidden_versions() {
    let mut rig = rig(100);
    (0..10).for_each(|round| rig.put_round(round, (0..100).map(|n| n % 10)));
    rig.end_history();
    rig.leave_free(48 << 10);
    rig.compact_everything();
    assert!(rig.live().bytes() < 20_000);
    assert_eq!(rig.get(&key(7)), Some(value(9)));
}

#[test]
fn compaction_resumes_while_measurements_continue() {
    let mut rig = rig(4);
    let keys = |round| (0..50).map(move |n| n * 100 + round);
    (0..8).for_each(|round| rig.put_round(round, keys(round)));
    rig.leave_free(8 << 10);
    assert!(rig.engine.start_compaction());
    rig.settle();
    rig.sim.disk.set_capacity(None);
    // Each step adds an sstable to measure, and runs one task.
    for round in 8..20 {
        rig.put_round(round, keys(round));
        rig.end_history();
        rig.engine.start_compaction();
        rig.settle();
    }
    let sstables = rig.live().level(0).len();
    assert!(sstables < 8, "{sstables} tables in level 0");
}
