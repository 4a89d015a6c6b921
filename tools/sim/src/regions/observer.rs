//! [`RegionObserver`]: passes each step to the judge, and collects the replies and rare events.

use super::LAYOUT;
use super::faults::step_of_split;
use super::judge::Judge;
use super::machine::ROOT;
use super::site::Place;
use crate::hooks::{Observer, Step, StepKind, Verdict, Violation, WorldView};
use beachdb_base::NodeId;
use beachdb_env::sim::CrashKind;
use beachdb_node::{Action, Home, Observed, Origin, region_dir};
use beachdb_proto::Response;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

pub type SharedObserver = Rc<RefCell<RegionObserver>>;

/// The observer of a run with regions.
#[derive(Default)]
pub struct RegionObserver {
    pub judge: Judge,
    /// The keys of the gets that are not answered yet.
    pub gets: BTreeMap<Origin, Vec<u8>>,
    pub replies: BTreeMap<Origin, Response>,
    /// The rare events of the current millisecond.
    pub notes: Vec<String>,
    /// The machine that has just dropped a replica.
    pub dropped_on: Option<NodeId>,
    /// How often each machine's disk was replaced.
    pub wipes: [u64; LAYOUT.machines],
    /// The children that the actions of the last step must start.
    children: Vec<Place>,
}

impl Observer for SharedObserver {
    fn node_started(&mut self, world: &dyn WorldView, slot: usize) -> Verdict {
        let this = &mut *self.borrow_mut();
        let node = world.slot(slot).node.expect("the node has started");
        this.judge.opened(LAYOUT.region(slot), node, this.wipes[LAYOUT.machine(slot)])
    }

    fn process_stops(&mut self, world: &dyn WorldView, slot: usize, kind: CrashKind) {
        let this = &mut *self.borrow_mut();
        this.children.retain(|(node, _)| *node != world.slot(slot).replica.node);

        let kind = if kind == CrashKind::PowerLoss { "power loss" } else { "kill" };
        let mut column = LAYOUT.column(slot, world.slots());
        this.notes.push(match column.find_map(|at| step_of_split(&this.judge, world, at)) {
            Some(step) => format!("{kind} in step {step}"),
            None => format!("{kind} outside a split"),
        });
    }

    fn after_step(&mut self, world: &dyn WorldView, step: &Step<'_>) -> Verdict {
        let this = &mut *self.borrow_mut();
        this.children.drain(..).try_for_each(|child| check_child_runs(world, child))?;

        let region = LAYOUT.region(step.slot);
        let own = step.node.cluster();
        if let StepKind::Peer(cluster) = step.kind
            && !own.is_none()
            && own != cluster
        {
            let what = format!("{} of {own} got one of {cluster}", LAYOUT.name(step.slot));
            return Err(Violation::new("a message carries the uid of its region", what));
        }

        let now_ms = step.at.0 / 1_000_000;
        let children = this.judge.stepped(now_ms, region, step.node, step.effects)?;
        this.children.extend(children.into_iter().map(|child| (step.replica.node, child)));

        for action in step.effects {
            match action {
                Action::Reply { origin, response, .. } => {
                    if let Some(key) = this.gets.remove(origin) {
                        this.judge.read(now_ms, region, &key, response)?;
                    }
                    this.replies.insert(*origin, response.clone());
                }
                Action::Removed => {
                    this.notes.push("a replica is dropped".into());
                    this.dropped_on = Some(step.replica.node);
                    this.judge.removed(region, step.replica);
                }
                Action::Observed(Observed::Installed { .. }) => {
                    this.notes.push("a snapshot is installed".into())
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn check_child_runs(world: &dyn WorldView, (node, child): Place) -> Verdict {
    let slot = LAYOUT.slot(node, child);
    let runs = slot < world.slots() && world.slot(slot).node.is_some();
    let disk = world.slot(LAYOUT.machine(slot)).disk;
    let dir = region_dir(ROOT.as_ref(), child);
    if runs || disk.is_down() || matches!(Home::read(disk, &dir), Ok(Home::Removed)) {
        return Ok(());
    }

    let what = format!("node {node} has applied the split, but does not run region {child}");
    Err(Violation::new("a split starts its child", what))
}
