//! [`Stage`]: real nodes on simulated disks, whose messages a lesson delivers, delays, or loses.

use crate::frame;
use crate::replay::Recording;
use crate::roles::{Roles, Standing};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::sim::{self, CrashKind, SimHandles};
use beachdb_node::testing::driver::SimDriver;
use beachdb_node::{Bootstrap, EngineMachine, Event, Node, NodeConfig, Origin, PeerFacts};
use beachdb_proto::{Opcode, Request, Response};
use beachdb_raft::Message;
use beachdb_raft_log::RaftLog;
use std::collections::BTreeMap;

const STEP_NS: u64 = 10_000_000;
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

struct Machine {
    sim: SimHandles,
    driver: Option<SimDriver<RaftLog, EngineMachine>>,
    roles: Roles,
}

/// A cluster, and the recording of what it does.
pub struct Stage {
    machines: BTreeMap<u64, Machine>,
    seed: u64,
    now: Nanos,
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
        let machine = |node| {
            let (_, sim) = sim::env(100 * seed + node);
            (node, Machine { sim, driver: None, roles: Roles::default() })
        };
        let mut stage = Self {
            machines: (1..=nodes).map(machine).collect(),
            seed,
            now: Nanos::ZERO,
            in_flight: Vec::new(),
            puts: 0,
            recording: Recording::new(title.to_owned()),
        };
        (1..=nodes).for_each(|node| stage.start(node));
        stage
    }

    fn machine(&mut self, node: u64) -> &mut Machine {
        self.machines.get_mut(&node).expect("a node of the lesson")
    }

    pub fn node(&self, node: u64) -> &Node<RaftLog, EngineMachine> {
        &self.machines[&node].driver.as_ref().expect("the node runs").node
    }

    /// The numbers of the nodes that run.
    pub fn running(&self) -> Vec<u64> {
        let running = self.machines.iter().filter(|(_, machine)| machine.driver.is_some());
        running.map(|(node, _)| *node).collect()
    }

    /// Starts a node on its disk, and links it to the others.
    pub fn start(&mut self, node: u64) {
        if self.now > Nanos::ZERO {
            self.recording.event(self.now, format!("Node {node} restarts"));
        }
        let members = Membership::of_voters(self.machines.keys().copied().map(replica));
        let mut config = NodeConfig::new("data", "lesson", NodeId(node), node);
        config.bootstrap = Bootstrap::Members(members);
        config.seed = self.now.0 + 100 * self.seed + node;
        config.segment_bytes = 256 << 10;
        config.reserve_bytes = 0;
        // Each message then has one entry, so that a lesson can lose one and deliver another.
        config.raft.max_append_bytes = 1;
        let now = self.now;
        let machine = self.machine(node);
        machine.sim.clock.advance_to(now);
        machine.sim.disk.restart();
        let opened = Node::open(config, machine.sim.env()).expect("a simulated disk opens");
        machine.driver = Some(SimDriver::new(opened, &machine.sim));
        for other in self.running().into_iter().filter(|other| *other != node) {
            self.link(node, other);
            self.link(other, node);
        }
    }

    fn link(&mut self, node: u64, to: u64) {
        let facts = PeerFacts {
            replica: replica(to),
            cluster: self.node(to).cluster(),
            blank: false,
            known: 0,
            features: self.node(to).config().features(),
            peer_address: String::new(),
            client_address: String::new(),
        };
        self.machine(node).driver.as_mut().expect("the node runs").event(Event::PeerUp(facts));
    }

    /// The machine of a node loses power.
    pub fn crash(&mut self, node: u64) {
        let machine = self.machine(node);
        machine.sim.jobs.abandon();
        machine.driver = None;
        machine.roles = Roles::default();
        machine.sim.disk.crash(CrashKind::PowerLoss);
        self.in_flight.retain(|message| message.from.node.0 != node);
        self.recording.event(self.now, format!("Node {node} loses power"));
    }

    /// The node's disk stops after its next write, before the sync.
    pub fn fail_before_sync(&mut self, node: u64) {
        let disk = &self.machine(node).sim.disk;
        disk.crash_at(disk.op_count() + 1);
    }

    /// A client sends a put with a value of this length.
    pub fn put(&mut self, node: u64, bytes: usize) {
        let mut batch = WriteBatch::new();
        batch.put(b"beach", &vec![b's'; bytes]).expect("a small put");
        let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
        self.puts += 1;
        let origin = Origin { conn: 1, request_id: self.puts };
        let driver = self.machine(node).driver.as_mut().expect("the node runs");
        driver.request(origin, Request::Write { opcode: Opcode::Put, batch }, 60_000);
        self.settle();
    }

    /// Takes the reply to the last put, and returns whether it is a success.
    pub fn acknowledges(&mut self, node: u64) -> bool {
        let origin = Origin { conn: 1, request_id: self.puts };
        let driver = self.machine(node).driver.as_mut().expect("the node runs");
        matches!(driver.take_reply(origin), Some(Response::Written { .. }))
    }

    /// Lets each node do everything that needs no message and no time.
    fn settle(&mut self) {
        for (node, machine) in &mut self.machines {
            let Some(driver) = &mut machine.driver else { continue };
            machine.sim.clock.advance_to(self.now);
            driver.settle();
            self.in_flight.append(&mut driver.sent);
            let standing = Standing::of(driver.node.raft());
            if let Some(event) = machine.roles.note(self.now, *node, standing) {
                self.recording.event(self.now, event.text.clone());
            }
        }
    }

    /// Decides about each message that is on its way now. The replies stay on their way.
    pub fn deliver(&mut self, fate: impl Fn(&Message) -> Fate) {
        for message in std::mem::take(&mut self.in_flight) {
            let machine = self.machines.get_mut(&message.to.node.0);
            match (fate(&message), machine.and_then(|machine| machine.driver.as_mut())) {
                (Fate::Waits, _) => self.in_flight.push(message),
                (Fate::IsIgnored, _) | (_, None) => {}
                (Fate::IsLost, _) => self.recording.message(&message, true),
                (Fate::Arrives, Some(driver)) => {
                    self.recording.message(&message, false);
                    let cluster = driver.node.cluster();
                    driver.event(Event::Peer { message, cluster, after: self.now });
                }
            }
        }
        self.pass_step();
    }

    fn pass_step(&mut self) {
        self.now = self.now.plus(STEP_NS);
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
        let nodes = self.machines.iter().map(|(number, machine)| match &machine.driver {
            Some(driver) => frame::node(&driver.node, self.now),
            None => frame::absent(*number, "down"),
        });
        self.recording.frame(self.now, nodes.collect(), Some(caption.into()));
        self.now = self.now.plus(1_000_000);
    }

    /// What the node has found in its files at its start.
    pub fn recovery(&self, node: u64) -> String {
        self.node(node).status(self.now).recovery.join("; ")
    }

    pub fn finish(self) -> Recording {
        self.recording
    }
}
