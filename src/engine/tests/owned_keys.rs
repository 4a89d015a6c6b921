//! What compactions do with the keys that a split has given away.

use super::*;
use beachdb_base::region::KeyRange;

#[test]
fn foreign_keys_go_only_after_the_split_is_flushed() {
    let mut rig = Rig::new(1);
    rig.engine.keep_history(Some(SequenceNumber(1)));
    rig.write(&[("a", Some("old")), ("z", Some("secret"))]);
    rig.flush();
    rig.write(&[("y", Some("secret"))]);
    rig.flush();
    rig.write(&[("a", Some("new"))]);
    let before = rig.delete_range("m", "") - 1;
    rig.engine.keep_only(&KeyRange::new(b"", b"m"));

    // A restart would return to the state before the split.
    while rig.engine.start_compaction() {
        rig.settle();
    }
    assert_eq!(rig.try_get("y", Some(before)).unwrap().as_deref(), Some("secret"));

    rig.rewrite_all();
    assert!(rig.live().tables().all(|table| table.meta.largest_key == b"a"));
    assert_eq!(rig.try_get("a", Some(2)).unwrap().as_deref(), Some("old"));
}
