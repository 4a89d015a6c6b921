//! The tasks that back up, restore, and recover. Nodes of the old cluster run until the operator
//! needs their machines.

use super::site::Site;
use super::timeline::Source;
use super::{Restore, Tools, broken, members};
use crate::hooks::{Verdict, Violation, WorldView};
use crate::operator::node_of;
use crate::recover::recover_directory;
use crate::slot::{CLUSTER, repair};
use beachdb_base::ClusterUid;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_env::{Env, Random};
use beachdb_node::{Bootstrap, NodeState, RestoreOptions, RestorePlan, restore_checkpoint};
use beachdb_proto::{AdminRequest, Request, Response};

pub const RESTORED_AGAIN: &str = "operator: restored a backup again";
pub const RESTORED_OLDER: &str = "operator: restored an older backup";
pub const RESTORED_ON_EACH: &str = "operator: restored on each member";
pub const RESTORED_UNLISTED: &str = "operator: gave the list only to the start after a restore";
pub const WRONG_CLOCK: &str = "operator: restored with a wrong clock and --bump-revision";
pub const INVITED: &str = "restored cluster claimed a node that listed only itself";
pub const GAVE_UP: &str = "operator: removed the planned members of a restore";
pub const RECOVERED: &str = "operator: recovered a member";
pub const TOO_EARLY: &str = "restored cluster stopped a node that had founded its own";
pub const FOUND_RIVAL: &str = "node that was restored without a list found a rival";
pub const MARKS: [&str; 10] = [
    TOO_EARLY,
    FOUND_RIVAL,
    RESTORED_AGAIN,
    RESTORED_OLDER,
    RESTORED_ON_EACH,
    RESTORED_UNLISTED,
    WRONG_CLOCK,
    INVITED,
    GAVE_UP,
    RECOVERED,
];

/// The error of a wrong clock.
const BEHIND_MS: u64 = 3_600_000;
/// The rate of the revision clock.
const REVISIONS_PER_MS: u64 = 200;
/// How long a restored node may have to wait for the others. Most leases are shorter.
const LONGEST_WAIT_MS: u64 = 4_000;

/// A checkpoint, on a copy of the disk that it was written to.
pub struct Backup {
    disk: SimDisk,
    dir: String,
    cluster_name: &'static str,
    source: Source,
    was_restored: bool,
    /// A later bump puts clusters ahead of the revision clock, so B3 does not cover this backup.
    lacks_bump: bool,
}

pub fn command_env(site: &Site, slot: usize, behind_ms: u64) -> Env {
    Env {
        clock: site.wall_clock.of_command(site.world.core.now, behind_ms),
        ..site.slot(slot).host.env()
    }
}

pub fn back_up(site: &mut Site) -> Verdict {
    let backup = site.repeat("backup-is-made", |site| {
        // `beachctl checkpoint` reads first, because a node copies only what it has applied.
        let slot = site.any_member();
        if !site.catch_up(slot)? {
            return Ok(None);
        }

        let dir = format!("/backup-{}", site.next_number());
        let reply = site.ask(slot, &Request::Admin(AdminRequest::Checkpoint { dir: &dir }))?;
        let Some(Response::Written { index, .. }) = reply else { return Ok(None) };

        let seed = site.random.next_u64();
        let disk = site.slot(slot).host.disk.fork(seed);
        let taken_at = site.world.core.fastest_clock();
        let source = Source {
            cluster: site.cluster,
            committed: index,
            last: index,
            was_only_voter: false,
            taken_at,
        };
        Ok(Some(Backup {
            disk,
            dir,
            cluster_name: site.cluster_name,
            source,
            was_restored: false,
            lacks_bump: false,
        }))
    })?;
    site.backups.push(backup);

    // A restore then loses at least this write.
    site.await_write()
}

pub fn restore(site: &mut Site, age: usize, voters: usize, how: Restore) -> Verdict {
    site.backups.retain(|backup| !backup.lacks_bump);
    if site.backups.is_empty() {
        back_up(site)?;
    }
    let newest = site.backups.len() - 1;
    let backup = newest.saturating_sub(age);
    let was_restored = std::mem::replace(&mut site.backups[backup].was_restored, true);
    site.marks.add(RESTORED_AGAIN, was_restored.into());
    site.marks.add(RESTORED_OLDER, (backup < newest).into());

    // A restore needs a new name. With only two names, old members often have the same one.
    site.cluster_name =
        if site.backups[backup].cluster_name == CLUSTER { "restored" } else { CLUSTER };
    site.members.clear();
    while site.members.len() < voters.max(1)
        && let Some(slot) = site.any_spare()
    {
        site.members.push(slot);
    }
    let others = site.members[1..].to_vec();

    if others.is_empty() || how == Restore::OnEachWithoutList {
        return restore_without_list(site, backup);
    }
    if how == Restore::AsSeeds {
        return super::seeds::restore(site, backup);
    }
    let list = site.members.clone();
    site.cluster = restore_node(site, list[0], backup, &list)?;
    if how == Restore::OnEach {
        for slot in &others {
            site.pause_up_to(300)?;
            restore_node(site, *slot, backup, &list)?;
        }
        site.marks.add(RESTORED_ON_EACH, 1);
    }
    site.pause_up_to(LONGEST_WAIT_MS)?;

    match how {
        Restore::OnOne | Restore::OnEach => start_empty(site, &others)?,
        Restore::OnEachWithoutList | Restore::AsSeeds => unreachable!("it has its own steps"),
        Restore::WithoutOthers => give_up(site, &others)?,
        Restore::ThenRecover => {
            site.members.truncate(1);
            site.wait("restored-node-waits", |site| {
                site.state(site.members[0]) == Some(NodeState::Restored)
            })?;
            return recover(site);
        }
    }
    site.await_write()
}

/// Restores each member alone. The operator keeps one that serves, and adds the others to it.
fn restore_without_list(site: &mut Site, backup: usize) -> Verdict {
    let slots = std::mem::take(&mut site.members);
    let mut restored = Vec::new();
    for slot in &slots {
        restored.push((*slot, restore_node(site, *slot, backup, &[*slot])?));
        site.pause_up_to(300)?;
    }

    let has_decided = |site: &Site, slot: usize| {
        matches!(site.state(slot), Some(NodeState::Serving | NodeState::Conflict))
    };
    site.wait("inquiries-end", |site| slots.iter().all(|slot| has_decided(site, *slot)))?;
    restored.retain(|(slot, _)| site.state(*slot) == Some(NodeState::Serving));
    site.marks.add(FOUND_RIVAL, (slots.len() - restored.len()) as u64);

    // If a node of an earlier restore is the rival of all, the operator overrides the conflict.
    let (kept, cluster) = match restored.pop() {
        Some(newest) => newest,
        None => (slots[0], recover_node(site, slots[0])?),
    };
    site.cluster = cluster;
    site.members = vec![kept];

    for slot in slots.into_iter().filter(|slot| *slot != kept) {
        site.rejoin(slot)?;
        site.start_again(slot)?;
        members::add(site, slot)?;
    }
    site.await_write()
}

/// Restores a backup on a machine, and starts its node with this list of members.
fn restore_node(
    site: &mut Site,
    slot: usize,
    backup: usize,
    list: &[usize],
) -> Result<ClusterUid, Violation> {
    let (plan, source) = prepare_machine(site, slot, backup)?;
    run_restore(site, slot, &plan, list)?;

    site.world.core.note(format_args!("=== n{} is restored from {source:?}", slot + 1));
    site.judge.borrow_mut().clusters.derive(plan.cluster, source, list.len());
    let joins = list.len() == 1 && site.random.chance(2, 3);
    site.start(slot, if joins { Bootstrap::Join } else { site.list(list) })?;
    Ok(plan.cluster)
}

/// Gives a machine a new disk that has only the backup.
pub fn prepare_machine(
    site: &mut Site,
    slot: usize,
    backup: usize,
) -> Result<(RestorePlan, Source), Violation> {
    site.erase(slot)?;
    let data_dir = format!("data-{}", site.next_number());
    let backup = &site.backups[backup];
    let source = backup.source;
    let s = &mut site.world.core.slots[slot];
    s.dir = data_dir.into();
    s.host.disk = backup.disk.fork(site.random.next_u64());
    repair(&s.host.disk);
    s.host.crash(CrashKind::PowerLoss);

    let plan = RestorePlan {
        from: backup.dir.clone().into(),
        data_dir: s.dir.clone(),
        cluster_id: site.cluster_name.to_owned(),
        node_id: s.replica.node,
        incarnation: s.replica.incarnation,
        cluster: ClusterUid::drawn(site.random.next_u64()),
        peer_address: s.flags.peer_address.clone(),
        client_address: String::new(),
        range_end: None,
    };
    Ok((plan, source))
}

/// Runs `beachd restore`, with or without the list of members.
fn run_restore(site: &mut Site, slot: usize, plan: &RestorePlan, list: &[usize]) -> Verdict {
    let mut options = RestoreOptions::default();
    if site.random.chance(1, 2) {
        let others = list.iter().filter(|other| **other != slot);
        options.planned_voters =
            others.map(|other| (node_of(*other), site.address(*other))).collect();
    } else if list.len() > 1 {
        site.marks.add(RESTORED_UNLISTED, 1);
    }

    // The operator compensates for a wrong clock.
    let is_clock_wrong = site.random.chance(1, 10);
    let behind_ms = if is_clock_wrong { BEHIND_MS } else { 0 };
    options.bump_revision = behind_ms * REVISIONS_PER_MS;
    if let Err(error) = restore_checkpoint(&command_env(site, slot, behind_ms), plan, &options) {
        return broken("checkpoints-can-be-restored", format!("n{}: {error}", slot + 1));
    }

    if is_clock_wrong {
        site.marks.add(WRONG_CLOCK, 1);
        for backup in &mut site.backups {
            backup.lacks_bump = true;
        }
    }
    Ok(())
}

/// Starts the other members of a restored cluster on empty directories.
pub fn start_empty(site: &mut Site, others: &[usize]) -> Verdict {
    // All stop first, because any restored node would add an empty one to its own cluster.
    for slot in others {
        site.erase(*slot)?;
    }
    for slot in others {
        match site.random.below(3) {
            0 => site.start(*slot, Bootstrap::Join)?,
            1 => site.start(*slot, site.list(&site.members))?,
            _ => start_as_first_member(site, *slot)?,
        }
        site.pause_up_to(500)?;
    }
    Ok(())
}

/// Starts a node that lists only itself. If the restored cluster does not reach it in time, it
/// founds its own cluster, which a later claim stops.
fn start_as_first_member(site: &mut Site, slot: usize) -> Verdict {
    if site.random.chance(1, 3) {
        site.cut_off(slot, LONGEST_WAIT_MS);
    }
    site.start(slot, site.list(&[slot]))?;
    let has_joined = |site: &mut Site| {
        site.repeat("member-is-added", |site| {
            let node = site.node(slot).filter(|node| !node.is_blank());
            Ok(node.map(|node| node.cluster() == site.cluster))
        })
    };

    if !has_joined(site)? {
        site.pause(LONGEST_WAIT_MS)?;
    }
    // A crash during the pause may have undone the founding, so that the node could still join.
    if has_joined(site)? {
        site.marks.add(INVITED, 1);
        return Ok(());
    }
    site.marks.add(TOO_EARLY, (site.state(slot) == Some(NodeState::Conflict)).into());
    site.rejoin(slot)?;
    site.start_again(slot)
}

/// Removes the members for which a restored node waits.
fn give_up(site: &mut Site, others: &[usize]) -> Verdict {
    for slot in others {
        site.members.retain(|member| member != slot);
        site.judge.borrow_mut().clusters.get_mut(site.cluster).expect_voters(site.members.len());
        members::remove_planned(site, *slot)?;
    }
    site.marks.add(GAVE_UP, 1);
    Ok(())
}

pub fn recover(site: &mut Site) -> Verdict {
    // A node that was cut off lags, or has entries that the others will never commit.
    let slot = site.any_member();
    site.cut_off(slot, 1_000);
    site.pause_up_to(1_000)?;
    if site.tools == Tools::Kubeadm {
        stop_objectors(site, slot)?;
    }

    site.cluster = recover_node(site, slot)?;
    site.members = vec![slot];
    site.marks.add(RECOVERED, 1);
    site.await_write()
}

/// `--force-new-cluster` surveys the old members. The operator stops those that have a leader.
fn stop_objectors(site: &mut Site, forcing: usize) -> Verdict {
    for slot in site.members.clone().into_iter().filter(|slot| *slot != forcing) {
        let Some(reply) = site.survey(slot) else { continue };
        let is_leading =
            site.leader().is_some_and(|(leader, node)| leader == slot && node.is_ready());
        if reply.has_leader {
            site.stop(slot)?;
        } else if is_leading {
            broken("leaders-object-to-forcing", format!("n{} replies {reply:?}", slot + 1))?;
        }
    }
    Ok(())
}

/// Runs `beachd recover`, and starts the node with its old flags.
pub fn recover_node(site: &mut Site, slot: usize) -> Result<ClusterUid, Violation> {
    site.stop(slot)?;
    let env = command_env(site, slot, 0);
    let s = &mut site.world.core.slots[slot];
    let (plan, _) =
        recover_directory(s, &env, site.world.core.shape.max_sessions, &mut site.random);
    let plan =
        plan.map_err(|error| Violation::new("recover-refused", format!("n{}: {error}", slot + 1)))?;
    let before = std::mem::replace(&mut s.replica, plan.identity.replica());

    let (cluster, synced) = site.judge.borrow().synced(before);
    if plan.last.0 < synced {
        let what =
            format!("{before} had synced entry {synced}, but its recovery ends at {}", plan.last.0);
        broken("recovery-keeps-the-log", what)?;
    }

    let taken_at = site.world.core.fastest_clock();
    let committed = synced.max(plan.applied.0);
    let members = site.judge.borrow().clusters.get(cluster).members().clone();
    let was_only_voter =
        members.voters().chain(plan.others.voters()).all(|it| it.node == before.node);
    let source = Source { cluster, committed, last: plan.last.0, was_only_voter, taken_at };
    site.world.core.note(format_args!("=== n{} is recovered from {source:?}", slot + 1));
    site.judge.borrow_mut().clusters.derive(plan.cluster, source, 1);
    site.start_again(slot)?;
    Ok(plan.cluster)
}
