//! The memtable's arena: entries side by side in chunks, addressed by 32 bits.
//!
//! ```text
//! location: 32 bits = chunk number (12) | offset in the chunk (20)
//! entry:    trailer (8, big-endian) | varint key length | varint value length | key | value
//! ```
//!
//! Invariants:
//! - An entry never moves and never spans two chunks; its bytes are written once.
//! - Shared chunks double from 4 KiB to 1 MiB; an entry over [`OWN_CHUNK_BYTES`] has a chunk of its
//!   own, at offset 0. So the 4096 chunk numbers hold at least 250 MiB of anything and at most
//!   4 GiB, plus one large entry each.
//! - Dropping the arena returns the pages of large chunks to the operating system. The allocator
//!   might otherwise keep them: glibc can keep more than half of a memtable.
//! - [`Arena::is_at_capacity`] leaves headroom for the largest legal batch and its internal rows.
//!   The caller checks it before an insert.

use beachdb_base::limits::MAX_BATCH_BYTES;
use beachdb_base::{prefetch, varint};
#[cfg(target_os = "linux")]
use nix::sys::mman::{MmapAdvise, madvise};
use std::ops::Range;

const OFFSET_BITS: u32 = 20;
const OFFSET_MASK: u32 = (1 << OFFSET_BITS) - 1;
const MAX_CHUNKS: usize = 1 << (32 - OFFSET_BITS);
const MIN_CHUNK_BYTES: usize = 4 << 10;
const MAX_CHUNK_BYTES: usize = 1 << OFFSET_BITS;
/// An entry larger than this does not share its chunk, so that little is wasted at the end of
/// shared ones.
const OWN_CHUNK_BYTES: usize = 64 << 10;
/// The most chunks that a batch can open. Each chunk has less than `OWN_CHUNK_BYTES` unused, or
/// holds one larger entry. An entry takes at most 8 bytes more in the arena than in its batch.
const CHUNKS_PER_BATCH: usize = 2 * (MAX_BATCH_BYTES / OWN_CHUNK_BYTES) + 4;
/// The largest supported page size. Real pages must not be larger, because `madvise` rounds its
/// length up to whole pages.
#[cfg(target_os = "linux")]
const PAGE_BYTES: usize = 64 << 10;

const _: () = assert!(CHUNKS_PER_BATCH < MAX_CHUNKS / 2);

/// Where an entry begins.
pub type Loc = u32;

/// One entry, borrowed from the arena.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryRef<'a> {
    /// The user key.
    pub key: &'a [u8],
    /// Sequence number and kind ([`beachdb_base::internal_key`]).
    pub trailer: u64,
    /// The value; empty for a tombstone.
    pub value: &'a [u8],
}

/// Append-only memory for the entries of one memtable.
#[derive(Default)]
pub struct Arena {
    chunks: Vec<Vec<u8>>,
    /// The shared chunk that takes the next small entry.
    current: usize,
    /// The numbers of the shared chunks, in the order in which they were filled.
    shared: Vec<u32>,
    /// The numbers of the chunks that hold one large entry, in the order in which they were
    /// written.
    own: Vec<u32>,
    reserved: usize,
}

impl Arena {
    /// Writes an entry whose value is `header` followed by `value`. Panics if the arena is full, so
    /// first check its [capacity](Self::is_at_capacity).
    #[inline]
    pub fn push(&mut self, key: &[u8], trailer: u64, header: &[u8], value: &[u8]) -> Loc {
        let value_len = header.len() + value.len();
        let bytes = entry_bytes(key.len(), value_len);
        let number = self.chunk_for(bytes);
        let chunk = &mut self.chunks[number];
        let offset = chunk.len();
        chunk.extend_from_slice(&trailer.to_be_bytes());
        varint::put_u64(chunk, key.len() as u64);
        varint::put_u64(chunk, value_len as u64);
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(header);
        chunk.extend_from_slice(value);
        debug_assert_eq!(chunk.len(), offset + bytes);
        ((number as u32) << OFFSET_BITS) | offset as u32
    }

    fn chunk_for(&mut self, bytes: usize) -> usize {
        let own = bytes > OWN_CHUNK_BYTES;
        if !own
            && let Some(chunk) = self.chunks.get(self.current)
            && chunk.capacity() - chunk.len() >= bytes
            && chunk.len() < MAX_CHUNK_BYTES
        {
            return self.current;
        }
        let number = self.chunks.len();
        assert!(number < MAX_CHUNKS, "memtable arena overflow: its capacity was not checked");
        let capacity = if own {
            bytes
        } else {
            let last = self.chunks.get(self.current).map_or(0, Vec::capacity);
            (last * 2).clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES).max(bytes)
        };
        let chunk = Vec::with_capacity(capacity);
        self.reserved += chunk.capacity();
        self.chunks.push(chunk);
        // Populating all pages at once costs 0.4 us per KiB. Separate page faults cost 0.65 us.
        #[cfg(target_os = "linux")]
        advise(&mut self.chunks[number], MmapAdvise::MADV_POPULATE_WRITE);
        if own {
            self.own.push(number as u32);
        } else {
            self.current = number;
            self.shared.push(number as u32);
        }
        number
    }

    /// Returns the pages of all large chunks to the operating system, which discards their
    /// contents.
    #[cfg(target_os = "linux")]
    fn give_back(&mut self) {
        for chunk in &mut self.chunks {
            advise(chunk, MmapAdvise::MADV_DONTNEED);
        }
    }

    pub fn entry(&self, loc: Loc) -> EntryRef<'_> {
        let rest = &self.chunks[(loc >> OFFSET_BITS) as usize][(loc & OFFSET_MASK) as usize..];
        let (trailer, rest) = rest.split_first_chunk::<8>().expect("entry is whole");
        let (key_len, value_len, rest) = if rest[0] < 0x80 && rest[1] < 0x80 {
            (usize::from(rest[0]), usize::from(rest[1]), &rest[2..])
        } else {
            let (key_len, n) = varint::get_u64(rest).expect("entry is whole");
            let (value_len, m) = varint::get_u64(&rest[n..]).expect("entry is whole");
            (key_len as usize, value_len as usize, &rest[n + m..])
        };
        let (key, rest) = rest.split_at(key_len);
        EntryRef { key, trailer: u64::from_be_bytes(*trailer), value: &rest[..value_len] }
    }

    /// The entries with `seq` and later sequence numbers, in the order in which they were written.
    /// Their sequence numbers must have ascended.
    pub fn since(&self, seq: u64) -> Since<'_> {
        let first_seq = |chunk: u32| self.entry(chunk << OFFSET_BITS).trailer >> 8;
        let shared = self.shared.partition_point(|chunk| first_seq(*chunk) < seq);
        let own = self.own.partition_point(|chunk| first_seq(*chunk) < seq);
        let mut since = Since {
            arena: self,
            // The chunk before it begins with an older entry, and may end with newer ones.
            shared: self.shared[shared.saturating_sub(1)..].iter(),
            rest: (0, 0..0),
            own: self.own[own..].iter(),
            small: None,
            large: None,
        };
        since.large = since.next_large();
        since.small = since.next_small();
        while since.small.is_some_and(|entry| entry.trailer >> 8 < seq) {
            since.small = since.next_small();
        }
        since
    }

    /// Prefetches the start of the entry at `loc`. The processor fetches the rest of a large entry
    /// by itself.
    pub fn prefetch(&self, loc: Loc) {
        let chunk = &self.chunks[(loc >> OFFSET_BITS) as usize];
        let start = (loc & OFFSET_MASK) as usize;
        (0..3).for_each(|line| prefetch(chunk, start + 64 * line));
    }

    /// Whether the largest batch might not fit, together with the same amount of internal rows.
    pub fn is_at_capacity(&self) -> bool {
        self.chunks.len() + 2 * CHUNKS_PER_BATCH > MAX_CHUNKS
    }

    /// All memory reserved, used or not.
    pub fn memory_bytes(&self) -> usize {
        self.reserved
            + self.chunks.capacity() * size_of::<Vec<u8>>()
            + (self.shared.capacity() + self.own.capacity()) * size_of::<u32>()
    }
}

fn entry_bytes(key_len: usize, value_len: usize) -> usize {
    8 + varint::len_u64(key_len as u64) + varint::len_u64(value_len as u64) + key_len + value_len
}

pub struct Since<'a> {
    arena: &'a Arena,
    /// The shared chunks after the present one.
    shared: std::slice::Iter<'a, u32>,
    /// The number of the present shared chunk, and the part of it that is left.
    rest: (u32, Range<usize>),
    own: std::slice::Iter<'a, u32>,
    /// The next entry of the shared chunks.
    small: Option<EntryRef<'a>>,
    /// The next entry with a chunk of its own.
    large: Option<EntryRef<'a>>,
}

impl<'a> Since<'a> {
    fn next_small(&mut self) -> Option<EntryRef<'a>> {
        if self.rest.1.is_empty() {
            let number = *self.shared.next()?;
            self.rest = (number, 0..self.arena.chunks[number as usize].len());
        }
        let (number, rest) = &mut self.rest;
        let entry = self.arena.entry((*number << OFFSET_BITS) | rest.start as u32);
        rest.start += entry_bytes(entry.key.len(), entry.value.len());
        Some(entry)
    }

    fn next_large(&mut self) -> Option<EntryRef<'a>> {
        self.own.next().map(|number| self.arena.entry(number << OFFSET_BITS))
    }
}

impl<'a> Iterator for Since<'a> {
    type Item = EntryRef<'a>;

    fn next(&mut self) -> Option<EntryRef<'a>> {
        let seq = |entry: Option<EntryRef<'_>>| entry.map_or(u64::MAX, |entry| entry.trailer >> 8);
        if seq(self.large) < seq(self.small) {
            let next = self.next_large();
            std::mem::replace(&mut self.large, next)
        } else {
            let next = self.next_small();
            std::mem::replace(&mut self.small, next)
        }
    }
}

#[cfg(target_os = "linux")]
impl Drop for Arena {
    fn drop(&mut self) {
        self.give_back();
    }
}

/// Calls `madvise` on the whole pages of `chunk`, if it is a large chunk. Unsupported or failed
/// advice is harmless.
#[cfg(target_os = "linux")]
fn advise(chunk: &mut Vec<u8>, advice: MmapAdvise) {
    if chunk.capacity() < MAX_CHUNK_BYTES {
        return;
    }
    let memory = std::ptr::NonNull::new(chunk.as_mut_ptr()).expect("the chunk is allocated");
    let before = memory.align_offset(PAGE_BYTES);
    let bytes = (chunk.capacity() - before) / PAGE_BYTES * PAGE_BYTES;
    // SAFETY: the range is inside the chunk, which is borrowed for writing, and either advice
    // leaves readable and writable bytes there.
    unsafe { madvise(memory.add(before).cast(), bytes, advice) }.ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::limits::{MAX_BATCH_OPS, MAX_KEY_BYTES, MAX_VALUE_BYTES};

    #[test]
    fn entries_of_every_size_come_back() {
        let mut arena = Arena::default();
        let sizes = [0, 1, 127, 128, 4_000, 5_000, OWN_CHUNK_BYTES, OWN_CHUNK_BYTES + 1, 3 << 20];
        let mut locs = Vec::new();
        for (i, &value_len) in sizes.iter().cycle().take(200).enumerate() {
            let key = vec![i as u8; 1 + i % 300];
            let value = vec![!(i as u8); value_len];
            locs.push((arena.push(&key, i as u64, b"", &value), key, value));
        }
        for (i, (loc, key, value)) in locs.iter().enumerate() {
            assert_eq!(arena.entry(*loc), EntryRef { key, trailer: i as u64, value });
        }
        let payload: usize = locs.iter().map(|(_, k, v)| k.len() + v.len()).sum();
        assert!(arena.memory_bytes() >= payload);
        assert!(arena.memory_bytes() < payload + payload / 8 + (2 << 20));
    }

    #[test]
    fn entries_since_a_number_come_in_the_order_of_writing() {
        let mut arena = Arena::default();
        // Three entries share each number, as the changes of a transaction do.
        let written = (0..3_000_u64).map(|i| (i / 3 + 1, i));
        let large = |i: u64| i % 100 == 50;
        for (seq, i) in written.clone() {
            let value_len = if large(i) { OWN_CHUNK_BYTES + 1 } else { 500 };
            arena.push(&i.to_be_bytes(), seq << 8, b"", &vec![0; value_len]);
        }
        assert!(arena.shared.len() > 5 && arena.own.len() == 30);
        for from in (0..=1_002).step_by(7).chain([1, 2, 1_000, 1_001]) {
            let found = arena.since(from).map(|entry| {
                let i = u64::from_be_bytes(entry.key.try_into().unwrap());
                assert_eq!(large(i), entry.value.len() > 500);
                (entry.trailer >> 8, i)
            });
            let found: Vec<_> = found.collect();
            assert!(found.is_sorted_by_key(|(seq, _)| *seq), "from {from}");
            let mut found = found;
            found.sort_unstable();
            let expected: Vec<_> = written.clone().filter(|(seq, _)| *seq >= from).collect();
            assert_eq!(found, expected, "from {from}");
        }
        assert_eq!(Arena::default().since(0).count(), 0);
    }

    /// An arena returns the pages of its large chunks to the system, because glibc keeps freed
    /// memory.
    #[cfg(target_os = "linux")]
    #[test]
    fn the_system_gets_the_pages_of_large_chunks_back() {
        let mut arena = Arena::default();
        let locs: Vec<Loc> = (1..=12_000).map(|i| arena.push(b"key", i, b"", &[7; 200])).collect();
        // In the middle of the first chunk of 1 MiB.
        let loc = locs[7_500];
        assert_eq!(arena.entry(loc), EntryRef { key: b"key", trailer: 7_501, value: &[7; 200] });
        arena.give_back();
        // A page that the system has taken reads as zeros, and those as an entry of nothing.
        assert_eq!(arena.entry(loc), EntryRef { key: b"", trailer: 0, value: b"" });
    }

    #[test]
    fn capacity_is_enough_for_the_worst_batches() {
        // The worst for chunk numbers: entries just over half of the largest shared one, and just
        // over it.
        for value_len in
            [OWN_CHUNK_BYTES - 64, OWN_CHUNK_BYTES, OWN_CHUNK_BYTES / 2, MAX_VALUE_BYTES]
        {
            let mut arena = Arena::default();
            let ops = (MAX_BATCH_BYTES / value_len).min(MAX_BATCH_OPS);
            let before = arena.chunks.len();
            for i in 0..ops {
                arena.push(&vec![1; MAX_KEY_BYTES.min(16)], i as u64, b"", &vec![0; value_len]);
            }
            assert!(arena.chunks.len() - before <= CHUNKS_PER_BATCH, "{value_len}");
        }
    }
}
