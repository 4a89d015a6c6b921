//! [`MapMachine`]: the state machine as a `BTreeMap`. It serves the node's tests that are not about
//! the engine, and is the model with which the engine is compared.

#[cfg(test)]
mod tests;

use crate::replica::machine::*;
use crate::testing::map_snapshot::{Content, MapSink, MapSource, Stored, Versions};
use beachdb_base::batch::{BatchRef, Op, RESERVED_KEY_END, RESERVED_KEY_PREFIX, Tombstones};
use beachdb_base::change::{self, Change, ChangeKind, Changes, ChangesOf};
use beachdb_base::lease::LINKS_START;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::region::KeyRange;
use beachdb_base::txn;
use beachdb_base::usage::{KeyCounts, Space, UsageCursor, UsagePage};
use beachdb_base::{
    InternalOp, KeyVersion, LogIndex, Membership, Nanos, SequenceNumber, Term, checksum, varint,
};
use beachdb_engine::checkpoint::PinnedTables;
use beachdb_engine::checkpoint::{CheckpointWork, Origin};
use beachdb_engine::{AheadKey, CountSlice, EngineStats, ReadExtent};
use beachdb_engine::{
    Applied, FrozenSize, Pressure, Scrub, StallReason, VersionedValue, WriteRoom,
};
use beachdb_env::{Completion, JobId, Jobs, Lane};
use beachdb_env::{Job, JobOutput};
use beachdb_proto::ScanEntry;
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

/// All versions of all keys, in memory. Old versions go at once when no snapshot holds them.
///
/// [`MapMachine::new`] makes nothing durable: a restart applies the log from its beginning, and
/// there are no snapshots. [`MapMachine::with_jobs`] imitates the engine. It flushes when the log
/// is large, by keeping a copy of everything. [`MapMachine::restarted`] returns the state that a
/// new process finds.
///
/// A range delete is a tombstone on every key of its range. Its bounds are in `RANGE_DELETES`.
#[derive(Clone, Debug, Default)]
pub(crate) struct MapMachine {
    content: Content,
    /// The content at the last flush or install.
    durable: Arc<Content>,
    retention: BTreeMap<SequenceNumber, u32>,
    history: Option<SequenceNumber>,
    reads_on_disk: bool,
    lookups: Cell<u64>,
    room: bool,
    pressure: Pressure,
    lanes: Option<Lanes>,
    flushing: Option<JobId>,
    installing: Option<(JobId, Arc<SnapshotMeta>)>,
    /// Whether only changes of keys take sequence numbers.
    numbers_keys_only: bool,
    /// Whether the version of a plain put is its sequence number.
    versions_puts: bool,
}

/// No row has this key. Each of its versions lists the range deletes of one sequence number.
const RANGE_DELETES: &[u8] = RESERVED_KEY_PREFIX;

/// No row has this key either. Each of its versions lists the keys of a transaction that did not
/// change them in ascending order.
const ORDER: &[u8] = b"\x00beach\x00\x00";

/// Where its jobs run.
#[derive(Clone)]
struct Lanes(Arc<dyn Jobs>);

impl std::fmt::Debug for Lanes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lanes")
    }
}

/// What its jobs return.
enum MapOutput {
    Flushed(Arc<Content>),
    Received(Result<Box<Content>, String>),
}

impl MapMachine {
    /// Empty.
    #[must_use]
    pub fn new() -> Self {
        Self { room: true, ..Self::default() }
    }

    /// Empty, and every read is a job, as if everything were on the disk.
    #[must_use]
    pub(crate) fn with_reads_on_disk() -> Self {
        Self { reads_on_disk: true, ..Self::new() }
    }

    /// Empty; flushes and snapshots are jobs of these lanes.
    #[must_use]
    pub(crate) fn with_jobs(jobs: Arc<dyn Jobs>) -> Self {
        Self { lanes: Some(Lanes(jobs)), ..Self::new() }
    }

    /// What a new process finds: the last flush or install.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self {
            content: (*self.durable).clone(),
            durable: Arc::clone(&self.durable),
            reads_on_disk: self.reads_on_disk,
            lanes: self.lanes.clone(),
            ..Self::new()
        }
    }

    /// The number of lookups so far.
    #[must_use]
    pub const fn lookups(&self) -> u64 {
        self.lookups.get()
    }

    /// What a new process finds after a flush.
    #[cfg(test)]
    pub(crate) fn flushed(mut self) -> Self {
        self.durable = Arc::new(self.content.clone());
        self
    }

    /// Sets whether there is room for writes.
    pub(crate) const fn set_room(&mut self, room: bool) {
        self.room = room;
    }

    /// Sets how much writers should be slowed down.
    pub(crate) const fn set_pressure(&mut self, pressure: Pressure) {
        self.pressure = pressure;
    }

    /// Keys with their newest value and its sequence number.
    pub fn live(&self) -> impl Iterator<Item = (&Bytes, SequenceNumber, &Bytes)> {
        self.content.versions.iter().filter_map(|(key, versions)| {
            let (seq, stored) = versions.last()?;
            Some((key, *seq, &stored.as_ref()?.value))
        })
    }

    /// Snapshots held, counting each hold.
    #[must_use]
    pub fn holds(&self) -> u32 {
        self.retention.values().sum()
    }

    /// Applies an entry. Each operation of its batch gets the next sequence number.
    fn apply_batch(
        &mut self,
        (index, term): (LogIndex, Term),
        user: Option<BatchRef<'_>>,
        tombstones: &Tombstones,
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_txn(index, term);
        let first_seq = self.content.last_seq.next();
        let mut tombstones = tombstones.iter();
        for op in user.iter().flat_map(BatchRef::ops) {
            self.content.last_seq = self.content.last_seq.next();
            match op {
                Op::Put { key, value } if self.versions_puts => {
                    let version = KeyVersion::plain(self.content.last_seq);
                    self.store(key, Some(Stored { version, value: Bytes::copy_from_slice(value) }));
                }
                Op::Put { key, value } => self.set(key, Some(Bytes::copy_from_slice(value))),
                Op::Delete { key } => self.set(key, None),
                Op::DeleteRange { start, end } => match tombstones.next() {
                    Some(Some(keys)) => keys.iter().for_each(|key| self.set(key, None)),
                    _ => self.delete_range(start, end),
                },
                Op::Txn(_) => panic!("the owner applies the changes of a transaction"),
                // The changes of these operations arrive in `internal`.
                Op::NoOp
                | Op::Register
                | Op::Membership(_)
                | Op::Access(_)
                | Op::Floor(_)
                | Op::Lease(_)
                | Op::Keys(_) => self.content.last_seq.0 -= u64::from(self.numbers_keys_only),
            }
        }
        let applied = Applied { first_seq, last_seq: self.content.last_seq };
        for op in internal {
            self.content.last_seq.0 += u64::from(!self.numbers_keys_only);
            self.set(op.key(), op.value().cloned());
        }
        applied
    }

    /// A new version of `key`, under the last sequence number.
    fn set(&mut self, key: &[u8], value: Option<Bytes>) {
        let version = KeyVersion::first(self.content.last_seq);
        self.store(key, value.map(|value| Stored { version, value }));
    }

    fn store(&mut self, key: &[u8], stored: Option<Stored>) {
        let seq = self.content.last_seq;
        let versions = self.content.versions.entry(Bytes::copy_from_slice(key)).or_default();
        versions.pop_if(|(at, _)| *at == seq && key.starts_with(RESERVED_KEY_PREFIX));
        versions.push((seq, stored));
    }

    fn begin_txn(&mut self, index: LogIndex, term: Term) {
        assert_eq!(index, self.content.applied.0.next(), "entries are applied in order");
        assert!(
            self.installing.is_none(),
            "entry {index} is applied while a snapshot is installed"
        );
        self.content.applied = (index, term);
    }

    /// Makes all changes under one sequence number.
    fn change_together(
        &mut self,
        changes: &[(Vec<u8>, txn::Change)],
        ranges: &[txn::DeletedRange],
        internal: &[InternalOp],
    ) -> Applied {
        let mut keys: Vec<_> = changes.iter().map(|(key, _)| key).collect();
        ranges.iter().rev().for_each(|range| keys.insert(range.follows, &range.start));
        let first_seq = self.content.last_seq.next();
        let last_seq = if keys.is_empty() { self.content.last_seq } else { first_seq };
        if !keys.is_empty() || !self.numbers_keys_only && !internal.is_empty() {
            self.content.last_seq = first_seq;
        }
        for (key, change) in changes {
            let stored = match change {
                txn::Change::Put { value, before, lease } => {
                    let version = KeyVersion::next(*before, first_seq, *lease);
                    Some(Stored { version, value: Bytes::copy_from_slice(value) })
                }
                txn::Change::Delete => None,
            };
            self.store(key, stored);
        }
        ranges.iter().for_each(|range| self.delete_range(&range.start, &range.end));
        if !keys.is_sorted() {
            let mut order = Vec::new();
            keys.iter().for_each(|key| varint::put_slice(&mut order, key));
            self.set(ORDER, Some(order.into()));
        }
        for op in internal {
            self.set(op.key(), op.value().cloned());
        }
        Applied { first_seq, last_seq }
    }

    /// A tombstone on every key of the range, all under the last sequence number.
    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        let seq = self.content.last_seq;
        let kind = ChangeKind::DeleteRange { end: Bytes::copy_from_slice(end) };
        let versions = self.content.versions.get_mut(RANGE_DELETES);
        let same = versions.and_then(|versions| versions.pop_if(|(at, _)| *at == seq)?.1);
        let mut list = same.map_or(Vec::new(), |same| change::decode(&same.value).expect("a list"));
        list.push(Change { seq, key: Bytes::copy_from_slice(start), kind });
        let mut encoded = Vec::new();
        change::encode(&list, &mut encoded);
        self.set(RANGE_DELETES, Some(encoded.into()));
        let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let keys = self.content.versions.range_mut::<[u8], _>((Bound::Included(start), end));
        for (_, versions) in keys.filter(|(key, _)| !key.starts_with(RESERVED_KEY_PREFIX)) {
            if versions.last().is_some_and(|(_, value)| value.is_some()) {
                versions.push((self.content.last_seq, None));
            }
        }
    }

    /// Where the key of a change is in the list of its transaction; 0 if there is no such list.
    fn position(&self, change: &Change) -> usize {
        let orders = self.content.versions.get(ORDER).into_iter().flatten();
        let order =
            orders.filter(|(seq, _)| *seq == change.seq).find_map(|(_, order)| order.as_ref());
        let mut rest = order.map_or(&[][..], |order| &order.value);
        let mut keys = std::iter::from_fn(|| {
            let (len, n) = varint::get_u64(rest)?;
            let key;
            (key, rest) = rest[n..].split_at(len as usize);
            Some(key)
        });
        keys.position(|key| key == change.key).unwrap_or(0)
    }

    fn check(&self, at: SequenceNumber) -> Result<(), ReadFault> {
        if at < self.content.oldest_readable {
            return Err(ReadFault::SnapshotTooOld { at, oldest: self.content.oldest_readable });
        }
        Ok(())
    }

    fn visible(versions: &Versions, at: SequenceNumber) -> Option<&Stored> {
        let (_, stored) = versions.iter().rev().find(|(seq, _)| *seq <= at)?;
        stored.as_ref()
    }

    fn newest(&self, key: &[u8], at: Option<SequenceNumber>) -> Result<Option<&Stored>, ReadFault> {
        let at = at.unwrap_or(self.content.last_seq);
        self.check(at)?;
        Ok(self.content.versions.get(key).and_then(|versions| Self::visible(versions, at)))
    }

    /// The entries of a slice, where it continues, and how many keys were examined.
    fn slice(&self, range: &SliceRange<'_>) -> (VersionedSlice, usize) {
        let end = range.end.map_or(Bound::Unbounded, Bound::Excluded);
        if range.end.is_some_and(|end| end <= range.start) {
            return Default::default();
        }
        let mut slice = VersionedSlice::default();
        let mut looked = 0;
        let mut bytes = 0;
        let keys = self.content.versions.range::<[u8], _>((Bound::Included(range.start), end));
        let mut keys: Box<dyn Iterator<Item = _>> =
            if range.reverse { Box::new(keys.rev()) } else { Box::new(keys) };
        let mut last = Vec::new();
        for (steps, (key, versions)) in (&mut keys).enumerate() {
            looked = steps + 1;
            if steps >= SCAN_SLICE_STEPS
                || slice.entries.len() >= range.limit
                || bytes >= range.max_bytes
            {
                slice.resume = Some(if range.reverse { last } else { key.to_vec() });
                break;
            }
            last = key.to_vec();
            let Some(Stored { version, value }) = Self::visible(versions, range.at) else {
                continue;
            };
            let value = if range.keys_only { Bytes::new() } else { value.clone() };
            bytes += key.len() + value.len();
            slice.entries.push(txn::Entry::new(key.clone(), *version, value));
        }
        (slice, looked)
    }

    fn drop_unheld_versions(&mut self) {
        let held = self.retention.keys().next().copied();
        let needed = held.into_iter().chain(self.history.map(SequenceNumber::prev));
        let oldest = needed.fold(self.content.last_seq, SequenceNumber::min);
        self.content.oldest_readable = self.content.oldest_readable.max(oldest);
        for versions in self.content.versions.values_mut() {
            let keep_from = versions.iter().rposition(|(seq, _)| *seq <= oldest).unwrap_or(0);
            versions.drain(..keep_from);
        }
    }

    /// All changes that it still has, in order.
    fn all_changes(&self) -> Vec<Change> {
        let ranges = self.content.versions.get(RANGE_DELETES).into_iter().flatten();
        let ranges = ranges.filter_map(|(seq, stored)| Some((*seq, &stored.as_ref()?.value)));
        let ranges: BTreeMap<_, _> = ranges.collect();
        let decode = |encoded| change::decode(encoded).expect("it was encoded here");
        let mut changes: Vec<_> = ranges.values().copied().flat_map(decode).collect();
        let ranges = changes.clone();
        let keys = self.content.versions.iter();
        for (key, versions) in keys.filter(|(key, _)| !key.starts_with(RESERVED_KEY_PREFIX)) {
            let after = [key, &b"\0"[..]].concat();
            let covers = |range: &&Change| Change::clone(range).within(key, Some(&after)).is_some();
            let covered: Vec<_> = ranges.iter().filter(covers).map(|range| range.seq).collect();
            for (seq, stored) in versions.iter().filter(|(seq, _)| !covered.contains(seq)) {
                changes.push(match stored {
                    Some(Stored { version, value }) => {
                        Change::put(key.clone(), *version, value.clone())
                    }
                    None => Change { seq: *seq, key: key.clone(), kind: ChangeKind::Delete },
                });
            }
        }
        changes.sort_by(|a, b| (a.seq, &a.key).cmp(&(b.seq, &b.key)));
        changes
    }

    fn submit(&self, lane: Lane, work: impl FnOnce() -> MapOutput + Send + 'static) -> JobId {
        let Lanes(jobs) = self.lanes.as_ref().expect("asked before");
        jobs.submit(lane, Box::new(move || Box::new(work())))
    }

    /// Why a snapshot is not taken.
    fn refuses(&self, meta: &SnapshotMeta) -> Option<String> {
        let described = Content::decode_body(&meta.body).map(|(content, _)| content);
        let Some(described) = described.filter(|d| d.applied == (meta.index, meta.term)) else {
            return Some("the description is not one of this snapshot".to_owned());
        };
        let applied = self.content.applied.0;
        if meta.index <= applied {
            return Some(format!(
                "the snapshot stands at entry {}, and entry {applied} is applied already",
                meta.index
            ));
        }
        (described.last_seq < self.content.last_seq)
            .then(|| "sequence numbers go back: it is of another history".to_owned())
    }

    /// Replaces the whole state with the snapshot.
    fn installed(&mut self, meta: &SnapshotMeta, mut content: Content) -> MachineOutcome {
        content.oldest_readable = content.oldest_readable.max(self.content.oldest_readable);
        self.durable = Arc::new(content.clone());
        self.content = content;
        let rows = self.internal_rows().expect("they are in memory");
        let membership = meta.membership.clone();
        MachineOutcome::Installed { index: meta.index, term: meta.term, membership, rows }
    }

    fn lookup<T: Send + 'static>(&self, found: T) -> Lookup<T> {
        self.lookups.update(|lookups| lookups + 1);
        if self.reads_on_disk {
            let job: DiskRead<T> = Box::new(move || Ok(found));
            return Lookup::Disk(job);
        }
        Lookup::Ready(found)
    }
}

impl Machine for MapMachine {}

impl Progress for MapMachine {
    fn applied(&self) -> (LogIndex, Term) {
        self.content.applied
    }

    fn durable_applied(&self) -> (LogIndex, Term) {
        self.durable.applied
    }

    fn releasable(&self) -> LogIndex {
        self.durable_applied().0
    }

    fn last_seq(&self) -> SequenceNumber {
        self.content.last_seq
    }

    fn oldest_readable_seq(&self) -> SequenceNumber {
        self.content.oldest_readable
    }
}

impl Capacity for MapMachine {
    fn room(&self) -> WriteRoom {
        if self.room { WriteRoom::Ok } else { WriteRoom::Stalled }
    }

    fn pressure(&self) -> Pressure {
        self.pressure
    }

    fn note_stall(&self, _: StallReason, _: u64) {}

    fn read_only_reason(&self) -> Option<&str> {
        None
    }

    fn range_deletes(&self) -> usize {
        // They become tombstones at once.
        0
    }

    fn shares_range_deletes(&self) -> bool {
        true
    }
}

impl Reader for MapMachine {
    fn get(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
    ) -> Result<Lookup<Option<Versioned>>, ReadFault> {
        let found = self.newest(key, at)?;
        Ok(self.lookup(found.map(|stored| (stored.version.modified, stored.value.clone()))))
    }

    fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault> {
        Ok(match self.get(key, None)? {
            Lookup::Ready(found) => SeqLookup::Ready(found.map(|(seq, _)| seq)),
            Lookup::Disk(read) => SeqLookup::Disk(Box::new(read)),
        })
    }

    fn get_versioned(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        with_value: bool,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        self.get_value_start(key, at, if with_value { usize::MAX } else { 0 })
    }

    fn get_value_start(
        &self,
        key: &[u8],
        at: Option<SequenceNumber>,
        most: usize,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        let found = self.newest(key, at)?.map(|Stored { version, value }| {
            // Nothing more is returned, so that a caller that needs more fails its tests.
            (*version, value.slice(..value.len().min(most)))
        });
        Ok(self.lookup(found))
    }

    fn get_superseded(
        &self,
        key: &[u8],
        at: SequenceNumber,
    ) -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
        self.get_versioned(key, Some(at), true)
    }

    fn frozen_reader(&self) -> Option<FrozenReader> {
        None
    }
}

impl Scanner for MapMachine {
    fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault> {
        self.check(range.at)?;
        let (VersionedSlice { entries, resume, .. }, looked) = self.slice(range);
        let entries = entries.into_iter().map(|entry| {
            let txn::Entry { key, value, modified: seq, .. } = entry;
            ScanEntry { key, seq, value }
        });
        Ok(self.lookup(Slice { entries: entries.collect(), resume, looked }))
    }

    fn scan_versioned(&self, range: &SliceRange<'_>) -> Result<Lookup<VersionedSlice>, ReadFault> {
        self.check(range.at)?;
        Ok(self.lookup(self.slice(range).0))
    }

    fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault> {
        let count = |slice: Slice| CountSlice { keys: slice.entries.len(), resume: slice.resume };
        Ok(self.scan(range)?.map(count))
    }

    fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault> {
        let last = self.content.last_seq;
        let oldest = self.history.unwrap_or_else(|| last.next());
        let oldest = oldest.max(self.content.oldest_readable.next());
        if of.from < oldest {
            return Err(ReadFault::SnapshotTooOld { at: of.from, oldest });
        }
        let mut through = of.through.min(last).max(of.from.prev());
        let wanted =
            self.all_changes().into_iter().filter(|c| (of.from..=through).contains(&c.seq));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_cached_key(|change| (change.seq, self.position(change)));
        let mut changes: Vec<_> =
            wanted.into_iter().filter_map(|c| c.within(of.start, of.end)).collect();
        let mut bytes = 0;
        let too_much = changes.iter().find(|change| {
            bytes += change.size();
            bytes > of.max_bytes && change.seq > changes[0].seq
        });
        if let Some(too_much) = too_much {
            through = too_much.seq.prev();
            changes.retain(|change| change.seq <= through);
        }
        Ok(self.lookup(Changes { changes, through }))
    }

    fn estimate_read(&self, _extent: ReadExtent<'_>, _at: SequenceNumber) -> usize {
        ReadExtent::ENTRY_BYTES
    }
}

impl Prefetcher for MapMachine {
    fn may_read_disk(&self) -> bool {
        true
    }

    fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<Job> {
        let on_disk = keys.iter().filter_map(|ahead| match self.get_seq(&ahead.key) {
            Ok(SeqLookup::Disk(read)) => Some(read),
            _ => None,
        });
        let reads: Vec<_> = on_disk.collect();
        let is_needed = !reads.is_empty();
        let job: Job = Box::new(|| {
            reads.into_iter().for_each(|read| drop(read.run()));
            Box::new(())
        });
        is_needed.then_some(job)
    }

    fn keep_read_ahead(&mut self, _found: JobOutput) {}
}

impl Retention for MapMachine {
    fn snapshot(&mut self) -> SequenceNumber {
        *self.retention.entry(self.content.last_seq).or_default() += 1;
        self.content.last_seq
    }

    fn snapshot_at(&mut self, seq: SequenceNumber) -> bool {
        let is_whole = self.check(seq).is_ok();
        if is_whole {
            *self.retention.entry(seq).or_default() += 1;
        }
        is_whole
    }

    fn release_snapshot(&mut self, seq: SequenceNumber) {
        let holds = self.retention.get_mut(&seq).expect("released as often as taken");
        *holds -= 1;
        if *holds == 0 {
            self.retention.remove(&seq);
            self.drop_unheld_versions();
        }
    }

    fn keep_history(&mut self, floor: Option<SequenceNumber>) {
        if floor != self.history {
            self.history = floor;
            self.drop_unheld_versions();
        }
    }

    fn keep_only(&mut self, _range: &KeyRange) {}

    fn free(&mut self, _lost: &KeyRange) {}

    fn sample_history(&self, _budget_bytes: u64) -> Option<DiskRead<SequenceNumber>> {
        None
    }
}

impl Writer for MapMachine {
    fn apply(
        &mut self,
        index: LogIndex,
        term: Term,
        user: Option<BatchRef<'_>>,
        internal: &[InternalOp],
    ) -> Applied {
        self.apply_batch((index, term), user, &[], internal)
    }

    fn apply_with_tombstones(
        &mut self,
        index: LogIndex,
        term: Term,
        user: BatchRef<'_>,
        tombstones: &Tombstones,
        internal: &[InternalOp],
    ) -> Applied {
        self.apply_batch((index, term), Some(user), tombstones, internal)
    }

    fn apply_txn(
        &mut self,
        index: LogIndex,
        term: Term,
        changes: &[(Vec<u8>, txn::Change)],
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_txn(index, term);
        self.change_together(changes, &[], internal)
    }

    fn apply_plan(
        &mut self,
        index: LogIndex,
        term: Term,
        plan: &txn::Plan,
        internal: &[InternalOp],
    ) -> Applied {
        self.begin_txn(index, term);
        self.change_together(&plan.changes, &plan.ranges, internal)
    }

    fn continue_entry(&mut self, deleted: &[Bytes], internal: &[InternalOp]) {
        let changes = Vec::from_iter(deleted.iter().map(|key| (key.to_vec(), txn::Change::Delete)));
        self.change_together(&changes, &[], internal);
    }

    fn skip_seqs(&mut self, last: SequenceNumber) {
        assert!(last >= self.content.last_seq, "{last}");
        self.content.last_seq = last;
    }

    fn number_keys_only(&mut self) {
        self.numbers_keys_only = true;
    }

    fn version_puts(&mut self) {
        self.versions_puts = true;
    }
}

impl Transfer for MapMachine {
    fn file_snapshot(
        &mut self,
        membership: (LogIndex, Membership),
    ) -> Option<Box<dyn SnapshotSource>> {
        let (index, term) = self.durable.applied;
        if index == LogIndex::ZERO {
            return None;
        }
        let (body, stream) = self.durable.encode();
        let meta = SnapshotMeta { index, term, membership, bytes: stream.len() as u64, body };
        Some(Box::new(MapSource { meta: Arc::new(meta), stream }))
    }

    fn snapshot_bytes(&self) -> u64 {
        0
    }

    fn unflushed_snapshot(
        &self,
        _through: LogIndex,
        _membership: (LogIndex, Membership),
    ) -> Option<DiskRead<Box<dyn SnapshotSource>>> {
        None
    }

    fn begin_install(&mut self, meta: &Arc<SnapshotMeta>) -> Result<Box<dyn SnapshotSink>, String> {
        if self.lanes.is_none() {
            return Err("this machine has no lanes to install a snapshot in".to_owned());
        }
        self.refuses(meta).map_or_else(
            || {
                let sink = MapSink { meta: Arc::clone(meta), stream: Vec::new() };
                Ok(Box::new(sink) as Box<dyn SnapshotSink>)
            },
            Err,
        )
    }

    fn install(&mut self, sink: Box<dyn SnapshotSink>) {
        assert!(self.installing.is_none(), "one install at a time");
        let sink = sink.into_any().downcast::<MapSink>().expect("a sink that this machine made");
        let MapSink { meta, stream } = *sink;
        let refusal = self.refuses(&meta);
        let described = Arc::clone(&meta);
        let job = self.submit(Lane::Flush, move || {
            let received = refusal.map_or_else(|| receive(&described, &stream).map(Box::new), Err);
            MapOutput::Received(received)
        });
        self.installing = Some((job, meta));
    }
}

impl Files for MapMachine {
    fn checkpoint(&mut self, _: PathBuf, _: Origin) -> Option<CheckpointWork> {
        None
    }

    fn pin_tables(&self) -> Option<PinnedTables> {
        None
    }

    fn compact(&mut self, _: &[u8], _: &[u8]) -> bool {
        false
    }

    fn scrub(&mut self, _: PathBuf) -> Option<Scrub> {
        None
    }

    fn tables(&self) -> Vec<u64> {
        Vec::new()
    }
}

impl Background for MapMachine {
    fn freeze(&mut self) {}

    fn maintain(&mut self, _now: Nanos, log_is_large: bool) {
        let idle = self.flushing.is_none() && self.installing.is_none();
        let wanted = log_is_large && self.content.applied != self.durable.applied;
        if idle && wanted && self.lanes.is_some() {
            let content = Arc::new(self.content.clone());
            let job = self.submit(Lane::Flush, move || MapOutput::Flushed(content));
            self.flushing = Some(job);
        }
    }

    fn job_done(&mut self, done: Completion) -> Result<MachineOutcome, MachineError> {
        if self.flushing.take_if(|job| *job == done.id).is_some() {
            let ns = done.finished_at.since(done.submitted_at);
            let Ok(output) = done.output.downcast::<MapOutput>() else { unreachable!("its job") };
            let MapOutput::Flushed(content) = *output else { unreachable!("its job") };
            let index = content.applied.0;
            self.durable = content;
            return Ok(MachineOutcome::Flushed { index, table: None, ns });
        }
        if let Some((_, meta)) = self.installing.take_if(|(job, _)| *job == done.id) {
            let Ok(output) = done.output.downcast::<MapOutput>() else { unreachable!("its job") };
            let MapOutput::Received(received) = *output else { unreachable!("its job") };
            return Ok(match received {
                Ok(content) => self.installed(&meta, *content),
                Err(reason) => MachineOutcome::InstallFailed { reason },
            });
        }
        Ok(MachineOutcome::NotMine(done))
    }

    fn take_frozen(&mut self) -> Option<FrozenSize> {
        None
    }

    fn take_compacted(&mut self) -> Option<Compacted> {
        None
    }
}

impl Tunable for MapMachine {
    fn set_cache_bytes(&mut self, _: u64) {}

    fn set_memtable_bytes(&mut self, _bytes: usize) {}

    fn set_max_open_tables(&mut self, _most: usize) {}

    fn write_dense_tables(&mut self, _is_dense: bool) {}

    fn compress_dense_tables(&mut self) {}

    fn write_sections(&mut self, _has_sections: bool) {}

    fn set_short_of_space(&mut self, _is_short: bool) {}
}

impl Inspect for MapMachine {
    fn internal_rows(&self) -> Result<Vec<(Vec<u8>, Bytes)>, ReadFault> {
        let range = self
            .content
            .versions
            .range::<[u8], _>((Bound::Excluded(ORDER), Bound::Excluded(RESERVED_KEY_END)))
            .filter(|(key, _)| !key.starts_with(LINKS_START));
        let newest = range.filter_map(|(key, versions)| {
            Some((key.to_vec(), versions.last()?.1.as_ref()?.value.clone()))
        });
        Ok(newest.collect())
    }

    fn memory_bytes(&self) -> u64 {
        let values =
            self.content.versions.values().flatten().filter_map(|(_, value)| value.as_ref());
        values.map(|stored| stored.value.len() as u64).sum()
    }

    fn stats(&self) -> serde_json::Value {
        serde_json::json!({ "keys": self.content.versions.len(), "holds": self.holds() })
    }

    fn engine_stats(&self) -> Option<EngineStats> {
        None
    }

    fn space(&self) -> Space {
        Space::default()
    }

    fn key_counts(&self) -> KeyCounts {
        KeyCounts::default()
    }

    fn usage(&self, _from: UsageCursor, _end: Option<Vec<u8>>) -> DiskRead<UsagePage> {
        Box::new(|| Err(ReadFault::Failed("this node cannot measure its keys".into())))
    }
}

/// Checks a stream against its description.
fn receive(meta: &SnapshotMeta, stream: &[u8]) -> Result<Content, String> {
    if stream.len() as u64 != meta.bytes {
        return Err(format!(
            "the stream is not complete: {} of {} bytes",
            stream.len(),
            meta.bytes
        ));
    }
    let (content, crc) = Content::decode_body(&meta.body).ok_or("not a description")?;
    let found = checksum::crc32c(stream);
    if crc != found {
        return Err(format!("the stream has crc32c {found:08x}, its description says {crc:08x}"));
    }
    content.decode_stream(stream).ok_or_else(|| "the stream is not one of versions".to_owned())
}
