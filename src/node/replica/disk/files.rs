//! Blocking operations on the files and directories of a data directory.

use beachdb_env::{Disk, File, IoResult, OpenMode};
use std::path::Path;
use std::sync::Arc;

/// The suffix of a file that is about to [`replace`] another one.
pub(crate) const TEMP_SUFFIX: &str = ".tmp";
const COPY_BYTES: u64 = 1 << 20;

/// Creates or overwrites a file, and syncs it. A crash may tear it.
pub(crate) fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> IoResult<()> {
    remove_if_present(disk, path)?;
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_at(0, bytes)?;
    file.sync_data()
}

/// Creates or replaces a file atomically and durably.
pub(crate) fn replace(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> IoResult<()> {
    let temp = dir.join(format!("{name}{TEMP_SUFFIX}"));
    write(disk, &temp, bytes)?;
    disk.rename(&temp, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// Copies `len` bytes into a new file, which the caller must sync.
pub(crate) fn copy(
    disk: &dyn Disk,
    from: &dyn File,
    len: u64,
    to: &Path,
) -> IoResult<Arc<dyn File>> {
    let file = disk.open(to, OpenMode::CreateNew)?;
    let mut buffer = vec![0; len.min(COPY_BYTES) as usize];
    for offset in (0..len).step_by(COPY_BYTES as usize) {
        let part = &mut buffer[..(len - offset).min(COPY_BYTES) as usize];
        from.read_exact_at(offset, part)?;
        file.write_at(offset, part)?;
    }
    Ok(file)
}

pub(crate) fn remove_if_present(disk: &dyn Disk, path: &Path) -> IoResult<()> {
    if disk.exists(path)? { disk.remove(path) } else { Ok(()) }
}

/// Removes the files in `dir`, durably. The directory remains, because it may be a mount point.
pub(crate) fn clear(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    for entry in disk.list(dir)?.iter().filter(|entry| !entry.is_dir) {
        disk.remove(&dir.join(&entry.name))?;
    }
    disk.sync_dir(dir)
}

/// Removes `dir` with everything in it, without a sync.
pub(crate) fn remove_tree(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    for entry in disk.list(dir)? {
        let path = dir.join(&entry.name);
        if entry.is_dir { remove_tree(disk, &path) } else { disk.remove(&path) }?;
    }
    disk.remove_dir(dir)
}
