//! The one way for a test to pass without running: it names the ability that the machine lacks.
//!
//! `.ci/run` probes the machine by itself, and lists the missing abilities in `BEACH_LACKS`. If
//! that variable is set, a skip for any other ability fails the test. Each skip also adds a line to
//! the file `BEACH_SKIPS`, which the summary of `.ci/run` counts.

use std::fmt;
use std::fs::File;
use std::io::Write;
use std::process::Command;

/// What a test needs from the machine. `.ci/lacks` has a probe for each but [`Ability::Package`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    /// A program or file of this Debian package. CI installs it, so it is never missing there.
    Package(&'static str),
    /// A kernel that mounts btrfs.
    Btrfs,
    /// Capturing packets on the loopback device.
    Capture,
    /// File leases (`F_SETLEASE`) in the temporary directory.
    FileLeases,
    /// A clone with the commits of earlier releases.
    GitHistory,
    /// A kernel that allows io_uring.
    IoUring,
    /// Mounting an image on a loop device.
    LoopDevices,
    /// Creating a cgroup with a memory limit.
    MemoryCgroups,
    /// Mounting a file system in a new mount namespace.
    Mounts,
    /// Creating named network namespaces with TUN devices.
    NetworkNamespaces,
    /// An open-file limit of 12,000.
    OpenFiles,
    /// Running the built programs as the user `nobody`.
    OtherUser,
    /// Attaching `strace` to a running process.
    Ptrace,
    /// Creating a user namespace.
    UserNamespaces,
}

impl Ability {
    /// The error of a function that needs this ability.
    pub fn lacking(self, why: impl fmt::Display) -> Lack {
        Lack { ability: self, why: why.to_string() }
    }
}

/// A missing ability, with the error that revealed it.
#[derive(Debug, PartialEq, Eq)]
pub struct Lack {
    ability: Ability,
    why: String,
}

impl Lack {
    /// Whether a test may skip, given the value of `BEACH_LACKS`.
    fn is_excused(&self, lacks: Option<&str>) -> bool {
        let name = format!("{:?}", self.ability);
        lacks.is_none_or(|lacks| lacks.split_whitespace().any(|lack| lack == name))
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ability {
            Ability::Package(name) => write!(f, "needs the Debian package {name} ({})", self.why),
            ability => write!(f, "needs {ability:?} ({})", self.why),
        }
    }
}

impl From<Lack> for String {
    fn from(lack: Lack) -> Self {
        lack.to_string()
    }
}

/// Reports that the current test cannot run here. The caller then returns.
#[track_caller]
pub fn skip(ability: Ability, why: impl fmt::Display) {
    or_skip::<()>(Err(ability.lacking(why)));
}

/// Returns the value, or reports that the current test cannot run here.
#[track_caller]
pub fn or_skip<T>(result: Result<T, Lack>) -> Option<T> {
    let lack = match result {
        Ok(value) => return Some(value),
        Err(lack) => lack,
    };
    let lacks = std::env::var("BEACH_LACKS").ok();
    assert!(lack.is_excused(lacks.as_deref()), "the test {lack}, which BEACH_LACKS does not list");
    let line = format!("SKIPPED {}: {lack}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would hide the output of `eprintln!`, because the test passes.
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is open");
    if let Some(path) = std::env::var_os("BEACH_SKIPS") {
        let file = File::options().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("BEACH_SKIPS is writable");
    }
    None
}

/// Whether `program` is installed. Skips the test if it is not.
#[track_caller]
pub fn has_program(program: &str, package: &'static str) -> bool {
    let ran = Command::new(program).arg("--version").output();
    let lack = |e| Ability::Package(package).lacking(format!("{program}: {e}"));
    or_skip(ran.map_err(lack)).is_some()
}

/// Whether this process runs as root.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

#[test]
fn ci_excuses_only_listed_abilities() {
    let mounts = Ability::Mounts.lacking("denied");
    assert!(mounts.is_excused(None) && mounts.is_excused(Some("Btrfs Mounts")));
    assert!(!mounts.is_excused(Some("")) && !mounts.is_excused(Some("Btrfs")));
    assert!(!Ability::Package("strace").lacking("not found").is_excused(Some("Package strace")));
}
