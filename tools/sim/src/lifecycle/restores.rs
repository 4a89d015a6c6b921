//! The tasks that restore and recover. Nodes of the old cluster run until the operator needs their
//! machines.

use super::backups::back_up;
use super::promises::Source;
use super::site::Site;
use super::{Restore, Tools, broken, members};
use crate::hooks::{Verdict, Violation};
use crate::world::recover_directory;
use crate::world::{DEFAULT_NAME, Intent};
use beachdb_base::ClusterUid;
use beachdb_env::sim;
use beachdb_env::{Env, Random};
use beachdb_node::NodeState;
use beachdb_proto::Survey;
use beachdb_server::restore::{self, RestoreArgs};
use beachdb_server::{Command, read_settings};
use std::io;
use std::path::Path;
use std::sync::Arc;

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

/// The environment of an offline command.
fn command_env(site: &mut Site, slot: usize, behind_ms: u64) -> Env {
    Env {
        clock: site.world.wall_clock.of_command(site.world.now(), behind_ms),
        disk: Arc::new(site.machine(slot).disk.clone()),
        ..sim::env(site.random.next_u64()).0
    }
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

    // The restore of a checkpoint needs a new name, which etcd's flags cannot give. With only two
    // names, old members often have the same one.
    let checkpoint_name = site.backups[backup].checkpoint_name();
    let how =
        if how == Restore::AsSeeds && checkpoint_name.is_some() { Restore::OnEach } else { how };
    if checkpoint_name.is_some() {
        site.tools = Tools::Native;
    } else if how == Restore::AsSeeds {
        site.tools = Tools::Kubeadm;
    }
    site.cluster_name =
        if checkpoint_name == Some(DEFAULT_NAME) { "restored" } else { DEFAULT_NAME };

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
pub fn restore_node(
    site: &mut Site,
    slot: usize,
    backup: usize,
    list: &[usize],
) -> Result<ClusterUid, Violation> {
    // The command takes a list only on the first node of that list.
    let is_listed = list.iter().min() == Some(&slot) && site.random.chance(3, 4);
    site.marks.add(RESTORED_UNLISTED, (!is_listed && list.len() > 1).into());
    prepare_machine(site, slot, backup, list.len());
    site.set_flags(slot, Intent::Found, if is_listed { list } else { &[] });
    run_restore(site, slot, backup)?;

    if list.len() == 1 && site.random.chance(2, 3) {
        site.set_flags(slot, Intent::Join, list);
        site.start_again(slot)?;
    } else {
        site.start_listing(slot, list)?;
    }
    site.repeat("node-starts", |site| Ok(site.node(slot).map(|node| node.cluster())))
}

/// Gives a machine a new disk that has only the backup. Its cluster will have this many voters.
pub fn prepare_machine(site: &mut Site, slot: usize, backup: usize, voters: usize) {
    site.erase(slot);
    let (number, seed) = (site.next_number(), site.random.next_u64());
    let backup = &site.backups[backup];
    let machine = &mut site.world.machines[slot];
    machine.flags.dir = format!("/simulated/data-{number}");
    machine.disk = backup.copy_disk(seed);

    site.world.note(format_args!("=== n{} is restored from {:?}", slot + 1, backup.source));
    site.rules().expect_restore(slot, backup.source, voters);
}

/// Runs `beachd restore --no-start` with the machine's flags.
fn run_restore(site: &mut Site, slot: usize, backup: usize) -> Verdict {
    // The operator compensates for a wrong clock.
    let is_clock_wrong = site.random.chance(1, 10);
    let behind_ms = if is_clock_wrong { BEHIND_MS } else { 0 };
    site.world.machines[slot].behind_ms = behind_ms;

    let from = site.backups[backup].path.clone();
    let words = site.machine(slot).flags.restore_command(
        &site.world.shape,
        &from,
        behind_ms * REVISIONS_PER_MS,
    );
    restore_with(site, slot, &words, from, behind_ms)?;

    if is_clock_wrong {
        site.marks.add(WRONG_CLOCK, 1);
        for backup in &mut site.backups {
            backup.lacks_bump = true;
        }
    }
    Ok(())
}

/// Restores `from` on a machine, with the settings in a command line.
pub fn restore_with(
    site: &mut Site,
    slot: usize,
    words: &[String],
    from: String,
    behind_ms: u64,
) -> Verdict {
    site.world.note(format_args!("=== n{} restores with {}", slot + 1, words.join(" ")));
    let env = command_env(site, slot, behind_ms);
    let failed = |error: String| {
        Violation::new("backups-can-be-restored", format!("n{}: {error}", slot + 1))
    };

    let (cli, _, config) = read_settings(words, &*env.disk).map_err(failed)?;
    let args = match cli.command {
        Some(Command::Restore(args)) => args,
        _ => RestoreArgs { from: from.into(), no_start: true, ..RestoreArgs::default() },
    };
    restore::run(&args, &config, &env, &mut site.random, &mut io::sink())
        .map_err(|it| failed(it.to_string()))
}

/// Starts the other members of a restored cluster on empty directories.
pub fn start_empty(site: &mut Site, others: &[usize]) -> Verdict {
    // All stop first, because any restored node would add an empty one to its own cluster.
    for slot in others {
        site.erase(*slot);
    }
    for slot in others {
        match site.random.below(3) {
            0 => site.start_joining(*slot)?,
            1 => site.start_listing(*slot, &site.members.clone())?,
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
        site.world.cut_off(slot, LONGEST_WAIT_MS);
    }
    site.start_listing(slot, &[slot])?;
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
        site.rules().clusters.get_mut(site.cluster).expect_voters(site.members.len());
        members::remove_planned(site, *slot)?;
    }
    site.marks.add(GAVE_UP, 1);
    Ok(())
}

pub fn recover(site: &mut Site) -> Verdict {
    // A node that was cut off lags, or has entries that the others will never commit.
    let slot = site.any_member();
    site.world.cut_off(slot, 1_000);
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
        let term_as_leader = |site: &Site| {
            let (_, node) =
                site.leader().filter(|(leader, node)| *leader == slot && node.is_ready())?;
            Some(node.raft().term())
        };
        let before = term_as_leader(site);
        let Some(reply) = site.survey(slot, &Survey::default())? else { continue };
        if reply.has_leader {
            site.stop(slot);
        } else if before.is_some() && before == term_as_leader(site) {
            broken("leaders-object-to-forcing", format!("n{} replies {reply:?}", slot + 1))?;
        }
    }
    Ok(())
}

/// Runs `beachd recover`, and starts the node with its old flags.
pub fn recover_node(site: &mut Site, slot: usize) -> Result<ClusterUid, Violation> {
    run_recovery(site, slot, false)
}

/// The same for a node whose log has lost entries that it had synced.
pub fn recover_cut_log(site: &mut Site, slot: usize) -> Result<ClusterUid, Violation> {
    run_recovery(site, slot, true)
}

fn run_recovery(site: &mut Site, slot: usize, is_cut: bool) -> Result<ClusterUid, Violation> {
    site.stop(slot);
    let env = command_env(site, slot, 0);
    let machine = &mut site.world.machines[slot];
    let (dir, max_sessions) = (Path::new(&machine.flags.dir), site.world.shape.max_sessions);
    let (plan, _) = recover_directory(&machine.disk, dir, &env, max_sessions, &mut site.random);
    let plan =
        plan.map_err(|error| Violation::new("recover-refused", format!("n{}: {error}", slot + 1)))?;
    let before = machine.replica().expect("it has run");
    machine.replicas.push(plan.identity.replica());

    let (cluster, synced) = site.rules().synced(before);
    if plan.last.0 < synced && !is_cut {
        let what =
            format!("{before} had synced entry {synced}, but its recovery ends at {}", plan.last.0);
        broken("recovery-keeps-the-log", what)?;
    }

    let taken_at = site.world.fastest_clock();
    let committed = synced.min(plan.last.0).max(plan.applied.0);
    let members = site.rules().clusters.get(cluster).members().clone();
    let was_only_voter =
        members.voters().chain(plan.others.voters()).all(|it| it.node == before.node);
    let source = Source { cluster, committed, last: plan.last.0, was_only_voter, taken_at };
    site.world.note(format_args!("=== n{} is recovered from {source:?}", slot + 1));
    site.rules().clusters.derive(plan.cluster, source, 1);
    site.start_again(slot)?;
    Ok(plan.cluster)
}
