//! [`Memtables`]: applies log entries to the active memtable, assigns their sequence numbers, and
//! keeps the frozen memtables until their flush.
//!
//! Invariant: a memtable is frozen only between two entries, so each flush contains whole entries.

use crate::edit::{RangeDelete, State};
use crate::jobs::Jobs;
use crate::memtable::Memtable;
use crate::range_delete::LiveRangeDeletes;
use crate::{Applied, EngineStats, FrozenSize, changes};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::internal_key::ValueKind;
use beachdb_base::limits::{MAX_FROZEN_MEMTABLES, MAX_RANGE_DELETES};
use beachdb_base::txn::{Change as TxnChange, DeletedRange};
use beachdb_base::{InternalOp, KeyVersion, LogIndex, SequenceNumber, Term};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// A memtable that waits for its flush.
pub(crate) struct Frozen {
    pub memtable: Arc<Memtable>,
    /// The last entry applied before the freeze.
    pub applied: (LogIndex, Term),
    /// The last sequence number before the freeze.
    pub last_seq: SequenceNumber,
}

/// The part of the engine that is not flushed.
#[derive(Default)]
pub(crate) struct Memtables {
    active: Memtable,
    frozen: VecDeque<Frozen>,
    /// Flushed memtables with their bytes. Readers may still hold them.
    flushed: Vec<(Weak<Memtable>, u64)>,
    /// The size at which the active memtable is full.
    pub max_bytes: usize,
    /// Whether internal operations and rows take sequence numbers.
    pub numbers_rows: bool,
    applied: (LogIndex, Term),
    last_seq: SequenceNumber,
    generation: u64,
    /// The number of frozen memtables that had entries, and the size of the last one.
    freezes: (u64, FrozenSize),
    /// Key and value bytes of the applied operations. Replayed ones count, because their sstables
    /// are written again.
    user_bytes: u64,
}

impl Memtables {
    /// Empty memtables that continue after the flushed state.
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

    pub const fn freezes(&self) -> (u64, FrozenSize) {
        self.freezes
    }

    /// The memtables that have entries, the newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = &Memtable> {
        let frozen = self.frozen.iter().rev().map(|frozen| &*frozen.memtable);
        std::iter::once(&self.active).chain(frozen).filter(|memtable| !memtable.is_empty())
    }

    pub fn active_is_full(&self) -> bool {
        // Only flushed range deletes can be forgotten.
        if self.active.range_deletes().len() >= MAX_RANGE_DELETES / 4 {
            return true;
        }
        !self.active.is_empty()
            && (self.active.memory_bytes() >= self.max_bytes || !self.active.has_room())
    }

    pub fn are_full(&self) -> bool {
        self.frozen.len() >= MAX_FROZEN_MEMTABLES && self.active_is_full()
    }

    /// The number of memtables. The active one counts by its used fraction.
    pub fn fill(&self) -> f64 {
        let active = self.active.memory_bytes() as f64 / self.max_bytes.max(1) as f64;
        self.frozen.len() as f64 + active.min(1.0)
    }

    pub fn frozen_bytes(&self) -> u64 {
        self.frozen.iter().map(|f| f.memtable.memory_bytes() as u64).sum()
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

    /// Applies each operation under its own sequence number.
    #[inline]
    pub fn apply(
        &mut self,
        deletes: &mut LiveRangeDeletes,
        user: Option<BatchRef<'_>>,
        internal: &[InternalOp],
    ) -> Applied {
        let first_seq = self.last_seq.next();
        for op in user.iter().flat_map(BatchRef::ops) {
            self.last_seq = self.last_seq.next();
            match op {
                _ if beachdb_base::planted!(TornBatch)
                    && self.last_seq > first_seq
                    && self.active_is_full() => {}
                Op::Put { key, value } => {
                    self.user_bytes += (key.len() + value.len()) as u64;
                    self.active.insert(key, self.last_seq, ValueKind::Put, value);
                }
                Op::Delete { key } => {
                    self.user_bytes += key.len() as u64;
                    self.active.insert(key, self.last_seq, ValueKind::Delete, &[]);
                }
                Op::DeleteRange { start, end } => self.delete_range(deletes, start, end),
                Op::Txn(_) => panic!("the owner applies the changes of a transaction"),
                // The changes of these operations are in `internal`.
                Op::NoOp
                | Op::Register
                | Op::Membership(_)
                | Op::Access(_)
                | Op::Floor(_)
                | Op::Lease(_)
                | Op::Keys(_) => self.last_seq.0 -= u64::from(!self.numbers_rows),
            }
        }
        let applied = Applied { first_seq, last_seq: self.last_seq };

        for op in internal {
            self.last_seq.0 += u64::from(self.numbers_rows);
            self.set_row(op);
        }
        self.last_seq.0 += u64::from(beachdb_base::planted!(SequenceGap) && self.active_is_full());
        applied
    }

    /// Makes all changes under one sequence number.
    pub fn apply_together(
        &mut self,
        deletes: &mut LiveRangeDeletes,
        changes: &[(Vec<u8>, TxnChange)],
        ranges: &[DeletedRange],
        internal: &[InternalOp],
    ) -> Applied {
        let before = self.last_seq;
        let seq = before.next();
        let changes_keys = !changes.is_empty() || !ranges.is_empty();
        let numbers_rows = self.numbers_rows || beachdb_base::planted!(RowTakesRevision);
        if changes_keys || numbers_rows && !internal.is_empty() {
            self.last_seq = seq;
        }

        let mut stored = Vec::new();
        for ((key, change), position) in changes.iter().zip(changes::positions(changes, ranges)) {
            self.user_bytes += key.len() as u64;
            stored.clear();
            match change {
                TxnChange::Put { value, before, lease } => {
                    self.user_bytes += value.len() as u64;
                    KeyVersion::next(*before, seq, *lease).encode(position, &mut stored);
                    self.active.insert_parts(key, seq, ValueKind::Versioned, &stored, value);
                }
                TxnChange::Delete => {
                    beachdb_base::key_version::encode_position(position, &mut stored);
                    self.active.insert(key, seq, ValueKind::Delete, &stored);
                }
            }
        }

        for range in ranges {
            self.user_bytes += range.start.len() as u64;
            self.delete_range(deletes, &range.start, &range.end);
        }
        internal.iter().for_each(|op| self.set_row(op));

        Applied { first_seq: seq, last_seq: if changes_keys { seq } else { before } }
    }

    /// Changes a row under the reserved prefix, with the last sequence number.
    fn set_row(&mut self, op: &InternalOp) {
        let (kind, value) = match op.value() {
            Some(value) => (ValueKind::Put, &value[..]),
            None => (ValueKind::Delete, &[][..]),
        };
        self.active.replace(op.key(), self.last_seq, kind, value);
    }

    /// Applies a range delete under the last sequence number.
    fn delete_range(&mut self, deletes: &mut LiveRangeDeletes, start: &[u8], end: &[u8]) {
        let seq = self.last_seq.0;
        let delete = Arc::new(RangeDelete { seq, start: start.to_vec(), end: end.to_vec() });
        self.active.delete_range(Arc::clone(&delete));
        deletes.insert(delete);
    }

    pub fn skip_seqs(&mut self, last: SequenceNumber) {
        let current = self.last_seq;
        assert!(last >= current, "sequence number {last} is below the current one, {current}");
        self.last_seq = last;
    }

    /// Freezes the active memtable, unless no entry was applied since the last freeze.
    pub fn freeze(&mut self, flushed: &State) {
        let last = self.frozen.back().map_or(flushed.applied, |frozen| frozen.applied);
        if last == self.applied {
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
        self.frozen.push_back(Frozen { memtable, applied: self.applied, last_seq: self.last_seq });
    }

    /// Frees the oldest frozen memtable, whose flush is durable.
    pub fn remove_oldest(&mut self, jobs: &Jobs) {
        let memtable = self.frozen.pop_front().expect("a flush has a frozen memtable").memtable;
        if !memtable.is_empty() {
            self.flushed.retain(|(memtable, _)| memtable.strong_count() > 0);
            self.flushed.push((Arc::downgrade(&memtable), memtable.memory_bytes() as u64));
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
