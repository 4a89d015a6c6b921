//! [`LastLook`]: what the end of the process may say of the data.
//!
//! "Every acknowledged write is safe" is only said of files that are there. The node looks every
//! second ([`beachdb_node`]); a failure may be the first sign of what happened since.

use beachdb_env::{DirFate, Disk, HeldDir, os};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A disk that fails may never answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// See the module.
pub(super) struct LastLook {
    dirs: Vec<(PathBuf, Arc<dyn HeldDir>)>,
}

impl LastLook {
    /// Of an open data directory.
    pub fn prepare(disk: &dyn Disk, data_dir: &Path) -> Self {
        let paths = [data_dir.to_path_buf(), data_dir.join("engine"), data_dir.join("raft")];
        let held = paths.into_iter().map(|path| disk.hold_dir(&path).map(|dir| (path, dir)));
        let dirs: Result<Vec<_>, _> = held.collect();
        Self { dirs: dirs.unwrap_or_default() }
    }

    /// Whether the acknowledged writes are safe. Takes [`PATIENCE`] at most.
    pub fn words(self) -> String {
        match os::within(PATIENCE, move || fault(&self.dirs)) {
            Some(None) => "every acknowledged write is safe; start the node again to recover".to_owned(),
            Some(Some(fault)) => {
                format!("it is not known whether all acknowledged writes survived: {fault}")
            }
            None => {
                "it is not known whether all acknowledged writes survived: the disk does not respond"
                    .to_owned()
            }
        }
    }
}

/// Why nothing can be said of what is in these directories.
fn fault(dirs: &[(PathBuf, Arc<dyn HeldDir>)]) -> Option<String> {
    if dirs.is_empty() {
        return Some("the data directory could not be examined".to_owned());
    }
    dirs.iter().find_map(|(path, dir)| match dir.fate() {
        Ok(DirFate::InPlace) => None,
        Ok(fate) => Some(format!("{} {fate}", path.display())),
        Err(e) => Some(e.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::SimDisk;

    #[test]
    fn last_words_call_only_present_files_safe() {
        let disk = SimDisk::new(1);
        let data = Path::new("/data");
        for part in ["engine", "raft"] {
            disk.create_dir_all(&data.join(part)).unwrap();
        }
        assert!(LastLook::prepare(&disk, data).words().contains("is safe"));
        let look = LastLook::prepare(&disk, data);
        disk.remove_dir(&data.join("raft")).unwrap();
        let words = look.words();
        assert!(words.ends_with("survived: /data/raft was removed"), "{words}");
        assert!(!LastLook::prepare(&disk, data).words().contains("is safe"));
    }
}
