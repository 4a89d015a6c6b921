//! The certificates that the ports use, and their replacement while the server runs.
//!
//! A job compares the files with the loaded ones every second. It loads them after SIGHUP, and when
//! they have changed and then stayed the same for one more comparison, because a file that is still
//! being written can look valid. If all of them are valid, new connections use them.
//! Otherwise the old certificates stay in use, and the log names the file and the reason.
//!
//! Existing connections keep the certificate that they began with.

use beachdb_base::Nanos;
use beachdb_base::limits::MAX_TLS_HANDSHAKES;
use beachdb_env::Disk;
use beachdb_env::os::wall_clock;
use beachdb_node::CertificateExpiry;
use beachdb_tls::Policy;
use beachdb_tls::{ClientTls, Clients, Identity, ServerTls, Session, TlsError, check_dates};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The time between two comparisons of the files.
const POLL_NS: u64 = 1_000_000_000;
const DAY_S: u64 = 86_400;
/// The log warns of a certificate that has fewer days left when it is read.
const WARN_DAYS: u64 = 14;

/// The certificate files and the TLS settings of both ports. `None` turns the TLS of a port off.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    pub client: Option<ClientPort>,
    pub peer: Option<PeerPort>,
    pub client_policy: Policy,
    pub peer_policy: Policy,
    pub peer_crl: Option<PathBuf>,
    /// Whether the certificate of a node that dials must name this node, or one of the members.
    pub checks_callers: bool,
    /// The certificates that the start creates.
    pub self_signed: Vec<Identity>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientPort {
    pub identity: Identity,
    /// The CA that must have signed the certificates of clients; none: clients need no certificate.
    pub client_ca: Option<PathBuf>,
    /// The revocation lists for these certificates.
    pub client_crl: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerPort {
    /// The node's certificate and key, for both dialed and accepted connections.
    pub identity: Identity,
    /// The CA that signs the certificates of nodes.
    pub ca: PathBuf,
    /// The name that every node's certificate must have. With `*`, a dialed node's
    /// certificate must have the dialed host instead.
    pub name: String,
}

/// TLS between nodes: each side sends a certificate of the same CA.
#[derive(Clone, Debug)]
pub struct PeerTls {
    server: ServerTls,
    client: ClientTls,
    checks_callers: bool,
}

impl PeerTls {
    /// Whether a caller's certificate must be checked against its address and the members' hosts.
    /// A certificate with the names of this node's own one needs no check, because members may
    /// share their names, or have none.
    pub(crate) fn doubts(&self, caller: &Session) -> bool {
        self.checks_callers && !caller.peer_is_named_like(&self.client)
    }

    pub(crate) const fn dialing(&self) -> &ClientTls {
        &self.client
    }

    /// For a connection that another node has opened.
    pub fn accept(&self) -> Result<Session, String> {
        self.server.accept().map_err(|e| e.to_string())
    }

    /// For a connection to the node at `endpoint`, `HOST:PORT`.
    pub(crate) fn connect_to(&self, endpoint: &str) -> Result<Session, String> {
        self.client.connect(endpoint).map_err(|e| e.to_string())
    }
}

/// The loaded certificates of both ports.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    pub client: Option<ServerTls>,
    pub peer: Option<PeerTls>,
}

impl Certificates {
    pub fn expiry(&self) -> CertificateExpiry {
        let client = self.client.as_ref().and_then(ServerTls::not_after_s);
        let peer = self.peer.as_ref().and_then(|tls| tls.server.not_after_s());
        CertificateExpiry { client, peer }
    }

    /// Logs the certificates that have expired or will expire soon. `now` counts from 1970.
    pub(crate) fn warn_of_expiry(&self, now: Duration) {
        for (level, line) in self.expiry_warnings(now) {
            log::log!(level, "{line}");
        }
    }

    pub(crate) fn expiry_warnings(&self, now: Duration) -> Vec<(log::Level, String)> {
        let mut warnings = Vec::new();
        for (port, not_after_s) in self.expiry().by_port() {
            let left_s = not_after_s.saturating_sub(now.as_secs());
            let days = left_s / DAY_S;
            let advice = format!("replace it and send SIGHUP port={port}");
            if left_s == 0 {
                warnings
                    .push((log::Level::Error, format!("tls: a certificate has expired, {advice}")));
            } else if days < WARN_DAYS {
                let warning = format!("tls: a certificate expires soon, {advice} days={days}");
                warnings.push((log::Level::Warn, warning));
            }
        }
        warnings
    }
}

impl TlsFiles {
    const fn is_on(&self) -> bool {
        self.client.is_some() || self.peer.is_some()
    }

    /// Checks that the node's own certificates are valid now.
    pub fn check_dates(&self, disk: &dyn Disk) -> Result<(), TlsError> {
        let client = self.client.iter().map(|port| &port.identity);
        let peer = self.peer.iter().map(|port| &port.identity).chain(&self.peer_policy.dials_as);
        client.chain(peer).try_for_each(|own| check_dates(disk, &own.cert, wall_clock()))
    }

    /// A hash of their contents.
    pub(crate) fn fingerprint(&self, disk: &dyn Disk) -> u64 {
        let client =
            self.client.iter().flat_map(|ClientPort { identity, client_ca, client_crl }| {
                [&identity.cert, &identity.key].into_iter().chain(client_ca).chain(client_crl)
            });
        let peer =
            self.peer.iter().flat_map(|port| [&port.identity.cert, &port.identity.key, &port.ca]);
        let dialing = self.peer_policy.dials_as.iter().flat_map(|own| [&own.cert, &own.key]);
        let all = client.chain(peer).chain(dialing).chain(&self.peer_crl);
        beachdb_tls::fingerprint(disk, all.map(PathBuf::as_path))
    }

    pub(crate) fn load(&self, disk: &dyn Disk) -> Result<Certificates, TlsError> {
        let client = |port: &ClientPort| {
            let crl = port.client_crl.as_deref();
            let clients = port.client_ca.as_deref().map(|ca| Clients { ca, crl, name: None });
            ServerTls::load(disk, &port.identity, clients, &self.client_policy)
                .map(|tls| tls.with_protocols(&["h2", "http/1.1"]))
        };
        let peer = |port: &PeerPort| -> Result<PeerTls, TlsError> {
            let policy = &Policy { refuses_1_2: true, ..self.peer_policy.clone() };
            let nodes =
                Clients { ca: &port.ca, crl: self.peer_crl.as_deref(), name: Some(&port.name) };
            let callers = if policy.trusts_all_nodes { None } else { Some(nodes) };
            Ok(PeerTls {
                server: ServerTls::load(disk, &port.identity, callers, policy)?,
                client: ClientTls::of_node(disk, &port.identity, nodes, policy)?,
                // A list of allowed names already tells members from applications.
                checks_callers: self.checks_callers && policy.names == Default::default(),
            })
        };
        Ok(Certificates {
            client: self.client.as_ref().map(client).transpose()?,
            peer: self.peer.as_ref().map(peer).transpose()?,
        })
    }
}

/// Counts as one unfinished client handshake until it is dropped.
#[derive(Debug)]
pub struct Place {
    _one_of: Arc<()>,
}

/// The result of a job that has read the files.
pub(crate) struct Reading {
    fingerprint: u64,
    /// `None` if the job has only compared the files.
    certificates: Option<Result<Certificates, TlsError>>,
    is_requested: bool,
}

/// The fingerprints of the files.
#[derive(Clone, Copy, Default)]
struct Fingerprints {
    /// Of the certificates in use.
    loaded: u64,
    /// At the last comparison.
    seen: u64,
    /// Of the files whose error is in the log. They are still tried again, because a certificate
    /// may become valid.
    refused: u64,
}

/// The certificates of the client port, its unfinished handshakes, and the jobs that reload all
/// certificates.
pub(crate) struct TlsConfig {
    files: TlsFiles,
    disk: Arc<dyn Disk>,
    /// Each [`Place`] holds a clone, so the reference count gives the number of handshakes.
    places: Arc<()>,
    /// The certificates of the client port. `Peers` holds those of the peer port.
    client: Option<ServerTls>,
    /// The number of jobs that read them.
    running_reads: usize,
    fingerprints: Fingerprints,
    poll_at: Option<Nanos>,
}

impl TlsConfig {
    pub(crate) const fn has_peer_tls(&self) -> bool {
        self.files.peer.is_some()
    }

    pub(crate) fn verifies_clients(&self) -> bool {
        self.files.client.as_ref().is_some_and(|port| port.client_ca.is_some())
    }

    /// Whether clients must use TLS.
    pub(crate) const fn is_on_for_clients(&self) -> bool {
        self.client.is_some()
    }

    /// With the certificates of the client port that were read from `files`. The files had the
    /// fingerprint `loaded` before that, and are reloaded whenever they change.
    pub fn new(
        files: TlsFiles,
        disk: Arc<dyn Disk>,
        client: Option<ServerTls>,
        loaded: u64,
    ) -> Self {
        let fingerprints = Fingerprints { loaded, ..Fingerprints::default() };
        let poll_at = files.is_on().then_some(Nanos::ZERO);
        Self {
            files,
            disk,
            places: Arc::default(),
            client,
            running_reads: 0,
            fingerprints,
            poll_at,
        }
    }

    /// When the files are compared next. A file system that hangs gets only one job.
    pub(crate) fn next_poll(&self) -> Option<Nanos> {
        self.poll_at.filter(|_| self.running_reads == 0)
    }

    /// Returns true once for each comparison that is due.
    pub(crate) fn take_due_poll(&mut self, now: Nanos) -> bool {
        let is_due = self.next_poll().is_some_and(|at| at <= now);
        if is_due {
            self.poll_at = Some(now.plus(POLL_NS));
        }
        is_due
    }

    /// Whether the limit on unfinished client handshakes is reached.
    pub fn is_full(&self) -> bool {
        Arc::strong_count(&self.places) > MAX_TLS_HANDSHAKES
    }

    /// Counts one more unfinished client handshake.
    pub(crate) fn place(&self) -> Place {
        Place { _one_of: Arc::clone(&self.places) }
    }

    /// Starts TLS for an accepted client connection. Returns `None` if the port does not use TLS.
    /// A node that refuses HTTP/2 `prefers_http1`, so that probes and scrapes choose that protocol.
    pub(crate) fn session(&self, prefers_http1: bool) -> Result<Option<Session>, String> {
        let session = match &self.client {
            None => return Ok(None),
            Some(tls) if prefers_http1 => tls.clone().with_protocols(&["http/1.1", "h2"]).accept(),
            Some(tls) => tls.accept(),
        };
        session.map(Some).map_err(|e| e.to_string())
    }

    /// Starts TLS on the HTTP port, which has its own limit on connections.
    pub(crate) fn accept_http(&self) -> Option<Session> {
        self.client.clone()?.with_protocols(&["http/1.1"]).accept().ok()
    }

    /// The job that reads the files again, if there are any. Unless this `is_requested`, the job
    /// loads only files that have changed.
    pub(crate) fn begin_read(
        &mut self,
        is_requested: bool,
    ) -> Option<impl FnOnce() -> Reading + use<>> {
        if !self.files.is_on() {
            return None;
        }

        self.running_reads += 1;
        let files = self.files.clone();
        let disk = Arc::clone(&self.disk);
        let Fingerprints { loaded, seen, .. } = self.fingerprints;
        Some(move || {
            let fingerprint = files.fingerprint(&*disk);
            let is_due = is_requested || fingerprint != loaded && fingerprint == seen;
            let certificates = is_due.then(|| {
                files.check_dates(&*disk)?;
                files.load(&*disk)
            });
            Reading { fingerprint, certificates, is_requested }
        })
    }

    /// Takes the result of that job. If all certificates are valid, it returns them, and the client
    /// port uses them from now on.
    pub(crate) fn finish_read(&mut self, reading: Reading) -> Option<Certificates> {
        let Reading { fingerprint, certificates, is_requested } = reading;
        self.running_reads -= 1;
        self.fingerprints.seen = fingerprint;
        let error = match certificates? {
            Ok(Certificates { client: Some(new), .. })
                if self.client.as_ref().is_some_and(|old| new.has_lost_a_list(old)) =>
            {
                "tls-client-crl no longer has the list of a CA in tls-client-ca, so all clients of \
                 this CA would be refused: add its list, or remove the CA"
                    .to_owned()
            }
            Ok(read) => {
                self.fingerprints = Fingerprints { loaded: fingerprint, ..Fingerprints::default() };
                self.client.clone_from(&read.client);
                log::info!("tls: certificates reloaded, new connections use them");
                return Some(read);
            }
            Err(e) => e.to_string(),
        };
        let refused = std::mem::replace(&mut self.fingerprints.refused, fingerprint);
        if is_requested || refused != fingerprint {
            log::error!(
                "tls: cannot reload the certificates, the old ones stay in use error={error:?}"
            );
        }
        None
    }
}
