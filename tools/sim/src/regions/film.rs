//! [`Film`]: records each region of a run for the page that replays it. It only looks.

use super::machine::Machine;
use super::world::Place;
use crate::film::{Records, Reel};
use crate::hooks::SimNode;
use beachdb_base::{Nanos, RegionId};
use beachdb_node::Action;
use beachdb_page::frame;
use beachdb_raft::Message;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The recorder of a world with regions.
pub struct Film {
    reel: Reel,
    next_frame: Nanos,
    replicas: BTreeMap<Place, Records>,
}

impl Film {
    pub fn new(reel: &Reel) -> Self {
        Self { reel: reel.clone(), next_frame: Nanos::ZERO, replicas: BTreeMap::new() }
    }

    fn regions(&self) -> BTreeSet<RegionId> {
        self.replicas.keys().map(|(_, region)| *region).chain([RegionId::FIRST]).collect()
    }

    pub fn sent(&self, region: RegionId, message: &Message, is_lost: bool) {
        self.reel.write(region, |recording| recording.message(message, is_lost));
    }

    /// Notes an event in all regions. A frame follows it at once.
    pub fn event(&mut self, now: Nanos, text: &str) {
        for region in self.regions() {
            self.reel.write(region, |recording| recording.event(now, text.to_owned()));
        }
        self.next_frame = now;
    }

    /// A replica is about to take a step.
    pub fn steps(&self, region: RegionId) {
        self.reel.activate(region);
    }

    /// A replica has taken a step.
    pub fn stepped(&mut self, now: Nanos, at: Place, node: &SimNode, actions: &[Action]) {
        if let Some(text) = self.replicas.entry(at).or_default().stepped(now, node, actions) {
            self.reel.write(at.1, |recording| recording.event(now, text));
            self.next_frame = now;
        }
    }

    pub fn is_due(&self, now: Nanos) -> bool {
        self.next_frame <= now
    }

    /// Takes a frame of each region.
    pub fn shoot(&mut self, now: Nanos, machines: &[Machine]) {
        self.next_frame = self.reel.frame_after(now);
        let is_isolated = |machine: &Machine| Nanos::from_millis(machine.isolated_until_ms) > now;
        for region in self.regions() {
            let nodes = machines.iter().map(|machine| {
                let Some(replica) = machine.replicas.get(&region) else {
                    let state = if machine.down_until_ms.is_some() { "down" } else { "no replica" };
                    return frame::absent(machine.id.0, state);
                };
                let records = self.replicas.entry((machine.id, region)).or_default();
                let cut = machines.iter().filter(|to| is_isolated(machine) || is_isolated(to));
                let mut part = records.part(now, now, replica.node());
                part["links"] = cut.map(|to| json!({"to": to.id.0, "state": "down"})).collect();
                part
            });
            let nodes = nodes.collect();
            self.reel.write(region, |recording| recording.frame(now, nodes, None));
        }
    }
}
