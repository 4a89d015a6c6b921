//! [`PrivateLog`]: a file of lines that only its owner may read, or a stream in its place.
//!
//! [`Disk`](crate::Disk) models neither permissions nor pipes, so nothing that the simulator runs
//! may use this. All methods block.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

const OWNER_ONLY: u32 = 0o600;

/// An open destination of lines.
#[derive(Debug)]
pub struct PrivateLog {
    file: File,
    /// The path without links; `None` for stdout, a pipe, or a device.
    regular: Option<PathBuf>,
    /// A crash or an error has left a part of a line at the end.
    is_torn: bool,
    is_synced: bool,
    is_name_synced: bool,
}

impl PrivateLog {
    /// Opens or creates a file, and removes the permissions of other accounts from it.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().append(true).create(true).mode(OWNER_ONLY).open(path)?;
        let metadata = file.metadata()?;
        let mut log =
            Self { file, regular: None, is_torn: false, is_synced: true, is_name_synced: false };
        if !metadata.is_file() {
            return Ok(log);
        }

        // A file of another account, or on a file system without permissions, must still get lines.
        if metadata.mode() & 0o077 != 0
            && let Err(error) = log.file.set_permissions(Permissions::from_mode(OWNER_ONLY))
        {
            log::warn!("audit: cannot make the file private error={:?}", error.to_string());
        }
        let mut last = *b"\n";
        if let Some(offset) = metadata.len().checked_sub(1) {
            // If the file cannot be read, its last line counts as whole.
            drop(File::open(path).and_then(|file| file.read_exact_at(&mut last, offset)));
        }
        log.is_torn = last != *b"\n";
        log.regular = Some(fs::canonicalize(path)?);
        Ok(log)
    }

    /// The standard output, without the lock and the buffer of [`io::Stdout`].
    pub fn stdout() -> io::Result<Self> {
        let file = io::stdout().as_fd().try_clone_to_owned()?.into();
        Ok(Self { file, regular: None, is_torn: false, is_synced: true, is_name_synced: false })
    }

    /// Whether it is a file that has a size, and can be rotated.
    #[must_use]
    pub const fn is_regular(&self) -> bool {
        self.regular.is_some()
    }

    /// The length that the next lines are added to.
    pub fn measure(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len() + u64::from(self.is_torn))
    }

    /// Appends whole lines. After an error, a regular file has none of them.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.is_torn = false;
        }

        let len = self.file.metadata()?.len();
        self.is_synced = false;
        let written = self.file.write_all(lines);
        if written.is_err() {
            self.is_torn = !self.is_regular() || self.file.set_len(len).is_err();
        }
        written
    }

    /// Makes the lines of a regular file durable, and its name too.
    pub fn sync(&mut self) -> io::Result<()> {
        let Some(path) = &self.regular else { return Ok(()) };
        if std::mem::replace(&mut self.is_synced, true) {
            return Ok(());
        }
        self.file.sync_data()?;
        if std::mem::replace(&mut self.is_name_synced, true) {
            return Ok(());
        }
        File::open(path.with_file_name("."))?.sync_all()
    }

    /// Renames a regular file to `NAME.1`, which replaces an older one, and begins a new file.
    pub fn rotate(&mut self) -> io::Result<()> {
        let Some(path) = self.regular.clone() else { return Ok(()) };
        self.sync()?;

        // If another program has moved the file, `NAME.1` may be this very file.
        let own = self.file.metadata()?;
        if fs::metadata(&path).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino())) {
            fs::rename(&path, path.with_added_extension("1"))?;
        }
        *self = Self::open(&path)?;
        Ok(())
    }
}
