//! BeachDB's server. To run a node inside a program or a test, start with [`Server`].
//!
//! This crate is layer L5: sockets, settings, signals, and the loops that each drive a
//! [`node`](beachdb_node).
//!
//! | Module | Content |
//! |---|---|
//! | `daemon` | The start and the end of the process, with one loop for each region |
//! | `embedded` | [`Server`]: the same loops inside another program |
//! | `event_loop` | The loop: turns, fairness, limits, timers, signals |
//! | `clients` | A client `connection`, logins, request records |
//! | `peers` | The links to the other nodes, and the messages on them |
//! | `commands` | The command line, and the commands `health`, `recover`, `rejoin`, and `restore` |
//! | `etcd_dir` | Keeps `beachd` and etcd out of each other's data directories |
//! | `config` | The `settings`, their translation from `etcd_flags`, and the reload after SIGHUP |
//! | `http` | The HTTP port: probes, metrics, and the live page |
//! | `observation` | The log, `metrics`, and the flight recorder |
//! | `audit` | The audit file: deletes, administrative actions, logins, and refusals |
//! | `net` | The real network on mio, listeners, and `tls_config` |
//! | `stepping` | Lets the simulator run the server on its own system |
//!
//! Architecture invariant: only this crate uses mio, and only this crate and the crate `client` use
//! sockets. This crate decides nothing about data. It refuses a request only if the bytes are
//! invalid, or if one of its own limits is reached.

mod audit;
mod clients;
mod commands;
#[doc(hidden)]
pub mod config;
mod daemon;
mod embedded;
#[doc(hidden)]
pub mod etcd_dir;
mod event_loop;
mod http;
mod jobs;
mod net;
mod observation;
mod peers;
mod stepping;
#[doc(hidden)]
pub mod testing;

pub use embedded::{EmbeddedError, Server, ServerConfig};

// These serve `beachd`, the simulator, and the fuzzers. They may change in any release.
#[doc(hidden)]
pub use {
    clients::connection,
    commands::cli::{Cli, Command, DemoArgs},
    commands::next_steps::further_region,
    commands::pod::PodNode,
    commands::{export, health, recover, rejoin, restore},
    config::etcd_flags,
    config::process::{end_by_signals, fit_allocator, keep_files_from_others, keep_modes_of},
    config::reload::Reloader,
    config::start_plan::check_start,
    config::{Config, ConfigError},
    daemon::regions::FurtherRegion,
    daemon::run,
    daemon::system::{SIGNAL_TOKEN, System},
    event_loop::{End, Service},
    http::Pages,
    observation::logging::Logging,
    observation::metrics,
    stepping::{Daemon, read_settings},
    testing::http_answer,
};

use beachdb_base::RegionId;
use beachdb_node::{FatalError, HomeError, OpenError, RestoreError};
use beachdb_tls::TlsError;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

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
    /// The audit file cannot be opened.
    #[error("cannot open the audit file {name}: {source}; correct the setting audit-log")]
    AuditLog {
        /// The value of the setting.
        name: String,
        /// The operating system's reason.
        source: io::Error,
    },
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

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
