//! The directories of a process's regions. Normative: `proto-spec/regions.md`.
//!
//! ```text
//!  DATA/            the first region of this machine
//!  DATA/regions/n/  IDENTITY, engine/, raft/
//!
//!  split: (nothing) ─▶ IDENTITY "splitting" ─▶ engine/ ─▶ raft/ ─▶ IDENTITY ─▶ a replica
//!  host:  (nothing, unfinished, or removed) ─▶ IDENTITY "joining" ───────────▶ a replica
//!  drop:  a replica ─▶ IDENTITY "removed"
//! ```
//!
//! Invariants:
//! - Each change of IDENTITY is one rename. An unfinished directory is never opened, and whoever
//!   needs it next starts over.
//! - A finished directory is never created again, because it holds votes.
//! - A split never replaces a removed replica, because the new one would have the same incarnation
//!   without the votes. Only [`host`] does, with a new incarnation.

use super::files;
use super::first_entries::{FirstEntries, Prefix, payload};
use crate::identity::{self, IdentityFile, NAME, PARTS};
use crate::{Identity, IdentityError};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::region::{KeysChange, Split};
use beachdb_base::{ClusterUid, LogIndex, Membership, RegionId, Term};
use beachdb_engine::EngineError;
use beachdb_engine::checkpoint::{ENGINE_DIR, PinnedTables};
use beachdb_env::{Disk, Env, IoError, IoResult, LockGuard, OpenMode};
use beachdb_raft::{Entry, HardState, IoId, Persist};
use beachdb_raft_log::{RaftLog, RaftLogError};
use beachdb_wal::WalError;
use bytes::Bytes;
use std::path::{Path, PathBuf};

/// The directory in `DATA` that has the further regions.
pub(crate) const REGIONS_DIR: &str = "regions";
/// The file with which [`probe_links`] tries a hard link.
const PROBE_NAME: &str = "LINK-PROBE";

/// Why the directory of a region cannot be created or read.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// The operating system failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// IDENTITY cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The sstables cannot be hard-linked.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log cannot be written.
    #[error(transparent)]
    Log(#[from] RaftLogError),
    /// Other work uses the directory.
    #[error("{}: the directory is in use", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The last rename in the directory is done, but a power loss may undo it.
    #[error(transparent)]
    NotDurable(IdentityError),
}

impl HomeError {
    /// Whether a second attempt could succeed falsely, as after any failed sync.
    pub(crate) fn is_fatal(&self) -> bool {
        let error = match self {
            Self::NotDurable(IdentityError::Io(error)) if !error.is_disk_full() => return true,
            Self::NotDurable(IdentityError::Io(error))
            | Self::Io(error)
            | Self::Identity(IdentityError::Io(error))
            | Self::Log(RaftLogError::Wal(WalError::Io(error))) => Some(error),
            Self::Engine(error) => error.io(),
            _ => None,
        };
        error.is_some_and(|error| matches!(error.op, "fdatasync" | "fsync"))
    }
}

/// What is in the directory of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Home {
    /// Nothing, or what an interrupted split has left.
    Vacant,
    /// A replica that can be opened.
    Replica(Identity),
    /// The replica was removed.
    Removed,
}

impl Home {
    /// Reads the IDENTITY of `dir`. Blocks.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, IdentityError> {
        let path = dir.join(NAME);
        if !disk.exists(dir)? {
            return Ok(Self::Vacant);
        }
        if !disk.exists(&path)? {
            return match identity::first_data(disk, dir)? {
                None => Ok(Self::Vacant),
                Some(entry) => Err(IdentityError::Missing { path: dir.to_path_buf(), entry }),
            };
        }
        match IdentityFile::read(disk, &path)? {
            file if file.splitting => Ok(Self::Vacant),
            file if file.removed => Ok(Self::Removed),
            file => file.into_settled(&path).map(Self::Replica),
        }
    }
}

/// The directory of a region that is not the first one of its machine.
#[must_use]
pub fn region_dir(root: &Path, region: RegionId) -> PathBuf {
    root.join(REGIONS_DIR).join(region.to_string())
}

/// The regions that have a directory in `root/regions`, in any state. Blocks.
pub(crate) fn listed(disk: &dyn Disk, root: &Path) -> Result<Vec<RegionId>, IoError> {
    let parent = root.join(REGIONS_DIR);
    if !disk.exists(root)? || !disk.exists(&parent)? {
        return Ok(Vec::new());
    }
    let named = disk.list(&parent)?.into_iter().filter_map(|entry| {
        let region = RegionId(entry.name.parse().ok()?);
        (region.is_valid() && entry.name == region.to_string()).then_some(region)
    });
    let mut regions: Vec<RegionId> = named.collect();
    regions.sort();
    Ok(regions)
}

/// The regions that have a replica in `root/regions`. Also finishes the removals that a crash has
/// interrupted. Blocks.
pub fn hosted(disk: &dyn Disk, root: &Path) -> Result<Vec<RegionId>, HomeError> {
    let mut regions = Vec::new();
    for region in listed(disk, root)? {
        let dir = region_dir(root, region);
        match Home::read(disk, &dir)? {
            Home::Vacant => {}
            Home::Removed => clear_removed(disk, &dir)?,
            Home::Replica(_) => {
                // The process may have ended between the last rename and its sync.
                disk.sync_dir(&dir)?;
                regions.push(region);
            }
        }
    }
    Ok(regions)
}

/// The inputs for a new replica of a split's child.
pub(crate) struct NewChild {
    pub identity: Identity,
    pub split: Split,
    /// The term of the split's entry.
    pub term: Term,
    /// The entry before the split, up to which `tables` have the parent's state.
    pub baseline: (LogIndex, Term),
    /// The parent's membership at `baseline`.
    pub members: (LogIndex, Membership),
    pub tables: PinnedTables,
    pub segment_bytes: u64,
}

/// Creates the directory of a child, unless it is finished or removed. It is durable when this
/// returns. Blocks.
pub(crate) fn create_child(env: &Env, root: &Path, child: &NewChild) -> Result<(), HomeError> {
    let disk = &*env.disk;
    let dir = region_dir(root, child.split.birth.child.id);
    let is_due = |home| match home {
        Home::Vacant => true,
        Home::Replica(_) => beachdb_base::planted!(ChildOverwritten),
        Home::Removed => beachdb_base::planted!(RemovedReplicaRecreated),
    };
    // 1. Keep a finished or removed directory. This check needs no lock, which a running child
    //    holds. An earlier attempt may have crashed before it synced its last rename.
    if !is_due(Home::read(disk, &dir)?) {
        return disk.sync_dir(&dir).map_err(|error| HomeError::NotDurable(error.into()));
    }
    // 2. Take the lock and check again, because `host` may have created a replica meanwhile.
    let _lock = if beachdb_base::planted!(ChildOverwritten) {
        disk.create_dir_all(&dir).map(|()| None)?
    } else {
        Some(lock(disk, &dir)?)
    };
    if !is_due(Home::read(disk, &dir)?) {
        return Ok(());
    }
    // 3. Mark IDENTITY before any data exists. So a crash leaves a directory that counts as vacant.
    let finished = IdentityFile::settled(child.identity.clone());
    IdentityFile { splitting: true, ..finished.clone() }.write(disk, &dir)?;
    // 4. Replace the files of an interrupted attempt with the parent's sstables and a new log.
    remove_parts(disk, &dir)?;
    child.tables.link_into(&dir.join(ENGINE_DIR))?;
    first_entries(child).write(env, &dir, child.segment_bytes)?;
    // 5. Remove the mark last. From then on the child may start and vote, so all of its files must
    //    be durable.
    finished.write(disk, &dir).map_err(HomeError::NotDurable)
}

/// All replicas of the child start with the same two entries, in a term in which no replica votes.
fn first_entries(child: &NewChild) -> FirstEntries {
    let begin = WriteBatch::keys(&KeysChange::Begin(Box::new(child.split.birth.clone())));
    FirstEntries {
        after: Prefix::Tables { applied: child.baseline, members: child.members.clone() },
        cluster: child.split.uid,
        at: (child.baseline.0.next(), child_term(child.term)),
        payloads: vec![payload(begin), child.split.child_members().to_entry()],
        are_committed: true,
    }
}

/// The term of a child's first entries, if its split has the term `split`.
pub(crate) const fn child_term(split: Term) -> Term {
    Term(split.0 + RECOVERED_TERM_STEP)
}

/// Submits the entries with which the history of `cluster` begins, from this index on and in this
/// term.
pub(crate) fn append_entries(
    log: &mut RaftLog,
    cluster: ClusterUid,
    (first, term): (LogIndex, Term),
    payloads: Vec<Bytes>,
) {
    let entry = |(index, payload)| Entry { index: LogIndex(index), term, payload };
    log.use_reserve();
    log.set_cluster(cluster);
    log.submit(Persist {
        io: IoId(1),
        hard_state: Some(HardState { term, vote: None }),
        truncate_from: None,
        entries: (first.0..).zip(payloads).map(entry).collect(),
    });
}

/// Creates an empty replica of a region, which waits to be added, unless the machine has a replica.
/// Returns whether that replica is in `root/regions`. Blocks.
pub(crate) fn host(
    disk: &dyn Disk,
    root: &Path,
    region: RegionId,
    identity: Identity,
) -> Result<bool, HomeError> {
    let is_first = |first: &Identity| first.cluster_id == identity.cluster_id;
    if matches!(Home::read(disk, root)?, Home::Replica(first) if is_first(&first)) {
        return Ok(false);
    }
    let dir = region_dir(root, region);
    let has_replica = || Home::read(disk, &dir).map(|home| matches!(home, Home::Replica(_)));
    if has_replica()? {
        return Ok(true);
    }
    let _lock = lock(disk, &dir)?;
    if !has_replica()? {
        remove_parts(disk, &dir)?;
        let file = IdentityFile { beginning: true, ..IdentityFile::settled(identity) };
        file.write(disk, &dir).map_err(HomeError::NotDurable)?;
    }
    Ok(true)
}

/// Marks the replica in `dir` as removed. Its node still runs, and holds the lock. Blocks.
pub(crate) fn mark_removed(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
) -> Result<(), HomeError> {
    let file = IdentityFile { removed: true, ..IdentityFile::settled(identity) };
    file.write(disk, dir).map_err(HomeError::NotDurable)
}

/// Deletes the sstables and the log in `dir`, if its replica was removed and no other work uses the
/// directory. Blocks.
pub fn clear_removed(disk: &dyn Disk, dir: &Path) -> Result<(), HomeError> {
    let _lock = match lock(disk, dir) {
        Err(HomeError::Locked { .. }) => return Ok(()),
        other => other?,
    };
    if Home::read(disk, dir)? == Home::Removed {
        // The mark must be durable before the files are deleted.
        disk.sync_dir(dir)?;
        remove_parts(disk, dir)?;
    }
    Ok(())
}

/// Tests whether a file of the engine in `dir` can get a hard link where a child would be. Blocks.
pub(crate) fn probe_links(disk: &dyn Disk, root: &Path, dir: &Path, own: RegionId) -> IoResult<()> {
    let parent = root.join(REGIONS_DIR);
    let parent = if disk.exists(&parent)? { parent } else { root.to_path_buf() };
    let from = dir.join(ENGINE_DIR).join(PROBE_NAME);
    let to = parent.join(format!("{PROBE_NAME}-{own}"));
    let remove = |path: &Path| files::remove_if_present(disk, path);
    remove(&from).and_then(|()| remove(&to))?;
    let linked = disk.open(&from, OpenMode::CreateNew).and_then(|_| disk.hard_link(&from, &to));
    remove(&from).and_then(|()| remove(&to)).and(linked)
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn LockGuard>, HomeError> {
    disk.create_dir_all(dir)?;
    identity::lock(disk, dir, |path| HomeError::Locked { path })
}

/// Removes the files of the engine and the log, durably.
pub(crate) fn remove_parts(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
    PARTS.iter().try_for_each(|part| files::clear(disk, &dir.join(part)))
}
