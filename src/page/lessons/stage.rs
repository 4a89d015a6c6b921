//! [`Stage`]: real nodes on simulated disks, whose messages a lesson delivers, delays, or loses.

use crate::frame;
use crate::replay::Recording;
use crate::roles::{Roles, Standing};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_node::testing::{Links, SimCluster};
use beachdb_node::{Bootstrap, Node, NodeConfig, Origin};
use beachdb_proto::{Opcode, Request, Response};
use beachdb_raft::message::Body;
use beachdb_raft::{LogView, Message, Role};
use serde_json::Value;
use std::collections::BTreeMap;

const STEP_MS: u64 = 10;
/// A scene that takes more steps than this never ends.
const MAX_STEPS: usize = 10_000;

/// What the network does with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Arrives,
    /// It stays on its way.
    Waits,
    /// It is lost, and the page shows this.
    IsLost,
    /// It is lost, and does not matter to the lesson.
    IsIgnored,
}

pub const fn all_arrive(_: &Message) -> Fate {
    Fate::Arrives
}

pub const fn all_wait(_: &Message) -> Fate {
    Fate::Waits
}

pub fn arrives_if(holds: bool, otherwise: Fate) -> Fate {
    if holds { Fate::Arrives } else { otherwise }
}

/// Only `candidate` can begin an election, because the pre-votes of the others are lost.
pub fn favors(candidate: u64, message: &Message) -> Fate {
    let is_rival = matches!(message.body, Body::PreVote { .. }) && message.from.node.0 != candidate;
    arrives_if(!is_rival, Fate::IsIgnored)
}

/// A cluster, and the recording of what it does.
pub struct Stage {
    cluster: SimCluster,
    roles: BTreeMap<u64, Roles>,
    seed: u64,
    in_flight: Vec<Message>,
    puts: u64,
    recording: Recording,
}

fn replica(node: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), incarnation: node }
}

impl Stage {
    /// Starts new nodes with the numbers from 1 to `nodes`.
    pub fn new(title: &str, nodes: u64, seed: u64) -> Self {
        let mut stage = Self {
            cluster: SimCluster::new(Links::Given),
            roles: BTreeMap::new(),
            seed,
            in_flight: Vec::new(),
            puts: 0,
            recording: Recording::new(title.to_owned()),
        };

        for node in 1..=nodes {
            let mut config = NodeConfig::new("data", "lesson", NodeId(node), node);
            config.bootstrap = Bootstrap::Members(Membership::of_voters((1..=nodes).map(replica)));
            config.segment_bytes = 256 << 10;
            config.reserve_bytes = 0;
            // Each message then has one entry, so that a lesson can lose one and deliver another.
            config.raft.max_append_bytes = 1;
            stage.cluster.add(100 * seed + node, config);
            stage.start(node);
        }
        stage
    }

    pub fn node(&self, node: u64) -> &Node {
        self.cluster.node(node)
    }

    pub fn with_role(&self, role: Role) -> Vec<u64> {
        self.cluster.running().into_iter().filter(|node| self.node(*node).role() == role).collect()
    }

    pub fn leads(&self, node: u64) -> bool {
        self.node(node).role() == Role::Leader
    }

    pub fn term(&self, node: u64) -> u64 {
        self.node(node).raft().term().0
    }

    pub fn last(&self, node: u64) -> u64 {
        self.node(node).log().last().0.0
    }

    pub fn term_at(&self, node: u64, index: u64) -> Option<u64> {
        self.node(node).log().term(LogIndex(index)).map(|term| term.0)
    }

    pub fn have_applied(&self, index: u64) -> bool {
        self.cluster.running().into_iter().all(|node| self.node(node).applied().0 >= index)
    }

    /// Elects node 1, and lets all nodes apply its first entry.
    pub fn establish(&mut self) {
        self.run(|message| favors(1, message), |stage| stage.have_applied(1));
    }

    pub fn disk(&self, node: u64) -> &SimDisk {
        &self.cluster.host(node).disk
    }

    /// Starts a node on its disk, and links it to the others.
    pub fn start(&mut self, node: u64) {
        let now = self.cluster.now();
        if now > Nanos::ZERO {
            self.recording.event(now, format!("Node {node} restarts"));
        }

        self.cluster.config(node).seed = now.0 + 100 * self.seed + node;
        self.cluster.start(node).expect("a simulated disk opens");
    }

    /// The machine of a node loses power.
    pub fn crash(&mut self, node: u64) {
        self.cluster.host_mut(node).crash(CrashKind::PowerLoss);
        self.roles.remove(&node);
        self.in_flight.retain(|message| message.from.node.0 != node);
        self.recording.event(self.cluster.now(), format!("Node {node} loses power"));
    }

    /// The node's disk stops after its next write, before the sync.
    pub fn fail_before_sync(&mut self, node: u64) {
        let disk = self.disk(node);
        disk.crash_at(disk.op_count() + 1);
    }

    /// A client sends a put with a value of this length.
    pub fn put(&mut self, node: u64, bytes: usize) {
        let mut batch = WriteBatch::new();
        batch.put(b"beach", &vec![b's'; bytes]).expect("a small put");
        let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
        self.puts += 1;
        let origin = Origin { conn: 1, request_id: self.puts };
        let driver = self.cluster.driver(node);
        driver.request(origin, Request::Write { opcode: Opcode::Put, batch }, 60_000);
        self.settle();
    }

    /// Takes the reply to the last put, and returns whether it is a success.
    pub fn acknowledges(&mut self, node: u64) -> bool {
        let origin = Origin { conn: 1, request_id: self.puts };
        let driver = self.cluster.driver(node);
        matches!(driver.take_reply(origin), Some(Response::Written { .. }))
    }

    /// Lets each node do everything that needs no message and no time.
    fn settle(&mut self) {
        self.in_flight.extend(self.cluster.run_nodes());

        let now = self.cluster.now();
        for node in self.cluster.running() {
            let standing = Standing::of(self.node(node).raft());
            if let Some(event) = self.roles.entry(node).or_default().note(now, node, standing) {
                self.recording.event(now, event.text);
            }
        }
    }

    /// Decides about each message that is on its way now. The replies stay on their way.
    pub fn deliver(&mut self, fate: impl Fn(&Message) -> Fate) {
        for message in std::mem::take(&mut self.in_flight) {
            match fate(&message) {
                Fate::Waits => self.in_flight.push(message),
                Fate::IsIgnored => {}
                _ if !self.cluster.is_up(message.to.node.0) => {}
                Fate::IsLost => self.recording.message(&message, true),
                Fate::Arrives => {
                    self.recording.message(&message, false);
                    self.cluster.deliver(message);
                }
            }
        }

        self.cluster.advance(STEP_MS);
        self.settle();
    }

    /// Lets time pass, and messages travel, until `is_done`.
    pub fn run(&mut self, fate: impl Fn(&Message) -> Fate, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..MAX_STEPS {
            if is_done(self) {
                return;
            }
            self.deliver(&fate);
        }
        panic!("the scene after step {} does not end", self.recording.frames().len());
    }

    /// Ends a step of the lesson with its sentence.
    pub fn say(&mut self, caption: impl Into<String>) {
        self.end_step(self.node_states(), caption.into());
    }

    /// Like [`Stage::say`], and also draws the records on the disk of `node`.
    pub fn say_with_records(&mut self, node: u64, records: Vec<Value>, caption: impl Into<String>) {
        let mut nodes = self.node_states();
        nodes[node as usize - 1]["records"] = records.into();
        self.end_step(nodes, caption.into());
    }

    fn node_states(&self) -> Vec<Value> {
        let now = self.cluster.now();
        let part = |number| match self.cluster.host(number).node() {
            Some(node) => frame::node(node, now),
            None => frame::absent(number, "down"),
        };
        self.cluster.numbers().into_iter().map(part).collect()
    }

    fn end_step(&mut self, nodes: Vec<Value>, caption: String) {
        self.recording.frame(self.cluster.now(), nodes, Some(caption));
        self.cluster.advance(1);
    }

    /// What the node has found in its files at its start.
    pub fn recovery(&self, node: u64) -> String {
        self.node(node).status(self.cluster.now()).recovery.join("; ")
    }

    pub fn finish(self) -> Recording {
        self.recording
    }
}
