//! Which keys a lease has: for a transaction that attaches keys, for the end of a lease, and for a
//! client that lists them.
//!
//! An *attachment* is a row that names a lease and a key. The attachments are on the disk only, and
//! an attachment is a hint: the newest version of the key determines which lease it has. A plain
//! write therefore needs no lookup, and leaves a *stale* attachment behind.
//!
//! Attachments are in the order of their hashes. A search checks the keys of the first slice at
//! once. It then reads all other attachments, and sorts their keys, so that scans can check them.
//!
//! Invariants:
//! - Every key with a lease has its attachment.
//! - A lease has at most [`MAX_LEASE_KEYS`] attachments with [`MAX_LEASE_KEY_BYTES`]. The
//!   transaction that would exceed this removes the stale attachments first, so only keys that have
//!   the lease count against a client. The search for them is [not
//!   repeated](crate::txn::stale_attachments).
//! - A search checks at most one slice of keys in a step. It holds little more than their bytes.

use crate::kv::{Lookup, ReadFault, SliceRange, VersionedSlice};
use crate::lease::{AttachmentCount, Ending};
use crate::txn::{
    Answer, Answers, Attempt, Before, CACHED_KEYS, Missing, Step, TxnFacts, read_all,
};
use beachdb_base::LeaseId;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::lease::{link_name, links_of};
use beachdb_base::limits::SCAN_SLICE_STEPS;
#[cfg(doc)]
use beachdb_base::limits::{MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS};
use beachdb_base::txn::{Plan, State, TxnRefusal};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most attachments in one slice, and the most bytes of their keys.
const SLICE_KEYS: usize = 2_048;
const SLICE_BYTES: usize = 1 << 20;
/// The lookup of a key counts like this many keys of a scan.
const KEY_WORK: usize = 8;
/// A scan is faster than lookups if it checks at least this many keys.
const SCANNED_KEYS: usize = SCAN_SLICE_STEPS / KEY_WORK;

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
    /// The keys whose versions are not looked up yet. They are sorted after the last row.
    unchecked: VecDeque<Bytes>,
    /// The keys that have the lease, and those that no longer have it.
    keys: Vec<Bytes>,
    stale: Vec<Bytes>,
    /// The last step was a scan that found mostly other keys.
    is_sparse: bool,
}

/// What one step of a search has found.
#[derive(Debug, Default)]
pub(super) struct SearchStep {
    next: Option<Vec<u8>>,
    /// The keys of further attachments.
    unchecked: Vec<Bytes>,
    /// The number of the list's unchecked keys that are now in `keys` or `stale`.
    checked: usize,
    keys: Vec<Bytes>,
    stale: Vec<Bytes>,
    is_sparse: bool,
}

impl AttachmentList {
    pub(super) fn extend(&mut self, step: SearchStep) {
        let has_last_row = self.next.is_some() && step.next.is_none();
        self.unchecked.drain(..step.checked);
        self.unchecked.extend(step.unchecked);
        if has_last_row {
            self.unchecked = sorted(std::mem::take(&mut self.unchecked));
        }
        self.keys.extend(step.keys);
        self.stale.extend(step.stale);
        (self.next, self.is_sparse) = (step.next, step.is_sparse);
    }

    fn is_complete(&self) -> bool {
        self.next.is_none() && self.unchecked.is_empty()
    }

    /// Whether it has only the first slice, and has not checked its keys.
    fn is_unsampled(&self) -> bool {
        self.keys.is_empty() && self.stale.is_empty() && !self.unchecked.is_empty()
    }

    fn into_ending(self, id: LeaseId) -> Ending {
        // A stable sort only merges the first slice with the other keys, which are in order.
        let Self { mut keys, stale, .. } = self;
        keys.sort();
        Ending { id, keys, stale }
    }
}

/// Sorts keys mostly by the eight bytes after their common prefix, which needs few memory accesses.
fn sorted(keys: VecDeque<Bytes>) -> VecDeque<Bytes> {
    let mut prefix = keys.front().map_or(&[][..], |key| key);
    for key in &keys {
        while !key.starts_with(prefix) {
            prefix = &prefix[..prefix.len() - 1];
        }
    }
    let skipped = prefix.len();
    let with_head = |key: Bytes| {
        let mut head = [0; 8];
        head.iter_mut().zip(&key[skipped..]).for_each(|(to, from)| *to = *from);
        (u64::from_be_bytes(head), key)
    };
    let mut keys = Vec::from_iter(keys.into_iter().map(with_head));
    keys.sort_unstable();
    keys.into_iter().map(|(_, key)| key).collect()
}

impl SearchStep {
    fn of_rows(slice: VersionedSlice) -> Self {
        // One copy for all keys, because a slice of a block would keep the whole block in memory.
        let keys = || slice.entries.iter().map(|attachment| &attachment.value[..]);
        let mut all = Bytes::from(keys().collect::<Vec<_>>().concat());
        let unchecked = keys().map(|key| all.split_to(key.len())).collect();
        Self { next: slice.resume, unchecked, ..Self::default() }
    }

    /// Checks as many of the sorted `keys` as a scan from the first of them has covered.
    fn of_scan(id: LeaseId, mut keys: Vec<Bytes>, slice: &VersionedSlice) -> Self {
        if let Some(resume) = &slice.resume {
            keys.truncate(keys.partition_point(|key| key < resume));
        }
        let is_sparse = keys.len() < SCANNED_KEYS;
        let mut step = Self { checked: keys.len(), is_sparse, ..Self::default() };

        let mut entries = slice.entries.iter().peekable();
        for key in keys {
            while entries.next_if(|entry| entry.key < key).is_some() {}
            let found = entries.next_if(|entry| entry.key == key);
            step.classify(id, key, found.map(|entry| entry.lease));
        }
        step
    }

    /// Adds a key whose present version has the lease `found`.
    fn classify(&mut self, id: LeaseId, key: Bytes, found: Option<LeaseId>) {
        let is_moved = found.is_some() && beachdb_base::planted!(LeaseEndDeletesMovedKey);
        if found == Some(id) || is_moved { self.keys.push(key) } else { self.stale.push(key) }
    }
}

impl TxnFacts {
    /// The attachments and keys of these leases.
    pub fn keys_of(&mut self, ids: &[LeaseId], before: &Before<'_>) -> Step<Vec<Ending>> {
        if let Some(read) = self.search(ids, before) {
            return Err(read);
        }
        let mut take = |id| self.attachments.remove(&id).expect("it is complete").into_ending(id);
        Ok(ids.iter().map(|id| take(*id)).collect())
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
            Some(read) if all_pass => Err(read),
            _ => {
                self.attachments.remove(&id);
                Ok(all_pass)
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
            .filter_map(|id| Some((*id, self.before.leases.get(*id)?.attachments)))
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
        let mut ending = Ending { id, keys: Vec::new(), stale: Vec::new() };
        if let Some(list) = self.facts.attachments.get(&id) {
            ending.keys.clone_from(&list.keys);
            ending.stale.clone_from(&list.stale);
        }
        if let Some(Answer::Attachments(of, step)) = self.advanced.last()
            && *of == id
        {
            ending.keys.extend_from_slice(&step.keys);
            ending.stale.extend_from_slice(&step.stale);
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

        let Some(list) = known else {
            let mut step = self.next_attachments(id, None)?;
            let (keys, is_last) = (std::mem::take(&mut step.unchecked), step.next.is_none());
            return self.look_up_keys(id, keys, step, is_last);
        };
        if list.next.is_some() && !list.is_unsampled() {
            let step = self.next_attachments(id, list.next.as_deref())?;
            self.work += step.unchecked.len();
            self.advanced.push(Answer::Attachments(id, step));
            return Err(Missing);
        }

        let keys = Vec::from_iter(list.unchecked.iter().take(SLICE_KEYS).cloned());
        if keys.len() >= SCANNED_KEYS && !list.is_sparse && !list.is_unsampled() {
            return Err(self.scan_keys(id, keys));
        }
        let is_last = list.next.is_none() && keys.len() == list.unchecked.len();
        let step =
            SearchStep { next: list.next.clone(), checked: keys.len(), ..Default::default() };
        self.look_up_keys(id, keys, step, is_last)
    }

    /// The slice of a lease's attachments that begins at `next`, or at the first one.
    fn next_attachments(
        &mut self,
        id: LeaseId,
        next: Option<&[u8]>,
    ) -> Result<SearchStep, Missing> {
        let (first, end) = links_of(id);
        let range = self.slice_of(next.unwrap_or(&first), &end);
        self.scan_step(id, &range, SearchStep::of_rows)
    }

    /// Checks the first of the sorted `keys` with one scan.
    fn scan_keys(&mut self, id: LeaseId, keys: Vec<Bytes>) -> Missing {
        let (start, end) = (keys[0].clone(), [&keys[keys.len() - 1][..], b"\0"].concat());
        let range =
            SliceRange { limit: SCAN_SLICE_STEPS, keys_only: true, ..self.slice_of(&start, &end) };
        let check = move |slice| SearchStep::of_scan(id, keys, &slice);
        if let Ok(step) = self.scan_step(id, &range, check) {
            self.work += SCAN_SLICE_STEPS;
            self.advanced.push(Answer::Attachments(id, step));
        }
        Missing
    }

    const fn slice_of<'k>(&self, start: &'k [u8], end: &'k [u8]) -> SliceRange<'k> {
        SliceRange {
            start,
            end: Some(end),
            limit: SLICE_KEYS,
            max_bytes: SLICE_BYTES,
            keys_only: false,
            reverse: false,
            at: self.before.at,
            cached: CACHED_KEYS,
        }
    }

    /// The step that a slice yields. If the slice needs the disk, a job takes the step instead.
    fn scan_step(
        &mut self,
        id: LeaseId,
        range: &SliceRange<'_>,
        step: impl FnOnce(VersionedSlice) -> SearchStep + Send + 'static,
    ) -> Result<SearchStep, Missing> {
        match self.before.machine.scan_versioned(range).unwrap_or_else(Lookup::failing) {
            Lookup::Ready(slice) => return Ok(step(slice)),
            Lookup::Disk(read) => {
                self.work += CACHED_KEYS;
                self.reads.push(Box::new(move || Ok(Answer::Attachments(id, step(read()?)))));
            }
        }
        Err(Missing)
    }

    /// Looks up which of `keys` still have the lease. If the step `is_last`, it ends the search.
    fn look_up_keys(
        &mut self,
        id: LeaseId,
        keys: Vec<Bytes>,
        mut step: SearchStep,
        is_last: bool,
    ) -> Result<(), Missing> {
        let mut unread = Vec::new();
        for key in keys {
            self.work += KEY_WORK;
            if let Some(version) =
                self.before.recent.and_then(|recent| recent.version(&key, self.before.at))
            {
                step.classify(id, key, version.map(|version| version.lease));
                continue;
            }
            match self.get(&key, 0) {
                Lookup::Ready(found) => step.classify(id, key, found.map(|it| it.0.lease)),
                Lookup::Disk(read) => unread.push((key, read)),
            }
        }

        if unread.is_empty() {
            self.advanced.push(Answer::Attachments(id, step));
            return if is_last { Ok(()) } else { Err(Missing) };
        }
        self.reads.push(Box::new(move || -> Result<Answer, ReadFault> {
            for (key, read) in unread {
                step.classify(id, key, read()?.map(|(version, _)| version.lease));
            }
            Ok(Answer::Attachments(id, step))
        }));
        Err(Missing)
    }
}
