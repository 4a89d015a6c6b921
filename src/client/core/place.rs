//! [`Place`]: a contender's key in the queue of a lock, and the compares that guard it.

use crate::{ClientError, TxnBuilder};
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult, Txn, TxnResult};
use beachdb_base::{LeaseId, SequenceNumber, planted};
use beachdb_proto::text;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The key of a contender. It exists as long as the contender's lease.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(super) prefix: Vec<u8>,
    pub key: Vec<u8>,
    pub created: SequenceNumber,
    pub(super) lease: LeaseId,
    /// For the candidate of an election, which may change the key's value: the last version at
    /// which the key is known to have had its place.
    pub(super) version: Option<Arc<AtomicU64>>,
}

impl Place {
    /// The compares that hold while the key has its place in the queue.
    pub fn guard(&self) -> Vec<Compare> {
        // A key leaves the queue if it is deleted, or if a put detaches it from its lease.
        let mut targets = vec![CompareTarget::Created(self.created)];
        if !planted!(GuardIgnoresLease) {
            targets.push(CompareTarget::Lease(self.lease));
        }
        let compare = |target, is| Compare { start: self.key.clone(), end: None, target, is };
        let mut guard = Vec::from_iter(targets.into_iter().map(|it| compare(it, CompareIs::Equal)));

        // A second put could attach the key again, after the next contender has got the lock. One
        // put cannot, so a proclamation with an unknown outcome does not end the leadership.
        if !planted!(GuardIgnoresLease) {
            guard.push(match &self.version {
                Some(known) => {
                    let too_new = CompareTarget::Version(known.load(Ordering::Relaxed) + 2);
                    compare(too_new, CompareIs::Less)
                }
                None => compare(CompareTarget::Modified(self.created), CompareIs::Equal),
            });
        }
        guard
    }

    /// A transaction that succeeds while the guard holds. With a `value`, it also sets the key.
    /// Pass its result to [`Self::is_held`].
    pub fn guarded(&self, value: Option<&[u8]>) -> Txn {
        let txn = TxnBuilder::new(()).compare(self.guard());
        match value {
            Some(value) => txn.update(&self.key, value).get(&self.key).build(),
            None => txn.get(&self.key).build(),
        }
    }

    /// Whether the guard has held. Later guards then accept the version that the key has now.
    pub fn is_held(&self, result: &TxnResult) -> bool {
        if let (Some(known), Some(OpResult::Read { entries, .. })) =
            (&self.version, result.ops.last())
            && let [own] = &entries[..]
        {
            known.fetch_max(own.version, Ordering::Relaxed);
        }
        result.succeeded
    }

    pub fn lost(&self) -> ClientError {
        ClientError::Lost { key: text::quote(&self.key) }
    }
}
