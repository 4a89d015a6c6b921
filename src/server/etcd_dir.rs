//! Keeps `beachd` and etcd out of each other's data directories.
//!
//! etcd has all of its data in the subdirectory `member`. Without one, it would serve an empty
//! database. Start scripts also take that directory as the sign that a volume has data. So each
//! start of `beachd` creates it, with an entry that makes etcd exit: the *guard*.
//!
//! etcd finds the guard only after it has created its own empty files beside it. These files do not
//! count, and the next start of `beachd` moves them aside.

use beachdb_base::shell::shell_path;
use beachdb_engine::db::NODE_FILE;
use beachdb_env::{Disk, IoResult, OpenMode};
use beachdb_etcd::{RestoredMembers, is_empty_wal};
use beachdb_node::ETCD_BLOCKER;
use std::fmt;
use std::path::{Path, PathBuf};

const MEMBER: &str = "member";
/// Some tools do not copy an empty directory, so the guard contains this file.
const KEEPER: &str = "beachdb";
pub(crate) const FIRST_WAL: &str = "0000000000000000-0000000000000000.wal";
/// The records of a restore are much shorter.
const WAL_BYTES: usize = 1 << 20;

/// The directory has files of etcd.
#[derive(Debug, thiserror::Error)]
pub struct BelongsToEtcd {
    dir: PathBuf,
    has_own_data: bool,
    damaged_wal: Option<PathBuf>,
}

impl fmt::Display for BelongsToEtcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = self.dir.display();
        if let Some(wal) = &self.damaged_wal {
            let own_data = match self.has_own_data {
                true => {
                    " The directory also has BeachDB's data. To keep using it, omit the restore."
                }
                false => "",
            };
            return write!(
                f,
                "{} is damaged: a record is incomplete, or has a wrong checksum. Nothing was \
                 imported. Move etcd's files in {dir} aside, and run etcdutl snapshot restore again.{own_data}",
                wal.display()
            );
        }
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
            "{dir} is a data directory of etcd, which beachd neither reads nor changes. Move the data to another directory with an etcd backup:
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

/// Creates the guard that keeps etcd out of `dir`. A node also runs without it, as on a full disk.
pub(crate) fn guard(disk: &dyn Disk, dir: &Path) {
    if let Err(error) = create_guard(disk, dir) {
        log::warn!(
            "start: cannot create the directory that keeps etcd out of the data directory error={:?}",
            error.to_string()
        );
    }
}

fn create_guard(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
    if has_files_of_failed_start(disk, dir) {
        let aside = move_aside(disk, dir)?;
        log::warn!(
            "start: etcd has failed to start on this directory, its empty files are in={aside:?}"
        );
    }

    // Versions up to 0.3.0 have a plain file in this place. Real files of etcd stay as they are.
    let (member, blocker) = (dir.join(MEMBER), dir.join(ETCD_BLOCKER));
    if disk.list(dir)?.iter().any(|entry| entry.name == MEMBER && !entry.is_dir) {
        if disk.list(&member).is_ok() {
            // It is a link to a directory, which the operator has made.
            return Ok(());
        }
        disk.remove(&member)?;
    }
    if has_files_of_etcd(disk, dir) || disk.exists(&blocker.join(KEEPER))? {
        return Ok(());
    }

    disk.create_dir_all(&blocker)?;
    disk.open(&blocker.join(KEEPER), OpenMode::CreateNew)?;
    disk.sync_dir(&blocker)
}

/// Renames `member`, and returns its new path.
pub(crate) fn move_aside(disk: &dyn Disk, dir: &Path) -> IoResult<PathBuf> {
    let mut aside = dir.join("member.etcd");
    for number in 2.. {
        if !disk.exists(&aside)? {
            break;
        }
        aside = dir.join(format!("member.etcd-{number}"));
    }
    disk.rename(&dir.join(MEMBER), &aside)?;
    disk.sync_dir(dir)?;
    Ok(aside)
}

/// The path and the beginning of etcd's log, if that has only its first file. `wal_dir` is etcd's
/// `--wal-dir`.
fn read_only_wal(
    disk: &dyn Disk,
    dir: &Path,
    wal_dir: Option<&Path>,
) -> Option<(PathBuf, Vec<u8>)> {
    let inner = dir.join("member/wal");
    let mut logs = Vec::new();
    for wal_dir in wal_dir.into_iter().chain([inner.as_path()]) {
        let files = disk.list(wal_dir).unwrap_or_default().into_iter();
        logs.extend(
            files.filter(|file| file.name.ends_with(".wal")).map(|file| wal_dir.join(file.name)),
        );
    }
    if logs.len() != 1 || !logs[0].ends_with(FIRST_WAL) {
        return None;
    }

    let mut bytes = vec![0; WAL_BYTES];
    let len = disk.open(&logs[0], OpenMode::Read).ok()?.read_at(0, &mut bytes).ok()?;
    bytes.truncate(len);
    Some((logs.remove(0), bytes))
}

/// The members in a directory that etcdutl has restored, unless etcd has written to it since.
pub(crate) fn restored_members(
    disk: &dyn Disk,
    dir: &Path,
    wal_dir: Option<&Path>,
) -> Option<RestoredMembers> {
    if !disk.exists(&dir.join("member/snap/db")).ok()? {
        return None;
    }
    // `check` reports a damaged log.
    let (_, wal) = read_only_wal(disk, dir, wal_dir)?;
    RestoredMembers::of_wal(&wal).ok()?
}

/// Whether etcd has created its files beside the guard, and has then exited without any write.
fn has_files_of_failed_start(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(&dir.join(ETCD_BLOCKER)).is_ok()
        && read_only_wal(disk, dir, None).is_some_and(|(_, wal)| is_empty_wal(&wal))
}

fn has_files_of_etcd(disk: &dyn Disk, dir: &Path) -> bool {
    // etcd's directories are private to its user, so `member` may be unreadable.
    let is_private = |e: beachdb_env::IoError| {
        e.kind() == std::io::ErrorKind::PermissionDenied
            && disk.exists(&dir.join(MEMBER)).unwrap_or(false)
    };
    let has = |name| disk.exists(&dir.join(name)).unwrap_or_else(is_private);
    has("member/wal") || has("member/snap")
}

/// Whether `dir` contains a data directory of `beachd` or etcd. Its path is then probably wrong.
pub(crate) fn is_parent_of_data(disk: &dyn Disk, dir: &Path) -> bool {
    let entries = disk.list(dir).unwrap_or_default();
    let mut inner = entries
        .iter()
        .flat_map(|entry| [NODE_FILE, MEMBER].map(|name| dir.join(&entry.name).join(name)));
    inner.any(|path| disk.exists(&path).unwrap_or(false))
}

/// Refuses a directory with etcd's files, unless a failed start of etcd has left them.
/// `wal_dir` is etcd's `--wal-dir`.
///
/// # Errors
/// `dir` has `member/wal` or `member/snap`.
pub fn check(disk: &dyn Disk, dir: &Path, wal_dir: Option<&Path>) -> Result<(), BelongsToEtcd> {
    if !has_files_of_etcd(disk, dir) || has_files_of_failed_start(disk, dir) {
        return Ok(());
    }
    let has_own_data = disk.exists(&dir.join(NODE_FILE)).unwrap_or(false);
    let damaged_wal = match read_only_wal(disk, dir, wal_dir) {
        Some((path, wal)) if RestoredMembers::of_wal(&wal).is_err() => Some(path),
        _ => None,
    };
    Err(BelongsToEtcd { dir: dir.to_path_buf(), has_own_data, damaged_wal })
}
