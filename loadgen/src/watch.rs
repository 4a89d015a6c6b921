//! Watches the servers during a run, on a separate thread: their processor time and memory, and for
//! beachd also its STATUS and STATS ([`crate::node_stats`]).
//!
//! ```text
//!   warmup │ 0 s      │ 1 s      │ 2 s  …  the end
//!          ▼          ▼          ▼              ▼
//!        STATUS and STATS of each node, on a connection of its own
//! ```
//!
//! This adds only two small requests per node and second to the load. It never fails a run: values
//! that a server does not return are missing in the report.

use crate::clock;
use crate::node_stats::{self, Event, Look, NodeStats, StageWindow};
use crate::schedule::Until;
use crate::server_process::{ServerProcess, build_of};
use crate::timeline::Second;
use beachdb_client::{Client, ClientOptions};
use serde::Serialize;
use serde_json::Value;
use std::fmt::Write;
use std::fs::File;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

const SECOND_NS: u64 = 1_000_000_000;
/// Timeout of each request. It is short because the next node is queried only after the reply.
const PATIENCE: Duration = Duration::from_millis(400);
/// Most seconds with events in the text for a terminal.
const SECONDS_SHOWN: usize = 12;

/// One server, as in the report. Unknown values are `null`.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Server {
    /// Its address and port.
    pub endpoint: String,
    /// The command line of its process, if it runs on this machine.
    pub command: Option<String>,
    /// A hash of its program: equal for equal builds only.
    pub build: Option<String>,
    /// The file system that it has files on.
    pub filesystem: Option<String>,
    /// Processor time in the window, as a number of cores.
    pub cpu: Option<f64>,
    /// Its highest resident memory since it started.
    pub peak_memory_bytes: Option<u64>,
    /// beachd: its node id.
    pub node: Option<u64>,
    /// beachd: its role at the end.
    pub role: Option<String>,
    /// beachd: its version.
    pub version: Option<String>,
    /// beachd: its settings by name, from all sources.
    pub settings: Value,
    /// beachd: the time of its requests by stage during the window.
    pub stages: Vec<StageWindow>,
}

/// All observations of the servers.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Observations {
    /// The servers, in the order of `--endpoints`.
    pub servers: Vec<Server>,
    /// Events on the nodes of beachd, by second.
    pub events: Vec<Event>,
}

/// A server while it is watched.
struct Watched {
    endpoint: SocketAddr,
    process: Option<ServerProcess>,
    program: Option<File>,
    client: Option<Client>,
    cpu_ns: Option<u64>,
    looks: Vec<Look>,
}

/// The thread that watches. If this is dropped without [`Watch::finish`], the thread ends by
/// itself.
#[derive(Debug)]
pub struct Watch {
    stop: Sender<()>,
    thread: JoinHandle<Observations>,
}

/// The servers to watch.
#[derive(Clone, Debug)]
pub struct Servers {
    /// Their addresses.
    pub endpoints: Vec<SocketAddr>,
    /// Options for requests to them; only for beachd.
    pub client: Option<ClientOptions>,
}

impl Servers {
    /// Watches them during the window of a run that begins now.
    pub fn watch(&self, until: Until) -> Result<Watch, String> {
        let Until::Elapsed { warmup_ns, measure_ns } = until else {
            return Err("only a run with a window can be watched".into());
        };
        let from = clock::now() + warmup_ns;
        let watched = self.endpoints.iter().copied().map(Watched::new).collect();
        let client = self.client.clone();
        let (stop, stopped) = channel();
        let thread = Builder::new()
            .name("watch".into())
            .spawn(move || watch(watched, client.as_ref(), from, from + measure_ns, &stopped))
            .map_err(|e| format!("starting the thread that watches the servers: {e}"))?;
        Ok(Watch { stop, thread })
    }
}

impl Watch {
    /// Looks for the last time, unless the window is over, and returns all observations.
    #[must_use]
    pub fn finish(self) -> Observations {
        drop(self.stop);
        self.thread.join().unwrap_or_default()
    }
}

/// Looks at all servers at the start of the window, every second, and at its end or when `stopped`
/// is closed.
fn watch(
    mut watched: Vec<Watched>,
    client: Option<&ClientOptions>,
    from: u64,
    to: u64,
    stopped: &Receiver<()>,
) -> Observations {
    if let Some(options) = client {
        watched.iter_mut().for_each(|server| server.connect(options));
    }
    let mut next = from;
    let mut elapsed_ns = 0;
    loop {
        let wait = Duration::from_nanos(next.saturating_sub(clock::now()));
        let over = stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout);
        let now = clock::now();
        if now >= from {
            elapsed_ns = now - from;
            // The planned time, so that a look that is late on a busy machine still counts for its
            // second.
            watched.iter_mut().for_each(|server| server.look(next.min(now), next == from));
        }
        if over || next >= to {
            break;
        }
        next = (next + SECOND_NS).min(to);
    }
    let looks: Vec<Vec<Look>> =
        watched.iter_mut().map(|server| std::mem::take(&mut server.looks)).collect();
    let events = node_stats::events(from, &looks);
    let servers = watched.iter().zip(&looks).map(|(s, looks)| s.report(looks, elapsed_ns));
    Observations { servers: servers.collect(), events }
}

impl Watched {
    fn new(endpoint: SocketAddr) -> Self {
        let process = ServerProcess::listening_at(endpoint);
        let program = process.as_ref().and_then(ServerProcess::program);
        Self { endpoint, process, program, client: None, cpu_ns: None, looks: Vec::new() }
    }

    /// Connects to the node. A server that does not reply like beachd is not queried again.
    fn connect(&mut self, options: &ClientOptions) {
        let mut options = options.clone();
        options.endpoints = vec![self.endpoint.to_string()];
        options.name = "beach-loadgen, watching".into();
        options.timeout = PATIENCE;
        options.connect_timeout = PATIENCE;
        self.client = Client::with_options(options).ok();
        if self.ask().is_none() {
            self.client = None;
        }
    }

    fn ask(&mut self) -> Option<NodeStats> {
        let client = self.client.as_mut()?;
        let status = client.status().ok()?;
        let stats = client.stats().ok()?;
        NodeStats::parse(&status, &stats).ok()
    }

    fn look(&mut self, at: u64, first: bool) {
        if first {
            self.cpu_ns = self.process.as_ref().and_then(ServerProcess::cpu_ns);
        }
        if self.client.is_some() {
            let replies = self.ask();
            self.looks.push(Look { at, replies });
        }
    }

    fn report(&self, looks: &[Look], elapsed_ns: u64) -> Server {
        let process = self.process.as_ref();
        let used = process.and_then(ServerProcess::cpu_ns).zip(self.cpu_ns);
        let replies = looks.iter().rev().find_map(|look| look.replies.as_ref());
        let last = replies.map(NodeStats::who);
        Server {
            endpoint: self.endpoint.to_string(),
            command: process.map(|process| process.command.clone()),
            // Only after the run, because reading the whole file takes processor time.
            build: self.program.as_ref().and_then(build_of),
            filesystem: process.and_then(|process| process.filesystem.clone()),
            cpu: used.filter(|_| elapsed_ns > 0).map(|(now, before)| {
                let cores = now.saturating_sub(before) as f64 / elapsed_ns as f64;
                (cores * 100.0).round() / 100.0
            }),
            peak_memory_bytes: process.and_then(ServerProcess::peak_memory_bytes),
            node: last.map(|(node, _, _)| node),
            role: last.map(|(_, role, _)| role.to_owned()),
            version: last.map(|(_, _, version)| version.to_owned()),
            settings: replies.map(NodeStats::settings).cloned().unwrap_or_default(),
            stages: node_stats::stages(looks),
        }
    }
}

impl Observations {
    /// The server that answered the most requests, among those that report the stages of requests.
    #[must_use]
    pub fn busiest(&self) -> Option<&Server> {
        let total = |server: &Server| {
            server.stages.iter().find(|s| s.stage == "total").map_or(0, |total| total.count)
        };
        self.servers.iter().filter(|s| total(s) > 0).max_by_key(|server| total(server))
    }

    /// Writes the observations as text for a terminal, with the throughput and latency of each
    /// second that had events.
    pub fn write_text(&self, out: &mut String, seconds: &[Second]) -> std::fmt::Result {
        for server in &self.servers {
            write!(out, "server {}", server.endpoint)?;
            if let (Some(node), Some(role)) = (server.node, &server.role) {
                write!(out, ", node {node}, {role}")?;
            }
            if let Some(cpu) = server.cpu {
                write!(out, ", {cpu} cores")?;
            }
            if let Some(bytes) = server.peak_memory_bytes {
                write!(out, ", peak memory {} MiB", bytes >> 20)?;
            }
            if let Some(build) = &server.build {
                write!(out, ", build {build}")?;
            }
            writeln!(out)?;
        }
        if let Some(server) = self.busiest() {
            let node = server.node.unwrap_or_default();
            let names = ["count", "mean", "p50", "p99"];
            write!(out, "{:<14}", format!("node {node}, us"))?;
            names.iter().try_for_each(|name| write!(out, "{name:>12}"))?;
            writeln!(out)?;
            for s in &server.stages {
                let StageWindow { stage, count, mean_us, p50_us, p99_us } = s;
                writeln!(out, "{stage:<14}{count:>12}{mean_us:>12.1}{p50_us:>12.1}{p99_us:>12.1}")?;
            }
        }
        let mut shown = 0;
        for events in self.events.chunk_by(|a, b| a.second == b.second) {
            shown += 1;
            if shown > SECONDS_SHOWN {
                continue;
            }
            let at = events[0].second;
            write!(out, "{at:>4} s")?;
            if let Some(second) = seconds.iter().find(|s| s.second == at) {
                write!(out, " {:>9} op/s  p99 {:>9.1} us", second.ops, second.p99_us)?;
            }
            let texts = events.iter().map(|e| format!("node {} {}", e.node, e.text));
            writeln!(out, "  {}", texts.collect::<Vec<_>>().join("; "))?;
        }
        if shown > SECONDS_SHOWN {
            writeln!(
                out,
                "{} more seconds with events: use --json or --html to see them",
                shown - SECONDS_SHOWN
            )?;
        }
        Ok(())
    }
}
