//! [`Cluster`]: a [`SimCluster`] with a client, disk faults, and a network that delivers at once,
//! loses every n-th message, or cuts links.

use crate::OutgoingPulse;
use crate::test_requests::{delete_batch, get_request, put_batch, value_of, write_request};
use crate::testing::{Links, SimCluster, newest_leader};
use crate::{
    Admin, Bootstrap, Event, NewCluster, NodeConfig, OpenError, Origin, PeerFacts, RecoverError,
    Recovery, RecoveryPlan,
};
use beachdb_base::batch::WriteBatch;
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind};
use beachdb_env::{Disk, Jobs, Lane};
use beachdb_proto::{ErrorReply, HelloRequest, Request, Response};
use beachdb_raft::{LogView, Message, Role};
use beachdb_raft_log::{COMMIT_RECORD_BYTES, LogImage, SLOT_COMMIT, STATE_FORMAT};
use beachdb_wal::{self as wal, LogKind, RecordKind};
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

const RAFT_DIR: &str = "data/raft";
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
    /// Whether pulses arrive with their strain, which those of 0.3.0 lack.
    pub carries_strain: bool,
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

impl Cluster {
    /// Nodes 1 to `nodes`, voters from the beginning.
    pub fn of(nodes: u64, change: fn(&mut NodeConfig)) -> Self {
        Self::seeded(0, nodes, change)
    }

    /// The same with other timeouts for each seed.
    pub fn seeded(seed: u64, nodes: u64, change: fn(&mut NodeConfig)) -> Self {
        let mut cluster = Self {
            nodes: SimCluster::new(Links::Given),
            cuts: BTreeSet::new(),
            lose_one_of: 0,
            intercepts: |_| false,
            intercepted: Vec::new(),
            distant: None,
            carries_strain: true,
            pulses: Vec::new(),
            messages: 0,
            next_request: 1,
            seed,
            change,
        };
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
            cluster.driver(node).node.router.cx.replica.peers_mut().old_first_entry = Some(first);
        }
        let leader = cluster.elect();
        (cluster, leader)
    }

    fn begin(&mut self, node: u64, life: u64, bootstrap: Bootstrap) {
        let mut config = NodeConfig {
            bootstrap,
            segment_bytes: 1 << 20,
            reserve_bytes: 0,
            max_tombstones: 1,
            ..NodeConfig::new("data", "beach", NodeId(node), incarnation(node, life))
        };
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

        for (_, from, OutgoingPulse { to, mut pulse, .. }) in
            self.pulses.extract_if(.., |it| it.0 <= now)
        {
            pulse.strain = pulse.strain.filter(|_| self.carries_strain);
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

    /// The client of [`Cluster::send`] asks every running node for `NOT_LEADER` in place of
    /// forwarding.
    pub fn redirect(&mut self) {
        let hello =
            HelloRequest { min_version: 1, max_version: 1, name: "", cluster: "", redirect: true };
        for node in self.running() {
            let greeted = self.ask(node, Request::Hello(hello));
            assert!(matches!(greeted, Response::Hello(_)), "{greeted:?}");
        }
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

    /// The nodes that lead in the highest term in which anybody leads.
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

    pub fn next_request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request - 1
    }

    pub fn send(&mut self, node: u64, request: Request<'_>) -> Origin {
        let origin = Origin { conn: 1, request_id: self.next_request() };
        self.driver(node).request(origin, request, 10_000);
        self.settle();
        origin
    }

    pub fn send_put(&mut self, node: u64, key: &str, value: &str) -> Origin {
        self.send_batch(node, &put_batch(key, value))
    }

    pub fn send_batch(&mut self, node: u64, batch: &WriteBatch) -> Origin {
        self.send(node, write_request(batch))
    }

    pub fn send_delete(&mut self, node: u64, key: &str) -> Origin {
        self.send_batch(node, &delete_batch(key))
    }

    pub fn send_get(&mut self, node: u64, key: &str) -> Origin {
        self.send(node, get_request(key))
    }

    pub fn reply(&mut self, node: u64, origin: Origin) -> Option<Response> {
        self.driver(node).take_reply(origin)
    }

    /// A request and its reply.
    pub fn ask(&mut self, node: u64, request: Request<'_>) -> Response {
        let origin = self.send(node, request);
        self.answer(node, origin)
    }

    /// Waits for the reply.
    pub fn answer(&mut self, node: u64, origin: Origin) -> Response {
        for _ in 0..2_000 {
            if let Some(reply) = self.reply(node, origin) {
                return reply;
            }
            self.pass(STEP_MS);
        }
        panic!("no answer");
    }

    /// A put that must be acknowledged, if need be after a while.
    pub fn put(&mut self, node: u64, key: &str, value: &str) {
        for _ in 0..500 {
            let origin = self.send_put(node, key, value);
            match self.answer(node, origin) {
                Response::Written { .. } => return,
                Response::Error(e) if e.safe_to_retry() => self.pass(STEP_MS),
                other => panic!("put {key}: {other:?}"),
            }
        }
        panic!("put {key} is refused again and again");
    }

    pub fn get(&mut self, node: u64, key: &str) -> Option<String> {
        let origin = self.send_get(node, key);
        value_of(self.answer(node, origin))
    }

    /// A session's id.
    pub fn register(&mut self, node: u64) -> u64 {
        match self.ask(node, Request::Register) {
            Response::Registered(registered) => registered.client_id,
            other => panic!("{other:?}"),
        }
    }

    /// A put of a session.
    pub fn put_as(
        &mut self,
        node: u64,
        session: u64,
        sequence: u64,
        key: &str,
        value: &str,
    ) -> Result<LogIndex, ErrorReply> {
        let mut batch = put_batch(key, value);
        batch.set_client(session, sequence, 1);
        let origin = self.send_batch(node, &batch);
        match self.answer(node, origin) {
            Response::Written { index, .. } => Ok(index),
            Response::Error(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// An operator's command, tried again while the node is busy.
    pub fn admin(&mut self, node: u64, command: Admin) -> Result<LogIndex, ErrorReply> {
        for _ in 0..500 {
            let origin = Origin { conn: 2, request_id: self.next_request() };
            let deadline = self.now().plus(Nanos::from_millis(10_000).0);
            self.driver(node).event(Event::Admin { origin, command: command.clone(), deadline });
            self.settle();
            match self.answer(node, origin) {
                Response::Written { index, .. } => return Ok(index),
                Response::Error(e) if e.code == beachdb_proto::ErrorCode::Busy => {
                    self.pass(STEP_MS)
                }
                Response::Error(error) => return Err(error),
                other => panic!("{other:?}"),
            }
        }
        panic!("{command:?} is refused again and again");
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

    /// A held lane is a disk that hangs.
    pub fn hold(&mut self, node: u64, lane: Lane, held: bool) {
        self.host(node).jobs.hold(lane, held);
    }

    pub fn crash(&mut self, node: u64, kind: CrashKind) {
        self.host_mut(node).crash(kind);
    }

    /// Lets the node's disk do this many more operations and then crash, while `run` goes on; how
    /// many it did, and whether it came to the crash.
    pub fn crash_after_operations(
        &mut self,
        node: u64,
        operations: u64,
        kind: CrashKind,
        run: impl FnOnce(&mut Self),
    ) -> (u64, bool) {
        let disk = self.host(node).disk.clone();
        let before = disk.op_count();
        disk.crash_at(before + operations);
        run(self);
        let done = disk.op_count() - before;
        let crashed = disk.is_down();
        self.crash(node, kind);
        (done, crashed)
    }

    /// Opens the node again, after a crash or in its place.
    pub fn restart(&mut self, node: u64) {
        if self.host(node).node().is_some() {
            self.crash(node, CrashKind::Process);
        }
        self.open(node);
    }

    /// What `beachd recover` does to a node that is down, and then the power goes. Also the last
    /// entry that its log had.
    pub fn recover(
        &mut self,
        node: u64,
        life: u64,
    ) -> Result<(RecoveryPlan, LogIndex), RecoverError> {
        assert!(!self.is_up(node), "node {node} is up");
        let env = self.host(node).env();
        let last = LogImage::read(&env, RAFT_DIR.as_ref()).expect("a whole log").last().0;

        let fresh = (incarnation(node, life), ClusterUid(life));
        let recovery = Recovery::prepare(&env, "data".as_ref(), fresh, &NewCluster::default())?;
        let plan = recovery.carry_out()?;
        self.crash(node, CrashKind::PowerLoss);
        Ok((plan, last))
    }

    /// The log of a node that is down no longer records how far it is committed, as after older
    /// software has written to it.
    pub fn forget_commit(&mut self, node: u64) {
        let options = wal::Options {
            segment_bytes: self.config(node).segment_bytes,
            ..wal::Options::new(LogKind::RaftLog, RAFT_DIR)
        };
        let opened = wal::open(&self.host(node).env().disk, options, &mut |_| Ok(()));
        let (mut writer, _) = opened.expect("a whole log");
        let record = [0; COMMIT_RECORD_BYTES];
        writer.append(RecordKind::State, SLOT_COMMIT, STATE_FORMAT, &record);
        writer.sync_blocking().expect("space");
        writer.close_blocking().expect("space");
        self.crash(node, CrashKind::Process);
    }

    /// Every file of the node's log rots, behind its header.
    pub fn rot_log(&mut self, node: u64) {
        let disk = &self.host(node).disk;
        for file in disk.list(RAFT_DIR.as_ref()).expect("the log's directory") {
            let path = std::path::Path::new(RAFT_DIR).join(&file.name);
            let len = disk.read_file(&path).expect("a file").len() as u64;
            for offset in (64..len).step_by(16) {
                disk.flip(&path, offset, 1);
            }
        }
    }

    /// Nothing new fits on the node's disk, or everything does again.
    pub fn fill_disk(&mut self, node: u64, full: bool) {
        let disk = &self.host(node).disk;
        disk.set_capacity(full.then(|| disk.used_bytes()));
    }

    /// The node's disk has room for this many more bytes.
    pub fn shrink_disk(&mut self, node: u64, free_bytes: u64) {
        let disk = &self.host(node).disk;
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
    }

    /// Somebody renames the node's data directory.
    pub fn lose_data_dir(&mut self, node: u64) {
        let disk = &self.host(node).disk;
        disk.rename("data".as_ref(), "elsewhere".as_ref()).expect("a directory");
    }

    /// No table of the node can be read, or all can again.
    pub fn break_tables(&mut self, node: u64, broken: bool) {
        let disk = &self.host(node).disk;
        disk.clear_faults();
        if broken {
            let on = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
        }
    }

    /// Opens a node that crashed after its log's files were removed; what it says.
    pub fn open_without_log(&mut self, node: u64) -> String {
        let disk = &self.host(node).disk;
        for file in disk.list(RAFT_DIR.as_ref()).expect("the log's directory") {
            let path = std::path::Path::new(RAFT_DIR).join(&file.name);
            disk.remove(&path).expect("a file");
        }
        self.open_again(node)
    }

    /// Opens a node that did not open before; what it says.
    pub fn open_again(&mut self, node: u64) -> String {
        self.start(node).expect_err("the start is refused").to_string()
    }

    /// Opens a node that crashed while its disk is full, to look at what happens: it does nothing
    /// more. Its disk has room again afterwards.
    pub fn open_on_a_full_disk(&mut self, node: u64) -> Result<(), OpenError> {
        self.fill_disk(node, true);
        let config = self.config(node).clone();
        let opened = self.host_mut(node).start(config).map(drop);

        self.crash(node, CrashKind::Process);
        self.fill_disk(node, false);
        opened
    }

    pub fn drain(&mut self, node: u64) {
        self.driver(node).event(Event::Drain);
    }

    pub fn is_drained(&self, node: u64) -> bool {
        self.host(node).is_drained()
    }

    /// The snapshots that a node has installed since its start.
    pub fn installed(&self, node: u64) -> u64 {
        self.node(node).router.cx.replica.receiver().counters().installed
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
            use crate::SliceRange;
            let node = c.node(n);
            let range = SliceRange {
                start: b"",
                end: None,
                limit: 100_000,
                max_bytes: 64 << 20,
                keys_only: false,
                reverse: false,
                at: node.last_seq(),
                cached: 0,
            };
            node.machine().scan(&range).unwrap().wait().unwrap()
        };
        let nodes = self.running();
        let first = rows(self, nodes[0]);
        for node in &nodes[1..] {
            let other = rows(self, *node);
            assert!(first.entries == other.entries, "nodes {} and {node} differ", nodes[0]);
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
