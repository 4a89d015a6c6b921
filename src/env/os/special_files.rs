//! The files that [`Disk`](crate::Disk) does not model: links, sockets, keys, and text logs.
//! Nothing that the simulator runs may use them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Returns `None` if `path` is no symbolic link.
#[must_use]
pub fn read_link(path: &Path) -> Option<PathBuf> {
    fs::read_link(path).ok()
}

/// Creates or replaces a symbolic link, atomically and durably.
pub fn write_link(path: &Path, target: &Path) -> io::Result<()> {
    replace(path, |new| std::os::unix::fs::symlink(target, new))
}

/// Creates or replaces a file with these permissions, atomically and durably.
pub fn write_file(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    replace(path, |new| {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    })
}

fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_added_extension("tmp");
    // A crash may have left it. If it remains, its creation reports the error.
    drop(fs::remove_file(&new));
    create(&new)?;
    fs::rename(&new, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Opens the file for each call, so that another program can rotate it.
pub fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    File::options().append(true).create(true).open(path)?.write_all(bytes)
}

/// Removes `path` only if it is a socket.
pub fn remove_socket(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.file_type().is_socket() { fs::remove_file(path) } else { Ok(()) }
}
