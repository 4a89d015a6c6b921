//! [`TxnRef`]: a transaction that borrows the values of its puts.
//!
//! Between the socket and the memtable, most steps need only the keys and the structure of a
//! transaction. The values stay in the client's message or in the log entry until they are applied.

use super::{Txn, TxnOp};
use crate::batch::BatchError;
use crate::varint;
use std::ops::Range;

/// A transaction whose puts have empty values, and these values.
#[derive(Clone, Debug, Default)]
pub struct TxnRef<'a> {
    /// Everything but the values of [`TxnOp::Put`].
    pub outline: Txn,
    /// One value for each put of any branch, in the order of the encoding. If the list is empty,
    /// the puts have their own values.
    pub values: Vec<&'a [u8]>,
}

impl From<Txn> for TxnRef<'_> {
    fn from(outline: Txn) -> Self {
        Self { outline, values: Vec::new() }
    }
}

impl TxnRef<'_> {
    /// [`Txn::check_user`] with the borrowed values, and with the limits of a [large
    /// transaction](crate::batch::WriteBatch::large_txn) if it is one.
    pub fn check(&self, is_large: bool, max_ops: usize) -> Result<(), BatchError> {
        self.outline.check(Values(&self.values), is_large, max_ops)
    }
}

/// The values of the puts that a walk over a transaction has not reached yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Values<'a>(pub &'a [&'a [u8]]);

impl<'a> Values<'a> {
    /// The value of the next put, whose own value is `own`.
    pub fn next<'b>(&mut self, own: &'b [u8]) -> &'b [u8]
    where
        'a: 'b,
    {
        self.0.split_off_first().map_or(own, |value| value)
    }

    /// Passes over the puts of a branch that is not executed.
    pub fn skip(&mut self, ops: &[TxnOp]) {
        for op in ops {
            match op {
                TxnOp::Put { value, .. } => _ = self.next(value),
                TxnOp::Txn(txn) => {
                    self.skip(&txn.then_ops);
                    self.skip(&txn.else_ops);
                }
                _ => {}
            }
        }
    }
}

/// The state of the encoder.
#[derive(Default)]
pub(crate) struct Encoding<'a> {
    pub values: Values<'a>,
    /// Whether reads are encoded. If not, the result is the encoding of [`Txn::without_reads`].
    pub has_reads: bool,
    /// Receives the place of each put's value in the output.
    pub places: Option<&'a mut Vec<Range<usize>>>,
}

impl Encoding<'_> {
    /// Appends the value of the next put, whose own value is `own`.
    pub fn put_value(&mut self, own: &[u8], out: &mut Vec<u8>) {
        let value = self.values.next(own);
        varint::put_slice(out, value);
        if let Some(places) = &mut self.places {
            places.push(out.len() - value.len()..out.len());
        }
    }
}
