//! [`Archiver`]: a running `beachctl backup --follow`.

use crate::{beachctl_program, files, program, signal, wait_until};
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use tempfile::NamedTempFile;

/// The process is killed when this is dropped.
pub struct Archiver {
    child: Child,
    dir: PathBuf,
    output: NamedTempFile,
}

impl Archiver {
    /// Starts it with further `args`, and waits until `dir` has a base.
    pub fn start(endpoints: &[impl AsRef<str>], dir: &Path, args: &[&str]) -> Self {
        let output = NamedTempFile::new().expect("a temporary file");
        let endpoints = endpoints.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(",");
        let child = program(beachctl_program())
            .args(["--endpoints", &endpoints, "--timeout", "20s", "backup", "--follow"])
            .arg(dir)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output.reopen().expect("it exists"))
            .spawn()
            .expect("beachctl starts");

        let mut archiver = Self { child, dir: dir.into(), output };
        wait_until("the first base", || {
            let has_ended = archiver.child.try_wait().expect("a child").is_some();
            assert!(!has_ended, "{}", archiver.log());
            archiver.log().contains("archiving the cluster") && !archiver.files("backup").is_empty()
        });
        archiver
    }

    /// Its standard error so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.output.path()).expect("text")
    }

    /// The files of all uids with this extension, in order.
    pub fn files(&self, extension: &str) -> Vec<PathBuf> {
        let mut files = files(&self.dir);
        files.retain(|path| path.extension().is_some_and(|it| it == extension));
        files
    }

    /// Waits until it ends by itself, and returns its exit code.
    pub fn wait(&mut self) -> Option<i32> {
        wait_until("the archiver's end", || self.child.try_wait().expect("a child").is_some());
        self.child.wait().expect("a child").code()
    }

    /// Ends it with SIGTERM, so that it writes a last piece. Returns its directory.
    pub fn stop(mut self) -> String {
        signal(&self.child, Signal::SIGTERM as i32);
        assert_eq!(self.wait(), Some(0), "{}", self.log());
        self.dir.to_str().expect("UTF-8").into()
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
