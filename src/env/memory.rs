//! How much memory there is for this process: that of the machine, or less in a container.

use super::{Disk, OpenMode};
use std::path::{Path, PathBuf};

/// The most that is read from a file. The files in question have only a few lines.
const MAX_FILE_BYTES: usize = 64 << 10;

/// The bytes of memory that this process may use: the machine's memory, or the smallest limit of
/// its cgroup and the cgroups above it. `memory.high` counts as a limit: above it the kernel does
/// not kill the process but reclaims memory until the process makes no progress. `None` if the
/// system does not report it, like the simulated one.
#[must_use]
pub fn memory_limit(disk: &dyn Disk) -> Option<u64> {
    let groups = read(disk, Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().flat_map(limit_files).filter_map(|file| read_limit(disk, &file));
    machine_bytes(disk).into_iter().chain(limits).min()
}

/// The directory of the cgroup that is charged for the sockets of this process, if a memory limit
/// applies. Version 1 does not charge sockets, and a group without a limit may hold many programs.
pub(crate) fn charged_group(disk: &dyn Disk) -> Option<PathBuf> {
    let groups = read(disk, Path::new("/proc/self/cgroup"))?;
    let files = limit_files(groups.lines().find(|line| line.starts_with("0::"))?);
    files.iter().find_map(|file| read_limit(disk, file))?;
    let mut dirs = files.iter().filter_map(|file| file.parent());
    dirs.find(|dir| socket_bytes(disk, dir).is_some()).map(Path::to_owned)
}

/// The memory in the queues of a cgroup's sockets.
pub(crate) fn socket_bytes(disk: &dyn Disk, group: &Path) -> Option<u64> {
    let text = read(disk, &group.join("memory.stat"))?;
    text.lines().find_map(|line| line.strip_prefix("sock "))?.parse().ok()
}

fn machine_bytes(disk: &dyn Disk) -> Option<u64> {
    let text = read(disk, Path::new("/proc/meminfo"))?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}

/// The files with the limits of a cgroup and of those above it. `line` is one of
/// `/proc/self/cgroup`: `4:memory:/docker/7f` in version 1, `0::/pod/7f` in version 2.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { return Vec::new() };
    let (root, files) = if controllers.is_empty() {
        ("/sys/fs/cgroup", ["memory.max", "memory.high"].as_slice())
    } else if controllers.split(',').any(|controller| controller == "memory") {
        ("/sys/fs/cgroup/memory", ["memory.limit_in_bytes", "memory.stat"].as_slice())
    } else {
        return Vec::new();
    };
    // A container may see its own group at the root, and the path that it has outside.
    let group = Path::new(root).join(path.trim_start_matches('/'));
    let above = group.ancestors().take_while(|group| group.starts_with(root));
    above.flat_map(|group| files.iter().map(move |file| group.join(file))).collect()
}

/// Without a limit, version 2 reports `max`, and version 1 a huge number.
fn read_limit(disk: &dyn Disk, file: &Path) -> Option<u64> {
    let text = read(disk, file)?;
    // Version 1 also reports the limits of the groups above, which a container cannot see.
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(&text).trim().parse().ok()
}

fn read(disk: &dyn Disk, path: &Path) -> Option<String> {
    // These files report a length of 0, so read into a buffer of fixed size.
    let mut bytes = vec![0; MAX_FILE_BYTES];
    let len = disk.open(path, OpenMode::Read).ok()?.read_at(0, &mut bytes).ok()?;
    bytes.truncate(len);
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim;

    #[test]
    fn the_smallest_limit_above_the_process_counts_in_both_versions_of_cgroups() {
        const MIB: u64 = 1 << 20;
        let disk = sim::env(1).1.disk;
        assert_eq!(memory_limit(&disk), None, "the simulated machine does not say");
        disk.write_file("/proc/meminfo", b"MemTotal:        1048576 kB\nMemFree:  7 kB\n");
        assert_eq!(memory_limit(&disk), Some(1024 * MIB));

        disk.write_file("/proc/self/cgroup", b"0::/pods/7f\n");
        disk.write_file("/sys/fs/cgroup/pods/7f/memory.max", b"max\n");
        assert_eq!(memory_limit(&disk), Some(1024 * MIB));
        disk.write_file("/sys/fs/cgroup/pods/memory.max", b"268435456\n");
        assert_eq!(memory_limit(&disk), Some(256 * MIB));
        disk.write_file("/sys/fs/cgroup/pods/7f/memory.high", b"201326592\n");
        assert_eq!(memory_limit(&disk), Some(192 * MIB), "MemoryHigh= of systemd");

        disk.write_file("/proc/self/cgroup", b"5:cpu,cpuacct:/\n4:memory:/docker/7f\n0::/\n");
        let limit = Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes");
        disk.write_file(limit, b"9223372036854771712\n");
        assert_eq!(memory_limit(&disk), Some(1024 * MIB));
        disk.write_file(limit, b"134217728\n");
        assert_eq!(memory_limit(&disk), Some(128 * MIB));
        let stat = b"cache 0\nhierarchical_memory_limit 67108864\ntotal_rss 0\n";
        disk.write_file("/sys/fs/cgroup/memory/memory.stat", stat);
        assert_eq!(memory_limit(&disk), Some(64 * MIB), "a hidden parent");
    }

    #[test]
    fn sockets_count_only_in_a_limited_group_of_version_2() {
        let disk = sim::env(1).1.disk;
        let write = |name: &str, text: &str| {
            disk.write_file(format!("/sys/fs/cgroup/{name}"), text.as_bytes());
        };
        let bytes = |groups: &str| {
            disk.write_file("/proc/self/cgroup", groups.as_bytes());
            socket_bytes(&disk, &charged_group(&disk)?)
        };
        write("memory.stat", "anon 1\nsock 2\n");
        write("pod/memory.stat", "anon 3\nsock 4\nsock_throttled 5\n");
        write("pod/memory.max", "max\n");
        assert_eq!(["0::/pod\n", "0::/\n"].map(bytes), [None; 2]);

        write("pod/memory.high", "134217728\n");
        assert_eq!(bytes("0::/pod\n"), Some(4));

        write("pod/memory.high", "max\n");
        write("memory.max", "134217728\n");
        let groups = ["0::/pod\n", "0::/outside\n", "4:memory:/pod\n"];
        assert_eq!(groups.map(bytes), [Some(4), Some(2), None]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_machine_has_some() {
        assert!(memory_limit(&crate::os::OsDisk::new()) > Some(16 << 20));
    }
}
