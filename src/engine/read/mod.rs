//! The engine's read path: point lookups (*gets*), and the preparation of scans.
//!
//! A key can have versions in several memtables and sstables. A get searches them from newest to
//! oldest, and stops at the first version that the reader may see. If that version is a tombstone,
//! the key has no value.
//!
//! The engine's thread must not wait for the disk. A get therefore searches only what is in memory,
//! and returns a [`GetJob`] if it needs more. The caller can run that job on another thread.
//! The page cache does not count as memory, because even a read with `RWF_NOWAIT` can wait for the
//! disk: on a miss, the kernel starts the read, and ext4 first loads the file's extents.
//!
//! ```text
//!  get ─▶ active memtable ─▶ frozen ones, newest first ─▶ sstables around the key, newest first
//!                                                            │ not open, or a block is not cached
//!                                                            ▼
//!                                     GetJob: that sstable and the ones below, in Lane::Read
//! ```
//!
//! Invariants:
//! - Only [`GetJob::run`], its variants, and [`read_internal_rows`] block.
//! - The newest version at or before the reader's sequence number decides the result, unless a
//!   newer range delete hides it.
//!
//! | file | what |
//! |---|---|
//! | `lookups` | statistics of gets and bloom filters |
//! | `ahead` | versions that a job finds before a transaction needs them |
//! | `scan`, `walk` | range reads, in bounded slices or key by key |
//! | `merge`, `run`, `visible` | what a reader sees of all sources, forwards and backwards |
//! | `level_iter` | the sstables of a level as one source |
//! | `counted` | cached key counts of recently counted ranges |
//! | `estimate` | how large a read would be |
//! | `changes` | every change of a range since a sequence number |

pub(crate) mod ahead;
pub(crate) mod changes;
pub(crate) mod counted;
pub(crate) mod estimate;
pub(crate) mod level_iter;
pub(crate) mod lookups;
pub(crate) mod merge;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod visible;
pub(crate) mod walk;

use crate::compaction::Garbage;
use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::{LiveTable, Version};
use crate::memtable::Memtable;
use crate::read::ahead::KeptVersions;
use crate::read::counted::CountedRanges;
use crate::read::lookups::Lookups;
use crate::read::scan::{Scan, ScanJob, ScanOptions};
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::internal_key::{ValueKind, pack_trailer};
use beachdb_base::lease::{LINKS_END, LINKS_START};
use beachdb_base::{KeyVersion, SequenceNumber};
use beachdb_sstable::{Fetch, Probe, Wanted};
use bytes::Bytes;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// A value, with the version of its key.
pub type VersionedValue = (KeyVersion, Bytes);

/// The result of [`crate::Engine::get_versioned`], or the job that reads it from disk.
#[derive(Debug)]
pub enum GetVersioned {
    /// The value, if the key has one.
    Ready(Option<VersionedValue>),
    /// An sstable may hold the key.
    NeedsDisk(GetJob),
}

/// The result of a get, or the job that reads it from disk.
#[derive(Debug)]
pub enum Get {
    /// The value, and the sequence number that wrote it.
    Found {
        /// The sequence number that wrote it.
        seq: SequenceNumber,
        /// The value.
        value: Bytes,
    },
    /// The key has no value.
    Missing,
    /// An sstable may hold the key.
    NeedsDisk(GetJob),
}

impl Get {
    /// Returns the value and the sequence number that wrote it. Blocks on the disk if necessary.
    pub fn run(self) -> Result<Option<(SequenceNumber, Bytes)>, EngineError> {
        match self {
            Self::Found { seq, value } => Ok(Some((seq, value))),
            Self::Missing => Ok(None),
            Self::NeedsDisk(job) => job.run(),
        }
    }
}

/// The part of a get that needs the disk, to be run in [`Lane::Read`](beachdb_env::Lane::Read). It
/// reads only immutable sstables, so later writes cannot change its result.
#[derive(Debug)]
pub struct GetJob {
    key: Vec<u8>,
    probe: Probe,
    wanted: Wanted,
    /// The reader's sequence number. Newer versions are ignored.
    seq: SequenceNumber,
    /// Older versions are hidden by a range delete.
    hidden_below: SequenceNumber,
    /// Sstables that may hold the key, newest first.
    sstables: Vec<Arc<LiveTable>>,
    lookups: Arc<Lookups>,
}

impl GetJob {
    /// Starts to read the first block that [`GetJob::run`] needs, without waiting for the disk.
    /// Called for several jobs before the first of them runs, it lets the disk serve them at the
    /// same time.
    pub fn prefetch(&self) {
        if let Some(live) = self.sstables.first() {
            live.if_open(|sstable| sstable.prefetch(&self.key, self.seq));
        }
    }

    /// Returns the value and the sequence number that wrote it. Blocks on the disk. An error
    /// affects only this get.
    pub fn run(self) -> Result<Option<(SequenceNumber, Bytes)>, EngineError> {
        Ok(self.run_versioned()?.map(|(version, value)| (version.modified, value)))
    }

    /// Like [`GetJob::run`], but returns the key's whole version.
    pub fn run_versioned(self) -> Result<Option<VersionedValue>, EngineError> {
        self.read(Fetch::Point)
    }

    /// Like [`GetJob::run_versioned`], for a value that a newer one has replaced. Hardly any reader
    /// will ask for it again, so it takes no space in the cache.
    pub fn run_superseded(self) -> Result<Option<VersionedValue>, EngineError> {
        self.read(Fetch::Scan)
    }

    pub(crate) fn read(mut self, fetch: Fetch) -> Result<Option<VersionedValue>, EngineError> {
        for live in &self.sstables {
            let sstable = live.open()?;
            if let Some(entry) =
                sstable.get(&self.key, self.seq, &mut self.probe, fetch, self.wanted)?
            {
                // The remaining sstables can hold only older versions.
                self.lookups.note(&self.probe, true);
                return Ok(visible_value(entry, self.hidden_below));
            }
        }

        self.lookups.note(&self.probe, false);
        Ok(None)
    }
}

/// The state that reads leave for later reads, for compactions, and for the statistics.
#[derive(Default)]
pub(crate) struct Reads {
    pub lookups: Arc<Lookups>,
    pub read_ahead: KeptVersions,
    pub garbage: Garbage,
    pub counted: CountedRanges,
}

impl Reads {
    /// Finds the newest version of `key` at `seq`, or at the last sequence number if `seq` is
    /// `None`. `copy` turns a value borrowed from a memtable into the returned value.
    #[inline]
    pub fn find(
        &self,
        cx: &Context,
        key: &[u8],
        seq: Option<SequenceNumber>,
        wanted: Wanted,
        copy: impl Fn(&[u8]) -> Bytes,
    ) -> Result<GetVersioned, EngineError> {
        // The reader sees only versions in `hidden_below..=seq`. Newer ones were written after its
        // snapshot, and a range delete covers older ones.
        let seq = check_seq(cx, seq)?;
        let hidden_below = cx.range_deletes.all().covering(key, seq);

        // Memtables are newer than all sstables, so a version in a memtable ends the search.
        if let Some(found) =
            find_in_memtables(cx.memtables.newest_first(), key, hidden_below..=seq, copy)
        {
            return Ok(GetVersioned::Ready(found));
        }

        // A job may already have looked up the version, ahead of the transaction that needs it.
        if matches!(wanted, Wanted::Version)
            && let Some(found) = self.read_ahead.get(cx.versions.current(), key, seq)
        {
            let found = found.filter(|version| version.modified >= hidden_below);
            return Ok(GetVersioned::Ready(found.map(|version| (version, Bytes::new()))));
        }

        find_in_sstables(cx.versions.current(), &self.lookups, key, hidden_below..=seq, wanted)
    }

    /// Like [`Reads::find`], but leaves all work on sstables to the job.
    pub fn find_superseded(
        &self,
        cx: &Context,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Result<GetVersioned, EngineError> {
        let seq = check_seq(cx, Some(seq))?;
        let hidden_below = cx.range_deletes.all().covering(key, seq);
        let memtables = cx.memtables.newest_first();
        if let Some(found) =
            find_in_memtables(memtables, key, hidden_below..=seq, Bytes::copy_from_slice)
        {
            return Ok(GetVersioned::Ready(found));
        }

        let sstables: Vec<_> =
            candidates(cx.versions.current(), key, hidden_below..=seq).cloned().collect();
        if sstables.is_empty() {
            return Ok(GetVersioned::Ready(None));
        }

        Ok(GetVersioned::NeedsDisk(GetJob {
            key: key.to_vec(),
            probe: Probe::of(key),
            wanted: Wanted::Value,
            seq,
            hidden_below,
            sstables,
            lookups: Arc::clone(&self.lookups),
        }))
    }

    /// A function that reads a key in the frozen memtables and the sstables of this moment. Later
    /// flushes and compactions do not affect it. It blocks on the disk.
    pub fn frozen_reader(
        &self,
        cx: &Context,
    ) -> impl Fn(&[u8], SequenceNumber) -> Result<Option<VersionedValue>, EngineError> + use<> {
        let newest_first = cx.memtables.frozen().iter().rev();
        let memtables: Vec<_> = newest_first.map(|frozen| Arc::clone(&frozen.memtable)).collect();
        let version = Arc::clone(cx.versions.current());
        let deletes = Arc::clone(cx.range_deletes.all());
        let lookups = Arc::clone(&self.lookups);
        let (oldest_readable, last_seq) = (cx.versions.durable().oldest_readable, cx.frozen_seq());

        move |key, seq| {
            check_readable(seq, oldest_readable, last_seq)?;
            let seqs = deletes.covering(key, seq)..=seq;
            let frozen = memtables.iter().map(Arc::as_ref);
            let found = find_in_memtables(frozen, key, seqs.clone(), Bytes::copy_from_slice);
            if let Some(found) = found {
                return Ok(found);
            }
            match find_in_sstables(&version, &lookups, key, seqs, Wanted::Value)? {
                GetVersioned::Ready(found) => Ok(found),
                GetVersioned::NeedsDisk(job) => job.run_superseded(),
            }
        }
    }

    /// Captures the frozen memtables, sstables, and range deletes that a scan will read.
    pub fn prepare_scan(
        &self,
        cx: &Context,
        options: &ScanOptions,
    ) -> Result<ScanJob, EngineError> {
        let seq = check_seq(cx, options.seq)?;
        let seq = if beachdb_base::planted!(ScanSeesNewer) { cx.memtables.last_seq() } else { seq };

        let frozen = cx.memtables.frozen().iter().map(|frozen| &frozen.memtable);
        let garbage = self.garbage.sink(cx);
        let deletes = cx.range_deletes.all();
        Ok(scan::prepare(frozen, cx.versions.current(), deletes, options, seq, garbage))
    }
}

/// Finds the newest version of `key` in the memtables, up to the end of `seqs`.
///
/// Returns `None` if there is no such version, so the sstables must be searched. Returns
/// `Some(None)` if the key is deleted: the version is a tombstone, or is older than `seqs`.
#[inline]
pub(crate) fn find_in_memtables<'a>(
    mut newest_first: impl Iterator<Item = &'a Memtable>,
    key: &[u8],
    seqs: RangeInclusive<SequenceNumber>,
    copy: impl Fn(&[u8]) -> Bytes,
) -> Option<Option<VersionedValue>> {
    let (hidden_below, seq) = seqs.into_inner();
    let entry = newest_first.find_map(|memtable| memtable.newest(key, seq))?;

    let Some((version, value)) = KeyVersion::decode(entry.trailer, entry.value) else {
        return Some(None);
    };
    if version.modified < hidden_below {
        return Some(None);
    }
    Some(Some((version, copy(value))))
}

/// The sequence number of a read, if it is readable. `None` stands for the last one.
fn check_seq(cx: &Context, seq: Option<SequenceNumber>) -> Result<SequenceNumber, EngineError> {
    let last_seq = cx.memtables.last_seq();
    let Some(seq) = seq else { return Ok(last_seq) };
    check_readable(seq, cx.versions.durable().oldest_readable, last_seq)
}

fn check_readable(
    seq: SequenceNumber,
    oldest_readable: SequenceNumber,
    last_seq: SequenceNumber,
) -> Result<SequenceNumber, EngineError> {
    if seq > last_seq {
        return Err(EngineError::SnapshotInFuture { seq, last_seq });
    }

    // Garbage collection may have dropped versions that an older read would need.
    if seq < oldest_readable {
        return Err(EngineError::SnapshotTooOld { seq, oldest_readable });
    }
    Ok(seq)
}

/// The newest version of `key` in the sstables, if its sequence number is among `seqs`. Never
/// blocks.
pub(crate) fn find_in_sstables(
    version: &Version,
    lookups: &Arc<Lookups>,
    key: &[u8],
    seqs: RangeInclusive<SequenceNumber>,
    wanted: Wanted,
) -> Result<GetVersioned, EngineError> {
    let (hidden_below, seq) = seqs.into_inner();
    if version.is_empty() {
        return Ok(GetVersioned::Ready(None));
    }

    // Search the sstables, newest first, for as long as the needed blocks are in memory.
    let mut probe = Probe::of(key);
    let mut sstables = candidates(version, key, hidden_below..=seq);
    while let Some(live) = sstables.next() {
        match live.get_in_memory(key, seq, &mut probe, wanted) {
            Ok(None) => {}
            Ok(Some(entry)) => {
                lookups.note(&probe, true);
                return Ok(GetVersioned::Ready(visible_value(entry, hidden_below)));
            }
            Err(e) if e.needs_disk() => {
                // An older sstable cannot answer before this one is ruled out. Hand this one to a
                // job, with all older ones that may hold the key.
                let rest = sstables.filter(|sstable| sstable.may_hold(&mut probe));
                let sstables = std::iter::once(live).chain(rest).cloned().collect();
                let key = key.to_vec();
                let lookups = Arc::clone(lookups);
                let job = GetJob { key, probe, wanted, seq, hidden_below, sstables, lookups };
                return Ok(GetVersioned::NeedsDisk(job));
            }
            Err(e) => return Err(e.into()),
        }
    }

    lookups.note(&probe, false);
    Ok(GetVersioned::Ready(None))
}

/// The sstables whose bounds include `key` and one of `seqs`, newest first.
fn candidates<'a>(
    version: &'a Version,
    key: &'a [u8],
    seqs: RangeInclusive<SequenceNumber>,
) -> impl Iterator<Item = &'a Arc<LiveTable>> {
    let (first, last) = seqs.into_inner();
    version
        .around(key)
        .filter(move |live| live.meta.smallest_seq <= last.0 && live.meta.largest_seq >= first.0)
}

/// The value of an sstable entry. `None` if it is a tombstone, or if a range delete hides it.
fn visible_value(
    entry: (SequenceNumber, ValueKind, Bytes),
    hidden_below: SequenceNumber,
) -> Option<VersionedValue> {
    let (seq, kind, stored) = entry;
    if seq < hidden_below {
        return None;
    }

    // Slice off the version header, so that the value is not copied.
    let (version, value) = KeyVersion::decode(pack_trailer(seq, kind), &stored)?;
    let header_len = stored.len() - value.len();
    Some((version, stored.slice(header_len..)))
}

impl From<GetVersioned> for Get {
    fn from(found: GetVersioned) -> Self {
        match found {
            GetVersioned::Ready(Some((version, value))) => {
                Self::Found { seq: version.modified, value }
            }
            GetVersioned::Ready(None) => Self::Missing,
            GetVersioned::NeedsDisk(job) => Self::NeedsDisk(job),
        }
    }
}

/// The rows under the reserved prefix at `seq`, without the attachments of leases. Blocks on the
/// disk.
pub(crate) fn read_internal_rows<'a>(
    active: &'a Memtable,
    frozen: Vec<Arc<Memtable>>,
    version: &'a Version,
    seq: SequenceNumber,
) -> impl Iterator<Item = Result<(Vec<u8>, Bytes), EngineError>> + 'a {
    // No range delete hides an internal row.
    let no_deletes = Arc::default();
    // A stack of the ranges still to read. They exclude the lease attachments.
    let mut ranges =
        vec![(LINKS_END.to_vec(), RESERVED_KEY_END), (RESERVED_KEY_PREFIX.to_vec(), LINKS_START)];

    // Each step scans one slice, and pushes the rest of its range back. An error ends the scan.
    let slices = std::iter::from_fn(move || {
        let (start, end) = ranges.pop()?;
        let options = ScanOptions { start, end: Some(end.to_vec()), ..ScanOptions::default() };
        let slice = scan::prepare(frozen.iter(), version, &no_deletes, &options, seq, None)
            .scan(active)
            .and_then(Scan::run_once);
        Some(match slice {
            Ok(slice) => {
                if let Some(resume) = slice.resume {
                    ranges.push((resume, end));
                }
                slice.entries.into_iter().map(|entry| Ok((entry.key, entry.value))).collect()
            }
            Err(error) => {
                ranges.clear();
                vec![Err(error)]
            }
        })
    });
    slices.flatten()
}
