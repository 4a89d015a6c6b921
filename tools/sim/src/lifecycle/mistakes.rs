//! The tasks in which the operator risks a second cluster, or the end of an unrelated one.

use super::site::Site;
use super::states::LISTEN_NS;
use super::{Remedy, backups, broken, members, restores};
use crate::hooks::Verdict;
use crate::world::Intent;
use beachdb_node::NodeState;

pub const REPLACED: &str = "operator: replaced a wiped member";
pub const CLAIMED: &str = "wiped first member waited to be replaced";
pub const CONFLICT: &str = "wiped first member founded a cluster, and stopped serving";
pub const OVERRIDDEN: &str = "operator: overrode a conflict";
pub const MISTYPED: &str = "operator: added the node of a different cluster";
pub const OLD_STARTED: &str = "operator: started a forgotten node";
pub const MARKS: [&str; 6] = [REPLACED, CLAIMED, CONFLICT, OVERRIDDEN, MISTYPED, OLD_STARTED];

const LISTEN_MS: u64 = LISTEN_NS / 1_000_000;

pub fn wipe(site: &mut Site, is_cut_off: bool, remedy: Remedy) -> Verdict {
    if site.members.len() < 3 {
        return members::grow(site);
    }
    let first = site.members.iter().copied().find(|slot| lists_only_itself(site, *slot));
    let slot = first.unwrap_or_else(|| site.any_member());

    site.erase(slot);
    if is_cut_off {
        site.world.cut_off(slot, 2 * LISTEN_MS);
    }
    site.start_again(slot)?;
    if first.is_some() {
        resolve_claim(site, slot, remedy)?;
    } else {
        site.pause_up_to(2 * LISTEN_MS)?;
    }

    site.marks.add(REPLACED, 1);
    members::replace(site, slot)
}

fn lists_only_itself(site: &Site, slot: usize) -> bool {
    let flags = &site.machine(slot).flags;
    flags.intent == Intent::Found && flags.list.len() == 1
}

/// The number of faults so far that can make a write fail.
fn disk_faults(site: &Site) -> u64 {
    site.world.struck("eio") + site.world.struck("disk-full")
}

/// Waits until the old members have reached a wiped first member, and prepares its replacement.
fn resolve_claim(site: &mut Site, slot: usize, remedy: Remedy) -> Verdict {
    let earlier_faults = disk_faults(site);

    // The claim is durable after the node's jobs have ended, unless its disk has failed.
    site.wait("wiped-member-is-claimed", |site| {
        let has_yielded =
            matches!(site.state(slot), Some(NodeState::Joining | NodeState::Conflict));
        site.world.is_idle(slot) && has_yielded
    })?;
    let before = site.state(slot);
    if disk_faults(site) > earlier_faults {
        site.erase(slot);
        return site.start_joining(slot);
    }

    // The node must remember the claim while no member can repeat it.
    site.pause_up_to(1_000)?;
    site.stop(slot);
    site.world.cut_off(slot, 500);
    site.start_again(slot)?;
    site.wait("node-starts", |site| site.machine(slot).is_up())?;
    if site.state(slot) != before {
        let what = format!("n{} was {before:?}, but restarted as {:?}", slot + 1, site.state(slot));
        return broken("claims-are-durable", what);
    }
    if before == Some(NodeState::Joining) {
        site.marks.add(CLAIMED, 1);
        return Ok(());
    }

    site.marks.add(CONFLICT, 1);
    site.pause_up_to(2_000)?;
    if remedy == Remedy::Override {
        restores::recover_node(site, slot)?;
        site.pause(LISTEN_MS)?;
        site.wait("override-is-permanent", |site| site.state(slot) == Some(NodeState::Serving))?;
        site.marks.add(OVERRIDDEN, 1);
    }
    site.rejoin(slot)?;
    site.start_again(slot)
}

pub fn start_old_nodes(site: &mut Site) -> Verdict {
    for slot in 0..site.world.machines.len() {
        if site.machine(slot).was_used && !site.machine(slot).is_supervised {
            site.start_again(slot)?;
            site.marks.add(OLD_STARTED, 1);
        }
    }
    Ok(())
}

/// The other cluster has the same name. Its node may still be blank when the leader dials it.
pub fn mistype_address(site: &mut Site) -> Verdict {
    let Some(slot) = site.any_spare() else { return Ok(()) };
    site.erase(slot);
    site.world.machines[slot].flags.change_address();
    let plain = site.random.chance(1, 3);
    site.start_listing(slot, &Vec::from_iter((!plain).then_some(slot)))?;

    site.pause_up_to(LISTEN_MS)?;
    members::request_addition(site, slot, false)?;
    site.pause_up_to(LISTEN_MS)?;
    site.wait("mistyped-address-stops-nobody", |site| {
        site.node(slot).is_some_and(|node| node.is_ready() && node.cluster() != site.cluster)
    })?;

    site.marks.add(MISTYPED, 1);
    if site.random.chance(1, 2) {
        // This backup may contain the planned member.
        backups::back_up(site)?;
    }
    members::remove_planned(site, slot)?;
    site.stop(slot);
    Ok(())
}
