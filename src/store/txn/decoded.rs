//! [`DecodedTxns`]: the transactions of unapplied entries, so that a node decodes each one once.
//!
//! The node with the client has the transaction from the request. A leader decodes a forwarded one
//! to check it. Every replica reads its keys ahead, and the apply step may judge it several times
//! while it waits for the disk. They all share one [`DecodedTxn`].
//!
//! Invariant: a transaction is used only for an entry with the same bytes. So it does no harm if
//! its proposal fails, or if another leader replaces its entry.

use crate::apply::Replicated;
use beachdb_base::batch::{BatchError, BatchRef};
use beachdb_base::region::{KeyRange, Misplaced};
use beachdb_base::txn::{Txn, TxnOp, TxnRef};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_proto::History;
use beachdb_raft::Entry;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Above this memory, further entries are decoded again when they are needed. A single entry may
/// be larger.
const MAX_BYTES: usize = 4 << 20;

/// A transaction whose puts leave their values in its log entry.
///
/// On the node with the client, it also has the reads that the entry omits. These reads must not
/// influence the apply step, because the other replicas lack them.
#[derive(Debug)]
pub struct DecodedTxn {
    outline: Txn,
    /// Whether the client has sent it as a [large](beachdb_base::batch::WriteBatch::large_txn) one.
    pub is_large: bool,
    history: History,
    /// The place of each put's value in the entry.
    places: Vec<Range<usize>>,
    /// The memory of the outline.
    pub bytes: usize,
    /// As in [`TxnCommand`](beachdb_proto::TxnCommand).
    pub is_paged: bool,
}

impl DecodedTxn {
    /// Wraps a transaction that was decoded without the values of its puts.
    pub fn new(
        mut outline: Txn,
        is_large: bool,
        history: History,
        places: Vec<Range<usize>>,
        is_paged: bool,
    ) -> Arc<Self> {
        drop_put_values(&mut outline);
        Arc::new(Self {
            bytes: outline.memory_bytes(),
            outline,
            is_large,
            history,
            places,
            is_paged,
        })
    }

    /// The state that its read at `snapshot` sees.
    pub fn state_at(&self, rows: &Replicated, snapshot: SequenceNumber) -> SequenceNumber {
        match self.history {
            History::Exact => snapshot,
            History::EndOfBatch if beachdb_base::planted!(EtcdReadCutsBatch) => snapshot,
            History::EndOfBatch => rows.timeline().whole_after(snapshot),
            History::WholeBatches => rows.timeline().whole_before(snapshot),
        }
    }

    /// For a transaction that borrows its values from `entry`.
    pub fn within(entry: &BatchRef<'_>, txn: TxnRef<'_>) -> Arc<Self> {
        let place = |value: &&[u8]| {
            let at = value.as_ptr().addr() - entry.as_bytes().as_ptr().addr();
            at..at + value.len()
        };
        let places = txn.values.iter().map(place).collect();
        Self::new(txn.outline, entry.is_large_txn(), History::of_batch(entry), places, false)
    }

    /// The values of its puts, in the order of the encoding.
    pub fn values<'a>(&self, entry: &'a [u8]) -> Vec<&'a [u8]> {
        self.places.iter().map(|place| &entry[place.clone()]).collect()
    }

    /// Checks the keys of its log entry, so the result is the same on every replica.
    pub fn check_logged_keys(&self, range: &KeyRange) -> Result<(), Misplaced> {
        // If all keys are in the range, those of the entry are too. Only a failure needs the copy.
        range.check_txn(self).or_else(|_| range.check_txn(&self.outline.clone().without_reads()))
    }

    fn matches(&self, entry: &BatchRef<'_>) -> bool {
        let Some(TxnRef { outline, values }) = entry.txn_ref() else { return false };
        outline.without_reads() == self.outline.clone().without_reads()
            && values == self.values(entry.as_bytes())
    }
}

impl std::ops::Deref for DecodedTxn {
    type Target = Txn;

    fn deref(&self) -> &Txn {
        &self.outline
    }
}

fn drop_put_values(txn: &mut Txn) {
    for op in txn.then_ops.iter_mut().chain(&mut txn.else_ops) {
        match op {
            TxnOp::Put { value, .. } => *value = Vec::new(),
            TxnOp::Txn(txn) => drop_put_values(txn),
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
/// The decoded transactions of entries that are not applied yet.
pub struct DecodedTxns {
    /// By ascending index.
    kept: VecDeque<Kept>,
    bytes: usize,
}

#[derive(Debug)]
struct Kept {
    index: LogIndex,
    payload: Bytes,
    txn: Arc<DecodedTxn>,
}

impl Kept {
    fn bytes(&self) -> usize {
        size_of::<(Self, DecodedTxn)>() + self.payload.len() + self.txn.bytes
    }
}

impl DecodedTxns {
    /// Keeps the transaction of `payload`, which is expected at `index`.
    pub fn keep(&mut self, index: LogIndex, payload: &Bytes, txn: &Arc<DecodedTxn>) {
        let new = Kept { index, payload: payload.clone(), txn: Arc::clone(txn) };
        if self.bytes >= MAX_BYTES {
            return;
        }

        self.bytes += new.bytes();
        match self.find(index) {
            Ok(at) => self.bytes -= std::mem::replace(&mut self.kept[at], new).bytes(),
            Err(at) => self.kept.insert(at, new),
        }
    }

    /// Validates the payload at `index`, unless its transaction is decoded already.
    pub fn parse<'a>(
        &self,
        index: LogIndex,
        payload: &'a [u8],
    ) -> Result<BatchRef<'a>, BatchError> {
        match self.known(index, payload) {
            Some(_) => Ok(BatchRef::of_valid(payload)),
            None => BatchRef::parse(payload),
        }
    }

    /// The transaction of the entry at `index`, if it has one.
    pub fn get(&self, index: LogIndex, entry: &BatchRef<'_>) -> Option<Arc<DecodedTxn>> {
        let Some(txn) = self.known(index, entry.as_bytes()) else {
            return Some(DecodedTxn::within(entry, entry.txn_ref()?));
        };
        debug_assert!(txn.matches(entry), "all replicas must apply the same transaction");
        Some(Arc::clone(txn))
    }

    /// The same for an entry that is applied later, so its transaction is kept.
    pub fn look_ahead(&mut self, Entry { index, payload, .. }: &Entry) -> Option<Arc<DecodedTxn>> {
        let txn = self.get(*index, &self.parse(*index, payload).ok()?)?;
        self.keep(*index, payload, &txn);
        Some(txn)
    }

    fn known(&self, index: LogIndex, entry: &[u8]) -> Option<&Arc<DecodedTxn>> {
        let Kept { payload, txn, .. } = &self.kept[self.find(index).ok()?];
        (std::ptr::eq(&**payload, entry) || payload == entry).then_some(txn)
    }

    /// Drops the transactions up to `applied`.
    pub fn release(&mut self, applied: LogIndex) {
        while let Some(first) = self.kept.pop_front_if(|first| first.index <= applied) {
            self.bytes -= first.bytes();
        }
        debug_assert_eq!(self.bytes == 0, self.kept.is_empty());
    }

    fn find(&self, index: LogIndex) -> Result<usize, usize> {
        // Usually, the kept entries are consecutive.
        let Some(first) = self.kept.front() else { return Err(0) };
        let guess = index.0.wrapping_sub(first.index.0) as usize;
        if self.kept.get(guess).is_some_and(|kept| kept.index == index) {
            return Ok(guess);
        }
        self.kept.binary_search_by_key(&index, |kept| kept.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::WriteBatch;

    fn put(key: &str, value: &[u8]) -> Bytes {
        let txn = Txn { then_ops: vec![TxnOp::put(key, value)], ..Txn::default() };
        WriteBatch::txn(&txn).unwrap().into_bytes().into()
    }

    fn get(txns: &DecodedTxns, entry: &Bytes) -> Arc<DecodedTxn> {
        txns.get(LogIndex(7), &BatchRef::of_valid(entry)).unwrap()
    }

    #[test]
    fn only_an_entry_with_the_same_bytes_gets_the_kept_transaction() {
        let mut txns = DecodedTxns::default();
        let payload = put("a", b"1");
        let kept = get(&txns, &payload);
        txns.keep(LogIndex(7), &payload, &kept);

        for (entry, value) in [(payload, b"1"), (put("a", b"1"), b"1"), (put("a", b"2"), b"2")] {
            let found = get(&txns, &entry);
            assert_eq!(Arc::ptr_eq(&found, &kept), value == b"1");
            assert_eq!(found.values(&entry), [value]);
        }
    }

    #[test]
    fn memory_is_bounded_and_released() {
        let mut txns = DecodedTxns::default();
        let payload = put("a", &vec![0; MAX_BYTES / 8]);
        let txn = get(&txns, &payload);
        (1..20).for_each(|index| txns.keep(LogIndex(index), &payload, &txn));
        assert_eq!(txns.kept.len(), 8);

        txns.release(LogIndex(8));
        assert_eq!(txns.bytes, 0);
    }
}
