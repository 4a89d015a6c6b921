//! Resource limits of this process.

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use std::io;

/// Raises the soft limit on open files to the hard limit. Each connection needs a descriptor, and
/// the soft limit is only 1,024 on many systems.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(RLIMIT_NOFILE)?;
    let highest = beachdb_env::os::platform::highest_open_file_limit(hard);
    Ok(setrlimit(RLIMIT_NOFILE, highest, hard)?)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_of_open_files_is_the_hard_one_afterwards() {
        raise_descriptor_limit().unwrap();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        let fields: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(fields[3], fields[4], "{line}");
    }
}
