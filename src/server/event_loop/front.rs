//! [`Front`]: the [`Host`] through which a connection reaches the node during its turn.

use super::admin::ClientAdmin;
use super::context::Context;
use super::logins::Logins;
use super::recording::Recording;
use super::returning::Returning;
use crate::clients::client::ClientKey;
use crate::clients::etcd::{SharedDeflections, SharedValues};
use crate::clients::host::LoginStep;
use crate::clients::host::{Host, HostNames, Intake, Policy, Receipt};
use crate::observation::counters::Gauges;
use crate::observation::limit_hits::Limit;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, RegionId, SequenceNumber};
use beachdb_etcd::{CallObserver, Condition, NodeView};
use beachdb_etcd::{Health, NodeMemory, NodePort};
use beachdb_node::Action;
use beachdb_node::{Event, NodeState, Origin};
use beachdb_proto::{AdminRequest, ErrorCode, Request, Response, TraceRequest};
use beachdb_proto::{Command, Operation, Reply, Subject};
use std::net::SocketAddr;
use std::ops::Range;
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
    pub deflections: SharedDeflections,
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

impl Intake for Front<'_> {
    fn has_time(&self) -> bool {
        self.has_time
    }

    fn needs_login(&self) -> bool {
        self.cx.service.node().is_stranger(self.conn)
    }

    fn take(&mut self, id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize) -> Receipt {
        let login = self.dispatch(Command::of_request(id, request, time.start, time.end, bytes));
        Receipt { refusal: self.refusal(id), login }
    }
}

impl NodePort for Front<'_> {
    fn history_from(&self) -> SequenceNumber {
        self.cx.service.node().history_from()
    }

    fn run_scratch_job(&mut self, id: u64, job: beachdb_etcd::ScratchJob) -> bool {
        super::scratch_jobs::submit(self.cx, Origin { conn: self.conn, request_id: id }, job);
        true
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

    fn submit(&mut self, command: Command<'_>) {
        self.dispatch(command);
    }

    fn end_wait(&mut self, request_id: u64) {
        self.cx.step(self.at, Event::EndWait(Origin { conn: self.conn, request_id }));
    }
}

impl Health for Front<'_> {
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

    fn observer(&self) -> Option<Rc<dyn CallObserver>> {
        Some(Rc::clone(&self.cx.calls) as _)
    }
}

impl HostNames for Front<'_> {
    fn accepts(&self, name: &str, needs_login: bool) -> bool {
        (needs_login && self.cx.service.node().requires_login()) || self.cx.is_own_name(name)
    }
}

impl Host for Front<'_> {
    fn policy(&self) -> Policy<'_> {
        Policy {
            rules: &self.cx.settings.rules,
            uses_tls: self.uses_tls,
            names: self,
            availability: super::membership::availability(self.cx),
            memory: Some(NodeMemory {
                limit: self.cx.input_limit(),
                others: self.gauges.input_bytes - self.own_input_bytes,
                unsent: self.gauges.output_bytes,
            }),
            shared_values: Some(&self.shared_values),
            deflections: Some(&self.deflections),
        }
    }

    fn holds_connection(&mut self) -> bool {
        let (state, client) = (self.cx.service.node().state(), self.address);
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
}

impl Front<'_> {
    /// Sends a command to the part that answers it. Returns the decision about an AUTH.
    #[inline]
    fn dispatch(&mut self, command: Command<'_>) -> Option<LoginStep> {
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
            _ => self.pass_on(command),
        }
        None
    }

    /// The error of the last request, if it is already refused.
    pub fn refusal(&self, request_id: u64) -> Option<ErrorCode> {
        match self.cx.effects.last()? {
            Action::Reply { origin, reply: Reply::Refused(refusal), .. } => {
                (*origin == Origin { conn: self.conn, request_id }).then_some(refusal.error.code)
            }
            _ => None,
        }
    }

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
        self.cx.effects.push(Action::Reply {
            origin,
            opcode: request.opcode(),
            reply: response.into(),
            path,
        });
    }
}
