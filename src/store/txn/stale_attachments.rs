//! [`StaleAttachments`]: an in-memory record of which [attachments](crate::txn::attachments) of a
//! lease are stale.
//!
//! A transaction that adds a key to a full lease must find the lease's stale attachments. The
//! search reads every key of the lease, while all other writes wait. So the node caches what it
//! knows:
//!
//! - A lease that was granted after the last plain write has no stale attachment. This holds until
//!   the next plain write.
//! - The keys of a searched lease stay in memory, until newer searches need the space. A plain
//!   write to one of them makes its attachment stale.
//!
//! A *plain write* is one outside of a transaction. The range delete of a large transaction counts
//! as one. Nothing else makes an attachment stale.
//!
//! Invariant: a cached answer equals the result of a search. So a node that has just started makes
//! the same decisions as the others.

use crate::lease::Ending;
use crate::txn::Decision;
use beachdb_base::LeaseId;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::txn::DeletedRange;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

/// The memory for the keys of searched leases.
const MAX_BYTES: usize = 32 << 20;
/// Most searched leases. Each plain write looks at all of them.
const MAX_SEARCHED: usize = 16;
/// The memory of a key in a set, in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 40;

/// What this node knows of stale attachments, as of the last applied entry.
#[derive(Debug, Default)]
pub struct StaleAttachments {
    /// Leases without a stale attachment, whose keys are not in memory.
    clean: BTreeSet<LeaseId>,
    /// The oldest search first.
    searched: VecDeque<SearchedLease>,
}

/// The key of each attachment of a lease is in one of the two sets.
#[derive(Debug)]
struct SearchedLease {
    id: LeaseId,
    attached: BTreeSet<Box<[u8]>>,
    stale: BTreeSet<Box<[u8]>>,
    /// The memory of both sets.
    bytes: usize,
}

impl StaleAttachments {
    /// The keys of the stale attachments of a lease; `None` if it must be searched.
    pub fn of(&self, id: LeaseId) -> Option<Vec<Bytes>> {
        match self.searched.iter().find(|lease| lease.id == id) {
            Some(lease) => {
                Some(lease.stale.iter().map(|key| Bytes::copy_from_slice(key)).collect())
            }
            None => self.clean.contains(&id).then(Vec::new),
        }
    }

    /// Keeps the result of a search.
    pub fn searched(&mut self, Ending { id, keys, stale }: Ending) {
        let bytes = keys.iter().chain(&stale).map(|key| key_bytes(key)).sum();
        let set = |keys: Vec<Bytes>| keys.into_iter().map(|key| Box::from(&key[..])).collect();
        let attached = set(keys);
        let stale = set(stale);
        self.searched.push_back(SearchedLease { id, attached, stale, bytes });
        self.evict();
    }

    fn evict(&mut self) {
        while (self.searched.len() > MAX_SEARCHED
            || self.searched.iter().map(|lease| lease.bytes).sum::<usize>() > MAX_BYTES)
            && let Some(oldest) = self.searched.pop_front()
        {
            self.clean.extend(oldest.stale.is_empty().then_some(oldest.id));
        }
    }

    /// A lease without attachments has begun.
    pub fn granted(&mut self, id: LeaseId) {
        self.clean.insert(id);
    }

    pub(crate) fn ended(&mut self, id: LeaseId) {
        self.clean.remove(&id);
        self.searched.retain(|lease| lease.id != id);
    }

    /// A transaction was applied.
    pub fn txn_applied(&mut self, decision: &Decision) {
        for DeletedRange { start, end, .. } in &decision.plan.ranges {
            self.clean.clear();
            let op = Op::DeleteRange { start, end };
            self.searched.iter_mut().for_each(|lease| lease.detach(op));
        }
        for lease in &mut self.searched {
            let id = lease.id;
            for attachment in
                decision.attachments.iter().filter(|attachment| attachment.lease == id)
            {
                lease.remove(&attachment.key);
            }
            for (key, _) in decision.plan.attached().filter(|(_, of)| *of == id) {
                lease.attach(key);
            }
        }
        self.evict();
    }

    /// The operations of a plain write were applied.
    pub fn batch_applied(&mut self, batch: &BatchRef<'_>) {
        // Even an empty tree is slow to clear.
        if !self.clean.is_empty() {
            self.clean.clear();
        }
        for lease in &mut self.searched {
            batch.ops().for_each(|op| lease.detach(op));
        }
    }
}

const fn key_bytes(key: &[u8]) -> usize {
    key.len() + KEY_OVERHEAD_BYTES
}

impl SearchedLease {
    fn remove(&mut self, key: &[u8]) {
        if self.attached.remove(key) || self.stale.remove(key) {
            self.bytes -= key_bytes(key);
        }
    }

    fn attach(&mut self, key: &[u8]) {
        self.remove(key);
        self.attached.insert(key.into());
        self.bytes += key_bytes(key);
    }

    fn detach(&mut self, op: Op<'_>) {
        match op {
            Op::Put { key, .. } | Op::Delete { key } => self.stale.extend(self.attached.take(key)),
            Op::DeleteRange { start, end } => {
                let from =
                    self.attached.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
                let deleted = from.take_while(|key| end.is_empty() || key[..] < *end);
                for key in deleted.cloned().collect::<Vec<_>>() {
                    self.attached.remove(&key);
                    self.stale.insert(key);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::WriteBatch;

    #[test]
    fn keys_after_a_search_count_as_memory() {
        let mut attachments = StaleAttachments::default();
        let key = Bytes::from(vec![b'k'; MAX_BYTES / 2]);
        for id in [1, 2].map(LeaseId) {
            attachments.searched(Ending { id, keys: Vec::new(), stale: Vec::new() });
        }
        for _ in 0..2 {
            attachments.searched.iter_mut().for_each(|lease| lease.attach(&key));
            attachments.evict();
            assert_eq!(attachments.searched.len(), 1);
        }
    }

    #[test]
    fn old_searches_make_room() {
        let mut attachments = StaleAttachments::default();
        let key = Bytes::from(vec![b'k'; MAX_BYTES / 3]);
        for id in [1, 2, 3].map(LeaseId) {
            attachments.searched(Ending { id, keys: vec![key.clone()], stale: Vec::new() });
        }
        let are_known = |attachments: &StaleAttachments| {
            [1, 2, 3].map(|id| attachments.of(LeaseId(id)).is_some())
        };
        assert_eq!((attachments.searched.len(), are_known(&attachments)), (2, [true; 3]));
        let mut batch = WriteBatch::new();
        batch.delete(b"any").unwrap();
        attachments.batch_applied(&BatchRef::parse(batch.as_bytes()).unwrap());
        assert_eq!(are_known(&attachments), [false, true, true]);
    }
}
