//! [`SmallRanges`]: finds the keys that get tombstones in place of a range delete.
//!
//! Only a limited number of range deletes can be live, and each one stays live until the history
//! floor has passed it. Many small ones would therefore cut the history short. Tombstones have no
//! such limit, so the leader marks a batch, and the apply step looks up the keys of its ranges.
//!
//! Invariants:
//! - Tombstones and a range delete give the same keys, versions, and sequence numbers.
//! - The entry and the state before it decide which ranges are small, so all replicas report the
//!   same changes to watches. There is one exception. A replica that cannot read a range keeps the
//!   range delete, because a delete must succeed over a damaged block.
//! - Nothing is applied while a job runs, so the job reads the state before the entry.

use crate::kv::Machine;
use crate::kv::{DiskRead, Lookup, ReadFault, SliceRange, VersionedSlice};
use crate::txn::key_slice;
use beachdb_base::batch::{BatchRef, Op};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};

/// The most keys of a small range.
const MAX_KEYS: usize = 1_000;
/// The most bytes of keys in all small ranges of an entry.
const MAX_BYTES: usize = 4 << 20;
/// A search that needs more slices has passed tens of thousands of deleted keys.
const COSTLY_SLICES: usize = 16;
/// The most ranges that [`CostlyRanges`] remembers.
const MAX_COSTLY: usize = 64;

/// The search for the entry that is applied next.
#[derive(Debug, Default)]
pub struct SmallRanges {
    /// The results for the first ranges of the entry.
    decided: Vec<Option<Vec<Bytes>>>,
    /// The bytes of their keys.
    bytes: usize,
    search: Option<Search>,
    /// Whether a search was costly.
    was_costly: bool,
    /// The last read that has failed.
    fault: Option<ReadFault>,
}

/// The part of a range that was read so far.
#[derive(Debug, Default)]
struct Search {
    /// The key at which to continue; `None` if the range is complete.
    next: Option<Vec<u8>>,
    /// Where the range continues after the reserved keys.
    behind: Option<Vec<u8>>,
    keys: BTreeSet<Bytes>,
    bytes: usize,
    slices: usize,
    has_failed: bool,
}

impl SmallRanges {
    /// The tombstones of a marked batch, or the read that is still needed. The caller passes its
    /// result to [`SmallRanges::add`], and tries again.
    pub fn tombstones(
        &mut self,
        machine: &Machine,
        batch: &BatchRef<'_>,
        costly: &mut CostlyRanges,
    ) -> Result<Vec<Option<Vec<Bytes>>>, DiskRead<VersionedSlice>> {
        for (position, start, end) in ranges_of(batch).skip(self.decided.len()) {
            let search = self.search(machine, start, end)?;
            if search.slices > COSTLY_SLICES {
                costly.add(start, end);
                self.was_costly = true;
            }

            let is_read = !search.has_failed && self.fits(search.keys.len(), search.bytes);
            let keys = is_read.then(|| keys_at(search.keys, batch, position, start, end));
            let keys = keys.filter(|keys| self.fits(keys.len(), key_bytes(keys)));
            self.bytes += key_bytes(keys.as_deref().unwrap_or_default());
            self.decided.push(keys);
        }
        self.bytes = 0;
        Ok(std::mem::take(&mut self.decided))
    }

    /// Reads a range until its end, or until it is known not to be small.
    fn search(
        &mut self,
        machine: &Machine,
        start: &[u8],
        end: &[u8],
    ) -> Result<Search, DiskRead<VersionedSlice>> {
        loop {
            let begin = || Search { next: Some(start.to_vec()), ..Search::default() };
            let mut search = self.search.take().unwrap_or_else(begin);
            let may_be_small = !search.has_failed && self.fits(search.keys.len(), search.bytes);
            let Some(next) = search.next.as_ref().filter(|_| may_be_small) else {
                return Ok(search);
            };

            let (range, behind) = key_slice(next, end, machine.last_seq());
            let limit = MAX_KEYS + 1 - search.keys.len();
            let cached = if search.slices == 0 { range.cached } else { 0 };
            let slice = machine.scan_versioned(&SliceRange { limit, cached, ..range });
            search.behind = behind;
            let is_long = search.slices > 1;
            self.search = Some(search);
            match slice {
                // Other events have their turn between the slices of a long search.
                Ok(Lookup::Ready(slice)) if is_long => return Err(Box::new(|| Ok(slice))),
                Ok(Lookup::Ready(slice)) => self.add(Ok(slice)),
                Ok(Lookup::Disk(read)) => return Err(read),
                Err(fault) => self.add(Err(fault)),
            }
        }
    }

    /// Takes the next slice of the range that is being searched.
    pub fn add(&mut self, slice: Result<VersionedSlice, ReadFault>) {
        let search = self.search.as_mut().expect("a slice was asked for");
        match slice {
            Ok(slice) => {
                search.slices += 1;
                search.next = slice.resume.or(search.behind.take());
                for entry in slice.entries {
                    search.bytes += entry.key.len();
                    search.keys.insert(entry.key);
                }
            }
            Err(fault) => {
                search.has_failed = true;
                self.fault = Some(fault);
            }
        }
    }

    /// Whether a search has needed many slices since the last call.
    pub const fn take_costly(&mut self) -> bool {
        std::mem::replace(&mut self.was_costly, false)
    }

    /// The fault that a search has met since the last call.
    pub const fn take_fault(&mut self) -> Option<ReadFault> {
        self.fault.take()
    }

    const fn fits(&self, keys: usize, bytes: usize) -> bool {
        keys <= MAX_KEYS && self.bytes + bytes <= MAX_BYTES
    }
}

/// The range deletes of a batch, each with its position among the operations.
fn ranges_of<'a>(batch: &BatchRef<'a>) -> impl Iterator<Item = (usize, &'a [u8], &'a [u8])> {
    batch.ops().enumerate().filter_map(|(position, op)| match op {
        Op::DeleteRange { start, end } => Some((position, start, end)),
        _ => None,
    })
}

/// The keys of a range after the operations before `position`. It had `keys` before the batch.
fn keys_at(
    mut keys: BTreeSet<Bytes>,
    batch: &BatchRef<'_>,
    position: usize,
    start: &[u8],
    end: &[u8],
) -> Vec<Bytes> {
    for op in batch.ops().take(position) {
        match op {
            Op::Put { key, .. } if contains(start, end, key) => {
                keys.insert(Bytes::copy_from_slice(key));
            }
            Op::Delete { key } => drop(keys.remove(key)),
            Op::DeleteRange { start, end } => keys.retain(|key| !contains(start, end, key)),
            _ => {}
        }
    }
    keys.into_iter().collect()
}

fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    start <= key && (end.is_empty() || key < end)
}

fn key_bytes(keys: &[Bytes]) -> usize {
    keys.iter().map(Bytes::len).sum()
}

/// The ranges in which a search has passed many deleted keys.
///
/// A queue deletes the same range again and again, and each search would pass all earlier
/// tombstones. So the leader leaves the next delete of such a range unmarked. Later searches skip
/// what this range delete covers.
#[derive(Debug, Default)]
pub struct CostlyRanges(VecDeque<(Vec<u8>, Vec<u8>)>);

impl CostlyRanges {
    fn add(&mut self, start: &[u8], end: &[u8]) {
        self.0.truncate(MAX_COSTLY - 1);
        self.0.push_front((start.to_vec(), end.to_vec()));
    }

    /// Whether the batch deletes one of these ranges again, which is then forgotten.
    pub fn take(&mut self, batch: &BatchRef<'_>) -> bool {
        let known = self.0.len();
        for (_, start, end) in ranges_of(batch) {
            let is_before_end =
                |other: &[u8]| end.is_empty() || (!other.is_empty() && other <= end);
            self.0.retain(|(first, last)| !(start <= first.as_slice() && is_before_end(last)));
        }
        self.0.len() < known
    }
}
