//! The queries of a file system and the error constructor that open files and directories share.

use crate::{IoError, IoResult};
use nix::sys::statvfs::{FsFlags, Statvfs};
use std::io;
use std::path::Path;

pub(super) fn error(
    op: &'static str,
    path: &Path,
    offset: Option<u64>,
    source: io::Error,
) -> IoError {
    IoError { op, path: path.to_path_buf(), offset, source }
}

/// The statistics of the file system that holds `path`.
pub(super) fn statvfs(path: &Path) -> IoResult<Statvfs> {
    nix::sys::statvfs::statvfs(path).map_err(|e| error("statvfs", path, None, e.into()))
}

/// Whether `path` is read-only for every process.
pub(super) fn is_read_only(path: &Path) -> IoResult<bool> {
    Ok(statvfs(path)?.flags().contains(FsFlags::ST_RDONLY))
}
