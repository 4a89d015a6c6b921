//! The tasks in which unrelated clusters with the default name reuse each other's addresses.
//!
//! All of them run under etcd's flags. They differ in their tokens, or else in their members'
//! names.

use super::site::Site;
use super::states::LISTEN_NS;
use super::{Encounter, Tools, backups, broken, members, restores};
use crate::hooks::Verdict;
use crate::world::repair;
use crate::world::{DEFAULT_NAME, Intent, Owner};
use beachdb_base::{ClusterUid, NodeId};
use beachdb_etcd::messages::{HeaderResponse, MemberAddRequest};
use beachdb_node::NodeState;

pub const PLANNED: &str = "new member had the address of a stranger's planned member";
pub const RETIRED: &str = "retired machine called the new owner of an address";
pub const DEAD: &str = "stranger ran at the address of a stopped member";
pub const RESTORED: &str = "restored node asked a stranger at an old member's address";
pub const MARKS: [&str; 4] = [PLANNED, RETIRED, DEAD, RESTORED];

const LISTEN_MS: u64 = LISTEN_NS / 1_000_000;
const KEEPS_SERVING: &str = "strangers-stop-nobody";

pub fn reuse(site: &mut Site, encounter: Encounter) -> Verdict {
    let slots = 0..site.world.machines.len();
    let spares: Vec<usize> = slots.filter(|slot| !site.members.contains(slot)).collect();
    let has_names = site.tools == Tools::Kubeadm;

    match (encounter, &spares[..]) {
        (Encounter::PlannedMember, &[stranger, joiner, ..]) => planned(site, stranger, joiner),
        (Encounter::RetiredMachine, &[reused, retired, ..]) => retired_boots(site, reused, retired),
        (Encounter::Restore, _) if site.members.len() >= 2 => restore_beside(site),
        _ if has_names && site.members.len() >= 3 => take_dead_address(site),
        _ => members::grow(site),
    }
}

/// Starts a node of another owner on an empty disk, with these slots in its list.
fn start(site: &mut Site, slot: usize, owner: Owner, list: &[usize]) -> Verdict {
    site.erase(slot);
    site.set_flags(slot, Intent::Found, list);
    let flags = &mut site.world.machines[slot].flags;
    flags.is_etcd = true;
    flags.cluster_name = DEFAULT_NAME;
    flags.owner = owner;

    site.rules().strangers.insert(slot);
    site.start_again(slot)
}

/// Founds a cluster of one.
fn found(site: &mut Site, slot: usize, owner: Owner) -> Verdict {
    // Without tokens, a member that has just started cannot name the node that it expects.
    let is_excused = !site.world.deployment.has_tokens;
    let was_calm = site.world.is_calm();
    start(site, slot, owner, &[slot])?;
    site.wait(KEEPS_SERVING, |site| {
        site.node(slot).is_some_and(|node| node.is_ready() || node.state() == NodeState::Joining)
    })?;

    match site.state(slot) {
        Some(NodeState::Joining) if is_excused && !was_calm => found(site, slot, owner),
        Some(NodeState::Joining) => broken(KEEPS_SERVING, format!("n{} was absorbed", slot + 1)),
        _ => Ok(()),
    }
}

/// The node in this slot must serve a cluster of its own after others have had time to call it.
fn expect_service(site: &mut Site, slot: usize) -> Verdict {
    site.pause_up_to(2 * LISTEN_MS)?;
    site.wait(KEEPS_SERVING, |site| {
        site.node(slot).is_some_and(|node| node.is_ready() && node.cluster() != site.cluster)
    })
}

/// Erases the machine's disk, and marks the machine as unused.
fn clear(site: &mut Site, slot: usize) {
    site.erase(slot);
    site.world.machines[slot].was_used = false;
}

/// Stops the old members of earlier clusters, which may lack a token or names.
fn stop_old_nodes(site: &mut Site) {
    for slot in 0..site.world.machines.len() {
        if !site.members.contains(&slot) {
            site.stop(slot);
        }
    }
}

/// The new member must end up in the cluster of its list.
fn planned(site: &mut Site, stranger: usize, joiner: usize) -> Verdict {
    stop_old_nodes(site);
    site.world.machines[stranger].flags.change_address();
    found(site, stranger, Owner::Staging)?;
    let peer_urls = vec![site.world.deployment.url_of(&site.address(joiner))];
    let request = MemberAddRequest { peer_urls, is_learner: true };
    site.etcd_call::<HeaderResponse>(stranger, "Cluster/MemberAdd", &request)?;

    // BeachDB's own `--join` has no list.
    site.erase(joiner);
    if site.tools == Tools::Kubeadm {
        site.start_joining(joiner)?;
    } else {
        site.start_listing(joiner, &[&site.members[..], &[joiner]].concat())?;
    }
    site.pause_up_to(LISTEN_MS)?;
    let cluster = site.node(joiner).map_or(ClusterUid::NONE, |node| node.cluster());
    if site.node(stranger).is_some_and(|node| node.cluster() == cluster) {
        return broken("clusters-never-mix", format!("n{} has joined a stranger", joiner + 1));
    }

    members::add(site, joiner)?;
    site.marks.add(PLANNED, 1);
    clear(site, stranger);
    Ok(())
}

/// The retired member has no majority, and claims the node at the address of its old partner.
fn retired_boots(site: &mut Site, reused: usize, retired: usize) -> Verdict {
    stop_old_nodes(site);
    let both = [reused, retired];
    for slot in both {
        site.world.machines[slot].flags.change_address();
    }
    for slot in both {
        start(site, slot, Owner::Retired, &both)?;
    }

    // A power loss during the founding may leave the two without a cluster.
    site.pause(2 * LISTEN_MS)?;
    let has_run = knows_name(site, retired, reused) && site.shut_down(retired)?;
    site.stop(retired);

    if has_run {
        found(site, reused, Owner::Staging)?;
        site.stop(reused);
        site.start_again(reused)?;
        site.start_again(retired)?;
        expect_service(site, reused)?;
        site.marks.add(RETIRED, 1);
    }
    both.into_iter().for_each(|slot| clear(site, slot));
    Ok(())
}

/// Whether the node in one slot has applied the name of the member in another one.
fn knows_name(site: &Site, slot: usize, member: usize) -> bool {
    let number = site.machine(member).replica().map_or(NodeId::ZERO, |replica| replica.node);
    site.node(slot).is_some_and(|node| node.extensions(number).name.is_some())
}

/// The members keep claiming the address, and both clusters must serve.
fn take_dead_address(site: &mut Site) -> Verdict {
    stop_old_nodes(site);
    let slot = site.any_member();
    site.wait("members-serve", |site| {
        site.members.iter().all(|other| *other == slot || knows_name(site, *other, slot))
    })?;
    site.await_write()?;
    site.stop(slot);
    let machine = site.machine(slot);
    let own = (machine.disk.clone(), machine.flags.clone(), machine.replicas.clone());

    found(site, slot, Owner::Staging)?;
    expect_service(site, slot)?;
    site.await_write()?;
    site.marks.add(DEAD, 1);

    site.erase(slot);
    let machine = &mut site.world.machines[slot];
    (machine.disk, machine.flags, machine.replicas) = own;
    repair(&machine.disk);
    site.start_again(slot)
}

/// The stranger has been recovered, so only its data shows that it is no rival.
fn restore_beside(site: &mut Site) -> Verdict {
    site.backups.clear();
    backups::back_up(site)?;
    let (own, lost) = (site.members[0], site.members[1]);
    for slot in 0..site.world.machines.len() {
        site.stop(slot);
    }

    found(site, lost, Owner::Staging)?;
    restores::recover_node(site, lost)?;
    site.wait(KEEPS_SERVING, |site| site.node(lost).is_some_and(|node| node.is_ready()))?;

    if site.backups[0].checkpoint_name() == Some(site.cluster_name) {
        site.cluster_name =
            if site.cluster_name == DEFAULT_NAME { "restored" } else { DEFAULT_NAME };
    }
    site.members = vec![own];
    site.cluster = restores::restore_node(site, own, 0, &[own])?;
    site.wait(KEEPS_SERVING, |site| site.state(own) == Some(NodeState::Serving))?;
    expect_service(site, lost)?;
    site.marks.add(RESTORED, 1);
    clear(site, lost);
    Ok(())
}
