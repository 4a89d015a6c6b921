//! The event loop of a region. One thread serves every socket, in *turns*.
//!
//! ```text
//!  poll ─▶ peer messages ─▶ finished jobs ─▶ client requests ─▶ timers ─▶ end of turn ─▶ send
//! ```
//!
//! [`EventLoop::turn`] explains the order of these steps.
//!
//! Invariants:
//! - *Fair*: in each turn, a connection gets one read of at most `READ_BUDGET_BYTES`. Its requests
//!   are admitted in rounds of [`REQUESTS_PER_ROUND`](beachdb_base::limits::REQUESTS_PER_ROUND),
//!   alternating with the other connections. `poll` does not block while requests are left.
//! - *Short turns*: a turn serves clients for at most [`TURN_BUDGET`]. The remaining connections of
//!   a batch then only keep their bytes. If the budget is too short for all ready connections,
//!   users take turns.
//! - *Batched*: small reads and writes of connections without TLS share their system calls
//!   ([`SocketBatch`]).
//! - *Submit, then write*: the log group of a turn is submitted before the replies of the turn are
//!   encoded and sent, so the disk and the loop work in parallel.
//! - *Peers first*: peer messages are read before client requests, and sent before replies.
//!   Heartbeats and acknowledgements therefore never wait for thousands of clients.
//! - *Read, then timed*: the node gets peer messages, and serves reads, with a time that was taken
//!   after the bytes were read. Read leases rely on this, because the process may be paused between
//!   a clock reading and a socket read. Sent messages carry an earlier time.
//! - *Bounded*: [`beachdb_base::limits`] limits the connections, their incomplete requests, and
//!   their unsent bytes. If file descriptors run out, the listener pauses.
//! - An idle loop sleeps. It polls for at most [`AWAKE`] while a few requests wait for a log group,
//!   because a single client would otherwise pay for a wakeup with every write.
//! - The key of a connection contains a generation, so a late reply never reaches a later
//!   connection in the same slot.
//!
//! The loop decides nothing about requests. It never accesses a file, and never waits for one.

mod accepting;
mod client_table;
mod clients;
mod draining;
mod listener;
mod logins;
mod membership;
mod neighbors;
mod ports;
mod recording;
mod reloading;
mod sending;
mod service;
mod serving;
mod shedding;
mod viewers;

use beachdb_node::NodeState;
use client_table::Clients;
use clients::{Question, Questions};
use draining::{LINGER, Stopping};
use listener::Listener;
pub use neighbors::RegionHandle;
pub use ports::Ports;
use recording::TraceCache;
use shedding::Crowding;

use crate::clients::client::ClientKey;
use crate::clients::connection::{Incoming, LoginStep, Patience, Sink, Timeouts};
use crate::clients::login_delays::LoginDelays;
use crate::clients::password_lane::PasswordLane;
use crate::clients::refused_clients::RefusedClients;
use crate::clients::request_records::{RequestRecord, RequestRecords};
use crate::event_loop::service::Service;
use crate::net::listeners::Listeners;
use crate::net::socket_batch::SocketBatch;
use crate::net::tls_config::TlsConfig;
use crate::observation::counters::{CloseReason, Counters, Gauges, process_metrics};
use crate::observation::http::{HttpPort, Pages};
use crate::observation::metrics::Scrape;
use crate::observation::metrics::etcd::CallCounts;
use crate::observation::recorder::Recorder;
use crate::observation::rounds::Rounds;
use crate::peers::{Happened, Peers};
use crate::settings::config::exposure::allows_host;
use crate::settings::reload::Reloader;
use crate::{ServerError, nanos};
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::breakdown::Breakdown;
use beachdb_base::limits::{CONNECTION_OUTPUT_HARD_BYTES, RequestMemory};
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, NodeId};
use beachdb_env::{Clock, Completion, Jobs, Lane, os};
use beachdb_etcd::{CallObserver, Condition, NodeView};
use beachdb_node::{Action, Event, Origin, ServiceRate};
use beachdb_page::roles::Roles;
use beachdb_page::traffic::Traffic;
use beachdb_proto::{AdminRequest, ErrorCode, Opcode, Request, Response, TraceRequest};
use mio::{Events, Interest, Poll, Token};
use signal_hook_mio::v1_0::Signals;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Most bytes read from one connection before the next connection's turn.
const READ_BUDGET_BYTES: usize = 256 << 10;

/// Tokens below 2^32 are ours; a connection's token is its key, which is above.
pub(crate) const WAKE: usize = 0;
const LISTEN: usize = 1;
const SIGNAL: usize = 2;
const HTTP: usize = 16;

const EVENTS_PER_POLL: usize = 1_024;
/// How long a turn serves connections before it proposes the writes, carries out the effects, and
/// sends the replies.
const TURN_BUDGET: u64 = 10_000_000;
/// A wakeup that is this late means that the process or the machine was paused.
const STOOD_STILL: u64 = 500_000_000;
/// How long the loop polls for a log group that only a few requests wait for. It is longer than a
/// fast disk's sync.
const AWAKE: u64 = 300_000;
/// While the node is not ready, the reason is logged this often.
const EXPLAIN: u64 = 10_000_000_000;

/// What the loop is set up with.
pub struct LoopConfig {
    /// Most client connections.
    pub max_connections: usize,
    /// The memory limits of the client connections.
    pub memory: RequestMemory,
    /// The timeouts of client connections.
    pub timeouts: Timeouts,
    /// How long queued requests have after SIGTERM, in nanoseconds.
    pub drain_timeout: u64,
    /// The node id, for the `ready` line and the documents of the loop.
    pub node_id: u64,
    /// The threshold of the slow log, in nanoseconds. `u64::MAX` turns it off.
    pub slow_log: u64,
    /// The data directory as given.
    pub data_dir: String,
    /// Stdin was a terminal at the start.
    pub on_terminal: bool,
    /// The certificates.
    pub tls: TlsConfig,
    /// Whether to try a [`SocketBatch`].
    pub io_uring: bool,
    /// Whether the process ends after the removal of its node, as etcd does.
    pub exits_when_removed: bool,
}

/// The loop with everything it owns.
pub struct EventLoop<S> {
    poll: Poll,
    clock: Arc<dyn Clock>,
    /// Declared before `service`, so that the jobs end before the node releases its lock.
    jobs: Arc<dyn Jobs>,
    service: S,
    settings: LoopConfig,
    /// Reads the config file again at SIGHUP.
    reloader: Option<Reloader>,
    region: Option<RegionHandle>,
    listener: Listener,
    listen: SocketAddr,
    http: Option<HttpPort>,
    peers: Peers,
    happened: Vec<Happened>,
    signals: Signals,
    clients: Clients,
    scratch: Vec<u8>,
    batch: SocketBatch,
    effects: Vec<Action>,
    /// When the loop last began to encode and send replies.
    responding_at: Nanos,
    completions: Vec<Completion>,
    counters: Counters,
    /// Each connection that uses etcd's API counts its calls here.
    calls: Rc<CallCounts>,
    records: RequestRecords,
    traffic: Traffic,
    roles: Roles,
    rounds: Rounds,
    recorder: Recorder,
    trace_cache: TraceCache,
    refused_clients: RefusedClients,
    login_delays: LoginDelays,
    passwords: PasswordLane,
    questions: Questions,
    /// When the process began, in nanoseconds since 1970.
    started: u64,
    /// An upper bound on the number of HTTP/2 connections. They are counted only if it exceeds the
    /// limit.
    http2_bound: usize,
    /// The last turn in which there was no room for a large reply.
    crowding: Option<Crowding>,
    /// The last turn had no time for all ready connections.
    is_behind: bool,
    /// How fast clients send the rest of half-received requests.
    input_rate: ServiceRate,
    /// No connection may make room for a new one before this time.
    nobody_silent_until: Nanos,
    sweep_at: Option<Nanos>,
    /// The log group that the loop polls for, and the end of the polling.
    awake: Option<(u64, Nanos)>,
    created_at: Nanos,
    announced: bool,
    /// When the loop next logs why the node is not ready.
    explain_at: Option<Nanos>,
    leaving: membership::Leaving,
    stopping: Stopping,
}

/// Hands a connection's requests to the node.
struct Front<'a, S> {
    service: &'a mut S,
    effects: &'a mut Vec<Action>,
    counters: &'a mut Counters,
    calls: &'a Rc<CallCounts>,
    records: &'a mut RequestRecords,
    recorder: &'a Recorder,
    trace_cache: &'a mut TraceCache,
    refused_clients: &'a mut RefusedClients,
    login_delays: &'a mut LoginDelays,
    passwords: &'a mut PasswordLane,
    questions: &'a mut Questions,
    peers: &'a Peers,
    reloader: Option<&'a Reloader>,
    /// As of the beginning of the connection's turn.
    gauges: Gauges,
    started: u64,
    now: Nanos,
    /// When the connection's turn began.
    at: Nanos,
    conn: u64,
    address: SocketAddr,
    /// The client has logged in, or has shown a certificate.
    has_new_user: bool,
    is_tls: bool,
    is_peer_tls: bool,
    /// The decision about the last AUTH.
    login_step: LoginStep,
    /// The turn's budget is not used up.
    has_time: bool,
}

impl<S: Service> Sink for Front<'_, S> {
    fn request(&mut self, incoming: Incoming<'_>) {
        self.counters.requests += 1;
        if incoming.request == Request::Status {
            self.service.set_links(self.peers.status(self.now), wall_ms());
        }
        let origin = Origin { conn: self.conn, request_id: incoming.request_id };
        if matches!(
            incoming.request,
            Request::Trace(_) | Request::Monitor(_) | Request::Admin(AdminRequest::Disconnect(_))
        ) {
            return self.answer(origin, &incoming);
        }
        self.records.asked(origin, &incoming.request);
        match incoming.request {
            Request::Auth(auth) => self.begin_login(&incoming, auth),
            _ => self.pass_on(&incoming),
        }
    }

    fn login_step(&self) -> LoginStep {
        self.login_step
    }

    fn has_time(&self) -> bool {
        self.has_time
    }

    fn is_stranger(&self) -> bool {
        self.service.needs_login(self.conn)
    }

    fn view(&self) -> NodeView {
        NodeView { is_tls: self.is_tls, is_peer_tls: self.is_peer_tls, ..self.service.view() }
    }

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        self.service.account(self.conn, key)
    }

    fn act_as(&mut self, user: u64) {
        self.service.act_as(self.conn, user);
        self.has_new_user = true;
    }

    fn has_login_tokens(&self) -> bool {
        self.service.has_login_tokens()
    }

    fn stretch(&mut self, request_id: u64, password: &[u8], salt: SlowSalt) {
        self.begin_stretch(request_id, password, salt);
    }

    fn is_own_name(&self, name: &str) -> bool {
        is_own_name(self.service, self.reloader, name)
    }

    fn include_previous(&mut self, request_id: u64) {
        self.service.include_previous(Origin { conn: self.conn, request_id });
    }

    fn end_wait(&mut self, request_id: u64) {
        self.service.step(
            self.at,
            Event::EndWait(Origin { conn: self.conn, request_id }),
            self.effects,
        );
    }

    fn state(&self) -> NodeState {
        self.service.state()
    }

    fn condition(&self) -> Condition {
        self.service.condition(self.now)
    }

    fn metrics(&self) -> String {
        let view = View {
            service: &*self.service,
            reloader: self.reloader,
            counters: self.counters,
            calls: self.calls,
            peers: self.peers,
            gauges: self.gauges,
            started: self.started,
            draining: false,
            now: self.now,
        };
        view.metrics()
    }

    fn call_observer(&self) -> Option<Rc<dyn CallObserver>> {
        Some(Rc::clone(self.calls) as _)
    }

    fn refusal(&self, request_id: u64) -> Option<ErrorCode> {
        match self.effects.last()? {
            Action::Reply { origin, response: Response::Error(error), .. } => {
                (*origin == Origin { conn: self.conn, request_id }).then_some(error.code)
            }
            _ => None,
        }
    }
}

impl<S: Service> Front<'_, S> {
    /// Passes a request to the node.
    fn pass_on(&mut self, incoming: &Incoming<'_>) {
        let Incoming { request_id, request, received_at, deadline, bytes } = *incoming;
        let origin = Origin { conn: self.conn, request_id };
        let event = Event::Request { origin, request, deadline, received_at, bytes };
        self.service.step(self.at, event, self.effects);
    }

    /// The client has shown a certificate with these names.
    fn introduce(&mut self, names: Vec<String>) {
        if !names.is_empty() {
            let event = Event::Certificate { conn: self.conn, names };
            self.service.step(self.at, event, self.effects);
            self.has_new_user = true;
        }
    }

    /// Answers a request that does not need the node, if the client has the right to send it.
    fn answer(&mut self, origin: Origin, incoming: &Incoming<'_>) {
        let request = &incoming.request;
        let mut path = Breakdown::begun(incoming.received_at, incoming.bytes);
        path.until(Stage::Parse, self.at);
        let response = match (self.service.check_access(self.conn, request), request) {
            (Err(denied), _) => denied,
            (_, Request::Trace(TraceRequest::Events)) => self.events(),
            (_, Request::Trace(TraceRequest::Slow)) => self.slow_log(),
            (_, Request::Trace(TraceRequest::Request(id))) => {
                Response::Trace(self.records.request(self.at, self.conn, *id).into())
            }
            (_, Request::Monitor(wanted)) => self.records.monitor(self.now, self.conn, wanted),
            _ => {
                return self
                    .questions
                    .extend(Question::of(request).map(|question| (origin, question, path)));
            }
        };
        self.effects.push(Action::Reply { origin, opcode: request.opcode(), response, path });
    }
}

struct View<'a, S> {
    service: &'a S,
    reloader: Option<&'a Reloader>,
    counters: &'a Counters,
    calls: &'a CallCounts,
    peers: &'a Peers,
    gauges: Gauges,
    started: u64,
    draining: bool,
    now: Nanos,
}

impl<S: Service> Pages for View<'_, S> {
    fn ready(&self) -> Result<(), String> {
        if self.draining {
            return Err("draining, about to stop".into());
        }
        self.service.ready(self.now)
    }
    fn status(&self) -> String {
        self.service.status(self.now)
    }
    fn metrics(&self) -> String {
        let mut out = Scrape::default();
        self.counters.metrics(&mut out, self.gauges);
        self.calls.write(&mut out);
        self.peers.metrics(self.now, self.service).write(&mut out);
        self.service.metrics(self.now, &mut out);
        process_metrics(&mut out, self.started);
        out.page()
    }
    fn condition(&self) -> Condition {
        self.service.condition(self.now)
    }
    fn wall_s(&self) -> Option<u64> {
        Some(wall_ms() / 1_000)
    }
    fn is_own_name(&self, name: &str) -> bool {
        is_own_name(self.service, self.reloader, name)
    }
}

/// Whether this host name is in `--advertise`, or is allowed by the settings.
fn is_own_name(service: &impl Service, reloader: Option<&Reloader>, name: &str) -> bool {
    let own = service.own_address().and_then(|address| address.rsplit_once(':'));
    own.is_some_and(|(host, _)| host.eq_ignore_ascii_case(name))
        || reloader.is_some_and(|reloader| allows_host(reloader.config(), name))
}

/// What the loop drives.
pub struct Driven<S> {
    /// The node.
    pub service: S,
    /// The other nodes.
    pub peers: Peers,
    /// Reads the config file again after SIGHUP.
    pub reloader: Option<Reloader>,
    /// The flight recorder.
    pub recorder: Recorder,
    /// The other regions of the process.
    pub region: Option<RegionHandle>,
}

/// The wall-clock time, in milliseconds since 1970.
fn wall_ms() -> u64 {
    nanos(os::wall_clock()) / 1_000_000
}

impl<S: Service> EventLoop<S> {
    /// Creates the loop. Among `signals`, SIGHUP reloads the settings, and SIGUSR1 writes the
    /// flight recorder. Any other signal starts the drain, and a second one ends it.
    pub fn new(
        poll: Poll,
        (listener, http): (Listeners, Option<HttpPort>),
        mut signals: Signals,
        clock: Arc<dyn Clock>,
        jobs: Arc<dyn Jobs>,
        driven: Driven<S>,
        settings: LoopConfig,
    ) -> io::Result<Self> {
        poll.registry().register(&mut signals, Token(SIGNAL), Interest::READABLE)?;
        let records = RequestRecords::new(NodeId(settings.node_id), settings.slow_log);
        let started = nanos(os::wall_clock()).saturating_sub(clock.now().0);
        Ok(Self {
            created_at: clock.now(),
            poll,
            clock,
            jobs,
            service: driven.service,
            peers: driven.peers,
            happened: Vec::new(),
            batch: if settings.io_uring { SocketBatch::open() } else { SocketBatch::default() },
            settings,
            reloader: driven.reloader,
            region: driven.region,
            listen: listener.local_addr()?,
            listener: Listener::new(listener),
            http,
            signals,
            clients: Clients::default(),
            scratch: vec![0; READ_BUDGET_BYTES],
            effects: Vec::new(),
            responding_at: Nanos::ZERO,
            completions: Vec::new(),
            counters: Counters::default(),
            calls: Rc::default(),
            records,
            traffic: Traffic::default(),
            roles: Roles::default(),
            rounds: Rounds::default(),
            recorder: driven.recorder,
            trace_cache: TraceCache::default(),
            refused_clients: RefusedClients::default(),
            login_delays: LoginDelays::default(),
            passwords: PasswordLane::default(),
            questions: Vec::new(),
            started,
            http2_bound: 0,
            crowding: None,
            is_behind: false,
            input_rate: ServiceRate::default(),
            nobody_silent_until: Nanos::ZERO,
            sweep_at: None,
            awake: None,
            announced: false,
            explain_at: None,
            leaving: membership::Leaving::default(),
            stopping: Stopping::default(),
        })
    }

    /// Runs turns until the server is stopped. Returns `Ok` after a clean drain.
    pub fn run(&mut self) -> Result<(), ServerError> {
        let mut events = Events::with_capacity(EVENTS_PER_POLL);
        let mut turned_at = self.clock.now();
        let mut slept_at = turned_at;
        loop {
            // Sleep until a socket, a job, a signal, or a timer needs a turn.
            let timeout = self.timeout(slept_at);
            let mut polled = self.poll.poll(&mut events, timeout);
            while polled.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::Interrupted) {
                // A signal ended the sleep, or the process was paused. Input that has arrived in
                // the meantime must be handled before the timers.
                polled = self.poll.poll(&mut events, Some(Duration::ZERO));
            }
            polled?;

            // A late wakeup or a long turn means that the process was paused. The node and the
            // peers must know this before they see any input, because the input may be old.
            let now = self.clock.now();
            let due = timeout.map_or(Nanos::MAX, |wait| slept_at.plus(nanos(wait)));
            if now.since(due).max(slept_at.since(turned_at)) >= STOOD_STILL {
                self.service.stood_still(now);
                self.peers.stood_still(now);
            }
            if events.is_empty() && now >= due && timeout.is_some_and(|wait| !wait.is_zero()) {
                self.counters.wake_lag.record(now.since(due));
            }

            if self.turn(now, &events)? {
                return Ok(());
            }
            turned_at = now;
            slept_at = self.clock.now();
            self.record_turn(slept_at, slept_at.since(turned_at));
        }
    }

    /// Runs one turn. Returns true if the loop has finished.
    fn turn(&mut self, now: Nanos, events: &Events) -> Result<bool, ServerError> {
        self.counters.turns += 1;
        // 1. Take the changes of the other regions, so that this turn uses the current budget.
        self.exchange_regions(now)?;

        // 2. Serve HTTP and signals, and queue the sockets that are ready. Connections that are
        //    left over from the last turn stay ahead of those with new input.
        if self.has_more_http() {
            self.serve_http(now, HTTP);
        }
        for event in events {
            self.take_event(now, event)?;
        }

        // 3. Give the node its peer messages and finished jobs. They commit earlier writes and keep
        //    the leader in office, so they must not wait for clients.
        self.serve_peers(now)?;
        self.finish_jobs(now);

        // 4. Serve the clients. A new connection is read in the turn that accepts it. Requests
        //    about all connections come last, because `serve` holds only one connection.
        self.accept(now);
        self.check_due_logins(now);
        self.serve_ready(now);
        self.answer_questions(now);
        self.start_stretch();

        // 5. The reads may have exceeded a memory limit.
        self.shed_input(now);
        self.shed_http2(now);

        // 6. Run the node's timers, and end its turn, which submits all admitted writes as one log
        //    group. Both steps read the clock again. The requests of this turn must not look newer
        //    than a change of users that is applied now. The read lease and the age of stale reads
        //    must include any pause since the turn began.
        if self.service.next_wakeup().is_some_and(|at| at <= now) {
            self.service.step(self.clock.now(), Event::Tick, &mut self.effects);
        }
        self.service.step(self.clock.now(), Event::EndOfTurn, &mut self.effects);
        self.follow_state(now);
        self.continue_drain(self.clock.now());
        self.trace_cache = TraceCache::default();

        // 7. Send messages and replies while the disk writes the log group.
        self.respond(now)?;

        // 8. Do the work that no request waits for. Timeouts are checked after this turn's reads
        //    and writes, so that a late loop does not blame its clients.
        self.input_rate.turn(now, self.clients.input_bytes() > 0);
        self.sweep(now);
        self.feed_recorder(now);
        self.serve_viewers(now);
        self.settings.tls.poll_files(now, &*self.jobs);
        self.exchange_regions(now)?;
        self.announce(now)?;
        self.stopping.turn_ends(self.clock.now());
        self.stopping.is_over(now, self.settings.drain_timeout, &self.clients)
    }

    /// Encodes and sends the messages and replies of the turn.
    fn respond(&mut self, now: Nanos) -> Result<(), ServerError> {
        if self.effects.is_empty() && self.clients.dirty.is_empty() {
            self.peers.flush(now);
            return Ok(());
        }
        let begin = self.clock.now();
        self.responding_at = begin;
        // Everything is encoded first, so that each connection needs only one write.
        self.carry_out(now)?;
        self.peers.flush(now);
        self.send_all(now);
        // Only the bytes that the sockets did not take count against the output limit.
        self.shed_output(now);
        self.service.measured(Stage::Respond, self.clock.now().since(begin));
        Ok(())
    }

    /// Whether to poll for the log group in flight, because a sleep and a wakeup would double a
    /// single client's latency. The loop polls only while few requests wait, and at most [`AWAKE`]
    /// for each group. Many requests keep it busy anyway.
    fn stays_awake(&mut self, now: Nanos) -> bool {
        let is_crowded = self.region.as_ref().is_some_and(|region| region.is_crowded);
        let Some(group) = self.service.few_wait_for_log().filter(|_| !is_crowded) else {
            return false;
        };
        match self.awake {
            Some((of, until)) if of == group => now < until,
            _ => {
                self.awake = Some((group, now.plus(AWAKE)));
                true
            }
        }
    }

    /// How long `poll` may block: `None` without a limit.
    fn timeout(&mut self, now: Nanos) -> Option<Duration> {
        let more =
            !self.clients.ready.is_empty() || !self.effects.is_empty() || self.has_more_http();
        if more || self.listener.has_work() || self.stays_awake(now) {
            return Some(Duration::ZERO);
        }
        let due = [
            self.service.next_wakeup(),
            self.peers.next_wakeup(),
            self.login_delays.next_due(),
            self.sweep_at,
            self.listener.next_wakeup(),
            self.explain_at,
            self.leaving.next_wakeup(),
            self.rounds.next_wakeup(self.has_viewers()),
            self.settings.tls.next_poll(),
            self.stopping.next_wakeup(now, self.settings.drain_timeout),
        ];
        due.into_iter().flatten().min().map(|at| Duration::from_nanos(at.since(now)))
    }

    fn take_event(&mut self, now: Nanos, event: &mio::event::Event) -> Result<(), ServerError> {
        let token = event.token().0;
        match token {
            WAKE => {}
            LISTEN => self.listener.on_event(),
            SIGNAL => self.take_signals(now)?,
            _ if self.http.as_ref().is_some_and(|http| http.owns(token)) => {
                self.serve_http(now, token);
            }
            _ if Peers::owns(token) => self.peers.on_event(now, event),
            _ => self.clients.on_event(now, event),
        }
        Ok(())
    }

    /// Reads the links, and passes their events to the node.
    fn serve_peers(&mut self, now: Nanos) -> Result<(), ServerError> {
        let mut happened = std::mem::take(&mut self.happened);
        self.peers.turn(now, &self.service, &mut self.scratch, &mut happened);
        let read_at = self.clock.now();
        for what in happened.drain(..) {
            let event = match what {
                Happened::Event(event) => event,
                Happened::Died(peer) => {
                    self.service.peer_died(read_at, peer);
                    continue;
                }
                Happened::Claimed { member, by } => {
                    self.service.claimed(read_at, member, by);
                    continue;
                }
                Happened::Offered(node) => {
                    self.take_number(node)?;
                    continue;
                }
                Happened::Up { token, facts } => {
                    // Messages from before the node knew this link must not be sent on it.
                    self.carry_out(now)?;
                    if !self.peers.activate(now, token, facts.replica) {
                        // The link ended before the node learned of it.
                        continue;
                    }
                    Event::PeerUp(facts)
                }
            };
            self.service.step(read_at, event, &mut self.effects);
        }
        self.happened = happened;
        Ok(())
    }

    fn has_more_http(&self) -> bool {
        self.http.as_ref().is_some_and(HttpPort::has_more)
    }

    fn gauges(&self) -> Gauges {
        Gauges {
            connections: self.clients.len(),
            input_bytes: self.clients.input_bytes(),
            output_bytes: self.clients.output_bytes(),
        }
    }

    fn serve_http(&mut self, now: Nanos, token: usize) {
        self.service.set_links(self.peers.status(now), wall_ms());
        let gauges = self.gauges();
        let Some(http) = &mut self.http else { return };
        let view = View {
            service: &self.service,
            reloader: self.reloader.as_ref(),
            counters: &self.counters,
            calls: &self.calls,
            peers: &self.peers,
            gauges,
            started: self.started,
            draining: self.stopping.is_asked(),
            now,
        };
        http.on_event(token, now, self.poll.registry(), &view);
        self.plan_sweep(now);
    }

    fn finish_jobs(&mut self, now: Nanos) {
        if !self.jobs.has_completions() {
            return;
        }
        let mut completions = std::mem::take(&mut self.completions);
        self.jobs.poll(&mut completions);
        // This time must not be earlier than that of the peer messages of this turn.
        let done_at = self.clock.now();
        for completion in completions.drain(..) {
            if completion.lane == Lane::Manifest {
                let ns = completion.finished_at.since(completion.started_at);
                self.counters.manifest_time.record(ns);
            }
            let Some(completion) = self.peers.job_done(now, completion) else { continue };
            let Some(completion) = self.certified(completion) else { continue };
            let Some(completion) = self.reloaded(now, completion) else { continue };
            let Some(completion) = self.stretched(now, completion) else { continue };
            let Some(completion) = self.composed(now, completion) else { continue };
            let Some(completion) = self.recorder.job_done(completion) else { continue };
            self.service.step(done_at, Event::JobDone(completion), &mut self.effects);
        }
        self.completions = completions;
    }

    /// Queues a connection that can continue without a new event, or closes one that is finished.
    fn requeue(&mut self, now: Nanos, key: ClientKey) {
        let Some(client) = self.clients.get(key) else { return };
        if client.lingering.is_some() {
            return;
        }
        let connection = &client.connection;
        if connection.finished() {
            // TLS must send its buffered bytes first. The next writable edge calls this again.
            if !client.socket.is_unsent() {
                self.finish(now, key);
            }
            return;
        }
        if connection.can_resume() || client.wants_read() {
            self.clients.mark_ready(now, key);
        }
    }

    fn close(&mut self, now: Nanos, key: ClientKey, reason: CloseReason) {
        let Some(mut client) = self.clients.remove(key) else { return };
        if let Err(e) = self.poll.registry().deregister(&mut client.socket) {
            log_failed("deregistering", key, &e);
        }
        self.counters.closed[reason as usize] += 1;
        self.records.closed(key.number());
        if !client.refused {
            let event = Event::ConnectionClosed { conn: key.number() };
            self.service.step(now, event, &mut self.effects);
        }
        self.listener.end_pause(now);
    }

    /// Carries out the node's effects, including those that result from closing connections
    /// meanwhile.
    fn carry_out(&mut self, now: Nanos) -> Result<(), ServerError> {
        while !self.effects.is_empty() {
            let mut effects = std::mem::take(&mut self.effects);
            for effect in effects.drain(..) {
                match effect {
                    Action::Reply { origin, opcode, response, path } => {
                        self.reply(now, (origin, opcode), &response, path);
                    }
                    Action::Send(message) => self.peers.send(now, &message),
                    Action::Belongs(cluster) => self.peers.belongs(now, cluster),
                    Action::Begin { to, cluster, members } => {
                        self.peers.begin(now, to, cluster, members);
                    }
                    Action::Introduce { token, node, address } => {
                        let is_claim = self.service.claims(beachdb_base::NodeId::ZERO, &address);
                        self.peers.introduce(now, node, &address, token, is_claim);
                    }
                    Action::StartRegion(region) => self.start_region(region)?,
                    Action::Removed => self.removed(now),
                    Action::Observed(_) => {}
                    Action::Drained => self.drained(now),
                    Action::Fatal(error) => return Err(ServerError::Fatal(error)),
                }
            }
            if self.effects.is_empty() {
                self.effects = effects;
            }
        }
        Ok(())
    }

    fn reply(
        &mut self,
        now: Nanos,
        (origin, opcode): (Origin, Opcode),
        response: &Response,
        mut path: Breakdown,
    ) {
        let key = ClientKey::of(origin.conn);
        let has_room = self.finds_room_for(now, key, response);
        let Some(client) = self.clients.get(key) else {
            self.counters.late_replies += 1;
            return;
        };
        let refusal = client.connection.refusal(response, has_room);
        if refusal.is_some() {
            self.service.read_refused(opcode);
        }
        let response = refusal.as_ref().unwrap_or(response);
        if let Response::Error(error) = response {
            self.note_error(now, key, opcode, error.code);
        }
        let client = &mut self.clients[key];
        let unsent = client.connection.output().held_bytes();
        let explain = client.connection.reply(now, opcode, origin.request_id, response);
        path.until(Stage::Respond, self.responding_at);
        self.recorder.answered(opcode, path.total());
        self.traffic.answered(now, (opcode, response), &path, || self.service.view().last_seq);
        let reply_bytes = client.connection.output().held_bytes() - unsent;
        let record = RequestRecord {
            reply_bytes,
            explain,
            ..RequestRecord::new(origin.request_id, opcode, response, path)
        };
        self.records.answered(origin.conn, &client.caller, &record);
        // The reply to a call of etcd's API is encoded in a later turn, if at all.
        if reply_bytes == 0 || !client.connection.output_mut().follow(&record) {
            self.records.finished(origin.conn, &client.caller, &record);
        }
        self.counters.replies += 1;
        // A single reply is sent whatever its size.
        let is_slow = unsent > 0 && client.connection.output().len() > CONNECTION_OUTPUT_HARD_BYTES;
        self.clients.note_output(key);
        if is_slow {
            self.close_slow_reader(now, key);
        }
    }

    fn plan_sweep(&mut self, now: Nanos) {
        if self.sweep_at.is_none() {
            let shortest = self.settings.timeouts.idle.min(self.settings.timeouts.frame);
            self.sweep_at = Some(now.plus((shortest / 4).min(1_000_000_000)));
        }
    }

    /// Checks the timeouts of all connections, if a sweep is due.
    fn sweep(&mut self, now: Nanos) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }
        self.sweep_at = None;
        if self.http.as_ref().is_some_and(HttpPort::stalled) {
            self.serve_http(now, HTTP);
        }
        let http_left = self.http.as_mut().is_some_and(|http| http.sweep(now));
        for key in self.clients.keys() {
            self.sweep_one(now, key);
        }
        if !self.clients.is_empty() || http_left {
            self.plan_sweep(now);
        }
    }

    fn sweep_one(&mut self, now: Nanos, key: ClientKey) {
        // The user of a certificate may have been added after the handshake.
        self.identify(key);
        let client = &mut self.clients[key];
        client.usage.sample(now);
        if let Some(since) = client.lingering {
            if now.since(since) >= LINGER {
                self.close(now, key, CloseReason::Finished);
            }
            return;
        }
        if client.socket.is_late(now) {
            self.counters.timeouts += 1;
            return self.close(now, key, CloseReason::Failed);
        }
        let timeouts = self.settings.timeouts;
        // Replies that TLS has taken are not in the connection's output any more.
        if client.socket.is_unsent() && client.connection.is_deaf(now, timeouts) {
            return self.close(now, key, CloseReason::SlowReader);
        }
        if client.readable {
            client.connection.left_waiting(now);
        }
        match client.connection.check_time(now, timeouts) {
            Patience::Fine if client.connection.can_resume() => self.requeue(now, key),
            Patience::Fine => {}
            Patience::Deaf => self.close(now, key, CloseReason::SlowReader),
            Patience::Told => {
                self.counters.timeouts += 1;
                self.clients.note_output(key);
            }
        }
    }

    /// Prints the `ready` line once. While the node is not ready, logs the reason periodically.
    fn announce(&mut self, now: Nanos) -> Result<(), ServerError> {
        if !self.service.is_ready() {
            self.explain(now);
            return Ok(());
        }
        if self.explain_at.take().is_some() {
            // The sweep wakes the calls of etcd's API that have waited for a leader.
            self.sweep_at = Some(now);
        }
        if self.announced {
            return Ok(());
        }
        self.announced = true;
        if self.region.as_ref().is_some_and(|region| !region.prints_ready) {
            log::info!("regions: ready role={} listen={}", self.service.role(), self.listen);
            return Ok(());
        }
        let http = match &self.http {
            Some(http) => http.listeners().local_addr()?.to_string(),
            None => "off".into(),
        };
        crate::print_line(format!(
            "beachd ready node={} role={} listen={} http={http} data={}",
            self.settings.node_id,
            self.service.role(),
            self.listen,
            self.settings.data_dir,
        ));
        Ok(())
    }

    fn explain(&mut self, now: Nanos) {
        if self.stopping.is_asked() {
            self.explain_at = None;
        } else if self.explain_at.is_none_or(|at| at <= now) {
            // The reason includes why other nodes cannot be reached.
            self.service.set_links(self.peers.status(now), wall_ms());
            if self.explain_at.is_some()
                && let Err(reason) = self.service.ready(now)
            {
                log::warn!("ready: not yet reason={reason:?}");
            }
            self.explain_at = Some(now.plus(EXPLAIN));
        }
    }
}

/// Clients connect and disconnect all the time, so an error of a connection is logged for debugging
/// only.
fn log_failed(doing: &str, key: ClientKey, error: &io::Error) {
    let connection = key.number();
    let error = error.to_string();
    log::debug!(
        "clients: a connection failed connection={connection} doing={doing} error={error:?}"
    );
}

#[cfg(test)]
mod tests;
