//! Keys that were written again and again, and keys that differ late: what a reader sees of them,
//! both ways.

use super::*;
use beachdb_base::limits::SCAN_SLICE_STEPS;

/// Keys, values, and sequence numbers that a reader at `seq` sees, by ascending key. It takes one
/// slice.
fn seen(rig: &Rig, seq: Option<SequenceNumber>, reverse: bool) -> Vec<(String, String, u64)> {
    let options = ScanOptions { seq, reverse, ..ScanOptions::default() };
    let slice = rig.engine.scan(&options).unwrap().run().unwrap();
    assert_eq!(slice.resume, None, "one slice is enough, reverse: {reverse}");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let entries = slice.entries.iter().map(|e| (text(&e.key), text(&e.value), e.seq.0));
    let mut entries: Vec<_> = entries.collect();
    if reverse {
        entries.reverse();
    }
    entries
}

#[test]
fn every_reader_finds_its_version_among_thousands_without_looking_at_each() {
    for flushed in [false, true] {
        let mut rig = Rig::new(1);
        rig.write(&[("a", Some("old")), ("hot", Some("old")), ("z", Some("old"))]);
        let pinned = rig.engine.snapshot();
        for i in 0..2 * SCAN_SLICE_STEPS {
            rig.write(&[("hot", Some(&i.to_string()))]);
        }
        while flushed && !rig.engine.is_flushed() {
            rig.flush();
        }
        let newest = (2 * SCAN_SLICE_STEPS - 1).to_string();
        let last_seq = rig.engine.last_seq().0;
        for reverse in [false, true] {
            for (seq, value, written) in [(Some(pinned), "old", 2), (None, &*newest, last_seq)] {
                let expected = [("a", "old", 1), ("hot", value, written), ("z", "old", 3)];
                let expected =
                    expected.map(|(key, value, seq)| (key.to_owned(), value.to_owned(), seq));
                assert_eq!(seen(&rig, seq, reverse), expected, "{flushed} {reverse} {seq:?}");
            }
        }
    }
}

#[test]
fn keys_of_one_length_that_differ_late_are_told_apart() {
    let key = |i: u64| format!("all of them begin so {i}");
    for flushed in [false, true] {
        let mut rig = Rig::new(1);
        // So that a flush keeps all versions.
        rig.engine.snapshot();
        for round in 0..3 {
            for i in 0..4 {
                rig.write(&[(&key(i), Some(&format!("{round}")))]);
            }
        }
        rig.write(&[(&key(1), None)]);
        if flushed {
            rig.flush();
        }
        let expected = [0, 2, 3].map(|i| (key(i), "2".to_owned(), 9 + i));
        for reverse in [false, true] {
            assert_eq!(seen(&rig, None, reverse), expected, "{flushed} {reverse}");
        }
    }
}
