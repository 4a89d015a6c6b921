//! etcd's `--force-new-cluster`: a [`Recovery`] at the start, without a question to the operator.
//!
//! The node surveys its old members first. It has bound its own peer port by then, but does not
//! answer there. So of two reachable nodes with the flag, at least one finds the other silent or
//! leading, and refuses.
//!
//! The file `FORCED` records that the flag has acted. Only a start without the flag removes it, so
//! a flag that stays in a unit does not split the cluster after it has grown again.

use super::restore::warn_of_jump;
use crate::settings::config::{Config, settings};
use beachdb_base::shell::shell_path;
use beachdb_base::{ClusterUid, Member};
use beachdb_client::internal::{SurveyError, survey};
use beachdb_env::os::OsRandom;
use beachdb_env::{Disk, Env, IoResult, OpenMode, Random};
use beachdb_node::internal::Seed;
use beachdb_node::{NewCluster, RecoverError, Recovery};
use beachdb_proto::internal::Survey;
use beachdb_tls::ClientTls;
use std::error::Error;

const MARK: &str = "FORCED";

/// Recovers the data directory if the flag is new. Blocks.
pub(crate) fn run(
    env: &Env,
    config: &Config,
    tls: Option<&ClientTls>,
) -> Result<(), Box<dyn Error>> {
    let (disk, dir) = (&*env.disk, &config.data_dir());
    if !config.forces_new_cluster() || disk.exists(&Seed::of(disk, dir).chosen_dir())? {
        return Ok(());
    }
    if disk.exists(&dir.join(MARK))? {
        log::warn!("start: --force-new-cluster has already acted and is ignored, remove it");
        return Ok(());
    }

    let mut random = OsRandom::new();
    let fresh = (random.next_u64(), ClusterUid::drawn(random.next_u64()));
    let recovery = match Recovery::prepare(env, dir, fresh, &NewCluster::default()) {
        Err(RecoverError::NoData { .. }) => {
            log::warn!("start: --force-new-cluster is ignored, because this node has no data");
            return Ok(());
        }
        prepared => prepared?,
    };

    let mut addresses: Vec<&str> = recovery
        .plan()
        .others
        .members()
        .map(|Member { peer_address, .. }| &peer_address[..])
        .collect();
    addresses.retain(|address| Some(*address) != config.advertise_peer.as_deref());
    for address in addresses {
        if let Some(objection) = objection(address, config, tls) {
            return Err(format!(
                "--force-new-cluster is refused, because the old member at {address} {objection}. \
                 Nothing was changed. Remove the flag, or stop that member. To override this \
                 check, run `beachd recover --force-new-cluster --data-dir {}`",
                shell_path(dir)
            )
            .into());
        }
    }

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

fn objection(address: &str, config: &Config, tls: Option<&ClientTls>) -> Option<String> {
    match survey(address, tls, &Survey::default()) {
        Ok(reply) if reply.has_leader && reply.cluster == config.get(&settings::CLUSTER_ID) => {
            Some("has a leader".into())
        }
        Ok(_) | Err(SurveyError::Unreachable(_)) => None,
        Err(error) => Some(format!("runs, and may be forcing too ({error})")),
    }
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
