//! The HTTP port: pages for probes, scrapers, and people. The event loop serves it with everything
//! else.
//!
//! | Page | Content | Status |
//! |---|---|---|
//! | `/`, `/page/*` | For a browser, the [page](beachdb_page) and its files | 200, 421 |
//! | `/events` | The frames of the page, as server-sent events | 200, 421, 503 |
//! | `/healthz` | The process is alive, and its loop runs | 200 |
//! | `/readyz` | Whether the node has a leader and has caught up, and why not | 200, 503 |
//! | `/health`, `/livez` | etcd's [probes](beachdb_etcd::Probe), also `/readyz` | 200, 503 |
//! | `/status` | The document of the STATUS opcode, without the settings | 200 |
//! | `/metrics` | Prometheus text | 200 |
//!
//! | File | Content |
//! |---|---|
//! | `exchange` | One connection with its socket |
//! | `request` | The checks of a request |
//! | `page` | The routes from requests to pages, and the fields of a reply |
//! | `rounds` | Collects the reports of the members for the frames of the page |
//!
//! # Invariants
//! - Answers come in the order of the requests. A connection gets one answer a turn, so a client
//!   that sends many requests at once cannot block the loop.
//! - There are at most [`MAX_HTTP_CONNECTIONS`] connections. Each holds at most
//!   [`MAX_HTTP_REQUEST_BYTES`](beachdb_base::limits::MAX_HTTP_REQUEST_BYTES) of input, plus one
//!   read, and one page. At the limit, the connection that has waited longest for its client is
//!   closed.
//! - At most [`MAX_VIEWERS`] connections stream events. Each one holds one frame, and misses those
//!   that come before this one is sent.
//! - An exchange times out after 5 s. An open connection without a request times out after 75 s.
//!
//! The port changes nothing, and it is no data API. Keep it on loopback or a private network.

mod exchange;
pub(crate) mod page;
mod request;
pub mod rounds;

use crate::net::listeners::{Accepted, Listeners, Security};
use crate::net::tls_config::TlsConfig;
use crate::net::transport::Transport;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_HTTP_CONNECTIONS;
use beachdb_etcd::Condition;
use bytes::Bytes;
use exchange::{Exchange, Progress};
use std::io;
use std::net::SocketAddr;

/// Connections accepted, and mostly answered, before peers and clients have their turn.
const ACCEPTS_PER_TURN: usize = 16;
/// Connections above the limit that stay open until they have read their refusal.
const MAX_REFUSED: usize = 8;

/// Connections that stream events. The other ones stay free for probes and scrapers.
const MAX_VIEWERS: usize = MAX_HTTP_CONNECTIONS / 2;

/// What the pages show.
pub trait Pages {
    /// `Err` with the reason while requests would be refused.
    fn ready(&self) -> Result<(), String>;
    /// The node's status as a JSON document.
    fn status(&self) -> String;
    /// Prometheus text.
    fn metrics(&self) -> String;
    /// The state that etcd's probes report.
    fn condition(&self) -> Condition {
        Condition::default()
    }
    /// Seconds since 1970, for the field `Date`; `None` without a clock.
    fn wall_s(&self) -> Option<u64> {
        None
    }
    /// Whether a browser may open the page under this host name.
    fn is_own_name(&self, _name: &str) -> bool {
        false
    }
    /// A request of this client was refused because of its host name.
    fn note_foreign_host(&self, _client: SocketAddr) {}
    /// The connection of this client has failed, perhaps because of its certificate.
    fn note_failure(&self, _client: SocketAddr, _error: &io::Error) {}
}

/// The listener and its connections.
#[derive(Debug)]
pub struct HttpPort {
    /// It has no sockets if the port is off.
    pub listeners: Listeners,
    /// The token of the listener; connection `i` has the one `i + 1` after it.
    token: usize,
    connections: Vec<Option<Exchange>>,
    /// The last attempt to accept has failed.
    is_failing: bool,
    /// Connections that may have another request, for the next turn.
    waiting: Vec<usize>,
    /// The number of connections that stream events.
    viewers: usize,
}

impl HttpPort {
    /// The listeners are registered under `token`. The connections use the tokens after it.
    pub fn new(listeners: Listeners, token: usize) -> Self {
        let connections = (0..MAX_HTTP_CONNECTIONS + MAX_REFUSED).map(|_| None).collect();
        Self { listeners, token, connections, is_failing: false, waiting: Vec::new(), viewers: 0 }
    }

    pub fn owns(&self, token: usize) -> bool {
        (self.token..=self.token + self.connections.len()).contains(&token)
    }

    /// Something happened at one of our tokens.
    pub fn on_event(&mut self, token: usize, now: Nanos, tls: &TlsConfig, pages: &dyn Pages) {
        if token == self.token {
            for slot in std::mem::take(&mut self.waiting) {
                self.drive(slot, now, pages);
            }
            self.listeners.on_event();
            self.accept_all(now, tls, pages);
        } else {
            self.drive(token - self.token - 1, now, pages);
        }
    }

    /// Whether a connection streams events.
    pub const fn has_viewers(&self) -> bool {
        self.viewers > 0
    }

    /// Sends an event to each viewer that has received the previous one.
    pub fn broadcast(&mut self, now: Nanos, event: &Bytes) {
        for slot in &mut self.connections {
            slot.take_if(|exchange| exchange.offer(now, event) == Progress::Closed);
        }
        self.count_viewers();
    }

    fn count_viewers(&mut self) {
        self.viewers = self.connections.iter().flatten().filter(|one| one.is_viewer()).count();
    }

    /// When work is due without an event. The caller then passes one with the listener's token.
    pub const fn next_wakeup(&self) -> Option<Nanos> {
        if self.waiting.is_empty() { self.listeners.next_wakeup() } else { Some(Nanos::ZERO) }
    }

    /// Closes the connections that have timed out. Returns whether another sweep is needed.
    pub fn sweep(&mut self, now: Nanos) -> bool {
        for slot in &mut self.connections {
            slot.take_if(|exchange| exchange.deadline() <= now);
        }
        self.count_viewers();
        self.connections.iter().any(Option::is_some)
    }

    fn accept_all(&mut self, now: Nanos, tls: &TlsConfig, pages: &dyn Pages) {
        for _ in 0..ACCEPTS_PER_TURN {
            let Accepted { socket, from, security, .. } = match self.listeners.accept_due(now) {
                Ok(Some(accepted)) => accepted,
                Ok(None) => return,
                Err(_) if std::mem::replace(&mut self.is_failing, true) => return,
                Err(e) => {
                    return log::warn!("http: cannot accept connections error={:?}", e.to_string());
                }
            };
            self.is_failing = false;
            let Some(free) = self.find_slot() else {
                log::debug!("http: dropped a connection limit={MAX_HTTP_CONNECTIONS}");
                continue;
            };
            // A refusal is not worth a handshake.
            let is_tls = security != Security::Plain;
            let session = if is_tls { tls.accept_http() } else { None };
            if is_tls && (session.is_none() || free >= MAX_HTTP_CONNECTIONS) {
                continue;
            }

            let socket = Transport::accepted(now, socket, session).with_security(security);
            match Exchange::new(socket, from, self.token + 1 + free, now) {
                Ok(mut exchange) => {
                    // The last slots are for connections that only receive a refusal.
                    if free >= MAX_HTTP_CONNECTIONS {
                        exchange.refuse();
                    }
                    self.connections[free] = Some(exchange);
                }
                Err(e) => {
                    log::warn!("http: cannot register a connection error={:?}", e.to_string());
                }
            }
            self.drive(free, now, pages);
        }
    }

    /// Finds a slot. If only the slots for refusals are free, it closes the connection that has
    /// waited longest for its client. That client has sent no request, or has its reply and does
    /// not close.
    fn find_slot(&mut self) -> Option<usize> {
        let free = self.connections.iter().position(Option::is_none);
        if free.is_some_and(|free| free < MAX_HTTP_CONNECTIONS) {
            return free;
        }
        let slots = self.connections[..MAX_HTTP_CONNECTIONS].iter().enumerate();
        let silent =
            slots.filter_map(|(at, exchange)| Some((exchange.as_ref()?.silent_since()?, at)));
        let oldest = silent.min().map(|(_, at)| at);
        if let Some(at) = oldest {
            self.connections[at] = None;
        }
        oldest.or(free)
    }

    fn drive(&mut self, slot: usize, now: Nanos, pages: &dyn Pages) {
        let Some(exchange) = self.connections[slot].as_mut() else { return };
        match exchange.drive(now, pages, self.viewers < MAX_VIEWERS) {
            Progress::Blocked => {}
            Progress::Runnable if self.waiting.contains(&slot) => {}
            Progress::Runnable => self.waiting.push(slot),
            Progress::Closed => self.connections[slot] = None,
        }
        self.count_viewers();
    }
}

#[cfg(test)]
mod tests;
