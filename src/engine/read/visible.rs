//! [`Visible`]: filters a merge down to the entries that one reader sees. For each key, that is the
//! newest version at or before the reader's sequence number, unless it is a tombstone or a range
//! delete hides it. It moves in either direction, by a bounded number of keys at a time.
//!
//! A step allocates nothing. Forwards, the key and value are borrowed from their source. Backwards,
//! a key's newest version comes last, so they are copied into reused buffers. A large value shares
//! its block instead.
//!
//! If a range delete is newer than a whole sstable, that sstable seeks past the deleted range. So a
//! range delete costs a scan one seek per sstable, however many keys it hides.

use crate::error::EngineError;
use crate::range_delete::{Cover, RangeDeletes};
use crate::read::merge::{Merge, Source};
use beachdb_base::internal_key::{HEAD_BYTES, Head, ValueKind, seek_trailer};
use beachdb_base::key_version::header_len;
use beachdb_base::{KeyVersion, SequenceNumber};
use bytes::{Buf, Bytes};
use std::sync::Arc;

/// Versions of one key that are stepped over before a seek.
const FEW_VERSIONS: usize = 4;
/// A backward scan copies values up to this size, and shares larger ones.
const COPIED_VALUE_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SearchEnd {
    /// At an entry that the reader sees.
    Entry,
    /// Nothing is left between the bounds.
    End,
    /// The search has used up its steps. More entries may follow.
    Limit,
}

/// An iterator over the entries of a merge that one reader sees. Starts at no position: seek first,
/// then [`Visible::find`].
pub struct Visible<'a> {
    pub(super) merge: Merge<'a>,
    cover: Cover,
    /// The largest trailer that the reader can see.
    newest: u64,
    back: bool,
    /// Whether the reader needs only keys and their versions.
    keys_only: bool,
    /// Tombstones up to this sequence number are garbage, and `garbage` counts those passed over.
    horizon: u64,
    garbage: usize,
    /// Forwards, the key that `passing` skips. It is not stored if its head and length identify it.
    /// Backwards, the last visited key.
    key: Vec<u8>,
    passing: Option<Passing>,
    /// Backwards: the entry found.
    trailer: u64,
    value: Kept,
}

/// A key whose remaining versions are skipped.
#[derive(Clone, Copy)]
struct Passing {
    head: Head,
    len: usize,
}

/// A value that stays available after the merge has moved on.
#[derive(Default)]
struct Kept {
    copied: Vec<u8>,
    shared: Option<Bytes>,
}

impl Kept {
    fn keep(&mut self, merge: &mut Merge<'_>, keys_only: bool) -> Result<(), EngineError> {
        if !keys_only {
            merge.load_value()?;
        }
        let value = if keys_only { merge.header() } else { merge.value_slice() };
        self.copied.clear();
        self.shared = (value.len() > COPIED_VALUE_BYTES).then(|| merge.value());
        if self.shared.is_none() {
            self.copied.extend_from_slice(value);
        }
        Ok(())
    }

    fn slice(&self) -> &[u8] {
        self.shared.as_deref().unwrap_or(&self.copied)
    }
}

impl<'a> Visible<'a> {
    /// What a reader at `seq` sees of `sources`, of which `deletes` hide a part. With `keys_only`,
    /// it reads no value block. [`Visible::take_garbage`] counts the deletes up to `horizon`.
    pub fn new(
        sources: Vec<Source<'a>>,
        deletes: Arc<RangeDeletes>,
        seq: SequenceNumber,
        keys_only: bool,
        horizon: SequenceNumber,
    ) -> Self {
        Self {
            merge: Merge::new(sources),
            cover: Cover::new(deletes, seq),
            newest: seek_trailer(seq),
            back: false,
            keys_only,
            horizon: horizon.0,
            garbage: 0,
            key: Vec::new(),
            passing: None,
            trailer: 0,
            value: Kept::default(),
        }
    }

    /// The deleted keys that it has passed over since the last call, and that no reader needs.
    pub(crate) const fn take_garbage(&mut self) -> usize {
        std::mem::replace(&mut self.garbage, 0)
    }

    /// Starts a forward search at the first key at or after `key`.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), EngineError> {
        self.back = false;
        self.passing = None;
        self.merge.seek(key, self.newest)
    }

    /// Starts a backward search at the last key before `end` (`None` = the last key of all).
    pub(crate) fn seek_back(&mut self, end: Option<&[u8]>) -> Result<(), EngineError> {
        self.back = true;
        self.passing = None;
        match end {
            Some(end) => self.merge.seek_for_prev(end, u64::MAX),
            None => self.merge.seek_to_last(),
        }
    }

    /// Positions source `number`, which was replaced, at `key`, or before `key` if moving
    /// backwards. The other sources must already be there.
    pub fn continue_at(&mut self, number: usize, key: &[u8]) -> Result<(), EngineError> {
        self.merge.continue_at(number, key, if self.back { u64::MAX } else { self.newest })
    }

    /// Goes past the entry that was found.
    #[inline]
    pub fn pass(&mut self) {
        if self.back {
            return;
        }
        if let Some((key, _)) = self.merge.key() {
            if key.len() > HEAD_BYTES {
                self.key.clear();
                self.key.extend_from_slice(key);
            }
            self.passing = Some(Passing { head: self.merge.head(), len: key.len() });
        }
    }

    /// Like [`Visible::pass`], but it may also pass over whole blocks below `end`. Returns the
    /// number of entries that the reader would have seen.
    #[inline]
    pub(crate) fn pass_counted(&mut self, end: Option<&[u8]>) -> Result<usize, EngineError> {
        if !self.back
            && self.merge.begins_block()
            && self.merge.top_is_older((self.newest >> 8) + 1)
        {
            let key = self.key().to_vec();
            let end = self.cover.next_covered(&key).into_iter().chain(end).min();
            if let keys @ 1.. = self.merge.skip_blocks(end)? {
                return Ok(keys as usize);
            }
        }
        self.pass();
        Ok(1)
    }

    /// Goes on to the next entry that the reader sees, in the direction of the last seek: forwards
    /// below `end`, backwards at or after `start`. Takes one of `steps` for each key that it looks
    /// at, and for versions that are too new.
    #[inline]
    pub fn find(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        steps: &mut usize,
    ) -> Result<SearchEnd, EngineError> {
        if self.back { self.find_back(start, steps) } else { self.find_forward(end, steps) }
    }

    #[inline]
    fn find_forward(
        &mut self,
        end: Option<&[u8]>,
        steps: &mut usize,
    ) -> Result<SearchEnd, EngineError> {
        // The number of too-new entries to step over before seeking instead.
        let mut few = FEW_VERSIONS;
        loop {
            let Some((key, trailer)) = self.merge.key() else { return Ok(SearchEnd::End) };
            if let Some(Passing { head, len }) = self.passing
                && head == self.merge.head()
                && len == key.len()
                && (len <= HEAD_BYTES || key == self.key)
            {
                self.merge.pass_versions()?;
                continue;
            }
            if end.is_some_and(|end| key >= end) {
                return Ok(SearchEnd::End);
            }
            if *steps == 0 {
                return Ok(SearchEnd::Limit);
            }
            *steps -= 1;
            if trailer > self.newest {
                if let Some(fewer) = few.checked_sub(1) {
                    few = fewer;
                    self.merge.next()?;
                } else {
                    few = FEW_VERSIONS;
                    self.key.clear();
                    self.key.extend_from_slice(key);
                    self.passing = None;
                    self.merge.seek_forward(&self.key, self.newest)?;
                }
                continue;
            }
            let covering = self.cover.covering(key);
            if covering != SequenceNumber::ZERO && self.merge.top_is_older(covering.0) {
                let (start, end) = self.cover.bounds(key).expect("a covered key has bounds");
                self.merge.pass_top(start, end)?;
                continue;
            }
            // Memtables and sstable readers never return an unknown kind.
            let is_put = trailer as u8 != ValueKind::Delete as u8;
            if is_put && SequenceNumber(trailer >> 8) >= covering {
                if !self.keys_only {
                    self.merge.load_value()?;
                }
                return Ok(SearchEnd::Entry);
            }
            let deleted_at = if is_put { covering.0 } else { trailer >> 8 };
            self.garbage += usize::from(deleted_at <= self.horizon);
            self.pass();
            few = FEW_VERSIONS;
        }
    }

    fn find_back(&mut self, start: &[u8], steps: &mut usize) -> Result<SearchEnd, EngineError> {
        loop {
            let Some((key, _)) = self.merge.key().filter(|(key, _)| *key >= start) else {
                return Ok(SearchEnd::End);
            };
            if *steps == 0 {
                return Ok(SearchEnd::Limit);
            }
            *steps -= 1;
            let covering = self.cover.covering(key);
            if covering != SequenceNumber::ZERO && self.merge.top_is_older(covering.0) {
                let (start, end) = self.cover.bounds(key).expect("a covered key has bounds");
                self.merge.pass_top(start, end)?;
                continue;
            }
            self.key.clear();
            self.key.extend_from_slice(key);
            let Some(trailer) = self.newest_of_key()? else { continue };
            let is_put = trailer as u8 != ValueKind::Delete as u8;
            if is_put && SequenceNumber(trailer >> 8) >= covering {
                self.trailer = trailer;
                return Ok(SearchEnd::Entry);
            }
            let deleted_at = if is_put { covering.0 } else { trailer >> 8 };
            self.garbage += usize::from(deleted_at <= self.horizon);
        }
    }

    /// Moves backwards from the oldest version of `self.key` to the previous key, and keeps the
    /// newest version that the reader can see.
    fn newest_of_key(&mut self) -> Result<Option<u64>, EngineError> {
        let mut newest = None;
        for _ in 0..FEW_VERSIONS {
            let here = self.merge.key().filter(|(key, _)| *key == self.key);
            let Some((_, trailer)) = here else { return Ok(newest) };
            if trailer <= self.newest {
                newest = Some(trailer);
                self.value.keep(&mut self.merge, self.keys_only)?;
            }
            self.merge.next()?;
        }
        self.merge.seek(&self.key, self.newest)?;
        let here = self.merge.key().filter(|(key, _)| *key == self.key);
        let newest = here.map(|(_, trailer)| trailer);
        if newest.is_some() {
            self.value.keep(&mut self.merge, self.keys_only)?;
        }
        self.merge.seek_for_prev(&self.key, u64::MAX)?;
        Ok(newest)
    }

    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        if self.back { &self.key } else { self.merge.key().map_or(&[], |(key, _)| key) }
    }

    #[must_use]
    pub fn seq(&self) -> SequenceNumber {
        SequenceNumber(self.trailer() >> 8)
    }

    fn trailer(&self) -> u64 {
        if self.back { self.trailer } else { self.merge.key().map_or(0, |(_, trailer)| trailer) }
    }

    #[must_use]
    pub fn is_of_txn(&self) -> bool {
        self.trailer() as u8 == ValueKind::Versioned as u8 && !self.version().is_plain()
    }

    #[must_use]
    pub fn version(&self) -> KeyVersion {
        let header = if self.back { self.value.slice() } else { self.merge.header() };
        let decoded = KeyVersion::decode(self.trailer(), header);
        // Memtables and sstables have already validated the header.
        decoded.map_or_else(|| KeyVersion::first(self.seq()), |(version, _)| version)
    }

    #[inline]
    fn stored(&self) -> &[u8] {
        if self.back { self.value.slice() } else { self.merge.value_slice() }
    }

    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        let stored = self.stored();
        &stored[header_len(self.trailer(), stored)..]
    }

    #[must_use]
    pub fn value_bytes(&self) -> Bytes {
        let header = header_len(self.trailer(), self.stored());
        let mut stored = if self.back {
            let copy = || Bytes::copy_from_slice(&self.value.copied);
            self.value.shared.clone().unwrap_or_else(copy)
        } else {
            self.merge.value()
        };
        stored.advance(header);
        stored
    }

    /// Where to resume after [`SearchEnd::Limit`]. Forwards, it is the first key that was not
    /// visited in every source. Backwards, it is that key's successor, so all remaining keys are
    /// before it.
    #[must_use]
    pub fn resume(&self) -> Vec<u8> {
        let mut key = self.merge.key().map(|(key, _)| key.to_vec()).unwrap_or_default();
        if self.back {
            key.push(0);
        }
        key
    }
}
