//! Finds the process of a server on this machine: its command line, the file system of its data,
//! its processor time, and its memory. This works for any server whose process this user may
//! inspect. Otherwise the values are missing in the report.
#![expect(clippy::disallowed_methods, reason = "looks into /proc")]

use crate::environment::filesystem_of;
use beachdb_base::hash::key_hash;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";
/// Smaller descriptors are the standard streams.
const FIRST_OWN_DESCRIPTOR: u32 = 3;

/// The process of a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerProcess {
    proc_dir: PathBuf,
    /// Its command line.
    pub command: String,
    /// Type and device of the file system on which it has files open.
    pub filesystem: Option<String>,
}

impl ServerProcess {
    /// The process that listens at `endpoint`, if it runs on this machine and this user may inspect
    /// it.
    #[must_use]
    pub fn listening_at(endpoint: SocketAddr) -> Option<Self> {
        let socket = listening_socket(endpoint)?;
        let processes = std::fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        let proc_dir = processes.into_iter().find(|dir| {
            is_process(dir) && descriptors(dir).any(|(_, target)| target == Path::new(&socket))
        })?;
        let command = std::fs::read(proc_dir.join("cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command).trim_end_matches('\0').replace('\0', " ");
        let filesystem = descriptors(&proc_dir)
            .filter(|(number, _)| *number >= FIRST_OWN_DESCRIPTOR)
            .find(|(_, target)| target.is_absolute() && target.is_file())
            .and_then(|(_, file)| filesystem_of(&file));
        Some(Self { proc_dir, command: command.trim().to_owned(), filesystem })
    }

    /// The program that it runs, for [`build_of`]. It stays the same even if the file is replaced
    /// or the process ends.
    #[must_use]
    pub fn program(&self) -> Option<File> {
        File::open(self.proc_dir.join("exe")).ok()
    }

    /// Processor time of all its threads in nanoseconds, in steps of 10 ms; `None` if the process
    /// has ended.
    #[must_use]
    pub fn cpu_ns(&self) -> Option<u64> {
        let stat = std::fs::read_to_string(self.proc_dir.join("stat")).ok()?;
        cpu_ticks(&stat).map(|ticks| ticks * 10_000_000)
    }

    /// Its highest resident memory; `None` if the process has ended.
    #[must_use]
    pub fn peak_memory_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string(self.proc_dir.join("status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        line.split_ascii_whitespace().next()?.parse::<u64>().ok().map(|kib| kib << 10)
    }
}

/// Identifies a build of a program: the XXH3 of its file, as `xxhsum -H3` prints it.
#[must_use]
pub fn build_of(mut program: &File) -> Option<String> {
    let mut bytes = Vec::new();
    program.read_to_end(&mut bytes).ok()?;
    Some(format!("{:016x}", key_hash(&bytes)))
}

fn is_process(dir: &Path) -> bool {
    dir.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.parse::<u32>().is_ok())
}

/// The open files of a process, by descriptor; empty if this user may not inspect the process.
fn descriptors(proc_dir: &Path) -> impl Iterator<Item = (u32, PathBuf)> {
    let entries = std::fs::read_dir(proc_dir.join("fd")).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((number, std::fs::read_link(entry.path()).ok()?))
    })
}

/// User and kernel time: fields 14 and 15. Field 2 is a name in parentheses, which may contain any
/// characters.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, behind_name) = stat.rsplit_once(')')?;
    let mut fields = behind_name.split_ascii_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// The listening socket of an endpoint, as the descriptors of its process name it.
fn listening_socket(endpoint: SocketAddr) -> Option<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let text = tables.map(|table| std::fs::read_to_string(table).unwrap_or_default());
    let mut lines = text.iter().flat_map(|table| table.lines());
    lines.find_map(|line| socket_in(line, endpoint))
}

fn socket_in(line: &str, endpoint: SocketAddr) -> Option<String> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let (Some(local), Some(&LISTENING), Some(inode)) =
        (fields.get(1), fields.get(3), fields.get(9))
    else {
        return None;
    };
    let local = address(local)?;
    // Another machine's port of the same number is not this one's.
    let serves = local == endpoint
        || local.port() == endpoint.port()
            && local.ip().is_unspecified()
            && endpoint.ip().is_loopback();
    serves.then(|| format!("socket:[{inode}]"))
}

/// `0100007F:1CE8` is 127.0.0.1:7400: words of 32 bits in the byte order of this machine.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |i: usize| {
        let digits = ip.get(8 * i..8 * i + 8)?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_ne_bytes)
    };
    let ip = match ip.len() {
        8 => IpAddr::V4(Ipv4Addr::from(word(0)?)),
        _ => {
            let octets = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
            IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(octets).ok()?))
        }
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn the_process_behind_a_port_is_found_with_its_command_and_cost() {
        for ip in ["127.0.0.1:0", "0.0.0.0:0"] {
            let listener = TcpListener::bind(ip).unwrap();
            let port = listener.local_addr().unwrap().port();
            let endpoint = SocketAddr::from(([127, 0, 0, 1], port));
            let found = ServerProcess::listening_at(endpoint).expect("this process listens there");
            assert!(found.command.contains("beach_loadgen"), "{found:?}");
            assert!(found.cpu_ns().is_some() && found.peak_memory_bytes() > Some(1 << 20));
            let program = found.program().unwrap();
            let own = std::env::current_exe().unwrap();
            let own = format!("{:016x}", key_hash(&std::fs::read(own).unwrap()));
            assert_eq!(build_of(&program), Some(own));
            let elsewhere = SocketAddr::from(([192, 0, 2, 1], port));
            assert_eq!(ServerProcess::listening_at(elsewhere), None, "another machine's port");
        }
    }

    #[test]
    fn addresses_of_both_families_are_read() {
        let read = |text| address(text).unwrap().to_string();
        assert_eq!(read("0100007F:1CE8"), "127.0.0.1:7400");
        assert_eq!(read("00000000000000000000000001000000:0050"), "[::1]:80");
        assert_eq!((address("0100007F"), address("01:1CE8"), address("")), (None, None, None));
    }

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let stat = "77 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 120 30 0 0 20";
        assert_eq!(cpu_ticks(stat), Some(150));
        assert_eq!(cpu_ticks("77 (cut) S 1"), None);
    }
}
