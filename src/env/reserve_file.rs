//! [`ReservingDisk`]: keeps free space in a file, so that other programs cannot take it.
//!
//! ```text
//!  a write finds no space ─▶ the file shrinks by what the write needs ─▶ the write is retried
//!  a file is removed, or `keep_reserve` is called ─▶ the file grows to its size again
//! ```
//!
//! The file is never released as a whole, because the program that has filled the disk would take
//! this space, too.
//!
//! Invariants:
//! - The blocks of the file count as free space, so it changes no decision of its users.
//! - The file has no content. It may have any length or be missing, so it needs no recovery.
//! - The file is open only during a change. If an operator removes it, its space is free at once.
//! - A sync is never retried.

use crate::{DirEntry, Disk, File, HeldDir, IoResult, LockGuard, OpenMode};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the file in the data directory.
pub const RESERVE_FILE_NAME: &str = "RESERVE";
/// The file takes at most the size of its file system divided by this.
const DISK_SHARE: u64 = 4;
/// Until its wanted size is known, the file regrows to this size. A start removes the unfinished
/// files for which the last process has used the reserve.
const START_BYTES: u64 = 24 << 20;
const BLOCK_BYTES: u64 = 4 << 10;
/// The file grows in such steps, so that a quota or a file size limit leaves a part of it.
const GROW_BYTES: u64 = 8 << 20;
/// A release exceeds the write by this much, because the file system also writes metadata.
const EXTRA_BYTES: u64 = 256 << 10;
/// The most releases for one operation. Each is twice as large as the one before.
const MAX_RELEASES: u32 = 4;

/// A disk on which the files in one directory can use the space of a reserve file.
pub struct ReservingDisk(Arc<ReserveFile>);

struct ReserveFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The size that the file system counts as, if it is larger.
    capacity: Option<u64>,
    /// Locked during each change of the file.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The size that the file should have; `None` until this process has created or found it.
    wanted_bytes: Option<u64>,
    /// Whether the file may be smaller than that.
    is_short: bool,
}

impl ReservingDisk {
    /// Uses the reserve file in `dir`. Only [`Disk::keep_reserve`] creates it.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self::within(disk, dir, None)
    }

    /// The same, but the disk counts as full when the files in `dir` have `capacity` bytes. A tmpfs
    /// may be larger than the memory that the process may use.
    #[must_use]
    pub fn within(disk: Arc<dyn Disk>, dir: PathBuf, capacity: Option<u64>) -> Self {
        Self(Arc::new(ReserveFile { disk, dir, capacity, state: Mutex::default() }))
    }
}

impl ReserveFile {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        self.disk.open(&self.dir.join(RESERVE_FILE_NAME), mode)
    }

    /// Whether the files in `dir` can use the reserve.
    fn serves(&self, dir: &Path) -> bool {
        let [own, dir] = [&self.dir, dir].map(|dir| self.disk.real_path(dir));
        if dir == own {
            return true;
        }

        // A subdirectory with a different total size is a separate mount.
        dir.starts_with(&own)
            && match (self.disk.total_bytes(&own), self.disk.total_bytes(&dir)) {
                (Ok(own), Ok(other)) => own == other,
                _ => true,
            }
    }

    /// The bytes of all files below `dir`. A directory that has just been removed has none.
    fn used_bytes(&self, dir: &Path) -> u64 {
        let bytes = |entry: DirEntry| match entry.is_dir {
            true => self.used_bytes(&dir.join(entry.name)),
            false => entry.len,
        };
        self.disk.list(dir).unwrap_or_default().into_iter().map(bytes).sum()
    }

    fn within_share(&self, bytes: u64) -> IoResult<u64> {
        let total_bytes = self.capacity.or(self.disk.total_bytes(&self.dir)?).unwrap_or(u64::MAX);
        Ok(whole_blocks(bytes.min(total_bytes / DISK_SHARE)))
    }

    fn keep(&self, bytes: u64) -> IoResult<()> {
        let bytes = self.within_share(bytes)?;
        let mut state = self.state();

        // The file is created only once, so that it never returns to a directory that is being
        // removed.
        if state.wanted_bytes.is_none() {
            match self.open(OpenMode::ReadWrite) {
                // A copy of the directory may have made the file sparse.
                Ok(file) if file.allocated_bytes()? < file.len()? => file.set_len(0)?,
                Ok(_) => {}
                Err(_) => drop(self.open(OpenMode::CreateNew)?),
            }
        }
        state.wanted_bytes = Some(bytes);
        self.resize(&mut state)
    }

    /// Gives the file its wanted size, as far as the disk has space.
    fn resize(&self, state: &mut State) -> IoResult<()> {
        let file = self.open(OpenMode::ReadWrite)?;
        let mut len = file.len()?;
        let wanted_bytes = match state.wanted_bytes {
            Some(bytes) => bytes,
            None => self.within_share(START_BYTES)?.max(len),
        };
        state.is_short = len < wanted_bytes;
        if len > wanted_bytes {
            return file.set_len(wanted_bytes);
        }

        while len < wanted_bytes {
            let free_bytes = whole_blocks(self.disk.free_bytes(&self.dir)?);
            let step = GROW_BYTES.min(wanted_bytes - len).min(free_bytes);
            if step == 0 {
                break;
            }
            file.allocate(len, step)?;
            len += step;
        }
        Ok(())
    }

    /// Frees up to `bytes` of the file, and returns whether it had any.
    fn release(&self, bytes: u64) -> IoResult<bool> {
        let file = self.open(OpenMode::ReadWrite)?;
        let len = file.len()?;
        if len > 0 {
            file.set_len(whole_blocks(len.saturating_sub(bytes)))?;
        }
        Ok(len > 0)
    }

    /// Runs an operation that needs `bytes` for `path`. If the disk is full, it uses the reserve.
    fn with_room<T>(
        &self,
        path: &Path,
        bytes: u64,
        operation: impl Fn() -> IoResult<T>,
    ) -> IoResult<T> {
        let mut result = operation();
        if !lacks_space(&result) || !self.serves(path.parent().unwrap_or(path)) {
            return result;
        }

        // The lock is held until the last retry, so that no thread refills the file before it.
        let mut state = self.state();
        state.is_short = true;
        for doublings in 0..MAX_RELEASES {
            if !matches!(self.release((bytes + EXTRA_BYTES) << doublings), Ok(true)) {
                break;
            }
            result = operation();
            if !lacks_space(&result) {
                break;
            }
        }
        result
    }
}

const fn whole_blocks(bytes: u64) -> u64 {
    bytes / BLOCK_BYTES * BLOCK_BYTES
}

fn lacks_space<T>(result: &IoResult<T>) -> bool {
    let Err(error) = result else { return false };
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// A failed resize is only logged, because the next call tries again.
fn log_failure(resized: IoResult<()>) {
    if let Err(error) = resized {
        log::debug!("space: cannot resize the reserve file error={:?}", error.to_string());
    }
}

impl Disk for ReservingDisk {
    fn keep_reserve(&self, bytes: u64) {
        log_failure(self.0.keep(bytes));
    }

    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        if !self.0.serves(dir) {
            return self.0.disk.free_bytes(dir);
        }

        // The file must not change between the two measurements.
        let _state = self.0.state();
        let reserved =
            self.0.open(OpenMode::Read).and_then(|file| file.allocated_bytes()).unwrap_or(0);
        let free = self.0.disk.free_bytes(dir)?.saturating_add(reserved);
        // No write fails at the capacity, so the file never shrinks for it, and counts as used.
        let left = |capacity: u64| capacity.saturating_sub(self.0.used_bytes(&self.0.dir));
        Ok(free.min(self.0.capacity.map_or(u64::MAX, left)))
    }

    fn remove(&self, path: &Path) -> IoResult<()> {
        self.0.with_room(path, 0, || self.0.disk.remove(path))?;

        // Take the space back before another program does.
        let mut state = self.0.state();
        if state.is_short || state.wanted_bytes.is_none() {
            log_failure(self.0.resize(&mut state));
        }
        Ok(())
    }

    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        if mode == OpenMode::Read {
            return self.0.disk.open(path, mode);
        }
        let file = self.0.with_room(path, 0, || self.0.disk.open(path, mode))?;
        Ok(Arc::new(WritableFile { file, reserve: Arc::clone(&self.0) }))
    }

    fn open_pipe(&self, path: &Path) -> Option<std::io::Result<Box<dyn std::io::Read>>> {
        self.0.disk.open_pipe(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.0.with_room(to, 0, || self.0.disk.rename(from, to))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.0.with_room(to, 0, || self.0.disk.hard_link(from, to))
    }

    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        self.0.with_room(dir, 0, || self.0.disk.create_dir_all(dir))
    }

    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        self.0.with_room(path, 0, || self.0.disk.lock(path))
    }

    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        self.0.disk.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        self.0.disk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        self.0.disk.sync_dir(dir)
    }

    fn total_bytes(&self, dir: &Path) -> IoResult<Option<u64>> {
        match self.0.capacity {
            Some(capacity) if self.0.serves(dir) => Ok(Some(capacity)),
            _ => self.0.disk.total_bytes(dir),
        }
    }

    fn free_inodes(&self, dir: &Path) -> IoResult<Option<u64>> {
        self.0.disk.free_inodes(dir)
    }

    fn overwrite_in_place(&self, dir: &Path, extension: &str) -> bool {
        self.0.disk.overwrite_in_place(dir, extension)
    }

    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        self.0.disk.hold_dir(dir)
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        self.0.disk.exists(path)
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.0.disk.real_path(path)
    }
}

/// A file whose writes can use the reserve.
struct WritableFile {
    file: Arc<dyn File>,
    reserve: Arc<ReserveFile>,
}

impl std::fmt::Debug for WritableFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
    }
}

impl File for WritableFile {
    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        self.reserve.with_room(self.path(), data.len() as u64, || self.file.write_at(offset, data))
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.reserve.with_room(self.path(), 0, || self.file.set_len(len))
    }

    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> IoResult<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize> {
        self.file.read_at(offset, buf)
    }

    fn write_back(&self, offset: u64, len: u64) {
        self.file.write_back(offset, len)
    }

    fn write_behind(&self, offset: u64, len: u64) -> IoResult<()> {
        self.file.write_behind(offset, len)
    }

    fn read_soon(&self, offset: u64, len: u64) {
        self.file.read_soon(offset, len)
    }

    fn sync_data(&self) -> IoResult<()> {
        self.file.sync_data()
    }

    fn is_removed(&self) -> IoResult<bool> {
        self.file.is_removed()
    }

    fn is_last_handle(&self) -> bool {
        self.file.is_last_handle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{self, SimDisk};

    const MIB: u64 = 1 << 20;

    /// A disk with a reserve of 4 MiB, and no other free byte.
    fn full_disk() -> (ReservingDisk, SimDisk) {
        let (env, sim) = sim::env(1);
        ["/data", "/other"].iter().for_each(|dir| env.disk.create_dir_all(dir.as_ref()).unwrap());
        let disk = ReservingDisk::new(env.disk, "/data".into());
        disk.keep_reserve(4 * MIB);
        write(&disk, "/other/large", 16 * MIB).unwrap();
        sim.disk.set_capacity(Some(sim.disk.used_bytes()));
        (disk, sim.disk)
    }

    fn write(disk: &dyn Disk, path: &str, bytes: u64) -> IoResult<()> {
        disk.open(path.as_ref(), OpenMode::CreateNew)?.write_at(0, &vec![7; bytes as usize])
    }

    fn free(disk: &dyn Disk) -> u64 {
        disk.free_bytes("/data".as_ref()).unwrap()
    }

    #[test]
    fn reserve_serves_only_its_directory() {
        let (disk, plain) = full_disk();
        assert!(write(&disk, "/other/a", MIB).unwrap_err().is_disk_full());
        assert_eq!((free(&disk), free(&plain)), (4 * MIB, 0));

        write(&disk, "/data/a", MIB).unwrap();
        assert_eq!((free(&disk), free(&plain)), (3 * MIB, EXTRA_BYTES));
        assert!(write(&disk, "/data/b", 4 * MIB).unwrap_err().is_disk_full());
    }

    #[test]
    fn reserve_takes_freed_space_back() {
        let (disk, plain) = full_disk();
        write(&disk, "/data/a", MIB).unwrap();
        disk.remove("/data/a".as_ref()).unwrap();
        disk.sync_dir("/data".as_ref()).unwrap();
        disk.keep_reserve(4 * MIB);
        assert_eq!((free(&disk), free(&plain)), (4 * MIB, 0));

        disk.keep_reserve(MIB);
        assert_eq!((free(&disk), free(&plain)), (4 * MIB, 3 * MIB));
    }

    #[test]
    fn reserve_serves_the_next_start() {
        let (_, plain) = full_disk();
        write(&ReservingDisk::new(Arc::new(plain), "/data".into()), "/data/a", MIB).unwrap();
    }

    #[test]
    fn reserve_regrows_during_the_next_start() {
        let (disk, plain) = full_disk();
        write(&disk, "/data/a", MIB).unwrap();
        let next = ReservingDisk::new(Arc::new(plain.clone()), "/data".into());
        next.remove("/data/a".as_ref()).unwrap();
        assert_eq!(free(&plain), 0);
    }

    #[test]
    fn sparse_reserve_is_no_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let disk = ReservingDisk::new(Arc::new(crate::os::OsDisk::new()), dir.path().into());
        let before = disk.free_bytes(dir.path()).unwrap();

        // The hole is far larger than what other tests can free meanwhile.
        let hole = 1 << 40;
        disk.0.open(OpenMode::CreateNew).unwrap().set_len(hole).unwrap();
        assert!(disk.free_bytes(dir.path()).unwrap() < before + hole / 2);
    }

    #[test]
    fn reserve_stays_removed() {
        let (disk, plain) = full_disk();
        plain.remove("/data/RESERVE".as_ref()).unwrap();
        disk.keep_reserve(4 * MIB);
        assert_eq!(plain.list("/data".as_ref()).unwrap(), []);
    }
}
