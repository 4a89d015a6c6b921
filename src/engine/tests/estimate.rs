//! Estimates tell small reads from large ones, wherever the data is.

use super::*;
use crate::ReadExtent;
use beachdb_base::limits::SMALL_READ_BYTES;

#[test]
fn estimates_tell_small_reads_from_large_ones() {
    let mut rig = Rig::new(1);
    rig.write(&[("large", Some(&"x".repeat(100_000))), ("last", Some("v"))]);
    for n in 0..2_000 {
        rig.write(&[(&format!("many/{n:04}"), Some("v"))]);
    }
    let range = |start: &'static str, end: &'static str, limit| ReadExtent::Range {
        start: start.as_bytes(),
        end: Some(end.as_bytes()),
        limit,
    };
    for place in ["memtable", "table"] {
        for (extent, is_small) in [
            (ReadExtent::Key(b"large"), false),
            (ReadExtent::Key(b"last"), true),
            (ReadExtent::Key(b"missing"), true),
            (range("l", "m", usize::MAX), false),
            (range("last", "m", usize::MAX), true),
            (range("many/", "many0", usize::MAX), false),
            (range("many/", "many0", 5), true),
            (range("many/0100", "many/0105", usize::MAX), true),
            (range("n", "a", usize::MAX), true),
        ] {
            let bytes = rig.engine.estimate_read(extent, rig.engine.last_seq());
            assert_eq!(bytes < SMALL_READ_BYTES, is_small, "{place}: {extent:?}: {bytes}");
        }
        rig.flush();
        // This opens the sstable.
        rig.get("last");
    }
}
