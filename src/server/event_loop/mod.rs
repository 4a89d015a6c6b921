//! The event loop of a region. One thread serves every socket, in *turns*.
//!
//! The node, which contains Raft and the storage engine, has no sockets. It receives events and
//! returns *actions*, such as a message to send or a reply to a client. This loop connects it to
//! the operating system. In each turn, the loop waits for input, passes the input to the node, and
//! carries out the actions. Disk work runs as *jobs* on other threads. The writes of a turn are
//! appended to the log together, as a *log group* that needs only one sync.
//!
//! ```text
//!  wait ─▶ peer messages ─▶ finished jobs ─▶ client requests ─▶ timers ─▶ end of turn ─▶ send
//! ```
//!
//! [`EventLoop::turn`] explains the order of these steps. The loop passes events between its
//! parts. Each part keeps its state private, and works with the [`Context`] and the [`Clients`].
//!
//! Invariants:
//! - *Fair*: in each turn, a connection gets one read of at most `READ_BUDGET_BYTES`. Its requests
//!   are admitted in rounds of [`REQUESTS_PER_ROUND`](beachdb_base::limits::REQUESTS_PER_ROUND),
//!   alternating with the other connections. The loop does not sleep while requests are left.
//! - *Short turns*: a turn serves clients for at most [`TURN_BUDGET`]. The remaining connections of
//!   a batch then only buffer their input. If the budget is too short for all ready connections,
//!   the loop alternates between users.
//! - *Batched*: small reads and writes of connections without TLS share their system calls
//!   ([`Network::run_batch`](net::Network::run_batch)).
//! - *Submit, then write*: the log group of a turn is submitted before the replies of the turn are
//!   encoded and sent, so the disk and the loop work in parallel.
//! - *Peers first*: peer messages are read before client requests, and sent before replies.
//!   Heartbeats and acknowledgements therefore never wait for thousands of clients.
//! - *Read, then timed*: the node gets peer messages, and serves reads, with a time that was taken
//!   after the bytes were read. Read leases rely on this, because the process may be paused between
//!   a clock reading and a socket read. Sent messages carry an earlier time.
//! - *Bounded*: [`beachdb_base::limits`] limits the connections, their incomplete requests, and
//!   their unsent bytes. If file descriptors run out, the listener pauses.
//! - An idle loop sleeps, even while requests wait for the disk.
//! - The key of a connection contains a generation, so a late reply never reaches a later
//!   connection in the same slot.
//!
//! The node admits and answers the requests for data. The loop answers only those about
//! connections, and refuses a result that does not fit in the output. It never waits for a file.

mod accepting;
mod admin;
mod client_table;
mod connection_limits;
mod context;
mod dispatcher;
mod draining;
mod founding;
mod handshakes;
mod limits;
mod logins;
mod membership;
mod memory_gauge;
mod neighbors;
mod ports;
mod queue_limits;
mod readiness;
mod reconnects;
mod recording;
mod reloading;
mod reply_limits;
mod request_limits;
mod scratch_jobs;
mod sending;
pub mod service;
mod serving;
mod sweep;
mod website;

pub use context::{Context, LoopConfig};
pub use limits::Limits;
pub use neighbors::RegionHandle;
pub use ports::Ports;
pub use queue_limits::first_queue_bytes;
pub use service::Service;

use crate::ServerError;
use crate::clients::client::ClientKey;
use crate::clients::login_delays::LoginDelays;
use crate::clients::password_lane::PasswordLane;
use crate::clients::request_records::RequestRecord;
use crate::config::reload::Reloader;
use crate::daemon::system::SIGNAL_TOKEN;
use crate::http::HttpPort;
use crate::jobs::JobResult;
use crate::net::listeners::Listeners;
use crate::observation::limit_hits::Limit;
use crate::observation::recorder::Dumper;
use crate::peers::{Happened, Peers};
use accepting::Acceptor;
use admin::ClientAdmin;
use beachdb_base::Nanos;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::dump::DumpReason;
use beachdb_base::limits::CONNECTION_OUTPUT_HARD_BYTES;
use beachdb_base::trace::Stage;
use beachdb_env::net::{self, WAKE_TOKEN};
use beachdb_env::{Completion, JobId, Jobs, Lane};
use beachdb_node::handshake::Report;
use beachdb_node::{Action, Event, Node, Origin};
use beachdb_page::roles::Standing;
use beachdb_proto::{ErrorCode, Opcode, Reply, Survey};
use client_table::Clients;
use connection_limits::ConnectionLimits;
use draining::Stopping;
use handshakes::Handshakes;
use membership::Leaving;
use readiness::Readiness;
use reconnects::Reconnects;
use recording::Recorder;
use request_limits::RequestLimits;
use signal_hook::consts::{SIGHUP, SIGUSR1};
use std::io::{self, IsTerminal};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use website::Website;

/// The most bytes that are read from one connection in a turn.
const READ_BUDGET_BYTES: usize = 256 << 10;

/// Tokens below 2^32 are reserved for the server. A client's token is its key, which is larger.
const LISTEN: usize = 1;
const HTTP: usize = 16;

/// How long a turn serves connections before it proposes the writes, carries out the actions, and
/// sends the replies.
const TURN_BUDGET: u64 = 10_000_000;
/// A wakeup that is this late means that the process or the machine was paused.
const PAUSE_THRESHOLD_NS: u64 = 500_000_000;

/// Why a loop has ended.
#[derive(Debug)]
pub enum End {
    /// The drain is complete.
    Drained,
    /// The node has changed its directory, and must be opened again.
    Reopen,
    /// The process must stop.
    Failed(ServerError),
}

impl From<ServerError> for End {
    fn from(error: ServerError) -> Self {
        Self::Failed(error)
    }
}

/// The event loop, which owns the node, the connections, and the other parts of the server.
pub struct EventLoop {
    cx: Context,
    clients: Clients,

    // The parts.
    acceptor: Acceptor,
    handshakes: Handshakes,
    login_delays: LoginDelays,
    passwords: PasswordLane,
    request_limits: RequestLimits,
    connection_limits: ConnectionLimits,
    admin: ClientAdmin,
    website: Website,
    recorder: Recorder,
    readiness: Readiness,
    leaving: Leaving,
    reconnects: Reconnects,
    stopping: Stopping,
    region: Option<RegionHandle>,

    // The sources of input, and their buffers.
    events: Vec<net::Event>,
    scratch: Vec<u8>,
    happened: Vec<Happened>,
    completions: Vec<Completion>,

    /// When the last turn began, and when it ended.
    last_turn: (Nanos, Nanos),
    /// When the next turn is due without an event. `None` means never.
    due: Option<Nanos>,
    /// When the node needs a tick, as of the end of the last turn. Work that becomes due during a
    /// turn is done at the end of that turn, or at once in the next one.
    tick_due: Option<Nanos>,
    /// The last turn had no time for all ready connections.
    is_behind: bool,
    /// The node has received requests after the end of its last turn, so it needs another one.
    has_late_requests: bool,
}

impl EventLoop {
    /// Creates the loop, whose first turn is due at once.
    pub fn new(
        cx: Context,
        listener: Listeners,
        http: Listeners,
        dumper: Dumper,
        region: Option<RegionHandle>,
    ) -> Self {
        let listen = listener.addresses().next();
        let http_address = http.addresses().next();
        Self {
            clients: Clients::new(Rc::clone(&cx.etcd.values)),
            readiness: Readiness::new(listen, http_address),
            acceptor: Acceptor::new(cx.now, listener),
            handshakes: Handshakes::default(),
            login_delays: LoginDelays::default(),
            passwords: PasswordLane::default(),
            request_limits: RequestLimits::default(),
            connection_limits: ConnectionLimits::default(),
            admin: ClientAdmin::default(),
            website: Website::new(HttpPort::new(http, HTTP)),
            recorder: Recorder::new(dumper),
            leaving: Leaving::default(),
            reconnects: Reconnects::default(),
            stopping: Stopping::default(),
            region,
            events: Vec::new(),
            scratch: vec![0; READ_BUDGET_BYTES],
            happened: Vec::new(),
            completions: Vec::new(),
            last_turn: (cx.now, cx.now),
            due: Some(cx.now),
            tick_due: cx.service.next_wakeup(),
            is_behind: false,
            has_late_requests: false,
            cx,
        }
    }

    /// Whether the node's replica was removed from its region.
    pub const fn is_removed(&self) -> bool {
        self.stopping.is_removed()
    }

    pub fn node(&self) -> &Node {
        self.cx.service.node()
    }

    /// The lanes of the node and the loop.
    pub fn jobs(&self) -> Arc<dyn Jobs> {
        Arc::clone(&self.cx.jobs)
    }

    /// When [`EventLoop::step`] stops waiting, unless an event comes first.
    pub const fn due(&self) -> Option<Nanos> {
        self.due
    }

    /// Closes the node and all connections. The ports stay open, and the settings stay in force.
    pub fn close(self) -> (Ports, Reloader) {
        let mut ports = Ports {
            listener: self.acceptor.listeners,
            peer: self.cx.peers.into_listener(),
            http: self.website.http.listeners,
        };

        // The next loop has a new clock, so a pause must not outlast this one.
        ports.listener.end_pause();
        ports.peer.end_pause();
        ports.http.end_pause();
        (ports, self.cx.settings.reloader)
    }

    /// Waits for input or a timer, and runs one turn. After an `Err`, the loop must not run again.
    pub fn step(&mut self) -> Result<(), End> {
        let result = self.wait_and_turn();
        if let (Err(_), Some(audit)) = (&result, &mut self.cx.audit) {
            audit.ended(self.cx.service.node(), &self.cx.actions);
        }
        result
    }

    fn wait_and_turn(&mut self) -> Result<(), End> {
        // Sleep until a socket, a job, a signal, or a timer needs a turn.
        let (turned_at, slept_at) = self.last_turn;
        let mut events = std::mem::take(&mut self.events);
        let timeout = self.due.map(|due| Duration::from_nanos(due.since(slept_at)));
        self.cx.network.wait(&mut events, timeout).map_err(ServerError::from)?;

        // A late wakeup or a long turn means that the process was paused. The node and the peers
        // must know this before they see any input, because the input may be old.
        let now = self.cx.clock.now();
        let due = self.due.unwrap_or(Nanos::MAX);
        let wake_lag = now.since(due);
        if wake_lag.max(slept_at.since(turned_at)) >= PAUSE_THRESHOLD_NS {
            self.cx.service.node_mut().note_stand_still(now);
            self.cx.peers.stood_still(now);
        }

        // The lag is recorded only if a timer has ended a real sleep.
        if events.is_empty() && now >= due && due > slept_at {
            self.cx.counters.wake_lag.record(wake_lag);
        }

        self.turn(now, &events)?;
        self.events = events;

        let ended_at = self.cx.clock.now();
        self.recorder.record_turn(&mut self.cx, ended_at, ended_at.since(now));
        self.last_turn = (now, ended_at);
        self.due = self.next_wakeup(ended_at);
        Ok(())
    }

    /// Runs one turn.
    fn turn(&mut self, now: Nanos, events: &[net::Event]) -> Result<(), End> {
        debug_assert!(now >= self.cx.now, "the clock is monotonic");
        self.cx.now = now;
        self.cx.counters.turns += 1;

        // 1. Take the changes of the other regions, so that this turn uses the current budget.
        self.exchange_regions()?;

        // 2. Serve HTTP and signals, and queue the sockets that are ready. Connections that are
        //    left over from the last turn stay ahead of those with new input.
        if self.website.http.next_wakeup().is_some_and(|at| at <= now) {
            self.serve_http(HTTP);
        }
        for event in events {
            self.dispatch_event(*event)?;
        }

        // 3. Give the node its peer messages and finished jobs. They commit earlier writes and keep
        //    the leader in office, so they must not wait for clients.
        self.serve_peers()?;
        self.finish_jobs();

        // 4. Serve the clients. A new connection is read in the turn that accepts it. Requests
        //    about all connections come last, because `serve` holds only one connection.
        if !self.readiness.is_announced() && !self.stopping.is_asked() {
            self.acceptor.await_first_election(&self.cx);
        }
        let is_draining = self.stopping.is_asked();
        self.acceptor.accept(&mut self.cx, &mut self.clients, &mut self.handshakes, is_draining);
        self.handshakes.allow_steps(&mut self.cx, &mut self.clients);
        self.check_due_logins(now);
        self.serve_ready();
        self.admin.answer_questions(&mut self.cx, &mut self.clients);
        self.start_password_hash();

        // 5. The reads may have exceeded a memory limit.
        self.request_limits.limit_input(&mut self.cx, &mut self.clients);
        self.connection_limits.enforce(&mut self.cx, &mut self.clients);

        // 6. Run the node's timers, and end its turn, which submits all admitted writes as one log
        //    group. Both steps read the clock again. The requests of this turn must not look newer
        //    than a change of users that is applied now. The read lease and the age of stale reads
        //    must include any pause since the turn began.
        if self.tick_due.is_some_and(|at| at <= now) {
            self.cx.step(self.cx.clock.now(), Event::Tick);
        }
        self.cx.step(self.cx.clock.now(), Event::EndOfTurn);
        if self.cx.service.node().is_seed_due() && !self.stopping.is_asked() {
            return Err(founding::choose_seed(&mut self.cx));
        }
        if self.leaving.follow_state(&mut self.cx, &mut self.clients) && self.regions() <= 1 {
            // Bitnami's start script waits for etcd's words.
            let reason = "the member has been permanently removed from the cluster";
            log::warn!(
                "drain: exiting, because this member was removed from its cluster reason={reason:?}"
            );
            self.stopping.begin_drain(&mut self.cx, &mut self.clients);
        }
        self.reconnects.poll(&mut self.cx, &mut self.clients);
        if self.stopping.continue_drain(&mut self.cx, &self.clients) {
            // The kernel refuses new connections from now on.
            self.acceptor.listeners = Listeners::default();
        }

        // 7. Send messages and replies while the disk writes the log group. The record of a slow
        //    reply names the election that has ended in this turn.
        let standing = Standing::of(self.cx.service.node().raft());
        self.cx.records.roles.note(self.cx.now, self.cx.node_id(), standing);
        self.send_pulses_and_notices();
        self.respond()?;

        // 8. Do the work that no request waits for. Timeouts are checked after this turn's reads
        //    and writes, so that a late loop does not blame its clients.
        self.cx.etcd.events.clear();
        self.request_limits.end_turn(now, &self.clients);
        self.sweep();
        reply_limits::report(&mut self.cx, &self.clients);
        self.recorder.end_turn(&mut self.cx);
        self.ask_for_clocks();
        self.website.serve_viewers(&mut self.cx);
        reloading::poll_certificates(&mut self.cx);
        self.exchange_regions()?;
        self.readiness.announce(&mut self.cx, self.stopping.is_asked());

        if self.stopping.is_asked() {
            self.stopping.turn_ends(self.cx.clock.now());
        }
        if self.stopping.is_over(&self.cx, &self.clients)? {
            return Err(End::Drained);
        }
        Ok(())
    }

    /// For each pulse, it also reports the TCP quality of its link to the node.
    fn send_pulses_and_notices(&mut self) {
        let (node, peers) = (self.cx.service.node_mut(), &mut self.cx.peers);
        for pulse in node.take_pulses() {
            peers.send_pulse(&pulse);
            if let Some(quality) = peers.measure(pulse.to) {
                node.set_tcp_quality(pulse.to, quality);
            }
        }
        for (to, notice) in node.take_notices() {
            peers.send_notice(to, &notice);
        }
    }

    /// Encodes and sends the messages and replies of the turn.
    fn respond(&mut self) -> Result<(), ServerError> {
        if self.cx.actions.is_empty() && self.clients.dirty.is_empty() {
            self.cx.peers.flush(self.cx.now);
            return Ok(());
        }

        let begin = self.cx.clock.now();
        self.cx.responding_at = begin;
        // Everything is encoded first, so that each connection needs only one write.
        self.carry_out()?;
        self.cx.peers.flush(self.cx.now);
        let requests = self.cx.counters.requests;
        self.continue_calls();
        self.has_late_requests = self.cx.counters.requests > requests;
        sending::send_all(&mut self.cx, &mut self.clients);
        let ns = self.cx.clock.now().since(begin);
        self.cx.service.node_mut().stages_mut().record(Stage::Respond, ns);
        Ok(())
    }

    /// When the next turn is due without an event, but not before `now`.
    fn next_wakeup(&mut self, now: Nanos) -> Option<Nanos> {
        // Each turn asks the node and the peers for their timers only here.
        self.tick_due = self.cx.service.next_wakeup();
        let peers_due = self.cx.peers.plan_wakeup();

        let has_work = std::mem::take(&mut self.has_late_requests)
            || !self.clients.ready.is_empty()
            || !self.clients.dirty.is_empty()
            || !self.cx.actions.is_empty();
        if has_work {
            return Some(now);
        }

        // Otherwise the loop sleeps until the earliest timer of any part.
        self.acceptor.resume_after_close(&self.clients);
        let wakeups = [
            self.tick_due,
            peers_due,
            self.handshakes.next_wakeup(&self.cx, &self.clients),
            self.login_delays.next_due(),
            self.cx.timers.earliest(),
            self.acceptor.listeners.next_wakeup(),
            self.website.http.next_wakeup(),
            self.website.next_round(),
            self.cx.settings.tls.next_poll(),
            self.stopping.next_wakeup(now, self.cx.limits.drain_timeout),
        ];
        let earliest = wakeups.into_iter().flatten().min()?;
        Some(earliest.max(now))
    }

    /// Passes a readiness event to the part that owns its token.
    fn dispatch_event(&mut self, event: net::Event) -> Result<(), ServerError> {
        let token = event.token;
        match token {
            WAKE_TOKEN => {}
            LISTEN => self.acceptor.listeners.on_event(),
            SIGNAL_TOKEN => self.handle_signals()?,
            _ if self.website.http.owns(token) => self.serve_http(token),
            _ if Peers::owns(token) => self.cx.peers.on_event(self.cx.now, event),
            _ => self.clients.on_event(self.cx.now, event),
        }
        Ok(())
    }

    /// Handles the pending signals. SIGHUP reloads the settings, and SIGUSR1 writes the flight
    /// recorder. Any other signal starts the drain, and a second one ends it.
    fn handle_signals(&mut self) -> Result<(), ServerError> {
        let signals = self.cx.system.take_signals();
        if signals.contains(&SIGUSR1) {
            self.recorder.write(&*self.cx.jobs, DumpReason::Signal);
        }

        // A terminal sends SIGHUP when it closes. The daemon then stops, because its keyboard can
        // no longer stop it.
        let hangup_reloads = !self.cx.settings.on_terminal || io::stdin().is_terminal();
        let others = signals.into_iter().filter(|signal| *signal != SIGUSR1);
        let (reload, stop): (Vec<i32>, Vec<i32>) =
            others.partition(|signal| *signal == SIGHUP && hangup_reloads);
        if !reload.is_empty() {
            reloading::begin(&mut self.cx);
        }

        // The first stop signal starts the drain. A second one stops the server without waiting.
        if self.stopping.is_second(self.cx.now, &stop) {
            return Err(ServerError::Impatient);
        }
        if !stop.is_empty() && !self.stopping.is_asked() {
            log::info!(
                "drain: received a signal, finishing queued requests connections={}",
                self.clients.len()
            );
            self.stopping.begin_drain(&mut self.cx, &mut self.clients);
        }
        Ok(())
    }

    /// The number of regions in the process.
    fn regions(&self) -> usize {
        self.region.as_ref().map_or(1, RegionHandle::count)
    }

    /// Exchanges state with the other regions of the process, and applies any new limits.
    fn exchange_regions(&mut self) -> Result<(), ServerError> {
        if let Some(region) = &mut self.region
            && region.exchange(&mut self.cx)?
        {
            reloading::apply(&mut self.cx, region.count());
        }
        Ok(())
    }

    /// Reads the links, and passes their events to the node.
    fn serve_peers(&mut self) -> Result<(), End> {
        let Context { now, service, peers, .. } = &mut self.cx;
        peers.turn(*now, service.node(), &mut self.scratch, &mut self.happened);
        if self.happened.is_empty() {
            return Ok(());
        }

        // Read leases need a time that was taken after the bytes were read.
        let read_at = self.cx.clock.now();
        let mut happened = std::mem::take(&mut self.happened);
        for peer_event in happened.drain(..) {
            if let Happened::Up { facts, .. } | Happened::Event(Event::PeerUp(facts)) = &peer_event
            {
                membership::log_link(&self.cx, facts);
            }

            let node = self.cx.service.node_mut();
            match peer_event {
                Happened::Event(event) => self.cx.step(read_at, event),
                Happened::Died(peer) => node.peer_died(read_at, peer),
                Happened::Called { report: Report::Offered(_), .. }
                | Happened::Survey { survey: Survey { asker: None, .. }, .. }
                    if self.stopping.is_asked() => {}
                Happened::Called { report, address, cluster } => {
                    founding::take_call(&mut self.cx, read_at, report, &address, cluster)?
                }
                Happened::Outdated(since) => node.refused_as_outdated(read_at, since),
                Happened::Pulse { from, pulse, is_returned } => {
                    node.receive_pulse(read_at, from, pulse, is_returned);
                }
                Happened::Notice { from, cluster, notice } => {
                    node.receive_notice(read_at, from, cluster, notice);
                }
                Happened::ListedRival(address) => node.found_listed_rival(read_at, address),
                Happened::Surveyed { token, asked: (asked, address), reply } => {
                    node.surveyed(read_at, token, (asked, &address), &reply)
                }
                Happened::Survey { token, survey } => {
                    founding::answer_survey(&mut self.cx, token, survey)?
                }
                Happened::Up { token, facts } => {
                    // Messages from before the node knew this link must not be sent on it.
                    self.carry_out()?;
                    // The link may have ended before the node learned of it.
                    if self.cx.peers.activate(self.cx.now, token, facts.replica) {
                        self.cx.step(read_at, Event::PeerUp(facts));
                    }
                }
            }
        }

        // The next turn reuses the buffer.
        self.happened = happened;
        Ok(())
    }

    fn serve_http(&mut self, token: usize) {
        self.website.serve(&mut self.cx, token, self.clients.gauges(), self.stopping.is_asked());
    }

    /// Passes each finished job to the part that has submitted it.
    fn finish_jobs(&mut self) {
        if !self.cx.jobs.has_completions() {
            return;
        }

        let mut completions = std::mem::take(&mut self.completions);
        self.cx.jobs.poll(&mut completions);
        // This time must not be earlier than that of the peer messages of this turn.
        let done_at = self.cx.clock.now();
        for done in completions.drain(..) {
            if done.lane == Lane::Manifest {
                let ns = done.finished_at.since(done.started_at);
                self.cx.counters.manifest_time.record(ns);
            }

            match done.output.downcast::<JobResult>() {
                Ok(result) => {
                    self.take_result(done.id, *result, done.finished_at.since(done.submitted_at))
                }
                // All other jobs are the node's.
                Err(output) => self.cx.step(done_at, Event::JobDone(Completion { output, ..done })),
            }
        }
        self.completions = completions;
    }

    /// Takes the result of one of the loop's jobs, which was submitted `ns` before it ended.
    fn take_result(&mut self, job: JobId, result: JobResult, ns: u64) {
        match result {
            JobResult::Certificates(reading) => reloading::use_certificates(&mut self.cx, *reading),
            JobResult::Settings(loaded) => {
                if reloading::adopt_settings(&mut self.cx, *loaded) {
                    let regions = self.regions();
                    reloading::apply(&mut self.cx, regions);
                }
            }
            JobResult::Addresses(found) => self.cx.peers.resolved(self.cx.now, job, found),
            JobResult::PasswordHash(waiter, hash) => {
                self.passwords.finish(ns);
                self.use_hash(waiter, hash);
            }
            JobResult::Scratch(origin, result) => scratch_jobs::reply(&mut self.cx, origin, result),
            JobResult::PageFrame(composer, frame) => {
                self.website.broadcast(self.cx.now, composer, &frame);
            }
            JobResult::Dump(written) => self.recorder.log_written(written),
        }
    }

    /// Carries out the node's actions, including those that result from closing connections
    /// meanwhile.
    fn carry_out(&mut self) -> Result<(), ServerError> {
        while !self.cx.actions.is_empty() {
            let mut actions = std::mem::take(&mut self.cx.actions);
            for action in actions.drain(..) {
                self.act(action)?;
            }

            // Reuse the buffer, unless new actions were added in the meantime.
            if self.cx.actions.is_empty() {
                self.cx.actions = actions;
            }
        }
        Ok(())
    }

    fn act(&mut self, action: Action) -> Result<(), ServerError> {
        let now = self.cx.now;
        match action {
            Action::Send(message) => self.cx.peers.send(now, &message),
            Action::Belongs(cluster) => self.cx.peers.belongs(now, cluster),
            Action::Begin { to, cluster, members } => {
                self.cx.peers.begin(now, to, cluster, members);
            }
            Action::Introduce { token, node, address } => {
                let kind = self.cx.service.node().probe_kind(token, &address);
                self.cx.peers.introduce(now, node, &address, token, kind);
            }
            Action::StartRegion(id) => {
                if let Some(region) = &self.region {
                    region.start(&self.cx, id)?;
                }
            }
            Action::Removed => self.stopping.removed(&mut self.cx, &mut self.clients),
            Action::Observed(_) => {}
            Action::Drained => self.stopping.drained(&mut self.cx, &mut self.clients),
            Action::Fatal(error) => return Err(ServerError::Fatal(error)),
            Action::Reply { origin, opcode, reply, path } => {
                self.reply(origin, opcode, reply, path)
            }
        }
        Ok(())
    }

    /// Encodes a reply into the output of its connection, and records its request.
    fn reply(&mut self, origin: Origin, opcode: Opcode, mut reply: Reply, mut path: Breakdown) {
        let key = ClientKey::of(origin.conn);
        let Some(client) = self.clients.get(key) else {
            self.cx.counters.late_replies += 1;
            return;
        };

        // The audit file gets the node's outcome, even if the client cannot take it. The calls of
        // etcd's API share a connection, so its last user may not be the user of this request.
        let address = client.caller.address;
        if let Some(audit) = &mut self.cx.audit {
            let user = client.caller.user.as_deref().filter(|_| !client.connection.speaks_etcd());
            audit.answered(self.cx.service.node(), (origin, address), user, opcode, &reply);
        }

        // A result that the connection cannot take is replaced with an error.
        match &reply {
            Reply::Done(response) => {
                let fits = reply_limits::fits(&self.cx, &self.clients, client, response);
                if let Some(refusal) = client.connection.refusal(response, fits) {
                    self.cx.service.read_refused(opcode);
                    reply = refusal.into();
                    if self.cx.hit(Limit::ReplyMemory, address) {
                        log::warn!(
                            "clients: refused a result for lack of memory, raise request-memory to allow more client={address}"
                        );
                    }
                }
            }
            Reply::Refused(refusal) if refusal.error.code == ErrorCode::Busy => {
                if self.cx.hit(Limit::Busy, address) {
                    let reason = &refusal.error.message;
                    log::info!("clients: replied BUSY client={address} reason={reason:?}");
                }
            }
            Reply::Refused(_) | Reply::Described(_) => {}
        }
        let client = &mut self.clients[key];
        if let Some(code) = reply.code() {
            self.admin.note_error(self.cx.now, client, opcode, code);
        }

        // Record the latency before the encoding consumes the reply.
        path.until(Stage::Respond, self.cx.responding_at);
        self.recorder.answered(opcode, path.total(), self.cx.limits.p99_bound);
        self.website.answered(&self.cx, opcode, &reply, &path);
        let mut record = RequestRecord::new(origin.request_id, opcode, &reply, path);

        // Encode the reply. The socket is written later, once for all replies of the turn.
        let unsent = client.connection.output().held_bytes();
        record.explain = client.connection.deliver(self.cx.now, opcode, origin.request_id, reply);
        record.reply_bytes = client.connection.output().held_bytes() - unsent;
        self.cx.records.answered(origin.conn, &client.caller, &record);

        // The reply to a call of etcd's API is encoded later, if at all.
        if record.reply_bytes == 0 || !client.followed.add(client.connection.output(), &record) {
            self.cx.records.finished(origin.conn, &client.caller, &record);
        }
        self.cx.counters.replies += 1;

        // Disconnect a client that reads too slowly. A single reply is sent whatever its size.
        let is_slow = unsent > 0 && client.connection.output().len() > CONNECTION_OUTPUT_HARD_BYTES;
        self.clients.note_output(key);
        if is_slow {
            self.clients.close_slow_reader(&mut self.cx, key);
        }
    }

    /// Checks the timeouts of all connections, if a sweep is due.
    fn sweep(&mut self) {
        if !self.cx.take_due_sweep() {
            return;
        }

        let http_needs_sweep = self.website.http.sweep(self.cx.now);
        reply_limits::close_stalled(&mut self.cx, &mut self.clients);
        for key in self.clients.keys() {
            queue_limits::sweep(&self.cx, &mut self.clients, key);
            sweep::check_timeouts(&mut self.cx, &mut self.clients, key);
        }

        if !self.clients.is_empty() || http_needs_sweep {
            self.cx.plan_sweep();
        }
    }
}

#[cfg(test)]
mod tests;
