//! [`KeptLocks`]: the locks of a node that does not own its process.
//!
//! `beachd` holds its locks until the process exits. An embedded node cannot do that, so its disk
//! keeps the locks until all threads have stopped writing.

use crate::{IoResult, LockGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type ByPath = BTreeMap<PathBuf, Box<dyn LockGuard>>;

/// The locks that their users have dropped. Each stays until its path is locked again, or until
/// [`KeptLocks::release`].
#[derive(Clone, Debug, Default)]
pub struct KeptLocks(Arc<Mutex<ByPath>>);

impl KeptLocks {
    /// Releases the dropped locks. No job may be running.
    pub fn release(&self) {
        self.entries().clear();
    }

    /// Locks `path` with `take`, and returns a guard whose drop keeps the lock.
    pub(super) fn lock(
        &self,
        path: &Path,
        take: impl FnOnce() -> IoResult<Box<dyn LockGuard>>,
    ) -> IoResult<Box<dyn LockGuard>> {
        // The kept lock may belong to a file that has been removed since.
        self.entries().remove(path);
        let held = Some((path.to_owned(), take()?));
        Ok(Box::new(Lock { held, kept: self.clone() }))
    }

    fn entries(&self) -> MutexGuard<'_, ByPath> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
        self.kept.entries().extend(held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Disk;
    use crate::os::OsDisk;

    #[test]
    fn dropped_lock_keeps_only_others_out() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptLocks::default();
        let (disk, path) = (OsDisk::new().keeping_locks(&kept), &dir.path().join("LOCK"));
        drop(disk.lock(path).unwrap());
        assert!(OsDisk::new().lock(path).is_err());

        let again = disk.lock(path).unwrap();
        assert!(disk.lock(path).is_err());
        drop(again);
        kept.release();
        OsDisk::new().lock(path).unwrap();
    }

    #[test]
    fn lock_of_a_removed_file_is_not_kept() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptLocks::default();
        let (disk, path) = (OsDisk::new().keeping_locks(&kept), &dir.path().join("LOCK"));
        let lock = disk.lock(path).unwrap();
        disk.remove(path).unwrap();
        drop(lock);
        OsDisk::new().lock(path).unwrap();
    }
}
