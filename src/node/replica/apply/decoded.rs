//! [`DecodedTxns`]: the transactions of unapplied entries, so that each entry is decoded once.
//!
//! A leader decodes a forwarded transaction to check it, every replica reads its keys ahead, and
//! the apply step may judge it several times while it waits for the disk.
//!
//! Invariant: a transaction is used only for an entry with the same bytes. So it does no harm if
//! its proposal fails, or if another leader replaces its entry.

use beachdb_base::LogIndex;
use beachdb_base::batch::BatchRef;
use beachdb_base::txn::{Txn, TxnRef};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Above this memory, further entries are decoded again when they are needed.
const MAX_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct DecodedTxns {
    by_index: BTreeMap<LogIndex, Decoded>,
    bytes: usize,
}

#[derive(Debug)]
struct Decoded {
    payload: Bytes,
    outline: Txn,
    /// The offset and the length of each value in `payload`.
    values: Vec<(usize, usize)>,
    bytes: usize,
}

impl DecodedTxns {
    /// Keeps `txn`, which borrows from `payload`, for the entry at `index`.
    pub fn keep(&mut self, index: LogIndex, payload: &Bytes, txn: TxnRef<'_>) {
        let bytes = size_of::<Decoded>() + payload.len() + txn.outline.memory_bytes();
        if self.bytes + bytes > MAX_BYTES {
            return;
        }

        let place = |value: &[u8]| (value.as_ptr().addr() - payload.as_ptr().addr(), value.len());
        let values = txn.values.into_iter().map(place).collect();
        let decoded = Decoded { payload: payload.clone(), outline: txn.outline, values, bytes };
        self.bytes += bytes;
        if let Some(replaced) = self.by_index.insert(index, decoded) {
            self.bytes -= replaced.bytes;
        }
    }

    /// The transaction of the entry at `index`, if it has one.
    pub fn take<'a>(&mut self, index: LogIndex, batch: &BatchRef<'a>) -> Option<TxnRef<'a>> {
        let Some(decoded) = self.by_index.remove(&index) else { return batch.txn_ref() };
        self.bytes -= decoded.bytes;

        let payload = batch.as_bytes();
        if !std::ptr::eq(&*decoded.payload, payload) && decoded.payload != payload {
            return batch.txn_ref();
        }
        let values = decoded.values.into_iter().map(|(at, len)| &payload[at..at + len]);
        Some(TxnRef { outline: decoded.outline, values: values.collect() })
    }

    /// Drops the transactions up to `applied`, which the apply step has not needed.
    pub fn release(&mut self, applied: LogIndex) {
        while let Some(first) = self.by_index.first_entry()
            && *first.key() <= applied
        {
            self.bytes -= first.remove().bytes;
        }
        debug_assert_eq!(self.bytes == 0, self.by_index.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::WriteBatch;
    use beachdb_base::txn::TxnOp;

    fn put(key: &str, value: &[u8]) -> Bytes {
        let txn = Txn { then_ops: vec![TxnOp::put(key, value)], ..Txn::default() };
        WriteBatch::txn(&txn).unwrap().into_bytes().into()
    }

    fn decode(payload: &Bytes) -> TxnRef<'_> {
        BatchRef::of_valid(payload).txn_ref().unwrap()
    }

    #[test]
    fn only_an_entry_with_the_same_bytes_gets_the_kept_transaction() {
        let kept = put("a", b"1");
        for (entry, is_same) in
            [(kept.clone(), true), (put("a", b"1"), true), (put("b", b"2"), false)]
        {
            let mut txns = DecodedTxns::default();
            let txn = decode(&kept);
            // An empty outline shows that the entry was not decoded again.
            txns.keep(LogIndex(7), &kept, TxnRef { outline: Txn::default(), ..txn });

            let taken = txns.take(LogIndex(7), &BatchRef::of_valid(&entry)).unwrap();
            assert_eq!(taken.outline.then_ops.is_empty(), is_same);
            assert_eq!(taken.values, decode(&entry).values);
        }
    }

    #[test]
    fn memory_is_bounded_and_released() {
        let mut txns = DecodedTxns::default();
        let payload = put("a", &vec![0; MAX_BYTES / 8]);
        (1..20).for_each(|index| txns.keep(LogIndex(index), &payload, decode(&payload)));
        assert_eq!(txns.by_index.len(), 7);

        txns.release(LogIndex(7));
        assert_eq!(txns.bytes, 0);
    }
}
