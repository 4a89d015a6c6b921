//! etcd's `--force-new-cluster`: a [`Recovery`] at the start, without a question to the operator.
//!
//! The node surveys its old members first. It has bound its own peer port by then, but does not
//! answer there. So of two reachable nodes with the flag, at least one finds the other silent or
//! leading, and refuses. The node ignores a program with unrelated data at an old address.
//!
//! The file `FORCED` records that the flag has acted. Only a start without the flag removes it, so
//! a flag that stays in a unit does not split the cluster after it has grown again.

use super::health;
use super::restore::warn_of_recovery_jump;
use crate::config::start_plan::{FORCED_MARK, SeedState};
use crate::config::{Config, Formation, settings};
use beachdb_base::shell::shell_path;
use beachdb_base::{ClusterUid, MemberRole};
use beachdb_client::{SurveyError, survey};
use beachdb_env::{Disk, Env, IoResult, OpenMode, Random};
use beachdb_node::{NewCluster, RecoverError, Recovery, RecoveryPlan, Seed};
use beachdb_proto::frame::FrameError;
use beachdb_proto::{Survey, SurveyReply};
use beachdb_tls::{CertificateFault, ClientTls, SessionError};
use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, BufReader, Read};

const CUT_LOG: &str = "the log was cut short, so acknowledged writes may be missing; nothing was \
    changed; if this directory is a copy, copy it again; otherwise, beachd recover \
    --force-new-cluster accepts the loss and keeps the remaining data";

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
    let jump = config.settings.find(&settings::REVISION_JUMP);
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
            ask(None, config, tls)?;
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
            ask(Some(recovery.plan()), config, tls)?;
            recovery
        }
    };

    let plan = recovery.with_lineage().with_fixed_jump(jump).carry_out()?;
    warn_of_recovery_jump(env, dir, jump);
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
    plan: Option<&RecoveryPlan>,
    config: &Config,
    tls: Option<&ClientTls>,
) -> Result<(), String> {
    let members = old_members(config, plan);
    let old = plan.map_or(ClusterUid::NONE, |plan| plan.old_cluster);
    let source = plan.iter().flat_map(|plan| plan.old_members());
    let source = source.map(|replica| (replica.node.0, replica.incarnation)).collect();
    let question = Survey { source, token: config.expectations().token(), ..Survey::default() };

    let (mut running, mut untrusted) = (0, 0);
    let known_voters = members.values().filter(|is_voter| **is_voter).count() + 1;
    for (address, &is_voter) in &members {
        let objection = match survey(address, tls, &question) {
            Err(SurveyError::Unreachable(_)) => continue,
            // The data of a waiting import may come from that etcd.
            Err(SurveyError::NoReply(_)) if plan.is_some() && is_etcd(address) => {
                log::warn!("start: ignored an etcd at an old address at={address}");
                continue;
            }
            Err(error) if is_untrusted(&error) || is_garbled(&error) => {
                // One node with other TLS settings suggests a reused address. A majority suggests
                // that the settings of this node are wrong.
                untrusted += usize::from(is_voter && is_untrusted(&error));
                if 2 * untrusted <= known_voters {
                    let error = error.to_string();
                    log::warn!(
                        "start: ignored a program at an old address at={address} error={error:?}"
                    );
                    continue;
                }
                format!(
                    "may belong to a running majority that has another CA, or requires TLS ({error})"
                )
            }
            Err(error) => format!("runs, and may be forcing too ({error})"),
            Ok(reply) if is_unrelated(&reply, old, config) => continue,
            Ok(reply) if reply.has_leader => "has a leader".to_owned(),
            Ok(reply) => {
                running += usize::from(is_voter && reply.uid == old.0 && !reply.is_free);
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

/// Whether etcd has this peer port. It ignores a survey, because it waits for a line of HTTP.
fn is_etcd(address: &str) -> bool {
    let Ok(socket) = health::get(address, "/version") else { return false };

    // etcd may keep the connection open, so the search ends at the first key of its JSON.
    let parts = BufReader::new(socket.take(4 << 10)).split(b'"');
    parts.map_while(Result::ok).any(|part| part == b"etcdserver")
}

/// Whether the answer is in another protocol. A member that is forcing too is silent instead.
fn is_garbled(error: &SurveyError) -> bool {
    let SurveyError::NoReply(error) = error else { return false };
    error.get_ref().is_some_and(|cause| cause.is::<FrameError>())
}

/// Whether the answer has a certificate from an unknown authority, or demands TLS from a node
/// without it. A member that dislikes this node's certificate sends an alert instead.
fn is_untrusted(error: &SurveyError) -> bool {
    let error = match error {
        SurveyError::NoReply(error) => error,
        SurveyError::Refused(why) => return why.starts_with("this node requires TLS"),
        SurveyError::Unreachable(_) => return false,
    };
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<SessionError>());
    cause.is_some_and(|it| it.fault == Some(CertificateFault::Untrusted))
}

/// Whether a node belongs neither to the `old` cluster, nor to one that was made from its data.
fn is_unrelated(reply: &SurveyReply, old: ClusterUid, config: &Config) -> bool {
    if reply.cluster != config.get(&settings::CLUSTER_ID) {
        return true;
    }
    match reply.is_related {
        Some(is_related) => !is_related && reply.uid != old.0,
        None => config.expectations().has_other_token(reply.token),
    }
}

/// Records whether this start has the flag. Call it before the opened node takes its first step.
pub(crate) fn record(disk: &dyn Disk, config: &Config) -> IoResult<()> {
    let dir = config.data_dir();
    let mark = dir.join(FORCED_MARK);
    match (config.forces_new_cluster, disk.exists(&mark)?) {
        (false, false) => return Ok(()),
        (false, true) => disk.remove(&mark)?,
        (true, false) => drop(disk.open(&mark, OpenMode::CreateNew)?),
        (true, true) => {}
    }
    disk.sync_dir(&dir)
}
