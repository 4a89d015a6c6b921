//! [`rejoin`]: a member of a cluster gives up its copy of the data and becomes a stranger that waits to be added.
//!
//! A node refuses to open if an entry that may be committed is damaged: cutting it off would revoke
//! what this replica has acknowledged, and then a majority is no longer one. The solution is to
//! stop being that replica. Its data moves aside, and the directory gets a new incarnation, which
//! does not count until the leader has added it (as a learner, then promoted). The new IDENTITY has
//! `joining`: such a node starts without members, so that it never campaigns and never forms a
//! cluster of its own.
//!
//! ```text
//!   D/IDENTITY (old)              D/IDENTITY (new, joining, moving X)        D/IDENTITY (new, joining, beginning)
//!   D/engine/… D/raft/…   ──1──▶  D/engine/… D/raft/… D/X/IDENTITY (old) ──2──▶ D/X/IDENTITY D/X/engine/… D/X/raft/…
//!                                                                        ──3──▶
//! ```
//!
//! Invariants:
//! - Step 1 is one rename, with a copy of the old IDENTITY durable before it. A crash before it
//!   leaves the old node; after it, [`Node::open`](crate::Node::open) refuses with
//!   [`IdentityError::Unfinished`] until a second run has finished.
//! - Nothing is deleted and nothing is overwritten: X = `damaged-<old incarnation>` is new, or has
//!   only that copy in it.
//! - Only what the replica had moves. What else is in D stays, such as checkpoints: they are what
//!   the operator may need next.
//! - An IDENTITY that cannot be read cannot be replaced by one rename: it is moved first, and
//!   between the two a directory with data and without IDENTITY is refused too
//!   ([`IdentityError::Missing`]).
//!
//! What it does not do: it cannot know whether enough other replicas are whole. Never run it on a
//! majority. Nor does it copy anything: a part that is a mount of its own is moved by hand.

use crate::identity;
use crate::identity::{IdentityFile, LOCK_NAME, LOST_FOUND, NAME, PARTS, TEMP_NAME};
use crate::{Identity, IdentityError};
use beachdb_base::NodeId;
use beachdb_env::{Disk, IoError};
use std::io;
use std::path::{Path, PathBuf};

/// The beginning of the names of directories with data that was given up.
pub(crate) const DAMAGED: &str = "damaged-";

/// Why a node cannot rejoin. Nothing was changed, or [`rejoin`] can be run again and continues
/// where it stopped.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    /// Another process has the directory open.
    #[error("{}: another process holds this lock: stop the beachd that runs on this directory first", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// It is another node's directory, or a newer beachd's.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// IDENTITY cannot be read, and no flags replace it.
    #[error(
        "{problem}. To rejoin, name the owner of this data with --cluster-id NAME and --node-id N, as in the settings of this node"
    )]
    Unknown {
        /// What is wrong with the file.
        problem: String,
    },
    /// There is nothing to give up.
    #[error(
        "{}: this directory has no data of a node; check --data-dir. To add a new node, start beachd with --join and an empty \
         directory", dir.display()
    )]
    NoData {
        /// The directory.
        dir: PathBuf,
    },
    /// A part of the data is a mount of its own.
    #[error(
        "{}: this directory is on a different file system from {}; move all files there with mv, then run the command again",
        from.display(), to.display()
    )]
    Apart {
        /// Where they are.
        from: PathBuf,
        /// Where they go.
        to: PathBuf,
    },
    /// The new incarnation must be another one.
    #[error("{}: the new incarnation equals the old one, {incarnation:016x}; run the command again", dir.display())]
    SameIncarnation {
        /// The directory.
        dir: PathBuf,
        /// The incarnation.
        incarnation: u64,
    },
}

/// What the operator says about the node; checked against IDENTITY, and needed where that cannot be
/// read.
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

/// Gives up the data in `dir`; the node comes back as `new_incarnation`. Needs the directory's
/// lock. Blocks. See the module. After an error or a crash run it again: what was begun is
/// finished, under the incarnation it began with.
pub fn rejoin(
    disk: &dyn Disk,
    dir: &Path,
    new_incarnation: u64,
    stated: &Stated,
) -> Result<Rejoined, RejoinError> {
    let lock_path = dir.join(LOCK_NAME);
    let _lock = disk.lock(&lock_path).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => RejoinError::Locked { path: lock_path },
        io::ErrorKind::NotFound => RejoinError::NoData { dir: dir.into() },
        _ => RejoinError::Io(e),
    })?;
    let begun = begin(disk, dir, new_incarnation, stated)?;
    if let Some(to) = &begun.moving {
        let to = dir.join(to);
        disk.create_dir_all(&to)?;
        disk.sync_dir(dir)?;
        move_all(disk, dir, &to, &|name| !PARTS.contains(&name)).map_err(|e| apart(e, dir, &to))?;
        let done = IdentityFile::settled(begun.identity.clone());
        IdentityFile { beginning: true, ..done }.write(disk, dir)?;
    }
    Ok(Rejoined { identity: begun.identity, moved_to: begun.moving.map(|to| dir.join(to)) })
}

/// Says what to do where a file cannot be renamed for that. It is not copied: there may be no room
/// for it, and a damaged disk may not read it.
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
    let found = match IdentityFile::read(disk, &path) {
        Ok(found) => found,
        Err(error @ IdentityError::NewerVersion { .. }) => return Err(error.into()),
        Err(error) => return begin_unknown(disk, dir, new_incarnation, stated, &error),
    };
    let said = |old: &Identity| Identity {
        cluster_id: stated.cluster_id.clone().unwrap_or_else(|| old.cluster_id.clone()),
        node_id: stated.node_id.unwrap_or(old.node_id),
        ..old.clone()
    };
    found.identity.check_is(&said(&found.identity), &path)?;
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

/// The same where IDENTITY is missing or damaged.
fn begin_unknown(
    disk: &dyn Disk,
    dir: &Path,
    new_incarnation: u64,
    stated: &Stated,
    error: &IdentityError,
) -> Result<IdentityFile, RejoinError> {
    let exists = disk.exists(&dir.join(NAME))?;
    if !exists {
        // What else lies here makes it no node's: it may be the directory above.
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

/// `base`, or `base-2`, …: one that holds nothing, or only the IDENTITY that an earlier run left
/// there.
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

/// Moves every file under `from`, but for those `kept`, to the same place under `to`. Directories
/// stay, empty.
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
            // Its name is durable before anything moves into it, or a power loss takes both.
            disk.sync_dir(to)?;
            move_all(disk, &here, &there, &|name| name == LOST_FOUND)?;
        } else {
            disk.rename(&here, &there)?;
        }
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}
