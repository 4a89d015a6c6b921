//! What the world shares with its rules and its [`Clients`]. They have no clock and
//! no random source of their own, so a seed determines them too.
//!
//! ```text
//!  Clients ── ClientPort ──► simulated TCP ──► real server ──► node ──► Step ──► rules
//! ```

use super::shape::Begin;
use beachdb_base::{ClusterUid, LogIndex, Nanos, NodeId, RegionId, ReplicaId};
use beachdb_env::Lane;
use beachdb_env::sim::CrashKind;
use beachdb_node::{Action, Origin};
use beachdb_proto::Response;
use std::collections::BTreeMap;
use std::fmt;

pub use crate::wire::ClientPort;
pub use beachdb_node::Node;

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

/// What a rule says: fine, or a violation, which ends the run.
pub type Verdict<T = ()> = Result<T, Violation>;

/// The verdict that `rule` is broken.
pub(crate) fn broken<T>(rule: &str, what: String) -> Verdict<T> {
    Err(Violation::new(rule, what))
}

/// One event loop, from the opening of its node to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoopId {
    /// Its machine, from 0.
    pub slot: usize,
    /// Its region.
    pub region: RegionId,
    /// No other loop of the run has this number.
    pub life: u64,
}

/// Its name in the trace: `n3`, or `n3/2` in region 2.
impl fmt::Display for LoopId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.region {
            RegionId::FIRST => write!(f, "n{}", self.slot + 1),
            region => write!(f, "n{}/{region}", self.slot + 1),
        }
    }
}

/// What a step of a node was about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepKind {
    /// A client's request.
    Request(Origin),
    /// A message of another node, which said that it is of this cluster.
    Peer(ClusterUid),
    /// A peer has connected, or has reported a change. The fields are its id and its cluster.
    PeerUp(NodeId, ClusterUid),
    /// Another node sends the first members of this cluster.
    Begin(ClusterUid),
    /// A part of a large message of another node arrived.
    PartArrived,
    /// A job of this lane finished.
    Job(Lane),
    /// Time passed.
    Tick,
    /// The end of a turn.
    EndOfTurn,
    /// A command of the operator, or another event that no rule distinguishes.
    Other,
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
    /// See [`ClientPort::fastest_clock`].
    pub fastest: Nanos,
    /// Its machine.
    pub slot: usize,
    /// Its region.
    pub region: RegionId,
    /// The node after the step.
    pub node: &'a Node,
    /// Its replica id.
    pub replica: ReplicaId,
    /// See [`LoopId::life`].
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
    /// It stopped in good order.
    Drained,
}

/// The clients of the database, and their observations.
pub trait Clients {
    /// When [`Clients::act`] wants to be called next; [`Nanos::MAX`]: only after a reply.
    fn next_at(&self) -> Nanos;
    /// The time came.
    fn act(&mut self, port: &mut ClientPort);
    /// A reply arrived at the client.
    fn reply(&mut self, _origin: Origin, _response: &Response, _port: &mut ClientPort) {}
    /// A connection broke: what was sent on it and not answered has an unknown outcome.
    fn closed(&mut self, _conn: u64, _port: &mut ClientPort) {}
    /// A socket that a client owns has an event.
    fn woken(&mut self, _token: usize, _port: &mut ClientPort) {}
    /// The server's last word on a connection: what was sent on it and not answered was not taken.
    fn goodbye(&mut self, conn: u64, port: &mut ClientPort) {
        self.closed(conn, port);
    }
    /// Once the faults have stopped, one client only writes in a session at these slots. Random
    /// calls might never do so. An empty list releases the client.
    fn direct_to(&mut self, _slots: &[usize]) {}
    /// Overwrite a key with this many more bytes.
    fn overwrite(&mut self, _bytes: u64) {}
    /// Whether some of these bytes are not written yet.
    fn is_overwriting(&self) -> bool {
        false
    }
    /// Begin nothing new from now on (the end of the run). What is in flight may still be answered
    /// or given up.
    fn stop(&mut self) {}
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

/// All of them, side by side. Each one ignores the connections of the others.
impl Clients for Vec<Box<dyn Clients>> {
    fn next_at(&self) -> Nanos {
        self.iter().map(|clients| clients.next_at()).min().unwrap_or(Nanos::MAX)
    }
    fn act(&mut self, port: &mut ClientPort) {
        let now = port.now();
        let due = self.iter_mut().filter(|clients| clients.next_at() <= now);
        due.for_each(|clients| clients.act(port));
    }
    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        self.iter_mut().for_each(|clients| clients.reply(origin, response, port));
    }
    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.iter_mut().for_each(|clients| clients.closed(conn, port));
    }
    fn goodbye(&mut self, conn: u64, port: &mut ClientPort) {
        self.iter_mut().for_each(|clients| clients.goodbye(conn, port));
    }
    fn woken(&mut self, token: usize, port: &mut ClientPort) {
        self.iter_mut().for_each(|clients| clients.woken(token, port));
    }
    fn direct_to(&mut self, slots: &[usize]) {
        self.iter_mut().for_each(|clients| clients.direct_to(slots));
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
    /// How often `name` was counted.
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
    /// Adds all of another's.
    pub fn merge(&mut self, other: &Self) {
        for (name, times) in &other.0 {
            self.add(name, *times);
        }
    }
}

/// The properties of a run that its rules and clients know.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seeds everything random they do.
    pub seed: u64,
    /// The number of machines.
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
    /// Whether all connections use TLS. The clients then have a certificate for `root`.
    pub uses_tls: bool,
}
