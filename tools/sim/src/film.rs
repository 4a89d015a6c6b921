//! [`Film`]: records a run for the page that replays it. It only looks, so a run has the same hash
//! with and without it.

use super::faults::Fault;
use super::hooks::{LoopId, Node, Violation};
use super::net::Net;
use super::shape::{Begin, RunOptions};
use beachdb_base::{Nanos, RegionId};
use beachdb_node::Action;
use beachdb_page::frame;
use beachdb_page::replay::Recording;
use beachdb_page::roles::{Roles, Standing};
use beachdb_page::traffic::Traffic;
use beachdb_raft::Message;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A run has this many frames at even distances, and one more for each event.
const EVEN_FRAMES: u64 = 400;

/// The recordings of a run, one for each region. A panic hook can reach them while the run writes.
#[derive(Clone, Debug)]
pub struct Reel {
    recordings: Arc<Mutex<Recordings>>,
    options: RunOptions,
}

#[derive(Debug)]
struct Recordings {
    by_region: BTreeMap<RegionId, Recording>,
    /// The region whose node has taken the last step.
    active: RegionId,
}

impl Reel {
    /// An empty one for this run.
    #[must_use]
    pub fn new(options: &RunOptions) -> Self {
        let recordings = Recordings { by_region: BTreeMap::new(), active: RegionId::FIRST };
        let reel = Self { recordings: Arc::new(Mutex::new(recordings)), options: options.clone() };
        reel.write(RegionId::FIRST, |_| {});
        reel
    }

    fn lock(&self) -> MutexGuard<'_, Recordings> {
        self.recordings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, region: RegionId, change: impl FnOnce(&mut Recording)) {
        let RunOptions { seed, nodes, begin, .. } = self.options;
        change(self.lock().by_region.entry(region).or_insert_with(|| {
            Recording::new(match begin {
                Begin::Regions => format!("Seed {seed}, region {region}"),
                _ => format!("Seed {seed} with {nodes} nodes"),
            })
        }));
    }

    /// The time of the next frame, if no event comes first.
    fn frame_after(&self, now: Nanos) -> Nanos {
        now.plus(self.options.duration_ns() / EVEN_FRAMES + 1)
    }

    /// The page of the first region. After a violation, it is that of the region which was active,
    /// and opens at its end. `None` if a panic has interrupted the recording itself.
    #[must_use]
    pub fn html(&self, violation: Option<&Violation>) -> Option<String> {
        let Recordings { by_region, active } = &mut *self.recordings.try_lock().ok()?;
        let has_frames = by_region.get(active).is_some_and(|one| !one.frames().is_empty());
        let shown = if violation.is_some() && has_frames { *active } else { RegionId::FIRST };
        let recording = by_region.get_mut(&shown)?;
        if let Some(Violation { rule, what }) = violation {
            let todo =
                "step back to see the cause. The same command with --trace prints every event";
            recording.broken(rule, what, todo.to_owned());
        }
        Some(recording.html())
    }
}

/// What a server would record about one node.
#[derive(Debug, Default)]
struct Records {
    roles: Roles,
    traffic: Traffic,
}

impl Records {
    /// The node has taken a step. Returns a sentence if its role has changed.
    fn stepped(&mut self, now: Nanos, node: &Node, actions: &[Action]) -> Option<String> {
        for action in actions {
            if let Action::Reply {
                opcode, reply: beachdb_proto::Reply::Done(response), path, ..
            } = action
            {
                self.traffic.answered(now, (*opcode, response), path, || node.last_seq());
            }
        }
        let event = self.roles.note(now, node.replica().node.0, Standing::of(node.raft()));
        event.map(|event| event.text.clone())
    }

    /// The node's part of a frame. `local` is the time on its own clock.
    fn part(&mut self, now: Nanos, local: Nanos, node: &Node) -> Value {
        let mut part = frame::node(node, local);
        part["requests"] = self.traffic.frame(now, 1);
        part
    }
}

/// One slot at the moment of a frame.
pub(super) struct Shot<'a> {
    /// The number of its node.
    pub number: u64,
    /// The node, unless it is down.
    pub node: Option<&'a Node>,
    /// The time on the node's own clock.
    pub local: Nanos,
    pub has_process: bool,
    pub is_paused: bool,
}

/// The recorder of one world.
#[derive(Debug)]
pub struct Film {
    reel: Reel,
    next_frame: Nanos,
    /// The life and the records of the last loop in each place.
    nodes: BTreeMap<(usize, RegionId), (u64, Records)>,
}

impl Film {
    pub(super) fn new(reel: &Reel) -> Self {
        Self { reel: reel.clone(), next_frame: Nanos::ZERO, nodes: BTreeMap::new() }
    }

    pub(super) fn sent(&mut self, region: RegionId, message: &Message, is_lost: bool) {
        self.reel.write(region, |recording| recording.message(message, is_lost));
    }

    /// Notes an event in all regions. A frame follows it at once.
    pub(super) fn event(&mut self, now: Nanos, text: &str) {
        for recording in self.reel.lock().by_region.values_mut() {
            recording.event(now, text.to_owned());
        }
        self.next_frame = now;
    }

    pub(super) fn fault(&mut self, now: Nanos, fault: &Fault) {
        let fields = json!(fault);
        let slot =
            fields.as_object().into_iter().flatten().find_map(|(name, value)| match &**name {
                "slot" => value.as_u64(),
                _ => value["slot"].as_u64(),
            });
        let place = slot.map_or_else(String::new, |slot| format!(" at node {}", slot + 1));
        self.event(now, &format!("Fault: {}{place}", fault.class()));
    }

    /// A node is about to take a step.
    pub(super) fn steps(&self, at: LoopId) {
        self.reel.lock().active = at.region;
    }

    /// A node has taken a step.
    pub(super) fn stepped(&mut self, now: Nanos, at: LoopId, node: &Node, effects: &[Action]) {
        let (recorded_life, records) = self.nodes.entry((at.slot, at.region)).or_default();
        if *recorded_life != at.life {
            (*recorded_life, *records) = (at.life, Records::default());
        }
        if let Some(text) = records.stepped(now, node, effects) {
            self.reel.write(at.region, |recording| recording.event(now, text));
            self.next_frame = now;
        }
    }

    pub(super) fn is_due(&self, now: Nanos) -> bool {
        self.next_frame <= now
    }

    /// Takes a frame of a region.
    pub(super) fn shoot(&mut self, now: Nanos, region: RegionId, slots: &[Shot<'_>], net: &Net) {
        self.next_frame = self.reel.frame_after(now);
        let nodes = (0..slots.len()).map(|at| self.part(now, (at, region), slots, net)).collect();
        self.reel.write(region, |recording| recording.frame(now, nodes, None));
    }

    fn part(
        &mut self,
        now: Nanos,
        (at, region): (usize, RegionId),
        slots: &[Shot<'_>],
        net: &Net,
    ) -> Value {
        let slot = &slots[at];
        let mut part = match slot.node {
            Some(node) => self.nodes.entry((at, region)).or_default().1.part(now, slot.local, node),
            None if slot.has_process => frame::absent(slot.number, "no replica"),
            None => frame::absent(slot.number, "down"),
        };
        if slot.is_paused {
            part["state"] = "paused".into();
        }

        let cut = (0..slots.len()).filter(|to| net.is_blocked(at, *to));
        part["links"] = cut.map(|to| json!({"to": slots[to].number, "state": "down"})).collect();
        part
    }
}
