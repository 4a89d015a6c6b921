//! [`World`]: the machines, and what is on its way between them. Time advances in steps of a
//! millisecond.

use super::Verdict;
use super::film::Film;
use super::judge::Judge;
use super::machine::{Machine, Replica, Sizes, member};
use crate::api::{describe, digest};
use crate::hooks::Marks;
use crate::shape::RunOptions;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{
    ClusterUid, MemberRole, Membership, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber,
};
use beachdb_env::sim::{CrashKind, SimClock, SimRandom};
use beachdb_env::{Jobs, Lane};
use beachdb_node::testing::internal::{SimNode, handshake, newest_leader};
use beachdb_node::{Action, Admin, Event, Origin, PeerFacts};
use beachdb_proto::{
    AdminRequest, HelloRequest, Opcode, RegionRequest, Request, Response, ScanRange, ScanRequest,
};
use beachdb_raft::Message;
use std::collections::BTreeMap;
use std::error::Error;

/// The members at the start, and one more machine to move replicas to.
const MACHINES: u64 = 4;
/// The deadline of a request.
pub const DEADLINE_MS: u64 = 250;

/// A replica's machine and region.
pub type Place = (NodeId, RegionId);

/// A request that owns its bytes.
#[derive(Clone, Debug)]
pub enum Ask {
    Regions,
    Register,
    Write(WriteBatch),
    Get {
        key: Vec<u8>,
        is_stale: bool,
    },
    /// From this key to the last one.
    Scan(Vec<u8>),
    Reserve,
    Split {
        key: Vec<u8>,
        child: RegionId,
    },
    Host(RegionId),
    Drop(u64),
    Locate(Vec<u8>),
    Checkpoint(String),
    Admin(Admin),
}

enum Parcel {
    Message { message: Box<Message>, cluster: ClusterUid },
    Request { origin: Origin, ask: Ask, is_router: bool },
}

/// The machines, the clients, and the events of a run with regions.
pub struct World {
    pub now_ms: u64,
    pub random: SimRandom,
    pub machines: Vec<Machine>,
    pub first_members: Membership,
    pub judge: Judge,
    pub marks: Marks,
    pub hash: u64,
    pub events: u64,
    /// Messages, requests, and replies that are lost, in a thousand.
    pub loss: u64,
    /// The machine that has just dropped a replica.
    pub dropped_on: Option<NodeId>,
    pub film: Option<Film>,
    clock: SimClock,
    sizes: Sizes,
    /// By the time of arrival.
    parcels: BTreeMap<u64, Vec<(Place, Parcel)>>,
    replies: BTreeMap<Origin, Response>,
    /// The keys of the gets that are not answered yet.
    gets: BTreeMap<Origin, Vec<u8>>,
    requests: u64,
    text: bool,
}

impl Ask {
    fn request(&self) -> Option<Request<'_>> {
        let (snapshot, region) =
            (SequenceNumber::ZERO, |request| Request::Admin(AdminRequest::Region(request)));
        Some(match self {
            Self::Regions => Request::Regions,
            Self::Register => Request::Register,
            Self::Write(batch) => Request::Write {
                opcode: Opcode::Write,
                batch: BatchRef::of_valid(batch.as_bytes()),
            },
            Self::Get { key, is_stale: false } => Request::Get { key, snapshot },
            Self::Get { key, is_stale: true } => Request::StaleGet { key, snapshot },
            Self::Scan(start) => {
                Request::Scan(ScanRequest::new(ScanRange::Range { start, end: b"" }))
            }
            Self::Reserve => region(RegionRequest::Reserve(RegionId::FIRST)),
            Self::Split { key, child } => {
                region(RegionRequest::Split { key, child: *child, leader: NodeId::ZERO })
            }
            Self::Host(hosted) => region(RegionRequest::Host(*hosted)),
            Self::Drop(incarnation) => region(RegionRequest::Drop(*incarnation)),
            Self::Locate(record) => region(RegionRequest::Locate(record)),
            Self::Checkpoint(dir) => Request::Admin(AdminRequest::Checkpoint { dir }),
            Self::Admin(_) => return None,
        })
    }
}

impl World {
    pub fn new(options: &RunOptions, text: bool) -> Self {
        let mut random = SimRandom::new(options.seed);
        let replicas =
            (1..=MACHINES).map(|node| ReplicaId { node: NodeId(node), incarnation: 100 + node });
        let mut first_members = Membership::new();
        for replica in replicas.clone().take(if options.nodes == 1 { 1 } else { 3 }) {
            first_members.insert(member(replica, RegionId::FIRST, MemberRole::Voter));
        }
        let machines =
            replicas.map(|replica| Machine::new(replica, &first_members, &mut random)).collect();
        let sizes = Sizes {
            memtable_bytes: [8 << 10, 32 << 10, 1 << 20][random.below(3) as usize],
            log_tail_entries: [4, 64, 1 << 20][random.below(3) as usize],
        };
        Self {
            now_ms: 0,
            loss: [0, 5, 30][random.below(3) as usize],
            random,
            machines,
            first_members,
            judge: Judge::new(),
            marks: Marks::default(),
            hash: 0,
            events: 0,
            dropped_on: None,
            film: None,
            clock: SimClock::new(),
            sizes,
            parcels: BTreeMap::new(),
            replies: BTreeMap::new(),
            gets: BTreeMap::new(),
            requests: 0,
            text,
        }
    }

    pub fn machine(&mut self, node: NodeId) -> &mut Machine {
        &mut self.machines[node.0 as usize - 1]
    }

    pub fn replica(&self, (node, region): Place) -> Option<&Replica> {
        self.machines[node.0 as usize - 1].replicas.get(&region)
    }

    /// The running replicas of a region.
    pub fn replicas_of(&self, region: RegionId) -> impl Iterator<Item = &Replica> {
        self.machines.iter().filter_map(move |machine| machine.replicas.get(&region))
    }

    /// The leader with the highest term.
    pub fn leader(&self, region: RegionId) -> Option<&SimNode> {
        newest_leader(self.replicas_of(region).map(Replica::node))
    }

    pub fn pick<T: Clone>(&mut self, among: &[T]) -> Option<T> {
        among.get(self.random.below(among.len().max(1) as u64) as usize).cloned()
    }

    /// Counts something rare, and prints it in the trace.
    pub fn note(&mut self, what: &str) {
        self.marks.add(what, 1);
        if let Some(film) = &mut self.film {
            film.event(Nanos::from_millis(self.now_ms), what);
        }
        if self.text {
            println!("{:>6} {what}", self.now_ms);
        }
    }

    /// Sends a request, which may be lost. [`World::take_reply`] has its reply later.
    pub fn ask(&mut self, conn: u64, at: Place, ask: Ask, is_router: bool) -> Origin {
        self.requests += 1;
        let origin = Origin { conn, request_id: self.requests };
        if self.text {
            println!("{:>6} {conn}.{} asks {}/{}: {ask:?}", self.now_ms, self.requests, at.0, at.1);
        }
        self.post(at, Parcel::Request { origin, ask, is_router });
        origin
    }

    pub fn take_reply(&mut self, origin: Origin) -> Option<Response> {
        self.replies.remove(&origin)
    }

    fn post(&mut self, to: Place, parcel: Parcel) {
        let is_lost = self.random.chance(self.loss, 1_000);
        if let (Some(film), Parcel::Message { message, .. }) = (&self.film, &parcel) {
            film.sent(to.1, message, is_lost);
        }
        if !is_lost {
            self.parcels
                .entry(self.now_ms + 1 + self.random.below(3))
                .or_default()
                .push((to, parcel));
        }
    }

    /// One millisecond: processes start, parcels arrive, jobs run, and the nodes end their turns.
    pub fn step(&mut self) -> Verdict {
        let now = Nanos::from_millis(self.now_ms);
        if let Some(film) = self.film.as_mut().filter(|film| film.is_due(now)) {
            film.shoot(now, &self.machines);
        }
        self.now_ms += 1;
        self.clock.advance_to(Nanos::from_millis(self.now_ms));
        for node in (1..=MACHINES).map(NodeId) {
            let now_ms = self.now_ms;
            if self.machine(node).down_until_ms.take_if(|until| *until <= now_ms).is_some() {
                self.boot(node)?;
            }
        }
        for (to, parcel) in self.parcels.remove(&self.now_ms).unwrap_or_default() {
            self.deliver(to, parcel)?;
        }
        let places = self
            .machines
            .iter()
            .flat_map(|machine| machine.replicas.keys().map(|region| (machine.id, *region)));
        places
            .collect::<Vec<Place>>()
            .into_iter()
            .try_for_each(|at| self.run_jobs(at).and_then(|()| self.end_turn(at)))
    }

    fn boot(&mut self, node: NodeId) -> Verdict {
        match self.machine(node).regions_on_disk() {
            Ok(regions) => regions.into_iter().try_for_each(|region| self.start((node, region))),
            Err(error) => self.process_fails(node, &*error),
        }
    }

    fn start(&mut self, at @ (node, region): Place) -> Verdict {
        let (clock, sizes) = (self.clock.clone(), self.sizes);
        if self.machine(node).down_until_ms.is_some() {
            return Ok(());
        }
        match self.machine(node).open(region, &clock, sizes) {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(error) => return self.process_fails(node, &*error),
        }
        let machine = &self.machines[node.0 as usize - 1];
        let started = machine.replicas[&region].node();
        self.judge.opened(region, started, machine.disks)?;

        // It is linked to the other replicas of its region at once.
        let facts = |of| PeerFacts { known: 0, ..handshake(of, node) };
        let own = facts(started);
        let all: Vec<_> = self.replicas_of(region).map(Replica::node).map(facts).collect();
        for other in all.iter().filter(|other| **other != own) {
            self.event(at, Event::PeerUp(other.clone()))?;
            self.event((other.replica.node, region), Event::PeerUp(own.clone()))?;
        }
        Ok(())
    }

    /// The process ends with an error, which only a crash or a full disk excuses.
    fn process_fails(&mut self, node: NodeId, error: &dyn Error) -> Verdict {
        let machine = self.machine(node);
        if !machine.disk.is_down() && machine.full_until_ms.is_none() {
            return Err(("a node stops by itself", format!("node {node}: {error}")));
        }
        let kind = machine.planned_crash;
        self.crash(node, kind)
    }

    /// Ends the process of a machine. It starts again a moment later.
    pub fn crash(&mut self, node: NodeId, kind: CrashKind) -> Verdict {
        super::faults::note_step_of_split(self, node, kind);
        if let Some(film) = &mut self.film {
            film.event(Nanos::from_millis(self.now_ms), &format!("Node {node} crashes"));
        }
        let until_ms = self.now_ms + 5 + self.random.below(250);
        let machine = self.machine(node);
        let gone: Vec<_> = machine
            .replicas
            .iter()
            .map(|(region, replica)| (*region, replica.node().replica()))
            .collect();
        machine.kill(kind, until_ms);
        if kind == CrashKind::Process {
            gone.iter().for_each(|(region, replica)| self.report_death(*region, *replica));
        }
        gone.into_iter().try_for_each(|(region, replica)| self.disconnect(region, replica))
    }

    /// The other replicas of the region see that the process of `gone` has died.
    fn report_death(&mut self, region: RegionId, gone: ReplicaId) {
        let now = Nanos::from_millis(self.now_ms);
        for replica in self.machines.iter_mut().filter_map(|m| m.replicas.get_mut(&region)) {
            replica.host.driver().node.peer_died(now, gone);
        }
    }

    fn disconnect(&mut self, region: RegionId, gone: ReplicaId) -> Verdict {
        (1..=MACHINES)
            .try_for_each(|node| self.event((NodeId(node), region), Event::PeerUnreachable(gone)))
    }

    fn deliver(&mut self, to: Place, parcel: Parcel) -> Verdict {
        let now = Nanos::from_millis(self.now_ms);
        let (origin, ask, is_router) = match parcel {
            Parcel::Message { message, cluster } => {
                let Some(receiver) = self.replica(to).map(|replica| replica.node().cluster())
                else {
                    return Ok(());
                };
                if !receiver.is_none() && receiver != cluster {
                    return Err((
                        "a message carries the uid of its region",
                        format!("{to:?} of {receiver} got one of {cluster}"),
                    ));
                }
                return self.event(to, Event::Peer { message: *message, cluster, after: now });
            }
            Parcel::Request { origin, ask, is_router } => (origin, ask, is_router),
        };
        let deadline = now.plus(DEADLINE_MS * 1_000_000);
        let event = |origin, request| Event::Request {
            origin,
            request,
            deadline,
            received_at: now,
            bytes: 64,
        };
        let replica = self.machine(to.0).replicas.get_mut(&to.1);
        if is_router && replica.is_some_and(|replica| replica.routers.insert(origin.conn)) {
            // A router greets like this. Other clients have followers forward their writes.
            let hello = HelloRequest {
                min_version: 1,
                max_version: 1,
                name: "",
                cluster: "",
                redirect: true,
            };
            for request in [Request::Hello(hello), Request::Regions] {
                self.event(to, event(Origin { request_id: 0, ..origin }, request))?;
            }
        }
        if let Ask::Get { key, .. } = &ask {
            self.gets.insert(origin, key.clone());
        }
        match (ask.request(), &ask) {
            (Some(request), _) => self.event(to, event(origin, request)),
            (None, Ask::Admin(command)) => {
                self.event(to, Event::Admin { origin, command: command.clone(), deadline })
            }
            (None, _) => Ok(()),
        }
    }

    fn run_jobs(&mut self, at: Place) -> Verdict {
        let Some(jobs) = self
            .replica(at)
            .map(|replica| replica.host.jobs.clone())
            .filter(|jobs| jobs.outstanding() > 0)
        else {
            return Ok(());
        };
        let (is_slow, mut done) = (self.now_ms < self.machine(at.0).slow_until_ms, Vec::new());
        for lane in Lane::ALL
            .into_iter()
            .filter(|lane| jobs.queued(*lane) > 0 && !(is_slow && *lane == Lane::Flush))
        {
            if self.random.chance(if lane == Lane::Log { 3 } else { 2 }, 4) {
                jobs.run_lane(lane);
            }
        }
        let machine = self.machine(at.0);
        if machine.disk.is_down() {
            let kind = machine.planned_crash;
            return self.crash(at.0, kind);
        }
        jobs.poll(&mut done);
        done.into_iter().try_for_each(|done| self.event(at, Event::JobDone(done)))
    }

    fn end_turn(&mut self, at: Place) -> Verdict {
        let now = Nanos::from_millis(self.now_ms);
        if self.replica(at).is_some_and(|replica| replica.host.is_due(now)) {
            self.event(at, Event::Tick)?;
        }
        if self.replica(at).is_some_and(|replica| replica.is_in_turn) {
            self.event(at, Event::EndOfTurn)?;
            self.machine(at.0)
                .replicas
                .entry(at.1)
                .and_modify(|replica| replica.is_in_turn = false);
            self.machine(at.0).publish(at.1);
        }
        Ok(())
    }

    /// Gives an event to a replica, if it runs, and carries out what follows.
    fn event(&mut self, at @ (node, region): Place, event: Event<'_>) -> Verdict {
        let (now_ms, mut actions) = (self.now_ms, Vec::new());
        let Some(replica) = self.machines[node.0 as usize - 1].replicas.get_mut(&region) else {
            return Ok(());
        };
        replica.is_in_turn = true;
        self.film.iter().for_each(|film| film.steps(region));
        replica.host.step(Nanos::from_millis(now_ms), event, &mut actions);
        if let Some(film) = &mut self.film {
            film.stepped(Nanos::from_millis(now_ms), at, replica.node(), &actions);
        }
        self.events += 1;
        let (id, cluster) = (replica.node().replica(), replica.node().cluster());
        let listed_in = self.judge.stepped(now_ms, region, replica.node(), &actions)?;
        for action in actions {
            self.hash =
                (self.hash.rotate_left(7) ^ digest(&action)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            if self.text {
                println!("{now_ms:>6} {node}/{region}: {}", describe(&action));
            }
            self.carry_out(at, (id, cluster), action)?;
        }
        listed_in.into_iter().try_for_each(|child| self.check_child_runs((node, child)))
    }

    fn check_child_runs(&mut self, at @ (node, child): Place) -> Verdict {
        let dir = beachdb_node::region_dir(super::machine::ROOT.as_ref(), child);
        let machine = self.machine(node);
        let is_removed = || {
            matches!(beachdb_node::Home::read(&machine.disk, &dir), Ok(beachdb_node::Home::Removed))
        };
        if machine.down_until_ms.is_some()
            || machine.disk.is_down()
            || is_removed()
            || self.replica(at).is_some()
        {
            return Ok(());
        }
        Err((
            "a split starts its child",
            format!("node {node} has applied the split, but does not run region {child}"),
        ))
    }

    fn carry_out(
        &mut self,
        (node, region): Place,
        (id, cluster): (ReplicaId, ClusterUid),
        action: Action,
    ) -> Verdict {
        let now_ms = self.now_ms;
        match action {
            Action::Send(message) => {
                let to = message.to.node;
                if [node, to].iter().all(|end| self.machine(*end).isolated_until_ms <= now_ms) {
                    self.post(
                        (to, region),
                        Parcel::Message { message: Box::new(message), cluster },
                    );
                } else if let Some(film) = &self.film {
                    film.sent(region, &message, true);
                }
            }
            Action::Reply { origin, response, .. } => {
                if let Some(key) = self.gets.remove(&origin) {
                    self.judge.read(now_ms, region, &key, &response)?;
                }
                if origin.request_id != 0 && !self.random.chance(2 * self.loss, 1_000) {
                    self.replies.insert(origin, response);
                }
            }
            Action::StartRegion(started) => self.start((node, started))?,
            Action::Removed => {
                self.note("a replica is dropped");
                self.dropped_on = Some(node);
                self.judge.removed(region, id);
                self.disconnect(region, id)?;
                if let Err(error) = self.machine(node).drop_replica(region) {
                    self.process_fails(node, &*error)?;
                }
            }
            Action::Fatal(fatal) => self.process_fails(node, &fatal)?,
            Action::Observed(beachdb_node::Observed::Installed { .. }) => {
                self.note("a snapshot is installed")
            }
            Action::Observed(_)
            | Action::Belongs(_)
            | Action::Begin { .. }
            | Action::Introduce { .. }
            | Action::Drained => {}
        }
        Ok(())
    }
}
