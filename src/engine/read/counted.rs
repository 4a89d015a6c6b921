//! [`CountedRanges`]: remembers how many keys the pieces of recently counted ranges have.
//!
//! etcd's API counts the whole range for each page. The index of an sstable helps only where no
//! other source overlaps it, and scattered inserts soon overlap every block. So a count records its
//! result in pieces, and the next count reads only the pieces that have changed:
//!
//! ```text
//!  pieces    [a ─ 128 ─)[d ─ 128 ─)[g ─ 128 ─)[k ─ 90 ─)
//!  put e     [a ─ 128 ─)           [g ─ 128 ─)[k ─ 90 ─)     the next count reads d..g
//! ```
//!
//! Writes do no work for this. A count first looks up their keys in the active memtable.
//!
//! Invariant: the pieces are disjoint. No key of a piece has changed after its sequence number, up
//! to `checked`.

use crate::context::Context;
use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A count ends a piece after this many steps.
pub(crate) const PIECE_STEPS: usize = 128;
/// A count stops for at least this many adjacent pieces, because each stop may cost another job.
const MIN_RUN: usize = 32;
/// After more changes, all pieces are forgotten. This bounds the work in the event loop.
const MAX_CHANGES: usize = 4_096;
/// The most memory for pieces, and again for those that are not checked yet.
const MAX_BYTES: usize = 2 << 20;

/// The number of keys from some start up to `end`, as of `seq`.
#[derive(Debug)]
struct Piece {
    end: Option<Vec<u8>>,
    keys: usize,
    seq: SequenceNumber,
}

impl Piece {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    fn ends_within(&self, end: Option<&[u8]>) -> bool {
        end.is_none_or(|end| !self.ends_after(end))
    }

    fn bytes(&self, start: &[u8]) -> usize {
        size_of::<(Vec<u8>, Self)>() + start.len() + self.end.as_ref().map_or(0, Vec::len)
    }
}

/// The next slice of a count.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The keys before `start`.
    pub known_keys: usize,
    /// Where the read begins; `None` if the whole range is known.
    pub start: Option<Vec<u8>>,
    /// The read stops here, because known pieces follow.
    pub stop: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
struct Pieces {
    by_start: BTreeMap<Vec<u8>, Piece>,
    bytes: usize,
    checked: SequenceNumber,
    /// The pieces that were recorded since the last plan.
    unchecked: Vec<(Vec<u8>, Piece)>,
    unchecked_bytes: usize,
}

/// Counts on any thread record their pieces here.
#[derive(Clone, Debug, Default)]
pub(crate) struct CountedRanges(Arc<Mutex<Pieces>>);

impl CountedRanges {
    /// Records the number of keys that a reader at `seq` found in `start..end`.
    pub fn record(&self, start: &[u8], end: Option<&[u8]>, keys: usize, seq: SequenceNumber) {
        let piece = Piece { end: end.map(<[u8]>::to_vec), keys, seq };
        let mut pieces = self.lock();
        if piece.ends_after(start) && pieces.unchecked_bytes < MAX_BYTES {
            pieces.unchecked_bytes += piece.bytes(start);
            pieces.unchecked.push((start.to_vec(), piece));
        }
    }

    /// Plans the first slice of a count. The range must have no reserved keys, because those change
    /// without a new sequence number.
    pub fn plan(
        &self,
        cx: &Context,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
    ) -> Plan {
        let mut pieces = self.lock();
        pieces.catch_up(cx);
        let inside = pieces.by_start.range::<[u8], _>((Included(start), Unbounded));
        let inside = inside.take_while(|(_, piece)| piece.ends_within(end));
        let mut usable = inside.filter(|(_, piece)| piece.seq <= seq).peekable();

        // 1. Add up the adjacent pieces at the start.
        let mut known_keys = 0;
        let mut next = Some(start);
        while let Some((_, piece)) = usable.next_if(|(start, _)| next == Some(start)) {
            known_keys += piece.keys;
            next = piece.end.as_deref();
        }
        let start = if next == end { None } else { next.map(<[u8]>::to_vec) };

        // 2. Find the next run of pieces that is long, or that completes the range.
        let mut run = Vec::new();
        for (piece_start, piece) in usable {
            if next != Some(piece_start) {
                run.clear();
            }
            run.push(piece_start);
            next = piece.end.as_deref();
            if run.len() == MIN_RUN || next == end {
                return Plan { known_keys, start, stop: Some(run[0].clone()) };
            }
        }
        Plan { known_keys, start, stop: None }
    }

    fn lock(&self) -> MutexGuard<'_, Pieces> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pieces {
    /// Adds the recorded pieces, and forgets all pieces in which a key has changed.
    fn catch_up(&mut self, cx: &Context) {
        // 1. Older pieces cannot be checked with the active memtable, or not quickly.
        let (active, last) = (cx.memtables.active(), cx.memtables.last_seq());
        let deleted = active.range_deletes().last().map_or(0, |delete| delete.seq);
        let oldest = cx.frozen_seq().0.max(deleted).max(last.0.saturating_sub(MAX_CHANGES as u64));
        if self.checked.0 < oldest || self.bytes > MAX_BYTES || self.by_start.is_empty() {
            self.clear(last);
        }

        self.unchecked_bytes = 0;
        for (start, piece) in std::mem::take(&mut self.unchecked) {
            if piece.seq.0 >= oldest {
                self.insert(start, piece);
            }
        }

        // 2. Check the others against the changes.
        let checked = std::mem::replace(&mut self.checked, last);
        if checked == last {
            return;
        }
        for (n, change) in active.since(checked.next()).enumerate() {
            if n == MAX_CHANGES {
                return self.clear(last);
            }
            if let Some((start, piece)) = self.around(change.key)
                && piece.seq.0 < change.trailer >> 8
            {
                self.remove(&start.clone());
            }
        }
    }

    fn around(&self, key: &[u8]) -> Option<(&Vec<u8>, &Piece)> {
        let before = self.by_start.range::<[u8], _>((Unbounded, Included(key))).next_back();
        before.filter(|(_, piece)| piece.ends_after(key))
    }

    /// Replaces the pieces that overlap the new one, unless one of them contains it.
    fn insert(&mut self, start: Vec<u8>, piece: Piece) {
        let first = match self.around(&start) {
            Some((_, old)) if piece.ends_within(old.end.as_deref()) => return,
            Some((first, _)) => first,
            None => &start,
        };
        let end = piece.end.as_ref().map_or(Unbounded, Excluded);
        let overlapped = self.by_start.range::<Vec<u8>, _>((Included(first), end));
        for start in overlapped.map(|(start, _)| start.clone()).collect::<Vec<_>>() {
            self.remove(&start);
        }

        self.checked = self.checked.min(piece.seq);
        self.bytes += piece.bytes(&start);
        self.by_start.insert(start, piece);
    }

    fn remove(&mut self, start: &[u8]) {
        self.bytes -= self.by_start.remove(start).expect("the piece exists").bytes(start);
    }

    fn clear(&mut self, last: SequenceNumber) {
        self.by_start.clear();
        self.bytes = 0;
        self.checked = last;
    }
}
