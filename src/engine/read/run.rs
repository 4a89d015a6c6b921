//! A run: a bounded part of the active memtable as one reader sees it, copied, so that a job can
//! merge it with sstables while the memtable goes on changing.

use crate::memtable::{EntryRef, MemIter, Memtable};
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::{self, ValueKind, seek_trailer};
use beachdb_base::key_version::header_len;
use std::cmp::Ordering;
use std::sync::Arc;

/// How much of the memtable a run takes.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    /// Most entries that are values.
    pub live: usize,
    /// Most key and value bytes; the first entry may exceed it alone.
    pub bytes: usize,
    /// Whether values are left out.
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
    /// The number of visited keys whose newest version is too new for the reader.
    newer: usize,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    start: usize,
    key_len: usize,
    value_len: usize,
    trailer: u64,
}

impl Run {
    /// Copies the versions in `start..end` that a reader at `seq` sees, up to the limits. If it
    /// reaches a limit, it also returns a key: the first uncovered key, or in reverse the last
    /// covered key.
    #[must_use]
    pub fn copy(
        memtable: &Memtable,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
        limits: RunLimits,
    ) -> (Self, Option<Vec<u8>>) {
        if limits.reverse {
            return Self::copy_back(memtable, start, end, seq, limits);
        }
        let mut run = Self::default();
        let mut live = 0;
        let mut iter = MemIter::new(memtable);
        iter.seek(start, seek_trailer(seq));
        for step in 0.. {
            let Some(entry) = iter.entry_ref().filter(|e| end.is_none_or(|end| e.key < end)) else {
                return (run, None);
            };
            if step >= limits.keys || run.is_full(live, entry, limits) {
                return (run, Some(entry.key.to_vec()));
            }
            if entry.trailer > seek_trailer(seq) {
                run.newer += 1;
                iter.seek(entry.key, seek_trailer(seq));
                // If the key has no version that old, the iterator is now at the next key.
                continue;
            }
            live += usize::from(is_put(entry));
            run.push(entry, limits.keys_only);
            iter.next_key();
        }
        unreachable!("the loop returns")
    }

    fn copy_back(
        memtable: &Memtable,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
        limits: RunLimits,
    ) -> (Self, Option<Vec<u8>>) {
        let mut run = Self::default();
        let mut live = 0;
        let mut iter = MemIter::new(memtable);
        match end {
            Some(end) => iter.seek_for_prev(end, u64::MAX),
            None => iter.seek_to_last(),
        }
        let mut last: &[u8] = &[];
        for step in 0.. {
            let Some(oldest) = iter.entry_ref().filter(|e| e.key >= start) else {
                run.items.reverse();
                return (run, None);
            };
            let visible = newest_back(&mut iter, oldest, seek_trailer(seq));
            let full = visible.is_some_and(|entry| run.is_full(live, entry, limits));
            if step >= limits.keys || full {
                run.items.reverse();
                return (run, Some(last.to_vec()));
            }
            last = oldest.key;
            if let Some(entry) = visible {
                live += usize::from(is_put(entry));
                run.push(entry, limits.keys_only);
            } else {
                run.newer += 1;
            }
        }
        unreachable!("the loop returns")
    }

    /// The number of visited keys whose newest version is too new for the reader.
    #[must_use]
    pub const fn newer(&self) -> usize {
        self.newer
    }

    /// Whether `entry` does not fit any more.
    fn is_full(&self, live: usize, entry: EntryRef<'_>, limits: RunLimits) -> bool {
        let size = entry.key.len() + if limits.keys_only { 0 } else { entry.value.len() };
        live >= limits.live || (!self.items.is_empty() && self.bytes.len() + size > limits.bytes)
    }

    fn push(&mut self, entry: EntryRef<'_>, keys_only: bool) {
        // The header of a versioned put tells the version of its key.
        let header = header_len(entry.trailer, entry.value);
        let value = if keys_only { &entry.value[..header] } else { entry.value };
        let item = Item {
            start: self.bytes.len(),
            key_len: entry.key.len(),
            value_len: value.len(),
            trailer: entry.trailer,
        };
        self.bytes.extend_from_slice(entry.key);
        self.bytes.extend_from_slice(value);
        self.items.push(item);
    }

    fn entry(&self, at: usize) -> Option<EntryRef<'_>> {
        let item = self.items.get(at)?;
        let (key, value) =
            self.bytes[item.start..][..item.key_len + item.value_len].split_at(item.key_len);
        Some(EntryRef { key, trailer: item.trailer, value })
    }
}

fn is_put(entry: EntryRef<'_>) -> bool {
    entry.trailer as u8 != ValueKind::Delete as u8
}

/// Moves from the oldest version of a key to the last entry of the previous key. Returns the newest
/// version whose trailer is at most `newest`. It tries a few steps before it seeks.
fn newest_back<'a>(
    iter: &mut MemIter<&'a Memtable>,
    oldest: EntryRef<'a>,
    newest: u64,
) -> Option<EntryRef<'a>> {
    let mut visible = None;
    for _ in 0..4 {
        let entry = iter.entry_ref().filter(|e| e.key == oldest.key);
        let Some(entry) = entry else { return visible };
        if entry.trailer <= newest {
            visible = Some(entry);
        }
        iter.prev();
    }
    iter.seek(oldest.key, newest);
    let visible = iter.entry_ref().filter(|e| e.key == oldest.key);
    iter.seek_for_prev(oldest.key, u64::MAX);
    visible
}

/// Walks a run in internal-key order, both ways.
#[derive(Debug)]
pub struct RunIter {
    run: Arc<Run>,
    at: usize,
}

impl RunIter {
    /// Creates an iterator that has no position until a seek.
    #[must_use]
    pub fn new(run: Arc<Run>) -> Self {
        let at = run.items.len();
        Self { run, at }
    }

    /// Moves to the first entry at or after (`key`, `trailer`).
    pub fn seek(&mut self, key: &[u8], trailer: u64) {
        let run = &self.run;
        self.at = run.items.partition_point(|item| {
            let own = (&run.bytes[item.start..][..item.key_len], item.trailer);
            internal_key::compare(own, (key, trailer)) == Ordering::Less
        });
    }

    /// Moves to the last entry.
    pub fn seek_to_last(&mut self) {
        let len = self.run.items.len();
        self.at = len.checked_sub(1).unwrap_or(len);
    }

    /// Moves to the last entry at or before (`key`, `trailer`).
    pub fn seek_for_prev(&mut self, key: &[u8], trailer: u64) {
        let run = &self.run;
        let through = run.items.partition_point(|item| {
            let own = (&run.bytes[item.start..][..item.key_len], item.trailer);
            internal_key::compare(own, (key, trailer)) != Ordering::Greater
        });
        self.at = through.checked_sub(1).unwrap_or(run.items.len());
    }

    /// Moves to the previous entry; from the first one to no position.
    pub fn prev(&mut self) {
        self.at = self.at.checked_sub(1).unwrap_or(self.run.items.len());
    }

    /// Moves to the next entry. Does nothing at the end.
    pub fn next(&mut self) {
        self.at = (self.at + 1).min(self.run.items.len());
    }

    /// The current entry, or `None` at the end.
    #[must_use]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.run.entry(self.at)
    }
}
