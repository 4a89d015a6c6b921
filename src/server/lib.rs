//! L5: the daemon: sockets, settings, signals, and the loops that each drive a
//! [`node`](beachdb_node).
//!
//! | Module | Content |
//! |---|---|
//! | `daemon` | The start and the end of the process, with one loop for each region |
//! | `event_loop` | The mio loop: turns, fairness, limits, timers, signals |
//! | `clients` | A client [`connection`], the transports of etcd's API, logins, request records |
//! | `peers` | The links to the other nodes, and the messages on them |
//! | `offline` | The commands [`health`], [`recover`], [`rejoin`], and [`restore`]; [`etcd_dir`] |
//! | `settings` | The [`config`], [`etcd_flags`], and the reload after SIGHUP |
//! | `observation` | The log, [`metrics`], the HTTP port, and the flight recorder |
//! | `net` | Listeners, sockets, [`tls_config`], and HTTP/1.1 framing |
//!
//! Architecture invariant: only this crate uses mio, and only this crate and the crate `client` use
//! sockets. This crate decides nothing about data. It refuses a request only if the bytes are
//! invalid, or if one of its own limits is reached.

mod clients;
mod daemon;
mod event_loop;
mod net;
mod observation;
mod offline;
mod peers;
mod settings;

pub use clients::connection;
pub use daemon::process::{end_by_signals, keep_files_from_others};
pub use net::tls_config;
pub use observation::http::{Pages, http_answer};
pub use observation::logging::Logging;
pub use observation::metrics;
pub use offline::{etcd_dir, health, recover, rejoin, restore};
pub use settings::config::{Cli, Config, ConfigError};
pub use settings::reload::Reloader;
pub use settings::{config, etcd_flags};

use beachdb_base::RegionId;
use beachdb_base::limits::MAX_FROZEN_MEMTABLES;
use beachdb_base::units::show_bytes;
use beachdb_env::os::{self, LaneLimit};
use beachdb_env::{Lane, memory_limit};
use beachdb_node::{FatalError, Home, HomeError, Logins, OpenError, RestoreError};
use beachdb_tls::TlsError;
use daemon::last_look::LastLook;
use daemon::process;
use daemon::region_loop::{Advertised, Place, Process, Unopened};
use daemon::regions::Regions;
use restore::RestoreArgs;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::flag;
use signal_hook_mio::v1_0::Signals;
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The longest time that the loop waits for stderr to take the log, and for stdout to take a line.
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
    /// TLS cannot be used with the given certificates.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The checkpoint could not be restored.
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
    /// The directory of a region cannot be read or cleared.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// A configured port is too high or too low for a region.
    #[error(
        "the port of region {region}, derived from {address}, is out of range; choose other ports"
    )]
    NoPort {
        /// The region.
        region: RegionId,
        /// The configured address.
        address: SocketAddr,
    },
    /// The loop of a further region has ended with an error.
    #[error("region {region}: {error}")]
    Region {
        /// The region.
        region: RegionId,
        /// Why.
        error: Box<Self>,
    },
    /// A running node has ended with an error.
    #[error("{error}; {advice}")]
    Ended {
        /// Why.
        error: Box<Self>,
        /// What the error means for the data, and what to do next.
        advice: String,
    },
}

/// The advice that follows the error of a running node.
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
/// Ports are opened before the data directory is touched, and the `ready` line is printed on stdout
/// when the node takes requests. With `restore`, the data directory is first created from a
/// checkpoint.
///
/// The process must end afterwards: helper threads may still be at work, and the data directory
/// stays locked.
pub fn run(reloader: Reloader, restore: Option<&RestoreArgs>) -> Result<(), ServerError> {
    let result = serve(reloader, restore);
    // The thread that writes the last lines ends with the process.
    log::logger().flush();
    result
}

fn serve(reloader: Reloader, restore: Option<&RestoreArgs>) -> Result<(), ServerError> {
    // 1. Until the node serves, SIGTERM and SIGINT end the process at once. They need a handler for
    //    that, because the first process of a container would ignore them.
    let is_starting = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        // An unfinished restore must not exit with success.
        let exit_code = if restore.is_some() { 128 + signal } else { 0 };
        flag::register_conditional_shutdown(signal, exit_code, Arc::clone(&is_starting))?;
    }
    // SIGHUP and SIGUSR1 must not end the recovery. They wait for the first turn.
    let signals = Signals::new([SIGHUP, SIGUSR1])?;
    let config = &reloader.config().clone();
    let disk = reloader.disk();
    let process = Process {
        descriptors: process::raise_descriptor_limit(),
        on_terminal: io::stdin().is_terminal(),
        compactions: LaneLimit::new(Lane::Compact, os::cores() / 2),
        lacks_ready_line: AtomicBool::new(false),
    };
    // 2. Bind the ports before the data directory is touched, so that a port in use fails fast.
    let first = Unopened::bind(&process, &reloader, &config.addresses(), signals)?;
    let bound = first.ports.addresses()?;
    let advertised = Advertised {
        client: advertised(config.advertise.as_ref(), bound.listen[0]),
        peer: advertised(config.advertise_peer.as_ref(), bound.peer[0]),
    };
    first.certificates.warn_of_expiry(os::wall_clock());
    warn_of_little_memory(config, memory_limit(&*disk));
    warn_of_open_ports(config);
    // 3. A restore needs the advertised addresses, because it writes the new membership.
    if let Some(args) = restore {
        restore::before_start(args, config, &advertised, Arc::clone(&disk))?;
    }

    // 4. Start a thread for each further region. The first region runs in this thread.
    let dir = config.get(&config::settings::DATA_DIR);
    // `Node::open` reports what is wrong with any other directory.
    let has_first = !matches!(Home::read(&*disk, &dir), Ok(Home::Removed));
    process.lacks_ready_line.store(!has_first, Ordering::SeqCst);
    let regions = Regions::new(process, bound, advertised.clone(), has_first)?;
    let started = || is_starting.store(false, Ordering::SeqCst);
    let first = has_first.then_some(first);
    regions.start(&beachdb_node::hosted(&*disk, &dir)?, &reloader)?;
    if let Some(first) = first {
        let cluster_id = config.get(&config::settings::CLUSTER_ID);
        let formation = config.formation.clone();
        let place = Place { further: None, dir, cluster_id, advertised, formation };
        first.run(&regions, place, reloader, started)?;
    } else {
        log::info!("regions: the first region of this node was moved away, its ports stay closed");
        beachdb_node::clear_removed(&*disk, &dir)?;
        etcd_dir::guard(&*disk, &dir);
        started();
    }
    // 5. Wait until the other regions have drained too.
    regions.wait(config.get(&config::settings::DRAIN_TIMEOUT))
}

fn warn_of_open_ports(config: &Config) {
    let auth = config.get(&config::settings::AUTH);
    if auth == Logins::Off {
        log::warn!(
            "start: authentication is off on this node regardless of the cluster's setting, every client has full access auth=off"
        );
    }
    let addresses = config.addresses();
    let open = config::exposure::open_ports(auth, &config.tls, &addresses);
    for (port, at, what) in open {
        log::warn!(
            "start: a port accepts connections without authentication, because of --insecure port={port} at={at} what_helps={what:?}"
        );
    }
    if let Some(at) = addresses.http.into_iter().find(|at| config::exposure::is_away(*at)) {
        log::info!(
            "start: the HTTP port has no authentication, its pages are read-only and contain no keys or values port=http at={at}"
        );
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The configured address, or else the listen address. The result is empty if the node listens on
/// every address, or if its port is not chosen yet.
fn advertised(given: Option<&String>, listen: SocketAddr) -> String {
    match given {
        Some(given) => given.clone(),
        None if listen.ip().is_unspecified() || listen.port() == 0 => String::new(),
        None => listen.to_string(),
    }
}

/// Warns if the settings allow more memory than is available, because the node may then be killed.
fn warn_of_little_memory(config: &Config, memory: Option<u64>) {
    let written = config.get(&config::settings::MEMTABLE_SIZE) * (1 + MAX_FROZEN_MEMTABLES as u64);
    let wanted = written
        + config.get(&config::settings::CACHE)
        + config.get(&config::settings::REQUEST_MEMORY);
    if let Some(memory) = memory.filter(|bytes| *bytes < wanted) {
        log::warn!(
            "start: the settings allow more memory than is available, lower --memtable-size, --cache, or --request-memory memory={} \
             memtables={} cache={} requests={}",
            show_bytes(memory),
            show_bytes(written),
            show_bytes(config.get(&config::settings::CACHE)),
            show_bytes(config.get(&config::settings::REQUEST_MEMORY))
        );
    }
}

/// The configured number of connections, or fewer if the descriptors do not suffice for them, the
/// log segments, and the sstables. Regions share the descriptors.
fn connections_within(wanted: usize, descriptors: u64, regions: usize) -> usize {
    let descriptors = descriptors / regions.max(1) as u64;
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

/// The number of sstables that a region may keep open. They get all descriptors that its
/// connections cannot need.
fn open_tables_within(connections: usize, descriptors: u64, regions: usize) -> usize {
    let descriptors = descriptors / regions.max(1) as u64;
    let spare = descriptors.saturating_sub(config::RESERVED_DESCRIPTORS + connections as u64);
    beachdb_base::limits::MAX_OPEN_TABLES
        .saturating_add(usize::try_from(spare).unwrap_or(usize::MAX))
}

/// Prints a line on stdout. The node keeps serving if stdout is closed or blocked. In the latter
/// case, a thread waits for it.
fn print_line(line: String) {
    let print = move || {
        // A reader of this line may look at the log next. The flush is in this thread, because one
        // blocked terminal may serve both streams.
        log::logger().flush();
        let mut out = io::stdout().lock();
        if let Err(e) = writeln!(out, "{line}").and_then(|()| out.flush()) {
            log::warn!("start: cannot write to stdout line={line:?} error={:?}", e.to_string());
        }
    };
    os::within(STDOUT_PATIENCE, print);
}
