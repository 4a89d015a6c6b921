//! The tasks that begin with a [`Seed`]: `beachctl init`, and the import after etcdutl.
//!
//! The operator also does the server's part, and restarts a node that has chosen its seed. Each
//! restart is a kill or a power loss.

use super::restores::{command_env, prepare_machine};
use super::site::Site;
use super::{broken, members};
use crate::hooks::{Verdict, Violation};
use crate::operator::node_of;
use beachdb_base::ClusterUid;
use beachdb_node::internal::Seed;
use beachdb_node::{Bootstrap, RestoreOptions, restore_checkpoint};
use beachdb_proto::internal::Founding;
use std::collections::BTreeSet;

pub const INITIALIZED: &str = "operator: founded a cluster with init";
pub const IMPORTED: &str = "operator: imported a seed on each member";
pub const CHOSEN_TWICE: &str = "two nodes chose their seeds";
pub const MARKS: [&str; 3] = [INITIALIZED, IMPORTED, CHOSEN_TWICE];
/// Too rare to be required of each swarm.
pub const CHOSEN_LATE: &str = "a node chose its seed after it was added";

/// After a disk error, the choice may still count. The next start shows that.
fn choose(site: &mut Site, slot: usize) -> Verdict {
    drop(site.node_mut(slot).expect("it runs").choose_seed());
    site.stop(slot)?;
    site.start_again(slot)
}

pub fn init(site: &mut Site) -> Verdict {
    let slots = site.members.clone();
    for slot in &slots {
        site.start(*slot, Bootstrap::Join)?;
    }

    let members = slots.iter().map(|slot| (node_of(*slot).0, site.address(*slot))).collect();
    let founding = Founding { members, admin: None };
    site.cluster = site.repeat("cluster-forms", |site| {
        let (mut env, _) = beachdb_env::sim::env(1);
        env.disk = site.slot(slots[0]).host.env().disk;
        let now = site.slot(slots[0]).host.env().clock.now();
        let Some(node) = site.node_mut(slots[0]) else { return Ok(None) };
        if node.is_ready() {
            return Ok(Some(node.cluster()));
        }

        // The command is repeated until the cluster serves, so the node must refuse repetitions.
        if node.prepare_founding(now, &founding, &env).is_ok() {
            choose(site, slots[0])?;
        }
        Ok(None)
    })?;
    site.marks.add(INITIALIZED, 1);
    site.await_write()
}

pub fn restore(site: &mut Site, backup: usize) -> Verdict {
    let slots = site.members.clone();
    let mut clusters = Vec::new();
    for slot in &slots {
        clusters.push(write_seed(site, *slot, backup)?);
    }

    // A node chooses its seed only if it reaches no node with a lower number. So the two lowest
    // nodes may both choose if their link is cut. They must choose at the same time, so the node
    // that gives both their majority starts last.
    let mut starts: Vec<_> = slots.iter().rev().collect();
    let mut sorted = slots.clone();
    sorted.sort_unstable();
    if let [first, second, third] = sorted[..]
        && site.random.chance(2, 3)
    {
        site.world.core.block(vec![(first, second), (second, first)], 12_000);
        starts.sort_by_key(|slot| **slot == third);
    }
    for slot in starts {
        site.world.core.slots[*slot].flags.seed_hash = Some(1);
        site.start(*slot, site.list(&slots))?;
        site.pause_up_to(500)?;
    }

    let mut chosen = BTreeSet::new();
    site.cluster = site.repeat("seeds-become-a-cluster", |site| {
        for slot in &slots {
            if site.node(*slot).is_some_and(|node| node.is_seed_due()) {
                chosen.insert(*slot);
                choose(site, *slot)?;
            }
        }
        let mut nodes = slots.iter().filter_map(|slot| site.node(*slot));
        Ok(nodes
            .find(|node| node.is_ready() && clusters.contains(&node.cluster()))
            .map(|node| node.cluster()))
    })?;

    for (slot, cluster) in slots.into_iter().zip(clusters) {
        site.world.core.slots[slot].flags.seed_hash = None;
        // The loser waits for a majority that never comes, until the operator empties it.
        if chosen.contains(&slot)
            && cluster != site.cluster
            && site.node(slot).is_none_or(|node| node.cluster() != site.cluster)
        {
            site.marks.add(CHOSEN_TWICE, 1);
            empty_loser(site, slot)?;
        }
    }
    site.marks.add(IMPORTED, 1);
    site.await_write()
}

/// The winner may have added this node while it was still blank. It then has to replace it.
fn empty_loser(site: &mut Site, slot: usize) -> Verdict {
    site.erase(slot)?;
    site.start(slot, Bootstrap::Join)?;

    let was_added_before = site.repeat("members-serve", |site| {
        let both = members::committed_member(site, slot).zip(site.node(slot));
        Ok(both.map(|(member, node)| member.replica != node.replica()))
    })?;
    if was_added_before {
        site.marks.add(CHOSEN_LATE, 1);
        members::remove(site, slot)?;
        members::add(site, slot)?;
    }
    Ok(())
}

fn write_seed(site: &mut Site, slot: usize, backup: usize) -> Result<ClusterUid, Violation> {
    let (mut plan, source) = prepare_machine(site, slot, backup)?;
    let env = command_env(site, slot, 0);
    plan.data_dir = Seed::of(&*env.disk, &plan.data_dir).dir();

    let others = site.members.iter().filter(|other| **other != slot);
    let mut options = RestoreOptions::default();
    options.planned_voters = others.map(|other| (node_of(*other), site.address(*other))).collect();
    if let Err(error) = restore_checkpoint(&env, &plan, &options) {
        broken("checkpoints-can-be-restored", format!("n{}: {error}", slot + 1))?;
    }
    site.judge.borrow_mut().clusters.derive(plan.cluster, source, site.members.len());
    Ok(plan.cluster)
}
