//! [`OsDisk`]: the file system, with every error carrying its operation, path, and offset.
//!
//! Syncs use `fdatasync` for files and `fsync` for directories, or `F_FULLFSYNC` on macOS. Only
//! Linux takes the hints `write_back` and `read_soon`, and allocates without writing zeros. A lock
//! is an `flock`, which is released however the process ends.
//!
//! If no file descriptor is available, opening a file for writing or a directory for a sync waits
//! up to [`DESCRIPTOR_WAIT`].
//!
//! It does not retry a failed sync (pitfall 19), cache anything, or detect a quota before a write
//! exceeds it.

use super::held_dir::OsHeldDir;
use super::{KeptLocks, owner};
use crate::{DirEntry, Disk, File, HeldDir, IoError, IoResult, LockGuard, OpenMode, parent_of};
use nix::sys::statvfs::Statvfs;
#[cfg(target_os = "linux")]
use nix::{errno::Errno, fcntl};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions, TryLockError};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::os::unix::fs::{
    DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long to wait for a file descriptor. A shortage is usually brief, but an error would stop a
/// log or a manifest permanently.
const DESCRIPTOR_WAIT: Duration = Duration::from_secs(10);

/// Only the umask restricts these rights.
const EVERYONE: u32 = 0o777;
const OWNER: u32 = 0o700;
/// A file is never executable.
const FILE_RIGHTS: u32 = 0o666;

/// The free space reported for a file system of unlimited or unknown size.
const FREE_WITHOUT_LIMIT: u64 = 1 << 60;

/// The paths that this process has locked. The system locks a file rather than its name, so it
/// would allow a second lock after the file was replaced. Each entry has the process id, because a
/// fork inherits this map but does not own the locks.
static HELD: Mutex<BTreeMap<PathBuf, u32>> = Mutex::new(BTreeMap::new());

fn held() -> MutexGuard<'static, BTreeMap<PathBuf, u32>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The statistics of the file system that holds `path`.
pub(super) fn statvfs(path: &Path) -> IoResult<Statvfs> {
    nix::sys::statvfs::statvfs(path).map_err(|e| IoError::new("statvfs", path, None, e.into()))
}

/// The real file system.
#[derive(Clone, Debug)]
pub struct OsDisk {
    /// New files and directories get at most these permissions.
    rights: u32,
    kept: Option<KeptLocks>,
}

impl Default for OsDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl OsDisk {
    /// The file system of this process.
    #[must_use]
    pub const fn new() -> Self {
        Self { rights: EVERYONE, kept: None }
    }

    /// The same, but only the owner can access new files. If the group or other accounts can read
    /// `file`, they keep their access, because a backup job may depend on it.
    #[must_use]
    pub fn private_like(file: &Path) -> Self {
        let mode = fs::metadata(file).map_or(0, |file| file.permissions().mode());
        let readers = (mode & 0o044) >> 2;
        Self { rights: OWNER | (readers * 0o7), kept: None }
    }

    /// The same, but `kept` gets each lock that is dropped.
    #[must_use]
    pub fn keeping_locks(self, kept: &KeptLocks) -> Self {
        Self { kept: Some(kept.clone()), ..self }
    }
}

/// Retries `open` while no descriptor is available, for up to [`DESCRIPTOR_WAIT`]. That is safe
/// because such a failure opens and creates nothing.
fn with_a_descriptor<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let begun = Instant::now();
    let mut told = false;
    loop {
        let none_left = match open() {
            Err(e) if matches!(e.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => e,
            opened => return opened,
        };
        if begun.elapsed() >= DESCRIPTOR_WAIT {
            return Err(none_left);
        }
        if !told {
            log::warn!(
                "disk: a write waits for a file descriptor error={:?}",
                none_left.to_string()
            );
            told = true;
        }
        super::pause(Duration::from_millis(10));
    }
}

/// Whether a failed directory sync shows that this process cannot have changed the directory. It is
/// then unreadable, or its file system is read-only or does not support syncs.
const fn is_foreign(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(kind, InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported)
}

/// Opens a file without waiting for the writer of a named pipe. The flag has no effect on the reads
/// of a regular file.
fn open_to_read(path: &Path) -> io::Result<fs::File> {
    match OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path) {
        // Another process, such as a file server, has a lease on the file. It must release it
        // within a limited time.
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => fs::File::open(path),
        opened => opened,
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(self.rights & FILE_RIGHTS);
        options.create_new(mode == OpenMode::CreateNew);
        let open = || options.open(path);
        let opened =
            if mode == OpenMode::Read { open_to_read(path) } else { with_a_descriptor(open) };
        let file = opened.map_err(|e| IoError::new("open", path, None, e))?;
        // A directory opens for reading and then has a length; say what is wrong here and not at
        // the first read.
        let found = file.metadata().map_err(|e| IoError::new("stat", path, None, e))?;
        if found.is_dir() {
            return Err(IoError::new("open", path, None, io::ErrorKind::IsADirectory.into()));
        }
        // A pipe or a terminal has the length 0, and would be taken for an empty file.
        let once = io::ErrorKind::NotSeekable;
        if !found.is_file() && file.read_at(&mut [0], 0).is_err_and(|e| e.kind() == once) {
            let why = io::Error::new(once, "a pipe can be read only once: give a file");
            return Err(IoError::new("open", path, None, why));
        }
        Ok(Arc::new(OsFile { path: path.to_path_buf(), file }))
    }

    fn open_pipe(&self, path: &Path) -> Option<io::Result<Box<dyn io::Read>>> {
        let opened = if path == Path::new("-") {
            // The copy of the descriptor bypasses the lock and the buffer of `Stdin`.
            io::stdin().as_fd().try_clone_to_owned().map(fs::File::from)
        } else if fs::metadata(path).ok()?.file_type().is_fifo() {
            fs::File::open(path)
        } else {
            return None;
        };
        Some(opened.and_then(|file| match file.is_terminal() {
            true => Err(io::Error::other("stdin is a terminal; use a pipe, or name a file")),
            false => Ok(Box::new(file) as _),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        fs::rename(from, to).map_err(|e| IoError::new("rename", from, None, e))
    }

    fn remove(&self, path: &Path) -> IoResult<()> {
        fs::remove_file(path).map_err(|e| IoError::new("unlink", path, None, e))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        if owner::is_of_another_user(from) {
            return Err(IoError::new("link", from, None, io::ErrorKind::PermissionDenied.into()));
        }
        fs::hard_link(from, to).map_err(|e| {
            let path = if e.kind() == io::ErrorKind::AlreadyExists { to } else { from };
            IoError::new("link", path, None, e)
        })
    }

    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        fs::remove_dir(dir).map_err(|e| IoError::new("rmdir", dir, None, e))
    }

    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        let fail = |e| IoError::new("readdir", dir, None, e);
        let mut out = Vec::new();
        for entry in fs::read_dir(dir).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let metadata = match entry.metadata() {
                Ok(m) => m,
                // Another process removed the file between readdir and stat.
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(e) => return Err(IoError::new("stat", &entry.path(), None, e)),
            };
            // Our own names are ASCII; a foreign one that is not UTF-8 is shown with replacement
            // characters.
            let name = entry.file_name().to_string_lossy().into_owned();
            out.push(DirEntry { name, len: metadata.len(), is_dir: metadata.is_dir() });
        }
        out.sort();
        Ok(out)
    }

    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        let parent = parent_of(dir);
        if dir.as_os_str().is_empty() || parent == dir {
            return Ok(());
        }
        if self.is_dir(dir)? {
            // The directory's creator may have crashed before it synced the parent. A parent that
            // cannot be synced belongs to another user or file system, so this process has created
            // nothing in it.
            return self
                .sync_dir(parent)
                .or_else(|e| if is_foreign(e.kind()) { Ok(()) } else { Err(e) });
        }
        self.create_dir_all(parent)?;
        match fs::DirBuilder::new().mode(self.rights).create(dir) {
            Ok(()) => {}
            // Another process has created it in the meantime.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && self.is_dir(dir)? => {}
            Err(e) => return Err(IoError::new("mkdir", dir, None, e)),
        }
        self.sync_dir(parent)
    }

    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        let handle = with_a_descriptor(|| fs::File::open(dir));
        let handle = handle.map_err(|e| IoError::new("open", dir, None, e))?;
        handle.sync_all().map_err(|e| IoError::new("fsync", dir, None, e))
    }

    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        if let Some(kept) = &self.kept {
            return kept.lock(path, || Self { kept: None, rights: self.rights }.lock(path));
        }

        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(self.rights & FILE_RIGHTS)
            .open(path)
            .map_err(|e| IoError::new("open", path, None, e))?;
        let name = self.real_path(path);
        let process = std::process::id();
        let taken = if held().insert(name.clone(), process) == Some(process) {
            Err(TryLockError::WouldBlock)
        } else {
            file.try_lock().inspect_err(|_| {
                held().remove(&name);
            })
        };
        match taken {
            Ok(()) => Ok(Box::new(OsLock { path: name, file, process })),
            Err(TryLockError::WouldBlock) => {
                let reason = "another process holds the lock";
                let source = io::Error::new(io::ErrorKind::WouldBlock, reason);
                Err(IoError::new("lock", path, None, source))
            }
            Err(TryLockError::Error(e)) => Err(IoError::new("lock", path, None, e)),
        }
    }

    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        let stat = statvfs(dir)?;
        // A file system without a size, such as ramfs, reports no blocks. A full one still has
        // some.
        if stat.blocks() == 0 {
            return Ok(FREE_WITHOUT_LIMIT);
        }
        #[allow(clippy::unnecessary_cast, reason = "the fields' widths differ between platforms")]
        Ok((stat.blocks_available() as u64).saturating_mul(stat.fragment_size() as u64))
    }

    fn total_bytes(&self, dir: &Path) -> IoResult<Option<u64>> {
        let stat = statvfs(dir)?;
        #[allow(clippy::unnecessary_cast, reason = "the fields' widths differ between platforms")]
        Ok(Some((stat.blocks() as u64).saturating_mul(stat.fragment_size() as u64)))
    }

    #[cfg(target_os = "linux")]
    fn is_in_memory(&self, dir: &Path) -> bool {
        use nix::sys::statfs::{TMPFS_MAGIC, statfs};
        statfs(dir).is_ok_and(|stat| stat.filesystem_type() == TMPFS_MAGIC)
    }

    fn free_inodes(&self, dir: &Path) -> IoResult<Option<u64>> {
        let stat = statvfs(dir)?;
        #[allow(clippy::useless_conversion, reason = "the fields' widths differ between platforms")]
        Ok((stat.files() != 0).then(|| stat.files_available().into()))
    }

    #[cfg(target_os = "linux")]
    fn overwrite_in_place(&self, dir: &Path, extension: &str) -> bool {
        super::in_place::overwrite_in_place(dir, extension).unwrap_or_else(|e| {
            log::warn!(
                "disk: cannot have files overwritten in place, deletes may fail when the disk is full dir={dir:?} \
                 error={:?}",
                e.to_string()
            );
            true
        })
    }

    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        Ok(Arc::new(OsHeldDir::open(dir)?))
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        path.try_exists().map_err(|e| IoError::new("stat", path, None, e))
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        let named = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        fs::canonicalize(named).unwrap_or_else(|_| path.to_path_buf())
    }
}

impl OsDisk {
    /// Whether `dir` is a directory; a file of that name is an error.
    fn is_dir(&self, dir: &Path) -> IoResult<bool> {
        match fs::metadata(dir) {
            Ok(m) if m.is_dir() => Ok(true),
            Ok(_) => Err(IoError::new("mkdir", dir, None, io::ErrorKind::NotADirectory.into())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(IoError::new("stat", dir, None, e)),
        }
    }
}

#[derive(Debug)]
struct OsFile {
    path: PathBuf,
    file: fs::File,
}

/// The number of a file's names. It does not ask for the file's times: after such a query, Linux
/// 6.13 and later store an exact time with the next write. The next sync may then write the inode,
/// too, which makes it half again as slow.
fn links(file: &fs::File) -> io::Result<u64> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: `statx` consists of integers.
        let mut found: libc::statx = unsafe { std::mem::zeroed() };
        let flags = libc::AT_EMPTY_PATH;
        let mask = libc::STATX_NLINK;
        // SAFETY: the descriptor is open, the path ends with a zero, and `found` is writable.
        let result = unsafe {
            libc::syscall(
                libc::SYS_statx,
                file.as_raw_fd(),
                c"".as_ptr(),
                flags,
                mask,
                &raw mut found,
            )
        };
        if result == 0 && found.stx_mask & mask != 0 {
            return Ok(found.stx_nlink.into());
        }
    }
    // A container may forbid `statx`.
    Ok(file.metadata()?.nlink())
}

impl File for OsFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> IoResult<u64> {
        Ok(self.file.metadata().map_err(|e| IoError::new("stat", &self.path, None, e))?.len())
    }

    fn is_removed(&self) -> IoResult<bool> {
        Ok(links(&self.file).map_err(|e| IoError::new("stat", &self.path, None, e))? == 0)
    }

    #[cfg(target_os = "linux")]
    fn is_last_handle(&self) -> bool {
        /// ext4, XFS, and btrfs. Some network file systems do not count the names of a file.
        const LOCAL: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
        const F_SETSIG: libc::c_int = 10;
        let kind = nix::sys::statfs::fstatfs(&self.file).map(|it| it.filesystem_type().0 as u32);
        if !kind.is_ok_and(|kind| LOCAL.contains(&kind)) || !self.is_removed().unwrap_or(false) {
            return false;
        }

        // Only a file's last descriptor gets a write lease. An `open` during the lease sends a
        // signal. SIGURG is ignored by default, whereas the usual SIGIO would end the process.
        let fd = self.file.as_raw_fd();
        // SAFETY: the descriptor is open; no memory is involved.
        let set = |command, value: libc::c_int| unsafe { libc::fcntl(fd, command, value) } == 0;
        set(F_SETSIG, libc::SIGURG)
            && set(libc::F_SETLEASE, libc::F_WRLCK)
            && set(libc::F_SETLEASE, libc::F_UNLCK)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            let at = offset + filled as u64;
            match self.file.read_at(&mut buf[filled..], at) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(IoError::new("read", &self.path, Some(at), e)),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        self.file
            .write_all_at(data, offset)
            .map_err(|e| IoError::new("write", &self.path, Some(offset), e))
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else { return };
        let fd = self.file.as_raw_fd();
        // Do not wait: waiting would consume a write error, and the later sync would miss it.
        // SAFETY: the descriptor is open; no memory is involved.
        let begun = unsafe { libc::sync_file_range(fd, offset, len, libc::SYNC_FILE_RANGE_WRITE) };
        if begun != 0 {
            let file = &self.path;
            let error = io::Error::last_os_error().to_string();
            log::trace!("disk: cannot start writing back file={file:?} error={error:?}");
        }
    }

    #[cfg(target_os = "linux")]
    fn write_behind(&self, offset: u64, len: u64) -> IoResult<()> {
        let fd = self.file.as_raw_fd();
        let wait = libc::SYNC_FILE_RANGE_WAIT_BEFORE;
        // A length of 0 would mean the whole file.
        if let Ok(before @ 1..) = offset.try_into()
            // SAFETY: the descriptor is open; no memory is involved.
            && unsafe { libc::sync_file_range(fd, 0, before, wait) } != 0
        {
            let failure = io::Error::last_os_error();
            let unsupported = [libc::ENOSYS, libc::EOPNOTSUPP, libc::EINVAL, libc::EPERM];
            if !unsupported.map(Some).contains(&failure.raw_os_error()) {
                return Err(IoError::new("write", &self.path, None, failure));
            }
        }
        self.write_back(offset, len);
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn read_soon(&self, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else { return };
        // The result does not matter: the read that follows reports what is wrong with the file.
        let advice = fcntl::PosixFadviseAdvice::POSIX_FADV_WILLNEED;
        fcntl::posix_fadvise(&self.file, offset, len, advice).ok();
    }

    fn allocated_bytes(&self) -> IoResult<u64> {
        let found = self.file.metadata().map_err(|e| IoError::new("stat", &self.path, None, e))?;
        // `st_blocks` has this unit on every file system.
        Ok(found.len().min(found.blocks().saturating_mul(512)))
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        let (Ok(from), Ok(bytes @ 1..)) = (offset.try_into(), len.try_into()) else {
            return crate::extend_with_zeros(self, offset + len);
        };
        match fcntl::fallocate(&self.file, fcntl::FallocateFlags::empty(), from, bytes) {
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EPERM) => {
                crate::extend_with_zeros(self, offset + len)
            }
            result => {
                result.map_err(|e| IoError::new("fallocate", &self.path, Some(offset), e.into()))
            }
        }
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.file.set_len(len).map_err(|e| IoError::new("truncate", &self.path, Some(len), e))
    }

    fn sync_data(&self) -> IoResult<()> {
        // On macOS, `fsync` leaves the data in the drive's cache. The standard library therefore
        // uses `F_FULLFSYNC` there, in this call and in `sync_all`.
        self.file.sync_data().map_err(|e| IoError::new("fdatasync", &self.path, None, e))
    }
}

/// A held `flock`.
#[derive(Debug)]
struct OsLock {
    /// Its name among those that are [`HELD`].
    path: PathBuf,
    file: fs::File,
    /// The process that took it. Its forks have the same lock, and none of their own.
    process: u32,
}

impl LockGuard for OsLock {
    fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }
}

impl Drop for OsLock {
    fn drop(&mut self) {
        if self.is_inherited() {
            return;
        }
        // Closing the file is not enough: a process that another thread is starting has the
        // descriptor, too, until it runs its own program.
        if let Err(e) = self.file.unlock() {
            log::warn!(
                "disk: cannot release a lock file={:?} error={:?}",
                self.path,
                e.to_string()
            );
        }
        held().remove(&self.path);
        log::trace!("disk: released a lock file={:?}", self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A dropped lock is free at once, even if a new process has inherited its descriptor.
    #[test]
    fn a_lock_that_is_given_up_is_free_also_where_a_new_process_has_its_descriptor() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("LOCK");
        let file = fs::File::create(&path).expect("create");
        file.try_lock().expect("free");
        let inherited = file.try_clone().expect("a second descriptor of the same lock");
        drop(OsLock { path: path.clone(), file, process: std::process::id() });
        drop(OsDisk::new().lock(&path).expect("free again"));
        drop(inherited);
    }

    #[test]
    fn handle_is_not_the_last_while_a_name_or_a_reader_remains() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("file");
        let file = OsDisk::new().open(&path, OpenMode::CreateNew).expect("create");
        assert!(!file.is_last_handle());
        let _reader = fs::File::open(&path).expect("open");
        fs::remove_file(&path).expect("remove");
        assert!(!file.is_last_handle());
    }

    /// A pipe is refused, because its length is 0 and it would be read as an empty file.
    #[test]
    fn a_pipe_is_no_empty_file() {
        let (reader, _writer) = io::pipe().expect("a pipe");
        let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
        let refused = OsDisk::new().open(Path::new(&path), OpenMode::Read).expect_err("a pipe");
        assert_eq!(refused.kind(), io::ErrorKind::NotSeekable);
    }

    /// A file system that reports no size has no limit.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_that_does_not_say_how_large_it_is_is_not_full() {
        // Its figures are those of ramfs.
        let free = OsDisk::new().free_bytes(Path::new("/proc")).expect("statvfs");
        assert_eq!(free, FREE_WITHOUT_LIMIT);
    }

    /// A write waits for a free descriptor, and returns any other error at once.
    #[test]
    fn who_writes_waits_for_a_descriptor_and_for_nothing_else() {
        let tries = std::cell::Cell::new(0);
        let result = with_a_descriptor(|| {
            tries.set(tries.get() + 1);
            let errors = [libc::EMFILE, libc::ENFILE, libc::EACCES];
            Err::<(), _>(io::Error::from_raw_os_error(errors[tries.get() - 1]))
        });
        assert_eq!(result.expect_err("the last one").kind(), io::ErrorKind::PermissionDenied);
    }

    /// A forked process that drops its copy of a lock does not release it.
    #[test]
    fn a_fork_that_drops_its_copy_of_a_lock_leaves_it_held() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("LOCK");
        let held = fs::File::create(&path).expect("create");
        held.try_lock().expect("free");
        let file = held.try_clone().expect("a second descriptor of the same lock");
        drop(OsLock { path: path.clone(), file, process: std::process::id() + 1 });
        let refused = OsDisk::new().lock(&path).expect_err("it is held");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    }
}
