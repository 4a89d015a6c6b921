//! [`KeyRange`]: the keys of a region, and whether a request stays within them.

use crate::batch::{BatchRef, Op};
use crate::txn::{Txn, TxnOp};

/// The keys that a part of a request uses: one key, or a range with its end. An empty end is after
/// the last key.
pub type Span<'a> = (&'a [u8], Option<&'a [u8]>);

/// The keys from `start` up to but excluding `end`. The default is all keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyRange {
    /// The first key; empty = the first of all.
    pub start: Vec<u8>,
    /// The first key after the range; empty = there is none.
    pub end: Vec<u8>,
}

/// Why a request does not belong to a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Misplaced {
    /// Its [first key](first_key) is this one, which is outside the range.
    Elsewhere(Vec<u8>),
    /// Its first key is in the range, but another one is not.
    Across,
}

impl KeyRange {
    /// The range with these bounds.
    #[must_use]
    pub fn new(start: &[u8], end: &[u8]) -> Self {
        Self { start: start.to_vec(), end: end.to_vec() }
    }

    /// Whether it has all keys.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.start.is_empty() && self.end.is_empty()
    }

    /// Whether `key` is in it.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && (self.end.is_empty() || *key < *self.end)
    }

    /// Whether the keys just before `end` are in it. An empty `end` is after the last key.
    #[must_use]
    pub fn reaches(&self, end: &[u8]) -> bool {
        match end {
            [] => self.end.is_empty(),
            _ => *self.start < *end && (self.end.is_empty() || *end <= *self.end),
        }
    }

    /// The keys that both ranges have; `None` if there are none.
    #[must_use]
    pub fn overlap(&self, other: &Self) -> Option<Self> {
        let ends = [&self.end, &other.end].into_iter().filter(|end| !end.is_empty());
        let end = ends.min().cloned().unwrap_or_default();
        let both = Self { start: (&self.start).max(&other.start).clone(), end };
        both.contains(&both.start).then_some(both)
    }

    /// Refuses a request that uses a key outside the range.
    pub fn check<'a>(&self, spans: impl IntoIterator<Item = Span<'a>>) -> Result<(), Misplaced> {
        if self.is_whole() {
            return Ok(());
        }
        for (n, (start, end)) in spans.into_iter().enumerate() {
            if n == 0 && !self.contains(start) {
                return Err(Misplaced::Elsewhere(start.to_vec()));
            }
            let is_empty = |end: &[u8]| !end.is_empty() && end <= start;
            if !self.contains(start) || end.is_some_and(|end| !is_empty(end) && !self.reaches(end))
            {
                return Err(Misplaced::Across);
            }
        }
        Ok(())
    }

    /// The same for a batch, which may contain a transaction. An internal operation uses no keys.
    pub fn check_batch(&self, batch: &BatchRef<'_>) -> Result<(), Misplaced> {
        if self.is_whole() {
            return Ok(());
        }
        batch
            .txn_ref()
            .map_or_else(|| self.check(batch_spans(batch)), |txn| self.check_txn(&txn.outline))
    }

    /// The same for all branches of a transaction.
    pub fn check_txn(&self, txn: &Txn) -> Result<(), Misplaced> {
        if self.is_whole() { Ok(()) } else { self.check(txn_spans(txn)) }
    }
}

/// The key that decides which region gets a batch: that of its first condition or compare, or else
/// of its first operation.
#[must_use]
pub fn first_key(batch: &BatchRef<'_>) -> Option<Vec<u8>> {
    match batch.txn() {
        Some(txn) => txn_spans(&txn).first().map(|(start, _)| start.to_vec()),
        None => batch_spans(batch).next().map(|(start, _)| start.to_vec()),
    }
}

fn batch_spans<'a>(batch: &BatchRef<'a>) -> impl Iterator<Item = Span<'a>> + use<'a> {
    let ops = batch.ops().filter_map(|op| match op {
        Op::Put { key, .. } | Op::Delete { key } => Some((key, None)),
        Op::DeleteRange { start, end } => Some((start, Some(end))),
        _ => None,
    });
    batch.conditions().map(|condition| (condition.key, None)).chain(ops)
}

fn txn_spans(txn: &Txn) -> Vec<Span<'_>> {
    let compares = txn.compares.iter().map(|compare| (&compare.start[..], compare.end.as_deref()));
    let mut spans: Vec<Span<'_>> = compares.collect();
    for op in txn.then_ops.iter().chain(&txn.else_ops) {
        match op {
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
                spans.push((key, None));
            }
            TxnOp::DeleteEach { start, end } => spans.push((start, Some(end))),
            TxnOp::Read { start, end, .. } => spans.push((start, end.as_deref())),
            TxnOp::Txn(nested) => spans.extend(txn_spans(nested)),
        }
    }
    spans
}
