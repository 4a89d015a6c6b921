//! [`Faults`]: some strike at any time, and most are aimed at a split that was just asked for.

use super::judge::Judge;
use super::machine::{DOWN_MS, ROOT};
use super::operator::Operator;
use super::site::Site;
use super::{LAYOUT, Verdict};
use crate::hooks::{SimNode, StopKind, WorldView};
use crate::shape::between;
use crate::slot::{CrashPlan, new_disk};
use beachdb_base::batch::BatchRef;
use beachdb_base::region::KeysChange;
use beachdb_base::{Nanos, NodeId, RegionId};
use beachdb_env::sim::CrashKind;
use beachdb_env::{Lane, Random};
use beachdb_node::{Bootstrap, StateMachine, region_dir};
use beachdb_raft::LogView;

/// A crash that is aimed at a split strikes within this many changes of the disk. The job that
/// creates a child makes most of them.
const AIMED_CHANGES: u64 = 70;
/// How long the other aimed faults last.
const AIMED_MS: (u64, u64) = (200, 900);

/// The faults of a run with regions.
pub struct Faults {
    /// Faults that wait until their machine reaches the split of this parent.
    aimed: Vec<(NodeId, RegionId, Aimed)>,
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

fn any_crash(site: &mut Site) -> CrashPlan {
    let kind = if site.random.chance(1, 2) { CrashKind::PowerLoss } else { CrashKind::Process };
    CrashPlan { kind, down_ms: between(&mut site.random, DOWN_MS) }
}

const fn machine_of(node: NodeId) -> usize {
    LAYOUT.slot(node, RegionId::FIRST)
}

/// The child of the split at which the apply of a replica stands.
fn waits_at_split(node: &SimNode) -> Option<RegionId> {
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

/// The step of a split that the node of a slot has reached, as the files show it.
pub fn step_of_split(judge: &Judge, world: &dyn WorldView, slot: usize) -> Option<&'static str> {
    let view = world.slot(slot);
    let node = view.node?;
    let (applied, durable) = (node.applied(), node.machine().durable_applied().0);
    let Some(child) = waits_at_split(node) else {
        let mut splits = judge.splits_of(LAYOUT.region(slot));
        return splits.any(|at| durable < at && at <= applied).then_some("6, before its flush");
    };

    let dir = region_dir(ROOT.as_ref(), child);
    let identity = view.disk.read_file(dir.join("IDENTITY"));
    let is_splitting = identity.map(|text| String::from_utf8_lossy(&text).contains("splitting"));
    let has_log = view.disk.read_file(dir.join("engine/CURRENT")).is_some();
    Some(match is_splitting {
        None if durable < applied => "1 or 2, the flush",
        Some(false) => "5, after the rename",
        Some(true) if has_log => "4, the child's log",
        None | Some(true) => "3, the links",
    })
}

impl Faults {
    pub const fn new() -> Self {
        Self { aimed: Vec::new(), is_stopping: false }
    }

    /// A split of `parent` was asked for.
    pub fn aim(&mut self, site: &mut Site, parent: RegionId) {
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
    }

    pub fn step(&mut self, site: &mut Site, operator: &mut Operator) -> Verdict {
        if self.is_stopping {
            return Ok(());
        }

        let due = self.aimed.extract_if(.., |(node, parent, _)| {
            site.replica((*node, *parent)).and_then(waits_at_split).is_some()
        });
        due.collect::<Vec<_>>().into_iter().for_each(|(node, _, fault)| strike(site, node, fault));

        // The replay of the parent may then reach the split that created the dropped replica.
        let dropped_on = site.observer.borrow_mut().dropped_on.take();
        if let Some(node) = dropped_on
            && runs(site, node)
            && site.random.chance(1, 2)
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
            4 if operator.allow_wipe(node, site.now_ms) => wipe(site, node)?,
            _ => {}
        }
        Ok(())
    }
}

fn runs(site: &Site, node: NodeId) -> bool {
    !site.world.core.process(machine_of(node)).is_empty()
}

fn crash(site: &mut Site, node: NodeId) -> Verdict {
    let CrashPlan { kind, down_ms } = any_crash(site);
    site.world.stop(machine_of(node), StopKind::Crash(kind), kind, down_ms)
}

/// Blocks the links of a machine, and returns for how long.
fn isolate(site: &mut Site, node: NodeId, range_ms: (u64, u64)) -> u64 {
    let ms = between(&mut site.random, range_ms);
    let core = &mut site.world.core;
    core.block(core.links_of(machine_of(node)), ms);
    ms
}

fn wipe(site: &mut Site, node: NodeId) -> Verdict {
    site.note("a disk is replaced");
    let machine = machine_of(node);
    let down_ms = between(&mut site.random, DOWN_MS);
    site.world.stop(machine, StopKind::Wiped, CrashKind::PowerLoss, down_ms)?;
    site.observer.borrow_mut().wipes[machine] += 1;

    let s = &mut site.world.core.slots[machine];
    s.host.disk = new_disk(site.random.next_u64());
    s.replica.incarnation = site.random.next_u64();
    s.bootstrap = Some(Bootstrap::Join);
    s.full_until = Nanos::ZERO;
    Ok(())
}

fn strike(site: &mut Site, node: NodeId, fault: Aimed) {
    let machine = machine_of(node);
    match fault {
        Aimed::Crash => {
            let plan = any_crash(site);
            let s = &mut site.world.core.slots[machine];
            s.crash_plan = Some(plan);
            s.host.disk.crash_at(s.host.disk.op_count() + site.random.below(AIMED_CHANGES));
        }
        Aimed::FullDisk => {
            let ms = between(&mut site.random, AIMED_MS);
            site.world.core.fill_disk(machine, site.random.below(96 << 10), ms);
            // A job that has failed may be reported a moment later.
            site.world.core.slots[machine].full_until = Nanos::from_millis(site.now_ms + ms + 50);
            site.note("the disk is full in a split");
            // The node may then be offered a snapshot before it tries the split again.
            if site.random.chance(1, 2) {
                isolate(site, node, (ms, ms));
            }
        }
        Aimed::SlowAndIsolated => {
            let ms = isolate(site, node, AIMED_MS);
            for slot in site.world.core.process(machine) {
                site.world.core.hang(slot, Lane::Flush as usize, ms + 200);
            }
            site.note("a split is slow on a member that is cut off");
        }
    }
}
