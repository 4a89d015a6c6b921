//! The tasks that found a cluster and change its members.

use super::Tools;
use super::site::Site;
use crate::hooks::{Verdict, Violation};
use crate::operator::node_of;
use beachdb_base::access::{RosterChange, RosterStep, Secret};
use beachdb_base::{Member, MemberRole, ReplicaId};
use beachdb_node::{Bootstrap, NodeState};
use beachdb_proto::documents::Members;
use beachdb_proto::{AdminRequest, Request, Response};

pub const FOUNDER_LOST: &str = "operator: lost a member during the founding";
pub const ADDED: &str = "operator: added a member with beachctl";
pub const PLANNED: &str = "operator: added a member through the roster";
pub const REMOVED: &str = "operator: removed a running member";
pub const REMOVED_DOWN: &str = "operator: removed a stopped member";
pub const RETURNED: &str = "operator: added a removed replica again";
pub const MOVED: &str = "operator: moved one member";
pub const MOVED_ALL: &str = "operator: moved all members";
pub const MARKS: [&str; 8] =
    [FOUNDER_LOST, ADDED, PLANNED, REMOVED, REMOVED_DOWN, RETURNED, MOVED, MOVED_ALL];

pub fn found(site: &mut Site, tools: Tools, voters: usize, one_dies: bool) -> Verdict {
    let voters = voters.clamp(1, site.world.core.slots.len());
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
        site.start(slot, site.list(&site.members))?;
    }

    // A majority must serve sessions even if the first leader never meets the last member.
    let mut lost = None;
    if one_dies && site.members.len() >= 3 {
        let has_begun = |site: &Site, slot| site.node(slot).is_some_and(|node| !node.is_blank());
        site.wait("cluster-forms", |site| has_begun(site, 0) && has_begun(site, 1))?;
        lost = site.members.pop();
        site.stop(voters - 1)?;
    }

    site.cluster = site.repeat("cluster-forms", |site| {
        let mut nodes = site.members.iter().filter_map(|slot| site.node(*slot));
        Ok(nodes.find(|node| node.is_ready()).map(|node| node.cluster()))
    })?;
    site.await_write()?;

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
    site.erase(slot)?;
    site.start(slot, Bootstrap::Join)?;
    add(site, slot)
}

pub fn shrink(site: &mut Site, is_down: bool, returns: bool) -> Verdict {
    if site.members.len() < 2 {
        return Ok(());
    }
    let slot = site.any_member();
    if is_down && site.members.len() >= 3 {
        site.stop(slot)?;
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
        site.stop(*slot)?;
        site.change_address(*slot);
    }
    for slot in moved {
        if needs_list {
            site.start(slot, site.list(&site.members))?;
        } else {
            site.start_again(slot)?;
        }
    }

    site.marks.add(if all { MOVED_ALL } else { MOVED }, 1);
    site.wait("addresses-are-published", |site| {
        site.members.iter().all(|slot| knows_addresses(site, *slot))
    })
}

fn knows_addresses(site: &Site, slot: usize) -> bool {
    let Some(node) = site.node(slot) else { return false };
    node.wants_links().all(|(peer, address)| site.address(peer.0 as usize - 1) == address)
}

/// Makes a voter of the node that runs in this slot.
pub fn add(site: &mut Site, slot: usize) -> Verdict {
    let replica = site.slot(slot).replica;
    let as_learner = site.random.chance(1, 2);
    site.members.push(slot);
    site.marks.add(if site.tools == Tools::Kubeadm { PLANNED } else { ADDED }, 1);

    site.repeat("member-is-added", |site| {
        let role = committed_member(site, slot).map(|member| member.role);
        match (role, site.tools) {
            (Some(MemberRole::Voter), _) => return Ok(Some(())),
            (None, _) => request_addition(site, slot, as_learner)?,
            (_, Tools::Native | Tools::Init) => {
                site.command(AdminRequest::Promote(replica.node))?
            }
            (_, Tools::Kubeadm) if as_learner => change_roster(site, replica, RosterStep::Promote)?,
            // The leader promotes a planned voter by itself.
            (_, Tools::Kubeadm) => {}
        }
        Ok(None)
    })
}

/// Runs `member add` once, with the number and the address of this slot.
pub fn request_addition(site: &mut Site, slot: usize, as_learner: bool) -> Verdict {
    let (node, address) = (node_of(slot), site.address(slot));
    if site.tools != Tools::Kubeadm {
        return site.command(AdminRequest::Add { node, peer_address: &address });
    }

    // etcd's API refuses a member that is listed already.
    if is_listed(site, slot)? != Some(false) {
        return site.pause(200);
    }
    let plan = if as_learner { RosterStep::PlanLearner } else { RosterStep::PlanVoter };
    change_roster(site, ReplicaId { node, incarnation: 0 }, plan(address))
}

/// Removes the member with the number of this slot.
pub fn remove(site: &mut Site, slot: usize) -> Verdict {
    site.members.retain(|member| *member != slot);
    site.repeat("member-is-removed", |site| {
        let Some(Member { replica, .. }) = committed_member(site, slot) else {
            return Ok(Some(()));
        };
        match site.tools {
            Tools::Native | Tools::Init => site.command(AdminRequest::Remove(replica.node))?,
            Tools::Kubeadm => change_roster(site, replica, RosterStep::Remove)?,
        }
        Ok(None)
    })
}

/// Removes the planned member with the number of this slot, through either API.
pub fn remove_planned(site: &mut Site, slot: usize) -> Verdict {
    let node = node_of(slot);
    site.repeat("planned-member-is-removed", |site| {
        if is_listed(site, slot)? == Some(false) {
            return Ok(Some(()));
        }
        match site.tools {
            Tools::Native | Tools::Init => site.command(AdminRequest::Remove(node))?,
            Tools::Kubeadm => {
                change_roster(site, ReplicaId { node, incarnation: 0 }, RosterStep::Remove)?
            }
        }
        Ok(None)
    })
}

fn change_roster(site: &mut Site, member: ReplicaId, step: RosterStep) -> Verdict {
    site.command(AdminRequest::Access(Secret(&RosterChange { member, step }.encode())))
}

pub fn committed_member(site: &Site, slot: usize) -> Option<Member> {
    site.judge.borrow().clusters.get(site.cluster).members().member(node_of(slot)).cloned()
}

/// Whether a linearizable `member list` has this slot as a member or as a planned member. Returns
/// `None` if the command fails.
fn is_listed(site: &mut Site, slot: usize) -> Result<Option<bool>, Violation> {
    let Some((leader, _)) = site.leader() else { return Ok(None) };
    if !site.catch_up(leader)? {
        return Ok(None);
    }

    let Some(Response::Members(json)) = site.ask(leader, &Request::Members)? else {
        return Ok(None);
    };
    let list: Members = serde_json::from_str(&json).expect("the node writes this document");
    let node = node_of(slot).0;
    let is_planned = list.planned().any(|it| it.node == node);
    Ok(Some(is_planned || list.members.iter().any(|it| it.node == node)))
}
