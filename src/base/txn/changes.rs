//! Finds two changes of one key in a transaction.

use super::{RangeSet, Txn, TxnOp};
use crate::batch::BatchError;
use std::collections::BTreeSet;
use std::ops::Bound;

/// Refuses a key that is put twice, or put and deleted, unless the two exclude each other. Two
/// deletes of a key are allowed.
pub(super) fn check(txn: &Txn) -> Result<(), BatchError> {
    // Most transactions have at most one operation in each branch.
    let is_single = |ops: &[TxnOp]| matches!(ops, [] | [_]) && !matches!(ops, [TxnOp::Txn(_)]);
    if is_single(&txn.then_ops) && is_single(&txn.else_ops) {
        return Ok(());
    }
    Changes::of_txn(txn).map(|_| ())
}

/// The changes that some operations can make.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: BTreeSet<&'a [u8]>,
    ranges: RangeSet,
}

impl<'a> Changes<'a> {
    /// The branches exclude each other, so their changes never collide.
    fn of_txn(txn: &'a Txn) -> Result<Self, BatchError> {
        let mut changes = Self::of_list(&txn.then_ops)?;
        changes.merge(Self::of_list(&txn.else_ops)?);
        Ok(changes)
    }

    fn of_list(ops: &'a [TxnOp]) -> Result<Self, BatchError> {
        let mut all = Self::default();
        for op in ops {
            let mut changes = Self::default();
            match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } => _ = changes.puts.insert(key),
                TxnOp::Delete { key } => _ = changes.deletes.insert(key),
                TxnOp::DeleteEach { start, end } => changes.ranges.join(start.clone(), end.clone()),
                TxnOp::Read { .. } => {}
                TxnOp::Txn(_) if crate::planted!(NestedPutTwice) => {}
                TxnOp::Txn(txn) => changes = Self::of_txn(txn)?,
            }
            if all.collides(&changes) {
                return Err(BatchError::DuplicateKey);
            }
            all.merge(changes);
        }
        Ok(all)
    }

    fn collides(&self, other: &Self) -> bool {
        other.puts.iter().any(|key| self.puts.contains(key) || self.is_deleted(key))
            || other.deletes.iter().any(|key| self.puts.contains(key))
            || other.ranges.0.iter().any(|(start, end)| {
                let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&end[..]) };
                self.puts.range::<[u8], _>((Bound::Included(&start[..]), end)).next().is_some()
            })
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.deletes.contains(key) || self.ranges.end_around(key).is_some()
    }

    fn merge(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
        for (start, end) in other.ranges.0 {
            self.ranges.join(start, end);
        }
    }
}
