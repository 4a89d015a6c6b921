//! [`UsageJob`]: measures the live data, the history, and the garbage of each key in a range.
//!
//! It walks all versions without their value blocks, and adds nothing to the cache. A page is
//! bounded by its versions, so it may end within a key.

use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::Version;
use crate::memtable::{MemIter, Memtable};
use crate::range_delete::RangeDeletes;
use crate::read::merge::{Merge, Source, table_sources};
use crate::space::sampler::first_end;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::internal_key::{self, ValueKind, seek_trailer};
use beachdb_base::key_version::header_len;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::usage::{KeyUsage, UsageCursor, UsagePage};
use std::collections::VecDeque;
use std::sync::Arc;

/// The most versions of a page, and the most bytes of their keys.
const PAGE_VERSIONS: usize = 8 * SCAN_SLICE_STEPS;
const PAGE_KEY_BYTES: usize = 1 << 20;

/// The work for one page, over immutable inputs.
#[derive(Debug)]
pub struct UsageJob {
    from: UsageCursor,
    end: Option<Vec<u8>>,
    /// The first versions in the active memtable: key, trailer, and length of the value.
    active: VecDeque<(Vec<u8>, u64, usize)>,
    /// The active memtable has further versions in the range.
    is_active_cut: bool,
    /// Newest first.
    frozen: Vec<Arc<Memtable>>,
    version: Arc<Version>,
    deletes: Arc<RangeDeletes>,
    horizon: SequenceNumber,
}

/// The first internal key of a page. No key is empty, and a seek needs a key.
fn first_of(from: &UsageCursor) -> (&[u8], u64) {
    let key = if from.key.is_empty() { &[0][..] } else { &from.key };
    (key, from.below.map_or(u64::MAX, |seq| seek_trailer(seq.prev())))
}

impl UsageJob {
    pub(crate) fn new(cx: &Context, from: UsageCursor, end: Option<Vec<u8>>) -> Self {
        let mut iter = MemIter::new(cx.memtables.active());
        let (key, trailer) = first_of(&from);
        iter.seek(key, trailer);

        let mut active = VecDeque::new();
        let mut key_bytes = 0;
        let is_active_cut = loop {
            let inside =
                iter.entry_ref().filter(|it| end.as_deref().is_none_or(|end| it.key < end));
            let Some(entry) = inside else { break false };
            if active.len() == SCAN_SLICE_STEPS || key_bytes >= PAGE_KEY_BYTES {
                break true;
            }
            let len = entry.value.len() - header_len(entry.trailer, entry.value);
            active.push_back((entry.key.to_vec(), entry.trailer, len));
            key_bytes += entry.key.len();
            iter.next();
        };

        Self {
            from,
            end,
            active,
            is_active_cut,
            frozen: cx.memtables.frozen().iter().rev().map(|it| Arc::clone(&it.memtable)).collect(),
            version: Arc::clone(cx.versions.current()),
            deletes: Arc::clone(cx.range_deletes.all()),
            horizon: cx.horizon(),
        }
    }

    /// Reads the page. Blocks on the disk.
    pub fn run(mut self) -> Result<UsagePage, EngineError> {
        let frozen = self.frozen.drain(..).map(|it| Source::Frozen(MemIter::new(it)));
        let mut older = Merge::new(frozen.chain(table_sources(&self.version)).collect());
        let (key, trailer) = first_of(&self.from);
        older.seek(key, trailer)?;

        let mut keys = Vec::new();
        let mut key_bytes = 0;
        for _ in 0..PAGE_VERSIONS {
            if key_bytes >= PAGE_KEY_BYTES || self.is_active_cut && self.active.is_empty() {
                break;
            }
            let old =
                older.key().filter(|(key, _)| self.end.as_deref().is_none_or(|end| *key < end));
            let new = self.active.pop_front_if(|(key, trailer, _)| {
                old.is_none_or(|old| internal_key::compare((key, *trailer), old).is_le())
            });

            if let Some((key, trailer, len)) = new {
                self.add(&mut keys, &key, trailer, len);
            } else if let Some((key, trailer)) = old {
                self.add(&mut keys, key, trailer, older.value_len() - older.header().len());
                older.next()?;
            } else {
                return Ok(UsagePage { keys, next: None });
            }
            key_bytes += self.from.key.len();
        }
        Ok(UsagePage { keys, next: Some(self.from) })
    }

    /// Counts the next version, and moves the cursor past it.
    fn add(&mut self, keys: &mut Vec<KeyUsage>, key: &[u8], trailer: u64, value_len: usize) {
        debug_assert!(!key.starts_with(RESERVED_KEY_PREFIX));
        if self.from.key != key {
            key.clone_into(&mut self.from.key);
            self.from.below = None;
        }
        let seq = SequenceNumber(trailer >> 8);
        let newer = self.from.below.replace(seq);

        if newer.is_none() || keys.is_empty() {
            keys.push(KeyUsage { key: key.to_vec(), ..KeyUsage::default() });
        }
        let usage = &mut keys.last_mut().expect("it was added above").usage;
        let end = if trailer as u8 == ValueKind::Delete as u8 {
            Some(seq)
        } else {
            first_end(&self.deletes, key, seq.0, newer.map(|it| it.0))
        };

        let bytes = (key.len() + value_len) as u64;
        usage.versions += 1;
        match end {
            None => usage.live_bytes += bytes,
            Some(end) if end > self.horizon => usage.history_bytes += bytes,
            Some(_) => usage.garbage_bytes += bytes,
        }
    }
}
