//! [`Queue`]: the clients that contend for one lock or election, in order of arrival.
//!
//! Locks are built from ordinary keys and leases. Each *contender* creates the key `NAME/<lease
//! id>` and attaches it to its lease. The contender with the oldest key holds the lock. If a
//! contender crashes, its lease expires and its key is deleted, so the queue advances.
//!
//! ```text
//!  key        job/ff        job/a         job/1
//!  created    5             6             7
//!             holder   ◀─   waits    ◀─   waits
//! ```
//!
//! A waiting contender watches only its predecessor, so a release wakes only one of them.

use super::{Caller, Driver};
use crate::ClientError;
use beachdb_base::batch::prefix_end;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::{Entry, OpResult, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_proto::{Opcode, Response};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// A client's copy of the keys that contend for one lock or election.
#[derive(Debug)]
pub(crate) struct Queue {
    /// `NAME/`.
    prefix: Vec<u8>,
    /// The sequence number of the state that was read.
    pub seq: SequenceNumber,
    by_key: BTreeMap<Bytes, Entry>,
}

/// The prefix of the keys of all contenders for `name`.
pub(crate) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The key of the contender with this lease.
pub(crate) fn key(prefix: &[u8], lease: LeaseId) -> Vec<u8> {
    [prefix, format!("{:x}", lease.0).as_bytes()].concat()
}

impl Queue {
    /// Reads all contenders at one moment. The read is linearizable.
    pub async fn read(
        caller: &mut Caller<impl Driver>,
        prefix: &[u8],
        keys_only: bool,
    ) -> Result<Self, ClientError> {
        let mut caller = caller.as_one_call(Duration::ZERO);
        let mut queue =
            Self { prefix: prefix.to_vec(), seq: SequenceNumber::ZERO, by_key: BTreeMap::new() };
        let mut start = prefix.to_vec();

        loop {
            // A long queue needs several pages. The first page reads the current state. The others
            // read at its sequence number, so that all pages show the same state.
            let end = Some(prefix_end(prefix).unwrap_or_default());
            let snapshot = queue.seq;
            let read = TxnOp::Read { start, end, limit: 0, keys_only, count: false, snapshot };
            let txn = Txn { then_ops: vec![read], ..Txn::default() };
            let result = caller.commit(&txn).await?;
            let [OpResult::Read { entries, more, .. }] = &result.ops[..] else {
                return Err(caller.unexpected(Opcode::Txn, &Response::Txn(result)));
            };
            if snapshot == SequenceNumber::ZERO {
                queue.seq = result.seq;
            }

            for entry in entries {
                queue.put(entry.clone());
            }

            // The next page starts at the smallest key after this page.
            match entries.last() {
                Some(last) if *more => start = [&last.key[..], b"\0"].concat(),
                _ => return Ok(queue),
            }
        }
    }

    /// Records the new value of a key. A key is a contender only if it is named after its own
    /// lease. Other keys with the prefix are data, or belong to a lock with a longer name.
    fn put(&mut self, entry: Entry) {
        if entry.lease != LeaseId::ZERO && entry.key == key(&self.prefix, entry.lease) {
            self.by_key.insert(entry.key.clone(), entry);
        } else {
            self.by_key.remove(&entry.key);
        }
    }

    /// Updates the copy with a change that a watch on the prefix has reported.
    pub fn apply(&mut self, Change { seq, key, kind }: Change) {
        match kind {
            ChangeKind::Put { value, version, created, lease } => {
                self.put(Entry { key, value, version, created, modified: seq, lease });
            }
            ChangeKind::Delete => {
                self.by_key.remove(&key);
            }
            ChangeKind::DeleteRange { end } => {
                // An empty end means that the range is unbounded.
                let is_deleted = |other: &Bytes| *other >= key && (end.is_empty() || *other < end);
                self.by_key.retain(|contender, _| !is_deleted(contender));
            }
        }
    }

    /// The holder, which is the contender with the oldest key.
    pub fn first(&self) -> Option<&Entry> {
        self.by_key.values().min_by_key(|entry| position(entry))
    }

    /// The contender with this key, if the key was created at `created`.
    pub fn find(&self, key: &[u8], created: SequenceNumber) -> Option<&Entry> {
        self.by_key.get(key).filter(|entry| entry.created == created)
    }

    /// The contender directly before `own`.
    pub fn predecessor(&self, own: &Entry) -> Option<&Entry> {
        let before = self.by_key.values().filter(|entry| position(entry) < position(own));
        before.max_by_key(|entry| position(entry))
    }
}

/// Orders contenders by creation. If one transaction created two keys, the smaller key is first.
fn position(entry: &Entry) -> (SequenceNumber, &[u8]) {
    (entry.created, &entry.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, seq: u64, lease: u64) -> Change {
        let seq = SequenceNumber(seq);
        let lease = LeaseId(lease);
        let kind = ChangeKind::Put { value: Bytes::new(), version: 1, created: seq, lease };
        Change { seq, key: key.into(), kind }
    }

    #[test]
    fn queue_orders_contenders_by_creation_and_ignores_other_keys() {
        let mut queue =
            Queue { prefix: prefix(b"job"), seq: SequenceNumber::ZERO, by_key: BTreeMap::new() };
        let others = [put("job/0", 1, 0), put("job/part/2", 2, 2), put("job/3", 3, 4)];
        let contenders = [put("job/ff", 5, 255), put("job/a", 6, 10), put("job/1", 7, 1)];
        others.into_iter().chain(contenders).for_each(|change| queue.apply(change));
        assert_eq!(queue.first().unwrap().key, "job/ff");
        let last = queue.find(b"job/1", SequenceNumber(7)).unwrap();
        assert_eq!(queue.predecessor(last).unwrap().key, "job/a");
        assert_eq!(queue.find(b"job/1", SequenceNumber(6)), None);

        // A put without the lease ends the place of a key.
        queue.apply(put("job/ff", 8, 0));
        assert_eq!(queue.first().unwrap().key, "job/a");
        let kind = ChangeKind::DeleteRange { end: "job/b".into() };
        queue.apply(Change { seq: SequenceNumber(9), key: "job/a".into(), kind });
        assert_eq!(queue.first().unwrap().key, "job/1");
    }
}
