//! The tasks that begin with a [`Seed`]: `beachctl init`, and the import after etcdutl.

use super::members::{self, number_of};
use super::restores::{prepare_machine, restore_with};
use super::site::Site;
use crate::hooks::Verdict;
use crate::world::Intent;
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_node::Seed;
use beachdb_proto::{Founding, Survey};
use serde_json::json;
use std::path::Path;

pub const INITIALIZED: &str = "operator: founded a cluster with init";
pub const IMPORTED: &str = "operator: imported a seed on each member";
pub const CHOSEN_TWICE: &str = "two nodes chose their seeds";
pub const MARKS: [&str; 3] = [INITIALIZED, IMPORTED, CHOSEN_TWICE];
/// Too rare to be required of each swarm.
pub const CHOSEN_LATE: &str = "a node chose its seed after it was added";

pub fn init(site: &mut Site) -> Verdict {
    let slots = site.members.clone();
    for slot in &slots {
        site.start_joining(*slot)?;
    }

    let members = slots.iter().map(|slot| (number_of(*slot).0, site.address(*slot))).collect();
    let founding = Survey { found: Some(Founding { members, admin: None }), ..Survey::default() };
    site.cluster = site.repeat("cluster-forms", |site| {
        if let Some(node) = site.node(slots[0]).filter(|node| node.is_ready()) {
            return Ok(Some(node.cluster()));
        }

        // The command is repeated until the cluster serves, so the node must refuse repetitions.
        site.survey(slots[0], &founding)?;
        site.pause_up_to(400)?;
        Ok(None)
    })?;
    site.marks.add(INITIALIZED, 1);
    site.await_write()
}

pub fn restore(site: &mut Site, backup: usize) -> Verdict {
    let slots = site.members.clone();
    for slot in &slots {
        write_seed(site, *slot, backup)?;
    }

    // A node chooses its seed only if it reaches no node with a lower number. So the two lowest
    // nodes may both choose if their link is cut. They must choose at the same time, so the node
    // that gives both their majority starts last.
    let mut starts: Vec<_> = slots.iter().rev().collect();
    let mut sorted = slots.clone();
    sorted.sort_by_key(|slot| {
        RosterChange::node_at(&Address::parse(&site.address(*slot)).expect("it is valid"))
    });
    if let [first, second, third] = sorted[..]
        && site.random.chance(2, 3)
    {
        site.world.block(12_000, |from, to| {
            [from, to] == [first, second] || [to, from] == [first, second]
        });
        starts.sort_by_key(|slot| **slot == third);
    }
    for slot in starts {
        site.start_again(*slot)?;
        site.pause_up_to(500)?;
    }

    site.cluster = site.repeat("seeds-become-a-cluster", |site| {
        let mut nodes = slots.iter().filter_map(|slot| site.node(*slot));
        Ok(nodes.find(|node| node.is_ready()).map(|node| node.cluster()))
    })?;

    for slot in slots {
        // The loser waits for a majority that never comes, until the operator empties it.
        let cluster = site.repeat("members-serve", |site| {
            Ok(site.node(slot).filter(|node| !node.is_blank()).map(|node| node.cluster()))
        })?;
        if cluster != site.cluster {
            site.marks.add(CHOSEN_TWICE, 1);
            empty_loser(site, slot)?;
        }
    }
    site.marks.add(IMPORTED, 1);
    site.await_write()
}

/// The winner may have added this node while it was still blank. It then has to replace it.
fn empty_loser(site: &mut Site, slot: usize) -> Verdict {
    site.erase(slot);
    site.start_joining(slot)?;

    let was_added_before = site.repeat("members-serve", |site| {
        let both = members::committed_member(site, slot).zip(site.node(slot));
        Ok(both.map(|(member, node)| member.replica != node.replica()))
    })?;
    if was_added_before {
        site.marks.add(CHOSEN_LATE, 1);
        members::replace(site, slot)?;
    }
    Ok(())
}

/// Leaves the directory as the import of etcdutl's files does. The seed comes from a backup of
/// BeachDB instead, because the judge knows only the entries of its own clusters.
fn write_seed(site: &mut Site, slot: usize, backup: usize) -> Verdict {
    let list = site.members.clone();
    prepare_machine(site, slot, backup, list.len());
    site.set_flags(slot, Intent::Found, &list);

    let machine = site.machine(slot);
    let seed_dir = Seed::of(&machine.disk, Path::new(&machine.flags.dir)).dir();
    let mut flags = machine.flags.clone();
    flags.dir = seed_dir.display().to_string();
    let (words, from) = (flags.command(&site.world.shape), site.backups[backup].path.clone());
    restore_with(site, slot, &words, from, 0)?;

    let machine = site.machine(slot);
    let members = json!({"name": machine.flags.member_name(), "list": machine.flags.etcd_list()});
    let record = json!({"version": 1, "hash": 1, "members": members});
    machine.disk.write_file(seed_dir.join("IMPORT"), record.to_string().as_bytes());
    Ok(())
}
