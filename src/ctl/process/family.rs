//! [`Family`]: finds the processes of a command, even if they have left its process group.
//!
//! A process belongs to the family if it is in the group, has inherited the family's variable, or
//! descends from such a process. Without Linux's `/proc`, no process is found.
#![allow(clippy::disallowed_methods, reason = "a tool reads the list of processes")]

use beachdb_env::Random;
use beachdb_env::os::OsRandom;
use nix::unistd::Pid;
use std::fs;

/// The processes of one command.
#[derive(Clone, Copy)]
pub(super) struct Family {
    mark: u64,
}

/// A process that has not ended.
pub(super) struct Process {
    pub pid: Pid,
    parent: Pid,
    pub group: Pid,
}

impl Family {
    pub fn new() -> Self {
        Self { mark: OsRandom::new().next_u64() }
    }

    /// The variable that the command must get. Its name is unique, because locks can be nested.
    pub fn variable(self) -> (String, &'static str) {
        (format!("BEACH_JOB_{:016X}", self.mark), "1")
    }

    /// The members that are outside the command's `group`.
    pub fn outside(self, group: Pid) -> Vec<Pid> {
        let (name, value) = self.variable();
        let entry = format!("{name}={value}");
        let is_marked = |process: &Process| {
            let variables = fs::read(format!("/proc/{}/environ", process.pid)).unwrap_or_default();
            variables.split(|byte| *byte == 0).any(|variable| variable == entry.as_bytes())
        };
        let all = processes().unwrap_or_default().into_iter();
        let (mut members, mut others): (Vec<_>, Vec<_>) =
            all.partition(|process| process.group == group || is_marked(process));

        let mut next = 0;
        while let Some(parent) = members.get(next).map(|member| member.pid) {
            members.extend(others.extract_if(.., |process| process.parent == parent));
            next += 1;
        }
        members.iter().filter(|member| member.group != group).map(|member| member.pid).collect()
    }
}

/// All processes, without the zombies. `None` if the system does not list them.
pub(super) fn processes() -> Option<Vec<Process>> {
    // The file system may belong to another namespace, whose numbers mean other processes.
    if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let read = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name of the program is in parentheses, and may contain any character.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let mut number = || Some(Pid::from_raw(fields.next()?.parse().ok()?));
        Some(Process { pid, parent: number()?, group: number()? })
    };
    Some(fs::read_dir("/proc").ok()?.flatten().filter_map(read).collect())
}
