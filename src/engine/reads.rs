//! Reading: gets, and slices of scans.
//!
//! ```text
//!  get ─▶ active memtable ─▶ frozen ones, newest first ─▶ sstables around the key, newest first
//!                                                            │ not open, or a block is not cached
//!                                                            ▼
//!                                     GetJob: that sstable and the ones below, in Lane::Read
//! ```
//!
//! Invariants:
//! - Nothing here blocks but [`GetJob::run`] and [`read_internal_rows`].
//! - The first version at or before the reader's sequence number counts; a range delete that is
//!   newer hides it.

use super::compaction::Garbage;
use super::context::Context;
use super::counted::CountedRanges;
use super::error::EngineError;
use super::lookups::Lookups;
use super::memtable::Memtable;
use super::read_ahead::KeptVersions;
use super::scan::{self, Scan, ScanJob, ScanOptions};
use super::version::{LiveTable, Version};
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

/// What [`crate::Engine::get_versioned`] found, or the work that finds it.
#[derive(Debug)]
pub enum GetVersioned {
    /// The value, if the key has one.
    Ready(Option<VersionedValue>),
    /// An sstable may hold it.
    NeedsDisk(GetJob),
}

/// What a get found, or the work that finds it.
#[derive(Debug)]
pub enum Get {
    /// The value, and the sequence number that wrote it.
    Found {
        /// The sequence number that wrote it.
        seq: SequenceNumber,
        /// The value.
        value: Bytes,
    },
    /// There is none.
    Missing,
    /// An sstable may hold it.
    NeedsDisk(GetJob),
}

impl Get {
    /// What it finds, with the sequence number that wrote it. Blocks on the disk if it has to.
    pub fn run(self) -> Result<Option<(SequenceNumber, Bytes)>, EngineError> {
        match self {
            Self::Found { seq, value } => Ok(Some((seq, value))),
            Self::Missing => Ok(None),
            Self::NeedsDisk(job) => job.run(),
        }
    }
}

/// The rest of a get: pure, over immutable sstables, for [`Lane::Read`](beachdb_env::Lane::Read).
#[derive(Debug)]
pub struct GetJob {
    key: Vec<u8>,
    probe: Probe,
    wanted: Wanted,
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
            live.prefetch(&self.key, self.seq);
        }
    }

    /// Looks the key up; with the value comes the sequence number that wrote it. Blocks on the
    /// disk. An error concerns this get only.
    pub fn run(self) -> Result<Option<(SequenceNumber, Bytes)>, EngineError> {
        Ok(self.run_versioned()?.map(|(version, value)| (version.modified, value)))
    }

    /// The same, with the version of the key.
    pub fn run_versioned(self) -> Result<Option<VersionedValue>, EngineError> {
        self.read(Fetch::Point)
    }

    /// Like [`GetJob::run_versioned`], for a value that a newer one has replaced. Hardly any reader
    /// will ask for it again, so it takes no room in the cache.
    pub fn run_superseded(self) -> Result<Option<VersionedValue>, EngineError> {
        self.read(Fetch::Scan)
    }

    /// Like [`GetJob::run_versioned`], but keeps the block in the cache, because the key is needed
    /// again soon.
    pub(super) fn run_ahead(self) -> Result<Option<VersionedValue>, EngineError> {
        self.read(Fetch::Ahead)
    }

    fn read(mut self, fetch: Fetch) -> Result<Option<VersionedValue>, EngineError> {
        for live in &self.sstables {
            if let Some((seq, kind, value)) =
                live.open()?.get(&self.key, self.seq, &mut self.probe, fetch, self.wanted)?
            {
                self.lookups.note(&self.probe, true);
                return Ok(Some((seq, kind, value))
                    .filter(|(seq, ..)| *seq >= self.hidden_below)
                    .and_then(from_sstable));
            }
        }
        self.lookups.note(&self.probe, false);
        Ok(None)
    }
}

/// The state that reads leave for later reads, for compactions, and for the statistics.
#[derive(Default)]
pub(super) struct Reads {
    pub lookups: Arc<Lookups>,
    pub read_ahead: KeptVersions,
    pub garbage: Garbage,
    pub counted: CountedRanges,
}

impl Reads {
    /// The newest version of `key` at `seq`. `copy` makes the value of what is in a memtable.
    #[inline]
    pub fn find(
        &self,
        cx: &Context,
        key: &[u8],
        seq: Option<SequenceNumber>,
        wanted: Wanted,
        copy: impl Fn(&[u8]) -> Bytes,
    ) -> Result<GetVersioned, EngineError> {
        let seq = check_seq(cx, seq)?;
        let hidden_below = cx.range_deletes.all().covering(key, seq);
        if let Some(found) = find_in_memtables(cx, key, hidden_below..=seq, copy) {
            return Ok(GetVersioned::Ready(found));
        }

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
        if let Some(found) = find_in_memtables(cx, key, hidden_below..=seq, Bytes::copy_from_slice)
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

/// The newest version of `key` in the memtables, if its sequence number is among `seqs`. The
/// outer `None`: the sstables decide.
#[inline]
fn find_in_memtables(
    cx: &Context,
    key: &[u8],
    seqs: RangeInclusive<SequenceNumber>,
    copy: impl Fn(&[u8]) -> Bytes,
) -> Option<Option<VersionedValue>> {
    let entry =
        cx.memtables.newest_first().find_map(|memtable| memtable.newest(key, *seqs.end()))?;
    let found = KeyVersion::decode(entry.trailer, entry.value);
    let found = found.filter(|(version, _)| version.modified >= *seqs.start());
    Some(found.map(|(version, value)| (version, copy(value))))
}

/// The sequence number of a read, if it is readable. `None` stands for the last one.
fn check_seq(cx: &Context, seq: Option<SequenceNumber>) -> Result<SequenceNumber, EngineError> {
    let last_seq = cx.memtables.last_seq();
    let Some(seq) = seq else { return Ok(last_seq) };
    if seq > last_seq {
        return Err(EngineError::SnapshotInFuture { seq, last_seq });
    }

    let oldest_readable = cx.versions.durable().oldest_readable;
    if seq < oldest_readable {
        return Err(EngineError::SnapshotTooOld { seq, oldest_readable });
    }
    Ok(seq)
}

/// The newest version of `key` in the sstables, if its sequence number is among `seqs`. Never
/// blocks.
pub(super) fn find_in_sstables(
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
    let mut probe = Probe::of(key);
    let mut sstables = candidates(version, key, hidden_below..=seq);
    while let Some(live) = sstables.next() {
        match live.get_in_memory(key, seq, &mut probe, wanted) {
            Ok(None) => {}
            Ok(Some(found)) => {
                lookups.note(&probe, true);
                let found = Some(found).filter(|(seq, ..)| *seq >= hidden_below);
                return Ok(GetVersioned::Ready(found.and_then(from_sstable)));
            }
            Err(e) if e.needs_disk() => {
                let rest = sstables.filter(|t| t.may_hold(&mut probe));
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
        .filter(move |t| t.meta.smallest_seq <= last.0 && t.meta.largest_seq >= first.0)
}

/// The value of an sstable's entry, if it has one.
fn from_sstable((seq, kind, stored): (SequenceNumber, ValueKind, Bytes)) -> Option<VersionedValue> {
    let (version, value) = KeyVersion::decode(pack_trailer(seq, kind), &stored)?;
    let header = stored.len() - value.len();
    Some((version, stored.slice(header..)))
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
pub(super) fn read_internal_rows<'a>(
    active: &'a Memtable,
    frozen: Vec<Arc<Memtable>>,
    version: &'a Version,
    seq: SequenceNumber,
) -> impl Iterator<Item = Result<(Vec<u8>, Bytes), EngineError>> + 'a {
    // No range delete hides an internal row.
    let none = Arc::default();
    // The last range is read first.
    let mut ranges =
        vec![(LINKS_END.to_vec(), RESERVED_KEY_END), (RESERVED_KEY_PREFIX.to_vec(), LINKS_START)];
    let slices = std::iter::from_fn(move || {
        let (start, end) = ranges.pop()?;
        let options = ScanOptions { start, end: Some(end.to_vec()), ..ScanOptions::default() };
        let slice = scan::prepare(frozen.iter(), version, &none, &options, seq, None)
            .scan(active)
            .and_then(Scan::run_once);
        Some(match slice {
            Ok(slice) => {
                ranges.extend(slice.resume.map(|resume| (resume, end)));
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
