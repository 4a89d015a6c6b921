//! Receiving a snapshot: its files, their checks, and the edit that makes them the state.

use super::{Received, SnapshotBody};
use crate::edit::{State, TableMeta};
use crate::error::EngineError;
use crate::manifest::{Manifest, table_file_name, tmp};
use crate::memtable::Memtable;
use crate::reads::read_internal_rows;
use crate::version::{Difference, LiveTable, Version, check_properties};
use crate::{Engine, EngineOutput, Flush, InternalRows, JobOutcome};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::{LogIndex, SequenceNumber, Term};
use beachdb_env::{Disk, File, JobId, Lane, OpenMode};
use beachdb_sstable::{Properties, Table, TableCache};
use bytes::Bytes;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// After each of this many bytes of an sstable in a received snapshot, the data is synced. So the
/// disk never has much to write at once, which would delay the syncs of logs on it.
const SNAPSHOT_SYNC_BYTES: u64 = 8 << 20;

/// A snapshot that is being received: its sstables under new numbers of this engine and temporary
/// names. They count for nothing. Dropping it abandons them: the engine removes the files.
pub struct SnapshotFiles {
    place: Place,
    body: SnapshotBody,
    written: u64,
    checked: Checked,
    /// Tells the engine that the files are wanted.
    alive: Arc<()>,
}

/// The sstables that are complete, checked, and durable, under their numbers here and with their
/// keys.
type Checked = Arc<Mutex<Vec<TableMeta>>>;

/// Where the files are.
#[derive(Clone)]
struct Place {
    disk: Arc<dyn Disk>,
    sstables: Arc<TableCache>,
    dir: PathBuf,
    /// The number of the first sstable here.
    first_number: u64,
}

impl Place {
    /// An sstable under its number here.
    fn meta(&self, sstable: usize, sent: &TableMeta) -> TableMeta {
        TableMeta { number: self.first_number + sstable as u64, ..sent.clone() }
    }

    fn path(&self, sstable: usize) -> PathBuf {
        self.dir.join(table_file_name(self.first_number + sstable as u64))
    }
}

impl SnapshotFiles {
    /// What is received.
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
        let place = self.place.clone();
        let checked = Arc::clone(&self.checked);
        let total = self.body.stream_bytes();
        let left = total - self.written;
        if offset != self.written || data.len() as u64 > left {
            let fault = format!(
                "a chunk of {} bytes at offset {offset} does not continue the stream, of which {} of {total} bytes \
                 have arrived",
                data.len(),
                self.written
            );
            return WriteJob { place, checked, pieces: Vec::new(), fault: Some(fault) };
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
                    Then::Check(Box::new(self.place.meta(sstable, meta)))
                } else if steps(from) < steps(to) {
                    Then::Sync
                } else {
                    Then::Nothing
                };
                pieces.push(Piece { sstable, at: from - start, data, then });
            }
            start = end;
        }
        WriteJob { place, checked, pieces, fault: None }
    }
}

/// Part of one sstable.
struct Piece {
    sstable: usize,
    /// Offset in the sstable's file.
    at: u64,
    data: Bytes,
    then: Then,
}

/// What is done when a piece is written.
enum Then {
    Nothing,
    /// What the sstable has so far is synced, so that its end does not find a disk with all of it
    /// to do: a leader's log on the same disk would wait for as long.
    Sync,
    /// The sstable is complete.
    Check(Box<TableMeta>),
}

/// Writes a piece of the stream; pure, for [`Lane::Maintenance`].
pub struct WriteJob {
    place: Place,
    checked: Checked,
    pieces: Vec<Piece>,
    fault: Option<String>,
}

impl WriteJob {
    /// Writes it; syncs now and then; checks and syncs every sstable that it completes. Blocks on
    /// the disk. After an error the whole snapshot is of no use; nothing else has changed.
    pub fn run(self) -> Result<(), InstallFault> {
        if let Some(fault) = self.fault {
            return Err(InstallFault::Refused(fault));
        }
        for Piece { sstable, at, data, then } in self.pieces {
            let path = tmp(&self.place.path(sstable));
            let mode = if at == 0 { OpenMode::CreateNew } else { OpenMode::ReadWrite };
            let file = self.place.disk.open(&path, mode).map_err(EngineError::from)?;
            file.write_at(at, &data).map_err(EngineError::from)?;
            match then {
                Then::Nothing => {}
                Then::Sync if beachdb_base::planted!(InstallNotSynced) => {}
                Then::Sync => file.sync_data().map_err(EngineError::from)?,
                Then::Check(meta) => {
                    let meta = check_sstable(file, *meta)?;
                    self.checked.lock().unwrap_or_else(PoisonError::into_inner).push(meta);
                }
            }
        }
        Ok(())
    }
}

/// Where the one install at a time is.
pub(crate) enum Incoming {
    /// Its files are checked.
    Checking { job: JobId },
    /// Checked; a flush has the manifest.
    Checked(Box<Staged>),
    /// The new manifest is written.
    Installing { job: JobId, staged: Box<Staged> },
    /// A sync or write failed: the process stops. Whether the files count is decided at the next
    /// open.
    Failed { _staged: Option<Box<Staged>> },
}

impl Incoming {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Checking { .. } => "checking",
            Self::Checked(_) => "waiting for a flush",
            Self::Installing { .. } => "installing",
            Self::Failed { .. } => "failed",
        }
    }
}

/// Sstables that are checked, durable under their names, and in no manifest.
pub(crate) struct Staged {
    state: Box<State>,
    version: Version,
    rows: InternalRows,
    _alive: Arc<()>,
}

/// A finished job of an install.
pub(crate) enum Step {
    Checked(Result<Box<Staged>, InstallFault>),
    Replaced { manifest: Box<Manifest>, state: Box<State>, result: Result<(), EngineError> },
}

impl Step {
    /// The failure after which nothing may be installed, if it is one.
    pub fn final_error(&self) -> Option<&EngineError> {
        match self {
            Self::Checked(Err(InstallFault::Fatal(e))) => Some(e),
            Self::Replaced { result: Err(e), .. } => Some(e).filter(|e| !e.is_disk_full()),
            Self::Checked(_) | Self::Replaced { result: Ok(()), .. } => None,
        }
    }
}

/// Why a snapshot is not taken in.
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

/// Stages the files of a snapshot, which were checked as they came.
struct CheckJob {
    files: SnapshotFiles,
}

impl CheckJob {
    fn run(self) -> Result<Box<Staged>, InstallFault> {
        let SnapshotFiles { place, body, written, checked, alive } = self.files;
        // 1. Make every check before the first rename, so that a refused snapshot leaves only
        //    temporary files.
        if written != body.stream_bytes() {
            let total = body.stream_bytes();
            let fault =
                format!("the stream is not complete: {written} of {total} bytes have arrived");
            return Err(InstallFault::Refused(fault));
        }
        let metas = std::mem::take(&mut *checked.lock().unwrap_or_else(PoisonError::into_inner));
        let found = metas.len();
        let of = body.tables.len();
        if found != of {
            let fault = format!("only {found} of {of} tables were written without an error");
            return Err(InstallFault::Refused(fault));
        }
        // Sstables whose keys were not described may turn out to overlap.
        let next_file = place.first_number + of as u64;
        let state = body.state(next_file, metas).map_err(InstallFault::Refused)?;
        // 2. Give the files their names. No manifest lists them yet, so after a crash the next
        //    open removes them.
        for i in 0..of {
            let path = place.path(i);
            place.disk.rename(&tmp(&path), &path).map_err(EngineError::from)?;
        }
        // Writing the new manifest syncs this directory too, but the names must not depend on that.
        place.disk.sync_dir(&place.dir).map_err(EngineError::from)?;
        // 3. Read the internal rows in this job, because the loop needs them and must not block.
        let live =
            |meta: &Arc<TableMeta>| Arc::new(LiveTable::new(&place.sstables, &place.dir, meta));
        let version = Version::new(state.tables.values().map(live));
        let rows = read_internal_rows(&Memtable::new(), Vec::new(), &version, state.last_seq)
            .collect::<Result<_, _>>()?;
        Ok(Box::new(Staged { state: Box::new(state), version, rows, _alive: alive }))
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

impl Engine {
    /// Prepares the install of the snapshot at `applied` that `body` describes, with a stream of
    /// `bytes` bytes.
    ///
    /// # Errors
    /// The reason as text: the description is not valid, or it is not newer than the applied
    /// entries (pitfall 24).
    pub fn begin_install(
        &mut self,
        applied: (LogIndex, Term),
        bytes: u64,
        body: &[u8],
    ) -> Result<SnapshotFiles, String> {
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
        if let Some(reason) = self.refuses(&body) {
            return Err(reason);
        }
        let first_number = self.next_file;
        self.next_file += body.tables.len() as u64;
        let alive = Arc::new(());
        let numbers: Range<u64> = first_number..self.next_file;
        self.holds.received.push(Received { alive: Arc::downgrade(&alive), numbers });
        let disk = Arc::clone(&self.env.disk);
        let dir = self.options.dir.clone();
        let checked = Arc::default();
        let place = Place { disk, sstables: Arc::clone(&self.sstables), dir, first_number };
        Ok(SnapshotFiles { place, body, written: 0, checked, alive })
    }

    fn refuses(&self, body: &SnapshotBody) -> Option<String> {
        let index = body.applied_index;
        let seq = body.last_seq;
        if index <= self.applied.0 {
            return Some(format!(
                "the snapshot ends at entry {index}, but entry {} is applied already",
                self.applied.0
            ));
        }
        (seq < self.last_seq).then(|| {
            format!(
                "the snapshot ends at entry {index} with sequence number {seq}, but this node has already used {} at \
                 entry {}; the snapshot belongs to another history",
                self.last_seq, self.applied.0
            )
        })
    }

    /// Whether an install is in flight: nothing may be applied then.
    #[must_use]
    pub const fn is_installing(&self) -> bool {
        self.incoming.is_some()
    }

    /// Installs a received snapshot: answered by [`JobOutcome::SnapshotInstalled`] or
    /// [`JobOutcome::SnapshotFailed`]. Its last write must be done. Until then the owner applies
    /// nothing.
    pub fn install(&mut self, files: SnapshotFiles) {
        assert!(self.incoming.is_none(), "one install at a time");
        // The snapshot replaces the inputs of a running compaction.
        self.cancel_compaction();
        // Check again, because entries may have been applied while the files arrived.
        let refusal = self.refuses(&files.body);
        // The job uses the lane of flushes, so a running flush job ends first.
        let job = self.submit(Lane::Flush, move || {
            let checked = match refusal {
                Some(reason) => Err(InstallFault::Refused(reason)),
                None => CheckJob { files }.run(),
            };
            EngineOutput::Snapshot(Step::Checked(checked))
        });
        self.incoming = Some(Incoming::Checking { job });
    }

    /// Takes a finished step of an install; gives it back when it is another engine's.
    pub(crate) fn install_step(
        &mut self,
        id: JobId,
        step: Step,
    ) -> Result<Result<JobOutcome, Step>, EngineError> {
        match (step, self.incoming.take()) {
            (Step::Checked(checked), Some(Incoming::Checking { job })) if job == id => {
                match checked {
                    Ok(staged) => {
                        self.incoming = Some(Incoming::Checked(staged));
                        Ok(Ok(JobOutcome::Nothing))
                    }
                    Err(InstallFault::Refused(reason)) => Ok(Ok(self.install_failed(reason))),
                    Err(InstallFault::Fatal(error)) => {
                        self.incoming = Some(Incoming::Failed { _staged: None });
                        Err(error)
                    }
                }
            }
            (
                Step::Replaced { manifest, state, result },
                Some(Incoming::Installing { job, staged }),
            ) if job == id => {
                self.manifest = Some(*manifest);
                match result {
                    Ok(()) => Ok(Ok(self.replace_all(*staged, *state))),
                    Err(e) if e.is_disk_full() => Ok(Ok(self.install_failed(e.to_string()))),
                    Err(e) => {
                        self.incoming = Some(Incoming::Failed { _staged: Some(staged) });
                        Err(e)
                    }
                }
            }
            (step, incoming) => {
                self.incoming = incoming;
                Ok(Err(step))
            }
        }
    }

    fn install_failed(&mut self, reason: String) -> JobOutcome {
        log::warn!("snapshot: not installed reason={reason:?}");
        self.counters.installs_failed += 1;
        JobOutcome::SnapshotFailed { reason }
    }

    /// Writes the manifest of a checked snapshot, once no flush has the old one.
    pub(crate) fn go_on_installing(&mut self) {
        let building = matches!(self.flush, Flush::Building { .. });
        let free = self.manifest.is_some() && !building;
        if !free || !matches!(self.incoming, Some(Incoming::Checked(_))) {
            return;
        }
        let (Some(mut manifest), Some(Incoming::Checked(mut staged))) =
            (self.manifest.take(), self.incoming.take())
        else {
            unreachable!("no flush has the manifest, and a snapshot is checked")
        };
        let number = self.next_file;
        self.next_file += 1;
        let mut state = std::mem::take(&mut staged.state);
        state.next_file = self.next_file;
        // The oldest readable sequence number never decreases, even if the sender kept more.
        state.oldest_readable = state.oldest_readable.max(self.durable.oldest_readable);
        let first_failure = self.first_failure.clone();
        let job = self.submit(Lane::Manifest, move || {
            let result = first_failure.check().and_then(|()| manifest.rotate(number, &state));
            let result = result.and_then(|()| manifest.preallocate());
            EngineOutput::Snapshot(Step::Replaced { manifest: Box::new(manifest), state, result })
        });
        self.incoming = Some(Incoming::Installing { job, staged });
    }

    /// Replaces the state in memory, after the manifest of the snapshot has become durable.
    fn replace_all(&mut self, staged: Staged, state: State) -> JobOutcome {
        let Staged { version, rows, .. } = staged;
        // 1. Switch to the new sstables. Reads in progress keep the old ones, so these are only
        //    retired.
        let old_version = Arc::clone(&self.version);
        self.put_version(version);
        self.retire(old_version.tables().cloned().collect::<Vec<_>>());
        // 2. Discard unfinished work. Its sstables belong to the old state, and must never be added
        //    to the new one.
        match std::mem::replace(&mut self.flush, Flush::Idle) {
            Flush::Waiting { then: Some(install), .. } => self.retire(install.sstable),
            Flush::Built { sstable, .. } => self.retire(sstable),
            _ => {}
        }
        self.forget_compaction();
        drop(old_version);
        // 3. Drop the memtables in a job, because freeing them takes milliseconds.
        let memtables = (std::mem::take(&mut self.active), std::mem::take(&mut self.frozen));
        self.submit(Lane::Maintenance, move || {
            drop(memtables);
            EngineOutput::Dropped
        });
        // 4. Continue after the snapshot. The range deletes are loaded last, from `durable`.
        self.read_only = None;
        self.applied = state.applied;
        self.last_seq = state.last_seq;
        self.durable = Arc::new(state);
        self.load_range_deletes();
        self.counters.installs += 1;
        let (index, term) = self.applied;
        log::info!(
            "snapshot: installed its tables entry={index} term={term} tables={} bytes={}",
            self.version.len(),
            self.version.bytes()
        );
        JobOutcome::SnapshotInstalled { index, term, rows }
    }

    /// The entry of the snapshot that the durable state is, as long as nothing was flushed after
    /// it: a log that does not hold it is legitimately behind.
    #[must_use]
    pub fn installed_from_snapshot(&self) -> Option<(LogIndex, Term)> {
        self.durable.installed
    }

    /// The oldest pinned sequence number that is still readable: versions from there on stay.
    pub(crate) fn oldest_pin(&self) -> Option<SequenceNumber> {
        self.snapshots.range(self.durable.oldest_readable..).next().map(|(seq, _)| *seq)
    }
}
