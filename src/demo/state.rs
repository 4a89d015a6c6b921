//! [`State`]: what the threads of the demo share.

use beachdb_page::lessons::Lesson;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The numbers of the nodes.
pub const NODES: RangeInclusive<u64> = 1..=3;
/// The names of the loads, and their writes per second. The light load fills a memtable in about
/// six seconds, so the first merge of four sstables happens within half a minute.
pub const LOADS: [(&str, u64); 3] = [("off", 0), ("light", 80), ("heavy", 1_000)];
/// The light load while a node is isolated. At the usual rate, the new leader would release the
/// diverging part of its log within seconds, before the viewer has compared the logs.
const ISOLATED_WRITES_PER_S: u64 = 10;

/// The ports of a node, in order. Node 0 is the demo itself.
#[derive(Clone, Copy)]
pub enum Port {
    Client,
    Peer,
    Http,
    Proxy,
}

/// The state of a node's process.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Process {
    Running,
    Paused,
    #[default]
    Killed,
}

/// What the load has found so far.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub acknowledged: u64,
    /// The acknowledged writes that were looked for afterwards.
    pub checked: u64,
    pub lost: u64,
}

/// What changes while the demo runs.
#[derive(Default)]
pub struct Shared {
    /// Of each node: its process, and whether it is isolated.
    nodes: [(Process, bool); 3],
    pub load: (&'static str, u64),
    pub counts: Counts,
    /// The last frame as a server-sent event, without its empty line.
    pub frame: Option<Arc<str>>,
    /// The last write of a visitor, or null.
    pub write: Value,
}

/// The ports, the nodes, the load, and the last frame.
pub struct State {
    first_port: u16,
    shared: Mutex<Shared>,
}

impl State {
    pub fn new(first_port: u16) -> Self {
        Self { first_port, shared: Mutex::new(Shared { load: LOADS[1], ..Shared::default() }) }
    }

    pub fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn address(&self, node: u64, port: Port) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.first_port + 100 * node as u16 + port as u16).into()
    }

    pub fn set_process(&self, node: u64, process: Process) {
        self.lock().nodes[node as usize - 1].0 = process;
    }

    pub fn set_isolated(&self, node: u64, is_isolated: bool) {
        self.lock().nodes[node as usize - 1].1 = is_isolated;
    }

    /// A member that a user has added is no process of the demo, and counts as running.
    pub fn process(&self, node: u64) -> Process {
        if NODES.contains(&node) {
            self.lock().nodes[node as usize - 1].0
        } else {
            Process::Running
        }
    }

    pub fn is_running(&self, node: u64) -> bool {
        self.process(node) == Process::Running
    }

    /// False for a number that is none of the demo's nodes.
    pub fn is_isolated(&self, node: u64) -> bool {
        NODES.contains(&node) && self.lock().nodes[node as usize - 1].1
    }

    /// The running nodes that are not isolated, or else all running nodes.
    pub fn reachable(&self) -> Vec<u64> {
        let nodes = self.lock().nodes;
        let with = |is_isolated| {
            let fits = |node: &u64| nodes[*node as usize - 1] == (Process::Running, is_isolated);
            NODES.filter(fits).collect::<Vec<_>>()
        };
        Some(with(false)).filter(|nodes| !nodes.is_empty()).unwrap_or_else(|| with(true))
    }

    pub fn writes_per_s(&self) -> u64 {
        let shared = self.lock();
        let has_isolated = shared.nodes.iter().any(|(_, is_isolated)| *is_isolated);
        match shared.load {
            ("light", _) if has_isolated => ISOLATED_WRITES_PER_S,
            (_, writes_per_s) => writes_per_s,
        }
    }

    /// The data of the event `demo`.
    pub fn json(&self) -> Value {
        let shared = self.lock();
        let nodes = NODES.zip(shared.nodes).map(|(node, (process, is_isolated))| {
            let process = match process {
                Process::Running => "running",
                Process::Paused => "paused",
                Process::Killed => "killed",
            };
            json!({"node": node, "process": process, "is_isolated": is_isolated})
        });
        let Counts { acknowledged, checked, lost } = shared.counts;
        let lessons = Lesson::all().iter().map(|lesson| [lesson.name, lesson.title]);
        json!({
            "nodes": nodes.collect::<Vec<_>>(),
            "loads": LOADS.map(|(name, _)| name),
            "load": shared.load.0,
            "acknowledged": acknowledged,
            "checked": checked,
            "lost": lost,
            "write": shared.write,
            "lessons": lessons.collect::<Vec<_>>(),
        })
    }
}
