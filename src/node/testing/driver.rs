//! [`Driver`]: drives a [`Node`] in a simulated world ([`beachdb_env::sim`]), on one thread. The
//! test controls time and jobs.
//!
//! The driver checks three rules in every run: no request is answered twice, nothing follows a
//! fatal effect, and a drain answers every request.

use crate::events::Node;
use crate::{Action, Event, FatalError, Observed, Origin};
use beachdb_base::breakdown::Breakdown;
use beachdb_base::{ClusterUid, Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::sim::{SimClock, SimHandles, SimJobs};
use beachdb_env::{Clock, Jobs};
use beachdb_env::{Completion, Lane};
use beachdb_proto::{Command, Request, Response};
use beachdb_raft::Message;
use beachdb_raft::message::{Append, Body, SnapshotChunk};
use std::collections::BTreeMap;

/// Turns of [`Driver::settle`] after which a node that never becomes idle is reported.
const SETTLE_TURNS_MAX: usize = 1_000_000;

/// A node in a simulated world, and the outputs that it has produced.
pub struct Driver {
    /// The node.
    pub node: Node,
    clock: SimClock,
    jobs: SimJobs,
    replies: BTreeMap<Origin, Response>,
    /// Why the node stopped, if it did.
    pub fatal: Option<FatalError>,
    /// Whether the node drained.
    pub drained: bool,
    /// Messages to other replicas, for the test to carry.
    pub sent: Vec<Message>,
    /// Messages that announce the first members to a replica, for the test to carry.
    pub begins: Vec<(ReplicaId, ClusterUid, Membership)>,
    /// The node's observations, for the test to take.
    pub observed: Vec<Observed>,
    /// Nodes that it wants to be introduced to: token, number, address. For the test to take and
    /// answer.
    pub introductions: Vec<(u64, NodeId, String)>,
    trace: Vec<String>,
    /// Where the time of each answered request went, for the test to take.
    pub paths: Vec<(Origin, Breakdown)>,
    effects: Vec<Action>,
    completions: Vec<Completion>,
}

impl Driver {
    /// Drives `node`, whose [`Env`](beachdb_env::Env) came with `sim`.
    #[must_use]
    pub fn new(node: Node, sim: &SimHandles) -> Self {
        Self {
            node,
            clock: sim.clock.clone(),
            jobs: sim.jobs.clone(),
            replies: BTreeMap::new(),
            fatal: None,
            drained: false,
            sent: Vec::new(),
            begins: Vec::new(),
            observed: Vec::new(),
            introductions: Vec::new(),
            trace: Vec::new(),
            paths: Vec::new(),
            effects: Vec::new(),
            completions: Vec::new(),
        }
    }

    /// Steps the node with one event.
    pub fn event(&mut self, event: Event) {
        self.node.handle(self.clock.now(), event, &mut self.effects);
        self.collect();
    }

    fn collect(&mut self) {
        let stopped = self.fatal.is_some() || self.drained;
        let now = self.clock.now();
        for effect in self.effects.drain(..) {
            assert!(!stopped, "after it stopped: {effect:?}");
            self.trace.push(format!("{now} {}", brief(&effect)));
            match effect {
                Action::Reply { origin, reply, path, .. } => {
                    self.paths.push((origin, path));
                    let second = self.replies.insert(origin, reply.into_response());
                    assert!(second.is_none(), "{origin:?} answered twice, first {second:?}");
                }
                Action::Fatal(fatal) => self.fatal = Some(fatal),
                Action::Drained => self.drained = true,
                Action::Send(message) => self.sent.push(message),
                Action::Begin { to, cluster, members } => self.begins.push((to, cluster, members)),
                Action::Belongs(_) | Action::StartRegion(_) | Action::Removed => {}
                Action::Observed(observed) => self.observed.push(observed),
                Action::Introduce { token, node, address } => {
                    self.introductions.push((token, node, address));
                }
            }
        }
    }

    /// A request arrives now, with a deadline `deadline_ms` from now. The turn stays open.
    pub fn request(&mut self, origin: Origin, request: Request<'_>, deadline_ms: u64) {
        self.submit(origin, request, deadline_ms, |_| {});
    }

    /// The same, with options that no request has.
    pub fn submit(
        &mut self,
        origin: Origin,
        request: Request<'_>,
        deadline_ms: u64,
        change: impl FnOnce(&mut Command<'_>),
    ) {
        let now = self.clock.now();
        let deadline = now.plus(Nanos::from_millis(deadline_ms).0);
        let bytes = match &request {
            Request::Write { batch, .. } | Request::Txn(batch) => batch.as_bytes().len(),
            _ => 64,
        };
        let mut command = Command::of_request(origin.request_id, request, now, deadline, bytes);
        change(&mut command);
        self.node.submit(now, origin.conn, command, &mut self.effects);
        self.collect();
    }

    /// One turn: the completions so far, a tick if it is due, the end of the turn.
    pub fn turn(&mut self) {
        let mut completions = std::mem::take(&mut self.completions);
        self.jobs.poll(&mut completions);
        for done in completions.drain(..) {
            self.event(Event::JobDone(done));
        }
        self.completions = completions;
        if self.is_due() {
            self.event(Event::Tick);
        }
        self.event(Event::EndOfTurn);
    }

    fn is_due(&self) -> bool {
        self.node.next_wakeup().is_some_and(|at| at <= self.clock.now())
    }

    /// Turns and jobs (in the order of the seed) until there is nothing to do; time stands still.
    pub fn settle(&mut self) {
        for _ in 0..SETTLE_TURNS_MAX {
            self.turn();
            if !self.jobs.run_one() && !self.jobs.has_completions() && !self.is_due() {
                return;
            }
        }
        panic!(
            "no rest after {SETTLE_TURNS_MAX} turns, the next wake-up is {:?}",
            self.node.next_wakeup()
        );
    }

    /// Runs the next job of one lane and nothing else; whether there was one. The next turn
    /// delivers its completion.
    pub fn run_lane(&mut self, lane: Lane) -> bool {
        self.jobs.run_lane(lane)
    }

    /// Lets `ms` milliseconds pass, settling at every wake-up on the way.
    pub fn pass(&mut self, ms: u64) {
        let end = self.clock.now().plus(Nanos::from_millis(ms).0);
        self.settle();
        while let Some(at) = self.node.next_wakeup().filter(|at| *at <= end) {
            self.clock.advance_to(at);
            self.settle();
        }
        self.clock.advance_to(end);
        self.settle();
    }

    /// The reply to `origin`, which is then forgotten (and `origin` may be used again).
    pub fn take_reply(&mut self, origin: Origin) -> Option<Response> {
        self.replies.remove(&origin)
    }

    /// Every effect so far, as text, with its time. Two runs of the same seed have equal ones.
    #[must_use]
    pub fn trace(&self) -> &[String] {
        &self.trace
    }
}

#[cfg(test)]
impl Driver {
    /// Changes the size at which a memtable is full.
    pub(crate) fn set_memtable_bytes(&mut self, memtable_bytes: usize) {
        let config = crate::NodeConfig { memtable_bytes, ..self.node.config().clone() };
        self.node.tune(self.clock.now(), config);
    }

    /// Flushes the memtable, unless it is empty, and settles.
    pub(crate) fn flush(&mut self) {
        let usual = self.node.config().memtable_bytes;
        self.set_memtable_bytes(1);
        self.settle();
        self.set_memtable_bytes(usual);
    }
}

/// An effect as one line of text, without the bytes that clients wrote, which may be megabytes.
fn brief(effect: &Action) -> String {
    match effect {
        Action::Send(Message { from, to, term, body: Body::Append(append) }) => {
            let Append { session, round, prev, entries, commit } = append;
            let last = entries.last().map_or(prev.0, |entry| entry.index);
            format!(
                "Send {from}->{to} term {term} Append session {session} round {round} prev {prev:?} to {last} \
                 commit {commit}"
            )
        }
        Action::Send(Message { from, to, term, body: Body::Snapshot(chunk) }) => {
            let SnapshotChunk { session, transfer, offset, data, crc, .. } = chunk;
            format!(
                "Send {from}->{to} term {term} Snapshot session {session} transfer {transfer} at {offset} \
                 bytes {} crc {crc:08x}",
                data.len()
            )
        }
        Action::Observed(Observed::Applied { index, term, payload, outcome }) => {
            format!("Applied {index} term {term} bytes {} {outcome:?}", payload.len())
        }
        other => format!("{other:?}"),
    }
}
