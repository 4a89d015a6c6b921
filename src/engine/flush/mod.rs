//! Flush: the oldest frozen memtable becomes an sstable of level 0, so that the log up to it can be
//! released.
//!
//! 1. The loop freezes the memtable. It remains readable until step 4.
//! 2. A job in `Lane::Flush` writes the sstable, syncs it and the directory, and opens it.
//! 3. A job in `Lane::Manifest` writes one edit with the sstable, the applied entry, and the
//!    sequence numbers. The edit follows the syncs, so it never names an sstable that a crash can
//!    lose.
//! 4. The loop replaces the memtable with the sstable, and reports the flush. Only then may the
//!    owner release the log.
//!
//! Invariants:
//! - Memtables are flushed in the order in which they were frozen. Each is removed when its edit is
//!   durable.
//! - If the disk is full, or the sstable cannot be created or read back, the flush is retried after
//!   a second. The data stays in memory and in the log. The retry may include later deletes, so
//!   that it fits. An edit that was begun is retried before any other.
//! - Any other failure of a flush or a compaction is final: nothing is installed after it.

mod job;

pub(super) use job::{BuildJob, Built, meta_of};

use super::context::Context;
use super::jobs::{Output, Written};
use super::{EngineError, JobOutcome, RETRY_NS};
use crate::manifest::edit::VersionEdit;
use crate::manifest::version::LiveTable;
use beachdb_base::limits::MAX_RANGE_DELETES;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::Lane;
use std::sync::Arc;

/// The changes in memory that follow an edit.
#[derive(Default)]
struct Install {
    sstable: Option<Arc<LiveTable>>,
    /// Whether the install also removes the oldest frozen memtable.
    pops: bool,
}

/// The state of the current flush. Only one runs at a time.
#[derive(Default)]
pub(super) struct Flush(Stage);

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The job builds the sstable, with this horizon.
    Building(SequenceNumber),
    /// The sstable is complete, and its edit waits for the manifest.
    Built(Built, SequenceNumber),
    Installing(Install),
    /// The disk was full. At this time, the edit is retried, or else the whole flush.
    Waiting(Nanos, Option<Install>),
    /// A sync or write failed, and the engine no longer flushes.
    Failed,
}

impl Flush {
    /// The state of an engine that writes nothing any more.
    pub const FAILED: Self = Self(Stage::Failed);

    /// The state after an open on a full disk.
    pub const fn waiting(until: Nanos) -> Self {
        Self(Stage::Waiting(until, None))
    }

    pub const fn is_idle(&self) -> bool {
        matches!(self.0, Stage::Idle)
    }

    pub const fn is_building(&self) -> bool {
        matches!(self.0, Stage::Building(..))
    }

    pub const fn is_installing(&self) -> bool {
        matches!(self.0, Stage::Installing(_))
    }

    pub const fn has_failed(&self) -> bool {
        matches!(self.0, Stage::Failed)
    }

    /// Whether the flush waits for a job.
    pub const fn is_working(&self, cx: &Context) -> bool {
        match self.0 {
            Stage::Building(..) | Stage::Installing(..) => true,
            // The flush waits for a compaction's job to return the manifest.
            Stage::Built(..) => cx.versions.is_writing(),
            Stage::Idle | Stage::Waiting(..) | Stage::Failed => false,
        }
    }

    /// The time of the next attempt, if the flush waits for space.
    pub const fn retry_at(&self) -> Option<Nanos> {
        if let Stage::Waiting(until, _) = self.0 { Some(until) } else { None }
    }

    pub const fn state_name(&self) -> &'static str {
        match self.0 {
            Stage::Idle => "idle",
            Stage::Building(..) => "building",
            Stage::Built(..) => "waiting for the manifest",
            Stage::Installing(..) => "installing",
            Stage::Waiting(..) => "waiting for space",
            Stage::Failed => "failed",
        }
    }

    #[inline]
    pub fn is_due(&self, cx: &Context) -> bool {
        if !self.is_idle() {
            return false;
        }
        if !cx.memtables.frozen().is_empty() || cx.memtables.active_is_full() {
            return true;
        }

        // A flush may free capacity for further range deletes.
        let Some(first) = cx.memtables.active().range_deletes().first() else { return false };
        let may_go = cx.history.floor().is_none() || first.seq <= cx.horizon().0;
        may_go && cx.range_deletes.all().cost() >= MAX_RANGE_DELETES / 4 * 3
    }

    /// Starts the flush of the oldest memtable. Returns `false` if everything is flushed.
    pub fn start(&mut self, cx: &mut Context) -> bool {
        assert!(self.is_idle(), "one flush at a time");
        if cx.memtables.frozen().is_empty() {
            cx.memtables.freeze(cx.versions.durable());
        }
        let Some(oldest) = cx.memtables.frozen().front() else { return false };

        // Entries that changed no key need no sstable, but the edit must record them as flushed.
        if oldest.memtable.is_empty() {
            self.0 = Stage::Built(Built::default(), SequenceNumber::ZERO);
            self.install(cx);
            return true;
        }

        let number = cx.versions.take_numbers(1).start;
        let build = BuildJob::new(cx, oldest, number);
        let horizon = build.horizon;
        cx.history.allow_drops(horizon);
        cx.jobs.submit(Lane::Flush, move || Output::Built(build.run()));
        self.0 = Stage::Building(horizon);
        true
    }

    /// Submits the edit of a flush that is built, if the manifest is free.
    pub fn install(&mut self, cx: &mut Context) {
        let Stage::Built(Built { sstable, dropped }, horizon) = &mut self.0 else { return };
        if !cx.versions.is_free() {
            return;
        }

        // The memtable ends at its own entry. Later entries are still only in the log.
        let oldest = cx.memtables.frozen().front().expect("a flush has a frozen memtable");
        let mut edit = oldest.edit();
        if beachdb_base::planted!(FlushClaimsTooMuch) {
            edit.applied = Some(cx.memtables.applied());
        }
        edit.oldest_readable = cx.versions.readable_after(*dropped, *horizon);
        edit.added.extend(sstable.iter().map(|t| t.meta.clone()));

        cx.counters.totals.versions_dropped += *dropped;
        cx.write_edit(edit).expect("the engine's own edits fit its state");
        self.0 = Stage::Installing(Install { sstable: sstable.take(), pops: true });
    }

    /// Submits an edit without a memtable. It forgets range deletes, or creates the manifest.
    pub fn write_empty_edit(&mut self, cx: &mut Context) {
        assert!(self.is_idle(), "one flush at a time");
        cx.write_edit(VersionEdit::default()).expect("an empty edit fits every state");
        self.0 = Stage::Installing(Install::default());
    }

    /// Takes the result of a build that has run for `ns` nanoseconds.
    pub fn built(
        &mut self,
        cx: &mut Context,
        result: Result<Built, EngineError>,
        ns: u64,
        now: Nanos,
    ) -> Result<(), EngineError> {
        let Stage::Building(horizon) = self.0 else { unreachable!("the flush has a build job") };
        cx.counters.note_build(ns);
        match result {
            Ok(built) => self.0 = Stage::Built(built, horizon),
            Err(e) if e.may_build_again() => self.wait(cx, &e, None, now),
            Err(e) => return Err(e),
        }
        Ok(())
    }

    pub fn written(
        &mut self,
        cx: &mut Context,
        done: Written,
        now: Nanos,
    ) -> Result<JobOutcome, EngineError> {
        let Stage::Installing(install) = std::mem::take(&mut self.0) else {
            unreachable!("the flush has the manifest")
        };
        match cx.finish_edit(done, install.sstable.as_slice()) {
            Ok(()) => Ok(install.finish(cx)),
            Err(e) if e.is_disk_full() => {
                self.wait(cx, &e, Some(install), now);
                Ok(JobOutcome::Nothing)
            }
            Err(e) => Err(e),
        }
    }

    /// Makes the engine read-only until a retry succeeds.
    fn wait(
        &mut self,
        cx: &mut Context,
        error: &EngineError,
        install: Option<Install>,
        now: Nanos,
    ) {
        log::warn!(
            "flush: failed, the data stays in memory and in the log retry_ms=1000 error={:?}",
            error.to_string()
        );
        let what =
            if error.is_disk_full() { "the disk is full" } else { "no sstable can be built" };
        cx.read_only = Some(format!("{what}: {error}"));
        self.0 = Stage::Waiting(now.plus(RETRY_NS), install);
    }

    pub fn retry(&mut self, cx: &mut Context) {
        match std::mem::take(&mut self.0) {
            Stage::Waiting(_, Some(install)) => {
                cx.retry_edit();
                self.0 = Stage::Installing(install);
            }
            // The disk was full when the engine was opened. A manifest fits where no sstable does,
            // and allows the removal of sstables.
            Stage::Waiting(_, None) if !cx.versions.has_manifest() => self.write_empty_edit(cx),
            Stage::Waiting(_, None) => {
                cx.memtables.extend_oldest(cx.versions.durable(), cx.range_deletes.all(), &cx.jobs);
                if !self.start(cx) {
                    cx.read_only = None;
                }
            }
            stage => self.0 = stage,
        }
    }

    /// Discards an unfinished flush, because a snapshot has replaced its memtable.
    pub fn discard(&mut self, cx: &mut Context) {
        match std::mem::take(&mut self.0) {
            Stage::Waiting(_, Some(install)) => cx.unused.retire(install.sstable),
            Stage::Built(built, _) => cx.unused.retire(built.sstable),
            _ => {}
        }
    }
}

impl Install {
    /// The edit is durable, and reads use its sstable. So they no longer need the memtable.
    fn finish(self, cx: &mut Context) -> JobOutcome {
        cx.read_only = None;
        if !self.pops {
            return JobOutcome::Nothing;
        }

        if let Some(sstable) = &self.sstable {
            cx.counters.note_flush(&sstable.meta);
        }
        cx.memtables.remove_oldest(&cx.jobs);

        let (index, term) = cx.versions.durable().applied;
        let table = self.sstable.map(|t| (t.meta.number, t.meta.bytes));
        JobOutcome::Flushed { index, term, table }
    }
}
