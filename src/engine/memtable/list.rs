//! The engine's write path: [`MemtableList`] applies log entries and assigns their sequence
//! numbers.
//!
//! Every write is inserted into the *active* memtable, a sorted table in memory. A full memtable is
//! *frozen*: it becomes immutable, and an empty one takes its place. Frozen memtables still serve
//! reads while a background job flushes them to sstables, oldest first.
//!
//! ```text
//!  log entry ─apply─▶ active memtable ─freeze─▶ queue of frozen memtables ─flush─▶ sstables
//! ```
//!
//! A crash loses all memtables. The engine's owner rebuilds them by replaying its log after the
//! last flushed entry.
//!
//! Besides user keys, memtables hold internal *rows*, such as sessions and members. Their keys
//! start with a reserved prefix.
//!
//! Invariants:
//! - Entries are applied in log order.
//! - A memtable is frozen only between two entries, so each flush contains whole entries.

use crate::jobs::Jobs;
use crate::manifest::edit::{RangeDelete, VersionEdit};
use crate::manifest::state::State;
use crate::memtable::Memtable;
use crate::range_delete::{LiveRangeDeletes, RangeDeletes};
use crate::read::changes;
use crate::{Applied, EngineStats, FrozenSize};
use beachdb_base::batch::{BatchRef, Op, Tombstones};
use beachdb_base::internal_key::ValueKind;
use beachdb_base::limits::{MAX_FROZEN_MEMTABLES, MAX_GROUP_BYTES, MAX_RANGE_DELETES};
use beachdb_base::txn::{Change as TxnChange, DeletedRange};
use beachdb_base::usage::KeyCounts;
use beachdb_base::{InternalOp, KeyVersion, LogIndex, SequenceNumber, Term};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// The limit of an extended memtable. Its arena cannot overflow at this size.
const MAX_EXTENDED_BYTES: usize = 128 << 20;
/// The most entries that extend it at once. The owner's thread copies them.
const MAX_EXTENSION_ENTRIES: usize = 100_000;

pub(crate) struct Frozen {
    pub memtable: Arc<Memtable>,
    /// The last entry applied before the freeze.
    pub applied: (LogIndex, Term),
    /// The last sequence number before the freeze.
    pub last_seq: SequenceNumber,
}

impl Frozen {
    /// The edit of its flush, without the sstable.
    pub fn edit(&self) -> VersionEdit {
        let deletes = self.memtable.range_deletes().iter();
        VersionEdit {
            applied: Some(self.applied),
            last_seq: Some(self.last_seq),
            range_deletes: deletes.map(|delete| RangeDelete::clone(delete)).collect(),
            ..VersionEdit::default()
        }
    }
}

/// The part of the engine that is not flushed.
#[derive(Default)]
pub(crate) struct MemtableList {
    active: Memtable,
    frozen: VecDeque<Frozen>,
    /// Flushed memtables with their bytes. Readers may still hold them.
    flushed: Vec<(Weak<Memtable>, u64)>,
    /// The size at which the active memtable is full.
    pub max_bytes: usize,
    pub numbers_rows: bool,
    /// Whether a plain put stores its [version](KeyVersion::plain).
    pub versions_puts: bool,
    /// The header of the version that is being stored. The allocation is reused.
    header: Vec<u8>,
    applied: (LogIndex, Term),
    last_seq: SequenceNumber,
    generation: u64,
    /// The number of frozen memtables that had entries, and the size of the last one.
    freezes: (u64, FrozenSize),
    /// Key and value bytes of the applied operations. Replayed ones count, because their sstables
    /// are written again.
    user_bytes: u64,
    /// The puts and the tombstones among them.
    puts: u64,
    deletes: u64,
}

impl MemtableList {
    pub fn new(&State { applied, last_seq, .. }: &State, max_bytes: usize) -> Self {
        Self { applied, last_seq, max_bytes, numbers_rows: true, ..Self::default() }
    }

    pub const fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    pub const fn last_seq(&self) -> SequenceNumber {
        self.last_seq
    }

    pub const fn active(&self) -> &Memtable {
        &self.active
    }

    /// The frozen memtables, oldest first.
    pub const fn frozen(&self) -> &VecDeque<Frozen> {
        &self.frozen
    }

    /// Changes with each freeze of the active memtable.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The number of non-empty memtables frozen so far, and the size of the last one.
    pub const fn freezes(&self) -> (u64, FrozenSize) {
        self.freezes
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &Memtable> {
        let frozen = self.frozen.iter().rev().map(|frozen| &*frozen.memtable);
        std::iter::once(&self.active).chain(frozen).filter(|memtable| !memtable.is_empty())
    }

    /// Whether the active memtable must be frozen before the next entry.
    pub fn active_is_full(&self) -> bool {
        // The number of live range deletes is limited, and only flushed ones can be forgotten.
        if self.active.range_deletes().len() >= MAX_RANGE_DELETES / 4 {
            return true;
        }

        if self.active.is_empty() {
            return false;
        }
        self.active.memory_bytes() >= self.max_bytes || self.active.is_at_capacity()
    }

    /// Whether flushes are so far behind that the owner should stop accepting writes.
    pub fn are_full(&self) -> bool {
        // One entry may be much larger than a memtable, so their bytes count, too.
        let most_bytes = self.max_bytes.saturating_mul(MAX_FROZEN_MEMTABLES).max(MAX_GROUP_BYTES);
        self.active_is_full()
            && (self.frozen.len() >= MAX_FROZEN_MEMTABLES
                || self.frozen_bytes() >= most_bytes as u64)
    }

    /// The number of memtables. The active one counts by its used fraction.
    pub fn fill(&self) -> f64 {
        let active = self.active.memory_bytes() as f64 / self.max_bytes.max(1) as f64;
        self.frozen.len() as f64 + active.min(1.0)
    }

    pub fn frozen_bytes(&self) -> u64 {
        self.frozen.iter().map(|frozen| frozen.memtable.memory_bytes() as u64).sum()
    }

    /// Begins the next entry, in a new memtable if the active one is full.
    pub fn begin_entry(&mut self, index: LogIndex, term: Term, flushed: &State) {
        assert!(
            index > self.applied.0,
            "entry {index} is applied out of order, after entry {}",
            self.applied.0
        );

        if self.active_is_full() {
            self.freeze(flushed);
        }
        self.applied = (index, term);
    }

    /// Applies a batch, each operation under its own sequence number, and then the changes of
    /// internal rows. Returns the sequence numbers of the batch.
    #[inline]
    pub fn apply(
        &mut self,
        deletes: &mut LiveRangeDeletes,
        user: Option<BatchRef<'_>>,
        tombstones: &Tombstones,
        internal: &[InternalOp],
    ) -> Applied {
        let first_seq = self.last_seq.next();
        let mut tombstones = tombstones.iter();
        for op in user.iter().flat_map(BatchRef::ops) {
            self.last_seq = self.last_seq.next();
            match op {
                // `planted!` marks a bug that tests must find. It is false in normal builds.
                _ if beachdb_base::planted!(TornBatch)
                    && self.last_seq > first_seq
                    && self.active_is_full() => {}
                Op::Put { key, value } => self.put(key, value),
                Op::Delete { key } => self.delete(key),
                Op::DeleteRange { start, end } => match tombstones.next() {
                    Some(Some(keys)) => keys.iter().for_each(|key| self.delete(key)),
                    _ => self.delete_range(deletes, start, end),
                },
                Op::Txn(_) => panic!("the owner applies the changes of a transaction"),
                // These operations have no effect here: their changes are in `internal`. They give
                // their sequence number back unless rows are numbered.
                Op::NoOp
                | Op::Register
                | Op::Membership(_)
                | Op::Access(_)
                | Op::Floor(_)
                | Op::Lease(_)
                | Op::Keys(_) => {
                    if !self.numbers_rows {
                        self.last_seq.0 -= 1;
                    }
                }
            }
        }
        let applied = Applied { first_seq, last_seq: self.last_seq };

        // The rows enter the same memtable as the batch, so one flush makes both durable.
        for op in internal {
            if self.numbers_rows {
                self.last_seq.0 += 1;
            }
            self.set_row(op);
        }

        self.last_seq.0 += u64::from(beachdb_base::planted!(SequenceGap) && self.active_is_full());
        applied
    }

    /// Applies all changes of a transaction under one sequence number, so that a reader sees all of
    /// them or none.
    pub fn apply_together(
        &mut self,
        deletes: &mut LiveRangeDeletes,
        changes: &[(Vec<u8>, TxnChange)],
        ranges: &[DeletedRange],
        internal: &[InternalOp],
    ) -> Applied {
        // Take a sequence number only if something changes that needs one.
        let previous_seq = self.last_seq;
        let seq = previous_seq.next();
        let changes_keys = !changes.is_empty() || !ranges.is_empty();
        let numbers_rows = self.numbers_rows || beachdb_base::planted!(RowTakesRevision);
        if changes_keys || (numbers_rows && !internal.is_empty()) {
            self.last_seq = seq;
        }

        // The shared sequence number cannot order the changes, so each version's header records its
        // position in the transaction.
        let mut header = Vec::new();
        let positions = changes::positions(changes, ranges);
        for ((key, change), position) in changes.iter().zip(positions) {
            self.user_bytes += key.len() as u64;
            header.clear();
            match change {
                TxnChange::Put { value, before, lease } => {
                    self.user_bytes += value.len() as u64;
                    KeyVersion::next(*before, seq, *lease).encode(position, &mut header);
                    self.active.insert_parts(key, seq, ValueKind::Versioned, &header, value);
                    self.count_put(before.is_none());
                }
                TxnChange::Delete => {
                    beachdb_base::key_version::encode_position(position, &mut header);
                    self.active.insert(key, seq, ValueKind::Delete, &header);
                    self.count_delete();
                }
            }
        }

        for range in ranges {
            self.user_bytes += range.start.len() as u64;
            self.delete_range(deletes, &range.start, &range.end);
        }
        for op in internal {
            self.set_row(op);
        }

        // If no user key changed, the returned range is empty.
        let last_seq = if changes_keys { seq } else { previous_seq };
        Applied { first_seq: seq, last_seq }
    }

    /// Like [`MemtableList::apply_together`], for deletes of ascending keys.
    pub fn delete_together(&mut self, keys: &[bytes::Bytes], internal: &[InternalOp]) {
        let numbers_rows = self.numbers_rows || beachdb_base::planted!(RowTakesRevision);
        if !keys.is_empty() || (numbers_rows && !internal.is_empty()) {
            self.last_seq = self.last_seq.next();
        }
        keys.iter().for_each(|key| self.delete(key));
        internal.iter().for_each(|op| self.set_row(op));
    }

    #[inline]
    fn put(&mut self, key: &[u8], value: &[u8]) {
        let seq = self.last_seq;
        self.user_bytes += (key.len() + value.len()) as u64;
        if self.versions_puts {
            self.header.clear();
            KeyVersion::plain(seq).encode(0, &mut self.header);
            self.active.insert_parts(key, seq, ValueKind::Versioned, &self.header, value);
        } else {
            self.active.insert(key, seq, ValueKind::Put, value);
        }
        self.count_put(true);
    }

    /// Older versions may be in immutable sstables, so a tombstone hides them.
    fn delete(&mut self, key: &[u8]) {
        self.user_bytes += key.len() as u64;
        self.active.insert(key, self.last_seq, ValueKind::Delete, &[]);
        self.count_delete();
    }

    /// A batch does not read its keys, so its puts count as new ones.
    fn count_put(&mut self, is_new: bool) {
        self.puts += 1;
        self.active.added_keys += i64::from(is_new);
    }

    const fn count_delete(&mut self) {
        self.deletes += 1;
        self.active.added_keys -= 1;
    }

    /// Adds the unflushed changes to the number of keys in the sstables.
    pub fn key_counts(&self, flushed_keys: u64) -> KeyCounts {
        let added = self.newest_first().map(|memtable| memtable.added_keys).sum();
        let keys = flushed_keys.saturating_add_signed(added);
        KeyCounts { keys, puts: self.puts, deletes: self.deletes }
    }

    /// Changes a row under the reserved prefix, with the last sequence number.
    fn set_row(&mut self, op: &InternalOp) {
        let (kind, value) = match op.value() {
            Some(value) => (ValueKind::Put, &value[..]),
            None => (ValueKind::Delete, &[][..]),
        };
        self.active.replace(op.key(), self.last_seq, kind, value);
    }

    fn delete_range(&mut self, deletes: &mut LiveRangeDeletes, start: &[u8], end: &[u8]) {
        let seq = self.last_seq.0;
        let delete = Arc::new(RangeDelete { seq, start: start.to_vec(), end: end.to_vec() });

        // The memtable carries the range delete to its flush. Reads find it in `deletes`.
        self.active.delete_range(Arc::clone(&delete));
        deletes.insert(delete);
    }

    /// Advances the last sequence number to `last` without a write.
    pub fn skip_seqs(&mut self, last: SequenceNumber) {
        let current = self.last_seq;
        assert!(last >= current, "sequence number {last} is below the current one, {current}");
        self.last_seq = last;
    }

    /// Freezes the active memtable, unless no entry was applied since the last freeze.
    pub fn freeze(&mut self, flushed: &State) {
        let applied_at_last_freeze = match self.frozen.back() {
            Some(newest) => newest.applied,
            None => flushed.applied,
        };
        if applied_at_last_freeze == self.applied {
            debug_assert!(self.active.is_empty());
            return;
        }

        let memtable = Arc::new(std::mem::take(&mut self.active));
        self.generation += 1;
        if !memtable.is_empty() {
            let bytes = memtable.memory_bytes() as u64;
            let size = FrozenSize { entries: memtable.len() as u64, bytes };
            self.freezes = (self.freezes.0 + 1, size);
        }

        // Queue even an empty memtable. Its flush records the applied index, which lets the owner
        // release the log.
        self.frozen.push_back(Frozen { memtable, applied: self.applied, last_seq: self.last_seq });
    }

    /// Moves later memtables into the oldest frozen one, whose flush has failed. The next attempt
    /// can then omit the values that they have deleted. Memtables with much live data stay apart,
    /// because the oldest may fit only without them. Does nothing while a reader holds the oldest.
    pub fn extend_oldest(&mut self, flushed: &State, deletes: &RangeDeletes, jobs: &Jobs) {
        let Some(Frozen { memtable: oldest, .. }) = self.frozen.front() else { return };
        let frozen = self.frozen.iter().skip(1).map(|it| (&*it.memtable, it.last_seq));
        let (later, ends): (Vec<_>, Vec<_>) = frozen.chain([(&self.active, self.last_seq)]).unzip();
        let most_bytes = self.max_bytes.saturating_mul(2).min(MAX_EXTENDED_BYTES);

        // A delete counts only if its own memtable moves, too.
        let may_move = |&count: &usize| {
            let (run, end) = (&later[..count], ends[count - 1]);
            let bytes: usize = run.iter().map(|it| it.memory_bytes()).sum();
            let mut live = (0..count).flat_map(|n| run[n].live_sizes(&run[n + 1..], deletes, end));
            Arc::strong_count(oldest) == 1
                && oldest.memory_bytes() + bytes <= most_bytes
                && run.iter().all(|it| it.len() <= MAX_EXTENSION_ENTRIES)
                && live.try_fold(oldest.payload_bytes() / 8, usize::checked_sub).is_some()
        };
        for _ in 0..(1..=later.len()).rfind(may_move).unwrap_or(0) {
            if self.frozen.len() == 1 {
                self.freeze(flushed);
            }
            let Some(next) = self.frozen.remove(1) else { return };
            let oldest = &mut self.frozen[0];
            Arc::get_mut(&mut oldest.memtable).expect("no reader holds it").absorb(&next.memtable);
            (oldest.applied, oldest.last_seq) = (next.applied, next.last_seq);
            jobs.release(move || drop(next));
        }
    }

    /// Frees the oldest frozen memtable, whose flush is durable.
    pub fn remove_oldest(&mut self, jobs: &Jobs) {
        let oldest = self.frozen.pop_front().expect("a flush has a frozen memtable");
        debug_assert!(oldest.applied.0 <= self.applied.0);
        debug_assert!(oldest.last_seq <= self.last_seq);

        let memtable = oldest.memtable;
        if !memtable.is_empty() {
            // Readers may keep the memtable alive. Track it, so that the statistics count it.
            self.flushed.retain(|(memtable, _)| memtable.strong_count() > 0);
            self.flushed.push((Arc::downgrade(&memtable), memtable.memory_bytes() as u64));

            // Freeing a large memtable takes time, so a job does it.
            jobs.release(move || drop(memtable));
        }
    }

    /// Frees all memtables, and continues after an installed snapshot.
    pub fn reset(&mut self, jobs: &Jobs, snapshot: &State) {
        let memtables = (std::mem::take(&mut self.active), std::mem::take(&mut self.frozen));
        jobs.release(move || drop(memtables));

        self.applied = snapshot.applied;
        self.last_seq = snapshot.last_seq;
    }

    pub fn report(&self, stats: &mut EngineStats) {
        stats.applied_index = self.applied.0.0;
        stats.applied_term = self.applied.1.0;
        stats.last_seq = self.last_seq.0;
        stats.user_bytes = self.user_bytes;

        stats.memtable_entries = self.active.len() as u64;
        stats.memtable_bytes = self.active.memory_bytes() as u64;
        stats.frozen_memtables = self.frozen.len() as u64;
        stats.frozen_bytes = self.frozen_bytes();

        for (_, bytes) in self.flushed.iter().filter(|(memtable, _)| memtable.strong_count() > 0) {
            stats.held_memtables += 1;
            stats.held_memtable_bytes += bytes;
        }
    }
}
