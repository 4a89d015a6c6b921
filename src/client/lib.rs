//! The client library of BeachDB. [`Client`] blocks. With the cargo feature `tokio`, the module
//! `aio` has an async client.
//!
//! ```
//! use beachdb_client::{Client, Expect};
//!
//! # let server = beachdb_server::Server::temporary()?;
//! # let endpoint = &server.client_address().to_string();
//! let mut client = Client::connect(endpoint)?; // such as "127.0.0.1:7400"
//! client.put(b"beach", b"sand")?; // durable when this returns Ok
//! let found = client.get(b"beach")?.expect("just written");
//! assert_eq!(found.value, "sand");
//!
//! // This fails if another client has changed the key since the read.
//! client.put_if(b"beach", b"pebbles", Expect::Seq(found.seq))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Your tests can get a node from `Server::temporary()` in the crate `beachdb-server`.
//!
//! # Tasks
//!
//! | Task | Start at |
//! |---|---|
//! | Connect to several nodes, with TLS or a login | [`ClientOptions`], [`ClientTls`], [`Login`] |
//! | Read keys | [`Client::get`], [`Client::multi_get`], [`Client::scan`] |
//! | Write keys | [`Client::put`], [`Client::delete`], [`Client::write`] |
//! | Write only if a condition holds | [`Client::put_if`], [`txn`] |
//! | Read and write in one transaction, with retries | [`run`] |
//! | Keep many writes in flight | [`Client::write_many`], [`Pipeline`] |
//! | Apply a write exactly once, even if its reply is lost | [`session`] |
//! | Receive changes as they happen | [`watch`] |
//! | Keep a local copy of a prefix | [`mirror`] |
//! | Let keys expire | [`lease`] |
//! | Let one process work at a time | [`lock`], [`election`] |
//! | Store rows and columns | [`table`] |
//! | Use a cluster with several regions | [`Regions`] |
//! | Inspect or change the cluster | [`Client::status`], [`Client::members`], [`Client::admin`] |
//!
//! # Errors and retries
//!
//! A write that fails may have been applied. [`ClientError::effect`] distinguishes the cases:
//!
//! ```no_run
//! use beachdb_client::{Client, Effect};
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! match client.put(b"beach", b"sand") {
//!     Ok(written) => println!("sequence number {}", written.last_seq),
//!     Err(error) if error.effect() == Effect::NotApplied => println!("not written: {error}"),
//!     Err(error) => println!("read the key before writing again: {error}"),
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! Each call takes these steps:
//!
//! ```text
//!   call ──► connect (each endpoint in turn) ──► HELLO ──► send ──► receive ──► answer
//!              │ fails                                      │ fails   │ fails
//!              ▼                                            ▼         ▼
//!            not sent: try again                      not sent     read:  try again
//!            inside the deadline                     (try again)   write: Unknown, not resent
//! ```
//!
//! Invariants:
//! - **A write is sent again only when it is known not to be applied**: the frame did not leave
//!   completely, or the server answered `not_applied` with a retryable code. Anything else is
//!   [`ClientError::Unknown`]. A [`Session`] also retries such a write, because the cluster
//!   recognizes the second copy.
//! - Every call ends by its deadline ([`ClientOptions::timeout`]), including retries and back-off.
//!   The client waits another 250 ms for the server's own `DEADLINE_EXCEEDED`, which reports the
//!   effect of the write. A call that waits for a lock or a change adds the time of that wait. In
//!   a bulk write, a scan, a closure, or a call that spans regions, each batch, page, request, or
//!   region has its own deadline.
//! - A connection that failed in any way is dropped, never reused.
//!
//! # Several nodes
//!
//! The client uses one node at a time, beginning with the first endpoint that replies.
//!
//! - Any node serves linearizable reads, so a client that only reads stays with its node.
//! - A follower redirects a write to the leader. The client moves there at once and stays, even if
//!   the leader is not among its endpoints. [`ClientOptions::follow_leader`] controls this.
//! - If the client cannot reach the leader, as behind a tunnel or a load balancer, it lets its node
//!   forward the writes. It tries to reach the leader again after a leader change.
//! - The client moves to the next node if its node does not reply, or cannot read its disk. Each
//!   address of a host name counts as a node.
//! - With several nodes, a read leaves a node that sends nothing for a third of the timeout.
//!
//! # Which cluster
//!
//! A client remembers the uid of the first cluster that answers, and skips the nodes of other
//! clusters.
//!
//! - If an unrelated cluster answers at every configured endpoint, calls fail with
//!   `WRONG_CLUSTER`. An example is a node that has started on an empty directory. Watches, scans,
//!   leases, and locks then end. Calls succeed again when the client's cluster returns.
//! - The client follows a restored or recovered copy of its cluster, and logs a warning. It does so
//!   only if no known address answers as the old cluster, or accepts connections without replying.
//!   Sessions, leases, and locks continue, unless the copy has lost them.
//!
//! To forbid this move, put the cluster's uid into [`ClientOptions::cluster`].
//!
//! # Several threads
//!
//! A [`Client`] has one connection, and no pool. Create one for each thread, for example with
//! [`Client::sibling`]. To spread reads over the nodes, give each client the endpoints in a
//! different order.

#[cfg(feature = "tokio")]
pub mod aio;
mod blocking;
mod core;
pub mod election;
mod endpoints;
mod error;
mod inspection;
pub mod lease;
pub mod lock;
mod login;
pub mod mirror;
mod names;
mod peer_port;
mod pipeline;
pub mod regions;
pub mod run;
mod scan;
pub mod session;
pub mod table;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the scripted server is a thread with its own clock")]
mod tests;
mod tls_args;
pub mod txn;
mod variables;
pub mod watch;

/// Ids, batches, and conditions, which calls of this crate take.
pub use beachdb_base as base;
pub use beachdb_base::batch::{BatchError, WriteBatch};
pub use beachdb_base::change::{Change, ChangeKind};
pub use beachdb_base::conditions::{Expect, FailedCondition};
pub use beachdb_base::txn::{Compare, Entry, OpResult, Txn, TxnOp, TxnResult};
pub use beachdb_base::{LeaseId, SequenceNumber};
pub use beachdb_proto::{
    AdminRequest, ClientFilter, Effect, ErrorCode, ErrorReply, HelloReply, LeaseInfo,
    MultiGetReply, RegionRequest, RegionsReply, ScanEntry, ScanReply, Staleness,
};
pub use bytes::Bytes;
pub use election::{Election, Leader, Observer};
pub use endpoints::Endpoints;
pub use error::ClientError;
pub use lease::{Lease, LeaseState};
pub use lock::{Contender, Lock};
pub use login::{Login, LoginArgs, LoginError};
pub use mirror::{Mirror, MirrorOptions, View};
pub use pipeline::{Pipeline, Ticket};
pub use regions::Regions;
pub use run::Transaction;
pub use scan::{Scan, ScanOptions};
pub use session::{Session, SessionState};
pub use tls_args::TlsArgs;
pub use txn::TxnBuilder;
pub use variables::EnvError;
pub use watch::{ChangesReply, Watch, WatchOptions};

pub use beachdb_tls::{ClientTls, Identity, TlsError};

// These serve BeachDB's own tools and its simulator. They may change in any release.
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use aio::{
    client::client_on,
    runtime::{Runtime, Socket, Task},
};
#[doc(hidden)]
pub use {
    crate::core::{Addresses, home::Home},
    blocking::block_on,
    inspection::{ask_node, clients_once},
    peer_port::{SurveyError, survey},
};

use crate::core::Caller;
use crate::core::attempt::Subject;
use crate::core::keys::Write;
use crate::core::progress::Progress;
use beachdb_base::LogIndex;
use beachdb_base::access::{AccessChange, Secret};
use beachdb_env::os::OsDisk;
use beachdb_proto::{
    KeyList, MonitorRequest, Opcode, Request, Response, ScanRequest, TraceRequest,
};
use blocking::Blocking;
use std::borrow::Cow;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How to reach the cluster, and how long to try.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// `HOST:PORT` of each node, or `http://HOST:PORT`; tried in turn. With `https://` the client
    /// uses TLS, by default with the authorities that this system trusts.
    pub endpoints: Vec<String>,
    /// The deadline of a call, from its beginning to its answer, retries included.
    pub timeout: Duration,
    /// Longest wait for one TCP connection.
    pub connect_timeout: Duration,
    /// The client's name in the server's log, at most 255 bytes.
    pub name: String,
    /// The expected cluster: `NAME`, `UID`, or `NAME/UID`. If it is empty, the client uses the
    /// [first cluster that answers](crate#which-cluster). Only the uid distinguishes a cluster from
    /// a new one with the same name.
    pub cluster: String,
    /// The certificates for TLS. With `None`, the connection is unencrypted, unless an endpoint
    /// begins with `https://`.
    pub tls: Option<ClientTls>,
    /// Log in as this user on every connection. None: do not log in; the client is the user that
    /// its certificate names, if any.
    pub login: Option<Login>,
    /// Move to the leader in order to write, which is the default and has the lowest latency.
    /// Otherwise the client stays with its node, which forwards the writes. A write without a
    /// session then survives the failure of the leader.
    pub follow_leader: bool,
}

impl ClientOptions {
    /// The defaults: a deadline of 5 s, 2 s to connect, any cluster.
    #[must_use]
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(2),
            name: format!("beachdb-client {}", beachdb_base::VERSION),
            cluster: String::new(),
            tls: None,
            login: None,
            follow_leader: true,
        }
    }

    /// Returns the endpoints' addresses. Loads the system's certificates if an endpoint needs them.
    fn prepare(&mut self) -> Result<Vec<String>, ClientError> {
        let endpoints = Endpoints::read(&self.endpoints)?;
        if endpoints.tls && self.tls.is_none() {
            let tls = ClientTls::load(&OsDisk::new(), None, None, None);
            self.tls = Some(tls.map_err(|e| ClientError::NotSent { cause: e.to_string() })?);
        }
        Ok(endpoints.addresses)
    }
}

/// A value that was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The sequence number of the operation that set it.
    pub seq: SequenceNumber,
    /// The last operation applied when it was read.
    pub applied: SequenceNumber,
    lease: LeaseId,
}

impl Found {
    /// The key's lease, or [`LeaseId::ZERO`] if it has none. It always returns `Ok`.
    pub fn lease(&self) -> Result<LeaseId, ClientError> {
        Ok(self.lease)
    }
}

/// A write that is durable and applied. If the batch has only conditions, the first sequence number
/// is one more than the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// Its log entry.
    pub index: LogIndex,
    /// The sequence number of its first operation.
    pub first_seq: SequenceNumber,
    /// The sequence number of its last operation.
    pub last_seq: SequenceNumber,
}

/// A blocking connection to a cluster, for one thread. It follows the leader, and retries a request
/// when that is safe. The [crate's page](crate) lists the methods by task.
#[derive(Debug)]
pub struct Client {
    core: Caller<Blocking>,
}

/// # Connection
impl Client {
    /// Connects to one node with the default options.
    pub fn connect(endpoint: &str) -> Result<Self, ClientError> {
        Self::with_options(ClientOptions::new([endpoint]))
    }

    /// Connects to the first endpoint that answers; each is tried once.
    pub fn with_options(options: ClientOptions) -> Result<Self, ClientError> {
        Self::connected(options, None, Home::default())
    }

    fn connected(
        options: ClientOptions,
        binding: Option<core::binding::Binding>,
        home: Home,
    ) -> Result<Self, ClientError> {
        let mut client = Self::configured(options)?;
        let core = &mut client.core;
        (core.binding, core.home) = (binding, home);
        if let Err(attempt) = block_on(core.ensure_connected(Subject::Node, core.deadline())) {
            return Err(core.failure(attempt, Effect::NotApplied));
        }
        Ok(client)
    }

    fn configured(mut options: ClientOptions) -> Result<Self, ClientError> {
        let addresses = options.prepare()?;
        Ok(Self::unconnected(options, addresses))
    }

    fn unconnected(options: ClientOptions, addresses: Vec<String>) -> Self {
        Self { core: Caller::new(Blocking, options, addresses) }
    }

    /// Another client with the same options and the same cluster, for another thread. It connects
    /// at its first call, to this client's node if possible.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self { core: self.core.sibling() }
    }

    /// The server's reply to HELLO on the current connection, or `None` if the connection broke.
    #[must_use]
    pub fn server(&self) -> Option<&HelloReply> {
        self.core.connection.as_ref().map(|connection| connection.hello())
    }

    /// The uid of the connected cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn cluster_uid(&self) -> beachdb_base::ClusterUid {
        self.core.cluster_uid()
    }

    /// The endpoint in use, or the one to be tried next.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        self.core.endpoint()
    }

    /// How many times a request was sent again so far, or a [closure](run) was repeated.
    #[must_use]
    pub const fn retries(&self) -> u64 {
        self.core.retries
    }

    /// Changes the deadline of the calls from now on.
    pub const fn set_timeout(&mut self, timeout: Duration) {
        self.core.timeout = timeout;
    }

    /// Makes calls with another timeout.
    pub fn with_timeout<T>(&mut self, timeout: Duration, calls: impl FnOnce(&mut Self) -> T) -> T {
        let usual = std::mem::replace(&mut self.core.timeout, timeout);
        let result = calls(self);
        self.core.timeout = usual;
        result
    }

    /// Asks whether the connection and the server's loop are alive.
    pub fn ping(&mut self) -> Result<(), ClientError> {
        block_on(self.core.ping())
    }
}

/// # Reads and writes
impl Client {
    /// Reads a key; `None` when it has no value.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Found>, ClientError> {
        self.get_at(key, SequenceNumber::ZERO)
    }

    /// Reads a key at a read snapshot, such as a scan's snapshot or a write's last sequence number.
    /// A snapshot of 0 reads the current state.
    pub fn get_at(
        &mut self,
        key: &[u8],
        snapshot: SequenceNumber,
    ) -> Result<Option<Found>, ClientError> {
        block_on(self.core.get_at(key, snapshot))
    }

    /// Reads a key from the connected node's state, however old it is, and also returns its age.
    /// Use it if the node has no leader, or if an old value is acceptable. The client does not look
    /// for a leader.
    pub fn get_stale(&mut self, key: &[u8]) -> Result<(Option<Found>, Staleness), ClientError> {
        block_on(self.core.get_stale(key))
    }

    /// Sets a key. When this returns `Ok`, it is durable on a majority and applied.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Written, ClientError> {
        self.send(Write::put(key, value, None)?)
    }

    /// Deletes a key, whether or not it exists. When this returns `Ok`, it is durable on a majority
    /// and applied.
    pub fn delete(&mut self, key: &[u8]) -> Result<Written, ClientError> {
        self.send(Write::delete(key, None)?)
    }

    /// Deletes all keys that begin with `prefix`, however many they are. An empty prefix is
    /// refused.
    pub fn delete_prefix(&mut self, prefix: impl AsRef<[u8]>) -> Result<Written, ClientError> {
        self.send(Write::delete_prefix(prefix.as_ref())?)
    }

    /// Applies a batch atomically. When this returns `Ok`, all of it is durable on a majority and
    /// applied. After an error, [`ClientError::effect`] applies to the whole batch.
    pub fn write(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        self.send(Write::batch(Cow::Borrowed(batch))?)
    }

    /// Sets a key if it is in the expected state. Otherwise nothing is written, and
    /// [`ClientError::failed_condition`] returns the key's state. [`Client::get`] returns the
    /// sequence number for [`Expect::Seq`]. If the reply is lost, the outcome is unknown. In a
    /// [`Session`], a retry gets the original outcome.
    pub fn put_if(
        &mut self,
        key: &[u8],
        value: &[u8],
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.send(Write::put(key, value, Some(expect))?)
    }

    /// Deletes a key if it is as expected; see [`Client::put_if`].
    pub fn delete_if(&mut self, key: &[u8], expect: Expect) -> Result<Written, ClientError> {
        self.send(Write::delete(key, Some(expect))?)
    }

    /// Reads several keys at one moment, at most
    /// [`MAX_MULTI_GET_KEYS`](beachdb_base::limits::MAX_MULTI_GET_KEYS).
    pub fn multi_get<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<MultiGetReply, ClientError> {
        self.multi_get_at(keys, SequenceNumber::ZERO)
    }

    /// Reads several keys as of a read snapshot (0 = now), such as that of an earlier
    /// [`Client::multi_get`].
    pub fn multi_get_at<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        snapshot: SequenceNumber,
    ) -> Result<MultiGetReply, ClientError> {
        block_on(self.core.multi_get_at(&KeyList::of(keys)?, snapshot))
    }

    fn send(&mut self, write: Write<'_>) -> Result<Written, ClientError> {
        block_on(self.core.write(&write))
    }

    /// One page of a range or prefix; [`Client::scan`] asks for all pages.
    pub fn scan_page(&mut self, request: &ScanRequest<'_>) -> Result<ScanReply, ClientError> {
        Ok(block_on(self.core.read_page(request, false))?.0)
    }

    /// Reads one page of a range or prefix from the connected node's state, and returns its age
    /// too.
    pub fn scan_page_stale(
        &mut self,
        request: &ScanRequest<'_>,
    ) -> Result<(ScanReply, Staleness), ClientError> {
        let (reply, staleness) = block_on(self.core.read_page(request, true))?;
        Ok((reply, staleness.expect("a stale page has an age")))
    }

    /// The keys of a range or prefix, all at one moment, fetched page by page. This call fetches
    /// the first page, and so fixes the moment. If that fails, the iterator returns the error.
    pub fn scan(&mut self, options: ScanOptions) -> Scan<'_> {
        Scan::new(scan::Source::Client(self), options)
    }

    /// The keys that begin with `prefix`; see [`Client::scan`].
    pub fn scan_prefix(&mut self, prefix: impl AsRef<[u8]>) -> Scan<'_> {
        self.scan(ScanOptions::prefix(prefix))
    }

    /// Many writes in flight at once, at most `window` of them; see [`Pipeline`].
    pub fn pipeline(&mut self, window: usize) -> Pipeline<'_> {
        Pipeline::new(self, window)
    }

    /// Writes many batches with up to `window` in flight, and returns an outcome for each, in
    /// order. Accepted batches are applied in this order. No batch is sent twice, and a refused
    /// batch does not stop those after it. Each batch has its own deadline. If the cluster accepts
    /// no batch for twice the timeout, the remaining ones fail with [`ClientError::NotSent`].
    pub fn write_many<'b>(
        &mut self,
        batches: impl IntoIterator<Item = &'b WriteBatch>,
        window: usize,
    ) -> Vec<Result<Written, ClientError>> {
        let mut outcomes = std::collections::BTreeMap::new();
        let mut batches = batches.into_iter();
        let mut progress = Progress::new(&self.core);
        let mut pipeline = self.pipeline(window);
        while let Some(batch) = progress.next_of(&pipeline.client().core, &mut batches) {
            while pipeline.is_full()
                && let Some((ticket, outcome)) = pipeline.wait()
            {
                progress.record(&pipeline.client().core, &outcome);
                outcomes.insert(ticket, outcome);
            }
            let allowed = progress.check(&pipeline.client().core);
            if let Err(error) = allowed.and_then(|()| pipeline.submit(batch)) {
                let outcome = Err(error);
                progress.record(&pipeline.client().core, &outcome);
                outcomes.insert(pipeline.take_ticket(), outcome);
            }
        }
        while let Some((ticket, outcome)) = pipeline.wait() {
            outcomes.insert(ticket, outcome);
        }
        outcomes.into_values().collect()
    }
}

/// # Observation and administration
impl Client {
    /// The node's state: a JSON document.
    pub fn status(&mut self) -> Result<String, ClientError> {
        self.document(&Request::Status)
    }

    /// The engine's statistics, as a JSON document.
    pub fn stats(&mut self) -> Result<String, ClientError> {
        self.document(&Request::Stats)
    }

    /// The cluster's members according to the connected node, as a JSON document.
    pub fn members(&mut self) -> Result<String, ClientError> {
        self.document(&Request::Members)
    }

    /// The regions that the node knows. A router, [`Regions`], uses them by itself.
    pub fn regions(&mut self) -> Result<RegionsReply, ClientError> {
        match self.call(&Request::Regions)? {
            Response::Regions(json) if let Some(reply) = RegionsReply::from_json(&json) => {
                Ok(reply)
            }
            other => Err(self.core.unexpected(Opcode::Regions, &other)),
        }
    }

    /// Sends one step of a split or of a move. `beachctl region` sends them in the right order.
    pub fn change_regions(&mut self, request: RegionRequest<'_>) -> Result<Written, ClientError> {
        self.changed_cluster(&AdminRequest::Region(request))
    }

    /// Sets whether the node records what each later read and write waits for, for
    /// [`Client::explanation`]. A node without this feature closes the connection with `BAD_FRAME`.
    pub const fn explain(&mut self, on: bool) {
        self.core.explains = on;
    }

    /// The timing of the last read or write, as a JSON document from the node that answered it. Its
    /// `request` is `null` if the node has no record, because [`Client::explain`] was off or the
    /// client has reconnected.
    pub fn explanation(&mut self) -> Result<String, ClientError> {
        let id = self.core.connection.as_ref().map_or(0, |connection| connection.wire.explained());
        self.trace(TraceRequest::Request(id)).map(text)
    }

    /// The requests that took long on this node, and what each waited for: a JSON document.
    pub fn slow_log(&mut self) -> Result<String, ClientError> {
        self.trace(TraceRequest::Slow).map(text)
    }

    /// The connections of this node, and the logins that it has refused: a JSON document.
    pub fn clients(&mut self) -> Result<String, ClientError> {
        self.trace(TraceRequest::Clients).map(text)
    }

    /// Has this node close the connections that `filter` selects, except this one. Returns their
    /// number.
    pub fn disconnect(&mut self, filter: ClientFilter<'_>) -> Result<u64, ClientError> {
        Ok(self.changed_cluster(&AdminRequest::Disconnect(filter))?.last_seq.0)
    }

    /// The last events of the node's flight recorder: a [dump](beachdb_base::dump).
    pub fn trace_events(&mut self) -> Result<Bytes, ClientError> {
        self.trace(TraceRequest::Events)
    }

    /// Makes a request whose reply is a JSON document.
    fn document(&mut self, request: &Request<'_>) -> Result<String, ClientError> {
        block_on(self.core.document(request))
    }

    fn trace(&mut self, what: TraceRequest) -> Result<Bytes, ClientError> {
        match self.call(&Request::Trace(what))? {
            Response::Trace(document) => Ok(document),
            other => Err(self.core.unexpected(Opcode::Trace, &other)),
        }
    }

    /// The requests that the node of this connection has answered since the last call with the same
    /// arguments, as a JSON document. The first call starts the recording. A new connection starts
    /// a new one.
    pub fn monitor(&mut self, filter: &MonitorRequest<'_>) -> Result<String, ClientError> {
        self.document(&Request::Monitor(*filter))
    }

    /// The users and their permissions, according to the connected node, as a JSON document. Only
    /// admins may call it if the cluster requires authentication.
    pub fn users(&mut self) -> Result<String, ClientError> {
        self.document(&Request::Users)
    }

    /// Changes users or their permissions. Returns the index of the change's log entry.
    pub fn change_users(&mut self, change: &AccessChange) -> Result<LogIndex, ClientError> {
        self.admin(&AdminRequest::Access(Secret(&change.encode())))
    }

    /// Changes the cluster's members or its leader, and returns the index of the change's log
    /// entry. The request is routed to the leader like a write. It is retried while the reply is
    /// `BUSY`, which means that another change is in progress or a learner has not caught up.
    pub fn admin(&mut self, request: &AdminRequest<'_>) -> Result<LogIndex, ClientError> {
        Ok(self.changed_cluster(request)?.index)
    }

    /// Lets the history start at `floor`, so that the nodes can free the space of older versions.
    /// Returns the index of the change's log entry, and the present start of the history, which
    /// another request may have moved further.
    pub fn trim_history(
        &mut self,
        floor: SequenceNumber,
    ) -> Result<(LogIndex, SequenceNumber), ClientError> {
        let written = self.changed_cluster(&AdminRequest::TrimHistory(floor))?;
        Ok((written.index, written.first_seq))
    }

    fn changed_cluster(&mut self, request: &AdminRequest<'_>) -> Result<Written, ClientError> {
        let response = self.call(&Request::Admin(*request));
        self.core.as_outcome(Opcode::Admin, response)
    }
}

/// # Any request
impl Client {
    /// Makes a request and waits for its answer, with the retries that are safe. An error reply
    /// becomes an `Err`.
    pub fn call(&mut self, request: &Request<'_>) -> Result<Response, ClientError> {
        block_on(self.core.call(request))
    }
}

/// Locks a mutex. It cannot be poisoned, because no code panics while holding it.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A document as text.
fn text(document: Bytes) -> String {
    String::from_utf8_lossy(&document).into_owned()
}
