//! Reads the files and the paths that settings name.

use super::ConfigError;
use beachdb_base::text_reader::{Decoding, decode};
use beachdb_env::{Disk, OpenMode};
use std::io;
use std::path::{Component, Path, PathBuf};

/// A longer config file is refused.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

pub(crate) fn read_text(path: &Path, disk: &dyn Disk) -> Result<String, ConfigError> {
    let bad =
        |what: String| ConfigError::BadForm(format!("config file {}: {what}", path.display()));
    let file = disk.open(path, OpenMode::Read)?;
    // Some file systems do not report the length of a file.
    let mut bytes = vec![0; MAX_CONFIG_BYTES as usize + 1];
    let read = file.read_at(0, &mut bytes)?;
    let len = file.len()?.max(read as u64);
    if len > MAX_CONFIG_BYTES {
        return Err(bad(format!("the file has {len} bytes, which is too long for a config file")));
    }
    bytes.truncate(read);
    decode(&bytes, Decoding::UTF_8).map_err(bad)
}

/// Whether `path` is a file or the standard input, and not a directory.
pub(crate) fn is_file(disk: &dyn Disk, path: &Path) -> bool {
    path == Path::new("-")
        || disk.list(path).is_err_and(|error| error.kind() == io::ErrorKind::NotADirectory)
}

/// The absolute form of `path`, without links in the part that exists. `visit` sees each step
/// before and after its link is followed.
pub(crate) fn real_path(
    disk: &dyn Disk,
    path: &Path,
    mut visit: impl FnMut(&Path),
) -> io::Result<PathBuf> {
    let mut real = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        if part == Component::ParentDir {
            real.pop();
            continue;
        }
        real.push(part);
        visit(&real);
        real = disk.real_path(&real);
        visit(&real);
    }
    Ok(real)
}
