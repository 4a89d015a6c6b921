//! [`Faults`]: some strike at any time, and most are aimed at a split that was just asked for.

use super::Verdict;
use super::machine::ROOT;
use super::operator::Operator;
use super::world::World;
use beachdb_base::batch::BatchRef;
use beachdb_base::region::KeysChange;
use beachdb_base::{NodeId, RegionId};
use beachdb_env::sim::CrashKind;
use beachdb_node::{StateMachine, region_dir};
use beachdb_raft::LogView;

/// A crash that is aimed at a split strikes within this many changes of the disk. The job that
/// creates a child makes most of them.
const AIMED_CHANGES: u64 = 70;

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

fn any_kind(world: &mut World) -> CrashKind {
    if world.random.chance(1, 2) { CrashKind::PowerLoss } else { CrashKind::Process }
}

/// The child of the split at which the apply of a replica stands.
fn waits_at_split(world: &World, node: NodeId, parent: RegionId) -> Option<RegionId> {
    let node = world.replica((node, parent))?.node();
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

/// Counts a crash by the step of a split that it has interrupted, as the files show it.
pub fn note_step_of_split(world: &mut World, node: NodeId, kind: CrashKind) {
    let machine = &world.machines[node.0 as usize - 1];
    let step = machine.replicas.iter().find_map(|(parent, replica)| {
        let (applied, durable) =
            (replica.node().applied(), replica.node().machine().durable_applied().0);
        let Some(child) = waits_at_split(world, node, *parent) else {
            return world
                .judge
                .splits_of(*parent)
                .any(|at| durable < at && at <= applied)
                .then_some("6, before its flush");
        };
        let dir = region_dir(ROOT.as_ref(), child);
        let identity = machine
            .disk
            .read_file(dir.join("IDENTITY"))
            .map(|text| String::from_utf8_lossy(&text).contains("splitting"));
        let has_log = machine.disk.read_file(dir.join("engine/CURRENT")).is_some();
        Some(match identity {
            None if durable < applied => "1 or 2, the flush",
            Some(false) => "5, after the rename",
            Some(true) if has_log => "4, the child's log",
            None | Some(true) => "3, the links",
        })
    });
    let kind = if kind == CrashKind::PowerLoss { "power loss" } else { "kill" };
    world.note(&step.map_or_else(
        || format!("{kind} outside a split"),
        |step| format!("{kind} in step {step}"),
    ));
}

impl Faults {
    pub const fn new() -> Self {
        Self { aimed: Vec::new(), is_stopping: false }
    }

    /// A split of `parent` was asked for.
    pub fn aim(&mut self, world: &mut World, parent: RegionId) {
        let nodes: Vec<NodeId> =
            world.replicas_of(parent).map(|replica| replica.node().replica().node).collect();
        let (Some(node), now_ms) = (world.pick(&nodes), world.now_ms) else { return };
        match world.random.below(10) {
            0..=3 => self.aimed.push((node, parent, Aimed::Crash)),
            4 => self.aimed.extend(nodes.iter().map(|node| (*node, parent, Aimed::Crash))),
            5 => self.aimed.push((node, parent, Aimed::FullDisk)),
            6 | 7 => self.aimed.push((node, parent, Aimed::SlowAndIsolated)),
            8 => {
                world.note("a member lags behind a split");
                world.machine(node).isolated_until_ms = now_ms + 100 + world.random.below(600);
            }
            _ => {}
        }
    }

    pub fn step(&mut self, world: &mut World, operator: &mut Operator) -> Verdict {
        let now_ms = world.now_ms;
        for machine in &mut world.machines {
            if machine.full_until_ms.is_some_and(|until| until <= now_ms) {
                machine.disk.set_capacity(None);
                // A job that has failed may be reported a moment later.
                machine.full_until_ms.take_if(|until| *until + 50 <= now_ms);
            }
        }
        if self.is_stopping {
            return Ok(());
        }
        let due = self
            .aimed
            .extract_if(.., |(node, parent, _)| waits_at_split(world, *node, *parent).is_some());
        due.collect::<Vec<_>>().into_iter().for_each(|(node, _, fault)| strike(world, node, fault));
        // The replay of the parent may then reach the split that created the dropped replica.
        if let Some(node) = world.dropped_on.take().filter(|_| world.random.chance(1, 2)) {
            let kind = any_kind(world);
            world.crash(node, kind)?;
        }
        let node = NodeId(1 + world.random.below(world.machines.len() as u64));
        match world.random.below(3_000) {
            _ if world.machine(node).down_until_ms.is_some() => {}
            0..=2 => {
                let kind = any_kind(world);
                world.crash(node, kind)?;
            }
            3 => world.machine(node).isolated_until_ms = now_ms + world.random.below(400),
            4 if operator.allow_wipe(node, now_ms) => {
                world.note("a disk is replaced");
                world.crash(node, CrashKind::PowerLoss)?;
                world.machine(node).wipe();
            }
            _ => {}
        }
        Ok(())
    }
}

fn strike(world: &mut World, node: NodeId, fault: Aimed) {
    let (now_ms, kind) = (world.now_ms, any_kind(world));
    let (changes, room, ms) = (
        world.random.below(AIMED_CHANGES),
        world.random.below(96 << 10),
        200 + world.random.below(700),
    );
    let machine = world.machine(node);
    match fault {
        Aimed::Crash => {
            machine.planned_crash = kind;
            machine.disk.crash_at(machine.disk.op_count() + changes);
        }
        Aimed::FullDisk => {
            machine.full_until_ms = Some(now_ms + ms);
            machine.disk.set_capacity(Some(machine.disk.used_bytes() + room));
            world.note("the disk is full in a split");
        }
        Aimed::SlowAndIsolated => {
            (machine.isolated_until_ms, machine.slow_until_ms) = (now_ms + ms, now_ms + ms + 200);
            world.note("a split is slow on a member that is cut off");
        }
    }
}
