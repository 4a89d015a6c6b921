//! Lets root repair a data directory without taking it away from the service's account.
//!
//! The owner can put a link to any path into the directory. Root therefore neither changes the
//! owner of a file there, nor writes with its own rights. It writes as the owner, and keeps only
//! the right to read everything, which it needs for a private backup.

use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

/// The user who gets the new files.
static OWNER: OnceLock<u32> = OnceLock::new();

/// If this process runs as root, it writes files as the owner of `dir`, or as that of `raft_dir` if
/// `dir` is missing. This applies to the calling thread, and to the threads that it starts later.
///
/// If `dir` belongs to a further region, `node_dir` is the data directory. Its owner comes first,
/// because that account can replace `dir` with a link.
pub fn keep_owner_of(
    dir: &Path,
    node_dir: Option<&Path>,
    raft_dir: Option<&Path>,
) -> io::Result<()> {
    let existing = |dir: &Path| fs::metadata(dir).ok().filter(fs::Metadata::is_dir);
    let own = node_dir.and_then(existing).filter(|it| it.uid() != 0).or_else(|| existing(dir));
    let Some(owned) = own.clone().or_else(|| existing(raft_dir?)) else { return Ok(()) };
    if owned.uid() == 0 || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    // The owner cannot create a directory in one of root, but it can create the further ones.
    let dir = std::path::absolute(dir)?;
    if own.is_none()
        && let Some(first) = dir.ancestors().take_while(|dir| !dir.exists()).last()
        && let parent = crate::parent_of(first)
        && existing(parent).is_some_and(|parent| parent.uid() == 0)
        && fs::DirBuilder::new().mode(0o700).create(first).is_ok()
    {
        lchown(first, Some(owned.uid()), Some(owned.gid()))?;
        fs::File::open(parent)?.sync_all()?;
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
    use nix::unistd::{setfsgid, setfsuid, setgroups};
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

    // A user namespace may forbid this. Root's groups give far fewer rights than root has.
    setgroups(&[]).ok();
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
