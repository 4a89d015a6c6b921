//! [`SimSystem`]: the operating system of one simulated process.

use super::witness::SharedWitness;
use crate::hooks::StepKind;
use crate::lifecycle::wall_clock::{NodeClock, WallClock};
use crate::shape::Shape;
use crate::sockets::Host;
use beachdb_base::Nanos;
use beachdb_env::net::Network;
use beachdb_env::os::Usage;
use beachdb_env::sim::{SimClock, SimDisk, SimHandles, SimJobs, SimRandom};
use beachdb_env::{Env, Random};
use beachdb_node::internal::Output;
use beachdb_node::{Event, NodeConfig, OpenError, Origin};
use beachdb_proto::internal::Command;
use beachdb_server::internal::{Node, Service, System};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;

/// Everything that the real server gets from outside.
pub struct SimSystem {
    pub slot: usize,
    pub host: Host,
    pub clock: SimClock,
    pub wall_clock: WallClock,
    pub behind_ms: u64,
    pub disk: SimDisk,
    pub shape: Shape,
    pub witness: SharedWitness,
    pub random: RefCell<SimRandom>,
    /// The lanes of the open node. The world runs their jobs.
    pub jobs: RefCell<Option<SimJobs>>,
    pub signals: RefCell<Vec<i32>>,
}

impl SimSystem {
    fn handles(&self) -> SimHandles {
        let jobs = SimJobs::new(self.clock.clone(), self.random.borrow_mut().next_u64());
        SimHandles { clock: self.clock.clone(), disk: self.disk.clone(), jobs }
    }

    /// Drops the unfinished jobs of the last node.
    pub fn abandon_jobs(&self) {
        if let Some(jobs) = self.jobs.take() {
            jobs.abandon();
        }
    }
}

impl System for SimSystem {
    fn network(&self) -> Rc<dyn Network> {
        Rc::new(self.host.clone())
    }

    fn loop_env(&self) -> Env {
        self.abandon_jobs();
        let handles = self.handles();
        self.jobs.replace(Some(handles.jobs.clone()));
        handles.env()
    }

    fn blocking_env(&self) -> Env {
        self.handles().env()
    }

    fn random(&self) -> Box<dyn Random> {
        Box::new(self.random.borrow_mut().fork())
    }

    /// No flag allows the tiny files and buffers with which rare things happen all the time.
    fn open_node(&self, mut config: NodeConfig, env: Env) -> Result<Box<dyn Service>, OpenError> {
        self.shape.shrink(&mut config);
        let of_start = self.wall_clock.of_command(self.witness.borrow().now, self.behind_ms);
        let clock = NodeClock::new(env.clock, of_start);
        let node = Node::open(config, Env { clock: clock.clone(), ..env })?;
        clock.end_start();

        self.witness.borrow_mut().opened(self.slot, &node);
        Ok(Box::new(ObservedNode { node, slot: self.slot, witness: Rc::clone(&self.witness) }))
    }

    fn catch_stop_signals(&self) -> io::Result<()> {
        Ok(())
    }

    fn take_signals(&self) -> Vec<i32> {
        self.signals.take()
    }

    fn descriptor_limit(&self) -> u64 {
        1 << 20
    }

    fn usage(&self) -> Usage {
        Usage::default()
    }

    fn report_ready(&self, line: String) {
        self.witness.borrow().note(format_args!("n{} prints: {line}", self.slot + 1));
    }

    fn spawn(&self, _name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        work();
        Ok(())
    }
}

/// A node that shows each of its steps to the witness.
struct ObservedNode {
    node: Node,
    slot: usize,
    witness: SharedWitness,
}

impl ObservedNode {
    fn step(
        &mut self,
        now: Nanos,
        kind: StepKind,
        effects: &mut Vec<Output>,
        step: impl FnOnce(&mut Node, &mut Vec<Output>),
    ) {
        let mut new = Vec::new();
        step(&mut self.node, &mut new);
        self.witness.borrow_mut().stepped(self.slot, now, kind, &self.node, &mut new);
        effects.append(&mut new);
    }
}

impl Service for ObservedNode {
    fn node(&self) -> &Node {
        &self.node
    }

    fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, effects: &mut Vec<Output>) {
        let kind = StepKind::Request(Origin { conn, request_id: command.id });
        self.step(now, kind, effects, |node, new| node.submit(now, conn, command, new));
    }

    fn handle(&mut self, now: Nanos, event: Event<'_>, effects: &mut Vec<Output>) {
        let kind = match &event {
            Event::Peer { cluster, .. } => StepKind::Peer(*cluster),
            Event::EndOfTurn => StepKind::EndOfTurn,
            // The rules treat all other events alike.
            _ => StepKind::Tick,
        };
        self.step(now, kind, effects, |node, new| node.handle(now, event, new));
    }
}
