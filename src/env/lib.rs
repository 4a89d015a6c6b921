//! L1: time, random numbers, the file system, background jobs, and the network. Each is a small
//! trait with a real and a simulated implementation.
//!
//! | trait | real ([`os`]) | simulated ([`sim`]) |
//! |---|---|---|
//! | [`Clock`] | `CLOCK_BOOTTIME`, which also counts suspended time | virtual time |
//! | [`Random`] | seeded from the OS | seeded from the run |
//! | [`Disk`], [`File`] | the file system | a crash loses, tears, or reorders un-synced data |
//! | [`Jobs`] | one to three helper threads for each lane | run at a chosen moment by the test |
//! | `Network` | mio, in the crate `server` | byte streams with faults, in the simulator |
//!
//! Architecture invariant: `std::fs`, `Instant::now`, `SystemTime::now`, threads, and random
//! devices appear in `env::os` and nowhere else in this library.
//!
//! File I/O *blocks* at this level. Code that must not block, such as the event loop, puts it into
//! a [`Job`]: a closure over immutable inputs that is submitted to a [`Lane`]. The completion, with
//! the job's id, is returned as an event.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

#[cfg(test)]
mod conformance;
mod memory;
pub mod net;
pub mod os;
mod reserve;
mod reserve_file;
#[cfg(feature = "full")]
pub mod sim;

pub use memory::memory_limit;
pub use reserve::Reserve;
pub use reserve_file::{RESERVE_FILE_NAME, ReservingDisk};

use beachdb_base::Nanos;
use std::any::Any;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A failed operation of the file system: the operation, the file, and the cause.
#[derive(Debug, thiserror::Error)]
#[error("{op} {}{}: {source}", path.display(), offset.map(|o| format!(" at offset {o}")).unwrap_or_default())]
pub struct IoError {
    /// The name of the system call: `open`, `read`, `write`, `fdatasync`, `rename`, …
    pub op: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The offset in the file, if the operation has one.
    pub offset: Option<u64>,
    /// The error of the operating system.
    pub source: io::Error,
}

impl IoError {
    /// The failure of the system call `op` on `path`.
    #[doc(hidden)]
    pub fn new(op: &'static str, path: &Path, offset: Option<u64>, source: io::Error) -> Self {
        Self { op, path: path.to_path_buf(), offset, source }
    }
    /// The kind of the operating system's error.
    #[must_use]
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
    /// Whether the disk (or quota) is full, or the file has reached the largest size that this
    /// process may create. The caller may free space and retry.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        matches!(self.kind(), StorageFull | QuotaExceeded | FileTooLarge)
    }
    /// Whether the file systems do not allow this hard link. A copy is possible instead.
    #[must_use]
    pub fn needs_copy(&self) -> bool {
        use io::ErrorKind::{CrossesDevices, PermissionDenied, TooManyLinks, Unsupported};
        self.op == "link"
            && matches!(self.kind(), CrossesDevices | PermissionDenied | TooManyLinks | Unsupported)
    }
    /// Whether the simulated machine crashed during this operation ([`sim::SimDisk`]); always
    /// `false` on a real disk.
    #[must_use]
    pub fn is_simulated_crash(&self) -> bool {
        self.source.get_ref().is_some_and(|e| e.is::<SimulatedCrash>())
    }
}

/// The source of an [`IoError`] from a simulated machine that has crashed.
#[derive(Debug, thiserror::Error)]
#[error("the simulated machine crashed")]
pub struct SimulatedCrash;

/// The result of an operation of the file system.
pub type IoResult<T> = Result<T, IoError>;

/// Monotonic time.
pub trait Clock: Send + Sync {
    /// The present time, in nanoseconds since an arbitrary origin. It never decreases.
    fn now(&self) -> Nanos;

    /// The time of day in milliseconds since 1970, if this clock knows it. It may jump in both
    /// directions. It dates revisions, and chooses the first one after a restore or recovery.
    fn wall_ms(&self) -> Option<u64> {
        None
    }

    /// Leaves the processor to other threads for a while. Only jobs may call it, and they must not
    /// rely on the length of the pause.
    fn pause(&self, _ns: u64) {}
}

/// A source of random numbers.
pub trait Random: Send {
    /// The next 64 bits.
    fn next_u64(&mut self) -> u64;
}

/// The mode in which a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// An existing file, to read only.
    Read,
    /// An existing file, to read and write.
    ReadWrite,
    /// A file that must not exist yet, to read and write.
    CreateNew,
}

/// One name in a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DirEntry {
    /// The name inside the directory.
    pub name: String,
    /// The length of the file in bytes.
    pub len: u64,
    /// Whether it is itself a directory.
    pub is_dir: bool,
}

/// A file system. All calls block.
pub trait Disk: Send + Sync {
    /// Opens a file. The name of a new file is durable only after [`Disk::sync_dir`] of its
    /// directory.
    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>>;
    /// Opens a pipe, which can be read only once. The path `-` is the standard input. Returns
    /// `None` for any other path.
    fn open_pipe(&self, _path: &Path) -> Option<io::Result<Box<dyn io::Read>>> {
        None
    }
    /// Renames a file, replacing the target, or a directory, whose target may be an empty
    /// directory. The rename is durable after [`Disk::sync_dir`] of both directories. The contents
    /// of a renamed directory must be synced separately.
    fn rename(&self, from: &Path, to: &Path) -> IoResult<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> IoResult<()>;
    /// Gives the file `from` a second name, which must not exist yet. The name is durable after
    /// [`Disk::sync_dir`] of its directory. Fails with `CrossesDevices` if the name is on another
    /// file system, and with an error of the file system if it does not support hard links
    /// ([`IoError::needs_copy`]).
    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()>;
    /// Removes an empty directory. Durable after [`Disk::sync_dir`] of its parent.
    fn remove_dir(&self, dir: &Path) -> IoResult<()>;
    /// The entries of a directory, sorted by name.
    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>>;
    /// Creates a directory and its parents; an existing directory is no error. The new names are
    /// durable when this returns. This includes the name of a directory that exists already,
    /// because the process that created it may have crashed before its sync.
    fn create_dir_all(&self, dir: &Path) -> IoResult<()>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> IoResult<()>;
    /// Takes an exclusive advisory lock on `path`, which is created if missing. The lock is held
    /// until the guard is dropped or the process ends. Fails with `WouldBlock` if another process
    /// or this one holds the lock. A lock of this process is detected even if the file was removed
    /// since.
    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>>;
    /// Bytes that this process can still use on the file system of `dir`; a larger number than any
    /// disk has if there is no limit.
    fn free_bytes(&self, dir: &Path) -> IoResult<u64>;
    /// Keeps `bytes` of the free space from other programs, if this disk can do that. The owner of
    /// the data directory calls it regularly.
    fn keep_reserve(&self, _bytes: u64) {}
    /// The size of the file system of `dir`; `None` if it is not known.
    fn total_bytes(&self, _dir: &Path) -> IoResult<Option<u64>> {
        Ok(None)
    }
    /// Whether the files in `dir` are kept in memory, as on a tmpfs.
    fn is_in_memory(&self, _dir: &Path) -> bool {
        false
    }
    /// How many more files the file system of `dir` can contain; `None` if only space limits the
    /// number.
    fn free_inodes(&self, _dir: &Path) -> IoResult<Option<u64>> {
        Ok(None)
    }
    /// Makes the file system overwrite files in place that are created in `dir` from now on, so
    /// that an overwrite needs no new space on a full disk. Returns whether this also applies to
    /// the existing files with this extension, as far as the file system supports it.
    fn overwrite_in_place(&self, _dir: &Path, _extension: &str) -> bool {
        true
    }
    /// Keeps a directory open, to detect later whether it was renamed, removed, or unmounted.
    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>>;
    /// Whether `path` exists.
    fn exists(&self, path: &Path) -> IoResult<bool>;
    /// The path with all symbolic links resolved. It remains valid if the process changes its
    /// working directory or a link changes. Returns `path` itself if links are not supported or the
    /// resolution fails.
    fn real_path(&self, path: &Path) -> PathBuf {
        path.to_path_buf()
    }
}

/// An open file. Reads and writes take an offset, so several threads can share one handle.
pub trait File: Send + Sync + fmt::Debug {
    /// The path with which the file was opened, for error messages.
    fn path(&self) -> &Path;
    /// The length in bytes.
    fn len(&self) -> IoResult<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> IoResult<bool> {
        Ok(self.len()? == 0)
    }
    /// Reads into `buf` from `offset`. Returns the number of bytes read, which is smaller than
    /// `buf` only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize>;
    /// Writes all of `data` at `offset`. After an error any part of it may have been written.
    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()>;
    /// Starts writing `len` bytes from `offset` to the disk, without waiting. A later sync then has
    /// less to write, and delays syncs of other files less. This is only a hint: a failed write is
    /// reported by the later sync.
    fn write_back(&self, _offset: u64, _len: u64) {}
    /// Like [`File::write_back`], but it first waits until the disk has taken the bytes before
    /// `offset`. A writer of a large file thus has one part in the disk's queue, and a sync of the
    /// log waits for no more than that. Nothing becomes durable.
    ///
    /// An error is a failed write. A later sync may not report it again.
    fn write_behind(&self, offset: u64, len: u64) -> IoResult<()> {
        self.write_back(offset, len);
        Ok(())
    }
    /// Starts reading `len` bytes from `offset` into memory, without waiting. Several such reads
    /// run at the same time, and a later [`File::read_at`] of the same bytes has less to wait for.
    /// This is only a hint.
    fn read_soon(&self, _offset: u64, _len: u64) {}
    /// Takes disk space for `len` bytes from `offset`, and extends the file with zeros if needed.
    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        extend_with_zeros(self, offset + len)
    }
    /// The part of the length that takes disk space. It is smaller in a sparse or compressed file.
    fn allocated_bytes(&self) -> IoResult<u64> {
        self.len()
    }
    /// Sets the length; new bytes read as zero.
    fn set_len(&self, len: u64) -> IoResult<()>;
    /// Makes the data and the length durable with `fdatasync`. After a failure the unsynced data
    /// may be lost: never retry, stop the process (pitfall 19).
    fn sync_data(&self) -> IoResult<()>;
    /// Whether the file has no name any more. Its contents are then lost when the process ends.
    fn is_removed(&self) -> IoResult<bool> {
        Ok(false)
    }
    /// Whether it is certain that the file is on a local file system, has no name, and is open
    /// nowhere else, in any process. Changing it then affects no reader.
    fn is_last_handle(&self) -> bool {
        false
    }
    /// Reads exactly `buf.len()` bytes from `offset`, or fails with `UnexpectedEof`.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<()> {
        let got = self.read_at(offset, buf)?;
        if got == buf.len() {
            return Ok(());
        }
        let why = format!("wanted {} bytes, the file has {got}", buf.len());
        let source = io::Error::new(io::ErrorKind::UnexpectedEof, why);
        Err(IoError::new("read", self.path(), Some(offset), source))
    }
}

/// The directory that holds `path`; `.` for a bare name.
#[must_use]
pub fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) => Path::new("."),
        None => path,
    }
}

/// Appends zeros until the file has `len` bytes.
fn extend_with_zeros(file: &(impl File + ?Sized), len: u64) -> IoResult<()> {
    let end = file.len()?;
    if end >= len {
        return Ok(());
    }
    file.write_at(end, &vec![0; (len - end) as usize])
}

/// A directory that is kept open ([`Disk::hold_dir`]), so that it cannot be confused with a new one
/// at the same path.
pub trait HeldDir: Send + Sync + fmt::Debug {
    /// The present state of the directory.
    fn fate(&self) -> IoResult<DirFate>;
}

/// The state of a directory that was opened earlier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DirFate {
    /// The directory is still at its path.
    InPlace,
    /// The directory is still at its path, but its file system is read-only.
    ReadOnly,
    /// The directory was renamed to this path.
    Renamed(PathBuf),
    /// The directory exists but has no path, because its file system was unmounted or another one
    /// was mounted over it.
    Unmounted,
    /// The directory was removed.
    Removed,
}

impl fmt::Display for DirFate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InPlace => f.write_str("is in its place"),
            Self::ReadOnly => f.write_str("is mounted read-only"),
            Self::Renamed(to) => write!(f, "was renamed to {}", to.display()),
            Self::Unmounted => {
                f.write_str("was unmounted, or another file system was mounted over it")
            }
            Self::Removed => f.write_str("was removed"),
        }
    }
}

/// Holds a lock taken with [`Disk::lock`] until it is dropped.
pub trait LockGuard: Send + Sync + fmt::Debug {
    /// Whether this process is a fork of the process that took the lock. The lock's resources then
    /// belong to the other process.
    fn is_inherited(&self) -> bool {
        false
    }
}

/// The lanes of blocking work. Jobs of one lane run one after the other in the order they were
/// submitted, except in [unordered](Lane::is_unordered) lanes, where several jobs may run at the
/// same time. Lanes never wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Lane {
    /// Log write + sync. At most one group in flight.
    Log,
    /// Manifest append + sync, installation of sstables.
    Manifest,
    /// Building an sstable from a memtable.
    Flush,
    /// Merging sstables.
    Compact,
    /// Reads that need the disk: gets and scan slices.
    Read,
    /// Zero-filling spare segments, writing log groups back, deleting files.
    Maintenance,
    /// Reads that this replica's apply or another replica waits for. They have their own lane,
    /// because all writes depend on them, and clients may read without pause.
    Replica,
    /// Name resolution, which may take many seconds, and the hashes of passwords. The lane has a
    /// thread for each of two lookups and one hash, so neither kind waits for the other.
    Names,
    /// Hard-linking or copying sstables for a checkpoint. The target may be another file system,
    /// which may be slow or hang.
    Checkpoint,
    /// Reloading the config file and certificates, which may also be on a slow file system. It is
    /// mostly idle, so it also composes the frames of the page.
    Settings,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 10] = [
        Self::Log,
        Self::Manifest,
        Self::Flush,
        Self::Compact,
        Self::Read,
        Self::Maintenance,
        Self::Replica,
        Self::Names,
        Self::Checkpoint,
        Self::Settings,
    ];
    /// Whether several of its jobs may run at once.
    #[must_use]
    pub const fn is_unordered(self) -> bool {
        matches!(self, Self::Read | Self::Replica | Self::Names)
    }

    /// A name for thread names, traces, and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Manifest => "manifest",
            Self::Flush => "flush",
            Self::Compact => "compact",
            Self::Read => "read",
            Self::Maintenance => "maintenance",
            Self::Replica => "replica",
            Self::Names => "names",
            Self::Checkpoint => "checkpoint",
            Self::Settings => "settings",
        }
    }
}

/// Identifies a submitted job. Unique within one [`Jobs`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct JobId(pub u64);

/// The result of a job. The submitter knows its type and downcasts it.
pub type JobOutput = Box<dyn Any + Send>;

/// Blocking work as a function of immutable inputs. A job shares no state and makes no decisions.
pub type Job = Box<dyn FnOnce() -> JobOutput + Send>;

/// A finished job.
pub struct Completion {
    /// The id that [`Jobs::submit`] returned.
    pub id: JobId,
    /// Its lane.
    pub lane: Lane,
    /// What it returned.
    pub output: JobOutput,
    /// When it was submitted.
    pub submitted_at: Nanos,
    /// When it started to run.
    pub started_at: Nanos,
    /// When it finished.
    pub finished_at: Nanos,
}

/// Runs blocking work in other threads. A panic in a job stops the process (real) or the test
/// (simulated).
pub trait Jobs: Send + Sync {
    /// Queues `job` in `lane`.
    fn submit(&self, lane: Lane, job: Job) -> JobId;
    /// Moves all present completions into `out`, in the order in which the jobs finished. Never
    /// blocks.
    fn poll(&self, out: &mut Vec<Completion>);
    /// Blocks until a completion is ready, no job is outstanding, or `timeout` has passed. Returns
    /// whether a completion is ready. The simulated implementation runs the next job instead of
    /// blocking. Must not be called by the event loop.
    fn wait(&self, timeout: Duration) -> bool;
    /// Whether [`Jobs::poll`] would return something; cheap.
    fn has_completions(&self) -> bool;
    /// The number of jobs that were submitted and whose completions were not polled yet.
    fn outstanding(&self) -> usize;
    /// Calls `work` in the background after `pause`, and again after each pause that it returns.
    /// This is for owners without an event loop. A simulated environment has no timers.
    fn start_timer(&self, _pause: Duration, _work: TimerWork) -> Option<Timer> {
        None
    }
}

/// The work of a [`Timer`]. It returns the pause before its next call.
pub(crate) type TimerWork = Box<dyn FnMut() -> Duration + Send>;

/// A running timer. After it is dropped, its work no longer runs.
pub type Timer = Box<dyn Send + Sync>;

/// The clock, the file system, and the background jobs. A clone shares them.
#[derive(Clone)]
pub struct Env {
    /// Monotonic time.
    pub clock: Arc<dyn Clock>,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The background jobs.
    pub jobs: Arc<dyn Jobs>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").finish_non_exhaustive()
    }
}
