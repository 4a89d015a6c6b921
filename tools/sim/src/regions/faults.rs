//! [`Faults`]: some strike at any time, and most are aimed at a split that was just asked for.

use super::Verdict;
use super::models::Models;
use super::operator::Operator;
use super::site::{Place, Site, slot_of};
use crate::faults::Fault;
use crate::hooks::Node;
use crate::shape::between;
use crate::world::{CrashPlan, DATA_DIR, Intent, Machine, new_disk};
use beachdb_base::batch::BatchRef;
use beachdb_base::region::KeysChange;
use beachdb_base::{NodeId, RegionId};
use beachdb_env::sim::CrashKind;
use beachdb_env::{Lane, Random};
use beachdb_node::region_dir;
use beachdb_raft::LogView;

/// A crash that is aimed at a split strikes within this many changes of the disk. The job that
/// creates a child makes most of them.
const AIMED_CHANGES: u64 = 70;
/// How long a process is down.
const DOWN_MS: (u64, u64) = (5, 250);
/// How long the other aimed faults last.
const AIMED_MS: (u64, u64) = (200, 900);
/// How long flushes hang on a node that drops a new child. This is enough to remove a member.
const DROP_MS: u64 = 500;
/// How long the parent then has to replay the split, before the node gets a new replica.
const REPLAY_MS: u64 = 300;

/// The faults of a run with regions.
pub struct Faults {
    /// Faults that wait until their machine reaches the split of this parent.
    aimed: Vec<(NodeId, RegionId, Aimed)>,
    /// Replicas of children that the operator drops as soon as they run.
    early_drops: Vec<Place>,
    /// No further fault strikes.
    pub is_stopping: bool,
}

#[derive(Clone, Copy)]
enum Aimed {
    Crash,
    FullDisk,
    /// The split waits for its flush while the node falls so far behind that it needs a snapshot.
    SlowAndIsolated,
}

/// The child of the split at which the apply of a replica stands.
fn waits_at_split(node: &Node) -> Option<RegionId> {
    let next = node.applied().next();
    let is_there = next <= node.raft().commit()
        && next >= node.log().first_index()
        && next <= node.log().last().0;
    let entries = is_there.then(|| node.log().entries(next, next, usize::MAX))??;
    match BatchRef::of_valid(&entries.first()?.payload).keys()? {
        KeysChange::Split(split) => Some(split.birth.child.id),
        _ => None,
    }
}

/// The step of a split that a replica has reached, as the files show it.
pub fn step_of_split(models: &Models, machine: &Machine, region: RegionId) -> Option<&'static str> {
    let node = machine.node_of(region)?;
    let (applied, durable) = (node.applied(), node.machine().flushed_applied().0);
    let Some(child) = waits_at_split(node) else {
        let mut splits = models.splits_of(region);
        return splits.any(|at| durable < at && at <= applied).then_some("6, before its flush");
    };

    let dir = region_dir(DATA_DIR.as_ref(), child);
    let identity = machine.disk.read_file(dir.join("IDENTITY"));
    let is_splitting = identity.map(|text| String::from_utf8_lossy(&text).contains("splitting"));
    let has_log = machine.disk.read_file(dir.join("engine/CURRENT")).is_some();
    Some(match is_splitting {
        None if durable < applied => "1 or 2, the flush",
        Some(false) => "5, after the rename",
        Some(true) if has_log => "4, the child's log",
        None | Some(true) => "3, the links",
    })
}

impl Faults {
    pub const fn new() -> Self {
        Self { aimed: Vec::new(), early_drops: Vec::new(), is_stopping: false }
    }

    /// A split of `parent` was asked for.
    pub fn aim(&mut self, site: &mut Site, parent: RegionId, child: RegionId) {
        let nodes: Vec<NodeId> =
            site.replicas_of(parent).map(|replica| replica.replica().node).collect();
        let Some(node) = site.pick(&nodes) else { return };
        match site.random.below(10) {
            0..=3 => self.aimed.push((node, parent, Aimed::Crash)),
            4 => self.aimed.extend(nodes.iter().map(|node| (*node, parent, Aimed::Crash))),
            5 => self.aimed.push((node, parent, Aimed::FullDisk)),
            6 | 7 => self.aimed.push((node, parent, Aimed::SlowAndIsolated)),
            8 => {
                site.note("a member lags behind a split");
                isolate(site, node, (100, 700));
            }
            _ => {}
        }

        if nodes.len() > 1 && site.random.chance(1, 3) {
            self.early_drops.extend(site.pick(&nodes).map(|node| (node, child)));
        }
    }

    pub fn step(&mut self, site: &mut Site, operator: &mut Operator) -> Verdict {
        if self.is_stopping {
            return Ok(());
        }

        let due = self.aimed.extract_if(.., |(node, parent, _)| {
            site.replica((*node, *parent)).and_then(waits_at_split).is_some()
        });
        due.collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|(node, _, fault)| strike(site, node, fault))?;

        // A restart replays a split only if the parent has not flushed since. So the node's flushes
        // hang while it drops the child.
        let started = self.early_drops.extract_if(.., |at| site.replica(*at).is_some()).next();
        if let Some((node, child)) = started
            && operator.suspend((node, child), site.now_ms + DROP_MS + REPLAY_MS)
        {
            site.note("a child is removed before its parent flushes");
            let (slot, lane) = (slot_of(node), Lane::Flush as usize);
            site.world.strike(&Fault::HungLane { slot, lane, ms: DROP_MS })?;
        }

        // After a crash, the parent may replay the split that created the dropped replica.
        let dropped = site.rules().dropped.take();
        if let Some((node, region)) = dropped
            && runs(site, node)
            && (operator.is_suspended((node, region)) || site.random.chance(1, 2))
        {
            crash(site, node)?;
        }

        let node = site.any_node();
        match site.random.below(3_000) {
            _ if !runs(site, node) => {}
            0..=2 => crash(site, node)?,
            3 => {
                isolate(site, node, (0, 400));
            }
            4 if operator.allow_wipe(node, site.now_ms) => wipe(site, node),
            _ => {}
        }
        Ok(())
    }
}

fn runs(site: &Site, node: NodeId) -> bool {
    site.world.machines[slot_of(node)].is_up()
}

fn crash(site: &mut Site, node: NodeId) -> Verdict {
    let (power, down_ms) = (site.random.chance(1, 2), between(&mut site.random, DOWN_MS));
    site.world.strike(&Fault::Crash { slot: slot_of(node), power, down_ms })
}

/// Blocks the links of a machine, and returns for how long.
fn isolate(site: &mut Site, node: NodeId, range_ms: (u64, u64)) -> u64 {
    let ms = between(&mut site.random, range_ms);
    site.world.cut_off(slot_of(node), ms);
    ms
}

fn wipe(site: &mut Site, node: NodeId) {
    site.note("a disk is replaced");
    let (slot, down_ms) = (slot_of(node), between(&mut site.random, DOWN_MS));
    site.world.crash(slot, CrashPlan { kind: CrashKind::PowerLoss, down_ms });
    site.rules().wipes[slot] += 1;
    site.world.machines[slot].disk = new_disk(site.random.next_u64());
    site.world.machines[slot].flags.intent = Intent::Join;
}

fn strike(site: &mut Site, node: NodeId, fault: Aimed) -> Verdict {
    let slot = slot_of(node);
    let fault = match fault {
        Aimed::Crash => {
            let (power, down_ms) = (site.random.chance(1, 2), between(&mut site.random, DOWN_MS));
            Fault::CrashAtIo { slot, changes: site.random.below(AIMED_CHANGES), power, down_ms }
        }
        Aimed::FullDisk => {
            let ms = between(&mut site.random, AIMED_MS);
            site.note("the disk is full in a split");
            // The node may then be offered a snapshot before it tries the split again.
            if site.random.chance(1, 2) {
                isolate(site, node, (ms, ms));
            }
            Fault::DiskFull { slot, spare_bytes: site.random.below(96 << 10), ms }
        }
        Aimed::SlowAndIsolated => {
            site.note("a split is slow on a member that is cut off");
            let ms = 2 * isolate(site, node, AIMED_MS) + 200;
            Fault::HungLane { slot, lane: Lane::Flush as usize, ms }
        }
    };
    site.world.strike(&fault)
}
