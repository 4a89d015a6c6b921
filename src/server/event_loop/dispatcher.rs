//! [`Dispatcher`]: passes a connection's requests to the node, or answers them itself.

use super::admin::ClientAdmin;
use super::context::Context;
use super::reconnects::Reconnects;
use super::recording::Recorder;
use crate::audit;
use crate::clients::client::ClientKey;
use crate::clients::host::{Host, LoginStep, Receipt};
use crate::clients::login_delays::LoginDelays;
use crate::clients::password_lane::{PasswordLane, Waiter};
use crate::observation::counters::Gauges;
use crate::observation::limit_hits::Limit;
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, RegionId, SequenceNumber};
use beachdb_etcd::{Api, AuditEvent, Availability, Condition, LoginInputs, NodeMemory, NodePort};
use beachdb_etcd::{NodeView, ScratchJob};
use beachdb_node::{Action, Event, NodeState, Origin};
use beachdb_proto::{AdminRequest, ErrorCode, Request, Response, TraceRequest};
use beachdb_proto::{Command, Operation, Reply, Subject};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;

/// The [`Host`] of one connection during its turn.
pub(super) struct Dispatcher<'a> {
    pub cx: &'a mut Context,
    pub admin: &'a mut ClientAdmin,
    pub recorder: &'a mut Recorder,
    pub login_delays: &'a mut LoginDelays,
    pub passwords: &'a mut PasswordLane,
    pub reconnects: &'a mut Reconnects,
    /// As of the beginning of the connection's turn.
    pub gauges: Gauges,
    /// The connection's part of [`Gauges::input_bytes`].
    pub own_input_bytes: usize,
    /// When the connection's turn began.
    pub at: Nanos,
    pub conn: u64,
    pub address: SocketAddr,
    pub uses_tls: bool,
    /// The client has logged in, or has shown a certificate.
    pub has_new_user: bool,
    /// The turn's budget is not used up.
    pub has_time: bool,
}

impl Dispatcher<'_> {
    /// Sends a command to the part that answers it. Returns the decision about an AUTH.
    #[inline]
    fn dispatch(&mut self, command: Command<'_>) -> Option<LoginStep> {
        if self.cx.audit.is_some() { self.dispatch_audited(command) } else { self.route(command) }
    }

    #[inline(never)]
    fn dispatch_audited(&mut self, command: Command<'_>) -> Option<LoginStep> {
        let origin = Origin { conn: self.conn, request_id: command.id };
        let audit = self.cx.audit.as_ref();
        let prepared = audit.and_then(|audit| audit.prepare(self.cx.service.node(), &command));
        let step = self.route(command);

        let refusal = self.refusal(origin.request_id);
        if let (Some(audit), Some(prepared)) = (&mut self.cx.audit, prepared) {
            audit.submitted(self.cx.service.node(), (origin, self.address), prepared, refusal);
        }
        step
    }

    #[inline]
    fn route(&mut self, command: Command<'_>) -> Option<LoginStep> {
        self.cx.counters.requests += 1;
        let origin = Origin { conn: self.conn, request_id: command.id };
        match command.operation {
            Operation::Document(Subject::Status) => self.cx.update_links(),
            Operation::Trace(_)
            | Operation::Monitor(_)
            | Operation::Admin(AdminRequest::Disconnect(_)) => {
                self.answer(origin, &command);
                return None;
            }
            _ => {}
        }

        self.cx.records.asked(origin, &command.operation);
        match command.operation {
            Operation::Auth(auth) => return Some(self.begin_login(&command, auth)),
            _ => self.cx.service.submit(self.at, self.conn, command, &mut self.cx.actions),
        }
        None
    }

    /// The error of the last request, if it is already refused.
    pub fn refusal(&self, request_id: u64) -> Option<ErrorCode> {
        match self.cx.actions.last()? {
            Action::Reply { origin, reply: Reply::Refused(refusal), .. } => {
                (*origin == Origin { conn: self.conn, request_id }).then_some(refusal.error.code)
            }
            _ => None,
        }
    }

    /// The client has shown a certificate with these names. Returns whether they may log it in.
    pub fn introduce(&mut self, names: Vec<String>) -> bool {
        if names.is_empty() || self.cx.settings.rules.ignores_names {
            return false;
        }
        self.cx.step(self.at, Event::Certificate { conn: self.conn, names });
        self.has_new_user = true;
        true
    }

    /// Writes the audit line of a login, if the client's certificate belongs to a user.
    pub fn audit_certificate(&self, speaks_etcd: bool) {
        let node = self.cx.service.node();
        if let Some(user) = node.user_of_certificate(self.conn, speaks_etcd) {
            let request = audit::Request::new("login", "certificate");
            self.cx.audit_event(self.address, Some(user), request, Ok(node.last_seq()));
        }
    }

    /// Answers a request that does not need the node, if the client has the right to send it.
    fn answer(&mut self, origin: Origin, command: &Command<'_>) {
        let request = &command.operation;
        let mut path = Breakdown::begun(command.received_at, command.bytes);
        path.until(Stage::Parse, self.at);
        let response = match (self.cx.service.node_mut().authorize(self.conn, command), request) {
            (Err(denied), _) => Response::Error(denied.error),
            (_, Operation::Trace(TraceRequest::Events)) => self.recorder.events(),
            (_, Operation::Trace(TraceRequest::Slow)) => self.recorder.slow_log(self.cx, self.at),
            (_, Operation::Trace(TraceRequest::Request(id))) => {
                Response::Trace(self.cx.records.request(self.at, self.conn, *id).into())
            }
            (_, Operation::Monitor(wanted)) => {
                self.cx.records.monitor(self.cx.now, self.conn, wanted)
            }
            _ => return self.admin.ask(origin, request, path),
        };
        self.cx.reply(origin, request.opcode(), response, path);
    }
}

impl Host for Dispatcher<'_> {
    fn has_time(&self) -> bool {
        self.has_time
    }

    fn submit_request(
        &mut self,
        id: u64,
        request: Request<'_>,
        wants_details: bool,
        time: Range<Nanos>,
        bytes: usize,
    ) -> Receipt {
        let mut command = Command::of_request(id, request, time.start, time.end, bytes);
        command.wants_details = wants_details;
        let login = self.dispatch(command);
        Receipt { refusal: self.refusal(id), login }
    }

    fn holds_connection(&mut self) -> bool {
        let (state, client) = (self.cx.service.node().state(), self.address);
        let may_recover = !matches!(state, NodeState::Conflict | NodeState::Removed);
        if may_recover && self.reconnects.holds(self.cx, ClientKey::of(self.conn), client.ip()) {
            return true;
        }
        if self.cx.hit(Limit::NotServing, client) {
            let state = state.name();
            log::info!(
                "clients: refused a gRPC connection, because this node does not serve client={client} state={state}"
            );
        }
        false
    }
}

impl NodePort for Dispatcher<'_> {
    fn api(&self) -> &Rc<Api> {
        &self.cx.etcd
    }

    fn history_from(&self) -> SequenceNumber {
        self.cx.service.node().history_from()
    }

    fn view(&self) -> NodeView {
        let node = self.cx.service.node();
        NodeView {
            cluster_id: node.cluster().0,
            member_id: node.identity().node_id.0,
            term: node.raft().term().0,
            last_seq: node.last_seq(),
            oldest_seq: node.oldest_readable_seq(),
            floor: node.history_floor(),
            has_read_fault: node.has_read_fault(),
            only_real_deletes_from: node.only_real_deletes_from(),
            has_leader: node.raft().leader().is_some(),
            numbers_keys_only: node.numbers_keys_only(),
            is_starting: node.is_starting(),
            election_timeout_ns: node.config().raft.election_timeout_ns,
            requires_login: node.requires_login(),
            max_txn_ops: node.config().max_txn_ops,
            max_held_bytes: node.config().request_memory.input_bytes / 2,
            further_region: Some(node.region_id()).filter(|id| *id != RegionId::FIRST),
            has_other_regions: node.has_other_regions(),
            is_tls: self.cx.settings.tls.is_on_for_clients()
                && !self.cx.settings.rules.advertises_plain,
            is_peer_tls: self.cx.settings.tls.has_peer_tls(),
        }
    }

    fn availability(&self) -> Availability {
        self.cx.availability()
    }

    fn condition(&self) -> Condition {
        self.cx.condition()
    }

    fn barrier(&self) -> Option<&'static str> {
        let node = self.cx.service.node();
        let state = node.state();
        (state == NodeState::Restored || node.sends_clients_away()).then(|| state.name())
    }

    fn metrics(&self) -> String {
        self.cx.metrics(self.gauges)
    }

    fn memory(&self) -> Option<NodeMemory> {
        Some(NodeMemory {
            limit: self.cx.input_limit(),
            others: self.gauges.input_bytes - self.own_input_bytes,
            unsent: self.gauges.output_bytes,
        })
    }

    fn submit(&mut self, command: Command<'_>) {
        self.dispatch(command);
    }

    fn end_wait(&mut self, request_id: u64) {
        self.cx.step(self.at, Event::EndWait(Origin { conn: self.conn, request_id }));
    }

    fn quiet_watches(&mut self) -> Vec<u64> {
        self.cx.service.node_mut().quiet_watches(self.conn)
    }

    fn run_scratch_job(&mut self, request_id: u64, job: ScratchJob) {
        super::scratch_jobs::submit(self.cx, Origin { conn: self.conn, request_id }, job);
    }

    fn stretch(&mut self, request_id: u64, password: &[u8], salt: SlowSalt, deadline: Nanos) {
        if !self.admits_hash(request_id) {
            return;
        }
        let origin = Origin { conn: self.conn, request_id };
        let waiter = Waiter::Call { origin, password: password.to_vec(), deadline };
        self.passwords.push(self.at, self.address.ip(), waiter, salt);
    }

    fn count_refusals(&mut self, for_memory: u64, for_protocol: u64) {
        let client = self.address;
        (0..for_memory).for_each(|_| super::request_limits::note_refusal(self.cx, client));
        for _ in 0..for_protocol {
            if self.cx.hit(Limit::ProtocolError, client) {
                log::warn!(
                    "clients: reset an HTTP/2 stream for a protocol error, check the client's headers and any proxy client={client}"
                );
            }
        }
    }

    fn audit(&self, event: AuditEvent) {
        let request = audit::Request::new(event.operation, event.detail);
        self.cx.audit_event(self.address, event.user.as_deref(), request, event.result);
    }

    fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    fn is_own_name(&self, name: &str) -> bool {
        self.cx.is_own_name(name)
    }

    fn needs_login(&self) -> bool {
        self.cx.service.node().is_stranger(self.conn)
    }

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        self.cx.service.node().account(self.conn, key)
    }

    fn note_user(&mut self, user: u64) {
        self.cx.service.node_mut().note_user(self.conn, user);
        self.has_new_user = true;
    }

    fn unix_s(&self) -> u64 {
        self.cx.login_clock.unix_s(self.at, self.cx.wall_ms())
    }

    fn login_inputs(&mut self) -> LoginInputs {
        let mut random = self.cx.system.random();
        LoginInputs {
            token_bits: std::array::from_fn(|_| random.next_u64()),
            salt_bits: std::array::from_fn(|_| random.next_u64()),
        }
    }
}
