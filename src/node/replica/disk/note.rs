//! [`Note`]: a small JSON file in the data directory that is not replicated.
//! `proto-spec/data-dir.md` has the formats.
//!
//! Invariants:
//! - Safety never depends on a note. A node ignores one that it cannot read, and an older version
//!   ignores all of them.
//! - A note belongs to one cluster. A recovery or a rejoin leaves it behind, without any effect.
//! - Each write is atomic.

use super::files::{self, TEMP_SUFFIX};
use crate::identity;
use crate::replica::Replica;
use crate::replica::jobs::{self, Done};
use beachdb_env::{Disk, IoResult, Lane, OpenMode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

pub const FORMER: &str = "FORMER";
pub const INQUIRY: &str = "INQUIRY";
pub const ALONE: &str = "ALONE";
pub const MIXED: &str = "MIXED";
pub const CHECKSUM: &str = "CHECKSUM";

const VERSION: u32 = 1;
/// No valid note is longer.
const MAX_BYTES: u64 = 64 << 10;

/// The fields of a note, apart from its version and the uid of its cluster.
pub(crate) trait Note: Serialize + DeserializeOwned + Send + 'static {
    /// The name of its file.
    const NAME: &str;
}

#[derive(Serialize, Deserialize)]
struct File<T> {
    version: u32,
    uid: u64,
    #[serde(flatten)]
    note: T,
}

/// Whether a file is a note, or is about to replace one.
pub(crate) fn is_name(name: &str) -> bool {
    [FORMER, INQUIRY, ALONE, MIXED, CHECKSUM]
        .contains(&name.strip_suffix(TEMP_SUFFIX).unwrap_or(name))
}

/// Returns the note, if the replica's cluster has one. Blocks.
pub(crate) fn read<T: Note>(replica: &Replica) -> Option<T> {
    let path = replica.config().dir.join(T::NAME);
    match read_file::<T>(&*replica.env().disk, &path) {
        Ok(Some(File { version: VERSION, uid, note })) if uid == replica.cluster_uid().0 => {
            Some(note)
        }
        Ok(_) => None,
        Err(error) => {
            let error = error.to_string();
            log::warn!("start: ignored an unreadable file path={path:?} error={error:?}");
            None
        }
    }
}

fn read_file<T: Note>(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Option<File<T>>, Box<dyn std::error::Error>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::Read)?;
    let mut json = vec![0; file.len()?.min(MAX_BYTES) as usize];
    file.read_exact_at(0, &mut json)?;
    Ok(Some(serde_json::from_slice(&json)?))
}

/// Replaces the note. Blocks.
pub(crate) fn write<T: Note>(replica: &Replica, note: T) -> IoResult<()> {
    writer(replica, note)()
}

/// Replaces the note in a job.
pub(crate) fn write_later<T: Note>(replica: &Replica, note: T) {
    jobs::spawn(replica.env(), Lane::Maintenance, Done::NoteWritten, writer(replica, note));
}

/// Logs the failure of a job. The next change of the note writes it again.
pub(crate) fn report(result: IoResult<()>) {
    if let Err(error) = result {
        log::warn!("cluster: cannot update a file error={:?}", error.to_string());
    }
}

fn writer<T: Note>(replica: &Replica, note: T) -> impl FnOnce() -> IoResult<()> + Send + use<T> {
    let file = File { version: VERSION, uid: replica.cluster_uid().0, note };
    let json = serde_json::to_vec(&file).expect("a note has a form in JSON");
    let (disk, dir) = (replica.env().disk.clone(), replica.config().dir.clone());
    move || {
        // The directory may be lost.
        if !disk.exists(&dir.join(identity::NAME))? {
            return Ok(());
        }
        files::replace(&*disk, &dir, T::NAME, &json)
    }
}
