//! [`Census`]: estimates the bytes of live data, history, and garbage in each sstable.
//!
//! No write knows what it supersedes. So a job [samples](crate::space::sampler) a few sstables at a
//! time: first the new ones, and then those with the oldest samples. A sample keeps the sequence
//! number at which its version ended. When the history floor rises, the estimate follows without a
//! read.
//!
//! Invariant: the census never affects what a reader sees. A wrong estimate only causes a needless
//! compaction, or delays one.

use crate::context::Context;
use crate::jobs::Output;
use crate::manifest::version::LiveTable;
use crate::space::sampler::{Sample, Sampler, first_end, reserved_puts};
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::usage::Space;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::Lane;
use std::collections::BTreeMap;
use std::sync::Arc;

const SAMPLES_PER_SECTION: u64 = 32;
const TABLES_PER_JOB: usize = 8;
/// After this time a job begins no further sstable, because other work waits in its lane.
const JOB_NS: u64 = 50_000_000;
/// The pause after a job.
const PAUSE_NS: u64 = 1_000_000_000;
/// The least time between two jobs that repeat earlier samples, unless the samples are outdated.
const REPEAT_NS: u64 = 10_000_000_000;
/// A memtable is flushed early if the data that it hides reaches two limits: `gain` times its own
/// size, and `1 / share` of a full sstable. Without writers, no other flush will free that space.
const BUSY_GAIN_AND_SHARE: (u64, u64) = (4, 4);
const IDLE_GAIN_AND_SHARE: (u64, u64) = (1, 8);

/// The samples of one sstable. There are none if it could not be read.
#[derive(Debug)]
pub(crate) struct TableSamples {
    /// Each sample, with the bytes that it represents.
    samples: Vec<(Sample, u64)>,
    /// The last sequence number in the sstables at that time.
    as_of: SequenceNumber,
    /// The puts among which the samples of the present were taken, without the reserved keys.
    present_puts: u64,
}

impl TableSamples {
    fn live_bytes(&self) -> u64 {
        self.samples.iter().filter(|(sample, _)| sample.end.is_none()).map(|(_, bytes)| bytes).sum()
    }

    /// Whether all samples have ended, so that a repetition would find the same.
    fn is_final(&self) -> bool {
        !self.samples.is_empty() && self.live_bytes() == 0
    }

    /// Estimates the keys whose value is still in this sstable at `flushed`.
    fn live_keys(&self, flushed: SequenceNumber) -> u64 {
        let (mut all, mut live) = (0, 0);
        for (sample, _) in &self.samples {
            if !sample.is_past
                && !sample.is_tombstone
                && !sample.key.starts_with(RESERVED_KEY_PREFIX)
            {
                all += 1;
                live += u64::from(sample.end.is_none_or(|end| end > flushed));
            }
        }
        (self.present_puts * live).checked_div(all).unwrap_or(self.present_puts)
    }
}

/// About how many puts the present of an sstable has. It reads nothing.
fn present_puts(sstable: &LiveTable) -> u64 {
    let entries = sstable.if_open(|table| {
        let has_past = table.present_blocks() < table.data_blocks();
        if has_past { table.properties().user_keys } else { sstable.meta.entries }
    });
    entries.unwrap_or(sstable.meta.entries).saturating_sub(sstable.meta.deletes)
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    /// By file number.
    tables: BTreeMap<u64, TableSamples>,
    next_job: Nanos,
    next_repeat: Nanos,
    /// The last repetition has found much less live data than its earlier samples.
    is_outdated: bool,
    /// The next sstable to compare with the memtable.
    next_compared: u64,
}

impl Census {
    #[inline]
    pub fn tick(&mut self, cx: &mut Context, now: Nanos, is_quiet: bool) {
        if self.next_job <= now {
            // The writers have left, so the estimate can catch up.
            if is_quiet && std::mem::take(&mut self.is_outdated) {
                self.next_repeat = now;
            }
            self.start(cx, now, 0);
            self.compare_with_memtable(cx, TABLES_PER_JOB, is_quiet);
        }
    }

    /// Starts a job at once, for a process that may end before it has sampled all sstables.
    pub fn sample_now(&mut self, cx: &Context) {
        // Each open takes a file number, so successive processes begin at different sstables.
        let first = cx.versions.durable().next_file as usize;
        self.next_repeat = Nanos::ZERO;
        self.start(cx, cx.clock.now(), first.wrapping_mul(TABLES_PER_JOB));
    }

    /// Compares all samples with the memtable, which expects no further writes.
    pub fn compare_all(&mut self, cx: &mut Context) {
        self.next_compared = 0;
        self.compare_with_memtable(cx, usize::MAX, true);
    }

    /// A few small writes can hide large values. They may stay in the memtable indefinitely, where
    /// no job sees them.
    fn compare_with_memtable(&mut self, cx: &mut Context, max_tables: usize, is_quiet: bool) {
        let active = cx.memtables.active();
        let unflushed = cx.frozen_seq().next()..=cx.horizon();
        let mut tables = self.tables.range_mut(self.next_compared..);

        let mut hidden_bytes = 0;
        for (sample, bytes) in tables.by_ref().take(max_tables).flat_map(|(_, it)| &mut it.samples)
        {
            if sample.end.is_none() && !sample.key.starts_with(RESERVED_KEY_PREFIX) {
                let newer = active.newest(&sample.key, SequenceNumber::MAX);
                let next = newer.map(|entry| entry.trailer >> 8);
                sample.end = first_end(cx.range_deletes.all(), &sample.key, sample.seq, next);
            }
            if sample.end.is_some_and(|end| unflushed.contains(&end)) {
                hidden_bytes += *bytes;
            }
        }
        self.next_compared = tables.next().map_or(0, |(number, _)| *number);

        let (gain, share) = if is_quiet { IDLE_GAIN_AND_SHARE } else { BUSY_GAIN_AND_SHARE };
        let least =
            (gain * active.payload_bytes() as u64).max(cx.options.compaction.table_bytes / share);
        if hidden_bytes > least
            && cx.memtables.frozen().is_empty()
            && cx.options.compaction.automatic
        {
            cx.memtables.freeze(cx.versions.durable());
        }
    }

    /// Among the sstables that are equally due, the job begins at position `first`.
    fn start(&mut self, cx: &Context, now: Nanos, first: usize) {
        let durable = cx.versions.durable();
        self.tables.retain(|number, _| durable.tables.contains_key(number));
        self.next_job = now.plus(PAUSE_NS);

        // 1. Choose the sstables.
        let (version, as_of) = (Arc::clone(cx.versions.current()), durable.last_seq);
        let may_repeat = self.next_repeat <= now;
        let sampled_at = |it: &LiveTable| self.tables.get(&it.meta.number).map(|it| it.as_of);
        let is_due = |it: &&Arc<LiveTable>| {
            let known = self.tables.get(&it.meta.number);
            known.is_none_or(|it| may_repeat && it.as_of < as_of && !it.is_final())
        };
        let mut due: Vec<_> = version.tables().filter(is_due).cloned().collect();
        if due.is_empty() {
            return;
        }
        let first = first % due.len();
        due.rotate_left(first);
        due.sort_by_cached_key(|sstable| sampled_at(sstable));
        due.truncate(TABLES_PER_JOB);
        let known = |it: &LiveTable| self.tables.get(&it.meta.number).map(|it| it.present_puts);
        let counted: Vec<_> = due.iter().map(|sstable| known(sstable)).collect();
        if may_repeat {
            self.next_repeat = now.plus(REPEAT_NS);
        }

        // 2. Sample them. A reader or a compaction reports an error when it meets it.
        self.next_job = Nanos::MAX;
        let deletes = Arc::clone(cx.range_deletes.all());
        let clock = Arc::clone(&cx.clock);
        cx.jobs.submit(Lane::Maintenance, move || {
            let sampler = Sampler { version: &version, deletes: &deletes };
            let (mut tables, began) = (Vec::new(), clock.now());
            for (sstable, counted) in due.into_iter().zip(counted) {
                let samples = sampler.sections(&sstable, SAMPLES_PER_SECTION).unwrap_or_default();
                // After an error, the sstable stays due, but does not jump ahead of the others.
                let as_of = if samples.is_empty() { as_of.prev() } else { as_of };
                let present_puts = counted.unwrap_or_else(|| {
                    present_puts(&sstable).saturating_sub(reserved_puts(&sstable).unwrap_or(0))
                });
                tables.push((sstable.meta.number, TableSamples { samples, as_of, present_puts }));
                if clock.now().since(began) > JOB_NS {
                    break;
                }
            }
            Output::Sampled(tables)
        });
    }

    /// Keeps the samples that a job has taken, by file number.
    pub fn add_samples(&mut self, tables: Vec<(u64, TableSamples)>, now: Nanos) {
        let (mut before, mut after) = (0, 0);
        for (number, samples) in tables {
            let live = samples.live_bytes();
            if let Some(earlier) = self.tables.insert(number, samples) {
                (before, after) = (before + earlier.live_bytes(), after + live);
            }
        }
        self.is_outdated |= after < before / 4 * 3;
        self.next_job = now.plus(PAUSE_NS);
    }

    /// The bytes of an sstable that the samples matching `counts` represent, or `None` if it has no
    /// samples.
    fn bytes(&self, sstable: &LiveTable, counts: impl Fn(&Sample) -> bool) -> Option<u64> {
        let samples = &self.tables.get(&sstable.meta.number)?.samples;
        let counted = samples.iter().filter(|(sample, _)| counts(sample));
        (!samples.is_empty()).then(|| counted.map(|(_, bytes)| bytes).sum())
    }

    /// The bytes that a rewrite at `horizon` would free. A tombstone may have to stay.
    pub fn hidden_bytes(&self, sstable: &LiveTable, horizon: SequenceNumber) -> u64 {
        let is_hidden = |it: &Sample| !it.is_tombstone && it.end.is_some_and(|end| end <= horizon);
        self.bytes(sstable, is_hidden).unwrap_or(0)
    }

    /// Estimates the keys that have a value in the sstables. An sstable without samples counts
    /// with all its keys.
    pub fn keys(&self, cx: &Context) -> u64 {
        let flushed = cx.versions.durable().last_seq;
        let keys = |sstable: &Arc<LiveTable>| match self.tables.get(&sstable.meta.number) {
            Some(samples) => samples.live_keys(flushed),
            None => present_puts(sstable),
        };
        cx.versions.current().tables().map(keys).sum()
    }

    /// The totals, apart from the log.
    pub fn space(&self, cx: &Context) -> Space {
        let horizon = cx.horizon();
        let mut space = Space::default();
        let memtables = cx.memtables.newest_first().map(|it| it.payload_bytes() as u64);
        space.unmeasured_bytes = memtables.sum();

        for sstable in cx.versions.current().tables() {
            let live = self.bytes(sstable, |it| it.end.is_none());
            let needed = self.bytes(sstable, |it| it.end.is_none_or(|end| end > horizon));
            let Some((live, needed)) = live.zip(needed) else {
                space.unmeasured_bytes += sstable.meta.bytes;
                continue;
            };
            space.live_bytes += live;
            space.history_bytes += needed - live;
            space.garbage_bytes += sstable.meta.bytes - needed;
        }
        space
    }
}
