//! The tasks that found a cluster and change its members.

use super::Tools;
use super::site::Site;
use crate::hooks::Verdict;
use crate::world::Intent;
use beachdb_base::{Member, MemberRole, NodeId};
use beachdb_etcd::messages::{
    HeaderResponse, MemberAddRequest, MemberListRequest, MemberListResponse, MemberRequest,
};
use beachdb_node::NodeState;
use beachdb_proto::AdminRequest;
use std::collections::BTreeMap;

pub const FOUNDER_LOST: &str = "operator: lost a member during the founding";
pub const ADDED: &str = "operator: added a member with beachctl";
pub const PLANNED: &str = "operator: added a member through the roster";
pub const REMOVED: &str = "operator: removed a running member";
pub const REMOVED_DOWN: &str = "operator: removed a stopped member";
pub const RETURNED: &str = "operator: added a removed replica again";
pub const MOVED: &str = "operator: moved one member";
pub const MOVED_ALL: &str = "operator: moved all members";
pub const RENUMBERED: &str = "operator: added a member of etcd under another number";
pub const ROTATED: &str = "operator: gave the members each other's addresses";
pub const MARKS: [&str; 10] = [
    ROTATED,
    RENUMBERED,
    FOUNDER_LOST,
    ADDED,
    PLANNED,
    REMOVED,
    REMOVED_DOWN,
    RETURNED,
    MOVED,
    MOVED_ALL,
];

pub fn found(site: &mut Site, tools: Tools, voters: usize, one_dies: bool) -> Verdict {
    let voters = voters.clamp(1, site.world.machines.len());
    site.tools = tools;
    site.members = match tools {
        Tools::Native | Tools::Init => (0..voters).collect(),
        Tools::Kubeadm => vec![0],
    };
    if tools == Tools::Init {
        site.tools = Tools::Native;
        return super::seeds::init(site);
    }
    for slot in site.members.clone() {
        site.start_listing(slot, &site.members.clone())?;
    }

    // A majority must serve sessions even if the first leader never meets the last member.
    let mut lost = None;
    if one_dies && site.members.len() >= 3 {
        let has_begun = |site: &Site, slot| site.node(slot).is_some_and(|node| !node.is_blank());
        site.wait("cluster-forms", |site| has_begun(site, 0) && has_begun(site, 1))?;
        lost = site.members.pop();
        site.stop(voters - 1);
    }

    site.cluster = site.repeat("cluster-forms", |site| {
        let mut nodes = site.members.iter().filter_map(|slot| site.node(*slot));
        Ok(nodes.find(|node| node.is_ready()).map(|node| node.cluster()))
    })?;
    site.await_write()?;
    super::disks::take_images(site);

    if let Some(slot) = lost {
        remove(site, slot)?;
        site.marks.add(FOUNDER_LOST, 1);
    }
    while site.members.len() < voters {
        grow(site)?;
    }
    Ok(())
}

pub fn grow(site: &mut Site) -> Verdict {
    let Some(slot) = site.any_spare() else { return Ok(()) };
    site.erase(slot);
    site.start_joining(slot)?;

    // Under etcd's flags, a blank node adopts the number that `beachctl` gives it.
    if site.tools == Tools::Kubeadm && site.random.chance(1, 4) {
        let number = NodeId(site.next_number());
        site.marks.add(RENUMBERED, 1);
        return add_with_beachctl(site, slot, number);
    }
    add(site, slot)
}

pub fn shrink(site: &mut Site, is_down: bool, returns: bool) -> Verdict {
    if site.members.len() < 2 {
        return Ok(());
    }
    let slot = site.any_member();
    if is_down && site.members.len() >= 3 {
        site.stop(slot);
        remove(site, slot)?;
        site.marks.add(REMOVED_DOWN, 1);
        if !returns && site.random.chance(1, 2) {
            // A later task may start it, when the cluster has changed further.
            return Ok(());
        }
        site.start_again(slot)?;
    } else {
        remove(site, slot)?;
        site.marks.add(REMOVED, 1);
    }
    site.wait("removed-member-learns", |site| site.state(slot) == Some(NodeState::Removed))?;
    if !returns {
        return Ok(());
    }

    // The roster adds only nodes without data.
    site.pause_up_to(1_000)?;
    if site.tools == Tools::Kubeadm {
        site.rejoin(slot)?;
        site.start_again(slot)?;
    } else {
        site.marks.add(RETURNED, 1);
    }
    add(site, slot)
}

pub fn readdress(site: &mut Site, all: bool) -> Verdict {
    let moved = if all { site.members.clone() } else { vec![site.any_member()] };
    // After a crash, a node may have forgotten the newest addresses of the others.
    let needs_list = all || site.random.chance(1, 3) || !site.terminate(moved[0])?;

    for slot in &moved {
        site.stop(*slot);
        site.world.machines[*slot].flags.change_address();
    }
    for slot in moved {
        if needs_list {
            site.start_listing(slot, &site.members.clone())?;
        } else {
            site.start_again(slot)?;
        }
    }

    site.marks.add(if all { MOVED_ALL } else { MOVED }, 1);
    site.wait("addresses-are-published", |site| {
        site.members.iter().all(|slot| knows_addresses(site, *slot))
    })
}

/// Each member starts on the machine of the next one, and later returns to its own.
pub fn rotate(site: &mut Site) -> Verdict {
    if site.members.len() < 2 {
        return grow(site);
    }
    let mut slots = site.members.clone();
    for _ in 0..2 {
        for slot in &slots {
            site.stop(*slot);
        }
        for pair in slots.windows(2) {
            site.world.swap_disks(pair[0], pair[1]);
        }

        let place = |slot: &usize| (site.machine(*slot).flags.home, site.address(*slot));
        let list: BTreeMap<usize, String> = slots.iter().map(place).collect();
        for slot in &slots {
            site.set_flags(*slot, Intent::Found, &[]);
            site.world.machines[*slot].flags.list.clone_from(&list);
            site.start_again(*slot)?;
        }
        site.wait("addresses-are-published", |site| {
            site.members.iter().all(|slot| knows_addresses(site, *slot))
        })?;
        site.settle()?;
        slots.reverse();
    }
    site.marks.add(ROTATED, 1);
    Ok(())
}

fn knows_addresses(site: &Site, slot: usize) -> bool {
    let Some(node) = site.node(slot) else { return false };
    let address_of = |number: NodeId| {
        let has_number =
            |slot: &&usize| site.machine(**slot).replica().is_some_and(|it| it.node == number);
        site.members.iter().find(has_number).map(|slot| site.address(*slot))
    };
    node.wants_links().all(|(peer, address)| address_of(peer).as_deref() == Some(address))
}

/// The number of a slot's node under BeachDB's own flags.
pub const fn number_of(slot: usize) -> NodeId {
    NodeId(slot as u64 + 1)
}

/// Makes a voter of the node that runs in this slot.
pub fn add(site: &mut Site, slot: usize) -> Verdict {
    if has_outdated_list(site, slot) {
        site.stop(slot);
        site.start_joining(slot)?;
    }
    if site.tools != Tools::Kubeadm {
        site.marks.add(ADDED, 1);
        return add_with_beachctl(site, slot, number_of(slot));
    }

    let as_learner = site.random.chance(1, 2);
    site.members.push(slot);
    site.marks.add(PLANNED, 1);
    site.repeat("member-is-added", |site| {
        super::disks::take_image_with_learner(site, slot);
        match committed_member(site, slot) {
            Some(Member { role: MemberRole::Voter, .. }) => return Ok(Some(())),
            Some(Member { replica, .. }) if as_learner => {
                change(site, "MemberPromote", replica.node)?
            }
            // The leader promotes a planned voter by itself.
            Some(_) => {}
            None => request_addition(site, slot, as_learner)?,
        }
        Ok(None)
    })
}

/// Whether the flags list other nodes, of which none is a member. The node then refuses to join.
fn has_outdated_list(site: &Site, slot: usize) -> bool {
    let list = &site.machine(slot).flags.list;
    let mut others = list.iter().filter(|(listed, _)| **listed != slot).peekable();
    others.peek().is_some()
        && others.all(|(other, at)| !site.members.contains(other) || site.address(*other) != *at)
}

fn add_with_beachctl(site: &mut Site, slot: usize, node: NodeId) -> Verdict {
    site.members.push(slot);
    site.repeat("member-is-added", |site| {
        super::disks::take_image_with_learner(site, slot);
        match committed_member(site, slot) {
            Some(Member { role: MemberRole::Voter, .. }) => return Ok(Some(())),
            Some(_) => site.command(AdminRequest::Promote(node))?,
            None => site.command(AdminRequest::Add { node, peer_address: &site.address(slot) })?,
        }
        Ok(None)
    })
}

/// Runs `member add` once, with the address of this slot.
pub fn request_addition(site: &mut Site, slot: usize, is_learner: bool) -> Verdict {
    let address = site.address(slot);
    if site.tools != Tools::Kubeadm {
        return site.command(AdminRequest::Add { node: number_of(slot), peer_address: &address });
    }

    let request =
        MemberAddRequest { peer_urls: vec![site.world.deployment.url_of(&address)], is_learner };
    site.etcd_command::<HeaderResponse>("Cluster/MemberAdd", &request)?;
    Ok(())
}

/// Removes the member of this slot.
pub fn remove(site: &mut Site, slot: usize) -> Verdict {
    site.members.retain(|member| *member != slot);
    site.repeat("member-is-removed", |site| {
        let Some(Member { replica, .. }) = committed_member(site, slot) else {
            return Ok(Some(()));
        };
        request_removal(site, replica.node)?;
        Ok(None)
    })
}

/// Replaces a member by the blank node that runs in its slot.
pub fn replace(site: &mut Site, slot: usize) -> Verdict {
    remove(site, slot)?;
    add(site, slot)
}

/// Removes the member or the planned member at the address of this slot.
pub fn remove_planned(site: &mut Site, slot: usize) -> Verdict {
    let url = site.world.deployment.url_of(&site.address(slot));
    site.repeat("planned-member-is-removed", |site| {
        let request = MemberListRequest { linearizable: true };
        let Some(list) = site.etcd_command::<MemberListResponse>("Cluster/MemberList", &request)?
        else {
            return Ok(None);
        };
        let Some(member) = list.members.iter().find(|member| member.peer_urls.contains(&url))
        else {
            return Ok(Some(()));
        };
        request_removal(site, NodeId(member.id))?;
        Ok(None)
    })
}

fn request_removal(site: &mut Site, node: NodeId) -> Verdict {
    match site.tools {
        Tools::Native | Tools::Init => site.command(AdminRequest::Remove(node)),
        Tools::Kubeadm => change(site, "MemberRemove", node),
    }
}

/// Runs a command of `etcdctl member` once.
fn change(site: &mut Site, method: &str, node: NodeId) -> Verdict {
    let request = MemberRequest { id: node.0, peer_urls: Vec::new() };
    site.etcd_command::<HeaderResponse>(&format!("Cluster/{method}"), &request)?;
    Ok(())
}

/// The member that runs or has run in this slot, in the cluster's newest committed membership.
pub fn committed_member(site: &Site, slot: usize) -> Option<Member> {
    let (judge, replicas) = (site.rules(), &site.machine(slot).replicas);
    let members = judge.clusters.get(site.cluster).members();
    members.members().find(|member| replicas.contains(&member.replica)).cloned()
}
