//! [`Scrub`]: verifies every block of every sstable, the manifest, and the log, in bounded steps.
//! The files may be in use. It reads the files, not the cache, and changes nothing.
//!
//! 1. The manifest: every edit, and that the edits add up to a valid state.
//! 2. Each sstable: its existence, its length, every block, and every property.
//! 3. The log: every record.
//!
//! A damaged file does not end the verification: the error is recorded, and the next file follows.
//! It covers the sstables that were live at its start. It keeps only the file that it is reading.
//! An sstable that compaction has replaced in the meantime is skipped, because compaction has
//! checked all of its blocks and has read its outputs back.

use super::context::Context;
use super::error::EngineError;
use super::manifest::{self, table_file_name};
use crate::db::LogMarker;
use crate::manifest::edit::TableMeta;
use crate::manifest::recovery;
use crate::manifest::version::{Difference, Hold, check_properties};
pub use beachdb_base::usage::ScrubReport;
use beachdb_env::{Disk, OpenMode};
use beachdb_sstable::Table;
use beachdb_sstable::format::FILE_HEADER_BYTES;
use beachdb_sstable::verify::Verification;
use beachdb_wal::{LogCheck, LogKind, WalError};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

/// Bytes that one step of a verification reads. Other work of the lane waits for at most one step.
const SCRUB_STEP_BYTES: u64 = 1 << 20;
/// Most errors that a verification reports in detail; further ones are only counted.
const MAX_SCRUB_FAULTS: usize = 16;

/// How often the manifest is read before an error in it is reported, because a concurrent write or
/// replacement may be the cause.
const READINGS: u32 = 3;

/// A verification of an engine's files that proceeds in bounded steps.
pub struct Scrub {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    manifest_left: bool,
    sstables: VecDeque<PendingSstable>,
    current: Option<Current>,
    /// The log, until its check begins.
    log: Option<(LogKind, PathBuf)>,
    log_check: Option<Box<LogCheck>>,
    report: ScrubReport,
}

struct PendingSstable {
    meta: TableMeta,
    /// `None` if the directory is not in use.
    hold: Option<Weak<Hold>>,
}

struct Current {
    sstable: Table,
    verification: Verification,
    /// Keeps its file.
    _hold: Option<Arc<Hold>>,
}

impl Scrub {
    pub(super) fn of_engine(cx: &Context, log: Option<(LogKind, PathBuf)>) -> Self {
        let sstables = cx.versions.current().tables();
        let wanted =
            sstables.map(|t| PendingSstable { meta: t.meta.clone(), hold: Some(t.hold()) });
        Self::new(Arc::clone(&cx.dir.disk), cx.dir.path.clone(), wanted, log)
    }

    /// The verification of the manifest and the sstables in a directory that is not in use.
    ///
    /// # Errors
    /// The manifest cannot be read, so it is not known which sstables count.
    pub fn of_dir(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, EngineError> {
        let state = recovery::read_state(&*disk, &dir)?;
        let sstables = state.tables.into_values().map(Arc::unwrap_or_clone);
        let wanted = sstables.map(|meta| PendingSstable { meta, hold: None });
        Ok(Self::new(disk, dir, wanted, None))
    }

    fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        sstables: impl Iterator<Item = PendingSstable>,
        log: Option<(LogKind, PathBuf)>,
    ) -> Self {
        let mut sstables: VecDeque<_> = sstables.collect();
        sstables.make_contiguous().sort_by_key(|sstable| sstable.meta.number);
        let total_bytes = sstables.iter().map(|sstable| sstable.meta.bytes).sum();
        Self {
            disk,
            dir,
            manifest_left: true,
            sstables,
            current: None,
            log,
            log_check: None,
            report: ScrubReport { total_bytes, ..ScrubReport::default() },
        }
    }

    /// The results so far.
    #[must_use]
    pub const fn report(&self) -> &ScrubReport {
        &self.report
    }

    /// Does all steps. Blocks.
    #[must_use]
    pub fn run(mut self) -> ScrubReport {
        while !self.step(u64::MAX) {}
        self.report
    }

    /// One step of a verification that reads at most `rate` bytes a second. Returns how many
    /// nanoseconds to wait before the next step; `None`: everything was read. Blocks on the disk.
    pub fn step_at(&mut self, rate: Option<u64>) -> Option<u64> {
        // Read a tenth of a second's worth at a time, so that a low rate does not cause bursts.
        let slice = rate.map_or(SCRUB_STEP_BYTES, |rate| (rate / 10).clamp(1, SCRUB_STEP_BYTES));
        let before = self.report.bytes;
        let done = self.step(slice);
        let bytes = self.report.bytes - before;
        let rest_ns = rate.map_or(0, |rate| bytes.saturating_mul(1_000_000_000) / rate.max(1));
        (!done).then_some(rest_ns)
    }

    /// Reads about `max_bytes` more, and returns whether everything was read. Blocks on the disk.
    pub fn step(&mut self, max_bytes: u64) -> bool {
        if self.manifest_left {
            self.manifest_left = false;
            match self.check_manifest() {
                Ok(bytes) => {
                    self.report.manifests += 1;
                    self.report.bytes += bytes;
                }
                Err(error) => self.fault(&error),
            }
            self.check_log_marker();
            return false;
        }
        if let Some(wanted) = self.sstables.pop_front() {
            if let Err(error) = self.check_sstable(wanted, max_bytes) {
                self.fault(&error);
            }
            return false;
        }
        self.check_log(max_bytes)
    }

    fn fault(&mut self, error: &dyn std::fmt::Display) {
        log::error!("verify: a file is damaged or cannot be read error={:?}", error.to_string());
        self.report.damaged += 1;
        if self.report.faults.len() < MAX_SCRUB_FAULTS {
            self.report.faults.push(error.to_string());
        }
    }

    /// Reports an embedded database whose log is gone, even if the caller has named no log.
    fn check_log_marker(&mut self) {
        if matches!(self.log, Some((LogKind::RaftLog, _))) {
            return;
        }
        let marker = LogMarker::read(&*self.disk, &self.dir).map_err(WalError::from);
        if let Err(error) = marker.and_then(|marker| marker.check(&*self.disk)) {
            self.fault(&error);
        }
    }

    fn check_manifest(&self) -> Result<u64, EngineError> {
        let mut reading = 1;
        loop {
            match self.read_manifest() {
                Err(_) if reading < READINGS => reading += 1,
                result => return result,
            }
        }
    }

    fn read_manifest(&self) -> Result<u64, EngineError> {
        let number = recovery::current_manifest(&*self.disk, &self.dir)?;
        let path = self.dir.join(LogKind::Manifest.file_name(number));
        manifest::replay(&*self.disk, &path, Some(number), &mut |_, _| {})?;
        Ok(self.disk.open(&path, OpenMode::Read)?.len()?)
    }

    /// Checks the next part of an sstable, and puts it back in front if it needs more steps.
    fn check_sstable(&mut self, wanted: PendingSstable, max_bytes: u64) -> Result<(), EngineError> {
        if self.current.is_none() {
            self.current = self.open(&wanted)?;
        }
        let Some(mut current) = self.current.take() else {
            self.report.replaced += 1;
            self.report.total_bytes -= wanted.meta.bytes;
            return Ok(());
        };

        let Current { sstable, verification, .. } = &mut current;
        let before = verification.offset();
        if verification.step(sstable, max_bytes)? {
            self.report.bytes += sstable.footer().data_end().saturating_sub(before);
            self.report.tables += 1;
        } else {
            self.report.bytes += verification.offset() - before;
            self.current = Some(current);
            self.sstables.push_front(wanted);
        }
        Ok(())
    }

    /// Opens an sstable for verification. Returns `None` if its file was or is being removed.
    fn open(&mut self, wanted: &PendingSstable) -> Result<Option<Current>, EngineError> {
        let PendingSstable { meta, hold } = wanted;
        let path = self.dir.join(table_file_name(meta.number));
        let hold = match hold.as_ref().map(Weak::upgrade) {
            Some(None) => return Ok(None),
            hold => hold.flatten(),
        };
        let sstable = match open_sstable(&*self.disk, path, meta) {
            Err(_) if hold.as_ref().is_some_and(|hold| hold.is_gone()) => return Ok(None),
            opened => opened?,
        };
        // Index, filter, properties, and footer were read to open it.
        let data_area = sstable.footer().data_end() - FILE_HEADER_BYTES as u64;
        self.report.bytes += meta.bytes.saturating_sub(data_area);
        let verification = Verification::new(&sstable);
        Ok(Some(Current { sstable, verification, _hold: hold }))
    }

    fn check_log(&mut self, max_bytes: u64) -> bool {
        if let Some((kind, dir)) = self.log.take() {
            match LogCheck::new(Arc::clone(&self.disk), kind, dir, 0) {
                Ok(check) => self.log_check = Some(Box::new(check)),
                Err(error) => self.fault(&error),
            }
            return false;
        }

        let Some(check) = &mut self.log_check else { return true };
        let is_done = check.step(max_bytes);
        self.report.segments += std::mem::take(&mut check.segments);
        self.report.bytes += std::mem::take(&mut check.bytes);
        is_done.inspect_err(|error| self.fault(error)).unwrap_or(false)
    }
}

/// Opens an sstable without any cache, and checks that it matches `meta`.
fn open_sstable(disk: &dyn Disk, path: PathBuf, meta: &TableMeta) -> Result<Table, EngineError> {
    if !disk.exists(&path)? {
        return Err(EngineError::MissingTable { path });
    }
    let file = disk.open(&path, OpenMode::Read)?;
    let bytes = file.len()?;
    let wrong = |difference: Difference| difference.in_file(&path);
    Difference::unless_equal("its length", meta.bytes, bytes).map_err(wrong)?;
    let sstable = Table::open(file, meta.number)?;
    check_properties(meta, &sstable).map_err(wrong)?;
    Ok(sstable)
}
