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

/// The group keeps the rights that the umask gives it.
const OWNER_AND_GROUP: u32 = 0o770;

/// The locks that their users have dropped, by their paths.
type KeptLocks = Arc<Mutex<BTreeMap<PathBuf, Box<dyn LockGuard>>>>;

/// Creates private files. A dropped lock stays until its path is locked again, or until
/// [`GuestDisk::release_locks`].
#[derive(Debug, Default)]
pub struct GuestDisk {
    kept: KeptLocks,
}

impl GuestDisk {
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
        OsDisk.open_for(path, mode, OWNER_AND_GROUP)
    }

    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        OsDisk.create_dirs_for(dir, OWNER_AND_GROUP)
    }

    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        // The kept lock may belong to a file that has been removed since.
        entries(&self.kept).remove(path);
        let held = Some((path.to_owned(), OsDisk.lock_for(path, OWNER_AND_GROUP)?));
        Ok(Box::new(Lock { held, kept: Arc::clone(&self.kept) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> IoResult<()> {
        OsDisk.remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        OsDisk.hard_link(from, to)
    }

    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        OsDisk.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        OsDisk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        OsDisk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        OsDisk.free_bytes(dir)
    }

    fn total_bytes(&self, dir: &Path) -> IoResult<Option<u64>> {
        OsDisk.total_bytes(dir)
    }

    fn is_in_memory(&self, dir: &Path) -> bool {
        OsDisk.is_in_memory(dir)
    }

    fn free_inodes(&self, dir: &Path) -> IoResult<Option<u64>> {
        OsDisk.free_inodes(dir)
    }

    fn overwrite_in_place(&self, dir: &Path, extension: &str) -> bool {
        OsDisk.overwrite_in_place(dir, extension)
    }

    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        OsDisk.hold_dir(dir)
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        OsDisk.exists(path)
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        OsDisk.real_path(path)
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
        assert!(OsDisk.lock(path).is_err());

        let again = disk.lock(path).unwrap();
        assert!(disk.lock(path).is_err());
        drop(again);
        disk.release_locks();
        OsDisk.lock(path).unwrap();
    }

    #[test]
    fn lock_of_a_removed_file_is_not_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (GuestDisk::default(), &dir.path().join("LOCK"));
        let lock = disk.lock(path).unwrap();
        disk.remove(path).unwrap();
        drop(lock);
        OsDisk.lock(path).unwrap();
    }
}
