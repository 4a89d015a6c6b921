//! [`MemoryCgroup`]: a memory cgroup for one daemon, which the kernel kills when it needs more.

use crate::{Ability, Lack, happens_within};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

/// Files of a cgroup: the most memory, what keeps it from swapping, and how many processes were
/// killed.
type Files = [&'static str; 3];
const VERSION_1: Files = ["memory.limit_in_bytes", "memory.swappiness", "memory.oom_control"];
const VERSION_2: Files = ["memory.max", "memory.swap.max", "memory.events"];

/// Who is in it has to end before it is dropped: then it is removed.
pub struct MemoryCgroup {
    at: PathBuf,
    files: Files,
}

impl MemoryCgroup {
    /// Makes one, as near to that of this process as can be; `Err` says why there can be none.
    pub fn new(bytes: u64) -> Result<Self, Lack> {
        let own = fs::read_to_string("/proc/self/cgroup")
            .map_err(|e| Ability::MemoryCgroups.lacking(e))?;
        let (root, path, files) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => ("/sys/fs/cgroup/memory", path, VERSION_1),
            None => ("/sys/fs/cgroup", own.trim_end().trim_start_matches("0::"), VERSION_2),
        };
        let own = Path::new(root).join(path.trim_start_matches('/'));
        let mut why = String::new();
        // Version 2 sets no limits below a cgroup that has processes itself, and a container may
        // have its own at the root.
        for parent in own.ancestors().take_while(|at| at.starts_with(root)) {
            let name = format!("beachd-{}-{}", std::process::id(), super::unique());
            let group = Self { at: parent.join(name), files };
            match group.make(bytes) {
                Ok(()) => return Ok(group),
                Err(e) => why = format!("no memory cgroup in {}: {e}", parent.display()),
            }
        }
        Err(Ability::MemoryCgroups.lacking(why))
    }

    fn make(&self, bytes: u64) -> io::Result<()> {
        fs::create_dir(&self.at)?;
        if self.killed().is_none() {
            return Err(io::Error::other("memory is not limited there"));
        }
        fs::write(self.at.join(self.files[0]), bytes.to_string())?;
        // There may be no swap.
        drop(fs::write(self.at.join(self.files[1]), "0"));
        // Who may make one may not always move a process there.
        let [shell, wrap @ ..] = self.wrap();
        let moved = Command::new(shell).args(wrap).arg("true").output()?;
        if moved.status.success() {
            return Ok(());
        }
        Err(io::Error::other(String::from_utf8_lossy(&moved.stderr).into_owned()))
    }

    /// What runs a program in it, under the process id of the child.
    pub fn wrap(&self) -> [String; 4] {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, &self.at.display().to_string()].map(str::to_owned)
    }

    /// How many processes the kernel has killed for want of memory.
    pub fn killed(&self) -> Option<u32> {
        let events = fs::read_to_string(self.at.join(self.files[2])).ok()?;
        events.lines().find_map(|line| line.strip_prefix("oom_kill "))?.parse().ok()
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // Who has ended may be in it for a moment more.
        let is_busy = |e: io::Error| e.kind() == io::ErrorKind::ResourceBusy;
        happens_within(Duration::from_secs(1), &mut || {
            !fs::remove_dir(&self.at).is_err_and(is_busy)
        });
    }
}
