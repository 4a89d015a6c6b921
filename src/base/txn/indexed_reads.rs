//! [`IndexedReads`]: the executed reads of a transaction that has many of them.
//!
//! [`ExecutedOps::read`] compares one read with all operations, so all reads together take
//! quadratic time. Here a read is compared only with the changes that overlap its range.
//!
//! The changes are sorted by their first key. They also form a search tree, in which the middle
//! change of each slice is the root of this slice.

use super::execution::{after, read_among};
use super::{ExecutedOps, ExecutedRead, TxnOp};

/// The reads of a transaction, with an index of its changes. It holds no values.
#[derive(Debug)]
pub struct IndexedReads {
    /// Each read, with its position among the executed operations.
    reads: Vec<(usize, TxnOp)>,
    changes: Vec<IndexedChange>,
}

#[derive(Debug)]
struct IndexedChange {
    position: usize,
    op: TxnOp,
    /// The greatest end of a change in its subtree; empty = after the last key.
    subtree_end: Vec<u8>,
}

impl IndexedChange {
    fn start(&self) -> &[u8] {
        match &self.op {
            TxnOp::Put { key, .. } | TxnOp::Delete { key } => key,
            TxnOp::DeleteEach { start, .. } => start,
            _ => unreachable!("the index holds only puts and deletes"),
        }
    }
}

impl IndexedReads {
    /// Builds the index.
    #[must_use]
    pub fn new(ops: &ExecutedOps<'_>) -> Self {
        let mut reads = Vec::new();
        let mut changes = Vec::new();
        for (position, op) in ops.numbered() {
            let (op, subtree_end) = match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } => {
                    (TxnOp::put(key.clone(), Vec::new()), after(key))
                }
                TxnOp::Delete { key } => (op.clone(), after(key)),
                TxnOp::DeleteEach { end, .. } => (op.clone(), end.clone()),
                TxnOp::Read { .. } => {
                    reads.push((position, op.clone()));
                    continue;
                }
                TxnOp::Txn(_) => unreachable!("its operations have replaced it"),
            };
            changes.push(IndexedChange { position, op, subtree_end });
        }

        changes.sort_unstable_by(|a, b| a.start().cmp(b.start()));
        extend_ends(&mut changes);
        Self { reads, changes }
    }

    /// The same as [`ExecutedOps::read`].
    #[must_use]
    pub fn read(&self, n: usize) -> Option<ExecutedRead> {
        let (position, read) = self.reads.get(n)?;
        let TxnOp::Read { start, end, .. } = read else { return None };
        let end = end.clone().unwrap_or_else(|| after(start));

        let mut near = vec![(*position, read)];
        search(&self.changes, start, &end, &mut near);
        read_among(near.into_iter(), *position, read)
    }
}

/// Extends the end of each change to that of its subtree, and returns the end of the root.
fn extend_ends(tree: &mut [IndexedChange]) -> Option<&Vec<u8>> {
    let (left, rest) = tree.split_at_mut(tree.len() / 2);
    let (root, right) = rest.split_first_mut()?;
    for end in [extend_ends(left), extend_ends(right)].into_iter().flatten() {
        if !root.subtree_end.is_empty() && is_before(&root.subtree_end, end) {
            root.subtree_end.clone_from(end);
        }
    }
    Some(&root.subtree_end)
}

/// Collects the changes that overlap a range, and some of their ancestors in the tree.
fn search<'a>(
    tree: &'a [IndexedChange],
    start: &[u8],
    end: &[u8],
    found: &mut Vec<(usize, &'a TxnOp)>,
) {
    let (left, rest) = tree.split_at(tree.len() / 2);
    let Some((root, right)) = rest.split_first() else { return };
    if !is_before(start, &root.subtree_end) {
        return;
    }

    search(left, start, end, found);
    if is_before(root.start(), end) {
        found.push((root.position, &root.op));
        search(right, start, end, found);
    }
}

fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SequenceNumber;
    use crate::txn::{Txn, TxnSummary};
    use proptest::prelude::*;

    fn executed(txn: &Txn) -> ExecutedOps<'_> {
        let is_delete = |op: &&TxnOp| matches!(op, TxnOp::Delete { .. } | TxnOp::DeleteEach { .. });
        let deleted = vec![0; txn.then_ops.iter().filter(is_delete).count()];
        txn.executed_ops(&TxnSummary { succeeded: vec![true], deleted }).unwrap()
    }

    fn op((kind, key, len): (u8, u8, u8)) -> TxnOp {
        let start = vec![key];
        let end = if len == 0 { Vec::new() } else { vec![key + len] };
        match kind {
            0 => TxnOp::put(start, vec![1]),
            1 => TxnOp::Delete { key: start },
            2 => TxnOp::DeleteEach { start, end },
            _ => TxnOp::Read {
                start,
                end: (kind == 3).then_some(end),
                limit: 0,
                keys_only: false,
                count: false,
                snapshot: SequenceNumber::ZERO,
            },
        }
    }

    proptest! {
        #[test]
        fn index_changes_no_read(ops in prop::collection::vec((0..5u8, 0..40u8, 0..9u8), 0..40)) {
            let txn = Txn { then_ops: ops.into_iter().map(op).collect(), ..Txn::default() };
            let ops = executed(&txn);
            let index = IndexedReads::new(&ops);
            for n in 0..40 {
                prop_assert_eq!(index.read(n), ops.read(n));
            }
        }
    }

    #[test]
    fn index_skips_distant_changes() {
        let deletes = (0..250).map(|key| op((2, key, key.min(1))));
        let txn = Txn { then_ops: deletes.collect(), ..Txn::default() };
        let index = IndexedReads::new(&executed(&txn));
        let mut found = Vec::new();
        search(&index.changes, &[200], &[201], &mut found);
        assert!(found.len() <= 16, "two paths from the root, but {} changes", found.len());
    }
}
