//! What plugs into the simulated world: the [`Observer`] that judges every step, and the
//! [`Clients`] that give the cluster something to do. The world ([`super::world`]) calls them; they
//! never call the world except through what is handed to them, and they never touch a clock or a
//! random source of their own, so that a seed stays a seed.
//!
//! ```text
//!  Clients ── ClientPort::send ──► (latency, loss) ──► Node::step ──► Observer::after_step
//!                                                          │          (effects, whole world)
//!  Clients::reply ◄── (latency) ◄── Action::Reply ◄────────┘
//! ```

use super::shape::Begin;
use beachdb_base::access::{Account, AccountKey};
use beachdb_base::{ClusterUid, LogIndex, Nanos, ReplicaId};
use beachdb_env::Lane;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_etcd::NodeView;
use beachdb_node::{Action, Origin};
use beachdb_proto::{Request, Response};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

pub use beachdb_node::testing::internal::SimNode;

/// Something that must never happen, happened.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Violation {
    /// The broken rule, a short name in `kebab-case`: shrinking keeps it the same.
    pub rule: String,
    /// What was seen, with nodes, indexes, and times.
    pub what: String,
}

impl Violation {
    /// `rule` is broken: `what`.
    pub fn new(rule: impl Into<String>, what: impl Into<String>) -> Self {
        Self { rule: rule.into(), what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.what)
    }
}

impl std::error::Error for Violation {}

/// What an observer says: fine, or a violation, which ends the run.
pub type Verdict<T = ()> = Result<T, Violation>;

/// The verdict that `rule` is broken.
pub(crate) fn broken<T>(rule: &str, what: String) -> Verdict<T> {
    Err(Violation::new(rule, what))
}

/// What a place for a node is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotState {
    /// The node runs.
    Up,
    /// The node is there, but its process does not get the processor.
    Paused,
    /// There is no process.
    Down,
}

/// A place for a node, as observers see it.
pub struct SlotView<'a> {
    /// Its number, from 0; the node's number is one more.
    pub slot: usize,
    /// The current or last replica in this slot; a new incarnation after a wiped disk.
    pub replica: ReplicaId,
    /// Goes up with every start of a process here.
    pub life: u64,
    /// What it is doing.
    pub state: SlotState,
    /// The node; `None` while it is down.
    pub node: Option<&'a SimNode>,
    /// Its disk, up or down; another one after a wipe.
    pub disk: &'a SimDisk,
    /// Its data directory on that disk.
    pub dir: &'a Path,
}

/// The whole world, read only.
pub trait WorldView {
    /// Virtual time.
    fn now(&self) -> Nanos;
    /// A clock that runs as fast as the fastest clock of any node, and jumps whenever the clock of
    /// a leader does. Of a follower's jump, it takes the part that a new leader counts.
    fn fastest_clock(&self) -> Nanos;
    /// How many places for nodes there are.
    fn slots(&self) -> usize;
    /// One of them.
    fn slot(&self, slot: usize) -> SlotView<'_>;
}

/// What a step of a node was about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepKind {
    /// A client's request.
    Request(Origin),
    /// A watch shall be answered now.
    EndWait,
    /// A client's connection broke.
    ConnectionClosed(u64),
    /// A message of another node, which said that it is of this cluster.
    Peer(ClusterUid),
    /// A connection to another node came up, or it says something else of itself.
    PeerUp,
    /// Another node sends the first members of this cluster.
    Begin(ClusterUid),
    /// The connection to another node broke.
    PeerUnreachable,
    /// A part of a large message of another node arrived.
    PartArrived,
    /// A command of the operator.
    Admin,
    /// A job of this lane finished.
    Job(Lane),
    /// Time passed.
    Tick,
    /// The end of a turn.
    EndOfTurn,
}

/// What an append that a node was given allows it (Figure 2 of the paper, AppendEntries, receiver
/// rule 5).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The last entry that this very message verifies.
    pub verified: LogIndex,
    /// The leader's commit index.
    pub commit: LogIndex,
}

/// One step of one node, just done.
pub struct Step<'a> {
    /// Virtual time.
    pub at: Nanos,
    /// The node's own clock.
    pub local: Nanos,
    /// Which node.
    pub slot: usize,
    /// The node after the step.
    pub node: &'a SimNode,
    /// Its replica id.
    pub replica: ReplicaId,
    /// Its life.
    pub life: u64,
    /// What happened to it.
    pub kind: StepKind,
    /// The append that it was given, if that is what happened.
    pub append: Option<Appended>,
    /// What it wants done, in order: replies, messages, observations, a fatal error.
    pub effects: &'a [Action],
}

/// Why a process ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopKind {
    /// It crashed; the disk went through this.
    Crash(CrashKind),
    /// It stopped itself after a failure of its disk that was injected.
    Fatal,
    /// It stopped in good order.
    Drained,
    /// Its disk was taken away; the next start is another incarnation on an empty one.
    Wiped,
}

/// Judges. Every method is called in the order of events; the first violation ends the run.
pub trait Observer {
    /// A process came up on this slot (its node is there). Also at the very beginning.
    fn node_started(&mut self, _world: &dyn WorldView, _slot: usize) -> Verdict {
        Ok(())
    }
    /// The process of this slot is about to end. Its nodes and its disk are still unchanged.
    fn process_stops(&mut self, _world: &dyn WorldView, _slot: usize, _kind: CrashKind) {}
    /// The process of this slot ended (its node is gone).
    fn node_stopped(&mut self, _world: &dyn WorldView, _slot: usize, _why: StopKind) -> Verdict {
        Ok(())
    }
    /// A node took a step. Messages have not left yet and replies have not been delivered yet.
    fn after_step(&mut self, _world: &dyn WorldView, _step: &Step<'_>) -> Verdict {
        Ok(())
    }
    /// The node that was `before` is a cluster of its own from its next start on, as `after`.
    fn recovered(
        &mut self,
        _before: ReplicaId,
        _after: ReplicaId,
        _cluster: ClusterUid,
    ) -> Verdict {
        Ok(())
    }
    /// A checkpoint was restored; this node opened what came of it, and did nothing yet.
    fn restored(&mut self, _view: &SlotView<'_>) -> Verdict {
        Ok(())
    }
    /// Whether all leases have ended. The clients have stopped, and all nodes have been healthy
    /// since `calm_since`.
    fn leases_have_ended(&self, _world: &dyn WorldView, _calm_since: Nanos) -> Verdict<bool> {
        Ok(true)
    }
    /// Every fault healed, the clients stopped, and all nodes converged. The last call of a run
    /// without a violation.
    fn finish(&mut self, _world: &dyn WorldView) -> Verdict {
        Ok(())
    }
    /// Adds what was covered ("how often did this rare thing happen") to `marks`; called once, at
    /// the end.
    fn marks(&self, _marks: &mut Marks) {}
}

/// How clients reach the nodes. Latency, loss, and breaking connections are the world's.
pub trait ClientPort {
    /// Virtual time.
    fn now(&self) -> Nanos;
    /// As [`WorldView::fastest_clock`].
    fn fastest_clock(&self) -> Nanos;
    /// Whether the faults have stopped.
    fn is_calm(&self) -> bool;
    /// How many nodes there are to talk to.
    fn nodes(&self) -> usize;
    /// A new connection to the node of this slot; its number is never used again. When the node is
    /// down, or goes down, or the network says so, [`Clients::closed`] is called for it, once
    /// (perhaps late, perhaps never).
    fn connect(&mut self, slot: usize) -> u64;
    /// Sends a request on a connection. The node's deadline is `deadline_ms` after it arrives.
    /// Requests and replies of one connection stay in order; either may be lost with the
    /// connection.
    fn send(&mut self, conn: u64, request_id: u64, request: &Request<'_>, deadline_ms: u32);
    /// Asks the node to answer a watch now, even without a change. It arrives after the earlier
    /// requests of the connection.
    fn end_wait(&mut self, origin: Origin);
    /// The next request is a watch that needs the previous values of its keys.
    fn include_previous(&mut self, origin: Origin);
    /// What the layer `etcd` knows of the node without a request; `None`: the process of this
    /// connection has ended.
    fn view(&mut self, conn: u64) -> Option<NodeView>;
    /// The next requests of this connection belong to the user with this id. After the first call
    /// in a run, the requests of all other connections have an admin's rights.
    fn act_as(&mut self, conn: u64, user: u64);
    /// Looks up a user at the node of this connection.
    fn account(&self, conn: u64, key: AccountKey<'_>) -> Option<Account>;
    /// Closes the connection; nothing more comes from it.
    fn close(&mut self, conn: u64);
}

/// The clients of the database, and their observations.
pub trait Clients {
    /// When [`Clients::act`] wants to be called next; [`Nanos::MAX`]: only after a reply.
    fn next_at(&self) -> Nanos;
    /// The time came.
    fn act(&mut self, port: &mut dyn ClientPort);
    /// A reply arrived at the client.
    fn reply(&mut self, origin: Origin, response: &Response, port: &mut dyn ClientPort);
    /// A connection broke: what was sent on it and not answered has an unknown outcome.
    fn closed(&mut self, conn: u64, port: &mut dyn ClientPort);
    /// The server's last word on a connection: what was sent on it and not answered was not taken.
    fn goodbye(&mut self, conn: u64, port: &mut dyn ClientPort) {
        self.closed(conn, port);
    }
    /// Overwrite a key with this many more bytes.
    fn overwrite(&mut self, _bytes: u64) {}
    /// Whether some of these bytes are not written yet.
    fn is_overwriting(&self) -> bool {
        false
    }
    /// Begin nothing new from now on (the end of the run). What is in flight may still be answered
    /// or given up.
    fn stop(&mut self);
    /// Operations answered with success so far: acknowledged writes and served reads. Of the
    /// clients that share a history, only one reports this and [`Clients::written`].
    fn acknowledged(&self) -> u64 {
        0
    }
    /// The highest entry of the log whose write was acknowledged.
    fn written(&self) -> LogIndex {
        LogIndex::ZERO
    }
}

/// Uses nothing and looks at nothing: for runs of which only one of the two matters.
#[derive(Clone, Copy, Debug)]
pub struct Nobody;

impl Observer for Nobody {}

impl Clients for Nobody {
    fn next_at(&self) -> Nanos {
        Nanos::MAX
    }
    fn act(&mut self, _port: &mut dyn ClientPort) {}
    fn reply(&mut self, _origin: Origin, _response: &Response, _port: &mut dyn ClientPort) {}
    fn closed(&mut self, _conn: u64, _port: &mut dyn ClientPort) {}
    fn stop(&mut self) {}
}

/// All of them, side by side. Each one ignores the connections of the others.
impl Clients for Vec<Box<dyn Clients>> {
    fn next_at(&self) -> Nanos {
        self.iter().map(|clients| clients.next_at()).min().unwrap_or(Nanos::MAX)
    }
    fn act(&mut self, port: &mut dyn ClientPort) {
        let now = port.now();
        let due = self.iter_mut().filter(|clients| clients.next_at() <= now);
        due.for_each(|clients| clients.act(port));
    }
    fn reply(&mut self, origin: Origin, response: &Response, port: &mut dyn ClientPort) {
        self.iter_mut().for_each(|clients| clients.reply(origin, response, port));
    }
    fn closed(&mut self, conn: u64, port: &mut dyn ClientPort) {
        self.iter_mut().for_each(|clients| clients.closed(conn, port));
    }
    fn goodbye(&mut self, conn: u64, port: &mut dyn ClientPort) {
        self.iter_mut().for_each(|clients| clients.goodbye(conn, port));
    }
    fn overwrite(&mut self, bytes: u64) {
        self.iter_mut().for_each(|clients| clients.overwrite(bytes));
    }
    fn is_overwriting(&self) -> bool {
        self.iter().any(|clients| clients.is_overwriting())
    }
    fn stop(&mut self) {
        self.iter_mut().for_each(|clients| clients.stop());
    }
    fn acknowledged(&self) -> u64 {
        self.iter().map(|clients| clients.acknowledged()).sum()
    }
    fn written(&self) -> LogIndex {
        self.iter().map(|clients| clients.written()).max().unwrap_or_default()
    }
}

/// How often rare things happened in a run (or in many), by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Marks(pub BTreeMap<String, u64>);

impl Marks {
    /// Counts `times` more of `name`; 0 makes it known that there is such a mark.
    pub fn add(&mut self, name: &str, times: u64) {
        match self.0.get_mut(name) {
            Some(count) => *count += times,
            None => drop(self.0.insert(name.to_owned(), times)),
        }
    }
    /// Adds all of another's.
    pub fn merge(&mut self, other: &Self) {
        for (name, times) in &other.0 {
            self.add(name, *times);
        }
    }
}

/// The properties of a run that its observer and clients know.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seeds everything random they do.
    pub seed: u64,
    /// Places for nodes; all are voters at first, with the incarnations of [`Setup::replica`].
    pub nodes: usize,
    /// Sessions at once, on every node.
    pub max_sessions: usize,
    /// The shortest election timeout.
    pub election_timeout_ns: u64,
    /// How the cluster begins.
    pub begin: Begin,
    /// Whether clients use what needs a history: transactions, watches, leases, and reads of the
    /// past.
    pub history: bool,
}

impl Setup {
    /// The first replica of a slot.
    #[must_use]
    pub fn replica(&self, slot: usize) -> ReplicaId {
        let node = beachdb_base::NodeId(slot as u64 + 1);
        ReplicaId { node, incarnation: first_incarnation(slot) }
    }
}

/// The incarnation of a slot's first disk; every wipe adds 1.
#[must_use]
pub const fn first_incarnation(slot: usize) -> u64 {
    1000 * (slot as u64 + 1)
}

/// Both, for one run. [`super::check::harness`] makes the real ones.
pub struct Harness {
    /// The judge.
    pub observer: Box<dyn Observer>,
    /// The users.
    pub clients: Box<dyn Clients>,
}
