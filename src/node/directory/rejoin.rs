//! [`rejoin`]: a member of a cluster gives up its copy of the data, and becomes a new replica that
//! waits to be added.
//!
//! A node refuses to open if an entry that may be committed is damaged. Cutting the entry off would
//! revoke this replica's acknowledgement, on which a majority may depend. So the node must stop
//! being that replica. Its data moves aside, and the directory gets a new incarnation. This does
//! not count until the leader has added it as a learner, and promoted it. The new IDENTITY has
//! `joining`, so the node starts without members. It never campaigns, and never forms a cluster of
//! its own.
//!
//! ```text
//!            D/IDENTITY                  D/               D/X/
//!   before   old                         engine/, raft/
//!   step 1   new, joining, moving X      engine/, raft/   IDENTITY (old)
//!   step 2   new, joining, moving X                       IDENTITY (old), engine/, raft/
//!   step 3   new, joining, beginning                      IDENTITY (old), engine/, raft/
//! ```
//!
//! Invariants:
//! - Step 1 is one rename, and a copy of the old IDENTITY is durable before it. A crash before the
//!   rename leaves the old node. After it, [`Node::open`](crate::Node::open) refuses with
//!   [`IdentityError::Unfinished`] until a run has finished.
//! - Nothing is deleted or overwritten: X = `damaged-<old incarnation>` is new, or contains only
//!   that copy.
//! - Only the replica's files move. Other files in D stay, such as checkpoints, because the
//!   operator may need them next.
//! - An unreadable IDENTITY cannot be replaced by one rename, so it is moved first. Until the new
//!   one exists, the directory has data but no IDENTITY, and is refused too
//!   ([`IdentityError::Missing`]).
//!
//! A rejoin cannot know whether enough other replicas are intact. Never run it on a majority. It
//! copies nothing, so the operator must move a part that is a separate mount.

use crate::identity::{DAMAGED, IdentityFile, LOST_FOUND, NAME, PARTS, TEMP_NAME};
use crate::{Identity, IdentityError, identity};
use beachdb_base::NodeId;
use beachdb_env::{Disk, IoError};
use std::io;
use std::path::{Path, PathBuf};

/// Why a node cannot rejoin. Nothing was changed, or [`rejoin`] can be run again and continues
/// where it stopped.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum RejoinError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    /// It is another node's directory, or a newer beachd's.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "{problem}. To rejoin, name the owner of this data with --cluster-id NAME and --node-id N, as in the settings of this node"
    )]
    Unknown { problem: String },
    #[error(
        "{}: this directory has no data of a node; check --data-dir. To add a new node, start beachd with --join and an empty \
         directory", dir.display()
    )]
    NoData { dir: PathBuf },
    #[error(
        "{}: this directory is on a different file system from {}; move all files there with mv, then run the command again",
        from.display(), to.display()
    )]
    Apart { from: PathBuf, to: PathBuf },
    #[error("{}: the new incarnation equals the old one, {incarnation:016x}; run the command again", dir.display())]
    SameIncarnation { dir: PathBuf, incarnation: u64 },
}

/// The operator's description of the node. It is checked against IDENTITY, and is required if that
/// cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stated {
    /// The cluster's name.
    pub cluster_id: Option<String>,
    /// The node's number.
    pub node_id: Option<NodeId>,
}

/// A directory whose data was given up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejoined {
    /// Who the node is now.
    pub identity: Identity,
    /// Where the old data is; `None` when the directory had been given up before and held no data
    /// since.
    pub moved_to: Option<PathBuf>,
}

/// Moves the data in `dir` aside, and gives the node `new_incarnation`. Needs the directory's lock.
/// Blocks. After an error or a crash, run it again: it finishes the interrupted run, with that
/// run's incarnation.
pub fn rejoin(
    disk: &dyn Disk,
    dir: &Path,
    new_incarnation: u64,
    stated: &Stated,
) -> Result<Rejoined, RejoinError> {
    let _lock = match identity::lock(disk, dir, |path| IdentityError::Locked { path }) {
        Err(IdentityError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Err(RejoinError::NoData { dir: dir.into() });
        }
        lock => lock?,
    };
    let begun = begin(disk, dir, new_incarnation, stated)?;
    if let Some(to) = &begun.moving {
        let to = dir.join(to);
        disk.create_dir_all(&to)?;
        disk.sync_dir(dir)?;
        move_all(disk, dir, &to, &|name| !PARTS.contains(&name)).map_err(|e| apart(e, dir, &to))?;
        let done = IdentityFile::settled(begun.identity.clone());
        IdentityFile { beginning: true, ..done }.write(disk, dir)?;
    } else {
        // An earlier run may have ended between its last rename and the sync.
        disk.sync_dir(dir)?;
    }
    Ok(Rejoined { identity: begun.identity, moved_to: begun.moving.map(|to| dir.join(to)) })
}

/// Adds advice to the error of a rename across file systems. The file is not copied, because there
/// may be no space for it, and a damaged disk may fail to read it.
fn apart(error: IoError, dir: &Path, to: &Path) -> RejoinError {
    if error.kind() != io::ErrorKind::CrossesDevices {
        return RejoinError::Io(error);
    }
    let from = error.path.parent().unwrap_or(dir);
    let part = from.strip_prefix(dir).unwrap_or(from);
    RejoinError::Apart { from: from.to_path_buf(), to: to.join(part) }
}

/// Puts the new IDENTITY in place, unless that was done before.
fn begin(
    disk: &dyn Disk,
    dir: &Path,
    new_incarnation: u64,
    stated: &Stated,
) -> Result<IdentityFile, RejoinError> {
    let path = dir.join(NAME);
    let cluster_id = stated.cluster_id.as_deref();
    let found = match IdentityFile::read_as_stated(disk, &path, cluster_id, stated.node_id) {
        Err(error) if error.is_unreadable() => {
            return begin_unknown(disk, dir, new_incarnation, stated, &error);
        }
        found => found?,
    };
    let is_new = found.beginning && found.identity.joining;
    if found.moving.is_some() || is_new && !has_data(disk, dir)? {
        return Ok(found);
    }
    let incarnation = found.identity.incarnation;
    if incarnation == new_incarnation {
        return Err(RejoinError::SameIncarnation { dir: dir.to_path_buf(), incarnation });
    }
    let to = unused_name(disk, dir, &format!("{DAMAGED}{incarnation:016x}"))?;
    disk.create_dir_all(&dir.join(&to))?;
    found.write(disk, &dir.join(&to))?;
    disk.sync_dir(dir)?;
    let identity = Identity { incarnation: new_incarnation, joining: true, ..found.identity };
    let begun = IdentityFile { moving: Some(to), ..IdentityFile::settled(identity) };
    begun.write(disk, dir)?;
    Ok(begun)
}

/// Like [`begin`], for an IDENTITY that is missing or damaged.
fn begin_unknown(
    disk: &dyn Disk,
    dir: &Path,
    new_incarnation: u64,
    stated: &Stated,
    error: &IdentityError,
) -> Result<IdentityFile, RejoinError> {
    let exists = disk.exists(&dir.join(NAME))?;
    if !exists {
        // Other files do not make this a node's directory: it may be the parent of one.
        let is_of_node = |name: &str| PARTS.contains(&name) || name.starts_with(DAMAGED);
        let is_nodes = disk.list(dir)?.iter().any(|entry| is_of_node(&entry.name));
        if !is_nodes || identity::first_data(disk, dir)?.is_none() {
            return Err(RejoinError::NoData { dir: dir.to_path_buf() });
        }
    }
    let Stated { cluster_id: Some(cluster_id), node_id: Some(node_id) } = stated.clone() else {
        return Err(RejoinError::Unknown { problem: error.to_string() });
    };
    let identity = Identity { cluster_id, node_id, incarnation: new_incarnation, joining: true };
    identity.check_settings()?;
    let to = unused_name(disk, dir, &format!("{DAMAGED}unknown"))?;
    let aside = dir.join(&to);
    disk.create_dir_all(&aside)?;
    disk.sync_dir(dir)?;
    if exists {
        disk.rename(&dir.join(NAME), &aside.join(NAME))?;
        disk.sync_dir(&aside)?;
        disk.sync_dir(dir)?;
    }
    let begun = IdentityFile { moving: Some(to), ..IdentityFile::settled(identity) };
    begun.write(disk, dir)?;
    Ok(begun)
}

/// Whether a node has opened the directory since it got its IDENTITY.
pub(crate) fn has_data(disk: &dyn Disk, dir: &Path) -> Result<bool, IoError> {
    for part in PARTS {
        let part = dir.join(part);
        if disk.exists(&part)? && !identity::is_empty_part(disk, &part)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The first of `base`, `base-2`, … that is empty, or contains only an earlier run's IDENTITY.
fn unused_name(disk: &dyn Disk, dir: &Path, base: &str) -> Result<String, IoError> {
    let mut name = base.to_owned();
    for n in 2u64.. {
        let path = dir.join(&name);
        let is_unused = !disk.exists(&path)?
            || disk.list(&path)?.iter().all(|e| [NAME, TEMP_NAME].contains(&e.name.as_str()));
        if is_unused {
            break;
        }
        name = format!("{base}-{n}");
    }
    Ok(name)
}

/// Moves every file under `from`, except those in `kept`, to the same place under `to`. The empty
/// directories remain.
fn move_all(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    kept: &dyn Fn(&str) -> bool,
) -> Result<(), IoError> {
    for entry in disk.list(from)? {
        let here = from.join(&entry.name);
        let there = to.join(&entry.name);
        if kept(&entry.name) {
            continue;
        }
        if entry.is_dir {
            disk.create_dir_all(&there)?;
            // The directory's name must be durable before files move into it, or a power loss loses
            // them.
            disk.sync_dir(to)?;
            move_all(disk, &here, &there, &|name| name == LOST_FOUND)?;
        } else {
            disk.rename(&here, &there)?;
        }
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}
