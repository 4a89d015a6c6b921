//! Accepts clients: a bounded number in each turn, up to the limit. Above the limit an idle
//! connection is closed to make room, or else the new client receives an error.
//!
//! - At the limit of TLS handshakes, the oldest unfinished one is closed.
//! - At the connection limit, the connection that has been silent the longest is closed. It must
//!   have been silent for [`IDLE`], or for [`LONG_HANDSHAKE`] during a handshake. Clients that have
//!   yet to log in are closed first, and their traffic does not count as activity.
//! - If no connection is silent, a user with more than 7/8 of the connections loses the newest one.
//!
//! So neither silent clients nor one user can lock out others. An active client keeps its
//! connection if its user has at most 7/8 of the connections.

use super::EventLoop;
use super::listener::Failure;
use crate::clients::client::{Client, ClientKey, EVENTS};
use crate::clients::connection::Connection;
use crate::event_loop::service::Service;
use crate::net::transport::Transport;
use crate::observation::counters::CloseReason;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_TLS_HANDSHAKES;
use beachdb_node::Event;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use mio::net::TcpStream;
use std::cmp::Reverse;
use std::net::SocketAddr;

/// The most connections that one turn accepts.
const ACCEPTS_PER_TURN: usize = 256;
/// Connections above the limit that may stay open until they have received the error.
const MAX_REFUSED: usize = 64;
/// A connection that is silent for this long may be closed to make room.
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

/// A connection that may make room.
struct Silent {
    needs_login: bool,
    since: Nanos,
    is_handshaking: bool,
    key: ClientKey,
}

impl<S: Service> EventLoop<S> {
    pub(super) fn accept(&mut self, now: Nanos) {
        let is_new = !self.announced && now.since(self.created_at) < FIRST_ELECTION;
        if is_new && !self.stopping.is_asked() && self.service.is_about_to_lead() {
            return self.listener.pause(now.plus(ELECTION_CHECK));
        }
        // The silent connections are listed at most once a turn, and only at a limit.
        let mut silent = None;
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listener.accept(now) {
                Ok(Some((socket, peer))) => self.open(now, socket, peer, &mut silent),
                Ok(None) => return,
                Err(Failure { error, is_first }) => {
                    if is_first {
                        log::warn!(
                            "clients: cannot accept connections connections={} retry_ms=100 error={:?}",
                            self.clients.len(),
                            error.to_string()
                        );
                    }
                    self.counters.accept_failures += 1;
                    return;
                }
            }
        }
    }

    fn open(
        &mut self,
        now: Nanos,
        socket: TcpStream,
        peer: SocketAddr,
        silent: &mut Option<Vec<Silent>>,
    ) {
        if self.settings.tls.is_full() && !self.make_room(now, silent, |one| one.is_handshaking) {
            self.counters.refused += 1;
            return log::warn!(
                "clients: closed a new connection, too many TLS handshakes are incomplete client={peer} limit={MAX_TLS_HANDSHAKES}"
            );
        }
        let known = self.clients.len() - self.clients.refused();
        let is_long = |one: &Silent| !one.is_handshaking || now.since(one.since) >= LONG_HANDSHAKE;
        // If no connection could be closed, they are not searched again for a while.
        let looks = now >= self.nobody_silent_until;
        let refused = known >= self.settings.max_connections
            && !(looks && (self.make_room(now, silent, is_long) || self.take_from_heavy_user(now)));
        if refused && looks {
            self.nobody_silent_until = now.plus(LOOK_AGAIN);
        }
        if refused {
            self.counters.refused += 1;
            if self.clients.refused() >= MAX_REFUSED {
                return;
            }
        } else {
            self.counters.accepted += 1;
        }
        if let Err(e) = socket.set_nodelay(true) {
            log::debug!("clients: cannot set TCP_NODELAY client={peer} error={:?}", e.to_string());
        }
        let tls = match self.settings.tls.accept() {
            Ok(tls) => tls,
            Err(e) => {
                return log::error!(
                    "clients: cannot start TLS on a connection client={peer} error={e:?}"
                );
            }
        };
        let socket = Transport::greeted(now, socket, tls);
        let is_local = peer.ip().to_canonical().is_loopback();
        let mut connection = Connection::new(now, is_local).within(&self.settings.memory);
        if self.stopping.is_asked() {
            connection.wind_down();
        }
        let key = self.clients.insert(Client::new(now, socket, peer, connection));
        if let Err(e) =
            self.poll.registry().register(&mut self.clients[key].socket, key.token(), EVENTS)
        {
            let error = e.to_string();
            log::warn!("clients: cannot register a connection client={peer} error={error:?}");
            self.clients.remove(key);
            return;
        }
        if refused {
            self.refuse_new(now, key);
        }
        self.clients.mark_ready(now, key);
        self.plan_sweep(now);
    }

    /// Closes the longest-silent connection that `may_go` accepts. Returns false if there is none.
    fn make_room(
        &mut self,
        now: Nanos,
        silent: &mut Option<Vec<Silent>>,
        may_go: impl Fn(&Silent) -> bool,
    ) -> bool {
        let silent = silent.get_or_insert_with(|| self.silent(now));
        let Some(at) = silent.iter().rposition(may_go) else { return false };
        let Silent { is_handshaking, key, .. } = silent.remove(at);
        let address = self.clients[key].caller.address;
        if is_handshaking {
            self.counters.refused += 1;
            log::warn!(
                "clients: closed a connection with an incomplete TLS handshake to make room for a new one client={address}"
            );
            self.close(now, key, CloseReason::Failed);
        } else {
            self.counters.timeouts += 1;
            log::info!(
                "clients: closed an idle connection to make room for a new one client={address}"
            );
            self.evict_idle(now, key);
        }
        true
    }

    /// Closes the newest connection of a user who has more than their share. Returns false if there
    /// is no such user.
    fn take_from_heavy_user(&mut self, now: Nanos) -> bool {
        let Some((user, key)) = self.clients.heavy_user(self.settings.max_connections) else {
            return false;
        };
        log::warn!(
            "clients: closed a connection of a user who has almost all of them client={} user={user}",
            self.clients[key].caller.address
        );
        self.counters.refused += 1;
        self.close(now, key, CloseReason::Killed);
        true
    }

    /// The connections that may be closed to make room. The best candidate is last.
    fn silent(&self, now: Nanos) -> Vec<Silent> {
        let silent = self.clients.iter().filter_map(|(key, client)| {
            let silent_since = client.silent_since()?;
            let is_handshaking = client.socket.is_handshaking();
            let needs_login = self.service.needs_login(key.number());
            let since = if needs_login { client.socket.opened_at() } else { silent_since };
            let may_go = is_handshaking || now.since(since) >= IDLE;
            may_go.then_some(Silent { needs_login, since, is_handshaking, key })
        });
        let mut silent: Vec<Silent> = silent.collect();
        silent.sort_unstable_by_key(|one| (one.needs_login, Reverse(one.since)));
        silent
    }

    /// Ends an idle connection with `IDLE_TIMEOUT`. It stops counting against the limit at once.
    fn evict_idle(&mut self, now: Nanos, key: ClientKey) {
        if self.clients.refused() >= MAX_REFUSED {
            return self.close(now, key, CloseReason::Finished);
        }
        let message = "the connection was idle, and another client needed its place";
        let error = ErrorReply::new(ErrorCode::IdleTimeout, Effect::NotApplied, message);
        self.clients.refuse(now, key, &error);
        let closed = Event::ConnectionClosed { conn: key.number() };
        self.service.step(now, closed, &mut self.effects);
    }

    /// Replies to a connection above the limit that there is no room. The client has sent nothing
    /// yet, so its protocol is unknown: a frame whose message is plain text serves both kinds of
    /// clients.
    fn refuse_new(&mut self, now: Nanos, key: ClientKey) {
        let most = self.settings.max_connections;
        let message =
            format!("the server has reached its limit of {most} connections; retry later\n");
        let mut error = ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
        error.retry_after_ms = 1_000;
        self.clients.refuse(now, key, &error);
    }
}
