//! [`TxnBuilder`]: the transactions of the async client.

use super::Client;
use crate::core::keys::Write;
use crate::{ClientError, Compare, LeaseId, SequenceNumber, TxnResult};
use beachdb_base::txn::{Txn, TxnOp};

/// A transaction that is being built. If all its compares hold, the operations before
/// [`or_else`](Self::or_else) are executed, and otherwise those after it. All compares see the
/// state before the transaction, and each operation sees the changes of earlier ones. A transaction
/// cannot put a key twice, or put and delete it.
#[derive(Debug)]
#[must_use = "a transaction is sent by commit"]
pub struct TxnBuilder(crate::TxnBuilder<Client>);

/// # Transactions
impl Client {
    /// Begins to build a transaction.
    pub fn txn(&self) -> TxnBuilder {
        TxnBuilder(crate::TxnBuilder::new(self.clone()))
    }

    /// Executes a transaction that was [built](TxnBuilder::build) before; see
    /// [`TxnBuilder::commit`].
    pub async fn commit(&self, txn: &Txn) -> Result<TxnResult, ClientError> {
        self.send(Write::txn(txn)?).await
    }
}

/// Defines methods that call those of the blocking builder. The arguments before the semicolon are
/// byte strings.
macro_rules! forward {
    ($($(#[$doc:meta])+ $name:ident($($bytes:ident),* $(; $other:ident: $type:ty)?);)+) => {$(
        $(#[$doc])+
        pub fn $name(self $(, $bytes: impl AsRef<[u8]>)* $(, $other: $type)?) -> Self {
            Self(self.0.$name($($bytes.as_ref(),)* $($other)?))
        }
    )+};
}

impl TxnBuilder {
    forward! {
        /// Requires that `key` has this value.
        if_value(key, value);
        /// Requires that `key` exists.
        if_exists(key);
        /// Requires that `key` does not exist.
        if_absent(key);
        /// Requires that `key` was last set under this sequence number, which a get, a scan, or a
        /// watch has returned.
        if_seq(key; seq: SequenceNumber);
        /// Requires that `key` has this lease. [`LeaseId::ZERO`] holds for a key without a lease,
        /// and for a missing key.
        if_lease(key; lease: LeaseId);
        /// Adds a [`Compare`] of any kind, or several, such as the [guard of a
        /// lock](super::Lock::guard).
        compare(; compares: impl Into<Vec<Compare>>);
        /// The operations from here on are executed if a compare does not hold.
        or_else();
        /// Sets a key.
        put(key, value);
        /// Sets a key that is deleted when `lease` ends. The transaction fails with
        /// `LEASE_NOT_FOUND` if the lease has ended.
        put_with_lease(key, value; lease: LeaseId);
        /// Sets the value of a key and keeps its lease. The transaction fails with `KEY_NOT_FOUND`
        /// if the key does not exist.
        update(key, value);
        /// Sets the lease of a key and keeps its value; [`LeaseId::ZERO`] detaches the key.
        update_lease(key; lease: LeaseId);
        /// Deletes a key.
        delete(key);
        /// Deletes each key that begins with `prefix`, and counts them.
        delete_prefix(prefix);
        /// Reads a key.
        get(key);
        /// Reads a key as of a read snapshot (0 = now).
        get_at(key; snapshot: SequenceNumber);
        /// Reads the keys that begin with `prefix`.
        scan_prefix(prefix);
        /// Reads the keys that begin with `prefix` as of a read snapshot (0 = now).
        scan_prefix_at(prefix; snapshot: SequenceNumber);
        /// Counts the keys that begin with `prefix`.
        count_prefix(prefix);
        /// Adds any operation, such as another transaction.
        op(; op: TxnOp);
    }

    /// Returns the transaction without sending it.
    #[must_use]
    pub fn build(self) -> Txn {
        self.0.build()
    }

    /// Sends the transaction. [`TxnResult::succeeded`] is true if its compares held. If the
    /// future is dropped, the transaction may still be applied, at most once.
    pub async fn commit(self) -> Result<TxnResult, ClientError> {
        let (client, txn) = self.0.into_parts();
        client.commit(&txn).await
    }
}
