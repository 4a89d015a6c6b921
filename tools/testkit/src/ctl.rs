//! Runs the real `beachctl`, and [`Beachd`], a single node to run it against.

use crate::{Daemon, beachctl_program, beachd_program, program, reserve_address};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// What a program printed, and its exit code.
#[derive(Debug)]
pub struct Ran {
    /// `None` if a signal ended it.
    pub code: Option<i32>,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Ran {
    /// The standard output of a run that succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Asserts the exit code, and a part of the standard error.
    #[track_caller]
    pub fn fails(&self, code: i32, part: &str) {
        assert!(self.code == Some(code) && self.stderr.contains(part), "{self:?}");
    }
}

/// Runs `beachctl` with exactly these arguments and this input.
pub fn beachctl(args: &[&str], input: &[u8]) -> Ran {
    run(beachctl_program(), args, input)
}

/// The same for a subcommand of `beachd` that ends by itself.
pub fn beachd(args: &[&str], input: &[u8]) -> Ran {
    run(beachd_program(), args, input)
}

fn run(path: &Path, args: &[&str], input: &[u8]) -> Ran {
    let mut child = program(path)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_vec();
    let writer = std::thread::spawn(move || {
        // It need not read its input to the end.
        drop(stdin.write_all(&input));
    });
    let output = child.wait_with_output().expect("it ends");
    writer.join().expect("writer");
    Ran {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// A single node that keeps its directory and its client port across restarts.
pub struct Beachd {
    daemon: Option<Daemon>,
    directory: TempDir,
    settings: Vec<String>,
    /// Where clients connect.
    pub listen: String,
}

impl Beachd {
    /// Starts a daemon over an empty directory and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// The log of the running daemon.
    pub fn log(&self) -> String {
        self.daemon.as_ref().map_or_else(String::new, Daemon::log)
    }

    /// As [`Beachd::start`], with more options.
    pub fn start_with(settings: &[&str]) -> Self {
        let mut daemon = Self {
            daemon: None,
            directory: tempfile::tempdir().expect("a temporary directory"),
            settings: settings.iter().map(|s| (*s).to_owned()).collect(),
            listen: reserve_address().to_string(),
        };
        daemon.restart();
        daemon
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// A directory for the test's own files; removed with the daemon's.
    pub fn scratch(&self) -> &Path {
        self.directory.path()
    }

    /// As [`Beachd::restart`], with other options.
    pub fn restart_with(&mut self, settings: &[&str]) {
        self.settings = settings.iter().map(|s| (*s).to_owned()).collect();
        self.restart();
    }

    /// Starts it again over its data and on its client port.
    pub fn restart(&mut self) {
        assert!(self.daemon.is_none(), "it is running");
        let mut args = vec!["--listen", &self.listen];
        args.extend(self.settings.iter().map(String::as_str));
        self.daemon = Some(Daemon::start(&self.data(), &args));
    }

    /// SIGKILL, as a crash of the process; waits until it is gone.
    pub fn kill(&mut self) {
        self.daemon.take().expect("it is running").kill();
    }

    /// SIGTERM; returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.daemon.take().expect("it is running").terminate().0.code()
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        self.daemon.as_ref().expect("it is running").signal(name);
    }

    /// See [`Daemon::wait_for_time_mark`].
    pub fn wait_for_time_mark(&self) {
        self.daemon.as_ref().expect("it is running").wait_for_time_mark();
    }

    /// Runs `beachctl` against it.
    pub fn ctl(&self, args: &[&str]) -> Ran {
        self.ctl_with(args, b"")
    }

    /// As [`Beachd::ctl`], with input.
    pub fn ctl_with(&self, args: &[&str], input: &[u8]) -> Ran {
        // People have two seconds, which is little for a busy machine's disk.
        let patient: &[&str] =
            if args.contains(&"--timeout") { &[] } else { &["--timeout", "20s"] };
        beachctl(&[&["--endpoints", &self.listen][..], patient, args].concat(), input)
    }

    /// Starts `beachctl` against it and leaves it running.
    pub fn ctl_spawn(&self, args: &[&str]) -> Child {
        program(beachctl_program())
            .args(["--endpoints", &self.listen])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("beachctl starts")
    }
}
