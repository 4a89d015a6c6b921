//! Transactions: compares that select one of two lists of operations, applied atomically.
//!
//! ```no_run
//! use beachdb_client::Client;
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let result = client
//!     .txn()
//!     .if_value(b"tide", b"high")
//!     .if_exists(b"surf")
//!     .put(b"tide", b"low") // these are executed if every if holds
//!     .delete(b"surf")
//!     .or_else()
//!     .get(b"tide") // this one if not
//!     .commit()?;
//! if !result.succeeded {
//!     println!("another client was faster: {:?}", result.ops);
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! All compares see the state before the transaction, and each operation sees the changes of those
//! before it. A transaction cannot put a key twice, or put and delete it. `Ok` means that one of
//! the two lists was executed, and that its changes are durable.
//!
//! [`Client::txn`] has the retries of a [write](Client::write): a lost answer is
//! [`ClientError::Unknown`]. [`Session::txn`] is applied once. A transaction that only reads is
//! retried like a read.

use crate::blocking::block_on;
use crate::core::keys::Write;
use crate::{Client, ClientError, Session};
use beachdb_base::batch::prefix_end;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp, TxnResult};
use beachdb_base::{LeaseId, SequenceNumber};

/// A transaction that is being built. `C` commits it: a [`Client`], or a [`Session`].
#[derive(Debug)]
#[must_use = "a transaction is sent by commit"]
pub struct TxnBuilder<C> {
    by: C,
    txn: Txn,
    in_else: bool,
}

/// # Transactions
impl Client {
    /// Begins to build a [transaction](Txn).
    pub fn txn(&mut self) -> TxnBuilder<&mut Self> {
        TxnBuilder::new(self)
    }

    /// Executes a transaction. If it succeeds, one of its two lists of operations was executed; see
    /// [`Client::txn`].
    pub fn commit(&mut self, txn: &Txn) -> Result<TxnResult, ClientError> {
        block_on(self.core.commit(txn))
    }
}

impl Session<'_> {
    /// Begins to build a [transaction](super::txn) that is applied once.
    pub fn txn(&mut self) -> TxnBuilder<&mut Self> {
        TxnBuilder::new(self)
    }

    /// Executes a transaction, once; see [`Client::commit`].
    pub fn commit(&mut self, txn: &Txn) -> Result<TxnResult, ClientError> {
        self.send(Write::txn(txn)?)
    }
}

impl TxnBuilder<&mut Client> {
    /// Sends the transaction.
    pub fn commit(self) -> Result<TxnResult, ClientError> {
        self.by.commit(&self.txn)
    }
}

impl TxnBuilder<&mut Session<'_>> {
    /// Sends the transaction until it is known to be applied, or until the deadline.
    pub fn commit(self) -> Result<TxnResult, ClientError> {
        self.by.commit(&self.txn)
    }
}

impl<C> TxnBuilder<C> {
    pub(crate) fn new(by: C) -> Self {
        Self { by, txn: Txn::default(), in_else: false }
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn into_parts(self) -> (C, Txn) {
        (self.by, self.txn)
    }

    /// Requires that `key` has this value.
    pub fn if_value(self, key: &[u8], value: &[u8]) -> Self {
        self.if_key(key, CompareTarget::Value(value.to_vec()), CompareIs::Equal)
    }

    /// Requires that `key` exists.
    pub fn if_exists(self, key: &[u8]) -> Self {
        self.if_key(key, CompareTarget::Version(0), CompareIs::Greater)
    }

    /// Requires that `key` does not exist.
    pub fn if_absent(self, key: &[u8]) -> Self {
        self.if_key(key, CompareTarget::Version(0), CompareIs::Equal)
    }

    /// Requires that `key` was last set under this sequence number, which [`Client::get`] returns.
    pub fn if_seq(self, key: &[u8], seq: SequenceNumber) -> Self {
        self.if_key(key, CompareTarget::Modified(seq), CompareIs::Equal)
    }

    /// Requires that `key` has this lease. [`LeaseId::ZERO`] holds for a key without a lease, and
    /// for a missing key.
    pub fn if_lease(self, key: &[u8], lease: LeaseId) -> Self {
        self.if_key(key, CompareTarget::Lease(lease), CompareIs::Equal)
    }

    fn if_key(self, key: &[u8], target: CompareTarget, is: CompareIs) -> Self {
        self.compare(Compare { start: key.to_vec(), end: None, target, is })
    }

    /// Adds a [`Compare`] of any kind, or several, such as the [guard of a
    /// lock](crate::Lock::guard). They must hold, like all the others.
    pub fn compare(mut self, compares: impl Into<Vec<Compare>>) -> Self {
        self.txn.compares.append(&mut compares.into());
        self
    }

    /// The operations from here on are executed if a compare does not hold.
    pub const fn or_else(mut self) -> Self {
        self.in_else = true;
        self
    }

    /// Sets a key.
    pub fn put(self, key: &[u8], value: &[u8]) -> Self {
        self.op(TxnOp::put(key.to_vec(), value.to_vec()))
    }

    /// Sets a key that is deleted when `lease` ends. The transaction fails with `LEASE_NOT_FOUND`
    /// if the lease has ended.
    pub fn put_with_lease(self, key: &[u8], value: &[u8], lease: LeaseId) -> Self {
        self.op(TxnOp::Put { key: key.to_vec(), value: value.to_vec(), lease })
    }

    /// Sets the value of a key and keeps its lease. The transaction fails with `KEY_NOT_FOUND` if
    /// the key does not exist.
    pub fn update(self, key: &[u8], value: &[u8]) -> Self {
        self.op(TxnOp::Update { key: key.to_vec(), value: Some(value.to_vec()), lease: None })
    }

    /// Sets the lease of a key and keeps its value; [`LeaseId::ZERO`] detaches the key. It fails
    /// like [`TxnBuilder::update`].
    pub fn update_lease(self, key: &[u8], lease: LeaseId) -> Self {
        self.op(TxnOp::Update { key: key.to_vec(), value: None, lease: Some(lease) })
    }

    /// Deletes a key.
    pub fn delete(self, key: &[u8]) -> Self {
        self.op(TxnOp::Delete { key: key.to_vec() })
    }

    /// Deletes each key that begins with `prefix`, and counts them.
    pub fn delete_prefix(self, prefix: &[u8]) -> Self {
        let end = prefix_end(prefix).unwrap_or_default();
        self.op(TxnOp::DeleteEach { start: prefix.to_vec(), end })
    }

    /// Reads a key.
    pub fn get(self, key: &[u8]) -> Self {
        self.get_at(key, SequenceNumber::ZERO)
    }

    /// Reads a key as of a read snapshot (0 = now). The transaction fails if the history does not
    /// have the read snapshot.
    pub fn get_at(self, key: &[u8], snapshot: SequenceNumber) -> Self {
        let start = key.to_vec();
        let end = None;
        self.op(TxnOp::Read { start, end, limit: 0, keys_only: false, count: false, snapshot })
    }

    /// Reads the keys that begin with `prefix`.
    pub fn scan_prefix(self, prefix: &[u8]) -> Self {
        self.scan_prefix_at(prefix, SequenceNumber::ZERO)
    }

    /// Reads the keys that begin with `prefix` as of a read snapshot; see [`TxnBuilder::get_at`].
    pub fn scan_prefix_at(self, prefix: &[u8], snapshot: SequenceNumber) -> Self {
        let start = prefix.to_vec();
        let end = Some(prefix_end(prefix).unwrap_or_default());
        self.op(TxnOp::Read { start, end, limit: 0, keys_only: false, count: false, snapshot })
    }

    /// Counts the keys that begin with `prefix`. The result has the count, and the first key
    /// without its value.
    pub fn count_prefix(self, prefix: &[u8]) -> Self {
        let start = prefix.to_vec();
        let end = Some(prefix_end(prefix).unwrap_or_default());
        let snapshot = SequenceNumber::ZERO;
        self.op(TxnOp::Read { start, end, limit: 1, keys_only: true, count: true, snapshot })
    }

    /// Returns the transaction without sending it, for [`Client::commit`] or as an operation of
    /// another one.
    #[must_use]
    pub fn build(self) -> Txn {
        self.txn
    }

    /// Adds any operation, such as another transaction.
    pub fn op(mut self, op: TxnOp) -> Self {
        if self.in_else { &mut self.txn.else_ops } else { &mut self.txn.then_ops }.push(op);
        self
    }
}

#[cfg(test)]
mod tests;
