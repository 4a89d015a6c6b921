//! [`Cost`]: what some work has cost, and how it is measured on Linux.

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::stat::{major, minor, stat};
use nix::sys::time::TimeValLike;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use std::path::Path;
use std::time::{Duration, Instant};

/// Processes are idle if they use less than this share of a core during [`IDLE_WINDOW`].
const IDLE_SHARE: f64 = 0.05;
const IDLE_WINDOW: Duration = Duration::from_millis(25);
const MAX_SETTLING: Duration = Duration::from_secs(10);

/// CPU times and bytes include the background work that follows the last reply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub server_seconds: f64,
    /// The CPU time of this program and of the commands that it has run.
    pub client_seconds: f64,
    pub wall_seconds: f64,
    /// The cache flushes of the whole disk. A sync causes one or two.
    pub syncs: f64,
    pub bytes: f64,
}

/// Measures `work` on the servers, whose data is in `dir`.
pub fn measure(servers: &[Pid], dir: &Path, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
    settle(servers)?;
    let before = totals(servers, dir)?;
    let began = Instant::now();
    work()?;
    let wall_seconds = began.elapsed().as_secs_f64();

    settle(servers)?;
    let after = totals(servers, dir)?;
    Ok(Cost {
        server_seconds: after.server_seconds - before.server_seconds,
        client_seconds: after.client_seconds - before.client_seconds,
        wall_seconds,
        syncs: after.syncs - before.syncs,
        bytes: after.bytes - before.bytes,
    })
}

/// Waits until the background work has ended. That of a `Db` runs in this process.
fn settle(servers: &[Pid]) -> Result<()> {
    let all = [servers, &[Pid::this()]].concat();
    let began = Instant::now();
    while began.elapsed() < MAX_SETTLING {
        let before = cpu_seconds(&all)?;
        std::thread::sleep(IDLE_WINDOW);
        if cpu_seconds(&all)? - before < IDLE_SHARE * IDLE_WINDOW.as_secs_f64() {
            break;
        }
    }
    Ok(())
}

fn totals(servers: &[Pid], dir: &Path) -> Result<Cost> {
    let commands = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let command_micros = (commands.user_time() + commands.system_time()).num_microseconds();
    Ok(Cost {
        server_seconds: cpu_seconds(servers)?,
        client_seconds: cpu_seconds(&[Pid::this()])? + command_micros as f64 / 1e6,
        wall_seconds: 0.0,
        syncs: disk_flushes(dir).unwrap_or(f64::NAN),
        bytes: servers.iter().chain([&Pid::this()]).map(written_bytes).sum::<Result<_>>()?,
    })
}

fn cpu_seconds(processes: &[Pid]) -> Result<f64> {
    let of = |pid: &Pid| Ok(Duration::from(clock_getcpuclockid(*pid)?.now()?).as_secs_f64());
    processes.iter().map(of).sum()
}

/// The bytes that a process and its finished children have written to files.
fn written_bytes(pid: &Pid) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let number = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(number.context("the kernel does not count written bytes")?.parse()?)
}

/// Returns `None` if the file system is not on a block device.
fn disk_flushes(dir: &Path) -> Option<f64> {
    const FLUSHES_FIELD: usize = 15;
    let device = stat(dir).ok()?.st_dev;
    let path = Path::new("/sys/dev/block").join(format!("{}:{}", major(device), minor(device)));

    // Only a whole disk counts its flushes.
    let file = if path.join("partition").exists() { "../stat" } else { "stat" };
    let text = std::fs::read_to_string(path.join(file)).ok()?;
    text.split_whitespace().nth(FLUSHES_FIELD)?.parse().ok()
}
