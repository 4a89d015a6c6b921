//! [`Site`]: the world as the clients, the operator, and the faults use it. They act once in each
//! millisecond.

use super::judge::Judge;
use super::machine::member;
use super::observer::SharedObserver;
use super::{LAYOUT, Verdict, nodes};
use crate::hooks::{ClientPort, Harness, Marks, Nobody, Setup, SimNode};
use crate::shape::{RunOptions, between};
use crate::slot::Item;
use crate::world::{What, World};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{MemberRole, Membership, Nanos, NodeId, RegionId, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::testing::internal::newest_leader;
use beachdb_node::{Admin, Bootstrap, Origin};
use beachdb_proto::{
    AdminRequest, HelloRequest, Opcode, RegionRequest, Request, Response, ScanRange, ScanRequest,
};
use std::cell::Ref;
use std::collections::BTreeMap;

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

/// A world with regions, and the connections of its clients.
pub struct Site {
    pub world: World,
    pub observer: SharedObserver,
    pub now_ms: u64,
    pub random: SimRandom,
    pub marks: Marks,
    /// The newest connection, by client and slot.
    conns: BTreeMap<(u64, usize), u64>,
    requests: u64,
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

impl Site {
    pub fn new(options: &RunOptions, text: bool) -> Self {
        let observer = SharedObserver::default();
        let harness =
            |_: &Setup| Harness { observer: Box::new(observer.clone()), clients: Box::new(Nobody) };
        let mut world = World::new(options, Some(Vec::new()), harness, text);

        let core = &mut world.core;
        let (first, others) = core.slots.split_at_mut(if options.nodes == 1 { 1 } else { 3 });
        core.first_members = Membership::new();
        for s in &*first {
            core.first_members.insert(member(s.replica, RegionId::FIRST, MemberRole::Voter));
        }
        others.iter_mut().for_each(|s| s.joins = true);
        // With given members the cluster has no uid, and an only voter would draw one at its next
        // start.
        if let [only] = first {
            only.bootstrap = Some(Bootstrap::Alone);
        }

        let random = core.random.fork();
        let marks = Marks::default();
        Self { world, observer, now_ms: 0, random, marks, conns: BTreeMap::new(), requests: 0 }
    }

    pub fn judge(&self) -> Ref<'_, Judge> {
        Ref::map(self.observer.borrow(), |observer| &observer.judge)
    }

    pub fn regions(&self) -> Vec<RegionId> {
        self.judge().map().iter().map(|region| region.id).collect()
    }

    pub fn replica(&self, (node, region): Place) -> Option<&SimNode> {
        self.world.core.slots.get(LAYOUT.slot(node, region))?.node()
    }

    /// The running replicas of a region.
    pub fn replicas_of(&self, region: RegionId) -> impl Iterator<Item = &SimNode> {
        nodes().filter_map(move |node| self.replica((node, region)))
    }

    /// The leader with the highest term.
    pub fn leader(&self, region: RegionId) -> Option<&SimNode> {
        newest_leader(self.replicas_of(region))
    }

    pub fn pick<T: Clone>(&mut self, among: &[T]) -> Option<T> {
        among.get(self.random.below(among.len().max(1) as u64) as usize).cloned()
    }

    pub fn any_node(&mut self) -> NodeId {
        NodeId(1 + self.random.below(LAYOUT.machines as u64))
    }

    /// Counts something rare, and prints it in the trace.
    pub fn note(&mut self, what: &str) {
        self.marks.add(what, 1);
        let core = &mut self.world.core;
        core.note(format_args!("{what}"));
        if let Some(film) = &mut core.film {
            film.event(core.now, what);
        }
    }

    /// Sends a request, which may be lost. [`Site::take_reply`] has its reply later.
    pub fn ask(&mut self, client: u64, at: Place, ask: Ask, is_router: bool) -> Origin {
        let slot = self.world.core.slot_for(at.0, at.1);
        let conn = self.connection(client, slot, is_router);
        self.requests += 1;
        let origin = Origin { conn, request_id: self.requests };

        let core = &mut self.world.core;
        core.note(format_args!("{conn}.{} asks {}: {ask:?}", self.requests, LAYOUT.name(slot)));
        if self.random.chance(core.net.normal().loss_ppm, 1_000_000) {
            return origin;
        }

        if let Ask::Get { key, .. } = &ask {
            self.observer.borrow_mut().gets.insert(origin, key.clone());
        }
        if let Ask::Admin(command) = ask {
            let item = Box::new(Item::Admin { origin, command, deadline_ms: DEADLINE_MS });
            let delay = between(&mut self.random, core.shape.client_delay);
            core.after(delay, What::Give { slot, item });
        } else if let Some(request) = ask.request() {
            core.send(conn, origin.request_id, &request, DEADLINE_MS as u32);
        }
        origin
    }

    /// The client's connection to a slot. It connects again if the last one has broken.
    fn connection(&mut self, client: u64, slot: usize, is_router: bool) -> u64 {
        let core = &mut self.world.core;
        if let Some(conn) = self.conns.get(&(client, slot))
            && core.conns.contains_key(conn)
        {
            return *conn;
        }

        let conn = core.connect(slot);
        self.conns.insert((client, slot), conn);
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
                core.send(conn, self.requests, &request, DEADLINE_MS as u32);
            }
        }
        conn
    }

    /// Replies are lost twice as often as requests.
    pub fn take_reply(&mut self, origin: Origin) -> Option<Response> {
        let response = self.observer.borrow_mut().replies.remove(&origin)?;
        let is_lost = self.random.chance(2 * self.world.core.net.normal().loss_ppm, 1_000_000);
        if is_lost { None } else { Some(response) }
    }

    /// Runs the world for one millisecond.
    pub fn step(&mut self) -> Verdict {
        self.now_ms += 1;
        let verdict = self.world.run_until(Nanos::from_millis(self.now_ms));

        let notes = std::mem::take(&mut self.observer.borrow_mut().notes);
        notes.iter().for_each(|what| self.note(what));
        verdict
    }
}
