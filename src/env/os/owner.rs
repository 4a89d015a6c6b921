//! Lets root repair a data directory without taking it away from the service's account.
//!
//! The owner can put a link to any path into the directory. Root therefore neither changes the
//! owner of a file there, nor writes with its own rights. It writes as the owner, and keeps only
//! the right to read everything, which it needs for a private backup.

use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

/// The user who gets the new files.
static OWNER: OnceLock<u32> = OnceLock::new();

/// If this process runs as root, it writes files as the owner of the first of `dirs` that exists.
/// This holds for the calling thread, and for those that it starts later. The first of `dirs` is
/// the data directory.
pub fn keep_owner_of(dirs: &[PathBuf]) -> io::Result<()> {
    let mut existing = dirs.iter().filter_map(|dir| fs::metadata(dir).ok());
    let Some(owned) = existing.find(fs::Metadata::is_dir) else { return Ok(()) };
    if owned.uid() == 0 || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    // The owner cannot create the data directory in a directory of root.
    if fs::metadata(crate::parent_of(&dirs[0])).is_ok_and(|parent| parent.uid() == 0)
        && fs::DirBuilder::new().mode(0o700).create(&dirs[0]).is_ok()
    {
        lchown(&dirs[0], Some(owned.uid()), Some(owned.gid()))?;
    }

    write_as(owned.uid(), owned.gid())?;
    OWNER.get_or_init(|| owned.uid());
    Ok(())
}

/// Whether a hard link to `file` would belong to another user than a copy.
pub(super) fn is_of_another_user(file: &Path) -> bool {
    OWNER.get().is_some_and(|owner| fs::metadata(file).is_ok_and(|file| file.uid() != *owner))
}

#[cfg(target_os = "linux")]
fn write_as(user: u32, group: u32) -> io::Result<()> {
    use nix::unistd::{setfsgid, setfsuid};
    const READ_ALL: u32 = 1 << 2; // CAP_DAC_READ_SEARCH
    const CHANGE_IDS: u32 = 1 << 6 | 1 << 7; // CAP_SETGID and CAP_SETUID

    // The effective, permitted, and inheritable capabilities, each in two halves.
    let mut sets = [[0_u32; 3]; 2];
    let exchange = |call, sets: &mut [[u32; 3]; 2]| {
        let mut version_and_thread = [0x2008_0522_u32, 0];
        // SAFETY: Both arrays have the layout that this version of the two calls requires.
        let result = unsafe { libc::syscall(call, &raw mut version_and_thread, &raw mut *sets) };
        nix::errno::Errno::result(result).map(drop)
    };
    exchange(libc::SYS_capget, &mut sets)?;
    if sets[0][0] & (READ_ALL | CHANGE_IDS) != READ_ALL | CHANGE_IDS {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    // The kernel now removes all capabilities that concern files.
    setfsgid(group.into());
    setfsuid(user.into());
    exchange(libc::SYS_capget, &mut sets)?;
    sets[0][0] |= READ_ALL;
    Ok(exchange(libc::SYS_capset, &mut sets)?)
}

#[cfg(not(target_os = "linux"))]
fn write_as(_user: u32, _group: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
