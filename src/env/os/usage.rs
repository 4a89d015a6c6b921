//! The resource usage of this process, for metrics and limits.

use super::{OsDisk, platform};
use crate::memory::{charged_group, socket_bytes};
use nix::sys::resource::{Resource, getrlimit};
use nix::time::ClockId;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The current resource usage. A field is `None` if the system does not report it.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Usage {
    /// User and system processor time since the process started.
    pub cpu: Option<Duration>,
    /// Resident memory.
    pub resident_bytes: Option<u64>,
    /// Open file descriptors. Linux 6.2 and newer report the count directly; listing 10,000 of them
    /// would take milliseconds.
    pub open_files: Option<u64>,
    /// The open-file limit.
    pub max_open_files: Option<u64>,
}

/// Asks the system; takes some microseconds.
#[must_use]
pub fn usage() -> Usage {
    Usage {
        cpu: ClockId::CLOCK_PROCESS_CPUTIME_ID.now().ok().map(Duration::from),
        resident_bytes: platform::memory_bytes().map(|[_, resident, _]| resident),
        open_files: std::fs::metadata("/proc/self/fd").ok().map(|dir| dir.len()).filter(|n| *n > 0),
        max_open_files: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
    }
}

/// The virtual memory of the process.
#[must_use]
pub fn virtual_bytes() -> Option<u64> {
    platform::memory_bytes().map(|[all, ..]| all)
}

/// The memory of the process that the kernel cannot reclaim.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UsedMemory {
    /// The resident pages that belong to no file.
    pub heap_bytes: u64,
    /// The queues of the sockets, if they count against the limit of its cgroup.
    pub socket_bytes: Option<u64>,
}

/// Asks the system; takes tens of microseconds.
#[must_use]
pub fn used_memory() -> Option<UsedMemory> {
    static GROUP: LazyLock<Option<PathBuf>> = LazyLock::new(|| charged_group(&OsDisk::new()));
    let [_, resident, files] = platform::memory_bytes()?;
    let socket_bytes = GROUP.as_ref().and_then(|group| socket_bytes(&OsDisk::new(), group));
    Some(UsedMemory { heap_bytes: resident.saturating_sub(files), socket_bytes })
}

/// The time since 1970. For display and for the expiry of logins, never for state.
#[must_use]
pub fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The random id that the system chose at boot, if it has one. Processes with the same id run on
/// the same machine, even in different containers.
#[must_use]
pub fn boot_id() -> Option<String> {
    platform::boot_id()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_something() {
        let before = usage();
        let file = std::fs::File::open("/dev/null").unwrap();
        let after = usage();
        assert!(before.cpu > Some(Duration::ZERO) && after.cpu >= before.cpu, "{after:?}");
        assert!(after.resident_bytes > Some(1 << 20), "{after:?}");
        assert!(used_memory().is_some_and(|used| used.heap_bytes > 0));
        assert!(after.max_open_files >= after.open_files, "{after:?}");
        drop(file);
        assert_eq!(boot_id().map(|id| id.len()), Some(36), "a UUID");
        assert!(wall_clock() > Duration::from_secs(1_700_000_000));
    }
}
