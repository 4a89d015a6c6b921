//! [`Acceptor`]: accepts a bounded number of clients in each turn. Above the connection limit, an
//! idle connection is evicted, or else the new client receives an error.
//!
//! - At the connection limit, the connection that has been silent the longest is closed. It must
//!   have been silent for [`IDLE`], or for [`LONG_HANDSHAKE`] during a handshake. Clients that have
//!   yet to log in are closed first, and their traffic does not count as activity.
//! - Before that, an address with a longer queue of [`Handshakes`] loses its newest connection.
//! - If no connection is silent, a user with more than 7/8 of the connections loses the newest one.
//!
//! While [memory is short](super::connection_limits), the current number of connections is the
//! limit.
//!
//! So neither silent clients nor one user can lock out others. This module never closes an active
//! client whose user has at most 7/8 of the connections.

use super::client_table::Clients;
use super::connection_limits::lacks_memory;
use super::context::Context;
use super::handshakes::Handshakes;
use super::queue_limits;
use crate::audit;
use crate::clients::client::{Client, ClientKey};
use crate::clients::connection::Connection;
use crate::net::listeners::{Accepted, Listeners, Security};
use crate::net::transport::Transport;
use crate::observation::counters::CloseReason;
use crate::observation::limit_hits::Limit;
use crate::observation::logging::field_value;
use beachdb_base::Nanos;
use beachdb_node::{Event, Node, NodeState};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::cmp::Reverse;

/// The most connections that one turn accepts.
const ACCEPTS_PER_TURN: usize = 256;
/// Connections above the limit that may stay open until they have received the error.
const MAX_REFUSED: usize = 64;
/// The most that the kernel usually queues for a connection before it is accepted.
const EARLY_BYTES: usize = 256 << 10;
/// A connection that is silent for this long may be evicted.
const IDLE: u64 = 10_000_000_000;
/// The same limit during a handshake, which takes a few round trips.
const LONG_HANDSHAKE: u64 = 1_000_000_000;

/// After a search has found no connection to close, the next search waits this long.
const LOOK_AGAIN: u64 = 100_000_000;
/// The first clients of a single node wait this long at most until it has elected itself. A node
/// with a failing disk must still report its status.
const FIRST_ELECTION: u64 = crate::peers::LISTEN_NS + 3_000_000_000;
/// The time between two checks of that election.
const ELECTION_CHECK: u64 = 1_000_000;

/// The connection limit that the server has reached, and how many connections it allows.
#[derive(Clone, Copy)]
struct Full {
    limit: Limit,
    most: usize,
}

/// A connection that may be evicted.
struct Silent {
    needs_login: bool,
    since: Nanos,
    is_handshaking: bool,
    key: ClientKey,
}

/// The listening sockets of the client port.
pub(super) struct Acceptor {
    /// It has no sockets after the drain has closed the port.
    pub listeners: Listeners,
    /// The number of connections at the last error. With fewer, a descriptor is free again.
    paused_with: usize,
    /// The last attempt failed.
    is_failing: bool,
    created_at: Nanos,
    /// The connections that may be evicted. They are listed at most once a turn, at a limit.
    silent: Option<Vec<Silent>>,
    /// No connection may be evicted before this time.
    nobody_silent_until: Nanos,
}

impl Acceptor {
    pub const fn new(now: Nanos, listeners: Listeners) -> Self {
        Self {
            listeners,
            paused_with: 0,
            is_failing: false,
            created_at: now,
            silent: None,
            nobody_silent_until: Nanos::ZERO,
        }
    }

    /// Ends a pause if a closed connection has freed a descriptor.
    pub fn resume_after_close(&mut self, clients: &Clients) {
        if clients.len() < self.paused_with {
            self.paused_with = 0;
            self.listeners.end_pause();
        }
    }

    /// Leaves new connections in the kernel's queue while a single node elects itself.
    pub fn await_first_election(&mut self, cx: &Context) {
        if cx.now.since(self.created_at) < FIRST_ELECTION && is_about_to_lead(cx.service.node()) {
            self.listeners.pause(cx.now.plus(ELECTION_CHECK));
        }
    }

    /// Accepts the waiting connections, unless the listener pauses.
    pub fn accept(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        handshakes: &mut Handshakes,
        is_draining: bool,
    ) {
        self.resume_after_close(clients);
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listeners.accept_due(cx.now) {
                Ok(Some(accepted)) => {
                    self.is_failing = false;
                    // The kernel now charges the node for the bytes that have already arrived.
                    cx.memory_gauge.note_growth(EARLY_BYTES);
                    let address = accepted.from.ip();
                    let full = reached_limit(cx, clients).filter(|full| {
                        !handshakes.evict_for(cx, clients, address, full.limit)
                            && !self.finds_place(cx, clients, *full)
                    });
                    Self::open(cx, clients, accepted, full, is_draining);
                }
                Ok(None) => break,
                Err(error) => {
                    if !std::mem::replace(&mut self.is_failing, true) {
                        log::warn!(
                            "clients: cannot accept connections connections={} retry_ms=100 error={:?}",
                            clients.len(),
                            error.to_string()
                        );
                    }
                    cx.counters.accept_failures += 1;
                    self.paused_with = clients.len();
                    break;
                }
            }
        }
        self.silent = None;
    }

    /// Adds a connection. If the server is `full`, the client only gets the error.
    fn open(
        cx: &mut Context,
        clients: &mut Clients,
        Accepted { socket, from: peer, security, queue_bytes }: Accepted,
        full: Option<Full>,
        is_draining: bool,
    ) {
        if let Some(Full { limit, most }) = full {
            cx.counters.refused += 1;
            if cx.hit(limit, peer) {
                match limit {
                    Limit::ConnectionMemory => log::warn!(
                        "clients: refused a connection, give the node more memory to allow more client={peer} limit={most}"
                    ),
                    _ => log::warn!(
                        "clients: refused a connection, raise max-connections to allow more client={peer} limit={most}"
                    ),
                }
            }
            let request = audit::Request::new("connect", "");
            cx.audit_event(peer, None, request, Err(ErrorCode::TooManyConnections));
            if clients.refused() >= MAX_REFUSED {
                return;
            }
        } else {
            cx.counters.accepted += 1;
        }

        let tls = match security {
            Security::Plain => Ok(None),
            _ => cx.settings.tls.session(cx.service.node().sends_clients_away()),
        };
        let tls = match tls {
            Ok(tls) => tls,
            Err(e) => {
                return log::error!(
                    "clients: cannot start TLS on a connection client={peer} error={e:?}"
                );
            }
        };
        // A Unix socket has no probes, and needs none.
        if let Err(e) = socket.keep_alive(cx.limits.keepalive) {
            log::debug!(
                "clients: cannot set TCP keepalive client={peer} error={:?}",
                e.to_string()
            );
        }
        let socket = Transport::of_client(cx.now, socket, tls).with_security(security);
        let is_local = peer.ip().to_canonical().is_loopback();
        let mut connection = Connection::new(cx.now, is_local).within(&cx.limits.memory);
        if is_draining {
            connection.wind_down();
        }

        let client = Client::new(cx.now, socket, peer, connection);
        let key = clients.insert(Client { queue_limit: queue_bytes, ..client });
        if let Err(e) = clients[key].socket.register(key.token()) {
            let error = e.to_string();
            log::warn!("clients: cannot register a connection client={peer} error={error:?}");
            clients.remove(key);
            return;
        }
        queue_limits::begin(cx, clients, key);
        if let Some(full) = full {
            refuse_new(cx, clients, key, full);
        }
        clients.mark_ready(cx.now, key);
        cx.plan_sweep();
    }

    /// Closes another connection for a new one. Returns false if none may be closed.
    fn finds_place(&mut self, cx: &mut Context, clients: &mut Clients, full: Full) -> bool {
        let now = cx.now;
        if now < self.nobody_silent_until || beachdb_base::planted!(SilentClientsStay) {
            return false;
        }

        if self.evict_silent(cx, clients, full.limit) || take_from_heavy_user(cx, clients, full) {
            return true;
        }
        self.nobody_silent_until = now.plus(LOOK_AGAIN);
        false
    }

    /// Closes the longest-silent connection. Returns false if there is none.
    fn evict_silent(&mut self, cx: &mut Context, clients: &mut Clients, limit: Limit) -> bool {
        let silent = self.silent.get_or_insert_with(|| list_silent(cx, clients));
        let Some(Silent { is_handshaking, key, .. }) = silent.pop() else { return false };

        let address = clients[key].caller.address;
        if is_handshaking {
            cx.counters.refused += 1;
            if cx.hit(limit, address) {
                log::warn!(
                    "clients: closed a connection with an incomplete TLS handshake to admit a new one client={address}"
                );
            }
            clients.close(cx, key, CloseReason::Failed);
        } else {
            cx.counters.timeouts += 1;
            if cx.hit(limit, address) {
                log::info!(
                    "clients: closed an idle connection to admit a new one client={address}"
                );
            }
            evict_idle(cx, clients, key);
        }
        true
    }
}

fn reached_limit(cx: &mut Context, clients: &mut Clients) -> Option<Full> {
    let (count, most) = (clients.len() - clients.refused(), cx.limits.max_connections);
    if count >= most && !beachdb_base::planted!(ConnectionsAreUnbounded) {
        return Some(Full { limit: Limit::Connections, most });
    }
    lacks_memory(cx, clients).then_some(Full { limit: Limit::ConnectionMemory, most: count })
}

/// Closes the newest connection of a user who has more than their share. Returns false if there
/// is no such user.
fn take_from_heavy_user(cx: &mut Context, clients: &mut Clients, full: Full) -> bool {
    let Some((user, key)) = clients.heavy_user(full.most) else { return false };
    if cx.hit(full.limit, clients[key].caller.address) {
        log::warn!(
            "clients: closed a connection of a user who has almost all of them client={} user={}",
            clients[key].caller.address,
            field_value(user)
        );
    }
    cx.counters.refused += 1;
    clients.close(cx, key, CloseReason::Killed);
    true
}

/// The connections that may be evicted. The best candidate is last.
fn list_silent(cx: &Context, clients: &Clients) -> Vec<Silent> {
    let silent = clients.iter().filter_map(|(key, client)| {
        let silent_since = client.silent_since()?;
        let is_handshaking = client.socket.is_handshaking();
        let needs_login = cx.service.node().is_stranger(key.number());
        let has_no_activity = is_handshaking || needs_login;
        let since = if has_no_activity { client.socket.handshake_since() } else { silent_since };
        let may_go = cx.now.since(since) >= if is_handshaking { LONG_HANDSHAKE } else { IDLE };
        may_go.then_some(Silent { needs_login, since, is_handshaking, key })
    });
    let mut silent: Vec<Silent> = silent.collect();
    silent.sort_unstable_by_key(|one| (one.needs_login || one.is_handshaking, Reverse(one.since)));
    silent
}

/// Ends an idle connection with `IDLE_TIMEOUT`. It stops counting against the limit at once.
fn evict_idle(cx: &mut Context, clients: &mut Clients, key: ClientKey) {
    if clients.refused() >= MAX_REFUSED {
        return clients.close(cx, key, CloseReason::Finished);
    }

    let message = "the connection was idle, and another client needed its place";
    let error = ErrorReply::new(ErrorCode::IdleTimeout, Effect::NotApplied, message);
    clients.refuse(cx.now, key, &error);
    cx.step(cx.now, Event::ConnectionClosed { conn: key.number() });
}

/// Refuses a connection above the limit. The client has sent nothing
/// yet, so its protocol is unknown: a frame whose message is plain text serves both kinds of
/// clients.
fn refuse_new(cx: &Context, clients: &mut Clients, key: ClientKey, Full { limit, most }: Full) {
    let message = match limit {
        Limit::ConnectionMemory => {
            format!("the server has no memory for more than {most} connections; retry later\n")
        }
        _ => format!("the server has reached its limit of {most} connections; retry later\n"),
    };
    let mut error = ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
    error.retry_after_ms = 1_000;
    clients.refuse(cx.now, key, &error);
}

/// Whether the node is or will be the only voter, and has not elected itself yet.
fn is_about_to_lead(node: &Node) -> bool {
    let is_only_voter = node.raft().membership().voters().eq([node.replica()]);
    node.state() == NodeState::Blank
        || node.awaits_inquiry()
        || is_only_voter && node.raft().leader().is_none()
}
