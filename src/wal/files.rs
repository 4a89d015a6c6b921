//! The operations on a log's files that the writer and recovery share.

use super::{Options, WalError};
use beachdb_env::{Disk, File, IoError, IoResult};
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(super) struct Failure {
    pub error: IoError,
    /// Whether the operation may be retried once the disk has space.
    pub retryable: bool,
    pub sync: bool,
}

impl Failure {
    /// A failed sync. It is never retried: the kernel may have discarded the writes, and a second
    /// sync could report success without them.
    pub fn of_sync(error: IoError) -> Self {
        Self { error, retryable: false, sync: true }
    }

    /// Any other failed operation. It can be retried only if the disk was full.
    pub fn of_write(error: IoError) -> Self {
        let retryable = error.is_disk_full();
        Self { error, retryable, sync: false }
    }
}

impl From<Failure> for WalError {
    fn from(Failure { error, retryable, .. }: Failure) -> Self {
        if retryable { Self::DiskFull { source: error } } else { Self::Io(error) }
    }
}

/// The path of segment `id` while it is being created.
pub(super) fn temporary_path(options: &Options, id: u64) -> PathBuf {
    options.dir.join(format!("{}.tmp", options.kind.file_name(id)))
}

/// Writes zeros over `from..to` of `file`.
///
/// Each write has one page, because a page cache folio is as large as the write that created it.
/// Each later write into a folio walks all of its blocks, and counts the whole folio as dirty.
pub(super) fn fill_with_zeros(file: &dyn File, from: u64, to: u64) -> IoResult<()> {
    static ZEROS: [u8; 4 << 10] = [0; _];
    let mut at = from;
    while at < to {
        let n = (to - at).min(ZEROS.len() as u64);
        file.write_at(at, &ZEROS[..n as usize])?;
        at += n;
    }
    Ok(())
}

/// Renames a synced file to segment `id`, which makes it part of the log.
pub(super) fn publish(
    disk: &dyn Disk,
    options: &Options,
    from: &Path,
    id: u64,
) -> Result<PathBuf, Failure> {
    let path = options.dir.join(options.kind.file_name(id));
    disk.rename(from, &path).map_err(Failure::of_write)?;

    // The name is stored in the directory. Without this sync, a power loss could undo the rename.
    if !beachdb_base::planted!(SegmentDirNotSynced) {
        disk.sync_dir(&options.dir).map_err(Failure::of_sync)?;
    }
    Ok(path)
}

/// Removes an obsolete file to free its space. If that fails, the next open removes it.
pub(super) fn discard(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        let error = error.to_string();
        log::warn!("log: cannot remove a file, the next start removes it error={error:?}");
    }
}

/// The name of the file that sets space aside for a full disk.
pub(super) const RESERVE_NAME: &str = "reserve";

pub(super) fn free_reserve(disk: &dyn Disk, dir: &Path) -> Result<(), Failure> {
    match disk.remove(&dir.join(RESERVE_NAME)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Failure::of_write(error)),
        _ => disk.sync_dir(dir).map_err(Failure::of_sync),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::OpenMode;
    use beachdb_env::sim::SimDisk;

    #[test]
    fn zeros_end_where_they_are_to_end() {
        let disk = SimDisk::new(1);
        let path = Path::new("/a");
        disk.write_file(path, &[1; 50_000]);
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        fill_with_zeros(&*file, 100, 40_000).unwrap();
        let zeros: Vec<usize> = (0..50_000)
            .zip(disk.read_file(path).unwrap())
            .filter(|(_, b)| *b == 0)
            .map(|(at, _)| at)
            .collect();
        assert_eq!(zeros, (100..40_000).collect::<Vec<_>>());
    }
}
