//! [`RegionRules`]: compares each step with the models of the regions, and collects rare events.

use super::MACHINES;
use super::faults::step_of_split;
use super::models::Models;
use super::site::{Place, slot_of};
use crate::hooks::{LoopId, Node, Step, StepKind, Verdict, broken};
use crate::world::{DATA_DIR, Machine, World};
use beachdb_env::sim::CrashKind;
use beachdb_node::{Action, Home, Observed, Origin, region_dir};
use beachdb_proto::Reply;
use beachdb_proto::{Command, Operation};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct RegionRules {
    pub(super) models: Models,
    /// The keys of the gets that are not answered yet, by the life of their loop.
    gets: BTreeMap<(u64, Origin), Vec<u8>>,
    /// The rare events of the current millisecond.
    pub notes: Vec<String>,
    /// The replica that was just dropped.
    pub dropped: Option<Place>,
    /// How often each machine's disk was replaced.
    pub wipes: [u64; MACHINES],
    /// The children that the steps of the current millisecond must start.
    children: Vec<Place>,
}

impl RegionRules {
    pub fn opened(&mut self, id: LoopId, node: &Node) -> Verdict {
        self.models.opened(id.region, node, self.wipes[id.slot])
    }

    pub fn process_stops(&mut self, slot: usize, machine: &Machine, kind: CrashKind) {
        self.children.retain(|(node, _)| slot_of(*node) != slot);

        let kind = if kind == CrashKind::PowerLoss { "power loss" } else { "kill" };
        let step =
            machine.loops().find_map(|it| step_of_split(&self.models, machine, it.id.region));
        self.notes.push(match step {
            Some(step) => format!("{kind} in step {step}"),
            None => format!("{kind} outside a split"),
        });
    }

    pub fn received(&mut self, id: LoopId, origin: Origin, command: &Command<'_>) {
        if let Operation::Get { key, .. } = command.operation {
            self.gets.insert((id.life, origin), key.to_vec());
        }
    }

    pub fn after_step(&mut self, step: &Step<'_>) -> Verdict {
        let (region, own) = (step.region, step.node.cluster());
        if let StepKind::Peer(cluster) = step.kind
            && !own.is_none()
            && own != cluster
        {
            let what = format!("{} of {own} got one of {cluster}", step.replica);
            return broken("a message carries the uid of its region", what);
        }

        let now_ms = step.at.0 / 1_000_000;
        let children = self.models.stepped(now_ms, region, step.node, step.effects)?;
        self.children.extend(children.into_iter().map(|child| (step.replica.node, child)));

        for action in step.effects {
            match action {
                Action::Reply { origin, reply: Reply::Done(response), .. } => {
                    if let Some(key) = self.gets.remove(&(step.life, *origin)) {
                        self.models.read(now_ms, region, &key, response)?;
                    }
                }
                Action::Removed => {
                    self.notes.push("a replica is dropped".into());
                    self.dropped = Some((step.replica.node, region));
                    self.models.removed(region, step.replica);
                }
                Action::Observed(Observed::Installed { .. }) => {
                    self.notes.push("a snapshot is installed".into())
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Each child of an applied split must run, or be about to.
    pub fn check_children(&mut self, world: &World) -> Verdict {
        for (node, child) in
            self.children.extract_if(.., |it| !world.is_starting(slot_of(it.0), it.1))
        {
            let machine = &world.machines[slot_of(node)];
            let home = || Home::read(&machine.disk, &region_dir(DATA_DIR.as_ref(), child));
            if machine.node_of(child).is_none() && !matches!(home(), Ok(Home::Removed)) {
                let what =
                    format!("node {node} has applied the split, but does not run region {child}");
                return broken("a split starts its child", what);
            }
        }
        Ok(())
    }
}
