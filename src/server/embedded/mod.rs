//! [`Server`]: a node inside another program.
//!
//! It shares its startup code and event loops with `beachd`. [`GuestSystem`] replaces `OsSystem`,
//! and [`Guest`] handles stops and failures, which `beachd` leaves to its process.

mod config;
mod guest;
mod system;

pub use config::ServerConfig;

use crate::audit::AuditFile;
use crate::config::{process, settings};
use crate::daemon::regions::Process;
use crate::daemon::system::System;
use crate::{Logging, Reloader, ServerError, daemon};
use beachdb_env::os::{OsClock, Thread};
use guest::{Guest, Progress};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use system::GuestSystem;

/// How long [`Server::temporary`] waits for its node. Only a hung disk needs so long.
const TEMPORARY_PATIENCE: Duration = Duration::from_secs(60);

/// A node that runs in threads of this process. Clients reach it over TCP, like any other node.
///
/// ```
/// use beachdb_client::Client;
/// use beachdb_server::Server;
///
/// let server = Server::temporary()?;
/// let mut client = Client::connect(&server.client_address().to_string())?;
/// client.put(b"beach", b"sand")?;
/// server.stop()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// The node leaves the process's signals, logger, umask, limits, and panic hook alone. It logs
/// through the crate `log`, and accounts outside your user and group cannot read its files. A fatal
/// error or a panic ends only the node, unless your program is built with `panic = "abort"`. Use
/// [`Server::wait_for_end`] to notice this.
///
/// The waiting methods block, and so does a drop, which [stops](Server::stop) the node.
pub struct Server {
    guest: Arc<Guest>,
    addresses: Addresses,
    /// `None` after the stop.
    thread: Option<Thread>,
}

#[derive(Clone, Copy, Debug)]
struct Addresses {
    client: SocketAddr,
    peer: SocketAddr,
    http: Option<SocketAddr>,
}

/// Why a [`Server`] does not serve.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EmbeddedError {
    /// The settings cannot be used. No data was changed.
    #[error("{0}")]
    Settings(String),
    /// The node could not start, or has ended with this error.
    #[error(transparent)]
    Failed(Arc<ServerError>),
    /// The node still runs, and may become ready later.
    #[error("the node is not ready after {0:?}; check that a majority of its cluster is running")]
    NotReady(Duration),
    /// The node has ended without an error, because all its regions have moved to other nodes.
    #[error("the node has ended, because all its regions have moved to other nodes")]
    Removed,
}

impl Server {
    /// Opens the ports and the data directory, and starts the node. It returns after the recovery
    /// of the directory, but does not wait for a leader.
    ///
    /// # Errors
    /// A setting is wrong, a port is in use, or the directory is locked or damaged. No thread,
    /// port, or lock remains.
    pub fn start(config: ServerConfig) -> Result<Self, EmbeddedError> {
        let (given, config, temporary_dir) = config.load()?;
        let guest = Arc::new(Guest::new(&config.data_dir()));
        let logging = Logging::unused(Arc::new(OsClock::new()));
        let reloader = Reloader::new(given, config, logging, guest.disk.clone());
        crate::check_start(&*guest.disk, reloader.config())
            .map_err(|why| EmbeddedError::Settings(why.to_string()))?;

        let own = Arc::clone(&guest);
        let work = move || {
            serve(&own, reloader);
            drop(temporary_dir);
            own.report(|progress| progress.has_ended = true);
        };
        let thread = Thread::start("beachd".to_owned(), work)
            .map_err(|error| EmbeddedError::Failed(Arc::new(error.into())))?;

        let progress = guest.wait(Duration::MAX, |it| it.addresses.is_some() || it.has_ended);
        let Some(addresses) = progress.addresses else {
            thread.join();
            return Err(end_of(progress));
        };
        Ok(Self { guest, addresses, thread: Some(thread) })
    }

    /// Starts a [temporary](ServerConfig::temporary) node, and waits until it is ready.
    pub fn temporary() -> Result<Self, EmbeddedError> {
        let server = Self::start(ServerConfig::temporary())?;
        server.wait_until_ready(TEMPORARY_PATIENCE)?;
        Ok(server)
    }

    /// The first address for clients, with the port that the system has picked for port 0.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.addresses.client
    }

    /// The first address for other nodes.
    #[must_use]
    pub const fn peer_address(&self) -> SocketAddr {
        self.addresses.peer
    }

    /// The first address of the live page and the metrics; `None` if that port is off.
    #[must_use]
    pub const fn http_address(&self) -> Option<SocketAddr> {
        self.addresses.http
    }

    /// Waits until the node has become ready for the first time, which needs a leader.
    ///
    /// # Errors
    /// The time has passed, or the node has ended.
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<(), EmbeddedError> {
        let progress = self.guest.wait(timeout, |it| it.was_ready || it.is_over());
        match progress {
            _ if progress.is_over() => Err(end_of(progress)),
            Progress { was_ready: true, .. } => Ok(()),
            _ => Err(EmbeddedError::NotReady(timeout)),
        }
    }

    /// Waits until the node ends by itself, and returns why. It returns `None` if the node still
    /// runs after `timeout`, which may be [`Duration::ZERO`] or [`Duration::MAX`]. Like
    /// `beachd`, a node keeps running after its removal from the cluster, or without its directory.
    #[must_use]
    pub fn wait_for_end(&self, timeout: Duration) -> Option<EmbeddedError> {
        let progress = self.guest.wait(timeout, Progress::is_over);
        progress.is_over().then(|| end_of(progress))
    }

    /// Stops the node as SIGTERM stops `beachd`: it answers the accepted requests, and a leader
    /// hands over. Afterwards, no thread, port, or lock of the node remains.
    ///
    /// The setting `drain-timeout` limits the wait for clients and other nodes. The wait for the
    /// disk and for name lookups has no limit. The directory stays locked while a job can write.
    ///
    /// # Errors
    /// The drain took too long, or the node had failed before. It has stopped in any case.
    pub fn stop(mut self) -> Result<(), EmbeddedError> {
        self.stop_and_wait();
        let failure = self.guest.wait(Duration::ZERO, |_| true).failure;
        failure.map_or(Ok(()), |error| Err(EmbeddedError::Failed(error)))
    }

    fn stop_and_wait(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.guest.stop();
            thread.join();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop_and_wait();
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

fn end_of(progress: Progress) -> EmbeddedError {
    progress.failure.map_or(EmbeddedError::Removed, EmbeddedError::Failed)
}

/// Runs the first region in this thread, and returns when nothing of the node remains.
fn serve(guest: &Arc<Guest>, reloader: Reloader) {
    process::block_signals_of_failed_writes();
    let mut started = None;
    // It is dropped last, because the loops of all regions write to it.
    let mut audit_file = None;
    guest.run(|| {
        let system = GuestSystem::new(guest, reloader.config().get(&settings::IO_URING))?;
        let is_stopping = Arc::clone(&guest.is_stopping);
        audit_file = AuditFile::start(reloader.config())?;
        let audit = audit_file.as_ref().map(AuditFile::queue);
        let process =
            Process { is_stopping, audit, ..Process::new(system.descriptor_limit(), &reloader) };
        let (regions, first) = daemon::start(system, process, reloader, None)?;
        let regions = started.insert(regions);

        let bound = &regions.first_ports;
        let http = bound.http.first().copied();
        let addresses = Addresses { client: bound.first_for_clients(), peer: bound.peer[0], http };
        guest.report(|progress| progress.addresses = Some(addresses));

        first.map_or(Ok(()), |first| first.run())?;
        // If the first region has only moved to another node, the other regions keep running.
        if regions.is_stopping() || regions.count() == 0 {
            guest.stop();
        }
        Ok(())
    });

    guest.wait(Duration::MAX, |progress| progress.is_asked_to_stop);
    guest.finish();
    if let Some(error) = started.and_then(|regions| regions.take_failure()) {
        guest.fail(error);
    }
}
