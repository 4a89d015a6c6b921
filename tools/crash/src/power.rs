//! [`Volume`]: a real file system that can lose its power.
//!
//! ```text
//!   DIR/NAME.img ─ loop device ─ ext4 or xfs at DIR/NAME
//!   cut: the file system shuts down without a log flush ─ unmount ─ mount: replay
//!        (data that was not synced is lost)
//! ```
//!
//! It is mounted in a mount namespace of this process, and is invisible to others. The kernel
//! removes it and its loop device after the last process in the namespace, however that ends. The
//! children end with this process ([`super::process`]).
//!
//! What it does not do: lose or reorder what the file system has handed to the device. Its barriers
//! are the kernel's.

use super::oracle::Violation;
use super::process::{failed, remove_dir};
use super::sys;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Size of the image, of which only what is written takes space. The daemon wants 132 MiB free.
const IMAGE_BYTES: u64 = 2 << 30;
/// How often a file system is asked to let go that the end of a process still holds.
const UNMOUNT_TRIES: u32 = 500;

/// The file system that loses its power.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileSystem {
    /// ext4; needs mkfs.ext4
    #[default]
    Ext4,
    /// XFS; needs mkfs.xfs
    Xfs,
}

impl FileSystem {
    const fn mkfs(self) -> &'static [&'static str] {
        match self {
            Self::Ext4 => &["mkfs.ext4", "-q", "-F", "-m", "0"],
            Self::Xfs => &["mkfs.xfs", "-q", "-f"],
        }
    }

    /// Whether this kernel has it, once a mount has been tried: that loads what is a module.
    fn is_known(self) -> bool {
        let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
        known.split_whitespace().any(|name| self.mkfs()[0].ends_with(name))
    }
}

/// A file system on a loop device that can lose its unsynced data. Unmounted when it is dropped.
#[derive(Debug)]
pub struct Volume {
    image: PathBuf,
    at: PathBuf,
}

impl Volume {
    /// Makes and mounts an empty one at `dir/name`; [`Violation::NotHere`] names the requirements.
    pub fn create(dir: &Path, name: &str, kind: FileSystem) -> Result<Self, Violation> {
        let not_here = |violation: Violation| Violation::NotHere {
            what: format!(
                "--mode power mounts a file system from an image: run it as root (sudo beach-crash run --mode power), \
                 on a machine with loop devices. {violation}"
            ),
        };
        find_tools(kind).map_err(not_here)?;
        let say = |e: io::Error| failed(format!("{}: {e}", dir.display()));
        let volume = Self { image: dir.join(format!("{name}.img")), at: dir.join(name) };
        remove_dir(&volume.at).map_err(say)?;
        fs::create_dir_all(&volume.at).map_err(say)?;
        File::create(&volume.image).and_then(|file| file.set_len(IMAGE_BYTES)).map_err(say)?;
        let (program, options) = kind.mkfs().split_first().expect("a program");
        call(Command::new(program).args(options).arg(&volume.image))?;
        volume.mount().map_err(|e| if kind.is_known() { e } else { not_here(e) })?;
        Ok(volume)
    }

    /// Where it is mounted.
    #[must_use]
    pub fn at(&self) -> &Path {
        &self.at
    }

    /// Whatever was not synced is gone from here on, and every call that wants the disk fails.
    pub fn cut(&self) -> Result<(), Violation> {
        sys::cut(&self.at).map_err(|e| {
            failed(format!("cannot simulate a power failure on {}: {e}", self.at.display()))
        })
    }

    /// Whether it still has its power.
    #[must_use]
    pub fn has_power(&self) -> bool {
        File::open(&self.at).and_then(|dir| dir.sync_all()).is_ok()
    }

    /// What a machine finds that starts again. Nobody may have a file open.
    pub fn restart(&self) -> Result<(), Violation> {
        self.unmount()?;
        self.mount()
    }

    fn mount(&self) -> Result<(), Violation> {
        call(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.at])).map(drop)
    }

    fn unmount(&self) -> Result<(), Violation> {
        for tries in 1.. {
            match sys::detach(&self.at, false) {
                Err(e) if e.kind() == io::ErrorKind::ResourceBusy && tries < UNMOUNT_TRIES => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                Err(e) => return Err(failed(format!("cannot unmount {}: {e}", self.at.display()))),
                Ok(()) => break,
            }
        }
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily: a child may still be on its way out. Not mounted is as good.
        drop(sys::detach(&self.at, true));
        drop(fs::remove_file(&self.image));
    }
}

/// Gives this thread its own mount namespace, and checks that the tools for a volume exist.
fn find_tools(kind: FileSystem) -> Result<(), Violation> {
    sys::own_namespace().map_err(|e| failed(format!("cannot create a mount namespace: {e}")))?;
    let device = call(Command::new("losetup").arg("--find"))?;
    let device = device.trim_end();
    File::open(device).map_err(|e| failed(format!("{device}: {e}")))?;
    call(Command::new(kind.mkfs()[0]).arg("-V")).map(drop)
}

/// Runs a program to its end; returns what it printed.
fn call(command: &mut Command) -> Result<String, Violation> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|e| failed(format!("{program}: {e}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(failed(format!("{program}: {}: {}", output.status, words.trim())))
}
