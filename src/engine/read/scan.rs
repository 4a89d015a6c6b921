//! Scans, in bounded slices.
//!
//! A slice looks at no more than [`SCAN_SLICE_STEPS`] keys and ends when its entries or bytes are
//! full; it then says at which key the next slice resumes. Every slice moves on by at least one
//! key, so a scan always ends.
//!
//! - A forward scan returns ascending keys from the start of the range. [`ScanSlice::resume`] is
//!   the start of the next slice: all remaining keys are at or after it.
//! - A reverse scan returns descending keys from the end of the range. [`ScanSlice::resume`] is the
//!   end of the next slice: all remaining keys are *before* it.
//!
//! If no sstable may hold a key of the range, the whole slice is read at once. Otherwise, a few
//! entries ([`ScanOptions::cached`]) are read at once, as long as their blocks are cached. A
//! [`ScanJob`] reads the rest. It holds the entries found so far and immutable sources: a copied
//! [`Run`] of the active memtable, the frozen memtables, and the sstables.
//!
//! A count is a scan that keeps no entries. Its jobs look at more keys, because each costs less.
//! It skips the blocks that an index has counted, and [pieces](crate::read::counted) of earlier
//! counts.

use crate::compaction::GarbageSink;
use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::version::{Tables, Version};
use crate::memtable::{MemIter, Memtable};
use crate::range_delete::RangeDeletes;
use crate::read::counted::{CountedRanges, PIECE_STEPS, Plan};
use crate::read::merge::Source;
use crate::read::run::{Run, RunLimits};
use crate::read::visible::{SearchEnd, Visible};
use beachdb_base::backup::LiveKey;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::limits::{MAX_SCAN_BYTES, MAX_SCAN_ENTRIES, SCAN_SLICE_STEPS};
use beachdb_base::{KeyVersion, SequenceNumber};
use beachdb_sstable::Fetch;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Most key and value bytes that one scan reads in the event loop.
const SCAN_CACHED_BYTES: usize = 256 << 10;

/// The most keys that one job of a count looks at.
const COUNT_JOB_STEPS: usize = 8 * SCAN_SLICE_STEPS;

/// The cost of a seek in one source, in entries.
const SEEK_STEPS: usize = 4;

/// What to scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanOptions {
    /// The first key, included.
    pub start: Vec<u8>,
    /// The end of the range, excluded; `None` = to the last key.
    pub end: Option<Vec<u8>>,
    /// Most entries in the slice; cut to [`MAX_SCAN_ENTRIES`].
    pub limit: usize,
    /// Most key and value bytes in the slice, which one entry may exceed alone; cut to
    /// [`MAX_SCAN_BYTES`].
    pub max_bytes: usize,
    /// Whether values are left out (and not counted).
    pub keys_only: bool,
    /// From the end of the range down, by descending key.
    pub reverse: bool,
    /// The sequence number to read at; `None` = the last one.
    pub seq: Option<SequenceNumber>,
    /// The most keys to read from memory without a job, if sstables may hold keys of the range.
    pub cached: usize,
}

impl ScanOptions {
    /// Advances the options to the next slice, given the previous one's [`ScanSlice::resume`].
    pub fn go_on(&mut self, resume: Vec<u8>) {
        if self.reverse { self.end = Some(resume) } else { self.start = resume }
    }
}

impl Default for ScanOptions {
    fn default() -> Self {
        Self {
            start: Vec::new(),
            end: None,
            limit: MAX_SCAN_ENTRIES,
            max_bytes: MAX_SCAN_BYTES,
            keys_only: false,
            reverse: false,
            seq: None,
            cached: 0,
        }
    }
}

/// One key of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The sequence number that wrote it.
    pub seq: SequenceNumber,
    /// Its value; empty in a keys-only scan.
    pub value: Bytes,
    /// The number of puts since the key was last deleted, as far as transactions made them.
    pub version: u64,
    /// The sequence number of the first of these puts.
    pub created: SequenceNumber,
    /// The lease of the key; 0 = none.
    pub lease: beachdb_base::LeaseId,
    /// Whether a transaction has written it.
    pub is_of_txn: bool,
}

impl ScanEntry {
    /// Its form in a backup.
    #[doc(hidden)]
    #[must_use]
    pub fn as_live(&self) -> LiveKey<'_> {
        let Self { key, seq, value, version, created, lease, is_of_txn } = self;
        let version =
            KeyVersion { version: *version, created: *created, modified: *seq, lease: *lease };
        LiveKey { key, version, is_of_txn: *is_of_txn, value }
    }
}

/// A part of a scan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScanSlice {
    /// The sequence number it was read at. Pin it to read the following slices of the same state.
    pub seq: SequenceNumber,
    /// The entries, by ascending key, in reverse by descending key. May be empty although there is
    /// more: the slice met only tombstones.
    pub entries: Vec<ScanEntry>,
    /// Where the next slice starts, in reverse where it ends; `None` when the range is done.
    pub resume: Option<Vec<u8>>,
    /// The cost of the slice: the visited entries, live or not, plus a few for each seek.
    pub looked: usize,
}

/// A slice, or the work that makes it.
#[derive(Debug)]
pub enum Scan {
    /// Answered from memory.
    Done(ScanSlice),
    /// An sstable may hold more keys of the range.
    NeedsDisk(Box<ScanJob>),
}

impl Scan {
    /// The slice. Blocks on the disk if it has to.
    pub fn run(self) -> Result<ScanSlice, EngineError> {
        match self {
            Self::Done(slice) => Ok(slice),
            Self::NeedsDisk(job) => job.run(),
        }
    }

    /// The same, without adding blocks to the cache.
    pub(crate) fn run_once(self) -> Result<ScanSlice, EngineError> {
        match self {
            Self::Done(slice) => Ok(slice),
            Self::NeedsDisk(job) => job.run_with(Fetch::Once),
        }
    }
}

/// A part of a count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CountSlice {
    /// The keys that have a value.
    pub keys: usize,
    /// Where the next slice starts; `None` when the range is done.
    pub resume: Option<Vec<u8>>,
}

/// A part of a count, or the work that makes it.
#[derive(Debug)]
pub enum Count {
    /// Answered from memory.
    Done(CountSlice),
    /// An sstable may hold more keys of the range.
    NeedsDisk(CountJob),
}

/// The rest of a part of a count, for [`Lane::Read`](beachdb_env::Lane::Read).
#[derive(Debug)]
pub struct CountJob(Box<ScanJob>);

impl CountJob {
    /// Counts the keys. Blocks on the disk. An error concerns this count only.
    pub fn run(mut self) -> Result<CountSlice, EngineError> {
        self.0.finish(Fetch::Scan, COUNT_JOB_STEPS)?;
        Ok(self.0.into_count())
    }
}

/// The progress of a slice of a count.
#[derive(Debug, Default)]
struct Tally {
    keys: usize,
    /// The slice ends here, although the range continues.
    stop: Option<Vec<u8>>,
    pieces: Option<CountedRanges>,
}

/// The rest of a scan slice: pure, over immutable inputs, for
/// [`Lane::Read`](beachdb_env::Lane::Read).
#[derive(Debug)]
pub struct ScanJob {
    /// The part of the slice that was read from memory.
    found: ScanSlice,
    /// In a count, the number of keys takes the place of the entries.
    counted: Option<Tally>,
    /// The options, with the range narrowed to the unread part.
    options: ScanOptions,
    run: Run,
    deletes: Arc<RangeDeletes>,
    /// Oldest first.
    frozen: Vec<Arc<Memtable>>,
    /// See [`Version::runs`].
    sstables: Vec<(Tables, Range<usize>)>,
    garbage: Option<GarbageSink>,
}

impl ScanJob {
    /// Reads the slice. Blocks on the disk. An error concerns this scan only.
    pub fn run(self) -> Result<ScanSlice, EngineError> {
        self.run_with(Fetch::Scan)
    }

    fn run_with(mut self, fetch: Fetch) -> Result<ScanSlice, EngineError> {
        self.finish(fetch, SCAN_SLICE_STEPS)?;
        Ok(self.found)
    }

    pub(crate) fn scan(mut self, active: &Memtable) -> Result<Scan, EngineError> {
        Ok(if self.start(active)? { Scan::Done(self.found) } else { Scan::NeedsDisk(self.into()) })
    }

    pub(crate) fn count(
        mut self,
        cx: &Context,
        counted: &CountedRanges,
    ) -> Result<Count, EngineError> {
        let ScanOptions { start, end, reverse, .. } = &mut self.options;
        let has_rows = **start < *RESERVED_KEY_END
            && end.as_deref().is_none_or(|end| end > RESERVED_KEY_PREFIX);
        let mut tally = Tally::default();
        if !has_rows && !*reverse {
            let Plan { known_keys: keys, start: next, stop } =
                counted.plan(cx, start, end.as_deref(), self.found.seq);
            let Some(next) = next else {
                return Ok(Count::Done(CountSlice { keys, resume: None }));
            };
            *start = next;
            if stop.is_some() {
                end.clone_from(&stop);
            }
            tally = Tally { keys, stop, pieces: Some(counted.clone()) };
        }

        self.counted = Some(tally);
        self.options.keys_only = true;
        Ok(match self.start(cx.memtables.active())? {
            true => Count::Done(self.into_count()),
            false => Count::NeedsDisk(CountJob(self.into())),
        })
    }

    fn into_count(self) -> CountSlice {
        let Tally { keys, stop, .. } = self.counted.unwrap_or_default();
        CountSlice { keys, resume: self.found.resume.or(stop) }
    }

    /// Does the event loop's part; `true` if no job is needed.
    fn start(&mut self, active: &Memtable) -> Result<bool, EngineError> {
        let is_empty = self.options.end.as_ref().is_some_and(|end| *end <= self.options.start);
        if is_empty || self.begin(active)? {
            return Ok(true);
        }
        let options = &self.options;
        let limits = RunLimits {
            start: &options.start,
            end: options.end.as_deref(),
            seq: self.found.seq,
            live: options.limit,
            // Often the sstables fill the slice, and most of the copy is not used.
            bytes: options.max_bytes.min(SCAN_CACHED_BYTES),
            keys_only: options.keys_only,
            keys: SCAN_SLICE_STEPS,
            reverse: options.reverse,
        };
        self.run = Run::copy(active, limits);
        Ok(false)
    }

    /// Does the job's part.
    fn finish(&mut self, fetch: Fetch, steps: usize) -> Result<(), EngineError> {
        let mut run = std::mem::take(&mut self.run);
        let run_end = run.bound.take();
        if let Some(bound) = &run_end {
            if self.options.reverse {
                self.options.start.clone_from(bound);
            } else {
                self.options.end = Some(bound.clone());
            }
        }
        self.read(Source::Run(run), fetch, (steps, usize::MAX))?;
        if self.found.resume.is_none() {
            self.found.resume = run_end;
        }
        Ok(())
    }

    /// Reads as much of the slice as is in memory. Returns whether the slice is complete.
    fn begin(&mut self, active: &Memtable) -> Result<bool, EngineError> {
        let in_sstables = !self.sstables.is_empty();
        let most = match self.options.cached {
            _ if !in_sstables => (SCAN_SLICE_STEPS, usize::MAX),
            0 => return Ok(false),
            keys => (keys, SCAN_CACHED_BYTES),
        };
        match self.read(Source::Active(MemIter::new(active)), Fetch::MemoryOnly, most) {
            Ok(SearchEnd::Limit) if in_sstables => {}
            Ok(_) => return Ok(true),
            Err(EngineError::Table(e)) if e.needs_disk() => {
                let behind: &[u8] = if self.options.reverse { b"" } else { b"\0" };
                let last = self.found.entries.last();
                self.found.resume = last.map(|last| [last.key.as_slice(), behind].concat());
            }
            Err(e) => return Err(e),
        }
        if let Some(resume) = self.found.resume.take() {
            self.options.go_on(resume);
        }
        Ok(false)
    }

    /// Continues the read over all sources, up to `most` (keys, bytes). `active` is the active
    /// memtable or a copied run of it.
    fn read(
        &mut self,
        active: Source<'_>,
        fetch: Fetch,
        most: (usize, usize),
    ) -> Result<SearchEnd, EngineError> {
        let seq = self.found.seq;
        let mut sources = vec![active];
        let frozen = self.frozen.iter().rev();
        sources.extend(frozen.map(|t| Source::Frozen(MemIter::new(Arc::clone(t)))));
        sources.extend(self.sstables.iter().map(|run| Source::for_reader(run.clone(), fetch, seq)));
        let (mut steps, most_bytes) = most;
        self.found.looked += SEEK_STEPS * sources.len() + steps;
        let deletes = Arc::clone(&self.deletes);
        let horizon = self.garbage.as_ref().map_or(SequenceNumber::ZERO, |sink| sink.horizon);
        let mut visible = Visible::new(sources, deletes, seq, self.options.keys_only, horizon);
        let Self { found, counted, options, .. } = self;
        let found = match counted {
            Some(tally) => add_count(found, tally, &mut visible, options, &mut steps),
            None => add_entries(found, &mut visible, options, &mut steps, most_bytes),
        };
        self.found.looked -= steps;
        if let Some(garbage) = &self.garbage {
            let ScanOptions { start, end, reverse, .. } = &self.options;
            let (start, end) = match self.found.resume.as_deref() {
                Some(resume) if *reverse => (resume, end.as_deref()),
                resume => (&start[..], resume.or(end.as_deref())),
            };
            garbage.report(start, end, visible.take_garbage());
        }
        found
    }
}

/// Prepares a slice over the given sources at `seq`, which the caller has checked.
pub(crate) fn prepare<'a>(
    frozen: impl Iterator<Item = &'a Arc<Memtable>>,
    version: &Version,
    deletes: &Arc<RangeDeletes>,
    options: &ScanOptions,
    seq: SequenceNumber,
    garbage: Option<GarbageSink>,
) -> ScanJob {
    let mut options = options.clone();
    options.limit = options.limit.clamp(1, MAX_SCAN_ENTRIES);
    options.max_bytes = options.max_bytes.clamp(1, MAX_SCAN_BYTES);
    if options.start.is_empty() {
        // A seek needs a non-empty key. No key is empty, so the range stays the same.
        options.start.push(0);
    }
    let found = ScanSlice { seq, ..ScanSlice::default() };
    let end = options.end.as_deref().map(|end| end.max(&options.start));
    let sstables = version.runs(&options.start, end, seq);
    let frozen = frozen.cloned().collect();
    let deletes = Arc::clone(deletes);
    let run = Run::default();
    ScanJob { found, counted: None, options, run, deletes, frozen, sstables, garbage }
}

fn seek(visible: &mut Visible<'_>, options: &ScanOptions) -> Result<(), EngineError> {
    match options.reverse {
        true => visible.seek_back(options.end.as_deref()),
        false => visible.seek(&options.start),
    }
}

/// Adds the number of visible keys to `tally`, until the steps are used up. After an error, nothing
/// is added.
fn add_count(
    out: &mut ScanSlice,
    tally: &mut Tally,
    visible: &mut Visible<'_>,
    options: &ScanOptions,
    steps: &mut usize,
) -> Result<SearchEnd, EngineError> {
    let end = options.end.as_deref();
    let mut total = tally.keys;
    let mut start = options.start.clone();
    seek(visible, options)?;

    loop {
        // Count one piece.
        let mut keys = 0;
        let mut left = PIECE_STEPS.min(*steps);
        *steps -= left;
        let found = loop {
            match visible.find(&options.start, end, &mut left)? {
                SearchEnd::Entry => keys += visible.pass_counted(end)?,
                other => break other,
            }
        };
        *steps += left;

        let resume = (found == SearchEnd::Limit).then(|| visible.resume());
        if let Some(pieces) = &tally.pieces {
            pieces.record(&start, resume.as_deref().or(end), keys, out.seq);
        }
        total += keys;
        match resume {
            Some(next) if *steps > 0 => start = next,
            resume => {
                (tally.keys, out.resume) = (total, resume);
                return Ok(found);
            }
        }
    }
}

/// Adds the visible entries of the range to `out` until it is full. Returns [`SearchEnd::Limit`] if
/// it uses up `steps` or exceeds `most_bytes` first.
fn add_entries(
    out: &mut ScanSlice,
    visible: &mut Visible<'_>,
    options: &ScanOptions,
    steps: &mut usize,
    most_bytes: usize,
) -> Result<SearchEnd, EngineError> {
    let start = options.start.as_slice();
    let end = options.end.as_deref();
    let mut bytes: usize = out.entries.iter().map(|e| e.key.len() + e.value.len()).sum();
    seek(visible, options)?;
    loop {
        match visible.find(start, end, steps)? {
            SearchEnd::End => return Ok(SearchEnd::End),
            SearchEnd::Limit => {
                out.resume = Some(visible.resume());
                return Ok(SearchEnd::Limit);
            }
            SearchEnd::Entry => {}
        }
        let key = visible.key();
        let size = key.len() + if options.keys_only { 0 } else { visible.value().len() };
        if let Some(last) = out.entries.last()
            && (out.entries.len() >= options.limit || bytes + size > options.max_bytes)
        {
            let resume = if options.reverse { &last.key } else { key };
            out.resume = Some(resume.to_vec());
            return Ok(SearchEnd::Entry);
        }
        bytes += size;
        if bytes > most_bytes {
            *steps = 0;
        }
        let value = if options.keys_only { Bytes::new() } else { visible.value_bytes() };
        let KeyVersion { version, created, modified: seq, lease } = visible.version();
        let key = key.to_vec();
        let is_of_txn = visible.is_of_txn();
        out.entries.push(ScanEntry { key, seq, value, version, created, lease, is_of_txn });
        visible.pass();
    }
}
