//! [`Attempt`]: the reads and writes of a retry closure. [`crate::run`] states its promises.
//!
//! ```text
//!  closure ─▶ reads at one snapshot, and buffered writes ─▶ one transaction ─▶ done
//!     ▲                                                     that compares each read
//!     └──────────────────── pause ◀─ a compare fails, or the snapshot is gone ─┘
//! ```

use super::scan::Pager;
use super::{Caller, Driver};
use crate::{ClientError, Effect, ErrorCode, ScanOptions, TxnResult};
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::prefix_end;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{ClusterUid, LeaseId, SequenceNumber, planted};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A conflict ends with the other client's commit, so the first pause is about as short.
pub(crate) const PAUSES: Backoff =
    Backoff::new(Duration::from_millis(2), Duration::from_millis(200));

/// What one execution of the closure has done.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    /// The first read chooses it.
    snapshot: Option<SequenceNumber>,
    /// The cluster that has answered the first read.
    cluster: Option<ClusterUid>,
    /// The sequence number of each key that was read; 0 if the key was absent.
    read: BTreeMap<Vec<u8>, SequenceNumber>,
    scanned: BTreeSet<Vec<u8>>,
    /// `None` deletes the key.
    written: BTreeMap<Vec<u8>, Option<(Bytes, LeaseId)>>,
    /// The first read that has failed. The closure may have ignored it.
    failure: Option<ClientError>,
}

/// What follows an execution of the closure.
pub(crate) enum Next<T> {
    Return(T),
    /// Return the value if the commit succeeds, and otherwise repeat the closure.
    Commit(Commit, T),
    Repeat,
}

/// The writes of a closure, with a compare for each read.
pub(crate) struct Commit {
    pub txn: Txn,
    /// No other cluster may get the transaction. A restore brings deleted keys back with their old
    /// sequence numbers, so the compare of a scanned range would not notice them.
    pub cluster: Option<ClusterUid>,
}

impl Commit {
    /// Whether the writes were applied. If not, the closure can be repeated.
    pub fn is_applied(&self, result: Result<TxnResult, ClientError>) -> Result<bool, ClientError> {
        let error = match result {
            Ok(result) => return Ok(result.succeeded),
            Err(error) => error,
        };
        let is_refused =
            error.code() == Some(ErrorCode::WrongCluster) && error.effect() == Effect::NotApplied;
        if is_refused && self.cluster.is_some() { Ok(false) } else { Err(error) }
    }
}

fn is_conflict(error: &ClientError) -> bool {
    *error == ClientError::Conflict || error.code() == Some(ErrorCode::SnapshotTooOld)
}

impl Attempt {
    pub async fn get(
        &mut self,
        caller: &mut Caller<impl Driver>,
        key: &[u8],
    ) -> Result<Option<Bytes>, ClientError> {
        if let Some(written) = self.written.get(key) {
            return Ok(written.clone().map(|(value, _)| value));
        }

        let read = caller.get_with_revision(key, self.snapshot.unwrap_or_default()).await;
        let (found, revision) = self.note_failure(read)?;
        self.read_at(revision, caller.cluster_uid())?;
        if found.is_some() || !planted!(RunIgnoresAbsentKey) {
            self.read.insert(key.to_vec(), found.as_ref().map(|it| it.seq).unwrap_or_default());
        }
        Ok(found.map(|found| found.value))
    }

    pub async fn scan_prefix(
        &mut self,
        caller: &mut Caller<impl Driver>,
        prefix: &[u8],
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let snapshot = self.snapshot.unwrap_or_default();
        let mut pager = Pager::new(ScanOptions { snapshot, ..ScanOptions::prefix(prefix) });
        let mut keys = BTreeMap::new();
        while pager.needs_page() {
            pager.fetch(caller).await;
            while let Some(entry) = self.note_failure(pager.pop().transpose())? {
                // No compare of a range notices a delete.
                self.read.insert(entry.key.to_vec(), entry.seq);
                keys.insert(entry.key, entry.value);
            }
            self.read_at(pager.snapshot(), caller.cluster_uid())?;
        }
        self.scanned.insert(prefix.to_vec());

        let written = self.written.range(prefix.to_vec()..);
        for (key, value) in written.take_while(|(key, _)| key.starts_with(prefix)) {
            match value {
                Some((value, _)) => keys.insert(key.clone().into(), value.clone()),
                None => keys.remove(&key[..]),
            };
        }
        Ok(keys)
    }

    /// Sets a key, or deletes it without a value.
    pub fn write(&mut self, key: &[u8], value: Option<&[u8]>, lease: LeaseId) {
        let value = value.map(|value| (Bytes::copy_from_slice(value), lease));
        self.written.insert(key.to_vec(), value);
    }

    /// Takes the result of the closure.
    pub fn end<T, E: From<ClientError>>(mut self, result: Result<T, E>) -> Result<Next<T>, E> {
        let failure = self.failure.take();
        if failure.as_ref().is_some_and(is_conflict) {
            return Ok(Next::Repeat);
        }

        let value = result?;
        match failure {
            Some(error) => Err(error.into()),
            None if self.written.is_empty() => Ok(Next::Return(value)),
            None => Ok(Next::Commit(self.into_commit(), value)),
        }
    }

    fn note_failure<T>(&mut self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        if let Err(error) = &result {
            self.failure.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// A read has seen this revision in this cluster. The revision differs from the first one only
    /// in a cluster that was still at revision 0, which no request can name.
    fn read_at(
        &mut self,
        revision: SequenceNumber,
        cluster: ClusterUid,
    ) -> Result<(), ClientError> {
        let is_shared = *self.snapshot.get_or_insert(revision) == revision
            && *self.cluster.get_or_insert(cluster) == cluster;
        self.note_failure(if is_shared { Ok(()) } else { Err(ClientError::Conflict) })
    }

    fn into_commit(self) -> Commit {
        let compare =
            |start, end, is, seq| Compare { start, end, target: CompareTarget::Modified(seq), is };
        let snapshot = self.snapshot.unwrap_or_default();
        let keys =
            self.read.into_iter().map(|(key, seq)| compare(key, None, CompareIs::Equal, seq));
        let ranges = self.scanned.into_iter().map(|prefix| {
            let end = prefix_end(&prefix).unwrap_or_default();
            compare(prefix, Some(end), CompareIs::Less, snapshot.next())
        });

        let writes = self.written.into_iter().map(|(key, value)| match value {
            Some((value, lease)) => TxnOp::Put { key, value: value.into(), lease },
            None => TxnOp::Delete { key },
        });
        let (compares, then_ops) = (keys.chain(ranges).collect(), writes.collect());
        Commit { txn: Txn { compares, then_ops, ..Txn::default() }, cluster: self.cluster }
    }
}
