//! Keeps `beachd` and etcd out of each other's data directories.
//!
//! etcd has all of its data in the subdirectory `member`. Without one, it would serve an empty
//! database. It exits if `member` is a plain file, so each start of `beachd` creates that file.

use crate::settings::config::Config;
use crate::settings::start_plan::{Directory, Refusal, StartPlan};
use beachdb_base::shell::shell_path;
use beachdb_engine::db::NODE_FILE;
use beachdb_env::{Disk, OpenMode};
use std::fmt;
use std::path::{Path, PathBuf};

pub(super) const MEMBER: &str = "member";

/// The directory has files of etcd.
#[derive(Debug, thiserror::Error)]
pub struct BelongsToEtcd {
    dir: PathBuf,
    has_own_data: bool,
}

impl fmt::Display for BelongsToEtcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = self.dir.display();
        if self.has_own_data {
            let [from, to] = [MEMBER, "member.etcd"].map(|name| shell_path(&self.dir.join(name)));
            return write!(
                f,
                "{dir} has the data of BeachDB, and also files of etcd: etcd was started on this directory. etcd has not changed BeachDB's \
                 data, but it may have accepted writes that BeachDB lacks. Stop etcd, move its files aside with `mv -T {from} {to}`, and start \
                 this node again."
            );
        }
        write!(
            f,
            "{dir} is a data directory of etcd, which beachd neither reads nor changes. Move the data to another directory with a snapshot:
  etcdctl snapshot save etcd.db                              while etcd runs
  beachd restore --from etcd.db --data-dir NEW --no-start    on one member only; to keep etcd's settings, add `--` and its flags
Then start that member with --data-dir NEW, and with all members in --initial-cluster. Start the others on empty directories,
with --initial-cluster-state existing.
If etcd no longer runs, restore from member/snap/db with --skip-hash-check, which may lose its last writes.
If etcdutl snapshot restore has just written the directory, `beachd etcd` imports it.
If the cluster already runs BeachDB, start this node on an empty directory instead."
        )
    }
}

/// Creates the file that keeps etcd out of `dir`. A node also runs without it, as on a full disk.
pub(crate) fn guard(disk: &dyn Disk, dir: &Path) {
    let path = dir.join(MEMBER);
    // A script may have created an empty directory for etcd.
    if disk.exists(&path).unwrap_or(false) && disk.remove_dir(&path).is_err() {
        return;
    }
    if let Err(error) = disk.open(&path, OpenMode::CreateNew).and_then(|_| disk.sync_dir(dir)) {
        log::warn!(
            "start: cannot create the file that keeps etcd out of the data directory error={:?}",
            error.to_string()
        );
    }
}

/// Whether `dir` contains a data directory of `beachd` or etcd. Its path is then probably wrong.
pub(crate) fn is_parent_of_data(disk: &dyn Disk, dir: &Path) -> bool {
    let entries = disk.list(dir).unwrap_or_default();
    let mut inner = entries
        .iter()
        .flat_map(|entry| [NODE_FILE, MEMBER].map(|name| dir.join(&entry.name).join(name)));
    inner.any(|path| disk.exists(&path).unwrap_or(false))
}

/// Like [`check`], but it accepts a directory that the start will import. The start reports its
/// other refusals itself.
#[doc(hidden)]
pub fn check_start(disk: &dyn Disk, config: &Config) -> Result<(), BelongsToEtcd> {
    let at = config.advertised(&config.addresses());
    let directory = Directory::read(disk, config.values());
    match StartPlan::new(config, &at, config.is_for_restore(), directory) {
        Err(Refusal::OfEtcd(files)) => Err(files),
        _ => Ok(()),
    }
}

/// Refuses a directory with etcd's files. It only looks at names.
///
/// # Errors
/// `dir` has `member/wal` or `member/snap`.
pub fn check(disk: &dyn Disk, dir: &Path) -> Result<(), BelongsToEtcd> {
    // etcd's directories are private to its user, so `member` may be unreadable.
    let is_private = |e: beachdb_env::IoError| {
        e.kind() == std::io::ErrorKind::PermissionDenied
            && disk.exists(&dir.join(MEMBER)).unwrap_or(false)
    };
    let has = |name| disk.exists(&dir.join(name)).unwrap_or_else(is_private);
    match has("member/wal") || has("member/snap") {
        true => Err(BelongsToEtcd { dir: dir.to_path_buf(), has_own_data: has(NODE_FILE) }),
        false => Ok(()),
    }
}
