//! [`Strace`]: system calls of a daemon that fail, take long, or are its last ones.

use crate::{Ability, Lack, wait_until};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// `strace` on a running process; it lets go of it when this is dropped.
pub struct Strace {
    child: Child,
    /// What it wrote.
    log: PathBuf,
}

impl Strace {
    /// Does `what` to these `calls` of a process, and of `files` only, if there are any:
    /// `error=EIO`, `delay_enter=300000` (microseconds), … `Err` says why it cannot be done here.
    pub fn inject(pid: u32, calls: &str, what: &str, files: &[PathBuf]) -> Result<Self, Lack> {
        let log = std::env::temp_dir().join(format!("beachd-{pid}-{}.strace", super::unique()));
        let mut strace = Command::new("strace");
        strace.args(["-f", "-q", "-y", "-e", &format!("trace={calls}")]);
        strace.args(["-e", &format!("inject={calls}:{what}"), "-p", &pid.to_string()]);
        strace.args(files.iter().flat_map(|file| ["-P".as_ref(), file.as_os_str()]));
        let child = strace
            .arg("-o")
            .arg(&log)
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| Ability::Package("strace").lacking(e))?;
        let mut strace = Self { child, log };

        let mut has_ended = false;
        wait_until("the start of strace", || {
            has_ended = strace.child.try_wait().expect("our child").is_some();
            has_ended || traces_all(pid)
        });
        if has_ended {
            let mut why = String::new();
            let stderr = strace.child.stderr.take().expect("piped");
            drop(BufReader::new(stderr).read_line(&mut why));
            return Err(Ability::Ptrace.lacking(why.trim_end()));
        }
        Ok(strace)
    }

    /// Whether the process has entered one of the calls, which need not have returned.
    pub fn has_entered(&self) -> bool {
        fs::read_to_string(&self.log).is_ok_and(|log| log.contains('('))
    }

    /// The calls so far to which it did it, with the paths of their files.
    pub fn injected(&self) -> Vec<String> {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.lines().filter(|line| line.contains("(INJECTED")).map(str::to_owned).collect()
    }

    /// Kills `strace` after the traced process was killed. A drop would hang in the detach.
    pub fn kill(mut self) {
        drop(self.child.kill());
    }
}

/// Whether somebody traces every thread of a process.
fn traces_all(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let mut states = threads.map_while(Result::ok).map(|thread| {
        let text = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        text.lines().any(|l| l.strip_prefix("TracerPid:").is_some_and(|pid| pid.trim() != "0"))
    });
    states.all(|traced| traced)
}

impl Drop for Strace {
    fn drop(&mut self) {
        // SIGTERM: it lets go of the threads before it ends.
        let pid = self.child.id().to_string();
        drop(Command::new("kill").args(["-s", "TERM", &pid]).status());
        drop(self.child.wait());
        drop(fs::remove_file(&self.log));
    }
}

/// What runs a program that is killed in the `nth` of these calls of any of its threads. The
/// program has the process id of the child.
pub fn killed_at(calls: &str, nth: u32) -> Vec<String> {
    let (trace, inject) =
        (format!("trace={calls}"), format!("inject={calls}:signal=KILL:when={nth}"));
    let strace = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", &trace, "-e", &inject];
    strace.map(str::to_owned).to_vec()
}

/// Checks that a process can be started under `strace`.
pub fn probe() -> Result<(), Lack> {
    let tried = Command::new("strace").args(["-qq", "-o", "/dev/null", "true"]).output();
    match tried {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            Err(Ability::Ptrace.lacking(String::from_utf8_lossy(&output.stderr).trim_end()))
        }
        Err(e) => Err(Ability::Package("strace").lacking(e)),
    }
}
