//! [`verify_dir`]: checks every file of a data directory, or of a checkpoint, that no process uses.
//! Changes nothing.

use crate::identity::{IdentityFile, LOCK_NAME, LOG_DIR, NAME};
use crate::replica::disk::region_dirs::{self, Home, region_dir};
use beachdb_engine::checkpoint::{DESCRIPTION_NAME, ENGINE_DIR};
use beachdb_engine::{Scrub, ScrubReport, checkpoint, manifest};
use beachdb_env::{Disk, Env, IoError};
use beachdb_raft_log::LogImage;
use beachdb_wal::{LogCheck, LogKind};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirKind {
    /// The data directory of a node.
    Node,
    /// An embedded database.
    Database,
    /// A checkpoint.
    Checkpoint,
}

/// Why a directory cannot be checked.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum VerifyError {
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] IoError),
    #[error(
        "{}: a running process uses this directory; check it with beachctl verify, or stop the process first", path.display()
    )]
    Locked { path: PathBuf },
    #[error("{}: not a data directory, a checkpoint, or an archive: it has no engine directory and no archive files", dir.display())]
    NoData { dir: PathBuf },
}

/// Checks the identity or description, the manifest, every block of every sstable, and every record
/// of the log. In a node's directory, it checks all regions. Blocks. The report lists the faults.
pub fn verify_dir(env: &Env, dir: &Path) -> Result<(DirKind, ScrubReport), VerifyError> {
    // A damaged identity is for the check to report.
    let is_gone = |dir: &Path| {
        Home::read(&*env.disk, dir).is_ok_and(|home| matches!(home, Home::Vacant | Home::Removed))
    };
    let further = region_dirs::listed(&*env.disk, dir)?.into_iter().map(|id| region_dir(dir, id));
    let further: Vec<PathBuf> = further.filter(|dir| !is_gone(dir)).collect();

    let (kind, mut all) = match !further.is_empty() && is_gone(dir) {
        true => (DirKind::Node, ScrubReport::default()),
        false => verify_one(env, dir)?,
    };
    for dir in further {
        let (_, report) = verify_one(env, &dir)?;
        all.tables += report.tables;
        all.segments += report.segments;
        all.bytes += report.bytes;
        all.total_bytes += report.total_bytes;
        all.damaged += report.damaged;
        all.faults.extend(report.faults);
    }
    Ok((kind, all))
}

fn verify_one(env: &Env, dir: &Path) -> Result<(DirKind, ScrubReport), VerifyError> {
    let disk = &*env.disk;
    let has = |name: &str| disk.exists(&dir.join(name));
    if !has(ENGINE_DIR)? {
        return Err(VerifyError::NoData { dir: dir.to_path_buf() });
    }
    // The lock is held to the end. A missing lock file is not created, because a check changes
    // nothing.
    let lock = dir.join(LOCK_NAME);
    let _held = match disk.exists(&lock)? {
        false => None,
        true => match disk.lock(&lock) {
            Ok(held) => Some(held),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                return Err(VerifyError::Locked { path: lock });
            }
            // The directory may be read-only, which is enough for a check.
            Err(_) => None,
        },
    };
    let mut faults: Vec<String> = Vec::new();
    let (kind, log) = if has(DESCRIPTION_NAME)? {
        faults.extend(checkpoint::read(disk, dir).err().map(|e| e.to_string()));
        (DirKind::Checkpoint, None)
    } else if has(LOG_DIR)? {
        if let Err(e) = IdentityFile::read(disk, &dir.join(NAME)) {
            faults.push(e.to_string());
        }
        (DirKind::Node, Some((LogKind::RaftLog, dir.join(LOG_DIR))))
    } else {
        let log = dir.join("wal");
        (DirKind::Database, disk.exists(&log)?.then_some((LogKind::Wal, log)))
    };
    let mut report = match Scrub::of_dir(Arc::clone(&env.disk), dir.join(ENGINE_DIR)) {
        Ok(scrub) => scrub.run(),
        Err(e) => {
            faults.retain(|fault| *fault != e.to_string());
            faults.push(e.to_string());
            ScrubReport::default()
        }
    };
    let mut is_intact = report.damaged == 0;
    if let Some((kind, log)) = log {
        // If the needed part is unknown, the whole log counts.
        let needed_from = match kind {
            LogKind::RaftLog => LogImage::needed_from(disk, &log).ok(),
            _ => first_unflushed(disk, &dir.join(ENGINE_DIR)),
        };
        let check = LogCheck::new(Arc::clone(&env.disk), kind, log, needed_from.unwrap_or(0));
        let found = match check {
            Ok(check) => check_log(check, &mut report),
            Err(e) => vec![e.to_string()],
        };
        is_intact &= found.is_empty();
        faults.extend(found);
    }
    // The records of an intact log must also be consistent with each other.
    if kind == DirKind::Node
        && is_intact
        && let Err(e) = LogImage::read(env, &dir.join(LOG_DIR))
    {
        faults.push(e.to_string());
    }
    report.damaged += faults.len() as u64;
    report.faults.splice(0..0, faults);
    Ok((kind, report))
}

/// The first index that the sstables in `engine` lack, if its manifest can be read.
fn first_unflushed(disk: &dyn Disk, engine: &Path) -> Option<u64> {
    let number = manifest::read_current(disk, engine).ok()??;
    let path = engine.join(LogKind::Manifest.file_name(number));
    let replay = manifest::replay(disk, &path, Some(number), &mut |_, _| {}).ok()?;
    Some(replay.state.applied.0.next().0)
}

/// Runs `check` to its end, adds its counts to `report`, and returns the faults.
fn check_log(mut check: LogCheck, report: &mut ScrubReport) -> Vec<String> {
    let mut faults = Vec::new();
    loop {
        match check.step(u64::MAX) {
            Ok(true) => break,
            Ok(false) => {}
            Err(e) => faults.push(e.to_string()),
        }
    }
    report.segments += check.segments;
    report.bytes += check.bytes;
    faults
}
