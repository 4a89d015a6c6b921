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
//!   repeated](crate::txn::stale_attachments).
//! - A search looks up the keys of one slice at a time. It holds little more than their bytes.

use crate::kv::{Lookup, ReadFault, SliceRange, VersionedSlice};
use crate::lease::{AttachmentCount, Ending};
use crate::txn::{
    Answer, Answers, Attempt, Before, CACHED_KEYS, Missing, Step, TxnFacts, read_all,
};
use beachdb_base::LeaseId;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::lease::{link_name, links_of};
#[cfg(doc)]
use beachdb_base::limits::{MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS};
use beachdb_base::txn::{Plan, State, TxnRefusal};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The most attachments in one slice, and the most bytes of their keys.
const SLICE_KEYS: usize = 2_048;
const SLICE_BYTES: usize = 1 << 20;
/// The lookup of a key counts like this many keys of a scan.
const KEY_WORK: usize = 8;

/// An attachment that a transaction adds or removes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttachmentChange {
    /// The lease.
    pub lease: LeaseId,
    /// The key.
    pub key: Vec<u8>,
    pub(crate) is_added: bool,
}

/// The attachments of a lease, as far as they have been read.
#[derive(Debug, Default)]
pub(super) struct AttachmentList {
    /// The row at which to continue; `None`: all rows were read.
    next: Option<Vec<u8>>,
    /// The keys of the last slice, until their versions are looked up.
    unchecked: Vec<Bytes>,
    /// The keys that have the lease, and those that no longer have it.
    keys: Vec<Bytes>,
    stale: Vec<Bytes>,
}

impl AttachmentList {
    fn of(slice: VersionedSlice) -> Self {
        // One copy for all keys, because a slice of a block would keep the whole block in memory.
        let keys = || slice.entries.iter().map(|attachment| &attachment.value[..]);
        let mut all = Bytes::from(keys().collect::<Vec<_>>().concat());
        let unchecked = keys().map(|key| all.split_to(key.len())).collect();
        Self { next: slice.resume, unchecked, ..Self::default() }
    }

    /// Adds the result of the next step.
    pub(super) fn extend(&mut self, step: Self) {
        self.next = step.next;
        self.unchecked = step.unchecked;
        self.keys.extend(step.keys);
        self.stale.extend(step.stale);
    }

    const fn is_complete(&self) -> bool {
        self.next.is_none() && self.unchecked.is_empty()
    }

    /// Adds a key whose present version has the lease `found`.
    fn classify(&mut self, id: LeaseId, key: Bytes, found: Option<LeaseId>) {
        let is_moved = found.is_some() && beachdb_base::planted!(LeaseEndDeletesMovedKey);
        if found == Some(id) || is_moved { self.keys.push(key) } else { self.stale.push(key) }
    }

    fn into_ending(self, id: LeaseId) -> Ending {
        let Self { mut keys, stale, .. } = self;
        keys.sort_unstable();
        Ending { id, keys, stale }
    }
}

impl TxnFacts {
    /// The attachments and keys of these leases.
    pub fn keys_of(&mut self, ids: &[LeaseId], before: &Before<'_>) -> Step<Vec<Ending>> {
        if let Some(read) = self.search(ids, before) {
            return Step::Read(read);
        }
        let mut take = |id| self.attachments.remove(&id).expect("it is complete").into_ending(id);
        Step::Decided(ids.iter().map(|id| take(*id)).collect())
    }

    /// Whether all keys of a lease pass a test.
    pub fn all_keys_pass(
        &mut self,
        id: LeaseId,
        before: &Before<'_>,
        passes: impl Fn(&[u8]) -> bool,
    ) -> Step<bool> {
        let read = self.search(&[id], before);
        let keys = self.attachments.get(&id).map_or(&[][..], |list| &list.keys);

        // Usually, the first keys of another user's lease already fail.
        let tested = if read.is_some() { SLICE_KEYS } else { usize::MAX };
        let all_pass = keys.iter().take(tested).all(|key| passes(key));
        match read {
            Some(read) if all_pass => Step::Read(read),
            _ => {
                self.attachments.remove(&id);
                Step::Decided(all_pass)
            }
        }
    }

    /// Continues the searches of these leases. Returns the job that they need, if any.
    fn search(&mut self, ids: &[LeaseId], before: &Before<'_>) -> Option<crate::txn::ReadAnswers> {
        // One job reads the keys of many leases.
        let mut state = self.ask(before);
        let missing = ids.iter().filter(|id| state.search(**id).is_err()).count();
        let Attempt { reads, advanced, .. } = state;
        self.add(Answers(advanced));
        if missing == 0 {
            return None;
        }
        Some(Box::new(move || read_all(reads, usize::MAX)))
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
        self.search(id)?;

        // The search has ended either in an earlier attempt, or with a step of this one.
        let last_step = match self.advanced.last() {
            Some(Answer::Attachments(of, step)) if *of == id => Some(step),
            _ => None,
        };
        let mut ending = Ending { id, keys: Vec::new(), stale: Vec::new() };
        for part in self.facts.attachments.get(&id).into_iter().chain(last_step) {
            ending.keys.extend_from_slice(&part.keys);
            ending.stale.extend_from_slice(&part.stale);
        }
        Ok(self.searched.insert(ending).stale.clone())
    }

    /// Takes the next step of the search of a lease. Fails unless the search is then complete.
    fn search(&mut self, id: LeaseId) -> Result<(), Missing> {
        let known = self.facts.attachments.get(&id);
        if known.is_some_and(AttachmentList::is_complete) {
            return Ok(());
        }
        if !self.may_read() {
            return Err(Missing);
        }

        let slice = match known {
            Some(AttachmentList { next, unchecked, .. }) if !unchecked.is_empty() => {
                let (next, unchecked) = (next.clone(), unchecked.clone());
                AttachmentList { next, unchecked, ..AttachmentList::default() }
            }
            _ => self.next_attachments(id, known.and_then(|known| known.next.as_deref()))?,
        };
        self.check_keys(id, slice)
    }

    /// The slice of a lease's attachments that begins at `next`, or at the first one.
    fn next_attachments(
        &mut self,
        id: LeaseId,
        next: Option<&[u8]>,
    ) -> Result<AttachmentList, Missing> {
        let (first, end) = links_of(id);
        let range = SliceRange {
            start: next.unwrap_or(&first),
            end: Some(&end),
            limit: SLICE_KEYS,
            max_bytes: SLICE_BYTES,
            keys_only: false,
            reverse: false,
            at: self.at,
            cached: CACHED_KEYS,
        };
        match self.machine.scan_versioned(&range) {
            Ok(Lookup::Ready(slice)) => return Ok(AttachmentList::of(slice)),
            Ok(Lookup::Disk(read)) => {
                self.work += CACHED_KEYS;
                let answer = move || Ok(Answer::Attachments(id, AttachmentList::of(read()?)));
                self.reads.push(Box::new(answer));
            }
            Err(fault) => self.reads.push(Box::new(|| Err(fault))),
        }
        Err(Missing)
    }

    /// Looks up which keys of a slice still have the lease.
    fn check_keys(&mut self, id: LeaseId, mut slice: AttachmentList) -> Result<(), Missing> {
        let mut unread = Vec::new();
        for key in std::mem::take(&mut slice.unchecked) {
            self.work += KEY_WORK;
            if let Some(version) = self.recent.and_then(|recent| recent.version(&key, self.at)) {
                slice.classify(id, key, version.map(|version| version.lease));
                continue;
            }
            match self.machine.get_versioned(&key, Some(self.at), 0) {
                Ok(Lookup::Ready(found)) => slice.classify(id, key, found.map(|it| it.0.lease)),
                Ok(Lookup::Disk(read)) => unread.push((key, read)),
                Err(fault) => unread.push((key, Box::new(|| Err(fault)))),
            }
        }

        if unread.is_empty() {
            let is_complete = slice.is_complete();
            self.advanced.push(Answer::Attachments(id, slice));
            return if is_complete { Ok(()) } else { Err(Missing) };
        }
        self.reads.push(Box::new(move || -> Result<Answer, ReadFault> {
            for (key, read) in unread {
                slice.classify(id, key, read()?.map(|(version, _)| version.lease));
            }
            Ok(Answer::Attachments(id, slice))
        }));
        Err(Missing)
    }
}
