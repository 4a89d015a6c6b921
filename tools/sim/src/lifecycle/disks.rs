//! The tasks in which a member's disk loses data that it had synced: an old image, or a cut log.
//!
//! Raft cannot survive arbitrary losses. So only one voter loses data at a time, and only while the
//! others have every committed entry.

use super::site::Site;
use super::{Task, Tools, broken, members, restores};
use crate::faults::Fault;
use crate::hooks::Verdict;
use crate::world::cut_newest_segment;
use crate::world::repair;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{Nanos, NodeId, ReplicaId};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_node::NodeState;
use beachdb_proto::{AdminRequest, Opcode, Request, Response};
use std::path::Path;

pub const ROLLED_BACK: &str = "operator: started a member on an old disk image";
pub const ROLLED_BACK_ALONE: &str = "operator: started an image from before the other members";
pub const CUT: &str = "operator: replaced a member with a cut log";
pub const CUT_ALONE: &str = "operator: recovered the only member after its log was cut";
pub const DIVERGED: &str = "old image acknowledged a write alone";
pub const MOVED: &str = "old image called its former learner from a new address";
pub const GROWN: &str = "operator: added a voter to an old disk image";
pub const MARKS: [&str; 7] =
    [GROWN, MOVED, DIVERGED, CUT, CUT_ALONE, ROLLED_BACK, ROLLED_BACK_ALONE];

/// How long an old image runs at most before the operator replaces it.
const LONGEST_RUN_MS: u64 = 8_000;

/// A copy of a running member's disk.
pub struct Image {
    disk: SimDisk,
    replica: ReplicaId,
    /// The cluster had no other voter then.
    is_alone: bool,
    /// The learner of that only voter, and its address.
    learner: Option<(ReplicaId, String)>,
}

/// Copies the disk of each member that has no image yet.
pub fn take_images(site: &mut Site) {
    for slot in site.members.clone() {
        let Some(replica) = site.node(slot).map(|node| node.replica()) else { continue };
        if site.images.get(&slot).is_none_or(|image| image.replica != replica) {
            let seed = site.random.next_u64();
            let disk = site.machine(slot).disk.fork(seed);
            site.images.insert(
                slot,
                Image { disk, replica, is_alone: site.members.len() == 1, learner: None },
            );
        }
    }
}

/// Sometimes replaces the image of the only voter while the node in `added` is its learner.
pub fn take_image_with_learner(site: &mut Site, added: usize) {
    // An image that gains a voter may stop its former learners (`docs/limits.md`).
    if site.world.will_strike(&Fault::Task(Task::GrowImage)) {
        return;
    }
    let [slot, _] = site.members[..] else { return };
    let Some(member) = members::committed_member(site, added) else { return };
    let Some(node) = site.node(slot) else { return };
    let replica = node.replica();
    if !node.raft().membership().voters().eq([replica]) || site.random.chance(1, 3) {
        return;
    }

    let seed = site.random.next_u64();
    let disk = site.machine(slot).disk.fork(seed);
    let learner = Some((member.replica, site.address(added)));
    site.images.insert(slot, Image { disk, replica, is_alone: true, learner });
}

/// Waits until the other members have all entries that a stopped one may have helped to commit.
fn await_others(site: &mut Site, stopped: usize) -> Verdict {
    site.await_write()?;
    site.wait("cluster-serves", |site| {
        let Some((_, leader)) = site.leader().filter(|(_, node)| node.is_ready()) else {
            return false;
        };
        let has_all = |slot: &usize| {
            site.node(*slot).is_some_and(|it| it.applied() >= leader.raft().commit())
        };
        site.members.iter().filter(|slot| **slot != stopped).all(has_all)
    })
}

/// The healthy majority must keep serving, whatever the old image does.
pub fn roll_back(site: &mut Site, gains_voter: bool) -> Verdict {
    if site.members.len() < 3 {
        return members::grow(site);
    }
    let has_image =
        |slot: &usize| site.images.get(slot).map(|it| it.replica) == site.machine(*slot).replica();
    let Some(slot) = site.members.iter().copied().find(has_image) else { return Ok(()) };
    site.stop(slot);
    await_others(site, slot)?;

    let Image { disk, replica, is_alone, learner } =
        site.images.remove(&slot).expect("it was found");
    repair(&disk);
    disk.crash(CrashKind::PowerLoss);
    site.world.note(format_args!("=== n{} gets an old image of its disk", slot + 1));
    site.world.machines[slot].disk = disk;
    site.rules().rolled_back.insert(slot);
    if is_alone {
        site.rules().forks.insert(replica.node);
        site.rules().diverged.insert(slot);
    }
    site.world.rules().roll_back(site.cluster, replica);
    site.marks.add(if is_alone { ROLLED_BACK_ALONE } else { ROLLED_BACK }, 1);

    let spare = site.any_spare().filter(|_| gains_voter && is_alone && learner.is_none());

    // No member dials a new address, so the image must be able to reach its former learner.
    let flags = site.machine(slot).flags.clone();
    let place = |slot: &usize| Some((site.machine(*slot).replica()?, site.address(*slot)));
    if learner.is_some_and(|learner| site.members.iter().filter_map(place).any(|it| it == learner))
    {
        outgrow_members(site, slot)?;
        site.world.machines[slot].flags.change_address();
        site.marks.add(MOVED, 1);
    }
    if let Some(spare) = spare {
        outgrow_members(site, slot)?;
        add_voter(site, slot, spare)?;
    } else if is_alone {
        write_alone(site, slot)?;
        site.wait("old-image-stops", |site| site.state(slot) == Some(NodeState::Conflict))?;
    } else {
        site.start_again(slot)?;
    }
    site.pause_up_to(LONGEST_RUN_MS)?;
    site.await_write()?;

    site.rejoin(slot)?;
    site.world.machines[slot].flags = flags;
    site.start_again(slot)?;
    members::replace(site, slot)
}

/// The image writes alone for a while, so that its next membership may have the highest index.
fn outgrow_members(site: &mut Site, slot: usize) -> Verdict {
    let newest = site.leader().map(|(_, leader)| leader.raft().membership_index());
    let ms = LONGEST_RUN_MS / 4;
    let end = site.world.now().plus(Nanos::from_millis(ms).0);
    site.world.cut_off(slot, ms);
    site.start_again(slot)?;

    while site.world.now() < end && site.node(slot).map(|node| node.applied()) < newest {
        write(site, slot)?;
        site.pause(1)?;
    }
    site.stop(slot);
    Ok(())
}

/// The operator mistakes the node on the old image for the real cluster, and adds a voter to it.
/// That node then tells the real members that they are not in its membership.
fn add_voter(site: &mut Site, slot: usize, spare: usize) -> Verdict {
    let node = match site.tools {
        Tools::Kubeadm => NodeId(site.next_number()),
        Tools::Native | Tools::Init => members::number_of(spare),
    };
    site.erase(spare);
    site.rules().rolled_back.insert(spare);
    site.rules().diverged.insert(spare);
    site.rules().has_grown_image = true;

    let ms = LONGEST_RUN_MS / 2;
    let end = site.world.now().plus(Nanos::from_millis(ms).0);
    site.world.block(ms, |from, to| [slot, spare].contains(&from) != [slot, spare].contains(&to));
    site.start_again(slot)?;
    site.start_joining(spare)?;
    let voters = |site: &Site| site.node(slot).map_or(0, |it| it.raft().membership().voter_count());
    while site.world.now() < end && voters(site) < 2 {
        let peer_address = &site.address(spare);
        site.ask(slot, &Request::Admin(AdminRequest::Add { node, peer_address }))?;
        site.ask(slot, &Request::Admin(AdminRequest::Promote(node)))?;
        site.pause(100)?;
    }
    site.marks.add(GROWN, (voters(site) == 2).into());

    // An image that has taken the real membership could lead, and no rule would hold then.
    while site.world.now() < end.plus(Nanos::from_millis(ms).0) && voters(site) <= 2 {
        site.pause(5)?;
    }
    site.stop(slot);
    site.erase(spare);
    site.world.machines[spare].was_used = false;
    site.rules().has_grown_image = false;
    Ok(())
}

/// A local client may write before the other members reach the only voter of an old image.
fn write_alone(site: &mut Site, slot: usize) -> Verdict {
    let ms = site.random.below(LONGEST_RUN_MS / 4);
    site.world.cut_off(slot, ms);
    site.start_again(slot)?;
    site.pause_up_to(1 + ms)?;
    write(site, slot)
}

fn write(site: &mut Site, slot: usize) -> Verdict {
    let mut batch = WriteBatch::new();
    batch.put(b"alone", &0_u64.to_be_bytes()).expect("within the limits");
    let batch = BatchRef::of_valid(batch.as_bytes());
    let reply = site.ask(slot, &Request::Write { opcode: Opcode::Write, batch })?;
    site.marks.add(DIVERGED, matches!(reply, Some(Response::Written { .. })).into());
    Ok(())
}

/// The member must refuse to start. The operator then follows the advice of the error.
pub fn cut_log(site: &mut Site) -> Verdict {
    if site.members.len() == 2 {
        return members::grow(site);
    }
    let (slot, is_alone) = (site.any_member(), site.members.len() == 1);
    if site.random.chance(1, 2) {
        site.terminate(slot)?;
    }
    site.stop(slot);
    if !is_alone {
        await_others(site, slot)?;
    }

    let machine = &mut site.world.machines[slot];
    repair(&machine.disk);
    machine.disk.restart();
    let cut =
        cut_newest_segment(&machine.disk, Path::new(&machine.flags.dir), site.random.next_u64());
    let Some((path, length)) = cut else { return site.start_again(slot) };
    site.world.note(format_args!(
        "=== {} of n{} is cut to {length} bytes",
        path.display(),
        slot + 1
    ));
    await_refusal(site, slot)?;

    if is_alone {
        site.marks.add(CUT_ALONE, 1);
        site.cluster = restores::recover_cut_log(site, slot)?;
        return site.await_write();
    }
    site.marks.add(CUT, 1);
    site.rejoin(slot)?;
    site.start_again(slot)?;
    members::replace(site, slot)
}

fn await_refusal(site: &mut Site, slot: usize) -> Verdict {
    const RULE: &str = "cut-log-is-refused";
    site.world.machines[slot].expects_refusal = true;
    site.start_again(slot)?;
    site.wait(RULE, |site| site.machine(slot).is_up() || site.machine(slot).refusal.is_some())?;

    let machine = &mut site.world.machines[slot];
    machine.expects_refusal = false;
    match machine.refusal.take() {
        Some(error) if error.to_string().contains("beachd recover") => Ok(()),
        Some(error) => broken(RULE, format!("n{} names no remedy: {error}", slot + 1)),
        None => broken(RULE, format!("n{} has started", slot + 1)),
    }
}
