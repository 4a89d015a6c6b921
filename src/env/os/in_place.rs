//! Makes btrfs overwrite files in place.
//!
//! btrfs writes changed blocks elsewhere (copy on write), so a segment's zeros reserve no space for
//! the records that replace them. The `NOCOW` flag (`chattr +C`) turns that off. A file inherits
//! the flag from its directory when it is created, and cannot get it later.

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, statfs};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// `FS_NOCOW_FL` of `linux/fs.h`.
const NOCOW: libc::c_int = 0x0080_0000;

/// Turns off copy on write for new files in `dir`. Returns whether the existing files with this
/// extension are overwritten in place too.
pub(super) fn overwrite_in_place(dir: &Path, extension: &str) -> io::Result<bool> {
    if !is_btrfs(dir)? {
        return Ok(true);
    }
    let handle = File::open(dir)?;
    let flags = flags_of(&handle)?;
    if flags & NOCOW == 0 {
        set_flags(&handle, flags | NOCOW)?;
    }
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_asked_for = path.extension().is_some_and(|found| found == extension);
        if is_asked_for && flags_of(&File::open(path)?)? & NOCOW == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_btrfs(dir: &Path) -> io::Result<bool> {
    Ok(statfs(dir)?.filesystem_type() == BTRFS_SUPER_MAGIC)
}

fn flags_of(file: &File) -> io::Result<libc::c_int> {
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open. The kernel writes an int, regardless of the size encoded in
    // the ioctl number.
    let got = unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) };
    if got == 0 { Ok(flags) } else { Err(io::Error::last_os_error()) }
}

fn set_flags(file: &File, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the kernel reads an int.
    let set = unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
