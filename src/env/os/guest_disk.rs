//! [`GuestDisk`]: the file system for a node that does not own its process.
//!
//! `beachd` sets the umask to keep its files private, and holds its locks until the process exits.
//! An embedded node can do neither. This disk therefore sets the mode of each new file, and keeps
//! the locks until all threads have stopped writing.

use super::OsDisk;
use crate::{DirEntry, Disk, File, HeldDir, IoResult, LockGuard, OpenMode};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The locks that their users have dropped, by their paths.
type KeptLocks = Arc<Mutex<BTreeMap<PathBuf, Box<dyn LockGuard>>>>;

/// Creates private files. A dropped lock stays until its path is locked again, or until
/// [`GuestDisk::release_locks`].
#[derive(Debug, Default)]
pub struct GuestDisk {
    os: OsDisk,
    kept: KeptLocks,
}

impl GuestDisk {
    /// A disk that creates its files like `os`.
    #[must_use]
    pub fn new(os: OsDisk) -> Self {
        Self { os, kept: KeptLocks::default() }
    }

    /// Releases the dropped locks. No job may be running.
    pub fn release_locks(&self) {
        entries(&self.kept).clear();
    }
}

fn entries(kept: &KeptLocks) -> MutexGuard<'_, BTreeMap<PathBuf, Box<dyn LockGuard>>> {
    kept.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
struct Lock {
    held: Option<(PathBuf, Box<dyn LockGuard>)>,
    kept: KeptLocks,
}

impl LockGuard for Lock {}

impl Drop for Lock {
    fn drop(&mut self) {
        // A removed file keeps no one out. Each checkpoint leaves such a lock.
        let held = self.held.take().filter(|(path, _)| path.try_exists().unwrap_or(true));
        entries(&self.kept).extend(held);
    }
}

impl Disk for GuestDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        self.os.open(path, mode)
    }

    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        self.os.create_dir_all(dir)
    }

    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        // The kept lock may belong to a file that has been removed since.
        entries(&self.kept).remove(path);
        let held = Some((path.to_owned(), self.os.lock(path)?));
        Ok(Box::new(Lock { held, kept: Arc::clone(&self.kept) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.os.rename(from, to)
    }

    fn remove(&self, path: &Path) -> IoResult<()> {
        self.os.remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.os.hard_link(from, to)
    }

    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        self.os.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        self.os.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        self.os.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        self.os.free_bytes(dir)
    }

    fn total_bytes(&self, dir: &Path) -> IoResult<Option<u64>> {
        self.os.total_bytes(dir)
    }

    fn is_in_memory(&self, dir: &Path) -> bool {
        self.os.is_in_memory(dir)
    }

    fn free_inodes(&self, dir: &Path) -> IoResult<Option<u64>> {
        self.os.free_inodes(dir)
    }

    fn overwrite_in_place(&self, dir: &Path, extension: &str) -> bool {
        self.os.overwrite_in_place(dir, extension)
    }

    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        self.os.hold_dir(dir)
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        self.os.exists(path)
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.os.real_path(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lock_keeps_only_others_out() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (GuestDisk::default(), &dir.path().join("LOCK"));
        drop(disk.lock(path).unwrap());
        assert!(OsDisk::new().lock(path).is_err());

        let again = disk.lock(path).unwrap();
        assert!(disk.lock(path).is_err());
        drop(again);
        disk.release_locks();
        OsDisk::new().lock(path).unwrap();
    }

    #[test]
    fn lock_of_a_removed_file_is_not_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (GuestDisk::default(), &dir.path().join("LOCK"));
        let lock = disk.lock(path).unwrap();
        disk.remove(path).unwrap();
        drop(lock);
        OsDisk::new().lock(path).unwrap();
    }
}
