//! Sstables that are opened when they are first read, and closed when others need their place.
//!
//! ```text
//!  LazyTable ──▶ slot: number, path, open sstable or nothing
//!                  ▲ weak
//!  TableCache: ring of open slots, oldest first
//!              with one too many, it closes the first that was not used since the last look
//! ```
//!
//! So the time to open an engine does not depend on the number of sstables, and a directory may
//! contain more sstables than a process may have open files. The eviction policy is CLOCK: a use
//! sets a flag, and a check clears it.
//!
//! Invariants:
//! - At most `max_open` sstables are kept open, and they use at most three quarters of the block
//!   cache's capacity (at least 16 MiB) in memory. If all of them are in use, a further sstable is
//!   opened for one reader only, and closed afterwards.
//! - A closed sstable keeps only its name in memory. A failed open is not remembered, so the next
//!   read tries again.
//! - [`LazyTable::if_open`] neither blocks nor touches the disk.
//!
//! This module does not protect files from removal. The holder of a `LazyTable` that no version
//! lists any more must keep the engine from removing the file, so that it can still be opened.

use super::cache::BlockCache;
use super::error::TableError;
use super::table::Table;
use beachdb_env::{Disk, OpenMode};
use serde::Serialize;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, TryLockError, Weak};

/// Open sstables may always use this much memory, however small the cache is.
const TABLE_BYTES_MIN: u64 = 16 << 20;

/// The sstables of an engine that are open. It closes unused ones to stay within a limit.
pub struct TableCache {
    disk: Arc<dyn Disk>,
    blocks: Arc<BlockCache>,
    max_open: AtomicUsize,
    /// Oldest first; some may be gone.
    ring: Mutex<VecDeque<Weak<Slot>>>,
    opened: AtomicU64,
    closed: AtomicU64,
}

impl std::fmt::Debug for TableCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableCache").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Slot {
    number: u64,
    path: PathBuf,
    table: RwLock<Option<Arc<Table>>>,
    /// Whether the sstable was used since the last eviction check.
    used: AtomicBool,
}

impl Slot {
    fn mark_used(&self) {
        // The flag is usually set. Skipping the write lets all readers share its cache line.
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
    }
}

/// Counts since the start, and what is open now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct TableCacheStats {
    /// Sstables that are open.
    pub open: u64,
    /// The limit on open sstables.
    pub max_open: u64,
    /// Sstables opened.
    pub opened: u64,
    /// Sstables that were closed so that others could be opened.
    pub closed: u64,
}

impl TableCache {
    /// No sstable is open. Data blocks go through `blocks`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, blocks: Arc<BlockCache>, max_open: usize) -> Arc<Self> {
        Arc::new(Self {
            disk,
            blocks,
            max_open: AtomicUsize::new(max_open.max(1)),
            ring: Mutex::new(VecDeque::new()),
            opened: AtomicU64::new(0),
            closed: AtomicU64::new(0),
        })
    }

    /// The sstable `number` in the file at `path`, which is opened when it is needed.
    #[must_use]
    pub fn table(self: &Arc<Self>, number: u64, path: PathBuf) -> LazyTable {
        let table = RwLock::new(None);
        let used = AtomicBool::new(false);
        LazyTable { slot: Arc::new(Slot { number, path, table, used }), tables: Arc::clone(self) }
    }

    /// Changes the limit. Sstables above a lower limit are closed when the next one is opened.
    pub fn set_max_open(&self, max_open: usize) {
        self.max_open.store(max_open.max(1), Ordering::Relaxed);
    }

    fn max_open(&self) -> usize {
        self.max_open.load(Ordering::Relaxed)
    }

    /// The block cache.
    #[must_use]
    pub const fn blocks(&self) -> &Arc<BlockCache> {
        &self.blocks
    }

    /// The current statistics.
    #[must_use]
    pub fn stats(&self) -> TableCacheStats {
        let ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        TableCacheStats {
            open: ring.iter().filter(|slot| slot.strong_count() > 0).count() as u64,
            max_open: self.max_open() as u64,
            opened: self.opened.load(Ordering::Relaxed),
            closed: self.closed.load(Ordering::Relaxed),
        }
    }

    /// Whether `open` open sstables are too many, or too large.
    fn is_over(&self, open: usize) -> bool {
        let bytes_max = (self.blocks.capacity() / 4 * 3).max(TABLE_BYTES_MIN);
        open > self.max_open() || self.blocks.charged() > bytes_max
    }

    /// Adds `slot`, which is being opened, to the ring, and closes others if necessary. Returns
    /// `false` if it does not fit.
    fn admit(&self, slot: &Arc<Slot>) -> bool {
        self.opened.fetch_add(1, Ordering::Relaxed);
        let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        if ring.len() >= self.max_open() || ring.len() == ring.capacity() {
            ring.retain(|slot| slot.strong_count() > 0);
        }
        // Each is looked at twice at most: the first look may only clear its flag.
        for _ in 0..2 * ring.len() {
            if !self.is_over(ring.len() + 1) {
                break;
            }
            let Some(weak) = ring.pop_front() else { break };
            let Some(old) = weak.upgrade() else { continue };
            let closed = !old.used.swap(false, Ordering::Relaxed)
                && old.table.try_write().is_ok_and(|mut table| {
                    let in_use = table.as_ref().is_some_and(|t| Arc::strong_count(t) > 1);
                    if !in_use {
                        *table = None;
                    }
                    !in_use
                });
            if closed {
                self.closed.fetch_add(1, Ordering::Relaxed);
            } else {
                ring.push_back(weak);
            }
        }
        let fits = !self.is_over(ring.len() + 1);
        if fits {
            ring.push_back(Arc::downgrade(slot));
        } else {
            self.closed.fetch_add(1, Ordering::Relaxed);
        }
        fits
    }
}

/// An sstable that is opened when it is needed. Copies stand for the same one.
#[derive(Clone, Debug)]
pub struct LazyTable {
    slot: Arc<Slot>,
    tables: Arc<TableCache>,
}

impl LazyTable {
    /// Where the sstable is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.slot.path
    }

    /// Calls `look` on the sstable if it is open. Never blocks.
    #[inline]
    pub fn if_open<R>(&self, look: impl FnOnce(&Arc<Table>) -> R) -> Option<R> {
        let table = match self.slot.table.try_read() {
            Ok(table) => table,
            Err(TryLockError::Poisoned(table)) => table.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        let table = table.as_ref()?;
        self.slot.mark_used();
        Some(look(table))
    }

    /// Returns the sstable. A closed one is first opened and passed to `check`, which blocks on the
    /// disk. Hold the result only for one read, because it keeps the sstable open.
    pub fn open<E: From<TableError>>(
        &self,
        check: impl FnOnce(&Table) -> Result<(), E>,
    ) -> Result<Arc<Table>, E> {
        let slot = &self.slot;
        let open = slot.table.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(table) = open {
            slot.mark_used();
            return Ok(table);
        }
        // Concurrent callers wait here, so that the sstable is opened only once.
        let mut place = slot.table.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(table) = &*place {
            return Ok(Arc::clone(table));
        }
        let file = self.tables.disk.open(&slot.path, OpenMode::Read).map_err(TableError::from)?;
        let blocks = Some(Arc::clone(&self.tables.blocks));
        let table = Arc::new(Table::open_with(file, slot.number, blocks)?);
        check(&table)?;
        // `admit` never waits for the lock of another slot, so this cannot deadlock.
        if self.tables.admit(slot) {
            slot.mark_used();
            *place = Some(Arc::clone(&table));
        }
        Ok(table)
    }

    /// Frees its cached blocks before the file is removed. It is too slow for the event loop.
    pub fn forget_blocks(&self) {
        self.tables.blocks.forget(self.slot.number);
    }
}
