//! A version: the set of live sstables at one moment, immutable and shared.
//!
//! ```text
//!  level 0   [7: a…z] [6: c…k] [4: b…y]         newest first; they overlap
//!  level 1   [3: a…f] [5: g…p] [2: q…z]         by key; disjoint
//!  …                                            each about ten times the one above
//!  level 6   [1: a…c] [8: d…h] …
//! ```
//!
//! A read pins the `Arc<Version>` of its moment (or the sstables it needs from it); installing a
//! flush or a compaction makes a new version and leaves the old one to its readers.
//!
//! Invariants:
//! - For any key, every version of it in an sstable is newer than every version of it in an sstable
//!   further down, and among sstables of level 0 the one with the higher number has the newer ones.
//!   So the first sstable that knows a key, asked from the top, has its newest version.
//! - Below level 0 all versions of a key are in one sstable of the level: at most one sstable of it
//!   is asked for a key, and a scan reads the level's sstables one after the other (`LevelIter`).
//! - An sstable that moved to another level is another [`LiveTable`] of the same file; `hold`
//!   counts both.

use crate::error::EngineError;
use crate::manifest::edit::{MAX_LEVELS, TableMeta};
use crate::manifest::state::State;
use crate::manifest::table_file_name;
use crate::space::table_dir::TableDir;
use beachdb_base::SequenceNumber;
use beachdb_base::internal_key::ValueKind;
use beachdb_env::DirEntry;
use beachdb_sstable::{Fetch, LazyTable, Probe, Table, TableCache, TableError, TableIter, Wanted};
use bytes::Bytes;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// A live sstable. Its file is opened by the first read.
#[derive(Debug)]
pub struct LiveTable {
    pub meta: TableMeta,
    sstable: LazyTable,
    /// Shared by all `LiveTable`s of the same file. The file stays until the last one is dropped.
    hold: Arc<Hold>,
}

/// Keeps the file of an sstable that was live.
#[derive(Debug, Default)]
pub struct Hold {
    /// The file is about to be removed and can no longer be kept.
    gone: AtomicBool,
}

impl Hold {
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }
}

impl LiveTable {
    /// The sstable that `meta` describes, in `dir`. The disk is not touched.
    #[must_use]
    pub fn new(sstables: &Arc<TableCache>, dir: &Path, meta: &TableMeta) -> Self {
        let sstable = sstables.table(meta.number, dir.join(table_file_name(meta.number)));
        Self { meta: meta.clone(), sstable, hold: Arc::default() }
    }

    /// The open sstable, which is checked to be the one of the manifest when it is opened. Blocks
    /// on the disk.
    ///
    /// # Errors
    /// The file is damaged or unreadable, or does not match the manifest. An error affects only
    /// this read, and the next one tries again.
    pub fn open(&self) -> Result<Arc<Table>, EngineError> {
        self.sstable.open(|sstable| {
            let wrong = |difference: Difference| difference.in_file(self.sstable.path());
            Difference::unless_equal("its length", self.meta.bytes, sstable.bytes())
                .map_err(wrong)?;
            check_properties(&self.meta, sstable).map_err(wrong)
        })
    }

    /// An iterator over its entries, without a position until a seek. Blocks on the disk. With
    /// [`Fetch::MemoryOnly`] it returns [`TableError::NotInMemory`] if the sstable is not open.
    pub fn iter(&self, fetch: Fetch) -> Result<TableIter, EngineError> {
        if fetch != Fetch::MemoryOnly {
            return Ok(self.open()?.iter_with(fetch));
        }
        let iter = self.sstable.if_open(|sstable| sstable.iter_with(fetch));
        iter.ok_or_else(|| TableError::NotInMemory.into())
    }

    /// Looks up `key` in memory. Returns [`TableError::NotInMemory`] if the lookup needs the disk.
    pub(crate) fn get_in_memory(
        &self,
        key: &[u8],
        seq: SequenceNumber,
        probe: &mut Probe,
        wanted: Wanted,
    ) -> Result<Option<(SequenceNumber, ValueKind, Bytes)>, TableError> {
        self.sstable
            .if_open(|sstable| sstable.get(key, seq, probe, Fetch::MemoryOnly, wanted))
            .unwrap_or(Err(TableError::NotInMemory))
    }

    /// Whether the sstable may hold the key of `probe`, which must be in its key range. It uses
    /// only memory, and returns `true` if the sstable is not open.
    #[must_use]
    pub(crate) fn may_hold(&self, probe: &mut Probe) -> bool {
        self.if_open(|sstable| sstable.admits(probe)).unwrap_or(true)
    }

    /// What `look` finds in the sstable, if it is open. Never blocks.
    pub(crate) fn if_open<R>(&self, look: impl FnOnce(&Table) -> R) -> Option<R> {
        self.sstable.if_open(|sstable| look(sstable))
    }

    /// Evicts the sstable's blocks from the cache. This visits every cached block, so do not call
    /// it in the event loop.
    pub fn forget_blocks(&self) {
        self.sstable.forget_blocks();
    }

    #[must_use]
    pub fn moved_to(&self, level: u8) -> Self {
        let meta = TableMeta { level, ..self.meta.clone() };
        Self { meta, sstable: self.sstable.clone(), hold: Arc::clone(&self.hold) }
    }

    #[must_use]
    pub fn is_last(sstable: &Arc<Self>) -> bool {
        Arc::strong_count(sstable) == 1 && Arc::strong_count(&sstable.hold) == 1
    }

    /// A weak handle on the file. Upgrading it keeps the file, unless its removal has already
    /// begun.
    #[must_use]
    pub fn hold(&self) -> Weak<Hold> {
        Arc::downgrade(&self.hold)
    }

    /// Marks the file for removal, because this was [the last](Self::is_last) reference.
    pub fn give_up(&self) {
        self.hold.gone.store(true, Ordering::Release);
    }

    #[must_use]
    pub fn overlaps(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.meta.overlaps(start, end)
    }
}

/// A mismatch between an sstable and its description.
#[derive(Debug)]
pub(crate) struct Difference {
    pub what: &'static str,
    pub expected: String,
    pub found: String,
}

impl Difference {
    pub fn in_file(self, path: &Path) -> EngineError {
        let Self { what, expected, found } = self;
        EngineError::WrongTable { path: path.to_path_buf(), what, expected, found }
    }

    pub fn unless_equal<T: PartialEq + ToString>(
        what: &'static str,
        expected: T,
        found: T,
    ) -> Result<(), Self> {
        if expected == found {
            return Ok(());
        }
        Err(Self { what, expected: expected.to_string(), found: found.to_string() })
    }
}

/// Checks that `sstable` is the one that `meta` describes. Its length is the caller's to check.
pub(crate) fn check_properties(meta: &TableMeta, sstable: &Table) -> Result<(), Difference> {
    let p = sstable.properties();
    for (what, expected, found) in [
        ("its number of entries", meta.entries, p.entries),
        ("its number of tombstones", meta.deletes, p.deletes),
        ("its smallest sequence number", meta.smallest_seq, p.smallest_seq),
        ("its largest sequence number", meta.largest_seq, p.largest_seq),
    ] {
        Difference::unless_equal(what, expected, found)?;
    }
    for (what, expected, found) in [
        ("its first key", &meta.smallest_key, &p.smallest_key),
        ("its last key", &meta.largest_key, &p.largest_key),
    ] {
        if expected != found {
            // The message omits the key, because it appears in logs and on public pages.
            let found = format!("one of {} bytes", found.len());
            return Err(Difference { what, expected: "another one".to_owned(), found });
        }
    }
    Ok(())
}

/// Sstables of one level.
pub type Tables = Arc<[Arc<LiveTable>]>;

/// An immutable set of live sstables, by level.
#[derive(Debug, Default)]
pub struct Version {
    levels: [Tables; MAX_LEVELS as usize],
}

impl Version {
    /// Creates a version from sstables in any order. They must satisfy the invariants of [`State`].
    #[must_use]
    pub fn new(sstables: impl IntoIterator<Item = Arc<LiveTable>>) -> Self {
        Self::default().with(&[], &Vec::from_iter(sstables))
    }

    /// Creates the version of `state`. `files` lists `dir`, sorted by name. Each sstable must be
    /// listed with the length that the manifest records. No sstable is opened.
    pub(crate) fn of_state(
        dir: &TableDir,
        state: &State,
        files: &[DirEntry],
    ) -> Result<Self, EngineError> {
        for meta in state.tables.values() {
            let name = table_file_name(meta.number);
            let path = || dir.file(meta.number);
            let found = files.binary_search_by(|file| file.name.as_str().cmp(&name));
            let Some(file) = found.ok().map(|at| &files[at]).filter(|file| !file.is_dir) else {
                return Err(EngineError::MissingTable { path: path() });
            };
            let wrong = |difference: Difference| difference.in_file(&path());
            Difference::unless_equal("its length", meta.bytes, file.len).map_err(wrong)?;
        }
        Ok(Self::new(state.tables.values().map(|meta| dir.sstable(meta))))
    }

    /// This version after an edit that removes these sstables (level, number) and adds those.
    /// Levels that it does not touch are shared.
    #[must_use]
    pub fn with(&self, removed: &[(u8, u64)], added: &[Arc<LiveTable>]) -> Self {
        let mut levels = self.levels.clone();
        for (level, shared) in (0..).zip(&mut levels) {
            let mut sstables: Vec<_> =
                added.iter().filter(|t| t.meta.level == level).cloned().collect();
            if sstables.is_empty() && removed.iter().all(|(from, _)| *from != level) {
                continue;
            }
            let kept = shared.iter().filter(|t| !removed.contains(&(level, t.meta.number)));
            sstables.extend(kept.cloned());
            if level == 0 {
                sstables.sort_by_key(|sstable| std::cmp::Reverse(sstable.meta.number));
            } else {
                sstables.sort_by(|a, b| a.meta.smallest_key.cmp(&b.meta.smallest_key));
                debug_assert!(
                    sstables.is_sorted_by(|a, b| a.meta.largest_key < b.meta.smallest_key)
                );
            }
            *shared = sstables.into();
        }
        Self { levels }
    }

    /// All sstables, newest first: level 0, then those below by level and key.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<LiveTable>> {
        self.levels.iter().flat_map(|level| level.iter())
    }

    /// The sstables of one level: 0 newest first, the others by ascending key.
    #[must_use]
    pub fn level(&self, level: u8) -> &Tables {
        &self.levels[usize::from(level)]
    }

    /// The sstables whose key range holds `key`, newest first: those of level 0, then at most one
    /// of each level.
    pub fn around<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Arc<LiveTable>> {
        let top = self.levels[0].iter().filter(move |t| {
            t.meta.smallest_key.as_slice() <= key && key <= t.meta.largest_key.as_slice()
        });
        let below = self.levels[1..].iter().filter_map(move |sstables| {
            let at = sstables.partition_point(|t| t.meta.largest_key.as_slice() < key);
            sstables.get(at).filter(|t| t.meta.smallest_key.as_slice() <= key)
        });
        top.chain(below)
    }

    /// The sstables of a level below 0 whose key range meets `start..end`: a part of
    /// [`Version::level`].
    #[must_use]
    pub fn overlapping(&self, level: u8, start: &[u8], end: Option<&[u8]>) -> Range<usize> {
        let sstables = self.level(level);
        let from = sstables.partition_point(|t| t.meta.largest_key.as_slice() < start);
        let len = end.map_or(sstables.len() - from, |end| {
            sstables[from..].partition_point(|t| t.meta.smallest_key.as_slice() < end)
        });
        from..from + len
    }

    /// The sorted runs that a reader of `start..end` at `seq` merges, newest first: each sstable of
    /// level 0, and a part of each deeper level.
    pub(crate) fn runs(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
    ) -> Vec<(Tables, Range<usize>)> {
        let mut runs = Vec::new();
        for sstable in self.level(0).iter() {
            if sstable.meta.smallest_seq <= seq.0 && sstable.overlaps(start, end) {
                runs.push((Tables::from([Arc::clone(sstable)]), 0..1));
            }
        }
        for level in 1..MAX_LEVELS {
            let range = self.overlapping(level, start, end);
            if !range.is_empty() {
                runs.push((Arc::clone(self.level(level)), range));
            }
        }
        runs
    }

    /// How many sstables.
    #[must_use]
    pub fn len(&self) -> usize {
        self.levels.iter().map(|level| level.len()).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.tables().map(|t| t.meta.bytes).sum()
    }
}
