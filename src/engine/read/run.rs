//! A run: a bounded part of the active memtable as one reader sees it, copied, so that a job can
//! merge it with sstables while the memtable goes on changing.

use crate::memtable::{EntryRef, MemIter, Memtable};
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::{self, ValueKind, seek_trailer};
use beachdb_base::key_version::header_len;

/// The part of the memtable that a run takes.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits<'a> {
    pub start: &'a [u8],
    pub end: Option<&'a [u8]>,
    /// The reader's sequence number.
    pub seq: SequenceNumber,
    /// Most entries that are values.
    pub live: usize,
    /// Most key and value bytes; the first entry may exceed it alone.
    pub bytes: usize,
    pub keys_only: bool,
    /// Most keys.
    pub keys: usize,
    /// Whether to copy backwards from the end of the range.
    pub reverse: bool,
}

/// A copy of a bounded part of the active memtable. The newest version at or before the reader's
/// sequence number of each key, tombstones included.
#[derive(Debug, Default)]
pub struct Run {
    bytes: Vec<u8>,
    items: Vec<Item>,
    /// The items that are values.
    live: usize,
    /// The position in `items`. Seek before reading.
    at: usize,
    /// The number of visited keys whose newest version is too new for the reader.
    pub newer: usize,
    /// If the run has reached a limit: the first uncovered key, or in reverse the last covered key.
    pub bound: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    start: usize,
    key_len: usize,
    value_len: usize,
    trailer: u64,
}

impl Run {
    /// Copies the versions that the reader sees, up to the limits.
    pub fn copy(memtable: &Memtable, limits: RunLimits<'_>) -> Self {
        let mut run = Self::default();
        let iter = MemIter::new(memtable);
        if limits.reverse {
            run.bound = run.fill_back(iter, limits);
            run.items.reverse();
        } else {
            run.bound = run.fill(iter, limits);
        }
        run
    }

    fn fill(&mut self, mut iter: MemIter<&Memtable>, limits: RunLimits<'_>) -> Option<Vec<u8>> {
        let newest = seek_trailer(limits.seq);
        iter.seek(limits.start, newest);
        for step in 0.. {
            let entry = iter.entry_ref().filter(|e| limits.end.is_none_or(|end| e.key < end))?;
            if step >= limits.keys || self.is_full(entry, limits) {
                return Some(entry.key.to_vec());
            }
            if entry.trailer > newest {
                self.newer += 1;
                // If the key has no version that old, this moves to the next key.
                iter.seek(entry.key, newest);
                continue;
            }

            self.push(entry, limits.keys_only);
            iter.next_key();
        }
        unreachable!("the loop returns")
    }

    fn fill_back(&mut self, mut iter: MemIter<&Memtable>, limits: RunLimits) -> Option<Vec<u8>> {
        match limits.end {
            Some(end) => iter.seek_for_prev(end, u64::MAX),
            None => iter.seek_to_last(),
        }

        let mut last: &[u8] = &[];
        for step in 0.. {
            let oldest = iter.entry_ref().filter(|e| e.key >= limits.start)?;
            let visible = newest_back(&mut iter, oldest.key, seek_trailer(limits.seq));
            if step >= limits.keys || visible.is_some_and(|entry| self.is_full(entry, limits)) {
                return Some(last.to_vec());
            }

            last = oldest.key;
            match visible {
                Some(entry) => self.push(entry, limits.keys_only),
                None => self.newer += 1,
            }
        }
        unreachable!("the loop returns")
    }

    /// Whether `entry` does not fit any more.
    fn is_full(&self, entry: EntryRef<'_>, limits: RunLimits<'_>) -> bool {
        let size = entry.key.len() + if limits.keys_only { 0 } else { entry.value.len() };
        self.live >= limits.live
            || (!self.items.is_empty() && self.bytes.len() + size > limits.bytes)
    }

    fn push(&mut self, entry: EntryRef<'_>, keys_only: bool) {
        // The header of a versioned put tells the version of its key.
        let header = header_len(entry.trailer, entry.value);
        let value = if keys_only { &entry.value[..header] } else { entry.value };
        let (start, key_len) = (self.bytes.len(), entry.key.len());
        self.bytes.extend_from_slice(entry.key);
        self.bytes.extend_from_slice(value);
        self.items.push(Item { start, key_len, value_len: value.len(), trailer: entry.trailer });
        self.live += usize::from(entry.trailer as u8 != ValueKind::Delete as u8);
    }

    fn key_of(&self, item: &Item) -> (&[u8], u64) {
        (&self.bytes[item.start..][..item.key_len], item.trailer)
    }

    /// Moves to the first entry at or after (`key`, `trailer`).
    pub fn seek(&mut self, key: &[u8], trailer: u64) {
        let order = |item: &Item| internal_key::compare(self.key_of(item), (key, trailer));
        self.at = self.items.partition_point(|item| order(item).is_lt());
    }

    pub fn seek_to_last(&mut self) {
        self.at = self.items.len().saturating_sub(1);
    }

    /// Moves to the last entry at or before (`key`, `trailer`).
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) {
        let order = |item: &Item| internal_key::compare(self.key_of(item), (key, trailer));
        self.at = self.items.partition_point(|item| order(item).is_le());
        self.prev();
    }

    /// Moves to the previous entry; from the first one to no position.
    pub fn prev(&mut self) {
        self.at = self.at.checked_sub(1).unwrap_or(self.items.len());
    }

    /// Moves to the next entry. Does nothing at the end.
    pub fn next(&mut self) {
        self.at = (self.at + 1).min(self.items.len());
    }

    #[must_use]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        let item = self.items.get(self.at)?;
        let (key, rest) = self.bytes[item.start..].split_at(item.key_len);
        Some(EntryRef { key, trailer: item.trailer, value: &rest[..item.value_len] })
    }
}

/// Moves from the oldest version of `key` to the last entry of the previous key. Returns the newest
/// version whose trailer is at most `most`. It tries a few steps before it seeks.
fn newest_back<'a>(
    iter: &mut MemIter<&'a Memtable>,
    key: &[u8],
    most: u64,
) -> Option<EntryRef<'a>> {
    let mut visible = None;
    for _ in 0..4 {
        let Some(entry) = iter.entry_ref().filter(|e| e.key == key) else { return visible };
        if entry.trailer <= most {
            visible = Some(entry);
        }
        iter.prev();
    }

    iter.seek(key, most);
    let visible = iter.entry_ref().filter(|e| e.key == key);
    iter.seek_for_prev(key, u64::MAX);
    visible
}
