//! [`Context`]: the state with which every part of the loop works.

use super::limits::Limits;
use super::memory_gauge::MemoryGauge;
use super::service::Service;
use crate::audit::{Auditor, Record, Request};
use crate::clients::login_clock::LoginClock;
use crate::clients::refused_clients::{Cause, session_error};
use crate::clients::request_records::RequestRecords;
use crate::clients::rules::ClientRules;
use crate::config::exposure::allows_host;
use crate::config::reload::Reloader;
use crate::daemon::system::System;
use crate::net::tls_config::TlsConfig;
use crate::observation::counters::{Counters, Gauges, process_metrics};
use crate::observation::limit_hits::Limit;
use crate::observation::metrics::etcd::{self, CallCounts};
use crate::observation::metrics::{Metric, Scrape, node_metrics};
use crate::peers::Peers;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::net::Network;
use beachdb_env::{Clock, Disk, Env, Jobs};
use beachdb_etcd::{Api, Availability, Condition};
use beachdb_node::{Action, Event, NodeState, Origin};
use beachdb_proto::{ErrorCode, Opcode, Response};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

/// The longest time between two sweeps while a connection is open.
const SWEEP_PERIOD: u64 = 1_000_000_000;

/// What the loop is set up with.
pub struct LoopConfig {
    /// The settings in force. It reads the config file again after SIGHUP.
    pub reloader: Reloader,
    /// Whether this loop prints the `ready` line.
    pub prints_ready: bool,
    /// Stdin was a terminal at the start.
    pub on_terminal: bool,
    pub tls: TlsConfig,
    /// Whether this is the first region under etcd's flags. The process then ends after the removal
    /// of its node, as etcd does.
    pub is_etcd_member: bool,
    pub rules: ClientRules,
}

/// The times for which the parts of the loop have planned work. Each part clears its own timer.
#[derive(Clone, Copy, Default)]
pub struct Timers {
    /// The timeouts of all connections are checked.
    sweep: Option<Nanos>,
    /// The loop logs why the node is not ready.
    pub not_ready_log: Option<Nanos>,
    /// The process of a removed member exits.
    pub exit: Option<Nanos>,
    /// The current round of held gRPC connections ends.
    pub reconnect_round: Option<Nanos>,
}

impl Timers {
    pub fn earliest(&self) -> Option<Nanos> {
        let Self { sweep, not_ready_log, exit, reconnect_round } = *self;
        [sweep, not_ready_log, exit, reconnect_round].into_iter().flatten().min()
    }
}

/// The time, the node, its peers, the settings, and the counters. It holds no part of the loop, so
/// a part that receives it cannot reach another one.
pub struct Context {
    /// When the present turn began.
    pub now: Nanos,
    /// When the loop last began to encode and send replies.
    pub responding_at: Nanos,
    pub system: Rc<dyn System>,
    pub network: Rc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    /// Declared before `service`, so that the jobs end before the node releases its lock.
    pub jobs: Arc<dyn Jobs>,
    pub service: Box<dyn Service>,
    /// The actions that the loop has yet to carry out.
    pub actions: Vec<Action>,
    pub peers: Peers,
    pub settings: LoopConfig,
    pub limits: Limits,
    pub counters: Counters,
    /// Each connection that uses etcd's API counts its calls here.
    pub calls: Rc<CallCounts>,
    pub etcd: Rc<Api>,
    pub timers: Timers,
    pub records: RequestRecords,
    /// `None` without an audit file.
    pub audit: Option<Auditor>,
    pub login_clock: LoginClock,
    pub(super) memory_gauge: MemoryGauge,
    /// When the process began, in nanoseconds since 1970.
    started: u64,
}

impl Context {
    /// The limit on incomplete requests and open calls. The watches of etcd's API have their own
    /// limit, and never end, so their memory is added to this limit.
    pub fn input_limit(&self) -> usize {
        const WATCH_BYTES: usize = 1_280;
        let memory = &self.limits.memory;
        memory.input_bytes + (self.calls.watchers() * WATCH_BYTES).min(2 * memory.watch_bytes())
    }

    pub fn new(
        system: Rc<dyn System>,
        env: Env,
        service: Box<dyn Service>,
        peers: Peers,
        settings: LoopConfig,
        limits: Limits,
    ) -> Self {
        let now = env.clock.now();
        let wall_ms = env.clock.wall_ms().unwrap_or(0);
        let calls = Rc::<CallCounts>::default();
        let records = RequestRecords::new(service.node().identity().node_id, limits.slow_log);
        Self {
            now,
            responding_at: Nanos::ZERO,
            network: system.network(),
            memory_gauge: MemoryGauge::new(system.heap(), Arc::clone(&env.clock)),
            system,
            clock: env.clock,
            disk: env.disk,
            jobs: env.jobs,
            service,
            actions: Vec::new(),
            peers,
            records,
            etcd: Rc::new(Api::new(settings.rules.api.clone(), Rc::clone(&calls) as _)),
            settings,
            limits,
            counters: Counters::default(),
            calls,
            audit: None,
            login_clock: LoginClock::new(now, wall_ms),
            started: wall_ms.saturating_mul(1_000_000).saturating_sub(now.0),
            timers: Timers::default(),
        }
    }

    pub fn node_id(&self) -> u64 {
        self.service.node().identity().node_id.0
    }

    /// Passes an event to the node, and queues its actions.
    #[inline]
    pub fn step(&mut self, at: Nanos, event: Event) {
        self.service.handle(at, event, &mut self.actions);
    }

    /// Adds an event to the flight recorder.
    pub fn record(&mut self, at: Nanos, event: TraceEvent) {
        self.service.node_mut().trace_mut().record(at, event);
    }

    /// Queues the reply to a request that the server answers without the node.
    pub fn reply(&mut self, origin: Origin, opcode: Opcode, response: Response, path: Breakdown) {
        self.actions.push(Action::Reply { origin, opcode, reply: response.into(), path });
    }

    /// Counts that a client has hit a limit. Returns whether the caller should log it.
    #[must_use]
    pub fn hit(&mut self, limit: Limit, client: SocketAddr) -> bool {
        self.counters.limits.note(self.now, limit, client)
    }

    /// Writes the audit line of an event that is not a command: its revision, or its refusal.
    pub fn audit_event(
        &self,
        client: SocketAddr,
        user: Option<&str>,
        request: Request,
        result: Result<SequenceNumber, ErrorCode>,
    ) {
        if let Some(audit) = &self.audit {
            let record = Record::new(client, user.map(Arc::from), request);
            audit.report(self.service.node(), record, result);
        }
    }

    /// Writes the audit line of a client whose certificate was refused, if that has caused `error`.
    pub fn audit_failed_read(&self, client: SocketAddr, error: &io::Error) {
        if let Some(fault) = session_error(error).and_then(|error| error.fault) {
            let request = Request::new("login", Cause::Certificate(fault).name());
            self.audit_event(client, None, request, Err(ErrorCode::AuthFailed));
        }
    }

    /// Gives the node the present state of the links, for its status.
    pub fn update_links(&mut self) {
        let wall_ms = self.wall_ms();
        self.service.node_mut().set_links(self.peers.status(self.now), wall_ms);
    }

    /// The wall-clock time, in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.clock.wall_ms().unwrap_or(0)
    }

    /// `Err` with the reason while requests would be refused.
    pub fn ready(&self) -> Result<(), String> {
        let node = self.service.node();
        if node.is_ready() {
            return Ok(());
        }
        Err(node.status(self.now).not_ready_reason.unwrap_or_else(|| "starting".into()))
    }

    /// What the node's health means for the calls of etcd's API.
    pub fn availability(&self) -> Availability {
        let node = self.service.node();
        if node.sends_clients_away() {
            Availability::Closed
        } else if node.is_cut_off() {
            Availability::CutOff { is_first: !node.hears_lower_member() }
        } else if node.state() == NodeState::Unhealthy {
            Availability::Unhealthy
        } else {
            Availability::Normal
        }
    }

    /// The state that etcd's probes report.
    pub fn condition(&self) -> Condition {
        let node = self.service.node();
        let members = node.raft().membership();
        let me = node.replica();
        Condition {
            is_out_of_space: node.refuses_puts(),
            is_corrupt: node.has_read_fault(),
            lacks_leader: node.raft().leader().is_none(),
            is_learner: members.replica(me).is_some() && !members.is_voter(me),
        }
    }

    /// The text of `/metrics`.
    pub fn metrics(&self, gauges: Gauges) -> String {
        let mut out = Scrape::default();
        self.counters.metrics(&mut out, gauges);
        self.calls.write(&mut out);
        if let Some(audit) = &self.audit {
            let dropped = audit.queue().dropped();
            out.of(Metric::AuditLinesDropped, "action", dropped.actions);
            out.of(Metric::AuditLinesDropped, "refusal", dropped.refusals);
        }
        self.peers.metrics(self.now, self.service.node(), &mut out);
        let node = self.service.node();
        let (status, stats) = (node.status(self.now), node.counters(self.now));
        node_metrics(&mut out, node, &status, &stats);
        etcd::add_node(&mut out, node, &status, &stats, self.etcd.settings.version);
        process_metrics(&mut out, self.started, &*self.system);
        out.page()
    }

    /// Whether this host name is in `--advertise`, or is allowed by the settings.
    pub fn is_own_name(&self, name: &str) -> bool {
        let node = self.service.node();
        let own = node.client_address(node.identity().node_id);
        let own = own.and_then(|address| address.rsplit_once(':'));
        own.is_some_and(|(host, _)| host.eq_ignore_ascii_case(name))
            || allows_host(self.settings.reloader.config(), name)
    }

    /// Plans a regular sweep, unless a sweep is planned.
    pub fn plan_sweep(&mut self) {
        let shortest = self.limits.timeouts.idle.min(self.limits.timeouts.frame);
        self.timers.sweep.get_or_insert(self.now.plus(SWEEP_PERIOD.min(shortest / 4)));
    }

    /// Plans a sweep for this time at the latest.
    pub fn sweep_by(&mut self, at: Nanos) {
        self.timers.sweep = Some(self.timers.sweep.unwrap_or(at).min(at));
    }

    /// Returns true once for each sweep that is due.
    pub fn take_due_sweep(&mut self) -> bool {
        self.timers.sweep.take_if(|at| *at <= self.now).is_some()
    }
}
