//! [`Location`]: where `--raft-dir` is, relative to the data directory.

use super::LINK;
use crate::config::files::real_path;
use beachdb_env::Disk;
use beachdb_env::os::special_files::read_link;
use std::io;
use std::path::Path;

/// It does not depend on how the two paths are spelled, nor on whether they exist yet.
pub(super) struct Location {
    /// The entries of the data directory that lead to the configured directory.
    pub entries: Vec<String>,
    /// The setting has no effect, because the log's usual place is just as good.
    pub is_redundant: bool,
}

impl Location {
    pub fn of(disk: &dyn Disk, data: &Path, configured: &Path) -> io::Result<Self> {
        let data = real_path(disk, data, |_| {})?;

        // The path may enter or leave the data directory through a link, so every step counts.
        let mut entries = Vec::new();
        let real = real_path(disk, configured, |step| {
            if let Ok(inner) = step.strip_prefix(&data)
                && let Some(entry) = inner.iter().next()
            {
                entries.push(entry.to_string_lossy().into_owned());
            }
        })?;

        // An existing link stays, because versions up to 0.4 have always made one.
        let usual = data.join(LINK);
        let is_beside = real.starts_with(&data) && is_same_mount(disk, &real, &usual);
        let is_redundant =
            real == disk.real_path(&usual) || is_beside && read_link(&usual).is_none();
        Ok(Self { entries, is_redundant })
    }
}

/// Whether the resolved path `real` is on the same mount as `other`, or would be created there.
fn is_same_mount(disk: &dyn Disk, real: &Path, other: &Path) -> bool {
    // A link that remains is dangling. Its disk may not be mounted yet.
    if real.ancestors().any(|path| read_link(path).is_some()) {
        return false;
    }

    // Linux compares the mounts of a rename before it looks for the file, so this changes nothing.
    // Unlike a device number, it also recognizes a bind mount. Other systems may find no mount.
    let [from, to] = [real, other].map(|path| {
        let existing = path.ancestors().find(|dir| disk.exists(dir).unwrap_or(false));
        existing.unwrap_or(path).join("beachdb-no-such-file")
    });
    !disk.rename(&from, &to).is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}
