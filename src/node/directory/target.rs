//! [`Target`]: the new data directory of a restore, whatever its source is.
//!
//! ```text
//!   step 1   IDENTITY (new, restoring)              a start is refused
//!   step 2   engine/                                a start is refused
//!   step 3   raft/: baseline, MEMBERSHIP {new}      a start is refused
//!   step 4   IDENTITY (new)                         a start opens a cluster of one
//! ```
//!
//! Invariants:
//! - The directory is empty, does not exist, or contains an interrupted restore, which starts over.
//!   Any other directory is refused.
//! - Steps 1 and 4 are one rename each. After a crash between them,
//!   [`Node::open`](crate::Node::open) refuses with
//!   [`IdentityError::Unrestored`](crate::IdentityError::Unrestored) until a run has finished.
//! - The cluster gets a new uid, and the node a new incarnation. So the node and the members that
//!   it adds refuse the members of the old cluster.
//! - Terms begin [`RECOVERED_TERM_STEP`] above the source's. Sequence numbers then skip the same
//!   range as after a [`Recovery`](crate::Recovery), unless the restore keeps the revision.

use super::jump::DataEnd;
use super::new_cluster::{self, initial_voter, only, shrink, voter};
use super::restore_plan::{RestoreError, RestoreOptions, RestorePlan};
use crate::Identity;
use crate::identity::{self, IdentityError, IdentityFile, LOCK_NAME, NAME, Origin, PARTS};
use crate::replica::disk::files::remove_tree;
use crate::replica::disk::first_entries::{FirstEntries, Prefix};
use crate::replica::disk::region_dirs::{REGIONS_DIR, remove_parts};
use beachdb_base::limits::{DEFAULT_SEGMENT_BYTES, RECOVERED_TERM_STEP};
use beachdb_base::region::Region;
use beachdb_base::{LogIndex, Member, Membership, SequenceNumber, Term};
use beachdb_engine::checkpoint::{self, CheckpointError, ENGINE_DIR};
use beachdb_engine::manifest::State;
use beachdb_env::{Disk, Env, IoResult, LockGuard};
use std::path::{Path, PathBuf};

/// Holds the sstables of a backup while its keys are rewound.
const SCRATCH_DIR: &str = "source";

/// A data directory between the steps 1 and 4.
pub(super) struct Target<'a> {
    env: &'a Env,
    plan: &'a RestorePlan,
    identity: IdentityFile,
    member: Member,
    /// The directory did not exist before.
    is_new: bool,
    _lock: Box<dyn LockGuard>,
}

impl<'a> Target<'a> {
    /// Checks the plan and the directory, and changes nothing.
    pub fn check(disk: &dyn Disk, plan: &RestorePlan) -> Result<(Identity, Member), RestoreError> {
        let identity = Identity {
            cluster_id: plan.cluster_id.clone(),
            node_id: plan.node_id,
            incarnation: plan.incarnation,
            joining: false,
        };
        identity.check_settings()?;
        let member = voter(identity.replica(), &plan.peer_address, &plan.client_address);
        member.check()?;
        check_empty(disk, &plan.data_dir)?;
        Ok((identity, member))
    }

    /// Step 1. The engine's directory is empty afterwards.
    pub fn begin(env: &'a Env, plan: &'a RestorePlan) -> Result<Self, RestoreError> {
        let (disk, dir) = (&*env.disk, &plan.data_dir);
        let is_new = !disk.exists(dir)?;
        Self::check(disk, plan)?;
        disk.create_dir_all(dir)?;
        let _lock = identity::lock(disk, dir, |path| IdentityError::Locked { path })?;
        // Another process may have used the directory before this one got the lock.
        let (identity, member) = Self::check(disk, plan)?;
        // The mark is written before any data, so no node starts from a partial restore, and the
        // next run may delete it.
        let identity = IdentityFile::settled(identity);
        IdentityFile { restoring: true, ..identity.clone() }.write(disk, dir)?;
        let target = Self { env, plan, identity, member, is_new, _lock };
        target.clear()?;
        disk.create_dir_all(&target.engine_dir())?;
        Ok(target)
    }

    pub fn engine_dir(&self) -> PathBuf {
        self.plan.data_dir.join(ENGINE_DIR)
    }

    /// A directory for temporary files. It is removed before the restore ends.
    pub fn scratch_dir(&self) -> PathBuf {
        self.plan.data_dir.join(SCRATCH_DIR)
    }

    pub const fn member(&self) -> &Member {
        &self.member
    }

    /// Steps 2 to 4, after the sstables of `state` are durable. `members` are those of the source.
    /// Returns the region that the data belongs to.
    pub fn finish(
        &self,
        state: &State,
        members: (LogIndex, Membership),
        options: &RestoreOptions,
    ) -> Result<Region, RestoreError> {
        checkpoint::write_manifest(&self.env.disk, &self.engine_dir(), state)
            .map_err(CheckpointError::from)?;
        self.begin_log(state.applied, state.last_seq, members, options)
    }

    /// Steps 3 and 4, after the engine is complete and durable up to the entry `applied`.
    pub fn begin_log(
        &self,
        applied: (LogIndex, Term),
        last_seq: SequenceNumber,
        members: (LogIndex, Membership),
        options: &RestoreOptions,
    ) -> Result<Region, RestoreError> {
        let (env, plan) = (self.env, self.plan);
        let (index, term) = applied;
        check_limits(&plan.from, applied)?;

        remove_tree(&*env.disk, &self.scratch_dir())?;
        let end = DataEnd::of_engine(env, &plan.data_dir).unwrap_or(DataEnd::at(last_seq));
        let history = end.history(env, plan.cluster, options.bump_revision, options.revision_jump);
        if !options.keeps_revision
            && let Err(why) = end.check(history)
        {
            let why = format!("{why}. Check the clock of this machine, or lower --bump-revision");
            return Err(RestoreError::of_source(&plan.from, why));
        }

        // The log begins after the last entry in the sstables, so the engine comes first.
        let term = Term(term.0 + if options.keeps_revision { 1 } else { RECOVERED_TERM_STEP });
        let mut payloads = vec![history.to_entry(&only(&self.member))];
        payloads.extend(plan.range_end.clone().map(shrink));
        payloads.extend(options.planned_voters.iter().map(|(node, at)| initial_voter(*node, at)));
        let entries = FirstEntries {
            after: Prefix::Tables { applied, members },
            cluster: plan.cluster,
            at: (index.next(), term),
            payloads,
            are_committed: false,
        };
        entries.write(env, &plan.data_dir, DEFAULT_SEGMENT_BYTES)?;

        // The mark is removed last, because this allows the node to start.
        let origin = options.planned_voters.is_empty().then_some(Origin::Restore);
        IdentityFile { origin, ..self.identity.clone() }.write(&*env.disk, &plan.data_dir)?;
        Ok(end.rows.regions().own().clone())
    }

    /// Runs the steps after the first one. If they fail, it removes what the restore has written.
    pub fn complete<T>(
        self,
        steps: impl FnOnce(&Self) -> Result<T, RestoreError>,
    ) -> Result<T, RestoreError> {
        steps(&self).inspect_err(|_| {
            if let Err(error) = self.remove() {
                log::warn!("restore: cannot remove its files error={:?}", error.to_string());
            }
        })
    }

    /// Removes all further regions. The restore of a file replaces them, whereas that of a
    /// checkpoint concerns one region.
    pub fn clear_regions(&self) -> IoResult<()> {
        remove_tree(&*self.env.disk, &self.plan.data_dir.join(REGIONS_DIR))
    }

    fn remove(&self) -> Result<(), RestoreError> {
        let (disk, dir) = (&*self.env.disk, &self.plan.data_dir);
        // The mark stays until the data is gone. A failed step 4 may already have removed it.
        if !IdentityFile::read(disk, &dir.join(NAME)).is_ok_and(|file| file.restoring) {
            IdentityFile { restoring: true, ..self.identity.clone() }.write(disk, dir)?;
        }
        self.clear()?;
        for part in PARTS {
            // It may be a mount point, which stays empty.
            drop(disk.remove_dir(&dir.join(part)));
        }
        [NAME, LOCK_NAME].iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
        if self.is_new {
            disk.remove_dir(dir)?;
        }
        Ok(())
    }

    /// Removes the data of this restore, or of an interrupted one.
    fn clear(&self) -> IoResult<()> {
        let (disk, dir) = (&*self.env.disk, &self.plan.data_dir);
        remove_parts(disk, dir)?;
        remove_tree(disk, &self.scratch_dir())
    }
}

/// Refuses a source whose last index or term is too high for a new log.
pub(super) fn check_limits(
    from: &Path,
    (index, term): (LogIndex, Term),
) -> Result<(), RestoreError> {
    if !new_cluster::can_follow(index, term) {
        return Err(RestoreError::Exhausted { dir: from.into(), index: index.0, term: term.0 });
    }
    Ok(())
}

/// The directory may be missing, empty, or what an interrupted restore left.
fn check_empty(disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    let path = dir.join(NAME);
    if disk.exists(&path)? && IdentityFile::read(disk, &path).is_ok_and(|file| file.restoring) {
        return Ok(());
    }
    // A start could replace the restored data with a seed.
    let is_seed = |name: &String| name.starts_with(identity::SEED_DIR);
    let seed = disk.list(dir)?.into_iter().map(|entry| entry.name).find(is_seed);
    match identity::first_data(disk, dir)?.or(seed) {
        None => Ok(()),
        Some(entry) => Err(RestoreError::NotEmpty { dir: dir.to_path_buf(), entry }),
    }
}
