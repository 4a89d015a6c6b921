//! Turns a directory that `etcdutl snapshot restore` has just written into a [`Seed`].
//!
//! ```text
//!  member/snap/db ─▶ seed ─▶ IMPORT ─▶ older data moves aside ─▶ member becomes member.etcd
//! ```
//!
//! Invariants:
//! - etcd's files are only read and renamed.
//! - The rename of `member` completes the import. After an earlier crash, it begins again.

use super::restore::{Reporting, Restore, Source, files, log_progress};
use crate::config::start_plan::{Record, SeedState};
use crate::config::{Advertised, Config, settings};
use crate::etcd_dir::{self, FIRST_WAL, restored_members};
use beachdb_env::{Env, Random};
use beachdb_node::{RestoreError, Seed};

/// Imports the directory, and leaves its seed in this state. The caller holds the lock. Blocks.
pub(crate) fn run(
    env: &Env,
    random: &mut dyn Random,
    config: &Config,
    at: &Advertised,
    state: SeedState,
) -> Result<(), RestoreError> {
    let (disk, dir) = (&*env.disk, &config.data_dir());
    let wal_dir = config.settings.find(&settings::RAFT_DIR);
    // The plan was made without the lock, so another process may have done the import since.
    let Some(members) = restored_members(disk, dir, wal_dir.as_deref()) else { return Ok(()) };
    let database = dir.join("member/snap/db");
    log::info!("restore: importing the directory that etcdutl has restored from={database:?}");

    // 1. Build the seed. A refusal leaves the directory as it was.
    let seed = Seed::of(disk, dir);
    seed.remove()?;
    let mut restore = Restore::new(&database, config, at, random);
    restore.plan.data_dir = seed.dir();
    restore.options.skips_hash_check = true;
    let hash = files::content_hash(env, &database, log_progress)
        .map_err(|why| RestoreError::of_source(&database, why))?;
    let Source::File(source) = restore.run(env, random, Reporting::Log)? else {
        return Err(RestoreError::of_source(&database, "this is not a database of etcd"));
    };
    Record::new(hash, members).write(disk, &seed.dir())?;

    // 2. Many runbooks replace only `member`, so the directory may still have the node's data.
    let moved = seed.move_data_aside().map_err(|error| {
        RestoreError::of_source(
            dir,
            format!("{error}; move these older files away, and start again"),
        )
    });
    if let Some(aside) = moved? {
        log::warn!(
            "restore: the import replaces the data of this node, which is kept in={aside:?}"
        );
    }
    if state == SeedState::Chosen {
        seed.choose()?;
    }

    // 3. Complete the import.
    let aside = etcd_dir::move_aside(disk, dir)?;
    etcd_dir::guard(disk, dir);
    if let Some(wal) = wal_dir.map(|dir| dir.join(FIRST_WAL))
        && disk.exists(&wal)?
    {
        disk.rename(&wal, &wal.with_added_extension("imported"))?;
    }
    log::info!(
        "restore: imported, etcd's files are kept in={aside:?} hash={hash:016x} source={source:?}"
    );
    Ok(())
}
