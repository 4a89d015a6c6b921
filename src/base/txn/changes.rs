//! Finds two changes of one key in a transaction.

use super::{Txn, TxnOp};
use crate::batch::BatchError;
use std::collections::{BTreeMap, BTreeSet};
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
    /// Start and end of deleted ranges, which do not overlap; an empty end is after the last key.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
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
                TxnOp::DeleteEach { start, end } => _ = changes.ranges.insert(start, end),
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
            || other.ranges.iter().any(|(start, end)| {
                let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(*end) };
                self.puts.range::<[u8], _>((Bound::Included(*start), end)).next().is_some()
            })
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.deletes.contains(key)
            || self
                .ranges
                .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
                .next_back()
                .is_some_and(|(_, end)| end.is_empty() || key < *end)
    }

    fn merge(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
        for (start, end) in other.ranges {
            self.add_range(start, end);
        }
    }

    /// Joins the range with those that it overlaps.
    fn add_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        loop {
            let up_to = if end.is_empty() { Bound::Unbounded } else { Bound::Included(end) };
            let last = self.ranges.range::<[u8], _>((Bound::Unbounded, up_to)).next_back();
            match last.map(|(s, e)| (*s, *e)) {
                Some((s, e)) if e.is_empty() || e >= start => {
                    self.ranges.remove(s);
                    start = start.min(s);
                    end = if e.is_empty() || end.is_empty() { b"" } else { end.max(e) };
                }
                _ => break,
            }
        }
        self.ranges.insert(start, end);
    }
}
