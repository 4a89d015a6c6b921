//! [`Directory`]: notices that the files of an open database were removed or replaced.
//!
//! Writes to a removed file still succeed, and would be lost at the end of the process. Jobs find
//! their files by path, so they would damage another database that took this path.

use beachdb_env::{DirFate, Disk, HeldDir, IoResult};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The engine's directory, and the result of the last check.
pub(super) struct Directory {
    path: PathBuf,
    held: Arc<dyn HeldDir>,
    fate: DirFate,
    missing_segment: Option<PathBuf>,
}

impl Directory {
    pub fn hold(disk: &dyn Disk, path: PathBuf) -> IoResult<Self> {
        let held = disk.hold_dir(&path)?;
        Ok(Self { path, held, fate: DirFate::InPlace, missing_segment: None })
    }

    /// Checks the directory and the log's newest `segment`. A failed check changes nothing.
    pub fn check(&mut self, disk: &dyn Disk, segment: &Path) {
        let (Ok(fate), Ok(has_segment)) = (self.held.fate(), disk.exists(segment)) else { return };
        let before = self.refusal();
        self.fate = fate;
        self.missing_segment = if has_segment { None } else { Some(segment.to_path_buf()) };

        match (before, self.refusal()) {
            (None, Some(reason)) => log::error!("db: writes are refused reason={reason:?}"),
            (Some(_), None) => log::info!("db: the files are in their place again"),
            _ => {}
        }
    }

    /// Why no job may start. If only the log is lost, a flush can still save the data.
    pub fn lost(&self) -> Option<String> {
        if self.fate == DirFate::InPlace {
            return None;
        }
        Some(format!("the directory {} {}", self.path.display(), self.fate))
    }

    pub fn refusal(&self) -> Option<String> {
        self.lost().or_else(|| {
            let segment = self.missing_segment.as_ref()?.display();
            Some(format!("the log file {segment} was removed; save the data with Db::checkpoint"))
        })
    }
}
