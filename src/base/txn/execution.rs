//! The record from which a transaction's reply is built: its reads, the state that each one sees,
//! and the other results.
//!
//! A read sees the changes before it and not those after it. Two states exist: the one before the
//! transaction, and the one after all of its changes. So a range is read in parts:
//!
//! ```text
//!  operations       put c; scan a..z; put f; delete k..m
//!  the scan reads   a..f after │ f before │ f\0..k after │ k..m before │ m..z after
//! ```

use super::{OpResult, Txn, TxnOp, TxnResult, TxnSummary};
use crate::SequenceNumber;
use crate::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use std::collections::{BTreeMap, VecDeque};

/// The executed operations of a transaction, in order. Those of nested transactions are in the
/// place of these.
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
    /// All parts show the state at this sequence number; 0 = each shows the one that it names.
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
        let mut summary = Cursor::new(summary);
        self.executed(&mut summary, &mut ops)?;
        summary.is_at_end().then_some(ExecutedOps(ops))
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
        self.result_of(seq, &mut Cursor::new(summary), &mut reads.into_iter())
    }

    fn executed<'a>(&'a self, summary: &mut Cursor<'_>, ops: &mut Vec<&'a TxnOp>) -> Option<()> {
        for op in self.branch(summary.succeeded.next()?) {
            match op {
                TxnOp::Txn(txn) => txn.executed(summary, ops)?,
                TxnOp::Delete { .. } | TxnOp::DeleteEach { .. } => {
                    summary.deleted.next()?;
                    ops.push(op);
                }
                TxnOp::Put { .. } | TxnOp::Update { .. } | TxnOp::Read { .. } => ops.push(op),
            }
        }
        Some(())
    }

    fn result_of(
        &self,
        seq: SequenceNumber,
        summary: &mut Cursor<'_>,
        reads: &mut impl Iterator<Item = OpResult>,
    ) -> TxnResult {
        let succeeded = summary.succeeded.next().expect("the summary fits");
        let ops = self.branch(succeeded).iter().map(|op| match op {
            TxnOp::Put { .. } | TxnOp::Update { .. } => OpResult::Put,
            TxnOp::Delete { .. } | TxnOp::DeleteEach { .. } => {
                OpResult::Deleted { count: summary.deleted.next().expect("the summary fits") }
            }
            TxnOp::Read { .. } => reads.next().expect("all reads were executed"),
            TxnOp::Txn(txn) => OpResult::Txn(txn.result_of(seq, summary, &mut *reads)),
        });
        TxnResult { seq, succeeded, ops: ops.collect() }
    }

    fn branch(&self, succeeded: bool) -> &[TxnOp] {
        if succeeded { &self.then_ops } else { &self.else_ops }
    }
}

impl ExecutedOps<'_> {
    /// Read number `n`, counted from 0. Its parts are computed here.
    #[must_use]
    pub fn read(&self, n: usize) -> Option<ExecutedRead> {
        let (at, op) = self.numbered().filter(|(_, op)| matches!(op, TxnOp::Read { .. })).nth(n)?;
        read_among(self.numbered(), at, op)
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
    let TxnOp::Read { start, end, limit, keys_only, count, snapshot } = read else { return None };
    let end = end.clone().map_or_else(|| Some(after(start)), not_empty);
    let visible = if *snapshot == SequenceNumber::ZERO { ops.len() } else { 0 };

    // Most reads are alone, and lie after the reserved keys.
    let parts = if visible <= 1 && start.as_slice() >= RESERVED_KEY_END {
        [ReadPart { start: start.clone(), end, after: true }].into()
    } else {
        parts(ops.take(visible), at, start, end.as_deref())
    };
    Some(ExecutedRead {
        parts,
        limit: *limit,
        keys_only: *keys_only,
        count: *count,
        snapshot: *snapshot,
    })
}

/// A summary that is read in order.
struct Cursor<'a> {
    succeeded: std::iter::Copied<std::slice::Iter<'a, bool>>,
    deleted: std::iter::Copied<std::slice::Iter<'a, u64>>,
}

impl<'a> Cursor<'a> {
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

fn not_empty(end: Vec<u8>) -> Option<Vec<u8>> {
    Some(end).filter(|end| !end.is_empty())
}

/// How many changes cover a place in the range of a read.
#[derive(Clone, Copy, Default)]
struct Cover {
    /// Of those after the read. Not even one shows its result.
    later: isize,
    /// Of the deletes before the read. They matter where a later delete covers the same keys.
    deleted: isize,
    reserved: isize,
}

/// The parts of the range of the read that is operation `at`.
fn parts<'a>(
    ops: impl Iterator<Item = (usize, &'a TxnOp)>,
    at: usize,
    start: &[u8],
    end: Option<&[u8]>,
) -> VecDeque<ReadPart> {
    // Where the cover changes.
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
        if let Some(to) = to.filter(|to| end.is_none_or(|end| to.as_slice() < end)) {
            change(&to, -1);
        }
    };
    for (n, op) in ops {
        let later = isize::from(n > at);
        let cover = Cover { later, deleted: 1 - later, reserved: 0 };
        match op {
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key }
                if key.as_slice() < start || end.is_some_and(|end| key.as_slice() >= end) => {}
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } if n > at => {
                add(key, Some(after(key)), cover)
            }
            TxnOp::Delete { key } => add(key, Some(after(key)), cover),
            TxnOp::DeleteEach { start, end } => add(start, not_empty(end.clone()), cover),
            TxnOp::Put { .. } | TxnOp::Update { .. } | TxnOp::Read { .. } | TxnOp::Txn(_) => {}
        }
    }
    let reserved = Cover { reserved: 1, ..Cover::default() };
    add(RESERVED_KEY_PREFIX, Some(RESERVED_KEY_END.to_vec()), reserved);

    let mut parts = VecDeque::<ReadPart>::new();
    let mut cover = Cover::default();
    let ends = edges.keys().skip(1).cloned().map(Some).chain([end.map(<[u8]>::to_vec)]);
    for ((start, change), end) in edges.iter().zip(ends) {
        cover.later += change.later;
        cover.deleted += change.deleted;
        cover.reserved += change.reserved;
        let after = cover.later == 0;
        if cover.reserved > 0 || !after && cover.deleted > 0 {
            continue;
        }
        match parts.back_mut() {
            Some(last) if last.after == after && last.end.as_ref() == Some(start) => last.end = end,
            _ => parts.push_back(ReadPart { start: start.clone(), end, after }),
        }
    }
    parts
}
