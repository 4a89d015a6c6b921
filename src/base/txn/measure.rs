//! Checks a transaction against the limits of its encoding, without encoding it.

use super::{CompareTarget, Txn, TxnOp, TxnRef, Values};
use crate::batch::{BATCH_HEADER_BYTES, BatchError, check_key_len, check_range, check_value_len};
use crate::limits::{MAX_BATCH_BYTES, MAX_BATCH_OPS, MAX_TXN_DEPTH};
use crate::varint::{len_slice, len_u64};

type Length = Result<usize, BatchError>;

impl TxnRef<'_> {
    /// The length or the error of its request as a [large
    /// transaction](crate::batch::WriteBatch::large_txn).
    pub fn request_bytes(&self) -> Length {
        self.outline.encoded_len(Values(&self.values), true).map(batch_bytes)
    }
}

impl Txn {
    /// The length that [`Txn::encode_with`] appends, unless a decoder would refuse the batch.
    pub(crate) fn encoded_len(&self, values: Values<'_>, has_reads: bool) -> Length {
        let len = Measure { values, has_reads, items: 0 }.txn(self, 1)?;
        if batch_bytes(len) > MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge { ops: 1, bytes: batch_bytes(len) as u64 });
        }
        Ok(len)
    }
}

const fn batch_bytes(txn_bytes: usize) -> usize {
    BATCH_HEADER_BYTES + 1 + len_u64(txn_bytes as u64) + txn_bytes
}

/// Visits the fields in the decoder's order, so that both find the same error first.
struct Measure<'a> {
    values: Values<'a>,
    has_reads: bool,
    /// Compares and operations so far.
    items: usize,
}

impl Measure<'_> {
    fn txn(&mut self, txn: &Txn, depth: usize) -> Length {
        if depth > MAX_TXN_DEPTH {
            return Err(BatchError::TxnTooDeep);
        }

        let mut bytes = len_u64(txn.compares.len() as u64);
        for compare in &txn.compares {
            bytes += self.item()? + 1 + keys(&compare.start, compare.end.as_deref())?;
            bytes += match &compare.target {
                CompareTarget::Value(operand) => value(operand)?,
                CompareTarget::Version(version) => len_u64(*version),
                CompareTarget::Created(seq) | CompareTarget::Modified(seq) => len_u64(seq.0),
                CompareTarget::Lease(lease) => len_u64(lease.0),
            };
        }
        for ops in [&txn.then_ops, &txn.else_ops] {
            let mut count = 0;
            for op in ops {
                if self.has_reads || op.is_logged() {
                    bytes += self.item()? + self.op(op, depth)?;
                    count += 1;
                }
            }
            bytes += len_u64(count);
        }
        Ok(bytes)
    }

    /// Counts a compare or an operation, which begins with one byte for its kind.
    fn item(&mut self) -> Length {
        self.items += 1;
        if self.items > MAX_BATCH_OPS {
            return Err(BatchError::TooManyTxnOps { limit: MAX_BATCH_OPS });
        }
        Ok(1)
    }

    fn op(&mut self, op: &TxnOp, depth: usize) -> Length {
        let unless_zero = |number| if number == 0 { 0 } else { len_u64(number) };
        Ok(match op {
            TxnOp::Put { key: name, value: own, lease } => {
                key(name)? + value(self.values.next(own))? + unless_zero(lease.0)
            }
            TxnOp::Update { key: name, value: new, lease } => {
                let lease = lease.map_or(0, |lease| len_u64(lease.0));
                key(name)? + 1 + new.as_deref().map_or(Ok(0), value)? + lease
            }
            TxnOp::Delete { key: name } => key(name)?,
            TxnOp::DeleteEach { start, end } => range(start, end)?,
            TxnOp::Read { start, end, limit, snapshot, .. } => {
                let options = len_u64((*limit).into()) + 1 + unless_zero(snapshot.0);
                keys(start, end.as_deref())? + options
            }
            TxnOp::Txn(txn) => self.txn(txn, depth + 1)?,
        })
    }
}

fn key(key: &[u8]) -> Length {
    check_key_len(key.len() as u64).map(|()| len_slice(key))
}

fn value(value: &[u8]) -> Length {
    check_value_len(value.len() as u64).map(|()| len_slice(value))
}

fn range(start: &[u8], end: &[u8]) -> Length {
    check_range(start, end).map(|()| len_slice(start) + len_slice(end))
}

fn keys(start: &[u8], end: Option<&[u8]>) -> Length {
    Ok(1 + if let Some(end) = end { range(start, end)? } else { key(start)? })
}
