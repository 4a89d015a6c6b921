//! [`Walk`]: moves one reader through the engine key by key, in either direction.
//!
//! A walk holds the immutable sources: frozen memtables, sstables, and range deletes. It copies a
//! bounded part of the active memtable, a [`Run`], and needs the engine again for the next run. If
//! the active memtable was frozen meanwhile, the walk replaces all its sources. The reader's
//! sequence number is pinned, so the new sources yield the same data.
//!
//! A walk does not borrow the engine between calls, so writes, flushes, and compactions continue.
//! Its files stay until it is dropped or replaces its sources.
//!
//! Like a scan, a walk reports the deleted keys that it has passed: at each seek, and at its end.

use crate::Engine;
use crate::compaction::GarbageSink;
use crate::context::Context;
use crate::error::EngineError;
use crate::memtable::{MemIter, Memtable};
use crate::read::merge::Source;
use crate::read::run::{Run, RunLimits};
use crate::read::visible::{SearchEnd, Visible};
use beachdb_base::SequenceNumber;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_sstable::Fetch;
use std::sync::Arc;

/// Entries of the first run: a short walk should cost little.
const FIRST_RUN: usize = 16;
const RUN_BYTES: usize = 1 << 20;
/// The run's place among the sources.
const RUN: usize = 0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepEnd {
    /// At an entry.
    Entry,
    /// Past the bounds, or there is nothing more.
    End,
    /// The walk needs the engine to continue. Call [`Walk::renew`], then [`Walk::run`].
    Renew,
    /// The walk reached its step limit without finding an entry. [`Walk::go_on`] continues it.
    Limit,
}

/// A reader's position in the engine, which moves forwards or backwards by one key.
pub struct Walk {
    seq: SequenceNumber,
    /// The inclusive start of the range.
    start: Vec<u8>,
    /// The exclusive end of the range, if it has one.
    end: Option<Vec<u8>>,
    pub(crate) visible: Visible<'static>,
    /// The generation of the active memtable from which the run was copied.
    generation: u64,
    /// Forwards the run holds the keys below this one, backwards those from this one on; `None`:
    /// all in the bounds.
    run_bound: Option<Vec<u8>>,
    run_entries: usize,
    pub(crate) back: bool,
    next: Next,
    /// Keys that one move may look at.
    pub most_steps: usize,
    /// The steps that remain for the current move.
    steps: usize,
    garbage: Option<GarbageSink>,
    /// The key of the last seek. It is empty if the seek was to the last key of all.
    origin: Vec<u8>,
}

/// What [`Walk::run`] does first.
enum Next {
    Step,
    /// Seek all sources to this key.
    Seek(Option<Vec<u8>>),
    /// Seek only the new run to this key.
    Replace(Vec<u8>),
}

/// All sources, with an empty run.
fn visible_for(
    cx: &Context,
    start: &[u8],
    end: Option<&[u8]>,
    seq: SequenceNumber,
) -> Visible<'static> {
    let mut sources = vec![Source::Run(Run::default())];
    let is_wanted = |m: &&Arc<Memtable>| !m.is_empty() && end.is_none_or(|end| start < end);
    let frozen = cx.memtables.frozen().iter().rev().map(|f| &f.memtable).filter(is_wanted);
    sources.extend(frozen.map(|m| Source::Frozen(MemIter::new(Arc::clone(m)))));

    let runs = cx.versions.current().runs(start, end, seq).into_iter();
    sources.extend(runs.map(|run| Source::for_reader(run, Fetch::Scan, seq)));
    Visible::new(sources, Arc::clone(cx.range_deletes.all()), seq, false, cx.horizon())
}

impl Drop for Walk {
    fn drop(&mut self) {
        self.report_garbage();
    }
}

impl Walk {
    pub(crate) fn new(
        cx: &Context,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
        garbage: Option<GarbageSink>,
    ) -> Self {
        // A seek needs a non-empty key. No key is empty, so the range stays the same.
        let start = if start.is_empty() { &[0] } else { start };
        Self {
            seq,
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            visible: visible_for(cx, start, end, seq),
            generation: cx.memtables.generation(),
            run_bound: None,
            run_entries: FIRST_RUN,
            back: false,
            next: Next::Step,
            most_steps: usize::MAX,
            steps: usize::MAX,
            garbage,
            origin: Vec::new(),
        }
    }

    /// Prepares a move to the first entry in bounds at or after `key`, without I/O. [`Walk::run`]
    /// makes the move.
    pub fn prepare_seek(&mut self, engine: &Engine, key: &[u8]) {
        let key = key.max(&self.start).to_vec();
        self.prepare(engine, false, Some(key));
    }

    /// Prepares a move to the last entry in bounds before `end` (`None` = the last of all), without
    /// I/O. [`Walk::run`] makes the move.
    pub(crate) fn prepare_seek_before(&mut self, engine: &Engine, end: Option<&[u8]>) {
        let end = match (end, &self.end) {
            (Some(end), Some(own)) => Some(end.min(own)),
            (end, own) => end.or(own.as_deref()),
        };
        let end = end.map(<[u8]>::to_vec);
        self.prepare(engine, true, end);
    }

    fn prepare(&mut self, engine: &Engine, back: bool, at: Option<Vec<u8>>) {
        self.report_garbage();
        self.origin.clear();
        self.origin.extend_from_slice(at.as_deref().unwrap_or_default());

        self.run_entries = FIRST_RUN;
        self.back = back;
        self.take_sources(engine);
        self.next_run(engine, at.as_deref());
        self.next = Next::Seek(at);
        self.steps = self.most_steps;
    }

    /// Reports the deleted keys between the last seek and the present position.
    fn report_garbage(&mut self) {
        let (Some(sink), deleted @ 1..) = (&self.garbage, self.visible.take_garbage()) else {
            return;
        };

        // The position may be outside the bounds. An empty key stands for an open end.
        let position = self.visible.resume();
        let (start, end) =
            if self.back { (&position, &self.origin) } else { (&self.origin, &position) };
        let end = [Some(end), self.end.as_ref()].into_iter().flatten().filter(|it| !it.is_empty());
        sink.report(start.max(&self.start), end.min().map(Vec::as_slice), deleted);
    }

    /// Reads from new sources if the active memtable was replaced.
    fn take_sources(&mut self, engine: &Engine) -> bool {
        let renewed = self.generation != engine.cx.memtables.generation();
        if renewed {
            self.generation = engine.cx.memtables.generation();
            self.visible = visible_for(&engine.cx, &self.start, self.end.as_deref(), self.seq);
        }
        renewed
    }

    /// Copies the next part of the active memtable: forwards from `at`, backwards before it.
    fn next_run(&mut self, engine: &Engine, at: Option<&[u8]>) {
        let (start, end) = match at {
            Some(key) if !self.back => (key, self.end.as_deref()),
            end => (self.start.as_slice(), end),
        };
        let limits = RunLimits {
            start,
            end,
            seq: self.seq,
            live: self.run_entries,
            bytes: RUN_BYTES,
            keys_only: false,
            keys: SCAN_SLICE_STEPS,
            reverse: self.back,
        };
        let mut run = Run::copy(engine.cx.memtables.active(), limits);

        self.run_entries = (self.run_entries * 4).min(SCAN_SLICE_STEPS);
        self.run_bound = run.bound.take();
        self.steps = self.steps.saturating_sub(run.newer);
        self.visible.merge.sources[RUN] = Source::Run(run);
    }

    /// Prepares to continue after [`StepEnd::Renew`], without I/O. [`Walk::run`] makes the move.
    pub fn renew(&mut self, engine: &Engine) {
        let Some(bound) = self.run_bound.take() else { return };
        let renewed = self.take_sources(engine);
        self.next_run(engine, Some(&bound));
        self.next = if renewed { Next::Seek(Some(bound)) } else { Next::Replace(bound) };
    }

    /// Makes the prepared move. It may wait for the disk, so it does not borrow the engine.
    pub fn run(&mut self) -> Result<StepEnd, EngineError> {
        match std::mem::replace(&mut self.next, Next::Step) {
            Next::Step => {}
            Next::Replace(bound) => self.visible.continue_at(RUN, &bound)?,
            Next::Seek(Some(key)) if !self.back => self.visible.seek(&key)?,
            Next::Seek(end) => self.visible.seek_back(end.as_deref())?,
        }
        self.find(self.steps)
    }

    pub fn go_on(&mut self) -> Result<StepEnd, EngineError> {
        self.find(self.most_steps)
    }

    /// Moves to the next entry in the direction of the last seek.
    #[inline]
    pub fn step(&mut self) -> Result<StepEnd, EngineError> {
        self.visible.pass();
        self.find(self.most_steps)
    }

    #[inline]
    fn find(&mut self, mut steps: usize) -> Result<StepEnd, EngineError> {
        let bound = self.run_bound.as_deref();
        let (start, end) = match self.back {
            false => (self.start.as_slice(), bound.or(self.end.as_deref())),
            true => (bound.unwrap_or(&self.start), self.end.as_deref()),
        };
        let found = self.visible.find(start, end, &mut steps)?;
        if found == SearchEnd::Entry {
            return Ok(StepEnd::Entry);
        }
        self.steps = steps;
        Ok(match found {
            SearchEnd::End if self.run_bound.is_none() => StepEnd::End,
            _ if steps == 0 => StepEnd::Limit,
            _ => StepEnd::Renew,
        })
    }
}
