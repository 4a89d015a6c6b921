//! [`TxnRefusal`]: why apply has not executed a transaction.

use crate::limits::{MAX_BATCH_BYTES, MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS, MAX_TXN_RANGE_KEYS};
use crate::{LeaseId, SequenceNumber, varint};

/// An error that depends on the state. It counts only in the chosen branches, and it is found
/// before the first change. So the transaction has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TxnRefusal {
    /// Apply would have to read too much.
    #[error(
        "the ranges that the transaction compares or deletes contain more than {MAX_TXN_RANGE_KEYS} keys, or more than \
         {MAX_BATCH_BYTES} bytes of keys and compared values; nothing was changed. Use smaller ranges, or delete the range with a plain write (DELETE_RANGE)"
    )]
    TooManyKeys,
    /// A put names a lease that does not exist.
    #[error("lease {0} has ended or was never granted; nothing was changed. Grant a new lease")]
    NoLease(LeaseId),
    /// A put would attach too many keys to a lease.
    #[error(
        "lease {0} would have more than {MAX_LEASE_KEYS} keys or {MAX_LEASE_KEY_BYTES} bytes of keys; nothing was changed. Use \
         several leases"
    )]
    LeaseFull(LeaseId),
    /// An update names a key that does not exist.
    #[error("a key that the transaction updates does not exist; nothing was changed")]
    NoKey,
    /// A read names a snapshot below this one.
    #[error(
        "the transaction reads below sequence number {0}, where the history begins; nothing was changed"
    )]
    SnapshotTooOld(SequenceNumber),
    /// A read names a snapshot above this one.
    #[error("the transaction reads above the last sequence number, {0}; nothing was changed")]
    SnapshotTooNew(SequenceNumber),
    /// A put names a lease without an owner, and the user may not write all keys of this lease.
    #[error("lease {0} has keys that the user may not write; nothing was changed")]
    ForeignLease(LeaseId),
}

impl TxnRefusal {
    /// Appends the encoding to `out`: a kind (1), and its number or 0 (varint).
    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, number) = match self {
            Self::TooManyKeys => (1, 0),
            Self::NoLease(id) => (2, id.0),
            Self::LeaseFull(id) => (3, id.0),
            Self::NoKey => (4, 0),
            Self::SnapshotTooOld(seq) => (5, seq.0),
            Self::SnapshotTooNew(seq) => (6, seq.0),
            Self::ForeignLease(id) => (7, id.0),
        };
        out.push(kind);
        varint::put_u64(out, number);
    }

    /// Decodes a refusal that fills `bytes`; `None` if they are not one.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let (number, _) = varint::get_u64(rest).filter(|(_, n)| *n == rest.len())?;
        match (kind, number) {
            (1, 0) => Some(Self::TooManyKeys),
            (2, id) => Some(Self::NoLease(LeaseId(id))),
            (3, id) => Some(Self::LeaseFull(LeaseId(id))),
            (4, 0) => Some(Self::NoKey),
            (5, seq) => Some(Self::SnapshotTooOld(SequenceNumber(seq))),
            (6, seq) => Some(Self::SnapshotTooNew(SequenceNumber(seq))),
            (7, id) => Some(Self::ForeignLease(LeaseId(id))),
            _ => None,
        }
    }
}
