//! [`OsHeldDir`]: a directory that stays open, so that its inode number is not given to another
//! one.
//!
//! Each check reads the inode numbers of both the open directory and its path, because some file
//! systems renumber inodes over time.

use super::disk::statvfs;
use super::platform;
use crate::{DirFate, HeldDir, IoError, IoResult};
use nix::sys::statvfs::FsFlags;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An open directory, which can check whether its path still leads to it.
#[derive(Debug)]
pub(super) struct OsHeldDir {
    path: PathBuf,
    dir: File,
}

impl OsHeldDir {
    pub fn open(path: &Path) -> IoResult<Self> {
        let dir = File::open(path).map_err(|e| IoError::new("open", path, None, e))?;
        Ok(Self { path: path.to_path_buf(), dir })
    }
}

/// What happened to a directory that is no longer at its path. `last_path` is the path that the
/// kernel reports for it, and `links` is its link count, if that shows a removal.
fn fate_of_missing(held: &Metadata, last_path: Option<PathBuf>, links: Option<u64>) -> DirFate {
    if let Some(path) = &last_path
        && fs::metadata(path).is_ok_and(|found| is_same(held, &found))
    {
        return DirFate::Renamed(path.clone());
    }

    let exists = match links {
        Some(links) => links > 0,
        None => last_path.is_some_and(|path| leads_to_other_device(&path, held)),
    };
    if exists { DirFate::Unmounted } else { DirFate::Removed }
}

/// Whether the existing part of `path` ends in a different file system than that of `held`.
fn leads_to_other_device(path: &Path, held: &Metadata) -> bool {
    let nearest = path.ancestors().find_map(|path| fs::metadata(path).ok());
    nearest.is_some_and(|found| found.dev() != held.dev())
}

fn is_same(a: &Metadata, b: &Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Whether the error proves that the path does not exist.
fn is_absent(e: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
    matches!(e.kind(), NotFound | NotADirectory | StaleNetworkFileHandle)
}

impl HeldDir for OsHeldDir {
    fn fate(&self) -> IoResult<DirFate> {
        let fail = |e| IoError::new("stat", &self.path, None, e);
        let held = match self.dir.metadata() {
            // The directory was removed on a network file server.
            Err(e) if e.kind() == io::ErrorKind::StaleNetworkFileHandle => {
                return Ok(DirFate::Removed);
            }
            held => held.map_err(fail)?,
        };
        match fs::metadata(&self.path) {
            Ok(named) if is_same(&held, &named) => {
                let read_only = statvfs(&self.path)?.flags().contains(FsFlags::ST_RDONLY);
                return Ok(if read_only { DirFate::ReadOnly } else { DirFate::InPlace });
            }
            Err(e) if !is_absent(&e) => return Err(fail(e)),
            _ => {}
        }
        let links = platform::REMOVED_DIR_HAS_NO_LINKS.then(|| held.nlink());
        Ok(fate_of_missing(&held, platform::last_path(self.dir.as_fd()), links))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fate_is_found_without_a_link_count() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        fs::create_dir(&path).unwrap();
        let dir = File::open(&path).unwrap();
        let held = dir.metadata().unwrap();
        let fate = |last_path: &Path| fate_of_missing(&held, Some(last_path.into()), None);
        assert_eq!(fate(&path), DirFate::Renamed(path.clone()));
        assert_eq!(fate(Path::new("/dev/covered/data")), DirFate::Unmounted);

        fs::remove_dir(&path).unwrap();
        assert_eq!(fate(&path), DirFate::Removed);
        assert_eq!(fate_of_missing(&held, None, None), DirFate::Removed);
        fs::create_dir(&path).unwrap();
        assert_eq!(fate(&path), DirFate::Removed, "another directory has its name");
    }
}
