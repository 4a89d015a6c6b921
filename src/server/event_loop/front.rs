//! [`Front`]: the [`Sink`] through which a connection reaches the node during its turn.

use super::admin::ClientAdmin;
use super::context::Context;
use super::logins::Logins;
use super::recording::Recording;
use super::returning::Returning;
use crate::clients::client::ClientKey;
use crate::clients::connection::{Incoming, LoginStep, Sink};
use crate::clients::etcd::SharedValues;
use crate::clients::rules::ClientRules;
use crate::observation::counters::Gauges;
use crate::observation::limit_hits::Limit;
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, RegionId};
use beachdb_etcd::internal::{Availability, NodeMemory};
use beachdb_etcd::{CallObserver, Condition, NodeView};
use beachdb_node::internal::Output;
use beachdb_node::{Event, NodeState, Origin};
use beachdb_proto::internal::{Command, Operation, Reply, Subject};
use beachdb_proto::{AdminRequest, ErrorCode, Response, TraceRequest};
use std::net::SocketAddr;
use std::rc::Rc;

/// Hands a connection's requests to the node.
pub(super) struct Front<'a> {
    pub cx: &'a mut Context,
    pub admin: &'a mut ClientAdmin,
    pub recording: &'a mut Recording,
    pub logins: &'a mut Logins,
    pub returning: &'a mut Returning,
    /// As of the beginning of the connection's turn.
    pub gauges: Gauges,
    /// The connection's part of [`Gauges::input_bytes`].
    pub own_input_bytes: usize,
    pub shared_values: Rc<SharedValues>,
    /// When the connection's turn began.
    pub at: Nanos,
    pub conn: u64,
    pub address: SocketAddr,
    pub uses_tls: bool,
    /// The client has logged in, or has shown a certificate.
    pub has_new_user: bool,
    /// The decision about the last AUTH.
    pub login_step: LoginStep,
    /// The turn's budget is not used up.
    pub has_time: bool,
}

impl Sink for Front<'_> {
    fn request(&mut self, incoming: Incoming<'_>) {
        let Incoming { request_id, request, received_at, deadline, bytes } = incoming;
        self.submit(Command::of_request(request_id, request, received_at, deadline, bytes));
    }

    #[inline]
    fn submit(&mut self, command: Command<'_>) {
        self.cx.counters.requests += 1;
        let origin = Origin { conn: self.conn, request_id: command.id };
        match command.operation {
            Operation::Document(Subject::Status) => self.cx.update_links(),
            Operation::Trace(_)
            | Operation::Monitor(_)
            | Operation::Admin(AdminRequest::Disconnect(_)) => {
                return self.answer(origin, &command);
            }
            _ => {}
        }

        self.cx.records.asked(origin, &command.operation);
        match command.operation {
            Operation::Auth(auth) => self.begin_login(&command, auth),
            _ => self.pass_on(command),
        }
    }

    fn login_step(&self) -> LoginStep {
        self.login_step
    }

    fn has_time(&self) -> bool {
        self.has_time
    }

    fn is_stranger(&self) -> bool {
        self.cx.service.node().is_stranger(self.conn)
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

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        self.cx.service.node().account(self.conn, key)
    }

    fn note_user(&mut self, user: u64) {
        self.cx.service.node_mut().note_user(self.conn, user);
        self.has_new_user = true;
    }

    fn has_login_tokens(&self) -> bool {
        self.cx.service.node().has_login_tokens()
    }

    fn stretch_until(&mut self, request_id: u64, password: &[u8], salt: SlowSalt, deadline: Nanos) {
        self.begin_stretch(request_id, password, salt, deadline);
    }

    fn login_time_s(&self) -> u64 {
        self.cx.login_clock.unix_s(self.at, self.cx.wall_ms())
    }

    fn random(&self) -> Box<dyn beachdb_env::Random> {
        self.cx.system.random()
    }

    fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    fn rules(&self) -> Option<&ClientRules> {
        Some(&self.cx.settings.rules)
    }

    fn is_own_name(&self, name: &str) -> bool {
        self.cx.is_own_name(name)
    }

    fn end_wait(&mut self, request_id: u64) {
        self.cx.step(self.at, Event::EndWait(Origin { conn: self.conn, request_id }));
    }

    fn state(&self) -> NodeState {
        self.cx.service.node().state()
    }

    fn availability(&self) -> Availability {
        super::membership::availability(self.cx)
    }

    fn holds_connection(&mut self) -> bool {
        let (state, client) = (self.state(), self.address);
        let may_recover = !matches!(state, NodeState::Conflict | NodeState::Removed);
        if may_recover && self.returning.holds(self.cx.now, ClientKey::of(self.conn), client.ip()) {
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

    fn memory(&self) -> Option<NodeMemory> {
        Some(NodeMemory {
            limit: self.cx.limits.memory.input_bytes,
            others: self.gauges.input_bytes - self.own_input_bytes,
            unsent: self.gauges.output_bytes,
        })
    }

    fn note_memory_refusals(&mut self, count: u64) {
        (0..count).for_each(|_| super::request_limits::note_refusal(self.cx, self.address));
    }

    fn note_protocol_errors(&mut self, count: u64) {
        let client = self.address;
        for _ in 0..count {
            if self.cx.hit(Limit::ProtocolError, client) {
                log::warn!(
                    "clients: reset an HTTP/2 stream for a protocol error, check the client's headers and any proxy client={client}"
                );
            }
        }
    }

    fn shared_values(&self) -> Option<Rc<SharedValues>> {
        Some(Rc::clone(&self.shared_values))
    }

    fn condition(&self) -> Condition {
        self.cx.condition()
    }

    fn metrics(&self) -> String {
        self.cx.metrics(self.gauges)
    }

    fn call_observer(&self) -> Option<Rc<dyn CallObserver>> {
        Some(Rc::clone(&self.cx.calls) as _)
    }

    fn refusal(&self, request_id: u64) -> Option<ErrorCode> {
        match self.cx.effects.last()? {
            Output::Reply { origin, reply: Reply::Refused(refusal), .. } => {
                (*origin == Origin { conn: self.conn, request_id }).then_some(refusal.error.code)
            }
            _ => None,
        }
    }
}

impl Front<'_> {
    /// Passes a command to the node.
    #[inline]
    pub fn pass_on(&mut self, command: Command<'_>) {
        self.cx.service.submit(self.at, self.conn, command, &mut self.cx.effects);
    }

    /// The client has shown a certificate with these names.
    pub fn introduce(&mut self, names: Vec<String>) {
        if !names.is_empty() && !self.cx.settings.rules.ignores_names {
            let event = Event::Certificate { conn: self.conn, names };
            self.cx.step(self.at, event);
            self.has_new_user = true;
        }
    }

    /// Answers a request that does not need the node, if the client has the right to send it.
    fn answer(&mut self, origin: Origin, command: &Command<'_>) {
        let request = &command.operation;
        let mut path = Breakdown::begun(command.received_at, command.bytes);
        path.until(Stage::Parse, self.at);
        let response = match (self.cx.service.node_mut().authorize(self.conn, command), request) {
            (Err(denied), _) => Response::Error(denied.error),
            (_, Operation::Trace(TraceRequest::Events)) => self.recording.events(),
            (_, Operation::Trace(TraceRequest::Slow)) => self.recording.slow_log(self.cx, self.at),
            (_, Operation::Trace(TraceRequest::Request(id))) => {
                Response::Trace(self.cx.records.request(self.at, self.conn, *id).into())
            }
            (_, Operation::Monitor(wanted)) => {
                self.cx.records.monitor(self.cx.now, self.conn, wanted)
            }
            _ => return self.admin.ask(origin, request, path),
        };
        self.cx.effects.push(Output::Reply {
            origin,
            opcode: request.opcode(),
            reply: response.into(),
            path,
        });
    }
}
