//! Several real `beachd` processes on loopback, which form a cluster: each with its own directory
//! and reserved ports, killed by its own handle.
//!
//! Timing: heartbeats of 20 ms and elections of 500 ms, so that a failover takes a moment and not
//! seconds; a test machine, or its disk, may stall for longer than that, so tests wait for what
//! must happen in the end and never assert that nobody was elected anew. Those that cannot do
//! without are patient ([`Cluster::be_patient`]).

use crate::{
    Daemon, PATIENCE, Ran, Wire, beachctl, beachd_program, command_of, happens_within, http_get,
    reserve_address, try_http_get, wait_for, wait_until,
};
use beachdb_client::{Client, ScanEntry, ScanOptions};
use beachdb_proto::{ErrorCode, HelloRequest, Request, Response};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// What the nodes of a test cluster are set to, if nothing else is asked for.
const FAST: [&str; 4] = ["--heartbeat", "20ms", "--election-timeout", "500ms"];

/// Where a node runs: its ports, and what enters its network namespace.
pub struct Place {
    /// The client port.
    pub listen: SocketAddr,
    /// The peer port.
    pub peer: SocketAddr,
    /// The HTTP port.
    pub http: SocketAddr,
    /// A program that runs the daemon in its own place (so that the process id stays), with its
    /// arguments; nothing = none.
    pub wrap: Vec<String>,
}

impl Place {
    fn on_loopback() -> Self {
        Self::wrapped(Vec::new())
    }

    /// On loopback, where the ports of further regions are free, too.
    pub fn for_regions() -> Self {
        let [listen, peer, http] = crate::ports::reserve_for_regions();
        Self { listen, peer, http, wrap: Vec::new() }
    }

    /// On loopback, run by this program.
    pub fn wrapped(wrap: Vec<String>) -> Self {
        let (listen, peer, http) = (reserve_address(), reserve_address(), reserve_address());
        Self { listen, peer, http, wrap }
    }
}

/// One node: its place, and its process while it runs.
pub struct Node {
    /// Its number.
    pub id: u64,
    /// Its data directory.
    pub data: PathBuf,
    /// The client port.
    pub listen: SocketAddr,
    /// The peer port.
    pub peer: SocketAddr,
    /// The HTTP port.
    pub http: SocketAddr,
    /// The process.
    pub daemon: Option<Daemon>,
    /// Settings of this node alone, in place of those that all have: names and values, as in
    /// [`Cluster::args`].
    pub own: Vec<String>,
    /// The program that it runs, when that is not the `beachd` to test.
    pub program: Option<PathBuf>,
    /// See [`Place`].
    pub wrap: Vec<String>,
}

impl Node {
    /// A node that has not been started, with its data below `dir`.
    pub fn new(dir: &std::path::Path, id: u64, place: Place) -> Self {
        let Place { listen, peer, http, wrap } = place;
        let data = dir.join(format!("n{id}"));
        Self { id, data, listen, peer, http, daemon: None, program: None, own: Vec::new(), wrap }
    }

    /// Its command, with these settings besides.
    pub fn command(&self, args: &[&str]) -> Command {
        let (id, listen) = (self.id.to_string(), self.listen.to_string());
        let (peer, http) = (self.peer.to_string(), self.http.to_string());
        let own = [
            ["--node-id", &id],
            ["--listen", &listen],
            ["--peer-listen", &peer],
            ["--http", &http],
        ];
        // In network namespaces of the test.
        let away: &[&str] = if self.listen.ip().is_loopback() { &[] } else { &["--insecure"] };
        let all: Vec<&str> = own.iter().flatten().chain(away).chain(args).copied().collect();
        let wrap: Vec<&str> = self.wrap.iter().map(String::as_str).collect();
        let program = self.program.as_deref().unwrap_or_else(|| beachd_program());
        command_of(program, &wrap, &self.data, &all)
    }

    /// Starts the process with these settings besides, and does not wait for it.
    pub fn spawn(&mut self, args: &[&str]) {
        self.spawn_command(self.command(args));
    }

    /// Starts a [`Node::command`] that the test has adjusted.
    pub fn spawn_command(&mut self, command: Command) {
        self.daemon = Some(Daemon::spawn(command, &self.data, self.listen, self.http));
    }

    /// A document of its HTTP port; `None` while nobody listens there.
    pub fn status(&self) -> Option<serde_json::Value> {
        let page = try_http_get(self.http, "/status").ok()?;
        serde_json::from_str(page.split_once("\r\n\r\n")?.1).ok()
    }

    /// What `/readyz` says.
    pub fn readyz(&self) -> String {
        http_get(self.http, "/readyz")
    }

    /// A field of its status as text; empty while there is none.
    pub fn field(&self, name: &str) -> String {
        match self.status().map(|status| status[name].clone()) {
            None | Some(serde_json::Value::Null) => String::new(),
            Some(serde_json::Value::String(text)) => text,
            Some(other) => other.to_string(),
        }
    }

    /// How much it has: of the log, and of a snapshot that it is sent.
    fn progress(&self) -> String {
        let status = self.status().unwrap_or_default();
        format!("{} {}", status["applied"], status["snapshots"]["received"]["bytes"])
    }

    /// A connection to its client port.
    pub fn connect(&self) -> Wire {
        Wire::connect(self.listen).expect("it accepts clients")
    }

    /// A connection on which the node refuses writes with `NOT_LEADER` while it does not lead.
    pub fn connect_redirected(&self) -> Wire {
        let mut wire = self.connect();
        let hello =
            HelloRequest { min_version: 1, max_version: 1, name: "", cluster: "", redirect: true };
        let greeted = wire.ask(&Request::Hello(hello)).response;
        assert!(matches!(greeted, Response::Hello(_)), "{greeted:?}");
        wire
    }

    /// What it logged.
    pub fn log(&self) -> String {
        self.daemon.as_ref().map_or_else(String::new, Daemon::log)
    }
}

/// Nodes that know each other, each with its own directory and ports.
pub struct Cluster {
    /// The nodes, by their numbers from 1 on.
    pub nodes: Vec<Node>,
    /// Settings of every node: the timing, unless it is changed before the start.
    pub args: Vec<String>,
    /// Removed at the end.
    pub dir: tempfile::TempDir,
}

impl Cluster {
    /// `nodes` places, nobody started.
    pub fn prepared(nodes: u64) -> Self {
        Self::at((0..nodes).map(|_| Place::on_loopback()))
    }

    /// The same, with nodes at these places.
    pub fn at(places: impl IntoIterator<Item = Place>) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let node = |(id, place)| Node::new(dir.path(), id, place);
        let nodes = (1..).zip(places).map(node).collect();
        Self { nodes, args: FAST.map(str::to_owned).to_vec(), dir }
    }

    /// `nodes` nodes that have formed a cluster and serve.
    pub fn start(nodes: u64) -> Self {
        let mut cluster = Self::prepared(nodes);
        cluster.form();
        cluster
    }

    /// The same, for a test in which nobody may be elected but whom it makes lead: see
    /// [`Cluster::be_patient`].
    pub fn start_patient(nodes: u64) -> Self {
        let mut cluster = Self::prepared(nodes);
        cluster.be_patient();
        cluster.form();
        cluster
    }

    /// Nodes that are started from now on elect nobody anew when the machine stands still for a
    /// moment. Their first election takes seconds, too.
    pub fn be_patient(&mut self) {
        let at = self.args.iter().position(|arg| arg == "--election-timeout");
        self.args[at.expect("the fast one") + 1] = "3s".to_owned();
    }

    /// Starts all nodes and waits until they serve.
    pub fn form(&mut self) {
        let ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
        for id in &ids {
            self.spawn(*id);
        }
        self.wait_ready(&ids);
    }

    /// `--initial-cluster` with all places.
    pub fn list(&self) -> String {
        let members: Vec<String> =
            self.nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect();
        members.join(",")
    }

    /// A node.
    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    /// The process of a node that runs.
    #[track_caller]
    pub fn daemon(&self, id: u64) -> &Daemon {
        self.node(id).daemon.as_ref().expect("it runs")
    }

    /// The client ports of all places.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.listen.to_string()).collect()
    }

    /// Runs `beachctl` with the endpoints of all places.
    pub fn ctl(&self, args: &[&str]) -> Ran {
        let all = self.endpoints().join(",");
        beachctl(&[&["--endpoints", &all, "--timeout", "10s"], args].concat(), b"")
    }

    /// One more place.
    pub fn add_place(&mut self) -> u64 {
        let id = self.nodes.len() as u64 + 1;
        self.nodes.push(Node::new(self.dir.path(), id, Place::on_loopback()));
        id
    }

    /// Starts a node as a member of the list, without waiting for it.
    pub fn spawn(&mut self, id: u64) {
        let list = self.list();
        self.spawn_with(id, &["--initial-cluster", &list]);
    }

    /// Starts a node with these settings, without waiting for it.
    pub fn spawn_with(&mut self, id: u64, args: &[&str]) {
        let node = &mut self.nodes[id as usize - 1];
        let common = self.args.chunks(2).filter(|setting| !node.own.contains(&setting[0]));
        let settings = common.flatten().chain(&node.own).map(String::as_str);
        let all: Vec<&str> = settings.chain(args.iter().copied()).collect();
        node.spawn_command(node.command(&all));
    }

    /// Waits until these nodes serve.
    pub fn wait_ready(&mut self, ids: &[u64]) {
        let mut waiting = None;
        self.wait_while_progressing(ids, &mut || {
            let mut nodes = ids.iter().map(|id| self.node(*id));
            if let Some(ended) = nodes.clone().find(|node| self.daemon(node.id).has_ended()) {
                panic!("node {} has ended; its log:\n{}", ended.id, ended.log());
            }
            waiting = nodes.find(|node| node.field("ready") != "true");
            waiting.is_none()
        });

        if let Some(node) = waiting {
            let reason = node.field("not_ready_reason");
            panic!("node {} is not ready ({reason}); its log:\n{}", node.id, node.log());
        }
    }

    /// Returns whether `done` became true. The wait is extended while these nodes make progress,
    /// because a slow disk may have tens of megabytes to write.
    fn wait_while_progressing(&self, ids: &[u64], done: &mut dyn FnMut() -> bool) -> bool {
        let progress = || ids.iter().map(|id| self.node(*id).progress()).collect::<Vec<_>>();
        for _ in 0..10 {
            let before = progress();
            if happens_within(PATIENCE, done) {
                return true;
            }
            if progress() == before {
                break;
            }
        }
        false
    }

    /// SIGKILL.
    pub fn kill(&mut self, id: u64) {
        self.nodes[id as usize - 1].daemon.take().expect("it runs").kill();
    }

    /// SIGTERM; panics when it does not end well.
    pub fn terminate(&mut self, id: u64) -> Duration {
        let daemon = self.nodes[id as usize - 1].daemon.take().expect("it runs");
        let (status, took) = daemon.terminate();
        assert!(status.success(), "node {id}: {status}");
        took
    }

    /// The nodes that run.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.daemon.is_some())
    }

    /// The node that leads and that all follow that run and belong to the cluster; waits for one.
    pub fn leader(&self) -> u64 {
        self.leader_of(&self.running().map(|node| node.id).collect::<Vec<_>>())
    }

    /// The one of these nodes that leads and that they all follow, whatever the others think; waits
    /// for it.
    pub fn leader_of(&self, ids: &[u64]) -> u64 {
        let mut found = 0;
        wait_until("an election", || {
            let nodes = || ids.iter().map(|id| self.node(*id));
            let leads = nodes().find(|node| node.field("role") == "leader");
            found = leads.map_or(0, |node| node.id);
            let follows = |node: &Node| {
                node.field("leader") == found.to_string() || node.field("members") == "[]"
            };
            found != 0 && nodes().all(follows)
        });
        found
    }

    /// Somebody who does not lead.
    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        self.running().map(|node| node.id).find(|id| *id != leader).expect("a follower")
    }

    /// Writes through whoever leads; tries again while it was certainly not applied, or is a put of
    /// the same again anyway.
    pub fn put(&self, key: &[u8], value: &[u8]) {
        // One that is stopped takes connections and requests too, and never answers.
        let awake = |node: &&Node| node.daemon.as_ref().is_some_and(|d| !d.is_stopped());
        let is_written = happens_within(PATIENCE, &mut || {
            for node in self.running().filter(awake) {
                let Ok(mut wire) = Wire::connect(node.listen) else { continue };
                match wire.put(key, value).response {
                    Response::Written { .. } => return true,
                    Response::Error(error) => assert!(
                        matches!(
                            error.code,
                            ErrorCode::NotLeader
                                | ErrorCode::Busy
                                | ErrorCode::DeadlineExceeded
                                | ErrorCode::ShuttingDown
                        ),
                        "{error}"
                    ),
                    other => panic!("{other:?}"),
                }
            }
            false
        });
        assert!(is_written, "nobody takes a write");
    }

    /// A linearizable read at this node; waits while it knows no leader.
    pub fn get(&self, id: u64, key: &[u8]) -> Option<Vec<u8>> {
        let request = Request::Get { key, snapshot: beachdb_base::SequenceNumber::ZERO };
        wait_for(&format!("a read at node {id}"), || {
            match self.node(id).connect().ask(&request).response {
                Response::Value { value, .. } => Ok(Some(value.to_vec())),
                Response::NotFound { .. } => Ok(None),
                Response::Error(error) if error.code.retryable() => Err(error),
                other => panic!("{other:?}"),
            }
        })
    }

    /// Everything that this node has; waits while it knows no leader.
    pub fn dump(&self, id: u64) -> Vec<ScanEntry> {
        let at = self.node(id).listen.to_string();
        let mut found = Vec::new();
        wait_until("a scan", || {
            let Ok(mut client) = Client::connect(&at) else { return false };
            let entries: Result<Vec<ScanEntry>, _> = client.scan(ScanOptions::default()).collect();
            // A node without a leader sends the client to another one.
            entries.is_ok_and(|entries| {
                found = entries;
                client.endpoint() == at
            })
        });
        found
    }

    /// On this connection, or, when the server is busy or has lost the leadership on a slow
    /// machine, until it is written.
    pub fn put_on(&self, wire: &mut Wire, key: &[u8], value: &[u8]) {
        if !matches!(wire.put(key, value).response, Response::Written { .. }) {
            self.put(key, value);
        }
    }

    /// Writes about 70 MiB, `key-0` to `key-1399`: more than two segments of the log, and enough
    /// entries that its tail is not all there is. A node that is down meanwhile needs a snapshot,
    /// if the memtables are small (`--memtable-size 1MiB`).
    pub fn outgrow(&self) {
        let mut wire = self.node(self.leader()).connect();
        // These bytes do not compress, so the snapshot is large too.
        let noise = |n: u32| beachdb_base::hash::key_hash(&n.to_be_bytes()).to_be_bytes();
        let large = Vec::from_iter((0..32 << 10).flat_map(noise));
        for n in 0..1_400_u32 {
            let value = if n % 5 == 0 { &large[..] } else { b"small" };
            self.put_on(&mut wire, format!("key-{n}").as_bytes(), value);
        }
    }

    /// Waits until every running node has applied the same.
    pub fn settle(&self) {
        let ids: Vec<u64> = self.running().map(|node| node.id).collect();
        let mut applied = Vec::new();
        let is_settled = self.wait_while_progressing(&ids, &mut || {
            applied = self.running().map(|node| node.field("applied")).collect();
            applied.iter().all(|a| *a == applied[0] && !a.is_empty())
        });
        assert!(is_settled, "the catch-up of all nodes does not happen: {applied:?}");
    }
}
