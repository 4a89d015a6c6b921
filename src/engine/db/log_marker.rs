//! [`LogMarker`]: records outside the log which segment the log must reach.
//!
//! The log detects a cut by itself. But a removed log looks like that of a checkpoint, and after a
//! crash, nothing in it refers to its newest segment. So an empty file among the sstables has this
//! segment's id in its name (`proto-spec/wal.md`). It needs no space, and a crash cannot tear it.
//!
//! Invariant: a marker names a segment only after that segment is durable. Ids only grow, so an
//! outdated marker, as after a power loss or a downgrade, never refuses a complete log.

use super::LOG_DIR;
use beachdb_env::{Disk, IoResult, OpenMode};
use beachdb_wal::{LogKind, WalError};
use std::path::{Path, PathBuf};

const NAME_PREFIX: &str = "WAL-v1-";
const ADVICE: &str = "the log was removed, and acknowledged writes may be missing; if this \
    directory is a copy, copy it again; otherwise Db::open_accepting_loss keeps the remaining data";

pub(crate) struct LogMarker {
    engine_dir: PathBuf,
    /// Their segment ids, ascending. A copy in two passes may have several.
    ids: Vec<u64>,
    /// The id that this process last tried to record.
    attempted: u64,
}

impl LogMarker {
    pub fn read(disk: &dyn Disk, engine_dir: &Path) -> IoResult<Self> {
        let parse = |name: &str| {
            let id = u64::from_str_radix(name.strip_prefix(NAME_PREFIX)?, 16).ok()?;
            (name == file_name(id)).then_some(id)
        };
        let ids = disk.list(engine_dir)?.iter().filter_map(|file| parse(&file.name)).collect();
        Ok(Self { engine_dir: engine_dir.to_path_buf(), ids, attempted: 0 })
    }

    /// Fails if the log has neither the recorded segment nor a later one.
    pub fn check(&self, disk: &dyn Disk) -> Result<(), WalError> {
        let Some(&recorded) = self.ids.last() else { return Ok(()) };
        let dir = self.engine_dir.with_file_name(LOG_DIR);
        if segment_ids(disk, &dir)?.iter().any(|id| *id >= recorded) {
            return Ok(());
        }
        Err(WalError::Corrupt {
            path: dir.join(LogKind::Wal.file_name(recorded)),
            offset: 0,
            expected: "this segment or a later one".into(),
            found: "no such file".into(),
            advice: ADVICE,
        })
    }

    /// Records that the log has reached segment `id`. The next sync of the directory makes this
    /// durable. The log is complete without a marker, so a failure is only logged.
    pub fn advance(&mut self, disk: &dyn Disk, id: u64) {
        if std::mem::replace(&mut self.attempted, id) == id {
            return;
        }
        if let Err(e) = self.replace(disk, id) {
            log::warn!("db: cannot record the newest log segment error={:?}", e.to_string());
        }
    }

    fn replace(&mut self, disk: &dyn Disk, id: u64) -> IoResult<()> {
        // After a failed rename, the next attempt creates a file, because the old one may be gone.
        match self.ids.pop() {
            Some(old) => disk.rename(&self.path(old), &self.path(id))?,
            None => drop(disk.open(&self.path(id), OpenMode::CreateNew)?),
        }
        let outdated = std::mem::replace(&mut self.ids, vec![id]);
        outdated.into_iter().try_for_each(|old| disk.remove(&self.path(old)))
    }

    /// Removes all markers durably, so that a new log can begin.
    pub fn remove(self, disk: &dyn Disk) -> IoResult<()> {
        self.ids.iter().try_for_each(|id| disk.remove(&self.path(*id)))?;
        disk.sync_dir(&self.engine_dir)
    }

    fn path(&self, id: u64) -> PathBuf {
        self.engine_dir.join(file_name(id))
    }
}

fn file_name(id: u64) -> String {
    format!("{NAME_PREFIX}{id:016x}")
}

/// The ids of the segments in `dir`, ascending. The directory need not exist.
pub(super) fn segment_ids(disk: &dyn Disk, dir: &Path) -> IoResult<Vec<u64>> {
    if !disk.exists(dir)? {
        return Ok(Vec::new());
    }
    Ok(disk.list(dir)?.iter().filter_map(|file| LogKind::Wal.parse_file_name(&file.name)).collect())
}
