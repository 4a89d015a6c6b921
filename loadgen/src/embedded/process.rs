//! The storage, memory, and processor time that this process uses, as counted by Linux.
#![expect(clippy::disallowed_methods, reason = "reads /proc and sizes, removes what was made")]

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// The usage of the process so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Bytes read through system calls, cached by the kernel or not.
    pub read: u64,
    /// Bytes of pages that it dirtied or wrote.
    pub written: u64,
    /// Processor time of all threads in user and kernel mode, in microseconds.
    pub cpu_us: u64,
}

impl Usage {
    /// The current usage.
    #[must_use]
    pub fn read() -> Self {
        let text = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
        let field = |name: &str| {
            let line = text.lines().find_map(|l| l.strip_prefix(name));
            line.and_then(|v| v.trim().parse().ok()).unwrap_or(0)
        };
        Self { read: field("rchar:"), written: field("write_bytes:"), cpu_us: cpu_us() }
    }
}

fn cpu_us() -> u64 {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return 0 };
    (usage.user_time() + usage.system_time()).num_microseconds() as u64
}

/// Resident memory now, and its peak since [`forget_peak`] or the start.
#[must_use]
pub fn resident_bytes() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let line = status.lines().find_map(|l| l.strip_prefix(name)).unwrap_or("0");
        line.split_ascii_whitespace().next().and_then(|kib| kib.parse().ok()).unwrap_or(0_u64) << 10
    };
    (field("VmRSS:"), field("VmHWM:"))
}

/// Resets the peak of [`resident_bytes`] to the current value, if the kernel allows it.
pub fn forget_peak() {
    drop(std::fs::write("/proc/self/clear_refs", "5"));
}

/// Syncs all file systems, so that the pending writes of one engine do not slow down the next one.
pub fn sync_disks() {
    nix::unistd::sync();
}

/// Ends the process like a crash: it closes nothing and runs no destructors or exit handlers.
pub fn exit_at_once(code: i32) -> ! {
    signal_hook::low_level::exit(code)
}

/// Bytes allocated to all files under `dir`. Files that are removed at the same time do not count.
pub fn disk_bytes(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        total += match std::fs::symlink_metadata(&path) {
            Ok(m) if m.is_dir() => disk_bytes(&path)?,
            Ok(m) => m.blocks() * 512,
            Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
            Err(e) => return Err(e),
        };
    }
    Ok(total)
}

/// The same, after waiting until the size is stable: an engine may remove obsolete files with a
/// short delay.
pub fn settled_disk_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = disk_bytes(dir)?;
    let mut same = 0;
    for _ in 0..200 {
        std::thread::sleep(Duration::from_millis(10));
        let now = disk_bytes(dir)?;
        same = if now == bytes { same + 1 } else { 0 };
        if same == 10 {
            break;
        }
        bytes = now;
    }
    Ok(bytes)
}

/// Whether `dir` exists and is not empty.
#[must_use]
pub fn is_in_use(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Removes `dir` with its contents, if it exists.
pub fn remove_all(dir: &Path) -> Result<(), String> {
    match std::fs::remove_dir_all(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(format!("removing {}: {e}", dir.display()))
        }
        _ => Ok(()),
    }
}
