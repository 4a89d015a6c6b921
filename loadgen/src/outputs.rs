//! The output files of a run. They are created before the run, so that a wrong path is an error
//! before any time is spent. A file is either complete or missing: the data goes to a temporary
//! file in the same directory, which is renamed at the end.

#![expect(clippy::disallowed_methods, reason = "files that the user asked for")]

use serde::Serialize;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// An output file.
#[derive(Debug)]
pub struct Output {
    path: PathBuf,
    to: To,
}

#[derive(Debug)]
enum To {
    Stdout,
    /// A temporary file, which replaces the file with the final name at the end.
    Beside(NamedTempFile),
    /// A pipe or a device, which must not be replaced by a file.
    There(File),
}

impl Output {
    /// Creates a file; `-` is stdout. An error is one line for the user.
    pub fn begin(path: &Path) -> Result<Self, String> {
        // A symbolic link is kept, and its target is replaced.
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let to = match path.metadata() {
            _ if path == Path::new("-") => Ok(To::Stdout),
            Ok(there) if there.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            // /dev/stdout may be a file.
            Ok(there) if !there.is_file() || path.starts_with("/dev") => {
                OpenOptions::new().write(true).open(path).map(To::There)
            }
            _ => beside(&real).map(To::Beside),
        };
        let to = to.map_err(|e| format!("writing {}: {e}", path.display()))?;
        Ok(Self { path: real, to })
    }

    /// Called if there is nothing to write. Removes the file of an earlier run with the same name.
    pub fn leave_out(self) -> Result<(), String> {
        match (&self.to, self.path.exists()) {
            (To::Beside(_), true) => std::fs::remove_file(&self.path)
                .map_err(|e| format!("removing {}: {e}", self.path.display())),
            _ => Ok(()),
        }
    }

    /// Whether it is stdout.
    #[must_use]
    pub const fn is_stdout(&self) -> bool {
        matches!(self.to, To::Stdout)
    }

    /// Writes the whole file and renames it to its final name.
    pub fn write(
        self,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), String> {
        let Self { path, to } = self;
        let written = match to {
            To::Stdout => content(&mut io::stdout().lock()),
            To::There(mut file) => buffered(&mut file, content),
            To::Beside(mut file) => buffered(file.as_file_mut(), content)
                .and_then(|()| file.persist(&path).map(drop).map_err(|e| e.error)),
        };
        written.map_err(|e| format!("writing {}: {e}", path.display()))
    }

    /// The same with text.
    pub fn write_text(self, text: &str) -> Result<(), String> {
        self.write(|out| out.write_all(text.as_bytes()))
    }

    /// The same with one JSON document on one line.
    pub fn write_json(self, value: &impl Serialize) -> Result<(), String> {
        self.write(|mut out| {
            serde_json::to_writer(&mut out, value)?;
            out.write_all(b"\n")
        })
    }
}

/// Creates and writes a whole file at once; `-` is stdout. Use it only if a wrong path loses no
/// results.
pub fn write_text(path: &Path, text: &str) -> Result<(), String> {
    Output::begin(path)?.write_text(text)
}

fn buffered(
    file: &mut File,
    content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    content(&mut out)?;
    out.flush()
}

/// A temporary file in the same directory. It is removed if it is never renamed.
fn beside(path: &Path) -> io::Result<NamedTempFile> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut prefix = name.to_owned();
    prefix.push(".");
    // The permissions of any new file, before the umask.
    let permissions = Permissions::from_mode(0o666);
    tempfile::Builder::new()
        .prefix(&prefix)
        .suffix(".part")
        .permissions(permissions)
        .tempfile_in(dir)
}

/// Reads a text file of at most `limit` bytes.
pub(crate) fn read_text(path: &std::path::Path, limit: u64) -> Result<String, String> {
    use beachdb_base::text_reader::{Decoding, decode};
    use std::io::Read;

    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(limit + 1).read_to_end(&mut bytes));
    if read.map_err(|e| e.to_string())? as u64 > limit {
        return Err(format!("the file is longer than the limit of {limit} bytes"));
    }
    decode(&bytes, Decoding::UTF_8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_there_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.json");
        let read = || std::fs::read_to_string(&path).ok();
        drop(Output::begin(&path).unwrap());
        assert_eq!(read(), None);
        Output::begin(&path).unwrap().write_text("old").unwrap();
        let next = Output::begin(&path).unwrap();
        assert_eq!(read().as_deref(), Some("old"), "until the new one is complete");
        let failed = next.write(|out| {
            out.write_all(b"half")?;
            Err(io::Error::other("no more"))
        });
        assert!(failed.unwrap_err().ends_with("run.json: no more"));
        assert_eq!(read().as_deref(), Some("old"));
        Output::begin(&path).unwrap().write_json(&[1, 2]).unwrap();
        assert_eq!(read().as_deref(), Some("[1,2]\n"));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        write_text(&link, "by link").unwrap();
        assert!(link.is_symlink() && read().as_deref() == Some("by link"));
        Output::begin(&path).unwrap().leave_out().unwrap();
        assert_eq!(read(), None);
    }

    #[test]
    fn a_path_that_does_not_work_is_known_at_once_and_a_device_stays_one() {
        let dir = tempfile::tempdir().unwrap();
        let error = Output::begin(&dir.path().join("none/run.json")).unwrap_err();
        assert!(error.contains("none/run.json: No such file"), "{error}");
        assert!(Output::begin(dir.path()).is_err());
        Output::begin(Path::new("/dev/null")).unwrap().write_text("gone").unwrap();
        assert!(!Path::new("/dev/null").metadata().unwrap().is_file());
    }
}
