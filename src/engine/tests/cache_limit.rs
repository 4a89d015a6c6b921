//! The block cache grows with the live data, and not with the history.

use super::*;

const KEYS: usize = 10_000;

impl Rig {
    /// Flushes an sstable with 200 bytes for each of these keys.
    fn put_keys(&mut self, keys: impl Iterator<Item = usize>) {
        for n in keys {
            self.write(&[(&format!("{n:05}"), Some(&"v".repeat(200)))]);
        }
        self.flush();
    }

    /// The bytes of the cached blocks, after a pause and a read of so many keys.
    fn cached_after_reads(&mut self, keys: usize) -> u64 {
        for _ in 0..15 {
            self.pass_time(1_000_000_000);
            self.engine.observe(self.env.clock.now());
            self.settle();
        }
        (0..keys).for_each(|n| assert!(self.get(&format!("{n:05}")).is_some()));
        self.engine.stats().cache.bytes
    }
}

#[test]
fn old_versions_do_not_fill_the_cache() {
    let mut rig = Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    // In the end, each block has only one live version.
    for round in 0..4 {
        rig.put_keys((0..KEYS).filter(|n| n % 4 >= round));
    }
    let cached = rig.cached_after_reads(KEYS);
    assert!((3 << 20..=4 << 20).contains(&cached), "{cached}");

    rig.put_keys(KEYS..3 * KEYS);
    let cached = rig.cached_after_reads(3 * KEYS);
    assert!(cached > 6 << 20, "{cached}");
}
