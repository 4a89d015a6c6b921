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
//! | file | what |
//! |---|---|
//! | `job` | the two jobs, as pure functions |
//! | here | one flush at a time from freeze to install, and full disks |
//!
//! Invariants:
//! - Memtables are flushed in the order in which they were frozen. Each is removed when its edit is
//!   durable.
//! - A full disk, or an sstable that cannot be created or read back: the data stays in memory and
//!   in the log, and it is tried again after a second; an edit that was begun, that one and no
//!   other.
//! - Any other failure is final, of a flush as of a compaction: nothing is installed after it.

mod job;

pub(super) use job::{BuildJob, Built, InstallJob, Installed, meta_of};

use super::edit::VersionEdit;
use super::error::EngineError;
use super::manifest::Change;
use super::memtable::Memtable;
use super::version::LiveTable;
use super::{Engine, EngineOutput, FrozenSize, JobOutcome, RETRY_NS};
use beachdb_base::{LogIndex, Nanos, SequenceNumber, Term};
use beachdb_env::{JobId, Lane};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Frozen {
    pub memtable: Arc<Memtable>,
    /// The last entry applied before the freeze.
    pub applied: (LogIndex, Term),
    /// The last sequence number before the freeze.
    pub last_seq: SequenceNumber,
}

/// A flush that is on the disk and has yet to be installed.
pub(super) struct Install {
    change: Change,
    pub sstable: Option<Arc<LiveTable>>,
    /// Whether the install also removes the oldest frozen memtable.
    pops: bool,
}

/// Where the one flush at a time is.
pub(super) enum Flush {
    Idle,
    Building {
        job: JobId,
        number: u64,
        horizon: SequenceNumber,
    },
    /// The sstable is complete, and another job holds the manifest.
    Built {
        sstable: Option<Arc<LiveTable>>,
        dropped: u64,
        horizon: SequenceNumber,
    },
    Installing {
        job: JobId,
        install: Install,
    },
    /// The disk was full.
    Waiting {
        until: Nanos,
        then: Option<Install>,
    },
    /// A sync or write failed, and the engine no longer flushes.
    Failed,
}

impl Engine {
    /// Whether a flush should be started: a memtable is frozen, or the active one is full.
    #[must_use]
    pub fn needs_flush(&self) -> bool {
        matches!(self.flush, Flush::Idle)
            && self.incoming.is_none()
            && (!self.frozen.is_empty()
                || self.active_is_full()
                || self.range_deletes_want_a_flush())
    }

    /// Whether a flush is under way, waiting for space included.
    #[must_use]
    pub const fn is_flushing(&self) -> bool {
        !matches!(self.flush, Flush::Idle | Flush::Failed)
    }

    /// Whether a job of a flush is under way.
    #[must_use]
    pub const fn is_working(&self) -> bool {
        match self.flush {
            Flush::Building { .. } | Flush::Installing { .. } => true,
            // A compaction is being installed, and brings the manifest back.
            Flush::Built { .. } => self.manifest.is_none(),
            Flush::Idle | Flush::Waiting { .. } | Flush::Failed => false,
        }
    }

    /// Whether everything applied is in sstables.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.durable.applied == self.applied && self.frozen.is_empty() && self.active.is_empty()
    }

    pub(super) fn active_is_full(&self) -> bool {
        self.active_is_full_of_range_deletes()
            || (!self.active.is_empty()
                && (self.active.memory_bytes() >= self.options.memtable_bytes
                    || !self.active.has_room()))
    }

    /// Freezes the active memtable, so that the flushes from here on hold everything applied so
    /// far. No-op when nothing was applied since the last freeze.
    pub fn freeze(&mut self) {
        let last = self.frozen.back().map_or(self.durable.applied, |frozen| frozen.applied);
        if last == self.applied {
            debug_assert!(self.active.is_empty());
            return;
        }
        let memtable = Arc::new(std::mem::take(&mut self.active));
        self.counters.generations += 1;
        if !memtable.is_empty() {
            self.counters.freezes += 1;
            self.last_frozen = FrozenSize {
                entries: memtable.len() as u64,
                bytes: memtable.memory_bytes() as u64,
            };
        }
        self.frozen.push_back(Frozen { memtable, applied: self.applied, last_seq: self.last_seq });
    }

    /// Starts the flush of the oldest frozen memtable; freezes the active one first when there is
    /// none. Returns whether a flush was started. No-op while one is under way, while a snapshot is
    /// installed, or when there is nothing to flush.
    pub fn start_flush(&mut self) -> bool {
        if !matches!(self.flush, Flush::Idle) || self.incoming.is_some() {
            return false;
        }
        if self.frozen.is_empty() {
            self.freeze();
        }
        let Some(oldest) = self.frozen.front() else { return false };
        // Entries that changed no key need no sstable, but the edit must record them as flushed.
        if oldest.memtable.is_empty() {
            self.flush = Flush::Built { sstable: None, dropped: 0, horizon: SequenceNumber::ZERO };
            self.go_on();
            return true;
        }
        // The job may drop versions that are hidden at the horizon. `dropped_at` rises before the
        // job starts, so that no reader pins such a version in the meantime.
        let horizon = self.horizon(oldest.last_seq);
        self.dropped_at = self.dropped_at.max(horizon);
        let number = self.next_file;
        self.next_file += 1;
        let build = BuildJob {
            disk: Arc::clone(&self.env.disk),
            sstables: Arc::clone(&self.sstables),
            dir: self.options.dir.clone(),
            number,
            memtable: Arc::clone(&oldest.memtable),
            deletes: Arc::clone(&self.range_deletes),
            horizon,
            row_horizon: self.row_horizon(),
            format: self.table_format(horizon),
        };
        let job = self.submit(Lane::Flush, move || EngineOutput::Built(build.run()));
        self.flush = Flush::Building { job, number, horizon };
        true
    }

    pub(super) fn install_flush(&mut self) {
        if !self.manifest_is_free() {
            return;
        }
        match std::mem::replace(&mut self.flush, Flush::Idle) {
            Flush::Built { sstable, dropped, horizon } => {
                let install = self.prepare_install(sstable, dropped, horizon);
                self.submit_install(install);
            }
            flush => self.flush = flush,
        }
    }

    /// Takes a finished step of a flush; gives it back when it is another engine's.
    pub(super) fn flush_step(
        &mut self,
        id: JobId,
        output: EngineOutput,
        (started_at, finished_at): (Nanos, Nanos),
    ) -> Result<Result<JobOutcome, EngineOutput>, EngineError> {
        match (output, std::mem::replace(&mut self.flush, Flush::Failed)) {
            (EngineOutput::Built(result), Flush::Building { job, number, horizon })
                if job == id =>
            {
                let ns = finished_at.since(started_at);
                self.counters.flush_ns += ns;
                self.counters.last_flush_ns = ns;
                self.built(result, number, horizon, finished_at).map(Ok)
            }
            (EngineOutput::Installed(done), Flush::Installing { job, install }) if job == id => {
                let Installed { manifest, result } = *done;
                self.manifest = Some(manifest);
                self.installed(install, result, finished_at).map(Ok)
            }
            (output, flush) => {
                self.flush = flush;
                Ok(Err(output))
            }
        }
    }

    fn built(
        &mut self,
        result: Result<Built, EngineError>,
        number: u64,
        horizon: SequenceNumber,
        now: Nanos,
    ) -> Result<JobOutcome, EngineError> {
        match result {
            Ok(built) => {
                debug_assert!(built.sstable.as_ref().is_none_or(|t| t.meta.number == number));
                let Built { sstable, dropped } = built;
                self.flush = Flush::Built { sstable, dropped, horizon };
                Ok(JobOutcome::Nothing)
            }
            Err(e) => self.flush_failed(e, None, now),
        }
    }

    /// The edit that installs the oldest frozen memtable's sstable.
    fn prepare_install(
        &mut self,
        sstable: Option<Arc<LiveTable>>,
        dropped: u64,
        horizon: SequenceNumber,
    ) -> Install {
        let oldest = self.frozen.front().expect("a flush has a frozen memtable");
        let mut edit = VersionEdit {
            // The memtable ends at its own entry. Later entries are still only in the log.
            applied: Some(if beachdb_base::planted!(FlushClaimsTooMuch) {
                self.applied
            } else {
                oldest.applied
            }),
            last_seq: Some(oldest.last_seq),
            oldest_readable: self.readable_after(dropped, horizon),
            ..VersionEdit::default()
        };
        edit.added.extend(sstable.iter().map(|t| t.meta.clone()));
        edit.range_deletes.extend(oldest.memtable.range_deletes().iter().map(|d| (**d).clone()));
        self.counters.versions_dropped += dropped;
        self.change_for(edit, sstable, true)
    }

    pub(super) fn change_for(
        &mut self,
        edit: VersionEdit,
        sstable: Option<Arc<LiveTable>>,
        pops: bool,
    ) -> Install {
        Install { change: self.change_of(edit), sstable, pops }
    }

    pub(super) fn submit_install(&mut self, install: Install) {
        let job = self.submit_change(&install.change);
        self.flush = Flush::Installing { job, install };
    }

    fn installed(
        &mut self,
        install: Install,
        result: Result<(), EngineError>,
        now: Nanos,
    ) -> Result<JobOutcome, EngineError> {
        if let Err(e) = result {
            return self.flush_failed(e, Some(install), now);
        }
        // The edit is durable. The sstable is added and the memtable removed within this call, so
        // no read can miss their data.
        self.durable = install.change.state;
        self.flush = Flush::Idle;
        self.read_only = None;
        let sstable = install.sstable.as_ref().map(|t| (t.meta.number, t.meta.bytes));
        if let Some(sstable) = install.sstable {
            self.counters.flushes += 1;
            self.counters.flushed_bytes += sstable.meta.bytes;
            self.counters.note_flush(&sstable.meta);
            self.put_version(self.version.with(&[], vec![sstable]));
        }
        self.range_deletes_settled();
        self.look_for_compactions();
        if !install.pops {
            return Ok(JobOutcome::Nothing);
        }
        let frozen = self.frozen.pop_front().expect("the flushed memtable is the oldest");
        if !frozen.memtable.is_empty() {
            self.counters.flushed.add(&frozen.memtable);
            // Freeing a large memtable takes milliseconds: not on the loop.
            self.submit(Lane::Maintenance, move || {
                drop(frozen.memtable);
                EngineOutput::Dropped
            });
        }
        let (index, term) = self.durable.applied;
        Ok(JobOutcome::Flushed { index, term, table: sstable })
    }

    fn flush_failed(
        &mut self,
        error: EngineError,
        then: Option<Install>,
        now: Nanos,
    ) -> Result<JobOutcome, EngineError> {
        let passes = error.is_disk_full() || (then.is_none() && error.may_build_again());
        if !passes {
            self.flush = Flush::Failed;
            return Err(error);
        }
        log::warn!(
            "flush: failed, the data stays in memory and in the log retry_ms=1000 error={:?}",
            error.to_string()
        );
        let what = if error.is_disk_full() { "the disk is full" } else { "no table can be built" };
        self.read_only = Some(format!("{what}: {error}"));
        self.flush = Flush::Waiting { until: now.plus(RETRY_NS), then };
        Ok(JobOutcome::Nothing)
    }

    /// Tries again at once what a full disk stopped. It waits while a snapshot is installed, which
    /// may make it needless.
    pub fn retry_now(&mut self) {
        if self.incoming.is_some() {
            return;
        }
        if self.compaction.holds_manifest() {
            self.retry_compaction();
        }
        match std::mem::replace(&mut self.flush, Flush::Idle) {
            Flush::Waiting { then: Some(mut install), .. } => {
                // A new number: a file of the old one may have been left behind.
                self.renumber(&mut install.change);
                self.submit_install(install);
            }
            Flush::Waiting { then: None, .. } => {
                if !self.has_manifest {
                    // The disk was full when the engine was opened. A manifest fits where no
                    // sstable does, and lets sstables go.
                    let install = self.change_for(VersionEdit::default(), None, false);
                    self.submit_install(install);
                } else if !self.start_flush() {
                    self.read_only = None;
                }
            }
            other => self.flush = other,
        }
    }
}
