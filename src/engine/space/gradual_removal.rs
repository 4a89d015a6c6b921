//! [`GradualRemoval`]: frees the space of removed sstables in small steps.
//!
//! A file system that frees a large file at once can delay every sync for a tenth of a second,
//! especially if it discards the blocks. A compaction removes many such files together. So a file
//! stays open after its name is removed, and then shrinks. The end of the process frees the rest.
//!
//! Invariants:
//! - Only a file without any name or reader shrinks. A checkpoint or another region may have a link
//!   to it, and a read-only `Db` or a check of the files may have it open.
//! - The files keep their space only while far more is free. A step that finds less frees them all.

use crate::manifest::remove_or_warn;
use beachdb_env::{Disk, File, OpenMode};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The shortest time between two steps.
pub(crate) const STEP_NS: u64 = 60_000_000;
/// Each step frees at least this much. A file of at most this size is freed at once.
const STEP_BYTES: u64 = 2 << 20;
/// Each step frees at least the remaining bytes divided by this, to keep up with compactions.
const STEPS_FOR_ALL: u64 = 256;
/// The free space must be at least this many times the size of the files.
const FREE_SPACE_FACTOR: u64 = 16;
/// Each file takes a descriptor.
const MAX_FILES: usize = 64;

/// The open files without a name. Only jobs call the methods that take a disk, because they block.
#[derive(Default)]
pub(crate) struct GradualRemoval {
    /// Each file with its length.
    files: Mutex<Vec<(Arc<dyn File>, u64)>>,
    bytes: AtomicU64,
}

impl GradualRemoval {
    /// The space that is not free yet.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Removes the name of a file in `dir` that no reader uses. It has `len` bytes.
    pub fn remove(&self, disk: &dyn Disk, dir: &Path, path: &Path, len: u64) {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let may_wait = len > STEP_BYTES
            && files.len() < MAX_FILES
            && has_ample_space(disk, dir, self.bytes() + len);
        let file = if may_wait { disk.open(path, OpenMode::ReadWrite).ok() } else { None };
        remove_or_warn(disk, path);

        // A file without a name gets no further names or readers.
        if let Some(file) = file
            && file.is_last_handle()
        {
            files.push((file, len));
            self.bytes.fetch_add(len, Ordering::Relaxed);
        }
    }

    /// Frees the share of this many steps.
    pub fn shrink(&self, disk: &dyn Disk, dir: &Path, steps: u64) {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let mut due = self.bytes();
        if has_ample_space(disk, dir, due) {
            due = STEP_BYTES.max(due / STEPS_FOR_ALL).saturating_mul(steps);
        }

        // Closing a file frees all of it, even if it cannot be truncated.
        while due > 0
            && let Some((file, len)) = files.pop()
        {
            if len > due && file.set_len(len - due).is_ok() {
                files.push((file, len - due));
            }
            due = due.saturating_sub(len);
        }
        self.bytes.store(files.iter().map(|(_, len)| len).sum(), Ordering::Relaxed);
    }
}

fn has_ample_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> bool {
    disk.free_bytes(dir).is_ok_and(|free| free / FREE_SPACE_FACTOR >= bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::SimDisk;

    const LEN: u64 = 3 * STEP_BYTES;

    fn disk_with_file(capacity: u64) -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir_all("/d".as_ref()).unwrap();
        disk.write_file("/d/1", &vec![7; LEN as usize]);
        disk.set_capacity(Some(capacity));
        disk
    }

    fn remove(disk: &SimDisk) -> GradualRemoval {
        let removal = GradualRemoval::default();
        removal.remove(disk, "/d".as_ref(), "/d/1".as_ref(), LEN);
        assert_eq!(disk.read_file("/d/1"), None);
        removal
    }

    #[test]
    fn space_returns_in_steps() {
        let disk = disk_with_file(100 * LEN);
        let removal = remove(&disk);
        for left in [2 * STEP_BYTES, STEP_BYTES, 0] {
            removal.shrink(&disk, "/d".as_ref(), 1);
            assert_eq!((removal.bytes(), disk.used_bytes()), (left, left));
        }
    }

    #[test]
    fn file_with_another_name_stays_whole() {
        let disk = disk_with_file(100 * LEN);
        disk.hard_link("/d/1".as_ref(), "/d/checkpoint".as_ref()).unwrap();
        remove(&disk).shrink(&disk, "/d".as_ref(), 1);
        assert_eq!(disk.read_file("/d/checkpoint").unwrap().len() as u64, LEN);
    }

    /// Guarantee: B8
    #[test]
    fn file_with_a_reader_stays_whole() {
        let disk = disk_with_file(100 * LEN);
        let reader = disk.open("/d/1".as_ref(), OpenMode::Read).unwrap();
        remove(&disk).shrink(&disk, "/d".as_ref(), 1);
        assert_eq!(reader.len().unwrap(), LEN);
    }

    #[test]
    fn space_returns_at_once_when_it_is_short() {
        let disk = disk_with_file(10 * LEN);
        let _removal = remove(&disk);
        assert_eq!(disk.used_bytes(), 0);

        let disk = disk_with_file(100 * LEN);
        let removal = remove(&disk);
        disk.set_capacity(Some(10 * LEN));
        removal.shrink(&disk, "/d".as_ref(), 1);
        assert_eq!((removal.bytes(), disk.used_bytes()), (0, 0));
    }
}
