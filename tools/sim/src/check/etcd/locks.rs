//! [`LockCall`]: a Lock or Unlock of the one lock for which all clients compete.
//!
//! A client holds the lock while its key is the oldest one of the queue. Only one key can be the
//! oldest, so each response is compared with the model's queue at the response's revision.

use super::{check_passing, decode, encode, revision};
use crate::check::history::{Floor, History};
use crate::check::marks;
use crate::hooks::{Verdict, Violation};
use crate::wire::{CallId, GrpcConnection};
use beachdb_base::change::ChangeKind;
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_etcd::messages::{HeaderResponse, LockResponse, QueueRequest, UnlockRequest};
use beachdb_etcd::{Code, Status};
use bytes::Bytes;

const NAME: &str = "mutex";
/// The first key of the queue, and the first key after it.
const QUEUE: (&[u8], &[u8]) = (b"mutex/", b"mutex0");

/// A call of etcd's Lock service.
pub struct LockCall {
    key: Bytes,
    /// The lease of a Lock; `None` for an Unlock.
    lease: Option<LeaseId>,
    /// What was acknowledged before the call began.
    floor: Floor,
}

/// Whether a transaction may change the queue. The layer `etcd` builds these transactions itself.
pub fn changes_queue(txn: &Txn) -> bool {
    txn.then_ops.iter().chain(&txn.else_ops).any(|op| match op {
        TxnOp::Put { key, .. } | TxnOp::Delete { key } => key.starts_with(QUEUE.0),
        TxnOp::Txn(txn) => changes_queue(txn),
        _ => false,
    })
}

impl LockCall {
    pub fn lock(lease: LeaseId, history: &History) -> Self {
        let key = format!("{NAME}/{:x}", lease.0).into();
        Self { key, lease: Some(lease), floor: history.floor() }
    }

    pub fn unlock(key: Bytes, history: &History) -> Self {
        Self { key, lease: None, floor: history.floor() }
    }

    /// The key that the client must unlock, even if this call fails.
    pub fn queued_key(&self) -> Option<Bytes> {
        self.lease.map(|_| self.key.clone())
    }

    pub fn send(&self, connection: &mut GrpcConnection) -> CallId {
        let (method, request) = match self.lease {
            Some(LeaseId(id)) => (
                "Lock",
                encode(&QueueRequest { name: NAME.into(), lease: id as i64, value: Bytes::new() }),
            ),
            None => ("Unlock", encode(&UnlockRequest { key: self.key.clone() })),
        };
        connection.call(&format!("/v3lockpb.Lock/{method}"), None, &request)
    }

    pub fn answered(&self, bytes: &[u8], history: &mut History) -> Verdict {
        let (header, key) = match self.lease {
            Some(_) => decode(bytes).map(|LockResponse { header, key }| (header, key))?,
            None => (decode::<HeaderResponse>(bytes)?.header, self.key.clone()),
        };
        let seq = revision(header.as_ref())?;
        history.read_at(self.floor, seq);
        if !history.model.known(seq, "a lock")? {
            return Ok(());
        }
        let queue = queue_at(seq, history);
        let place = queue.iter().position(|(_, queued)| *queued == self.key);
        if key != self.key || place != self.lease.map(|_| 0) {
            let call = if self.lease.is_some() { "Lock" } else { "Unlock" };
            let what = format!(
                "{call} of {:?} returned {key:?} at revision {seq}, but the queue is {queue:?}",
                self.key
            );
            return Err(Violation::new("one-holder-of-a-lock", what));
        }
        match place {
            Some(_) => {
                let has_waited = queue_at(queue[0].0, history).len() > 1;
                history.marks.add(marks::ETCD_LOCKED, 1);
                history.marks.add(marks::ETCD_LOCK_AWAITED, has_waited.into());
            }
            None => history.marks.add(marks::ETCD_UNLOCKED, 1),
        }
        Ok(())
    }

    /// A Lock also fails if its lease ends, or if another client unlocks its key.
    pub fn failed(&self, status: &Status, history: &History) -> Verdict {
        let now = history.model.applied();
        let is_explained = self.lease.is_some_and(|lease| match status.code {
            Code::NotFound => history.model.leases.at(lease, now).is_none(),
            Code::Unknown => {
                let changes = history.model.changes.since(self.floor.seq);
                changes
                    .iter()
                    .any(|change| change.key == self.key && change.kind == ChangeKind::Delete)
            }
            _ => false,
        });
        if is_explained { Ok(()) } else { check_passing(status) }
    }
}

/// The keys of the queue with the revisions of their creation, oldest first.
fn queue_at(seq: SequenceNumber, history: &History) -> Vec<(SequenceNumber, Bytes)> {
    let keys = history.model.keys().range(QUEUE.0, Some(QUEUE.1), seq);
    let mut queue: Vec<_> = keys.map(|(key, _, value)| (value.created, key.clone())).collect();
    queue.sort();
    queue
}
