//! Lets root repair a data directory without taking it away from the service's account.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::sync::OnceLock;

/// The user and the group.
static KEPT: OnceLock<(u32, u32)> = OnceLock::new();

/// If this process runs as root, the owner of `dir` gets all that [`OsDisk`](super::OsDisk) creates
/// in directories of this owner from now on. Existing files never change their owner, because a
/// link in `dir` could name any file of the machine.
pub fn keep_owner_of(dir: &Path) {
    if let Ok(dir) = fs::metadata(dir)
        && dir.uid() != 0
        && nix::unistd::geteuid().is_root()
    {
        KEPT.get_or_init(|| (dir.uid(), dir.gid()));
    }
}

/// `path` was just created in `parent`.
pub(super) fn give_away(parent: &Path, path: &Path) {
    let Some(&(user, group)) = KEPT.get() else { return };
    if !fs::metadata(parent).is_ok_and(|parent| parent.uid() == user) {
        return;
    }

    // The owner may have replaced the entry with a link or a pipe in the meantime.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    if let Ok(file) = File::options().read(true).custom_flags(flags).open(path)
        && file.metadata().is_ok_and(|file| file.is_dir() || file.nlink() == 1)
        && let Err(error) = fchown(&file, Some(user), Some(group))
    {
        // Some containers and network file systems forbid this. The data is still complete.
        log::warn!(
            "disk: cannot give a new file to the directory's owner file={path:?} error={:?}",
            error.to_string()
        );
    }
}
