//! Lets root repair a data directory without taking it away from the service's account.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

/// The user who gets the new files.
static OWNER: OnceLock<u32> = OnceLock::new();

/// If this process runs as root, its new files belong to the owner of the first of `dirs` that
/// exists. This holds for the calling thread, and for those that it starts later.
///
/// The kernel creates the files under that name. A later `chown` would be unsafe, because the owner
/// could replace a part of the path with a link to any file of the machine.
pub fn keep_owner_of(dirs: &[&Path]) -> io::Result<()> {
    let Some(dir) = dirs.iter().find_map(|dir| fs::metadata(dir).ok().filter(fs::Metadata::is_dir))
    else {
        return Ok(());
    };
    if dir.uid() != 0 && nix::unistd::geteuid().is_root() {
        create_files_as(dir.uid(), dir.gid())?;
        OWNER.get_or_init(|| dir.uid());
    }
    Ok(())
}

/// Whether a hard link to `file` would belong to another user than a copy.
pub(super) fn is_of_another_user(file: &Path) -> bool {
    OWNER.get().is_some_and(|owner| fs::metadata(file).is_ok_and(|file| file.uid() != *owner))
}

#[cfg(target_os = "linux")]
fn create_files_as(user: u32, group: u32) -> io::Result<()> {
    // Root keeps its rights, because it may have to read a backup that the owner cannot read.
    let keeps_rights = libc::SECBIT_NO_SETUID_FIXUP as libc::c_ulong;
    // SAFETY: This operation takes only a number.
    nix::errno::Errno::result(unsafe { libc::prctl(libc::PR_SET_SECUREBITS, keeps_rights) })?;
    nix::unistd::setfsgid(group.into());
    nix::unistd::setfsuid(user.into());

    // These calls report no error, but they return the previous id.
    if nix::unistd::setfsuid(user.into()) != user.into() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn create_files_as(_user: u32, _group: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
