//! [`Cluster`]: the nodes of this crate's tests, on real engines and simulated disks. A single node
//! is a cluster of one.
//!
//! This file starts the nodes and carries their messages. The network delivers at once, loses every
//! n-th message, or cuts links. [`client`] sends requests, and [`disks`] changes the disks. To step
//! a node turn by turn and job by job, a test uses its [`Driver`](super::Driver).

pub(crate) mod client;
mod disks;

use crate::testing::{Links, SimCluster, newest_leader};
use crate::{Bootstrap, Event, NodeConfig, OutgoingPulse, PeerFacts};
use beachdb_base::batch::WriteBatch;
use beachdb_base::{LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_engine::{Scan, ScanOptions};
use beachdb_env::Jobs;
use beachdb_env::sim::CrashKind;
use beachdb_raft::{LogView, Message, Role};
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

/// How time passes.
const STEP_MS: u64 = 10;
const DISTANCE_MS: u64 = 100;

/// The same for the same number, and no pattern in those of numbers that follow each other
/// (splitmix64).
const fn scatter(n: u64) -> u64 {
    let x = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The nodes of a test, and the network between them.
pub struct Cluster {
    nodes: SimCluster,
    cuts: BTreeSet<(u64, u64)>,
    lose_one_of: u64,
    /// The messages that the test takes in place of their receivers.
    intercepts: fn(&Message) -> bool,
    intercepted: Vec<Message>,
    /// The pulses from and to this node are delayed by [`DISTANCE_MS`].
    pub distant: Option<u64>,
    /// The pulses on their way, each with its time of arrival and its sender.
    pulses: Vec<(Nanos, ReplicaId, OutgoingPulse)>,
    messages: u64,
    next_request: u64,
    seed: u64,
    change: fn(&mut NodeConfig),
}

impl Deref for Cluster {
    type Target = SimCluster;

    fn deref(&self) -> &SimCluster {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut SimCluster {
        &mut self.nodes
    }
}

fn incarnation(node: u64, life: u64) -> u64 {
    100 * life + node
}

/// The settings of a node whose files are small.
fn small_config(node: u64, incarnation: u64) -> NodeConfig {
    let usual = NodeConfig::new("data", "beach", NodeId(node), incarnation);
    NodeConfig { segment_bytes: 1 << 20, reserve_bytes: 0, ..usual }
}

impl Cluster {
    /// Nodes 1 to `nodes`, voters from the beginning.
    pub fn of(nodes: u64, change: fn(&mut NodeConfig)) -> Self {
        Self::seeded(0, nodes, change)
    }

    fn empty(seed: u64, change: fn(&mut NodeConfig)) -> Self {
        Self {
            nodes: SimCluster::new(Links::Given),
            cuts: BTreeSet::new(),
            lose_one_of: 0,
            intercepts: |_| false,
            intercepted: Vec::new(),
            distant: None,
            pulses: Vec::new(),
            messages: 0,
            next_request: 1,
            seed,
            change,
        }
    }

    /// Node 1, which forms a cluster of its own. It is down, and its disk is empty.
    pub fn alone_and_down(seed: u64, change: impl FnOnce(&mut NodeConfig)) -> Self {
        let mut config = small_config(1, 7);
        change(&mut config);
        let mut cluster = Self::empty(seed, |_| {});
        cluster.add(seed, config);
        cluster
    }

    /// The same node, started and idle.
    pub fn alone(seed: u64, change: impl FnOnce(&mut NodeConfig)) -> Self {
        let mut cluster = Self::alone_and_down(seed, change);
        cluster.start(1).unwrap();
        cluster.driver(1).settle();
        cluster
    }

    /// Like [`Cluster::of`], with other timeouts for each seed.
    pub fn seeded(seed: u64, nodes: u64, change: fn(&mut NodeConfig)) -> Self {
        let mut cluster = Self::empty(seed, change);
        let replica = |n| ReplicaId { node: NodeId(n), incarnation: incarnation(n, 0) };
        let members = Membership::of_voters((1..=nodes).map(replica));
        for node in 1..=nodes {
            cluster.begin(node, 0, Bootstrap::Members(members.clone()));
        }
        cluster
    }

    /// The same, and the leader that they elected.
    pub fn with_leader(nodes: u64, change: fn(&mut NodeConfig)) -> (Self, u64) {
        let mut cluster = Self::of(nodes, change);
        let leader = cluster.elect();
        (cluster, leader)
    }

    /// The same for a cluster that an earlier version has created. It has no history yet, and its
    /// rows take sequence numbers.
    pub fn upgraded(nodes: u64, change: fn(&mut NodeConfig)) -> (Self, u64) {
        Self::created_with(WriteBatch::no_op, nodes, change)
    }

    /// The same for a version that began its log with this entry.
    pub fn created_with(
        first: fn() -> WriteBatch,
        nodes: u64,
        change: fn(&mut NodeConfig),
    ) -> (Self, u64) {
        let mut cluster = Self::of(nodes, change);
        for node in 1..=nodes {
            cluster.driver(node).node.cx.replica.new_rules_mut().old_first_entry = Some(first);
        }
        let leader = cluster.elect();
        (cluster, leader)
    }

    /// Whether this node, as leader, logs plain writes without beginning the new rules.
    pub fn keep_old_rules(&mut self, node: u64, keeps: bool) {
        self.driver(node).node.cx.replica.new_rules_mut().keeps_old_rules = keeps;
    }

    fn begin(&mut self, node: u64, life: u64, bootstrap: Bootstrap) {
        let small = small_config(node, incarnation(node, life));
        let mut config = NodeConfig { bootstrap, max_tombstones: 1, ..small };
        (self.change)(&mut config);
        self.nodes.add(1_000 * self.seed + node + 10 * life, config);
        self.open(node);
    }

    /// A node without data that waits to be added, in its `life`-th life.
    pub fn join(&mut self, node: u64, life: u64) {
        self.begin(node, life, Bootstrap::Join);
    }

    fn open(&mut self, node: u64) {
        self.config(node).seed = self.now().0 + node + (self.seed << 40);
        self.start(node).unwrap_or_else(|e| panic!("node {node} does not open: {e}"));
    }

    /// A node learns who is at the other end of a link, and what its software can do.
    pub fn link(&mut self, node: u64, other: u64, features: u64) {
        let facts = PeerFacts { features, ..self.facts(other, node) };
        self.driver(node).event(Event::PeerUp(facts));
    }

    pub fn replica(&self, node: u64) -> ReplicaId {
        self.node(node).replica()
    }

    pub fn another(&self, than: u64) -> u64 {
        self.others(than)[0]
    }

    /// Everything that can happen without time passing.
    pub fn settle(&mut self) {
        self.nodes.settle_with(&mut |message| {
            self.messages += 1;
            let lost =
                self.lose_one_of > 0 && scatter(self.messages).is_multiple_of(self.lose_one_of);
            if lost || self.cuts.contains(&(message.from.node.0, message.to.node.0)) {
                return None;
            }

            if (self.intercepts)(&message) {
                self.intercepted.push(message);
                return None;
            }
            Some(message)
        });
        self.carry_pulses();
        self.carry_notices();
    }

    fn carry_notices(&mut self) {
        let now = self.now();
        for from in self.running() {
            let sender = self.replica(from);
            for (to, notice) in self.driver(from).node.take_notices() {
                if self.is_up(to.node.0) && !self.cuts.contains(&(from, to.node.0)) {
                    let node = &mut self.driver(to.node.0).node;
                    node.receive_notice(now, sender, node.cluster(), notice);
                }
            }
        }
    }

    fn carry_pulses(&mut self) {
        let now = self.now();
        for from in self.running() {
            let sender = self.replica(from);
            for pulse in self.driver(from).node.take_pulses() {
                let is_far = self.distant.is_some_and(|it| [from, pulse.to.node.0].contains(&it));
                let delay_ms = if is_far { DISTANCE_MS } else { 0 };
                self.pulses.push((now.plus(Nanos::from_millis(delay_ms).0), sender, pulse));
            }
        }

        for (_, from, OutgoingPulse { to, pulse, .. }) in
            self.pulses.extract_if(.., |it| it.0 <= now)
        {
            if self.nodes.is_up(to.node.0) && !self.cuts.contains(&(from.node.0, to.node.0)) {
                self.nodes.driver(to.node.0).node.receive_pulse(now, from, pulse, false);
            }
        }
    }

    /// These messages are kept back from now on. Returns those that were kept back until now.
    pub fn intercept(&mut self, which: fn(&Message) -> bool) -> Vec<Message> {
        self.intercepts = which;
        std::mem::take(&mut self.intercepted)
    }

    /// Lets time pass.
    pub fn pass(&mut self, ms: u64) {
        self.run_until_or(ms, |_| false);
    }

    fn run_until_or(&mut self, ms: u64, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now().plus(Nanos::from_millis(ms).0);
        self.settle();
        while !done(self) {
            if self.now() >= end {
                return false;
            }
            self.advance(STEP_MS);
            self.settle();
        }
        true
    }

    /// Lets time pass until it is so.
    pub fn run_until(&mut self, ms: u64, done: impl Fn(&Self) -> bool) {
        assert!(self.run_until_or(ms, done), "not within {ms} ms");
    }

    /// The leaders of the highest term that has a leader.
    pub fn leaders(&self) -> Vec<u64> {
        let nodes = self.running().into_iter().map(|node| self.node(node));
        let Some(newest) = newest_leader(nodes.clone()) else { return Vec::new() };

        nodes
            .filter(|node| {
                node.role() == Role::Leader && node.raft().term() == newest.raft().term()
            })
            .map(|node| node.replica().node.0)
            .collect()
    }

    /// Waits for a leader that serves.
    pub fn elect(&mut self) -> u64 {
        self.elect_without(0)
    }

    /// Waits for a leader other than `node` that serves.
    pub fn elect_without(&mut self, node: u64) -> u64 {
        let serving = |c: &Self| {
            let leaders = c.leaders();
            leaders.len() == 1 && leaders[0] != node && c.node(leaders[0]).is_ready()
        };
        self.run_until(20_000, serving);
        self.leaders()[0]
    }

    /// Messages from `from` to `to` are lost from now on.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    pub fn cut_off(&mut self, node: u64) {
        for other in self.numbers() {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// The network works again.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.lose_one_of = 0;
    }

    /// One of `n` messages is lost from now on, scattered: what is said once a second is not always
    /// or never the one.
    pub fn lose_one_of(&mut self, n: u64) {
        self.lose_one_of = n;
    }

    pub fn crash(&mut self, node: u64, kind: CrashKind) {
        self.host_mut(node).crash(kind);
    }

    /// Opens the node again, after a crash or in its place.
    pub fn restart(&mut self, node: u64) {
        if self.host(node).node().is_some() {
            self.crash(node, CrashKind::Process);
        }
        self.open(node);
    }

    pub fn drain(&mut self, node: u64) {
        self.driver(node).event(Event::Drain);
    }

    pub fn is_drained(&self, node: u64) -> bool {
        self.host(node).is_drained()
    }

    /// The snapshots that a node has installed since its start.
    pub fn installed(&self, node: u64) -> u64 {
        self.node(node).cx.replica.receiver().counters.installed
    }

    /// All nodes have applied the same entries and hold the same data.
    pub fn same_state(&mut self) {
        self.run_until(5_000, |c| {
            let applied: BTreeSet<LogIndex> =
                c.running().iter().map(|n| c.node(*n).applied()).collect();
            applied.len() == 1
        });
        let seqs: BTreeSet<_> = self.running().iter().map(|n| self.node(*n).last_seq()).collect();
        assert_eq!(seqs.len(), 1, "sequence numbers {seqs:?}");
        let rows = |c: &Self, n: u64| {
            let everything =
                ScanOptions { limit: 100_000, max_bytes: 64 << 20, ..ScanOptions::default() };
            let slice = match c.node(n).engine().scan(&everything).unwrap() {
                Scan::Done(slice) => slice,
                Scan::NeedsDisk(job) => job.run().unwrap(),
            };
            Vec::from_iter(slice.entries.into_iter().map(|it| (it.key, it.seq, it.value)))
        };
        let nodes = self.running();
        let first = rows(self, nodes[0]);
        for node in &nodes[1..] {
            let other = rows(self, *node);
            assert!(first == other, "nodes {} and {node} differ", nodes[0]);
        }
        for number in nodes {
            let node = self.node(number);
            let applied = node.applied();
            let term = node.log().term(node.applied());
            assert!(term.is_some(), "entry {applied} is not in the log");
            assert!(self.host(number).jobs.outstanding() < 100);
        }
    }

    /// What all nodes did, as text.
    pub fn traces(&mut self) -> Vec<String> {
        self.numbers().into_iter().flat_map(|node| self.driver(node).trace().to_vec()).collect()
    }
}
