//! History: what stays readable from the floor on, and what goes when the floor rises.

use super::compaction::tiny_rig;
use super::*;
use beachdb_base::change::ChangesOf;

impl Rig {
    /// Raises the floor to this sequence number.
    fn keep_from(&mut self, floor: u64) {
        self.engine.keep_history(Some(SequenceNumber(floor)));
        self.settle();
    }
}

#[test]
fn old_versions_are_readable_from_the_floor_on_and_not_below() {
    let mut rig = tiny_rig(1);
    rig.keep_from(1);
    for i in 1..=9 {
        rig.write(&[("k", Some(&i.to_string()))]);
        rig.write(&[("k", None)]);
        rig.flush();
    }
    rig.compact_all();
    for floor in [1, 8, 15] {
        rig.keep_from(floor);
        rig.compact_all();
        rig.engine.compact(b"", None);
        rig.compact_all();
        for seq in floor..=18 {
            let expected = (seq % 2 == 1).then(|| seq.div_ceil(2).to_string());
            assert_eq!(rig.try_get("k", Some(seq)).unwrap(), expected, "{seq}, floor {floor}");
        }
        assert!(rig.engine.snapshot_at(SequenceNumber(floor)), "a reader can pin it");
        rig.engine.release_snapshot(SequenceNumber(floor));
    }
    assert_eq!(rig.engine.stats().table_entries, 4, "15 to 18");
    let refused = rig.try_get("k", Some(12)).unwrap_err();
    assert!(matches!(refused, EngineError::SnapshotTooOld { .. }), "{refused}");
    rig.engine.keep_history(None);
    rig.write(&[("k", Some("last"))]);
    rig.flush();
    rig.engine.compact(b"", None);
    rig.compact_all();
    assert_eq!(rig.engine.stats().table_entries, 1);
}

#[test]
fn range_deletes_are_live_until_the_floor_has_passed_them() {
    let mut rig = Rig::new(2);
    rig.keep_from(1);
    rig.write(&[("z", Some("1"))]);
    let first = rig.delete_range("a", "b");
    let second = rig.delete_range("a", "b");
    rig.flush();
    assert_eq!(rig.engine.range_deletes(), 2, "although no key was deleted");
    rig.reopen().unwrap();
    rig.keep_from(first);
    assert_eq!(rig.engine.range_deletes(), 2);
    rig.keep_from(second);
    assert_eq!(rig.engine.range_deletes(), 1, "no flush is necessary");
    rig.keep_from(second + 1);
    assert_eq!(rig.engine.range_deletes(), 0);
    assert!(rig.durable().range_deletes.is_empty());
    assert_eq!(rig.get("z").as_deref(), Some("1"));
}

#[test]
fn range_deletes_that_a_pin_kept_are_forgotten_when_it_is_released() {
    // The pin is released before or while an edit is written that keeps them.
    for released_during_flush in [false, true] {
        let mut rig = Rig::new(5);
        rig.keep_from(1);
        rig.write(&[("z", Some("1"))]);
        rig.flush();
        let pin = rig.engine.snapshot();
        for _ in 0..9 {
            rig.delete_range("a", "b");
        }
        let floor = SequenceNumber(rig.engine.last_seq().0 + 1);
        rig.engine.keep_history(Some(floor));
        if released_during_flush {
            assert!(rig.engine.start_flush());
            while rig.engine.stats().flush_state != "installing" {
                rig.run_one_round();
            }
        } else {
            rig.flush();
        }
        assert_eq!(rig.engine.range_deletes(), 9, "a reader at {pin} may miss them");
        rig.engine.release_snapshot(pin);
        rig.settle();
        assert_eq!(rig.engine.range_deletes(), 0, "during a flush: {released_during_flush}");
        assert!(rig.durable().range_deletes.is_empty());
        // There is nothing left to write.
        rig.engine.forget_range_deletes();
        assert_eq!(rig.engine.stats().flush_state, "idle");
    }
}

#[test]
fn range_deletes_in_the_history_do_not_cause_flushes() {
    let delete_200 = |rig: &mut Rig| {
        for _ in 0..200 {
            rig.delete_range("a", "b");
        }
    };
    for floor in [None, Some(SequenceNumber(1))] {
        let mut rig = Rig::new(3);
        rig.engine.keep_history(floor);
        for _ in 0..beachdb_base::limits::MAX_RANGE_DELETES / 4 * 3 / 200 + 1 {
            delete_200(&mut rig);
            rig.engine.freeze();
        }
        while !rig.engine.cx.memtables.frozen().is_empty() {
            rig.flush();
        }
        delete_200(&mut rig);
        let full = rig.engine.range_deletes() >= beachdb_base::limits::MAX_RANGE_DELETES / 4 * 3;
        assert_eq!(full, floor.is_some(), "without a history they are forgotten");
        assert!(!rig.engine.needs_flush());
    }
}

/// The floor is in a row, which may not have been flushed when versions were dropped for it.
#[test]
fn changes_that_a_lost_floor_has_dropped_are_refused() {
    let drop_tombstone = |rig: &mut Rig| {
        rig.write(&[("z", None), ("a", Some("1"))]);
        rig.flush();
    };
    let drop_range_delete = |rig: &mut Rig| {
        rig.write(&[("a", Some("1"))]);
        rig.delete_range("y", "z");
        rig.flush();
    };
    for write in [drop_tombstone, drop_range_delete] {
        let mut rig = Rig::new(4);
        rig.keep_from(1);
        write(&mut rig);
        let of = |from| ChangesOf {
            start: b"",
            end: None,
            from: SequenceNumber(from),
            through: SequenceNumber::MAX,
            max_bytes: usize::MAX,
        };
        let changes = |rig: &Rig, from| rig.engine.changes(&of(from))?.run();
        assert_eq!(changes(&rig, 1).unwrap().changes.len(), 2);
        rig.keep_from(3);
        rig.engine.compact(b"", None);
        rig.compact_all();
        rig.reopen().unwrap();
        rig.keep_from(1);
        let refused = changes(&rig, 1).unwrap_err();
        assert!(matches!(refused, EngineError::SnapshotTooOld { .. }), "{refused}");
        assert_eq!(changes(&rig, 3).unwrap().through.0, 2, "nothing is missing from there on");
    }
}
