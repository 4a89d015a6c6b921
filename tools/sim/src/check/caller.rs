//! [`Caller`]: the connection of a simulated client to a random node, with the requests that wait
//! for a reply.

use super::users::millis;
use crate::hooks::ClientPort;
use beachdb_base::Nanos;
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::Request;
use std::collections::BTreeMap;

/// How long after the request's deadline a client waits for a reply.
const PATIENCE_MS: u64 = 300;

/// The connection and the pending request of one simulated client. `T` is what the client keeps of
/// a request.
pub struct Caller<T> {
    random: SimRandom,
    conn: Option<u64>,
    last_request: u64,
    /// By request id, each with the time at which the client stops waiting.
    asked: BTreeMap<u64, (T, Nanos)>,
    /// When the client acts again, if no request waits then.
    next_at: Nanos,
}

impl<T> Caller<T> {
    /// The client acts for the first time at `first_at`.
    #[must_use]
    pub const fn new(random: SimRandom, first_at: Nanos) -> Self {
        Self { random, conn: None, last_request: 0, asked: BTreeMap::new(), next_at: first_at }
    }

    /// When [`Caller::is_free`] is to be called next.
    #[must_use]
    pub fn next_at(&self, stopped: bool) -> Nanos {
        let patience = self.asked.values().map(|(_, until)| *until).min();
        patience.unwrap_or(if stopped { Nanos::MAX } else { self.next_at })
    }

    /// Whether it is time for a new request. Closes the connection if a reply is overdue.
    pub fn is_free(&mut self, port: &mut dyn ClientPort) -> bool {
        if self.asked.values().any(|(_, until)| *until <= port.now()) {
            self.leave(port);
        }
        self.asked.is_empty() && self.next_at <= port.now()
    }

    /// Sends a request, and returns its origin.
    pub fn send(&mut self, port: &mut dyn ClientPort, request: &Request<'_>, asked: T) -> Origin {
        let slot = self.random.below(port.nodes() as u64) as usize;
        let conn = *self.conn.get_or_insert_with(|| port.connect(slot));
        self.last_request += 1;
        let deadline_ms = 100 + self.random.below(3_900);
        port.send(conn, self.last_request, request, deadline_ms as u32);
        let until = port.now().plus(millis(deadline_ms + PATIENCE_MS));
        self.asked.insert(self.last_request, (asked, until));
        Origin { conn, request_id: self.last_request }
    }

    /// The request that a reply belongs to, if it is one of this client. The client then pauses for
    /// up to `think_ms`.
    pub fn answered(&mut self, origin: Origin, now: Nanos, think_ms: u64) -> Option<T> {
        self.conn.filter(|conn| *conn == origin.conn)?;
        self.next_at = now.plus(millis(self.random.below(think_ms)));
        self.asked.remove(&origin.request_id).map(|(asked, _)| asked)
    }

    /// Whether requests wait for a reply.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.asked.is_empty()
    }

    /// A connection broke.
    pub fn closed(&mut self, conn: u64, port: &mut dyn ClientPort) {
        if self.conn == Some(conn) {
            self.leave(port);
        }
    }

    /// Closes the connection. The outcomes of its requests stay unknown, and the next request goes
    /// to any node, soon.
    pub fn leave(&mut self, port: &mut dyn ClientPort) {
        if let Some(conn) = self.conn.take() {
            port.close(conn);
        }
        self.asked.clear();
        self.next_at = port.now().plus(millis(20 + self.random.below(200)));
    }
}
