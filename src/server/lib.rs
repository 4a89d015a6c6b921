//! L5: the daemon: sockets, settings, signals, and the one loop that drives the [`node`](beachdb_node).
//!
//! | module | what |
//! |---|---|
//! | [`config`] | flags, environment, file |
//! | `event_loop` | the mio loop: turns, fairness, bounds, timers, signals |
//! | [`connection`] | one client connection as a state machine without a socket |
//! | `link`, `transport` | a connection with its socket, with or without TLS |
//! | `socket_batch` | one system call for the reads or writes of many sockets |
//! | [`tls_config`] | certificates, and their reload |
//! | `output`, `in_flight` | its unsent replies and unanswered requests |
//! | `peers` | connections with the other nodes, and the messages on them |
//! | `peer_link` | one connection between nodes as a state machine without a socket |
//! | `http` | `/healthz /readyz /status /metrics` |
//! | `reload`, `logging` | what SIGHUP changes; the log and its filter |
//! | `request_records` | one record of each answered request: slow log, EXPLAIN, MONITOR |
//! | `caller`, `refused_clients` | the user and the traffic of each connection; refused logins by user and cause |
//! | `counters` | what the loop counts |
//! | [`metrics`] | `/metrics`: the table of all metrics, and its encoder |
//! | `service` | what the loop asks of the node |
//! | `recorder` | the flight recorder's files, and what the loop adds to it |
//! | [`health`] | the command `beachd health` |
//! | [`recover`] | the command `beachd recover` |
//! | [`rejoin`] | the command `beachd rejoin` |
//! | [`restore`] | the commands `beachd restore` and `beachd verify` |
//!
//! Architecture invariant: this is the only crate that uses mio, and with `client` the only one that
//! knows sockets. It decides nothing about data: whatever it answers by itself, it answers because the bytes were no
//! request, or because a bound of its own was reached.

mod accept;
mod caller;
pub mod config;
pub mod connection;
mod counters;
mod etcd;
mod event_loop;
pub mod health;
mod http;
mod in_flight;
mod last_look;
mod link;
mod logging;
pub mod metrics;
mod output;
mod peer_link;
mod peers;
mod process;
mod recorder;
pub mod recover;
mod refused_clients;
pub mod rejoin;
mod reload;
mod request_records;
pub mod restore;
mod service;
mod socket_batch;
pub mod tls_config;
mod transport;

pub use config::{Cli, Config, ConfigError};
pub use http::{Pages, http_answer};
pub use logging::Logging;
pub use process::{end_by_signals, keep_files_from_others};
pub use reload::Reloader;

use beachdb_base::limits::{LEASE_DRIFT_PPM, MAX_FROZEN_MEMTABLES, MAX_GROUP_BYTES, RequestMemory};
use beachdb_base::units::show_bytes;
use beachdb_base::{ClusterUid, NodeId};
use beachdb_env::os;
use beachdb_env::{Env, Lane, Random, memory_limit};
use beachdb_node::{
    Bootstrap, EngineMachine, FatalError, Logins, Node, NodeConfig, OpenError, RestoreError,
};
use beachdb_raft_log::RaftLog;
use beachdb_tls::TlsError;
use config::{Formation, settings};
use connection::Timeouts;
use event_loop::{Addresses, Driven, EventLoop, LoopConfig, Ports};
use last_look::LastLook;
use mio::{Poll, Token, Waker};
use peers::{Me, Peers};
use recorder::{Dumper, Recorder};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::flag;
use signal_hook_mio::v1_0::Signals;
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tls_config::TlsConfig;

/// The loop waits for so long at most until stderr has taken the log, and stdout a line.
const STDOUT_PATIENCE: Duration = Duration::from_millis(100);

/// Why the daemon ended, other than by a clean drain. Exit code 1.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A port is in use, or not ours to open.
    #[error("cannot listen on the {what}, {address}: {source}")]
    Bind {
        /// Which port.
        what: &'static str,
        /// Its address.
        address: SocketAddr,
        /// The operating system's reason.
        source: io::Error,
    },
    /// The loop's own descriptors failed.
    #[error("event loop: {0}")]
    Loop(#[from] io::Error),
    /// There is no TLS with the certificates that were given.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// No data directory was made of the checkpoint.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The node cannot promise durability any longer.
    #[error("fatal: {0}")]
    Fatal(FatalError),
    /// The drain did not finish in time.
    #[error("the drain did not finish within {0:?}")]
    DrainTimeout(Duration),
    /// A second signal came during the drain.
    #[error("received a second signal, and stopped without finishing the drain")]
    Impatient,
    /// A node that had served ended like this; what that means for its data, and what to do.
    #[error("{error}; {advice}")]
    Ended {
        /// Why.
        error: Box<Self>,
        /// For people.
        advice: String,
    },
}

/// What comes after such an end of a node.
fn what_to_do(error: &ServerError, look: LastLook) -> String {
    let fatal = if let ServerError::Fatal(fatal) = error { Some(fatal) } else { None };
    if fatal.is_some_and(FatalError::is_lost_data_dir) {
        return "a node that starts on an empty directory has no data: put the original directory back first, or restore a checkpoint. A \
            member of a cluster can also return as a new member (beachctl doctor)"
            .to_owned();
    }
    if fatal.is_some_and(FatalError::is_disagreement) {
        return "the nodes disagree about which entries are committed, and a restart does not help. The disks of several nodes were wiped \
            or restored to an earlier state, or two processes run on copies of one directory. Each node may have the only copy of some \
            writes: erase nothing, and do not run beachd rejoin. Stop all nodes, and copy their data directories first. beachd recover \
            --force-new-cluster </dev/null shows what each node has, and changes nothing"
            .to_owned();
    }
    look.words()
}

/// Runs the daemon until it is stopped. `Ok` after a clean drain.
///
/// Ports are opened before the data directory is touched, and the `ready` line is printed on stdout when the node
/// takes requests. `checkpoint`: what a new data directory is made of first.
///
/// The process must end afterwards: helper threads may still be at work, and the data directory stays locked.
pub fn run(reloader: Reloader, checkpoint: Option<&Path>) -> Result<(), ServerError> {
    let result = serve(reloader, checkpoint);
    // The thread that writes the last lines ends with the process.
    log::logger().flush();
    result
}

fn serve(reloader: Reloader, checkpoint: Option<&Path>) -> Result<(), ServerError> {
    // First of all, who stops a node that has not begun to serve need not wait. Without a handler these do nothing to the first process of a
    // container.
    let is_starting = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        // A new data directory that was not finished is no success.
        let exit_code = if checkpoint.is_some() { 128 + signal } else { 0 };
        flag::register_conditional_shutdown(signal, exit_code, Arc::clone(&is_starting))?;
    }
    // What is asked for while the node recovers must not end it.
    let signals = Signals::new([SIGHUP, SIGUSR1])?;
    let on_terminal = io::stdin().is_terminal();
    let config = &reloader.config().clone();
    let descriptors = process::raise_descriptor_limit();
    let max_connections = connections_within(config.get(&settings::MAX_CONNECTIONS), descriptors);
    let poll = Poll::new()?;
    let at = Addresses { listen: config.listen, peer: config.peer_listen, http: config.http };
    let ports = Ports::bind(&poll, at)?;
    let advertised = Advertised {
        client: advertised(config.advertise.as_ref(), ports.listener.local_addr()?),
        peer: advertised(config.advertise_peer.as_ref(), ports.peer.local_addr()?),
    };
    let waker = Waker::new(poll.registry(), Token(event_loop::WAKE))?;
    let wake = Arc::new(move || {
        if let Err(e) = waker.wake() {
            // The loop would sleep forever beside finished work. Abort instead, so that the failure is visible.
            eprintln!("beachd: cannot wake the event loop: {e}");
            std::process::abort();
        }
    });
    let env = Env { disk: reloader.disk(), ..os::env_with_wake(wake) };
    // The thread for SIGHUP is there from now on: if none could be had then, that would end a healthy process.
    env.jobs.submit(Lane::Settings, Box::new(|| Box::new(())));
    env.jobs.wait(Duration::MAX);
    env.jobs.poll(&mut Vec::new());
    let certificates = config.tls.load(&*env.disk)?;
    certificates.warn_of_expiry(os::wall_clock());
    warn_of_little_memory(config, memory_limit(&*env.disk));
    let auth = config.get(&settings::AUTH);
    if auth == Logins::Off {
        log::warn!(
            "start: authentication is off on this node regardless of the cluster's setting, every client has full access auth=off"
        );
    }
    let open = config::exposure::open_ports(auth, &config.tls, config.listen, config.peer_listen);
    for (port, at, what) in open {
        log::warn!(
            "start: a port accepts connections without authentication, because of --insecure port={port} at={at} what_helps={what:?}"
        );
    }
    if let Some(at) = config.http.filter(|at| config::exposure::is_away(*at)) {
        log::info!(
            "start: the HTTP port has no authentication, its pages are read-only and contain no keys or values port=http at={at}"
        );
    }
    if let Some(checkpoint) = checkpoint {
        restore::before_start(checkpoint, config, &advertised, Arc::clone(&env.disk))?;
    }
    let mut node = open_node(config, &advertised, &env)?;
    let last_look = LastLook::prepare(&*env.disk, &config.get(&settings::DATA_DIR));
    node.set_settings(reloader.shown());
    node.set_certificates(certificates.expiry());
    let me = Me {
        replica: node.replica(),
        cluster_uid: node.cluster(),
        cluster: config.get(&settings::CLUSTER_ID),
        peer_address: advertised.peer,
        client_address: advertised.client,
        features: node.config().features(),
    };
    let random = Box::new(os::OsRandom::new());
    let registry = poll.registry().try_clone()?;
    let mut peers = Peers::new(me, ports.peer, registry, Arc::clone(&env.jobs), random);
    peers.set_tls(certificates.peer);
    if let Formation::Together(members) = &config.formation {
        peers.set_list(members.clone());
    }
    let nanos = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
    let settings = LoopConfig {
        max_connections,
        memory: RequestMemory::of(config.get(&settings::REQUEST_MEMORY)),
        timeouts: Timeouts::of(config),
        drain_timeout: nanos(config.get(&settings::DRAIN_TIMEOUT)),
        on_terminal,
        node_id: config.get(&settings::NODE_ID),
        slow_log: nanos(config.get(&settings::SLOW_LOG)),
        data_dir: config.get(&settings::DATA_DIR).display().to_string(),
        tls: TlsConfig::new(config.tls.clone(), Arc::clone(&env.disk), certificates.client),
        io_uring: config.get(&settings::IO_URING),
    };
    signals.add_signal(SIGTERM)?;
    signals.add_signal(SIGINT)?;
    is_starting.store(false, Ordering::SeqCst);
    let sockets = (ports.listener, ports.http);
    let dumper = Dumper {
        replica: node.replica(),
        dir: config.get(&settings::DATA_DIR),
        events: node.trace().reader(),
        clock: Arc::clone(&env.clock),
    };
    recorder::write_on_panic(dumper.clone());
    let recorder = Recorder::new(dumper, nanos(config.get(&settings::P99_BOUND)));
    let driven = Driven { service: node, peers, reloader: Some(reloader), recorder };
    let mut event_loop =
        EventLoop::new(poll, sockets, signals, env.clock, env.jobs, driven, settings)?;
    #[cfg(target_os = "linux")]
    os::take_turns(true);
    let result = event_loop.run();
    // Dropping it would wait for the helper threads: for a compaction of minutes whose result is no longer needed, or for a thread
    // that is stuck in the kernel or in a resolver. The end of the process ends them, and harms the data no more than a kill.
    std::mem::forget(event_loop);
    result.map_err(|error| {
        let advice = what_to_do(&error, last_look);
        ServerError::Ended { error: Box::new(error), advice }
    })
}

/// The address at which other nodes reach this one; empty if it is unknown.
struct Advertised {
    client: String,
    peer: String,
}

/// What was given, or where it listens; nothing if that is every address of the machine, or a port yet to be picked.
fn advertised(given: Option<&String>, listen: SocketAddr) -> String {
    match given {
        Some(given) => given.clone(),
        None if listen.ip().is_unspecified() || listen.port() == 0 => String::new(),
        None => listen.to_string(),
    }
}

/// Opens the data directory, or makes a new one.
fn open_node(
    config: &Config,
    advertised: &Advertised,
    env: &Env,
) -> Result<Node<RaftLog, EngineMachine>, OpenError> {
    let incarnation = os::OsRandom::new().next_u64();
    let (dir, cluster) = (config.get(&settings::DATA_DIR), config.get(&settings::CLUSTER_ID));
    let mut node =
        NodeConfig::new(dir, cluster, NodeId(config.get(&settings::NODE_ID)), incarnation);
    node.new_cluster = ClusterUid::drawn(os::OsRandom::new().next_u64());
    node.compression = config.get(&settings::COMPRESSION);
    node.logins = config.get(&settings::AUTH);
    node.boot_id = os::boot_id();
    node.memtable_bytes =
        usize::try_from(config.get(&settings::MEMTABLE_SIZE)).unwrap_or(usize::MAX);
    node.request_memory = RequestMemory::of(config.get(&settings::REQUEST_MEMORY));
    node.segment_bytes = config.get(&settings::SEGMENT_SIZE);
    // What a restart may need: one segment, or the largest group and the table it becomes, and one memtable.
    let segment_bytes = config.get(&settings::SEGMENT_SIZE).max(2 * MAX_GROUP_BYTES as u64);
    node.reserve_bytes = segment_bytes + config.get(&settings::MEMTABLE_SIZE);
    let tuning = event_loop::tuning(config);
    node.snapshot_rate = tuning.snapshot_rate;
    node.idle_timeout_ms = tuning.idle_timeout_ms;
    node.cache_bytes = tuning.cache_bytes;
    node.history_ns = tuning.history_ns;
    node.peer_address.clone_from(&advertised.peer);
    node.client_address.clone_from(&advertised.client);
    node.bootstrap = match &config.formation {
        Formation::Alone => Bootstrap::Alone,
        Formation::Together(members) => Bootstrap::Initial(members.clone()),
        Formation::Join => Bootstrap::Join,
    };
    let nanos = |d: std::time::Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
    node.raft.heartbeat_ns = nanos(config.get(&settings::HEARTBEAT));
    node.raft.election_timeout_ns = nanos(config.get(&settings::ELECTION_TIMEOUT));
    node.raft.lease_drift_ppm = config.get(&settings::LEASE_READS).then_some(LEASE_DRIFT_PPM);
    Node::open(node, env.clone())
}

/// Says so when the settings let the node take more memory than there is: it may be killed then.
fn warn_of_little_memory(config: &Config, memory: Option<u64>) {
    let written = config.get(&settings::MEMTABLE_SIZE) * (1 + MAX_FROZEN_MEMTABLES as u64);
    let wanted = written + config.get(&settings::CACHE) + config.get(&settings::REQUEST_MEMORY);
    if let Some(memory) = memory.filter(|bytes| *bytes < wanted) {
        log::warn!(
            "start: the settings allow more memory than is available, lower --memtable-size, --cache, or --request-memory memory={} \
             memtables={} cache={} requests={}",
            show_bytes(memory),
            show_bytes(written),
            show_bytes(config.get(&settings::CACHE)),
            show_bytes(config.get(&settings::REQUEST_MEMORY))
        );
    }
}

/// As many connections as asked for, or as the descriptors allow beside log segments and tables.
fn connections_within(wanted: usize, descriptors: u64) -> usize {
    let reserved = config::RESERVED_DESCRIPTORS.min(descriptors / 4);
    let room = usize::try_from(descriptors - reserved).unwrap_or(usize::MAX).max(1);
    if room < wanted {
        log::warn!(
            "start: the limit of open files is too low for --max-connections, raise `ulimit -n` or lower --max-connections \
             files={descriptors} room_for={room} wanted={wanted}"
        );
    }
    room.min(wanted)
}

/// A line on stdout. One that is closed is no reason to stop serving, nor one that takes nothing: then a thread waits for it.
fn print_line(line: String) {
    let print = move || {
        // Who waits for this line may look into the log then. The same terminal may take neither.
        log::logger().flush();
        let mut out = io::stdout().lock();
        if let Err(e) = writeln!(out, "{line}").and_then(|()| out.flush()) {
            log::warn!("start: cannot write to stdout line={line:?} error={:?}", e.to_string());
        }
    };
    os::within(STDOUT_PATIENCE, print);
}
