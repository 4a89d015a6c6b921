//! The block cache: data blocks of all sstables of an engine, within a bound of bytes.
//!
//! ```text
//!            ┌ not used again: evicted, and its key becomes a ghost
//!  new ──▶ small queue (a tenth) ── used again ──▶ main queue ─┬ used since its last round: stays
//!  new, and known as a ghost ────────────────────▶             └ not used: evicted
//! ```
//!
//! The policy is S3-FIFO (Yang et al., *FIFO queues are all you need for cache eviction*, SOSP
//! 2023): two queues, and a count of up to three uses per block. A hit moves nothing. It costs one
//! probe of a table of tags, and one small write under a rarely contended lock. Unlike with CLOCK,
//! a full scan passes only through the small queue. No crate is used, because random seeds would
//! make evictions differ between runs of the simulator.
//!
//! This cache adds an admission rule. Copying a block in and evicting another costs a good part of
//! a read from the page cache. That work is wasted if point reads range over much more data than
//! the cache holds. So while blocks only leave the small queue unused, most new blocks are merely
//! recorded as ghosts. Even a few reused blocks end this, because one disk read costs more than
//! many copies.
//!
//! Invariants:
//! - Blocks, their overhead, and the memory of open sstables ([`BlockCache::charge`]) stay within
//!   the capacity. Only open sstables may exceed it, and [`super::tables`] bounds those.
//! - Blocks read for a scan ([`Fetch::Scan`]) enter the small queue and leave no ghosts. Scans thus
//!   take at most a tenth of the capacity from reused blocks, and displace the idle ones first. A
//!   forward scan of more than a dozen uncached blocks takes only free space.
//! - A read from memory only ([`Fetch::MemoryOnly`]) never waits: a block that another thread has
//!   locked counts as not in memory.
//! - Same calls, same contents: hashes are fixed, and there is no clock.
//!
//! What it does not do: read (that is `Table::fetch_data_block`), or know which sstables are live.
//! Numbers of sstables are never used twice, so a block of an sstable that is gone is no danger;
//! [`BlockCache::forget`] frees its memory at once.

use super::block::Block;
use super::frames::{CHUNK_BYTES, Frames, Pages};
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

/// How a read treats the disk and the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Fetch {
    /// For point reads. The block is cached, as long as such blocks tend to be reused.
    #[default]
    Point,
    /// For single keys that are read ahead: what is read is always kept, because it will be asked
    /// for again soon.
    Ahead,
    /// For scans. The block is cached with the lowest priority.
    Scan,
    /// For a single pass, such as a compaction. Cached blocks are used, but the cache is unchanged.
    Once,
    /// The disk is not touched: what is not in memory is
    /// [`TableError::NotInMemory`](super::TableError::NotInMemory).
    MemoryOnly,
}

/// What an entry costs beside its payload: slot, tag, queue, and the payload's own header and
/// count.
const ENTRY_OVERHEAD: usize = 192;
/// Smallest part of the capacity that gets a lock of its own.
const SHARD_BYTES_MIN: u64 = 2 << 20;
const SHARDS_MAX: u64 = 16;
/// The capacity shrinks in steps of this size, which bounds how long a shard stays locked.
const SHRINK_STEP_BYTES: u64 = 16 << 20;
/// Enough ghosts for 16 GiB of blocks. They are allocated up front, and the capacity has no limit.
const GHOSTS_MAX: u64 = 1 << 22;
const USES_MAX: u8 = 3;
/// Once [`Shard::unused`] reaches this, most new blocks are not admitted.
const UNUSED_MIN: u32 = 64;
/// One in this many blocks is still admitted, to detect when blocks are reused again.
const LET_IN_ONE_OF: u32 = 8;

/// Counts since the start, and what is there now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct CacheStats {
    /// The bound, in bytes.
    pub capacity: u64,
    /// Bytes of cached blocks, with what each costs beside its payload.
    pub bytes: u64,
    /// Blocks.
    pub blocks: u64,
    /// Bytes that open sstables hold in memory: index and filter.
    pub charged: u64,
    /// Lookups that found their block in the cache.
    pub hits: u64,
    /// Lookups whose block had to be read.
    pub misses: u64,
    /// Blocks put in.
    pub inserted: u64,
    /// Blocks that were evicted for others.
    pub evicted: u64,
}

/// A cache of data blocks with a capacity in bytes, which all sstables of an engine share.
#[derive(Debug)]
pub struct BlockCache {
    capacity: AtomicU64,
    charged: AtomicU64,
    frames: Arc<Frames>,
    shards: Box<[Mutex<Shard>]>,
}

impl BlockCache {
    /// A cache of at most `capacity` bytes; 0 keeps nothing.
    #[must_use]
    pub fn new(capacity: u64) -> Arc<Self> {
        Self::with_pages(capacity, Pages::default())
    }

    /// Like [`Self::new`], with a choice of the memory's pages.
    #[must_use]
    pub fn with_pages(capacity: u64, pages: Pages) -> Arc<Self> {
        let shards = (capacity / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        let shards = 1 << shards.ilog2();
        let shard = || Mutex::new(Shard::new(capacity / shards, ghosts_for(capacity / shards)));
        Arc::new(Self {
            capacity: AtomicU64::new(capacity),
            charged: AtomicU64::new(0),
            frames: Arc::new(Frames::new(pages)),
            shards: (0..shards).map(|_| shard()).collect(),
        })
    }

    /// The bound, in bytes.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Changes the capacity, and evicts the excess. It is too slow for the event loop. The number
    /// of shards does not change.
    pub fn resize(&self, capacity: u64) {
        while self.capacity() != capacity {
            let step = capacity.max(self.capacity().saturating_sub(SHRINK_STEP_BYTES));
            self.capacity.store(step, Ordering::Relaxed);
            self.rebound();
        }
        let ghosts = ghosts_for(capacity / self.shards.len() as u64);
        for shard in &self.shards {
            lock(shard).ghosts = vec![0; ghosts];
        }
    }

    /// Counts `bytes` of an open sstable against the capacity for as long as the result lives.
    #[must_use]
    pub fn charge(self: &Arc<Self>, bytes: u64) -> Charge {
        self.charged.fetch_add(bytes, Ordering::Relaxed);
        self.rebound();
        Charge { cache: Arc::clone(self), bytes }
    }

    /// Bytes that open sstables hold.
    #[must_use]
    pub fn charged(&self) -> u64 {
        self.charged.load(Ordering::Relaxed)
    }

    /// Whether about so many bytes are free. One shard stands for all, because blocks are spread
    /// evenly.
    pub fn has_free_bytes(&self, bytes: u64) -> bool {
        let shard = lock(&self.shards[0]);
        let free = shard.capacity.saturating_sub(shard.small_bytes + shard.main_bytes);
        free as u64 >= bytes / self.shards.len() as u64
    }

    /// Divides the capacity that open sstables do not use among the shards.
    fn rebound(&self) {
        for shard in &self.shards {
            let mut shard = lock(shard);
            // Read under the lock, so that the last of several concurrent callers sees all charges.
            let left = self.capacity().saturating_sub(self.charged());
            shard.capacity = (left / self.shards.len() as u64) as usize;
            shard.evict_for(0);
        }
    }

    #[inline]
    fn shard(&self, hash: u64) -> &Mutex<Shard> {
        &self.shards[(hash >> 59) as usize & (self.shards.len() - 1)]
    }

    /// The block at `offset` of sstable `number`.
    #[inline]
    pub(super) fn get(&self, number: u64, offset: u64, fetch: Fetch) -> Option<Block> {
        self.with(number, offset, fetch, Block::clone)
    }

    /// Calls `look` on the block at `offset` of sstable `number`, under its shard's lock. `look`
    /// must be short, must not wait, and must not use the cache. Cloning the block instead would
    /// cost a cache miss on its reference count.
    #[inline]
    pub(super) fn with<R>(
        &self,
        number: u64,
        offset: u64,
        fetch: Fetch,
        look: impl FnOnce(&Block) -> R,
    ) -> Option<R> {
        let hash = hash(number, offset);
        let shard = self.shard(hash);
        let mut shard = match fetch {
            Fetch::MemoryOnly => match shard.try_lock() {
                Ok(shard) => shard,
                Err(TryLockError::Poisoned(shard)) => shard.into_inner(),
                Err(TryLockError::WouldBlock) => return None,
            },
            _ => lock(shard),
        };
        let Some(at) = shard.find(hash, number, offset) else {
            // A caller that may not read from the disk retries in a job.
            shard.misses += u64::from(fetch != Fetch::MemoryOnly);
            return None;
        };
        shard.hits += 1;
        let slot = &mut shard.slots[at as usize];
        if fetch != Fetch::Once && slot.uses < USES_MAX {
            slot.uses += 1;
        }
        slot.block.as_ref().map(look)
    }

    /// Inserts a block that was read for `fetch`. Unless `may_evict` is set, it takes only free
    /// space.
    pub(super) fn insert(
        &self,
        number: u64,
        offset: u64,
        block: &Block,
        fetch: Fetch,
        may_evict: bool,
    ) {
        if fetch == Fetch::Once {
            return;
        }
        let hash = hash(number, offset);
        let weight = Frames::bytes_for(block.payload_bytes()) + ENTRY_OVERHEAD;
        let is_wanted = |shard: &Shard| {
            let kept = if may_evict { 0 } else { shard.small_bytes + shard.main_bytes };
            kept + weight <= shard.capacity && shard.find(hash, number, offset).is_none()
        };
        let shard = self.shard(hash);
        {
            let mut shard = lock(shard);
            if !is_wanted(&shard) || (fetch == Fetch::Point && !shard.lets_in(hash, weight)) {
                return;
            }
        }
        // Copy without the lock, so that the copy and its page faults block no other thread.
        let block = Some(block.kept(self.frames()));
        let mut shard = lock(shard);
        if !is_wanted(&shard) {
            return;
        }
        let in_main = fetch != Fetch::Scan && shard.is_known(hash);
        if in_main {
            *shard.ghost(hash) = 0;
        }
        shard.evict_for(weight);
        let is_scan = fetch == Fetch::Scan;
        shard.push(hash, Slot { number, offset, block, weight, uses: 0, in_main, is_scan });
    }

    /// The allocator for copies of blocks. `None` if one chunk would exceed the cache's capacity.
    fn frames(&self) -> Option<&Arc<Frames>> {
        (self.capacity() >= CHUNK_BYTES as u64).then_some(&self.frames)
    }

    /// Frees the blocks of a removed sstable. It visits every block, which is too slow for the
    /// event loop.
    pub fn forget(&self, number: u64) {
        for shard in &self.shards {
            let blocks = lock(shard).forget(number);
            // Their memory may return to the system, which is too slow for the lock.
            drop(blocks);
        }
    }

    /// The current statistics.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        let mut out = CacheStats {
            capacity: self.capacity(),
            charged: self.charged(),
            ..CacheStats::default()
        };
        for shard in &self.shards {
            let shard = lock(shard);
            out.bytes += (shard.small_bytes + shard.main_bytes) as u64;
            out.blocks += (shard.small.len() + shard.main.len()) as u64;
            out.hits += shard.hits;
            out.misses += shard.misses;
            out.inserted += shard.inserted;
            out.evicted += shard.evicted;
        }
        out
    }
}

/// Bytes of an open sstable that count against the capacity.
#[derive(Debug)]
pub struct Charge {
    cache: Arc<BlockCache>,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.cache.charged.fetch_sub(self.bytes, Ordering::Relaxed);
        self.cache.rebound();
    }
}

/// How many evicted blocks a shard of so many bytes remembers: about as many as it holds, up to
/// [`GHOSTS_MAX`].
fn ghosts_for(capacity: u64) -> usize {
    (capacity / 4096).min(GHOSTS_MAX).next_power_of_two() as usize
}

/// Ignores poisoning: no update can fail halfway, so the shard is consistent after a panic.
fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Mixes sstable number and offset; fixed, so that runs repeat. The high bits choose the shard, the
/// low ones the place.
#[inline]
fn hash(number: u64, offset: u64) -> u64 {
    let mixed = u128::from(number ^ 0x9e37_79b9_7f4a_7c15)
        * u128::from(offset.wrapping_mul(0xff51_afd7_ed55_8ccd) | 1);
    let folded = (mixed as u64) ^ (mixed >> 64) as u64;
    folded.wrapping_mul(0xd6e8_feb8_6659_fd93) ^ (folded >> 29)
}

#[derive(Debug)]
struct Slot {
    number: u64,
    offset: u64,
    /// `None` in a free slot.
    block: Option<Block>,
    weight: usize,
    uses: u8,
    in_main: bool,
    /// Read for a scan: it leaves no ghost.
    is_scan: bool,
}

/// Part of the keys, with a lock of its own.
#[derive(Debug, Default)]
struct Shard {
    capacity: usize,
    /// Open addressing, linear probing: tag (high half of the hash) | slot + 1; 0 = empty. A power
    /// of two, at most half full.
    table: Vec<(u32, u32)>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    small: VecDeque<u32>,
    main: VecDeque<u32>,
    small_bytes: usize,
    main_bytes: usize,
    /// Tags of blocks that were evicted from the small queue or not admitted, indexed by hash. A
    /// collision replaces the older tag.
    ghosts: Vec<u32>,
    /// How many blocks of point reads have left the small queue unused since the last reused one.
    unused: u32,
    /// Blocks that were kept out since one was let in.
    kept_out: u32,
    hits: u64,
    misses: u64,
    inserted: u64,
    evicted: u64,
}

impl Shard {
    fn new(capacity: u64, ghosts: usize) -> Self {
        let (table, ghosts) = (vec![(0, 0); 64], vec![0; ghosts]);
        Self { capacity: capacity as usize, table, ghosts, ..Self::default() }
    }

    const fn tag(hash: u64) -> u32 {
        (hash >> 32) as u32
    }

    #[inline]
    fn find(&self, hash: u64, number: u64, offset: u64) -> Option<u32> {
        let mask = self.table.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            let (tag, slot) = self.table[at];
            if slot == 0 {
                return None;
            }
            if tag == Self::tag(hash) {
                let found = &self.slots[slot as usize - 1];
                if found.number == number && found.offset == offset {
                    return Some(slot - 1);
                }
            }
            at = (at + 1) & mask;
        }
    }

    fn ghost(&mut self, hash: u64) -> &mut u32 {
        let at = hash as usize & (self.ghosts.len() - 1);
        &mut self.ghosts[at]
    }

    /// Whether a block with this hash was evicted from the small queue, or kept out, not long ago.
    fn is_known(&mut self, hash: u64) -> bool {
        // The tag 0 marks an empty entry, so one tag in 2^32 is never recognized.
        *self.ghost(hash) == Self::tag(hash) && Self::tag(hash) != 0
    }

    /// Whether to admit a block of `weight` from a point read. A rejected block becomes a ghost, so
    /// it is admitted if it is read again soon.
    fn lets_in(&mut self, hash: u64, weight: usize) -> bool {
        let fits = self.small_bytes + self.main_bytes + weight <= self.capacity;
        if fits || self.unused < UNUSED_MIN || self.is_known(hash) {
            return true;
        }
        self.kept_out = (self.kept_out + 1) % LET_IN_ONE_OF;
        if self.kept_out > 0 {
            *self.ghost(hash) = Self::tag(hash);
        }
        self.kept_out == 0
    }

    fn push(&mut self, hash: u64, slot: Slot) {
        if 2 * (self.small.len() + self.main.len() + 1) > self.table.len() {
            self.grow();
        }
        let (queue, bytes) = if slot.in_main {
            (&mut self.main, &mut self.main_bytes)
        } else {
            (&mut self.small, &mut self.small_bytes)
        };
        *bytes += slot.weight;
        let id = self.free.pop().unwrap_or(self.slots.len() as u32);
        queue.push_back(id);
        if id as usize == self.slots.len() {
            self.slots.push(slot);
        } else {
            self.slots[id as usize] = slot;
        }
        self.link(hash, id);
        self.inserted += 1;
    }

    fn link(&mut self, hash: u64, id: u32) {
        let mask = self.table.len() - 1;
        let mut at = hash as usize & mask;
        while self.table[at].1 != 0 {
            at = (at + 1) & mask;
        }
        self.table[at] = (Self::tag(hash), id + 1);
    }

    fn grow(&mut self) {
        self.table = vec![(0, 0); 2 * self.table.len()];
        for id in 0..self.slots.len() {
            let slot = &self.slots[id];
            if slot.block.is_some() {
                self.link(hash(slot.number, slot.offset), id as u32);
            }
        }
    }

    fn evict_for(&mut self, more: usize) {
        while self.small_bytes + self.main_bytes + more > self.capacity {
            if self.small_bytes * 10 > self.capacity || self.main.is_empty() {
                let Some(id) = self.small.pop_front() else { return };
                let slot = &mut self.slots[id as usize];
                if slot.uses > 0 {
                    slot.uses = 0;
                    slot.in_main = true;
                    self.small_bytes -= slot.weight;
                    self.main_bytes += slot.weight;
                    self.main.push_back(id);
                    self.unused = 0;
                } else {
                    if !slot.is_scan {
                        let hash = hash(slot.number, slot.offset);
                        *self.ghost(hash) = Self::tag(hash);
                        self.unused = self.unused.saturating_add(1);
                    }
                    self.remove(id);
                    self.evicted += 1;
                }
            } else {
                let Some(id) = self.main.pop_front() else { return };
                let slot = &mut self.slots[id as usize];
                if slot.uses > 0 {
                    slot.uses -= 1;
                    self.main.push_back(id);
                } else {
                    self.remove(id);
                    self.evicted += 1;
                }
            }
        }
    }

    /// Frees a slot that is in no queue any more.
    fn remove(&mut self, id: u32) -> Option<Block> {
        let slot = &mut self.slots[id as usize];
        let bytes = if slot.in_main { &mut self.main_bytes } else { &mut self.small_bytes };
        *bytes -= slot.weight;
        let block = slot.block.take();
        let hash = hash(slot.number, slot.offset);
        self.free.push(id);
        let mask = self.table.len() - 1;
        let mut hole = hash as usize & mask;
        while self.table[hole].1 != id + 1 {
            hole = (hole + 1) & mask;
        }
        // Move back the entries that collisions displaced, so that no probe stops early at the
        // hole.
        let mut at = hole;
        loop {
            at = (at + 1) & mask;
            let (_, next) = self.table[at];
            if next == 0 {
                break;
            }
            let moved = &self.slots[next as usize - 1];
            let home = self::hash(moved.number, moved.offset) as usize & mask;
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(hole) & mask {
                self.table[hole] = self.table[at];
                hole = at;
            }
        }
        self.table[hole] = (0, 0);
        block
    }

    fn forget(&mut self, number: u64) -> Vec<Block> {
        let is_gone = |id: &u32| self.slots[*id as usize].number == number;
        let gone: Vec<_> = self.small.iter().chain(&self.main).copied().filter(is_gone).collect();
        self.small.retain(|id| !is_gone(id));
        self.main.retain(|id| !is_gone(id));
        gone.into_iter().filter_map(|id| self.remove(id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::BlockType;
    use super::*;
    use proptest::prelude::*;

    /// A block that says whose it is.
    fn block(number: u64, offset: u64, len: usize) -> Block {
        let mut payload = [number.to_be_bytes(), offset.to_be_bytes()].concat();
        payload.resize(len.max(16), 7);
        payload.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 1]);
        Block::new(payload.into(), 0, BlockType::Data).unwrap()
    }

    fn is_block_of(block: &Block, number: u64, offset: u64) -> bool {
        block.bytes(0..16) == [number.to_be_bytes(), offset.to_be_bytes()].concat()
    }

    /// What the queues say is what the slots say, and each block is found.
    fn check(cache: &BlockCache) {
        let mut live = 0;
        for shard in &cache.shards {
            let shard = lock(shard);
            for (queue, bytes, in_main) in
                [(&shard.small, shard.small_bytes, false), (&shard.main, shard.main_bytes, true)]
            {
                let slots = queue.iter().map(|&id| &shard.slots[id as usize]);
                assert_eq!(bytes, slots.clone().map(|slot| slot.weight).sum::<usize>());
                for (slot, &id) in slots.zip(queue) {
                    assert!(slot.in_main == in_main && slot.block.is_some());
                    let hash = hash(slot.number, slot.offset);
                    assert_eq!(shard.find(hash, slot.number, slot.offset), Some(id));
                    live += 1;
                }
            }
            let linked = shard.table.iter().filter(|(_, slot)| *slot != 0).count();
            assert_eq!(linked, shard.small.len() + shard.main.len());
            assert_eq!(linked + shard.free.len(), shard.slots.len());
        }
        let stats = cache.stats();
        assert_eq!(stats.blocks, live);
        assert!(
            stats.bytes + stats.charged <= stats.capacity.max(stats.charged),
            "over its bound: {stats:?}"
        );
    }

    #[derive(Clone, Debug)]
    enum Step {
        Read(u64, u64, usize, Fetch),
        Charge(u64),
        Uncharge,
        Forget(u64),
        Resize(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let fetch = prop::sample::select(vec![
            Fetch::Point,
            Fetch::Ahead,
            Fetch::Scan,
            Fetch::Once,
            Fetch::MemoryOnly,
        ]);
        prop_oneof![
            40 => (0u64..4, 0u64..60, 16usize..3000, fetch)
                .prop_map(|(number, offset, len, fetch)| Step::Read(number, offset, len, fetch)),
            1 => (0u64..30_000).prop_map(Step::Charge),
            1 => Just(Step::Uncharge),
            1 => (0u64..4).prop_map(Step::Forget),
            1 => (0u64..60_000).prop_map(Step::Resize),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        #[ignore = "long"]
        fn stays_within_its_bound_and_gives_back_what_was_put_in(
            capacity in prop_oneof![Just(0u64), 0u64..60_000, Just(5 << 20)],
            steps in prop::collection::vec(step(), 1..600),
        ) {
            let cache = BlockCache::new(capacity);
            let mut charges = Vec::new();
            for step in steps {
                match step {
                    Step::Read(number, offset, len, fetch) => {
                        match cache.get(number, offset, fetch) {
                            Some(found) => prop_assert!(is_block_of(&found, number, offset)),
                            None if fetch == Fetch::MemoryOnly => {}
                            None => {
                                let read = block(number, offset, len);
                                cache.insert(number, offset, &read, fetch, offset % 3 > 0);
                            }
                        }
                    }
                    Step::Charge(bytes) => charges.push(cache.charge(bytes)),
                    Step::Uncharge => drop(charges.pop()),
                    Step::Resize(bytes) => cache.resize(bytes),
                    Step::Forget(number) => {
                        cache.forget(number);
                        prop_assert!((0..60).all(|o| cache.get(number, o, Fetch::Once).is_none()));
                    }
                }
                check(&cache);
            }
            let stats = cache.stats();
            prop_assert!(stats.evicted <= stats.inserted && stats.inserted <= stats.misses);
        }
    }

    fn read(cache: &BlockCache, number: u64, offset: u64, fetch: Fetch) -> bool {
        let found = cache.get(number, offset, fetch).is_some();
        if !found {
            cache.insert(number, offset, &block(number, offset, 4096), fetch, true);
        }
        found
    }

    #[test]
    #[ignore = "long"]
    fn it_becomes_smaller_and_larger_while_it_is_used() {
        let cache = BlockCache::new(64 << 20);
        let fill = || {
            for i in 0..20_000 {
                read(&cache, 1, i * 4108, Fetch::Point);
            }
        };
        fill();
        for mib in [40, 4, 0, 48] {
            cache.resize(mib << 20);
            check(&cache);
            fill();
            check(&cache);
            let stats = cache.stats();
            assert_eq!(stats.capacity, mib << 20);
            assert!(stats.bytes >= (mib << 20) / 10 * 9, "it is used: {stats:?}");
        }
    }

    /// A cache that is smaller than a chunk of frames allocates none.
    #[test]
    fn a_cache_that_is_smaller_than_a_chunk_of_frames_takes_none() {
        for (capacity, has_frames) in [(16 << 10, false), (2 << 20, true)] {
            let cache = BlockCache::new(capacity);
            cache.insert(1, 0, &block(1, 0, 3000), Fetch::Point, true);
            assert!(is_block_of(&cache.get(1, 0, Fetch::Point).unwrap(), 1, 0));
            let frames = format!("{:?}", cache.frames);
            assert_eq!(frames.contains("1 of 512"), has_frames, "{frames}");
        }
    }

    #[test]
    #[ignore = "long"]
    fn a_scan_over_everything_leaves_what_is_asked_for_again_and_again() {
        let cache = BlockCache::new(8 << 20);
        let hot = 0..1500u64;
        for _ in 0..3 {
            for i in hot.clone() {
                read(&cache, 1, i * 4108, Fetch::Point);
            }
        }
        for pass in 0..3 {
            for i in 0..40_000u64 {
                read(&cache, 2, i * 4108, Fetch::Scan);
            }
            let kept = hot.clone().filter(|i| cache.get(1, i * 4108, Fetch::Once).is_some());
            let kept = kept.count();
            assert!(kept > 1400, "pass {pass}: {kept} of 1500 hot blocks are left");
        }
        check(&cache);
    }

    #[test]
    fn what_is_asked_for_often_is_found_mostly_in_a_stream_of_single_reads() {
        // A tenth of the keys has nine tenths of the reads; the cache holds a seventh of all.
        let cache = BlockCache::new(4 << 20);
        let mut x = 7u64;
        let mut hits = 0;
        let reads = 200_000;
        for _ in 0..reads {
            x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let r = x >> 33;
            let i = if r % 10 < 9 { r / 10 % 700 } else { r / 10 % 7000 };
            hits += u64::from(read(&cache, 1, i * 4108, Fetch::Point));
        }
        assert!(hits * 100 > reads * 85, "{hits} hits in {reads}");
        check(&cache);
    }

    #[test]
    #[ignore = "long"]
    fn what_is_read_all_over_the_place_is_mostly_kept_out_until_it_is_read_again() {
        let cache = BlockCache::new(4 << 20);
        for i in 0..50_000 {
            read(&cache, 1, i * 4108, Fetch::Point);
        }
        let stats = cache.stats();
        assert!(stats.inserted < 10_000, "{stats:?}");
        for i in 50_000..50_500 {
            let found = [(); 3].map(|()| read(&cache, 1, i * 4108, Fetch::Point));
            assert!(found[2], "{i}: {found:?}");
        }
        check(&cache);
    }

    /// A block that is soon read again stays in the cache, even if most blocks are read only once.
    #[test]
    #[ignore = "long"]
    fn what_is_read_twice_is_found_also_among_many_blocks_that_are_not() {
        let cache = BlockCache::new(4 << 20);
        let mut found = 0;
        for i in 0..40_000 {
            read(&cache, 1, i * 4108, Fetch::Point);
            found += u64::from(i % 8 == 0 && read(&cache, 1, i * 4108, Fetch::Point));
        }
        assert!(found > 4_900, "{found} of 5000");
        check(&cache);
    }

    #[test]
    #[ignore = "long"]
    fn threads_share_it() {
        let cache = BlockCache::new(3 << 20);
        std::thread::scope(|scope| {
            for thread in 0..4u64 {
                let cache = &cache;
                scope.spawn(move || {
                    let mut x = thread;
                    for i in 0..20_000 {
                        x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(thread + 1);
                        let number = (x >> 33) % 5;
                        let offset = (x >> 40) % 400;
                        let fetch = if i % 3 == 0 { Fetch::Scan } else { Fetch::Point };
                        match cache.get(number, offset, fetch) {
                            Some(found) => assert!(is_block_of(&found, number, offset)),
                            None => {
                                cache.insert(
                                    number,
                                    offset,
                                    &block(number, offset, 4096),
                                    fetch,
                                    true,
                                );
                            }
                        }
                        if i % 5000 == 4999 {
                            cache.forget(number);
                            drop(cache.charge(1 << 20));
                        }
                    }
                });
            }
        });
        check(&cache);
    }
}
