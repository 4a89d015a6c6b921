//! The map and the engine have the same history.

use super::MapMachine;
use crate::machine_tests::{Kind, Place};
use crate::replica::machine::*;
use crate::{EngineMachine, ReadFault};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::change::{Change, ChangeKind, ChangesOf};
use beachdb_base::{
    InternalOp, LogIndex, Membership, NodeId, ReplicaId, SequenceNumber, Term, txn,
};

/// What a machine answers from `from` on, in pieces.
fn changes<M: Kind>(
    place: &Place<M>,
    from: u64,
    max_bytes: usize,
) -> Result<Vec<Change>, ReadFault> {
    let last = place.machine.last_seq();
    let mut all = Vec::new();
    let mut from = SequenceNumber(from);
    while from <= last {
        let of = ChangesOf {
            start: b"b",
            end: Some(b"y"),
            from,
            through: SequenceNumber::MAX,
            max_bytes,
        };
        let found = place.machine.changes(&of)?.wait()?;
        assert!(found.through >= from && found.through <= last);
        all.extend(found.changes);
        from = found.through.next();
    }
    Ok(all)
}

/// Two keys, a tombstone, and a range delete in one batch; a transaction; a row.
fn write<M: Kind>(place: &mut Place<M>, round: u8) {
    let machine = &mut place.machine;
    let next = |index: (LogIndex, Term)| index.0.next();
    let mut batch = WriteBatch::new();
    batch.put(b"a", b"outside").unwrap();
    batch.put(b"k", &[round; 40]).unwrap();
    batch.delete(b"m").unwrap();
    batch.delete_range(b"", if round == 2 { b"" } else { b"l" }).unwrap();
    batch.put(b"x", &[round]).unwrap();
    let user = BatchRef::parse(batch.as_bytes()).unwrap();
    let row = [InternalOp::put(b"row", vec![round])];
    machine.apply(next(machine.applied()), Term(1), Some(user), &row);
    let before = machine.get_versioned(b"x", None, false).unwrap().wait().unwrap();
    let put = txn::Change::Put {
        value: vec![round; 3],
        before: before.map(|(version, _)| version),
        lease: Default::default(),
    };
    let changes = [(b"x".to_vec(), put), (b"n".to_vec(), txn::Change::Delete)];
    machine.apply_txn(next(machine.applied()), Term(1), &changes, &row);
}

/// The changes that the machine has after each step, as text.
fn history<M: Kind>() -> Vec<String> {
    let mut steps = Vec::new();
    let mut note = |place: &Place<M>, what: &str| {
        for (from, max_bytes) in [(1, usize::MAX), (1, 1), (9, 150), (12, usize::MAX)] {
            steps.push(format!("{what}, {from}: {:?}", changes(place, from, max_bytes)));
        }
    };
    let mut place = Place::<M>::new(1);
    note(&place, "empty");
    place.machine.keep_history(Some(SequenceNumber(1)));
    (1..=2).for_each(|round| write(&mut place, round));
    note(&place, "in memory");
    place.flush();
    note(&place, "flushed");
    write(&mut place, 3);
    note(&place, "in both");

    let membership = Membership::of_voters([ReplicaId { node: NodeId(1), incarnation: 7 }]);
    let source = place.machine.file_snapshot((LogIndex(1), membership)).unwrap();
    let mut other = Place::<M>::new(2);
    let sink = other.receive(&*source, 1 << 20);
    other.install(sink).unwrap();
    other.machine.keep_history(Some(SequenceNumber(1)));
    note(&other, "installed");

    place.flush();
    place.machine.keep_history(Some(SequenceNumber(9)));
    note(&place, "above the floor");
    steps
}

#[test]
fn history_is_that_of_the_engine() {
    let engine = history::<EngineMachine>();
    let map = history::<MapMachine>();
    assert_eq!(engine.len(), map.len());
    for (engine, map) in engine.iter().zip(&map) {
        assert_eq!(engine, map);
    }
    let refused = engine.iter().filter(|step| step.contains("SnapshotTooOld")).count();
    assert_eq!(refused, 2, "what is below the floor: {engine:#?}");
}

#[test]
fn a_range_delete_is_one_change_of_the_map() {
    let mut place = Place::<MapMachine>::new(1);
    place.machine.keep_history(Some(SequenceNumber(1)));
    write(&mut place, 1);
    let found = changes(&place, 1, usize::MAX).unwrap();
    let kinds: Vec<_> = found.iter().map(|change| (change.seq.0, &change.key[..])).collect();
    assert_eq!(kinds, [(2, &b"k"[..]), (3, b"m"), (4, b"b"), (5, b"x"), (7, b"x"), (7, b"n")]);
    assert_eq!(found[2].kind, ChangeKind::DeleteRange { end: "l".into() });
}
