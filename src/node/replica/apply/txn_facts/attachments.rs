//! Which keys a lease has: for a transaction that attaches keys, for the end of a lease, and for a
//! client that lists them.
//!
//! An *attachment* is a row that names a lease and a key. The attachments are on the disk only, and
//! an attachment is a hint: the newest version of the key determines which lease it has. A plain
//! write therefore needs no lookup, and leaves a *stale* attachment behind.
//!
//! Invariants:
//! - Every key with a lease has its attachment.
//! - A lease has at most [`MAX_LEASE_KEYS`] attachments with [`MAX_LEASE_KEY_BYTES`]. The
//!   transaction that would exceed this removes the stale attachments first, so only keys that have
//!   the lease count against a client. The search for them is [not
//!   repeated](super::stale_attachments).

use super::{Answer, Attempt, Before, CACHED_KEYS, Missing, Step, TxnFacts, read_all};
use crate::replica::machine::{Lookup, SliceRange, VersionedSlice};
use crate::replica::rows::leases::{AttachmentCount, Ending};
use beachdb_base::LeaseId;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::lease::{link_name, links_of};
#[cfg(doc)]
use beachdb_base::limits::{MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS};
use beachdb_base::limits::{MAX_SCAN_BYTES, MAX_SCAN_ENTRIES};
use beachdb_base::txn::{Plan, State, TxnRefusal};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// An attachment that a transaction adds or removes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AttachmentChange {
    pub lease: LeaseId,
    pub key: Vec<u8>,
    pub is_added: bool,
}

/// The attachments of a lease, as far as they have been read.
#[derive(Clone, Debug)]
pub(super) struct AttachmentList {
    /// The row at which to continue; `None`: the list is complete.
    next: Option<Vec<u8>>,
    keys: Vec<Bytes>,
}

impl AttachmentList {
    fn with(mut self, slice: VersionedSlice) -> Self {
        self.next = slice.resume;
        // A copy, because a slice of a block would keep the whole block in memory.
        self.keys.extend(
            slice.entries.iter().map(|attachment| Bytes::copy_from_slice(&attachment.value)),
        );
        self
    }
}

impl TxnFacts {
    /// The attachments and keys of these leases.
    pub fn keys_of(&self, ids: &[LeaseId], before: &Before<'_>) -> Step<Vec<Ending>> {
        let mut state = self.ask(before);
        // All leases are asked, so that one job reads everything that is missing.
        let endings: Vec<_> = ids.iter().map(|id| state.ending(*id)).collect();
        match endings.into_iter().collect() {
            Ok(endings) => Step::Decided(endings),
            Err(Missing) => Step::Read(Box::new({
                let reads = state.reads;
                move || read_all(reads, usize::MAX)
            })),
        }
    }
}

impl Attempt<'_> {
    /// The attachments that `plan` adds and removes.
    pub(super) fn attachment_changes(
        &mut self,
        plan: &Plan,
    ) -> Result<Result<Vec<AttachmentChange>, TxnRefusal>, Missing> {
        let change =
            |lease, key: &[u8], is_added| AttachmentChange { lease, key: key.to_vec(), is_added };
        let mut changes: Vec<_> =
            plan.detached.iter().map(|(key, lease)| change(*lease, key, false)).collect();
        let mut attached = BTreeMap::<LeaseId, BTreeSet<&[u8]>>::new();
        let mut all = Ok(());
        for (key, lease) in plan.attached() {
            attached.entry(lease).or_default().insert(key);
            // A stale attachment is valid again.
            match self.version(&[RESERVED_KEY_PREFIX, &link_name(lease, key)].concat()) {
                Ok(None) => changes.push(change(lease, key, true)),
                Ok(Some(_)) => {}
                Err(missing) => all = Err(missing),
            }
        }
        all?;
        let mut counts: BTreeMap<LeaseId, AttachmentCount> = attached
            .keys()
            .filter_map(|id| Some((*id, self.leases.get(*id)?.attachments)))
            .collect();
        for change in &changes {
            counts.entry(change.lease).and_modify(|count| count.change(change));
        }
        // One lease at most is searched, so that the work of one entry is bounded. A second full
        // one is searched by a later transaction.
        let mut full = counts.into_iter().filter(|(_, count)| count.is_too_large());
        if let Some((lease, mut count)) = full.next() {
            let stale = self.stale_attachments(lease)?;
            for key in stale.iter().filter(|key| !attached[&lease].contains(&key[..])) {
                let removed = change(lease, key, false);
                count.change(&removed);
                changes.push(removed);
            }
            if count.is_too_large() {
                return Ok(Err(TxnRefusal::LeaseFull(lease)));
            }
        }
        Ok(full.next().map_or(Ok(changes), |(lease, _)| Err(TxnRefusal::LeaseFull(lease))))
    }

    /// The keys of the stale attachments of a lease, from memory or from a search.
    fn stale_attachments(&mut self, id: LeaseId) -> Result<Vec<Bytes>, Missing> {
        if let Some(stale) = self.facts.stale_attachments.of(id) {
            return Ok(stale);
        }
        let ending = self.ending(id)?;
        Ok(self.searched.insert(ending).stale.clone())
    }

    fn ending(&mut self, id: LeaseId) -> Result<Ending, Missing> {
        let mut ending = Ending { id, keys: Vec::new(), stale: Vec::new() };
        let mut all = Ok(());
        for key in self.attachments(id)? {
            match self.version(&key) {
                Ok(Some(version))
                    if version.lease == id || beachdb_base::planted!(LeaseEndDeletesMovedKey) =>
                {
                    ending.keys.push(key);
                }
                Ok(_) => ending.stale.push(key),
                Err(missing) => all = Err(missing),
            }
        }
        ending.keys.sort_unstable();
        all.map(|()| ending)
    }

    /// The keys that the attachments of a lease name.
    fn attachments(&mut self, id: LeaseId) -> Result<Vec<Bytes>, Missing> {
        let (start, end) = links_of(id);
        let list = self.facts.attachments.get(&id).cloned();
        let list = list.unwrap_or(AttachmentList { next: Some(start), keys: Vec::new() });
        let Some(start) = &list.next else { return Ok(list.keys) };
        let range = SliceRange {
            start,
            end: Some(&end),
            limit: MAX_SCAN_ENTRIES,
            max_bytes: MAX_SCAN_BYTES,
            keys_only: false,
            reverse: false,
            at: self.at,
            cached: CACHED_KEYS,
        };
        let read: super::ReadAnswer = match self.machine.scan_versioned(&range) {
            Ok(Lookup::Ready(slice)) => match list.with(slice) {
                AttachmentList { next: None, keys } => return Ok(keys),
                // Other work has its turn before the next slice.
                list => Box::new(move || Ok(Answer::Attachments(id, list))),
            },
            Ok(Lookup::Disk(read)) => {
                Box::new(move || Ok(Answer::Attachments(id, list.with(read()?))))
            }
            Err(fault) => Box::new(|| Err(fault)),
        };
        self.reads.push(read);
        Err(Missing)
    }
}
