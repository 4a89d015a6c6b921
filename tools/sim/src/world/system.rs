//! [`SimSystem`]: the operating system of one simulated event loop.

use super::lanes::Lanes;
use super::wall_clock::{NodeClock, WallClock};
use super::witness::SharedWitness;
use crate::hooks::{Appended, LoopId, StepKind};
use crate::shape::{MAX_TOMBSTONES, Shape};
use crate::sockets::Host;
use beachdb_base::{LogIndex, Nanos};
use beachdb_env::net::Network;
use beachdb_env::os::Usage;
use beachdb_env::sim::{SimClock, SimDisk, SimHandles, SimJobs, SimRandom};
use beachdb_env::{Env, Random};
use beachdb_node::Action;
use beachdb_node::Node;
use beachdb_node::{Event, NodeConfig, OpenError, Origin};
use beachdb_proto::AdminRequest;
use beachdb_proto::{Command, Operation};
use beachdb_raft::Message;
use beachdb_raft::message::Body;
use beachdb_server::{FurtherRegion, Service, System};
use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

/// Everything that the real server gets from outside.
pub struct SimSystem {
    /// A node that is opened again has a new life.
    pub id: Cell<LoopId>,
    pub host: Host,
    pub clock: SimClock,
    pub wall_clock: WallClock,
    pub behind_ms: u64,
    pub disk: SimDisk,
    pub shape: Shape,
    pub witness: SharedWitness,
    pub random: RefCell<SimRandom>,
    /// The lanes of the open node. The world runs their jobs.
    pub jobs: RefCell<Option<Arc<Lanes>>>,
    pub signals: RefCell<Vec<i32>>,
    /// The regions that the world has yet to start.
    pub starts: RefCell<Vec<FurtherRegion>>,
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
        let jobs = Arc::new(Lanes::new(handles.jobs.clone()));
        self.jobs.replace(Some(Arc::clone(&jobs)));
        Env { jobs, ..handles.env() }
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
        config.max_tombstones = MAX_TOMBSTONES;
        let of_start = self.wall_clock.of_command(self.witness.borrow().now, self.behind_ms);
        let clock = NodeClock::new(env.clock, of_start);
        let node = Node::open(config, Env { clock: clock.clone(), ..env })?;
        clock.end_start();

        self.id.set(LoopId { life: self.witness.borrow_mut().next_life(), ..self.id.get() });
        Ok(Box::new(ObservedNode { node, id: self.id.get(), witness: Rc::clone(&self.witness) }))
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
        self.witness.borrow().note(format_args!("{} prints: {line}", self.id.get()));
    }

    fn start_region(&self, region: FurtherRegion) -> io::Result<()> {
        self.starts.borrow_mut().push(region);
        Ok(())
    }

    fn spawn(&self, _name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        work();
        Ok(())
    }
}

/// A node that shows each of its steps to the witness.
struct ObservedNode {
    node: Node,
    id: LoopId,
    witness: SharedWitness,
}

impl ObservedNode {
    fn step(&mut self, now: Nanos, event: Event, effects: &mut Vec<Action>) {
        let kind = match &event {
            Event::Peer { cluster, .. } => StepKind::Peer(*cluster),
            Event::Begin { cluster, .. } => StepKind::Begin(*cluster),
            Event::PeerUp(facts) => StepKind::PeerUp(facts.replica.node, facts.cluster),
            Event::PartArrived(_) => StepKind::PartArrived,
            Event::JobDone(done) => StepKind::Job(done.lane),
            Event::Tick => StepKind::Tick,
            Event::EndOfTurn => StepKind::EndOfTurn,
            _ => StepKind::Other,
        };
        let (input, first) = ((kind, appended(&event)), effects.len());
        self.witness.borrow().note_event(self.id, &event);
        self.node.handle(now, event, effects);
        self.witness.borrow_mut().stepped(self.id, now, input, &self.node, (effects, first));
    }
}

impl Service for ObservedNode {
    fn node(&self) -> &Node {
        &self.node
    }

    fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, effects: &mut Vec<Action>) {
        let (origin, first) = (Origin { conn, request_id: command.id }, effects.len());
        let kind = match command.operation {
            Operation::Admin(AdminRequest::Access(_) | AdminRequest::TrimHistory(_)) => {
                StepKind::Request(origin)
            }
            Operation::Admin(_) => StepKind::Other,
            _ => StepKind::Request(origin),
        };
        self.witness.borrow_mut().received(self.id, &self.node, origin, &command);
        self.node.submit(now, conn, command, effects);
        self.witness.borrow_mut().stepped(self.id, now, (kind, None), &self.node, (effects, first));
    }

    fn handle(&mut self, now: Nanos, event: Event, effects: &mut Vec<Action>) {
        let mut witness = self.witness.borrow_mut();
        let (at, to) = (witness.now, (self.id.slot, self.id.region));
        let late = match (&event, &mut witness.meddler) {
            (Event::EndOfTurn, Some(meddler)) => meddler.take_due(at, now, to, &self.node),
            (Event::Peer { message, cluster, .. }, Some(meddler)) => {
                if meddler.withholds(at, to, message, *cluster) {
                    return;
                }
                Vec::new()
            }
            _ => Vec::new(),
        };
        drop(witness);

        late.into_iter().for_each(|event| self.step(now, event, effects));
        self.step(now, event, effects);
    }

    /// The node keeps its tiny sizes when the number of regions changes.
    fn tune(&mut self, _now: Nanos, _config: NodeConfig) {}
}

/// What an event lets a follower commit, if it is an append.
fn appended(event: &Event) -> Option<Appended> {
    let Event::Peer { message: Message { body: Body::Append(append), .. }, .. } = event else {
        return None;
    };
    let verified = LogIndex(append.prev.0.0 + append.entries.len() as u64);
    Some(Appended { verified, commit: append.commit })
}
