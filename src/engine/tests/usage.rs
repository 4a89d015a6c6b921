//! What fills the disk, and how garbage leaves it.

use super::*;
use beachdb_base::usage::{Usage, UsageCursor};

impl Rig {
    fn take_census(&mut self) {
        self.pass_time(20_000_000_000);
        self.engine.observe(self.env.clock.now());
        self.settle();
    }
}

#[test]
fn trimmed_history_leaves_the_disk_by_its_bytes() {
    for is_at_bottom in [false, true] {
        let compaction = CompactionOptions::default();
        let mut rig =
            Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, compaction, ..options() });
        rig.engine.keep_history(Some(SequenceNumber(1)));
        (0..1_000).for_each(|n| _ = rig.write(&[(&format!("app/{n}"), Some("x"))]));
        (0..30).for_each(|_| _ = rig.write(&[("state", Some(&"v".repeat(100_000)))]));
        if is_at_bottom {
            rig.rewrite_all()
        } else {
            drop(rig.flush())
        }

        rig.take_census();
        rig.work_off();
        let space = rig.engine.space();
        assert!(space.history_bytes > 2_700_000 && space.garbage_bytes == 0, "{space:?}");

        rig.engine.keep_history(Some(rig.engine.last_seq().next()));
        assert_eq!(rig.engine.space().garbage_bytes, space.history_bytes);
        rig.work_off();
        assert!(rig.live().bytes() < 200_000);
        assert_eq!(rig.get("state").unwrap().len(), 100_000);
    }
}

#[test]
fn pages_add_up_across_sources_and_within_a_key() {
    let mut rig = Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, ..options() });
    rig.engine.keep_history(Some(SequenceNumber(1)));
    rig.write(&[("a", Some("123456789")), ("b", Some("123456789")), ("z", Some("outside"))]);
    for n in 1..=50_000 {
        rig.write(&[("h", Some("123456789"))]);
        match n {
            40_000 => drop(rig.flush()),
            45_000 => rig.engine.freeze(),
            _ => {}
        }
    }
    rig.write(&[("a", None)]);
    rig.delete_range("b", "c");
    // The first 100 versions of "h" end before this floor.
    rig.engine.keep_history(Some(SequenceNumber(3 + 102)));

    let mut all = BTreeMap::<_, Usage>::new();
    let mut next = Some(UsageCursor { key: b"a".into(), below: None });
    while let Some(from) = next {
        let page = rig.engine.usage(from, Some(b"z".into())).run().unwrap();
        page.keys.into_iter().for_each(|it| *all.entry(it.key[0]).or_default() += it.usage);
        next = page.next;
    }
    let found = all
        .iter()
        .map(|(key, it)| (*key, [it.live_bytes, it.history_bytes, it.garbage_bytes, it.versions]));
    let expected =
        [(b'a', [0, 11, 0, 2]), (b'b', [0, 10, 0, 1]), (b'h', [10, 498_990, 1_000, 50_000])];
    assert_eq!(found.collect::<Vec<_>>(), expected);
}

#[test]
fn deletes_in_the_memtable_free_large_values() {
    let compaction = CompactionOptions { table_bytes: 4 << 20, ..CompactionOptions::default() };
    let mut rig = Rig::with(1, EngineOptions { memtable_bytes: 64 << 20, compaction, ..options() });
    (0..30).for_each(|n| _ = rig.write(&[(&format!("k{n}"), Some(&"v".repeat(100_000)))]));
    rig.rewrite_all();
    (1..30).for_each(|n| _ = rig.write(&[(&format!("k{n}"), None)]));

    for _ in 0..3 {
        rig.take_census();
        rig.work_off();
    }
    assert!(rig.live().bytes() < 200_000);
}
