//! [`Record`]: what the import of etcdutl's files has noted about them.

use crate::config::files::read_text;
use beachdb_env::{Disk, IoResult, OpenMode};
use beachdb_etcd::RestoredMembers;
use beachdb_node::Seed;
use std::path::Path;

const RECORD_NAME: &str = "IMPORT";
const RECORD_VERSION: u32 = 1;

/// The file `IMPORT` in a seed.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Record {
    version: u32,
    pub hash: u64,
    pub members: RestoredMembers,
}

impl Record {
    pub const fn new(hash: u64, members: RestoredMembers) -> Self {
        Self { version: RECORD_VERSION, hash, members }
    }

    /// Returns `None` if the data directory has no imported seed.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, String> {
        let seed = Seed::of(disk, dir);
        let paths = [seed.dir(), seed.chosen_dir()].map(|dir| dir.join(RECORD_NAME));
        let Some(path) = paths.iter().find(|path| disk.exists(path).unwrap_or(false)) else {
            return Ok(None);
        };
        match serde_json::from_str(&read_text(path, disk).map_err(|error| error.to_string())?) {
            Ok(record @ Self { version: RECORD_VERSION, .. }) => Ok(Some(record)),
            _ => Err(format!(
                "{} is damaged, or from a newer version; restore again",
                path.display()
            )),
        }
    }

    pub fn write(&self, disk: &dyn Disk, seed_dir: &Path) -> IoResult<()> {
        let file = disk.open(&seed_dir.join(RECORD_NAME), OpenMode::CreateNew)?;
        file.write_at(0, &serde_json::to_vec(self).expect("it has a form in JSON"))?;
        file.sync_data()?;
        disk.sync_dir(seed_dir)
    }
}
