//! [`ClientAdmin`]: the refusals of clients, the list of `beachctl clients`, and requests to
//! disconnect clients.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::caller::UserName;
use crate::clients::client::{Client, ClientKey};
use crate::clients::refused_clients::{Cause, RefusedClients, session_error};
use crate::observation::counters::CloseReason;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_node::Origin;
use beachdb_proto::Operation;
use beachdb_proto::{
    AdminRequest, ClientFilter, Effect, ErrorCode, ErrorReply, Opcode, Response, TraceRequest,
};
use bytes::Bytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// Most connections in the list. The sums of the users include all others.
const MAX_LISTED: usize = 1_000;

/// A request about all connections. It is answered after the connections are served.
enum Question {
    List,
    DisconnectAddress(String),
    DisconnectUser(String),
}

/// The load that one connection, or all connections of a user, put on the node.
#[derive(Clone, Copy, Default, serde::Serialize)]
struct Load {
    connections: u64,
    in_flight: u64,
    memory_bytes: u64,
    requests_per_s: u64,
    received_bytes_per_s: u64,
    sent_bytes_per_s: u64,
}

impl Load {
    fn of(client: &Client, now: Nanos) -> Self {
        let rate = client.usage.rate(now);
        Self {
            connections: 1,
            in_flight: client.connection.requests_in_flight() as u64,
            memory_bytes: client.connection.memory_bytes() as u64,
            requests_per_s: rate.requests,
            received_bytes_per_s: rate.received_bytes,
            sent_bytes_per_s: rate.sent_bytes,
        }
    }

    const fn add(&mut self, other: Self) {
        self.connections += other.connections;
        self.in_flight += other.in_flight;
        self.memory_bytes += other.memory_bytes;
        self.requests_per_s += other.requests_per_s;
        self.received_bytes_per_s += other.received_bytes_per_s;
        self.sent_bytes_per_s += other.sent_bytes_per_s;
    }

    /// The heaviest has the lowest rank.
    const fn rank(&self) -> Reverse<u64> {
        Reverse(self.memory_bytes + self.received_bytes_per_s + self.sent_bytes_per_s)
    }

    fn json(&self, user: &UserName) -> Value {
        let mut json = json!(self);
        json["user"] = user.as_deref().into();
        json
    }
}

/// What administrators can ask about clients.
#[derive(Default)]
pub(super) struct ClientAdmin {
    refused: RefusedClients,
    /// The questions of this turn, each with its request's time so far.
    questions: Vec<(Origin, Question, Breakdown)>,
}

impl ClientAdmin {
    pub fn note_failed_login(&mut self, now: Nanos, address: SocketAddr, user: &str, cause: Cause) {
        self.refused.note(now, address, Some(user), cause);
    }

    /// A read has failed. The cause may be TLS.
    pub fn note_failed_read(&mut self, now: Nanos, address: SocketAddr, error: &io::Error) {
        let Some(error) = session_error(error) else { return };

        log::info!("clients: TLS handshake failed client={address} reason={:?}", error.to_string());
        if let Some(fault) = error.fault {
            let name = error.name.as_deref();
            self.refused.note(now, address, name, Cause::Certificate(fault));
        }
    }

    /// Counts or logs an error reply that concerns a login or a right.
    pub fn note_error(&mut self, now: Nanos, client: &Client, opcode: Opcode, code: ErrorCode) {
        let Client { caller, connection, .. } = client;
        let cause = match code {
            ErrorCode::AuthFailed => {
                return log::warn!("clients: login failed client={}", caller.address);
            }
            ErrorCode::Unauthenticated if caller.user.is_some() => Cause::LoginEnded,
            // The health check of etcd's API reads without a login, and `doctor` tries STATUS
            // without one.
            ErrorCode::Unauthenticated if !connection.speaks_etcd() && opcode != Opcode::Status => {
                Cause::NoLogin
            }
            // `doctor` tries TRACE for every user.
            ErrorCode::PermissionDenied if opcode != Opcode::Trace => Cause::NoRight,
            _ => return,
        };
        self.refused.note(now, caller.address, caller.user.as_deref(), cause);
    }

    /// Keeps a request about all connections for [`ClientAdmin::answer_questions`].
    pub fn ask(&mut self, origin: Origin, request: &Operation<'_>, path: Breakdown) {
        let question = match *request {
            Operation::Trace(TraceRequest::Clients) => Question::List,
            Operation::Admin(AdminRequest::Disconnect(filter)) => match filter {
                ClientFilter::Address(address) => Question::DisconnectAddress(address.to_owned()),
                ClientFilter::User(name) => Question::DisconnectUser(name.to_owned()),
            },
            _ => return,
        };
        self.questions.push((origin, question, path));
    }

    /// Answers the questions of this turn.
    pub fn answer_questions(&mut self, cx: &mut Context, clients: &mut Clients) {
        if self.questions.is_empty() {
            return;
        }

        let mut list = None;
        for (origin, question, path) in std::mem::take(&mut self.questions) {
            let (opcode, response) = match question {
                Question::List => {
                    let list = list.get_or_insert_with(|| self.list_clients(cx, clients));
                    (Opcode::Trace, Response::Trace(list.clone()))
                }
                Question::DisconnectUser(name) => {
                    let is_meant = |client: &Client| client.caller.user.as_deref() == Some(&name);
                    (Opcode::Admin, disconnect(cx, clients, origin, is_meant))
                }
                Question::DisconnectAddress(text) => {
                    (Opcode::Admin, disconnect_address(cx, clients, origin, &text))
                }
            };
            cx.reply(origin, opcode, response, path);
        }
    }

    fn list_clients(&self, cx: &Context, clients: &Clients) -> Bytes {
        let clients = clients.iter().filter(|(_, client)| !client.refused);
        let mut clients: Vec<_> =
            clients.map(|(key, client)| (Load::of(client, cx.now), key, client)).collect();
        let mut by_user = BTreeMap::<&UserName, Load>::new();
        for (load, _, client) in &clients {
            by_user.entry(&client.caller.user).or_default().add(*load);
        }

        let mut users: Vec<_> = by_user.into_iter().collect();
        users.sort_by_key(|(_, load)| load.rank());
        clients.sort_by_key(|(load, ..)| load.rank());

        let connection = |(load, key, client): &(Load, ClientKey, &Client)| {
            let mut json = load.json(&client.caller.user);
            json["connection"] = key.number().into();
            json["client"] = client.caller.address.to_string().into();
            json["age_ms"] = (cx.now.since(client.socket.opened_at()) / 1_000_000).into();
            json
        };
        let document = json!({
            "schema": 1,
            "node": cx.node_id(),
            "users": users.iter().map(|(user, load)| load.json(user)).collect::<Vec<_>>(),
            "connections": clients.iter().take(MAX_LISTED).map(connection).collect::<Vec<_>>(),
            "refused": self.refused.json(cx.now),
            "limits": cx.counters.limits.json(cx.now),
        });
        document.to_string().into()
    }
}

fn disconnect_address(
    cx: &mut Context,
    clients: &mut Clients,
    asker: Origin,
    text: &str,
) -> Response {
    let (ip, port) = match (text.parse::<SocketAddr>(), text.parse::<IpAddr>()) {
        (Ok(address), _) => (address.ip(), Some(address.port())),
        (_, Ok(ip)) => (ip, None),
        _ => {
            let message =
                format!("{text} is neither IP:PORT nor IP; beachctl clients lists the addresses");
            let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
            return Response::Error(error);
        }
    };

    disconnect(cx, clients, asker, |Client { caller, .. }| {
        caller.address.ip().to_canonical() == ip.to_canonical()
            && port.is_none_or(|port| port == caller.address.port())
    })
}

/// Closes connections at once. Their proposed writes continue. The sequence numbers of the
/// reply carry the number of closed connections.
fn disconnect(
    cx: &mut Context,
    clients: &mut Clients,
    asker: Origin,
    is_meant: impl Fn(&Client) -> bool,
) -> Response {
    let meant = clients
        .iter()
        .filter(|(key, client)| key.number() != asker.conn && !client.refused && is_meant(client));
    let keys: Vec<ClientKey> = meant.map(|(key, _)| key).collect();

    let by = cx.service.node().user_of(asker.conn).unwrap_or("\"no login\"");
    log::info!("clients: disconnected on request connections={} by={by}", keys.len());
    keys.iter().for_each(|key| clients.close(cx, *key, CloseReason::Killed));

    let count = SequenceNumber(keys.len() as u64);
    Response::Written { index: LogIndex::ZERO, first_seq: count, last_seq: count }
}
