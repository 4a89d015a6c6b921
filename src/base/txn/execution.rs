//! Builds the reply to a transaction after the transaction was applied.
//!
//! The apply step evaluates the comparisons and writes the changes, but does not execute the reads.
//! It leaves a small [`TxnSummary`] with the chosen branches and the numbers of deleted keys. The
//! node that replies then takes three steps:
//!
//! 1. [`Txn::executed_ops`] follows the summary to list the operations that were executed.
//! 2. [`ExecutedOps::read`] plans each read, and the caller fetches its keys.
//! 3. [`Txn::result`] combines the summary and the results of the reads.
//!
//! A read must see the changes that precede it in the transaction, but not those that follow it.
//! All changes share one sequence number, so only two states can be read: *before* and *after* the
//! whole transaction. A range is therefore read in parts:
//!
//! ```text
//!  operations       put c; scan a..z; put f; delete k..m
//!  the scan reads   a..f after │ f before │ f\0..k after │ k..m before │ m..z after
//! ```

use super::{OpResult, Txn, TxnOp, TxnResult, TxnSummary};
use crate::SequenceNumber;
use crate::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use std::collections::{BTreeMap, VecDeque};

/// The executed operations of a transaction, in order. Each nested transaction is replaced with its
/// own executed operations.
#[derive(Debug)]
pub struct ExecutedOps<'a>(Vec<&'a TxnOp>);

/// An executed read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExecutedRead {
    /// The parts of its range, by ascending key.
    pub parts: VecDeque<ReadPart>,
    /// The largest number of entries; 0 = as many as the reply can contain.
    pub limit: u32,
    /// Leave the values out.
    pub keys_only: bool,
    /// Count all keys, whatever the limit is.
    pub count: bool,
    /// The sequence number at which all parts are read. If it is 0, [`ReadPart::after`] decides.
    pub snapshot: SequenceNumber,
}

/// A part of the range of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadPart {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the part; `None` = there is none.
    pub end: Option<Vec<u8>>,
    /// Whether it shows the state after the transaction, or the one before it.
    pub after: bool,
}

impl Txn {
    /// The operations that were executed according to `summary`; `None` if it is the summary of
    /// another transaction.
    #[must_use]
    pub fn executed_ops(&self, summary: &TxnSummary) -> Option<ExecutedOps<'_>> {
        let mut ops = Vec::new();
        let mut summary = SummaryCursor::new(summary);
        self.collect_executed(&mut summary, &mut ops)?;
        if !summary.is_at_end() {
            return None;
        }
        Some(ExecutedOps(ops))
    }

    /// All reads of [`Txn::executed_ops`], in order. Their parts can need many times the memory of
    /// the transaction, so this is for small ones.
    #[must_use]
    pub fn executed_reads(&self, summary: &TxnSummary) -> Option<Vec<ExecutedRead>> {
        let ops = self.executed_ops(summary)?;
        Some((0..).map_while(|n| ops.read(n)).collect())
    }

    /// The result of a transaction, with the results of its executed reads.
    #[must_use]
    pub fn result(
        &self,
        seq: SequenceNumber,
        summary: &TxnSummary,
        reads: Vec<OpResult>,
    ) -> TxnResult {
        self.build_result(seq, &mut SummaryCursor::new(summary), &mut reads.into_iter())
    }

    /// Appends the operations of the chosen branch to `ops`. Returns `None` if the summary is too
    /// short.
    fn collect_executed<'a>(
        &'a self,
        summary: &mut SummaryCursor<'_>,
        ops: &mut Vec<&'a TxnOp>,
    ) -> Option<()> {
        for op in self.branch(summary.succeeded.next()?) {
            match op {
                TxnOp::Txn(txn) => txn.collect_executed(summary, ops)?,
                TxnOp::Delete { .. } | TxnOp::DeleteEach { .. } => {
                    summary.deleted.next()?;
                    ops.push(op);
                }
                TxnOp::Put { .. } | TxnOp::Update { .. } | TxnOp::Read { .. } => ops.push(op),
            }
        }
        Some(())
    }

    /// Builds the result of the chosen branch. It visits the operations in the order of their
    /// execution, which is also the order of `summary` and `reads`.
    fn build_result(
        &self,
        seq: SequenceNumber,
        summary: &mut SummaryCursor<'_>,
        reads: &mut impl Iterator<Item = OpResult>,
    ) -> TxnResult {
        let succeeded = summary.succeeded.next().expect("the summary fits");
        let ops = self.branch(succeeded).iter().map(|op| match op {
            TxnOp::Put { .. } | TxnOp::Update { .. } => OpResult::Put,
            TxnOp::Delete { .. } | TxnOp::DeleteEach { .. } => {
                OpResult::Deleted { count: summary.deleted.next().expect("the summary fits") }
            }
            TxnOp::Read { .. } => reads.next().expect("all reads were executed"),
            TxnOp::Txn(txn) => OpResult::Txn(txn.build_result(seq, summary, &mut *reads)),
        });
        TxnResult { seq, succeeded, ops: ops.collect() }
    }

    fn branch(&self, succeeded: bool) -> &[TxnOp] {
        if succeeded { &self.then_ops } else { &self.else_ops }
    }
}

impl ExecutedOps<'_> {
    /// Plans read number `n`, counted from 0. Returns `None` if there are fewer reads.
    #[must_use]
    pub fn read(&self, n: usize) -> Option<ExecutedRead> {
        let mut reads = self.numbered().filter(|(_, op)| matches!(op, TxnOp::Read { .. }));
        let (position, read) = reads.nth(n)?;
        read_among(self.numbered(), position, read)
    }

    /// The operations with their positions.
    pub(super) fn numbered(&self) -> impl ExactSizeIterator<Item = (usize, &TxnOp)> {
        self.0.iter().copied().enumerate()
    }

    /// The oldest snapshot that a read names.
    #[must_use]
    pub fn oldest_snapshot(&self) -> Option<SequenceNumber> {
        let snapshots = self.0.iter().filter_map(|op| match op {
            TxnOp::Read { snapshot, .. } if *snapshot != SequenceNumber::ZERO => Some(*snapshot),
            _ => None,
        });
        snapshots.min()
    }

    /// Whether there are reads.
    #[must_use]
    pub fn has_reads(&self) -> bool {
        self.0.iter().any(|op| matches!(op, TxnOp::Read { .. }))
    }

    /// Whether a change follows a read. Only then can a read need the state before the transaction.
    #[must_use]
    pub fn has_reads_before_changes(&self) -> bool {
        let mut rest = self.0.iter().skip_while(|op| !matches!(op, TxnOp::Read { .. }));
        rest.any(|op| !matches!(op, TxnOp::Read { .. }))
    }
}

/// The read at position `at`. `ops` contains it and all changes that overlap it, in any order.
pub(super) fn read_among<'a>(
    ops: impl ExactSizeIterator<Item = (usize, &'a TxnOp)>,
    at: usize,
    read: &TxnOp,
) -> Option<ExecutedRead> {
    let &TxnOp::Read { ref start, ref end, limit, keys_only, count, snapshot } = read else {
        return None;
    };
    let end = match end {
        Some(end) => upper_bound(end),
        // A read without an end asks for a single key.
        None => Some(after(start)),
    };

    // The changes of this transaction do not affect a read that names a snapshot.
    let relevant_ops = if snapshot == SequenceNumber::ZERO { ops.len() } else { 0 };

    // Most reads are the only operation and start after the reserved keys, so one part is enough.
    let parts = if relevant_ops <= 1 && start.as_slice() >= RESERVED_KEY_END {
        [ReadPart { start: start.clone(), end, after: true }].into()
    } else {
        split_range(ops.take(relevant_ops), at, start, end.as_deref())
    };

    Some(ExecutedRead { parts, limit, keys_only, count, snapshot })
}

/// A summary that is read in order.
struct SummaryCursor<'a> {
    succeeded: std::iter::Copied<std::slice::Iter<'a, bool>>,
    deleted: std::iter::Copied<std::slice::Iter<'a, u64>>,
}

impl<'a> SummaryCursor<'a> {
    fn new(summary: &'a TxnSummary) -> Self {
        let TxnSummary { succeeded, deleted } = summary;
        Self { succeeded: succeeded.iter().copied(), deleted: deleted.iter().copied() }
    }

    fn is_at_end(&self) -> bool {
        self.succeeded.len() == 0 && self.deleted.len() == 0
    }
}

/// The first key after `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}

/// Converts the end of a range to a bound. An empty end means that the range is unbounded.
fn upper_bound(end: &[u8]) -> Option<Vec<u8>> {
    if end.is_empty() { None } else { Some(end.to_vec()) }
}

/// How many changes cover a key in the range of a read. At an edge, it is the difference from the
/// previous key.
#[derive(Clone, Copy, Default)]
struct Cover {
    /// The changes after the read. The read must not see any of them.
    later: isize,
    /// The deletes before the read. They matter where a later delete covers the same keys.
    deleted: isize,
    /// 1 within the reserved keys, which clients never see.
    reserved: isize,
}

/// Splits the range of the read at position `at` into parts that each need only one state.
fn split_range<'a>(
    ops: impl Iterator<Item = (usize, &'a TxnOp)>,
    at: usize,
    start: &[u8],
    end: Option<&[u8]>,
) -> VecDeque<ReadPart> {
    // 1. Find the edges, which are the keys at which a change begins or ends. `add` clips a change
    //    to the range of the read, counts it at its start, and subtracts it at its end.
    let mut edges = BTreeMap::<Vec<u8>, Cover>::from([(start.to_vec(), Cover::default())]);
    let mut add = |from: &[u8], to: Option<Vec<u8>>, cover: Cover| {
        let from = from.max(start);
        let is_outside = end.is_some_and(|end| from >= end)
            || to.as_ref().is_some_and(|to| to.as_slice() <= from);
        if is_outside {
            return;
        }

        let mut change = |key: &[u8], sign: isize| {
            let edge = edges.entry(key.to_vec()).or_default();
            edge.later += sign * cover.later;
            edge.deleted += sign * cover.deleted;
            edge.reserved += sign * cover.reserved;
        };
        change(from, 1);
        if let Some(to) = to
            && end.is_none_or(|end| to.as_slice() < end)
        {
            change(&to, -1);
        }
    };

    for (n, op) in ops {
        let later = isize::from(n > at);
        let cover = Cover { later, deleted: 1 - later, reserved: 0 };
        match op {
            // A key outside the range does not affect the read.
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key }
                if key.as_slice() < start || end.is_some_and(|end| key.as_slice() >= end) => {}
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } if n > at => {
                add(key, Some(after(key)), cover)
            }
            TxnOp::Delete { key } => add(key, Some(after(key)), cover),
            TxnOp::DeleteEach { start, end } => add(start, upper_bound(end), cover),
            // An earlier put needs no edge, because the state after the transaction contains it.
            TxnOp::Put { .. } | TxnOp::Update { .. } | TxnOp::Read { .. } | TxnOp::Txn(_) => {}
        }
    }
    let reserved = Cover { reserved: 1, ..Cover::default() };
    add(RESERVED_KEY_PREFIX, Some(RESERVED_KEY_END.to_vec()), reserved);

    // 2. Visit the edges in key order. The running sum is the cover up to the next edge.
    let mut parts = VecDeque::<ReadPart>::new();
    let mut cover = Cover::default();
    let ends = edges.keys().skip(1).cloned().map(Some).chain([end.map(<[u8]>::to_vec)]);
    for ((start, change), end) in edges.iter().zip(ends) {
        cover.later += change.later;
        cover.deleted += change.deleted;
        cover.reserved += change.reserved;
        debug_assert!(cover.later >= 0 && cover.deleted >= 0, "a change ends after it begins");

        // Keys with a later change are read from the state before the transaction. That state still
        // has the keys that an earlier operation deleted, so those are skipped.
        let after = cover.later == 0;
        if cover.reserved > 0 || (!after && cover.deleted > 0) {
            continue;
        }

        // Adjacent parts that read the same state are merged.
        match parts.back_mut() {
            Some(last) if last.after == after && last.end.as_ref() == Some(start) => last.end = end,
            _ => parts.push_back(ReadPart { start: start.clone(), end, after }),
        }
    }
    parts
}
