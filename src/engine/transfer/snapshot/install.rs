//! Receiving a snapshot: its files, their checks, and the edit that makes them the state.

use super::SnapshotBody;
use crate::context::Context;
use crate::error::EngineError;
use crate::jobs::{Output, Written};
use crate::manifest::edit::TableMeta;
use crate::manifest::state::State;
use crate::manifest::tmp;
use crate::manifest::version::{Difference, Version, check_properties};
use crate::memtable::Memtable;
use crate::memtable::list::MemtableList;
use crate::range_delete::LiveRangeDeletes;
use crate::read::read_internal_rows;
use crate::space::table_dir::TableDir;
use crate::{EngineStats, InternalRows, JobOutcome};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::{LogIndex, Term};
use beachdb_env::{File, Lane, OpenMode};
use beachdb_sstable::{Properties, Table};
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// A received sstable is synced each time this many bytes have arrived. A larger sync would delay
/// the syncs of logs on the same disk.
const SNAPSHOT_SYNC_BYTES: u64 = 8 << 20;

/// A snapshot that is being received. Its sstables have new local file numbers and temporary names,
/// and are not part of the state yet. If this value is dropped, the engine removes the files.
pub struct SnapshotFiles {
    destination: Destination,
    body: SnapshotBody,
    written: u64,
    /// Keeps the engine from removing the files.
    alive: Arc<()>,
    add_row: AddRow,
}

/// Adds the next row under the reserved prefix to those that the owner gets after an install.
pub type AddRow = fn(&mut InternalRows, (Vec<u8>, Bytes));

/// The files, which the jobs of one snapshot share.
#[derive(Clone)]
struct Destination {
    dir: TableDir,
    /// The local file number of the first sstable.
    first_number: u64,
    /// The sstables that are complete, checked, and durable, with their local numbers and keys.
    checked: Arc<Mutex<Vec<TableMeta>>>,
}

impl Destination {
    fn path(&self, sstable: usize) -> PathBuf {
        self.dir.file(self.first_number + sstable as u64)
    }
}

impl SnapshotFiles {
    /// Checks the description of a snapshot against its announcement, and reserves file numbers.
    pub(crate) fn new(
        cx: &mut Context,
        applied: (LogIndex, Term),
        bytes: u64,
        body: &[u8],
    ) -> Result<Self, String> {
        let body = SnapshotBody::decode(body).map_err(|e| e.to_string())?;
        if (body.applied_index, body.applied_term, body.stream_bytes())
            != (applied.0, applied.1, bytes)
        {
            return Err(format!(
                "the leader announced a snapshot at entry {} of term {} with {bytes} bytes, but its description has \
                 entry {} of term {} and {} bytes",
                applied.0,
                applied.1,
                body.applied_index,
                body.applied_term,
                body.stream_bytes()
            ));
        }
        check_newer(&cx.memtables, &body)?;

        let numbers = cx.versions.take_numbers(body.tables.len() as u64);
        let (dir, first_number) = (cx.dir.clone(), numbers.start);
        let destination = Destination { dir, first_number, checked: Arc::default() };
        let alive = cx.unused.guard(numbers);
        Ok(Self { destination, body, written: 0, alive, add_row: Vec::push })
    }

    /// The description of the snapshot.
    #[must_use]
    pub const fn body(&self) -> &SnapshotBody {
        &self.body
    }

    /// How much of the stream was given to [`SnapshotFiles::write`].
    #[must_use]
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// The work that writes the next chunk of the stream. The jobs of one snapshot must run one
    /// after the other, in order. The job of a chunk that is not the next one, or that exceeds the
    /// stream, fails.
    pub fn write(&mut self, offset: u64, data: Bytes) -> WriteJob {
        let destination = self.destination.clone();
        let total = self.body.stream_bytes();
        let left = total - self.written;
        if offset != self.written || data.len() as u64 > left {
            let fault = format!(
                "a chunk of {} bytes at offset {offset} does not continue the stream, of which {} of {total} bytes \
                 have arrived",
                data.len(),
                self.written
            );
            return WriteJob { destination, pieces: Err(fault) };
        }
        self.written += data.len() as u64;
        let mut start = 0;
        let mut pieces = Vec::new();
        for (sstable, meta) in self.body.tables.iter().enumerate() {
            let end = start + meta.bytes;
            let from = offset.max(start);
            let to = self.written.min(end);
            if from < to {
                let data = data.slice((from - offset) as usize..(to - offset) as usize);
                let steps = |at: u64| (at - start) / SNAPSHOT_SYNC_BYTES;
                let then = if to == end {
                    let number = destination.first_number + sstable as u64;
                    AfterWrite::Check(Box::new(TableMeta { number, ..meta.clone() }))
                } else if steps(from) < steps(to) {
                    AfterWrite::Sync
                } else {
                    AfterWrite::Nothing
                };
                pieces.push(Piece { sstable, at: from - start, data, then });
            }
            start = end;
        }
        WriteJob { destination, pieces: Ok(pieces) }
    }

    /// Lets the owner condense the rows while they are read, if they would not fit in memory.
    #[must_use]
    pub fn condensing_rows(self, add_row: AddRow) -> Self {
        Self { add_row, ..self }
    }

    /// Stages the files, which were checked as they came. Blocks on the disk.
    fn stage(self) -> Result<Box<Staged>, InstallFault> {
        let Self { destination, body, written, alive, add_row } = self;

        // 1. Make every check before the first rename, so that a refused snapshot leaves only
        //    temporary files.
        if written != body.stream_bytes() {
            let total = body.stream_bytes();
            let fault =
                format!("the stream is not complete: {written} of {total} bytes have arrived");
            return Err(InstallFault::Refused(fault));
        }
        let metas = destination.checked.lock().unwrap_or_else(PoisonError::into_inner).split_off(0);
        let found = metas.len();
        let of = body.tables.len();
        if found != of {
            let fault = format!("only {found} of {of} sstables were written without an error");
            return Err(InstallFault::Refused(fault));
        }
        // Sstables whose keys were not described may turn out to overlap.
        let next_file = destination.first_number + of as u64;
        let state = body.state(next_file, metas).map_err(InstallFault::Refused)?;

        // 2. Give the files their names. No manifest lists them yet, so after a crash the next
        //    open removes them.
        for i in 0..of {
            let path = destination.path(i);
            destination.dir.disk.rename(&tmp(&path), &path).map_err(EngineError::from)?;
        }
        // Writing the new manifest syncs this directory too, but the names must not depend on that.
        destination.dir.disk.sync_dir(&destination.dir.path).map_err(EngineError::from)?;

        // 3. Read the internal rows in this job, because the loop needs them and must not block.
        let version = Version::new(state.tables.values().map(|meta| destination.dir.sstable(meta)));
        let mut rows = InternalRows::new();
        for row in read_internal_rows(&Memtable::new(), Vec::new(), &version, state.last_seq) {
            // A slice would keep the value's whole block in memory.
            add_row(&mut rows, row.map(|(key, value)| (key, Bytes::copy_from_slice(&value)))?);
        }
        Ok(Box::new(Staged { state: Arc::new(state), version, rows, _alive: alive }))
    }
}

struct Piece {
    sstable: usize,
    /// Offset in the sstable's file.
    at: u64,
    data: Bytes,
    then: AfterWrite,
}

enum AfterWrite {
    Nothing,
    /// Sync the data so far. One large sync at the end would delay a leader's log on the same disk.
    Sync,
    /// The sstable is complete.
    Check(Box<TableMeta>),
}

/// Writes a piece of the stream; pure, for [`Lane::Maintenance`].
pub struct WriteJob {
    destination: Destination,
    pieces: Result<Vec<Piece>, String>,
}

impl WriteJob {
    /// Writes the chunk, with periodic syncs, and checks and syncs each sstable that it completes.
    /// Blocks on the disk. After an error the snapshot is unusable, but nothing else has changed.
    pub fn run(self) -> Result<(), InstallFault> {
        let Destination { dir, checked, .. } = &self.destination;
        for Piece { sstable, at, data, then } in self.pieces.map_err(InstallFault::Refused)? {
            let path = tmp(&self.destination.path(sstable));
            let mode = if at == 0 { OpenMode::CreateNew } else { OpenMode::ReadWrite };
            let file = dir.disk.open(&path, mode).map_err(EngineError::from)?;
            file.write_at(at, &data).map_err(EngineError::from)?;
            match then {
                AfterWrite::Nothing => {}
                AfterWrite::Sync if beachdb_base::planted!(InstallNotSynced) => {}
                AfterWrite::Sync => file.sync_data().map_err(EngineError::from)?,
                AfterWrite::Check(meta) => {
                    let meta = check_sstable(file, *meta)?;
                    checked.lock().unwrap_or_else(PoisonError::into_inner).push(meta);
                }
            }
        }
        Ok(())
    }
}

/// Sstables that are checked, durable under their names, and in no manifest.
pub(crate) struct Staged {
    state: Arc<State>,
    version: Version,
    rows: InternalRows,
    _alive: Arc<()>,
}

/// Why a snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallFault {
    /// The data does not match the description, the disk is full, or a write failed. The engine did
    /// not change. The reason, as text.
    #[error("{0}")]
    Refused(String),
    /// A sync failed (pitfall 19), or the simulated machine crashed: the process stops.
    #[error(transparent)]
    Fatal(EngineError),
}

impl From<EngineError> for InstallFault {
    fn from(error: EngineError) -> Self {
        let sync = error.io().is_some_and(|e| matches!(e.op, "fdatasync" | "fsync"));
        if sync || error.is_simulated_crash() {
            Self::Fatal(error)
        } else {
            Self::Refused(error.to_string())
        }
    }
}

/// Verifies the sstable against the description and its own properties, and makes it durable. The
/// result contains the sstable's keys, even if the description omits them.
pub(super) fn check_sstable(
    file: Arc<dyn File>,
    mut meta: TableMeta,
) -> Result<TableMeta, InstallFault> {
    let path = file.path().display().to_string();
    let len = file.len().map_err(EngineError::from)?;
    let wrong = |Difference { what, expected, found }| {
        InstallFault::Refused(format!(
            "{path}: {what} is {found}, but {expected} in the snapshot description"
        ))
    };
    Difference::unless_equal("its length", meta.bytes, len).map_err(wrong)?;
    let sstable = Table::open(Arc::clone(&file), meta.number).map_err(EngineError::from)?;
    if meta.smallest_key.is_empty() {
        let Properties { smallest_key, largest_key, .. } = sstable.properties();
        if smallest_key.is_empty() || smallest_key.len().max(largest_key.len()) > MAX_KEY_BYTES {
            let fault = format!("{path}: the first or last key is empty or too long");
            return Err(InstallFault::Refused(fault));
        }
        meta.smallest_key = smallest_key.clone();
        meta.largest_key = largest_key.clone();
    }
    check_properties(&meta, &sstable).map_err(wrong)?;
    sstable.verify().map_err(EngineError::from)?;
    if !beachdb_base::planted!(InstallNotSynced) {
        file.sync_data().map_err(EngineError::from)?;
    }
    Ok(meta)
}

/// Refuses a snapshot that is not newer than the applied entries.
fn check_newer(memtables: &MemtableList, body: &SnapshotBody) -> Result<(), String> {
    let SnapshotBody { applied_index: index, last_seq: seq, .. } = *body;
    let applied = memtables.applied().0;
    if index <= applied {
        return Err(format!(
            "the snapshot ends at entry {index}, but entry {applied} is applied already"
        ));
    }

    let used = memtables.last_seq();
    if seq < used {
        return Err(format!(
            "the snapshot ends at entry {index} with sequence number {seq}, but this node has already used {used} at \
             entry {applied}; the snapshot belongs to another history"
        ));
    }
    Ok(())
}

/// The state of the current snapshot install. Only one runs at a time. During an install, no entry
/// is applied, and no flush or compaction starts.
#[derive(Default)]
pub(crate) struct Incoming {
    stage: Option<Stage>,
    installs: u64,
    failures: u64,
}

enum Stage {
    /// A job is checking the files.
    Checking,
    /// The files are checked, and the install waits for a flush to return the manifest.
    Checked(Box<Staged>),
    /// A job is writing the new manifest.
    Installing(Box<Staged>),
    /// A sync or write failed: the process stops. Whether the files count is decided at the next
    /// open.
    Failed { _staged: Option<Box<Staged>> },
}

impl Incoming {
    pub const fn is_installing(&self) -> bool {
        self.stage.is_some()
    }

    /// Submits the job that stages the files.
    pub fn start(&mut self, cx: &Context, files: SnapshotFiles) {
        assert!(self.stage.is_none(), "one install at a time");

        // Check again, because entries may have been applied while the files arrived.
        let checked = check_newer(&cx.memtables, &files.body).map_err(InstallFault::Refused);
        let work = move || Output::Staged(checked.and_then(|()| files.stage()));
        // The job uses the lane of flushes, so a running flush job ends first.
        cx.jobs.submit(Lane::Flush, work);
        self.stage = Some(Stage::Checking);
    }

    /// Writes the manifest of a checked snapshot, once no job has the old one.
    pub fn write_manifest(&mut self, cx: &mut Context) {
        match self.stage.take() {
            Some(Stage::Checked(mut staged)) if !cx.versions.is_writing() => {
                cx.versions.write_snapshot(&cx.jobs, &mut staged.state);
                self.stage = Some(Stage::Installing(staged));
            }
            stage => self.stage = stage,
        }
    }

    /// Takes the result of the job that stages the files.
    pub fn staged(
        &mut self,
        result: Result<Box<Staged>, InstallFault>,
    ) -> Result<JobOutcome, EngineError> {
        let Some(Stage::Checking) = self.stage.take() else {
            unreachable!("the install has a job")
        };
        match result {
            Ok(staged) => {
                self.stage = Some(Stage::Checked(staged));
                Ok(JobOutcome::Nothing)
            }
            Err(InstallFault::Refused(reason)) => Ok(self.refuse(reason)),
            Err(InstallFault::Fatal(error)) => {
                self.stage = Some(Stage::Failed { _staged: None });
                Err(error)
            }
        }
    }

    /// Takes the result of the job that writes the new manifest.
    pub fn written(&mut self, cx: &mut Context, done: Written) -> Result<JobOutcome, EngineError> {
        let Some(Stage::Installing(staged)) = self.stage.take() else {
            unreachable!("the install has the manifest")
        };
        match cx.versions.take_back(done) {
            Ok(()) => Ok(self.replace_all(cx, *staged)),
            Err(e) if e.is_disk_full() => Ok(self.refuse(e.to_string())),
            Err(e) => {
                self.stage = Some(Stage::Failed { _staged: Some(staged) });
                Err(e)
            }
        }
    }

    fn refuse(&mut self, reason: String) -> JobOutcome {
        log::warn!("snapshot: not installed reason={reason:?}");
        self.failures += 1;
        JobOutcome::SnapshotFailed { reason }
    }

    /// Replaces the state in memory, after the manifest of the snapshot has become durable.
    fn replace_all(&mut self, cx: &mut Context, staged: Staged) -> JobOutcome {
        let Staged { state, version, rows, .. } = staged;
        cx.memtables.reset(&cx.jobs, &state);
        cx.range_deletes = LiveRangeDeletes::new(&state, cx.history.floor().is_some());
        cx.read_only = None;

        // Reads in progress keep the old sstables, so these are only retired.
        let old = cx.versions.replace(state, version);
        cx.unused.retire(old.tables().cloned());

        self.installs += 1;
        let (index, term) = cx.memtables.applied();
        log::info!(
            "snapshot: installed its sstables entry={index} term={term} tables={} bytes={}",
            cx.versions.current().len(),
            cx.versions.current().bytes()
        );
        JobOutcome::SnapshotInstalled { index, term, rows }
    }

    pub const fn report(&self, stats: &mut EngineStats) {
        stats.installs = self.installs;
        stats.installs_failed = self.failures;
        stats.install_state = match self.stage {
            None => "idle",
            Some(Stage::Checking) => "checking",
            Some(Stage::Checked(_)) => "waiting for a flush",
            Some(Stage::Installing(..)) => "installing",
            Some(Stage::Failed { .. }) => "failed",
        };
    }
}
