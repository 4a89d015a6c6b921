//! The environment of a measurement: the machine and the program.

use crate::clock;
use serde::Serialize;
use std::path::Path;

/// The machine and the program.
#[derive(Clone, Debug, Serialize)]
pub struct Environment {
    /// The commit that this program was built from, with `-dirty` if the sources of a release build
    /// had changes. `unknown` if the build [names no commit](beachdb_version).
    pub commit: String,
    /// The processor.
    pub cpu: String,
    /// Its cores.
    pub cores: usize,
    /// The kernel's version.
    pub kernel: String,
    /// The file system of the working directory.
    pub filesystem: String,
    /// Memory of the machine.
    pub memory_bytes: u64,
    /// The load average when the report was made. If it is higher than the run explains, the
    /// results are noisy.
    pub load_average: String,
    /// The command line.
    pub command: String,
    /// When the report was made.
    pub unix_seconds: u64,
}

impl Environment {
    /// Reads the current environment.
    #[must_use]
    pub fn read() -> Self {
        let file = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|l| l.starts_with(name)).unwrap_or_default();
            line.split_once(':').map_or("unknown", |(_, v)| v.trim()).to_owned()
        };
        let cpuinfo = file("/proc/cpuinfo");
        let meminfo = field(&file("/proc/meminfo"), "MemTotal");
        let kib: u64 =
            meminfo.split_ascii_whitespace().next().and_then(|n| n.parse().ok()).unwrap_or(0);
        let cores = match cpuinfo.lines().filter(|l| l.starts_with("processor")).count() {
            // macOS has no /proc.
            0 => beachdb_env::os::cores(),
            listed => listed,
        };
        Self {
            commit: beachdb_version::COMMIT.unwrap_or("unknown").to_owned(),
            cpu: field(&cpuinfo, "model name"),
            cores,
            kernel: file("/proc/sys/kernel/osrelease").trim().to_owned(),
            filesystem: std::env::current_dir()
                .ok()
                .and_then(|dir| filesystem_of(&dir))
                .unwrap_or_else(|| "unknown".into()),
            memory_bytes: kib << 10,
            load_average: file("/proc/loadavg").trim().to_owned(),
            command: std::env::args_os()
                .map(|word| word.to_string_lossy().into_owned())
                .collect::<Vec<_>>()
                .join(" "),
            unix_seconds: clock::unix_seconds(),
        }
    }
}

/// Type and device of the mount that holds a path.
#[must_use]
pub fn filesystem_of(path: &Path) -> Option<String> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts
        .lines()
        .filter_map(|line| {
            let (mount, source) = line.split_once(" - ")?;
            let point = mount.split(' ').nth(4)?;
            let mut source = source.split(' ');
            let kind = source.next()?;
            let device = source.next()?;
            path.starts_with(point).then(|| (point.len(), format!("{kind} on {device}")))
        })
        .max_by_key(|(len, _)| *len)
        .map(|(_, text)| text)
}
