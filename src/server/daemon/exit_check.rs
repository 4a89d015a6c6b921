//! [`ExitCheck`]: checks the data directory before the process reports its end.
//!
//! The process may report that every acknowledged write is safe only if the files still exist. The
//! node checks this every second ([`beachdb_node`]), but a fatal error may be the first sign of a
//! later loss.

use beachdb_env::{DirFate, Disk, HeldDir, os};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A disk that fails may never answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// Handles of the data directories, for a last check when the process ends with an error.
pub(crate) struct ExitCheck {
    dirs: Vec<(PathBuf, Arc<dyn HeldDir>)>,
}

impl ExitCheck {
    /// Takes the handles while the data directory is open.
    pub fn prepare(disk: &dyn Disk, data_dir: &Path) -> Self {
        let paths = [data_dir.to_path_buf(), data_dir.join("engine"), data_dir.join("raft")];
        let held = paths.into_iter().map(|path| disk.hold_dir(&path).map(|dir| (path, dir)));
        let dirs: Result<Vec<_>, _> = held.collect();
        Self { dirs: dirs.unwrap_or_default() }
    }

    /// Returns a sentence on whether the acknowledged writes are safe. It waits at most
    /// [`PATIENCE`].
    pub fn verdict(self) -> String {
        let silence = Some("the disk does not respond".to_owned());
        match os::within(PATIENCE, move || fault(&self.dirs)).unwrap_or(silence) {
            None => "every acknowledged write is safe; start the node again to recover".to_owned(),
            Some(fault) => {
                format!("it is not known whether all acknowledged writes survived: {fault}")
            }
        }
    }
}

/// Returns the reason why the data in these directories cannot be called safe, if there is one.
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
        assert!(ExitCheck::prepare(&disk, data).verdict().contains("is safe"));
        let check = ExitCheck::prepare(&disk, data);
        disk.remove_dir(&data.join("raft")).unwrap();
        let words = check.verdict();
        assert!(words.ends_with("survived: /data/raft was removed"), "{words}");
        assert!(!ExitCheck::prepare(&disk, data).verdict().contains("is safe"));
    }
}
