//! [`Site`]: the world as the clients, the operator, and the faults use it. They act once in each
//! millisecond.

use super::{MACHINES, RegionRules, Verdict, nodes};
use crate::hooks::{ClientPort, Clients, Node};
use crate::shape::pick;
use crate::sockets::host_at;
use crate::world::{World, client_socket};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{Nanos, NodeId, RegionId, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_node::testing::newest_leader;
use beachdb_proto::{
    AdminRequest, HelloRequest, Opcode, RegionRequest, Request, Response, ScanRange, ScanRequest,
};
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

/// The deadline of a request.
pub const DEADLINE_MS: u64 = 250;

/// A replica's machine and region.
pub type Place = (NodeId, RegionId);

pub const fn slot_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// The node and the region at a client address.
pub fn place_of(address: &str) -> Option<Place> {
    let address: SocketAddr = address.parse().ok()?;
    let slot = host_at(address.ip())?;
    let region = (1..100).map(RegionId).find(|it| client_socket(slot, *it) == address)?;
    Some((NodeId(slot as u64 + 1), region))
}

/// The replies that have arrived. The clients and the operator look for them in each millisecond.
type Replies = Rc<RefCell<BTreeMap<Origin, Response>>>;

impl Clients for Replies {
    fn next_at(&self) -> Nanos {
        Nanos::MAX
    }

    fn act(&mut self, _port: &mut ClientPort) {}

    fn reply(&mut self, origin: Origin, response: &Response, _port: &mut ClientPort) {
        self.borrow_mut().insert(origin, response.clone());
    }
}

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
    /// Adds the node at this peer address as a learner.
    Add(NodeId, String),
    Admin(AdminRequest<'static>),
}

/// A world with regions, and the connections of its clients.
pub struct Site {
    pub world: World,
    /// The number of first members.
    pub voters: usize,
    pub now_ms: u64,
    pub random: SimRandom,
    replies: Replies,
    /// Requests that are lost, in a million.
    loss_ppm: u64,
    /// The connection of each client to each place, and the life of the process that it reaches.
    conns: BTreeMap<(u64, Place), (u64, u64)>,
    requests: u64,
}

impl Ask {
    fn request(&self) -> Request<'_> {
        let (snapshot, region) =
            (SequenceNumber::ZERO, |request| Request::Admin(AdminRequest::Region(request)));
        match self {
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
            Self::Add(node, at) => {
                Request::Admin(AdminRequest::Add { node: *node, peer_address: at })
            }
            Self::Admin(request) => Request::Admin(*request),
        }
    }
}

impl Site {
    /// The first `voters` machines found the first region.
    pub fn new(mut world: World, voters: usize) -> Self {
        let (replies, mut random) = (Replies::default(), world.random.fork());
        world.clients = Box::new(Rc::clone(&replies));
        world.found(voters);
        let loss_ppm = pick(&mut random, &[0, 5_000, 30_000]);
        Self {
            world,
            voters,
            replies,
            loss_ppm,
            now_ms: 0,
            random,
            conns: BTreeMap::new(),
            requests: 0,
        }
    }

    /// The world must not run while the result is in use.
    pub fn rules(&self) -> RefMut<'_, RegionRules> {
        RefMut::map(self.world.rules(), |rules| &mut rules.regions)
    }

    pub fn regions(&self) -> Vec<RegionId> {
        self.rules().models.map().iter().map(|region| region.id).collect()
    }

    pub fn replica(&self, (node, region): Place) -> Option<&Node> {
        self.world.machines[slot_of(node)].node_of(region)
    }

    /// The running replicas of a region.
    pub fn replicas_of(&self, region: RegionId) -> impl Iterator<Item = &Node> {
        nodes().filter_map(move |node| self.replica((node, region)))
    }

    /// The leader with the highest term.
    pub fn leader(&self, region: RegionId) -> Option<&Node> {
        newest_leader(self.replicas_of(region))
    }

    pub fn pick<T: Clone>(&mut self, among: &[T]) -> Option<T> {
        among.get(self.random.below(among.len().max(1) as u64) as usize).cloned()
    }

    pub fn any_node(&mut self) -> NodeId {
        NodeId(1 + self.random.below(MACHINES as u64))
    }

    /// Counts something rare, and prints it in the trace.
    pub fn note(&mut self, what: &str) {
        self.world.marks.add(what, 1);
        self.world.note(format_args!("{what}"));
        if let Some(film) = &mut self.world.witness.borrow_mut().film {
            film.event(self.world.now(), what);
        }
    }

    /// Sends a request, which may be lost. [`Site::take_reply`] has its reply later.
    pub fn ask(&mut self, client: u64, at: Place, ask: &Ask, is_router: bool) -> Origin {
        let conn = self.connection(client, at, is_router);
        self.requests += 1;
        self.world.note(format_args!("request {} to n{}/{}: {ask:?}", self.requests, at.0, at.1));
        if !self.random.chance(self.loss_ppm, 1_000_000) {
            self.world.port.send(conn, self.requests, &ask.request(), DEADLINE_MS as u32);
        }
        Origin { conn, request_id: self.requests }
    }

    /// The client's connection to a place. It connects again if the last one has broken.
    fn connection(&mut self, client: u64, at: Place, is_router: bool) -> u64 {
        let (port, slot) = (&mut self.world.port, slot_of(at.0));
        if let Some((conn, _)) = self.conns.get(&(client, at)) {
            return *conn;
        }

        let conn = port.connect_region(slot, at.1);
        self.conns.insert((client, at), (conn, port.lives[slot]));
        if is_router {
            // A router greets like this. Other clients have followers forward their writes.
            let hello = HelloRequest {
                min_version: 1,
                max_version: 1,
                name: "",
                cluster: "",
                redirect: true,
            };
            for request in [Request::Hello(hello), Request::Regions] {
                self.requests += 1;
                port.send(conn, self.requests, &request, DEADLINE_MS as u32);
            }
        }
        conn
    }

    /// Replies are lost twice as often as requests.
    pub fn take_reply(&mut self, origin: Origin) -> Option<Response> {
        let response = self.replies.borrow_mut().remove(&origin)?;
        let is_lost = self.random.chance(2 * self.loss_ppm, 1_000_000);
        if is_lost { None } else { Some(response) }
    }

    /// Runs the world for one millisecond.
    pub fn step(&mut self) -> Verdict {
        self.now_ms += 1;
        if self.world.is_calm() {
            self.loss_ppm = 0;
        }
        let verdict = self.world.run_until(Nanos::from_millis(self.now_ms));

        let notes = std::mem::take(&mut self.rules().notes);
        notes.iter().for_each(|what| self.note(what));

        // TCP would take many election timeouts to notice that a machine has lost its power.
        let port = &mut self.world.port;
        self.conns.retain(|(_, (node, _)), (conn, life)| {
            if port.lives[slot_of(*node)] != *life {
                port.close(*conn);
            }
            port.is_open(*conn)
        });
        verdict.and_then(|()| self.rules().check_children(&self.world))
    }
}
