//! Where our programs are, and how they start without the user's settings and files.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::LazyLock;

/// The directory of this build's programs, such as `target/debug`. Tests are below its `build`.
static BUILT: LazyLock<PathBuf> = LazyLock::new(|| {
    let test = std::env::current_exe().expect("the path of this program");
    let build = test.ancestors().find(|dir| dir.ends_with("build"));
    build.and_then(Path::parent).expect("a test is below the target directory").to_owned()
});

/// A program of the package `beachdb`. Cargo builds it for the tests of that package.
fn built(name: &str) -> PathBuf {
    let program = BUILT.join(name);
    assert!(program.is_file(), "{} is missing: run cargo build first", program.display());
    program
}

/// The `beachd` to test: `$BEACHD_BIN`, or else that of this build.
pub fn beachd_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("BEACHD_BIN").map_or_else(|| built("beachd"), PathBuf::from)
    });
    &PROGRAM
}

/// The `beachctl` of this build.
pub fn beachctl_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| built("beachctl"));
    &PROGRAM
}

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
    let scratch = BUILT.with_file_name("tmp");
    std::fs::create_dir_all(&scratch).expect("a directory below the target directory");
    // The prompt of beachctl saves its history there.
    command.env("XDG_STATE_HOME", &scratch);
    command.current_dir(&scratch);
    command
}

/// Sends a signal to a child that has not been waited for, so that its pid is still its own.
pub fn signal(child: &Child, number: i32) {
    let pid = i32::try_from(child.id()).expect("a pid");
    kill(Pid::from_raw(pid), Signal::try_from(number).expect("a signal")).unwrap();
}
