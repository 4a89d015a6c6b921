//! [`Pager`]: the position of a read that takes a range in slices. Scans use it, and so do the
//! reads of transactions, which include etcd's Range. It lasts for one reply. The sender of the
//! command asks for further pages.
//!
//! A range consists of *parts*, because it skips the reserved keys. In a transaction, the parts
//! may also show different states.

use beachdb_base::SequenceNumber;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::limits::{MAX_SCAN_BYTES, MAX_SCAN_ENTRIES};
use beachdb_base::txn::ReadPart;
use beachdb_store::kv::SliceRange;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct Pager {
    /// The parts that remain, in the order in which they are read.
    parts: VecDeque<ReadPart>,
    reverse: bool,
}

impl Pager {
    /// Reads these parts, which ascend and have no reserved keys.
    pub const fn of_parts(parts: VecDeque<ReadPart>) -> Self {
        Self { parts, reverse: false }
    }

    /// Reads one state of a range. A range without keys has one empty part.
    pub fn of_range(start: &[u8], end: Option<&[u8]>, reverse: bool) -> Self {
        let part = |start: &[u8], end: Option<&[u8]>| ReadPart {
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            after: true,
        };
        let first_end = end.unwrap_or(RESERVED_KEY_PREFIX).min(RESERVED_KEY_PREFIX);
        let second_start = start.max(RESERVED_KEY_END);

        let mut parts = Vec::new();
        if start < first_end {
            parts.push(part(start, Some(first_end)));
        }
        if end.is_none_or(|end| second_start < end) {
            parts.push(part(second_start, end));
        }
        if parts.is_empty() {
            parts.push(part(RESERVED_KEY_END, Some(RESERVED_KEY_END)));
        }

        if reverse {
            parts.reverse();
        }
        Self { parts: parts.into(), reverse }
    }

    /// The part of the next slice; `None` at the end.
    pub fn part(&self) -> Option<&ReadPart> {
        self.parts.front()
    }

    /// The next slice, with the limits of a whole page. `cached` is as in [`SliceRange`].
    pub fn slice(&self, at: SequenceNumber, keys_only: bool, cached: usize) -> SliceRange<'_> {
        let ReadPart { start, end, .. } = self.part().expect("the read has not ended");
        SliceRange {
            start,
            end: end.as_deref(),
            limit: MAX_SCAN_ENTRIES,
            max_bytes: MAX_SCAN_BYTES,
            keys_only,
            reverse: self.reverse,
            at,
            cached,
        }
    }

    /// Moves past a slice, which has stopped at `resume` or has completed its part.
    pub fn advance(&mut self, resume: Option<Vec<u8>>) {
        match resume {
            Some(key) if self.reverse => self.parts[0].end = Some(key),
            Some(key) => self.parts[0].start = key,
            None => drop(self.parts.pop_front()),
        }
    }

    /// Where the next page continues after a slice: its start, or its end in reverse.
    pub fn resume_key(&self) -> Option<Vec<u8>> {
        let part = self.part()?;
        if self.reverse { part.end.clone() } else { Some(part.start.clone()) }
    }
}
