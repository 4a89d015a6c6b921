//! The files that [`Disk`](crate::Disk) does not model: links, sockets, keys, and text logs.
//! Nothing that the simulator runs may use them.

use nix::sys::stat::{Mode, umask};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The permissions that the original umask allows, but that [`tighten_umask`] has removed.
static WITHHELD: AtomicU32 = AtomicU32::new(0);

/// Removes all permissions of other accounts from new files, except for sockets and text logs.
/// All threads share the umask, so these two regain their permissions after they are created.
pub fn tighten_umask() {
    let mask = umask(Mode::S_IRWXG | Mode::S_IRWXO);
    umask(mask | Mode::S_IRWXG | Mode::S_IRWXO);
    WITHHELD.fetch_or(u32::from(!mask.bits() as u8) & 0o077, Ordering::Relaxed);
}

/// If the group may read this file, new files get the group's permissions of the original umask.
pub fn share_with_group_like(file: &Path) {
    if fs::metadata(file).is_ok_and(|file| file.permissions().mode() & 0o040 != 0) {
        let group = WITHHELD.load(Ordering::Relaxed) & 0o070;
        let mask = umask(Mode::S_IRWXG | Mode::S_IRWXO);
        umask(mask - Mode::from_bits_truncate(group as _));
    }
}

/// The permissions of a file that was created with `mode`, if the original umask had applied.
fn with_original_umask(file: &fs::Metadata, mode: u32) -> Permissions {
    Permissions::from_mode(file.permissions().mode() | (mode & WITHHELD.load(Ordering::Relaxed)))
}

/// The permissions of a directory that only its owner may use.
#[must_use]
pub fn owner_only() -> Permissions {
    Permissions::from_mode(0o700)
}

/// Gives a new socket the permissions that the original umask allows.
pub fn share_socket(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, with_original_umask(&fs::metadata(path)?, 0o777))
}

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
    let mut file = match File::options().append(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => create_log(path)?,
        existing => existing?,
    };
    file.write_all(bytes)
}

fn create_log(path: &Path) -> io::Result<File> {
    let file = File::options().append(true).create(true).open(path)?;
    // A file system without permissions must still get the log.
    drop(file.set_permissions(with_original_umask(&file.metadata()?, 0o666)));
    Ok(file)
}

/// Removes `path` only if it is a socket.
pub fn remove_socket(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.file_type().is_socket() { fs::remove_file(path) } else { Ok(()) }
}
