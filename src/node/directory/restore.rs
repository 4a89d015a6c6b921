//! [`restore`]: turns a checkpoint into the data directory of a new cluster of one.
//!
//! [`target`](super::target) has the steps that all restores share.
//!
//! Invariants:
//! - Nothing is created before every block of the checkpoint was checked, and the checkpoint is
//!   only read. It may be in the page cache only, if it was just copied here. So hard-linked
//!   sstables are synced, too.
//! - The cluster gets a new name.
//! - The checkpoint has the replicated state. User data and sessions stay as they were. The first
//!   entry of the new log replaces the row of the members.
//!
//! The output is in `server::restore`.

use super::restore_plan::{DB_LOG_DIR, RestoreError, RestoreOptions, RestorePlan};
use super::rewind::rewind;
use super::target::{Target, check_limits};
use beachdb_base::LogIndex;
use beachdb_base::region::Region;
use beachdb_base::timeline::Choice;
use beachdb_engine::checkpoint::{CheckpointError, Description, ENGINE_DIR, Origin, Transfer};
use beachdb_engine::manifest::table_file_name;
use beachdb_engine::{Scrub, ScrubReport, checkpoint};
use beachdb_env::{Env, OpenMode};
use beachdb_wal as wal;
use beachdb_wal::LogKind;
use std::path::Path;
use std::sync::Arc;

/// The result of a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The description of the checkpoint.
    pub description: Description,
    /// By whom the checkpoint was made.
    pub origin: Origin,
    /// The region whose keys it has.
    pub region: Region,
    /// What was read to check it.
    pub report: ScrubReport,
    /// The number of sstables that are hard links.
    pub linked: u64,
    /// Bytes of sstables that were copied.
    pub copied_bytes: u64,
}

/// Creates a data directory from a checkpoint, for a new cluster of one. Blocks.
///
/// If the keys are rewound, `choice` gets their revision.
///
/// # Errors
/// Either nothing was changed, or the target contains an incomplete restore. No node starts from
/// it, and the next run starts over.
pub fn restore(
    env: &Env,
    plan: &RestorePlan,
    options: &RestoreOptions,
    choice: &mut Option<Choice>,
) -> Result<Restored, RestoreError> {
    options.check_for_backup(&plan.from)?;
    let disk = &*env.disk;
    // All checks come before the first write, so that a refusal changes nothing.
    Target::check(disk, plan)?;
    let (description, state) = checkpoint::read(disk, &plan.from)?;
    let Some(origin) = description.origin.clone() else {
        return Err(RestoreError::Embedded { dir: plan.from.clone() });
    };
    if origin.cluster_id == plan.cluster_id {
        return Err(RestoreError::SameName { name: origin.cluster_id });
    }
    check_limits(&plan.from, description.applied)?;
    check_unwritten(env, &plan.from, description.applied.0)?;
    let tables = plan.from.join(ENGINE_DIR);
    let scrub = Scrub::of_dir(Arc::clone(&env.disk), tables.clone());
    let report = scrub.map_err(CheckpointError::from)?.run();
    if report.damaged > 0 {
        let report = Box::new(report);
        return Err(RestoreError::Damaged { dir: plan.from.clone(), report });
    }

    let target = Target::begin(env, plan)?;
    let engine = target.engine_dir();
    if let Some(at) = options.moment() {
        let region = target.complete(|target| {
            let state = rewind(env, &plan.from, &tables, engine, at, choice)?;
            target.finish(&state, origin.members.clone(), options)
        })?;
        return Ok(Restored { description, origin, region, report, linked: 0, copied_bytes: 0 });
    }
    // The sstables are synced before the manifest names them.
    let mut transfer = Transfer::new(Arc::clone(&env.disk), tables, engine.clone(), &state);
    while !transfer.step()? {}
    for number in state.tables.keys() {
        let table = disk.open(&engine.join(table_file_name(*number)), OpenMode::Read)?;
        table.sync_data().map_err(RestoreError::NotSynced)?;
    }
    let region = target.finish(&state, origin.members.clone(), options)?;
    let (linked, copied_bytes) = transfer.counts();
    Ok(Restored { description, origin, region, report, linked, copied_bytes })
}

/// Refuses a checkpoint that has later writes in the log of an embedded database. Writes that were
/// flushed would show in its manifest.
fn check_unwritten(env: &Env, dir: &Path, applied: LogIndex) -> Result<(), RestoreError> {
    let log = dir.join(DB_LOG_DIR);
    if !env.disk.exists(&log)? {
        return Ok(());
    }
    let options = wal::Options::new(LogKind::Wal, log);
    let options = wal::Options { needed_from: applied.next().0, ..options };
    let found = wal::read(&env.disk, &options, &mut |_| Ok(()))?;
    if found.next_index > applied.next().0 {
        return Err(RestoreError::Written { dir: dir.to_path_buf() });
    }
    Ok(())
}
