//! etcd's `--force-new-cluster`: a [`Recovery`] at the start, without a question to the operator.
//!
//! The node surveys its old members first. It has bound its own peer port by then, but does not
//! answer there. So of two reachable nodes with the flag, at least one finds the other silent or
//! leading, and refuses.
//!
//! The file `FORCED` records that the flag has acted. Only a start without the flag removes it, so
//! a flag that stays in a unit does not split the cluster after it has grown again.

use super::restore::warn_of_jump;
use crate::settings::config::{Config, Formation, settings};
use crate::settings::start_plan::SeedState;
use beachdb_base::shell::shell_path;
use beachdb_base::{ClusterUid, MemberRole};
use beachdb_client::internal::{SurveyError, survey};
use beachdb_env::{Disk, Env, IoResult, OpenMode, Random};
use beachdb_node::internal::Seed;
use beachdb_node::{NewCluster, RecoverError, Recovery, RecoveryPlan};
use beachdb_proto::internal::Survey;
use beachdb_tls::ClientTls;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

const MARK: &str = "FORCED";
const CUT_LOG: &str = "the log was cut short, so acknowledged writes may be missing; nothing was \
    changed; if this directory is a copy, copy it again; otherwise, beachd recover \
    --force-new-cluster accepts the loss and keeps the remaining data";

/// Whether the flag has acted. If that is unknown, it must not act, and [`record`] reports why.
pub(crate) fn has_mark(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&dir.join(MARK)).unwrap_or(true)
}

/// Recovers the data directory, whose seed has this state if there is one. Blocks.
pub(crate) fn run(
    env: &Env,
    random: &mut dyn Random,
    config: &Config,
    seed_state: Option<SeedState>,
    tls: Option<&ClientTls>,
) -> Result<(), Box<dyn Error>> {
    let (disk, dir) = (&*env.disk, &config.data_dir());
    let fresh = (random.next_u64(), ClusterUid::drawn(random.next_u64()));
    let prepare = || Recovery::prepare(env, dir, fresh, &NewCluster::default());
    let seed = Seed::of(disk, dir);
    if seed_state == Some(SeedState::Chosen) {
        let _lock = seed.lock()?;
        seed.install_if_chosen()?;
    }

    let recovery = match prepare() {
        // The only data is an import that still waits for its majority.
        Err(RecoverError::NoData { .. }) if seed_state == Some(SeedState::Waiting) => {
            let lock = seed.lock()?;
            ask(&old_members(config, None), ClusterUid::NONE, config, tls)?;
            seed.move_data_aside()?;
            seed.choose()?;
            seed.install_if_chosen()?;
            drop(lock);
            prepare()?
        }
        Err(RecoverError::NoData { .. }) => {
            log::warn!("start: --force-new-cluster is ignored, because this node has no data");
            return Ok(());
        }
        prepared => {
            let recovery = prepared?;
            if recovery.is_log_cut() {
                return Err(CUT_LOG.into());
            }
            let plan = recovery.plan();
            ask(&old_members(config, Some(plan)), plan.old_cluster, config, tls)?;
            recovery
        }
    };

    let plan = recovery.carry_out()?;
    warn_of_jump(env, dir, &Default::default());
    log::warn!(
        "start: forced a new cluster that may lack acknowledged writes, add the other members \
         again with empty directories uid={} last_entry={}",
        plan.cluster,
        plan.last.0
    );
    Ok(())
}

/// The addresses of the other nodes in the log and in the flags, each with whether it votes.
fn old_members<'a>(config: &'a Config, plan: Option<&'a RecoveryPlan>) -> BTreeMap<&'a str, bool> {
    let mut members = BTreeMap::new();
    if let Formation::Together(list) = &config.formation {
        members.extend(list.values().map(|address| (address.as_str(), plan.is_none())));
    }
    for member in plan.iter().flat_map(|plan| plan.others.members()) {
        members.insert(member.peer_address.as_str(), member.role == MemberRole::Voter);
    }
    members.remove(config.advertise_peer.as_deref().unwrap_or_default());
    members
}

/// Refuses if the old members serve, could elect a leader without this node, or may be forcing.
fn ask(
    members: &BTreeMap<&str, bool>,
    old: ClusterUid,
    config: &Config,
    tls: Option<&ClientTls>,
) -> Result<(), String> {
    let mut running = 0;
    for (address, is_voter) in members {
        let objection = match survey(address, tls, &Survey::default()) {
            Err(SurveyError::Unreachable(_)) => continue,
            Err(error) => format!("runs, and may be forcing too ({error})"),
            Ok(reply) if reply.cluster != config.get(&settings::CLUSTER_ID) => continue,
            Ok(reply) if reply.has_leader => "has a leader".to_owned(),
            Ok(reply) => {
                running += usize::from(*is_voter && reply.uid == old.0 && !reply.is_free);
                let voters =
                    if reply.voters.is_empty() { members.len() + 1 } else { reply.voters.len() };
                if 2 * running <= voters {
                    continue;
                }
                "belongs to a running majority".to_owned()
            }
        };
        return Err(format!(
            "--force-new-cluster is refused, because the old member at {address} {objection}. \
             Remove the flag, or stop that member. To override this check, run `beachd recover \
             --force-new-cluster --data-dir {}`",
            shell_path(&config.data_dir())
        ));
    }
    Ok(())
}

/// Records whether this start has the flag. Call it before the opened node takes its first step.
pub(crate) fn record(disk: &dyn Disk, config: &Config) -> IoResult<()> {
    let dir = config.data_dir();
    let mark = dir.join(MARK);
    match (config.forces_new_cluster(), disk.exists(&mark)?) {
        (false, false) => return Ok(()),
        (false, true) => disk.remove(&mark)?,
        (true, false) => drop(disk.open(&mark, OpenMode::CreateNew)?),
        (true, true) => {}
    }
    disk.sync_dir(&dir)
}
