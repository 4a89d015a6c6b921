//! Estimates the bytes that a read would touch, from the memtables and the indexes of open
//! sstables.
//!
//! An estimate neither blocks nor copies a value. It ignores range deletes and compression, so
//! callers must use it only to order reads.

use crate::context::Context;
use crate::manifest::edit::MAX_LEVELS;
use crate::manifest::version::LiveTable;
use crate::memtable::{MemIter, Memtable};
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::seek_trailer;
use beachdb_sstable::{Probe, Table};
use std::ops::Range;

/// The most entries of a memtable that an estimate visits. Further entries are ignored.
const MAX_STEPS: usize = 64;
/// Most sstables of a level that an estimate visits.
const MAX_SSTABLES: usize = 3;

/// The keys that a read asks for.
#[derive(Clone, Copy, Debug)]
pub enum ReadExtent<'a> {
    /// One key.
    Key(&'a [u8]),
    /// The first keys of a range.
    Range {
        /// The first key.
        start: &'a [u8],
        /// The first key after the range; `None` if there is none.
        end: Option<&'a [u8]>,
        /// The read stops after this many keys.
        limit: usize,
    },
}

impl ReadExtent<'_> {
    /// The time to find an entry, as the bytes that can be copied in this time.
    pub const ENTRY_BYTES: usize = 512;
}

/// The bytes of the values in `extent` at `seq`, plus [`ReadExtent::ENTRY_BYTES`] for each key.
pub(crate) fn read(cx: &Context, extent: ReadExtent<'_>, seq: SequenceNumber) -> usize {
    let version = cx.versions.current();
    let bytes = match extent {
        ReadExtent::Key(key) => get(cx, key, seq),
        ReadExtent::Range { start, end, .. } if end.is_some_and(|end| end <= start) => 0,
        ReadExtent::Range { start, end, limit } => {
            // No key is empty, and a seek needs a key.
            let start = if start.is_empty() { &[0] } else { start };
            let in_memory =
                cx.memtables.newest_first().map(|one| in_memtable(one, start, end, limit, seq));
            let top = version.level(0).iter().filter(|live| live.overlaps(start, end));
            let below = (1..MAX_LEVELS).flat_map(|level| {
                let overlapping = version.overlapping(level, start, end);
                version.level(level)[overlapping].iter().take(MAX_SSTABLES)
            });
            let on_disk = top.chain(below).map(|live| in_sstable(live, start, end, limit));
            in_memory.chain(on_disk).fold(0, usize::saturating_add)
        }
    };
    bytes.saturating_add(ReadExtent::ENTRY_BYTES)
}

fn get(cx: &Context, key: &[u8], seq: SequenceNumber) -> usize {
    if let Some(entry) = cx.memtables.newest_first().find_map(|memtable| memtable.newest(key, seq))
    {
        return entry.value.len();
    }

    let mut probe = Probe::of(key);
    let candidates = cx.versions.current().around(key).filter(|live| live.may_hold(&mut probe));
    let block_bytes = |live: &LiveTable| {
        let of_block = |sstable: &Table| {
            let block = sstable.block_of(key, seq);
            bytes_of(sstable, block..block + 1, 1)
        };
        live.if_open(of_block).unwrap_or_else(|| in_closed_sstable(live, 1))
    };
    candidates.map(|live| block_bytes(live)).max().unwrap_or(0)
}

fn in_memtable(
    memtable: &Memtable,
    start: &[u8],
    end: Option<&[u8]>,
    limit: usize,
    seq: SequenceNumber,
) -> usize {
    let mut entries = MemIter::new(memtable);
    entries.seek(start, seek_trailer(seq));
    let mut bytes = 0;
    for _ in 0..limit.min(MAX_STEPS) {
        let is_inside = |key: &[u8]| end.is_none_or(|end| key < end);
        let Some(entry) = entries.entry_ref().filter(|entry| is_inside(entry.key)) else { break };
        let visible = memtable.newest(entry.key, seq);
        bytes += ReadExtent::ENTRY_BYTES + visible.map_or(0, |visible| visible.value.len());
        // Every version of the key sorts before the trailer 0.
        entries.seek(entry.key, 0);
    }
    bytes
}

fn in_sstable(live: &LiveTable, start: &[u8], end: Option<&[u8]>, limit: usize) -> usize {
    let of_blocks = |sstable: &Table| {
        let properties = sstable.properties();
        let newest = SequenceNumber::MAX;
        let first = sstable.block_of(start, newest);
        let last = end.map_or(sstable.present_blocks(), |end| sstable.block_of(end, newest));
        let live_keys = properties.user_keys.saturating_sub(properties.deletes).max(1);
        let for_limit = (limit as u64).saturating_mul(sstable.present_blocks() as u64) / live_keys;
        let further = (last.saturating_sub(first) as u64).min(for_limit);
        let entries = further * properties.entries / properties.data_blocks.max(1);
        // Even the smallest range reads one block of each sstable.
        let blocks = first..(first + further as usize + 1).min(sstable.present_blocks());
        let bytes = bytes_of(sstable, blocks, (entries + 1).min(limit as u64));
        let bytes = bytes.saturating_sub(properties.block_bytes as usize);
        bytes + entries.min(limit as u64) as usize * ReadExtent::ENTRY_BYTES
    };
    live.if_open(of_blocks).unwrap_or_else(|| in_closed_sstable(live, limit))
}

/// The bytes of these data blocks, and of the values of so many of their entries.
fn bytes_of(sstable: &Table, blocks: Range<usize>, entries: u64) -> usize {
    let all = sstable.stored_bytes(blocks.clone());
    if sstable.dense().is_none() {
        return all;
    }
    // A block with few entries is short, and each of them accounts for more of its values.
    let properties = sstable.properties();
    let stored = blocks.take_while(|i| *i < sstable.data_blocks()).take(MAX_STEPS);
    let own: u64 = stored.map(|i| sstable.index_entry(i).2.len).sum();
    let in_blocks = (own.saturating_mul(properties.entries) / properties.data_bytes.max(1)).max(1);
    let values = (all as u64).saturating_sub(own);
    (own + values / in_blocks * entries.min(in_blocks)) as usize
}

/// The average bytes of this many entries of an sstable whose index is not in memory.
fn in_closed_sstable(live: &LiveTable, entries: usize) -> usize {
    let all = live.meta.entries.max(1);
    (live.meta.bytes / all * all.min(entries as u64)) as usize
}
