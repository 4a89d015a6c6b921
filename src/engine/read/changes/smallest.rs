//! [`Smallest`]: takes changes in any order, and keeps those with the smallest sequence numbers, up
//! to a size limit.
//!
//! ```text
//!  limit of 4      shown: 70 20 50 20 90      kept: 20 20 50 70        90 is not wanted any more
//!                  shown: 30                  kept: 20 20 30 50        nor is 70
//! ```
//!
//! Invariants:
//! - All changes of a sequence number are kept, or none.
//! - The kept changes fit the limit, unless they all have the same sequence number.

use crate::memtable::{EntryRef, MemIter, Memtable};
use crate::range_delete::RangeDelete;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::change::{Change, ChangeKind, Changes, ChangesOf};
use beachdb_base::{KeyVersion, SequenceNumber, key_version};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// A memtable with at most this many versions of the range is read in key order, which passes over
/// all other keys.
const FEW: usize = 256;

/// Collects the changes with the smallest sequence numbers, up to a size limit.
#[derive(Debug)]
pub struct Smallest {
    start: Vec<u8>,
    pub end: Option<Vec<u8>>,
    from: u64,
    /// The exclusive upper bound of the wanted sequence numbers.
    until: u64,
    pub max_bytes: usize,
    bytes: usize,
    /// By sequence number, [position](key_version::position), and key.
    kept: BTreeMap<(SequenceNumber, u32, Bytes), ChangeKind>,
}

impl Smallest {
    /// Creates a collector for the request `of`, up to and including `through`.
    pub fn new(of: &ChangesOf<'_>, through: SequenceNumber) -> Self {
        Self {
            start: of.start.to_vec(),
            end: of.end.map(<[u8]>::to_vec),
            from: of.from.0,
            until: through.0.max(of.from.0.saturating_sub(1)) + 1,
            max_bytes: of.max_bytes,
            bytes: 0,
            kept: BTreeMap::new(),
        }
    }

    /// Where to begin in a source that is in key order.
    pub fn first_key(&self) -> &[u8] {
        // No key is empty.
        if self.start.is_empty() { &[0] } else { &self.start }
    }

    /// Whether the key and all after it are outside the range.
    pub fn is_past_end(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_some_and(|end| key >= end)
    }

    /// Whether a source with this smallest sequence number may hold a wanted change.
    pub const fn wants(&self, smallest_seq: u64) -> bool {
        smallest_seq < self.until
    }

    pub const fn wanted(&self) -> Range<u64> {
        self.from..self.until
    }

    /// Ends the answer before `seq`, and drops the changes from there on.
    pub fn end_before(&mut self, seq: SequenceNumber) {
        self.until = self.until.min(seq.0);
        while self.largest().is_some_and(|largest| largest.0 >= self.until) {
            self.drop_last();
        }
    }

    /// Whether this version may be kept.
    pub fn takes(&self, key: &[u8], trailer: u64) -> bool {
        self.wanted().contains(&(trailer >> 8))
            && key >= self.start.as_slice()
            && !self.is_past_end(key)
            && !key.starts_with(RESERVED_KEY_PREFIX)
    }

    /// Offers a version, encoded as a memtable or an sstable stores it.
    pub fn add(&mut self, key: &[u8], trailer: u64, stored: &[u8]) {
        if !self.takes(key, trailer) {
            return;
        }
        let seq = trailer >> 8;
        let key = Bytes::copy_from_slice(key);
        let change = match KeyVersion::decode(trailer, stored) {
            Some((version, value)) => Change::put(key, version, Bytes::copy_from_slice(value)),
            None => Change { seq: SequenceNumber(seq), key, kind: ChangeKind::Delete },
        };
        self.keep(change, key_version::position(trailer, stored));
    }

    /// Offers a range delete, clipped to the requested range.
    pub fn add_range_delete(&mut self, delete: &RangeDelete, position: u32) {
        if !self.wanted().contains(&delete.seq) {
            return;
        }
        let change = Change {
            seq: SequenceNumber(delete.seq),
            key: Bytes::copy_from_slice(&delete.start),
            kind: ChangeKind::DeleteRange { end: Bytes::copy_from_slice(&delete.end) },
        };
        if let Some(change) = change.within(&self.start, self.end.as_deref()) {
            self.keep(change, position);
        }
    }

    /// Offers the versions of a memtable. It may stop after about the `most` oldest ones.
    pub fn add_memtable(&mut self, memtable: &Memtable, most: usize) {
        if let Some(few) = self.few_of(memtable) {
            few.into_iter().for_each(|entry| self.add(entry.key, entry.trailer, entry.value));
            return;
        }
        let mut last = 0;
        for (steps, entry) in memtable.since(SequenceNumber(self.from)).enumerate() {
            let seq = entry.trailer >> 8;
            if steps >= most && seq > last {
                self.end_before(SequenceNumber(seq));
            }
            if seq >= self.until {
                return;
            }
            last = seq;
            self.add(entry.key, entry.trailer, entry.value);
        }
    }

    /// The versions of the range in a memtable, if they are few.
    fn few_of<'a>(&self, memtable: &'a Memtable) -> Option<Vec<EntryRef<'a>>> {
        let mut iter = MemIter::new(memtable);
        iter.seek(self.first_key(), u64::MAX);
        let mut few = Vec::new();
        while let Some(entry) = iter.entry_ref().filter(|entry| !self.is_past_end(entry.key)) {
            if few.len() == FEW {
                return None;
            }
            few.push(entry);
            iter.next();
        }
        Some(few)
    }

    fn keep(&mut self, change: Change, position: u32) {
        self.bytes += change.size();
        let Change { seq, key, kind } = change;
        self.kept.insert((seq, position, key), kind);
        while self.bytes > self.max_bytes
            && let Some(largest) = self.largest()
            && self.kept.first_key_value().is_some_and(|((smallest, ..), _)| *smallest < largest)
        {
            self.drop_last();
            // The other changes with this sequence number are dropped too.
            self.end_before(match self.largest() {
                Some(left) if beachdb_base::planted!(SequenceNumberSplit) => left.next(),
                _ => largest,
            });
        }
    }

    fn largest(&self) -> Option<SequenceNumber> {
        self.kept.last_key_value().map(|((seq, ..), _)| *seq)
    }

    fn drop_last(&mut self) {
        if let Some(((seq, _, key), kind)) = self.kept.pop_last() {
            self.bytes -= Change { seq, key, kind }.size();
        }
    }

    /// Returns the kept changes in order, and the sequence number up to which they are complete.
    pub fn finish(self) -> Changes {
        let changes = self.kept.into_iter().map(|((seq, _, key), kind)| Change { seq, key, kind });
        Changes { changes: changes.collect(), through: SequenceNumber(self.until - 1) }
    }
}
