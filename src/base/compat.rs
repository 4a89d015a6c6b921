//! Released items that BeachDB itself no longer uses.

use crate::batch::{BatchError, WriteBatch};
use crate::txn::{Encoding, Txn, TxnOp, TxnRef, Values};

impl Txn {
    /// The same transaction with empty values in its puts and updates.
    #[must_use]
    pub fn without_values(mut self) -> Self {
        for op in self.then_ops.iter_mut().chain(&mut self.else_ops) {
            match op {
                TxnOp::Put { value, .. } | TxnOp::Update { value: Some(value), .. } => {
                    *value = Vec::new()
                }
                TxnOp::Txn(txn) => *txn = std::mem::take(txn).without_values(),
                _ => {}
            }
        }
        self
    }
}

impl WriteBatch {
    /// The request for a [large](WriteBatch::large_txn) transaction that borrows its values.
    ///
    /// # Errors
    /// As for [`WriteBatch::txn`].
    pub fn txn_request(txn: &TxnRef<'_>) -> Result<Self, BatchError> {
        let encoding = Encoding { values: Values(&txn.values), has_reads: true, places: None };
        Self::of_txn(&txn.outline, true, encoding)
    }

    /// The log entry for a transaction, [without its reads](Txn::without_reads).
    ///
    /// # Errors
    /// As for [`WriteBatch::txn`].
    pub fn txn_entry(txn: &TxnRef<'_>, is_large: bool) -> Result<Self, BatchError> {
        Self::txn_entry_with_places(txn, is_large, &mut Vec::new())
    }
}
