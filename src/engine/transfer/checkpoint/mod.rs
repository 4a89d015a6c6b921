//! Checkpoints: consistent copies of all data at one sequence number. Sstables are hard links if
//! possible.
//!
//! ```text
//!  Engine::checkpoint ─▶ CheckpointWork: pins the version of the last flush
//!     step, step, …   DIR.tmp/engine/<n>.sst      a hard link each; a copy across file systems
//!     last step       DIR.tmp/engine/<m>.manifest, CURRENT      one full edit: the pinned state
//!                     DIR.tmp/CHECKPOINT          what it is of ([`Description`]), with a CRC
//!                     sync DIR.tmp, rename it to DIR, sync the directory of DIR
//! ```
//!
//! A checkpoint contains only flushed data, so the owner flushes first. Every step is bounded, so
//! that the owner can stop between two steps. Layout: `proto-spec/checkpoint.md`.
//!
//! Invariants:
//! - DIR exists only if the whole checkpoint is durable, because it gets its name last. A crash
//!   leaves a directory named DIR.tmp, which is not a checkpoint. The next checkpoint with that
//!   name removes it.
//! - Nothing is overwritten. A DIR that exists is refused. So is a DIR.tmp that contains other
//!   files, or that another checkpoint in this or another process has locked. A checkpoint is also
//!   refused in a directory with files of an engine or a log, even through a symbolic link, because
//!   its name could be that of the next sstable.
//! - Pinned sstables are not removed while the work holds their version. Sstables never change, so
//!   the copy and the original share their bytes until one of them removes its name.
//! - Copying starts only if there is enough space for all sstables.
//! - A failed checkpoint has no other effect, and its files are removed. One exception: if only the
//!   last sync fails, DIR exists, but a power loss may remove it.
//! - The directory can be opened as an embedded database ([`Db`](crate::Db)) or as an engine.
//!
//! A checkpoint contains no log, and therefore no data that is not flushed.

mod description;
mod pinned;

pub use description::{DESCRIPTION_NAME, Description, Origin};
pub use pinned::PinnedTables;

use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::edit::TableMeta;
use crate::manifest::recovery;
use crate::manifest::state::State;
use crate::manifest::{Manifest, TMP_SUFFIX, remove_or_warn, table_file_name, tmp, write_new};
use beachdb_env::{Disk, File, IoError, IoResult, LockGuard, OpenMode, parent_of};
use beachdb_wal::LogKind;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// Sstables hard-linked in one step of a checkpoint, and bytes copied if hard links are not
/// possible. A node that stops waits for at most one step.
const CHECKPOINT_STEP_LINKS: usize = 64;
/// See `CHECKPOINT_STEP_LINKS`.
const CHECKPOINT_COPY_BYTES: u64 = 8 << 20;

/// The subdirectory of the engine's files, in a checkpoint as in a data directory.
pub const ENGINE_DIR: &str = "engine";
const COPY_PIECE_BYTES: usize = 1 << 20;
/// The lock file in DIR.tmp; removed after the rename to DIR.
const LOCK_NAME: &str = "LOCK";

/// Why a checkpoint cannot be created or used. The source did not change.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// An operation of the file system failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// Its manifest or sstables cannot be written or read.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The target exists.
    #[error("{}: the path exists already, and a checkpoint never overwrites files; choose another name", dir.display())]
    Exists {
        /// The target.
        dir: PathBuf,
    },
    /// The path does not name a new directory, or contains `..` after a directory that does not
    /// exist.
    #[error("{}: the path does not name a new directory; end it with a name, and use .. only after directories that \
        exist", dir.display())]
    NoName {
        /// The path.
        dir: PathBuf,
    },
    /// The target's name is reserved for an unfinished checkpoint, which the next checkpoint
    /// without the suffix would remove.
    #[error(
        "{}: names that end in {TMP_SUFFIX} are reserved for unfinished checkpoints; choose another name", dir.display()
    )]
    Temporary {
        /// The target.
        dir: PathBuf,
    },
    /// The target is among the files of a database.
    #[error(
        "{}: {} contains the files of a database, which could conflict with a checkpoint; choose another directory", dir.display(), inside.display()
    )]
    Inside {
        /// The target.
        dir: PathBuf,
        /// The directory with the files.
        inside: PathBuf,
    },
    /// Another checkpoint with this name is in progress, possibly in another process.
    #[error("{}: another checkpoint with this name is in progress; wait for it, or choose another name", dir.display())]
    Busy {
        /// Where it is being made.
        dir: PathBuf,
    },
    /// The temporary directory contains other files.
    #[error(
        "{}: the directory contains {entry}, which is not part of an interrupted checkpoint; move it away, or choose \
         another name", dir.display()
    )]
    NotOurs {
        /// The directory.
        dir: PathBuf,
        /// What else is in it.
        entry: String,
    },
    /// The directory contains no description.
    #[error(
        "{}: not a checkpoint: the file {DESCRIPTION_NAME} is missing (a directory whose name ends in {TMP_SUFFIX} \
         is an interrupted checkpoint)",
        dir.display()
    )]
    NotACheckpoint {
        /// The directory.
        dir: PathBuf,
    },
    /// The description is damaged.
    #[error(
        "{}: corrupt at offset {offset}: expected {expected}, found {found}; use another checkpoint", path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What a valid one has there.
        expected: String,
        /// What is there.
        found: String,
    },
    /// A newer version created the checkpoint.
    #[error(
        "{}: the checkpoint has format version {found}, this program reads version 1; use the version of beachdb \
         that made it, or a newer one",
        path.display()
    )]
    NewerVersion {
        /// The description.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The description and the manifest belong to different checkpoints.
    #[error(
        "{}: {what} is {found} in the description, but {expected} in the manifest; the files belong to different \
         checkpoints; use another checkpoint", dir.display()
    )]
    Differs {
        /// The directory.
        dir: PathBuf,
        /// What differs.
        what: &'static str,
        /// The value in the manifest.
        expected: String,
        /// The value in the description.
        found: String,
    },
}

impl CheckpointError {
    /// The disk is full: free space and retry.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io(error) => error.is_disk_full(),
            Self::Engine(error) => error.io().is_some_and(IoError::is_disk_full),
            _ => false,
        }
    }

    fn is_simulated_crash(&self) -> bool {
        match self {
            Self::Io(error) => error.is_simulated_crash(),
            Self::Engine(error) => error.is_simulated_crash(),
            _ => false,
        }
    }
}

/// A finished checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// Its directory.
    pub dir: PathBuf,
    /// Its contents.
    pub description: Description,
    /// The number of sstables that are hard links.
    pub linked: u64,
    /// Bytes of the sstables that were copied.
    pub copied_bytes: u64,
}

/// The result of a step.
pub enum CheckpointStep {
    /// The work is not finished.
    More(Box<CheckpointWork>),
    /// The checkpoint exists durably.
    Done(Box<Checkpoint>),
    /// The checkpoint failed, and its files are removed.
    Failed(CheckpointError),
}

/// An unfinished checkpoint. It works in bounded steps and has no side effects except on the disk.
/// If it is dropped before the end, DIR.tmp remains.
pub struct CheckpointWork {
    dir: PathBuf,
    description: Description,
    source: PinnedTables,
    files: Transfer,
    /// The lock of DIR.tmp, from the first step on.
    lock: Option<Box<dyn LockGuard>>,
}

impl CheckpointWork {
    pub(crate) fn new(cx: &Context, dir: &Path, origin: Option<Origin>) -> Self {
        let mut source = PinnedTables::new(cx);
        beachdb_base::planted!(CheckpointMissesFlush).then(|| source.state.tables.pop_last());

        // Without a slash at the end, because the temporary directory is called DIR.tmp.
        let dir: PathBuf = dir.components().collect();
        let files = source.transfer(tmp(&dir).join(ENGINE_DIR));
        let description = Description::of(&source.state, origin);
        Self { dir, description, source, files, lock: None }
    }

    /// The bytes of the finished sstables, and of all sstables.
    #[must_use]
    pub const fn progress(&self) -> (u64, u64) {
        (self.files.done_bytes, self.description.bytes)
    }

    /// Does all steps. Blocks.
    pub fn run(self) -> Result<Checkpoint, CheckpointError> {
        let mut step = self.step();
        loop {
            match step {
                CheckpointStep::More(work) => step = work.step(),
                CheckpointStep::Done(done) => return Ok(*done),
                CheckpointStep::Failed(error) => return Err(error),
            }
        }
    }

    /// Does the next step, which is bounded. Blocks on the disk.
    #[must_use]
    pub fn step(mut self) -> CheckpointStep {
        match self.try_step() {
            Ok(false) => CheckpointStep::More(Box::new(self)),
            Ok(true) => CheckpointStep::Done(Box::new(Checkpoint {
                dir: self.dir,
                description: self.description,
                linked: self.files.linked,
                copied_bytes: self.files.copied_bytes,
            })),
            Err(error) => {
                self.abandon(&error);
                CheckpointStep::Failed(error)
            }
        }
    }

    /// Does one step, and returns whether the checkpoint is complete.
    fn try_step(&mut self) -> Result<bool, CheckpointError> {
        let disk = Arc::clone(&self.files.disk);
        if self.lock.is_none() {
            self.lock = Some(begin(&*disk, &self.dir)?);
            // The previous holder of the lock may have created DIR.
            if disk.exists(&self.dir)? {
                return Err(CheckpointError::Exists { dir: self.dir.clone() });
            }
            clear(&*disk, &tmp(&self.dir), false)?;
            disk.create_dir_all(&self.files.to)?;
        }
        if !self.files.step()? {
            return Ok(false);
        }
        write_manifest(&disk, &self.files.to, &self.source.state)?;
        let temp = tmp(&self.dir);
        write_new(&*disk, &temp.join(DESCRIPTION_NAME), self.description.encode().as_bytes())?;
        if !beachdb_base::planted!(CheckpointDirNotSynced) {
            disk.sync_dir(&temp)?;
        }
        // Another process may have created it in the meantime.
        if disk.exists(&self.dir)? {
            return Err(CheckpointError::Exists { dir: self.dir.clone() });
        }
        disk.rename(&temp, &self.dir)?;
        remove_or_warn(&*disk, &self.dir.join(LOCK_NAME));
        disk.sync_dir(parent_of(&self.dir))?;
        Ok(true)
    }

    fn abandon(&self, error: &CheckpointError) {
        if self.lock.is_none() || error.is_simulated_crash() {
            return;
        }
        if let Err(e) = clear(&*self.files.disk, &tmp(&self.dir), true) {
            log::warn!(
                "checkpoint: cannot remove the unfinished directory error={:?}",
                e.to_string()
            );
        }
    }
}

/// Writes the manifest and `CURRENT` in `dir`, which must already hold the sstables of `state`. The
/// whole directory is durable afterwards.
pub fn write_manifest(disk: &Arc<dyn Disk>, dir: &Path, state: &State) -> Result<(), EngineError> {
    let mut state = state.clone();
    let number = state.next_file.max(1);
    state.next_file = number + 1;
    Manifest::new(Arc::clone(disk), dir.to_path_buf()).rotate(number, &state)
}

/// Makes DIR.tmp, if it is not there, and takes the lock in it.
fn begin(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn LockGuard>, CheckpointError> {
    let Some(name) = dir.file_name() else {
        return Err(CheckpointError::NoName { dir: dir.to_path_buf() });
    };
    if name.as_encoded_bytes().ends_with(TMP_SUFFIX.as_bytes()) {
        return Err(CheckpointError::Temporary { dir: dir.to_path_buf() });
    }
    if disk.exists(dir)? {
        return Err(CheckpointError::Exists { dir: dir.to_path_buf() });
    }
    if let Some(inside) = database_around(disk, dir)? {
        return Err(CheckpointError::Inside { dir: dir.to_path_buf(), inside });
    }
    let temp = tmp(dir);
    list_own_files(disk, &temp)?;
    let held = disk.create_dir_all(&temp).and_then(|()| disk.lock(&temp.join(LOCK_NAME)));
    held.map_err(|e| {
        if e.kind() == io::ErrorKind::WouldBlock {
            return CheckpointError::Busy { dir: temp };
        }
        // The directory is empty, unless another process uses it.
        if let Err(e) = disk.remove_dir(&temp) {
            log::debug!("checkpoint: cannot remove the empty directory error={:?}", e.to_string());
        }
        e.into()
    })
}

/// The nearest existing ancestor of `dir`, if it contains files of an engine or a log.
fn database_around(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, CheckpointError> {
    let is_ours = |name: &str| {
        recovery::is_engine_file(name)
            || LogKind::ALL.iter().any(|kind| kind.parse_file_name(name).is_some())
    };
    for ancestor in dir.ancestors().skip(1) {
        let parent = if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor };
        if disk.exists(parent)? {
            let mut new = dir.strip_prefix(ancestor).unwrap_or(dir).components();
            if new.any(|part| part == Component::ParentDir) {
                return Err(CheckpointError::NoName { dir: dir.to_path_buf() });
            }
            let ours = match disk.list(parent) {
                Ok(entries) => entries.iter().any(|e| !e.is_dir && is_ours(&e.name)),
                // A directory without read permission: no database could be opened there.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => false,
                Err(e) => return Err(e.into()),
            };
            return Ok(ours.then(|| parent.to_path_buf()));
        }
    }
    Ok(None)
}

/// Lists the file names in `temp` and in its engine directory. Fails if it finds anything that a
/// checkpoint does not create.
fn list_own_files(
    disk: &dyn Disk,
    temp: &Path,
) -> Result<(Vec<String>, Option<Vec<String>>), CheckpointError> {
    if !disk.exists(temp)? {
        return Ok((Vec::new(), None));
    }
    let not_ours =
        |entry: &str| CheckpointError::NotOurs { dir: temp.to_path_buf(), entry: entry.to_owned() };
    let engine = temp.join(ENGINE_DIR);
    let (dirs, files): (Vec<_>, Vec<_>) = disk.list(temp)?.into_iter().partition(|e| e.is_dir);
    let inner =
        if dirs.is_empty() { None } else { disk.exists(&engine)?.then(|| disk.list(&engine)) };
    let inner = inner.transpose()?;
    let foreign_dir = dirs.iter().find(|e| e.name != ENGINE_DIR);
    let foreign = files.iter().find(|e| ![DESCRIPTION_NAME, LOCK_NAME].contains(&&*e.name));
    let mut in_engine = inner.iter().flatten();
    let foreign_inner = in_engine.find(|e| e.is_dir || !recovery::is_engine_file(&e.name));
    if let Some(entry) = foreign_dir.or(foreign).or(foreign_inner) {
        return Err(not_ours(&entry.name));
    }
    let names = |entries: Vec<beachdb_env::DirEntry>| entries.into_iter().map(|e| e.name).collect();
    Ok((names(files), inner.map(names)))
}

/// Removes a checkpoint's files from `temp`, which must be locked. With `itself`, it also removes
/// the lock file and the directory.
fn clear(disk: &dyn Disk, temp: &Path, itself: bool) -> Result<(), CheckpointError> {
    let (files, inner) = list_own_files(disk, temp)?;
    let engine = temp.join(ENGINE_DIR);
    if let Some(inner) = inner {
        for name in inner {
            disk.remove(&engine.join(name))?;
        }
        disk.remove_dir(&engine)?;
    }
    for name in files.iter().filter(|name| itself || *name != LOCK_NAME) {
        disk.remove(&temp.join(name))?;
    }
    if itself {
        disk.remove_dir(temp)?;
    }
    Ok(())
}

/// Hard-links sstables into another directory, or copies and syncs them if links are not possible.
/// Their names become durable when [`write_manifest`] syncs the directory.
pub struct Transfer {
    disk: Arc<dyn Disk>,
    from: PathBuf,
    to: PathBuf,
    sstables: Vec<Arc<TableMeta>>,
    next: usize,
    /// Hard links cannot be made here.
    copies: bool,
    copy: Option<Copy>,
    linked: u64,
    copied_bytes: u64,
    done_bytes: u64,
}

#[derive(Debug)]
struct Copy {
    from: Arc<dyn File>,
    to: Arc<dyn File>,
    at: u64,
    bytes: u64,
}

impl Transfer {
    /// Prepares the transfer of the sstables of `state` from the directory `from` to `to`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, from: PathBuf, to: PathBuf, state: &State) -> Self {
        Self {
            disk,
            from,
            to,
            sstables: state.tables.values().cloned().collect(),
            next: 0,
            copies: false,
            copy: None,
            linked: 0,
            copied_bytes: 0,
            done_bytes: 0,
        }
    }

    /// Sstables that are hard links, and bytes that were copied.
    #[must_use]
    pub const fn counts(&self) -> (u64, u64) {
        (self.linked, self.copied_bytes)
    }

    /// Does one bounded step, and returns whether the transfer is complete.
    pub fn step(&mut self) -> IoResult<bool> {
        let mut links = 0;
        let mut bytes = 0;
        while links < CHECKPOINT_STEP_LINKS && bytes < CHECKPOINT_COPY_BYTES {
            if let Some(copy) = &mut self.copy {
                bytes += copy.piece()?;
                if copy.at == copy.bytes {
                    copy.to.sync_data()?;
                    self.copied_bytes += copy.bytes;
                    self.done_bytes += copy.bytes;
                    self.copy = None;
                    self.next += 1;
                }
                continue;
            }
            let Some(sstable) = self.sstables.get(self.next) else { return Ok(true) };
            let name = table_file_name(sstable.number);
            let from = self.from.join(&name);
            let to = self.to.join(&name);
            if !self.copies {
                match self.disk.hard_link(&from, &to) {
                    Ok(()) => {
                        links += 1;
                        self.linked += 1;
                        self.done_bytes += sstable.bytes;
                        self.next += 1;
                        continue;
                    }
                    Err(error) if error.needs_copy() => {
                        log::info!(
                            "checkpoint: copying sstables because they cannot be linked reason={:?}",
                            error.to_string()
                        );
                        self.copies = true;
                        self.check_free_space()?;
                    }
                    Err(error) => return Err(error),
                }
            }
            self.copy = Some(Copy {
                from: self.disk.open(&from, OpenMode::Read)?,
                to: self.disk.open(&to, OpenMode::CreateNew)?,
                at: 0,
                bytes: sstable.bytes,
            });
        }
        Ok(self.next == self.sstables.len())
    }

    /// Checks, before the first copy, that the file system has space for all remaining sstables.
    fn check_free_space(&self) -> IoResult<()> {
        let needed = self.sstables[self.next..].iter().map(|sstable| sstable.bytes).sum::<u64>();
        let free = self.disk.free_bytes(&self.to)?;
        if needed <= free {
            return Ok(());
        }
        let why = format!(
            "{needed} bytes are needed, and {free} are free; free more space, or choose another directory"
        );
        let source = io::Error::new(io::ErrorKind::StorageFull, why);
        Err(IoError::new("copy into", &self.to, None, source))
    }
}

impl Copy {
    fn piece(&mut self) -> IoResult<u64> {
        let len = (self.bytes - self.at).min(COPY_PIECE_BYTES as u64);
        let mut piece = vec![0; len as usize];
        self.from.read_exact_at(self.at, &mut piece)?;
        self.to.write_at(self.at, &piece)?;
        self.at += len;
        Ok(len)
    }
}

/// Reads the description and the manifest in `dir`, which must agree. Reads no sstable.
pub fn read(disk: &dyn Disk, dir: &Path) -> Result<(Description, State), CheckpointError> {
    let description = Description::read(disk, dir)?;
    let engine = dir.join(ENGINE_DIR);
    let state = recovery::read_state(disk, &engine)?;
    let by_manifest = Description::of(&state, None);
    let pairs = |d: &Description| {
        [
            ("the last entry", format!("{} of term {}", d.applied.0, d.applied.1)),
            ("the last sequence number", d.last_seq.to_string()),
            ("the oldest readable sequence number", d.oldest_readable.to_string()),
            ("the number of sstables", d.tables.to_string()),
            ("the bytes of all sstables", d.bytes.to_string()),
        ]
    };
    let all = pairs(&by_manifest).into_iter().zip(pairs(&description));
    for ((what, expected), (_, found)) in all {
        if expected != found {
            return Err(CheckpointError::Differs { dir: dir.into(), what, expected, found });
        }
    }
    Ok((description, state))
}
