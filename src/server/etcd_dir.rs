//! Keeps `beachd` out of a data directory of etcd, so that the operator can always return to etcd.

use beachdb_env::Disk;
use std::path::{Path, PathBuf};

/// The directory belongs to etcd.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is a data directory of etcd, which beachd neither reads nor changes. Move the data to another directory with a snapshot:
  etcdctl snapshot save etcd.db                              while etcd runs
  beachd restore --from etcd.db --data-dir NEW --no-start    to keep etcd's settings, add `--` and its flags
Then start this node with --data-dir NEW. If the cluster already runs BeachDB, start this node on an empty directory instead."
)]
pub struct BelongsToEtcd(PathBuf);

/// Refuses a directory with etcd's files. It only looks at names.
///
/// # Errors
/// `dir` has `member/wal` or `member/snap`.
pub fn check(disk: &dyn Disk, dir: &Path) -> Result<(), BelongsToEtcd> {
    // etcd's directories are private to its user, so `member` may be unreadable.
    let is_private = |e: beachdb_env::IoError| {
        e.kind() == std::io::ErrorKind::PermissionDenied
            && disk.exists(&dir.join("member")).unwrap_or(false)
    };
    let has = |name| disk.exists(&dir.join(name)).unwrap_or_else(is_private);
    match has("member/wal") || has("member/snap") {
        true => Err(BelongsToEtcd(dir.to_path_buf())),
        false => Ok(()),
    }
}
