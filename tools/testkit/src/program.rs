//! [`program`]: one of our programs, which meets nothing of the user's by a default.

use std::ffi::OsStr;
use std::process::Command;

/// Starts `path` without the settings in the user's environment, and in a directory that only tests
/// write to: `./beachd-data` is not the user's there.
pub fn program(path: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(path);
    let ours = ["BEACHD_", "BEACHCTL_"];
    for (name, _) in std::env::vars_os() {
        if ours.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // The prompt of beachctl saves its history there.
    command.env("XDG_STATE_HOME", env!("CARGO_TARGET_TMPDIR"));
    command.current_dir(env!("CARGO_TARGET_TMPDIR"));
    command
}
