//! [`Destination`]: the file of a backup, or standard output.
//!
//! Invariants:
//! - A file gets its name only after it is complete and durable. Only its owner can read it.
//! - An existing file is never replaced.

use crate::process::{handlers::Handlers, removal};
use crate::text::output::{Failure, make_stdout_private};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// Where a backup is written. If it is dropped, its temporary file is removed.
pub(super) struct Destination {
    file: File,
    /// Its name in messages.
    pub name: String,
    bytes: u64,
    /// `None` for standard output.
    rename: Option<Rename>,
}

struct Rename {
    from: TempPath,
    to: PathBuf,
    _removal: Handlers,
}

impl Destination {
    /// Refuses a terminal.
    pub fn stdout() -> Result<Self, Failure> {
        let mut stdout = io::stdout();
        if stdout.is_terminal() {
            let why = "a backup is binary, and stdout is a terminal: name a file, or use a pipe";
            return Err(Failure::Usage(why.into()));
        }
        make_stdout_private()?;
        // The copy of the descriptor bypasses the line buffer.
        let copy = stdout.flush().and_then(|()| stdout.as_fd().try_clone_to_owned());
        let file = copy.map_err(not_written)?.into();
        Ok(Self { file, name: "stdout".into(), bytes: 0, rename: None })
    }

    /// Creates a temporary file in the directory of `path`.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        let name = path.display().to_string();
        match path.symlink_metadata() {
            Ok(_) => return Err(exists(&name)),
            // Such a name would otherwise fail only after the download.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(not_created(&name, &error));
            }
            Err(_) if name.ends_with('/') || path.file_name().is_none() => {
                return Err(Failure::Usage(format!("`{name}` is not the name of a file")));
            }
            Err(_) => {}
        }
        let mut builder = tempfile::Builder::new();
        let temporary = builder.prefix(".beachctl-").suffix(".partial").tempfile_in(parent(path));
        // The full error would name the temporary file.
        let temporary = temporary.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => not_created(&name, &"its directory does not exist"),
            kind => not_created(&name, &kind),
        });
        let (file, from) = temporary?.into_parts();
        let rename = Rename { _removal: removal::on_signal(&from), from, to: path.to_owned() };
        Ok(Self { file, name, bytes: 0, rename: Some(rename) })
    }

    /// Makes the backup durable under its name, and returns its length.
    pub fn complete(self) -> Result<u64, Failure> {
        let Self { file, name, bytes, rename } = self;
        if file.metadata().map_err(not_written)?.is_file() {
            file.sync_all().map_err(not_written)?;
        }
        let Some(Rename { from, to, _removal }) = rename else { return Ok(bytes) };
        from.persist_noclobber(&to).map_err(|failed| match failed.error.kind() {
            io::ErrorKind::AlreadyExists => exists(&name),
            _ => not_created(&name, &failed.error),
        })?;
        File::open(parent(&to)).and_then(|directory| directory.sync_all()).map_err(|error| {
            Failure::Failed(format!(
                "{name} is complete, but its directory cannot be synced: {error}; run sync"
            ))
        })?;
        Ok(bytes)
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn exists(name: &str) -> Failure {
    Failure::Failed(format!("{name} exists already; {NO_BACKUP}. Choose another name"))
}

fn not_created(name: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::Failed(format!("cannot create {name}: {error}; {NO_BACKUP}"))
}

pub(super) const NO_BACKUP: &str = "no backup was made";

/// Unlike for other commands, a closed pipe is a failure.
pub(super) fn not_written(error: std::io::Error) -> Failure {
    Failure::Failed(format!("cannot write the backup: {error}; {NO_BACKUP}"))
}
