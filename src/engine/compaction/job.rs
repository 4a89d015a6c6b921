//! The background job of a compaction, which runs in [`Lane::Compact`](beachdb_env::Lane::Compact).
//! It reads immutable sstables, and has no side effects except on the disk.
//!
//! The job merges its inputs, drops the versions that [`Keep`] rejects, and writes sstables of the
//! output level. An output always ends between two user keys, for one of these reasons:
//! - It has reached its full size, or its index a quarter of that. Long keys may compress well in
//!   the data, but the index is in memory and uncompressed.
//! - It has reached half that size, at the border of a *grandparent*: an sstable in the level
//!   below.
//! - It overlaps so many grandparents that its own compaction would be too large.
//!
//! The job begins only if the disk has space for its outputs. It stops if other writers take this
//! space. The last free space therefore remains available to the log.
//!
//! The same inputs yield the same bytes, and the inputs never change. A failed job removes its
//! outputs. If it cannot, the next open removes them.

use super::super::error::EngineError;
use super::super::flush::meta_of;
use super::super::manifest::remove_or_warn;
use super::super::options::TableFormat;
use super::super::range_delete::RangeDeletes;
use super::gap;
use super::policy::Pick;
use super::reclaim::Measurement;
use super::yielding::Pacer;
use crate::compaction::gc::{Keep, Verdict};
use crate::manifest::edit::{MAX_LEVELS, TableMeta};
use crate::manifest::version::{LiveTable, Tables, Version};
use crate::read::merge::{Merge, Source};
use crate::space::owned_keys::OwnedKeys;
use crate::space::table_dir::TableDir;
use beachdb_base::{Nanos, SequenceNumber, internal_key};
use beachdb_env::OpenMode;
use beachdb_sstable::{TableBuilder, TableError};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// After this many versions the job checks whether it was cancelled, and reports its progress.
const STEP: u64 = 1_024;
/// The free space is measured after at least this many bytes of output.
const MEASURE_BYTES_MIN: u64 = 4_096;
/// An index of this size never ends an output.
const INDEX_BYTES_MIN: u64 = 256 << 10;
/// The newer sstables are read entry by entry for this long before they are searched for a key.
const STEPS_BEFORE_SEEK: usize = 8;

/// The state that a running job shares with its owner.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Key and value bytes merged so far.
    pub merged_bytes: AtomicU64,
    /// How many file numbers the job used, even if it failed. Each may have left a file behind.
    pub numbers_used: AtomicU64,
    pub cancelled: AtomicBool,
}

pub(crate) struct CompactJob {
    pub dir: TableDir,
    pub build: TableFormat,
    pub pick: Pick,
    /// All live sstables at the time of the pick, including those that are not inputs.
    pub version: Arc<Version>,
    pub horizon: SequenceNumber,
    pub row_horizon: SequenceNumber,
    /// The range deletes that were live: those up to the horizon are applied.
    pub deletes: Arc<RangeDeletes>,
    /// Foreign keys are omitted.
    pub owned: Option<OwnedKeys>,
    pub numbers: Range<u64>,
    pub table_bytes: u64,
    /// The most memory for the indexes of level 0, whose sstables are all open during the merge.
    pub index_bytes: u64,
    /// The space that must remain free in addition to its outputs.
    pub headroom_bytes: u64,
    pub output_bytes: u64,
    /// Sorted runs of sstables that are newer than the inputs. Versions that they hide are omitted.
    pub newer: Vec<Tables>,
    /// Outputs end when they overlap with more bytes of the level below than this.
    pub most_overlap: u64,
    pub progress: Arc<Progress>,
    /// `None`: the job never yields to requests.
    pub pacer: Option<Pacer>,
}

/// A compaction that has only to be installed: its sstables are in no manifest yet.
#[derive(Debug)]
pub(crate) struct Compacted {
    /// The inputs that it has used.
    pub pick: Pick,
    pub sstables: Vec<Arc<LiveTable>>,
    /// Versions left out because no reader can want them.
    pub hidden: u64,
    /// Tombstones left out because they hide nothing.
    pub spent: u64,
    pub horizon: SequenceNumber,
    /// Nanoseconds that the job took. Its owner measures them.
    pub ns: u64,
}

/// Why a compaction produced no sstables.
#[derive(Debug)]
pub(crate) enum Fault {
    /// An input cannot be read.
    Input(EngineError),
    /// The outputs might not fit on the disk, or did not: nothing is left of them.
    NoSpace { needed: u64, free: u64 },
    /// An output cannot be written.
    Output(EngineError),
    /// The owner cancelled the compaction.
    Cancelled,
}

impl CompactJob {
    /// Runs the compaction. Blocks on the disk.
    pub fn run(mut self) -> Result<Compacted, Fault> {
        // 1. Refuse to start if the outputs would take the space that the log needs.
        self.limit_indexes().map_err(Fault::Input)?;
        let borders = gap::skip(&mut self.pick).map_err(Fault::Input)?;
        self.check_free_space(self.output_bytes.min(self.pick.bytes()))?;
        let mut outputs = Outputs {
            job: &self,
            borders,
            next: self.numbers.start,
            open: None,
            done: Vec::new(),
            done_bytes: 0,
            measure_at: MEASURE_BYTES_MIN,
            last_key: Vec::new(),
            grandparents: Grandparents::new(&self),
        };
        // 2. Merge. Each output is synced when it ends.
        let merged = merge(&self, |at| outputs.add(at));
        let written = self.numbers.start..outputs.next;
        self.progress.numbers_used.store(written.end - written.start, Ordering::Relaxed);
        // 3. End the last output, sync the directory once for all of them, and open them.
        let result = match merged {
            Ok((hidden, spent)) => match outputs.finish() {
                Ok(sstables) => {
                    let (pick, horizon) = (self.pick.clone(), self.horizon);
                    Ok(Compacted { pick, sstables, hidden, spent, horizon, ns: 0 })
                }
                Err(e) => Err(Fault::Output(e)),
            },
            Err(fault) => {
                drop(outputs);
                Err(fault)
            }
        };
        // 4. After a failure, remove the outputs. The inputs remain in any case, because the
        //    manifest still names them.
        let keep = match &result {
            Ok(_) => true,
            // The process stops. The files remain for an analysis until the next open.
            Err(Fault::Output(e) | Fault::Input(e)) if e.is_simulated_crash() => true,
            Err(Fault::Output(e)) => !e.may_build_again(),
            Err(Fault::Input(_) | Fault::Cancelled | Fault::NoSpace { .. }) => false,
        };
        let inputs = self
            .pick
            .inputs()
            .filter(|_| beachdb_base::planted!(InputsRemovedEarly) && result.is_ok());
        for number in written.filter(|_| !keep).chain(inputs.map(|input| input.meta.number)) {
            remove_or_warn(&*self.dir.disk, &self.dir.file(number));
        }
        result
    }

    /// Reads the only input, and writes nothing. Blocks on the disk.
    pub fn measure(self) -> Result<Measurement, Fault> {
        let mut kept_bytes = 0;
        merge(&self, |at| {
            kept_bytes += entry_bytes(at);
            Ok(())
        })?;
        let merged_bytes = self.progress.merged_bytes.load(Ordering::Relaxed).max(1);
        let live = (u128::from(self.pick.bytes()) * u128::from(kept_bytes))
            .div_ceil(u128::from(merged_bytes));
        Ok(Measurement { horizon: self.horizon, live_bytes: live as u64 })
    }

    /// Leaves the newest sstables of level 0 for a later compaction, if their indexes do not fit.
    /// With long keys, the sstables of 0.5.0 consist half of their index.
    fn limit_indexes(&mut self) -> Result<(), EngineError> {
        if self.pick.level > 0 {
            return Ok(());
        }
        let mut bytes = 0;
        for oldest in (0..self.pick.upper.len()).rev() {
            bytes += self.pick.upper[oldest].open()?.memory_bytes() as u64;
            if bytes > self.index_bytes {
                self.pick.upper.drain(..oldest);
                break;
            }
        }
        Ok(())
    }

    /// Fails unless `bytes` and the headroom are free. If the free space cannot be measured, the
    /// job continues until a write fails.
    fn check_free_space(&self, bytes: u64) -> Result<(), Fault> {
        let needed = bytes + self.headroom_bytes;
        match self.dir.disk.free_bytes(&self.dir.path) {
            Ok(free) if free < needed => Err(Fault::NoSpace { needed, free }),
            _ => Ok(()),
        }
    }
}

fn entry_bytes(merge: &Merge<'_>) -> u64 {
    (merge.key().map_or(0, |(key, _)| key.len()) + 8 + merge.value_len()) as u64
}

/// Merges the inputs, and calls `add` at each version that stays. Returns how many versions and
/// tombstones were left out. The value blocks of those are not read.
fn merge(
    job: &CompactJob,
    mut add: impl FnMut(&mut Merge<'_>) -> Result<(), Fault>,
) -> Result<(u64, u64), Fault> {
    let mut merge = Merge::new(sources(&job.pick));
    merge.seek(&[0], u64::MAX).map_err(Fault::Input)?;
    let first_key = merge.key().map_or(&[0][..], |(key, _)| key);
    let mut newer = Newer::new(job, first_key).map_err(Fault::Input)?;
    let mut keep = Keep::new(job.horizon, job.row_horizon, &job.deletes);
    let mut below = Below::new(job);
    let mut hidden = 0;
    let mut spent = 0;
    let mut merged_bytes = 0;
    let mut step_began = Nanos::MAX;
    for step in 0_u64.. {
        if step.is_multiple_of(STEP) {
            if job.progress.cancelled.load(Ordering::Relaxed) {
                return Err(Fault::Cancelled);
            }
            job.progress.merged_bytes.store(merged_bytes, Ordering::Relaxed);
            if let Some(pacer) = &job.pacer {
                step_began = pacer.end_step(step_began);
            }
        }
        let Some((key, trailer)) = merge.key() else { break };
        merged_bytes += entry_bytes(&merge);
        let is_foreign = job.owned.as_ref().is_some_and(|owned| owned.is_foreign(key));
        let verdict = if is_foreign || newer.hides(key).map_err(Fault::Input)? {
            Verdict::Hidden
        } else {
            keep.judge(key, trailer, || {
                !beachdb_base::planted!(TombstoneDroppedEarly) && below.may_hold(key)
            })
        };
        match verdict {
            Verdict::Hidden => hidden += 1,
            Verdict::Spent => spent += 1,
            Verdict::Keep => add(&mut merge)?,
        }
        merge.next().map_err(Fault::Input)?;
    }
    job.progress.merged_bytes.store(merged_bytes, Ordering::Relaxed);
    Ok((hidden, spent))
}

/// The sstables that are newer than the inputs. Keys are asked for in ascending order.
struct Newer {
    merge: Merge<'static>,
    /// The greatest trailer of a version at the horizon.
    horizon: u64,
}

impl Newer {
    fn new(job: &CompactJob, first_key: &[u8]) -> Result<Self, EngineError> {
        let mut merge =
            Merge::new(job.newer.iter().map(|run| Source::once(Arc::clone(run))).collect());
        merge.seek(first_key, u64::MAX)?;
        Ok(Self { merge, horizon: job.horizon.0 << 8 | 0xff })
    }

    /// Whether they have a version of `key` at or below the horizon, which hides all in the inputs.
    #[inline]
    fn hides(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let mut steps = 0;
        while let Some(at) = self.merge.key() {
            if internal_key::compare(at, (key, self.horizon)).is_ge() {
                return Ok(at.0 == key);
            }
            steps += 1;
            if steps <= STEPS_BEFORE_SEEK {
                self.merge.next()?;
            } else {
                self.merge.seek_forward(key, self.horizon)?;
            }
        }
        Ok(false)
    }
}

/// Classifies a write error. If the builder refuses an entry, the inputs are at fault, and not the
/// disk.
fn fault_of_output(error: EngineError) -> Fault {
    match error {
        EngineError::Table(TableError::BadEntry { .. }) => Fault::Input(error),
        error => Fault::Output(error),
    }
}

/// Sstables of level 0 overlap and are merged one by one; those of other levels are walked one
/// after the other.
fn sources(pick: &Pick) -> Vec<Source<'static>> {
    let run_len = if pick.level == 0 { 1 } else { usize::MAX };
    let runs = pick.upper.chunks(run_len).chain([&pick.lower[..]]);
    runs.filter(|run| !run.is_empty()).map(Source::once).collect()
}

/// Whether a key may have a version below the output level. Keys are asked for in ascending order.
struct Below<'a> {
    /// The deeper levels, each with the index of the first sstable that may hold the next key.
    levels: Vec<(&'a Tables, usize)>,
    /// Whether the job measures an sstable of level 0, where older sstables may hold any key.
    is_in_level_0: bool,
}

impl<'a> Below<'a> {
    fn new(job: &'a CompactJob) -> Self {
        let levels = (job.pick.output + 1..MAX_LEVELS).map(|l| (job.version.level(l), 0));
        let levels = levels.filter(|(sstables, _)| !sstables.is_empty()).collect();
        Self { levels, is_in_level_0: job.pick.output == 0 }
    }

    fn may_hold(&mut self, key: &[u8]) -> bool {
        if self.is_in_level_0 {
            return true;
        }
        self.levels.iter_mut().any(|(sstables, at)| {
            while sstables.get(*at).is_some_and(|t| t.meta.largest_key.as_slice() < key) {
                *at += 1;
            }
            sstables.get(*at).is_some_and(|t| t.meta.smallest_key.as_slice() <= key)
        })
    }
}

/// The sstables in the level below the outputs, with which a later compaction will merge them.
struct Grandparents<'a> {
    sstables: &'a [Arc<LiveTable>],
    at: usize,
    /// The approximate bytes of the grandparents that the current output overlaps.
    overlap: u64,
    /// Whether the last key moved past the end of a grandparent.
    crossed: bool,
}

impl<'a> Grandparents<'a> {
    fn new(job: &'a CompactJob) -> Self {
        let level = job.pick.output + 1;
        let sstables = if level < MAX_LEVELS { &job.version.level(level)[..] } else { &[] };
        Self { sstables, at: 0, overlap: 0, crossed: false }
    }

    fn go_to(&mut self, key: &[u8]) {
        self.crossed = false;
        while let Some(sstable) = self.sstables.get(self.at)
            && sstable.meta.largest_key.as_slice() < key
        {
            self.overlap += sstable.meta.bytes;
            self.crossed = true;
            self.at += 1;
        }
    }
}

struct Outputs<'a> {
    job: &'a CompactJob,
    /// An output must end before each of these keys. The last one comes first.
    borders: Vec<Vec<u8>>,
    next: u64,
    open: Option<(u64, TableBuilder)>,
    done: Vec<TableMeta>,
    done_bytes: u64,
    /// The size of the outputs at which the free space is measured again.
    measure_at: u64,
    last_key: Vec<u8>,
    grandparents: Grandparents<'a>,
}

impl Outputs<'_> {
    fn add(&mut self, at: &mut Merge<'_>) -> Result<(), Fault> {
        if self.bytes() >= self.measure_at {
            // The end of the open sstable is still in the builder's buffer.
            let buffered = self.open.as_ref().map_or(0, |(_, builder)| builder.buffered_bytes());
            self.job.check_free_space(buffered)?;
            self.measure_at = self.bytes() + (self.job.headroom_bytes / 8).max(MEASURE_BYTES_MIN);
        }
        at.load_value().map_err(Fault::Input)?;
        let (key, trailer) = at.key().expect("the merge is at a version");
        self.write(key, trailer, at.value_slice()).map_err(fault_of_output)
    }

    fn write(&mut self, key: &[u8], trailer: u64, value: &[u8]) -> Result<(), EngineError> {
        if self.last_key != key {
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
            self.grandparents.go_to(key);
            while self.borders.pop_if(|border| **border <= *key).is_some() {
                self.end()?;
            }
            if self.is_full() {
                self.end()?;
            }
        }
        if self.open.is_none() {
            let number = self.next;
            self.next += 1;
            let path = self.job.dir.file(number);
            let file = self.job.dir.disk.open(&path, OpenMode::CreateNew)?;
            self.open = Some((number, self.job.build.builder(file)));
            self.grandparents.overlap = 0;
        }
        let (_, builder) = self.open.as_mut().expect("opened above");
        builder.add(key, trailer, value)?;
        Ok(())
    }

    /// The approximate bytes written so far.
    fn bytes(&self) -> u64 {
        self.done_bytes + self.open.as_ref().map_or(0, |(_, builder)| builder.data_bytes())
    }

    fn is_full(&self) -> bool {
        let Some((number, builder)) = &self.open else { return false };
        // The output with the last file number takes all remaining entries. This should not happen,
        // because far more numbers are reserved than a job needs.
        if number + 1 + self.borders.len() as u64 >= self.job.numbers.end {
            return false;
        }
        let bytes = builder.data_bytes();
        let most = self.job.table_bytes;
        bytes >= most
            || builder.index_key_bytes() >= (most / 4).max(INDEX_BYTES_MIN)
            || (self.grandparents.crossed && bytes >= most / 2)
            || self.grandparents.overlap > self.job.most_overlap
    }

    fn end(&mut self) -> Result<(), EngineError> {
        let Some((number, builder)) = self.open.take() else { return Ok(()) };
        let summary = builder.finish()?;
        let meta = meta_of(number, &summary, &self.job.deletes, self.job.horizon);
        self.done_bytes += meta.bytes;
        self.done.push(TableMeta { level: self.job.pick.output, ..meta });
        Ok(())
    }

    /// Ends the last output, makes the names durable, and opens all outputs.
    fn finish(mut self) -> Result<Vec<Arc<LiveTable>>, EngineError> {
        self.end()?;
        let dir = &self.job.dir;
        if !self.done.is_empty() && !beachdb_base::planted!(TableDirNotSynced) {
            dir.disk.sync_dir(&dir.path)?;
        }
        let open = |meta| {
            let sstable = dir.sstable(meta);
            // An output that cannot be read back must not be installed.
            sstable.open()?;
            Ok(sstable)
        };

        let Pick { reason, level, output, .. } = self.job.pick;
        let bytes = self.done_bytes;
        log::debug!(
            "compaction: written reason={reason:?} level={level} into={output} bytes={bytes}"
        );
        self.done.iter().map(open).collect()
    }
}
